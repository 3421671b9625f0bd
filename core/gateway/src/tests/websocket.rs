//! Tests of the JSON gateway over a WebSocket: its messages, its checks of the caller, and hostile clients.

use super::{World, limits::put, users::world_with_auth};
use crate::{Gateway, Limit, Limits, Scope, browsers::HttpRules, transport::RECEIVE_TIMEOUT};
use iosdb_core::{Caller, ConnectionId, Nanos, Principal, message::Body, service::Access};
use iosdb_store::auth::AuthRequest;
use serde_json::{Value, json};
use std::{collections::VecDeque, io::Cursor};
use tungstenite::protocol::frame::FrameHeader;

const CONNECTION: ConnectionId = ConnectionId(9);
const CREATE: &str = r#"{"create_request": {"key": "aw=="}}"#;
const PROGRESS: &str = r#"{"progress_request": {}}"#;
/// The longest request with the default limits.
const REQUEST_MAX: usize = 3 << 20;

// The first byte of a frame consists of the flag `FINAL` and an opcode.
const FINAL: u8 = 0x80;
const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

/// The header of a client's frame, with the mask 1, 2, 3, 4.
fn header(first_byte: u8, length: usize) -> Vec<u8> {
    match length {
        ..126 => vec![first_byte, 0x80 | length as u8, 1, 2, 3, 4],
        _ => [&[first_byte, 0xff][..], &(length as u64).to_be_bytes(), &[1, 2, 3, 4]].concat(),
    }
}

fn frame(first_byte: u8, payload: impl AsRef<[u8]>) -> Vec<u8> {
    let mut frame = header(first_byte, payload.as_ref().len());
    frame.extend(payload.as_ref().iter().zip([1, 2, 3, 4].into_iter().cycle()).map(|(byte, mask)| byte ^ mask));
    frame
}

fn text(payload: &str) -> Vec<u8> {
    frame(FINAL | TEXT, payload)
}

/// A handshake with the key from the example in RFC 6455.
fn handshake(path: &str, headers: &str) -> String {
    format!(
        "GET {path} HTTP/1.1\r\nHost: 10.0.0.1\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{headers}\r\n"
    )
}

struct Client {
    world: World,
    /// The head of the response to the handshake, in lower case.
    head: String,
    /// The first byte and the payload of each frame that the test has not looked at.
    frames: VecDeque<(u8, Vec<u8>)>,
}

impl Client {
    fn watch() -> Self {
        Self::open(World::new(), "/v3/watch", "")
    }

    fn open(mut world: World, path: &str, headers: &str) -> Self {
        world.gateway.connect(CONNECTION);
        Self::start(world, handshake(path, headers).as_bytes())
    }

    /// Sends the first bytes on a connection that the gateway already knows.
    fn start(world: World, bytes: &[u8]) -> Self {
        let mut client = Self { world, head: String::new(), frames: VecDeque::new() };
        client.world.run();
        client.send(bytes);
        let output = client.take_output();
        let head_length = output.windows(4).position(|window| window == b"\r\n\r\n").expect("a response") + 4;
        client.head = str::from_utf8(&output[..head_length]).unwrap().to_ascii_lowercase();
        if client.status() == 101 {
            client.parse(&output[head_length..]);
        }
        client
    }

    fn status(&self) -> u16 {
        self.head[9..12].parse().unwrap()
    }

    /// Sends bytes, without reading.
    fn send(&mut self, bytes: &[u8]) {
        self.world.gateway.receive(CONNECTION, bytes);
        self.world.run();
    }

    fn take_output(&mut self) -> Vec<u8> {
        let mut output = Vec::new();
        loop {
            self.world.run();
            let chunk = self.world.gateway.take_output(CONNECTION);
            if chunk.is_empty() {
                return output;
            }
            output.extend(chunk);
        }
    }

    fn parse(&mut self, mut output: &[u8]) {
        while let Some(&first_byte) = output.first() {
            let mut cursor = Cursor::new(output);
            let (_, length) = FrameHeader::parse(&mut cursor).unwrap().unwrap();
            let (payload, rest) = output[cursor.position() as usize..].split_at(length as usize);
            self.frames.push_back((first_byte, payload.to_vec()));
            output = rest;
        }
    }

    fn next_frame(&mut self) -> Option<(u8, Vec<u8>)> {
        let output = self.take_output();
        self.parse(&output);
        self.frames.pop_front()
    }

    /// The next frame, which must be a whole message in JSON.
    fn reply(&mut self) -> Value {
        let (first_byte, payload) = self.next_frame().expect("a reply");
        assert_eq!((first_byte, payload.last()), (FINAL | TEXT, Some(&b'}')));
        serde_json::from_slice(&payload).unwrap()
    }

    fn assert_created(&mut self) {
        let reply = self.reply();
        assert_eq!(
            (&reply["result"]["created"], &reply["result"]["canceled"]),
            (&json!(true), &Value::Null),
            "{reply}"
        );
    }

    /// Checks that only a close frame with this code follows, and that the call has left nothing behind. Returns the
    /// reason in that frame.
    fn assert_closed(&mut self, code: u16) -> String {
        let (first_byte, payload) = self.next_frame().expect("a close frame");
        assert_eq!((first_byte, &payload[..2]), (FINAL | CLOSE, &code.to_be_bytes()[..]));
        assert!(payload.len() <= 125);
        assert_eq!(self.next_frame(), None);
        assert!(self.world.gateway.take_closed_connections().iter().any(|(closed, _)| *closed == CONNECTION));
        assert!(!self.world.gateway.is_busy(CONNECTION) && self.world.watches.is_empty());
        String::from_utf8(payload[2..].to_vec()).unwrap()
    }

    /// Checks that an error with this text follows, and then a close frame.
    fn assert_failed(&mut self, message: &str, code: u16) {
        let reply = self.reply();
        assert!(reply.get("result").is_none() && reply.to_string().contains(message), "{reply}");
        let reason = self.assert_closed(code);
        assert!(!reason.is_empty() && reason.contains(message), "{reason}");
    }

    /// Lets time pass, and handles the connection's deadline as a driver does. Returns whether it has timed out.
    fn wait(&mut self, duration: Nanos) -> bool {
        self.world.advance_time(duration);
        let World { gateway, now, .. } = &mut self.world;
        gateway.deadline_of(CONNECTION).is_some_and(|due| due <= *now) && gateway.abort_stalled(*now, CONNECTION)
    }
}

#[test]
fn a_watch_takes_requests_while_it_sends_events() {
    let mut client = Client::watch();
    assert!(client.head.contains("\r\nsec-websocket-accept: s3pplmbitxaq9kygzzhzrbk+xoo=\r\n"), "{}", client.head);
    client.send(&text(CREATE));
    client.assert_created();
    client.world.put("k", "v");
    assert_eq!(client.reply()["result"]["events"][0]["kv"]["value"], "dg==");
    client.send(&text(PROGRESS));
    assert_eq!(client.reply()["result"]["watch_id"], "-1");
    client.send(&text(r#"{"cancel_request": {}}"#));
    assert_eq!(client.reply()["result"]["canceled"], true);
    client.send(&frame(FINAL | CLOSE, 4000_u16.to_be_bytes()));
    client.assert_closed(4000);
}

#[test]
fn requests_may_be_framed_in_any_way() {
    let (start, end) = CREATE.split_at(18);
    let fragments = [frame(TEXT, &CREATE[..5]), frame(FINAL | PONG, ""), frame(FINAL | CONTINUATION, &CREATE[5..])];
    for (frames, request_count) in [
        (frame(FINAL | BINARY, CREATE), 1),
        (text(&format!("{CREATE}{CREATE}\n{CREATE}")), 3),
        ([text(""), text(start), text(end)].concat(), 1),
        (fragments.concat(), 1),
    ] {
        let mut byte_by_byte = Client::watch();
        frames.chunks(1).for_each(|byte| byte_by_byte.send(byte));
        let mut world = World::new();
        world.gateway.connect(CONNECTION);
        let with_handshake = Client::start(world, &[handshake("/v3beta/watch", "").as_bytes(), &frames].concat());
        for mut client in [byte_by_byte, with_handshake] {
            (0..request_count).for_each(|_| client.assert_created());
            assert_eq!(client.next_frame(), None);
            assert_eq!(client.world.gateway.deadline_of(CONNECTION), None);
        }
    }
}

#[test]
fn a_unary_call_takes_one_request_and_closes_after_its_reply() {
    let mut client = Client::open(World::new(), "/v3/kv/put", "");
    client.send(&[text(r#"{"key": "YQ=="}{"key": "Yg=="}"#), text("ignored")].concat());
    assert_eq!(client.reply()["header"]["revision"], "2");
    client.assert_closed(1000);

    let mut client = Client::open(World::new(), "/v3/kv/put", "");
    client.send(&text("{}"));
    client.assert_failed("key is not provided", 1011);
}

#[test]
fn a_long_reply_is_one_message_and_one_frame_in_a_stream() {
    let mut watcher = Client::watch();
    watcher.send(&text(CREATE));
    watcher.assert_created();
    put(&mut watcher.world, "k", 600_000);
    assert_eq!(watcher.reply()["result"]["events"][0]["kv"]["value"].as_str().unwrap().len(), 800_000);

    let mut world = World::new();
    ["a", "b", "c", "d"].into_iter().for_each(|key| put(&mut world, key, 600_000));
    let mut reader = Client::open(world, "/v3/kv/range", "");
    reader.send(&text(r#"{"key": "YQ==", "range_end": "eg=="}"#));
    let mut message = Vec::new();
    loop {
        let (first_byte, payload) = reader.next_frame().unwrap();
        assert_eq!(first_byte & !FINAL, if message.is_empty() { TEXT } else { CONTINUATION });
        message.extend(payload);
        if first_byte & FINAL != 0 {
            break;
        }
    }
    assert_eq!(serde_json::from_slice::<Value>(&message).unwrap()["kvs"].as_array().unwrap().len(), 4);
    reader.assert_closed(1000);
}

#[test]
fn a_bad_handshake_gets_an_http_error() {
    let valid = handshake("/v3/watch", "");
    for (request, status) in [
        (valid.replace("Version: 13", "Version: 8"), 400),
        (valid.replace("ZQ==", ""), 400),
        (valid.replace("HTTP/1.1", "HTTP/1.0"), 400),
        (handshake("/v3/watch", "Content-Length: 1\r\n") + "x", 400),
        (valid.replace("/watch", "/nothing"), 404),
        (valid.replace("websocket", "h2c"), 405),
    ] {
        let mut world = World::new();
        world.gateway.connect(CONNECTION);
        let client = Client::start(world, request.as_bytes());
        assert_eq!(client.status(), status, "{request}");
        assert!(!client.world.gateway.is_busy(CONNECTION));
    }
}

fn status_with(http_rules: HttpRules, request: &str) -> u16 {
    let gateway = Gateway::new("http", Limits::default(), 1).with_http_rules(http_rules);
    let mut world = World { gateway, ..World::new() };
    world.gateway.connect(CONNECTION);
    let client = Client::start(world, request.as_bytes());
    assert_eq!(client.world.gateway.is_busy(CONNECTION), client.status() == 101);
    client.status()
}

#[test]
fn a_page_of_another_site_cannot_open_a_websocket() {
    let http_rules = HttpRules { origins: vec!["https://listed.example".to_owned()], ..HttpRules::default() };
    for (host, headers, status) in [
        ("10.0.0.1", "Origin: http://10.0.0.1\r\nAccept-Language: en\r\n", 101),
        ("10.0.0.1", "Origin: https://listed.example\r\n", 101),
        // The WebSocket that is built into Node.js.
        ("balancer.example", "Accept-Language: *\r\nSec-Fetch-Mode: websocket\r\n", 101),
        ("10.0.0.1", "Origin: http://evil.example\r\n", 403),
        ("10.0.0.1", "Origin: http://10.0.0.1:8080\r\nCookie: token=secret.4\r\n", 403),
        ("10.0.0.1", "Origin: null\r\n", 403),
        ("10.0.0.1", "Accept-Language: en\r\n", 403),
        // DNS rebinding.
        ("evil.example", "Origin: http://evil.example\r\n", 403),
    ] {
        let request = handshake("/v3/watch", headers).replace("Host: 10.0.0.1", &format!("Host: {host}"));
        assert_eq!(status_with(http_rules.clone(), &request), status, "{request}");
    }
}

#[test]
fn the_restrictions_of_an_address_apply() {
    let request = handshake("/v3/watch", "");
    assert_eq!(status_with(HttpRules { is_monitoring_only: true, ..HttpRules::default() }, &request), 404);
    assert_eq!(status_with(HttpRules { plaintext_hosts: vec!["h".to_owned()], ..HttpRules::default() }, &request), 421);
    for (scope, message) in [(Scope::Monitoring, "metrics"), (Scope::OverLimit, "too many requests")] {
        let mut world = World::new();
        world.gateway.connect(CONNECTION);
        world.gateway.set_scope(CONNECTION, scope);
        let mut client = Client::start(world, &[request.as_bytes(), &text(CREATE)].concat());
        client.assert_failed(message, 1011);
    }
}

/// Reads a key. The fake node does no authorization, so this returns the caller that the node was given.
fn caller_of_range(client: &mut Client) -> Caller {
    client.send(&text(r#"{"key": "aw=="}"#));
    let is_read = |body: &Body| matches!(body, Body::Read { .. });
    let (_, read) = client.world.requests.iter().rfind(|(_, request)| is_read(&request.body)).unwrap();
    read.caller.clone()
}

#[test]
fn an_expired_token_is_rejected() {
    let mut world = world_with_auth();
    world.advance_time(Nanos::secs(24 * 3600));
    world.execute(Access::Write, &AuthRequest::Status.to_bytes()).unwrap();
    let mut client = Client::open(world, "/v3/kv/range", "Cookie: token=secret.4\r\n");
    assert_eq!(caller_of_range(&mut client).borrowed().principal(), Principal::Rejected);
}

#[test]
fn a_token_may_be_in_a_header_a_cookie_or_a_subprotocol() {
    for (headers, is_valid) in [
        ("Authorization: secret.4\r\n", true),
        ("Cookie: a=b; token=secret.4\r\n", true),
        ("Cookie: token=\"secret.4\"\r\n", true),
        ("Sec-WebSocket-Protocol: Bearer, secret.4\r\n", true),
        ("Sec-WebSocket-Protocol: Bearer,secret.4\r\nCookie: mytoken=other.4\r\n", true),
        ("Sec-WebSocket-Protocol: Bearer, secret.4\r\nCookie: token=\r\n", true),
        ("Sec-WebSocket-Protocol: Bearer, secret.4\r\nCookie: token=other.4\r\n", false),
        ("Sec-WebSocket-Protocol: Bearer, other.4\r\n", false),
    ] {
        let mut client = Client::open(world_with_auth(), "/v3/kv/range", headers);
        assert_eq!(client.head.contains("\r\nsec-websocket-protocol: bearer\r\n"), headers.contains("Bearer"));
        assert!(!client.head.contains("secret"));
        let caller = caller_of_range(&mut client);
        let caller = caller.borrowed();
        let result = (caller.user(), caller.principal() == Principal::Rejected);
        assert_eq!(result, (is_valid.then_some("root"), !is_valid), "{headers}");
    }
}

#[test]
fn nothing_is_parsed_until_the_caller_is_known() {
    let mut world = world_with_auth();
    // The member has not applied this token's log entry yet, so its check waits for the leader.
    world.stalled_requests = Some(Vec::new());
    let mut client = Client::open(world, "/v3/watch", "Authorization: secret.5\r\n");
    assert!(!client.world.gateway.accepts_input(CONNECTION));
    client.send(&[frame(FINAL | PING, "x"), text(CREATE)].concat());
    assert_eq!(client.next_frame(), None);
    client.world.resume_requests();
    assert!(client.world.gateway.accepts_input(CONNECTION));
    assert_eq!(client.next_frame(), Some((FINAL | PONG, b"x".to_vec())));
    client.assert_created();
}

#[test]
fn a_long_request_without_a_user_needs_a_check_of_its_caller() {
    let mut client = Client::watch();
    for request in [
        AuthRequest::AddUser { name: "root", password: Some("hash") },
        AuthRequest::GrantRole { user: "root", role: "root" },
        AuthRequest::Enable,
    ] {
        client.world.execute(Access::Write, &request.to_bytes()).unwrap();
    }
    client.send(&text(&" ".repeat(100_000))[..20_000]);
    let is_check = |body: &Body| matches!(body, Body::Read { .. });
    assert_eq!(client.world.requests.iter().filter(|(_, request)| is_check(&request.body)).count(), 1);

    let mut login = Client::open(world_with_auth(), "/v3/auth/authenticate", "");
    login.send(&header(FINAL | TEXT, (8 << 10) + 1));
    login.assert_failed("at most 8192 bytes", 1009);
}

#[test]
fn invalid_input_ends_the_call_with_an_error() {
    for (input, code) in [
        (text("x"), 1007),
        (text(r#"{"create_request": 1}"#), 1007),
        // The error repeats the text, and so it is too long for a close frame.
        (text(&format!(r#"{{"create_request": "{}"}}"#, "é".repeat(100))), 1007),
        (text(&format!(r#"{{"create_request": "e{}"}}"#, "é".repeat(100))), 1007),
        (frame(FINAL | TEXT, [0xff]), 1007),
        // A frame without a mask.
        (vec![FINAL | TEXT, 0], 1002),
        // A reserved flag, and a reserved opcode.
        (frame(FINAL | 0x40 | TEXT, "{}"), 1002),
        (frame(FINAL | 3, ""), 1002),
        (frame(FINAL | CONTINUATION, "{}"), 1002),
        ([frame(TEXT, "{"), text("}")].concat(), 1002),
        (frame(PING, ""), 1002),
        (header(FINAL | PING, 126), 1002),
        (frame(FINAL | CLOSE, [3]), 1002),
    ] {
        let mut client = Client::watch();
        client.send(&text(CREATE));
        client.assert_created();
        client.send(&[input, text(CREATE)].concat());
        client.assert_failed("", code);
    }
}

#[test]
fn a_request_is_limited_however_it_is_framed() {
    let limits = Limits { message_bytes_max: 100_000, ..Limits::default() };
    let chunk = "0".repeat(50_000);
    let fragments = [frame(TEXT, &chunk), frame(CONTINUATION, &chunk), header(CONTINUATION, 50_001)];
    let messages = [text("{"), text(&chunk), text(&chunk), header(FINAL | TEXT, 50_000)];
    for input in [header(FINAL | TEXT, 150_001), header(TEXT, usize::MAX), fragments.concat(), messages.concat()] {
        let mut world = World::new();
        world.set_limits(limits);
        let mut client = Client::open(world, "/v3/watch", "");
        client.send(&input);
        client.assert_failed("at most 150000 bytes", 1009);
        assert_eq!(client.world.gateway.rejections()[Limit::MaxRequestBytes as usize], 1);
    }
    let mut client = Client::watch();
    client.send(&text(&format!(r#"{{"unknown": [{}0]}}"#, "0,".repeat(1 << 15))));
    client.assert_failed("request is too large", 1009);
}

#[test]
fn only_received_bytes_count_as_memory_and_only_until_their_request_is_complete() {
    let mut client = Client::watch();
    let memory = |client: &Client| client.world.gateway.memory_by_connection()[&CONNECTION];
    let input = text(&format!(r#"{{"unknown": "{}"}}"#, "x".repeat(REQUEST_MAX - 15)));
    client.send(&input[..100]);
    assert_eq!(memory(&client), 100);
    client.send(&input[100..1_000_000]);
    assert_eq!(memory(&client), 1_000_000);
    client.send(&input[1_000_000..]);
    assert_eq!((memory(&client), client.next_frame()), (0, None));
    client.send(&[frame(TEXT, " ".repeat(1000)), frame(FINAL | PONG, "")].concat());
    assert!(memory(&client) >= 1000);
}

#[test]
fn an_unfinished_request_times_out_although_frames_keep_arriving() {
    let step = Nanos(RECEIVE_TIMEOUT.0 / 10);
    for (path, start, repeated) in [
        ("/v3/watch", vec![FINAL | TEXT], Vec::new()),
        ("/v3/watch", header(FINAL | TEXT, 100), vec![b' ']),
        ("/v3/watch", frame(TEXT, ""), frame(CONTINUATION, "")),
        ("/v3/watch", frame(TEXT, ""), frame(FINAL | PONG, "")),
        ("/v3/watch", text("{"), text(" ")),
        ("/v3/kv/put", Vec::new(), text(" ")),
    ] {
        let mut client = Client::open(World::new(), path, "");
        client.send(&start);
        for _ in 0..9 {
            assert!(!client.wait(step));
            client.send(&repeated);
        }
        assert!(client.wait(step), "{start:?} {repeated:?}");
        client.assert_failed("timed out", 1008);
    }
}

#[test]
fn a_stream_may_be_idle_or_always_in_the_middle_of_a_new_request() {
    let mut client = Client::watch();
    assert!(!client.wait(Nanos::secs(3600)));
    let request = text(CREATE);
    client.send(&request[..1]);
    for _ in 0..3 {
        assert!(!client.wait(Nanos::secs(9)));
        client.send(&[&request[1..], &request[..1]].concat());
        client.assert_created();
    }
}

#[test]
fn a_client_that_sends_pings_and_does_not_read_gets_the_first_pongs_and_the_latest_one() {
    let mut world = World::new();
    world.set_limits(Limits { output_bytes_max: 1000, ..Limits::default() });
    let mut client = Client::open(world, "/v3/watch", "");
    client.send(&(0..5000_u32).flat_map(|number| frame(FINAL | PING, number.to_be_bytes())).collect::<Vec<_>>());
    assert!(client.world.gateway.memory() < 1010);
    let pongs: Vec<_> = std::iter::from_fn(|| client.next_frame()).collect();
    assert_eq!(pongs[1], (FINAL | PONG, 1_u32.to_be_bytes().to_vec()));
    assert_eq!(pongs.last(), Some(&(FINAL | PONG, 4999_u32.to_be_bytes().to_vec())));
}

#[test]
fn pongs_count_as_memory_while_their_unauthenticated_connection_waits_for_its_turn() {
    let mut world = world_with_auth();
    world.run();
    let connections = (100..140).map(ConnectionId);
    for connection in connections.clone() {
        world.gateway.connect(connection);
        world.gateway.receive(connection, handshake("/v3/auth/authenticate", "").as_bytes());
        world.run();
        assert!(world.gateway.take_output(connection).starts_with(b"HTTP/1.1 101"));
    }
    // Empty pings use up the budget for parsing, so that a connection can receive more while it waits to be parsed.
    let empty_pings = frame(FINAL | PING, "").repeat(600);
    let long_ping = frame(FINAL | PING, [0; 125]);
    let mut pong_bytes = 0;
    for round in 0..100 {
        for connection in connections.clone() {
            let input = match connection.0 % 2 {
                0 => &empty_pings,
                _ if (round + connection.0) % 8 == 0 => &long_ping.repeat(30),
                _ => &frame(FINAL | PING, ""),
            };
            if world.gateway.accepts_input(connection) {
                world.gateway.receive(connection, input);
            }
        }
        world.gateway.run_iteration(world.now, world.member());
        let memory = world.gateway.memory_by_connection();
        for connection in connections.clone() {
            let output = world.gateway.take_output(connection);
            assert!(output.len() <= memory[&connection]);
            pong_bytes += output.len();
        }
    }
    assert!(pong_bytes > 0);
}

#[test]
fn a_flood_of_frames_is_parsed_over_many_iterations() {
    for flood in [frame(FINAL | PONG, "").repeat(50_000), text(&"{}".repeat(50_000))] {
        let mut client = Client::watch();
        let member = client.world.member();
        let World { gateway, now, .. } = &mut client.world;
        gateway.receive(CONNECTION, &flood);
        for _ in 0..10 {
            gateway.run_iteration(*now, member.clone());
            assert!(gateway.is_active());
        }
    }
    let mut client = Client::watch();
    client.world.gateway.receive(CONNECTION, &frame(FINAL | PONG, "").repeat(50_000));
    assert!(!client.world.gateway.accepts_input(CONNECTION));
}

#[test]
fn a_client_that_does_not_read_pauses_its_watch_and_loses_no_event() {
    let mut world = World::new();
    world.set_limits(Limits { output_bytes_max: 10_000, unread_bytes_max: 10_000, ..Limits::default() });
    let mut client = Client::open(world, "/v3/watch", "");
    client.send(&text(CREATE));
    client.assert_created();
    (0..100).for_each(|_| put(&mut client.world, "k", 3000));
    assert!(client.world.gateway.memory() < 60_000, "{}", client.world.gateway.memory());
    for revision in 2..102 {
        assert_eq!(client.reply()["result"]["events"][0]["kv"]["mod_revision"], revision.to_string());
    }
}

#[test]
fn requests_that_pile_up_end_the_call() {
    let mut world = World::new();
    world.set_limits(Limits { inbox_bytes_max: 10_000, ..Limits::default() });
    let mut client = Client::open(world, "/v3/watch", "");
    client.world.stalled_requests = Some(Vec::new());
    client.send(&text(&CREATE.repeat(1000)));
    client.assert_failed("too many requests", 1011);
}

#[test]
fn a_disconnect_ends_the_call() {
    let mut client = Client::watch();
    client.send(&[text(CREATE), frame(TEXT, "{")].concat());
    client.assert_created();
    client.world.gateway.end_of_input(CONNECTION);
    client.world.run();
    assert_eq!(client.world.gateway.take_closed_connections(), [(CONNECTION, "closed by the client".to_owned())]);
    assert!(client.world.watches.is_empty());
}

#[test]
fn a_member_that_stops_or_has_no_leader_sends_its_clients_elsewhere() {
    let mut client = Client::watch();
    client.send(&text(CREATE));
    client.assert_created();
    client.world.gateway.stop(client.world.now);
    client.assert_failed("", 1013);

    let mut client = Client::open(World::new(), "/v3/watch", "Grpc-Metadata-Hasleader: true\r\n");
    client.send(&text(CREATE));
    client.assert_created();
    client.world.leader = None;
    (0..5).for_each(|_| client.world.advance_time(Nanos::secs(1)));
    client.assert_failed("no leader", 1013);
}
