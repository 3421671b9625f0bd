//! The members' wall clocks, and the check that a batch carries the time of day of its leader.

use super::World;
use crate::choice::Stream;
use iosdb_core::{Batch, Digest, NodeId, Note, Output, Span, UnixTime};

/// The true time of day at the start of a run, in January 2027.
const START: Span = Span::secs(1_800_000_000);
/// A clock's offset from the true time is drawn again at this interval, so the clock jumps forward or back.
const JUMP_PERIOD: Span = Span::millis(300);

impl World {
    /// A member's wall clock, in nanoseconds since 1970. Large offsets from the true time are drawn only rarely. The
    /// reason is that the store's time of day never goes back, so one reading that is far ahead freezes the store's
    /// time for the rest of the run.
    pub(super) fn wall_clock(&self, id: NodeId) -> u64 {
        let draw = |high, salt| {
            self.choose.between(0, high, Stream::WallClock, &[id.0.into(), self.now().0 / JUMP_PERIOD.0, salt])
        };
        let error_max = if draw(63, 0) == 0 { Span::secs(365 * 24 * 3600) } else { Span::millis(100) };
        START.0 + self.now().0 + draw(2 * error_max.0, 1) - error_max.0
    }

    /// Records `unix_ns`, the leader's wall-clock time, for each batch in `outputs` that is proposed for the first
    /// time.
    pub(super) fn record_proposal_times(&mut self, id: NodeId, unix_ns: u64, outputs: &[Output]) {
        for output in outputs {
            if let Output::Note(Note::Proposed { digest, .. }) = output {
                // The entry that starts a restored cluster has no stamp.
                let is_start = self.scenario.cluster.restored && *digest == Batch::start(self.time_of_day(id)).digest();
                let time = if is_start { UnixTime::UNKNOWN } else { UnixTime::from_nanos(unix_ns) };
                self.model_check.proposal_times.entry(*digest).or_insert(time);
            }
        }
    }

    /// Checks and returns the time of day of an executed client batch. `timed_batch` is that batch, or `None` if the
    /// batch carries no time of day.
    pub(super) fn check_time_of_day(&self, digest: Digest, timed_batch: Option<&Batch>) -> Result<UnixTime, String> {
        let time = timed_batch.and_then(Batch::stamp).map_or(UnixTime::UNKNOWN, |stamp| stamp.time_of_day);
        match self.model_check.proposal_times.get(&digest).filter(|clock| **clock != time) {
            Some(clock) => {
                Err(format!("executes {digest} with the time {time}, but its leader's clock showed {clock}"))
            }
            None => Ok(time),
        }
    }
}
