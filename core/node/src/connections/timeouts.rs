//! The limits on how long a connection may be silent.
//!
//! A connection is *unidentified* until its first request, which must arrive within [`IDENTIFY_TIMEOUT`]. After that, a
//! native connection is allowed to be silent for [`ClientLimits::idle`](super::ClientLimits::idle). An HTTP connection
//! may be silent forever, because it can be evicted. The gateway sets the timeouts of its requests. A client that
//! downloads a snapshot may stop reading for as long as a native client may be idle, in any protocol.

use super::{Calls, Connection, Entry, Eviction, EvictionReason, ProtocolKind, Table};
use crate::{ConnectionId, Nanos, Time};

/// How long a new connection may take to send its first request. Also the lifetime of an over-limit connection. With
/// TLS this time is doubled, to allow for the handshake.
const IDENTIFY_TIMEOUT: Nanos = Nanos::secs(5);
/// An HTTP client must read some of its pending output within this time.
const SEND_TIMEOUT: Nanos = Nanos::secs(30);
/// How long a client may take to close a connection after its last response.
const CLOSE_TIMEOUT: Nanos = Nanos::secs(1);

impl Entry {
    /// The connection's first request must arrive by this time.
    pub(super) fn identify_deadline(&self) -> Time {
        self.opened_at + IDENTIFY_TIMEOUT.times(if self.has_tls { 2 } else { 1 })
    }
}

impl<C: Connection> Table<C> {
    /// Updates the deadline of a connection. The driver calls this when a connection becomes identified, and after it
    /// has sent on a connection that is not native.
    pub fn schedule(&mut self, id: ConnectionId, calls: &dyn Calls) {
        self.deadlines.set(id, self.timeout(id, calls).map(|(deadline, _)| deadline));
    }

    /// The earliest deadline.
    pub fn deadline(&self) -> Option<Time> {
        self.deadlines.first()
    }

    /// A connection whose deadline has passed. The driver passes it to [`Table::handle_deadline`].
    pub fn next_due(&self, now: Time) -> Option<ConnectionId> {
        self.deadlines.next_due(now)
    }

    /// Handles the deadline of a connection: aborts its stalled requests, evicts it, or sets a later deadline.
    pub fn handle_deadline(&mut self, now: Time, id: ConnectionId, calls: &mut dyn Calls) -> Option<Eviction> {
        if let Some((deadline, reason)) = self.timeout(id, calls)
            && deadline <= now
            && !calls.abort_stalled(now, id)
        {
            return Some(Eviction { id, reason });
        }
        self.schedule(id, calls);
        None
    }

    /// When a connection times out if nothing happens, and why.
    fn timeout(&self, id: ConnectionId, calls: &dyn Calls) -> Option<(Time, EvictionReason)> {
        let connection = self.get(id)?;
        let entry = connection.entry();
        let idle_limit = self.limits.idle;
        let after = |timeout, reason| Some((entry.active_at + timeout, reason));
        match connection.protocol_kind() {
            _ if !connection.is_identified() => Some((entry.identify_deadline(), EvictionReason::NoRequest)),
            ProtocolKind::Closing if connection.queued_bytes() == 0 => after(CLOSE_TIMEOUT, EvictionReason::Finished),
            kind if entry.may_pause || kind == ProtocolKind::Native => {
                after(idle_limit, EvictionReason::IdleTooLong).filter(|_| idle_limit > Nanos::ZERO)
            }
            _ if connection.queued_bytes() > 0 => after(SEND_TIMEOUT, EvictionReason::NotReading),
            _ => calls.deadline_of(id).map(|deadline| (deadline, EvictionReason::SlowRequest)),
        }
    }
}
