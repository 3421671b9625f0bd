//! Measures the longest time in which no client got an answer.

use iosdb_core::{Nanos, Time};

/// Tracks the time between consecutive answers, regardless of which client received them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Gaps {
    last_response_at: Option<Time>,
    answers: u64,
    /// The longest gap, and the time when it ended.
    longest: (Nanos, Time),
}

impl Gaps {
    /// Records an answer. Times come from several threads and may be slightly out of order.
    pub fn record_response(&mut self, at: Time) {
        if let Some(last_response_at) = self.last_response_at {
            let gap = at.since(last_response_at);
            if gap > self.longest.0 {
                self.longest = (gap, at);
            }
        }
        self.last_response_at = self.last_response_at.max(Some(at));
        self.answers += 1;
    }

    /// The number of answers.
    pub fn answers(&self) -> u64 {
        self.answers
    }

    /// The longest gap, and the time when it ended.
    pub fn longest(&self) -> (Nanos, Time) {
        self.longest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_gap_between_responses_is_kept() {
        let mut gaps = Gaps::default();
        [5, 9, 8, 20, 21].into_iter().for_each(|at| gaps.record_response(Time(at)));
        assert_eq!((gaps.longest(), gaps.answers()), ((Nanos(11), Time(20)), 5));
    }
}
