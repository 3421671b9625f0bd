//! Fuzzes a WebSocket of the JSON gateway, after a valid handshake. Mutations of the handshake itself are among the
//! inputs of [`crate::etcd`].
//!
//! The first byte of an input selects the method, and the second the size of the chunks in which the rest arrives.

use crate::{
    etcd::{CONNECTION, serve_until_idle},
    websocket_client::{BINARY, CLOSE, CONTINUATION, FINAL, PING, TEXT, frame, handshake, text},
};
use iosdb_gateway::{Gateway, Limits};
use iosdb_store::{Limits as StoreLimits, Store};
use std::io::Cursor;
use tungstenite::{Error, Message, WebSocket, error::ProtocolError, protocol::Role};

const PATHS: [&str; 6] =
    ["/v3/watch", "/v3/lease/keepalive", "/v3/kv/put", "/v3/kv/txn", "/v3/election/observe", "/v3/auth/authenticate"];
/// The limit is low, so that short inputs reach it.
const MESSAGE_BYTES_MAX: usize = 400;

/// For any input, the gateway must not panic, must become idle, must send only valid frames with valid JSON, and must
/// hold no memory after the connection is gone.
pub fn etcd_websocket(bytes: &[u8]) {
    let [method, chunk_bytes, frames @ ..] = bytes else { return };
    let mut gateway = Gateway::new("http", Limits { message_bytes_max: MESSAGE_BYTES_MAX, ..Limits::default() }, 1);
    let mut store = Store::new(StoreLimits::default());
    gateway.connect(CONNECTION);
    gateway.receive(CONNECTION, handshake(PATHS[usize::from(*method) % PATHS.len()], "").as_bytes());
    let response = serve_until_idle(&mut gateway, &mut store);
    assert!(response.starts_with(b"HTTP/1.1 101 ") && response.ends_with(b"\r\n\r\n"));
    let mut output = Vec::new();
    for chunk in frames.chunks(usize::from(*chunk_bytes) + 1) {
        gateway.receive(CONNECTION, chunk);
        output.extend(serve_until_idle(&mut gateway, &mut store));
    }
    let has_close_frame = check_output(output);
    assert_eq!(gateway.take_closed_connections().len(), usize::from(has_close_frame));
    assert!(!(has_close_frame && gateway.is_busy(CONNECTION)), "a call has outlived its WebSocket");
    gateway.disconnect(CONNECTION);
    assert_eq!(gateway.memory(), 0);
}

/// Reads the gateway's frames as a client does. Returns whether the last one is a close frame.
fn check_output(output: Vec<u8>) -> bool {
    // The client writes its responses into an empty cursor, and reads only what it is given here.
    let mut client = WebSocket::from_partially_read(Cursor::new(Vec::new()), output, Role::Client, None);
    loop {
        match client.read() {
            Ok(Message::Text(text)) => _ = serde_json::from_str::<serde_json::Value>(&text).expect("a reply is JSON"),
            Ok(Message::Pong(_) | Message::Close(_)) => {}
            Err(Error::ConnectionClosed) => return true,
            Err(Error::Protocol(ProtocolError::ResetWithoutClosingHandshake)) => return false,
            other => panic!("the gateway has sent {other:?}"),
        }
    }
}

/// Sample inputs with their names.
pub fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let create = r#"{"create_request": {"key": "YQ==", "prev_kv": true}}"#;
    let put = r#"{"key": "YQ==", "value": "YQ==", "unknown": "}\"\\"}"#;
    let transaction = format!(r#"{{"success": [{{"request_put": {put}}}, {{"request_range": {put}}}]}}"#);
    let close = frame(FINAL | CLOSE, b"\x03\xe8done");
    let fragments = [frame(TEXT, b"{\"ID\""), frame(FINAL | PING, b"ping"), frame(FINAL | CONTINUATION, b": 1}")];
    let watch = [text(create), text(r#"{"progress_request": {}} {"cancel_request":"#), text("{}}"), close];
    vec![
        ("watch", [vec![0, 20], watch.concat()].concat()),
        ("keep-alive-in-fragments", [vec![1, 2], fragments.concat()].concat()),
        ("binary-put", [vec![2, 255], frame(FINAL | BINARY, put.as_bytes())].concat()),
        ("transaction", [vec![3, 100], text(&transaction)].concat()),
        ("observe", [vec![4, 255], text(r#"{"name": "YQ=="}"#), frame(FINAL | PING, b"")].concat()),
        ("login", [vec![5, 255], text(r#"{"name": "root", "password": "p"}"#)].concat()),
        ("too-long", [vec![0, 255], frame(TEXT, &[b' '; 400]), frame(CONTINUATION, &[b' '; 400])].concat()),
    ]
}
