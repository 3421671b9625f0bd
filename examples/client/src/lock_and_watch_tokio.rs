//! Takes a lock, writes with its fencing token, and follows a watch, on tokio. Pass the address of a member.

use iosdb_client::{Operation, StoreError, Transaction, asynchronous::Store};
use std::time::Duration;

pub async fn run(addresses: impl IntoIterator<Item = String>) -> Result<(), StoreError> {
    let store = Store::new(addresses, Duration::from_secs(10))?;
    let mut watch = store.watch("owner").await?;

    let lock = store.lock("job").acquire().await?;
    let write = Transaction::new().when(lock.condition()).then(Operation::put("owner", lock.token().to_string()));
    let written = store.commit(&write).await?;
    assert!(written.succeeded, "the lock was lost, so nothing was written");
    lock.release().await;

    while let Some(change) = watch.next().await {
        // A compaction may overtake a watch. Then only a new read helps.
        let owner = if let Ok(change) = &change { change.value.clone() } else { store.get("owner").await? };
        println!("the owner is {:?}", owner.as_ref().map(|value| value.text()));
        if change.map_or(true, |change| change.revision == written.revision) {
            break;
        }
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), StoreError> {
    run(std::env::args().skip(1)).await
}
