//! Lets the running members dial each other until the world has settled.

use super::{Context, Process, Stop, World, guarantees};
use crate::{
    ids::{MachineId, MachineSet, MetadataId},
    rules::{Dial, Rules},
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
            if self.machines == before {
                return;
            }
        }
        context.violations.insert(Violation::NeverSettles);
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
                if self.connect(rules, dialer, *dial) {
                    admitted.push((dialer, dial.address));
                }
            }
        }
        for (dialer, acceptor) in admitted {
            self.exchange_hellos(rules, dialer, acceptor);
        }
    }

    /// Returns whether both gates admit the connection.
    fn connect(&mut self, rules: &mut Rules, dialer: MachineId, dial: Dial) -> bool {
        let exchange = rules.connect(self.member(dialer), dial, self.member(dial.address));
        self.store_after_handshake(rules, dialer, exchange.dialer, dial.address);
        self.store_after_handshake(rules, dial.address, exchange.acceptor, dialer);
        self.machine_mut(dialer).dialed = self.machine(dialer).dialed.with(dial.address);
        exchange.may_link
    }

    fn store_after_handshake(&mut self, rules: &Rules, machine: MachineId, metadata: MetadataId, peer: MachineId) {
        let was_quarantined = rules.is_quarantined(self.directory(machine));
        self.data_mut(machine).directory.metadata = metadata;
        if !rules.is_quarantined(self.directory(machine)) {
            self.data_mut(machine).stop = None;
        } else if !was_quarantined {
            let stop = |by| Stop { by, violation: guarantees::judge_stop(self, machine, peer) };
            self.data_mut(machine).stop = self.cluster_at(peer).map(stop);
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
