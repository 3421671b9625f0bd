//! Connections between machines. As in TCP, frames keep their order, and wait during a partition. A power loss closes
//! nothing: the other end stays half open until it times out.
//!
//! Each machine is in two networks, and has a peer URL in each. A partition affects both networks.

use super::FleetStep;
use crate::{
    scenario::{Endpoint, MessageKind, event::MessageFields, parse},
    world::{
        World,
        trace_event::{Loss, MessageId, TraceEvent},
    },
};
use iosdb_core::{
    NodeId, Time,
    links::{Attempt, LinkInput, SocketId, TCP_TIMEOUT},
    message::{Handshake, PeerMessage},
};
use std::{
    mem,
    net::{IpAddr, SocketAddr},
};

/// The name of a machine in the second network has this suffix.
pub(super) const SECOND_NETWORK_SUFFIX: &str = "-b";
const PEER_PORT: u16 = 2380;

#[derive(Clone, Debug)]
pub enum Frame {
    Message(PeerMessage),
    Close,
}

/// One end of a connection. The dialer's end has an even number, and the other end the next one.
#[derive(Default)]
pub(super) struct Socket {
    pub machine: NodeId,
    pub is_open: bool,
    is_in_second_network: bool,
    /// Only a link has a TCP timeout.
    pub is_link: bool,
    backlog: Vec<Frame>,
    last_arrival_at: Time,
    pub broken_since: Option<Time>,
    pub was_broken: bool,
}

fn address_of(machine_id: NodeId, is_in_second_network: bool) -> SocketAddr {
    SocketAddr::from(([10, 0, is_in_second_network.into(), machine_id.0], PEER_PORT))
}

/// The inverse of [`address_of`].
fn machine_and_network_of(address: SocketAddr) -> (NodeId, bool) {
    let IpAddr::V4(ip) = address.ip() else { unreachable!("names resolve to IPv4 addresses") };
    let [_, _, network, machine] = ip.octets();
    (NodeId(machine), network == 1)
}

/// The name service.
pub(super) fn resolve(name: &str) -> SocketAddr {
    let machine = name.trim_end_matches(SECOND_NETWORK_SUFFIX);
    address_of(parse::node(machine).expect("an address names a machine"), machine != name)
}

impl Frame {
    fn describe(&self) -> (MessageFields, String) {
        let hello_fields = MessageFields { kind: MessageKind::Hello, view: None, index: None };
        let Self::Message(message) = self else { return (hello_fields, "Close".into()) };
        if let PeerMessage::ClusterQuery(query) = message
            && let Some(handshake) = Handshake::from_message(query)
        {
            return (hello_fields, format!("Handshake of {handshake}, {:?}", handshake.state));
        }
        (MessageFields::of(message), message.to_string())
    }
}

impl World {
    /// A pause freezes the whole machine, so that not even its kernel responds.
    pub(super) fn are_connected(&self, first: NodeId, second: NodeId) -> bool {
        let is_paused = |machine_id: NodeId| self.processes[usize::from(machine_id.0)].paused;
        let is_blocked = |from: NodeId, to: NodeId| self.network.is_blocked(from.0, to.0) || is_paused(from);
        !is_blocked(first, second) && !is_blocked(second, first)
    }

    /// The machine of a socket, and the machine at the other end of its connection.
    pub(super) fn socket_machines(&self, socket: usize) -> (NodeId, NodeId) {
        (self.fleet.sockets[socket].machine, self.fleet.sockets[socket ^ 1].machine)
    }

    pub(super) fn sockets_of(&self, machine_id: NodeId) -> Vec<usize> {
        self.machine(machine_id).driver.iter().flat_map(|driver| &driver.sockets).copied().collect()
    }

    pub(super) fn linked_socket(&self, machine_id: NodeId, peer: NodeId) -> Option<usize> {
        Some(self.links_at(machine_id)?.socket_of(peer)?.0 as usize)
    }

    /// Does the work of the kernel: flushes working connections, and times out broken links.
    pub(super) fn maintain_sockets(&mut self, machine_id: NodeId) {
        let now = self.now();
        for number in self.sockets_of(machine_id) {
            let works = self.are_connected(machine_id, self.socket_machines(number).1)
                && self.fleet.sockets[number ^ 1].is_open;
            let socket = &mut self.fleet.sockets[number];
            socket.broken_since = (!works).then(|| socket.broken_since.unwrap_or(now));
            socket.was_broken |= !works;
            if works {
                mem::take(&mut socket.backlog).into_iter().for_each(|frame| self.send_frame(number, frame));
            } else if socket.is_link && socket.broken_since.is_some_and(|since| since + TCP_TIMEOUT <= now) {
                self.break_socket(number, "the connection has timed out");
            }
        }
    }

    /// Opens a connection. Its TCP handshake takes no time.
    pub(super) fn connect(&mut self, machine_id: NodeId, attempt: Attempt) {
        let (to, is_in_second_network) = machine_and_network_of(attempt.remote);
        if self.links_at(machine_id).is_none() {
            return;
        }
        let has_lost_network =
            !is_in_second_network && [machine_id, to].iter().any(|end| self.machine(*end).has_lost_network);
        // An attempt across a partition fails at once. That costs about as much time as the retries of a real kernel.
        if machine_id == to || self.links_at(to).is_none() || has_lost_network || !self.are_connected(machine_id, to) {
            self.track_successors(machine_id);
            return self.step_links(machine_id, LinkInput::Dialed { attempt, socket: Err("no connection".into()) });
        }
        let number = self.fleet.sockets.len();
        for (number, machine) in [(number, machine_id), (number + 1, to)] {
            self.fleet.sockets.push(Socket { machine, is_open: true, is_in_second_network, ..Socket::default() });
            self.driver(machine).sockets.insert(number);
        }
        let socket = SocketId(number as u64);
        let remote = address_of(machine_id, is_in_second_network);
        self.step_links(to, LinkInput::Accepted { socket: SocketId(socket.0 + 1), remote });
        self.step_links(machine_id, LinkInput::Dialed { attempt, socket: Ok(socket) });
        self.step_links(machine_id, LinkInput::Connected { socket });
        self.step_links(machine_id, LinkInput::Secured { socket });
    }

    pub(super) fn lose_first_network(&mut self, machine_id: NodeId) {
        self.fleet.machines[usize::from(machine_id.0)].has_lost_network = true;
        self.trace_machine(machine_id, "network lost", || "loses its first network".into());
        for number in self.sockets_of(machine_id).into_iter().flat_map(|number| [number, number ^ 1]) {
            let socket = &self.fleet.sockets[number];
            if socket.is_open && !socket.is_in_second_network {
                self.break_socket(number, "the connection was reset");
            }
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
            let (fields, text) = frame.describe();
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
        let Socket { machine: machine_id, is_open, .. } = self.fleet.sockets[socket];
        if !is_open {
            return self.trace(TraceEvent::Lost { message_id, reason: Loss::ConnectionClosed });
        }
        self.trace(TraceEvent::Delivered { message_id });
        match frame {
            Frame::Message(message) => {
                self.step_links(machine_id, LinkInput::Frame { socket: SocketId(socket as u64), message });
            }
            Frame::Close => self.break_socket(socket, "the other end has closed the connection"),
        }
    }

    /// Ends a connection for a cause outside the process, and tells the process.
    fn break_socket(&mut self, number: usize, reason: &str) {
        self.close_socket(number, true);
        let closed = LinkInput::Closed { socket: SocketId(number as u64), reason: reason.into() };
        self.step_links(self.fleet.sockets[number].machine, closed);
    }

    pub(super) fn close_socket(&mut self, number: usize, is_silent: bool) {
        let socket = &mut self.fleet.sockets[number];
        let machine_id = socket.machine;
        if !mem::take(&mut socket.is_open) {
            return;
        }
        if !is_silent {
            self.send_frame(number, Frame::Close);
        }
        self.driver(machine_id).sockets.remove(&number);
    }
}
