//! The interface through which further protocols plug into the client ports.
//!
//! The server speaks only the native protocol. It owns all sockets, with their TLS, limits and timeouts. A connection
//! that begins with anything else belongs to the [`Gateway`] of its thread, which receives the connection's bytes and
//! returns the bytes to send. A gateway reaches the node on [local](ConnectionId::is_local) connections of its own.

use crate::seam::NodeStatus;
use bytes::Bytes;
use iosdb_core::{
    Caller, ConnectionId, Credentials, Input, Time,
    message::{ClientRequest, ClientResponse},
    work::Work,
};
use std::collections::{BTreeSet, VecDeque};

pub use iosdb_core::connections::{Calls, Scope};

/// What the server knows about the other end of a connection.
#[derive(Debug)]
pub struct RemoteClient {
    pub caller: Caller,
    pub scope: Scope,
    pub has_tls: bool,
    /// The connection may carry a password.
    pub is_confidential: bool,
}

/// The caller of a native connection after its login. An error means that the password could not be checked.
pub type LoginResult = (ConnectionId, Result<Caller, String>);

/// A message on a native connection, or a fault injected into it. See [`Gateway::intercept`].
#[derive(Debug)]
pub enum Traffic {
    Request(ClientRequest),
    Response(ClientResponse),
    /// The server must close the connection abruptly.
    Break,
}

/// Implements the protocols other than the native one, for one thread. The server may pass the id of any connection,
/// including a native or a closed one. The default methods suit a gateway that keeps no connections.
pub trait Gateway: Calls {
    fn connect(&mut self, id: ConnectionId, remote: RemoteClient);
    fn set_scope(&mut self, _id: ConnectionId, _scope: Scope) {}
    fn receive(&mut self, _id: ConnectionId, _bytes: &[u8]) {}
    /// The client has closed its sending direction, but may still wait for responses.
    fn end_of_input(&mut self, _id: ConnectionId) {}
    fn disconnect(&mut self, id: ConnectionId);

    /// Checks the password of a native connection. [`Gateway::take_logins`] returns the result.
    fn log_in(&mut self, id: ConnectionId, remote: RemoteClient, credentials: Credentials);
    /// The logins that [`Gateway::serve`] has finished.
    fn take_logins(&mut self) -> Vec<LoginResult>;

    /// Whether all traffic of native connections goes to [`Gateway::intercept`]. The server calls this only once.
    fn injects_faults(&self) -> bool {
        false
    }
    /// Returns the traffic to deliver at once, or `None` if the gateway holds it back.
    fn intercept(&mut self, _now: Time, _id: ConnectionId, traffic: Traffic) -> Option<Traffic> {
        Some(traffic)
    }
    /// The traffic that was held back, and that the last [`Gateway::serve`] has released.
    fn take_released_traffic(&mut self) -> Vec<(ConnectionId, Traffic)> {
        Vec::new()
    }

    /// The connections with new output.
    fn take_connections_with_output(&mut self) -> BTreeSet<ConnectionId> {
        BTreeSet::new()
    }
    fn take_output(&mut self, id: ConnectionId) -> Bytes;
    /// The connections to close after their last output, each with the reason.
    fn take_closed_connections(&mut self) -> Vec<(ConnectionId, String)>;

    /// Whether [`Gateway::serve`] has work without waiting for anything.
    fn is_active(&self) -> bool;
    /// Like [`Gateway::is_active`], but timers and other threads count too.
    fn is_due(&self, _now: Time) -> bool {
        self.is_active()
    }
    fn deadline(&self) -> Option<Time> {
        None
    }
    /// Whether a request waits for [`NodeStatus::diagnostics`].
    fn needs_diagnostics(&self) -> bool {
        false
    }
    /// Advances the requests until `budget` is used up, and appends inputs for the node to `inputs`. Returns the work.
    fn serve(&mut self, now: Time, status: NodeStatus, budget: Work, inputs: &mut VecDeque<Input>) -> Work;
    /// Called instead of `serve` until the node is open. With `lacks_data`, the member is waiting to join a cluster.
    fn serve_without_node(&mut self, _now: Time, _lacks_data: bool) {}
    fn on_node_response(&mut self, _now: Time, _local: ConnectionId, _response: ClientResponse) {}
    fn on_node_close(&mut self, _now: Time, _local: ConnectionId) {}
    /// Sets the size to which the gateway compacts the service's history, unless its own limit is lower.
    fn limit_history(&mut self, _bytes: u64) {}
    /// Aborts all requests, because the node has stopped.
    fn stop(&mut self, _now: Time) {}

    /// Whether the gateway accepts more input on a connection. False while it waits for the client to read a response.
    fn accepts_input(&self, _id: ConnectionId) -> bool {
        true
    }
    /// Whether the head of a first request has arrived.
    fn has_identified_protocol(&self, _id: ConnectionId) -> bool {
        false
    }
    /// Whether a request is in progress that may never finish by itself.
    fn has_active_call(&self, _id: ConnectionId) -> bool {
        false
    }
    /// The caller of the connection's latest request. It is used only to list connections and to read from them fairly,
    /// and grants no permissions.
    fn last_caller(&self, _id: ConnectionId) -> Option<&Caller> {
        None
    }
    /// Whether the client has begun to download a snapshot on this connection, and may therefore pause for long.
    fn has_download(&self, _id: ConnectionId) -> bool {
        false
    }

    /// How many requests were rejected because of overload.
    fn rejected_calls(&self) -> u64 {
        0
    }
    /// Updates this thread's part of the metrics.
    fn publish_metrics(&self) {}
}

/// The response to a client that uses another protocol. Such a client most likely speaks HTTP.
const REJECTION: &str = "HTTP/1.1 501 Not Implemented\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
                       this member speaks only the native protocol of Ios; try `ios status`\n";

/// The gateway of a member without further protocols, and without users.
#[derive(Default)]
pub(crate) struct NativeOnly {
    closed: Vec<(ConnectionId, String)>,
    awaiting_rejection: BTreeSet<ConnectionId>,
    logins: Vec<LoginResult>,
}

impl Calls for NativeOnly {}

impl Gateway for NativeOnly {
    fn connect(&mut self, id: ConnectionId, _: RemoteClient) {
        self.closed.push((id, "it does not speak the native protocol".to_owned()));
        self.awaiting_rejection.insert(id);
    }

    fn disconnect(&mut self, id: ConnectionId) {
        self.awaiting_rejection.remove(&id);
    }

    /// Rejects every password. The service decides what a caller with rejected credentials may do.
    fn log_in(&mut self, id: ConnectionId, remote: RemoteClient, _: Credentials) {
        self.logins.push((id, Ok(remote.caller.with_rejected_credentials())));
    }

    fn take_output(&mut self, id: ConnectionId) -> Bytes {
        if self.awaiting_rejection.remove(&id) { REJECTION.into() } else { Bytes::new() }
    }

    fn take_closed_connections(&mut self) -> Vec<(ConnectionId, String)> {
        std::mem::take(&mut self.closed)
    }

    fn is_active(&self) -> bool {
        !self.logins.is_empty()
    }

    fn serve(&mut self, _: Time, _: NodeStatus, _: Work, _: &mut VecDeque<Input>) -> Work {
        0
    }

    fn take_logins(&mut self) -> Vec<LoginResult> {
        std::mem::take(&mut self.logins)
    }
}
