//! Gives each cluster of a fleet its own ghost, and each data directory its [`Seat`].
//!
//! A new directory does not know its cluster until the bootstrap is complete. Until then it has a ghost to itself, and
//! then its model moves to the ghost of the cluster.
//!
//! The protocol assumes that a disk never goes back in time. So once a node runs on a copy that it does not
//! recognize, its cluster loses its ghost, and only the oracles of the fleet judge it. The same happens when a clone
//! begins to vote, or when old copies resume: see [`super::copies`].

use super::startup::genesis_of;
use crate::{
    coverage::CoveragePoint,
    oracles::{Kind, ghost::Ghost},
    scenario::NODES_MAX,
    world::{
        World,
        ghosts::{SCENARIO_GHOST, Seat},
    },
};
use iosdb_core::{ClusterId, Index, NodeId, Time, backup::Origin, journal::Recovered};
use std::{collections::BTreeMap, mem};

/// The position of each cluster's ghost, or `None` if the cluster has lost it.
pub(super) type ClusterGhosts = BTreeMap<ClusterId, Option<usize>>;

/// How a data directory came into being.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Provenance {
    /// It was created for a bootstrap, empty or with restored data.
    #[default]
    Founding,
    /// It was created empty, to join a running cluster.
    Joining,
    /// It is an old copy that its member does not recognize.
    Copied,
}

/// What a ghost must know about a data directory.
#[derive(Clone, Default)]
pub(super) struct DirectoryOrigin {
    pub provenance: Provenance,
    pub was_opened: bool,
    /// The index, log time and state hash of the restored data with which the directory began.
    base: Option<(Index, Time, u64)>,
}

impl World {
    /// Finds the seat of a node that has just opened, before its first step.
    pub(super) fn seat_opened_node(&mut self, machine_id: NodeId) {
        let node = self.node_at(machine_id).expect("it has just opened");
        let status = node.status();
        let base = (node.origin() != Origin::Empty).then_some((status.applied, status.log_time, status.state_hash));
        let origin = &mut self.directory(machine_id).origin;
        let is_first_start = !mem::replace(&mut origin.was_opened, true);
        match (origin.provenance, status.cluster) {
            (Provenance::Founding, _) if is_first_start => {
                origin.base = base;
                let ghost = self.create_ghost(machine_id);
                self.take_seat(machine_id, Seat { ghost, member: status.node });
            }
            (Provenance::Joining, Some(cluster)) if is_first_start => {
                if let Some(&Some(ghost)) = self.fleet.ghosts.get(&cluster) {
                    self.ghosts[ghost].on_disk_replaced(status.node);
                    self.take_seat(machine_id, Seat { ghost, member: status.node });
                }
            }
            _ => {}
        }
        self.move_to_ghost_of_cluster(machine_id);
    }

    /// Moves a node to the ghost of its cluster, if it has learned its cluster in its last step.
    pub(super) fn seat_bootstrapped_node(&mut self, machine_id: NodeId) {
        let Some(recovered) = self.driver(machine_id).recovery_before_bootstrap.take() else { return };
        let was_observed = self.is_in_scenario_cluster(machine_id);
        self.move_to_ghost_of_cluster(machine_id);
        if !was_observed && self.is_in_scenario_cluster(machine_id) {
            // To the oracles of the scenario's cluster, the member starts now.
            self.emit(Kind::MemberStarting(machine_id));
            self.emit(Kind::Opened { id: machine_id, recovered: &recovered, is_expected: true });
        }
        self.await_bootstrap(machine_id, recovered);
    }

    /// Keeps the result of a node's recovery until the node knows its cluster.
    pub(super) fn await_bootstrap(&mut self, machine_id: NodeId, recovered: Box<Recovered>) {
        if self.cluster_at(machine_id).is_none() {
            self.driver(machine_id).recovery_before_bootstrap = Some(recovered);
        }
    }

    fn move_to_ghost_of_cluster(&mut self, machine_id: NodeId) {
        let Some(cluster) = self.cluster_at(machine_id) else { return };
        if self.directory(machine_id).origin.provenance == Provenance::Copied {
            return self.dismiss_ghost(cluster);
        }
        let Some(seat) = self.processes[usize::from(machine_id.0)].seat else { return };
        if !self.fleet.ghosts.contains_key(&cluster) {
            let ghost = if self.founds_scenario_cluster(machine_id, seat) {
                SCENARIO_GHOST
            } else {
                self.outcome.coverage.insert(CoveragePoint::FurtherClusterHasGhost);
                self.create_ghost(machine_id)
            };
            self.fleet.ghosts.insert(cluster, Some(ghost));
        }
        match self.fleet.ghosts[&cluster] {
            None => self.processes[usize::from(machine_id.0)].seat = None,
            Some(ghost) if ghost == seat.ghost => {}
            Some(ghost) => {
                let [from, to] = self.ghosts.get_disjoint_mut([seat.ghost, ghost]).expect("the ghosts differ");
                to.take_member_from(from, seat.member);
                self.take_seat(machine_id, Seat { ghost, ..seat });
            }
        }
    }

    /// Whether the new cluster of this machine is the first one that is as the scenario describes it.
    fn founds_scenario_cluster(&self, machine_id: NodeId, seat: Seat) -> bool {
        let directory = &self.machine(machine_id).image.directory;
        let genesis = genesis_of(directory.metadata.as_ref().expect("its node is open"));
        !self.fleet.has_stopped_clients
            && !self.fleet.ghosts.values().any(|ghost| *ghost == Some(SCENARIO_GHOST))
            && seat.member == machine_id
            && directory.origin.base.is_none()
            && genesis.spec() == self.config.as_ref().expect("set before any node starts").configuration.spec()
    }

    /// Creates a ghost for a cluster that begins as the directory on this machine does, and returns its position.
    fn create_ghost(&mut self, machine_id: NodeId) -> usize {
        let directory = &self.machine(machine_id).image.directory;
        let genesis = genesis_of(directory.metadata.as_ref().expect("its node is open"));
        let mut ghost = Ghost::new(&genesis, NODES_MAX, &self.scenario.cluster.options, 0);
        if let Some((index, log_time, state_hash)) = directory.origin.base {
            ghost.begin_from_backup(index, log_time, state_hash);
        }
        self.ghosts.push(ghost);
        self.ghosts.len() - 1
    }

    /// Gives a seat to the directory on this machine. An earlier directory of the same member loses it.
    fn take_seat(&mut self, machine_id: NodeId, seat: Seat) {
        let is_in_scenario_cluster = self.is_in_scenario_cluster(machine_id);
        let was_reachable_by_clients = is_in_scenario_cluster && seat.ghost != SCENARIO_GHOST;
        // Clients and their oracles take the name of a machine for the id of its member.
        if was_reachable_by_clients || seat.ghost == SCENARIO_GHOST && seat.member != machine_id {
            self.stop_clients();
        }
        for process in &mut self.processes {
            process.seat.take_if(|taken| *taken == seat);
        }
        self.processes[usize::from(machine_id.0)].seat = Some(seat);
    }

    pub(super) fn dismiss_ghost(&mut self, cluster: ClusterId) {
        let Some(Some(ghost)) = self.fleet.ghosts.insert(cluster, None) else { return };
        if ghost == SCENARIO_GHOST {
            self.stop_clients();
        }
        for process in &mut self.processes {
            process.seat.take_if(|seat| seat.ghost == ghost);
        }
    }

    /// Checks all that the scenario's clients have seen, and then stops them and their oracles.
    pub(super) fn stop_clients(&mut self) {
        if !self.fleet.has_stopped_clients {
            self.check_clients_at_end();
            self.pause_all_clients();
            self.liveness.settles_at = Some(self.now());
            self.fleet.has_stopped_clients = true;
        }
    }

    /// Whether the oracles of the scenario's cluster may see an event.
    pub(in crate::world) fn concerns_scenario_cluster(&self, kind: &Kind<'_>) -> bool {
        !self.fleet.has_stopped_clients && kind.member().is_none_or(|id| self.is_in_scenario_cluster(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{oracle::Oracle, outcome::Counter};

    fn world_after(lines: &str) -> World {
        let mut world = World::default();
        let outcome = world
            .run(&format!("lifecycle\ncluster nodes=3 capacities=on upgraded_capacities=on\n{lines}").parse().unwrap());
        assert_eq!(outcome.violation, None);
        world.outcome = outcome;
        world
    }

    fn ghost_positions(world: &World) -> Vec<Option<usize>> {
        world.processes.iter().map(|process| process.seat.map(|seat| seat.ghost)).collect()
    }

    #[test]
    fn a_cluster_and_its_successor_each_have_a_ghost_that_follows_the_log() {
        let world = world_after("at 5s partition n2 | rest\nat 5s takeover n2\nrun 12s\nliveness off");
        let [Some(SCENARIO_GHOST), Some(SCENARIO_GHOST), Some(successor)] = ghost_positions(&world)[..] else {
            panic!("{:?}", ghost_positions(&world));
        };
        assert_ne!(successor, SCENARIO_GHOST);
        for (machine, ghost) in [(0, SCENARIO_GHOST), (2, successor)] {
            let applied = world.applied(NodeId(machine));
            assert!(world.ghosts[ghost].outcome(applied).is_some());
            assert!(world.ghosts[ghost].checks().get(Oracle::Agreement) > 0);
        }
    }

    #[test]
    fn members_that_join_a_successor_share_its_ghost() {
        let world = world_after("at 5s crash all\nat 5s takeover n2\nrun 12s");
        let positions = ghost_positions(&world);
        assert!(positions[2].is_some_and(|ghost| ghost != SCENARIO_GHOST));
        assert_eq!(positions, [positions[2]; 3]);
    }

    #[test]
    fn a_cluster_loses_its_ghost_and_its_clients_only_when_an_unrecognized_copy_runs() {
        let plan = "workload ops=20 think=100ms..200ms\nat 4s copy n1\nrun 8s\nliveness off\n";
        let world = world_after(plan);
        assert_eq!(ghost_positions(&world), [Some(SCENARIO_GHOST); 3]);
        assert!(!world.fleet.has_stopped_clients && world.outcome.counters.get(Counter::Replied) > 0);

        let world = world_after(&format!("{plan}at 6s restore n1 files"));
        assert_eq!(ghost_positions(&world), [Some(SCENARIO_GHOST); 3]);
        assert!(!world.fleet.has_stopped_clients && world.outcome.counters.get(Counter::CopiesRecognized) == 1);

        let world = world_after(&format!("{plan}at 6s restore n1"));
        assert_eq!(ghost_positions(&world), [None; 3]);
        assert!(world.fleet.has_stopped_clients);
        assert_eq!(world.outcome.checks.get(Oracle::Linearizability), 1);
    }
}
