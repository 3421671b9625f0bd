//! Measures which of two modes is faster: sending a batch to a quorum only (*thrifty mode*), or to every member.
//!
//! Sending to all means that a single slow acceptor cannot delay a batch. The price is one message and one sync for
//! each member that was not needed. If members run on separate machines, that extra work delays no other member. If
//! they share a disk, processors or an uplink, the unneeded members slow down the needed ones.
//!
//! So with `thrifty = auto` a leader uses one mode, and regularly tries the other: each period of [`PERIOD_BATCHES`]
//! batches contains a *trial*, one block of [`BLOCK_BATCHES`] batches.
//!
//! The leader compares the trial with the preceding block, which ran under the same load. Only the second half of each
//! block is measured, so that the members that thrifty mode left out have time to catch up. With enough measurements,
//! the leader switches to the other mode if that mode is clearly faster.
//!
//! A batch is *late* if its quorum does not answer in time. One late batch costs more time than thrifty mode saves on
//! thousands of batches. So after a late batch the leader sends to all again, until new measurements favour thrifty
//! mode.
//!
//! # Why it is safe
//! This file only affects which members receive a batch *first*. A late batch goes to every member.

use crate::{ids::Index, time::Span};

/// Number of consecutive batches that use the same mode.
const BLOCK_BATCHES: u64 = 32;
/// There is one trial in this many batches.
const PERIOD_BATCHES: u64 = 16 * BLOCK_BATCHES;
/// Number of samples of each mode needed for a comparison, so that a few outliers do not decide it.
const SAMPLES_MIN: u64 = 128;
/// For a switch, the other mode must be faster by more than `1 / MARGIN_DIVISOR` of the current mode's mean time.
const MARGIN_DIVISOR: u64 = 16;
/// A measurement is capped at this many times [`AdaptiveThrifty::baseline`], because a pause of the whole machine says
/// nothing about either mode.
const OUTLIER_FACTOR: u64 = 4;

/// The measurements of one leader in its view.
#[derive(Clone, Debug, Default)]
pub(super) struct AdaptiveThrifty {
    /// Whether thrifty mode is on outside of trials.
    is_enabled: bool,
    quorum_only: Samples,
    broadcast: Samples,
    /// The mean time of a batch in the faster mode, as of the last comparison.
    baseline: Option<Span>,
}

/// The number of measured batches of one mode, and their total time.
#[derive(Clone, Copy, Debug, Default)]
struct Samples {
    count: u64,
    total_ns: u64,
}

impl Samples {
    fn mean(self) -> u64 {
        self.total_ns / self.count.max(1)
    }

    /// Halves the weight of past measurements.
    fn decay(&mut self) {
        *self = Self { count: self.count / 2, total_ns: self.total_ns / 2 };
    }
}

impl AdaptiveThrifty {
    /// Whether the batch at `index` goes to a quorum only.
    pub(super) fn applies(&self, index: Index) -> bool {
        let is_trial = index.0 % PERIOD_BATCHES / BLOCK_BATCHES == 1;
        self.is_enabled != is_trial
    }

    /// Records that the batch at `index` took `span` from its first send until it was chosen. `thrifty` says whether it
    /// was sent to a quorum only.
    pub(super) fn record(&mut self, index: Index, thrifty: bool, span: Span) {
        let is_measured = index.0 % PERIOD_BATCHES < 2 * BLOCK_BATCHES && index.0 % BLOCK_BATCHES >= BLOCK_BATCHES / 2;
        if !is_measured {
            return;
        }
        let samples = if thrifty { &mut self.quorum_only } else { &mut self.broadcast };
        samples.count += 1;
        samples.total_ns = samples
            .total_ns
            .saturating_add(self.baseline.map_or(span, |baseline| span.min(baseline.times(OUTLIER_FACTOR))).0);
        if self.quorum_only.count >= SAMPLES_MIN && self.broadcast.count >= SAMPLES_MIN {
            self.compare();
        }
    }

    /// Records that a batch had to be sent to every member, because the quorum took too long.
    pub(super) fn record_late_batch(&mut self) {
        *self = Self { baseline: self.baseline, ..Self::default() };
    }

    fn compare(&mut self) {
        let (current, other) =
            if self.is_enabled { (self.quorum_only, self.broadcast) } else { (self.broadcast, self.quorum_only) };
        if other.mean() < current.mean() - current.mean() / MARGIN_DIVISOR {
            self.is_enabled = !self.is_enabled;
        }
        self.baseline = Some(Span(current.mean().min(other.mean())));
        self.quorum_only.decay();
        self.broadcast.decay();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates `periods` periods. A batch takes 500 us if it is sent to all members, and `thrifty_micros` us if
    /// it is sent to a quorum only.
    fn simulate(tuner: &mut AdaptiveThrifty, periods: u64, thrifty_micros: u64) {
        for index in (1..=periods * PERIOD_BATCHES).map(Index) {
            let thrifty = tuner.applies(index);
            // An occasional pause of the whole machine, regardless of the mode.
            let pause = if index.0 % 97 == 0 { 10_000 } else { 0 };
            tuner.record(index, thrifty, Span::micros(pause + if thrifty { thrifty_micros } else { 500 }));
        }
    }

    #[test]
    fn faster_mode_is_used_except_in_trials() {
        let mut tuner = AdaptiveThrifty::default();
        let thrifty_count =
            |tuner: &AdaptiveThrifty| (0..PERIOD_BATCHES).filter(|index| tuner.applies(Index(*index))).count() as u64;
        assert_eq!(thrifty_count(&tuner), BLOCK_BATCHES);
        simulate(&mut tuner, 20, 480);
        assert_eq!(thrifty_count(&tuner), BLOCK_BATCHES, "the difference is too small");
        simulate(&mut tuner, 40, 400);
        assert_eq!(thrifty_count(&tuner), PERIOD_BATCHES - BLOCK_BATCHES);
        simulate(&mut tuner, 40, 490);
        assert_eq!(
            thrifty_count(&tuner),
            PERIOD_BATCHES - BLOCK_BATCHES,
            "the difference is also too small to switch back"
        );
        simulate(&mut tuner, 40, 600);
        assert_eq!(thrifty_count(&tuner), BLOCK_BATCHES);
        simulate(&mut tuner, 40, 400);
        tuner.record_late_batch();
        assert_eq!(thrifty_count(&tuner), BLOCK_BATCHES);
        simulate(&mut tuner, 7, 400);
        assert_eq!(thrifty_count(&tuner), BLOCK_BATCHES, "enabling thrifty mode again takes as long as the first time");
        simulate(&mut tuner, 2, 400);
        assert_eq!(thrifty_count(&tuner), PERIOD_BATCHES - BLOCK_BATCHES);
    }
}
