//! Decides which connections reach the node, and when another cluster puts the node in quarantine.
//!
//! [`Links`](crate::links::Links) exchanges a [`Handshake`] on each connection, and makes it a link only if the
//! [`Verdict`] on that handshake permits it. The rules for a verdict are in [`verdict`] and [`family`].
//!
//! The gate only withholds connections, pauses its node, and delays proposals. So no lost, late or false message can
//! break agreement.

mod family;
mod verdict;

pub use family::{CONTENTION_TIME, STANDOFF_TIME};
pub use verdict::{Contact, Verdict};

use super::{
    JoinedLearner, Metadata, NodeState, Probe,
    metadata::{push_bounded, revision_above},
};
use crate::{
    configuration::{Reservation, address::Addresses, membership::Membership, role::ConfiguredRole},
    ids::{ClusterId, DataDirectoryId, NodeId},
    message::{
        Handshake, LinkRejection, MemberState, PeerAddress, Quarantine, Relation, RemovedDisk, Report, ReportedRole,
    },
    service::origin::floor_for_revision,
    time::{Nanos, unix_time::UnixTime},
};
use alloc::{collections::BTreeMap, string::String, vec, vec::Vec};
use family::{STANDOFF_GAP_MAX, Standoff, has_leader};

const UNLINKED_PEERS_MAX: usize = 8;
/// A peer without a link is reported for this long after its last connection.
const UNLINKED_PEER_MEMORY: Nanos = Nanos::secs(60);
const LEARNERS_MAX: usize = 16;
const REMOVED_MEMBERS_MAX: usize = 8;

#[derive(Clone, Debug)]
pub struct Gate {
    /// After each change, the driver stores it, and passes its revision floor and its quarantine to the node.
    pub metadata: Metadata,
    /// Oldest first, and one for each address.
    unlinked_peers: Vec<UnlinkedPeer>,
    /// The roles and the disks of the members at the last observation.
    members: BTreeMap<NodeId, (ConfiguredRole, DataDirectoryId)>,
    /// For each dialed address at which another cluster of the family serves.
    standoffs: BTreeMap<String, Standoff>,
    /// For a copy: since when the members that its original has added have had a leader too.
    standoff_with_original: Option<Standoff>,
    /// A leader whose link is older than the revision floor.
    uninformed_leader: Option<NodeId>,
    has_heard_from_unknown_successor: bool,
}

/// A process that operators should know about, because it cannot have a link.
#[derive(Clone, Debug)]
struct UnlinkedPeer {
    seen_at: UnixTime,
    /// `None` for a quarantined member of this cluster.
    relation: Option<Relation>,
    handshake: Handshake,
}

/// The metadata has only the first address of a learner. Its reservation may have further ones.
fn addresses_of_learner(node: &impl NodeState, id: NodeId, learner: &JoinedLearner) -> Vec<PeerAddress> {
    match node.membership().reservations.get(&id) {
        Some(Reservation { addresses, .. }) if addresses.peer.as_ref() == Some(&learner.peer.address) => {
            PeerAddress::all_of(addresses)
        }
        _ => vec![learner.peer.clone()],
    }
}

impl Gate {
    pub fn new(metadata: Metadata) -> Self {
        Self {
            metadata,
            unlinked_peers: Vec::new(),
            members: BTreeMap::new(),
            standoffs: BTreeMap::new(),
            standoff_with_original: None,
            uninformed_leader: None,
            has_heard_from_unknown_successor: false,
        }
    }

    /// The first message on a connection that this member has dialed to `peer`.
    pub fn greet_member(&self, node: &impl NodeState, peer: NodeId) -> Handshake {
        self.handshake(node, &|id, _| id == peer).into_greeting()
    }

    /// The first message of a [`Probe`].
    pub fn greet_address(&self, node: &impl NodeState, address: &str) -> Handshake {
        self.handshake(node, &|_, addresses| addresses.has_peer_address(address)).into_greeting()
    }

    /// The response to a caller, whether it is admitted or not.
    pub fn respond(&self, node: &impl NodeState, caller: &Handshake) -> Handshake {
        let own = self.handshake(node, &|_, addresses| addresses.shares_peer_with(&caller.addresses));
        Handshake { details: Some(self.details_for(node, caller)), ..own }
    }

    /// A second handshake, which the dialer sends before its `Hello`. A greeting has no details, so the other end would
    /// otherwise not learn of the revision floor before it counts the dialer's vote.
    pub fn follow_up(&self, node: &impl NodeState, response: &Handshake) -> Option<Handshake> {
        self.metadata.revision_floor().map(|_| self.respond(node, response))
    }

    fn handshake(&self, node: &impl NodeState, is_receiver: &dyn Fn(NodeId, &Addresses) -> bool) -> Handshake {
        let Report { status, forks, .. } = node.report();
        let mut voters = node.membership().voters;
        let own = voters.remove(&status.node).filter(|_| node.votes()).map(|disk| disk.addresses);
        let is_bootstrapped = node.is_bootstrap_complete();
        let voters = voters.into_iter().map(|(id, disk)| (id, disk.nonce, disk.addresses));
        // An empty member must not serve at the address of one that a takeover has left behind either.
        let former =
            self.metadata.former_members.iter().map(|(id, addresses)| (*id, DataDirectoryId(0), addresses.clone()));
        let expected = voters.chain(former).find(|(id, _, addresses)| is_bootstrapped && is_receiver(*id, addresses));
        Handshake {
            node: status.node,
            addresses: own.or_else(|| self.metadata.addresses.get(&status.node).cloned()).unwrap_or_default(),
            cluster: status.cluster,
            ancestry: self.metadata.ancestry.clone(),
            state: match self.metadata.quarantine.as_ref().or(node.quarantine()) {
                Some(Quarantine::TakenOver(_)) => MemberState::TakenOver,
                Some(_) => MemberState::Quarantined,
                None if !node.votes() => MemberState::Learner,
                None if is_bootstrapped => MemberState::Voter,
                None => MemberState::Bootstrapping,
            },
            leader: status.leader.filter(|leader| status.reachable.contains(leader)),
            revision: status.revision,
            last: status.last_index,
            forks: forks.into_iter().collect(),
            expected,
            details: None,
        }
    }

    /// The current value of [`HandshakeDetails::extended_successor`](crate::message::HandshakeDetails).
    fn extended_successor(&self, node: &impl NodeState) -> Option<ClusterId> {
        let is_successor = !self.metadata.ancestry.ancestors.is_empty();
        let has_several_voters = is_successor && node.configuration().spec().voters().len() > 1;
        node.status().cluster.filter(|_| has_several_voters).or(self.metadata.extended_successor)
    }

    /// The addresses to probe, in addition to dialing the members. The result changes with the metadata, and with the
    /// links to learners.
    pub fn probes(&self, node: &impl NodeState) -> Vec<Probe> {
        let members = node.addresses();
        let mut probes: Vec<Probe> = Vec::new();
        if let Some(Quarantine::TakenOver(_)) = self.metadata.quarantine {
            // Find out whether the other members have overruled the winner.
            let others = members.iter().filter(|(id, _)| **id != node.id());
            probes.extend(others.flat_map(|(_, addresses)| PeerAddress::all_of(addresses)).map(Probe::frequent));
        } else if self.metadata.quarantine.is_some() || node.quarantine().is_some() {
            return probes;
        }
        // An absent learner may have taken this cluster over.
        let absent_learners = self.metadata.learners.iter().filter(|(id, _)| !node.is_linked(**id));
        let learners = absent_learners.flat_map(|(id, learner)| {
            let probe = if learner.is_reserved { Probe::frequent } else { Probe::occasional };
            addresses_of_learner(node, *id, learner).into_iter().map(probe)
        });
        // The old cluster, or another successor of it, may run at the addresses that a takeover has left behind.
        let left_behind = self.metadata.former_members.values().flat_map(PeerAddress::all_of).map(Probe::frequent);
        // A response has no effect until this member has a cluster id, and the next occasional probe would come late.
        let has_cluster_id = node.status().cluster.is_some();
        let former_peers = self.metadata.former_peers.iter().filter(|_| has_cluster_id).cloned().map(Probe::occasional);

        let own = self.metadata.addresses.get(&node.id());
        for mut probe in learners.chain(left_behind).chain(former_peers) {
            let address = &probe.peer.address;
            probe.is_frequent |= self.does_relative_serve_at(address);
            let is_member = members.values().chain(own).any(|member| member.has_peer_address(address));
            if !is_member && probes.iter().all(|known| known.peer.address != *address) {
                probes.push(probe);
            }
        }
        probes
    }

    fn does_relative_serve_at(&self, address: &str) -> bool {
        let serves_there = |peer: &UnlinkedPeer| {
            matches!(peer.relation, Some(Relation::Ancestor | Relation::Rival))
                && peer.handshake.leader.is_some()
                && peer.handshake.addresses.has_peer_address(address)
        };
        self.standoffs.contains_key(address) || self.unlinked_peers.iter().any(serves_there)
    }

    /// Tracks the node's membership. Call it when the members change, and at least once a second.
    ///
    /// Returns a link to close, so that its handshake is repeated. There are two reasons for that: the leader has to
    /// learn of a new revision floor, or one end has got its cluster id since the handshake, and the two ends may now
    /// be in different clusters. Closing a link is always safe, because the network may do that at any time.
    pub fn observe(&mut self, node: &impl NodeState, now: UnixTime) -> Option<NodeId> {
        self.unlinked_peers.retain(|peer| now.since(peer.seen_at) < UNLINKED_PEER_MEMORY);
        self.standoffs.retain(|_, standoff| now.since(standoff.seen_at) <= STANDOFF_GAP_MAX);
        self.standoff_with_original.take_if(|standoff| now.since(standoff.seen_at) > STANDOFF_GAP_MAX);
        let Report { status, rejection, .. } = node.report();
        self.metadata.complete_restore(status.cluster);
        // A learner passes through old epochs, and is not among the members.
        if node.votes() && status.cluster.is_some() {
            self.observe_members(node);
            self.observe_learners(&node.membership());
        }
        self.metadata.extended_successor = self.extended_successor(node);
        self.observe_decisions(node, now);
        let metadata = &mut self.metadata;
        // The node stores this quarantine itself, and no operator can lift it.
        metadata
            .quarantine
            .take_if(|reason| *reason == Quarantine::OldCopy && node.identity().incarnation.is_retired());
        metadata.cluster = status.cluster;
        // Version 1.0.0-rc.3 has stored only the former members.
        if metadata.former_peers.is_empty() {
            metadata.former_peers = metadata.former_members.values().filter_map(PeerAddress::of).collect();
        }
        if status.members.len() > metadata.former_members.len() {
            metadata.former_members.clear();
            metadata.former_roles.clear();
        }
        let is_empty = status.cluster.is_none() && status.role == ReportedRole::Bootstrapping;
        let outdated_link = rejection
            .filter(|(_, reason)| is_empty || matches!(reason, LinkRejection::Genesis | LinkRejection::Cluster));
        self.uninformed_leader.take().or(outdated_link.map(|(peer, _)| peer))
    }

    fn observe_decisions(&mut self, node: &impl NodeState, now: UnixTime) {
        let revision = node.status().revision;
        let Metadata { defeat, quarantine, .. } = &mut self.metadata;
        if let (Some(Quarantine::TakenOver(winner)), Some(defeat)) = (quarantine, defeat) {
            defeat.contends_until.take_if(|until| now >= *until);
            // Version 1.0.0-rc.3 has stored only the revision at the first contact.
            if defeat.revision <= winner.revision {
                defeat.revision = revision_above(winner.revision.max(revision), now);
            }
        }
        self.observe_acceptance(node);
    }

    /// A quorum has accepted the overrulings once it has raised the revision.
    fn observe_acceptance(&mut self, node: &impl NodeState) {
        let revision = node.status().revision;
        let decisions = &mut self.metadata.decisions;
        if decisions.has_pending_overruling()
            && has_leader(node)
            && (revision >= floor_for_revision(decisions.revision_floor, revision) || !node.can_raise_revision())
        {
            decisions.accept_overrulings();
        }
    }

    fn observe_members(&mut self, node: &impl NodeState) {
        let members = node.configuration().members();
        let is_admitted = members.len() == 1 || members.iter().any(|id| *id != node.id() && node.is_linked(*id));
        let metadata = &mut self.metadata;
        if is_admitted {
            metadata.addresses_before_move = None;
        }
        let previous_members = core::mem::replace(&mut metadata.addresses, node.addresses());
        let voters = node.membership().voters;
        for (id, (_, disk)) in &self.members {
            if *disk != DataDirectoryId(0) && voters.values().all(|voter| voter.nonce != *disk) {
                let peer = previous_members.get(id).and_then(|previous| previous.peer.clone());
                metadata.decisions.record_removal(RemovedDisk { disk: *disk, peer });
            }
        }
        metadata.are_addresses_logged |= node.are_addresses_logged();
        for (id, previous) in previous_members {
            if let Some(current) = metadata.addresses.get_mut(&id) {
                // With etcd's flags, only a connected member tells its client addresses.
                current.client = current.client.take().or(previous.client);
                if current.client_urls.is_empty() && current.name == previous.name {
                    current.client_urls = previous.client_urls;
                }
            } else if let Some((role, _)) = self.members.get(&id) {
                push_bounded(&mut metadata.removed_members, (previous, *role), REMOVED_MEMBERS_MAX);
            }
        }
        let members = &metadata.addresses;
        metadata
            .removed_members
            .retain(|(removed, _)| !members.values().any(|member| member.shares_peer_with(removed)));
        self.members = voters.iter().map(|(id, voter)| (*id, (node.configuration().role(*id), voter.nonce))).collect();
    }

    fn observe_learners(&mut self, membership: &Membership) {
        let Metadata { learners, decisions, .. } = &mut self.metadata;
        // A removed member keeps its link for a moment, and its last report may be from the time before it had a vote.
        for (id, learner) in membership.learners.iter().filter(|(_, learner)| !decisions.has_removed(learner.nonce)) {
            // The operator's reservation is more trustworthy than the address that the learner announces.
            let reservation = membership.reservations.get(id);
            let addresses = reservation.map_or(&learner.addresses, |reservation| &reservation.addresses);
            if let Some(peer) = PeerAddress::of(addresses)
                && (learners.len() < LEARNERS_MAX || reservation.is_some())
            {
                learners.insert(*id, JoinedLearner { peer, is_reserved: reservation.is_some() });
            }
        }
        learners.retain(|id, JoinedLearner { peer, is_reserved }| {
            let has_address = |addresses: &Addresses| addresses.peer.as_ref() == Some(&peer.address);
            match membership.reservations.get(id) {
                Some(reservation) => {
                    *is_reserved = true;
                    has_address(&reservation.addresses)
                }
                None => !*is_reserved && !membership.voters.values().any(|voter| has_address(&voter.addresses)),
            }
        });
    }

    /// Adds what only the gate knows to the node's report.
    pub fn complete_report(&self, report: &mut Report) {
        report.removed_members.clone_from(&self.metadata.removed_members);
        report.defeat_reason = self.metadata.defeat.and_then(|defeat| defeat.reason);
        report.ancestors = self.metadata.ancestry.ancestors.iter().map(|(cluster, _)| *cluster).collect();
        for UnlinkedPeer { relation, handshake, .. } in &self.unlinked_peers {
            if let Some(relation) = relation {
                report.foreign_members.push((*relation, handshake.clone()));
            } else if let Some(client) = &handshake.addresses.client
                && report.status.members.contains(&handshake.node)
            {
                // With etcd's flags, this is the only way for `ios doctor` to find a member that never had a link.
                report.client_addresses.entry(handshake.node).or_insert_with(|| client.clone());
            }
        }
    }
}
