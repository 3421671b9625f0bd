//! Limits the disk space of the log, so that the next snapshot still fits ([`crate::options::disk_budget`]).
//!
//! While the log is *held*, no further segment is created. That is safe, because to the replica it looks like a slow
//! disk. It cannot deadlock, because the log is held only while a snapshot or a removal is making progress, and neither
//! waits for a record.

use super::{Journal, snapshot::Snapshots, writer::WriterStage};
use crate::{ids::Index, interface::Output, time::Time};
use alloc::vec::Vec;

impl Journal {
    /// The disk space of the segments in use.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.manifest.iter().fold(0, |sum, entry| sum.saturating_add(entry.size))
    }

    /// How many more bytes of records are certain to fit into the log's disk space, after the records that are waiting.
    pub(crate) fn free_log_capacity(&self) -> u64 {
        let free = self.options.log_bytes.map_or(u64::MAX, |limit| limit.saturating_sub(self.log_bytes()));
        // Count only a third, because large records can leave half of each segment empty, and each segment also has a
        // header and an id table.
        (free / 3).saturating_sub(self.backlog() as u64)
    }

    /// How many obsolete segments fit beside those in use.
    pub(super) fn capacity_for_spares(&self) -> usize {
        let free_segments = |limit: u64| limit.saturating_sub(self.log_bytes()) / self.options.segment_bytes;
        self.options.log_bytes.map_or(usize::MAX, |limit| free_segments(limit).max(1) as usize)
    }

    /// Whether a snapshot at `index` would cover a segment that the current snapshot does not.
    pub(crate) fn can_shorten_log(&self, index: Index) -> bool {
        let covered = self.snapshot().map_or(Index::ZERO, |meta| meta.index);
        let mut highest_indexes =
            self.manifest.iter().filter(|entry| entry.number < self.segment().number).map(|entry| entry.highest_index);
        highest_indexes.find(|highest| *highest > covered).is_some_and(|highest| highest <= index)
    }

    /// Holds the log while it is at its limit and space is being freed, provided that the caller `may_wait` for that.
    #[inline]
    pub(crate) fn enforce_log_limit(&mut self, now: Time, may_wait: bool, out: &mut Vec<Output>) {
        let Snapshots { builder, obsolete_ops, to_remove, .. } = &self.snapshots;
        let bytes = || self.log_bytes().saturating_add(to_remove.len() as u64 * self.options.segment_bytes);
        let frees_space = builder.is_some() || !obsolete_ops.is_empty();
        let is_held = may_wait && frees_space && self.options.log_bytes.is_some_and(|limit| bytes() >= limit);
        if core::mem::replace(&mut self.snapshots.is_log_held, is_held) && !is_held {
            self.start_ready_operations(now, out);
        }
    }

    /// Whether the log is held, and its last segment is full.
    pub(crate) fn awaits_snapshot(&self) -> bool {
        self.snapshots.is_log_held && matches!(self.stage, WriterStage::Rolling { .. })
    }
}
