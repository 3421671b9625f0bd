//! Decides whether the etcd that responds now continues the one that was copied.
//!
//! If etcd has lost its data, a copy would delete the same data in Ios. The cluster id does not always show such a
//! loss, because etcd derives it from its flags. A fallen revision or Raft index does, but only until the new etcd has
//! passed the old numbers. So before the import repairs any difference, it also looks for [`Evidence`] in the keys.

use crate::conflict::Conflict;
use alloc::vec::Vec;
use bytes::Bytes;
use iosdb_core::{LeaseId, Revision};
use iosdb_gateway::messages::mvccpb::KeyValue;

/// How many of the keys that a copy would delete, and of those that it would overwrite, are looked up in etcd's
/// history.
const LOOKUPS_MAX: usize = 64;

/// How far an etcd cluster has got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    pub cluster: u64,
    pub revision: i64,
    /// The commit index of its Raft log.
    pub log_index: u64,
}

/// The value and the lease of a key, or `None` if the key does not exist.
pub type KeyState = Option<(Bytes, LeaseId)>;

/// A key that at least one of the stores has.
#[derive(Default)]
pub struct Versions {
    pub in_etcd: Option<KeyValue>,
    pub in_ios: KeyState,
    /// The revision at which the key was last written in Ios.
    pub ios_revision: Revision,
}

/// A revision of etcd that has been copied.
#[derive(Clone, Debug)]
pub struct Baseline {
    pub revision: i64,
    pub extent: Extent,
}

/// How closely Ios matches the revision of a [`Baseline`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Extent {
    Exact,
    /// Ios may also have later changes.
    AtLeast,
    /// Like `AtLeast`, but only up to `last_key`, because the copy may have been interrupted there. It began when Ios
    /// was at the revision `began_at`.
    Through {
        last_key: Bytes,
        began_at: Revision,
    },
}

pub fn check_position(earlier: Position, later: Position) -> Result<(), Conflict> {
    if later.cluster != earlier.cluster {
        return Err(Conflict::OtherCluster { from: earlier.cluster, to: later.cluster });
    }
    if later.revision < earlier.revision {
        let from = earlier.revision.cast_unsigned();
        return Err(Conflict::RevisionFell { store: "etcd", from, to: later.revision.cast_unsigned() });
    }
    Ok(())
}

/// A restore starts a new log, even if it raises the revision. Use this check only after a new connection, because a
/// proxy can report the indexes of different members in turn.
pub fn check_log_index(earlier: Position, later: Position) -> Result<(), Conflict> {
    if later.log_index < earlier.log_index {
        return Err(Conflict::LogIndexFell { from: earlier.log_index, to: later.log_index });
    }
    Ok(())
}

/// A value in Ios that a copy would overwrite or delete.
struct Outdated {
    key: Bytes,
    value: Bytes,
    is_deleted: bool,
    /// Whether it may stem from before the baseline, because the copy of the baseline may not have got to its key.
    may_be_older: bool,
}

/// What a comparison of the stores shows about etcd's history.
///
/// If etcd continues what was copied, then each outdated value in Ios was once in etcd. So the import looks for a
/// sample of them, first at the baseline's revision, and then among the later changes. Keys with a lease are left out,
/// because the lease may have expired in either store.
pub struct Evidence<'b> {
    baseline: &'b Baseline,
    /// Whether anything shows that the history continues: an unbroken connection, or a value that both stores know.
    is_recognized: bool,
    /// The sampled values that have not been found in etcd's history yet, in the order of their keys.
    unexplained: Vec<Outdated>,
}

impl<'b> Evidence<'b> {
    pub fn new(baseline: &'b Baseline, has_reconnected: bool) -> Self {
        Self { baseline, is_recognized: !has_reconnected, unexplained: Vec::new() }
    }

    /// Adds the next key of the comparison. Fails if etcd's version of the key is old enough to have been copied, but
    /// differs from that in Ios.
    pub fn add(&mut self, key: &Bytes, versions: &Versions) -> Result<(), Conflict> {
        let (was_copied, may_be_older) = match &self.baseline.extent {
            Extent::Through { last_key, began_at } if key > last_key => (false, versions.ios_revision <= *began_at),
            _ => (true, false),
        };
        let ios_value = versions.in_ios.as_ref().map(|(value, _)| value);
        let etcd_value = versions.in_etcd.as_ref().map(|entry| &entry.value);
        if let Some(entry) = versions.in_etcd.as_ref().filter(|entry| entry.mod_revision <= self.baseline.revision) {
            let may_have_expired = ios_value.is_none() && entry.lease != 0;
            if ios_value == etcd_value {
                self.is_recognized = true;
            } else if was_copied && !may_have_expired {
                return Err(Conflict::OtherValue { key: key.clone() });
            }
        }
        if let Some((value, LeaseId::NONE)) = &versions.in_ios
            && ios_value != etcd_value
        {
            let is_deleted = etcd_value.is_none();
            self.sample(Outdated { key: key.clone(), value: value.clone(), is_deleted, may_be_older });
        }
        Ok(())
    }

    fn sample(&mut self, outdated: Outdated) {
        if self.unexplained.iter().filter(|other| other.is_deleted == outdated.is_deleted).count() < LOOKUPS_MAX {
            self.unexplained.push(outdated);
        }
    }

    pub fn unexplained_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.unexplained.iter().map(|outdated| &outdated.key)
    }

    /// Adds an entry that etcd has had at some time.
    pub fn add_past_entry(&mut self, entry: &KeyValue) {
        if let Ok(position) = self.unexplained.binary_search_by(|outdated| outdated.key.cmp(&entry.key))
            && self.unexplained[position].value == entry.value
        {
            self.unexplained.remove(position);
            self.is_recognized = true;
        }
    }

    /// The first revision whose changes must be searched, once the entries at the baseline have been added. `None` if
    /// no change can explain any more values.
    pub fn search_start(&self) -> Option<i64> {
        if self.unexplained.is_empty() || self.baseline.extent == Extent::Exact {
            return None;
        }
        let has_older = self.unexplained.iter().any(|outdated| outdated.may_be_older);
        Some(if has_older { 1 } else { self.baseline.revision + 1 })
    }

    /// Decides whether the outdated values may be overwritten and deleted. `has_read_history` is false if a part of the
    /// history could not be read, usually because it is compacted.
    pub fn verdict(&self, has_read_history: bool) -> Result<(), Conflict> {
        let is_doubtful = |outdated: &&Outdated| has_read_history || outdated.is_deleted && !self.is_recognized;
        // A deletion is the more telling sign.
        match self.unexplained.iter().filter(is_doubtful).min_by_key(|outdated| !outdated.is_deleted) {
            Some(Outdated { key, is_deleted: true, .. }) => Err(Conflict::UnknownKey { key: key.clone() }),
            Some(Outdated { key, .. }) => Err(Conflict::UnknownValue { key: key.clone() }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A key with its value and `mod_revision` in etcd, and its value in Ios.
    type Row = (&'static str, Option<(&'static str, i64)>, Option<&'static str>);

    const UNCHANGED: Row = ("a", Some(("1", 5)), Some("1"));
    const CHANGED: Row = ("b", Some(("2", 11)), Some("1"));
    const MISSING: Row = ("c", None, Some("1"));

    fn entry(key: &'static str, value: &'static str, mod_revision: i64) -> KeyValue {
        KeyValue { key: key.into(), value: value.into(), mod_revision, ..Default::default() }
    }

    /// A baseline whose run has begun after Ios wrote all of its keys.
    fn through(last_key: &'static str) -> Extent {
        Extent::Through { last_key: last_key.into(), began_at: Revision(7) }
    }

    /// The evidence of these rows, after a new connection.
    fn compare<'b>(baseline: &'b Baseline, rows: &[Row]) -> Result<Evidence<'b>, Conflict> {
        let mut evidence = Evidence::new(baseline, true);
        for &(key, in_etcd, in_ios) in rows {
            let in_etcd = in_etcd.map(|(value, mod_revision)| entry(key, value, mod_revision));
            let in_ios = in_ios.map(|value| (value.into(), LeaseId::NONE));
            evidence.add(&key.into(), &Versions { in_etcd, in_ios, ios_revision: Revision(7) })?;
        }
        Ok(evidence)
    }

    /// Whether these rows continue a baseline at revision 10. `history` has keys and values, unless it is compacted.
    fn continues(extent: Extent, rows: &[Row], history: Option<&[(&'static str, &'static str)]>) -> bool {
        let baseline = Baseline { revision: 10, extent };
        let Ok(mut evidence) = compare(&baseline, rows) else { return false };
        for (key, value) in history.unwrap_or_default() {
            evidence.add_past_entry(&entry(key, value, 1));
        }
        evidence.verdict(history.is_some()).is_ok()
    }

    #[test]
    fn an_old_version_that_differs_is_a_conflict_if_it_has_been_copied() {
        for row in [("b", Some(("2", 10)), Some("1")), ("b", Some(("2", 10)), None)] {
            assert!(!continues(Extent::AtLeast, &[UNCHANGED, row], None));
            assert!(!continues(through("b"), &[UNCHANGED, row], None));
            assert!(continues(through("a"), &[UNCHANGED, row], None));
        }
    }

    #[test]
    fn without_a_history_a_key_is_deleted_only_if_etcd_is_recognized() {
        assert!(continues(Extent::Exact, &[CHANGED], None));
        assert!(continues(Extent::Exact, &[UNCHANGED, MISSING], None));
        assert!(!continues(Extent::Exact, &[CHANGED, MISSING], None));
    }

    #[test]
    fn a_history_must_have_each_outdated_value() {
        let rows = &[UNCHANGED, CHANGED, MISSING];
        assert!(continues(Extent::AtLeast, rows, Some(&[("b", "1"), ("c", "1")])));
        assert!(!continues(Extent::AtLeast, rows, Some(&[("b", "1")])));
        assert!(!continues(Extent::AtLeast, rows, Some(&[("c", "1")])));
        assert!(!continues(Extent::AtLeast, rows, Some(&[("b", "1"), ("c", "2")])));
    }

    #[test]
    fn the_search_covers_every_revision_from_which_a_value_may_stem() {
        for (extent, expected) in
            [(Extent::Exact, None), (Extent::AtLeast, Some(11)), (through("c"), Some(11)), (through("b"), Some(1))]
        {
            let baseline = Baseline { revision: 10, extent };
            assert_eq!(compare(&baseline, &[MISSING]).unwrap().search_start(), expected, "{baseline:?}");
        }
    }
}
