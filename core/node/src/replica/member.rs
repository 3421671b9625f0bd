//! The facts that every part of the replica may read: who this member is, who its peers are, and who leads.
//!
//! The other parts get `&Member`, never `&mut Member`. So only the handlers of [`Replica`](super::Replica) change these
//! facts.

use super::{
    election::timer::BULK_GRACE_TIMEOUTS,
    identity::links::table::Links,
    leader::Leader,
    membership::epochs::Epochs,
    peers::{
        lag::{CommitTimes, OwnStanding},
        table::Peers,
    },
};
use crate::{
    configuration::role,
    copies::Trust,
    ids::{ClusterId, Incarnation, Index, NodeId, NodeSet, View},
    log::Log,
    message::{self, Rejection, StartupOptions},
    options::Options,
    paxos::{Paxos, Proposer, RoleState},
    quorum::QuorumSystem,
    time::{Nanos, Time},
};
use alloc::collections::BTreeMap;

#[derive(Clone, Debug)]
pub struct Member {
    pub(super) id: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) options: Options,
    pub(super) paxos: Paxos<ReplicaRoles>,
    /// The leader of the promised view, once a message from it has arrived.
    pub(super) followed_leader: Option<NodeId>,
    pub(super) links: Links,
    pub(super) epochs: Epochs,
    pub(super) peers: Peers,
    pub(super) commit_times: CommitTimes,
    pub(crate) own_standing: OwnStanding,
    /// Whether the data directory may lack votes, because it is a copy.
    pub(super) trust: Trust,
}

/// Selects the state that the replica keeps for each role.
#[derive(Clone, Debug)]
pub struct ReplicaRoles;

impl RoleState for ReplicaRoles {
    type PreCandidate = PreCandidate;
    type Candidate = Candidate;
    type Leader = Leader;
}

/// The role of this member. [`Paxos`] owns it, and nothing else changes it.
pub(crate) type Role = Proposer<ReplicaRoles>;

/// A pre-vote: the node asks its peers whether they would promise `view`.
#[derive(Clone, Debug)]
pub struct PreCandidate {
    pub(super) view: View,
    /// Members that count their leader as missing, including this node.
    pub(super) missing: NodeSet,
    /// Members that replied, including this node.
    pub(super) replied: NodeSet,
}

/// Phase 1 in progress: the node collects promises for its own view.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub(crate) view: View,
    pub(super) since: Time,
}

impl Member {
    pub fn id(&self) -> NodeId {
        self.id
    }

    pub fn log(&self) -> &Log {
        self.paxos.log()
    }

    pub(super) fn quorums(&self) -> &QuorumSystem {
        self.paxos.configuration().quorums()
    }

    /// The leader to which rejected clients are referred, unless it is this member.
    pub(super) fn other_leader(&self) -> Option<NodeId> {
        self.followed_leader.filter(|leader| *leader != self.id)
    }

    /// Whether this replica lacks a batch that it knows to be chosen.
    pub fn lacks_batches(&self) -> bool {
        self.paxos.highest_chosen() > self.log().commit_index()
    }

    /// Whether this data directory has a vote in this epoch.
    pub fn votes(&self) -> bool {
        self.links.votes()
    }

    pub fn paxos(&self) -> &Paxos<ReplicaRoles> {
        &self.paxos
    }

    /// The number of this run of the member's process.
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The cluster's id, once the bootstrap is durable here.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.links.cluster()
    }

    /// This node, and the members with a verified link.
    pub fn reachable(&self) -> NodeSet {
        self.links.verified().with(self.id)
    }

    /// Whether the peer has sent a valid `Hello` on its current link.
    pub fn is_linked(&self, peer: NodeId) -> bool {
        self.is_peer(peer) && self.links.has_valid_hello(peer)
    }

    /// The startup options of the members, as far as this node knows them.
    pub fn member_startup_options(&self) -> BTreeMap<NodeId, StartupOptions> {
        let own_options = self.options.startup_options.iter().map(|startup_options| (self.id, &**startup_options));
        own_options
            .chain(self.links.member_startup_options())
            .map(|(id, startup_options)| (id, startup_options.clone()))
            .collect()
    }

    /// The leader to which clients are referred, as far as it is known.
    pub fn leader(&self) -> Option<NodeId> {
        match self.paxos.role() {
            Role::Leader(_) => Some(self.id),
            _ => self.followed_leader,
        }
    }

    /// The role as shown in the node's status.
    pub fn role(&self) -> message::ReportedRole {
        match self.paxos.role() {
            _ if !self.links.votes() => message::ReportedRole::Learner,
            _ if !self.is_running() => message::ReportedRole::Bootstrapping,
            Role::Follower => message::ReportedRole::Follower,
            Role::PreCandidate(_) => message::ReportedRole::PreCandidate,
            Role::Candidate(_) => message::ReportedRole::Candidate,
            Role::Leader(_) if self.paxos.has_recovered() => message::ReportedRole::Leader,
            Role::Leader(_) => message::ReportedRole::Recovering,
        }
    }

    /// Whether the bootstrap of the cluster is complete at this replica.
    pub(crate) fn is_running(&self) -> bool {
        self.links.is_bootstrap_complete()
    }

    pub(super) fn is_leader_or_candidate(&self) -> bool {
        self.paxos.is_leader() || self.paxos.is_candidate()
    }

    pub(crate) fn members(&self) -> NodeSet {
        self.quorums().members()
    }

    /// The members that count in quorums: all but the readers.
    pub(crate) fn voters(&self) -> NodeSet {
        self.quorums().voters()
    }

    pub(super) fn role_of(&self, id: NodeId) -> role::ConfiguredRole {
        self.paxos.configuration().role(id)
    }

    /// Whether `id` could belong to a peer (another member or a learner): it is in range, and is not this node's id.
    pub(super) fn is_peer(&self, id: NodeId) -> bool {
        id != self.id && id.0 < NodeId::LIMIT
    }

    pub(super) fn other_members(&self) -> NodeSet {
        self.members().without(self.id)
    }

    /// How often the replica looks for requests to retry, and the shortest wait for a response.
    pub(super) fn retry_interval(&self) -> Nanos {
        self.options.heartbeat.times(2)
    }

    /// How long bulk data counts as contact with a peer.
    pub(crate) fn bulk_grace_period(&self) -> Nanos {
        self.options.election_timeout.times(BULK_GRACE_TIMEOUTS)
    }

    pub(super) fn not_leader_rejection(&self) -> Rejection {
        Rejection::NotLeader { leader: self.followed_leader }
    }

    pub(super) fn leads_view(&self, view: View) -> bool {
        self.paxos.is_leader() && view == self.paxos.promised()
    }

    pub(super) fn promised(&self) -> View {
        self.paxos.promised()
    }

    pub(super) fn commit_index(&self) -> Index {
        self.log().commit_index()
    }
}
