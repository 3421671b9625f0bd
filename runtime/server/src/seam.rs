//! The values that pass between the event loop and the client side. The *client side* is the part of the server that
//! owns the client connections and their protocols.
//!
//! ```text
//! client side --> Input::{Client, FlowControl, ClientClosed}, ClientUsage --> event loop
//! client side <-- Output::{Reply, Close}, NodeStatus                      <-- event loop
//! ```
//! Neither side borrows from the other, so the client side can run on another thread or in a simulator. A
//! [`NodeStatus`] must not describe an older state than any reply that the client side has already received.

use crate::overview::Overview;
use iosdb_core::{
    Caller, Input, Latencies, Nanos, NodeId, Output, Revision, SessionId, Unavailability,
    connections::NodeMemory,
    message::{Certificate, Rejections, Report, Status, Storage, Usage, Utilization},
    permissions::AuthStatus,
    service::Activity,
};
use std::{collections::BTreeMap, sync::Arc};

/// The part of a member's status that is cheap enough to pass to the client side in every loop iteration.
#[derive(Clone, Debug)]
pub struct MemberStatus {
    pub status: Status,
    /// Set while the member cannot serve writes and linearizable reads.
    pub unavailability: Option<Unavailability>,
    /// Changes before this revision are compacted.
    pub oldest_revision: Revision,
    pub usage: Usage,
    /// The bytes for the state and its history that the member announces at present.
    pub capacity_bytes: Option<u64>,
    pub auth: AuthStatus,
    /// See [`Node::state_age`](iosdb_core::Node::state_age).
    pub state_age: Nanos,
    pub storage: Storage,
    /// What the node holds of the [memory pool](crate::ClientLimits::pool).
    pub memory: NodeMemory,
    /// The time of day in nanoseconds since 1970.
    pub unix_ns: u64,
}

/// The state of the node at one point in time.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    pub member: MemberStatus,
    /// Present if the client side has requested them.
    pub diagnostics: Option<Box<Diagnostics>>,
}

/// How much of the status the client side needs. Diagnostics are too expensive to compute for every request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StatusDetail {
    Basic,
    Diagnostics,
}

/// The data from which health checks and metrics are computed.
#[derive(Clone, Debug)]
pub struct Diagnostics {
    pub report: Report,
    pub(crate) latencies: Latencies,
    /// Counts of rejections since the member started.
    pub(crate) rejections: Rejections,
    pub overview: Option<Arc<Overview>>,
    pub(crate) activity: Activity,
    pub(crate) auth_revision: u64,
    /// The nodes that are announced or wait to become voters, and whether each is connected to this member.
    pub(crate) learners: BTreeMap<NodeId, bool>,
    /// The oldest revision that can be read.
    pub(crate) compacted: Revision,
    pub(crate) watches: WatchCounts,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WatchCounts {
    pub(crate) open: u64,
    /// The number of watches that have not been sent all events of the current revision.
    pub(crate) behind: u64,
}

/// The part of a member's report that only the client side knows.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientUsage {
    pub(crate) connections: Utilization,
    /// Bytes of incomplete requests and unsent responses.
    pub(crate) memory: Utilization,
    /// Counts of rejections caused by the limits of the client side, since the member started.
    pub(crate) rejections: Rejections,
    pub(crate) certificate: Option<Certificate>,
}

/// An open connection, as an operator sees it.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionStatus {
    pub(crate) caller: Caller,
    pub(crate) protocol: &'static str,
    pub(crate) age: Nanos,
    pub(crate) idle: Nanos,
    pub(crate) unsent_bytes: usize,
    pub(crate) sessions: Vec<SessionId>,
}

const _: () = {
    const fn assert_send<T: Send + 'static>() {}
    assert_send::<(Input, ClientUsage, Output, NodeStatus)>();
};
