//! Decides whom a member dials, and at which addresses.

use super::{Context, DialTarget, Links};
use crate::{
    configuration::{address::Addresses, membership::Membership},
    ids::{Epoch, NodeId, NodeSet},
    lifecycle::{Gate, NodeState, Probe},
    message::PeerAddress,
};
use alloc::{collections::BTreeMap, string::String, vec, vec::Vec};
use core::net::IpAddr;

/// What a member's configuration says about its connections.
pub struct LinkSettings<'a> {
    /// Where to dial each member. It may be the address of a proxy.
    pub peers: &'a BTreeMap<NodeId, String>,
    /// The addresses that the members announce, as in [`Options::addresses`](crate::Options::addresses).
    pub members: &'a BTreeMap<NodeId, Addresses>,
    /// The hosts whose certificates may claim any id.
    pub admit_hosts: &'a [String],
    /// The IP address of this member's listener.
    pub listens_on: Option<IpAddr>,
}

impl LinkSettings<'_> {
    /// The address of each member in `peers`, followed by the further URLs that belong to that address.
    pub(super) fn configured_addresses(&self) -> BTreeMap<NodeId, Vec<PeerAddress>> {
        let addresses = |id, address: &String| match self.members.get(id) {
            Some(member) if member.peer.as_ref() == Some(address) => PeerAddress::all_of(member),
            _ => vec![PeerAddress { address: address.clone(), is_https: None }],
        };
        self.peers.iter().map(|(id, address)| (*id, addresses(id, address))).collect()
    }
}

/// What the links need to know about the member's node and its cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Topology {
    pub members: BTreeMap<NodeId, Addresses>,
    /// The addresses from which new members may join.
    pub reservations: BTreeMap<NodeId, Addresses>,
    /// Further addresses to dial, only to exchange handshakes.
    pub probes: Vec<Probe>,
    /// False if this member is a learner.
    pub is_voter: bool,
    /// Whether this member is a learner that has not caught up yet.
    pub is_catching_up: bool,
    /// Whether a membership change is in progress. It is complete once the first entry of its epoch is committed.
    pub is_changing: bool,
    /// Whether this member only exchanges handshakes, and has no links.
    pub is_isolated: bool,
}

impl Topology {
    pub fn of(gate: &Gate, node: &impl NodeState) -> Self {
        let Membership { in_force, commit_index, reservations, .. } = node.membership();
        Self {
            members: node.addresses(),
            reservations: reservations.into_iter().map(|(id, reservation)| (id, reservation.addresses)).collect(),
            probes: gate.probes(node),
            is_voter: node.votes(),
            is_catching_up: node.is_catching_up(),
            is_changing: in_force.epoch > Epoch::ZERO && commit_index < in_force.first,
            is_isolated: node.quarantine().is_some(),
        }
    }

    /// For a member whose node is not open.
    pub fn without_node(probes: Vec<Probe>) -> Self {
        Self { probes, is_isolated: true, ..Self::default() }
    }
}

pub(super) fn https_members(members: &BTreeMap<NodeId, Addresses>) -> NodeSet {
    members.iter().filter(|(_, addresses)| addresses.is_https()).map(|(id, _)| *id).collect()
}

impl Links {
    pub fn topology(&self) -> &Topology {
        &self.topology
    }

    /// Each member and each probe that is dialed, with its addresses.
    pub fn targets(&self) -> impl Iterator<Item = (DialTarget, &[PeerAddress])> {
        self.dialer.targets()
    }

    /// Links to former members stay up, because such a member must learn of its removal.
    pub(super) fn set_topology(&mut self, cx: &mut Context<'_>, topology: Topology) {
        if topology == self.topology {
            return;
        }
        self.https_peers = self.https_peers.union(https_members(&topology.members));
        self.admission.set_topology(&topology);
        self.topology = topology;
        if self.topology.is_isolated {
            for peer in self.linked_peers().iter() {
                self.disconnect(cx, peer);
            }
        }
        let members = self.peers_to_dial().iter().map(|peer| (peer, self.addresses_to_dial(peer))).collect();
        self.dialer.set_targets(cx.now, members, &self.topology.probes, self.linked_peers());
    }

    fn peers_to_dial(&self) -> NodeSet {
        if self.topology.is_isolated {
            return NodeSet::EMPTY;
        }
        // A learner's list of members may be outdated, so it also dials the other members in its configuration file.
        let configured = self.configured_addresses.keys().filter(|_| !self.topology.is_voter);
        self.topology.members.keys().chain(configured).copied().filter(|peer| *peer != self.own_id).collect()
    }

    /// The addresses of `peer` in the cluster's configuration, followed by those in the configuration file.
    fn addresses_to_dial(&self, peer: NodeId) -> Vec<PeerAddress> {
        let members = &self.topology.members;
        let mut addresses = members.get(&peer).map(PeerAddress::all_of).unwrap_or_default();
        // Skip a configured address that the cluster lists too. It is either a duplicate, or now belongs to another
        // member. In the second case, a connection to that address would replace the working link to that member.
        for configured in self.configured_addresses.get(&peer).into_iter().flatten() {
            if !members.values().any(|member| member.has_peer_address(&configured.address)) {
                addresses.push(configured.clone());
            }
        }
        if self.https_peers.contains(peer) {
            addresses.iter_mut().for_each(|address| address.is_https = Some(true));
        }
        addresses
    }
}
