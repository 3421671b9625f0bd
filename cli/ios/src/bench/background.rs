//! Background load: a client on a separate thread holds watches and leases during a measurement.

use super::report::new_latency_histogram;
use crate::{
    exit::{CommandError, Exit},
    options::client_tls::tls,
};
use hdrhistogram::Histogram;
use iosdb_client::driver::{Completion, Driver, DriverOptions, WatchEvent};
use iosdb_core::{
    LeaseId, Nanos, Revision, Time,
    client::{ClientOptions, ExecutionMode, OperationId, Outcome},
};
use iosdb_store::{Event, Keys, List, Operation, Put, PutLease, Watch, encode, encode_list};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Sender, channel},
    },
    thread::{self, JoinHandle},
};

/// The number of connections of the background client, and also its number of sessions.
const CONNECTIONS: usize = 10;
/// Leases are refreshed at this interval. Their TTL is twice as long.
const REFRESH_INTERVAL: Nanos = Nanos::secs(3);
/// The number of leases in one refresh request.
const REFRESH_BATCH: usize = 1000;
/// The maximum number of requests in flight while the leases and their keys are created.
const IN_FLIGHT_MAX: usize = 512;
const TIMEOUT: Nanos = Nanos::secs(20);

/// The watches and leases to hold during the measurement.
#[derive(Clone, Copy, Debug)]
pub struct BackgroundLoad {
    pub watches: u32,
    /// If set, all watches are on the same key, which is written this many times per second. Otherwise each watch is on
    /// its own key, which is never written.
    pub watched_writes_per_second: Option<u64>,
    pub leases: u32,
    /// Leases are refreshed for this long after the start, and then left to expire.
    pub refresh_duration: Nanos,
}

/// The results of the background load.
pub struct BackgroundResult {
    pub watches: u32,
    pub leases: u32,
    /// The time from the response to a write until the arrival of its watch event, in nanoseconds.
    pub event_latency: Histogram<u64>,
    /// The number of watch events that never arrived although their write was acknowledged.
    pub missing_events: u64,
}

/// A handle to the thread that runs the background load.
pub struct BackgroundClient {
    thread: JoinHandle<Result<BackgroundResult, CommandError>>,
    stop: Arc<AtomicBool>,
}

impl BackgroundClient {
    /// Returns when all watches and leases exist.
    pub fn start(
        background: BackgroundLoad,
        endpoints: &[String],
        client_options: &ClientOptions,
    ) -> Result<Self, CommandError> {
        let options = DriverOptions { sessions: CONNECTIONS, connections: CONNECTIONS, client: client_options.clone() };
        let driver = Driver::new(endpoints, options)
            .map_err(|error| CommandError::system("make a client", error))?
            .with_tls(tls())
            .with_urgent(iosdb_store::is_refresh);
        let stop = Arc::new(AtomicBool::new(false));
        let (ready, ready_receiver) = channel();
        let worker_stop = stop.clone();
        let thread = thread::Builder::new()
            .spawn(move || Worker::new(background, driver).run(&ready, &worker_stop))
            .map_err(|error| CommandError::system("start a thread", error))?;
        let client = Self { thread, stop };
        match ready_receiver.recv() {
            Ok(()) => Ok(client),
            // The thread has exited with an error, which `stop` returns.
            Err(_) => client.stop().and(Err(CommandError::new(Exit::Error, "the background load did not start"))),
        }
    }

    pub fn stop(self) -> Result<BackgroundResult, CommandError> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread
            .join()
            .unwrap_or_else(|_| Err(CommandError::new(Exit::Error, "the thread with the watches has panicked")))
    }
}

/// A write of the watched key.
struct WatchedWrite {
    responded_at: Time,
    /// The number of watches that have reported this write.
    event_count: u32,
}

struct Worker {
    background: BackgroundLoad,
    driver: Driver,
    started_at: Time,
    /// Acknowledged writes of the watched key, by revision.
    writes: BTreeMap<Revision, WatchedWrite>,
    /// The number of events, by revision, that arrived before the response to their write.
    early_events: BTreeMap<Revision, u32>,
    /// Writes of the watched key that are still waiting for a response.
    pending_writes: BTreeSet<OperationId>,
    event_latency: Histogram<u64>,
}

fn background_key(kind: &str, number: u32) -> Vec<u8> {
    format!("bench-{kind}/{number}").into_bytes()
}

/// The id of the lease with this number. The arbitrary offset keeps it apart from small lease ids.
fn lease_id(number: u32) -> LeaseId {
    LeaseId(0x6e6f_0000_0000 + u64::from(number))
}

impl Worker {
    fn new(background: BackgroundLoad, mut driver: Driver) -> Self {
        let started_at = driver.now();
        let writes = BTreeMap::new();
        let early_events = BTreeMap::new();
        let pending_writes = BTreeSet::new();
        Self {
            background,
            driver,
            started_at,
            writes,
            early_events,
            pending_writes,
            event_latency: new_latency_histogram(),
        }
    }

    fn run(mut self, ready: &Sender<()>, stop: &AtomicBool) -> Result<BackgroundResult, CommandError> {
        self.open_watches()?;
        self.grant_leases()?;
        self.started_at = self.driver.now();
        // The send cannot fail, because `start` is waiting for it.
        let _ = ready.send(());
        let mut refresh_at = self.started_at + REFRESH_INTERVAL;
        let mut write_at = self.started_at;
        while !stop.load(Ordering::Relaxed) {
            let now = self.driver.now();
            if now >= refresh_at {
                refresh_at = now + REFRESH_INTERVAL;
                self.refresh_leases(now);
            }
            while let Some(rate) = self.background.watched_writes_per_second
                && now >= write_at
            {
                write_at = write_at + Nanos(1_000_000_000 / rate);
                let operation = self.submit(&[Operation::put(&background_key("watched", 0), b"value")]);
                self.pending_writes.insert(operation);
            }
            let wake_at = if self.background.watched_writes_per_second.is_some() { write_at } else { refresh_at };
            self.poll(wake_at.min(now + Nanos::millis(100)))?;
        }
        // Wait a little for the events of the last writes, so that they are not counted as missing.
        let end = self.driver.now() + Nanos::secs(2);
        while self.missing_events() > 0 && self.driver.now() < end {
            self.poll(end)?;
        }
        let BackgroundLoad { watches, leases, .. } = self.background;
        Ok(BackgroundResult {
            watches,
            leases,
            missing_events: self.missing_events(),
            event_latency: self.event_latency,
        })
    }

    fn submit(&mut self, operations: &[Operation<'_>]) -> OperationId {
        let deadline = self.driver.now() + TIMEOUT;
        self.driver.submit(ExecutionMode::Write, encode(operations).expect("a small request"), deadline)
    }

    /// Handles completions and watch events, waiting until `limit` at most.
    fn poll(&mut self, limit: Time) -> Result<(), CommandError> {
        self.driver.run_iteration(Some(limit)).map_err(|error| CommandError::system("wait for events", error))?;
        let now = self.driver.now();
        for Completion { operation, outcome, at: completed_at, .. } in self.driver.completions().collect::<Vec<_>>() {
            if self.pending_writes.remove(&operation)
                && let Outcome::Done { revision, .. } = outcome
            {
                let event_count = self.early_events.remove(&revision).unwrap_or(0);
                // Events that arrived before the response count with a latency of zero.
                (0..event_count).for_each(|_| self.event_latency.saturating_record(0));
                self.writes.insert(revision, WatchedWrite { responded_at: completed_at, event_count });
            }
        }
        while let Some(event) = self.driver.next_watch_event() {
            match event {
                WatchEvent::Events { watch, payload, .. } => {
                    self.driver.add_watch_credit(watch, payload.len());
                    List::<Event<'_>>::new(&payload).items().for_each(|event| self.record_event(event.revision, now));
                }
                WatchEvent::Ended { why: reason, .. } => {
                    return Err(CommandError::new(Exit::Error, format!("a watch was closed: {reason}")));
                }
            }
        }
        Ok(())
    }

    fn record_event(&mut self, revision: Revision, now: Time) {
        match self.writes.get_mut(&revision) {
            Some(write) => {
                write.event_count += 1;
                self.event_latency.saturating_record(now.since(write.responded_at).0);
            }
            None => *self.early_events.entry(revision).or_default() += 1,
        }
    }

    /// The number of watch events that have not arrived yet for acknowledged writes.
    fn missing_events(&self) -> u64 {
        self.writes
            .values()
            .map(|write| u64::from(self.background.watches - write.event_count.min(self.background.watches)))
            .sum()
    }

    fn open_watches(&mut self) -> Result<(), CommandError> {
        // The watches start after the revision of this write.
        let revision = self.execute(1, |_| vec![Operation::put(b"bench-watched/begin", b"")])?;
        for number in 0..self.background.watches {
            let key =
                background_key("watched", if self.background.watched_writes_per_second.is_some() { 0 } else { number });
            self.driver.watch(Watch::new(Keys::One(&key)).to_bytes(), revision.next());
        }
        let mut open_count = 0;
        while open_count < self.background.watches {
            let limit = self.driver.now() + TIMEOUT;
            self.driver.run_iteration(Some(limit)).map_err(|error| CommandError::system("open watches", error))?;
            while let Some(event) = self.driver.next_watch_event() {
                if let WatchEvent::Ended { why: reason, .. } = event {
                    return Err(CommandError::new(Exit::Error, format!("a watch cannot be opened: {reason}")));
                }
                open_count += 1;
            }
        }
        Ok(())
    }

    /// Grants all leases, and attaches one key to each.
    fn grant_leases(&mut self) -> Result<(), CommandError> {
        let count = self.background.leases;
        self.execute(count, |number| {
            vec![Operation::Grant { lease: lease_id(number), ttl: REFRESH_INTERVAL.times(2) }]
        })?;
        let keys: Vec<Vec<u8>> = (0..count).map(|number| background_key("leased", number)).collect();
        self.execute(count, |number| {
            let key = &keys[number as usize];
            let lease = PutLease::To(lease_id(number));
            vec![Operation::Put(Put { key, value: Some(b""), lease, previous: false })]
        })?;
        Ok(())
    }

    fn refresh_leases(&mut self, now: Time) {
        if now.since(self.started_at) >= self.background.refresh_duration {
            return;
        }
        let leases: Vec<LeaseId> = (0..self.background.leases).map(lease_id).collect();
        for chunk in leases.chunks(REFRESH_BATCH) {
            let list = encode_list(chunk);
            self.submit(&[Operation::Refresh { leases: List::new(&list) }]);
        }
    }

    /// Executes `count` requests, all of which must succeed. Returns the highest revision.
    fn execute<'a>(
        &mut self,
        count: u32,
        request: impl Fn(u32) -> Vec<Operation<'a>>,
    ) -> Result<Revision, CommandError> {
        let mut sent = 0;
        let mut completed = 0;
        let mut highest = Revision(0);
        while completed < count {
            while sent < count && ((sent - completed) as usize) < IN_FLIGHT_MAX {
                self.submit(&request(sent));
                sent += 1;
            }
            let limit = self.driver.now() + TIMEOUT;
            self.driver
                .run_iteration(Some(limit))
                .map_err(|error| CommandError::system("wait for responses", error))?;
            for Completion { outcome, .. } in self.driver.completions() {
                completed += 1;
                match outcome {
                    Outcome::Done { revision, .. } => highest = highest.max(revision),
                    Outcome::NotDone { reason } => return Err(CommandError::not_done(&reason)),
                    Outcome::Unknown { reason } => return Err(CommandError::unknown(&reason)),
                }
            }
        }
        Ok(highest)
    }
}
