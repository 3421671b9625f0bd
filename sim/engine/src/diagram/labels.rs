//! Labels for the trace events of members and clients in a diagram. Each has a short name, a rank and a sentence.

use crate::scenario::MessageKind;
use iosdb_core::{Index, NodeEvent, View, client::ClientEvent};

/// How a diagram describes an event. A label does not include the event's time, nor its lane (the member or
/// client at which the event is drawn).
pub struct Label {
    /// The event's name, in one or a few words.
    pub name: &'static str,
    /// The event's importance, from 1 (highest) to 3 (lowest).
    pub rank: u8,
    /// A sentence that describes the event.
    pub text: String,
    /// The log index that the event refers to.
    pub index: Option<Index>,
    /// The view that the event refers to.
    pub view: Option<View>,
}

/// The label of a member's trace event. An event gets the lowest importance if another element of the diagram already
/// shows that event.
pub fn node_event_label(node_event: &NodeEvent) -> Label {
    let (name, rank, view, index) = match node_event {
        NodeEvent::Leading { view, recovered } => ("leads", 1, Some(*view), Some(*recovered)),
        NodeEvent::SteppedDown { view, .. } => ("steps down", 1, Some(*view), None),
        NodeEvent::Candidate { view } => ("campaigns", 1, Some(*view), None),
        NodeEvent::Installed { index, .. } => ("installs", 1, None, Some(*index)),
        NodeEvent::Entered { epoch, first } => ("enters", 1, Some(View::first_of(*epoch)), Some(*first)),
        NodeEvent::StateDiffers { index, .. } => ("differs", 1, None, Some(*index)),
        NodeEvent::SnapshotLost { index } => ("snapshot lost", 1, None, Some(*index)),
        NodeEvent::Opened { promised, loss: true, .. } => ("loss", 1, Some(*promised), None),
        NodeEvent::Opened { promised, .. } => ("opens", 2, Some(*promised), None),
        NodeEvent::Bootstrapped { .. } => ("bootstrapped", 2, None, None),
        NodeEvent::PreVoteStarted { view } => ("pre-vote", 2, Some(*view), None),
        NodeEvent::WindowOpened { view, commit_index } => ("window", 3, Some(*view), Some(*commit_index)),
        NodeEvent::Promised { view } => ("promises", 2, Some(*view), None),
        NodeEvent::Proposed { view, index, .. } => ("proposes", 2, Some(*view), Some(*index)),
        NodeEvent::Accepted { view, index, .. } => ("accepts", 2, Some(*view), Some(*index)),
        NodeEvent::Chosen { view, index, .. } => ("counts", 3, Some(*view), Some(*index)),
        NodeEvent::Committed { index, .. } => ("commits", 2, None, Some(*index)),
        NodeEvent::Applied { index, .. } => ("applies", 3, None, Some(*index)),
        NodeEvent::SnapshotTaken { index, .. } => ("snapshot", 2, None, Some(*index)),
        NodeEvent::Restored { index, .. } => ("restores", 2, None, Some(*index)),
        NodeEvent::Repaired { index } => ("repairs", 2, None, Some(*index)),
        NodeEvent::Retransmitted { index } => ("sends again", 2, None, Some(*index)),
        NodeEvent::Repeated { .. } => ("repeated", 2, None, None),
        NodeEvent::Fetching { from, .. } => ("fetches", 2, None, Some(*from)),
        NodeEvent::LeaseRead { index } => ("lease read", 2, None, Some(*index)),
        NodeEvent::QuorumReadConfirmed { high, .. } => ("quorum read", 2, None, Some(*high)),
        NodeEvent::Executed { index, .. } => ("executes", 3, None, Some(*index)),
        NodeEvent::ReadQueued { index } | NodeEvent::ReadIndexServed { index, .. } => ("reads", 3, None, Some(*index)),
        NodeEvent::ForwardProposed { index } | NodeEvent::Widened { index } | NodeEvent::Reassigned { index, .. } => {
            ("note", 3, None, Some(*index))
        }
        _ => ("note", 3, None, None),
    };
    Label { name, rank, text: node_event.to_string(), index, view }
}

/// The label of a client's trace event; `None` if the client's connection events already show the event.
pub fn client_event_label(event: &ClientEvent) -> Option<Label> {
    let (name, rank, text) = match event {
        ClientEvent::Retried { operation, attempt } => ("retries", 2, format!("operation {operation}, try {attempt}")),
        ClientEvent::TimedOut { .. } => ("times out", 2, "an attempt has timed out".to_string()),
        ClientEvent::GaveUpSession { session, expired } => {
            ("session over", 1, format!("{session}{}", if *expired { " has expired" } else { "" }))
        }
        ClientEvent::Registered { session } => ("session", 3, format!("{session} is open")),
        ClientEvent::Moved { redirected: true, .. } => {
            ("redirected", 3, "a member redirected the client to the leader".to_string())
        }
        _ => return None,
    };
    Some(Label { name, rank, text, index: None, view: None })
}

/// The family that a message kind belongs to, which determines the colour of such messages.
pub fn message_family(kind: MessageKind) -> &'static str {
    match kind {
        MessageKind::PreVote
        | MessageKind::PreVoteReply
        | MessageKind::Prepare
        | MessageKind::Promise
        | MessageKind::Reject
        | MessageKind::BatchesAsk
        | MessageKind::Batches
        | MessageKind::Transfer
        | MessageKind::Released => "election",
        MessageKind::Accept
        | MessageKind::Accepted
        | MessageKind::AcceptDigest
        | MessageKind::Missing
        | MessageKind::Delegate
        | MessageKind::Forward
        | MessageKind::Forwarded => "replication",
        MessageKind::Chosen | MessageKind::Fetch | MessageKind::Entries => "commit",
        MessageKind::Heartbeat | MessageKind::HeartbeatAck => "heartbeat",
        MessageKind::HighWaterAsk | MessageKind::HighWater | MessageKind::ReadIndexAsk | MessageKind::ReadIndex => {
            "read"
        }
        MessageKind::SnapshotAsk
        | MessageKind::SnapshotOffer
        | MessageKind::SnapshotAck
        | MessageKind::SnapshotChunk
        | MessageKind::Diverged => "snapshot",
        MessageKind::Hello
        | MessageKind::Refused
        | MessageKind::Launched
        | MessageKind::Clock
        | MessageKind::Ping
        | MessageKind::Pong
        | MessageKind::Standing
        | MessageKind::Probe
        | MessageKind::Progress
        | MessageKind::ProbeAck => "link",
        MessageKind::Request | MessageKind::Response => "client",
    }
}
