//! Follows a member whose data directory is a copy that it recognizes. Unlike after a lie, the member's forgotten votes
//! still count, because the protocol promises to honor them.

use super::{Ghost, PropertyViolation};
use crate::oracle::Oracle;
use iosdb_core::{NodeId, View};

impl Ghost {
    /// Returns the member to its rollback point. Returns false if it has none.
    pub fn roll_back_to_copy(&mut self, node: NodeId) -> bool {
        let Some((copy, _)) = self.rollback_points.iter().find(|(member, _)| member.node() == node) else {
            return false;
        };
        let incarnation = copy.incarnation;
        let member = self.member(node);
        member.forgotten_promise = member.forgotten_promise.max(member.promised);
        member.forgotten_acceptance = member.forgotten_acceptance.max(member.accepted);
        member.incarnation = incarnation;
        self.resolve_rollback(node, true);
        true
    }

    /// Records that the process which has just opened runs on a copy.
    pub fn on_copy_opened(&mut self, node: NodeId) {
        self.conduct[usize::from(node.0)].as_mut().expect("the node has opened").confirmation.is_unconfirmed = true;
        // The proved model has no step for the repair of a log that was complete at the start.
        if let Some(mapping) = &mut self.refinement {
            mapping.stop_checking();
        }
    }

    /// Checks that a copy which is about to promise `view` breaks no promise that it has forgotten. Unless it
    /// `resumes`, it must treat its log as incomplete from now on.
    pub(super) fn check_copy_confirmed(
        &mut self,
        node: NodeId,
        view: View,
        resumes: bool,
    ) -> Result<(), PropertyViolation> {
        self.checks.count(Oracle::Copies);
        let member = self.member(node);
        let forgotten = member.forgotten_promise;
        // An acceptance of a later epoch is repaired after the member has entered that epoch.
        let accepted = member.forgotten_acceptance.max(member.accepted);
        let last = self.log.epochs().range_of(view.epoch())?.last.map_or(accepted, |last| last.min(accepted));
        if !resumes {
            self.losses.mark_incomplete(node, last);
        }
        if forgotten.epoch() == view.epoch() && forgotten > view {
            return Err((
                Oracle::Copies,
                format!("{node} votes from {view} on, but its original promised {forgotten}"),
            ));
        }
        Ok(())
    }
}
