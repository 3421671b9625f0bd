//! Decides whether a node's local state is fresh enough to authorize reads, and measures its lag.
//!
//! Stale reads, watches and backups need no leader, so they are authorized with the member's local copy of the
//! permissions. That copy may be outdated in two cases:
//! - A member with a new data directory replays the log from the start, where authentication is still off. So the
//!   member serves no data until it has caught up.
//! - A partitioned member misses password changes and revocations, so it trusts its copy of the permissions only for a
//!   bounded time. Operators (callers with the permission to monitor) are exempt from that bound, so that they can
//!   diagnose the member.

use super::{Node, availability::ApplyProgress};
use crate::{
    caller::{
        CallerRef, Principal,
        permissions::{Action, ClusterPermission},
    },
    ids::Index,
    service::Service,
    time::{Nanos, Time},
};

#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Freshness {
    has_caught_up_as_learner: bool,
    /// When this node became leaderless. Tracked only while authentication is enabled.
    leaderless_since: Option<Time>,
    pub lag: Lag,
}

/// Measures lag in time, as a read would see it: from learning a commit index to executing it.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Lag {
    /// A commit index that is not executed yet, and when a read of it would time out.
    awaited: Option<(Index, Time)>,
    /// Since when every such read would have timed out.
    late_since: Option<Time>,
    /// Whether the last awaited index was executed more than [`VERY_LATE_TIMEOUTS`] too late.
    was_very_late: bool,
}

/// A member stops forwarding writes if it executes a commit index more than this many election timeouts too late. That
/// is a lag of 2 s by default. One index is observed at a time, so a write may wait twice as long, which is still below
/// the 5 s after which `etcdctl` gives up.
///
/// The unit is the configured election timeout, and not the member's current timeout. A congested link lengthens the
/// current timeout, but it does not make clients more patient.
const VERY_LATE_TIMEOUTS: u64 = 3;

impl Lag {
    #[inline]
    fn record(
        &mut self,
        now: Time,
        applied: Index,
        committed: Index,
        election_timeout: Nanos,
        timeout: impl Fn() -> Nanos,
    ) -> ApplyProgress {
        if applied >= committed {
            *self = Self::default();
            return ApplyProgress::InTime;
        }
        let is_very_late = |due: Time| now > due && now.since(due) > election_timeout.times(VERY_LATE_TIMEOUTS);
        let reached = self.awaited.take_if(|(index, _)| *index <= applied);
        if let Some((_, due)) = reached {
            self.late_since = (now > due).then(|| self.late_since.unwrap_or(due));
            self.was_very_late = is_very_late(due);
        }
        let (_, due) = *self.awaited.get_or_insert_with(|| (committed, now + timeout()));
        if self.was_very_late || is_very_late(due) {
            ApplyProgress::VeryLate
        } else if self.behind_for(now) > Nanos::ZERO {
            ApplyProgress::Late
        } else if reached.is_some() {
            ApplyProgress::InTime
        } else {
            ApplyProgress::Pending
        }
    }

    pub fn behind_for(&self, now: Time) -> Nanos {
        self.late_since.or(self.awaited.map(|(_, due)| due)).map_or(Nanos::ZERO, |since| now.since(since))
    }
}

impl<S: Service> Node<S> {
    /// Whether this is a learner that has not caught up with the leader's commit index since it started.
    pub fn is_catching_up(&self) -> bool {
        !self.votes() && !self.freshness.has_caught_up_as_learner
    }

    #[inline]
    pub(super) fn record_freshness(&mut self) -> ApplyProgress {
        let commit_index = self.replica.member.paxos().known_commit_index();
        let election_timeout = self.config.options.election_timeout;
        let timeout = || self.replica.member.timeout();
        let progress = self.freshness.lag.record(self.now, self.applied, commit_index, election_timeout, timeout);
        let has_leader = self.replica.member.leader().is_some();
        if has_leader && self.is_catching_up() && !self.replica.member.lacks_batches() {
            self.freshness.has_caught_up_as_learner =
                self.applied >= self.replica.member.paxos().known_commit_index().max(Index(1));
        }
        let is_cut_off = !has_leader && self.machine.service().auth_status().is_enabled;
        self.freshness.leaderless_since = is_cut_off.then(|| self.freshness.leaderless_since.unwrap_or(self.now));
        progress
    }

    /// How long ago the last applied batch was proposed, by this member's own wall clock, which may be wrong.
    pub fn state_age(&self) -> Nanos {
        self.machine.age_at(crate::UnixTime::from_nanos(self.clocks.unix_ns))
    }

    /// Whether the state of this member is recent enough to decide what `caller` may see.
    pub fn has_current_permissions_of(&self, caller: CallerRef<'_>) -> bool {
        !self.replica.member.paxos().has_lost_state() && !self.has_outdated_permissions(caller)
    }

    /// Whether `caller` must use another member, because this member may have missed a revocation of the caller's
    /// permissions.
    #[inline]
    pub(super) fn has_outdated_permissions(&self, caller: CallerRef<'_>) -> bool {
        let service = self.machine.service();
        if !service.auth_status().is_enabled {
            return self.is_catching_up();
        }
        let timeout = self.config.options.durations.local_rights;
        self.freshness.leaderless_since.is_some_and(|since| self.now.since(since) > timeout)
            && caller.principal() != Principal::Member
            && service.authorize(caller, Action::Use(ClusterPermission::Monitor)).is_err()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_that_keeps_executing_is_behind_while_its_lag_exceeds_the_timeout() {
        let mut lag = Lag::default();
        // One entry is committed in each unit of time.
        for (times, delay, expected) in [(100..200, 9, 0), (200..300, 12, 91), (300..400, 9, 0)] {
            for now in times.clone() {
                lag.record(Time(now), Index(now - delay), Index(now), Nanos(10), || Nanos(10));
            }
            assert_eq!(lag.behind_for(Time(times.end)), Nanos(expected));
        }
    }

    #[test]
    fn member_is_very_late_only_while_its_lag_exceeds_four_timeouts() {
        let mut lag = Lag::default();
        let periods =
            [(1000, 39, ApplyProgress::Late), (2000, 45, ApplyProgress::VeryLate), (3000, 20, ApplyProgress::Late)];
        for (start, delay, expected) in periods {
            for now in start..start + 1000 {
                let progress = lag.record(Time(now), Index(now - delay), Index(now), Nanos(10), || Nanos(10));
                if now > start + 100 {
                    assert_eq!(progress, expected, "at time {now}");
                }
            }
        }
    }

    #[test]
    fn lengthened_timeout_counts_only_once_before_a_member_is_very_late() {
        let mut lag = Lag::default();
        let steps = [
            (0, ApplyProgress::Pending),
            (51, ApplyProgress::Late),
            (80, ApplyProgress::Late),
            (81, ApplyProgress::VeryLate),
        ];
        for (now, expected) in steps {
            assert_eq!(lag.record(Time(now), Index(1), Index(2), Nanos(10), || Nanos(50)), expected, "at time {now}");
        }
    }
}
