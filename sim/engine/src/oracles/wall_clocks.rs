//! A part of the oracle `model`: a batch carries the time of day of its leader while all clocks are right. The drill
//! `clocks` checks what wrong clocks may do.

use iosdb_core::{Batch, Digest, NodeId, Note, Output, Span, Time, UnixTime};
use std::collections::BTreeMap;

/// The true time of day at the start of a run, in January 2027.
pub const START: Span = Span::secs(1_800_000_000);
/// The error of a clock that counts as right.
pub const JITTER: Span = Span::millis(40);

#[derive(Debug, Default)]
pub struct ClockCheck {
    /// For each batch, the leader's time of day when the batch was first proposed. Ends with the first wrong clock.
    proposal_times: BTreeMap<Digest, UnixTime>,
    /// How far each member's monotonic clock was ahead of the simulated time at first.
    first_offsets: BTreeMap<NodeId, i128>,
    has_been_wrong: bool,
}

impl ClockCheck {
    /// Records `unix_ns`, the leader's wall-clock time, for each batch in `outputs` that is proposed for the first
    /// time.
    pub(super) fn record_proposal_times(
        &mut self,
        now: Time,
        id: NodeId,
        (local, unix_ns): (Time, u64),
        outputs: &[Output],
    ) {
        let offset = i128::from(local.0) - i128::from(now.0);
        let drift = self.first_offsets.entry(id).or_insert(offset).abs_diff(offset);
        self.has_been_wrong |= drift > JITTER.0.into() || unix_ns.abs_diff(START.0 + now.0) > JITTER.0;
        if self.has_been_wrong {
            return;
        }
        for output in outputs {
            if let Output::Note(Note::Proposed { digest, .. }) = output {
                self.proposal_times.entry(*digest).or_insert(UnixTime::from_nanos(unix_ns));
            }
        }
    }

    /// Checks and returns the time of day of an executed client batch. `timed_batch` is that batch, or `None` if the
    /// batch carries no time of day.
    pub(super) fn check_time_of_day(&self, digest: Digest, timed_batch: Option<&Batch>) -> Result<UnixTime, String> {
        let time = timed_batch.and_then(Batch::stamp).map_or(UnixTime::UNKNOWN, |stamp| stamp.time_of_day);
        let differs = |clock: &&UnixTime| clock.since(time).max(time.since(**clock)) > UnixTime::TOLERANCE;
        match self.proposal_times.get(&digest).filter(differs) {
            Some(clock) => {
                Err(format!("executes {digest} with the time {time}, but its leader's clock showed {clock}"))
            }
            None => Ok(time),
        }
    }
}
