//! Tests of several protocols at one address: protocol detection, and the limits that the protocols share.

use super::{fixture_with, fixture_with_connections, starting_fixture};
use bytes::Bytes;
use iosdb_core::{
    Input, Nanos,
    message::{Body, ClientRequest, ClientResponse, Rejection, RequestKey},
};
use iosdb_server::{
    ClientLimits,
    gateway::Scope,
    testing::{Fixture, frame, is_closed, responses},
};
use std::{
    io::{Read, Write},
    net::TcpStream,
};

/// An HTTP/1.1 request, after which the connection stays open.
const KEEP_ALIVE: &[u8] = b"GET /livez HTTP/1.1\r\nHost: h\r\n\r\n";
/// The HTTP/2 preface, followed by an empty SETTINGS frame.
const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const RANGE: &str = "POST /v3/kv/range HTTP/1.0\r\nContent-Length: 14\r\n\r\n{\"key\":\"YQ==\"}";

/// Connects and sends `request` in chunks of `chunk_size` bytes. Returns the connection and the first bytes of the
/// response.
fn exchange(fixture: &mut Fixture, request: &[u8], chunk_size: usize) -> (TcpStream, [u8; 9]) {
    let mut socket = fixture.connect();
    for chunk in request.chunks(chunk_size) {
        socket.write_all(chunk).unwrap();
        fixture.run_iteration();
    }
    socket.set_nonblocking(true).unwrap();
    let mut response = [0; 9];
    fixture.run_until(|_| socket.peek(&mut response).is_ok_and(|length| length == response.len()));
    (socket, response)
}

#[test]
fn protocol_is_detected_when_bytes_arrive_one_at_a_time() {
    let mut fixture = fixture_with_connections(10);
    assert_eq!(&exchange(&mut fixture, KEEP_ALIVE, 1).1, b"HTTP/1.1 ");
    assert_eq!(exchange(&mut fixture, HTTP2, 1).1[3], 4, "a SETTINGS frame");
    assert!(fixture.inputs.is_empty(), "{:?}", fixture.inputs);
    let mut native = fixture.connect();
    let payload = Bytes::from_static(KEEP_ALIVE);
    let body = Body::Read { mode: iosdb_core::message::ReadMode::Leader, payload };
    for byte in frame(&ClientRequest::new(1, body.clone())) {
        native.write_all(&[byte]).unwrap();
        fixture.run_iteration();
    }
    fixture.run_until(|fixture| !fixture.inputs.is_empty());
    let Some(Input::Client { request, .. }) = fixture.inputs.pop_front() else { panic!() };
    assert_eq!((request.body, request.caller.borrowed().address()), (body, native.local_addr().ok()));
}

#[test]
fn frame_in_an_http_body_is_not_a_native_request() {
    let mut fixture = fixture_with_connections(10);
    let mut socket = fixture.connect();
    let hello = frame(&ClientRequest::new(1, Body::Hello));
    write!(socket, "POST /nothing HTTP/1.0\r\nContent-Length: {}\r\n\r\n", hello.len()).unwrap();
    fixture.run_iterations(2);
    socket.write_all(&hello).unwrap();
    assert!(fixture.read_to_end(&mut socket).contains(" 404 ") && fixture.inputs.is_empty());
}

#[test]
fn one_connection_limit_counts_all_protocols_and_addresses() {
    let mut fixture = fixture_with_connections(3);
    let mut native = fixture.connect();
    fixture.identify(&mut native);
    let (mut http1, _) = exchange(&mut fixture, KEEP_ALIVE, 99);
    fixture.now = fixture.now + Nanos::millis(500);
    fixture.listen(Scope::Full);
    let (mut http2, _) = exchange(&mut fixture, HTTP2, 99);

    let mut fourth = fixture.connect();
    fourth.write_all(&frame(&ClientRequest::new(5, Body::Register))).unwrap();
    let rejected = [ClientResponse::Rejected { request: RequestKey::Tag(5), rejection: Rejection::OVERLOADED }];
    fixture.run_until(|_| responses(&mut fourth) == rejected);
    assert_eq!((fixture.get("/keys/a").0, &fixture.send_request(RANGE)[9..12]), (503, "429"));
    assert_eq!(
        (fixture.get("/readyz").0, fixture.get("/metrics").0),
        (200, 200),
        "probes are answered even when the connection limit is reached"
    );
    assert_eq!((fixture.rejections().connections, fixture.inputs.len()), (5, 0));

    // The HTTP/1.1 connection is evicted. The native connection is older but stays, because it may be waiting for a
    // watch event.
    fixture.now = fixture.now + Nanos::secs(2);
    let mut fifth = fixture.connect();
    fixture.run_until(|_| is_closed(&mut http1));
    fixture.identify(&mut fifth);
    assert!(!is_closed(&mut native) && !is_closed(&mut http2));
    assert_eq!(fixture.rejections().connections, 5);
}

#[test]
fn one_memory_budget_covers_all_protocols() {
    const KIB: usize = 1 << 10;
    let upload = |fixture: &mut Fixture, socket: &mut TcpStream, bytes: &[u8]| {
        for chunk in bytes.chunks(32 * KIB) {
            socket.write_all(chunk).unwrap();
            fixture.run_iteration();
        }
    };
    // Either connection alone fits into the budget, but both together do not. The connection that holds more memory is
    // closed.
    for (native_bytes, http_bytes) in [(1000 * KIB, 500 * KIB), (250 * KIB, 1200 * KIB)] {
        let mut fixture = fixture_with(ClientLimits { connections: 9, memory: 1400 * KIB, ..ClientLimits::default() });
        let mut native = fixture.connect();
        let mut http = fixture.connect();
        fixture.identify(&mut native);
        let payload = vec![0; native_bytes].into();
        let read = frame(&ClientRequest::new(1, Body::Read { mode: iosdb_core::message::ReadMode::Leader, payload }));
        let read = &read[..read.len() - 1];
        let head = format!("PUT /keys/a HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n", http_bytes + 1);
        let put = [head.as_bytes(), &vec![0; http_bytes]].concat();
        let mut both = [(&mut native, read), (&mut http, &put[..])];
        both.sort_by_key(|(_, bytes)| bytes.len());
        let [(small, small_data), (large, large_data)] = both;
        upload(&mut fixture, large, large_data);
        fixture.run_until(|fixture| fixture.memory().used as usize >= large_data.len() - KIB);
        upload(&mut fixture, small, small_data);
        fixture.run_until(|_| is_closed(large));
        assert!(!is_closed(small));
        assert!(!fixture.memory().exceeds(100), "{:?}", fixture.memory());
        assert_eq!(fixture.rejections().out_of_memory, 1);
    }
}

#[test]
fn metrics_address_serves_no_keys() {
    let mut fixture = fixture_with_connections(10);
    fixture.listen(Scope::Monitoring);
    for path in ["/metrics", "/livez", "/readyz", "/health", "/version"] {
        assert_eq!(fixture.get(path).0, 200, "{path}");
    }
    assert_eq!(
        (fixture.get("/keys/a").0, fixture.get("/request/get/a").0, &fixture.send_request(RANGE)[9..12]),
        (403, 403, "403")
    );
    assert!(fixture.send_request(frame(&ClientRequest::new(1, Body::Hello))).starts_with("HTTP/1.1 400 "));
    assert!(fixture.inputs.is_empty(), "{:?}", fixture.inputs);
}

/// A member is "opening" while its node is still reading its state from disk.
#[test]
fn member_that_is_opening_serves_probes_and_rejects_requests() {
    let mut fixture = starting_fixture(ClientLimits::default());
    let paths = ["/livez", "/readyz", "/health", "/metrics", "/request/get/A", "/v3/kv/range"];
    let (pages, native, http2) = fixture.serve_while_opening(|address| {
        let send = |request: &[u8]| {
            let mut socket = TcpStream::connect(address).unwrap();
            let mut response = Vec::new();
            socket.write_all(request).unwrap();
            socket.read_to_end(&mut response).unwrap();
            response
        };
        let get = |path| String::from_utf8(send(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())).unwrap();
        (paths.map(get), send(&frame(&ClientRequest::new(3, Body::Members))), send(HTTP2))
    });
    assert_eq!(pages.each_ref().map(|page| &page[9..12]), ["200", "503", "503", "503", "503", "405"]);
    assert!(pages[1].contains("not ready: opening") && pages[4].contains("not done: opening"), "{pages:?}");
    let rejection = ClientResponse::Rejected { request: RequestKey::Tag(3), rejection: Rejection::NotReady };
    assert_eq!(native, frame(&rejection), "the connection closes after the refusal");
    assert_eq!(http2, b"", "without a SETTINGS frame, a gRPC client chooses another member");
}

#[test]
fn metrics_address_has_a_small_share_of_the_connections() {
    let mut fixture = fixture_with_connections(8);
    let client_address = fixture.address;
    fixture.listen(Scope::Monitoring);
    let _metrics_connections = [(); 8].map(|()| exchange(&mut fixture, HTTP2, 99));
    assert_eq!(fixture.get("/livez").0, 200);
    assert_eq!(&fixture.send_request("POST /metrics HTTP/1.0\r\nContent-Length: 9999\r\n\r\n")[9..12], "413");
    fixture.address = client_address;
    assert_eq!((fixture.get("/keys/").0, fixture.rejections().connections), (400, 0));
}

#[test]
fn metrics_connections_are_closed_first_when_memory_is_short() {
    let mut fixture = fixture_with(ClientLimits { memory: 20_000, ..ClientLimits::default() });
    let mut client = fixture.connect();
    write!(client, "PUT /keys/a HTTP/1.0\r\nContent-Length: 99999\r\n\r\n{:15000}", "").unwrap();
    fixture.listen(Scope::Monitoring);
    let mut metrics_client = fixture.connect();
    write!(metrics_client, "POST /metrics HTTP/1.0\r\nContent-Length: 9\r\nA: {:a<9000}\r\n\r\n", "").unwrap();
    fixture.run_until(|_| is_closed(&mut metrics_client));
    assert!(!is_closed(&mut client));
}

/// A connection is "identified" once its first request has arrived. An unidentified connection is closed after a
/// timeout.
#[test]
fn complete_http_head_or_http2_preface_identifies_a_connection() {
    let mut fixture = fixture_with_connections(10);
    let mut sockets =
        [&b"GET /livez HT"[..], b"PUT /keys/a HTTP/1.0\r\nContent-Length: 9\r\n\r\nx", HTTP2].map(|first| {
            let mut socket = fixture.connect();
            socket.write_all(first).unwrap();
            socket
        });
    fixture.run_until(|fixture| fixture.http_connection_count() == 3);
    fixture.now = fixture.now + Nanos::secs(6);
    fixture.run_until(|_| is_closed(&mut sockets[0]));
    assert!(!is_closed(&mut sockets[1]) && !is_closed(&mut sockets[2]));
}

#[test]
fn connection_above_the_limit_evicts_an_idle_connection() {
    let mut fixture = fixture_with_connections(1);
    let (mut idle, _) = exchange(&mut fixture, KEEP_ALIVE, 99);
    let mut over_limit = fixture.connect();
    fixture.run_until(|fixture| fixture.connection_count() == 2);
    fixture.now = fixture.now + Nanos::secs(2);
    over_limit.write_all(&frame(&ClientRequest::new(5, Body::Register))).unwrap();
    fixture.run_until(|fixture| !fixture.inputs.is_empty() && is_closed(&mut idle));
}

#[test]
fn stream_that_exhausts_memory_is_aborted_but_its_connection_survives() {
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
    };
    // `:method: POST`, `:scheme: http`, the path and the content type.
    let headers = b"\x83\x86\x04\x14/etcdserverpb.KV/Put\x0f\x10\x10application/grpc";
    let mut fixture = fixture_with(ClientLimits { memory: 40_000, ..ClientLimits::default() });
    let (mut socket, _) = exchange(&mut fixture, HTTP2, 99);
    socket.write_all(&[frame(1, 4, 1, headers), frame(1, 4, 3, headers)].concat()).unwrap();
    // The beginning of a message of 1 MiB.
    socket.write_all(&frame(0, 0, 1, &[0, 0, 16, 0, 0])).unwrap();
    for _ in 0..3 {
        socket.write_all(&frame(0, 0, 1, &[0; 16_000])).unwrap();
        fixture.run_iteration();
    }
    fixture.run_until(|fixture| {
        fixture.get("/metrics").1.contains("ios_limit_refusals_total{limit=\"clients_memory\"} 1\n")
    });
    fixture.run_iteration();
    assert!(!is_closed(&mut socket));
    assert!(!fixture.memory().exceeds(100), "{:?}", fixture.memory());
    assert_eq!(fixture.rejections().out_of_memory, 0);
    assert!(fixture.has_active_call(), "the other call stays");
    assert!(fixture.get("/metrics").1.contains("ios_limit_refusals_total{limit=\"clients_memory\"} 1\n"));
}

#[test]
fn unauthenticated_clients_share_a_sixteenth_of_the_memory_and_the_largest_is_closed() {
    let mut fixture = fixture_with(ClientLimits { memory: 1 << 20, ..ClientLimits::default() });
    fixture.enable_auth();
    let mut sockets = [9000, 15_000, 9000, 9000, 9000, 9000, 9000].map(|length| {
        let mut socket = fixture.connect();
        write!(socket, "PUT /keys/a HTTP/1.0\r\nContent-Length: 9\r\nA: {:a<length$}\r\n\r\n", "").unwrap();
        socket
    });
    fixture.run_until(|_| is_closed(&mut sockets[1]));
    assert_eq!(fixture.connection_count(), 6);
}
