//! Hashes and verifies passwords. That takes tens of milliseconds, so it never happens on a thread that serves clients.

use argon2::{Argon2, Params, PasswordHash, PasswordHasher, PasswordVerifier};
use iosdb_core::Time;
use iosdb_gateway::{BCRYPT_COSTS, Gateway, PasswordJob, PasswordResult, parse_bcrypt_hash};
use iosdb_net::random;
use mio::Waker;
use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
};

/// bcrypt ignores the rest of a longer password.
const BCRYPT_BYTES_MAX: usize = 72;
/// The limit for Argon2's time cost, as a multiple of its default. The memory budget allows only the default memory
/// cost.
const ARGON2_COST_FACTOR_MAX: u32 = 4;

/// Each job holds one of these locks, so hashing uses at most two CPU cores, regardless of how many threads serve
/// clients. Argon2 always takes the first lock, because the memory budget allows only one hash of 19 MiB at a time.
static HASHING_LOCKS: [Mutex<()>; 2] = [const { Mutex::new(()) }; 2];
/// The number of bcrypt jobs so far. They alternate between the locks.
static BCRYPT_JOBS: AtomicUsize = AtomicUsize::new(0);

/// Hashes a password with a new salt: by bcrypt if a cost is given and the password fits, and otherwise by Argon2id.
pub fn hash_password(password: &str, bcrypt_cost: Option<u32>) -> io::Result<String> {
    if let Some(cost) = bcrypt_cost.filter(|_| password.len() <= BCRYPT_BYTES_MAX) {
        let hash = bcrypt::hash_with_salt(password, cost, random()?.to_le_bytes());
        return Ok(hash
            .map_err(|error| io::Error::other(error.to_string()))?
            .format_for_version(bcrypt::Version::TwoA));
    }
    let hash = Argon2::default().hash_password_with_salt(password.as_bytes(), &random()?.to_le_bytes());
    Ok(hash.map_err(|error| io::Error::other(error.to_string()))?.to_string())
}

fn is_match(password: &str, hash: &str) -> bool {
    if let Some((cost, standard_hash)) = parse_bcrypt_hash(hash) {
        return BCRYPT_COSTS.contains(&cost) && bcrypt::verify(password, &standard_hash).unwrap_or(false);
    }
    let is_affordable = |params: Params| {
        params.m_cost() <= Params::DEFAULT_M_COST && params.t_cost() <= ARGON2_COST_FACTOR_MAX * Params::DEFAULT_T_COST
    };
    PasswordHash::new(hash).is_ok_and(|hash| {
        Params::try_from(&hash).is_ok_and(is_affordable)
            && Argon2::default().verify_password(password.as_bytes(), &hash).is_ok()
    })
}

fn uses_bcrypt(job: &PasswordJob, bcrypt_cost: Option<u32>) -> bool {
    match job {
        PasswordJob::Hash { password } => bcrypt_cost.is_some() && password.len() <= BCRYPT_BYTES_MAX,
        PasswordJob::Verify { hash: Some(hash), .. } => parse_bcrypt_hash(hash).is_some(),
        PasswordJob::Verify { hash: None, .. } => bcrypt_cost.is_some(),
    }
}

fn run(job: PasswordJob, bcrypt_cost: Option<u32>) -> io::Result<PasswordResult> {
    let lock = if uses_bcrypt(&job, bcrypt_cost) { BCRYPT_JOBS.fetch_add(1, Ordering::Relaxed) } else { 0 };
    let _guard = HASHING_LOCKS[lock % HASHING_LOCKS.len()].lock().unwrap_or_else(PoisonError::into_inner);
    let hash = match job {
        PasswordJob::Hash { password } => Some(hash_password(&password, bcrypt_cost)?),
        PasswordJob::Verify { password, hash: Some(hash) } => is_match(&password, &hash).then_some(hash),
        // Without a hash, verification fails. Hash a password anyway, so that the failure takes the usual time.
        PasswordJob::Verify { hash: None, .. } => hash_password("", bcrypt_cost).map(|_| None)?,
    };
    let entropy = [random()?.to_le_bytes(), random()?.to_le_bytes()];
    Ok(PasswordResult { hash, entropy: entropy.as_flattened().try_into().expect("two u128 values are 32 bytes") })
}

struct RunningJob {
    /// An error if the thread could not be started.
    thread: io::Result<JoinHandle<io::Result<PasswordResult>>>,
    is_done: Arc<AtomicBool>,
}

impl RunningJob {
    fn is_finished(&self) -> bool {
        self.is_done.load(Ordering::Acquire) || self.thread.as_ref().map_or(true, JoinHandle::is_finished)
    }
}

/// Runs a gateway's password jobs, each on a new thread. Spawning a thread is far cheaper than hashing.
#[derive(Default)]
pub(crate) struct PasswordWorker {
    /// Oldest first, which is the order in which the gateway expects their results.
    jobs: VecDeque<RunningJob>,
    /// Wakes the gateway's thread at the end of a job.
    waker: Option<Arc<Waker>>,
    bcrypt_cost: Option<u32>,
}

impl PasswordWorker {
    pub(crate) fn new(waker: Arc<Waker>, bcrypt_cost: Option<u32>) -> Self {
        Self { waker: Some(waker), bcrypt_cost, ..Self::default() }
    }

    pub(crate) fn has_result(&self) -> bool {
        self.jobs.front().is_some_and(RunningJob::is_finished)
    }

    /// Passes the results of finished jobs to the gateway, and starts the gateway's next jobs.
    pub(crate) fn run_iteration(&mut self, now: Time, gateway: &mut Gateway) {
        loop {
            if let Some(job) = self.jobs.pop_front_if(|job| job.is_finished()) {
                let result = job
                    .thread
                    .and_then(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
                gateway.finish_password_job(now, result.ok());
            } else if let Some(job) = gateway.take_password_job() {
                self.start(job);
            } else {
                return;
            }
        }
    }

    fn start(&mut self, job: PasswordJob) {
        let is_done = Arc::<AtomicBool>::default();
        let is_done_in_thread = is_done.clone();
        let waker = self.waker.clone();
        let bcrypt_cost = self.bcrypt_cost;
        let work = move || {
            let result = run(job, bcrypt_cost);
            is_done_in_thread.store(true, Ordering::Release);
            waker.map_or(Ok(()), |waker| waker.wake()).and(result)
        };
        let thread = thread::Builder::new().name("password".into()).spawn(work);
        self.jobs.push_back(RunningJob { thread, is_done });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verification_rejects_wrong_passwords_and_excessive_hash_costs() {
        let argon2 = hash_password("secret", None).unwrap();
        let bcrypt = hash_password("secret", Some(4)).unwrap();
        assert!(bcrypt.starts_with("$2a$04$"));
        assert!(!is_match(&"a".repeat(74), &hash_password(&"a".repeat(73), Some(4)).unwrap()));
        assert_ne!(argon2, hash_password("secret", None).unwrap());
        assert!([&argon2, &bcrypt].iter().all(|hash| is_match("secret", hash) && !is_match("Secret", hash)));
        let costly = [argon2.replace("t=2", "t=4000000000"), bcrypt.replace("$04$", "$31$")];
        assert!(costly.iter().map(String::as_str).chain(["", "secret"]).all(|hash| !is_match("secret", hash)));
    }

    #[test]
    fn bcrypt_hashes_in_nonstandard_forms_are_verified() {
        let standard = hash_password("secret", Some(4)).unwrap();
        let nonstandard = [
            standard.replace("$04$", "$4$"),
            standard.replace("$04$", "$004$"),
            standard.replace("$04$", "$$04$$"),
            format!("{standard}$"),
            format!("{standard}\n"),
        ];
        for hash in nonstandard {
            assert!(is_match("secret", &hash), "{hash:?}");
            assert!(!is_match("Secret", &hash), "{hash:?}");
        }
        let truncated = &standard[..standard.len() - 1];
        assert!(!is_match("secret", truncated));
        assert!(!is_match("secret", &format!("{truncated}é")));
    }
}
