//! Logs which members cannot be reached, at which address, and why.
//!
//! A restarting member is down for a few seconds, so nothing is logged within [`GRACE_PERIOD`]. After that a warning is
//! logged, and repeated at intervals that double up to an hour. Another line is logged when the member is reached
//! again. *Reached* means that the member has sent a Hello: an open port is not enough, because it might belong to
//! another program.

use iosdb_core::{Nanos, NodeId, NodeSet, Time};
use iosdb_net::LogLimiter;
use std::collections::BTreeMap;

/// How long a member may be unreachable before that is logged.
const GRACE_PERIOD: Nanos = Nanos::secs(10);
/// Longest interval between two log lines about the same outage.
const LOG_INTERVAL_MAX: Nanos = Nanos::secs(3600);

#[derive(Debug, Default)]
pub(super) struct Reachability {
    peers: BTreeMap<NodeId, Peer>,
}

#[derive(Debug)]
struct Peer {
    /// The peer's address, if this member opens the connection; `None` if this member waits for the peer to connect.
    address: Option<String>,
    /// The current outage. `None` while the peer is connected and has sent a Hello on that link.
    outage: Option<Outage>,
    /// Rate-limits the log lines about a flapping link.
    log_limiter: LogLimiter,
}

#[derive(Debug)]
struct Outage {
    since: Time,
    /// Why the last attempt to connect failed.
    reason: String,
    warn_at: Time,
    is_logged: bool,
}

impl Outage {
    fn new(now: Time, reason: &str) -> Self {
        Self { since: now, reason: reason.to_owned(), warn_at: now + GRACE_PERIOD, is_logged: false }
    }
}

impl Reachability {
    /// Forgets all peers except `members`.
    pub(super) fn retain(&mut self, members: NodeSet) {
        self.peers.retain(|peer, _| members.contains(*peer));
    }

    /// Adds a peer as not yet reached, or updates its address. `address` is set if this member opens the connection.
    pub(super) fn add(&mut self, now: Time, peer: NodeId, address: Option<String>) {
        if let Some(known) = self.peers.get_mut(&peer) {
            known.address = address;
            return;
        }
        let reason =
            if address.is_some() { "the first connection attempt is in progress" } else { "it has not connected" };
        self.peers
            .insert(peer, Peer { address, outage: Some(Outage::new(now, reason)), log_limiter: LogLimiter::default() });
    }

    /// Records that a link broke, or an attempt to connect failed.
    pub(super) fn record_failure(&mut self, now: Time, peer: NodeId, reason: &str) {
        let Some(peer) = self.peers.get_mut(&peer) else { return };
        match &mut peer.outage {
            Some(outage) => reason.clone_into(&mut outage.reason),
            None => peer.outage = Some(Outage::new(now, reason)),
        }
    }

    /// Records that a member has sent a Hello.
    pub(super) fn record_hello(&mut self, now: Time, id: NodeId) {
        let outage = self.peers.get_mut(&id).and_then(|peer| peer.outage.take());
        if let Some(outage) = outage.filter(|outage| outage.is_logged) {
            let away_s = now.since(outage.since).0 / 1_000_000_000;
            tracing::info!(peer = %id, away_s, "a member is reachable again");
        }
    }

    /// The time at which [`Reachability::warn`] must be called next.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.peers.values().filter_map(|peer| Some(peer.outage.as_ref()?.warn_at)).min()
    }

    /// Logs the members that have been unreachable for long enough, and returns their ids.
    pub(super) fn warn(&mut self, now: Time) -> Vec<NodeId> {
        let mut logged = Vec::new();
        for (id, peer) in &mut self.peers {
            let Some(outage) = peer.outage.as_mut().filter(|outage| outage.warn_at <= now) else { continue };
            let duration = now.since(outage.since);
            outage.warn_at = now + duration.min(LOG_INTERVAL_MAX);
            if peer.log_limiter.record(now).is_none() {
                continue;
            }
            outage.is_logged = true;
            logged.push(*id);
            let away_s = duration.0 / 1_000_000_000;
            let error = &outage.reason;
            match &peer.address {
                Some(address) => {
                    tracing::warn!(peer = %id, address, error, away_s, "a member cannot be reached; trying again");
                }
                None => tracing::warn!(
                    peer = %id, error, away_s,
                    "another member has not connected to this member. Check that the other member is running, and \
                     that its configuration has an address for this member that is reachable from its machine"
                ),
            }
        }
        logged
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(0);
    const START: Time = Time(1_000_000_000_000);

    /// Seconds at which lines were logged, if [`Reachability::warn`] is called every second.
    fn logged_at(reachability: &mut Reachability, seconds: std::ops::Range<u64>) -> Vec<u64> {
        let is_logged = |second: &u64| !reachability.warn(START + Nanos::secs(*second)).is_empty();
        seconds.filter(is_logged).collect()
    }

    fn with_one_peer() -> Reachability {
        let mut tracker = Reachability::default();
        tracker.add(START, PEER, Some("alpha:8090".to_owned()));
        tracker
    }

    #[test]
    fn long_outage_is_logged_with_backoff() {
        let mut tracker = with_one_peer();
        assert_eq!(tracker.deadline(), Some(START + GRACE_PERIOD));
        assert_eq!(
            logged_at(&mut tracker, 0..20_000),
            [10, 20, 40, 80, 160, 320, 640, 1280, 2560, 5120, 8720, 12_320, 15_920, 19_520]
        );
        tracker.record_hello(START + Nanos::secs(20_000), PEER);
        assert_eq!((tracker.deadline(), logged_at(&mut tracker, 20_000..30_000)), (None, vec![]));
    }

    #[test]
    fn restarts_are_not_logged_and_an_unstable_link_is_rate_limited() {
        let mut tracker = with_one_peer();
        for round in 0..100 {
            assert!(logged_at(&mut tracker, round * 10..round * 10 + 9).is_empty());
            tracker.record_hello(START + Nanos::secs(round * 10 + 9), PEER);
            tracker.record_failure(START + Nanos::secs(round * 10 + 10), PEER, "closed by the other end");
        }
        let mut lines = 0;
        for round in 100..1000 {
            lines += logged_at(&mut tracker, round * 12..round * 12 + 11).len();
            tracker.record_hello(START + Nanos::secs(round * 12 + 11), PEER);
            tracker.record_failure(START + Nanos::secs(round * 12 + 12), PEER, "closed by the other end");
        }
        assert!((5..20).contains(&lines), "{lines}");
    }
}
