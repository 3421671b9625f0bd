//! Tests of the calls that reach a member which cannot serve them.

use super::{CodeAndText, TestCall, World, bytes};
use crate::{
    Code,
    messages::{
        etcdserverpb::{
            LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, MemberListResponse,
            PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, SnapshotRequest, SnapshotResponse,
            StatusRequest, StatusResponse, TxnRequest, WatchCreateRequest, WatchRequest, WatchResponse,
            request_op::Request, watch_request::RequestUnion,
        },
        v3lockpb::{LockRequest, LockResponse},
    },
};
use iosdb_core::{
    Nanos, Unavailability, Unavailable,
    message::{ClientResponse, Rejection, ReportedRole},
};
use prost::Message;

type Headers = &'static [(&'static str, &'static str)];

const GO_CLIENT: Headers = &[("client-api-version", "3.5"), ("grpc-timeout", "3500m")];
const OTHER_CLIENT: Headers = &[];
const ALL_REASONS: [Unavailable; 4] =
    [Unavailable::Starting, Unavailable::NoLeader, Unavailable::CatchingUp, Unavailable::Lagging];

/// The only error after which etcd's Go client repeats a write.
fn retry_elsewhere_error() -> Option<CodeAndText> {
    Some((Code::Unavailable, "there is no connection available".to_owned()))
}

impl World {
    fn become_unavailable(&mut self, reason: Unavailable) {
        let has_backlog = matches!(reason, Unavailable::CatchingUp | Unavailable::Lagging);
        self.unavailability = Some(Unavailability { reason, since: self.now, has_backlog });
        if matches!(reason, Unavailable::Starting | Unavailable::NoLeader) {
            self.leader = None;
        }
    }

    fn start(&mut self, path: &str, headers: Headers, request: &impl Message) -> TestCall {
        let mut call = self.open(path, headers);
        call.send(request);
        self.run();
        call
    }

    fn start_put(&mut self, headers: Headers) -> TestCall {
        self.start("/etcdserverpb.KV/Put", headers, &PutRequest { key: bytes("k"), ..Default::default() })
    }

    fn start_watch(&mut self, start_revision: i64) -> TestCall {
        let create = WatchCreateRequest { key: bytes("k"), start_revision, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        self.start("/etcdserverpb.Watch/Watch", GO_CLIENT, &request)
    }

    fn start_snapshot(&mut self, headers: Headers) -> TestCall {
        self.start("/etcdserverpb.Maintenance/Snapshot", headers, &SnapshotRequest {})
    }

    /// Advances the time in small steps, so that every timer fires on time.
    fn wait_millis(&mut self, millis: u64) {
        for _ in 0..millis / 10 {
            self.advance_time(Nanos::millis(10));
        }
    }

    /// The error of a call that has no further response. `None` if the call still waits.
    fn error_of(&mut self, call: &mut TestCall) -> Option<CodeAndText> {
        assert_eq!(call.next::<()>(self), None);
        call.failure()
    }

    fn grant_lease(&mut self, ttl: i64) -> i64 {
        let request = LeaseGrantRequest { ttl, id: 0 };
        self.call::<LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", &request).unwrap().id
    }
}

#[test]
fn go_client_is_sent_elsewhere_and_its_write_is_never_executed() {
    for reason in ALL_REASONS {
        let mut world = World::new();
        world.become_unavailable(reason);
        world.wait_millis(1000);
        let mut put = world.start_put(GO_CLIENT);
        let range = RangeRequest { key: bytes("k"), ..Default::default() };
        let mut get = world.start("/etcdserverpb.KV/Range", GO_CLIENT, &range);
        world.wait_millis(60);
        assert_eq!(world.error_of(&mut put), None, "an instant rejection would use up the client's attempts");
        world.wait_millis(20);
        assert_eq!(world.error_of(&mut put), retry_elsewhere_error(), "{reason:?}");
        assert_eq!(world.error_of(&mut get), retry_elsewhere_error(), "{reason:?}");

        world.unavailability = None;
        world.wait_millis(2000);
        assert_eq!(world.range(&range).unwrap().count, 0);
    }
}

#[test]
fn attempts_of_a_go_client_with_a_long_timeout_outlast_a_long_outage() {
    let without_deadline: Headers = &[("client-api-version", "3.5")];
    let with_long_deadline: Headers = &[("client-api-version", "3.5"), ("grpc-timeout", "60S")];
    for headers in [without_deadline, with_long_deadline] {
        let mut world = World::new();
        world.become_unavailable(Unavailable::NoLeader);
        world.wait_millis(1000);
        let mut put = world.start_put(headers);
        world.wait_millis(800);
        assert_eq!(world.error_of(&mut put), None, "100 attempts must last for more than a minute");
        world.wait_millis(200);
        assert_eq!(world.error_of(&mut put), retry_elsewhere_error());
    }
}

#[test]
fn other_clients_wait_out_an_election_and_then_learn_the_cause() {
    let mut world = World::new();
    world.become_unavailable(Unavailable::NoLeader);
    let mut put = world.start_put(OTHER_CLIENT);
    world.wait_millis(2000);
    world.unavailability = None;
    world.wait_millis(600);
    assert!(put.next::<PutResponse>(&mut world).is_some());

    for (reason, cause) in [(Unavailable::NoLeader, "etcdserver: no leader"), (Unavailable::Lagging, "catching up")] {
        world.become_unavailable(reason);
        let mut put = world.start_put(OTHER_CLIENT);
        world.wait_millis(3010);
        let (code, text) = world.error_of(&mut put).unwrap();
        assert!(code == Code::Unavailable && text.contains(cause), "{text}");
    }
}

#[test]
fn write_that_may_have_been_executed_is_never_rejected() {
    for (rejection, is_rejected) in
        [(Rejection::NotLeader { leader: None }, true), (Rejection::Deposed { leader: None }, false)]
    {
        let mut world = World::new();
        world.put("first", "opens the session");
        world.stalled_requests = Some(Vec::new());
        let mut put = world.start_put(GO_CLIENT);
        world.become_unavailable(Unavailable::NoLeader);
        world.wait_millis(1000);
        assert_eq!(world.error_of(&mut put), None, "the attempt is still open");

        let (connection, request) = world.stalled_requests.take().unwrap().remove(0);
        let response = ClientResponse::Rejected { request: request.key(), rejection };
        world.gateway.on_node_response(world.now, connection, response);
        world.wait_millis(7000);
        let timed_out = Some((Code::Unavailable, "etcdserver: request timed out".to_owned()));
        assert_eq!(world.error_of(&mut put), if is_rejected { retry_elsewhere_error() } else { timed_out });
    }
}

#[test]
fn call_that_has_written_keeps_waiting() {
    let mut world = World::new();
    let mut locks = Vec::new();
    for _ in 0..2 {
        let lease = world.grant_lease(600);
        locks.push(world.start("/v3lockpb.Lock/Lock", GO_CLIENT, &LockRequest { name: bytes("job"), lease }));
    }
    let held = locks[0].next::<LockResponse>(&mut world).unwrap();
    // The holder leaves through another member, so the waiter has to read the queue again.
    let deletion = iosdb_store::encode_list(&[iosdb_store::Operation::delete(&held.key)]);
    world.execute(iosdb_core::service::Access::Write, &deletion).unwrap();
    world.become_unavailable(Unavailable::Lagging);
    world.wait_millis(2000);
    assert_eq!(world.error_of(&mut locks[1]), None);

    world.unavailability = None;
    world.wait_millis(1000);
    assert!(locks[1].next::<LockResponse>(&mut world).is_some());
}

#[test]
fn unavailable_member_still_serves_its_status_and_serializable_reads() {
    for reason in ALL_REASONS {
        let mut world = World::new();
        world.put("k", "v");
        world.become_unavailable(reason);
        world.wait_millis(4000);
        let mut status = world.start("/etcdserverpb.Maintenance/Status", GO_CLIENT, &StatusRequest {});
        assert!(status.next::<StatusResponse>(&mut world).is_some());
        let range = RangeRequest { key: bytes("k"), serializable: true, ..Default::default() };
        let mut get = world.start("/etcdserverpb.KV/Range", GO_CLIENT, &range);
        assert_eq!(get.next::<RangeResponse>(&mut world).unwrap().count, 1);
    }
}

/// Starts each call that shows the member's own state without asking the leader. The first is `Status`.
fn start_local_calls(world: &mut World, headers: Headers) -> Vec<TestCall> {
    let range = RangeRequest { key: bytes("k"), serializable: true, ..Default::default() };
    let read = RequestOp { request: Some(Request::RequestRange(range.clone())) };
    vec![
        world.start("/etcdserverpb.Maintenance/Status", headers, &()),
        world.start("/etcdserverpb.Maintenance/HashKV", headers, &()),
        world.start("/etcdserverpb.Maintenance/Hash", headers, &()),
        world.start("/etcdserverpb.Lease/LeaseLeases", headers, &()),
        world.start("/etcdserverpb.KV/Range", headers, &range),
        world.start("/etcdserverpb.KV/RangeStream", headers, &range),
        world.start("/etcdserverpb.KV/Txn", headers, &TxnRequest { success: vec![read], ..Default::default() }),
    ]
}

#[test]
fn member_that_has_just_started_shows_no_revision_before_it_has_that_of_the_cluster() {
    let mut leader = World::new();
    leader.put("k", "v");
    for reason in [Unavailable::Starting, Unavailable::CatchingUp] {
        let mut world = World::starting();
        world.leader_store = Some(leader.store.clone());
        world.become_unavailable(reason);
        let calls = start_local_calls(&mut world, GO_CLIENT);
        world.wait_millis(600);
        for mut call in calls {
            assert_eq!(world.error_of(&mut call), retry_elsewhere_error(), "{reason:?}");
        }
        let members: MemberListResponse = world.call("/etcdserverpb.Cluster/MemberList", &()).unwrap();
        assert_eq!(members.header.unwrap().revision, 0);

        let mut status = start_local_calls(&mut world, OTHER_CLIENT).remove(0);
        world.unavailability = None;
        world.wait_millis(50);
        assert_eq!(status.next::<StatusResponse>(&mut world).unwrap().header.unwrap().revision, 2);
    }
}

#[test]
fn member_that_has_dropped_its_state_shows_no_lower_revision() {
    let mut world = World::new();
    world.put("k", "v");
    let store = std::mem::take(&mut world.store);
    world.become_unavailable(Unavailable::CatchingUp);
    let mut status = start_local_calls(&mut world, OTHER_CLIENT).remove(0);
    world.wait_millis(1000);
    assert_eq!(world.error_of(&mut status), None);
    world.store = store;
    world.wait_millis(50);
    assert_eq!(status.next::<StatusResponse>(&mut world).unwrap().header.unwrap().revision, 2);
}

#[test]
fn restarted_survivor_serves_its_data_but_not_its_status() {
    let mut world = World::starting();
    world.become_unavailable(Unavailable::Starting);
    let mut calls = start_local_calls(&mut world, OTHER_CLIENT);
    world.wait_millis(3050);
    let no_leader = Some((Code::Unavailable, "etcdserver: no leader".to_owned()));
    assert_eq!(world.error_of(&mut calls.remove(0)), no_leader);
    for mut call in calls {
        assert!(call.next::<()>(&mut world).is_some(), "{:?}", call.failure());
    }
}

#[test]
fn new_watch_is_rejected_if_the_member_has_not_caught_up() {
    for (reason, start_revision, is_served) in [
        (Unavailable::Starting, 1, false),
        (Unavailable::CatchingUp, 1, false),
        (Unavailable::Lagging, 1, false),
        (Unavailable::NoLeader, 0, true),
    ] {
        let mut world = World::new();
        world.become_unavailable(reason);
        let mut watch = world.start_watch(start_revision);
        world.wait_millis(600);
        assert_eq!(watch.next::<WatchResponse>(&mut world).is_some(), is_served, "{reason:?}");
        assert_eq!(watch.failure(), if is_served { None } else { retry_elsewhere_error() }, "{reason:?}");
    }
}

/// Behind a congested link, heartbeats arrive in bursts, so a lagging member loses its leader again and again.
#[test]
fn new_watch_is_rejected_if_a_lagging_member_loses_its_leader() {
    let mut world = World::new();
    world.become_unavailable(Unavailable::NoLeader);
    world.unavailability.as_mut().unwrap().has_backlog = true;
    let mut watch = world.start_watch(1);
    world.wait_millis(600);
    assert_eq!(world.error_of(&mut watch), retry_elsewhere_error());
}

#[test]
fn client_that_requires_a_leader_is_told_only_by_a_member_that_has_lost_one() {
    let no_leader = Some((Code::Unavailable, "etcdserver: no leader".to_owned()));
    for (reason, expected) in [(Unavailable::NoLeader, no_leader), (Unavailable::Starting, retry_elsewhere_error())] {
        let mut world = World::new();
        world.become_unavailable(reason);
        world.wait_millis(4000);
        let headers = &[("client-api-version", "3.5"), ("hasleader", "true")];
        let mut watch = world.start("/etcdserverpb.Watch/Watch", headers, &WatchRequest::default());
        world.wait_millis(80);
        assert_eq!(world.error_of(&mut watch), expected);
    }
}

#[test]
fn keep_alive_stream_ends_while_its_lease_can_still_be_renewed_elsewhere() {
    let mut world = World::new();
    let keep_alive = LeaseKeepAliveRequest { id: world.grant_lease(6) };
    let mut stream = world.start("/etcdserverpb.Lease/LeaseKeepAlive", GO_CLIENT, &keep_alive);
    assert!(stream.next::<LeaseKeepAliveResponse>(&mut world).is_some());

    world.become_unavailable(Unavailable::Lagging);
    world.wait_millis(1000);
    stream.send(&keep_alive);
    assert!(stream.next::<LeaseKeepAliveResponse>(&mut world).is_some(), "a lagging member forwards renewals");

    world.stalled_requests = Some(Vec::new());
    stream.send(&keep_alive);
    world.run();
    world.wait_millis(1900);
    assert_eq!(world.error_of(&mut stream), None);
    world.wait_millis(200);
    assert_eq!(world.error_of(&mut stream).map(|(code, _)| code), Some(Code::Unavailable));
}

#[test]
fn keep_alive_stream_is_rejected_after_earlier_responses() {
    let mut world = World::new();
    let keep_alive = LeaseKeepAliveRequest { id: world.grant_lease(60) };
    let mut stream = world.start("/etcdserverpb.Lease/LeaseKeepAlive", GO_CLIENT, &keep_alive);
    assert!(stream.next::<LeaseKeepAliveResponse>(&mut world).is_some());
    world.become_unavailable(Unavailable::NoLeader);
    stream.send(&keep_alive);
    world.wait_millis(600);
    assert_eq!(world.error_of(&mut stream), retry_elsewhere_error());
}

#[test]
fn stopping_member_sends_waiting_writes_elsewhere() {
    let mut world = World::new();
    world.become_unavailable(Unavailable::NoLeader);
    let mut put = world.start_put(GO_CLIENT);
    world.gateway.stop(world.now);
    assert_eq!(world.error_of(&mut put), retry_elsewhere_error());
}

#[test]
fn learner_uses_the_error_code_of_the_clients_version() {
    let not_for_learner = |code| Some((code, "etcdserver: rpc not supported for learner".to_owned()));
    let mut world = World::new();
    world.role = ReportedRole::Learner;
    for (headers, code) in [
        (&[("client-api-version", "3.5")], Code::Unavailable),
        (&[("client-api-version", "3.6")], Code::FailedPrecondition),
        (&[("client-api-version", "3.7")], Code::FailedPrecondition),
        (&[("user-agent", "Patroni")], Code::Unavailable),
    ] {
        let mut put = world.start_put(headers);
        assert_eq!(world.error_of(&mut put), not_for_learner(code));
        let mut removal = world.start("/etcdserverpb.Cluster/MemberRemove", headers, &());
        assert_eq!(world.error_of(&mut removal), not_for_learner(code));
    }

    world.become_unavailable(Unavailable::CatchingUp);
    let mut put = world.start_put(&[("client-api-version", "3.4")]);
    world.wait_millis(80);
    assert_eq!(world.error_of(&mut put), retry_elsewhere_error());
}

#[test]
fn snapshot_at_a_member_that_stays_behind_fails_with_an_error_that_the_go_client_does_not_retry() {
    for reason in [Unavailable::CatchingUp, Unavailable::Lagging] {
        for (headers, expected_code) in [(GO_CLIENT, Code::FailedPrecondition), (OTHER_CLIENT, Code::Unavailable)] {
            let mut world = World::new();
            world.put("k", "v");
            world.become_unavailable(reason);
            let mut snapshot = world.start_snapshot(headers);
            world.wait_millis(3010);
            let (code, text) = world.error_of(&mut snapshot).unwrap();
            assert!(code == expected_code && text.contains("snapshot would lack recent writes"), "{text}");
        }
    }
}

#[test]
fn snapshot_fails_although_the_lagging_member_has_forwarded_its_write() {
    let mut world = World::new();
    world.put("k", "v");
    world.stalled_requests = Some(Vec::new());
    let mut snapshot = world.start_snapshot(GO_CLIENT);
    world.become_unavailable(Unavailable::Lagging);
    world.wait_millis(3010);
    assert_eq!(world.error_of(&mut snapshot).map(|(code, _)| code), Some(Code::FailedPrecondition));
}

#[test]
fn snapshot_succeeds_if_the_member_soon_catches_up_or_loses_its_leader() {
    for loses_leader in [false, true] {
        let mut world = World::new();
        world.put("k", "v");
        world.become_unavailable(Unavailable::CatchingUp);
        let mut snapshot = world.start_snapshot(GO_CLIENT);
        world.wait_millis(2000);
        if loses_leader {
            world.become_unavailable(Unavailable::NoLeader);
        } else {
            world.unavailability = None;
        }
        world.wait_millis(1500);
        assert!(snapshot.next::<SnapshotResponse>(&mut world).is_some(), "{:?}", snapshot.failure());
    }
}

#[test]
fn a_learner_serves_snapshots_unless_it_stays_behind() {
    let mut world = World::new();
    world.put("k", "v");
    world.role = ReportedRole::Learner;
    let mut snapshot = world.start_snapshot(GO_CLIENT);
    world.wait_millis(100);
    assert!(snapshot.next::<SnapshotResponse>(&mut world).is_some(), "{:?}", snapshot.failure());

    world.become_unavailable(Unavailable::CatchingUp);
    let mut snapshot = world.start_snapshot(GO_CLIENT);
    world.wait_millis(3010);
    assert_eq!(world.error_of(&mut snapshot).map(|(code, _)| code), Some(Code::FailedPrecondition));
}

#[test]
fn snapshot_at_a_member_with_a_blocked_disk_fails_with_an_error_that_the_go_client_does_not_retry() {
    let mut world = World::new();
    world.snapshot_written = Some(0);
    let mut snapshot = world.start_snapshot(GO_CLIENT);
    world.wait_millis(30_100);
    let (code, text) = world.error_of(&mut snapshot).unwrap();
    assert!(code == Code::FailedPrecondition && text.contains("check its disk"), "{text}");
}
