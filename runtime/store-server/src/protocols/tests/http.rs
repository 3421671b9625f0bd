//! Tests of HTTP clients: timeouts, connection floods, and the health endpoints of unhealthy members.

use super::fixture_with_connections;
use iosdb_core::{
    Input, Nanos, NodeEvent,
    message::{Body, ClientRequest, ReadMode, ReportedRole, Storage},
};
use iosdb_server::{
    VERSION,
    testing::{Fixture, POLLS_MAX},
};
use mio::Events;
use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    net::TcpStream,
    time::Duration,
};

/// The connection limit in these tests. It is low, so that the tests do not run out of file descriptors.
const CONNECTIONS: usize = 96;

#[test]
fn silent_and_slow_connections_are_closed_at_a_fixed_time() {
    let mut fixture = fixture_with_connections(CONNECTIONS);
    let mut silent = fixture.connect();
    let mut slow = fixture.connect();
    let mut idle = fixture.connect();
    idle.write_all(b"GET /livez HTTP/1.1\r\nHost: h\r\n\r\n").unwrap();
    for byte in b"GET /livez HTTP/1.1" {
        slow.write_all(&[*byte]).unwrap();
        fixture.run_iteration();
    }
    fixture.now = fixture.now + Nanos::secs(10);
    assert_eq!((fixture.read_to_end(&mut slow), fixture.read_to_end(&mut silent)), (String::new(), String::new()));
    assert_eq!(fixture.connection_count(), 1, "only the idle keep-alive connection remains");
    assert_eq!(fixture.deadline(), None, "it may stay for ever");
    idle.shutdown(std::net::Shutdown::Write).unwrap();
    assert!(fixture.read_to_end(&mut idle).ends_with("\r\n\r\nok\n"));
    assert!(fixture.connection_count() == 0 && fixture.deadline().is_none());
}

#[test]
fn a_rejected_client_that_stays_connected_causes_no_work() {
    let mut fixture = fixture_with_connections(CONNECTIONS);
    let mut socket = fixture.connect();
    socket.set_nonblocking(true).unwrap();
    socket.write_all(&[0xff; 100]).unwrap();
    fixture.read_to_end(&mut socket);
    (0..3).for_each(|_| fixture.run_iteration());
    assert_eq!(fixture.connection_count(), 1, "the client gets time to close the connection");
    assert!(fixture.deadline().is_some_and(|deadline| deadline > fixture.now));
    let mut events = Events::with_capacity(16);
    fixture.poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
    assert!(events.is_empty(), "{events:?}");
    drop(socket);
    (0..3).for_each(|_| fixture.run_iteration());
    assert!(fixture.connection_count() == 0, "the disconnect is noticed");
}

/// Opens connections up to the limit, and sends `first_bytes` on each.
fn fill_connections(fixture: &mut Fixture, first_bytes: &[u8]) -> Vec<TcpStream> {
    let mut sockets = Vec::new();
    for count in fixture.connection_count() + 1..=CONNECTIONS {
        let mut socket = fixture.connect();
        socket.set_nonblocking(true).unwrap();
        socket.write_all(first_bytes).unwrap();
        sockets.push(socket);
        for _ in 0..POLLS_MAX {
            if fixture.connection_count() == count {
                break;
            }
            fixture.run_iteration();
        }
    }
    fixture.run_iteration();
    sockets
}

#[test]
fn health_and_metrics_are_served_despite_silent_and_slow_connections() {
    for first_bytes in [&b""[..], b"GET /livez HTT", b"PUT /keys/a HTTP/1.1\r\nHost: h\r\nContent-Length: 9\r\n\r\nx"] {
        let mut fixture = fixture_with_connections(CONNECTIONS);
        let mut sockets = fill_connections(&mut fixture, first_bytes);
        assert_eq!(fixture.get("/livez"), (200, "ok\n".to_owned()));
        assert_eq!(fixture.get("/metrics").0, 200);
        fixture.now = fixture.now + Nanos::secs(2);
        assert_eq!(fixture.get("/keys/").0, 400, "an idle connection makes room for a request");
        assert!(!fixture.get("/metrics").1.contains("ios_client_connections_evicted_total 0"));
        let last = sockets.last_mut().unwrap();
        assert_eq!(last.read(&mut [0; 9]).unwrap_err().kind(), io::ErrorKind::WouldBlock, "the newest is still open");
    }
}

#[test]
fn health_and_metrics_are_served_while_many_requests_wait_for_the_cluster() {
    let mut fixture = fixture_with_connections(CONNECTIONS);
    let sockets = fill_connections(&mut fixture, b"GET /request/get/A HTTP/1.1\r\nHost: h\r\n\r\n");
    fixture.now = fixture.now + Nanos::secs(2);
    assert_eq!(fixture.get("/keys/a").0, 503, "a connection that waits for the cluster is not evicted");
    assert_eq!(fixture.get("/livez"), (200, "ok\n".to_owned()));
    assert_eq!(fixture.get("/metrics").0, 200);
    drop(sockets);
}

#[test]
fn clients_that_expect_100_continue_get_it_at_once() {
    let mut fixture = fixture_with_connections(CONNECTIONS);
    let mut socket = fixture.connect();
    socket.set_nonblocking(true).unwrap();
    let head = "POST /request HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nContent-Length: 7\r\n\r\n";
    socket.write_all(head.as_bytes()).unwrap();
    let mut response = [0; 25];
    for _ in 0..POLLS_MAX {
        match socket.read(&mut response) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => fixture.run_iteration(),
            read => {
                assert_eq!(read.unwrap(), response.len());
                break;
            }
        }
    }
    assert_eq!(&response, b"HTTP/1.1 100 Continue\r\n\r\n");
    // `100 Continue` does not extend the timeout of the request.
    fixture.now = fixture.now + Nanos::secs(10);
    assert_eq!(fixture.read_to_end(&mut socket), "");
}

#[test]
fn pipelined_responses_are_in_order_and_garbage_closes_the_connection() {
    let mut fixture = fixture_with_connections(CONNECTIONS);
    let two_requests = "GET /version HTTP/1.1\r\nHost: h\r\n\r\nHEAD /livez HTTP/1.1\r\nHost: h\r\n\r\n";
    let response = fixture.send_request(format!("{two_requests}\u{7}\r\n\r\nGET /livez HTTP/1.0\r\n\r\n"));
    let starts: Vec<usize> = response.match_indices("HTTP/1.1 ").map(|(start, _)| start).collect();
    assert_eq!(starts.len(), 3, "{response}");
    assert!(response[..starts[1]].contains(&format!("\"ios\":\"{VERSION}\"}}\n")), "{response}");
    assert!(response[starts[1]..starts[2]].ends_with("\r\n\r\n"), "no body: {response}");
    assert!(response[starts[2]..].starts_with("HTTP/1.1 400 "), "{response}");
    let (_, page) = fixture.get("/metrics");
    let counts = page.lines().filter_map(|line| line.strip_prefix("ios_http_responses_total"));
    assert_eq!(Vec::from_iter(counts), ["{code=\"200\"} 2"]);
}

#[test]
fn a_client_that_sends_but_does_not_read_is_cut_off() {
    let mut fixture = fixture_with_connections(CONNECTIONS);
    let mut socket = fixture.connect();
    socket.set_nonblocking(true).unwrap();
    let is_stuck = |fixture: &Fixture| fixture.has_unsent();
    for _ in 0..10 * POLLS_MAX {
        if is_stuck(&fixture) {
            break;
        }
        socket.write_all(b"GET /metrics HTTP/1.1\r\nHost: h\r\n\r\n").unwrap();
        fixture.run_iteration();
    }
    assert!(is_stuck(&fixture), "the socket buffers never filled up");
    for _ in 0..4 {
        fixture.now = fixture.now + Nanos::secs(10);
        let _ = socket.write_all(b"G");
        (0..3).for_each(|_| fixture.run_iteration());
    }
    assert!(fixture.connection_count() == 0);
}

#[test]
fn disconnect_is_detected_under_backpressure() {
    let mut fixture = fixture_with_connections(CONNECTIONS);
    let mut socket = fixture.connect();
    socket.set_nonblocking(true).unwrap();
    socket.write_all(b"POST /v3/watch HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\n{}").unwrap();
    for _ in 0..POLLS_MAX {
        if fixture.backpressured_count() > 0 {
            break;
        }
        // Errors are ignored, because the socket buffer may be full for a while.
        let _ = socket.write(&[b'G'; 16 << 10]);
        fixture.run_iteration();
    }
    assert_eq!(fixture.backpressured_count(), fixture.connection_count());
    drop(socket);
    for _ in 0..POLLS_MAX {
        if fixture.connection_count() == 0 {
            return;
        }
        fixture.run_iteration();
    }
    panic!("the connection is still there");
}

#[test]
fn readiness_reports_the_failed_check() {
    let check = |change: fn(&mut Fixture), expected: &str| {
        let mut fixture = fixture_with_connections(CONNECTIONS);
        change(&mut fixture);
        let (code, verbose) = fixture.get("/readyz?verbose");
        assert!(code == 503 && verbose.contains(expected), "{verbose}");
        let (code, health) = fixture.get("/health");
        assert!(code == 503 && health.starts_with("{\"health\":\"false\",\"reason\":\""), "{health}");
        assert_eq!(fixture.get("/livez"), (200, "ok\n".to_owned()));
    };
    check(|fixture| fixture.status.leader = None, "[-]leader-known failed: no leader is known; the node is follower\n");
    check(
        |fixture| fixture.status.reachable.clear(),
        "[-]leader-heard failed: no link to n0\n[+]caught-up ok\n[+]writable ok\n[+]committing ok\n\
         not ready: leader-heard\n",
    );
    check(|fixture| fixture.status.role = ReportedRole::Stopping, "[-]running failed: the node is stopping\n");
    check(|fixture| fixture.status.role = ReportedRole::Learner, "[-]running failed: the node is learner\n");
    check(
        |fixture| fixture.behind_for = Nanos::secs(3),
        "[-]caught-up failed: it has been too far behind to serve reads for 3s\n",
    );
    check(|fixture| fixture.lag = None, "[-]caught-up failed: it is behind, and waits for a snapshot\n");
    check(
        |fixture| fixture.storage = Storage::Full,
        "[-]writable failed: its disk is full, so it stores nothing new\n",
    );
    let mut fixture = fixture_with_connections(CONNECTIONS);
    fixture.lag = Some(5000);
    let verbose = "[+]running ok\n[+]leader-known ok\n[+]leader-heard ok\n[+]caught-up ok\n[+]writable ok\n\
                   [+]committing ok\nok\n";
    let etcd_checks = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\n";
    assert_eq!(fixture.get("/readyz?verbose"), (200, format!("{etcd_checks}{verbose}")));
    assert_eq!(fixture.get("/health"), (200, "{\"health\":\"true\",\"reason\":\"\"}\n".to_owned()));
}

#[test]
fn probes_accept_the_check_names_and_parameters_of_etcd() {
    let mut fixture = fixture_with_connections(CONNECTIONS);
    fixture.status.leader = None;
    for (path, expected) in [
        ("/readyz/linearizable_read", 503),
        ("/readyz/linearizable_read?exclude=linearizable_read", 503),
        ("/readyz/leader-known", 503),
        ("/readyz/serializable_read", 200),
        ("/readyz/data_corruption", 200),
        ("/readyz/non_learner", 200),
        ("/readyz/nothing", 404),
        ("/readyz/", 404),
        ("/readyzz", 404),
        ("/readyz?exclude=linearizable_read", 200),
        ("/readyz?exclude=leader-known&exclude=leader-heard", 200),
        ("/readyz?exclude=leader-known&exclude=nothing", 503),
        ("/livez/serializable_read", 200),
        ("/livez/linearizable_read", 404),
        ("/health?exclude=NOSPACE&serializable=true", 200),
        ("/health?serializable=false", 503),
    ] {
        assert_eq!(fixture.get(path).0, expected, "{path}");
    }
    assert_eq!(fixture.get("/health").1, "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n");
    assert_eq!(fixture.get("/livez?verbose=1").1, "[+]serializable_read ok\nok\n");
    assert_eq!(fixture.get("/livez?verbose&exclude=serializable_read").1, "ok\n");
    assert_eq!(fixture.get("/readyz/non_learner?verbose").1, "[+]non_learner ok\nok\n");
    fixture.status.role = ReportedRole::Learner;
    fixture.status.unreadable_entries = 1;
    fixture.lag = None;
    assert_eq!((fixture.get("/readyz/non_learner").0, fixture.get("/readyz/data_corruption").0), (503, 503));
}

#[test]
fn a_follower_passes_a_leader_read_to_its_node() {
    let mut fixture = fixture_with_connections(CONNECTIONS);
    let mut socket = fixture.connect();
    socket.set_nonblocking(true).unwrap();
    socket.write_all(b"GET /keys/A HTTP/1.1\r\nHost: h\r\n\r\n").unwrap();
    let is_leader_read = |input: &Input| {
        matches!(
            input,
            Input::Client { request: ClientRequest { body: Body::Read { mode: ReadMode::Leader, .. }, .. }, .. }
        )
    };
    for _ in 0..POLLS_MAX {
        if fixture.inputs.iter().any(is_leader_read) {
            return;
        }
        fixture.run_iteration();
    }
    panic!("no read reached the node: {:?}", fixture.inputs);
}

#[test]
fn metrics_show_the_status_of_the_node() {
    let mut fixture = fixture_with_connections(CONNECTIONS);
    fixture.count_node_event(&NodeEvent::LogRepaired);
    let (_, page) = fixture.get("/metrics");
    let samples: BTreeMap<&str, &str> =
        page.lines().filter(|line| !line.starts_with('#')).map(|line| line.rsplit_once(' ').unwrap()).collect();
    for (name, value) in [
        ("ios_member_id", "1"),
        ("ios_role{role=\"follower\"}", "1"),
        ("ios_role{role=\"leader\"}", "0"),
        ("ios_has_leader", "1"),
        ("ios_leader_id", "0"),
        ("ios_view", "3"),
        ("ios_commit_index", "10"),
        ("ios_applied_index", "9"),
        ("ios_last_log_index", "11"),
        ("ios_revision", "8"),
        ("ios_sessions", "2"),
        ("ios_log_entries", "7"),
        ("ios_requests_queued", "6"),
        ("ios_client_connections", "1"),
        ("ios_http_connections", "1"),
        ("ios_etcd_watches", "0"),
        ("ios_peers_connected", "1"),
        ("ios_client_connections_refused_total", "0"),
        ("ios_request_duration_seconds_bucket{kind=\"read\",le=\"0.001\"}", "0"),
        ("ios_request_duration_seconds_bucket{kind=\"read\",le=\"0.0025\"}", "1"),
        ("ios_request_duration_seconds_sum{kind=\"read\"}", "0.0015"),
        ("ios_events_total{event=\"repair_complete\"}", "1"),
    ] {
        assert_eq!(samples.get(name), Some(&value), "{name}");
    }
}

#[test]
fn a_probe_with_a_long_query_is_rejected() {
    let mut fixture = fixture_with_connections(8);
    for query in ["&".repeat(16), "a".repeat(1025)] {
        assert_eq!(fixture.get(&format!("/readyz?{query}")).0, 414);
    }
}
