//! Measures how much of a run's real time goes into checking.
//!
//! Only a few runs, which are not part of the sweep, are measured, because reading a clock twice around every check
//! takes about as long as the check. The cost of reading the clock is measured beforehand and subtracted.

use super::World;
use crate::{ghost::Ghost, guard::run_caught, scenario::Scenario};

/// A clock that counts nanoseconds from an arbitrary start. It is passed in because the simulator itself reads no real
/// clock.
pub type Nanos = fn() -> u64;

/// The real time spent in some runs, in nanoseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Split {
    pub total: u64,
    /// The part of it spent in the ghost, the disk witness and the history check.
    pub checking: u64,
}

impl Split {
    /// The share of checking in thousandths; `None` if nothing was measured.
    pub fn per_mille(self) -> Option<u64> {
        (self.checking * 1000).checked_div(self.total)
    }
}

/// Sums up the time spent in checks.
#[derive(Debug)]
pub(super) struct Meter {
    clock: Nanos,
    looks: u64,
    checking: u64,
}

impl Meter {
    fn new(clock: Nanos) -> Self {
        Self { clock, looks: 0, checking: 0 }
    }

    fn look<T>(&mut self, what: impl FnOnce() -> T) -> T {
        let began = (self.clock)();
        let seen = what();
        self.looks += 1;
        self.checking += (self.clock)() - began;
        seen
    }
}

impl World {
    /// Runs scenarios and measures where the time goes. Their outcomes are discarded.
    pub fn measure(&mut self, scenarios: impl IntoIterator<Item = Scenario>, clock: Nanos) -> Split {
        let empty = cost_of_looking(clock);
        let mut split = Split::default();
        for scenario in scenarios {
            self.meter = Some(Meter::new(clock));
            let began = clock();
            run_caught(&mut |scenario| self.run(scenario), &scenario);
            let total = clock() - began;
            let Some(Meter { looks, checking, .. }) = self.meter.take() else { continue };
            // Of the two clock readings around a check, one falls into the check's own time and both into the total.
            split.total += total.saturating_sub(looks * empty.total);
            split.checking += checking.saturating_sub(looks * empty.checking);
        }
        split
    }

    /// Runs a check of the ghost, measured if there is a meter.
    #[inline(always)]
    pub(super) fn check<T>(&mut self, look: impl FnOnce(&mut Ghost) -> T) -> T {
        let ghost = self.ghost.as_mut().expect("a run has a ghost from its beginning");
        match &mut self.meter {
            None => look(ghost),
            Some(meter) => meter.look(|| look(ghost)),
        }
    }

    /// Runs a check that is not the ghost's, measured if there is a meter.
    #[inline(always)]
    pub(super) fn check_here<T>(&mut self, look: impl FnOnce(&mut World) -> T) -> T {
        let Some(mut meter) = self.meter.take() else { return look(self) };
        let seen = meter.look(|| look(self));
        self.meter = Some(meter);
        seen
    }
}

/// The cost of an empty check, and the part of it that counts as checking.
fn cost_of_looking(clock: Nanos) -> Split {
    const LOOKS: u64 = 10_000;
    let mut meter = Meter::new(clock);
    let began = clock();
    (0..LOOKS).for_each(|_| meter.look(|| ()));
    Split { total: (clock() - began) / LOOKS, checking: meter.checking / LOOKS }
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
    fn looks_are_counted_and_readings_left_out() {
        // One tick within each empty check and one between two checks: both are subtracted completely.
        let empty = cost_of_looking(ticks);
        assert_eq!(empty, Split { total: 2, checking: 1 });
        let split = World::default().measure([generate(Profile::Swarm, 1)], ticks);
        assert_eq!((split.checking, split.per_mille()), (0, Some(0)));
        assert!(split.total <= 2, "{split:?}");
        assert_eq!(Split::default().per_mille(), None);
    }

    #[test]
    fn a_measured_run_is_the_same_run() {
        let (mut plain, mut measured) = (World::default(), World::default());
        for seed in 0..20 {
            let scenario = generate(Profile::Swarm, seed);
            let outcome = plain.run(&scenario);
            measured.meter = Some(Meter::new(ticks));
            assert_eq!(measured.run(&scenario), outcome);
            let meter = measured.meter.take().expect("it is kept during a run");
            assert!(meter.looks > outcome.events / 4, "{} looks at {} events", meter.looks, outcome.events);
            assert_eq!(meter.checking, meter.looks, "none lies within another");
        }
    }
}
