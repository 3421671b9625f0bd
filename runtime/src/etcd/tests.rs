//! Tests of the port over loopback with simulated time, and of the pages of unhealthy members.

use super::*;
use crate::{http::VERSION, notes::NoteLog, opening::serve_meanwhile};
use iosdb_core::{
    histogram::Latencies,
    ids::{ClusterId, Incarnation, Index, NodeId, Revision, View},
    interface::Note,
    message::{Body, ClientRequest, Filled, Host, ReadMode, Report, Role, Status, Storage},
    options::Options,
};
use mio::{Events, Poll, Waker};
use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream as Socket},
    time::Duration,
};

/// Polls before a test fails. Each waits at most ten milliseconds.
const PATIENCE: usize = 500;

fn status(change: impl FnOnce(&mut Status)) -> Status {
    let mut status = Status {
        node: NodeId(1),
        incarnation: Incarnation(2),
        cluster: Some(ClusterId(7)),
        role: Role::Follower,
        view: View { round: 3, node: NodeId(0) },
        leader: Some(NodeId(0)),
        members: vec![NodeId(0), NodeId(1)],
        reachable: vec![NodeId(0), NodeId(1)],
        commit_index: Index(10),
        applied: Index(9),
        last: Index(11),
        revision: Revision(8),
        state_hash: 1,
        sessions: 2,
        log_time: Time(5),
        unknown: 0,
        log_incomplete: false,
    };
    change(&mut status);
    status
}

/// A port with everything it needs from a member.
struct Side {
    poll: Poll,
    port: EtcdPort,
    address: SocketAddr,
    now: Time,
    status: Status,
    lag: Option<u64>,
    storage: Storage,
    node: VecDeque<Input>,
}

/// Few enough for the open files that a process may have.
const CONNECTIONS: usize = 96;
const BUSY: usize = CONNECTIONS - CONNECTIONS_KEPT;

fn side(status: Status) -> Side {
    let mut listener = TcpListener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = listener.local_addr().unwrap();
    let poll = Poll::new().unwrap();
    poll.registry().register(&mut listener, Source::WebListener.token(), Interest::READABLE).unwrap();
    let text_commands = TextCommands::new(&Options::default());
    let names = Names::default();
    let metrics = metrics::Registry::default();
    let mut port = EtcdPort::new(("http", String::new()), names, text_commands, CONNECTIONS, 1, &metrics);
    port.listen(listener, "HTTP", None);
    NoteLog::new(&metrics).record(Time(1), &Note::Whole, true);
    Side { poll, port, address, now: Time(1), status, lag: Some(0), storage: Storage::Writable, node: VecDeque::new() }
}

impl Side {
    fn connect(&self) -> Socket {
        let socket = Socket::connect(self.address).unwrap();
        socket.set_nonblocking(true).unwrap();
        socket
    }

    fn turn(&mut self) {
        let mut events = Events::with_capacity(1024);
        self.poll.poll(&mut events, Some(Duration::from_millis(10))).unwrap();
        for event in &events {
            match Source::of(event.token()) {
                Source::WebListener => self.port.listener_ready(),
                Source::Web(number) => self.port.ready(number, event),
                other => panic!("{other:?}"),
            }
        }
        self.port.turn(self.now, self.poll.registry(), &mut [0; 4096]);
        let member = iosdb_gateway::MemberStatus {
            status: self.status.clone(),
            oldest: Revision(1),
            usage: Default::default(),
            storage: Default::default(),
            unix_ns: 0,
        };
        self.port.serve(self.now, member.clone(), &mut self.node);
        let mut latencies = Latencies::default();
        latencies.reads.record(Span::micros(1500));
        let report = Report {
            status: self.status.clone(),
            client_addresses: BTreeMap::new(),
            queued: Filled { used: 6, limit: 10 },
            kept: Filled { used: 7, limit: 100 },
            launches: BTreeMap::new(),
            kept_bytes: Filled::default(),
            lag: self.lag,
            usage: Default::default(),
            host: Host {
                clients: Filled { used: 4, limit: 10 },
                http_clients: self.port.connections(),
                storage: self.storage.clone(),
                ..Host::default()
            },
        };
        let status = MemberStatus { report, latencies, refusals: Refusals { connections: 3, ..Refusals::default() } };
        self.port.answer(self.now, &status, &mut self.node);
        self.port.serve(self.now, member, &mut self.node);
        self.port.flush(self.now);
    }

    /// Reads until the connection is closed.
    fn rest(&mut self, socket: &mut Socket) -> String {
        let mut said = Vec::new();
        for _ in 0..PATIENCE {
            match socket.read_to_end(&mut said) {
                Ok(_) => return String::from_utf8(said).unwrap(),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.turn(),
                Err(error) => panic!("{error}; so far: {}", String::from_utf8_lossy(&said)),
            }
        }
        panic!("it did not end; so far: {}", String::from_utf8_lossy(&said));
    }

    /// Sends these bytes and returns everything that is answered.
    fn ask(&mut self, bytes: impl AsRef<[u8]>) -> String {
        let mut socket = self.connect();
        socket.write_all(bytes.as_ref()).unwrap();
        self.rest(&mut socket)
    }

    fn get(&mut self, path: &str) -> (u16, String) {
        let said = self.ask(format!("GET {path} HTTP/1.0\r\n\r\n"));
        let (head, body) = said.split_once("\r\n\r\n").unwrap();
        (head[9..12].parse().unwrap(), body.to_owned())
    }
}

#[test]
fn silent_and_slow_connections_are_closed_at_a_fixed_time() {
    let mut side = side(status(|_| ()));
    let (mut silent, mut slow) = (side.connect(), side.connect());
    let mut idle = side.connect();
    idle.write_all(b"GET /livez HTTP/1.1\r\nHost: h\r\n\r\n").unwrap();
    for byte in b"GET /livez HTTP/1.1" {
        slow.write_all(&[*byte]).unwrap();
        side.turn();
    }
    side.now = side.now + Span::secs(10);
    assert_eq!((side.rest(&mut slow), side.rest(&mut silent)), (String::new(), String::new()));
    assert_eq!(side.port.sockets.len(), 1, "one rests after an answer");
    side.now = side.now + Span::secs(60);
    assert!(side.rest(&mut idle).ends_with("\r\n\r\nok\n"));
    assert!(side.port.sockets.is_empty() && side.port.deadlines.is_empty());
}

#[test]
fn a_refused_client_that_stays_connected_causes_no_work() {
    let mut side = side(status(|_| ()));
    let mut socket = side.connect();
    socket.write_all(&[0xff; 100]).unwrap();
    side.rest(&mut socket);
    (0..3).for_each(|_| side.turn());
    assert_eq!(side.port.sockets.len(), 1, "the client has time to close it");
    assert!(side.port.deadline().is_some_and(|at| at > side.now));
    let mut events = Events::with_capacity(16);
    side.poll.poll(&mut events, Some(Duration::ZERO)).unwrap();
    assert!(events.is_empty(), "{events:?}");
    drop(socket);
    (0..3).for_each(|_| side.turn());
    assert!(side.port.sockets.is_empty(), "its end is noticed");
}

/// Opens connections up to the limit, and sends `first` on each.
fn crowd(side: &mut Side, first: &[u8]) -> Vec<Socket> {
    let mut sockets = Vec::new();
    for count in side.port.sockets.len() + 1..=CONNECTIONS {
        let mut socket = side.connect();
        socket.write_all(first).unwrap();
        sockets.push(socket);
        for _ in 0..PATIENCE {
            if side.port.sockets.len() == count {
                break;
            }
            side.turn();
        }
    }
    side.turn();
    sockets
}

#[test]
fn health_and_metrics_are_served_despite_silent_and_slow_connections() {
    for first in [&b""[..], b"GET /livez HTT", b"PUT /keys/a HTTP/1.1\r\nHost: h\r\nContent-Length: 9\r\n\r\nx"] {
        let mut side = side(status(|_| ()));
        let mut sockets = crowd(&mut side, first);
        assert_eq!(side.get("/livez"), (200, "ok\n".to_owned()));
        assert_eq!(side.get("/metrics").0, 200);
        assert!(side.port.metrics.evicted.get() > 0 && side.port.sockets.len() <= CONNECTIONS);
        let last = sockets.last_mut().unwrap();
        assert_eq!(last.read(&mut [0; 9]).unwrap_err().kind(), io::ErrorKind::WouldBlock, "the newest ones stay");
    }
}

#[test]
fn health_and_metrics_are_served_while_many_requests_wait_for_the_cluster() {
    let mut side = side(status(|_| ()));
    let sockets = crowd(&mut side, b"GET /request/get/A HTTP/1.1\r\nHost: h\r\n\r\n");
    assert_eq!(side.port.commands.len(), BUSY);
    assert_eq!(side.port.gateway.responses(), &BTreeMap::from([(503, (CONNECTIONS - BUSY) as u64)]));
    assert_eq!(side.get("/livez"), (200, "ok\n".to_owned()));
    assert_eq!(side.get("/metrics").0, 200);
    drop(sockets);
}

#[test]
fn clients_that_expect_100_continue_get_it_at_once() {
    let mut side = side(status(|_| ()));
    let mut socket = side.connect();
    let head = "POST /request HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nContent-Length: 7\r\n\r\n";
    socket.write_all(head.as_bytes()).unwrap();
    let mut said = [0; 25];
    for _ in 0..PATIENCE {
        match socket.read(&mut said) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => side.turn(),
            read => {
                assert_eq!(read.unwrap(), said.len());
                break;
            }
        }
    }
    assert_eq!(&said, b"HTTP/1.1 100 Continue\r\n\r\n");
    // `100 Continue` does not extend the time limit of the request.
    side.now = side.now + Span::secs(10);
    assert_eq!(side.rest(&mut socket), "");
}

#[test]
fn pipelined_requests_are_answered_in_order_and_garbage_ends_the_connection() {
    let mut side = side(status(|_| ()));
    let two = "GET /version HTTP/1.1\r\nHost: h\r\n\r\nHEAD /livez HTTP/1.1\r\nHost: h\r\n\r\n";
    let said = side.ask(format!("{two}\u{7}\r\n\r\nGET /livez HTTP/1.0\r\n\r\n"));
    let places: Vec<usize> = said.match_indices("HTTP/1.1 ").map(|(place, _)| place).collect();
    assert_eq!(places.len(), 3, "{said}");
    assert!(said[..places[1]].contains(&format!("\"ios\":\"{VERSION}\"}}\n")), "{said}");
    assert!(said[places[1]..places[2]].ends_with("\r\n\r\n"), "no body: {said}");
    assert!(said[places[2]..].starts_with("HTTP/1.1 400 "), "{said}");
    assert_eq!(side.port.gateway.responses(), &BTreeMap::from([(200, 2)]));
}

#[test]
fn a_client_that_sends_but_does_not_read_is_cut_off() {
    let mut side = side(status(|_| ()));
    let mut socket = side.connect();
    let is_stuck = |side: &Side| side.port.sockets.values().any(|socket| socket.pipe.queued() > 0);
    for _ in 0..10 * PATIENCE {
        if is_stuck(&side) {
            break;
        }
        socket.write_all(b"GET /metrics HTTP/1.1\r\nHost: h\r\n\r\n").unwrap();
        side.turn();
    }
    assert!(is_stuck(&side), "the system takes everything");
    for _ in 0..4 {
        side.now = side.now + Span::secs(10);
        let _ = socket.write_all(b"G");
        (0..3).for_each(|_| side.turn());
    }
    assert!(side.port.sockets.is_empty());
}

#[test]
fn a_client_that_goes_away_is_noticed_even_if_it_has_sent_too_much() {
    let mut side = side(status(|_| ()));
    let mut socket = side.connect();
    socket.write_all(b"POST /v3/watch HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\n{}").unwrap();
    for _ in 0..PATIENCE {
        if side.port.sockets.values().any(|socket| socket.is_paused) {
            break;
        }
        // The system may have no room for a while.
        let _ = socket.write(&[b'G'; 16 << 10]);
        side.turn();
    }
    assert!(side.port.sockets.values().all(|socket| socket.is_paused));
    drop(socket);
    for _ in 0..PATIENCE {
        if side.port.sockets.is_empty() {
            return;
        }
        side.turn();
    }
    panic!("the connection is still there");
}

#[test]
fn readiness_reports_the_failed_check() {
    let check = |change: fn(&mut Side), words: &str| {
        let mut side = side(status(|_| ()));
        change(&mut side);
        let (code, verbose) = side.get("/readyz?verbose");
        assert!(code == 503 && verbose.contains(words), "{verbose}");
        let (code, health) = side.get("/health");
        assert!(code == 503 && health.starts_with("{\"health\":\"false\",\"reason\":\""), "{health}");
        assert_eq!(side.get("/livez"), (200, "ok\n".to_owned()));
    };
    check(|side| side.status.leader = None, "[-]leader-known failed: no leader is known; the node is follower\n");
    check(
        |side| side.status.reachable.clear(),
        "[-]leader-heard failed: no link to n0\n[+]caught-up ok\n[+]writable ok\n[+]committing ok\n\
         not ready: leader-heard\n",
    );
    check(|side| side.status.role = Role::Stopping, "[-]running failed: the node is stopping\n");
    check(|side| side.status.role = Role::Learner, "[-]running failed: the node is learner\n");
    check(|side| side.lag = Some(4097), "[-]caught-up failed: it is 4097 entries behind\n");
    check(|side| side.lag = None, "[-]caught-up failed: it is behind, and waits for a snapshot\n");
    check(|side| side.storage = Storage::Full, "[-]writable failed: its disk is full, so it stores nothing new\n");
    let mut side = side(status(|_| ()));
    side.lag = Some(4096);
    let verbose = "[+]running ok\n[+]leader-known ok\n[+]leader-heard ok\n[+]caught-up ok\n[+]writable ok\n\
                   [+]committing ok\nok\n";
    let of_etcd = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\n";
    assert_eq!(side.get("/readyz?verbose"), (200, format!("{of_etcd}{verbose}")));
    assert_eq!(side.get("/health"), (200, "{\"health\":\"true\",\"reason\":\"\"}\n".to_owned()));
}

#[test]
fn probes_take_the_names_and_parameters_of_etcd() {
    let mut side = side(status(|status| status.leader = None));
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
        assert_eq!(side.get(path).0, expected, "{path}");
    }
    assert_eq!(side.get("/livez?verbose=1").1, "[+]serializable_read ok\nok\n");
    assert_eq!(side.get("/livez?verbose&exclude=serializable_read").1, "ok\n");
    assert_eq!(side.get("/readyz/non_learner?verbose").1, "[+]non_learner ok\nok\n");
    (side.status.role, side.status.unknown, side.lag) = (Role::Learner, 1, None);
    assert_eq!((side.get("/readyz/non_learner").0, side.get("/readyz/data_corruption").0), (503, 503));
}

#[test]
fn a_follower_passes_commands_to_its_node() {
    let mut side = side(status(|_| ()));
    let mut socket = side.connect();
    socket.write_all(b"GET /keys/A HTTP/1.1\r\nHost: h\r\n\r\n").unwrap();
    let reads = |input: &Input| {
        matches!(
            input,
            Input::Client { request: ClientRequest { body: Body::Read { mode: ReadMode::Leader, .. }, .. }, .. }
        )
    };
    for _ in 0..PATIENCE {
        if side.node.iter().any(reads) {
            return;
        }
        side.turn();
    }
    panic!("nothing is asked: {:?}", side.node);
}

#[test]
fn metrics_show_the_status_of_the_node() {
    let (_, page) = side(status(|_| ())).get("/metrics");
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
        ("ios_client_connections", "4"),
        ("ios_http_connections", "1"),
        ("ios_etcd_watches", "0"),
        ("ios_peers_connected", "1"),
        ("ios_client_connections_refused_total", "3"),
        ("ios_request_duration_seconds_bucket{kind=\"read\",le=\"0.001\"}", "0"),
        ("ios_request_duration_seconds_bucket{kind=\"read\",le=\"0.0025\"}", "1"),
        ("ios_request_duration_seconds_sum{kind=\"read\"}", "0.0015"),
        ("ios_events_total{event=\"whole\"}", "1"),
    ] {
        assert_eq!(samples.get(name), Some(&value), "{name}");
    }
}

#[test]
fn requests_are_answered_while_the_member_opens() {
    let mut side = side(status(|_| ()));
    let waker = Waker::new(side.poll.registry(), Source::Waker.token()).unwrap();
    let address = side.address;
    let get = |path: &str| {
        let mut socket = Socket::connect(address).unwrap();
        write!(socket, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").unwrap();
        let mut said = String::new();
        socket.read_to_string(&mut said).unwrap();
        said
    };
    let paths = ["/livez", "/readyz", "/health", "/metrics", "/request/get/A", "/v3/kv/range"];
    let said = serve_meanwhile(Some(&mut side.port), &mut side.poll, &waker, || paths.map(get)).unwrap();
    let codes = said.each_ref().map(|said| &said[9..12]);
    assert_eq!(codes, ["200", "503", "503", "503", "503", "405"]);
    assert!(said[1].contains("not ready: opening") && said[4].contains("not done: opening"), "{said:?}");
}
