//! Snapshots on disk: written to a separate file in blocks, and valid only once the identity file lists them.
//!
//! ```text
//! snap/<index>.snap   header    block 0          block 1          ...
//!                     4096      16 + block size  16 + block size  the last one may be shorter
//! each block          crc of what follows   block number   snapshot's index   a part of the stream
//!                     4                     4              8                  block size
//! ```
//! The *stream* is the content of the snapshot: the bytes that the caller writes, and gets back.
//!
//! The *metadata* of a snapshot ([`SnapshotMeta`]) holds its index, state hash and length, and a checksum over all
//! blocks. A snapshot is valid once the identity file (*the identity* for short) contains its metadata. The identity is
//! a safer place for the metadata than the file's name or the file itself, because the identity has six copies and
//! survives the corruption of four. So a corrupt snapshot is never mistaken for an unfinished one. The same write that
//! makes the snapshot valid also lists the oldest segment still needed. Before that write, the snapshot file is a
//! leftover that is removed when the journal is next opened; after that write, older segments are removed or reused. So
//! a crash between any two disk operations leaves either the old log, or the snapshot and the log that follows the
//! snapshot.
//!
//! A segment is dropped only if all its records are at or below the snapshot's index. Dropping a segment does not lose
//! the promises in its headers, because the identity has those promises too. A segment with a lost tail stays until
//! the snapshot covers that loss.
//!
//! One write and one sync store [several](crate::flow_control::pipeline) blocks at once, so that concurrent group
//! commits still complete quickly. While the node runs, a snapshot is read block by block, to be sent to a peer.
//!
//! The caller may *hold* a snapshot that a client is downloading. Its file then stays readable after it has been
//! replaced, until the caller releases it.
//!
//! A corrupt snapshot is replaced by a new one. If the state has not changed, the new one overwrites the same file, so
//! the member has no snapshot until the new one is complete. Because of this risk, a single read error, which may be
//! transient, does not count as corruption.

use super::{
    Identity, Journal, Replay,
    block::{BLOCK_BYTES, DecodedBlock},
    identity::StoredIdentity,
};
use crate::{
    audit::{self, AuditResult},
    flow_control::pipeline::Pipeline,
    ids::{DataDirectoryId, Index, NodeId, OpId},
    interface::{DiskAction, DiskError, DiskResult, FileId, Output, ReadDisk},
    limits::Limit,
    message::{SNAPSHOT_BLOCK_MAX, SnapshotMeta},
    time::{Nanos, Time},
};
use alloc::{
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};
use bytes::Bytes;
use core::ops::Range;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const MAGIC: [u8; 4] = *b"ioSn";
/// Size in bytes of the header that precedes the data of each block.
const FRAME_HEADER_BYTES: usize = 16;
/// A block counts as corrupt after this many read errors in a row.
const READ_ERRORS_MAX: u8 = 3;
/// The journal may always keep this many obsolete files for reuse as segments. Snapshots are not aligned with segments:
/// for a while no file is freed, and then two are freed at once. If only one file were kept, every second segment would
/// need a new file.
const SPARES_MIN: usize = 2;

/// The checksum of a stream after one more block. `previous` is the checksum of the blocks before it, 0 at the start.
pub fn checksum(previous: u64, block: &[u8]) -> u64 {
    xxh3_64_with_seed(block, previous)
}

/// The result of reading a block of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BlockRead {
    Done(Bytes),
    /// The disk reported an error. The reader should try again later.
    Failed,
    /// The checksum is wrong, or the disk keeps reporting errors.
    Corrupted,
}

/// The header at the start of the file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Header {
    node: NodeId,
    directory_id: DataDirectoryId,
    index: Index,
    /// The state hash and the log hash, for salvaging the snapshot if the identity is lost.
    hashes: (u64, u64),
    /// How many bytes of the stream each block holds.
    block: u32,
}

/// A snapshot that is being written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct SnapshotBuilder {
    /// The metadata for the blocks added so far.
    meta: SnapshotMeta,
    /// Number of blocks added.
    blocks: u64,
    /// The blocks that wait for a write, with their offsets.
    staged: Vec<(u64, Bytes)>,
    /// The numbers of the blocks that `op` writes, and when that write began.
    pub(super) writing: Option<(Range<u64>, Time)>,
    pipeline: Pipeline,
    /// The write in progress, or the read that checks it.
    pub(super) op: Option<OpId>,
    /// The sequence number of the change that adds the metadata to the identity file. `None` until finalizing starts.
    meta_change: Option<u64>,
    /// The file of the previous snapshot.
    replaced_file: Option<FileId>,
}

impl SnapshotBuilder {
    /// Starts a snapshot of the state after `index`, with `block` bytes of its stream in each block. Returns the
    /// builder and the operation that creates its file.
    pub(super) fn begin(
        identity: &Identity,
        index: Index,
        (state_hash, log_hash): (u64, u64),
        block: u32,
        op: Option<OpId>,
    ) -> (Self, DiskAction) {
        let meta = SnapshotMeta { index, state_hash, log_hash, block, length: 0, checksum: 0 };
        let header = Header {
            node: identity.node,
            directory_id: identity.directory_id,
            index,
            hashes: (state_hash, log_hash),
            block,
        };
        let head = Bytes::from(super::block::encode(MAGIC, &header));
        let create = DiskAction::Create { file: file_of(&meta), size: BLOCK_BYTES as u64, head };
        let staged = Vec::new();
        let pipeline = Pipeline::default();
        (Self { meta, blocks: 0, staged, writing: None, pipeline, op, meta_change: None, replaced_file: None }, create)
    }

    /// Adds a block to the metadata, and returns the operation that writes it.
    pub(super) fn append(&mut self, data: &[u8]) -> DiskAction {
        self.stage(data);
        self.write(1)
    }

    fn stage(&mut self, data: &[u8]) {
        let full_blocks_bytes = self.blocks * u64::from(self.meta.block);
        assert!(
            self.meta.length == full_blocks_bytes && data.len() <= self.meta.block as usize,
            "only the last block may be shorter than the block size, and none may be longer"
        );
        self.staged.push((offset_of(&self.meta, self.blocks), encode_frame(&self.meta, self.blocks, data)));
        self.meta.length += data.len() as u64;
        self.meta.checksum = checksum(self.meta.checksum, data);
        self.blocks += 1;
    }

    fn write(&mut self, count: usize) -> DiskAction {
        DiskAction::Write { file: file_of(&self.meta), writes: self.staged.drain(..count).collect() }
    }

    pub(super) fn blocks_in_write(&self) -> usize {
        self.writing.as_ref().map_or(0, |(blocks, _)| (blocks.end - blocks.start) as usize)
    }

    /// The metadata for the blocks added so far.
    pub(super) fn meta(&self) -> SnapshotMeta {
        self.meta
    }
}

/// A snapshot whose file stays until the caller releases it.
#[derive(Clone, PartialEq, Eq, Debug)]
struct HeldSnapshot {
    meta: SnapshotMeta,
    /// Whether a newer snapshot is valid, so that nothing else needs the file.
    is_replaced: bool,
}

/// The journal's bookkeeping for snapshots and obsolete files.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Snapshots {
    /// The valid snapshot, unless it is corrupt.
    pub(super) current: Option<SnapshotMeta>,
    pub(super) builder: Option<SnapshotBuilder>,
    held: Vec<HeldSnapshot>,
    /// Holds a snapshot that has just become valid, until the caller takes it.
    pub(super) finalized: Option<SnapshotMeta>,
    /// Set when an unfinished snapshot is abandoned because the disk is full or faulty, and cleared when the caller has
    /// seen that.
    pub(super) has_snapshot_failed: bool,
    /// Whether file removals are paused, because one failed on a full disk. They resume with the next attempt to create
    /// a file.
    pub(super) are_removals_paused: bool,
    /// Whether the next segment waits until [space](super::space) is freed.
    pub(super) is_log_held: bool,
    /// Operations in progress on files that are no longer needed.
    pub(super) obsolete_ops: Vec<(OpId, FileId)>,
    /// Files to remove, in this order.
    pub(super) to_remove: VecDeque<FileId>,
    /// Leftover snapshot files that are newer than any intact snapshot. If the identity is outdated, one of them holds
    /// the only copy of the state. So they are kept until the node has a state from which it starts a new snapshot.
    pub(super) newer_leftovers: Vec<FileId>,
    /// Block reads in progress: the operation, the snapshot, and the block's number.
    pub(super) reads: Vec<(OpId, SnapshotMeta, u64)>,
    /// Finished block reads that the caller has not taken yet.
    pub(super) finished_reads: VecDeque<(SnapshotMeta, u64, BlockRead)>,
    /// The number of read errors in a row, by snapshot index and block number.
    pub(super) read_errors: BTreeMap<(Index, u64), u8>,
    /// The segments whose files can be reused once they are obsolete, ascending. All of them were filled by this
    /// incarnation.
    pub(super) reusable: VecDeque<u64>,
    /// Obsolete segments whose files will be reused for the next segments.
    pub(super) spares: VecDeque<u64>,
}

impl Snapshots {
    /// Decides which of the files found at startup to keep and which to remove. `current` is the snapshot that the
    /// identity lists, unless that snapshot is corrupt.
    pub(super) fn open(files: &[(FileId, u64)], stored: &StoredIdentity, current: Option<SnapshotMeta>) -> Self {
        let mut snapshots = Self { current, ..Self::default() };
        let listed_file = stored.snapshot.as_ref().map(file_of);
        for &(file, _) in files.iter().filter(|(file, _)| Some(*file) != listed_file) {
            match file {
                FileId::Identity => {}
                FileId::Segment(number) if number >= stored.oldest_segment => {}
                FileId::Snapshot(_) if current.is_none() && Some(file) > listed_file => {
                    snapshots.newer_leftovers.push(file)
                }
                _ => snapshots.to_remove.push_back(file),
            }
        }
        snapshots
    }

    /// The bytes of the blocks that the disk is writing or reading.
    pub(super) fn bytes_in_progress(&self) -> u64 {
        let written =
            self.builder.iter().filter_map(|builder| Some(extent_of_all(&builder.meta, &builder.writing.as_ref()?.0)));
        let read = self.reads.iter().map(|(_, meta, number)| extent_of(meta, *number));
        written.chain(read).map(|extent| extent.end - extent.start).sum()
    }

    /// The file of operation `op`, if it belongs to a snapshot or an obsolete file.
    pub(super) fn file_of_op(&self, op: OpId) -> Option<FileId> {
        let builder = self.builder.as_ref().filter(|builder| builder.op == Some(op));
        let obsolete_op = self.obsolete_ops.iter().find(|(obsolete_op, _)| *obsolete_op == op);
        let read = self.reads.iter().find(|(read, _, _)| *read == op);
        let builder = builder.map(|builder| file_of(&builder.meta));
        builder.or(obsolete_op.map(|(_, file)| *file)).or(read.map(|(_, meta, _)| file_of(meta)))
    }

    /// Handles a completed block read. Returns false if `op` was not a block read. A failed read never stops the node.
    pub(super) fn complete_read(&mut self, op: OpId, result: &DiskResult) -> bool {
        let Some(position) = self.reads.iter().position(|(read, _, _)| *read == op) else { return false };
        let (_, meta, number) = self.reads.swap_remove(position);
        let errors = self.read_errors.remove(&(meta.index, number)).unwrap_or(0) + 1;
        let read = match result {
            DiskResult::Read(bytes) => decode_frame(&meta, number, bytes).map_or(BlockRead::Corrupted, BlockRead::Done),
            DiskResult::Failed(_) if errors < READ_ERRORS_MAX => {
                self.read_errors.insert((meta.index, number), errors);
                BlockRead::Failed
            }
            DiskResult::Done | DiskResult::Failed(_) => BlockRead::Corrupted,
        };
        self.finished_reads.push_back((meta, number, read));
        true
    }

    /// Handles an operation that failed because the disk is full. If `op` was writing a snapshot, that snapshot is
    /// abandoned. If `op` was a removal, it is retried later. Returns whether `op` was an operation on a snapshot or an
    /// obsolete file.
    pub(super) fn handle_disk_full(&mut self, op: OpId) -> bool {
        if let Some(builder) = self.builder.take_if(|builder| builder.op == Some(op)) {
            self.to_remove.push_back(file_of(&builder.meta));
            self.has_snapshot_failed = true;
            return true;
        }
        let Some(position) = self.obsolete_ops.iter().position(|(obsolete_op, _)| *obsolete_op == op) else {
            return false;
        };
        let (_, file) = self.obsolete_ops.remove(position);
        // A new snapshot with the same index may have replaced the obsolete file since the operation began.
        if !self.to_remove.contains(&file) && !self.is_in_use(file) {
            // The removal itself failed: some file systems need space even for that.
            self.to_remove.push_back(file);
            self.are_removals_paused = true;
        }
        true
    }

    /// Whether `file` holds the valid snapshot, or the snapshot that is being written.
    fn is_in_use(&self, file: FileId) -> bool {
        let unfinished = self.builder.as_ref().map(|builder| &builder.meta);
        self.current.iter().chain(unfinished).any(|meta| file_of(meta) == file)
    }

    /// Handles the successful completion of an operation on the unfinished snapshot or on an obsolete file.
    pub(super) fn complete_op(&mut self, op: OpId) {
        self.obsolete_ops.retain(|(obsolete_op, _)| *obsolete_op != op);
        if let Some(builder) = self.builder.as_mut().filter(|builder| builder.op == Some(op)) {
            builder.op = None;
        }
    }

    /// Drops segments that are no longer needed. Some files are kept for reuse.
    fn release_segments(&mut self, segments: Vec<u64>, spares_max: usize) {
        let surplus = self.spares.split_off(self.spares.len().min(spares_max));
        self.to_remove.extend(surplus.into_iter().map(FileId::Segment));
        for segment in segments {
            let is_reusable = self.reusable.pop_front_if(|reusable| *reusable == segment).is_some();
            if is_reusable && self.spares.len() < spares_max {
                self.spares.push_back(segment);
            } else {
                self.to_remove.push_back(FileId::Segment(segment));
            }
        }
    }

    /// Releases space on a full disk: one file is kept for reuse, the others are removed.
    pub(super) fn release_spares(&mut self) {
        let surplus = self.spares.split_off(self.spares.len().min(1));
        self.to_remove.extend(surplus.into_iter().map(FileId::Segment));
    }
}

impl Journal {
    // ---- Writing.

    /// Whether snapshots can be written now.
    pub fn can_write_snapshots(&self) -> bool {
        self.is_ready() && self.may_create_files() && self.scrub.next_snapshot_at.is_none()
    }

    /// Whether a new snapshot is unlikely to reach the disk.
    pub fn is_storage_unavailable(&self) -> bool {
        self.is_blocked() || self.disk_full_since().is_some() || self.scrub.next_snapshot_at.is_some()
    }

    /// Whether a snapshot was abandoned because the disk is full or faulty. Each abandoned snapshot is reported once.
    pub fn take_snapshot_failure(&mut self) -> bool {
        core::mem::take(&mut self.snapshots.has_snapshot_failed)
    }

    /// The valid snapshot, unless it is corrupt.
    pub fn snapshot(&self) -> Option<&SnapshotMeta> {
        self.snapshots.current.as_ref()
    }

    /// The index of the snapshot that is being written.
    pub fn partial_snapshot_index(&self) -> Option<Index> {
        self.snapshots.builder.as_ref().map(|builder| builder.meta.index)
    }

    /// Starts to write a snapshot, with `block` bytes of its stream in each block. An unfinished snapshot is abandoned.
    /// The file of the snapshot that the identity lists is overwritten only if that snapshot is corrupt. `hashes` are
    /// the state hash and the log hash.
    pub fn start_snapshot(&mut self, index: Index, hashes: (u64, u64), block: u32, out: &mut Vec<Output>) {
        assert!(self.can_write_snapshots(), "the caller has checked `can_write_snapshots`");
        assert!(self.snapshot().is_none_or(|meta| meta.index < index), "a snapshot is only replaced by a newer one");
        let stored_meta = self.identity.stored.snapshot;
        assert!(stored_meta.is_none_or(|meta| meta.index <= index), "the identity refers to no newer snapshot");
        self.abandon_snapshot(out);
        let op = self.next_op();
        let (builder, create) = SnapshotBuilder::begin(self.identity(), index, hashes, block, Some(op));
        self.snapshots.to_remove.extend(self.snapshots.newer_leftovers.drain(..));
        // The new file replaces a leftover of the same name.
        self.snapshots.to_remove.retain(|to_remove| *to_remove != create.file());
        self.snapshots.held.retain(|held| file_of(&held.meta) != create.file());
        out.push(Output::Disk { op, action: create });
        self.snapshots.builder = Some(builder);
        self.remove_obsolete_files(out);
    }

    /// Whether the snapshot being written is ready for its next write, or for its metadata.
    pub fn wants_block(&self) -> bool {
        self.snapshots.builder.as_ref().is_some_and(|builder| builder.op.is_none() && builder.meta_change.is_none())
    }

    /// The metadata for the part written so far.
    pub fn partial_snapshot(&self) -> Option<&SnapshotMeta> {
        self.snapshots.builder.as_ref().map(|builder| &builder.meta)
    }

    /// Adds the next block. It waits in memory for [`Journal::write_blocks`].
    pub fn add_block(&mut self, data: &[u8]) {
        self.snapshots.builder.as_mut().expect("a snapshot is being written").stage(data);
    }

    /// How many of the added blocks are not durable yet.
    pub fn pending_blocks(&self) -> usize {
        self.snapshots.builder.as_ref().map_or(0, |builder| builder.staged.len() + builder.blocks_in_write())
    }

    /// Whether to wait for more blocks before the next write: that write can take another block, and writing a single
    /// block takes longer than `fast_sync`.
    pub fn should_gather_blocks(&self, fast_sync: Nanos) -> bool {
        // If blocks are slow only because they wait behind the log, larger writes would take its throughput away.
        let is_disk_saturated = self.backlog() > 0 && self.last_identity_sync_duration <= fast_sync;
        let builder = self.snapshots.builder.as_ref().filter(|_| !is_disk_saturated);
        builder.is_some_and(|builder| {
            builder.staged.len() < builder.pipeline.chunks() && builder.pipeline.base_delay() > Some(fast_sync)
        })
    }

    /// Writes as many of the added blocks as the pipeline's depth permits. [`Journal::wants_block`] must be true.
    pub fn write_blocks(&mut self, now: Time, out: &mut Vec<Output>) {
        assert!(self.wants_block() && self.pending_blocks() > 0, "one write at a time, and none is empty");
        let op = self.next_op();
        let builder = self.snapshots.builder.as_mut().expect("checked above");
        let first = builder.blocks - builder.staged.len() as u64;
        let count = builder.staged.len().min(builder.pipeline.chunks());
        out.push(Output::Disk { op, action: builder.write(count) });
        builder.op = Some(op);
        builder.writing = Some((first..first + count as u64, now));
    }

    /// Finalizes the snapshot: it becomes valid once the identity that lists it is durable. All blocks of the snapshot
    /// must be durable already.
    pub fn finalize_snapshot(&mut self) {
        assert!(self.wants_block() && self.pending_blocks() == 0, "a snapshot is finalized when all of it is durable");
        let builder = self.snapshots.builder.as_mut().expect("checked above");
        let meta = builder.meta;
        let old_meta = self.identity.stored.snapshot.replace(meta);
        builder.replaced_file = old_meta.map(|old_meta| file_of(&old_meta)).filter(|file| *file != file_of(&meta));
        builder.meta_change = Some(self.identity.record_change());
        self.drop_segments(meta.index);
    }

    /// Takes the segments that the snapshot at `index` replaces out of use. The newest segment always stays.
    fn drop_segments(&mut self, index: Index) {
        self.identity.stored.lost_tail.take_if(|lost| lost.through <= index);
        let newest = self.segment().number;
        let lost = self.first_lost_tail();
        let stored = &mut self.identity.stored;
        let first_needed =
            self.manifest.iter().find(|entry| entry.highest_index > index).map_or(newest, |entry| entry.number);
        let oldest = first_needed.min(lost.map_or(newest, |lost| lost.segment));
        if oldest > stored.oldest_segment {
            stored.oldest_segment = oldest;
            self.identity.record_change();
        }
    }

    /// Abandons the snapshot being written. Panics if that snapshot is already being finalized.
    pub fn abandon_snapshot(&mut self, out: &mut Vec<Output>) {
        let Some(builder) = self.snapshots.builder.take_if(|builder| builder.meta_change.is_none()) else {
            assert!(self.snapshots.builder.is_none(), "a snapshot that is being finalized is not given up");
            return;
        };
        let file = file_of(&builder.meta);
        self.snapshots.obsolete_ops.extend(builder.op.map(|op| (op, file)));
        self.snapshots.to_remove.push_back(file);
        self.remove_obsolete_files(out);
    }

    /// Whether a snapshot is being finalized.
    pub fn is_finalizing_snapshot(&self) -> bool {
        self.snapshots.builder.as_ref().is_some_and(|builder| builder.meta_change.is_some())
    }

    /// The snapshot that has just become valid. Each snapshot is returned only once.
    pub fn take_finalized_snapshot(&mut self) -> Option<SnapshotMeta> {
        self.snapshots.finalized.take()
    }

    /// Makes the new snapshot the current one once its metadata is durable, and removes obsolete files.
    pub(super) fn proceed_with_snapshot(&mut self, now: Time, out: &mut Vec<Output>) {
        if let Some(builder) = self.snapshots.builder.as_mut().filter(|builder| builder.op.is_none())
            && let Some((blocks, since)) = builder.writing.take()
        {
            let extent = extent_of_all(&builder.meta, &blocks);
            builder.pipeline.observe(blocks.count(), now.since(since), Nanos::ZERO);
            self.record_write_time(extent.end - extent.start, now.since(since));
        }
        let meta_change = self.snapshots.builder.as_ref().and_then(|builder| builder.meta_change);
        if meta_change.is_some_and(|change| self.identity.is_durable(change)) {
            let builder = self.snapshots.builder.take().expect("checked above");
            self.clear_disk_full();
            self.snapshots.current = Some(builder.meta);
            self.snapshots.finalized = Some(builder.meta);
            self.snapshots.read_errors.clear();
            self.scrub.forget_snapshots();
            self.locations.forget_up_to(builder.meta.index);
            match self.snapshots.held.iter_mut().find(|held| Some(file_of(&held.meta)) == builder.replaced_file) {
                Some(held) => held.is_replaced = true,
                None => self.snapshots.to_remove.extend(builder.replaced_file),
            }
        }
        if let Some(meta) = self.snapshots.current.filter(|_| self.is_ready()) {
            self.drop_segments(meta.index);
            let oldest = self.identity.durable.oldest_segment;
            let obsolete_count = self.manifest.partition_point(|entry| entry.number < oldest);
            let segments = self.manifest.drain(..obsolete_count).map(|entry| entry.number).collect();
            self.snapshots.release_segments(segments, self.spares_max(&meta));
        }
        self.remove_obsolete_files(out);
    }

    /// How many obsolete files to keep for reuse: enough for a log of twice this snapshot's size. Unlike a new
    /// file, a reused one need not be filled with zeros.
    fn spares_max(&self, meta: &SnapshotMeta) -> usize {
        self.capacity_for_spares().min(SPARES_MIN + (2 * meta.length / self.options.segment_bytes) as usize)
    }

    /// Records that the disk is not full any more. Called when a segment was created or a snapshot was finalized.
    pub(super) fn clear_disk_full(&mut self) {
        self.disk_full = None;
        self.snapshots.are_removals_paused = false;
    }

    /// Removes obsolete files, one at a time.
    fn remove_obsolete_files(&mut self, out: &mut Vec<Output>) {
        if !self.is_ready() || !self.snapshots.obsolete_ops.is_empty() || self.snapshots.are_removals_paused {
            return;
        }
        if let Some(file) = self.snapshots.to_remove.pop_front() {
            let op = self.next_op();
            out.push(Output::Disk { op, action: DiskAction::Remove { file } });
            self.snapshots.obsolete_ops.push((op, file));
        }
    }

    /// Checks that every file on the disk is in use, is kept for reuse, or is about to be removed.
    pub(super) fn audit_files(&self, files: &[FileId]) -> AuditResult {
        let snapshots = &self.snapshots;
        let stored = &self.identity.stored;
        let segments = self.manifest.iter().map(|entry| entry.number).chain(snapshots.spares.iter().copied());
        let known: Vec<FileId> = (segments.chain(self.creation.as_ref().and_then(|creation| creation.old)))
            .map(FileId::Segment)
            .chain(stored.snapshot.iter().chain(self.partial_snapshot()).chain(self.held_snapshots()).map(file_of))
            .chain(snapshots.builder.as_ref().and_then(|builder| builder.replaced_file))
            .chain(snapshots.to_remove.iter().chain(&snapshots.newer_leftovers).copied())
            .chain(snapshots.obsolete_ops.iter().map(|(_, file)| *file))
            .collect();
        let is_leaked = |file: &&FileId| match file {
            FileId::Identity => false,
            FileId::Segment(segment) if *segment >= stored.newest_segment() => false,
            _ => !known.contains(file),
        };
        audit::compare("leaked file", files.iter().find(is_leaked), None)?;
        let removes_needed_file = snapshots.to_remove.iter().any(|file| snapshots.is_in_use(*file));
        audit::require(!removes_needed_file, "a snapshot that is in use is about to be removed")?;
        let spares_max = snapshots.current.as_ref().map_or(usize::MAX, |meta| self.spares_max(meta));
        audit::require(snapshots.spares.len() <= spares_max, "too many files are kept for reuse")?;
        let may_remove = self.is_ready() && snapshots.obsolete_ops.is_empty() && !snapshots.are_removals_paused;
        audit::require(!may_remove || snapshots.to_remove.is_empty(), "an obsolete file is not being removed")
    }

    // ---- Holding.

    /// Keeps the file of the valid snapshot `meta` until [`Journal::release_snapshot`].
    pub(crate) fn hold_snapshot(&mut self, meta: SnapshotMeta) {
        if !self.held_snapshots().any(|held| *held == meta) {
            self.snapshots.held.push(HeldSnapshot { meta, is_replaced: false });
        }
    }

    pub(crate) fn release_snapshot(&mut self, meta: &SnapshotMeta, out: &mut Vec<Output>) {
        let released = self.snapshots.held.extract_if(.., |held| held.meta == *meta).next();
        if released.is_some_and(|held| held.is_replaced) {
            self.snapshots.to_remove.push_back(file_of(meta));
            self.remove_obsolete_files(out);
        }
    }

    pub(crate) fn held_snapshots(&self) -> impl Iterator<Item = &SnapshotMeta> {
        self.snapshots.held.iter().map(|held| &held.meta)
    }

    /// The held snapshots whose release frees their disk space.
    pub(crate) fn replaced_snapshots(&self) -> impl Iterator<Item = &SnapshotMeta> {
        self.snapshots.held.iter().filter(|held| held.is_replaced).map(|held| &held.meta)
    }

    /// The disk space of all snapshots: the newest one, the one that is being written, and the replaced ones.
    pub(crate) fn snapshot_files_bytes(&self) -> u64 {
        let newest = self.snapshot().or(self.identity.stored.snapshot.as_ref());
        let snapshots = newest.into_iter().chain(self.partial_snapshot()).chain(self.replaced_snapshots());
        snapshots.map(|meta| BLOCK_BYTES as u64 + meta.length + meta.blocks() * FRAME_HEADER_BYTES as u64).sum()
    }

    // ---- Reading.

    /// Whether the block exists, and belongs to the valid snapshot or to a held one.
    pub(crate) fn has_block(&self, meta: &SnapshotMeta, number: u64) -> bool {
        self.snapshot().into_iter().chain(self.held_snapshots()).any(|stored| stored == meta) && number < meta.blocks()
    }

    /// Starts to read a block of the valid snapshot. Returns false if there is no such block, or if `reads_max` reads
    /// are in progress.
    pub fn read_block(&mut self, number: u64, reads_max: usize, out: &mut Vec<Output>) -> bool {
        self.snapshots.current.is_some_and(|meta| self.read_block_of(meta, number, reads_max, out))
    }

    /// Like [`Journal::read_block`], but the snapshot may also be a held one.
    pub(crate) fn read_block_of(
        &mut self,
        meta: SnapshotMeta,
        number: u64,
        reads_max: usize,
        out: &mut Vec<Output>,
    ) -> bool {
        if !self.has_block(&meta, number) {
            return false;
        }
        if self.snapshots.reads.len() >= reads_max {
            Output::emit_limit_reached(out, Limit::SnapshotReads);
            return false;
        }
        self.start_block_read(meta, number, out);
        true
    }

    /// Starts to read a block of the snapshot that is being written. All of its blocks must be durable.
    pub fn read_partial_block(&mut self, number: u64, out: &mut Vec<Output>) {
        let meta = *self.partial_snapshot().expect("a snapshot is being written");
        assert!(self.pending_blocks() == 0 && number < meta.blocks(), "only a durable block is read");
        self.start_block_read(meta, number, out);
    }

    fn start_block_read(&mut self, meta: SnapshotMeta, number: u64, out: &mut Vec<Output>) {
        let op = self.next_op();
        let offset = offset_of(&meta, number);
        let length = (FRAME_HEADER_BYTES + meta.bytes_of(number)) as u64;
        out.push(Output::Disk {
            op,
            action: DiskAction::Read { file: file_of(&meta), offset, length, from_device: false },
        });
        self.snapshots.reads.push((op, meta, number));
    }

    /// Takes the next finished block read: the snapshot, the block's number, and the result.
    pub fn take_block_read(&mut self) -> Option<(SnapshotMeta, u64, BlockRead)> {
        self.snapshots.finished_reads.pop_front()
    }
}

pub(super) fn file_of(meta: &SnapshotMeta) -> FileId {
    FileId::Snapshot(meta.index.0)
}

fn offset_of(meta: &SnapshotMeta, number: u64) -> u64 {
    BLOCK_BYTES as u64 + number * (FRAME_HEADER_BYTES as u64 + u64::from(meta.block))
}

/// Where a block lies in the file, with its header.
pub(super) fn extent_of(meta: &SnapshotMeta, number: u64) -> Range<u64> {
    let offset = offset_of(meta, number);
    offset..offset + (FRAME_HEADER_BYTES + meta.bytes_of(number)) as u64
}

/// Where consecutive blocks lie in the file.
pub(super) fn extent_of_all(meta: &SnapshotMeta, blocks: &Range<u64>) -> Range<u64> {
    offset_of(meta, blocks.start)..extent_of(meta, blocks.end - 1).end
}

/// Whether `bytes` are exactly these blocks, and are intact.
pub(super) fn are_intact_frames(meta: &SnapshotMeta, blocks: &Range<u64>, bytes: &Bytes) -> bool {
    let frames = bytes.chunks(FRAME_HEADER_BYTES + meta.block as usize).map(|frame| bytes.slice_ref(frame));
    frames.len() == blocks.clone().count()
        && blocks.clone().zip(frames).all(|(number, frame)| decode_frame(meta, number, &frame).is_some())
}

/// Adds the header that identifies a block.
fn encode_frame(meta: &SnapshotMeta, number: u64, data: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(FRAME_HEADER_BYTES + data.len());
    bytes.extend_from_slice(&[0; 4]);
    bytes.extend_from_slice(&(number as u32).to_le_bytes());
    bytes.extend_from_slice(&meta.index.0.to_le_bytes());
    bytes.extend_from_slice(data);
    let crc = crc32fast::hash(&bytes[4..]);
    bytes[..4].copy_from_slice(&crc.to_le_bytes());
    Bytes::from(bytes)
}

/// Whether `bytes` are a block with the right checksum.
pub(super) fn is_intact_frame(bytes: &[u8]) -> bool {
    bytes.len() > FRAME_HEADER_BYTES && bytes[..4] == crc32fast::hash(&bytes[4..]).to_le_bytes()
}

/// The content of a block, if the block is intact and has the expected number and index.
pub(super) fn decode_frame(meta: &SnapshotMeta, number: u64, bytes: &Bytes) -> Option<Bytes> {
    let is_intact = bytes.len() == FRAME_HEADER_BYTES + meta.bytes_of(number)
        && is_intact_frame(bytes)
        && bytes[4..8] == (number as u32).to_le_bytes()
        && bytes[8..16] == meta.index.0.to_le_bytes();
    is_intact.then(|| bytes.slice(FRAME_HEADER_BYTES..))
}

/// Reads a whole snapshot and passes each block to `replay`. Returns whether all blocks are valid and `replay` has
/// accepted them.
pub(super) fn read_snapshot(disk: &mut dyn ReadDisk, meta: &SnapshotMeta, replay: &mut dyn Replay) -> bool {
    let mut sum = 0;
    for number in 0..meta.blocks() {
        let length = FRAME_HEADER_BYTES + meta.bytes_of(number);
        let read: Result<Vec<u8>, DiskError> = disk.read(file_of(meta), offset_of(meta, number), length);
        let Some(block) = read.ok().and_then(|bytes| decode_frame(meta, number, &Bytes::from(bytes))) else {
            return false;
        };
        sum = checksum(sum, &block);
        if !replay.block(&block) {
            return false;
        }
    }
    sum == meta.checksum && replay.finish_snapshot(meta)
}

/// The owner of a snapshot file, and the metadata of its blocks up to the first corrupt one. If any blocks are missing,
/// the restored state will not match the metadata's hash.
pub(super) fn describe(
    disk: &mut dyn ReadDisk,
    file: FileId,
    bytes: u64,
) -> Option<((NodeId, DataDirectoryId), SnapshotMeta)> {
    let header = super::block::decode(MAGIC, &disk.read(file, 0, BLOCK_BYTES).ok()?);
    let DecodedBlock::Valid(Header { node, directory_id, index, hashes: (state_hash, log_hash), block }) = header
    else {
        return None;
    };
    let mut meta = SnapshotMeta { index, state_hash, log_hash, block, length: 0, checksum: 0 };
    let frame_bytes = FRAME_HEADER_BYTES + block.min(SNAPSHOT_BLOCK_MAX) as usize;
    for offset in (BLOCK_BYTES as u64..bytes).step_by(frame_bytes) {
        let read = disk.read(file, offset, frame_bytes.min((bytes - offset) as usize));
        let Some(frame) = read.ok().filter(|frame| is_intact_frame(frame)) else { break };
        meta.length += (frame.len() - FRAME_HEADER_BYTES) as u64;
        meta.checksum = checksum(meta.checksum, &frame[FRAME_HEADER_BYTES..]);
    }
    Some(((node, directory_id), meta))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_corrupted_after_three_read_errors_in_a_row_or_one_wrong_checksum() {
        let meta = SnapshotMeta { index: Index(1), state_hash: 0, log_hash: 0, block: 64, length: 128, checksum: 0 };
        let mut snapshots = Snapshots::default();
        let mut read = |number, result: &DiskResult| {
            snapshots.reads.push((OpId(1), meta, number));
            assert!(snapshots.complete_read(OpId(1), result));
            snapshots.finished_reads.pop_front().unwrap().2
        };
        let error = DiskResult::Failed(DiskError::Io);
        let first = DiskResult::Read(encode_frame(&meta, 0, &[7; 64]));
        for number in [0, 0, 1, 1] {
            assert_eq!(read(number, &error), BlockRead::Failed, "each block has its own count");
        }
        assert_eq!(read(0, &first), BlockRead::Done(Bytes::from_static(&[7; 64])));
        assert_eq!(read(0, &error), BlockRead::Failed, "a success resets the count");
        assert_eq!(read(1, &error), BlockRead::Corrupted);
        assert_eq!(read(0, &DiskResult::Read(Bytes::from_static(&[0; FRAME_HEADER_BYTES + 64]))), BlockRead::Corrupted);
    }
}
