//! The budget of one iteration of an event loop.
//!
//! Heartbeats and new requests wait until an iteration ends, so it has to be short. Work that can wait is therefore
//! done in steps, and a step begins only while its [`Share`] of the budget lasts:
//! - Each [`Activity`] may use a quarter of the budget, and the node gets the rest.
//! - When the budget is used up, each of them still gets a small share, so that none starves.
//! - A step cannot be interrupted, and one step of a TLS handshake can take 15 ms. An activity that exceeds its share
//!   pays the excess back in the following iterations.
//!
//! Messages from members, disk completions and the node's first wake-up never wait for the budget. Neither does sending
//! the output. The time that they take reduces what is left for other work.
//!
//! A share is used up by the time that passes, or by the estimated [work](iosdb_core::work) that is charged to it,
//! whichever is more. Estimates account for the work that a step causes later. For example, reading a request is much
//! cheaper than executing it.

use iosdb_core::{Nanos, Time, work::Work};
use iosdb_net::clock::Clock;

/// The budget of an iteration, about 8 ms.
const ITERATION: Work = 8 << 20;
/// The most that an [`Activity`] gets in one iteration.
pub(crate) const SHARE_MAX: Work = ITERATION / 4;
/// The share that remains when other work has used up the budget.
const SHARE_MIN: Work = ITERATION / 8;
/// The most that an activity has to pay back. A step only seems to take longer if the thread was suspended.
const DEBT_MAX: Work = 2 * ITERATION;

/// The kinds of work that compete for the budget, apart from the node.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Activity {
    /// Reading from connections at the peer address that are not links yet.
    PeerHandshakes,
    /// Handling the timeouts of client connections, and rechecking their certificates.
    ConnectionChecks,
    Reads,
    /// Reading from unauthenticated clients, which includes their TLS handshakes.
    UnauthenticatedReads,
    Gateway,
}

const ACTIVITY_COUNT: usize = Activity::Gateway as usize + 1;

pub(crate) struct Budget {
    read_clock: fn() -> Time,
    /// When the budget of the current iteration is used up.
    ends_at: Time,
    /// What each activity has used in the current iteration, including its debt from earlier ones.
    used: [Work; ACTIVITY_COUNT],
}

impl Default for Budget {
    fn default() -> Self {
        Self::with_clock(|| Clock::default().now())
    }
}

impl Budget {
    /// A budget for tests, which only estimates use up. So the results do not depend on the speed of the machine.
    pub(crate) fn without_clock() -> Self {
        Self::with_clock(|| Time::ZERO)
    }

    fn with_clock(read_clock: fn() -> Time) -> Self {
        Self { read_clock, ends_at: Time::NEVER, used: [0; ACTIVITY_COUNT] }
    }

    pub(crate) fn begin_iteration(&mut self, now: Time) {
        self.ends_at = now + Nanos(ITERATION);
        for used in &mut self.used {
            *used = used.saturating_sub(SHARE_MAX).min(DEBT_MAX);
        }
    }

    /// Runs `steps` with the share that is left for `activity`. The clock is read only if `steps` consults the share.
    #[inline]
    pub(crate) fn spend<T>(&mut self, activity: Activity, steps: impl FnOnce(&mut Share) -> T) -> T {
        let mut share = self.share(SHARE_MAX.saturating_sub(self.used[activity as usize]));
        let result = steps(&mut share);
        if let Some(started_at) = share.started_at {
            self.used[activity as usize] += share.used((self.read_clock)().since(started_at));
        }
        result
    }

    /// The node's share, from `now` on.
    pub(crate) fn rest(&self, now: Time) -> Share {
        let mut share = self.share(ITERATION);
        share.left_at(now);
        share
    }

    fn share(&self, limit: Work) -> Share {
        Share { read_clock: self.read_clock, budget_ends_at: self.ends_at, limit, started_at: None, estimate: 0 }
    }
}

/// A part of the budget. Its time begins to run when it is first consulted.
pub(crate) struct Share {
    read_clock: fn() -> Time,
    budget_ends_at: Time,
    limit: Work,
    started_at: Option<Time>,
    estimate: Work,
}

impl Share {
    /// Call this before each step, and leave the step for a later iteration if the result is false.
    pub(crate) fn begin_step(&mut self) -> bool {
        self.left() > 0
    }

    /// The work that the next step may take.
    pub(crate) fn left(&mut self) -> Work {
        self.left_at((self.read_clock)())
    }

    /// Like [`Share::left`], for a caller that has just read the clock.
    pub(crate) fn left_at(&mut self, now: Time) -> Work {
        if self.started_at.is_none() {
            self.limit = self.limit.min(self.budget_ends_at.since(now).0.max(SHARE_MIN));
        }
        let started_at = *self.started_at.get_or_insert(now);
        self.limit.saturating_sub(self.used(now.since(started_at)))
    }

    pub(crate) fn charge(&mut self, estimate: Work) {
        self.estimate += estimate;
    }

    /// The sum of the charges so far.
    pub(crate) fn estimate(&self) -> Work {
        self.estimate
    }

    /// Whether the charges alone have used up the share. Unlike [`Share::begin_step`], this reads no clock.
    pub(crate) fn is_fully_charged(&self) -> bool {
        self.estimate >= self.limit
    }

    fn used(&self, elapsed: Nanos) -> Work {
        self.estimate.max(elapsed.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    thread_local! {
        static NOW: Cell<Time> = const { Cell::new(Time::ZERO) };
    }

    const ACTIVITIES: [Activity; ACTIVITY_COUNT] = [
        Activity::PeerHandshakes,
        Activity::ConnectionChecks,
        Activity::Reads,
        Activity::UnauthenticatedReads,
        Activity::Gateway,
    ];
    const SHORT_STEP: Work = ITERATION / 64;

    fn new_budget() -> Budget {
        Budget::with_clock(|| NOW.get())
    }

    fn pass_time(work: Work) {
        NOW.set(NOW.get() + Nanos(work));
    }

    /// Takes steps of the given duration for as long as the share allows. Returns their number.
    fn take_steps(share: &mut Share, duration: Work) -> usize {
        let mut count = 0;
        while share.begin_step() {
            pass_time(duration);
            count += 1;
        }
        count
    }

    #[test]
    fn the_node_gets_what_the_activities_leave() {
        let mut budget = new_budget();
        budget.begin_iteration(NOW.get());
        assert_eq!(budget.spend(Activity::Reads, |share| take_steps(share, SHORT_STEP)), 16);
        assert_eq!(budget.spend(Activity::Reads, |share| take_steps(share, SHORT_STEP)), 0);
        assert_eq!(take_steps(&mut budget.rest(NOW.get()), SHORT_STEP), 48);
    }

    #[test]
    fn nothing_starves_when_the_budget_is_used_up() {
        let mut budget = new_budget();
        budget.begin_iteration(NOW.get());
        let steps = ACTIVITIES.map(|activity| budget.spend(activity, |share| take_steps(share, SHORT_STEP)));
        assert_eq!(steps, [16, 16, 16, 16, 8]);
        assert_eq!(take_steps(&mut budget.rest(NOW.get()), SHORT_STEP), 8);
    }

    #[test]
    fn a_long_step_is_paid_back_but_a_suspension_is_not() {
        let steps_per_iteration = |duration| {
            let mut budget = new_budget();
            [(); 11].map(|()| {
                budget.begin_iteration(NOW.get());
                budget.spend(Activity::UnauthenticatedReads, |share| take_steps(share, duration))
            })
        };
        assert_eq!(steps_per_iteration(4 * SHARE_MAX), [1, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0]);
        assert_eq!(steps_per_iteration(Nanos::secs(60).0), [1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0]);
    }

    #[test]
    fn a_step_costs_its_time_or_its_estimate_but_not_both() {
        let mut budget = new_budget();
        budget.begin_iteration(NOW.get());
        budget.spend(Activity::Gateway, |share| {
            assert_eq!(share.left(), SHARE_MAX);
            pass_time(300);
            share.charge(500);
            assert_eq!(share.left(), SHARE_MAX - 500);
            pass_time(400);
        });
        assert_eq!(budget.spend(Activity::Gateway, Share::left), SHARE_MAX - 700);
    }
}
