//! Adaptive batching delay: how long a leader holds a batch open for more requests.
//!
//! Clients that got their replies together send their next requests together, but the requests arrive one by one. If
//! the leader closes a batch as soon as the first request arrives, the batch holds only that request, and the other
//! requests wait until that batch is durable. So without a delay, every second batch would carry only a handful of
//! requests, at the full cost of its messages and a sync on every disk. A leader therefore waits briefly for the
//! missing requests.
//!
//! - A client is *missing* if it recently had a request in progress and its next request has not arrived yet. If no
//!   client is missing, the batch goes out at once. So a single client never waits, and neither do many clients whose
//!   requests are evenly spread. After a long pause, the leader assumes that the first client to send a request is the
//!   only active one.
//! - While most batches have one request, the clients are probably independent. The delay then expires half a sync
//!   after the last reply. That is enough for a client that sends its next request at once, and costs the others
//!   little.
//! - With larger batches, the delay is half the time from proposal to execution. Both delays are at most one
//!   millisecond.
//! - A *busy* leader waits four times as long. Otherwise the members would sync as often as their disks allow. Each
//!   sync costs CPU time, and rewrites a partly filled block and often an inode. A leader counts as busy if its batches
//!   are large. The number of requests in progress is not used for that, because it is also high if the members are
//!   just far apart.
//!
//! This file affects when a batch is proposed, never which batch is proposed.

use crate::time::{Nanos, Time};

/// The longest delay of a batch, unless the leader is busy.
const DELAY_MAX: Nanos = Nanos::millis(1);
/// A leader is busy if its recent batches had this many requests on average.
const BUSY_REQUESTS: u64 = 8;
/// The average batch size, in thousandths of a request, from which requests count as usually sharing a batch.
const SHARED_BATCH_THOUSANDTHS: u64 = 1500;
/// A client is assumed to be active if it sends its next request within this time after its previous request was
/// executed.
const THINK_TIME_MAX: Nanos = Nanos::millis(10);
/// The length of a period, in batches. Peak concurrency is remembered for the current and the previous period.
const BATCHES_PER_PERIOD: usize = 16;
/// The weight of the old value in a moving average. A new measurement has weight 1.
const AVERAGE_WEIGHT: u64 = 7;

/// Recent concurrency, and recent time from proposal to execution.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BatchDelay {
    /// Maximum number of requests in progress at once, in the previous period and in the current one.
    peak_requests: [usize; 2],
    /// Batches proposed in this period.
    batches: usize,
    /// Moving average of the time from proposal to execution.
    average_latency: Nanos,
    /// Moving average of the time until a proposal is durable on this member, or executed if that happens first.
    average_sync: Nanos,
    /// Moving average of the number of requests in a batch, in thousandths.
    average_requests: u64,
    /// When the last batch was executed.
    last_executed_at: Time,
}

impl BatchDelay {
    /// Records that a request has arrived, so that `in_flight` requests are now in progress.
    pub(super) fn record_arrival(&mut self, now: Time, in_flight: usize) {
        if in_flight == 1 && now.since(self.last_executed_at) > THINK_TIME_MAX {
            self.peak_requests = [0; 2];
        }
        self.peak_requests[1] = self.peak_requests[1].max(in_flight);
    }

    /// Records that a batch is proposed.
    pub(super) fn record_proposal(&mut self) {
        self.batches += 1;
        if self.batches == BATCHES_PER_PERIOD {
            self.peak_requests = [self.peak_requests[1], 0];
            self.batches = 0;
        }
    }

    /// Records that a batch of `requests` was executed `latency` after its proposal, and had waited `sync` for the
    /// leader's disk.
    pub(super) fn record_execution(&mut self, now: Time, requests: usize, sync: Nanos, latency: Nanos) {
        let add = |average: &mut u64, value: u64| {
            *average = average.saturating_mul(AVERAGE_WEIGHT).saturating_add(value) / (AVERAGE_WEIGHT + 1);
        };
        self.last_executed_at = now;
        add(&mut self.average_latency.0, latency.0);
        add(&mut self.average_sync.0, sync.0);
        add(&mut self.average_requests, 1000 * requests as u64);
    }

    /// Until when a batch waits, if its first request arrived at `since` and `in_flight` requests are in progress.
    pub(super) fn ends_at(&self, since: Time, in_flight: usize) -> Time {
        let half = |duration: Nanos| DELAY_MAX.min(Nanos(duration.0 / 2));
        if in_flight >= self.peak_requests[0].max(self.peak_requests[1]) {
            since
        } else if self.average_requests >= 1000 * BUSY_REQUESTS {
            since + half(self.average_latency).times(4)
        } else if self.average_requests >= SHARED_BATCH_THOUSANDTHS {
            since + half(self.average_latency)
        } else {
            since.min(self.last_executed_at) + half(self.average_sync)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The state after many batches of `requests`, with `in_flight` requests in progress. A sync takes 600 us.
    fn after_batches(requests: usize, in_flight: usize, latency: Nanos) -> BatchDelay {
        let mut batch_delay = BatchDelay::default();
        for _ in 0..100 {
            batch_delay.record_arrival(Time::ZERO, in_flight);
            batch_delay.record_proposal();
            batch_delay.record_execution(Time::ZERO, requests, Nanos::micros(600), latency);
        }
        batch_delay
    }

    fn with_clients(clients: usize) -> BatchDelay {
        after_batches(clients, clients, Nanos::micros(800))
    }

    /// The delay of a request that arrives `after` microseconds after the last execution, in microseconds.
    fn delay(batch_delay: &BatchDelay, after: u64, in_flight: usize) -> u64 {
        let since = Time::ZERO + Nanos::micros(after);
        batch_delay.ends_at(since, in_flight).since(since).0.div_ceil(1000)
    }

    #[test]
    fn batch_waits_only_for_missing_clients() {
        assert!([1, 7, 64].iter().all(|clients| delay(&with_clients(*clients), 0, *clients) == 0));
    }

    #[test]
    fn delay_ends_half_a_sync_after_the_last_response_however_far_apart_the_members_are() {
        for batch_delay in [after_batches(1, 7, Nanos::micros(800)), after_batches(1, 60, Nanos::millis(60))] {
            assert_eq!([0, 100, 300].map(|after| delay(&batch_delay, after, 6)), [300, 200, 0]);
        }
    }

    #[test]
    fn delay_grows_with_the_batches_up_to_four_milliseconds() {
        assert_eq!(delay(&with_clients(4), 500, 1), 400);
        assert_eq!(delay(&with_clients(9), 500, 1), 1600);
        assert_eq!(delay(&after_batches(9, 9, Nanos::millis(80)), 500, 1), 4000);
    }

    #[test]
    fn peak_concurrency_expires() {
        let mut batch_delay = with_clients(64);
        let mut batches = 0;
        while delay(&batch_delay, 0, 1) > 0 {
            batch_delay.record_arrival(Time::ZERO, 1);
            batch_delay.record_proposal();
            batches += 1;
        }
        assert!((BATCHES_PER_PERIOD..=2 * BATCHES_PER_PERIOD).contains(&batches), "{batches}");
    }

    #[test]
    fn idle_period_resets_peak_concurrency() {
        let mut batch_delay = with_clients(64);
        batch_delay.record_arrival(Time::ZERO + THINK_TIME_MAX, 1);
        assert!(delay(&batch_delay, 0, 1) > 0);
        batch_delay.record_arrival(Time::ZERO + THINK_TIME_MAX + Nanos(1), 1);
        assert_eq!(delay(&batch_delay, 0, 1), 0);
    }
}
