//! Timestamps: the time and the author of each entry, change and lease. They are part of the replicated state.
//!
//! Until the store has executed a batch that carries a time of day, times and authors are unknown.

use super::{
    Store,
    authors::{self, AUTHOR, AuthorId, Authors, ID_BITS},
    history::Position,
    scrub::HashSummed,
    table::Table,
};
use crate::{
    Author, Calendar, ChangeTimestamp, WorkLimits,
    calendar::LAST_TIME,
    codec::{Cursor, push_numbers, push_words},
    stream::StreamChange,
};
use alloc::vec::Vec;
use core::ops::Bound;
use iosdb_core::{
    CallerRef, LeaseId, Nanos, Revision, UnixTime,
    audit::{self, AuditResult},
    service::{Captured, hash_words},
};
use serde::{Deserialize, Serialize};

// The tags of the snapshot parts.
pub(super) const CLOCK: u8 = 32;
pub(super) const GRANT: u8 = 34;

const _: () = assert!(LAST_TIME.0 < 1 << (56 - ID_BITS));

/// A steady time and the id of an author, packed into seven bytes so that they fit into the padding of the struct that
/// stores a change. In the default value, both the time and the author are unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct PackedTimestamp(pub [u8; 7]);

impl PackedTimestamp {
    #[inline]
    fn new(time: UnixTime, author: AuthorId) -> Self {
        let [bytes @ .., _] = (time.0 << ID_BITS | u64::from(author)).to_le_bytes();
        Self(bytes)
    }

    #[inline]
    pub fn bits(self) -> u64 {
        let mut bytes = [0; 8];
        bytes[..7].copy_from_slice(&self.0);
        u64::from_le_bytes(bytes)
    }

    pub fn time(self) -> UnixTime {
        UnixTime(self.bits() >> ID_BITS)
    }

    #[inline]
    pub fn author(self) -> AuthorId {
        AuthorId::from_le_bytes([self.0[0], self.0[1]]) & ((1 << ID_BITS) - 1)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Timestamps {
    pub calendar: Calendar,
    /// The store's revision when this cluster began to record timestamps.
    pub first_revision: Revision,
    pub authors: Authors,
    authors_max: usize,
    /// Who has granted each lease, and when.
    grants: Table<u64, PackedTimestamp, GRANT>,
    /// The timestamp of the request that is being executed.
    current: PackedTimestamp,
    /// The part [`CLOCK`] as it was when the current snapshot started. `None` once it is written to the snapshot.
    captured_clock: Option<Vec<u8>>,
}

impl PartialEq for Timestamps {
    fn eq(&self, other: &Self) -> bool {
        (self.clock_part(), &self.authors, &self.grants) == (other.clock_part(), &other.authors, &other.grants)
    }
}

impl Eq for Timestamps {}

impl Timestamps {
    pub fn new(limits: &WorkLimits) -> Self {
        Self { authors_max: limits.authors, ..Self::default() }
    }

    /// The steady time of the last batch.
    #[inline]
    pub fn now(&self) -> UnixTime {
        self.calendar.now()
    }

    /// Prepares for a restored cluster, which has no history.
    pub fn forget_history(&mut self) {
        self.calendar.restart();
        self.authors.remove_unreferenced(Revision(u64::MAX));
    }

    /// Makes `caller` the author of the changes that follow.
    #[inline]
    pub fn set_author(&mut self, caller: CallerRef<'_>) {
        if self.now().is_known() {
            self.current =
                PackedTimestamp::new(self.now(), self.authors.intern(caller.author_bytes(), self.authors_max));
        }
    }

    /// Sets the timestamp of the changes that follow. Its steady time is capped at that of the last batch.
    pub fn set_current(&mut self, ChangeTimestamp { time, author }: ChangeTimestamp<'_>) {
        let author = match author {
            _ if !self.now().is_known() => authors::UNKNOWN,
            Author::LeaseExpiry => authors::LEASE_EXPIRY,
            _ => author.with_parts(|parts| self.authors.intern(parts, self.authors_max)),
        };
        self.current = PackedTimestamp::new(time.min(self.now()), author);
    }

    #[inline]
    pub fn current(&self) -> PackedTimestamp {
        self.current
    }

    /// Unpacks a timestamp and looks up its author. The timestamp must not come from a compacted change, because the id
    /// of that change's author may have been reused.
    pub fn unpack(&self, timestamp: PackedTimestamp) -> ChangeTimestamp<'_> {
        ChangeTimestamp {
            time: self.calendar.wall_clock_time(timestamp.time()),
            author: self.authors.get(timestamp.author()),
        }
    }

    /// Sets or removes the timestamp of a lease's grant. Returns the previous one.
    pub fn set_grant(&mut self, lease: LeaseId, timestamp: Option<PackedTimestamp>) -> Option<PackedTimestamp> {
        let timestamp = timestamp.filter(|timestamp| timestamp.time().is_known());
        timestamp.into_iter().for_each(|timestamp| self.authors.adjust_references(timestamp.author(), 1, Revision(0)));
        self.grants
            .set(lease.0, timestamp)
            .inspect(|before| self.authors.adjust_references(before.author(), -1, Revision(0)))
    }

    fn clock(&self) -> [u64; 3] {
        [self.now().0, self.calendar.since().0, self.first_revision.0]
    }

    fn clock_part(&self) -> Vec<u8> {
        let mut part = Vec::new();
        push_numbers(&mut part, CLOCK, self.clock());
        self.calendar.encoded_steps().for_each(|words| push_words(&mut part, words));
        part
    }

    pub fn combine_hash(&self, state: u64) -> u64 {
        let [now, time, revision] = self.clock();
        let tables = self.authors.names.hash ^ self.grants.hash;
        let state = self.calendar.encoded_steps().fold(state, |hash, step| hash_words([hash, hash_words(step)]));
        hash_words([state, now, time, revision, tables])
    }

    pub fn tables(&mut self) -> [&mut dyn HashSummed; 2] {
        [&mut self.authors.names, &mut self.grants]
    }

    /// Starts a snapshot if `should_start` is true. Otherwise aborts the snapshot in progress.
    pub fn set_capturing(&mut self, should_start: bool) {
        self.captured_clock = should_start.then(|| self.clock_part());
        self.authors.names.set_capturing(should_start);
        self.grants.set_capturing(should_start);
    }

    /// Appends the next part of the snapshot. Returns `None` after the last one.
    #[inline]
    pub fn snapshot_next(&mut self, part: &mut Vec<u8>) -> Option<Captured> {
        if let Some(clock) = self.captured_clock.take() {
            part.extend(clock);
            return Some(Captured::Returned);
        }
        self.authors.names.snapshot_next(part).or_else(|| self.grants.snapshot_next(part))
    }

    /// Restores one part of a snapshot. Returns `None` if the part is invalid.
    pub fn restore(&mut self, tag: u8, part: &mut Cursor<'_>) -> Option<()> {
        match tag {
            CLOCK if !self.now().is_known() => {
                let now = UnixTime(part.u64()?);
                let since = UnixTime(part.u64()?);
                self.first_revision = Revision(part.u64()?);
                Calendar::decode(now, since, part).map(|calendar| self.calendar = calendar)
            }
            AUTHOR => self.authors.restore(part.rest()),
            GRANT => {
                let (lease, timestamp) = self.grants.decode(part.rest())?;
                self.authors.exists(timestamp.author()).then(|| _ = self.set_grant(LeaseId(lease), Some(timestamp)))
            }
            _ => None,
        }
    }

    /// Decodes the timestamp of an entry or a change.
    pub fn decode(&self, part: &mut Cursor<'_>) -> Option<PackedTimestamp> {
        part.array().map(PackedTimestamp).filter(|timestamp| self.authors.exists(timestamp.author()))
    }
}

impl Store {
    pub fn calendar(&self) -> &Calendar {
        &self.timestamps.calendar
    }

    pub(super) fn set_time(&mut self, time: UnixTime, stepped_after: Option<Nanos>) {
        let Timestamps { calendar, first_revision, .. } = &mut self.timestamps;
        if time.is_known() && !calendar.since().is_known() {
            *first_revision = self.revision;
        }
        let before = calendar.shift();
        calendar.set(time, stepped_after);
        let time = calendar.now();
        let shift = calendar.shift();
        if shift != before {
            self.timestamps.current = PackedTimestamp::new(time, authors::UNKNOWN);
            self.record_in_stream(StreamChange::Step { shift }, self.revision);
        }
    }

    /// The timestamp of a key's last write. It is kept even after that write is compacted. `None` if the key does not
    /// exist.
    pub fn key_timestamp(&self, key: &[u8]) -> Option<ChangeTimestamp<'_>> {
        self.entries.get(key).map(|entry| self.timestamps.unpack(entry.timestamp))
    }

    /// Who has granted a lease, and when.
    pub fn lease_timestamp(&self, lease: LeaseId) -> ChangeTimestamp<'_> {
        self.timestamps.unpack(self.timestamps.grants.get(&lease.0).copied().unwrap_or_default())
    }

    /// Updates the authors' reference counts for the changes from `start` on. Called only once those changes are final,
    /// so a rollback never has to correct the counts.
    #[inline]
    pub(super) fn count_authors(&mut self, start: Position) {
        for (_, change) in self.history.range(start..self.history.end()) {
            self.timestamps.authors.adjust_references(
                change.timestamp.author(),
                i64::from(!change.is_deletion),
                change.revision,
            );
            if let Some(before) = &change.before {
                self.timestamps.authors.adjust_references(before.timestamp.author(), -1, change.revision);
            }
        }
    }

    pub(super) fn audit_timestamps(&self, has_snapshot: bool) -> AuditResult {
        let Timestamps { authors, grants, calendar, .. } = &self.timestamps;
        let changes = || self.history.range(self.history.first()..self.history.end()).map(|(_, change)| change);
        audit::require(
            changes().map(|change| change.timestamp.time()).chain([calendar.now()]).is_sorted(),
            "steady time goes back",
        )?;
        audit::require(grants.keys().all(|lease| self.leases.exists(LeaseId(*lease))), "an ended lease has a stamp")?;
        let current_timestamps =
            self.entries.range(Bound::Unbounded).map(|(_, entry)| entry.timestamp).chain(grants.values().copied());
        let history_timestamps =
            changes().flat_map(|change| change.before.iter().map(|entry| entry.timestamp).chain([change.timestamp]));
        authors.audit(
            current_timestamps
                .map(|timestamp| (timestamp.author(), true))
                .chain(history_timestamps.map(|timestamp| (timestamp.author(), false))),
            has_snapshot,
        )?;
        grants.audit(has_snapshot)
    }
}
