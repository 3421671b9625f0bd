//! Formats trace events as lines of text.

use super::{DiskOperationKind, Loss, MessageId, TraceEvent};
use crate::{
    describe::{summarize, with_short_indexes},
    scenario::argument::Keyword,
    world::disk::CrashCorruption,
};
use iosdb_checker::history::{CommandReply, Outcome};
use iosdb_core::{Nanos, NodeEvent, journal::Fact};
use std::fmt;

fn shorten_indexes(text: &dyn fmt::Display) -> String {
    with_short_indexes(&text.to_string())
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Loss::CutOff => "cut off",
            Loss::Dropped => "dropped",
            Loss::LinkFull => "link full",
            Loss::ReceiverDown => "receiver down",
            Loss::ConnectionClosed => "connection gone",
            Loss::ReceiverFull => "receiver's buffer full",
            Loss::Corrupted => "damaged",
        })
    }
}

impl fmt::Display for DiskOperationKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DiskOperationKind::Create => "creates",
            DiskOperationKind::Write => "writes",
            DiskOperationKind::Remove => "removes",
            DiskOperationKind::Read => "reads",
        })
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "@{}", self.0)
    }
}

impl fmt::Display for TraceEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TraceEvent::Sent { .. }
            | TraceEvent::Duplicated { .. }
            | TraceEvent::Lost { .. }
            | TraceEvent::HeldByPause { .. }
            | TraceEvent::HeldByClog { .. }
            | TraceEvent::Delivered { .. } => self.write_message(f),
            TraceEvent::DiskSubmitted { .. }
            | TraceEvent::Synced { .. }
            | TraceEvent::SyncFailed { .. }
            | TraceEvent::Durable { .. } => self.write_disk(f),
            TraceEvent::OperationBegan { .. }
            | TraceEvent::OperationEnded { .. }
            | TraceEvent::ClientEvent { .. }
            | TraceEvent::Connecting { .. }
            | TraceEvent::Connected { .. }
            | TraceEvent::ConnectionBroken { .. }
            | TraceEvent::ClientActivity { .. }
            | TraceEvent::ClientCrashed { .. }
            | TraceEvent::Disconnected { .. } => self.write_client(f),
            TraceEvent::PlanAction { .. }
            | TraceEvent::NoEffect { .. }
            | TraceEvent::Remark(_)
            | TraceEvent::CutOff { .. }
            | TraceEvent::CutEnded { .. }
            | TraceEvent::Clogged { .. }
            | TraceEvent::ClogEnded { .. }
            | TraceEvent::PrioritiesChanged { .. }
            | TraceEvent::Fault { .. }
            | TraceEvent::Slowed { .. }
            | TraceEvent::Healed { .. }
            | TraceEvent::Violated(_) => self.write_fault(f),
            _ => self.write_member(f),
        }
    }
}

impl TraceEvent {
    fn write_message(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TraceEvent::Sent { message_id, from, to, text, .. } => {
                write!(f, "{from} sends {to} {message_id} {}", with_short_indexes(text))
            }
            TraceEvent::Duplicated { message_id, copies } => write!(f, "{message_id} will arrive {copies} times"),
            TraceEvent::Lost { message_id, reason: loss } => write!(f, "{message_id} is lost: {loss}"),
            TraceEvent::HeldByPause { message_id } => write!(f, "{message_id} waits for its paused receiver"),
            TraceEvent::HeldByClog { message_id } => write!(f, "{message_id} waits on its clogged link"),
            TraceEvent::Delivered { message_id } => write!(f, "{message_id} arrives"),
            other => unreachable!("{other:?} is not a message event"),
        }
    }

    fn write_member(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TraceEvent::Started { node, incarnation } => write!(f, "{node} starts (start number {incarnation})"),
            TraceEvent::StartRejected { node, reason } => write!(f, "{node} refuses to start: {reason}"),
            TraceEvent::Crashed { node, lost_power: true } => write!(f, "{node} loses power"),
            TraceEvent::Crashed { node, lost_power: false } => write!(f, "{node} crashes (only the process)"),
            TraceEvent::PowerLost { node, crash_corruption: CrashCorruption { lost, kept, torn, .. } } => {
                write!(f, "{node} unsynced writes: {lost} lost, {kept} kept, {torn} torn")
            }
            TraceEvent::Fenced { node, fault } => write!(f, "{node} stops itself: {fault}"),
            TraceEvent::Stopped { node } => write!(f, "{node} has stopped cleanly"),
            TraceEvent::Paused { endpoint } => write!(f, "{endpoint} pauses"),
            TraceEvent::Resumed { endpoint } => write!(f, "{endpoint} continues"),
            TraceEvent::Woken { node, is_end_of_iteration: true } => write!(f, "{node} ends a loop iteration"),
            TraceEvent::Woken { node, is_end_of_iteration: false } => write!(f, "{node} reaches a deadline"),
            TraceEvent::LinkChanged { node, peer, up } => {
                write!(f, "{node} link to {peer} {}", if *up { "up" } else { "down" })
            }
            TraceEvent::NodeEvent { node, node_event: NodeEvent::Denied { caller, denial, request } } => {
                write!(f, "    {node} denies {request} by {caller}: {denial}")
            }
            TraceEvent::NodeEvent { node, node_event } => write!(f, "    {node} {}", shorten_indexes(node_event)),
            TraceEvent::Chosen { view, index, digest } => {
                write!(f, "    chosen by a quorum: {view} {} {digest}", shorten_indexes(index))
            }
            TraceEvent::OutputsDropped { node, outputs } => {
                write!(f, "    {node} never performs {outputs} more outputs")
            }
            other => unreachable!("{other:?} is not a member event"),
        }
    }

    fn write_disk(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |f: &mut fmt::Formatter<'_>, facts: &[Fact]| {
            facts.iter().try_for_each(|fact| write!(f, "; {}", shorten_indexes(fact)))
        };
        match self {
            TraceEvent::DiskSubmitted { node, op, file, work, facts, .. } => {
                write!(f, "    {node} disk {}: {work} {file}", op.0)?;
                list(f, facts)
            }
            TraceEvent::Synced { node, op, .. } => write!(f, "{node} disk {}: done", op.0),
            TraceEvent::SyncFailed { node, op, error, .. } => write!(f, "{node} disk {}: FAILS, {error}", op.0),
            TraceEvent::Durable { node, facts } => {
                write!(f, "    {node} holds durably")?;
                list(f, facts)
            }
            other => unreachable!("{other:?} is not a disk event"),
        }
    }

    fn write_fault(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TraceEvent::PlanAction { action, .. } => write!(f, "  plan: {action}"),
            TraceEvent::NoEffect { reason, .. } => write!(f, "  plan: no effect: {reason}"),
            TraceEvent::Remark(text) => f.write_str(text),
            TraceEvent::CutOff { links, .. } => {
                f.write_str("cut off:")?;
                links.iter().try_for_each(|(from, to)| write!(f, " {from}>{to}"))
            }
            TraceEvent::CutEnded { block: Some(_) } => f.write_str("a cut is over"),
            TraceEvent::CutEnded { block: None } => f.write_str("every cut is over"),
            TraceEvent::Clogged { links, .. } => {
                f.write_str("clogged:")?;
                links.iter().try_for_each(|(from, to)| write!(f, " {from}>{to}"))
            }
            TraceEvent::ClogEnded { .. } => f.write_str("a clog is over"),
            TraceEvent::PrioritiesChanged { delays } => {
                f.write_str("delayed links:")?;
                delays.iter().try_for_each(|((from, to), delay)| write!(f, " {from}>{to} by {delay}"))
            }
            TraceEvent::Fault { node, text } => write!(f, "{node} {}", shorten_indexes(&text.trace)),
            TraceEvent::Slowed { node, component, delay: Nanos::ZERO } => {
                write!(f, "{node} {} as fast as before", component.word())
            }
            TraceEvent::Slowed { node, component, delay } => write!(f, "{node} {} slower by {delay}", component.word()),
            TraceEvent::Healed { nodes } => write!(f, "all faults of {nodes} end"),
            TraceEvent::Violated(violation) => write!(f, "VIOLATION of {}", shorten_indexes(violation)),
            other => unreachable!("{other:?} is not a fault"),
        }
    }

    fn write_client(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TraceEvent::OperationBegan { client, number, request, .. } => {
                write!(f, "c{client}.{number} begins: {request}")
            }
            TraceEvent::OperationEnded { client, number, outcome, reason: detail } => {
                write!(f, "c{client}.{number} ends: {}", Reply(outcome, detail.as_deref()))
            }
            TraceEvent::ClientEvent { client, client_event } => write!(f, "    c{client} {}", summarize(client_event)),
            TraceEvent::Connecting { client, node } => write!(f, "c{client} connects to {node}"),
            TraceEvent::Connected { client, node } => write!(f, "c{client} is connected to {node}"),
            TraceEvent::ConnectionBroken { client, node } => write!(f, "c{client} has lost its connection to {node}"),
            TraceEvent::ClientActivity { client, text, .. } => write!(f, "c{client} {text}"),
            TraceEvent::ClientCrashed { client } => write!(f, "c{client} crashes"),
            TraceEvent::Disconnected { client } => write!(f, "c{client} is disconnected"),
            other => unreachable!("{other:?} is not a client event"),
        }
    }
}

/// Displays the outcome of a client's operation in a few words. The second field is the text that accompanies the
/// outcome in [`TraceEvent::OperationEnded`].
#[derive(Clone, Copy, Debug)]
pub struct Reply<'a>(pub &'a Outcome, pub Option<&'a str>);

impl fmt::Display for Reply<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let detail = self.1.map(|reason| format!(" ({reason})")).unwrap_or_default();
        let (revision, replies) = match self.0 {
            Outcome::NotDone => return write!(f, "failed without effect{detail}"),
            Outcome::Unknown => return write!(f, "outcome unknown{detail}"),
            Outcome::Done { .. } if self.1.is_some() => return f.write_str(self.1.unwrap_or_default()),
            Outcome::Done { revision, answers: replies } => (revision, replies),
        };
        for (position, reply) in replies.iter().enumerate() {
            f.write_str(if position == 0 { "" } else { "; " })?;
            match reply {
                CommandReply::Value { value, .. } => write!(f, "{value}")?,
                CommandReply::Missing => f.write_str("key not found")?,
                CommandReply::Omitted => f.write_str("too large")?,
                CommandReply::Exists { there: exists, .. } => {
                    f.write_str(if *exists { "key exists" } else { "key not found" })?
                }
                CommandReply::Count(count) => write!(f, "{count}")?,
                CommandReply::List { pairs, .. } => write!(f, "{} pairs", pairs.len())?,
                CommandReply::Written { .. } => f.write_str("ok")?,
                CommandReply::Deleted { found } => f.write_str(if *found { "deleted" } else { "key not found" })?,
                CommandReply::Swapped { .. } => f.write_str("swapped")?,
                CommandReply::NotSwapped { .. } => f.write_str("comparison failed")?,
                CommandReply::Error(error) => write!(f, "rejected: {error}")?,
                CommandReply::Unrecorded => f.write_str("done")?,
            }
        }
        revision.map_or(Ok(()), |revision| write!(f, " @ revision {revision}"))
    }
}
