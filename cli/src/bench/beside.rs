//! Watches and leases that exist during a measurement, held by a client on a thread of its own.

use super::report::histogram;
use crate::exit::{CommandError, Exit};
use hdrhistogram::Histogram;
use iosdb_client::driver::{Completion, Driver, DriverOptions, WatchEvent};
use iosdb_core::{
    LeaseId, Revision, Span, Time,
    client::{Ask, ClientOptions, OperationId, Outcome},
};
use iosdb_store::{Attach, Event, Keys, List, Operation, Put, Watch, encode, encode_list};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Sender, channel},
    },
    thread::{self, JoinHandle},
};

/// Sessions and connections of this client.
const CONNECTIONS: usize = 10;
/// Leases are refreshed in this interval, and live twice as long.
const REFRESH: Span = Span::secs(3);
/// Leases in one refresh request.
const REFRESHED_TOGETHER: usize = 1000;
/// Requests in flight during the preparation.
const IN_FLIGHT: usize = 512;
const TIMEOUT: Span = Span::secs(20);

/// The watches and leases to hold during the measurement.
#[derive(Clone, Copy, Debug)]
pub struct Beside {
    pub watches: u32,
    /// If set, all watches watch one key, which is written this many times per second. Otherwise each watches a key of
    /// its own, which nobody writes.
    pub watched_rate: Option<u64>,
    pub leases: u32,
    /// From this time after the start on, leases are no longer refreshed.
    pub refreshes_for: Span,
}

/// The results for these watches.
pub struct Happened {
    pub watches: u32,
    pub leases: u32,
    /// The time from the answer to a write until its event has arrived, in nanoseconds.
    pub lateness: Histogram<u64>,
    /// Events of answered writes that did not arrive.
    pub missing: u64,
}

/// The client's thread.
pub struct Client {
    thread: JoinHandle<Result<Happened, CommandError>>,
    stop: Arc<AtomicBool>,
}

impl Client {
    /// Returns when all watches and leases exist.
    pub fn start(beside: Beside, endpoints: &[String], client: &ClientOptions) -> Result<Self, CommandError> {
        let options = DriverOptions { sessions: CONNECTIONS, connections: CONNECTIONS, client: client.clone() };
        let driver = Driver::new(endpoints, options).map_err(|error| CommandError::system("make a client", error))?;
        let stop = Arc::new(AtomicBool::new(false));
        let (ready, is_ready) = channel();
        let stopped = stop.clone();
        #[expect(clippy::disallowed_methods, reason = "it must not wait for the load generator")]
        let thread = thread::spawn(move || Holder::new(beside, driver).run(&ready, &stopped));
        let client = Self { thread, stop };
        match is_ready.recv() {
            Ok(()) => Ok(client),
            // The thread has ended with an error, which `stop` returns.
            Err(_) => client.stop().and(Err(CommandError::new(Exit::Error, "no watches"))),
        }
    }

    pub fn stop(self) -> Result<Happened, CommandError> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread
            .join()
            .unwrap_or_else(|_| Err(CommandError::new(Exit::Error, "the thread with the watches has panicked")))
    }
}

/// A write of the watched key.
struct Write {
    answered: Time,
    /// Number of watches that have reported it.
    reported: u32,
}

struct Holder {
    beside: Beside,
    driver: Driver,
    begin: Time,
    /// Answered writes of the watched key, by revision.
    writes: BTreeMap<Revision, Write>,
    /// Events that arrived before the answer to their write.
    early: BTreeMap<Revision, u32>,
    /// Writes of the watched key that are not answered.
    writing: BTreeSet<OperationId>,
    lateness: Histogram<u64>,
}

fn key(kind: &str, number: u32) -> Vec<u8> {
    format!("bench-{kind}/{number}").into_bytes()
}

fn lease(number: u32) -> LeaseId {
    LeaseId(0x6e6f_0000_0000 + u64::from(number))
}

impl Holder {
    fn new(beside: Beside, mut driver: Driver) -> Self {
        let begin = driver.now();
        let (writes, early, writing) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        Self { beside, driver, begin, writes, early, writing, lateness: histogram() }
    }

    fn run(mut self, ready: &Sender<()>, stop: &AtomicBool) -> Result<Happened, CommandError> {
        self.open_watches()?;
        self.grant_leases()?;
        self.begin = self.driver.now();
        // The receiver waits for this.
        let _ = ready.send(());
        let (mut refresh_at, mut write_at) = (self.begin + REFRESH, self.begin);
        while !stop.load(Ordering::Relaxed) {
            let now = self.driver.now();
            if now >= refresh_at {
                refresh_at = now + REFRESH;
                self.refresh(now);
            }
            while let Some(rate) = self.beside.watched_rate
                && now >= write_at
            {
                write_at = write_at + Span(1_000_000_000 / rate);
                let operation = self.submit(&[Operation::put(&key("watched", 0), b"value")]);
                self.writing.insert(operation);
            }
            let limit = if self.beside.watched_rate.is_some() { write_at } else { refresh_at };
            self.turn(limit.min(now + Span::millis(100)))?;
        }
        let end = self.driver.now() + Span::secs(2);
        while self.missing() > 0 && self.driver.now() < end {
            self.turn(end)?;
        }
        let Beside { watches, leases, .. } = self.beside;
        Ok(Happened { watches, leases, missing: self.missing(), lateness: self.lateness })
    }

    fn submit(&mut self, operations: &[Operation<'_>]) -> OperationId {
        let deadline = self.driver.now() + TIMEOUT;
        self.driver.submit(Ask::Write, encode(operations).expect("a small request"), deadline)
    }

    /// Handles what arrives until `limit` at the latest.
    fn turn(&mut self, limit: Time) -> Result<(), CommandError> {
        self.driver.turn(Some(limit)).map_err(|error| CommandError::system("wait for events", error))?;
        let now = self.driver.now();
        for Completion { operation, outcome, at, .. } in self.driver.completions().collect::<Vec<_>>() {
            if self.writing.remove(&operation)
                && let Outcome::Done { revision, .. } = outcome
            {
                let reported = self.early.remove(&revision).unwrap_or(0);
                (0..reported).for_each(|_| self.lateness.saturating_record(0));
                self.writes.insert(revision, Write { answered: at, reported });
            }
        }
        while let Some(event) = self.driver.next_watch_event() {
            match event {
                WatchEvent::Events { watch, payload, .. } => {
                    self.driver.consumed(watch, payload.len());
                    List::<Event<'_>>::new(&payload).items().for_each(|event| self.reported(event.revision, now));
                }
                WatchEvent::Ended { why, .. } => {
                    return Err(CommandError::new(Exit::Error, format!("a watch has ended: {why}")));
                }
            }
        }
        Ok(())
    }

    fn reported(&mut self, revision: Revision, now: Time) {
        match self.writes.get_mut(&revision) {
            Some(write) => {
                write.reported += 1;
                self.lateness.saturating_record(now.since(write.answered).0);
            }
            None => *self.early.entry(revision).or_default() += 1,
        }
    }

    fn missing(&self) -> u64 {
        self.writes.values().map(|write| u64::from(self.beside.watches - write.reported.min(self.beside.watches))).sum()
    }

    fn open_watches(&mut self) -> Result<(), CommandError> {
        // Its revision is the last one before the watches.
        let revision = self.execute(1, |_| vec![Operation::put(b"bench-watched/begin", b"")])?;
        for number in 0..self.beside.watches {
            let key = key("watched", if self.beside.watched_rate.is_some() { 0 } else { number });
            self.driver.watch(Watch::new(Keys::One(&key)).to_bytes(), revision.next());
        }
        let mut open = 0;
        while open < self.beside.watches {
            let limit = self.driver.now() + TIMEOUT;
            self.driver.turn(Some(limit)).map_err(|error| CommandError::system("open watches", error))?;
            let events = std::iter::from_fn(|| self.driver.next_watch_event());
            open += events.filter(|event| matches!(event, WatchEvent::Events { .. })).count() as u32;
        }
        Ok(())
    }

    /// Each lease has a key.
    fn grant_leases(&mut self) -> Result<(), CommandError> {
        let leases = self.beside.leases;
        self.execute(leases, |number| vec![Operation::Grant { lease: lease(number), ttl: REFRESH.times(2) }])?;
        let keys: Vec<Vec<u8>> = (0..leases).map(|number| key("leased", number)).collect();
        self.execute(leases, |number| {
            let (key, lease) = (&keys[number as usize], Attach::To(lease(number)));
            vec![Operation::Put(Put { key, value: Some(b""), lease, previous: false })]
        })?;
        Ok(())
    }

    fn refresh(&mut self, now: Time) {
        if now.since(self.begin) >= self.beside.refreshes_for {
            return;
        }
        let leases: Vec<LeaseId> = (0..self.beside.leases).map(lease).collect();
        for leases in leases.chunks(REFRESHED_TOGETHER) {
            let list = encode_list(leases);
            self.submit(&[Operation::Refresh { leases: List::new(&list) }]);
        }
    }

    /// Executes `count` requests, all of which must succeed. Returns the last revision.
    fn execute<'a>(
        &mut self,
        count: u32,
        request: impl Fn(u32) -> Vec<Operation<'a>>,
    ) -> Result<Revision, CommandError> {
        let (mut sent, mut ended, mut last) = (0, 0, Revision(0));
        while ended < count {
            while sent < count && ((sent - ended) as usize) < IN_FLIGHT {
                self.submit(&request(sent));
                sent += 1;
            }
            let limit = self.driver.now() + TIMEOUT;
            self.driver.turn(Some(limit)).map_err(|error| CommandError::system("wait for answers", error))?;
            for Completion { outcome, .. } in self.driver.completions() {
                ended += 1;
                match outcome {
                    Outcome::Done { revision, .. } => last = last.max(revision),
                    Outcome::NotDone { why } => return Err(CommandError::not_done(&why)),
                    Outcome::Unknown { why } => return Err(CommandError::unknown(&why)),
                }
            }
        }
        Ok(last)
    }
}
