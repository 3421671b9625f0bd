//! Recovery: reads the log back after a restart, and compares it with the [manifest].
//!
//! A record's header comes from its slot, or else from the data area. Chaining the headers of a segment's sealed
//! records must yield the hash in the manifest. Otherwise records are lost, and the manifest gives an upper bound on
//! their indexes.
//!
//! Recovery has to tell torn records from corrupt ones only in the tail of the newest segment, and only after a crash.
//! A record there is *torn* if it is not intact, nothing shows that it was durable, and the [parity](super::parity) of
//! its round cannot restore it. Such a record was never acknowledged, and the log ends before it. Evidence of
//! durability is a write that happens only after the record's sync: a slot, or a record or the trailer of a later
//! round. So a crash alone never looks like corruption (H8). The manifest records the decision, so that no later start
//! makes it again.
//!
//! After the loss of a tail, later starts replay only those of its records whose durability is proven. If the id table
//! is unreadable too, the last intact records may never get that proof. So the start that detects the loss drops those
//! records as well. If it kept them, the member would not fetch them during its repair, and would lose them at its next
//! start. Dropping them is safe, because the loss of a tail puts every index in doubt.

use super::{
    JournalError,
    block::{BLOCK_BYTES, DecodedBlock},
    fold::LogReplayer,
    identity::StoredIdentity,
    image::FileReader,
    manifest::{self, LostTail, SegmentEntry},
    parity::{TRAILER_HEAD_BYTES, TRAILER_MAGIC, Trailer},
    record::{HEADER_BYTES, Header, RECORD_MAGIC, Record, SLOT_BYTES, SLOT_MAGIC},
    segment::{HEADER_COPIES, SegmentHeader, blank_slot, data_offset, slot_offset},
};
use crate::{
    ids::{DataDirectoryId, Index},
    interface::{FileId, LastRound, ReadDisk},
};
use alloc::{collections::BTreeMap, vec::Vec};

/// The end of the recovered log, where the new incarnation continues.
#[derive(Debug, Default)]
pub(super) struct Tail {
    /// The records that might be in the page cache only.
    pub(super) unsynced: Vec<(Header, Record)>,
    /// The records whose slots might not be durable.
    pub(super) unsealed: Vec<Header>,
    pub(super) last_round: LastRound,
    /// The offset for the next record. `None` if the newest file cannot take more records.
    pub(super) next_offset: Option<u64>,
}

/// Replays the log. Returns the manifest as it will be once the tail is sealed, and records a lost tail in `stored`.
pub(super) fn read_log(
    disk: &mut dyn ReadDisk,
    files: &[(FileId, u64)],
    stored: &mut StoredIdentity,
    fold: &mut LogReplayer<'_>,
) -> Result<(Vec<SegmentEntry>, Tail), JournalError> {
    let directory_id = stored.identity.directory_id;
    let lengths = BTreeMap::from_iter(files.iter().copied());
    let length_of = |entry: &SegmentEntry| lengths.get(&entry.file()).copied().unwrap_or(0);
    let headers = read_segment_headers(disk, files, stored, fold.may_vote())?;
    let mut manifest = manifest::assemble_manifest(stored.oldest_segment, &stored.segments, &headers);
    let mut is_outdated = false;
    for SegmentHeader { entry, .. } in
        headers.range(stored.newest_segment() + 1..).filter_map(|(_, header)| header.as_ref())
    {
        let was_used = SegmentReader::new(disk, directory_id, *entry, length_of(entry)).was_used();
        if entry.created > stored.generation || was_used {
            is_outdated = true;
            // The last segment may have been created ahead of its use. The tail is then in the one before it.
            manifest.extend((was_used || headers.contains_key(&(entry.number + 1))).then_some(*entry));
        }
    }
    let newest = manifest.last().map_or(0, |entry| entry.number);
    let mut tail = Tail::default();
    for entry in &mut manifest {
        let mut reader = SegmentReader::new(disk, directory_id, *entry, length_of(entry));
        reader.find_headers(entry.number >= stored.newest_segment());
        if reader.newest_generation() > stored.generation {
            is_outdated = true;
            entry.is_closed = false;
        }
        let matches_manifest = reader.check_hash();
        let is_tail_decided = entry.number < newest || stored.lost_tail.is_some_and(|lost| lost.segment == newest);
        reader.replay_durable(if is_tail_decided && !entry.is_closed { entry.capacity } else { entry.records }, fold);
        if !is_tail_decided {
            // A file that has reverted to an earlier version may lack any number of later records.
            let is_up_to_date = matches_manifest
                && !reader.slots.iter().take(entry.records as usize).any(|slot| *slot == SlotState::Blank);
            if entry.is_closed || reader.replay_tail(entry, matches_manifest, fold, &mut tail) && is_up_to_date {
                tail.next_offset = reader.next_offset(entry.records).filter(|_| matches_manifest);
                entry.generation = stored.generation + 1;
                entry.is_closed = tail.next_offset.is_none();
            } else {
                stored.lost_tail = Some(LostTail { segment: newest, through: Index::MAX });
            }
        }
        if !matches_manifest {
            fold.record_loss(entry.number, entry.highest_index);
        }
    }
    if is_outdated {
        if fold.may_vote() {
            return Err(JournalError::IdentityOutdated);
        }
        // The identity is outdated, so nothing proves that this segment was the last one.
        stored.lost_tail = Some(LostTail { segment: newest, through: Index::MAX });
    }
    stored.lost_tail.into_iter().for_each(|lost| fold.record_loss(lost.segment, lost.through));
    Ok((manifest, tail))
}

/// Every segment file that no snapshot has replaced, with its header if one of the copies is readable.
fn read_segment_headers(
    disk: &mut dyn ReadDisk,
    files: &[(FileId, u64)],
    stored: &StoredIdentity,
    may_vote: bool,
) -> Result<BTreeMap<u64, Option<SegmentHeader>>, JournalError> {
    let mut headers: BTreeMap<u64, Option<SegmentHeader>> = BTreeMap::new();
    for &(file, _) in files.iter().filter(|(file, _)| *file >= FileId::Segment(stored.oldest_segment)) {
        let FileId::Segment(number) = file else { continue };
        let valid_header = headers.entry(number).or_default();
        let is_listed = number <= stored.newest_segment();
        for copy in 0..HEADER_COPIES {
            let bytes = disk.read(file, (copy * BLOCK_BYTES) as u64, BLOCK_BYTES).unwrap_or_default();
            match SegmentHeader::decode(&bytes) {
                DecodedBlock::Valid(header) if header.directory_id == stored.identity.directory_id => {
                    *valid_header = valid_header.take().or(Some(header).filter(|header| header.entry.number == number));
                }
                DecodedBlock::Valid(_) if is_listed && may_vote => return Err(JournalError::ForeignSegment { file }),
                DecodedBlock::OtherVersion(version) if is_listed => {
                    return Err(JournalError::OtherVersion { file, version });
                }
                _ => {}
            }
        }
    }
    Ok(headers)
}

/// The state of a slot in the id table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SlotState {
    Blank,
    /// Anything but the blank pattern. Even a corrupt slot counts as evidence that its record was durable.
    Written,
    /// The disk reports a read error. The slot is not rewritten, because a write of less than a block would fail too.
    Unreadable,
}

/// Reads one segment. A missing file is read as an empty one.
struct SegmentReader<'a> {
    image: FileReader<'a>,
    directory_id: DataDirectoryId,
    entry: SegmentEntry,
    slots: Vec<SlotState>,
    headers: BTreeMap<u32, Header>,
    /// Every record below this ordinal is proven to have been durable.
    durable: u32,
    /// The last offset at which a header with a wrong checksum directly follows a record or a trailer.
    broken_header_offset: Option<u64>,
    /// The trailer of the latest round that has a readable one.
    trailer: Option<Trailer>,
    /// The records of that round, restored from its parity when the first one is needed.
    restored: Option<BTreeMap<u32, (Header, Record)>>,
}

impl<'a> SegmentReader<'a> {
    fn new(disk: &'a mut dyn ReadDisk, directory_id: DataDirectoryId, entry: SegmentEntry, length: u64) -> Self {
        let image = FileReader::new(disk, entry.file(), length);
        Self {
            image,
            directory_id,
            entry,
            slots: Vec::new(),
            headers: BTreeMap::new(),
            durable: 0,
            broken_header_offset: None,
            trailer: None,
            restored: None,
        }
    }

    /// Whether a record was written to this segment. That happens only after the identity lists the segment.
    fn was_used(&mut self) -> bool {
        self.read_id_table(self.entry.capacity);
        self.durable > 0 || self.header_at(data_offset(self.entry.capacity)).is_some()
    }

    /// Collects the record headers from the id table and, if some are missing there, from the data area. The newest
    /// segment is read to its end even if it is closed, because a further record there reveals an outdated identity.
    fn find_headers(&mut self, is_newest: bool) {
        let count = if self.entry.is_closed && !is_newest { self.entry.records } else { self.entry.capacity };
        self.read_id_table(count);
        if self.headers.len() == count as usize {
            return;
        }
        let last_consecutive = (0..).map_while(|ordinal| self.headers.get(&ordinal)).last();
        let mut from = last_consecutive.map_or(data_offset(self.entry.capacity), Header::end);
        while let Some(offset) = self.image.find([RECORD_MAGIC, TRAILER_MAGIC], from) {
            let bytes = self.bytes_at(offset);
            if offset == from && bytes.starts_with(&RECORD_MAGIC) && Header::decode(RECORD_MAGIC, &bytes).is_none() {
                self.broken_header_offset = Some(offset);
            }
            from = offset + 1;
            if let Some(trailer) = self.decode_trailer(offset, &bytes) {
                self.durable = self.durable.max(trailer.ordinals.start);
                from = trailer.end();
                self.trailer = Some(trailer);
            } else if let Some(header) = self.decode_at(offset, &bytes) {
                // A round starts only once the previous one is durable.
                self.durable = self.durable.max(header.round_first);
                if *self.headers.entry(header.ordinal).or_insert(header) == header {
                    from = header.end();
                }
            }
        }
    }

    fn read_id_table(&mut self, count: u32) {
        let mut bytes = Vec::new();
        let length = self.image.length();
        for ordinal in (0..count).take_while(|ordinal| slot_offset(*ordinal) < length) {
            let slot = match self.image.read(slot_offset(ordinal), SLOT_BYTES as u64, &mut bytes) {
                false => SlotState::Unreadable,
                true if bytes == blank_slot(self.directory_id, &self.entry, ordinal) => SlotState::Blank,
                true => SlotState::Written,
            };
            self.slots.push(slot);
            if let Some(header) = self.decode(SLOT_MAGIC, &bytes).filter(|header| header.ordinal == ordinal) {
                self.headers.insert(ordinal, header);
                self.durable = ordinal + 1;
            }
        }
    }

    fn bytes_at(&mut self, offset: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.image.read(offset, HEADER_BYTES as u64, &mut bytes);
        bytes
    }

    fn header_at(&mut self, offset: u64) -> Option<Header> {
        let bytes = self.bytes_at(offset);
        self.decode_at(offset, &bytes)
    }

    /// The header of a record in `bytes`, which were read at `offset`.
    fn decode_at(&self, offset: u64, bytes: &[u8]) -> Option<Header> {
        self.decode(RECORD_MAGIC, bytes).filter(|header| header.offset == offset)
    }

    /// The trailer in `bytes`, which were read at `offset`, unless it belongs elsewhere or to an earlier opening.
    fn decode_trailer(&self, offset: u64, bytes: &[u8]) -> Option<Trailer> {
        let trailer = Trailer::decode(bytes)?;
        let entry = &self.entry;
        let is_own = trailer.tag == entry.tag(self.directory_id) && trailer.segment == entry.number;
        let fits = trailer.ordinals.end <= entry.capacity
            && trailer.round.start >= data_offset(entry.capacity)
            && trailer.start() == offset
            && trailer.end() <= entry.size;
        (is_own && fits && trailer.generation >= entry.generation).then_some(trailer)
    }

    /// The latest generation of the identity that anything in this segment was written in.
    fn newest_generation(&self) -> u64 {
        let generations = self.headers.values().map(|header| header.generation);
        generations.chain(self.trailer.as_ref().map(|trailer| trailer.generation)).max().unwrap_or(0)
    }

    /// Restores a damaged record from the parity of its round, if that round is the last one.
    fn restore(&mut self, ordinal: u32) -> Option<Record> {
        let trailer = self.trailer.clone().filter(|trailer| trailer.ordinals.contains(&ordinal))?;
        if self.restored.is_none() {
            self.restored = Some(self.restore_round(&trailer));
        }
        let (header, record) = self.restored.as_mut()?.remove(&ordinal)?;
        self.headers.insert(ordinal, header);
        Some(record)
    }

    /// The records of a round that are intact once its parity is applied, up to the first one that is not. A round with
    /// a read error is not restored, because writing less than a block there would fail too.
    fn restore_round(&mut self, trailer: &Trailer) -> BTreeMap<u32, (Header, Record)> {
        let mut records = BTreeMap::new();
        let mut bytes = Vec::new();
        let start = trailer.round.start;
        if !self.image.read(start, trailer.end() - start, &mut bytes) {
            return records;
        }
        let (round, rest) = bytes.split_at_mut((trailer.round.end - start) as usize);
        trailer.restore(round, &rest[(trailer.start() - trailer.round.end) as usize + TRAILER_HEAD_BYTES..]);
        let record_at = |offset: u64| {
            let bytes = round.get((offset - start) as usize..)?;
            let header = self.decode_at(offset, bytes)?;
            let payload = bytes[HEADER_BYTES..].get(..header.length as usize)?;
            Some((header, header.with_payload(payload.to_vec().into())?))
        };
        let mut offset = start;
        while let Some((header, record)) = record_at(offset) {
            offset = header.end();
            records.insert(header.ordinal, (header, record));
        }
        records
    }

    /// The header in `bytes`, unless it belongs to another file or is a leftover of a torn write.
    fn decode(&self, magic: [u8; 4], bytes: &[u8]) -> Option<Header> {
        let header = Header::decode(magic, bytes)?;
        let entry = &self.entry;
        let is_own = header.tag == entry.tag(self.directory_id) && header.segment == entry.number;
        let fits = header.ordinal < entry.capacity
            && header.offset >= data_offset(entry.capacity)
            && header.end() <= entry.size;
        let is_leftover = header.ordinal >= entry.records && header.generation < entry.generation;
        (is_own && fits && !is_leftover).then_some(header)
    }

    /// Checks whether the sealed records match the hash in the manifest. If so, that proves them durable.
    fn check_hash(&mut self) -> bool {
        let sealed = self.headers.range(..self.entry.records);
        let count_and_hash = sealed.fold((0, 0), |(count, hash), (_, header)| (count + 1, header.chain(hash)));
        let matches = count_and_hash == (self.entry.records, self.entry.hash);
        if matches {
            self.durable = self.durable.max(self.entry.records);
        }
        matches
    }

    /// Replays the records below `end` that were durable. Others may have been dropped as torn, and must not reappear.
    fn replay_durable(&mut self, end: u32, fold: &mut LogReplayer<'_>) {
        for (_, header) in self.headers.range(..end.min(self.durable)) {
            fold.replay(header, read_record(&mut self.image, header));
        }
    }

    /// Replays the tail up to its first torn record, and returns whether all records before that one are identified.
    /// Adds the records up to the first unidentified one to `entry`.
    fn replay_tail(
        &mut self,
        entry: &mut SegmentEntry,
        matches_manifest: bool,
        fold: &mut LogReplayer<'_>,
        tail: &mut Tail,
    ) -> bool {
        let mut is_complete = true;
        // The proof that a record is durable also covers all records before it.
        let mut awaiting_proof = Vec::new();
        for ordinal in entry.records..entry.capacity {
            let Some(&slot) = self.slots.get(ordinal as usize) else { return false };
            let mut record = self.headers.get(&ordinal).and_then(|header| read_record(&mut self.image, header));
            if record.is_none() && ordinal >= self.durable {
                record = self.restore(ordinal);
                tail.last_round.restored += u32::from(record.is_some());
            }
            if record.is_none() && slot == SlotState::Blank && ordinal >= self.durable {
                self.count_dropped(ordinal, &mut tail.last_round);
                break;
            }
            let Some(&header) = self.headers.get(&ordinal) else {
                is_complete = false;
                continue;
            };
            if ordinal >= self.durable {
                tail.unsynced.extend(record.clone().map(|record| (header, record)));
            }
            if slot != SlotState::Unreadable {
                tail.unsealed.push(header);
            }
            if is_complete {
                entry.push(&header);
            }
            awaiting_proof.push((header, record));
            let gets_slot = slot != SlotState::Unreadable;
            let gets_manifest_hash = is_complete && matches_manifest;
            // Replay only what the next start will replay too. The exception is a disk that is read to rebuild a
            // cluster, because that disk may hold the last copy of a record.
            if ordinal < self.durable || gets_slot || gets_manifest_hash || !fold.may_vote() {
                for (header, record) in awaiting_proof.drain(..) {
                    fold.replay(&header, record);
                }
            }
        }
        is_complete
    }

    /// Describes the records from the ordinal `first` on, which are dropped.
    fn count_dropped(&self, first: u32, last_round: &mut LastRound) {
        let kept_end = self.headers.range(..first).next_back().map_or(0, |(_, header)| header.end());
        let has_broken_header = self.broken_header_offset.is_some_and(|offset| offset >= kept_end);
        let end_of_headers = self.headers.last_key_value().map_or(0, |(ordinal, _)| ordinal + 1);
        let end_of_round = self.trailer.as_ref().map_or(0, |trailer| trailer.ordinals.end);
        last_round.dropped = end_of_headers.max(end_of_round).max(first + u32::from(has_broken_header)) - first;
        let batches = self.headers.range(first..).filter(|(_, header)| header.kind.has_payload());
        let indexes = batches.map(|(_, header)| header.index);
        last_round.dropped_indexes = indexes.clone().min().zip(indexes.max());
    }

    /// The offset after the first `records` records, if the rest of the file can be used.
    fn next_offset(&self, records: u32) -> Option<u64> {
        let tail = self.entry.records..records;
        let is_usable =
            self.image.length() == self.entry.size
                && !self.image.has_read_errors()
                && self.slots.len() == self.entry.capacity as usize
                && self.slots.iter().zip(0..).all(|(slot, ordinal)| {
                    (*slot == SlotState::Blank) == (ordinal >= records) || tail.contains(&ordinal)
                });
        let ends = self.headers.range(..records).map(|(_, header)| header.end());
        is_usable.then(|| ends.max().unwrap_or(data_offset(self.entry.capacity)))
    }
}

/// The record, if its payload is readable and matches its header.
fn read_record(image: &mut FileReader<'_>, header: &Header) -> Option<Record> {
    let mut payload = Vec::new();
    image.read(header.offset + HEADER_BYTES as u64, u64::from(header.length), &mut payload);
    header.with_payload(payload.into())
}
