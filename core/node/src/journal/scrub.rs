//! Scrubbing: looks for corruption in the files of a running node, and repairs them. The [node](crate::node) sets the
//! pace.
//!
//! A pass reads the identity, the snapshot, and the segments from the newest to the oldest. All reads bypass the page
//! cache. Each block of a new snapshot is read back too, so the log is never dropped for a snapshot that was not
//! stored.
//!
//! # Why it is safe
//! A running node has in memory everything that it has promised, and everything that it has accepted and not yet
//! executed. For an evicted batch it has only the digest, but that batch is chosen, so the node can fetch it from a
//! peer if it is unreadable. So a repair needs only steps that the journal may take at any time, and a crash during a
//! repair is an ordinary crash:
//! - The identity is updated without a change.
//! - A snapshot is replaced by a new one.
//! - The next segment, which is still empty, is created again.
//! - A segment is closed, and dropped once a snapshot covers it. A node that cannot execute that far first gets the
//!   missing batches or a snapshot from its peers.
//!
//! # Why intact files are left alone
//! Reads are not ordered with writes. So only bytes that never change are checked, and only if their file is still in
//! use when the read completes. A part counts as corrupt after [`ATTEMPTS`] bad reads in a row.

use super::{
    Journal, SnapshotMeta,
    block::{self, BLOCK_BYTES, DecodedBlock},
    identity::{self, StoredIdentity},
    manifest::SegmentEntry,
    record::{HEADER_BYTES, Header, RECORD_MAGIC, SLOT_BYTES, SLOT_MAGIC},
    segment::{SegmentHeader, TABLE_OFFSET, blank_slot, slot_offset},
    snapshot::{self, checksum},
};
use crate::{
    ids::{Index, OpId},
    interface::{DiskAction, DiskResult, FileId, NodeEvent, Output, ReadDisk},
    time::{Nanos, Time},
};
use alloc::{collections::BTreeSet, vec::Vec};
use bytes::Bytes;
use core::ops::Range;

/// The maximum size of one read in bytes, unless a single record or block is longer.
pub(crate) const SCRUB_BYTES: u64 = 256 << 10;
const SLOTS_PER_READ: u32 = 1024;
/// How many slots after the last sealed one are checked. After a crash, they show where the log ends.
const NEXT_SLOTS: u32 = 32;
/// How many reads in a row must fail or mismatch before a part of a file counts as corrupt.
const ATTEMPTS: u8 = 3;
/// After a snapshot could not be read back, the next one waits at least this long.
const SNAPSHOT_RETRY_INTERVAL: Nanos = Nanos::secs(1);

/// The state of the current scrubbing pass, and the corruption found so far.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Scrub {
    /// What the pass reads next; `None` between passes.
    part: Option<ScrubPart>,
    read: Option<OpId>,
    bad_reads: u8,
    reads_snapshots_back: bool,
    /// The reads of blocks that were just written, each with the number of its attempt.
    read_backs: Vec<(OpId, u8)>,
    pub(super) next_snapshot_at: Option<Time>,
    /// The files that are not repaired yet. At most one is a snapshot.
    corrupted: BTreeSet<FileId>,
    corrupted_count: u64,
}

impl Scrub {
    pub(super) fn forget_snapshots(&mut self) {
        self.corrupted.retain(|file| !matches!(file, FileId::Snapshot(_)));
    }
}

/// The part of a file that one read checks.
#[derive(Clone, PartialEq, Eq, Debug)]
enum ScrubPart {
    /// The identity file, with the generation that was durable when the read began.
    Identity(u64),
    /// Blocks from `first` on. `sum` is the checksum of the earlier ones.
    Snapshot {
        meta: SnapshotMeta,
        first: u64,
        sum: u64,
    },
    SegmentHeader(SegmentEntry),
    /// Slots from `first` on. `hash` covers the earlier ones.
    Slots {
        entry: SegmentEntry,
        first: u32,
        hash: u64,
    },
    /// The records whose `headers` were read from slots. The pass then continues with the slots from `next` on.
    Records {
        entry: SegmentEntry,
        headers: Vec<Header>,
        next: u32,
        hash: u64,
    },
}

impl ScrubPart {
    /// The file and the bytes to read.
    fn extent(&self) -> (FileId, Range<u64>) {
        match self {
            ScrubPart::Identity(_) => (FileId::Identity, 0..identity::FILE_BYTES),
            ScrubPart::Snapshot { meta, first, .. } => {
                (snapshot::file_of(meta), snapshot::extent_of_all(meta, &blocks_from(meta, *first)))
            }
            ScrubPart::SegmentHeader(entry) => (entry.file(), 0..TABLE_OFFSET),
            ScrubPart::Slots { entry, first, .. } => {
                (entry.file(), slot_offset(*first)..slot_offset(slots_end(entry).min(first + SLOTS_PER_READ)))
            }
            ScrubPart::Records { entry, headers, .. } => {
                let start = headers[0].offset;
                let fitting = headers.iter().take_while(|header| header.end() <= start + SCRUB_BYTES);
                (entry.file(), start..fitting.last().unwrap_or(&headers[0]).end())
            }
        }
    }

    /// The next part of a segment: the records of `headers`, or else the slots from `next` on.
    fn of_segment(entry: SegmentEntry, headers: Vec<Header>, next: u32, hash: u64) -> Option<ScrubPart> {
        if headers.is_empty() {
            return (next < slots_end(&entry)).then_some(ScrubPart::Slots { entry, first: next, hash });
        }
        Some(ScrubPart::Records { entry, headers, next, hash })
    }
}

fn blocks_from(meta: &SnapshotMeta, first: u64) -> Range<u64> {
    first..meta.blocks().min(first + (SCRUB_BYTES / u64::from(meta.block)).max(1))
}

fn slots_end(entry: &SegmentEntry) -> u32 {
    if entry.is_closed { entry.records } else { entry.capacity.min(entry.records + NEXT_SLOTS) }
}

struct Mismatch;

fn require(matches: bool) -> Result<(), Mismatch> {
    if matches { Ok(()) } else { Err(Mismatch) }
}

impl Journal {
    pub(crate) fn enable_snapshot_read_back(&mut self) {
        self.scrub.reads_snapshots_back = true;
    }

    pub(crate) fn begin_scrub(&mut self) {
        self.scrub.part = Some(ScrubPart::Identity(0));
    }

    pub(crate) fn is_scrubbing(&self) -> bool {
        self.scrub.part.is_some()
    }

    /// Starts the next read of the pass, if it can start now. Returns the operation and its length in bytes.
    pub(crate) fn scrub(&mut self, out: &mut Vec<Output>) -> Option<(OpId, u64)> {
        if self.scrub.read.is_some() || self.is_blocked() {
            return None;
        }
        let generation = self.settled_generation();
        if let ScrubPart::Identity(expected) = self.scrub.part.as_mut()? {
            *expected = generation?;
        }
        let part = self.scrub.part.as_ref()?;
        let (file, extent) = part.extent();
        if !self.is_current(part) {
            self.scrub.part = self.file_after(file);
            self.scrub.bad_reads = 0;
            return None;
        }
        self.scrub.read = Some(self.read_device(file, &extent, out));
        self.scrub.read.zip(Some(extent.end - extent.start))
    }

    fn read_device(&mut self, file: FileId, extent: &Range<u64>, out: &mut Vec<Output>) -> OpId {
        let op = self.next_op();
        let offset = extent.start;
        let length = extent.end - extent.start;
        out.push(Output::Disk { op, action: DiskAction::Read { file, offset, length, from_device: true } });
        op
    }

    /// The generation that all slots of the identity must have. `None` during an update.
    fn settled_generation(&self) -> Option<u64> {
        (self.identity.waiting_since().is_none() && !self.identity.wants_update())
            .then_some(self.identity.stored.generation)
    }

    /// Whether the file of `part` is still in use, or still prepared as the next segment.
    fn is_current(&self, part: &ScrubPart) -> bool {
        match part {
            ScrubPart::SegmentHeader(entry) | ScrubPart::Slots { entry, .. } | ScrubPart::Records { entry, .. } => self
                .manifest_entry_of(entry.number)
                .or(self.next_segment.as_ref())
                .is_some_and(|current| current.id == entry.id),
            ScrubPart::Identity(_) | ScrubPart::Snapshot { .. } => self.is_in_use(part.extent().0),
        }
    }

    fn is_in_use(&self, file: FileId) -> bool {
        match file {
            FileId::Identity => true,
            FileId::Snapshot(_) => self.snapshot().map(snapshot::file_of) == Some(file),
            FileId::Segment(number) => self.manifest_entry_of(number).is_some(),
        }
    }

    fn manifest_entry_of(&self, number: u64) -> Option<&SegmentEntry> {
        self.manifest.get(self.manifest.binary_search_by_key(&number, |entry| entry.number).ok()?)
    }

    /// The first part of the next file of a pass.
    fn file_after(&self, file: FileId) -> Option<ScrubPart> {
        let end = match (file, self.snapshot()) {
            (FileId::Identity, Some(&meta)) if meta.blocks() > 0 => {
                return Some(ScrubPart::Snapshot { meta, first: 0, sum: 0 });
            }
            (FileId::Segment(number), _) => self.manifest.partition_point(|entry| entry.number < number),
            _ if self.next_segment.is_some() => return self.next_segment.map(ScrubPart::SegmentHeader),
            _ => self.manifest.len(),
        };
        self.manifest[..end].last().copied().map(ScrubPart::SegmentHeader)
    }

    /// Handles a completed disk operation. Returns false if it is not an operation of the scrubber, so that the rest of
    /// the journal must handle it.
    pub(super) fn complete_scrub(&mut self, now: Time, op: OpId, result: &DiskResult, out: &mut Vec<Output>) -> bool {
        if self.scrub.read.take_if(|read| *read == op).is_none() {
            return self.scrub.reads_snapshots_back && self.read_back(now, op, result, out);
        }
        let part = self.scrub.part.as_ref().expect("a read belongs to a pass");
        let (file, extent) = part.extent();
        if !self.is_current(part)
            || matches!(part, ScrubPart::Identity(expected) if self.settled_generation() != Some(*expected))
        {
            return true;
        }
        let check_result = match result {
            DiskResult::Read(bytes) if bytes.len() as u64 == extent.end - extent.start => self.check(part, bytes),
            _ => Err(Mismatch),
        };
        let next_part = match check_result {
            Ok(next_part) => {
                self.scrub.corrupted.retain(|corrupted| file != FileId::Identity || *corrupted != file);
                next_part
            }
            Err(Mismatch) if self.scrub.bad_reads + 1 < ATTEMPTS => {
                self.scrub.bad_reads += 1;
                return true;
            }
            Err(Mismatch) => {
                // The identity is repaired in place, so only another read shows whether the repair has worked.
                let is_read_again = file == FileId::Identity && !self.scrub.corrupted.contains(&file);
                self.repair(now, file, out);
                is_read_again.then_some(ScrubPart::Identity(0))
            }
        };
        self.scrub.part = next_part.or_else(|| self.file_after(file));
        self.scrub.bad_reads = 0;
        true
    }

    /// Checks the bytes of a part. Returns the next part of the same file.
    fn check(&self, part: &ScrubPart, bytes: &Bytes) -> Result<Option<ScrubPart>, Mismatch> {
        let directory_id = self.identity().directory_id;
        let start = part.extent().1.start;
        let slice = |extent: Range<u64>| bytes.slice((extent.start - start) as usize..(extent.end - start) as usize);
        let has_equal_blocks = || bytes.chunks(BLOCK_BYTES).all(|copy| bytes.starts_with(copy));
        match *part {
            ScrubPart::Identity(generation) => {
                let DecodedBlock::Valid(stored) =
                    block::decode::<StoredIdentity>(identity::MAGIC, &bytes[..BLOCK_BYTES])
                else {
                    return Err(Mismatch);
                };
                require(
                    (stored.generation, stored.identity.directory_id) == (generation, directory_id)
                        && has_equal_blocks(),
                )?;
                Ok(None)
            }
            ScrubPart::Snapshot { meta, first, mut sum } => {
                let blocks = blocks_from(&meta, first);
                for number in blocks.clone() {
                    let block = snapshot::decode_frame(&meta, number, &slice(snapshot::extent_of(&meta, number)));
                    sum = checksum(sum, &block.ok_or(Mismatch)?);
                }
                require(blocks.end < meta.blocks() || sum == meta.checksum)?;
                Ok((blocks.end < meta.blocks()).then_some(ScrubPart::Snapshot { meta, first: blocks.end, sum }))
            }
            ScrubPart::SegmentHeader(entry) => {
                let DecodedBlock::Valid(header) = SegmentHeader::decode(&bytes[..BLOCK_BYTES]) else {
                    return Err(Mismatch);
                };
                require(
                    (header.directory_id, header.entry.number, header.entry.id)
                        == (directory_id, entry.number, entry.id),
                )?;
                require(has_equal_blocks() && (entry.records > 0 || entry.hash == header.entry.hash))?;
                Ok(ScrubPart::of_segment(entry, Vec::new(), 0, header.entry.hash))
            }
            ScrubPart::Slots { entry, first, hash } => self.check_slots(entry, first, hash, bytes),
            ScrubPart::Records { entry, ref headers, next, hash } => {
                let (read, rest) =
                    headers.split_at(headers.partition_point(|header| header.end() <= start + bytes.len() as u64));
                for header in read {
                    let record = slice(header.offset..header.end());
                    require(Header::decode(RECORD_MAGIC, &record) == Some(*header))?;
                    require(header.matches_payload(&record[HEADER_BYTES..][..header.length as usize]))?;
                }
                Ok(ScrubPart::of_segment(entry, rest.to_vec(), next, hash))
            }
        }
    }

    /// The segments in which a copy of the segment header or a sealed slot is corrupt, for a journal that has just been
    /// opened. Recovery does not report such corruption as long as the other copy is intact.
    pub fn segments_with_corrupted_copies(&self, disk: &mut dyn ReadDisk) -> Vec<FileId> {
        let mut check = |entry: &SegmentEntry| {
            // The recovered tail may have no slots yet.
            let sealed = self.identity.stored.segments.iter().find(|sealed| sealed.number == entry.number);
            let mut rest = Some(ScrubPart::SegmentHeader(SegmentEntry { is_closed: true, ..*sealed.unwrap_or(entry) }));
            while let Some(part) = rest {
                let (file, Range { start, end }) = part.extent();
                let bytes = disk.read(file, start, (end - start) as usize).map_err(|_| Mismatch)?;
                require(bytes.len() as u64 == end - start)?;
                rest = match self.check(&part, &bytes.into())? {
                    Some(ScrubPart::Records { entry, next, hash, .. }) => {
                        ScrubPart::of_segment(entry, Vec::new(), next, hash)
                    }
                    rest => rest,
                };
            }
            Ok::<(), Mismatch>(())
        };
        self.manifest.iter().filter(|entry| check(entry).is_err()).map(SegmentEntry::file).collect()
    }

    fn check_slots(
        &self,
        entry: SegmentEntry,
        first: u32,
        mut hash: u64,
        bytes: &[u8],
    ) -> Result<Option<ScrubPart>, Mismatch> {
        let directory_id = self.identity().directory_id;
        let mut headers = Vec::<Header>::new();
        for (ordinal, slot) in (first..).zip(bytes.chunks(SLOT_BYTES)) {
            let is_sealed = ordinal < entry.records;
            if !is_sealed && slot == blank_slot(directory_id, &entry, ordinal) {
                continue;
            }
            let header = Header::decode(SLOT_MAGIC, slot).ok_or(Mismatch)?;
            require((header.tag, header.segment, header.ordinal) == (entry.tag(directory_id), entry.number, ordinal))?;
            if is_sealed {
                require(header.end() <= entry.size && headers.last().is_none_or(|last| last.end() <= header.offset))?;
                hash = header.chain(hash);
                headers.push(header);
            }
        }
        let next = first + (bytes.len() / SLOT_BYTES) as u32;
        require(next < entry.records || hash == entry.hash)?;
        Ok(ScrubPart::of_segment(entry, headers, next, hash))
    }

    /// Starts a read after the write of a snapshot's blocks has completed, or checks the result of that read. Returns
    /// false if `op` is neither that write nor that read.
    fn read_back(&mut self, now: Time, op: OpId, result: &DiskResult, out: &mut Vec<Output>) -> bool {
        let attempts = self.scrub.read_backs.extract_if(.., |(read, _)| *read == op).next().map_or(0, |read| read.1);
        let builder = self.snapshots.builder.as_ref().filter(|builder| builder.op == Some(op));
        let written = builder.and_then(|builder| Some((builder.meta(), builder.writing.clone()?.0)));
        if attempts == 0 && (written.is_none() || *result != DiskResult::Done) {
            return false;
        }
        self.snapshots.complete_op(op);
        if let Some((meta, blocks)) = written
            && !matches!(result, DiskResult::Read(bytes) if snapshot::are_intact_frames(&meta, &blocks, bytes))
        {
            if attempts < ATTEMPTS {
                let read = self.read_device(snapshot::file_of(&meta), &snapshot::extent_of_all(&meta, &blocks), out);
                self.scrub.read_backs.push((read, attempts + 1));
                self.snapshots.builder.as_mut().expect("checked above").op = Some(read);
            } else {
                self.record_corruption(snapshot::file_of(&meta), out);
                self.abandon_snapshot(out);
                self.snapshots.has_snapshot_failed = true;
                self.scrub.next_snapshot_at = Some(now + SNAPSHOT_RETRY_INTERVAL);
            }
        }
        self.start_ready_operations(now, out);
        true
    }

    // ---- Repairs.

    /// Begins to replace a file that is corrupt or missing. [`Journal::advance_repairs`] does the rest.
    pub(crate) fn repair(&mut self, now: Time, file: FileId, out: &mut Vec<Output>) {
        self.snapshots.reusable.retain(|number| FileId::Segment(*number) != file);
        self.snapshots.spares.retain(|number| FileId::Segment(*number) != file);
        if self.next_segment.take_if(|next| next.file() == file).is_some() {
            self.scrub.corrupted_count += 1;
            out.push(Output::Event(NodeEvent::Corrupted { file }));
            self.start_ready_operations(now, out);
        }
        if !self.is_in_use(file) {
            return;
        }
        self.record_corruption(file, out);
        match file {
            FileId::Identity => _ = self.identity.record_change(),
            FileId::Snapshot(_) => self.snapshots.current = None,
            FileId::Segment(_) if self.manifest.last().is_some_and(|last| last.file() == file) => {
                self.close_segment(now, out)
            }
            FileId::Segment(_) => {}
        }
    }

    fn record_corruption(&mut self, file: FileId, out: &mut Vec<Output>) {
        if let FileId::Snapshot(_) = file {
            self.scrub.forget_snapshots();
        }
        if self.scrub.corrupted.insert(file) {
            self.scrub.corrupted_count += 1;
            out.push(Output::Event(NodeEvent::Corrupted { file }));
        }
    }

    /// Forgets the corrupt segments that have been dropped. Returns the index that a snapshot must cover to repair as
    /// many files as is possible with the state at `applied`.
    #[inline]
    pub(crate) fn advance_repairs(&mut self, now: Time, applied: Index) -> Option<Index> {
        self.scrub.next_snapshot_at.take_if(|at| *at <= now);
        self.scrub.corrupted.first()?;
        let oldest = self.manifest.first()?.number;
        let newest = self.manifest.last()?.number;
        self.scrub.corrupted.retain(|file| !matches!(file, FileId::Segment(number) if *number < oldest));
        let needed_index = |file: &FileId| match *file {
            FileId::Snapshot(index) => Some(applied.min(Index(index))),
            FileId::Segment(number) if number < newest => {
                let lost = self.first_lost_tail().filter(|lost| lost.segment <= number);
                Some(self.manifest_entry_of(number)?.highest_index.max(lost.map_or(Index(1), |lost| lost.through)))
            }
            FileId::Identity | FileId::Segment(_) => None,
        };
        self.scrub.corrupted.iter().filter_map(needed_index).filter(|index| *index <= applied).max()
    }

    /// How many corrupt files were found since the node started, and the files that are not repaired yet.
    pub(crate) fn corruption_status(&self) -> (u64, &BTreeSet<FileId>) {
        (self.scrub.corrupted_count, &self.scrub.corrupted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_snapshot_takes_several_reads_of_at_least_one_block() {
        let first_read = |block: u64, length| {
            let meta =
                SnapshotMeta { index: Index(1), state_hash: 0, log_hash: 0, block: block as u32, length, checksum: 0 };
            (blocks_from(&meta, 0), meta.blocks())
        };
        assert_eq!(first_read(SCRUB_BYTES / 4, SCRUB_BYTES), (0..4, 4));
        assert_eq!(first_read(SCRUB_BYTES / 4, SCRUB_BYTES + 1), (0..4, 5));
        assert_eq!(first_read(SCRUB_BYTES + 1, 2 * SCRUB_BYTES), (0..1, 2));
    }
}
