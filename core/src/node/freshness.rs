//! Whether a node's own state is recent enough to decide who may read it.
//!
//! Stale reads, watches and backups need no leader, so they are checked against rights that may be old:
//! - A new disk replays the log from its start, where authentication is off. It serves no data until it has caught up.
//! - A member that is cut off does not learn of new passwords and withdrawn rights. It honours the old ones for a
//!   bounded time, except for those who operate the cluster and must be able to diagnose it.

use super::Node;
use crate::{
    caller::{CallerRef, Principal},
    ids::Index,
    rights::{Action, Right},
    service::Service,
    time::{Span, Time},
};

/// For how long after its last leader, or after its start, a member honours the rights that it knows.
const OLD_RIGHTS_TIMEOUT: Span = Span::secs(60);

#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Freshness {
    has_caught_up_as_learner: bool,
    /// Since when this node has had no leader, while authentication is on.
    leaderless_since: Option<Time>,
}

impl<S: Service> Node<S> {
    /// Whether this is a learner that has not yet executed all that its leader has committed, since its start.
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

    /// Whether `caller` must be sent to another member, because it may have lost a right that this one knows.
    #[inline]
    pub(super) fn has_outdated_rights(&self, caller: CallerRef<'_>) -> bool {
        let service = self.machine.service();
        if !service.auth_status().is_enabled {
            return self.is_catching_up();
        }
        self.freshness.leaderless_since.is_some_and(|since| self.now.since(since) > OLD_RIGHTS_TIMEOUT)
            && caller.principal() != Principal::Member
            && service.authorize(caller, Action::Use(Right::Monitor)).is_err()
    }
}
