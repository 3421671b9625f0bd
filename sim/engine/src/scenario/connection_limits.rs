//! The limits of every member's client connections.

use iosdb_core::{Nanos, connections::ClientLimits};

/// The limits of the client table that a scenario can set. They apply until the liveness phase begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionLimits {
    pub connections: usize,
    /// The bytes in the buffers of all connections together.
    pub memory: usize,
    /// The bytes that the connections share with the member's data and watches.
    pub pool: usize,
    /// The bytes of history that no connection displaces.
    pub history_bytes_min: u64,
}

impl ConnectionLimits {
    /// What a connection takes from the pool. A real one takes more, but a simulated store is small too.
    pub const CONNECTION_BYTES: usize = 1000;
    /// A member keeps this many connections, however little is left of the pool.
    pub const CONNECTIONS_MIN: usize = 1;

    pub fn is_lowered(&self) -> bool {
        *self != Self::default()
    }

    pub fn has_pool(&self) -> bool {
        self.pool != Self::default().pool
    }

    pub(crate) fn to_client_limits(self) -> ClientLimits {
        let default = ClientLimits::default();
        ClientLimits {
            connections: self.connections,
            memory: self.memory,
            pool: self.pool.saturating_add(default.buffer_bytes_min()),
            history_bytes_min: self.history_bytes_min,
            connection_bytes: Self::CONNECTION_BYTES,
            pooled_connections_min: Self::CONNECTIONS_MIN,
            // The oracles of progress assume that only a fault breaks a connection whose client is paused.
            idle: Nanos::ZERO,
            ..default
        }
    }
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        let ClientLimits { connections, memory, pool, history_bytes_min, .. } = ClientLimits::default();
        Self { connections, memory, pool, history_bytes_min }
    }
}
