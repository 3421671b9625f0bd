//! Keeps the store within the [capacity](iosdb_core::Capacity) of its cluster while requests are executed or replayed.
//!
//! The [quota](super::quota) is checked at admission, so concurrent writes can pass it together. The *ceiling*, a
//! little above the quota, is checked at execution. The history gets the memory that the state leaves free.

use super::{Store, leases::LEASE_BYTES};
use crate::ExecutionError;

/// The ceiling is above the quota by a sixteenth, and by at least this many bytes.
const HEADROOM_BYTES_MIN: u64 = 2 << 20;
/// The reserve is a sixteenth of the quota, and at least this many bytes.
const RESERVE_BYTES_MIN: u64 = 256 << 10;
/// However large the state is, the history may take the capacity's `service_bytes` divided by this.
const HISTORY_DIVISOR: u64 = 16;
/// Tokens may take `service_bytes` divided by this, in addition. So may the rows of the stream of changes.
const TABLE_DIVISOR: u64 = 32;

fn ceiling(quota: u64) -> u64 {
    quota.saturating_add((quota / 16).max(HEADROOM_BYTES_MIN))
}

pub(super) fn reserve(quota: u64) -> u64 {
    (quota / 16).max(RESERVE_BYTES_MIN)
}

/// The smallest `service_bytes` of a capacity with this quota.
pub fn service_bytes_for_quota(quota: u64) -> u64 {
    let state = ceiling(quota).saturating_add(reserve(quota));
    state.saturating_add(state.div_ceil(HISTORY_DIVISOR - 1))
}

/// The most bytes that a store with such a capacity holds, apart from users, roles and compacted history.
pub fn memory_for_quota(quota: u64) -> u64 {
    let service_bytes = service_bytes_for_quota(quota);
    service_bytes.saturating_add(service_bytes / TABLE_DIVISOR * 2)
}

/// The size of the state in bytes, in two parts.
#[derive(Clone, Copy)]
pub(super) struct Footprint {
    pub ordinary: u64,
    /// The part that may use the reserve: all leases, and the short keys that have a lease.
    pub reserved: u64,
}

impl Store {
    pub(super) fn quota_bytes(&self) -> u64 {
        self.capacity.map_or(self.limits.quota_bytes, |capacity| capacity.quota_bytes)
    }

    fn service_bytes(&self) -> u64 {
        self.capacity.map_or(u64::MAX, |capacity| capacity.service_bytes)
    }

    pub(super) fn table_bytes_max(&self) -> u64 {
        self.service_bytes() / TABLE_DIVISOR
    }

    fn history_room(&self) -> u64 {
        self.service_bytes().saturating_sub(self.bytes()).max(self.service_bytes() / HISTORY_DIVISOR)
    }

    pub(super) fn history_bytes_max(&self) -> u64 {
        self.history_bytes.min(self.history_room())
    }

    /// How many leases a user without a limit may own: as many as still fit in the quota, or a quarter of the reserve.
    pub(super) fn lease_share(&self) -> u64 {
        let quota = self.capacity.map_or(u64::MAX, |capacity| capacity.quota_bytes);
        let Footprint { ordinary, reserved } = self.footprint();
        quota.saturating_sub(ordinary + reserved).max(reserve(quota) / 4) / LEASE_BYTES
    }

    pub(super) fn footprint(&self) -> Footprint {
        Footprint { ordinary: self.bytes - self.reserved_bytes, reserved: self.leases.bytes() + self.reserved_bytes }
    }

    /// Fails if a request grows the state beyond the ceiling, except within the reserve. A key that loses its lease
    /// counts as growth. Otherwise a client could create keys in the reserve, and detach them to make room for more.
    #[inline]
    pub(super) fn check_ceiling(&self, before: Footprint, after: Footprint) -> Result<(), ExecutionError> {
        let quota = self.capacity.map_or(u64::MAX, |capacity| capacity.quota_bytes);
        let total = after.ordinary + after.reserved;
        let overdraws_reserve = || total > before.ordinary + before.reserved && after.reserved > reserve(quota);
        let is_full = total > ceiling(quota) && (after.ordinary > before.ordinary || overdraws_reserve());
        if is_full { Err(ExecutionError::Full(quota)) } else { Ok(()) }
    }
}
