//! Takes a lock, writes with its fencing token, and follows a watch. Pass the address of a member.

use iosdb_client::{Operation, Store, StoreError, Transaction};
use std::time::Duration;

pub fn run(addresses: impl IntoIterator<Item = String>) -> Result<(), StoreError> {
    let store = Store::new(addresses, Duration::from_secs(10))?;
    let watch = store.watch("owner")?;

    let lock = store.lock("job").acquire()?;
    let write = Transaction::new().when(lock.condition()).then(Operation::put("owner", lock.token().to_string()));
    let written = store.commit(&write)?;
    assert!(written.succeeded, "the lock was lost, so nothing was written");
    lock.release();

    for change in watch {
        // A compaction may overtake a watch. Then only a new read helps.
        let owner = if let Ok(change) = &change { change.value.clone() } else { store.get("owner")? };
        println!("the owner is {:?}", owner.as_ref().map(|value| value.text()));
        if change.map_or(true, |change| change.revision == written.revision) {
            break;
        }
    }
    Ok(())
}

fn main() -> Result<(), StoreError> {
    run(std::env::args().skip(1))
}
