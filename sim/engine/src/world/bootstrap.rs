//! Formats the members' disks, empty or with the state of a backup.

use super::{World, backup_source::BackupSource};
use crate::{choice::Stream, coverage::CoveragePoint, oracles::Kind, outcome::Counter, system_under_test::AnyService};
use iosdb_core::{
    Configuration, DataDirectoryId, DiskAction, Index, NodeId,
    backup::{Origin, RESTORE_GAP, Restoration},
    journal,
    service::{Costs, Machine},
};

impl World {
    /// Formats the disk of every member of `configuration`, and sets the clock skew of every machine. The disks of
    /// spare machines stay empty.
    pub(super) fn format_disks(&mut self, configuration: &Configuration) {
        let backup = self.scenario.cluster.restored.then(|| self.initial_backup(configuration));
        for position in 0..self.processes.len() {
            let id = self.processes[position].id;
            let is_spare = !configuration.members().contains(&id);
            let actions = if is_spare { Vec::new() } else { self.format_actions(id, configuration, backup.as_ref()) };
            let process = &mut self.processes[position];
            process.is_spare = is_spare;
            for action in actions {
                self.budget.record_durable(id, &action);
                process.disk.apply_now(action);
            }
            let skew = self.scenario.clocks.iter().find(|(node, _)| *node == id);
            process.clock_skew_ppm = skew.map_or(0, |(_, ppm)| i64::from(*ppm));
            if process.clock_skew_ppm != 0 {
                self.outcome.counters.count(Counter::ClocksSkewed);
            }
        }
    }

    /// Creates the backup that the cluster starts from, with users if the run has any, and perhaps with keys.
    /// Tells the ghost at which log index the restored cluster continues.
    fn initial_backup(&mut self, configuration: &Configuration) -> Machine<AnyService> {
        let mut source = BackupSource::new(&self.scenario, self.empty_service());
        source.fill(&self.scenario.workload, self.choose);
        let is_empty = source.is_empty();
        let BackupSource { mut service, model, .. } = source;
        let empty = self.initial_state(configuration);
        let mut state = empty.blank(Index::ZERO, model.state().log_time, empty.timestamp_filter());
        service.configure(configuration);
        *state.service_mut() = service;
        let restored = state.clone().prepare_restore(self.scenario.cluster.restored_leases());
        if !is_empty {
            self.emit(Kind::Restored { index: restored.applied(), model: &model });
        }
        self.ghost().begin_from_backup(restored.applied(), restored.log_time(), restored.state_hash());
        state
    }

    /// The time of day on the machine of a member. The clocks of different machines may be weeks apart, and each
    /// clock jumps at every restart. A restored cluster offsets its revisions by a reading of a `RevisionClock`. With
    /// either clock, that offset is 1 more than a multiple of `RESTORE_GAP`, so that the checker can remove it from a
    /// history.
    pub(super) fn wall_clock_time(&self, id: NodeId) -> u64 {
        // Two ticks of the short clock take 25 microseconds.
        const PERIOD_MICROS: u64 = 25 * RESTORE_GAP;
        let rng_key = [u64::from(id.0), 2, u64::from(self.processes[usize::from(id.0)].incarnation)];
        let periods = self.choose.between(16_720, 16_760, Stream::DataDirectoryId, &rng_key);
        (periods * PERIOD_MICROS + 1) * 1000
    }

    /// Tells the oracles the number from which revisions and session ids continue. This happens when the first member
    /// executes the entry that starts a restored cluster.
    pub(super) fn observe_initial_state(&mut self, id: NodeId, origin: Origin) {
        if let Origin::Started { index, first } = origin {
            self.outcome.coverage.insert(CoveragePoint::StartedFromBackup);
            self.tell_ghost(id, |ghost, _| ghost.record_restored_start(index, first));
        }
    }

    /// The state of a new cluster.
    pub fn initial_state(&self, configuration: &Configuration) -> Machine<AnyService> {
        let mut service = self.empty_service();
        service.configure(configuration);
        Machine::new(service, configuration.session_ttl()).with_limits(self.scenario.cluster.options.limits)
    }

    fn format_actions(
        &self,
        id: NodeId,
        configuration: &Configuration,
        state: Option<&Machine<AnyService>>,
    ) -> Vec<DiskAction> {
        let random_u64 = |half| self.choose.u64(Stream::DataDirectoryId, &[u64::from(id.0), half]);
        match state {
            Some(state) => {
                let leases = self.scenario.cluster.restored_leases();
                let restoration = Restoration::new(id, configuration, state.clone(), leases, random_u64(1));
                restoration.expect("the counters of a new state cannot overflow").collect()
            }
            None => {
                let data_directory_id = DataDirectoryId(u128::from(random_u64(0)) << 64 | u128::from(random_u64(1)));
                journal::format(id, data_directory_id, configuration)
            }
        }
    }
}
