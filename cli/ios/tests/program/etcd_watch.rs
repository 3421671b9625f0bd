//! Tests etcd clients that watch and write while members are killed and restarted. The clients use the JSON API, and
//! fail over as etcd's client libraries do: a watch resumes from the revision after its last event.

use crate::fixture::{Cluster, eventually};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

/// How long a write waits for its response. A member responds within 5 seconds even without a leader, so this is
/// longer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(7);
/// A watch that is idle for this long is reopened at another member.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
const TEST_TIMEOUT: Duration = Duration::from_secs(100);
const WRITES_MIN: u64 = 20;
/// The watched key, in base64.
const KEY: &str = "aw==";
/// The last value that the test writes, in base64.
const FINAL_VALUE: &str = "ZW5k";

fn post(address: SocketAddr, path: &str, body: &str, timeout: Duration) -> io::Result<TcpStream> {
    let mut socket = TcpStream::connect_timeout(&address, Duration::from_secs(1))?;
    socket.set_read_timeout(Some(timeout))?;
    let length = body.len();
    write!(socket, "POST {path} HTTP/1.1\r\nHost: h\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}")?;
    Ok(socket)
}

/// Writes a value, trying the members in turn until one succeeds.
fn put(members: &[SocketAddr], value: &str) {
    let body = json!({"key": KEY, "value": value}).to_string();
    let succeeds = |address: &SocketAddr| {
        let mut response = String::new();
        let socket = post(*address, "/v3/kv/put", &body, RESPONSE_TIMEOUT);
        socket.and_then(|mut socket| socket.read_to_string(&mut response)).is_ok() && response.contains(" 200 OK")
    };
    assert!(members.iter().cycle().take(1000).any(succeeds), "no member accepts a write");
}

/// How far a watch has advanced.
#[derive(Default)]
struct WatchState {
    /// The version of the key, which equals the number of events seen.
    version: u64,
    /// The revision of the last event.
    revision: u64,
    /// The highest revision that a progress notification has reported.
    progress_revision: u64,
}

/// Parses a 64-bit integer, which etcd's JSON encodes as a string. A missing field counts as 0.
fn parse_json_integer(value: &Value) -> u64 {
    value.as_str().map_or(0, |text| text.parse().unwrap())
}

impl WatchState {
    /// Processes a message of the watch. Returns whether it contains the final event.
    fn handle_message(&mut self, message: &Value) -> bool {
        let events = message["events"].as_array().map_or(&[][..], Vec::as_slice);
        if events.is_empty() && message["created"].is_null() && message["canceled"].is_null() {
            self.progress_revision = self.progress_revision.max(parse_json_integer(&message["header"]["revision"]));
        }
        for event in events {
            let version = parse_json_integer(&event["kv"]["version"]);
            let revision = parse_json_integer(&event["kv"]["mod_revision"]);
            assert_eq!(version, self.version + 1, "an event is lost, repeated or out of order: {event}");
            assert!(
                revision > self.revision.max(self.progress_revision),
                "after progress {}: {event}",
                self.progress_revision
            );
            self.version = version;
            self.revision = revision;
        }
        events.last().is_some_and(|event| event["kv"]["value"] == FINAL_VALUE)
    }
}

/// Watches the key until the final value arrives. Returns the number of events and of progress notifications.
fn watch_until_final_value(members: &[SocketAddr]) -> (u64, usize) {
    let mut state = WatchState::default();
    let mut notifications = 0;
    let started_at = Instant::now();
    for address in members.iter().cycle() {
        assert!(started_at.elapsed() < TEST_TIMEOUT, "the final event never arrived; events seen: {}", state.version);
        let create = json!({"create_request": {"key": KEY, "start_revision": state.revision + 1}});
        let body = create.to_string() + &json!({"progress_request": {}}).to_string().repeat(20);
        let Ok(socket) = post(*address, "/v3/watch", &body, IDLE_TIMEOUT) else { continue };
        // Each message is one line. The lines between them are HTTP chunk lengths.
        for line in BufReader::new(socket).lines().map_while(Result::ok).filter(|line| line.starts_with('{')) {
            // If the member dies, its last line may be incomplete.
            let Ok(message) = serde_json::from_str::<Value>(&line) else { break };
            let before = state.progress_revision;
            if state.handle_message(&message["result"]) {
                return (state.version, notifications);
            }
            notifications += usize::from(state.progress_revision > before);
        }
    }
    unreachable!("there are members")
}

#[test]
fn watches_lose_and_repeat_nothing_while_all_members_are_restarted() {
    let mut cluster = Cluster::start(3, "");
    let leader = cluster.leader();
    let members = [0, 1, 2].map(|id| cluster.etcd_address(id));
    let should_stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let watches = [0, 1, 2].map(|first| {
            let mut members = members;
            members.rotate_left(first);
            scope.spawn(move || watch_until_final_value(&members))
        });
        scope.spawn(|| {
            let started_at = Instant::now();
            let mut written = 0;
            while (!should_stop.load(Ordering::Relaxed) || written < WRITES_MIN) && started_at.elapsed() < TEST_TIMEOUT
            {
                put(&members, "MQ==");
                written += 1;
            }
            put(&members, FINAL_VALUE);
        });
        cluster.kill(leader);
        cluster.start_member(leader);
        for id in [leader, (leader + 1) % 3, (leader + 2) % 3] {
            eventually("all members are connected", || {
                let reaches_all = |id| cluster.status(id).is_some_and(|status| status.reachable.len() == 3);
                (0..3).all(reaches_all)
            });
            cluster.signal(id, Signal::TERM);
            assert_eq!(cluster.wait(id), Some(0));
            cluster.start_member(id);
        }
        cluster.leader();
        should_stop.store(true, Ordering::Relaxed);
        let results = watches.map(|watch| watch.join().unwrap());
        assert!(results.iter().all(|(events, _)| *events == results[0].0 && *events > WRITES_MIN), "{results:?}");
        assert!(results.iter().any(|(_, notifications)| *notifications > 0), "{results:?}");
    });
}
