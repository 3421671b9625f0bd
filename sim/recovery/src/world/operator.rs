//! Lists the actions that are possible in a state, and performs them.

use super::{Context, Data, Process, World, guarantees, process::Forcing};
use crate::{
    action::Action,
    ghost::{Fact, Overruling, Place},
    ids::{ClusterNumber, MachineId, MachineSet},
    member::{Backup, Flags, Marker, Voter},
    rules::Rules,
    violation::Violations,
};
use iosdb_core::NodeId;

impl World {
    pub fn actions(&self, rules: &Rules) -> Vec<Action> {
        let mut actions = Vec::new();
        let in_use = self.in_use();
        if !self.cut_off.is_empty() {
            actions.push(Action::Heal);
        }
        // Each partition is named by its smaller side.
        let is_smaller = |side: &MachineSet| {
            let rest = in_use.difference(*side);
            !side.is_empty() && (side.len(), *side) < (rest.len(), rest)
        };
        actions.extend(in_use.subsets().filter(is_smaller).map(Action::Partition));
        for machine in in_use.iter() {
            self.push_process_actions(machine, &mut actions);
            if self.machine(machine).data.is_some() {
                self.push_directory_actions(rules, machine, &mut actions);
            }
        }
        for leader in self.leaders().iter() {
            self.push_cluster_actions(leader, &mut actions);
        }
        self.push_backup_actions(&mut actions);
        actions
    }

    fn push_process_actions(&self, machine: MachineId, actions: &mut Vec<Action>) {
        match self.machine(machine).process {
            Process::Stopped => actions.push(Action::Start(machine)),
            Process::WaitsToJoin => actions.push(Action::Stop(machine)),
            Process::Paused => actions.extend([Action::Start(machine), Action::Stop(machine)]),
            Process::Running => actions.extend([Action::Stop(machine), Action::Pause(machine)]),
        }
    }

    fn push_directory_actions(&self, rules: &Rules, machine: MachineId, actions: &mut Vec<Action>) {
        let flags = self.machine(machine).flags.expect("a machine with data is in use");
        actions.push(Action::TakeOver(machine));
        actions.push(if flags.is_forced { Action::RemoveFlag(machine) } else { Action::Force(machine) });
        if flags.name != machine {
            actions.push(Action::ForceRenamed(machine));
        }
        if rules.is_quarantined(self.directory(machine)) {
            actions.push(Action::Resume(machine));
        } else if let Some(own) = self.cluster_at(machine) {
            let is_rival = |other: &ClusterNumber| {
                self.ghost.is_same_family(*other, own) && !self.ghost.is_in_lineage(*other, own)
            };
            actions.extend(self.ghost.clusters().filter(is_rival).map(|other| Action::Abandon(machine, other)));
        }
        if self.directory(machine).marker == Marker::Copy && self.running().contains(machine) {
            actions.push(Action::AcceptCopy(machine));
        }
        actions.push(Action::Wipe(machine));
        for to in self.all.filter(|other| self.machine(other).data.is_none()).iter() {
            actions.extend([Action::Move { from: machine, to }, Action::Copy { from: machine, to }]);
        }
    }

    fn push_cluster_actions(&self, at: MachineId, actions: &mut Vec<Action>) {
        let log = &self.directory(at).log;
        actions.extend(log.addresses().iter().map(|address| Action::Remove { at, address }));
        match log.reservation {
            Some((_, address)) => actions.push(Action::Remove { at, address }),
            None => {
                let free = self.all.difference(log.addresses()).difference(self.led_by(at));
                actions.extend(free.iter().map(|new| Action::Add { at, new }));
            }
        }
        actions.push(Action::BackUp(at));
    }

    fn push_backup_actions(&self, actions: &mut Vec<Action>) {
        // A spare machine is on no side of a partition until a member brings it into use.
        let usable = if self.cut_off.is_empty() { self.all } else { self.in_use() };
        let members = self.backup.addresses;
        actions.extend(usable.iter().map(MachineSet::only).map(|on| Action::Restore { on, members: on }));
        if members.len() > 1 && members.difference(usable).is_empty() {
            actions.push(Action::Restore { on: members, members });
            actions.extend(members.iter().map(|machine| Action::Restore { on: MachineSet::only(machine), members }));
        }
        actions.push(Action::SaveFiles);
        let saved = usable.filter(|machine| self.machine(machine).saved_files.is_some());
        actions.extend(saved.iter().map(|machine| Action::PutBack(MachineSet::only(machine))));
        if saved.len() > 1 {
            actions.push(Action::PutBack(saved));
        }
    }

    /// Performs `action`, lets the world settle, and returns the violations of the first four guarantees. An action
    /// that is not possible has no effect.
    pub fn perform(&mut self, rules: &mut Rules, action: Action) -> Violations {
        let mut context = Context { rules, violations: Violations::default() };
        self.apply(&mut context, action);
        self.settle(&mut context);
        guarantees::check_settled(self, &mut context.violations);
        self.serve_clients();
        self.normalize();
        context.violations
    }

    fn apply(&mut self, context: &mut Context<'_>, action: Action) {
        match action {
            Action::Partition(side) => self.partition(side),
            Action::Heal => self.partition(MachineSet::EMPTY),
            Action::Stop(machine) => self.stop(machine),
            Action::Pause(machine) if self.running().contains(machine) => {
                self.stop(machine);
                self.machine_mut(machine).process = Process::Paused;
            }
            Action::Pause(_) => {}
            Action::Start(machine) => match self.machine(machine).process {
                Process::Stopped => self.start(context, machine, false),
                Process::Paused => self.machine_mut(machine).process = Process::Running,
                Process::WaitsToJoin | Process::Running => {}
            },
            Action::TakeOver(machine) => {
                self.stop_and_settle(context, machine);
                self.take_over(context, machine, false);
                self.start(context, machine, false);
            }
            Action::Force(machine) => self.restart_with(context, machine, |flags| Flags { is_forced: true, ..flags }),
            Action::ForceRenamed(name) => {
                self.restart_with(context, name, |flags| Flags { name, is_forced: true, ..flags });
            }
            Action::RemoveFlag(machine) => {
                self.restart_with(context, machine, |flags| Flags { is_forced: false, ..flags });
            }
            Action::Resume(machine) => self.resume(context.rules, machine),
            Action::Abandon(machine, cluster) => self.abandon(context, machine, cluster),
            Action::Add { at, new } => self.add_member(context, at, new),
            Action::Remove { at, address } => self.remove_member(context.rules, at, address),
            Action::Wipe(machine) => self.wipe(machine),
            Action::Move { from, to } => self.move_member(context, from, to),
            Action::Copy { from, to } => self.copy_directory(from, to),
            Action::BackUp(machine) => self.back_up(context.rules, machine),
            Action::Restore { on, members } => self.restore(context, on, members),
            Action::SaveFiles => self.save_files(),
            Action::PutBack(machines) => self.put_back(context, machines),
            Action::AcceptCopy(machine) => self.accept_copy(machine),
        }
    }

    fn partition(&mut self, side: MachineSet) {
        self.cut_off = side;
        for inside in side.iter() {
            self.all.difference(side).iter().for_each(|outside| self.unlink(inside, outside));
        }
    }

    /// Puts a spare machine that comes into use on the side of `neighbor`.
    fn plug_in(&mut self, machine: MachineId, neighbor: MachineId) {
        if self.machine(machine).flags.is_none() && self.cut_off.contains(neighbor) {
            self.cut_off = self.cut_off.with(machine);
        }
    }

    fn restart_with(&mut self, context: &mut Context<'_>, machine: MachineId, change: impl Fn(Flags) -> Flags) {
        self.stop_and_settle(context, machine);
        self.machine_mut(machine).flags = self.machine(machine).flags.map(change);
        self.start_as(context, machine, false, Forcing::Intended);
    }

    fn resume(&mut self, rules: &mut Rules, machine: MachineId) {
        let Some(data) = &mut self.machine_mut(machine).data else { return };
        data.directory.metadata = rules.resume(&data.directory);
        if let Some(stop) = data.stop.take() {
            self.record_overruling(machine, stop.by);
        }
    }

    fn abandon(&mut self, context: &mut Context<'_>, machine: MachineId, against: ClusterNumber) {
        if self.cluster_at(machine).is_none() || self.ghost.clusters().all(|cluster| cluster != against) {
            return;
        }
        self.stop_and_settle(context, machine);
        self.data_mut(machine).directory.metadata = context.rules.abandon(self.directory(machine), against, self.now);
        self.record_overruling(machine, against);
        self.start(context, machine, false);
    }

    fn record_overruling(&mut self, machine: MachineId, against: ClusterNumber) {
        let overruling = Overruling { against, era: self.now, is_accepted: false };
        self.ghost.record(Fact::Overruling(overruling), MachineSet::only(machine));
    }

    fn add_member(&mut self, context: &mut Context<'_>, at: MachineId, new: MachineId) {
        let Some(leader) = self.machine(at).leader else { return };
        let mut log = self.directory(leader).log;
        if log.addresses().union(self.led_by(leader)).contains(new) {
            return;
        }
        let is_free = |node: &NodeId| log.voters().all(|voter| voter.node != *node);
        log.reservation = (new.0..).map(NodeId).find(is_free).map(|node| (node, new));
        log.epoch += 1;
        self.commit(context.rules, leader, log);
        self.erase(new);
        self.plug_in(new, leader);
        let listed = log.addresses().with(new);
        self.machine_mut(new).flags = Some(Flags { name: new, listed, joins: true, is_forced: false });
        self.start(context, new, false);
    }

    fn remove_member(&mut self, rules: &mut Rules, at: MachineId, address: MachineId) {
        let Some(leader) = self.machine(at).leader else { return };
        let earlier = self.directory(leader).log;
        let mut log = earlier.with_voters(earlier.voters().filter(|voter| voter.address != address));
        log.reservation.take_if(|(_, reserved)| *reserved == address);
        // A leader rejects a change after which the connected members would not be a quorum.
        if log == earlier || !self.is_quorum(&log, self.led_by(leader)) {
            return;
        }
        log.epoch += 1;
        let voter = earlier.voters().find(|voter| voter.address == address).map(|voter| voter.disk);
        let learner = self.machine(address).data.filter(|data| data.directory.log.cluster == log.cluster);
        if let Some(disk) = voter.or(learner.map(|data| data.directory.disk)) {
            self.ghost.record(Fact::Removal(disk), self.led_by(leader));
        }
        self.commit(rules, leader, log);
    }

    /// An initial member keeps its flags, as a machine whose disk has failed does. A spare machine is given back.
    fn wipe(&mut self, id: MachineId) {
        self.erase(id);
        let is_initial = self.initial_members.contains(id);
        let machine = self.machine_mut(id);
        let own_flags = |flags: Flags| Flags { name: id, listed: flags.listed.with(id), ..flags };
        machine.flags = machine.flags.filter(|_| is_initial).map(own_flags);
    }

    fn copy_directory(&mut self, from: MachineId, to: MachineId) {
        let source = *self.machine(from);
        let (Some(flags), Some(_)) = (source.flags, source.data) else { return };
        self.stop(to);
        self.plug_in(to, from);
        let target = self.machine_mut(to);
        target.flags = Some(Flags { is_forced: false, ..flags });
        target.data = source.data.map(|data| Data { has_seen_flag: false, ..data.copied() });
        self.ghost.copy(Place::Directory(from), Place::Directory(to), |_| true);
    }

    fn accept_copy(&mut self, machine: MachineId) {
        if let Some(data) = self.machine_mut(machine).data.as_mut().filter(|data| data.directory.is_copy()) {
            data.directory.marker = Marker::AcceptedCopy;
        }
    }

    fn move_member(&mut self, context: &mut Context<'_>, from: MachineId, to: MachineId) {
        let Some(data) = self.machine(from).data else { return };
        if let Some(leader) = self.machine(from).leader
            && let earlier = self.directory(leader).log
            && !earlier.addresses().contains(to)
            && earlier.reservation.is_none_or(|(_, reserved)| reserved != to)
        {
            let moved =
                |voter: Voter| if voter.disk == data.directory.disk { Voter { address: to, ..voter } } else { voter };
            let mut log = earlier.with_voters(earlier.voters().map(moved));
            log.epoch += 1;
            self.commit(context.rules, leader, log);
        }
        self.copy_directory(from, to);
        self.wipe(from);
        self.start(context, to, false);
    }

    fn back_up(&mut self, rules: &mut Rules, machine: MachineId) {
        let Some(cluster) = self.cluster_at(machine) else { return };
        let directory = self.directory(machine);
        self.backup = Backup { cluster, addresses: directory.log.addresses(), ancestry: rules.ancestry_of(directory) };
        self.ghost.copy(Place::Directory(machine), Place::Backup, |fact| matches!(fact, Fact::Write { .. }));
    }

    fn restore(&mut self, context: &mut Context<'_>, on: MachineSet, listed: MachineSet) {
        on.iter().for_each(|machine| self.erase(machine));
        self.run_protocol(context.rules);
        for name in on.iter() {
            self.machine_mut(name).flags = Some(Flags { name, listed, ..Flags::default() });
            self.start(context, name, true);
        }
    }

    fn save_files(&mut self) {
        for id in self.all.iter() {
            let machine = self.machine_mut(id);
            machine.saved_files = machine.flags.map(|flags| Flags { is_forced: false, ..flags }).zip(machine.data);
            self.ghost.copy(Place::Directory(id), Place::SavedFiles(id), |_| true);
        }
    }

    /// The machine's service definition is not part of the saved files, so a leftover flag stays.
    fn put_back(&mut self, context: &mut Context<'_>, machines: MachineSet) {
        let machines = machines.filter(|machine| self.machine(machine).saved_files.is_some());
        machines.iter().for_each(|machine| self.stop(machine));
        self.run_protocol(context.rules);
        for id in machines.iter() {
            let machine = self.machine_mut(id);
            let (flags, data) = machine.saved_files.expect("the others were left out");
            let is_forced = machine.flags.is_some_and(|flags| flags.is_forced);
            machine.flags = Some(Flags { is_forced, ..flags });
            machine.data = Some(data.copied());
            self.ghost.copy(Place::SavedFiles(id), Place::Directory(id), |_| true);
            self.start(context, id, false);
        }
    }
}
