//! The HTTP interface of real members: health, keys and values, and text commands.

pub use crate::fixture::http::{HttpResponse, get, send_request};
use crate::fixture::{
    Cluster, connect, eventually,
    http::{exchange, status_and_body},
};
use rustix::process::Signal;
use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    thread::sleep,
    time::Duration,
};

fn response_status(address: SocketAddr, line: &str, headers: &str, body: &[u8]) -> u16 {
    send_request(address, line, headers, body).status
}

/// Starts a one-member cluster and waits for it to lead. Returns the cluster and its HTTP address.
pub fn start_one_member() -> (Cluster, SocketAddr) {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let address = cluster.http_address(0);
    (cluster, address)
}

#[test]
fn text_commands_give_the_same_responses_as_the_go_prototypes_client() {
    let (cluster, address) = start_one_member();
    let ok = |text: &str| (200, text.to_owned());
    assert_eq!(get(address, "/request/update/A/3"), ok("OK\n"));
    assert_eq!(get(address, "/request/get/A"), ok("3\n"));
    assert_eq!(get(address, "/request/update/caf%C3%A9/a%2Fb"), ok("OK\n"));
    assert_eq!(get(address, "/request/get/B"), ok("key not found\n"));
    assert_eq!(get(address, "/request/count"), ok("2\n"));
    assert_eq!(cluster.ios(&["get", "café"]), "a/b\n");
    let line = "update B 2; get B; delete A";
    let post = format!("POST /request HTTP/1.0\r\nContent-Length: {}\r\n\r\n{line}", line.len());
    let response = exchange(address, post.as_bytes());
    assert_eq!(status_and_body(&response), ok("OK; 2; OK\n"));
    assert!(response.contains("\r\nIos-Revision: "), "{response}");
    assert_eq!(cluster.ios(&["count"]), "2\n");
    assert_eq!(get(address, "/request/nonsense").0, 400);
    let (code, text) = get(address, "/nowhere");
    assert!(code == 404 && text.contains("/metrics") && text.contains("/keys/NAME"), "{text}");
    let response = exchange(address, b"DELETE /metrics HTTP/1.0\r\n\r\n");
    assert!(
        response.starts_with("HTTP/1.0 405 ") && response.contains("\r\nAllow: GET, HEAD, OPTIONS\r\n"),
        "{response}"
    );
    let (code, version) = get(address, "/version");
    assert!(code == 200 && version.contains(&format!("\"ios\":\"{}\"", env!("CARGO_PKG_VERSION"))), "{version}");
}

#[test]
fn a_command_that_is_not_idempotent_needs_post() {
    let (cluster, address) = start_one_member();
    assert_eq!(get(address, "/request/put/A/1").0, 200);
    for method in ["GET", "HEAD"] {
        for path in ["/request/incr/n", "/request/INCR/n/2", "/request/cas/A/1/2", "/request/lease/grant/1h"] {
            let response = exchange(address, format!("{method} {path} HTTP/1.0\r\n\r\n").as_bytes());
            assert!(response.starts_with("HTTP/1.0 405 "), "{method} {path}: {response}");
            assert!(response.contains("\r\nAllow: POST, OPTIONS\r\n"), "{method} {path}: {response}");
        }
    }
    assert_eq!(response_status(address, "GET /request", "", b"put jobs/ a --sequential"), 405);
    assert_eq!(cluster.ios(&["ls"]), "A, 1\n");
    assert_eq!(cluster.ios(&["lease", "ls"]), "");
    assert_eq!(response_status(address, "POST /request/incr/n", "", b""), 200);
    assert_eq!(get(address, "/request/delete/A").0, 200);
    assert_eq!(cluster.ios(&["ls"]), "n, 1\n");
}

#[test]
fn garbage_and_slow_senders_block_no_other_client() {
    let (_cluster, address) = start_one_member();
    let mut slow_socket = connect(address);
    slow_socket.write_all(b"GET /livez HTT").unwrap();
    for (bytes, code) in [
        (&b"\x00\xff\xfe garbage\r\n\r\n"[..], 400),
        (b"{\"ClientID\":\"a\"}\n\r\n\r\n", 400),
        (b"GET /livez HTTP/1.1\r\n\r\n", 400),
        (b"POST /request HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: gzip\r\n\r\n", 400),
        (b"POST /request HTTP/1.1\r\nHost: h\r\nContent-Length: 99999999\r\n\r\n", 413),
        (b"GET /request/get/%zz HTTP/1.0\r\n\r\n", 400),
    ] {
        assert_eq!(status_and_body(&exchange(address, bytes)).0, code, "{}", String::from_utf8_lossy(bytes));
    }
    let oversized_request = [b"GET /".to_vec(), vec![b'a'; 200_000]].concat();
    assert_eq!(status_and_body(&exchange(address, &oversized_request)).0, 431);
    sleep(Duration::from_millis(50));
    slow_socket.write_all(b"P/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    slow_socket.read_to_string(&mut response).unwrap();
    assert_eq!(status_and_body(&response), (200, "ok\n".to_owned()));
}

#[test]
fn keep_alive_and_pipelining_work() {
    let (_cluster, address) = start_one_member();
    let mut requests = String::new();
    for value in 0..20 {
        requests.push_str(&format!("POST /request/update/k/{value} HTTP/1.1\r\nHost: h\r\n\r\n"));
        requests.push_str("GET /request/get/k HTTP/1.1\r\nHost: h\r\n\r\n");
    }
    requests.push_str("GET /livez HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n");
    let responses = exchange(address, requests.as_bytes());
    let bodies: Vec<&str> = responses
        .split("HTTP/1.1 200 OK\r\n")
        .skip(1)
        .map(|response| response.split_once("\r\n\r\n").unwrap().1)
        .collect();
    let mut expected: Vec<String> = (0..20).flat_map(|value| ["OK\n".to_owned(), format!("{value}\n")]).collect();
    expected.push("ok\n".to_owned());
    assert_eq!(bodies, expected);
}

#[test]
fn any_member_serves_any_request_and_clients_need_not_know_the_leader() {
    let mut cluster = Cluster::start(3, "");
    let leader = cluster.leader();
    let followers = [(leader + 1) % 3, (leader + 2) % 3].map(|id| cluster.http_address(id));
    eventually("the followers are ready", || followers.iter().all(|address| get(*address, "/readyz").0 == 200));
    assert_eq!(get(followers[0], "/request/update/A/1"), (200, "OK\n".to_owned()));
    assert_eq!(get(followers[1], "/request/get/A"), (200, "1\n".to_owned()));
    assert_eq!(response_status(followers[1], "PUT /keys/A", "", b"2"), 200);
    assert_eq!(get(followers[0], "/keys/A"), (200, "2".to_owned()));
    assert_eq!(response_status(followers[0], "DELETE /keys/A", "", b""), 200);
    assert_eq!(get(cluster.http_address(leader), "/keys/A").0, 404);
    // The leader dies: the next request waits until a new leader is elected.
    cluster.kill(leader);
    assert_eq!(response_status(followers[0], "PUT /keys/B", "", b"3"), 200);
    assert_eq!(get(followers[1], "/keys/B"), (200, "3".to_owned()));
}

#[test]
fn keys_and_values_may_contain_any_bytes() {
    let (cluster, address) = start_one_member();
    let largest_value: Vec<u8> =
        (0..3 << 19).map(|index: u32| (index.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let json = br#"{"name": "a b", "text": "one; two\nthree"}"#;
    for (path, value) in [
        ("/keys/json", &json[..]),
        ("/keys/a/b%2F%20%ff%0a", &largest_value),
        ("/keys/empty", b""),
        ("/keys/end", b"a\r\n"),
    ] {
        let HttpResponse { status: code, head, .. } = send_request(address, &format!("PUT {path}"), "", value);
        let revision = head.lines().find(|line| line.starts_with("Ios-Revision: ")).expect("a revision").to_owned();
        assert_eq!(code, 200, "{path}");
        assert_eq!(get(address, "/request/update/other/1").0, 200);
        let HttpResponse { status: code, head, body } = send_request(address, &format!("GET {path}"), "", b"");
        assert!(code == 200 && body == value, "{path}: {head}");
        assert!(head.contains(&revision), "expected the revision of the key's last write: {head}");
        assert!(head.contains("\r\nContent-Type: application/octet-stream\r\n"), "{head}");
        let HttpResponse { status: code, head, body } = send_request(address, &format!("HEAD {path}"), "", b"");
        assert!(code == 200 && body.is_empty(), "{path}");
        assert!(head.contains(&format!("\r\nContent-Length: {}\r\n", value.len())), "{head}");
        assert_eq!(response_status(address, &format!("DELETE {path}"), "", b""), 200);
        assert_eq!(response_status(address, &format!("GET {path}"), "", b""), 404);
    }
    let HttpResponse { status: code, body: text, .. } =
        send_request(address, "PUT /keys/a", "", &[&largest_value[..], b"x"].concat());
    assert_eq!((code, &text[..]), (413, &b"not done: 1572865 bytes are over the limit of 1572864\n"[..]));
    assert_eq!(response_status(address, "PUT /keys/new", "If-None-Match: *\r\n", b"1"), 200);
    assert_eq!(response_status(address, "PUT /keys/new", "If-None-Match: *\r\n", b"2"), 412);
    assert_eq!(cluster.ios(&["get", "new"]), "1\n");
}

#[test]
fn trailing_newline_of_a_text_command_is_not_stored() {
    let (_cluster, address) = start_one_member();
    assert_eq!(response_status(address, "POST /request", "", b"update C 1\r\n"), 200);
    assert_eq!(get(address, "/keys/C"), (200, "1".to_owned()));
    assert_eq!(get(address, "/request/update/C/one%20two"), (200, "OK\n".to_owned()));
    assert_eq!(get(address, "/keys/C"), (200, "one two".to_owned()));
}

#[test]
fn cross_site_browser_requests_are_rejected() {
    let (cluster, address) = start_one_member();
    let write = "update C 1";
    for headers in [
        // DNS rebinding: `Origin` matches `Host`, but that host name does not belong to the member.
        "Host: evil.example\r\nOrigin: http://evil.example\r\n",
        // A form or a simple request from another site, by a browser that sends no Sec-Fetch-Site.
        &format!("Host: {address}\r\nContent-Type: text/plain\r\nOrigin: http://evil.example\r\n"),
    ] {
        let head = |line: &str| format!("{line} HTTP/1.1\r\n{headers}Connection: close\r\n");
        let response =
            exchange(address, format!("{}Content-Length: 10\r\n\r\n{write}", head("POST /request")).as_bytes());
        assert_eq!(status_and_body(&response).0, 403, "{headers}");
        let console_routes = ["GET /overview", "POST /v3/ios/history", "POST /v3/ios/undo"];
        for line in ["PUT /keys/C", "GET /keys/C", "GET /request/get/C"].into_iter().chain(console_routes) {
            assert_eq!(
                status_and_body(&exchange(address, format!("{}\r\n", head(line)).as_bytes())).0,
                403,
                "{line} {headers}"
            );
        }
    }
    assert_eq!(cluster.ios(&["count"]), "0\n");
    let same_origin = format!("Origin: http://{address}\r\n");
    assert_eq!(response_status(address, "POST /request", &same_origin, write.as_bytes()), 200);
    // A program other than a browser sends no `Origin`, and may use any host name, such as a service name.
    let put = b"PUT /keys/D HTTP/1.1\r\nHost: ios.prod\r\nConnection: close\r\nContent-Length: 1\r\n\r\n1";
    assert_eq!(status_and_body(&exchange(address, put)).0, 200);
}

/// Checks that the next bytes from `socket` are `expected`.
pub fn expect_bytes(socket: &mut TcpStream, expected: &str) {
    let mut received = vec![0; expected.len()];
    socket.read_exact(&mut received).unwrap();
    assert_eq!(String::from_utf8_lossy(&received), expected);
}

#[test]
fn chunked_bodies_and_expect_continue_work() {
    let (cluster, address) = start_one_member();
    // `curl -T - http://...` sends such a request.
    let mut socket = connect(address);
    let head =
        "PUT /keys/C HTTP/1.1\r\nHost: h\r\nAccept: */*\r\nTransfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n";
    socket.write_all(head.as_bytes()).unwrap();
    expect_bytes(&mut socket, "HTTP/1.1 100 Continue\r\n\r\n");
    socket.write_all(b"4\r\none \r\n3\r\ntwo\r\n0\r\n\r\n").unwrap();
    expect_bytes(&mut socket, "HTTP/1.1 200 OK\r\n");
    assert_eq!(cluster.ios(&["get", "C"]), "one two\n");
    // Every HTTP server has to support absolute URLs and OPTIONS.
    assert_eq!(get(address, &format!("http://{address}/keys/C")), (200, "one two".to_owned()));
    let HttpResponse { status: code, head, .. } = send_request(address, "OPTIONS /keys/C", "", b"");
    assert!(code == 200 && head.contains("\r\nAllow: GET, HEAD, PUT, DELETE, OPTIONS\r\n"), "{head}");
}

#[test]
fn idle_connections_do_not_block_health_and_metrics() {
    let (_cluster, address) = start_one_member();
    let mut idle_sockets = Vec::new();
    for number in 0..300 {
        let mut socket = connect(address);
        // One third of the connections are idle after a request, one third send half a request, and one third send
        // nothing.
        match number % 3 {
            0 => {
                socket.write_all(b"GET /version HTTP/1.1\r\nHost: h\r\n\r\n").unwrap();
                expect_bytes(&mut socket, "HTTP/1.1 200 OK\r\n");
            }
            1 => socket.write_all(b"GET /livez HTT").unwrap(),
            _ => {}
        }
        idle_sockets.push(socket);
    }
    for path in ["/livez", "/readyz", "/metrics"] {
        assert_eq!(get(address, path).0, 200, "{path}");
    }
}

#[test]
fn timeout_reports_an_unknown_outcome_and_readiness_fails() {
    let mut cluster = Cluster::start(3, "");
    let leader = cluster.leader();
    let address = cluster.http_address(leader);
    assert_eq!(get(address, "/request/update/A/1").0, 200);
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    others.iter().for_each(|id| cluster.signal(*id, Signal::STOP));
    let (code, text) = get(address, "/request/update/A/2");
    assert!(code == 504 && text.starts_with("outcome unknown: "), "{code} {text}");
    others.iter().for_each(|id| cluster.signal(*id, Signal::CONT));
    let mut value = String::new();
    eventually("a member answers again", || {
        let responses = (0..3).map(|id| get(cluster.http_address(id), "/request/get/A"));
        value = responses.filter(|(code, _)| *code == 200).map(|(_, text)| text).next().unwrap_or_default();
        !value.is_empty()
    });
    assert!(["1\n", "2\n"].contains(&value.as_str()), "{value}");
    others.iter().for_each(|id| cluster.kill(*id));
    eventually("a node without a leader is not ready", || get(address, "/readyz?verbose").0 == 503);
    assert_eq!(get(address, "/livez").0, 200);
}
