//! A request to transfer the leadership must not fail only because it arrives at an awkward moment.

use crate::fixture::{self, N0};
use iosdb_core::{
    ConnectionId, Input,
    message::{Admin, ClientRequest, ClientResponse, Rejection, ReportedRole},
};
use iosdb_store::Operation;

#[test]
fn a_leader_that_is_still_recovering_tells_the_client_to_retry_a_transfer() {
    let mut cluster = fixture::formatted(3, fixture::options());
    cluster.start_all();
    assert!(cluster.elect(N0));

    // The followers accept a write, but do not learn that it is committed. So the next leader has to recover it.
    let request = ClientRequest::new(1, fixture::next_write(&mut cluster, Operation::put(b"key", b"value")));
    cluster.step(N0, Input::Client { connection: ConnectionId(1), request });
    for envelope in std::mem::take(&mut cluster.network) {
        cluster.deliver(envelope);
    }
    cluster.stop(N0);
    let new_leader = (0..10_000).find_map(|_| {
        fixture::advance(&mut cluster);
        cluster.nodes().find(|node| node.status().role == ReportedRole::Recovering).map(|node| node.id())
    });
    let new_leader = new_leader.expect("a member is elected");

    let transfer = || ClientRequest::new(2, Admin::Transfer { to: None });
    let response = cluster.request(new_leader, transfer());
    assert!(matches!(response, Some(ClientResponse::Rejected { rejection: Rejection::NotReady, .. })), "{response:?}");
    fixture::run_timeouts(&mut cluster, 1);
    assert_eq!(cluster.request(new_leader, transfer()), Some(ClientResponse::Done { tag: 2 }));
}
