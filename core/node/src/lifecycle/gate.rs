//! Decides which connections reach the node.
//!
//! The dialer sends its [`Handshake`], and the other end responds with its own. If [`Gate::admits`] the response, the
//! dialer makes the connection its link, and its node sends `Hello`. The other end handles that `Hello` as its
//! [`Route`] says.
//!
//! The gate only withholds connections and pauses its node. So no lost, late or false message can break agreement.

use super::Metadata;
use crate::{
    configuration::address::Addresses,
    ids::{DataDirectoryId, NodeId},
    interface::Input,
    message::{Ancestry, Handshake, Hello, MemberState, Quarantine, Relation, Report, ReportedRole},
    node::Node,
    service::Service,
    time::{Nanos, unix_time::UnixTime},
};
use alloc::{boxed::Box, vec::Vec};

const FOREIGN_MEMBERS_MAX: usize = 8;
/// A foreign member is reported for this long after its last connection.
const FOREIGN_MEMBER_MEMORY: Nanos = Nanos::secs(60);

/// What becomes of a `Hello` on an accepted connection that is no link.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Route {
    /// The connection becomes the link, and the node gets the `Hello` from there.
    Link,
    /// The driver holds the connection, and the node gets this input.
    Hold(Input),
}

impl Route {
    /// `has_link` says whether the sender's id has a link. Only the node may replace one.
    pub fn of(hello: &Hello, has_link: bool) -> Self {
        if has_link { Self::Hold(Input::Newcomer(Box::new(hello.clone()))) } else { Self::Link }
    }
}

#[derive(Clone, Debug)]
pub struct Gate {
    /// After each change, the driver stores it, and passes its quarantine to the node.
    pub metadata: Metadata,
    /// Oldest first, and one for each address.
    foreign_members: Vec<(UnixTime, Relation, Handshake)>,
}

impl Gate {
    pub fn new(metadata: Metadata) -> Self {
        Self { metadata, foreign_members: Vec::new() }
    }

    /// The first message on a connection that this member has dialed to `peer`.
    pub fn greet<S: Service>(&self, node: &Node<S>, peer: NodeId) -> Handshake {
        self.exchange_handshake(node, &|id, _| id == peer)
    }

    /// The response to a caller, whether it is admitted or not.
    pub fn respond<S: Service>(&self, node: &Node<S>, caller: &Handshake) -> Handshake {
        self.exchange_handshake(node, &|_, addresses| addresses.shares_peer_with(&caller.addresses))
    }

    fn exchange_handshake<S: Service>(
        &self,
        node: &Node<S>,
        is_receiver: &dyn Fn(NodeId, &Addresses) -> bool,
    ) -> Handshake {
        let Report { status, forks, .. } = node.report();
        let mut voters = node.membership().voters;
        let own = voters.remove(&status.node).filter(|_| node.votes()).map(|disk| disk.addresses);
        let has_begun = node.is_bootstrap_complete();
        let voters = voters.into_iter().map(|(id, disk)| (id, disk.nonce, disk.addresses));
        // An empty member must not serve at the address of one that a takeover has left behind either.
        let former =
            self.metadata.former_members.iter().map(|(id, addresses)| (*id, DataDirectoryId(0), addresses.clone()));
        let expected = voters.chain(former).find(|(id, _, addresses)| has_begun && is_receiver(*id, addresses));
        Handshake {
            node: status.node,
            addresses: own.or_else(|| self.metadata.addresses.get(&status.node).cloned()).unwrap_or_default(),
            cluster: status.cluster,
            ancestry: self.metadata.ancestry.clone(),
            state: match self.metadata.quarantine.as_ref().or(node.quarantine()) {
                Some(Quarantine::TakenOver(_)) => MemberState::TakenOver,
                Some(_) => MemberState::Quarantined,
                None if !node.votes() => MemberState::Learner,
                None if has_begun => MemberState::Voter,
                None => MemberState::Bootstrapping,
            },
            leader: status.leader.filter(|leader| status.reachable.contains(leader)),
            revision: status.revision,
            last: status.last_index,
            forks: forks.into_iter().collect(),
            expected,
        }
    }

    /// Whether the connection to `other` may become a link. `dialed` is the address, if this member has dialed.
    /// `certifies` says whether the other end has a certificate for the host of an address; without TLS it always does.
    pub fn admits<S: Service>(
        &mut self,
        node: &Node<S>,
        now: UnixTime,
        other: &Handshake,
        dialed: Option<&str>,
        certifies: &dyn Fn(&str) -> bool,
    ) -> bool {
        if !other.is_valid() {
            return false;
        }
        let cluster = node.status().cluster;
        let dialed = dialed.filter(|address| certifies(address));
        let is_same_cluster = cluster.is_some() && cluster == other.cluster;
        if is_same_cluster && dialed.is_some() && self.metadata.ancestry == Ancestry::default() {
            self.metadata.ancestry = other.ancestry.clone();
        }
        let own = &self.metadata.ancestry;
        let relation = if is_same_cluster {
            None
        } else if own.descends_from(other.cluster) {
            Some(Relation::Ancestor)
        } else if own
            .ancestors
            .iter()
            .map(|(id, _)| Some(*id))
            .chain([cluster])
            .any(|id| other.ancestry.descends_from(id))
        {
            Some(Relation::Rival)
        } else if own.has_other_token_than(&other.ancestry) {
            Some(Relation::OtherToken)
        } else {
            cluster.and(other.cluster).and(Some(Relation::Unrelated))
        };
        self.foreign_members.retain(|(.., known)| known.address() != other.address());
        self.foreign_members.extend(relation.map(|relation| (now, relation, other.clone())));
        self.foreign_members.drain(..self.foreign_members.len().saturating_sub(FOREIGN_MEMBERS_MAX));

        if node.quarantine().is_some() || self.metadata.quarantine.is_some() {
            return false;
        }
        if dialed.is_some_and(|address| self.is_successor(node, other, address)) {
            self.metadata.quarantine = Some(Quarantine::TakenOver(Box::new(other.clone())));
        } else if certifies(other.address())
            && self.metadata.conflicts_with_existing_cluster(other, node.identity(), now)
        {
            self.metadata.quarantine = Some(Quarantine::ClusterConflict(Box::new(other.clone())));
        }
        let wants_link = matches!(other.state, MemberState::Bootstrapping | MemberState::Voter | MemberState::Learner);
        // Nobody dials a learner. If an empty disk held the link for a voter's id, the two would never meet.
        let is_of_use = other.cluster.is_some() || node.votes();
        relation.is_none() && wants_link && is_of_use && self.metadata.quarantine.is_none()
    }

    /// Whether the voter at `address` has taken this cluster over. A copy of its data directory elsewhere proves
    /// nothing.
    fn is_successor<S: Service>(&self, node: &Node<S>, other: &Handshake, address: &str) -> bool {
        let Some(cluster) = node.status().cluster else { return false };
        let mut voters_at_address =
            node.membership().voters.into_values().filter(|voter| voter.addresses.peer.as_deref() == Some(address));
        ![None, self.metadata.dismissed].contains(&other.cluster)
            && voters_at_address.any(|voter| other.ancestry.ancestors.contains(&(cluster, voter.nonce)))
    }

    /// Tracks the node's membership. Call it at least once a second. Returns a link to close: a member with an empty
    /// data directory that is rejected repeats its handshake, because the other cluster may have bootstrapped
    /// meanwhile.
    pub fn observe<S: Service>(&mut self, node: &Node<S>, now: UnixTime) -> Option<NodeId> {
        self.foreign_members.retain(|(at, ..)| now.since(*at) < FOREIGN_MEMBER_MEMORY);
        let Report { status, rejection, .. } = node.report();
        // A learner passes through old epochs, and is not among the members.
        if node.votes() && status.cluster.is_some() {
            let mut previous_addresses = core::mem::replace(&mut self.metadata.addresses, node.addresses());
            // With etcd's flags, only a connected member tells its client address.
            for (id, addresses) in &mut self.metadata.addresses {
                addresses.client = addresses.client.take().or_else(|| previous_addresses.remove(id)?.client);
            }
            self.metadata.are_addresses_logged |= node.are_addresses_logged();
        }
        self.metadata.cluster = status.cluster;
        if status.members.len() > self.metadata.former_members.len() {
            self.metadata.former_members.clear();
            self.metadata.former_roles.clear();
        }
        rejection
            .filter(|_| status.cluster.is_none() && status.role == ReportedRole::Bootstrapping)
            .map(|(peer, _)| peer)
    }

    /// The value of [`Report::foreign_members`].
    pub fn foreign_members(&self) -> Vec<(Relation, Handshake)> {
        self.foreign_members.iter().map(|(_, relation, member)| (*relation, member.clone())).collect()
    }
}
