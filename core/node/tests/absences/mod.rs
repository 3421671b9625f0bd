//! Tests when a node asks for a search for a successor, and that it confirms nothing meanwhile.

use crate::fixture::*;
use iosdb_core::{
    Input, Nanos, NodeId, Options,
    message::{Body, ClientRequest, ClientResponse, ReadMode},
};
use iosdb_store::Operation;

const ABSENCE: Nanos = Nanos::millis(2500);

fn cluster_with_searches(members: u8, options: Options) -> Cluster {
    let mut cluster = started(members, options);
    for id in cluster.ids().iter() {
        cluster.step(id, Input::EnableSuccessorSearch);
    }
    assert_eq!(searching(&cluster).len(), usize::from(members));
    cluster.run_for(Nanos::secs(3));
    end_searches(&mut cluster);
    assert_eq!(leader(&mut cluster).id(), N0);
    cluster
}

fn searching(cluster: &Cluster) -> Vec<u8> {
    cluster.nodes().filter(|node| node.pending_search().is_some()).map(|node| node.id().0).collect()
}

fn end_searches(cluster: &mut Cluster) {
    for id in cluster.ids().iter() {
        if let Some(number) = cluster.node(id).and_then(|node| node.pending_search()) {
            cluster.step(id, Input::SuccessorSearchEnded { number });
        }
    }
    cluster.settle();
}

/// Drops all messages between these members and the others.
fn cut_off(cluster: &mut Cluster, group: &[u8]) {
    for other in cluster.ids().iter().filter(|id| !group.contains(&id.0)) {
        cluster.cuts.extend(group.iter().flat_map(|id| [(NodeId(*id), other), (other, NodeId(*id))]));
    }
}

/// The number of writes, keep-alives and reads that were confirmed since the last call.
fn take_confirmations(cluster: &mut Cluster) -> usize {
    let responses = std::mem::take(&mut cluster.observer.responses);
    responses.iter().filter(|(_, response)| !matches!(response, ClientResponse::Rejected { .. })).count()
}

#[test]
fn members_that_were_frozen_confirm_nothing_until_their_search_has_ended() {
    for id in [N0, NodeId(1)] {
        // With this timeout, the leader stays in office.
        let options = Options { participant_read: true, election_timeout: ABSENCE.times(2), ..options() };
        let cluster = &mut cluster_with_searches(3, options);
        let write = next_write(cluster, Operation::put(b"key", b"value"));
        let (session, _) = cluster.observer.session.unwrap();
        let read = |mode| Body::Read { mode, payload: payload(Operation::get(b"key")) };
        take_confirmations(cluster);

        // The write is in flight when all members freeze.
        let connection = iosdb_core::ConnectionId(1);
        cluster.step(id, Input::Client { connection, request: ClientRequest::new(1, write) });
        cluster.now = cluster.now + ABSENCE;
        cluster.settle();
        for (tag, body) in (2..).zip([Body::KeepAlive { session }, read(ReadMode::Leader), read(ReadMode::Participant)])
        {
            cluster.step(id, Input::Client { connection, request: ClientRequest::new(tag, body) });
        }
        cluster.run_for(Nanos::millis(100));
        assert_eq!(searching(cluster), [0, 1, 2]);
        assert_eq!(take_confirmations(cluster), 0);
        end_searches(cluster);
        cluster.run_for(Nanos::millis(100));
        assert_eq!(take_confirmations(cluster), 4);
    }
}

#[test]
fn the_end_of_a_search_from_before_a_pause_is_ignored() {
    let cluster = &mut cluster_with_searches(1, options());
    cluster.now = cluster.now + ABSENCE;
    cluster.step(N0, Input::Wake);
    let number = leader(cluster).pending_search().unwrap();
    cluster.now = cluster.now + ABSENCE;
    cluster.step(N0, Input::SuccessorSearchEnded { number });
    assert_eq!(searching(cluster), [0]);
}

#[test]
fn a_site_searches_when_it_gets_its_quorum_back() {
    let cluster = &mut cluster_with_searches(5, options());
    for group in [&[1, 2][..], &[3], &[4]] {
        cut_off(cluster, group);
    }
    cluster.run_for(ABSENCE);
    assert!(searching(cluster).is_empty());
    cluster.cuts.clear();
    cut_off(cluster, &[1, 2, 3]);
    cut_off(cluster, &[0]);
    cluster.run_for(Nanos::secs(3));
    assert_eq!(searching(cluster), [1, 2, 3]);
}

#[test]
fn a_failover_needs_no_search_even_with_long_timeouts() {
    let slow = Options { heartbeat: Nanos::millis(1500), election_timeout: Nanos::secs(8), ..options() };
    for options in [options(), slow] {
        let cluster = &mut cluster_with_searches(3, options);
        cluster.run_for(Nanos::secs(30));
        cut_off(cluster, &[0]);
        cluster.run_for(Nanos::secs(30));
        assert_ne!(leader(cluster).id(), N0);
        assert!(searching(cluster).is_empty());
    }
}
