//! Tests of requests that touch more keys or bytes than fit into one reply of the store.

use super::{
    CONNECTION, World, bytes, failure,
    limits::{MIB, put},
};
use crate::{
    Code, Limits,
    messages::etcdserverpb::{
        DeleteRangeRequest, DeleteRangeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest,
        RangeRequest, RangeResponse, RangeStreamResponse, RequestOp, TxnRequest, TxnResponse,
        range_request::{SortOrder, SortTarget},
        request_op::Request,
        response_op::Response,
    },
    messages::iospb::{LeasesRequest, LeasesResponse, LocksRequest, LocksResponse, UndoRequest, UndoResponse},
};
use iosdb_core::{
    Caller, LeaseId, Nanos,
    service::{Access, Watchable},
};
use iosdb_store::{Keys, Operation, Store, WorkLimits, encode_list};

/// A store with the keys `k00`, `k01`, and so on.
fn world_with(count: usize, value_bytes: usize) -> World {
    let mut world = World::new();
    (0..count).for_each(|number| put(&mut world, &format!("k{number:02}"), value_bytes));
    world
}

fn all_keys() -> RangeRequest {
    RangeRequest { key: bytes("k"), range_end: bytes("l"), ..Default::default() }
}

#[test]
fn long_range_respects_backpressure_and_survives_a_compaction() {
    let mut world = world_with(20, MIB);
    world.reconnect_with(Limits { reply_bytes_max: MIB, ..Limits::default() });
    let mut call = world.open("/etcdserverpb.KV/Range", &[]);
    call.send(&RangeRequest { limit: 19, ..all_keys() });
    world.run();
    assert!((1..4 * MIB).contains(&world.gateway.memory()), "the client has read nothing");
    let mut write = |operation| world.execute(Access::Write, &encode_list(&[operation])).unwrap();
    write(Operation::Delete { keys: Keys::ALL, limit: u32::MAX, previous: false });
    write(Operation::put(b"k18", b"new"));
    write(Operation::Compact { revision: iosdb_core::Revision(23) });
    assert_eq!(world.store.oldest_revision().0, 23);
    let response: RangeResponse = call.next(&mut world).unwrap();
    assert_eq!((response.header.unwrap().revision, response.count, response.more), (21, 20, true));
    assert!(response.kvs.len() == 19 && response.kvs.iter().all(|pair| pair.value.len() == MIB));
}

#[test]
fn range_stream_sends_chunks_and_rejects_sorting() {
    let mut world = world_with(5, MIB / 2);
    let mut call = world.open("/etcdserverpb.KV/RangeStream", &[]);
    call.send(&all_keys());
    let chunks = std::iter::from_fn(|| call.next::<RangeStreamResponse>(&mut world)?.range_response);
    let shapes: Vec<_> = chunks.map(|chunk| (chunk.kvs.len(), chunk.header.is_some(), chunk.count)).collect();
    assert_eq!(shapes, [(3, false, 0), (2, true, 5)]);
    for limit in [1, 3] {
        let mut call = world.open("/etcdserverpb.KV/RangeStream", &[]);
        call.send(&RangeRequest { limit, ..all_keys() });
        let chunk = call.next::<RangeStreamResponse>(&mut world).unwrap().range_response.unwrap();
        assert_eq!((chunk.kvs.len() as i64, chunk.header.is_some(), chunk.more, chunk.count), (limit, true, true, 5));
    }
    let descending = RangeRequest { sort_order: SortOrder::Descend.into(), ..all_keys() };
    let result = world.call::<RangeStreamResponse>("/etcdserverpb.KV/RangeStream", &descending);
    assert_eq!(result, failure(Code::Unimplemented, "RangeStream does not support custom sort orders"));
    let filtered = RangeRequest { min_mod_revision: 1, ..all_keys() };
    let result = world.call::<RangeStreamResponse>("/etcdserverpb.KV/RangeStream", &filtered);
    assert_eq!(result, failure(Code::Unimplemented, "RangeStream does not support revision filters"));
}

#[test]
fn a_learner_serves_range_stream_because_clients_do_not_retry_it() {
    let mut world = world_with(3, 1);
    world.role = iosdb_core::message::ReportedRole::Learner;
    let chunk = world.call::<RangeStreamResponse>("/etcdserverpb.KV/RangeStream", &all_keys()).unwrap();
    assert_eq!(chunk.range_response.unwrap().count, 3);
}

#[test]
fn range_stream_sorts_by_a_target_without_an_order() {
    let mut world = World::new();
    world.put("k2", "1");
    world.put("k1", "2");
    let request = RangeRequest { sort_target: SortTarget::Create.into(), ..all_keys() };
    let chunk = world.call::<RangeStreamResponse>("/etcdserverpb.KV/RangeStream", &request).unwrap();
    let response = chunk.range_response.unwrap();
    assert_eq!(response.kvs[0].key, "k2");
    assert_eq!(Ok(response), world.range(&request));
}

#[test]
fn finding_the_newest_key_needs_only_one_page_of_memory() {
    let mut world = World::new();
    let work_limits = WorkLimits { range_keys: 4, request_keys: 4, ..WorkLimits::DEFAULT };
    world.store = Store::with_work_limits(Default::default(), work_limits);
    (0..50).for_each(|number| put(&mut world, &format!("k{:02}", number * 7 % 50), 1000));
    world.reconnect_with(Limits { reply_bytes_max: 10_000, ..Limits::default() });
    let sort_order = SortOrder::Descend.into();
    let sort_target = SortTarget::Mod.into();
    let newest = world.range(&RangeRequest { limit: 2, sort_order, sort_target, ..all_keys() }).unwrap();
    let keys: Vec<_> = newest.kvs.into_iter().map(|pair| pair.key).collect();
    assert_eq!((keys, newest.count, newest.more), (vec![bytes("k43"), bytes("k36")], 50, true));
}

#[test]
fn each_read_of_a_large_transaction_sees_the_writes_before_it() {
    let mut world = world_with(4, MIB);
    let delete = DeleteRangeRequest { key: bytes("k02"), range_end: bytes("l"), prev_kv: true };
    let overwrite = PutRequest { key: bytes("k00"), value: bytes("new"), prev_kv: true, ..Default::default() };
    let read = || Request::RequestRange(all_keys());
    let requests = [read(), Request::RequestPut(overwrite), read(), Request::RequestDeleteRange(delete), read()];
    let success = requests.map(|request| RequestOp { request: Some(request) }).to_vec();
    let response: TxnResponse =
        world.call("/etcdserverpb.KV/Txn", &TxnRequest { success, ..Default::default() }).unwrap();
    let lengths = response.responses.into_iter().map(|operation| {
        let pairs = match operation.response.unwrap() {
            Response::ResponseRange(range) => range.kvs,
            Response::ResponsePut(put) => put.prev_kv.into_iter().collect(),
            Response::ResponseDeleteRange(delete) => delete.prev_kvs,
            Response::ResponseTxn(_) => unreachable!(),
        };
        pairs.iter().map(|pair| pair.value.len()).collect()
    });
    let expected = [vec![MIB; 4], vec![MIB], vec![3, MIB, MIB, MIB], vec![MIB; 2], vec![3, MIB]];
    assert_eq!(lengths.collect::<Vec<Vec<_>>>(), expected);
    assert_eq!(world.store.revision().0, 6, "the transaction is one revision");
}

/// Starts a call, and checks that its reply takes little memory while the client does not read.
fn start_unread(world: &mut World, path: &str, request: &impl prost::Message) -> super::TestCall {
    world.reconnect_with(Limits { reply_bytes_max: MIB, ..Limits::default() });
    let mut call = world.open(path, &[]);
    call.send(request);
    world.run();
    assert!((1..4 * MIB).contains(&world.gateway.memory()), "{}", world.gateway.memory());
    call
}

#[test]
fn prev_kvs_of_a_deletion_respect_backpressure() {
    let mut world = world_with(12, MIB);
    let delete = DeleteRangeRequest { key: bytes("k"), range_end: bytes("l"), prev_kv: true };
    let mut call = start_unread(&mut world, "/etcdserverpb.KV/DeleteRange", &delete);
    assert!(world.store.is_empty());
    let deleted: DeleteRangeResponse = call.next(&mut world).unwrap();
    assert_eq!((deleted.header.unwrap().revision, deleted.deleted, deleted.prev_kvs.len()), (14, 12, 12));
}

#[test]
fn deletion_whose_prev_kvs_were_compacted_is_reported_as_executed() {
    let mut world = World::new();
    world.store = Store::new(iosdb_store::Limits { compacted_bytes_max: 0, ..Default::default() });
    (0..12).for_each(|number| put(&mut world, &format!("k{number:02}"), MIB));
    let delete = DeleteRangeRequest { key: bytes("k"), range_end: bytes("l"), prev_kv: true };
    let mut call = start_unread(&mut world, "/etcdserverpb.KV/DeleteRange", &delete);
    put(&mut world, "a", 1);
    let compact = Operation::Compact { revision: world.store.revision() };
    world.execute(Access::Write, &encode_list(&[compact])).unwrap();
    assert_eq!(call.next::<DeleteRangeResponse>(&mut world), None);
    let (code, text) = call.failure().unwrap();
    assert!(code == Code::Unavailable && text.starts_with("the request was executed, but"), "{text}");
}

#[test]
fn ranges_in_nested_transactions_respect_backpressure() {
    let transaction = |requests: Vec<Request>| {
        let success = requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
        TxnRequest { success, ..Default::default() }
    };
    let count = Request::RequestRange(RangeRequest { count_only: true, ..all_keys() });
    let inner = Request::RequestTxn(transaction(vec![count, Request::RequestRange(all_keys())]));
    let request = transaction(vec![inner, Request::RequestRange(RangeRequest { limit: 5, ..all_keys() })]);
    let mut world = world_with(8, MIB);
    let mut call = start_unread(&mut world, "/etcdserverpb.KV/Txn", &request);
    put(&mut world, "k07", 1);
    let response: TxnResponse = call.next(&mut world).unwrap();
    let Some(Response::ResponseTxn(inner)) = &response.responses[0].response else { panic!("not a transaction") };
    let shapes = [&inner.responses[0], &inner.responses[1], &response.responses[1]].map(|operation| {
        let Some(Response::ResponseRange(range)) = &operation.response else { panic!("not a range") };
        (range.kvs.iter().map(|pair| pair.value.len()).sum::<usize>(), range.more, range.count)
    });
    assert_eq!(shapes, [(0, false, 8), (8 * MIB, false, 8), (5 * MIB, true, 8)]);
}

#[test]
fn sorted_ranges_respect_backpressure() {
    for (target, order, limit, expected) in [
        (SortTarget::Key, SortOrder::Descend, 0, "9876543210"),
        (SortTarget::Key, SortOrder::Descend, 8, "98765432"),
        (SortTarget::Mod, SortOrder::Ascend, 0, "0741852963"),
        (SortTarget::Create, SortOrder::Descend, 7, "3692581"),
    ] {
        let mut world = World::new();
        (0..10).for_each(|number| put(&mut world, &format!("k{}", number * 7 % 10), MIB / 2));
        let request = RangeRequest { sort_target: target.into(), sort_order: order.into(), limit, ..all_keys() };
        let mut call = start_unread(&mut world, "/etcdserverpb.KV/Range", &request);
        (0..10).for_each(|number| put(&mut world, &format!("k{number}"), 1));
        let response: RangeResponse = call.next(&mut world).unwrap();
        let keys: String = response.kvs.iter().map(|pair| char::from(pair.key[1])).collect();
        assert_eq!((&*keys, response.more, response.count), (expected, limit > 0, 10));
        assert!(response.kvs.iter().all(|pair| pair.value.len() == MIB / 2));
    }
}

#[test]
fn a_long_key_is_read_with_a_filter_or_a_limit() {
    let mut world = World::new();
    let key = "k".repeat(MIB + MIB / 4);
    put(&mut world, &key, 1);
    put(&mut world, "kl", 1);
    let filtered = RangeRequest { key: bytes(&key), min_mod_revision: 1, ..Default::default() };
    let limited = RangeRequest { key: bytes(&key), limit: 1, ..all_keys() };
    let shapes = [filtered, limited].map(|request| world.range(&request).unwrap());
    assert_eq!(shapes.map(|range| (range.kvs.len(), range.more, range.count)), [(1, false, 1), (1, true, 2)]);
}

#[test]
fn all_keys_of_a_lease_are_listed_even_if_they_exceed_one_reply() {
    let mut world = world_with(3, 1);
    let lease = LeaseId(7);
    let keys = (1..=40).map(|key| vec![key; 100_000]).collect::<Vec<_>>();
    let mut write = |operation| world.execute(Access::Write, &encode_list(&[operation])).unwrap();
    write(Operation::Grant { lease, ttl: Nanos::secs(60) });
    keys.iter().for_each(|key| _ = write(Operation::put_with_lease(key, b"", lease)));
    let query = LeaseTimeToLiveRequest { id: 7, keys: true };
    let response: LeaseTimeToLiveResponse = world.call("/etcdserverpb.Lease/LeaseTimeToLive", &query).unwrap();
    assert!(response.keys == keys && response.granted_ttl == 60);
}

#[test]
fn long_ranges_wait_for_memory_instead_of_holding_pages() {
    let mut world = world_with(8, MIB);
    world.reconnect_with(Limits { request_memory_max: MIB, ..Limits::default() });
    let mut calls = [(); 6].map(|()| world.open("/etcdserverpb.KV/Range", &[]));
    calls.iter_mut().for_each(|call| call.send(&all_keys()));
    world.run();
    assert!(world.gateway.memory() < 4 * MIB, "{}", world.gateway.memory());
    for call in &mut calls {
        assert_eq!(call.next::<RangeResponse>(&mut world).unwrap().kvs.len(), 8);
    }
}

/// A store with 100,000 keys. The gateway permits two long replies at once, but its memory suffices for the keys of
/// only one sorted reply (10 MB).
fn world_with_memory_for_one_sorted_range() -> World {
    let mut world = World::new();
    let keys: Vec<_> = (0..100_000).map(|number| format!("k{number:05}")).collect();
    for keys in keys.chunks(10_000) {
        let puts: Vec<_> = keys.iter().map(|key| Operation::put(key.as_bytes(), &[0; 20])).collect();
        world.execute(Access::Write, &encode_list(&puts)).unwrap();
    }
    world.reconnect_with(Limits { request_memory_max: 12 * MIB, ..Limits::default() });
    world
}

#[test]
#[ignore = "nightly"]
fn sorted_ranges_of_different_users_do_not_wait_for_each_other() {
    let mut world = world_with_memory_for_one_sorted_range();
    let sorted = RangeRequest { sort_target: SortTarget::Mod.into(), ..all_keys() };
    let mut unread = world.open("/etcdserverpb.KV/Range", &[]);
    unread.send(&sorted);
    world.run();
    world.gateway.set_caller(CONNECTION, Caller::ANONYMOUS.with_user("ada").unwrap());
    assert_eq!(world.call::<RangeResponse>("/etcdserverpb.KV/Range", &sorted).unwrap().kvs.len(), 100_000);
}

/// Each user may use a small guaranteed share of the request memory even while that memory is full. These shares must
/// not add up without bound.
#[test]
fn guaranteed_shares_of_many_users_have_a_bounded_sum() {
    let mut world = World::new();
    world.set_limits(Limits { request_memory_max: 25_000, ..Limits::default() });
    world.stalled_requests = Some(Vec::new());
    let calls: Vec<_> = (0..20)
        .map(|user| {
            world.gateway.set_caller(CONNECTION, Caller::ANONYMOUS.with_user(&format!("user{user}")).unwrap());
            let mut call = world.open("/etcdserverpb.KV/Range", &[]);
            // The padding is an unknown field. So the message is large, but the request to the store stays small.
            call.send(&Padded { key: "a".into(), padding: vec![0; 10_000] });
            assert_eq!(call.next::<RangeResponse>(&mut world), None);
            call
        })
        .collect();
    assert_eq!(calls.iter().filter(|call| call.failure().is_none()).count(), 4);
}

#[derive(prost::Message)]
struct Padded {
    #[prost(string, tag = 1)]
    key: String,
    #[prost(bytes = "vec", tag = 100)]
    padding: Vec<u8>,
}

#[test]
#[ignore = "nightly"]
fn sorted_ranges_wait_for_memory_for_their_keys() {
    let mut world = world_with_memory_for_one_sorted_range();
    let mut calls = [(); 2].map(|()| world.open("/etcdserverpb.KV/Range", &[]));
    calls.iter_mut().for_each(|call| call.send(&RangeRequest { sort_target: SortTarget::Mod.into(), ..all_keys() }));
    calls.iter_mut().for_each(|call| call.close());
    world.run();
    assert!(world.gateway.memory() < 14 * MIB, "{}", world.gateway.memory());
    for call in &mut calls {
        assert_eq!(call.next::<RangeResponse>(&mut world).unwrap().kvs.len(), 100_000);
        world.advance_time(Nanos::millis(100));
    }
}

#[test]
fn unread_ranges_of_one_user_do_not_block_a_large_request_of_another_user() {
    let mut world = world_with(8, MIB);
    world.reconnect_with(Limits { request_memory_max: 1000, ..Limits::default() });
    let mut unread = [(); 3].map(|()| world.open("/etcdserverpb.KV/Range", &[]));
    let padded = RangeRequest { range_end: vec![b'z'; 5000].into(), ..all_keys() };
    unread.iter_mut().zip([&padded, &all_keys(), &all_keys()]).for_each(|(call, request)| call.send(request));
    world.run();
    world.gateway.set_caller(CONNECTION, Caller::ANONYMOUS.with_user("ada").unwrap());
    assert_eq!(world.call::<RangeResponse>("/etcdserverpb.KV/Range", &padded).unwrap().kvs.len(), 8);
}

#[test]
fn the_writes_of_an_undo_count_against_the_request_memory() {
    let mut world = world_with(1, 10_000);
    put(&mut world, "k00", 1);
    world.reconnect_with(Limits { request_memory_max: 25_000, ..Limits::default() });
    let mut calls = [(); 4].map(|()| world.open("/iospb.Undo/Undo", &[]));
    calls.iter_mut().for_each(|call| call.send(&UndoRequest { revision: 3, ..Default::default() }));
    let restored = calls.each_mut().map(|call| call.next::<UndoResponse>(&mut world).map(|response| response.restored));
    assert!(restored.contains(&Some(1)) && restored.contains(&None), "{restored:?}");
}

#[test]
fn a_page_of_locks_is_bounded_for_many_holders_and_for_many_locks() {
    let mut world = World::new();
    let mut write = |operation: Operation<'_>| _ = world.execute(Access::Write, &encode_list(&[operation])).unwrap();
    for lease in (1..=3000).map(LeaseId) {
        write(Operation::Grant { lease, ttl: Nanos::secs(60) });
        let key = format!("s{}{:x}-of-9999", "/".repeat(lease.0.min(200) as usize), lease.0);
        let value = vec![b'v'; if lease.0 < 200 { 1000 } else { 0 }];
        write(Operation::put_with_lease(key.as_bytes(), &value, lease));
    }
    let mut page = |cursor: String| -> LocksResponse {
        world.call("/iospb.Holders/Locks", &LocksRequest { prefix: bytes("s"), cursor: cursor.into() }).unwrap()
    };
    let first = page(String::new());
    let last = page(format!("s{}", "/".repeat(199)));
    assert!(first.more && first.locks.len() < 150);
    assert_eq!((last.locks[0].holders.len(), last.locks[0].holder_count, last.locks[0].waiter_count), (100, 2801, 0));
}

#[test]
fn an_undo_of_many_keys_takes_several_writes_and_lists_only_the_first_keys() {
    for (keys, writes) in [(1000_u32, 1), (1001, 2)] {
        let mut world = World::new();
        let keys: Vec<_> = (0..keys).map(u32::to_be_bytes).collect();
        let puts: Vec<_> = keys.iter().map(|key| Operation::put(key, b"")).collect();
        world.execute(Access::Write, &encode_list(&puts)).unwrap();
        let undo = UndoRequest { revision: 2, ..Default::default() };
        let undone: UndoResponse = world.call("/iospb.Undo/Undo", &undo).unwrap();
        assert_eq!((undone.deleted as usize, undone.steps.len(), undone.revision), (keys.len(), 100, 2 + writes));
    }
}

#[test]
fn an_undo_of_large_values_takes_several_writes() {
    for (length, writes) in [(90_000, 1), (110_000, 2)] {
        let mut world = world_with(2, length);
        world.execute(Access::Write, &encode_list(&[Operation::delete(b"k00"), Operation::delete(b"k01")])).unwrap();
        let undo = UndoRequest { revision: 4, ..Default::default() };
        let undone: UndoResponse = world.call("/iospb.Undo/Undo", &undo).unwrap();
        assert_eq!((undone.restored, undone.revision), (2, 4 + writes));
    }
}

#[test]
fn a_slow_undo_returns_a_cursor() {
    for (millis, more) in [(299, false), (300, true)] {
        let mut world = World::new();
        world.store = Store::with_work_limits(Default::default(), WorkLimits { range_keys: 1, ..WorkLimits::DEFAULT });
        let puts = [b"a", b"b", b"c", b"d"].map(|key| Operation::put(key, b""));
        world.execute(Access::Write, &encode_list(&puts)).unwrap();
        world.stalled_requests = Some(Vec::new());
        let mut call = world.open("/iospb.Undo/Undo", &[]);
        call.send(&UndoRequest { revision: 2, ..Default::default() });
        world.run();
        world.advance_time(Nanos::millis(millis));
        world.resume_requests();
        assert_eq!(call.next::<UndoResponse>(&mut world).unwrap().more, more);
    }
}

#[test]
fn a_page_of_leases_is_bounded() {
    let mut world = World::new();
    for lease in (1..=1001).map(LeaseId) {
        world.execute(Access::Write, &encode_list(&[Operation::Grant { lease, ttl: Nanos::secs(60) }])).unwrap();
    }
    let pages = [1, 2].map(|cursor| {
        let query = LeasesRequest { cursor, limit: 5000 };
        world.call("/iospb.Holders/Leases", &query).map(|page: LeasesResponse| (page.leases.len(), page.more))
    });
    assert_eq!(pages, [Ok((1000, true)), Ok((1000, false))]);
}
