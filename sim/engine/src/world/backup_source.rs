//! The cluster from whose backup a `restored` run starts. It has no members: its requests are executed directly, by the
//! real store and by the model.

use super::logins::AUTH_SETUP_REQUESTS;
use crate::{
    choice::Chooser,
    oracles::callers::certified_caller,
    scenario::{Scenario, Workload},
    store_model::{KeyGroup, RandomRequests, StoreModel, random_key},
    system_under_test::{AnyService, Random},
};
use iosdb_core::{
    CallerRef, Index, LeaseId, Nanos, Revision, Time,
    backup::RESTORE_GAP,
    permissions::Action,
    service::{ApplyContext, Service, Timed},
};
use iosdb_store::{Operation, archive::BackupRequest, encode_list};

/// The log index of all requests. The store derives lease ids from it.
const INDEX: Index = Index(RESTORE_GAP);
/// Keeps the random choices independent of those of any client.
const RANDOM_STREAM: u8 = u8::MAX - 4;
/// The longest pause between two random requests. Their leases last up to a second, so some have expired at the time of
/// the backup, and the others have used up a part of their TTL.
const PAUSE_MAX_MS: u64 = 40;

pub(super) struct BackupSource {
    pub service: AnyService,
    pub model: StoreModel,
    request_count: u32,
}

impl BackupSource {
    pub fn new(scenario: &Scenario, service: AnyService) -> Self {
        let model = StoreModel::new(scenario.cluster.store_limits, scenario.cluster.quota_bytes);
        Self { service, model, request_count: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.request_count == 0
    }

    /// Executes the requests that the workload specifies.
    pub fn fill(&mut self, workload: &Workload, choose: Chooser) {
        let is_store = self.service.store().is_some();
        if is_store && workload.backup_keys {
            self.write_fixed_keys();
        }
        if workload.users {
            AUTH_SETUP_REQUESTS.iter().for_each(|request| self.execute(CallerRef::default(), &request.to_bytes()));
        }
        if is_store && workload.backup_requests > 0 {
            self.execute_random_requests(workload, choose);
        }
    }

    /// Gives several versions to the keys that random requests use, and attaches some keys to leases that are short
    /// enough to expire during most runs.
    fn write_fixed_keys(&mut self) {
        const PUTS: u64 = 8;
        let follow = Operation::Backup(BackupRequest::Follow);
        let grants =
            [(1, 900), (2, 300)].map(|(id, ttl)| Operation::Grant { lease: LeaseId(id), ttl: Nanos::millis(ttl) });
        let puts = (0..PUTS).map(|number| Operation::put_with_lease(random_key(number), b"1", LeaseId(number % 3)));
        let compact = Operation::Compact { revision: Revision(1 + PUTS) };
        for operation in [follow].into_iter().chain(grants).chain(puts).chain([compact]) {
            self.execute(CallerRef::default(), &encode_list(&[operation]));
        }
    }

    /// Executes random requests of several callers, while log time passes.
    fn execute_random_requests(&mut self, workload: &Workload, choose: Chooser) {
        for number in 0..workload.backup_requests {
            let mut random = Random::new(choose, RANDOM_STREAM, number);
            self.advance_to(self.model.state().log_time + Nanos::millis(random.below(PAUSE_MAX_MS)));
            let caller = certified_caller(random.below(3) as u8);
            let state = self.model.state();
            let request = match (random.below(4), state.newest_lease()) {
                // Random requests alone would rarely leave a lease with keys.
                (0, None) => {
                    let ttl = Nanos::millis(1 + random.below(1000));
                    encode_list(&[Operation::Grant { lease: LeaseId::NONE, ttl }])
                }
                (0, Some(lease)) => encode_list(&[Operation::put_with_lease(random_key(random.below(6)), b"1", lease)]),
                (_, lease) => {
                    let granted_lease = lease.unwrap_or(LeaseId::NONE);
                    let group = KeyGroup::RANDOM;
                    RandomRequests { random, state, group, granted_lease, raises_alarms: true, aligns_leases: false }
                        .request()
                }
            };
            if state.authorize(caller.borrowed(), Action::Request(&request)).is_ok() {
                self.execute(caller.borrowed(), &request);
            }
        }
        // A restored store numbers its changes from the newest change that a key refers to. The model continues its own
        // count, so the last change must not be a deletion.
        let root = certified_caller(0);
        self.execute(root.borrowed(), &encode_list(&[Operation::put(random_key(0), b"")]));
    }

    fn context<'a>(&self, caller: CallerRef<'a>) -> ApplyContext<'a> {
        ApplyContext { index: INDEX, position: self.request_count, log_time: self.model.state().log_time, caller }
    }

    fn advance_to(&mut self, log_time: Time) {
        self.model.begin_batch(log_time, u64::MAX);
        self.service.advance(&self.context(CallerRef::default()));
    }

    fn execute(&mut self, caller: CallerRef<'_>, request: &[u8]) {
        self.service.apply(&self.context(caller), request, &mut Vec::new());
        self.model.write_as(caller, INDEX, self.request_count, request);
        self.request_count += 1;
    }
}
