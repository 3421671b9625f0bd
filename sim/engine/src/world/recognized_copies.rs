//! Data directories whose marker shows that they are copies: see `core/node/src/copies.rs`.
//!
//! The simulator models the marker as [`Process::is_copy`](super::process::Process::is_copy). This file has what runs
//! with one cluster need, and `fleet/copies.rs` has the rest.

use super::{World, disk::SimDisk, lying_disk::DiskVersion, scheduled::Scheduled, trace_event::FaultText};
use crate::{coverage::CoveragePoint, outcome::Counter};
use iosdb_core::{COPIES_FEATURE_LEVEL, Nanos, NodeEvent, NodeId, journal::Journal};

/// How long it takes to move a directory.
const MOVE_TIME: Nanos = Nanos::millis(10);

impl World {
    /// Kills a member, and starts it from a copy that lacks nothing, if rule 8 of the fault budget allows it.
    pub(super) fn move_disk(&mut self, id: NodeId) -> bool {
        let process = &self.processes[usize::from(id.0)];
        let may_roll_back = process.disk.is_lying() || process.incarnation_at_copy.is_some();
        if may_roll_back || process.disk_version != DiskVersion::Current || !self.may_recognize_copy(id) {
            return false;
        }
        if !self.crash_member(id, false, Some(MOVE_TIME)) {
            let incarnation = self.processes[usize::from(id.0)].incarnation;
            self.schedule_after(Some(MOVE_TIME), Scheduled::Start { node: id, incarnation });
        }
        self.record_recognized_copy(id);
        self.trace_member_fault(id, || FaultText {
            label: "moved",
            trace: "directory is moved to another file system".into(),
            explanation: format!("{id}'s data directory is moved to another file system, so it looks like a copy."),
        });
        true
    }

    /// Whether a member that starts from the current files of this disk would treat them as a copy, and the fault
    /// budget allows that.
    fn may_recognize_copy(&self, id: NodeId) -> bool {
        self.budget.may_run_on_copy(id)
            && self.protects_against_copies(id, self.processes[usize::from(id.0)].disk.clone())
    }

    /// Whether the feature level on this disk is high enough for its member to act on the marker.
    pub(super) fn protects_against_copies(&self, id: NodeId, mut disk: SimDisk) -> bool {
        let Ok(identity) = iosdb_core::recover::identity_in(&mut disk) else { return false };
        let options = self.scenario.cluster.options.journal.clone();
        let opened = Journal::open(id, identity.genesis, options, &mut disk);
        opened.is_ok_and(|(journal, _)| journal.feature_level() >= COPIES_FEATURE_LEVEL)
    }

    pub(super) fn record_recognized_copy(&mut self, id: NodeId) {
        self.processes[usize::from(id.0)].is_copy = true;
        self.budget.record_recognized_copy(id);
        self.outcome.counters.count(Counter::CopiesRecognized);
    }

    /// Does what a driver does with the marker after its node has opened, and tells the ghost about a copy.
    pub(super) fn observe_marker(&mut self, id: NodeId) {
        let process = &mut self.processes[usize::from(id.0)];
        let was_copy = process.is_copy;
        process.is_copy = process.node.as_ref().is_some_and(|node| node.is_unresolved_copy());
        if was_copy && process.is_copy {
            self.tell_ghost(id, |ghost, member| ghost.on_copy_opened(member));
        }
    }

    pub(super) fn observe_copy_event(&mut self, id: NodeId, node_event: &NodeEvent) {
        match node_event {
            NodeEvent::CopyConfirmed { resumes, .. } => {
                let point = if *resumes { CoveragePoint::CopyResumed } else { CoveragePoint::CopyRepaired };
                self.outcome.coverage.insert(point);
            }
            NodeEvent::CopyResolved => {
                self.processes[usize::from(id.0)].is_copy = false;
                self.budget.record_resolved_copy(id);
            }
            _ => {}
        }
    }
}
