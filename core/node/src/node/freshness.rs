//! Decides whether a node's local state is fresh enough to authorize reads.
//!
//! Stale reads, watches and backups need no leader, so they are authorized with the member's local copy of the
//! permissions. That copy may be outdated in two cases:
//! - A member with a new data directory replays the log from the start, where authentication is still off. So the
//!   member serves no data until it has caught up.
//! - A partitioned member misses password changes and revocations, so it trusts its copy of the permissions only for a
//!   bounded time. Operators (callers with the permission to monitor) are exempt from that bound, so that they can
//!   diagnose the member.

use super::Node;
use crate::{
    caller::{
        CallerRef, Principal,
        permissions::{Action, ClusterPermission},
    },
    service::Service,
    time::Nanos,
};

impl<S: Service> Node<S> {
    /// Whether this is a learner that has not caught up with the leader's commit index since it started.
    pub fn is_catching_up(&self) -> bool {
        !self.votes() && !self.replica.member.own_standing.has_been_current()
    }

    #[inline]
    pub(super) fn record_loss_of_leader(&mut self) {
        let is_cut_off = self.replica.member.leader().is_none() && self.machine.service().auth_status().is_enabled;
        self.leaderless_since = is_cut_off.then(|| self.leaderless_since.unwrap_or(self.now));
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
        self.leaderless_since.is_some_and(|since| self.now.since(since) > timeout)
            && caller.principal() != Principal::Member
            && service.authorize(caller, Action::Use(ClusterPermission::Monitor)).is_err()
    }
}
