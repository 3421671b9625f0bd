//! The example of the README, word for word.

use iosdb_client::{Store, StoreError};
use std::time::Duration;

/// Registers a name. Of all callers on all machines, only one gets `true`.
pub fn register(members: &[&str], name: &str, owner: &str) -> Result<bool, StoreError> {
    let store = Store::new(members, Duration::from_secs(5))?;
    store.put_if_absent(name, owner)
}
