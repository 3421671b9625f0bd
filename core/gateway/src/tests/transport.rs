//! Tests of connections, calls, and the maintenance and health methods.

use super::{CONNECTION, World, bytes, failure};
use crate::{
    Code, Scope,
    database::Database,
    messages::etcdserverpb::{
        CompactionRequest, CompactionResponse, HashKvRequest, HashKvResponse, MemberAddRequest, MemberAddResponse,
        MoveLeaderRequest, MoveLeaderResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, SnapshotRequest,
        SnapshotResponse, StatusRequest, StatusResponse, WatchCreateRequest, WatchRequest, WatchResponse,
        watch_request::RequestUnion,
    },
    services::health::{HealthCheckRequest, HealthCheckResponse, HealthListResponse},
};
use iosdb_core::{ConnectionId, Nanos, message::ReportedRole};
use prost::Message;
use sha2::{Digest, Sha256};
use std::io::{Cursor, Write};

#[test]
fn bytes_may_arrive_one_by_one() {
    let mut world = World::new();
    world.chunk_bytes_max = 1;
    assert_eq!(world.put("a", "1"), 2);
    let value = "v".repeat(3000);
    assert_eq!(world.put("a", &value), 3);
    let response = world.range(&RangeRequest { key: bytes("a"), ..Default::default() }).unwrap();
    assert_eq!(response.kvs[0].value, value);
}

#[test]
fn invalid_message_ends_only_its_own_call() {
    let mut world = World::new();
    let cases = [
        (vec![1, 0, 0, 0, 0], Code::Internal, "grpc: compressed flag set with identity or empty encoding"),
        (vec![0, 0, 32, 0, 1], Code::ResourceExhausted, "grpc: received message larger than max (2097153 vs. 2097152)"),
        (vec![0, 0, 0, 0, 1, 0xff], Code::Internal, "the message cannot be decoded"),
    ];
    for (message, code, text) in cases {
        let mut call = world.open("/etcdserverpb.KV/Range", &[]);
        call.send_bytes(message);
        assert_eq!(call.next::<RangeResponse>(&mut world), None);
        assert_eq!(call.failure(), Some((code, text.to_owned())));
    }
    assert_eq!(world.put("a", "1"), 2);
}

#[test]
fn cancelling_calls_before_the_gateway_sees_them_keeps_the_connection() {
    let mut world = World::new();
    let mut calls: Vec<_> = (0..50).map(|_| world.open("/etcdserverpb.KV/Range", &[])).collect();
    // The client sends the calls and their cancellations before the gateway runs again.
    world.client.advance().unwrap();
    calls.iter_mut().for_each(|call| call.sender.send_reset(h2::Reason::CANCEL));
    world.run();
    assert_eq!((world.put("a", "1"), world.gateway.take_closed_connections()), (2, vec![]));
}

#[test]
fn garbage_closes_the_connection() {
    let mut world = World::new();
    world.gateway.connect(ConnectionId(8));
    world.gateway.receive(ConnectionId(8), b"PRI * HTTP/2.0\r\n\r\nGarbage\r\n\r\n");
    world.gateway.run_iteration(world.now, world.member());
    assert_eq!(world.gateway.take_closed_connections().len(), 1);
}

#[test]
fn an_unknown_outcome_is_reported_as_a_timeout() {
    let mut world = World::new();
    world.stalled_requests = Some(Vec::new());
    let mut call = world.open("/etcdserverpb.KV/Put", &[]);
    call.send(&PutRequest { key: bytes("a"), ..Default::default() });
    assert_eq!(call.next::<PutResponse>(&mut world), None);
    world.advance_time(Nanos::secs(7));
    assert_eq!(call.next::<PutResponse>(&mut world), None);
    assert_eq!(call.failure(), Some((Code::Unavailable, "etcdserver: request timed out".to_owned())));
}

#[test]
fn clients_that_require_a_leader_get_an_error_without_one() {
    let mut world = World::new();
    let watch = "/etcdserverpb.Watch/Watch";
    let mut requires_leader = world.open(watch, &[("hasleader", "true")]);
    let mut tolerant = world.open(watch, &[]);
    world.run();
    world.leader = None;
    world.run();
    let mut rejected = world.open(watch, &[("hasleader", "true")]);
    assert_eq!(rejected.next::<StatusResponse>(&mut world), None);
    let no_leader = Some((Code::Unavailable, "etcdserver: no leader".to_owned()));
    assert_eq!(rejected.failure(), no_leader);
    world.advance_time(Nanos::secs(2));
    assert_eq!((requires_leader.next::<StatusResponse>(&mut world), requires_leader.failure()), (None, None));
    world.advance_time(Nanos::secs(2));
    assert_eq!((requires_leader.next::<StatusResponse>(&mut world), requires_leader.failure()), (None, no_leader));
    assert_eq!((tolerant.next::<StatusResponse>(&mut world), tolerant.failure()), (None, None));
}

#[test]
fn write_that_was_sent_never_gets_the_no_leader_error() {
    let mut world = World::new();
    world.stalled_requests = Some(Vec::new());
    let mut call = world.open("/etcdserverpb.KV/Put", &[("hasleader", "true")]);
    call.send(&PutRequest { key: bytes("a"), ..Default::default() });
    world.run();
    world.leader = None;
    world.run();
    world.advance_time(Nanos::secs(4));
    assert_eq!((call.next::<PutResponse>(&mut world), call.failure()), (None, None));
    world.resume_requests();
    assert_eq!(call.next::<PutResponse>(&mut world).unwrap().header.unwrap().revision, 2);
}

#[test]
fn request_waits_as_long_as_its_caller_up_to_a_minute() {
    for (timeout, seconds) in [("20S", 20), ("30000000u", 30), ("99999999H", 60), ("1m", 7), ("soon", 7)] {
        let mut world = World::new();
        world.stalled_requests = Some(Vec::new());
        let mut call = world.open("/etcdserverpb.KV/Put", &[("grpc-timeout", timeout)]);
        call.send(&PutRequest { key: bytes("a"), ..Default::default() });
        world.run();
        for (wait, has_failed) in [(seconds - 1, false), (2, true)] {
            world.advance_time(Nanos::secs(wait));
            assert_eq!(
                (call.next::<PutResponse>(&mut world), call.failure().is_some()),
                (None, has_failed),
                "{timeout}"
            );
        }
    }
}

#[test]
fn move_leader_transfers_to_a_member_id() {
    let mut world = World::new();
    let status = |world: &mut World| {
        world.call::<StatusResponse>("/etcdserverpb.Maintenance/Status", &StatusRequest {}).unwrap()
    };
    assert_eq!(status(&mut world).leader, 2);
    let transfer = |world: &mut World, target_id| {
        let request = MoveLeaderRequest { target_id };
        world.call::<MoveLeaderResponse>("/etcdserverpb.Maintenance/MoveLeader", &request).map(|_| ())
    };
    assert_eq!(transfer(&mut world, 9), failure(Code::FailedPrecondition, "etcdserver: bad leader transferee"));
    assert_eq!(transfer(&mut world, 3), Ok(()));
    assert_eq!(status(&mut world).leader, 3);
}

#[test]
fn move_leader_waits_for_a_leader_that_is_not_ready_yet() {
    for (millis, failure) in [(500, None), (4000, Some(Code::Unavailable))] {
        let mut world = World { rejects_changes: true, ..World::new() };
        let mut call = world.open("/etcdserverpb.Maintenance/MoveLeader", &[]);
        call.send(&MoveLeaderRequest { target_id: 3 });
        world.run();
        world.advance_time(Nanos::millis(millis));
        world.rejects_changes = false;
        world.advance_time(Nanos::millis(100));
        assert_eq!(call.next::<MoveLeaderResponse>(&mut world).is_some(), failure.is_none());
        assert_eq!(call.failure().map(|(code, _)| code), failure);
    }
}

#[test]
fn unsupported_methods_return_errors() {
    let mut world = World::new();
    let mut call = |path| world.call::<MemberAddResponse>(path, &MemberAddRequest::default()).unwrap_err();
    assert_eq!(
        call("/etcdserverpb.Auth/Authenticate"),
        (Code::FailedPrecondition, "etcdserver: authentication is not enabled".to_owned())
    );
    assert_eq!(call("/etcdserverpb.KV/Unheard").0, Code::Unimplemented);
    assert!(world.call::<()>("/etcdserverpb.Auth/AuthDisable", &()).is_ok(), "authentication is already disabled");
}

#[test]
fn the_hash_of_a_revision_does_not_change_with_later_writes() {
    let mut world = World::new();
    world.put("a", "1");
    let hash = |world: &mut World, revision| {
        let response = world.call("/etcdserverpb.Maintenance/HashKV", &HashKvRequest { revision });
        response.map(|response: HashKvResponse| (response.hash, response.hash_revision)).unwrap()
    };
    assert_ne!(hash(&mut world, 1).0, 0, "clients treat 0 as a missing hash");
    let before = hash(&mut world, 0);
    world.put("a", "2");
    assert_eq!((hash(&mut world, 2), before.1), (before, 2));
    assert_ne!(hash(&mut world, 0).0, before.0);
}

#[test]
fn hash_kv_reports_a_compact_revision_of_minus_one_until_the_first_compaction() {
    let mut world = World::new();
    world.put("a", "1");
    let compacted = |world: &mut World| {
        let response = world.call("/etcdserverpb.Maintenance/HashKV", &HashKvRequest { revision: 0 });
        response.map(|response: HashKvResponse| response.compact_revision).unwrap()
    };
    assert_eq!(compacted(&mut world), -1);
    let request = CompactionRequest { revision: 2, physical: false };
    let _: CompactionResponse = world.call("/etcdserverpb.KV/Compact", &request).unwrap();
    assert_eq!(compacted(&mut world), 2);
}

#[test]
fn a_snapshot_ends_with_its_checksum() {
    let mut world = World::new();
    world.put("a", "1");
    let mut call = world.open("/etcdserverpb.Maintenance/Snapshot", &[]);
    call.send(&SnapshotRequest {});
    call.close();
    let parts = std::iter::from_fn(|| call.next::<SnapshotResponse>(&mut world));
    let snapshot = parts.map(|part| part.blob).collect::<Vec<_>>().concat();
    assert_eq!(snapshot.len() % 512, 32);
    let (content, checksum) = snapshot.split_at(snapshot.len() - 32);
    assert_eq!(Sha256::digest(content)[..], *checksum);
    assert!(Database::open(Cursor::new(&snapshot)).unwrap().verify().unwrap());
}

#[test]
fn a_snapshot_call_times_out_only_if_the_member_makes_no_progress() {
    let mut world = World::new();
    let mut call = world.open("/etcdserverpb.Maintenance/Snapshot", &[]);
    call.send(&SnapshotRequest {});
    let failures = [1, 2, 3, 3, 3].map(|written| {
        world.snapshot_written = Some(written);
        world.advance_time(Nanos::secs(20));
        assert_eq!(call.next::<SnapshotResponse>(&mut world), None);
        call.failure().map(|(code, _)| code)
    });
    assert_eq!(failures, [None, None, None, None, Some(Code::Unavailable)]);
}

#[test]
fn a_connection_that_downloads_a_snapshot_may_pause() {
    let mut world = World { snapshot_bytes: 1_100_000, ..World::new() };
    let mut call = world.open("/etcdserverpb.Maintenance/Snapshot", &[]);
    call.send(&SnapshotRequest {});
    // This stream is stalled whatever the size of the client's flow control window.
    let _without_request = world.open("/etcdserverpb.KV/Range", &[]);
    world.run();
    assert!(world.gateway.has_download(CONNECTION));
    assert_eq!(world.gateway.deadline_of(CONNECTION), None);
}

#[test]
fn only_a_stalled_stream_times_out() {
    let mut world = World::new();
    let deadline = |world: &World| world.gateway.deadline_of(CONNECTION);
    world.put("a", "1");
    assert_eq!(deadline(&world), None, "a connection may be idle");
    let mut watch = world.open("/etcdserverpb.Watch/Watch", &[]);
    let mut refreshes = world.open("/etcdserverpb.Lease/LeaseKeepAlive", &[]);
    world.run();
    assert_eq!(deadline(&world), None, "a stream may be silent");
    world.advance_time(Nanos::secs(600));
    let stall = |world: &mut World| {
        world.run();
        assert_eq!(deadline(world), Some(world.now + Nanos::secs(300)));
        assert!(!world.gateway.abort_stalled(world.now, CONNECTION));
        world.advance_time(Nanos::secs(300));
        assert!(world.gateway.abort_stalled(world.now, CONNECTION));
        world.run();
        assert_eq!(deadline(world), None);
    };
    refreshes.send_bytes(vec![0, 0, 0, 0, 9, 1]);
    stall(&mut world);
    let _without_request = world.open("/etcdserverpb.KV/Range", &[]);
    stall(&mut world);
    let create = WatchCreateRequest { key: bytes("a"), ..Default::default() };
    watch.send(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    assert!(watch.next::<WatchResponse>(&mut world).unwrap().created);
}

#[test]
fn the_health_service_follows_readiness() {
    let mut world = World::new();
    world.checks_readiness = true;
    let check = |world: &mut World, service: &str| {
        let response = world.call("/grpc.health.v1.Health/Check", &HealthCheckRequest { service: service.to_owned() });
        response.map(|response: HealthCheckResponse| response.status)
    };
    let mut watch = world.open("/grpc.health.v1.Health/Watch", &[]);
    watch.send(&HealthCheckRequest::default());
    watch.close();
    let mut next = |world: &mut World| {
        world.advance_time(Nanos::secs(1));
        watch.next::<HealthCheckResponse>(world).map(|response| response.status)
    };
    assert_eq!((next(&mut world), next(&mut world)), (Some(1), None));
    assert_eq!(
        (check(&mut world, ""), check(&mut world, "other")),
        (Ok(1), failure(Code::NotFound, "unknown service"))
    );
    world.leader = None;
    assert_eq!((check(&mut world, ""), check(&mut world, "liveness"), next(&mut world)), (Ok(2), Ok(1), Some(2)));
    let list: HealthListResponse = world.call("/grpc.health.v1.Health/List", &()).unwrap();
    assert_eq!(list.statuses[""].status, 2);
}

const GZIP: [(&str, &str); 1] = [("grpc-encoding", "gzip")];

/// Compresses a message, and adds the gRPC prefix: the compression flag and the length.
pub(super) fn gzipped(message: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(message).unwrap();
    let compressed = encoder.finish().unwrap();
    [&[1], &crate::grpc::prefix(compressed.len())[1..], &compressed].concat()
}

#[test]
fn compressed_and_plain_messages_keep_their_order() {
    for chunk_bytes_max in [1, usize::MAX] {
        let mut world = World::new();
        world.chunk_bytes_max = chunk_bytes_max;
        let create = |watch_id| {
            let create = WatchCreateRequest { key: bytes("a"), watch_id, ..Default::default() };
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
        };
        let mut call = world.open("/etcdserverpb.Watch/Watch", &GZIP);
        call.send_bytes(gzipped(&create(1).encode_to_vec()));
        call.send(&create(2));
        call.send_bytes(gzipped(&create(3).encode_to_vec()));
        call.close();
        assert_eq!([(); 3].map(|()| call.next::<WatchResponse>(&mut world).unwrap().watch_id), [1, 2, 3]);
    }
}

#[test]
fn bad_compressed_messages_are_rejected() {
    let mut world = World::new();
    let mut corrupted = gzipped(b"\x0a\x01a");
    *corrupted.last_mut().unwrap() ^= 1;
    for (encoding, message, code, expected_text) in [
        ("gzip", gzipped(&vec![0; (2 << 20) + 1]), Code::ResourceExhausted, "after decompression larger than max"),
        ("gzip", corrupted, Code::Internal, "failed to decompress"),
        ("gzip", gzipped(b"")[..9].to_vec(), Code::Internal, "ends in the middle of a message"),
        ("snappy", gzipped(b""), Code::Unimplemented, "not installed for grpc-encoding \"snappy\""),
    ] {
        let mut call = world.open("/etcdserverpb.KV/Put", &[("grpc-encoding", encoding)]);
        call.send_bytes(message);
        call.close();
        assert_eq!(call.next::<PutResponse>(&mut world), None);
        let failure = call.failure().unwrap();
        assert!(failure.0 == code && failure.1.contains(expected_text), "{failure:?}");
    }
    assert_eq!(world.put("a", "1"), 2);
}

#[test]
fn decompression_is_limited_per_iteration() {
    let mut world = World::new();
    world.reconnect_with(crate::Limits { work_per_turn: 8 << 20, ..Default::default() });
    world.put("a", "opens the session");
    let put = PutRequest { key: bytes("a"), value: vec![0; 1 << 20].into(), ..Default::default() };
    let message = gzipped(&put.encode_to_vec());
    let mut calls: Vec<_> = (0..10).map(|_| world.open("/etcdserverpb.KV/Put", &GZIP)).collect();
    calls.iter_mut().for_each(|call| call.send_bytes(message.clone()));
    world.client.advance().unwrap();
    world.gateway.receive(CONNECTION, &world.client.take_output());
    let run_iteration = |()| {
        assert!(world.gateway.is_active());
        world.gateway.run_iteration(world.now, world.member());
        assert!(world.gateway.memory() < 5 << 20);
        world.serve_requests()
    };
    assert_eq!([(); 5].map(run_iteration), [1; 5]);
}

#[test]
fn learner_serves_only_serializable_reads() {
    let mut world = World::new();
    world.role = ReportedRole::Learner;
    let mut read = |serializable| world.range(&RangeRequest { key: bytes("a"), serializable, ..Default::default() });
    assert!(read(true).is_ok());
    assert_eq!(read(false), failure(Code::Unavailable, "etcdserver: rpc not supported for learner"));
    assert!(world.call::<StatusResponse>("/etcdserverpb.Maintenance/Status", &StatusRequest {}).unwrap().is_learner);
}

/// An HTTP/2 frame. The kinds in these tests are 1 (`HEADERS`), 3 (`RST_STREAM`), 4 (`SETTINGS`) and 9
/// (`CONTINUATION`). The flag 4 is `END_HEADERS`.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

#[test]
fn floods_of_resets_continuations_and_settings_close_the_connection() {
    // POST, http, the path `/`, and the authority `h`.
    let headers = b"\x83\x86\x84\x01\x01h";
    let open_and_reset = |stream| [frame(1, 4, stream, headers), frame(3, 0, stream, &[0, 0, 0, 8])].concat();
    let resets = |count: u32| (0..count).flat_map(|number| open_and_reset(2 * number + 1)).collect::<Vec<u8>>();
    let continuations = |count| [frame(1, 0, 1, headers), frame(9, 0, 1, b"\0\x01a\x01b").repeat(count)].concat();
    for (frames, closed_count) in [
        (resets(10), 0),
        (resets(10_000), 1),
        (continuations(2), 0),
        (continuations(10_000), 1),
        (frame(4, 0, 0, b"").repeat(10), 0),
        (frame(4, 0, 0, b"").repeat(20), 1),
    ] {
        let mut world = World::new();
        world.gateway.connect(ConnectionId(8));
        world.gateway.receive(
            ConnectionId(8),
            &[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(4, 0, 0, b"")[..], &frames].concat(),
        );
        world.gateway.run_iteration(world.now, world.member());
        assert_eq!(world.gateway.take_closed_connections().len(), closed_count, "{} bytes", frames.len());
        assert_eq!(world.put("a", "1"), 2);
    }
}

#[test]
fn a_stream_beyond_the_limit_of_its_connection_is_rejected() {
    for (scope, streams_max) in [(Scope::Monitoring, 32), (Scope::Full, 1 << 16)] {
        let mut world = World::new();
        world.gateway.set_scope(CONNECTION, scope);
        let mut sent = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(4, 0, 0, b"")[..]].concat();
        (0..=streams_max).for_each(|number| sent.extend(frame(1, 4, 2 * number + 1, b"\x83\x86\x84\x01\x01h")));
        world.gateway.receive(CONNECTION, &sent);
        while world.gateway.is_active() {
            world.gateway.run_iteration(world.now, world.member());
        }
        let output = world.gateway.take_output(CONNECTION);
        let rejections = [streams_max - 1, streams_max].map(|number| frame(3, 0, 2 * number + 1, &[0, 0, 0, 7]));
        assert_eq!(
            rejections.map(|rejection| output.windows(rejection.len()).any(|window| window == rejection)),
            [false, true]
        );
    }
}

#[test]
fn a_large_part_of_a_snapshot_is_sent_in_several_messages() {
    let mut world = World { snapshot_bytes: 1_100_000, ..World::new() };
    let mut call = world.open("/etcdserverpb.Maintenance/Snapshot", &[]);
    call.send(&SnapshotRequest {});
    let blobs: Vec<_> =
        std::iter::from_fn(|| call.next::<SnapshotResponse>(&mut world)).map(|response| response.blob).collect();
    assert_eq!(blobs.iter().map(|blob| blob.len()).max(), Some(1 << 20));
    assert!(Database::open(Cursor::new(blobs.concat())).unwrap().verify().unwrap());
}
