//! Membership changes: new disks join, an operator adds and removes voters, and removed members stop.

use super::{Fault, Occurrence};
use crate::{
    choice::Stream,
    coverage::{CoveragePoint, sometimes},
    outcome::Counter,
    scenario::{
        Target,
        faults::{Members, Replace},
    },
    world::{World, lying_disk::DiskVersion, scheduled::Scheduled, trace_event::FaultText},
};
use iosdb_core::{Edit, Epoch, Membership, Nanos, NodeId, NodeSet, QuorumSpec, Setting, journal};

/// How long a machine with an empty disk takes to start.
const JOIN_DELAY: Nanos = Nanos::millis(10);

impl Fault for Replace {
    /// Replaces the disk, if the member may lose a whole disk (rule 4 in `fault_budget/`). Once the new disk has
    /// joined, each later occurrence of this fault asks the leader to make that disk a voter.
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let node = occurrence.node();
        if occurrence.nth == 0 || !world.has_joined(node) {
            return world.try_allow_disk_loss(self.node, node) && world.join_with_empty_disk(node);
        }
        if let Some(membership) = world.membership_of(Target::Leader) {
            world.request_edit(&membership, &Edit { replace: NodeSet::only(node), ..Edit::default() }, false);
        }
        true
    }

    fn end(&self, _: &mut World, _: Occurrence, _: bool) -> bool {
        true
    }
}

impl Fault for Members {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        if let Some(membership) = world.membership_of(Target::Leader) {
            let rng_key = [occurrence.line as u64, u64::from(occurrence.nth)];
            let force = world.choose.chance(500_000, Stream::ForcedChange, &rng_key);
            world.step_towards_members(&membership, self.nodes, force);
        }
        true
    }

    fn end(&self, _: &mut World, _: Occurrence, _: bool) -> bool {
        true
    }
}

impl World {
    /// Takes the operator's next step towards the `wanted` members: starts the spare machines among them with empty
    /// disks, and requests the membership change.
    fn step_towards_members(&mut self, membership: &Membership, wanted: NodeSet, force: bool) {
        let members: NodeSet = membership.voters.keys().copied().collect();
        let add = wanted.difference(members);
        let mut remove = members.difference(wanted);
        for id in add.iter() {
            let process = &self.processes[usize::from(id.0)];
            if process.is_spare && !process.is_running() {
                self.join_with_empty_disk(id);
            }
        }
        if wanted.intersection(members).is_empty() {
            // All current members are leaving, so no voter could take over the leadership yet. The leader is removed in
            // a later step.
            remove.remove(membership.node);
        }
        if self.offer_to_workloads(|workload, world| workload.change_members(world, add, remove)) {
            return;
        }
        let needs_new_quorum_spec = membership.in_force.draft.quorum.describes_members() && wanted != members;
        let settings = needs_new_quorum_spec.then_some(Setting::Quorum(QuorumSpec::Majority)).into_iter().collect();
        let roles = self.scenario.cluster.roles.clone().into_iter().filter(|(id, _)| add.contains(*id)).collect();
        self.request_edit(membership, &Edit { add, remove, roles, settings, ..Edit::default() }, force);
    }

    /// Gives a machine an empty disk, so that the machine joins the running cluster. Returns false if no running member
    /// is bootstrapped.
    pub(super) fn join_with_empty_disk(&mut self, id: NodeId) -> bool {
        let bootstrapped = self.processes.iter().find_map(|process| process.node.as_ref()?.membership().bootstrapped);
        let Some(bootstrapped) = bootstrapped else { return false };
        if !self.crash_member(id, true, Some(JOIN_DELAY)) {
            let incarnation = self.processes[usize::from(id.0)].incarnation;
            self.schedule_after(Some(JOIN_DELAY), Scheduled::Start { node: id, incarnation });
        }
        let process = &mut self.processes[usize::from(id.0)];
        process.disk.wipe();
        process.incarnation_at_copy = None;
        process.disk_version = DiskVersion::Current;
        process.is_copy = false;
        process.is_spare = false;
        let random_u64 =
            |half| self.choose.u64(Stream::DataDirectoryId, &[u64::from(id.0), half, u64::from(process.incarnation)]);
        let data_directory_id = u128::from(random_u64(0)) << 64 | u128::from(random_u64(1));
        self.budget.record_join(id);
        self.processes[usize::from(id.0)].has_joined = true;
        let configuration = &self.config.as_ref().expect("set before any node starts").configuration;
        let actions = journal::format_to_join(id, data_directory_id, configuration, bootstrapped)
            .expect("the bootstrap record matches the run's first configuration");
        for action in actions {
            self.budget.record_durable(id, &action);
            self.processes[usize::from(id.0)].disk.apply_now(action);
        }
        self.ghost().on_disk_replaced(id);
        self.outcome.counters.count(Counter::DisksReplaced);
        self.trace_member_fault(id, || FaultText {
            label: "new disk",
            trace: "disk is replaced by an empty one".into(),
            explanation: format!("{id} gets an empty disk, which joins the cluster."),
        });
        true
    }

    /// Stops a removed member permanently. Its machine may join again with an empty disk.
    pub(in crate::world) fn stop_removed_member(&mut self, id: NodeId, epoch: Epoch) {
        let now = self.now();
        self.ghost().on_leave(now, id, epoch);
        self.terminate_process(id, false, None);
        self.budget.record_removal(id);
        self.processes[usize::from(id.0)].is_spare = true;
        self.outcome.coverage.insert(CoveragePoint::MemberLeft);
        let initial_members = self.scenario.cluster.initial_members();
        let is_gone = |id: &NodeId| self.processes[usize::from(id.0)].is_spare || self.has_joined(*id);
        let all_gone = initial_members.len() > 1 && initial_members.iter().all(is_gone);
        sometimes!(self.outcome, AllInitialMembersLeft, all_gone);
    }

    /// The machine that a client reaches at the address of `id`. When a member is removed, the operator redirects its
    /// address to a remaining member, because clients may know no other address.
    pub(in crate::world) fn machine_at(&self, id: NodeId) -> NodeId {
        let process = &self.processes[usize::from(id.0)];
        let is_member = || self.ghost_ref().last_members().contains(&id);
        if process.is_running() && !process.paused || is_member() {
            id
        } else {
            self.budget.stable_members().iter().next().unwrap_or(id)
        }
    }
}
