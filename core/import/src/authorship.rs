//! Tells the import's own changes in Ios from those of other clients.
//!
//! A run of the import remembers the revision of Ios up to which it has accounted for every change. Each write has the
//! condition that its key has not changed since that revision. So the import cannot overwrite another client's change,
//! however its requests are delayed or repeated. Whenever a reply shows a revision that the import has not created
//! itself, it reads the authors of the changes in between, and stops if one of them is another client.
//!
//! The import stores no key of its own. Instead, its program name describes the run. Ios records that name with each
//! change, and keeps it for the last write of a key even after a compaction. So a later run can find the earlier one.

use alloc::{
    format,
    string::{String, ToString},
    vec::Vec,
};
use bytes::Bytes;
use core::ops::ControlFlow;
use iosdb_core::Revision;
use iosdb_store::{Author, Compare, Keys, Relation, Target, TimestampedEvent};

const PROGRAM_PREFIX: &str = "ios import ";
/// A longer key may not fit into a request twice, once in the condition and once in the write.
const CONDITION_KEY_BYTES_MAX: usize = 64 << 10;

/// The condition that `key` has not been written or deleted after `revision`. For a very long key, the condition is
/// that no key with the same beginning has been written. `end` holds the end of that range.
pub fn unchanged_since<'a>(key: &'a [u8], revision: Revision, end: &'a mut Vec<u8>) -> Compare<'a> {
    let keys = match key.len() <= CONDITION_KEY_BYTES_MAX {
        true => Keys::One(key),
        false => Keys::with_prefix(&key[..CONDITION_KEY_BYTES_MAX], b"", end),
    };
    Compare { keys, relation: Relation::Less, target: Target::Changed(revision.next()) }
}

/// A past change of a key in Ios.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    pub revision: Revision,
    pub key: Bytes,
    pub is_deletion: bool,
    /// The author, as `ios history` prints it.
    pub author: String,
    origin: Origin,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Origin {
    LeaseExpiry,
    Import(Run),
    OtherClient,
}

impl Change {
    pub(crate) fn of(TimestampedEvent { event, timestamp, .. }: TimestampedEvent<'_>) -> Self {
        let author = timestamp.author;
        let origin = match author.program().and_then(Run::from_program_name) {
            Some(run) => Origin::Import(run),
            None if author == Author::LeaseExpiry => Origin::LeaseExpiry,
            None => Origin::OtherClient,
        };
        let key = Bytes::copy_from_slice(event.pair.key);
        Self { revision: event.revision, key, is_deletion: event.deleted, author: author.to_string(), origin }
    }
}

/// One run of the import, identified by the state of both stores when it began.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Run {
    pub etcd_cluster: u64,
    pub etcd_revision: i64,
    pub ios_revision: Revision,
}

impl Run {
    /// The numbers are hexadecimal, so that the longest name fits into `Caller::PROGRAM_MAX` bytes.
    pub fn program_name(&self) -> String {
        format!("{PROGRAM_PREFIX}{:x}-{:x}-{:x}", self.etcd_cluster, self.etcd_revision, self.ios_revision.0)
    }

    pub fn from_program_name(name: &str) -> Option<Self> {
        let mut numbers = name.strip_prefix(PROGRAM_PREFIX)?.split('-');
        let mut next = || u64::from_str_radix(numbers.next()?, 16).ok();
        Some(Self { etcd_cluster: next()?, etcd_revision: next()?.cast_signed(), ios_revision: Revision(next()?) })
    }

    /// Returns the change as an error if another client has made it since the run began. The expiry of a lease is no
    /// such change: it only makes the copy stale.
    pub fn check_change(&self, change: Change) -> Result<(), Change> {
        let is_expected = change.revision <= self.ios_revision
            || change.origin == Origin::LeaseExpiry
            || change.origin == Origin::Import(*self);
        if is_expected { Ok(()) } else { Err(change) }
    }
}

/// Searches the changes of Ios, newest first, for the last run and for changes of other clients since it began.
#[derive(Default)]
pub struct PreviousRunSearch {
    /// The run, with its last change.
    found: Option<(Run, Change)>,
    /// The newest change of another client.
    other_change: Option<Change>,
}

impl PreviousRunSearch {
    /// Breaks when older changes no longer matter.
    pub fn add(&mut self, change: Change) -> ControlFlow<()> {
        let revision = change.revision;
        match (&self.found, change.origin) {
            (_, Origin::LeaseExpiry) => {}
            (None, Origin::Import(run)) => self.found = Some((run, change)),
            (Some((run, _)), _) if revision <= run.ios_revision => return ControlFlow::Break(()),
            // A run notices another client's change with its next write, so only its last write can follow one.
            (Some((_, last)), Origin::Import(_)) if revision < last.revision => return ControlFlow::Break(()),
            (Some(_), Origin::Import(_)) => {}
            (_, Origin::OtherClient) => _ = self.other_change.get_or_insert(change),
        }
        ControlFlow::Continue(())
    }

    /// The run and the last key that it wrote, or `None` if no import has left a trace. The error is the newest
    /// change of another client since that run began.
    pub fn finish(self) -> Result<Option<(Run, Bytes)>, Change> {
        match (self.found, self.other_change) {
            (Some(_), Some(change)) => Err(change),
            (found, _) => Ok(found.map(|(run, last)| (run, last.key))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::Caller;

    const RUN: Run = Run { etcd_cluster: 7, etcd_revision: 3, ios_revision: Revision(10) };

    /// A change by the `i`mport, another `c`lient, or the `e`xpiry of a lease.
    fn change(revision: u64, kind: char) -> Change {
        let origin = match kind {
            'i' => Origin::Import(RUN),
            'c' => Origin::OtherClient,
            _ => Origin::LeaseExpiry,
        };
        Change { revision: Revision(revision), key: "k".into(), is_deletion: false, author: String::new(), origin }
    }

    #[test]
    fn the_longest_program_name_is_recorded_whole() {
        let run = Run { etcd_cluster: u64::MAX, etcd_revision: i64::MAX, ios_revision: Revision(u64::MAX) };
        assert!(run.program_name().len() <= Caller::PROGRAM_MAX);
        assert_eq!(Run::from_program_name(&run.program_name()), Some(run));
    }

    #[test]
    fn a_run_tolerates_only_itself_expiries_and_older_changes() {
        for (revision, kind, is_tolerated) in [(11, 'i', true), (11, 'e', true), (10, 'c', true), (11, 'c', false)] {
            assert_eq!(RUN.check_change(change(revision, kind)).is_ok(), is_tolerated, "{revision} {kind}");
        }
        assert!(Run { ios_revision: Revision(9), ..RUN }.check_change(change(11, 'i')).is_err());
    }

    #[test]
    fn a_later_run_finds_changes_of_other_clients_since_the_previous_run_began() {
        // Each history begins at revision 10, just before the run.
        let search = |history: &str| {
            let changes: Vec<Change> = (10..).zip(history.chars()).map(|(at, kind)| change(at, kind)).collect();
            let mut search = PreviousRunSearch::default();
            _ = changes.into_iter().rev().try_for_each(|change| search.add(change));
            search.finish().map(|found| found.is_some()).ok()
        };
        assert_eq!(search("cce"), Some(false));
        for history in ["ci", "ciie", "ciei"] {
            assert_eq!(search(history), Some(true), "{history}");
        }
        for history in ["cic", "ciice", "cici", "cci", "cicei"] {
            assert_eq!(search(history), None, "{history}");
        }
    }
}
