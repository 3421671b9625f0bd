//! Lowers the memory limit for clients when the resident memory of the process, as the kernel reports it, approaches
//! the budget. The member's own accounting is not enough, because it misses the spare capacity of buffers, the state
//! inside libraries and fragmentation, and a hostile client can inflate each of them.

use super::ClientLimits;
use crate::{Nanos, Time};

const SAMPLE_INTERVAL: Nanos = Nanos::millis(5);
/// If all clients together hold fewer bytes than this, they are not the cause of a memory shortage.
const HELD_BYTES_MIN: usize = 64 << 10;
/// When resident memory comes this close to the budget, the clients' memory is halved. The margin is needed because one
/// loop iteration can allocate this much.
const HEADROOM_BYTES: u64 = 24 << 20;

#[derive(Debug, Default)]
pub(super) struct MemoryPressure {
    next_sample_at: Time,
    /// The resident memory, in bytes, when the clients' memory was last halved. The allocator does not return the freed
    /// memory to the kernel, so only further growth shows that halving was not enough.
    halved_at_resident_bytes: u64,
}

impl MemoryPressure {
    /// How many bytes all clients together may keep. `held_bytes` is what they hold now, by the member's own
    /// accounting. `resident_bytes` reads the resident memory.
    #[inline]
    pub(super) fn allowed_bytes(
        &mut self,
        now: Time,
        held_bytes: usize,
        limits: &ClientLimits,
        resident_bytes: fn() -> u64,
    ) -> usize {
        if held_bytes < HELD_BYTES_MIN || now < self.next_sample_at {
            return usize::MAX;
        }
        self.next_sample_at = now + SAMPLE_INTERVAL;
        self.allowed_bytes_at(resident_bytes(), held_bytes, limits)
    }

    /// The allowance at a given resident memory. Above seven eighths of the budget, clients get an eighth of their
    /// usual limit, but at least enough for two requests. Within [`HEADROOM_BYTES`] of the budget, their memory is also
    /// halved whenever resident memory has grown by another 1/64 of the budget.
    fn allowed_bytes_at(&mut self, resident_bytes: u64, held_bytes: usize, limits: &ClientLimits) -> usize {
        let budget = limits.resident_memory;
        let reduced_limit = (limits.memory / 8).max(2 * limits.message_bytes());
        self.halved_at_resident_bytes = self.halved_at_resident_bytes.min(resident_bytes);
        if resident_bytes > (budget - HEADROOM_BYTES.min(budget / 8)).max(self.halved_at_resident_bytes + budget / 64) {
            self.halved_at_resident_bytes = resident_bytes;
            return reduced_limit.min(held_bytes / 2);
        }
        if resident_bytes > budget / 8 * 7 { reduced_limit } else { usize::MAX }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_an_eighth_near_the_budget_and_lose_half_at_each_further_growth() {
        let limits = ClientLimits { memory: 64 << 20, resident_memory: 640 << 20, ..ClientLimits::default() };
        let mut pressure = MemoryPressure::default();
        let allowances = [560, 561, 617, 627, 628, 100, 617]
            .map(|resident_mib| pressure.allowed_bytes_at(resident_mib << 20, 1000, &limits));
        assert_eq!(allowances, [usize::MAX, 8 << 20, 500, 8 << 20, 500, usize::MAX, 500]);
    }
}
