//! Queries several addresses with staggered starts, so that an unresponsive one delays the others only briefly.

use iosdb_core::{Nanos, Time, client::ClientOptions};
use iosdb_net::{
    clock::{Clock, until},
    threads::spawn_or_run,
};
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        mpsc::{Receiver, Sender, channel},
    },
};

/// Yields each address with the result of its query, fastest first. The next address is queried when the caller wants
/// another result and no query is in flight, or after [`ClientOptions::race_after`].
///
/// Each query runs on its own thread, which may outlive the race. So a query must have a timeout, and change nothing.
pub struct Race<T> {
    not_started: VecDeque<String>,
    query: Arc<dyn Fn(&str) -> T + Send + Sync>,
    /// The number of queries whose result has not been yielded yet.
    in_flight: usize,
    sender: Sender<(String, T)>,
    results: Receiver<(String, T)>,
    clock: Clock,
    deadline: Time,
    delay: Nanos,
}

impl<T: Send + 'static> Race<T> {
    /// Prepares to call `query` with each address, in order. The first query starts when the iterator is advanced.
    pub fn new(addresses: impl IntoIterator<Item = String>, query: impl Fn(&str) -> T + Send + Sync + 'static) -> Self {
        let not_started = addresses.into_iter().collect();
        let (sender, results) = channel();
        let delay = ClientOptions::default().race_after;
        Self {
            delay,
            not_started,
            query: Arc::new(query),
            in_flight: 0,
            sender,
            results,
            clock: Clock::default(),
            deadline: Time::NEVER,
        }
    }

    /// Sets the time after which the next address is queried.
    pub(super) fn with_delay(self, delay: Nanos) -> Self {
        Self { delay, ..self }
    }

    /// Queries all remaining addresses now, and makes the iterator end after `time` at the latest.
    pub fn finish_within(&mut self, time: Nanos) {
        self.deadline = self.deadline.min(self.clock.now() + time);
        while !self.not_started.is_empty() {
            self.query_next();
        }
    }

    /// Adds an address with its own query function, and starts that query now.
    pub fn add(&mut self, address: String, query: impl FnOnce(&str) -> T + Send + 'static) {
        let sender = self.sender.clone();
        self.in_flight += 1;
        spawn_or_run(move || {
            let result = query(&address);
            _ = sender.send((address, result));
        });
    }

    fn query_next(&mut self) {
        if let Some(address) = self.not_started.pop_front() {
            let query = self.query.clone();
            self.add(address, move |address| query(address));
        }
    }
}

impl<T: Send + 'static> Iterator for Race<T> {
    type Item = (String, T);

    fn next(&mut self) -> Option<Self::Item> {
        if self.in_flight == 0 {
            self.query_next();
        }
        while self.in_flight > 0 {
            let now = self.clock.now();
            let limit = if self.not_started.is_empty() { self.deadline } else { now + self.delay };
            match self.results.recv_timeout(until(now, limit)) {
                Ok(result) => {
                    self.in_flight -= 1;
                    return Some(result);
                }
                Err(_) if self.not_started.is_empty() => break,
                Err(_) => self.query_next(),
            }
        }
        None
    }
}

impl<T> std::fmt::Debug for Race<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Race")
            .field("not_started", &self.not_started)
            .field("in_flight", &self.in_flight)
            .finish_non_exhaustive()
    }
}
