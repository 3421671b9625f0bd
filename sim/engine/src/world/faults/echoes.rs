//! The `echo` fault, which delivers very late copies of messages between members.
//!
//! A copy with a random delay would nearly always find its receiver idle. So these copies are delivered just before a
//! new message of the same kind, when the receiver is likely to expect one.
//!
//! The receiver's messages are counted per *period*, and a new period begins whenever the receiver restarts or makes a
//! promise. The first, second, fourth, eighth (and so on) message of each period is saved, and is preceded by copies of
//! the messages that had the same position in earlier periods. That way a copy tends to carry the round or request
//! number that the receiver is waiting for.

use super::{Fault, Occurrence};
use crate::{
    describe::format_time,
    oracles::Kind,
    outcome::Counter,
    scenario::{MessageKind, faults::Echo},
    world::{
        Phase, World,
        event_queue::SchedulingClass,
        scheduled::{IncarnationNumber, Scheduled},
        trace_event::{FaultText, MessageId},
    },
};
use iosdb_core::{NodeId, Time, View, message::PeerMessage};
use std::collections::BTreeMap;

/// The saved messages, by kind and receiver. Only kinds that are echoed have entries.
pub type Echoes = BTreeMap<(MessageKind, NodeId), SavedMessages>;

/// The saved messages of one kind to one receiver.
#[derive(Default)]
pub struct SavedMessages {
    period: (IncarnationNumber, View),
    /// The number of messages in this period.
    count: u32,
    messages: Vec<SavedMessage>,
}

#[derive(Clone)]
struct SavedMessage {
    /// Its position among the messages of its period, from 1.
    nth: u32,
    sent_at: Time,
    from: NodeId,
    message_id: MessageId,
    message: PeerMessage,
}

/// The maximum number of copies that precede one new message.
const COPIES_MAX: usize = 4;

impl Fault for Echo {
    fn begin(&self, world: &mut World, _: Occurrence) -> bool {
        world.processes.iter().for_each(|process| _ = world.transit.echoes.entry((self.kind, process.id)).or_default());
        true
    }
}

impl World {
    /// Called for a message of a kind that is echoed, before its arrival is scheduled.
    #[cold]
    pub(in crate::world) fn send_echoes(
        &mut self,
        (from, to): (NodeId, NodeId),
        kind: MessageKind,
        message_id: MessageId,
        message: &PeerMessage,
    ) {
        let now = self.now();
        let period = (self.processes[usize::from(to.0)].incarnation, self.ghost().promised(to));
        let saved = self.transit.echoes.entry((kind, to)).or_default();
        let nth = if saved.period == period { saved.count + 1 } else { 1 };
        saved.period = period;
        saved.count = nth;
        if !nth.is_power_of_two() || self.phase != Phase::Safety {
            return;
        }
        let copies: Vec<_> =
            saved.messages.iter().rev().filter(|old| old.nth == nth).take(COPIES_MAX).cloned().collect();
        saved.messages.push(SavedMessage { nth, sent_at: now, from, message_id, message: message.clone() });
        for SavedMessage { sent_at, from, message_id, message, .. } in copies {
            self.outcome.counters.count(Counter::MessagesEchoed);
            self.emit(Kind::Disturbed(to));
            self.trace_member_fault(to, || FaultText {
                label: "echo",
                trace: format!("gets a copy of {message}, which {from} sent at {sent_at}"),
                explanation: format!("{to} gets a copy of the {kind} that {from} sent at {}.", format_time(sent_at.0)),
            });
            self.network.record_requeued(from.0, to.0);
            self.queue.put(now, SchedulingClass::Ready, Scheduled::Deliver { from, to, message_id, message });
        }
    }
}
