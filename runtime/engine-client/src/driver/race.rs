//! Asks several addresses so that a silent one delays the others only briefly.

use iosdb_core::{Nanos, Time, client::ClientOptions};
use iosdb_net::clock::{Clock, until};
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        mpsc::{Receiver, Sender, channel},
    },
};

/// Yields each address with its result, the quickest first. The next address is asked when the caller wants another
/// result and no question is open, or after [`ClientOptions::race_after`].
///
/// Each question has a thread, which may outlive the race. So a question must have a timeout, and change nothing.
pub struct Race<T> {
    unasked: VecDeque<String>,
    ask: Arc<dyn Fn(&str) -> T + Send + Sync>,
    open: usize,
    sender: Sender<(String, T)>,
    results: Receiver<(String, T)>,
    clock: Clock,
    deadline: Time,
    delay: Nanos,
}

impl<T: Send + 'static> Race<T> {
    pub fn new(addresses: impl IntoIterator<Item = String>, ask: impl Fn(&str) -> T + Send + Sync + 'static) -> Self {
        let unasked = addresses.into_iter().collect();
        let (sender, results) = channel();
        let delay = ClientOptions::default().race_after;
        Self {
            delay,
            unasked,
            ask: Arc::new(ask),
            open: 0,
            sender,
            results,
            clock: Clock::default(),
            deadline: Time::NEVER,
        }
    }

    /// Sets the time after which the next address is asked.
    pub(super) fn with_delay(self, delay: Nanos) -> Self {
        Self { delay, ..self }
    }

    /// Asks all remaining addresses now, and ends the race after `time` at the latest.
    pub fn finish_within(&mut self, time: Nanos) {
        self.deadline = self.deadline.min(self.clock.now() + time);
        while !self.unasked.is_empty() {
            self.ask_next();
        }
    }

    /// Adds a question of another kind, and asks it now.
    #[expect(clippy::disallowed_methods, reason = "a blocking connect cannot be cancelled")]
    pub fn add(&mut self, address: String, ask: impl FnOnce(&str) -> T + Send + 'static) {
        let sender = self.sender.clone();
        self.open += 1;
        std::thread::spawn(move || {
            let result = ask(&address);
            _ = sender.send((address, result));
        });
    }

    fn ask_next(&mut self) {
        if let Some(address) = self.unasked.pop_front() {
            let ask = self.ask.clone();
            self.add(address, move |address| ask(address));
        }
    }
}

impl<T: Send + 'static> Iterator for Race<T> {
    type Item = (String, T);

    fn next(&mut self) -> Option<Self::Item> {
        if self.open == 0 {
            self.ask_next();
        }
        while self.open > 0 {
            let now = self.clock.now();
            let limit = if self.unasked.is_empty() { self.deadline } else { now + self.delay };
            match self.results.recv_timeout(until(now, limit)) {
                Ok(result) => {
                    self.open -= 1;
                    return Some(result);
                }
                Err(_) if self.unasked.is_empty() => break,
                Err(_) => self.ask_next(),
            }
        }
        None
    }
}

impl<T> std::fmt::Debug for Race<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Race").field("unasked", &self.unasked).field("open", &self.open).finish_non_exhaustive()
    }
}
