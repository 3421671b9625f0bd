//! The client protocol as a state machine: a session, sequence numbers, retries with a deadline, and correct outcomes.
//!
//! A [`Client`] processes one input at a time and returns the actions to perform, like [`crate::Node`]. It has no
//! socket and no clock, so the simulator and the real client run the same code. Many operations share one client. All
//! of them use its *current* endpoint: a redirect or a timeout moves all operations to another endpoint. The address of
//! one member is enough to start with: on each new connection, the client first asks for the member's id, the id of its
//! cluster, and the addresses of all members. No other request is sent until the member confirms that it belongs to the
//! expected cluster. [`ClusterChoice`] decides which cluster that is.
//!
//! # Outcomes
//! An *attempt* is one request on one connection. An attempt is *open* until it gets a response on that connection. It
//! is *settled* if a rejection proves that the attempt will never be executed ([`Rejection::rules_out_execution`]). It
//! is *lost* if it fails in any other way: it times out, its connection breaks, or the leader is deposed with the
//! request in its log. A lost attempt may still be executed at any later time. So once an operation has lost an
//! attempt, only a successful response can make its outcome known. The table shows the outcome of a write. Each row is
//! a response or another event, and each column is a state of the write's attempts.
//!
//! | event                          | all attempts settled, or none | an attempt is open | an attempt was lost      |
//! | ------------------------------ | ----------------------------- | ------------------ | ------------------------ |
//! | `Written`                      | done                          | done               | done                     |
//! | `Invalid`, `TooLarge`, `Full`  | -                             | not done           | unknown                  |
//! | the deadline passes            | not done                      | unknown            | unknown                  |
//! | `Expired`, for any request     | continues in a new session    | unknown            | unknown                  |
//! | `Stale`                        | -                             | unknown            | unknown                  |
//! | the client is full or closing  | not done                      | -                  | -                        |
//!
//! Any other rejection leads to the next attempt. A read changes nothing, so it is done or not done, never unknown. The
//! client accepts a result for any attempt of a read, if the result comes from the client's cluster and has the read's
//! tag. That is safe because a tag is used for one read only, and all attempts with that tag were sent after the read
//! was submitted. A response that matches no request is ignored and reported as a trace event.
//!
//! # Overload
//! A timeout alone never causes a retry. After half of the timeout, the client asks whether the node is still working
//! on the request (`Inquire`). The attempt is lost only if the node says no, or if the connection is silent. A write
//! carries the time that remains until its deadline. A node that is too overloaded to execute the write in that time
//! rejects the write, and names a retry delay. The client waits for that delay plus jitter, and retries within a
//! [budget](retry_budget). If too little time would be left after the delay, the operation fails at once, so that no
//! attempt is open at its deadline.
//!
//! The session's `acked` mark is the sequence number up to which the client needs no more replies. New writes may use
//! only a limited range of numbers above that mark. If a write is rejected for overload and has no lost attempt, it
//! gives up its sequence number, as a *not done* write does. So the mark can advance while the write waits for its
//! retry. A write with a lost attempt keeps its number, and the mark cannot pass that number. So the other writes may
//! run out of numbers. In that case the write that holds back the mark is retried as soon as another write succeeds.
//! Writes that refresh a lease are *urgent*: they have priority over other writes, and have [reserved sequence
//! numbers](sending).
//!
//! A read with `ReadMode::Participant` is a quorum read only in its first attempt. A quorum read needs a phase 1
//! quorum, which might stay unreachable while the leader still has its phase 2 quorum. So every further attempt is a
//! leader read, which gives the same guarantee.
//!
//! # Why this is safe
//! - A connection is a stream: it delivers a request at most once, and it delivers no response after it has closed. So
//!   one rejection settles one attempt. An operation has at most one open attempt, and a second attempt follows on the
//!   same connection only when the first is settled or lost.
//! - *Not done* is reported only if no attempt is open or lost (H15). Then no copy of the request is queued, logged or
//!   in transit, and none ever will be.
//! - A (session, sequence) pair belongs to one operation for ever, and a new `Client` gets a new session. So the
//!   replicated session table executes each operation at most once, however often it is sent.
//! - The `acked` mark advances only over finished sequence numbers. A *done* operation no longer needs its reply. A
//!   *not done* operation has no attempt left that could arrive. An *unknown* operation might have one. If the attempt
//!   arrives before the mark passes its sequence number, it is executed once, which the outcome *unknown* allows. If it
//!   arrives later, it is rejected as `Stale` without execution. It is never executed twice: the session table drops a
//!   reply only when the mark has passed the reply's sequence number.
//! - The mark also bounds the session table: a sequence number is at most `in_flight_max` above the mark, so a session
//!   never has more than `in_flight_max` replies.
//! - After `Expired`, the old sequence numbers have no meaning. So an operation that may have been executed under an
//!   old number is never sent again. If the client has had no response in a session for three quarters of the session's
//!   time to live, it abandons the session. Otherwise the session could expire during a new write. If a registration
//!   counts as lost but did create a session, that session expires unused.
//! - A session that a member has *offered* is opened by its first write, and the cluster may reject the offered id with
//!   `Expired`. So until a request has succeeded in that session, only one write is in flight. If that write has lost
//!   no attempt, the rejected attempt was the only one that could be executed, and the write continues in a new
//!   session.
//!
//! # What the client deliberately does not do
//! - No ordering of one client's operations: a caller that needs an order waits for the first operation to complete.
//! - No retry under a new session after an attempt was lost. Only the caller knows whether that is acceptable.
//! - No request to any endpoint but the current one. Other connections receive responses that are still expected, or
//!   [look for a better endpoint](reach).

mod responses;
mod cluster;
mod interface;
mod links;
mod operations;
mod reach;
mod retry_budget;
mod sending;
mod session;
mod sorted;
mod watches;
#[cfg(test)]
mod tests;

pub use cluster::ClusterChoice;
pub use interface::{
    ClientEvent, ClientInput, ClientOptions, ClientOutput, EndpointId, ExecutionMode, IgnoredResponse, OperationId,
    Outcome, WatchEnd, WatchId, WhyNotDone, WhyUnknown,
};

use crate::{
    caller::Caller,
    ids::ClusterId,
    message::{Rejection, SessionOffer},
    time::{Nanos, Time},
};
use alloc::{string::String, vec::Vec};
use bytes::Bytes;
use interface::IN_FLIGHT_LIMIT;
use links::Links;
use operations::{OperationKind, Operations, Phase, SessionRequest, Tag};
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};
use retry_budget::RetryBudget;
use session::Session;
use watches::Watches;

/// One client of a cluster. It maintains these invariants:
///
/// - At most one session request (register, keep alive, close) is in progress.
/// - An operation has a sequence number if and only if the open session lists the operation as in flight.
/// - An open attempt is on a connection that is up.
#[derive(Clone, Debug)]
pub struct Client {
    options: ClientOptions,
    cluster: ClusterChoice,
    links: Links,
    operations: Operations,
    watches: Watches,
    session: Option<Session>,
    /// The latest unused offer of a session, and when it arrived.
    offer: Option<(SessionOffer, Time)>,
    /// Whether the cluster has rejected an offered session id. If so, the client registers its next session, because
    /// the cluster might reject all offers of a member that lags behind.
    was_offer_rejected: bool,
    session_request: Option<(Tag, SessionRequest)>,
    retry_budget: RetryBudget,
    /// Whether a lease refresh was ever submitted. From then on some sequence numbers are reserved for refreshes.
    has_refreshed_lease: bool,
    close_stage: CloseStage,
    /// The tag that was handed out last.
    last_tag: Tag,
    rng: ChaCha8Rng,
}

/// Progress of closing the client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CloseStage {
    Open,
    /// No new operations are accepted, and the remaining ones complete by this time.
    Closing(Time),
    Closed,
}

/// The context of one step.
struct StepContext<'a> {
    now: Time,
    out: &'a mut Vec<ClientOutput>,
}

impl StepContext<'_> {
    fn emit_event(&mut self, event: ClientEvent) {
        self.out.push(ClientOutput::Event(event));
    }

    fn ignore(&mut self, reason: IgnoredResponse) {
        self.emit_event(ClientEvent::Ignored(reason));
    }

    fn complete(&mut self, operation: OperationId, outcome: Outcome) {
        self.out.push(ClientOutput::Complete { operation, outcome });
    }
}

impl Client {
    /// Creates a client for the cluster at these addresses. One address is enough: the client learns the others. The
    /// client never parses an address. `seed` randomizes retry delays and the choice of the first endpoint.
    ///
    /// # Panics
    /// If there are no addresses, or [`ClientOptions::check`] fails.
    pub fn new(addresses: Vec<String>, options: ClientOptions, seed: u64, now: Time) -> Self {
        assert!(!addresses.is_empty(), "a client needs an endpoint to talk to");
        options.check().expect("the caller checks the options");
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let first = EndpointId(random_below(&mut rng, addresses.len() as u64) as usize);
        Self {
            cluster: ClusterChoice::new(&addresses),
            links: Links::new(addresses, first, options.try_timeout, now),
            operations: Operations::default(),
            watches: Watches::default(),
            session: None,
            offer: None,
            was_offer_rejected: false,
            session_request: None,
            retry_budget: RetryBudget::default(),
            has_refreshed_lease: false,
            close_stage: CloseStage::Open,
            last_tag: Tag(0),
            rng,
            options,
        }
    }

    /// Processes one input and appends the actions to perform to `out`, in the order in which they must be performed.
    /// Never blocks or fails, and never panics on a node's response.
    pub fn step(&mut self, now: Time, input: ClientInput, out: &mut Vec<ClientOutput>) {
        let context = &mut StepContext { now, out };
        match input {
            ClientInput::Submit { operation, execution_mode, caller, payload, deadline, is_urgent } => {
                self.submit(
                    context,
                    operation,
                    execution_mode,
                    (caller, payload),
                    deadline,
                    is_urgent && execution_mode == ExecutionMode::Write,
                );
            }
            ClientInput::Connected { endpoint } => self.handle_connected(context, endpoint),
            ClientInput::Disconnected { endpoint } => self.handle_disconnected(context, endpoint),
            ClientInput::Received { endpoint, response } => self.handle_response(context, endpoint, response),
            ClientInput::Watch { watch, payload, from } => self.watch(context, watch, payload, from),
            ClientInput::Consumed { watch, bytes } => self.record_consumed(context, watch, bytes),
            ClientInput::Unwatch { watch } => self.unwatch(context, watch),
            ClientInput::Receiving { endpoint } => self.handle_partial_response(context, endpoint),
            ClientInput::Wake => {}
            ClientInput::Close { deadline } => self.close(context, deadline),
        }
        self.drop_silent_links(context);
        self.drop_links_to_wrong_members(context);
        self.fire_timers(context);
        self.watches.end_elapsed_backoffs(context.now);
        self.update_session(context);
        self.update_close(context);
        self.update_links(context);
        self.notice_slow_connection(context);
        self.update_watches(context);
        self.send_ready_operations(context);
        self.drop_unused_links(context);
    }

    /// The client's cluster, once it is confirmed. It never changes after that.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster.chosen()
    }

    /// Sets the client's cluster, unless it has one already. With this, several clients can share one choice.
    pub fn join(&mut self, cluster: ClusterId) {
        self.cluster.choose(cluster);
    }

    /// Sends no further attempt of a write. It completes when its open attempt ends, or else in the next step.
    pub fn abandon_write(&mut self, operation: OperationId) {
        self.operations.limit_retries(operation, operations::Retries::Never);
    }

    /// Completes a read or write as [`Outcome::NotDone`] instead of retrying it: when its open attempt is rejected, or
    /// else in the next step. A write that may have been executed is still retried until its outcome is known.
    pub fn withdraw(&mut self, operation: OperationId) {
        self.operations.limit_retries(operation, operations::Retries::IfOutcomeUnknown);
    }

    /// The latest time at which the driver must send [`ClientInput::Wake`].
    pub fn deadline(&self) -> Option<Time> {
        let session = self.session.as_ref().filter(|_| self.close_stage == CloseStage::Open);
        let session_due = session.and_then(|session| match self.session_request {
            None => self.keep_alive_at(session),
            Some(_) => (session.is_idle() && self.operations.first_queued().is_none()).then(|| session.may_expire_at()),
        });
        let link_due = self.links.deadline(!self.operations.is_empty() || self.watches.needs_connection());
        let link_due = Time::earlier(link_due, self.slow_connection_deadline());
        let request_due = Time::earlier(self.operations.next_timer(), self.watches.deadline());
        Time::earlier(request_due, Time::earlier(session_due, link_due))
    }

    /// Number of submitted operations that are not complete.
    pub fn outstanding(&self) -> usize {
        self.operations.len() - usize::from(self.session_request.is_some())
    }

    fn submit(
        &mut self,
        context: &mut StepContext,
        operation: OperationId,
        execution_mode: ExecutionMode,
        (caller, payload): (Caller, Bytes),
        deadline: Time,
        is_urgent: bool,
    ) {
        self.has_refreshed_lease |= is_urgent;
        if let Err(reason) = self.check_submission(payload.len(), is_urgent) {
            context.complete(operation, Outcome::NotDone { reason });
            return;
        }
        let tag = self.next_tag();
        match execution_mode {
            ExecutionMode::Read(mode) => {
                self.operations.insert(
                    context.now,
                    tag,
                    OperationKind::Read { operation, caller, payload, mode },
                    Phase::Ready,
                    deadline,
                );
            }
            ExecutionMode::Write => {
                let kind = OperationKind::Write {
                    operation,
                    caller,
                    payload,
                    sequence: None,
                    has_lost_attempt: false,
                    is_urgent,
                };
                self.operations.insert(context.now, tag, kind, Phase::Queued, deadline);
            }
        }
    }

    fn check_submission(&self, bytes: usize, is_urgent: bool) -> Result<(), WhyNotDone> {
        if self.close_stage != CloseStage::Open {
            return Err(WhyNotDone::Closed);
        }
        if self.outstanding() >= self.options.operations_max.saturating_add(usize::from(is_urgent) * IN_FLIGHT_LIMIT) {
            return Err(WhyNotDone::QueueFull { limit: self.options.operations_max });
        }
        if bytes > self.options.payload_max {
            let limit = self.options.payload_max as u64;
            let actual = bytes as u64;
            return Err(WhyNotDone::Refused(Rejection::TooLarge { limit, actual }));
        }
        Ok(())
    }

    fn close(&mut self, context: &mut StepContext, deadline: Time) {
        if self.close_stage == CloseStage::Open {
            self.end_watches(context);
            self.close_stage = CloseStage::Closing(deadline);
            self.operations.cap_deadlines(deadline);
        }
    }

    /// Completes an operation, and marks its sequence number, if any, as finished. The module documentation explains
    /// why the `acked` mark may then pass that number.
    fn complete(&mut self, context: &mut StepContext, tag: Tag, outcome: Outcome) {
        let (operation, sequence) = match self.operations.get_mut(tag).kind {
            OperationKind::Read { operation, .. } => (operation, None),
            OperationKind::Write { operation, sequence, .. } => (operation, sequence),
            OperationKind::SessionRequest(_) => unreachable!("session requests end without an outcome"),
        };
        self.operations.remove(tag);
        if let (Some(session), Some(sequence)) = (&mut self.session, sequence) {
            session.finish(sequence);
        }
        context.complete(operation, outcome);
    }

    /// A new tag. Operations, watches and connections share one counter, so that the tag in a response is never
    /// ambiguous.
    fn next_tag(&mut self) -> Tag {
        self.last_tag.0 += 1;
        self.last_tag
    }

    /// Exponential backoff with jitter: the delay doubles with each attempt up to the maximum. Up to half of the delay
    /// is subtracted at random, so that clients that failed together do not retry together.
    fn backoff(&mut self, attempt: u32) -> Nanos {
        let doubled = self.options.backoff_min.times(1 << attempt.saturating_sub(1).min(32));
        let capped = doubled.min(self.options.backoff_max).0;
        Nanos(capped - random_below(&mut self.rng, capped / 2 + 1))
    }
}

/// A random number in `0..limit`. It is uniform enough for jitter.
fn random_below(rng: &mut ChaCha8Rng, limit: u64) -> u64 {
    ((u128::from(rng.next_u64()) * u128::from(limit)) >> 64) as u64
}
