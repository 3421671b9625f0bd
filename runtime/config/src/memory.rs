//! The memory budget of a member, and the limits that derive from it. `docs/reference/configuration.md` has the table.

use super::ClusterFile;
use iosdb_core::{Limits, Options};
use iosdb_server::{ClientLimits, Retention, memory_limit};

/// The memory of the program itself, its buffers, and the allocator's partly filled pages.
const PROGRAM_BYTES: u64 = 64 << 20;
/// The smallest budget.
pub const MEMORY_MIN: u64 = 2 * PROGRAM_BYTES;

impl ClusterFile {
    /// The budget in bytes. The default is half of the container's or machine's memory. The other half is for the page
    /// cache, and for the second copy of the state that a member holds while it receives a snapshot.
    pub fn memory_budget(&self) -> u64 {
        self.memory.unwrap_or_else(|| (memory_limit() / 2).max(MEMORY_MIN))
    }

    /// The budget for the store's state and history together. It leaves headroom for the allocator, whose rounding can
    /// make an allocation a third larger.
    fn store_bytes(&self) -> u64 {
        (self.memory_budget() - PROGRAM_BYTES) / 3 * 2
    }

    /// The whole memory budget divided by `divisor`, but at most `default`.
    fn share(&self, divisor: u64, default: usize) -> usize {
        (self.memory_budget() / divisor).min(default as u64) as usize
    }

    /// The options of the node, with the limits of its queues and its log lowered to fit the budget.
    pub fn node_options(&self) -> Options {
        let Options { limits, watch_memory, .. } = self.options;
        let limits = Limits {
            log_memory_bytes: self.share(32, limits.log_memory_bytes),
            queue_bytes: self.share(16, limits.queue_bytes),
            disk_backlog_bytes: self.share(16, limits.disk_backlog_bytes),
            ready_read_bytes: self.share(32, limits.ready_read_bytes),
            ..limits
        };
        Options { limits, watch_memory: self.share(16, watch_memory), ..self.options.clone() }
    }

    pub fn client_limits(&self) -> ClientLimits {
        // By default, allow one connection per 128 KiB of the budget: an idle HTTP connection takes about 40 KiB, which
        // `clients_memory` does not count.
        let connections = self.clients_max.unwrap_or(self.share(128 << 10, self.limits.connections));
        let memory = self.clients_memory.unwrap_or(self.share(4, self.limits.memory));
        ClientLimits { connections, memory, ..self.limits }
    }

    pub fn store_limits(&self) -> iosdb_store::Limits {
        let default = iosdb_store::Limits::default();
        iosdb_store::Limits {
            key_bytes_max: self.limits.request_bytes,
            value_bytes_max: self.limits.request_bytes,
            request_bytes_max: self.limits.message_bytes(),
            quota_bytes: self.max_state_bytes.unwrap_or(self.store_bytes() / 4 * 3),
            compacted_bytes_max: self.share(32, default.compacted_bytes_max as usize) as u64,
        }
    }

    pub fn retention(&self) -> Retention {
        Retention {
            time: self.history_time,
            small_bytes: self.share(16, 256 << 20) as u64,
            store_bytes: self.store_bytes(),
        }
    }
}
