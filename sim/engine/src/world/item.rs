//! Items of the event queue: everything that is scheduled to happen, unless it is cancelled or its target has
//! restarted.

use super::{bulk_lane::Signal, claims::ClaimStep, faults::Occurrence, trace_event::MessageId, watches::WatchStep};
use crate::choice::mix;
use crate::scenario::event::Subject;
use iosdb_core::{
    ids::{ConnectionId, NodeId, OpId},
    interface::{DiskResult, Input},
    message::{ClientRequest, ClientResponse, PeerMessage},
};

/// An incarnation of a member or of a client's process, counted from 1. An item for an earlier incarnation is stale and
/// has no effect.
pub type Life = u32;

/// One scheduled event.
#[derive(Clone, Debug)]
pub enum Item {
    /// A message between members arrives, at whichever incarnation of the receiver is running.
    Deliver {
        from: NodeId,
        to: NodeId,
        message_id: MessageId,
        message: PeerMessage,
    },
    /// A piece of bulk data arrives at a member, or its echo.
    Signal(Signal),
    Request {
        connection: ConnectionId,
        message_id: MessageId,
        request: ClientRequest,
    },
    /// A member's response arrives at a client.
    Response {
        connection: ConnectionId,
        message_id: MessageId,
        response: ClientResponse,
    },
    /// A client asks for a connection.
    Connect {
        /// The client and its incarnation.
        client: (u8, Life),
        /// The index of the address that it connects to.
        endpoint: usize,
        /// The number of the attempt, so that a late answer to an earlier one is recognised.
        attempt: u32,
        /// The member that the client expects at that address.
        node: NodeId,
    },
    /// The answer to [`Item::Connect`].
    ConnectAnswered {
        /// The client and its incarnation.
        client: (u8, Life),
        endpoint: usize,
        attempt: u32,
        /// `None` if the connection was refused.
        connection: Option<ConnectionId>,
    },
    /// A client learns that a connection is broken.
    Broken {
        connection: ConnectionId,
    },
    /// A member learns that a client has closed a connection.
    HungUp {
        connection: ConnectionId,
        message_id: MessageId,
    },
    /// A member learns whether the client accepts more responses (backpressure). The state is read when this happens.
    Flow {
        connection: ConnectionId,
    },
    /// Unreadable bytes arrive on a connection; the receiver closes it.
    Unreadable {
        connection: ConnectionId,
        /// Whether the client is the receiver.
        by_client: bool,
    },
    /// A member learns that its link to a peer works or is broken.
    Link {
        /// The member that learns it, and its incarnation.
        node: (NodeId, Life),
        /// The peer and its incarnation.
        peer: (NodeId, Life),
        up: bool,
    },
    /// The end of a driver's loop iteration.
    Turn {
        node: NodeId,
    },
    Timer {
        node: NodeId,
    },
    /// A member's processor is done with a message.
    Processed {
        /// The member and its incarnation.
        node: (NodeId, Life),
    },
    /// A disk operation ends.
    DiskDone {
        /// The member and its incarnation.
        node: (NodeId, Life),
        op: OpId,
    },
    /// A disk operation ended while its node was paused; the node now learns of it.
    DiskTold {
        /// The member and its incarnation.
        node: (NodeId, Life),
        op: OpId,
        result: DiskResult,
    },
    /// The driver tells a node whether its disk takes no writes.
    DiskBlocked {
        /// The member and its incarnation.
        node: (NodeId, Life),
        blocked: bool,
    },
    ClientTimer {
        /// The client and its incarnation.
        client: (u8, Life),
    },
    /// A client begins its next generated operation.
    Begin {
        client: u8,
        /// The position among the client's generated operations.
        number: u32,
    },
    /// A client does something with a watch.
    Watch {
        /// The client and its incarnation.
        client: (u8, Life),
        step: WatchStep,
    },
    /// Something happens to a client's claim to the lock.
    Claim {
        /// The client and its incarnation.
        client: (u8, Life),
        step: Box<ClaimStep>,
    },
    /// A client that moves money sends its next request.
    Transfer {
        /// The client and its incarnation.
        client: (u8, Life),
    },
    /// A client attempts the next operation of the liveness phase.
    Fresh {
        client: u8,
    },
    /// An operator asks for the next part of a backup.
    Backup {
        node: NodeId,
        request: Box<ClientRequest>,
    },
    /// A line of the plan acts.
    Line {
        /// The line's position in the plan.
        line: usize,
        /// The node whose event triggered it.
        it: Option<NodeId>,
    },
    /// The downtime of a node is over: it starts, provided this was its latest incarnation. Zero is the time before its
    /// first start.
    Start {
        node: NodeId,
        life: Life,
    },
    /// A fault of the plan ends, or begins again.
    Fault {
        occurrence: Occurrence,
        begins: bool,
    },
}

impl Item {
    /// A word that identifies this item in the run's digest. Message contents are left out: they follow from the nodes'
    /// behaviour, and the digest includes state hashes whenever batches are applied.
    pub fn word(&self) -> u64 {
        let (kind, a, b) = match self {
            Item::Deliver { from, to, message, .. } => {
                let subject = Subject::of(message);
                let view = subject.view.map_or(0, |view| view.round << 8 | u64::from(view.node.0));
                let index = subject.index.map_or(0, |index| index.0);
                let ends = u64::from(from.0) << 8 | u64::from(to.0);
                (1, ends << 8 | subject.kind as u64, mix(view) ^ index)
            }
            Item::Request { connection, .. } => (2, connection.0, 0),
            Item::Response { connection, .. } => (3, connection.0, 0),
            Item::Connect { client, endpoint, .. } => (4, u64::from(client.0), *endpoint as u64),
            Item::ConnectAnswered { client, endpoint, connection, .. } => {
                (5, u64::from(client.0), (*endpoint as u64) << 1 | u64::from(connection.is_some()))
            }
            Item::Broken { connection } => (6, connection.0, 0),
            Item::HungUp { connection, .. } => (7, connection.0, 0),
            Item::Link { node, peer, up } => (8, u64::from(node.0.0) << 8 | u64::from(peer.0.0), u64::from(*up)),
            Item::Turn { node } => (9, u64::from(node.0), 0),
            Item::Timer { node } => (10, u64::from(node.0), 0),
            Item::DiskDone { node, op } => (11, u64::from(node.0.0), op.0),
            Item::DiskTold { node, op, .. } => (12, u64::from(node.0.0), op.0),
            Item::DiskBlocked { node, blocked } => (20, u64::from(node.0.0), u64::from(*blocked)),
            Item::ClientTimer { client } => (13, u64::from(client.0), 0),
            Item::Begin { client, number } => (14, u64::from(*client), u64::from(*number)),
            Item::Watch { client, .. } => (21, u64::from(client.0), u64::from(client.1)),
            Item::Claim { client, .. } => (22, u64::from(client.0), u64::from(client.1)),
            Item::Transfer { client } => (23, u64::from(client.0), u64::from(client.1)),
            Item::Backup { node, .. } => (24, u64::from(node.0), 0),
            Item::Signal(signal) => (26, u64::from(signal.lane.0.0), u64::from(signal.lane.1.0)),
            Item::Processed { node } => (25, u64::from(node.0.0), 0),
            Item::Fresh { client } => (17, u64::from(*client), 0),
            Item::Line { line, it } => (15, *line as u64, it.map_or(0, |node| u64::from(node.0) + 1)),
            Item::Start { .. } | Item::Fault { .. } => (16, 0, 0),
            Item::Flow { connection } => (19, connection.0, 0),
            Item::Unreadable { connection, by_client } => (18, connection.0, u64::from(*by_client)),
        };
        mix(a.wrapping_mul(31).wrapping_add(kind)).wrapping_add(b)
    }

    /// Converts an item that is addressed to a member to the node's input; `None` for all others.
    pub fn into_input(self) -> Option<Input> {
        Some(match self {
            Item::Deliver { from, message, .. } => Input::Peer { from, message },
            Item::Request { connection, request, .. } => Input::Client { connection, request },
            Item::HungUp { connection, .. } | Item::Unreadable { connection, .. } => Input::Gone { connection },
            Item::Link { peer, up, .. } => Input::Link { peer: peer.0, up },
            Item::DiskTold { op, result, .. } => Input::Disk { op, result },
            Item::DiskBlocked { blocked, .. } => Input::DiskBlocked { blocked },
            Item::Turn { .. } | Item::Timer { .. } => Input::Wake,
            _ => return None,
        })
    }
}
