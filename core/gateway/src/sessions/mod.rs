//! The gateway's only path to the cluster: in-memory (*local*) connections to the node in the same process.
//!
//! Reads and writes of the store go through a pool of [sessions](session). A session has at most 64 writes in flight,
//! so the pool grows with the load. When the pool is exhausted, requests are rejected. A request may have to wait for
//! earlier requests of its session. So a busy session serves only one [tenant](iosdb_core::fair), and does not mix
//! urgent requests with ordinary ones. The first session is reserved for urgent requests, so that leases are kept alive
//! and health checks are served under any load.
//!
//! The node checks alarms and the quota against its own state, which may lag behind the cluster. So a write that is
//! rejected because of an alarm or the quota is sent once more, after a linearizable read has brought that state up to
//! date. This is safe because the first attempt is known not to be executed. The second rejection is final.
//!
//! A client can make the sessions retry tens of thousands of requests without sending anything more, for example by
//! exceeding its rate limit. So a session passes retries to the node only in its *turn*, and turns are limited by the
//! gateway's budget and shared fairly among the tenants.
//!
//! Requests about the member itself need no session. They use the [`DIRECT_CONNECTION`]. Watches need no session
//! either: each call (RPC) has its own [connection](watch_connection) for its watches, so that the node can pause all
//! watches of the call together.

mod session;

use crate::{
    ids::{CallId, RequestId},
    limits::{Limits, ReachedLimits, SMALL_REQUEST_BYTES},
};
use bytes::Bytes;
use iosdb_core::{
    Caller, ConnectionId, Input, Time,
    audit::{self, AuditResult},
    client::{ClientInput, ExecutionMode, OperationId, Outcome, WhyNotDone},
    fair::{FairQueue, Shares, Tenant, has_capacity},
    message::{ClientRequest, ClientResponse, ReadMode, Rejection},
    work::{self, Work},
};
use iosdb_store::{Transaction, encode_list};
use session::{Outbox, Session};
use std::collections::BTreeMap;

/// The connection for requests without a session.
pub(crate) const DIRECT_CONNECTION: ConnectionId = ConnectionId(ConnectionId::FIRST_LOCAL);
/// The ids between [`DIRECT_CONNECTION`] and this one belong to the watches of calls. At a million calls a second, they
/// last for 142 years. A driver may use the bits from 56 upwards to tell its threads apart.
const FIRST_SESSION_CONNECTION: ConnectionId = ConnectionId(DIRECT_CONNECTION.0 + (1 << 52));
/// Number of connection ids reserved for each session, so that the session can be derived from a connection id.
const CONNECTION_IDS_PER_SESSION: u64 = 1 << 40;
/// Requests of up to this many bytes are not counted as memory, because the limit on their number is enough.
const UNCOUNTED_BYTES_MAX: usize = 512;
/// The index of the session for urgent requests.
const URGENT_SESSION: usize = 0;

/// The connection of a call's watches.
pub(crate) fn watch_connection(call: CallId) -> ConnectionId {
    ConnectionId(DIRECT_CONNECTION.0 + 1 + call.0)
}

/// Whether a local connection belongs to a session.
pub(crate) fn belongs_to_session(connection: ConnectionId) -> bool {
    connection >= FIRST_SESSION_CONNECTION
}

/// The payload of a store request that reads and writes nothing.
pub(crate) fn empty_request() -> Bytes {
    encode_list(&[Transaction::default().operation()]).into()
}

/// A read or write of the store.
#[derive(Clone, Debug)]
pub(crate) struct StoreRequest {
    pub execution_mode: ExecutionMode,
    pub caller: Caller,
    pub payload: Bytes,
    /// The request gets an outcome by this time, even if that outcome is "unknown".
    pub deadline: Time,
    /// The request is a keep-alive or a health check, and must not queue behind other requests.
    pub is_urgent: bool,
}

/// Names the session that has taken a request, if any, so that the request can be found without a search.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Submission(Option<usize>);

/// The progress of a write.
#[derive(Debug)]
enum WriteStage {
    /// The first attempt has no outcome yet.
    Sent(StoreRequest),
    /// The first attempt was rejected, and the linearizable read has no outcome yet.
    AwaitsRead(StoreRequest),
    SentAgain,
}

#[derive(Debug)]
pub(crate) struct Sessions {
    pool: Vec<Session>,
    /// For each session: the tenant of its last request, and whether that request was urgent.
    tenant_and_urgency: Vec<(Tenant, bool)>,
    /// The indexes of the sessions that wait for their turn.
    turns: FairQueue<(Tenant, usize)>,
    limits: Limits,
    reached_limits: ReachedLimits,
    seed: u64,
    outbox: Outbox,
    /// The tenant and the size of each large request that has no outcome yet. This memory is counted here, not per
    /// call, because a request may stay in its session after its call is cancelled.
    large_requests: BTreeMap<RequestId, (Tenant, usize)>,
    /// The total size of `large_requests` for each tenant.
    large_bytes: Shares,
    /// Each pending write, with the index of its session.
    writes: BTreeMap<RequestId, (usize, WriteStage)>,
}

impl Sessions {
    pub fn new(limits: Limits, reached_limits: ReachedLimits, seed: u64) -> Self {
        Self {
            pool: Vec::new(),
            tenant_and_urgency: Vec::new(),
            turns: FairQueue::default(),
            limits,
            reached_limits,
            seed,
            outbox: Outbox::default(),
            large_requests: BTreeMap::new(),
            large_bytes: Shares::default(),
            writes: BTreeMap::new(),
        }
    }

    /// When [`Sessions::queue_due`] must be called.
    pub fn deadline(&self) -> Option<Time> {
        self.pool.iter().filter(|session| !session.waits_for_turn).filter_map(Session::deadline).min()
    }

    /// Makes the sessions with an expired timer wait for [`Sessions::run`].
    pub fn queue_due(&mut self, now: Time) {
        for index in 0..self.pool.len() {
            if !self.pool[index].waits_for_turn && self.pool[index].is_due(now) {
                self.queue_turn(index);
            }
        }
    }

    /// Lets the waiting sessions retry their requests and end those that have timed out, tenant by tenant, until
    /// `budget` is used up. Returns the work.
    pub fn run(&mut self, now: Time, budget: Work) -> Work {
        let mut total = 0;
        while let Some((tenant, index)) = self.turns.pop_front_if(|_| total < budget) {
            let work = self.pool[index].take_turn(now, &mut self.outbox);
            self.queue_turn_if_holding(index);
            self.turns.charge(tenant, work::as_bytes(work));
            total += work;
        }
        total
    }

    fn queue_turn(&mut self, index: usize) {
        let (tenant, _) = self.tenant_and_urgency[index];
        self.pool[index].waits_for_turn = true;
        self.turns.push_back(tenant, 1, (tenant, index));
    }

    /// Called after each step of a session, because any step may start retries.
    fn queue_turn_if_holding(&mut self, index: usize) {
        if self.pool[index].is_holding() && !self.pool[index].waits_for_turn {
            self.queue_turn(index);
        }
    }

    /// Sends a request on `connection`, bypassing the sessions. The request is not retried.
    pub fn send(&mut self, connection: ConnectionId, request: ClientRequest) {
        self.queue_input(Input::Client { connection, request });
    }

    /// Passes an input to the node, after all earlier ones that bypass the sessions.
    pub fn queue_input(&mut self, input: Input) {
        self.outbox.inputs.push(input);
    }

    /// Executes a request at most once. [`Sessions::next_outcome`] returns exactly one outcome for it.
    pub fn submit(&mut self, now: Time, id: RequestId, request: StoreRequest) -> Submission {
        let tenant = request.caller.borrowed().tenant();
        let bytes = request.payload.len();
        if bytes > UNCOUNTED_BYTES_MAX {
            // Small requests get a higher limit, so that they are still accepted when large ones have used up the
            // memory.
            let extra_bytes = if bytes <= SMALL_REQUEST_BYTES { 2 * self.limits.message_bytes_max } else { 0 };
            if !self.large_bytes.has_capacity(tenant, self.limits.request_memory_max + extra_bytes) {
                let reason = WhyNotDone::QueueFull { limit: self.large_requests.len() };
                self.outbox.outcomes.push_back((id, Outcome::NotDone { reason }));
                return Submission(None);
            }
            self.large_requests.insert(id, (tenant, bytes));
            self.large_bytes.add(tenant, bytes);
        }
        let stage = (request.execution_mode == ExecutionMode::Write).then(|| WriteStage::Sent(request.clone()));
        self.submit_to_session(now, id, request, stage)
    }

    /// Ends a request as not done, as soon as it is known that no attempt was executed. A write that may have been
    /// executed continues until its outcome is known.
    pub fn withdraw(&mut self, now: Time, id: RequestId, submission: Submission) {
        // A write may have moved to another session for its second attempt.
        let session_of_write = self.writes.get(&id).map(|(index, _)| *index);
        if let Some(index) = session_of_write.or(submission.0) {
            self.pool[index].withdraw(now, id, &mut self.outbox);
            self.queue_turn_if_holding(index);
        }
    }

    /// Stops retrying a write whose caller no longer waits for it. The caller may continue at another member, and a
    /// retry after an outage could overwrite the caller's later writes. An attempt that the node already has may still
    /// take effect.
    pub fn abandon_write(&mut self, id: RequestId) {
        if let Some((index, _)) = self.writes.remove(&id) {
            self.pool[index].abandon_write(id);
        }
    }

    fn submit_to_session(
        &mut self,
        now: Time,
        id: RequestId,
        request: StoreRequest,
        stage: Option<WriteStage>,
    ) -> Submission {
        let StoreRequest { execution_mode, caller, payload, deadline, is_urgent } = request;
        let Limits { session_requests_max, sessions_max, .. } = self.limits;
        let tenant = caller.borrowed().tenant();
        let Some(index) = self.choose_session(tenant, is_urgent) else {
            self.reached_limits.record("session_requests_max", true);
            self.reached_limits.record("sessions_max", true);
            let reason = WhyNotDone::QueueFull { limit: session_requests_max * sessions_max };
            self.outbox.outcomes.push_back((id, Outcome::NotDone { reason }));
            return Submission(None);
        };
        // An ordinary request goes to session 1 by preference. Using a later session counts as reaching the limit.
        self.reached_limits.record("session_requests_max", !is_urgent && index > 1);
        for new_index in self.pool.len() as u64..=index as u64 {
            let connection = ConnectionId(FIRST_SESSION_CONNECTION.0 + new_index * CONNECTION_IDS_PER_SESSION);
            self.pool.push(Session::new(connection, self.seed.wrapping_add(new_index), now));
        }
        self.tenant_and_urgency.resize(self.pool.len(), Default::default());
        self.tenant_and_urgency[index] = (tenant, is_urgent);
        self.writes.extend(stage.map(|stage| (id, (index, stage))));
        // `StoreRequest::is_urgent` only selects the session. `is_urgent` in `ClientInput::Submit` gives a request
        // priority within its session, and only lease refreshes get that priority.
        let is_urgent = iosdb_store::is_refresh(&payload);
        let input =
            ClientInput::Submit { operation: OperationId(id.0), execution_mode, caller, payload, deadline, is_urgent };
        self.pool[index].step(now, input, &mut self.outbox);
        self.queue_turn_if_holding(index);
        Submission(Some(index))
    }

    /// Picks the session for a request. An index past the end of the pool means a new session. Prefers low indexes, so
    /// that a light load uses few sessions.
    fn choose_session(&self, tenant: Tenant, is_urgent: bool) -> Option<usize> {
        let outstanding = |index: usize| self.pool.get(index).map_or(0, Session::outstanding);
        let has_same_tenant_and_urgency = |index: &usize| self.tenant_and_urgency[*index] == (tenant, is_urgent);
        let accepts_request = |index: &usize| is_urgent || outstanding(*index) < self.limits.session_requests_max;
        // A session that still waits in the queue of its last tenant would delay the next one.
        let is_free = |index: &usize| outstanding(*index) == 0 && !self.pool[*index].waits_for_turn;
        let first = if is_urgent { URGENT_SESSION } else { URGENT_SESSION + 1 };
        let candidates = first..self.pool.len().max(first);
        let found = candidates.clone().filter(has_same_tenant_and_urgency).find(accepts_request);
        found.or_else(|| candidates.clone().find(is_free)).or_else(|| {
            let tenant_sessions = candidates.clone().filter(has_same_tenant_and_urgency).count();
            let total = candidates.end.saturating_sub(1);
            // With more tenants than sessions, some tenants have to share a session.
            has_capacity(tenant_sessions, total, self.limits.sessions_max)
                .then_some(candidates.end)
                .or_else(|| candidates.clone().find(accepts_request))
        })
    }

    /// Handles a response from the node on the connection of a session.
    pub fn receive(&mut self, now: Time, connection: ConnectionId, response: ClientResponse) {
        if let Some(index) = self.index_of(connection) {
            self.pool[index].receive(now, response, &mut self.outbox);
            self.queue_turn_if_holding(index);
        }
    }

    /// Called when the node has closed a connection.
    pub fn handle_close(&mut self, now: Time, connection: ConnectionId) {
        if let Some(index) = self.index_of(connection) {
            self.pool[index].handle_close(now, &mut self.outbox);
            self.queue_turn_if_holding(index);
        }
    }

    /// The index of the session that currently uses `connection`. `None` for an earlier connection of a session, so
    /// that late responses on such a connection are discarded.
    fn index_of(&self, connection: ConnectionId) -> Option<usize> {
        let index = (connection.0.checked_sub(FIRST_SESSION_CONNECTION.0)? / CONNECTION_IDS_PER_SESSION) as usize;
        self.pool.get(index)?.uses_connection(connection).then_some(index)
    }

    pub fn audit(&self) -> AuditResult {
        let pending = self.pool.iter().map(Session::outstanding).sum::<usize>() + self.outbox.outcomes.len();
        audit::require(self.large_requests.len() <= pending, "a request that has ended still counts as memory")?;
        audit::require(self.writes.len() <= pending, "a write that has ended is still kept")
    }

    /// Whether there are outcomes to take, inputs for the node, or sessions that wait for their turn.
    pub fn has_work(&self) -> bool {
        !self.outbox.inputs.is_empty() || !self.outbox.outcomes.is_empty() || !self.turns.is_empty()
    }

    pub fn take_inputs(&mut self, node: &mut impl Extend<Input>) {
        node.extend(self.outbox.inputs.drain(..));
    }

    pub fn next_outcome(&mut self, now: Time) -> Option<(RequestId, Outcome)> {
        loop {
            let (id, outcome) = self.outbox.outcomes.pop_front()?;
            if let Some((request, stage)) = self.next_request(id, &outcome) {
                self.submit_to_session(now, id, request, Some(stage));
                continue;
            }
            if let Some((tenant, bytes)) = self.large_requests.remove(&id) {
                self.large_bytes.subtract(tenant, bytes);
            }
            return Some((id, outcome));
        }
    }

    /// The request that follows `outcome` when a write is retried, or `None` if that outcome is final. If the
    /// linearizable read fails, its error becomes the outcome of the write, because the first rejection may be out of
    /// date.
    fn next_request(&mut self, id: RequestId, outcome: &Outcome) -> Option<(StoreRequest, WriteStage)> {
        match (self.writes.remove(&id)?.1, outcome) {
            (
                WriteStage::Sent(write),
                Outcome::NotDone { reason: WhyNotDone::Refused(Rejection::Alarm(_) | Rejection::Full { .. }) },
            ) => {
                let stage = WriteStage::AwaitsRead(write.clone());
                let execution_mode = ExecutionMode::Read(ReadMode::Leader);
                Some((StoreRequest { execution_mode, payload: empty_request(), ..write }, stage))
            }
            (WriteStage::AwaitsRead(write), Outcome::Done { .. }) => Some((write, WriteStage::SentAgain)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::{Nanos, Revision, message::Body};

    fn read(is_urgent: bool) -> StoreRequest {
        let execution_mode = ExecutionMode::Read(ReadMode::Leader);
        let payload = Bytes::from_static(b"r");
        StoreRequest {
            execution_mode,
            caller: Caller::ANONYMOUS,
            payload,
            deadline: Time::ZERO + Nanos::secs(5),
            is_urgent,
        }
    }

    /// The connection and the tag of the read that was sent last.
    fn sent_read(sessions: &mut Sessions) -> (ConnectionId, u64) {
        let mut inputs = Vec::new();
        sessions.take_inputs(&mut inputs);
        let Some(Input::Client {
            connection,
            request: ClientRequest { tag, body: Body::Read { mode: ReadMode::Leader, .. }, .. },
        }) = inputs.pop()
        else {
            panic!("no read was sent")
        };
        (connection, tag)
    }

    #[test]
    fn exhausted_pool_rejects_all_but_urgent_requests() {
        let mut sessions = Sessions::new(Limits::default(), ReachedLimits::default(), 1);
        let Limits { session_requests_max, sessions_max, .. } = sessions.limits;
        let mut is_rejected = |id, is_urgent| {
            sessions.submit(Time(1), RequestId(id), read(is_urgent));
            sessions.next_outcome(Time(1)).is_some()
        };
        let limit = (session_requests_max * sessions_max) as u64;
        assert!((0..limit).all(|id| !is_rejected(id, false)));
        assert!(is_rejected(limit, false) && !is_rejected(limit + 1, true));
        assert_eq!(sessions.pool.len(), 1 + sessions_max);
    }

    #[test]
    fn a_user_who_exhausts_the_pool_leaves_sessions_to_the_others() {
        let limits = Limits { sessions_max: 64, ..Limits::default() };
        let mut sessions = Sessions::new(limits, ReachedLimits::default(), 1);
        let mut connection_of = |id, user, is_urgent| {
            let caller = Caller::ANONYMOUS.with_user(user).unwrap();
            sessions.submit(Time(1), RequestId(id), StoreRequest { caller, ..read(is_urgent) });
            sessions.next_outcome(Time(1)).is_none().then(|| sent_read(&mut sessions).0)
        };
        let mut used: Vec<_> = (0..).map_while(|id| connection_of(id, "flood", id == 0)).collect();
        for (id, user, is_urgent) in [(1 << 20, "ada", false), (1 << 21, "ada", true), (1 << 22, "bob", false)] {
            let connection = connection_of(id, user, is_urgent).unwrap();
            assert!(!used.contains(&connection));
            used.push(connection);
        }
    }

    #[test]
    fn large_requests_count_against_their_user_until_their_outcome() {
        let limits = Limits { request_memory_max: 10_000, ..Limits::default() };
        let mut sessions = Sessions::new(limits, ReachedLimits::default(), 1);
        let is_rejected = [(1, "eve"), (2, "eve"), (3, "eve"), (4, "ada")].map(|(id, user)| {
            let caller = Caller::ANONYMOUS.with_user(user).unwrap();
            let payload = vec![0; 5000].into();
            sessions.submit(Time(1), RequestId(id), StoreRequest { caller, payload, ..read(false) });
            sessions.next_outcome(Time(1)).is_some()
        });
        assert_eq!(is_rejected, [false, false, true, false]);
        let now = Time::ZERO + Nanos::secs(6);
        sessions.queue_due(now);
        sessions.run(now, Work::MAX);
        assert_eq!((std::iter::from_fn(|| sessions.next_outcome(now)).count(), sessions.large_bytes.total()), (3, 0));
    }

    #[test]
    fn response_on_a_closed_connection_is_ignored() {
        let mut sessions = Sessions::new(Limits::default(), ReachedLimits::default(), 1);
        sessions.submit(Time(2), RequestId(9), read(false));
        let (first, tag) = sent_read(&mut sessions);
        let response = || ClientResponse::Read { tag, revision: Revision(7), payload: Bytes::new() };
        sessions.handle_close(Time(3), first);
        sessions.receive(Time(4), first, response());
        assert_eq!(sessions.next_outcome(Time(4)), None);

        let now = Time::ZERO + Nanos::secs(1);
        sessions.queue_due(now);
        sessions.run(now, Work::MAX);
        let (second, _) = sent_read(&mut sessions);
        assert!(first.is_local() && second.is_local() && second != first);
        sessions.receive(now, second, response());
        let done = Outcome::Done { revision: Revision(7), reply: Bytes::new() };
        assert_eq!(sessions.next_outcome(now), Some((RequestId(9), done)));
    }
}
