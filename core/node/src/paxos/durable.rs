//! Holds back messages and votes until the records that they depend on are durable.
//!
//! A step of the protocol changes the state in memory and appends to the journal at the same time. It returns its vote
//! wrapped in [`AfterSync`]. The caller pushes that value into the [`SyncQueue`], and sends or counts only the values
//! that it pops from the queue. This also applies to the leader's own acceptance.
//!
//! A [`Ticket`] stands for *all* promises and batches that were appended to the journal so far. That is stricter than
//! necessary, but simple. So a report waits for its promise and for each acceptance in it (H4), and an acceptance waits
//! for its record and for the promise of its view.

use crate::journal::{Journal, Ticket};
use alloc::collections::VecDeque;

/// A value that may be sent or counted only when everything that was appended to the journal so far is durable.
#[must_use = "push it into the `SyncQueue`"]
#[derive(Debug)]
pub struct AfterSync<T>(T);

impl<T> AfterSync<T> {
    pub fn new(value: T) -> Self {
        Self(value)
    }

    #[inline(always)]
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> AfterSync<U> {
        AfterSync(convert(self.0))
    }
}

/// The values that wait for a sync, oldest first. They are lost in a crash.
#[derive(Clone, Debug)]
pub struct SyncQueue<T> {
    queue: VecDeque<(Ticket, T)>,
}

impl<T> Default for SyncQueue<T> {
    fn default() -> Self {
        Self { queue: VecDeque::new() }
    }
}

impl<T> SyncQueue<T> {
    #[inline(always)]
    pub fn push(&mut self, journal: &Journal, value: AfterSync<T>) {
        self.queue.push_back((journal.ticket(), value.0));
    }

    /// Removes and returns the oldest value, if its records are durable.
    pub fn pop(&mut self, journal: &Journal) -> Option<T> {
        self.queue.pop_front_if(|(ticket, _)| journal.is_durable(*ticket)).map(|(_, value)| value)
    }

    pub fn any(&self, matches: impl Fn(&T) -> bool) -> bool {
        self.queue.iter().any(|(_, value)| matches(value))
    }

    pub fn len(&self) -> usize {
        self.queue.len()
    }
}
