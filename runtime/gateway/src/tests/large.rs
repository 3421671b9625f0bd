//! Requests that touch more keys or bytes than fit into one reply of the store.

use super::{
    World, bytes, failure,
    limits::{MIB, put},
};
use crate::{
    Code, Limits,
    messages::etcdserverpb::{
        DeleteRangeRequest, DeleteRangeResponse, PutRequest, RangeRequest, RangeResponse, RangeStreamResponse,
        RequestOp, TxnRequest, TxnResponse,
        range_request::{SortOrder, SortTarget},
        request_op::Request,
        response_op::Response,
    },
};
use iosdb_core::service::{Access, Service};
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
fn a_long_range_waits_for_its_reader_and_survives_a_compaction() {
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
    assert_eq!(world.store.oldest().0, 23);
    let response: RangeResponse = call.next(&mut world).unwrap();
    assert_eq!((response.header.unwrap().revision, response.count, response.more), (21, 20, true));
    assert!(response.kvs.len() == 19 && response.kvs.iter().all(|pair| pair.value.len() == MIB));
}

#[test]
fn range_stream_sends_chunks_and_refuses_to_sort() {
    let mut world = world_with(5, MIB / 2);
    let mut call = world.open("/etcdserverpb.KV/RangeStream", &[]);
    call.send(&all_keys());
    let chunks = std::iter::from_fn(|| call.next::<RangeStreamResponse>(&mut world)?.range_response);
    let shapes: Vec<_> = chunks.map(|chunk| (chunk.kvs.len(), chunk.header.is_some(), chunk.count)).collect();
    assert_eq!(shapes, [(3, false, 0), (2, false, 0), (0, true, 5)]);
    let descending = RangeRequest { sort_order: SortOrder::Descend.into(), ..all_keys() };
    let refused = world.call::<RangeStreamResponse>("/etcdserverpb.KV/RangeStream", &descending);
    assert_eq!(refused, failure(Code::Unimplemented, "RangeStream supports neither sorting nor filters"));
}

#[test]
fn the_newest_of_many_keys_needs_memory_for_one_page() {
    let mut world = World::new();
    let work_limits = WorkLimits { range_keys: 4, request_keys: 4, ..WorkLimits::DEFAULT };
    world.store = Store::with_work_limits(Default::default(), work_limits);
    (0..50).for_each(|number| put(&mut world, &format!("k{:02}", number * 7 % 50), 1000));
    world.reconnect_with(Limits { reply_bytes_max: 10_000, ..Limits::default() });
    let (sort_order, sort_target) = (SortOrder::Descend.into(), SortTarget::Mod.into());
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

#[test]
fn a_deletion_whose_results_do_not_fit_into_memory_does_not_look_refused() {
    let delete = DeleteRangeRequest { key: bytes("k"), range_end: bytes("l"), prev_kv: true };
    let deleted: DeleteRangeResponse = world_with(4, MIB).call("/etcdserverpb.KV/DeleteRange", &delete).unwrap();
    assert_eq!((deleted.deleted, deleted.prev_kvs.len()), (4, 4));
    let mut world = world_with(4, MIB);
    world.reconnect_with(Limits { reply_bytes_max: MIB, ..Limits::default() });
    let (code, text) = world.call::<DeleteRangeResponse>("/etcdserverpb.KV/DeleteRange", &delete).unwrap_err();
    assert!(code == Code::Unavailable && text.starts_with("the request was executed, but"), "{text}");
    assert!(world.store.is_empty());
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
