//! Protocol events that the plan of a scenario can wait for, and the fields by which a scenario selects a message: its
//! kind, view and index.

use iosdb_core::{
    Index, NodeEvent, View,
    message::{ForwardOutcome, PeerMessage},
};

/// The kinds of messages, named like the variants of [`PeerMessage`].
/// All messages from clients are `Request`, and all messages to clients are `Response`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MessageKind {
    Hello,
    Refused,
    PreVote,
    PreVoteReply,
    Prepare,
    Promise,
    Reject,
    Accept,
    Accepted,
    Chosen,
    Heartbeat,
    HeartbeatAck,
    Fetch,
    Entries,
    /// Any message from a client to a member.
    Request,
    /// Any message from a member to a client.
    Response,
    // Random choices about a message hash the discriminant of its kind. So new kinds must be added at the end, or
    // existing runs would change.
    Delegate,
    Forward,
    Forwarded,
    HighWaterAsk,
    HighWater,
    Transfer,
    SnapshotAsk,
    SnapshotOffer,
    SnapshotAck,
    SnapshotChunk,
    Diverged,
    Released,
    ReadIndexAsk,
    ReadIndex,
    Launched,
    Standing,
    AcceptDigest,
    Missing,
    BatchesAsk,
    Batches,
    Probe,
    ProbeAck,
    Progress,
    Clock,
    Ping,
    Pong,
}

impl MessageKind {
    /// Every kind, with its name in scenarios.
    pub const NAMES: [(MessageKind, &'static str); 42] = [
        (MessageKind::Hello, "Hello"),
        (MessageKind::Refused, "Refused"),
        (MessageKind::PreVote, "PreVote"),
        (MessageKind::PreVoteReply, "PreVoteReply"),
        (MessageKind::Prepare, "Prepare"),
        (MessageKind::Promise, "Promise"),
        (MessageKind::Reject, "Reject"),
        (MessageKind::Accept, "Accept"),
        (MessageKind::Accepted, "Accepted"),
        (MessageKind::Chosen, "Chosen"),
        (MessageKind::Heartbeat, "Heartbeat"),
        (MessageKind::HeartbeatAck, "HeartbeatAck"),
        (MessageKind::Fetch, "Fetch"),
        (MessageKind::Entries, "Entries"),
        (MessageKind::Request, "Request"),
        (MessageKind::Response, "Response"),
        (MessageKind::Delegate, "Delegate"),
        (MessageKind::Forward, "Forward"),
        (MessageKind::Forwarded, "Forwarded"),
        (MessageKind::HighWaterAsk, "HighWaterAsk"),
        (MessageKind::HighWater, "HighWater"),
        (MessageKind::Transfer, "Transfer"),
        (MessageKind::SnapshotAsk, "SnapshotAsk"),
        (MessageKind::SnapshotOffer, "SnapshotOffer"),
        (MessageKind::SnapshotAck, "SnapshotAck"),
        (MessageKind::SnapshotChunk, "SnapshotChunk"),
        (MessageKind::Diverged, "Diverged"),
        (MessageKind::Released, "Released"),
        (MessageKind::ReadIndexAsk, "ReadIndexAsk"),
        (MessageKind::ReadIndex, "ReadIndex"),
        (MessageKind::Launched, "Launched"),
        (MessageKind::Standing, "Standing"),
        (MessageKind::AcceptDigest, "AcceptDigest"),
        (MessageKind::Missing, "Missing"),
        (MessageKind::BatchesAsk, "BatchesAsk"),
        (MessageKind::Batches, "Batches"),
        (MessageKind::Probe, "Probe"),
        (MessageKind::ProbeAck, "ProbeAck"),
        (MessageKind::Progress, "Progress"),
        (MessageKind::Clock, "Clock"),
        (MessageKind::Ping, "Ping"),
        (MessageKind::Pong, "Pong"),
    ];
}

/// The fields of a message that triggers and overrides match, and that random choices about the message hash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageFields {
    /// The kind of the message.
    pub kind: MessageKind,
    /// The view that the message belongs to, if it has one.
    pub view: Option<View>,
    /// The log index; for a range of indexes, the first one.
    pub index: Option<Index>,
}

impl MessageFields {
    /// Extracts the fields of a message.
    ///
    /// # Panics
    ///
    /// Panics for a `ClusterQuery`, which only the real runtime sends.
    pub fn of(message: &PeerMessage) -> Self {
        let (kind, view, index) = match message {
            PeerMessage::Hello(_) => (MessageKind::Hello, None, None),
            PeerMessage::Ping(_) => (MessageKind::Ping, None, None),
            PeerMessage::Pong { .. } => (MessageKind::Pong, None, None),
            PeerMessage::Clock(_) => (MessageKind::Clock, None, None),
            PeerMessage::Launched(_) => (MessageKind::Launched, None, None),
            PeerMessage::ClusterQuery(_) => unreachable!("a node sends no cluster query"),
            PeerMessage::Standing(_) => (MessageKind::Standing, None, None),
            PeerMessage::Refused { .. } => (MessageKind::Refused, None, None),
            PeerMessage::PreVote { view, .. } => (MessageKind::PreVote, Some(*view), None),
            PeerMessage::PreVoteReply { view, .. } => (MessageKind::PreVoteReply, Some(*view), None),
            PeerMessage::Prepare { view, from, .. } => (MessageKind::Prepare, Some(*view), Some(*from)),
            PeerMessage::Promise(promise) => (MessageKind::Promise, Some(promise.view), Some(promise.from)),
            PeerMessage::Reject { view, .. } => (MessageKind::Reject, Some(*view), None),
            PeerMessage::Accept { view, index, .. } => (MessageKind::Accept, Some(*view), Some(*index)),
            PeerMessage::Delegate { view, index, .. } => (MessageKind::Delegate, Some(*view), Some(*index)),
            PeerMessage::Forward { .. } | PeerMessage::ForwardChange(_) => (MessageKind::Forward, None, None),
            PeerMessage::Transfer { view } => (MessageKind::Transfer, Some(*view), None),
            PeerMessage::Released { view } => (MessageKind::Released, Some(*view), None),
            PeerMessage::ReadIndexAsk { .. } => (MessageKind::ReadIndexAsk, None, None),
            PeerMessage::ReadIndex { index, .. } => (MessageKind::ReadIndex, None, *index),
            PeerMessage::Forwarded { outcome: ForwardOutcome::Proposed { index, .. }, .. } => {
                (MessageKind::Forwarded, None, Some(*index))
            }
            PeerMessage::Forwarded { .. } | PeerMessage::ChangeReply { .. } => (MessageKind::Forwarded, None, None),
            PeerMessage::AcceptDigest(accept) => (MessageKind::AcceptDigest, Some(accept.view), Some(accept.index)),
            PeerMessage::Missing { view, index, .. } => (MessageKind::Missing, Some(*view), Some(*index)),
            PeerMessage::BatchesAsk { view, .. } => (MessageKind::BatchesAsk, Some(*view), None),
            PeerMessage::Batches { batches } => (MessageKind::Batches, None, batches.first().map(|batch| batch.0)),
            PeerMessage::Progress(_) => (MessageKind::Progress, None, None),
            PeerMessage::Probe(_) | PeerMessage::Challenge(_) | PeerMessage::CopyQuery(_) | PeerMessage::Outline(_) => {
                (MessageKind::Probe, None, None)
            }
            PeerMessage::ProbeAck(_) | PeerMessage::ChallengeAck(_) | PeerMessage::CopyReply(_) => {
                (MessageKind::ProbeAck, None, None)
            }
            PeerMessage::Accepted { view, index, .. } => (MessageKind::Accepted, Some(*view), Some(*index)),
            PeerMessage::Chosen { view, index, .. } => (MessageKind::Chosen, Some(*view), Some(*index)),
            PeerMessage::Heartbeat { view, .. } => (MessageKind::Heartbeat, Some(*view), None),
            PeerMessage::HeartbeatAck { view, .. } => (MessageKind::HeartbeatAck, Some(*view), None),
            PeerMessage::Fetch { from, .. } => (MessageKind::Fetch, None, Some(*from)),
            PeerMessage::Entries { entries, .. } => (MessageKind::Entries, None, entries.first().map(|entry| entry.0)),
            PeerMessage::HighWaterAsk { .. } => (MessageKind::HighWaterAsk, None, None),
            PeerMessage::HighWater { view, highest_index: high, .. } => {
                (MessageKind::HighWater, Some(*view), Some(*high))
            }
            PeerMessage::SnapshotAsk { above } => (MessageKind::SnapshotAsk, None, Some(*above)),
            PeerMessage::SnapshotOffer { meta } => (MessageKind::SnapshotOffer, None, Some(meta.index)),
            PeerMessage::SnapshotAck { meta, .. } => (MessageKind::SnapshotAck, None, Some(meta.index)),
            PeerMessage::SnapshotChunk { meta, .. } => (MessageKind::SnapshotChunk, None, Some(meta.index)),
            PeerMessage::Forked(prefix) => (MessageKind::Diverged, None, Some(prefix.index)),
            PeerMessage::StateDigest(digest) => (MessageKind::HeartbeatAck, None, Some(digest.index)),
            PeerMessage::DigestDiffers(digest) => (MessageKind::Diverged, None, Some(digest.index)),
            PeerMessage::Diverged { index, .. } => (MessageKind::Diverged, None, Some(*index)),
        };
        Self { kind, view, index }
    }
}

/// An action of a node that a plan can wait for. The variants from `Opens` on stand for trace events
/// ([`NodeEvent`]); [`EventKind::of_node_event`] has the mapping.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum EventKind {
    /// `sends KIND`: a message leaves for one receiver.
    Sends(MessageKind),
    /// `receives KIND`: a message is processed.
    Receives(MessageKind),
    /// `outputs`: any output is performed. This is the finest granularity of crash points.
    Outputs,
    /// `writes`: a disk operation begins.
    Writes,
    /// `syncs`: a disk operation has ended, and the node is notified of that.
    Syncs,
    Opens,
    Bootstraps,
    StartsPreVote,
    /// `stands`: the node becomes a candidate, and phase 1 starts.
    Stands,
    Leads,
    /// `opens-window`: a new leader has committed the entries that it recovered, and accepts new requests.
    OpensWindow,
    StepsDown,
    Promises,
    Proposes,
    Accepts,
    Chooses,
    Commits,
    Applies,
    Fetches,
    Repairs,
    Retransmits,
    /// `repeats`: a duplicate request gets the reply of its first execution.
    Repeats,
    /// `notes-read`: queued reads begin to wait for a heartbeat round.
    NotesRead,
    ConfirmsQuorumRead,
    BeginsSnapshot,
    TakesSnapshot,
    ReceivesSnapshot,
    /// `drops-state`: the state has left the memory, and a peer's snapshot is loaded from the disk.
    DropsState,
    /// `installs`: a peer's snapshot has replaced the state.
    Installs,
    /// `enters`: a member votes in a new epoch from now on.
    Enters,
}

impl EventKind {
    /// Names of the events that take no message kind as an argument.
    pub const NAMES: [(EventKind, &'static str); 28] = [
        (EventKind::Outputs, "outputs"),
        (EventKind::Writes, "writes"),
        (EventKind::Syncs, "syncs"),
        (EventKind::Opens, "opens"),
        (EventKind::Bootstraps, "bootstraps"),
        (EventKind::StartsPreVote, "starts-pre-vote"),
        (EventKind::Stands, "stands"),
        (EventKind::Leads, "leads"),
        (EventKind::OpensWindow, "opens-window"),
        (EventKind::StepsDown, "steps-down"),
        (EventKind::Promises, "promises"),
        (EventKind::Proposes, "proposes"),
        (EventKind::Accepts, "accepts"),
        (EventKind::Chooses, "chooses"),
        (EventKind::Commits, "commits"),
        (EventKind::Applies, "applies"),
        (EventKind::Fetches, "fetches"),
        (EventKind::Repairs, "repairs"),
        (EventKind::Retransmits, "retransmits"),
        (EventKind::Repeats, "repeats"),
        (EventKind::NotesRead, "notes-read"),
        (EventKind::ConfirmsQuorumRead, "confirms-quorum-read"),
        (EventKind::BeginsSnapshot, "begins-snapshot"),
        (EventKind::TakesSnapshot, "takes-snapshot"),
        (EventKind::ReceivesSnapshot, "receives-snapshot"),
        (EventKind::DropsState, "drops-state"),
        (EventKind::Installs, "installs"),
        (EventKind::Enters, "enters"),
    ];

    /// A unique number below 128 for each kind of event. Each kind of message has one number for sending and one for
    /// receiving.
    pub fn position(self) -> u32 {
        match self {
            EventKind::Sends(kind) => kind as u32,
            EventKind::Receives(kind) => 42 + kind as u32,
            EventKind::Outputs => 84,
            EventKind::Writes => 85,
            EventKind::Syncs => 86,
            EventKind::Opens => 87,
            EventKind::Bootstraps => 88,
            EventKind::StartsPreVote => 89,
            EventKind::Stands => 90,
            EventKind::Leads => 91,
            EventKind::OpensWindow => 92,
            EventKind::StepsDown => 93,
            EventKind::Promises => 94,
            EventKind::Proposes => 95,
            EventKind::Accepts => 96,
            EventKind::Chooses => 97,
            EventKind::Commits => 98,
            EventKind::Applies => 99,
            EventKind::Fetches => 100,
            EventKind::Repairs => 101,
            EventKind::Retransmits => 102,
            EventKind::Repeats => 103,
            EventKind::NotesRead => 104,
            EventKind::ConfirmsQuorumRead => 105,
            EventKind::BeginsSnapshot => 114,
            EventKind::TakesSnapshot => 115,
            EventKind::ReceivesSnapshot => 116,
            EventKind::Installs => 117,
            EventKind::Enters => 118,
            EventKind::DropsState => 119,
        }
    }

    /// Converts a node's trace event to its event kind, view and index; `None` if plans cannot wait for that
    /// trace event.
    pub fn of_node_event(node_event: &NodeEvent) -> Option<(EventKind, Option<View>, Option<Index>)> {
        Some(match node_event {
            NodeEvent::Opened { promised, .. } => (EventKind::Opens, Some(*promised), None),
            NodeEvent::Bootstrapped { .. } => (EventKind::Bootstraps, None, None),
            NodeEvent::Entered { epoch, first } => (EventKind::Enters, Some(View::first_of(*epoch)), Some(*first)),
            NodeEvent::PreVoteStarted { view } => (EventKind::StartsPreVote, Some(*view), None),
            NodeEvent::Candidate { view } => (EventKind::Stands, Some(*view), None),
            NodeEvent::Leading { view, recovered } => (EventKind::Leads, Some(*view), Some(*recovered)),
            NodeEvent::WindowOpened { view, commit_index } => {
                (EventKind::OpensWindow, Some(*view), Some(*commit_index))
            }
            NodeEvent::SteppedDown { view, .. } => (EventKind::StepsDown, Some(*view), None),
            NodeEvent::Promised { view } => (EventKind::Promises, Some(*view), None),
            NodeEvent::Proposed { view, index, .. } => (EventKind::Proposes, Some(*view), Some(*index)),
            NodeEvent::Accepted { view, index, .. } => (EventKind::Accepts, Some(*view), Some(*index)),
            NodeEvent::Chosen { view, index, .. } => (EventKind::Chooses, Some(*view), Some(*index)),
            NodeEvent::Committed { index, .. } => (EventKind::Commits, None, Some(*index)),
            NodeEvent::Applied { index, .. } => (EventKind::Applies, None, Some(*index)),
            NodeEvent::Fetching { from, .. } => (EventKind::Fetches, None, Some(*from)),
            NodeEvent::Repaired { index } => (EventKind::Repairs, None, Some(*index)),
            NodeEvent::Retransmitted { index } => (EventKind::Retransmits, None, Some(*index)),
            NodeEvent::Repeated { .. } => (EventKind::Repeats, None, None),
            NodeEvent::ReadQueued { index } => (EventKind::NotesRead, None, Some(*index)),
            NodeEvent::QuorumReadConfirmed { high, .. } => (EventKind::ConfirmsQuorumRead, None, Some(*high)),
            NodeEvent::SnapshotBegun { index } => (EventKind::BeginsSnapshot, None, Some(*index)),
            NodeEvent::SnapshotTaken { index, .. } => (EventKind::TakesSnapshot, None, Some(*index)),
            NodeEvent::Receiving { index, .. } => (EventKind::ReceivesSnapshot, None, Some(*index)),
            NodeEvent::StateDropped { index } => (EventKind::DropsState, None, Some(*index)),
            NodeEvent::Installed { index, .. } => (EventKind::Installs, None, Some(*index)),
            NodeEvent::Verified { .. }
            | NodeEvent::Quarantined(_)
            | NodeEvent::LinkRejected { .. }
            | NodeEvent::Ignored(_)
            | NodeEvent::Executed { .. }
            | NodeEvent::LeaseRead { .. }
            | NodeEvent::LeaseExpired { .. }
            | NodeEvent::Expired { .. }
            | NodeEvent::ForwardQueued { .. }
            | NodeEvent::ForwardProposed { .. }
            | NodeEvent::Widened { .. }
            | NodeEvent::HandingOver { .. }
            | NodeEvent::Reassigned { .. }
            | NodeEvent::SnapshotLost { .. }
            | NodeEvent::LogIncomparable { .. }
            | NodeEvent::CopyConfirmed { .. }
            | NodeEvent::CopyResolved
            | NodeEvent::BatchUnreadable { .. }
            | NodeEvent::Corrupted { .. }
            | NodeEvent::Restored { .. }
            | NodeEvent::TransferAborted { .. }
            | NodeEvent::StateDiffers { .. }
            | NodeEvent::Slow { .. }
            | NodeEvent::ReadIndexServed { .. }
            | NodeEvent::DiskFull { .. }
            | NodeEvent::Shed
            | NodeEvent::LimitReached(_)
            | NodeEvent::Admin { .. }
            | NodeEvent::Audit { .. }
            | NodeEvent::AuditedRead { .. }
            | NodeEvent::TimeOfDayBatch { .. }
            | NodeEvent::CapacitiesBatch { .. }
            | NodeEvent::LastRoundDamaged(_)
            | NodeEvent::Denied { .. }
            | NodeEvent::LogRepaired => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn event_positions_are_unique_and_below_128() {
        let kinds = MessageKind::NAMES.iter().map(|(kind, _)| *kind);
        let message_events = kinds.flat_map(|kind| [EventKind::Sends(kind), EventKind::Receives(kind)]);
        let events: Vec<_> = EventKind::NAMES.iter().map(|(event, _)| *event).chain(message_events).collect();
        let positions: BTreeSet<u32> = events.iter().map(|event| event.position()).collect();
        assert_eq!(positions.len(), events.len());
        assert!(positions.iter().all(|position| *position < 128));
    }
}
