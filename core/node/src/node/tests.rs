//! Tests that inspect the internals of a running node, and helpers that the tests of the replica use for the same
//! purpose.

use super::{execution::LONG_ITERATION_STEPS, open::check_recovered, *};
use crate::{
    ids::View,
    journal::Recovered,
    message::{Admin, ClientRequest, ClientResponse, ReadMode, Rejection},
    ram::cluster::RamCluster,
    service::tape::RecordingService,
    time::Nanos,
};
use bytes::Bytes;

/// Three idle members. The first one leads.
pub(crate) fn cluster() -> RamCluster<RecordingService> {
    let mut cluster = RamCluster::new(3, RecordingService::default());
    cluster.run_for(Nanos::secs(1));
    cluster
}

impl RamCluster<RecordingService> {
    /// Takes a node out, so that its outputs have no effect.
    pub(crate) fn take(mut self, id: u8) -> Node<RecordingService> {
        self.member(NodeId(id)).node.take().unwrap()
    }
}

impl Node<RecordingService> {
    pub(crate) fn with_test_context<R>(&mut self, act: impl FnOnce(&mut Replica, &mut StepContext) -> R) -> R {
        let mut out = Vec::new();
        act(
            &mut self.replica,
            &mut StepContext { now: self.now, rng: &mut self.rng, journal: &mut self.journal, out: &mut out },
        )
    }

    /// Returns the immediate responses to a request of connection 1.
    pub(crate) fn send_request(&mut self, tag: u64, body: impl Into<Body>) -> Vec<ClientResponse> {
        let request = ClientRequest::new(tag, body.into());
        let mut out = Vec::new();
        self.step(self.now, Input::Client { connection: ConnectionId(1), request }, &mut out);
        let response = |output| if let Output::Reply { response, .. } = output { Some(response) } else { None };
        out.into_iter().filter_map(response).collect()
    }

    pub(crate) fn request_read(&mut self, tag: u64) -> Vec<ClientResponse> {
        self.send_request(tag, Body::Read { mode: ReadMode::Leader, payload: Bytes::new() })
    }
}

#[test]
fn old_batches_leave_the_memory_unless_a_peer_is_down() {
    let leader = NodeId(0);
    let follower = NodeId(2);
    let mut cluster = cluster();
    let write = |cluster: &mut RamCluster<RecordingService>| {
        (0..4).for_each(|_| _ = cluster.write(leader, Bytes::from_static(&[0; 1 << 19])))
    };
    let mebibytes = |cluster: &RamCluster<RecordingService>, id| {
        cluster.node(id).unwrap().replica.member.log().memory_bytes() >> 20
    };
    write(&mut cluster);
    cluster.run_for(Nanos::secs(55));
    assert_eq!([leader, follower].map(|id| mebibytes(&cluster, id)), [2, 2]);
    cluster.run_for(Nanos::secs(70));
    assert_eq!([leader, follower].map(|id| mebibytes(&cluster, id)), [0, 0]);

    cluster.stop(follower);
    write(&mut cluster);
    cluster.run_for(Nanos::secs(125));
    assert_eq!(mebibytes(&cluster, leader), 2);
}

#[test]
fn the_fourth_forwarded_request_refers_the_client_to_the_leader() {
    let mut node = cluster().take(1);
    node.send_request(1, Body::Members);
    let is_referral =
        |response: &ClientResponse| matches!(response, ClientResponse::Welcome { leader: Some(NodeId(0)), .. });
    let referrals = [2, 3, 4, 5, 6].map(|tag| node.request_read(tag).iter().any(is_referral));
    assert_eq!(referrals, [false, false, false, true, false]);
}

#[test]
fn a_long_iteration_pauses_execution_despite_a_backlog() {
    let mut cluster = cluster();
    cluster.register(NodeId(0));
    let mut node = cluster.take(0);
    node.applied = node.applied.minus(1);
    node.config.options.limits.log_memory_bytes = 1;
    let long = LONG_ITERATION_STEPS * node.config.options.limits.work_per_step as Work;
    for (work, pauses) in [(long - 1, false), (long, true)] {
        node.batch_work = work;
        assert_eq!(node.pauses_execution(), pauses);
    }
}

#[test]
fn clients_read_at_most_four_blocks_at_once() {
    let mut cluster = cluster();
    cluster.options.snapshot_interval = 1;
    cluster.stop(NodeId(1));
    cluster.start(NodeId(1)).unwrap();
    (0..3).for_each(|_| _ = cluster.register(NodeId(0)));
    cluster.run_for(Nanos::secs(1));
    let mut node = cluster.take(1);
    let meta = node.durable_snapshot().unwrap().meta;
    let responses = [1, 2, 3, 4, 5].map(|tag| node.send_request(tag, Admin::SnapshotBlock { meta, number: 0 }));
    assert!(responses[..4].iter().all(Vec::is_empty), "{responses:?}");
    assert!(matches!(responses[4][..], [ClientResponse::Rejected { rejection: Rejection::Overloaded { .. }, .. }]));
}

#[test]
fn a_disk_with_two_committed_batches_at_an_index_or_an_impossible_promise_is_rejected() {
    let mut cluster = cluster();
    let genesis = cluster.configuration.genesis_hash();
    let options = cluster.options.journal.clone();
    let (_, mut recovered) = Journal::open(NodeId(1), genesis, options, &mut cluster.member(NodeId(1)).disk).unwrap();
    assert_eq!(check_recovered(&recovered), Ok(()));
    let diverged = Recovered { divergence: Some(Index(1)), ..recovered.clone() };
    assert_eq!(check_recovered(&diverged), Err(OpenError::Diverged(Index(1))));
    recovered.identity.promised.round = 2 * View::ROUND_MAX + 1;
    assert_eq!(check_recovered(&recovered), Err(OpenError::Promise(recovered.identity.promised)));
}
