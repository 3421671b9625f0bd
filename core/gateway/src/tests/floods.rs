//! Tests that limit the work and the memory that an unauthenticated client can cause in `h2` and `hyper`.

use super::{World, users::world_with_auth};
use bytes::Bytes;
use http::Response;
use iosdb_core::ConnectionId;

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
