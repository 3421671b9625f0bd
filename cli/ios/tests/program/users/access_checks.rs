//! Calls every method of every API in three ways: without credentials, with wrong ones, and as a user without
//! permissions.

use super::{as_root, basic_auth_header, log_in, start_with_authentication};
use crate::fixture::{connect, eventually, http::send_request, pages};
use bytes::Bytes;
use iosdb_core::{
    Credentials, Index, Nanos, Revision, Sequence,
    journal::SnapshotMeta,
    message::{Admin, Body, ClientRequest, ClientResponse, ReadMode, Rejection, Topic},
    permissions::Denial,
    wire::{Encoder, FrameReader, PayloadArena},
};
use iosdb_gateway::{METHODS, client::Client};
use iosdb_store::{Keys, Operation, Watch, auth::AuthRequest, encode};
use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    task::Poll,
};

const NO_USER: &str = "etcdserver: user name is empty";
const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
const FORBIDDEN: &str = "etcdserver: permission denied";
/// The methods of etcd that every user may call.
const METHODS_FOR_ALL_USERS: &[&str] =
    &["LeaseGrant", "MemberList", "Status", "Alarm", "AuthStatus", "Revision", "WhoAmI", "Top", "Clients"];

/// A length-delimited field of a protobuf message.
fn protobuf_field(number: u8, bytes: &[u8]) -> Vec<u8> {
    // The tag holds the field number and the wire type 2. One byte suffices for the lengths in these tests.
    [&[number << 3 | 2, bytes.len() as u8], bytes].concat()
}

/// An encoded, valid request for `method`. The request is about the key `k` or about root's lease with the id 7.
fn valid_request(method: &str) -> Vec<u8> {
    let key = protobuf_field(1, b"k");
    match method {
        "Range" | "RangeStream" | "Put" | "DeleteRange" | "Lock" | "Unlock" | "Campaign" | "Leader" | "Observe" => key,
        "Txn" => protobuf_field(3, &protobuf_field(4, &protobuf_field(3, &protobuf_field(1, &key)))),
        "Undo" => vec![8, 1],
        "Revert" => [key, vec![16, 1]].concat(),
        "Watch" => protobuf_field(1, &key),
        "LeaseRevoke" | "LeaseKeepAlive" | "LeaseTimeToLive" => vec![8, 7, 16, 1],
        "Proclaim" | "Resign" => protobuf_field(1, &[key, protobuf_field(2, b"k")].concat()),
        _ => Vec::new(),
    }
}

/// Stands for the result of a call that has ended with neither a message nor an error.
const NO_MESSAGE: &str = "no message";

/// Calls a gRPC method. Returns the first message of the reply, the error, or [`NO_MESSAGE`].
fn call_grpc(address: SocketAddr, path: &str, token: Option<&str>) -> String {
    let mut socket = connect(address);
    let mut client = Client::new("http://h");
    let mut call = None;
    let headers = Vec::from_iter(token.map(|token| ("token", token)));
    loop {
        if call.is_none() {
            call = client.open(path, &headers).unwrap();
            if let Some(call) = &mut call {
                call.send_encoded(&if path.contains("Health") { vec![] } else { valid_request(method_name(path)) });
                call.close();
            }
        }
        client.advance().unwrap();
        match call.as_mut().map(|call| call.poll_encoded()) {
            Some(Poll::Ready(Ok(Some(message)))) => return String::from_utf8_lossy(&message).into_owned(),
            Some(Poll::Ready(Ok(None))) => return NO_MESSAGE.to_owned(),
            Some(Poll::Ready(Err(error))) => return error.text,
            _ => socket.write_all(&client.take_output()).unwrap(),
        }
        let mut buffer = [0; 4096];
        let length = socket.read(&mut buffer).unwrap();
        client.receive(&buffer[..length]);
    }
}

/// The last segment of a path, which for gRPC is the name of the method.
fn method_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap()
}

/// Each method of etcd that has a path in the JSON gateway, with that path.
fn json_paths() -> Vec<(String, String)> {
    let files = [
        "api/etcdserverpb/rpc",
        "server/etcdserver/api/v3lock/v3lockpb/v3lock",
        "server/etcdserver/api/v3election/v3electionpb/v3election",
    ];
    let definitions =
        files.map(|file| pages::read_repository_file(&format!("core/gateway/proto/etcd/{file}.proto"))).concat();
    let ios_proto_files =
        std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../core/gateway/proto/ios")).unwrap();
    let definitions =
        ios_proto_files.fold(definitions, |text, file| text + &std::fs::read_to_string(file.unwrap().path()).unwrap());
    let path_of = |text: &str| {
        let (name, rest) = text.split_once('(')?;
        let is_served = METHODS.iter().any(|path| method_name(path) == name.trim());
        let path = rest.split_once("post: \"")?.1.split('"').next()?;
        is_served.then(|| (name.trim().to_owned(), path.to_owned()))
    };
    definitions.split("  rpc ").filter_map(path_of).collect()
}

/// Calls a method of the JSON gateway. Reads only up to the first `}`, because the response to a watch never ends.
fn call_gateway(address: SocketAddr, path: &str, token: Option<&str>) -> String {
    let key = r#"{"key": "aw==", "name": "aw=="}"#;
    let nested = format!(r#""failure": [{{"request_range": {key}}}], "create_request": {key}, "leader": {key}"#);
    let id = if path.ends_with("lease/grant") { 0 } else { 7 };
    let body = format!(r#"{{"key": "aw==", "name": "aw==", "ID": {id}, "keys": true, {nested}}}"#);
    let body = match method_name(path) {
        "undo" => r#"{"revision": 1}"#,
        "revert" => r#"{"prefix": "aw==", "to_revision": 1}"#,
        _ => &body,
    };
    let header = token.map_or(String::new(), |token| format!("Authorization: Bearer {token}\r\n"));
    let mut socket = connect(address);
    let mut response = String::new();
    let head = format!("POST {path} HTTP/1.1\r\nHost: h\r\nConnection: close\r\n{header}");
    write!(socket, "{head}Content-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    while !response.contains('}') {
        let mut buffer = [0; 4096];
        let length = socket.read(&mut buffer).unwrap();
        if length == 0 {
            assert!(response.starts_with("HTTP/1.1 200"), "{response}");
            return NO_MESSAGE.to_owned();
        }
        response += &String::from_utf8_lossy(&buffer[..length]);
    }
    response
}

#[test]
fn every_method_of_etcd_and_every_route_checks_its_caller() {
    let (cluster, leader) = start_with_authentication(3);
    let address = cluster.etcd_address((leader + 1) % 3);
    let root = basic_auth_header("root");
    assert_eq!(send_request(address, "POST /v3/lease/grant", &root, br#"{"ID": 7, "TTL": 600}"#).status, 200);
    assert_eq!(
        send_request(address, "POST /v3/kv/put", &root, br#"{"key": "aw==", "value": "MQ==", "lease": 7}"#).status,
        200
    );
    let eve_token = log_in(cluster.etcd_address(leader), "eve");
    let paths = json_paths();
    assert!(paths.len() >= METHODS.len() - 4, "only the health checks and RangeStream may lack a path");
    let forged_token = format!("{}.1", "0".repeat(32));
    for (token, rejection) in [(None, NO_USER), (Some(&*forged_token), INVALID_TOKEN), (Some(&*eve_token), FORBIDDEN)] {
        let grpc_responses = METHODS.iter().map(|path| (method_name(path), *path, call_grpc(address, path, token)));
        let json_responses = paths.iter().map(|(name, path)| (&**name, &**path, call_gateway(address, path, token)));
        for (name, path, response) in grpc_responses.chain(json_responses) {
            let is_allowed = path.contains("Health")
                || rejection == NO_USER && name == "AuthStatus"
                || rejection == FORBIDDEN && METHODS_FOR_ALL_USERS.contains(&name);
            let expected = match name {
                "Authenticate" => "authentication failed",
                // As in etcd, this stream closes without an error.
                "Observe" => NO_MESSAGE,
                _ => rejection,
            };
            assert!(
                if is_allowed { !response.contains("etcdserver") } else { response.contains(expected) },
                "{path}: {response}"
            );
        }
    }
    let routes = ["GET /keys/k", "HEAD /keys/k", "PUT /keys/k", "DELETE /keys/k", "GET /request/get/k", "GET /metrics"];
    for (header, status) in [("", 401), ("Authorization: x\r\n", 401), (&basic_auth_header("eve"), 403), (&root, 200)] {
        routes
            .iter()
            .for_each(|route| assert_eq!(send_request(address, route, header, b"").status, status, "{route} {header}"));
        assert_eq!(send_request(address, "GET /overview", header, b"").status, status);
        assert_eq!(send_request(address, "POST /request", header, b"put k 2").status, status);
        assert_eq!(send_request(address, "PUT /keys/long", header, &[0; 100_000]).status, status);
        let unparsable_status = send_request(address, "POST /request", header, b"no such command").status;
        assert_eq!(unparsable_status, if status == 401 { 401 } else { 400 }, "only a user's line is parsed");
        for public_route in
            ["GET /livez", "GET /readyz", "GET /health", "GET /version", "GET /ui/", "GET /openapi.json"]
        {
            assert_eq!(send_request(address, public_route, header, b"").status, 200, "{public_route}");
        }
    }
    assert_eq!(
        send_request(address, "POST /v3/maintenance/alarm", &basic_auth_header("eve"), br#"{"action": 1, "alarm": 2}"#)
            .status,
        403
    );
    as_root(&cluster, &["user", "passwd", "eve"]);
    assert_eq!(call_grpc(cluster.etcd_address(leader), "/etcdserverpb.KV/Range", Some(&eve_token)), INVALID_TOKEN);
}

/// A connection of the native protocol.
struct NativeConnection(TcpStream);

impl NativeConnection {
    fn open(address: SocketAddr, login: Option<(&str, &str)>) -> Self {
        let mut native = Self(connect(address));
        if let Some((user, password)) = login {
            native.send(Body::Login(Box::new(Credentials { user: user.into(), password: password.into() })));
        }
        assert!(matches!(native.send_request(Body::Members), ClientResponse::Members { .. }));
        native
    }

    fn send(&mut self, body: Body) {
        self.0.write_all(&Encoder::default().encode(&ClientRequest::new(0, body)).unwrap().concat()).unwrap();
    }

    fn send_request(&mut self, body: impl Into<Body>) -> ClientResponse {
        self.send(body.into());
        self.receive()
    }

    fn receive(&mut self) -> ClientResponse {
        let mut reader = FrameReader::default();
        let mut payloads = PayloadArena::default();
        let mut byte = [0];
        loop {
            self.0.read_exact(&mut byte).unwrap();
            if let Some(response) = reader.read(&mut &byte[..], &mut payloads).unwrap() {
                return response;
            }
        }
    }

    fn register(&mut self) -> iosdb_core::SessionId {
        let ClientResponse::Registered { session, .. } = self.send_request(Body::Register) else {
            panic!("no session")
        };
        session
    }
}

fn rejection_in(response: ClientResponse) -> Option<Rejection> {
    let ClientResponse::Rejected { rejection, .. } = response else { return None };
    Some(if let Rejection::Denied(denial) = rejection { Rejection::Denied(denial.kind()) } else { rejection })
}

fn write_body(session: iosdb_core::SessionId, payload: Bytes) -> Body {
    Body::Write { session, sequence: Sequence(1), acked: Sequence(0), timeout: Nanos::secs(9), payload }
}

fn watch_body() -> Body {
    Body::Watch { from: Revision(1), credit: 1000, payload: Watch::new(Keys::One(b"k")).to_bytes() }
}

#[test]
fn every_native_request_checks_its_caller() {
    let (cluster, leader) = start_with_authentication(1);
    let open = |login| NativeConnection::open(cluster.client_address(leader), login);
    let mut eve = open(Some(("eve", "marker-eve")));
    let mut root = open(Some(("root", "marker-root")));
    let ClientResponse::Membership { membership, .. } = root.send_request(Admin::Membership) else {
        panic!("no membership")
    };
    let session = eve.register();
    let get = encode(&[Operation::get(b"k")]).unwrap();
    let meta = SnapshotMeta { index: Index(1), state_hash: 0, log_hash: 0, block: 1, length: 1, checksum: 0 };
    let read = |mode, payload| Body::Read { mode, payload };
    let privileged: [Body; 11] = [
        write_body(session, encode(&[Operation::put(b"k", b"")]).unwrap()),
        write_body(session, AuthRequest::Disable.to_bytes()),
        read(ReadMode::Leader, get.clone()),
        read(ReadMode::Stale, get.clone()),
        read(ReadMode::Stale, AuthRequest::ShowUser { name: "root" }.to_bytes()),
        watch_body(),
        Admin::Report.into(),
        Admin::Transfer { to: None }.into(),
        Admin::ChangeMembers { change: Box::new(membership.as_change()), force: true }.into(),
        Admin::Snapshot { above: Index(0) }.into(),
        Admin::SnapshotBlock { meta, number: 0 }.into(),
    ];
    let for_all_users: [Body; 8] = [
        Admin::Status.into(),
        Admin::ClusterQuery(Topic::Top).into(),
        Admin::ClusterQuery(Topic::Clients).into(),
        Admin::Membership.into(),
        Body::Register,
        Body::RequestOffer,
        Body::KeepAlive { session },
        Body::Close { session },
    ];
    for (login, denial) in [(None, Denial::NoUser), (Some(("root", "wrong")), Denial::Credentials)] {
        let mut unauthenticated = open(login);
        for body in privileged.iter().chain(&for_all_users) {
            assert_eq!(
                rejection_in(unauthenticated.send_request(body.clone())),
                Some(Rejection::Denied(denial.clone())),
                "{body:?}"
            );
        }
    }
    let forbidden = Some(Rejection::Denied(Denial::Forbidden));
    privileged.iter().for_each(|body| assert_eq!(rejection_in(eve.send_request(body.clone())), forbidden, "{body:?}"));
    for_all_users.iter().for_each(|body| assert_eq!(rejection_in(eve.send_request(body.clone())), None, "{body:?}"));
    assert_eq!(
        rejection_in(root.send_request(read(ReadMode::Stale, AuthRequest::PasswordOf { name: "eve" }.to_bytes()))),
        forbidden
    );
}

#[test]
fn only_the_owner_can_use_a_session_and_revoking_a_permission_cancels_a_watch() {
    let (cluster, leader) = start_with_authentication(1);
    let open = |login| NativeConnection::open(cluster.client_address(leader), Some(login));
    let mut eve = open(("eve", "marker-eve"));
    let mut root = open(("root", "marker-root"));
    let session = root.register();
    let secret = write_body(session, encode(&[Operation::get(b"secret")]).unwrap());
    assert_eq!(rejection_in(root.send_request(secret.clone())), None);
    for body in [secret.clone(), Body::KeepAlive { session }, Body::Close { session }] {
        assert_eq!(rejection_in(eve.send_request(body)), Some(Rejection::Expired));
    }
    assert_eq!(rejection_in(root.send_request(secret)), None);

    // HTTP requests share a session of the gateway. That session belongs to the member, even if eve's write is the
    // first to use it. So when eve tries to close every earlier session, the gateway's session stays open, and root's
    // write still succeeds afterwards.
    as_root(&cluster, &["role", "add", "r"]);
    as_root(&cluster, &["role", "grant", "r", "readwrite", "other"]);
    as_root(&cluster, &["user", "grant", "eve", "r"]);
    assert_eq!(send_request(cluster.http_address(0), "PUT /keys/other", &basic_auth_header("eve"), b"").status, 200);
    let last = eve.register().index.0;
    for index in 1..last {
        eve.send_request(Body::Close { session: iosdb_core::SessionId { index: Index(index), position: 0 } });
    }
    assert_eq!(send_request(cluster.http_address(0), "PUT /keys/other", &basic_auth_header("root"), b"").status, 200);

    as_root(&cluster, &["role", "grant", "r", "read", "k"]);
    assert_eq!(rejection_in(eve.send_request(watch_body())), None);
    as_root(&cluster, &["role", "revoke", "r", "k"]);
    assert_eq!(rejection_in(eve.receive()), Some(Rejection::Denied(Denial::Forbidden)));
}

#[test]
fn audit_log_has_requests_and_outcomes_despite_a_flood_of_rejections() {
    let (cluster, leader) = start_with_authentication(1);
    let open = |login| NativeConnection::open(cluster.client_address(leader), login);
    let [mut unauthenticated, mut eve, mut root] =
        [None, Some(("eve", "marker-eve")), Some(("root", "marker-root"))].map(open);
    (0..200).for_each(|_| _ = unauthenticated.send_request(Admin::Report));
    eve.send_request(watch_body());
    let meta = SnapshotMeta { index: Index(1), state_hash: 0, log_hash: 0, block: 1, length: 9, checksum: 0 };
    (1..9).for_each(|number| _ = root.send_request(Admin::SnapshotBlock { meta, number }));
    let reason = rejection_in(root.send_request(Admin::Transfer { to: None })).unwrap().to_string();
    as_root(&cluster, &["cluster", "set", "window=9"]);
    let count = |parts: &[&str]| {
        cluster.log(leader).lines().filter(|line| parts.iter().all(|part| line.contains(part))).count()
    };
    eventually("the change is logged", || count(&["answered", "root@", "ChangeMembers epoch=1", "accepted"]) > 0);
    assert!(count(&["requested", "root@", "window: 9"]) > 0);
    assert_eq!(count(&["answered", "root@", "Transfer", &reason]), 1);
    assert_eq!(count(&["requested", "root@", "SnapshotBlock"]), 1);
    assert_eq!(count(&["refused", "eve@", r#"watch \"k\""#, "Forbidden"]), 1);
    assert!((1..40).contains(&count(&["refused", "Report", "NoUser"])));
}
