//! The first example in the documentation of `iosdb-client`. A test in `readme.rs` compares the two, and runs this one.

use iosdb_client::{Operation, Store, StoreError, Transaction};
use std::time::Duration;

pub fn publish_report(endpoint: &str) -> Result<(), StoreError> {
    let store = Store::new([endpoint], Duration::from_secs(10))?;
    store.put("greeting", "hello")?;

    // The write takes effect only if this client still holds the lock.
    let lock = store.lock("report-lock").acquire()?;
    let write = Transaction::new().when(lock.condition()).then(Operation::put("report", "42 sold"));
    assert!(store.commit(&write)?.succeeded, "the lock was lost, so nothing was written");
    Ok(())
}
