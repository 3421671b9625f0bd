//! A restarted member must not consider itself up to date before it has applied what it missed. The first message from
//! the leader does not always tell how much that is.

use crate::fixture::{self, Cluster, N0};
use iosdb_core::{Envelope, Index, Nanos, NodeId, Unavailable, message::PeerMessage};
use iosdb_store::Operation;

const RESTARTED: NodeId = NodeId(2);

/// A cluster led by `N0`, in which the member `RESTARTED` is down and has missed some writes.
fn cluster_with_outdated_member() -> Cluster {
    let mut cluster = fixture::formatted(3, fixture::options());
    cluster.start_all();
    assert!(cluster.elect(N0));
    fixture::write(&mut cluster, Operation::put(b"key", b"seen"));
    cluster.run_for(Nanos::secs(1));
    cluster.stop(RESTARTED);
    for _ in 0..10 {
        fixture::write(&mut cluster, Operation::put(b"key", b"missed"));
    }
    cluster.run_for(Nanos::millis(200));
    cluster
}

fn last_message(cluster: &Cluster, is_wanted: impl Fn(&PeerMessage) -> bool) -> PeerMessage {
    cluster.observer.messages.iter().rfind(|message| is_wanted(message)).expect("such a message was sent").clone()
}

fn deliver_from_leader(cluster: &mut Cluster, message: PeerMessage) {
    cluster.deliver(Envelope { from: N0, to: RESTARTED, message });
}

/// Checks that the member is unavailable now, and available once it has been able to fetch the missed writes.
#[track_caller]
fn assert_catches_up_first(cluster: &mut Cluster) {
    let reason = |cluster: &Cluster| cluster.node(RESTARTED).unwrap().unavailability().map(|period| period.reason);
    assert_eq!(reason(cluster), Some(Unavailable::CatchingUp));
    cluster.run_for(Nanos::secs(1));
    assert_eq!(reason(cluster), None);
}

#[test]
fn restarted_member_catches_up_if_the_first_message_has_no_commit_index() {
    let mut cluster = cluster_with_outdated_member();
    let chosen = last_message(&cluster, |message| matches!(message, PeerMessage::Chosen { .. }));
    cluster.start(RESTARTED).unwrap();
    deliver_from_leader(&mut cluster, chosen);
    assert_catches_up_first(&mut cluster);
}

#[test]
fn restarted_member_catches_up_if_a_new_leader_advertises_no_commit_index_yet() {
    let mut cluster = cluster_with_outdated_member();
    let mut heartbeat = last_message(&cluster, |message| matches!(message, PeerMessage::Heartbeat { .. }));
    if let PeerMessage::Heartbeat { commit_index, .. } = &mut heartbeat {
        *commit_index = Index::ZERO;
    }
    cluster.start(RESTARTED).unwrap();
    deliver_from_leader(&mut cluster, heartbeat);
    assert_catches_up_first(&mut cluster);
}

#[test]
fn false_report_of_a_high_index_does_not_keep_a_restarted_member_unavailable() {
    let mut cluster = cluster_with_outdated_member();
    let mut heartbeat = last_message(&cluster, |message| matches!(message, PeerMessage::Heartbeat { .. }));
    if let PeerMessage::Heartbeat { prefix, .. } = &mut heartbeat {
        prefix.index = Index(1_000_000);
    }
    cluster.start(RESTARTED).unwrap();
    deliver_from_leader(&mut cluster, heartbeat);
    assert_catches_up_first(&mut cluster);
}
