//! Finds the writes in the database of an etcd member that a backup lacks.
//!
//! A difference is not always such a write. The backup may be newer than the database, because the member was lagging
//! or has crashed. And after the applications are stopped for a migration, their leases expire, which deletes keys.

use super::{AUTH, AUTH_REVISION, Database, DatabaseError, LEASES, Lease, decode, reader::decode_number};
use bytes::Bytes;
use iosdb_core::{LeaseId, Revision, service::Permissions};
use iosdb_store::{Pair, Store};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Seek},
};
use xxhash_rust::xxh3::xxh3_64;

/// A write to etcd.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum EtcdWrite {
    Put(Bytes),
    /// The deletion of a key, or of a range that begins with this key.
    Delete(Bytes),
    /// A change of users, roles or authentication.
    Access,
}

/// How far etcd had got when it wrote a database, apart from the revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EtcdProgress {
    /// The last index of etcd's log that the database reflects.
    pub applied_index: u64,
    pub auth_revision: u64,
}

pub struct Comparison {
    /// The writes in the database that the backup lacks.
    pub missing_writes: BTreeSet<EtcdWrite>,
    /// The comparison accounts for the member's log up to this index. The backup also lacks the writes after it.
    pub last_index: u64,
}

/// The current version of a key. The value is hashed, because the backup is in memory too.
struct Version {
    created: Revision,
    modified: Revision,
    value_hash: u64,
}

impl Version {
    fn has_value_of(&self, pair: &Pair<'_>) -> bool {
        self.value_hash == xxh3_64(pair.value)
    }
}

impl<F: Read + Seek> Database<F> {
    pub fn progress(&mut self) -> Result<EtcdProgress, DatabaseError> {
        let auth_revision = self.0.get(AUTH, AUTH_REVISION)?.map_or(Ok(0), |value| decode_number(&value))?;
        Ok(EtcdProgress { applied_index: self.applied_index()?, auth_revision })
    }

    /// Compares the database with `backup`, the state at `backup_revision`. `backup_progress` is `None` unless the
    /// backup is a snapshot of etcd.
    pub fn compare(
        &mut self,
        backup: &Store,
        backup_revision: Revision,
        backup_progress: Option<EtcdProgress>,
    ) -> Result<Comparison, DatabaseError> {
        let progress = self.progress()?;
        let leases = self.lease_ids()?;
        let (revision, mut versions) = self.versions()?;
        // The numbers of two files are comparable only if they come from the same cluster.
        let later_progress =
            backup_progress.filter(|_| revision < backup_revision && is_earlier_state(&versions, revision, backup));
        if let Some(EtcdProgress { applied_index, .. }) = later_progress {
            let last_index = applied_index.max(progress.applied_index);
            return Ok(Comparison { missing_writes: BTreeSet::new(), last_index });
        }
        let mut missing_writes = BTreeSet::new();
        for pair in backup.iter() {
            let lease = pair.metadata.lease;
            let has_expired = lease != LeaseId::NONE && !leases.contains(&lease);
            // Ios keeps the revisions of restored keys, so a key that it has changed since has a higher revision.
            let is_changed_by_ios = backup_progress.is_none() && revision < pair.metadata.modified;
            let is_in_backup = |version: &Version| {
                let is_superseded = is_changed_by_ios && version.created == pair.metadata.created;
                is_superseded || version.has_value_of(&pair) && version.modified <= pair.metadata.modified
            };
            match versions.remove_entry(pair.key) {
                Some((key, version)) if !is_in_backup(&version) => {
                    missing_writes.insert(EtcdWrite::Put(key));
                }
                None if revision > backup_revision && !has_expired => {
                    missing_writes.insert(EtcdWrite::Delete(Bytes::copy_from_slice(pair.key)));
                }
                _ => {}
            }
        }
        missing_writes.extend(versions.into_keys().map(EtcdWrite::Put));
        // etcd counts auth revisions from 1, and Ios from 0.
        let auth_revision = backup_progress.map_or(backup.auth_status().revision + 1, |backup| backup.auth_revision);
        if progress.auth_revision > auth_revision.max(1) {
            missing_writes.insert(EtcdWrite::Access);
        }
        Ok(Comparison { missing_writes, last_index: progress.applied_index })
    }

    fn lease_ids(&mut self) -> Result<BTreeSet<LeaseId>, DatabaseError> {
        let mut leases = BTreeSet::new();
        self.0.scan(LEASES, &mut |_, row| {
            leases.insert(LeaseId(decode::<Lease>(row)?.id.cast_unsigned()));
            Ok(())
        })?;
        Ok(leases)
    }

    /// The current revision, and the version of every key that is not deleted.
    fn versions(&mut self) -> Result<(Revision, BTreeMap<Bytes, Version>), DatabaseError> {
        let mut versions = BTreeMap::new();
        let revision = self.scan_changes(|row, is_deletion| {
            if is_deletion {
                versions.remove(&row.key);
            } else {
                let created = Revision(row.create_revision.cast_unsigned());
                let modified = Revision(row.mod_revision.cast_unsigned());
                versions.insert(row.key, Version { created, modified, value_hash: xxh3_64(&row.value) });
            }
        })?;
        Ok((revision, versions))
    }
}

/// Whether `versions`, the keys at `revision`, are an earlier state of the cluster that `backup` was taken from. No key
/// may contradict that, and at least one must confirm it, unless there are no keys to lose.
fn is_earlier_state(versions: &BTreeMap<Bytes, Version>, revision: Revision, backup: &Store) -> bool {
    let mut is_confirmed = versions.is_empty();
    for pair in backup.iter().filter(|pair| pair.metadata.created <= revision) {
        let Some(version) = versions.get(pair.key) else { return false };
        let is_same = version.modified == pair.metadata.modified && version.has_value_of(&pair);
        if version.created != pair.metadata.created || pair.metadata.modified <= revision && !is_same {
            return false;
        }
        is_confirmed = true;
    }
    is_confirmed
}
