//! The leader's request queue: the leader forms ("cuts") batches from its [backlog](super::admission), and routes each
//! result to the client or forwarding follower that waits for it.
//!
//! Requests queue up during one iteration of the driver's loop, and while the window (of indexes) or the send window
//! (of bytes) is full. They also queue while the last batch is being synced to the leader's own disk: proposing them
//! earlier would not make them durable any sooner. Finally, they wait for the adaptive batching delay ([`BatchDelay`]).
//! So batches grow with the load, and an idle leader proposes at once.
//!
//! A batch stays in the send window until it is executed and durable here. So the send window adapts to whichever is
//! slowest: the quorum, the CPU or this disk.
//!
//! # One copy in the log
//! If a write is retried while it is still queued or proposed, it is not queued again. The new attempt takes over the
//! wait for the result, and the old attempt ends with an unknown outcome. Both attempts must come from the same user,
//! because execution checks the session's owner only against the user of the attempt that is in the log. Without this
//! condition, another user could get the owner's reply.
//!
//! If a large write is retried after it was executed, the retry is proposed without its payload. It only fetches the
//! reply that the session has kept. That is safe because a session never treats an executed sequence number as new.
//!
//! Both measures merely save bytes. Even without them, sessions ensure that a write takes effect only once.

use super::{
    admission::{Backlog, BatchCapacity, ExecutionTime, QueuedRequest, Request, reject},
    batch_delay::BatchDelay,
    waiter::{Waiter, report_positions},
};
use crate::{
    audit::{self, AuditResult},
    batch::{Batch, BatchBuilder, Command, LARGE_PAYLOAD_BYTES, Timestamp},
    ids::{ConnectionId, Index, NodeId, Sequence, SessionId},
    interface::NodeEvent,
    message::{Rejection, RequestKey},
    options::{Delegate, Options},
    replica::step_context::StepContext,
    time::Time,
};
use alloc::collections::{VecDeque, vec_deque};
use bytes::Bytes;

/// The longest pause for a lagging learner, as a multiple of the send window's target delay.
const PAUSE_FACTOR_MAX: u64 = 8;
/// How many heartbeat intervals an urgent command waits for the sync of the last batch, at most.
const URGENT_WAIT_HEARTBEATS: u64 = 4;

/// Tells whether a write has already been executed.
pub type HasExecuted<'a> = &'a dyn Fn(SessionId, Sequence) -> bool;

/// Requests in progress at this leader.
#[derive(Clone, Debug)]
pub(crate) struct RequestQueue {
    pub(crate) backlog: Backlog,
    /// Kept to reuse its memory for every batch.
    builder: BatchBuilder,
    /// Batches proposed here and not executed yet.
    proposed_batches: VecDeque<ProposedBatch>,
    /// Recipients of the results for the commands of `proposed_batches`, in the same order.
    waiters: VecDeque<Waiter>,
    /// This leader's proposals are executed up to this index.
    executed: Index,
    /// This leader's proposals are durable on its disk up to this index.
    durable: Index,
    throttle: Throttle,
    /// Whether urgent commands (mainly keep-alives) filled the last batch while an ordinary command was ready. If so,
    /// the ordinary command goes first in the next batch, to prevent starvation.
    is_ordinary_next: bool,
    /// The adaptive batching delay.
    batch_delay: BatchDelay,
}

/// Throttles proposals so that a lagging learner can catch up. Without a throttle, overload would keep the learner
/// behind forever, because the learner's link is no faster than the links that the load saturates. So the leader fills
/// its send window, lets it drain, and pauses for twice as long as filling and draining took. The pause leaves enough
/// bandwidth even if the learner shares its link with a follower. This method needs no estimate of the link's rate,
/// which a throttled sender cannot measure.
#[derive(Clone, Copy, Debug)]
enum Throttle {
    /// No ordinary command is proposed before this time.
    PausedUntil(Time),
    /// The leader has been filling and draining its send window since this time.
    BusySince(Time),
}

/// A proposed batch that is not executed yet.
#[derive(Clone, Debug)]
struct ProposedBatch {
    index: Index,
    batch: Batch,
    /// When the batch's first command arrived.
    first_arrival_at: Time,
    proposed_at: Time,
    /// When the batch became durable on this disk.
    durable: Option<Time>,
}

impl ProposedBatch {
    /// The trace event for a slow batch. It reports the time spent in the queue, in the disk sync and in consensus.
    #[cold]
    fn slow_event(&self, now: Time, batch: &Batch) -> NodeEvent {
        let durable = self.durable.unwrap_or(self.proposed_at);
        let first = batch.commands_with_callers().next();
        let first = first.map(|(caller, command)| (caller.to_caller(), command.payload().unwrap_or_default().to_vec()));
        NodeEvent::Slow {
            index: self.index,
            requests: self.batch.len() as u32,
            first: first.unwrap_or_default().into(),
            queue: self.proposed_at.since(self.first_arrival_at),
            sync: durable.since(self.proposed_at),
            consensus: now.since(durable),
        }
    }
}

/// The inputs with which a leader cuts its next batch.
pub(crate) struct BatchInputs<'a> {
    pub(super) index: Index,
    pub(super) timestamp: Timestamp,
    pub(super) has_executed: HasExecuted<'a>,
    pub(super) execution_time: ExecutionTime<'a>,
    /// Whether a learner is lagging: see [`Throttle`].
    pub(super) has_lagging_learner: bool,
}

impl RequestQueue {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            backlog: Backlog::new(options),
            builder: BatchBuilder::default(),
            proposed_batches: VecDeque::new(),
            waiters: VecDeque::new(),
            executed: Index::ZERO,
            durable: Index::ZERO,
            throttle: Throttle::PausedUntil(Time::ZERO),
            is_ordinary_next: false,
            batch_delay: BatchDelay::default(),
        }
    }

    /// Whether every proposed command has been executed here.
    pub(crate) fn is_drained(&self) -> bool {
        self.proposed_batches.is_empty()
    }

    /// The index up to which this leader's proposals are durable on its disk.
    pub(crate) fn durable(&self) -> Index {
        self.durable
    }

    pub(crate) fn audit(&self) -> AuditResult {
        let commands = self.proposed_batches.iter().map(|proposed| proposed.batch.len()).sum();
        audit::compare("waiters of proposed batches", self.waiters.len(), commands)?;
        let is_unfinished = |index| Index(index) > self.executed.min(self.durable);
        let is_released = self.backlog.oldest_in_flight().is_none_or(is_unfinished);
        audit::require(is_released, "a finished batch occupies the send window")?;
        self.backlog.audit(self.waiters.iter())
    }

    /// The number of commands that are queued, or proposed but not executed yet.
    fn commands_in_progress(&self) -> usize {
        self.waiters.len() + self.backlog.len()
    }

    /// Queues a request, or rejects it because of overload.
    #[inline]
    pub(super) fn enqueue(&mut self, context: &mut StepContext, options: &Options, request: Request) {
        self.backlog.admit(context, options, 0, request);
        self.batch_delay.record_arrival(context.now, self.commands_in_progress());
    }

    /// Replaces an earlier attempt of the same write with this request. Returns false if there is no earlier attempt.
    #[inline]
    pub(super) fn replace_earlier_attempt(&mut self, context: &mut StepContext, me: NodeId, request: &Request) -> bool {
        let Some(write) = request.waiter.write().filter(|write| self.backlog.has_write(*write)) else { return false };
        let queued = self.backlog.replace_with_retry(write, request);
        let Some(old_waiter) = queued.or_else(|| self.replace_proposed_attempt(context, write, request)) else {
            return false;
        };
        // The old attempt is rejected, unless both attempts came on the same connection. In that case the client could
        // not tell two replies apart, so one reply serves both attempts.
        if old_waiter.connection().is_none() || old_waiter.connection() != request.waiter.connection() {
            reject(context, old_waiter, Rejection::Deposed { leader: Some(me) });
        }
        true
    }

    /// Makes `request` the waiter of an earlier attempt that is already proposed. Returns the previous waiter, or
    /// `None` if the same user has no such attempt.
    #[cold]
    fn replace_proposed_attempt(
        &mut self,
        context: &mut StepContext,
        write: RequestKey,
        request: &Request,
    ) -> Option<Waiter> {
        let mut first_waiter = 0;
        for ProposedBatch { index, batch, .. } in &self.proposed_batches {
            let has_same_user = |position| {
                let (caller, _) = batch.commands_with_callers().nth(position).expect("each waiter has a command");
                caller.has_same_principal(request.caller.borrowed())
            };
            if let Some(position) = (0..batch.len()).find(|position| {
                self.waiters[first_waiter + position].write() == Some(write) && has_same_user(*position)
            }) {
                report_positions(context, (*index, batch.digest()), position as u32, [&request.waiter].into_iter());
                return Some(core::mem::replace(&mut self.waiters[first_waiter + position], request.waiter));
            }
            first_waiter += batch.len();
        }
        None
    }

    /// Removes the next batch from the backlog, and reports its index to the followers that forwarded commands in it.
    /// Returns the batch and its *origin*, if any: a forwarding follower that affects how the batch is replicated.
    /// - With [`Delegate::Forwarder`], each follower's commands get batches of their own, and the origin is the
    ///   follower that forwarded the commands of this batch.
    /// - Otherwise the origin is a follower that must get the `Accept` from the leader, even with delegates or in
    ///   thrifty mode: see [`needs_index_first`].
    pub(super) fn build_next_batch(
        &mut self,
        context: &mut StepContext,
        options: &Options,
        inputs: &BatchInputs,
    ) -> (Batch, Option<NodeId>) {
        let is_ordinary_permitted =
            self.ordinary_permitted_at(context.now).is_some_and(|permitted_at| permitted_at <= context.now);
        let Self { backlog, builder, waiters, .. } = self;
        let now = context.now;
        let index = inputs.index;
        let first_waiter = waiters.len();
        let first_arrival_at = backlog.since().unwrap_or(now);
        let is_congested = backlog.is_congested(now);
        let mut origin = None;
        let mut take = |QueuedRequest { request: Request { waiter, caller, mut command, .. }, .. }| {
            if let Some((follower, ..)) = waiter.forward_origin()
                && match options.delegate {
                    Delegate::None => options.thrifty,
                    Delegate::Rotate(_) => true,
                    Delegate::Forwarder => false,
                }
                && needs_index_first(&command, inputs.has_executed)
            {
                origin = Some(follower);
            }
            omit_executed_payload(&mut command, inputs.has_executed);
            builder.push_with_caller(caller.borrowed(), &command);
            waiters.push_back(waiter);
        };
        let mut capacity = BatchCapacity::new(options.max_batch, options.max_batch_bytes);
        if !self.is_ordinary_next {
            backlog.take_urgent(options, index.0, &mut capacity, &mut take);
        }
        let bytes = if is_ordinary_permitted {
            backlog.take_ordinary(context, options, index.0, &mut capacity, inputs.execution_time, &mut take)
        } else {
            0
        };
        if self.is_ordinary_next {
            backlog.take_urgent(options, index.0, &mut capacity, &mut take);
        }
        self.is_ordinary_next = bytes == 0 && is_ordinary_permitted && backlog.may_send_ordinary(now);
        if inputs.has_lagging_learner && is_congested && bytes > 0 && matches!(self.throttle, Throttle::PausedUntil(_))
        {
            self.throttle = Throttle::BusySince(now);
        }
        let batch = builder.finish(inputs.timestamp);
        report_positions(context, (index, batch.digest()), 0, waiters.range(first_waiter..));
        self.batch_delay.record_proposal();
        self.durable = self.durable.min(index.minus(1));
        self.proposed_batches.push_back(ProposedBatch {
            index,
            batch: batch.clone(),
            first_arrival_at,
            proposed_at: now,
            durable: None,
        });
        (batch, origin.or(capacity.origin.flatten()))
    }

    /// Records when the proposal at `index` became durable on this disk.
    #[inline]
    pub(crate) fn record_durable(&mut self, index: Index, now: Time) {
        if let Ok(position) = self.proposed_batches.binary_search_by_key(&index, |batch| batch.index) {
            self.proposed_batches[position].durable.get_or_insert(now);
        }
        self.durable = self.durable.max(index);
        self.acknowledge(now);
    }

    /// Removes from the send window the batches that are both executed and durable.
    #[inline]
    fn acknowledge(&mut self, now: Time) {
        self.backlog.acknowledge(now, self.executed.min(self.durable).0);
        if let Throttle::BusySince(since) = self.throttle
            && self.backlog.send_window().in_flight() == 0
        {
            let pause_max = self.backlog.send_window().target_delay().times(PAUSE_FACTOR_MAX);
            self.throttle = Throttle::PausedUntil(now + now.since(since).times(2).min(pause_max));
        }
    }

    /// The time from which the throttle permits ordinary commands. A throttled leader fills its send window for one
    /// target delay. After that, this function returns `None` until the send window has drained.
    #[inline]
    fn ordinary_permitted_at(&self, now: Time) -> Option<Time> {
        match self.throttle {
            Throttle::PausedUntil(until) => Some(until),
            Throttle::BusySince(since) => {
                (now.since(since) < self.backlog.send_window().target_delay()).then_some(since)
            }
        }
    }

    /// Rejects the commands of all waiting clients. A queued command is never executed; a proposed command may still be
    /// executed.
    pub(crate) fn reject_all(&mut self, context: &mut StepContext, options: &Options, leader: Option<NodeId>) {
        self.backlog.reject_all(context, leader);
        self.reject_up_to(context, Index(u64::MAX), leader);
        *self = Self { batch_delay: self.batch_delay, ..Self::new(options) };
    }

    /// Rejects the commands whose batch has an index up to `index`. A snapshot has replaced those batches, so their
    /// results are unknown.
    pub(crate) fn reject_up_to(&mut self, context: &mut StepContext, index: Index, leader: Option<NodeId>) {
        while let Some(proposed) = self.proposed_batches.pop_front_if(|proposed| proposed.index <= index) {
            self.reject_proposed(context, proposed.batch.len(), leader);
        }
    }

    /// Rejects the first `count` proposed commands. A forwarding follower gets no rejection, because it knows the index
    /// of its command, and will see which batch is committed there.
    fn reject_proposed(&mut self, context: &mut StepContext, count: usize, leader: Option<NodeId>) {
        for waiter in self.waiters.drain(..count) {
            self.backlog.finish_waiter(&waiter);
            if waiter.connection().is_some() {
                reject(context, waiter, Rejection::Deposed { leader });
            }
        }
    }

    /// Removes the queued commands of a closed connection.
    pub(super) fn forget(&mut self, connection: ConnectionId) {
        self.backlog.forget_except_session_closes(connection);
    }

    /// The recipients of the results of the batch executed at `index`. If this leader proposed a different batch there,
    /// another leader's proposal won, and the commands of this leader's batch are rejected.
    pub(super) fn take_waiters(
        &mut self,
        context: &mut StepContext,
        options: &Options,
        (index, batch): (Index, &Batch),
        leader: Option<NodeId>,
    ) -> vec_deque::Drain<'_, Waiter> {
        self.executed = index;
        self.acknowledge(context.now);
        let Some(first) = self.proposed_batches.pop_front_if(|first| first.index <= index) else {
            return self.waiters.drain(..0);
        };
        assert!(first.index == index, "batches are applied in the order of their proposal");
        let sync = first.durable.unwrap_or(context.now).since(first.proposed_at);
        self.batch_delay.record_execution(context.now, first.batch.len(), sync, context.now.since(first.proposed_at));
        if first.batch.digest() != batch.digest() {
            self.reject_proposed(context, first.batch.len(), leader);
            return self.waiters.drain(..0);
        }
        if options.is_slow(context.now.since(first.first_arrival_at)) {
            context.emit_event(first.slow_event(context.now, batch));
        }
        self.waiters.range(..first.batch.len()).for_each(|waiter| self.backlog.finish_waiter(waiter));
        self.waiters.drain(..first.batch.len())
    }

    /// When the next batch is ready to be proposed; `None` if it waits for an event other than a timer. A batch that is
    /// not full waits while `waits_for_sync` is true, and then for the batching delay. An urgent command waits for
    /// the sync only briefly.
    #[inline]
    pub(super) fn ready_at(&self, options: &Options, now: Time, waits_for_sync: bool) -> Option<Time> {
        let since = self.backlog.since()?;
        let permitted_at = match self.backlog.may_send_urgent() {
            true => Time::ZERO,
            false => self.ordinary_permitted_at(now).filter(|_| self.backlog.may_send_ordinary(now))?,
        };
        if self.backlog.fills_a_batch(options) {
            return Some(permitted_at);
        }
        let end = self.batch_delay.ends_at(since, self.commands_in_progress()).max(since + options.batch_interval);
        if waits_for_sync {
            // The last batch may itself be waiting for an earlier sync, and the urgent batch can then share a sync with
            // it. That matters on a slow disk, because etcd's clients abandon a lease whose refresh takes most of the
            // TTL.
            let urgent_since = self.backlog.urgent_since().filter(|_| self.backlog.may_send_urgent())?;
            return Some(end.max(urgent_since + options.heartbeat.times(URGENT_WAIT_HEARTBEATS)));
        }
        Some(permitted_at.max(end))
    }
}

/// Removes the payload of a large write that has been executed here.
#[inline]
pub(super) fn omit_executed_payload(command: &mut Command, has_executed: HasExecuted) {
    if let Command::Request { session, sequence, payload, .. } = command
        && payload.len() >= LARGE_PAYLOAD_BYTES
        && has_executed(*session, *sequence)
    {
        *payload = Bytes::new();
    }
}

/// Whether the follower that forwarded a command must learn the command's index before it gets the `Accept`.
///
/// A follower that executes a command before it learns the index cannot reply to its client. The leader reports the
/// index directly, but the `Accept` may travel through a delegate. If that path is faster than the direct link, every
/// attempt fails in this way. So for the retry of an executed write, the leader first reports the index and then sends
/// the `Accept` itself. The leader does the same for all session management commands, because it cannot recognize their
/// retries.
fn needs_index_first(command: &Command, has_executed: HasExecuted) -> bool {
    match command {
        Command::Request { session, sequence, .. } => has_executed(*session, *sequence),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Nanos;

    #[test]
    fn a_throttled_leader_sends_for_one_target_delay_and_pauses_for_twice_its_busy_time() {
        let mut queue = RequestQueue::new(&Options::default());
        let since = Time(1);
        let target = queue.backlog.send_window().target_delay();
        for (busy, pause) in [(target, target.times(2)), (target.times(5), target.times(PAUSE_FACTOR_MAX))] {
            queue.throttle = Throttle::BusySince(since);
            assert_eq!(queue.ordinary_permitted_at(since + target - Nanos(1)), Some(since));
            assert_eq!(queue.ordinary_permitted_at(since + target), None);
            queue.acknowledge(since + busy);
            assert_eq!(queue.ordinary_permitted_at(since + busy), Some(since + busy + pause));
        }
    }
}
