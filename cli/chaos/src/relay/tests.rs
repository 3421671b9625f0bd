//! Tests that each link condition takes effect, and affects only one direction.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "these tests run in real time")]

use super::*;
use std::time::Instant;

/// Both ends of a connection through the relay: n1 dials n0.
struct RelayedPair {
    relay: Relay,
    /// The sockets of n1 and of n0, in that order.
    ends: [TcpStream; 2],
    listener: TcpListener,
}

impl RelayedPair {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let nobody = "127.0.0.1:1".parse().unwrap();
        let relay = Relay::start(&[listener.local_addr().unwrap(), nobody], Ipv4Addr::LOCALHOST, 7).unwrap();
        let ends = Self::connect(&relay, &listener);
        Self { relay, ends, listener }
    }

    fn connect(relay: &Relay, listener: &TcpListener) -> [TcpStream; 2] {
        let near = TcpStream::connect(relay.address(1, 0)).unwrap();
        let (far, _) = listener.accept().unwrap();
        for end in [&near, &far] {
            end.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        }
        [near, far]
    }

    /// Sends from member `from` to the other one, and returns the time until arrival.
    fn carry(&self, from: usize, bytes: &[u8]) -> Duration {
        let begun = Instant::now();
        (&self.ends[1 - from]).write_all(bytes).unwrap();
        let mut arrived = vec![0; bytes.len()];
        (&self.ends[from]).read_exact(&mut arrived).unwrap();
        assert_eq!(arrived, bytes);
        begun.elapsed()
    }

    /// Whether nothing arrives at member `at` for 150 ms.
    fn is_silent(&self, at: usize) -> bool {
        let end = &self.ends[1 - at];
        end.set_read_timeout(Some(Duration::from_millis(150))).unwrap();
        let read = (&*end).read(&mut [0; 16]);
        end.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }
}

#[test]
fn bytes_and_closes_pass_both_ways() {
    let pairing = RelayedPair::new();
    pairing.carry(1, b"up");
    pairing.carry(0, &vec![7; 3 * CHUNK + 5]);
    pairing.ends[0].shutdown(Shutdown::Both).unwrap();
    assert!(matches!((&pairing.ends[1]).read(&mut [0; 16]), Ok(0) | Err(_)));
    assert_eq!(pairing.relay.stats(), LinkStats { delayed: pairing.relay.stats().delayed, ..LinkStats::default() });
}

#[test]
fn a_delay_affects_one_direction_and_keeps_order() {
    let pairing = RelayedPair::new();
    let slow = LinkConditions { delay: Span::millis(80), jitter: Span::millis(40), ..LinkConditions::default() };
    pairing.relay.set(1, 0, slow);
    assert!(pairing.carry(1, b"first") >= Duration::from_millis(80));
    let sent: Vec<u8> = (0..200).collect();
    for byte in &sent {
        (&pairing.ends[0]).write_all(&[*byte]).unwrap();
    }
    let mut arrived = vec![0; sent.len()];
    (&pairing.ends[1]).read_exact(&mut arrived).unwrap();
    assert_eq!(arrived, sent);
    let delayed = pairing.relay.stats().delayed;
    assert!(delayed > 0);
    pairing.carry(0, b"back");
    assert_eq!(pairing.relay.stats().delayed, delayed, "the other direction is not delayed");
}

#[test]
fn a_bandwidth_limit_slows_a_link() {
    let pairing = RelayedPair::new();
    pairing.relay.set(0, 1, LinkConditions { bytes_per_second: Some(100_000), ..LinkConditions::default() });
    let took = pairing.carry(0, &[3; 30_000]);
    assert!(took >= Duration::from_millis(250), "{took:?}");
}

#[test]
fn throttled_link_applies_backpressure() {
    let pairing = RelayedPair::new();
    pairing.relay.limit(Some(100_000));
    let mut sender = &pairing.ends[0];
    rustix::net::sockopt::set_socket_send_buffer_size(sender, CHUNK).unwrap();
    sender.set_write_timeout(Some(Duration::from_millis(100))).unwrap();
    let taken = sender.write(&vec![0; 4 << 20]).unwrap();
    assert!(taken < 8 * RECEIVE_BUFFER, "{taken} bytes");
    assert!(pairing.relay.stats().throttled > 0);
}

#[test]
fn held_bytes_arrive_after_healing() {
    let pairing = RelayedPair::new();
    pairing.relay.set(1, 0, LinkConditions { delivery: Delivery::Hold, ..LinkConditions::default() });
    (&pairing.ends[0]).write_all(b"later").unwrap();
    assert!(pairing.is_silent(0));
    pairing.carry(0, b"meanwhile");
    assert_eq!(pairing.relay.stats().held, 5);
    pairing.relay.heal();
    let mut arrived = [0; 5];
    (&pairing.ends[1]).read_exact(&mut arrived).unwrap();
    assert_eq!(&arrived, b"later");
}

#[test]
fn a_connection_closes_after_losing_bytes() {
    let pairing = RelayedPair::new();
    pairing.relay.set(1, 0, LinkConditions { delivery: Delivery::Drop, ..LinkConditions::default() });
    (&pairing.ends[0]).write_all(b"gone").unwrap();
    assert!(pairing.is_silent(0));
    pairing.carry(0, b"the other way");
    assert_eq!(pairing.relay.stats().lost, 4);
    pairing.relay.heal();
    (&pairing.ends[0]).write_all(b"after").unwrap();
    assert!(matches!((&pairing.ends[1]).read(&mut [0; 16]), Ok(0) | Err(_)), "a stream with a gap ends");
}

#[test]
fn a_reset_closes_held_connections_but_not_later_ones() {
    let pairing = RelayedPair::new();
    pairing.relay.set(1, 0, LinkConditions { delivery: Delivery::Hold, ..LinkConditions::default() });
    (&pairing.ends[0]).write_all(b"stuck").unwrap();
    assert!(pairing.is_silent(0));
    pairing.relay.reset(0, 1);
    assert!(pairing.ends.iter().all(|mut end| matches!(end.read(&mut [0; 16]), Ok(0) | Err(_))));
    assert_eq!(pairing.relay.resets(), 1);
    pairing.relay.heal();
    let RelayedPair { relay, listener, .. } = pairing;
    let ends = RelayedPair::connect(&relay, &listener);
    let again = RelayedPair { relay, listener, ends };
    again.carry(1, b"anew");
}
