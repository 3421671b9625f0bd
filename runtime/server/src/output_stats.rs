//! Times the work of a node by its outputs: applied entries, heartbeats and snapshots. The metrics have etcd's names.

use crate::metrics::{
    ByPeer, Counter, Family, Gauge, Histogram, LabeledSeries, Registry, duration_histogram, peer_label, seconds,
};
use iosdb_core::{
    Index, Nanos, NodeEvent, NodeId, NodeSet, Options, Output, Revision, Time, View, message::PeerMessage,
};
use iosdb_net::clock::unix_ns;
use prometheus_client::metrics::histogram::exponential_buckets;
use std::collections::BTreeMap;

/// As in etcd, a heartbeat is late if this many intervals have passed since the previous one.
const LATE_HEARTBEAT_INTERVALS: u64 = 2;

pub(crate) struct OutputStats {
    /// The shortest duration that counts as slow. Zero means that none does.
    slow_threshold: Nanos,
    /// Whether the current step of the node has applied a batch.
    has_applied: bool,
    apply_duration: Histogram,
    slow_applies: Counter,
    compacted: Revision,
    last_compaction: Gauge,
    heartbeat_interval: Nanos,
    last_heartbeat: Option<(View, Time)>,
    late_heartbeats: Counter,
    /// When this member began the snapshot that it is writing.
    snapshot_begun_at: Option<Time>,
    snapshot_duration: Histogram,
    incoming: IncomingSnapshots,
    outgoing: OutgoingSnapshots,
}

/// A transfer of a snapshot to this member.
struct Transfer {
    from: NodeId,
    index: Index,
    started_at: Time,
}

struct IncomingSnapshots {
    transfer: Option<Transfer>,
    is_in_progress: Gauge,
    in_progress: ByPeer<Gauge>,
    successes: ByPeer<Gauge>,
    failures: ByPeer<Gauge>,
    durations: ByPeer<Histogram>,
    all_durations: Histogram,
}

/// The receiver requests each block of a snapshot. So the sender cannot tell a transfer that has failed from one that
/// has paused, and counts only those whose last block it sends.
struct OutgoingSnapshots {
    /// The last snapshot that each peer has requested, and the start of its transfer until that is complete.
    transfers: BTreeMap<NodeId, (Index, Option<Time>)>,
    successes: ByPeer<Gauge>,
    durations: ByPeer<Histogram>,
}

/// A histogram from 10 ms to 11 minutes.
fn snapshot_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.01, 4.0, 9))
}

impl OutputStats {
    /// `compacted` is the oldest revision that can be read now.
    pub(crate) fn new(registry: &Registry, options: &Options, compacted: Revision) -> Self {
        let apply_duration = duration_histogram();
        let labels = [("op", "Batch"), ("success", "true"), ("version", "v3")];
        let labels = labels.map(|(name, value)| (name, value.to_owned())).to_vec();
        registry.add(
            "etcd_server_apply_duration_seconds",
            "Time to apply committed log entries in one step. A step applies many writes, so `op` is always `Batch`",
            LabeledSeries(vec![(labels, apply_duration.clone())]),
        );
        Self {
            slow_threshold: options.slow_request,
            has_applied: false,
            apply_duration,
            slow_applies: registry.counter(
                "etcd_server_slow_apply_total",
                "Steps that took `slow_request` or longer to apply log entries",
            ),
            compacted,
            last_compaction: registry.gauge(
                "etcd_debugging_mvcc_db_compaction_last",
                "The Unix time at which this process last applied a compaction; 0 if it has applied none",
            ),
            heartbeat_interval: options.heartbeat,
            last_heartbeat: None,
            late_heartbeats: registry.counter(
                "etcd_server_heartbeat_send_failures_total",
                "Heartbeats that this member has sent late: more than two heartbeat intervals after the previous \
                 heartbeat or proposal",
            ),
            snapshot_begun_at: None,
            snapshot_duration: registry.declare(
                "etcd_debugging_snap_save_total_duration_seconds",
                "Time to write a snapshot of this member's own state, which happens in the background",
                snapshot_histogram(),
            ),
            incoming: IncomingSnapshots::new(registry),
            outgoing: OutgoingSnapshots::new(registry),
        }
    }

    /// Creates the series of a peer, so that the first transfer shows as an increase.
    pub(crate) fn add_peer(&self, peer: NodeId) {
        let from = [("From", peer_label(peer))];
        let to = [("To", peer_label(peer))];
        self.incoming.in_progress.get_or_create_owned(&from);
        self.incoming.successes.get_or_create_owned(&from);
        self.incoming.failures.get_or_create_owned(&from);
        self.incoming.durations.get_or_create_owned(&from);
        self.outgoing.successes.get_or_create_owned(&to);
        self.outgoing.durations.get_or_create_owned(&to);
    }

    #[inline]
    pub(crate) fn observe(&mut self, now: Time, output: &Output) {
        match output {
            Output::Event(NodeEvent::Applied { .. }) => self.has_applied = true,
            Output::Event(NodeEvent::SnapshotBegun { .. }) => self.snapshot_begun_at = Some(now),
            Output::Event(NodeEvent::SnapshotTaken { .. }) => {
                if let Some(begun_at) = self.snapshot_begun_at.take() {
                    self.snapshot_duration.observe(seconds(now.since(begun_at)));
                }
            }
            Output::Event(NodeEvent::Receiving { from, index, .. }) => self.incoming.begin(now, *from, *index),
            Output::Event(NodeEvent::Installed { .. }) => self.incoming.end(now, true),
            Output::Event(NodeEvent::TransferAborted { .. }) => self.incoming.end(now, false),
            Output::Send { to, message: PeerMessage::SnapshotChunk { meta, number, .. } } => {
                self.outgoing.record_block(now, *to, meta.index, number + 1 == meta.blocks());
            }
            Output::Send { message: PeerMessage::Heartbeat { view, .. }, .. } => {
                if let Some((last_view, sent_at)) = self.last_heartbeat.replace((*view, now))
                    && last_view == *view
                    && now.since(sent_at) > self.heartbeat_interval.times(LATE_HEARTBEAT_INTERVALS)
                {
                    self.late_heartbeats.inc();
                }
            }
            // A leader postpones its heartbeat after these messages.
            Output::Send { message: PeerMessage::Accept { view, .. } | PeerMessage::Chosen { view, .. }, .. } => {
                self.last_heartbeat = Some((*view, now));
            }
            _ => {}
        }
    }

    /// Call this after the outputs of a step that took `duration`. `compacted` is the oldest revision that can be read.
    pub(crate) fn end_step(&mut self, duration: Nanos, compacted: Revision) {
        let has_compacted = std::mem::replace(&mut self.compacted, compacted) < compacted;
        if !std::mem::take(&mut self.has_applied) {
            return;
        }
        self.apply_duration.observe(seconds(duration));
        if duration >= self.slow_threshold && self.slow_threshold > Nanos::ZERO {
            self.slow_applies.inc();
        }
        if has_compacted {
            self.last_compaction.set(unix_ns() / Nanos::secs(1).0);
        }
    }
}

impl IncomingSnapshots {
    fn new(registry: &Registry) -> Self {
        Self {
            transfer: None,
            is_in_progress: registry.gauge(
                "etcd_server_snapshot_apply_in_progress_total",
                "1 while this member receives a snapshot. It applies the blocks as they arrive",
            ),
            in_progress: registry.declare(
                "etcd_network_snapshot_receive_inflights_total",
                "1 while this member receives a snapshot from the member in the label",
                Family::default(),
            ),
            successes: registry.declare(
                "etcd_network_snapshot_receive_success",
                "Snapshots that this member has received from another member and installed",
                Family::default(),
            ),
            failures: registry.declare(
                "etcd_network_snapshot_receive_failures",
                "Snapshot transfers that this member has aborted, or has replaced with another transfer",
                Family::default(),
            ),
            durations: registry.declare(
                "etcd_network_snapshot_receive_total_duration_seconds",
                "Time to receive, write and install a snapshot from another member",
                ByPeer::new_with_constructor(snapshot_histogram),
            ),
            all_durations: registry.declare(
                "etcd_snap_db_save_total_duration_seconds",
                "The same as `etcd_network_snapshot_receive_total_duration_seconds`, for all senders together",
                snapshot_histogram(),
            ),
        }
    }

    /// Records that a transfer starts or resumes.
    fn begin(&mut self, now: Time, from: NodeId, index: Index) {
        if self.transfer.as_ref().is_some_and(|transfer| transfer.from == from && transfer.index == index) {
            return;
        }
        self.end(now, false);
        self.transfer = Some(Transfer { from, index, started_at: now });
        self.is_in_progress.set(1);
        self.in_progress.get_or_create(&[("From", peer_label(from))]).set(1);
    }

    fn end(&mut self, now: Time, is_installed: bool) {
        let Some(Transfer { from, started_at, .. }) = self.transfer.take() else { return };
        let label = [("From", peer_label(from))];
        self.is_in_progress.set(0);
        self.in_progress.get_or_create(&label).set(0);
        if is_installed {
            let duration = seconds(now.since(started_at));
            self.successes.get_or_create(&label).inc();
            self.durations.get_or_create(&label).observe(duration);
            self.all_durations.observe(duration);
        } else {
            self.failures.get_or_create(&label).inc();
        }
    }
}

impl OutgoingSnapshots {
    fn new(registry: &Registry) -> Self {
        Self {
            transfers: BTreeMap::new(),
            successes: registry.declare(
                "etcd_network_snapshot_send_success",
                "Snapshots that this member has completely sent to another member",
                Family::default(),
            ),
            durations: registry.declare(
                "etcd_network_snapshot_send_total_duration_seconds",
                "Time from the first to the last block of a snapshot that this member has sent",
                ByPeer::new_with_constructor(snapshot_histogram),
            ),
        }
    }

    fn record_block(&mut self, now: Time, to: NodeSet, index: Index, is_last: bool) {
        for peer in to.iter() {
            let transfer = self.transfers.entry(peer).or_insert((index, Some(now)));
            if transfer.0 != index {
                *transfer = (index, Some(now));
            }
            if let Some(started_at) = transfer.1.take_if(|_| is_last) {
                let label = [("To", peer_label(peer))];
                self.successes.get_or_create(&label).inc();
                self.durations.get_or_create(&label).observe(seconds(now.since(started_at)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_that_is_given_up_or_replaced_has_failed_but_one_that_resumes_has_not() {
        let mut metrics = OutputStats::new(&Registry::default(), &Options::default(), Revision(0));
        let label = [("From", peer_label(NodeId(1)))];
        let receiving = |index| NodeEvent::Receiving { from: NodeId(1), index: Index(index), number: 0 };
        for (event, in_progress, failures) in [
            (receiving(5), 1, 0),
            (receiving(5), 1, 0),
            (receiving(9), 1, 1),
            (NodeEvent::TransferAborted { index: Index(9) }, 0, 2),
        ] {
            metrics.observe(Time(1), &Output::Event(event));
            assert_eq!(metrics.incoming.is_in_progress.get(), in_progress);
            assert_eq!(metrics.incoming.in_progress.get_or_create(&label).get(), in_progress);
            assert_eq!(metrics.incoming.failures.get_or_create(&label).get(), failures);
        }
    }

    #[test]
    fn only_steps_that_apply_entries_are_timed() {
        let mut metrics = OutputStats::new(&Registry::default(), &Options::default(), Revision(0));
        for (has_applied, millis, slow_count) in [(false, 500, 0), (true, 99, 0), (true, 100, 1)] {
            metrics.has_applied = has_applied;
            metrics.end_step(Nanos::millis(millis), Revision(0));
            assert_eq!(metrics.slow_applies.get(), slow_count);
        }
    }
}
