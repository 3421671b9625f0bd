//! Command forwarding: a follower passes its clients' commands to the leader (`Forward`, `Forwarded`).
//!
//! A follower or a learner accepts commands too. Commands that arrive in one iteration of the driver's
//! loop go to the leader as one batch. The leader queues them among its own, and reports the index and position that
//! each command got. The follower replies to the client once the follower itself has executed that batch.
//!
//! The batch can arrive before the report, from a delegate or by a fetch. If the link from the leader is slow, the same
//! happens for every retry. So the follower keeps the results that an outstanding report may refer to.
//!
//! Commands of local clients ([`ConnectionId::is_local`]) are always forwarded. These clients cannot connect to another
//! member, and a user of HTTP need not know which member leads. The `participant` option decides only whether a command
//! of any other client is rejected or forwarded. All forwarded commands are handled alike, and equally safely.
//!
//! Commands wait in a [backlog](super::admission) as they do at the leader, so a slow link to the leader creates no
//! hidden queue in which requests time out. Urgent commands travel in separate messages, which overtake the others.
//!
//! If a client retries a large write that this replica has already executed, the retry is forwarded without its
//! payload. That is safe because the retry can only be chosen at a higher index than the original write. There the
//! session recognizes the retry as a duplicate, and does not execute it.
//!
//! # Why clients get correct outcomes
//! A `Forward` is addressed to the leader of one view, which processes it at most once. So a command that this leader
//! rejects because it is overloaded, or because the command is invalid, is *not done*: no other copy of the message can
//! queue it.
//!
//! After any other failure a forwarded command may still be executed, so its outcome is *unknown* (H15). These are the
//! other failures:
//! - The leader rejects the message.
//! - The leader does not report the command's index in time.
//! - This replica does not execute the batch at that index in time.
//! - This replica learns of another view.
//! - A different batch is executed at the reported index.
//!
//! A client that retries learns the result of its request: the session remembers the result, and a command that was
//! queued twice is executed once.

use super::{
    admission::{Backlog, BatchCapacity, QueuedRequest, Request, reject},
    request_queue::{HasExecuted, omit_executed_payload},
    waiter::Waiter,
};
use crate::{
    audit::{self, AuditResult},
    batch::{Batch, BatchBuilder, Timestamp},
    ids::{ConnectionId, Digest, Incarnation, Index, NodeId, View},
    interface::{Ignored, NodeEvent},
    message::{ForwardOptions, ForwardOutcome, PeerMessage, Rejection, RequestKey},
    options::{Options, Participant},
    replica::{
        Replica,
        member::Member,
        membership::sender_incarnation::as_learner,
        peers::lag::Standing,
        step_context::{StepContext, respond},
    },
    service::CommandResult,
    time::{Nanos, Time},
};
use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};

/// Maximum number of commands in one message, so that their timeouts fit into its header.
const COMMANDS_MAX: usize = 1 << 16;

/// Commands of this replica's clients, on their way to the leader.
#[derive(Clone, Debug)]
pub(crate) struct Forwards {
    /// Commands that are not sent yet.
    pub(crate) backlog: Backlog,
    /// The number of the last `Forward` or `ForwardChange` message in this incarnation.
    counter: u64,
    /// Commands that were sent and have no index yet, keyed by the number of their message.
    sent: BTreeMap<u64, SentForward>,
    /// Commands whose index the leader has reported, keyed by that index.
    proposed: BTreeMap<Index, ProposedForward>,
    /// Results that the report for a message in `sent` may still refer to, keyed by index and position.
    early_results: BTreeMap<(Index, usize), EarlyResult>,
    /// The early results that a report has just referred to. The node passes them on in the same step.
    reported_results: Vec<(Waiter, CommandResult)>,
    /// Number of waiting clients in `sent` and `proposed`.
    waiter_count: usize,
    /// Every batch up to this index has been executed.
    applied: Index,
    /// The configuration change that is waiting for the leader's response. Only one is forwarded at a time.
    pub(crate) change: Option<SentChange>,
    /// The view of the leader that this member last heard from. Only a learner uses it, because a learner promises no
    /// view.
    pub(crate) observed_view: View,
    /// When bulk data last moved on any link, or a large batch was executed.
    pub(crate) bulk_activity_at: Time,
}

/// A change that this follower has forwarded.
#[derive(Clone, Debug)]
pub(crate) struct SentChange {
    pub(crate) to: NodeId,
    pub(crate) nonce: (Incarnation, u64),
    pub(crate) at: Time,
    /// The connection and the tag of the request.
    pub(crate) client: (ConnectionId, u64),
}

/// A `Forward` message for which the leader has not reported all indexes yet.
#[derive(Clone, Debug)]
struct SentForward {
    to: NodeId,
    at: Time,
    is_urgent: bool,
    /// The client of each command; `None` once the command has an index, or the connection is closed.
    waiters: Vec<Option<Waiter>>,
}

/// The forwarded commands that the leader has proposed at one index.
#[derive(Clone, Debug)]
struct ProposedForward {
    digest: Digest,
    /// When the leader first reported this index.
    at: Time,
    commands: Vec<ProposedCommand>,
}

#[derive(Clone, Copy, Debug)]
struct ProposedCommand {
    /// The command's position in the batch.
    position: usize,
    waiter: Waiter,
    is_urgent: bool,
}

/// The result of a command that was executed while a report was outstanding. Only the report shows whether it belongs
/// to a client's attempt: another copy of the same write may have another result.
#[derive(Clone, Debug)]
struct EarlyResult {
    digest: Digest,
    write: Option<RequestKey>,
    /// The number of the last message that was sent before the execution.
    last_message: u64,
    result: CommandResult,
}

/// The state of a command that was sent to the leader.
struct InFlight<'a> {
    waiter: &'a Waiter,
    /// When the command was sent, or when the leader reported its index.
    since: Time,
    /// The index of the command's batch; `None` until the leader reports it.
    index: Option<Index>,
    is_urgent: bool,
}

impl Forwards {
    pub(crate) fn new(options: &Options) -> Self {
        let backlog = Backlog::new(options);
        let sent = BTreeMap::new();
        let proposed = BTreeMap::new();
        Self {
            backlog,
            counter: 0,
            sent,
            proposed,
            early_results: BTreeMap::new(),
            reported_results: Vec::new(),
            waiter_count: 0,
            applied: Index::ZERO,
            change: None,
            observed_view: View::ZERO,
            bulk_activity_at: Time::ZERO,
        }
    }

    /// Raises the message counter to at least `number`.
    pub(crate) fn raise_counter_to(&mut self, number: u64) {
        self.counter = self.counter.max(number);
    }

    /// Takes the number for the next message.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    #[inline]
    pub(crate) fn wants_to_send(&self, now: Time) -> bool {
        self.backlog.may_send_urgent() || self.backlog.may_send_ordinary(now)
    }

    #[inline]
    fn is_idle(&self) -> bool {
        self.waiter_count == 0 && self.backlog.len() == 0 && self.sent.is_empty() && self.change.is_none()
    }

    /// The clients whose commands were sent to the leader.
    pub(crate) fn waiters(&self) -> impl Iterator<Item = &Waiter> {
        let proposed = self.proposed.values().flat_map(|proposed| &proposed.commands).map(|command| &command.waiter);
        self.sent.values().flat_map(|sent| sent.waiters.iter().flatten()).chain(proposed)
    }

    pub(crate) fn audit(&self) -> AuditResult {
        audit::compare("waiters of forwarded commands", self.waiter_count, self.waiters().count())?;
        let is_released = !self.is_idle() || self.backlog.oldest_in_flight().is_none();
        audit::require(is_released, "an answered message occupies the send window")?;
        let are_all_unexecuted = self.proposed.keys().all(|index| *index > self.applied);
        audit::require(are_all_unexecuted, "a client waits for a batch that was executed")?;
        let is_awaited = self.early_results.is_empty() || !self.sent.is_empty();
        audit::require(is_awaited && self.reported_results.is_empty(), "a result is kept for no forwarded command")?;
        self.backlog.audit(self.waiters())
    }

    /// Drops the commands of a closed connection.
    pub(super) fn forget(&mut self, connection: ConnectionId) {
        if !self.is_idle() {
            self.backlog.forget(connection);
            self.change.take_if(|change| change.client.0 == connection);
            self.remove(|command| command.waiter.connection() == Some(connection));
        }
    }

    /// Removes and returns the waiters of sent commands for which `should_remove` is true.
    fn remove(&mut self, should_remove: impl Fn(InFlight) -> bool) -> Vec<Waiter> {
        let mut removed = Vec::new();
        for &mut SentForward { at: since, is_urgent, ref mut waiters, .. } in self.sent.values_mut() {
            let matches = |waiter: &mut Waiter| should_remove(InFlight { waiter, since, index: None, is_urgent });
            removed.extend(waiters.iter_mut().filter_map(|waiter| waiter.take_if(matches)));
        }
        self.proposed.retain(|&index, ProposedForward { at, commands, .. }| {
            let matches = |&mut ProposedCommand { ref waiter, is_urgent, .. }: &mut _| {
                should_remove(InFlight { waiter, since: *at, index: Some(index), is_urgent })
            };
            removed.extend(commands.extract_if(.., matches).map(|command| command.waiter));
            !commands.is_empty()
        });
        removed.iter().for_each(|waiter| self.finish_waiter(waiter));
        removed
    }

    fn finish_waiter(&mut self, waiter: &Waiter) {
        self.waiter_count -= 1;
        self.backlog.finish_waiter(waiter);
    }

    /// Rejects the commands whose batch has an index up to `index`. A snapshot has replaced those batches, so their
    /// results are unknown.
    pub(crate) fn reject_up_to(&mut self, context: &mut StepContext, index: Index, leader: Option<NodeId>) {
        self.applied = self.applied.max(index);
        for waiter in self.remove(|command| command.index.is_some_and(|proposed| proposed <= index)) {
            reject(context, waiter, Rejection::Deposed { leader });
        }
    }

    /// Rejects the commands of all waiting clients. Commands that have been sent may still be executed.
    #[inline]
    pub(crate) fn reject_all(&mut self, context: &mut StepContext, options: &Options, leader: Option<NodeId>) {
        if self.is_idle() {
            return;
        }
        self.backlog.reject_all(context, leader);
        for waiter in self.remove(|_| true) {
            reject(context, waiter, Rejection::Deposed { leader });
        }
        if let Some(change) = self.change.take() {
            respond(context, change.client, Err(Rejection::Deposed { leader }));
        }
        self.sent.clear();
        self.early_results.clear();
        self.backlog = Backlog::new(options);
    }

    /// Redirects the waiting clients to the leader, because this replica has fallen behind and would respond too late.
    /// Local clients cannot move, so they keep waiting. With `keeps_urgent`, so do the clients of urgent commands.
    #[cold]
    pub(crate) fn redirect_clients(&mut self, context: &mut StepContext, member: &Member, keeps_urgent: bool) {
        let leader = member.other_leader();
        let should_move =
            |waiter: &Waiter, is_urgent: bool| waiter.can_follow_redirect() && !(keeps_urgent && is_urgent);
        self.backlog.redirect(context, leader, |request| should_move(&request.waiter, request.is_urgent));
        for waiter in self.remove(|command| should_move(command.waiter, command.is_urgent)) {
            reject(context, waiter, Rejection::Deposed { leader });
        }
    }

    /// The result of the command at `offset` of a report, if its batch has been executed.
    fn early_result(&self, outcome: &ForwardOutcome, offset: usize, waiter: &Waiter) -> Option<CommandResult> {
        let ForwardOutcome::Proposed { index, digest, batch_position: first_position, .. } = *outcome else {
            return None;
        };
        let early_result = self.early_results.get(&(index, first_position as usize + offset))?;
        ((early_result.digest, early_result.write) == (digest, waiter.write())).then(|| early_result.result.clone())
    }

    /// Drops the early results that were executed before every outstanding message was sent, because no report can
    /// refer to them.
    fn drop_old_results(&mut self) {
        while let Some(first) = self.early_results.first_entry()
            && self.sent.range(..=first.get().last_message).next().is_none()
        {
            first.remove();
        }
    }

    /// Removes message `number` from the send window. Acknowledging an urgent message does not acknowledge the ordinary
    /// messages that it has overtaken.
    fn acknowledge(&mut self, now: Time, number: u64, is_urgent: bool) {
        if is_urgent { self.backlog.acknowledge_urgent(number) } else { self.backlog.acknowledge(now, number) }
    }

    /// Queues a command for the leader. Returns the request if this replica does not forward it.
    pub(super) fn forward(&mut self, context: &mut StepContext, member: &Member, request: Request) -> Option<Request> {
        let is_forwarded = request.waiter.connection().is_some_and(|connection| member.forwards_for_client(connection));
        if !is_forwarded || member.forwarding_target().is_none() {
            return Some(request);
        }
        if request.is_urgent && redirects_urgent_commands(member) && request.waiter.can_follow_redirect() {
            return Some(request);
        }
        self.backlog.admit(context, &member.options, self.waiter_count, request);
        None
    }

    /// Sends the commands that have arrived, as far as the send window permits.
    pub(crate) fn forward_queued(&mut self, context: &mut StepContext, member: &Member, has_executed: HasExecuted) {
        if self.is_idle() {
            return;
        }
        let Some(leader) = member.forwarding_target() else {
            return self.reject_all(context, &member.options, member.other_leader());
        };
        self.backlog.expire_front(context);
        while self.wants_to_send(context.now) {
            self.send_forward(context, member, leader, has_executed);
        }
    }

    fn send_forward(&mut self, context: &mut StepContext, member: &Member, leader: NodeId, has_executed: HasExecuted) {
        let options = &member.options;
        let backlog = &mut self.backlog;
        let counter = &mut self.counter;
        *counter += 1;
        let now = context.now;
        let number = *counter;
        let is_urgent = backlog.may_send_urgent();
        let mut batch = BatchBuilder::default();
        let mut waiters = Vec::new();
        let mut timeouts = Vec::new();
        let take = |QueuedRequest { mut request, .. }| {
            omit_executed_payload(&mut request.command, has_executed);
            batch.push_with_caller(request.caller.borrowed(), &request.command);
            waiters.push(Some(request.waiter));
            timeouts.push(u32::try_from(request.deadline.since(now).0 / Nanos::millis(1).0).unwrap_or(u32::MAX));
        };
        let mut capacity = BatchCapacity::new(options.max_batch.min(COMMANDS_MAX), options.max_batch_bytes);
        if is_urgent {
            backlog.take_urgent(options, number, &mut capacity, take);
        } else {
            backlog.take_ordinary(context, options, number, &mut capacity, &|_, _| Nanos::ZERO, take);
        }
        self.waiter_count += waiters.len();
        self.sent.insert(number, SentForward { to: leader, at: now, is_urgent, waiters });
        let nonce = (member.sender_incarnation(), number);
        let batch = batch.finish(Timestamp::without_leader(Time::ZERO));
        let view = if member.votes() { member.promised() } else { self.observed_view };
        let forward_options = Box::new(ForwardOptions { view, is_urgent, timeouts });
        context.send_to(leader, PeerMessage::Forward { nonce, batch, forward_options });
    }

    /// Times out a command if the leader has not reported its index in time, or if its batch was not executed here in
    /// time. The second case occurs when this replica receives the leader's messages but cannot fetch that batch.
    ///
    /// The timeout is extended while bulk data moves: the commands probably wait behind that data, and a client's retry
    /// would only add load.
    pub(crate) fn time_out_commands(&mut self, context: &mut StepContext, member: &Member) {
        if self.is_idle() {
            return;
        }
        let now = context.now;
        let timeout = member.timeout().times(2);
        let grace = member.bulk_grace_period();
        let last_bulk_activity = self.bulk_activity_at;
        let is_late =
            |since: Time| now.since(since.max(last_bulk_activity)) >= timeout || now.since(since) >= grace.max(timeout);
        let leader = member.other_leader();
        let redirects = redirects_urgent_commands(member);
        let should_redirect =
            |command: &InFlight| redirects && command.is_urgent && command.waiter.can_follow_redirect();
        self.backlog.expire(context);
        if let Some(change) = self.change.take_if(|change| now.since(change.at) >= timeout) {
            respond(context, change.client, Err(Rejection::Deposed { leader }));
        }
        for waiter in self.remove(|command| is_late(command.since) || should_redirect(&command)) {
            reject(context, waiter, Rejection::Deposed { leader });
        }
        while let Some(first) = self.sent.first_entry().filter(|first| is_late(first.get().at)) {
            let (number, sent) = first.remove_entry();
            self.acknowledge(now, number, sent.is_urgent);
            // The leader is not responding. Reject the queued commands too. Otherwise they would be sent one send
            // window at a time, and each such group would wait for the same timeout.
            self.backlog.reject_all(context, leader);
        }
        self.drop_old_results();
    }

    pub(crate) fn forward_outcome_received(
        &mut self,
        context: &mut StepContext,
        member: &Member,
        from: NodeId,
        nonce: (Incarnation, u64),
        outcome: ForwardOutcome,
    ) {
        let leader = member.other_leader();
        let incarnation = member.sender_incarnation();
        let sent = self.sent.get_mut(&nonce.1).filter(|sent| nonce.0 == incarnation && sent.to == from);
        let Some(sent) = sent else { return context.ignore(Ignored::Unsolicited) };
        let (first, count) = outcome.range();
        let Some(waiters) = sent.waiters.get_mut(first..first.saturating_add(count)) else {
            return context.ignore(Ignored::OutOfRange);
        };
        let waiters = waiters.iter_mut().enumerate().filter_map(|(position, waiter)| Some((position, waiter.take()?)));
        let waiters: Vec<_> = waiters.collect();
        let is_urgent = sent.is_urgent;
        if sent.waiters.iter().all(Option::is_none) {
            self.sent.remove(&nonce.1);
        }
        self.acknowledge(context.now, nonce.1, is_urgent);
        if let ForwardOutcome::Proposed { index, digest, batch_position: first_position, .. } = outcome
            && index > self.applied
        {
            context.emit_event(NodeEvent::ForwardProposed { index });
            let proposed =
                self.proposed.entry(index).or_insert(ProposedForward { digest, at: context.now, commands: Vec::new() });
            if proposed.digest == digest {
                let command = |(offset, waiter)| ProposedCommand {
                    position: first_position as usize + offset,
                    waiter,
                    is_urgent,
                };
                proposed.commands.extend(waiters.into_iter().map(command));
                return self.drop_old_results();
            }
        }
        // Three cases remain: the leader rejected the commands, another batch was already reported for their index, or
        // this replica executed that index before the report arrived.
        let rejection = match outcome {
            ForwardOutcome::Overloaded { retry_after, .. } => Rejection::Overloaded { retry_after },
            ForwardOutcome::Invalid { ref reason, .. } => Rejection::Invalid((**reason).into()),
            _ => Rejection::Deposed { leader },
        };
        for (offset, waiter) in waiters {
            self.finish_waiter(&waiter);
            match self.early_result(&outcome, offset, &waiter) {
                Some(result) => self.reported_results.push((waiter, result)),
                None => reject(context, waiter, rejection.clone()),
            }
        }
        self.drop_old_results();
    }

    /// Keeps those results of the batch at `index` that may belong to commands whose report has not arrived yet.
    pub fn keep_early_results(&mut self, member: &Member, index: Index, results: &[CommandResult]) {
        let Forwards { sent, backlog, early_results, counter, .. } = self;
        if sent.is_empty() {
            return;
        }
        let batch = member.log().committed(index).expect("executed entries are committed");
        for (position, (command, result)) in batch.commands().zip(results).enumerate() {
            let write = command.write_key();
            if write.is_none_or(|write| backlog.has_write(write)) {
                let early =
                    EarlyResult { digest: batch.digest(), write, last_message: *counter, result: result.clone() };
                early_results.insert((index, position), early);
            }
        }
    }

    /// Removes and returns the clients whose commands were executed before their report arrived, each with its result.
    pub fn take_reported_results(&mut self) -> Vec<(Waiter, CommandResult)> {
        core::mem::take(&mut self.reported_results)
    }

    /// Removes and returns the clients that wait for the batch that was executed at `index`, each with the position of
    /// its command. If a command is not at the reported position, its client gets a rejection, and the outcome is
    /// unknown.
    pub fn take_forwarded_waiters(
        &mut self,
        context: &mut StepContext,
        member: &Member,
        index: Index,
    ) -> Vec<(usize, Waiter)> {
        self.applied = index;
        if member.log().committed(index).is_some_and(Batch::is_large) {
            self.bulk_activity_at = context.now;
        }
        if self.proposed.is_empty() {
            return Vec::new();
        }
        let Some(proposed) = self.proposed.remove(&index) else { return Vec::new() };
        proposed.commands.iter().for_each(|command| self.finish_waiter(&command.waiter));
        let batch = member.log().committed(index).expect("executed entries are committed");
        let leader = member.other_leader();
        let commands: Vec<_> = batch.commands().collect();
        let is_at_position = |(position, waiter): &(usize, Waiter)| {
            proposed.digest == batch.digest()
                && commands.get(*position).is_some_and(|command| waiter.matches_command(command))
        };
        let waiters = proposed.commands.iter().map(|command| (command.position, command.waiter));
        let (matching, mismatched): (Vec<_>, Vec<_>) = waiters.partition(is_at_position);
        mismatched.into_iter().for_each(|(_, waiter)| reject(context, waiter, Rejection::Deposed { leader }));
        matching
    }
}

impl Member {
    /// Whether this replica contacts the leader on behalf of this client, instead of redirecting the client. This
    /// applies to commands, and to reads that need the leader.
    pub(crate) fn forwards_for_client(&self, connection: ConnectionId) -> bool {
        self.options.participant != Participant::Redirect || connection.is_local()
    }

    /// The leader to forward commands and read index requests to, if this replica follows one.
    pub(crate) fn forwarding_target(&self) -> Option<NodeId> {
        let Member { links, options, epochs, .. } = self;
        let may_forward = links.votes() || options.participant != Participant::Redirect && !epochs.is_removed;
        self.other_leader().filter(|leader| may_forward && self.is_running() && links.is_verified(*leader))
    }
}

impl Replica {
    // ---- The leader.

    /// Submits the commands that a follower has forwarded. They are rejected if this node does not lead the message's
    /// view, or if the message is a duplicate.
    pub(crate) fn forward_received(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        nonce: (Incarnation, u64),
        batch: &Batch,
        forward_options: &ForwardOptions,
    ) {
        let reply =
            |context: &mut StepContext, outcome| context.send_to(from, PeerMessage::Forwarded { nonce, outcome });
        let latest_nonce = match self.member.paxos.leader_mut() {
            Some(leader) if leader.view == forward_options.view && forward_options.timeouts.len() == batch.len() => {
                let sender = (from, as_learner(nonce.0), forward_options.is_urgent);
                Some(leader.last_forward_nonces.entry(sender).or_insert((Incarnation(0), 0)))
            }
            _ => None,
        };
        let Some(latest_nonce) = latest_nonce.filter(|latest| **latest < nonce) else {
            return reply(context, ForwardOutcome::Rejected { first: 0, count: batch.len() as u32 });
        };
        *latest_nonce = nonce;
        context.emit_event(NodeEvent::ForwardQueued { from, commands: batch.len() as u32 });
        let backlog = &self.requests.backlog;
        let will_wait =
            backlog.is_congested(context.now) || backlog.send_window().base() > backlog.send_window().target_delay();
        for ((position, (caller, command)), timeout) in
            (0..).zip(batch.owned_commands_with_callers()).zip(&forward_options.timeouts)
        {
            let waiter = Waiter::Forwarder { node: from, nonce, position, write: command.write_key() };
            let deadline = context.now + Nanos::millis(u64::from(*timeout));
            self.submit(context, Request { waiter, caller, command, deadline, is_urgent: forward_options.is_urgent });
        }
        if batch.is_large() || will_wait {
            reply(context, ForwardOutcome::Received);
        }
    }
}

/// Whether this replica sends the clients of urgent commands to the leader, because it is late, so that its reply might
/// not come in time to keep a session or a lease alive. With [`Participant::Refer`] it does not, because the clients
/// that have stayed despite a referral probably cannot reach the leader.
fn redirects_urgent_commands(member: &Member) -> bool {
    member.options.participant == Participant::Forward && member.standing() > Standing::Current
}
