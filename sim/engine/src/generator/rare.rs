//! Generates faults that lead to rare states, which randomly timed faults hardly ever produce:
//! - a member with an incomplete log that must still respond,
//! - a reply that reaches a later incarnation of its receiver,
//! - a member that hears of new leaders long after all other members,
//! - a candidate that comes back late or never,
//! - clients that never time out.
//!
//! These faults are generated from a separate random sequence and added to the seed's other faults. So a seed that gets
//! none of these faults has the same scenario as it would have without this module.

use super::{faults::interrupt_leaders, sampler::Sampler};
use crate::scenario::{
    Action, ClientId, Cluster, Condition, Delivery, Endpoint, EventKind, Line, Links, Liveness, MessageKind,
    NodeSelector, Override, Percent, Scenario, Target, Trigger,
    faults::{self, BitRot, BitRotPart, Corruption, Crash, CrashKind, PartitionGroups},
};
use iosdb_core::{Index, Nanos, NodeId, Participant, Time};

/// Whether the clients never retry a request. If so, the generator must not add a fault that loses a request or a
/// connection.
pub(super) fn has_long_timeouts(scenario: &Scenario) -> bool {
    scenario.cluster.client_retry == Cluster::NO_RETRY
}

/// Adds one of the faults of this module, if it makes sense in this cluster.
pub(super) fn add_rare_fault(rng: &mut Sampler, scenario: &mut Scenario) {
    if scenario.cluster.nodes == 1 {
        return;
    }
    match rng.range(0, 6) {
        0 | 1 => lose_newest_records(rng, scenario),
        2 => duplicate_replies(rng, scenario),
        3 => delay_leader_messages(rng, scenario),
        4 => crash_candidates(rng, scenario),
        5 => set_long_timeouts(rng, scenario),
        _ => add_returning_candidate(rng, scenario),
    }
}

/// A condition that fires `delay` nanoseconds after the `nth` occurrence of `event` at the selected member.
pub(super) fn when(selector: NodeSelector, event: EventKind, index: Option<u64>, nth: u32, delay: u64) -> Condition {
    let delay = Nanos(delay);
    Condition::Event(Trigger { selector, event, index, view: None, peer: None, nth, before: false, delay })
}

/// Several times, a member loses its newest journal records and restarts immediately. The id slots (the second copies
/// of the record headers) are lost too, so the member cannot tell which records are gone. Before the member has
/// repaired its log, the others need its response for a read. If the leader fails too, they need that member's promise.
fn lose_newest_records(rng: &mut Sampler, scenario: &mut Scenario) {
    let timeout = scenario.cluster.options.election_timeout.0;
    let node = NodeId(rng.range(0, u64::from(scenario.cluster.nodes) - 1) as u8);
    read_at_participants(rng, scenario);
    let mut index = 1;
    for _ in 0..rng.range(1, 4) {
        index += rng.log_uniform(1, 32);
        let index_offset = rng.range(0, 2);
        let sends = EventKind::Sends(MessageKind::Accepted);
        let delay = rng.log_uniform_nanos(10_000, 5_000_000);
        let mut add_line = |delay, action| {
            let condition = when(NodeSelector::Node(node), sends, Some(index + index_offset), 1, delay);
            scenario.plan.push(Line { condition, action });
        };
        for lost_index in index.saturating_sub(rng.range(0, 3)).max(1)..=index {
            for part in [BitRotPart::Body, BitRotPart::Slot] {
                let action = BitRot {
                    node: Target::Node(node),
                    part,
                    index: Some(Index(lost_index)),
                    corruption: Corruption::RandomBytes,
                }
                .into();
                add_line(delay, action);
            }
        }
        let restart_after = rng.log_uniform_nanos(100_000, 20_000_000);
        let crash_kind = CrashKind::power_loss_if(rng.coin());
        let mut crash = |delay, node, restart_after| {
            add_line(delay, Crash { node, crash_kind, restart_after: Some(Nanos(restart_after)) }.into())
        };
        crash(delay, Target::Node(node), restart_after);
        let soon = rng.log_uniform_nanos(1_000, timeout);
        let later = rng.log_uniform_nanos(timeout, timeout * 4);
        match rng.range(0, 3) {
            0 => crash(delay + soon, Target::Leader, later),
            1 => crash(delay + restart_after + soon, Target::Node(node), restart_after),
            _ => {}
        }
    }
}

/// Every reply of one kind arrives twice. Between the copies, the receiver might restart and reset its request
/// numbers. Requests are delayed, so that a new request is in flight when the stale reply arrives.
fn duplicate_replies(rng: &mut Sampler, scenario: &mut Scenario) {
    use MessageKind::{Entries, Fetch, Forward, Forwarded, HighWater, HighWaterAsk, ReadIndex, ReadIndexAsk};
    let timeout = scenario.cluster.options.election_timeout.0;
    let reply_request_pairs = [
        (HighWater, HighWaterAsk),
        (HighWater, HighWaterAsk),
        (ReadIndex, ReadIndexAsk),
        (Forwarded, Forward),
        (Entries, Fetch),
    ];
    let (reply, request) = *rng.pick(&reply_request_pairs);
    match reply {
        HighWater => read_at_participants(rng, scenario),
        ReadIndex | Forwarded => scenario.cluster.options.participant = Participant::Forward,
        _ => {}
    }
    let copy_delay = rng.log_uniform_nanos(timeout / 16, timeout / 2);
    override_all(scenario, reply, None, Delivery::Duplicate(Nanos(copy_delay)));
    override_all(scenario, request, None, Delivery::Delay(Nanos(copy_delay - copy_delay / 4)));
    for _ in 0..rng.range(1, 3) {
        let node = NodeId(rng.range(0, u64::from(scenario.cluster.nodes) - 1) as u8);
        let mut nth = 0;
        for _ in 0..rng.range(2, 8) {
            nth += rng.log_uniform(1, 8) as u32;
            let restart_after = Some(Nanos(rng.log_uniform_nanos(copy_delay / 64, copy_delay / 2)));
            let action = Crash {
                node: Target::TriggeringMember,
                crash_kind: CrashKind::power_loss_if(rng.one_in(4)),
                restart_after,
            }
            .into();
            let condition = when(
                NodeSelector::Node(node),
                EventKind::Receives(reply),
                None,
                nth,
                rng.log_uniform_nanos(1_000, copy_delay / 4),
            );
            scenario.plan.push(Line { condition, action });
        }
    }
}

/// Enables participant reads (reads that any member can serve), and makes them a large part of the workload.
fn read_at_participants(rng: &mut Sampler, scenario: &mut Scenario) {
    scenario.cluster.options.participant_read = true;
    scenario.workload.participant = Percent(*rng.pick(&[50, 100]));
    scenario.workload.reads = Percent(*rng.pick(&[30, 50, 90]));
}

/// One member receives the messages of leaders late, and all other messages on time. It keeps forwarding to a deposed
/// leader, and learns the next leader's decisions from its peers. If the lagging member is one of the stable members
/// (those that must make progress in the liveness phase), it blocks every leader, so liveness is not checked then.
fn delay_leader_messages(rng: &mut Sampler, scenario: &mut Scenario) {
    use MessageKind::{Accept, Chosen, Heartbeat, Prepare};
    let timeout = scenario.cluster.options.election_timeout.0;
    let node = NodeId(rng.range(0, u64::from(scenario.cluster.nodes) - 1) as u8);
    let delay = Nanos(rng.log_uniform_nanos(timeout, timeout * 4));
    for kind in [Prepare, Heartbeat, Accept, Chosen] {
        override_all(scenario, kind, Some(node), Delivery::Delay(delay));
    }
    if scenario.stable_members().contains(&node) {
        scenario.liveness = Liveness::Off;
    }
    scenario.cluster.options.participant = Participant::Forward;
    read_at_participants(rng, scenario);
    interrupt_leaders(rng, scenario);
}

/// Non-stable members crash permanently right after sending `Prepare`. A member that has promised the abandoned view
/// times out and must find another leader.
fn crash_candidates(rng: &mut Sampler, scenario: &mut Scenario) {
    let stable = scenario.stable_members();
    for node in scenario.cluster.members().into_iter().filter(|node| !stable.contains(node)) {
        let nth = rng.range(1, u64::from(scenario.cluster.nodes) - 1) as u32;
        let action = Crash {
            node: Target::TriggeringMember,
            crash_kind: CrashKind::power_loss_if(rng.coin()),
            restart_after: None,
        }
        .into();
        let delay = if rng.coin() { 0 } else { rng.log_uniform_nanos(1_000, 10_000_000) };
        let sends = EventKind::Sends(MessageKind::Prepare);
        scenario.plan.push(Line { condition: when(NodeSelector::Node(node), sends, None, nth, delay), action });
    }
}

/// The member with the highest id is cut off when it is a candidate for the first view, and comes back much later. By
/// then another member leads, in a view below the candidate's promise. So the leader moves to a higher view, after many
/// heartbeat rounds and while reads are pending.
fn add_returning_candidate(rng: &mut Sampler, scenario: &mut Scenario) {
    set_long_timeouts(rng, scenario);
    let timeout = scenario.cluster.options.election_timeout;
    let mut others = scenario.cluster.members();
    let node = others.pop().expect("a cluster has members");
    let groups = vec![vec![Endpoint::Node(node)], others.into_iter().map(Endpoint::Node).collect()];
    let cut =
        faults::Partition { sides: PartitionGroups::new(groups, false), fault_duration: Some(timeout.times(8)).into() };
    scenario
        .plan
        .push(Line { condition: when(NodeSelector::Node(node), EventKind::Stands, None, 1, 0), action: cut.into() });
    override_all(scenario, MessageKind::HeartbeatAck, None, Delivery::Delay(Nanos(timeout.0 / 10)));
    scenario.run = scenario.run.max(timeout.times(20));
    let Scenario { cluster, workload, .. } = scenario;
    workload.reads = Percent(90);
    workload.participant = Percent(0);
    workload.stale = Percent(0);
    workload.ops = 100 * u32::from(cluster.clients);
    workload.in_flight = 1;
    workload.think_time = (Nanos::ZERO, Nanos(timeout.0 / 20));
}

/// Makes clients never time out, on connections that lose nothing, so every accepted request must eventually get a
/// response. Faults that prevent connections to a member are removed, and clients start after the cluster has been
/// bootstrapped. Each client also pauses once when the leader starts to confirm a read, and reads no responses during
/// that pause. This function does nothing in a cluster with leases.
pub(super) fn set_long_timeouts(rng: &mut Sampler, scenario: &mut Scenario) {
    use Action::{Partition, Pause, PauseClient, Skew, SlowDown, Transfer};
    let Scenario { cluster, client_network, plan, liveness, overrides, .. } = scenario;
    if cluster.lease.is_some() {
        return;
    }
    *client_network = Links { delay: client_network.delay, ..Links::default() };
    overrides.clear();
    let keeps_connections_intact = |action: &Action| match action {
        Partition(partition) => !partition
            .sides
            .groups
            .iter()
            .flatten()
            .any(|end| matches!(end, faults::GroupElement::Named(Endpoint::Client(_)))),
        Pause(_) | PauseClient(_) | Transfer(_) | SlowDown(_) | Skew(_) => true,
        _ => false,
    };
    plan.retain(|line| keeps_connections_intact(&line.action));
    plan.extend((0..cluster.clients).map(|client| Line {
        condition: Condition::At(Time::ZERO),
        action:
            faults::PauseClient { client: ClientId(client), fault_duration: Some(Nanos::millis(100)).into() }.into(),
    }));
    for client in (0..cluster.clients).map(ClientId) {
        let condition = when(NodeSelector::Any, EventKind::NotesRead, None, rng.log_uniform(1, 16) as u32, 0);
        let fault_duration = Some(Nanos(rng.log_uniform_nanos(Nanos::millis(10).0, Nanos::millis(200).0))).into();
        plan.push(Line { condition, action: faults::PauseClient { client, fault_duration }.into() });
    }
    *liveness = Liveness::StableMembers { nodes: Vec::new(), within: Nanos::secs(30) };
    cluster.client_retry = Cluster::NO_RETRY;
    cluster.client_deadline = Cluster::NO_RETRY.times(2);
    cluster.session_ttl = Nanos::secs(240);
}

/// Sets how every message of this kind is delivered. With `to`, only messages to that member are affected.
fn override_all(scenario: &mut Scenario, kind: MessageKind, to: Option<NodeId>, effect: Delivery) {
    let kind = Some(kind);
    scenario.overrides.push(Override::Message {
        from: None,
        to: to.map(Endpoint::Node),
        kind,
        view: None,
        index: None,
        nth: None,
        effect,
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        generator::{sampler::Substream, tests::with_default_reply_limits},
        outcome::{Counter, Counters},
        world::World,
    };

    /// Runs a range of seeds, with the faults of `add_faults` added to each.
    fn run_seeds(add_faults: fn(&mut Sampler, &mut Scenario)) -> (Vec<Scenario>, Counters) {
        let mut world = World::default();
        let mut sum = Counters::default();
        let mut scenarios: Vec<Scenario> = (0..60).map(with_default_reply_limits).collect();
        scenarios.retain(|scenario| scenario.cluster.nodes > 1);
        for scenario in &mut scenarios {
            add_faults(&mut Sampler::substream(scenario.seed, Substream::NonStableMember), scenario);
            assert_eq!(crate::scenario::check::first_error(scenario), None, "{scenario}");
            let outcome = world.run(scenario);
            assert_eq!(outcome.violation, None, "{scenario}");
            sum.merge(&outcome.counters);
        }
        (scenarios, sum)
    }

    #[test]
    #[ignore = "nightly"]
    fn unidentified_losses_are_detected() {
        let (_, sum) = run_seeds(lose_newest_records);
        assert!(sum.get(Counter::IncompleteLogsFound) >= 10, "{}", sum.get(Counter::IncompleteLogsFound));
    }

    #[test]
    #[ignore = "nightly"]
    fn stale_replies_reach_a_later_incarnation() {
        let (scenarios, sum) = run_seeds(duplicate_replies);
        assert!(scenarios.iter().all(|scenario| scenario.overrides.len() >= 2));
        assert!(sum.get(Counter::Restarts) > 100, "{}", sum.get(Counter::Restarts));
    }

    #[test]
    #[ignore = "nightly"]
    fn member_with_late_leader_messages_serves_requests() {
        let (scenarios, sum) = run_seeds(delay_leader_messages);
        assert!(scenarios.iter().all(|scenario| scenario.cluster.options.participant_read));
        assert!(sum.get(Counter::QuorumReads) > 100 && sum.get(Counter::ForwardIndexesReported) > 100);
    }

    #[test]
    #[ignore = "nightly"]
    fn non_stable_candidates_crash_permanently() {
        let (scenarios, _) = run_seeds(crash_candidates);
        let crashes_permanently = |line: &Line| {
            matches!(line.action, Action::Crash(Crash { node: Target::TriggeringMember, restart_after: None, .. }))
        };
        assert!(scenarios.iter().filter(|scenario| scenario.plan.iter().any(crashes_permanently)).count() > 10);
    }

    #[test]
    #[ignore = "nightly"]
    fn returning_candidate_disrupts_leader_with_pending_reads() {
        let (_, counters_with) = run_seeds(add_returning_candidate);
        let (_, counters_without) = run_seeds(set_long_timeouts);
        for (counter, margin) in [(Counter::LeaderReads, 1000), (Counter::StepDowns, 10)] {
            let with = counters_with.get(counter);
            let without = counters_without.get(counter);
            assert!(with > without + margin, "{counter:?}: {with} versus {without}");
        }
    }

    #[test]
    #[ignore = "nightly"]
    fn clients_with_long_timeouts_are_served_by_their_first_member() {
        let (scenarios, sum) = run_seeds(set_long_timeouts);
        assert!(scenarios.iter().filter(|scenario| has_long_timeouts(scenario)).count() > 10);
        assert!(sum.get(Counter::Forwards) > 0 && sum.get(Counter::QuorumReads) > 0);
    }
}
