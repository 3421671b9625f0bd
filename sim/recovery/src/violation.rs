//! The kinds of violation.

macro_rules! violations {
    ($($guarantee:literal $name:ident $description:literal,)+) => {
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum Violation {
            $(#[doc = $description] $name,)+
        }

        impl Violation {
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// The number of the guarantee that is violated.
            pub fn guarantee(self) -> u8 {
                match self {
                    $(Self::$name => $guarantee,)+
                }
            }

            pub fn description(self) -> &'static str {
                match self {
                    $(Self::$name => $description,)+
                }
            }
        }
    };
}

violations! {
    1 RestoredClusterServesToo "A restored cluster and another one of its family both serve.",
    1 RemovedSurvivorServesToo "A successor and a cluster that has removed its survivor both serve.",
    1 ClusterElsewhereServesToo "Two clusters both serve, and only one of them dials the other.",
    1 BothResumedServe "Two clusters that have overruled each other both serve.",
    1 OverruledClusterServesToo "A cluster and one that it has overruled both serve.",
    1 ReportIsIgnored "A cluster serves although its own member reports another one that serves.",
    1 CopiesBothServe "Two quorums of one cluster both serve, with copies of its directories.",
    1 TwoWriters "Two clusters both serve, in none of the circumstances above.",
    1 NeverSettles "The members keep changing their state without any action.",
    2 TakeoverMissesUnseenSuccessor "A takeover needs no acceptance, but lacks the writes of an unseen successor.",
    2 KnownLossIsNotAccepted "A takeover hides that it lacks the writes of a successor that it knows.",
    2 OldCopyClaimsEveryWrite "A takeover on an old copy hides that it lacks writes of its own cluster.",
    2 TakeoverMissesUnseenCopy "A takeover needs no acceptance, but lacks the writes of copies that have resumed.",
    3 RevisionsFallBelowUnseenCopy "Members serve below the revisions of copies that have resumed without them.",
    3 OldCopyRepeatsRevisions "Old copies of directories issue revisions that their cluster has issued before.",
    3 RevisionsFallBelowKnownCluster "A cluster serves below the revisions of one with which it is in contact.",
    3 RevisionsFallBelowOverruledCluster "A cluster serves below the revisions of one that it has overruled.",
    3 RevisionsFallBelowUnseenCluster "A cluster serves below the revisions of one that it cannot reach.",
    4 StoppedByOverruledCluster "A quorum is stopped by a cluster that it has overruled.",
    4 StoppedByDescendantOfOverruled "A quorum is stopped by a successor of a cluster that it has overruled.",
    4 StoppedByRemovedMember "A quorum is stopped by the takeover of a member that it has removed.",
    4 StoppedByRivalWithoutQuorum "A quorum is stopped by a leftover member of a competing cluster.",
    4 StoppedByReplacedCluster "A quorum is stopped by a cluster that it has replaced.",
    4 StoppedByOtherFamily "A quorum is stopped by a cluster of another family.",
    4 TakeoverBesideOwnLeader "A takeover succeeds although its own cluster responds with a leader.",
    4 TakeoverBesideRestoredLeader "A takeover succeeds although a restored cluster responds with a leader.",
    4 TakeoverBesideOverruledLeader "A takeover succeeds although an overruled cluster responds with a leader.",
    4 TakeoverBesideRelatedLeader "A takeover succeeds although another cluster of the family responds with a leader.",
    4 RestoreBesideLeader "A restored cluster begins although a cluster of its family responds with a leader.",
    4 LeftoverFlagActs "A leftover --force-new-cluster takes effect, although an earlier start had it too.",
    4 LeftoverFlagActsOnOtherDirectory "A leftover --force-new-cluster takes effect on a directory that was put back.",
    5 NoWayOutOfOutage "No cluster serves, and the advice does not change that.",
    5 NoWayOutOfSplit "Clusters that are in contact serve, and the advice does not change that.",
    5 NoWayOutOfSplitWithoutContact "Clusters that never dial each other serve, and the advice does not change that.",
}

impl Violation {
    /// Whether the state itself is wrong, so that whatever follows it would only be a consequence.
    pub fn ends_path(self) -> bool {
        use Violation::*;
        self.guarantee() == 1
            || matches!(
                self,
                StoppedByOverruledCluster
                    | StoppedByDescendantOfOverruled
                    | StoppedByRemovedMember
                    | StoppedByRivalWithoutQuorum
                    | StoppedByReplacedCluster
                    | StoppedByOtherFamily
            )
    }
}

/// A set of violations.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Violations(u64);

impl Violations {
    pub fn insert(&mut self, violation: Violation) {
        self.0 |= 1 << violation as u8;
    }

    pub fn contains(self, violation: Violation) -> bool {
        self.0 >> violation as u8 & 1 == 1
    }
}

impl Extend<Violation> for Violations {
    fn extend<I: IntoIterator<Item = Violation>>(&mut self, violations: I) {
        violations.into_iter().for_each(|violation| self.insert(violation));
    }
}

impl IntoIterator for Violations {
    type Item = Violation;
    type IntoIter = std::vec::IntoIter<Violation>;

    fn into_iter(self) -> Self::IntoIter {
        Vec::from_iter(Violation::ALL.iter().copied().filter(|violation| self.contains(*violation))).into_iter()
    }
}
