//! Tests of protocol checks that random runs seldom or never reach. Each test forges a message that one check rejects.

use crate::fixture::*;
use iosdb_core::{
    Batch, Envelope, Index, NodeId, Options,
    message::{PeerMessage, ReportedRole, SnapshotMeta, Status},
};
use iosdb_store::Operation;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

/// Three idle members that have committed a write. The first one leads.
fn idle_cluster(options: Options) -> Cluster {
    let mut cluster = formatted(3, options);
    cluster.start_all();
    assert!(cluster.elect(N0));
    write(&mut cluster, Operation::put(b"k", b"1"));
    run_timeouts(&mut cluster, 1);
    cluster
}

fn status(cluster: &Cluster) -> Status {
    cluster.node(N1).expect("n1 runs").status()
}

/// Delivers a message to n1, and returns what n1 sends.
fn deliver_to_n1(cluster: &mut Cluster, from: NodeId, message: PeerMessage) -> Vec<PeerMessage> {
    cluster.network.clear();
    cluster.deliver(Envelope { from, to: N1, message });
    cluster.network.drain(..).map(|envelope| envelope.message).collect()
}

/// Lets the leader propose a batch at `index` to n1.
fn propose(cluster: &mut Cluster, index: Index, commit_index: Index) -> Vec<PeerMessage> {
    let view = status(cluster).view;
    let batch = Batch::noop();
    deliver_to_n1(cluster, N0, PeerMessage::Accept { view, index, batch, commit_index, coordinator: N0 })
}

/// Lets the leader announce a commit that n1 lacks, and returns the `Fetch` of n1.
fn provoke_fetch(cluster: &mut Cluster) -> PeerMessage {
    let Status { view, commit_index, .. } = status(cluster);
    let commit_index = commit_index.next();
    let prefix = Default::default();
    let sent = deliver_to_n1(cluster, N0, PeerMessage::Heartbeat { view, number: 1, commit_index, prefix });
    sent.into_iter().find(|message| matches!(message, PeerMessage::Fetch { .. })).expect("n1 fetches")
}

#[test]
fn only_the_leader_delegates_and_only_the_coordinator_proposes() {
    let cluster = &mut idle_cluster(options());
    let Status { view, last_index: last, commit_index, .. } = status(cluster);
    let proposals = [
        PeerMessage::Accept { view, index: last.plus(1), batch: Batch::noop(), commit_index, coordinator: N0 },
        PeerMessage::Delegate { view, index: last.plus(2), batch: Batch::noop(), commit_index },
    ];
    for (from, accepted) in [(N2, 0), (N0, 2)] {
        proposals.iter().for_each(|proposal| _ = deliver_to_n1(cluster, from, proposal.clone()));
        assert_eq!(status(cluster).last_index, last.plus(accepted), "from {from}");
    }
}

#[test]
fn a_fetched_batch_that_contradicts_a_committed_one_ends_in_quarantine() {
    let cluster = &mut idle_cluster(options());
    let PeerMessage::Fetch { nonce, from, .. } = provoke_fetch(cluster) else { unreachable!() };
    let entries = vec![(from.minus(1), Batch::noop())];
    deliver_to_n1(cluster, N0, PeerMessage::Entries { nonce, leader_state: None, entries });
    assert_eq!(status(cluster).role, ReportedRole::Quarantined);
}

#[test]
fn a_snapshot_is_installed_only_if_it_matches_its_offer() {
    let cluster = &mut idle_cluster(options());
    cluster.cuts.extend([(N0, N1), (N2, N1)]);
    write(cluster, Operation::put(b"k", b"2"));
    let applied = status(cluster).applied;
    let (meta, data) = copy_snapshot(cluster);
    for (offer, expected) in [
        (SnapshotMeta { checksum: !meta.checksum, ..meta }, applied),
        (SnapshotMeta { state_hash: !meta.state_hash, ..meta }, applied),
        (SnapshotMeta { index: meta.index.next(), ..meta }, applied),
        (meta, meta.index),
    ] {
        let sent = deliver_to_n1(cluster, N0, PeerMessage::SnapshotOffer { meta: offer });
        assert!(sent.contains(&PeerMessage::SnapshotAck { meta: offer, next: 0 }), "{sent:?}");
        deliver_to_n1(
            cluster,
            N0,
            PeerMessage::SnapshotChunk { meta: offer.into(), number: 0, data: data.clone().into() },
        );
        assert_eq!(status(cluster).applied, expected, "{offer:?}");
    }
}

/// A cluster whose logs have capacity for `segments` segments. Half of that holds eight batches of the largest size.
fn cluster_with_log_capacity(segments: u64) -> Cluster {
    let mut options = options();
    let log_bytes = segments * options.journal.segment_bytes;
    options.journal.log_bytes = Some(log_bytes);
    options.max_batch_bytes = log_bytes as usize / 16;
    idle_cluster(options)
}

#[test]
fn a_member_fetches_first_if_the_gap_before_a_proposal_may_not_fit_on_its_disk() {
    // Earlier votes do not shorten a gap whose batches are chosen, because those batches must be fetched anyway.
    for (is_gap_chosen, votes, gap, is_accepted) in
        [(false, None, 8, true), (false, None, 9, false), (false, Some(8), 9, true), (true, Some(8), 9, false)]
    {
        let cluster = &mut cluster_with_log_capacity(16);
        let missing = status(cluster).last_index.next();
        let index = missing.plus(gap);
        let commit_index = if is_gap_chosen { missing } else { Index::ZERO };
        votes.into_iter().for_each(|gap| _ = propose(cluster, missing.plus(gap), commit_index));
        let sent = propose(cluster, index, commit_index);
        assert_eq!(status(cluster).last_index == index, is_accepted, "a gap of {gap} after {votes:?}");
        let fetches_gap =
            sent.iter().any(|message| matches!(message, PeerMessage::Fetch { to, .. } if to.next() == index));
        assert_eq!(fetches_gap, !is_accepted && !is_gap_chosen, "{sent:?}");
    }
}

#[test]
fn a_member_with_a_full_log_and_votes_beyond_a_large_gap_requests_a_snapshot() {
    for (segments, votes, requests_snapshot) in [(1, [5, 10], true), (1, [5, 9], false), (16, [5, 10], false)] {
        let cluster = &mut cluster_with_log_capacity(segments);
        let last = status(cluster).last_index;
        votes.into_iter().for_each(|distance| _ = propose(cluster, last.plus(distance), Index::ZERO));
        let PeerMessage::Fetch { chunks, .. } = provoke_fetch(cluster) else { unreachable!() };
        assert_eq!(chunks == 0, requests_snapshot, "{segments} segments, votes at {votes:?}");
    }
}
