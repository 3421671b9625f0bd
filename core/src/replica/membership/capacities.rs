//! The leader keeps the [capacities](crate::configuration::capacity) in the log up to date, and promotes no learner
//! that is too small.
//!
//! A new epoch begins with an election, so every change of the voters leads to [`Replica::adopt_capacities`]. The same
//! call repeats a proposal that was lost with its leader.

use crate::{
    configuration::capacity::Capacities,
    ids::{DiskNonce, NodeId},
    replica::{
        Replica,
        leader::Leader,
        member::{Member, Role},
    },
};
use alloc::{format, string::String};

impl Replica {
    /// Tells a leader whose window is about to open which capacities are in force.
    pub(crate) fn adopt_capacities(&mut self, capacities: Capacities) {
        self.member.role.leader_mut().capacities = capacities;
        self.update_capacities();
    }

    /// Schedules a proposal if the voters' capacities differ from those in the log.
    pub(crate) fn update_capacities(&mut self) {
        let logged = &self.member.role.leader().capacities;
        let capacity_of = |id| {
            let announced = self.member.links.voter(id).and_then(|disk| self.member.links.capacity(id, disk));
            if id == self.member.id {
                self.member.options.capacity
            } else if self.member.links.is_verified(id) {
                announced
            } else {
                // An earlier leader may have heard from this voter more recently.
                logged.0.get(&id).copied().or(announced)
            }
        };
        let current = Capacities(self.member.members().iter().filter_map(|id| Some((id, capacity_of(id)?))).collect());
        self.member.role.leader_mut().pending_capacities = (current != *logged).then_some(current);
    }

    #[inline]
    pub(crate) fn set_state_bytes(&mut self, bytes: u64) {
        if let Role::Leader(leader) = &mut self.member.role {
            leader.state_bytes = bytes;
        }
    }
}

/// Checks that a learner has room for the state. One that is as large as the smallest voter always passes, so
/// that a cluster above its quota can still replace its members.
pub(super) fn check_capacity(member: &Member, leader: &Leader, id: NodeId, disk: DiskNonce) -> Result<(), String> {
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
