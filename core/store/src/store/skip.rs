//! The revisions that a cluster has skipped, because it was started from copies of its data directories.
//!
//! The originals may have issued those revisions to clients. A client that names one may have seen changes that are
//! lost, so it gets the error for a compacted revision, and starts over. All other clients keep their history.

use super::Store;
use crate::ExecutionError;
use iosdb_core::Revision;

impl Store {
    /// Continues at revision `first`. Only the latest skip is remembered, so the history before an earlier one is
    /// compacted, unless nothing has changed in between.
    pub(super) fn skip_to(&mut self, first: Revision) {
        let mut skipped = self.revision.next()..first;
        match self.skipped.take() {
            Some(earlier) if earlier.end == self.revision => skipped.start = earlier.start,
            Some(earlier) if earlier.end > self.history.compacted() => self.history.compact(earlier.end),
            _ => {}
        }
        self.skipped = Some(skipped);
        self.skip_in_stream(first.0);
        self.revision = first;
    }

    /// Fails if the store has never had this revision.
    pub(super) fn check_not_skipped(&self, revision: Revision) -> Result<(), ExecutionError> {
        match &self.skipped {
            Some(skipped) if skipped.contains(&revision) => Err(ExecutionError::Compacted(skipped.end)),
            _ => Ok(()),
        }
    }
}
