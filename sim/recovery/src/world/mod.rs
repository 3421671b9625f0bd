//! One state of the search: the machines, the network, the backups and the ghost state.
//!
//! After each action the world *settles*: members dial, exchange handshakes, elect leaders and catch up until nothing
//! changes any more. Then each cluster with a leader acknowledges a write. So "after a bounded time" means "in every
//! state", and the order in which members meet is explored through partitions, stops and starts.

mod copies;
pub mod guarantees;
mod network;
mod operator;
mod process;
mod protocol;

use crate::{
    action::Action,
    ghost::{Ghost, Origin, Place, Places},
    ids::{ClusterNumber, DiskId, Era, MACHINES_MAX, MachineId, MachineSet, MetadataId},
    member::{Backup, Directory, Flags, Member},
    rules::Rules,
    violation::{Violation, Violations},
};
use iosdb_core::NodeSet;
use std::fmt::Write;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Process {
    #[default]
    Stopped,
    /// It has no directory yet, and waits for a cluster that expects it.
    WaitsToJoin,
    Paused,
    Running,
}

/// A data directory, and what the ghost state knows about it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Data {
    pub directory: Directory,
    /// The origin of the cluster that this directory is about to bootstrap.
    pub pending_origin: Option<Origin>,
    /// Whether the latest start with this directory had `--force-new-cluster`.
    has_seen_flag: bool,
    pub stop: Option<Stop>,
}

impl Data {
    /// Whether it holds the state of an earlier cluster, and waits for the bootstrap.
    pub fn is_restored(&self) -> bool {
        self.pending_origin.is_some_and(|origin| origin != Origin::Empty)
    }

    fn copied(self) -> Self {
        Self { directory: self.directory.copied(), ..self }
    }
}

/// Why a directory is in a quarantine that an operator may lift.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Stop {
    pub by: ClusterNumber,
    /// Whether that cluster had overruled this one.
    pub is_overruled: bool,
    /// What it violates if this quarantine costs the cluster its quorum. `None` if it is justified.
    pub violation: Option<Violation>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Machine {
    /// `None` for a spare machine that is not in use.
    pub flags: Option<Flags>,
    pub data: Option<Data>,
    pub process: Process,
    pub links: MachineSet,
    /// The machines that it keeps dialing, and that respond without becoming a link.
    pub dialed: MachineSet,
    /// A machine whose gate admits this member, but whose node does not.
    pub rejected_by: Option<MachineId>,
    pub leader: Option<MachineId>,
    forks: NodeSet,
    saved_files: Option<(Flags, Data)>,
    disks_formatted: u8,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct World {
    machines: [Machine; MACHINES_MAX],
    pub all: MachineSet,
    pub initial_members: MachineSet,
    /// One side of the partition. Empty if the network is whole.
    cut_off: MachineSet,
    backup: Backup,
    now: Era,
    pub ghost: Ghost,
}

/// What the steps of one action share.
pub struct Context<'a> {
    pub rules: &'a mut Rules,
    pub violations: Violations,
}

impl World {
    /// A cluster that serves, with a backup and a file backup that are already out of date.
    pub fn new(rules: &mut Rules, members: u8, spares: u8) -> Self {
        assert!(members > 0 && usize::from(members + spares) <= MACHINES_MAX, "the number of machines is invalid");
        let initial_members = MachineSet::first(members);
        let mut world = Self {
            machines: Default::default(),
            all: MachineSet::first(members + spares),
            initial_members,
            cut_off: MachineSet::EMPTY,
            backup: Backup { cluster: ClusterNumber(0), addresses: initial_members, ancestry: MetadataId(0) },
            now: Era(0),
            ghost: Ghost::default(),
        };
        for name in initial_members.iter() {
            world.machine_mut(name).flags = Some(Flags { name, listed: initial_members, ..Flags::default() });
            world.perform(rules, Action::Start(name));
        }
        world.perform(rules, Action::BackUp(MachineId(0)));
        world.perform(rules, Action::SaveFiles);
        assert_eq!(world.serving(), initial_members, "the initial cluster serves");
        world
    }

    pub fn machine(&self, machine: MachineId) -> &Machine {
        &self.machines[machine.index()]
    }

    fn machine_mut(&mut self, machine: MachineId) -> &mut Machine {
        &mut self.machines[machine.index()]
    }

    /// Panics if the machine has no data. A running one always has.
    pub fn directory(&self, machine: MachineId) -> &Directory {
        &self.machine(machine).data.as_ref().expect("the machine has data").directory
    }

    fn data_mut(&mut self, machine: MachineId) -> &mut Data {
        self.machine_mut(machine).data.as_mut().expect("the machine has data")
    }

    pub fn cluster_at(&self, machine: MachineId) -> Option<ClusterNumber> {
        self.machine(machine).data.as_ref()?.directory.log.cluster
    }

    pub fn in_use(&self) -> MachineSet {
        self.all.filter(|machine| self.machine(machine).flags.is_some())
    }

    pub fn running(&self) -> MachineSet {
        self.all.filter(|machine| self.machine(machine).process == Process::Running)
    }

    /// The machines at which a write succeeds.
    pub fn serving(&self) -> MachineSet {
        self.all.filter(|machine| self.machine(machine).leader.is_some())
    }

    pub fn leaders(&self) -> MachineSet {
        self.all.filter(|machine| self.machine(machine).leader == Some(machine))
    }

    /// The machine `leader` and its followers.
    pub fn led_by(&self, leader: MachineId) -> MachineSet {
        self.all.filter(|machine| self.machine(machine).leader == Some(leader))
    }

    /// The machines on the same side of the partition, including `machine`.
    pub fn side_of(&self, machine: MachineId) -> MachineSet {
        if self.cut_off.contains(machine) { self.cut_off } else { self.all.difference(self.cut_off) }
    }

    /// The other running members that `machine` can reach.
    fn peers_of(&self, machine: MachineId) -> Vec<Member> {
        let peers = self.running().intersection(self.side_of(machine)).without(machine);
        peers.iter().map(|peer| self.member(peer)).collect()
    }

    /// The member on a machine that has data.
    pub fn member(&self, address: MachineId) -> Member {
        let Machine { flags, links, leader, forks, .. } = self.machine(address);
        let directory = *self.directory(address);
        let linked = || links.iter().map(|peer| self.directory(peer));
        let is_voter = |peer: &&Directory| directory.log.cluster.is_none() || directory.log.lists(peer.disk);
        let is_expected = |peer: &&Directory| directory.log.reservation.is_some_and(|(node, _)| node == peer.node);
        Member {
            address,
            name: flags.expect("a machine with data is in use").name,
            directory,
            leader: leader.map(|leader| self.directory(leader).node),
            linked_voters: linked().filter(is_voter).map(|peer| peer.node).collect(),
            linked_learner: linked().find(is_expected).map(|peer| peer.disk),
            forks: *forks,
            now: self.now,
        }
    }

    /// Brings the parts of the state that have several representations into one of them.
    fn normalize(&mut self) {
        let in_use = self.in_use();
        let side = self.cut_off.intersection(in_use);
        self.cut_off = side.min(in_use.difference(side));

        let machines = &self.machines;
        self.ghost.normalize(|disk: DiskId| {
            let mut places = Places::default();
            for (id, machine) in (0..).map(MachineId).zip(machines) {
                if machine.data.as_ref().is_some_and(|data| data.directory.disk == disk) {
                    places = places.with(Place::Directory(id));
                }
                if machine.saved_files.as_ref().is_some_and(|(_, data)| data.directory.disk == disk) {
                    places = places.with(Place::SavedFiles(id));
                }
            }
            places
        });
    }

    /// What each machine does, in one line.
    pub fn describe(&self) -> String {
        let mut descriptions = Vec::new();
        for id in self.in_use().iter() {
            let machine = self.machine(id);
            let mut text = id.to_string();
            if let Some(cluster) = self.cluster_at(id) {
                _ = write!(text, " ({cluster})");
            }
            _ = match (machine.process, &machine.data) {
                (Process::WaitsToJoin, _) => write!(text, " waits to join"),
                (_, None) => write!(text, " is empty"),
                (Process::Stopped, _) => write!(text, " is stopped"),
                (Process::Paused, _) => write!(text, " is paused"),
                (_, Some(data)) if data.directory.retirement.is_some() => write!(text, " is retired"),
                (_, Some(Data { stop: Some(stop), .. })) => write!(text, " yields to {}", stop.by),
                _ if machine.leader.is_some() => write!(text, " serves"),
                _ => write!(text, " has no leader"),
            };
            descriptions.push(text);
        }
        descriptions.join(", ")
    }
}
