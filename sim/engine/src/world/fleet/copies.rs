//! Copies of machines and of data directories, and which losses they excuse.
//!
//! A cluster may lose acknowledged writes only in these cases:
//! - A member cannot recognize an old directory: a whole disk is rolled back, the cluster's feature level is too low,
//!   or a clone has taken the place of an original that still exists.
//! - Old copies resume, because they are a quorum or because the operator has accepted one. Even then, no revision is
//!   issued twice.

use super::{MachineImage, STEP_TIME, seats::Provenance};
use crate::{
    coverage::CoveragePoint,
    oracle::Oracle,
    outcome::Counter,
    world::{World, disk::SimDisk, ghosts::Seat},
};
use iosdb_core::{ClusterId, DataDirectoryId, Input, NodeId, NodeSet, Revision, recover::identity_in};
use std::collections::BTreeSet;

/// A copy of a machine.
#[derive(Clone)]
pub(super) struct MachineCopy {
    image: MachineImage,
    disk: SimDisk,
    /// Whether the directory was a copy already.
    is_copy: bool,
    seat: Option<Seat>,
}

/// What the simulator knows about all copies of a run.
#[derive(Default)]
pub(super) struct Copies {
    /// The disks that were rolled back or cloned.
    pub old: BTreeSet<DataDirectoryId>,
    /// The disks in `old` that exist on two machines.
    cloned: BTreeSet<DataDirectoryId>,
    /// The disks in `old` of which an outdated directory may pass for the current one.
    unrecognized: BTreeSet<DataDirectoryId>,
    /// The members that have started from a recognized copy.
    recognized: BTreeSet<(ClusterId, NodeId)>,
    /// The clusters in which the operator has accepted a copy.
    accepted: BTreeSet<ClusterId>,
    /// The clusters in which copies have resumed, while one of the cluster's disks was in `old`.
    resumed: BTreeSet<ClusterId>,
}

impl World {
    // ---- Faults, and what the operator does.

    pub(super) fn copy_machine(&self, machine_id: NodeId) -> MachineCopy {
        let process = &self.processes[usize::from(machine_id.0)];
        let mut disk = process.disk.clone();
        disk.crash_process(|_, steps| steps);
        MachineCopy {
            image: self.machine(machine_id).image.clone(),
            disk,
            is_copy: process.is_copy,
            seat: process.seat,
        }
    }

    /// Saves the copy that a later line restores on the same machine.
    pub(super) fn save_copy(&mut self, machine_id: NodeId) {
        self.fleet.machines[usize::from(machine_id.0)].copy = Some(self.copy_machine(machine_id));
        self.tell_ghost(machine_id, |ghost, member| ghost.save_rollback_point(member));
    }

    /// Puts `copy` on a machine. If `copies_files` is set, the marker shows that. Otherwise the whole disk is replaced.
    pub(super) fn restore_machine(&mut self, machine_id: NodeId, copy: MachineCopy, copies_files: bool) {
        let MachineCopy { image, mut disk, is_copy, seat } = copy;
        self.crash_member(machine_id, true, Some(STEP_TIME));
        let identity = identity_in(&mut disk).ok();
        let is_copy = (is_copy || copies_files) && image.directory.origin.was_opened;
        let is_recognized = is_copy
            && identity.as_ref().is_some_and(|identity| self.protects_against_copies(identity.node, disk.clone()));
        let original = image.address;
        let copies = &mut self.fleet.ground_truth.copies;
        let id = identity.map(|identity| identity.directory_id);
        copies.old.extend(id);
        copies.cloned.extend(id.filter(|_| original != machine_id));
        copies.unrecognized.extend(id.filter(|_| !is_recognized));
        let has_same_seat = self.processes[usize::from(machine_id.0)].seat == seat && original == machine_id;
        let seat = seat.filter(|_| is_recognized && has_same_seat);
        let seat = seat.filter(|seat| self.ghosts[seat.ghost].roll_back_to_copy(seat.member));
        self.fleet.machines[usize::from(machine_id.0)].image = image;
        let directory = self.directory(machine_id);
        directory.is_copy_accepted &= !copies_files;
        if !is_recognized {
            directory.origin.provenance = Provenance::Copied;
        }
        let process = &mut self.processes[usize::from(machine_id.0)];
        process.disk = disk;
        process.seat = seat;
        process.is_copy = is_copy;
        self.outcome.counters.add(Counter::CopiesRecognized, is_recognized.into());
        let copied = if copies_files { "files" } else { "disk" };
        self.trace_machine(machine_id, "copy", || {
            format!("gets a copy of the {copied} and the command line of {original}")
        });
    }

    /// Moves the directory to another file system. Returns false if it has no marker yet.
    pub(super) fn move_directory(&mut self, machine_id: NodeId) -> bool {
        if !self.directory(machine_id).origin.was_opened || self.is_sealed(machine_id) {
            return false;
        }
        self.crash_member(machine_id, false, Some(STEP_TIME));
        self.directory(machine_id).is_copy_accepted = false;
        self.processes[usize::from(machine_id.0)].is_copy = true;
        self.outcome.counters.count(Counter::CopiesRecognized);
        self.trace_machine(machine_id, "moved", || "has its data directory moved to another file system".into());
        true
    }

    /// Simulates `ios recover accept`. Returns false if there is nothing to do.
    pub(super) fn accept_copy(&mut self, machine_id: NodeId) -> bool {
        let is_copy = self.processes[usize::from(machine_id.0)].is_copy;
        if !is_copy || std::mem::replace(&mut self.directory(machine_id).is_copy_accepted, true) {
            return false;
        }
        let cluster = self.cluster_of_directory(machine_id);
        self.fleet.ground_truth.copies.accepted.extend(cluster);
        self.outcome.coverage.insert(CoveragePoint::CopyAccepted);
        self.trace_machine(machine_id, "accepted", || "is told to vote with its copy".into());
        self.feed_input(machine_id, Input::AcceptCopy);
        true
    }

    // ---- What the members do.

    /// Called when a node has opened.
    pub(super) fn observe_opened_copy(&mut self, machine_id: NodeId) {
        let Some(node) = self.node_at(machine_id).filter(|node| node.is_unresolved_copy()) else { return };
        let member = node.status().cluster.map(|cluster| (cluster, node.id()));
        let is_quorum = node.configuration().quorums().has_phase2_quorum(NodeSet::only(node.id()));
        self.fleet.ground_truth.copies.recognized.extend(member);
        // Such a copy can only resume. Its start may already choose a batch, by syncing one that the original has lost.
        if let Some((cluster, _)) = member.filter(|(cluster, _)| is_quorum && self.has_copy(Some(*cluster))) {
            self.dismiss_ghost(cluster);
        }
        if self.directory(machine_id).is_copy_accepted {
            self.feed_input(machine_id, Input::AcceptCopy);
        }
    }

    /// Called when a copy is about to vote.
    pub(super) fn observe_confirmed_copy(&mut self, machine_id: NodeId, resumes: bool) {
        let Some(cluster) = self.cluster_at(machine_id) else { return };
        let disk = self.directory_id_at(machine_id);
        let copies = &mut self.fleet.ground_truth.copies;
        if copies.cloned.contains(&disk) {
            copies.unrecognized.insert(disk);
        }
        if self.node_at(machine_id).is_some_and(|node| node.status().leader.is_none()) {
            self.restart_contacts(cluster);
        }
        if resumes {
            self.check_cause_to_resume(machine_id, cluster);
            // The cluster will skip more revisions than the history of the clients can list.
            if self.is_in_scenario_cluster(machine_id) {
                self.stop_clients();
            }
            let writes = self.fleet.ground_truth.writes.iter().filter(|write| write.cluster == Some(cluster));
            self.driver(machine_id).observed.revision_floor = writes.map(|write| write.revision).max();
            if self.has_copy(Some(cluster)) {
                self.fleet.ground_truth.copies.resumed.insert(cluster);
            }
        }
        if self.may_have_lost_writes(Some(cluster)) || self.processes[usize::from(machine_id.0)].seat.is_none() {
            self.dismiss_ghost(cluster);
        }
    }

    fn check_cause_to_resume(&mut self, machine_id: NodeId, cluster: ClusterId) {
        let Copies { recognized, accepted, .. } = &self.fleet.ground_truth.copies;
        let copied: NodeSet = recognized.iter().filter(|(of, _)| *of == cluster).map(|(_, id)| *id).collect();
        let quorums = self.node_at(machine_id).expect("it has a cluster").configuration().quorums();
        let has_cause = quorums.has_phase2_quorum(copied) || accepted.contains(&cluster);
        self.require(Oracle::Copies, has_cause, || {
            format!("{machine_id} resumes from its copy, although the other members could repair it")
        });
    }

    /// Checks that a member that has resumed issues no revision that was acknowledged before.
    pub(super) fn check_revision_after_resuming(&mut self, machine_id: NodeId, revision: Revision) {
        let Some(floor) = self.driver(machine_id).observed.revision_floor else { return };
        let is_new = revision > floor || self.has_unrecognized_copy(self.cluster_at(machine_id));
        self.require(Oracle::Copies, is_new, || {
            format!("{machine_id} issues revision {revision} on a copy, after the originals have issued {floor}")
        });
    }

    // ---- What is excused.

    fn has_disk_in(&self, cluster: Option<ClusterId>, set: &BTreeSet<DataDirectoryId>) -> bool {
        self.fleet.ground_truth.disks.iter().any(|(of, disk)| Some(*of) == cluster && set.contains(disk))
    }

    /// Whether a disk of this cluster was rolled back or cloned, so that one of its directories may be rejected.
    pub(super) fn has_copy(&self, cluster: Option<ClusterId>) -> bool {
        self.has_disk_in(cluster, &self.fleet.ground_truth.copies.old)
    }

    /// Whether two processes of a member of this cluster may compete for its links.
    pub(super) fn has_clone(&self, cluster: Option<ClusterId>) -> bool {
        self.has_disk_in(cluster, &self.fleet.ground_truth.copies.cloned)
    }

    fn has_unrecognized_copy(&self, cluster: Option<ClusterId>) -> bool {
        self.has_disk_in(cluster, &self.fleet.ground_truth.copies.unrecognized)
    }

    /// Whether the cluster may have lost acknowledged writes, and its log may have forked.
    pub(super) fn may_have_lost_writes(&self, cluster: Option<ClusterId>) -> bool {
        let has_resumed = cluster.is_some_and(|cluster| self.fleet.ground_truth.copies.resumed.contains(&cluster));
        has_resumed || self.has_unrecognized_copy(cluster)
    }
}
