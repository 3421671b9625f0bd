//! Queues password hashing, which is too slow to run on the gateway's thread.
//!
//! The driver runs one [`PasswordJob`] at a time. Client addresses take turns, and so do the user names within an
//! address. After an address has sent a wrong password, its queue pauses briefly.
//!
//! A password that was verified recently needs no job. But a login with that password still waits in the queue if the
//! same address has just tried another password for the same user. Without that wait, a fast answer would confirm a
//! correct guess, and an attacker could guess without a rate limit.
//!
//! A wrong password that its address repeats is no new guess, and is refused at once. So programs with an old password
//! do not delay those with the new one.

use crate::{
    error::{self, Error},
    ids::RequestId,
    refusals::Limit,
};
use iosdb_core::{
    Span, Time,
    fair::{FairQueue, Tenant, has_room},
};
use sha2::{Digest, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::IpAddr,
    ops::RangeInclusive,
};

/// A hash with a higher cost always fails verification, because checking it would occupy the driver for seconds.
pub const BCRYPT_COSTS: RangeInclusive<u32> = 4..=14;
/// Maximum length of a password, in bytes.
pub const PASSWORD_BYTES_MAX: usize = 1024;
/// Maximum number of waiting jobs, for all addresses together.
const WAITING_MAX: usize = 4096;
/// Limit on the waiting jobs of one client address.
const WAITING_OF_ADDRESS_MAX: usize = 512;
/// Maximum number of addresses with a queue of their own, because each login visits all queues. The others share one.
const QUEUES_MAX: usize = 1024;
/// Capacity of the cache of verified passwords.
const VERIFIED_MAX: usize = 4096;
/// Capacity of the cache of wrong passwords.
const WRONG_MAX: usize = 4096;
/// The weight of a job in its fair queue. It equals the queue's quantum (the weight that is served per turn), so the
/// next user name gets its turn after each job.
const JOB_WEIGHT: usize = 4 << 10;
const WAIT_TIMEOUT: Span = Span::secs(7);
const FAILURE_PAUSE: Span = Span::millis(200);
const OVERLOADED: Error = error::TOO_MANY_REQUESTS.at(Limit::Overload);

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
    /// Identifies a verification in the caches. A new password of the user has another hash, so no old entry matches.
    pub(crate) fn fingerprint(&self, user: Tenant) -> Option<Fingerprint> {
        let Self::Verify { password, hash } = self else { return None };
        let digest = Sha256::new_with_prefix(Sha256::digest(hash.as_deref().unwrap_or_default()));
        Some(digest.chain_update(user.0.to_le_bytes()).chain_update(password).finalize().into())
    }
}

struct Waiting {
    request: RequestId,
    user: Tenant,
    job: PasswordJob,
    fingerprint: Option<Fingerprint>,
    deadline: Time,
}

#[derive(Default)]
struct Queue {
    jobs: FairQueue<Waiting>,
    /// The users for whom this address has tried a password that was not in the cache of verified passwords. Names of
    /// users that do not exist are left out.
    guessed_users: BTreeSet<Tenant>,
    paused_until: Time,
}

#[derive(Default)]
pub(crate) struct Passwords {
    queues: BTreeMap<Address, Queue>,
    /// The address whose job runs, or ran last.
    current: Address,
    running: Option<(RequestId, Tenant, Option<Fingerprint>)>,
    /// The job that was just started. It stays here until the driver takes it.
    pub job: Option<PasswordJob>,
    /// The completed requests, each with the hash of its password, or `None` if the password is wrong.
    pub done: VecDeque<(RequestId, Result<Option<String>, Error>)>,
    verified: BTreeSet<Fingerprint>,
    /// Wrong passwords, each with its number of failed logins. An entry is for one address, so that no other address
    /// can find a user's old password by the speed of the refusal.
    wrong: BTreeMap<(Address, Fingerprint), u64>,
    /// The keys of `wrong`, oldest first.
    wrong_order: VecDeque<(Address, Fingerprint)>,
    /// The seed for tokens. Every job mixes in entropy, so the seed is random before the first token is issued.
    secret: [u8; 32],
    pub deadline: Option<Time>,
}

impl Passwords {
    pub fn submit(&mut self, now: Time, request: RequestId, (address, user): (Address, Tenant), job: PasswordJob) {
        let (address, fingerprint) = (self.queue_of(address), job.fingerprint(user));
        if fingerprint.is_some_and(|it| self.wrong.contains_key(&(address, it))) {
            return self.done.push_back((request, Ok(None)));
        }
        if let PasswordJob::Verify { hash: Some(hash), .. } = &job {
            if !fingerprint.is_some_and(|it| self.verified.contains(&it)) {
                self.queues.entry(address).or_default().guessed_users.insert(user);
            } else if !self.queues.get(&address).is_some_and(|queue| queue.guessed_users.contains(&user)) {
                return self.done.push_back((request, Ok(Some(hash.clone()))));
            }
        }
        let waiting: usize = self.queues.values().map(|queue| queue.jobs.len()).sum();
        let jobs = &mut self.queues.entry(address).or_default().jobs;
        // An address with an empty queue may always add a job, so that a few addresses cannot lock out all others.
        let fits = waiting < WAITING_MAX && has_room(jobs.usage(user).0, jobs.len(), WAITING_OF_ADDRESS_MAX);
        if !fits && !jobs.is_empty() {
            return self.done.push_back((request, Err(OVERLOADED)));
        }
        jobs.push_back(user, JOB_WEIGHT, Waiting { request, user, job, fingerprint, deadline: now + WAIT_TIMEOUT });
        self.advance(now);
    }

    fn queue_of(&self, address: Address) -> Address {
        address.filter(|_| self.queues.len() < QUEUES_MAX || self.queues.contains_key(&address))
    }

    /// Ends the running job. `None` means that the driver could not run it.
    pub fn finish(&mut self, now: Time, result: Option<PasswordResult>) {
        let Some((request, user, fingerprint)) = self.running.take() else { return };
        if let Some(PasswordResult { hash, entropy }) = &result {
            self.secret = Sha256::new_with_prefix(self.secret).chain_update(entropy).finalize().into();
            let queue = self.queues.entry(self.current).or_default();
            if hash.is_none() {
                queue.paused_until = now + FAILURE_PAUSE;
                fingerprint.into_iter().for_each(|fingerprint| self.remember_wrong(fingerprint));
            } else if let Some(fingerprint) = fingerprint {
                if self.verified.len() == VERIFIED_MAX {
                    self.verified.pop_first();
                }
                self.verified.insert(fingerprint);
                queue.guessed_users.remove(&user);
            }
        }
        self.done.push_back((request, result.map(|result| result.hash).ok_or(OVERLOADED)));
        self.advance(now);
    }

    /// Caches the wrong password of the job that has just ended, and refuses its waiting repetitions.
    fn remember_wrong(&mut self, fingerprint: Fingerprint) {
        self.wrong.insert((self.current, fingerprint), 0);
        self.wrong_order.push_back((self.current, fingerprint));
        if let Some(oldest) = self.wrong_order.pop_front_if(|_| self.wrong.len() > WRONG_MAX) {
            self.wrong.remove(&oldest);
        }
        self.queues.entry(self.current).or_default().jobs.retain(|waiting| {
            let is_same = waiting.fingerprint == Some(fingerprint);
            self.done.extend(is_same.then_some((waiting.request, Ok(None))));
            !is_same
        });
    }

    /// Counts a failed login. Returns how many there have been with this password.
    pub fn count_failure(&mut self, address: Address, fingerprint: Fingerprint) -> u64 {
        let Some(count) = self.wrong.get_mut(&(self.queue_of(address), fingerprint)) else { return 1 };
        *count += 1;
        *count
    }

    /// Completes the waiting jobs that have timed out or whose password is now in the cache, and starts the next job.
    pub fn advance(&mut self, now: Time) {
        let running_address = self.running.map(|_| self.current);
        let is_ready =
            |address: &Address, queue: &Queue| queue.paused_until <= now && running_address != Some(*address);
        for (_, queue) in self.queues.iter_mut().filter(|(address, queue)| is_ready(address, queue)) {
            let is_verified = |it: &Waiting| it.fingerprint.is_some_and(|it| self.verified.contains(&it));
            while let Some(first) = queue.jobs.pop_front_if(|it| it.deadline <= now || is_verified(it)) {
                let result = match first.job {
                    PasswordJob::Verify { hash, .. } if first.deadline > now => Ok(hash),
                    _ => Err(OVERLOADED),
                };
                self.done.push_back((first.request, result));
            }
        }
        self.queues.retain(|address, queue| !queue.jobs.is_empty() || !is_ready(address, queue));
        let ready = self.queues.iter().filter(|(address, queue)| running_address.is_none() && is_ready(address, queue));
        // Round robin: the next address after the current one, wrapping around.
        let next = ready.map(|(address, _)| *address).min_by_key(|address| (*address <= self.current, *address));
        if let Some((address, first)) =
            next.and_then(|next| Some((next, self.queues.get_mut(&next)?.jobs.pop_front()?)))
        {
            (self.current, self.running, self.job) =
                (address, Some((first.request, first.user, first.fingerprint)), Some(first.job));
        }
        let ends_of_pauses = self.queues.values().map(|queue| queue.paused_until);
        self.deadline = ends_of_pauses.filter(|end| self.running.is_none() || *end > now).min();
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
mod tests {
    use super::*;

    fn submit(passwords: &mut Passwords, id: u64, host: u8, password: &str) {
        submit_as(passwords, id, (host, "root"), password);
    }

    fn submit_as(passwords: &mut Passwords, id: u64, (host, user): (u8, &str), password: &str) {
        let job = PasswordJob::Verify { password: password.into(), hash: Some(format!("hash of {user}")) };
        passwords.submit(Time::ZERO, RequestId(id), (Some([10, 0, 0, host].into()), Tenant::of_user(user)), job);
    }

    /// Runs jobs until none is ready. Returns the number of jobs run, and the completed requests.
    fn run(passwords: &mut Passwords, now: Time) -> (usize, Vec<u64>) {
        let mut jobs = 0;
        passwords.advance(now);
        while let Some(PasswordJob::Verify { password, hash }) = passwords.job.take() {
            jobs += 1;
            passwords
                .finish(now, Some(PasswordResult { hash: hash.filter(|_| password == "right"), entropy: [1; 32] }));
        }
        (jobs, passwords.done.drain(..).map(|(request, _)| request.0).collect())
    }

    #[test]
    fn a_first_login_waits_for_only_one_guess_when_its_address_has_queued_many_for_another_user() {
        let passwords = &mut Passwords::default();
        (0..1000).for_each(|id| submit(passwords, id, 1, &id.to_string()));
        run(passwords, Time::ZERO);
        submit_as(passwords, 2000, (1, "ada"), "right");
        assert_eq!(run(passwords, Time::ZERO + FAILURE_PAUSE).1, [1]);
        assert_eq!(run(passwords, Time::ZERO + FAILURE_PAUSE.times(2)).1, [2000, 2]);
    }

    #[test]
    fn a_verified_password_waits_only_after_a_guess_for_its_user() {
        // `others` is the number of other users with a queued guess. With 1000 of them the queue is full, so the guess
        // for `root` is refused at once.
        for others in [0, 10, 1000] {
            let passwords = &mut Passwords::default();
            submit(passwords, 0, 1, "right");
            run(passwords, Time::ZERO);
            (0..others).for_each(|id| submit_as(passwords, id, (1, &id.to_string()), "wrong"));
            for (id, password) in (2000..).zip(["right", "wrong", "right", "right"]) {
                submit(passwords, id, 1, password);
                passwords.advance(Time::ZERO);
            }
            let accepted = passwords.done.iter().filter(|(_, result)| matches!(result, Ok(Some(_))));
            assert_eq!(accepted.map(|(request, _)| request.0).collect::<Vec<_>>(), [2000], "{others}");
        }
    }

    #[test]
    fn a_repeated_wrong_password_is_hashed_once_for_each_address_and_stored_hash() {
        let passwords = &mut Passwords::default();
        (0..40).for_each(|id| submit(passwords, id, 1, "old"));
        let (jobs, refused) = run(passwords, Time::ZERO);
        assert_eq!((jobs, refused.len()), (1, 40));
        (40..).zip(["right", "old"]).for_each(|(id, password)| submit(passwords, id, 1, password));
        assert_eq!(run(passwords, Time::ZERO), (0, vec![41]));
        submit(passwords, 42, 2, "old");
        let job = PasswordJob::Verify { password: "old".into(), hash: Some("another hash".into()) };
        passwords.submit(Time::ZERO, RequestId(43), (Some([10, 0, 0, 1].into()), Tenant::of_user("root")), job);
        assert_eq!(run(passwords, Time::ZERO + FAILURE_PAUSE), (3, vec![42, 40, 43]));
    }

    #[test]
    fn the_cache_of_wrong_passwords_is_bounded() {
        let passwords = &mut Passwords::default();
        (0..WRONG_MAX + 9).for_each(|guess| passwords.remember_wrong(Sha256::digest(guess.to_le_bytes()).into()));
        assert_eq!([passwords.wrong.len(), passwords.wrong_order.len()], [WRONG_MAX; 2]);
    }

    #[test]
    fn the_number_of_queues_is_bounded() {
        let passwords = &mut Passwords::default();
        for host in 0..QUEUES_MAX as u32 + 9 {
            let job = PasswordJob::Verify { password: "wrong".into(), hash: None };
            passwords.submit(Time::ZERO, RequestId(host.into()), (Some(host.to_be_bytes().into()), Tenant(1)), job);
        }
        assert_eq!(passwords.queues.len(), QUEUES_MAX + 1);
    }

    #[test]
    fn a_flood_of_guesses_delays_only_its_own_address() {
        let passwords = &mut Passwords::default();
        submit(passwords, 0, 1, "wrong");
        submit(passwords, 1, 1, "right");
        (2..10_000).for_each(|id| submit(passwords, id, 1, &id.to_string()));
        assert_eq!(passwords.done.drain(..).count(), 10_000 - 1 - WAITING_OF_ADDRESS_MAX);
        (20_000..20_003).for_each(|id| submit(passwords, id, 2, "right"));
        assert_eq!(run(passwords, Time::ZERO), (2, vec![0, 20_000, 20_001, 20_002]));
        assert_eq!(passwords.deadline, Some(Time::ZERO + FAILURE_PAUSE));
        assert_eq!(run(passwords, Time::ZERO + FAILURE_PAUSE), (1, vec![1, 2]));
        let (jobs, ended) = run(passwords, Time::ZERO + WAIT_TIMEOUT);
        assert_eq!((jobs, ended.len(), passwords.deadline), (0, WAITING_OF_ADDRESS_MAX - 2, None));
    }

    #[test]
    fn once_many_jobs_wait_each_address_gets_one_place() {
        let passwords = &mut Passwords::default();
        (0..=WAITING_MAX as u64).for_each(|id| submit(passwords, id, (id % 16) as u8, &id.to_string()));
        assert!(passwords.done.is_empty(), "one job runs, and the others wait");
        (5000..5002).for_each(|id| submit(passwords, id, 99, &id.to_string()));
        assert!(passwords.done.iter().map(|(request, _)| request.0).eq([5001]));
    }

    #[test]
    fn the_cache_of_verified_passwords_is_bounded() {
        let passwords = &mut Passwords::default();
        for id in 0..=VERIFIED_MAX {
            submit_as(passwords, 0, (1, &id.to_string()), "right");
            run(passwords, Time::ZERO);
            assert_eq!(passwords.verified.len(), VERIFIED_MAX.min(id + 1));
        }
    }
}
