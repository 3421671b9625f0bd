//! A rate limit for log lines about events that may happen thousands of times a second, such as rejected connections.
//!
//! All events of an initial burst are logged. After that, one event is logged per interval, and the interval doubles
//! up to an hour. Each line says how many events were suppressed before it. The limiter starts over once no
//! event has happened for [`RESET_AFTER`].

use iosdb_core::{Nanos, Time};

/// The first interval during which events are suppressed.
const INTERVAL_MIN: Nanos = Nanos::secs(1);
/// The longest interval.
const INTERVAL_MAX: Nanos = Nanos::secs(3600);
/// After this long without events, the limiter starts over: it treats the next event like the very first one.
const RESET_AFTER: Nanos = Nanos::secs(600);

/// The limit for one kind of event.
#[derive(Debug, Default)]
pub struct LogLimiter {
    /// Number of events logged before the rate limit applies.
    burst: u32,
    logged_count: u32,
    /// Events before this time are suppressed.
    suppress_until: Time,
    last_event_at: Time,
    suppressed: u64,
}

impl LogLimiter {
    /// A limiter that logs the first `burst` events without any limit. Use it if each event of a series carries
    /// different information, as the steps of an election do.
    pub fn with_burst(burst: u32) -> Self {
        Self { burst, ..Self::default() }
    }

    /// Records an event. If it should be logged now, returns the number of events suppressed since the last logged
    /// one. Otherwise returns `None`.
    pub fn record(&mut self, now: Time) -> Option<u64> {
        if now.since(self.last_event_at) >= RESET_AFTER {
            self.logged_count = 0;
            self.suppress_until = Time::ZERO;
        }
        self.last_event_at = now;
        if now < self.suppress_until {
            self.suppressed += 1;
            return None;
        }
        if let Some(doublings) = self.logged_count.checked_sub(self.burst) {
            self.suppress_until = now + INTERVAL_MIN.times(1 << doublings.min(16)).min(INTERVAL_MAX);
        }
        self.logged_count = self.logged_count.saturating_add(1);
        Some(std::mem::take(&mut self.suppressed))
    }

    /// Events suppressed since the last logged one.
    pub fn suppressed(&self) -> u64 {
        self.suppressed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Time = Time(1_000_000_000_000);

    #[test]
    fn interval_doubles_up_to_an_hour() {
        let mut limiter = LogLimiter::default();
        // Ten events a second for a day.
        let at = |tenths: u64| START + Nanos::millis(100 * tenths);
        let lines: Vec<(u64, u64)> =
            (0..864_000).filter_map(|tenths| Some((tenths / 10, limiter.record(at(tenths))?))).collect();
        assert_eq!(lines[..5], [(0, 0), (1, 9), (3, 19), (7, 39), (15, 79)]);
        assert_eq!(lines.len(), 13 + 22, "{lines:?}");
        assert_eq!(lines[34].0 - lines[33].0, 3600);
    }

    #[test]
    fn after_a_quiet_time_the_next_event_is_logged_at_once() {
        let mut limiter = LogLimiter::default();
        for ms in 0..100_000 {
            limiter.record(START + Nanos::millis(ms));
        }
        let later = START + Nanos::secs(100) + RESET_AFTER;
        assert_eq!(limiter.record(later), Some(36_999));
        assert_eq!((limiter.record(later), limiter.record(later + Nanos::secs(1))), (None, Some(1)));
    }

    #[test]
    fn initial_burst_is_logged() {
        let mut limiter = LogLimiter::with_burst(3);
        let lines: Vec<u64> = (0..1000).filter_map(|ms| limiter.record(START + Nanos::millis(ms))).collect();
        assert_eq!(lines, [0; 4]);
        assert_eq!(limiter.record(START + Nanos::secs(2)), Some(996));
    }
}
