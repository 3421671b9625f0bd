//! Writes a report on one machine at a time. Run it on many: a lock lets one after the other do the work.
//!
//! ```sh
//! ios dev -n 3                                                    # in another terminal
//! ios put sold/apples 3
//! cargo run -p iosdb-client --example report -- 127.0.0.1:8080
//! ```

use iosdb_client::{Operation, Store, StoreError, Transaction};
use iosdb_core::time::Span;
use std::error::Error;

/// Adds up the numbers below `sold/`, and writes the sum.
pub fn report(store: &Store) -> Result<u64, StoreError> {
    let lock = store.lock(b"report").within(Span::secs(30)).acquire()?;
    let sold = store.range(b"sold/").entries()?;
    let sum = sold.iter().filter_map(|(_, value)| str::from_utf8(&value.bytes).ok()?.parse::<u64>().ok()).sum();
    // If the lock is lost by now, another machine may have written a newer report.
    let write =
        Transaction::default().when(lock.condition()).then(Operation::put(b"report", format!("{sum} sold").as_bytes()));
    if store.commit(&write)?.held { Ok(sum) } else { Err(StoreError::Lost) }
}

#[allow(dead_code, reason = "a test calls the rest")]
fn main() -> Result<(), Box<dyn Error>> {
    let store = Store::new(&std::env::args().skip(1).collect::<Vec<_>>(), Span::secs(10))?;
    println!("{} sold", report(&store)?);
    store.close();
    Ok(())
}
