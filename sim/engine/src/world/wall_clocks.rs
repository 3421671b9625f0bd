//! The members' wall clocks, and the check that a batch carries the time of day of its leader while all clocks are
//! right. The drill `clocks` checks what wrong clocks may do.

use super::World;
use crate::choice::Stream;
use iosdb_core::{Batch, Digest, NodeId, Note, Output, Span, Time, UnixTime};
use std::collections::BTreeMap;

/// The true time of day at the start of a run, in January 2027.
const START: Span = Span::secs(1_800_000_000);
/// A clock's offset from the true time is drawn again at this interval, so the clock jumps forward or back.
const JUMP_PERIOD: Span = Span::millis(300);
/// The error of a clock that counts as right.
const JITTER: Span = Span::millis(40);

#[derive(Debug, Default)]
pub struct ClockCheck {
    /// For each batch, the leader's time of day when the batch was first proposed. Ends with the first wrong clock.
    proposal_times: BTreeMap<Digest, UnixTime>,
    /// How far each member's monotonic clock was ahead of the simulated time at first.
    first_offsets: BTreeMap<NodeId, i128>,
    has_been_wrong: bool,
}

impl World {
    /// A member's wall clock, in nanoseconds since 1970. In half of the runs, it is sometimes far off.
    pub(super) fn wall_clock(&self, id: NodeId) -> u64 {
        let draw = |high, salt| {
            self.choose.between(0, high, Stream::WallClock, &[id.0.into(), self.now().0 / JUMP_PERIOD.0, salt])
        };
        let may_be_wrong = !self.is_healed(id) && self.choose.between(0, 1, Stream::WallClock, &[]) == 0;
        let error_max = match draw(15, 0) {
            0 if may_be_wrong => Span::secs(365 * 24 * 3600),
            1 if may_be_wrong => Span::secs(60),
            _ => JITTER,
        };
        START.0 + self.now().0 + draw(2 * error_max.0, 1) - error_max.0
    }

    /// Records `unix_ns`, the leader's wall-clock time, for each batch in `outputs` that is proposed for the first
    /// time.
    pub(super) fn record_proposal_times(&mut self, id: NodeId, (local, unix_ns): (Time, u64), outputs: &[Output]) {
        let (now, check) = (self.now(), &mut self.model_check.clocks);
        let offset = i128::from(local.0) - i128::from(now.0);
        let drift = check.first_offsets.entry(id).or_insert(offset).abs_diff(offset);
        check.has_been_wrong |= drift > JITTER.0.into() || unix_ns.abs_diff(START.0 + now.0) > JITTER.0;
        if check.has_been_wrong {
            return;
        }
        for output in outputs {
            if let Output::Note(Note::Proposed { digest, .. }) = output {
                check.proposal_times.entry(*digest).or_insert(UnixTime::from_nanos(unix_ns));
            }
        }
    }

    /// Checks and returns the time of day of an executed client batch. `timed_batch` is that batch, or `None` if the
    /// batch carries no time of day.
    pub(super) fn check_time_of_day(&self, digest: Digest, timed_batch: Option<&Batch>) -> Result<UnixTime, String> {
        let time = timed_batch.and_then(Batch::stamp).map_or(UnixTime::UNKNOWN, |stamp| stamp.time_of_day);
        let differs = |clock: &&UnixTime| clock.since(time).max(time.since(**clock)) > UnixTime::TOLERANCE;
        match self.model_check.clocks.proposal_times.get(&digest).filter(differs) {
            Some(clock) => {
                Err(format!("executes {digest} with the time {time}, but its leader's clock showed {clock}"))
            }
            None => Ok(time),
        }
    }
}
