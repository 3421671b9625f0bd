//! The median of the most recent samples of a duration, such as a round-trip time.

use iosdb_core::Nanos;

/// The last `N` samples.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RecentSamples<const N: usize> {
    samples: [Nanos; N],
    count: usize,
}

impl<const N: usize> Default for RecentSamples<N> {
    fn default() -> Self {
        Self { samples: [Nanos::ZERO; N], count: 0 }
    }
}

impl<const N: usize> RecentSamples<N> {
    pub(crate) fn record(&mut self, sample: Nanos) {
        self.samples[self.count % N] = sample;
        self.count += 1;
    }

    /// The median of the last `N` samples, or zero if there are none.
    pub(crate) fn median(&self) -> Nanos {
        let mut samples = self.samples;
        let count = self.count.clamp(1, N);
        *samples[..count].select_nth_unstable((count - 1) / 2).1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_ignores_an_outlier_and_follows_a_change() {
        let mut recent = RecentSamples::<3>::default();
        let medians = [5, 900, 6, 40, 41].map(|sample| {
            recent.record(Nanos(sample));
            recent.median().0
        });
        assert_eq!(medians, [5, 5, 6, 40, 40]);
    }
}
