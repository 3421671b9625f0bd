//! Snapshot transfer: a replica that needs compacted entries receives a snapshot, block by block.
//!
//! ```text
//!   receiver                                   sender
//!   Fetch (of compacted entries), Accept ...
//!   or SnapshotAsk (its own state is lost) ──>
//!                                          <── SnapshotOffer: identifies its newest snapshot by the `SnapshotMeta`
//!   SnapshotAck (send block `next`), for several blocks ──>
//!                                          <── SnapshotChunk
//!   ... and so on; then the receiver finalizes the snapshot and installs it
//! ```
//! The metadata identifies a snapshot: its index, length, checksum and state hash. To *finalize* a snapshot
//! is to store its metadata in the journal's identity record, which makes the snapshot valid. The log's *base* is the
//! last compacted index. An [*evicted*](super::eviction) batch is still in the log, but only on disk, not in memory.
//!
//! # Why it is safe
//! An offered snapshot is durable, and its state comes from applied entries, which are chosen. The received blocks go
//! to a separate file, and build a separate state, or [one that takes the place of the old
//! one](crate::node::snapshot_memory) if memory is short. The snapshot is installed only when every block is durable,
//! the checksum and the state hash equal those offered, and the metadata is durable. Installing is one step, and it
//! keeps the log entries above the snapshot. A crash before that step leaves a file that is never read; after a later
//! crash, the node opens with the new snapshot. An older snapshot never replaces a newer state.
//!
//! A snapshot does not contain the batches that it covers, so a leader cannot tell whether those batches are the ones
//! that it proposed. A leader therefore stops leading before it learns anything from a snapshot (H1), and accepts a
//! snapshot only after a proposal at a covered index has timed out. For a candidate, installing is one more way to
//! learn the commit index. The candidate must learn every committed index up to the base of each member that promised,
//! because a promise omits the acceptances up to that base (H6).
//!
//! A replica does not acknowledge an `Accept` at or below the log's base, because it can no longer tell whether the
//! message carries the committed batch. It offers its snapshot instead. From the offer, a leader that still waits for
//! an acknowledgement learns that the index is chosen. If the replica's snapshot is corrupted, the replica requests a
//! new snapshot from its peers. That request tells the leader that everything up to the base is chosen. The leader then
//! runs phase 1 again, and learns which batches are chosen there ([`crate::paxos::choice`]). A replica that has lost
//! its state never leads.
//!
//! # Why it is live
//! The receiver requests [several](crate::flow_control::pipeline) blocks at once, while its disk writes the earlier
//! ones. It requests a block again only once a [probe](super::probes) has shown that the block is lost. If the transfer
//! *stalls*, the receiver tries other peers too. If one of them offers an identical snapshot, the transfer continues at
//! the missing block. Meanwhile the sender [retains](super::retention) its snapshot and its log. A sender that is
//! merely slow is [replaced](super::sources) by a much faster one.

use super::{
    CatchUp,
    fetch::transfer_bytes_max,
    peers::{fetch_sources, next_peer_after},
    sources::{SnapshotSearch, SourceDecision},
};
use crate::{
    flow_control::pipeline::{CHUNKS_MAX, Pipeline},
    history::ConfigurationHistory,
    ids::{Index, NodeId},
    interface::{Ignored, NodeEvent, StepDown},
    journal::{BlockRead, SnapshotMeta},
    message::{PeerMessage, Utilization},
    options::SNAPSHOT_BLOCK_MAX,
    replica::{
        Replica,
        election::timer::ElectionEvent,
        member::{Member, Role},
        step_context::StepContext,
    },
    time::Time,
};
use alloc::{
    boxed::Box,
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};
use bytes::Bytes;

/// The state of snapshot transfers in both directions.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshots {
    receiving: Option<IncomingSnapshot>,
    /// Received blocks that the node has not loaded into the new state yet.
    pending_events: VecDeque<SnapshotEvent>,
    /// The member from which a snapshot was last requested.
    last_source: Option<NodeId>,
    /// The blocks that each peer has requested. The disk is reading the first one.
    block_requests: BTreeMap<NodeId, VecDeque<(SnapshotMeta, u64)>>,
    /// The sender of the snapshot that was installed, until this replica has caught up.
    pub(super) installed_from: Option<NodeId>,
}

/// A snapshot that this replica is receiving.
#[derive(Clone, Debug)]
struct IncomingSnapshot {
    meta: SnapshotMeta,
    from: NodeId,
    /// The first missing block.
    next: u64,
    /// The blocks from `next` on that were requested.
    requested: VecDeque<RequestedBlock>,
    pipeline: Pipeline,
    /// Since when the receiver has been waiting for the sender, as opposed to waiting for its own disk.
    waiting_since: Time,
    is_stalled: bool,
    search: SnapshotSearch,
}

#[derive(Clone, Debug)]
enum RequestedBlock {
    /// A requested block, with the time of the request and the number of blocks that were in flight at that time.
    InFlight(Time, usize),
    Arrived(Bytes),
}

impl IncomingSnapshot {
    fn new(meta: SnapshotMeta, from: NodeId, next: u64, now: Time, search: SnapshotSearch) -> Self {
        let requested = VecDeque::new();
        let pipeline = Pipeline::default();
        Self { meta, from, next, requested, pipeline, waiting_since: now, is_stalled: false, search }
    }
}

impl Snapshots {
    pub(super) fn forget_sample(&mut self, peer: NodeId) {
        if let Some(receiving) = &mut self.receiving {
            receiving.search.forget(peer);
        }
    }
}

/// An event of a snapshot transfer. The replica passes it to its node, which restores the state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SnapshotEvent {
    /// Start building a new, separate state, and drop any that was started earlier.
    Begin,
    /// The next bytes of the snapshot.
    Block(Bytes),
}

impl CatchUp {
    /// Whether this replica has lost its state, or lacks so many batches that a snapshot has to replace its state.
    pub(crate) fn lacks_state(&self, member: &Member) -> bool {
        member.paxos.has_lost_state() || self.is_snapshot_arriving()
    }

    /// The bytes that have arrived of the snapshot that this replica is receiving, and its length.
    pub(crate) fn snapshot_received(&self) -> Utilization {
        self.snapshots.receiving.as_ref().map_or_else(
            Utilization::default,
            |IncomingSnapshot { meta, next, .. }| Utilization {
                used: next.saturating_mul(meta.block.into()).min(meta.length),
                limit: meta.length,
            },
        )
    }

    /// Whether a snapshot is arriving and its transfer has not stalled. If so, the missing entries need not be fetched.
    pub(super) fn is_snapshot_arriving(&self) -> bool {
        self.snapshots.receiving.as_ref().is_some_and(|receiving| !receiving.is_stalled)
    }

    /// Whether a member without a state has all blocks of a snapshot. It then needs no peer to get a state again, so it
    /// does not switch to another snapshot.
    fn is_loading_snapshot(&self, member: &Member) -> bool {
        let has_all_blocks = |receiving: &IncomingSnapshot| receiving.next == receiving.meta.blocks();
        member.paxos.has_lost_state() && self.snapshots.receiving.as_ref().is_some_and(has_all_blocks)
    }

    /// Looks for lost blocks and for a stall, and repeats the request for a snapshot.
    pub(crate) fn retry_snapshot(&mut self, context: &mut StepContext, member: &Member) {
        if let Some(IncomingSnapshot { from, waiting_since, ref requested, .. }) = self.snapshots.receiving {
            let is_overdue = context.now.since(waiting_since) >= member.timeout().max(self.fetches.fetch_timeout);
            let is_stalled = !requested.is_empty()
                && (!member.links.has_valid_hello(from)
                    || is_overdue && !self.probe_if_in_flight(context, member, from, waiting_since));
            self.snapshots.receiving.iter_mut().for_each(|receiving| receiving.is_stalled |= is_stalled);
            self.probe_if_due(context, member, from);
        } else if let Some(from) = self.snapshots.installed_from.filter(|_| member.lacks_batches()) {
            // The probe keeps the sender's log pinned while this replica fetches it.
            self.probe_if_due(context, member, from);
        } else {
            self.snapshots.installed_from = None;
        }
        self.retention.expire(context.now, member.timeout());
        if member.paxos.has_lost_state() && !self.is_snapshot_arriving() {
            let last = self.snapshots.last_source.or(member.followed_leader);
            self.snapshots.last_source = next_peer_after(fetch_sources(member), last);
            if let Some(peer) = self.snapshots.last_source {
                context.send_to(peer, PeerMessage::SnapshotAsk { above: member.paxos.lowest_replacing_index() });
            }
        }
    }

    /// Samples other peers while the transfer is slow, and switches to one that is much faster.
    pub(crate) fn search_snapshot_source(&mut self, context: &mut StepContext, member: &Member) {
        if self.is_loading_snapshot(member) {
            return;
        }
        let Some(receiving) = self.snapshots.receiving.as_ref().filter(|receiving| !receiving.is_stalled) else {
            return;
        };
        let samples: Vec<(NodeId, Time)> = receiving.search.samples_in_flight().collect();
        for (peer, requested_at) in samples {
            if requested_at < self.drained_before(peer) {
                self.snapshots.forget_sample(peer);
            } else {
                self.probe_if_due(context, member, peer);
            }
        }
        let Some(IncomingSnapshot { meta, from, next, search, .. }) = &mut self.snapshots.receiving else { return };
        match search.decide(member, context.now, meta, meta.blocks() - *next, fetch_sources(member).without(*from)) {
            SourceDecision::Sample(peer) if member.paxos.has_lost_state() => {
                context.send_to(peer, PeerMessage::SnapshotAsk { above: member.paxos.lowest_replacing_index() });
            }
            SourceDecision::Sample(peer) => {
                // A fetch of zero chunks is a request for a snapshot.
                context.send_to(peer, self.new_fetch(member, member.commit_index().next(), 0));
            }
            SourceDecision::Switch(peer, offered)
                if can_use_snapshot(member, &offered) && can_begin_snapshot(context) && !member.paxos.is_leader() =>
            {
                let search = search.after_switch(member, context.now);
                self.fetches.search.faster_peer = Some(peer);
                self.receive_snapshot_from(context, member, peer, offered, search);
            }
            SourceDecision::Switch(..) | SourceDecision::Continue => {}
        }
    }

    /// Makes `from` the sender. If its snapshot is the one that is arriving, the transfer continues where it is.
    fn receive_snapshot_from(
        &mut self,
        context: &mut StepContext,
        member: &Member,
        from: NodeId,
        meta: SnapshotMeta,
        search: SnapshotSearch,
    ) {
        match &mut self.snapshots.receiving {
            Some(receiving) if (receiving.meta, receiving.from) == (meta, from) => {
                receiving.waiting_since = context.now;
                receiving.is_stalled = false;
            }
            Some(receiving) if receiving.meta == meta => {
                *receiving = IncomingSnapshot::new(meta, from, receiving.next, context.now, search)
            }
            _ => {
                context.journal.start_snapshot(meta.index, (meta.state_hash, meta.log_hash), meta.block, context.out);
                self.begin_snapshot(member);
                self.snapshots.pending_events = VecDeque::from([SnapshotEvent::Begin]);
                self.snapshots.receiving = Some(IncomingSnapshot::new(meta, from, 0, context.now, search));
            }
        }
        let number = self.snapshots.receiving.as_ref().map_or(0, |receiving| receiving.next);
        context.emit_event(NodeEvent::Receiving { from, index: meta.index, number });
        self.continue_receiving_snapshot(context, member);
    }

    /// Writes received blocks and requests further ones, so that both the disk and the link stay busy. Aborts a
    /// transfer that is no longer needed.
    #[inline]
    pub fn continue_receiving_snapshot(&mut self, context: &mut StepContext, member: &Member) {
        let Some(IncomingSnapshot { meta, from, .. }) = self.snapshots.receiving else { return };
        if !can_use_snapshot(member, &meta) && !context.journal.is_finalizing_snapshot() {
            return self.abort_snapshot_transfer(context);
        }
        if context.journal.wants_block() && context.journal.pending_blocks() > 0 {
            context.journal.write_blocks(context.now, context.out);
        }
        self.request_blocks(context, member, from, meta);
    }

    /// Requests the lost blocks again, and as many new ones as the pipeline and the memory allow. The blocks that wait
    /// for the disk use the memory that is reserved for one link's queue, because a member that is so far behind does
    /// not fill that queue.
    fn request_blocks(&mut self, context: &mut StepContext, member: &Member, from: NodeId, meta: SnapshotMeta) {
        let lost_before = self.drained_before(from);
        let blocks_max = transfer_bytes_max(member) / meta.block as usize;
        let Some(IncomingSnapshot { next, requested, pipeline, waiting_since, search, .. }) =
            &mut self.snapshots.receiving
        else {
            return;
        };
        for (number, block) in (*next..).zip(requested.iter_mut()) {
            if let RequestedBlock::InFlight(requested_at, _) = block
                && *requested_at < lost_before
            {
                *requested_at = context.now;
                context.send_to(from, PeerMessage::SnapshotAck { meta, next: number });
            }
        }
        if requested.is_empty() {
            search.record_idle(context.now.since(*waiting_since));
            *waiting_since = context.now;
        }
        let free_blocks = (2 * blocks_max).saturating_sub(context.journal.pending_blocks()).min(blocks_max);
        for number in
            *next + requested.len() as u64..meta.blocks().min(*next + pipeline.chunks().min(free_blocks) as u64)
        {
            requested.push_back(RequestedBlock::InFlight(context.now, requested.len() + 1));
            context.send_to(from, PeerMessage::SnapshotAck { meta, next: number });
        }
    }

    /// Whether a transfer of a peer's snapshot to this replica has begun and not ended, even if it has stalled.
    pub fn has_snapshot_transfer(&self) -> bool {
        self.snapshots.receiving.is_some()
    }

    /// The peer whose snapshot this replica is receiving.
    pub(crate) fn snapshot_sender(&self) -> Option<NodeId> {
        self.snapshots.receiving.as_ref().map(|receiving| receiving.from)
    }

    /// The next event of the transfer that the node has not seen.
    pub fn take_snapshot_event(&mut self) -> Option<SnapshotEvent> {
        self.snapshots.pending_events.pop_front()
    }

    /// The received snapshot, once every block is durable. The snapshot can then be finalized.
    pub fn received_snapshot(&self, context: &StepContext) -> Option<SnapshotMeta> {
        let receiving = self.snapshots.receiving.as_ref()?;
        let is_complete = receiving.next == receiving.meta.blocks()
            && context.journal.wants_block()
            && context.journal.pending_blocks() == 0;
        is_complete.then_some(receiving.meta)
    }

    /// Aborts the transfer, because the snapshot is corrupted or no longer needed.
    pub fn abort_snapshot_transfer(&mut self, context: &mut StepContext) {
        let Some(receiving) = self.snapshots.receiving.take() else { return };
        self.snapshots.pending_events.clear();
        context.journal.abandon_snapshot(context.out);
        context.emit_event(NodeEvent::TransferAborted { index: receiving.meta.index });
    }

    pub(super) fn is_reading_blocks_for(&self, peer: NodeId) -> bool {
        self.snapshots.block_requests.contains_key(&peer)
    }

    /// Starts to read the next block for `peer`. If that is impossible, the peer's requests are dropped.
    fn read_requested_block(&mut self, context: &mut StepContext, member: &Member, peer: NodeId) {
        let requests = self.snapshots.block_requests.entry(peer).or_default();
        requests.retain(|(meta, _)| context.journal.snapshot() == Some(meta));
        let reads_max = member.options.limits.snapshot_reads;
        if !requests.front().is_some_and(|(_, number)| context.journal.read_block(*number, reads_max, context.out)) {
            self.snapshots.block_requests.remove(&peer);
        }
    }

    /// Sends a block that the disk has read to the peer that requested it. After a failed read, the peer will retry.
    pub fn send_block(
        &mut self,
        context: &mut StepContext,
        member: &Member,
        meta: SnapshotMeta,
        number: u64,
        read: BlockRead,
    ) {
        let mut requests = self.snapshots.block_requests.iter_mut();
        let Some((&to, requests)) = requests.find(|(_, queue)| queue.front() == Some(&(meta, number))) else { return };
        requests.pop_front();
        if let BlockRead::Done(data) = read {
            context.send_to(to, PeerMessage::SnapshotChunk { meta: Box::new(meta), number, data });
        }
        self.read_requested_block(context, member, to);
    }

    pub(super) fn is_catching_up_by_snapshot(&self) -> bool {
        self.is_snapshot_arriving() || self.snapshots.installed_from.is_some()
    }

    pub(crate) fn has_stalled_transfer(&self) -> bool {
        self.has_snapshot_transfer() && !self.is_snapshot_arriving()
    }
}

impl Replica {
    // ---- Receiving.

    pub(crate) fn snapshot_offered(&mut self, context: &mut StepContext, from: NodeId, meta: SnapshotMeta) {
        let plausible = (64..=SNAPSHOT_BLOCK_MAX).contains(&meta.block) && (1..u64::MAX / 2).contains(&meta.length);
        if !plausible || !(1..u64::MAX / 2).contains(&meta.index.0) {
            return context.ignore(Ignored::OutOfRange);
        }
        self.member.paxos.observe_commit_index(meta.index);
        if self.catch_up.is_sampling_batches_of(from) {
            // The current source still has the batches, and the snapshot may be far larger than they are.
            self.catch_up.evaluate_sample(&self.member, context.now, from, false);
            return context.ignore(Ignored::Duplicate);
        }
        self.catch_up.on_fetch_response(&self.member, context.now, from);
        if meta.index > self.member.commit_index() && self.replication.proposals().is_stalled_up_to(meta.index) {
            self.become_follower(context, StepDown::Overtaken);
        } else if self.member.paxos.is_leader() && meta.index > self.member.commit_index() {
            return context.ignore(Ignored::Duplicate);
        }
        // These checks come after the step-down, so that a leader without disk space for the snapshot still yields to
        // another member.
        if !can_use_snapshot(&self.member, &meta) || !can_begin_snapshot(context) {
            return context.ignore(Ignored::Duplicate);
        }
        if self.catch_up.is_loading_snapshot(&self.member) {
            return context.ignore(Ignored::Duplicate);
        }
        if let Some(receiving) = self.catch_up.snapshots.receiving.as_mut().filter(|receiving| !receiving.is_stalled) {
            if receiving.from != from && receiving.search.record_offer(context.now, from, meta) {
                return context.send_to(from, PeerMessage::SnapshotAck { meta, next: 0 });
            }
            // A transfer that makes progress is interrupted only by a newer snapshot from the same sender.
            if receiving.from != from || receiving.meta == meta || receiving.meta.index > meta.index {
                return context.ignore(Ignored::Duplicate);
            }
        }
        self.catch_up.receive_snapshot_from(
            context,
            &self.member,
            from,
            meta,
            SnapshotSearch::new(&self.member, context.now),
        );
    }

    pub(crate) fn snapshot_chunk_received(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        meta: SnapshotMeta,
        number: u64,
        data: Bytes,
    ) {
        let Some(receiving) = &mut self.catch_up.snapshots.receiving else {
            return context.ignore(Ignored::Unsolicited);
        };
        if receiving.from != from
            && number == 0
            && receiving.search.record_sample(&self.member, context.now, from, meta)
        {
            return;
        }
        if receiving.meta != meta || receiving.from != from {
            return context.ignore(Ignored::Unsolicited);
        }
        let position = usize::try_from(number.wrapping_sub(receiving.next)).unwrap_or(usize::MAX);
        let Some(&RequestedBlock::InFlight(requested_at, in_flight)) = receiving.requested.get(position) else {
            return context.ignore(Ignored::Duplicate);
        };
        if data.len() != meta.bytes_of(number) {
            return context.ignore(Ignored::OutOfRange);
        }
        receiving.pipeline.observe(in_flight, context.now.since(requested_at), self.member.options.heartbeat);
        receiving.requested[position] = RequestedBlock::Arrived(data);
        receiving.search.record_block();
        receiving.waiting_since = context.now;
        receiving.is_stalled = false;
        while let Some(RequestedBlock::Arrived(data)) =
            receiving.requested.pop_front_if(|block| matches!(block, RequestedBlock::Arrived(_)))
        {
            receiving.next += 1;
            context.journal.add_block(&data);
            self.catch_up.snapshots.pending_events.push_back(SnapshotEvent::Block(data));
        }
        if matches!(self.member.paxos.role(), Role::Candidate(_)) {
            self.election.observe(context, ElectionEvent::CandidacyAdvanced);
        }
    }

    /// Prepares for the node to drop its state, in order to load the completely received snapshot of `index`.
    pub(crate) fn drop_state(&mut self, context: &mut StepContext, index: Index) {
        if !matches!(self.member.paxos.role(), Role::Follower) {
            self.become_follower(context, StepDown::Overtaken);
        }
        self.member.paxos.drop_state(index);
        context.emit_event(NodeEvent::StateDropped { index });
    }

    /// Installs a durable snapshot. The node's state is now that of `meta`, and `history` holds the configurations up
    /// to the snapshot's index.
    pub fn install(&mut self, context: &mut StepContext, meta: &SnapshotMeta, history: ConfigurationHistory) {
        let index = meta.index;
        let state_hash = meta.state_hash;
        if self.member.paxos.is_leader() && index > self.member.commit_index() {
            self.become_follower(context, StepDown::Overtaken);
        }
        let from = self.catch_up.snapshots.receiving.take().map(|receiving| receiving.from);
        self.catch_up.snapshots.installed_from = from;
        context.emit_event(NodeEvent::Installed { index, state_hash });
        if index > self.member.commit_index() {
            self.catch_up.retention.pinned_usage = (0, 0);
        }
        self.member.paxos.install(meta, history);
        self.peer_evidence.record_state_hash(index, state_hash);
        let leader = self.member.other_leader();
        self.requests.reject_up_to(context, index, leader);
        self.forwards.reject_up_to(context, index, leader);
        self.catch_up.compact_to(&self.member, index);
        self.after_commit(context);
        self.try_become_leader(context);
        if let Some(from) = from {
            self.catch_up.fetch_if_missing(context, &self.member, from);
        }
    }

    // ---- Sending.

    /// Handles the request of a peer that has lost its state. The peer needs a snapshot of at least index `above`.
    pub(crate) fn snapshot_requested(&mut self, context: &mut StepContext, from: NodeId, above: Index) {
        if above == Index::ZERO || above.0 >= u64::MAX / 2 {
            return context.ignore(Ignored::OutOfRange);
        }
        self.member.peers.record_catching_up(from, context.now);
        self.member.paxos.observe_commit_index(above);
        if context.journal.snapshot().is_none_or(|meta| meta.index < above) {
            self.catch_up.request_snapshot(above);
        }
        offer_snapshot(context, &self.member, from);
        if self.replication.proposals().is_stalled_up_to(above) {
            // The requesting peer can no longer vote at indexes up to `above`, or say which batches are committed
            // there. After a new phase 1, this leader knows that those indexes are chosen, and needs no votes for them.
            let promised = self.member.promised();
            self.on_higher_promise(context, promised);
        }
        if self.member.paxos.record_peer_lost_state(from) {
            self.try_become_leader(context);
        }
    }

    /// Handles a request for block `next`.
    pub(crate) fn snapshot_acked(&mut self, context: &mut StepContext, from: NodeId, meta: SnapshotMeta, next: u64) {
        self.member.peers.record_catching_up(from, context.now);
        let Some(&newest) = context.journal.snapshot() else { return };
        // A request for an outdated snapshot pins the newest one. Otherwise this member might replace its snapshot each
        // time before the peer has responded to the offer.
        self.catch_up.retention.block_requested(
            context.now,
            from,
            newest.index,
            if newest == meta { next.min(meta.blocks()) } else { 0 },
        );
        if newest != meta {
            return offer_snapshot(context, &self.member, from);
        }
        let requests = self.catch_up.snapshots.block_requests.entry(from).or_default();
        if requests.len() >= CHUNKS_MAX || requests.contains(&(meta, next)) {
            return context.ignore(Ignored::Duplicate);
        }
        requests.push_back((meta, next));
        if requests.len() == 1 {
            self.catch_up.read_requested_block(context, &self.member, from);
        }
    }
}

/// Whether a snapshot is newer than this member's state, or can replace its lost state.
fn can_use_snapshot(member: &Member, meta: &SnapshotMeta) -> bool {
    if member.paxos.has_lost_state() {
        meta.index >= member.paxos.lowest_replacing_index()
    } else {
        meta.index > member.commit_index()
    }
}

fn can_begin_snapshot(context: &StepContext) -> bool {
    !context.journal.is_finalizing_snapshot() && context.journal.can_write_snapshots()
}

/// Offers the newest snapshot to a peer that needs compacted entries.
pub(crate) fn offer_snapshot(context: &mut StepContext, member: &Member, to: NodeId) {
    if let Some(meta) = context.journal.snapshot().copied().filter(|_| to != member.id) {
        context.send_to(to, PeerMessage::SnapshotOffer { meta });
    }
}
