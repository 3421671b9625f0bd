//! Calls the gate of a running member, and the links' choice of whom to dial.
//!
//! Each call begins with a new gate. Apart from the metadata, a gate remembers only what it reports to operators.

use super::{
    Rules,
    node::{AbstractNode, addresses_of, endpoint_of, machine_at, time_in},
};
use crate::{
    hashing::Map,
    ids::{MachineId, MetadataId},
    member::Member,
};
use iosdb_core::{
    NodeId, Time,
    lifecycle::{Contact, Gate, NodeState},
    links::{DialTarget, GatePolicy, HandshakePolicy, LinkInput, LinkSettings, Links, NoTls, Topology},
    message::Handshake,
};
use std::{collections::BTreeMap, rc::Rc};

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Dial {
    pub address: MachineId,
    /// The member that is expected there. `None` for a probe.
    pub peer: Option<NodeId>,
}

/// The result of one connection.
#[derive(Clone, Copy)]
pub struct Exchange {
    pub dialer: MetadataId,
    pub acceptor: MetadataId,
    /// Whether both ends pass the connection on to their nodes.
    pub may_link: bool,
}

#[derive(Default)]
pub(super) struct Cache {
    dials: Map<Member, Rc<[Dial]>>,
    observations: Map<(Option<Member>, Member), MetadataId>,
    exchanges: Map<(Member, Dial, Member), Exchange>,
}

/// A member whose node is open.
pub(super) struct OpenMember {
    pub gate: Gate,
    pub node: AbstractNode,
}

impl OpenMember {
    fn policy(&mut self) -> GatePolicy<'_, AbstractNode> {
        GatePolicy { gate: &mut self.gate, node: &self.node, now: time_in(self.node.member.now) }
    }

    pub fn greet(&mut self, dial: Dial) -> Handshake {
        let target = dial.peer.map_or(DialTarget::Probe(0), DialTarget::Member);
        self.policy().greet(target, &endpoint_of(dial.address)).expect("an open member greets")
    }

    pub fn respond(&mut self, caller: &Handshake) -> Handshake {
        self.policy().respond(caller).expect("an open member responds")
    }

    fn receive(&mut self, other: &Handshake, dialed: Option<&str>) -> bool {
        self.policy().receive(Contact { other, dialed, certifies: &|_| true })
    }

    /// Sends the messages of one connection, in the order of [`iosdb_core::links`]. Returns whether it may be a link.
    pub fn connect(&mut self, dial: Dial, acceptor: &mut Self) -> bool {
        let greeting = self.greet(dial);
        let is_admitted = acceptor.receive(&greeting, None);
        let response = acceptor.respond(&greeting);
        let wants_link = self.receive(&response, Some(&endpoint_of(dial.address))) && dial.peer == Some(response.node);
        if is_admitted
            && wants_link
            && let Some(follow_up) = self.policy().follow_up(&response)
        {
            acceptor.receive(&follow_up, None);
        }
        is_admitted && wants_link
    }
}

impl Rules {
    pub(super) fn open(&self, member: &Member) -> OpenMember {
        OpenMember { gate: Gate::new(self.metadata(member.directory.metadata).clone()), node: self.node_of(member) }
    }

    /// The addresses that `member` dials, unless it has a link there.
    pub fn dials(&mut self, member: &Member) -> Rc<[Dial]> {
        if let Some(dials) = self.gate_cache.dials.get(member) {
            return dials.clone();
        }
        let OpenMember { gate, node } = self.open(member);
        let mut members = BTreeMap::from([(node.id(), addresses_of(member.address, member.name))]);
        gate.metadata.complete_addresses(node.id(), &mut members);
        let peers = members.iter().filter_map(|(id, addresses)| Some((*id, addresses.peer.clone()?))).collect();
        let settings = LinkSettings { peers: &peers, members: &members, admit_hosts: &[], listens_on: None };
        let mut links = Links::new(node.id(), &settings);
        links.step(Time::ZERO, LinkInput::Topology(Box::new(Topology::of(&gate, &node))), &mut NoTls, &mut Vec::new());
        let dials = Rc::from_iter(links.targets().flat_map(|(target, addresses)| {
            addresses.iter().map(move |peer| Dial { address: machine_at(&peer.address), peer: target.member() })
        }));
        self.gate_cache.dials.insert(*member, dials.clone());
        dials
    }

    /// Lets the gate observe `member`. If the log has just changed, the same gate has seen `earlier` before.
    pub fn observe(&mut self, earlier: Option<Member>, member: Member) -> MetadataId {
        if let Some(metadata) = self.gate_cache.observations.get(&(earlier, member)) {
            return *metadata;
        }
        let OpenMember { mut gate, node } = self.open(&member);
        if let Some(earlier) = &earlier {
            gate.observe(&self.node_of(earlier), time_in(earlier.now));
        }
        gate.observe(&node, time_in(member.now));
        let metadata = self.update(member.directory.metadata, gate.metadata);
        self.gate_cache.observations.insert((earlier, member), metadata);
        metadata
    }

    pub fn connect(&mut self, dialer: Member, dial: Dial, acceptor: Member) -> Exchange {
        if let Some(exchange) = self.gate_cache.exchanges.get(&(dialer, dial, acceptor)) {
            return *exchange;
        }
        let mut dialing = self.open(&dialer);
        let mut accepting = self.open(&acceptor);
        let exchange = Exchange {
            may_link: dialing.connect(dial, &mut accepting),
            dialer: self.update(dialer.directory.metadata, dialing.gate.metadata),
            acceptor: self.update(acceptor.directory.metadata, accepting.gate.metadata),
        };
        self.gate_cache.exchanges.insert((dialer, dial, acceptor), exchange);
        exchange
    }

    /// The greetings that arrive at `address` from those of `peers` that dial it, each with its sender.
    pub(super) fn greetings_at(&mut self, address: MachineId, peers: &[Member]) -> Vec<(MachineId, Handshake)> {
        let mut greetings = Vec::new();
        for peer in peers {
            for dial in self.dials(peer).iter().filter(|dial| dial.address == address) {
                greetings.push((peer.address, self.open(peer).greet(*dial)));
            }
        }
        greetings
    }
}
