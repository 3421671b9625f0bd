//! Measures how much of a run's real time goes into checking.
//!
//! The clock is read before and after every check, and these readings take about as long as the check itself. So only a
//! few extra runs are measured, and not the runs of a sweep. The cost of reading the clock is measured beforehand and
//! subtracted.

use super::World;
use crate::{guard::run_catching_panics, oracles::ghost::Ghost, scenario::Scenario};

/// A clock that counts nanoseconds from an arbitrary start. It is passed in because the simulator itself reads no real
/// clock.
pub type NanoClock = fn() -> u64;

/// The real time spent in some runs, in nanoseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TimeBreakdown {
    pub total_nanos: u64,
    /// The part of `total_nanos` spent in the ghost, the tracking of durable records and the history check.
    pub checking_nanos: u64,
}

impl TimeBreakdown {
    /// The share of time spent in checks, in thousandths; `None` if nothing was measured.
    pub fn checking_per_mille(self) -> Option<u64> {
        (self.checking_nanos * 1000).checked_div(self.total_nanos)
    }
}

/// Sums up the time spent in checks.
#[derive(Debug)]
pub(super) struct Meter {
    clock: NanoClock,
    checks: u64,
    checking_nanos: u64,
}

impl Meter {
    fn new(clock: NanoClock) -> Self {
        Self { clock, checks: 0, checking_nanos: 0 }
    }

    fn measure<T>(&mut self, check: impl FnOnce() -> T) -> T {
        let started_at = (self.clock)();
        let result = check();
        self.checks += 1;
        self.checking_nanos += (self.clock)() - started_at;
        result
    }
}

impl World {
    /// Runs scenarios and measures where the time goes. Their outcomes are discarded.
    pub fn measure(&mut self, scenarios: impl IntoIterator<Item = Scenario>, clock: NanoClock) -> TimeBreakdown {
        let overhead = measurement_overhead(clock);
        let mut breakdown = TimeBreakdown::default();
        for scenario in scenarios {
            self.meter = Some(Meter::new(clock));
            let started_at = clock();
            run_catching_panics(&mut |scenario| self.run(scenario), &scenario);
            let total_nanos = clock() - started_at;
            let Some(Meter { checks, checking_nanos, .. }) = self.meter.take() else { continue };
            // Each check reads the clock twice. One reading adds to the check's own time, and both add to the total.
            breakdown.total_nanos += total_nanos.saturating_sub(checks * overhead.total_nanos);
            breakdown.checking_nanos += checking_nanos.saturating_sub(checks * overhead.checking_nanos);
        }
        breakdown
    }

    /// Runs a check that the ghost makes, and measures its time if there is a meter.
    #[inline(always)]
    pub(super) fn check(&mut self, check: impl FnOnce(&mut Ghost)) {
        let ghost = self.ghost.as_mut().expect("a run has a ghost from its beginning");
        match &mut self.meter {
            None => check(ghost),
            Some(meter) => meter.measure(|| check(ghost)),
        }
    }

    /// Runs a check outside the ghost, and measures its time if there is a meter.
    #[inline(always)]
    pub(super) fn measure_check<T>(&mut self, check: impl FnOnce(&mut World) -> T) -> T {
        let Some(mut meter) = self.meter.take() else { return check(self) };
        let result = meter.measure(|| check(self));
        self.meter = Some(meter);
        result
    }
}

/// The cost of measuring an empty check: in total, and the part that the meter counts as checking time.
fn measurement_overhead(clock: NanoClock) -> TimeBreakdown {
    const CHECKS: u64 = 10_000;
    let mut meter = Meter::new(clock);
    let started_at = clock();
    (0..CHECKS).for_each(|_| meter.measure(|| ()));
    TimeBreakdown { total_nanos: (clock() - started_at) / CHECKS, checking_nanos: meter.checking_nanos / CHECKS }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generator::{Profile, generate};
    use std::cell::Cell;

    thread_local! { static TIME: Cell<u64> = const { Cell::new(0) }; }

    /// A clock that advances by one at each reading.
    fn ticks() -> u64 {
        TIME.set(TIME.get() + 1);
        TIME.get()
    }

    #[test]
    fn measurement_overhead_is_subtracted() {
        // One tick passes within each empty check and one between two checks; both are subtracted completely.
        let overhead = measurement_overhead(ticks);
        assert_eq!(overhead, TimeBreakdown { total_nanos: 2, checking_nanos: 1 });
        let breakdown = World::default().measure([generate(Profile::Swarm, 1)], ticks);
        assert_eq!((breakdown.checking_nanos, breakdown.checking_per_mille()), (0, Some(0)));
        assert!(breakdown.total_nanos <= 2, "{breakdown:?}");
        assert_eq!(TimeBreakdown::default().checking_per_mille(), None);
    }

    #[test]
    #[ignore = "nightly"]
    fn measuring_does_not_change_the_run() {
        let (mut plain, mut measured) = (World::default(), World::default());
        for seed in 0..20 {
            let scenario = generate(Profile::Swarm, seed);
            let outcome = plain.run(&scenario);
            measured.meter = Some(Meter::new(ticks));
            assert_eq!(measured.run(&scenario), outcome);
            let meter = measured.meter.take().expect("a run keeps its meter");
            assert!(meter.checks > outcome.events / 4, "{} checks for {} events", meter.checks, outcome.events);
            assert_eq!(meter.checking_nanos, meter.checks, "checks are never nested");
        }
    }
}
