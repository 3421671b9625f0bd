//! Lists leases, or the keys of locks, one page at a time. Both lists are read from the map from leases to their keys,
//! so keys without a lease are never visited.

use super::{Store, key::Key};
use crate::{
    Codec, List, Pair,
    locks::{LeaseCursor, LeasePage, LeaseQuery, LeaseRow, SHOWN_VALUE_BYTES_MAX, lock_request_of},
    reply::ReplyWriter,
};
use alloc::vec::Vec;
use iosdb_core::{LeaseId, Nanos, work};

impl Store {
    /// Writes one page. If `query.locks` is a range, the page has a row for each key in that range that belongs to a
    /// holder or waiter of a lock. Otherwise the page has a row for each lease, with the lease's first key.
    pub(super) fn describe_leases(&self, query: LeaseQuery<'_>, writer: &mut ReplyWriter<'_>) {
        let LeaseQuery { locks: lock_range, from: cursor } = query;
        // A bound of the range may be as long as a request, so it is copied once here, not for each lease.
        let range_start = Key::new(lock_range.map_or(b"", |range| range.first()));
        let resume_key = Key::new(cursor.key.max(range_start.as_slice()));
        // The scan visits pairs of a lease and one of its keys. A lease without a key in the range is visited once,
        // with `None`, so that it also counts against the limit on the work for one page.
        let visits = self.leases.all_ids_from(cursor.lease).flat_map(|lease| {
            let start_key = if lease == cursor.lease { &resume_key } else { &range_start };
            let mut keys = (self.leases.keys_from(lease, start_key).map(Key::as_slice))
                .take_while(move |key| lock_range.is_none_or(|range| range.contains(key)));
            let first_key = keys.next();
            // Only a list of locks visits more than the first key of a lease.
            let further_keys = keys.take_while(move |_| lock_range.is_some()).map(Some);
            [first_key].into_iter().chain(further_keys).map(move |key| (lease, key))
        });
        let mut rows = Vec::new();
        let mut next = None;
        for (visited, (lease, key)) in visits.enumerate() {
            // The search in each lease compares its keys with the start of the range.
            writer.meter.charge(
                work::SEARCH + work::cost_of_copying(key.map_or(0, <[u8]>::len) + range_start.as_slice().len()),
            );
            let row_start = rows.len();
            let has_row = lock_range.is_none() || key.is_some_and(|key| lock_request_of(key, lease).is_some());
            if has_row {
                let key_count = if lock_range.is_none() { self.leases.key_count(lease) as u64 } else { 0 };
                self.lease_row(lease, key, key_count, writer.idle_time).encode(&mut rows);
            }
            if visited == self.work_limits.range_keys
                || writer.check_work().is_err()
                || has_row && writer.reserve_bytes(rows.len() - row_start).is_err()
            {
                rows.truncate(row_start);
                next = Some(LeaseCursor { lease, key: key.unwrap_or_default() });
                break;
            }
        }
        writer.write_lease_page(LeasePage { rows: List::new(&rows), next });
    }

    fn lease_row<'s>(&'s self, lease: LeaseId, key: Option<&'s [u8]>, key_count: u64, idle: Nanos) -> LeaseRow<'s> {
        // A lease that has expired keeps its keys until a batch in the log removes the lease.
        let expiry = self.leases.expiry(lease, self.log_time);
        let (ttl, left) = expiry.map(|expiry| (expiry.ttl, expiry.end.since(self.log_time + idle))).unwrap_or_default();
        let pair = key.and_then(|key| Some(self.checked_pair(key, self.entries.get(key)?, SHOWN_VALUE_BYTES_MAX)));
        LeaseRow {
            lease,
            ttl,
            left,
            key_count,
            granted: self.lease_timestamp(lease),
            pair: pair.map(|pair| Pair { value: &pair.value[..pair.value.len().min(SHOWN_VALUE_BYTES_MAX)], ..pair }),
            written: key.and_then(|key| self.key_timestamp(key)).unwrap_or(crate::ChangeTimestamp::UNKNOWN).time,
        }
    }
}
