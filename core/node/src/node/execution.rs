//! Executes committed batches in log order, within the budget of a loop iteration, and replies to their clients.

use super::{Node, backup::Origin, replay::execute_batch, requests::reply};
use crate::{
    batch::Batch,
    ids::Index,
    interface::Output,
    journal::StateHash,
    limits::Limit,
    replica::step_context::StepContext,
    service::{Service, work::Work},
};
use alloc::vec::Vec;

/// Up to this many commands are executed immediately, even if urgent output is waiting, because that takes less time
/// than another iteration of the driver's loop. A batch without commands counts as one command.
const INLINE_APPLY_MAX: usize = 8;
/// A batch that waits for execution counts as at least this many bytes, so that their number is bounded too.
const WAITING_BATCH_BYTES_MIN: usize = 4 << 10;
/// After the work of this many steps, execution pauses even if it has a backlog.
pub(super) const LONG_ITERATION_STEPS: Work = 8;

impl<S: Service> Node<S> {
    /// Whether committed batches wait for execution. False if the state was lost.
    pub(super) fn wants_to_execute(&self) -> bool {
        self.applied < self.replica.member.log().commit_index() && !self.replica.member.paxos().has_lost_state()
    }

    /// Whether committed batches have to wait, for a snapshot or for the search for a successor.
    #[inline]
    pub(super) fn is_execution_held(&self) -> bool {
        self.is_waiting_for_snapshot_memory() || self.is_searching()
    }

    /// Whether more than [`INLINE_APPLY_MAX`] committed commands wait for execution.
    pub(super) fn has_large_apply_backlog(&self) -> bool {
        let log = self.replica.member.log();
        let waiting = (self.applied.0 + 1..=log.commit_index().0).map_while(|index| log.committed(Index(index)));
        let mut remaining = INLINE_APPLY_MAX;
        self.wants_to_execute()
            && waiting.map(|batch| batch.len().max(1)).any(|commands| {
                let fits = commands <= remaining;
                remaining = remaining.saturating_sub(commands);
                !fits
            })
    }

    /// Whether the committed batches wait for the next [`Wake`](crate::Input::Wake), because this loop iteration has
    /// used up its work budget. The budget is larger while too many batches pile up, because unexecuted batches cannot
    /// be evicted.
    pub(super) fn pauses_execution(&self) -> bool {
        self.batch_work >= self.config.options.limits.work_per_step as Work
            && self.participates()
            && (self.is_iteration_long() || !self.has_execution_backlog())
    }

    pub(super) fn is_iteration_long(&self) -> bool {
        self.batch_work >= LONG_ITERATION_STEPS * self.config.options.limits.work_per_step as Work
    }

    /// Whether the committed batches that wait for execution exceed the memory limit of the log.
    pub(super) fn has_execution_backlog(&self) -> bool {
        let log = self.replica.member.log();
        let mut waiting = (self.applied.0 + 1..=log.commit_index().0).map_while(|index| log.committed(Index(index)));
        let fit =
            |remaining: usize, batch: &Batch| remaining.checked_sub(batch.bytes().len().max(WAITING_BATCH_BYTES_MIN));
        waiting.try_fold(self.config.options.limits.log_memory_bytes, fit).is_none()
    }

    /// Executes what is committed, and lets a new leader accept requests once it has applied the entries
    /// that it recovered in phase 1.
    pub(super) fn execute_and_open_window(&mut self, out: &mut Vec<Output>) {
        loop {
            self.execute(out);
            self.replica.are_proposals_blocked = self.is_waiting_for_snapshot_memory() && self.has_execution_backlog();
            self.replica.set_version(self.machine.service().version());
            self.replica.set_state_bytes(self.machine.service().size());
            if !self.replica.wants_to_open_window() || self.wants_to_execute() {
                break;
            }
            if let Origin::Waiting { highest } = self.origin() {
                if let Some(unix_ns) = self.time_for_revision() {
                    self.replica.schedule_start_batch(highest, unix_ns);
                }
                return;
            }
            if self.replica.needs_skip() {
                if let Some(unix_ns) = self.time_for_revision() {
                    self.replica.schedule_skip(self.machine.highest_number(), unix_ns);
                }
                return;
            }
            // Every cluster whose members have a capacity logs the capacities before its first request.
            let is_new_cluster = self.origin() == Origin::Empty && self.machine.capacities().is_empty();
            if is_new_cluster
                && self.config.options.upgraded_capacity.is_some()
                && self.replica.schedule_first_level_raise()
            {
                return;
            }
            let log_time = self.machine.log_time();
            self.replica.adopt_capacities(self.machine.capacities().clone());
            self.with_context(out, |replica, context| replica.open_window(context, log_time));
        }
    }

    /// Executes committed batches in order, and sends the results to clients of this node.
    pub(super) fn execute(&mut self, out: &mut Vec<Output>) {
        if self.replica.member.paxos().has_lost_state() {
            return;
        }
        while self.applied < self.replica.member.log().commit_index() {
            if self.pauses_execution() {
                return Output::emit_limit_reached(out, Limit::WorkPerStep);
            }
            if self.is_execution_held() {
                return;
            }
            let index = self.applied.next();
            if !self.check_before_execution(index) {
                return;
            }
            self.digest_before_execution(index);
            let work_before = self.machine.service().work();
            let revision_before = self.machine.revision();
            let batch = self.replica.member.log().committed(index).expect("everything up to the commit index is here");
            let state_hash =
                execute_batch((&mut self.machine, &mut self.history), index, batch, out, &mut self.replies);
            let has_commands = !batch.is_empty();
            if has_commands {
                self.replica.record_ttl_start(self.now, index, self.machine.log_time());
            }
            if has_commands || self.machine.revision() != revision_before {
                self.replica.last_write = (index, self.now);
                if self.config.options.check_replay && !self.machine.is_corrupt() {
                    self.journal.set_state_hash(StateHash { index, hash: state_hash });
                }
            }
            self.applied = index;
            self.memory_checks.state_hash = state_hash;
            self.batch_work += self.watches.observe_changes(self.machine.service());
            self.batch_work += self.machine.service().work() - work_before;
            self.replica.peer_evidence.record_state_hash(index, state_hash);
            let Self { now, rng, journal, replica, replies, latencies, .. } = self;
            let context = &mut StepContext { now: *now, rng, journal, out };
            for (position, waiter) in replica.forwards.take_forwarded_waiters(context, &replica.member, index) {
                reply(context, latencies, waiter, replies[position].clone());
            }
            replica.forwards.keep_early_results(&replica.member, index, replies);
            let waiters = replica.take_waiters(context, index);
            assert!(waiters.len() == 0 || waiters.len() == replies.len(), "one reply per command");
            for (waiter, result) in waiters.zip(replies.drain(..)) {
                reply(context, latencies, waiter, result);
            }
            replies.clear();
            if self.config.options.snapshot_growth > 0 {
                self.check_history_size();
            }
            self.begin_snapshot_if_due(out);
        }
    }
}
