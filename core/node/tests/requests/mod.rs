//! Tests requests to a cluster without faults. No request is repeated here, so no retry hides a slow or missing
//! response.

use crate::fixture::*;
use iosdb_core::{
    ConnectionId, Delegate, Input, Nanos, NodeId, Options, Participant, Sequence,
    message::{Body, ClientRequest, ClientResponse, PeerMessage, ReadMode, Rejection, ReportedRole},
};
use iosdb_store::Operation;

const N1: NodeId = NodeId(1);

/// A request on a connection of its own. A write has no read mode.
type SentRequest = (ConnectionId, Option<ReadMode>);

/// Clusters that `N0` leads, in each mode of replication. Those that forward have a learner, with the highest id.
fn clusters() -> impl Iterator<Item = Cluster> {
    let cases = [
        (2, Participant::Redirect, Delegate::None, true),
        (3, Participant::Forward, Delegate::None, false),
        (3, Participant::Forward, Delegate::Forwarder, true),
        (4, Participant::Redirect, Delegate::Forwarder, false),
        (5, Participant::Forward, Delegate::Rotate(2), false),
    ];
    cases.into_iter().map(|case @ (size, participant, delegate, explicit_commit)| {
        println!("{case:?}");
        let startup_options = Some(Box::default());
        let options =
            Options { participant, delegate, explicit_commit, participant_read: true, startup_options, ..options() };
        let mut cluster = started(size, options);
        write(&mut cluster, Operation::put(b"key", b"value"));
        assert!(cluster.nodes().all(|node| node.report().member_startup_options.len() == usize::from(size)));
        if participant == Participant::Forward {
            join(&mut cluster, NodeId(size));
            run_timeouts(&mut cluster, 1);
        }
        cluster
    })
}

/// Sends each kind of request from a remote and from a local client. No message between members is delivered.
fn send_requests(cluster: &mut Cluster, member: NodeId, round: u64) -> Vec<SentRequest> {
    let (session, _) = cluster.observer.session.unwrap();
    let modes = [None, Some(ReadMode::Leader), Some(ReadMode::Participant)];
    let kinds = [0, ConnectionId::FIRST_LOCAL].into_iter().flat_map(|first| modes.map(|mode| (first, mode)));
    let send = |(number, (first, mode))| {
        let body = match mode {
            Some(mode) => Body::Read { mode, payload: payload(Operation::get(b"key")) },
            None => {
                let sequence = Sequence(number);
                let payload = payload(Operation::put(b"key", b"value"));
                Body::Write { session, sequence, acked: Sequence(0), timeout: Nanos::FOREVER, payload }
            }
        };
        let connection = ConnectionId(first + number);
        cluster.step(member, Input::Client { connection, request: ClientRequest::new(number, body) });
        (connection, mode)
    };
    (2 + 6 * round..).zip(kinds).map(send).collect()
}

fn only_response(cluster: &Cluster, connection: ConnectionId) -> &ClientResponse {
    let responses: Vec<_> = cluster.observer.responses.iter().filter(|(to, _)| *to == connection).collect();
    assert_eq!(responses.len(), 1, "responses to {connection:?}");
    &responses[0].1
}

#[test]
fn a_member_rejects_commands_before_the_bootstrap() {
    let mut cluster: Cluster = formatted(2, options());
    cluster.start(N0).unwrap();
    assert_eq!(cluster.node(N0).unwrap().status().role, ReportedRole::Bootstrapping);
    let response = cluster.request(N0, ClientRequest::new(1, Body::Register));
    assert!(matches!(response, Some(ClientResponse::Rejected { rejection: Rejection::NotReady, .. })), "{response:?}");
}

/// A request waits only for its batch, and for the heartbeat that tells a follower the commit index.
#[test]
fn each_request_gets_one_response_within_a_heartbeat_even_if_another_client_leaves() {
    for mut cluster in clusters() {
        for (round, member) in (0..).zip([N0, N1, NodeId(cluster.members.len() as u8 - 1)].repeat(2)) {
            let before = leader(&mut cluster).status().revision;
            let mut requests = send_requests(&mut cluster, member, round);
            cluster.step(member, Input::ClientClosed { connection: requests.remove(round as usize).0 });
            cluster.run_for(cluster.options.heartbeat + POLL_INTERVAL);
            for (connection, mode) in requests {
                let is_quorum_read = mode == Some(ReadMode::Participant);
                let forwards = cluster.options.participant == Participant::Forward || connection.is_local();
                let can_serve = member == N0 || forwards || is_quorum_read;
                let response = only_response(&cluster, connection);
                let is_right = match response {
                    ClientResponse::Written { revision, .. } => can_serve && *revision > before,
                    ClientResponse::Read { revision, .. } => can_serve && *revision >= before,
                    ClientResponse::Rejected { rejection: Rejection::NotReady, .. } => {
                        is_quorum_read && !cluster.configuration.members().contains(&member)
                    }
                    ClientResponse::Rejected { rejection: Rejection::NotLeader { leader: Some(N0) }, .. } => !can_serve,
                    _ => false,
                };
                assert!(is_right, "{member} answers {mode:?} with {response}");
            }
        }
        audit(&mut cluster);
    }
}

#[test]
fn an_idle_cluster_sends_only_heartbeats_and_log_time() {
    use PeerMessage::*;
    for mut cluster in clusters() {
        cluster.ids().difference(cluster.configuration.quorums().members()).iter().for_each(|id| cluster.stop(id));
        run_timeouts(&mut cluster, 1);
        cluster.observer.messages.clear();
        run_timeouts(&mut cluster, 2);
        let sent = &cluster.observer.messages;
        let has_accepted = sent.iter().any(|message| matches!(message, Accepted { .. }));
        let unexpected_message = sent.iter().find(|message| match message {
            Heartbeat { .. } | HeartbeatAck { .. } | Delegate { .. } => false,
            Accept { .. } | Accepted { .. } | Chosen { .. } => false,
            // After each acceptance, a member reports its progress once, so that its peers have evidence of it.
            Progress(_) => !has_accepted,
            _ => true,
        });
        assert_eq!(unexpected_message, None);
    }
}

#[test]
fn a_follower_that_shuts_down_rejects_each_pending_request() {
    for mut cluster in clusters() {
        let requests = send_requests(&mut cluster, N1, 0);
        cluster.step(N1, Input::Shutdown);
        for (connection, _) in requests {
            assert!(matches!(only_response(&cluster, connection), ClientResponse::Rejected { .. }));
        }
    }
}
