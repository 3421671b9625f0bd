//! Tracks members that have lost data, and checks that they do not act as if they had it. The lost data is either log
//! records that recovery could not identify, or the state in a snapshot.
//!
//! A member with an *incomplete log* does not know everything that it has accepted. It must not report or use the last
//! index of its log, because it may have accepted higher ones. It must also report the loss in every promise. These
//! rules apply until all indexes that the member may have accepted before its restart are committed.

use super::{Ghost, PropertyViolation, messages::VIEW_MAX};
use crate::oracle::Oracle;
use iosdb_core::{Index, NodeId};
use std::collections::BTreeMap;

/// The members that have lost data.
#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The members with an incomplete log. The value is the last index that the member durably accepted before its
    /// latest start.
    incomplete: BTreeMap<NodeId, Index>,
    /// For each member, the highest index that may be lost, as found at its latest start. Its entries above that index
    /// are checked at that start.
    pub(super) lost_through: BTreeMap<NodeId, Index>,
    /// Members whose snapshot was unreadable, and the last index that the snapshot covered.
    lost_snapshots: BTreeMap<NodeId, Index>,
}

impl Losses {
    pub(super) fn is_incomplete(&self, node: NodeId) -> bool {
        self.incomplete.contains_key(&node)
    }

    /// Records that `node` may lack acceptances up to `last`.
    pub(super) fn mark_incomplete(&mut self, node: NodeId, last: Index) {
        self.incomplete.insert(node, last);
    }
}

impl Ghost {
    /// Records the start of a member. `loss` is true if the member reports that it has lost records and cannot tell
    /// which.
    pub(super) fn on_start(&mut self, node: NodeId, loss: bool) {
        self.losses.lost_snapshots.remove(&node);
        self.losses.incomplete.remove(&node);
        if loss {
            let bound = self.losses.lost_through.get(&node).copied().unwrap_or(Index::MAX);
            let mut descending = (self.log.first_index().0..=self.log.last().min(bound).0).rev().map(Index);
            let last = descending.find(|index| self.log.highest_acceptance(node, *index, VIEW_MAX).is_some());
            self.losses.incomplete.insert(node, last.unwrap_or(Index::ZERO));
        }
    }

    /// Records that a member cannot read its snapshot, which ends at `index`. The member notices this at startup, or
    /// when a peer requests the snapshot.
    pub(super) fn on_snapshot_lost(&mut self, node: NodeId, index: Index) -> Result<(), PropertyViolation> {
        if self.member(node).volatile.applied < index {
            self.losses.lost_snapshots.insert(node, index);
        }
        Ok(())
    }

    /// Records that `node` has no state until it has installed a snapshot of at least `index`.
    pub(super) fn on_state_dropped(&mut self, node: NodeId, index: Index) {
        self.losses.lost_snapshots.insert(node, index);
    }

    /// Checks that a member with an incomplete log does not declare it complete too early.
    pub(super) fn check_log_repaired(&mut self, node: NodeId) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Recovery);
        let last = self.losses.incomplete.remove(&node).unwrap_or(Index::ZERO);
        let prefix = self.log.prefix();
        if last <= prefix {
            return Ok(());
        }
        Err((
            Oracle::Recovery,
            format!(
                "{node} considers its log complete; it had accepted {last}, but only indexes up to {prefix} are chosen"
            ),
        ))
    }

    /// Checks that the log of `node` is complete, because `action` requires the node to know everything that it has
    /// accepted.
    pub(super) fn check_log_complete(
        &mut self,
        node: NodeId,
        oracle: Oracle,
        action: &str,
    ) -> Result<(), PropertyViolation> {
        if self.losses.is_incomplete(node) {
            return Err((oracle, format!("{node} {action} although it has lost records that it cannot identify")));
        }
        Ok(())
    }

    /// Checks that the acknowledgement of a heartbeat says so if `node` has lost its state. It does that with an
    /// `incomplete_until` of zero, which means that the sender is waiting for a snapshot, and so cannot lead.
    pub(super) fn check_lost_state_reported(
        &mut self,
        node: NodeId,
        incomplete_until: Option<Index>,
    ) -> Result<(), PropertyViolation> {
        if incomplete_until == Some(Index::ZERO) {
            return Ok(());
        }
        self.check_state_present(node, Oracle::Leadership, "reports that it could lead")
    }

    /// Checks that `node` has not lost its state, because `action` requires that state.
    pub(super) fn check_state_present(
        &mut self,
        node: NodeId,
        oracle: Oracle,
        action: &str,
    ) -> Result<(), PropertyViolation> {
        let applied = self.member(node).volatile.applied;
        match self.losses.lost_snapshots.get(&node) {
            Some(lost_up_to) if applied < *lost_up_to => {
                Err((oracle, format!("{node} {action} after {applied}; it has lost its state up to {lost_up_to}")))
            }
            _ => Ok(()),
        }
    }
}
