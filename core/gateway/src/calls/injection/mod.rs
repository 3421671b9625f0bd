//! Injects [faults](crate::faults) into client calls, so that users can test how their applications handle them.
//!
//! A fault only delays or drops messages between a client and the cluster, rejects a request that has not been
//! executed, or performs a real compaction. So the cluster keeps all its guarantees. [`etcd`] wraps the calls of etcd's
//! protocol, and [`native`] filters the messages of the Rust client. This file contains the code that both share.

mod etcd;
mod native;

pub use native::Traffic;

use super::Call;
use crate::faults::{Fault, FaultDecider, Kind, LOG_TARGET};
use bytes::Bytes;
use http::HeaderValue;
use iosdb_core::{
    ConnectionId, LeaseId, Nanos, Revision, Time,
    client::ExecutionMode,
    message::{ClientResponse, ReadMode, RequestKey},
};
use iosdb_store::{Event, List, Operation, OperationReply, Reply, encode_list};
use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    fmt,
    rc::Rc,
};

/// The longest time for which a fault delays watch events.
const EVENT_DELAY: Nanos = Nanos::secs(1);
const POLL_INTERVAL: Nanos = Nanos::millis(5);
/// Leases with a longer TTL get no fault, because their keep-alive stream would stall for too long.
const LEASE_TTL_MAX: Nanos = Nanos::secs(60);
/// Log time advances in ticks, so a lease may expire this much later than its TTL says.
const LEASE_MARGIN: Nanos = Nanos::secs(1);
const LOGGED_KEY_BYTES_MAX: usize = 100;

/// A handle to the state of the faults, which all calls share.
#[derive(Clone)]
pub(crate) struct Injector(Rc<RefCell<InjectorState>>);

struct InjectorState {
    decider: FaultDecider,
    /// The lease whose keep-alives are stalled, and the time at which the stall ends.
    stalled_lease: (LeaseId, Time),
    expired_tokens: VecDeque<HeaderValue>,
    /// The newest revision that this member has shown to a client. A stale read never returns an older revision,
    /// because a real member never goes back.
    newest_shown_revision: Option<Revision>,
    /// The key of the last late write, and how many more calls for that key must finish before the write proceeds.
    late_write: (Bytes, u8),
    /// Requests and watches of native clients that a fault has stalled, each with the responses that are held back.
    stalled: BTreeMap<(ConnectionId, RequestKey), Vec<ClientResponse>>,
}

/// The target of a fault: the name of a call and its key. Both are inputs of the decision, and appear in the log.
struct FaultTarget {
    call: String,
    key: Bytes,
}

impl FaultTarget {
    fn new(call: &str, key: &[u8]) -> Self {
        Self { call: call.to_owned(), key: Bytes::copy_from_slice(key) }
    }

    fn log(&self, kind: Kind, effect: impl fmt::Display) {
        tracing::warn!(target: LOG_TARGET, "{}: {self}: {effect}", kind.name());
    }

    fn log_late_write(&self) {
        tracing::warn!(target: LOG_TARGET, "lets the late write go on: {self}");
    }
}

impl fmt::Display for FaultTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = self.key[..self.key.len().min(LOGGED_KEY_BYTES_MAX)].escape_ascii();
        write!(f, "{}{}{key}", self.call, if self.key.is_empty() { "" } else { " " })
    }
}

impl Injector {
    pub fn new(decider: FaultDecider) -> Self {
        let expired_tokens = VecDeque::new();
        let newest_shown_revision = None;
        let late_write = (Bytes::new(), 0);
        let stalled = BTreeMap::new();
        let stalled_lease = (LeaseId::NONE, Time::ZERO);
        Self(Rc::new(RefCell::new(InjectorState {
            decider,
            stalled_lease,
            expired_tokens,
            newest_shown_revision,
            late_write,
            stalled,
        })))
    }

    fn decide(&self, now: Time, fault_target: &FaultTarget, possible: &[Kind]) -> Option<Fault> {
        self.0.borrow_mut().decider.decide(now, &fault_target.call, &fault_target.key, possible)
    }

    /// Records that a client has seen `revision`.
    fn record_shown_revision(&self, revision: Revision) {
        let newest_shown_revision = &mut self.0.borrow_mut().newest_shown_revision;
        *newest_shown_revision = Some(revision).max(*newest_shown_revision);
    }

    /// The fault for these watch events, if any. The decision is made for each event, so it does not depend on how the
    /// events are batched.
    fn decide_for_events(&self, now: Time, events: &[u8]) -> Option<(FaultTarget, Kind)> {
        List::<Event<'_>>::new(events).items().find_map(|event| {
            let fault_target = FaultTarget::new("Watch", event.pair.key);
            let fault =
                self.decide(now, &fault_target, &[Kind::BrokenWatch, Kind::CompactedWatch, Kind::LateEvents])?;
            Some((fault_target, fault.kind))
        })
    }

    /// Waits until a keep-alive for this lease may proceed. The fault never revokes the lease: the lease expires by
    /// itself, unless its client refreshes it at another member.
    async fn delay_refresh(&self, call: &Call, lease: LeaseId) {
        if let Some((fault_target, remaining)) = self.describe_lease(call, lease).await
            && self.decide(call.now(), &fault_target, &[Kind::ExpiredLease]).is_some()
        {
            let state = &mut *self.0.borrow_mut();
            let end = call.now() + remaining + LEASE_MARGIN;
            state.stalled_lease = (lease, end);
            state.decider.pause(Kind::ExpiredLease, end + remaining);
            let id = lease.0;
            let seconds = (remaining + LEASE_MARGIN).0.div_ceil(Nanos::secs(1).0);
            fault_target.log(Kind::ExpiredLease, format_args!("refreshes of lease {id:x} stall here for {seconds}s"));
        }
        let (stalled_lease, end) = self.0.borrow().stalled_lease;
        if stalled_lease == lease {
            call.sleep(end.since(call.now())).await;
        }
    }

    /// Returns a target with one of the lease's keys, and the time until the lease expires. Returns `None` if the
    /// lease cannot be read, or if its TTL exceeds [`LEASE_TTL_MAX`].
    async fn describe_lease(&self, call: &Call, lease: LeaseId) -> Option<(FaultTarget, Nanos)> {
        let request = encode_list(&[Operation::ShowLease { lease, keys: true }]).into();
        let (_, reply) = call.execute(ExecutionMode::Read(ReadMode::Stale), request).await.ok()?;
        let Ok(Reply::Outcomes(mut results)) = Reply::decode(&reply) else { return None };
        let OperationReply::Lease { ttl, left, keys, .. } = results.pop()? else { return None };
        let key = keys.items().find(|key| self.0.borrow().decider.matches_prefix(key));
        (ttl <= LEASE_TTL_MAX).then(|| (FaultTarget::new("LeaseKeepAlive", key.unwrap_or_default()), left))
    }
}

async fn wait_while(call: &Call, limit: Nanos, condition: impl Fn() -> bool) {
    let end = call.now() + limit;
    while call.now() < end && condition() {
        call.sleep(POLL_INTERVAL).await;
    }
}

/// Injects a fault into a watch. Returns true if the connection must break, and false once the events may be delivered.
async fn inject_watch_fault(call: &Call, fault_target: &FaultTarget, kind: Kind) -> bool {
    if kind == Kind::LateEvents {
        fault_target.log(kind, format_args!("the events come {EVENT_DELAY} late"));
        call.sleep(EVENT_DELAY).await;
        return false;
    }
    if kind == Kind::CompactedWatch {
        // The compaction must go beyond the revision that the client has seen, so wait for a newer revision. The wait
        // is short, because otherwise other faults would break the connection first.
        let newest = || call.with_member_status(|member| member.status.revision);
        let first = newest();
        wait_while(call, EVENT_DELAY, || newest() == first).await;
        let revision = newest();
        let request = encode_list(&[Operation::Compact { revision }]).into();
        if call.as_member().execute(ExecutionMode::Write, request).await.is_ok() {
            fault_target
                .log(kind, format_args!("the connection breaks, and the history is compacted up to {revision}"));
            return true;
        }
    }
    fault_target.log(Kind::BrokenWatch, "the connection breaks before this event");
    true
}
