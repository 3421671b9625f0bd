//! Publishes the current leader to other threads. Only the latest value is kept, so a slow reader costs the member
//! nothing.

use iosdb_core::NodeId;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

#[derive(Debug, Default)]
struct Shared {
    latest: Mutex<LeaderState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct LeaderState {
    leader: Option<NodeId>,
    changes: u64,
    has_ended: bool,
}

impl Shared {
    fn latest(&self) -> MutexGuard<'_, LeaderState> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An iterator over the leader that a member knows, which is `None` while it knows none. It first yields the current
/// value, and then blocks until that changes. A slow reader skips to the latest change. The iteration ends when the
/// member has stopped.
///
/// Do not use this for mutual exclusion: a leader that is cut off from the cluster learns only later that it has a
/// successor.
#[derive(Clone, Debug)]
pub struct Leaders {
    shared: Arc<Shared>,
    seen_changes: Option<u64>,
}

impl Iterator for Leaders {
    type Item = Option<NodeId>;

    fn next(&mut self) -> Option<Option<NodeId>> {
        let is_unchanged = |latest: &mut LeaderState| self.seen_changes == Some(latest.changes) && !latest.has_ended;
        let latest = self.shared.changed.wait_while(self.shared.latest(), is_unchanged);
        let latest = latest.unwrap_or_else(PoisonError::into_inner);
        (self.seen_changes.replace(latest.changes) != Some(latest.changes)).then_some(latest.leader)
    }
}

/// The event loop's side of [`Leaders`]. It takes the lock only when the leader changes.
#[derive(Default)]
pub(crate) struct LeaderPublisher {
    shared: Arc<Shared>,
    leader: Option<NodeId>,
}

impl LeaderPublisher {
    pub(crate) fn subscribe(&self) -> Leaders {
        Leaders { shared: self.shared.clone(), seen_changes: None }
    }

    #[inline]
    pub(crate) fn observe(&mut self, leader: Option<NodeId>) {
        if std::mem::replace(&mut self.leader, leader) != leader {
            let mut latest = self.shared.latest();
            latest.leader = leader;
            latest.changes += 1;
            self.shared.changed.notify_all();
        }
    }
}

impl Drop for LeaderPublisher {
    fn drop(&mut self) {
        self.observe(None);
        self.shared.latest().has_ended = true;
        self.shared.changed.notify_all();
    }
}
