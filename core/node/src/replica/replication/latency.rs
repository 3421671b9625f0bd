//! Latency tracking of peers: which members are fast, and when a batch counts as late.
//!
//! A leader that hands over, uses delegates, or sends a batch only to a quorum picks fast members. Heartbeats measure
//! all voters alike at no extra cost: they go to every member, and each acknowledgement identifies its heartbeat. So a
//! slow member that is left out is still measured, and is used again once it has recovered.
//!
//! - *Round trip*: the [longest recent](RecentMax) one counts. For an unacknowledged heartbeat, the time since it was
//!   sent counts as the round trip, so a silent member is known to be slow.
//! - *Lag*: the base-2 logarithm of how many times slower a member is than the fastest one. Differences below a factor
//!   of two, or below a small fraction of the heartbeat interval, are ignored. A delay that hits all members alike,
//!   such as a pause of the leader, favours none of them.
//! - *Suspicion* covers delays that heartbeats do not show, such as a slow disk. A member that responded late to a
//!   request is ranked last for a while. After that, its response to its next batch shows whether it is still slow.
//! - *Retry timeout*: how long a batch may take before it is sent to other members. It is twice the recent latency of
//!   batches, clamped to between one and two heartbeat intervals. A late batch is recorded with the time it has taken
//!   so far. If only batches chosen in time were recorded, a cluster that became slower as a whole would permanently
//!   consider every batch late.
//!
//! # Why it is safe
//! This file does not decide whether a batch is chosen, which node leads, or what a read returns. It only decides which
//! members get a proposal first. Every member's acceptance counts the same, and a late batch is eventually sent to all
//! members. The state is volatile, is dropped when the view changes, and has one entry for each member.

use crate::{
    ids::{NodeId, NodeSet},
    options::Options,
    replica::{member::retry_interval, recent_max::RecentMax},
    time::{Nanos, Time},
};
use alloc::collections::BTreeMap;

/// The lag of a suspected member. It exceeds every measured lag.
pub(crate) const SUSPECTED: u32 = u32::MAX;
/// Round trips that differ by less than `1 / NOISE_DIVISOR` of a heartbeat interval count as equal.
const NOISE_DIVISOR: u64 = 32;
/// Duration of a suspicion, in election timeouts.
const SUSPICION_TIMEOUTS: u64 = 2;

/// The measurements of one leader or delegate in one view.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerLatency {
    members: BTreeMap<NodeId, PeerStats>,
    /// Recent latency of batches, from when a batch is first sent until it is chosen.
    batch_latency: Option<RecentMax>,
}

#[derive(Clone, Debug, Default)]
struct PeerStats {
    /// The number of the earliest heartbeat that is still unacknowledged, and when it was sent.
    unacked: Option<(u64, Time)>,
    /// Estimated round trip of a heartbeat.
    round_trip: Option<RecentMax>,
    suspected_until: Time,
}

impl PeerLatency {
    // ---- Round trips.

    /// Records that heartbeat `number` goes out to `others`.
    pub(crate) fn heartbeat_sent(&mut self, others: NodeSet, number: u64, now: Time) {
        for node in others.iter() {
            self.members.entry(node).or_default().unacked.get_or_insert((number, now));
        }
    }

    /// Records that `node` acknowledged heartbeat `number`. If an earlier heartbeat is still unacknowledged, no round
    /// trip is measured, because only the sending time of the earliest unacknowledged heartbeat is kept.
    pub(crate) fn heartbeat_acked(&mut self, node: NodeId, number: u64, now: Time, options: &Options) {
        let Some(member) = self.members.get_mut(&node) else { return };
        if let Some((oldest, sent_at)) = member.unacked.take_if(|(oldest, _)| *oldest <= number)
            && oldest == number
        {
            member.round_trip.get_or_insert_default().record(now, options.election_timeout, now.since(sent_at));
        }
    }

    /// The longest recent round trip to `node`. Zero if none has been measured.
    pub(crate) fn round_trip(&self, node: NodeId) -> Nanos {
        self.members.get(&node).and_then(|member| member.round_trip).unwrap_or_default().get()
    }

    /// The base-2 logarithm of how many times slower `node` is than the fastest member; [`SUSPECTED`] if it is
    /// suspected.
    pub(super) fn slowness(&self, node: NodeId, now: Time, options: &Options) -> u32 {
        let Some(member) = self.members.get(&node) else { return 0 };
        if now < member.suspected_until {
            return SUSPECTED;
        }
        let Some(fastest) = self.members.values().filter_map(|stats| Some(stats.round_trip?.get())).min() else {
            return 0;
        };
        let unacked_for = member.unacked.map_or(Nanos::ZERO, |(_, sent_at)| now.since(sent_at));
        let noise = (options.heartbeat.0 / NOISE_DIVISOR).max(1);
        let round_trip = member.round_trip.unwrap_or_default().get().max(unacked_for).0.saturating_add(noise);
        (round_trip / fastest.0.saturating_add(noise)).checked_ilog2().unwrap_or(0)
    }

    // ---- Suspicion.

    /// Suspects `node`, because it has not responded to a request in time.
    pub(super) fn suspect(&mut self, node: NodeId, now: Time, options: &Options) {
        self.members.entry(node).or_default().suspected_until =
            now + options.election_timeout.times(SUSPICION_TIMEOUTS);
    }

    // ---- Retry timeout.

    /// Records the latency of a batch that was sent at `sent_at`. The batch is either chosen now, or late and still not
    /// chosen.
    pub(super) fn record_batch_latency(&mut self, sent_at: Time, now: Time, options: &Options) {
        self.batch_latency.get_or_insert_default().record(now, options.election_timeout, now.since(sent_at));
    }

    /// How long a batch may take before it is sent to other members.
    pub(super) fn retry_timeout(&self, options: &Options) -> Nanos {
        let timeout_max = retry_interval(options);
        self.batch_latency.map_or(timeout_max, |latency| latency.get().times(2).clamp(options.heartbeat, timeout_max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const N1: NodeId = NodeId(1);
    const N2: NodeId = NodeId(2);

    fn at(millis: u64) -> Time {
        Time::ZERO + Nanos::millis(millis)
    }

    /// Sends heartbeats every 200 ms, starting with heartbeat `first`. N1 responds after 20 ms, N2 after `n2_millis`.
    fn run_heartbeats(latency: &mut PeerLatency, first: u64, heartbeats: u64, n2_millis: u64) {
        for number in first..first + heartbeats {
            let others = [N1, N2].into_iter().collect();
            latency.heartbeat_sent(others, number, at(200 * number));
            latency.heartbeat_acked(N1, number, at(200 * number + 20), &Options::default());
            latency.heartbeat_acked(N2, number, at(200 * number + n2_millis), &Options::default());
        }
    }

    fn slownesses(latency: &PeerLatency, millis: u64) -> [u32; 2] {
        [N1, N2].map(|node| latency.slowness(node, at(millis), &Options::default()))
    }

    #[test]
    fn slow_ack_is_remembered_for_a_while() {
        let mut latency = PeerLatency::default();
        assert_eq!(slownesses(&latency, 0), [0, 0]);
        run_heartbeats(&mut latency, 1, 3, 25);
        assert_eq!(slownesses(&latency, 700), [0, 0]);
        run_heartbeats(&mut latency, 4, 1, 180);
        assert_eq!(slownesses(&latency, 980), [0, 3]);
        run_heartbeats(&mut latency, 5, 4, 20);
        assert_eq!(slownesses(&latency, 1780), [0, 3]);
        run_heartbeats(&mut latency, 9, 9, 20);
        assert_eq!(slownesses(&latency, 3580), [0, 0]);
    }

    #[test]
    fn lag_counts_unacked_heartbeats_but_not_common_delay() {
        let mut latency = PeerLatency::default();
        run_heartbeats(&mut latency, 1, 2, 20);
        latency.heartbeat_sent([N1, N2].into_iter().collect(), 3, at(600));
        assert_eq!(slownesses(&latency, 640), [0, 0]);
        assert_eq!(slownesses(&latency, 660), [1, 1]);
        latency.heartbeat_acked(N1, 3, at(661), &Options::default());
        assert_eq!(slownesses(&latency, 750), [1, 2]);
        // The acknowledgement of a later heartbeat ends the wait, but does not measure a round trip.
        latency.heartbeat_acked(N2, 4, at(800), &Options::default());
        assert_eq!(slownesses(&latency, 2000), [1, 0]);
    }

    #[test]
    fn retry_timeout_is_twice_the_latency_within_bounds() {
        let mut latency = PeerLatency::default();
        let options = Options::default();
        assert_eq!(latency.retry_timeout(&options), Nanos::millis(100));
        for (sent, took, timeout) in [(0, 3, 50), (10, 40, 80), (600, 3, 80), (1200, 3, 50), (1300, 70, 100)] {
            latency.record_batch_latency(at(sent), at(sent + took), &options);
            assert_eq!(latency.retry_timeout(&options), Nanos::millis(timeout));
        }
    }
}
