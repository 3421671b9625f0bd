//! A simulated monotonic clock: it starts at any value, runs at its own rate, and never returns the same time twice.

use iosdb_core::{Nanos, Time};

/// A clock's rate (its speed relative to simulated time) is in parts per million.
const MILLION: u64 = 1_000_000;

/// Local time as a function of simulated time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Clock {
    /// Simulated time at which the current rate began.
    rate_since: Time,
    /// Local time at `rate_since`.
    local_at_rate_change: Time,
    /// Local nanoseconds per million simulated nanoseconds.
    rate: u64,
    /// The latest reading.
    last_reading: Time,
    /// Whether the clock has jumped. If so, the local time may be behind `last_reading`.
    has_jumped: bool,
}

impl Clock {
    /// A clock that reads about `local` at `now` and runs fast by `skew` parts per million. A negative `skew`
    /// makes it slow.
    pub fn new(now: Time, local: Time, skew: i64) -> Self {
        Self {
            rate_since: now,
            local_at_rate_change: local,
            rate: rate_from_skew(skew),
            last_reading: local,
            has_jumped: false,
        }
    }

    /// Changes the rate. Later readings stay above earlier ones.
    pub fn set_skew(&mut self, now: Time, skew: i64) {
        self.local_at_rate_change = self.local_time_at(now);
        self.rate_since = now;
        self.rate = rate_from_skew(skew);
    }

    /// Makes the machine's clock jump. Readings stay strictly increasing: after a jump backward each reading is one
    /// nanosecond above the previous one until the machine's clock has caught up. `runtime` treats the system clock in
    /// the same way.
    pub fn jump(&mut self, now: Time, backward: bool, distance: Nanos) {
        let local = self.local_time_at(now);
        self.local_at_rate_change = if backward { local - distance } else { local + distance };
        self.rate_since = now;
        self.has_jumped = true;
    }

    /// Called when a new process starts. The process does not know the readings of its predecessor, so its own readings
    /// can be earlier than those.
    pub fn on_process_start(&mut self, now: Time) {
        if self.has_jumped {
            self.last_reading = self.last_reading.min(self.local_time_at(now));
        }
    }

    /// Ends the effect of jumps: a clock that is frozen after a backward jump runs again, starting from its latest
    /// reading. Returns whether the clock had jumped.
    pub fn heal(&mut self, now: Time) -> bool {
        let has_jumped = std::mem::replace(&mut self.has_jumped, false);
        if has_jumped {
            self.local_at_rate_change = self.local_time_at(now).max(self.last_reading);
            self.rate_since = now;
        }
        has_jumped
    }

    /// Reads the clock. Each reading is strictly later than all earlier ones.
    pub fn read(&mut self, now: Time) -> Time {
        self.last_reading = self.local_time_at(now).max(Time(self.last_reading.0 + 1));
        self.last_reading
    }

    /// Whether the clock has jumped back, and has not yet caught up with its latest reading.
    pub fn is_frozen(&self, now: Time) -> bool {
        self.has_jumped && self.local_time_at(now) < self.last_reading
    }

    /// The first simulated time, not before `now`, at which the clock reads `local` or later.
    pub fn simulated_time_of(&self, now: Time, local: Time) -> Time {
        if local <= self.last_reading {
            return now;
        }
        let ahead = local.since(self.local_at_rate_change).0;
        let duration = match ahead.checked_mul(MILLION) {
            Some(product) => product.div_ceil(self.rate),
            None => saturating_u64((u128::from(ahead) * u128::from(MILLION)).div_ceil(u128::from(self.rate))),
        };
        (self.rate_since + Nanos(duration)).max(now)
    }

    /// The local time, without the guarantee that readings increase.
    pub fn local_time_at(&self, now: Time) -> Time {
        let elapsed = now.since(self.rate_since).0;
        // For the first hours of simulated time 64-bit arithmetic suffices, and it is several times faster than
        // 128-bit.
        let duration = match elapsed.checked_mul(self.rate) {
            Some(product) => product / MILLION,
            None => saturating_u64(u128::from(elapsed) * u128::from(self.rate) / u128::from(MILLION)),
        };
        self.local_at_rate_change + Nanos(duration)
    }
}

fn saturating_u64(nanos: u128) -> u64 {
    u64::try_from(nanos).unwrap_or(u64::MAX)
}

fn rate_from_skew(skew: i64) -> u64 {
    let rate = MILLION as i64 + skew;
    assert!(rate > 0, "a clock's rate must be above zero, so its skew above -1000000 parts per million");
    rate as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_maps_to_earliest_simulated_time() {
        for skew in [-200_000, -37, 0, 1, 999, 100_000] {
            let mut clock = Clock::new(Time(1_000), Time(77), skew);
            clock.read(Time(1_000));
            for local in [100, 1_000, 123_456_789] {
                let due_at = clock.simulated_time_of(Time(1_000), Time(local));
                assert!(clock.local_time_at(due_at) >= Time(local), "{skew}: too early");
                assert!(clock.local_time_at(Time(due_at.0 - 1)) < Time(local), "{skew}: too late");
            }
        }
    }

    #[test]
    fn clock_freezes_after_backward_jump_until_it_catches_up() {
        let mut clock = Clock::new(Time::ZERO, Time(1000), 0);
        assert_eq!(clock.read(Time(500)), Time(1500));
        clock.jump(Time(500), true, Nanos(300));
        assert_eq!([600, 700].map(|now| clock.read(Time(now)).0), [1501, 1502]);
        assert_eq!(clock.simulated_time_of(Time(700), Time(1600)), Time(900), "300 later than without the jump");
        assert_eq!(clock.read(Time(900)), Time(1600));
        clock.jump(Time(900), false, Nanos(300));
        assert_eq!(clock.read(Time(901)), Time(1901));
        assert_eq!(clock.simulated_time_of(Time(901), Time(2000)), Time(1000));
    }

    #[test]
    fn after_a_backward_jump_readings_go_back_on_restart_but_not_on_healing() {
        let mut clock = Clock::new(Time::ZERO, Time(1000), 0);
        clock.read(Time(500));
        clock.jump(Time(500), true, Nanos(300));
        let mut healed = clock;
        clock.on_process_start(Time(510));
        assert_eq!(clock.read(Time(510)), Time(1211));
        healed.heal(Time(510));
        assert_eq!(healed.read(Time(520)), Time(1510));
    }

    #[test]
    fn readings_increase_strictly() {
        let mut clock = Clock::new(Time::ZERO, Time(10), 0);
        let readings: Vec<_> = [5, 5, 5, 6, 100].into_iter().map(|now| clock.read(Time(now)).0).collect();
        assert_eq!(readings, [15, 16, 17, 18, 110]);
        clock.set_skew(Time(100), -500_000);
        assert_eq!(clock.read(Time(120)), Time(120));
        assert_eq!(
            clock.simulated_time_of(Time(120), Time(120)),
            Time(120),
            "a time that was already read is due at once"
        );
    }
}
