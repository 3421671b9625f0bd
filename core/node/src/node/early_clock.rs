//! Keeps a cluster from deriving its revision from a clock that has been reset.
//!
//! After a restore, a takeover, an abandonment or a start from [copies](crate::copies), the leader takes the next
//! revision from [the clock](crate::backup::RevisionClock). A clock that is too early yields revisions that another
//! cluster may have issued already. The only evidence is the time that is recorded in the state, so the leader waits
//! while its clock precedes that time. The revision itself is no evidence, because an import can raise it to any value.
//!
//! Waiting only delays a proposal, so it cannot affect agreement.

use super::Node;
use crate::{service::Service, time::unix_time::UnixTime};

impl<S: Service> Node<S> {
    /// The time of day from which a leader may derive a revision, in nanoseconds since 1970. That is the member's own
    /// clock or, if that is too early, the median of the voters' clocks. `None` if both are too early.
    pub(super) fn time_for_revision(&self) -> Option<u64> {
        let own = self.clocks.unix_ns;
        let Some(recorded) = self.recorded_time().filter(|_| !self.config.options.ignore_clock) else {
            return Some(own);
        };
        let median = self.clocks.median(self.id(), self.replica.member.voters()).time.as_nanos();
        [own, median].into_iter().find(|unix_ns| !UnixTime::from_nanos(*unix_ns).is_clearly_before(recorded))
    }

    /// The time in the state, if the cluster needs a revision from the clock and the clock precedes that time.
    pub fn awaited_time_of_day(&self) -> Option<UnixTime> {
        let needs_clock = self.origin().is_waiting() || self.revision_floor.is_some() || self.replica.needs_skip();
        self.recorded_time().filter(|_| needs_clock && self.time_for_revision().is_none())
    }
}
