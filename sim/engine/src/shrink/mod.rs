//! Shrinking: finds the smallest scenario that fails in the same way as a given one.
//!
//! A reduction is kept only if the run then violates the same property ([`Violation::property`]). So a scenario that
//! loses an entry never shrinks to one that merely times out. Other violations found on the way are saved separately.
//! Each random decision is a hash of the seed and of a key that identifies the decision, such as the fields of one
//! message ([`crate::choice`]), so removing one part of a scenario leaves the other decisions unchanged. That makes
//! delta debugging (Zeller and Hildebrandt 2002) effective; `passes.rs` describes the order of the passes.
//!
//! The quantity to minimize is the length of the text ([`Size`]). The budget is counted in simulated events, so a
//! scenario shrinks to the same result on any machine.

mod candidate;
mod trigger_points;
mod passes;

pub(crate) use candidate::Candidate;
pub use candidate::Size;

use crate::{
    guard::run_catching_panics,
    oracle::{Oracle, Violation},
    outcome::Outcome,
    scenario::{Expect, Scenario},
    world::{TriggerPoint, World, workload::Registry},
};
use std::collections::BTreeMap;

/// The default budget, in simulated events. It corresponds to at most about twenty seconds of real time.
pub const SHRINK_BUDGET_EVENTS: u64 = 8_000_000;
/// The fixed cost of a run, charged to the budget as this many events.
const RUN_COST_EVENTS: u64 = 200;

/// Runs scenarios. Normally this is a `World`; tests pass a substitute.
pub trait Runner {
    /// Runs a scenario. A panic becomes a violation.
    fn run(&mut self, scenario: &Scenario) -> Outcome;
    /// The protocol events of a run in order. Each of them could trigger a plan line.
    fn trigger_points(&mut self, scenario: &Scenario) -> Vec<TriggerPoint>;
    /// All events of a run as text.
    fn trace(&mut self, scenario: &Scenario) -> Vec<String>;
    /// The workloads that the runner supports.
    fn registry(&self) -> Registry;
}

impl Runner for World {
    fn run(&mut self, scenario: &Scenario) -> Outcome {
        run_catching_panics(&mut |scenario| World::run(self, scenario), scenario)
    }

    fn trigger_points(&mut self, scenario: &Scenario) -> Vec<TriggerPoint> {
        World::trigger_points(self, scenario)
    }

    fn trace(&mut self, scenario: &Scenario) -> Vec<String> {
        self.trace_lines(scenario)
    }

    fn registry(&self) -> Registry {
        World::registry(self).clone()
    }
}

/// The result of shrinking.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The smallest scenario found. Its `expect` field names the violated oracle.
    pub scenario: Scenario,
    /// The violation that the shrunk scenario causes.
    pub violation: Violation,
    /// The size of the scenario before shrinking.
    pub original_size: Size,
    /// The size of the shrunk scenario.
    pub size: Size,
    /// The number of events in the run of the shrunk scenario.
    pub events: u64,
    /// The number of runs that were needed.
    pub runs: u64,
    /// Whether the budget was exhausted before shrinking was complete.
    pub is_budget_exhausted: bool,
    /// For each other oracle violated during shrinking: the first scenario that violated it.
    pub other_violations: BTreeMap<Oracle, Scenario>,
}

/// Shrinks a scenario that violates a property; `None` if it violates nothing. `budget` limits the number of simulated
/// events in all runs together.
pub fn shrink(scenario: &Scenario, budget: u64, runner: &mut dyn Runner) -> Option<Shrunk> {
    let outcome = runner.run(scenario);
    let violation = outcome.violation.clone()?;
    // The result should become a regression test, in which every line must have an effect.
    let scenario = Scenario { expect: Expect::Violation(violation.oracle), is_generated: false, ..scenario.clone() };
    let candidate = Candidate::of(&scenario);
    let original_size = candidate.size();
    let mut shrinker = Shrinker {
        runner,
        target_violation: (violation.oracle, violation.property()),
        best: FailingCandidate { candidate, scenario, outcome, violation },
        remaining_budget: budget,
        runs: 1,
        is_budget_exhausted: false,
        other_violations: BTreeMap::new(),
    };
    if is_missing_expected_disruption(&shrinker.best.scenario, &shrinker.best.violation) {
        let mut shorter = shrinker.best.scenario.clone();
        let mut fired = shrinker.best.outcome.fired.iter();
        shorter.plan.retain(|_| fired.next() == Some(&true));
        shrinker.try_candidate(&Candidate::of(&shorter));
    } else {
        shrinker.run_all_passes();
    }
    let Shrinker { best, runs, is_budget_exhausted, other_violations, .. } = shrinker;
    let size = best.candidate.size();
    Some(Shrunk {
        events: best.outcome.events,
        scenario: best.scenario,
        violation: best.violation,
        original_size,
        size,
        runs,
        is_budget_exhausted,
        other_violations,
    })
}

/// Whether the violation is a failed assertion that expects a disruption, such as `expect fail`. The lines and settings
/// before the assertion are what should cause that disruption. Without them the assertion would still fail, but for a
/// trivial reason, so they must not be removed.
fn is_missing_expected_disruption(scenario: &Scenario, violation: &Violation) -> bool {
    let mut assertions = scenario.plan.iter().map(|line| &line.action).filter(|action| action.expects_disruption());
    assertions.any(|action| violation.text.starts_with(&format!("\"{action}\" is false")))
}

/// A candidate that fails in the same way as the original scenario, with the outcome of its run.
#[derive(Clone)]
struct FailingCandidate {
    candidate: Candidate,
    scenario: Scenario,
    outcome: Outcome,
    violation: Violation,
}

struct Shrinker<'r> {
    runner: &'r mut dyn Runner,
    /// The oracle and property that must be violated.
    target_violation: (Oracle, String),
    /// The smallest failing candidate so far.
    best: FailingCandidate,
    /// The remaining budget in events.
    remaining_budget: u64,
    runs: u64,
    is_budget_exhausted: bool,
    other_violations: BTreeMap<Oracle, Scenario>,
}

impl Shrinker<'_> {
    /// Runs a candidate, and makes it `best` if it fails in the same way as the original. Returns true in that case.
    fn try_candidate(&mut self, candidate: &Candidate) -> bool {
        let found = self.reproduce(candidate);
        let still_fails = found.is_some();
        if let Some(found) = found {
            self.best = found;
        }
        still_fails
    }

    /// Runs a candidate, and returns it if it fails in the same way as the original.
    fn reproduce(&mut self, candidate: &Candidate) -> Option<FailingCandidate> {
        if *candidate == self.best.candidate {
            return None;
        }
        let scenario = candidate.read()?;
        if self.remaining_budget == 0 {
            self.is_budget_exhausted = true;
            return None;
        }
        let outcome = self.runner.run(&scenario);
        self.runs += 1;
        self.remaining_budget = self.remaining_budget.saturating_sub(outcome.events + RUN_COST_EVENTS);
        let violation = outcome.violation.clone()?;
        if (violation.oracle, violation.property()) == self.target_violation {
            // Formatting the parsed scenario removes settings that now have their default value.
            return Some(FailingCandidate { candidate: Candidate::of(&scenario), scenario, outcome, violation });
        }
        if violation.oracle != self.target_violation.0 {
            let expect = Expect::Violation(violation.oracle);
            self.other_violations.entry(violation.oracle).or_insert(Scenario { expect, ..scenario });
        }
        None
    }
}

impl Shrunk {
    /// A comment for the scenario file, to be passed to [`Scenario::with_explanation`]. It states the violation, and
    /// that the original scenario came from `origin`, such as "seed 77".
    pub fn explanation(&self, origin: &str) -> String {
        let remark = match is_missing_expected_disruption(&self.scenario, &self.violation) {
            true => " All lines that acted are kept: this assertion says nothing without its faults.",
            false => "",
        };
        format!("{}\nShrunk from {} lines of {origin}.{remark}", self.violation, self.original_size.lines)
    }
}

#[cfg(test)]
mod tests;
