//! Several leaders in a row propose at one index, and messages of the earlier leaders arrive late.
//!
//! Many rules of phase 1 only matter if members hold acceptances of three views at the same index, and a message of an
//! old view arrives after that. Faults at random points hardly ever produce this, because each leader has to fail at
//! the same index. So the generator makes several dry runs of the beginning of the scenario. Each run shows when the
//! next leader proposes at the index. The generator then adds faults that isolate this leader right after its proposal
//! and delay its `Accept` messages. Up to that proposal, the next dry run is identical to the previous one.

use super::{dry_run::trigger_points, sampler::Sampler};
use crate::{
    scenario::{
        Action, Condition, Delivery, EventKind, Line, MessageKind, NodeSelector, Override, Scenario, Target, Trigger,
        faults::Isolate,
    },
    world::{TriggerPoint, workload::Registry},
};
use iosdb_core::{Nanos, View};

/// Number of leaders that are interrupted at the index.
const LEADERS: u64 = 3;
/// How long a run must continue after a leader was cut off, in election timeouts.
const TAIL_TIMEOUTS: u64 = 8;

/// Adds the faults that interrupt the leaders. Stops early if the next leader does not propose at the index in time.
pub(super) fn add_contested_index(registry: &Registry, rng: &mut Sampler, scenario: &mut Scenario) {
    let timeout = scenario.cluster.options.election_timeout;
    if scenario.cluster.nodes < 3 {
        return;
    }
    let mut last_interrupted: Option<TriggerPoint> = None;
    for _ in 0..LEADERS {
        let mut dry_run = scenario.clone();
        dry_run.run = last_interrupted
            .map_or(Nanos(scenario.run.0 / 3), |point| Nanos(point.time.0) + timeout.times(TAIL_TIMEOUTS));
        let trigger_points = trigger_points(registry, &dry_run);
        let proposals = trigger_points.iter().filter(|point| point.event.kind == EventKind::Proposes);
        let next = match last_interrupted {
            None => Some(proposals.collect::<Vec<_>>()).filter(|all| !all.is_empty()).map(|all| **rng.pick(&all)),
            Some(last) => proposals
                .copied()
                .find(|point| point.event.index == last.event.index && point.event.view > last.event.view),
        };
        let Some(point) = next else { break };
        interrupt_leader(rng, scenario, &point);
        scenario.run = scenario.run.max(Nanos(point.time.0) + timeout.times(TAIL_TIMEOUTS));
        last_interrupted = Some(point);
    }
}

/// Cuts a leader off right after its proposal. The `Accept` and `Accepted` messages of its view for this index arrive
/// late, or not at all.
fn interrupt_leader(rng: &mut Sampler, scenario: &mut Scenario, proposal: &TriggerPoint) {
    let timeout = scenario.cluster.options.election_timeout.0;
    let view = proposal.event.view;
    let index = proposal.event.index;
    let mut delay_messages = |kind: MessageKind, view: Option<View>| {
        let effect = Delivery::Delay(Nanos(rng.log_uniform_nanos(timeout / 2, timeout * TAIL_TIMEOUTS)));
        scenario.overrides.push(Override::Message {
            from: None,
            to: None,
            kind: Some(kind),
            view,
            index: index.map(|index| index.0),
            nth: None,
            effect,
        });
    };
    delay_messages(MessageKind::Accept, view);
    delay_messages(MessageKind::Accepted, view);
    let trigger = Trigger {
        selector: NodeSelector::Node(proposal.event.node),
        event: EventKind::Proposes,
        index: index.map(|index| index.0),
        view,
        peer: None,
        nth: 1,
        before: false,
        delay: Nanos::micros(1),
    };
    let fault_duration = Some(Nanos(rng.log_uniform_nanos(timeout * 3 / 2, timeout * 4))).into();
    let action: Action = Isolate { node: Target::TriggeringMember, fault_duration }.into();
    scenario.plan.push(Line { condition: Condition::Event(trigger), action });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{coverage::CoveragePoint, generator::tests::check_coverage_points};

    #[test]
    #[ignore = "nightly"]
    fn late_message_arrives_after_three_views() {
        let add_faults =
            |rng: &mut Sampler, scenario: &mut Scenario| add_contested_index(&Registry::default(), rng, scenario);
        check_coverage_points(add_faults, &[(CoveragePoint::LateAfterThreeViews, 12)]);
    }
}
