//! Decides when the service [defragments](iosdb_core::service::Costs::defragment) its memory.
//!
//! The member's accounting covers the rounding of sizes by the allocator, but not pages that are mostly empty. Only the
//! resident memory of the process reveals those.

use crate::{ClientLimits, host_info::anonymous_bytes};
use iosdb_core::{Nanos, Time};

const SAMPLE_INTERVAL: Nanos = Nanos::millis(50);
/// After a pass has begun, resident memory must grow by this fraction of the budget before the next one does. So a
/// member whose memory is high for another reason does not defragment without end.
const GROWTH_DIVISOR: u64 = 32;

pub(crate) struct FragmentationMonitor {
    budget: u64,
    /// The part of the budget that is not in the pool, and that the program and its queues may use.
    unpooled_bytes: u64,
    next_sample_at: Time,
    /// The lowest resident memory since the last pass began.
    lowest_resident_bytes: u64,
}

impl FragmentationMonitor {
    pub(crate) fn new(limits: &ClientLimits) -> Self {
        let budget = limits.resident_memory;
        let unpooled_bytes = budget.saturating_sub(limits.pool as u64);
        Self { budget, unpooled_bytes, next_sample_at: Time::ZERO, lowest_resident_bytes: 0 }
    }

    /// Whether a pass should begin. `pooled_bytes` is the node's part of [`ClientLimits::pool`].
    pub(crate) fn poll(&mut self, now: Time, pooled_bytes: usize) -> bool {
        if now < self.next_sample_at {
            return false;
        }
        self.next_sample_at = now + SAMPLE_INTERVAL;
        self.observe(anonymous_bytes(), pooled_bytes as u64)
    }

    /// A pass begins early enough to finish before the memory is exhausted, but only if neither the data nor the usual
    /// use of queues explains the resident memory.
    fn observe(&mut self, resident_bytes: u64, pooled_bytes: u64) -> bool {
        self.lowest_resident_bytes = self.lowest_resident_bytes.min(resident_bytes);
        let is_due = resident_bytes > self.budget / 3 * 2
            && resident_bytes > pooled_bytes.saturating_add(self.unpooled_bytes / 2)
            && resident_bytes > self.lowest_resident_bytes + self.budget / GROWTH_DIVISOR;
        if is_due {
            self.lowest_resident_bytes = resident_bytes;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_begins_when_unexplained_memory_grows_near_the_budget() {
        let limits = ClientLimits { resident_memory: 960, pool: 760, ..ClientLimits::default() };
        let mut monitor = FragmentationMonitor::new(&limits);
        // Each sample is the resident memory and the memory of the data.
        let samples = [(600, 100), (800, 700), (800, 300), (820, 300), (840, 300), (400, 300), (700, 300)];
        let passes = samples.map(|(resident, pooled)| monitor.observe(resident, pooled));
        assert_eq!(passes, [false, false, true, false, true, false, true]);
    }
}
