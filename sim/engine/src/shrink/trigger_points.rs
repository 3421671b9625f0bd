//! Rewrites a line of a scenario's plan that runs at a fixed time, so that a protocol event just before that time
//! triggers the line instead. A [`TriggerPoint`] is one such event, as recorded in a run.

use crate::{
    scenario::{Action, Condition, EventKind, Line, NodeSelector, Scenario, Target, Trigger},
    world::TriggerPoint,
};
use iosdb_core::Nanos;

/// The number of preceding events that are candidates for a trigger.
const CANDIDATES_MAX: usize = 6;
/// A trigger waits for the `nth` matching event. If `nth` would exceed this limit, the trigger also filters by index
/// and peer. That makes `nth` smaller, and the scenario easier to read.
const NTH_MAX: u32 = 3;

/// Alternatives for a plan line that has a fixed time. Each alternative waits instead for an event shortly before that
/// time; the latest event comes first. The list is empty if the line has no fixed time, starts a client operation, or
/// corrupts a disk.
pub(super) fn event_triggered_lines(
    scenario: &Scenario,
    position: usize,
    trigger_points: &[TriggerPoint],
) -> Vec<Line> {
    let Line { condition: Condition::At(time), action } = &scenario.plan[position] else { return Vec::new() };
    if matches!(action, Action::Client { .. } | Action::Call { .. } | Action::BitRot(_)) {
        return Vec::new();
    }
    let node = match action.target() {
        Some(Target::Node(node)) => Some(node),
        _ => None,
    };
    let preceding_count = trigger_points.partition_point(|point| point.time <= *time);
    let is_relevant = |point: &&TriggerPoint| node.is_none_or(|node| node == point.event.node) && is_distinctive(point);
    let candidates: Vec<&TriggerPoint> =
        trigger_points[..preceding_count].iter().rev().filter(is_relevant).take(CANDIDATES_MAX).collect();
    let line = |point: &&TriggerPoint| {
        let trigger =
            trigger(point, &trigger_points[..preceding_count], node.map_or(NodeSelector::Any, NodeSelector::Node));
        Line { condition: Condition::Event(trigger), action: action.clone() }
    };
    candidates.iter().map(line).collect()
}

/// Whether an event makes a good trigger. Outputs, writes, syncs, heartbeats and client messages do not, because they
/// happen all the time.
fn is_distinctive(point: &TriggerPoint) -> bool {
    use crate::scenario::MessageKind::{Heartbeat, HeartbeatAck, Request, Response};
    match point.event.kind {
        EventKind::Outputs | EventKind::Writes | EventKind::Syncs => false,
        EventKind::Sends(kind) | EventKind::Receives(kind) => {
            !matches!(kind, Heartbeat | HeartbeatAck | Request | Response)
        }
        _ => true,
    }
}

/// A trigger that fires at `point`, which must be one of `trigger_points`. The trigger counts the events of the same
/// kind. If that count would exceed [`NTH_MAX`], the trigger counts only those that also have the same index and peer.
fn trigger(point: &TriggerPoint, trigger_points: &[TriggerPoint], selector: NodeSelector) -> Trigger {
    let event = &point.event;
    let unfiltered = Trigger {
        selector,
        event: event.kind,
        index: None,
        view: None,
        peer: None,
        nth: 1,
        before: false,
        delay: Nanos::ZERO,
    };
    let filtered = Trigger { index: event.index.map(|index| index.0), peer: event.peer, ..unfiltered.clone() };
    let count = |trigger: &Trigger| {
        let matching = |other: &&TriggerPoint| {
            let other_event = &other.event;
            other.number <= point.number
                && other_event.kind == event.kind
                && (selector == NodeSelector::Any || other_event.node == event.node)
                && (trigger.index.is_none() || other_event.index == event.index)
                && (trigger.peer.is_none() || other_event.peer == event.peer)
        };
        trigger_points.iter().filter(matching).count() as u32
    };
    let nth = count(&unfiltered);
    if nth <= NTH_MAX { Trigger { nth, ..unfiltered } } else { Trigger { nth: count(&filtered).max(1), ..filtered } }
}
