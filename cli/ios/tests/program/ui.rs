//! Tests the HTTP server of `ios ui` without a browser. The tests with a browser are in `compat/console/local.rs`.

use crate::fixture::{
    Cluster, Process, connect,
    http::{exchange, send_request, status_and_body},
};
use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{Shutdown, SocketAddr},
    process::Stdio,
    thread,
    time::Duration,
};

struct Console {
    _process: Process,
    address: SocketAddr,
    /// The header line with the session's secret.
    authorization: String,
}

impl Console {
    fn log_in(cluster: &Cluster) -> Self {
        cluster.leader();
        let mut command = cluster.command(&["ui", "--no-open"]);
        let mut process = Process::start(command.stdout(Stdio::piped()).stderr(Stdio::null()));
        let link = BufReader::new(process.0.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let (address, code) = link.strip_prefix("http://").unwrap().split_once("/ui/#code=").unwrap();
        let address = address.parse().unwrap();
        let session = send_request(address, "POST /session", &format!("Authorization: Bearer {code}\r\n"), b"");
        assert_eq!(session.status, 200);
        let authorization = format!("Authorization: Bearer {}\r\n", String::from_utf8(session.body).unwrap());
        Self { _process: process, address, authorization }
    }

    /// The start of a request that writes the key `k`. The caller adds the headers that describe the body.
    fn put_head(&self) -> String {
        format!("PUT /keys/k HTTP/1.1\r\nHost: localhost\r\n{}", self.authorization)
    }

    fn get(&self) -> (u16, Vec<u8>) {
        let response = send_request(self.address, "GET /keys/k", &self.authorization, b"");
        (response.status, response.body)
    }
}

#[test]
fn pages_are_served_and_bodies_are_forwarded_unchanged() {
    let cluster = Cluster::start(1, "");
    let console = Console::log_in(&cluster);
    let page = send_request(console.address, "GET /ui/?query", "", b"");
    assert!(page.head.contains(&format!("content-length: {}\r", page.body.len())), "{}", page.head);
    assert!(String::from_utf8(page.body).unwrap().contains("<body data-local>"));

    let value: Vec<u8> = (0..=255).cycle().take(600_000).collect();
    assert_eq!(send_request(console.address, "PUT /keys/k", &console.authorization, &value).status, 200);
    assert!(console.get() == (200, value));

    // The pause is longer than one read may block.
    let mut socket = connect(console.address);
    write!(socket, "{}Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n", console.put_head()).unwrap();
    thread::sleep(Duration::from_millis(1200));
    socket.write_all(b"1\r\nc\r\n0\r\n\r\n").unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    assert_eq!((status_and_body(&response).0, response.matches("HTTP/1.1").count()), (200, 1), "{response}");
    assert_eq!(console.get(), (200, b"abc".to_vec()));
}

#[test]
fn a_bad_request_is_rejected_and_writes_nothing() {
    let cluster = Cluster::start(1, "");
    let console = Console::log_in(&cluster);
    let put = console.put_head();
    for (request, status) in [
        ("not HTTP\r\n\r\n".to_owned(), 400),
        (format!("{put}Origin: http://é\r\nContent-Length: 1\r\n\r\nv"), 403),
        (format!("{put}Cookie: {}\r\n\r\n", "c".repeat(70_000)), 431),
        // These two bodies never come.
        (format!("{put}Content-Length: 100000000\r\n\r\n"), 413),
        ("PUT /keys/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n".to_owned(), 401),
    ] {
        assert_eq!(status_and_body(&exchange(console.address, request.as_bytes())).0, status, "{request:.200}");
    }

    let mut socket = connect(console.address);
    write!(socket, "{put}Content-Length: 5\r\n\r\nab").unwrap();
    socket.shutdown(Shutdown::Write).unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    assert_eq!(status_and_body(&response), (400, "the body is incomplete".to_owned()));
    assert_eq!(console.get().0, 404);
}
