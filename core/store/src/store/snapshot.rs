//! Snapshots of the store, part by part.
//!
//! ```text
//! head    00  revision  log time  compacted revision  position of the first change  next lease id  alarm...
//! skip    04  first skipped revision  revision after the skip, if the cluster has [skipped](super::skip) revisions
//! stream  30 and 31, if there ever was a request about backups: see [`super::stream`]
//! users   40 to 47, if there ever was a user or role: see [`super::users`]
//! times   20 to 22: the clock, the authors, and the timestamps of leases
//! lease   01  id  ttl  end                                                                  in the order of ids
//! entry   02  key  created  modified  version  lease  change  time  value                 in the order of keys
//! change  03  revision  is_deletion u8  time  key  existed u8  [previous entry, without its key]    oldest first
//! ```
//! Each line describes a kind of part. The numbers after the name are the part's tag bytes, in hexadecimal. Fields in
//! brackets are optional. A `time` is a timestamp: the time and the author of a change.
//!
//! At feature level 2, a member that is short of memory [reorders](iosdb_core::service::Costs::reorder_snapshot) the
//! last two kinds of parts: entries then come in any order, and the oldest changes may come between them.
//!
//! The next lease id is 0 unless the cluster was restored. In an entry, `change` is the history position of the change
//! that wrote it. Numbers have 64 bits, keys are length-prefixed, and a value takes the rest of its part.

use super::{
    Entry, Store,
    entry_capture::EntryCapture,
    history::{Change, History, Position},
    key::Key,
    leases::{Expiry, TTL_MAX},
    stream,
    timestamps::{CLOCK, GRANT, Timestamps},
};
use crate::{
    Metadata,
    codec::{Codec, Cursor, push_bytes, push_words},
};
use alloc::vec::Vec;
use core::ops::Range;
use iosdb_core::{
    LeaseId, Nanos, Revision, Time,
    message::Alarm,
    service::{Captured, SNAPSHOT_COUNTER_MAX},
};
use xxhash_rust::xxh3::xxh3_64;

const HEAD: u8 = 0;
pub(super) const LEASE: u8 = 1;
pub(super) const ENTRY: u8 = 2;
const CHANGE: u8 = 3;
const SKIP: u8 = 4;

/// Whether a snapshot part has the form of the head, which is the first part that the store writes.
pub(crate) fn is_head(part: &[u8]) -> bool {
    // The head consists of a tag, five 64-bit numbers, and alarms of 9 bytes each.
    let has_length = part.len().checked_sub(1 + 5 * 8).is_some_and(|alarms| alarms.is_multiple_of(8 + 1));
    part.first() == Some(&HEAD) && has_length
}

/// Whether a part records a past change: a change in the history, a skip, or a row of the backup [`stream`].
pub(crate) fn is_change(part: &[u8]) -> bool {
    matches!(part.first(), Some(&(CHANGE | SKIP | stream::ROW)))
}

/// The progress of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct SnapshotProgress {
    /// The first part, until it is written to the snapshot.
    head: Option<Vec<u8>>,
    /// The skipped revisions, until they are written to the snapshot.
    skipped: Option<Range<Revision>>,
    pub entries: EntryCapture,
    /// Whether the entries and changes that only this snapshot keeps in memory are written before all others.
    pub writes_saved_first: bool,
    /// Whether the entries must be written in the order of their keys, despite `writes_saved_first`.
    pub must_stay_ordered: bool,
    /// The sum of the hashes of the entries that have yet to be written.
    unwritten_sum: u64,
    stage: SnapshotStage,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SnapshotStage {
    Leases,
    Entries,
    Changes,
}

impl Store {
    pub(super) fn begin_snapshot(&mut self) {
        self.leases.snapshot_begin();
        self.history.snapshot_begin();
        self.users.set_capturing(true);
        self.stream.set_capturing(Some(self.stream_end()));
        self.timestamps.set_capturing(true);
        let mut head = Vec::from([HEAD]);
        let first = self.history.first();
        push_words(&mut head, [self.revision.0, self.log_time.0, self.history.compacted().0, first.0]);
        push_words(&mut head, [self.leases.id_counter]);
        self.alarms.iter().for_each(|alarm| alarm.encode(&mut head));
        let entries = EntryCapture::begin(self.revision, self.history.end());
        self.snapshot_progress = Some(SnapshotProgress {
            head: Some(head),
            skipped: self.skipped.clone(),
            entries,
            writes_saved_first: false,
            must_stay_ordered: false,
            unwritten_sum: self.hash_sum,
            stage: SnapshotStage::Leases,
        });
    }

    pub(super) fn next_part(&mut self, part: &mut Vec<u8>) -> Captured {
        let Some(snapshot_progress) = &mut self.snapshot_progress else { return Captured::End };
        if let Some(head) = snapshot_progress.head.take() {
            part.extend_from_slice(&head);
            return Captured::Returned;
        }
        if let Some(skipped) = snapshot_progress.skipped.take() {
            part.push(SKIP);
            push_words(part, [skipped.start.0, skipped.end.0]);
            return Captured::Returned;
        }
        if let Some(captured) = self.stream.snapshot_next(part).or_else(|| self.users.snapshot_next(part)) {
            return captured;
        }
        if let Some(captured) = self.timestamps.snapshot_next(part) {
            return captured;
        }
        let (captured, next) = match snapshot_progress.stage {
            SnapshotStage::Leases => {
                let take = |lease: LeaseId, expiry: Expiry| {
                    part.push(LEASE);
                    push_words(part, [lease.0, expiry.ttl.0, expiry.end.0]);
                };
                (self.leases.snapshot_next(take), SnapshotStage::Entries)
            }
            SnapshotStage::Entries => {
                let is_reordered = snapshot_progress.writes_saved_first && !snapshot_progress.must_stay_ordered;
                if is_reordered && self.history.bytes_saved_for_snapshot() > 0 {
                    return self.next_change(part);
                }
                let mut take = |key: &Key, entry: &Entry| {
                    self.checks.record_result(entry.is_intact(key.as_slice()));
                    snapshot_progress.unwritten_sum = snapshot_progress.unwritten_sum.wrapping_sub(entry.hash);
                    part.push(ENTRY);
                    push_bytes(part, key.as_slice());
                    encode_entry(part, entry);
                };
                if is_reordered && let Some((key, entry)) = snapshot_progress.entries.take_saved() {
                    take(&key, &entry);
                    return Captured::Returned;
                }
                (snapshot_progress.entries.step(&self.entries, &self.history, take), SnapshotStage::Changes)
            }
            SnapshotStage::Changes => {
                let unwritten_sum = snapshot_progress.unwritten_sum;
                let captured = self.next_change(part);
                if captured == Captured::End {
                    let sums_match = unwritten_sum == 0
                        && self.summed_collections().all(|collection| collection.unwritten_sum() == 0);
                    self.checks.record_result(sums_match);
                    self.end_snapshot();
                }
                return captured;
            }
        };
        if captured != Captured::End {
            return captured;
        }
        snapshot_progress.stage = next;
        Captured::Skipped
    }

    fn next_change(&mut self, part: &mut Vec<u8>) -> Captured {
        self.history.snapshot_next(|change| {
            self.checks.record_result(change.has_intact_entry());
            encode_change(part, change);
        })
    }

    pub(super) fn end_snapshot(&mut self) {
        self.snapshot_progress = None;
        self.leases.snapshot_end();
        self.history.snapshot_end();
        self.users.set_capturing(false);
        self.stream.set_capturing(None);
        self.timestamps.set_capturing(false);
    }

    /// Restores one part. Returns `None` if the part is invalid.
    pub(super) fn restore_part(&mut self, part: &[u8]) -> Option<()> {
        let mut part = Cursor::new(part);
        let read_counter = |part: &mut Cursor<'_>| part.u64().filter(|counter| *counter <= SNAPSHOT_COUNTER_MAX);
        match part.u8()? {
            HEAD => {
                let revision = Revision(read_counter(&mut part)?);
                let log_time = Time(read_counter(&mut part)?);
                let compacted = Revision(read_counter(&mut part)?);
                let first = Position(read_counter(&mut part)?);
                self.revision = revision;
                self.log_time = log_time;
                self.history = History::new(first, compacted);
                self.leases.id_counter = read_counter(&mut part)?;
                while !part.is_empty() {
                    self.set_alarm(Alarm::decode(&mut part)?, true)?;
                }
                Some(())
            }
            SKIP => {
                let skipped = Revision(part.u64()?)..Revision(part.u64()?);
                let is_valid = part.is_empty() && skipped.start <= skipped.end && skipped.end <= self.revision;
                is_valid.then(|| self.skipped = Some(skipped))
            }
            LEASE => {
                let lease = LeaseId(part.u64()?);
                let ttl = Nanos(part.u64()?);
                let end = Time(read_counter(&mut part)?);
                if ttl > TTL_MAX || !self.leases.is_valid_next_id(lease) {
                    return None;
                }
                self.leases.grant(lease, Expiry { ttl, end });
                part.is_empty().then_some(())
            }
            ENTRY => {
                let key = part.bytes()?;
                let key_hash = xxh3_64(key);
                let key = Key::new(key);
                let entry = decode_entry(key_hash, &mut part, &self.timestamps)?;
                self.restore_entry(key, key_hash, entry)
            }
            CHANGE => {
                let revision = Revision(read_counter(&mut part)?);
                let is_deletion = part.flag()?;
                let timestamp = self.timestamps.decode(&mut part)?;
                let key = part.bytes()?;
                let before =
                    if part.flag()? { Some(decode_entry(xxh3_64(key), &mut part, &self.timestamps)?) } else { None };
                for timestamp in before.iter().map(|entry| entry.timestamp).chain([timestamp]) {
                    self.timestamps.authors.adjust_references(timestamp.author(), 0, revision);
                }
                let change = Change { revision, key: Key::new(key), before, is_deletion, timestamp };
                let is_valid = part.is_empty() && revision <= self.revision;
                (is_valid && self.history.restore(change)).then_some(())
            }
            tag @ CLOCK..=GRANT => self.timestamps.restore(tag, &mut part),
            tag @ (stream::STATE | stream::ROW) => self.stream.restore(tag, &mut part),
            tag => self.users.restore(tag, part.rest()).map(|()| self.count_new_quotas()),
        }
    }

    pub(super) fn restore_entry(&mut self, key: Key, key_hash: u64, entry: Entry) -> Option<()> {
        let lease = entry.metadata.lease;
        // Entries usually come in the order of their keys, which saves the search.
        let is_last = self.entries.last_key().is_none_or(|last| *last < key);
        let is_repeated = !is_last && self.entries.get(key.as_slice()).is_some();
        if is_repeated
            || entry.metadata.modified > self.revision
            || lease != LeaseId::NONE && !self.leases.exists(lease)
        {
            return None;
        }
        self.timestamps.authors.adjust_references(entry.timestamp.author(), 1, Revision(0));
        self.create(key, key_hash, entry);
        Some(())
    }
}

/// Encodes all of an entry except its key: the metadata, the history position, the timestamp and the value.
fn encode_entry(part: &mut Vec<u8>, entry: &Entry) {
    entry.metadata.encode(part);
    push_words(part, [entry.change.0]);
    part.extend_from_slice(&entry.timestamp.0);
    part.extend_from_slice(&entry.value);
}

fn encode_change(part: &mut Vec<u8>, change: &Change) {
    part.push(CHANGE);
    push_words(part, [change.revision.0]);
    part.push(u8::from(change.is_deletion));
    part.extend_from_slice(&change.timestamp.0);
    push_bytes(part, change.key.as_slice());
    part.push(u8::from(change.before.is_some()));
    if let Some(before) = &change.before {
        encode_entry(part, before);
    }
}

/// Decodes what [`encode_entry`] wrote.
fn decode_entry(key_hash: u64, part: &mut Cursor<'_>, timestamps: &Timestamps) -> Option<Entry> {
    let metadata = Metadata::decode(part).filter(|metadata| metadata.version <= SNAPSHOT_COUNTER_MAX)?;
    let change = Position(part.u64()?);
    let timestamp = timestamps.decode(part)?;
    Some(Entry::new(key_hash, part.rest().into(), metadata, change, timestamp))
}
