//! Tests that each link condition takes effect, and affects only one direction.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "these tests run in real time")]

use super::*;
use std::time::Instant;

/// Both ends of a connection through the relay: member 1 connects to member 0.
struct RelayedPair {
    relay: Relay,
    /// The two sockets, with the connecting side first: `ends[0]` belongs to member 1, and `ends[1]` to member 0.
    ends: [TcpStream; 2],
    listener: TcpListener,
}

impl RelayedPair {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let unused_address = "127.0.0.1:1".parse().unwrap();
        let relay = Relay::start(&[listener.local_addr().unwrap(), unused_address], Ipv4Addr::LOCALHOST, 7).unwrap();
        let ends = Self::connect(&relay, &listener);
        Self { relay, ends, listener }
    }

    fn connect(relay: &Relay, listener: &TcpListener) -> [TcpStream; 2] {
        let dialer_end = TcpStream::connect(relay.address(1, 0)).unwrap();
        let (listener_end, _) = listener.accept().unwrap();
        for end in [&dialer_end, &listener_end] {
            end.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        }
        [dialer_end, listener_end]
    }

    /// Sends from member `from` to the other one, and returns the time until arrival.
    fn transfer(&self, from: usize, bytes: &[u8]) -> Duration {
        let started_at = Instant::now();
        (&self.ends[1 - from]).write_all(bytes).unwrap();
        let mut arrived = vec![0; bytes.len()];
        (&self.ends[from]).read_exact(&mut arrived).unwrap();
        assert_eq!(arrived, bytes);
        started_at.elapsed()
    }

    /// Whether nothing arrives at member `receiver` for 150 ms.
    fn is_silent(&self, receiver: usize) -> bool {
        let end = &self.ends[1 - receiver];
        end.set_read_timeout(Some(Duration::from_millis(150))).unwrap();
        let read = (&*end).read(&mut [0; 16]);
        end.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }
}

#[test]
fn bytes_pass_both_ways_and_a_close_reaches_the_other_end() {
    let pair = RelayedPair::new();
    pair.transfer(1, b"up");
    pair.transfer(0, &vec![7; 3 * CHUNK_SIZE + 5]);
    pair.ends[0].shutdown(Shutdown::Both).unwrap();
    assert!(matches!((&pair.ends[1]).read(&mut [0; 16]), Ok(0) | Err(_)));
    assert_eq!(
        pair.relay.stats(),
        LinkStats { delayed_chunks: pair.relay.stats().delayed_chunks, ..LinkStats::default() }
    );
}

#[test]
fn a_delay_affects_one_direction_and_keeps_order() {
    let pair = RelayedPair::new();
    let slow = LinkConditions { delay: Nanos::millis(80), jitter: Nanos::millis(40), ..LinkConditions::default() };
    pair.relay.set(1, 0, slow);
    assert!(pair.transfer(1, b"first") >= Duration::from_millis(80));
    let sent: Vec<u8> = (0..200).collect();
    for byte in &sent {
        (&pair.ends[0]).write_all(&[*byte]).unwrap();
    }
    let mut arrived = vec![0; sent.len()];
    (&pair.ends[1]).read_exact(&mut arrived).unwrap();
    assert_eq!(arrived, sent);
    let delayed_chunks = pair.relay.stats().delayed_chunks;
    assert!(delayed_chunks > 0);
    pair.transfer(0, b"back");
    assert_eq!(pair.relay.stats().delayed_chunks, delayed_chunks, "the other direction is not delayed");
}

#[test]
fn a_bandwidth_limit_slows_a_link() {
    let pair = RelayedPair::new();
    pair.relay.set(0, 1, LinkConditions { bytes_per_second: Some(100_000), ..LinkConditions::default() });
    let elapsed = pair.transfer(0, &[3; 30_000]);
    assert!(elapsed >= Duration::from_millis(250), "{elapsed:?}");
}

#[test]
fn throttled_link_applies_backpressure() {
    let pair = RelayedPair::new();
    pair.relay.limit(Some(100_000));
    let mut sender = &pair.ends[0];
    rustix::net::sockopt::set_socket_send_buffer_size(sender, CHUNK_SIZE).unwrap();
    sender.set_write_timeout(Some(Duration::from_millis(100))).unwrap();
    let bytes_accepted = sender.write(&vec![0; 4 << 20]).unwrap();
    assert!(bytes_accepted < 8 * RECEIVE_BUFFER_SIZE, "{bytes_accepted} bytes");
    assert!(pair.relay.stats().throttled_bytes > 0);
}

#[test]
fn held_bytes_arrive_after_healing() {
    let pair = RelayedPair::new();
    pair.relay.set(1, 0, LinkConditions { delivery: Delivery::Hold, ..LinkConditions::default() });
    (&pair.ends[0]).write_all(b"later").unwrap();
    assert!(pair.is_silent(0));
    pair.transfer(0, b"meanwhile");
    assert_eq!(pair.relay.stats().held_bytes, 5);
    pair.relay.heal();
    let mut arrived = [0; 5];
    (&pair.ends[1]).read_exact(&mut arrived).unwrap();
    assert_eq!(&arrived, b"later");
}

#[test]
fn a_connection_closes_after_losing_bytes() {
    let pair = RelayedPair::new();
    pair.relay.set(1, 0, LinkConditions { delivery: Delivery::Drop, ..LinkConditions::default() });
    (&pair.ends[0]).write_all(b"gone").unwrap();
    assert!(pair.is_silent(0));
    pair.transfer(0, b"the other way");
    assert_eq!(pair.relay.stats().dropped_bytes, 4);
    pair.relay.heal();
    (&pair.ends[0]).write_all(b"after").unwrap();
    assert!(matches!((&pair.ends[1]).read(&mut [0; 16]), Ok(0) | Err(_)), "a connection that lost bytes is closed");
}

#[test]
fn a_reset_closes_a_connection_that_has_held_bytes_and_reconnecting_works() {
    let pair = RelayedPair::new();
    pair.relay.set(1, 0, LinkConditions { delivery: Delivery::Hold, ..LinkConditions::default() });
    (&pair.ends[0]).write_all(b"stuck").unwrap();
    assert!(pair.is_silent(0));
    pair.relay.reset(0, 1);
    assert!(pair.ends.iter().all(|mut end| matches!(end.read(&mut [0; 16]), Ok(0) | Err(_))));
    assert_eq!(pair.relay.reset_count(), 1);
    pair.relay.heal();
    let RelayedPair { relay, listener, .. } = pair;
    let ends = RelayedPair::connect(&relay, &listener);
    let reconnected = RelayedPair { relay, listener, ends };
    reconnected.transfer(1, b"anew");
}
