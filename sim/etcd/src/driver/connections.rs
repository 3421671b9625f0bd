//! The connections between etcd clients and gateways: byte streams on the simulated links.
//!
//! As in TCP, a stream travels in *segments* and cannot skip bytes. So if the network loses or corrupts a segment,
//! nothing more arrives in that direction, and both ends later learn that the connection is broken. Bytes for a paused
//! process wait in its receive buffer.

use super::{Driver, EtcdStep};
use bytes::Bytes;
use iosdb_core::{ConnectionId, Index, Nanos, NodeId, message::ReportedRole};
use iosdb_sim::internals::{
    choice::Stream,
    scenario::{MessageKind, event::MessageFields},
    world::{
        Phase,
        network::MessageKey,
        trace_event::{Loss, MessageId, TraceEvent},
    },
};
use std::collections::VecDeque;

/// The longest time until keep-alives detect a broken connection.
const DETECTION_TIME_MAX: Nanos = Nanos::millis(300);

/// A TCP connection from an etcd client to the gateway of the member `node`.
pub(super) struct Connection {
    pub client: u8,
    pub node: NodeId,
    member_end: MemberEnd,
    /// The segments in flight to the client (index 0) and to the member (index 1). An empty segment ends the stream.
    in_flight: [VecDeque<Bytes>; 2],
    /// For each direction: whether it carries no more segments, because the sender has closed it or a segment was lost.
    is_cut: [bool; 2],
    /// The bytes that the client has not read yet.
    pub received: Vec<u8>,
    /// Whether the client's end knows that no more bytes will arrive.
    pub is_closed: bool,
}

/// The state of the member's end of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MemberEnd {
    /// No segment has arrived yet.
    New,
    Open,
    Closed,
}

impl Connection {
    /// Whether the connection works, and both ends have read all that was sent.
    pub fn is_idle(&self) -> bool {
        self.member_end == MemberEnd::Open
            && self.is_cut == [false; 2]
            && self.in_flight.iter().all(VecDeque::is_empty)
            && self.received.is_empty()
    }
}

impl Driver<'_> {
    /// Opens a connection to a random member. In the liveness phase, picks a stable member (one whose faults have
    /// ended). After the safety phase, prefers a voter to a learner.
    pub(super) fn open_etcd_connection(&mut self, client: u8) -> usize {
        let connection = self.state().connections.len();
        let mut members: Vec<NodeId> = match self.world.phase {
            Phase::Liveness(_) => self.world.budget.stable_members().iter().collect(),
            _ => self.world.processes.iter().filter(|process| !process.is_spare).map(|process| process.id).collect(),
        };
        let is_voter = |id: &NodeId| {
            self.world.processes[usize::from(id.0)]
                .node
                .as_ref()
                .is_some_and(|node| node.status().role != ReportedRole::Learner)
        };
        if self.world.phase != Phase::Safety && members.iter().any(is_voter) {
            members.retain(is_voter);
        }
        let bits = self.world.choose.u64(Stream::Etcd, &[connection as u64]);
        self.state_mut().connections.push(Connection {
            client,
            node: members[(bits % members.len() as u64) as usize],
            member_end: MemberEnd::New,
            in_flight: Default::default(),
            is_cut: [false; 2],
            received: Vec::new(),
            is_closed: false,
        });
        connection
    }

    /// The applied index of the process that serves a connection. Zero unless the member's end is open. Before that
    /// end opens, the member may still restart with a lower index.
    pub(super) fn applied_index_at_member(&self, connection: usize) -> Index {
        let Connection { node, member_end, .. } = self.state().connections[connection];
        if member_end == MemberEnd::Open { self.world.applied(node) } else { Index::ZERO }
    }

    /// The network addresses `(from, to)` of one direction of a connection. Clients are numbered after the members.
    fn etcd_link(&self, connection: usize, is_to_member: bool) -> (u8, u8) {
        let Connection { client, node, .. } = self.state().connections[connection];
        let client = self.world.scenario.cluster.nodes + client;
        if is_to_member { (client, node.0) } else { (node.0, client) }
    }

    pub(super) fn send_to_member(&mut self, connection: usize, bytes: Bytes) {
        self.send_segment(connection, true, bytes);
    }

    pub(super) fn send_to_client(&mut self, connection: usize, bytes: Bytes) {
        self.send_segment(connection, false, bytes);
    }

    fn send_segment(&mut self, connection: usize, is_to_member: bool, bytes: Bytes) {
        if !bytes.is_empty() {
            self.transmit_segment(connection, is_to_member, bytes);
        }
    }

    pub(super) fn close_client_end(&mut self, connection: usize) {
        self.close_etcd_connection(connection, true);
    }

    pub(super) fn close_member_end(&mut self, connection: usize) {
        self.close_etcd_connection(connection, false);
    }

    /// Closes one end of a connection. The other end notices once it has received all earlier bytes.
    fn close_etcd_connection(&mut self, connection: usize, is_by_client: bool) {
        self.transmit_segment(connection, is_by_client, Bytes::new());
        let state = &mut self.state_mut().connections[connection];
        state.is_cut[usize::from(is_by_client)] = true;
        if !is_by_client {
            state.member_end = MemberEnd::Closed;
        }
    }

    fn transmit_segment(&mut self, connection: usize, is_to_member: bool, bytes: Bytes) {
        let direction = usize::from(is_to_member);
        if self.state().connections[connection].is_cut[direction] {
            return;
        }
        let link = self.etcd_link(connection, is_to_member);
        let kind = if is_to_member { MessageKind::Request } else { MessageKind::Response };
        let fields = MessageFields { kind, view: None, index: None };
        let leaves_at = self.world.departure_time(link, || bytes.len() as u64);
        let arrivals =
            self.world.send_on_link(leaves_at, link, MessageKey { fields, number: 1 << 62 | connection as u64 });
        let message_id = self.world.next_message_id();
        if self.world.is_traced() {
            let text = if bytes.is_empty() { "HungUp".into() } else { format!("Http {} bytes", bytes.len()) };
            self.world.trace_sent(message_id, link, fields, arrivals, text);
        }
        match (arrivals.iter().next(), arrivals.corruption) {
            (Some(at), None) => {
                self.state_mut().connections[connection].in_flight[direction].push_back(bytes);
                self.world.schedule_step(at, EtcdStep::Segment { connection, is_to_member, link, message_id });
            }
            (arrival, _) => {
                if arrival.is_some() {
                    self.world.network.record_arrival(link.0, link.1);
                }
                self.state_mut().connections[connection].is_cut[direction] = true;
                self.schedule_reset(connection);
            }
        }
    }

    /// Schedules the time at which keep-alives detect that a connection is broken.
    fn schedule_reset(&mut self, connection: usize) {
        let delay =
            self.world.choose.duration((Nanos::ZERO, DETECTION_TIME_MAX), Stream::Etcd, &[connection as u64, 0, 0, 0]);
        self.world.schedule_step(self.world.now() + delay, EtcdStep::Reset { connection });
    }

    pub(super) fn receive_segment(&mut self, connection: usize, is_to_member: bool, message_id: MessageId) {
        let (from, to) = self.etcd_link(connection, is_to_member);
        self.world.network.record_arrival(from, to);
        let state = &mut self.state_mut().connections[connection];
        let bytes = state.in_flight[usize::from(is_to_member)].pop_front().expect("each segment arrives once");
        let is_received = if is_to_member {
            self.receive_at_gateway(connection, &bytes)
        } else if state.is_closed {
            false
        } else {
            state.received.extend_from_slice(&bytes);
            state.is_closed = bytes.is_empty();
            let client = state.client;
            self.wake_etcd_client(client);
            true
        };
        if self.world.is_traced() {
            let lost = TraceEvent::Lost { message_id, reason: Loss::ConnectionClosed };
            self.world.trace(if is_received { TraceEvent::Delivered { message_id } } else { lost });
        }
    }

    /// Passes a segment to the member's gateway. Returns false if the member's end of the connection is closed.
    fn receive_at_gateway(&mut self, connection: usize, bytes: &[u8]) -> bool {
        let Connection { client, node, member_end, .. } = self.state().connections[connection];
        let id = ConnectionId(connection as u64);
        let process = &self.world.processes[usize::from(node.0)];
        match member_end {
            MemberEnd::Closed => return false,
            MemberEnd::Open => {}
            MemberEnd::New if process.serves_clients() => {
                self.gateway(node).connect(id);
                self.identify_etcd_connection(node, id, client);
            }
            MemberEnd::New => {
                self.break_member_end(connection, process.is_powered_off);
                return false;
            }
        }
        if bytes.is_empty() {
            self.disconnect_at_gateway(node, id);
        } else {
            self.gateway(node).receive(id, bytes);
            self.sim_gateway(node).table_ids.readable.insert(id);
        }
        self.state_mut().connections[connection].member_end =
            if bytes.is_empty() { MemberEnd::Closed } else { MemberEnd::Open };
        self.wake_gateway(node);
        true
    }

    pub(super) fn reset_etcd_connection(&mut self, connection: usize) {
        let state = &mut self.state_mut().connections[connection];
        state.is_cut = [true; 2];
        state.is_closed = true;
        let client = state.client;
        let node = state.node;
        if std::mem::replace(&mut state.member_end, MemberEnd::Closed) == MemberEnd::Open {
            self.disconnect_at_gateway(node, ConnectionId(connection as u64));
            self.wake_gateway(node);
        }
        self.wake_etcd_client(client);
    }

    pub(super) fn break_etcd_connections(&mut self, node: NodeId, is_power_loss: bool) {
        for connection in 0..self.state().connections.len() {
            let state = &self.state().connections[connection];
            if state.node == node && state.member_end == MemberEnd::Open {
                self.break_member_end(connection, is_power_loss);
            }
        }
    }

    /// Breaks a connection whose member is down. If only the process died, its machine closes the connection. A
    /// machine without power sends nothing, so the client notices the break only later.
    fn break_member_end(&mut self, connection: usize, is_powered_off: bool) {
        if is_powered_off {
            self.state_mut().connections[connection].member_end = MemberEnd::Closed;
            self.schedule_reset(connection);
        } else {
            self.close_member_end(connection);
        }
    }
}
