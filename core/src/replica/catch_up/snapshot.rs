//! Snapshot transfer and log compaction: a replica that needs compacted entries receives a snapshot, block by block.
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
//! to a separate file, and build a separate state. The snapshot is installed only when every block is durable, the
//! checksum and the state hash equal those offered, and the metadata is durable. Installing is one step, and it keeps
//! the log entries above the snapshot. A crash before that step leaves a file that is never read; after a later crash,
//! the node opens with the new snapshot. An older snapshot never replaces a newer state.
//!
//! A snapshot does not contain the batches that it covers, so a leader cannot tell whether those batches are the ones
//! that it proposed. A leader therefore stops leading before it learns anything from a snapshot (H1), and accepts a
//! snapshot only after a proposal at a covered index has timed out. For a candidate, installing is one more way to
//! learn the commit index. The candidate must learn every committed index up to the base of each member that promised,
//! because a promise omits the acceptances up to that base (H6).
//!
//! An `Accept` at or below the log's base is not answered: the replica can no longer tell whether the message carries
//! the committed batch. The replica offers its snapshot instead. From the offer, a leader that still waits for an
//! answer learns that the index is chosen. If the replica's snapshot is damaged, the replica asks its peers for a new
//! snapshot. That request tells the leader that everything up to the base is chosen. The leader then runs phase 1
//! again, and learns which batches are chosen there ([`crate::paxos::choice`]). A replica that has lost its state never
//! leads.
//!
//! # Why it is live
//! The receiver asks for [several](crate::flow_control::pipeline) blocks at once, while its disk writes the earlier
//! ones. It asks for a block again only once a [probe](super::probes) has shown that the block is lost. If the transfer
//! *stalls*, the receiver asks other peers too. One that offers an identical snapshot continues at the missing block.
//! The sender [keeps](super::retention) its snapshot and its log meanwhile.

use super::{next_after, retention::SILENCE_TIMEOUTS};
use crate::{
    flow_control::pipeline::{PIECES_MAX, Pipeline},
    history::ConfigurationHistory,
    ids::{Index, NodeId, NodeSet},
    interface::{Ignored, Note, StepDown},
    journal::{BlockRead, SnapshotMeta},
    limits::Limit,
    log::ENTRY_BYTES,
    message::PeerMessage,
    options::SNAPSHOT_BLOCK_MAX,
    replica::{Replica, election::timer::Evidence, member::Role, turn::Turn},
    time::Time,
};
use alloc::{
    boxed::Box,
    collections::{BTreeMap, VecDeque},
};
use bytes::Bytes;

/// A snapshot of more bytes than this is *large*: it takes long to write and to send.
const LARGE_SNAPSHOT_BYTES: u64 = 32 << 20;

/// The state of snapshot transfers, and of log compaction.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshots {
    receiving: Option<Receiving>,
    /// Received blocks that the node has not loaded into the new state yet.
    pending_events: VecDeque<SnapshotEvent>,
    /// The member that was last asked for a snapshot.
    last_source: Option<NodeId>,
    /// The blocks that each peer has requested. The disk is reading the first one.
    block_requests: BTreeMap<NodeId, VecDeque<(SnapshotMeta, u64)>>,
    /// The sender of the snapshot that was installed, until this replica has caught up.
    installed_from: Option<NodeId>,
    /// When a client last asked for a block.
    client_served_at: Option<Time>,
    /// The copies that clients have begun and not finished. A miscount only delays a backup, or restarts one.
    client_copies: u32,
    /// When a peer last asked for an evicted batch.
    pub(crate) evicted_served_at: Option<Time>,
    /// A peer or a client needs a snapshot of at least this index.
    requested_index: Index,
    /// The value of `Log::bytes_added` when the latest snapshot began, whether or not that snapshot is durable yet.
    bytes_added_at_latest: u64,
    /// The value of `Log::bytes_added` when the latest durable snapshot began.
    bytes_added_at_durable: u64,
    /// Everything up to this index is in a durable snapshot.
    durable_index: Index,
    /// The log is to be compacted up to this index.
    compact_to: Index,
}

#[derive(Clone, Debug)]
struct Receiving {
    meta: SnapshotMeta,
    from: NodeId,
    /// The first missing block.
    next: u64,
    /// The blocks from `next` on that were requested.
    requested: VecDeque<Block>,
    pipeline: Pipeline,
    /// Since when the receiver has waited for the sender, and not for its own disk.
    waiting_since: Time,
    is_stalled: bool,
}

#[derive(Clone, Debug)]
enum Block {
    /// With the time of the request, and the number of blocks that were then in flight.
    InFlight(Time, usize),
    Arrived(Bytes),
}

impl Receiving {
    fn new(meta: SnapshotMeta, from: NodeId, next: u64, now: Time) -> Self {
        let (requested, pipeline) = (VecDeque::new(), Pipeline::default());
        Self { meta, from, next, requested, pipeline, waiting_since: now, is_stalled: false }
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

impl Replica {
    // ---- Receiving.

    /// Whether this replica has lost its state, or lacks so many batches that a snapshot has to replace its state.
    pub(crate) fn lacks_state(&self) -> bool {
        self.member.paxos.has_lost_state() || self.is_snapshot_arriving()
    }

    /// Whether a snapshot is arriving and its transfer has not stalled. If so, the missing entries need not be fetched.
    pub(crate) fn is_snapshot_arriving(&self) -> bool {
        self.snapshots.receiving.as_ref().is_some_and(|receiving| !receiving.is_stalled)
    }

    /// Looks for lost blocks and for a stall, and repeats the request for a snapshot.
    pub(crate) fn retry_snapshot(&mut self, turn: &mut Turn) {
        if let Some(Receiving { from, waiting_since, ref requested, .. }) = self.snapshots.receiving {
            let is_overdue = turn.now.since(waiting_since) >= self.member.timeout().max(self.commits.fetch_timeout);
            let is_stalled = !requested.is_empty()
                && (!self.member.links.is_known(from)
                    || is_overdue && !self.may_be_in_flight(turn, from, waiting_since));
            self.snapshots.receiving.iter_mut().for_each(|receiving| receiving.is_stalled |= is_stalled);
            self.probe(turn, from);
        } else if let Some(from) = self.snapshots.installed_from.filter(|_| self.member.lacks_batches()) {
            // Keeps the sender's log pinned.
            self.probe(turn, from);
        } else {
            self.snapshots.installed_from = None;
        }
        self.retention.expire(turn.now, self.member.timeout());
        if self.member.paxos.has_lost_state() && !self.is_snapshot_arriving() {
            let last = self.snapshots.last_source.or(self.member.followed_leader);
            self.snapshots.last_source = next_after(self.fetch_sources(), last);
            if let Some(peer) = self.snapshots.last_source {
                turn.send(NodeSet::only(peer), PeerMessage::SnapshotAsk { above: self.member.log().last_evicted() });
            }
        }
    }

    pub(crate) fn snapshot_offered(&mut self, turn: &mut Turn, from: NodeId, meta: SnapshotMeta) {
        let plausible = (64..=SNAPSHOT_BLOCK_MAX).contains(&meta.block) && (1..u64::MAX / 2).contains(&meta.length);
        if !plausible || !(1..u64::MAX / 2).contains(&meta.index.0) {
            return turn.ignore(Ignored::OutOfRange);
        }
        self.member.paxos.note_commit_index(meta.index);
        self.fetch_answered(turn.now, from);
        let overtaken = match &self.member.role {
            Role::Leader(leader) => {
                meta.index > self.member.log().commit_index() && leader.proposals.is_stalled_up_to(meta.index)
            }
            _ => false,
        };
        if overtaken {
            self.become_follower(turn, StepDown::Overtaken);
        } else if self.member.paxos.is_leader() && meta.index > self.member.log().commit_index() {
            return turn.ignore(Ignored::Duplicate);
        }
        // These checks come after the step-down, so that a leader without disk space for the snapshot still yields to
        // another member.
        if !self.can_use(&meta) || turn.journal.is_finalizing_snapshot() || !turn.journal.can_write_snapshots() {
            return turn.ignore(Ignored::Duplicate);
        }
        match &mut self.snapshots.receiving {
            // Only a newer snapshot of the sender interrupts a transfer that makes progress.
            Some(it) if !it.is_stalled && (it.from != from || it.meta == meta || it.meta.index > meta.index) => {
                return turn.ignore(Ignored::Duplicate);
            }
            Some(it) if (it.meta, it.from) == (meta, from) => (it.waiting_since, it.is_stalled) = (turn.now, false),
            Some(it) if it.meta == meta => *it = Receiving::new(meta, from, it.next, turn.now),
            _ => {
                turn.journal.draft_snapshot(meta.index, (meta.state_hash, meta.log_hash), meta.block, turn.out);
                self.begin_snapshot();
                self.snapshots.pending_events = VecDeque::from([SnapshotEvent::Begin]);
                self.snapshots.receiving = Some(Receiving::new(meta, from, 0, turn.now));
            }
        }
        let number = self.snapshots.receiving.as_ref().map_or(0, |receiving| receiving.next);
        turn.note(Note::Receiving { from, index: meta.index, number });
        self.continue_receiving(turn);
    }

    /// Whether a snapshot is newer than the state here, or can replace a lost state.
    pub(crate) fn can_use(&self, meta: &SnapshotMeta) -> bool {
        if self.member.paxos.has_lost_state() {
            meta.index >= self.member.log().last_evicted()
        } else {
            meta.index > self.member.log().commit_index()
        }
    }

    pub(crate) fn snapshot_chunk_received(
        &mut self,
        turn: &mut Turn,
        from: NodeId,
        meta: SnapshotMeta,
        number: u64,
        data: Bytes,
    ) {
        let Some(receiving) = &mut self.snapshots.receiving else { return turn.ignore(Ignored::Unasked) };
        if receiving.meta != meta || receiving.from != from {
            return turn.ignore(Ignored::Unasked);
        }
        let position = usize::try_from(number.wrapping_sub(receiving.next)).unwrap_or(usize::MAX);
        let Some(&Block::InFlight(requested_at, in_flight)) = receiving.requested.get(position) else {
            return turn.ignore(Ignored::Duplicate);
        };
        if data.len() != meta.bytes_of(number) {
            return turn.ignore(Ignored::OutOfRange);
        }
        receiving.pipeline.observe(in_flight, turn.now.since(requested_at), self.member.options.heartbeat);
        receiving.requested[position] = Block::Arrived(data);
        (receiving.waiting_since, receiving.is_stalled) = (turn.now, false);
        while let Some(Block::Arrived(data)) = receiving.requested.pop_front_if(|it| matches!(it, Block::Arrived(_))) {
            receiving.next += 1;
            turn.journal.add_block(&data);
            self.snapshots.pending_events.push_back(SnapshotEvent::Block(data));
        }
        if matches!(self.member.role, Role::Candidate(_)) {
            self.election.observe(turn, Evidence::CandidacyAdvanced);
        }
    }

    /// Keeps the disk and the link busy. Aborts a transfer that is no longer needed.
    #[inline]
    pub fn continue_receiving(&mut self, turn: &mut Turn) {
        let Some(Receiving { meta, from, .. }) = self.snapshots.receiving else { return };
        if !self.can_use(&meta) && !turn.journal.is_finalizing_snapshot() {
            return self.abort_snapshot_transfer(turn);
        }
        if turn.journal.wants_block() && turn.journal.pending_blocks() > 0 {
            turn.journal.write_blocks(turn.now, turn.out);
        }
        self.request_blocks(turn, from, meta);
    }

    /// Requests the lost blocks again, and as many new ones as the pipeline and the memory allow. The blocks that wait
    /// for the disk use the memory of one link's queue, which a member that is so far behind does not fill.
    pub(crate) fn request_blocks(&mut self, turn: &mut Turn, from: NodeId, meta: SnapshotMeta) {
        let (lost_before, blocks_max) = (self.drained_before(from), self.transfer_bytes_max() / meta.block as usize);
        let Some(Receiving { next, requested, pipeline, waiting_since, .. }) = &mut self.snapshots.receiving else {
            return;
        };
        for (number, block) in (*next..).zip(requested.iter_mut()) {
            if let Block::InFlight(at, _) = block
                && *at < lost_before
            {
                *at = turn.now;
                turn.send(NodeSet::only(from), PeerMessage::SnapshotAck { meta, next: number });
            }
        }
        if requested.is_empty() {
            *waiting_since = turn.now;
        }
        let room = (2 * blocks_max).saturating_sub(turn.journal.pending_blocks()).min(blocks_max);
        for number in *next + requested.len() as u64..meta.blocks().min(*next + pipeline.pieces().min(room) as u64) {
            requested.push_back(Block::InFlight(turn.now, requested.len() + 1));
            turn.send(NodeSet::only(from), PeerMessage::SnapshotAck { meta, next: number });
        }
    }

    /// Whether a transfer of a peer's snapshot to this replica has begun and not ended, even if it has stalled.
    pub fn has_snapshot_transfer(&self) -> bool {
        self.snapshots.receiving.is_some()
    }

    /// The next event of the transfer that the node has not seen.
    pub fn take_snapshot_event(&mut self) -> Option<SnapshotEvent> {
        self.snapshots.pending_events.pop_front()
    }

    /// The received snapshot, once every block is durable. The snapshot can then be finalized.
    pub fn received_snapshot(&self, turn: &Turn) -> Option<SnapshotMeta> {
        let receiving = self.snapshots.receiving.as_ref()?;
        let is_complete = receiving.next == receiving.meta.blocks()
            && turn.journal.wants_block()
            && turn.journal.pending_blocks() == 0;
        is_complete.then_some(receiving.meta)
    }

    /// Aborts the transfer: the snapshot is damaged or no longer needed.
    pub fn abort_snapshot_transfer(&mut self, turn: &mut Turn) {
        let Some(receiving) = self.snapshots.receiving.take() else { return };
        self.snapshots.pending_events.clear();
        turn.journal.abandon_snapshot(turn.out);
        turn.note(Note::TransferAborted { index: receiving.meta.index });
    }

    /// Installs a durable snapshot. The node's state is now that of `meta`, and `history` holds the configurations up
    /// to the snapshot's index.
    pub fn install(&mut self, turn: &mut Turn, meta: &SnapshotMeta, history: ConfigurationHistory) {
        let (index, state_hash) = (meta.index, meta.state_hash);
        if self.member.paxos.is_leader() && index > self.member.log().commit_index() {
            self.become_follower(turn, StepDown::Overtaken);
        }
        let from = self.snapshots.receiving.take().map(|receiving| receiving.from);
        self.snapshots.installed_from = from;
        turn.note(Note::Installed { index, state_hash });
        if index > self.member.log().commit_index() {
            self.retention.exempt = (0, 0);
        }
        self.member.paxos.install(meta, history);
        self.clear_checkpoints();
        let leader = self.member.other_leader();
        self.requests.refuse_up_to(turn, index, leader);
        self.forwards.refuse_up_to(turn, index, leader);
        self.compact_to(index);
        self.after_commit(turn);
        self.conclude_promises(turn);
        if let Some(from) = from {
            self.fetch_if_missing(turn, from);
        }
        // The snapshot may extend into another epoch. Then reads that were confirmed earlier must not be answered.
        self.end_epoch(turn);
    }

    // ---- Sending.

    /// Handles the request of a peer that has lost its state. The peer needs a snapshot of at least index `above`.
    pub(crate) fn snapshot_requested(&mut self, turn: &mut Turn, from: NodeId, above: Index) {
        if above == Index::ZERO || above.0 >= u64::MAX / 2 {
            return turn.ignore(Ignored::OutOfRange);
        }
        self.member.links.record_lag(from, turn.now);
        self.member.paxos.note_commit_index(above);
        if turn.journal.snapshot().is_none_or(|meta| meta.index < above) {
            self.request_snapshot(above);
        }
        self.offer_snapshot(turn, from);
        if matches!(&self.member.role, Role::Leader(leader) if leader.proposals.is_stalled_up_to(above)) {
            // The asking peer can no longer vote at indexes up to `above`, nor say which batches are committed there.
            // After a new phase 1 this leader knows that those indexes are chosen, and needs no votes there.
            let promised = self.member.paxos.promised();
            self.higher_promise_seen(turn, promised);
        }
        if self.member.paxos.peer_has_lost_state(from) {
            self.conclude_promises(turn);
        }
    }

    /// Offers the newest snapshot to a peer that needs compacted entries.
    pub(crate) fn offer_snapshot(&mut self, turn: &mut Turn, to: NodeId) {
        if let Some(meta) = turn.journal.snapshot().copied().filter(|_| to != self.member.id) {
            turn.send(NodeSet::only(to), PeerMessage::SnapshotOffer { meta });
        }
    }

    /// Handles a request for block `next`.
    pub(crate) fn snapshot_acked(&mut self, turn: &mut Turn, from: NodeId, meta: SnapshotMeta, next: u64) {
        self.member.links.record_lag(from, turn.now);
        let Some(&newest) = turn.journal.snapshot() else { return };
        // An outdated request pins too, or snapshots could follow each other faster than an offer is answered.
        self.retention.block_requested(
            turn.now,
            from,
            newest.index,
            if newest == meta { next.min(meta.blocks()) } else { 0 },
        );
        if newest != meta {
            return self.offer_snapshot(turn, from);
        }
        let requests = self.snapshots.block_requests.entry(from).or_default();
        if requests.len() >= PIECES_MAX || requests.contains(&(meta, next)) {
            return turn.ignore(Ignored::Duplicate);
        }
        requests.push_back((meta, next));
        if requests.len() == 1 {
            self.read_requested_block(turn, from);
        }
    }

    pub(crate) fn is_reading_blocks_for(&self, peer: NodeId) -> bool {
        self.snapshots.block_requests.contains_key(&peer)
    }

    /// Starts to read the next block for `peer`. If that is impossible, its requests are lost.
    pub(crate) fn read_requested_block(&mut self, turn: &mut Turn, peer: NodeId) {
        let requests = self.snapshots.block_requests.entry(peer).or_default();
        requests.retain(|(meta, _)| turn.journal.snapshot() == Some(meta));
        let reads_max = self.member.options.limits.snapshot_reads;
        if !requests.front().is_some_and(|(_, number)| turn.journal.read_block(*number, reads_max, turn.out)) {
            self.snapshots.block_requests.remove(&peer);
        }
    }

    /// Sends a block that the disk has read to the peer that requested it. After a failed read the peer asks again.
    pub fn send_block(&mut self, turn: &mut Turn, meta: SnapshotMeta, number: u64, read: BlockRead) {
        let mut requests = self.snapshots.block_requests.iter_mut();
        let Some((&to, requests)) = requests.find(|(_, it)| it.front() == Some(&(meta, number))) else { return };
        requests.pop_front();
        if let BlockRead::Done(data) = read {
            turn.send(NodeSet::only(to), PeerMessage::SnapshotChunk { meta: Box::new(meta), number, data });
        }
        self.read_requested_block(turn, to);
    }

    /// Records the need for a snapshot whose index is at least `min_index`.
    pub fn request_snapshot(&mut self, min_index: Index) {
        self.snapshots.requested_index = self.snapshots.requested_index.max(min_index);
    }

    /// Records that a client is copying the newest snapshot. That snapshot is then replaced only if necessary.
    pub fn pin_snapshot(&mut self, now: Time, is_first_block: bool) {
        let copies =
            if self.is_recent(self.snapshots.client_served_at, now) { self.snapshots.client_copies } else { 0 };
        self.snapshots.client_copies = copies.saturating_add(is_first_block.into()).max(1);
        self.snapshots.client_served_at = Some(now);
    }

    /// Records that a client has got the last block.
    pub fn unpin_snapshot(&mut self) {
        self.snapshots.client_copies = self.snapshots.client_copies.saturating_sub(1);
    }

    // ---- Taking snapshots, and compaction.

    /// Whether a snapshot of the state at `applied` is due. `state_bytes` is the current size of that state.
    #[inline]
    pub fn snapshot_is_due(&self, turn: &Turn, applied: Index, state_bytes: u64) -> bool {
        let journal = &turn.journal;
        let (newest, length) = journal.snapshot().map_or((Index::ZERO, 0), |meta| (meta.index, meta.length));
        journal.can_write_snapshots()
            && !self.member.paxos.has_lost_state()
            && journal.draft_index().is_none()
            && applied > newest
            && (self.wants_snapshot(turn.now, newest, length, applied, state_bytes)
                || self.needs_disk_space(turn, applied))
    }

    /// Whether the log has used half of its disk space, or all of it while the current snapshot is being copied.
    pub(crate) fn needs_disk_space(&self, turn: &Turn, applied: Index) -> bool {
        let Some(limit) = self.member.options.journal.log_bytes else { return false };
        let is_copied = self.is_pinned() || self.is_client_copying(turn.now);
        turn.journal.log_bytes() >= if is_copied { limit } else { limit / 2 } && turn.journal.can_shorten_log(applied)
    }

    /// Whether the batches from the first missing one to a proposal at `index` may not fit on the disk. The gap
    /// must then be closed first: until then, no snapshot could drop the proposal's segment or a later one.
    ///
    /// That is live: the leader repeats its lowest unchosen proposal, and all batches below it can be fetched.
    #[inline]
    pub(crate) fn is_gap_too_large(&self, index: Index) -> bool {
        let has_gap = self.member.paxos.known_commit_index() > self.member.log().commit_index();
        let present = if has_gap { self.member.log().commit_index() } else { self.member.log().last() };
        let bytes = index.0.saturating_sub(present.next().0).saturating_mul(self.member.options.max_batch_bytes as u64);
        self.member.options.journal.log_bytes.is_some_and(|limit| bytes > limit / 2)
    }

    pub(crate) fn is_catching_up_by_snapshot(&self) -> bool {
        self.is_snapshot_arriving() || self.snapshots.installed_from.is_some()
    }

    /// How many fetched bytes fit on the disk. Votes beyond a large gap keep all later segments until the gap is
    /// closed. If no room is left, only a peer's snapshot can free the disk.
    pub(crate) fn room_for_gap(&self, turn: &Turn) -> usize {
        let room = if self.is_gap_too_large(self.member.log().last()) { turn.journal.log_room() } else { u64::MAX };
        let can_make_room = turn.journal.can_shorten_log(self.member.log().commit_index());
        usize::try_from(room).unwrap_or(usize::MAX).max(can_make_room.into())
    }

    pub(crate) fn has_stalled_transfer(&self) -> bool {
        self.has_snapshot_transfer() && !self.is_snapshot_arriving()
    }

    /// The memory for a second copy of the state. It is free while no snapshot is taken or received.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.member.options.capacity.map_or(u64::MAX, |capacity| capacity.service_bytes)
    }

    /// Whether the snapshot and the log are kept for a peer.
    pub(crate) fn is_pinned(&self) -> bool {
        self.retention.has_pin()
            && self.member.log().len().saturating_sub(self.member.options.length) < self.spare_bytes() / ENTRY_BYTES
    }

    pub(crate) fn is_client_copying(&self, now: Time) -> bool {
        self.snapshots.client_copies > 0 && self.is_recent(self.snapshots.client_served_at, now)
    }

    /// Records that a snapshot starts now. Later growth of the log is not covered by it.
    pub fn begin_snapshot(&mut self) {
        self.snapshots.bytes_added_at_latest = self.member.log().bytes_added();
    }

    pub(crate) fn wants_snapshot(
        &self,
        now: Time,
        snapshot_index: Index,
        snapshot_bytes: u64,
        applied: Index,
        state_bytes: u64,
    ) -> bool {
        let interval = self.member.options.snapshot_interval;
        // True if a multiple of the interval lies above `snapshot_index` and at or below `applied`.
        let by_count = interval > 0
            && applied.0 - applied.0 % interval > snapshot_index.0
            && snapshot_bytes <= LARGE_SNAPSHOT_BYTES;
        let (growth_threshold, log_growth) = (
            self.member.options.snapshot_growth,
            self.member.log().bytes_added() - self.snapshots.bytes_added_at_durable,
        );
        // Estimates the size of the next snapshot. If the state is growing, that snapshot is larger than the last one,
        // and frees little space, because most of the log is live data.
        let next_snapshot_bytes = snapshot_bytes.max(state_bytes);
        let by_growth = growth_threshold > 0
            && log_growth >= growth_threshold.max(snapshot_bytes)
            && log_growth >= self.deferred_growth(now, next_snapshot_bytes);
        let by_request = snapshot_index < self.snapshots.requested_index && self.snapshots.requested_index <= applied;
        let is_needed = by_request || snapshot_index < self.member.log().base();
        // Repairs and backups wait for the blocks of an intact snapshot, but not for the log.
        if snapshot_bytes > 0 && self.is_pinned() && (self.retention.is_sending_blocks() || !is_needed) {
            return false;
        }
        // If the log is too long, a new snapshot is taken even while a client copies the old one for a backup: a slow
        // client must not cause the log to fill up.
        self.is_log_half_full() && !self.wants_compaction()
            || !self.is_client_copying(now) && (by_count || by_growth || is_needed)
    }

    /// How many bytes the log may grow by before a large snapshot of `length` bytes is taken.
    ///
    /// The snapshot is deferred longest while a peer is down or catching up. Taking a snapshot deletes the evicted
    /// batches from the disk, so that peer would have to fetch the whole state instead of those batches. If no peer is
    /// behind, each member has a different threshold, so that the members do not all write at once.
    pub(crate) fn deferred_growth(&self, now: Time, length: u64) -> u64 {
        let is_peer_behind = self.member.others().difference(self.member.reachable()) != NodeSet::EMPTY
            || self.is_recent(self.snapshots.evicted_served_at, now);
        let rank = self.member.members().iter().position(|member| member == self.member.id).unwrap_or(0) as u64;
        match length {
            ..=LARGE_SNAPSHOT_BYTES => 0,
            _ if is_peer_behind => 2 * length,
            _ => length + length / 2 * rank / self.member.members().iter().count().max(1) as u64,
        }
    }

    /// Whether a transfer still counts as in progress. `at` is the time of its latest request for a block.
    pub(crate) fn is_recent(&self, at: Option<Time>, now: Time) -> bool {
        at.is_some_and(|at| now.since(at) < self.member.timeout().times(SILENCE_TIMEOUTS))
    }

    /// Whether the log has reached its maximum length, so that no new commands are accepted.
    pub(crate) fn is_log_full(&self) -> bool {
        let (entries, bytes) = self.log_usage();
        entries >= self.member.options.length || bytes >= self.member.options.length_bytes
    }

    /// The entries and bytes of the log, without those that were kept only for a peer.
    pub fn log_usage(&self) -> (u64, u64) {
        let (entries, bytes) = self.retention.exempt;
        (self.member.log().len().saturating_sub(entries), self.member.log().bytes().saturating_sub(bytes))
    }

    pub(crate) fn is_log_half_full(&self) -> bool {
        self.member.log().len() * 2 >= self.member.options.length
            || self.member.log().bytes() * 2 >= self.member.options.length_bytes
    }

    /// Records that everything up to `index` is in a durable snapshot. The entries since the previous snapshot are kept
    /// if there is room, and so are those that a peer is about to fetch. A peer slightly behind then needs no whole
    /// state. Evicted batches are not kept, because the snapshot has replaced the journal segments that held them.
    pub fn compact_to(&mut self, index: Index) {
        self.snapshots.bytes_added_at_durable = self.snapshots.bytes_added_at_latest;
        let previous_snapshot_index = core::mem::replace(&mut self.snapshots.durable_index, index);
        let unneeded = previous_snapshot_index.min(self.retention.fetched_through());
        let to =
            if self.is_log_half_full() { index } else { unneeded.max(self.member.log().last_evicted().min(index)) };
        self.snapshots.compact_to = self.snapshots.compact_to.max(to);
    }

    /// If the durable snapshot covers `index`, schedules the compaction of the log up to that snapshot and returns
    /// true.
    pub(crate) fn compact_if_in_snapshot(&mut self, index: Index) -> bool {
        let Snapshots { durable_index, compact_to, .. } = &mut self.snapshots;
        if index <= *durable_index {
            *compact_to = *durable_index;
        }
        index <= *durable_index
    }

    /// Whether entries wait to be removed.
    pub fn wants_compaction(&self) -> bool {
        self.member.log().base() < self.snapshots.compact_to
    }

    /// Removes a bounded number of entries that are in a durable snapshot.
    pub fn compact(&mut self, turn: &mut Turn) {
        let (entries, bytes) = (self.member.log().len(), self.member.log().bytes());
        // The receiver fetches the same long log, and may lead next.
        if self.is_pinned() || self.snapshots.installed_from.is_some() {
            self.retention.exempt = (
                entries.saturating_sub(self.member.options.length / 2),
                bytes.saturating_sub(self.member.options.length_bytes / 2),
            );
        }
        if self.wants_compaction() {
            let last = self.member.log().base().plus(self.member.options.limits.compact_entries as u64);
            self.member.paxos.compact(self.snapshots.compact_to.min(last));
            turn.at_limit(Limit::CompactEntries, self.wants_compaction());
            let exempt = &mut self.retention.exempt;
            exempt.0 = exempt.0.saturating_sub(entries - self.member.log().len());
            exempt.1 = exempt.1.saturating_sub(bytes - self.member.log().bytes());
        }
    }
}
