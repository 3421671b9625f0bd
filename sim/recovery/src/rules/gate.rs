//! Calls the gate of a running member, and the links' choice of whom to dial.
//!
//! Each call begins with a new gate. What a gate remembers apart from the metadata matters only for its reports, and
//! in a contact that lasts, which is a single call here.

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
    Nanos, NodeId, Time, UnixTime,
    lifecycle::{CONTENTION_TIME, Contact, Gate, NodeState, Probe, STANDOFF_TIME},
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

/// For how long two members are in contact.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Duration {
    OneHandshake,
    /// The dialer repeats its handshake once a second, for longer than any rule waits.
    Lasting,
}

/// The result of a contact.
#[derive(Clone, Copy)]
pub struct Exchange {
    pub dialer: MetadataId,
    pub acceptor: MetadataId,
    /// Whether both ends pass the connection on to their nodes.
    pub may_link: bool,
    /// Whether the dialer and the acceptor close the links to their leaders, in order to repeat the handshake.
    pub renews_link: [bool; 2],
}

#[derive(Default)]
pub(super) struct Cache {
    dials: Map<Member, Rc<[Dial]>>,
    observations: Map<(Option<Member>, Member), MetadataId>,
    exchanges: Map<(Member, Dial, Member, Duration), Exchange>,
    expirations: Map<Member, MetadataId>,
}

/// A member whose node is open.
pub(super) struct OpenMember {
    pub gate: Gate,
    pub node: AbstractNode,
    now: UnixTime,
}

impl OpenMember {
    fn policy(&mut self) -> GatePolicy<'_, AbstractNode> {
        GatePolicy { gate: &mut self.gate, node: &self.node, now: self.now }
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
        let gate = Gate::new(self.metadata(member.directory.metadata).clone());
        OpenMember { gate, node: self.node_of(member), now: time_in(member.now) }
    }

    /// The addresses that `member` dials, unless it has a link there.
    pub fn dials(&mut self, member: &Member) -> Rc<[Dial]> {
        if let Some(dials) = self.gate_cache.dials.get(member) {
            return dials.clone();
        }
        let OpenMember { gate, node, .. } = self.open(member);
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
        let OpenMember { mut gate, node, .. } = self.open(&member);
        if let Some(earlier) = &earlier {
            gate.observe(&self.node_of(earlier), time_in(earlier.now));
        }
        gate.observe(&node, time_in(member.now));
        let metadata = self.update(member.directory.metadata, gate.metadata);
        self.gate_cache.observations.insert((earlier, member), metadata);
        metadata
    }

    /// Lets the gate observe `member` when so much time has passed that its timers have expired.
    pub fn expire_timers(&mut self, member: Member) -> MetadataId {
        if let Some(metadata) = self.gate_cache.expirations.get(&member) {
            return *metadata;
        }
        let OpenMember { mut gate, node, now } = self.open(&member);
        gate.observe(&node, now + STANDOFF_TIME + CONTENTION_TIME);
        let metadata = self.update(member.directory.metadata, gate.metadata);
        self.gate_cache.expirations.insert(member, metadata);
        metadata
    }

    pub fn connect(&mut self, dialer: Member, dial: Dial, acceptor: Member, duration: Duration) -> Exchange {
        if let Some(exchange) = self.gate_cache.exchanges.get(&(dialer, dial, acceptor, duration)) {
            return *exchange;
        }
        let mut dialing = self.open(&dialer);
        let mut accepting = self.open(&acceptor);
        let may_link = dialing.connect(dial, &mut accepting);
        let end = dialing.now + STANDOFF_TIME;
        while duration == Duration::Lasting && dialing.now < end && dialing.gate.metadata.quarantine.is_none() {
            dialing.now = dialing.now + Nanos::secs(1);
            dialing.connect(dial, &mut accepting);
        }
        let exchange = Exchange {
            may_link,
            renews_link: [&mut dialing, &mut accepting].map(|open| open.gate.observe(&open.node, open.now).is_some()),
            dialer: self.update(dialer.directory.metadata, dialing.gate.metadata),
            acceptor: self.update(acceptor.directory.metadata, accepting.gate.metadata),
        };
        self.gate_cache.exchanges.insert((dialer, dial, acceptor, duration), exchange);
        exchange
    }

    /// The handshakes that a process at `address` receives while it dials `probes`, each with its sender.
    pub(super) fn query(
        &mut self,
        address: MachineId,
        own: &Handshake,
        probes: &[Probe],
        peers: &[Member],
    ) -> Vec<(MachineId, Handshake)> {
        let greeting = own.clone().into_greeting();
        let mut received = self.greetings_at(address, peers);
        for probe in probes {
            if let Some(peer) = peers.iter().find(|peer| peer.address == machine_at(&probe.peer.address)) {
                received.push((peer.address, self.open(peer).respond(&greeting)));
            }
        }
        received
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
