//! Fuzzes the connection of an etcd client: HTTP/2 with gRPC, or HTTP/1.1 with JSON. The gateway translates the
//! messages into requests, and a store executes them.

use crate::websocket_client;
use bytes::Bytes;
use http::Response;
use iosdb_core::{
    ClusterId, ConnectionId, Incarnation, Index, Input, Nanos, NodeId, Revision, SessionId, Time, View,
    message::{Body, ClientRequest, ClientResponse, ReadMode, ReportedRole, Status},
    service::{Access, ApplyContext, Service, Watchable},
};
use iosdb_gateway::{
    Gateway, Limits, MemberStatus,
    messages::etcdserverpb::{
        LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
        request_op::Request, watch_request::RequestUnion,
    },
};
use iosdb_store::{Limits as StoreLimits, Store};
use prost::Message;

pub(crate) const CONNECTION: ConnectionId = ConnectionId(1);
/// Maximum number of event loop iterations that the gateway may need to become idle after the last request.
const ITERATIONS_MAX: usize = 100;

/// For any input, the gateway must not panic and must eventually become idle.
pub fn etcd_connection(bytes: &[u8]) {
    let mut gateway = Gateway::new("http", Limits::default(), 1);
    let mut store = Store::new(StoreLimits::default());
    gateway.connect(CONNECTION);
    gateway.receive(CONNECTION, bytes);
    serve_until_idle(&mut gateway, &mut store);
}

/// Runs the gateway and the store until they have nothing left to do. Returns the bytes for the client.
pub(crate) fn serve_until_idle(gateway: &mut Gateway, store: &mut Store) -> Vec<u8> {
    let mut output = Vec::new();
    for iteration in 0..ITERATIONS_MAX {
        gateway.run_iteration(Time(1), member_status(store.revision()));
        output.extend(gateway.take_output(CONNECTION));
        let mut inputs = Vec::new();
        let requests = gateway.take_requests();
        gateway.take_inputs(&mut inputs);
        if inputs.is_empty() && requests.is_empty() && !gateway.is_active() {
            return output;
        }
        for request in requests {
            gateway.respond_to(request.id, Response::new(Bytes::from_static(b"ok")));
        }
        for input in inputs {
            if let Input::Client { connection, request } = input
                && let Some(response) = respond(store, Index(iteration as u64), request)
            {
                gateway.on_node_response(Time(1), connection, response);
            }
        }
    }
    panic!("the gateway never becomes idle");
}

/// Imitates the node's response to a session registration, a write, or a read in the mode `Leader` or `Stale`. Other
/// requests get no response.
fn respond(store: &mut Store, index: Index, request: ClientRequest) -> Option<ClientResponse> {
    let key = request.key();
    let mut reply = Vec::new();
    let response = match request {
        ClientRequest { tag, body: Body::Register | Body::RequestOffer, .. } => {
            Ok(ClientResponse::Registered { tag, session: SessionId { index, position: 0 }, ttl: Nanos::secs(60) })
        }
        ClientRequest { body: Body::Write { session, sequence, payload, .. }, .. } => {
            store.check(Access::Write, &payload).map(|()| {
                store.apply(
                    &ApplyContext { index, position: 0, log_time: Time(1), caller: Default::default() },
                    &payload,
                    &mut reply,
                );
                ClientResponse::Written { session, sequence, revision: store.revision(), payload: reply.into() }
            })
        }
        ClientRequest { tag, body: Body::Read { mode: ReadMode::Leader, payload }, .. }
        | ClientRequest { tag, body: Body::Read { mode: ReadMode::Stale, payload }, .. } => {
            store.check(Access::Read, &payload).map(|()| {
                store.query(&payload, &mut reply);
                ClientResponse::Read { tag, revision: store.revision(), payload: reply.into() }
            })
        }
        _ => return None,
    };
    Some(response.unwrap_or_else(|error| ClientResponse::Rejected { request: key, rejection: error.into() }))
}

fn member_status(revision: Revision) -> MemberStatus {
    let view = View { round: 1, node: NodeId(0) };
    let last = Index(1);
    let status = Status {
        node: NodeId(0),
        incarnation: Incarnation(1),
        cluster: Some(ClusterId(1)),
        role: ReportedRole::Leader,
        view,
        leader: Some(NodeId(0)),
        members: vec![NodeId(0)],
        reachable: vec![NodeId(0)],
        commit_index: last,
        applied: last,
        last_index: last,
        revision,
        state_hash: 0,
        sessions: 0,
        log_time: Time(1),
        wall_clock_time: Default::default(),
        unreadable_entries: 0,
        log_incomplete: false,
        timeout: Nanos::millis(500),
    };
    MemberStatus {
        auth: Default::default(),
        state_age: Default::default(),
        status,
        unavailability: None,
        oldest_revision: Revision(0),
        usage: Default::default(),
        capacity_bytes: None,
        storage: Default::default(),
        unix_ns: 0,
    }
}

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
}

/// The bytes of a new HTTP/2 connection that calls these gRPC methods.
fn grpc_calls(calls: &[(&str, &dyn Fn() -> Vec<u8>)]) -> Vec<u8> {
    const SETTINGS: u8 = 4;
    const HEADERS: u8 = 1;
    const DATA: u8 = 0;
    const END_HEADERS: u8 = 4;
    const END_STREAM: u8 = 1;
    let mut bytes = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, b"")].concat();
    for ((path, message), stream) in calls.iter().zip((1..).step_by(2)) {
        // HPACK's static table has `:method POST` and `:scheme http`. For `:path` and `:authority` the table has only
        // the names, so the values follow as literals.
        let headers = [&[0x83, 0x86, 0x04, path.len() as u8][..], path.as_bytes(), b"\x41\x01h"].concat();
        bytes.extend(frame(HEADERS, END_HEADERS, stream, &headers));
        let message = message();
        let message = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
        bytes.extend(frame(DATA, END_STREAM, stream, &message));
    }
    bytes
}

/// A request over HTTP/1.1.
fn post(path: &str, body: &str) -> String {
    format!("POST {path} HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

/// Sample inputs with their names. Each input holds valid requests, as sent on one HTTP/1.1 connection.
fn json_samples() -> Vec<(&'static str, Vec<u8>)> {
    let put = post("/v3/kv/put", r#"{"key": "YQ==", "value": "YQ==", "prevKv": true}"#);
    let range = post("/v3/kv/range", r#"{"key": "YQ==", "range_end": "AA==", "limit": "1", "unknown": [null]}"#);
    let compare = r#"{"key": "YQ==", "target": "CREATE", "create_revision": 0}"#;
    let transaction = format!(r#"{{"compare": [{compare}], "success": [{{"request_put": {{"key": "YQ=="}}}}]}}"#);
    let watch = post("/v3/watch", r#"{"create_request": {"key": "YQ=="}}{"progress_request": {}}"#);
    let chunked = "POST /request HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nget A\r\n0\r\n\r\n";
    let pages =
        format!("GET /health HTTP/1.1\r\nHost: h\r\nAccept-Language: en\r\n\r\n{chunked}GET / HTTP/1.0\r\n\r\n");
    let headers = "Origin: http://localhost\r\nCookie: a=b; token=\"a.1\"\r\nSec-WebSocket-Protocol: Bearer, a.1\r\n";
    let handshake = websocket_client::handshake("/v3/watch", headers);
    vec![
        (
            "websocket",
            [handshake.into_bytes(), websocket_client::text(r#"{"create_request": {"key": "YQ=="}}"#)].concat(),
        ),
        ("json-put-and-range", (put + &range).into_bytes()),
        ("json-transaction", post("/v3/kv/txn", &transaction).into_bytes()),
        ("json-watch", watch.into_bytes()),
        ("pages", pages.into_bytes()),
    ]
}

/// Sample inputs with their names. Each input holds valid gRPC or HTTP/1.1 requests, as sent on one connection.
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let key = || Bytes::from_static(b"a");
    let put = || PutRequest { key: key(), value: key(), prev_kv: true, ..Default::default() };
    let range = || RangeRequest { key: key(), range_end: Bytes::from_static(b"\0"), limit: 1, ..Default::default() };
    let operations = || {
        [Request::RequestPut(put()), Request::RequestRange(range())].map(|request| RequestOp { request: Some(request) })
    };
    let transaction = || TxnRequest { success: operations().into(), ..Default::default() }.encode_to_vec();
    let create = || WatchCreateRequest { key: key(), ..Default::default() };
    let watch = || WatchRequest { request_union: Some(RequestUnion::CreateRequest(create())) }.encode_to_vec();
    let grant = || LeaseGrantRequest { ttl: 1, id: 1 }.encode_to_vec();
    let mut samples = vec![
        (
            "put-and-range",
            grpc_calls(&[
                ("/etcdserverpb.KV/Put", &|| put().encode_to_vec()),
                ("/etcdserverpb.KV/Range", &|| range().encode_to_vec()),
            ]),
        ),
        ("transaction", grpc_calls(&[("/etcdserverpb.KV/Txn", &transaction)])),
        (
            "watch-and-lease",
            grpc_calls(&[("/etcdserverpb.Watch/Watch", &watch), ("/etcdserverpb.Lease/LeaseGrant", &grant)]),
        ),
    ];
    samples.extend(json_samples());
    samples
}
