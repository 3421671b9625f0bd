//! When a proposal is late, so that it is sent again or to other members.

use crate::{
    replica::{member::Member, peers::recent_max::RecentMax},
    time::{Nanos, Time},
};

/// The wait before a retransmission doubles up to this many times.
const BACKOFF_DOUBLINGS_MAX: u32 = 4;

/// The recent time from sending a batch until it is chosen, in one view. A late batch is recorded with the time that it
/// has taken so far. Otherwise a cluster that became slower as a whole would consider every batch late for ever.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BatchLatency(Option<RecentMax>);

impl BatchLatency {
    pub(super) fn record(&mut self, member: &Member, sent_at: Time, now: Time) {
        self.0.get_or_insert_default().record(now, member.options.election_timeout, now.since(sent_at));
    }
}

/// How long a proposal may take at each stage.
#[derive(Clone, Copy, Debug)]
pub(super) struct Patience {
    /// Until a proposal that went only to one quorum goes to the other members.
    pub(super) thrifty: Nanos,
    /// Until a delegate is replaced.
    pub(super) delegated: Nanos,
    /// Until the first retransmission of a proposal that went to all members.
    retransmission: Nanos,
    /// The backoff stops here, because a follower that receives heartbeats must not wait longer for the entries.
    retransmission_max: Nanos,
}

impl Patience {
    pub(super) fn new(member: &Member, latency: BatchLatency) -> Self {
        let acceptance_time = member.acceptance_time_max();
        let retransmission = member.retry_interval().max(acceptance_time);
        // Other members may well be faster, so it pays to try them before a retransmission would be due.
        let early = |limit: Nanos| {
            latency.0.map_or(limit, |latency| latency.get().times(2).clamp(member.options.heartbeat, limit))
        };
        Self {
            thrifty: early(retransmission),
            // The way to a delegate and back is a second round trip.
            delegated: early(retransmission.max(acceptance_time.times(2).min(member.vote_timeout()))),
            retransmission,
            retransmission_max: retransmission.max(member.options.election_timeout),
        }
    }

    /// The wait after a proposal has been retransmitted this often.
    pub(super) fn after(&self, retransmissions: u32) -> Nanos {
        self.retransmission.times(1 << retransmissions.min(BACKOFF_DOUBLINGS_MAX)).min(self.retransmission_max)
    }
}
