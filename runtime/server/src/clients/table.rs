//! The table of client connections, with the limits on their number, time and memory. It covers every listener and
//! every protocol. The table decides which connection to evict, and [`Clients`](super::Clients) closes it.
//!
//! *Number.* At [`ClientLimits::connections`], a new connection replaces an idle connection that does not speak the
//! native protocol. If there is none, the new connection replaces one from the IP address with the most connections,
//! provided that this address has more than twice as many as the new connection's address. Until the new connection has
//! completed its TLS handshake, this second rule evicts only unidentified connections (see *Time*). If no connection
//! can be replaced, the new connection is *over-limit*, and is closed soon. Until then it may request status, health
//! and metrics; its other requests are rejected as overloaded. So probes and operators get a response under any load.
//!
//! The `metrics` address ([`Scope::Monitoring`]) gets only a small share of the limit, because untrusted hosts might
//! reach that address. Connections beyond the share are over-limit. Connections to this address are also the first to
//! be closed when memory is short.
//!
//! *Time.* A connection is *unidentified* until its first request, which must arrive within [`IDENTIFY_TIMEOUT`]. After
//! that, a native connection is allowed to be silent for [`ClientLimits::idle`]. An HTTP connection may be silent
//! forever, because it can be evicted. The gateway sets the timeouts of its requests. A client that
//! downloads a snapshot may stop reading for [`ClientLimits::idle`], in any protocol.
//!
//! *Memory.* A client that does not read its responses gets backpressure, but responses to its earlier writes still
//! queue up; when they reach [`QUEUE_MAX`] bytes, its connection is closed. After each loop iteration, all connections
//! together hold at most [`ClientLimits::memory`]. If they hold more, the largest HTTP/2 streams of the largest
//! connection are aborted. If the streams account for less than half of that connection's memory, the connection is
//! closed instead.
//!
//! Connections and their buffers also share [a pool](ClientLimits::pool) with the node's data and watches. While the
//! node holds little, all limits of this table apply in full. As the node's part grows, buffers get less memory first,
//! and then fewer connections are allowed.

use super::{
    connection::{Accepted, Connection, Protocol},
    deadlines::Deadlines,
    pressure::MemoryPressure,
};
use crate::{
    gateway::{Gateway, Scope},
    metrics::Counter,
};
use iosdb_core::{
    ConnectionId, Nanos, Time,
    fair::{Shares, Tenant},
    message::{Rejections, Utilization},
};
use iosdb_net::{LogLimiter, Pipe, Slab};
use std::{
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque},
    io,
    net::SocketAddr,
    time::Duration,
};

/// Maximum number of over-limit connections. When another arrives, the oldest of them is closed.
pub(crate) const OVER_LIMIT_CONNECTIONS_MAX: usize = 64;
/// The `metrics` address gets an eighth of the connection limit, capped at this number.
const MONITORING_MAX: usize = 64;
const MONITORING_DIVISOR: usize = 8;
/// A connection is evicted only after this much silence, so that a busy client is not evicted between two requests.
const EVICT_AFTER: Nanos = Nanos::secs(1);
/// Pause between two searches for connections to evict. A search visits the whole table.
const SEARCH_INTERVAL: Nanos = Nanos::millis(100);

/// How long a new connection may take to send its first request. Also the lifetime of an over-limit connection. With
/// TLS this time is doubled, to allow for the handshake.
const IDENTIFY_TIMEOUT: Nanos = Nanos::secs(5);
/// An HTTP client must read some of its pending output within this time.
const SEND_TIMEOUT: Nanos = Nanos::secs(30);
/// How long a client may take to close a connection after its last response.
const CLOSE_TIMEOUT: Nanos = Nanos::secs(1);
/// The kernel aborts a connection if the client reads no data for this long, or responds to no keepalive probe.
const TCP_TIMEOUT: Duration = Duration::from_secs(120);
/// After this long without traffic, TCP keepalive checks whether an HTTP client still exists.
const HTTP_KEEPALIVE: Duration = Duration::from_secs(30);

/// Maximum bytes of unsent responses for one native client. A longer response is allowed if nothing else is queued.
const QUEUE_MAX: usize = 8 << 20;
/// Unidentified connections may together hold one sixteenth of the memory budget, so that a flood of garbage
/// takes no memory from identified clients.
const UNIDENTIFIED_DIVISOR: usize = 16;

/// Each thread can keep this many connections, however little is left of the [pool](ClientLimits::pool).
const POOLED_CONNECTIONS_MIN: usize = 64;

/// Limits on the resources that clients use, at all addresses and in all protocols together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientLimits {
    /// Maximum number of connections at the same time.
    pub connections: usize,
    /// Maximum bytes held for all connections together: incomplete requests, and unsent responses.
    pub memory: usize,
    /// Upper bound on the sum of `memory` and [`ClientLimits::CONNECTION_BYTES`] for each open connection. So the fewer
    /// connections are open, the more memory is available for buffers.
    pub total_memory: usize,
    /// The bytes that the connections and their buffers share with the node's data and watches. The node takes what it
    /// needs, up to its own limits, and the clients get the rest.
    pub pool: usize,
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

    /// The limits of one worker thread.
    pub(crate) fn per_worker(&self) -> Self {
        let threads = self.threads.max(1);
        Self {
            connections: self.connections.div_ceil(threads),
            memory: self.memory / threads,
            total_memory: self.total_memory / threads,
            ..*self
        }
    }
}

/// The tenant of a new connection is its IP address, because the user is not known yet.
pub(super) fn tenant_of(address: SocketAddr) -> Tenant {
    Tenant::of_address(address.ip())
}

/// Why a connection has to be closed, for the log.
pub(super) type CloseReason = &'static str;

pub(super) struct Table {
    limits: ClientLimits,
    connections: Slab<Connection>,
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
    /// The bytes that all connections hold together, as recorded in [`Connection::charged_bytes`].
    memory: usize,
    /// The part of `memory` that unidentified connections hold.
    unidentified_memory: usize,
    /// This table's part of [`ClientLimits::pool`].
    pool_share: usize,
    pressure: MemoryPressure,
    rejections: Rejections,
    rejection_log: LogLimiter,
    evictions: Counter,
    eviction_log: LogLimiter,
}

impl Table {
    pub(super) fn new(limits: ClientLimits, evictions: Counter) -> Self {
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
            pool_share: usize::MAX,
            pressure: MemoryPressure::default(),
            rejections: Rejections::default(),
            rejection_log: LogLimiter::default(),
            evictions,
            eviction_log: LogLimiter::default(),
        }
    }

    pub(super) fn get(&self, id: ConnectionId) -> Option<&Connection> {
        self.connections.get(id.0)
    }

    pub(super) fn get_mut(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.connections.get_mut(id.0)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ConnectionId, &Connection)> {
        self.connections.iter().map(|(key, connection)| (ConnectionId(key), connection))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (ConnectionId, &mut Connection)> {
        self.connections.iter_mut().map(|(key, connection)| (ConnectionId(key), connection))
    }

    pub(super) fn connections(&self) -> Utilization {
        Utilization { used: self.connections.len() as u64, limit: self.connections_max() as u64 }
    }

    pub(super) fn memory(&self, gateway: &dyn Gateway) -> Utilization {
        Utilization { used: (self.memory + gateway.memory()) as u64, limit: self.memory_max() as u64 }
    }

    fn memory_max(&self) -> usize {
        let connection_bytes = self.connections.len().min(self.connections_max()) * ClientLimits::CONNECTION_BYTES;
        self.limits.memory.min(self.limits.total_memory.min(self.pool_share).saturating_sub(connection_bytes))
    }

    fn connections_max(&self) -> usize {
        let affordable =
            self.pool_share.saturating_sub(self.limits.buffer_bytes_min()) / ClientLimits::CONNECTION_BYTES;
        self.limits.connections.min(affordable)
    }

    /// Records how many bytes of [`ClientLimits::pool`] the node uses. The rest is divided among the threads.
    pub(super) fn set_node_bytes(&mut self, bytes: usize) {
        let limits = &self.limits;
        // A member whose data exceeds its capacity must still be reachable, so that the data can be deleted.
        let share_min = limits.buffer_bytes_min() + POOLED_CONNECTIONS_MIN * ClientLimits::CONNECTION_BYTES;
        self.pool_share = (limits.pool.saturating_sub(bytes) / limits.threads.max(1)).max(share_min);
    }

    /// Counts of rejections since the member started.
    pub(super) fn rejections(&self) -> Rejections {
        self.rejections
    }

    // ---- The number of connections.

    /// Returns the connection, if any, that must be closed before a new one is inserted.
    pub(super) fn pick_eviction(
        &mut self,
        now: Time,
        accepted: &Accepted,
        gateway: &dyn Gateway,
    ) -> Option<(ConnectionId, CloseReason)> {
        let scope = accepted.scope;
        if self.has_capacity() && self.is_below_share(scope) {
            return None;
        }
        self.pick_idle_to_evict(now, scope, gateway)
            .or_else(|| self.pick_from_busiest_host(&accepted.pipe, accepted.address, scope))
            .or_else(|| {
                let oldest = self.over_limit.front().filter(|_| self.over_limit.len() == OVER_LIMIT_CONNECTIONS_MAX)?;
                Some((*oldest, "it is the oldest connection above the limit"))
            })
    }

    /// Picks an idle connection to close, if closing it frees capacity for a connection in `scope`.
    fn pick_idle_to_evict(
        &mut self,
        now: Time,
        scope: Scope,
        gateway: &dyn Gateway,
    ) -> Option<(ConnectionId, CloseReason)> {
        if self.has_capacity() || !self.is_below_share(scope) {
            return None;
        }
        let id = self.find_longest_idle(now, gateway)?;
        self.evictions.inc();
        if let Some(suppressed) = self.eviction_log.record(now) {
            let limit = self.connections_max();
            tracing::warn!(
                limit,
                suppressed,
                "too many client connections; closed the connection that was idle for \
                longest"
            );
        }
        Some((id, "it was idle longest when the connection limit was reached"))
    }

    /// Picks the least recently active connection of the IP address that has the most connections, so that one host
    /// cannot lock out all others.
    fn pick_from_busiest_host(
        &self,
        new_pipe: &Pipe,
        address: SocketAddr,
        scope: Scope,
    ) -> Option<(ConnectionId, CloseReason)> {
        let new_host_count = self.by_address.of(tenant_of(address));
        let (busiest_host, _) =
            self.by_address.largest().filter(|(_, count)| scope == Scope::Full && *count > 2 * (new_host_count + 1))?;
        let of_busiest_host = self
            .iter()
            .filter(|(_, connection)| !connection.is_over_limit && tenant_of(connection.address) == busiest_host);
        let replaceable =
            of_busiest_host.filter(|(_, connection)| !new_pipe.is_handshaking() || !connection.is_identified());
        let (id, _) = replaceable.min_by_key(|(_, connection)| connection.active_at)?;
        self.evictions.inc();
        Some((id, "its address had the most connections when the connection limit was reached"))
    }

    fn has_capacity(&self) -> bool {
        self.connections.len() - self.over_limit.len() < self.connections_max()
    }

    /// Whether the listeners with this scope have fewer connections than their share of the limit.
    fn is_below_share(&self, scope: Scope) -> bool {
        scope != Scope::Monitoring
            || self.monitoring_count < (self.limits.connections / MONITORING_DIVISOR).clamp(1, MONITORING_MAX)
    }

    /// Finds the connection that has been idle longest. A connection that speaks the native protocol never counts as
    /// idle, because its client might be silently waiting for a watch event or a lock.
    fn find_longest_idle(&mut self, now: Time, gateway: &dyn Gateway) -> Option<ConnectionId> {
        let is_idle = |id, connection: &Connection| {
            !matches!(connection.protocol, Protocol::Native(_))
                && !connection.is_over_limit
                && connection.active_at + EVICT_AFTER <= now
                && !gateway.is_busy(id)
        };
        if self.eviction_candidates.is_empty() && self.next_search_at <= now {
            let idle = self.iter().filter(|(id, connection)| is_idle(*id, connection));
            self.eviction_candidates = idle.map(|(id, connection)| Reverse((connection.active_at, id))).collect();
            self.eviction_candidates.sort_unstable();
            self.next_search_at = now + SEARCH_INTERVAL;
        }
        let mut candidates = std::iter::from_fn(|| self.eviction_candidates.pop()).map(|Reverse((_, id))| id);
        candidates.find(|id| self.connections.get(id.0).is_some_and(|connection| is_idle(*id, connection)))
    }

    /// The id that [`Table::insert`] will assign next.
    pub(super) fn next_id(&self) -> ConnectionId {
        ConnectionId(self.connections.next_key())
    }

    /// Adds a new connection, after [`Table::pick_eviction`].
    pub(super) fn insert(&mut self, now: Time, mut connection: Connection) {
        let id = self.next_id();
        connection.identify_deadline =
            now + IDENTIFY_TIMEOUT.times(if connection.pipe.tls().is_some() { 2 } else { 1 });
        let is_full = !self.has_capacity();
        connection.is_over_limit = is_full || !self.is_below_share(connection.listener_scope);
        if connection.is_over_limit {
            self.over_limit.push_back(id);
        } else {
            self.monitoring_count += usize::from(connection.listener_scope == Scope::Monitoring);
        }
        if is_full {
            self.rejections.connections += 1;
            if let Some(suppressed) = self.rejection_log.record(now) {
                let address = connection.address;
                let limit = self.connections_max();
                tracing::warn!(%address, limit, suppressed, "too many client connections; rejected a new connection");
            }
        }
        self.deadlines.set(id, Some(connection.identify_deadline));
        self.by_address.add(tenant_of(connection.address), 1);
        self.connections.insert(connection);
    }

    /// Returns the connection, if any, that must be closed so that [`Table::promote`] succeeds for `id`.
    pub(super) fn pick_eviction_to_promote(
        &mut self,
        now: Time,
        id: ConnectionId,
        gateway: &dyn Gateway,
    ) -> Option<(ConnectionId, CloseReason)> {
        let over_limit = self.get(id).filter(|connection| {
            connection.is_over_limit && !matches!(connection.protocol, Protocol::Closing { .. })
        })?;
        self.pick_idle_to_evict(now, over_limit.listener_scope, gateway).or_else(|| {
            let over_limit =
                self.get(id).filter(|connection| !self.has_capacity() && !connection.pipe.is_handshaking())?;
            self.pick_from_busiest_host(&over_limit.pipe, over_limit.address, over_limit.listener_scope)
        })
    }

    /// Makes an over-limit connection an ordinary one if the table has capacity now. Returns whether it was promoted.
    pub(super) fn promote(&mut self, id: ConnectionId) -> bool {
        let may_promote = !self.over_limit.is_empty()
            && self.has_capacity()
            && self.get(id).is_some_and(|connection| self.is_below_share(connection.listener_scope));
        let Some(connection) = self.get_mut(id).filter(|connection| may_promote && connection.is_over_limit) else {
            return false;
        };
        connection.is_over_limit = false;
        self.monitoring_count += usize::from(connection.listener_scope == Scope::Monitoring);
        self.over_limit.retain(|other| *other != id);
        true
    }

    pub(super) fn remove(&mut self, id: ConnectionId) -> Option<Connection> {
        let connection = self.connections.remove(id.0)?;
        self.by_address.subtract(tenant_of(connection.address), 1);
        self.memory -= connection.charged_bytes;
        self.unidentified_memory -= connection.charged_unidentified_bytes;
        self.deadlines.set(id, None);
        if connection.is_over_limit {
            self.over_limit.retain(|other| *other != id);
        } else {
            self.monitoring_count -= usize::from(connection.listener_scope == Scope::Monitoring);
        }
        Some(connection)
    }

    // ---- Timeouts.

    /// Sets the timeouts of a connection that has just been identified.
    pub(super) fn on_identified(&mut self, id: ConnectionId, gateway: &dyn Gateway) -> io::Result<()> {
        self.schedule(id, gateway);
        let Some(Connection { pipe, protocol, .. }) = self.get(id) else { return Ok(()) };
        pipe.keep_alive(match protocol {
            // The interval varies by id, so that clients that connected together are not probed at the same time.
            Protocol::Native(_) => Duration::from_secs(60 + id.0 % 50),
            _ => HTTP_KEEPALIVE,
        })?;
        pipe.set_timeout(TCP_TIMEOUT)
    }

    /// Updates the deadline of a connection.
    pub(super) fn schedule(&mut self, id: ConnectionId, gateway: &dyn Gateway) {
        self.deadlines.set(id, self.timeout(id, gateway).map(|(deadline, _)| deadline));
    }

    /// When a connection times out if nothing happens, and the reason to log then.
    pub(super) fn timeout(&self, id: ConnectionId, gateway: &dyn Gateway) -> Option<(Time, CloseReason)> {
        let connection = self.get(id)?;
        let idle_limit = self.limits.idle;
        let after = |timeout, reason| Some((connection.active_at + timeout, reason));
        match connection.protocol {
            _ if !connection.is_identified() => {
                Some((connection.identify_deadline, "it sent no complete request in time"))
            }
            Protocol::Closing { .. } if connection.pipe.queued_bytes() == 0 => {
                after(CLOSE_TIMEOUT, "its last response has been sent")
            }
            _ if connection.may_pause || matches!(connection.protocol, Protocol::Native(_)) => {
                after(idle_limit, "it was idle for too long").filter(|_| idle_limit > Nanos::ZERO)
            }
            _ if connection.pipe.queued_bytes() > 0 => after(SEND_TIMEOUT, "it does not read its responses"),
            _ => gateway.deadline_of(id).map(|deadline| (deadline, "its request took too long")),
        }
    }

    /// The earliest deadline.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.deadlines.first()
    }

    /// A connection whose deadline has passed. Calls keep returning it until it is rescheduled or removed.
    pub(super) fn next_due(&self, now: Time) -> Option<ConnectionId> {
        self.deadlines.next_due(now)
    }

    // ---- Memory.

    /// Checks that the send queue of a native connection has capacity for a response of `length` bytes.
    pub(super) fn check_queue_capacity(connection: &Connection, length: usize) -> Result<(), CloseReason> {
        let queued = connection.pipe.queued_bytes();
        if queued > 0 && queued + length > QUEUE_MAX { Err("it does not read its responses") } else { Ok(()) }
    }

    /// Records the bytes that a connection holds now. On an error, the caller must close the connection.
    pub(super) fn charge(&mut self, id: ConnectionId) -> Result<(), CloseReason> {
        let Some(connection) = self.connections.get_mut(id.0) else { return Ok(()) };
        let bytes = connection.memory();
        let unidentified = if connection.is_identified() { 0 } else { bytes };
        let previous_bytes = std::mem::replace(&mut connection.charged_bytes, bytes);
        let previous_unidentified = std::mem::replace(&mut connection.charged_unidentified_bytes, unidentified);
        self.memory = self.memory - previous_bytes + bytes;
        self.unidentified_memory = self.unidentified_memory - previous_unidentified + unidentified;
        if unidentified > previous_unidentified && self.unidentified_memory > self.limits.memory / UNIDENTIFIED_DIVISOR
        {
            return Err("connections without a complete request hold too much memory together");
        }
        Ok(())
    }

    /// The connections that must be closed because the node's data has grown into their memory. Those that have been
    /// silent longest are chosen.
    pub(super) fn evictions_for_pool(&mut self) -> Vec<ConnectionId> {
        let excess = (self.connections.len() - self.over_limit.len()).saturating_sub(self.connections_max());
        if excess == 0 {
            return Vec::new();
        }
        let ordinary = self.iter().filter(|(_, connection)| !connection.is_over_limit);
        let mut by_activity: Vec<_> = ordinary.map(|(id, connection)| (connection.active_at, id)).collect();
        by_activity.select_nth_unstable(excess - 1);
        self.rejections.out_of_memory += excess as u64;
        by_activity[..excess].iter().map(|(_, id)| *id).collect()
    }

    /// Enforces the memory budget: aborts streams, and returns the connections that must be closed.
    pub(super) fn evictions_for_memory(&mut self, now: Time, gateway: &mut dyn Gateway) -> Vec<ConnectionId> {
        let used = self.memory + gateway.memory();
        let mut excess =
            used.saturating_sub(self.memory_max().min(self.pressure.allowed_bytes(now, used, &self.limits)));
        if excess == 0 {
            return Vec::new();
        }
        let gateway_bytes = gateway.memory_by_connection();
        let holders = self.iter().map(|(id, connection)| {
            (
                connection.listener_scope == Scope::Monitoring,
                connection.charged_bytes + gateway_bytes.get(&id).unwrap_or(&0),
                id,
            )
        });
        let mut holders: BinaryHeap<_> = holders.filter(|(_, bytes, _)| *bytes > 0).collect();
        let mut to_close = Vec::new();
        while excess > 0
            && let Some((is_monitoring, bytes, id)) = holders.pop()
        {
            // Free at most half of the connection's memory at a time, because another connection may then be the
            // largest.
            let half = bytes.div_ceil(2);
            let freed = if is_monitoring { None } else { gateway.shed_memory(id, excess.min(half), half) };
            excess = excess.saturating_sub(freed.unwrap_or(bytes));
            match freed {
                Some(freed) if freed < bytes => holders.push((false, bytes - freed, id)),
                Some(_) => {}
                None => to_close.push(id),
            }
        }
        self.rejections.out_of_memory += to_close.len() as u64;
        to_close
    }
}
