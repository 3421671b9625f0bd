//! Performs the operations of the table of costs with the native protocol.

use super::{Cluster, Kind, PASSWORD, PAUSE, Protocol, TTL, check_time_left};
use bytes::Bytes;
use iosdb_core::{
    Caller, ConnectionId, Credentials, LeaseId, NodeId, Revision, Time,
    client::{ClientInput, ClientOutput, ExecutionMode, OperationId, Outcome, WatchId},
    message::ReadMode,
};
use iosdb_store::{
    Compare, Keys, List, Operation, OperationReply, Put, PutLease, Range, Reply, Transaction, Watch,
    auth::{AuthRequest, ROOT},
    encode_list,
    recipes::{LockRequest, LockRequestOptions, Recipe, RecipeInput, RecipeOutput, Report, Target},
};

const WRITE: ExecutionMode = ExecutionMode::Write;
const READ: ExecutionMode = ExecutionMode::Read(ReadMode::Leader);

#[derive(Clone, Copy)]
pub struct Native {
    member: NodeId,
    connection: ConnectionId,
    lease: LeaseId,
    granted_at: Time,
}

pub fn enable_users(cluster: &mut Cluster, member: NodeId) {
    let client = Native::connect(cluster, member, false);
    let add = AuthRequest::AddUser { name: ROOT, password: Some(PASSWORD) };
    [add, AuthRequest::GrantRole { user: ROOT, role: ROOT }, AuthRequest::Enable]
        .into_iter()
        .for_each(|request| _ = client.call(cluster, WRITE, Operation::Auth(request)));
}

fn submit(operation: OperationId, execution_mode: ExecutionMode, payload: Bytes) -> ClientInput {
    let caller = Caller::ANONYMOUS;
    let is_urgent = iosdb_store::is_refresh(&payload);
    ClientInput::Submit { operation, execution_mode, caller, payload, deadline: Time::NEVER, is_urgent }
}

impl Protocol for Native {
    const NAME: &str = "the native";

    fn connect(cluster: &mut Cluster, member: NodeId, _: bool) -> Self {
        let connection = cluster.connect_native(member);
        let lease = LeaseId(cluster.next_id());
        let mut client = Self { member, connection, lease, granted_at: cluster.now() };
        client.call(cluster, WRITE, Operation::Grant { lease, ttl: TTL });
        client.granted_at = cluster.now();
        client.put(cluster, b"key");
        client
    }

    fn perform(&mut self, cluster: &mut Cluster, kind: Kind) -> Time {
        let start = cluster.now();
        let put = Operation::put(b"key", b"value");
        let leases = encode_list(&[self.lease]);
        let transaction = Transaction::default().when(Compare::absent(b"other")).then(put);
        let (mode, operation) = match kind {
            Kind::Put | Kind::PutAfterIdling => (WRITE, put),
            Kind::FirstPut => {
                self.connect_another(cluster).call(cluster, WRITE, put);
                return start;
            }
            Kind::Transaction => (WRITE, transaction.operation()),
            Kind::Read(mode) => (ExecutionMode::Read(mode), Operation::get(b"key")),
            Kind::LeaseRead => (READ, Operation::get(b"key")),
            Kind::Range => (READ, Operation::Range(Range::new(Keys::ALL))),
            Kind::TimeToLive => (READ, Operation::ShowLease { lease: self.lease, keys: true }),
            Kind::Grant => (WRITE, Operation::Grant { lease: LeaseId::NONE, ttl: TTL }),
            Kind::Refresh => (WRITE, Operation::Refresh { leases: List::new(&leases) }),
            Kind::Event => return self.perform_watch_event(cluster),
            Kind::Handover => return self.perform_handover(cluster),
            Kind::Login => {
                let credentials = Credentials { user: ROOT.into(), password: PASSWORD.into() };
                cluster.log_in(self.member, self.connection, credentials);
                return start;
            }
        };
        self.call(cluster, mode, operation);
        start
    }
}

impl Native {
    fn connect_another(&self, cluster: &mut Cluster) -> Self {
        Self { connection: cluster.connect_native(self.member), ..*self }
    }

    fn next_result(&self, cluster: &mut Cluster) -> ClientOutput {
        cluster.run_until(|cluster| cluster.native(self.connection).results.pop_front())
    }

    fn call(&self, cluster: &mut Cluster, mode: ExecutionMode, operation: Operation<'_>) -> Revision {
        let id = OperationId(cluster.next_id());
        cluster.step_native(self.connection, submit(id, mode, encode_list(&[operation]).into()));
        let result = self.next_result(cluster);
        if let ClientOutput::Complete { outcome: Outcome::Done { revision, reply }, .. } = &result
            && let Ok(Reply::Outcomes(outcomes)) = Reply::decode(reply)
        {
            if let [OperationReply::Lease { left, .. }] = outcomes[..] {
                check_time_left(left, cluster.now().since(self.granted_at));
            }
            return *revision;
        }
        panic!("{operation:?} ends with {result:?}");
    }

    fn put(&self, cluster: &mut Cluster, key: &[u8]) -> Revision {
        let put = Put { key, value: Some(b"value"), lease: PutLease::To(self.lease), previous: false };
        self.call(cluster, WRITE, Operation::Put(put))
    }

    fn perform_watch_event(&self, cluster: &mut Cluster) -> Time {
        let watcher = self.connect_another(cluster);
        let from = self.put(cluster, b"key").next();
        let payload = Watch::new(Keys::One(b"key")).to_bytes();
        cluster.step_native(watcher.connection, ClientInput::Watch { watch: WatchId(1), payload, from });
        cluster.run_for(PAUSE);
        let start = cluster.now();
        self.put(cluster, b"key");
        while !matches!(watcher.next_result(cluster), ClientOutput::Events { payload, .. } if !payload.is_empty()) {
            assert!(cluster.now() < start + PAUSE.times(100), "no event comes");
        }
        start
    }

    fn perform_handover(&self, cluster: &mut Cluster) -> Time {
        let name = format!("lock{}", cluster.next_id());
        let waiter = self.connect_another(cluster);
        let key = format!("{name}/{}", self.lease);
        self.put(cluster, key.as_bytes());
        let acquire_deadline = cluster.now() + PAUSE.times(100);
        let options = LockRequestOptions { target: Some(Target::lock(name)), ttl: TTL, acquire_deadline };
        let lock_request = &mut LockRequest::new(options, cluster.next_id());
        assert!(matches!(waiter.next_report(cluster, lock_request), Report::Waiting { .. }), "nobody waits");
        cluster.run_for(PAUSE);
        let start = cluster.now();
        self.call(cluster, WRITE, Operation::delete(key.as_bytes()));
        assert!(matches!(waiter.next_report(cluster, lock_request), Report::Held(_)), "the waiter gets no lock");
        start
    }

    /// Runs a lock request until it produces a report. Its timers never fire.
    fn next_report(&self, cluster: &mut Cluster, lock_request: &mut LockRequest) -> Report {
        let mut input = RecipeInput::Wake;
        let mut outputs = Vec::new();
        let mut report = None;
        loop {
            lock_request.step(cluster.now(), input, &mut outputs);
            let mut step = |input| cluster.step_native(self.connection, input);
            outputs.drain(..).for_each(|output| match output {
                RecipeOutput::Submit { request, execution_mode, payload, .. } => {
                    step(submit(request, execution_mode, payload));
                }
                RecipeOutput::Watch { watch, payload, from } => step(ClientInput::Watch { watch, payload, from }),
                RecipeOutput::EndWatch { watch } => step(ClientInput::Unwatch { watch }),
                RecipeOutput::Report(latest) => report = Some(latest),
                RecipeOutput::Finished => {}
            });
            if let Some(report) = report {
                return report;
            }
            input = match self.next_result(cluster) {
                ClientOutput::Complete { operation, outcome } => RecipeInput::Outcome { request: operation, outcome },
                ClientOutput::Events { watch, payload, .. } => RecipeInput::Events { watch, payload },
                other => unreachable!("{other:?} is no result"),
            };
        }
    }
}
