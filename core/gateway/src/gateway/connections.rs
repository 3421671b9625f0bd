//! What a driver tells the gateway about each connection, and what it may ask about one.

use super::Gateway;
use crate::{
    connection::{Connection, Scope},
    http2::PARSED_BYTES_MAX,
    ids::StreamId,
    transport::Protocol,
};
use bytes::Bytes;
use http::HeaderValue;
use iosdb_core::{Caller, ConnectionId, Time};
use std::{collections::BTreeSet, rc::Rc};

/// An unauthenticated connection takes no more input while this many bytes wait to be parsed. The HTTP libraries parse
/// all their input at once when they are unblocked, so this bounds the work of one [`Gateway::advance`].
const UNAUTHENTICATED_INPUT_MAX: usize = 4 << 10;

impl Gateway {
    /// Adds a new connection. Its id must not have been used before.
    pub fn connect(&mut self, connection: ConnectionId) {
        self.connections.insert(connection, Connection::new(self.http_rules.clone(), &self.limits));
        self.active_connections.insert(connection);
    }

    /// Restricts which requests a connection may make from now on, or lifts a restriction.
    pub fn set_scope(&mut self, connection: ConnectionId, scope: Scope) {
        if let Some(state) = self.connections.get_mut(&connection) {
            state.scope = scope;
        }
    }

    /// Sets the caller (address and user) of a connection's requests. The gateway fills in the name of the client
    /// application from each request's `User-Agent` header.
    pub fn set_caller(&mut self, connection: ConnectionId, caller: Caller) {
        if let Some(state) = self.connections.get_mut(&connection) {
            state.caller = caller;
        }
    }

    /// Allows passwords on a connection, for example because it uses TLS or loopback.
    pub fn set_confidential(&mut self, connection: ConnectionId) {
        self.connections.entry(connection).and_modify(|state| state.is_confidential = true);
    }

    /// Exempts a new connection from [`HttpRules::plaintext_hosts`].
    pub fn allow_any_host(&mut self, connection: ConnectionId) {
        if let Some(state) =
            self.connections.get_mut(&connection).filter(|state| !state.http_rules.plaintext_hosts.is_empty())
        {
            Rc::make_mut(&mut state.http_rules).plaintext_hosts.clear();
        }
    }

    pub(super) fn is_confidential(&self, connection: ConnectionId) -> bool {
        self.connections.get(&connection).is_some_and(|state| state.is_confidential)
    }

    /// The caller of a request. A connection rarely changes its user agent, so most requests allocate nothing.
    pub(super) fn caller_of(&mut self, connection: ConnectionId, user_agent: Option<&HeaderValue>) -> Caller {
        let Some(Connection { caller, .. }) = self.connections.get_mut(&connection) else { return Caller::ANONYMOUS };
        let program = user_agent.map_or(&[][..], |agent| &agent.as_bytes()[..agent.len().min(Caller::PROGRAM_MAX)]);
        if caller.borrowed().program().unwrap_or_default().as_bytes() != program {
            *caller = caller.with_program(program);
        }
        caller.clone()
    }

    /// Whether any request of a connection has had a valid token or password.
    pub fn has_had_user(&self, connection: ConnectionId) -> bool {
        self.connections.get(&connection).is_some_and(|state| state.has_had_user)
    }

    /// The caller to show in lists of connections: the last caller that sent credentials on this connection. If no
    /// caller sent any, this returns the caller from [`Gateway::set_caller`].
    pub fn last_caller(&self, connection: ConnectionId) -> Option<&Caller> {
        self.connections.get(&connection).map(|state| state.last_login.as_ref().unwrap_or(&state.caller))
    }

    pub(super) fn scope(&self, connection: ConnectionId) -> Scope {
        self.connections[&connection].scope
    }

    /// Buffers bytes received on a connection.
    pub fn receive(&mut self, connection: ConnectionId, bytes: &[u8]) {
        if let Some(state) = self.connections.get_mut(&connection) {
            state.receive(bytes);
            self.active_connections.insert(connection);
        }
    }

    pub fn disconnect(&mut self, connection: ConnectionId) {
        if let Some(closed) = self.connections.remove(&connection) {
            self.connection_memory -= closed.memory;
            for call in closed.auth_checks.into_iter().filter(|call| self.awaiting_auth.remove(call).is_some()) {
                self.calls.cancel(call);
            }
            self.cancel_all(connection);
        }
    }

    /// Whether a connection accepts more input. A connection whose input buffer is full accepts input again once its
    /// client reads a response. An unauthenticated connection also waits until its credentials are verified.
    pub fn accepts_input(&self, connection: ConnectionId) -> bool {
        let Some(state) = self.connections.get(&connection) else { return true };
        if state.is_unauthenticated(self.is_auth_enabled()) {
            // `h2` keeps reading while its output is blocked, and queues responses of its own. So stop its input
            // instead.
            let is_output_blocked = state.protocol().is_some_and(|protocol| protocol.pipe().is_full());
            if is_output_blocked || state.unread_bytes() >= UNAUTHENTICATED_INPUT_MAX {
                return false;
            }
        }
        // While the gateway is behind with parsing, further input waits in the client's socket.
        if state.waits_to_advance && state.unread_bytes() >= PARSED_BYTES_MAX {
            return false;
        }
        (state.has_had_user || state.auth_checks.is_empty()) && state.protocol().is_none_or(Protocol::accepts_input)
    }

    /// Records that the client has half-closed the connection. The gateway closes it fully after the last response.
    pub fn end_of_input(&mut self, connection: ConnectionId) {
        if let Some(state) = self.connections.get_mut(&connection) {
            state.end_of_input();
            self.active_connections.insert(connection);
        }
    }

    /// When a connection times out if its client stays inactive.
    pub fn deadline_of(&self, connection: ConnectionId) -> Option<Time> {
        self.connections.get(&connection).filter(|state| !state.has_download).and_then(Connection::deadline)
    }

    /// Whether the client has begun to download a snapshot on this connection. It may then pause, so the gateway's
    /// timeouts no longer apply.
    pub fn has_download(&self, connection: ConnectionId) -> bool {
        self.connections.get(&connection).is_some_and(|state| state.has_download)
    }

    /// Aborts the streams of a connection that have timed out. If there are none, returns false: the timeout is then
    /// that of the whole connection.
    pub fn abort_stalled(&mut self, now: Time, connection: ConnectionId) -> bool {
        let has_stalled = self.protocol_mut(connection).is_some_and(|protocol| protocol.abort_stalled(now));
        if has_stalled {
            self.active_connections.insert(connection);
        }
        has_stalled
    }

    pub(super) fn protocol(&self, connection: ConnectionId) -> Option<&dyn Protocol> {
        self.connections.get(&connection)?.protocol()
    }

    pub(super) fn protocol_mut(&mut self, connection: ConnectionId) -> Option<&mut (dyn Protocol + 'static)> {
        self.connections.get_mut(&connection)?.protocol_mut()
    }

    /// Whether a connection has received the complete head of a request, or the preface of HTTP/2. This identifies the
    /// client's protocol, not its user.
    pub fn has_identified_protocol(&self, connection: ConnectionId) -> bool {
        self.protocol(connection).is_some_and(Protocol::has_identified_protocol)
    }

    /// The protocol of a connection. `None` until its first bytes have arrived.
    pub fn transport(&self, connection: ConnectionId) -> Option<crate::Transport> {
        self.protocol(connection).map(Protocol::transport)
    }

    /// Whether a connection has a call or request in flight.
    pub fn is_busy(&self, connection: ConnectionId) -> bool {
        self.in_flight_counts.contains_key(&connection)
    }

    /// Whether a connection has a call in flight.
    pub fn has_active_call(&self, connection: ConnectionId) -> bool {
        self.call_by_stream.range(StreamId::all_of(connection)).next().is_some()
    }

    /// Takes the set of connections that have output to send.
    pub fn take_connections_with_output(&mut self) -> BTreeSet<ConnectionId> {
        std::mem::take(&mut self.connections_with_output)
    }

    /// Takes the bytes to send on a connection. If the output buffer was full, more may follow in the next iteration.
    pub fn take_output(&mut self, connection: ConnectionId) -> Bytes {
        let Some(state) = self.connections.get_mut(&connection) else { return Bytes::new() };
        let output = state.protocol_mut().map_or(Bytes::new(), Protocol::take_output);
        state.memory -= output.len();
        self.connection_memory -= output.len();
        if self.reached_limits.record("output_bytes_max", output.len() >= self.limits.output_bytes_max) {
            self.active_connections.insert(connection);
        }
        output
    }

    /// Connections that the gateway has closed, with the reasons.
    pub fn take_closed_connections(&mut self) -> Vec<(ConnectionId, String)> {
        std::mem::take(&mut self.closed_connections)
    }

    pub(super) fn end_connections(&mut self, now: Time) {
        self.calls.stop();
        self.deliver_outputs();
        for connection in self.connections.keys().copied().collect::<Vec<_>>() {
            if let Some(protocol) = self.protocol_mut(connection) {
                protocol.stop();
                self.advance(now, connection);
            }
        }
    }

    /// Closes a connection once its remaining output is sent.
    pub(super) fn close(&mut self, connection: ConnectionId, reason: String) {
        self.closed_connections.push((connection, reason));
        self.cancel_all(connection);
    }
}
