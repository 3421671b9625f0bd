//! The limits for connections whose caller is not known.
//!
//! A connection counts as *unauthenticated* during its TLS handshake, and always at the `metrics` address. While
//! authentication is on, it stays unauthenticated until a certificate, a password or a token has identified a user.
//! Unauthenticated connections are read in small chunks, so that whatever they send, in any protocol, causes little
//! work in one loop iteration. They also have a separate share of the memory, so that they cannot crowd out
//! authenticated users.

use super::{
    connection::{Connection, Protocol},
    native::NativeState,
};
use crate::gateway::{Gateway, Scope};
use iosdb_core::{Caller, ConnectionId, Nanos, Time, fair::FairQueue, message::Rejection, wire::FrameError};
use iosdb_net::LogLimiter;
use std::collections::{BTreeMap, BTreeSet};

/// The size of one read. A step of a TLS handshake, which creates or verifies a signature, counts as a whole read.
pub(super) const READ_BYTES: usize = 4 << 10;
/// A shorter read counts as this many bytes.
pub(super) const READ_BYTES_MIN: usize = 256;
/// Maximum bytes read from all unauthenticated connections in one loop iteration. The last read may overshoot it. After
/// a restart all clients connect at once, and without a limit the member would miss heartbeats.
pub(super) const BYTES_PER_ITERATION: usize = 4 * READ_BYTES;
/// No further read begins in a loop iteration once the reads have taken this much CPU time. Bytes alone are a poor
/// measure, because a step of a handshake takes between 0.1 and 15 ms, depending on the keys and the certificates.
pub(super) const CPU_TIME_PER_ITERATION: Nanos = Nanos::millis(2);
/// Maximum payload of a native request from an unauthenticated client. A longer request is rejected without being
/// buffered.
const PAYLOAD_BYTES_MAX: usize = 8 << 10;
/// All unauthenticated connections together may hold a sixteenth of the memory for clients.
const MEMORY_DIVISOR: usize = 16;
/// Maximum bytes that one unauthenticated connection may hold. This also bounds the number of its HTTP/2 streams, which
/// matters because each read visits all of them.
const CONNECTION_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub(super) struct UnauthenticatedClients {
    pub(super) is_auth_enabled: bool,
    /// The connections that wait to be read. The queue serves the IP addresses round-robin.
    pub(super) readable: FairQueue<ConnectionId>,
    /// The bytes of each connection that holds any. `by_size` has the same pairs, and `total` their sum.
    held_bytes: BTreeMap<ConnectionId, usize>,
    by_size: BTreeSet<(usize, ConnectionId)>,
    total: usize,
    rejection_log: LogLimiter,
}

impl UnauthenticatedClients {
    /// The initial state. It assumes that authentication is on, because that is unknown until the node has read its
    /// state.
    pub(super) fn while_opening() -> Self {
        Self { is_auth_enabled: true, ..Self::default() }
    }

    /// Whether a connection currently counts as unauthenticated.
    #[inline]
    pub(super) fn is_unauthenticated(&self, id: ConnectionId, connection: &Connection, gateway: &dyn Gateway) -> bool {
        let lacks_user = || connection.caller.borrowed().user().is_none() && !gateway.has_had_user(id);
        let is_unknown = connection.listener_scope == Scope::Monitoring || self.is_auth_enabled && lacks_user();
        // The input of a closing connection is not parsed, and the gateway has forgotten its user.
        connection.pipe.is_handshaking() || is_unknown && !matches!(connection.protocol, Protocol::Closing { .. })
    }

    /// Rejects the partly received native request if its payload exceeds [`PAYLOAD_BYTES_MAX`].
    pub(super) fn check_length(
        &mut self,
        now: Time,
        native: &mut NativeState,
        caller: &Caller,
    ) -> Result<(), FrameError> {
        if let Some(Rejection::Denied(denial)) = native.reject_above(PAYLOAD_BYTES_MAX, caller)?
            && let Some(suppressed) = self.rejection_log.record(now)
        {
            tracing::warn!(target: "audit", %caller, request = "a long request", ?denial, suppressed, "refused");
        }
        Ok(())
    }

    /// Records the bytes that a connection holds now, if it is unauthenticated. Otherwise removes its record.
    #[inline]
    pub(super) fn charge(&mut self, id: ConnectionId, connection: &Connection, gateway: &dyn Gateway) {
        self.release(id);
        if self.is_unauthenticated(id, connection, gateway)
            && let bytes @ 1.. =
                connection.memory() + connection.handshake_bytes + gateway.memory_of_unauthenticated(id)
        {
            self.held_bytes.insert(id, bytes);
            self.by_size.insert((bytes, id));
            self.total += bytes;
        }
    }

    #[inline]
    pub(super) fn release(&mut self, id: ConnectionId) {
        if let Some(bytes) = self.held_bytes.remove(&id) {
            self.by_size.remove(&(bytes, id));
            self.total -= bytes;
        }
    }

    /// The connection to close if unauthenticated connections hold too much memory. The largest one is chosen, so that
    /// a flood does not prevent other clients from logging in.
    pub(super) fn next_eviction(&self, clients_memory: usize) -> Option<ConnectionId> {
        let (bytes, id) = *self.by_size.last()?;
        (bytes > CONNECTION_BYTES_MAX || self.total > clients_memory / MEMORY_DIVISOR).then_some(id)
    }
}
