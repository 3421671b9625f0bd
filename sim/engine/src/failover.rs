//! The measured durations of failovers, in hundredths of an election timeout.
//!
//! The progress oracles bound only the worst case, so they miss a regression that makes every failover somewhat slower.
//! Such a regression shows in the percentiles of a sweep.

use crate::choice::round_to_two_digits;
use iosdb_core::Nanos;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How a leader fails. Its peers and clients notice a crash at once. They notice a power loss only after a timeout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaderFault {
    Crash,
    PowerLoss,
}

/// The event that ends a measurement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Milestone {
    /// A new leader accepts writes.
    Leader,
    /// Every client has a reply to the write that it began at the time of the fault.
    Writes,
}

/// One measured duration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sample {
    /// The name of the measurement in reports.
    name: &'static str,
    /// The duration in hundredths of an election timeout. It is rounded down to two significant digits, so that the
    /// histogram of a sweep stays small.
    hundredths: u64,
}

impl Sample {
    pub(crate) fn new(fault: LeaderFault, milestone: Milestone, elapsed: Nanos, election_timeout: Nanos) -> Self {
        let name = match (fault, milestone) {
            (LeaderFault::Crash, Milestone::Leader) => "crash_to_leader",
            (LeaderFault::Crash, Milestone::Writes) => "crash_to_writes",
            (LeaderFault::PowerLoss, Milestone::Leader) => "power_loss_to_leader",
            (LeaderFault::PowerLoss, Milestone::Writes) => "power_loss_to_writes",
        };
        Self { name, hundredths: round_to_two_digits((elapsed.0 * 100 / election_timeout.0).max(1)) }
    }
}

/// A histogram of durations for each measurement. Histograms add up, so shards of a sweep can be merged.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FailoverTimes(BTreeMap<String, BTreeMap<u64, u64>>);

impl FailoverTimes {
    pub(crate) fn add(&mut self, samples: &[Sample]) {
        samples.iter().for_each(|sample| self.add_to_histogram(sample.name, sample.hundredths, 1));
    }

    /// Adds the samples of `other`.
    pub fn merge(&mut self, other: &FailoverTimes) {
        for (name, histogram) in &other.0 {
            histogram.iter().for_each(|(hundredths, count)| self.add_to_histogram(name, *hundredths, *count));
        }
    }

    fn add_to_histogram(&mut self, name: &str, hundredths: u64, count: u64) {
        *self.0.entry(name.to_string()).or_default().entry(hundredths).or_default() += count;
    }

    /// The name of each measurement, with its number of samples.
    pub fn counts(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(name, histogram)| (name.as_str(), histogram.values().sum()))
    }

    /// The nearest-rank percentile of a measurement; `None` if there is no sample.
    pub fn percentile(&self, name: &str, percent: u64) -> Option<u64> {
        let histogram = self.0.get(name)?;
        let rank = (histogram.values().sum::<u64>() * percent).div_ceil(100);
        let mut counted = 0;
        histogram.iter().find_map(|(hundredths, count)| {
            counted += count;
            (counted >= rank).then_some(*hundredths)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_of_merged_histograms_are_those_of_all_samples() {
        let sample =
            |millis| Sample::new(LeaderFault::Crash, Milestone::Leader, Nanos::millis(millis), Nanos::millis(100));
        let mut times = FailoverTimes::default();
        let mut slower = FailoverTimes::default();
        times.add(&(1..=98).map(sample).collect::<Vec<_>>());
        slower.add(&[sample(1234), sample(5000)]);
        times.merge(&slower);
        assert_eq!(times.counts().collect::<Vec<_>>(), [("crash_to_leader", 100)]);
        assert_eq!([50, 99].map(|percent| times.percentile("crash_to_leader", percent)), [Some(50), Some(1200)]);
        assert_eq!(times.percentile("crash_to_writes", 50), None);
    }
}
