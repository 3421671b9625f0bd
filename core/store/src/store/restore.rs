//! The store's part in a [restore](iosdb_core::backup): the store drops its history and gives its leases new ids.

use super::{Entry, History, Position, Store, leases::Expiry};
use crate::Metadata;
use alloc::vec::Vec;
use core::ops::Bound;
use iosdb_core::{LeaseId, Revision, Time, backup::RestoredLeases, service::SNAPSHOT_COUNTER_MAX};
use xxhash_rust::xxh3::xxh3_64;

impl Store {
    /// The leases that have not expired, in the order of their ids.
    pub fn leases(&self) -> impl Iterator<Item = LeaseId> {
        self.leases.ids_from(LeaseId::NONE, self.log_time, &self.meter)
    }

    /// Drops the history, the alarms, the tokens, and the expired leases with their keys. With
    /// [`RestoredLeases::Drop`], all leases count as expired. Returns the larger of the revision and the lease id
    /// counter.
    pub(super) fn forget_old_cluster(&mut self, leases: RestoredLeases) -> u64 {
        // A backup has no history, but its entries still hold history positions. New changes must get higher ones.
        let positions = self.entries.range(Bound::Unbounded).map(|(_, entry)| entry.change.0);
        let next_position = positions.filter(|change| *change < SNAPSHOT_COUNTER_MAX).max().map_or(0, |last| last + 1);
        let expiry_cutoff = if leases == RestoredLeases::Drop { Time::NEVER } else { self.log_time };
        while let Some(lease) = self.leases.next_expired(expiry_cutoff) {
            self.users.set_owner(lease, None);
            self.timestamps.set_grant(lease, None);
            for key in self.leases.remove(lease).unwrap_or_default() {
                let entry = self.remove(&key).expect("an attached key exists");
                self.timestamps.authors.adjust_references(entry.timestamp.author(), -1, Revision(0));
            }
        }
        self.history = History::new(Position(next_position), self.revision);
        self.timestamps.forget_history();
        self.skipped = None;
        self.alarms.clear();
        self.stream = self.stream.restored();
        self.users.forget_tokens();
        self.revision.0.max(self.leases.id_counter)
    }

    /// Sets both the revision and the lease id counter to the value `first`. Each lease gets a new id, and its time to
    /// live restarts.
    pub(super) fn restart_counters_at(&mut self, first: u64) {
        self.revision = Revision(first);
        self.history = History::new(self.history.end(), self.revision);
        self.leases.id_counter = first;
        let old_ids: Vec<LeaseId> = self.leases().collect();
        // All new leases are granted before any old one is removed, so no new id equals an old one.
        let mut new_ids = Vec::with_capacity(old_ids.len());
        for (&old, number) in old_ids.iter().zip(0..) {
            let Expiry { ttl, .. } = self.leases.expiry(old, self.log_time).expect("the lease has not expired");
            let lease = self.restored_lease_id(number);
            self.leases.grant(lease, Expiry { ttl, end: self.log_time + ttl });
            new_ids.push(lease);
        }
        for (old, lease) in old_ids.into_iter().zip(new_ids) {
            let owner = self.users.set_owner(old, None);
            self.users.set_owner(lease, owner);
            let grant = self.timestamps.set_grant(old, None);
            self.timestamps.set_grant(lease, grant);
            for key in self.leases.remove(old).unwrap_or_default() {
                let entry = self.entries.get(key.as_slice()).expect("an attached key exists");
                // Verify the entry first, because computing a new hash would hide any corruption.
                self.verify_entry(key.as_slice(), entry, usize::MAX);
                let Entry { value, metadata, change, timestamp, .. } = entry.clone();
                let metadata = Metadata { lease, ..metadata };
                let renumbered = Entry::new(xxh3_64(key.as_slice()), value, metadata, change, timestamp);
                let replaced = self.replace(&key, renumbered).expect("an attached key exists");
                // This change bypasses the history, so a snapshot in progress would not find the old entry there. The
                // new entry keeps its revision, so only a saved entry hides it: the snapshot must stay in key order.
                if let Some(snapshot_progress) = &mut self.snapshot_progress {
                    snapshot_progress.entries.save(key, replaced);
                    snapshot_progress.must_stay_ordered = true;
                }
            }
        }
    }
}
