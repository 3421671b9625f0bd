//! Tests of reads, writes and deletions.

use super::{World, bytes, failure};
use crate::{
    Code,
    messages::etcdserverpb::{
        CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
        RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
        range_request::{SortOrder, SortTarget},
        request_op::Request,
        response_op::Response,
    },
};
use iosdb_core::{
    Nanos,
    message::{ClientResponse, Rejection},
    service::Access,
};
use iosdb_store::{List, Operation, encode_list};

fn all_keys() -> RangeRequest {
    RangeRequest { key: bytes("\0"), range_end: bytes("\0"), ..Default::default() }
}

/// Writes more keys than the store visits in one read. The writes bypass the gateway, which is much faster.
fn put_many_keys(world: &mut World) {
    for number in 0..10_100 {
        let key = format!("n{number:05}");
        world.execute(Access::Write, &encode_list(&[Operation::put(key.as_bytes(), b"")])).unwrap();
    }
}

pub(super) fn keys(response: &RangeResponse) -> Vec<&str> {
    response.kvs.iter().map(|pair| str::from_utf8(&pair.key).unwrap()).collect()
}

#[test]
fn every_reply_has_the_current_revision_and_a_term() {
    let mut world = World::new();
    let header = world.range(&all_keys()).unwrap().header.unwrap();
    assert_eq!((header.cluster_id, header.member_id, header.revision, header.raft_term), (5, 1, 1, 2 * 64 + 1));
    assert_eq!((world.put("a", "1"), world.put("b", "1"), world.put("a", "2")), (2, 3, 4));
    // A read at an old revision still reports the current revision in its header.
    let old = world.range(&RangeRequest { revision: 2, ..all_keys() }).unwrap();
    assert_eq!((old.header.unwrap().revision, keys(&old), old.count), (4, vec!["a"], 1));
}

#[test]
fn range_end_selects_one_key_an_interval_or_all_following_keys() {
    let mut world = World::new();
    ["a", "aa", "b", "c"].iter().for_each(|key| _ = world.put(key, "v"));
    for (end, expected) in [("", vec!["a"]), ("b", vec!["a", "aa"]), ("\0", vec!["a", "aa", "b", "c"]), ("Z", vec![])] {
        let request = RangeRequest { key: bytes("a"), range_end: bytes(end), ..Default::default() };
        assert_eq!(keys(&world.range(&request).unwrap()), expected, "{end:?}");
    }
    assert_eq!(
        world.range(&RangeRequest::default()),
        failure(Code::InvalidArgument, "etcdserver: key is not provided")
    );
}

#[test]
fn count_ignores_limit_and_filters() {
    let mut world = World::new();
    ["a", "b", "c", "d"].iter().for_each(|key| _ = world.put(key, "v"));
    let mut read = |request: RangeRequest| {
        let response = world.range(&request).unwrap();
        (keys(&response).concat(), response.count, response.more)
    };
    assert_eq!(read(RangeRequest { limit: 3, ..all_keys() }), ("abc".to_owned(), 4, true));
    assert_eq!(read(RangeRequest { limit: 4, ..all_keys() }), ("abcd".to_owned(), 4, false));
    assert_eq!(read(RangeRequest { min_mod_revision: 4, ..all_keys() }), ("cd".to_owned(), 4, false));
    let filtered = RangeRequest { max_mod_revision: 3, limit: 1, ..all_keys() };
    assert_eq!(read(filtered), ("a".to_owned(), 4, true));
    let count_only = RangeRequest { count_only: true, limit: 1, min_mod_revision: 4, ..all_keys() };
    assert_eq!(read(count_only), (String::new(), 4, false));
    let single_key = RangeRequest { key: bytes("b"), limit: 1, ..Default::default() };
    assert_eq!(read(single_key), ("b".to_owned(), 1, false));
}

#[test]
fn keys_are_counted_separately_only_if_a_limit_or_filter_may_hide_some() {
    let mut world = World::new();
    for (request, operation_count) in [
        (all_keys(), 1),
        (RangeRequest { limit: 1, ..all_keys() }, 2),
        (RangeRequest { limit: 1, range_end: bytes(""), ..all_keys() }, 1),
        (RangeRequest { limit: 1, count_only: true, ..all_keys() }, 1),
        (RangeRequest { max_create_revision: 1, ..all_keys() }, 2),
    ] {
        world.range(&request).unwrap();
        let operations = List::<Operation<'_>>::new(world.last_store_request().1);
        assert_eq!(operations.items().count(), operation_count, "{request:?}");
    }
}

#[test]
fn sort_applies_before_limit() {
    let mut world = World::new();
    [("a", "3"), ("b", "1"), ("c", "2"), ("a", "4")].iter().for_each(|(key, value)| _ = world.put(key, value));
    let cases = [
        (SortTarget::Key, SortOrder::Descend, "cba"),
        (SortTarget::Version, SortOrder::Ascend, "bca"),
        (SortTarget::Version, SortOrder::Descend, "abc"),
        (SortTarget::Create, SortOrder::Descend, "cba"),
        (SortTarget::Mod, SortOrder::None, "bca"),
        (SortTarget::Value, SortOrder::Ascend, "bca"),
    ];
    for (target, order, expected) in cases {
        for (limit, length) in [(0, 3), (2, 2)] {
            let sort_target = target as i32;
            let sort_order = order as i32;
            let response = world.range(&RangeRequest { sort_target, sort_order, limit, keys_only: true, ..all_keys() });
            let response = response.unwrap();
            assert_eq!(keys(&response).concat(), expected[..length], "{target:?} {order:?}");
            assert!(response.kvs.iter().all(|pair| pair.value.is_empty()));
        }
    }
    let invalid = world.range(&RangeRequest { sort_target: 9, ..all_keys() });
    assert_eq!(invalid, failure(Code::InvalidArgument, "etcdserver: invalid sort option"));
}

#[test]
fn large_range_is_read_in_pages() {
    let mut world = World::new();
    // The range first gets more bytes than fit into one reply of the store, and later more keys than the store visits
    // in one read.
    (0..5).for_each(|number| _ = world.put(&format!("long{number}"), &"v".repeat(1 << 19)));
    let response = world.range(&all_keys()).unwrap();
    assert_eq!((response.kvs.len(), response.count, response.more), (5, 5, false));
    let response = world.range(&RangeRequest { limit: 4, ..all_keys() }).unwrap();
    assert_eq!((response.kvs.len(), response.count, response.more), (4, 5, true));
    put_many_keys(&mut world);
    let descending = RangeRequest { sort_order: SortOrder::Descend as i32, keys_only: true, ..all_keys() };
    let response = world.range(&descending).unwrap();
    assert_eq!((response.kvs.len(), response.count), (10_105, 10_105));
    assert_eq!((&response.kvs[0].key[..], &response.kvs[10_104].key[..]), (&b"n10099"[..], &b"long0"[..]));
}

#[test]
fn gateway_sorts_a_range_too_large_for_the_store() {
    let mut world = World::new();
    [("a", "3"), ("b", "1"), ("c", "2")].iter().for_each(|(key, value)| _ = world.put(key, &value.repeat(900_000)));
    let sorted = |limit| {
        let sort_target = SortTarget::Value as i32;
        let sort_order = SortOrder::Descend as i32;
        RangeRequest { sort_target, sort_order, limit, ..all_keys() }
    };
    let response = world.range(&sorted(3)).unwrap();
    assert_eq!((keys(&response), response.count, response.more), (vec!["a", "c", "b"], 3, false));
    // With limit 2, one range alone would fit into a reply. But this transaction has two, which together do not fit.
    let operation = RequestOp { request: Some(Request::RequestRange(sorted(2))) };
    let transaction = TxnRequest { success: vec![operation.clone(), operation], ..Default::default() };
    let response: TxnResponse = world.call("/etcdserverpb.KV/Txn", &transaction).unwrap();
    for operation in &response.responses {
        let Some(Response::ResponseRange(response)) = &operation.response else { panic!("{operation:?}") };
        assert_eq!((keys(response), response.count, response.more), (vec!["a", "c"], 3, true));
    }
}

#[test]
fn more_is_true_only_if_a_key_follows_at_that_revision() {
    let mut world = World::new();
    ["a", "b", "c"].iter().for_each(|key| _ = world.put(key, "v"));
    // The keys written next do not exist at revision 4. They are so many that the store stops its scan early.
    put_many_keys(&mut world);
    let mut read = |limit| {
        let response = world.range(&RangeRequest { limit, revision: 4, ..all_keys() }).unwrap();
        (response.kvs.len(), response.count, response.more)
    };
    assert_eq!((read(3), read(2)), ((3, 3, false), (2, 3, true)));
}

#[test]
fn writes_honour_prev_kv_ignore_value_and_ignore_lease() {
    let mut world = World::new();
    let put = |world: &mut World, request: PutRequest| {
        world.call::<PutResponse>("/etcdserverpb.KV/Put", &PutRequest { key: bytes("a"), ..request })
    };
    let missing = put(&mut world, PutRequest { ignore_value: true, ..Default::default() });
    assert_eq!(missing, failure(Code::InvalidArgument, "etcdserver: key not found"));
    world.put("a", "1");
    let response = put(&mut world, PutRequest { ignore_value: true, prev_kv: true, ..Default::default() }).unwrap();
    let previous = response.prev_kv.unwrap();
    assert_eq!((&previous.value[..], previous.version, response.header.unwrap().revision), (&b"1"[..], 1, 3));
    let pair = world.range(&all_keys()).unwrap().kvs.remove(0);
    assert_eq!((&pair.value[..], pair.version, pair.create_revision, pair.mod_revision), (&b"1"[..], 2, 2, 3));
    let conflicting = put(&mut world, PutRequest { ignore_value: true, value: bytes("2"), ..Default::default() });
    assert_eq!(conflicting, failure(Code::InvalidArgument, "etcdserver: value is provided"));
    let conflicting = put(&mut world, PutRequest { ignore_lease: true, lease: 1, ..Default::default() });
    assert_eq!(conflicting, failure(Code::InvalidArgument, "etcdserver: lease is provided"));
    let without_key = world.call::<PutResponse>("/etcdserverpb.KV/Put", &PutRequest::default());
    assert_eq!(without_key, failure(Code::InvalidArgument, "etcdserver: key is not provided"));
}

#[test]
fn delete_that_finds_no_key_does_not_advance_the_revision() {
    let mut world = World::new();
    ["a", "b"].iter().for_each(|key| _ = world.put(key, "v"));
    let request = DeleteRangeRequest { key: bytes("a"), range_end: bytes("\0"), prev_kv: true };
    let mut delete = || {
        let response: DeleteRangeResponse = world.call("/etcdserverpb.KV/DeleteRange", &request).unwrap();
        (response.deleted, response.prev_kvs.len(), response.header.unwrap().revision)
    };
    assert_eq!((delete(), delete()), ((2, 2, 4), (0, 0, 4)));
    let without_key = world.call::<()>("/etcdserverpb.KV/DeleteRange", &DeleteRangeRequest::default());
    assert_eq!(without_key, failure(Code::InvalidArgument, "etcdserver: key is not provided"));
}

#[test]
fn reads_below_the_compacted_revision_fail() {
    let mut world = World::new();
    (0..4).for_each(|_| _ = world.put("a", "v"));
    let compact = |world: &mut World, revision| {
        let request = CompactionRequest { revision, physical: true };
        world.call::<CompactionResponse>("/etcdserverpb.KV/Compact", &request).map(|response| response.header.is_some())
    };
    let future = failure(Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision");
    assert_eq!(compact(&mut world, 6), future);
    assert_eq!(compact(&mut world, 4), Ok(true));
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!(compact(&mut world, 4), failure(Code::OutOfRange, compacted));
    assert_eq!(world.range(&RangeRequest { revision: 4, ..all_keys() }).unwrap().kvs.len(), 1);
    assert_eq!(world.range(&RangeRequest { revision: 3, ..all_keys() }), failure(Code::OutOfRange, compacted));
    assert!(world.range(&RangeRequest { revision: 6, ..all_keys() }).is_err());
}

#[test]
fn values_and_requests_may_be_as_large_as_in_etcd() {
    let mut world = World::new();
    let put = |world: &mut World, length: usize| {
        let request = PutRequest { key: bytes("a"), value: vec![b'v'; length].into(), ..Default::default() };
        world.call::<PutResponse>("/etcdserverpb.KV/Put", &request).map(|_| ())
    };
    const VALUE_MAX: usize = 3 << 19;
    assert_eq!(put(&mut world, VALUE_MAX), Ok(()));
    let read = world.range(&RangeRequest { key: bytes("a"), ..Default::default() }).unwrap();
    assert_eq!(read.kvs[0].value.len(), VALUE_MAX);
    assert_eq!(put(&mut world, VALUE_MAX + 1), failure(Code::InvalidArgument, "etcdserver: request is too large"));
    let error = "grpc: received message larger than max (2097160 vs. 2097152)";
    assert_eq!(put(&mut world, 2 << 20), failure(Code::ResourceExhausted, error));
}

/// The mutex of etcd's Go client unlocks with a plain deletion, and uses the same key for its next lock. So a late
/// retry of the deletion could release a lock that was acquired again.
#[test]
fn write_is_retried_only_while_its_caller_waits() {
    for is_cancelled in [false, true] {
        let mut world = World::new();
        world.put("m/a", "");
        world.stalled_requests = Some(Vec::new());
        let mut call = world.open("/etcdserverpb.KV/DeleteRange", &[]);
        call.send(&DeleteRangeRequest { key: bytes("m/a"), ..Default::default() });
        call.close();
        world.run();
        if is_cancelled {
            call.sender.send_reset(h2::Reason::CANCEL);
            world.run();
        }
        let (connection, lost_request) = world.stalled_requests.take().unwrap().remove(0);
        let rejection =
            ClientResponse::Rejected { request: lost_request.key(), rejection: Rejection::Deposed { leader: None } };
        world.gateway.on_node_response(world.now, connection, rejection);
        world.advance_time(Nanos::secs(1));
        assert_eq!(world.store.get(b"m/a").is_some(), is_cancelled);
    }
}
