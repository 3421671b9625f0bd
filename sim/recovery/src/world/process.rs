//! Starts and stops processes, and performs the steps of a start.

use super::{Context, Data, Process, Stop, World, guarantees};
use crate::{
    ghost::{Fact, Origin, Place},
    ids::{DiskId, Era, MachineId, MachineSet, MetadataId},
    member::{Directory, Log, Marker, Standing, Voter},
    rules::{Start, StartStep},
    violation::Violation,
};
use iosdb_core::{NodeId, NodeSet};

impl World {
    pub(super) fn stop(&mut self, machine: MachineId) {
        self.close_links(machine);
        let machine = self.machine_mut(machine);
        machine.process = Process::Stopped;
        machine.dialed = MachineSet::EMPTY;
        machine.rejected_by = None;
        machine.forks = NodeSet::EMPTY;
    }

    /// Stops a member, and gives the others the time to notice.
    pub(super) fn stop_and_settle(&mut self, context: &mut Context<'_>, machine: MachineId) {
        let had_links = !self.machine(machine).links.is_empty();
        self.stop(machine);
        if had_links {
            self.run_protocol(context.rules);
        }
    }

    pub(super) fn erase(&mut self, machine: MachineId) {
        self.stop(machine);
        self.machine_mut(machine).data = None;
        self.ghost.erase(Place::Directory(machine));
    }

    /// Starts a process with the machine's flags. `has_backup` says that a tool has put the backup into its directory.
    pub(super) fn start(&mut self, context: &mut Context<'_>, machine: MachineId, has_backup: bool) {
        self.start_as(context, machine, has_backup, Forcing::LeftOver);
    }

    pub(super) fn start_as(
        &mut self,
        context: &mut Context<'_>,
        machine: MachineId,
        has_backup: bool,
        forcing: Forcing,
    ) {
        let Some(flags) = self.machine(machine).flags else { return };
        let mut start = Start::new(machine, flags, self.now);
        let peers = self.peers_of(machine);
        let violation_if_forced = match (forcing, self.machine(machine).data) {
            (Forcing::Intended, _) => None,
            (Forcing::LeftOver, Some(Data { has_seen_flag: true, .. })) => Some(Violation::LeftoverFlagActs),
            (Forcing::LeftOver, _) => Some(Violation::LeftoverFlagActsOnOtherDirectory),
        };
        self.machine_mut(machine).process = loop {
            let own = self.machine(machine).data.is_some().then(|| self.member(machine));
            match start.next_step(context.rules, own, has_backup.then_some(&self.backup), &peers) {
                StartStep::Bootstrap(metadata) => self.install_initial_disk(machine, flags.listed, metadata, false),
                StartStep::Restore(metadata) => self.install_initial_disk(machine, flags.listed, metadata, true),
                StartStep::Join { node, mut log, metadata } => {
                    self.erase(machine);
                    log.era = Era(0);
                    self.install(machine, node, log, metadata).directory.standing = Standing::Joined;
                }
                StartStep::TakeOver => {
                    if self.take_over(context, machine, true) {
                        context.violations.extend(violation_if_forced);
                    }
                }
                StartStep::Clone(metadata) => {
                    self.install_from_survivor(machine, metadata, Origin::Clone);
                    context.violations.extend(violation_if_forced);
                }
                StartStep::Store(metadata) => self.data_mut(machine).directory.metadata = metadata,
                StartStep::Wait => break Process::WaitsToJoin,
                StartStep::Exit => break Process::Stopped,
                StartStep::Open => break Process::Running,
            }
        };
        if let Some(data) = &mut self.machine_mut(machine).data {
            data.has_seen_flag = flags.is_forced;
        }
        if let Some(Data { directory, stop: None, .. }) = self.machine(machine).data
            && let Some(by) = context.rules.winner_of(&directory)
        {
            self.data_mut(machine).stop =
                Some(Stop { by, is_overruled: false, violation: guarantees::judge_stop_at_start(self, machine, by) });
        }
        if has_backup {
            context.violations.extend(guarantees::check_restore(self, machine, self.backup.addresses));
        }
    }

    fn install(&mut self, id: MachineId, node: NodeId, log: Log, metadata: MetadataId) -> &mut Data {
        let machine = self.machine_mut(id);
        machine.disks_formatted += 1;
        let disk = DiskId { machine: id, serial: machine.disks_formatted };
        let directory = Directory {
            disk,
            node,
            log,
            standing: Standing::Initial,
            has_promised: false,
            retirement: None,
            marker: Marker::Original,
            metadata,
        };
        machine.data.insert(Data { directory, pending_origin: None, has_seen_flag: false, stop: None })
    }

    fn install_initial_disk(
        &mut self,
        machine: MachineId,
        listed: MachineSet,
        metadata: MetadataId,
        is_restored: bool,
    ) {
        self.erase(machine);
        let origin = if is_restored {
            self.ghost.copy(Place::Backup, Place::Directory(machine), |_| true);
            let is_elsewhere = listed.intersection(self.backup.addresses).is_empty();
            let cluster = self.backup.cluster;
            if is_elsewhere { Origin::Drill { source: cluster } } else { Origin::Restore { parent: cluster } }
        } else {
            Origin::Empty
        };
        let log = Log::before_bootstrap(listed);
        let own = log.voters().find(|voter| voter.address == machine).expect("a member lists itself");
        self.install(machine, own.node, log, metadata).pending_origin = Some(origin);
    }

    fn install_from_survivor(&mut self, address: MachineId, metadata: MetadataId, origin: Origin) {
        let member = self.member(address);
        let node = member.directory.node;
        let log = Log::default().with_voters([Voter { node, disk: DiskId::default(), address, name: member.name }]);
        let place = Place::Directory(address);
        self.ghost.copy(place, place, |fact| !matches!(fact, Fact::Activity(_)));
        self.install(address, node, log, metadata).pending_origin = Some(origin);
    }

    /// Returns whether the stopped member on `machine` has taken over.
    pub(super) fn take_over(&mut self, context: &mut Context<'_>, machine: MachineId, is_forced: bool) -> bool {
        let Some(parent) = self.cluster_at(machine) else { return false };
        let member = self.member(machine);
        let Some(successor) = context.rules.take_over(member, self.peers_of(machine), is_forced) else { return false };
        guarantees::check_takeover(self, machine, &successor, is_forced, &mut context.violations);
        let survivor = member.directory.disk;
        self.install_from_survivor(machine, successor.metadata, Origin::Takeover { parent, survivor });
        true
    }
}

/// Why a start may have `--force-new-cluster`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Forcing {
    /// The operator has added the flag for this start.
    Intended,
    LeftOver,
}
