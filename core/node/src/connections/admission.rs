//! The limit on the number of connections.
//!
//! At the limit, a new connection replaces an idle connection that does not speak the native protocol. If there is
//! none, the new connection replaces one from the IP address with the most connections, provided that this address has
//! more than twice as many as the new connection's address. Until the new connection has completed its TLS handshake,
//! this second rule evicts only [unidentified](super::timeouts) connections. If no connection can be replaced, the new
//! connection is *over-limit*, and is closed soon. Until then it may request status, health and metrics; its other
//! requests are rejected as overloaded. So probes and operators get a response under any load.
//!
//! The `metrics` address ([`Scope::Monitoring`]) gets only a small share of the limit, because untrusted hosts might
//! reach that address. Connections beyond the share are over-limit.

use super::{Calls, Connection, Eviction, EvictionReason, ProtocolKind, Scope, Table};
use crate::{
    ConnectionId, Nanos, Time,
    message::{Admin, Body, ClientRequest},
};
use core::cmp::Reverse;

/// Maximum number of over-limit connections. When another arrives, the oldest of them is closed.
pub const OVER_LIMIT_CONNECTIONS_MAX: usize = 64;
/// The `metrics` address gets an eighth of the connection limit, capped at this number.
const MONITORING_MAX: usize = 64;
const MONITORING_DIVISOR: usize = 8;
/// A connection is evicted only after this much silence, so that a busy client is not evicted between two requests.
const EVICT_AFTER: Nanos = Nanos::secs(1);
/// Pause between two searches for connections to evict. A search visits the whole table.
const SEARCH_INTERVAL: Nanos = Nanos::millis(100);

impl<C: Connection> Table<C> {
    /// Returns the connection, if any, that must be closed before `new` is inserted.
    pub fn pick_eviction(&mut self, now: Time, new: &C, calls: &dyn Calls) -> Option<Eviction> {
        let scope = new.entry().listener_scope;
        if self.has_capacity() && self.is_below_share(scope) {
            return None;
        }
        self.pick_idle(now, scope, calls).or_else(|| self.pick_from_busiest_host(new)).or_else(|| {
            let oldest = self.over_limit.front().filter(|_| self.over_limit.len() == OVER_LIMIT_CONNECTIONS_MAX)?;
            Some(Eviction { id: *oldest, reason: EvictionReason::OldestOverLimit })
        })
    }

    /// The id that [`Table::insert`] will assign next.
    pub fn next_id(&self) -> ConnectionId {
        ConnectionId(self.connections.next_key())
    }

    /// Whether another connection fits within the limit.
    pub fn has_capacity(&self) -> bool {
        self.served_count() < self.connections_max()
    }

    /// Adds a new connection, after [`Table::pick_eviction`].
    pub fn insert(&mut self, mut connection: C) -> ConnectionId {
        let id = self.next_id();
        let entry = connection.entry_mut();
        let is_full = !self.has_capacity();
        self.rejections.connections += u64::from(is_full);
        entry.is_over_limit = is_full || !self.is_below_share(entry.listener_scope);
        if entry.is_over_limit {
            self.over_limit.push_back(id);
        } else {
            self.monitoring_count += usize::from(entry.listener_scope == Scope::Monitoring);
        }
        self.deadlines.set(id, Some(entry.identify_deadline()));
        self.by_address.add(entry.host(), 1);
        self.connections.insert(connection);
        id
    }

    /// Returns the connection, if any, that must be closed so that [`Table::promote`] succeeds for `id`.
    #[inline]
    pub fn pick_eviction_to_promote(&mut self, now: Time, id: ConnectionId, calls: &dyn Calls) -> Option<Eviction> {
        let waits = |waiting: &&C| waiting.entry().is_over_limit && waiting.protocol_kind() != ProtocolKind::Closing;
        let scope = self.get(id).filter(waits)?.entry().listener_scope;
        self.pick_idle(now, scope, calls).or_else(|| {
            let waiting = self.get(id).filter(|waiting| !self.has_capacity() && waiting.handshake_bytes().is_none())?;
            self.pick_from_busiest_host(waiting)
        })
    }

    /// Makes an over-limit connection an ordinary one if the table has capacity now. Returns whether it was promoted.
    #[inline]
    pub fn promote(&mut self, id: ConnectionId) -> bool {
        let may_promote = !self.over_limit.is_empty()
            && self.has_capacity()
            && self.get(id).is_some_and(|connection| self.is_below_share(connection.entry().listener_scope));
        let Some(entry) = self.get_mut(id).map(C::entry_mut).filter(|entry| may_promote && entry.is_over_limit) else {
            return false;
        };
        entry.is_over_limit = false;
        self.monitoring_count += usize::from(entry.listener_scope == Scope::Monitoring);
        self.over_limit.retain(|other| *other != id);
        true
    }

    /// The number of connections that are not over-limit.
    pub(super) fn served_count(&self) -> usize {
        self.connections.len() - self.over_limit.len()
    }

    /// Whether the listeners with this scope have fewer connections than their share of the limit.
    fn is_below_share(&self, scope: Scope) -> bool {
        scope != Scope::Monitoring
            || self.monitoring_count < (self.limits.connections / MONITORING_DIVISOR).clamp(1, MONITORING_MAX)
    }

    /// Picks the connection that has been idle longest, if closing it frees capacity for a connection in `scope`. A
    /// native connection never counts as idle, because its client might be silently waiting for a watch event or a
    /// lock.
    fn pick_idle(&mut self, now: Time, scope: Scope, calls: &dyn Calls) -> Option<Eviction> {
        if self.has_capacity() || !self.is_below_share(scope) {
            return None;
        }
        let is_idle = |id, connection: &C| {
            connection.protocol_kind() != ProtocolKind::Native
                && !connection.entry().is_over_limit
                && connection.entry().active_at + EVICT_AFTER <= now
                && !calls.is_busy(id)
        };
        if self.eviction_candidates.is_empty() && self.next_search_at <= now {
            let idle = self.iter().filter(|(id, connection)| is_idle(*id, connection));
            self.eviction_candidates = idle.map(|(id, idle)| Reverse((idle.entry().active_at, id))).collect();
            self.eviction_candidates.sort_unstable();
            self.next_search_at = now + SEARCH_INTERVAL;
        }
        let mut candidates = core::iter::from_fn(|| self.eviction_candidates.pop()).map(|Reverse((_, id))| id);
        let id = candidates.find(|id| self.connections.get(id.0).is_some_and(|connection| is_idle(*id, connection)))?;
        Some(Eviction { id, reason: EvictionReason::IdleLongest })
    }

    /// Picks the least recently active connection of the IP address that has the most connections, so that one host
    /// cannot lock out all others.
    fn pick_from_busiest_host(&self, new: &C) -> Option<Eviction> {
        let new_host_count = self.by_address.of(new.entry().host());
        let (busiest_host, count) = self.by_address.largest()?;
        if new.entry().listener_scope != Scope::Full || count <= 2 * (new_host_count + 1) {
            return None;
        }
        let is_replaceable = |connection: &C| {
            !connection.entry().is_over_limit
                && connection.entry().host() == busiest_host
                && (new.handshake_bytes().is_none() || !connection.is_identified())
        };
        let replaceable = self.iter().filter(|(_, connection)| is_replaceable(connection));
        let (id, _) = replaceable.min_by_key(|(_, connection)| connection.entry().active_at)?;
        Some(Eviction { id, reason: EvictionReason::BusiestHost })
    }
}

/// Whether a native request only queries status, so that it is served on an over-limit connection. An inquiry about a
/// pending request counts too, because an inquiry must not be rejected: its rejection would carry the `RequestKey` of
/// the pending request. The client would then wrongly conclude that a later attempt of that request was rejected.
pub fn is_status_request(request: &ClientRequest) -> bool {
    matches!(
        request.body,
        Body::Hello | Body::Members | Body::Inquire { .. } | Body::Admin(Admin::Status | Admin::Report)
    ) || matches!(&request.body, Body::Relay { request, .. } if matches!(**request, Admin::Status | Admin::Report))
}
