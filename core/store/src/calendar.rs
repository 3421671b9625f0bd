//! Translates between the time of day and *steady time*.
//!
//! Steady time begins as the time of day, but ignores the steps of the clock and never goes back. Stamps, archives and
//! ages use it. The calendar records each step with its *shift*: the time of day minus steady time, from then on.
//!
//! If a step returns to an earlier shift, the clock was wrong in between. Those steps are forgotten, which gives the
//! changes of that period their true times. If a step stays, nobody knows whether the clock was wrong before it or
//! after it. A time of day is then *doubtful*, unless only one of the clocks can be meant.

use crate::codec::Cursor;
use alloc::vec::Vec;
use iosdb_core::{Nanos, UnixTime};

/// A clock that has run this long since its step is taken to be right from then on.
const SETTLING_PERIOD: Nanos = Nanos::secs(3600);
/// Beyond this number, the smallest step is forgotten.
const STEPS_MAX: usize = 64;
/// The year 2100. Steady time does not follow a clock to a later date, where it would soon outgrow a stamp.
const IMPLAUSIBLE: UnixTime = UnixTime(4_102_444_800_000);
/// The latest time that fits into a stamp. It is in the year 2109.
pub(crate) const LAST_TIME: UnixTime = UnixTime((1 << 42) - 1);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Step {
    at: UnixTime,
    /// The time of day minus steady time, in milliseconds.
    shift: i64,
    /// The first time that the calendar has seen after the [`SETTLING_PERIOD`]; unknown until then.
    trusted_from: UnixTime,
}

/// All times in it are steady times.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Calendar {
    now: UnixTime,
    since: UnixTime,
    steps: Vec<Step>,
}

impl Calendar {
    pub fn now(&self) -> UnixTime {
        self.now
    }

    /// When this cluster first learned the time. Earlier steps only serve to show the stamps from its backup.
    pub fn since(&self) -> UnixTime {
        self.since
    }

    pub fn shift(&self) -> i64 {
        self.shift_at(self.now)
    }

    pub(crate) fn shift_at(&self, steady: UnixTime) -> i64 {
        self.steps.iter().rfind(|step| step.at <= steady).map_or(0, |step| step.shift)
    }

    pub fn time_of_day(&self, steady: UnixTime) -> UnixTime {
        steady.shifted(self.shift_at(steady))
    }

    /// Takes the time of a batch, as in [`Timed::set_time_of_day`](iosdb_core::service::Timed::set_time_of_day).
    pub fn set(&mut self, time: UnixTime, stepped_after: Option<Nanos>) {
        if !time.is_known() {
            return;
        }
        let by = |shift: i64| time.shifted(shift.saturating_neg());
        let steady = by(self.shift());
        let is_first = !self.since.is_known();
        let has_stepped = if is_first { steady < self.now } else { stepped_after.is_some() };
        if !has_stepped && steady <= IMPLAUSIBLE {
            return self.advance(steady, self.shift());
        }
        // A step has a millisecond of its own, so that it shifts no earlier stamp.
        let expected = self.now + stepped_after.unwrap_or_default().max(Nanos::millis(1));
        let fits = |shift: &i64| by(*shift).since(expected).max(expected.since(by(*shift))) <= UnixTime::TOLERANCE;
        let known_shift = self.clocks().map(|(step, _)| step.shift).filter(fits).last();
        match known_shift {
            Some(shift) => self.advance(by(shift), shift),
            None => self.advance(expected, time.0.wrapping_sub(expected.0).cast_signed()),
        }
    }

    pub(crate) fn advance(&mut self, steady: UnixTime, shift: i64) {
        self.now = self.now.max(steady.min(LAST_TIME));
        if !self.since.is_known() {
            self.since = self.now;
        }
        if shift != self.shift() {
            self.step(shift);
        }
        if let Some(last) = self.steps.last_mut().filter(|last| !last.trusted_from.is_known())
            && self.now.since(last.at) >= SETTLING_PERIOD
        {
            last.trusted_from = self.now;
        }
    }

    fn step(&mut self, shift: i64) {
        let earlier = self.clocks().find(|(step, _)| step.shift == shift);
        match earlier {
            Some((_, end)) => self.steps.retain(|step| step.at < end),
            None => {
                self.steps.pop_if(|last| last.at == self.now);
                self.steps.push(Step { at: self.now, shift, trusted_from: UnixTime::UNKNOWN });
            }
        }
        if self.steps.len() > STEPS_MAX {
            let size = |number: &usize| self.steps[*number].shift.abs_diff(self.steps[number - 1].shift);
            self.steps.remove((1..STEPS_MAX).min_by_key(size).expect("the range is not empty"));
        }
    }

    /// The clocks that this cluster has had, each with its end.
    fn clocks(&self) -> impl Iterator<Item = (Step, UnixTime)> {
        let ends = self.steps.iter().map(|step| step.at).chain([UnixTime(u64::MAX)]);
        let since = if self.since.is_known() { self.since } else { self.now };
        [Step::default()].into_iter().chain(self.steps.iter().copied()).zip(ends).filter(move |(_, end)| *end > since)
    }

    /// The steady time at a time of day. If that is doubtful, the error has the earliest and the latest candidate.
    pub fn steady_time(&self, time: UnixTime) -> Result<UnixTime, [UnixTime; 2]> {
        let by = |step: &Step| time.shifted(step.shift.saturating_neg());
        let last = self.steps.last().copied().unwrap_or_default();
        if last.trusted_from.is_known() && by(&last) >= last.trusted_from {
            return Ok(by(&last));
        }
        // Nobody means a time long before the cluster began, or far in its future.
        let lifetime = self.since - SETTLING_PERIOD..=self.now + SETTLING_PERIOD;
        let mut clocks: Vec<_> = self.clocks().filter(|(step, _)| lifetime.contains(&by(step))).collect();
        clocks.sort_by_key(|(step, _)| by(step));
        match &clocks[..] {
            [] => Ok(by(&last)),
            [(step, end)] if (step.at..*end).contains(&by(step).max(self.since)) => Ok(by(step)),
            // Steady time loses the downtime of a restart that comes with a step, so it is not exact across steps.
            [(step, _)] => Err([by(step); 2]),
            [(first, _), .., (last, _)] => Err([by(first), by(last)]),
        }
    }

    /// Prepares for a restored cluster.
    pub(crate) fn restart(&mut self) {
        self.since = UnixTime::UNKNOWN;
    }

    pub(crate) fn step_words(&self) -> impl Iterator<Item = [u64; 3]> {
        self.steps.iter().map(|step| [step.at.0, step.shift.cast_unsigned(), step.trusted_from.0])
    }

    /// `from` has the words of all steps.
    pub(crate) fn decode(now: UnixTime, since: UnixTime, from: &mut Cursor<'_>) -> Option<Self> {
        let mut steps = Vec::new();
        while !from.is_empty() && steps.len() < STEPS_MAX {
            let at = UnixTime(from.u64()?);
            let shift = from.u64()?.cast_signed();
            steps.push(Step { at, shift, trusted_from: UnixTime(from.u64()?) });
        }
        let is_valid = from.is_empty() && steps.iter().map(|step| step.at).chain([now, LAST_TIME]).is_sorted();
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
    fn stepped(start: u64, then: u64) -> Calendar {
        let mut calendar = Calendar::default();
        calendar.set(at(start), None);
        calendar.set(at(then), Some(Nanos::secs(100)));
        calendar
    }

    #[test]
    fn a_step_that_stays_leaves_doubt_until_the_end_of_its_settling_period() {
        let mut calendar = stepped(0, 145);
        calendar.set(at(4045), None);
        assert_eq!([99, 100].map(|steady| calendar.time_of_day(at(steady))), [at(99), at(145)]);
        assert_eq!(calendar.steady_time(at(50)), Err([at(5), at(50)]));
        assert_eq!(calendar.steady_time(at(4044)), Err([at(3999), at(4044)]));
        assert_eq!(calendar.steady_time(at(4045)), Ok(at(4000)));
    }

    #[test]
    fn a_clock_that_was_far_off_from_the_start_leaves_no_doubt_after_its_correction() {
        let calendar = stepped(DAY, 100);
        assert_eq!(calendar.steady_time(at(110)), Ok(at(DAY + 110)));
        assert_eq!(calendar.steady_time(at(50)), Err([at(DAY + 50); 2]));
    }

    #[test]
    fn the_smallest_steps_are_forgotten() {
        let mut calendar = stepped(0, 110);
        (0..200).for_each(|number| calendar.set(at(DAY + 10 * number), Some(Nanos::secs(1))));
        assert_eq!(calendar.steps.len(), STEPS_MAX);
        assert_eq!([101, 300].map(|steady| calendar.time_of_day(at(steady))), [at(DAY), at(DAY + 1990)]);
    }

    #[test]
    fn steady_time_does_not_follow_a_clock_to_an_implausible_date() {
        let too_late = IMPLAUSIBLE + Nanos::millis(1);
        for (time, steady) in [(IMPLAUSIBLE, IMPLAUSIBLE), (too_late, at(0) + Nanos::millis(1))] {
            let mut calendar = Calendar::default();
            calendar.set(at(0), None);
            calendar.set(time, None);
            assert_eq!((calendar.now(), calendar.time_of_day(steady)), (steady, time));
        }
    }
}
