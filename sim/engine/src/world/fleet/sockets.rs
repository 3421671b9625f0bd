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
    lifecycle::{Contact, DialTarget, Dialer, ExistingLink, Gate, Probe, Route},
    message::{Handshake, Hello, PeerMessage},
};
use std::{collections::BTreeMap, mem};

/// After this time, a connection whose other end is unreachable is closed.
const TCP_TIMEOUT: Nanos = Nanos::secs(5);
/// After this time, a connection that has not become a link is closed.
const HELLO_TIMEOUT: Nanos = Nanos::secs(5);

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
    opened_at: Time,
    /// `None` at the end that has accepted the connection.
    target: Option<DialTarget>,
    /// The member at the other end, once its handshake is admitted.
    peer: Option<NodeId>,
    has_received_hello: bool,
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
        let quarantine_before = gate.metadata.quarantine.clone();
        let floor_before = gate.metadata.revision_floor();
        let result = call(gate, node);
        let quarantine = gate.metadata.quarantine.clone();
        let floor = gate.metadata.revision_floor();
        if machine.image.directory.metadata.as_ref() != Some(&gate.metadata) {
            self.schedule_fleet_step(STEP_TIME, machine_id, FleetStep::StoreMetadata);
        }
        if let Some(floor) = floor.filter(|_| floor != floor_before) {
            self.feed_input(machine_id, Input::RevisionFloor(floor));
        }
        if quarantine != quarantine_before {
            self.feed_input(machine_id, Input::Quarantine(quarantine));
        }
        Some(result)
    }

    /// Flushes working connections, times out broken ones, and updates whom the process dials. `is_second` is true for
    /// one tick in each second.
    pub(super) fn maintain_sockets(&mut self, machine_id: NodeId, is_second: bool) {
        let now = self.now();
        for number in self.sockets_of(machine_id) {
            let works = self.are_connected(machine_id, self.socket_machines(number).1)
                && self.fleet.sockets[number ^ 1].is_open;
            let is_link = self.is_link(number);
            let socket = &mut self.fleet.sockets[number];
            socket.broken_since = (!works).then(|| socket.broken_since.unwrap_or(now));
            socket.was_broken |= !works;
            if !is_link && socket.opened_at + HELLO_TIMEOUT <= now {
                self.close_socket(number, false);
            } else if works {
                mem::take(&mut socket.backlog).into_iter().for_each(|frame| self.send_frame(number, frame));
            } else if socket.broken_since.is_some_and(|since| since + TCP_TIMEOUT <= now) {
                self.close_socket(number, true);
            }
        }
        let Some(epoch) = self.node_at(machine_id).map(Node::epoch) else { return };
        if mem::replace(&mut self.driver(machine_id).observed_epoch, epoch) != epoch || is_second {
            self.observe_members(machine_id);
        }
    }

    fn is_link(&self, socket: usize) -> bool {
        let Socket { machine, peer, .. } = self.fleet.sockets[socket];
        peer.is_some_and(|peer| self.linked_socket(machine, peer) == Some(socket))
    }

    fn observe_members(&mut self, machine_id: NodeId) {
        let unix_time = self.unix_time();
        let rejecting_peer = self.with_gate(machine_id, |gate, node| gate.observe(node, unix_time)).flatten();
        if let Some(link) = rejecting_peer.and_then(|peer| self.linked_socket(machine_id, peer)) {
            self.close_socket(link, false);
        }
        self.update_dial_targets(machine_id);
    }

    /// Tells the dialer of an open node about changes of its members and its probes.
    pub(super) fn update_dial_targets(&mut self, machine_id: NodeId) {
        let gate = self.machine(machine_id).driver.as_ref().and_then(|driver| driver.gate.as_ref());
        let (Some(gate), Some(node)) = (gate, self.node_at(machine_id)) else { return };
        let mut members = node.addresses();
        if !node.votes() {
            // A learner's list of members may be outdated, so the list from its command line comes first.
            members.extend(gate.metadata.addresses.clone());
        }
        members.retain(|id, _| *id != node.id() && node.quarantine().is_none());
        let machines = members.iter().filter_map(|(id, addresses)| Some((*id, machine_at(addresses)?))).collect();
        self.set_dial_targets(machine_id, node.id(), machines, gate.probes(node));
    }

    pub(super) fn set_dial_targets(
        &mut self,
        machine_id: NodeId,
        own_id: NodeId,
        members: BTreeMap<NodeId, NodeId>,
        probes: Vec<Probe>,
    ) {
        let now = self.now();
        let driver = self.driver(machine_id);
        let targets = (members, probes);
        if driver.dialer.is_some() && driver.dial_targets == targets {
            return;
        }
        let dialer = driver.dialer.get_or_insert_with(|| Dialer::new(own_id));
        dialer.set_targets(
            now,
            targets.0.keys().copied().collect(),
            &targets.1,
            driver.links.keys().copied().collect(),
        );
        driver.dial_targets = targets;
        self.schedule_dialing(machine_id);
    }

    fn schedule_dialing(&mut self, machine_id: NodeId) {
        let now = self.now();
        let driver = self.driver(machine_id);
        let Some(deadline) = driver.dialer.as_ref().and_then(Dialer::deadline) else { return };
        if driver.dial_scheduled_at.is_none_or(|scheduled_at| deadline.max(now) < scheduled_at) {
            driver.dial_scheduled_at = Some(deadline.max(now));
            self.schedule_fleet_step(deadline.since(now), machine_id, FleetStep::Dial);
        }
    }

    pub(super) fn dial_due_targets(&mut self, machine_id: NodeId) {
        let now = self.now();
        let driver = self.driver(machine_id);
        driver.dial_scheduled_at.take_if(|scheduled_at| *scheduled_at <= now);
        let due = driver.dialer.as_mut().map(|dialer| dialer.take_due(now)).unwrap_or_default();
        for target in due {
            self.dial(machine_id, target);
        }
        self.schedule_dialing(machine_id);
    }

    fn dial(&mut self, machine_id: NodeId, target: DialTarget) {
        let now = self.now();
        let driver = self.driver(machine_id);
        let dialer = driver.dialer.as_ref().expect("the dialer has chosen the target");
        let to = match (target, dialer.probe(target)) {
            (DialTarget::Member(peer), _) => driver.dial_targets.0[&peer],
            (_, probe) => {
                parse::node(&probe.expect("the probe is wanted").address).expect("an address names a machine")
            }
        };
        let other_driver = self.machine(to).driver.as_ref();
        let listens =
            other_driver.is_some_and(|driver| driver.gate.is_some() || !matches!(driver.start.stage, Stage::Deciding));
        // An attempt across a partition fails at once. That costs about as much time as the retries of a real kernel.
        if machine_id == to || !listens || !self.are_connected(machine_id, to) {
            return self.record_disconnection(machine_id, target);
        }
        let greeting = match (&self.driver(machine_id).start.stage, target) {
            (Stage::Requesting(survivor), _) => Some(survivor.handshake.clone().into_greeting()),
            (_, DialTarget::Member(peer)) => self.with_gate(machine_id, |gate, node| gate.greet_member(node, peer)),
            _ => self.with_gate(machine_id, |gate, node| gate.greet_address(node, &to.to_string())),
        };
        let socket = self.fleet.sockets.len();
        for (number, machine, target) in [(socket, machine_id, Some(target)), (socket + 1, to, None)] {
            self.fleet.sockets.push(Socket { machine, is_open: true, opened_at: now, target, ..Socket::default() });
            self.driver(machine).sockets.insert(number);
        }
        self.send_frame(socket, Frame::Handshake(Box::new(greeting.expect("the node is open"))));
    }

    fn record_disconnection(&mut self, machine_id: NodeId, target: DialTarget) {
        let now = self.now();
        let has_link = target.member().is_some_and(|peer| self.linked_socket(machine_id, peer).is_some());
        if !has_link && let Some(dialer) = &mut self.driver(machine_id).dialer {
            dialer.record_disconnection(now, target);
            self.schedule_dialing(machine_id);
        }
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
        self.fleet.sockets[socket].has_received_hello |= matches!(frame, Frame::Message(PeerMessage::Hello(_)));
        match (frame, peer) {
            (Frame::Close, _) => self.close_socket(socket, true),
            (Frame::Handshake(other), _) => self.receive_handshake(socket, &other),
            (Frame::Message(message), Some(from)) if self.is_link(socket) => {
                self.driver(machine_id).dialer.iter_mut().for_each(|dialer| dialer.record_message(from));
                self.feed_input(machine_id, Input::Peer { from, message });
            }
            (Frame::Message(PeerMessage::Hello(hello)), Some(from)) => {
                let own_id = self.node_at(machine_id).expect("only an open node admits a caller").id();
                let link = self.linked_socket(machine_id, from).map(|link| {
                    let is_confirmed = self.fleet.sockets[link].has_received_hello;
                    if is_confirmed { ExistingLink::Confirmed } else { ExistingLink::Unconfirmed }
                });
                let route = Route::of(own_id, &hello, link);
                self.fleet.sockets[socket].hello = Some(hello);
                match route {
                    Route::Link => self.establish_link(socket, from),
                    Route::Hold(input) => self.feed_input(machine_id, input),
                    Route::Ignore => {}
                }
            }
            (Frame::Message(_), _) => {}
        }
    }

    fn receive_handshake(&mut self, socket: usize, other: &Handshake) {
        let unix_time = self.unix_time();
        let (machine_id, from) = self.socket_machines(socket);
        let Socket { target, peer: admitted_peer, .. } = self.fleet.sockets[socket];
        let dialed = target.map(|_| from.to_string());
        let contact = Contact { other, dialed: dialed.as_deref(), certifies: &|_| true };
        let decision = self.with_gate(machine_id, |gate, node| {
            let verdict = gate.decide(node, unix_time, contact);
            gate.apply(node, unix_time, contact, &verdict);
            let reply = if target.is_some() { gate.follow_up(node, other) } else { Some(gate.respond(node, other)) };
            (verdict.may_link, reply)
        });
        // The second handshake of an admitted caller gets no response.
        if !self.fleet.sockets[socket].is_open || admitted_peer.is_some() {
            return;
        }
        let (may_link, reply) = decision.unwrap_or_else(|| {
            let start = &mut self.driver(machine_id).start;
            start.handshakes.insert(from, other.clone());
            (false, start.own_handshake())
        });
        let now = self.now();
        let keeps_connection = match target {
            None => may_link,
            Some(target) => {
                let wants_link = |dialer: &Dialer| dialer.wants_link(now, other.node);
                may_link
                    && target == DialTarget::Member(other.node)
                    && self.linked_socket(machine_id, other.node).is_none()
                    && self.driver(machine_id).dialer.as_ref().is_some_and(wants_link)
            }
        };
        if let Some(reply) = reply.filter(|_| target.is_none() || keeps_connection) {
            self.send_frame(socket, Frame::Handshake(Box::new(reply)));
        }
        if !keeps_connection {
            return self.close_socket(socket, false);
        }
        self.fleet.sockets[socket].peer = Some(other.node);
        if target.is_some() {
            self.establish_link(socket, other.node);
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
            let driver = self.driver(machine_id);
            driver.links.insert(peer, socket);
            driver.dialer.iter_mut().for_each(|dialer| dialer.record_link(peer));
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
        let target = socket.target;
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
            self.record_disconnection(machine_id, DialTarget::Member(peer));
            self.feed_input(machine_id, Input::Link { peer, up: false });
        } else if let Some(target) = target {
            self.record_disconnection(machine_id, target);
        }
    }
}
