//! Tests the requests of a Kubernetes API server, and the responses that it relies on.
//!
//! The API server creates, changes and deletes an object by a transaction that compares the object's last revision. It
//! reads all pages of a list at the same revision, and then starts a watch just after that revision. It also takes
//! turns with other API servers to compact the history.

use super::{World, bytes, failure, keys::keys};
use crate::{
    Code,
    messages::etcdserverpb::{
        CompactionRequest, CompactionResponse, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse,
        PutRequest, RangeRequest, RangeResponse, RequestOp, StatusRequest, StatusResponse, TxnRequest, TxnResponse,
        WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
        response_op::Response,
        watch_request::RequestUnion,
    },
};
use iosdb_core::Nanos;

/// The key range of all pods: its first key and its exclusive end.
const PODS: (&str, &str) = ("/registry/pods/", "/registry/pods0");

/// Executes `then` if the key's `target` field equals `expected`. Otherwise, reads the key.
fn txn_if(world: &mut World, key: &str, target: CompareTarget, expected: TargetUnion, then: Request) -> TxnResponse {
    let result = CompareResult::Equal as i32;
    let key = bytes(key);
    let compare =
        Compare { result, target: target as i32, key: key.clone(), target_union: Some(expected), ..Default::default() };
    let read = Request::RequestRange(RangeRequest { key, ..Default::default() });
    let [success, failure] = [then, read].map(|request| vec![RequestOp { request: Some(request) }]);
    world.call("/etcdserverpb.KV/Txn", &TxnRequest { compare: vec![compare], success, failure }).unwrap()
}

/// Writes an object if its `mod_revision` equals `revision`, where 0 means that the object does not exist. Returns the
/// revision of the write. If the comparison fails, returns the object's `mod_revision` as the error.
fn write(world: &mut World, key: &str, value: &str, revision: i64, lease: i64) -> Result<i64, i64> {
    let put = Request::RequestPut(PutRequest { key: bytes(key), value: bytes(value), lease, ..Default::default() });
    let response = txn_if(world, key, CompareTarget::Mod, TargetUnion::ModRevision(revision), put);
    write_result(&response)
}

fn write_result(response: &TxnResponse) -> Result<i64, i64> {
    match &response.responses[0].response {
        Some(Response::ResponseRange(range)) => Err(range.kvs.first().map_or(0, |entry| entry.mod_revision)),
        _ => Ok(response.header.unwrap().revision),
    }
}

fn delete(world: &mut World, key: &str, revision: i64) -> Result<i64, i64> {
    let delete = Request::RequestDeleteRange(DeleteRangeRequest { key: bytes(key), ..Default::default() });
    write_result(&txn_if(world, key, CompareTarget::Mod, TargetUnion::ModRevision(revision), delete))
}

fn page(world: &mut World, from: &str, revision: i64) -> Result<RangeResponse, super::CodeAndText> {
    let range = RangeRequest { key: bytes(from), range_end: bytes(PODS.1), limit: 2, revision, ..Default::default() };
    world.range(&range)
}

#[test]
fn update_requires_the_latest_mod_revision() {
    let mut world = World::new();
    let pod = "/registry/pods/a";
    assert_eq!(write(&mut world, pod, "1", 0, 0), Ok(2));
    assert_eq!(write(&mut world, pod, "again", 0, 0), Err(2));
    assert_eq!(write(&mut world, pod, "2", 2, 0), Ok(3));
    assert_eq!(delete(&mut world, pod, 2), Err(3));
    assert_eq!(delete(&mut world, pod, 3), Ok(4));
    assert_eq!(write(&mut world, pod, "3", 3, 0), Err(0), "the object does not exist");
}

#[test]
fn watch_continues_from_the_revision_of_a_list() {
    let mut world = World::new();
    for pod in ["a", "b", "c"] {
        write(&mut world, &format!("/registry/pods/{pod}"), "1", 0, 0).unwrap();
    }
    let first = page(&mut world, PODS.0, 0).unwrap();
    assert_eq!((keys(&first), first.more, first.count), (vec!["/registry/pods/a", "/registry/pods/b"], true, 3));
    let revision = first.header.unwrap().revision;
    assert_eq!(delete(&mut world, "/registry/pods/c", 4), Ok(5));
    let second = page(&mut world, "/registry/pods/b\0", revision).unwrap();
    assert_eq!((keys(&second), second.more, second.count), (vec!["/registry/pods/c"], false, 1));

    let mut watch = world.open("/etcdserverpb.Watch/Watch", &[("hasleader", "true")]);
    let mut send = |world: &mut World, union| {
        watch.send(&WatchRequest { request_union: Some(union) });
        std::iter::from_fn(|| watch.next::<WatchResponse>(world)).collect::<Vec<_>>()
    };
    let create = WatchCreateRequest {
        key: bytes(PODS.0),
        range_end: bytes(PODS.1),
        start_revision: revision + 1,
        progress_notify: true,
        prev_kv: true,
        ..Default::default()
    };
    let responses = send(&mut world, RequestUnion::CreateRequest(create));
    assert!(responses[0].created && responses.len() == 2);
    let event = &responses[1].events[0];
    let entry = event.kv.as_ref().unwrap();
    let previous = event.prev_kv.as_ref().unwrap();
    assert_eq!((entry.mod_revision, &previous.value[..], previous.mod_revision), (5, &b"1"[..], 4));
    // The API server requests progress to find out whether its cache is up to date.
    write(&mut world, "/registry/nodes/n", "1", 0, 0).unwrap();
    let progress = send(&mut world, RequestUnion::ProgressRequest(WatchProgressRequest {}));
    let last = progress.last().unwrap();
    assert_eq!((last.events.len(), last.watch_id, last.header.unwrap().revision), (0, -1, 6));
}

#[test]
fn api_servers_take_turns_to_compact() {
    let mut world = World::new();
    let try_to_win_compaction = |world: &mut World, version| {
        let put = PutRequest { key: bytes("compact_rev_key"), value: bytes("1"), ..Default::default() };
        let union = TargetUnion::Version(version);
        txn_if(world, "compact_rev_key", CompareTarget::Version, union, Request::RequestPut(put)).succeeded
    };
    assert!(try_to_win_compaction(&mut world, 0));
    assert!(!try_to_win_compaction(&mut world, 0), "another API server came first");
    write(&mut world, "/registry/pods/a", "1", 0, 0).unwrap();
    assert!(try_to_win_compaction(&mut world, 1));
    let request = CompactionRequest { revision: 3, physical: false };
    let compacted: CompactionResponse = world.call("/etcdserverpb.KV/Compact", &request).unwrap();
    assert_eq!(compacted.header.unwrap().revision, 4);
    assert_eq!(page(&mut world, PODS.0, 3).unwrap().count, 1);
    let text = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!(page(&mut world, PODS.0, 2).map(drop), failure(Code::OutOfRange, text));
}

#[test]
fn event_objects_expire_with_their_lease() {
    let mut world = World::new();
    let grant = LeaseGrantRequest { ttl: 3600, id: 0 };
    let lease: LeaseGrantResponse = world.call("/etcdserverpb.Lease/LeaseGrant", &grant).unwrap();
    write(&mut world, "/registry/events/e", "1", 0, lease.id).unwrap();
    world.advance_time(Nanos::secs(3601));
    write(&mut world, "/registry/events/f", "1", 0, 0).unwrap();
    let events =
        RangeRequest { key: bytes("/registry/events/"), range_end: bytes("/registry/events0"), ..Default::default() };
    assert_eq!(keys(&world.range(&events).unwrap()), ["/registry/events/f"]);
}

/// The API server sends progress requests only if the version of etcd is recent enough.
#[test]
fn reported_version_enables_progress_requests() {
    let mut world = World::new();
    let status: StatusResponse = world.call("/etcdserverpb.Maintenance/Status", &StatusRequest {}).unwrap();
    let version: Vec<u32> = status.version.split('.').map(|part| part.parse().unwrap()).collect();
    assert!(version >= vec![3, 5, 13], "{version:?}");
}
