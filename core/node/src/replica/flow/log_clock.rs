//! The log time that a leader issues, and when an idle leader writes it to the log.
//!
//! Each client batch carries a timestamp, the log time. A new leader first applies the batches that phase 1 has
//! recovered, and starts from the log time of the resulting state. The leader then adds the time that passes on its own
//! monotonic clock. The leader does not start from a timestamp that an earlier leader may have issued and lost, so no
//! time is counted twice (H13).
//!
//! Time is added in bounded steps: one for each commit, and one for each heartbeat of an idle leader. So a period in
//! which nothing can be committed counts as one step, however long it is and however much is proposed in it. That is
//! intended, because clients could not refresh their leases in that period.
//!
//! A step is at most a second, unless commits are slow. Then it may be as long as the fastest of the last three
//! commits, so that leases still expire on time. Each of the three was proposed after the previous one was committed.
//! So a single outage, pause, stalled sync or clock jump lengthens only one of them, and does not change the step.
//!
//! No step is longer than the time that has passed. So log time may lag behind real time, which is always safe, and
//! runs ahead of it only by the drift of the clocks.
//!
//! Log time also waits before an expiry, so that a TTL counts from the commit of its refresh: see
//! [`expiry_guard`](super::expiry_guard).
//!
//! A timestamp also records the leader's view and the index from which the leader counted time, because the batch may
//! be committed after batches of another leader ([`TimestampFilter`](crate::service::session::TimestampFilter)).
//!
//! # Ticks
//! A *tick* is an empty batch. It costs a sync on every disk, so an idle leader proposes one only in these cases:
//! - The time of day has jumped. The next leader could not detect that.
//! - Something expires.
//! - A failover would prolong a lease too much, because it loses the time since the last batch. The loss is at most
//!   [`tick_interval`]. After a leader's first tick, it is also at most half of the time for which that leader has led.
//!   So a lease expires even if leaders change all the time.

use super::expiry_guard::ExpiryGuard;
use crate::{
    batch::{Batch, Command},
    ids::Index,
    options::Options,
    service::Lifetimes,
    time::{Expiries, Nanos, Time},
};

/// The longest step of log time, unless two heartbeats take longer or commits are slow.
pub const TIMESTAMP_STEP_MAX: Nanos = Nanos::secs(1);
/// The longest step while commits are slow. A commit may wait for two syncs, and a cluster works with syncs of 5 s.
const SLOW_STEP_MAX: Nanos = Nanos::secs(10);
/// The shortest time between two ticks.
const TICK_MIN: Nanos = Nanos::millis(1);
/// The bounds of the time between two ticks at which nothing expires.
const INTERVAL_MIN: Nanos = Nanos::secs(1);
const INTERVAL_MAX: Nanos = Nanos::secs(300);
/// The time from an election to the first such tick.
const FIRST_INTERVAL: Nanos = Nanos::millis(125);

/// How long log time may stand still under a working leader, if the service's next expiry is `remaining` away. The
/// result is a little more than a third of `remaining`, so a lease that is refreshed three times per TTL needs no tick.
pub fn tick_interval(remaining: Nanos) -> Nanos {
    Nanos(remaining.0 / 8 * 3).clamp(INTERVAL_MIN, INTERVAL_MAX).min(remaining)
}

/// The clock from which a leader takes the timestamps of its batches.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogClock {
    /// The log time at which this leader took over.
    start: Time,
    /// The log time after the last step, and the local time of that step.
    reading: (Time, Time),
    /// The part of the current step that does not count, because log time has had to wait before an expiry.
    waited: Nanos,
    pub(super) guard: ExpiryGuard,
    last_timestamp: Time,
    /// The longest step while commits are fast.
    fast_step_max: Nanos,
    /// The times from proposal to commit of the last three batches that did not overlap, newest first.
    latencies: [Nanos; 3],
    /// When the newest of them was committed.
    measured_at: Time,
}

impl LogClock {
    pub(super) fn new(start: Time, now: Time, options: &Options) -> Self {
        let fast_step_max = TIMESTAMP_STEP_MAX.max(options.heartbeat.times(2));
        Self { start, reading: (start, now), last_timestamp: start, fast_step_max, ..Self::default() }
    }

    fn step_max(&self) -> Nanos {
        self.latencies.into_iter().fold(SLOW_STEP_MAX, Nanos::min).max(self.fast_step_max)
    }

    /// The log time at the local time `now`.
    pub(crate) fn read(&self, now: Time) -> Time {
        let (last, stepped_at) = self.reading;
        last + now.since(stepped_at).min(self.step_max()) - self.waited
    }

    /// Completes the current step, and begins the next one.
    pub(crate) fn advance(&mut self, now: Time) {
        self.reading = (self.read(now), now);
        self.waited = Nanos::ZERO;
    }

    /// Advances the clock by one step for a commit. The latency of the commit changes only later steps, so log time
    /// never goes back.
    pub(crate) fn record_commit(&mut self, now: Time, proposed_at: Time) {
        self.advance(now);
        let latency = now.since(proposed_at);
        let [newest, second, _] = self.latencies;
        if proposed_at >= self.measured_at {
            self.latencies = [latency, newest, second];
            self.measured_at = now;
        } else {
            self.latencies[0] = newest.min(latency);
        }
    }

    /// Sets the clock back as far as necessary, so that a timestamp issued now expires nothing too early. `queued`
    /// yields the urgent commands that are not proposed yet, with their times of arrival.
    pub(super) fn wait_before_expiry<'q>(
        &mut self,
        now: Time,
        expiries: &Expiries,
        queued: impl Iterator<Item = (Time, &'q Command)>,
        lifetimes: &dyn Lifetimes,
    ) {
        let reading = self.read(now);
        let mut allowed = reading.min(self.guard.timestamp_limit(now, expiries.next())).max(self.last_timestamp);
        if allowed >= expiries.next() {
            allowed = self.guard.defer_for_queued(now, self.last_timestamp, allowed, queued, lifetimes);
        }
        self.waited = self.waited + reading.since(allowed);
        self.guard.prune_up_to(allowed);
    }

    /// Issues log time for a batch proposed now.
    pub(crate) fn timestamp(&mut self, now: Time) -> Time {
        self.last_timestamp = self.read(now);
        self.last_timestamp
    }

    /// Records the expiries that the batch with the last timestamp can set.
    pub(super) fn record_proposal(&mut self, index: Index, batch: &Batch, lifetimes: &dyn Lifetimes) {
        // A TTL may be unknown because an earlier batch sets it. Assuming less than one step would slow log time down.
        let assumed = self.guard.shortest_proposed_ttl().unwrap_or(Nanos::FOREVER).min(self.step_max());
        if let Some(ttl) = lifetimes.shortest_ttl(batch, assumed) {
            self.guard.record_proposal(index, self.last_timestamp, ttl);
        }
    }

    /// The local time of the next tick. Returns `None` if no tick is needed within the current step, or if a batch in
    /// flight already advances log time far enough.
    #[inline]
    pub(super) fn next_tick_at(&self, expiries: &Expiries) -> Option<Time> {
        let &Expiries { log_time, session, service } = expiries;
        let time_as_leader = log_time.since(self.start).max(FIRST_INTERVAL);
        let service = service.map(|expiry| log_time + tick_interval(expiry.since(log_time)).min(time_as_leader));
        let target = Time::earlier(session, service)?.max(log_time + TICK_MIN);
        let (last, stepped_at) = self.reading;
        let step = (target + self.waited).since(last);
        if self.last_timestamp >= target || step > self.step_max() {
            return None;
        }
        let allowed_at = self.guard.allows_at(target, expiries.next())?;
        Some(allowed_at.max(stepped_at + step))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    fn at(seconds: u64) -> Time {
        Time::ZERO + Nanos::secs(seconds)
    }

    /// The seconds in which a new, idle leader proposes ticks.
    fn ticks(session: Option<u64>, service: Option<u64>) -> Vec<u64> {
        let mut clock = LogClock::new(Time::ZERO, Time::ZERO, &Options::default());
        let mut expiries = Expiries { log_time: Time::ZERO, session: session.map(at), service: service.map(at) };
        let is_tick = |second: &u64| {
            clock.advance(at(*second));
            let is_due = clock.next_tick_at(&expiries).is_some_and(|tick| tick <= at(*second));
            if is_due {
                let timestamp = clock.timestamp(at(*second));
                assert_eq!((timestamp, clock.next_tick_at(&expiries)), (at(*second), None));
                expiries.log_time = timestamp;
            }
            is_due
        };
        (1..=session.or(service).unwrap()).filter(is_tick).collect()
    }

    #[test]
    fn session_needs_one_tick() {
        assert_eq!(ticks(Some(60), None), [60]);
    }

    #[test]
    fn ticks_are_frequent_only_after_the_election_and_before_a_lease_expires() {
        assert_eq!(ticks(None, Some(60)), [1, 2, 4, 8, 16, 32, 43, 50, 54, 57, 59, 60]);
        assert!((288..320).contains(&ticks(None, Some(24 * 3600)).len()));
    }

    #[test]
    fn leader_that_lasts_less_than_a_second_advances_log_time() {
        let expiries = Expiries { service: Some(at(60)), ..Expiries::default() };
        let tick = LogClock::new(Time::ZERO, at(5), &Options::default()).next_tick_at(&expiries);
        assert_eq!(tick, Some(at(5) + Nanos::millis(125)));
    }

    /// The log time that an outage adds after these proposals and commits, in seconds.
    fn step_after(commits: &[(u64, u64)]) -> u64 {
        let mut clock = LogClock::new(Time::ZERO, Time::ZERO, &Options::default());
        commits.iter().for_each(|&(proposed, committed)| clock.record_commit(at(committed), at(proposed)));
        clock.read(at(1000)).since(clock.reading.0).0 / Nanos::secs(1).0
    }

    #[test]
    fn step_follows_the_fastest_of_three_commits_up_to_a_bound() {
        assert_eq!(step_after(&[(0, 3), (3, 6)]), 1);
        assert_eq!(step_after(&[(0, 3), (3, 5), (5, 9)]), 2);
        assert_eq!(step_after(&[(0, 60), (60, 120), (120, 180)]), 10);
    }

    #[test]
    fn one_stall_leaves_the_step_as_it_was_however_many_batches_it_delays() {
        assert_eq!(step_after(&[(0, 60), (1, 60), (2, 61), (3, 62), (4, 63)]), 1);
        assert_eq!(step_after(&[(0, 2), (2, 4), (4, 6), (6, 60), (7, 60), (8, 60)]), 2);
    }

    #[test]
    fn one_fast_commit_shortens_the_step() {
        assert_eq!(step_after(&[(0, 5), (5, 10), (10, 15), (15, 15)]), 1);
        assert_eq!(step_after(&[(0, 5), (5, 10), (10, 15), (14, 15)]), 1);
    }

    #[test]
    fn time_without_a_commit_counts_as_one_step() {
        let mut clock = LogClock::new(at(7), Time::ZERO, &Options::default());
        assert_eq!([100, 101, 102].map(|second| clock.timestamp(at(second))), [at(8); 3]);
        assert_eq!(clock.next_tick_at(&Expiries { log_time: at(7), session: Some(at(9)), service: None }), None);
        clock.advance(at(103));
        assert_eq!(clock.timestamp(at(108)), at(9));
    }
}
