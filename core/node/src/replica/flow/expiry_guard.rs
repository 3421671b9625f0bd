//! Keeps log time from reaching an expiry too early.
//!
//! A refresh sets the expiry of a lease to the timestamp of its batch plus the TTL. However, the leader chooses that
//! timestamp when it proposes the batch, and the client gets its response only after the commit. Without a correction,
//! a slow commit would use up the TTL before the client can send its next refresh. The same applies to grants, sessions
//! and everything else that expires by log time. So the leader limits its timestamps by these rules:
//!
//! 1. While a batch is not executed, log time stays below the earliest expiry that the batch can set.
//! 2. After the batch is executed, log time reaches such an expiry no sooner than if it had stood still between the
//!    proposal and the execution. This rule applies only if something in the state expires. So log time loses nothing
//!    while all leases are refreshed in time.
//! 3. While a refresh waits in the queue, log time stays below the expiry that the refresh will postpone.
//!
//! Together, rules 1 and 2 give a lease its full TTL from the execution of its grant or refresh at the leader. It is
//! enough to apply them to the shortest TTL of a batch, because log time never runs faster than the leader's clock.
//!
//! # Why it is safe
//! The rules only lower timestamps, and the [`LogClock`](super::log_clock::LogClock) never makes up for the time that
//! it has lost. Log time may always lag behind real time. The execution of batches does not change, so members without
//! these rules compute the same state.
//!
//! # Why leases still expire
//! A batch that is proposed while log time waits before an expiry can set only later expiries, so it does not prolong
//! the wait. Log time therefore loses about one commit latency in each period of the shortest TTL, however many leases
//! are refreshed or expire. A refresh that fails at execution delays an expiry only once: see [`Deferral`].
//!
//! # Changes of the leader
//! Followers record how late they execute batches ([`ExecutionDelay`]), and a new leader applies rule 2 to that record.
//! A follower executes a batch only after it is committed, so its record errs on the safe side. The record omits the
//! batches that a member fetched, or that it had before a restart, because their delay says nothing about the commit.
//! For those, a new leader counts the TTL from the proposal, and the duration of the election is added as always.

use crate::{
    batch::Command,
    ids::Index,
    service::Lifetimes,
    time::{Nanos, Time},
};
use alloc::{collections::VecDeque, vec::Vec};

/// The maximum number of entries that are kept for rule 2. Further entries are merged, which can only delay an expiry.
const EXECUTED_MAX: usize = 32;
/// A new leader delays expiries by at most this long. Its record may be too high, for example after a pause.
const INHERITED_DELAY_MAX: Nanos = Nanos::secs(10);
/// The clock rates of two members may differ by one part in this many. A recorded delay decays at the same rate,
/// because otherwise the drift would accumulate in it.
const DRIFT_DIVISOR: u64 = 1000;

/// The log time of a batch, and the local time at which the batch was executed.
#[derive(Clone, Copy, Debug)]
struct Execution {
    log_time: Time,
    executed_at: Time,
}

impl Execution {
    /// The log time at `now`, if log time had only started to run at this execution.
    fn log_time_at(&self, now: Time) -> Time {
        self.log_time + now.since(self.executed_at)
    }

    /// The inverse of [`Execution::log_time_at`].
    fn local_time_at(&self, log_time: Time) -> Time {
        self.executed_at + log_time.since(self.log_time)
    }
}

/// The batch that this member has executed with the longest delay after its timestamp.
#[derive(Clone, Debug)]
pub(crate) struct ExecutionDelay {
    slowest: Option<Execution>,
    /// The batches up to this index may have reached this member long after their commit.
    ignored_through: Index,
}

impl ExecutionDelay {
    /// `last_stored` is the end of the log with which the member starts.
    pub(crate) fn new(last_stored: Index) -> Self {
        Self { slowest: None, ignored_through: last_stored }
    }

    /// Records that the batch at `index` was fetched, so that its delay is not recorded.
    pub(crate) fn record_fetched(&mut self, index: Index) {
        self.ignored_through = self.ignored_through.max(index);
    }

    /// Records the execution of a batch with commands.
    #[inline]
    pub(super) fn record_execution(&mut self, now: Time, index: Index, log_time: Time) {
        let is_slowest = self.slowest.is_none_or(|slowest| {
            let drift = Nanos(now.since(slowest.executed_at).0 / DRIFT_DIVISOR);
            log_time <= slowest.log_time_at(now) + drift
        });
        if is_slowest && index > self.ignored_through {
            self.slowest = Some(Execution { log_time, executed_at: now });
        }
    }
}

/// A batch with commands that this leader has proposed and not executed.
#[derive(Clone, Copy, Debug)]
struct ProposedExpiry {
    index: Index,
    ttl: Nanos,
    /// The earliest expiry that the batch can set.
    expiry: Time,
}

/// Executed batches that may have set expiries from `expiry` on, and the most delayed of their executions.
#[derive(Clone, Copy, Debug)]
struct ExecutedExpiry {
    expiry: Time,
    execution: Execution,
}

/// The last expiry that rule 3 has delayed. Refreshes that arrive after `since` cannot delay it further. Otherwise a
/// client could stop log time with refreshes that fail at execution, for example because it lacks the permission.
#[derive(Clone, Copy, Debug, Default)]
struct Deferral {
    expiry: Time,
    since: Time,
}

/// A leader's limits on log time.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExpiryGuard {
    /// The batches that rule 1 applies to, in the order of their indexes. There are at most as many as there are
    /// batches in progress.
    proposed: VecDeque<ProposedExpiry>,
    /// The entries for rule 2. Both their expiries and their delays increase, because an entry that would break this
    /// order is implied by another one.
    executed: Vec<ExecutedExpiry>,
    deferral: Deferral,
}

impl ExpiryGuard {
    /// The guard of a leader that takes over at `log_time`.
    pub(super) fn new(now: Time, log_time: Time, delay: &ExecutionDelay) -> Self {
        let mut guard = Self::default();
        if let Some(slowest) = delay.slowest {
            let log_time = slowest.log_time_at(now).max(log_time - INHERITED_DELAY_MAX);
            guard
                .executed
                .push(ExecutedExpiry { expiry: Time::ZERO, execution: Execution { log_time, executed_at: now } });
        }
        guard
    }

    /// The shortest TTL of the batches that are not executed yet.
    pub(super) fn shortest_proposed_ttl(&self) -> Option<Nanos> {
        self.proposed.iter().map(|proposed| proposed.ttl).min()
    }

    /// Records a proposal whose commands start or renew nothing shorter than `ttl`.
    pub(super) fn record_proposal(&mut self, index: Index, log_time: Time, ttl: Nanos) {
        self.proposed.push_back(ProposedExpiry { index, ttl, expiry: log_time + ttl });
    }

    /// Records that all batches up to `index` are executed, which has resulted in `log_time`.
    pub(super) fn record_execution(&mut self, now: Time, index: Index, log_time: Time) {
        while let Some(ProposedExpiry { expiry, .. }) = self.proposed.pop_front_if(|proposed| proposed.index <= index) {
            self.insert(now, ExecutedExpiry { expiry, execution: Execution { log_time, executed_at: now } });
        }
    }

    fn insert(&mut self, now: Time, new: ExecutedExpiry) {
        let implies = |entry: &ExecutedExpiry, other: &ExecutedExpiry| {
            entry.expiry <= other.expiry && entry.execution.log_time_at(now) <= other.execution.log_time_at(now)
        };
        if self.executed.iter().any(|old| implies(old, &new)) {
            return;
        }
        self.executed.retain(|old| !implies(&new, old));
        let position = self.executed.partition_point(|old| old.expiry < new.expiry);
        self.executed.insert(position, new);
        if self.executed.len() > EXECUTED_MAX {
            self.executed[EXECUTED_MAX - 1].execution = self.executed[EXECUTED_MAX].execution;
            self.executed.truncate(EXECUTED_MAX);
        }
    }

    /// The highest timestamp that rules 1 and 2 allow now. Nothing in the executed state expires before `next_expiry`.
    pub(super) fn timestamp_limit(&self, now: Time, next_expiry: Time) -> Time {
        let proposed = self.proposed.iter().map(|proposed| just_before(proposed.expiry));
        let executed = self
            .executed
            .iter()
            .map(|executed| just_before(executed.expiry.max(next_expiry)).max(executed.execution.log_time_at(now)));
        proposed.chain(executed).min().unwrap_or(Time::NEVER)
    }

    /// The local time at which [`ExpiryGuard::timestamp_limit`] reaches `target`; `None` if a batch must be executed
    /// first.
    pub(super) fn allows_at(&self, target: Time, next_expiry: Time) -> Option<Time> {
        if self.proposed.iter().any(|proposed| proposed.expiry <= target) {
            return None;
        }
        let binding = self.executed.iter().filter(|executed| executed.expiry.max(next_expiry) <= target);
        Some(binding.map(|executed| executed.execution.local_time_at(target)).max().unwrap_or(Time::ZERO))
    }

    /// Applies rule 3 to the timestamp `wanted`, and returns the timestamp to use. `queued` yields the urgent commands
    /// with their times of arrival.
    pub(super) fn defer_for_queued<'q>(
        &mut self,
        now: Time,
        last_timestamp: Time,
        wanted: Time,
        queued: impl Iterator<Item = (Time, &'q Command)>,
        lifetimes: &dyn Lifetimes,
    ) -> Time {
        let renewed_expiries = queued.filter_map(|(arrived, command)| {
            let is_late = arrived > self.deferral.since;
            let after = if is_late { last_timestamp.max(self.deferral.expiry) } else { last_timestamp };
            lifetimes.renewed_expiry(command, after)
        });
        let Some(expiry) = renewed_expiries.min().filter(|expiry| *expiry <= wanted) else { return wanted };
        if expiry > self.deferral.expiry {
            self.deferral = Deferral { expiry, since: now };
        }
        just_before(expiry)
    }

    /// Drops the entries that no longer matter because log time has reached `timestamp`.
    pub(super) fn prune_up_to(&mut self, timestamp: Time) {
        let reached = self.executed.partition_point(|executed| just_before(executed.expiry) <= timestamp);
        // Among these, the last one has the longest delay.
        self.executed.drain(..reached.saturating_sub(1));
    }
}

fn just_before(time: Time) -> Time {
    time - Nanos(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::Batch;

    fn at(seconds: u64) -> Time {
        Time::ZERO + Nanos::secs(seconds)
    }

    #[test]
    fn ttl_counts_from_the_execution() {
        let mut guard = ExpiryGuard::default();
        guard.record_proposal(Index(1), at(10), Nanos::secs(5));
        assert_eq!(guard.timestamp_limit(at(900), Time::NEVER), just_before(at(15)));
        assert_eq!(guard.allows_at(at(15), Time::NEVER), None);
        guard.record_execution(at(900), Index(1), at(10));
        assert_eq!(guard.timestamp_limit(at(904), at(15)), just_before(at(15)));
        assert_eq!(guard.allows_at(at(15), at(15)), Some(at(905)));
        assert_eq!(guard.timestamp_limit(at(905), at(15)), at(15));
        // The lease was refreshed meanwhile.
        assert_eq!(guard.timestamp_limit(at(904), at(19)), just_before(at(19)));
    }

    #[test]
    fn batches_that_are_proposed_during_a_wait_do_not_prolong_it() {
        let mut guard = ExpiryGuard::default();
        guard.record_proposal(Index(1), at(0), Nanos::secs(5));
        guard.record_execution(at(900), Index(1), at(0));
        let timestamp = just_before(at(5));
        // Growing TTLs keep each entry from being implied by another one.
        for number in 2..100 {
            guard.prune_up_to(timestamp);
            guard.record_proposal(Index(number), timestamp, Nanos::secs(number));
            guard.record_execution(at(906) + Nanos::millis(number), Index(number), timestamp);
        }
        assert_eq!(guard.executed.len(), EXECUTED_MAX);
        assert_eq!(guard.allows_at(at(5), at(5)), Some(at(905)));
        assert_eq!(guard.allows_at(timestamp + Nanos::secs(99), at(5)), Some(at(906 + 99) + Nanos::millis(99)));
    }

    /// Every command is a refresh of a lease that expires at 5 s.
    struct OneLease;

    impl Lifetimes for OneLease {
        fn shortest_ttl(&self, _batch: &Batch, _assumed: Nanos) -> Option<Nanos> {
            Some(Nanos::secs(5))
        }

        fn renewed_expiry(&self, _command: &Command, after: Time) -> Option<Time> {
            Some(at(5)).filter(|expiry| *expiry > after)
        }
    }

    #[test]
    fn refreshes_that_have_no_effect_delay_an_expiry_only_once() {
        let mut guard = ExpiryGuard::default();
        let mut timestamp = |now, arrived| {
            let queued = [(at(arrived), &Command::Register)].into_iter();
            guard.defer_for_queued(at(now), at(4), at(now), queued, &OneLease)
        };
        assert_eq!(timestamp(6, 4), just_before(at(5)));
        assert_eq!(timestamp(7, 6), just_before(at(5)));
        assert_eq!(timestamp(8, 7), at(8));
    }

    #[test]
    fn new_leader_inherits_a_bounded_delay_that_fades() {
        let wait_after = |executions: &[(u64, u64, u64)]| {
            let mut delay = ExecutionDelay::new(Index(1));
            for &(index, log_time, now) in executions {
                delay.record_execution(at(now), Index(index), at(log_time));
            }
            let (_, log_time, now) = executions[executions.len() - 1];
            let guard = ExpiryGuard::new(at(now), at(log_time), &delay);
            guard.allows_at(at(log_time + 1), at(log_time + 1)).map(|allowed| allowed.since(at(now + 1)))
        };
        assert_eq!(wait_after(&[(2, 0, 3), (3, 4, 4)]), Some(Nanos::secs(3)));
        assert_eq!(wait_after(&[(1, 0, 3), (3, 4, 4)]), Some(Nanos::ZERO));
        assert_eq!(wait_after(&[(2, 0, 60), (3, 61, 61)]), Some(INHERITED_DELAY_MAX));
        assert_eq!(wait_after(&[(2, 0, 3), (3, 3003, 3003)]), Some(Nanos::ZERO));
    }
}
