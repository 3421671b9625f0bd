//! Lets the running members dial each other until the world has settled.

use super::{Context, Process, Stop, World, guarantees};
use crate::{
    ids::{MachineId, MachineSet, MetadataId},
    rules::{Dial, Duration, Rules},
    violation::Violation,
};

/// A world settles within a few rounds, unless the rules oscillate.
const ROUNDS_MAX: usize = 32;

impl World {
    pub(super) fn settle(&mut self, context: &mut Context<'_>) {
        for _ in 0..ROUNDS_MAX {
            let before = self.machines;
            for machine in self.all.filter(|machine| self.machine(machine).process == Process::WaitsToJoin).iter() {
                self.start(context, machine, false);
            }
            // A member that has just started has no links yet. So it meets everybody in reach before it finds a leader.
            self.run_protocol(context.rules);
            for machine in self.running().iter() {
                let metadata = context.rules.observe(None, self.member(machine));
                self.data_mut(machine).directory.metadata = metadata;
            }
            self.exchange_handshakes(context.rules);
            self.stop_removed_members(context.rules);
            if self.machines == before && !self.let_time_pass(context.rules) {
                return;
            }
        }
        context.violations.insert(Violation::NeverSettles);
    }

    /// Runs the rules that act only after some time. Returns whether that has changed anything.
    fn let_time_pass(&mut self, rules: &mut Rules) -> bool {
        let before = self.machines;
        for dialer in self.serving().iter() {
            let others = self.machine(dialer).dialed.intersection(self.serving());
            let others = others.difference(self.machine(dialer).links);
            if others.is_empty() {
                continue;
            }
            for dial in rules.dials(&self.member(dialer)).iter().filter(|dial| others.contains(dial.address)) {
                self.connect(rules, dialer, *dial, Duration::Lasting);
                if self.machines != before {
                    return true;
                }
            }
        }
        for machine in self.running().filter(|machine| rules.is_quarantined(self.directory(machine))).iter() {
            self.data_mut(machine).directory.metadata = rules.expire_timers(self.member(machine));
        }
        self.machines != before
    }

    fn exchange_handshakes(&mut self, rules: &mut Rules) {
        let running = self.running();
        // Both ends of a missing link dial, so the links change only after all handshakes of this round.
        let mut admitted = Vec::new();
        for dialer in running.iter() {
            let unlinked = running.intersection(self.side_of(dialer)).difference(self.machine(dialer).links);
            let unlinked = unlinked.without(dialer);
            let machine = self.machine_mut(dialer);
            machine.dialed = MachineSet::EMPTY;
            machine.rejected_by = None;
            if unlinked.is_empty() {
                continue;
            }
            for dial in rules.dials(&self.member(dialer)).iter().filter(|dial| unlinked.contains(dial.address)) {
                if self.connect(rules, dialer, *dial, Duration::OneHandshake) {
                    admitted.push((dialer, dial.address));
                }
            }
        }
        for (dialer, acceptor) in admitted {
            self.exchange_hellos(rules, dialer, acceptor);
        }
    }

    /// Returns whether both gates admit the connection.
    fn connect(&mut self, rules: &mut Rules, dialer: MachineId, dial: Dial, duration: Duration) -> bool {
        if let Some((caller, cluster)) = self.cluster_at(dialer).zip(self.cluster_at(dial.address))
            && self.directory(dialer).log.addresses().contains(dial.address)
        {
            self.ghost.record_call_as_voter(caller, cluster);
        }
        let exchange = rules.connect(self.member(dialer), dial, self.member(dial.address), duration);
        self.store_after_handshake(rules, dialer, exchange.dialer, dial.address);
        self.store_after_handshake(rules, dial.address, exchange.acceptor, dialer);
        for (machine, renews_link) in [dialer, dial.address].into_iter().zip(exchange.renews_link) {
            if let Some(leader) = self.machine(machine).leader.filter(|_| renews_link) {
                self.unlink(machine, leader);
            }
        }
        self.machine_mut(dialer).dialed = self.machine(dialer).dialed.with(dial.address);
        exchange.may_link
    }

    fn store_after_handshake(&mut self, rules: &Rules, machine: MachineId, metadata: MetadataId, peer: MachineId) {
        let was_quarantined = rules.is_quarantined(self.directory(machine));
        self.data_mut(machine).directory.metadata = metadata;
        if !rules.is_quarantined(self.directory(machine)) {
            self.data_mut(machine).stop = None;
        } else if !was_quarantined {
            let stop = |by| Stop {
                by,
                is_overruled: guarantees::is_overruled(self, machine, peer, by),
                violation: guarantees::judge_stop(self, machine, peer, by),
            };
            self.data_mut(machine).stop = rules.winner_of(self.directory(machine)).map(stop);
            self.close_links(machine);
        }
    }

    pub(super) fn close_links(&mut self, machine: MachineId) {
        for peer in self.all.iter() {
            self.unlink(machine, peer);
        }
        self.machine_mut(machine).leader = None;
    }

    pub(super) fn unlink(&mut self, first: MachineId, second: MachineId) {
        for (own, peer) in [(first, second), (second, first)] {
            let machine = self.machine_mut(own);
            machine.links = machine.links.without(peer);
            machine.leader.take_if(|leader| *leader == peer);
        }
    }
}
