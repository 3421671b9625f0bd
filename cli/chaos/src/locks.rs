//! Clients that contend for a lock, and clients that use leases, while faults are injected.
//!
//! The holder of the lock writes with its fencing token. Some writes are sent after the lock was released, as if they
//! had been delayed. Leases are refreshed a few times, and then revoked or left to expire. Each client records for how
//! long it relied on a lock or a lease; [`super::lock_rules`] compares those records with the changes that the watches
//! received.

use crate::{
    access::Access,
    lock_rules::{FENCED_KEY, LEASED_PREFIX, LOCK_PREFIX, LeaseUse, LockAndLeaseRecords, LockHold},
};
use iosdb::exit::CommandError;
use iosdb_client::{Fence, LockGuard, Operation, Store, StoreError, Transaction, WhyNotDone};
use iosdb_core::{LeaseId, Nanos};
use iosdb_net::clock::{Clock, until};
use rand::RngExt;
use rand_chacha::{ChaCha8Rng, rand_core::SeedableRng};
use std::{
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    thread::JoinHandle,
};

const LOCK_CLIENTS: usize = 3;
const LEASE_CLIENTS: usize = 3;
/// The request timeout. It is short, so that some outcomes are unknown.
const TIMEOUT: Nanos = Nanos::millis(1500);
/// How long a client waits for the lock before it gives up and tries again.
const LOCK_TIMEOUT: Nanos = Nanos::secs(5);
/// Interval between checks that all locks are released and all leases have expired.
const POLL_INTERVAL: Nanos = Nanos::millis(100);
/// After the clients have stopped, all their locks and leases must be gone within this time.
const CLEANUP_TIMEOUT: Nanos = Nanos::secs(30);

/// The running clients.
#[derive(Debug)]
pub struct LockAndLeaseClients {
    threads: Vec<JoinHandle<Result<LockAndLeaseRecords, StoreError>>>,
    /// Dropping the senders stops the clients.
    stop_senders: Vec<Sender<()>>,
    access: Access,
}

struct LockOrLeaseClient {
    number: usize,
    store: Store,
    /// Interval between checks that the lock is still held. The pauses between locks and leases grow with it.
    check_interval: Nanos,
    rng: ChaCha8Rng,
    clock: Clock,
    /// Never receives a message. The channel is closed to stop the client.
    stop_signal: Receiver<()>,
    records: LockAndLeaseRecords,
}

impl LockAndLeaseClients {
    pub fn start(access: &Access, pace: Nanos, seed: u64) -> Result<Self, CommandError> {
        let mut threads = Vec::new();
        let mut stop_senders = Vec::new();
        for number in 0..LOCK_CLIENTS + LEASE_CLIENTS {
            let store = access.for_client(number).store(TIMEOUT)?;
            let rng = ChaCha8Rng::seed_from_u64(seed ^ (number as u64 + 1).wrapping_mul(0xd134_2543_de82_ef95));
            let (stop_sender, stop_signal) = channel();
            stop_senders.push(stop_sender);
            let client = LockOrLeaseClient {
                number,
                store,
                check_interval: pace,
                rng,
                clock: Clock::default(),
                stop_signal,
                records: LockAndLeaseRecords::default(),
            };
            let work = move || if number < LOCK_CLIENTS { client.use_lock() } else { client.use_leases() };
            let spawned = std::thread::Builder::new().name(format!("claims-{number}")).spawn(work);
            threads.push(spawned.map_err(|error| CommandError::system("start a thread", error))?);
        }
        Ok(Self { threads, stop_senders, access: access.clone() })
    }

    /// Whether at least one client thread has exited.
    pub fn has_exited(&self) -> bool {
        self.threads.iter().any(JoinHandle::is_finished)
    }

    /// Stops the clients, and returns their records, or an error if a client has failed. Unless `is_aborted` is set,
    /// waits until all their locks are released and all their leases have expired.
    pub fn finish(self, is_aborted: bool) -> Result<LockAndLeaseRecords, String> {
        drop(self.stop_senders);
        let mut merged = LockAndLeaseRecords::default();
        for thread in self.threads {
            let records = thread.join().map_err(|_| "a client with a lock or a lease has panicked".to_owned())?;
            merged.merge(records.map_err(|error| format!("a client with a lock or a lease has failed: {error}"))?);
        }
        if !is_aborted {
            await_locks_and_leases_gone(&self.access)?;
        }
        Ok(merged)
    }
}

fn await_locks_and_leases_gone(access: &Access) -> Result<(), String> {
    let store = access.store(TIMEOUT).map_err(|error| error.to_string())?;
    let (_stop_sender, stop_signal) = channel::<()>();
    let mut clock = Clock::default();
    let deadline = clock.now() + CLEANUP_TIMEOUT;
    loop {
        let remaining = [LOCK_PREFIX, LEASED_PREFIX].map(|prefix| store.range(prefix).keys());
        let now = clock.now();
        match remaining {
            [Ok(locks), Ok(leased)] if locks.is_empty() && leased.is_empty() => return Ok(()),
            [Ok(locks), Ok(leased)] if now >= deadline => {
                let key =
                    locks.iter().chain(&leased).next().expect("at least one key remains").escape_ascii().to_string();
                return Err(format!("{key} still exists {CLEANUP_TIMEOUT} after its client has ended"));
            }
            _ if now >= deadline => return Err("the keys of locks and leases cannot be read".to_owned()),
            _ => _ = stop_signal.recv_timeout(until(now, now + POLL_INTERVAL)),
        }
    }
}

/// Turns an error that a fault can cause into `None`. Any other error is returned.
fn ignore_transient<T>(result: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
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

impl LockOrLeaseClient {
    /// Waits for a random time between `min` and `max`. Returns false if the client must stop.
    fn sleep_between(&mut self, min: Nanos, max: Nanos) -> bool {
        let now = self.clock.now();
        let duration = Nanos(self.rng.random_range(min.0..=max.0));
        self.stop_signal.recv_timeout(until(now, now + duration)) == Err(RecvTimeoutError::Timeout)
    }

    fn use_lock(mut self) -> Result<LockAndLeaseRecords, StoreError> {
        let name = LOCK_PREFIX.strip_suffix(b"/").expect("the prefix ends with a slash");
        while self.sleep_between(Nanos::ZERO, self.check_interval.times(12)) {
            let ttl = Nanos::millis(self.rng.random_range(500..3000));
            let lock = match self.store.lock(name).ttl(ttl.into()).wait_timeout(LOCK_TIMEOUT.into()).acquire() {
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
            self.send_late_fenced_write(&fence)?;
        }
        self.store.close();
        Ok(self.records)
    }

    /// Uses the lock for a while, and records how long this client has relied on it.
    fn hold(&mut self, lock: &LockGuard) -> Result<(), StoreError> {
        let from = self.clock.now();
        let end = from + Nanos::millis(self.rng.random_range(0..400));
        let mut relied_until = from;
        loop {
            // Read the clock first: if the lock is still held afterwards, it was held at `now`.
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
                let put = Operation::put(FENCED_KEY, token.as_bytes());
                ignore_transient(self.store.commit(&Transaction::new().when(lock.condition()).then(put)))?;
            } else if !self.sleep_between(self.check_interval, self.check_interval) {
                break;
            }
        }
        self.records.lock_holds.push(LockHold { token: lock.token(), from, until: relied_until });
        Ok(())
    }

    /// Sends a fenced write after the lock was released, as if it had been delayed.
    fn send_late_fenced_write(&mut self, fence: &Fence) -> Result<(), StoreError> {
        self.sleep_between(Nanos::ZERO, Nanos::millis(200));
        let token = fence.token.to_string();
        let put = Operation::put(FENCED_KEY, token.as_bytes());
        let late_write = ignore_transient(self.store.commit(&Transaction::new().when(fence.compare()).then(put)))?;
        self.records.rejected_writes += u64::from(late_write.is_some_and(|reply| !reply.succeeded));
        Ok(())
    }

    fn use_leases(mut self) -> Result<LockAndLeaseRecords, StoreError> {
        let mut lease_number = 0;
        while self.sleep_between(Nanos::ZERO, self.check_interval.times(36)) {
            lease_number += 1;
            let ttl = Nanos::millis(self.rng.random_range(300..2000));
            let grant_sent_at = self.clock.now();
            let Some(lease) = ignore_transient(self.store.grant(ttl.into()))? else { continue };
            let keys = [1, 2]
                .map(|part| [LEASED_PREFIX, format!("{}/{lease_number}/{part}", self.number).as_bytes()].concat());
            let put_keys =
                keys.iter().fold(Transaction::new(), |puts, key| puts.then(Operation::put_with_lease(key, b"", lease)));
            let mut lease_use = LeaseUse {
                keys: keys.to_vec(),
                ttl,
                refresh_sent_at: grant_sent_at,
                refresh_replied_at: None,
                revoked_at: None,
                found_expired_at: None,
            };
            if ignore_transient(self.store.commit(&put_keys))?.is_some() {
                self.refresh(lease, &mut lease_use)?;
                self.records.leases.push(lease_use);
            }
        }
        self.store.close();
        Ok(self.records)
    }

    /// Refreshes a lease a few times. Then lets it expire, or revokes it.
    fn refresh(&mut self, lease: LeaseId, lease_use: &mut LeaseUse) -> Result<(), StoreError> {
        let interval = Nanos(lease_use.ttl.0 / 3);
        let mut refresh_replied_at = Some(self.clock.now());
        for _ in 0..self.rng.random_range(0..6) {
            if !self.sleep_between(interval, interval) {
                break;
            }
            let refresh_sent_at = self.clock.now();
            match self.store.refresh(lease) {
                Ok(true) => {
                    lease_use.refresh_sent_at = refresh_sent_at;
                    refresh_replied_at = refresh_replied_at.map(|_| self.clock.now());
                }
                Ok(false) => {
                    lease_use.found_expired_at = Some(self.clock.now());
                    break;
                }
                // The refresh may still take effect at any time.
                Err(StoreError::Unknown(_)) => refresh_replied_at = None,
                other_error => _ = ignore_transient(other_error)?,
            }
        }
        lease_use.refresh_replied_at = refresh_replied_at;
        if self.rng.random_bool(0.3) {
            lease_use.revoked_at = Some(self.clock.now());
            ignore_transient(self.store.revoke(lease))?;
        }
        Ok(())
    }
}
