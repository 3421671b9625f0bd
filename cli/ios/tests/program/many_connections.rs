//! Thousands of badly behaved connections to one real member. The tests in `runtime/server/src/clients/` cover each
//! limit in isolation.

use crate::{
    fixture::{Cluster, TIMEOUT, connect},
    size::peak_memory,
};
use iosdb_core::{
    message::{Body, ClientRequest, ReadMode},
    wire::Encoder,
};
use iosdb_store::{Operation, encode};
use std::{
    io::{ErrorKind, Read, Write},
    net::TcpStream,
};

fn frame(body: Body) -> Vec<u8> {
    Encoder::default().encode(&ClientRequest::new(0, body)).unwrap().concat()
}

fn is_open(mut socket: &TcpStream) -> bool {
    socket.set_nonblocking(true).unwrap();
    socket.read_to_end(&mut Vec::new()).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

/// Opens `count` idle connections, a tenth as many with an incomplete request, and one that requests 100 MiB and never
/// reads the responses. Checks that another client still works, and that the member's memory use stays bounded.
fn check_connections(count: usize) {
    iosdb_server::raise_file_limit(2 * count as u64);
    let cluster = Cluster::start(1, "");
    let store = iosdb_client::Store::new(cluster.client_addresses(), TIMEOUT).unwrap();
    store.put("large", vec![0; 512 << 10]).unwrap();
    let before = peak_memory(&cluster, 0);
    let send = |bytes: &[u8]| {
        let mut socket = connect(cluster.client_address(0));
        socket.write_all(bytes).unwrap();
        socket
    };
    let read = |payload| frame(Body::Read { mode: ReadMode::Leader, payload });
    let hello = frame(Body::Hello);
    let large_request = read(vec![0; 1 << 20].into());
    let idle: Vec<_> = (0..count).map(|_| send(&hello)).inspect(|socket| _ = socket.peek(&mut [0]).unwrap()).collect();
    let _unfinished: Vec<_> = (0..count / 10).map(|_| send(&large_request[..4096])).collect();
    let _never_reading = send(&read(encode(&[Operation::get(b"large")]).unwrap()).repeat(200));

    (0..200).for_each(|_| _ = store.put("k", "v").unwrap());
    assert!(idle.iter().all(is_open));
    // No budget counts the fixed size of a connection, so only the memory of the process shows it.
    let growth = peak_memory(&cluster, 0).saturating_sub(before);
    assert!(growth < count * (16 << 10) + (48 << 20), "{growth}");
}

#[test]
fn idle_stalled_and_non_reading_connections_use_little_memory_and_affect_no_other_client() {
    check_connections(500);
}

#[test]
#[ignore = "nightly"]
fn ten_thousand_idle_connections_stay_open() {
    check_connections(10_000);
}
