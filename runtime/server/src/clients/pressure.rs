//! Lowers the memory for clients when the kernel's count nears the budget. The member's own counts miss spare capacity,
//! the state inside libraries and fragmentation, and a hostile client can multiply each.

use super::table::ClientLimits;
use crate::host_info::anonymous_bytes;
use iosdb_core::{Nanos, Time};

const SAMPLE_INTERVAL: Nanos = Nanos::millis(5);
/// Clients that together hold less are not the cause of a shortage.
const HELD_BYTES_MIN: usize = 64 << 10;
/// Clients begin to lose half of their memory this far below the budget, because one iteration can allocate as much.
const HEADROOM_BYTES: u64 = 24 << 20;

#[derive(Default)]
pub(super) struct Pressure {
    next_sample: Time,
    /// The resident memory at which clients last lost half of theirs. The allocator keeps what they freed, so only
    /// further growth shows that this was not enough.
    halved_at: u64,
}

impl Pressure {
    /// How many bytes the clients may keep, who hold `held` by the member's counts.
    pub(super) fn allowance(&mut self, now: Time, held: usize, limits: &ClientLimits) -> usize {
        if held < HELD_BYTES_MIN || now < self.next_sample {
            return usize::MAX;
        }
        self.next_sample = now + SAMPLE_INTERVAL;
        self.allowance_at(anonymous_bytes(), held, limits)
    }

    fn allowance_at(&mut self, resident: u64, held: usize, limits: &ClientLimits) -> usize {
        let budget = limits.resident_memory;
        let scarce = (limits.memory / 8).max(2 * limits.message_bytes());
        self.halved_at = self.halved_at.min(resident);
        if resident > (budget - HEADROOM_BYTES.min(budget / 8)).max(self.halved_at + budget / 64) {
            self.halved_at = resident;
            return scarce.min(held / 2);
        }
        if resident > budget / 8 * 7 { scarce } else { usize::MAX }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_an_eighth_near_the_budget_and_lose_half_at_each_further_growth() {
        let limits = ClientLimits { memory: 64 << 20, resident_memory: 640 << 20, ..ClientLimits::default() };
        let mut pressure = Pressure::default();
        let allowances = [560, 561, 617, 627, 628, 100, 617].map(|it| pressure.allowance_at(it << 20, 1000, &limits));
        assert_eq!(allowances, [usize::MAX, 8 << 20, 500, 8 << 20, 500, usize::MAX, 500]);
    }
}
