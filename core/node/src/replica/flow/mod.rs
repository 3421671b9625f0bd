//! The flow of commands: which are admitted, how they reach the leader, and when they become a batch.
//!
//! [`RequestQueue`](request_queue::RequestQueue) owns the commands at the leader, and
//! [`Forwards`](forwarding::Forwards) owns the commands of a follower's clients. The handlers pass each batch to
//! [`super::replication`] when [`crate::paxos`] allows another proposal.

pub mod admission;
mod batch_delay;
pub(crate) mod control;
pub(super) mod expiry_guard;
pub(super) mod forwarding;
pub mod log_clock;
pub mod request_queue;
pub mod waiter;

use super::{Replica, leader::Leader, member::Member, step_context::StepContext};
use crate::{
    batch::{Batch, BatchBuilder, LARGE_PAYLOAD_BYTES, StartEntry},
    configuration::feature_level::{FIRST_FEATURE_LEVEL, NEWEST_FEATURE_LEVEL, PREVIOUS_FEATURE_LEVEL},
    ids::{ConnectionId, Epoch, Index},
    interface::NodeEvent,
    message::Rejection,
    service::Lifetimes,
    time::{
        Expiries, Time,
        unix_time::{ClusterTime, UnixTime},
    },
};
use admission::{ExecutionTime, Request, reject};
use alloc::collections::vec_deque;
use control::{ControlEntry, Purpose};
use expiry_guard::ExpiryGuard;
use log_clock::LogClock;
use request_queue::{BatchInputs, HasExecuted};
use waiter::Waiter;

/// The kind of the next proposal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum NextProposal {
    /// The first [control entry](control).
    Control,
    /// A batch of client commands from the front of the queue.
    Queued,
    /// An empty batch. It advances log time, fills an index needed to repair an incomplete log, or fills one of the
    /// last indexes of an epoch.
    Tick,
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
            let has_stepped = match leader.wall_clock_time.replace(now) {
                Some(before) => before.offset.abs_diff(now.offset) > UnixTime::TOLERANCE.0.into(),
                None => now.is_disputed || recorded.since(now.time) > UnixTime::TOLERANCE,
            };
            if has_stepped {
                leader.control.set(Purpose::ClockStep, Some(ControlEntry::Any));
            }
        }
    }

    /// Queues, replaces or removes a control entry, if this member leads.
    pub(crate) fn set_control_entry(&mut self, purpose: Purpose, entry: Option<ControlEntry>) {
        if let Some(leader) = self.member.paxos.leader_mut() {
            leader.control.set(purpose, entry);
        }
    }

    /// The next proposal, and when it is ready, which is not before `now`. `None` if it waits for something other than
    /// a timer. While the window is full, for example, it waits for an acceptance.
    #[inline]
    fn next_proposal(&self, now: Time, expiries: &Expiries) -> Option<(Time, NextProposal)> {
        let leader = self.member.paxos.leader().filter(|leader| window_has_capacity(&self.member, leader))?;
        if !self.member.paxos.has_recovered() {
            return leader.control.contains(Purpose::Start).then_some((now, NextProposal::Control));
        }
        if self.are_proposals_blocked {
            return None;
        }
        let needs_batch =
            leader.control.wants_any_batch(leader.next_index()) || self.member.paxos.epoch_boundary().is_some();
        let tick_at = if needs_batch { Some(now) } else { self.next_tick_at(leader, expiries) };
        let (ready_at, content) = match leader.control.first_ready_at() {
            Some(ready_at) => (Some(ready_at), NextProposal::Control),
            None => {
                // Commands do not wait for the leader's sync if a tick is due. They would then have to wait for the
                // tick's sync too.
                let waits_for_sync = tick_at.is_none_or(|tick_at| tick_at > now)
                    && self.replication.proposals().waits_for_own_sync(self.member.id);
                (self.requests.ready_at(&self.member.options, now, waits_for_sync), NextProposal::Queued)
            }
        };
        let content = ready_at.map(|time| (time.max(now), content));
        let tick = tick_at.map(|time| (time.max(now), NextProposal::Tick));
        content.into_iter().chain(tick).min()
    }

    #[inline]
    pub(super) fn next_proposal_at(&self, now: Time, expiries: &Expiries) -> Option<Time> {
        self.next_proposal(now, expiries).map(|(ready_at, _)| ready_at)
    }

    /// When log time needs a tick. None is needed while an urgent command is queued, because that command may hold log
    /// time back, and its own batch replaces the tick.
    #[inline]
    fn next_tick_at(&self, leader: &Leader, expiries: &Expiries) -> Option<Time> {
        leader.clock.next_tick_at(expiries).filter(|_| self.requests.backlog.urgent_since().is_none())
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
        while let Some((ready_at, next)) = self.next_proposal(context.now, expiries)
            && ready_at <= context.now
        {
            let has_lagging_learner = self.member.has_lagging_learner(context.now);
            let Some(mut slot) = self.member.paxos.next_slot() else { return };
            let index = slot.index();
            let is_recovered = slot.recovered().is_some();
            let leader = slot.leader_mut();
            let queued = self.requests.backlog.urgent_commands();
            leader.clock.wait_before_expiry(context.now, expiries, queued, lifetimes);
            let (batch, origin) = match next {
                NextProposal::Control => (leader.take_control_batch(index, context.now), None),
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
        self.set_control_entry(Purpose::Start, Some(ControlEntry::Batch(Batch::start(entry))));
    }

    /// Schedules a start entry that raises the feature level of a new cluster, as far as its members are known to
    /// support that. Returns whether the window has to wait for that entry.
    pub fn schedule_first_level_raise(&mut self) -> bool {
        let level = self.common_feature_level();
        let is_due = self.member.log().history().feature_level() == FIRST_FEATURE_LEVEL;
        if is_due {
            self.set_control_entry(Purpose::Start, Some(ControlEntry::Batch(Batch::start_of_new_cluster(level))));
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
            && self.member.paxos.leader().is_some_and(|leader| !leader.control.contains(Purpose::Start))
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
            leader.control.fill_until(epoch_start);
        }
        let view = leader.view;
        context.emit_event(NodeEvent::WindowOpened { view, commit_index });
        self.advance_confirmation(context);
        // No message so far has had the commit index, so this heartbeat must not be postponed.
        self.replication.broadcast_at = None;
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
