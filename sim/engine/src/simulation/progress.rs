//! The time limit and the progress messages of shrinking a user's failure. A user's type can be arbitrarily slow, so
//! the shrinker's budget of events does not bound the wait.

#![expect(clippy::disallowed_types, reason = "real time only limits the search, and affects no run")]

use crate::{
    outcome::Outcome,
    scenario::Scenario,
    shrink::Runner,
    world::{TriggerPoint, World, workload::Registry},
};
use std::{
    cell::Cell,
    io::{self, Write},
    time::{Duration, Instant},
};

const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// Writes a line to stderr directly, because a test captures `eprintln!` until it ends.
pub(super) fn print(line: &str) {
    _ = writeln!(io::stderr(), "{line}");
}

pub(super) struct Progress {
    started_at: Instant,
    limit: Duration,
    next_report: Cell<Duration>,
    runs: Cell<u64>,
    /// The number of lines of the last scenario that has failed.
    failing_lines: Cell<usize>,
}

impl Progress {
    pub fn start(limit: Duration, failing: &Scenario) -> Self {
        let next_report = Cell::new(REPORT_INTERVAL);
        let failing_lines = Cell::new(failing.to_string().lines().count());
        Self { started_at: Instant::now(), limit, next_report, runs: Cell::new(0), failing_lines }
    }

    /// The deadline at which this share of the time is used up.
    pub fn after_percent(&self, percent: u32) -> Duration {
        self.limit / 100 * percent
    }

    /// Whether `deadline` is still ahead. Also prints the progress if that is due.
    pub fn check_deadline(&self, deadline: Duration) -> bool {
        let elapsed = self.started_at.elapsed();
        if elapsed >= self.next_report.get() {
            self.next_report.set(elapsed + REPORT_INTERVAL);
            print(&format!(
                "shrinking: {} s, {} runs, the failing scenario has {} lines",
                elapsed.as_secs(),
                self.runs.get(),
                self.failing_lines.get()
            ));
        }
        elapsed < deadline
    }
}

/// A runner that treats every scenario as passing after its deadline, so that the shrinker ends with what it has. The
/// first run always happens, because it establishes the failure.
pub(super) struct TimedRunner<'p> {
    world: World,
    progress: &'p Progress,
    deadline: Duration,
    has_run: bool,
    pub has_skipped_runs: bool,
}

impl<'p> TimedRunner<'p> {
    pub fn new(world: World, progress: &'p Progress, deadline: Duration) -> Self {
        Self { world, progress, deadline, has_run: false, has_skipped_runs: false }
    }

    /// Whether another run may begin. Records a refusal.
    fn try_begin_run(&mut self) -> bool {
        let may_run = self.progress.check_deadline(self.deadline) || !self.has_run;
        self.has_run = true;
        self.has_skipped_runs |= !may_run;
        may_run
    }
}

impl Runner for TimedRunner<'_> {
    fn run(&mut self, scenario: &Scenario) -> Outcome {
        if !self.try_begin_run() {
            // The shrinker charges these events to its budget, and so generates no further candidates.
            return Outcome { events: u64::MAX / 2, ..Outcome::default() };
        }
        let outcome = Runner::run(&mut self.world, scenario);
        self.progress.runs.update(|runs| runs + 1);
        if outcome.violation.is_some() {
            self.progress.failing_lines.set(scenario.to_string().lines().count());
        }
        outcome
    }

    fn trigger_points(&mut self, scenario: &Scenario) -> Vec<TriggerPoint> {
        if self.try_begin_run() { self.world.trigger_points(scenario) } else { Vec::new() }
    }

    fn trace(&mut self, scenario: &Scenario) -> Vec<String> {
        if self.try_begin_run() { Runner::trace(&mut self.world, scenario) } else { Vec::new() }
    }

    fn registry(&self) -> Registry {
        self.world.registry().clone()
    }
}
