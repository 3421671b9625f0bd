//! Linearizability under failures: eight clients use three members that are repeatedly killed and paused. The clients'
//! history is linearizable, and no acknowledged write is lost when all three members are killed at once.

use crate::fixture::{Cluster, TIMEOUT, eventually};
use iosdb_checker::{
    Verdict, check,
    history::{
        self, CommandReply, Data, History, LeftOutChanges, StoreCommand,
        store::{self, encode_request},
    },
};
use iosdb_client::driver::Driver;
use iosdb_core::{
    Credentials, Nanos,
    client::{ClientOptions, Outcome},
    service::Access,
};
use iosdb_net::clock::Clock;
use rustix::process::Signal;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{JoinHandle, sleep},
    time::{Duration, Instant},
};

pub const CLIENTS: u64 = 8;
const KILLS: usize = 5;
/// Journal segments are small, so that the log spans several of them. Timeouts are short, so that five elections take
/// little time.
const SETTINGS: &str = "
[timing]
heartbeat = \"40ms\"
election_timeout = \"300ms\"
[journal]
segment_bytes = 4194304
segment_records = 4096
";

#[test]
fn a_history_with_faults_is_linearizable_and_no_acknowledged_write_is_lost() {
    let started_at = Instant::now();
    let mut cluster = Cluster::start(3, SETTINGS);
    cluster.leader();
    let clients = Clients::start(&cluster.client_addresses(), None);
    clients.wait_for_progress();

    for round in 0..KILLS {
        let leader = cluster.leader();
        let follower = (leader + 1) % 3;
        if round == 2 {
            cluster.signal(follower, Signal::STOP);
            clients.wait_for_progress();
            sleep(Duration::from_millis(700));
            cluster.signal(follower, Signal::CONT);
        }
        cluster.kill(leader);
        clients.wait_for_progress();
        cluster.start_member(leader);
        eventually("the killed member rejoins", || {
            cluster.status(leader).is_some_and(|status| status.leader.is_some() && status.incarnation.0 > 1)
        });
    }

    let (mut histories, acknowledged_keys) = clients.stop();
    (0..3).for_each(|id| cluster.signal(id, Signal::KILL));
    (0..3).for_each(|id| _ = cluster.wait(id));
    (0..3).for_each(|id| cluster.start_member(id));
    let (final_history, final_keys) = list_all_keys(&cluster.client_addresses());
    histories.push(final_history);

    let lost_keys: Vec<&String> = acknowledged_keys.iter().filter(|key| !final_keys.contains(key)).collect();
    assert!(lost_keys.is_empty(), "acknowledged writes were lost: {lost_keys:?}");
    let done = assert_linearizable(&History::merge(histories, &LeftOutChanges::default()));
    let durable = acknowledged_keys.len();
    assert!(done > 500 && durable > 50, "too few operations: {done} done, {durable} durable keys");
    println!("{durable} durable keys, in {:?}", started_at.elapsed());
}

/// Panics unless the history is linearizable. Returns the number of operations that succeeded.
pub fn assert_linearizable(history: &History) -> usize {
    let done =
        history.operations().iter().filter(|operation| matches!(operation.outcome, history::Outcome::Done { .. }));
    let total = history.operations().len();
    let done = done.count();
    match check(history) {
        Verdict::Ok { layer, .. } => println!("{total} operations, {done} done: linearizable by {layer}"),
        Verdict::Illegal(illegal) => panic!("{}", illegal.describe(history)),
        Verdict::Unknown { reason } => {
            let file = format!("{}/history-{}.jsonl", env!("CARGO_TARGET_TMPDIR"), std::process::id());
            std::fs::write(&file, history.to_string()).unwrap();
            panic!("undecided: {reason}; see `sim check {file}`")
        }
    }
    done
}

/// [`CLIENTS`] threads that send random requests and record their histories.
pub struct Clients {
    threads: Vec<JoinHandle<(History, Vec<String>)>>,
    stop: Arc<AtomicBool>,
    done_count: Arc<AtomicU64>,
}

impl Clients {
    pub fn start(addresses: &[String], credentials: Option<Credentials>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let done = Arc::new(AtomicU64::new(0));
        let threads = (0..CLIENTS).map(|number| {
            let mut worker = Worker::new(number, addresses, credentials.clone());
            let stop = stop.clone();
            let done = done.clone();
            std::thread::spawn(move || {
                while !stop.load(Ordering::Acquire) {
                    done.fetch_add(u64::from(worker.run_one_request()), Ordering::Release);
                }
                (worker.history, worker.acknowledged_keys)
            })
        });
        Self { threads: threads.collect(), stop: stop.clone(), done_count: done.clone() }
    }

    /// Waits until the clients have completed ten more requests each, on average.
    fn wait_for_progress(&self) {
        let goal = self.done_count.load(Ordering::Acquire) + 10 * CLIENTS;
        eventually("clients get answers", || {
            self.threads.iter().any(JoinHandle::is_finished) || self.done_count.load(Ordering::Acquire) >= goal
        });
    }

    /// Stops the clients. Returns their histories, and the keys that must survive because their writes were
    /// acknowledged.
    pub fn stop(self) -> (Vec<History>, Vec<String>) {
        self.stop.store(true, Ordering::Release);
        let mut acknowledged_keys = Vec::new();
        let parts = self.threads.into_iter().map(|thread| {
            let (history, keys) = thread.join().expect("a client thread does not panic");
            acknowledged_keys.extend(keys);
            history
        });
        (parts.collect(), acknowledged_keys)
    }
}

/// One client with its part of the history.
struct Worker {
    /// The id of this client in the history.
    number: u64,
    client: Driver,
    clock: Clock,
    history: History,
    /// Keys that must survive: each was written once, and that write was acknowledged.
    acknowledged_keys: Vec<String>,
    rng_state: u64,
    request_count: u64,
}

impl Worker {
    fn new(number: u64, addresses: &[String], credentials: Option<Credentials>) -> Self {
        let options = ClientOptions { try_timeout: Nanos::millis(500), credentials, ..Default::default() };
        Self {
            number,
            client: Driver::new(addresses, options.into()).unwrap(),
            clock: Clock::default(),
            history: History::new(),
            acknowledged_keys: Vec::new(),
            rng_state: number * 2 + 1,
            request_count: 0,
        }
    }

    /// Runs one random request. Returns whether it succeeded.
    fn run_one_request(&mut self) -> bool {
        self.request_count += 1;
        if self.request_count.is_multiple_of(10) {
            let key = format!("kept/{}/{}", self.number, self.request_count);
            let done = self.execute(vec![StoreCommand::Put { key: key.as_str().into(), value: "here".into() }]);
            if done {
                self.acknowledged_keys.push(key);
            }
            return done;
        }
        let request = self.pick_request();
        self.execute(request)
    }

    fn pick_request(&mut self) -> Vec<StoreCommand> {
        let key: Data = format!("k{}", self.random_below(5)).as_str().into();
        let value: Data = format!("{}-{}", self.number, self.request_count).as_str().into();
        match self.random_below(20) {
            0..7 => vec![StoreCommand::Get { key }],
            7..12 => vec![StoreCommand::Put { key, value }],
            12..15 => {
                let expected = format!(
                    "{}-{}",
                    self.random_below(CLIENTS),
                    self.request_count.saturating_sub(self.random_below(5))
                );
                vec![StoreCommand::Cas { key, expected: Some(expected.as_str().into()), value }]
            }
            15 => vec![StoreCommand::Delete { key }],
            16 => vec![StoreCommand::Exists { key }],
            17 => vec![StoreCommand::Count],
            18 => vec![StoreCommand::List {
                prefix: "k".into(),
                limit: 3,
                from: key,
                keys_only: self.request_count.is_multiple_of(2),
            }],
            _ => vec![StoreCommand::Get { key: key.clone() }, StoreCommand::Put { key, value }, StoreCommand::Count],
        }
    }

    fn execute(&mut self, request: Vec<StoreCommand>) -> bool {
        let access = if request.iter().any(StoreCommand::writes) { Access::Write } else { Access::Read };
        let payload = encode_request(&request).unwrap();
        let id = self.history.invoke(self.clock.now().0, self.number, request.clone());
        let outcome = self.client.call(access, payload, Nanos::secs(3)).unwrap();
        let outcome = match outcome {
            Outcome::Done { revision, reply } => store::decode_outcome(&request, revision, &reply).unwrap(),
            Outcome::NotDone { .. } => history::Outcome::NotDone,
            Outcome::Unknown { .. } => history::Outcome::Unknown,
        };
        let done = matches!(outcome, history::Outcome::Done { .. });
        self.history.end(self.clock.now().0, id, outcome);
        done
    }

    /// A pseudo-random number below `limit`, from a linear congruential generator with the constants of Knuth's MMIX.
    fn random_below(&mut self, limit: u64) -> u64 {
        self.rng_state = self.rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.rng_state >> 33) % limit
    }
}

/// Lists all keys with a new client after the restart. Returns that client's history, and the keys.
fn list_all_keys(addresses: &[String]) -> (History, Vec<String>) {
    let mut reader = Worker::new(CLIENTS, addresses, None);
    let started_at = Instant::now();
    while !reader.execute(vec![StoreCommand::list("", u32::MAX)]) {
        assert!(started_at.elapsed() < TIMEOUT, "the cluster does not recover");
    }
    let operations = reader.history.operations();
    let history::Outcome::Done { answers: replies, .. } = &operations.last().unwrap().outcome else { unreachable!() };
    let [CommandReply::List { pairs, more: false }] = &replies[..] else { panic!("{replies:?}") };
    let keys = pairs.iter().map(|(key, _, _)| key.to_string()).collect();
    (reader.history, keys)
}
