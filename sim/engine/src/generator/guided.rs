//! Guided generation of plans, as in coverage-guided fuzzing. A plan is a scenario's list of faults, and the coverage
//! is the set of abstract cluster states reached.
//!
//! The method is that of AFL, and of Mallory for distributed systems (Meng et al. 2023): run a plan, keep it if it
//! reached a new state, change one of the kept plans, and run again. Most changes add one more fault at a point where
//! the run reached a new state. This finds bugs that need several faults in sequence, such as a bug that shows only
//! when a third leader finds uncommitted entries of the second leader. Guidance pays off after a few dozen runs. Each
//! seed that uses guidance runs its own small fuzzing campaign. So the result depends only on that seed, and not on
//! which other seeds the same process has run.

use super::{
    draw::Draw,
    points::{Point, fault_at_point, faults_at_points},
};
use crate::{
    scenario::Scenario,
    world::{Moment, World},
};
use std::collections::BTreeSet;

/// Maximum number of runs in a campaign.
const RUNS_MAX: usize = 96;
/// A campaign ends once its runs have had more than this many events in total. This limits the time spent on large or
/// busy clusters, whose runs have many events.
const EVENTS_MAX: u64 = 400_000;
/// Percentage of runs that start with new random faults instead of a kept plan.
const FRESH_PLAN_PERCENT: u64 = 10;
/// Maximum number of runs kept for mutation. Runs that reached more new states are preferred.
const CORPUS_MAX: usize = 8;
/// Maximum number of lines in a plan. When a line is added to a full plan, the first line is removed.
const LINES_MAX: usize = 8;

/// A run that reached new states, and the points at which it reached them.
struct CorpusEntry {
    scenario: Scenario,
    new_state_points: Vec<Point>,
}

/// Runs a campaign, and replaces the scenario's plan and possibly its seed. The new plan is the first that violates a
/// property. If no plan does, the new plan is the last one that reached a new state.
pub(super) fn guided(draw: &mut Draw, scenario: &mut Scenario) {
    *scenario = campaign(draw, scenario, FRESH_PLAN_PERCENT, &mut BTreeSet::new());
}

/// Runs a campaign. `known_states` holds the states reached before, and the campaign adds the new states to it.
/// `fresh_plan_percent` is the percentage of runs that start with new random faults instead of a kept plan.
fn campaign(draw: &mut Draw, base: &Scenario, fresh_plan_percent: u64, known_states: &mut BTreeSet<u64>) -> Scenario {
    let mut world = World::default();
    let mut corpus: Vec<CorpusEntry> = Vec::new();
    let mut last_productive = base.clone();
    let mut events = 0;
    for _ in 0..RUNS_MAX {
        let mut scenario = base.clone();
        if corpus.is_empty() || draw.range(1, 100) <= fresh_plan_percent {
            faults_at_points(draw, &mut scenario);
        } else {
            scenario = mutate(draw, corpus.as_slice());
        }
        let (steps, outcome) = world.steps(&scenario);
        if outcome.violation.is_some() {
            return scenario;
        }
        events += outcome.events;
        if events > EVENTS_MAX {
            break;
        }
        let is_new = |step: &&Moment| step.state.is_some_and(|state| known_states.insert(state));
        let new_state_points: Vec<Point> = steps.iter().filter(is_new).map(|step| Point::of(step, &steps)).collect();
        if !new_state_points.is_empty() {
            last_productive.clone_from(&scenario);
            add_to_corpus(&mut corpus, CorpusEntry { scenario, new_state_points });
        }
    }
    last_productive
}

/// A copy of one scenario from the corpus, with one mutation.
fn mutate(draw: &mut Draw, corpus: &[CorpusEntry]) -> Scenario {
    let CorpusEntry { scenario, new_state_points } = draw.pick(corpus);
    let mut scenario = scenario.clone();
    let lines = scenario.plan.len();
    match draw.range(0, 9) {
        0 => scenario.seed = draw.range(0, u64::MAX),
        1 if lines > 1 => drop(scenario.plan.remove(draw.range(0, lines as u64 - 1) as usize)),
        _ => {
            let point = *draw.pick(new_state_points);
            let line = fault_at_point(draw, &scenario, point);
            scenario.plan.push(line);
            if lines == LINES_MAX {
                scenario.plan.remove(0);
            }
        }
    }
    scenario
}

/// Adds a run. If there are too many, drops the one that reached the fewest new states.
fn add_to_corpus(corpus: &mut Vec<CorpusEntry>, new: CorpusEntry) {
    corpus.push(new);
    if corpus.len() > CORPUS_MAX {
        let weakest = (0..corpus.len()).min_by_key(|position| corpus[*position].new_state_points.len());
        corpus.remove(weakest.expect("the corpus is not empty"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generator::{draw::Substream, swarm_or_overload};

    #[test]
    #[ignore = "nightly"]
    fn guided_runs_reach_more_states_than_random_runs() {
        let reached = |fresh_plan_percent: u64| -> usize {
            let campaign = |seed| {
                let mut known_states = BTreeSet::new();
                let mut base = swarm_or_overload(&mut Draw::new(seed), seed, false);
                // Disable these workloads: they would use up the campaign's event budget, and leave few runs to
                // compare.
                (base.workload.etcd, base.workload.random_clients) = (Default::default(), 0);
                campaign(&mut Draw::substream(seed, Substream::Guidance), &base, fresh_plan_percent, &mut known_states);
                known_states.len()
            };
            (0..3).map(campaign).sum()
        };
        let (guided, unguided) = (reached(FRESH_PLAN_PERCENT), reached(100));
        assert!(guided * 10 > unguided * 12, "{guided} versus {unguided}");
    }
}
