//! Keeps only the tail of the log in memory, and reads older batches from the disk when a peer asks for them.
//!
//! Between two snapshots, the log can grow as large as the state. When the log's memory exceeds
//! [`Limits::log_memory_bytes`](crate::Limits::log_memory_bytes), the log's oldest batches are *evicted*: the log keeps
//! their digests and their locations in the journal.
//!
//! While a follower waits for older batches or for a snapshot, it cannot execute the batches that it accepts, and so
//! cannot evict them. When its log's memory reaches twice the limit, the follower stops accepting new batches, and
//! fetches them later.
//!
//! # Why it is safe
//! A batch is evicted only if it is committed, executed and durable, so only peers still need it. Every decision about
//! an index depends on views and digests alone, and those stay in memory. Eviction writes nothing, so a crash changes
//! nothing. A batch that is read back must match its digest. Because the batch is committed, it is valid in any view
//! and at any later time.
//!
//! There is one exception: a node that starts with a damaged snapshot evicts batches without executing them. That node
//! then installs a snapshot only if the snapshot covers the evicted batches.
//!
//! It is also safe for a follower to stop accepting, because a proposal that it drops is like a lost message.
//!
//! # Why it is live
//! A peer retries a request that gets no answer. If an evicted batch is unreadable, this replica takes a snapshot that
//! covers the batch, and compacts the log. The peer's next request then gets that snapshot.
//!
//! A follower that stops accepting proposals still fetches committed entries. If the leader needs that follower's vote,
//! the leader's commit index stops advancing. So the follower can catch up, and then accepts the retransmitted
//! proposal.

use super::{Replica, turn::Turn};
use crate::{
    ids::{Incarnation, Index, NodeId, NodeSet, OpId},
    interface::{Ignored, Note},
    limits::Limit,
    message::PeerMessage,
};
use alloc::vec::Vec;

/// A peer's request for evicted batches, while the disk reads them. Each peer has at most one such request.
#[derive(Clone, Debug)]
pub(super) struct PendingRead {
    op: OpId,
    peer: NodeId,
    first: Index,
    request: BatchRequest,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum BatchRequest {
    /// `Fetch`, with its nonce and its window.
    Fetch((Incarnation, u64), u8),
    /// A candidate's `BatchesAsk`, which asks for batches that were omitted from promises.
    Omitted,
}

impl Replica {
    /// Evicts the oldest batches up to `applied` until the log is within its memory limit.
    #[inline]
    pub fn evict(&mut self, turn: &mut Turn, applied: Index) {
        while self.log.memory_bytes() > self.options.limits.log_memory_bytes as u64
            && let index = self.log.last_evicted().next()
            && index <= applied
            && !self.compact_if_in_snapshot(index)
            && let Some(location) = turn.journal.take_location(index, self.log.accepted_batch(index).digest())
        {
            turn.at_limit(Limit::LogMemoryBytes, true);
            self.log.evict(location);
        }
    }

    /// Whether the log uses more than twice its memory limit, and a batch at `index` could not be executed soon. The
    /// check allows a distance of two windows from the commit index to `index`, because with `implicit_commit` even an
    /// up-to-date follower can be that far behind. The disk sets a limit too.
    #[inline]
    pub(super) fn is_too_far_behind(&self, index: Index) -> bool {
        self.log.memory_bytes() > 2 * self.options.limits.log_memory_bytes as u64
            && (self.is_snapshot_arriving() || index > self.log.commit_index().plus(2 * self.configuration.window()))
            || self.is_gap_too_large(index)
    }

    pub(super) fn is_reading_batches_for(&self, peer: NodeId) -> bool {
        self.evicted_reads.iter().any(|read| read.peer == peer)
    }

    /// Starts to read evicted batches from `first` to at most `last`, to answer a request of `peer`.
    pub(super) fn read_evicted(
        &mut self,
        turn: &mut Turn,
        peer: NodeId,
        (first, last): (Index, Index),
        request: BatchRequest,
    ) {
        self.snapshots.evicted_served_at = Some(turn.now);
        if self.is_reading_batches_for(peer) {
            return turn.ignore(Ignored::Duplicate);
        }
        let (entries_max, bytes_max) =
            self.answer_limits(if let BatchRequest::Fetch(_, window) = request { window } else { 1 });
        let evicted = (first.0..=last.0).take(entries_max).map_while(|index| self.log.evicted(Index(index)));
        match turn.journal.read_batches(evicted.map(|evicted| evicted.location), bytes_max, turn.out) {
            Some(op) => self.evicted_reads.push(PendingRead { op, peer, first, request }),
            // A snapshot that is just being completed has replaced these batches in the journal. The peer asks again.
            None => turn.ignore(Ignored::NotRunning),
        }
    }

    /// Answers the requests whose batches the disk has read.
    #[inline]
    pub fn send_evicted(&mut self, turn: &mut Turn) {
        while let Some((op, batches)) = turn.journal.take_read_batches() {
            let read = self.evicted_reads.extract_if(.., |read| read.op == op).next();
            let PendingRead { peer, first, request, .. } = read.expect("only this module reads batches");
            let batches: Vec<_> = (first.0..).map(Index).zip(batches).collect();
            if batches.is_empty() && first > self.log.base() {
                turn.note(Note::BatchUnreadable { index: first });
                self.request_snapshot(first);
            }
            match request {
                BatchRequest::Fetch(nonce, _) => self.send_entries(turn, peer, nonce, batches),
                BatchRequest::Omitted if batches.is_empty() => {}
                BatchRequest::Omitted => turn.send(NodeSet::only(peer), PeerMessage::Batches { batches }),
            }
        }
    }
}
