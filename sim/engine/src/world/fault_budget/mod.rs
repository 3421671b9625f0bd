//! The fault budget: tracks the position of journal records on every disk, and decides which records may be corrupted.
//!
//! Corruption is injected only where the protocol promises to survive it. The *stable members* are those that must make
//! progress in the liveness phase. An *id slot* is a second copy of the header of one log record, and is stored apart
//! from the record's body. An *identity slot* is something else: one of six copies of the node's state in the identity
//! file. These are the rules and their reasons:
//!
//! 1. *Any corruption, except what `docs/reference/faults.md` lists as undetectable.* The id table of the newest file
//!    does not go back to an earlier version. A record's body may be corrupted once its id slot is durable: recovery
//!    then finds a bad body under a good slot and reports the index as unknown, never as empty. With the option
//!    `Seal::Eager` (*eager seals*), a node must not acknowledge a batch before the slot is durable. So the body may be
//!    corrupted from the acknowledgement on, even if a faulty node has not written the slot. A durable slot may be
//!    corrupted at any time. Both the body and the slot of one record may be corrupted, also with zeros.
//!
//!    With lazy seals, the documentation promises to detect corruption in all records above a certain age. The oracle
//!    `seal` requires a durable slot for each of them, so a node cannot shrink the budget by writing its slots late.
//!
//!    A body without a slot may be corrupted if it was written with parity, and only within one sector. That is allowed
//!    once among the records that a disk has at the time, because they may share their parity.
//!
//! 2. *A clean phase 1 quorum.* The stable members with a clean disk must contain a phase 1 quorum. Every phase 2
//!    quorum intersects that quorum, so each chosen batch keeps at least one intact copy on a node that runs in the
//!    liveness phase, and the other copies can be repaired from that copy.
//!
//!    A disk is clean if it was never corrupted. A corrupted disk becomes clean once its node has restarted, and has
//!    either found the disk complete or later reported that its log and its state are complete again. So corruption may
//!    move from node to node, and one node's repair may rely on another node's repaired copy. Until they are repaired,
//!    corrupted nodes reply *unknown*, so safety does not depend on this rule. The simulator also checks that recovery
//!    finds no corruption on a clean disk.
//!
//!    If the configuration changes, the clean disks must contain a phase 2 quorum as well. Otherwise the cluster could
//!    stall: one member enters a new epoch alone and then loses an entry of the previous epoch, and the others cannot
//!    commit that entry without this member.
//!
//! 3. *Only one identity slot is corrupted at a time*, until that slot is written again. Each write covers three of the
//!    six slots. The other three are copies of each other. So even if one of these copies is corrupted, two identical
//!    slots survive a crash during the write.
//!
//! 4. *A whole disk is lost only by a member that is not stable, and only once the cluster is bootstrapped.* A member
//!    with an emptied disk never votes again (H12), so no later quorum includes it, and by rule 2 every phase 1 quorum
//!    finds an intact copy elsewhere. Bootstrapping needs all initial members, so it could never finish if a disk were
//!    lost earlier. An empty disk may join in place of the lost one. The new disk votes only in a later epoch, and by
//!    then that disk holds everything from before that epoch.
//!
//!    If all machines are stable, a member may be *suspended* for an automatic replacement: it is not stable until the
//!    faults end. The others must satisfy rule 2 without it.
//!
//! 5. *A disk may lie only if an honest disk keeps the data.* If a disk reports false syncs and then loses data, nobody
//!    can detect the loss. Therefore every phase 1 quorum must share with every phase 2 quorum a member whose disk
//!    never lied: that member still has every acceptance and every promise that lying disks forgot. Because a loss goes
//!    undetected, a disk that has lied never counts as clean under rule 2. A disk gets no bit rot while it lies.
//!
//!    A lie lasts for at most one incarnation. The lie begins after the node has taken part in the bootstrap and has
//!    made its incarnation number durable, because the next incarnation must not use the same number (H14). If the node
//!    has campaigned for a view since the lie began, the simulator must not drop the writes made during the lie. The
//!    node would forget its promise for that view, and could then lead the view twice.
//!
//! 6. *An old copy of a disk is restored only if the log cannot fork*, because the ghost follows one log. Runs with
//!    `lifecycle` have no such rule. A copy from the latest incarnation has at worst the effect of a lie, so rule 5
//!    suffices: the next incarnation gets a number that was never used.
//!
//!    An older copy makes the member reuse an incarnation number. Peers that do not notice the reuse would count the
//!    member's votes, and a peer that notices cannot undo those votes. Therefore every other running member must have
//!    seen a start that the copy lacks. A peer may forget the latest start of a member when it crashes and restarts, so
//!    the simulator cuts the restored member's power before any other member starts. Under these conditions every peer
//!    rejects the restored member as outdated. That member never votes again, so its disk counts as lost under rule 4.
//!    The restored member must not form a phase 1 quorum alone, because then it would not contact any peer before it
//!    serves a read.
//!
//! 7. *Membership changes only if the rules above still hold.* The stable members with a clean disk must contain both
//!    quorums of every configuration that an operator requests. The rules ignore a configuration once one of its
//!    members has left, because then a phase 2 quorum of a later configuration holds everything that the old
//!    configuration decided.
//!
//! 8. *A copy that its member recognizes counts as a corrupted disk*, until the member has resolved it. So by rule 2
//!    the intact members can repair it, and no write is lost. An old copy must also be from the latest incarnation.
//!
//! Bytes overwritten by a misdirected write count as corrupted. Corruption of the kind *unreadable* affects whole
//! sectors, with every record in them. It could hit a record that rule 1 protects, so it is never applied to a file in
//! which the slot of a record is missing.
//!
//! A whole log file may be corrupted whenever rule 2 allows it, even if records lack slots: the header is corrupted
//! too, so the file cannot be mistaken for a shorter one. A snapshot may also be corrupted whenever rule 2 allows it:
//! the identity file still refers to the snapshot, so the node knows what it has lost. For the same reason, either kind
//! of file may be deleted while the node is down.
//!
//! A run *beyond* these limits (`disk beyond=on`) obeys only rules 1 and 5. The excess corruption is detectable, so
//! nodes must still never serve wrong data, but they may refuse to start and the cluster may stall forever. Rule 2
//! limits bit rot again in a run with a lying disk, because rule 5 needs it: an honest disk that is corrupted keeps no
//! data either. If it held the last copy of a chosen batch, the disks look the same as if that batch had never been
//! chosen.
//!
//! A run with the directive `unsafe` obeys only rule 1, and may lose data.
//!
//! Bit rot affects durable bytes only. Data in the page cache is affected only by crashes.

use super::disk::SECTOR_BYTES;
use crate::{
    choice::{Chooser, Stream},
    scenario::{
        Action, Scenario,
        faults::{BitRotPart, Corruption},
    },
};
use iosdb_core::{
    Configuration, Digest, DiskAction, FileId, Index, NodeId, NodeSet, Seal, View,
    journal::{Fact, Recovered, durable_extents, has_parity},
};

/// Size of an identity slot in bytes.
const IDENTITY_SLOT_BYTES: u64 = 4096;
/// Number of identity slots.
const IDENTITY_SLOTS: u64 = 6;

/// Which copies of which records are still intact, for every disk.
#[derive(Debug, Default)]
pub struct FaultBudget {
    /// One configuration for each quorum system that the cluster may use during the run.
    configurations: Vec<Configuration>,
    /// Whether the configuration may change.
    may_reconfigure: bool,
    /// The machines in `stable_machines` that are members of the cluster.
    stable_members: NodeSet,
    /// The machines that the scenario declares stable, whether or not they are members. By default, all machines.
    stable_machines: NodeSet,
    /// Members that do not count as stable until the faults end, so that they can be replaced automatically (rule 4).
    suspended: NodeSet,
    /// Nodes with a corrupted disk that is not repaired.
    corrupted: NodeSet,
    /// Nodes whose disk was corrupted after their latest start. They have not detected the corruption yet.
    corruption_undetected: NodeSet,
    /// Nodes whose disk was corrupted and is clean again.
    repaired: NodeSet,
    /// Nodes that have had bit rot in their identity file. That alone does not make a disk `corrupted`.
    rotted_identities: NodeSet,
    disks: Vec<DiskState>,
    /// Nodes whose disk has lost, or may lose, data without anybody being able to detect it.
    lying_disks: NodeSet,
    /// Nodes that run on a recognized copy, and have not resolved it.
    unresolved_copies: NodeSet,
    /// Whether the positions of records are tracked. They are needed only if the scenario's plan contains bit rot.
    tracks_records: bool,
    /// Whether a batch is acknowledged only after its id slot is durable.
    has_eager_seals: bool,
    /// Whether the run may exceed the limits on corruption (`disk beyond=on`).
    allows_excess_corruption: bool,
    is_unsafe: bool,
}

/// What the budget knows about one disk.
#[derive(Clone, Debug, Default)]
struct DiskState {
    records: Vec<RecordLocation>,
    /// Offsets of identity slots that are corrupted.
    corrupted_identity_slots: Vec<u64>,
    /// The file, offset and length of each range in which a bit was flipped.
    flipped_ranges: Vec<(FileId, u64, u64)>,
    /// Whether the disk lost everything.
    is_wiped: bool,
    /// The index of the latest snapshot.
    snapshot: Option<Index>,
    /// While the disk lies: its state when the lie began.
    before_lie: Option<Box<DiskState>>,
    /// The state of the disk when it was copied.
    copy: Option<Box<DiskState>>,
    /// Whether the disk was replaced by an old copy that the other members reject.
    is_rejected: bool,
}

/// The position of a journal record.
#[derive(Clone, Copy, Debug)]
struct RecordLocation {
    file: FileId,
    view: View,
    index: Index,
    digest: Digest,
    /// The offset and length of the record's body.
    body: (u64, u64),
    /// The offset and length of the id slot, once it is durable.
    slot: Option<(u64, u64)>,
    /// Whether the node promises to detect corruption of the body even if there is no slot.
    is_detection_guaranteed: bool,
    /// Whether the record was written with parity, and no record that may share that parity is corrupted.
    has_parity: bool,
}

/// Whether every phase 1 quorum shares with every phase 2 quorum a member that is not in `lying_disks`.
pub fn quorums_share_reliable_disk(configuration: &Configuration, lying_disks: NodeSet) -> bool {
    let quorums = configuration.quorums();
    let everyone: NodeSet = configuration.members().iter().copied().collect();
    let is_unsafe = |phase2: NodeSet| {
        // The largest set that shares only members with lying disks with the phase 2 quorum.
        let phase1 = everyone.difference(phase2.difference(lying_disks));
        quorums.has_phase2_quorum(phase2) && quorums.has_phase1_quorum(phase1)
    };
    !everyone.subsets().any(is_unsafe)
}

impl FaultBudget {
    /// Resets the budget for a scenario, with all disks empty.
    pub fn reset(&mut self, scenario: &Scenario) {
        let tracks_records = scenario.plan.iter().any(|line| matches!(line.action, Action::BitRot(_)));
        let has_eager_seals = scenario.cluster.options.journal.seal == Seal::Eager;
        let configurations = scenario.configurations().expect("the scenario has been checked");
        let machines = scenario.cluster.members();
        let declared = scenario.stable_members();
        let stable_machines: NodeSet =
            if declared.is_empty() { &machines } else { &declared }.iter().copied().collect();
        let initial_members = configurations[0].quorums().members();
        let disks =
            machines.iter().map(|id| DiskState { is_wiped: !initial_members.contains(*id), ..DiskState::default() });
        *self = Self {
            may_reconfigure: configurations.len() > 1,
            configurations,
            stable_members: stable_machines.intersection(initial_members),
            stable_machines,
            disks: disks.collect(),
            tracks_records,
            has_eager_seals,
            allows_excess_corruption: scenario.disk.has_unlimited_corruption || scenario.cluster.is_unsafe,
            is_unsafe: scenario.cluster.is_unsafe,
            ..Self::default()
        };
    }

    /// Checks rule 7 for a configuration that an operator requests, and returns whether it is admitted. If so, the
    /// other rules take it into account from now on.
    pub fn admit_configuration(&mut self, configuration: Configuration) -> bool {
        let quorums = configuration.quorums();
        if self.configurations.iter().any(|known| known.quorums() == quorums) {
            return true;
        }
        let clean = if self.needs_clean_quorum() {
            self.stable_members.difference(self.corrupted)
        } else {
            self.stable_members
        };
        let is_admitted = self.is_unsafe
            || quorums.has_phase1_quorum(clean)
                && quorums.has_phase2_quorum(clean)
                && quorums_share_reliable_disk(&configuration, self.lying_disks);
        if is_admitted {
            self.configurations.push(configuration);
        }
        is_admitted
    }

    /// Records that a removed member has stopped.
    pub fn record_removal(&mut self, id: NodeId) {
        self.stable_members.remove(id);
        self.suspended.remove(id);
        self.configurations.retain(|configuration| !configuration.members().contains(&id));
    }

    /// Whether these nodes contain a phase 1 quorum under every configuration.
    pub fn has_phase1_quorum(&self, nodes: NodeSet) -> bool {
        self.configurations.iter().all(|configuration| configuration.quorums().has_phase1_quorum(nodes))
    }

    fn has_phase2_quorum(&self, nodes: NodeSet) -> bool {
        self.configurations.iter().all(|configuration| configuration.quorums().has_phase2_quorum(nodes))
    }

    /// The stable members: the nodes that must complete all work in the liveness phase.
    pub fn stable_members(&self) -> NodeSet {
        self.stable_members
    }

    pub fn is_stable_machine(&self, id: NodeId) -> bool {
        self.stable_machines.contains(id)
    }

    /// Removes a member from the stable members, if the others contain a quorum of each phase. Returns
    /// whether it was removed.
    pub fn remove_stable_member(&mut self, id: NodeId) -> bool {
        let remaining = self.stable_members.without(id);
        let may_leave = self.has_phase1_quorum(remaining) && self.has_phase2_quorum(remaining);
        if may_leave {
            self.stable_members = remaining;
        }
        may_leave
    }

    /// Makes a member stable again after [`FaultBudget::remove_stable_member`] has removed it.
    pub fn restore_stable_member(&mut self, id: NodeId) {
        self.stable_members.insert(id);
    }

    /// The highest index with a record in this file, unless a durable snapshot covers it. Known only if the scenario
    /// corrupts disks.
    pub fn needed_index_in(&self, id: NodeId, file: FileId) -> Option<Index> {
        let DiskState { records, snapshot, .. } = &self.disks[usize::from(id.0)];
        let indexes = records.iter().filter(|location| location.file == file).map(|location| location.index);
        indexes.max().filter(|index| Some(*index) > *snapshot)
    }

    /// Records that a disk operation is durable. Returns the facts that have become durable with it.
    pub fn record_durable(&mut self, id: NodeId, action: &DiskAction) -> Vec<Fact> {
        let DiskState { records, corrupted_identity_slots, snapshot, .. } = &mut self.disks[usize::from(id.0)];
        match action {
            DiskAction::Create { file, .. } | DiskAction::Remove { file } => {
                records.retain(|location| location.file != *file);
            }
            DiskAction::Reuse { file, old, .. } => records.retain(|location| ![*file, *old].contains(&location.file)),
            DiskAction::Write { file: FileId::Identity, writes } => {
                let covers = |slot: u64| {
                    writes.iter().any(|(offset, bytes)| *offset <= slot && slot < *offset + bytes.len() as u64)
                };
                corrupted_identity_slots.retain(|slot| !covers(*slot));
            }
            DiskAction::Write { .. } | DiskAction::Read { .. } => {}
        }
        let extents = durable_extents(action);
        if self.tracks_records {
            let known_count = records.len();
            for extent in &extents {
                add_location(records, action.file(), &extent.fact, (extent.offset, extent.length));
            }
            if has_parity(action) {
                records[known_count..].iter_mut().for_each(|location| location.has_parity = true);
            }
        }
        let facts: Vec<Fact> = extents.into_iter().map(|extent| extent.fact).collect();
        for fact in &facts {
            if let Fact::Snapshot(seal) = fact {
                *snapshot = Some(seal.index);
            }
        }
        facts
    }

    /// Records that a node reports its own acceptance as durable.
    pub fn record_acknowledgement(&mut self, id: NodeId, view: View, index: Index) {
        if self.tracks_records && self.has_eager_seals {
            let mut records = self.disks[usize::from(id.0)].records.iter_mut().rev();
            if let Some(location) = records.find(|location| (location.view, location.index) == (view, index)) {
                location.is_detection_guaranteed = true;
            }
        }
    }

    /// Records that a node has read its disk. If recovery found nothing missing, everything that the node ever
    /// acknowledged is present or superseded, so its disk is clean again. Returns false if recovery found corruption on
    /// a clean disk.
    pub fn record_recovery(&mut self, id: NodeId, recovered: &Recovered, has_unsynced_writes: bool) -> bool {
        self.corruption_undetected.remove(id);
        let has_base_state = recovered.base == Index::ZERO || recovered.snapshot.is_some();
        let is_complete =
            has_base_state && !recovered.has_loss() && recovered.entries.iter().all(|entry| entry.unknown.is_none());
        // Unsynced writes may hold the only intact copies of some records, and a power loss can remove them.
        if is_complete && !has_unsynced_writes {
            self.mark_clean(id);
        }
        is_complete || self.allows_excess_corruption || self.corrupted.contains(id)
    }

    /// Whether the disk of a node was corrupted before its latest start, and is not repaired.
    pub fn is_repairing(&self, id: NodeId) -> bool {
        self.corrupted.contains(id) && !self.corruption_undetected.contains(id)
    }

    /// Records that a node reports its log and its state as complete, and has no disk operations pending.
    pub fn record_repair(&mut self, id: NodeId) {
        if !self.corruption_undetected.contains(id) {
            self.mark_clean(id);
        }
    }

    fn mark_clean(&mut self, id: NodeId) {
        let may_lack_votes = self.lying_disks.union(self.unresolved_copies).contains(id);
        if self.corrupted.contains(id) && !may_lack_votes && !self.disks[usize::from(id.0)].is_rejected {
            self.corrupted.remove(id);
            self.repaired.insert(id);
        }
    }

    /// Whether the clean stable members contain a phase 1 quorum, but would not without the repaired disks.
    pub fn relies_on_repairs(&self) -> bool {
        let clean = self.stable_members.difference(self.corrupted);
        self.has_phase1_quorum(clean) && !self.has_phase1_quorum(clean.difference(self.repaired))
    }

    pub(super) fn was_ever_corrupted(&self, id: NodeId) -> bool {
        self.corrupted.union(self.repaired).union(self.rotted_identities).contains(id)
    }

    /// Records that the disk of a node is corrupted.
    pub(super) fn mark_corrupted(&mut self, id: NodeId) {
        self.corrupted.insert(id);
        self.corruption_undetected.insert(id);
    }

    /// Whether rules 2, 5 and 6 allow the unreadable bytes of this disk to become readable again. The budget counts
    /// that change as new corruption.
    pub(super) fn may_make_readable(&self, id: NodeId) -> bool {
        let disk = &self.disks[usize::from(id.0)];
        disk.before_lie.is_none() && !disk.is_rejected && self.may_corrupt(id)
    }

    /// Whether rule 4 allows this disk to be wiped.
    pub fn may_wipe(&self, id: NodeId, bootstrapped: bool) -> bool {
        self.allows_excess_corruption || bootstrapped && !self.stable_members.union(self.suspended).contains(id)
    }

    /// Suspends a member, and returns true, if rule 4 allows that.
    pub fn try_suspend(&mut self, id: NodeId) -> bool {
        let is_allowed =
            self.is_unsafe || self.stable_machines.len() == self.disks.len() && self.has_clean_quorum_without(id);
        if is_allowed {
            self.stable_members.remove(id);
            self.suspended.insert(id);
        }
        is_allowed
    }

    /// Makes a machine unstable for the rest of the run, and returns true, if the others satisfy rule 2.
    pub fn try_make_unstable(&mut self, id: NodeId) -> bool {
        let is_allowed = self.has_clean_quorum_without(id) && self.remove_stable_member(id);
        if is_allowed {
            self.stable_machines.remove(id);
            self.suspended.remove(id);
        }
        is_allowed
    }

    /// Makes all suspended members stable again.
    pub fn end_suspensions(&mut self) {
        self.stable_members = self.stable_members.union(std::mem::take(&mut self.suspended));
    }

    /// Records that an empty disk joins the cluster. The disk counts as corrupted until its log and state are complete.
    pub fn record_join(&mut self, id: NodeId) {
        self.stable_members =
            self.stable_members.with(id).intersection(self.stable_machines).difference(self.suspended);
        self.disks[usize::from(id.0)] = DiskState::default();
        self.unresolved_copies.remove(id);
        self.mark_corrupted(id);
    }

    /// Records that a disk has lost everything.
    pub fn record_wipe(&mut self, id: NodeId) {
        let disk = &mut self.disks[usize::from(id.0)];
        *disk = DiskState { is_wiped: true, copy: disk.copy.take(), ..DiskState::default() };
        self.mark_corrupted(id);
    }

    /// Whether the quorum conditions of rule 5 allow this disk to lose data undetectably.
    pub fn may_lose_data_undetected(&self, id: NodeId) -> bool {
        let is_safe = |configuration| quorums_share_reliable_disk(configuration, self.lying_disks.with(id));
        self.configurations.iter().all(is_safe) && (self.corrupted.is_empty() || self.has_clean_quorum_without(id))
    }

    pub(super) fn has_lied(&self, id: NodeId) -> bool {
        self.lying_disks.contains(id)
    }

    /// Records that a disk starts to lie.
    pub fn record_lie_start(&mut self, id: NodeId) {
        let disk = &mut self.disks[usize::from(id.0)];
        disk.before_lie = Some(disk.saved_state());
        self.lying_disks.insert(id);
        self.corrupted.insert(id);
    }

    /// Records the end of a lie. If `is_lost`, everything written since the lie began is lost; otherwise it has all
    /// become durable.
    pub fn record_lie_end(&mut self, id: NodeId, is_lost: bool) {
        let disk = &mut self.disks[usize::from(id.0)];
        if let Some(before_lie) = disk.before_lie.take().filter(|_| is_lost) {
            *disk = *before_lie;
        }
    }

    /// Records that a disk was copied.
    pub fn record_copy(&mut self, id: NodeId) {
        let disk = &mut self.disks[usize::from(id.0)];
        disk.copy = Some(disk.saved_state());
    }

    /// Whether rule 6 allows this member to run on an old copy that its peers will reject. The caller must check the
    /// rest of the rule: that every running peer has seen a later incarnation.
    pub fn may_restore_outdated_copy(&self, id: NodeId, bootstrapped: bool) -> bool {
        let is_quorum_alone =
            |configuration: &Configuration| configuration.quorums().has_phase1_quorum(NodeSet::only(id));
        self.may_wipe(id, bootstrapped) && !self.configurations.iter().any(is_quorum_alone)
    }

    /// Records that the copy has replaced the disk's contents. If `undetected` is false, the other members will
    /// reject the copy. A copy that `is_recognized` by its own member does not count as a lie.
    pub fn record_restore(&mut self, id: NodeId, undetected: bool, is_recognized: bool) {
        let disk = &mut self.disks[usize::from(id.0)];
        *disk = *disk.copy.take().expect("there is a copy to restore");
        disk.is_rejected = !undetected;
        self.corrupted.insert(id);
        if undetected && !is_recognized {
            self.lying_disks.insert(id);
        }
    }

    /// Whether rule 8 allows this member to start from a copy that it recognizes.
    pub fn may_run_on_copy(&self, id: NodeId) -> bool {
        !self.disks[usize::from(id.0)].is_wiped && self.has_clean_quorum_without(id)
    }

    pub fn record_recognized_copy(&mut self, id: NodeId) {
        self.unresolved_copies.insert(id);
        self.mark_corrupted(id);
    }

    pub fn record_resolved_copy(&mut self, id: NodeId) {
        self.unresolved_copies.remove(id);
    }

    /// Whether a node is allowed to refuse to start. That is the case if its disk is empty, if its disk is a rejected
    /// old copy, or if more identity slots are corrupted than rule 3 allows.
    pub fn may_refuse_to_start(&self, id: NodeId) -> bool {
        let DiskState { is_wiped, is_rejected, corrupted_identity_slots, .. } = &self.disks[usize::from(id.0)];
        *is_wiped || *is_rejected || corrupted_identity_slots.len() > 1
    }

    /// Whether rule 2 applies to this run.
    fn needs_clean_quorum(&self) -> bool {
        !self.allows_excess_corruption || !self.lying_disks.is_empty() && !self.is_unsafe
    }

    /// Whether rule 2 allows detectable corruption of the disk of `id`.
    fn may_corrupt(&self, id: NodeId) -> bool {
        !self.needs_clean_quorum() || self.has_clean_quorum_without(id)
    }

    /// Whether rule 2 still holds if the disk of `id` is corrupted as well.
    fn has_clean_quorum_without(&self, id: NodeId) -> bool {
        let clean = self.stable_members.difference(self.corrupted.with(id));
        self.has_phase1_quorum(clean) && (!self.may_reconfigure || self.has_phase2_quorum(clean))
    }

    /// Finds the bytes to corrupt for a plan line, if there are any and the rules allow it.
    pub(super) fn choose_bit_rot_target(
        &self,
        choose: Chooser,
        id: NodeId,
        part: BitRotPart,
        index: Option<u64>,
        corruption: Corruption,
    ) -> BitRotTarget {
        let disk = &self.disks[usize::from(id.0)];
        // A lying disk gets no bit rot (rule 5). Neither does a rejected old copy, because it must still show that it
        // was rejected.
        if disk.before_lie.is_some() || disk.is_rejected {
            return BitRotTarget::Forbidden;
        }
        let rng_key = [u64::from(id.0), part as u64, index.unwrap_or(0)];
        if part == BitRotPart::Identity {
            if !disk.corrupted_identity_slots.is_empty() && !self.allows_excess_corruption {
                return BitRotTarget::Forbidden;
            }
            let offset = choose.between(0, IDENTITY_SLOTS - 1, Stream::BitRot, &rng_key) * IDENTITY_SLOT_BYTES;
            return BitRotTarget::Bytes(None, FileId::Identity, (offset, IDENTITY_SLOT_BYTES));
        }
        if part == BitRotPart::Snapshot {
            return match disk.snapshot {
                None => BitRotTarget::Nothing,
                Some(_) if !self.may_corrupt(id) => BitRotTarget::Forbidden,
                Some(index) => BitRotTarget::Snapshot(FileId::Snapshot(index.0)),
            };
        }
        let is_undetectable = |file: FileId| {
            corruption == Corruption::OlderVersion
                && part != BitRotPart::Body
                && disk.records.last().is_some_and(|location| location.file == file)
        };
        if part == BitRotPart::Segment {
            let mut files: Vec<FileId> = disk.records.iter().map(|location| location.file).collect();
            files.dedup();
            files.retain(|file| !is_undetectable(*file));
            let last = (files.len() as u64).saturating_sub(1);
            return match files.get(choose.between(0, last, Stream::BitRot, &[rng_key[0], rng_key[1], last]) as usize) {
                None => BitRotTarget::Nothing,
                Some(_) if !self.may_corrupt(id) => BitRotTarget::Forbidden,
                Some(file) => BitRotTarget::Segment(*file),
            };
        }
        let file_allows = |location: &RecordLocation| {
            !is_undetectable(location.file)
                && (corruption != Corruption::Unreadable || !disk.has_undetectable_record(location.file))
        };
        let relies_on_parity =
            |location: &RecordLocation| part == BitRotPart::Body && location.relies_on_parity_against(corruption);
        let is_eligible = |(_, location): &&(usize, &RecordLocation)| {
            (location.allows_corruption_of(part) || relies_on_parity(location)) && file_allows(location)
        };
        let all: Vec<(usize, &RecordLocation)> = disk.records.iter().enumerate().collect();
        let found = match index {
            // The newest record of an index is the one that counts.
            Some(index) => all.iter().rev().find(|numbered| numbered.1.index == Index(index)).filter(is_eligible),
            None => {
                let mut eligible: Vec<&(usize, &RecordLocation)> = all.iter().filter(is_eligible).collect();
                // Records rely on parity only for a moment, so they are chosen whenever there are any.
                if eligible.iter().any(|(_, location)| relies_on_parity(location)) {
                    eligible.retain(|(_, location)| relies_on_parity(location));
                }
                let last = (eligible.len() as u64).saturating_sub(1);
                let pick = choose.between(0, last, Stream::BitRot, &[rng_key[0], rng_key[1], eligible.len() as u64]);
                eligible.get(pick as usize).copied()
            }
        };
        match found {
            None => BitRotTarget::Nothing,
            Some(_) if !self.may_corrupt(id) => BitRotTarget::Forbidden,
            Some((position, location)) => {
                let extent = if part == BitRotPart::Body {
                    location.body
                } else {
                    location.slot.expect("an eligible record has a slot")
                };
                BitRotTarget::Bytes(Some(*position), location.file, extent)
            }
        }
    }

    /// Picks the source of a misdirected write that overwrites the range `target`. The source is another range of the
    /// same kind in the same file.
    pub(super) fn misdirection_source(
        &self,
        choose: Chooser,
        id: NodeId,
        part: BitRotPart,
        file: FileId,
        target: (u64, u64),
    ) -> Option<(u64, u64)> {
        let records = self.disks[usize::from(id.0)].records.iter().filter(|location| location.file == file);
        let all: Vec<(u64, u64)> = match part {
            BitRotPart::Body => records.map(|location| location.body).collect(),
            BitRotPart::Slot => records.filter_map(|location| location.slot).collect(),
            BitRotPart::Identity => {
                (0..IDENTITY_SLOTS).map(|slot| (slot * IDENTITY_SLOT_BYTES, IDENTITY_SLOT_BYTES)).collect()
            }
            BitRotPart::Segment => Vec::new(),
            BitRotPart::Snapshot => {
                vec![(
                    target.0.saturating_sub(SNAPSHOT_BIT_ROT_BYTES).max(SNAPSHOT_HEADER_BYTES),
                    SNAPSHOT_BIT_ROT_BYTES,
                )]
            }
        };
        let others: Vec<(u64, u64)> = all.into_iter().filter(|other| other.0 != target.0).collect();
        let last = (others.len() as u64).checked_sub(1)?;
        others.get(choose.between(0, last, Stream::BitRot, &[u64::from(id.0), target.0, last]) as usize).copied()
    }

    /// Whether `record` is the position of the newest record on the disk of `id`. Always false without eager seals.
    pub(super) fn is_newest_sealed_eagerly(&self, id: NodeId, record: Option<usize>) -> bool {
        self.has_eager_seals && record.is_some_and(|record| record + 1 == self.disks[usize::from(id.0)].records.len())
    }

    /// Whether `record` is the position of a record on the disk of `id` that only parity protects.
    pub(super) fn relies_on_parity(&self, id: NodeId, record: Option<usize>) -> bool {
        record.is_some_and(|record| !self.disks[usize::from(id.0)].records[record].is_detectable())
    }

    /// Records that a bit of `range` is flipped. Returns whether that has happened before. The range decides which bit
    /// flips, so a second flip can undo the first.
    pub(super) fn record_bit_flip(&mut self, id: NodeId, range: (FileId, u64, u64)) -> bool {
        let flipped_ranges = &mut self.disks[usize::from(id.0)].flipped_ranges;
        let is_repeated = flipped_ranges.contains(&range);
        flipped_ranges.push(range);
        is_repeated
    }

    /// Records bit rot that has been injected. `record` is the position of the corrupted record, if any, in the disk's
    /// `records`. The last argument is the file, the offset and the length.
    pub(super) fn record_bit_rot(
        &mut self,
        id: NodeId,
        record: Option<usize>,
        part: BitRotPart,
        (file, offset, _): (FileId, u64, u64),
    ) {
        let disk = &mut self.disks[usize::from(id.0)];
        match record {
            None if part == BitRotPart::Segment => {
                disk.records.retain(|location| location.file != file);
                self.mark_corrupted(id);
            }
            None if part == BitRotPart::Snapshot => self.mark_corrupted(id),
            None => {
                disk.corrupted_identity_slots.push(offset);
                self.rotted_identities.insert(id);
            }
            Some(record) => {
                if !disk.records[record].is_detectable() {
                    disk.records.iter_mut().for_each(|location| location.has_parity = false);
                }
                self.mark_corrupted(id);
            }
        }
    }
}

/// The result of looking for bytes to corrupt.
#[derive(Debug)]
pub(super) enum BitRotTarget {
    /// There are no bytes of the requested kind.
    Nothing,
    /// Such bytes exist, but the rules forbid corrupting them.
    Forbidden,
    /// A range of bytes: the position of its record in the disk's `records`, the file, and offset and length.
    Bytes(Option<usize>, FileId, (u64, u64)),
    /// Any bytes of this snapshot file.
    Snapshot(FileId),
    /// The whole file.
    Segment(FileId),
}

/// Size of a snapshot's header in bytes.
pub(super) const SNAPSHOT_HEADER_BYTES: u64 = 4096;
/// The number of bytes that one bit rot fault corrupts in a snapshot.
pub(super) const SNAPSHOT_BIT_ROT_BYTES: u64 = 64;

/// Adds the location of a journal record, or of its id slot, to `records`.
fn add_location(records: &mut Vec<RecordLocation>, file: FileId, fact: &Fact, extent: (u64, u64)) {
    // At startup, a node rewrites existing records and slots. Their locations are already known.
    if records.iter().any(|known| known.file == file && (known.body == extent || known.slot == Some(extent))) {
        return;
    }
    let (view, index, digest) = match *fact {
        Fact::Accepted { view, index, digest } => (view, index, digest),
        Fact::Committed { index, digest } => (View::ZERO, index, digest),
        Fact::Slot { view, index, digest, .. } => {
            let same = |location: &&mut RecordLocation| {
                location.file == file && (location.view, location.index, location.digest) == (view, index, digest)
            };
            // Slots follow their records closely, so the search starts with the newest.
            if let Some(location) = records.iter_mut().rev().filter(|location| location.slot.is_none()).find(same) {
                location.slot = Some(extent);
            }
            return;
        }
        _ => return,
    };
    records.push(RecordLocation {
        file,
        view,
        index,
        digest,
        body: extent,
        slot: None,
        is_detection_guaranteed: false,
        has_parity: false,
    });
}

impl DiskState {
    /// A copy of the current state, without the saved states `before_lie` and `copy`.
    fn saved_state(&self) -> Box<DiskState> {
        Box::new(DiskState { before_lie: None, copy: None, ..self.clone() })
    }

    /// Whether corruption of the body of any record of the file could go unnoticed.
    fn has_undetectable_record(&self, file: FileId) -> bool {
        self.records.iter().any(|location| location.file == file && !location.is_detectable())
    }
}

impl RecordLocation {
    /// Whether rule 1 allows corrupting this part of the record.
    fn allows_corruption_of(&self, part: BitRotPart) -> bool {
        match part {
            BitRotPart::Body => self.is_detectable(),
            BitRotPart::Slot => self.slot.is_some(),
            BitRotPart::Identity | BitRotPart::Snapshot | BitRotPart::Segment => false,
        }
    }

    /// Whether the body has no slot yet, but recovery must restore it after this corruption.
    fn relies_on_parity_against(&self, corruption: Corruption) -> bool {
        let (offset, length) = self.body;
        let is_within_one_sector = match corruption {
            Corruption::Bit => true,
            Corruption::Unreadable | Corruption::Missing => false,
            _ => offset / SECTOR_BYTES == (offset + length - 1) / SECTOR_BYTES,
        };
        self.has_parity && !self.is_detectable() && is_within_one_sector
    }

    /// Whether recovery must notice corruption of the body.
    fn is_detectable(&self) -> bool {
        self.slot.is_some() || self.is_detection_guaranteed
    }
}

#[cfg(test)]
mod tests;
