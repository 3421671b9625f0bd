//! Flow control in bytes: a send window that adapts to the measured rate of a bottleneck.
//!
//! The sender reports each transmission (a *flight*) and its acknowledgement. The delay between the two is a *sample*.
//! From the samples, the send window estimates how many bytes in flight keep the bottleneck busy and its queue short,
//! as BBR does for TCP. The send window does not know what the bottleneck is, so the same code serves a link, a
//! follower, and the whole path of a commit.
//!
//! - The *rate* is the number of bytes that were in flight, divided by the delay until the last of them was
//!   acknowledged. A sender that uses less than half of the send window does not load the bottleneck, so its samples
//!   can lower the rate only if their delay exceeds the permitted delay (see below).
//! - The *base delay* is the smallest delay seen. The send window is the rate multiplied by the *permitted delay*: the
//!   base delay plus the target queueing delay. Because a write might just miss a group commit, the permitted delay
//!   includes the base delay a second time; this extra part is at most two target delays.
//! - The send window at most doubles with each round trip (slow start), because a token bucket lets a short burst pass
//!   at any rate.
//! - The base delay expires at the end of each *period* of a few election timeouts. The send window then shrinks to
//!   [`WINDOW_MIN`] for one round trip, so that the next sample sees an empty queue. Periods are aligned to the clock,
//!   so all send windows of a member drain together.
//! - When both directions of a link are busy, the acknowledgements of each direction wait in the queue of the other:
//!   the two *share* one round trip. Both send windows then permit the same delay, because otherwise the one with the
//!   larger delay would starve the other. The base delay of a shared round trip does not expire, because a new sample
//!   would include the other direction's queue. Its other samples are noisy too: see [`SendWindow::update_rates`].
//! - One user's request cannot overtake another user's bytes in flight. So while several users write, the send window
//!   is *short*: it permits only a fraction of the target delay. A flood of requests then waits in the fair queue,
//!   where other users can overtake it.
//!
//! A send window only delays sending. Safety does not depend on it.

use crate::{
    audit::{self, AuditResult},
    time::{Span, Time},
};
use alloc::collections::VecDeque;

/// The smallest send window in bytes. This amount is also added to the window size that is derived from the rate, so
/// that senders with a common bottleneck converge to equal shares.
pub const WINDOW_MIN: u64 = 4 << 10;
/// The send window before the first sample, in bytes.
const INITIAL_WINDOW: u64 = 32 << 10;
/// The length of a period, in election timeouts.
const PERIOD_TIMEOUTS: u64 = 4;
/// One sample raises the estimated bottleneck rate by at most `rate / RATE_GROWTH_DIVISOR`.
const RATE_GROWTH_DIVISOR: u64 = 4;
/// The permitted delay of a shared round trip is the election timeout divided by this number, but from two to four
/// target delays. A longer delay suits distant peers, but every acceptance waits that long.
const SHARED_DELAY_DIVISOR: u64 = 5;
/// A short send window permits only the target delay divided by this number.
const SHORT_DELAY_DIVISOR: u64 = 32;
/// A send window is not shortened below this many bytes. The jitter of a disk may exceed the delay that a short send
/// window permits, and would otherwise shrink the send window to nothing.
const SHORT_WINDOW_MIN: u64 = 64 << 10;
const NANOS_PER_SECOND: u64 = Span::secs(1).0;

/// The bytes in flight through one bottleneck, and their limit.
#[derive(Clone, Debug)]
pub(crate) struct SendWindow {
    /// The target queueing delay.
    target: Span,
    /// The permitted delay of a shared round trip, unless the base delay needs more.
    shared_delay: Span,
    period: Span,
    /// The largest send window in bytes.
    limit_max: u64,
    /// The current send window in bytes.
    limit: u64,
    /// The rate from which the send window is derived, in bytes per second; zero before the first sample.
    rate: u64,
    /// The estimated bandwidth of the bottleneck in bytes per second; `None` until a flight saturates the bottleneck.
    /// Admission control computes the queueing delay from this estimate.
    ///
    /// Only a flight that saturates the bottleneck can lower the estimate. Any flight can raise the estimate, but only
    /// by a small step, because a single sample can be several times too high. A sample is too high if the bytes ahead
    /// of the flight had almost passed the bottleneck when the flight was sent.
    bottleneck_rate: Option<u64>,
    /// The base delay, and when it expires.
    base: Option<(Span, Time)>,
    /// The last sample of a flight that did not wait behind this sender's other flights.
    unqueued_delay: Span,
    /// Whether the round trip has been shared with the opposite direction since the base delay last expired.
    is_shared: bool,
    /// The send window is short until the first sample after this time.
    short_until: Option<Time>,
    flights: VecDeque<Flight>,
    in_flight: u64,
}

#[derive(Clone, Copy, Debug)]
struct Flight {
    number: u64,
    at: Time,
    bytes: u64,
    /// Bytes that were in flight when this flight was sent.
    bytes_ahead: u64,
}

impl SendWindow {
    pub fn new(target: Span, election_timeout: Span, limit_max: u64) -> Self {
        Self {
            target,
            shared_delay: Span(election_timeout.0 / SHARED_DELAY_DIVISOR).clamp(target.times(2), target.times(4)),
            period: election_timeout.times(PERIOD_TIMEOUTS),
            limit_max,
            limit: INITIAL_WINDOW,
            rate: 0,
            bottleneck_rate: None,
            base: None,
            unqueued_delay: Span::ZERO,
            is_shared: false,
            short_until: None,
            flights: VecDeque::new(),
            in_flight: 0,
        }
    }

    pub fn target(&self) -> Span {
        self.target
    }

    pub fn in_flight(&self) -> u64 {
        self.in_flight
    }

    /// The number of the oldest unacknowledged flight, as passed to [`SendWindow::send`].
    pub fn oldest(&self) -> Option<u64> {
        self.flights.front().map(|flight| flight.number)
    }

    /// The bytes that may be in flight now.
    #[inline]
    pub fn limit(&self, now: Time) -> u64 {
        if self.base.is_some_and(|(_, expires)| now >= expires) { WINDOW_MIN } else { self.limit }
    }

    /// The bytes that the bottleneck moves within the permitted delay. Slow start may hold the limit below that.
    #[inline]
    pub fn capacity(&self) -> u64 {
        if self.rate == 0 {
            return INITIAL_WINDOW;
        }
        let bytes_in = |delay: Span| scale(self.rate, delay.0, NANOS_PER_SECOND).saturating_add(WINDOW_MIN);
        let full_capacity = bytes_in(self.permitted_delay()).min(self.limit_max);
        self.short_delay().map_or(full_capacity, |delay| full_capacity.min(bytes_in(delay).max(SHORT_WINDOW_MIN)))
    }

    /// The time that the bottleneck needs for `bytes`; `None` until the sender first saturates the bottleneck.
    pub fn time_for(&self, bytes: u64) -> Option<Span> {
        self.bottleneck_rate.map(|rate| Span(scale(bytes, NANOS_PER_SECOND, rate)))
    }

    /// Records that the round trip is shared: another send window fills a queue in which this sender's acknowledgements
    /// wait.
    pub fn share(&mut self, now: Time) {
        self.is_shared = true;
        if let Some((_, expires)) = &mut self.base {
            *expires = now + self.period;
        }
    }

    /// Keeps the send window short for one period.
    pub fn shorten(&mut self, now: Time) {
        self.short_until = Some(now + self.period);
    }

    /// Raises the base delay to two target delays, because acknowledgements now wait in another sender's queue. The
    /// next sample lowers it again if they do not wait that long.
    ///
    /// If a flight takes longer even without a queue, the base delay rises to that sample, up to four target delays.
    /// Otherwise a large flight would always be alone, and the link would idle while its acknowledgement waits.
    pub fn raise_base_delay(&mut self) {
        if let Some((base, _)) = &mut self.base {
            *base = (*base).max(self.unqueued_delay.clamp(self.target.times(2), self.target.times(4)));
        }
    }

    /// Shrinks the send window to [`WINDOW_MIN`], from where it doubles again with each round trip.
    pub fn restart_slow_start(&mut self) {
        self.limit = WINDOW_MIN;
    }

    /// Records that `bytes` are sent as flight `number`.
    #[inline]
    pub fn send(&mut self, now: Time, number: u64, bytes: u64) {
        self.flights.push_back(Flight { number, at: now, bytes, bytes_ahead: self.in_flight });
        self.in_flight += bytes;
    }

    /// Records that the last flight is `bytes` smaller than was reported.
    pub fn shrink_last_flight(&mut self, bytes: u64) {
        if let Some(flight) = self.flights.back_mut() {
            flight.bytes -= bytes;
            self.in_flight -= bytes;
        }
    }

    /// Acknowledges all flights up to `number`.
    #[inline]
    pub fn acknowledge(&mut self, now: Time, number: u64) {
        while let Some(flight) = self.flights.pop_front_if(|flight| flight.number <= number) {
            self.in_flight -= flight.bytes;
            self.sample(now, flight);
        }
    }

    pub fn audit(&self) -> AuditResult {
        audit::compare("bytes in a send window", self.in_flight, self.flights.iter().map(|flight| flight.bytes).sum())
    }

    fn sample(&mut self, now: Time, Flight { at, bytes, bytes_ahead, .. }: Flight) {
        let delay = now.since(at).max(Span::nanos(1));
        self.short_until.take_if(|until| *until <= now);
        self.base = match self.base {
            Some((base, expires)) if now < expires || bytes_ahead >= WINDOW_MIN => Some((base.min(delay), expires)),
            _ => {
                self.is_shared &= self.base.is_none();
                Some((delay, Time(now.0 - now.0 % self.period.0) + self.period))
            }
        };
        if bytes_ahead < WINDOW_MIN {
            self.unqueued_delay = delay;
        }
        let total = bytes_ahead + bytes;
        self.update_rates(total, delay);
        self.limit = self.limit.max(2 * total).min(self.capacity());
    }

    /// Records that `total` bytes were in flight, and that the last of them was acknowledged after `delay`.
    ///
    /// A shared round trip lasts a little longer than permitted whenever the other direction is full. So a small flight
    /// counts as late only at twice that delay. Otherwise it would shrink this send window to [`WINDOW_MIN`], and the
    /// other direction would let it grow by only that much in each round trip. Acknowledgements also leave the other
    /// queue in bursts, which inflates samples. So the rate of a shared round trip stays within the bottleneck rate.
    fn update_rates(&mut self, total: u64, delay: Span) {
        let rate = scale(total, NANOS_PER_SECOND, delay.0).max(1);
        let loads_bottleneck = 2 * total >= self.limit;
        let is_late = delay > self.permitted_delay().times(if self.is_shared { 2 } else { 1 });
        self.rate = if loads_bottleneck || is_late { rate } else { self.rate.max(rate) };
        let is_saturated = loads_bottleneck && delay.times(3) >= self.short_delay().unwrap_or(self.permitted_delay());
        self.bottleneck_rate = match self.bottleneck_rate {
            Some(old_rate) if rate > old_rate => {
                Some(rate.min(old_rate.saturating_add(old_rate.div_ceil(RATE_GROWTH_DIVISOR))))
            }
            old_rate => is_saturated.then_some(rate).or(old_rate),
        };
        if let Some(bottleneck_rate) = self.bottleneck_rate.filter(|_| self.is_shared) {
            self.rate = self.rate.min(bottleneck_rate);
        }
    }

    /// The permitted delay while the send window is short.
    fn short_delay(&self) -> Option<Span> {
        self.short_until.map(|_| Span(self.permitted_delay().0 - self.target.0 + self.target.0 / SHORT_DELAY_DIVISOR))
    }

    fn permitted_delay(&self) -> Span {
        let base = self.base.map_or(Span::ZERO, |(base, _)| base);
        if self.is_shared {
            return self.shared_delay.max(base + self.target);
        }
        base + base.min(self.target.times(2)) + self.target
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

    const TARGET: Span = Span::millis(25);

    /// A sender that always has data, and a bottleneck with a queue.
    struct Path {
        window: SendWindow,
        now: Time,
        /// When the bottleneck will have transmitted everything sent so far.
        idle_at: Time,
        /// When each flight was sent, and when it is acknowledged.
        flights: VecDeque<(Time, Time)>,
        /// How many flights have been sent.
        sent: u64,
    }

    impl Path {
        fn new() -> Self {
            let window = SendWindow::new(TARGET, Span::millis(500), 4 << 20);
            Self { window, now: Time::ZERO, idle_at: Time::ZERO, flights: VecDeque::new(), sent: 0 }
        }

        /// Runs for four seconds. Returns the bottleneck's utilization in percent, and the longest delay.
        fn run(&mut self, rate: u64, base: Span) -> (u64, Span) {
            const BYTES: u64 = 2 << 10;
            let (end, mut moved, mut longest) = (self.now + Span::secs(4), 0, Span::ZERO);
            while self.now < end {
                while self.window.in_flight() + BYTES <= self.window.limit(self.now) {
                    self.sent += 1;
                    self.window.send(self.now, self.sent, BYTES);
                    self.idle_at = self.idle_at.max(self.now) + Span(BYTES * NANOS_PER_SECOND / rate);
                    self.flights.push_back((self.now, self.idle_at + base));
                }
                let (sent_at, acknowledged_at) = self.flights.pop_front().unwrap();
                self.now = self.now.max(acknowledged_at);
                self.window.acknowledge(self.now, self.window.oldest().unwrap());
                (moved, longest) = (moved + BYTES, longest.max(self.now.since(sent_at)));
            }
            (100 * moved / (4 * rate), longest)
        }
    }

    #[test]
    fn the_bottleneck_stays_busy_and_its_queue_short_when_rate_and_delay_change() {
        let mut path = Path::new();
        for (rate, base) in [(2_500_000, 1), (100_000_000, 1), (200_000, 1), (10_000_000, 100), (2_500_000, 10)] {
            let base = Span::millis(base);
            // The old send window drains first, at the new rate.
            path.run(rate, base);
            let drained_at = path.idle_at;
            while path.now < drained_at {
                path.run(rate, base);
            }
            let (used, longest) = path.run(rate, base);
            assert!(used >= 85, "{used} % of {rate} bytes per second");
            assert!(longest <= base.times(2) + TARGET.times(4), "{longest} at {rate} bytes per second");
            let estimate = path.window.time_for(rate).unwrap();
            assert!((Span::millis(800)..Span::millis(1250)).contains(&estimate), "{estimate} at {rate}");
        }
    }

    #[test]
    fn a_short_send_window_keeps_the_bottleneck_busy_with_a_fraction_of_the_delay() {
        let (mut path, rate, base) = (Path::new(), 50_000_000, Span::millis(2));
        path.window.shorten(Time::ZERO + Span::secs(3));
        let (used, longest) = path.run(rate, base);
        assert!(used >= 95 && longest.times(3) < TARGET, "{used} % with {longest}");
        assert!(path.run(rate, base).1 > TARGET, "the send window grows again");
    }

    #[test]
    fn small_slow_flight_shrinks_the_send_window_but_keeps_the_bottleneck_rate() {
        let mut window = SendWindow::new(TARGET, Span::secs(1), 4 << 20);
        let at = |millis| Time::ZERO + Span::millis(millis);
        window.send(at(0), 1, INITIAL_WINDOW);
        window.acknowledge(at(50), 1);
        window.send(at(50), 2, 100);
        window.acknowledge(at(250), 2);
        assert!(window.capacity() < 2 * WINDOW_MIN);
        assert_eq!(window.time_for(INITIAL_WINDOW), Some(Span::millis(50)));
    }

    #[test]
    fn one_fast_flight_raises_the_bottleneck_rate_by_a_quarter() {
        let mut window = SendWindow::new(TARGET, Span::secs(1), 4 << 20);
        let at = |millis| Time::ZERO + Span::millis(millis);
        window.send(at(0), 1, INITIAL_WINDOW);
        window.acknowledge(at(50), 1);
        window.send(at(50), 2, INITIAL_WINDOW);
        window.acknowledge(at(55), 2);
        assert_eq!(window.time_for(INITIAL_WINDOW), Some(Span::millis(40)));
    }

    /// A send window with a shared round trip, after one flight that filled it for 100 ms.
    fn shared_window(election_timeout: Span) -> SendWindow {
        let mut window = SendWindow::new(TARGET, election_timeout, 4 << 20);
        window.send(Time::ZERO, 1, 100);
        window.acknowledge(Time(1_000_000), 1);
        window.share(Time(1_000_000));
        window.send(Time(1_000_000), 2, INITIAL_WINDOW);
        window.acknowledge(Time(101_000_000), 2);
        window
    }

    #[test]
    fn shared_round_trip_lasts_a_fifth_of_the_election_timeout_within_bounds() {
        for (timeout, permitted) in [(100, 50), (300, 60), (500, 100), (5000, 100)] {
            assert_eq!(shared_window(Span::millis(timeout)).permitted_delay(), Span::millis(permitted));
        }
    }

    #[test]
    fn shared_send_window_shrinks_only_if_a_small_flight_is_very_late() {
        for (delay, capacity) in [(110, INITIAL_WINDOW + WINDOW_MIN), (250, 40 + WINDOW_MIN)] {
            let (mut window, now) = (shared_window(Span::millis(500)), Time(101_000_000));
            window.send(now, 3, 100);
            window.acknowledge(now + Span::millis(delay), 3);
            assert_eq!(window.capacity(), capacity, "after {delay} ms");
        }
    }

    #[test]
    fn one_fast_flight_raises_a_shared_send_window_by_a_quarter() {
        let (mut window, now) = (shared_window(Span::millis(500)), Time(101_000_000));
        window.send(now, 3, INITIAL_WINDOW);
        window.acknowledge(now + Span::millis(10), 3);
        assert_eq!(window.capacity(), INITIAL_WINDOW * 5 / 4 + WINDOW_MIN);
    }

    #[test]
    fn two_large_flights_fit_if_delayed_acknowledgements_make_one_slow() {
        let mut window = SendWindow::new(TARGET, Span::secs(1), 4 << 20);
        window.send(Time::ZERO, 1, 100);
        window.acknowledge(Time(1_000_000), 1);
        window.send(Time(1_000_000), 2, 1 << 20);
        window.acknowledge(Time(1_000_000) + TARGET.times(3), 2);
        assert!(window.capacity() < 1 << 20);
        window.raise_base_delay();
        assert_eq!(window.capacity() >> 20, 2);
    }

    #[test]
    fn application_limited_sender_keeps_its_send_window() {
        let mut window = SendWindow::new(TARGET, Span::secs(1), 4 << 20);
        window.send(Time::ZERO, 1, INITIAL_WINDOW);
        window.acknowledge(Time(1_000_000), 1);
        window.send(Time(1_000_000), 2, 100);
        window.acknowledge(Time(2_000_000), 2);
        assert_eq!((window.limit(Time(2_000_000)), window.time_for(1)), (2 * INITIAL_WINDOW, None));
    }
}
