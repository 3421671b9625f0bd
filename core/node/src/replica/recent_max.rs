//! The estimate of a delay: a round trip, a sync, a pause, or the time until a batch is chosen.
//!
//! A longer sample counts at once, and is remembered for one to two periods. So whatever was slow a moment ago is not
//! trusted after one good answer, and neither a timeout nor the choice of members flaps.

use crate::time::{Nanos, Time};

/// The longest sample of the current period and of the period before.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RecentMax {
    spans: [Nanos; 2],
    period_end: Time,
}

impl RecentMax {
    pub(super) fn record(&mut self, now: Time, period: Nanos, sample: Nanos) {
        if now >= self.period_end {
            self.spans = [Nanos::ZERO, self.spans[0]];
            self.period_end = now + period;
        }
        self.spans[0] = self.spans[0].max(sample);
    }

    pub(super) fn get(&self) -> Nanos {
        self.spans[0].max(self.spans[1])
    }
}
