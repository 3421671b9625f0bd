//! Limits the guessing of passwords, and queues password hashing, which is too slow to run on the gateway's thread.
//!
//! A login passes through two queues of its client address. In both, user names are served round-robin.
//!
//! 1. *The rate limit.* The login at the front is looked up in the cache of verified passwords. If it is not there, it
//!    is a *guess*: it moves on to the second queue, and the next login of the address waits for [`GUESS_INTERVAL`].
//!    The lookup has to wait too, because otherwise a fast response would confirm a correct guess at any rate.
//! 2. *Hashing.* The driver runs up to [`RUNNING_JOBS_MAX`] jobs at a time, and addresses are served round-robin.
//!
//! The queues are separate so that a login with a cached password does not wait while the guesses of others are hashed.
//!
//! Two kinds of login skip both queues. A cached password is accepted at once, unless its address is currently guessing
//! passwords of the same user. And a wrong password that its address repeats is rejected at once, so that clients with
//! an old password do not delay those with the new one.

use crate::{
    error::{self, Error},
    ids::RequestId,
    rejections::Limit,
};
use iosdb_core::{
    Nanos, Time,
    fair::{FairQueue, Tenant, TokenBuckets, has_capacity},
};
use sha2::{Digest, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::IpAddr,
    ops::{Bound, RangeInclusive},
};

/// A hash with a higher cost always fails verification, because checking it would occupy the driver for seconds.
pub const BCRYPT_COSTS: RangeInclusive<u32> = 4..=14;
/// The last field of a bcrypt hash has 22 characters of salt and 31 characters of checksum.
const BCRYPT_SALT_AND_CHECKSUM_LENGTH: usize = 53;
/// Maximum length of a password, in bytes.
pub const PASSWORD_BYTES_MAX: usize = 1024;
/// Maximum number of jobs that the driver runs at the same time. With etcd's default cost, a hash takes about 70 ms, so
/// on a busy machine a single thread would fall behind ten guesses per second.
const RUNNING_JOBS_MAX: usize = 2;
/// Maximum number of waiting jobs, for all addresses together.
const WAITING_JOBS_MAX: usize = 4096;
/// Limit on the waiting jobs of one client address.
const WAITING_PER_ADDRESS_MAX: usize = 512;
/// Maximum number of addresses with a queue of their own. It is limited because each login visits all queues. All
/// further addresses share one queue.
const QUEUES_MAX: usize = 1024;
/// Capacity of the cache of verified passwords.
const VERIFIED_PASSWORDS_MAX: usize = 4096;
/// Capacity of the cache of wrong passwords.
const WRONG_PASSWORDS_MAX: usize = 4096;
/// The weight of a job in its fair queue. It equals the queue's quantum (the weight that is served per round), so the
/// queue moves on to the next user name after each job.
const JOB_WEIGHT: usize = 4 << 10;
const WAIT_TIMEOUT: Nanos = Nanos::secs(7);
/// The time between two guesses of one address. Users who share the address with someone who guesses more slowly than
/// this find no backlog. Ten guesses per second must stay well below the limit, even if timers are late.
const GUESS_INTERVAL: Nanos = Nanos::millis(60);
/// The average time between two guesses for one user that are looked up in the cache, for all addresses together.
/// Further guesses are only hashed, so an attacker gains little speed from having many addresses. A single address
/// cannot reach this limit.
const LOOKUP_INTERVAL: Nanos = Nanos::millis(30);
/// How far the lookups for one user may run ahead of their average rate.
const LOOKUP_BURST: Nanos = Nanos::millis(500);
const OVERLOADED: Error = error::TOO_MANY_REQUESTS.with_limit(Limit::Overload);

/// Returns the cost of a bcrypt hash, and the hash in the standard form of 60 characters, which is the only form that
/// the `bcrypt` crate reads. Clients can store any hash as `hashedPassword`, and these other forms must keep working:
/// - Hashes that Ios 1.0.0-rc.3 has stored may have repeated `$` signs, or a cost that does not have two digits.
/// - etcd ignores any text after the checksum, such as the newline that `htpasswd` prints.
pub fn parse_bcrypt_hash(hash: &str) -> Option<(u32, String)> {
    let mut fields = hash.split('$').filter(|field| !field.is_empty());
    let version = fields.next().filter(|version| version.starts_with('2'))?;
    let cost = fields.next()?.parse().ok()?;
    let last_field = fields.next()?;
    let salt_and_checksum = last_field.get(..BCRYPT_SALT_AND_CHECKSUM_LENGTH).unwrap_or(last_field);
    Some((cost, format!("${version}${cost:02}${salt_and_checksum}")))
}

/// A hashing job for the driver. Deliberately not `Debug`, to keep passwords out of logs.
pub enum PasswordJob {
    /// If `hash` is `None`, verification fails, but must take the usual time to avoid a timing leak.
    Verify {
        password: String,
        hash: Option<String>,
    },
    Hash {
        password: String,
    },
}

/// The result of a [`PasswordJob`].
pub struct PasswordResult {
    /// The hash of the password. `None` if the password is wrong.
    pub hash: Option<String>,
    /// Secret random bytes, from which the gateway derives tokens.
    pub entropy: [u8; 32],
}

type Fingerprint = [u8; 32];
type Address = Option<IpAddr>;

impl PasswordJob {
    /// Identifies a verification in the caches. The fingerprint covers the stored hash, so no old entry matches after
    /// the user's password has changed.
    pub(crate) fn fingerprint(&self, user: Tenant) -> Option<Fingerprint> {
        let Self::Verify { password, hash } = self else { return None };
        let digest = Sha256::new_with_prefix(Sha256::digest(hash.as_deref().unwrap_or_default()));
        Some(digest.chain_update(user.0.to_le_bytes()).chain_update(password).finalize().into())
    }
}

struct WaitingJob {
    request: RequestId,
    user: Tenant,
    job: PasswordJob,
    fingerprint: Option<Fingerprint>,
    deadline: Time,
}

impl WaitingJob {
    /// The stored hash, if the password is among the `verified` ones.
    fn verified_hash(&self, verified: &BTreeSet<Fingerprint>) -> Option<String> {
        match (&self.job, self.fingerprint) {
            (PasswordJob::Verify { hash, .. }, Some(fingerprint)) if verified.contains(&fingerprint) => hash.clone(),
            _ => None,
        }
    }

    /// Whether this is a login of a user who exists and has a password.
    fn has_stored_hash(&self) -> bool {
        matches!(self.job, PasswordJob::Verify { hash: Some(_), .. })
    }
}

/// The waiting requests of one client address.
#[derive(Default)]
struct AddressQueue {
    /// The logins that wait for the rate limit.
    logins: FairQueue<WaitingJob>,
    next_guess_at: Time,
    /// The requests that wait for hashing.
    jobs: FairQueue<WaitingJob>,
    /// The users for whom this address has tried a password that was not in the cache of verified passwords. Names of
    /// users that do not exist are left out.
    guessed_users: BTreeSet<Tenant>,
}

impl AddressQueue {
    fn len(&self) -> usize {
        self.logins.len() + self.jobs.len()
    }

    fn count_of(&self, user: Tenant) -> usize {
        self.logins.usage(user).0 + self.jobs.usage(user).0
    }
}

struct RunningJob {
    request: RequestId,
    address: Address,
    user: Tenant,
    fingerprint: Option<Fingerprint>,
}

#[derive(Default)]
pub(crate) struct Passwords {
    queues: BTreeMap<Address, AddressQueue>,
    /// The address whose job was started last.
    last_served_address: Address,
    /// The jobs that have been started, oldest first.
    running: VecDeque<RunningJob>,
    /// The running jobs that the driver has yet to take.
    pub untaken_jobs: VecDeque<PasswordJob>,
    /// The completed requests, each with the hash of its password, or `None` if the password is wrong.
    pub done: VecDeque<(RequestId, Result<Option<String>, Error>)>,
    verified_passwords: BTreeSet<Fingerprint>,
    /// Enforces [`LOOKUP_INTERVAL`] for each user.
    lookup_rate_limits: TokenBuckets,
    /// Wrong passwords, each with its number of failed logins. An entry applies to only one address, so that no other
    /// address can discover a user's old password from a fast rejection.
    wrong_passwords: BTreeMap<(Address, Fingerprint), u64>,
    /// The keys of `wrong_passwords`, oldest first.
    wrong_order: VecDeque<(Address, Fingerprint)>,
    /// The seed for tokens. Every job mixes in entropy, so the seed is random before the first token is issued.
    secret: [u8; 32],
    pub deadline: Option<Time>,
}

impl Passwords {
    pub fn submit(&mut self, now: Time, request: RequestId, (address, user): (Address, Tenant), job: PasswordJob) {
        let address = self.queue_of(address);
        let fingerprint = job.fingerprint(user);
        if fingerprint.is_some_and(|fingerprint| self.wrong_passwords.contains_key(&(address, fingerprint))) {
            return self.done.push_back((request, Ok(None)));
        }
        let waiting = WaitingJob { request, user, job, fingerprint, deadline: now + WAIT_TIMEOUT };
        let is_guessing = self.queues.get(&address).is_some_and(|queue| queue.guessed_users.contains(&user));
        if !is_guessing && let Some(hash) = waiting.verified_hash(&self.verified_passwords) {
            return self.done.push_back((request, Ok(Some(hash))));
        }
        let total: usize = self.queues.values().map(AddressQueue::len).sum();
        let queue = self.queues.entry(address).or_default();
        // This applies even if the login is rejected below, because the cache has already been consulted.
        if waiting.has_stored_hash() {
            queue.guessed_users.insert(user);
        }
        // An address with an empty queue may always add a job, so that a few addresses cannot lock out all others.
        let fits = total < WAITING_JOBS_MAX && has_capacity(queue.count_of(user), queue.len(), WAITING_PER_ADDRESS_MAX);
        if !fits && queue.len() > 0 {
            return self.done.push_back((request, Err(OVERLOADED)));
        }
        match waiting.job {
            PasswordJob::Verify { .. } => queue.logins.push_back(user, JOB_WEIGHT, waiting),
            PasswordJob::Hash { .. } => queue.jobs.push_back(user, JOB_WEIGHT, waiting),
        }
        self.advance(now);
    }

    /// The key of the queue for `address`. It is `None`, the shared queue, if there are too many queues for a new one.
    fn queue_of(&self, address: Address) -> Address {
        address.filter(|_| self.queues.len() < QUEUES_MAX || self.queues.contains_key(&address))
    }

    /// Ends the oldest running job. `None` means that the driver could not run it.
    pub fn finish(&mut self, now: Time, result: Option<PasswordResult>) {
        let Some(RunningJob { request, address, user, fingerprint }) = self.running.pop_front() else { return };
        if let Some(PasswordResult { hash, entropy }) = &result {
            self.secret = Sha256::new_with_prefix(self.secret).chain_update(entropy).finalize().into();
            match (fingerprint, hash) {
                (Some(fingerprint), Some(_)) => self.remember_verified(address, user, fingerprint),
                (Some(fingerprint), None) => self.remember_wrong(address, fingerprint),
                (None, _) => {}
            }
        }
        self.done.push_back((request, result.map(|result| result.hash).ok_or(OVERLOADED)));
        self.advance(now);
    }

    /// Caches the correct password of the job that has just ended. That login was no guess after all, so it stops
    /// counting toward the rate limit.
    fn remember_verified(&mut self, address: Address, user: Tenant, fingerprint: Fingerprint) {
        if self.verified_passwords.len() == VERIFIED_PASSWORDS_MAX {
            self.verified_passwords.pop_first();
        }
        self.verified_passwords.insert(fingerprint);
        let queue = self.queues.entry(address).or_default();
        queue.guessed_users.remove(&user);
        queue.next_guess_at = queue.next_guess_at - GUESS_INTERVAL;
    }

    /// Caches the wrong password of the job that has just ended, and rejects its waiting repetitions.
    fn remember_wrong(&mut self, address: Address, fingerprint: Fingerprint) {
        // Two running jobs may have had the same password.
        if self.wrong_passwords.contains_key(&(address, fingerprint)) {
            return;
        }
        self.wrong_passwords.insert((address, fingerprint), 0);
        self.wrong_order.push_back((address, fingerprint));
        if let Some(oldest) = self.wrong_order.pop_front_if(|_| self.wrong_passwords.len() > WRONG_PASSWORDS_MAX) {
            self.wrong_passwords.remove(&oldest);
        }
        let queue = self.queues.entry(address).or_default();
        for requests in [&mut queue.jobs, &mut queue.logins] {
            requests.retain(|waiting| {
                let is_same = waiting.fingerprint == Some(fingerprint);
                self.done.extend(is_same.then_some((waiting.request, Ok(None))));
                !is_same
            });
        }
    }

    /// Counts a failed login. Returns how many there have been with this password.
    pub fn count_failure(&mut self, address: Address, fingerprint: Fingerprint) -> u64 {
        let Some(count) = self.wrong_passwords.get_mut(&(self.queue_of(address), fingerprint)) else { return 1 };
        *count += 1;
        *count
    }

    /// Advances the queues as far as the rate limit allows, and starts the next jobs.
    pub fn advance(&mut self, now: Time) {
        self.admit_logins(now);
        for queue in self.queues.values_mut() {
            while let Some(expired) = queue.jobs.pop_front_if(|waiting| waiting.deadline <= now) {
                self.done.push_back((expired.request, Err(OVERLOADED)));
            }
        }
        while self.running.len() < RUNNING_JOBS_MAX
            && let Some(next) = self.take_next_job()
        {
            // The same password may have been verified while this job waited.
            if let Some(hash) = next.verified_hash(&self.verified_passwords) {
                self.done.push_back((next.request, Ok(Some(hash))));
            } else {
                let WaitingJob { request, user, job, fingerprint, .. } = next;
                self.running.push_back(RunningJob { request, address: self.last_served_address, user, fingerprint });
                self.untaken_jobs.push_back(job);
            }
        }
        let has_running_job = |address: &Address| self.running.iter().any(|running| running.address == *address);
        self.queues.retain(|address, queue| queue.len() > 0 || queue.next_guess_at > now || has_running_job(address));
        self.deadline = self.queues.values().map(|queue| queue.next_guess_at).filter(|time| *time > now).min();
    }

    /// Takes the logins that the rate limit allows. Each is accepted from the cache, or queued for hashing.
    fn admit_logins(&mut self, now: Time) {
        for queue in self.queues.values_mut() {
            while queue.next_guess_at <= now
                && let Some(login) = queue.logins.pop_front()
            {
                if login.deadline <= now {
                    self.done.push_back((login.request, Err(OVERLOADED)));
                    continue;
                }
                let may_use_cache = login.has_stored_hash()
                    && self.lookup_rate_limits.take(now, login.user, LOOKUP_INTERVAL, LOOKUP_BURST).is_ok();
                if may_use_cache && let Some(hash) = login.verified_hash(&self.verified_passwords) {
                    self.lookup_rate_limits.refund(login.user, LOOKUP_INTERVAL);
                    self.done.push_back((login.request, Ok(Some(hash))));
                } else {
                    queue.next_guess_at = now + GUESS_INTERVAL;
                    queue.jobs.push_back(login.user, JOB_WEIGHT, login);
                }
            }
        }
    }

    /// Takes a job of the next address after the current one that has any, wrapping around.
    fn take_next_job(&mut self) -> Option<WaitingJob> {
        let later = self.queues.range((Bound::Excluded(self.last_served_address), Bound::Unbounded));
        let (address, _) = later.chain(&self.queues).find(|(_, queue)| !queue.jobs.is_empty())?;
        self.last_served_address = *address;
        self.queues.get_mut(&self.last_served_address)?.jobs.pop_front()
    }

    /// The secret part of a new token.
    pub fn next_secret(&mut self) -> u128 {
        let derive = |purpose: &str| Sha256::new_with_prefix(self.secret).chain_update(purpose).finalize();
        let token = derive("token");
        self.secret = derive("next").into();
        u128::from_le_bytes(*token.first_chunk().expect("a hash has 32 bytes"))
    }
}

#[cfg(test)]
mod tests;
