//! Disks that lose data undetectably: disks that lie about syncs, and disks that are restored from an old copy.
//!
//! ```text
//! lie      syncs are reported but not performed; a power loss in this incarnation undoes all writes made while lying
//! copy     the data directory is copied as another process would read it, including writes that are not synced
//! restore  the machine loses power, and the copy replaces the contents of the disk
//! ```
//! The expected behaviour depends on what the other members know; see rules 5 and 6 of the
//! [fault budget](super::fault_budget). If the copy was taken in the latest incarnation, the peers may miss the
//! restore, and the run continues as after a lie. If they have seen a later start, they reject the copy: the member
//! goes into quarantine, and must return there after a restart. Then it stays down.

use super::{
    World,
    event_queue::SchedulingClass,
    process::Process,
    scheduled::Scheduled,
    trace_event::{FaultText, TraceEvent},
};
use crate::{
    oracles::Kind,
    outcome::Counter,
    scenario::{Action, Target},
};
use iosdb_core::{Incarnation, Nanos, NodeId, journal::Recovered, message::Quarantine};

/// The delay after which a supervisor restarts a member.
const RESTART_DELAY: Nanos = Nanos::millis(10);

/// How a member's disk relates to the latest state that its peers know.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum DiskVersion {
    /// The latest state.
    #[default]
    Current,
    /// A copy from the latest incarnation. The peers reject it only if they have seen a vote that it lacks.
    RolledBack,
    /// An old copy that the peers have not rejected yet, but will reject when they hear from the member.
    OldCopy,
    /// An old copy that the peers have rejected.
    Rejected,
}

impl World {
    /// Makes a disk start to lie about syncs, if rule 5 of the fault budget allows it.
    pub(super) fn start_lying(&mut self, id: NodeId) -> bool {
        let Some(incarnation) = self.incarnation_for_rollback(id) else { return false };
        let has_copy = self.processes[usize::from(id.0)].incarnation_at_copy.is_some();
        let is_survivable =
            self.budget.may_lose_data_undetected(id) && self.ghost().is_incarnation_durable(id, incarnation);
        if has_copy || !is_survivable && !self.scenario.cluster.is_unsafe {
            self.outcome.counters.count(Counter::FalseSyncsOverBudget);
            return false;
        }
        self.begin_lying(id);
        self.trace_member_fault(id, || FaultText {
            label: "disk lies",
            trace: "disk begins to lie about its syncs".into(),
            explanation: format!("{id}'s disk starts to report syncs that it does not perform."),
        });
        true
    }

    fn begin_lying(&mut self, id: NodeId) {
        self.processes[usize::from(id.0)].disk.start_lying();
        self.budget.record_lie_start(id);
        self.ghost().save_rollback_point(id);
    }

    /// Implements `disk sync=off`: nothing becomes durable after the member's start and its first promise. Those two do
    /// reach the disk, as if the operating system had flushed its cache at that point, so that the member can rejoin
    /// after a power loss.
    pub(super) fn skip_syncs(&mut self, id: NodeId) {
        if self
            .incarnation_for_rollback(id)
            .is_some_and(|incarnation| self.ghost().is_incarnation_durable(id, incarnation))
        {
            self.begin_lying(id);
        }
    }

    /// Ends a lie. Returns whether the writes since the start of the lie are lost. Only a power loss can lose them.
    pub(super) fn end_lying(&mut self, id: NodeId, is_power_loss: bool) -> bool {
        let position = usize::from(id.0);
        if !self.processes[position].disk.is_lying() {
            return false;
        }
        let is_lost = is_power_loss && (self.scenario.cluster.is_unsafe || !self.ghost().has_campaigned(id));
        if !is_lost {
            self.processes[position].disk.stop_lying();
        }
        self.budget.record_lie_end(id, is_lost);
        self.ghost().resolve_rollback(id, is_lost);
        is_lost
    }

    /// Copies a node's data directory while the node runs.
    pub(super) fn copy_disk(&mut self, id: NodeId) -> bool {
        let Some(incarnation) = self.incarnation_for_rollback(id) else { return false };
        // A disk that joined the running cluster is never copied. The simulator cannot tell which incarnations of that
        // disk the peers have seen, because a delayed `Hello` may come from the member's previous disk.
        if !self.ghost().is_incarnation_durable(id, incarnation) || self.has_joined(id) {
            return false;
        }
        let would_recognize_copy = self.plan_restores_files()
            && self.protects_against_copies(id, self.processes[usize::from(id.0)].disk.clone());
        let process = &mut self.processes[usize::from(id.0)];
        process.would_recognize_copy = would_recognize_copy;
        process.disk.save_copy();
        process.incarnation_at_copy = Some(incarnation);
        self.budget.record_copy(id);
        self.ghost().save_rollback_point(id);
        self.trace_member_fault(id, || FaultText {
            label: "disk copied",
            trace: "disk is copied".into(),
            explanation: format!("A copy of {id}'s data directory is taken."),
        });
        true
    }

    fn plan_restores_files(&self) -> bool {
        self.scenario.plan.iter().any(|line| matches!(&line.action, Action::RestoreDisk(restore) if restore.files.0))
    }

    /// The incarnation of a node whose disk may start to lie or be copied, and so may be rolled back later. Returns
    /// `None` if the node is not running, or if its disk is lying already or is a copy.
    fn incarnation_for_rollback(&self, id: NodeId) -> Option<Incarnation> {
        let Process { node, disk, disk_version, is_copy, .. } = &self.processes[usize::from(id.0)];
        let node = node.as_ref().filter(|_| !disk.is_lying() && !is_copy && *disk_version == DiskVersion::Current);
        node.map(|node| node.status().incarnation)
    }

    /// Replaces the contents of a disk with the copy, if rule 5, 6 or 8 of the fault budget allows it. With
    /// `copies_files`, the member may recognize the copy.
    pub(super) fn restore_disk(&mut self, id: NodeId, copies_files: bool) -> bool {
        let position = usize::from(id.0);
        let Process { incarnation_at_copy: copied_in, disk_version, .. } = &self.processes[position];
        let Some(copied_in) = copied_in.filter(|_| *disk_version == DiskVersion::Current) else { return false };
        let is_recognized = copies_files && self.processes[position].would_recognize_copy;
        // Peers that have seen a vote which the copy lacks reject it for good.
        let may_vote_again = self.ghost().is_incarnation_durable(id, copied_in)
            && (!self.has_peer_evidence(id) || self.budget.may_wipe(id, self.is_bootstrapped()));
        let is_survivable = match is_recognized {
            true => self.budget.may_run_on_copy(id),
            false => self.budget.may_lose_data_undetected(id) && !self.ghost().has_campaigned(id),
        };
        let undetected = self.scenario.cluster.is_unsafe || may_vote_again && is_survivable;
        let next = Incarnation(copied_in.0 + 1);
        let will_be_rejected = self.budget.may_restore_outdated_copy(id, self.is_bootstrapped())
            && self.has_peer_evidence(id)
            && self.peers_saw_incarnation(id, next);
        if !undetected && !will_be_rejected {
            self.outcome.counters.count(Counter::OldCopiesOverBudget);
            return false;
        }
        if !self.crash_member(id, true, Some(RESTART_DELAY)) {
            let incarnation = self.processes[position].incarnation;
            self.schedule_after(Some(RESTART_DELAY), Scheduled::Start { node: id, incarnation });
        }
        self.break_links(id);
        let disk_version = match (undetected, self.has_peer_evidence(id)) {
            (false, _) => DiskVersion::OldCopy,
            (true, true) => DiskVersion::RolledBack,
            (true, false) => DiskVersion::Current,
        };
        let process = &mut self.processes[position];
        process.disk.restore_copy();
        process.incarnation_at_copy = None;
        process.disk_version = disk_version;
        self.budget.record_restore(id, undetected, is_recognized);
        if !undetected {
            self.ghost().resolve_rollback(id, false);
            self.ghost().mark_rejected(id);
            self.outcome.counters.count(Counter::OldCopiesDetectable);
        } else if is_recognized {
            self.ghost().roll_back_to_copy(id);
        } else {
            self.ghost().resolve_rollback(id, true);
            self.outcome.counters.count(Counter::OldCopiesUndetectable);
        }
        if is_recognized {
            self.record_recognized_copy(id);
        }
        self.trace_member_fault(id, || FaultText {
            label: "old copy",
            trace: "disk holds an old copy".into(),
            explanation: format!("The old copy replaces the contents of {id}'s disk."),
        });
        true
    }

    /// Breaks every link to a member now, so that its peers see the break before any message of its next incarnation.
    /// Real incarnations never share a connection either.
    fn break_links(&mut self, id: NodeId) {
        let now = self.now();
        for other in self.processes.iter().filter(|other| other.is_running()) {
            if let Some(incarnation) = other.links[usize::from(id.0)] {
                let node = (other.id, other.incarnation);
                let peer = (id, incarnation);
                self.queue.put(now, SchedulingClass::Ready, Scheduled::LinkChanged { node, peer, up: false });
            }
        }
    }

    /// Whether a member runs on an old copy that its peers have yet to reject.
    pub(super) fn is_old_copy(&self, id: NodeId) -> bool {
        self.processes[usize::from(id.0)].disk_version == DiskVersion::OldCopy
    }

    pub(super) fn is_rolled_back(&self, id: NodeId) -> bool {
        self.processes[usize::from(id.0)].disk_version != DiskVersion::Current
            || self.scenario.cluster.is_unsafe && self.budget.has_lied(id)
    }

    /// Whether peers remember the votes of a member, and so can detect that it has lost some. If its disk will lie, or
    /// will be rolled back although the liveness phase needs it, the member declares that it does not sync. That is the
    /// worst case, because nobody notices the loss. An unsafe run shows what a real member would do instead.
    pub(super) fn has_peer_evidence(&self, id: NodeId) -> bool {
        let may_hit = |target| !matches!(target, Target::Node(other) if other != id);
        self.scenario.disk.has_syncs
            && !self.scenario.plan.iter().any(|line| match &line.action {
                Action::FakeSyncs(lie) => may_hit(lie.node) && !self.scenario.cluster.is_unsafe,
                Action::CopyDisk(copy) => {
                    may_hit(copy.node) && !self.scenario.cluster.is_unsafe && self.budget.is_stable_machine(id)
                }
                _ => false,
            })
    }

    /// Restarts a member that has been rejected as an old copy, and has made its quarantine durable.
    pub(super) fn reject_old_copy(&mut self, id: NodeId, reason: &Quarantine) {
        self.emit(Kind::Quarantined { id, reason, is_rolled_back: self.is_rolled_back(id) });
        self.processes[usize::from(id.0)].disk_version = DiskVersion::Rejected;
        self.outcome.counters.count(Counter::OldCopiesRejected);
        self.trace(TraceEvent::Crashed { node: id, lost_power: false });
        self.terminate_process(id, false, Some(RESTART_DELAY));
    }

    /// Whether every other running member has seen `incarnation` of member `id`, or a later one.
    fn peers_saw_incarnation(&self, id: NodeId, incarnation: Incarnation) -> bool {
        let mut others = self.processes.iter().filter(|other| other.id != id && other.is_running());
        others.all(|other| other.peer_incarnations[usize::from(id.0)] >= incarnation)
    }

    /// Whether the simulator lets a newly opened node run. A node on an old copy runs only if every running peer has
    /// seen a start that the copy lacks, and will therefore reject that copy.
    pub(super) fn may_run(&mut self, id: NodeId, recovered: &Recovered) -> bool {
        match self.processes[usize::from(id.0)].disk_version {
            DiskVersion::Current | DiskVersion::RolledBack => true,
            DiskVersion::OldCopy => self.peers_saw_incarnation(id, recovered.identity.incarnation),
            DiskVersion::Rejected => {
                self.emit(Kind::RejectedCopyOpened(id));
                false
            }
        }
    }

    /// Whether a member's disk joined the cluster after the bootstrap.
    pub(super) fn has_joined(&self, id: NodeId) -> bool {
        self.ghost_ref().has_joined(id)
    }

    /// Before the member `starting` starts, cuts the power of every other member that runs on an old copy. A member
    /// that has just started may not have stored the latest start of its peer, and then would admit an old copy.
    pub(super) fn power_off_old_copies(&mut self, starting: NodeId) {
        for position in 0..self.processes.len() {
            let id = self.processes[position].id;
            if id != starting && self.is_old_copy(id) {
                self.crash_member(id, true, None);
            }
        }
    }
}
