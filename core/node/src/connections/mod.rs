//! The table of a member's client connections, with the limits on their number, time and memory. It covers every
//! listener and every protocol.
//!
//! The table decides, and its driver acts: the driver owns the sockets, tells the table what each [`Connection`] holds,
//! and closes the connections that the table returns as an [`Eviction`]. The server and the simulator both use it.
//!
//! | file | decides |
//! | --- | --- |
//! | [`admission`] | whether a new connection is served, and which connection it replaces |
//! | [`timeouts`] | when a silent connection is closed |
//! | [`pool`] | how the clients share memory with the node's data, and how much history fits beside them |
//! | [`memory`], [`unauthenticated`], [`pressure`] | what is closed when memory is short |

mod admission;
mod connection;
mod deadlines;
mod eviction;
mod limits;
mod memory;
mod pool;
mod pressure;
#[cfg(test)]
mod tests;
mod timeouts;
mod unauthenticated;

pub use admission::{OVER_LIMIT_CONNECTIONS_MAX, is_status_request};
pub use connection::{Calls, Connection, Entry, NoCalls, ProtocolKind, Scope};
pub use eviction::{Eviction, EvictionReason};
pub use limits::ClientLimits;
pub use memory::Shortage;
pub use pool::NodeMemory;

use crate::{
    ConnectionId, Slab, Time,
    audit::{self, AuditResult},
    fair::Shares,
    message::{Rejections, Utilization},
};
use alloc::{collections::VecDeque, vec::Vec};
use core::cmp::Reverse;
use deadlines::Deadlines;
use pressure::MemoryPressure;
use unauthenticated::UnauthenticatedMemory;

/// The connections that one thread serves.
#[derive(Debug)]
pub struct Table<C> {
    limits: ClientLimits,
    connections: Slab<C>,
    /// The over-limit connections, oldest first.
    over_limit: VecDeque<ConnectionId>,
    /// The number of connections of each IP address.
    by_address: Shares,
    /// Number of connections at the `metrics` address that are not over-limit.
    monitoring_count: usize,
    /// The idle connections found by the last search. The one that has been silent longest comes last.
    eviction_candidates: Vec<Reverse<(Time, ConnectionId)>>,
    next_search_at: Time,
    /// When to check each connection next. For a native connection this can be earlier than its timeout, because each
    /// request extends the timeout.
    deadlines: Deadlines,
    /// The bytes that all connections hold together, as recorded in [`Entry::charged_bytes`].
    memory: usize,
    /// The part of `memory` that unidentified connections hold.
    unidentified_memory: usize,
    unauthenticated: UnauthenticatedMemory,
    is_auth_enabled: bool,
    /// This table's part of [`ClientLimits::pool`].
    pool_share: usize,
    pressure: MemoryPressure,
    rejections: Rejections,
}

impl<C: Connection> Table<C> {
    /// An empty table. It assumes that authentication is on, because that is unknown until the node has read its state.
    pub fn new(limits: ClientLimits) -> Self {
        Self {
            limits,
            connections: Slab::default(),
            over_limit: VecDeque::new(),
            by_address: Shares::default(),
            monitoring_count: 0,
            eviction_candidates: Vec::new(),
            next_search_at: Time::ZERO,
            deadlines: Deadlines::default(),
            memory: 0,
            unidentified_memory: 0,
            unauthenticated: UnauthenticatedMemory::default(),
            is_auth_enabled: true,
            pool_share: usize::MAX,
            pressure: MemoryPressure::default(),
            rejections: Rejections::default(),
        }
    }

    pub fn limits(&self) -> &ClientLimits {
        &self.limits
    }

    /// Replaces the limits. A new pool takes effect at the next [`Table::set_node_memory`].
    pub fn set_limits(&mut self, limits: ClientLimits) {
        self.limits = limits;
    }

    pub fn get(&self, id: ConnectionId) -> Option<&C> {
        self.connections.get(id.0)
    }

    pub fn get_mut(&mut self, id: ConnectionId) -> Option<&mut C> {
        self.connections.get_mut(id.0)
    }

    pub fn iter(&self) -> impl Iterator<Item = (ConnectionId, &C)> {
        self.connections.iter().map(|(key, connection)| (ConnectionId(key), connection))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (ConnectionId, &mut C)> {
        self.connections.iter_mut().map(|(key, connection)| (ConnectionId(key), connection))
    }

    pub fn connections(&self) -> Utilization {
        Utilization { used: self.connections.len() as u64, limit: self.connections_max() as u64 }
    }

    /// Counts of rejections since the member started.
    pub fn rejections(&self) -> Rejections {
        self.rejections
    }

    /// Forgets a connection that is closed, for whatever reason.
    pub fn remove(&mut self, id: ConnectionId) -> Option<C> {
        let connection = self.connections.remove(id.0)?;
        let entry = connection.entry();
        self.by_address.subtract(entry.host(), 1);
        self.memory -= entry.charged_bytes;
        self.unidentified_memory -= entry.charged_unidentified_bytes;
        self.unauthenticated.set(id, 0);
        self.deadlines.set(id, None);
        if entry.is_over_limit {
            self.over_limit.retain(|other| *other != id);
        } else {
            self.monitoring_count -= usize::from(entry.listener_scope == Scope::Monitoring);
        }
        Some(connection)
    }

    /// Checks the table's counters against its connections.
    pub fn audit(&self) -> AuditResult {
        let entries = || self.iter().map(|(_, connection)| connection.entry());
        let over_limit = entries().filter(|entry| entry.is_over_limit).count();
        audit::compare("over-limit connections", self.over_limit.len(), over_limit)?;
        let by_address: Shares = entries().map(|entry| (entry.host(), 1)).collect();
        audit::compare("connections by address", &self.by_address, &by_address)?;
        audit::compare("memory of connections", self.memory, entries().map(|entry| entry.charged_bytes).sum())
    }
}
