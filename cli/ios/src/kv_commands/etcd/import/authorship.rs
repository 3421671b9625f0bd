//! Tells the import's own changes in Ios from those of other clients.
//!
//! A run of the import remembers the revision of Ios up to which it has accounted for every change. Each write has the
//! condition that its key has not changed since that revision. So the import cannot overwrite another client's change,
//! however its requests are delayed or repeated. Whenever a reply shows a revision that the import has not created
//! itself, it reads the authors of the changes in between, and stops if one of them is another client.
//!
//! The import stores no key of its own. Instead, its program name describes the run. Ios records that name with each
//! change, and keeps it for the last write of a key even after a compaction. So a later run can find the earlier one.

use super::Conflict;
use bytes::Bytes;
use iosdb_client::{Author, PastChange};
use iosdb_core::Revision;
use iosdb_store::{Compare, Keys, Relation, Target};
use std::ops::ControlFlow;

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

    fn of(author: &Author) -> Option<Self> {
        let Author::Client { program: Some(program), .. } = author else { return None };
        Self::from_program_name(program)
    }

    /// Fails if another client has made this change since the run began. The expiry of a lease is no such change: it
    /// only makes the copy stale.
    pub fn check_change(&self, past: PastChange) -> Result<(), Conflict> {
        let is_expected = past.change.revision <= self.ios_revision
            || past.author == Author::LeaseExpiry
            || Self::of(&past.author) == Some(*self);
        if is_expected { Ok(()) } else { Err(Conflict::OtherWriter(past.into())) }
    }
}

/// Searches the changes of Ios, newest first, for the last run and for changes of other clients since it began.
#[derive(Default)]
pub struct PreviousRunSearch {
    /// The run, with its last change.
    found: Option<(Run, PastChange)>,
    /// The newest change of another client.
    other_change: Option<PastChange>,
}

impl PreviousRunSearch {
    /// Breaks when older changes no longer matter.
    pub fn add(&mut self, past: PastChange) -> ControlFlow<()> {
        let revision = past.change.revision;
        match (&self.found, Run::of(&past.author)) {
            _ if past.author == Author::LeaseExpiry => {}
            (None, Some(run)) => self.found = Some((run, past)),
            (Some((run, _)), _) if revision <= run.ios_revision => return ControlFlow::Break(()),
            // A run notices another client's change with its next write, so only its last write can follow one.
            (Some((_, last)), Some(_)) if revision < last.change.revision => return ControlFlow::Break(()),
            (Some(_), Some(_)) => {}
            (_, None) => _ = self.other_change.get_or_insert(past),
        }
        ControlFlow::Continue(())
    }

    /// The run and the last key that it wrote, or `None` if no import has left a trace.
    pub fn finish(self) -> Result<Option<(Run, Bytes)>, Conflict> {
        match (self.found, self.other_change) {
            (Some(_), Some(past)) => Err(Conflict::OtherWriter(past.into())),
            (found, _) => Ok(found.map(|(run, last)| (run, last.change.key.into()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_client::Change;
    use iosdb_core::Caller;

    const RUN: Run = Run { etcd_cluster: 7, etcd_revision: 3, ios_revision: Revision(10) };

    /// A change by the `i`mport, another `c`lient, or the `e`xpiry of a lease.
    fn change(revision: u64, kind: char) -> PastChange {
        let client = |program| Author::Client { user: None, address: None, program: Some(program) };
        let author = match kind {
            'i' => client(RUN.program_name()),
            'c' => client("app".to_owned()),
            _ => Author::LeaseExpiry,
        };
        let change = Change { revision: Revision(revision), key: b"k".into(), value: None, previous: None };
        PastChange { change, time: None, author, value_len: 0, is_compacted: false }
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
            let changes: Vec<PastChange> = (10..).zip(history.chars()).map(|(at, kind)| change(at, kind)).collect();
            let mut search = PreviousRunSearch::default();
            _ = changes.into_iter().rev().try_for_each(|past| search.add(past));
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
