//! Clients that take turns with a lock, and clients that use leases, while faults are injected.
//!
//! The holder of the lock writes with its fencing token. Some writes are sent after the lock was released, as if they
//! had been delayed. Leases are refreshed a few times, and then left to end. All clients record what they relied on;
//! [`super::claim_rules`] compares that with the changes that the watches have shown.

use crate::claim_rules::{GUARDED, LEASED, LOCK, LeaseUse, Records, Turn};
use iosdb::exit::CommandError;
use iosdb_client::{Fence, LockGuard, Operation, Store, StoreError, Transaction, WhyNotDone};
use iosdb_core::{LeaseId, Span};
use iosdb_net::clock::{Clock, until};
use rand::Rng;
use rand_chacha::{ChaCha8Rng, rand_core::SeedableRng};
use std::{
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    thread::JoinHandle,
};

const LOCK_CLIENTS: usize = 3;
const LEASE_CLIENTS: usize = 3;
/// The time limit of requests. It is short, so that some outcomes are unknown.
const TIMEOUT: Span = Span::millis(1500);
/// How long a client waits for the lock before it queues again.
const LOCK_TIMEOUT: Span = Span::secs(5);
/// Time between two checks whether the lock is still held.
const CHECK: Span = Span::millis(5);
/// Timeout for the end of all locks and leases, after the last fault.
const LEFT_WITHIN: Span = Span::secs(30);

/// The running clients.
#[derive(Debug)]
pub struct Claims {
    threads: Vec<JoinHandle<Result<Records, StoreError>>>,
    /// Dropping them ends the clients.
    wakers: Vec<Sender<()>>,
    endpoints: Vec<String>,
}

struct Client {
    number: usize,
    store: Store,
    rng: ChaCha8Rng,
    clock: Clock,
    /// Nothing is ever sent. It is closed when the client must end.
    pause: Receiver<()>,
    records: Records,
}

impl Claims {
    pub fn start(endpoints: &[String], seed: u64) -> Result<Self, CommandError> {
        let (mut threads, mut wakers) = (Vec::new(), Vec::new());
        for number in 0..LOCK_CLIENTS + LEASE_CLIENTS {
            let mut endpoints = endpoints.to_vec();
            let first = number % endpoints.len();
            endpoints.rotate_left(first);
            let store =
                Store::new(&endpoints, TIMEOUT.into()).map_err(|error| CommandError::system("make a client", error))?;
            let rng = ChaCha8Rng::seed_from_u64(seed ^ (number as u64 + 1).wrapping_mul(0xd134_2543_de82_ef95));
            let (wake, pause) = channel();
            wakers.push(wake);
            let client = Client { number, store, rng, clock: Clock::default(), pause, records: Records::default() };
            let work = move || if number < LOCK_CLIENTS { client.use_lock() } else { client.use_leases() };
            let spawned = std::thread::Builder::new().name(format!("claims-{number}")).spawn(work);
            threads.push(spawned.map_err(|error| CommandError::system("start a thread", error))?);
        }
        Ok(Self { threads, wakers, endpoints: endpoints.to_vec() })
    }

    pub fn has_ended(&self) -> bool {
        self.threads.iter().any(JoinHandle::is_finished)
    }

    /// Ends the clients, and returns what they have recorded, or the violation that they have seen. Unless `abandoned`
    /// is set, waits until all their locks and leases have ended.
    pub fn finish(self, abandoned: bool) -> Result<Records, String> {
        drop(self.wakers);
        let mut all = Records::default();
        for thread in self.threads {
            let records = thread.join().map_err(|_| "a client with a lock or a lease has panicked".to_owned())?;
            all.add(records.map_err(|error| format!("a client with a lock or a lease cannot go on: {error}"))?);
        }
        if !abandoned {
            await_the_end(&self.endpoints)?;
        }
        Ok(all)
    }
}

fn await_the_end(endpoints: &[String]) -> Result<(), String> {
    let store = Store::new(endpoints, TIMEOUT.into()).map_err(|error| error.to_string())?;
    let (_open, pause) = channel::<()>();
    let mut clock = Clock::default();
    let limit = clock.now() + LEFT_WITHIN;
    loop {
        let left = [LOCK, LEASED].map(|prefix| store.range(prefix).keys());
        let now = clock.now();
        match left {
            [Ok(locks), Ok(leased)] if locks.is_empty() && leased.is_empty() => return Ok(()),
            [Ok(locks), Ok(leased)] if now >= limit => {
                let key = locks.iter().chain(&leased).next().expect("one is left").escape_ascii().to_string();
                return Err(format!("{key} still exists {LEFT_WITHIN} after its client has ended"));
            }
            _ if now >= limit => return Err("the keys of locks and leases cannot be read".to_owned()),
            _ => _ = pause.recv_timeout(until(now, now + CHECK.times(20))),
        }
    }
}

/// Returns the errors that faults cannot cause. All others are expected during faults, and become `None`.
fn unless_ended<T>(result: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match result {
        Err(
            error @ (StoreError::Stopped
            | StoreError::Io(_)
            | StoreError::NotDone(WhyNotDone::Closed)
            | StoreError::Invalid(_)
            | StoreError::UnexpectedReply),
        ) => Err(error),
        result => Ok(result.ok()),
    }
}

impl Client {
    /// Waits for a random time. Returns false if the client must end.
    fn rest(&mut self, least: Span, most: Span) -> bool {
        let now = self.clock.now();
        let length = Span(self.rng.random_range(least.0..=most.0));
        self.pause.recv_timeout(until(now, now + length)) == Err(RecvTimeoutError::Timeout)
    }

    fn use_lock(mut self) -> Result<Records, StoreError> {
        let name = LOCK.strip_suffix(b"/").expect("a prefix of keys");
        while self.rest(Span::ZERO, Span::millis(100)) {
            let ttl = Span::millis(self.rng.random_range(500..3000));
            let lock = match self.store.lock(name).ttl(ttl.into()).within(LOCK_TIMEOUT.into()).acquire() {
                Ok(lock) => lock,
                Err(StoreError::NotObtained(_)) => continue,
                Err(error) => return Err(error),
            };
            self.hold(&lock)?;
            let fence = Fence { key: lock.key().to_vec().into(), token: lock.token() };
            if self.rng.random_bool(0.5) {
                _ = lock.release()
            } else {
                drop(lock)
            }
            self.write_late(&fence)?;
        }
        self.store.close();
        Ok(self.records)
    }

    /// Uses the lock for a while, and records how long this client has relied on it.
    fn hold(&mut self, lock: &LockGuard) -> Result<(), StoreError> {
        let from = self.clock.now();
        let end = from + Span::millis(self.rng.random_range(0..400));
        let mut relied_until = from;
        loop {
            // It was held at this time if it still is after it.
            let now = self.clock.now();
            if !lock.is_held() {
                break;
            }
            relied_until = now;
            if now >= end {
                break;
            }
            if self.rng.random_bool(0.2) {
                let token = lock.token().to_string();
                let put = Operation::put(GUARDED, token.as_bytes());
                unless_ended(self.store.commit(&Transaction::new().when(lock.condition()).then(put)))?;
            } else if !self.rest(CHECK, CHECK) {
                break;
            }
        }
        self.records.turns.push(Turn { token: lock.token(), from, until: relied_until });
        Ok(())
    }

    /// Sends a write that should have been sent while the lock was held.
    fn write_late(&mut self, fence: &Fence) -> Result<(), StoreError> {
        self.rest(Span::ZERO, Span::millis(200));
        let token = fence.token.to_string();
        let put = Operation::put(GUARDED, token.as_bytes());
        let late = unless_ended(self.store.commit(&Transaction::new().when(fence.compare()).then(put)))?;
        self.records.refused_writes += u64::from(late.is_some_and(|late| !late.succeeded));
        Ok(())
    }

    fn use_leases(mut self) -> Result<Records, StoreError> {
        let mut count = 0;
        while self.rest(Span::ZERO, Span::millis(300)) {
            count += 1;
            let ttl = Span::millis(self.rng.random_range(300..2000));
            let granted = self.clock.now();
            let Some(lease) = unless_ended(self.store.grant(ttl.into()))? else { continue };
            let keys = [1, 2].map(|part| [LEASED, format!("{}/{count}/{part}", self.number).as_bytes()].concat());
            let put =
                keys.iter().fold(Transaction::new(), |put, key| put.then(Operation::put_with_lease(key, b"", lease)));
            let mut lease_use =
                LeaseUse { keys: keys.to_vec(), ttl, sent: granted, last: None, revoked: None, gone: None };
            if unless_ended(self.store.commit(&put))?.is_some() {
                self.refresh(lease, &mut lease_use)?;
                self.records.leases.push(lease_use);
            }
        }
        self.store.close();
        Ok(self.records)
    }

    /// Refreshes a lease a few times. Then it is left to end, or revoked.
    fn refresh(&mut self, lease: LeaseId, lease_use: &mut LeaseUse) -> Result<(), StoreError> {
        let third = Span(lease_use.ttl.0 / 3);
        let mut last = Some(self.clock.now());
        for _ in 0..self.rng.random_range(0..6) {
            if !self.rest(third, third) {
                break;
            }
            let sent = self.clock.now();
            match self.store.refresh(lease) {
                Ok(true) => (lease_use.sent, last) = (sent, last.map(|_| self.clock.now())),
                Ok(false) => {
                    lease_use.gone = Some(self.clock.now());
                    break;
                }
                // It may still take effect at any time.
                Err(StoreError::Unknown(_)) => last = None,
                refreshed => _ = unless_ended(refreshed)?,
            }
        }
        lease_use.last = last;
        if self.rng.random_bool(0.3) {
            lease_use.revoked = Some(self.clock.now());
            unless_ended(self.store.revoke(lease))?;
        }
        Ok(())
    }
}
