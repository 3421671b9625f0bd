//! The store's part in an [archive](crate::archive): the store serves its own stream of changes, and replays an
//! archived stream.
//!
//! Changes of keys are already recorded in the store's [`History`]. All other changes, such as those of leases and
//! users, are recorded as rows of a table here. Recording starts with the first [`BackupRequest::Follow`]. The
//! *position* of a change in the stream is the number of earlier changes, in the history and in the rows together.
//! Until the first [`BackupRequest`] or restore, this module adds nothing to snapshots or to the state hash.

use super::{
    Entry, Store,
    history::{History, Position},
    key::Key,
    leases::{Expiry, TTL_MAX},
    scrub::HashSummed,
    table::Table,
};
use crate::{
    Codec, Cursor, ExecutionError, Keys, Metadata, Watch,
    auth::{from_bytes, to_bytes},
    reply::ReplyWriter,
    stream::{BackupRequest, Page, Point, Record, RecordWriter, StreamChange},
};
use alloc::{collections::BTreeMap, vec::Vec};
use iosdb_core::{
    CallerRef, ClusterId, Index, LeaseId, Nanos, Revision, UnixTime,
    audit::{self, AuditResult},
    message::LastBackup,
    service::{ApplyContext, Captured, SNAPSHOT_COUNTER_MAX, hash_words},
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

// The tags of the snapshot parts.
pub(super) const STATE: u8 = 48;
pub(super) const ROW: u8 = 49;

/// The memory that a row uses in addition to its encoded bytes.
const ROW_OVERHEAD_BYTES: usize = 150;
/// The rows may take up to a quarter of `history_bytes`, but no more than this many bytes.
const ROW_BYTES_MAX: u64 = 32 << 20;

/// A change that is not in the history.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Row {
    /// The number of earlier rows, including removed ones.
    number: u64,
    time: UnixTime,
    revision_before: Revision,
    revision: Revision,
    /// The encoded author and change.
    bytes: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct State {
    /// All rows at or after this position are still stored. `None` until the first [`BackupRequest::Follow`].
    first: Option<u64>,
    next_row: u64,
    last_backup: Option<LastBackup>,
    ancestors: [Option<ClusterId>; 8],
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Stream {
    state: State,
    /// Keyed by the position in the stream.
    rows: Table<u64, Row, ROW>,
    /// The state as it was when the snapshot in progress started. `None` once the state is written to the snapshot.
    captured: Option<(Point, State)>,
}

fn decode_state(part: &mut Cursor<'_>) -> Option<(Point, State)> {
    Some((Point::decode(part)?, from_bytes(part.rest())?))
}

/// The point of the stream at which a snapshot was taken, if this `part` of the snapshot records it.
pub(crate) fn stream_point_in(part: &[u8]) -> Option<Point> {
    let (point, state) = decode_state(&mut Cursor::new(part.strip_prefix(&[STATE])?))?;
    state.first.and(Some(point))
}

impl Stream {
    /// The time and the deadline of the last backup, as times of day. Both are converted with the current `shift`, so
    /// that a step of the clocks does not change the age of the backup.
    pub fn last_backup(&self, shift: i64) -> Option<LastBackup> {
        let LastBackup { time, overdue_at } = self.state.last_backup?;
        Some(LastBackup { time: time.shifted(shift), overdue_at: overdue_at.map(|time| time.shifted(shift)) })
    }

    /// The stream of a restored cluster. It has no backup yet, and inherits the deadline for the next one.
    pub fn restored(&self) -> Self {
        let last_backup = self.state.last_backup.map(|backup| LastBackup { time: UnixTime::UNKNOWN, ..backup });
        Self { state: State { last_backup, ancestors: self.state.ancestors, ..State::default() }, ..Self::default() }
    }

    pub fn combine_hash(&self, hash: u64) -> u64 {
        let State { first, next_row, last_backup, ancestors } = self.state;
        if self.state == State::default() {
            return hash;
        }
        let [time, overdue_at] =
            last_backup.map_or([0; 2], |backup| [backup.time.0, backup.overdue_at.map_or(0, |time| time.0)]);
        let hash =
            ancestors.iter().flatten().fold(hash, |hash, id| hash_words([hash, id.0 as u64, (id.0 >> 64) as u64]));
        hash_words([hash, first.unwrap_or(u64::MAX), next_row, time, overdue_at, self.rows.hash])
    }

    pub fn table(&mut self) -> &mut dyn HashSummed {
        &mut self.rows
    }

    /// Starts a snapshot at `point`. With `None`, aborts the snapshot in progress.
    pub fn set_capturing(&mut self, point: Option<Point>) {
        self.captured = point.zip(Some(self.state).filter(|state| *state != State::default()));
        self.rows.set_capturing(point.is_some());
    }

    /// Appends the next part of the snapshot. Returns `None` after the last one.
    #[inline]
    pub fn snapshot_next(&mut self, part: &mut Vec<u8>) -> Option<Captured> {
        let Some((point, state)) = self.captured.take() else { return self.rows.snapshot_next(part) };
        part.push(STATE);
        point.encode(part);
        part.extend(to_bytes(&state));
        Some(Captured::Returned)
    }

    /// Restores one part. Returns `None` if the part is invalid.
    pub fn restore(&mut self, tag: u8, part: &mut Cursor<'_>) -> Option<()> {
        if tag == STATE {
            let is_valid = |state: &State| state.next_row < SNAPSHOT_COUNTER_MAX / 2 && self.rows.is_empty();
            self.state = decode_state(part).map(|(_, state)| state).filter(is_valid)?;
            return Some(());
        }
        let (position, row) = self.rows.decode(part.rest())?;
        (self.state.first?..SNAPSHOT_COUNTER_MAX).contains(&position).then(|| _ = self.rows.set(position, Some(row)))
    }

    pub fn audit(&self, has_snapshot: bool) -> AuditResult {
        audit::require(has_snapshot || self.captured.is_none(), "the stream is saved for a snapshot that has ended")?;
        self.rows.audit(has_snapshot)
    }
}

impl Store {
    /// The last eight clusters from which this state was restored, one after the other; newest first.
    pub fn ancestors(&self) -> impl Iterator<Item = ClusterId> {
        self.stream.state.ancestors.into_iter().flatten()
    }

    /// Records, before a restore, that this state is from a backup of `cluster`.
    pub fn add_ancestor(&mut self, cluster: ClusterId) {
        let ancestors = &mut self.stream.state.ancestors;
        ancestors.rotate_right(1);
        ancestors[0] = Some(cluster);
    }

    pub(super) fn stream_end(&self) -> Point {
        let position = self.history.end().0 + self.stream.state.next_row;
        self.point(position, self.timestamps.now(), self.revision)
    }

    fn point(&self, position: u64, time: UnixTime, revision: Revision) -> Point {
        Point { position, time, revision, shift: self.calendar().shift_at(time) }
    }

    /// Appends a change to the stream. The change must be final, because a row cannot be rolled back. `revision` is the
    /// store's revision after the current request.
    pub(super) fn record_in_stream(&mut self, change: StreamChange<'_>, revision: Revision) {
        if self.stream.state.first.is_none() {
            return;
        }
        let Point { position, time, revision: revision_before, .. } = self.stream_end();
        let mut bytes = Vec::new();
        self.timestamps.unpack(self.timestamps.current()).author.encode(&mut bytes);
        change.encode(&mut bytes);
        let bytes_max = ROW_BYTES_MAX.min(self.history_bytes / 4).min(self.table_bytes_max());
        let Stream { state, rows, .. } = &mut self.stream;
        rows.set(position, Some(Row { number: state.next_row, time, revision_before, revision, bytes }));
        state.next_row += 1;
        while (rows.bytes + rows.len() * ROW_OVERHEAD_BYTES) as u64 > bytes_max
            && let Some(&oldest) = rows.keys().next()
        {
            rows.set(oldest, None);
            state.first = Some(oldest + 1);
        }
    }

    /// Continues the stream as if it had had `row_count` rows, all of them removed. An archive may end with changes
    /// that the cluster has lost, so its writer must find a gap, and take a new base.
    pub(super) fn skip_in_stream(&mut self, row_count: u64) {
        let Stream { state, rows, .. } = &mut self.stream;
        if state.first.is_none() {
            return;
        }
        while let Some(&oldest) = rows.keys().next() {
            rows.set(oldest, None);
        }
        state.next_row = row_count.min(SNAPSHOT_COUNTER_MAX / 4).max(state.next_row + 1);
        state.first = Some(self.history.end().0 + state.next_row);
    }

    pub(super) fn execute_backup(
        &mut self,
        request: BackupRequest,
        writer: &mut ReplyWriter<'_>,
    ) -> Result<(), ExecutionError> {
        let end = self.stream_end();
        let state = &mut self.stream.state;
        match request {
            // `Read` must not be executed as a write: its result depends on which compacted changes are still in
            // memory, and that differs between members.
            BackupRequest::Read { .. } | BackupRequest::IsAncestor(_) => return Err(ExecutionError::Malformed),
            BackupRequest::Follow => {
                state.first.get_or_insert(end.position);
                writer.write_stream_page(&Page { first: end.position, end, more: false, records: b"" });
            }
            BackupRequest::Report { time, warn_after } => {
                // A report without a time counts only if it is the first report. It starts the timer, so that a backup
                // becomes overdue even if none is ever taken.
                if time.is_known() || state.last_backup.is_none() {
                    let time = time.min(end.time);
                    let since = if time.is_known() { time } else { end.time };
                    let overdue_at = since + warn_after;
                    state.last_backup =
                        Some(LastBackup { time, overdue_at: (warn_after > Nanos::ZERO).then_some(overdue_at) });
                }
                writer.write_done();
            }
        }
        Ok(())
    }

    /// A lower bound on the time at which the stream reaches `position`. `None` if the change before `position` is no
    /// longer in memory.
    fn earliest_time_at(&self, position: u64) -> Option<UnixTime> {
        let Stream { state, rows, .. } = &self.stream;
        if state.first.is_none() || position > self.stream_end().position {
            return Some(self.timestamps.now());
        }
        let previous = position.checked_sub(1)?;
        let rows_before = match rows.range(previous..).next() {
            Some((row_position, row)) if *row_position == previous => return Some(row.time),
            later => later.map_or(state.next_row, |(_, row)| row.number),
        };
        let mut changes = self.history.range(Position(previous.checked_sub(rows_before)?)..self.history.end());
        changes.next().map(|(_, change)| change.timestamp.time())
    }

    /// Writes the page of the stream that begins at position `first`. Compacted changes are served while they are in
    /// memory, so a compaction causes no gap for an archive writer (the client that reads the stream) that keeps up.
    pub(super) fn read_stream(
        &self,
        first: u64,
        time: UnixTime,
        writer: &mut ReplyWriter<'_>,
    ) -> Result<(), ExecutionError> {
        if let Some(earliest) = self.earliest_time_at(first).filter(|earliest| time < *earliest) {
            return Err(ExecutionError::TimeTooOld(earliest));
        }
        let state = &self.stream.state;
        let compacted = || ExecutionError::Compacted(self.history.compacted());
        let mut end = self.stream_end();
        let mut rows = self.stream.rows.range(first..).peekable();
        let oldest =
            state.first.filter(|_| first <= end.position).ok_or(ExecutionError::FutureRevision(self.revision))?;
        let rows_before = rows.peek().map_or(state.next_row, |(_, row)| row.number);
        let changes_before = first.checked_sub(rows_before).filter(|_| first >= oldest).ok_or_else(compacted)?;
        let mut changes = self.history.range(Position(changes_before)..self.history.end());
        let mut records = RecordWriter::default();
        let mut authors = BTreeMap::new();
        let watch_all = Watch::new(Keys::ALL);
        for (count, position) in (first..end.position).enumerate() {
            let is_full =
                count >= self.work_limits.scanned_changes || records.bytes.len() >= self.work_limits.reply_bytes;
            if let Some((_, row)) = rows.next_if(|(row_position, _)| **row_position == position) {
                if is_full {
                    end = self.point(position, row.time, row.revision_before);
                    break;
                }
                records.begin(row.revision, row.time, None);
                records.bytes.extend_from_slice(&row.bytes);
                continue;
            }
            let (history_position, change) = changes.next().ok_or_else(compacted)?;
            let revision = change.revision;
            let time = change.timestamp.time();
            if is_full {
                end = self.point(position, time, Revision(revision.0.saturating_sub(1)));
                break;
            }
            let author = self.timestamps.authors.row_at(change.timestamp.author(), revision);
            let known_number = authors.get(&author).copied();
            let number = records.begin(revision, time, known_number);
            if known_number.is_none() {
                authors.insert(author, number);
                self.timestamps.authors.get_row(author).encode(&mut records.bytes);
            }
            let crate::Pair { key, value, metadata: Metadata { lease, .. } } =
                self.event(&watch_all, history_position, change, usize::MAX).pair;
            let change =
                if change.is_deletion { StreamChange::Delete { key } } else { StreamChange::Put { key, value, lease } };
            change.encode(&mut records.bytes);
        }
        writer.write_stream_page(&Page {
            first,
            end,
            more: end.position < self.stream_end().position,
            records: &records.bytes,
        });
        Ok(())
    }

    // ---- Replay.

    /// Prepares a store that was restored from a backup for a replay of later changes. Returns `None` if the backup was
    /// not taken at `base`.
    pub(crate) fn begin_replay(&mut self, base: Point) -> Option<()> {
        let State { next_row, last_backup, ancestors, .. } = core::mem::take(&mut self.stream).state;
        self.stream.state.ancestors = ancestors;
        // The first base may precede the first report. A cluster that is restored from it must expect backups too.
        let due = LastBackup { time: UnixTime::UNKNOWN, overdue_at: Some(base.time) };
        self.stream.state.last_backup = last_backup.or(Some(due));
        let changes = base.position.checked_sub(next_row)?;
        self.history = History::new(Position(changes), self.revision);
        (changes < SNAPSHOT_COUNTER_MAX && base == self.point(base.position, self.timestamps.now(), self.revision))
            .then_some(())
    }

    /// Applies an archived change. Returns `None` if the change cannot have happened in this state. Log time stands
    /// still during a replay, so no lease expires: only an `EndLease` record removes a lease.
    pub(crate) fn replay(&mut self, record: &Record<'_>, keeps_history: bool) -> Option<()> {
        let revision =
            Some(record.revision).filter(|revision| (self.revision.0..SNAPSHOT_COUNTER_MAX).contains(&revision.0))?;
        let shift = if let StreamChange::Step { shift } = record.change { shift } else { self.calendar().shift() };
        self.timestamps.calendar.advance(record.timestamp.time, shift);
        self.timestamps.set_current(record.timestamp);
        let start = self.history.end();
        let timestamp = self.timestamps.current();
        match record.change {
            StreamChange::Put { lease, .. } if lease != LeaseId::NONE && !self.leases.exists(lease) => return None,
            StreamChange::Put { key, value, lease } => {
                let (created, version) =
                    self.get(key).map_or((revision, 0), |(_, metadata)| (metadata.created, metadata.version));
                let metadata = Metadata { created, modified: revision, version: version + 1, lease };
                let entry = Entry::new(xxh3_64(key), value.into(), metadata, start, timestamp);
                let key = Key::new(key);
                let before = self.replace(&key, entry);
                self.history.push(revision, key, before, false, timestamp);
            }
            StreamChange::Delete { key } => {
                let key = Key::new(key);
                let before = self.remove(&key)?;
                self.history.push(revision, key, Some(before), true, timestamp);
            }
            StreamChange::Grant { lease, ttl, owner, id_counter } => {
                if lease == LeaseId::NONE || self.leases.exists(lease) || ttl > TTL_MAX {
                    return None;
                }
                self.leases.grant(lease, Expiry { ttl, end: self.log_time + ttl });
                self.leases.id_counter = id_counter;
                self.users.set_owner(lease, owner);
                self.timestamps.set_grant(lease, Some(timestamp));
            }
            StreamChange::EndLease { lease } => {
                self.leases.remove(lease)?;
                self.users.set_owner(lease, None);
                self.timestamps.set_grant(lease, None);
            }
            StreamChange::Auth(request) => {
                let context = ApplyContext {
                    index: Index::ZERO,
                    position: 0,
                    log_time: self.log_time,
                    caller: CallerRef::default(),
                };
                self.users.execute(request, &context).ok()?;
                self.count_new_quotas();
            }
            StreamChange::RaiseRevision | StreamChange::Step { .. } => {}
        }
        self.revision = revision;
        let configured_history_bytes = self.history_bytes;
        self.history_bytes = if keeps_history { configured_history_bytes } else { 0 };
        self.finish_changes(start, revision, self.history.bytes());
        self.history_bytes = configured_history_bytes;
        Some(())
    }
}
