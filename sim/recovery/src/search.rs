//! The breadth-first search.
//!
//! # Symmetry
//! The initial members are interchangeable, and so are the spare machines. A state cannot be renamed, because the
//! core's metadata is opaque. But its path can: the same actions on other machines lead to an equivalent state, which
//! is called an *image*. The search marks all images of a new state as visited, and expands only the state itself.

use crate::{
    action::{Action, Topic},
    hashing::{Set, fingerprint},
    ids::MachineId,
    rules::Rules,
    violation::Violation,
    way_out::{WayOut, describe_advice},
    world::World,
};
use std::{collections::BTreeMap, fmt};

/// The bounds of one search.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bounds {
    pub topic: Topic,
    /// The size of the initial cluster.
    pub members: u8,
    /// The number of further machines, which begin empty.
    pub spares: u8,
    /// The length of the longest sequence of actions.
    pub depth: usize,
}

pub struct Outcome {
    pub bounds: Bounds,
    /// The number of states that were first reached with 0, 1, 2 and more actions.
    pub states: Vec<usize>,
    pub transitions: usize,
    /// The shortest counterexample of each kind.
    pub counterexamples: BTreeMap<Violation, Counterexample>,
}

pub struct Counterexample {
    /// Each action, with a description of the state that follows it.
    pub steps: Vec<(Action, String)>,
    /// For guarantee 5: what `ios doctor` reports in the end.
    diagnosis: Vec<String>,
}

/// The new name of each machine.
type Renaming = Vec<MachineId>;

struct Search {
    bounds: Bounds,
    rules: Rules,
    way_out: WayOut,
    initial: World,
    /// Without the identity.
    renamings: Vec<Renaming>,
    visited: Set<u64>,
    outcome: Outcome,
}

pub fn search(bounds: Bounds) -> Outcome {
    search_with(bounds, renamings(bounds))
}

fn search_with(bounds: Bounds, renamings: Vec<Renaming>) -> Outcome {
    let mut rules = Rules::default();
    let initial = World::new(&mut rules, bounds.members, bounds.spares);
    let visited = Set::from_iter([fingerprint(&initial)]);
    let outcome = Outcome { bounds, states: vec![1], transitions: 0, counterexamples: BTreeMap::new() };
    let mut search = Search { bounds, rules, way_out: WayOut::default(), initial, renamings, visited, outcome };
    // The frontier holds paths instead of states, because a path is small, and replaying it costs less than its
    // successors do.
    let mut frontier = vec![Vec::new()];
    for _ in 0..bounds.depth {
        search.outcome.states.push(0);
        let mut next_frontier = Vec::new();
        for path in frontier {
            search.expand(&path, &mut next_frontier);
        }
        frontier = next_frontier;
    }
    search.outcome
}

fn renamings(Bounds { members, spares, .. }: Bounds) -> Vec<Renaming> {
    let mut renamings = vec![Vec::new()];
    for machine in 0..members + spares {
        let alike = if machine < members { 0..members } else { members..members + spares };
        let extend = |partial: Renaming| {
            let unused = Vec::from_iter(alike.clone().map(MachineId).filter(|name| !partial.contains(name)));
            unused.into_iter().map(move |name| [&partial[..], &[name]].concat())
        };
        renamings = renamings.into_iter().flat_map(extend).collect();
    }
    renamings.split_off(1)
}

fn rename(action: Action, renaming: &Renaming) -> Action {
    action.renamed(|machine| renaming[machine.index()])
}

impl Search {
    fn replay(&mut self, path: impl IntoIterator<Item = Action>) -> World {
        let mut world = self.initial.clone();
        for action in path {
            world.perform(&mut self.rules, action);
        }
        world
    }

    fn expand(&mut self, path: &[Action], next_frontier: &mut Vec<Vec<Action>>) {
        let world = self.replay(path.iter().copied());
        // The states at the full depth are not expanded, so finding their images would cost more than it saves.
        let is_last = path.len() + 1 == self.bounds.depth;
        let renamings = if is_last { Vec::new() } else { self.renamings.clone() };
        let images = Vec::from_iter(
            renamings.iter().map(|renaming| self.replay(path.iter().map(|action| rename(*action, renaming)))),
        );
        let mut actions = world.actions(&self.rules);
        actions.retain(|action| self.bounds.topic.includes(*action));
        for action in self.without_symmetric(path, actions) {
            let mut next = world.clone();
            let mut violations = next.perform(&mut self.rules, action);
            self.outcome.transitions += 1;
            let ends_path = violations.into_iter().any(Violation::ends_path);
            let next_path = || [path, &[action]].concat();
            if self.visited.insert(fingerprint(&next)) {
                self.outcome.states[path.len() + 1] += 1;
                violations.extend(self.way_out.check(&mut self.rules, &next));
                for (image, renaming) in images.iter().zip(&renamings) {
                    let mut image = image.clone();
                    image.perform(&mut self.rules, rename(action, renaming));
                    self.visited.insert(fingerprint(&image));
                }
                if !is_last && !ends_path {
                    next_frontier.push(next_path());
                }
            }
            for violation in violations {
                if !self.outcome.counterexamples.contains_key(&violation) {
                    let counterexample = self.explain(violation, &next_path());
                    self.outcome.counterexamples.insert(violation, counterexample);
                }
            }
        }
    }

    /// Keeps one of the `actions` that differ only in machines which `path` has treated alike.
    fn without_symmetric(&self, path: &[Action], actions: Vec<Action>) -> Vec<Action> {
        let keeps_path = |renaming: &&Renaming| path.iter().all(|action| rename(*action, renaming) == *action);
        let symmetries = Vec::from_iter(self.renamings.iter().filter(keeps_path));
        let mut kept = Vec::new();
        for action in actions {
            if !symmetries.iter().any(|renaming| kept.contains(&rename(action, renaming))) {
                kept.push(action);
            }
        }
        kept
    }

    fn explain(&mut self, violation: Violation, path: &[Action]) -> Counterexample {
        let mut world = self.initial.clone();
        let perform = |action: &Action| {
            world.perform(&mut self.rules, *action);
            (*action, world.describe())
        };
        let steps = path.iter().map(perform).collect();
        let diagnosis = if violation.guarantee() == 5 { describe_advice(&mut self.rules, &world) } else { Vec::new() };
        Counterexample { steps, diagnosis }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Bounds { topic, members, spares, depth } = self.bounds;
        let states: usize = self.states.iter().sum();
        writeln!(f, "topic: {}, members: {members}, spare machines: {spares}, depth: {depth}", topic.name())?;
        writeln!(f, "states: {states} (by depth: {:?}), transitions: {}", self.states, self.transitions)?;
        for (violation, Counterexample { steps, diagnosis }) in &self.counterexamples {
            writeln!(f, "\nguarantee {}, {violation:?}: {}", violation.guarantee(), violation.description())?;
            for (number, (action, state)) in (1..).zip(steps) {
                writeln!(f, "  {number}. {:<52} {state}", action.to_string())?;
            }
            for problem in diagnosis {
                writeln!(f, "  ios doctor reports {problem}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symmetry_saves_states_and_hides_no_violation() {
        let bounds = Bounds { topic: Topic::Takeovers, members: 3, spares: 0, depth: 5 };
        let reduced = search(bounds);
        let full = search_with(bounds, Vec::new());
        let lengths = |outcome: &Outcome| {
            Vec::from_iter(outcome.counterexamples.iter().map(|(kind, example)| (*kind, example.steps.len())))
        };
        assert!(!full.counterexamples.is_empty(), "the comparison needs violations, so search deeper");
        assert_eq!(lengths(&reduced), lengths(&full));
        // Three machines have six orders, but many states are symmetric themselves.
        assert!(4 * reduced.states[4] < full.states[4], "{:?} against {:?}", reduced.states, full.states);
    }
}
