//! Recovery: reads the log back after a restart, and tells torn records from corrupt ones.
//!
//! A *torn* record was being written when the node died. It was never acknowledged, so it is dropped. A *corrupt*
//! record was durable, may have been acknowledged, and was damaged later: it is never dropped silently.
//!
//! Records are written in *rounds* (group commits). Each record also has an *id slot*: a second copy of its header, in
//! the segment's id table. The slots of several rounds are written later, in one write called a *seal*. A record is
//! *sealed* once its slot is durable. A record's *ordinal* is its position in its segment.
//!
//! Recovery tells torn records from corrupt ones by looking for writes that happen only after a round is durable: the
//! round's id slots, or a record of a later round. Each header stores the range of records in its round, and each slot
//! stores the range of records in its seal. These ranges make the distinction exact (H8).

use super::{
    JournalError,
    block::{BLOCK_BYTES, Block},
    fold::Fold,
    identity::StoredIdentity,
    image::Image,
    record::{HEADER_BYTES, Header, RECORD_MAGIC, SLOT_BYTES, Slot, StoredRecord},
    segment::{HEADER_COPIES, SegmentHeader, TABLE_OFFSET, blank_slot, slot_offset},
};
use crate::{
    ids::{DiskNonce, Incarnation, Index, View},
    interface::{FileId, ReadDisk},
};
use alloc::{collections::BTreeMap, vec::Vec};

/// Condition of a record's header and payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum BodyState {
    /// Both are readable.
    Good,
    /// The header is readable, the payload is not.
    HeaderOnly,
    /// The header is not readable, or was never written.
    Bad,
}

/// Condition of a record's id slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SlotState {
    Good,
    Blank,
    Unreadable,
}

/// The decision about a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verdict {
    /// The record is intact, and is kept.
    Keep,
    /// The record was durable and is damaged, but its header or slot still identifies it.
    Unknown,
    /// The record was never durable. It is dropped, together with all later records of the segment.
    Torn,
    /// A durable record was here, and it cannot be identified.
    Loss,
}

/// The decision table. `slot` is the condition of the record's id slot. `has_later_write` is true if there is evidence
/// of a write made after this record's round was durable.
fn verdict(body: BodyState, slot: SlotState, has_later_write: bool) -> Verdict {
    match (body, slot, has_later_write) {
        (BodyState::Good, _, _) => Verdict::Keep,
        (BodyState::HeaderOnly | BodyState::Bad, SlotState::Good, _) => Verdict::Unknown,
        (BodyState::HeaderOnly | BodyState::Bad, SlotState::Blank, false) => Verdict::Torn,
        (BodyState::HeaderOnly, SlotState::Blank, true) => Verdict::Unknown,
        (BodyState::Bad, SlotState::Blank, true) => Verdict::Loss,
        // A slot is written only after its round is durable. Even an unreadable slot proves that.
        (BodyState::HeaderOnly, SlotState::Unreadable, _) => Verdict::Unknown,
        (BodyState::Bad, SlotState::Unreadable, _) => Verdict::Loss,
    }
}

/// The end of the recovered log, where the new incarnation continues.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Tail {
    /// The first ordinal of the newest segment's last seal. Records from here on might be in the page cache only, or
    /// lack their slots, so they are copied to a fresh segment.
    pub(super) cut: u32,
    /// Number of records in the segment before the newest, or `None` if that earlier segment is unreadable.
    pub(super) previous_records: Option<u32>,
    /// The surviving records from `cut` onward, in order.
    pub(super) items: Vec<StoredRecord>,
    /// The highest promise of the identity's epoch in any header or slot.
    pub(super) promised: View,
    /// The segments read, each with the highest index in it.
    pub(super) segments: Vec<(u64, Index)>,
}

/// Reads the segments that the identity lists, oldest first. Earlier segments have been replaced by a snapshot, and
/// later ones are leftovers of a crash. See [`Replay::may_vote`](super::Replay::may_vote) for `may_vote`.
pub(super) fn read_log(
    disk: &mut dyn ReadDisk,
    files: &[(FileId, u64)],
    StoredIdentity { identity, oldest_segment, newest_segment, .. }: &StoredIdentity,
    may_vote: bool,
    fold: &mut Fold<'_>,
) -> Result<Tail, JournalError> {
    let unlisted = last_unlisted_segment(disk, files, identity.nonce, *newest_segment);
    if unlisted.is_some() && may_vote {
        return Err(JournalError::IdentityOutdated);
    }
    let (oldest, newest) = (*oldest_segment, unlisted.unwrap_or(*newest_segment));
    let promised = View::first_of(identity.promised.epoch());
    let mut tail = Tail { cut: 0, previous_records: None, items: Vec::new(), promised, segments: Vec::new() };
    // Each header is read once, because a second read might return a different result.
    let (segments, mut readable) = (segments(files, oldest, newest), BTreeMap::new());
    for segment in &segments {
        readable.extend(open_segment(disk, files, identity.nonce, *segment)?.map(|opened| (*segment, opened)));
    }
    drop_outdated(&mut readable, newest, identity.incarnation);
    let (mut record_count, mut previous_end) = (None, None);
    for segment in segments {
        let following = |distance| readable.get(&segment.checked_add(distance)?);
        let end = if segment < newest { end_of(disk, following(1), following(2)) } else { SegmentEnd::Open };
        (tail.cut, tail.previous_records, tail.items) = (0, record_count, Vec::new());
        tail.segments.push((segment, Index::ZERO));
        // A missing segment counts as a loss, unless it is known to have had no records. Even then it counts in two
        // cases. If its successor is missing too, it stands for the whole gap of missing segments. And if it was the
        // only source of its predecessor's record count, the predecessor's unsealed records are lost with it.
        let is_loss_if_missing =
            end != SegmentEnd::Exactly(0) || following(1).is_none() || previous_end == Some(SegmentEnd::Lost);
        record_count = readable.get(&segment).map(|opened| read_segment(disk, opened, end, fold, &mut tail));
        if record_count.is_none() && is_loss_if_missing {
            fold.replay((segment, 0), StoredRecord::Loss);
            tail.items.push(StoredRecord::Loss);
        }
        previous_end = Some(end);
    }
    if unlisted.is_some() {
        // Nothing proves that this segment was the last one.
        fold.replay((newest.saturating_add(1), 0), StoredRecord::Loss);
    }
    tail.items.dedup_by(|item, before| *item == StoredRecord::Loss && *before == StoredRecord::Loss);
    Ok(tail)
}

/// Drops each old file that has come back in place of its replacement, such as an unused spare. The replacement is
/// missing, with everything it acknowledged.
///
/// Each incarnation creates the segments that it lists, and lists at least one. So the newest segment belongs to the
/// identity's `incarnation`, and any other is at most one incarnation older than its successor. The second rule keeps a
/// file dropped at later openings, when it is no longer the newest.
fn drop_outdated(readable: &mut BTreeMap<u64, OpenSegment>, newest: u64, incarnation: Incarnation) {
    let creators: BTreeMap<u64, u64> =
        readable.iter().map(|(segment, opened)| (*segment, opened.header.incarnation.0)).collect();
    readable.retain(|segment, opened| {
        if *segment == newest {
            return opened.header.incarnation >= incarnation;
        }
        creators.get(&(segment + 1)).is_none_or(|next| next.saturating_sub(1) <= opened.header.incarnation.0)
    });
}

/// The last segment after `newest` that has been in use. Such a segment proves that the identity has lost an update.
///
/// A leftover of a crash has no records, or only copies. All copies belong to one seal, which starts at ordinal 0. A
/// later seal is written only after the identity durably lists the segment.
fn last_unlisted_segment(
    disk: &mut dyn ReadDisk,
    files: &[(FileId, u64)],
    nonce: DiskNonce,
    newest: u64,
) -> Option<u64> {
    let if_used = |(file, _): &(FileId, u64)| match *file {
        FileId::Segment(segment) if segment > newest => {
            let opened = open_segment(disk, files, nonce, segment).ok()??;
            (SegmentReader::new(disk, &opened, SegmentEnd::Open).read_table() > 0).then_some(segment)
        }
        _ => None,
    };
    files.iter().filter_map(if_used).max()
}

/// The segments to read: all that exist from `oldest` to `newest`, the newest even if it is missing, and the first
/// missing segment of each gap. That missing segment yields a single loss, which represents the whole gap.
fn segments(files: &[(FileId, u64)], oldest: u64, newest: u64) -> Vec<u64> {
    let mut segments: Vec<u64> = [oldest, newest].into();
    for (file, _) in files {
        if let FileId::Segment(segment) = file {
            segments.extend([*segment, segment.saturating_add(1)]);
        }
    }
    segments.retain(|segment| (oldest..=newest).contains(segment));
    segments.sort_unstable();
    segments.dedup();
    segments
}

/// A segment file with a readable header.
struct OpenSegment {
    header: SegmentHeader,
    length: u64,
}

/// The number of records in a segment, according to its successor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SegmentEnd {
    /// The segment has exactly this many records. All of them were durable and sealed before the successor was used.
    Exactly(u32),
    /// The number is unknown, but all records were durable and sealed.
    Sealed,
    /// The successor is missing, so only the sealed records count. An earlier recovery has either copied the unsealed
    /// records into the successor, or dropped them after a torn write. Dropped records must not reappear.
    Lost,
    /// This is the newest segment, so its last round may be torn.
    Open,
}

/// Reads the header of a segment. Returns `None` if the file is missing, or neither copy of the header is readable.
fn open_segment(
    disk: &mut dyn ReadDisk,
    files: &[(FileId, u64)],
    nonce: DiskNonce,
    segment: u64,
) -> Result<Option<OpenSegment>, JournalError> {
    let file = FileId::Segment(segment);
    let Some((_, length)) = files.iter().find(|(listed, _)| *listed == file) else { return Ok(None) };
    let mut bytes = Vec::new();
    for copy in 0..HEADER_COPIES {
        let mut image = Image::new(disk, file, (*length).min(TABLE_OFFSET));
        if !image.read((copy * BLOCK_BYTES) as u64, BLOCK_BYTES as u64, &mut bytes) {
            continue;
        }
        match SegmentHeader::decode(&bytes) {
            Block::OtherVersion(version) => return Err(JournalError::OtherVersion { file, version }),
            Block::Good(header) if header.nonce != nonce => return Err(JournalError::ForeignSegment { file }),
            Block::Good(header) if header.segment == segment => {
                return Ok(Some(OpenSegment { header, length: *length }));
            }
            Block::Good(_) | Block::Bad => {}
        }
    }
    Ok(None)
}

/// The number of records in a segment, as stated by one of the two following segments: `next`, or else `after_next`.
fn end_of(disk: &mut dyn ReadDisk, next: Option<&OpenSegment>, after_next: Option<&OpenSegment>) -> SegmentEnd {
    let begin = |segment: &OpenSegment| segment.header.begin;
    let count = next.and_then(|next| begin(next).map(|begin| begin.cut).or_else(|| records_before(disk, next)));
    let count = count.or_else(|| after_next.and_then(begin)?.previous_records);
    count.map_or(if next.is_some() { SegmentEnd::Sealed } else { SegmentEnd::Lost }, SegmentEnd::Exactly)
}

/// The number of records in the predecessor of `segment`, as stated by the first record of `segment`, or else by its
/// first readable slot.
fn records_before(disk: &mut dyn ReadDisk, segment: &OpenSegment) -> Option<u32> {
    let mut reader = SegmentReader::new(disk, segment, SegmentEnd::Open);
    let first = reader.header_at(segment.header.data_offset(), 0);
    let mut slots = 0..segment.header.records;
    first.or_else(|| slots.find_map(|ordinal| reader.read_slot(ordinal).header())).map(|header| header.previous_records)
}

/// Passes a segment's records to `fold`. For the newest segment, also keeps the records from [`Tail::cut`] onward in
/// `tail`. Returns the number of records in the segment.
fn read_segment(
    disk: &mut dyn ReadDisk,
    opened: &OpenSegment,
    end: SegmentEnd,
    fold: &mut Fold<'_>,
    tail: &mut Tail,
) -> u32 {
    let segment = opened.header.segment;
    if let Some(begin) = opened.header.begin {
        fold.begin_incarnation(segment, begin.copies);
    }
    let mut tail_records = Vec::new();
    let promised = max_in_epoch(tail.promised, opened.header.promised);
    let mut reader = SegmentReader { promised, ..SegmentReader::new(disk, opened, end) };
    let (mut highest_index, last_seal_start) = (Index::ZERO, reader.read_table());
    let records = reader.read(|ordinal, item, intact_header| {
        highest_index = highest_index.max(item.index().unwrap_or(Index::ZERO));
        if end == SegmentEnd::Open && ordinal >= last_seal_start {
            tail_records.push(item.clone());
        }
        intact_header.into_iter().for_each(|header| fold.locate(header));
        fold.replay((segment, ordinal), item);
    });
    tail.cut = last_seal_start;
    tail.items.extend(tail_records);
    tail.promised = reader.promised;
    tail.segments.last_mut().expect("the caller has added this segment").1 = highest_index;
    records
}

/// The higher of two promises, within the epoch of `promised`. A header has a later epoch than the identity if the node
/// crashed while entering that epoch. Nothing was promised in that epoch yet.
fn max_in_epoch(promised: View, in_header: View) -> View {
    if in_header.epoch() == promised.epoch() { promised.max(in_header) } else { promised }
}

struct SegmentReader<'a> {
    image: Image<'a>,
    header: &'a SegmentHeader,
    end: SegmentEnd,
    /// The id table up to its last written slot.
    slots: Vec<Slot>,
    /// Every record below this ordinal is known to have been durable.
    durable_records: u32,
    /// The offset just after the last record located so far.
    located_end: u64,
    /// The headers that a search found after a damaged header, by ordinal. `None` until a search is necessary.
    search_results: Option<BTreeMap<u32, Header>>,
    promised: View,
    buffer: Vec<u8>,
}

impl<'a> SegmentReader<'a> {
    fn new(disk: &'a mut dyn ReadDisk, segment: &'a OpenSegment, end: SegmentEnd) -> Self {
        let header = &segment.header;
        Self {
            image: Image::new(disk, FileId::Segment(header.segment), segment.length),
            header,
            end,
            slots: Vec::new(),
            durable_records: match end {
                SegmentEnd::Exactly(records) => records,
                SegmentEnd::Sealed | SegmentEnd::Lost => 0,
                SegmentEnd::Open => header.begin.map_or(0, |begin| begin.copies),
            },
            located_end: header.data_offset(),
            search_results: None,
            promised: View::ZERO,
            buffer: Vec::new(),
        }
    }

    /// Two upper bounds on the segment's record count. The first comes from the segment's header and its successor. The
    /// second is also limited by the size of the file, which may be truncated.
    fn record_count_bounds(&self) -> (u32, u32) {
        let count = match self.end {
            SegmentEnd::Exactly(records) => records.min(self.header.records),
            SegmentEnd::Sealed | SegmentEnd::Lost | SegmentEnd::Open => self.header.records,
        };
        // A truncated file has no records beyond its end. A single loss represents all the missing ones.
        (count, count.min(u32::try_from(self.image.length() / SLOT_BYTES as u64).unwrap_or(u32::MAX)))
    }

    /// Validates the records in order, after [`Self::read_table`]. Passes each record to `visit`: an intact record with
    /// its header, a corrupt one as an unknown record or a loss. Returns the number of records in the segment that
    /// precede the first torn one.
    fn read(&mut self, mut visit: impl FnMut(u32, StoredRecord, Option<&Header>)) -> u32 {
        let (count, count_in_file) = self.record_count_bounds();
        let mut next_offset = Some(self.header.data_offset());
        for ordinal in 0..count_in_file {
            let slot = self.slots.get(ordinal as usize).copied().unwrap_or(Slot::Blank);
            let header = self.locate(ordinal, next_offset, slot);
            let item = header.and_then(|header| self.read_record(&header));
            let body = match (header, &item) {
                (Some(_), Some(_)) => BodyState::Good,
                (Some(_), None) => BodyState::HeaderOnly,
                (None, _) => BodyState::Bad,
            };
            // Only a damaged record without a slot needs `was_durable`, which may search the whole file.
            let has_later_write = body != BodyState::Good && slot == Slot::Blank && self.was_durable(ordinal);
            let known_header = header.or(slot.header());
            match (verdict(body, SlotState::of(slot), has_later_write), item, known_header) {
                (Verdict::Keep, Some(item), _) => visit(ordinal, item, header.as_ref()),
                (Verdict::Unknown, _, Some(known_header)) => visit(ordinal, known_header.without_payload(), None),
                (Verdict::Torn, ..) => return ordinal,
                _ => visit(ordinal, StoredRecord::Loss, None),
            }
            next_offset = known_header.map(|known_header| known_header.end());
            self.located_end = self.located_end.max(next_offset.unwrap_or(0));
        }
        count
    }

    /// Reads the id table. Finds the newest seal that has a readable slot, and returns that seal's first ordinal. Every
    /// earlier record is durable and sealed.
    fn read_table(&mut self) -> u32 {
        let (mut last_seal_start, (_, limit)) = (0, self.record_count_bounds());
        for ordinal in 0..limit {
            let slot = self.read_slot(ordinal);
            if slot == Slot::Blank {
                continue;
            }
            self.slots.resize(ordinal as usize, Slot::Blank);
            self.slots.push(slot);
            if let Some(header) = slot.header() {
                // Slots are written only once their records and all earlier seals are durable.
                self.durable_records = self.durable_records.max(header.round_last.saturating_add(1));
                last_seal_start = last_seal_start.max(header.round_first);
                self.record_evidence(&header);
            }
        }
        if self.end == SegmentEnd::Lost {
            self.end = SegmentEnd::Exactly(self.durable_records);
        }
        last_seal_start
    }

    fn read_slot(&mut self, ordinal: u32) -> Slot {
        if !self.image.read(slot_offset(ordinal), SLOT_BYTES as u64, &mut self.buffer) {
            return Slot::Unreadable;
        }
        if self.buffer == blank_slot(self.header.nonce, self.header.segment, ordinal) {
            return Slot::Blank;
        }
        match Slot::decode(&self.buffer) {
            Slot::Good(header) if !self.belongs_to_segment(&header) || header.ordinal != ordinal => Slot::Unreadable,
            slot => slot,
        }
    }

    /// Finds the header of a record: at `next_offset`, where the previous record ends, or at the offset in the slot.
    /// Searches the file only if neither offset is known.
    fn locate(&mut self, ordinal: u32, next_offset: Option<u64>, slot: Slot) -> Option<Header> {
        let offset_in_slot = slot.header().map(|header| header.offset);
        let offsets = [next_offset, offset_in_slot.filter(|_| offset_in_slot != next_offset)];
        let header_at_known_offset = offsets.into_iter().flatten().find_map(|offset| self.header_at(offset, ordinal));
        if header_at_known_offset.is_some() || offsets != [None, None] {
            return header_at_known_offset;
        }
        self.search().get(&ordinal).copied()
    }

    fn header_at(&mut self, offset: u64, ordinal: u32) -> Option<Header> {
        let header = self.any_header_at(offset).filter(|header| header.ordinal == ordinal)?;
        self.record_evidence(&header);
        Some(header)
    }

    fn any_header_at(&mut self, offset: u64) -> Option<Header> {
        if !self.image.read(offset, HEADER_BYTES as u64, &mut self.buffer) {
            return None;
        }
        let header = Header::decode(RECORD_MAGIC, &self.buffer)?;
        (self.belongs_to_segment(&header) && header.offset == offset).then_some(header)
    }

    fn belongs_to_segment(&self, header: &Header) -> bool {
        header.nonce == self.header.nonce && header.segment == self.header.segment
    }

    /// The record, if its payload is readable and matches its header.
    fn read_record(&mut self, header: &Header) -> Option<StoredRecord> {
        let mut payload = Vec::new();
        let readable = self.image.read(header.offset + HEADER_BYTES as u64, u64::from(header.length), &mut payload);
        if readable { header.with_payload(payload.into()) } else { None }
    }

    /// Whether there is evidence of a write that happens only once this record is durable.
    fn was_durable(&mut self, ordinal: u32) -> bool {
        if ordinal >= self.durable_records {
            self.search();
        }
        ordinal < self.durable_records
    }

    /// Searches for records after a damaged header, where record lengths no longer lead to the next record.
    fn search(&mut self) -> &BTreeMap<u32, Header> {
        if self.search_results.is_none() {
            let mut search_results = BTreeMap::new();
            let mut from = self.located_end;
            while let Some(offset) = self.image.find(RECORD_MAGIC, from) {
                from = offset + 1;
                if let Some(header) = self.any_header_at(offset) {
                    self.record_evidence(&header);
                    search_results.insert(header.ordinal, header);
                }
            }
            self.search_results = Some(search_results);
        }
        self.search_results.get_or_insert_default()
    }

    /// Notes what a readable header or slot proves: which records were durable, and which view was promised.
    fn record_evidence(&mut self, header: &Header) {
        // A round starts only once the previous one is durable. In a sealed segment, all rounds are durable.
        let durable_count = match self.end {
            SegmentEnd::Sealed => header.round_last.saturating_add(1),
            SegmentEnd::Exactly(_) | SegmentEnd::Lost | SegmentEnd::Open => header.round_first,
        };
        self.durable_records = self.durable_records.max(durable_count);
        self.promised = max_in_epoch(self.promised, header.promised);
    }
}

impl SlotState {
    fn of(slot: Slot) -> SlotState {
        match slot {
            Slot::Good(_) => SlotState::Good,
            Slot::Blank => SlotState::Blank,
            Slot::Unreadable => SlotState::Unreadable,
        }
    }
}
