//! Helpers for recipes: sending a sequence of requests, keeping one watch open, and classifying outcomes.

use super::{RecipeOutput, Report};
use crate::{ExecutionError, Reply, ReplySummary, Watch};
use alloc::{
    collections::BTreeMap,
    string::{String, ToString},
    vec::Vec,
};
use bytes::Bytes;
use iosdb_core::{
    Nanos, Revision, Time,
    client::{ExecutionMode, OperationId, Outcome, WatchId, WhyNotDone},
    message::{ReadMode, Rejection},
};

/// The minimum delay between two attempts. It matters for immediate failures, such as a full queue. Most other failures
/// are timeouts, and the client has already backed off by the time it reports a timeout.
const RETRY_DELAY: Nanos = Nanos::millis(20);
/// The bounds of the timeout of one attempt. Between them, it is three times the duration of the previous attempt.
const ATTEMPT_TIMEOUTS: (Nanos, Nanos) = (Nanos::secs(5), Nanos::secs(60));

/// The time and the output list of one call of [`Recipe::step`](super::Recipe::step).
pub(super) struct StepContext<'a> {
    pub now: Time,
    pub out: &'a mut Vec<RecipeOutput>,
}

impl StepContext<'_> {
    pub fn report(&mut self, report: Report) {
        self.out.push(RecipeOutput::Report(report));
    }
}

/// A sequence of requests. The next one is sent when the previous one has completed, or supersedes it.
#[derive(Clone, Debug)]
pub(super) struct Requests {
    last_id: OperationId,
    /// When the pending request was sent. `None` if no request is pending.
    pending_since: Option<Time>,
    /// The send times of earlier requests that have no outcome yet. Each is forgotten once a later request gets a
    /// reply.
    superseded: BTreeMap<OperationId, Time>,
    /// Nothing is sent before this time.
    not_before: Time,
    timeout: Nanos,
}

impl Requests {
    /// `parity` is 0 for even request ids and 1 for odd ones. A recipe may have two sequences, and gives them different
    /// parities so that their ids never collide.
    pub fn new(parity: u64) -> Self {
        Self {
            last_id: OperationId(parity),
            pending_since: None,
            superseded: BTreeMap::new(),
            not_before: Time::ZERO,
            timeout: ATTEMPT_TIMEOUTS.0,
        }
    }

    /// When the next request may be sent. `None` while a request is pending.
    pub fn ready_at(&self) -> Option<Time> {
        self.pending_since.is_none().then_some(self.not_before)
    }

    pub fn is_ready(&self, now: Time) -> bool {
        self.ready_at().is_some_and(|ready_at| ready_at <= now)
    }

    pub fn pending_since(&self) -> Option<Time> {
        self.pending_since
    }

    /// Sends nothing before this time.
    pub fn wait_until(&mut self, time: Time) {
        self.not_before = time;
    }

    /// Ignores the outcomes of all earlier requests, and lets the next one be sent at once.
    pub fn abandon(&mut self) {
        self.pending_since = None;
        self.superseded.clear();
        self.not_before = Time::ZERO;
    }

    /// Sends a request. This attempt times out after `timeout` at the latest. It supersedes the pending request, if
    /// there is one.
    pub fn submit(&mut self, context: &mut StepContext, execution_mode: ExecutionMode, payload: Bytes, timeout: Nanos) {
        if let Some(sent_at) = self.pending_since.replace(context.now) {
            self.superseded.insert(self.last_id, sent_at);
        }
        self.last_id.0 += 2;
        let deadline = context.now + timeout.min(self.timeout);
        context.out.push(RecipeOutput::Submit { request: self.last_id, execution_mode, payload, deadline });
    }

    /// Completes `request` if it is pending or superseded. Returns the time at which it was sent, and the reply.
    pub fn complete<'a>(
        &mut self,
        context: &mut StepContext,
        request: OperationId,
        outcome: &'a Outcome,
    ) -> Option<(Time, RecipeReply<'a>)> {
        let sent_at =
            self.pending_since.take_if(|_| request == self.last_id).or_else(|| self.superseded.remove(&request))?;
        let reply = RecipeReply::of(outcome);
        self.timeout = context.now.since(sent_at).times(3).clamp(ATTEMPT_TIMEOUTS.0, ATTEMPT_TIMEOUTS.1);
        self.not_before = Time::ZERO;
        if let RecipeReply::Failed { reason, .. } = &reply {
            self.not_before = sent_at + RETRY_DELAY;
            context.report(Report::Retrying { reason: reason.clone() });
        } else {
            self.superseded.retain(|id, _| *id > request);
        }
        Some((sent_at, reply))
    }
}

/// The watch of a recipe. Opening a new watch ends the previous one.
#[derive(Clone, Debug)]
pub(super) struct Watcher {
    last_id: WatchId,
    is_open: bool,
}

impl Default for Watcher {
    fn default() -> Self {
        Self { last_id: WatchId(0), is_open: false }
    }
}

impl Watcher {
    pub fn open(&mut self, context: &mut StepContext, watch: Watch<'_>, from: Revision) {
        self.close(context);
        self.last_id.0 += 1;
        self.is_open = true;
        context.out.push(RecipeOutput::Watch { watch: self.last_id, payload: watch.to_bytes(), from });
    }

    pub fn close(&mut self, context: &mut StepContext) {
        if core::mem::take(&mut self.is_open) {
            context.out.push(RecipeOutput::EndWatch { watch: self.last_id });
        }
    }

    pub fn is_open(&self, watch: WatchId) -> bool {
        self.is_open && watch == self.last_id
    }

    /// Records that the cluster has ended `watch`. Returns whether that watch was open.
    pub fn on_ended(&mut self, watch: WatchId) -> bool {
        let was_open = self.is_open(watch);
        self.is_open &= !was_open;
        was_open
    }
}

pub(super) const LINEARIZABLE_READ: ExecutionMode = ExecutionMode::Read(ReadMode::Leader);

/// What an outcome means to a recipe.
#[derive(Debug)]
pub(super) enum RecipeReply<'a> {
    Done(Revision, crate::OperationReply<'a>),
    /// The store rejected the request, which changed nothing.
    Rejected(ExecutionError),
    /// The request can be retried. It has definitely not taken effect, unless `is_outcome_unknown` is set.
    Failed {
        is_outcome_unknown: bool,
        reason: String,
    },
    /// A retry would fail too.
    Fatal(String),
}

impl<'a> RecipeReply<'a> {
    pub fn of(outcome: &'a Outcome) -> Self {
        match outcome {
            Outcome::Done { revision, reply } => match Reply::decode(reply) {
                Ok(Reply::Outcomes(mut outcomes)) if outcomes.len() == 1 => {
                    RecipeReply::Done(*revision, outcomes.remove(0))
                }
                Ok(Reply::Rejected(error)) => RecipeReply::Rejected(error),
                // A summary omits the results. A retry will see the effects of this request, if it had any.
                Ok(Reply::Summary(summary)) => RecipeReply::Failed {
                    is_outcome_unknown: summary != ReplySummary::Refused,
                    reason: summary.to_string(),
                },
                _ => RecipeReply::Fatal(unexpected_response()),
            },
            // The denied key has a random suffix, so the message explains that a permission for that key alone would
            // not help.
            Outcome::NotDone { reason: WhyNotDone::Refused(Rejection::Denied(denial)) }
                if denial.reason().is_some() =>
            {
                RecipeReply::Fatal(alloc::format!(
                    "{denial}; a lock or election needs its rights on the whole prefix NAME/"
                ))
            }
            Outcome::NotDone { reason: reason @ (WhyNotDone::Refused(_) | WhyNotDone::Closed) } => {
                RecipeReply::Fatal(reason.to_string())
            }
            // Retry even after a response from another cluster: in an outage, a misconfigured endpoint might be the
            // only one that responds.
            Outcome::NotDone { reason } => {
                RecipeReply::Failed { is_outcome_unknown: false, reason: reason.to_string() }
            }
            Outcome::Unknown { reason } => RecipeReply::Failed { is_outcome_unknown: true, reason: reason.to_string() },
        }
    }
}

/// The error for a response that does not match its request.
pub(super) fn unexpected_response() -> String {
    "unexpected response: is this a cluster with a key-value store?".to_string()
}
