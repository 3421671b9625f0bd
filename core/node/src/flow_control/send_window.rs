//! Flow control in bytes: a send window that keeps a bottleneck busy and its queue short.
//!
//! The sender reports each transmission (a *flight*) and its acknowledgement. The send window does not know what the
//! bottleneck is, so the same code serves a link and the whole path of a commit.
//!
//! - The *queueing delay* of a flight is how much longer it took to arrive than the fastest flight. The rest of its
//!   round trip is the *base delay*. The arrival time is taken from the receiver's clock, as in LEDBAT, so that an
//!   acknowledgement that waits behind the data of the opposite direction does not shrink this window.
//! - The send window is what the bottleneck moves in the *permitted delay*: a multiple of the base delay, plus a
//!   target. So it reaches the bandwidth-delay product of a path, however slow that path is.
//! - The send window at most doubles with each round trip (slow start), because a token bucket lets a short burst pass
//!   at any rate.
//! - A path that has become slower looks like a queue. So while flights queue, the window is *drained* periodically, as
//!   in BBR: it shrinks until one flight travels alone and measures the path again. Drains are aligned to the clock, so
//!   that all windows of a member drain at the same time.
//! - One user's request cannot overtake another user's bytes in flight. So while several users write, the send window
//!   is *short*: it permits only a fraction of the target delay. A flood of requests then waits in the fair queue,
//!   where other users can overtake it.
//!
//! A send window only delays sending. Safety depends neither on it nor on the receiver's clock.

use crate::{
    audit::{self, AuditResult},
    time::{Nanos, Time},
};
use alloc::collections::VecDeque;

/// The smallest send window in bytes. This amount is also added to the window size that is derived from the rate, so
/// that senders with a common bottleneck converge to equal shares.
pub const SEND_WINDOW_MIN: u64 = 4 << 10;
/// The send window before the first acknowledgement, in bytes.
const INITIAL_WINDOW: u64 = 32 << 10;
/// A new link is assumed to carry this many bytes per second. A heartbeat may wait behind a whole chunk, which is a
/// quarter of the window. So the initial window is at most what this rate carries in two election timeouts.
const SLOW_LINK_RATE: u64 = 50_000;
/// A send window drains at most once in a *period* of this many election timeouts.
const PERIOD_TIMEOUTS: u64 = 4;
/// Two drains are at least this many base delays apart, because each drain leaves the bottleneck idle for two base
/// delays.
const DRAIN_DISTANCE: u64 = 16;
/// One flight raises the estimated bottleneck rate by at most `rate / RATE_GROWTH_DIVISOR`.
const RATE_GROWTH_DIVISOR: u64 = 4;
/// A queue is long if it takes the election timeout divided by this number to drain.
const LONG_QUEUE_DIVISOR: u64 = 4;
/// A short send window permits only the target delay divided by this number.
const SHORT_DELAY_DIVISOR: u64 = 32;
/// A send window is not shortened below this many bytes. The jitter of a disk may exceed the delay that a short send
/// window permits, and would otherwise shrink the send window to nothing.
const SHORT_WINDOW_MIN: u64 = 64 << 10;
const NANOS_PER_SECOND: u64 = Nanos::secs(1).0;

/// What the flights of a send window pass through.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Path {
    /// One direction of a link. Its queue may add half of the base delay. The base delay includes the queue of the
    /// opposite direction, so if a queue could add a whole base delay, the two queues would keep enlarging each other.
    Link,
    /// The whole path of a commit, through links and disks. Two base delays are permitted, because a flight that just
    /// misses a sync takes that long. A slow path is permitted up to three, because its window would otherwise hardly
    /// grow. The window is also at least [`SEND_WINDOW_MIN`] times the ratio of the base delay to the target delay.
    Commit,
}

/// The bytes in flight through one bottleneck, and their limit.
#[derive(Clone, Debug)]
pub(crate) struct SendWindow {
    path: Path,
    /// The target queueing delay.
    target_delay: Nanos,
    election_timeout: Nanos,
    /// The largest send window in bytes.
    limit_max: u64,
    /// The current send window in bytes.
    limit: u64,
    capacity: u64,
    /// The estimated bandwidth of the bottleneck in bytes per second; `None` until a flight saturates the bottleneck.
    /// Admission control computes the queueing delay from this estimate.
    ///
    /// Only a flight that saturates the bottleneck can lower the estimate. Any flight can raise the estimate, but only
    /// by a small step, because a single sample can be several times too high. A sample is too high if the bytes ahead
    /// of the flight had almost passed the bottleneck when the flight was sent.
    bottleneck_rate: Option<u64>,
    /// The shortest time from sending to arrival since `measured_at`, in nanoseconds. It includes the offset between
    /// the two clocks.
    transit_min: i64,
    /// The shortest round trip since `measured_at`.
    delay_min: Nanos,
    measured_at: Time,
    /// The base delay of the last acknowledged flight.
    base_delay: Nanos,
    /// Whether the last acknowledged flight queued for more than two thirds of the permitted queueing time.
    has_queue: bool,
    /// The delay of the last acknowledged flight, if it exceeds a period and the next drain has yet to show whether a
    /// queue is the cause. Otherwise zero.
    unexplained_delay: Nanos,
    /// The send window is short until this time.
    short_until: Time,
    flights: VecDeque<Flight>,
    in_flight: u64,
}

#[derive(Clone, Copy, Debug)]
struct Flight {
    number: u64,
    sent_at: Time,
    bytes: u64,
    /// Bytes that were in flight when this flight was sent.
    bytes_ahead: u64,
}

impl SendWindow {
    pub fn new(path: Path, target: Nanos, election_timeout: Nanos, limit_max: u64) -> Self {
        let initial = match path {
            Path::Link => scale(SLOW_LINK_RATE, election_timeout.times(2).0, NANOS_PER_SECOND)
                .clamp(SEND_WINDOW_MIN, INITIAL_WINDOW),
            Path::Commit => INITIAL_WINDOW,
        };
        Self {
            path,
            target_delay: target.max(Nanos(1)),
            election_timeout,
            limit_max,
            limit: initial,
            capacity: initial,
            bottleneck_rate: None,
            transit_min: i64::MAX,
            delay_min: Nanos(u64::MAX),
            measured_at: Time::ZERO,
            base_delay: Nanos::ZERO,
            has_queue: false,
            unexplained_delay: Nanos::ZERO,
            short_until: Time::ZERO,
            flights: VecDeque::new(),
            in_flight: 0,
        }
    }

    pub fn target_delay(&self) -> Nanos {
        self.target_delay
    }

    pub fn base(&self) -> Nanos {
        self.base_delay
    }

    pub fn in_flight(&self) -> u64 {
        self.in_flight
    }

    /// The number of the oldest unacknowledged flight, as passed to [`SendWindow::send`].
    pub fn oldest_flight(&self) -> Option<u64> {
        self.flights.front().map(|flight| flight.number)
    }

    /// How long the oldest unacknowledged flight has been in flight.
    pub fn oldest_flight_age(&self, now: Time) -> Nanos {
        self.flights.front().map_or(Nanos::ZERO, |flight| now.since(flight.sent_at))
    }

    /// The time that the path takes without a queue. If the path has just become slow, only the latest flights show
    /// that, so their delays count too.
    pub fn latency(&self, now: Time) -> Nanos {
        // If a bottleneck is known, an unacknowledged flight is old because of a queue, and says nothing about the
        // latency.
        let newest = self.flights.back().filter(|_| self.bottleneck_rate.is_none());
        let newest_age = newest.map_or(Nanos::ZERO, |flight| now.since(flight.sent_at));
        self.base_delay.max(newest_age).max(self.unexplained_delay)
    }

    /// The bytes that may be in flight now.
    #[inline]
    pub fn limit(&self, now: Time) -> u64 {
        if self.is_draining(now) { SEND_WINDOW_MIN } else { self.limit }
    }

    /// Whether `bytes` may be sent in one flight. Two flights of any size fit, so that a link carries the second while
    /// a disk syncs the first.
    #[inline]
    pub fn fits(&self, now: Time, bytes: u64) -> bool {
        self.in_flight + bytes <= self.limit(now) || self.flights.len() < if self.is_draining(now) { 1 } else { 2 }
    }

    /// The bytes that the bottleneck moves within the permitted delay. Slow start may hold the limit below that.
    #[inline]
    pub fn capacity(&self) -> u64 {
        self.capacity
    }

    /// The time that the bottleneck needs for `bytes`; `None` until the sender first saturates the bottleneck.
    pub fn transfer_time_for(&self, bytes: u64) -> Option<Nanos> {
        self.bottleneck_rate.map(|rate| Nanos(scale(bytes, NANOS_PER_SECOND, rate)))
    }

    /// Whether the bottleneck needs so long for the bytes in flight that a message behind them risks a timeout.
    pub fn has_long_queue(&self) -> bool {
        let long_delay = Nanos(self.election_timeout.0 / LONG_QUEUE_DIVISOR);
        self.transfer_time_for(self.in_flight).is_some_and(|time| time >= long_delay)
    }

    /// Keeps the send window short for one period.
    pub fn shorten(&mut self, now: Time) {
        self.short_until = now + self.period();
    }

    /// Records that `bytes` are sent as flight `number`.
    #[inline]
    pub fn send(&mut self, now: Time, number: u64, bytes: u64) {
        self.flights.push_back(Flight { number, sent_at: now, bytes, bytes_ahead: self.in_flight });
        self.in_flight += bytes;
    }

    /// Acknowledges all flights up to `number`. `arrived` is their arrival time by the receiver's clock, which may have
    /// any offset. A caller that does not know the receiver's time passes `now`.
    #[inline]
    pub fn acknowledge(&mut self, now: Time, number: u64, arrived: Time) {
        while let Some(flight) = self.flights.pop_front_if(|flight| flight.number <= number) {
            self.in_flight -= flight.bytes;
            let delay = now.since(flight.sent_at);
            let transit = arrived.0.wrapping_sub(flight.sent_at.0).cast_signed();
            let was_alone = flight.bytes_ahead.max(self.in_flight) < SEND_WINDOW_MIN;
            if was_alone && self.is_base_outdated(now) {
                self.transit_min = transit;
                self.delay_min = delay;
                self.measured_at = now;
            }
            self.transit_min = self.transit_min.min(transit);
            self.delay_min = self.delay_min.min(delay);
            // Acknowledgements leave a queue in bursts. Without an upper bound on the base delay, each burst would
            // cause a larger one.
            let base_max = self.delay_min.times(2) + self.target_delay;
            self.base_delay = Nanos(delay.0.saturating_sub(transit.abs_diff(self.transit_min))).min(base_max);
            self.resize(now, flight.bytes_ahead + flight.bytes, delay.max(Nanos(1)));
        }
    }

    pub fn audit(&self) -> AuditResult {
        audit::compare("bytes in a send window", self.in_flight, self.flights.iter().map(|flight| flight.bytes).sum())
    }

    #[inline]
    fn is_draining(&self, now: Time) -> bool {
        self.has_queue && self.is_base_outdated(now)
    }

    fn period(&self) -> Nanos {
        self.election_timeout.times(PERIOD_TIMEOUTS)
    }

    fn is_base_outdated(&self, now: Time) -> bool {
        Time(now.0 - now.0 % self.period().0) > self.measured_at + self.base_delay.times(DRAIN_DISTANCE)
    }

    /// Adapts the window after an acknowledgement: `total` bytes were in flight, and the last of them was acknowledged
    /// after `delay`.
    fn resize(&mut self, now: Time, total: u64, delay: Nanos) {
        let (slack, floor) = match self.path {
            Path::Link => (Nanos(self.base_delay.0 / 2), 0),
            Path::Commit => (
                self.base_delay + Nanos(self.base_delay.0.saturating_sub(2 * self.target_delay.0)),
                scale(SEND_WINDOW_MIN, self.base_delay.0, self.target_delay.0),
            ),
        };
        let bytes_in = |permitted: Nanos| scale(total, permitted.0, delay.0).saturating_add(SEND_WINDOW_MIN);
        let mut permitted = self.base_delay + slack + self.target_delay;
        let mut capacity = bytes_in(permitted);
        if now < self.short_until {
            permitted = self.base_delay + slack + Nanos(self.target_delay.0 / SHORT_DELAY_DIVISOR);
            capacity = capacity.min(bytes_in(permitted).max(SHORT_WINDOW_MIN));
        }
        // A sender that uses little of the window learns nothing about the bottleneck, unless its flight is late.
        let loads_bottleneck = 2 * total >= self.limit;
        if !loads_bottleneck && delay <= permitted {
            capacity = capacity.max(self.capacity);
        }
        self.capacity = capacity.max(floor).min(self.limit_max);
        self.limit = self.limit.max(2 * total).max(floor).min(self.capacity);
        self.has_queue = delay.times(3) > self.base_delay + permitted.times(2);
        self.unexplained_delay = if delay > self.period() && self.is_draining(now) { delay } else { Nanos::ZERO };
        // A single large flight may saturate the bottleneck without a queue. But if the flight takes very long, the
        // cause may be a high latency instead.
        let is_saturated = loads_bottleneck
            && self.unexplained_delay == Nanos::ZERO
            && (self.has_queue || (self.target_delay..self.election_timeout.times(2)).contains(&delay));
        let rate = scale(total, NANOS_PER_SECOND, delay.0).max(1);
        self.bottleneck_rate = match self.bottleneck_rate {
            Some(old) if rate > old => Some(rate.min(old.saturating_add(old.div_ceil(RATE_GROWTH_DIVISOR)))),
            old => is_saturated.then_some(rate).or(old),
        };
    }
}

/// Computes `value * numerator / denominator`, saturating at `u64::MAX`.
#[inline]
fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    match value.checked_mul(numerator) {
        Some(product) => product / denominator,
        None => u64::try_from(u128::from(value) * u128::from(numerator) / u128::from(denominator)).unwrap_or(u64::MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: Nanos = Nanos::millis(25);

    /// A sender that always has data, and a bottleneck with a queue.
    struct Sender {
        window: SendWindow,
        now: Time,
        /// When the bottleneck will have transmitted everything sent so far.
        idle_at: Time,
        /// When each flight was sent, and when it is acknowledged.
        flights: VecDeque<(Time, Time)>,
        /// How many flights have been sent.
        sent: u64,
    }

    impl Sender {
        fn new() -> Self {
            let window = SendWindow::new(Path::Commit, TARGET, Nanos::millis(500), 4 << 20);
            Self { window, now: Time::ZERO, idle_at: Time::ZERO, flights: VecDeque::new(), sent: 0 }
        }

        /// Runs for four seconds. Returns the bottleneck's utilization in percent, and the longest delay.
        fn run(&mut self, rate: u64, base: Nanos) -> (u64, Nanos) {
            const BYTES: u64 = 2 << 10;
            let end = self.now + Nanos::secs(4);
            let mut bytes_sent = 0;
            let mut longest_delay = Nanos::ZERO;
            while self.now < end {
                while self.window.in_flight() + BYTES <= self.window.limit(self.now) {
                    self.sent += 1;
                    self.window.send(self.now, self.sent, BYTES);
                    self.idle_at = self.idle_at.max(self.now) + Nanos(BYTES * NANOS_PER_SECOND / rate);
                    self.flights.push_back((self.now, self.idle_at + base));
                }
                let (sent_at, acknowledged_at) = self.flights.pop_front().unwrap();
                self.now = self.now.max(acknowledged_at);
                self.window.acknowledge(self.now, self.window.oldest_flight().unwrap(), self.now);
                bytes_sent += BYTES;
                longest_delay = longest_delay.max(self.now.since(sent_at));
            }
            (100 * bytes_sent / (4 * rate), longest_delay)
        }
    }

    #[test]
    fn the_bottleneck_stays_busy_and_its_queue_short_when_rate_and_delay_change() {
        let mut sender = Sender::new();
        for (rate, base) in [(2_500_000, 1), (100_000_000, 1), (200_000, 1), (10_000_000, 100), (2_500_000, 10)] {
            let base = Nanos::millis(base);
            // The old send window drains first, at the new rate.
            sender.run(rate, base);
            let drained_at = sender.idle_at;
            while sender.now < drained_at {
                sender.run(rate, base);
            }
            let (utilization, longest_delay) = sender.run(rate, base);
            assert!(utilization >= 85, "{utilization} % of {rate} bytes per second");
            assert!(longest_delay <= base.times(3) + TARGET.times(4), "{longest_delay} at {rate} bytes per second");
            let estimate = sender.window.transfer_time_for(rate).unwrap();
            assert!((Nanos::millis(800)..Nanos::millis(1250)).contains(&estimate), "{estimate} at {rate}");
        }
    }

    #[test]
    fn a_short_send_window_keeps_the_bottleneck_busy_with_a_fraction_of_the_delay() {
        let mut sender = Sender::new();
        let rate = 50_000_000;
        let base = Nanos::millis(2);
        sender.window.shorten(Time::ZERO + Nanos::secs(3));
        let (utilization, longest_delay) = sender.run(rate, base);
        assert!(utilization >= 95 && longest_delay.times(3) < TARGET, "{utilization} % with {longest_delay}");
        assert!(sender.run(rate, base).1 > TARGET, "the send window grows again");
    }

    /// A send window after these flights were sent one at a time. Each flight is given as its size in bytes and its
    /// round trip in milliseconds.
    fn after_flights(flights: &[(u64, u64)]) -> SendWindow {
        let Sender { mut window, mut now, .. } = Sender::new();
        for (number, (bytes, millis)) in (1..).zip(flights) {
            window.send(now, number, *bytes);
            now = now + Nanos::millis(*millis);
            window.acknowledge(now, number, now);
        }
        window
    }

    #[test]
    fn small_slow_flight_shrinks_the_send_window_but_keeps_the_bottleneck_rate() {
        let window = after_flights(&[(100, 1), (INITIAL_WINDOW, 50), (100, 200)]);
        assert!(window.capacity() < 2 * SEND_WINDOW_MIN);
        assert_eq!(window.transfer_time_for(INITIAL_WINDOW), Some(Nanos::millis(50)));
    }

    #[test]
    fn one_fast_flight_raises_the_bottleneck_rate_by_a_quarter() {
        let window = after_flights(&[(100, 1), (INITIAL_WINDOW, 50), (INITIAL_WINDOW, 5)]);
        assert_eq!(window.transfer_time_for(INITIAL_WINDOW), Some(Nanos::millis(40)));
    }

    #[test]
    fn a_slow_commit_widens_the_send_window_at_once() {
        let mut window = after_flights(&[(100, 1), (100, 5000)]);
        let now = Time::ZERO + Nanos::millis(5001);
        assert_eq!((window.limit(now), window.transfer_time_for(1)), (200 * SEND_WINDOW_MIN, None));
        window.send(now, 3, 100);
        assert_eq!([1, 7].map(|secs| window.latency(now + Nanos::secs(secs))), [5, 7].map(Nanos::secs));
    }

    #[test]
    fn flights_that_meet_a_suddenly_slow_path_show_no_bottleneck() {
        let mut window = after_flights(&[(100, 1)]);
        let sent = Time::ZERO + Nanos::secs(1);
        (2..=5).for_each(|number| window.send(sent, number, INITIAL_WINDOW / 4));
        let now = sent + Nanos::secs(5);
        window.acknowledge(now, 5, now);
        assert_eq!((window.latency(now), window.transfer_time_for(1)), (Nanos::secs(5), None));
    }

    #[test]
    fn application_limited_sender_keeps_its_send_window() {
        let window = after_flights(&[(INITIAL_WINDOW, 1), (100, 1)]);
        assert_eq!(
            (window.limit(Time::ZERO + Nanos::secs(60)), window.transfer_time_for(1)),
            (2 * INITIAL_WINDOW, None)
        );
    }
}
