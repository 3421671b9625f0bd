//! What the table needs to know about a connection, and about the calls that the gateway serves on it.

use crate::{ConnectionId, Time, fair::Tenant};
use alloc::collections::BTreeMap;
use core::net::SocketAddr;

/// The requests that a connection may make. Every scope allows health checks and metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    Full,
    /// The connection was opened beyond the connection limit. Its other requests are rejected with an overload error.
    OverLimit,
    /// The connection uses the `metrics` address. Its other requests are forbidden.
    Monitoring,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProtocolKind {
    /// The TLS handshake is under way, or the client has sent nothing yet.
    Unknown,
    Native,
    /// Any protocol of the gateway.
    Http,
    /// The member sends its final output, and then waits for the client to close.
    Closing,
}

/// The table's record of a connection. It is stored in the connection, so that one lookup finds both.
#[derive(Debug)]
pub struct Entry {
    pub address: SocketAddr,
    /// Which requests are allowed at the listener that accepted the connection.
    pub listener_scope: Scope,
    pub opened_at: Time,
    /// When a request or a response last made progress. The driver updates it.
    pub active_at: Time,
    /// The client downloads a snapshot, so it may stop reading for long. The driver sets it.
    pub may_pause: bool,
    /// Whether the listener offers TLS.
    pub(super) has_tls: bool,
    pub(super) is_over_limit: bool,
    /// The bytes charged to the memory budget for this connection.
    pub(super) charged_bytes: usize,
    /// How many of `charged_bytes` also count toward the limit for unidentified connections.
    pub(super) charged_unidentified_bytes: usize,
}

impl Entry {
    pub fn new(now: Time, address: SocketAddr, listener_scope: Scope, has_tls: bool) -> Self {
        Self {
            address,
            listener_scope,
            opened_at: now,
            active_at: now,
            may_pause: false,
            has_tls,
            is_over_limit: false,
            charged_bytes: 0,
            charged_unidentified_bytes: 0,
        }
    }

    /// Whether the connection was accepted although the connection limit, or its listener's share of it, was reached.
    #[inline]
    pub fn is_over_limit(&self) -> bool {
        self.is_over_limit
    }

    /// Which requests the client may currently make.
    pub fn scope(&self) -> Scope {
        if self.is_over_limit && self.listener_scope == Scope::Full { Scope::OverLimit } else { self.listener_scope }
    }

    /// The client's IP address, as a tenant.
    pub fn host(&self) -> Tenant {
        Tenant::of_address(self.address.ip())
    }
}

/// A driver's end of a client connection.
pub trait Connection {
    fn entry(&self) -> &Entry;
    fn entry_mut(&mut self) -> &mut Entry;
    fn protocol_kind(&self) -> ProtocolKind;
    /// Whether a native request was admitted while the connection was not over-limit, or the head of an HTTP request
    /// has arrived.
    fn has_sent_request(&self) -> bool;
    /// Whether a certificate or a native login has named a user.
    fn has_user(&self) -> bool;
    /// While a TLS handshake is under way: the bytes received so far. The TLS session may hold all of them.
    fn handshake_bytes(&self) -> Option<usize>;
    /// Bytes of responses that wait for the socket.
    fn queued_bytes(&self) -> usize;
    /// The memory of unsent responses and of an incomplete native request. The gateway counts its own buffers.
    fn held_bytes(&self) -> usize;

    /// Whether the connection is known to come from a real client that the member serves.
    #[inline]
    fn is_identified(&self) -> bool {
        match self.protocol_kind() {
            ProtocolKind::Unknown => false,
            ProtocolKind::Native => self.has_sent_request(),
            ProtocolKind::Http => self.has_sent_request() && !self.entry().is_over_limit,
            ProtocolKind::Closing => !self.entry().is_over_limit,
        }
    }
}

/// The calls of the gateway, which serves all protocols but the native one. The table may pass the id of any
/// connection, including a native or a closed one. The default methods suit a gateway that keeps no connections.
pub trait Calls {
    /// Whether a request is arriving or in progress, so that the connection must not be evicted as idle.
    fn is_busy(&self, _id: ConnectionId) -> bool {
        false
    }
    /// Whether any request on the connection has had a valid token or password. This lifts the limits for
    /// unauthenticated clients, but grants no permissions.
    fn has_had_user(&self, _id: ConnectionId) -> bool {
        false
    }
    /// When a request of the connection times out.
    fn deadline_of(&self, _id: ConnectionId) -> Option<Time> {
        None
    }
    /// Aborts the requests that have timed out. If this returns false, the connection is closed.
    fn abort_stalled(&mut self, _now: Time, _id: ConnectionId) -> bool {
        false
    }
    /// The bytes held for all connections. They count against the memory for clients.
    fn memory(&self) -> usize {
        0
    }
    fn memory_by_connection(&self) -> BTreeMap<ConnectionId, usize> {
        BTreeMap::new()
    }
    /// The bytes held for an unauthenticated connection.
    fn memory_of_unauthenticated(&self, _id: ConnectionId) -> usize {
        0
    }
    /// Aborts requests to free about `bytes`, and returns how many it has freed. If the requests hold less than
    /// `held_min`, returns `None`, and the connection is closed.
    fn shed_memory(&mut self, _id: ConnectionId, _bytes: usize, _held_min: usize) -> Option<usize> {
        None
    }
}

/// The calls of a member without a gateway.
#[derive(Debug)]
pub struct NoCalls;

impl Calls for NoCalls {}
