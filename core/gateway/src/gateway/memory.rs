//! Accounts for the memory of connections and their calls, and frees it on demand.

use super::Gateway;
use crate::{
    connection::Scope, error, http2::STREAM_OVERHEAD_BYTES, ids::StreamId, limits::UNAUTHENTICATED_CALLS_MAX,
    rejections::Limit, services, transport::Protocol,
};
use iosdb_core::{Caller, ConnectionId};
use std::collections::BTreeMap;

impl Gateway {
    /// The memory in bytes of a connection on which no caller has been authenticated yet, including what `h2` retains.
    pub fn memory_of_unauthenticated(&self, connection: ConnectionId) -> usize {
        let Some(state) = self.connections.get(&connection) else { return 0 };
        // Streams stay open after a denial, and their requests queue up if the client reads no responses.
        state.memory
            + self.memory_of_calls(connection)
            + state.auth_checks.len() * STREAM_OVERHEAD_BYTES
            + state.protocol().map_or(0, Protocol::retained_bytes)
    }

    pub(super) fn memory_of_calls(&self, connection: ConnectionId) -> usize {
        self.call_by_stream.range(StreamId::all_of(connection)).map(|(_, call)| self.calls.memory_of(*call)).sum()
    }

    /// Bytes of incomplete messages, unread replies, and the buffers of calls. The driver limits this total with
    /// [`Gateway::shed_memory`], and by closing connections.
    pub fn memory(&self) -> usize {
        self.connection_memory + self.calls.memory().saturating_sub(self.cancellations.memory())
    }

    /// Checks that nothing is kept for a request that has ended, as [`iosdb_core::Node::audit`] does for a node.
    pub fn audit(&self) -> iosdb_core::audit::AuditResult {
        self.calls.audit()
    }

    /// The share of each connection in [`Gateway::memory`].
    pub fn memory_by_connection(&self) -> BTreeMap<ConnectionId, usize> {
        let mut shares: BTreeMap<_, _> = self.connections.iter().map(|(id, state)| (*id, state.memory)).collect();
        for (call, (stream, _)) in &self.stream_by_call {
            *shares.entry(stream.connection).or_default() += self.calls.memory_of(*call);
        }
        shares
    }

    /// Aborts a connection's streams, largest first, until at least `bytes` bytes are freed. Returns the bytes freed.
    /// Does nothing and returns `None` if the streams together hold fewer than `buffered_min` bytes.
    pub fn shed_memory(&mut self, connection: ConnectionId, bytes: usize, buffered_min: usize) -> Option<usize> {
        let mut streams = self.protocol(connection)?.abortable_streams();
        for (number, buffered) in &mut streams {
            let call = self.call_by_stream.get(&StreamId { connection, number: *number });
            *buffered += call.map_or(0, |call| self.calls.memory_of(*call));
        }
        if streams.iter().map(|(_, buffered)| buffered).sum::<usize>() < buffered_min {
            return None;
        }
        streams.sort_unstable_by_key(|(number, buffered)| (*buffered, *number));
        // The call's write may have been executed, so use a status code that clients treat as an unknown outcome.
        let details = "the memory for clients is used up, and this call holds the most";
        let error = error::Error::limit_exceeded(error::Code::Unavailable, Limit::ClientsMemory, details);
        let protocol = self.protocol_mut(connection)?;
        let mut events = Vec::new();
        let mut freed = 0;
        while freed < bytes
            && let Some((number, buffered)) = streams.pop()
        {
            protocol.abort(number, error.clone(), &mut events);
            freed += buffered;
        }
        events.into_iter().for_each(|event| self.handle_event(connection, event));
        self.update_memory(connection);
        self.active_connections.insert(connection);
        Some(freed)
    }

    pub(super) fn update_memory(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let memory =
            connection.protocol().map_or(0, |protocol| protocol.buffered_bytes() + protocol.pipe().unsent_bytes());
        self.connection_memory = self.connection_memory - std::mem::replace(&mut connection.memory, memory) + memory;
    }

    /// Whether the limits for unauthenticated clients allow one more call. Without these limits, such clients could use
    /// up `calls_max`, because some methods need no authentication, and a call may stay open forever.
    pub(super) fn has_capacity_for_unauthenticated(
        &self,
        connection: ConnectionId,
        caller: &Caller,
        path: &str,
    ) -> bool {
        const PROBES_PER_CONNECTION_MAX: usize = 16;
        if self.scope(connection) == Scope::Monitoring {
            return self.in_flight_counts.get(&connection).is_none_or(|count| *count < PROBES_PER_CONNECTION_MAX);
        }
        !self.is_auth_enabled()
            || caller.borrowed().user().is_some()
            || self.calls.call_count_of(caller) < UNAUTHENTICATED_CALLS_MAX
            || services::find(path).is_some_and(|(requirement, _)| !requirement.is_public())
    }
}
