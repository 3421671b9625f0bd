//! The queue for the hashing of passwords, which takes too long for the gateway's own thread.
//!
//! The driver runs one [`PasswordJob`] at a time. Client addresses take turns, and an address pauses after a wrong
//! password. A password that was verified recently needs no job, but still waits for its turn: otherwise a fast answer
//! would confirm guesses at any rate.

use crate::{
    error::{self, Error},
    ids::RequestId,
    refusals::Limit,
};
use iosdb_core::{Span, Time};
use sha2::{Digest, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::IpAddr,
};

/// The longest password, in bytes.
pub const PASSWORD_BYTES_MAX: usize = 1024;
const WAITING_MAX: usize = 4096;
const WAITING_OF_ADDRESS_MAX: usize = 512;
const VERIFIED_MAX: usize = 4096;
const WAIT_TIMEOUT: Span = Span::secs(7);
const FAILURE_PAUSE: Span = Span::millis(200);
/// While a job runs, a turn is due this often, so that the driver looks for the result.
const POLL_INTERVAL: Span = Span::millis(2);
const OVERLOADED: Error = error::TOO_MANY_REQUESTS.at(Limit::Overload);

/// Work for the driver. It has no debug form, so that no log can show it.
pub enum PasswordJob {
    /// Without a hash, the job fails, but must take as long as any other.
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
    /// The hash of the password. `None` if it does not match.
    pub hash: Option<String>,
    /// Secret random bytes, from which the gateway derives tokens.
    pub entropy: [u8; 32],
}

type Fingerprint = [u8; 32];
type Address = Option<IpAddr>;

struct Waiting {
    request: RequestId,
    job: PasswordJob,
    /// Stands for the password together with its hash.
    fingerprint: Option<Fingerprint>,
    deadline: Time,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Waiting>,
    paused_until: Time,
}

#[derive(Default)]
pub(crate) struct Passwords {
    queues: BTreeMap<Address, Queue>,
    /// The address whose job runs, or ran last.
    current: Address,
    running: Option<(RequestId, Option<Fingerprint>)>,
    /// The running job, until the driver takes it.
    pub job: Option<PasswordJob>,
    pub done: VecDeque<(RequestId, Result<Option<String>, Error>)>,
    verified: BTreeSet<Fingerprint>,
    /// No password is verified before a job has added its entropy.
    secret: [u8; 32],
    pub deadline: Option<Time>,
}

impl Passwords {
    pub fn submit(&mut self, now: Time, request: RequestId, address: Address, job: PasswordJob) {
        let waiting: usize = self.queues.values().map(|queue| queue.jobs.len()).sum();
        let own = self.queues.get(&address).map_or(0, |queue| queue.jobs.len());
        // One job of each address always fits, so that a few addresses cannot lock out all others.
        if own >= WAITING_OF_ADDRESS_MAX || own > 0 && waiting >= WAITING_MAX {
            return self.done.push_back((request, Err(OVERLOADED)));
        }
        let fingerprint = match &job {
            PasswordJob::Verify { password, hash: Some(hash) } => {
                Some(Sha256::new_with_prefix(Sha256::digest(hash)).chain_update(password).finalize().into())
            }
            _ => None,
        };
        let waiting = Waiting { request, job, fingerprint, deadline: now + WAIT_TIMEOUT };
        self.queues.entry(address).or_default().jobs.push_back(waiting);
        self.advance(now);
    }

    /// Ends the running job. `None` means that the driver could not run it.
    pub fn finish(&mut self, now: Time, result: Option<PasswordResult>) {
        let Some((request, fingerprint)) = self.running.take() else { return };
        if let Some(PasswordResult { hash, entropy }) = &result {
            self.secret = Sha256::new_with_prefix(self.secret).chain_update(entropy).finalize().into();
            if hash.is_none() {
                self.queues.entry(self.current).or_default().paused_until = now + FAILURE_PAUSE;
            } else if self.verified.len() == VERIFIED_MAX {
                self.verified.pop_first();
            }
            self.verified.extend(fingerprint.filter(|_| hash.is_some()));
        }
        self.done.push_back((request, result.map(|result| result.hash).ok_or(OVERLOADED)));
        self.advance(now);
    }

    /// Ends the jobs that need no hashing, and starts the next one.
    pub fn advance(&mut self, now: Time) {
        let busy = self.running.map(|_| self.current);
        let is_ready = |address: &Address, queue: &Queue| queue.paused_until <= now && busy != Some(*address);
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
        self.queues.retain(|_, queue| !queue.jobs.is_empty() || queue.paused_until > now);
        let ready = self.queues.iter().filter(|(address, queue)| busy.is_none() && is_ready(address, queue));
        let next = ready.map(|(address, _)| *address).min_by_key(|address| (*address <= self.current, *address));
        if let Some((address, first)) =
            next.and_then(|next| Some((next, self.queues.get_mut(&next)?.jobs.pop_front()?)))
        {
            (self.current, self.running, self.job) =
                (address, Some((first.request, first.fingerprint)), Some(first.job));
        }
        let end_of_pause = self.queues.values().map(|queue| queue.paused_until).min();
        self.deadline = if self.running.is_some() { Some(now + POLL_INTERVAL) } else { end_of_pause };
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
        let job = PasswordJob::Verify { password: password.into(), hash: Some("hash".into()) };
        passwords.submit(Time::ZERO, RequestId(id), Some([10, 0, 0, host].into()), job);
    }

    /// Runs jobs until none is ready. Returns their number, and the requests that have ended.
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
    fn a_flood_of_guesses_delays_only_its_own_address() {
        let passwords = &mut Passwords::default();
        submit(passwords, 0, 1, "wrong");
        submit(passwords, 1, 1, "right");
        (2..10_000).for_each(|id| submit(passwords, id, 1, "wrong"));
        assert_eq!(passwords.done.drain(..).count(), 10_000 - 1 - WAITING_OF_ADDRESS_MAX);
        (20_000..20_003).for_each(|id| submit(passwords, id, 2, "right"));
        assert_eq!(run(passwords, Time::ZERO), (2, vec![0, 20_000, 20_001, 20_002]));
        assert_eq!(passwords.deadline, Some(Time::ZERO + FAILURE_PAUSE));
        assert_eq!(run(passwords, Time::ZERO + FAILURE_PAUSE), (1, vec![1, 2]));
        let (jobs, ended) = run(passwords, Time::ZERO + WAIT_TIMEOUT);
        assert_eq!((jobs, ended.len(), passwords.deadline), (0, WAITING_OF_ADDRESS_MAX - 2, None));
    }
}
