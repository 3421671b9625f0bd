//! Records the decisions of operators, and compares the claims that follow from them.
//!
//! A *family* is a cluster together with everything that replaces it. Of two clusters of one family, the one with the
//! higher [`Precedence`] may serve. Both compute the same two values from the same handshakes, so they agree on that.

use super::metadata::push_bounded;
use crate::{
    ids::{ClusterId, DataDirectoryId, Revision},
    message::{Ancestry, Decisions, EvidenceOfUse, Handshake, Overruling, Precedence, RemovedDisk, Stage},
};

/// A cluster's place in its family.
#[derive(Clone, Copy)]
pub(super) struct Descent<'a> {
    pub cluster: Option<ClusterId>,
    pub ancestry: &'a Ancestry,
}

impl<'a> Descent<'a> {
    pub(super) fn of(handshake: &'a Handshake) -> Self {
        Self { cluster: handshake.cluster, ancestry: &handshake.ancestry }
    }

    /// Whether this is another cluster of the family of `other`.
    pub(super) fn is_relative_of(self, other: Descent<'_>) -> bool {
        let is_same = self.cluster.is_some() && self.cluster == other.cluster;
        let shares_history = self.ancestry.descends_from(other.cluster)
            || other.ancestry.descends_from(self.cluster)
            || self.ancestry.shares_ancestor_with(other.ancestry);
        shares_history && !is_same
    }
}

/// Everything on which a cluster's precedence depends.
#[derive(Clone, Copy)]
pub(super) struct Claim<'a> {
    pub descent: Descent<'a>,
    pub decisions: &'a Decisions,
    pub extended_successor: Option<ClusterId>,
}

impl Claim<'_> {
    /// The precedence over `other`. Only overrulings that have reached `stage` count.
    pub(super) fn against(self, other: Descent<'_>, stage: Stage) -> Precedence {
        let Descent { cluster, ancestry } = self.descent;
        // An overruling extends to the successors of its cluster. If it is against an ancestor of this cluster, that
        // must not include this cluster's own successors.
        let applies = |overruling: &&Overruling| {
            let overruled = Some(overruling.cluster);
            let is_own_successor = ancestry.descends_from(overruled) && other.ancestry.descends_from(cluster);
            overruled == other.cluster || other.ancestry.descends_from(overruled) && !is_own_successor
        };
        let overrulings = self.decisions.overrulings.iter().filter(|known| known.stage >= stage).filter(applies);
        let mut takeovers = other.ancestry.ancestors.iter().filter(|takeover| !ancestry.ancestors.contains(takeover));
        Precedence {
            round: overrulings.map(|overruling| overruling.round).max().unwrap_or(0),
            has_removed_survivor: takeovers.any(|(_, survivor)| self.decisions.has_removed(*survivor)),
            is_descendant: ancestry.descends_from(other.cluster),
            evidence: match self.extended_successor {
                None => EvidenceOfUse::None,
                extended if extended == cluster => EvidenceOfUse::HasHadSeveralVoters,
                extended if other.ancestry.descends_from(extended) => EvidenceOfUse::None,
                Some(_) => EvidenceOfUse::AncestorHadSeveralVoters,
            },
        }
    }
}

/// The precedence of the cluster of `sender` over `other`. An overruling stops others only once a quorum has accepted
/// it.
pub(super) fn precedence_of(sender: &Handshake, other: Descent<'_>) -> Precedence {
    let extended_successor = sender.details.as_ref().and_then(|details| details.extended_successor);
    let claim = Claim { descent: Descent::of(sender), decisions: &sender.decisions(), extended_successor };
    claim.against(other, Stage::Accepted)
}

impl Decisions {
    /// Adds an overruling, or advances its stage.
    pub(super) fn overrule(&mut self, overruling: Overruling) {
        let covers = |first: &Overruling, second: &Overruling| {
            first.cluster == second.cluster && first.round >= second.round && first.stage >= second.stage
        };
        if !self.overrulings.iter().any(|known| covers(known, &overruling)) {
            self.overrulings.retain(|known| !covers(&overruling, known));
            push_bounded(&mut self.overrulings, overruling, Self::OVERRULINGS_MAX);
        }
    }

    /// Whether there is an overruling that no quorum has accepted yet.
    pub fn has_pending_overruling(&self) -> bool {
        self.overrulings.iter().any(|known| known.stage != Stage::Accepted)
    }

    pub(super) fn accept_overrulings(&mut self) {
        for overruling in self.overrulings.clone() {
            self.overrule(Overruling { stage: Stage::Accepted, ..overruling });
        }
    }

    pub(super) fn raise_floor(&mut self, floor: Revision) {
        self.revision_floor = self.revision_floor.max(floor.min(Self::FLOOR_MAX));
    }

    pub(super) fn has_removed(&self, disk: DataDirectoryId) -> bool {
        self.removed_disks.iter().any(|removed| removed.disk == disk)
    }

    pub(super) fn record_removal(&mut self, removed: RemovedDisk) {
        if !self.has_removed(removed.disk) {
            push_bounded(&mut self.removed_disks, removed, Self::REMOVED_DISKS_MAX);
        }
    }

    /// Adds what another member of the same cluster knows.
    pub(super) fn merge(&mut self, other: &Self) {
        for overruling in &other.overrulings {
            // Until a quorum has accepted it, a decision binds only the members that the operator has resumed.
            // Otherwise one resumed member could stop a successor that is in use.
            let stage = if overruling.stage == Stage::Accepted { Stage::Accepted } else { Stage::Heard };
            self.overrule(Overruling { stage, ..*overruling });
        }
        for removed in &other.removed_disks {
            // The other member's removals may be older than all that a full list has.
            if self.removed_disks.len() < Self::REMOVED_DISKS_MAX {
                self.record_removal(removed.clone());
            }
        }
        self.raise_floor(other.revision_floor);
    }

    /// The decisions with which a takeover on this member begins.
    pub(super) fn inherited(mut self) -> Self {
        self.overrulings.retain(|known| known.stage >= Stage::Resumed);
        self
    }
}
