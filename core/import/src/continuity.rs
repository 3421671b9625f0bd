//! Decides whether the etcd that responds now continues the one that was copied.
//!
//! If etcd has lost its data, a copy would delete the same data in Ios. The cluster id does not always show such a
//! loss, because etcd derives it from its flags. A fallen revision or Raft index does, but only until the new etcd has
//! passed the old numbers. So before the import repairs any difference, it also looks for [`Evidence`] in the keys.

use crate::conflict::Conflict;
use alloc::vec::Vec;
use bytes::Bytes;
use iosdb_core::LeaseId;
use iosdb_gateway::messages::mvccpb::KeyValue;

/// How many of the keys that a copy would delete are looked up in etcd's history.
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
    /// Like `AtLeast`, but only up to this key. The copy may have been interrupted there.
    Through(Bytes),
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

/// What a comparison of the stores shows about etcd's history. A key with a lease may be missing from either store,
/// because the lease may have expired there.
pub struct Evidence<'b> {
    baseline: &'b Baseline,
    /// Whether anything shows that the history continues: an unbroken connection, or a key that is as it was copied.
    is_recognized: bool,
    missing_keys: Vec<Bytes>,
}

impl<'b> Evidence<'b> {
    pub fn new(baseline: &'b Baseline, has_reconnected: bool) -> Self {
        Self { baseline, is_recognized: !has_reconnected, missing_keys: Vec::new() }
    }

    /// Fails if etcd's version of the key is old enough to have been copied, but differs from that in Ios.
    pub fn add(&mut self, key: &Bytes, Versions { in_etcd, in_ios }: &Versions) -> Result<(), Conflict> {
        let was_copied = !matches!(&self.baseline.extent, Extent::Through(last) if key > last);
        match (in_etcd, in_ios) {
            (None, Some((_, LeaseId::NONE))) if self.missing_keys.len() < LOOKUPS_MAX => {
                self.missing_keys.push(key.clone());
            }
            (None, _) => {}
            (Some(entry), _) if entry.mod_revision > self.baseline.revision => {}
            (Some(entry), Some((value, _))) if entry.value == *value => self.is_recognized = true,
            (Some(entry), None) if entry.lease != 0 => {}
            (Some(_), _) if was_copied => return Err(Conflict::OtherValue { key: key.clone() }),
            (Some(_), _) => {}
        }
        Ok(())
    }

    /// Some of the keys that only Ios has.
    pub fn missing_keys(&self) -> &[Bytes] {
        &self.missing_keys
    }

    /// Decides whether the missing keys may be deleted. `had_keys` says for each of them whether etcd had it at the
    /// baseline's revision. It is `None` if etcd has compacted that revision.
    pub fn verdict(&self, had_keys: Option<&[bool]>) -> Result<(), Conflict> {
        let unknown = match had_keys {
            Some(had_keys) if self.baseline.extent == Extent::Exact => had_keys.iter().position(|had_key| !had_key),
            Some(had_keys) if had_keys.contains(&true) => None,
            _ if self.is_recognized => None,
            _ => Some(0),
        };
        match unknown.and_then(|position| self.missing_keys.get(position)) {
            Some(key) => Err(Conflict::UnknownKey { key: key.clone() }),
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

    /// Whether these rows continue a baseline at revision 10, after a new connection.
    fn continues(extent: Extent, rows: &[Row], had_keys: Option<&[bool]>) -> bool {
        let baseline = Baseline { revision: 10, extent };
        let mut evidence = Evidence::new(&baseline, true);
        let added = rows.iter().try_for_each(|&(key, in_etcd, in_ios)| {
            let in_etcd = in_etcd.map(|(value, mod_revision)| KeyValue {
                value: value.into(),
                mod_revision,
                ..Default::default()
            });
            let in_ios = in_ios.map(|value| (value.into(), LeaseId::NONE));
            evidence.add(&key.into(), &Versions { in_etcd, in_ios })
        });
        added.and_then(|()| evidence.verdict(had_keys)).is_ok()
    }

    #[test]
    fn an_old_version_that_differs_is_a_conflict_if_it_has_been_copied() {
        for row in [("b", Some(("2", 10)), Some("1")), ("b", Some(("2", 10)), None)] {
            assert!(!continues(Extent::AtLeast, &[UNCHANGED, row], None));
            assert!(!continues(Extent::Through("b".into()), &[UNCHANGED, row], None));
            assert!(continues(Extent::Through("a".into()), &[UNCHANGED, row], None));
        }
    }

    #[test]
    fn a_key_is_deleted_only_if_etcd_is_recognized() {
        assert!(continues(Extent::Exact, &[CHANGED], None));
        assert!(continues(Extent::Exact, &[UNCHANGED, MISSING], None));
        assert!(continues(Extent::Exact, &[CHANGED, MISSING], Some(&[true])));
        assert!(!continues(Extent::Exact, &[CHANGED, MISSING], None));
        assert!(!continues(Extent::Exact, &[UNCHANGED, MISSING], Some(&[false])));
        // The key may have been created after the baseline.
        assert!(continues(Extent::AtLeast, &[UNCHANGED, MISSING], Some(&[false])));
        assert!(!continues(Extent::AtLeast, &[CHANGED, MISSING], Some(&[false])));
    }
}
