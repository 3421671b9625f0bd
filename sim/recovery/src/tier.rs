//! The searches that CI and the nightly tier run, and the limits that they are expected to find.

use crate::{
    action::Topic,
    search::{Bounds, Outcome, search},
    violation::Violation,
};
use std::collections::BTreeSet;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tier {
    Ci,
    Nightly,
}

const CI_SEARCHES: &[Bounds] = &[
    Bounds { topic: Topic::Everything, members: 1, spares: 1, depth: 4 },
    Bounds { topic: Topic::Everything, members: 2, spares: 0, depth: 5 },
    Bounds { topic: Topic::Everything, members: 3, spares: 1, depth: 3 },
    Bounds { topic: Topic::Takeovers, members: 3, spares: 0, depth: 6 },
    Bounds { topic: Topic::Takeovers, members: 5, spares: 0, depth: 3 },
    Bounds { topic: Topic::Restores, members: 3, spares: 0, depth: 4 },
    Bounds { topic: Topic::Copies, members: 3, spares: 1, depth: 4 },
];

/// Each search of CI is contained in one of these.
const NIGHTLY_SEARCHES: &[Bounds] = &[
    Bounds { topic: Topic::Everything, members: 1, spares: 1, depth: 4 },
    Bounds { topic: Topic::Everything, members: 2, spares: 0, depth: 5 },
    Bounds { topic: Topic::Everything, members: 3, spares: 1, depth: 4 },
    Bounds { topic: Topic::Takeovers, members: 2, spares: 1, depth: 8 },
    Bounds { topic: Topic::Takeovers, members: 3, spares: 1, depth: 7 },
    Bounds { topic: Topic::Takeovers, members: 5, spares: 0, depth: 5 },
    Bounds { topic: Topic::Abandonments, members: 3, spares: 1, depth: 9 },
    Bounds { topic: Topic::Restores, members: 3, spares: 0, depth: 6 },
    Bounds { topic: Topic::Copies, members: 3, spares: 1, depth: 5 },
];

/// The cases in which no member has the evidence that a stronger guarantee would need. They are searched for like
/// violations, so that the counterexamples in `docs/testing/recovery-search.md` stay true.
const LIMITS: &[Violation] = &[
    Violation::CopiesBothServe,
    Violation::TakeoverMissesUnseenSuccessor,
    Violation::TakeoverMissesUnseenCopy,
    Violation::RevisionsFallBelowUnseenCopy,
    Violation::RevisionsFallBelowUnseenCluster,
    Violation::LeftoverFlagActsOnOtherDirectory,
];

impl Tier {
    /// Runs the searches, and passes each outcome to `report`. Returns a sentence for each kind of violation that was
    /// found but is no limit, and for each limit that was not found.
    pub fn run(self, mut report: impl FnMut(&Outcome)) -> Vec<String> {
        let searches = match self {
            Self::Ci => CI_SEARCHES,
            Self::Nightly => NIGHTLY_SEARCHES,
        };
        let mut found = BTreeSet::new();
        for bounds in searches {
            let outcome = search(*bounds);
            found.extend(outcome.counterexamples.keys());
            report(&outcome);
        }
        surprises(&found, &LIMITS.iter().copied().collect())
    }
}

fn surprises(found: &BTreeSet<Violation>, limits: &BTreeSet<Violation>) -> Vec<String> {
    let new = found.difference(limits).map(|kind| format!("{kind:?} is a new violation: see its counterexample"));
    let gone = limits.difference(found).map(|kind| format!("{kind:?} no longer occurs: remove it from the limits"));
    new.chain(gone).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_finds_only_the_limits() {
        let surprises = Tier::Ci.run(|outcome| println!("{outcome}"));
        assert!(surprises.is_empty(), "{}", surprises.join("\n"));
    }

    #[test]
    fn a_new_violation_and_a_repaired_one_are_both_reported() {
        let found = [Violation::TwoWriters, Violation::NeverSettles].into();
        let known = [Violation::NeverSettles, Violation::NoWayOutOfSplit].into();
        let expected = [
            "TwoWriters is a new violation: see its counterexample",
            "NoWayOutOfSplit no longer occurs: remove it from the limits",
        ];
        assert_eq!(surprises(&found, &known), expected);
    }

    #[test]
    fn the_documentation_lists_exactly_the_limits() {
        let page = include_str!("../../../docs/testing/recovery-search.md");
        for kind in Violation::ALL {
            assert_eq!(page.contains(&format!("`{kind:?}`")), LIMITS.contains(kind), "{kind:?}");
        }
    }
}
