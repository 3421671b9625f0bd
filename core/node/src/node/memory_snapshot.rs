//! An in-memory snapshot, for a backup from a member that cannot write a snapshot file, because its disk is full or
//! blocked, or because it has no disk.
//!
//! The node encodes one block in each loop iteration and keeps the blocks in memory. They use the part of the memory
//! budget that is reserved for a second copy of the state. Clients copy them like the blocks of a snapshot on disk.
//!
//! # Why it is safe
//! The state comes from applied entries, which are chosen. No peer sees this snapshot and it replaces no log, so it may
//! be dropped at any time. The client then starts again.

use super::Node;
use crate::{
    ids::Index,
    interface::Output,
    journal::{SnapshotMeta, checksum},
    message::DurableSnapshot,
    service::{Service, snapshot::Snapshotter},
    time::Time,
};
use alloc::vec::Vec;
use bytes::Bytes;

#[derive(Clone, Debug)]
pub(super) struct MemorySnapshot {
    /// Describes the blocks that are encoded so far.
    offer: DurableSnapshot,
    blocks: Vec<Bytes>,
    stage: MemorySnapshotStage,
}

#[derive(Clone, Debug)]
enum MemorySnapshotStage {
    Encoding(Snapshotter),
    Ready { used_at: Time, is_copied: bool },
    Freeing,
}

impl MemorySnapshot {
    pub(super) fn is_encoding(&self) -> bool {
        matches!(self.stage, MemorySnapshotStage::Encoding(_))
    }

    /// The snapshot to offer to clients. `None` while it is still being encoded or freed.
    pub(super) fn offer(&self) -> Option<DurableSnapshot> {
        matches!(self.stage, MemorySnapshotStage::Ready { .. }).then_some(self.offer)
    }

    pub(super) fn encoded_bytes(&self) -> u64 {
        self.offer.meta.length
    }

    pub(super) fn block(&mut self, now: Time, meta: &SnapshotMeta, number: u64) -> Option<Bytes> {
        self.offer().filter(|offer| offer.meta == *meta && number < meta.blocks())?;
        self.stage = MemorySnapshotStage::Ready { used_at: now, is_copied: number + 1 == meta.blocks() };
        Some(self.blocks[number as usize].clone())
    }

    pub(super) fn free(&mut self) {
        self.stage = MemorySnapshotStage::Freeing;
    }
}

impl<S: Service> Node<S> {
    /// Whether a snapshot is being encoded in memory. The state supports one snapshot at a time, so none is written to
    /// disk meanwhile.
    pub(super) fn is_encoding_in_memory(&self) -> bool {
        self.memory_snapshot.as_ref().is_some_and(MemorySnapshot::is_encoding)
    }

    pub(super) fn memory_snapshot_covering(&self, index_min: Index) -> Option<DurableSnapshot> {
        self.memory_snapshot.as_ref()?.offer().filter(|offer| offer.meta.index >= index_min)
    }

    /// Begins a snapshot of the current state. If an older snapshot exists, frees that one instead, once it is no
    /// longer in use. The client repeats its request.
    pub(super) fn request_memory_snapshot(&mut self, out: &mut Vec<Output>) {
        if let Some(older) = &mut self.memory_snapshot {
            if let MemorySnapshotStage::Ready { used_at, is_copied } = older.stage
                && (is_copied || self.now.since(used_at) >= self.config.options.election_timeout.times(2))
            {
                older.free();
            }
            return;
        }
        // Only a blocked disk needs this. On a full disk, a snapshot in progress soon fails and is abandoned anyway.
        if self.journal.is_blocked() && !self.journal.is_finalizing_snapshot() {
            self.abandon_snapshot(out);
            self.journal.abandon_snapshot(out);
        }
        if self.snapshotter.is_some() || self.restorer.is_some() || self.restored.is_some() {
            return;
        }
        self.check_state_hash();
        let snapshotter = Snapshotter::begin(&mut self.machine, &self.history);
        let index = snapshotter.index();
        let state_hash = snapshotter.state_hash();
        let log_hash = self.replica.member.log().hash_at(index).expect("the state is in the log's range");
        let block = self.config.options.snapshot_block;
        let meta = SnapshotMeta { index, state_hash, log_hash, block, length: 0, checksum: 0 };
        let offer = DurableSnapshot { meta, revision: self.machine.revision() };
        self.memory_snapshot =
            Some(MemorySnapshot { offer, blocks: Vec::new(), stage: MemorySnapshotStage::Encoding(snapshotter) });
    }

    /// Encodes or frees one block.
    pub(super) fn advance_memory_snapshot(&mut self) {
        let Some(MemorySnapshot { offer: DurableSnapshot { meta, .. }, blocks, stage }) = &mut self.memory_snapshot
        else {
            return;
        };
        match stage {
            MemorySnapshotStage::Encoding(snapshotter) => {
                if let Some(block) = snapshotter.block(&mut self.machine, meta.block as usize, Bytes::copy_from_slice) {
                    meta.length += block.len() as u64;
                    meta.checksum = checksum(meta.checksum, &block);
                    blocks.push(block);
                }
                if snapshotter.is_finished() {
                    *stage = MemorySnapshotStage::Ready { used_at: self.now, is_copied: false };
                }
            }
            MemorySnapshotStage::Ready { used_at, .. }
                if self.now.since(*used_at) >= self.config.options.durations.idle_snapshot =>
            {
                *stage = MemorySnapshotStage::Freeing
            }
            MemorySnapshotStage::Ready { .. } => {}
            MemorySnapshotStage::Freeing if blocks.is_empty() => self.memory_snapshot = None,
            MemorySnapshotStage::Freeing => drop(blocks.pop()),
        }
    }
}
