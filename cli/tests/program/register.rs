//! The example of the README, word for word.

use iosdb_client::Store;
use iosdb_core::time::Span;
use std::error::Error;

/// Registers a name. Of all callers on all machines, only one gets `true`.
pub fn register(members: &[&str], name: &str, owner: &str) -> Result<bool, Box<dyn Error>> {
    let store = Store::new(members, Span::secs(5))?;
    Ok(store.compare_and_set(name.as_bytes(), None, owner.as_bytes())?)
}
