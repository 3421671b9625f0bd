//! Measures the traffic to each peer: bytes, failures and round trips. The metrics use the same names and labels as
//! etcd's metrics.

use crate::metrics::{ByPeer, Counter, Family, Histogram, Registry, duration_histogram, peer_label, seconds};
use iosdb_core::{NodeId, NodeSet, Time, View};
use std::collections::BTreeMap;

pub(crate) struct TrafficMetrics {
    own_id: NodeId,
    disconnects: Family<[(&'static str, String); 2], Counter>,
    sent_bytes: ByPeer<Counter>,
    received_bytes: ByPeer<Counter>,
    failures: ByPeer<Counter>,
    failed_reads: ByPeer<Counter>,
    round_trips: ByPeer<Histogram>,
    /// Cached metric handles per peer, to avoid a label lookup for each message.
    peers: BTreeMap<NodeId, PeerTraffic>,
}

pub(super) struct PeerTraffic {
    pub(super) sent_bytes: Counter,
    pub(super) received_bytes: Counter,
    pub(super) failures: Counter,
    pub(super) failed_reads: Counter,
    pub(super) disconnects: Counter,
    round_trips: Histogram,
    /// The heartbeat that is being timed: its view, its round (the heartbeat's sequence number), and when it was sent.
    timed_heartbeat: Option<(View, u64, Time)>,
}

impl TrafficMetrics {
    pub(super) fn new(own_id: NodeId, registry: &Registry) -> Self {
        let counters = |name, help| registry.declare(name, help, ByPeer::<Counter>::default());
        let round_trips = ByPeer::new_with_constructor(duration_histogram);
        Self {
            own_id,
            disconnects: registry.declare(
                "etcd_network_disconnected_peers_total",
                "Connections to another member that were closed, for any reason",
                Family::default(),
            ),
            sent_bytes: counters("etcd_network_peer_sent_bytes_total", "Bytes queued for another member"),
            received_bytes: counters("etcd_network_peer_received_bytes_total", "Bytes read from another member"),
            failures: counters(
                "etcd_network_peer_sent_failures_total",
                "Failed attempts to connect to another member, and messages dropped because there was no connection \
                 or the queue was full",
            ),
            failed_reads: counters(
                "etcd_network_peer_received_failures_total",
                "Connections that were closed because reading from another member failed, for example because that \
                 member had stopped",
            ),
            round_trips: registry.declare(
                "etcd_network_peer_round_trip_time_seconds",
                "Time from a heartbeat to its acknowledgement. Only the leader measures it",
                round_trips,
            ),
            peers: BTreeMap::new(),
        }
    }

    pub(super) fn peer_metrics(&mut self, peer: NodeId) -> &mut PeerTraffic {
        self.peers.entry(peer).or_insert_with(|| {
            let link = [("Local", peer_label(self.own_id)), ("Remote", peer_label(peer))];
            let [to, from] = ["To", "From"].map(|label| [(label, peer_label(peer))]);
            PeerTraffic {
                sent_bytes: self.sent_bytes.get_or_create_owned(&to),
                received_bytes: self.received_bytes.get_or_create_owned(&from),
                failures: self.failures.get_or_create_owned(&to),
                failed_reads: self.failed_reads.get_or_create_owned(&from),
                round_trips: self.round_trips.get_or_create_owned(&to),
                disconnects: self.disconnects.get_or_create_owned(&link),
                timed_heartbeat: None,
            }
        })
    }

    /// Starts to time a heartbeat for each peer in `to`. Skips a peer for which an earlier heartbeat of the same view
    /// is still being timed.
    pub(crate) fn record_heartbeat_sent(&mut self, now: Time, to: NodeSet, view: View, round: u64) {
        for peer in to.iter() {
            let timed = &mut self.peer_metrics(peer).timed_heartbeat;
            if timed.is_none_or(|(timed_view, ..)| timed_view != view) {
                *timed = Some((view, round, now));
            }
        }
    }

    /// Records the round-trip time if the peer acknowledges the heartbeat that is being timed. If the peer acknowledges
    /// a later heartbeat first, the timed heartbeat counts as lost, and nothing is recorded.
    pub(super) fn record_heartbeat_ack(&mut self, now: Time, from: NodeId, view: View, round: u64) {
        let peer = self.peer_metrics(from);
        let is_acked_or_lost = |timed: &mut (View, u64, Time)| timed.0 == view && timed.1 <= round;
        if let Some((_, timed_round, sent_at)) = peer.timed_heartbeat.take_if(is_acked_or_lost)
            && timed_round == round
        {
            peer.round_trips.observe(seconds(now.since(sent_at)));
        }
    }
}
