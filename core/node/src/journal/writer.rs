//! The journal's writer: group commits, id slots, the switch to the next segment, and the writes at start-up.
//!
//! A *round* is one group commit. The *id slot* of a record is a second copy of its header, written in a later round.
//! Writing the slots *seals* their records. The *identity* is the file that names the newest segment. The
//! [parent module](super) explains the design.

use super::{
    Journal,
    manifest::{self, LostTail, SegmentEntry},
    parity::{Trailer, trailer_bytes},
    record::{ALIGN, HEADER_BYTES, Header, RECORD_MAGIC, Record, RecordKind, SLOT_BYTES, SLOT_MAGIC, footprint},
    recovery::Tail,
    segment::{SegmentHeader, data_offset, segment_size_for, slot_offset},
};
use crate::{
    ids::{Digest, Index, OpId, View},
    interface::{DiskAction, FileId, LastRound, NodeEvent, Output},
    journal::Seal,
    service::hash_words,
    time::Time,
};
use alloc::vec::Vec;
use bytes::Bytes;

/// Payloads of at least this many bytes are written from their own buffer; smaller ones are copied into a common one.
const ZERO_COPY_BYTES_MIN: usize = 4096;
/// Once this many id slots are unwritten, the next round (group commit) writes them. They fill four disk blocks.
const PENDING_SLOTS_MAX: usize = 128;

/// The state of the journal's segments.
///
/// ```text
/// Unstarted -> Syncing -> UpdatingIdentity -> Running -> Closed
/// Running -> Rolling -> UpdatingIdentity -> Running
/// ```
/// If there is no segment to append to at startup, the journal passes through `Rolling` before `Running`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WriterStage {
    /// The disk has been read, and nothing is written yet.
    Unstarted,
    /// The data that a crash may have left in the page cache is being written again.
    Syncing,
    /// Records wait until the identity's change with this number is durable.
    UpdatingIdentity { change: u64 },
    /// Records are written as they arrive, in rounds (group commits).
    Running,
    /// The segment is full. Its last round is being sealed, and the next segment is needed.
    Rolling { since: Time },
    /// The node is shutting down, and the manifest records the end of the log.
    Closed,
}

/// Where the next record goes in the newest segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Cursor {
    pub(super) ordinal: u32,
    pub(super) offset: u64,
}

/// A segment file that is being created.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct SegmentCreation {
    pub(super) op: OpId,
    pub(super) since: Time,
    segment: SegmentEntry,
    /// The number of the obsolete segment whose file is reused.
    pub(super) old: Option<u64>,
}

/// A group commit in progress: one write to the current segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct GroupCommit {
    pub(super) op: OpId,
    pub(super) since: Time,
    pub(super) file: FileId,
    /// Number of appended records that become durable with this write.
    records: u64,
    /// The total number of sealed records once this write has completed, including those sealed earlier.
    sealed_records: u64,
    pub(super) bytes: usize,
    /// The bytes of snapshots that the disk was writing or reading when this write began.
    pub(super) snapshot_bytes_ahead: u64,
    /// The headers of the records in this write, to be written as slots later.
    headers: Vec<Header>,
    /// The headers of the records that this write seals.
    slots: Vec<Header>,
}

/// One disk write under construction. Small chunks share a buffer, large payloads are written from their own buffers.
struct WriteBuilder {
    buffer: Vec<u8>,
    /// Each chunk, with the file offset at which it is written.
    chunks: Vec<(u64, Chunk)>,
}

enum Chunk {
    Buffered { from: usize, to: usize },
    ZeroCopy(Bytes),
}

impl SegmentCreation {
    pub(super) fn file(&self) -> FileId {
        self.segment.file()
    }
}

impl Cursor {
    fn start_of(segment: &SegmentEntry) -> Self {
        Self { ordinal: 0, offset: data_offset(segment.capacity) }
    }

    fn has_capacity(self, segment: &SegmentEntry, record_count: u64, bytes: u64) -> bool {
        u64::from(self.ordinal) + record_count <= u64::from(segment.capacity) && self.offset + bytes <= segment.size
    }

    /// Whether half of the slots or half of the data area is used. Then it is time to create the next segment.
    fn is_past_half(self, segment: &SegmentEntry) -> bool {
        self.ordinal >= segment.capacity / 2 || self.offset >= segment.size / 2 + data_offset(segment.capacity) / 2
    }
}

impl Tail {
    /// The writes that make the tail durable and sealed, in reverse order. Each needs a sync of its own, because a slot
    /// must never be durable before its record.
    pub(super) fn writes(self) -> Vec<DiskAction> {
        let (headers, records): (Vec<Header>, Vec<Record>) = self.unsynced.into_iter().unzip();
        let mut slots = WriteBuilder::with_capacity_for(self.unsealed.len(), &[], None);
        self.unsealed.chunk_by(|header, next| header.ordinal + 1 == next.ordinal).for_each(|run| slots.add_slots(run));
        let mut bodies = WriteBuilder::with_capacity_for(0, &records, None);
        headers.chunks(1).zip(records.chunks(1)).for_each(|(header, record)| bodies.add_records(header, record));
        let writes = [(slots, self.unsealed.first()), (bodies, headers.first())];
        writes.into_iter().filter_map(|(chunks, first)| Some(chunks.write(FileId::Segment(first?.segment)))).collect()
    }
}

impl Journal {
    /// Starts every disk operation that is ready, except rounds, which wait for the end of the driver's loop iteration.
    pub(super) fn start_ready_operations(&mut self, now: Time, out: &mut Vec<Output>) {
        if self.stage == WriterStage::Unstarted && self.last_round != LastRound::default() {
            Output::emit_event(out, NodeEvent::LastRoundDamaged(self.last_round));
        }
        match self.stage {
            WriterStage::Unstarted if self.opening_writes.is_empty() => {
                self.stage = WriterStage::Rolling { since: now }
            }
            WriterStage::Unstarted | WriterStage::Syncing if self.round.is_none() => self.sync_recovered(now, out),
            WriterStage::UpdatingIdentity { change } if self.identity.is_durable(change) => {
                self.is_ready = self.cursor.is_some();
                self.stage = if self.is_ready { WriterStage::Running } else { WriterStage::Rolling { since: now } };
            }
            _ => {}
        }
        if self.stage == WriterStage::Running {
            if self.next_segment.is_none() && (self.wants_new_segment || self.cursor().is_past_half(self.segment())) {
                self.create_next_segment(now, 0, out);
            } else if self.wants_new_segment {
                self.stage = WriterStage::Rolling { since: now };
            }
        }
        if let WriterStage::Rolling { .. } = self.stage {
            self.roll_segment(now, out);
        }
        self.proceed_with_snapshot(now, out);
        if self.may_write_identity() && self.identity.wants_update() {
            self.identity.stored.segments = manifest::listed_segments(&self.manifest).to_vec();
            let op = self.next_op();
            self.identity.start(now, op, out);
        }
    }

    /// Whether the identity may be written. Its manifest includes the recovered tail, which must be durable first.
    pub(super) fn may_write_identity(&self) -> bool {
        !matches!(self.stage, WriterStage::Unstarted | WriterStage::Syncing)
    }

    pub(super) fn segment(&self) -> &SegmentEntry {
        self.manifest.last().expect("a running journal has a segment")
    }

    fn segment_mut(&mut self) -> &mut SegmentEntry {
        self.manifest.last_mut().expect("a running journal has a segment")
    }

    fn cursor(&self) -> Cursor {
        self.cursor.expect("a running journal appends to its segment")
    }

    /// Starts the next write of the opening, or the update of the identity if no write is left.
    fn sync_recovered(&mut self, now: Time, out: &mut Vec<Output>) {
        let Some(action) = self.opening_writes.pop() else {
            return self.stage = WriterStage::UpdatingIdentity { change: self.identity.record_change() };
        };
        let op = self.next_op();
        let file = action.file();
        let headers = Vec::new();
        let slots = Vec::new();
        out.push(Output::Disk { op, action });
        self.round = Some(GroupCommit {
            op,
            since: now,
            file,
            records: 0,
            sealed_records: 0,
            bytes: 0,
            snapshot_bytes_ahead: 0,
            headers,
            slots,
        });
        self.stage = WriterStage::Syncing;
    }

    /// Moves on to a new segment as soon as its file exists, so that a snapshot can replace the current one.
    pub fn close_segment(&mut self, now: Time, out: &mut Vec<Output>) {
        self.wants_new_segment = true;
        self.start_ready_operations(now, out);
    }

    /// Records the tail as lost, because a record that recovery dropped as torn turns out to have been acknowledged. As
    /// after any lost tail, later records go to a new segment. Returns false, and does nothing, if the writer is not in
    /// the stage `Running`.
    pub(crate) fn mark_tail_lost(&mut self, now: Time, out: &mut Vec<Output>) -> bool {
        if self.stage != WriterStage::Running {
            return false;
        }
        self.identity.stored.lost_tail = Some(LostTail { segment: self.segment().number, through: Index::MAX });
        self.identity.record_change();
        self.stage = WriterStage::Rolling { since: now };
        self.start_ready_operations(now, out);
        true
    }

    /// Records the end of the log, if the journal is idle and all records are sealed. No record is written afterwards.
    /// Returns false while the node should wait for that update.
    pub fn close(&mut self, now: Time, out: &mut Vec<Output>) -> bool {
        if self.stage == WriterStage::Running && self.round.is_none() && self.unsealed.is_empty() {
            self.stage = WriterStage::Closed;
            self.segment_mut().is_closed = true;
            self.identity.record_change();
            self.start_ready_operations(now, out);
        }
        self.identity.waiting_since().is_none()
    }

    /// Creates the next segment, large enough for a record of `bytes` bytes, unless the creation has to wait.
    fn create_next_segment(&mut self, now: Time, bytes: u64, out: &mut Vec<Output>) {
        if self.creation.is_some() || !self.may_create_files() || self.snapshots.is_log_held {
            return;
        }
        let mut earlier = manifest::listed_segments(&self.manifest).to_vec();
        let segment = SegmentEntry {
            number: earlier.pop().map_or(1, |current| current.number + 1),
            created: self.identity.durable.generation,
            id: hash_words([self.seed, self.identity.durable.generation, self.last_op]),
            capacity: self.options.segment_records,
            size: segment_size_for(&self.options, bytes),
            ..SegmentEntry::default()
        };
        let old = if self.has_standard_size(&segment) { self.snapshots.spares.pop_front() } else { None };
        let op = self.next_op();
        let identity = self.identity();
        let header =
            SegmentHeader { node: identity.node, directory_id: identity.directory_id, entry: segment, earlier };
        out.push(Output::Disk { op, action: header.create(old) });
        self.next_segment = None;
        self.creation = Some(SegmentCreation { op, since: now, segment, old });
    }

    /// Whether a segment has the standard size, so that its file can be reused.
    fn has_standard_size(&self, segment: &SegmentEntry) -> bool {
        segment.size == segment_size_for(&self.options, 0)
    }

    /// Handles the completed creation of a segment file.
    pub(super) fn complete_creation(&mut self) {
        self.next_segment = self.creation.take().map(|creation| creation.segment);
        self.clear_disk_full();
    }

    /// Continues the switch to the next segment: seals the current one, and creates the next one. An existing next
    /// segment is used if it can hold the first staged record (the oldest one that waits for a round).
    fn roll_segment(&mut self, now: Time, out: &mut Vec<Output>) {
        let start = data_offset(self.options.segment_records);
        let bytes = self.staged.first().map_or(0, |record| self.round_bytes(start, record.footprint()));
        let next = self.next_segment.filter(|next| Cursor::start_of(next).has_capacity(next, 1, bytes));
        if next.is_none() {
            self.create_next_segment(now, bytes, out);
        }
        if self.round.is_none() && !self.unsealed.is_empty() {
            self.write_group_commit(now, 0, out);
        }
        let Some(next) = next.filter(|_| self.round.is_none()) else { return };
        if self.cursor.is_some() {
            self.segment_mut().is_closed = true;
            if self.has_standard_size(self.segment()) && !self.wants_new_segment {
                self.snapshots.reusable.push_back(self.segment().number);
            }
        }
        let highest_index = self.manifest.last().map_or(Index::ZERO, |entry| entry.highest_index);
        self.manifest.push(SegmentEntry { highest_index, ..next });
        self.cursor = Some(Cursor::start_of(&next));
        self.next_segment = None;
        self.wants_new_segment = false;
        self.stage = WriterStage::UpdatingIdentity { change: self.identity.record_change() };
    }

    /// Whether rounds end with a trailer. With eager seals, every acknowledged record has a slot instead.
    fn writes_trailers(&self) -> bool {
        self.options.has_parity && self.options.seal == Seal::Lazy
    }

    /// The size in bytes of a round at the offset `start`, including its trailer.
    fn round_bytes(&self, start: u64, record_bytes: u64) -> u64 {
        record_bytes + if self.writes_trailers() { trailer_bytes(&(start..start + record_bytes)) } else { 0 }
    }

    /// Whether [`Journal::flush`] would start a round. Commit index records alone do not cause a round.
    pub(super) fn wants_group_commit(&self) -> bool {
        let must_seal_now = self.options.seal == Seal::Eager && !self.unsealed.is_empty();
        let has_urgent_work = self.last_urgent > self.submitted || must_seal_now;
        has_urgent_work
            && self.stage == WriterStage::Running
            && self.round.is_none()
            && !self.awaits_feature_level_change()
    }

    /// Starts a round with as many records as fit into the segment, or switches to the next segment if no record fits.
    pub(super) fn begin_group_commit(&mut self, now: Time, out: &mut Vec<Output>) {
        let mut fitting_count = 0;
        let mut bytes = 0;
        for record in &self.staged {
            bytes += record.footprint();
            let round_bytes = self.round_bytes(self.cursor().offset, bytes);
            if !self.cursor().has_capacity(self.segment(), fitting_count as u64 + 1, round_bytes) {
                break;
            }
            fitting_count += 1;
        }
        if fitting_count == 0 && !self.staged.is_empty() {
            self.stage = WriterStage::Rolling { since: now };
            self.start_ready_operations(now, out);
        } else {
            self.write_group_commit(now, fitting_count, out);
        }
    }

    /// Writes the first `count` staged records, and the unwritten slots of earlier rounds if they are due.
    fn write_group_commit(&mut self, now: Time, count: usize, out: &mut Vec<Output>) {
        assert!(self.round.is_none(), "one round at a time");
        let mut staged = core::mem::take(&mut self.staged);
        let round_records = &staged[..count];
        let headers = self.assign_positions(round_records);
        let slots = if count == 0 || self.wants_seal(now) { core::mem::take(&mut self.unsealed) } else { Vec::new() };
        let sealed_records = if self.unsealed.is_empty() { self.synced } else { self.sealed };
        let trailer = Trailer::of(&headers).filter(|_| self.writes_trailers());
        let mut chunks = WriteBuilder::with_capacity_for(slots.len(), round_records, trailer.as_ref());
        chunks.add_slots(&slots);
        chunks.add_records(&headers, round_records);
        if let Some(trailer) = trailer {
            chunks.add_trailer(&trailer);
            self.cursor = Some(Cursor { offset: trailer.end(), ..self.cursor() });
        }
        let bytes = round_records.iter().map(|record| record.footprint() as usize).sum();
        staged.drain(..count);
        self.staged = staged;
        self.staged_bytes -= bytes;
        self.submitted += count as u64;
        let op = self.next_op();
        let file = self.segment().file();
        out.push(Output::Disk { op, action: chunks.write(file) });
        let records = count as u64;
        let snapshot_bytes_ahead = self.snapshots.bytes_in_progress();
        self.round = Some(GroupCommit {
            op,
            since: now,
            file,
            records,
            sealed_records,
            bytes,
            snapshot_bytes_ahead,
            headers,
            slots,
        });
        self.deferred_since = None;
    }

    /// Whether a round that starts now also writes the unwritten slots. It always does if no [`super::Ticket`]
    /// depends on the round, because then the slower write delays nobody.
    fn wants_seal(&self, now: Time) -> bool {
        let has_no_waiter = self.last_urgent <= self.submitted;
        let is_seal_due = self.unsealed_since + self.options.seal_delay_under_load() <= now
            || self.unsealed.len() >= PENDING_SLOTS_MAX;
        has_no_waiter || is_seal_due || self.options.seal == Seal::Eager
    }

    /// Assigns the next positions in the current segment to `records`, and returns their headers.
    fn assign_positions(&mut self, records: &[Record]) -> Vec<Header> {
        let identity = &self.identity.stored.identity;
        let Cursor { ordinal, offset } = self.cursor();
        let mut next = Header {
            tag: self.segment().tag(identity.directory_id),
            segment: self.segment().number,
            offset,
            ordinal,
            round_first: ordinal,
            generation: self.identity.durable.generation,
            length: 0,
            promised: identity.promised,
            kind: RecordKind::CommitIndex,
            view: View::ZERO,
            index: Index::ZERO,
            digest: Digest(0),
            state: None,
        };
        let mut headers = Vec::with_capacity(records.len());
        for record in records {
            let header = next.describe(record);
            headers.push(header);
            next.ordinal = header.ordinal + 1;
            next.offset = header.end();
        }
        self.cursor = Some(Cursor { ordinal: next.ordinal, offset: next.offset });
        headers
    }

    /// Handles the completion of a round: its records are durable.
    pub(super) fn complete_group_commit(&mut self, now: Time) {
        let round = self.round.take().expect("a round is under way");
        self.last_sync_duration = now.since(round.since);
        self.record_write_time(round.bytes as u64, self.last_sync_duration);
        self.sealed = round.sealed_records;
        self.synced += round.records;
        round.slots.iter().for_each(|header| self.segment_mut().push(header));
        round.headers.iter().for_each(|header| self.locations.record(header));
        if self.unsealed.is_empty() {
            self.unsealed_since = now;
            self.unsealed_bytes = 0;
            self.unsealed = round.headers;
        } else {
            self.unsealed.extend(round.headers);
        }
        self.unsealed_bytes += round.bytes;
        if !self.unsealed.is_empty() || !self.staged.is_empty() {
            self.deferred_since = Some(now);
        }
    }

    /// Bytes of the records in the current round.
    pub(super) fn group_commit_bytes(&self) -> usize {
        self.round.as_ref().map_or(0, |round| round.bytes)
    }

    /// The highest index in the current group commit; zero if there is none.
    pub fn last_index_in_group_commit(&self) -> Index {
        self.round.iter().flat_map(|round| &round.headers).map(|header| header.index).max().unwrap_or(Index::ZERO)
    }

    /// A new operation id.
    pub(super) fn next_op(&mut self) -> OpId {
        self.last_op += 1;
        OpId(self.last_op)
    }
}

impl WriteBuilder {
    fn with_capacity_for(slots: usize, records: &[Record], trailer: Option<&Trailer>) -> Self {
        let copied_bytes = |length| if length < ZERO_COPY_BYTES_MIN { length } else { 0 };
        let payload = |record: &Record| record.payload().map_or(0, |payload| copied_bytes(payload.len()));
        let record_bytes: usize = records.iter().map(|record| HEADER_BYTES + payload(record) + ALIGN as usize).sum();
        let trailer_bytes = trailer.map_or(0, |trailer| trailer_bytes(&trailer.round) as usize);
        Self { buffer: Vec::with_capacity(slots * SLOT_BYTES + record_bytes + trailer_bytes), chunks: Vec::new() }
    }

    /// Adds the slots of consecutive records.
    fn add_slots(&mut self, headers: &[Header]) {
        let Some(first) = headers.first() else { return };
        let from = self.buffer.len();
        for header in headers {
            header.encode(SLOT_MAGIC, &mut self.buffer);
            self.buffer.resize(self.buffer.len() + SLOT_BYTES - HEADER_BYTES, 0);
        }
        self.chunks.push((slot_offset(first.ordinal), Chunk::Buffered { from, to: self.buffer.len() }));
    }

    fn add_records(&mut self, headers: &[Header], records: &[Record]) {
        let Some(first) = headers.first() else { return };
        let mut from = self.buffer.len();
        let mut offset = first.offset;
        for (header, record) in headers.iter().zip(records) {
            header.encode(RECORD_MAGIC, &mut self.buffer);
            let Some(payload) = record.payload() else { continue };
            if payload.len() < ZERO_COPY_BYTES_MIN {
                self.buffer.extend_from_slice(payload);
            } else {
                self.chunks.push((offset, Chunk::Buffered { from, to: self.buffer.len() }));
                from = self.buffer.len();
                offset = header.offset + HEADER_BYTES as u64;
                self.chunks.push((offset, Chunk::ZeroCopy(payload.clone())));
                offset += payload.len() as u64;
            }
            let padding = footprint(payload.len() as u64) - (HEADER_BYTES + payload.len()) as u64;
            self.buffer.resize(self.buffer.len() + padding as usize, 0);
        }
        if self.buffer.len() > from {
            self.chunks.push((offset, Chunk::Buffered { from, to: self.buffer.len() }));
        }
    }

    /// Adds the trailer of the records that were added last.
    fn add_trailer(&mut self, trailer: &Trailer) {
        let from = self.buffer.len();
        let end = from + trailer_bytes(&trailer.round) as usize;
        self.buffer.resize(end, 0);
        let (earlier, encoded) = self.buffer.split_at_mut(from);
        let round = self.chunks.iter().filter(|(offset, _)| *offset >= trailer.round.start);
        let round_bytes = round.map(|(_, chunk)| match chunk {
            Chunk::Buffered { from, to } => &earlier[*from..*to],
            Chunk::ZeroCopy(payload) => &payload[..],
        });
        trailer.encode(round_bytes, encoded);
        match self.chunks.last_mut() {
            Some((_, Chunk::Buffered { to, .. })) => *to = end,
            _ => self.chunks.push((trailer.round.end, Chunk::Buffered { from, to: end })),
        }
    }

    fn write(self, file: FileId) -> DiskAction {
        let buffer = Bytes::from(self.buffer);
        let bytes = |chunk| match chunk {
            Chunk::Buffered { from, to } => buffer.slice(from..to),
            Chunk::ZeroCopy(payload) => payload,
        };
        let writes = self.chunks.into_iter().map(|(offset, chunk)| (offset, bytes(chunk))).collect();
        DiskAction::Write { file, writes }
    }
}
