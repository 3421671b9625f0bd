//! The ghosts of a run: one for each cluster.
//!
//! Most runs have a single cluster, whose members have the ids of their machines. In a [fleet](super::fleet), clusters
//! come and go, so each data directory has a [`Seat`] that says which ghost follows it.

use super::{World, process::Process};
use crate::{
    oracle::Violation,
    oracles::{Kind, ghost::Ghost},
};
use iosdb_core::{Change, ConnectionId, NodeId, message::ClientRequest};

/// The position of the ghost of the *scenario's cluster*: the cluster that the line `cluster` describes, and that the
/// scenario's clients use.
pub(super) const SCENARIO_GHOST: usize = 0;

/// The place of a data directory in a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Seat {
    /// The position of the cluster's ghost.
    pub(super) ghost: usize,
    pub(super) member: NodeId,
}

impl Process {
    /// Whether a member of the scenario's cluster runs here. Clients reach no other node, and only its own ghost
    /// observes such a node.
    pub fn serves_clients(&self) -> bool {
        self.is_running() && self.is_in_scenario_cluster()
    }

    pub(super) fn is_in_scenario_cluster(&self) -> bool {
        self.seat == Some(Seat { ghost: SCENARIO_GHOST, member: self.id })
    }
}

impl World {
    /// The ghost of the scenario's cluster.
    pub fn ghost(&mut self) -> &mut Ghost {
        &mut self.ghosts[SCENARIO_GHOST]
    }

    pub(super) fn ghost_ref(&self) -> &Ghost {
        &self.ghosts[SCENARIO_GHOST]
    }

    /// Calls `observe` with the ghost that follows the directory on a machine, and with the directory's member id.
    #[inline(always)]
    pub(super) fn tell_ghost(&mut self, machine_id: NodeId, observe: impl FnOnce(&mut Ghost, NodeId)) {
        if let Some(Seat { ghost, member }) = self.processes[usize::from(machine_id.0)].seat {
            observe(&mut self.ghosts[ghost], member);
        }
    }

    /// The first violation that a ghost has found.
    #[inline]
    pub(super) fn ghost_violation(&self) -> Option<&Violation> {
        self.ghosts.iter().find_map(Ghost::violation)
    }

    pub(super) fn is_in_scenario_cluster(&self, machine_id: NodeId) -> bool {
        self.processes[usize::from(machine_id.0)].is_in_scenario_cluster()
    }

    /// Tells the ghost and the other oracles that a request is about to be passed to a node.
    pub fn observe_request(&mut self, id: NodeId, connection: ConnectionId, request: &ClientRequest) {
        self.outcome.coverage.record_request(request);
        self.tell_ghost(id, |ghost, member| ghost.on_request(member, connection, request));
        self.emit(Kind::RequestReceived { id, connection, request });
    }

    /// Tells the ghost and the other oracles that the leader on a machine may make this change by itself.
    pub(super) fn allow_change(&mut self, leader: NodeId, change: &Change) {
        if self.is_in_scenario_cluster(leader) {
            self.emit(Kind::ChangeRequested(change));
        }
        self.tell_ghost(leader, |ghost, _| ghost.on_change_requested(change));
    }
}
