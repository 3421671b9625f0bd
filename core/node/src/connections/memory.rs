//! The limits on the memory of connections.
//!
//! A client that does not read its responses gets backpressure, but responses to its earlier writes still queue up;
//! when they reach [`QUEUE_MAX`] bytes, its connection is closed. After each loop iteration, the driver lets the table
//! relieve each kind of [`Shortage`].

use super::{Calls, Connection, Eviction, EvictionReason, Scope, Table};
use crate::{ConnectionId, Time, message::Utilization};
use alloc::{collections::BinaryHeap, vec::Vec};
use core::mem;

/// Maximum bytes of unsent responses for one native client. A longer response is allowed if nothing else is queued.
const QUEUE_MAX: usize = 8 << 20;
/// Unidentified connections may together hold one sixteenth of the memory budget, so that a flood of garbage
/// takes no memory from identified clients.
const UNIDENTIFIED_DIVISOR: usize = 16;

/// A kind of memory that can run out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shortage {
    /// [Unauthenticated](super::unauthenticated) connections hold more than their share.
    Unauthenticated,
    /// The node's data has grown into the connections' part of the [pool](super::pool).
    Pool,
    /// All connections together hold more than their limit for buffers.
    Buffers,
}

impl Shortage {
    /// In the order in which they are relieved. The evictions for one may end the next.
    pub const ALL: [Self; 3] = [Self::Unauthenticated, Self::Pool, Self::Buffers];
}

impl<C: Connection> Table<C> {
    /// The bytes in the buffers of all connections, and their present limit.
    pub fn memory(&self, calls: &dyn Calls) -> Utilization {
        Utilization { used: (self.memory + calls.memory()) as u64, limit: self.memory_max() as u64 }
    }

    /// Checks that the send queue of a native connection has capacity for a response of `length` bytes.
    #[inline]
    pub fn check_queue_capacity(connection: &C, length: usize) -> Result<(), EvictionReason> {
        let queued = connection.queued_bytes();
        if queued > 0 && queued + length > QUEUE_MAX { Err(EvictionReason::NotReading) } else { Ok(()) }
    }

    /// Records the bytes that a connection holds now. On an error, the driver must close the connection.
    #[inline]
    pub fn charge(&mut self, id: ConnectionId, calls: &dyn Calls) -> Result<(), EvictionReason> {
        self.charge_if_unauthenticated(id, calls);
        let Some(connection) = self.connections.get_mut(id.0) else { return Ok(()) };
        let bytes = connection.held_bytes();
        let unidentified = if connection.is_identified() { 0 } else { bytes };
        let entry = connection.entry_mut();
        let previous_bytes = mem::replace(&mut entry.charged_bytes, bytes);
        let previous_unidentified = mem::replace(&mut entry.charged_unidentified_bytes, unidentified);
        self.memory = self.memory - previous_bytes + bytes;
        self.unidentified_memory = self.unidentified_memory - previous_unidentified + unidentified;
        if unidentified > previous_unidentified && self.unidentified_memory > self.limits.memory / UNIDENTIFIED_DIVISOR
        {
            return Err(EvictionReason::UnidentifiedMemory);
        }
        Ok(())
    }

    /// Relieves a shortage, if there is one: aborts calls, and returns the connections that must be closed.
    /// `resident_bytes` reads the resident memory of the process.
    #[inline]
    pub fn shed(
        &mut self,
        now: Time,
        shortage: Shortage,
        calls: &mut dyn Calls,
        resident_bytes: fn() -> u64,
    ) -> Vec<Eviction> {
        match shortage {
            Shortage::Unauthenticated => self.unauthenticated.evictions(self.memory_max()),
            Shortage::Pool => self.evictions_for_pool(),
            Shortage::Buffers => {
                let used = self.memory + calls.memory();
                let allowed = self.pressure.allowed_bytes(now, used, &self.limits, resident_bytes);
                self.free_buffers(used.saturating_sub(self.memory_max().min(allowed)), calls)
            }
        }
    }

    /// Chooses the connections that have been silent longest.
    fn evictions_for_pool(&mut self) -> Vec<Eviction> {
        let excess = self.served_count().saturating_sub(self.connections_max());
        if excess == 0 {
            return Vec::new();
        }
        let served = self.iter().filter(|(_, connection)| !connection.entry().is_over_limit);
        let mut by_activity: Vec<_> = served.map(|(id, connection)| (connection.entry().active_at, id)).collect();
        by_activity.select_nth_unstable(excess - 1);
        self.rejections.out_of_memory += excess as u64;
        by_activity[..excess].iter().map(|&(_, id)| Eviction { id, reason: EvictionReason::PoolExhausted }).collect()
    }

    /// Frees `excess` bytes by aborting the largest HTTP/2 streams of the largest connection. If the streams account
    /// for less than half of that connection's memory, the connection is closed instead. Connections to the `metrics`
    /// address are closed first.
    fn free_buffers(&mut self, mut excess: usize, calls: &mut dyn Calls) -> Vec<Eviction> {
        if excess == 0 {
            return Vec::new();
        }
        let call_bytes = calls.memory_by_connection();
        let holders = self.iter().map(|(id, connection)| {
            let entry = connection.entry();
            (entry.listener_scope == Scope::Monitoring, entry.charged_bytes + call_bytes.get(&id).unwrap_or(&0), id)
        });
        let mut holders: BinaryHeap<_> = holders.filter(|(_, bytes, _)| *bytes > 0).collect();
        let mut evictions = Vec::new();
        while excess > 0
            && let Some((is_monitoring, bytes, id)) = holders.pop()
        {
            // Free at most half of the connection's memory at a time, because another connection may then be the
            // largest.
            let half = bytes.div_ceil(2);
            let freed = if is_monitoring { None } else { calls.shed_memory(id, excess.min(half), half) };
            excess = excess.saturating_sub(freed.unwrap_or(bytes));
            match freed {
                Some(freed) if freed < bytes => holders.push((false, bytes - freed, id)),
                Some(_) => {}
                None => evictions.push(Eviction { id, reason: EvictionReason::BuffersExhausted }),
            }
        }
        self.rejections.out_of_memory += evictions.len() as u64;
        evictions
    }
}
