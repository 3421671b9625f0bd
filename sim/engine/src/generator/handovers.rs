//! Leadership transfers in circumstances that make them hard: the successor has lost data, no quorum can store a batch,
//! or the old leader is cut off or paused right after it has handed over.

use super::sampler::Sampler;
use crate::scenario::{
    Action, Condition, Delivery, Endpoint, EventKind, Line, MessageKind, NodeSelector, Override, Percent, Scenario,
    Target, Trigger,
    faults::{
        BitRot, BitRotPart, Blocked, Corruption, Crash, CrashKind, FillDisk, Partition, PartitionGroups, Pause, Stop,
        Transfer,
    },
};
use iosdb_core::{Nanos, NodeId, Time};

/// Adds transfers in one of the circumstances that this module covers. An unreachable old leader is most dangerous if
/// leaders serve reads under a lease, so clusters with leader leases get that case most often.
pub(super) fn add_handovers(rng: &mut Sampler, scenario: &mut Scenario) {
    if scenario.cluster.nodes == 1 {
        return;
    }
    if scenario.cluster.lease.is_some() && !rng.one_in(4) {
        return hand_over_from_unreachable(rng, scenario);
    }
    match rng.range(0, 4) {
        0..=2 => hand_over_to_corrupted_member(rng, scenario),
        3 => hand_over_without_quorum(rng, scenario),
        _ => hand_over_from_unreachable(rng, scenario),
    }
}

/// Shuts the leader down or transfers its leadership, as the only fault of a scenario. The oracle `handover` bounds the
/// time that this takes, but only in a healthy cluster.
pub(super) fn add_planned_handover(rng: &mut Sampler, scenario: &mut Scenario) {
    let at = rng.uniform_nanos(scenario.run.0 / 2, scenario.run.0 * 3 / 4);
    let node = Target::Leader;
    if rng.coin() {
        plan_at(scenario, at, Stop { node, restart_after: Some(scenario.cluster.options.election_timeout.times(2)) });
    } else {
        let to = rng.coin().then(|| *rng.pick(&scenario.cluster.members()));
        plan_at(scenario, at, Transfer { node, to });
    }
}

/// Adds an action, unless the run ends before time `at`.
fn plan_at(scenario: &mut Scenario, at: u64, action: impl Into<Action>) {
    if at >= scenario.run.0 {
        return;
    }
    scenario.plan.push(Line { condition: Condition::At(Time(at)), action: action.into() });
}

/// A member loses its snapshot or part of its log and restarts. Leadership is then transferred to that member while
/// the member is being repaired. The repair takes long, because the replies of the other members are delayed.
fn hand_over_to_corrupted_member(rng: &mut Sampler, scenario: &mut Scenario) {
    let run = scenario.run.0;
    let timeout = scenario.cluster.options.election_timeout.0;
    let successor = NodeId(rng.range(0, u64::from(scenario.cluster.nodes) - 1) as u8);
    let node = Target::Node(successor);
    for kind in [MessageKind::Entries, MessageKind::SnapshotOffer] {
        scenario.overrides.push(Override::Message {
            from: None,
            to: Some(Endpoint::Node(successor)),
            kind: Some(kind),
            view: None,
            index: None,
            nth: None,
            effect: Delivery::Delay(Nanos(rng.log_uniform_nanos(timeout / 16, timeout))),
        });
    }
    for _ in 0..rng.range(1, 4) {
        let mut time = rng.uniform_nanos(run / 8, run * 7 / 8);
        let part = *rng.pick(&[BitRotPart::Snapshot, BitRotPart::Snapshot, BitRotPart::Segment]);
        plan_at(scenario, time, BitRot { node, part, index: None, corruption: Corruption::RandomBytes });
        let restart_after = rng.log_uniform_nanos(50_000, Nanos::millis(5).0);
        plan_at(
            scenario,
            time + 1_000,
            Crash { node, crash_kind: CrashKind::power_loss_if(rng.coin()), restart_after: Some(Nanos(restart_after)) },
        );
        time += restart_after;
        for _ in 0..rng.range(4, 12) {
            time += rng.log_uniform_nanos(Nanos::millis(1).0, timeout / 4);
            plan_at(scenario, time, Transfer { node: Target::Leader, to: Some(successor) });
        }
    }
}

/// The disks of some members accept no writes, so that proposals cannot be chosen. These members still respond to
/// heartbeats, and the leader is asked to hand over.
fn hand_over_without_quorum(rng: &mut Sampler, scenario: &mut Scenario) {
    let run = scenario.run.0;
    let timeout = scenario.cluster.options.election_timeout.0;
    let nodes = scenario.cluster.members();
    for _ in 0..rng.range(1, 3) {
        let begin = rng.uniform_nanos(run / 8, run * 7 / 8);
        let spared_member = *rng.pick(&nodes);
        for node in nodes.iter().copied().filter(|node| *node != spared_member) {
            let fault_duration = Some(Nanos(rng.log_uniform_nanos(timeout / 4, timeout * 2))).into();
            plan_at(scenario, begin, FillDisk { node: Target::Node(node), blocked: Blocked(true), fault_duration });
        }
        let mut time = begin;
        for _ in 0..rng.range(1, 4) {
            time += rng.log_uniform_nanos(Nanos::millis(1).0, timeout);
            let to = rng.coin().then(|| *rng.pick(&nodes));
            plan_at(scenario, time, Transfer { node: Target::Leader, to });
        }
    }
}

/// Leaders are asked to hand over. Within milliseconds after a handover, the old leader is paused or cut off from the
/// other members. If there are several clients, one client stays on the old leader's side of the partition, and can
/// still read from the old leader.
fn hand_over_from_unreachable(rng: &mut Sampler, scenario: &mut Scenario) {
    let run = scenario.run.0;
    let timeout = scenario.cluster.options.election_timeout.0;
    let nodes = scenario.cluster.members();
    let clients = scenario.cluster.clients;
    for _ in 0..rng.range(2, 8) {
        let time = rng.uniform_nanos(run / 10, run * 9 / 10);
        let to = rng.coin().then(|| *rng.pick(&nodes));
        plan_at(scenario, time, Transfer { node: Target::Leader, to });
    }
    for leader in &nodes {
        let others = nodes.iter().copied().filter(|node| node != leader).map(Endpoint::Node);
        let mut groups = vec![vec![Endpoint::Node(*leader)], others.collect::<Vec<_>>()];
        if clients > 1 {
            groups[0].push(Endpoint::Client(0));
            groups[1].extend((1..clients).map(Endpoint::Client));
        }
        let fault_duration = Some(Nanos(rng.log_uniform_nanos(timeout / 4, timeout * 4)));
        let action = match rng.one_in(3) {
            true => Pause { node: Target::TriggeringMember, fault_duration: fault_duration.into() }.into(),
            false => {
                Partition { sides: PartitionGroups::new(groups, rng.one_in(4)), fault_duration: fault_duration.into() }
                    .into()
            }
        };
        let delay = if rng.coin() { Nanos::ZERO } else { Nanos(rng.log_uniform_nanos(10_000, Nanos::millis(8).0)) };
        let trigger = Trigger {
            selector: NodeSelector::Node(*leader),
            event: EventKind::Sends(MessageKind::Transfer),
            index: None,
            view: None,
            peer: None,
            nth: rng.range(1, 2) as u32,
            before: false,
            delay,
        };
        scenario.plan.push(Line { condition: Condition::Event(trigger), action });
    }
    scenario.workload.reads = Percent(*rng.pick(&[50, 90]));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        coverage::CoveragePoint,
        generator::tests::{check_coverage_points, check_coverage_points_in},
    };

    #[test]
    #[ignore = "nightly"]
    fn each_transfer_coverage_point_is_reached() {
        check_coverage_points(
            hand_over_to_corrupted_member,
            &[(CoveragePoint::TransferToIncomplete, 4), (CoveragePoint::TransferToStateless, 4)],
        );
        check_coverage_points(hand_over_without_quorum, &[(CoveragePoint::TransferWithoutQuorum, 12)]);
        // The coverage point needs a leader lease, which only one seed in seven has.
        check_coverage_points_in(500, hand_over_from_unreachable, &[(CoveragePoint::TransferFromUnreachableLeader, 4)]);
    }
}
