//! The client's budget for retries of writes that were rejected for overload: a token bucket.
//!
//! A retry costs one token. The bucket gains a token with each final response, such as a success or a denial, and also
//! at a fixed interval. So there are at most about as many retries as served requests, and a cluster that serves
//! nothing gets only a few retries.
//! The budget only delays retries: a write waits for a token as long as its deadline allows.

use crate::time::{Nanos, Time};

/// The capacity of the bucket, in retries.
const TOKENS_MAX: u64 = 16;

#[derive(Clone, Debug, Default)]
pub(super) struct RetryBudget {
    /// Number of tokens missing from a full bucket.
    missing_tokens: u64,
    /// The end of the last interval for which the bucket has gained a token.
    refilled_at: Time,
}

impl RetryBudget {
    pub fn add_token(&mut self) {
        self.missing_tokens = self.missing_tokens.saturating_sub(1);
    }

    /// Takes a token, if there is one. The bucket gains one token per `interval`.
    pub fn try_take_token(&mut self, now: Time, interval: Nanos) -> bool {
        let new_tokens = now.since(self.refilled_at).0 / interval.0;
        self.refilled_at = self.refilled_at + interval.times(new_tokens);
        self.missing_tokens = self.missing_tokens.saturating_sub(new_tokens);
        let has_token = self.missing_tokens < TOKENS_MAX;
        self.missing_tokens += u64::from(has_token);
        has_token
    }
}
