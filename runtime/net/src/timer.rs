//! A timer (`timerfd` on Linux) that ends a poll at a deadline, more precisely than the poll's own timeout can.
//!
//! The poll's own timeout has two drawbacks:
//! - It is rounded up to whole milliseconds. Both a request's latency and the adaptive batching delay are shorter than
//!   a millisecond.
//! - The kernel sets a timer for every wait, and nearly always has to cancel it because an event comes first.
//!
//! This timer instead stays set across waits until it fires. So if the deadline is postponed in the meantime, the timer
//! fires too early, and is then set again for the next wait.

use crate::clock::until;
use iosdb_core::Time;
use mio::{Registry, Token};
use std::{io, time::Duration};

/// A timer that is registered with a poll.
#[derive(Debug)]
pub struct Timer {
    #[cfg(target_os = "linux")]
    timer: std::os::fd::OwnedFd,
    /// When the timer will fire; zero if it is not set.
    fires_at: Time,
}

impl Timer {
    /// The timeout to pass to a poll that should end at `deadline`. `now` is a fresh reading of
    /// [`crate::clock::Clock`]. Returns `None` if there is no deadline, or if this timer will end the poll. The timer
    /// may fire before `deadline`.
    pub fn timeout(&mut self, now: Time, deadline: Option<Time>) -> Option<Duration> {
        let deadline = deadline?;
        let remaining = until(now, deadline);
        let is_already_set = now < self.fires_at && self.fires_at <= deadline;
        if remaining.is_zero() || !is_already_set && !self.set_after(remaining) {
            return Some(remaining);
        }
        if !is_already_set {
            self.fires_at = deadline;
        }
        None
    }

    /// Call this when the poll returned the timer's event.
    pub fn record_fired(&mut self) {
        self.fires_at = Time::ZERO;
    }
}

#[cfg(target_os = "linux")]
impl Timer {
    /// A timer whose event has this token.
    pub fn new(registry: &Registry, token: Token) -> io::Result<Self> {
        use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};
        use std::os::fd::AsRawFd;
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Boottime, flags)?;
        registry.register(&mut mio::unix::SourceFd(&timer.as_raw_fd()), token, mio::Interest::READABLE)?;
        Ok(Self { timer, fires_at: Time::ZERO })
    }

    /// Sets the timer to fire after `remaining`. Returns false if the system call fails. The time is relative, because
    /// the timer could miss an absolute time if someone changed the clock meanwhile.
    fn set_after(&mut self, remaining: Duration) -> bool {
        use rustix::time::{Itimerspec, TimerfdTimerFlags, Timespec, timerfd_settime};
        let zero = Timespec { tv_sec: 0, tv_nsec: 0 };
        let value = Timespec { tv_sec: remaining.as_secs() as i64, tv_nsec: remaining.subsec_nanos().into() };
        let spec = Itimerspec { it_interval: zero, it_value: value };
        timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &spec).is_ok()
    }
}

#[cfg(not(target_os = "linux"))]
impl Timer {
    /// Without `timerfd`, the timeout of the poll is used instead.
    pub fn new(_: &Registry, _: Token) -> io::Result<Self> {
        Ok(Self { fires_at: Time::ZERO })
    }

    fn set_after(&mut self, _: Duration) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use iosdb_core::Nanos;
    use mio::{Events, Poll};

    struct Fixture {
        poll: Poll,
        events: Events,
        clock: Clock,
        timer: Timer,
    }

    fn fixture() -> Fixture {
        let poll = Poll::new().unwrap();
        let timer = Timer::new(poll.registry(), Token(7)).unwrap();
        Fixture { poll, events: Events::with_capacity(4), clock: Clock::default(), timer }
    }

    #[test]
    fn without_a_deadline_the_poll_has_no_timeout() {
        let Fixture { mut clock, mut timer, .. } = fixture();
        let now = clock.now();
        assert_eq!(timer.timeout(now, None), None);
        assert_eq!(timer.timeout(now, Some(now)), Some(Duration::ZERO));
    }

    /// The test uses the shortest of twenty waits, because a busy machine sometimes wakes the thread late.
    #[test]
    #[cfg(target_os = "linux")]
    fn the_timer_fires_within_a_millisecond_and_can_be_reused() {
        let Fixture { mut poll, mut events, mut clock, mut timer } = fixture();
        let delay = Nanos::micros(200);
        let mut wait = || {
            let started_at = clock.now();
            assert_eq!(timer.timeout(started_at, Some(started_at + delay)), None, "the timer ends the wait");
            poll.poll(&mut events, None).unwrap();
            timer.record_fired();
            clock.now().since(started_at)
        };
        let shortest = (0..20).map(|_| wait()).min().unwrap();
        assert!((delay..Nanos::micros(900)).contains(&shortest), "{shortest}");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_timer_stays_set_for_later_deadlines_and_is_set_again_for_earlier_ones() {
        let Fixture { mut poll, mut events, mut clock, mut timer } = fixture();
        let now = clock.now();
        let soon = now + Nanos::millis(5);
        let later = now + Nanos::secs(1000);
        for (deadline, expected) in [(later, later), (soon, soon), (later, soon)] {
            assert_eq!((timer.timeout(now, Some(deadline)), timer.fires_at), (None, expected));
        }
        poll.poll(&mut events, None).unwrap();
        assert!(!events.is_empty(), "the timer fires at `soon`, although the last deadline was `later`");
        // After firing, the timer is set again, even though `now` is still before the old deadline.
        timer.record_fired();
        assert_eq!((timer.timeout(now, Some(later)), timer.fires_at), (None, later));
    }
}
