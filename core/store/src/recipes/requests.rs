//! Helpers for recipes: sending one request at a time, keeping one watch open, and classifying outcomes.

use super::{RecipeOutput, Report};
use crate::{Brief, ExecutionError, Reply, Watch};
use alloc::{
    string::{String, ToString},
    vec::Vec,
};
use bytes::Bytes;
use iosdb_core::{
    Revision, Span, Time,
    client::{ExecutionMode, OperationId, Outcome, WatchId, WhyNotDone},
    message::ReadMode,
};

/// The minimum delay between two attempts. It matters for immediate failures, such as a full queue. Most other failures
/// are timeouts, before which the client has already backed off.
const RETRY_DELAY: Span = Span::millis(20);
/// The timeout of one attempt.
pub(super) const ATTEMPT_TIMEOUT: Span = Span::secs(5);

/// The context of one step.
pub(super) struct StepContext<'a> {
    pub now: Time,
    pub out: &'a mut Vec<RecipeOutput>,
}

impl StepContext<'_> {
    pub fn report(&mut self, report: Report) {
        self.out.push(RecipeOutput::Report(report));
    }
}

/// A sequence of requests. The next one is sent when the previous one has completed.
#[derive(Clone, Debug)]
pub(super) struct Requests {
    last: OperationId,
    /// When the pending request was sent. `None` if no request is pending.
    pending: Option<Time>,
    /// Nothing is sent before this time.
    next: Time,
}

impl Requests {
    /// A recipe with two sequences uses odd request ids for one and even ids for the other, so they never collide.
    pub fn new(parity: u64) -> Self {
        Self { last: OperationId(parity), pending: None, next: Time::ZERO }
    }

    /// When the next request may be sent. `None` while a request is pending.
    pub fn ready_at(&self) -> Option<Time> {
        self.pending.is_none().then_some(self.next)
    }

    pub fn is_ready(&self, now: Time) -> bool {
        self.ready_at().is_some_and(|ready_at| ready_at <= now)
    }

    pub fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Sends nothing before this time.
    pub fn wait_until(&mut self, next: Time) {
        self.next = next;
    }

    /// Ignores the outcome of the pending request, and lets the next one be sent at once.
    pub fn forget(&mut self) {
        self.pending = None;
        self.next = Time::ZERO;
    }

    /// Sends a request. This attempt times out after `timeout` or [`ATTEMPT_TIMEOUT`], whichever is shorter.
    pub fn submit(&mut self, context: &mut StepContext, execution_mode: ExecutionMode, payload: Bytes, timeout: Span) {
        self.last.0 += 2;
        self.pending = Some(context.now);
        let deadline = context.now + timeout.min(ATTEMPT_TIMEOUT);
        context.out.push(RecipeOutput::Submit { request: self.last, execution_mode, payload, deadline });
    }

    /// Completes the pending request if `request` is its id. Returns the time at which it was sent, and the answer.
    pub fn complete<'a>(
        &mut self,
        context: &mut StepContext,
        request: OperationId,
        outcome: &'a Outcome,
    ) -> Option<(Time, Answer<'a>)> {
        let sent_at = self.pending.take_if(|_| request == self.last)?;
        let answer = Answer::of(outcome);
        self.next = Time::ZERO;
        if let Answer::Failed { why, .. } = &answer {
            self.next = sent_at + RETRY_DELAY;
            context.report(Report::Repeating { why: why.clone() });
        }
        Some((sent_at, answer))
    }
}

/// The watch of a recipe. Opening a new watch ends the previous one.
#[derive(Clone, Debug)]
pub(super) struct Watcher {
    last: WatchId,
    is_open: bool,
}

impl Default for Watcher {
    fn default() -> Self {
        Self { last: WatchId(0), is_open: false }
    }
}

impl Watcher {
    pub fn open(&mut self, context: &mut StepContext, watch: Watch<'_>, from: Revision) {
        self.close(context);
        self.last.0 += 1;
        self.is_open = true;
        context.out.push(RecipeOutput::Watch { watch: self.last, payload: watch.to_bytes(), from });
    }

    pub fn close(&mut self, context: &mut StepContext) {
        if core::mem::take(&mut self.is_open) {
            context.out.push(RecipeOutput::EndWatch { watch: self.last });
        }
    }

    pub fn is_open(&self, watch: WatchId) -> bool {
        self.is_open && watch == self.last
    }

    /// Records that the cluster has ended `watch`. Returns whether that watch was open.
    pub fn ended(&mut self, watch: WatchId) -> bool {
        let was_open = self.is_open(watch);
        self.is_open &= !was_open;
        was_open
    }
}

/// A linearizable read.
pub(super) const READ: ExecutionMode = ExecutionMode::Read(ReadMode::Leader);

/// What an outcome means to a recipe.
#[derive(Debug)]
pub(super) enum Answer<'a> {
    Done(Revision, crate::OperationReply<'a>),
    /// The store refused the request, which changed nothing.
    Refused(ExecutionError),
    /// The request can be retried. It may have taken effect only if `unknown` is set.
    Failed {
        unknown: bool,
        why: String,
    },
    /// A retry would fail too.
    Fatal(String),
}

impl<'a> Answer<'a> {
    pub fn of(outcome: &'a Outcome) -> Self {
        match outcome {
            Outcome::Done { revision, reply } => match Reply::decode(reply) {
                Ok(Reply::Outcomes(mut outcomes)) if outcomes.len() == 1 => Answer::Done(*revision, outcomes.remove(0)),
                Ok(Reply::Refused(error)) => Answer::Refused(error),
                // The results are lost. A retry will see whatever state this request has left.
                Ok(Reply::Brief(brief)) => Answer::Failed { unknown: brief != Brief::Refused, why: brief.to_string() },
                _ => Answer::Fatal(unexpected()),
            },
            Outcome::NotDone { why: why @ (WhyNotDone::Refused(_) | WhyNotDone::Closed) } => {
                Answer::Fatal(why.to_string())
            }
            // Retry even after an answer from another cluster: in an outage, a misconfigured endpoint might be the only
            // one that answers.
            Outcome::NotDone { why } => Answer::Failed { unknown: false, why: why.to_string() },
            Outcome::Unknown { why } => Answer::Failed { unknown: true, why: why.to_string() },
        }
    }
}

/// The error for an answer that does not match its request.
pub(super) fn unexpected() -> String {
    "unexpected answer: is this a cluster with a key-value store?".to_string()
}
