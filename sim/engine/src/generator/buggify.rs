//! Makes legal but rare events common, as FoundationDB's buggify does: timeouts, rejections, new views and very late
//! messages. Each kind is switched on for a whole run, and is injected while a member is waiting for something.
//!
//! The core has no hook for this. Each event is a line of the scenario, so the shrinker can remove it.

use super::{rare::when, sampler::Sampler};
use crate::scenario::{
    Action, ClientId, Condition, Delivery, EventKind, Line, MessageKind, NodeSelector, Override, Scenario, Target,
    faults::{Blocked, Disconnect, Echo, FillDisk, Pause, Reject, Transfer},
};
use EventKind::{Receives, Sends};
use MessageKind as Kind;
use iosdb_core::{Nanos, Time};

/// The events after which a member waits for something, each with its approximate number of occurrences in a run.
const WAITING_EVENTS: &[(EventKind, u64)] = &[
    (EventKind::Stands, 4),
    (EventKind::Leads, 4),
    (EventKind::OpensWindow, 4),
    (EventKind::Proposes, 128),
    (EventKind::NotesRead, 32),
    (EventKind::ConfirmsQuorumRead, 16),
    (EventKind::Fetches, 8),
    (EventKind::Repairs, 2),
    (EventKind::BeginsSnapshot, 8),
    (EventKind::ReceivesSnapshot, 2),
    (EventKind::Enters, 8),
    (Receives(Kind::Request), 256),
    (Receives(Kind::Delegate), 32),
    (Receives(Kind::SnapshotAck), 8),
    (Receives(Kind::Transfer), 2),
    (Receives(Kind::ReadIndexAsk), 16),
    (Sends(Kind::Forward), 32),
    (Sends(Kind::ReadIndexAsk), 16),
];

/// The messages that a member waits for.
const RESPONSES: &[Kind] = &[
    Kind::PreVoteReply,
    Kind::Promise,
    Kind::Batches,
    Kind::Accepted,
    Kind::Missing,
    Kind::Chosen,
    Kind::HeartbeatAck,
    Kind::Entries,
    Kind::Forwarded,
    Kind::HighWater,
    Kind::ReadIndex,
    Kind::SnapshotOffer,
    Kind::SnapshotChunk,
];

/// The messages that make a member act.
const REQUESTS: &[Kind] = &[
    Kind::Prepare,
    Kind::Reject,
    Kind::Accept,
    Kind::Delegate,
    Kind::Heartbeat,
    Kind::Forward,
    Kind::ReadIndexAsk,
    Kind::SnapshotAsk,
    Kind::SnapshotAck,
    Kind::Standing,
];

pub(super) fn buggify(rng: &mut Sampler, scenario: &mut Scenario) {
    for add_events in [provoke_timeouts, provoke_rejections, provoke_view_changes, add_late_messages] {
        if rng.coin() {
            add_events(rng, scenario);
        }
    }
}

/// Pauses a member until its timers are due, or delays a response until about the time at which its receiver gives up.
fn provoke_timeouts(rng: &mut Sampler, scenario: &mut Scenario) {
    add_after_waiting_events(rng, scenario, 3, |rng, scenario| {
        Pause { node: Target::TriggeringMember, fault_duration: Some(random_timeout(rng, scenario)).into() }.into()
    });
    for _ in 0..rng.range(2, 12) {
        let kind = if rng.one_in(4) { Kind::Response } else { *rng.pick(RESPONSES) };
        let nth = Some(rng.log_uniform(1, 32) as u32);
        let effect = Delivery::Delay(random_timeout(rng, scenario));
        add_override(scenario, kind, nth, effect);
    }
}

/// Fills a disk, so that its member rejects requests, snapshots and handovers, or disconnects a client.
fn provoke_rejections(rng: &mut Sampler, scenario: &mut Scenario) {
    add_after_waiting_events(rng, scenario, 8, |rng, scenario| {
        if rng.one_in(3) {
            return Disconnect { client: ClientId(rng.range(0, u64::from(scenario.cluster.clients) - 1) as u8) }.into();
        }
        let fault_duration = Some(Nanos(random_timeout(rng, scenario).0 / 4)).into();
        FillDisk { node: Target::TriggeringMember, blocked: Blocked(rng.coin()), fault_duration }.into()
    });
}

fn provoke_view_changes(rng: &mut Sampler, scenario: &mut Scenario) {
    add_after_waiting_events(rng, scenario, 16, |rng, _| match rng.coin() {
        true => Reject { node: Target::Leader }.into(),
        false => Transfer { node: Target::Leader, to: None }.into(),
    });
}

fn add_late_messages(rng: &mut Sampler, scenario: &mut Scenario) {
    for &kind in RESPONSES.iter().chain(REQUESTS).filter(|_| rng.coin()) {
        scenario.plan.push(Line { condition: Condition::At(Time::ZERO), action: Echo { kind }.into() });
    }
    // A stale message of these kinds is dangerous only while no other handover is in progress. The fault `echo` repeats
    // an old message along with a new one, so a delayed duplicate is used instead.
    for kind in [Kind::Transfer, Kind::Released] {
        let effect = Delivery::Duplicate(random_timeout(rng, scenario));
        add_override(scenario, kind, None, effect);
    }
}

/// Plans up to `count_max` actions, each within a message delay after one of the [`WAITING_EVENTS`].
fn add_after_waiting_events(
    rng: &mut Sampler,
    scenario: &mut Scenario,
    count_max: u64,
    action: fn(&mut Sampler, &Scenario) -> Action,
) {
    for _ in 0..rng.range(count_max / 2, count_max) {
        let (event, occurrences) = *rng.pick(WAITING_EVENTS);
        let nth = rng.range(1, occurrences);
        let delay = rng.log_uniform_nanos(1_000, scenario.network.delay.1.0);
        let condition = when(NodeSelector::Any, event, None, nth as u32, delay);
        scenario.plan.push(Line { condition, action: action(rng, scenario) });
    }
}

/// A random duration between the shortest and the longest time for which a member waits for a response.
fn random_timeout(rng: &mut Sampler, scenario: &Scenario) -> Nanos {
    let options = &scenario.cluster.options;
    Nanos(rng.log_uniform_nanos(options.heartbeat.0, options.election_timeout.0 * 2))
}

fn add_override(scenario: &mut Scenario, kind: Kind, nth: Option<u32>, effect: Delivery) {
    let kind = Some(kind);
    scenario.overrides.push(Override::Message { from: None, to: None, kind, view: None, index: None, nth, effect });
}
