//! How much data fits into the memory that is left for the service.

use super::{MEMORY_MAX, account::MIB};
use iosdb_core::Capacity;
use iosdb_server::ClientLimits;
use std::ops::RangeInclusive;

/// The reserve for snapshots is this fraction of the state and its history.
const SNAPSHOT_RESERVE_DIVISOR: u64 = 16;
/// The reserve holds what is overwritten while the disk writes a few blocks, so a large state needs no large one. Half
/// of the minimum holds several batches of the default maximum size.
const SNAPSHOT_RESERVE_BYTES: RangeInclusive<u64> = 12 * MIB..=64 * MIB;

/// What a service needs for its snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SnapshotNeeds {
    /// Memory for a second copy of the state. That is true of an embedded service, and of the store below feature
    /// level 2.
    SecondCopy,
    /// Only the [`snapshot_reserve`].
    Reserve,
}

impl SnapshotNeeds {
    /// The bytes of memory that a service with this quota needs, including the overhead of the allocator.
    pub fn memory_for(self, quota: u64) -> u64 {
        let quota = quota.min(MEMORY_MAX);
        let one_copy = Capacity::memory_for(quota);
        ClientLimits::with_allocator_overhead(match self {
            Self::SecondCopy => 2 * one_copy,
            Self::Reserve => one_copy + snapshot_reserve(quota),
        })
    }

    /// The largest quota whose service fits into `bytes`, by binary search.
    pub fn largest_quota(self, bytes: u64) -> u64 {
        let bits = (0..MEMORY_MAX.ilog2()).rev().map(|bit| 1 << bit);
        bits.fold(0, |quota, bit| if self.memory_for(quota | bit) <= bytes { quota | bit } else { quota })
    }
}

/// The bytes that a snapshot may use when the state and its history have their maximum size.
pub(super) fn snapshot_reserve(quota: u64) -> u64 {
    let share = Capacity::service_bytes_for(quota) / SNAPSHOT_RESERVE_DIVISOR;
    share.clamp(*SNAPSHOT_RESERVE_BYTES.start(), *SNAPSHOT_RESERVE_BYTES.end())
}
