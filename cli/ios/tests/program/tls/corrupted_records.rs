//! A TLS record that is corrupted in transit closes its connection, and the member keeps running.

use super::{Protocol, TlsStream, assert_closed, frame, start_secure, try_protocol};
use crate::fixture::{Cluster, eventually};
use iosdb_core::message::{Body, ClientRequest, ReadMode};
use iosdb_net::PROGRESS_INTERVAL;
use std::{
    io::{Read, Write},
    thread,
};

/// Sends `plaintext` in one write, with a wrong bit in its last record.
fn send_corrupted(stream: &mut TlsStream, plaintext: &[u8]) {
    stream.conn.writer().write_all(plaintext).unwrap();
    let mut records = Vec::new();
    while stream.conn.wants_write() {
        stream.conn.write_tls(&mut records).unwrap();
    }
    *records.last_mut().unwrap() ^= 1;
    stream.sock.write_all(&records).unwrap();
}

fn assert_serves(cluster: &Cluster) {
    cluster.ios(&["put", "key", "value"]);
    assert!(!cluster.log(0).contains("panicked"), "{}", cluster.log(0));
}

#[test]
fn a_corrupted_record_in_a_slow_upload_closes_only_its_connection() {
    let cluster = start_secure(1, "");
    let greeting = Protocol("ios", frame(&ClientRequest::new(0, Body::Members)));
    let mut stream = try_protocol(&cluster, cluster.client_address(0), &greeting, Some("users/root")).unwrap();
    let payload = vec![0; 100_000].into();
    let request = frame(&ClientRequest::new(1, Body::Read { mode: ReadMode::Leader, payload }));
    stream.write_all(&request[..1000]).unwrap();
    // After this pause, the member responds to the next read with a progress report.
    thread::sleep(PROGRESS_INTERVAL.times(3).into());
    send_corrupted(&mut stream, &request[1000..41_000]);
    assert_closed(stream, "the connection with the corrupted record");
    assert_serves(&cluster);
}

#[test]
fn a_corrupted_record_after_the_last_response_is_ignored() {
    let cluster = start_secure(1, "");
    let request = Protocol("http/1.1", b"GET /livez HTTP/1.0\r\n\r\n".to_vec());
    let mut stream = try_protocol(&cluster, cluster.client_address(0), &request, Some("users/root")).unwrap();
    // This returns when the member's `close_notify` has arrived.
    stream.read_to_end(&mut Vec::new()).unwrap();
    send_corrupted(&mut stream, b"late");
    eventually("the member closes the socket", || stream.sock.write_all(b"later").is_err());
    assert_serves(&cluster);
}
