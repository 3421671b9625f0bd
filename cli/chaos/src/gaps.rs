//! Measures the longest time in which no client got a response.

use iosdb_core::{Nanos, Time};

/// Tracks the time between consecutive responses, regardless of which client received them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Gaps {
    last_response_at: Option<Time>,
    response_count: u64,
    /// The longest gap, and the time when it ended.
    longest: (Nanos, Time),
}

impl Gaps {
    /// Records a response. Times come from several threads and may be slightly out of order.
    pub fn record_response(&mut self, time: Time) {
        if let Some(last_response_at) = self.last_response_at {
            let gap = time.since(last_response_at);
            if gap > self.longest.0 {
                self.longest = (gap, time);
            }
        }
        self.last_response_at = self.last_response_at.max(Some(time));
        self.response_count += 1;
    }

    /// The number of responses so far.
    pub fn response_count(&self) -> u64 {
        self.response_count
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
        [5, 9, 8, 20, 21].into_iter().for_each(|time| gaps.record_response(Time(time)));
        assert_eq!((gaps.longest(), gaps.response_count()), ((Nanos(11), Time(20)), 5));
    }
}
