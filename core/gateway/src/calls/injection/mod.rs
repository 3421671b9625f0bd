//! Performs the [faults](crate::faults) of a member that tests its clients.
//!
//! A fault only delays or drops what passes between a client and the cluster, refuses a request that has not been
//! executed, or makes a real compaction. So the cluster keeps all its guarantees. [`etcd`] wraps the calls of etcd's
//! protocol, and [`native`] filters the messages of the Rust client. This file has what is the same for both.

mod etcd;
mod native;

pub use native::Traffic;

use super::Call;
use crate::faults::{Decider, Fault, Kind, LOG_TARGET};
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

/// How long events are held back at most.
const EVENT_DELAY: Nanos = Nanos::secs(1);
const POLL_INTERVAL: Nanos = Nanos::millis(5);
/// The stream of a longer lease would stall for too long.
const LEASE_TTL_MAX: Nanos = Nanos::secs(60);
/// Log time advances in ticks, so a lease may end this much later than its time to live says.
const LEASE_MARGIN: Nanos = Nanos::secs(1);
const LOGGED_KEY_BYTES_MAX: usize = 100;

/// A handle to the state of the faults, which all calls share.
#[derive(Clone)]
pub(crate) struct Injector(Rc<RefCell<State>>);

struct State {
    decider: Decider,
    /// The lease whose refreshes get no answer, and until when.
    starved: (LeaseId, Time),
    expired_tokens: VecDeque<HeaderValue>,
    /// The newest revision that this member has shown to a client. A member never goes back behind it.
    shown: Option<Revision>,
    /// The key of the last late write, and how many more calls about it must end first.
    late_write: (Bytes, u8),
    /// Requests and watches of native clients that a fault has stalled, with the responses that wait.
    stalled: BTreeMap<(ConnectionId, RequestKey), Vec<ClientResponse>>,
}

/// A call, as the decisions and the log name it.
struct Subject {
    call: String,
    key: Bytes,
}

impl Subject {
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

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = self.key[..self.key.len().min(LOGGED_KEY_BYTES_MAX)].escape_ascii();
        write!(f, "{}{}{key}", self.call, if self.key.is_empty() { "" } else { " " })
    }
}

impl Injector {
    pub fn new(decider: Decider) -> Self {
        let (expired_tokens, shown, late_write, stalled) = Default::default();
        let starved = (LeaseId::NONE, Time::ZERO);
        Self(Rc::new(RefCell::new(State { decider, starved, expired_tokens, shown, late_write, stalled })))
    }

    fn decide(&self, now: Time, subject: &Subject, possible: &[Kind]) -> Option<Fault> {
        self.0.borrow_mut().decider.decide(now, &subject.call, &subject.key, possible)
    }

    fn show(&self, revision: Revision) {
        let shown = &mut self.0.borrow_mut().shown;
        *shown = Some(revision).max(*shown);
    }

    /// The fault for these events of a watch, if any. Each event draws, so it does not matter how they are batched.
    fn decide_for_events(&self, now: Time, events: &[u8]) -> Option<(Subject, Kind)> {
        List::<Event<'_>>::new(events).items().find_map(|event| {
            let subject = Subject::new("Watch", event.pair.key);
            let fault = self.decide(now, &subject, &[Kind::BrokenWatch, Kind::CompactedWatch, Kind::LateEvents])?;
            Some((subject, fault.kind))
        })
    }

    /// Returns when a refresh of this lease may go on. The lease is never revoked: it ends by itself, unless its client
    /// refreshes it at another member.
    async fn delay_refresh(&self, call: &Call, lease: LeaseId) {
        if let Some((subject, left)) = self.describe_lease(call, lease).await
            && self.decide(call.now(), &subject, &[Kind::ExpiredLease]).is_some()
        {
            let state = &mut *self.0.borrow_mut();
            let end = call.now() + left + LEASE_MARGIN;
            state.starved = (lease, end);
            state.decider.pause(Kind::ExpiredLease, end + left);
            let id = lease.0;
            let seconds = (left + LEASE_MARGIN).0.div_ceil(Nanos::secs(1).0);
            subject.log(Kind::ExpiredLease, format_args!("refreshes of lease {id:x} stall here for {seconds}s"));
        }
        let (starved, end) = self.0.borrow().starved;
        if starved == lease {
            call.sleep(end.since(call.now())).await;
        }
    }

    /// A key of the lease, and the time until the lease ends.
    async fn describe_lease(&self, call: &Call, lease: LeaseId) -> Option<(Subject, Nanos)> {
        let request = encode_list(&[Operation::ShowLease { lease, keys: true }]).into();
        let (_, reply) = call.execute(ExecutionMode::Read(ReadMode::Stale), request).await.ok()?;
        let Ok(Reply::Outcomes(mut results)) = Reply::decode(&reply) else { return None };
        let OperationReply::Lease { ttl, left, keys, .. } = results.pop()? else { return None };
        let key = keys.items().find(|key| self.0.borrow().decider.covers(key));
        (ttl <= LEASE_TTL_MAX).then(|| (Subject::new("LeaseKeepAlive", key.unwrap_or_default()), left))
    }
}

async fn wait_while(call: &Call, limit: Nanos, condition: impl Fn() -> bool) {
    let end = call.now() + limit;
    while call.now() < end && condition() {
        call.sleep(POLL_INTERVAL).await;
    }
}

/// Returns when the events may go on, or says that the connection must break instead.
async fn disturb_watch(call: &Call, subject: &Subject, kind: Kind) -> bool {
    if kind == Kind::LateEvents {
        subject.log(kind, format_args!("the events come {EVENT_DELAY} late"));
        call.sleep(EVENT_DELAY).await;
        return false;
    }
    if kind == Kind::CompactedWatch {
        // The history must pass the client's revision. In a longer wait, other faults break the connection.
        let newest = || call.with_member(|member| member.status.revision);
        let first = newest();
        wait_while(call, EVENT_DELAY, || newest() == first).await;
        let revision = newest();
        let request = encode_list(&[Operation::Compact { revision }]).into();
        if call.as_member().execute(ExecutionMode::Write, request).await.is_ok() {
            subject.log(kind, format_args!("the connection breaks, and the history is compacted up to {revision}"));
            return true;
        }
    }
    subject.log(Kind::BrokenWatch, "the connection breaks before this event");
    true
}
