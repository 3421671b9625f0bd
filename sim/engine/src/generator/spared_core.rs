//! Faults that spare a healthy core, so that its service can be checked while they last.
//!
//! In most scenarios, faults reach every member every few election timeouts. Then nobody can say whether an outage is
//! their fault or the protocol's. Here they leave a core alone after a quarter of the run. What they have left behind
//! by then, such as a timer that is not set or a client that is forgotten, shows in the rest of it.

use super::draw::{Draw, two_digits};
use crate::scenario::{
    Action, Condition, Line, Links, Order, Scenario, Target,
    faults::{Crash, Heal, Isolate, Pause, Power, Restart, Resume},
};
use iosdb_core::{NodeId, NodeSet, Span, Time};

/// The least length of the run in election timeouts.
const RUN: u64 = 32;

/// Keeps faults away from a core, if the quorum system permits the others to fail.
pub(super) fn spared_core(draw: &mut Draw, scenario: &mut Scenario) {
    let others = outsiders(draw, scenario);
    if others.is_empty() {
        return;
    }
    let timeout = scenario.cluster.options.election_timeout;
    scenario.run = scenario.run.max(timeout.times(RUN));
    let (run, calm) = (scenario.run.0, scenario.run.0 / 4 / 100_000 * 100_000);
    scenario.network = Links { delay: scenario.network.delay, ..Links::default() };
    (scenario.order, scenario.disk.slow) = (Order::Independent, 0);
    scenario.overrides.clear();
    // Clients spread their operations over the whole run.
    let clients = u64::from(scenario.cluster.clients) * u64::from(scenario.workload.in_flight);
    let pace = run * clients / u64::from(scenario.workload.ops) * 3 / 2;
    scenario.workload.think = (Span::ZERO, Span(two_digits(pace.max(1))));

    let is_other = |action: &Action| matches!(action.target(), Some(Target::Node(node)) if others.contains(node));
    scenario.plan.retain(|line| {
        let is_early = matches!(line.condition, Condition::At(at) if at.0 < calm);
        // A member that reports wrong hashes goes on until it heals.
        is_other(&line.action) || is_early && !matches!(line.action, Action::Miscount(_) | Action::Rerank(_))
    });
    let mut act = |at: u64, action: Action| {
        scenario.plan.push(Line { condition: Condition::At(Time(at)), action });
    };
    act(calm, Heal {}.into());
    for node in (0..scenario.cluster.nodes).map(NodeId).filter(|node| !others.contains(*node)) {
        act(calm, Resume { node: Target::Node(node) }.into());
        act(calm, Restart { node: Target::Node(node) }.into());
    }
    for _ in 0..draw.range(2, 12) {
        let node = others.iter().nth(draw.range(0, others.len() as u64 - 1) as usize).expect("there is one");
        let (at, node) = (draw.time(calm, run), Target::Node(node));
        let back = Some(Span(draw.log_time(timeout.0 / 8, timeout.0 * 4)));
        act(
            at,
            match draw.range(0, 2) {
                0 => Isolate { node, lasting: back.into() }.into(),
                1 => Pause { node, lasting: back.into() }.into(),
                _ => Crash { node, power: Power(draw.coin()), back }.into(),
            },
        );
    }
}

/// A few members without which the others still contain a quorum of each phase.
fn outsiders(draw: &mut Draw, scenario: &Scenario) -> NodeSet {
    let configuration = scenario.cluster.configuration().expect("the generator draws valid clusters");
    let quorums = configuration.quorums();
    let first = draw.range(0, u64::from(scenario.cluster.nodes) - 1) as u8;
    let mut core = quorums.members();
    for position in 0..scenario.cluster.nodes {
        let rest = core.without(NodeId((first + position) % scenario.cluster.nodes));
        if quorums.has_phase1_quorum(rest) && quorums.has_phase2_quorum(rest) {
            core = rest;
        }
    }
    quorums.members().difference(core)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{coverage::Mark, generator::tests::check_situations};

    #[test]
    fn the_core_serves_while_others_fail() {
        check_situations(spared_core, &[(Mark::ServedBesideFaults, 12)]);
    }
}
