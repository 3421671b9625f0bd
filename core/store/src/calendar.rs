//! Translates between the time of day and *steady time*.
//!
//! Steady time starts out equal to the time of day, but it ignores steps (jumps) of the clock and never goes back.
//! Timestamps, archives and ages use it. The calendar records each step with its *shift*: the time of day minus steady
//! time, from that step on.
//!
//! If a step returns to an earlier shift, the clock was wrong in between. The steps in between are forgotten, which
//! gives the changes of that period their true times. If a step is never reverted, it is unknown whether the clock was
//! wrong before the step or after it. A time of day is then *doubtful* (ambiguous), unless it is plausible under only
//! one of the shifts.

use crate::codec::Cursor;
use alloc::vec::Vec;
use iosdb_core::{Nanos, UnixTime};

/// A clock that has run this long since its last step is trusted from then on.
const SETTLING_PERIOD: Nanos = Nanos::secs(3600);
/// If there are more steps than this, the smallest one is forgotten.
const STEPS_MAX: usize = 64;
/// The year 2100. Steady time does not follow a clock to a later date, because it would soon exceed [`LAST_TIME`].
const IMPLAUSIBLE_TIME: UnixTime = UnixTime(4_102_444_800_000);
/// The latest time that fits into the 42 bits of a stored timestamp. It is in the year 2109.
pub(crate) const LAST_TIME: UnixTime = UnixTime((1 << 42) - 1);

/// A jump of the clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct ClockStep {
    at: UnixTime,
    /// The time of day minus steady time, in milliseconds.
    shift: i64,
    /// The first time that the calendar has seen after the [`SETTLING_PERIOD`]; unknown until then.
    trusted_from: UnixTime,
}

/// The current steady time, and the steps of the clock so far. All times in the fields are steady times.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Calendar {
    now: UnixTime,
    since: UnixTime,
    steps: Vec<ClockStep>,
}

impl Calendar {
    pub fn now(&self) -> UnixTime {
        self.now
    }

    /// When this cluster first learned the time. Earlier steps come from the backup that the cluster was restored from,
    /// and are only used to display the timestamps in that backup.
    pub fn since(&self) -> UnixTime {
        self.since
    }

    pub fn shift(&self) -> i64 {
        self.shift_at(self.now)
    }

    pub(crate) fn shift_at(&self, steady: UnixTime) -> i64 {
        self.steps.iter().rfind(|step| step.at <= steady).map_or(0, |step| step.shift)
    }

    pub fn wall_clock_time(&self, steady: UnixTime) -> UnixTime {
        steady.shifted(self.shift_at(steady))
    }

    /// Advances to the time of a batch, as in
    /// [`Timed::set_wall_clock_time`](iosdb_core::service::Timed::set_wall_clock_time).
    pub fn set(&mut self, time: UnixTime, stepped_after: Option<Nanos>) {
        if !time.is_known() {
            return;
        }
        let steady_with = |shift: i64| time.shifted(shift.saturating_neg());
        let steady = steady_with(self.shift());
        let is_first = !self.since.is_known();
        let has_clock_stepped = if is_first { steady < self.now } else { stepped_after.is_some() };
        if !has_clock_stepped && steady <= IMPLAUSIBLE_TIME {
            return self.advance(steady, self.shift());
        }
        // Advance by at least one millisecond, so that the new shift does not apply to any existing timestamp.
        let expected = self.now + stepped_after.unwrap_or_default().max(Nanos::millis(1));
        let fits = |shift: &i64| {
            steady_with(*shift).since(expected).max(expected.since(steady_with(*shift))) <= UnixTime::TOLERANCE
        };
        let known_shift = self.clock_periods().map(|(step, _)| step.shift).filter(fits).last();
        match known_shift {
            Some(shift) => self.advance(steady_with(shift), shift),
            None => self.advance(expected, time.0.wrapping_sub(expected.0).cast_signed()),
        }
    }

    pub(crate) fn advance(&mut self, steady: UnixTime, shift: i64) {
        self.now = self.now.max(steady.min(LAST_TIME));
        if !self.since.is_known() {
            self.since = self.now;
        }
        if shift != self.shift() {
            self.record_step(shift);
        }
        if let Some(last) = self.steps.last_mut().filter(|last| !last.trusted_from.is_known())
            && self.now.since(last.at) >= SETTLING_PERIOD
        {
            last.trusted_from = self.now;
        }
    }

    /// Records that `shift` applies from now on. If it applied earlier too, the steps since then are forgotten.
    fn record_step(&mut self, shift: i64) {
        let earlier = self.clock_periods().find(|(step, _)| step.shift == shift);
        match earlier {
            Some((_, end)) => self.steps.retain(|step| step.at < end),
            None => {
                self.steps.pop_if(|last| last.at == self.now);
                self.steps.push(ClockStep { at: self.now, shift, trusted_from: UnixTime::UNKNOWN });
            }
        }
        if self.steps.len() > STEPS_MAX {
            let size = |number: &usize| self.steps[*number].shift.abs_diff(self.steps[number - 1].shift);
            self.steps.remove((1..STEPS_MAX).min_by_key(size).expect("the range is not empty"));
        }
    }

    /// The periods of constant shift in this cluster's lifetime, each as the step that began it and its end time.
    fn clock_periods(&self) -> impl Iterator<Item = (ClockStep, UnixTime)> {
        let ends = self.steps.iter().map(|step| step.at).chain([UnixTime(u64::MAX)]);
        let since = if self.since.is_known() { self.since } else { self.now };
        [ClockStep::default()]
            .into_iter()
            .chain(self.steps.iter().copied())
            .zip(ends)
            .filter(move |(_, end)| *end > since)
    }

    /// Converts a time of day to steady time. If the result is ambiguous, the error holds the earliest and the latest
    /// candidate.
    pub fn steady_time(&self, time: UnixTime) -> Result<UnixTime, [UnixTime; 2]> {
        let steady_under = |step: &ClockStep| time.shifted(step.shift.saturating_neg());
        let last = self.steps.last().copied().unwrap_or_default();
        if last.trusted_from.is_known() && steady_under(&last) >= last.trusted_from {
            return Ok(steady_under(&last));
        }
        // Ignore candidates that lie long before the cluster's start or far in its future, because the caller cannot
        // mean those.
        let lifetime = self.since - SETTLING_PERIOD..=self.now + SETTLING_PERIOD;
        let mut clocks: Vec<_> =
            self.clock_periods().filter(|(step, _)| lifetime.contains(&steady_under(step))).collect();
        clocks.sort_by_key(|(step, _)| steady_under(step));
        match &clocks[..] {
            [] => Ok(steady_under(&last)),
            [(step, end)] if (step.at..*end).contains(&steady_under(step).max(self.since)) => Ok(steady_under(step)),
            // Steady time does not count the downtime of a restart that coincides with a step, so a conversion across a
            // step is not exact.
            [(step, _)] => Err([steady_under(step); 2]),
            [(first, _), .., (last, _)] => Err([steady_under(first), steady_under(last)]),
        }
    }

    /// Prepares the calendar for a restored cluster, which has yet to learn the time.
    pub(crate) fn restart(&mut self) {
        self.since = UnixTime::UNKNOWN;
    }

    /// The steps in their stored form, three 64-bit words each.
    pub(crate) fn encoded_steps(&self) -> impl Iterator<Item = [u64; 3]> {
        self.steps.iter().map(|step| [step.at.0, step.shift.cast_unsigned(), step.trusted_from.0])
    }

    /// Decodes a calendar. The remaining input must consist of the output of [`Calendar::encoded_steps`].
    pub(crate) fn decode(now: UnixTime, since: UnixTime, input: &mut Cursor<'_>) -> Option<Self> {
        let mut steps = Vec::new();
        while !input.is_empty() && steps.len() < STEPS_MAX {
            let at = UnixTime(input.u64()?);
            let shift = input.u64()?.cast_signed();
            steps.push(ClockStep { at, shift, trusted_from: UnixTime(input.u64()?) });
        }
        let is_valid = input.is_empty() && steps.iter().map(|step| step.at).chain([now, LAST_TIME]).is_sorted();
        is_valid.then_some(Self { now, since, steps })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400;

    fn at(seconds: u64) -> UnixTime {
        UnixTime(1_800_000_000_000) + Nanos::secs(seconds)
    }

    /// A clock that starts at `start`, and is set to `then` after 100 seconds.
    fn stepped_calendar(start: u64, then: u64) -> Calendar {
        let mut calendar = Calendar::default();
        calendar.set(at(start), None);
        calendar.set(at(then), Some(Nanos::secs(100)));
        calendar
    }

    #[test]
    fn times_are_ambiguous_until_a_lasting_step_has_settled() {
        let mut calendar = stepped_calendar(0, 145);
        calendar.set(at(4045), None);
        assert_eq!([99, 100].map(|steady| calendar.wall_clock_time(at(steady))), [at(99), at(145)]);
        assert_eq!(calendar.steady_time(at(50)), Err([at(5), at(50)]));
        assert_eq!(calendar.steady_time(at(4044)), Err([at(3999), at(4044)]));
        assert_eq!(calendar.steady_time(at(4045)), Ok(at(4000)));
    }

    #[test]
    fn times_after_the_correction_of_a_far_off_clock_are_unambiguous() {
        let calendar = stepped_calendar(DAY, 100);
        assert_eq!(calendar.steady_time(at(110)), Ok(at(DAY + 110)));
        assert_eq!(calendar.steady_time(at(50)), Err([at(DAY + 50); 2]));
    }

    #[test]
    fn the_smallest_steps_are_forgotten() {
        let mut calendar = stepped_calendar(0, 110);
        (0..200).for_each(|number| calendar.set(at(DAY + 10 * number), Some(Nanos::secs(1))));
        assert_eq!(calendar.steps.len(), STEPS_MAX);
        assert_eq!([101, 300].map(|steady| calendar.wall_clock_time(at(steady))), [at(DAY), at(DAY + 1990)]);
    }

    #[test]
    fn steady_time_does_not_follow_a_clock_to_an_implausible_date() {
        let too_late = IMPLAUSIBLE_TIME + Nanos::millis(1);
        for (time, steady) in [(IMPLAUSIBLE_TIME, IMPLAUSIBLE_TIME), (too_late, at(0) + Nanos::millis(1))] {
            let mut calendar = Calendar::default();
            calendar.set(at(0), None);
            calendar.set(time, None);
            assert_eq!((calendar.now(), calendar.wall_clock_time(steady)), (steady, time));
        }
    }
}
