//! The usual value of a delay.

use iosdb_core::Nanos;

/// The last `N` samples.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Recent<const N: usize> {
    samples: [Nanos; N],
    count: usize,
}

impl<const N: usize> Default for Recent<N> {
    fn default() -> Self {
        Self { samples: [Nanos::ZERO; N], count: 0 }
    }
}

impl<const N: usize> Recent<N> {
    pub(crate) fn record(&mut self, sample: Nanos) {
        self.samples[self.count % N] = sample;
        self.count += 1;
    }

    /// Zero without a sample.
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
        let mut recent = Recent::<3>::default();
        let medians = [5, 900, 6, 40, 41].map(|sample| (recent.record(Nanos(sample)), recent.median().0).1);
        assert_eq!(medians, [5, 5, 6, 40, 40]);
    }
}
