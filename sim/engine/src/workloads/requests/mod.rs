//! Clients whose requests are not recorded for the linearizability check: bank clients, and clients with
//! [random requests](crate::store_model::RandomRequests). The oracle `model` checks their replies.
//!
//! Each client sends one request at a time. A bank client transfers money between accounts, creates pairs of keys that
//! share a lease, and reads the accounts at earlier revisions. Some transfers are made to fail at their second
//! operation.

mod revert;
mod undo;
mod undo_oracle;
pub mod users;

use super::REQUEST_IDS;
use crate::{
    choice::Stream,
    coverage::sometimes,
    oracles::{Event, Verdict, WorkloadState},
    scenario::{Focus, Scenario},
    store_model::{KeyGroup, RandomRequests, is_random_key},
    system_under_test::Random,
    world::{
        Phase, World,
        scheduled::IncarnationNumber,
        workload::{Step, Workload, WorldEvent},
    },
};
use iosdb_core::{
    ConnectionId, LeaseId, Nanos, Revision,
    client::{ClientInput, ClientOutput, ExecutionMode, OperationId, Outcome},
    message::ReadMode,
    service::Access,
};
use iosdb_store::{Keys, Operation, OperationReply, Range, Reply, WorkLimits, encode_list};
use undo::UndoClient;
use undo_oracle::UndoCheck;

/// The key prefix of the accounts. Their values are numbers.
const ACCOUNT_PREFIX: &[u8] = b"account/";
/// The key prefix of the pairs of keys that share a lease.
const PAIR_PREFIX: &[u8] = b"pair/";
/// The lowest operation id of these clients, and the lowest lease id of bank clients.
const FIRST_ID: u64 = REQUEST_IDS.start;
/// The maximum number of requests per bank client.
const BANK_REQUESTS_MAX: u64 = 40;
const RANDOM_REQUESTS_MAX: u64 = 80;
/// The number of chances to begin an undo that a client gets if it sends no bank or random requests.
const UNDO_CHANCES_MAX: u64 = 40;

#[derive(Clone, Debug, Default)]
struct StoreClient {
    /// The number of requests that the client has begun, over all of its incarnations.
    requests_begun: u64,
    /// The last lease that a random request was granted.
    lease: Option<LeaseId>,
    /// The lease of a bank client's next pair of keys.
    pair_lease: Option<LeaseId>,
    undo_client: UndoClient,
}

pub struct Requests;

struct State {
    clients: Vec<StoreClient>,
    undo_check: UndoCheck,
}

impl WorkloadState for State {
    fn observe(&mut self, event: &Event<'_>) -> Verdict {
        self.undo_check.observe(event)
    }
}

struct Driver<'w> {
    world: &'w mut World,
}

impl Workload for Requests {
    fn name(&self) -> &'static str {
        "requests"
    }

    fn create(&self, scenario: &Scenario) -> Option<Box<dyn WorkloadState>> {
        let workload = &scenario.workload;
        if workload.random_clients == 0 && workload.bank_clients == 0 && !workload.users && !workload.undo {
            return None;
        }
        let clients = vec![StoreClient::default(); scenario.cluster.clients.into()];
        Some(Box::new(State { clients, undo_check: UndoCheck::default() }))
    }

    fn on_event(&self, world: &mut World, event: WorldEvent<'_>) {
        let mut driver = Driver { world };
        match event {
            WorldEvent::ClientStarted(client) => driver.schedule_store_request(client),
            WorldEvent::ResponseArriving { client, connection } => driver.announce_response(client, connection),
            _ => {}
        }
    }

    fn owns_key(&self, key: &[u8]) -> bool {
        key.starts_with(ACCOUNT_PREFIX) || key.starts_with(PAIR_PREFIX) || is_random_key(key)
    }

    fn on_client_output(&self, world: &mut World, client: u8, output: &ClientOutput) -> bool {
        Driver { world }.end_store_request(client, output)
    }
}

/// A client sends its next request.
#[derive(Debug)]
struct NextRequest {
    process: (u8, IncarnationNumber),
}

impl Step for NextRequest {
    fn fingerprint(&self) -> (u64, u64, u64) {
        (23, self.process.0.into(), self.process.1.into())
    }

    fn client(&self) -> Option<(u8, IncarnationNumber)> {
        Some(self.process)
    }

    fn run(self: Box<Self>, world: &mut World) {
        let client = self.process.0;
        if let Some(input) = (Driver { world }).next_store_request(client) {
            world.step_client(client, input);
        }
    }
}

/// Chooses the group of keys for one request. It is always `own`, unless the workload has `shared_keys`.
pub fn generate_key_group(scenario: &Scenario, own: KeyGroup, random: &mut Random) -> KeyGroup {
    let workload = &scenario.workload;
    match workload.shared_keys.then(|| random.below(16)) {
        None => own,
        Some(0) if workload.bank_clients > 0 => KeyGroup::BANK,
        Some(4..) if workload.random_clients > 0 => KeyGroup::RANDOM,
        Some(_) => KeyGroup::PLAIN,
    }
}

/// A request that concerns the feature. Returns `None` for a third of the requests, so that others still occur.
fn focused_request(requests: &mut RandomRequests<'_>, focus: Focus) -> Option<Vec<u8>> {
    match focus {
        Focus::Leases => (requests.random.below(3) > 0).then(|| requests.grant_or_refresh()),
        Focus::Quotas => (requests.random.below(3) > 0).then(|| requests.set_quota_or_write()),
        Focus::None | Focus::Transactions | Focus::NewWatches => None,
    }
}

impl Driver<'_> {
    fn client(&mut self, client_id: u8) -> &mut StoreClient {
        &mut self.world.state_mut::<State>().clients[usize::from(client_id)]
    }

    fn sends_random_requests(&self, client_id: u8) -> bool {
        client_id < self.world.scenario.workload.random_clients
    }

    /// Whether the client's request with this number is a bank request. For a client that also sends random requests,
    /// every fourth is.
    fn is_bank_request(&self, client_id: u8, number: u64) -> bool {
        client_id < self.world.scenario.workload.bank_clients
            && (number.is_multiple_of(4) || !self.sends_random_requests(client_id))
    }

    /// Schedules a client's next request, unless the client has reached its maximum number of requests.
    fn schedule_store_request(&mut self, client_id: u8) {
        let (bursts, burst) = self.world.scenario.workload.bursts(self.world.scenario.run);
        let (requests_max, pause_max) = if self.sends_random_requests(client_id) || self.world.scenario.workload.users {
            (RANDOM_REQUESTS_MAX, Nanos(burst.0 / RANDOM_REQUESTS_MAX * 2))
        } else if client_id < self.world.scenario.workload.bank_clients {
            (BANK_REQUESTS_MAX, Nanos::millis(40))
        } else if self.runs_undos(client_id) {
            (UNDO_CHANCES_MAX, Nanos(burst.0 / UNDO_CHANCES_MAX * 2))
        } else {
            return;
        };
        let client = self.client(client_id);
        client.requests_begun += 1;
        let number = client.requests_begun;
        if number <= requests_max * bursts + client.undo_client.request_count {
            let pause_max = if client.undo_client.is_busy() { Nanos::ZERO } else { pause_max };
            let pause = self.world.choose.duration(
                (Nanos::ZERO, pause_max),
                Stream::BankTransfer,
                &[u64::from(client_id), number],
            );
            let due_at = self.world.scenario.workload.end_of_pause(self.world.now(), pause);
            self.world.schedule_step(due_at, NextRequest { process: self.world.client_process(client_id) });
        }
    }

    /// Generates a client's next request.
    fn next_store_request(&mut self, client_id: u8) -> Option<ClientInput> {
        if self.world.phase != Phase::Safety {
            return None;
        }
        let StoreClient { requests_begun: number, lease, .. } = *self.client(client_id);
        let has_users = self.world.scenario.workload.users;
        let auth_request = if has_users { self.act_as_user(client_id, number) } else { None };
        let (request, read_mode) = if let Some(request) = auth_request {
            (request.into(), Some(ReadMode::Leader))
        } else if self.runs_undos(client_id)
            && let Some(request) = self.next_undo_request(client_id, number)
        {
            (request.into(), Some(ReadMode::Leader))
        } else if self.is_bank_request(client_id, number) {
            (self.bank_request(client_id), Some(ReadMode::Leader))
        } else if self.sends_random_requests(client_id) {
            let mut random = Random::new(self.world.choose, client_id, number as u32);
            // A read without a read mode goes through the log.
            let mode =
                *random.pick(&[Some(ReadMode::Leader), Some(ReadMode::Participant), Some(ReadMode::Stale), None]);
            let state = self.world.oracles.model.model.state();
            let granted_lease = lease.unwrap_or(LeaseId::NONE);
            let raises_alarms = self.world.scenario.workload.alarms;
            // A run reaches a lowered `expired_keys` limit only if several leases expire together.
            let aligns_leases =
                self.world.scenario.cluster.store_limits.expired_keys < WorkLimits::DEFAULT.expired_keys;
            let group = generate_key_group(&self.world.scenario, KeyGroup::RANDOM, &mut random);
            let mut requests = RandomRequests { random, state, group, granted_lease, raises_alarms, aligns_leases };
            let needs_single_operation = self.world.is_tenant(client_id) && number % 3 > 0;
            if let Some(request) = focused_request(&mut requests, self.world.scenario.workload.focus) {
                (request, mode)
            } else if self.world.scenario.cluster.wall_clocks && number % 8 == 7 {
                (requests.history_request(), mode)
            } else {
                (if needs_single_operation { requests.single_operation() } else { requests.request() }, mode)
            }
        } else {
            self.schedule_store_request(client_id);
            return None;
        };
        let read_mode = read_mode.or(Operation::is_size_query(&request).then_some(ReadMode::Leader));
        let is_read = iosdb_store::check(&request).expect("the request is valid") == Access::Read;
        Some(ClientInput::Submit {
            operation: OperationId(FIRST_ID + number),
            execution_mode: read_mode.filter(|_| is_read).map_or(ExecutionMode::Write, ExecutionMode::Read),
            caller: Default::default(),
            is_urgent: iosdb_store::is_refresh(&request),
            payload: request.into(),
            deadline: self.world.now() + self.world.scenario.cluster.client_deadline,
        })
    }

    fn bank_request(&mut self, client_id: u8) -> Vec<u8> {
        let latest = self.world.change_log.latest_revision();
        let choose = self.world.choose;
        let StoreClient { requests_begun: number, pair_lease: lease, .. } = self.client(client_id);
        let sample =
            |low, high, salt| choose.between(low, high, Stream::BankTransfer, &[client_id.into(), *number, salt]);
        let [from, to] =
            [0, sample(1, 3, 0)].map(|shift| format!("account/{}", (sample(0, 3, 1) + shift) % 4).into_bytes());
        let amount = sample(1, 100, 2) as i64;
        let withdraw = Operation::Increment { key: &from, by: -amount };
        match (lease.take(), if latest < Revision(2) { 0 } else { sample(0, 9, 3) }) {
            (Some(lease), _) => {
                let keys = ["a", "b"].map(|half| format!("pair/{lease}/{half}").into_bytes());
                encode_list(&[&keys[0], &keys[1]].map(|key| Operation::put_with_lease(key, b"", lease)))
            }
            (_, 0..4) => encode_list(&[withdraw, Operation::Increment { key: &to, by: amount }]),
            // This lease does not exist, so the second operation fails.
            (_, 4..6) => encode_list(&[withdraw, Operation::put_with_lease(&to, b"1", LeaseId(FIRST_ID - 1))]),
            (_, 6) => {
                let lease = *lease.insert(LeaseId(FIRST_ID + (u64::from(client_id) << 32) + *number));
                encode_list(&[Operation::Grant { lease, ttl: Nanos::millis(sample(100, 1000, 4)) }])
            }
            _ => {
                // A restored cluster has no revisions before its first change.
                let max_lookback = iosdb_checker::history::store::change_count(latest).saturating_sub(1).min(100);
                let revision = Revision(sample(latest.0 - max_lookback, latest.0, 5));
                let mut end = Vec::new();
                let accounts = Keys::with_prefix(ACCOUNT_PREFIX, b"", &mut end);
                encode_list(&[Operation::Range(Range { at: revision, ..Range::new(accounts) })])
            }
        }
    }

    /// Tells a client that the first part of a response has arrived, like a driver that reads the response in
    /// parts. Only clients with random requests get this input, and only for some responses.
    fn announce_response(&mut self, client_id: u8, connection: ConnectionId) {
        if self.sends_random_requests(client_id)
            && !self.world.clients[usize::from(client_id)].paused
            && self.world.choose.chance(125_000, Stream::Backpressure, &[connection.0, self.world.now().0])
            && let Some(endpoint) = self.world.endpoint_of(connection)
        {
            self.world.step_client(client_id, ClientInput::Receiving { endpoint });
        }
    }

    /// Whether a client's output completes a bank request or a random request. If so, schedules the next request.
    fn end_store_request(&mut self, client_id: u8, output: &ClientOutput) -> bool {
        let ClientOutput::Complete { operation: OperationId(id), outcome } = output else { return false };
        if !REQUEST_IDS.contains(id) {
            return false;
        }
        self.on_undo_outcome(client_id, id - FIRST_ID, outcome);
        if let Outcome::Done { .. } = outcome {
            let is_random = self.sends_random_requests(client_id);
            sometimes!(self.world.outcome, RandomClientReplied, is_random);
            sometimes!(self.world.outcome, BankClientReplied, self.is_bank_request(client_id, id - FIRST_ID));
            sometimes!(
                self.world.outcome,
                Authenticated,
                self.world.oracles.model.model.state().users.status.is_enabled
            );
        }
        if let Outcome::Done { reply, .. } = outcome
            && self.sends_random_requests(client_id)
            && let Ok(Reply::Outcomes(outcomes)) = Reply::decode(reply)
            && let [OperationReply::Granted { lease, .. }] = outcomes[..]
        {
            self.client(client_id).lease = Some(lease);
        }
        if self.world.phase == Phase::Safety {
            self.schedule_store_request(client_id);
        }
        true
    }
}
