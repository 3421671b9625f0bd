//! The limits of a member's client connections.

use crate::Nanos;

/// Limits on the resources that clients use, at all addresses and in all protocols together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientLimits {
    /// Maximum number of connections at the same time.
    pub connections: usize,
    /// Maximum bytes held for all connections together: incomplete requests, and unsent responses.
    pub memory: usize,
    /// Upper bound on the sum of `memory` and `connection_bytes` for each open connection. So the fewer
    /// connections are open, the more memory is available for buffers.
    pub total_memory: usize,
    /// The bytes that the connections and their buffers share with the node's data and watches. The node takes what it
    /// needs, up to its own limits, and the clients get the rest. Only the *optional* history comes after the clients.
    pub pool: usize,
    /// The bytes of history that the node keeps however many clients are connected. Any further history is optional.
    /// Lower this only if the member compacts its history to [`ClientLimits::history_bytes_max`].
    pub history_bytes_min: u64,
    /// The memory that each connection takes from the pool.
    pub connection_bytes: usize,
    /// Each thread can keep this many connections, however little is left of the pool.
    pub pooled_connections_min: usize,
    /// The budget of the whole process, in bytes. Clients get less than `memory` while resident memory is near it.
    pub resident_memory: u64,
    /// Maximum number of sessions that carry etcd calls, per thread.
    pub sessions: usize,
    /// Maximum number of concurrent etcd calls per thread, including streams.
    pub calls: usize,
    /// A native connection with no request or response for this long is closed; zero means never.
    pub idle: Nanos,
    /// Maximum bytes of a value: etcd's `--max-request-bytes`. The store has its own copy of this limit.
    pub request_bytes: usize,
    /// Maximum number of compares in an etcd transaction, and of operations in each branch.
    pub transaction_operations: usize,
    /// How often an idle etcd watch gets a progress notification, if it has requested them.
    pub progress_interval: Nanos,
    /// Number of worker threads, which share the limits on connections and memory. With zero, the node's thread serves
    /// the clients.
    pub threads: usize,
}

impl Default for ClientLimits {
    fn default() -> Self {
        Self {
            connections: 16_384,
            memory: 1 << 30,
            total_memory: usize::MAX,
            pool: usize::MAX,
            history_bytes_min: u64::MAX,
            connection_bytes: Self::CONNECTION_BYTES,
            pooled_connections_min: 64,
            resident_memory: u64::MAX,
            sessions: 1024,
            calls: 1 << 16,
            idle: Nanos::secs(3600),
            request_bytes: 3 << 19,
            transaction_operations: 128,
            progress_interval: Nanos::secs(5),
            threads: 0,
        }
    }
}

impl ClientLimits {
    /// The memory of an idle HTTP connection.
    pub const CONNECTION_BYTES: usize = 40 << 10;

    /// Maximum bytes of a whole request. As in etcd, this allows an extra 512 KiB for keys and encoding.
    pub fn message_bytes(&self) -> usize {
        self.request_bytes + (512 << 10)
    }

    /// The least memory for buffers with which one thread can serve requests of the maximum size.
    pub fn buffer_bytes_min(&self) -> usize {
        3 * self.message_bytes()
    }

    /// The memory that data of this size takes at worst. The allocator rounds the size of a block up by at most a
    /// quarter.
    pub fn with_allocator_overhead(bytes: u64) -> u64 {
        bytes.div_ceil(4).saturating_mul(5)
    }

    /// The most data that fits into this much memory at worst.
    pub(super) fn without_allocator_overhead(bytes: u64) -> u64 {
        bytes / 5 * 4
    }

    /// The limits of one worker thread.
    pub fn per_worker(&self) -> Self {
        let threads = self.threads.max(1);
        Self {
            connections: self.connections.div_ceil(threads),
            memory: self.memory / threads,
            total_memory: self.total_memory / threads,
            ..*self
        }
    }
}
