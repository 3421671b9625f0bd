//! Threads for blocking queries that only need to overlap.
//!
//! `std::thread::spawn` panics if the system has no thread to give, as in a container that has reached its limit of
//! processes. The functions here then do the work on the calling thread, which is slower but has the same result.

use std::{
    panic::resume_unwind,
    sync::mpsc::{SendError, channel},
    thread::{self, Builder},
};

/// Starts `job`, and does not wait for it if it gets a thread of its own.
pub fn spawn_or_run<F: FnOnce() + Send + 'static>(job: F) {
    // A failed `spawn` drops its closure, so the job travels through a channel, which returns it in that case.
    let (sender, receiver) = channel::<F>();
    _ = Builder::new().spawn(move || receiver.recv().map(|job| job()));
    if let Err(SendError(job)) = sender.send(job) {
        job();
    }
}

/// Calls `query` for all items at the same time. Returns the results in the order of the items.
pub fn map_concurrently<T: Sync, R: Send>(items: &[T], query: impl Fn(&T) -> R + Sync) -> Vec<R> {
    thread::scope(|scope| {
        let threads: Vec<_> = items.iter().map(|item| Builder::new().spawn_scoped(scope, || query(item))).collect();
        let results = threads.into_iter().zip(items).map(|(thread, item)| match thread {
            Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
            Err(_) => query(item),
        });
        results.collect()
    })
}
