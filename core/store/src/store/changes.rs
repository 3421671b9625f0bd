//! Reads of the history, by key and by time. These reads see only retained changes, which are those that no compaction
//! has removed. So all members return the same results.

use super::{Entry, Store, history::Position, key::Key, timestamps::PackedTimestamp};
use crate::{
    ChangePage, ChangeQuery, Event, ExecutionError, Keys, List, TimestampedEvent, Watch, codec::Codec,
    reply::ReplyWriter,
};
use alloc::vec::Vec;
use core::ops::Range;
use iosdb_core::{Revision, UnixTime, work};

/// The encoded changes of a page.
struct Page<'q> {
    query: &'q ChangeQuery<'q>,
    writer: &'q ReplyWriter<'q>,
    bytes: Vec<u8>,
    count: u32,
}

impl Store {
    /// The maximum number of changes that are visited to fill one page.
    fn page_visits(&self) -> usize {
        self.work_limits.scanned_changes.saturating_mul(10)
    }

    /// Writes one page of changes. The page's cursor marks the boundary between visited and unvisited changes. The
    /// cursor is the history position of that boundary plus one, because 0 encodes "no cursor".
    pub(super) fn read_changes(
        &self,
        query: &ChangeQuery<'_>,
        writer: &mut ReplyWriter<'_>,
    ) -> Result<(), ExecutionError> {
        let positions = self.unread_positions(query)?;
        let mut page = Page { query, writer, bytes: Vec::new(), count: 0 };
        let boundary = match (query.newest_first, query.keys) {
            (true, Keys::One(key)) => self.fill_page_from_key(&mut page, key, positions),
            (true, _) => self.fill_page(&mut page, positions.rev()).map(|position| position + 1),
            (false, _) => self.fill_page(&mut page, positions),
        };
        let bytes = page.bytes;
        writer.meter.charge(work::cost_of_copying(bytes.len()));
        let changes = List::new(&bytes);
        let cursor = boundary.map(|boundary| boundary + 1);
        let now = self.calendar().wall_clock_time(self.timestamps.now());
        writer.write_changes(&ChangePage { changes, cursor, oldest: self.history.compacted(), now });
        Ok(())
    }

    /// The positions that the query has yet to visit. Fails if a compaction has removed changes that the reader still
    /// expects.
    fn unread_positions(&self, query: &ChangeQuery<'_>) -> Result<Range<u64>, ExecutionError> {
        let history = &self.history;
        let boundary = query.cursor.map(|cursor| cursor.saturating_sub(1));
        let is_compacted = match boundary {
            Some(boundary) if !query.newest_first => boundary < history.first().0,
            _ => (Revision(1)..history.compacted()).contains(&query.first),
        };
        if is_compacted {
            return Err(ExecutionError::Compacted(history.compacted()));
        }
        let start = history.partition_point(|change| change.revision < query.first).0;
        let end = history.partition_point(|change| change.revision <= query.last).0;
        Ok(if query.newest_first {
            start..end.min(boundary.unwrap_or(end))
        } else {
            start.max(boundary.unwrap_or(0))..end
        })
    }

    /// Visits the changes at `positions`, and adds those that match the query's keys to the page. Returns the position
    /// at which the next page starts, if there is a next page.
    fn fill_page(&self, page: &mut Page<'_>, positions: impl Iterator<Item = u64>) -> Option<u64> {
        let watch = Watch { previous: page.query.previous, ..Watch::new(page.query.keys) };
        for (visited, position) in positions.map(Position).enumerate() {
            let change = self.history.get(position).expect("only retained changes are read");
            page.writer.meter.charge(change.comparing_work());
            if visited == self.page_visits()
                || page.writer.check_work().is_err()
                || watch.keys.contains(change.key.as_slice())
                    && !self.add_to_page(
                        page,
                        self.event(&watch, position, change, page.query.value_bytes as usize),
                        change.timestamp,
                    )
            {
                return Some(position.0);
            }
        }
        None
    }

    /// Fills the page with the changes of one key, newest first. Each change links to the previous change of its key,
    /// so the changes of other keys cost nothing. If there is a next page, returns the end of the range of positions
    /// that are still unvisited.
    fn fill_page_from_key(&self, page: &mut Page<'_>, key: &[u8], positions: Range<u64>) -> Option<u64> {
        let history = &self.history;
        let current = self.entries.get(key);
        let latest = current.map(|entry| entry.change).or_else(|| history.deletion_of(&Key::new(key)))?;
        let newest = history
            .earliest_from(Position(positions.end), latest)
            .map_or(Some(latest), |position| history.previous(position));
        let chain = core::iter::successors(newest, |position| history.previous(*position)).map(|position| position.0);
        if let Some(position) = self.fill_page(page, chain.take_while(|position| positions.contains(position))) {
            return Some(position + 1);
        }
        // All retained changes of the key have been visited. The last item to report is the entry that the key had
        // before those changes, although the change that wrote this entry has been compacted.
        let oldest = history.earliest_from(history.first(), latest).and_then(|position| history.get(position));
        let is_selected = |entry: &&Entry| {
            let is_unread = page.query.cursor.is_none_or(|cursor| entry.change.0 < cursor.saturating_sub(1));
            is_unread && page.query.first == Revision(0) && entry.metadata.modified <= page.query.last
        };
        let entry = oldest.map_or(current, |change| change.before.as_ref()).filter(is_selected)?;
        let pair = self.checked_pair(key, entry, page.query.value_bytes as usize);
        let event = Event { revision: entry.metadata.modified, pair, deleted: false, previous: None };
        (!self.add_to_page(page, event, entry.timestamp)).then_some(history.first().0)
    }

    /// Adds a change, or returns false if the page is full. The first change of a page is exempt from the size limit.
    fn add_to_page(&self, page: &mut Page<'_>, mut event: Event<'_>, timestamp: PackedTimestamp) -> bool {
        if page.count == page.query.limit {
            return false;
        }
        let truncate_value = |value: &mut &[u8]| {
            let length = value.len() as u32;
            *value = &value[..length.min(page.query.value_bytes) as usize];
            length
        };
        let value_len = truncate_value(&mut event.pair.value);
        let previous_len = event.previous.as_mut().map_or(0, |previous| truncate_value(&mut previous.value));
        let timestamp = self.timestamps.unpack(timestamp);
        let is_compacted = event.revision < self.history.compacted();
        let start = page.bytes.len();
        TimestampedEvent { event, timestamp, value_len, previous_len, is_compacted }.encode(&mut page.bytes);
        if start > 0 && page.bytes.len() > self.work_limits.reply_bytes {
            page.bytes.truncate(start);
            return false;
        }
        page.count += 1;
        true
    }

    /// The revision that the store had reached at the time of day `time`. Fails if that revision is or might be
    /// compacted, or if the time is ambiguous because the clock was stepped.
    pub(super) fn revision_at(&self, time: UnixTime) -> Result<Revision, ExecutionError> {
        let history = &self.history;
        let calendar = self.calendar();
        let first_revision = self.timestamps.first_revision;
        let now = calendar.now();
        let first_time = calendar.since();
        let ambiguous_time_error =
            |times: [_; 2]| ExecutionError::DoubtfulTime(times.map(|time| self.revision_at_steady_time(time)));
        let time = calendar.steady_time(time).map_err(ambiguous_time_error)?;
        let oldest = if history.compacted() > first_revision {
            history.get(history.first()).map_or(now, |change| change.timestamp.time())
        } else if first_revision > Revision(1) {
            first_time
        } else {
            // The store was empty at all earlier times.
            UnixTime::UNKNOWN
        };
        if time < oldest || !now.is_known() && self.revision > Revision(1) {
            return Err(ExecutionError::TimeTooOld(calendar.wall_clock_time(oldest)));
        }
        Ok(self.revision_at_steady_time(time))
    }

    /// The revision before the first change in the history that is later than `time`.
    pub fn revision_at_steady_time(&self, time: UnixTime) -> Revision {
        let next = self.history.get(self.history.partition_point(|change| change.timestamp.time() <= time));
        next.map_or(self.revision, |change| Revision(change.revision.0.saturating_sub(1)))
    }
}
