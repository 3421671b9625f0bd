//! Unary calls as JSON over HTTP/1.1 or HTTP/2, with one connection for each call.

use bytes::Bytes;
use iosdb_gateway::{Code, client::CallError, messages::DEFINITIONS};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};
use std::sync::LazyLock;

/// The gRPC path and the URL path of each method that clients call as JSON.
const PATHS: [(&str, &str); 13] = [
    ("/etcdserverpb.KV/Range", "/v3/kv/range"),
    ("/etcdserverpb.KV/Put", "/v3/kv/put"),
    ("/etcdserverpb.KV/DeleteRange", "/v3/kv/deleterange"),
    ("/etcdserverpb.KV/Txn", "/v3/kv/txn"),
    ("/etcdserverpb.KV/Compact", "/v3/kv/compaction"),
    ("/etcdserverpb.Lease/LeaseGrant", "/v3/lease/grant"),
    ("/etcdserverpb.Lease/LeaseRevoke", "/v3/lease/revoke"),
    ("/etcdserverpb.Lease/LeaseTimeToLive", "/v3/lease/timetolive"),
    ("/v3lockpb.Lock/Unlock", "/v3/lock/unlock"),
    ("/v3electionpb.Election/Leader", "/v3/election/leader"),
    ("/iospb.History/Changes", "/v3/ios/history"),
    ("/iospb.Holders/Locks", "/v3/ios/locks"),
    ("/iospb.Undo/Undo", "/v3/ios/undo"),
];

pub(super) type Headers = &'static [(&'static str, &'static str)];

/// Headers that the gateway must accept: those of a plain HTTP client, of two pages that the member itself has served,
/// and of Node.js.
pub(super) const ALLOWED_ORIGIN_HEADERS: [Headers; 4] = [
    &[],
    &[("host", "localhost"), ("origin", "http://localhost:80"), ("sec-fetch-site", "same-origin")],
    &[("host", "[::1]:2379"), ("referer", "https://[::1]:2379/ui"), ("accept-language", "en")],
    &[("accept-language", "*"), ("sec-fetch-mode", "cors")],
];
/// Headers that the gateway must reject, because they come from a browser that may act for another site.
pub(super) const CROSS_ORIGIN_HEADERS: [Headers; 6] = [
    &[("host", "localhost"), ("origin", "http://localhost:8080")],
    &[("host", "localhost"), ("origin", "null")],
    &[("host", "localhost"), ("sec-fetch-site", "cross-site")],
    &[("host", "localhost"), ("sec-fetch-site", "none"), ("referer", "https://evil.example/localhost")],
    &[("host", "localhost"), ("accept-language", "en")],
    &[("host", "evil.example"), ("origin", "http://evil.example")],
];

// The types and flags of frames in HTTP/2.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const FRAME_BYTES_MAX: usize = 16 << 10;

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(DEFINITIONS).expect("the definitions are valid"));

fn url_path(path: &str) -> Option<&'static str> {
    PATHS.iter().find(|(grpc, _)| *grpc == path).map(|(_, url)| *url)
}

/// Whether clients may call the method with this gRPC path as JSON.
pub(super) fn supports_method(path: &str) -> bool {
    url_path(path).is_some()
}

fn method(path: &str) -> MethodDescriptor {
    let (service, name) = path[1..].split_once('/').expect("a path has a service and a method");
    let service = POOL.get_service_by_name(service).expect("the service is defined");
    service.methods().find(|method| method.name() == name).expect("the method is defined")
}

/// Converts a protobuf-encoded message to an HTTP request with a JSON body.
pub(super) fn request(path: &str, headers: &[(&str, &str)], message: &[u8], prefers_http2: bool) -> Bytes {
    let message =
        DynamicMessage::decode(method(path).input(), message).expect("the client has encoded a request of this method");
    let body = serde_json::to_string(&message).expect("every message has a JSON form");
    let url = url_path(path).expect("the method is listed in PATHS");
    let host = headers.iter().find(|(name, _)| *name == "host").map_or("ios", |(_, host)| host);
    let headers = headers.iter().copied().filter(|(name, _)| *name != "host");
    if prefers_http2 && body.len() <= FRAME_BYTES_MAX {
        let target = [(":method", "POST"), (":scheme", "http"), (":authority", host), (":path", url)];
        return http2_request(target.into_iter().chain(headers), body.as_bytes());
    }
    let headers: String = headers.map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let headers = format!("host: {host}\r\nconnection: close\r\n{headers}");
    let length = body.len();
    format!("POST {url} HTTP/1.1\r\n{headers}content-length: {length}\r\n\r\n{body}").into()
}

/// Encodes everything that a client sends on an HTTP/2 connection with one request. The flow control windows are large
/// enough for any reply.
fn http2_request<'a>(headers: impl Iterator<Item = (&'a str, &'a str)>, body: &[u8]) -> Bytes {
    let frame = |kind, flags, stream, payload: &[u8]| {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
    };
    // In HPACK, the length of a string shorter than 127 bytes takes one byte.
    let literal = |text: &str| [&[text.len() as u8], text.as_bytes()].concat();
    let block: Vec<u8> = headers.flat_map(|(name, value)| [vec![0], literal(name), literal(value)].concat()).collect();
    let window = (1_u32 << 30).to_be_bytes();
    let frames = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(SETTINGS, 0, 0, &[]),
        frame(HEADERS, END_HEADERS, 1, &block),
        frame(WINDOW_UPDATE, 0, 0, &window),
        frame(WINDOW_UPDATE, 0, 1, &window),
        frame(DATA, END_STREAM, 1, body),
    ];
    frames.concat().into()
}

/// Parses an HTTP/2 response. Returns whether the status is 200, and the body, or `None` if the response is not
/// complete yet.
pub(super) fn http2_response(mut received: &[u8]) -> Option<(bool, Vec<u8>)> {
    // The entry `:status: 200` of HPACK's static table.
    const STATUS_200: u8 = 0x88;
    let mut is_ok = false;
    let mut body = Vec::new();
    loop {
        let (&[0, high, low, kind, flags, ..], rest) = received.split_first_chunk::<9>()? else { return None };
        let payload;
        (payload, received) = rest.split_at_checked(u16::from_be_bytes([high, low]).into())?;
        match kind {
            HEADERS => is_ok = payload[0] == STATUS_200,
            DATA => body.extend(payload),
            _ => continue,
        }
        if flags & END_STREAM != 0 {
            return Some((is_ok, body));
        }
    }
}

/// Parses an HTTP/1.1 response. Returns whether the status is 200, and the body.
fn http1_response(received: &[u8]) -> Option<(bool, Vec<u8>)> {
    let (head, mut rest) = str::from_utf8(received).ok()?.split_once("\r\n\r\n")?;
    let mut body = String::new();
    while head.contains("transfer-encoding: chunked") && !rest.is_empty() {
        let (length, chunk) = rest.split_once("\r\n")?;
        let (chunk, after) = chunk.split_at_checked(usize::from_str_radix(length, 16).ok()?)?;
        body += chunk;
        rest = after.strip_prefix("\r\n")?;
    }
    Some((head.starts_with("HTTP/1.1 200"), (body + rest).into()))
}

/// Converts an HTTP response to a protobuf-encoded reply. `received` is everything that arrived on the connection.
pub(super) fn reply(path: &str, received: &[u8]) -> Result<Bytes, CallError> {
    let response = http2_response(received).or_else(|| http1_response(received));
    let response = response.and_then(|(is_ok, body)| Some((is_ok, serde_json::from_slice(&body).ok()?)));
    let (is_ok, body): (_, serde_json::Value) =
        response.ok_or_else(|| CallError::unavailable("the connection is closed"))?;
    if !is_ok {
        let code = Code::from_number(body["code"].as_i64().unwrap_or_default() as i32);
        return Err(CallError { code, text: body["message"].as_str().unwrap_or_default().to_owned() });
    }
    match DynamicMessage::deserialize(method(path).output(), body) {
        Ok(message) => Ok(message.encode_to_vec().into()),
        Err(error) => Err(CallError { code: Code::Internal, text: error.to_string() }),
    }
}
