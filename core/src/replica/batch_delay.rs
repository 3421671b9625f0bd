//! Adaptive batching delay: how long a leader holds a batch open for more requests.
//!
//! Clients that were answered together send their next requests together, but the requests arrive one by one. If the
//! leader closes a batch as soon as the first request arrives, the batch holds only that request, and the other
//! requests wait until that batch is durable. So without a delay, every second batch would carry only a handful of
//! requests, at the full cost of its messages and a sync on every disk. A leader therefore waits a moment for the
//! missing requests.
//!
//! - A client is *missing* if it recently had a request in progress and its next request has not arrived yet. If no
//!   client is missing, the batch goes out at once. So a single client never waits, and neither do many clients whose
//!   requests are evenly spread. After a long pause, the leader assumes that the first client to send a request is the
//!   only active one.
//! - The *delay* is half the recent time from proposal to execution, and at most one millisecond. If the missing
//!   clients do not come, the latency of a request grows by half. If the members are far apart, one millisecond is
//!   negligible compared with their round-trip time.
//! - A *busy* leader waits four times as long. Clients that send independently of each other do not send in bursts, so
//!   without the longer wait the members would sync as often as their disks allow. Each sync costs processor time, and
//!   rewrites a partly filled block and often an inode.
//!
//! This file affects when a batch is proposed, never which batch is proposed.

use crate::time::{Span, Time};

/// The longest delay of a batch, unless the leader is busy.
const DELAY_MAX: Span = Span::millis(1);
/// A leader is busy if this many requests were recently in progress at once.
const BUSY_REQUESTS: usize = 8;
/// A client is assumed to be active if it sends its next request within this time after its previous request was
/// executed.
const THINK_TIME_MAX: Span = Span::millis(10);
/// The length of a period, in batches. Peak concurrency is remembered for the current and the previous period.
const BATCHES_PER_PERIOD: usize = 16;
/// The weight of the old value in the moving average of the latency. A new measurement has weight 1.
const AVERAGE_WEIGHT: u64 = 7;

/// Recent concurrency, and recent time from proposal to execution.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BatchDelay {
    /// Maximum number of requests in progress at once, in the previous period and in the current one.
    peaks: [usize; 2],
    /// Batches proposed in this period.
    batches: usize,
    /// Moving average of the time from proposal to execution.
    average_latency: Span,
    /// When the last batch was executed.
    last_executed: Time,
}

impl BatchDelay {
    /// A request has arrived; `in_flight` requests are now in progress.
    pub(super) fn record_arrival(&mut self, now: Time, in_flight: usize) {
        if in_flight == 1 && now.since(self.last_executed) > THINK_TIME_MAX {
            self.peaks = [0; 2];
        }
        self.peaks[1] = self.peaks[1].max(in_flight);
    }

    /// A batch is proposed.
    pub(super) fn record_proposal(&mut self) {
        self.batches += 1;
        if self.batches == BATCHES_PER_PERIOD {
            (self.peaks, self.batches) = ([self.peaks[1], 0], 0);
        }
    }

    /// A batch was executed `span` after its proposal.
    pub(super) fn record_execution(&mut self, now: Time, span: Span) {
        self.last_executed = now;
        self.average_latency =
            Span((self.average_latency.0.saturating_mul(AVERAGE_WEIGHT).saturating_add(span.0)) / (AVERAGE_WEIGHT + 1));
    }

    /// How long a batch waits for more requests while `in_flight` requests are in progress.
    pub(super) fn delay(&self, in_flight: usize) -> Span {
        let peak = self.peaks[0].max(self.peaks[1]);
        if in_flight >= peak {
            return Span::ZERO;
        }
        let delay = DELAY_MAX.min(Span(self.average_latency.0 / 2));
        if peak >= BUSY_REQUESTS { delay.times(4) } else { delay }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The state after batches of the given sizes. Each batch took 600 us, and all its requests were in progress at
    /// once.
    fn after_batches(sizes: &[usize]) -> BatchDelay {
        let mut batch_delay = BatchDelay::default();
        for in_flight in sizes {
            batch_delay.record_arrival(Time::ZERO, *in_flight);
            batch_delay.record_proposal();
            batch_delay.record_execution(Time::ZERO, Span::micros(600));
        }
        batch_delay
    }

    #[test]
    fn single_client_has_no_delay() {
        assert_eq!(after_batches(&[1; 100]).delay(1), Span::ZERO);
    }

    #[test]
    fn delay_is_half_the_batch_latency() {
        let batch_delay = after_batches(&[7; 100]);
        assert_eq!(batch_delay.delay(7), Span::ZERO);
        assert!(batch_delay.delay(6) > Span::micros(295) && batch_delay.delay(6) <= Span::micros(300));
    }

    #[test]
    fn busy_leader_waits_four_times_as_long_but_only_for_missing_clients() {
        let busy = after_batches(&[8; 100]);
        assert_eq!(busy.delay(1), after_batches(&[7; 100]).delay(1).times(4));
        assert_eq!(busy.delay(8), Span::ZERO);
    }

    #[test]
    fn delay_is_capped_at_one_millisecond() {
        let mut batch_delay = after_batches(&[7; 100]);
        (0..100).for_each(|_| batch_delay.record_execution(Time::ZERO, Span::millis(80)));
        assert_eq!(batch_delay.delay(1), DELAY_MAX);
    }

    #[test]
    fn peak_concurrency_expires() {
        let (mut batch_delay, mut batches) = (after_batches(&[64; 100]), 0);
        while batch_delay.delay(1) > Span::ZERO {
            batch_delay.record_arrival(Time::ZERO, 1);
            batch_delay.record_proposal();
            batches += 1;
        }
        assert!((BATCHES_PER_PERIOD..=2 * BATCHES_PER_PERIOD).contains(&batches), "{batches}");
    }

    #[test]
    fn idle_period_resets_peak_concurrency() {
        let mut batch_delay = after_batches(&[64; 100]);
        batch_delay.record_arrival(Time::ZERO + THINK_TIME_MAX, 1);
        assert!(batch_delay.delay(1) > Span::ZERO);
        batch_delay.record_arrival(Time::ZERO + THINK_TIME_MAX + Span::nanos(1), 1);
        assert_eq!(batch_delay.delay(1), Span::ZERO);
    }
}
