//! Tests of the limits on the memory that clients can make the gateway hold.

use super::{CONNECTION, World, bytes, failure};
use crate::{
    Code, Limit, Limits,
    client::Client,
    messages::etcdserverpb::{
        PutRequest, PutResponse, RangeRequest, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
        range_request::SortTarget, request_op::Request, watch_request::RequestUnion,
    },
};
use iosdb_core::{ConnectionId, service::Access};
use iosdb_store::{Operation, encode_list};

pub(super) const MIB: usize = 1 << 20;

/// Writes a key directly to the store. A put through the test's client could hang, because in some tests that client
/// receives no replies.
pub(super) fn put(world: &mut World, key: &str, length: usize) {
    let value = vec![b'v'; length];
    world.execute(Access::Write, &encode_list(&[Operation::put(key.as_bytes(), &value)])).unwrap();
    world.run();
}

/// The gateway's memory for [`CONNECTION`]. Also checks that the shares of all connections add up to the total.
fn memory(world: &World) -> usize {
    let shares = world.gateway.memory_by_connection();
    assert_eq!(shares.values().sum::<usize>(), world.gateway.memory());
    shares[&CONNECTION]
}

#[test]
fn events_that_a_client_does_not_read_count_as_memory_and_pause_its_watches() {
    let mut world = World::new();
    let mut stream = world.open("/etcdserverpb.Watch/Watch", &[]);
    for _ in 0..8 {
        let create = WatchCreateRequest { key: bytes("a"), ..Default::default() };
        stream.send(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    }
    world.run();
    assert!(world.watches.len() == 8 && memory(&world) < MIB);
    (0..20).for_each(|_| put(&mut world, "a", MIB));
    assert!((4 * MIB..10 * MIB).contains(&memory(&world)), "the gateway holds only the first few events");
    world.gateway.disconnect(CONNECTION);
    world.run();
    assert!(world.gateway.memory() == 0 && world.watches.is_empty());
}

#[test]
fn a_body_that_is_still_arriving_counts_as_memory() {
    let mut world = World::new();
    world.gateway.connect(ConnectionId(9));
    let head = format!("POST /v3/kv/put HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n", 2 * MIB);
    world.gateway.receive(ConnectionId(9), head.as_bytes());
    for _ in 0..16 {
        world.gateway.receive(ConnectionId(9), &[b' '; MIB / 16]);
        world.run();
    }
    assert!((MIB + 1..MIB + 1024).contains(&world.gateway.memory()), "the HTTP header counts too");
    assert_eq!(memory(&world), 0);
}

#[test]
fn replies_count_as_memory_until_the_socket_takes_them() {
    let mut world = World::new();
    put(&mut world, "a", MIB / 2);
    // This client's flow control windows allow any amount of data, but it reads nothing.
    world.client = Client::with_windows("http://h:2379", 1 << 30, 1 << 30);
    world.set_limits(Limits::default());
    let calls = (0..40).map(|_| {
        let mut call = world.open("/etcdserverpb.KV/Range", &[]);
        call.send(&RangeRequest { key: bytes("a"), ..Default::default() });
        call
    });
    let calls: Vec<_> = calls.collect();
    for _ in 0..3 {
        world.client.advance().unwrap();
        world.gateway.receive(CONNECTION, &world.client.take_output());
        world.gateway.run_iteration(world.now, world.member());
        world.serve_requests();
    }
    assert!(memory(&world) > 8 * MIB);
    // The calls must live until here, because dropping a call cancels it.
    drop(calls);
}

#[test]
fn ping_flood_meets_backpressure() {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    const SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];
    const PING: [u8; 17] = [0, 0, 8, 6, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];
    let mut world = World::new();
    world.gateway.connect(ConnectionId(9));
    world.gateway.receive(ConnectionId(9), &[PREFACE, SETTINGS].concat());
    let mut sent = 0;
    while world.gateway.accepts_input(ConnectionId(9)) {
        world.gateway.receive(ConnectionId(9), &PING.repeat(1000));
        world.gateway.run_iteration(world.now, world.member());
        sent += 17_000;
        assert!(sent < 2 * MIB, "the gateway should have stopped accepting input by now");
    }
    assert!(!world.gateway.take_output(ConnectionId(9)).is_empty());
    world.gateway.run_iteration(world.now, world.member());
    assert!(world.gateway.accepts_input(ConnectionId(9)), "input resumes once the client has read");
}

#[test]
fn oversized_reply_fails_only_its_call() {
    let mut world = World::new();
    world.set_limits(Limits { reply_bytes_max: 2 * MIB, ..Limits::default() });
    (0..10).for_each(|number| put(&mut world, &number.to_string(), MIB));
    let range = |end: &str| RangeRequest { key: bytes("0"), range_end: bytes(end), ..Default::default() };
    let too_long = "limit `clients_memory` in `ios_limit_refusals_total`: the reply needs more than 2 MiB; \
                    set a limit to read fewer keys at once";
    let by_value = RangeRequest { sort_target: SortTarget::Value.into(), ..range("\0") };
    assert_eq!(world.range(&by_value), failure(Code::ResourceExhausted, too_long), "sorting needs all values");
    let operation =
        |_| RequestOp { request: Some(Request::RequestRange(RangeRequest { limit: 1, ..by_value.clone() })) };
    let transaction = TxnRequest { success: (0..4).map(operation).collect(), ..Default::default() };
    let response = world.call::<TxnResponse>("/etcdserverpb.KV/Txn", &transaction);
    assert_eq!(response, failure(Code::ResourceExhausted, too_long), "all ranges are part of one reply");
    assert_eq!(world.range(&range("2")).unwrap().kvs.len(), 2);
    assert_eq!(world.gateway.take_closed_connections(), []);
}

#[test]
fn http2_begins_only_after_the_whole_preface() {
    let mut world = World::new();
    world.gateway.connect(ConnectionId(9));
    world.gateway.receive(ConnectionId(9), b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r");
    world.run();
    assert!(
        world.gateway.take_output(ConnectionId(9)).is_empty() && world.gateway.deadline_of(ConnectionId(9)).is_some()
    );
    world.gateway.receive(ConnectionId(9), b"\n");
    world.run();
    assert!(!world.gateway.take_output(ConnectionId(9)).is_empty(), "the server sends its settings");
}

#[test]
fn large_requests_are_rejected_while_request_memory_is_exhausted() {
    let mut world = World::new();
    world.set_limits(Limits { request_memory_max: MIB, ..Limits::default() });
    world.stalled_requests = Some(Vec::new());
    let mut start_put = |length| {
        let mut call = world.open("/etcdserverpb.KV/Put", &[]);
        call.send(&PutRequest { key: bytes("a"), value: vec![0; length].into(), ..Default::default() });
        assert_eq!(call.next::<PutResponse>(&mut world), None);
        call
    };
    let calls = [MIB, 5000, 1000].map(&mut start_put);
    let rejected = Some((Code::ResourceExhausted, "etcdserver: too many requests".to_owned()));
    assert_eq!(calls.each_ref().map(|call| call.failure()), [None, rejected, None]);
}

#[test]
fn rejections_are_counted_by_their_limit() {
    let mut world = World::new();
    world.set_limits(Limits { calls_max: 1, transaction_operations_max: 0, ..Limits::default() });
    let put = |length| PutRequest { key: bytes("a"), value: vec![0; length].into(), ..Default::default() };
    for length in [7 * MIB / 4, 2 * MIB] {
        assert!(world.call::<PutResponse>("/etcdserverpb.KV/Put", &put(length)).is_err());
    }
    let success = vec![RequestOp { request: Some(Request::RequestPut(put(1))) }];
    assert!(world.call::<TxnResponse>("/etcdserverpb.KV/Txn", &TxnRequest { success, ..Default::default() }).is_err());
    let _stream = world.open("/etcdserverpb.Watch/Watch", &[]);
    world.run();
    assert!(world.call::<PutResponse>("/etcdserverpb.KV/Put", &put(1)).is_err());
    let counts =
        Limit::ALL.map(Limit::name).into_iter().zip(world.gateway.rejections()).filter(|(_, count)| *count > 0);
    assert_eq!(counts.collect::<Vec<_>>(), [("calls_max", 1), ("max_request_bytes", 2), ("max_txn_ops", 1)]);
}

/// When memory is short, the server *sheds* load: it aborts streams of a connection to free their buffers.
#[test]
fn shedding_ends_the_largest_stream_with_an_error_and_keeps_the_others() {
    let mut world = World::new();
    put(&mut world, "a", MIB);
    put(&mut world, "b", MIB);
    world.client = Client::with_windows("http://h:2379", 1 << 16, 1 << 20);
    world.set_limits(Limits::default());
    let mut large_call = world.open("/etcdserverpb.KV/Range", &[]);
    let mut small_call = world.open("/etcdserverpb.KV/Put", &[]);
    large_call.send(&RangeRequest { key: bytes("a"), range_end: bytes("c"), ..Default::default() });
    world.run();
    assert_eq!(world.gateway.shed_memory(CONNECTION, 1, 9 * MIB), None);
    assert!(world.gateway.shed_memory(CONNECTION, 1, 1) > Some(MIB / 2) && memory(&world) < MIB / 8);
    assert_eq!(large_call.next::<PutResponse>(&mut world), None);
    let (code, text) = large_call.failure().unwrap();
    assert!(code == Code::Unavailable && text.starts_with("limit `clients_memory`"), "{text}");
    small_call.send(&PutRequest { key: bytes("c"), ..Default::default() });
    assert!(small_call.next::<PutResponse>(&mut world).is_some());
}

/// The *parts* of a transaction are its compares and operations, including those of nested transactions.
#[test]
fn the_parts_of_a_transaction_are_counted_before_it_is_decoded() {
    let inner = TxnRequest { failure: vec![RequestOp::default(); 70_000], ..Default::default() };
    let success = vec![RequestOp { request: Some(Request::RequestTxn(inner)) }];
    let mut request = prost::Message::encode_to_vec(&TxnRequest { success, ..Default::default() });
    // The decoder would fail at this byte.
    request.push(0xff);
    let mut world = World::new();
    let mut call = world.open("/etcdserverpb.KV/Txn", &[]);
    call.send_encoded(&request);
    assert_eq!(call.next::<TxnResponse>(&mut world), None);
    assert!(call.failure().unwrap().1.contains("too many operations"));
}

#[test]
fn a_waiting_transaction_counts_with_its_decoded_size() {
    let nest = |success| RequestOp { request: Some(Request::RequestTxn(TxnRequest { success, ..Default::default() })) };
    let transaction = TxnRequest { success: vec![nest(vec![nest(vec![]); 20]); 20], ..Default::default() };
    let mut world = World::new();
    world.stalled_requests = Some(Vec::new());
    let mut call = world.open("/etcdserverpb.KV/Txn", &[]);
    call.send(&transaction);
    world.run();
    assert!(world.gateway.memory() > 420 * size_of::<RequestOp>());
}

#[test]
fn a_reply_counts_in_full_until_its_last_byte_is_sent() {
    let mut world = World::new();
    world.client = Client::with_windows("http://h:2379", 999_000, 8 << 20);
    world.put("a", &"v".repeat(1_000_000));
    let mut call = world.open("/etcdserverpb.KV/Range", &[]);
    call.send(&RangeRequest { key: bytes("a"), ..Default::default() });
    world.run();
    assert!(world.gateway.memory() > 1_000_000);
}

#[test]
fn the_client_rejects_a_long_reply_by_its_prefix() {
    let failures = [64 * MIB, 64 * MIB + 1].map(|length| {
        let mut world = World::new();
        let mut call = world.open("/etcdserverpb.KV/Range", &[]);
        call.buffer.extend_from_slice(&crate::grpc::prefix(length));
        assert_eq!(call.next::<()>(&mut world), None);
        call.failure().map(|(code, _)| code)
    });
    assert_eq!(failures, [None, Some(Code::ResourceExhausted)]);
}

#[test]
fn replies_wait_for_the_windows_of_the_client() {
    for (count, window) in [(1, MIB), (9, 8 * MIB)] {
        let mut world = World::new();
        put(&mut world, "a", MIB);
        let mut calls: Vec<_> = (0..count).map(|_| world.open("/etcdserverpb.KV/Range", &[])).collect();
        calls.iter_mut().for_each(|call| call.send(&RangeRequest { key: bytes("a"), ..Default::default() }));
        world.run();
        assert!(calls.iter_mut().all(|call| call.poll_encoded().is_pending()));
        assert_eq!(calls.iter().map(|call| call.buffer.len()).sum::<usize>(), window);
        assert!(calls.iter_mut().all(|call| call.next::<()>(&mut world).is_some()));
    }
}

#[test]
fn requests_wait_for_the_windows_of_the_gateway() {
    for (count, window) in [(1, MIB), (9, 8 * MIB)] {
        let mut world = World::new();
        world.run();
        let request = PutRequest { key: bytes("a"), value: vec![0; MIB + MIB / 4].into(), ..Default::default() };
        let mut calls: Vec<_> = (0..count).map(|_| world.open("/etcdserverpb.KV/Put", &[])).collect();
        calls.iter_mut().for_each(|call| call.send(&request));
        let chunks = std::iter::repeat_with(|| world.client.advance().map(|()| world.client.take_output()).unwrap());
        let sent = chunks.take_while(|chunk| !chunk.is_empty()).collect::<Vec<_>>().concat();
        assert!((window..window + MIB / 100).contains(&sent.len()), "{} bytes with frame headers", sent.len());
        world.gateway.receive(CONNECTION, &sent);
        assert!(calls.iter_mut().all(|call| call.next::<PutResponse>(&mut world).is_some()));
    }
}

#[test]
fn clients_are_told_the_limit_on_streams() {
    let mut world = World::new();
    world.set_limits(Limits { streams_max: 3, ..Limits::default() });
    world.gateway.receive(CONNECTION, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    world.gateway.run_iteration(world.now, world.member());
    let max_concurrent_streams = [0, 3, 0, 0, 0, 3];
    assert!(world.gateway.take_output(CONNECTION).windows(6).any(|setting| setting == max_concurrent_streams));
}
