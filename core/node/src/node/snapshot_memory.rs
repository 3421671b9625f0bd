//! Keeps snapshots within [`Limits::snapshot_memory_bytes`](crate::Limits::snapshot_memory_bytes), so that a member
//! needs no memory for a second copy of its state.
//!
//! # Taking a snapshot
//! A snapshot keeps the old values that it has yet to write, even after they are overwritten and compacted. That memory
//! is its *overhead*. Once the overhead takes half of the free memory, the snapshot is *reordered*: it writes those
//! values first, so they go to disk as fast as the disk allows. If the overhead takes all of the free memory anyway,
//! the execution of batches waits for the snapshot's next block. So a snapshot finishes under any load, and it never
//! changes what is compacted.
//!
//! The snapshots of feature level 1 have their keys in order. So only the snapshot of a state at a higher level is
//! reordered. A member that installs such a snapshot marks its data directory with that level. At level 1, the capacity
//! leaves room for a whole second copy.
//!
//! # Receiving a snapshot
//! 1. The blocks are written to a new file. As long as both states fit into memory, the new state is restored from the
//!    blocks as they arrive, and the old state keeps serving stale reads. Otherwise, the blocks are only stored.
//! 2. Once all blocks are durable and their checksum matches, the node drops its old state.
//! 3. It reads the blocks back, and restores the new state.
//! 4. If the state hash matches, the snapshot is finalized and installed, which removes the old snapshot and the log.
//!
//! From step 2 on, the member is in the same situation as one that has started with a corrupted snapshot: it votes, but
//! it cannot lead and serves no data. It keeps its users and roles, so it admits the same operators as before.
//!
//! # Why it is safe
//! - *Crashes.* Steps 2 and 3 write nothing. Until step 4, the identity lists the old snapshot, so a restart finds the
//!   old snapshot with its log, and removes the new file.
//! - *Votes.* Promises and acceptances depend only on the log, which stays as it is. The member also still sends its
//!   old snapshot and its log to peers.
//! - *Competing leaders.* A member that drops its state stops being a candidate, and does not campaign until it has a
//!   state again. Whoever leads meanwhile, the snapshot holds only chosen entries.
//! - *Lost, repeated and reordered messages.* Steps 2 to 4 need no message, and the member ignores other offers during
//!   them. So the loss of the sender does not leave the member without a state.
//! - *Reads.* Waiting reads and all watches are rejected before the state is dropped, and no new ones are admitted.
//! - *A snapshot that cannot be loaded,* because the disk has corrupted it or its hash is wrong, is abandoned. The
//!   member then requests one that is at least as new, so its state never moves backwards. If no peer has one, a
//!   restart brings the old state back.

use super::{Node, Phase, memory_snapshot::MemorySnapshot};
use crate::{
    ids::Index,
    interface::Output,
    journal::{BlockRead, SnapshotMeta},
    limits::Limit,
    service::{Service, snapshot::Restorer},
};
use alloc::{collections::BTreeMap, vec::Vec};
use bytes::Bytes;

/// The number of blocks that are read from the disk at once. Each read may have to wait for a sync of the log.
const BLOCKS_READ_AHEAD: u64 = 4;

/// The state that a node builds from a peer's snapshot.
#[derive(Clone, Debug)]
pub(super) enum Incoming<S> {
    /// The blocks are restored as they arrive.
    Restoring(Restorer<S>),
    /// The blocks are only stored, because both states do not fit into memory.
    Storing,
    /// The old state is dropped, and the blocks are read back from the disk.
    Loading(Restorer<S>, BlockReads),
}

#[derive(Clone, Debug, Default)]
pub(super) struct BlockReads {
    /// The first block that is not restored yet.
    next: u64,
    /// The first block whose read has not begun.
    requested_until: u64,
    /// The blocks that were read before an earlier one.
    arrived: BTreeMap<u64, Bytes>,
}

impl<S: Service> Incoming<S> {
    /// The part of the service that has been restored so far.
    pub fn service(&self) -> Option<&S> {
        match self {
            Self::Restoring(restorer) | Self::Loading(restorer, _) => Some(restorer.service()),
            Self::Storing => None,
        }
    }

    pub fn into_restorer(self) -> Option<Restorer<S>> {
        match self {
            Self::Restoring(restorer) | Self::Loading(restorer, _) => Some(restorer),
            Self::Storing => None,
        }
    }
}

/// The approximate memory use of a service's state and history, in bytes.
pub(super) fn bytes_of(service: &impl Service) -> u64 {
    service.size() + service.history_size()
}

impl<S: Service> Node<S> {
    /// The bytes of memory that the state and its history leave for snapshots.
    pub(super) fn free_snapshot_memory(&self) -> u64 {
        (self.config.options.limits.snapshot_memory_bytes as u64).saturating_sub(bytes_of(self.machine.service()))
    }

    /// The bytes for the state and its history that this member announces at present. `None` if it has no limit.
    pub fn capacity_bytes(&self) -> Option<u64> {
        self.replica.capacity().map(|capacity| capacity.service_bytes)
    }

    /// The approximate bytes of memory that the node holds for data: its state and history, and whatever snapshots need
    /// in addition. A driver may lend the rest of [the limit](crate::Limits::snapshot_memory_bytes) to clients.
    pub fn data_bytes(&self) -> u64 {
        self.state_bytes() + self.snapshots.in_memory.iter().map(MemorySnapshot::held_bytes).sum::<u64>()
    }

    /// [`Node::data_bytes`] without the blocks of the snapshots in memory.
    pub(super) fn state_bytes(&self) -> u64 {
        let own = self.machine.service();
        let incoming = self.snapshots.incoming.as_ref().and_then(Incoming::service);
        let restored = self.snapshots.restored.as_ref().map(|(machine, _)| machine.service());
        let states: u64 = [Some(own), incoming, restored].into_iter().flatten().map(bytes_of).sum();
        states + own.snapshot_overhead()
    }

    /// Starts a [defragmentation](crate::service::Costs::defragment). Only a driver can tell when that is needed.
    pub fn defragment(&mut self) {
        self.machine.service_mut().defragment();
    }

    // ---- Taking a snapshot.

    pub(super) fn reorder_snapshot_if_memory_is_short(&mut self, out: &mut Vec<Output>) {
        if self.snapshots.taking.is_some()
            && self.machine.service().snapshot_overhead() > self.free_snapshot_memory() / 2
        {
            Output::emit_limit_reached(out, Limit::SnapshotMemoryBytes);
            if self.snapshots.may_reorder {
                self.machine.service_mut().reorder_snapshot();
            }
        }
    }

    /// Whether the execution of batches has to wait until the snapshot in progress has freed some memory.
    #[inline]
    pub(super) fn is_waiting_for_snapshot_memory(&self) -> bool {
        self.snapshots.taking.is_some()
            && self.phase == Phase::Running
            && self.machine.service().snapshot_overhead() > self.free_snapshot_memory()
    }

    // ---- Receiving a snapshot.

    /// Handles the next block from the peer. Returns false if the block is invalid.
    pub(super) fn restore_received_block(&mut self, out: &mut Vec<Output>, block: &[u8]) -> bool {
        // A member without a state has nothing to drop.
        let has_state = self.applied > Index::ZERO;
        let free_bytes = self.free_snapshot_memory();
        match &mut self.snapshots.incoming {
            Some(Incoming::Restoring(restorer)) => {
                let is_valid = restorer.feed(block).is_ok();
                if has_state && bytes_of(restorer.service()) > free_bytes {
                    Output::emit_limit_reached(out, Limit::SnapshotMemoryBytes);
                    self.snapshots.incoming = Some(Incoming::Storing);
                }
                is_valid
            }
            Some(Incoming::Storing) => true,
            Some(Incoming::Loading(..)) | None => false,
        }
    }

    /// Takes the next step with a snapshot whose blocks are all durable. Returns false if the snapshot is invalid.
    pub(super) fn continue_restore(&mut self, out: &mut Vec<Output>, meta: &SnapshotMeta) -> bool {
        if matches!(self.snapshots.incoming, Some(Incoming::Storing)) {
            self.drop_state(out, meta.index);
        }
        match &mut self.snapshots.incoming {
            Some(Incoming::Loading(_, reads)) if reads.next < meta.blocks() => {
                while reads.requested_until < meta.blocks().min(reads.next + BLOCKS_READ_AHEAD) {
                    self.journal.read_partial_block(reads.requested_until, out);
                    reads.requested_until += 1;
                }
                true
            }
            _ => self.finish_restore(out, meta),
        }
    }

    // Not inlined, because it holds whole states on the stack.
    #[inline(never)]
    fn drop_state(&mut self, out: &mut Vec<Output>, index: Index) {
        self.with_context(out, |replica, context| replica.drop_state(context, index));
        self.reject_ready_reads(out);
        self.watches.reject_all(out);
        self.check_state_hash();
        self.machine = self.machine.without_data();
        self.applied = Index::ZERO;
        self.memory_checks.state_hash = self.machine.state_hash();
        let restorer = Restorer::begin(&self.machine, &self.config.configuration);
        self.snapshots.incoming = Some(Incoming::Loading(restorer, BlockReads::default()));
    }

    /// Whether the node is loading the snapshot `meta`, and waits for the disk to read this block.
    pub(super) fn is_loading_block(&self, meta: &SnapshotMeta, number: u64) -> bool {
        let Some(Incoming::Loading(_, reads)) = &self.snapshots.incoming else { return false };
        self.journal.partial_snapshot() == Some(meta) && (reads.next..reads.requested_until).contains(&number)
    }

    /// Handles the result of a read for which [`Node::is_loading_block`] is true.
    pub(super) fn load_block(&mut self, out: &mut Vec<Output>, number: u64, read: BlockRead) {
        let Some(Incoming::Loading(restorer, reads)) = &mut self.snapshots.incoming else { return };
        match read {
            BlockRead::Done(block) => drop(reads.arrived.insert(number, block)),
            BlockRead::Failed => return self.journal.read_partial_block(number, out),
            BlockRead::Corrupted => return self.abandon_snapshot(out),
        }
        while let Some(block) = reads.arrived.remove(&reads.next) {
            reads.next += 1;
            if restorer.feed(&block).is_err() {
                return self.abandon_snapshot(out);
            }
        }
    }
}
