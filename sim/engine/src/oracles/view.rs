//! What an oracle may read of members and clients, besides the events that it has seen.

use crate::system_under_test::AnyService;
use bytes::Bytes;
use iosdb_checker::history::History;
use iosdb_core::{
    ConnectionId, Node, NodeId, ReadDisk, Revision, Sequence, SessionId, Time, View,
    client::{Client, ExecutionMode},
};

/// The connection that carries an operator's commands; it belongs to no client.
pub const OPERATOR_CONNECTION: ConnectionId = ConnectionId(u64::MAX);

/// Whether a connection of a node belongs to the node's own gateway.
pub fn is_gateway(connection: ConnectionId) -> bool {
    connection.is_local() && connection != OPERATOR_CONNECTION
}

/// A read-only view of the cluster at the time of an event.
pub trait ClusterView {
    fn member(&self, id: NodeId) -> Member<'_>;
    /// The member's node, or `None` while it is down. Cheaper than [`ClusterView::member`], which also computes the
    /// other fields.
    fn node(&self, id: NodeId) -> Option<&Node<AnyService>> {
        self.member(id).node
    }
    /// The time on the member's own clock.
    fn local_time(&self, id: NodeId) -> Time;
    fn is_clock_frozen(&self, id: NodeId) -> bool;
    fn is_disk_idle(&self, id: NodeId) -> bool;
    fn disk(&self, id: NodeId) -> Box<dyn ReadDisk + '_>;
    /// Whether the link between two endpoints of the network is blocked or clogged in either direction.
    fn is_cut(&self, first: u8, second: u8) -> bool;
    fn client(&self, client: u8) -> &Client;
    /// Whether the client of a native connection is paused. `None` if it no longer uses the connection.
    fn is_client_paused(&self, connection: ConnectionId) -> Option<bool>;
    /// A client's connections and their members. `None` if the client is paused or connecting, or if a connection does
    /// not work.
    fn working_connections(&self, client: u8) -> Option<Vec<(ConnectionId, NodeId)>>;
    fn history(&self) -> &History;
    fn records(&self) -> &[OperationRecord];
    /// The write of a load whose latest attempt has this key, while its client waits for it.
    fn pending_load_write(&self, key: (SessionId, Sequence)) -> Option<&OperationRecord>;
}

/// The state of one member's process and machine.
#[derive(Clone, Copy)]
pub struct Member<'a> {
    pub id: NodeId,
    /// `None` while the member is down.
    pub node: Option<&'a Node<AnyService>>,
    /// The view that the member leads, according to its own trace events.
    pub led_view: Option<View>,
    /// The highest feature level that the member's binary supports.
    pub max_feature_level: u32,
    pub paused: bool,
    /// Whether an orderly shutdown was requested.
    pub is_stopping: bool,
    pub has_flipped_bit: bool,
    /// Whether the member has a new data directory that is to take over the vote of the old one automatically.
    pub awaits_vote: bool,
    /// Whether a fault affects the member's machine, other than by `disk_delay`.
    pub is_impaired: bool,
    /// The delay that a fault adds to each disk operation.
    pub disk_delay: iosdb_core::Nanos,
    /// The rate in bytes per second to which a fault limits the member's links, or 0 for no limit.
    pub link_throttle: u64,
    /// The rate in bytes per second to which a fault limits the member's disk, or 0 for no limit.
    pub disk_throttle: u64,
}

/// The details of an operation that the checker's history does not contain. The simulator keeps a list of these
/// records, in the same order as the operations of the history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OperationRecord {
    pub client: u8,
    /// The operation's number within the client, from 1.
    pub number: u32,
    pub execution_mode: ExecutionMode,
    /// The encoded request.
    pub request: Bytes,
    /// Session and sequence number of the latest attempt; they change if the operation moves to a new session.
    pub key: Option<(SessionId, Sequence)>,
    pub origin: Origin,
}

/// The source of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// A line of the plan.
    Plan,
    /// The generated workload.
    Workload,
    /// The liveness phase.
    Liveness,
    /// A burst, or a load that sends writes at a fixed rate without waiting for replies.
    Load,
    /// A probe that checks whether service is normal after a load.
    Probe,
    /// A change to keys of the history at this revision, made by a request outside the history or by the expiry of a
    /// lease.
    Outside(Revision),
}
