//! Formats the members' disks, empty or with the state of a backup.

use super::{World, logins::AUTH_SETUP_REQUESTS};
use crate::{
    choice::Stream, coverage::CoveragePoint, oracles::Kind, outcome::Counter, store_model::random_key,
    system_under_test::AnyService,
};
use bytes::Bytes;
use iosdb_core::{
    CallerRef, Configuration, DataDirectoryId, DiskAction, Index, LeaseId, Nanos, NodeId, Revision, Time,
    backup::{Origin, RESTORE_GAP, Restoration, RestoredLeases},
    journal,
    service::{ApplyContext, Costs, Machine, Service},
};
use iosdb_store::{Operation, archive::BackupRequest, encode_list};

/// The requests that fill the initial backup. They give several versions to the keys that random requests use, and
/// attach some keys to leases that are short enough to expire during most runs.
fn requests_before_backup() -> Vec<Bytes> {
    const PUTS: u64 = 8;
    let follow = Operation::Backup(BackupRequest::Follow);
    let grants = [(1, 900), (2, 300)].map(|(id, ttl)| Operation::Grant { lease: LeaseId(id), ttl: Nanos::millis(ttl) });
    let puts = (0..PUTS).map(|number| Operation::put_with_lease(random_key(number), b"1", LeaseId(number % 3)));
    // Compact, because a backup contains no history.
    let compact = Operation::Compact { revision: Revision(1 + PUTS) };
    [follow]
        .into_iter()
        .chain(grants)
        .chain(puts)
        .chain([compact])
        .map(|operation| encode_list(&[operation]).into())
        .collect()
}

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
        let mut service = self.empty_service();
        let workload = &self.scenario.workload;
        let mut setup = if workload.backup_keys && self.system_under_test.is_none() {
            requests_before_backup()
        } else {
            Vec::new()
        };
        setup.extend(AUTH_SETUP_REQUESTS.iter().filter(|_| workload.users).map(|request| request.to_bytes()));
        let context = ApplyContext { index: Index(1), position: 0, log_time: Time::ZERO, caller: CallerRef::default() };
        setup.iter().for_each(|request| service.apply(&context, request, &mut Vec::new()));
        let state = self.initial_state_with(service, configuration);
        let restored = state.clone().prepare_restore(RestoredLeases::Keep);
        if !setup.is_empty() {
            self.emit(Kind::Restored { index: restored.applied(), requests: &setup });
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
    pub(super) fn observe_initial_state(&mut self, origin: Origin) {
        if let Origin::Started { index, first } = origin {
            self.outcome.coverage.insert(CoveragePoint::StartedFromBackup);
            self.ghost().record_restored_start(index, first);
        }
    }

    /// The state of a new cluster.
    pub fn initial_state(&self, configuration: &Configuration) -> Machine<AnyService> {
        self.initial_state_with(self.empty_service(), configuration)
    }

    fn initial_state_with(&self, mut service: AnyService, configuration: &Configuration) -> Machine<AnyService> {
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
                let restoration =
                    Restoration::new(id, configuration, state.clone(), RestoredLeases::Keep, random_u64(1));
                restoration.expect("the counters of a new state cannot overflow").collect()
            }
            None => {
                let data_directory_id = DataDirectoryId(u128::from(random_u64(0)) << 64 | u128::from(random_u64(1)));
                journal::format(id, data_directory_id, configuration)
            }
        }
    }
}
