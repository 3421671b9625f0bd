//! The 99th percentile of the duration of recent group commits. A group commit is one write and one sync of all the
//! journal records that have gathered.

use crate::recent::RecentSamples;
use iosdb_core::{Nanos, Time, diagnosis::conditions::SLOW_SYNC};

/// Upper bounds of the buckets, in microseconds. Longer durations are counted in one extra bucket.
const BOUNDS_US: [u64; 14] =
    [25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000];

/// Group commits per sampling window. [`SyncTimes::p99`] covers the previous window and the current one.
const SAMPLES_PER_WINDOW: u64 = 2048;

/// After this long without a slow group commit, earlier slow ones stop affecting the percentile.
const SLOW_EXPIRY: Nanos = Nanos::secs(300);

/// Group commits, counted by duration.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SyncTimes {
    counts: [u64; BOUNDS_US.len() + 1],
    /// The values of `counts` at the start of the previous sampling window and of the current one.
    window_start_counts: [[u64; BOUNDS_US.len() + 1]; 2],
    /// Longest duration in the previous sampling window and in this one.
    longest_us: [u64; 2],
    /// Whether a group commit was slow since the last [`SyncTimes::expire`].
    was_slow: bool,
    /// When [`SyncTimes::expire`] last saw a slow group commit.
    last_slow_at: Time,
    pub(crate) recent: RecentSamples<31>,
}

impl SyncTimes {
    /// Counts a group commit. Its duration is rounded up to whole microseconds.
    pub fn record(&mut self, duration: Nanos) {
        self.recent.record(duration);
        let us = duration.0.div_ceil(1000);
        self.counts[BOUNDS_US.partition_point(|bound| *bound < us)] += 1;
        self.longest_us[1] = self.longest_us[1].max(us);
        self.was_slow |= duration > SLOW_SYNC;
        if self.count().is_multiple_of(SAMPLES_PER_WINDOW) {
            self.window_start_counts = [self.window_start_counts[1], self.counts];
            self.longest_us = [self.longest_us[1], 0];
        }
    }

    /// Resets the percentile if it is high only because of old group commits. Without this reset, the percentile would
    /// stay high for days on an idle member.
    pub fn expire(&mut self, now: Time) {
        if std::mem::take(&mut self.was_slow) {
            self.last_slow_at = now;
        } else if now.since(self.last_slow_at) >= SLOW_EXPIRY && self.p99() > SLOW_SYNC {
            self.window_start_counts = [self.counts; 2];
            self.longest_us = [0; 2];
        }
    }

    /// The 99th percentile of the last few thousand group commits, or zero if there are none. With 3 to 99 samples, 1%
    /// is less than one sample, but the slowest sample is ignored anyway. The result is rounded up to the upper bound
    /// of its bucket, but never above the longest recent duration.
    pub fn p99(&self) -> Nanos {
        let recent_count = |bucket: usize| self.counts[bucket] - self.window_start_counts[0][bucket];
        let count: u64 = (0..self.counts.len()).map(recent_count).sum();
        let longest_us = self.longest_us[0].max(self.longest_us[1]);
        let outliers_max = (count / 100).max(u64::from(count > 2));
        let mut slower_count = count;
        let bound = BOUNDS_US.iter().enumerate().find(|(bucket, _)| {
            slower_count -= recent_count(*bucket);
            slower_count <= outliers_max
        });
        Nanos::micros(bound.map_or(longest_us, |(_, bound)| longest_us.min(*bound)))
    }

    /// Total number of group commits.
    fn count(&self) -> u64 {
        self.counts.iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_slow_commits_do_not_mark_an_idle_disk_as_slow_for_ever() {
        let mut times = SyncTimes::default();
        let p99_at = |times: &mut SyncTimes, seconds| {
            times.expire(Time::ZERO + Nanos::secs(seconds));
            times.p99()
        };
        [1, 50, 50].into_iter().for_each(|ms| times.record(Nanos::millis(ms)));
        assert_eq!(p99_at(&mut times, 1000), Nanos::millis(50));
        assert_eq!(p99_at(&mut times, 1299), Nanos::millis(50));
        assert_eq!(p99_at(&mut times, 1300), Nanos::ZERO);
        times.record(Nanos::millis(1));
        assert_eq!((p99_at(&mut times, 2000), times.count()), (Nanos::millis(1), 4));
    }

    #[test]
    fn the_percentile_covers_only_recent_group_commits() {
        let mut times = SyncTimes::default();
        assert_eq!(times.p99(), Nanos::ZERO);
        times.record(Nanos::micros(30));
        assert_eq!(times.p99(), Nanos::micros(30));
        (0..98).for_each(|_| times.record(Nanos::micros(70)));
        times.record(Nanos::secs(3));
        assert_eq!(times.p99(), Nanos::micros(100), "1% of group commits may be slower");
        times.record(Nanos::secs(2));
        assert_eq!(times.p99(), Nanos::secs(3), "two outliers exceed 1%; past the last bucket, the maximum is used");
        (0..2 * SAMPLES_PER_WINDOW).for_each(|_| times.record(Nanos::micros(400)));
        assert_eq!(times.p99(), Nanos::micros(400));
    }
}
