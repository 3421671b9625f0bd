//! Undo: reverts keys to an earlier state by making new writes.
//!
//! A *plan* is a list of [`Step`]s in the order of their keys. A [`Planner`] derives a plan from the store's history,
//! and a [`Merge`] computes a plan by comparing the store with another store, such as an archive. An [`Applier`] writes
//! one page of a plan. A [`RevertPlanner`] uses a `Planner` or a `Merge` for the keys that match some patterns, and
//! decides the order of the writes.
//!
//! None of these types has a clock or a connection. Each has a method `request` that returns the next request. A
//! driver sends that request and passes the reply back. After a failure or an unknown outcome, the driver sends the
//! same request again. `ios`, the gateway and the simulator are such drivers, so they all run the same code.
//!
//! Each write has the condition that its key has not changed since the plan was made. The write itself changes the key,
//! so the condition fails for a repeated or delayed copy of the request.

mod applier;
mod merge;
mod order;
mod planner;
mod revert;
mod selection;
#[cfg(test)]
mod tests;

pub use crate::{
    reply::undo::{Action, Content, PlanPage, Step},
    request::undo::{PlanQuery, Scope},
};
pub use applier::{Applier, BATCH_BYTES_MAX};
pub use merge::{Merge, Side};
pub use order::{PlannedWrite, WriteOrder};
pub use planner::Planner;
pub use revert::{EarlierState, RevertOptions, RevertPlanner};
pub use selection::{BadEscape, Pattern, Selection};

use crate::{Pair, locks::lock_request_of};
use iosdb_core::{LeaseId, Revision};

/// A step includes at most this many bytes of the value that it replaces.
pub const REPLACED_BYTES_MAX: usize = 64;

/// The number of steps of each kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    pub restored: u64,
    pub deleted: u64,
    pub conflicts: u64,
    /// Keys that are left alone because they have a lease, had a lease that no longer exists, or belong to a lock.
    pub leased: u64,
    pub too_large: u64,
    /// See [`Action::Exists`]. These keys do not count as skipped, because the user has asked to keep them.
    pub existing: u64,
}

impl Counts {
    pub fn add(&mut self, action: Action) {
        *match action {
            Action::Restore => &mut self.restored,
            Action::Delete => &mut self.deleted,
            Action::Conflict => &mut self.conflicts,
            Action::Leased | Action::LeaseEnded | Action::Lock => &mut self.leased,
            Action::TooLarge => &mut self.too_large,
            Action::Exists => &mut self.existing,
        } += 1;
    }

    pub fn written(&self) -> u64 {
        self.restored + self.deleted
    }

    pub fn skipped_count(&self) -> u64 {
        self.conflicts + self.leased + self.too_large
    }
}

/// The facts about one key that decide its step.
pub(crate) struct Candidate<'a> {
    pub key: &'a [u8],
    /// The entry that the key should have after the undo, or `None` if the key should be absent.
    pub wanted: Option<Pair<'a>>,
    pub current: Option<Pair<'a>>,
    /// The revision of the key's last write. See [`Step::changed`].
    pub changed: Revision,
    /// Whether the key has a change that is newer than the changes to undo.
    pub has_newer_change: bool,
}

impl<'a> Candidate<'a> {
    /// The step for this key, or `None` if the key already has the wanted state.
    pub fn step(&self, with_leases: bool, is_alive: impl Fn(LeaseId) -> bool) -> Option<Step<'a>> {
        let content = |pair: Pair<'a>| Content { value: pair.value, lease: pair.metadata.lease };
        let wanted = self.wanted.map(content);
        let current = self.current.map(content);
        let lease_of =
            |content: Option<Content<'_>>| content.map(|content| content.lease).filter(|lease| *lease != LeaseId::NONE);
        let leases = || lease_of(wanted).into_iter().chain(lease_of(current));
        let action = if wanted == current {
            return None;
        } else if leases().any(|lease| lock_request_of(self.key, lease).is_some()) {
            Action::Lock
        } else if self.has_newer_change {
            Action::Conflict
        } else if lease_of(wanted).is_some_and(|lease| !is_alive(lease)) {
            Action::LeaseEnded
        } else if leases().next().is_some() && !with_leases {
            Action::Leased
        } else if wanted.is_some() {
            Action::Restore
        } else {
            Action::Delete
        };
        let replaced = current.map(|content| &content.value[..content.value.len().min(REPLACED_BYTES_MAX)]);
        Some(Step { key: self.key, action, wanted, replaced, changed: self.changed })
    }
}
