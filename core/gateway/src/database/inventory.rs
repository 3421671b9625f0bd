//! Measures the contents of an etcd database without loading them, so that it works on a machine that is too small to
//! hold the data.

use super::{AuthState, Database, DatabaseError, LEASES, Lease, decode};
use crate::messages::{etcdserverpb::AlarmMember, mvccpb::KeyValue};
use iosdb_core::{Revision, work::Work};
use iosdb_store::{Store, WorkLimits};
use std::{
    collections::BTreeMap,
    io::{Read, Seek},
};
use xxhash_rust::xxh3::xxh3_64;

/// The most keys whose sizes are in memory at once. They take about 60 MiB. More keys need more passes over the file.
const KEYS_PER_PASS_MAX: usize = 1 << 20;
/// A longer key is abbreviated in the result.
const SHOWN_KEY_BYTES_MAX: usize = 200;

/// What a database holds, without its history.
#[derive(Default)]
pub struct Inventory {
    pub revision: Revision,
    pub keys: u64,
    pub leases: u64,
    /// The size of the keys, values and leases in Ios, as [`Store::bytes`] counts it.
    pub state_bytes: u64,
    /// The entry with the longest key or value.
    pub largest_entry: Option<LargestEntry>,
    pub longest_ttl_seconds: i64,
    /// The leases that have more keys than a lease of Ios takes.
    pub overfull_leases: Vec<i64>,
    /// The number of members, including learners.
    pub members: usize,
    pub learners: usize,
    pub alarms: Vec<AlarmMember>,
    /// The version of the cluster, such as `3.5.0`.
    pub version: Option<String>,
    pub access: AuthState,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LargestEntry {
    /// The beginning of the key.
    pub key: Vec<u8>,
    /// The length of the key or of the value, whichever is longer.
    pub bytes: usize,
    /// The length of both together.
    pub total_bytes: usize,
}

/// The sizes of one entry. A node of the file has at most 256 MiB, so they fit into 32 bits.
#[derive(Clone, Copy)]
struct EntrySize {
    key_bytes: u32,
    value_bytes: u32,
    lease: i64,
    deletion_bytes: u32,
    deletion_work: u32,
}

impl EntrySize {
    fn of(row: &KeyValue) -> Self {
        let (deletion_bytes, deletion_work) = Store::deletion_cost(&row.key);
        Self {
            key_bytes: row.key.len() as u32,
            value_bytes: row.value.len() as u32,
            lease: row.lease,
            deletion_bytes: deletion_bytes as u32,
            deletion_work: deletion_work.try_into().unwrap_or(u32::MAX),
        }
    }

    fn longest_part(&self) -> usize {
        self.key_bytes.max(self.value_bytes) as usize
    }

    fn total(&self) -> usize {
        self.key_bytes as usize + self.value_bytes as usize
    }
}

/// The cost of deleting all keys of a lease.
#[derive(Default)]
struct DeletionCost {
    bytes: usize,
    work: Work,
}

/// The result of one pass over the changes of keys.
struct Pass {
    revision: Revision,
    /// The current entries, by the hashes of their keys.
    entries: BTreeMap<u64, EntrySize>,
    /// The lowest hash that is left for the next pass, if there is one.
    next_hash: Option<u64>,
}

impl<F: Read + Seek> Database<F> {
    pub fn inventory(&mut self) -> Result<Inventory, DatabaseError> {
        self.inventory_in_passes(KEYS_PER_PASS_MAX)
    }

    fn inventory_in_passes(&mut self, keys_per_pass: usize) -> Result<Inventory, DatabaseError> {
        let mut inventory = Inventory { access: self.access()?, ..Inventory::default() };
        self.read_cluster(&mut inventory)?;
        let mut leases = BTreeMap::new();
        self.0.scan(LEASES, &mut |_, row| {
            let Lease { id, ttl_seconds } = decode(row)?;
            inventory.longest_ttl_seconds = inventory.longest_ttl_seconds.max(ttl_seconds);
            leases.insert(id, DeletionCost::default());
            Ok(())
        })?;
        inventory.leases = leases.len() as u64;
        inventory.state_bytes = inventory.leases * Store::LEASE_BYTES;

        let mut largest: Option<(u64, EntrySize)> = None;
        let mut next_hash = Some(0);
        while let Some(first_hash) = next_hash {
            let pass = self.current_entries(first_hash, keys_per_pass)?;
            inventory.revision = pass.revision;
            next_hash = pass.next_hash;
            for (hash, entry) in pass.entries {
                // A key whose lease is missing is restored without a lease.
                let lease = leases.get_mut(&entry.lease);
                inventory.keys += 1;
                inventory.state_bytes += Store::entry_bytes(entry.total(), lease.is_some());
                if let Some(cost) = lease {
                    cost.bytes += entry.deletion_bytes as usize;
                    cost.work += Work::from(entry.deletion_work);
                }
                if largest.is_none_or(|(_, largest)| entry.longest_part() > largest.longest_part()) {
                    largest = Some((hash, entry));
                }
            }
        }
        let limits = WorkLimits::DEFAULT;
        leases.retain(|_, cost| cost.bytes > limits.deletion_bytes || cost.work > limits.request_work);
        inventory.overfull_leases = leases.into_keys().collect();
        if let Some((hash, entry)) = largest {
            let key = self.key_with_hash(hash)?;
            inventory.largest_entry =
                Some(LargestEntry { key, bytes: entry.longest_part(), total_bytes: entry.total() });
        }
        Ok(inventory)
    }

    /// Finds the current entries whose keys have the lowest hashes from `first_hash` on. The file is ordered by
    /// revision, so only a whole pass shows which change of a key is the last. Whenever the table is full, the pass
    /// gives up the highest hash, and ignores that hash and all higher ones from then on.
    fn current_entries(&mut self, first_hash: u64, keys_max: usize) -> Result<Pass, DatabaseError> {
        let mut entries = BTreeMap::new();
        let mut next_hash = None;
        let revision = self.scan_changes(|row, is_deletion| {
            let hash = xxh3_64(&row.key);
            if hash < first_hash || next_hash.is_some_and(|next_hash| hash >= next_hash) {
                return;
            }
            if is_deletion {
                entries.remove(&hash);
            } else {
                entries.insert(hash, EntrySize::of(&row));
            }
            if entries.len() > keys_max {
                next_hash = entries.pop_last().map(|(highest, _)| highest);
            }
        })?;
        Ok(Pass { revision, entries, next_hash })
    }

    fn key_with_hash(&mut self, hash: u64) -> Result<Vec<u8>, DatabaseError> {
        let mut key = Vec::new();
        self.scan_changes(|row, _| {
            if xxh3_64(&row.key) == hash {
                key = row.key[..row.key.len().min(SHOWN_KEY_BYTES_MAX)].to_vec();
            }
        })?;
        Ok(key)
    }

    /// Reads the members, the alarms and the version.
    fn read_cluster(&mut self, inventory: &mut Inventory) -> Result<(), DatabaseError> {
        self.0.scan("members", &mut |_, row| {
            let member: serde_json::Value = serde_json::from_slice(row).unwrap_or_default();
            inventory.members += 1;
            inventory.learners += usize::from(member["isLearner"] == true);
            Ok(())
        })?;
        self.0.scan("alarm", &mut |alarm, _| {
            inventory.alarms.push(decode(alarm)?);
            Ok(())
        })?;
        let version = self.0.get("cluster", b"clusterVersion")?;
        inventory.version = version.and_then(|version| String::from_utf8(version).ok());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::{
        KEYS,
        bolt::{BucketBuilder, PageWriter},
    };
    use iosdb_core::{Nanos, service::Machine};
    use prost::Message;
    use std::io::Cursor;

    /// A database with the lease 7 and these changes. A change without a value is a deletion.
    fn database(changes: impl Iterator<Item = (String, Option<usize>, i64)>) -> Database<Cursor<Vec<u8>>> {
        let mut pages = PageWriter::default();
        let mut keys = BucketBuilder::default();
        for (revision, (key, value_bytes, lease)) in (2_u64..).zip(changes) {
            let suffix = if value_bytes.is_some() { "" } else { "t" };
            let position = [&revision.to_be_bytes()[..], b"_", &[0; 8], suffix.as_bytes()].concat();
            let value = vec![0; value_bytes.unwrap_or(0)].into();
            let row = KeyValue { key: key.into(), value, lease, create_revision: 2, mod_revision: 2, version: 1 };
            keys.push(&mut pages, (position, row.encode_to_vec()));
        }
        let mut leases = BucketBuilder::default();
        leases.push(&mut pages, (7_u64.to_be_bytes().into(), Lease { id: 7, ttl_seconds: 60 }.encode_to_vec()));
        let first_pages = pages.finish([(KEYS, keys), (LEASES, leases)]);
        Database::open(Cursor::new([first_pages, pages.unsent].concat())).unwrap()
    }

    #[test]
    fn the_sizes_equal_those_of_a_store_however_many_passes_they_take() {
        let writes = (0..300).map(|number| (format!("key{}", number % 100), Some(300 - number), number as i64 % 8));
        let deletions = (0..100).step_by(3).map(|number| (format!("key{number}"), None, 0));
        let mut database = database(writes.chain(deletions));
        let state = database.state(Machine::new(Store::default(), Nanos::secs(1))).unwrap();
        for keys_per_pass in [1, 7, 99, 100] {
            let inventory = database.inventory_in_passes(keys_per_pass).unwrap();
            assert_eq!((inventory.keys, inventory.state_bytes), (66, state.machine.service().bytes()));
            assert_eq!(
                inventory.largest_entry,
                Some(LargestEntry { key: b"key1".into(), bytes: 99, total_bytes: 103 })
            );
            assert!(database.current_entries(0, keys_per_pass).unwrap().entries.len() <= keys_per_pass);
        }
    }

    #[test]
    fn a_lease_with_too_many_keys_is_reported() {
        for (keys, overfull) in [(10, &[][..]), (200, &[7])] {
            let changes = (0..keys).map(|number| (format!("{number}{}", "k".repeat(100_000)), Some(0), 7));
            assert_eq!(database(changes).inventory().unwrap().overfull_leases, overfull);
        }
    }
}
