//! The searches that CI and the nightly tier run, and the violations that they are known to find.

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
    Bounds { topic: Topic::Everything, members: 2, spares: 0, depth: 5 },
    Bounds { topic: Topic::Everything, members: 3, spares: 1, depth: 3 },
    Bounds { topic: Topic::Takeovers, members: 3, spares: 0, depth: 6 },
    Bounds { topic: Topic::Takeovers, members: 5, spares: 0, depth: 3 },
    Bounds { topic: Topic::Restores, members: 3, spares: 0, depth: 4 },
    Bounds { topic: Topic::Copies, members: 3, spares: 1, depth: 4 },
];

/// Each search of CI is contained in one of these.
const NIGHTLY_SEARCHES: &[Bounds] = &[
    Bounds { topic: Topic::Everything, members: 2, spares: 0, depth: 5 },
    Bounds { topic: Topic::Everything, members: 3, spares: 1, depth: 4 },
    Bounds { topic: Topic::Takeovers, members: 2, spares: 1, depth: 8 },
    Bounds { topic: Topic::Takeovers, members: 3, spares: 1, depth: 7 },
    Bounds { topic: Topic::Takeovers, members: 5, spares: 0, depth: 5 },
    Bounds { topic: Topic::Restores, members: 3, spares: 0, depth: 6 },
    Bounds { topic: Topic::Copies, members: 3, spares: 1, depth: 5 },
];

/// `docs/testing/recovery-search.md` explains each entry of both lists.
const KNOWN_IN_CI: &[Violation] = &[
    Violation::RestoredClusterServesToo,
    Violation::RemovedSurvivorServesToo,
    Violation::ClusterElsewhereServesToo,
    Violation::BothResumedServe,
    Violation::ReportIsIgnored,
    Violation::CopiesBothServe,
    Violation::TakeoverClaimsEveryWrite,
    Violation::KnownLossIsNotAccepted,
    Violation::OldCopyClaimsEveryWrite,
    Violation::OldCopyRepeatsRevisions,
    Violation::RevisionsFallBelowKnownCluster,
    Violation::RevisionsFallBelowUnseenCluster,
    Violation::StoppedByOverruledCluster,
    Violation::StoppedByRemovedMember,
    Violation::StoppedByRivalWithoutQuorum,
    Violation::TakeoverBesideOwnLeader,
    Violation::TakeoverBesideRestoredLeader,
    Violation::TakeoverBesideOverruledLeader,
    Violation::TakeoverBesideRelatedLeader,
    Violation::LeftoverFlagActs,
    Violation::LeftoverFlagActsOnOtherDirectory,
    Violation::NoWayOutOfSplit,
    Violation::NoWayOutOfSplitWithoutContact,
];

const KNOWN_ONLY_AT_NIGHT: &[Violation] = &[
    Violation::OverruledClusterServesToo,
    Violation::RevisionsFallBelowOverruledCluster,
    Violation::StoppedByDescendantOfOverruled,
    Violation::NoWayOutOfOutage,
];

impl Tier {
    /// Runs the searches, and passes each outcome to `report`. Returns a sentence for each kind of violation that was
    /// found but is not listed, or is listed but was not found.
    pub fn run(self, mut report: impl FnMut(&Outcome)) -> Vec<String> {
        let (searches, further) = match self {
            Self::Ci => (CI_SEARCHES, &[][..]),
            Self::Nightly => (NIGHTLY_SEARCHES, KNOWN_ONLY_AT_NIGHT),
        };
        let mut found = BTreeSet::new();
        for bounds in searches {
            let outcome = search(*bounds);
            found.extend(outcome.counterexamples.keys());
            report(&outcome);
        }
        surprises(&found, &KNOWN_IN_CI.iter().chain(further).copied().collect())
    }
}

fn surprises(found: &BTreeSet<Violation>, known: &BTreeSet<Violation>) -> Vec<String> {
    let new = found.difference(known).map(|kind| format!("{kind:?} is a new violation: see its counterexample"));
    let gone = known.difference(found).map(|kind| format!("{kind:?} no longer occurs: remove it from the known ones"));
    new.chain(gone).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_finds_exactly_the_known_violations() {
        let surprises = Tier::Ci.run(|outcome| println!("{outcome}"));
        assert!(surprises.is_empty(), "{}", surprises.join("\n"));
    }

    #[test]
    fn a_new_violation_and_a_repaired_one_are_both_reported() {
        let found = [Violation::TwoWriters, Violation::NeverSettles].into();
        let known = [Violation::NeverSettles, Violation::NoWayOutOfSplit].into();
        let expected = [
            "TwoWriters is a new violation: see its counterexample",
            "NoWayOutOfSplit no longer occurs: remove it from the known ones",
        ];
        assert_eq!(surprises(&found, &known), expected);
    }

    #[test]
    fn the_documentation_lists_exactly_the_known_violations() {
        let page = include_str!("../../../docs/testing/recovery-search.md");
        for kind in Violation::ALL {
            let is_known = KNOWN_IN_CI.contains(kind) || KNOWN_ONLY_AT_NIGHT.contains(kind);
            assert_eq!(page.contains(&format!("`{kind:?}`")), is_known, "{kind:?}");
        }
    }
}
