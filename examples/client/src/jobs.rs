//! Workers share a list of jobs. A transaction gives each job to one worker, and a lease frees the job if the worker
//! dies.
//!
//! ```sh
//! ios dev -n 3                                                    # in another terminal
//! ios put jobs/1 'sweep the floor'
//! cargo run -p client-examples --bin jobs -- ada 127.0.0.1:8080
//! ```

use iosdb_client::{Compare, LeaseId, Operation, Relation, Store, StoreError, Transaction};
use std::{error::Error, time::Duration};

/// The key of a job, and its description.
pub type Job = (Vec<u8>, Vec<u8>);

fn owner_key(job: &[u8]) -> Vec<u8> {
    [b"owner-of/", job].concat()
}

/// Takes the first job that exists and has no owner. The job stays taken until the lease expires or is revoked.
pub fn take(store: &Store, worker: &str, lease: LeaseId) -> Result<Option<Job>, StoreError> {
    for (job, description) in store.range("jobs/").entries()? {
        let owner = owner_key(&job);
        let take_job = Transaction::new()
            .when(Compare::present(&job))
            .when(Compare::absent(&owner))
            .then(Operation::put_with_lease(&owner, worker, lease));
        if store.commit(&take_job)?.succeeded {
            return Ok(Some((job, description.bytes)));
        }
    }
    Ok(None)
}

/// Removes a job that is done. Returns false if this worker's lease has expired meanwhile, in which case another worker
/// might have taken the job too.
pub fn finish(store: &Store, lease: LeaseId, job: &[u8]) -> Result<bool, StoreError> {
    let owner = owner_key(job);
    let done = Transaction::new()
        .when(Compare::lease(&owner, Relation::Equal, lease))
        .then(Operation::delete(job))
        .then(Operation::delete(&owner));
    Ok(store.commit(&done)?.succeeded)
}

#[allow(dead_code, reason = "a test includes this file and does not call `main`")]
fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let worker = arguments.next().ok_or("usage: jobs WORKER_NAME MEMBER_ADDRESS...")?;
    let store = Store::new(arguments, Duration::from_secs(10))?;
    let lease = store.grant_with_keep_alive(Duration::from_secs(30))?;
    while let Some((job, description)) = take(&store, &worker, lease.id())? {
        println!("{worker}: {}", String::from_utf8_lossy(&description));
        if !finish(&store, lease.id(), &job)? {
            return Err("the lease has ended, so another worker may repeat the job".into());
        }
    }
    store.close();
    Ok(())
}
