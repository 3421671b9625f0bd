//! Latency histograms with fixed buckets, for metrics.

use crate::time::Nanos;

/// Upper bounds of the buckets. Longer durations are counted in an overflow bucket.
pub const BUCKET_BOUNDS: [Nanos; 15] = [
    Nanos::micros(100),
    Nanos::micros(250),
    Nanos::micros(500),
    Nanos::millis(1),
    Nanos::micros(2_500),
    Nanos::millis(5),
    Nanos::millis(10),
    Nanos::millis(25),
    Nanos::millis(50),
    Nanos::millis(100),
    Nanos::millis(250),
    Nanos::millis(500),
    Nanos::secs(1),
    Nanos::millis(2_500),
    Nanos::secs(5),
];

/// The number of measured durations in each bucket, and their sum.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Histogram {
    counts: [u64; BUCKET_BOUNDS.len() + 1],
    /// The sum in nanoseconds. A `u64` would overflow within hours if a million requests were waiting at all times.
    sum_ns: u128,
}

impl Histogram {
    /// Adds a measured duration.
    #[inline]
    pub fn record(&mut self, duration: Nanos) {
        self.counts[BUCKET_BOUNDS.partition_point(|bound| *bound < duration)] += 1;
        self.sum_ns += u128::from(duration.0);
    }

    /// Adds all durations of another histogram.
    pub fn add(&mut self, other: &Self) {
        self.counts.iter_mut().zip(other.counts).for_each(|(sum, count)| *sum += count);
        self.sum_ns += other.sum_ns;
    }

    /// Each upper bound, with the count of its bucket. The counts are not cumulative.
    pub fn buckets(&self) -> impl Iterator<Item = (Nanos, u64)> {
        BUCKET_BOUNDS.into_iter().zip(self.counts)
    }

    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The sum of all durations in nanoseconds.
    pub fn sum_ns(&self) -> u128 {
        self.sum_ns
    }
}

/// Latencies of client requests, from their arrival at the node to the response. Rejected requests are not counted.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Latencies {
    pub writes: Histogram,
    /// Reads of all modes.
    pub reads: Histogram,
    /// Requests to open, keep alive and close sessions.
    pub sessions: Histogram,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_counts_in_the_first_bucket_that_fits() {
        let mut histogram = Histogram::default();
        let durations = [Nanos::ZERO, Nanos::micros(100), Nanos(100_001), Nanos::secs(9)];
        durations.into_iter().for_each(|duration| histogram.record(duration));
        let counts: alloc::vec::Vec<u64> = histogram.buckets().map(|(_, count)| count).collect();
        assert_eq!((counts[0], counts[1], counts[14]), (2, 1, 0));
        assert_eq!((histogram.count(), histogram.sum_ns()), (4, 9_000_200_001));
        assert!(BUCKET_BOUNDS.is_sorted());
    }
}
