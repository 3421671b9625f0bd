//! Decides whether a node's local state is fresh enough to authorize reads.
//!
//! Stale reads, watches and backups need no leader, so they are authorized with the member's local copy of the access
//! rights. That copy may be outdated in two cases:
//! - A member with a new disk replays the log from the start, where authentication is still off. So the member serves
//!   no data until it has caught up.
//! - A partitioned member misses password changes and revocations, so it trusts its copy of the rights only for a
//!   bounded time. Operators (callers with the right to monitor) are exempt from that bound, so that they can diagnose
//!   the member.

use super::Node;
use crate::{
    caller::{CallerRef, Principal},
    ids::Index,
    rights::{Action, Right},
    service::Service,
    time::Time,
};

#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Freshness {
    has_caught_up_as_learner: bool,
    /// When this node became leaderless. Tracked only while authentication is enabled.
    leaderless_since: Option<Time>,
}

impl<S: Service> Node<S> {
    /// Whether this is a learner that has not caught up with the leader's commit index since it started.
    pub fn is_catching_up(&self) -> bool {
        !self.votes() && !self.freshness.has_caught_up_as_learner
    }

    #[inline]
    pub(super) fn record_freshness(&mut self) {
        let has_leader = self.replica.leader().is_some();
        if has_leader && self.is_catching_up() && !self.replica.lacks_batches() {
            self.freshness.has_caught_up_as_learner = self.applied >= self.replica.known_commit_index().max(Index(1));
        }
        let is_cut_off = !has_leader && self.machine.service().auth_status().is_enabled;
        self.freshness.leaderless_since = is_cut_off.then(|| self.freshness.leaderless_since.unwrap_or(self.now));
    }

    /// Whether the state of this member is recent enough to decide what `caller` may see.
    pub fn knows_rights_of(&self, caller: CallerRef<'_>) -> bool {
        !self.replica.has_lost_state() && !self.has_outdated_rights(caller)
    }

    /// Whether `caller` must use another member, because this member may have missed a revocation of the caller's
    /// rights.
    #[inline]
    pub(super) fn has_outdated_rights(&self, caller: CallerRef<'_>) -> bool {
        let service = self.machine.service();
        if !service.auth_status().is_enabled {
            return self.is_catching_up();
        }
        let timeout = self.config.options.durations.local_rights;
        self.freshness.leaderless_since.is_some_and(|since| self.now.since(since) > timeout)
            && caller.principal() != Principal::Member
            && service.authorize(caller, Action::Use(Right::Monitor)).is_err()
    }
}
