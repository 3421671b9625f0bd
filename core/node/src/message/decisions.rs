//! What operators have decided about the clusters of one family, as members store it and send it in handshakes.
//! [`crate::lifecycle`] has the rules.

use super::tagged::tagged;
use crate::{
    configuration::address::is_address,
    ids::{ClusterId, DataDirectoryId, Revision},
    time::unix_time::UnixTime,
};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The decisions in favor of a cluster, apart from the takeovers and restores in its [`Ancestry`](super::Ancestry).
/// The members of a cluster merge them, and a successor inherits them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Decisions {
    /// Oldest first.
    pub overrulings: Vec<Overruling>,
    /// Oldest first.
    pub removed_disks: Vec<RemovedDisk>,
    /// The cluster accepts no write until its revision is at least this high.
    pub revision_floor: Revision,
}

tagged!(Decisions { 1 overrulings, 2 removed_disks, 3 revision_floor });

impl Decisions {
    pub(crate) const OVERRULINGS_MAX: usize = 8;
    pub(crate) const REMOVED_DISKS_MAX: usize = 16;
    /// The highest valid floor. JSON parsers cannot represent larger integers exactly.
    pub const FLOOR_MAX: Revision = Revision(1 << 53);

    pub(super) fn are_valid(&self) -> bool {
        self.overrulings.len() <= Self::OVERRULINGS_MAX
            && self.removed_disks.len() <= Self::REMOVED_DISKS_MAX
            && self.removed_disks.iter().all(|removed| removed.peer.as_deref().is_none_or(is_address))
            && self.revision_floor <= Self::FLOOR_MAX
    }

    /// The decisions that `abandonments` stand for.
    pub(crate) fn of_abandonments(abandonments: &[Abandonment]) -> Self {
        let overruling = |known: &Abandonment| Overruling { cluster: known.cluster, round: 1, stage: known.stage };
        Self {
            overrulings: abandonments.iter().map(overruling).collect(),
            removed_disks: Vec::new(),
            revision_floor: abandonments.iter().map(|known| known.revision_floor).max().unwrap_or_default(),
        }
    }

    pub(crate) fn to_abandonments(&self) -> Vec<Abandonment> {
        let revision_floor = self.revision_floor;
        let abandonment =
            |known: &Overruling| Abandonment { cluster: known.cluster, revision_floor, stage: known.stage };
        self.overrulings.iter().map(abandonment).collect()
    }
}

/// An operator's decision, made with `ios recover resume`, to give up a cluster and its successors.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Overruling {
    pub cluster: ClusterId,
    /// Above the rounds of all overrulings between the two clusters that the resumed member knew. It starts at 1.
    pub round: u32,
    pub stage: Stage,
}

/// How far an [`Overruling`] has progressed, as one member sees it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Stage {
    /// The operator has resumed another member.
    Heard,
    /// The operator has resumed this member.
    Resumed,
    /// A quorum has served with it. It now binds all members, also those of the overruled cluster.
    Accepted,
}

/// An [`Overruling`] in the form that 1.0.0-rc.4 stores and sends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Abandonment {
    pub cluster: ClusterId,
    pub revision_floor: Revision,
    pub stage: Stage,
}

/// The disk of a member that was removed or replaced. A takeover on it gives no precedence.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemovedDisk {
    pub disk: DataDirectoryId,
    /// The address from which such a takeover may report its revision. `None` once it has.
    pub peer: Option<String>,
}

/// The strength of one cluster's claim against another one of its family. The fields are compared in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Precedence {
    /// The highest round in which it has overruled the other cluster, or 0.
    pub round: u32,
    /// Whether it has removed a member whose takeover leads to the other cluster.
    pub has_removed_survivor: bool,
    /// Whether it has replaced the other cluster, directly or in several steps.
    pub is_descendant: bool,
    pub evidence: EvidenceOfUse,
}

/// The evidence that a successor is the one that its operators use. Time cannot decide that, because a stale machine
/// may take over months later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum EvidenceOfUse {
    #[default]
    None,
    /// It has replaced a successor with several voters, and the other cluster has not replaced that successor.
    AncestorHadSeveralVoters,
    HasHadSeveralVoters,
}

/// The details of a [quarantine for another cluster of the family](super::Quarantine::TakenOver), the *winner*.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Defeat {
    /// `None` if an earlier release has stored the quarantine.
    pub reason: Option<DefeatReason>,
    /// The higher of the two clusters' claims against each other. A member whose claim exceeds it knows of a later
    /// decision, so the defeat does not apply to that member.
    pub bar: Precedence,
    /// A revision above all that the winner had issued.
    pub revision: Revision,
    /// After a tie, the time until which this member tells the winner that its own cluster had a quorum too.
    pub contends_until: Option<UnixTime>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DefeatReason {
    /// The winner has taken this cluster over, or was restored in its place.
    Replaced,
    /// An operator has resumed the winner.
    Overruled,
    /// The winner has removed the member that has taken over.
    SurvivorRemoved,
    /// Operators have decided for each cluster without knowing of the other.
    Tie,
    /// The winner should have stopped, but keeps serving. It cannot reach this cluster, or does not know its addresses.
    KeepsServing,
    /// The winner had a leader when this cluster was restored and about to begin.
    ServedAtRestore,
}
