//! The memory of connections whose caller is not known.
//!
//! A connection counts as *unauthenticated* during its TLS handshake, and always at the `metrics` address. While
//! authentication is on, it stays unauthenticated until a certificate, a password or a token has identified a user.
//! Such connections have a separate share of the memory, so that they cannot crowd out authenticated users.

use super::{Calls, Connection, Eviction, EvictionReason, ProtocolKind, Scope, Table};
use crate::ConnectionId;
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

/// All unauthenticated connections together may hold a sixteenth of the memory for clients.
const MEMORY_DIVISOR: usize = 16;
/// Maximum bytes that one unauthenticated connection may hold. This also bounds the number of its HTTP/2 streams, which
/// matters because each read visits all of them.
const CONNECTION_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Default)]
pub(super) struct UnauthenticatedMemory {
    /// The bytes of each connection that holds any. `by_size` has the same pairs, and `total` their sum.
    held_bytes: BTreeMap<ConnectionId, usize>,
    by_size: BTreeSet<(usize, ConnectionId)>,
    total: usize,
}

impl UnauthenticatedMemory {
    #[inline]
    pub(super) fn set(&mut self, id: ConnectionId, bytes: usize) {
        if let Some(previous) = self.held_bytes.remove(&id) {
            self.by_size.remove(&(previous, id));
            self.total -= previous;
        }
        if bytes > 0 {
            self.held_bytes.insert(id, bytes);
            self.by_size.insert((bytes, id));
            self.total += bytes;
        }
    }

    /// The connections to close if unauthenticated connections hold too much memory. The largest ones are chosen, so
    /// that a flood does not prevent other clients from logging in.
    #[inline]
    pub(super) fn evictions(&self, clients_memory: usize) -> Vec<Eviction> {
        let mut evictions = Vec::new();
        let mut total = self.total;
        for &(bytes, id) in self.by_size.iter().rev() {
            if bytes <= CONNECTION_BYTES_MAX && total <= clients_memory / MEMORY_DIVISOR {
                break;
            }
            total -= bytes;
            evictions.push(Eviction { id, reason: EvictionReason::UnauthenticatedMemory });
        }
        evictions
    }
}

impl<C: Connection> Table<C> {
    /// Sets whether clients without a user count as unauthenticated.
    pub fn set_auth_enabled(&mut self, is_enabled: bool) {
        self.is_auth_enabled = is_enabled;
    }

    /// Whether a connection currently counts as unauthenticated.
    #[inline]
    pub fn is_unauthenticated(&self, id: ConnectionId, calls: &dyn Calls) -> bool {
        let Some(connection) = self.get(id) else { return false };
        let is_unknown = connection.entry().listener_scope == Scope::Monitoring
            || self.is_auth_enabled && !connection.has_user() && !calls.has_had_user(id);
        // The input of a closing connection is not parsed, and the gateway has forgotten its user.
        connection.handshake_bytes().is_some() || is_unknown && connection.protocol_kind() != ProtocolKind::Closing
    }

    #[inline]
    pub(super) fn charge_if_unauthenticated(&mut self, id: ConnectionId, calls: &dyn Calls) {
        let bytes = self.get(id).filter(|_| self.is_unauthenticated(id, calls)).map_or(0, |connection| {
            connection.held_bytes() + connection.handshake_bytes().unwrap_or(0) + calls.memory_of_unauthenticated(id)
        });
        self.unauthenticated.set(id, bytes);
    }
}
