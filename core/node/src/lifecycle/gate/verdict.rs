//! What a handshake of another process means for this member. [`Gate::decide`] has no side effects, and
//! [`Gate::apply`] performs its result.
//!
//! # Evidence of a takeover
//! A member yields to another cluster after a takeover only if all of this is true:
//! - The member has dialed the connection itself, and with TLS the certificate is valid for the dialed host. So the
//!   other process really runs at that address.
//! - The address is that of a member of this cluster, of a learner that has joined it, or of a member of a cluster that
//!   this one has taken over. So a rehearsal on a copy at other addresses stops nobody.
//! - No operator has decided against the other cluster.

use super::{Gate, UNLINKED_PEERS_MAX, UnlinkedPeer, addresses_of_learner};
use crate::{
    configuration::address::Addresses,
    ids::{ClusterId, Revision},
    lifecycle::{NodeState, metadata::push_bounded},
    message::{Abandonment, AbandonmentStage, Ancestry, Handshake, MemberState, Quarantine, Relation},
    service::origin::first_restored_number,
    time::unix_time::UnixTime,
};
use alloc::boxed::Box;

/// A handshake, with what the driver knows about its connection.
#[derive(Clone, Copy)]
pub struct Contact<'a> {
    pub other: &'a Handshake,
    /// The address, if this member has dialed.
    pub dialed: Option<&'a str>,
    /// Whether the other end has a certificate for the host of an address. Without TLS it always does.
    pub certifies: &'a dyn Fn(&str) -> bool,
}

impl Contact<'_> {
    /// The dialed address, if the other process has proved that it runs there.
    fn verified_address(&self) -> Option<&str> {
        self.dialed.filter(|address| (self.certifies)(address))
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Verdict {
    /// Whether the connection may become a link.
    pub may_link: bool,
    /// The quarantine that this member enters.
    pub quarantine: Option<Quarantine>,
    /// How the other process is related to this cluster, if operators should be told about it.
    relation: Option<Relation>,
    /// Whether the other process is a quarantined member of this cluster.
    is_quarantined_member: bool,
    /// Whether the other process is a member of this cluster, and has proved that it runs on a member's host. It is
    /// then trusted to say what the cluster knows about takeovers.
    is_trusted_member: bool,
    /// Whether the revision that this cluster must exceed after abandoning the takeover has to be raised.
    is_successor_above_floor: bool,
}

/// The evidence that a successor is the one that its operators use. Of two successors, only one with stronger evidence
/// keeps serving. Time cannot decide, because a stale machine may take over months later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum EvidenceOfUse {
    None,
    /// It has taken over a successor that had added a voter, and its rival has not taken over that successor.
    AncestorAddedVoter,
    AddedVoter,
}

impl EvidenceOfUse {
    fn of(cluster: ClusterId, extended_successor: Option<ClusterId>, rival: &Ancestry) -> Self {
        match extended_successor {
            Some(extended) if extended == cluster => Self::AddedVoter,
            Some(_) if !rival.descends_from(extended_successor) => Self::AncestorAddedVoter,
            _ => Self::None,
        }
    }
}

/// A revision above all that the cluster of `other` has issued by `now`. That cluster may not have told its revision
/// yet, but the revision cannot be ahead of the clock.
pub(super) fn revision_above(other: &Handshake, node: &impl NodeState, now: UnixTime) -> Revision {
    let highest_known = other.revision.max(node.status().revision).min(Abandonment::FLOOR_MAX);
    Revision(first_restored_number(highest_known.0, now.as_nanos()))
}

impl Gate {
    pub fn decide(&self, node: &impl NodeState, now: UnixTime, contact: Contact<'_>) -> Verdict {
        let other = contact.other;
        if !other.is_valid() {
            return Verdict::default();
        }
        let cluster = node.status().cluster;
        let relation = self.relation_to(node, other);
        let is_quarantined = node.quarantine().is_some() || self.metadata.quarantine.is_some();
        let quarantine = if is_quarantined { None } else { self.reason_to_yield(node, now, contact) };

        let wants_link = !other.is_starting()
            && matches!(other.state, MemberState::Bootstrapping | MemberState::Voter | MemberState::Learner);
        // No member dials a learner for a link. If an empty disk held the link for a voter's id, the learner and that
        // voter would never meet.
        let can_use_link = other.cluster.is_some() || node.votes();
        let address = contact.dialed.unwrap_or(other.address());
        let is_at_member_address = (contact.certifies)(address) && self.is_member_address(node, address);
        Verdict {
            may_link: relation.is_none() && wants_link && can_use_link && !is_quarantined && quarantine.is_none(),
            quarantine,
            relation: relation.filter(|relation| self.is_worth_reporting(node, *relation, contact)),
            is_quarantined_member: relation.is_none()
                && other.state == MemberState::Quarantined
                && is_at_member_address,
            is_trusted_member: cluster.is_some() && cluster == other.cluster && is_at_member_address,
            is_successor_above_floor: self.is_successor_above_floor(node, contact),
        }
    }

    /// Whether the cluster that has put this member in quarantine has passed the revision that was recorded for it.
    /// That happens if the first contact preceded its start entry, and that entry has used another clock.
    fn is_successor_above_floor(&self, node: &impl NodeState, contact: Contact<'_>) -> bool {
        let Some(Quarantine::TakenOver(successor)) = &self.metadata.quarantine else { return false };
        successor.cluster == contact.other.cluster
            && contact.other.revision > self.metadata.other_cluster_revision
            && self.is_at_known_address(node, contact)
    }

    /// Whether the other process has proved that it is at the address of a present or former member.
    fn is_at_known_address(&self, node: &impl NodeState, contact: Contact<'_>) -> bool {
        let is_known = |address| self.is_member_address(node, address) || self.is_former_address(address);
        contact.verified_address().is_some_and(is_known)
    }

    pub fn apply(&mut self, node: &impl NodeState, now: UnixTime, contact: Contact<'_>, verdict: &Verdict) {
        let other = contact.other;
        self.unlinked_peers.retain(|known| known.handshake.address() != other.address());
        if verdict.relation.is_some() || verdict.is_quarantined_member {
            let peer = UnlinkedPeer { seen_at: now, relation: verdict.relation, handshake: other.without_details() };
            push_bounded(&mut self.unlinked_peers, peer, UNLINKED_PEERS_MAX);
        }
        if verdict.is_trusted_member {
            self.learn_from_member(contact);
        }
        if let Some(quarantine) = &verdict.quarantine {
            self.metadata.quarantine = Some(quarantine.clone());
        }
        if verdict.quarantine.is_some() || verdict.is_successor_above_floor {
            self.metadata.other_cluster_revision = revision_above(other, node, now);
        }
    }

    /// `None` if the other process may belong to this cluster.
    fn relation_to(&self, node: &impl NodeState, other: &Handshake) -> Option<Relation> {
        let cluster = node.status().cluster;
        let own = &self.metadata.ancestry;
        // Restored members recognize each other by the hash of their backup. As in etcd, their tokens may differ.
        let is_restoring = !self.metadata.restored_members.is_empty() && !node.is_bootstrap_complete();
        // A cluster that has begun without this disk is another cluster, even if this member has none yet.
        let has_begun_without_this_disk = cluster.is_none()
            && other.expected.as_ref().is_some_and(|(_, _, expected)| self.is_other_name(node, expected));
        if cluster.is_some() && cluster == other.cluster {
            None
        } else if own.descends_from(other.cluster) {
            Some(Relation::Ancestor)
        } else if other.ancestry.descends_from(cluster) || own.shares_ancestor_with(&other.ancestry) {
            Some(Relation::Rival)
        } else if own.has_other_token_than(&other.ancestry) && !is_restoring {
            Some(Relation::OtherToken)
        } else if cluster.is_some() && other.cluster.is_some() || has_begun_without_this_disk {
            Some(Relation::Unrelated)
        } else {
            None
        }
    }

    /// Whether `expected` has a name, and it is not that of this member.
    fn is_other_name(&self, node: &impl NodeState, expected: &Addresses) -> bool {
        let own_name = self.metadata.addresses.get(&node.id()).and_then(|own| own.name.as_ref());
        own_name.is_some() && expected.name.is_some() && expected.name.as_ref() != own_name
    }

    /// Former addresses are probed for ever, and may be reused by an unrelated cluster. Neither side is misconfigured
    /// then, so neither reports the other.
    fn is_worth_reporting(&self, node: &impl NodeState, relation: Relation, contact: Contact<'_>) -> bool {
        if matches!(relation, Relation::Ancestor | Relation::Rival) {
            return true;
        }
        match contact.dialed {
            Some(address) => {
                let members = node.addresses();
                let mut expected = members.values().chain(self.metadata.former_members.values());
                let is_former_peer = self.metadata.former_peers.iter().any(|peer| peer.address == address);
                !is_former_peer || expected.any(|addresses| addresses.has_peer_address(address))
            }
            None => contact.other.expected.is_some() || contact.other.ancestry.ancestors.is_empty(),
        }
    }

    fn reason_to_yield(&self, node: &impl NodeState, now: UnixTime, contact: Contact<'_>) -> Option<Quarantine> {
        let other = contact.other;
        if self.is_at_known_address(node, contact) && self.is_replaced_by(node, other) {
            Some(Quarantine::TakenOver(Box::new(other.without_details())))
        } else if (contact.certifies)(other.address())
            && self.metadata.conflicts_with_existing_cluster(other, node.identity(), now)
        {
            Some(Quarantine::ClusterConflict(Box::new(other.without_details())))
        } else {
            None
        }
    }

    /// Whether a voter, a reader, or a learner that has joined has this peer address.
    fn is_member_address(&self, node: &impl NodeState, address: &str) -> bool {
        let members = node.addresses();
        // A learner that is catching up has an old list of members, but has stored the current one when it joined.
        let mut members = members.values().chain(self.metadata.addresses.values());
        let mut learners =
            self.metadata.learners.iter().flat_map(|(id, learner)| addresses_of_learner(node, *id, learner));
        members.any(|member| member.has_peer_address(address)) || learners.any(|learner| learner.address == address)
    }

    /// Whether a member of a cluster that this one has taken over had this peer address.
    fn is_former_address(&self, address: &str) -> bool {
        self.metadata.former_members.values().any(|member| member.has_peer_address(address))
            || self.metadata.former_peers.iter().any(|peer| peer.address == address)
    }

    /// Whether this cluster must stop serving because of the cluster of `other`.
    fn is_replaced_by(&self, node: &impl NodeState, other: &Handshake) -> bool {
        let (Some(cluster), Some(other_cluster)) = (node.status().cluster, other.cluster) else { return false };
        if cluster == other_cluster || self.metadata.is_dismissed(other_cluster) {
            return false;
        }
        let details = other.details.as_deref().cloned().unwrap_or_default();
        let is_abandoned =
            |known: &Abandonment| known.cluster == cluster && known.stage == AbandonmentStage::RevisionRaised;
        if other.ancestry.descends_from(Some(cluster)) || details.abandonments.iter().any(is_abandoned) {
            return true;
        }
        let own = &self.metadata.ancestry;
        let is_rival = own.shares_ancestor_with(&other.ancestry) && !own.descends_from(other.cluster);
        let own_evidence = EvidenceOfUse::of(cluster, self.extended_successor(node), &other.ancestry);
        let other_evidence = EvidenceOfUse::of(other_cluster, details.extended_successor, own);
        // A learner leaves the decision to the voters. It may be the very voter that the operator is adding, and it
        // cannot acknowledge a write without them.
        is_rival && node.votes() && own_evidence <= other_evidence
    }

    /// Copies what another member of this cluster knows about takeovers.
    fn learn_from_member(&mut self, contact: Contact<'_>) {
        let other = contact.other;
        let metadata = &mut self.metadata;
        if contact.dialed.is_some() && metadata.ancestry == Ancestry::default() {
            metadata.ancestry = other.ancestry.clone();
        }
        let Some(details) = &other.details else { return };
        if metadata.extended_successor.is_none() || details.extended_successor == other.cluster {
            metadata.extended_successor = details.extended_successor;
        }
        if metadata.former_peers.is_empty() {
            metadata.former_peers.clone_from(&details.former_peers);
        }
        for abandonment in &details.abandonments {
            // Until a quorum has raised the revision, the decision binds only the members that the operator has
            // resumed. So resuming one member does not lift the quarantine of the others.
            let stage = match abandonment.stage {
                AbandonmentStage::RevisionRaised => AbandonmentStage::RevisionRaised,
                _ => AbandonmentStage::OtherMemberResumed,
            };
            metadata.record_abandonment(Abandonment { stage, ..*abandonment });
        }
        if let Some(Quarantine::TakenOver(cause)) = &metadata.quarantine
            && cause.cluster.is_some_and(|cluster| metadata.is_dismissed(cluster))
        {
            // The check for a conflict with an older cluster reads only this field.
            metadata.dismissed = cause.cluster;
            metadata.quarantine = None;
        }
    }
}
