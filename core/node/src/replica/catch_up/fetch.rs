//! One exchange of `Fetch` and `Entries`: the state of an outstanding request, and the size and content of its
//! response.

use crate::{
    batch::Batch,
    flow_control::pipeline::CHUNKS_MAX,
    ids::{Incarnation, Index, NodeId},
    message::PeerMessage,
    replica::{member::Member, step_context::StepContext},
    time::{Nanos, Time},
};
use alloc::{boxed::Box, vec::Vec};

/// A `Fetch` that was sent to a peer and has had no response yet.
#[derive(Clone, Debug)]
pub(super) struct Fetch {
    /// The sequence number of this request.
    pub(super) counter: u64,
    pub(super) sent_at: Time,
    /// The last requested index.
    pub(super) to: Index,
    pub(super) chunks: u8,
    /// Set if the request is a [sample](super::sources). It is the time that the current source takes for the same
    /// number of chunks.
    pub(super) source_time: Option<Nanos>,
    /// The round-trip time of a probe that was sent just before the request.
    pub(super) latency: Option<Nanos>,
}

/// The maximum number of bytes that a transfer has in flight. Proposals may need the other half of the link's queue.
pub(super) fn transfer_bytes_max(member: &Member) -> usize {
    member.options.link_bytes / 2
}

/// The maximum number of entries and of bytes in a response of `chunks` chunks.
pub(super) fn response_limits(member: &Member, chunks: u8) -> (usize, usize) {
    let chunks = usize::from(chunks).clamp(1, CHUNKS_MAX);
    let limits = &member.options.limits;
    (chunks * limits.fetch_entries, (chunks * limits.fetch_bytes).min(transfer_bytes_max(member)))
}

pub(super) fn send_entries(
    context: &mut StepContext,
    member: &Member,
    to: NodeId,
    nonce: (Incarnation, u64),
    entries: Vec<(Index, Batch)>,
) {
    let is_committed = |index| index <= member.commit_index() || member.log().at(index).committed;
    assert!(entries.iter().all(|(index, _)| is_committed(*index)), "sender_committed: the receiver commits these");
    let leading = member.paxos.answer_repair().map(Box::new);
    context.send_to(to, PeerMessage::Entries { nonce, leader_state: leading, entries });
}
