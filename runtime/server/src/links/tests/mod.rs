//! Tests of links over loopback with simulated time: connecting, closing, and limits.

mod unreachable;

use super::peers::Peers;
use crate::{budget::Budget, source::EventSource};
use bytes::Bytes;
use iosdb_core::{
    Addresses, DataDirectoryId, Incarnation, Input, Nanos, NodeId, NodeSet, Options, Time, View,
    lifecycle::Contact,
    links::{DialTarget, HandshakePolicy, LinkInput, Topology, UNIDENTIFIED_MAX},
    message::{Body, ClientRequest, Handshake, Hello, PeerMessage},
    wire::{Chunk, Encoder, Framed},
};
use iosdb_net::{Listener, PipeError, ReadBuffer};
use mio::{Events, Poll, Waker};
use std::{
    collections::{BTreeMap, VecDeque},
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    sync::Arc,
    time::Duration,
};

/// Maximum number of polls before a test fails. Each waits at most ten milliseconds.
const POLLS_MAX: usize = 500;

fn frame<M: Framed>(message: &M) -> Vec<u8> {
    Encoder::default().encode(message).unwrap().concat()
}

fn listener() -> (Listener, SocketAddr) {
    let listener = Listener::bind("127.0.0.1:0", "peers").unwrap().listen(None).unwrap();
    let address = listener.address().unwrap();
    (listener, address)
}

/// Whether the other end has closed a blocking socket.
fn is_closed(socket: &mut TcpStream) -> bool {
    socket.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
    loop {
        match socket.read(&mut [0; 1024]) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) => return error.kind() == io::ErrorKind::ConnectionReset,
        }
    }
}

#[test]
#[cfg(target_os = "linux")]
fn the_operating_system_closes_connections_that_acknowledge_nothing() {
    let (mut listener, address) = listener();
    let _never_reads = TcpStream::connect(address).unwrap();
    let mut poll = Poll::new().unwrap();
    let mut pipe = listener.accept(Time(1)).remove(0).0;
    pipe.register(poll.registry(), EventSource::Peer(0).token()).unwrap();
    pipe.set_timeout(Duration::from_secs(1)).unwrap();
    pipe.push_chunks(&[Bytes::from(vec![0; 15 << 20])]);
    let mut events = Events::with_capacity(1);
    let end = (0..POLLS_MAX).find_map(|_| {
        poll.poll(&mut events, Some(Duration::from_millis(10))).unwrap();
        events.iter().for_each(|event| pipe.record_readiness(event));
        pipe.flush().err()
    });
    assert!(matches!(&end, Some(PipeError::Io(error)) if error.kind() == io::ErrorKind::TimedOut), "{end:?}");
}

/// The links of one member, without a node. `inputs` collects the inputs that a node would get.
struct PeerSide {
    id: NodeId,
    poll: Poll,
    peers: Peers,
    inputs: VecDeque<Input>,
}

/// The policy of a member that admits everybody.
struct AdmitAll(NodeId);

impl HandshakePolicy for AdmitAll {
    fn greet(&self, _: DialTarget, _: &str) -> Option<Handshake> {
        Some(Handshake { node: self.0, ..Handshake::default() })
    }

    fn respond(&self, caller: &Handshake) -> Option<Handshake> {
        self.greet(DialTarget::Member(caller.node), "")
    }

    fn receive(&mut self, _: Contact<'_>) -> bool {
        true
    }
}

impl PeerSide {
    fn new(id: u8, addresses: &BTreeMap<NodeId, SocketAddr>, listener: Listener) -> Self {
        let addresses = addresses.iter().map(|(peer, address)| (*peer, address.to_string()));
        Self::with_host_names(id, &addresses.collect(), listener)
    }

    fn with_host_names(id: u8, addresses: &BTreeMap<NodeId, String>, listener: Listener) -> Self {
        let poll = Poll::new().unwrap();
        let waker = Arc::new(Waker::new(poll.registry(), EventSource::Waker.token()).unwrap());
        let mut peers =
            Peers::new(NodeId(id), addresses, &[], &Options::default(), listener, &waker, &Default::default());
        peers.listener().register(poll.registry(), EventSource::PeerListener.token()).unwrap();
        let mut side = Self { id: NodeId(id), poll, peers, inputs: VecDeque::new() };
        side.set_members(addresses.keys().map(|id| (*id, Addresses::default())).collect());
        side
    }

    fn set_members(&mut self, members: BTreeMap<NodeId, Addresses>) {
        let topology = Topology { members, is_voter: true, ..Topology::default() };
        self.peers.step(Time(1), LinkInput::Topology(Box::new(topology)), &mut self.inputs);
    }

    /// One loop iteration. Sends a Hello on every new link, as the core does.
    fn run_iteration(&mut self, now: Time) {
        let mut events = Events::with_capacity(64);
        self.poll.poll(&mut events, Some(Duration::from_millis(10))).unwrap();
        for event in &events {
            match EventSource::from_token(event.token()) {
                EventSource::Waker => {}
                EventSource::PeerListener => self.peers.record_listener_readiness(),
                EventSource::Peer(number) => self.peers.record_readiness(number, event),
                other => panic!("{other:?}"),
            }
        }
        let first_new = self.inputs.len();
        let budget = &mut Budget::without_clock();
        self.peers.connect_and_receive(now, self.poll.registry(), budget, &mut ReadBuffer::default(), &mut self.inputs);
        self.peers.exchange_handshakes(now, &mut AdmitAll(self.id), &mut self.inputs);
        for index in first_new..self.inputs.len() {
            if let Input::Link { peer, up: true } = self.inputs[index] {
                self.send(peer, &hello(self.id));
            }
        }
        self.peers.flush(now, &mut self.inputs);
    }

    fn send(&mut self, to: NodeId, message: &PeerMessage) {
        let mut encoder = Encoder::default();
        self.peers.send(Time(1), NodeSet::only(to), encoder.encode(message).unwrap(), message.is_bulk(self.id));
    }

    fn has_received(&self, peer: u8, message: &PeerMessage) -> bool {
        self.inputs.contains(&Input::Peer { from: NodeId(peer), message: message.clone() })
    }

    /// How often the link to `peer` was reported as up.
    fn link_up_count(&self, peer: u8) -> usize {
        self.inputs.iter().filter(|input| **input == Input::Link { peer: NodeId(peer), up: true }).count()
    }

    /// How often the link to `peer` was reported as down.
    fn link_down_count(&self, peer: u8) -> usize {
        self.inputs.iter().filter(|input| **input == Input::Link { peer: NodeId(peer), up: false }).count()
    }
}

fn hello(node: NodeId) -> PeerMessage {
    PeerMessage::Hello(Box::new(Hello {
        feature_levels: (1, 1),
        node,
        directory_id: DataDirectoryId(u128::from(node.0)),
        incarnation: Incarnation(1),
        bootstrapped: None,
        is_bootstrap_complete: false,
        genesis_hash: 7,
        wants_reply: false,
        capacity: None,
        lineage: Default::default(),
        recovered_votes: iosdb_core::RecoveredVotes::NONE,
        prefix: Default::default(),
        has_syncs: true,
        addresses: None,
        binary: None,
    }))
}

fn members<const COUNT: usize>() -> [PeerSide; COUNT] {
    let listeners = [(); COUNT].map(|()| listener());
    let addresses = (0..).map(NodeId).zip(listeners.iter().map(|(_, address)| *address)).collect();
    let mut id = 0..;
    listeners.map(|(listener, _)| PeerSide::new(id.next().unwrap(), &addresses, listener))
}

/// Two members: the one with the lower id, then the one with the higher id.
fn pair() -> (PeerSide, PeerSide) {
    let [low, high] = members();
    (low, high)
}

/// Runs loop iterations of all `sides`, ten simulated milliseconds apart, until `done` returns true.
fn run(sides: &mut [&mut PeerSide], now: &mut Time, mut done: impl FnMut(&[&mut PeerSide]) -> bool) {
    for _ in 0..POLLS_MAX {
        if done(sides) {
            return;
        }
        *now = *now + Nanos::millis(10);
        sides.iter_mut().for_each(|side| side.run_iteration(*now));
    }
    panic!("the condition was never met: {:?}", sides.iter().map(|side| &side.inputs).collect::<Vec<_>>());
}

#[test]
fn two_members_have_one_link_that_carries_messages_both_ways() {
    let (mut low, mut high) = pair();
    let mut now = Time(1);
    run(&mut [&mut low, &mut high], &mut now, |sides| {
        sides[0].has_received(1, &hello(NodeId(1))) && sides[1].has_received(0, &hello(NodeId(0)))
    });
    let pre_vote = PeerMessage::PreVote { view: View { round: 3, node: NodeId(0) }, commit_index: Default::default() };
    low.send(NodeId(1), &pre_vote);
    run(&mut [&mut low, &mut high], &mut now, |sides| sides[1].has_received(0, &pre_vote));
    assert_eq!((low.link_up_count(1), high.link_up_count(0)), (1, 1), "one link, reported once at each end");
    assert_eq!((low.link_down_count(1), high.link_down_count(0)), (0, 0));
}

#[test]
fn members_whose_names_do_not_resolve_find_each_other_through_a_third() {
    let listeners = [(); 3].map(|()| listener());
    let hosts = ["127.0.0.1", "n1.invalid", "n2.invalid"].into_iter().zip(&listeners);
    let names = (0..).map(NodeId).zip(hosts.map(|(host, (_, address))| format!("{host}:{}", address.port()))).collect();
    let mut id = 0..;
    let mut sides = listeners.map(|(listener, _)| PeerSide::with_host_names(id.next().unwrap(), &names, listener));
    run(&mut sides.each_mut(), &mut Time(1), |sides| sides[2].has_received(1, &hello(NodeId(1))));
    assert_eq!((sides[1].link_up_count(2), sides[1].link_down_count(2)), (1, 0));
}

#[test]
fn messages_to_several_peers_reach_each_peer_in_order_and_without_loss() {
    let [mut leader, mut staying, mut leaving] = members();
    let mut now = Time(1);
    run(&mut [&mut leader, &mut staying, &mut leaving], &mut now, |sides| {
        sides[0].peers.links().linked_peers().len() == 2
    });
    let pre_vote =
        |round| PeerMessage::PreVote { view: View { round, node: NodeId(0) }, commit_index: Default::default() };
    let mut encoder = Encoder::default();
    let mut broadcast = |leader: &mut PeerSide, rounds: std::ops::Range<u64>| {
        for round in rounds {
            leader.peers.send(
                Time(1),
                [NodeId(1), NodeId(2)].into_iter().collect(),
                encoder.encode(&pre_vote(round)).unwrap(),
                false,
            );
        }
        leader.peers.flush(Time(1), &mut leader.inputs);
    };
    let received = |side: &PeerSide| {
        let pre_vote_round = |input: &Input| match input {
            Input::Peer { message: PeerMessage::PreVote { view, .. }, .. } => Some(view.round),
            _ => None,
        };
        side.inputs.iter().filter_map(pre_vote_round).collect::<Vec<_>>()
    };
    // These messages exceed the socket buffers, so they are sent in parts.
    broadcast(&mut leader, 0..200_000);
    run(&mut [&mut leader, &mut staying, &mut leaving], &mut now, |sides| {
        sides[1..].iter().all(|side| side.inputs.len() > 200_000)
    });
    let all: Vec<u64> = (0..200_000).collect();
    assert!(received(&staying) == all && received(&leaving) == all);

    // When one link breaks, the other link still delivers every message.
    drop(leaving);
    broadcast(&mut leader, 200_000..200_100);
    broadcast(&mut leader, 200_100..200_200);
    run(&mut [&mut leader, &mut staying], &mut now, |sides| sides[1].inputs.len() >= all.len() + 200);
    assert!(received(&staying).into_iter().eq(0..200_200));
}

#[test]
fn every_address_of_a_peers_name_is_tried() {
    let (low, low_address) = listener();
    let (high, high_address) = listener();
    let mut low = PeerSide::new(0, &BTreeMap::from([(NodeId(0), low_address), (NodeId(1), high_address)]), low);
    let addresses_with = |name: String| BTreeMap::from([(NodeId(0), name), (NodeId(1), high_address.to_string())]);
    let mut high = PeerSide::with_host_names(1, &addresses_with(format!("localhost:{}", low_address.port())), high);
    let mut now = Time(1);
    run(&mut [&mut low, &mut high], &mut now, |sides| sides[0].link_up_count(1) == 1 && sides[1].link_up_count(0) == 1);
    // A name that cannot be resolved has no effect on other links.
    let (misconfigured, _) = listener();
    let mut misconfigured =
        PeerSide::with_host_names(1, &addresses_with("no-such-name.invalid:1".to_owned()), misconfigured);
    let mut iterations = 0;
    run(&mut [&mut misconfigured], &mut now, |_| {
        iterations += 1;
        iterations > 50
    });
    assert_eq!(misconfigured.link_up_count(0), 0);
}

#[test]
fn a_member_is_reached_at_its_second_peer_url() {
    let (low_listener, low_address) = listener();
    let (high_listener, _) = listener();
    // The low member does not know the other one, so it never dials.
    let mut low = PeerSide::new(0, &BTreeMap::new(), low_listener);
    let mut high = PeerSide::new(1, &BTreeMap::new(), high_listener);
    // A port that is bound, but does not listen, rejects connections.
    let closed_port = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    closed_port.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let closed_address = closed_port.local_addr().unwrap().as_socket().unwrap();
    let peer_urls = vec![format!("http://{closed_address}"), format!("http://{low_address}")];
    let addresses = Addresses { peer: Some(closed_address.to_string()), peer_urls, ..Addresses::default() };
    high.set_members([(NodeId(0), addresses)].into());
    run(&mut [&mut low, &mut high], &mut Time(1), |sides| sides[1].has_received(0, &hello(NodeId(0))));
}

#[cfg(target_os = "linux")]
#[test]
fn connect_times_out_and_is_retried() {
    let (mut low, mut high) = pair();
    // One connection fills the listener's backlog, so further attempts get no response.
    rustix::net::listen(low.peers.listener(), 0).unwrap();
    let _waiting = TcpStream::connect(low.peers.listener().address().unwrap()).unwrap();
    let start = Time(1);
    (0..3).for_each(|_| high.run_iteration(start));
    let mut now = high.peers.deadline().unwrap();
    assert_eq!(now, start + Nanos::secs(3));
    high.run_iteration(now);
    assert_eq!(high.peers.deadline(), Some(now), "the connection attempt is retried at once");
    run(&mut [&mut low, &mut high], &mut now, |sides| sides[0].link_up_count(1) == 1 && sides[1].link_up_count(0) == 1);
}

#[test]
fn broken_link_reconnects() {
    let (mut low, mut high) = pair();
    let mut now = Time(1);
    run(&mut [&mut low, &mut high], &mut now, |sides| sides[0].link_up_count(1) == 1);
    // A second connection with the peer's id replaces the first only if the node says so.
    let address = low.peers.listener().address().unwrap();
    let mut duplicate = TcpStream::connect(address).unwrap();
    duplicate.write_all(&frame(&hello(NodeId(1)))).unwrap();
    for links_lost in 0..2 {
        run(&mut [&mut low, &mut high], &mut now, |sides| matches!(sides[0].inputs.back(), Some(Input::Newcomer(_))));
        assert_eq!(low.link_down_count(1), links_lost);
        let Some(Input::Newcomer(hello)) = low.inputs.pop_back() else { unreachable!() };
        let admission = LinkInput::Newcomer { peer: hello.node, start: hello.start(), rejection: None };
        low.peers.step(now, admission, &mut low.inputs);
    }
    run(&mut [&mut low, &mut high], &mut now, |sides| sides[0].link_up_count(1) == 3 && sides[1].link_up_count(0) == 2);
    assert_eq!((low.link_down_count(1), high.link_down_count(0)), (2, 1));
    assert!(is_closed(&mut duplicate), "the real peer's new connection replaces the duplicate");
}

#[test]
fn invalid_connections_to_the_peer_port_are_closed() {
    let (mut low, mut high) = pair();
    let mut now = Time(1);
    run(&mut [&mut low, &mut high], &mut now, |sides| sides[0].link_up_count(1) == 1);
    let noise = [0x5a; 300];
    let no_hello = frame(&PeerMessage::PreVote { view: View::ZERO, commit_index: Default::default() });
    let own_id = frame(&hello(NodeId(0)));
    let id_out_of_range = frame(&hello(NodeId(200)));
    let request = frame(&ClientRequest::new(1, Body::Hello));
    for bad in [&noise[..], &no_hello, &own_id, &id_out_of_range, &request] {
        let mut socket = TcpStream::connect(low.peers.listener().address().unwrap()).unwrap();
        socket.write_all(bad).unwrap();
        run(&mut [&mut low, &mut high], &mut now, |_| is_closed(&mut socket));
    }
    let mut silent = TcpStream::connect(low.peers.listener().address().unwrap()).unwrap();
    (0..5).for_each(|_| low.run_iteration(now));
    now = low.peers.deadline().expect("a silent connection has a handshake deadline");
    run(&mut [&mut low, &mut high], &mut now, |_| is_closed(&mut silent));
    assert_eq!((low.link_up_count(1), low.link_down_count(1)), (1, 0));
    assert!(low.inputs.iter().all(|input| !matches!(input, Input::Peer { from, .. } if *from != NodeId(1))));
}

#[test]
fn links_to_non_members_are_limited() {
    let (mut low, _) = pair();
    let mut now = Time(1);
    let mut sockets = Vec::new();
    for id in 10..19 {
        let mut socket = TcpStream::connect(low.peers.listener().address().unwrap()).unwrap();
        socket.write_all(&frame(&hello(NodeId(id)))).unwrap();
        let is_last = id == 18;
        run(
            &mut [&mut low],
            &mut now,
            |sides| {
                if is_last { is_closed(&mut socket) } else { sides[0].link_up_count(id) == 1 }
            },
        );
        sockets.push(socket);
    }
    assert_eq!(low.link_up_count(18), 0);
}

#[test]
fn unidentified_peer_gets_no_ack() {
    let (mut low, _) = pair();
    let mut socket = TcpStream::connect(low.peers.listener().address().unwrap()).unwrap();
    let chunk = Chunk::<()> { frame: None, range: 0..0, is_last: false, wants_ack: true, has_backlog: false };
    socket.write_all(&chunk.head()).unwrap();
    socket.set_nonblocking(true).unwrap();
    run(&mut [&mut low], &mut Time(1), |_| socket.peek(&mut [0]).is_ok());
    assert_eq!(socket.read(&mut [0; 8]).unwrap(), 0);
}

#[test]
fn a_full_queue_drops_messages_and_keeps_the_link() {
    let (mut low, mut high) = pair();
    let mut now = Time(1);
    run(&mut [&mut low, &mut high], &mut now, |sides| sides[0].link_up_count(1) == 1);
    let megabyte = [Bytes::from(vec![0; 1 << 20])];
    (0..100).for_each(|_| low.peers.send(now, NodeSet::only(NodeId(1)), &megabyte, true));
    assert_eq!(low.peers.dropped_messages(), 36, "64 of 100 bulk frames fit");
    (0..100).for_each(|_| low.peers.send(now, NodeSet::only(NodeId(1)), &megabyte, false));
    assert_eq!(low.peers.dropped_messages(), 36 + 84, "16 of 100 control frames fit");
    assert_eq!(low.link_down_count(1), 0);
}

#[test]
fn unidentified_connections_cannot_keep_a_member_out() {
    let (mut low, mut high) = pair();
    let address = low.peers.listener().address().unwrap();
    let mut now = Time(1);
    let mut unidentified: Vec<TcpStream> =
        (0..UNIDENTIFIED_MAX + 5).map(|_| TcpStream::connect(address).unwrap()).collect();
    (0..10).for_each(|_| low.run_iteration(now));
    let closed = unidentified.iter_mut().map(is_closed).collect::<Vec<_>>();
    assert!(
        closed[..5].iter().all(|closed| *closed) && closed[5..].iter().all(|closed| !closed),
        "the oldest ones are closed"
    );
    run(&mut [&mut low, &mut high], &mut now, |sides| sides[0].link_up_count(1) == 1 && sides[1].link_up_count(0) == 1);
}

#[test]
fn a_long_frame_before_the_hello_is_not_collected() {
    let (mut low, _) = pair();
    let mut socket = TcpStream::connect(low.peers.listener().address().unwrap()).unwrap();
    let message = iosdb_core::message::ClusterQueryMessage::Response { number: 1, response: vec![0; 100_000] };
    socket.write_all(&frame(&PeerMessage::ClusterQuery(message.into()))[..32_000]).unwrap();
    // Time stands still, so no timeout closes the connection.
    assert!((0..POLLS_MAX).any(|_| {
        low.run_iteration(Time(1));
        is_closed(&mut socket)
    }));
}
