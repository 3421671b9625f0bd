//! Keeps the store within the [capacity](iosdb_core::Capacity) of its cluster while requests are executed or replayed.
//!
//! The [quota](super::quota) is checked at admission, so concurrent writes can each pass the check and together exceed
//! the quota. The *ceiling*, a little above the quota, is checked at execution. The history gets the memory that the
//! state leaves free. The [*reserve*](Capacity::reserve) is space above the ceiling for leases and locks, so that they
//! still work in a full store.

use super::{Store, leases::LEASE_BYTES};
use crate::ExecutionError;
use iosdb_core::Capacity;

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
        self.service_bytes() / Capacity::TABLE_DIVISOR
    }

    fn history_capacity(&self) -> u64 {
        self.service_bytes().saturating_sub(self.bytes()).max(self.service_bytes() / Capacity::HISTORY_DIVISOR)
    }

    pub(super) fn history_bytes_max(&self) -> u64 {
        self.history_bytes.min(self.history_capacity())
    }

    /// How many leases a user without a limit may own: as many as still fit in the quota, but at least as many as fit
    /// in a quarter of the reserve.
    pub(super) fn lease_share(&self) -> u64 {
        let quota = self.capacity.map_or(u64::MAX, |capacity| capacity.quota_bytes);
        let Footprint { ordinary, reserved } = self.footprint();
        quota.saturating_sub(ordinary + reserved).max(Capacity::reserve(quota) / 4) / LEASE_BYTES
    }

    pub(super) fn footprint(&self) -> Footprint {
        Footprint { ordinary: self.bytes - self.reserved_bytes, reserved: self.leases.bytes() + self.reserved_bytes }
    }

    /// Fails if a request grows the state beyond the ceiling, except within the reserve. A key that loses its lease
    /// counts as growth. Otherwise a client could create keys in the reserve, and detach them from their lease to free
    /// the reserve for more keys.
    #[inline]
    pub(super) fn check_ceiling(&self, before: Footprint, after: Footprint) -> Result<(), ExecutionError> {
        let quota = self.capacity.map_or(u64::MAX, |capacity| capacity.quota_bytes);
        let total = after.ordinary + after.reserved;
        let overdraws_reserve =
            || total > before.ordinary + before.reserved && after.reserved > Capacity::reserve(quota);
        let is_full = total > Capacity::ceiling(quota) && (after.ordinary > before.ordinary || overdraws_reserve());
        if is_full { Err(ExecutionError::Full(quota)) } else { Ok(()) }
    }
}
