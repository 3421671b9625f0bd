//! Hashes and verifies passwords. That takes tens of milliseconds, so it never happens on a thread that serves clients.

use argon2::{Argon2, Params, PasswordHash, PasswordHasher, PasswordVerifier, password_hash::SaltString};
use iosdb_core::Time;
use iosdb_gateway::{Gateway, PasswordJob, PasswordResult};
use iosdb_net::random;
use mio::Waker;
use std::{
    io,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
};

/// A hash whose cost exceeds these limits always fails verification, because checking it would occupy the worker for
/// seconds.
const BCRYPT_COST_MAX: u32 = 14;
/// The limit for Argon2's time cost, as a multiple of its default. The memory budget allows only the default memory
/// cost.
const ARGON2_COST_FACTOR_MAX: u32 = 4;

/// Ensures that only one password is hashed at a time. So hashing uses one CPU core and 19 MiB of memory, regardless of
/// how many threads serve clients.
static HASHING_LOCK: Mutex<()> = Mutex::new(());

/// The Argon2id hash of a password with a new salt, as a PHC string.
pub fn hash_password(password: &str) -> io::Result<String> {
    let failed = |error: argon2::password_hash::Error| io::Error::other(error.to_string());
    let salt = SaltString::encode_b64(&random()?.to_le_bytes()).map_err(failed)?;
    Ok(Argon2::default().hash_password(password.as_bytes(), &salt).map_err(failed)?.to_string())
}

fn is_match(password: &str, hash: &str) -> bool {
    if let Ok(parts) = hash.parse::<bcrypt::HashParts>() {
        return parts.get_cost() <= BCRYPT_COST_MAX && bcrypt::verify(password, hash).unwrap_or(false);
    }
    let is_affordable = |params: Params| {
        params.m_cost() <= Params::DEFAULT_M_COST && params.t_cost() <= ARGON2_COST_FACTOR_MAX * Params::DEFAULT_T_COST
    };
    PasswordHash::new(hash).is_ok_and(|hash| {
        Params::try_from(&hash).is_ok_and(is_affordable)
            && Argon2::default().verify_password(password.as_bytes(), &hash).is_ok()
    })
}

fn run(job: PasswordJob) -> io::Result<PasswordResult> {
    let _guard = HASHING_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let hash = match job {
        PasswordJob::Hash { password } => Some(hash_password(&password)?),
        PasswordJob::Verify { password, hash: Some(hash) } => is_match(&password, &hash).then_some(hash),
        // Without a hash, verification fails. Hash the password anyway, so that the failure takes the usual time.
        PasswordJob::Verify { password, hash: None } => hash_password(&password).map(|_| None)?,
    };
    let entropy = [random()?.to_le_bytes(), random()?.to_le_bytes()];
    Ok(PasswordResult { hash, entropy: entropy.as_flattened().try_into().expect("two u128 values are 32 bytes") })
}

/// Runs a gateway's password jobs, each on a new thread. Spawning a thread is far cheaper than hashing.
#[derive(Default)]
pub(crate) struct PasswordWorker {
    thread: Option<JoinHandle<io::Result<PasswordResult>>>,
    is_done: Arc<AtomicBool>,
    /// Wakes the gateway's thread at the end of a job.
    pub(crate) waker: Option<Arc<Waker>>,
}

impl PasswordWorker {
    pub(crate) fn has_result(&self) -> bool {
        self.thread.as_ref().is_some_and(|thread| self.is_done.load(Ordering::Acquire) || thread.is_finished())
    }

    /// If the current job has ended, gives its result to the gateway. Then starts the gateway's next job, if any.
    pub(crate) fn turn(&mut self, now: Time, gateway: &mut Gateway) {
        if self.has_result()
            && let Some(thread) = self.thread.take()
        {
            let result = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            gateway.finish_password_job(now, result.ok());
        }
        while let Some(job) = gateway.take_password_job() {
            self.is_done = Arc::default();
            let (is_done, waker) = (self.is_done.clone(), self.waker.clone());
            let work = move || {
                let result = run(job);
                is_done.store(true, Ordering::Release);
                waker.map_or(Ok(()), |waker| waker.wake()).and(result)
            };
            match thread::Builder::new().name("password".into()).spawn(work) {
                Ok(thread) => self.thread = Some(thread),
                Err(_) => gateway.finish_password_job(now, None),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verification_rejects_wrong_passwords_and_excessive_hash_costs() {
        let argon2 = hash_password("secret").unwrap();
        let bcrypt = bcrypt::hash_with_salt("secret", 4, [7; 16]).unwrap().format_for_version(bcrypt::Version::TwoA);
        assert_ne!(argon2, hash_password("secret").unwrap());
        assert!([&argon2, &bcrypt].iter().all(|hash| is_match("secret", hash) && !is_match("Secret", hash)));
        let costly = [argon2.replace("t=2", "t=4000000000"), bcrypt.replace("$04$", "$31$")];
        assert!(costly.iter().map(String::as_str).chain(["", "secret"]).all(|hash| !is_match("secret", hash)));
    }
}
