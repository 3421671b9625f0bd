//! Measures how much of a run's real time goes into checking.
//!
//! Only a few extra runs outside the sweep are measured, because reading a clock twice around every check takes about
//! as long as the check. The cost of reading the clock is measured beforehand and subtracted.

use super::World;
use crate::{ghost::Ghost, guard::run_caught, scenario::Scenario};

/// A clock that counts nanoseconds from an arbitrary start. It is passed in because the simulator itself reads no real
/// clock.
pub type Nanos = fn() -> u64;

/// The real time spent in some runs, in nanoseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Split {
    pub total: u64,
    /// The part of `total` spent in the ghost, the tracking of durable records and the history check.
    pub checking: u64,
}

impl Split {
    /// The share of time spent in checks, in thousandths; `None` if nothing was measured.
    pub fn per_mille(self) -> Option<u64> {
        (self.checking * 1000).checked_div(self.total)
    }
}

/// Sums up the time spent in checks.
#[derive(Debug)]
pub(super) struct Meter {
    clock: Nanos,
    checks: u64,
    checking: u64,
}

impl Meter {
    fn new(clock: Nanos) -> Self {
        Self { clock, checks: 0, checking: 0 }
    }

    fn measure<T>(&mut self, check: impl FnOnce() -> T) -> T {
        let started_at = (self.clock)();
        let result = check();
        self.checks += 1;
        self.checking += (self.clock)() - started_at;
        result
    }
}

impl World {
    /// Runs scenarios and measures where the time goes. Their outcomes are discarded.
    pub fn measure(&mut self, scenarios: impl IntoIterator<Item = Scenario>, clock: Nanos) -> Split {
        let overhead = measurement_overhead(clock);
        let mut split = Split::default();
        for scenario in scenarios {
            self.meter = Some(Meter::new(clock));
            let started_at = clock();
            run_caught(&mut |scenario| self.run(scenario), &scenario);
            let total = clock() - started_at;
            let Some(Meter { checks, checking, .. }) = self.meter.take() else { continue };
            // Each check reads the clock twice. One reading adds to the check's own time, and both add to the total.
            split.total += total.saturating_sub(checks * overhead.total);
            split.checking += checking.saturating_sub(checks * overhead.checking);
        }
        split
    }

    /// Runs a check of the ghost, and measures its time if there is a meter.
    #[inline(always)]
    pub(super) fn check<T>(&mut self, check: impl FnOnce(&mut Ghost) -> T) -> T {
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

/// The cost of an empty check, and the part of it that counts as checking.
fn measurement_overhead(clock: Nanos) -> Split {
    const CHECKS: u64 = 10_000;
    let mut meter = Meter::new(clock);
    let started_at = clock();
    (0..CHECKS).for_each(|_| meter.measure(|| ()));
    Split { total: (clock() - started_at) / CHECKS, checking: meter.checking / CHECKS }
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
        assert_eq!(overhead, Split { total: 2, checking: 1 });
        let split = World::default().measure([generate(Profile::Swarm, 1)], ticks);
        assert_eq!((split.checking, split.per_mille()), (0, Some(0)));
        assert!(split.total <= 2, "{split:?}");
        assert_eq!(Split::default().per_mille(), None);
    }

    #[test]
    fn measuring_does_not_change_the_run() {
        let (mut plain, mut measured) = (World::default(), World::default());
        for seed in 0..20 {
            let scenario = generate(Profile::Swarm, seed);
            let outcome = plain.run(&scenario);
            measured.meter = Some(Meter::new(ticks));
            assert_eq!(measured.run(&scenario), outcome);
            let meter = measured.meter.take().expect("a run keeps its meter");
            assert!(meter.checks > outcome.events / 4, "{} checks for {} events", meter.checks, outcome.events);
            assert_eq!(meter.checking, meter.checks, "checks are never nested");
        }
    }
}
