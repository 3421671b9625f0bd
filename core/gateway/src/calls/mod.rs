//! The scheduler of calls. A *call* is one invocation of a gRPC method. It runs as a future that waits for three kinds
//! of input: messages from its client, outcomes of its requests, and events of its watches.
//!
//! Each input of a call goes into its [inbox] and makes the call *ready*. [`Calls::run`] polls the ready ones. A call
//! that waits costs nothing, and dropping its future ends it at any point. The method that serves a call gets a
//! [`Call`] handle, through which the method talks to [its client](call) and to [the cluster](requests).
//!
//! *Bounds.* [`Call::send`] waits under backpressure, and meanwhile the inbox grows. An inbox limits the bytes of its
//! queued messages, and the call's watches are paused at the node while too many events are queued. The
//! [`crate::Gateway`] limits the memory of all calls together. A call is [charged](Call::charge_work) for its work, and
//! yields when its slice of the work budget is used up. A fair queue alternates between the tenants, and work that does
//! not fit into one iteration of the gateway waits for the next.

mod call;
mod download;
mod identity;
mod inbox;
mod injection;
mod long_replies;
mod requests;
mod revision_floor;
mod state;
mod unavailable;

pub(crate) use call::{Call, translation_work};
pub(crate) use identity::{AuthRequirement, credentials_of, decode_auth_reply};
pub(crate) use inbox::CallEvent;
pub(crate) use injection::Injector;
pub use injection::Traffic;
pub(crate) use long_replies::LongReplyPermit;
pub use requests::REQUEST_TIMEOUT;
pub(crate) use state::CallOutput;

use crate::{
    compaction::Compactor,
    error::{self, Error},
    grpc::CallOptions,
    ids::{CallId, HttpRequestId, RequestId},
    limits::{Limits, ReachedLimits},
    passwords::{PasswordJob, PasswordResult},
    rejections::Limit,
    service_counts::ServiceCounts,
    sessions::{StoreRequest, belongs_to_session, empty_request, watch_connection},
    status::MemberStatus,
    version::Version,
};
use call::MESSAGE_WORK;
use inbox::{Completion, Inbox};
use iosdb_core::{
    Caller, ConnectionId, Input, Nanos, Revision, Time, Unavailable,
    client::{ExecutionMode, Outcome, WhyNotDone},
    fair::{FairQueue, Shares, Tenant},
    message::{ClientResponse, ReadMode, Rejection, ReportedRole, RequestKey},
    work::{self, Work},
};
use iosdb_store::{Operation, Reply, auth::AuthRequest, encode_list};
use state::{LEADER_CHECK_INTERVAL, PollWork, Recipient, SharedCallState};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker},
};

/// How long a member may be without a leader before it ends the streaming calls that require a leader.
const NO_LEADER_TIMEOUT: Nanos = Nanos::secs(3);
/// A tenant's input is not parsed while this many of its calls wait for their first poll. Until that poll, a call
/// counts against its IP address, so a long backlog would use up the share of all users at that address.
const UNSTARTED_CALLS_MAX: usize = 512;

pub(crate) type CallFuture = Pin<Box<dyn Future<Output = Result<(), Error>>>>;

struct Task {
    future: CallFuture,
    inbox: Rc<RefCell<Inbox>>,
    /// Whether the call is in [`Calls::ready`].
    is_ready: bool,
    has_yielded: bool,
    /// Until the first poll: the tenant in whose queue the call waits.
    unstarted_tenant: Option<Tenant>,
}

/// All calls that are being served.
pub(crate) struct Calls {
    shared: Rc<RefCell<SharedCallState>>,
    tasks: BTreeMap<CallId, Task>,
    ready: FairQueue<CallId>,
    /// The number of calls that wait for their first poll.
    unstarted: Shares,
    last_call: CallId,
    /// Bytes buffered by all calls.
    memory: Rc<Cell<usize>>,
    /// The calls that must fail if the member has no leader. Clients request this with the header `hasleader`.
    leader_required: BTreeSet<CallId>,
    leaderless_since: Option<Time>,
    /// The start of the last period of unavailability for which the waiting calls were woken.
    announced_unavailable_since: Option<Time>,
    pub compactor: Option<Compactor>,
    pub injector: Option<Injector>,
}

impl Calls {
    pub fn new(scheme: &'static str, limits: Limits, reached_limits: ReachedLimits, seed: u64) -> Self {
        Self {
            shared: Rc::new(RefCell::new(SharedCallState::new(scheme, limits, reached_limits, seed))),
            tasks: BTreeMap::new(),
            ready: FairQueue::default(),
            unstarted: Shares::default(),
            last_call: CallId::default(),
            memory: Rc::default(),
            leader_required: BTreeSet::new(),
            leaderless_since: None,
            announced_unavailable_since: None,
            compactor: None,
            injector: None,
        }
    }

    pub fn service_counts(&self) -> ServiceCounts {
        self.shared.borrow().counts.clone()
    }

    pub fn set_version(&mut self, version: Version) {
        self.shared.borrow_mut().version = version;
    }

    pub fn set_peer_scheme(&mut self, scheme: &'static str) {
        self.shared.borrow_mut().peer_scheme = scheme;
    }

    /// Whether this caller may start another call.
    pub fn has_capacity(&self, caller: &Caller) -> bool {
        let shared = self.shared.borrow();
        shared.calls.has_capacity(caller.borrowed().tenant(), shared.limits.calls_max)
    }

    /// Number of calls that count against this caller's fair share.
    pub fn call_count_of(&self, caller: &Caller) -> usize {
        self.shared.borrow().calls.of(caller.borrowed().tenant())
    }

    /// Whether so many calls of this tenant wait for their first poll that it should start no more for now.
    pub fn has_backlog(&self, tenant: impl FnOnce() -> Tenant) -> bool {
        self.unstarted.total() >= UNSTARTED_CALLS_MAX && self.unstarted.of(tenant()) >= UNSTARTED_CALLS_MAX
    }

    /// Number of open watches.
    pub fn watch_count(&self) -> usize {
        self.tasks.values().map(|task| task.inbox.borrow().watches.len()).sum()
    }

    pub fn pending_events(&self) -> u64 {
        self.tasks.values().map(|task| task.inbox.borrow_mut().pending_events()).sum()
    }

    /// Bytes buffered by all calls.
    pub fn memory(&self) -> usize {
        self.memory.get()
    }

    pub fn audit(&self) -> iosdb_core::audit::AuditResult {
        self.shared.borrow().sessions.audit()
    }

    /// Bytes buffered by one call.
    pub fn memory_of(&self, call: CallId) -> usize {
        self.tasks.get(&call).map_or(0, |task| task.inbox.borrow().memory.bytes)
    }

    /// Whether any call is runnable, or has pending output.
    pub fn is_ready(&self) -> bool {
        let shared = self.shared.borrow();
        !self.ready.is_empty()
            || !shared.outputs.is_empty()
            || shared.sessions.has_work()
            || !shared.passwords.done.is_empty()
    }

    /// False while the member starts, and in quarantine.
    pub fn has_member_started(&self) -> bool {
        self.shared.borrow().member.as_ref().is_some_and(|member| member.status.role != ReportedRole::Quarantined)
    }

    pub fn is_auth_enabled(&self) -> bool {
        self.shared.borrow().member.as_ref().is_some_and(|member| member.auth.is_enabled)
    }

    pub fn take_password_job(&mut self) -> Option<PasswordJob> {
        self.shared.borrow_mut().passwords.untaken_jobs.pop_front()
    }

    pub fn finish_password_job(&mut self, now: Time, result: Option<PasswordResult>) {
        self.shared.borrow_mut().passwords.finish(now, result);
    }

    pub fn request_timeout(&self) -> Nanos {
        self.shared.borrow().request_timeout(Nanos::ZERO)
    }

    pub fn has_leader(&self) -> bool {
        self.shared.borrow().member.as_ref().is_some_and(|member| member.status.leader.is_some())
    }

    /// Whether the member has had no leader since it started.
    pub fn awaits_first_leader(&self) -> bool {
        let shared = self.shared.borrow();
        let unavailability = shared.member.as_ref().and_then(|member| member.unavailability);
        unavailability.is_some_and(|period| period.reason == Unavailable::Starting)
    }

    /// Updates the time and the member's status, and fires the timers that are due. Once the member has had no leader
    /// for [`NO_LEADER_TIMEOUT`], the streaming calls that require a leader are ended. Unary calls continue: they might
    /// have written something, and ending them with the error `no leader` would tell the client that nothing was
    /// written.
    pub fn advance_time_and_status(&mut self, now: Time, member: MemberStatus) {
        let has_leader = member.status.leader.is_some();
        let is_auth_enabled = member.auth.is_enabled;
        let compaction = self.compactor.as_mut().and_then(|compactor| compactor.check(now, &member));
        let mut shared = self.shared.borrow_mut();
        shared.now = now;
        shared.floor.observe(&member);
        shared.member = Some(member);
        if let Some(revision) = compaction {
            let payload = encode_list(&[Operation::Compact { revision }]).into();
            let deadline = now + shared.request_timeout(Nanos::ZERO);
            let id = shared.new_request(Recipient::Compactor);
            let caller = if is_auth_enabled { Caller::member() } else { Caller::ANONYMOUS };
            let request =
                StoreRequest { execution_mode: ExecutionMode::Write, caller, payload, deadline, is_urgent: true };
            shared.sessions.submit(now, id, request);
        }
        shared.sessions.queue_due(now);
        if shared.passwords.deadline.is_some_and(|at| at <= now) {
            shared.passwords.advance(now);
        }
        let due: Vec<_> = shared.timers.extract_if(..=(now, self.last_call), |_| true).collect();
        drop(shared);
        due.into_iter().for_each(|(_, call)| self.wake(call));
        if self.unavailability_wakeup().is_some_and(|due| due <= now) {
            self.announced_unavailable_since = self.unavailable_since();
            self.wake_all();
        }
        if has_leader {
            self.leaderless_since = None;
        } else if now.since(*self.leaderless_since.get_or_insert(now)) >= NO_LEADER_TIMEOUT {
            let streams = self.leader_required.iter().filter(|call| self.tasks[call].inbox.borrow().is_stream);
            for call in streams.copied().collect::<Vec<_>>() {
                self.end(call, Err(error::NO_LEADER));
            }
        }
    }

    /// Starts the linearizable read that yields the [revision floor](revision_floor), once the member can serve it.
    pub fn advance_revision_floor(&mut self, now: Time) {
        let caller = if self.is_auth_enabled() { Caller::member() } else { Caller::ANONYMOUS };
        let shared = &mut *self.shared.borrow_mut();
        let can_serve = shared.member.as_ref().is_some_and(|member| member.unavailability.is_none());
        if shared.floor.begin_read_if_due(now, can_serve) {
            let execution_mode = ExecutionMode::Read(ReadMode::Leader);
            let deadline = now + shared.request_timeout(Nanos::ZERO);
            let id = shared.new_request(Recipient::RevisionFloor);
            let request = StoreRequest { execution_mode, caller, payload: empty_request(), deadline, is_urgent: true };
            shared.sessions.submit(now, id, request);
        }
    }

    fn unavailable_since(&self) -> Option<Time> {
        Some(self.shared.borrow().member.as_ref()?.unavailability?.since)
    }

    /// When to wake the calls that were already waiting when the member became unavailable. From then on, each of them
    /// sets its own timer for its [rejection](unavailable).
    fn unavailability_wakeup(&self) -> Option<Time> {
        let since = self.unavailable_since()?;
        (self.announced_unavailable_since != Some(since)).then_some(since + unavailable::GO_CLIENT_GRACE)
    }

    pub fn deadline(&self) -> Option<Time> {
        let shared = self.shared.borrow();
        let leader_check = (!self.leader_required.is_empty()).then_some(shared.now + LEADER_CHECK_INTERVAL);
        let compaction = self.compactor.as_ref().map(Compactor::deadline);
        [shared.timers.first().map(|(time, _)| *time), leader_check, compaction, shared.sessions.deadline()]
            .into_iter()
            .chain([shared.passwords.deadline, self.unavailability_wakeup(), shared.floor.deadline()])
            .flatten()
            .min()
    }

    /// Lets the sessions retry requests and handle their timers, until `budget` is used up. Returns the work.
    pub fn run_sessions(&mut self, budget: Work) -> Work {
        let shared = &mut *self.shared.borrow_mut();
        shared.sessions.run(shared.now, budget)
    }

    /// Polls calls until none is ready, or `budget` is used up. Returns the work.
    pub fn run(&mut self, budget: Work) -> Work {
        let mut total = 0;
        let context = &mut Context::from_waker(Waker::noop());
        self.deliver_completions();
        while let Some(call) = self.ready.pop_front_if(|_| total < budget) {
            let Some(task) = self.tasks.get_mut(&call) else { continue };
            if let Some(tenant) = task.unstarted_tenant.take() {
                self.unstarted.subtract(tenant, 1);
            }
            self.shared.borrow_mut().slice = PollWork { is_resumed: task.has_yielded, ..PollWork::default() };
            let polled = task.future.as_mut().poll(context);
            let PollWork { work, has_yielded, .. } = self.shared.borrow().slice;
            let tenant = task.inbox.borrow().tenant;
            task.is_ready = false;
            task.has_yielded = has_yielded;
            if let Poll::Ready(result) = polled {
                self.end(call, result);
            } else if let shared = &mut *self.shared.borrow_mut()
                && let Some(open) = task.inbox.borrow_mut().update_watch_flow(shared.limits.unread_bytes_max)
            {
                shared.sessions.queue_input(Input::FlowControl { connection: watch_connection(call), open });
            }
            if has_yielded {
                self.wake(call);
            }
            self.deliver_completions();
            self.ready.charge(tenant, work::as_bytes(work));
            total += MESSAGE_WORK + work;
        }
        total
    }

    fn wake(&mut self, call: CallId) {
        if let Some(task) = self.tasks.get_mut(&call).filter(|task| !task.is_ready) {
            task.is_ready = true;
            self.ready.push_back(task.inbox.borrow().tenant, work::as_bytes(MESSAGE_WORK), call);
        }
    }

    fn wake_all(&mut self) {
        for call in Vec::from_iter(self.tasks.keys().copied()) {
            self.wake(call);
        }
    }

    fn deliver_completions(&mut self) {
        while let Some((request, completion)) = self.next_completion() {
            self.complete(request, completion);
        }
    }

    fn next_completion(&self) -> Option<(RequestId, Completion)> {
        let shared = &mut *self.shared.borrow_mut();
        let password = shared.passwords.done.pop_front().map(|(id, result)| (id, Completion::Password(result)));
        password
            .or_else(|| shared.sessions.next_outcome(shared.now).map(|(id, outcome)| (id, Completion::Store(outcome))))
    }

    pub fn take_outputs(&mut self) -> Vec<CallOutput> {
        std::mem::take(&mut self.shared.borrow_mut().outputs)
    }

    // ---- The clients.

    /// Starts a call. `is_confidential` says whether the connection of the caller may carry a password.
    pub fn start(
        &mut self,
        client: (Caller, bool),
        options: CallOptions,
        serve: impl FnOnce(Call) -> CallFuture,
    ) -> CallId {
        self.start_in_queue_of(client.0.borrowed().tenant(), client, options, serve)
    }

    /// Starts a call that waits for its first poll among the calls of `tenant`. Only that poll authenticates the call,
    /// so in the queue of its caller it would wait behind all users at the same IP address.
    pub fn start_in_queue_of(
        &mut self,
        tenant: Tenant,
        (caller, is_confidential): (Caller, bool),
        options: CallOptions,
        serve: impl FnOnce(Call) -> CallFuture,
    ) -> CallId {
        self.last_call.0 += 1;
        let mut inbox = Inbox::new(self.memory.clone(), self.shared.borrow().limits.unread_bytes_max);
        inbox.tenant = caller.borrowed().tenant();
        self.shared.borrow_mut().calls.add(inbox.tenant, 1);
        let id = self.last_call;
        let inbox = Rc::new(RefCell::new(inbox));
        let deadline = self.shared.borrow().now + options.timeout;
        let future = serve(Call {
            id,
            caller,
            token: None,
            options,
            deadline,
            is_confidential,
            is_stale: options.is_stale,
            revision_max: Revision(u64::MAX),
            inbox: inbox.clone(),
            shared: self.shared.clone(),
        });
        self.tasks
            .insert(id, Task { future, inbox, is_ready: true, has_yielded: false, unstarted_tenant: Some(tenant) });
        self.unstarted.add(tenant, 1);
        self.leader_required.extend(options.needs_leader.then_some(id));
        self.ready.push_back(tenant, work::as_bytes(MESSAGE_WORK), id);
        id
    }

    pub fn deliver(&mut self, call: CallId, event: CallEvent) {
        let Some(task) = self.tasks.get(&call) else { return };
        task.inbox.borrow_mut().push(event);
        let is_overflowing = task.inbox.borrow().message_bytes > self.shared.borrow().limits.inbox_bytes_max;
        if self.shared.borrow().reached_limits.record("inbox_bytes_max", is_overflowing) {
            return self.end(call, Err(error::TOO_MANY_REQUESTS.with_limit(Limit::ClientsMemory)));
        }
        self.wake(call);
    }

    /// The transport has consumed `bytes` of replies, which may end the backpressure.
    pub fn replies_consumed(&mut self, call: CallId, bytes: usize) {
        let Some(task) = self.tasks.get(&call) else { return };
        let mut inbox = task.inbox.borrow_mut();
        let had_backpressure = inbox.has_backpressure();
        inbox.unread_bytes = inbox.unread_bytes.saturating_sub(bytes);
        if had_backpressure && !inbox.has_backpressure() {
            drop(inbox);
            self.wake(call);
        }
    }

    /// Drops a call and ends its watches, without reporting a result to its client.
    pub fn cancel(&mut self, call: CallId) {
        let Some(task) = self.tasks.remove(&call) else { return };
        if let Some(tenant) = task.unstarted_tenant {
            self.unstarted.subtract(tenant, 1);
        }
        self.leader_required.remove(&call);
        let watches = std::mem::take(&mut task.inbox.borrow_mut().watches);
        let has_watch_connection = task.inbox.borrow().has_watch_connection;
        let Inbox { tenant, reserved_bytes, .. } = *task.inbox.borrow();
        self.shared.borrow_mut().calls.subtract(tenant, 1);
        if reserved_bytes > 0 {
            self.shared.borrow_mut().reserved_bytes.subtract(tenant, reserved_bytes);
        }
        // Dropping the future may submit requests, so `self.shared` must not be borrowed here.
        drop(task);
        let shared = &mut *self.shared.borrow_mut();
        watches.iter().for_each(|watch| _ = shared.recipients.remove(watch));
        if has_watch_connection {
            shared.sessions.queue_input(Input::ClientClosed { connection: watch_connection(call) });
        }
    }

    fn end(&mut self, call: CallId, result: Result<(), Error>) {
        self.cancel(call);
        self.shared.borrow_mut().outputs.push(CallOutput::End(call, result));
    }

    /// Ends all calls, because the member is stopping. Those that have had no effect are [rejected](unavailable), so
    /// that their clients repeat them at another member.
    pub fn stop(&mut self) {
        self.shared.borrow_mut().is_stopping = true;
        self.wake_all();
        let budget = self.shared.borrow().limits.work_per_turn as Work;
        self.run(budget);
        self.shared.borrow_mut().is_stopping = false;
        for call in self.tasks.keys().copied().collect::<Vec<_>>() {
            self.end(call, Err(error::STOPPED));
        }
    }

    // ---- The node.

    /// Executes a store request for the driver. The outcome is reported as [`CallOutput::Executed`].
    pub fn execute(&mut self, now: Time, id: HttpRequestId, request: StoreRequest) -> RequestId {
        // A follower would forward an unauthenticated write into the log. To prevent that, submit a read instead, which
        // gets the same denial.
        let is_write = request.execution_mode == ExecutionMode::Write;
        let (recipient, request) = if is_write && self.is_auth_enabled() && request.caller.borrowed().user().is_none() {
            let execution_mode = ExecutionMode::Read(ReadMode::Leader);
            let payload = AuthRequest::Status.to_bytes();
            (Recipient::UnauthenticatedWrite(id), StoreRequest { execution_mode, payload, ..request })
        } else {
            (Recipient::Driver(id), request)
        };
        let unavailable_since = self.unavailable_since();
        let mut shared = self.shared.borrow_mut();
        let id = shared.new_request(recipient);
        let submission = shared.sessions.submit(now, id, request);
        if unavailable_since.is_some_and(|since| now.since(since) >= unavailable::OTHER_CLIENT_GRACE) {
            shared.sessions.withdraw(now, id, submission);
        }
        id
    }

    /// Stops the retries of a write that was submitted with [`Calls::execute`]. Its outcome is still reported.
    pub fn abandon_write(&mut self, request: RequestId) {
        self.shared.borrow_mut().sessions.abandon_write(request);
    }

    pub fn take_inputs(&mut self, node: &mut impl Extend<Input>) {
        self.shared.borrow_mut().sessions.take_inputs(node);
    }

    pub fn on_node_close(&mut self, now: Time, connection: ConnectionId) {
        self.shared.borrow_mut().sessions.handle_close(now, connection);
    }

    pub fn on_node_response(&mut self, now: Time, connection: ConnectionId, response: ClientResponse) {
        if belongs_to_session(connection) {
            return self.shared.borrow_mut().sessions.receive(now, connection, response);
        }
        let RequestKey::Tag(tag) = response.key() else { return };
        let request = RequestId(tag);
        let Some(Recipient::Call(call)) = self.shared.borrow().recipients.get(&request).copied() else { return };
        let remove_watch =
            || self.tasks.get(&call).is_some_and(|task| task.inbox.borrow_mut().watches.remove(&request));
        match response {
            ClientResponse::Events { next, payload, .. } => {
                self.deliver(call, CallEvent::WatchEvents { watch: request, next, payload });
            }
            ClientResponse::Rejected { rejection, .. } if remove_watch() => {
                self.shared.borrow_mut().recipients.remove(&request);
                self.deliver(call, CallEvent::WatchRejected { watch: request, rejection });
            }
            ClientResponse::Progress { .. } => {}
            response => self.complete(request, Completion::Node(response)),
        }
    }

    /// Delivers the driver's response to [`CallOutput::CheckReadiness`].
    pub fn readiness_checked(&mut self, request: RequestId, is_ready: bool) {
        self.complete(request, Completion::Readiness(is_ready));
    }

    fn complete(&mut self, request: RequestId, completion: Completion) {
        let mut shared = self.shared.borrow_mut();
        match (shared.recipients.remove(&request), completion) {
            (Some(Recipient::Driver(id)), Completion::Store(outcome)) => {
                shared.outputs.push(CallOutput::Executed(id, outcome));
            }
            (Some(Recipient::UnauthenticatedWrite(id)), Completion::Store(outcome)) => {
                // If the read was not denied, authentication has just been turned off, and a retry will succeed.
                let reason = if let Outcome::NotDone { reason } = outcome {
                    reason
                } else {
                    WhyNotDone::Refused(Rejection::NotReady)
                };
                shared.outputs.push(CallOutput::Executed(id, Outcome::NotDone { reason }));
            }
            (Some(Recipient::Compactor), Completion::Store(outcome)) => {
                let has_compacted = error::result_of(outcome)
                    .is_ok_and(|(_, reply)| matches!(Reply::decode(&reply), Ok(Reply::Outcomes(_))));
                self.compactor.iter_mut().for_each(|compactor| compactor.finish(shared.now, has_compacted));
            }
            (Some(Recipient::RevisionFloor), Completion::Store(outcome)) => {
                let now = shared.now;
                shared.floor.finish_read(now, error::result_of(outcome).ok().map(|(revision, _)| revision));
            }
            (Some(Recipient::Call(call)), completion) => {
                if let Some(task) = self.tasks.get(&call) {
                    task.inbox.borrow_mut().memory.add(completion.size());
                    task.inbox.borrow_mut().completions.push((request, completion));
                    drop(shared);
                    self.wake(call);
                }
            }
            _ => {}
        }
    }
}
