//! The journal's writer: group commits, id slots, the switch to the next segment, and the writes at start-up.
//!
//! A *round* is one group commit. The *id slot* of a record is a second copy of its header, written in a later round.
//! Writing the slots *seals* their records. The *identity* is the file that names the newest segment. The
//! [parent module](super) explains the design.

use super::{
    Journal,
    record::{ALIGN, HEADER_BYTES, Header, Kind, RECORD_MAGIC, SLOT_BYTES, SLOT_MAGIC, StoredRecord, footprint},
    segment::{IncarnationStart, SegmentHeader, geometry, slot_offset},
};
use crate::{
    ids::{Digest, Index, OpId, View},
    interface::{DiskAction, FileId, Output},
    journal::Seal,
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
/// Closed -> [RestoringIdentity ->] Creating -> Copying -> UpdatingIdentity -> Running
/// Running -> Rolling -> UpdatingIdentity -> Running
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WriterStage {
    /// The disk has been read, and nothing is written yet.
    Closed,
    /// An interrupted update of the identity is being rolled back.
    RestoringIdentity,
    /// The first segment of this incarnation is being created.
    Creating,
    /// The recovered records of the last seal, and all later ones, are being copied into this incarnation's first
    /// segment.
    Copying,
    /// The identity is being updated to point to the new segment. `change` is the number of that identity change.
    UpdatingIdentity { change: u64 },
    /// Records are written as they arrive, in rounds (group commits).
    Running,
    /// The segment is full. Its last round is being sealed, and the next segment is needed.
    Rolling { since: Time },
}

/// The current segment, or the one after it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Segment {
    pub(super) number: u64,
    /// The maximum number of records that the segment can hold.
    records_max: u32,
    /// The size of the segment's file in bytes.
    size: u64,
    /// Number of valid records in the previous segment.
    previous_records: u32,
    /// The ordinal of the next record: how many records precede it in this segment.
    next_ordinal: u32,
    next_offset: u64,
    /// The highest index in any of its records.
    highest_index: Index,
}

/// A segment file that is being created.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Creation {
    pub(super) op: OpId,
    pub(super) since: Time,
    segment: Segment,
    /// The number of the obsolete segment whose file is reused.
    pub(super) old: Option<u64>,
}

/// A group commit in progress: one write to the current segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Round {
    pub(super) op: OpId,
    pub(super) since: Time,
    segment: u64,
    /// Number of appended records that become durable with this write.
    records: u64,
    /// The total number of sealed records once this write has completed, including those sealed earlier.
    sealed_records: u64,
    bytes: usize,
    /// The headers of the records in this write, to be written as slots later.
    headers: Vec<Header>,
}

/// One disk write under construction. Small pieces share a buffer, large payloads are written from their own buffers.
struct WriteBuilder {
    buffer: Vec<u8>,
    /// Each piece, with the file offset at which it is written.
    pieces: Vec<(u64, Piece)>,
}

enum Piece {
    Buffered { from: usize, to: usize },
    ZeroCopy(Bytes),
}

impl Creation {
    pub(super) fn file(&self) -> FileId {
        FileId::Segment(self.segment.number)
    }
}

impl Round {
    pub(super) fn file(&self) -> FileId {
        FileId::Segment(self.segment)
    }
}

impl Segment {
    fn of(header: &SegmentHeader) -> Self {
        Self {
            number: header.segment,
            records_max: header.records,
            size: header.size,
            previous_records: header.begin.map_or(0, |begin| begin.cut),
            next_ordinal: 0,
            next_offset: header.data_offset(),
            highest_index: Index::ZERO,
        }
    }

    fn has_room(&self, record_count: u64, bytes: u64) -> bool {
        u64::from(self.next_ordinal) + record_count <= u64::from(self.records_max)
            && self.next_offset + bytes <= self.size
    }

    /// Whether half of the slots or half of the data area is used. Then it is time to create the next segment.
    fn is_half_full(&self) -> bool {
        self.next_ordinal >= self.records_max / 2 || self.next_offset >= self.size / 2 + self.data_offset() / 2
    }

    fn data_offset(&self) -> u64 {
        super::segment::data_offset(self.records_max)
    }
}

impl Journal {
    /// Starts every disk operation that is ready, except rounds, which wait for the end of the driver's loop iteration.
    pub(super) fn proceed(&mut self, now: Time, out: &mut Vec<Output>) {
        match self.stage {
            WriterStage::Closed if self.identity.needs_rollback() => {
                self.stage = WriterStage::RestoringIdentity;
                let op = self.next_op();
                self.identity.start(now, op, out);
            }
            WriterStage::RestoringIdentity if self.identity.waiting_since().is_some() => {}
            WriterStage::Closed | WriterStage::RestoringIdentity => {
                self.stage = WriterStage::Creating;
                self.create_initial_segment(now, out);
            }
            WriterStage::Creating => {
                if let Some(fresh) = self.next_segment.take() {
                    self.segment = Some(fresh);
                    self.stage = WriterStage::Copying;
                    self.write_copies(now, out);
                } else if self.creation.is_none() && self.may_create() {
                    // The disk was full, and may have space now.
                    self.create_initial_segment(now, out);
                }
            }
            WriterStage::Running => {
                let needs_next_segment = self.segment().is_half_full() && self.next_segment.is_none();
                if needs_next_segment && self.creation.is_none() && self.may_create() {
                    self.create_next_segment(now, 0, out);
                }
            }
            WriterStage::Rolling { .. } => self.roll(now, out),
            WriterStage::Copying | WriterStage::UpdatingIdentity { .. } => {}
        }
        if self.stage == WriterStage::Copying && self.round.is_none() {
            self.record_segment_in_identity();
        }
        if self.may_write_identity() && self.identity.wants_update() {
            let op = self.next_op();
            self.identity.start(now, op, out);
        }
        if let WriterStage::UpdatingIdentity { change } = self.stage
            && self.identity.is_durable(change)
        {
            self.stage = WriterStage::Running;
        }
        self.proceed_with_snapshot(out);
    }

    /// The number of the current segment.
    pub(super) fn current_segment(&self) -> u64 {
        self.segment().number
    }

    /// Whether the identity may be written. If it were written before this incarnation's first segment is complete, it
    /// would record the new incarnation together with the old segment.
    pub(super) fn may_write_identity(&self) -> bool {
        matches!(self.stage, WriterStage::UpdatingIdentity { .. } | WriterStage::Running | WriterStage::Rolling { .. })
    }

    fn segment(&self) -> &Segment {
        self.segment.as_ref().expect("a running journal has a segment")
    }

    fn create_initial_segment(&mut self, now: Time, out: &mut Vec<Output>) {
        let copies = u32::try_from(self.copies.len()).expect("no more copies than a segment holds");
        let bytes = self.copies.iter().map(StoredRecord::footprint).sum();
        let begin = IncarnationStart { cut: self.cut, previous_records: self.previous_records, copies };
        let header = self.header(self.identity.stored.newest_segment + 1, copies, bytes, Some(begin));
        self.create(now, &header, None, out);
    }

    fn create_next_segment(&mut self, now: Time, bytes: u64, out: &mut Vec<Output>) {
        let header = self.header(self.segment().number + 1, 0, bytes, None);
        let can_reuse_file = self.has_standard_size(header.records, header.size);
        let old = if can_reuse_file { self.snapshots.spares.pop_front() } else { None };
        self.create(now, &header, old, out);
    }

    fn header(&self, segment: u64, records: u32, bytes: u64, begin: Option<IncarnationStart>) -> SegmentHeader {
        let identity = &self.identity.stored.identity;
        let (records, size) = geometry(&self.options, records, bytes);
        SegmentHeader {
            segment,
            node: identity.node,
            nonce: identity.nonce,
            incarnation: identity.incarnation,
            promised: identity.promised,
            records,
            size,
            begin,
        }
    }

    /// Whether a segment has the standard size, so that its file can be reused.
    fn has_standard_size(&self, records: u32, size: u64) -> bool {
        (records, size) == geometry(&self.options, 0, 0)
    }

    fn create(&mut self, now: Time, header: &SegmentHeader, old: Option<u64>, out: &mut Vec<Output>) {
        let op = self.next_op();
        out.push(Output::Disk { op, action: header.create(old) });
        self.next_segment = None;
        self.creation = Some(Creation { op, since: now, segment: Segment::of(header), old });
    }

    /// Handles the completed creation of a segment file.
    pub(super) fn complete_creation(&mut self) {
        self.next_segment = self.creation.take().map(|creation| creation.segment);
        self.clear_disk_full();
    }

    /// Copies the recovered records with their slots, in one write. The segment is used only when this write is durable
    /// and the durable identity points to the segment.
    fn write_copies(&mut self, now: Time, out: &mut Vec<Output>) {
        let copies = core::mem::take(&mut self.copies);
        if copies.is_empty() {
            return;
        }
        let headers = self.assign_positions(&copies);
        let mut pieces = WriteBuilder::with_capacity_for(headers.len(), &copies);
        pieces.slots(&headers);
        pieces.records(&headers, &copies);
        let (op, segment) = (self.next_op(), self.segment().number);
        out.push(pieces.write(op, segment));
        self.round =
            Some(Round { op, since: now, segment, records: 0, sealed_records: 0, bytes: 0, headers: Vec::new() });
    }

    /// Schedules an identity update that names the current segment as the newest.
    fn record_segment_in_identity(&mut self) {
        self.identity.stored.newest_segment = self.segment().number;
        self.stage = WriterStage::UpdatingIdentity { change: self.identity.record_change() };
    }

    /// Continues the switch to the next segment: seals the current one, and creates the next one. An existing next
    /// segment is used if it has room for the first staged record (the oldest one that waits for a round).
    fn roll(&mut self, now: Time, out: &mut Vec<Output>) {
        let bytes = self.staged.first().map_or(0, StoredRecord::footprint);
        let next_segment_fits = self.next_segment.as_ref().is_some_and(|next| next.has_room(1, bytes));
        if !next_segment_fits && self.creation.is_none() && self.may_create() {
            self.create_next_segment(now, bytes, out);
        }
        if self.round.is_none() && !self.unsealed.is_empty() {
            self.write_round(now, 0, out);
        }
        if next_segment_fits && self.round.is_none() {
            let Segment { number, next_ordinal: previous_records, highest_index, records_max, size, .. } =
                *self.segment();
            self.snapshots.segments.push((number, highest_index));
            if self.has_standard_size(records_max, size) {
                self.snapshots.reusable.push_back(number);
            }
            self.segment = self.next_segment.take().map(|next| Segment { previous_records, ..next });
            self.record_segment_in_identity();
        }
    }

    /// Whether [`Journal::flush`] would start a round. Commit index records alone do not cause a round.
    pub(super) fn wants_round(&self) -> bool {
        let must_seal_now = self.options.seal == Seal::Eager && !self.unsealed.is_empty();
        let has_urgent_work = self.last_urgent > self.submitted || must_seal_now;
        has_urgent_work && self.stage == WriterStage::Running && self.round.is_none() && !self.awaits_level_change()
    }

    /// Starts a round with as many records as fit into the segment, or switches to the next segment if no record fits.
    pub(super) fn begin_round(&mut self, now: Time, out: &mut Vec<Output>) {
        let (mut fitting_count, mut bytes) = (0, 0);
        for item in &self.staged {
            bytes += item.footprint();
            if !self.segment().has_room(fitting_count as u64 + 1, bytes) {
                break;
            }
            fitting_count += 1;
        }
        if fitting_count == 0 && !self.staged.is_empty() {
            self.stage = WriterStage::Rolling { since: now };
            self.proceed(now, out);
        } else {
            self.write_round(now, fitting_count, out);
        }
    }

    /// Writes the first `count` staged records, and the unwritten slots of earlier rounds if they are due.
    fn write_round(&mut self, now: Time, count: usize, out: &mut Vec<Output>) {
        assert!(self.round.is_none(), "one round at a time");
        let mut staged = core::mem::take(&mut self.staged);
        let items = &staged[..count];
        let headers = self.assign_positions(items);
        let unsealed =
            if count == 0 || self.wants_seal(now) { core::mem::take(&mut self.unsealed) } else { Vec::new() };
        let sealed_records = if self.unsealed.is_empty() { self.synced } else { self.sealed };
        let mut pieces = WriteBuilder::with_capacity_for(unsealed.len(), items);
        pieces.slots(&unsealed);
        pieces.records(&headers, items);
        let bytes = items.iter().map(|item| item.footprint() as usize).sum();
        staged.drain(..count);
        self.staged = staged;
        self.staged_bytes -= bytes;
        self.submitted += count as u64;
        let (op, segment) = (self.next_op(), self.segment().number);
        out.push(pieces.write(op, segment));
        self.round = Some(Round { op, since: now, segment, records: count as u64, sealed_records, bytes, headers });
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

    /// Assigns the next positions in the current segment to `items`, and returns their headers.
    fn assign_positions(&mut self, items: &[StoredRecord]) -> Vec<Header> {
        let identity = &self.identity.stored.identity;
        let segment = self.segment.as_mut().expect("records have a segment to go to");
        let first = segment.next_ordinal;
        let mut next = Header {
            nonce: identity.nonce,
            segment: segment.number,
            offset: segment.next_offset,
            ordinal: first,
            round_first: first,
            round_last: (first + items.len() as u32).saturating_sub(1),
            previous_records: segment.previous_records,
            length: 0,
            promised: identity.promised,
            kind: Kind::Loss,
            view: View::ZERO,
            index: Index::ZERO,
            digest: Digest(0),
            committed: false,
        };
        let mut headers = Vec::with_capacity(items.len());
        for item in items {
            let header = next.describe(item);
            segment.highest_index = segment.highest_index.max(header.index);
            headers.push(header);
            (next.ordinal, next.offset) = (header.ordinal + 1, header.end());
        }
        (segment.next_ordinal, segment.next_offset) = (next.ordinal, next.offset);
        headers
    }

    /// Handles the completion of a round: its records are durable.
    pub(super) fn complete_round(&mut self, now: Time) {
        let round = self.round.take().expect("a round is under way");
        self.sealed = round.sealed_records;
        self.synced += round.records;
        round.headers.iter().for_each(|header| self.locations.record(header));
        if self.unsealed.is_empty() {
            (self.unsealed_since, self.unsealed_bytes) = (now, 0);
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
    pub(super) fn round_bytes(&self) -> usize {
        self.round.as_ref().map_or(0, |round| round.bytes)
    }

    /// The highest index in the current group commit; zero if there is none.
    pub fn last_index_in_round(&self) -> Index {
        self.round.iter().flat_map(|round| &round.headers).map(|header| header.index).max().unwrap_or(Index::ZERO)
    }

    /// A new operation id.
    pub(super) fn next_op(&mut self) -> OpId {
        self.last_op += 1;
        OpId(self.last_op)
    }
}

impl WriteBuilder {
    fn with_capacity_for(slots: usize, items: &[StoredRecord]) -> Self {
        let copied_bytes = |length| if length < ZERO_COPY_BYTES_MIN { length } else { 0 };
        let payload = |item: &StoredRecord| item.payload().map_or(0, |payload| copied_bytes(payload.len()));
        let records: usize = items.iter().map(|item| HEADER_BYTES + payload(item) + ALIGN as usize).sum();
        Self { buffer: Vec::with_capacity(slots * SLOT_BYTES + records), pieces: Vec::new() }
    }

    /// Adds the slots of one seal. In a slot, `round_first` and `round_last` are the ordinals of the first and last
    /// record of the seal, which may span several rounds.
    fn slots(&mut self, headers: &[Header]) {
        let (Some(first), Some(last)) = (headers.first(), headers.last()) else { return };
        let (round_first, round_last) = (first.ordinal, last.ordinal);
        let from = self.buffer.len();
        for header in headers {
            Header { round_first, round_last, ..*header }.encode(SLOT_MAGIC, &mut self.buffer);
            self.buffer.resize(self.buffer.len() + SLOT_BYTES - HEADER_BYTES, 0);
        }
        self.pieces.push((slot_offset(first.ordinal), Piece::Buffered { from, to: self.buffer.len() }));
    }

    fn records(&mut self, headers: &[Header], items: &[StoredRecord]) {
        let Some(first) = headers.first() else { return };
        let mut from = self.buffer.len();
        let mut offset = first.offset;
        for (header, item) in headers.iter().zip(items) {
            header.encode(RECORD_MAGIC, &mut self.buffer);
            let Some(payload) = item.payload() else { continue };
            if payload.len() < ZERO_COPY_BYTES_MIN {
                self.buffer.extend_from_slice(payload);
            } else {
                self.pieces.push((offset, Piece::Buffered { from, to: self.buffer.len() }));
                from = self.buffer.len();
                offset = header.offset + HEADER_BYTES as u64;
                self.pieces.push((offset, Piece::ZeroCopy(payload.clone())));
                offset += payload.len() as u64;
            }
            let padding = footprint(payload.len() as u64) - (HEADER_BYTES + payload.len()) as u64;
            self.buffer.resize(self.buffer.len() + padding as usize, 0);
        }
        if self.buffer.len() > from {
            self.pieces.push((offset, Piece::Buffered { from, to: self.buffer.len() }));
        }
    }

    fn write(self, op: OpId, segment: u64) -> Output {
        let buffer = Bytes::from(self.buffer);
        let bytes = |piece| match piece {
            Piece::Buffered { from, to } => buffer.slice(from..to),
            Piece::ZeroCopy(payload) => payload,
        };
        let writes = self.pieces.into_iter().map(|(offset, piece)| (offset, bytes(piece))).collect();
        Output::Disk { op, action: DiskAction::Write { file: FileId::Segment(segment), writes } }
    }
}
