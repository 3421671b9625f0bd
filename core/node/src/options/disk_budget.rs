//! Divides a member's disk space, so that its own data never fills the disk.
//!
//! Only a new snapshot frees space, and it is written beside the old one. So the space for it is always kept free:
//!
//! | use | 32nds | enforced by |
//! | --- | --- | --- |
//! | the snapshot | 9 | the [capacity](crate::configuration::capacity): 8 for the state and its history, 1 for sessions and tables |
//! | the next snapshot | 9 | the same |
//! | the log | 8 | [`JournalOptions::log_bytes`](crate::JournalOptions::log_bytes) |
//! | a log that no snapshot can shorten yet, files that were set aside, users, the file system | 6 | [`Options::aside_bytes_max`], in part |
//!
//! Older snapshots that clients are still downloading may use whatever the two snapshots leave of their 18 parts.

use crate::{configuration::capacity::Capacity, options::Options};

impl Options {
    /// The disk space for all snapshots together. `None` without a disk budget.
    pub(crate) fn snapshot_files_bytes_max(&self) -> Option<u64> {
        self.journal.log_bytes.map(|log_bytes| (log_bytes / 8).saturating_mul(18))
    }

    /// The disk space for files that a driver [sets aside](crate::NodeEvent::LogIncomparable).
    pub fn aside_bytes_max(&self) -> u64 {
        self.journal.log_bytes.map_or(u64::MAX, |log_bytes| log_bytes / 2)
    }

    /// Lowers the capacity and the journal's sizes to what fits into `bytes` of disk space.
    pub fn fit_to_disk_space(&mut self, bytes: u64) {
        // One share is a 32nd of the budget. It is at least 32 KiB, because a smaller segment would have no space for
        // records.
        let share = (bytes / 32).max(32 << 10) / 4096 * 4096;
        let lower = |limit: u32, to: u64| u64::from(limit).min(to) as u32;
        let capacities = [Some(self.capacity.get_or_insert(Capacity::UNLIMITED)), self.upgraded_capacity.as_mut()];
        for capacity in capacities.into_iter().flatten() {
            capacity.service_bytes = capacity.service_bytes.min(8 * share);
            // The quota is four fifths of the capacity. The rest is for concurrent writes that each pass the quota
            // check, for leases, and for some history.
            capacity.quota_bytes = capacity.quota_bytes.min(8 * share / 5 * 4);
            capacity.sessions = lower(capacity.sessions, (share >> 12).max(256));
            capacity.reply_bytes = lower(capacity.reply_bytes, (share / 4).max(1 << 20));
        }
        // A member for which the cluster does not limit its data may use a part of the reserve (the last row of the
        // table) before it stops.
        self.snapshot_bytes_max = 10 * share;
        let journal = &mut self.journal;
        journal.log_bytes = Some(8 * share);
        if journal.segment_bytes > share {
            journal.segment_bytes = share;
            journal.segment_records = lower(journal.segment_records, share >> 10);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_budget_gives_valid_options_and_a_large_one_keeps_the_segments() {
        for bytes in (0..64).map(|shift| u64::MAX >> shift) {
            let mut options = Options::default();
            options.fit_to_disk_space(bytes);
            options.check().unwrap();
            assert_eq!(options.journal.segment_bytes == 64 << 20, bytes >= 2 << 30);
        }
    }
}
