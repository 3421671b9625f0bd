//! Connections between machines. As in TCP, frames keep their order, and wait during a partition. A power loss closes
//! nothing: the other end stays half open until it times out.

use super::{FleetStep, STEP_TIME, machine_at, startup::Stage};
use crate::{
    scenario::{Endpoint, MessageKind, event::MessageFields, parse},
    system_under_test::AnyService,
    world::{
        World,
        trace_event::{Loss, MessageId, TraceEvent},
    },
};
use iosdb_core::{
    Input, Nanos, Node, NodeId, Start, Time,
    lifecycle::{Gate, Route},
    message::{Handshake, Hello, PeerMessage},
};
use std::mem;

/// After this time, a connection whose other end is unreachable is closed.
const TCP_TIMEOUT: Nanos = Nanos::secs(5);
/// After this time without a link, the member with the lower id dials too.
const DIAL_BACK_DELAY: Nanos = Nanos::secs(1);

#[derive(Clone, Debug)]
pub enum Frame {
    Handshake(Box<Handshake>),
    Message(PeerMessage),
    Close,
}

/// One end of a connection. The dialer's end has an even number, and the other end the next one.
#[derive(Default)]
pub(super) struct Socket {
    pub machine: NodeId,
    pub is_open: bool,
    /// The member at the other end. `None` for a dialer that wants no link, and until a caller is admitted.
    peer: Option<NodeId>,
    /// The latest `Hello` on a connection that is on hold until the node decides whether to admit the peer.
    hello: Option<Box<Hello>>,
    backlog: Vec<Frame>,
    last_arrival_at: Time,
    pub broken_since: Option<Time>,
    pub was_broken: bool,
}

impl World {
    pub(super) fn are_connected(&self, first: NodeId, second: NodeId) -> bool {
        !self.network.is_blocked(first.0, second.0) && !self.network.is_blocked(second.0, first.0)
    }

    /// The machine of a socket, and the machine at the other end of its connection.
    pub(super) fn socket_machines(&self, socket: usize) -> (NodeId, NodeId) {
        (self.fleet.sockets[socket].machine, self.fleet.sockets[socket ^ 1].machine)
    }

    pub(super) fn sockets_of(&self, machine_id: NodeId) -> Vec<usize> {
        self.machine(machine_id).driver.iter().flat_map(|driver| &driver.sockets).copied().collect()
    }

    pub(super) fn linked_socket(&self, machine_id: NodeId, peer: NodeId) -> Option<usize> {
        self.machine(machine_id).driver.as_ref()?.links.get(&peer).copied()
    }

    /// Calls the gate of an open node, and acts on what that changes in the metadata.
    pub(super) fn with_gate<R>(
        &mut self,
        machine_id: NodeId,
        call: impl FnOnce(&mut Gate, &Node<AnyService>) -> R,
    ) -> Option<R> {
        let machine = &mut self.fleet.machines[usize::from(machine_id.0)];
        let gate = machine.driver.as_mut()?.gate.as_mut()?;
        let node = self.processes[usize::from(machine_id.0)].node.as_ref()?;
        let before = gate.metadata.quarantine.clone();
        let result = call(gate, node);
        let quarantine = gate.metadata.quarantine.clone();
        if machine.image.directory.metadata.as_ref() != Some(&gate.metadata) {
            self.schedule_fleet_step(STEP_TIME, machine_id, FleetStep::StoreMetadata);
        }
        if quarantine != before {
            self.feed_input(machine_id, Input::Quarantine(quarantine));
        }
        Some(result)
    }

    /// Flushes working connections, times out broken ones, and dials the peers without a link. `is_second` is true for
    /// one tick in each second.
    pub(super) fn maintain_sockets(&mut self, machine_id: NodeId, is_second: bool) {
        let now = self.now();
        for number in self.sockets_of(machine_id) {
            let works = self.are_connected(machine_id, self.socket_machines(number).1)
                && self.fleet.sockets[number ^ 1].is_open;
            let socket = &mut self.fleet.sockets[number];
            socket.broken_since = (!works).then(|| socket.broken_since.unwrap_or(now));
            socket.was_broken |= !works;
            if works {
                mem::take(&mut socket.backlog).into_iter().for_each(|frame| self.send_frame(number, frame));
            } else if socket.broken_since.is_some_and(|since| since + TCP_TIMEOUT <= now) {
                self.close_socket(number, true);
            }
        }
        if is_second {
            self.observe_members(machine_id);
        }
        let Some(driver) = &self.machine(machine_id).driver else { return };
        if let Stage::Requesting(survivor) = &driver.start.stage {
            return survivor.peers().into_iter().for_each(|(id, address)| self.probe(machine_id, id, &address));
        }
        let Some(own_id) = self.active_node(machine_id).map(Node::id) else { return };
        for (peer, (to, linked_at)) in driver.peers.clone() {
            if self.linked_socket(machine_id, peer).is_some() {
                self.driver(machine_id).peers.insert(peer, (to, now));
            } else if own_id > peer || linked_at + DIAL_BACK_DELAY <= now {
                self.dial(machine_id, (peer, to), true);
            }
        }
    }

    fn observe_members(&mut self, machine_id: NodeId) {
        let now = self.now();
        let unix_time = self.unix_time();
        let observed = self.with_gate(machine_id, |gate, node| (gate.observe(node, unix_time), gate.metadata.clone()));
        let (Some((rejecting_peer, metadata)), Some(node)) = (observed, self.active_node(machine_id)) else { return };
        let own_id = node.id();
        let known = mem::take(&mut self.driver(machine_id).peers);
        for (peer, addresses) in metadata.addresses.iter().filter(|(peer, _)| **peer != own_id) {
            let Some(to) = machine_at(addresses) else { continue };
            self.driver(machine_id).peers.insert(*peer, (to, known.get(peer).map_or(now, |(_, linked_at)| *linked_at)));
            if own_id < *peer && !known.contains_key(peer) {
                self.dial(machine_id, (*peer, to), false);
            }
        }
        metadata.former_peers().iter().for_each(|(id, address)| self.probe(machine_id, *id, address));
        if let Some(link) = rejecting_peer.and_then(|peer| self.linked_socket(machine_id, peer)) {
            self.close_socket(link, false);
        }
    }

    /// Dials an address only to exchange handshakes, without making a link.
    fn probe(&mut self, machine_id: NodeId, peer: NodeId, address: &str) {
        self.dial(machine_id, (peer, parse::node(address).expect("an address names a machine")), false);
    }

    fn dial(&mut self, machine_id: NodeId, (peer, to): (NodeId, NodeId), wants_link: bool) {
        let driver = self.machine(to).driver.as_ref();
        let listens =
            driver.is_some_and(|driver| driver.gate.is_some() || !matches!(driver.start.stage, Stage::Deciding));
        let is_dialed = |socket: usize| socket.is_multiple_of(2) && self.socket_machines(socket).1 == to;
        if machine_id == to
            || !listens
            || !self.are_connected(machine_id, to)
            || self.sockets_of(machine_id).into_iter().any(is_dialed)
        {
            return;
        }
        let handshake = match &self.driver(machine_id).start.stage {
            Stage::Requesting(survivor) => survivor.handshake.clone(),
            _ => self.with_gate(machine_id, |gate, node| gate.greet(node, peer)).expect("the node is open"),
        };
        let socket = self.fleet.sockets.len();
        for (number, machine, peer) in [(socket, machine_id, wants_link.then_some(peer)), (socket + 1, to, None)] {
            self.fleet.sockets.push(Socket { machine, is_open: true, peer, ..Socket::default() });
            self.driver(machine).sockets.insert(number);
        }
        self.send_frame(socket, Frame::Handshake(Box::new(handshake)));
    }

    pub(super) fn send_frame(&mut self, number: usize, frame: Frame) {
        let now = self.now();
        let (from, to) = self.socket_machines(number);
        let is_connected = self.are_connected(from, to);
        let socket = &mut self.fleet.sockets[number];
        if !is_connected || !socket.backlog.is_empty() {
            return socket.backlog.push(frame);
        }
        socket.last_arrival_at = socket.last_arrival_at.max(now + self.network.notification_delay(from.0, to.0, now.0));
        let delay = socket.last_arrival_at.since(now);
        let message_id = self.next_message_id();
        if self.is_traced() {
            let hello_fields = MessageFields { kind: MessageKind::Hello, view: None, index: None };
            let (fields, text) = match &frame {
                Frame::Message(message) => (MessageFields::of(message), message.to_string()),
                Frame::Handshake(handshake) => {
                    (hello_fields, format!("Handshake of {handshake}, {:?}", handshake.state))
                }
                Frame::Close => (hello_fields, "Close".into()),
            };
            let from = Endpoint::Node(from);
            let to = Endpoint::Node(to);
            self.trace(TraceEvent::Sent { message_id, from, to, fields, text });
        }
        self.schedule_fleet_step(
            delay,
            to,
            FleetStep::Arrive { socket: number ^ 1, message_id, frame: Box::new(frame) },
        );
    }

    pub(super) fn on_frame_arrival(&mut self, socket: usize, message_id: MessageId, frame: Frame) {
        let Socket { machine: machine_id, is_open, peer, .. } = self.fleet.sockets[socket];
        if !is_open {
            return self.trace(TraceEvent::Lost { message_id, reason: Loss::ConnectionClosed });
        }
        self.trace(TraceEvent::Delivered { message_id });
        match (frame, peer) {
            (Frame::Close, _) => self.close_socket(socket, true),
            (Frame::Handshake(other), _) => self.exchange_handshake(socket, &other),
            (Frame::Message(message), Some(from)) if self.linked_socket(machine_id, from) == Some(socket) => {
                self.feed_input(machine_id, Input::Peer { from, message });
            }
            (Frame::Message(PeerMessage::Hello(hello)), Some(from)) => {
                let route = Route::of(&hello, self.linked_socket(machine_id, from).is_some());
                self.fleet.sockets[socket].hello = Some(hello);
                match route {
                    Route::Link => self.establish_link(socket, from),
                    Route::Hold(input) => self.feed_input(machine_id, input),
                }
            }
            (Frame::Message(_), _) => {}
        }
    }

    fn exchange_handshake(&mut self, socket: usize, other: &Handshake) {
        let now = self.unix_time();
        let (machine_id, from) = self.socket_machines(socket);
        let is_dialer = socket.is_multiple_of(2);
        let dialed = is_dialer.then(|| from.to_string());
        let verdict = self.with_gate(machine_id, |gate, node| {
            let admits = gate.admits(node, now, other, dialed.as_deref(), &|_| true);
            (admits, (!is_dialer).then(|| gate.respond(node, other)))
        });
        let (admits, response) = match verdict {
            _ if !self.fleet.sockets[socket].is_open => return,
            Some(verdict) => verdict,
            None => {
                let start = &mut self.driver(machine_id).start;
                start.handshakes.insert(from, other.clone());
                let Stage::Requesting(survivor) = &start.stage else { return self.close_socket(socket, false) };
                (false, (!is_dialer).then(|| survivor.handshake.clone()))
            }
        };
        response.into_iter().for_each(|response| self.send_frame(socket, Frame::Handshake(Box::new(response))));
        if admits && !is_dialer {
            self.fleet.sockets[socket].peer = Some(other.node);
        } else if admits
            && self.fleet.sockets[socket].peer == Some(other.node)
            && self.linked_socket(machine_id, other.node).is_none()
        {
            self.establish_link(socket, other.node);
        } else {
            self.close_socket(socket, false);
        }
    }

    fn establish_link(&mut self, socket: usize, peer: NodeId) {
        let machine_id = self.socket_machines(socket).0;
        if let Some(old) = self.linked_socket(machine_id, peer) {
            self.check_replaced_link(old, socket);
            self.close_socket(old, false);
        }
        // Check again that the socket is open, because each input may stop the process or put it in quarantine.
        if self.fleet.sockets[socket].is_open {
            self.driver(machine_id).links.insert(peer, socket);
            self.feed_input(machine_id, Input::Link { peer, up: true });
        }
        if let Some(hello) = self.fleet.sockets[socket].hello.take() {
            self.feed_input(machine_id, Input::Peer { from: peer, message: PeerMessage::Hello(hello) });
        }
    }

    pub(super) fn respond_to_newcomer(
        &mut self,
        machine_id: NodeId,
        (peer, start): (NodeId, Start),
        rejection: Option<Box<PeerMessage>>,
    ) {
        let is_held = |number: &usize| {
            self.fleet.sockets[*number].hello.as_ref().is_some_and(|hello| (hello.node, hello.start()) == (peer, start))
        };
        match (self.sockets_of(machine_id).into_iter().rfind(is_held), rejection) {
            (Some(socket), Some(rejection)) => self.send_frame(socket, Frame::Message(*rejection)),
            (Some(socket), None) => self.establish_link(socket, peer),
            (None, _) => {}
        }
    }

    pub(super) fn close_sockets(&mut self, machine_id: NodeId, is_silent: bool) {
        self.sockets_of(machine_id).into_iter().for_each(|socket| self.close_socket(socket, is_silent));
    }

    fn close_socket(&mut self, number: usize, is_silent: bool) {
        let socket = &mut self.fleet.sockets[number];
        let machine_id = socket.machine;
        let peer = socket.peer;
        socket.hello = None;
        if !mem::take(&mut socket.is_open) {
            return;
        }
        if !is_silent {
            self.send_frame(number, Frame::Close);
        }
        self.driver(machine_id).sockets.remove(&number);
        if let Some(peer) = peer.filter(|peer| self.linked_socket(machine_id, *peer) == Some(number)) {
            self.driver(machine_id).links.remove(&peer);
            self.feed_input(machine_id, Input::Link { peer, up: false });
        }
    }
}
