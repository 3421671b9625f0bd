//! Shrinking: finds the smallest scenario that fails in the same way as a given one.
//!
//! A reduction is kept only if the run then violates the same property ([`Violation::property`]). So a scenario that
//! loses an entry never shrinks to one that merely times out. Other violations found on the way are saved separately.
//! Each random decision is a hash of the seed and of the decision's subject, such as one message ([`crate::choice`]),
//! so removing one part of a scenario leaves the other decisions unchanged. That makes delta debugging (Zeller and
//! Hildebrandt 2002) effective; `passes.rs` describes the order of the passes.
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
    /// The protocol events of a run in order. Each is a moment at which a plan line could be triggered.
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
        self.lines(scenario)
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
    pub violation: Violation,
    /// The size of the scenario before and after shrinking.
    pub sizes: (Size, Size),
    /// The number of events in the run of the shrunk scenario.
    pub events: u64,
    /// The number of runs that were needed.
    pub runs: u64,
    /// Whether the budget was exhausted before shrinking was complete.
    pub is_budget_exhausted: bool,
    /// For each other oracle violated during shrinking: the first scenario that violated it.
    pub other_violations: BTreeMap<Oracle, Scenario>,
}

/// Shrinks a scenario that violates a property; `None` if it violates nothing.
pub fn shrink(scenario: &Scenario, budget: u64, runner: &mut dyn Runner) -> Option<Shrunk> {
    let outcome = runner.run(scenario);
    let violation = outcome.violation.clone()?;
    // The result is to become a regression test, in which every line must act.
    let scenario = Scenario { expect: Expect::Violation(violation.oracle), is_generated: false, ..scenario.clone() };
    let draft = Candidate::of(&scenario);
    let original_size = draft.size();
    let mut shrinker = Shrinker {
        runner,
        target_violation: (violation.oracle, violation.property()),
        best: FailingCandidate { draft, scenario, outcome, violation },
        remaining_budget: budget,
        runs: 1,
        is_budget_exhausted: false,
        other_violations: BTreeMap::new(),
    };
    if lacks_disruption(&shrinker.best.scenario, &shrinker.best.violation) {
        let mut shorter = shrinker.best.scenario.clone();
        let mut fired = shrinker.best.outcome.fired.iter();
        shorter.plan.retain(|_| fired.next() == Some(&true));
        shrinker.attempt(&Candidate::of(&shorter));
    } else {
        shrinker.all_passes();
    }
    let Shrinker { best, runs, is_budget_exhausted, other_violations, .. } = shrinker;
    let sizes = (original_size, best.draft.size());
    Some(Shrunk {
        events: best.outcome.events,
        scenario: best.scenario,
        violation: best.violation,
        sizes,
        runs,
        is_budget_exhausted,
        other_violations,
    })
}

/// Whether the violation is a false assertion such as `expect fail`. The lines and settings before it are the author's
/// reasons to expect that. Without them the assertion is still false, but says nothing.
fn lacks_disruption(scenario: &Scenario, violation: &Violation) -> bool {
    let mut claims = scenario.plan.iter().map(|line| &line.action).filter(|action| action.expects_disruption());
    claims.any(|action| violation.text.starts_with(&format!("\"{action}\" is false")))
}

/// A draft (the text of a candidate scenario) that fails in the same way as the original, with the outcome of its run.
#[derive(Clone)]
struct FailingCandidate {
    draft: Candidate,
    scenario: Scenario,
    outcome: Outcome,
    violation: Violation,
}

struct Shrinker<'r> {
    runner: &'r mut dyn Runner,
    /// The oracle and property that must be violated.
    target_violation: (Oracle, String),
    /// The smallest failing draft so far.
    best: FailingCandidate,
    /// The remaining budget in events.
    remaining_budget: u64,
    runs: u64,
    is_budget_exhausted: bool,
    other_violations: BTreeMap<Oracle, Scenario>,
}

impl Shrinker<'_> {
    /// Runs a draft, and makes it `best` if it fails in the same way as the original. Returns true in that case.
    fn attempt(&mut self, draft: &Candidate) -> bool {
        let found = self.reproduce(draft);
        let still_fails = found.is_some();
        if let Some(found) = found {
            self.best = found;
        }
        still_fails
    }

    /// Runs a draft, and returns it if it fails in the same way as the original.
    fn reproduce(&mut self, draft: &Candidate) -> Option<FailingCandidate> {
        if *draft == self.best.draft {
            return None;
        }
        let scenario = draft.read()?;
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
            return Some(FailingCandidate { draft: Candidate::of(&scenario), scenario, outcome, violation });
        }
        if violation.oracle != self.target_violation.0 {
            let expect = Expect::Violation(violation.oracle);
            self.other_violations.entry(violation.oracle).or_insert(Scenario { expect, ..scenario });
        }
        None
    }
}

impl Shrunk {
    /// The comment for the scenario file: the violation, and where the original scenario came from.
    pub fn explanation(&self, origin: &str) -> String {
        let node_event = match lacks_disruption(&self.scenario, &self.violation) {
            true => " All lines that acted are kept: this assertion says nothing without its faults.",
            false => "",
        };
        format!("{}\nShrunk from {} lines of {origin}.{node_event}", self.violation, self.sizes.0.lines)
    }
}

#[cfg(test)]
mod tests;
