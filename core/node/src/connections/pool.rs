//! The memory that the clients share with the node: [`ClientLimits::pool`].
//!
//! The pool is granted in this order:
//! 1. the node's state, watches and snapshots, and the [guaranteed history](ClientLimits::history_bytes_min);
//! 2. connections, with the least memory for their buffers;
//! 3. further buffers;
//! 4. the rest of the history, which is *optional*.
//!
//! So the table treats the optional history as free memory, and the gateway compacts the history to
//! [what the clients leave](ClientLimits::history_bytes_max). A compaction is a write, so the pool is overdrawn until
//! that write is applied, and until a snapshot in progress has written the compacted changes. Without a leader, no
//! compaction can be committed. The clients then keep the memory that they have, but get no more from the history.

use super::{Calls, ClientLimits, Connection, Table};
use crate::{Node, service::Service};

/// What a node holds of the pool.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NodeMemory {
    /// See [`Node::data_bytes`].
    pub data_bytes: u64,
    /// The part of `data_bytes` that a compaction can free. Zero at a learner, which proposes no compactions.
    pub history_bytes: u64,
    /// The part of `data_bytes` that is compacted, and about to be freed.
    pub compacted_bytes: u64,
    pub watch_bytes: usize,
    pub has_leader: bool,
}

impl NodeMemory {
    pub fn of<S: Service>(node: &Node<S>) -> Self {
        Self {
            data_bytes: node.data_bytes(),
            history_bytes: if node.votes() { node.service().history_size() } else { 0 },
            compacted_bytes: node.service().compacted_size(),
            watch_bytes: node.watch_bytes(),
            has_leader: node.leader().is_some(),
        }
    }

    /// The node's part of the pool, in bytes.
    pub fn pooled_bytes(&self) -> usize {
        self.pooled_bytes_without(0)
    }

    fn pooled_bytes_without(&self, freed_bytes: u64) -> usize {
        let data_bytes = ClientLimits::with_allocator_overhead(self.data_bytes.saturating_sub(freed_bytes));
        usize::try_from(data_bytes).unwrap_or(usize::MAX).saturating_add(self.watch_bytes)
    }
}

impl ClientLimits {
    /// The most history that fits into the pool beside these connections and their buffers, on all threads together.
    pub fn history_bytes_max(&self, node: &NodeMemory, connections: usize, buffer_bytes: usize) -> u64 {
        let buffer_bytes = buffer_bytes.max(self.buffer_bytes_min() * self.threads.max(1));
        let client_bytes = connections * self.connection_bytes + buffer_bytes;
        let node_bytes = node.pooled_bytes_without(node.history_bytes + node.compacted_bytes);
        let free_bytes = self.pool.saturating_sub(node_bytes).saturating_sub(client_bytes);
        Self::without_allocator_overhead(free_bytes as u64).max(self.history_bytes_min)
    }
}

impl<C: Connection> Table<C> {
    /// Records what the node holds of the pool. The rest is divided among the threads.
    pub fn set_node_memory(&mut self, node: &NodeMemory, calls: &dyn Calls) {
        let limits = &self.limits;
        let share_beside = |node_bytes| limits.pool.saturating_sub(node_bytes) / limits.threads.max(1);
        let optional_bytes = node.history_bytes.saturating_sub(limits.history_bytes_min) + node.compacted_bytes;
        let mut share = share_beside(node.pooled_bytes_without(optional_bytes));
        if !node.has_leader {
            let buffer_bytes = (self.memory + calls.memory()).max(limits.buffer_bytes_min());
            let held_bytes = self.served_count() * limits.connection_bytes + buffer_bytes;
            share = share.min(held_bytes).max(share_beside(node.pooled_bytes()));
        }
        // A member whose data exceeds its capacity must still be reachable, so that the data can be deleted.
        let share_min = limits.buffer_bytes_min() + limits.pooled_connections_min * limits.connection_bytes;
        self.pool_share = share.max(share_min);
    }

    /// The present limit on connections.
    pub(super) fn connections_max(&self) -> usize {
        let affordable = self.pool_share.saturating_sub(self.limits.buffer_bytes_min()) / self.limits.connection_bytes;
        self.limits.connections.min(affordable)
    }

    /// The present limit on the bytes in buffers.
    pub(super) fn memory_max(&self) -> usize {
        let connection_bytes = self.connections.len().min(self.connections_max()) * self.limits.connection_bytes;
        self.limits.memory.min(self.limits.total_memory.min(self.pool_share).saturating_sub(connection_bytes))
    }
}
