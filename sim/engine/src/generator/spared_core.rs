//! Faults that spare the *stable* members, a set that contains a quorum of each phase. The oracles can then check that
//! those members keep serving clients during the faults.
//!
//! In most scenarios, faults hit every member every few election timeouts, so an outage cannot be blamed on the
//! protocol. Here the faults spare the stable members from the second quarter of the run on. If an earlier fault has
//! triggered a bug with a lasting effect, such as a timer that is never set again or a client that never gets a reply,
//! that bug then shows up as an outage.

use super::sampler::Sampler;
use crate::choice::round_to_two_digits;
use crate::scenario::{
    Action, Condition, Line, Links, Order, Scenario, Target,
    faults::{Crash, CrashKind, Heal, Isolate, Pause, Restart, Resume},
};
use iosdb_core::{Nanos, NodeId, NodeSet, Time};

/// The minimum length of the run, in election timeouts.
const RUN_TIMEOUTS_MIN: u64 = 32;

/// Keeps faults away from the stable members, if the quorum system permits the other members to fail.
pub(super) fn spare_stable_members(rng: &mut Sampler, scenario: &mut Scenario) {
    let non_stable = pick_non_stable_members(rng, scenario);
    if non_stable.is_empty() {
        return;
    }
    let timeout = scenario.cluster.options.election_timeout;
    scenario.run = scenario.run.max(timeout.times(RUN_TIMEOUTS_MIN));
    let run = scenario.run.0;
    let healed_at = scenario.run.0 / 4 / 100_000 * 100_000;
    scenario.network = Links { delay: scenario.network.delay, ..Links::default() };
    scenario.order = Order::Independent;
    scenario.disk.slow = 0;
    scenario.overrides.clear();
    // Clients spread their operations over the whole run.
    let in_flight_total = u64::from(scenario.cluster.clients) * u64::from(scenario.workload.in_flight);
    let pace = run * in_flight_total / u64::from(scenario.workload.ops.max(1)) * 3 / 2;
    scenario.workload.think_time = (Nanos::ZERO, Nanos(round_to_two_digits(pace.max(1))));

    let targets_non_stable = |action: &Action| {
        !action.empties_disk() && matches!(action.target(), Some(Target::Node(node)) if non_stable.contains(node))
    };
    scenario.plan.retain(|line| {
        let is_early = matches!(line.condition, Condition::At(at) if at.0 < healed_at);
        // `Heal` does not end a `ReportWrongHashes`, the fault that makes a member report wrong state hashes. So even
        // an early `ReportWrongHashes` is removed, unless its target is a non-stable member.
        targets_non_stable(&line.action)
            || is_early && !matches!(line.action, Action::ReportWrongHashes(_) | Action::Rerank(_))
    });
    let mut add_line = |at: u64, action: Action| {
        scenario.plan.push(Line { condition: Condition::At(Time(at)), action });
    };
    add_line(healed_at, Heal {}.into());
    for node in (0..scenario.cluster.nodes).map(NodeId).filter(|node| !non_stable.contains(*node)) {
        add_line(healed_at, Resume { node: Target::Node(node) }.into());
        add_line(healed_at, Restart { node: Target::Node(node) }.into());
    }
    for _ in 0..rng.range(2, 12) {
        let node = non_stable
            .iter()
            .nth(rng.range(0, non_stable.len() as u64 - 1) as usize)
            .expect("the position is within the set");
        let at = rng.uniform_nanos(healed_at, run);
        let node = Target::Node(node);
        let duration = Some(Nanos(rng.log_uniform_nanos(timeout.0 / 8, timeout.0 * 4)));
        add_line(
            at,
            match rng.range(0, 2) {
                0 => Isolate { node, fault_duration: duration.into() }.into(),
                1 => Pause { node, fault_duration: duration.into() }.into(),
                _ => Crash { node, crash_kind: CrashKind::power_loss_if(rng.coin()), restart_after: duration }.into(),
            },
        );
    }
}

/// A set of members that may all fail at once, because the remaining members contain a quorum of each phase.
fn pick_non_stable_members(rng: &mut Sampler, scenario: &Scenario) -> NodeSet {
    let configuration = scenario.cluster.configuration().expect("generated clusters are valid");
    let quorums = configuration.quorums();
    let first = rng.range(0, u64::from(scenario.cluster.nodes) - 1) as u8;
    let mut stable = quorums.members();
    for position in 0..scenario.cluster.nodes {
        let rest = stable.without(NodeId((first + position) % scenario.cluster.nodes));
        if quorums.has_phase1_quorum(rest) && quorums.has_phase2_quorum(rest) {
            stable = rest;
        }
    }
    quorums.members().difference(stable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{coverage::CoveragePoint, generator::tests::check_coverage_points};

    #[test]
    #[ignore = "nightly"]
    fn stable_members_serve_while_others_fail() {
        check_coverage_points(spare_stable_members, &[(CoveragePoint::ServedDuringFaults, 12)]);
    }
}
