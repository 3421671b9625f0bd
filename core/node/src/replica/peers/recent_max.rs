//! Estimates a delay by its recent maximum. It is used for round trips, syncs, pauses, and the time until a batch is
//! chosen.
//!
//! A longer sample takes effect at once, and is remembered for one to two periods. So a member that was recently slow
//! is not trusted after a single fast response, and neither a timeout nor the choice of members flaps.

use crate::time::{Nanos, Time};

/// The longest sample of the current period and of the period before.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RecentMax {
    maxima: [Nanos; 2],
    period_end: Time,
}

impl RecentMax {
    pub(crate) fn record(&mut self, now: Time, period: Nanos, sample: Nanos) {
        if now >= self.period_end {
            let previous = if now < self.period_end + period { self.maxima[0] } else { Nanos::ZERO };
            self.maxima = [Nanos::ZERO, previous];
            self.period_end = now + period;
        }
        self.maxima[0] = self.maxima[0].max(sample);
    }

    pub(crate) fn get(&self) -> Nanos {
        self.maxima[0].max(self.maxima[1])
    }
}
