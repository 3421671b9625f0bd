//! The inverse of the budget: how much memory and disk space a member needs for a given quota. Both are found by
//! bisection over [`ClusterFile::reservations`], so that they always agree with it.

use super::{MEMORY_MAX, MEMORY_MIN, MIB};
use crate::{ClusterFile, DISK_MIN};

impl ClusterFile {
    /// The least memory of a container or machine, in whole MiB, with which these settings give a quota of at least
    /// `quota` bytes. The settings `memory`, `disk` and `max_state_bytes` are ignored.
    pub fn memory_needed(&self, quota: u64) -> u64 {
        least_size(MEMORY_MIN, |limit| {
            let budget = Self::default_memory_budget(limit);
            budget < limit && self.quota_with(budget, None) >= quota
        })
    }

    /// Like [`Self::memory_needed`], for the space of the data directory.
    pub fn disk_needed(&self, quota: u64) -> u64 {
        least_size(DISK_MIN, |disk| self.quota_with(MEMORY_MAX, Some(disk)) >= quota)
    }

    /// The default quota with these budgets, or 0 if a member cannot start with them.
    fn quota_with(&self, memory: u64, disk: Option<u64>) -> u64 {
        let file = Self { memory: Some(memory), disk, max_state_bytes: None, ..self.clone() };
        file.reservations().map_or(0, |reserved| reserved.store.quota_bytes)
    }
}

/// The least multiple of a MiB from `min` on that is sufficient.
fn least_size(min: u64, is_sufficient: impl Fn(u64) -> bool) -> u64 {
    let mut too_small = min / MIB - 1;
    let mut sufficient = MEMORY_MAX / MIB;
    while sufficient - too_small > 1 {
        let middle = too_small.midpoint(sufficient);
        if is_sufficient(middle * MIB) {
            sufficient = middle;
        } else {
            too_small = middle;
        }
    }
    sufficient * MIB
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rule_of_the_sizing_page_gives_enough_memory() {
        for mebibytes in [10, 100, 500, 1000, 2000, 3000, 5000, 10_000, 50_000] {
            let needed = ClusterFile::default().memory_needed(mebibytes * MIB) / MIB;
            assert!(needed <= mebibytes * 23 / 10 + 256, "{mebibytes} MiB need {needed} MiB");
        }
    }

    #[test]
    fn the_needed_sizes_hold_the_quota_and_one_mebibyte_less_does_not() {
        let file = ClusterFile::default();
        let quota_in_container = |limit| file.quota_with(ClusterFile::default_memory_budget(limit), None);
        for quota in [120_000_000, 2 << 30, 15_000_000_000] {
            let memory = file.memory_needed(quota);
            assert!(quota_in_container(memory - MIB) < quota && quota <= quota_in_container(memory));
            let disk = file.disk_needed(quota);
            assert!(file.quota_with(MEMORY_MAX, Some(disk - MIB)) < quota);
            assert!(quota <= file.quota_with(MEMORY_MAX, Some(disk)));
        }
        assert_eq!(file.disk_needed(0), DISK_MIN);
    }
}
