//! Keeps only the tail of the log in memory, and reads older batches from the disk when a peer requests them.
//!
//! Between two snapshots, the log can grow as large as the state. When the log's memory exceeds
//! [`Limits::log_memory_bytes`](crate::Limits::log_memory_bytes), the log's oldest batches are *evicted*: the log keeps
//! their digests and their locations in the journal.
//!
//! Under a light load, that limit would hold hours of batches that nobody needs, which take more memory than the data
//! of a small cluster. So batches are also evicted a minute or two after their execution, unless a peer may lack them.
//!
//! While a follower waits for older batches or for a snapshot, it cannot execute the batches that it accepts, and so
//! cannot evict them. It continues to vote, and *spills* those batches: they are kept only in the journal, and are read
//! back when they can be executed. A restart reads all of them into memory, so they must fit into
//! [`Options::catch_up_bytes`](crate::Options::catch_up_bytes). Beyond that limit, the follower stops accepting new
//! batches, and fetches them later.
//!
//! # Why it is safe
//! A batch is evicted only if it is committed, executed and durable, so only peers still need it. Every decision about
//! an index depends on views and digests alone, and those stay in memory. Eviction writes nothing, so a crash changes
//! nothing. A batch that is read back must match its digest. Because the batch is committed, it is valid in any view
//! and at any later time.
//!
//! There is one exception: a node that starts with a corrupted snapshot evicts batches without executing them. That
//! node then installs a snapshot only if the snapshot covers the evicted batches.
//!
//! A batch is spilled only if it is durable and its index is chosen. Promises report it as before, and a candidate gets
//! its bytes from the disk. A leader spills nothing, and has every batch in memory before it proposes it.
//!
//! It is also safe for a follower to stop accepting, because a proposal that it drops is like a lost message.
//!
//! # Why it is live
//! A peer retries a request that gets no response. If an evicted batch is unreadable, this replica takes a snapshot
//! that covers the batch, and compacts the log. The peer's next request then gets that snapshot. If a spilled batch is
//! unreadable, the replica fetches it from a peer, and also tries the disk again with each retry.
//!
//! A follower that stops accepting proposals still fetches committed entries. If the leader needs that follower's vote,
//! the leader's commit index stops advancing. So the follower can catch up, and then accepts the retransmitted
//! proposal.

use super::{
    CatchUp,
    compaction::{is_gap_too_large, is_peer_unreachable, spare_memory_bytes},
    fetch::{response_limits, send_entries},
};
use crate::{
    batch::Batch,
    ids::{Incarnation, Index, NodeId, OpId},
    interface::{Ignored, NodeEvent},
    limits::Limit,
    log::GAP_MAX,
    message::PeerMessage,
    replica::{Replica, member::Member, step_context::StepContext},
    time::{Nanos, Time},
};
use alloc::vec::Vec;

/// A batch is *old* once it was executed between one and two such periods ago.
const AGING_PERIOD: Nanos = Nanos::secs(60);
/// A log that takes at most this much memory keeps its old batches.
const SMALL_LOG_BYTES: u64 = 1 << 20;
/// The most old batches that one iteration evicts, so that the end of a period causes no pause.
const OLD_BATCHES_PER_ITERATION: u64 = 64;

/// Tracks which batches are old.
#[derive(Clone, Debug, Default)]
pub(super) struct Aging {
    period_ends_at: Time,
    /// The applied index when the current period began.
    applied_before_period: Index,
    /// The batches up to this index are old.
    old_through: Index,
}

/// A peer's request for evicted batches, while the disk reads them. Each peer has at most one such request.
#[derive(Clone, Debug)]
pub(crate) struct PendingRead {
    op: OpId,
    peer: NodeId,
    first: Index,
    request: BatchRequest,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum BatchRequest {
    /// A `Fetch`, with its nonce and its number of chunks.
    Fetch((Incarnation, u64), u8),
    /// A candidate's `BatchesAsk`, which requests batches that were omitted from promises.
    Omitted,
    /// This replica reads its spilled batches back.
    Reload,
}

impl CatchUp {
    /// The index up to which this iteration evicts batches because of their age.
    #[inline]
    fn age_batches(&mut self, member: &Member, now: Time, applied: Index) -> Index {
        let aging = &mut self.aging;
        if now >= aging.period_ends_at {
            aging.period_ends_at = now + AGING_PERIOD;
            aging.old_through = core::mem::replace(&mut aging.applied_before_period, applied);
        }
        let last_evicted = member.log().last_evicted();
        if aging.old_through <= last_evicted || member.log().memory_bytes() <= SMALL_LOG_BYTES {
            return Index::ZERO;
        }
        // The next snapshot deletes the evicted batches, so a peer that lacks one would have to fetch the whole state.
        if is_peer_unreachable(member) || self.retention.has_pin() {
            return Index::ZERO;
        }
        let unneeded = aging.old_through.min(self.retention.fetched_through());
        // Evicting a batch that is in the snapshot drops the whole log up to that snapshot, so all of it must be old.
        if self.compaction.durable_index > unneeded {
            return Index::ZERO;
        }
        unneeded.min(last_evicted.plus(OLD_BATCHES_PER_ITERATION))
    }

    /// Whether the commit of `index` is postponed until a snapshot has replaced this member's lost state. The log's
    /// memory is full, and a batch below the commit index could no longer be spilled.
    pub(crate) fn defers_commit(&self, member: &Member, index: Index) -> bool {
        member.paxos.has_lost_state()
            && self.is_snapshot_arriving()
            && is_log_memory_full(member)
            && index == member.commit_index().next()
    }

    /// Whether the batch after the commit index can be read from this replica's own disk, instead of being fetched.
    pub(super) fn can_reload_spilled(&self, member: &Member) -> bool {
        is_committed_on_disk(member, member.commit_index().next())
            && !member.paxos.has_lost_state()
            && !self.fetches.has_reload_failed
            && !member.paxos.is_leader()
    }

    /// Starts to read the next spilled batches, once all earlier batches are executed.
    #[inline]
    pub fn reload_spilled(&mut self, context: &mut StepContext, member: &Member, applied: Index) {
        if applied == member.commit_index()
            && self.can_reload_spilled(member)
            && !self.is_reading_batches_for(member.id)
        {
            self.read_evicted_batches(
                context,
                member,
                member.id,
                (applied.next(), member.log().last()),
                BatchRequest::Reload,
            );
        }
    }

    /// How far above the last log entry a proposal may be. The limit is higher while a snapshot is arriving, because
    /// the snapshot closes even a long gap. The empty entries of the gap use the memory that the option `length`
    /// reserves.
    #[inline]
    pub(crate) fn log_gap_max(&self, member: &Member) -> usize {
        let free_entries =
            if self.is_snapshot_arriving() { member.options.length.saturating_sub(member.log().len()) } else { 0 };
        member.options.limits.log_gap_entries.max(free_entries.min(GAP_MAX) as usize)
    }

    /// Whether this member should drop a proposal at `index`, because it can neither hold the batch nor execute it
    /// soon. The check always allows a distance of two windows above the commit index: one for proposals in flight, and
    /// one for commits that an up-to-date follower may not know about yet. The free disk space is a second limit.
    #[inline]
    pub(crate) fn is_too_far_behind(&self, context: &StepContext, member: &Member, index: Index) -> bool {
        let excess = member.log().memory_bytes().saturating_sub(2 * member.options.limits.log_memory_bytes as u64);
        let is_full = member.log().spilled_bytes() + excess >= spare_memory_bytes(member);
        is_full && index > member.commit_index().plus(2 * member.paxos.configuration().window())
            || is_gap_too_large(member, index)
                && (!self.is_catching_up_by_snapshot() || context.journal.free_log_capacity() == 0)
    }

    pub(super) fn is_reading_batches_for(&self, peer: NodeId) -> bool {
        self.evicted_reads.iter().any(|read| read.peer == peer)
    }

    /// Starts to read evicted batches from `first` to at most `last`, to respond to a request of `peer`.
    pub(super) fn read_evicted_batches(
        &mut self,
        context: &mut StepContext,
        member: &Member,
        peer: NodeId,
        (first, last): (Index, Index),
        request: BatchRequest,
    ) {
        if peer != member.id {
            self.compaction.evicted_served_at = Some(context.now);
        }
        if self.is_reading_batches_for(peer) {
            return context.ignore(Ignored::Duplicate);
        }
        let (entries_max, bytes_max) = match request {
            BatchRequest::Fetch(_, chunks) => response_limits(member, chunks),
            BatchRequest::Omitted => (member.options.limits.promise_entries, member.options.limits.omitted_bytes),
            BatchRequest::Reload => response_limits(member, u8::MAX),
        };
        let may_send = |index: &Index| !matches!(request, BatchRequest::Fetch(..)) || member.log().at(*index).committed;
        let indexes = (first.0..=last.0).take(entries_max).map(Index).take_while(may_send);
        let evicted = indexes.map_while(|index| member.log().on_disk(index));
        match context.journal.read_batches(evicted.map(|evicted| evicted.location), bytes_max, context.out) {
            Some(op) => self.evicted_reads.push(PendingRead { op, peer, first, request }),
            // A snapshot that is just being completed has replaced these batches in the journal. The peer will retry.
            None => context.ignore(Ignored::NotRunning),
        }
    }
}

impl Replica {
    /// Evicts the oldest batches up to `applied` until the log is within its memory limit, and has no old batches.
    /// If the log is still too large, spills the batches that cannot be executed yet.
    #[inline]
    pub fn evict(&mut self, context: &mut StepContext, applied: Index) {
        let old_through = self.catch_up.age_batches(&self.member, context.now, applied);
        while let index = self.member.log().last_evicted().next()
            && (index <= old_through || is_log_memory_full(&self.member))
            && index <= applied
            && !self.catch_up.compact_if_in_snapshot(index)
            && let Some(location) =
                context.journal.take_location(index, self.member.log().accepted_batch(index).digest())
        {
            context.report_if_at_limit(Limit::LogMemoryBytes, index > old_through);
            self.member.paxos.storage().evict(location);
        }
        let chosen = self.member.paxos.known_commit_index();
        if is_log_memory_full(&self.member)
            && !self.catch_up.wants_compaction(&self.member)
            && !self.member.is_leader_or_candidate()
        {
            let durable = context.journal.locations_from(self.member.log().last_spilled().next());
            durable
                .take_while(|(index, _)| *index <= chosen)
                .for_each(|(index, location)| self.member.paxos.storage().spill(index, location));
        }
    }

    /// Handles spilled batches that the disk has read back.
    fn batches_reloaded(&mut self, context: &mut StepContext, batches: &[(Index, Batch)]) {
        self.catch_up.fetches.has_reload_failed = batches.is_empty();
        if self.member.paxos.is_leader() {
            return;
        }
        for (index, batch) in batches {
            if self.member.log().on_disk(*index).is_some_and(|stored| stored.location.digest() == batch.digest()) {
                self.member.paxos.storage().unspill(*index, batch);
                self.commit_if_covered(context, *index);
                self.after_commit(context);
            }
        }
        self.try_become_leader(context);
        if let Some(leader) = self.member.followed_leader {
            self.catch_up.fetch_if_missing(context, &self.member, leader);
        }
    }

    /// Responds to the requests whose batches the disk has finished reading.
    #[inline]
    pub fn send_evicted_batches(&mut self, context: &mut StepContext) {
        while let Some((op, batches)) = context.journal.take_read_batches() {
            let read = self.catch_up.evicted_reads.extract_if(.., |read| read.op == op).next();
            let PendingRead { peer, first, request, .. } = read.expect("only this module reads batches");
            let batches: Vec<_> = (first.0..).map(Index).zip(batches).collect();
            if batches.is_empty() && first > self.member.log().base() {
                context.emit_event(NodeEvent::BatchUnreadable { index: first });
                self.catch_up.request_snapshot(first);
            }
            match request {
                BatchRequest::Fetch(nonce, _) => send_entries(context, &self.member, peer, nonce, batches),
                BatchRequest::Reload => self.batches_reloaded(context, &batches),
                BatchRequest::Omitted if batches.is_empty() => {}
                BatchRequest::Omitted if peer == self.member.id => self.batches_received(context, peer, batches),
                BatchRequest::Omitted => context.send_to(peer, PeerMessage::Batches { batches }),
            }
        }
    }
}

fn is_log_memory_full(member: &Member) -> bool {
    member.log().memory_bytes() > member.options.limits.log_memory_bytes as u64
}

/// Whether the batch at `index` is only on disk, and is known to be the committed batch.
pub(super) fn is_committed_on_disk(member: &Member, index: Index) -> bool {
    let stored = member.log().on_disk(index);
    stored.is_some_and(|stored| member.log().at(index).committed || index <= member.paxos.commit_index_of(stored.view))
}
