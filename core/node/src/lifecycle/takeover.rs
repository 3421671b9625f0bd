//! One disk of a cluster without a quorum becomes a cluster of one. [`crate::recover`] says what it holds.
//!
//! The driver locks the disk, and reads it as a [`Survivor`]. It exchanges handshakes with all peers for a while, and
//! calls [`Survivor::check`]. Then it writes the successor, seals the old disk, and only then commits the new one.

use super::{Metadata, Probe, decisions::Descent};
use crate::{
    configuration::{Configuration, ConfigurationSpec, address::Addresses, role::ConfiguredRole},
    ids::{ClusterId, DataDirectoryId, Index, NodeId, NodeSet, Revision, View},
    journal::Identity,
    message::{Ancestry, Handshake, MemberState, PeerAddress, Quarantine, Stage},
    quorum::{QuorumSpec, QuorumSystem},
    recover::{Recovery, RecoveryError, SurvivingDisk},
    service::{Machine, Service},
    time::unix_time::UnixTime,
};
use alloc::{
    collections::BTreeMap,
    string::{String, ToString},
    vec,
    vec::Vec,
};

#[derive(Clone, Debug)]
pub struct Survivor<S> {
    pub handshake: Handshake,
    /// `None` if the disk has every write that its cluster has acknowledged, and the takeover gives up no other
    /// cluster. Otherwise the members that may have further writes.
    pub missing: Option<NodeSet>,
    /// Whether the takeover completes a resume that no quorum has accepted, and so gives up another cluster's writes.
    pub gives_up_other_cluster: bool,
    /// Every write up to this index is on the disk.
    pub certain: Index,
    /// The time of day of the last write on the disk.
    pub written: Option<UnixTime>,
    /// Whether the disk has lost records or a snapshot.
    pub is_corrupted: bool,
    is_log_incomplete: bool,
    disk: (ClusterId, DataDirectoryId),
    is_cluster_known: bool,
    may_vote: bool,
    quorums: QuorumSystem,
    metadata: Metadata,
    state: Machine<S>,
    latest: ConfigurationSpec,
}

/// Why nothing was taken over.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TakeoverRejection {
    #[error("this member is already the only member of its cluster")]
    Alone,
    #[error("this member is in quarantine: {0}")]
    Quarantined(Quarantine),
    #[error("{0} has a leader, so a quorum is running")]
    HasLeader(NodeId),
    #[error("{0} belongs to a cluster with the same origin, which has a leader")]
    RelativeHasLeader(String),
    #[error("{0} can vote and form a quorum")]
    HasQuorum(NodeSet),
    #[error(
        "{quorum} can vote and will form a quorum, but {starting} is still starting. Wait until the start is \
         complete. If it never completes, stop that member before you try again"
    )]
    Starting { quorum: NodeSet, starting: NodeSet },
    #[error("{0} says that the cluster has been taken over already")]
    TakenOver(NodeId),
    #[error("{0} is taking over at the same time")]
    Concurrent(NodeId),
    #[error("the address of {0} is unknown, so it cannot be checked whether that member is still running")]
    NoAddress(NodeId),
    /// These members must be declared dead.
    #[error("acknowledged writes may be lost")]
    Loss(NodeSet),
}

/// The role that suits `id` once `survivor` has taken over, or `None` if the old cluster had only voters. Members keep
/// theirs, unless a reader takes over. Then the sites swap: the readers of its zone vote, and all other members read.
pub fn role_after_takeover<Z: PartialEq>(
    old: &ConfigurationSpec,
    survivor: NodeId,
    id: NodeId,
    zone: impl Fn(NodeId) -> Z,
) -> Option<ConfiguredRole> {
    (!old.roles.is_empty()).then(|| match (old.role(survivor), old.role(id)) {
        (ConfiguredRole::Reader, ConfiguredRole::Reader) if zone(id) == zone(survivor) => ConfiguredRole::Voter,
        (ConfiguredRole::Reader, _) => ConfiguredRole::Reader,
        (_, role) => role,
    })
}

/// What the log of a stopped member shows. It depends only on the protocol, and on no rule for takeovers.
#[derive(Clone, Debug)]
pub struct RecoveredDisk<S> {
    pub identity: Identity,
    /// If so, `identity` and `cluster` are guesses.
    pub is_identity_lost: bool,
    pub is_sealed: bool,
    /// Whether the disk lacks records or a snapshot, or cannot show that it has them all.
    pub is_incomplete: bool,
    /// See [`SurvivingDisk::is_log_incomplete`].
    pub is_log_incomplete: bool,
    pub cluster: ClusterId,
    /// `None` if the disk has every write that its cluster has chosen. Otherwise the members that may have others.
    pub missing: Option<NodeSet>,
    /// Every write up to this index is on the disk.
    pub certain: Index,
    pub last: Index,
    /// The time of day of the last write on the disk.
    pub written: Option<UnixTime>,
    /// The result of executing all that the disk holds.
    pub state: Machine<S>,
    /// The revision, the configuration and the members' addresses after that execution.
    pub revision: Revision,
    pub latest: ConfigurationSpec,
    pub addresses: BTreeMap<NodeId, Addresses>,
}

impl<S: Service> RecoveredDisk<S> {
    fn execute(mut disk: SurvivingDisk<S>) -> Result<Self, RecoveryError> {
        let identity = disk.identity.clone();
        let is_identity_lost = disk.is_identity_lost;
        let is_sealed = disk.is_sealed;
        let is_incomplete = disk.is_corrupted();
        let is_log_incomplete = disk.is_log_incomplete();
        let last = disk.last();
        let written = disk.last_write_time();

        let mut recovery = Recovery::default();
        disk.is_sealed = true;
        recovery.add(disk)?;
        while recovery.execute_next().is_some() {}
        let certain = recovery.state().ok_or(RecoveryError::NoState)?.applied();
        let missing = (!recovery.is_complete()).then(|| recovery.execute_without_missing());
        let cluster = recovery.cluster().expect("a disk was added");
        let (state, history) = recovery.finish()?;
        let epoch = history.epoch_after(state.applied());
        Ok(Self {
            identity,
            is_identity_lost,
            is_sealed,
            is_incomplete,
            is_log_incomplete,
            cluster,
            missing,
            certain,
            last,
            written,
            revision: state.revision(),
            latest: epoch.configuration.spec().clone(),
            addresses: epoch.configuration.members().iter().copied().zip(epoch.addresses.iter().cloned()).collect(),
            state,
        })
    }
}

impl<S: Service> Survivor<S> {
    /// Executes all that `disk` holds. The lock must stay until the disk is sealed, so that it accepts nothing more.
    pub fn new(disk: SurvivingDisk<S>, genesis: &Configuration, metadata: Metadata) -> Result<Self, RecoveryError> {
        Self::of_recovered(RecoveredDisk::execute(disk)?, genesis, metadata)
    }

    pub fn of_recovered(
        disk: RecoveredDisk<S>,
        genesis: &Configuration,
        mut metadata: Metadata,
    ) -> Result<Self, RecoveryError> {
        let identity = disk.identity;
        let entered = identity.entered.as_ref().and_then(|epoch| Configuration::new(epoch.spec.clone()).ok());
        let quorums = entered.as_ref().unwrap_or(genesis).quorums().clone();
        let is_removed = identity.entered.as_ref().is_some_and(|epoch| epoch.is_removed);
        // Peers repair a corrupt log, and complete a bootstrap. Nobody does that for the only member.
        let is_fit = if quorums.members().len() == 1 { !disk.is_incomplete } else { identity.promised > View::ZERO };
        let is_cluster_known = !disk.is_identity_lost || metadata.cluster.is_some();
        let is_corrupted = disk.is_incomplete && !identity.incarnation.is_retired();
        let stored_cluster = metadata.cluster.filter(|_| disk.is_identity_lost);
        let may_vote = is_fit && !disk.is_identity_lost && !disk.is_sealed && !is_removed && !identity.awaits_vote();
        if is_corrupted && disk.state.applied() == Index::ZERO {
            return Err(RecoveryError::NoState);
        }
        for (id, addresses) in disk.addresses {
            metadata.addresses.entry(id).or_insert(addresses);
        }
        let cluster = stored_cluster.unwrap_or(disk.cluster);
        let handshake = Handshake {
            node: identity.node,
            addresses: metadata.addresses.get(&identity.node).cloned().unwrap_or_default(),
            cluster: Some(cluster),
            ancestry: metadata.ancestry.clone(),
            state: MemberState::TakingOver,
            revision: disk.revision,
            last: disk.last,
            ..Handshake::default()
        };
        let gives_up_other_cluster = metadata.decisions.has_pending_overruling();
        Ok(Self {
            handshake,
            missing: disk.missing.or(gives_up_other_cluster.then_some(NodeSet::EMPTY)),
            gives_up_other_cluster,
            certain: disk.certain,
            written: disk.written,
            is_corrupted,
            is_log_incomplete: disk.is_log_incomplete,
            disk: (cluster, identity.directory_id),
            is_cluster_known,
            may_vote,
            quorums,
            metadata,
            state: disk.state,
            latest: disk.latest,
        })
    }

    /// The addresses to query. A learner may have taken over already, and another cluster of the family may serve at a
    /// former address.
    pub fn probes(&self) -> Vec<Probe> {
        let others = self.metadata.addresses.iter().filter(|(id, _)| **id != self.handshake.node);
        let members = others.flat_map(|(_, addresses)| PeerAddress::all_of(addresses));
        let learners = self.metadata.learners.values().map(|learner| learner.peer.clone());
        let is_member =
            |peer: &PeerAddress| self.members().values().any(|member| member.has_peer_address(&peer.address));
        let former = self.metadata.former_peers.iter().filter(|peer| !is_member(peer)).cloned();
        members.chain(learners).chain(former).map(Probe::frequent).collect()
    }

    fn is_relative(&self, other: &Handshake) -> bool {
        Descent::of(&self.handshake).is_relative_of(Descent::of(other))
    }

    /// Whether an operator has resumed this member, or a quorum of its cluster, against the cluster of `other`.
    fn has_overruled(&self, other: &Handshake) -> bool {
        let claim = self.metadata.claim(self.handshake.cluster);
        self.is_relative(other) && claim.against(Descent::of(other), Stage::Resumed).round > 0
    }

    /// Whether the same is true of the cluster to which `member` has yielded. A greeting does not name that cluster.
    fn has_overruled_winner_of(&self, member: &Handshake) -> bool {
        match member.details.as_ref().and_then(|details| details.defeat.as_ref()) {
            Some((winner, _)) => self.has_overruled(winner),
            None => self.metadata.decisions.overrulings.iter().any(|known| known.stage >= Stage::Resumed),
        }
    }

    fn is_of_cluster(&self, other: &Handshake) -> bool {
        other.cluster == self.handshake.cluster || !self.is_cluster_known && other.cluster.is_some()
    }

    fn shares_log_with(&self, other: &Handshake) -> bool {
        self.is_of_cluster(other) && !other.forks.contains(self.handshake.node)
    }

    /// The members that respond and have a longer log. Combining the disks would save more.
    pub fn fresher(&self, responses: &[Handshake]) -> NodeSet {
        let has_more = |other: &&Handshake| self.shares_log_with(other) && other.last > self.handshake.last;
        responses.iter().filter(|_| self.missing.is_some()).filter(has_more).map(|other| other.node).collect()
    }

    /// `dead` is `None` unless the operator accepts a loss. It never overrides a member's response.
    pub fn check(&self, responses: &[Handshake], dead: Option<NodeSet>) -> Result<(), TakeoverRejection> {
        let me = self.handshake.node;
        let has_address = |id: &NodeId| self.metadata.addresses.get(id).is_some_and(|member| member.peer.is_some());
        if let Some(reason) = &self.metadata.quarantine {
            return Err(TakeoverRejection::Quarantined(reason.clone()));
        }
        if self.may_vote && self.quorums.members().len() == 1 {
            return Err(TakeoverRejection::Alone);
        }
        if let Some(id) = self.quorums.members().without(me).iter().find(|id| !has_address(id)) {
            return Err(TakeoverRejection::NoAddress(id));
        }
        // A member's state may change between two of its responses.
        let latest_of = |id: NodeId| {
            let latest = responses.iter().rfind(|other| other.node == id && self.is_of_cluster(other));
            latest.expect("the member has responded")
        };
        let mut missing = self.missing;
        let mut across_fork = NodeSet::EMPTY;
        let mut on_this_branch = if self.may_vote { NodeSet::only(me) } else { NodeSet::EMPTY };
        for other in responses {
            let has_replaced_cluster =
                other.ancestry.descends_from(self.handshake.cluster) && !self.has_overruled(other);
            match other.state {
                // A successor that has yielded serves nobody. But it may have writes, which the operator must give up.
                MemberState::TakenOver if has_replaced_cluster => missing = missing.or(Some(NodeSet::EMPTY)),
                _ if has_replaced_cluster => return Err(TakeoverRejection::TakenOver(other.node)),
                _ if self.is_relative(other) && other.leader.is_some() => {
                    return Err(TakeoverRejection::RelativeHasLeader(other.to_string()));
                }
                _ if self.is_relative(other) => {}
                _ if !self.is_of_cluster(other) => {}
                MemberState::TakenOver if self.has_overruled_winner_of(other) => {}
                MemberState::TakenOver => return Err(TakeoverRejection::TakenOver(other.node)),
                MemberState::TakingOver => return Err(TakeoverRejection::Concurrent(other.node)),
                // A member may not have noticed yet that this one has stopped. If it keeps following a leader with
                // this id, that is the original of which this disk is a copy.
                _ if other.leader.is_some_and(|leader| leader != me || latest_of(other.node).leader == Some(me)) => {
                    return Err(TakeoverRejection::HasLeader(other.node));
                }
                MemberState::Voter if self.shares_log_with(other) => _ = on_this_branch.insert(other.node),
                MemberState::Voter => _ = across_fork.insert(other.node),
                _ => {}
            }
        }
        let incomplete = self.incomplete_logs(responses);
        let can_serve = |branch: &NodeSet| self.quorums.can_serve(*branch, incomplete);
        if let Some(quorum) = [on_this_branch, across_fork].into_iter().find(can_serve) {
            let starting: NodeSet = quorum.without(me).iter().filter(|id| latest_of(*id).is_starting()).collect();
            return Err(if self.quorums.has_both_quorums(quorum.difference(starting)) {
                TakeoverRejection::HasQuorum(quorum)
            } else {
                TakeoverRejection::Starting { quorum, starting }
            });
        }
        match missing {
            Some(missing) if dead.is_none_or(|dead| !missing.difference(dead).is_empty()) => {
                Err(TakeoverRejection::Loss(missing))
            }
            _ => Ok(()),
        }
    }

    /// The members whose logs may lack records, including this one.
    fn incomplete_logs(&self, responses: &[Handshake]) -> NodeSet {
        let members = responses.iter().filter(|other| self.is_of_cluster(other));
        let is_incomplete =
            |other: &&Handshake| other.details.as_ref().is_some_and(|details| details.is_log_incomplete);
        let own = self.is_log_incomplete.then_some(self.handshake.node);
        members.filter(is_incomplete).map(|other| other.node).chain(own).collect()
    }

    /// The addresses and zones of the members, as last known.
    pub fn members(&self) -> &BTreeMap<NodeId, Addresses> {
        &self.metadata.addresses
    }

    /// Each member's [`role_after_takeover`].
    pub fn roles_after(&self) -> BTreeMap<NodeId, ConfiguredRole> {
        let me = self.handshake.node;
        let old = &self.latest;
        let zone = |id| self.metadata.addresses.get(&id).map(|addresses| &addresses.zone);
        old.members.iter().filter_map(|&id| Some((id, role_after_takeover(old, me, id, zone)?))).collect()
    }

    /// The cluster of one to [restore](crate::backup::Restoration) in a takeover. The member keeps its id.
    pub fn into_successor(self) -> (Configuration, Machine<S>, Metadata) {
        let mut former_roles = self.roles_after();
        let Handshake { node, addresses, mut ancestry, .. } = self.handshake;
        let configuration = single_member_configuration(self.latest, node, former_roles.remove(&node));
        ancestry.ancestors.insert(0, self.disk);
        ancestry.ancestors.truncate(Ancestry::ANCESTORS_MAX);
        let old = self.metadata;
        let mut metadata = Metadata {
            ancestry,
            former_roles,
            decisions: old.decisions.inherited(),
            peer_tls: old.peer_tls,
            former_peers: old.former_peers,
            extended_successor: old.extended_successor,
            ..Metadata::default()
        };
        // The survivor's own address is included for the members that join later, in case the survivor is removed.
        let learners = old.learners.into_values().map(|learner| learner.peer);
        for peer in learners.chain(old.addresses.values().flat_map(PeerAddress::all_of)) {
            metadata.record_former_peer(peer);
        }
        metadata.former_members = old.addresses.into_iter().filter(|(id, _)| *id != node).collect();
        let metadata = metadata.of_cluster(&configuration, [(node, addresses)].into());
        (configuration, self.state, metadata)
    }

    /// The cluster of one to restore for a copy of a data directory that was started with another name and another
    /// address. Nothing in its metadata refers to the original's members or ancestors, so the clone never dials, joins
    /// or stops the original. For that reason it needs no [check](Survivor::check).
    pub fn into_clone(self, metadata: Metadata, addresses: Addresses) -> (Configuration, Machine<S>, Metadata) {
        let node = self.handshake.node;
        let configuration = single_member_configuration(self.latest, node, None);
        let metadata = Metadata { cloned_from: self.handshake.cluster, ..metadata };
        let metadata = metadata.of_cluster(&configuration, [(node, addresses)].into());
        (configuration, self.state, metadata)
    }
}

/// The settings of `old`, for a cluster whose only member is `node`.
fn single_member_configuration(old: ConfigurationSpec, node: NodeId, role: Option<ConfiguredRole>) -> Configuration {
    let roles = role.map(|role| (node, role)).into_iter().collect();
    let spec = ConfigurationSpec { members: vec![node], roles, quorum: QuorumSpec::Majority, ..old };
    Configuration::new(spec).expect("valid settings suit a single member")
}
