//! An in-memory snapshot, for a backup from a member that cannot write a snapshot file, because its disk is full or
//! blocked, or because it has no disk.
//!
//! The node encodes one block in each loop iteration and keeps the blocks in memory. Clients copy them like the blocks
//! of a snapshot on disk. The blocks stay for as long as a [download](super::downloads) is open, unless their memory is
//! needed.
//!
//! If the blocks do not fit into [the memory for snapshots](super::snapshot_memory), this first pass only computes the
//! snapshot's length and checksum. A second pass then encodes each block when the client requests it. That yields the
//! same bytes only if no batch was executed between the starts of both passes, which is the normal case for a member
//! that cannot write. Otherwise the backup is rejected, because a client must never hold up the log.
//!
//! # Why it is safe
//! The state comes from applied entries, which are chosen. No peer sees this snapshot and it replaces no log, so it may
//! be dropped at any time. The client then starts again.

use super::Node;
use crate::{
    ids::Index,
    interface::Output,
    journal::{SnapshotMeta, checksum},
    message::{DurableSnapshot, Rejection},
    service::{Service, snapshot::Snapshotter},
    time::Time,
};
use alloc::{string::ToString, vec::Vec};
use bytes::Bytes;

const NO_MEMORY: &str = "this member cannot write a snapshot to its disk, and has too little memory to copy its data \
    while the data changes. Take the backup from another member, or free space on this member's disk";

#[derive(Clone, Debug)]
pub(super) struct MemorySnapshot {
    /// Describes the blocks that are encoded so far.
    offer: DurableSnapshot,
    /// All blocks that are encoded so far, or `None` if they do not fit into memory.
    blocks: Option<Vec<Bytes>>,
    /// When a client last used the snapshot.
    used_at: Time,
    stage: MemorySnapshotStage,
}

#[derive(Clone, Debug)]
enum MemorySnapshotStage {
    Encoding(Snapshotter),
    /// All blocks are in memory.
    Ready,
    SecondPass {
        snapshotter: Snapshotter,
        /// The block that was encoded last, with its number. It is kept in case the client repeats its request.
        latest: Option<(u64, Bytes)>,
    },
    /// The snapshot was abandoned for lack of memory, and the client has not been told yet.
    OutOfMemory,
    Freeing,
}

impl MemorySnapshot {
    /// Whether this snapshot occupies the state's one snapshot in progress.
    pub(super) fn is_encoding(&self) -> bool {
        matches!(self.stage, MemorySnapshotStage::Encoding(_) | MemorySnapshotStage::SecondPass { .. })
    }

    /// Whether [`Node::advance_memory_snapshots`] has a block to encode or to free.
    pub(super) fn has_work(&self) -> bool {
        matches!(self.stage, MemorySnapshotStage::Encoding(_) | MemorySnapshotStage::Freeing)
    }

    /// The snapshot to offer to clients. `None` while its metadata is incomplete, or if it is abandoned.
    fn offer(&self) -> Option<DurableSnapshot> {
        matches!(self.stage, MemorySnapshotStage::Ready | MemorySnapshotStage::SecondPass { .. }).then_some(self.offer)
    }

    pub(super) fn encoded_bytes(&self) -> u64 {
        self.offer.meta.length
    }

    /// The bytes of the blocks that are in memory.
    pub(super) fn held_bytes(&self) -> u64 {
        let blocks = self.blocks.as_ref().map_or(0, Vec::len) as u64;
        self.encoded_bytes().min(blocks * u64::from(self.offer.meta.block))
    }

    /// The caller must also end the state's snapshot if this one [is encoding](MemorySnapshot::is_encoding).
    pub(super) fn free(&mut self) {
        self.stage = MemorySnapshotStage::Freeing;
    }
}

impl<S: Service> Node<S> {
    /// Whether a snapshot is being encoded in memory. The state supports one snapshot at a time, so none is written to
    /// disk meanwhile.
    pub(super) fn is_encoding_in_memory(&self) -> bool {
        self.snapshots.in_memory.last().is_some_and(MemorySnapshot::is_encoding)
    }

    pub(super) fn memory_snapshot_covering(&self, index_min: Index) -> Option<DurableSnapshot> {
        self.snapshots
            .in_memory
            .iter()
            .rev()
            .find_map(MemorySnapshot::offer)
            .filter(|offer| offer.meta.index >= index_min)
    }

    /// Frees the complete snapshots that nobody is downloading.
    pub(super) fn free_unused_memory_snapshots(&mut self) {
        for position in 0..self.snapshots.in_memory.len() {
            let offer = self.snapshots.in_memory[position].offer();
            if offer.is_some_and(|offer| self.downloads.last_use_of(&offer.meta).is_none()) {
                self.end_memory_snapshot(position, MemorySnapshotStage::Freeing);
            }
        }
    }

    /// Begins a snapshot of the current state, as soon as older ones are no longer in the way. The client repeats its
    /// request.
    pub(super) fn request_memory_snapshot(&mut self, out: &mut Vec<Output>) -> Result<(), Rejection> {
        if self.snapshots.in_memory.pop_if(|newest| matches!(newest.stage, MemorySnapshotStage::OutOfMemory)).is_some()
        {
            return Err(Rejection::Invalid(NO_MEMORY.to_string()));
        }
        self.free_unused_memory_snapshots();
        // The state supports one pass at a time. So a second pass that a client has abandoned must give way.
        if let Some(newest) = self.snapshots.in_memory.last()
            && matches!(newest.stage, MemorySnapshotStage::SecondPass { .. })
            && self.is_idle(newest)
        {
            self.end_memory_snapshot(self.snapshots.in_memory.len() - 1, MemorySnapshotStage::Freeing);
        }
        if self.snapshots.in_memory.iter().any(|older| !matches!(older.stage, MemorySnapshotStage::Ready)) {
            return Ok(());
        }
        // Only a blocked disk needs this. On a full disk, a snapshot in progress soon fails and is abandoned anyway.
        if self.journal.is_blocked() && !self.journal.is_finalizing_snapshot() {
            self.abandon_snapshot(out);
            self.journal.abandon_snapshot(out);
        }
        if self.snapshots.taking.is_some() || self.snapshots.incoming.is_some() || self.snapshots.restored.is_some() {
            return Ok(());
        }
        self.check_state_hash();
        let snapshotter = Snapshotter::begin(&mut self.machine, &self.history);
        let index = snapshotter.index();
        let state_hash = snapshotter.state_hash();
        let log_hash = self.replica.member.log().hash_at(index).expect("the state is in the log's range");
        let block = self.config.options.snapshot_block;
        let meta = SnapshotMeta { index, state_hash, log_hash, block, length: 0, checksum: 0 };
        let offer = DurableSnapshot { meta, revision: self.machine.revision() };
        let stage = MemorySnapshotStage::Encoding(snapshotter);
        self.snapshots.in_memory.push(MemorySnapshot { offer, blocks: Some(Vec::new()), used_at: self.now, stage });
        Ok(())
    }

    fn is_idle(&self, snapshot: &MemorySnapshot) -> bool {
        self.now.since(snapshot.used_at) >= self.config.options.durations.idle_snapshot
    }

    /// Ends the encoding of the snapshot at `position`, if it is in progress, and continues with `stage`.
    fn end_memory_snapshot(&mut self, position: usize, stage: MemorySnapshotStage) {
        let snapshot = &mut self.snapshots.in_memory[position];
        if snapshot.is_encoding() {
            self.machine.snapshot_end();
        }
        snapshot.stage = stage;
    }

    /// A block for a client. `None` if the client has to start again.
    pub(super) fn memory_snapshot_block(&mut self, meta: &SnapshotMeta, number: u64) -> Option<Bytes> {
        let has_block = |offer: DurableSnapshot| offer.meta == *meta && number < meta.blocks();
        let position = self.snapshots.in_memory.iter().position(|snapshot| snapshot.offer().is_some_and(has_block))?;
        let snapshot = &mut self.snapshots.in_memory[position];
        let block = match &mut snapshot.stage {
            MemorySnapshotStage::SecondPass { latest: Some((encoded, block)), .. } if *encoded == number => {
                block.clone()
            }
            MemorySnapshotStage::SecondPass { snapshotter, latest } => {
                if number == 0 && self.applied == meta.index {
                    *snapshotter = Snapshotter::begin(&mut self.machine, &self.history);
                } else if number != latest.as_ref().map_or(0, |(encoded, _)| encoded + 1) {
                    self.end_memory_snapshot(position, MemorySnapshotStage::Freeing);
                    return None;
                }
                let mut block = None;
                while block.is_none() && !snapshotter.is_finished() {
                    block = snapshotter.block(&mut self.machine, meta.block as usize, Bytes::copy_from_slice);
                }
                latest.insert((number, block?)).1.clone()
            }
            _ => snapshot.blocks.as_ref()?[number as usize].clone(),
        };
        snapshot.used_at = self.now;
        Some(block)
    }

    /// Encodes or frees one block of each snapshot, and abandons those that are unused or need too much memory.
    #[inline]
    pub(super) fn advance_memory_snapshots(&mut self) {
        if self.snapshots.in_memory.is_empty() {
            return;
        }
        // Newer snapshots get their memory first.
        let mut free_bytes = (self.config.options.limits.snapshot_memory_bytes as u64)
            .checked_sub(self.state_bytes())
            .or((self.machine.service().snapshot_overhead() == 0).then_some(0));
        for position in (0..self.snapshots.in_memory.len()).rev() {
            let held_bytes = self.snapshots.in_memory[position].held_bytes();
            self.advance_memory_snapshot(position, free_bytes);
            free_bytes = free_bytes.map(|bytes| bytes.saturating_sub(held_bytes));
        }
    }

    /// `free_bytes` is the memory for the blocks, or `None` if even the overhead of the encoding does not fit.
    fn advance_memory_snapshot(&mut self, position: usize, free_bytes: Option<u64>) {
        let can_write_again = !self.journal.is_storage_unavailable();
        let snapshot = &self.snapshots.in_memory[position];
        let is_too_large = Some(snapshot.held_bytes()) > free_bytes;
        let is_unused = self.is_idle(snapshot) && self.downloads.last_use_of(&snapshot.offer.meta).is_none();
        let snapshot = &mut self.snapshots.in_memory[position];
        match snapshot.stage {
            MemorySnapshotStage::Encoding(_) | MemorySnapshotStage::SecondPass { .. } if free_bytes.is_none() => {
                snapshot.blocks = None;
                self.end_memory_snapshot(position, MemorySnapshotStage::OutOfMemory);
            }
            MemorySnapshotStage::Encoding(_) => {
                snapshot.blocks.take_if(|_| is_too_large);
                self.encode_memory_block();
            }
            // The second pass keeps the node from taking a snapshot on disk, which a client must not be able to do.
            MemorySnapshotStage::SecondPass { .. } if can_write_again => {
                self.end_memory_snapshot(position, MemorySnapshotStage::Freeing);
            }
            MemorySnapshotStage::Freeing => {
                let freed_block = snapshot.blocks.as_mut().and_then(Vec::pop);
                if freed_block.is_none() {
                    self.snapshots.in_memory.remove(position);
                }
            }
            _ if is_unused || is_too_large => self.end_memory_snapshot(position, MemorySnapshotStage::Freeing),
            _ => {}
        }
    }

    /// Encodes the next block of the first pass.
    fn encode_memory_block(&mut self) {
        let Some(MemorySnapshot { offer: DurableSnapshot { meta, .. }, blocks, used_at, stage }) =
            self.snapshots.in_memory.last_mut()
        else {
            return;
        };
        let MemorySnapshotStage::Encoding(snapshotter) = stage else { return };
        *used_at = self.now;
        snapshotter.block(&mut self.machine, meta.block as usize, |block| {
            meta.length += block.len() as u64;
            meta.checksum = checksum(meta.checksum, block);
            if let Some(blocks) = blocks {
                blocks.push(Bytes::copy_from_slice(block));
            }
        });
        if !snapshotter.is_finished() {
            return;
        }
        *stage = if blocks.is_some() {
            MemorySnapshotStage::Ready
        } else if self.applied == meta.index {
            let snapshotter = Snapshotter::begin(&mut self.machine, &self.history);
            MemorySnapshotStage::SecondPass { snapshotter, latest: None }
        } else {
            MemorySnapshotStage::OutOfMemory
        };
    }
}
