//! Tests that limit the work and the memory that one client can cause in `h2` and `hyper`.

use super::{CONNECTION, World, users::world_with_auth};
use crate::{Limits, messages::etcdserverpb::PutRequest};
use bytes::Bytes;
use http::Response;
use iosdb_core::{Caller, ConnectionId, message::Body, work::Work};

const FLOOD: ConnectionId = ConnectionId(100);
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// `POST http://…/`, from the static table of HPACK.
const POST: &[u8] = b"\x83\x86\x84";

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Frames for the first `count` streams of a connection.
fn for_streams(count: u32, frames: impl Fn(u32) -> Vec<u8>) -> Vec<u8> {
    (0..count).flat_map(|number| frames(2 * number + 1)).collect()
}

/// Calls of an unknown method. The member rejects each before its end, and so resets its stream.
fn rejected_calls(count: u32) -> Vec<u8> {
    let headers = [POST, b"\x0f\x10\x10application/grpc"].concat();
    for_streams(count, |stream| frame(HEADERS, END_HEADERS, stream, &headers))
}

/// Requests with more than 16 KiB of headers, in a few bytes each. `h2` rejects them without telling the gateway.
fn oversized_requests(count: u32) -> Vec<u8> {
    let long_header = [&b"\x40\x01a\x7f\xff\x1d"[..], &[b'b'; 3966]].concat();
    for_streams(count, |stream| {
        let definition = if stream == 1 { &long_header[..] } else { b"" };
        frame(HEADERS, END_HEADERS | END_STREAM, stream, &[POST, definition, &[0xbe; 5]].concat())
    })
}

/// Passes `bytes` to the gateway as the driver does, for as long as it takes input. Returns how many it has taken.
fn send(world: &mut World, connection: ConnectionId, bytes: &[u8]) -> usize {
    let mut sent = 0;
    for chunk in bytes.chunks(4 << 10) {
        if !world.gateway.accepts_input(connection) {
            break;
        }
        world.gateway.receive(connection, chunk);
        world.gateway.run_iteration(world.now, world.member());
        sent += chunk.len();
    }
    sent
}

/// A world with authentication, and the HTTP/2 connection [`FLOOD`], which has no user.
fn world_with_connection() -> World {
    let mut world = world_with_auth();
    world.gateway.connect(FLOOD);
    send(&mut world, FLOOD, PREFACE);
    world
}

#[test]
fn only_recently_reset_streams_are_remembered() {
    let world = &mut world_with_connection();
    send(world, FLOOD, &rejected_calls(3000));
    world.gateway.take_output(FLOOD);
    // `h2` ignores data on a stream that it remembers, and resets any other stream again.
    let mut is_remembered = |stream| {
        send(world, FLOOD, &frame(DATA, 0, stream, b"x"));
        world.gateway.take_output(FLOOD).is_empty()
    };
    assert!(is_remembered(5999));
    assert!(!is_remembered(1));
}

#[test]
fn memory_that_h2_keeps_counts_toward_the_limit_for_unauthenticated_connections() {
    let open_streams = for_streams(1000, |stream| frame(HEADERS, END_HEADERS, stream, POST));
    let cancellations = for_streams(1000, |stream| frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]));
    let endless_header = frame(HEADERS, 0, 1, &[POST, b"\x00\x01a\x7f\xff\xff\x0f"].concat());
    for (name, input, bytes_min) in [
        ("reset streams", rejected_calls(2000), 2000 * 400),
        ("ended streams", [open_streams, cancellations].concat(), 1000 * 400),
        ("incomplete headers", [endless_header, frame(CONTINUATION, 0, 1, &[b'a'; 16_000]).repeat(5)].concat(), 80_000),
    ] {
        let world = &mut world_with_connection();
        assert_eq!(send(world, FLOOD, &input), input.len(), "{name}");
        world.gateway.take_output(FLOOD);
        assert!(world.gateway.take_closed_connections().is_empty(), "{name}");
        assert!(world.gateway.memory_of_unauthenticated(FLOOD) >= bytes_min, "{name}");
    }
}

#[test]
fn unread_responses_of_h2_stop_the_input_of_an_unauthenticated_connection() {
    let world = &mut world_with_connection();
    let requests = oversized_requests(40_000);
    assert!(send(world, FLOOD, &requests) < requests.len());
}

#[test]
fn unread_responses_of_h2_count_as_memory() {
    let world = &mut World::new();
    world.gateway.connect(FLOOD);
    send(world, FLOOD, &[PREFACE, &oversized_requests(40_000)].concat());
    assert!(world.gateway.memory() > 4 << 20);
}

#[test]
fn input_that_has_piled_up_behind_blocked_requests_is_parsed_over_many_iterations() {
    const CONNECTIONS: u64 = 50;
    let world = &mut world_with_auth();
    world.run();
    let blocked_request = b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let unknown_methods = b"GET /v3/none HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(1000);
    for connection in (0..CONNECTIONS).map(|number| ConnectionId(FLOOD.0 + number)) {
        world.gateway.connect(connection);
        send(world, connection, blocked_request);
        let sent = send(world, connection, &unknown_methods);
        assert!(sent <= 8 << 10, "{sent}");
    }
    for request in world.gateway.take_requests() {
        world.gateway.respond_to(request.id, Response::new(Bytes::new()));
    }
    let mut responses = 0;
    while world.gateway.is_active() {
        world.gateway.run_iteration(world.now, world.member());
        let total = world.gateway.responses().get(&404).copied().unwrap_or(0);
        assert!(total - responses <= 500, "{} responses in one turn", total - responses);
        responses = total;
    }
    assert!(responses >= CONNECTIONS * 90, "{responses}");
}

/// The headers of a call of `MemberList`. The first stream adds its fields to the table of HPACK, so that the others
/// need a byte for each.
fn member_list(stream: u32) -> Vec<u8> {
    let fields =
        [(":path", "/etcdserverpb.Cluster/MemberList"), ("content-type", "application/grpc"), ("token", "secret.4")];
    let spell = |(name, value): (&str, &str)| {
        [&[0x40, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
    };
    let fields = if stream == 1 { fields.map(spell).concat() } else { vec![0xc0, 0xbf, 0xbe] };
    let headers = frame(HEADERS, END_HEADERS, stream, &[&POST[..2], &fields].concat());
    [headers, frame(DATA, END_STREAM, stream, &[0; 5])].concat()
}

fn started_calls(world: &World) -> u64 {
    world.gateway.call_counts().methods().map(|(_, counts)| counts.started).sum()
}

#[test]
fn calls_that_are_cancelled_at_once_are_started_over_many_iterations() {
    const CONNECTIONS: u64 = 8;
    const CALLS: u32 = 1500;
    let world = &mut World::new();
    let calls =
        for_streams(CALLS, |stream| [member_list(stream), frame(RST_STREAM, 0, stream, &[0, 0, 0, 8])].concat());
    for connection in (0..CONNECTIONS).map(|number| ConnectionId(FLOOD.0 + number)) {
        world.gateway.connect(connection);
        world.gateway.receive(connection, &[PREFACE, &calls].concat());
    }
    let mut started = 0;
    while world.gateway.is_active() {
        // A server runs the gateway up to four times in one iteration of its loop.
        let mut budget = Limits::default().work_per_turn as Work;
        for _ in 0..4 {
            budget = budget.saturating_sub(world.gateway.run_within(world.now, world.member(), budget));
        }
        world.serve_requests();
        let total = started_calls(world);
        // The budget pays for about 350 calls, and the last 16 KiB that are parsed may add 390.
        assert!(total - started <= 800, "{} calls in one iteration", total - started);
        started = total;
    }
    assert_eq!(started, CONNECTIONS * u64::from(CALLS));
}

#[test]
fn a_call_does_not_wait_behind_the_calls_of_another_connection_from_its_address() {
    let world = &mut world_with_auth();
    let host = Caller::from_address(([10, 0, 0, 7], 1).into());
    world.gateway.set_caller(CONNECTION, host.clone());
    world.gateway.connect(FLOOD);
    world.gateway.set_caller(FLOOD, host);
    world.gateway.receive(FLOOD, &[PREFACE, &member_list(1)].concat());
    world.run();
    let calls: Vec<u8> = (1..8000).flat_map(|number| member_list(2 * number + 1)).collect();
    world.gateway.receive(FLOOD, &calls);
    while started_calls(world) < 8000 {
        world.gateway.run_iteration(world.now, world.member());
        world.gateway.take_output(FLOOD);
    }
    let mut call = world.open("/etcdserverpb.KV/Put", &[("token", "secret.4")]);
    call.send(&PutRequest { key: "k".into(), ..Default::default() });
    call.close();
    world.client.advance().unwrap();
    world.gateway.receive(CONNECTION, &world.client.take_output());
    world.requests.clear();
    for _ in 0..4 {
        world.gateway.run_iteration(world.now, world.member());
        world.serve_requests();
    }
    assert!(world.requests.iter().any(|(_, request)| matches!(request.body, Body::Write { .. })));
}

#[test]
fn input_is_not_parsed_faster_than_its_calls_begin_to_run() {
    let world = &mut World::new();
    world.gateway.connect(FLOOD);
    world.gateway.receive(FLOOD, &[PREFACE, &for_streams(8000, member_list)].concat());
    while started_calls(world) < 8000 {
        world.gateway.run_iteration(world.now, world.member());
        world.gateway.take_output(FLOOD);
        world.serve_requests();
        // Each call sends a request at its first poll. One slice of the input holds 585 calls.
        let backlog = started_calls(world).saturating_sub(world.requests.len() as u64);
        assert!(backlog <= 512 + 600, "{backlog} calls have not run");
    }
}

fn ended_calls(world: &World) -> u64 {
    world.gateway.call_counts().methods().map(|(_, counts)| counts.ended.iter().sum::<u64>()).sum()
}

#[test]
fn the_calls_of_closed_connections_are_cancelled_over_many_iterations() {
    const CONNECTIONS: u64 = 8;
    const CALLS: u32 = 1000;
    let world = &mut World::new();
    let connections = || (0..CONNECTIONS).map(|number| ConnectionId(FLOOD.0 + number));
    for connection in connections() {
        world.gateway.connect(connection);
        world.gateway.receive(connection, &[PREFACE, &for_streams(CALLS, member_list)].concat());
    }
    // The node never responds, so the calls stay open.
    let run_iteration = |world: &mut World| {
        world.gateway.run_iteration(world.now, world.member());
        world.gateway.take_inputs(&mut Vec::new());
    };
    while world.gateway.is_active() {
        run_iteration(world);
    }
    assert_eq!((started_calls(world), ended_calls(world)), (8000, 0));
    connections().for_each(|connection| world.gateway.disconnect(connection));
    assert_eq!(world.gateway.memory(), 0);
    let mut ended = 0;
    loop {
        let total = ended_calls(world);
        // The budget pays for 512 calls, and the last turn of a connection may add 64.
        assert!(total - ended <= 512 + 64, "{} calls were cancelled at once", total - ended);
        ended = total;
        if !world.gateway.is_active() {
            break;
        }
        run_iteration(world);
    }
    assert_eq!((ended, world.gateway.memory()), (8000, 0));
}
