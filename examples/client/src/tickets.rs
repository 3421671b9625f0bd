//! Four threads draw unique ticket numbers from a counter in the cluster.
//!
//! ```sh
//! ios dev -n 3                                                    # in another terminal
//! cargo run -p client-examples --bin tickets -- 127.0.0.1:8080
//! ```

use iosdb_client::{Store, StoreError};
use std::{collections::BTreeSet, error::Error, time::Duration};

/// Draws the next number.
pub fn draw(store: &Store) -> Result<i64, StoreError> {
    loop {
        match store.increment("tickets", 1) {
            // The increment may have happened. Retrying can skip a number, but never returns one twice.
            Err(StoreError::Unknown(_)) => {}
            result => return result,
        }
    }
}

/// Each of four threads draws `tickets_per_thread` tickets.
pub fn run(addresses: &[String], tickets_per_thread: usize) -> Result<BTreeSet<i64>, Box<dyn Error>> {
    let store = Store::new(addresses, Duration::from_secs(10))?;
    let drawn = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..4)
            .map(|_| scope.spawn(|| (0..tickets_per_thread).map(|_| draw(&store)).collect::<Result<Vec<_>, _>>()))
            .collect();
        let drawn = threads.into_iter().map(|thread| thread.join().expect("no thread panics"));
        drawn.collect::<Result<Vec<_>, _>>()
    })?;
    store.close();
    let count = drawn.iter().flatten().count();
    let tickets = drawn.into_iter().flatten().collect::<BTreeSet<_>>();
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
