//! Tests of watches: the order of responses, limits, and progress notifications.

use super::{TestCall, World, bytes};
use crate::{
    ids::CallId,
    messages::{
        etcdserverpb::{
            CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, RequestOp,
            TxnRequest, TxnResponse, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
            WatchResponse, request_op::Request, watch_create_request::FilterType, watch_request::RequestUnion,
        },
        mvccpb::event::EventType,
    },
    sessions::{belongs_to_session, watch_connection},
};
use iosdb_core::{
    Nanos, Revision,
    message::{ClientResponse, Rejection, ReportedRole},
};
use iosdb_store::{Store, WorkLimits};

fn open_watch_stream(world: &mut World) -> TestCall {
    world.open("/etcdserverpb.Watch/Watch", &[])
}

fn create_watch(stream: &mut TestCall, request: WatchCreateRequest) {
    stream.send(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) });
}

fn watch_request(key: &str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key: bytes(key), start_revision, ..Default::default() }
}

fn request_progress(stream: &mut TestCall) {
    stream.send(&WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) });
}

/// Consumes the responses received so far, and returns a summary of each.
fn responses(stream: &mut TestCall, world: &mut World) -> Vec<String> {
    std::iter::from_fn(|| stream.next::<WatchResponse>(world)).map(|response| summarize(&response)).collect()
}

/// For example, `0 +a@3x r4` says: watch 0 reports a put (`-` for a deletion) of the key `a` at revision 3, the
/// previous value was `x`, and the header has revision 4.
fn summarize(response: &WatchResponse) -> String {
    let mut text = format!("{}", response.watch_id);
    for (flag, name) in [(response.created, " created"), (response.canceled, " canceled"), (response.fragment, " part")]
    {
        text += if flag { name } else { "" };
    }
    if response.compact_revision > 0 {
        text += &format!(" compacted {}", response.compact_revision);
    }
    for event in &response.events {
        let sign = if event.r#type() == EventType::Put { "+" } else { "-" };
        let pair = event.kv.as_ref().unwrap();
        let old_value = event.prev_kv.as_ref().map_or("", |prev_kv| str::from_utf8(&prev_kv.value).unwrap());
        text += &format!(" {sign}{}@{}{old_value}", str::from_utf8(&pair.key).unwrap(), pair.mod_revision);
        assert!(event.r#type() == EventType::Put || (pair.version, pair.create_revision) == (0, 0));
    }
    format!("{text} r{}", response.header.unwrap().revision)
}

#[test]
fn created_responses_come_first_and_in_request_order() {
    let mut world = World::new();
    world.put("a", "1");
    let mut stream = open_watch_stream(&mut world);
    create_watch(&mut stream, watch_request("a", 0));
    create_watch(&mut stream, watch_request("a", 2));
    create_watch(&mut stream, WatchCreateRequest { watch_id: 1, ..watch_request("a", 0) });
    create_watch(&mut stream, WatchCreateRequest { range_end: bytes("a"), ..watch_request("b", 0) });
    let expected = ["0 created r2", "1 created r2", "-1 created canceled r2", "-1 created canceled r2", "1 +a@2 r2"];
    assert_eq!(responses(&mut stream, &mut world), expected);
    world.put("a", "2");
    assert_eq!(responses(&mut stream, &mut world), ["0 +a@3 r3", "1 +a@3 r3"]);
    stream.send(&WatchRequest { request_union: Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 })) });
    assert_eq!(responses(&mut stream, &mut world), ["0 canceled r3"]);
    world.put("a", "3");
    assert_eq!(responses(&mut stream, &mut world), ["1 +a@4 r4"]);
    create_watch(&mut stream, watch_request("b", 0));
    assert_eq!(responses(&mut stream, &mut world), ["2 created r4"]);
    assert_eq!(world.gateway.watches(), 2);
    drop(stream);
    world.run();
    assert_eq!(world.gateway.watches(), 0);
}

#[test]
fn delayed_creation_of_a_watch_does_not_end_other_watches() {
    let mut world = World::new();
    let mut stream = open_watch_stream(&mut world);
    create_watch(&mut stream, watch_request("a", 0));
    assert_eq!(responses(&mut stream, &mut world), ["0 created r1"]);
    world.stalled_requests = Some(Vec::new());
    create_watch(&mut stream, watch_request("a", 0));
    world.run();
    let (connection, read) = world.stalled_requests.take().unwrap().pop().unwrap();
    let rejection = Rejection::TooLarge { limit: 0, actual: 1 };
    world.gateway.on_node_response(world.now, connection, ClientResponse::Rejected { request: read.key(), rejection });
    assert_eq!((responses(&mut stream, &mut world), stream.failure()), (vec![], None));
    world.advance_time(Nanos::secs(1));
    assert_eq!(responses(&mut stream, &mut world), ["1 created r1"]);
    world.put("a", "1");
    assert_eq!(responses(&mut stream, &mut world), ["0 +a@2 r2", "1 +a@2 r2"]);
}

#[test]
fn rejected_watch_is_reopened_with_backoff() {
    let mut world = World::new();
    let mut stream = open_watch_stream(&mut world);
    create_watch(&mut stream, watch_request("a", 0));
    assert_eq!(responses(&mut stream, &mut world), ["0 created r1"]);
    let rejections: usize = (0..100)
        .map(|_| {
            let rejected_count = world.reject_watches(&Rejection::NotReady);
            world.now = world.now + Nanos::millis(100);
            world.gateway.run_iteration(world.now, world.member());
            world.serve_requests();
            rejected_count
        })
        .sum();
    assert!((5..12).contains(&rejections), "{rejections} in ten seconds");
    world.advance_time(Nanos::secs(2));
    world.put("a", "1");
    assert_eq!(responses(&mut stream, &mut world), ["0 +a@2 r2"]);
    // A watch that is rejected because of overload is not reopened, but canceled.
    world.reject_watches(&Rejection::OVERLOADED);
    assert_eq!(responses(&mut stream, &mut world), ["0 canceled r2"]);
}

#[test]
fn watch_honours_filters_and_prev_kv() {
    let mut world = World::new();
    let mut stream = open_watch_stream(&mut world);
    let all = || WatchCreateRequest { range_end: bytes("\0"), prev_kv: true, ..watch_request("a", 0) };
    create_watch(&mut stream, all());
    create_watch(&mut stream, WatchCreateRequest { filters: vec![FilterType::Noput as i32], ..all() });
    world.run();
    world.put("a", "x");
    world.put("a", "y");
    let delete = DeleteRangeRequest { key: bytes("a"), ..Default::default() };
    assert!(world.call::<DeleteRangeResponse>("/etcdserverpb.KV/DeleteRange", &delete).is_ok());
    let expected = ["0 created r1", "1 created r1", "0 +a@2 r2", "0 +a@3x r3", "0 -a@4y r4", "1 -a@4y r4"];
    assert_eq!(responses(&mut stream, &mut world), expected);
}

#[test]
fn an_empty_key_stands_for_the_smallest_key() {
    let mut world = World::new();
    world.put("\0", "v");
    let mut stream = open_watch_stream(&mut world);
    create_watch(&mut stream, watch_request("", 1));
    assert_eq!(responses(&mut stream, &mut world), ["0 created r2", "0 +\0@2 r2"]);
}

/// A store at revision 5 that is compacted at revision 4.
fn compacted_world() -> World {
    let mut world = World::new();
    (0..4).for_each(|_| _ = world.put("a", "v"));
    let request = CompactionRequest { revision: 4, physical: false };
    let _: CompactionResponse = world.call("/etcdserverpb.KV/Compact", &request).unwrap();
    world
}

#[test]
fn watch_from_a_compacted_revision_is_created_and_then_canceled() {
    let mut world = compacted_world();
    let mut stream = open_watch_stream(&mut world);
    create_watch(&mut stream, watch_request("a", 3));
    create_watch(&mut stream, watch_request("a", 5));
    let expected = ["0 created r5", "1 created r5", "0 canceled compacted 4 r0", "1 +a@5 r5"];
    assert_eq!(responses(&mut stream, &mut world), expected);
    stream.send(&WatchRequest { request_union: Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 })) });
    create_watch(&mut stream, watch_request("a", -1));
    assert_eq!(responses(&mut stream, &mut world), ["0 canceled r5", "-1 created canceled r5"]);
}

#[test]
fn watch_from_a_future_revision_gets_no_older_events_and_no_progress() {
    let mut world = World::new();
    let mut stream = open_watch_stream(&mut world);
    create_watch(&mut stream, WatchCreateRequest { progress_notify: true, ..watch_request("a", 4) });
    request_progress(&mut stream);
    world.put("a", "1");
    world.advance_time(Nanos::secs(20));
    assert_eq!(responses(&mut stream, &mut world), ["0 created r1"]);
    world.put("a", "2");
    world.put("a", "3");
    assert_eq!(responses(&mut stream, &mut world), ["0 +a@4 r4"]);
}

#[test]
fn progress_is_sent_on_request_and_with_progress_notify() {
    let mut world = World::new();
    let mut stream = open_watch_stream(&mut world);
    // A progress request gets a response even if the stream has no watches and the store is empty.
    request_progress(&mut stream);
    assert_eq!(responses(&mut stream, &mut world), ["-1 r1"]);
    create_watch(&mut stream, watch_request("a", 0));
    create_watch(&mut stream, WatchCreateRequest { progress_notify: true, ..watch_request("b", 0) });
    request_progress(&mut stream);
    assert_eq!(responses(&mut stream, &mut world), ["0 created r1", "1 created r1", "-1 r1"]);
    world.put("c", "1");
    request_progress(&mut stream);
    assert_eq!(responses(&mut stream, &mut world), ["-1 r2"]);
    world.put("c", "2");
    world.advance_time(Nanos::secs(5));
    assert_eq!(responses(&mut stream, &mut world), ["1 r3"]);
}

#[test]
fn progress_never_runs_ahead_of_an_event() {
    let mut world = World::new();
    (0..40).for_each(|number| _ = world.put("a", &"v".repeat(number * 10)));
    let mut stream = open_watch_stream(&mut world);
    create_watch(&mut stream, watch_request("a", 2));
    request_progress(&mut stream);
    let mut next_revision = 2;
    let mut progress = None;
    while let Some(response) = stream.next::<WatchResponse>(&mut world) {
        for event in &response.events {
            assert_eq!(event.kv.as_ref().unwrap().mod_revision, next_revision);
            next_revision += 1;
        }
        if response.watch_id == -1 {
            progress = response.header.map(|header| header.revision);
            assert_eq!((next_revision, progress), (42, Some(41)));
        }
    }
    assert!(progress.is_some());
}

#[test]
fn requested_progress_waits_for_watches_that_were_created_meanwhile() {
    let mut world = World::new();
    (0..9).for_each(|_| _ = world.put("a", &"v".repeat(1000)));
    let mut stream = open_watch_stream(&mut world);
    create_watch(&mut stream, watch_request("b", 0));
    assert_eq!(responses(&mut stream, &mut world), ["0 created r10"]);
    request_progress(&mut stream);
    create_watch(&mut stream, watch_request("a", 8));
    let expected = ["1 created r10", "1 +a@8 r8", "1 +a@9 r9", "1 +a@10 r10", "-1 r10"];
    assert_eq!(responses(&mut stream, &mut world), expected);
    // The progress request gets no response while the start revision of any watch is in the future.
    request_progress(&mut stream);
    create_watch(&mut stream, watch_request("a", 99));
    assert_eq!(responses(&mut stream, &mut world), ["2 created r10"]);
}

#[test]
fn requested_progress_does_not_wait_for_a_watch_that_has_ended() {
    let mut world = compacted_world();
    let mut stream = open_watch_stream(&mut world);
    create_watch(&mut stream, watch_request("a", 3));
    request_progress(&mut stream);
    assert_eq!(responses(&mut stream, &mut world), ["0 created r5", "0 canceled compacted 4 r0", "-1 r5"]);
}

#[test]
fn large_revision_is_fragmented_only_on_request() {
    let mut world = World::new();
    let put = |key| PutRequest { key: bytes(key), value: bytes(&"v".repeat(380_000)), ..Default::default() };
    let puts = ["a", "b", "c", "d"].map(|key| RequestOp { request: Some(Request::RequestPut(put(key))) });
    let transaction = TxnRequest { success: puts.into(), ..Default::default() };
    assert!(world.call::<TxnResponse>("/etcdserverpb.KV/Txn", &transaction).is_ok());
    for (fragment, events) in
        [(false, vec!["0 +a@2 +b@2 +c@2 +d@2 r2"]), (true, vec!["0 part +a@2 +b@2 +c@2 r2", "0 +d@2 r2"])]
    {
        let mut stream = open_watch_stream(&mut world);
        create_watch(&mut stream, WatchCreateRequest { fragment, range_end: bytes("\0"), ..watch_request("a", 2) });
        assert_eq!(responses(&mut stream, &mut world)[1..], events);
    }
}

#[test]
fn prev_kv_is_complete_or_the_watch_is_canceled() {
    for (reply_bytes_max, is_served) in [(16 << 20, true), (4 << 20, false)] {
        let mut world = World::new();
        world.set_limits(crate::Limits { reply_bytes_max, ..Default::default() });
        (0..12).for_each(|key| _ = world.put(&format!("{key}"), &"v".repeat(1 << 19)));
        let mut stream = open_watch_stream(&mut world);
        create_watch(
            &mut stream,
            WatchCreateRequest { range_end: bytes("\0"), prev_kv: true, ..watch_request("0", 0) },
        );
        assert_eq!(responses(&mut stream, &mut world), ["0 created r13"]);
        let delete = DeleteRangeRequest { key: bytes("0"), range_end: bytes("\0"), prev_kv: false };
        assert!(world.call::<DeleteRangeResponse>("/etcdserverpb.KV/DeleteRange", &delete).is_ok());
        let response: WatchResponse = stream.next(&mut world).unwrap();
        let with_prev_kv = response.events.iter().filter(|event| event.prev_kv.is_some()).count();
        let reason = "limit `clients_memory` in `ios_limit_refusals_total`: \
                      the events of revision 14 have more than 4 MiB; raise `memory`";
        let expected = if is_served { (12, false, "") } else { (0, true, reason) };
        assert_eq!((with_prev_kv, response.canceled, &*response.cancel_reason), expected);
    }
}

#[test]
fn a_learner_serves_watches_with_and_without_a_start_revision() {
    let mut world = World::new();
    world.role = ReportedRole::Learner;
    let mut stream = open_watch_stream(&mut world);
    create_watch(&mut stream, watch_request("a", 1));
    create_watch(&mut stream, watch_request("a", 0));
    assert_eq!(responses(&mut stream, &mut world), ["0 created r1", "1 created r1"]);
}

#[test]
fn a_burst_of_progress_requests_causes_one_node_request_per_watch() {
    let mut world = World::new();
    let mut stream = open_watch_stream(&mut world);
    (0..50).for_each(|_| create_watch(&mut stream, watch_request("a", 0)));
    assert_eq!(responses(&mut stream, &mut world).len(), 50);
    world.requests.clear();
    (0..50).for_each(|_| request_progress(&mut stream));
    assert_eq!(responses(&mut stream, &mut world), ["-1 r1"]);
    assert_eq!(world.requests.len(), 50);
}

#[test]
fn requested_progress_is_that_of_the_slowest_watch() {
    let mut world = World::new();
    let mut stream = open_watch_stream(&mut world);
    ["a", "b"].into_iter().for_each(|key| create_watch(&mut stream, watch_request(key, 2)));
    assert_eq!(responses(&mut stream, &mut world), ["0 created r1", "1 created r1"]);
    let tags = Vec::from_iter(world.watches.keys().copied());
    let connection = world.watches[&tags[0]].connection;
    world.paused_connections.push(connection);
    request_progress(&mut stream);
    world.run();
    world.put("a", "1");
    for (tag, next) in tags.into_iter().zip([2, 3]) {
        let progress = ClientResponse::Events { tag, from: Revision(2), next: Revision(next), payload: bytes("") };
        world.gateway.on_node_response(world.now, connection, progress);
    }
    world.paused_connections.clear();
    assert_eq!(responses(&mut stream, &mut world), ["-1 r1", "0 +a@2 r2"]);
}

#[test]
fn watch_that_is_reopened_inside_a_revision_repeats_no_event() {
    let mut world = World::new();
    world.store = Store::with_work_limits(Default::default(), WorkLimits { reply_bytes: 1024, ..WorkLimits::DEFAULT });
    let mut stream = open_watch_stream(&mut world);
    create_watch(&mut stream, WatchCreateRequest { range_end: bytes("\0"), ..watch_request("a", 2) });
    assert_eq!(responses(&mut stream, &mut world), ["0 created r1"]);
    world.paused_connections.extend(world.watches.values().map(|watch| watch.connection));
    let put = |key| PutRequest { key: bytes(key), value: bytes(&"v".repeat(2000)), ..Default::default() };
    let success = ["a", "b"].map(|key| RequestOp { request: Some(Request::RequestPut(put(key))) }).into();
    assert!(world.call::<TxnResponse>("/etcdserverpb.KV/Txn", &TxnRequest { success, ..Default::default() }).is_ok());
    world.paused_connections.clear();
    world.serve_watches();
    assert!(world.watches.values().all(|watch| watch.next.offset == 1), "the node has sent one of two events");
    world.reject_watches(&Rejection::NotReady);
    world.run();
    world.advance_time(Nanos::secs(1));
    assert_eq!(responses(&mut stream, &mut world), ["0 +a@2 +b@2 r2"]);
}

#[test]
fn the_watches_of_an_old_call_never_share_their_connection_with_a_new_call() {
    // At a million calls a second, the last of these calls starts after 71 years.
    let calls = (1..=51).flat_map(|exponent| [(1 << exponent) - 1, 1 << exponent]).map(CallId);
    let connections: Vec<_> = calls.map(watch_connection).collect();
    assert!(connections.is_sorted_by(|earlier, later| earlier < later), "{connections:?}");
    assert!(!connections.into_iter().any(belongs_to_session));
}
