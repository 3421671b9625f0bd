//! The flow of commands: which are admitted, how they reach the leader, and when they become a batch.
//!
//! [`RequestQueue`](request_queue::RequestQueue) owns the commands at the leader, and
//! [`Forwards`](forwarding::Forwards) owns the commands of a follower's clients. The handlers pass each batch to
//! [`super::replication`] when [`crate::paxos`] allows another proposal.

pub mod admission;
mod batch_delay;
pub(super) mod expiry_guard;
pub(super) mod forwarding;
pub mod log_clock;
pub mod request_queue;
pub mod waiter;

use super::{
    Replica, leader::Leader, member::Member, membership::learners::has_lagging_learner, step_context::StepContext,
};
use crate::{
    batch::{Batch, BatchBuilder, Command, LARGE_PAYLOAD_BYTES, StartEntry, Timestamp},
    caller::Caller,
    configuration::feature_level::{FIRST_FEATURE_LEVEL, NEWEST_FEATURE_LEVEL, PREVIOUS_FEATURE_LEVEL},
    ids::{ConnectionId, Epoch, Index, Sequence, SessionId},
    interface::NodeEvent,
    message::Rejection,
    service::{Lifetimes, origin::Origin},
    time::{
        Expiries, Nanos, Time,
        unix_time::{ClusterTime, UnixTime},
    },
};
use admission::{ExecutionTime, Request, reject};
use alloc::{collections::vec_deque, vec::Vec};
use expiry_guard::ExpiryGuard;
use log_clock::LogClock;
use request_queue::{BatchInputs, HasExecuted};
use waiter::Waiter;

/// How long a leader waits before it repeats a raise of the revision that has had no effect, for example because the
/// table of sessions was full. The wait is longer than a slow commit, so that watches are rarely interrupted twice.
const REVISION_RAISE_RETRY: Nanos = Nanos::secs(3);

/// The kind of the next proposal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NextProposal {
    /// The batch that starts a restored cluster.
    Start,
    /// The capacities of the voters.
    Capacities,
    /// A change of the configuration.
    Change,
    /// The batch that raises the revision after a takeover was abandoned, or the version of a new cluster.
    RevisionRaise,
    /// A batch of client commands from the front of the queue.
    Queued,
    /// An empty batch. It advances log time, fills an index needed to repair an incomplete log, or fills one of the
    /// last indexes of an epoch.
    Tick,
}

/// Requests that a leader proposes by itself, before any request of a client. They raise the revision after a takeover
/// was abandoned, or the version of a new cluster.
#[derive(Clone, Debug)]
pub(crate) struct RevisionRaise {
    /// Determines the id of a session from its index in the log.
    pub origin: Origin,
    pub caller: Caller,
    pub requests: Vec<Vec<u8>>,
    /// Whether the capacities must wait too, because their entry would show that the cluster is no longer new.
    pub is_first_entry: bool,
}

impl RevisionRaise {
    /// The batch for `index`. It opens a session, sends the requests in that session, and closes it.
    fn batch(&self, index: Index, timestamp: Timestamp) -> Batch {
        let session = SessionId { index: self.origin.session_index(index), position: 0 };
        let caller = self.caller.borrowed();
        let mut builder = BatchBuilder::default();
        builder.push_with_caller(caller, &Command::Register);
        for (number, request) in (1..).zip(&self.requests) {
            let payload = request.clone().into();
            let command = Command::Request { session, sequence: Sequence(number), acked: Sequence(0), payload };
            builder.push_with_caller(caller, &command);
        }
        builder.push_with_caller(caller, &Command::Close { session });
        builder.finish(timestamp)
    }
}

impl Replica {
    /// Queues a client's command if this node leads; otherwise forwards or rejects it.
    pub fn submit(&mut self, context: &mut StepContext, request: Request) {
        let waiter = request.waiter;
        let Some(leader) = self.member.paxos.leader() else {
            if let Some(request) = self.forwards.forward(context, &self.member, request) {
                let rejection =
                    if self.member.is_running() { self.member.not_leader_rejection() } else { Rejection::NotReady };
                reject(context, request.waiter, rejection);
            }
            return;
        };
        if self.requests.replace_earlier_attempt(context, self.member.id, &request) {
            return;
        }
        // During a handover, only directly connected clients are redirected. A forwarded command waits until the
        // handover is over, because its follower would only send it here again.
        if leader.successor.is_some() && waiter.connection().is_some() {
            return reject(context, waiter, Rejection::NotLeader { leader: leader.successor });
        }
        if leader.is_disk_stalled {
            // Make the follower's client back off, or it would send its large value across the link again and again.
            if waiter.connection().is_none() && request.size() >= LARGE_PAYLOAD_BYTES {
                return reject(
                    context,
                    waiter,
                    Rejection::Overloaded { retry_after: self.member.options.election_timeout },
                );
            }
            return reject(context, waiter, Rejection::NoStorage);
        }
        if self.catch_up.is_log_full(&self.member) || context.journal.awaits_snapshot() {
            return reject(context, waiter, Rejection::OVERLOADED);
        }
        self.requests.enqueue(context, &self.member.options, request);
    }

    /// Drops the requests of a closed connection that are not proposed yet. Nobody would receive their results, and the
    /// client's retry on another connection must not queue behind them.
    pub fn forget(&mut self, connection: ConnectionId) {
        self.reads.forget(connection);
        self.requests.forget(connection);
        self.forwards.forget(connection);
        self.election.forget_transfer_client(connection);
    }

    // ---- Proposing.

    /// Sets the time of day that the next proposals carry, and detects whether it has jumped. `recorded` is the time in
    /// the state. A new leader cannot distinguish a forward jump from an idle period, so it reports one only if the
    /// members' clocks disagree.
    pub(crate) fn set_wall_clock_time(&mut self, now: ClusterTime, recorded: UnixTime) {
        if self.member.paxos.has_recovered()
            && let Some(leader) = self.member.paxos.leader_mut()
        {
            leader.has_clock_stepped |= match leader.wall_clock_time.replace(now) {
                Some(before) => before.offset.abs_diff(now.offset) > UnixTime::TOLERANCE.0.into(),
                None => now.is_disputed || recorded.since(now.time) > UnixTime::TOLERANCE,
            };
        }
    }

    /// The next proposal, if one is ready. Client requests come before empty batches ([`NextProposal::Tick`]).
    pub(super) fn next_proposal(&self, now: Time, expiries: &Expiries) -> Option<NextProposal> {
        let leader = self.member.paxos.leader()?;
        let next = leader.next_index();
        let must_fill_index = || leader.fill_until >= next || self.member.paxos.epoch_boundary().is_some();
        let tick_due = || {
            must_fill_index()
                || leader.has_clock_stepped
                || self.next_tick_at(leader, expiries).is_some_and(|tick| now >= tick)
        };
        if !self.member.paxos.has_recovered() {
            (leader.start_batch.is_some() && window_has_capacity(&self.member, leader)).then_some(NextProposal::Start)
        } else if !window_has_capacity(&self.member, leader) || self.are_proposals_blocked {
            None
        } else if leader.pending_capacities.is_some()
            && !self.revision_raise.as_ref().is_some_and(|raise| raise.is_first_entry)
        {
            Some(NextProposal::Capacities)
        } else if leader.pending_change.is_some() {
            Some(NextProposal::Change)
        } else if self.revision_raise.is_some() {
            if now >= leader.next_revision_raise_at {
                Some(NextProposal::RevisionRaise)
            } else {
                tick_due().then_some(NextProposal::Tick)
            }
        } else if self.batch_ready_at(now).is_some_and(|ready_at| ready_at <= now) {
            Some(NextProposal::Queued)
        } else if !tick_due() {
            None
        } else if self.requests.ready_at(&self.member.options, now, false).is_some_and(|ready_at| ready_at <= now) {
            // Queued requests that are only waiting for a sync are proposed instead of the tick. Otherwise they would
            // have to wait for the tick's sync too.
            Some(NextProposal::Queued)
        } else {
            Some(NextProposal::Tick)
        }
    }

    /// When log time needs a tick. None is needed while an urgent command is queued, because that command may hold log
    /// time back, and its own batch replaces the tick.
    #[inline]
    fn next_tick_at(&self, leader: &Leader, expiries: &Expiries) -> Option<Time> {
        leader.clock.next_tick_at(expiries).filter(|_| self.requests.backlog.urgent_since().is_none())
    }

    /// When the next batch of commands becomes ready; `None` if it waits for something other than a timer.
    #[inline]
    fn batch_ready_at(&self, now: Time) -> Option<Time> {
        self.requests.ready_at(
            &self.member.options,
            now,
            self.replication.proposals().waits_for_own_sync(self.member.id),
        )
    }

    /// When the next proposal becomes ready; `None` if it waits for something other than a timer. While the window is
    /// full, for example, the proposal waits for an acceptance.
    pub(super) fn next_proposal_at(&self, now: Time, expiries: &Expiries) -> Option<Time> {
        let leader = self.member.paxos.leader()?;
        if !self.member.paxos.has_recovered()
            || !window_has_capacity(&self.member, leader)
            || self.are_proposals_blocked
        {
            return None;
        }
        let batch_at =
            if self.revision_raise.is_some() { Some(leader.next_revision_raise_at) } else { self.batch_ready_at(now) };
        Time::earlier(self.next_tick_at(leader, expiries), batch_at)
    }

    /// Proposes everything that is ready, as far as the window allows.
    pub(super) fn propose_ready_batches(
        &mut self,
        context: &mut StepContext,
        expiries: &Expiries,
        has_executed: HasExecuted,
        execution_time: ExecutionTime,
        lifetimes: &dyn Lifetimes,
    ) {
        self.requests.backlog.expire_front(context);
        while let Some(next) = self.next_proposal(context.now, expiries) {
            let has_lagging_learner = has_lagging_learner(&self.member, context.now);
            let Some(mut slot) = self.member.paxos.next_slot() else { return };
            let index = slot.index();
            let is_recovered = slot.recovered().is_some();
            let leader = slot.leader_mut();
            let queued = self.requests.backlog.urgent_commands();
            leader.clock.wait_before_expiry(context.now, expiries, queued, lifetimes);
            let (batch, origin) = match next {
                NextProposal::Start => (leader.start_batch.take().expect("checked by `next_proposal`"), None),
                NextProposal::Capacities => {
                    leader.capacities = leader.pending_capacities.take().expect("checked by `next_proposal`");
                    (Batch::capacities(leader.timestamp(context.now), &leader.capacities), None)
                }
                NextProposal::Change => (leader.pending_change.take().expect("checked by `next_proposal`"), None),
                NextProposal::RevisionRaise => {
                    leader.next_revision_raise_at = context.now + REVISION_RAISE_RETRY;
                    let raise = self.revision_raise.as_ref().expect("checked by `next_proposal`");
                    (raise.batch(index, leader.timestamp(context.now)), None)
                }
                NextProposal::Queued => {
                    let timestamp = leader.timestamp(context.now);
                    let inputs = BatchInputs { index, timestamp, has_executed, execution_time, has_lagging_learner };
                    let (batch, origin) = self.requests.build_next_batch(context, &self.member.options, &inputs);
                    leader.clock.record_proposal(index, &batch, lifetimes);
                    (batch, origin)
                }
                NextProposal::Tick => (BatchBuilder::default().finish(leader.timestamp(context.now)), None),
            };
            let tally = slot.propose(context, batch.digest());
            self.replicate(context, tally, batch, origin, is_recovered);
        }
    }

    // ---- Opening the window.

    /// Schedules the batch that starts a restored cluster. The window opens only after that batch is applied.
    /// `highest` is the highest revision or id in the backup, and `unix_ns` is the time of day.
    pub fn schedule_start_batch(&mut self, highest: u64, unix_ns: u64) {
        let entry = StartEntry::new(highest, unix_ns, self.common_feature_level());
        if let Some(leader) = self.member.paxos.leader_mut() {
            leader.start_batch = Some(Batch::start(entry));
        }
    }

    /// Schedules a start entry that raises the feature level of a new cluster, as far as its members are known to
    /// support that. Returns whether the window has to wait for that entry.
    pub fn schedule_first_level_raise(&mut self) -> bool {
        let level = self.common_feature_level();
        let is_due = self.member.log().history().feature_level() == FIRST_FEATURE_LEVEL;
        if is_due && let Some(leader) = self.member.paxos.leader_mut() {
            leader.start_batch = Some(Batch::start_of_new_cluster(level));
        }
        is_due
    }

    /// The highest feature level that no member is known to lack.
    fn common_feature_level(&self) -> u32 {
        let members = self.member.paxos.configuration().quorums().members();
        let is_supported = |level: &u32| self.member.member_below_feature_level(members, *level).is_none();
        (PREVIOUS_FEATURE_LEVEL..=NEWEST_FEATURE_LEVEL).rfind(is_supported).unwrap_or(PREVIOUS_FEATURE_LEVEL)
    }

    /// Whether the recovered range is committed. In a restored cluster, the start batch must be committed too.
    /// The window can then open for client requests, once those entries are applied.
    pub fn wants_to_open_window(&self) -> bool {
        self.member.paxos.may_finish_recovery()
            && self.member.paxos.leader().is_some_and(|leader| leader.start_batch.is_none())
    }

    /// Starts proposing client requests. The recovered range must be committed and applied; `log_time` is the log time
    /// at that point.
    pub fn open_window(&mut self, context: &mut StepContext, log_time: Time) {
        let commit_index = self.member.commit_index();
        let follows_change = self.member.log().history().epoch_after(commit_index).epoch > Epoch::ZERO;
        let epoch_start = self.member.paxos.epoch_start();
        let Some(leader) = self.member.paxos.finish_recovery() else { return };
        leader.clock = LogClock::new(log_time, context.now, &self.member.options);
        leader.clock.guard = ExpiryGuard::new(context.now, log_time, &self.execution_delay);
        leader.timestamp_base_index = commit_index;
        if follows_change {
            // Make sure that the epoch gets a first entry, because the operator and removed members wait for it.
            leader.raise_fill_until(Some(epoch_start));
        }
        let view = leader.view;
        context.emit_event(NodeEvent::WindowOpened { view, commit_index });
        self.advance_confirmation(context);
        self.on_heartbeat_timer(context);
    }

    /// Records that the batch at `index`, which has commands, was executed at `log_time`. The TTLs that the batch has
    /// set count from now.
    #[inline]
    pub(crate) fn record_ttl_start(&mut self, now: Time, index: Index, log_time: Time) {
        self.execution_delay.record_execution(now, index, log_time);
        if let Some(leader) = self.member.paxos.leader_mut() {
            leader.clock.guard.record_execution(now, index, log_time);
        }
    }

    /// The recipients of the results of the batch executed at `index`.
    pub fn take_waiters(&mut self, context: &mut StepContext, index: Index) -> vec_deque::Drain<'_, Waiter> {
        let batch = self.member.log().committed(index).expect("executed entries are committed");
        self.requests.take_waiters(context, &self.member.options, (index, batch), self.member.followed_leader)
    }
}

/// Whether the leader may make another proposal: its index is within the window and the epoch, and no handover is in
/// progress.
fn window_has_capacity(member: &Member, leader: &Leader) -> bool {
    member.paxos.may_propose() && leader.successor.is_none()
}
