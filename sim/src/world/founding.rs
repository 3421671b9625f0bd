//! Formats the members' disks, empty or with the state of a backup.

use super::World;
use crate::{choice::Stream, outcome::Counter, simulation::AnyService};
use ios_core::{
    backup::{DISTANCE, Restoration},
    configuration::Configuration,
    ids::{DiskNonce, NodeId},
    interface::DiskAction,
    journal,
    service::{Machine, Service},
};

impl World {
    pub(super) fn format(&mut self, configuration: &Configuration) {
        let state = self.scenario.cluster.restored.then(|| self.backup(configuration));
        for place in 0..self.processes.len() {
            let id = self.processes[place].id;
            let is_spare = !configuration.members().contains(&id);
            let actions = if is_spare { Vec::new() } else { self.formatting(id, configuration, state.as_ref()) };
            let process = &mut self.processes[place];
            process.is_spare = is_spare;
            for action in actions {
                self.budget.durable(id, &action);
                process.disk.apply_now(action);
            }
            let skew = self.scenario.clocks.iter().find(|(node, _)| *node == id);
            process.skew = skew.map_or(0, |(_, ppm)| i64::from(*ppm));
            if process.skew != 0 {
                self.outcome.counters.count(Counter::ClocksSkewed);
            }
        }
    }

    /// The state of the backup that the cluster begins with: that of an empty service. Tells the checks at which index
    /// and revision the cluster continues.
    fn backup(&mut self, configuration: &Configuration) -> Machine<AnyService> {
        let state = self.blank(configuration);
        let begun = state.clone().refound(DISTANCE);
        self.ghost().begin(begun.applied(), begun.log_time(), begun.state_hash());
        self.past.begin(begun.revision());
        state
    }

    /// The state of a new cluster.
    pub(super) fn blank(&self, configuration: &Configuration) -> Machine<AnyService> {
        let mut service = self.subject.as_ref().map_or_else(AnyService::default, |subject| subject.service.clone());
        service.configure(configuration);
        Machine::new(service, configuration.session_ttl())
    }

    fn formatting(
        &self,
        id: NodeId,
        configuration: &Configuration,
        state: Option<&Machine<AnyService>>,
    ) -> Vec<DiskAction> {
        let word = |half| self.choose.u64(Stream::DiskNonce, &[u64::from(id.0), half]);
        match state {
            Some(state) => {
                let restoration = Restoration::new(id, configuration, state.clone(), 1, word(1));
                restoration.expect("an empty state has room for many generations").collect()
            }
            None => {
                let nonce = DiskNonce(u128::from(word(0)) << 64 | u128::from(word(1)));
                journal::format(id, nonce, configuration)
            }
        }
    }
}
