//! Pages of leases, and pages of the keys of locks. Both are read from the index of leases, so keys without a lease
//! cost nothing.

use super::{Store, key::Key};
use crate::{
    Codec, List, Pair,
    locks::{LeaseCursor, LeasePage, LeaseQuery, LeaseRow, SHOWN_VALUE_BYTES_MAX, claim_of},
    reply::Writer,
};
use alloc::vec::Vec;
use iosdb_core::LeaseId;

impl Store {
    pub(super) fn describe_leases(&self, LeaseQuery { locks, from }: LeaseQuery<'_>, writer: &mut Writer<'_>) {
        // A bound of the key interval may be as long as a request, so it is copied once here, not for each lease.
        let start = Key::new(locks.map_or(b"", |keys| keys.first()));
        let resumed = Key::new(from.key.max(start.as_slice()));
        // One visit for each selected key, and one for a lease without such a key.
        let visits = self.leases.all_ids_from(from.lease).flat_map(|lease| {
            let first = if lease == from.lease { &resumed } else { &start };
            let mut keys = (self.leases.keys_from(lease, first).map(Key::as_slice))
                .take_while(move |key| locks.is_none_or(|keys| keys.contains(key)));
            let first_key = keys.next();
            [first_key]
                .into_iter()
                .chain(keys.take_while(move |_| locks.is_some()).map(Some))
                .map(move |it| (lease, it))
        });
        let (mut rows, mut next) = (Vec::new(), None);
        for (visited, (lease, key)) in visits.enumerate() {
            let start = rows.len();
            let is_wanted = locks.is_none() || key.is_some_and(|key| claim_of(key, lease).is_some());
            if is_wanted {
                let key_count = if locks.is_none() { self.leases.keys(lease).len() as u64 } else { 0 };
                self.lease_row(lease, key, key_count).encode(&mut rows);
            }
            if visited == self.work_limits.range_keys || is_wanted && writer.reserve_bytes(rows.len() - start).is_err()
            {
                rows.truncate(start);
                next = Some(LeaseCursor { lease, key: key.unwrap_or_default() });
                break;
            }
        }
        writer.lease_page(LeasePage { rows: List::new(&rows), next });
    }

    fn lease_row<'s>(&'s self, lease: LeaseId, key: Option<&'s [u8]>, key_count: u64) -> LeaseRow<'s> {
        // A lease that has expired keeps its keys until a batch ends it.
        let expiry = self.leases.expiry(lease, self.log_time);
        let (ttl, left) = expiry.map(|it| (it.ttl, it.end.since(self.log_time))).unwrap_or_default();
        let pair = key.and_then(|key| Some(self.entries.get(key)?.pair(key)));
        LeaseRow {
            lease,
            ttl,
            left,
            key_count,
            granted: self.lease_stamp(lease),
            pair: pair.map(|it| Pair { value: &it.value[..it.value.len().min(SHOWN_VALUE_BYTES_MAX)], ..it }),
            written: key.and_then(|key| self.key_stamp(key)).unwrap_or(crate::Stamp::UNKNOWN).time,
        }
    }
}
