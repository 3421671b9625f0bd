//! Tests the JSON gateway over a WebSocket against real members, with the client of `tungstenite`. The gateway's own
//! tests cover the framing and each limit.

use crate::fixture::{
    Cluster, connect, eventually,
    http::{get, send_request},
};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::{
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
};
use tungstenite::{ClientRequestBuilder, Message, WebSocket, protocol::frame::coding::CloseCode};

const CREATE: &str = r#"{"create_request": {"key": "YQ=="}}"#;

/// Opens a WebSocket. If there is a token, it is sent as a browser sends it.
fn open(address: SocketAddr, path: &str, token: Option<&str>) -> WebSocket<TcpStream> {
    let mut request = ClientRequestBuilder::new(format!("ws://{address}/v3/{path}").parse().unwrap());
    if let Some(token) = token {
        request = request.with_sub_protocol("Bearer").with_sub_protocol(token);
    }
    tungstenite::client(request, connect(address)).unwrap().0
}

fn receive(socket: &mut WebSocket<impl Read + Write>) -> Value {
    serde_json::from_str(socket.read().unwrap().to_text().unwrap()).unwrap()
}

pub fn call(socket: &mut WebSocket<impl Read + Write>, request: &str) -> Value {
    socket.send(Message::text(request)).unwrap();
    receive(socket)
}

#[test]
fn watches_and_keep_alives_work_until_the_member_stops() {
    let mut cluster = Cluster::start(1, "[node]\nthreads = 2");
    cluster.leader();
    let address = cluster.etcd_address(0);
    let mut watch = open(address, "watch", None);
    assert_eq!(call(&mut watch, CREATE)["result"]["created"], true);
    cluster.ios(&["put", "a", "1"]);
    assert_eq!(receive(&mut watch)["result"]["events"][0]["kv"]["value"], "MQ==");
    assert_eq!(call(&mut watch, r#"{"progress_request": {}}"#)["result"]["header"]["revision"], "2");

    assert_eq!(call(&mut open(address, "lease/grant", None), r#"{"ID": 7, "TTL": 60}"#)["ID"], "7");
    let mut keep_alive = open(address, "lease/keepalive", None);
    for _ in 0..2 {
        assert_eq!(call(&mut keep_alive, r#"{"ID": 7}"#)["result"]["TTL"], "60");
    }

    cluster.signal(0, Signal::TERM);
    for mut socket in [watch, keep_alive] {
        assert!(receive(&mut socket)["error"].is_object());
        let Message::Close(Some(close)) = socket.read().unwrap() else { panic!("there is no close frame") };
        assert_eq!(close.code, CloseCode::Again);
    }
    assert_eq!(cluster.wait(0), Some(0));
}

#[test]
fn a_watch_needs_a_valid_token_and_ends_with_its_password() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let address = cluster.etcd_address(0);
    let root = json!({"name": "root", "password": "first"}).to_string();
    for (path, request) in [("user/add", &*root), ("user/grant", r#"{"user": "root", "role": "root"}"#), ("enable", "")]
    {
        assert_eq!(send_request(address, &format!("POST /v3/auth/{path}"), "", request.as_bytes()).status, 200);
    }
    for (token, error) in [(None, "user name is empty"), (Some("expired.1"), "invalid auth token")] {
        let reply = call(&mut open(address, "watch", token), CREATE).to_string();
        assert!(reply.contains(error), "{reply}");
    }
    let login = call(&mut open(address, "auth/authenticate", None), &root);
    let token = login["token"].as_str();
    let mut watch = open(address, "watch", token);
    assert_eq!(call(&mut watch, CREATE)["result"]["canceled"], Value::Null);
    let changed = call(&mut open(address, "auth/user/changepw", token), r#"{"name": "root", "password": "second"}"#);
    assert!(changed["header"].is_object(), "{changed}");
    assert_eq!(receive(&mut watch)["result"]["canceled"], true);
}

#[test]
fn unfinished_frames_count_toward_the_memory_for_clients() {
    let cluster = Cluster::start(1, "[node]\nclients_memory = '16MiB'");
    cluster.leader();
    let address = cluster.etcd_address(0);
    let mut watch = open(address, "watch", None);
    assert_eq!(call(&mut watch, CREATE)["result"]["created"], true);
    // The first 2 MiB of a masked text frame of 3 MB.
    let unfinished = [&[0x81, 0xff][..], &3_000_000_u64.to_be_bytes(), &vec![0; 2 << 20]].concat();
    let mut attackers: Vec<_> = (0..12).map(|_| open(address, "watch", None)).collect();
    for attacker in &mut attackers {
        if let Err(error) = attacker.get_mut().write_all(&unfinished) {
            assert!([ErrorKind::ConnectionReset, ErrorKind::BrokenPipe].contains(&error.kind()), "{error}");
        }
    }
    eventually("a connection is closed for its memory", || {
        !get(address, "/metrics").1.contains("\nios_client_connections_out_of_memory_total 0\n")
    });
    cluster.ios(&["put", "a", "1"]);
    assert!(receive(&mut watch)["result"]["events"].is_array());
}
