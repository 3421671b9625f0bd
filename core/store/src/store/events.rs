//! The events of a watch, read from the history.

use super::{
    Store,
    history::{Candidates, Change, Position, ReadView, StateAfter},
};
use crate::{Event, Metadata, Pair, Watch, codec::Codec};
use alloc::vec::Vec;
use iosdb_core::{LeaseId, Revision, service::EventCursor, work};

impl Store {
    /// The events of a watch, as [`iosdb_core::service::Watchable::events`] returns them.
    pub(super) fn collect_events(
        &mut self,
        watch: &Watch<'_>,
        from: EventCursor,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> EventCursor {
        let start = out.len();
        let mut revision = from.revision;
        assert!(revision >= self.history.oldest_in_memory(), "revision {revision} is no longer in memory");
        let mut revision_start = start;
        let work_before = self.meter.reading();
        let first = Position(self.history.first_at(revision).0 + from.offset);
        let mut candidates = Candidates::new(watch, first, &self.work_limits);
        for visited in 0.. {
            let Some(position) = candidates.next(&mut self.history, &self.meter) else { break };
            let change = self.history.in_memory(position).expect("no change after `from` is freed");
            if change.revision != revision {
                if out.len() - start >= bytes_max || self.has_scanned_enough(visited, work_before) {
                    return change.revision.into();
                }
                revision = change.revision;
                revision_start = out.len();
            } else if out.len() - revision_start >= bytes_max.max(self.work_limits.reply_bytes) {
                if revision_start > start {
                    // Leave this revision to the next message. A partial revision never shares a message with other
                    // revisions, so that the client need not parse the message to find where the partial revision
                    // begins.
                    self.meter.charge(work::cost_of_copying(out.len() - revision_start));
                    out.truncate(revision_start);
                    return revision.into();
                }
                return EventCursor { revision, offset: position.0 - self.history.first_at(revision).0 };
            }
            self.meter.charge(change.comparing_work());
            if watch.wants(change.kind()) && watch.keys.contains(change.key.as_slice()) {
                self.event(watch, position, change, usize::MAX).encode(out);
            }
        }
        from.revision.max(self.revision.next()).into()
    }

    /// Builds the event of a change. The caller uses only the first `used_bytes` of each value.
    pub(super) fn event<'s>(
        &'s self,
        watch: &Watch<'_>,
        position: Position,
        change: &'s Change,
        used_bytes: usize,
    ) -> Event<'s> {
        let key = change.key.as_slice();
        self.meter.charge(work::SEARCH + work::cost_of_copying(key.len()));
        let after = match self.history.state_after(position, change) {
            StateAfter::Absent => None,
            StateAfter::Replaced(entry) => Some(entry),
            StateAfter::Current => Some(self.entries.get(key).expect("the key was not changed again")),
        };
        let tombstone = Metadata { modified: change.revision, lease: LeaseId::NONE, ..Metadata::default() };
        let mut before = change.before.as_ref().filter(|_| watch.previous);
        if before.is_some_and(|entry| entry.metadata.modified == change.revision) {
            // The request that made this change also wrote the previous entry, so no client has seen that entry. As in
            // etcd, report the entry from before the request.
            let first = self.history.first_after(ReadView::at(Revision(change.revision.0 - 1)), position);
            before = first.and_then(|first| first.before.as_ref());
        }
        Event {
            revision: change.revision,
            pair: after.map_or(Pair { key, value: b"", metadata: tombstone }, |entry| {
                self.checked_pair(key, entry, used_bytes)
            }),
            deleted: change.is_deletion,
            previous: before.map(|entry| self.checked_pair(key, entry, used_bytes)),
        }
    }
}
