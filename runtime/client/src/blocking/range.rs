//! The blocking ranges, pages and watches.

use super::{block_on, park_once_for};
use crate::{
    asynchronous,
    entry::{Change, Entry, Page},
    error::StoreError,
    history::{HistoryPage, PastChange},
};
use iosdb_core::Revision;
use iosdb_store::Part;
use std::{task::Poll, time::Duration};

/// A range of keys. A large result takes several requests, which all read the same revision.
#[derive(Clone, Debug)]
#[must_use = "`entries`, `keys`, `count` or `delete` sends the request"]
pub struct Range(pub(super) asynchronous::Range);

impl Range {
    /// Reads the keys as they were at this revision.
    pub fn at(self, revision: Revision) -> Self {
        Self(self.0.at(revision))
    }

    /// Reads or deletes only the first `limit` keys, in key order.
    pub fn limit(self, limit: u32) -> Self {
        Self(self.0.limit(limit))
    }

    /// Sets whether a watch also reports the value before each change. The default is `false`.
    pub fn previous_values(self, previous: bool) -> Self {
        Self(self.0.previous_values(previous))
    }

    /// Watches the keys, starting with the changes made at `revision`. `at` and `limit` do not apply.
    ///
    /// # Errors
    /// Fails if the store is closed, or was created without a cluster. Errors from the cluster, such as a compacted
    /// `revision`, are returned by the watch itself.
    pub fn watch_from(self, revision: Revision) -> Result<Watch, StoreError> {
        self.0.watch_from(revision).map(Watch)
    }

    /// Reads the range one request at a time, so that it need not fit into memory. `part` selects whether the pages
    /// contain entries, only keys, or only counts.
    pub fn pages(self, part: Part) -> Pages {
        Pages(self.0.pages(part))
    }

    /// Reads keys and values, in the order of the keys.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read. A read at a compacted or
    /// future revision is rejected.
    pub fn entries(self) -> Result<Vec<Entry>, StoreError> {
        block_on(self.0.entries())
    }

    /// Reads the keys, in order.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read. A read at a compacted or
    /// future revision is rejected.
    pub fn keys(self) -> Result<Vec<Vec<u8>>, StoreError> {
        block_on(self.0.keys())
    }

    /// Reads the changes of the keys, newest first. [`Range::at`] sets the newest revision to include, and
    /// [`Range::limit`] sets the maximum number of changes.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read.
    pub fn history(self) -> Result<Vec<PastChange>, StoreError> {
        block_on(self.0.history())
    }

    /// Counts the keys.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read. A read at a compacted or
    /// future revision is rejected.
    pub fn count(self) -> Result<u64, StoreError> {
        block_on(self.0.count())
    }

    /// Deletes any number of keys, at most `batch_keys` per request. Each request is atomic, but the whole deletion is
    /// not. After each request, `on_batch` is called with the number of deleted keys and the revision. Returns the last
    /// revision.
    ///
    /// # Errors
    /// Returns [`StoreError::Invalid`] if `batch_keys` is zero, or if [`Range::at`] or [`Range::limit`] was set.
    /// Otherwise fails like [`Range::delete`], and the keys of earlier requests stay deleted.
    pub fn delete_in_batches(
        self,
        batch_keys: u32,
        on_batch: impl FnMut(u64, Revision),
    ) -> Result<Revision, StoreError> {
        block_on(self.0.delete_in_batches(batch_keys, on_batch))
    }

    /// Deletes the keys atomically, and returns their number.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed. Returns [`StoreError::Invalid`] if [`Range::at`] was set. If there are too
    /// many keys for one request, use [`Range::delete_in_batches`].
    pub fn delete(self) -> Result<u64, StoreError> {
        block_on(self.0.delete())
    }
}

/// An iterator over the changes to the watched keys. Each change is delivered once and in order, even across failovers.
/// `next` waits for the next change. Dropping the iterator cancels the watch.
///
/// The cluster sends at most 1 MiB ahead of the reader, unless the changes of a single revision are larger than that.
/// The iterator ends after an error. An error means that the store was closed, or that a compaction has discarded the
/// next change. In the second case, start a new watch and read the keys again.
#[derive(Debug)]
pub struct Watch(pub(super) asynchronous::Watch);

impl Watch {
    /// Returns the changes of the next message, which ends with the last change of a revision. Returns `None` after an
    /// error.
    ///
    /// This method waits like [`std::thread::park_timeout`]: the batch is empty after `timeout`, after another thread
    /// has unparked this one, and after a spurious wakeup.
    ///
    /// # Errors
    /// Fails if the store was closed, or if the cluster rejects the watch, for example because compaction has discarded
    /// the next change.
    pub fn next_batch(&mut self, timeout: Duration) -> Option<Result<Vec<Change>, StoreError>> {
        match park_once_for(self.0.next_batch(), timeout) {
            Poll::Ready(batch) => batch,
            Poll::Pending => Some(Ok(Vec::new())),
        }
    }
}

impl Iterator for Watch {
    type Item = Result<Change, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.0.next())
    }
}

/// The pages of a range. There is at least one, and none follows an error.
#[derive(Debug)]
pub struct Pages(asynchronous::Pages);

impl Iterator for Pages {
    type Item = Result<Page, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.0.next())
    }
}

/// The pages of a query for past changes. There is at least one, and none follows an error.
#[derive(Debug)]
pub struct HistoryPages<'k>(pub(super) asynchronous::HistoryPages<'k>);

impl Iterator for HistoryPages<'_> {
    type Item = Result<HistoryPage, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.0.next())
    }
}
