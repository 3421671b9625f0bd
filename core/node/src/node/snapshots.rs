//! The node's part in snapshots: it encodes its own state, and restores a state received from a peer.
//!
//! A snapshot is taken in small steps: while the disk waits for blocks, the next one is encoded from a bounded
//! part of the state. A received snapshot is restored alongside the current state, [if both fit into
//! memory](super::snapshot_memory). Once the snapshot is durable, the restored state is installed all at once.
//!
//! After its last block, a snapshot is *finalized*: the journal stores the metadata that identifies the snapshot
//! and shows that it is complete.
//!
//! For a backup, a client [downloads](super::downloads) the newest snapshot. A member that cannot write keeps that
//! snapshot [in memory](super::memory_snapshot).

use super::{
    Node, Phase,
    memory_snapshot::MemorySnapshot,
    snapshot_memory::{Incoming, bytes_of},
};
use crate::{
    configuration::feature_level::LARGE_CAPACITY_FEATURE_LEVEL,
    history::ConfigurationHistory,
    ids::{Index, Revision},
    interface::{FileId, NodeEvent, Output},
    journal::{BlockRead, SnapshotMeta},
    limits::Limit,
    outline::LogComparison,
    replica::{Replica, catch_up::snapshot::SnapshotEvent},
    service::{
        Machine, Service,
        snapshot::{Restorer, Snapshotter},
    },
    time::Time,
};
use alloc::vec::Vec;

/// The snapshots that a node is taking, receiving or keeping in memory.
#[derive(Clone, Debug)]
pub(super) struct Snapshots<S> {
    /// Encodes the snapshot that is being taken, if there is one.
    pub taking: Option<Snapshotter>,
    /// Whether that snapshot may be [reordered](super::snapshot_memory).
    pub may_reorder: bool,
    /// While a shutdown waits for its [snapshot](super::last_snapshot): when that snapshot last made progress.
    pub shutdown_progress_at: Option<Time>,
    /// From the oldest to the newest. Only the newest can be unfinished.
    pub in_memory: Vec<MemorySnapshot>,
    /// The state that is being restored from a peer's snapshot.
    pub incoming: Option<Incoming<S>>,
    /// The restored state once it is complete, while its snapshot is being finalized (made durable).
    pub restored: Option<(Machine<S>, ConfigurationHistory)>,
    /// The revision of the latest durable snapshot.
    pub durable_revision: Revision,
    /// The revision of the snapshot that is being taken, or of the received snapshot that is being finalized.
    pub started_revision: Revision,
    /// The largest size of the service's history of revisions since a snapshot was last begun, requested or restored.
    peak_history_bytes: u64,
}

impl<S> Snapshots<S> {
    /// `revision` is that of the snapshot on the disk.
    pub fn new(revision: Revision, history_bytes: u64) -> Self {
        Self {
            taking: None,
            may_reorder: false,
            shutdown_progress_at: None,
            in_memory: Vec::new(),
            incoming: None,
            restored: None,
            durable_revision: revision,
            started_revision: revision,
            peak_history_bytes: history_bytes,
        }
    }
}

impl<S: Service> Node<S> {
    /// Whether a snapshot or compaction can continue without any input.
    pub(super) fn has_snapshot_work(&self) -> bool {
        let is_running = self.phase == Phase::Running;
        is_running && self.replica.catch_up.wants_compaction(&self.replica.member)
            || self.snapshots.taking.is_some()
                && self.journal.wants_block()
                && (is_running || self.snapshots.shutdown_progress_at.is_some())
            || self.snapshots.in_memory.iter().any(MemorySnapshot::has_work)
    }

    /// Requests a snapshot after the service has compacted much of its history. Without a new snapshot, a restart would
    /// rebuild all of that history, only to discard it again. The discarded part must be at least half the size of the
    /// remaining state and history. This rule keeps the cost of snapshots proportional to the writes.
    #[inline]
    pub(super) fn check_history_size(&mut self) {
        let service = self.machine.service();
        let history_bytes = service.history_size();
        self.snapshots.peak_history_bytes = self.snapshots.peak_history_bytes.max(history_bytes);
        let discarded_bytes = self.snapshots.peak_history_bytes - history_bytes;
        if discarded_bytes >= self.config.options.snapshot_growth
            && discarded_bytes >= service.size().saturating_add(history_bytes) / 2
        {
            self.snapshots.peak_history_bytes = history_bytes;
            self.replica.catch_up.request_snapshot(self.applied);
        }
    }

    #[inline]
    pub(super) fn begin_snapshot_if_due(&mut self, out: &mut Vec<Output>) {
        let index = self.applied;
        let state_bytes = self.machine.service().size();
        if self.phase == Phase::Running
            && !self.is_encoding_in_memory()
            && self.with_context(out, |replica, context| {
                replica.catch_up.is_snapshot_due(context, &replica.member, index, state_bytes)
            })
        {
            self.begin_snapshot(out, index);
        }
    }

    #[cold]
    pub(super) fn begin_snapshot(&mut self, out: &mut Vec<Output>, index: Index) {
        self.check_state_hash();
        if self
            .journal
            .snapshot()
            .is_some_and(|old| old.length > self.config.options.limits.large_snapshot_bytes as u64)
        {
            Output::emit_limit_reached(out, Limit::LargeSnapshotBytes);
        }
        self.replica.catch_up.begin_snapshot(&self.replica.member);
        let snapshotter = Snapshotter::begin(&mut self.machine, &self.history);
        self.snapshots.may_reorder = self.history.feature_level() >= LARGE_CAPACITY_FEATURE_LEVEL;
        self.snapshots.started_revision = self.machine.revision();
        self.snapshots.peak_history_bytes = self.machine.service().history_size();
        let hashes = (
            snapshotter.state_hash(),
            self.replica.member.log().hash_at(index).expect("the state is in the log's range"),
        );
        self.journal.start_snapshot(index, hashes, self.config.options.snapshot_block, out);
        self.snapshots.taking = Some(snapshotter);
        out.push(Output::Event(NodeEvent::SnapshotBegun { index }));
    }

    /// Whether the cluster's data is about to exhaust this member's memory or disk, and the cluster does not limit its
    /// size for this member.
    pub(super) fn is_too_small_for_state(&self) -> bool {
        let options = &self.config.options;
        let received = self.snapshots.incoming.as_ref().and_then(Incoming::service);
        let largest_bytes = received.map_or(0, bytes_of).max(bytes_of(self.machine.service()));
        // A voter that was down may have missed the entry that excluded it from the cluster's capacity.
        let receives_too_much = || {
            let capacity = options.upgraded_capacity.or(options.capacity);
            capacity.zip(received).is_some_and(|(capacity, service)| capacity.is_too_small_for(service.size()))
        };
        largest_bytes > options.memory_bytes_max.min(options.snapshot_bytes_max)
            && (!self.votes() || self.machine.capacities().leaves_out(self.id()) || receives_too_much())
    }

    pub(super) fn cancel_snapshot(&mut self) {
        self.snapshots.taking = None;
        self.snapshots.in_memory.iter_mut().filter(|snapshot| snapshot.is_encoding()).for_each(MemorySnapshot::free);
        self.machine.snapshot_end();
    }

    /// Abandons the snapshot that was being taken or received, because the disk has not stored it.
    pub(super) fn abandon_snapshot(&mut self, out: &mut Vec<Output>) {
        self.cancel_snapshot();
        self.snapshots.incoming = None;
        self.with_context(out, |replica, context| replica.catch_up.abort_snapshot_transfer(context));
    }

    pub(super) fn advance_snapshots(&mut self, out: &mut Vec<Output>) {
        self.deliver_blocks(out);
        self.restore(out);
        if let Some(meta) = self.journal.take_finalized_snapshot() {
            self.snapshot_finalized(out, &meta);
        }
        self.with_context(out, |replica, context| {
            replica.catch_up.continue_receiving_snapshot(context, &replica.member)
        });
        if !self.replica.catch_up.has_snapshot_transfer() {
            self.snapshots.incoming = None;
        }
        if let Some(index) = self.journal.advance_repairs(self.now, self.applied) {
            self.replica.catch_up.request_snapshot(index);
        }
        self.begin_snapshot_if_due(out);
        self.write_next_block(out);
        self.release_held_snapshots(out);
        self.with_context(out, Replica::compact);
    }

    /// Encodes the next block of the snapshot that is being taken, or finalizes the snapshot after its last block.
    pub(super) fn write_next_block(&mut self, out: &mut Vec<Output>) {
        self.reorder_snapshot_if_memory_is_short(out);
        let Some(snapshotter) = &mut self.snapshots.taking else { return };
        if !self.journal.wants_block() {
            return;
        }
        let size = self.config.options.snapshot_block as usize;
        let added = snapshotter.block(&mut self.machine, size, |block| self.journal.add_block(block));
        let pending_bytes = self.journal.pending_blocks() * size;
        // Nobody waits for this snapshot, so a fast disk gets single blocks, which delay group commits least.
        let gathers = !snapshotter.is_finished()
            && self.journal.should_gather_blocks(self.config.options.heartbeat)
            && pending_bytes < self.config.options.limits.disk_backlog_bytes / 2;
        if pending_bytes > 0 && !gathers {
            self.journal.write_blocks(self.now, out);
        } else if snapshotter.is_finished() {
            self.snapshots.taking = None;
            self.journal.finalize_snapshot();
        } else if added.is_none() {
            Output::emit_limit_reached(out, Limit::SnapshotKeysPerStep);
        }
    }

    /// Rebuilds the state from the blocks received from a peer. Once the state is complete, finalizes the snapshot.
    fn restore(&mut self, out: &mut Vec<Output>) {
        let mut is_valid = true;
        while let Some(event) = self.replica.catch_up.take_snapshot_event() {
            match event {
                SnapshotEvent::Begin => self.begin_restore(),
                SnapshotEvent::Block(data) => is_valid &= self.restore_received_block(out, &data),
            }
        }
        let received = self.with_context(out, |replica, context| replica.catch_up.received_snapshot(context));
        if let Some(meta) = received.filter(|_| is_valid) {
            is_valid = self.journal.partial_snapshot() == Some(&meta) && self.continue_restore(out, &meta);
        }
        if !is_valid {
            self.snapshots.incoming = None;
            self.with_context(out, |replica, context| replica.catch_up.abort_snapshot_transfer(context));
        }
    }

    // This function and the next two hold whole states on the stack. If they were inlined, every step would have to
    // probe the pages of that large stack frame.
    #[inline(never)]
    fn begin_restore(&mut self) {
        self.cancel_snapshot();
        self.free_unused_memory_snapshots();
        self.snapshots.restored = None;
        self.snapshots.incoming = Some(Incoming::Restoring(Restorer::begin(&self.machine, &self.config.configuration)));
    }

    /// Returns whether the blocks make up the state that `meta` describes, and that state may replace this member's.
    #[inline(never)]
    pub(super) fn finish_restore(&mut self, out: &mut Vec<Output>, meta: &SnapshotMeta) -> bool {
        let restorer = self.snapshots.incoming.take().and_then(Incoming::into_restorer);
        let restored = restorer.and_then(|restorer| restorer.finish(meta.index, meta.state_hash).ok());
        self.snapshots.restored = restored.filter(|(_, history)| {
            history.feature_level() <= self.config.options.level && self.check_history(out, meta, history)
        });
        if let Some((machine, history)) = &self.snapshots.restored {
            self.snapshots.started_revision = machine.revision();
            self.journal.require_feature_level(history.feature_level());
            self.journal.finalize_snapshot();
        }
        self.snapshots.restored.is_some()
    }

    /// Returns false if the log behind a received snapshot contradicts this member's log. If the logs cannot be
    /// compared, reports that before the snapshot is finalized, so that the driver can keep the files that it replaces.
    fn check_history(&mut self, out: &mut Vec<Output>, meta: &SnapshotMeta, history: &ConfigurationHistory) -> bool {
        let comparison =
            self.with_context(out, |replica, context| replica.compare_with_snapshot(context, meta, history));
        let commit_index = self.replica.member.log().commit_index();
        let may_have_only_copy = self.votes() && commit_index > Index::ZERO && !self.origin().is_waiting();
        if comparison == LogComparison::Unknown && may_have_only_copy {
            out.push(Output::Event(NodeEvent::LogIncomparable { commit_index }));
        }
        comparison != LogComparison::Forked
    }

    /// Handles a snapshot that has become durable. If the snapshot came from a peer and is ahead of the applied state,
    /// it is installed. In any case, the log up to the snapshot's index can be compacted.
    #[inline(never)]
    fn snapshot_finalized(&mut self, out: &mut Vec<Output>, meta: &SnapshotMeta) {
        self.snapshots.durable_revision = self.snapshots.started_revision;
        if let Some((machine, history)) = self.snapshots.restored.take().filter(|_| meta.index > self.applied) {
            self.machine = machine;
            self.history = history.clone();
            self.snapshots.peak_history_bytes = self.machine.service().history_size();
            self.watches.observe_changes(self.machine.service());
            self.applied = meta.index;
            self.memory_checks.state_hash = meta.state_hash;
            self.digests.on_snapshot_installed();
            self.with_context(out, |replica, context| replica.install(context, meta, history));
        } else {
            let index = meta.index;
            let state_hash = meta.state_hash;
            out.push(Output::Event(NodeEvent::SnapshotTaken { index, state_hash }));
            self.with_context(out, |replica, context| {
                replica.catch_up.continue_receiving_snapshot(context, &replica.member)
            });
            self.replica.catch_up.compact_to(&self.replica.member, index);
        }
    }

    /// Whether the snapshot on disk is corrupt, and not replaced yet.
    pub fn lacks_snapshot(&self) -> bool {
        self.journal.snapshot().is_none() && self.replica.member.log().base() > Index::ZERO
    }

    /// Passes each block that was read from disk to the client or peer that waits for it.
    pub(super) fn deliver_blocks(&mut self, out: &mut Vec<Output>) {
        while let Some((meta, number, read)) = self.journal.take_block_read() {
            if self.is_loading_block(&meta, number) {
                self.load_block(out, number, read);
                continue;
            }
            if read == BlockRead::Corrupted && self.journal.snapshot() == Some(&meta) {
                self.journal.repair(self.now, FileId::Snapshot(meta.index.0), out);
                out.push(Output::Event(NodeEvent::SnapshotLost { index: meta.index }));
            }
            match self.take_block_request(&meta, number) {
                Some(request) => self.respond_with_block(out, &request, read),
                None => self.with_context(out, |replica, context| {
                    replica.catch_up.send_block(context, &replica.member, meta, number, read)
                }),
            }
        }
    }
}
