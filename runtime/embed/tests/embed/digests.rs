//! Tests when members compute, report and compare the digests of their states. The clusters run in virtual time, so
//! the tests control how long a digest takes and when a report arrives.

use iosdb_core::{
    Capacity, Configuration, ConfigurationSpec, Input, Nanos, Node, NodeConfig, NodeId, NodeStep, Options, Output,
    RamCluster, Revision, Sequence, StepObserver,
    message::{Body, ClientRequest, ClientResponse, PeerMessage},
};
use iosdb_embed::{CodecError, Context, StateMachine};
use iosdb_typed::{Digest, DigestJob, DigestWorker, Request, Typed};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeSet, VecDeque},
    sync::{Arc, Mutex},
};

const LEADER: NodeId = NodeId(0);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
    note: String,
    /// A rule that shows in no reply. A member whose fee differs stands for a changed binary.
    #[serde(skip)]
    fee: u64,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Deposit(u64),
    /// Replaces the note with one of this length.
    SetNote(usize),
}

impl StateMachine for Account {
    const NAME: &str = "account";
    type Command = Command;
    type Reply = ();
    type Query = ();
    type QueryReply = ();

    fn apply(&mut self, command: Command, _: &Context) {
        match command {
            Command::Deposit(amount) => self.balance += amount.saturating_sub(self.fee),
            Command::SetNote(length) => self.note = "x".repeat(length),
        }
    }

    fn query(&self, (): ()) {}

    fn may_grow(command: &Command) -> bool {
        matches!(command, Command::SetNote(1..))
    }
}

/// A worker whose results can be held back.
#[derive(Default)]
struct Worker {
    result: Mutex<Option<Result<Digest, CodecError>>>,
    /// How many more results it hands out. `None` means that there is no limit.
    permits: Mutex<Option<u32>>,
}

impl Worker {
    fn permit(&self, results: Option<u32>) {
        *self.permits.lock().unwrap() = results;
    }
}

impl DigestWorker<Account> for Worker {
    fn begin(&self, job: DigestJob<Account>) {
        *self.result.lock().unwrap() = Some(job.run());
    }

    fn take_result(&self) -> Option<Result<Digest, CodecError>> {
        let mut permits = self.permits.lock().unwrap();
        let result = self.result.lock().unwrap().take_if(|_| *permits != Some(0))?;
        *permits = permits.map(|permits| permits - 1);
        Some(result)
    }
}

/// What the members have sent about their digests.
#[derive(Default)]
struct Traffic {
    reported_revisions: BTreeSet<Revision>,
    accused: BTreeSet<NodeId>,
}

impl StepObserver for Traffic {
    fn observe(&mut self, step: &NodeStep<'_>) {
        for output in step.outputs {
            match output {
                Output::Send { message: PeerMessage::StateDigest(digest), .. } => {
                    self.reported_revisions.insert(digest.revision);
                }
                Output::Send { to, message: PeerMessage::DigestDiffers(_) } => self.accused.extend(to.iter()),
                _ => {}
            }
        }
    }
}

type Cluster = RamCluster<Typed<Account>, Traffic>;

/// Starts one member for each of `fees`. Returns the cluster, and the worker of each member.
fn start(fees: &[u64], options: Options) -> (Cluster, Vec<Arc<Worker>>) {
    let spec = ConfigurationSpec { members: (0..fees.len() as u8).map(NodeId).collect(), ..Default::default() };
    let configuration = Configuration::new(spec).unwrap();
    let mut cluster = Cluster::formatted(configuration.clone(), options.clone(), Typed::default(), Traffic::default());
    let mut workers = Vec::new();
    for (id, &fee) in cluster.ids().iter().zip(fees) {
        let worker = Arc::new(Worker::default());
        let service = Typed::new(Account { fee, ..Account::default() }).verifying_with(worker.clone());
        let config = NodeConfig { node: id, configuration: configuration.clone(), options: options.clone() };
        let now = cluster.now;
        let member = cluster.member(id);
        member.node = Some(Node::open(config, service, id.0.into(), now, &mut member.disk).unwrap());
        cluster.finish_iteration(id);
        for peer in (0..id.0).map(NodeId) {
            cluster.step(id, Input::Link { peer, up: true });
            cluster.step(peer, Input::Link { peer: id, up: true });
        }
        workers.push(worker);
    }
    assert!(cluster.elect(LEADER));
    cluster.run_for(Nanos::secs(1));
    (cluster, workers)
}

/// Returns whether the command was executed.
fn propose(cluster: &mut Cluster, command: Command) -> bool {
    let session = cluster.register(LEADER);
    let payload = Request::<Account>::Command(command).encode().unwrap().into();
    let write = Body::Write { session, sequence: Sequence(1), acked: Sequence(0), timeout: Nanos::FOREVER, payload };
    matches!(cluster.request(LEADER, ClientRequest::new(0, write)), Some(ClientResponse::Written { .. }))
}

/// Deposits `amount`, and then lets time pass. A deposit of 0 changes only the revision.
fn deposit(cluster: &mut Cluster, amount: u64, pause: Nanos) {
    assert!(propose(cluster, Command::Deposit(amount)));
    cluster.run_for(pause);
}

fn running(cluster: &Cluster) -> Vec<u8> {
    cluster.ids().iter().filter(|id| cluster.node(*id).is_some()).map(|id| id.0).collect()
}

#[test]
fn only_a_majority_decides_which_member_stops() {
    let cases: [(&[u64], &[u8]); 5] =
        [(&[0, 1], &[]), (&[0, 0, 1], &[0, 1]), (&[1, 0, 0], &[1, 2]), (&[0, 1, 2], &[]), (&[0, 0, 1, 1], &[1])];
    for (fees, survivors) in cases {
        let (mut cluster, _) = start(fees, Options::default());
        deposit(&mut cluster, 100, Nanos::secs(10));
        assert_eq!(running(&cluster), survivors, "with the fees {fees:?}");
    }
}

#[test]
fn a_voter_of_another_version_decides_only_a_dispute_that_it_can_see() {
    let cases: [(&[u64], bool, &[u8]); 2] = [(&[1, 0, 0], false, &[2]), (&[0, 1, 0], true, &[0, 2])];
    for (fees, has_disputed_part, survivors) in cases {
        let (mut cluster, _) = start(fees, Options::default());
        deposit(&mut cluster, 100, Nanos::ZERO);
        for _ in 0..200 {
            cluster.fire_timers(cluster.now + Nanos::millis(50), cluster.ids());
            while let Some(mut envelope) = cluster.network.pop_front() {
                if envelope.from == NodeId(2)
                    && let PeerMessage::StateDigest(digest) = &mut envelope.message
                {
                    digest.version += 1;
                    digest.parts.retain(|_, _| has_disputed_part);
                }
                cluster.deliver(envelope);
            }
        }
        assert_eq!(running(&cluster), survivors, "with the fees {fees:?}");
    }
}

#[test]
fn a_dispute_waits_for_the_member_with_the_longest_interval() {
    let (mut cluster, workers) = start(&[0, 1, 0], Options::default());
    // Two slow digests lengthen the interval of n2 to more than 10 seconds.
    for _ in 0..2 {
        workers[2].permit(Some(0));
        deposit(&mut cluster, 0, Nanos::millis(1200));
        workers[2].permit(None);
        cluster.run_for(Nanos::millis(200));
    }
    deposit(&mut cluster, 100, Nanos::secs(5));
    assert_eq!(running(&cluster), [0, 1, 2]);
    cluster.run_for(Nanos::secs(30));
    assert_eq!(running(&cluster), [0, 2]);
}

#[test]
fn a_report_is_compared_although_the_follower_has_sent_a_newer_one() {
    let (mut cluster, workers) = start(&[0, 1, 0], Options::default());
    workers[0].permit(Some(0));
    deposit(&mut cluster, 100, Nanos::millis(500));
    deposit(&mut cluster, 0, Nanos::millis(500));
    workers[0].permit(Some(1));
    cluster.run_for(Nanos::millis(500));
    assert_eq!(running(&cluster), [0, 2]);
}

#[test]
fn a_follower_that_stays_far_behind_is_compared() {
    const LAG_IN_DIGESTS: usize = 45;
    let (mut cluster, _) = start(&[0, 1, 0], Options::default());
    let mut delayed = VecDeque::new();
    for round in 0..130 {
        assert!(propose(&mut cluster, Command::Deposit(if round == 50 { 100 } else { 0 })));
        for _ in 0..8 {
            cluster.fire_timers(cluster.now + Nanos::millis(50), cluster.ids());
            while let Some(envelope) = cluster.network.pop_front() {
                if envelope.from == NodeId(1) && matches!(envelope.message, PeerMessage::StateDigest(_)) {
                    delayed.push_back(envelope);
                } else {
                    cluster.deliver(envelope);
                }
            }
        }
        while delayed.len() > LAG_IN_DIGESTS {
            cluster.deliver(delayed.pop_front().unwrap());
        }
    }
    assert_eq!(cluster.observer.accused, [NodeId(1)].into());
}

#[test]
fn every_snapshot_is_followed_by_a_digest() {
    let (mut cluster, _) = start(&[0; 3], Options { snapshot_interval: 4, ..Options::default() });
    // With this size, the next regular digest is seconds away.
    assert!(propose(&mut cluster, Command::SetNote(5 << 20)));
    cluster.run_for(Nanos::secs(1));
    for _ in 0..2 {
        (0..5).for_each(|_| deposit(&mut cluster, 1, Nanos::ZERO));
        cluster.run_for(Nanos::millis(100));
        let snapshot = cluster.node(NodeId(1)).unwrap().durable_snapshot().unwrap();
        assert!(cluster.observer.reported_revisions.last() >= Some(&snapshot.revision));
    }
}

#[test]
fn the_snapshot_of_a_shutdown_gets_a_digest_although_another_is_in_progress() {
    let (mut cluster, workers) = start(&[0], Options { check_replay: true, ..Options::default() });
    workers[0].permit(Some(0));
    deposit(&mut cluster, 1, Nanos::secs(1));
    deposit(&mut cluster, 1, Nanos::ZERO);
    let in_progress = workers[0].result.lock().unwrap().clone();
    cluster.step(LEADER, Input::Shutdown);
    cluster.run_for(Nanos::secs(5));
    assert!(running(&cluster).is_empty());
    assert_ne!(*workers[0].result.lock().unwrap(), in_progress);
}

#[test]
fn a_deletion_ends_the_rejections_without_waiting_for_the_interval() {
    let capacity = Capacity {
        quota_bytes: 4 << 20,
        service_bytes: 64 << 20,
        sessions: 1000,
        reply_bytes: 1 << 20,
        quota_setting: u64::MAX,
        is_left_out: false,
    };
    let (mut cluster, _) = start(&[0], Options { capacity: Some(capacity), ..Options::default() });
    assert!(propose(&mut cluster, Command::SetNote(5 << 20)));
    cluster.run_for(Nanos::secs(1));
    assert!(!propose(&mut cluster, Command::SetNote(1)));
    assert!(propose(&mut cluster, Command::SetNote(0)));
    assert!(propose(&mut cluster, Command::SetNote(1)));
}
