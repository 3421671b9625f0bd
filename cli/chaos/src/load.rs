//! The load: clients that send random operations on a few keys, and record every call and result in a history.
//!
//! The histories of all clients are merged and checked for linearizability by the simulator's checker. Every twentieth
//! operation of a client puts a new key that is never written again (a write-once key); if that put was acknowledged,
//! the key must exist at the end. Every second client uses etcd's protocol instead of the native one, on the same keys.

use crate::{
    access::Access,
    arguments::ChaosOptions,
    etcd_client::FailoverClient,
    gaps::Gaps,
    kubernetes::KubernetesClients,
    lock_rules::{LockAndLeaseRecords, WatchedChanges, changes_outside_history},
    locks::LockAndLeaseClients,
    watchers::Watchers,
};
use iosdb::exit::CommandError;
use iosdb_checker::history::{
    self, Data, History, StoreCommand,
    store::{self, encode_request},
};
use iosdb_client::driver::Driver;
use iosdb_core::{
    Nanos, Revision, Time,
    client::{ClientOptions, ExecutionMode, Outcome},
    message::ReadMode,
};
use iosdb_net::clock::{Clock, until};
use rand::RngExt;
use rand_chacha::{ChaCha8Rng, rand_core::SeedableRng};
use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc::{Receiver, Sender, channel},
    },
    thread::JoinHandle,
};

/// The number of keys that all clients share.
const KEY_COUNT: u64 = 5;
/// Maximum number of operations in a run, because they all stay in memory until they are checked.
const OPERATIONS_MAX: u64 = 500_000;
/// Operation timeouts. Some are short, so that the history has operations with an unknown outcome.
const TIMEOUT: Nanos = Nanos::secs(5);
const SHORT_TIMEOUT: Nanos = Nanos::millis(300);
/// Timeout for the final check that a key exists.
const LOOKUP_TIMEOUT: Nanos = Nanos::secs(60);

/// Operations by outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OutcomeCounts {
    pub done: u64,
    /// How many of the operations in `done` used etcd's protocol.
    pub done_through_etcd: u64,
    /// Operations that certainly had no effect.
    pub not_done: u64,
    /// Operations that may have had an effect.
    pub unknown: u64,
}

impl std::iter::Sum for OutcomeCounts {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        counts.fold(Self::default(), |sum, next| Self {
            done: sum.done + next.done,
            done_through_etcd: sum.done_through_etcd + next.done_through_etcd,
            not_done: sum.not_done + next.not_done,
            unknown: sum.unknown + next.unknown,
        })
    }
}

/// State that the client threads share with [`Load`].
#[derive(Debug, Default)]
struct SharedState {
    should_stop: AtomicBool,
    done: AtomicU64,
    done_through_etcd: AtomicU64,
    not_done: AtomicU64,
    unknown: AtomicU64,
    /// The gaps between responses to operations that need a quorum. Stale reads do not count, because a single member
    /// can serve them.
    gaps: Mutex<Gaps>,
    /// Set if the run was aborted. The clients then skip the final check of the keys.
    is_aborted: AtomicBool,
}

/// The running clients. The default has none.
#[derive(Debug, Default)]
pub struct Load {
    /// The revision of the empty store on which the clients began.
    start: Revision,
    shared: Arc<SharedState>,
    threads: Vec<JoinHandle<Result<ClientRecord, CommandError>>>,
    /// Dropping a sender wakes its client from the pause between two operations.
    stop_senders: Vec<Sender<()>>,
    /// The clients that take locks and leases, and those that watch. `None` after [`Load::finish`].
    extra_clients: Option<(LockAndLeaseClients, Watchers)>,
    /// The clients that emulate Kubernetes. They run only in a soak.
    pub kubernetes: Option<KubernetesClients>,
}

/// The result of one client.
#[derive(Debug)]
struct ClientRecord {
    history: History,
    /// Write-once keys whose put was acknowledged, but which do not exist at the end.
    lost_keys: Vec<String>,
    /// The keys that were put exactly once, by an acknowledged write.
    write_once_keys: Vec<String>,
}

/// The results of all clients together.
#[derive(Debug)]
pub struct Observations {
    /// The merged history. It omits the [`changes_outside_history`]. All clients use the same clock.
    pub history: History,
    /// Write-once keys whose put was acknowledged, but which do not exist at the end.
    pub lost_keys: Vec<String>,
    /// The number of write-once keys whose put was acknowledged. They must all exist at the end.
    pub write_once_keys: usize,
    /// Operations by outcome, excluding the reads of the final check of the keys.
    pub counts: OutcomeCounts,
    /// The duration and the end of the longest period in which no operation that needs a quorum got a response.
    pub longest_gap: (Nanos, Time),
    /// The changes that every watch received, or a violation found by comparing the watches.
    pub watched: Result<WatchedChanges, String>,
    /// The records of the lock and lease clients, or a violation that one of them saw.
    pub locks_and_leases: Result<LockAndLeaseRecords, String>,
    /// An error is a violation that a client of Kubernetes' load saw.
    pub kubernetes: Result<(), String>,
}

impl Load {
    pub fn start(chaos: &ChaosOptions, access: &Access, start: Revision, seed: u64) -> Result<Self, CommandError> {
        let clients = u64::from(chaos.clients);
        let interval = chaos.pace.max(Nanos(chaos.length.0 / (OPERATIONS_MAX / clients)));
        let shared = Arc::new(SharedState::default());
        let mut threads = Vec::new();
        let mut stop_senders = Vec::new();
        for number in 0..clients {
            let (stop_sender, stop_signal) = channel();
            stop_senders.push(stop_sender);
            let shared = shared.clone();
            let operations_max = OPERATIONS_MAX / clients;
            let access = access.for_client(number as usize);
            // A gRPC client cannot move between threads, so each thread creates its own worker.
            let spawned = std::thread::Builder::new().name(format!("client-{number}")).spawn(move || {
                Worker::new(number, clients, access, seed, shared)?.run_until_stopped(
                    interval,
                    operations_max,
                    &stop_signal,
                )
            });
            threads.push(spawned.map_err(|error| CommandError::system("start a thread", error))?);
        }
        let extra_clients =
            (LockAndLeaseClients::start(access, chaos.pace, seed)?, Watchers::start(access, Revision(start.0 + 1))?);
        let kubernetes = chaos.soak.then(|| KubernetesClients::start(access, chaos.length, seed)).transpose()?;
        Ok(Self { start, shared, threads, stop_senders, extra_clients: Some(extra_clients), kubernetes })
    }

    /// The operations so far, by outcome.
    pub fn counts(&self) -> OutcomeCounts {
        self.shared.counts()
    }

    /// How many operations that need a quorum have received a response so far.
    pub fn response_count(&self) -> u64 {
        self.shared.gaps().response_count()
    }

    /// Whether a client thread has exited early.
    pub fn has_exited(&self) -> bool {
        let has_extra_client_ended = self.extra_clients.as_ref().is_some_and(|(clients, _)| clients.has_exited());
        has_extra_client_ended
            || self.kubernetes.as_ref().is_some_and(KubernetesClients::has_exited)
            || self.threads.iter().any(JoinHandle::is_finished)
    }

    pub fn is_running(&self) -> bool {
        self.extra_clients.is_some()
    }

    /// Stops the load, checks that the keys of all acknowledged write-once puts exist, and returns the results. All
    /// faults must have ended. If `is_aborted` is set, the keys are not checked.
    pub fn finish(&mut self, is_aborted: bool) -> Result<Observations, CommandError> {
        self.shared.is_aborted.store(is_aborted, Ordering::Release);
        let counts = self.counts();
        let longest_gap = self.shared.gaps().longest();
        self.shared.should_stop.store(true, Ordering::Release);
        self.stop_senders.clear();
        let mut histories = Vec::new();
        let mut lost_keys = Vec::new();
        let mut write_once_keys = Vec::new();
        for thread in std::mem::take(&mut self.threads) {
            let record = thread.join().map_err(|_| CommandError::system("continue", "a client has panicked"))??;
            histories.push(record.history);
            lost_keys.extend(record.lost_keys);
            write_once_keys.extend(record.write_once_keys);
        }
        let (lock_and_lease_clients, watchers) = self.extra_clients.take().expect("the load finishes once");
        let locks_and_leases = lock_and_lease_clients.finish(is_aborted);
        let kubernetes = self.kubernetes.take().map_or(Ok(()), KubernetesClients::finish);
        let watched = watchers.finish(&write_once_keys, is_aborted);
        let left_out =
            watched.as_ref().map(|seen| changes_outside_history(self.start, &seen.changes)).unwrap_or_default();
        let history = History::merge(histories, &left_out);
        Ok(Observations {
            history,
            lost_keys,
            write_once_keys: write_once_keys.len(),
            counts,
            longest_gap,
            watched,
            locks_and_leases,
            kubernetes,
        })
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.is_aborted.store(true, Ordering::Release);
        self.shared.should_stop.store(true, Ordering::Release);
    }
}

impl SharedState {
    fn counts(&self) -> OutcomeCounts {
        let read = |count: &AtomicU64| count.load(Ordering::Acquire);
        OutcomeCounts {
            done_through_etcd: read(&self.done_through_etcd),
            done: read(&self.done),
            not_done: read(&self.not_done),
            unknown: read(&self.unknown),
        }
    }

    fn gaps(&self) -> MutexGuard<'_, Gaps> {
        self.gaps.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The protocol of a client, with its connections.
enum Client {
    Native(Box<Driver>),
    Etcd(Box<FailoverClient>),
}

/// One client with its own history.
struct Worker {
    number: u64,
    /// The number of workers in the run.
    client_count: u64,
    client: Client,
    clock: Clock,
    rng: ChaCha8Rng,
    history: History,
    /// The keys that were put exactly once, by an acknowledged write.
    write_once_keys: Vec<String>,
    operation_count: u64,
    shared: Arc<SharedState>,
}

impl Worker {
    fn new(
        number: u64,
        client_count: u64,
        access: Access,
        seed: u64,
        shared: Arc<SharedState>,
    ) -> Result<Self, CommandError> {
        let options = ClientOptions { try_timeout: Nanos::millis(500), ..Default::default() };
        let client = if number.is_multiple_of(2) {
            Client::Native(Box::new(access.driver(options)?))
        } else {
            Client::Etcd(Box::new(FailoverClient::new(access)))
        };
        Ok(Self {
            number,
            client_count,
            client,
            clock: Clock::default(),
            rng: ChaCha8Rng::seed_from_u64(seed ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
            history: History::new(),
            write_once_keys: Vec::new(),
            operation_count: 0,
            shared,
        })
    }

    fn run_until_stopped(
        mut self,
        interval: Nanos,
        operations_max: u64,
        stop_signal: &Receiver<()>,
    ) -> Result<ClientRecord, CommandError> {
        while !self.shared.should_stop.load(Ordering::Acquire) && self.operation_count < operations_max {
            let next_due = self.clock.now() + interval;
            self.run_operation()?;
            // Nothing is ever sent on this channel: this sleeps until the next operation is due, or until the sender is
            // dropped.
            let _ = stop_signal.recv_timeout(until(self.clock.now(), next_due));
        }
        // Keys must be checked only after the last fault. A client that has already sent all its operations waits here
        // until `Load::finish` drops the sender.
        let _ = stop_signal.recv();
        let mut lost_keys = Vec::new();
        let keys_to_check =
            if self.shared.is_aborted.load(Ordering::Acquire) { Vec::new() } else { self.write_once_keys.clone() };
        for key in keys_to_check {
            if !self.key_exists(&key)? {
                lost_keys.push(key);
            }
        }
        Ok(ClientRecord { history: self.history, write_once_keys: self.write_once_keys, lost_keys })
    }

    /// Sends one random operation and counts its outcome.
    fn run_operation(&mut self) -> Result<(), CommandError> {
        self.operation_count += 1;
        let write_once_key =
            self.operation_count.is_multiple_of(20).then(|| format!("kept/{}/{}", self.number, self.operation_count));
        let request = match &write_once_key {
            Some(key) => vec![StoreCommand::Put { key: key.as_str().into(), value: "here".into() }],
            None => self.random_request(),
        };
        let mode = match self.rng.random_range(0..10) {
            0..2 => ReadMode::Participant,
            2 => ReadMode::Stale,
            _ => ReadMode::Leader,
        };
        let needs_quorum = mode != ReadMode::Stale || request.iter().any(StoreCommand::writes);
        let has_short_timeout = write_once_key.is_none() && self.rng.random_bool(0.2);
        let timeout = if has_short_timeout { SHORT_TIMEOUT } else { TIMEOUT };
        let counter = match self.send_request(request, mode, timeout)? {
            history::Outcome::Done { .. } => {
                if needs_quorum {
                    self.shared.gaps().record_response(self.clock.now());
                }
                self.write_once_keys.extend(write_once_key);
                if matches!(self.client, Client::Etcd(_)) {
                    self.shared.done_through_etcd.fetch_add(1, Ordering::AcqRel);
                }
                &self.shared.done
            }
            history::Outcome::NotDone => &self.shared.not_done,
            history::Outcome::Unknown => &self.shared.unknown,
        };
        counter.fetch_add(1, Ordering::AcqRel);
        Ok(())
    }

    fn random_request(&mut self) -> Vec<StoreCommand> {
        let key: Data = format!("k{}", self.rng.random_range(0..KEY_COUNT)).as_str().into();
        let value: Data = format!("{}-{}", self.number, self.operation_count).as_str().into();
        match self.rng.random_range(0..20) {
            0..7 => vec![StoreCommand::Get { key }],
            7..12 => vec![StoreCommand::Put { key, value }],
            12..15 => {
                let writer = self.rng.random_range(0..self.client_count);
                let lag = self.rng.random_range(0..5);
                let expected = format!("{writer}-{}", self.operation_count.saturating_sub(lag));
                vec![StoreCommand::Cas { key, expected: Some(expected.as_str().into()), value }]
            }
            15 => vec![StoreCommand::Delete { key }],
            16 => vec![StoreCommand::Exists { key }],
            17 => vec![StoreCommand::Count],
            18 => vec![StoreCommand::List {
                prefix: "k".into(),
                limit: 3,
                from: key,
                keys_only: self.operation_count.is_multiple_of(2),
            }],
            _ => vec![StoreCommand::Get { key: key.clone() }, StoreCommand::Put { key, value }, StoreCommand::Count],
        }
    }

    /// Whether a key exists. Retries the read until it succeeds; returns false on timeout.
    fn key_exists(&mut self, key: &str) -> Result<bool, CommandError> {
        let deadline = self.clock.now() + LOOKUP_TIMEOUT;
        while self.clock.now() < deadline {
            let exists = vec![StoreCommand::Exists { key: key.into() }];
            if let history::Outcome::Done { answers: replies, .. } =
                self.send_request(exists, ReadMode::Leader, TIMEOUT)?
            {
                return Ok(matches!(replies[..], [history::CommandReply::Exists { there: true, .. }]));
            }
        }
        Ok(false)
    }

    /// Sends a request, and records its start and its outcome in the history.
    fn send_request(
        &mut self,
        request: Vec<StoreCommand>,
        mode: ReadMode,
        timeout: Nanos,
    ) -> Result<history::Outcome, CommandError> {
        let writes = request.iter().any(StoreCommand::writes);
        let is_stale = !writes && mode == ReadMode::Stale;
        let invoke = if is_stale { History::invoke_stale } else { History::invoke };
        let id = invoke(&mut self.history, self.clock.now().0, self.number, request.clone());
        let outcome = match &mut self.client {
            Client::Native(driver) => {
                let mode = if writes { ExecutionMode::Write } else { ExecutionMode::Read(mode) };
                call_native(driver, &request, mode, timeout)?
            }
            Client::Etcd(client) => client.call(&request, is_stale, timeout),
        };
        self.history.end(self.clock.now().0, id, outcome.clone());
        Ok(outcome)
    }
}

fn call_native(
    driver: &mut Driver,
    request: &[StoreCommand],
    mode: ExecutionMode,
    timeout: Nanos,
) -> Result<history::Outcome, CommandError> {
    let payload = encode_request(request).map_err(|error| CommandError::system("encode a request", error))?;
    match driver.call(mode, payload, timeout).map_err(|error| CommandError::system("wait for an answer", error))? {
        Outcome::Done { revision, reply } => store::decode_outcome(request, revision, &reply)
            .map_err(|error| CommandError::system("read an answer", error)),
        Outcome::NotDone { .. } => Ok(history::Outcome::NotDone),
        Outcome::Unknown { .. } => Ok(history::Outcome::Unknown),
    }
}
