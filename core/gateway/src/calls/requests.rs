//! The requests that a call sends to the cluster: reads and writes of the store, watches, and administration.

use super::{
    call::{Call, MESSAGE_WORK, translation_work},
    inbox::Completion,
    state::{CallOutput, LEADER_CHECK_INTERVAL, Recipient, SharedCallState},
};
use crate::{
    code::Code,
    error::{self, Error},
    ids::RequestId,
    sessions::{DIRECT_CONNECTION, StoreRequest, Submission, empty_request, watch_connection},
    status::MemberStatus,
};
use bytes::Bytes;
use iosdb_core::{
    Nanos, Revision, Time,
    client::{ExecutionMode, Outcome, WhyNotDone},
    message::{Admin, Body, ClientRequest, ClientResponse, ReadMode},
};
use std::{
    future::poll_fn,
    pin::pin,
    task::{Poll, ready},
};

/// How long the cluster may take to execute a request, as in etcd with its default settings.
pub const REQUEST_TIMEOUT: Nanos = Nanos::secs(7);
/// The upper bound of the request timeout, which grows if the cluster is slow or the caller has a long timeout. A bound
/// is needed because a request may stay in its session after its caller has disconnected.
const REQUEST_TIMEOUT_MAX: Nanos = Nanos::secs(60);

/// A linearizable read counts as slow after this long. That is when etcd repeats its request for a read index.
const SLOW_READ: Nanos = Nanos::millis(500);

fn read_only_error() -> Error {
    Error::with_text(Code::FailedPrecondition, "nothing can be changed while reads are stale")
}

/// Stops the retries of a write when its call no longer waits for it.
struct AbandonOnDrop<'c> {
    call: &'c Call,
    request: RequestId,
}

impl Drop for AbandonOnDrop<'_> {
    fn drop(&mut self) {
        self.call.shared.borrow_mut().sessions.abandon_write(self.request);
    }
}

/// Counts a linearizable read if it has been slow. It does so when dropped, because a client often cancels such a read.
struct ReadTimer<'c> {
    call: &'c Call,
    started_at: Time,
}

impl Drop for ReadTimer<'_> {
    fn drop(&mut self) {
        if self.call.now().since(self.started_at) >= SLOW_READ {
            self.call.count(|counts| counts.slow_reads += 1);
        }
    }
}

impl SharedCallState {
    /// The timeout of a request whose caller is willing to wait for `caller_timeout`. The caller's timeout is honored
    /// only while this member has a leader, so that the caller of a partitioned member has time left to try another
    /// member.
    pub(super) fn request_timeout(&self, caller_timeout: Nanos) -> Nanos {
        let Some(MemberStatus { status, .. }) = &self.member else { return REQUEST_TIMEOUT };
        let caller_timeout = if status.leader.is_some() { caller_timeout } else { Nanos::ZERO };
        status.timeout.times(3).max(caller_timeout).clamp(REQUEST_TIMEOUT, REQUEST_TIMEOUT_MAX)
    }
}

impl Call {
    /// When a request that begins now times out.
    pub fn request_deadline(&self) -> Time {
        self.now() + self.shared.borrow().request_timeout(self.deadline.since(self.now()))
    }

    /// Executes a store request. Returns the current revision and the store's reply.
    pub async fn execute(&self, execution_mode: ExecutionMode, payload: Bytes) -> Result<(Revision, Bytes), Error> {
        error::result_of(self.submit(execution_mode, payload, false).await?)
    }

    /// Like [`Call::execute`], but on the session for urgent requests.
    pub async fn execute_urgently(
        &self,
        execution_mode: ExecutionMode,
        payload: Bytes,
    ) -> Result<(Revision, Bytes), Error> {
        error::result_of(self.submit(execution_mode, payload, true).await?)
    }

    /// Executes a request that changes nothing. Falls back to a stale local read as soon as this member has no leader.
    pub async fn execute_or_read_locally(
        &self,
        execution_mode: ExecutionMode,
        payload: Bytes,
    ) -> Result<(Revision, Bytes), Error> {
        match self.execute_while_led(execution_mode, payload.clone()).await {
            Some(result) => result,
            None => self.execute(ExecutionMode::Read(ReadMode::Stale), payload).await,
        }
    }

    /// Executes a request that changes nothing. Returns `None` as soon as this member has no leader.
    pub(super) async fn execute_while_led(
        &self,
        execution_mode: ExecutionMode,
        payload: Bytes,
    ) -> Option<Result<(Revision, Bytes), Error>> {
        let mut execution = pin!(self.execute(execution_mode, payload));
        let mut check_at = Time::ZERO;
        poll_fn(|context| {
            if self.with_member_status(|member| member.status.leader.is_none()) {
                return Poll::Ready(None);
            }
            // Schedule the next check for a leader: `check_or_set_timer` sets a timer when it returns false.
            while self.check_or_set_timer(check_at) {
                check_at = self.now() + LEADER_CHECK_INTERVAL;
            }
            execution.as_mut().poll(context).map(Some)
        })
        .await
    }

    /// The current revision of the cluster.
    pub async fn current_revision(&self) -> Result<Revision, Error> {
        Ok(self.execute(ExecutionMode::Read(ReadMode::Leader), empty_request()).await?.0)
    }

    /// Executes an empty transaction and returns its revision. In write mode, this adds a log entry. Without a leader,
    /// returns the local revision.
    pub async fn current_or_local_revision(&self, execution_mode: ExecutionMode) -> Result<Revision, Error> {
        Ok(self.execute_or_read_locally(execution_mode, empty_request()).await?.0)
    }

    /// Executes a store request and returns its outcome. An error means that the request was not executed, and
    /// that the call should end.
    pub async fn submit(
        &self,
        execution_mode: ExecutionMode,
        payload: Bytes,
        is_urgent: bool,
    ) -> Result<Outcome, Error> {
        let execution_mode = match execution_mode {
            _ if !self.is_stale => execution_mode,
            ExecutionMode::Read(_) => ExecutionMode::Read(ReadMode::Stale),
            _ => return Err(read_only_error()),
        };
        // A learner serves streams with the help of the leader, because etcd's Go client does not reliably move them to
        // another member. For example, it logs in before each attempt, so with two endpoints every attempt reaches the
        // same one.
        if execution_mode != ExecutionMode::Read(ReadMode::Stale)
            && self.with_member_status(MemberStatus::is_learner)
            && !self.inbox.borrow().is_stream
        {
            return Err(self.learner_rejection().await);
        }
        let deadline = self.request_deadline();
        let store_request = StoreRequest { execution_mode, caller: self.caller.clone(), payload, deadline, is_urgent };
        let mut submission = Submission::default();
        let request =
            self.start_request(|shared, id| submission = shared.sessions.submit(shared.now, id, store_request));
        // An urgent request, such as a keep-alive, is not abandoned: executing it late does no harm, and may save the
        // lease.
        let _guard = (!is_urgent).then(|| AbandonOnDrop { call: self, request });
        let is_linearizable_read = matches!(execution_mode, ExecutionMode::Read(mode) if mode != ReadMode::Stale);
        let _timer = is_linearizable_read.then(|| ReadTimer { call: self, started_at: self.now() });
        let (Completion::Store(outcome), rejection) = self.completion_or_rejection(request, submission).await else {
            return Err(error::UNEXPECTED_REPLY);
        };
        if is_linearizable_read && matches!(outcome, Outcome::NotDone { reason: WhyNotDone::Deadline { .. } }) {
            self.count(|counts| counts.failed_reads += 1);
        }
        match (&outcome, rejection) {
            (Outcome::NotDone { reason: WhyNotDone::Deadline { .. } }, Some(rejection)) => return Err(rejection),
            (Outcome::NotDone { .. }, _) => {}
            _ => self.inbox.borrow_mut().has_had_effect |= execution_mode == ExecutionMode::Write,
        }
        Ok(outcome)
    }

    /// Submits a write without waiting for its outcome. The write is not cancelled when this call ends.
    pub fn execute_detached(&self, payload: Bytes, deadline: Time) {
        if self.is_stale {
            return;
        }
        self.start_request(|shared, id| {
            shared.sessions.submit(
                shared.now,
                id,
                StoreRequest {
                    execution_mode: ExecutionMode::Write,
                    caller: self.caller.clone(),
                    payload,
                    deadline,
                    is_urgent: true,
                },
            );
        });
    }

    /// Sends a request to the node without a session, and waits for the response. The function `request` builds the
    /// request from a tag, the number that matches the response to the request.
    pub async fn query_node(&self, request: impl FnOnce(u64) -> ClientRequest) -> Result<ClientResponse, Error> {
        let send = |shared: &mut SharedCallState, id: RequestId| {
            shared.sessions.send(DIRECT_CONNECTION, request(id.0).with_caller(self.caller.clone()));
        };
        match self.wait_for_completion(self.start_request(send)).await {
            Completion::Node(response) => Ok(response),
            _ => Err(error::UNEXPECTED_REPLY),
        }
    }

    /// Like [`Call::query_node`], for a request that changes the cluster.
    pub async fn request_cluster_change(&self, request: Admin) -> Result<ClientResponse, Error> {
        if self.is_stale {
            return Err(read_only_error());
        }
        self.inbox.borrow_mut().has_had_effect = true;
        self.query_node(|tag| ClientRequest::new(tag, request)).await
    }

    /// Whether the driver would report success for `/readyz`.
    pub async fn check_readiness(&self) -> bool {
        let request = self.start_request(|shared, id| shared.outputs.push(CallOutput::CheckReadiness(id)));
        matches!(self.wait_for_completion(request).await, Completion::Readiness(true))
    }

    /// Opens a watch at this member. [`Call::next_event`] returns its events. After sending `credit` bytes of events,
    /// the member pauses the watch until [`Call::add_credit`] is called.
    pub fn watch(&self, payload: Bytes, from: Revision, credit: u32) -> RequestId {
        let watch = self.start_request(|shared, id| {
            let request =
                ClientRequest::new(id.0, Body::Watch { from, credit, payload }).with_caller(self.caller.clone());
            shared.sessions.send(watch_connection(self.id), request);
        });
        let inbox = &mut *self.inbox.borrow_mut();
        inbox.watches.insert(watch);
        inbox.has_watch_connection = true;
        watch
    }

    /// Lets the member send `credit` more bytes of a watch's events, and requests a progress notification.
    pub fn add_credit(&self, watch: RequestId, credit: u32) {
        let request = ClientRequest::new(watch.0, Body::WatchCredit { credit });
        let shared = &mut *self.shared.borrow_mut();
        shared.slice.work += MESSAGE_WORK;
        shared.sessions.send(watch_connection(self.id), request);
    }

    pub fn unwatch(&self, watch: RequestId) {
        if self.inbox.borrow_mut().watches.remove(&watch) {
            let shared = &mut *self.shared.borrow_mut();
            shared.recipients.remove(&watch);
            shared.sessions.send(watch_connection(self.id), ClientRequest::new(watch.0, Body::Unwatch));
        }
    }

    /// Sends a request, and routes its responses to this call.
    pub(super) fn start_request(&self, send: impl FnOnce(&mut SharedCallState, RequestId)) -> RequestId {
        let shared = &mut *self.shared.borrow_mut();
        let id = shared.new_request(Recipient::Call(self.id));
        shared.slice.work += MESSAGE_WORK;
        send(shared, id);
        id
    }

    pub(super) async fn wait_for_completion(&self, request: RequestId) -> Completion {
        poll_fn(|_| self.poll_completion(request)).await
    }

    pub(super) fn poll_completion(&self, request: RequestId) -> Poll<Completion> {
        let inbox = &mut *self.inbox.borrow_mut();
        let Some(index) = inbox.completions.iter().position(|(id, _)| *id == request) else { return Poll::Pending };
        let bytes = inbox.completions[index].1.size();
        ready!(self.poll_charge_work(translation_work(bytes)));
        inbox.memory.remove(bytes);
        Poll::Ready(inbox.completions.swap_remove(index).1)
    }
}
