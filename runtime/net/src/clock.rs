//! The only code in the project that reads a clock.
//!
//! The core needs a strictly monotonic clock: two readings are never equal, so comparing times tells whether one event
//! came after another. Leases and expiry also need a clock that keeps running while the machine is suspended, as
//! `CLOCK_BOOTTIME` does. Systems that lack that clock use `CLOCK_MONOTONIC`.

use iosdb_core::{Nanos, Time};
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// A strictly monotonic clock.
#[derive(Debug, Default)]
pub struct Clock {
    last: Time,
}

impl Clock {
    /// Returns a time later than every earlier reading of this clock.
    pub fn now(&mut self) -> Time {
        self.last = Time(read_ns(CLOCK)).max(self.last + Nanos(1));
        self.last
    }

    /// Returns the last reading plus one nanosecond, without a system call. Use it for events that had already happened
    /// at the time of that reading.
    pub fn tick(&mut self) -> Time {
        self.last = self.last + Nanos(1);
        self.last
    }
}

/// The time from `now` until `deadline`, or zero if it has passed. For system calls that take a timeout.
pub fn until(now: Time, deadline: Time) -> Duration {
    Duration::from_nanos(deadline.since(now).0)
}

#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// CPU time used by the calling thread.
pub fn thread_cpu_time() -> Nanos {
    Nanos(read_ns(ClockId::ThreadCPUTime))
}

/// CPU time used by all threads of this process.
pub fn process_cpu_time() -> Nanos {
    Nanos(read_ns(ClockId::ProcessCPUTime))
}

/// Wall-clock time in nanoseconds since 1970. It can jump backwards, so leases and timeouts do not use it. It serves as
/// the time of day, for example in the timestamps of changes and backups, and for the first revision of a restored
/// cluster.
pub fn unix_ns() -> u64 {
    read_ns(ClockId::Realtime)
}

/// Wall-clock time in seconds since 1970, to compare with the dates of certificates.
pub fn unix_seconds() -> u64 {
    unix_ns() / 1_000_000_000
}

fn read_ns(clock: ClockId) -> u64 {
    let reading = clock_gettime(clock);
    reading.tv_sec as u64 * 1_000_000_000 + reading.tv_nsec as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readings_are_strictly_monotonic() {
        let mut clock = Clock::default();
        let readings: Vec<Time> = (0..10_000).flat_map(|_| [clock.now(), clock.tick()]).collect();
        assert!(readings.windows(2).all(|pair| pair[0] < pair[1]));
    }

    #[test]
    fn time_until_a_deadline_is_never_negative() {
        assert_eq!(until(Time(5), Time(12)), Duration::from_nanos(7));
        assert_eq!(until(Time(12), Time(5)), Duration::ZERO);
    }
}
