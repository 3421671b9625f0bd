//! The leader keeps the [capacities](crate::configuration::capacity) in the log up to date, and promotes no learner
//! that is too small.
//!
//! A new epoch begins with an election, so every change of the voters leads to [`Replica::adopt_capacities`]. The same
//! call repeats a proposal that was lost with its leader.

use crate::{
    configuration::{
        capacity::{Capacities, Capacity},
        feature_level::LARGE_CAPACITY_FEATURE_LEVEL,
    },
    ids::{DataDirectoryId, NodeId, NodeSet},
    replica::{
        Replica,
        flow::control::{ControlEntry, Purpose},
        leader::Leader,
        member::Member,
        step_context::StepContext,
    },
};
use alloc::{format, string::String};

impl Replica {
    /// Tells a leader whose window is about to open which capacities are in force.
    pub(crate) fn adopt_capacities(&mut self, capacities: Capacities) {
        let Some(leader) = self.member.paxos.leader_mut() else { return };
        leader.capacities = capacities;
        self.update_capacities();
    }

    /// The capacity that this member announces.
    pub(crate) fn capacity(&self) -> Option<Capacity> {
        self.member.options.capacity
    }

    /// Switches to [`Options::upgraded_capacity`](crate::Options::upgraded_capacity) once this member's data directory
    /// has the feature level for it. If `is_running`, tells the other members. A member that misses the message keeps
    /// the smaller capacity in mind, which is safe, until the link is established again.
    #[inline]
    pub(crate) fn upgrade_capacity(&mut self, context: &mut StepContext, is_running: bool) {
        let is_upgraded = context.journal.feature_level() >= LARGE_CAPACITY_FEATURE_LEVEL;
        let Some(capacity) = self.member.options.upgraded_capacity.take_if(|_| is_upgraded) else { return };
        self.member.options.capacity = Some(capacity);
        if is_running {
            self.peer_evidence.repeat_hello(context, &self.member);
        }
        if self.member.paxos.has_recovered() {
            self.update_capacities();
        }
    }

    /// Schedules a proposal if the members' capacities or binaries differ from those in the log.
    pub(crate) fn update_capacities(&mut self) {
        let Some(leader) = self.member.paxos.leader() else { return };
        let logged = &leader.capacities;
        let capacity_of = |id| {
            let announced = self.member.links.voting_disk(id).and_then(|disk| self.member.links.capacity(id, disk));
            if id == self.member.id {
                self.member.options.capacity
            } else if self.member.links.is_verified(id) {
                announced
            } else {
                // An earlier leader may have heard from this voter more recently.
                logged.0.get(&id).copied().or(announced)
            }
        };
        let rows = self.member.members().iter().filter_map(|id| Some((id, capacity_of(id)?)));
        let binaries = self.member.binaries().into_iter().filter_map(|(id, binary)| Some((id, binary?.clone())));
        let current = exclude_small_voters(&self.member, leader, Capacities(rows.collect(), binaries.collect()));
        let entry = (current != *logged).then_some(ControlEntry::Capacities(current));
        self.set_control_entry(Purpose::Capacities, entry);
    }

    #[inline]
    pub(crate) fn set_state_bytes(&mut self, bytes: u64) {
        let Some(leader) = self.member.paxos.leader_mut() else { return };
        let is_outdated = |row: &Capacity| row.is_too_small_for(bytes) != row.is_left_out;
        if core::mem::replace(&mut leader.state_bytes, bytes) != bytes
            && leader.latest_capacities().0.values().any(is_outdated)
            && self.member.paxos.has_recovered()
        {
            self.update_capacities();
        }
    }
}

/// Excludes the voters that are too small for the state from the cluster's quota, if the others form both quorums. It
/// excludes all of them or none, because a single small voter that still counts would stop all growth.
fn exclude_small_voters(member: &Member, leader: &Leader, mut capacities: Capacities) -> Capacities {
    let mut small = NodeSet::EMPTY;
    for (id, row) in &capacities.0 {
        // A member that has grown to the size of the others counts again, even if the cluster is above its quota.
        let has_cluster_size =
            leader.capacities.lowest().is_some_and(|lowest| row.service_bytes >= lowest.service_bytes);
        let is_left_out = leader.capacities.leaves_out(*id) && !has_cluster_size;
        if (Capacity { is_left_out, ..*row }).is_too_small_for(leader.state_bytes) {
            small.insert(*id);
        }
    }
    let others = member.members().difference(small);
    let others_suffice = member.quorums().has_phase1_quorum(others) && member.quorums().has_phase2_quorum(others);
    capacities.0.iter_mut().for_each(|(id, row)| row.is_left_out = others_suffice && small.contains(*id));
    capacities
}

/// Checks that a learner has enough capacity for the state. A learner that is as large as the smallest voter always
/// passes, so that a cluster above its quota can still replace its members.
pub(super) fn check_capacity(
    member: &Member,
    leader: &Leader,
    id: NodeId,
    disk: DataDirectoryId,
) -> Result<(), String> {
    let size = leader.state_bytes;
    let needed = leader.capacities.lowest().map_or(size, |cluster| cluster.quota_bytes.min(size));
    match member.links.capacity(id, disk).map(|capacity| capacity.quota_bytes) {
        Some(quota) if quota < needed => Err(format!(
            "{id} is too small: it has room for {quota} bytes of data, and the cluster holds {size}; raise its \
             `memory`, `disk` or `max_state_bytes` and restart it, or delete keys"
        )),
        _ => Ok(()),
    }
}
