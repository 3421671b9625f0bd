//! The estimate of a delay: a round trip, a sync, a pause, or the time until a batch is chosen.
//!
//! A longer sample counts at once, and is remembered for one to two periods. So whatever was slow a moment ago is not
//! trusted after one good answer, and neither a timeout nor the choice of members flaps.

use crate::time::{Span, Time};

/// The longest sample of the current period and of the period before.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RecentMax {
    spans: [Span; 2],
    period_end: Time,
}

impl RecentMax {
    pub(super) fn record(&mut self, now: Time, period: Span, sample: Span) {
        if now >= self.period_end {
            (self.spans, self.period_end) = ([Span::ZERO, self.spans[0]], now + period);
        }
        self.spans[0] = self.spans[0].max(sample);
    }

    pub(super) fn get(&self) -> Span {
        self.spans[0].max(self.spans[1])
    }
}
