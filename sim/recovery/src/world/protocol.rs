//! The abstract log: what the consensus protocol achieves, without its messages.
//!
//! A voter that is linked to a majority, and has the most recent log among them, leads. Its followers get its log at
//! once. The protocol's own defenses are reduced to their effect: a voter that has seen a later life of a disk retires
//! an old copy of it, and members whose logs have forked have no link. [`super::copies`] decides when a copy votes.

use super::{Process, World};
use crate::{
    ghost::Fact,
    ids::{Era, MachineId, MachineSet},
    member::{Log, Retirement, Standing, Voter},
    rules::Rules,
};

impl World {
    pub(super) fn run_protocol(&mut self, rules: &mut Rules) {
        let active = self.running().filter(|machine| !self.is_isolated(rules, machine));
        for machine in active.iter() {
            self.machine_mut(machine).leader = None;
            if self.can_bootstrap(machine) {
                self.bootstrap(machine);
            }
            self.catch_up_with_peers(rules, machine);
        }
        for candidate in active.iter() {
            if let Some(group) = self.electorate_of(rules, candidate) {
                self.lead(rules, candidate, group);
            }
        }
    }

    fn is_isolated(&self, rules: &Rules, machine: MachineId) -> bool {
        let directory = self.directory(machine);
        directory.retirement.is_some() || rules.is_quarantined(directory)
    }

    /// Decides whether the nodes accept a connection that both gates have admitted.
    pub(super) fn exchange_hellos(&mut self, rules: &Rules, dialer: MachineId, acceptor: MachineId) {
        if self.is_isolated(rules, dialer) || self.is_isolated(rules, acceptor) {
            return;
        }
        if !self.have_same_genesis(dialer, acceptor) {
            self.machine_mut(dialer).rejected_by = Some(acceptor);
            return;
        }
        match (self.exposes(dialer, acceptor), self.exposes(acceptor, dialer)) {
            // A member believes nothing from a peer that it rejects.
            (true, true) => self.machine_mut(dialer).rejected_by = Some(acceptor),
            (true, false) => self.retire(acceptor, Retirement::OldCopy),
            (false, true) => self.retire(dialer, Retirement::OldCopy),
            (false, false) if self.have_forked(dialer, acceptor) => {
                for (own, peer) in [(dialer, acceptor), (acceptor, dialer)] {
                    self.machine_mut(own).forks = self.machine(own).forks.with(self.directory(peer).node);
                }
                if self.machine(acceptor).leader.is_some() && self.machine(dialer).leader.is_none() {
                    self.retire(dialer, Retirement::Forked);
                }
            }
            (false, false) => {
                for (own, peer) in [(dialer, acceptor), (acceptor, dialer)] {
                    self.machine_mut(own).links = self.machine(own).links.with(peer);
                    self.machine_mut(own).forks = self.machine(own).forks.without(self.directory(peer).node);
                    self.ghost.record(Fact::Activity(self.directory(own).disk), MachineSet::only(own).with(peer));
                }
            }
        }
    }

    fn have_same_genesis(&self, first: MachineId, second: MachineId) -> bool {
        if self.cluster_at(first).is_some() || self.cluster_at(second).is_some() {
            return self.cluster_at(first) == self.cluster_at(second);
        }
        self.directory(first).log == self.directory(second).log
            && !self.ghost.has_writes_beyond(first, second)
            && !self.ghost.has_writes_beyond(second, first)
    }

    /// Whether `witness` is a voter that has seen activity of the disk on `machine` which that directory lacks. A
    /// copy that has resumed has replaced what the witness saw before, unless that was in a later epoch.
    fn exposes(&self, witness: MachineId, machine: MachineId) -> bool {
        let log = &self.directory(machine).log;
        let witness_log = &self.directory(witness).log;
        if log.resumed_in > witness_log.resumed_in && log.epoch >= witness_log.epoch {
            return false;
        }
        let activity = Fact::Activity(self.directory(machine).disk);
        self.directory(witness).votes() && self.ghost.facts_beyond(witness, machine).any(|fact| fact == activity)
    }

    fn have_forked(&self, first: MachineId, second: MachineId) -> bool {
        self.ghost.has_writes_beyond(first, second) && self.ghost.has_writes_beyond(second, first)
    }

    fn retire(&mut self, machine: MachineId, reason: Retirement) {
        self.data_mut(machine).directory.retirement = Some(reason);
        self.close_links(machine);
    }

    fn can_bootstrap(&self, machine: MachineId) -> bool {
        let log = &self.directory(machine).log;
        let group = self.machine(machine).links.with(machine);
        let is_present = |voter: Voter| group.iter().any(|member| self.directory(member).node == voter.node);
        log.cluster.is_none() && log.voters().all(is_present)
    }

    fn bootstrap(&mut self, machine: MachineId) {
        let group = self.machine(machine).links.with(machine);
        let data = *self.data_mut(machine);
        let with_disk = |voter: Voter| {
            let directories = group.iter().map(|member| self.directory(member));
            directories.filter(|own| own.node == voter.node).map(|own| Voter { disk: own.disk, ..voter }).next()
        };
        let mut log = data.directory.log.with_voters(data.directory.log.voters().filter_map(with_disk));
        log.cluster = Some(self.ghost.add_cluster(data.pending_origin.expect("a new disk has an origin")));
        log.era = if data.is_restored() { self.read_clock() } else { Era(0) };
        for member in group.iter() {
            let data = self.data_mut(member);
            data.directory.log = log;
            data.pending_origin = None;
        }
    }

    /// Begins an era whose revisions are above all earlier ones.
    fn read_clock(&mut self) -> Era {
        self.now = Era(self.now.0 + 1);
        self.now
    }

    /// The members that follow `candidate`, including itself, if it wins an election.
    fn electorate_of(&self, rules: &Rules, candidate: MachineId) -> Option<MachineSet> {
        let directory = self.directory(candidate);
        let machine = self.machine(candidate);
        if machine.process != Process::Running || machine.leader.is_some() || !directory.log.lists(directory.disk) {
            return None;
        }
        let is_ahead = |peer| {
            let log = &self.directory(peer).log;
            self.ghost.has_writes_beyond(peer, candidate)
                || !self.ghost.has_writes_beyond(candidate, peer)
                    && (log.epoch, log.era) > (directory.log.epoch, directory.log.era)
        };
        let ahead = machine.links.filter(is_ahead);
        if ahead.iter().any(|peer| self.directory(peer).votes()) {
            return None;
        }
        let followers = machine.links.difference(ahead).filter(|peer| self.machine(peer).leader.is_none());
        let group = followers.with(candidate);
        let group = group.difference(self.waiting_copies(rules, group));
        let is_elected = group.contains(candidate) && self.is_quorum(&directory.log, group);
        (directory.log.cluster.is_some() && is_elected).then_some(group)
    }

    /// Whether the directories on `machines` include a majority of the voters of `log`.
    pub fn is_quorum(&self, log: &Log, machines: MachineSet) -> bool {
        let is_present = |voter: &Voter| machines.iter().any(|machine| self.directory(machine).disk == voter.disk);
        log.is_majority(log.voters().filter(is_present).count())
    }

    fn lead(&mut self, rules: &mut Rules, leader: MachineId, group: MachineSet) {
        for member in group.iter() {
            self.machine_mut(member).leader = Some(leader);
        }
        let mut log = self.directory(leader).log;
        // A removed member has no say.
        let is_expected = |member| log.reservation.is_some_and(|(_, address)| address == member);
        let members = group.filter(|member| log.lists(self.directory(member).disk) || is_expected(member));
        self.ghost.accept_overrulings(members);
        if rules.must_raise_revision(self.directory(leader)) {
            log.era = self.read_clock();
        }
        if self.has_resuming_copy(rules, group) {
            log.era = self.read_clock();
            log.resumed_in = log.era;
            self.ghost.record_resumption(log.cluster.expect("a leader has a cluster"), log.era);
        }
        self.resolve_copies(group);
        // The learner is promoted one round after it has caught up, so that the gates see it as a learner first.
        if let Some((node, address)) = log.reservation
            && let Some(learner) = group.iter().map(|member| self.directory(member)).find(|own| own.node == node)
            && learner.has_promised
            && learner.standing == Standing::Joined
        {
            log = log.with_voters(log.voters().chain([Voter { node, disk: learner.disk, address, name: address }]));
            log.reservation = None;
            log.epoch += 1;
        }
        self.commit(rules, leader, log);
    }

    /// Gives `log` to the leader and its followers.
    pub(super) fn commit(&mut self, rules: &mut Rules, leader: MachineId, log: Log) {
        let group = self.led_by(leader);
        self.ghost.replicate(leader, group);
        for machine in group.iter() {
            self.data_mut(machine).directory.has_promised = true;
            self.adopt(rules, machine, log);
        }
    }

    /// A member that meets a peer in a later epoch fetches that peer's log, even without a leader.
    fn catch_up_with_peers(&mut self, rules: &mut Rules, machine: MachineId) {
        for peer in self.machine(machine).links.iter() {
            let log = self.directory(peer).log;
            if log.epoch > self.directory(machine).log.epoch && !self.ghost.has_writes_beyond(machine, peer) {
                self.ghost.replicate(peer, MachineSet::only(machine));
                self.adopt(rules, machine, log);
            }
        }
    }

    fn adopt(&mut self, rules: &mut Rules, machine: MachineId, log: Log) {
        if self.directory(machine).log == log {
            return;
        }
        let earlier = self.member(machine);
        let directory = &mut self.data_mut(machine).directory;
        directory.log = log;
        let is_expected = log.reservation.is_some_and(|(node, _)| node == directory.node);
        if !directory.votes() && (earlier.directory.votes() || !is_expected) {
            directory.standing = Standing::Removed;
        }
        self.data_mut(machine).directory.metadata = rules.observe(Some(earlier), self.member(machine));
    }

    /// A member that knows of its removal exits, but only after it has had the time for a round of handshakes.
    pub(super) fn stop_removed_members(&mut self, rules: &Rules) {
        for machine in self.running().iter() {
            if self.directory(machine).standing == Standing::Removed && !self.is_isolated(rules, machine) {
                self.stop(machine);
            }
        }
    }

    /// Lets each cluster with a leader acknowledge a write, and each member see the activity of its peers.
    pub(super) fn serve_clients(&mut self) {
        for leader in self.leaders().iter() {
            let Log { cluster, era, .. } = self.directory(leader).log;
            let cluster = cluster.expect("a leader has a cluster");
            self.ghost.record(Fact::Write { cluster, era }, self.led_by(leader));
        }
        for machine in self.running().iter() {
            self.ghost.record(Fact::Activity(self.directory(machine).disk), self.machine(machine).links.with(machine));
        }
    }
}
