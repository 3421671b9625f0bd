//! Four threads take unique ticket numbers from a counter in the cluster.
//!
//! ```sh
//! ios dev -n 3                                                    # in another terminal
//! cargo run -p client-examples --bin tickets -- 127.0.0.1:8080
//! ```

use iosdb_client::{Store, StoreError};
use std::{collections::BTreeSet, error::Error, time::Duration};

/// Returns the next ticket number.
pub fn next_ticket(store: &Store) -> Result<i64, StoreError> {
    loop {
        match store.increment("tickets", 1) {
            // The increment may have happened. Retrying can skip a number, but never returns one twice.
            Err(StoreError::Unknown(_)) => {}
            result => return result,
        }
    }
}

/// Takes `tickets_per_thread` tickets on each of four threads, and checks that they are unique.
pub fn run(addresses: &[String], tickets_per_thread: usize) -> Result<BTreeSet<i64>, Box<dyn Error>> {
    let store = Store::new(addresses, Duration::from_secs(10))?;
    let per_thread = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..4)
            .map(|_| {
                scope.spawn(|| (0..tickets_per_thread).map(|_| next_ticket(&store)).collect::<Result<Vec<_>, _>>())
            })
            .collect();
        let results = threads.into_iter().map(|thread| thread.join().expect("no thread panics"));
        results.collect::<Result<Vec<_>, _>>()
    })?;
    store.close();
    let count = per_thread.iter().flatten().count();
    let tickets = per_thread.into_iter().flatten().collect::<BTreeSet<_>>();
    assert_eq!(count, tickets.len(), "a number was drawn twice");
    Ok(tickets)
}

#[allow(dead_code, reason = "a test includes this file and does not call `main`")]
fn main() -> Result<(), Box<dyn Error>> {
    let addresses: Vec<String> = std::env::args().skip(1).collect();
    let tickets = run(&addresses, 25)?;
    println!("{} tickets, from {:?} to {:?}", tickets.len(), tickets.first(), tickets.last());
    Ok(())
}
