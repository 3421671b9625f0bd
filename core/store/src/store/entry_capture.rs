//! Lets a snapshot in progress iterate over the entries as they were when the snapshot began.
//!
//! The history already holds every entry that a later change has replaced or deleted, so the snapshot reads it like any
//! read at a past revision, and a write pays nothing for a snapshot. Memory is needed only if such a change is
//! compacted and freed before the snapshot has reached its key. The replaced entry is then *saved* here.
//!
//! A saved entry can be [returned early](EntryCapture::take_saved), out of the order of keys, to free its memory. No
//! record of that is needed: all that the store still has of that key is newer than the snapshot, and is skipped.

use super::{
    Entry,
    entries::Entries,
    history::{Change, History, Position, ReadView},
    key::Key,
};
use alloc::collections::BTreeMap;
use core::ops::Bound;
use iosdb_core::{Revision, service::Captured};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct EntryCapture {
    /// The store's revision when the snapshot began.
    revision: Revision,
    /// The history position of the first change after that revision.
    first_later_change: Position,
    /// The snapshot is done with this key and with all lower ones.
    last_visited: Option<Key>,
    /// Entries of the snapshot that exist nowhere else. Their keys are above `last_visited`.
    saved: BTreeMap<Key, Entry>,
    saved_bytes: u64,
}

impl EntryCapture {
    pub fn begin(revision: Revision, first_later_change: Position) -> Self {
        Self { revision, first_later_change, last_visited: None, saved: BTreeMap::new(), saved_bytes: 0 }
    }

    /// The approximate memory use of the saved entries, in bytes.
    pub fn saved_bytes(&self) -> u64 {
        self.saved_bytes
    }

    /// Must be called for each change that the history frees.
    #[inline]
    pub fn change_freed(&mut self, change: Change) {
        if change.revision > self.revision
            && let Some(entry) = change.before
        {
            self.save(change.key, entry);
        }
    }

    /// Saves an entry that is about to leave the store's memory, if the snapshot still needs it.
    pub fn save(&mut self, key: Key, entry: Entry) {
        let is_visited = self.last_visited.as_ref().is_some_and(|last_visited| key <= *last_visited);
        if entry.metadata.modified <= self.revision && !is_visited && !self.saved.contains_key(&key) {
            self.saved_bytes += entry.weight(&key);
            self.saved.insert(key, entry);
        }
    }

    /// Removes the saved entry that the iteration would reach last.
    pub fn take_saved(&mut self) -> Option<(Key, Entry)> {
        let (key, entry) = self.saved.pop_last()?;
        self.saved_bytes -= entry.weight(&key);
        Some((key, entry))
    }

    /// Visits the next key, and passes its entry to `take` if the snapshot includes one.
    pub fn step(&mut self, entries: &Entries, history: &History, take: impl FnOnce(&Key, &Entry)) -> Captured {
        let next = self.next_in_store(entries, history);
        let is_saved_next = |saved_key: &Key| next.is_none_or(|(key, _)| saved_key <= key);
        if let Some(first_saved) = self.saved.first_entry().filter(|saved| is_saved_next(saved.key())) {
            let (key, entry) = first_saved.remove_entry();
            self.saved_bytes -= entry.weight(&key);
            take(&key, &entry);
            self.last_visited = Some(key);
            return Captured::Returned;
        }
        let Some((key, entry)) = next else { return Captured::End };
        self.last_visited = Some(key.clone());
        match entry {
            Some(entry) => {
                take(key, entry);
                Captured::Returned
            }
            None => Captured::Skipped,
        }
    }

    /// The next key that exists now or was deleted since the snapshot began. Its entry is `None` if the key did not
    /// exist at that time, or if the entry has left the history.
    fn next_in_store<'s>(&self, entries: &'s Entries, history: &'s History) -> Option<(&'s Key, Option<&'s Entry>)> {
        let after = self.last_visited.as_ref();
        let live = entries.range(after.map_or(Bound::Unbounded, Bound::Excluded)).next();
        let deleted = history.next_deleted_key(after, self.first_later_change);
        let (key, latest_change) = match (live, deleted) {
            (Some((live_key, _)), Some(deleted)) if deleted.0 < live_key => deleted,
            (Some((key, entry)), _) if entry.metadata.modified <= self.revision => return Some((key, Some(entry))),
            (Some((key, entry)), _) => (key, entry.change),
            (None, deleted) => deleted?,
        };
        let first_change = history.first_after(ReadView::at(self.revision), latest_change);
        let replaced = first_change.and_then(|change| change.before.as_ref());
        Some((key, replaced.filter(|entry| entry.metadata.modified <= self.revision)))
    }
}
