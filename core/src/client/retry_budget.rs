//! The client's budget for retries of writes that were refused for overload: a token bucket.
//!
//! Each success earns one retry, and so does each interval of time. So retries add at most as much load as the
//! successful requests, and a cluster that serves nothing gets only a few retries. The budget only delays retries: a
//! write waits for a token until its deadline.

use crate::time::{Span, Time};

/// The capacity of the bucket, in retries.
const TOKENS_MAX: u64 = 16;

#[derive(Clone, Debug, Default)]
pub(super) struct RetryBudget {
    /// Number of tokens missing from a full bucket.
    spent: u64,
    /// The time until which the bucket has been refilled.
    credited: Time,
}

impl RetryBudget {
    pub fn earn(&mut self) {
        self.spent = self.spent.saturating_sub(1);
    }

    /// Takes a token, if there is one. The bucket gains one token per `interval`.
    pub fn spend(&mut self, now: Time, interval: Span) -> bool {
        let earned = now.since(self.credited).0 / interval.0;
        self.credited = self.credited + interval.times(earned);
        self.spent = self.spent.saturating_sub(earned);
        let has_token = self.spent < TOKENS_MAX;
        self.spent += u64::from(has_token);
        has_token
    }
}
