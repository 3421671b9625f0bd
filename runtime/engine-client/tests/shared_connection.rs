//! Tests of two client sessions that share a connection. The driver keeps each session in a *slot*. A scripted node
//! decides which slot gets responses.

use bytes::Bytes;
use iosdb_core::{
    ClusterId, Credentials, Index, Nanos, NodeId, Revision, SessionId,
    client::{ClientOptions, Outcome},
    message::{ANNOUNCEMENT, Body, ClientRequest, ClientResponse, ClusterInfo, Rejection, RequestKey},
    service::Access,
    wire::{Encoder, FrameReader, PayloadArena},
};
use iosdb_engine_client::driver::{Driver, DriverOptions};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Write},
    net::{TcpListener, TcpStream},
};

/// A connection accepted by the node, and the writes received on it.
struct Peer {
    socket: TcpStream,
    reader: FrameReader<ClientRequest>,
    cluster: ClusterId,
    writes: Vec<(SessionId, ClientRequest)>,
}

/// A scripted node. It uses the tag of each registration request as the `index` in the new session's id.
struct Node {
    listener: TcpListener,
    peers: Vec<Peer>,
    /// The cluster id that the node reports on new connections.
    cluster: ClusterId,
}

impl Node {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        Self { listener, peers: Vec::new(), cluster: ClusterId(1) }
    }

    /// Accepts connections and reads requests. Responds to registrations, and stores writes without responding to them.
    fn run_iteration(&mut self) {
        while let Ok((socket, _)) = self.listener.accept() {
            socket.set_nonblocking(true).unwrap();
            let reader = FrameReader::default();
            let cluster = self.cluster;
            self.peers.push(Peer { socket, reader, cluster, writes: Vec::new() });
        }
        for peer in &mut self.peers {
            let mut scratch = [0; 4096];
            while let Ok(read @ 1..) = peer.socket.read(&mut scratch) {
                let mut bytes = &scratch[..read];
                while let Some(request) = peer.reader.read(&mut bytes, &mut PayloadArena::default()).unwrap() {
                    peer.handle(request);
                }
            }
        }
    }
}

impl Peer {
    fn handle(&mut self, request: ClientRequest) {
        match request {
            ClientRequest { tag, body: Body::Members, .. } => {
                let cluster = Some(ClusterInfo { id: self.cluster, members: 1, quorum: 1 });
                self.send(&ClientResponse::Members {
                    tag,
                    node: NodeId(0),
                    cluster,
                    members: BTreeMap::new(),
                    offer: None,
                });
            }
            ClientRequest { tag, body: Body::Register | Body::RequestOffer, .. } => {
                let session = SessionId { index: Index(tag), position: 0 };
                self.send(&ClientResponse::Registered { tag, session, ttl: Nanos::secs(60) });
            }
            ClientRequest { body: Body::Write { session, .. }, .. } => self.writes.push((session, request)),
            _ => {}
        }
    }

    fn send(&mut self, response: &ClientResponse) {
        let chunks = Encoder::default().encode(response).unwrap().concat();
        self.socket.write_all(&chunks).unwrap();
    }

    /// Responds to the first pending write of the session `target`.
    fn respond(&mut self, target: SessionId) {
        let index = self.writes.iter().position(|(session, _)| *session == target).expect("a write is pending");
        let (session, ClientRequest { body: Body::Write { sequence, .. }, .. }) = self.writes.remove(index) else {
            unreachable!()
        };
        self.send(&ClientResponse::Written { session, sequence, revision: Revision(1), payload: Bytes::new() });
    }
}

/// Runs the client and the node until the condition holds.
fn run_until(driver: &mut Driver, node: &mut Node, mut condition: impl FnMut(&mut Driver, &mut Node) -> bool) {
    let deadline = driver.now() + Nanos::secs(30);
    while !condition(driver, node) {
        assert!(driver.now() < deadline, "timed out waiting for the condition");
        let limit = driver.now() + Nanos::millis(2);
        driver.run_iteration(Some(limit)).unwrap();
        node.run_iteration();
    }
}

#[test]
fn a_slot_ignores_messages_from_a_connection_that_it_has_left() {
    let mut node = Node::new();
    let address = node.listener.local_addr().unwrap().to_string();
    let client = ClientOptions { try_timeout: Nanos::millis(100), ..ClientOptions::default() };
    let options = DriverOptions { sessions: 2, connections: 1, client };
    let mut driver = Driver::new(&[address], options).unwrap();
    let deadline = driver.now() + Nanos::secs(30);
    let submit = |driver: &mut Driver| driver.submit(Access::Write, Bytes::from_static(b"w"), deadline);
    let operations = [submit(&mut driver), submit(&mut driver)];
    run_until(&mut driver, &mut node, |_, node| node.peers.first().is_some_and(|peer| peer.writes.len() == 2));
    assert_eq!(node.peers.len(), 1, "both slots share a connection");
    let [(ignored_session, _), (served_session, _)] = node.peers[0].writes[..] else { unreachable!() };
    node.peers[0].respond(served_session);
    let mut pending = operations.to_vec();
    run_until(&mut driver, &mut node, |driver, _| {
        driver.completions().for_each(|finished| pending.retain(|operation| *operation != finished.operation));
        pending.len() == 1
    });

    // The node keeps sending responses to the served slot. The ignored slot gets none, so it leaves the connection,
    // and must not use that connection again.
    run_until(&mut driver, &mut node, |_, node| {
        node.peers[0].send(&ClientResponse::Done { tag: served_session.index.0 });
        node.peers.len() == 2 && node.peers[1].writes.iter().any(|(session, _)| *session == ignored_session)
    });
    assert_eq!(driver.connections(), 2, "the other slot has kept the first connection");

    // The node rejects the earlier attempt, on the old connection. If the client mistook this rejection for the
    // response to its current attempt, the operation would fail.
    let (session, ClientRequest { body: Body::Write { sequence, .. }, .. }) = node.peers[1].writes[0].clone() else {
        unreachable!()
    };
    let request = RequestKey::Write(session, sequence);
    let rejection = Rejection::Invalid("made up".to_owned());
    node.peers[0].send(&ClientResponse::Rejected { request, rejection });
    for _ in 0..20 {
        let limit = driver.now() + Nanos::millis(2);
        driver.run_iteration(Some(limit)).unwrap();
        assert_eq!(driver.completions().next(), None);
    }

    node.peers[1].respond(ignored_session);
    let mut completion = None;
    run_until(&mut driver, &mut node, |driver, _| {
        completion = driver.completions().next();
        completion.is_some()
    });
    let completion = completion.unwrap();
    assert_eq!(pending, [completion.operation]);
    assert!(matches!(completion.outcome, Outcome::Done { .. }) && completion.attempts >= 2, "{completion:?}");
}

#[test]
fn an_unsolicited_member_list_reaches_every_slot_on_the_connection() {
    let mut old = Node::new();
    let mut new = Node::new();
    let address = |node: &Node| node.listener.local_addr().unwrap().to_string();
    let options = DriverOptions { sessions: 2, connections: 1, client: ClientOptions::default() };
    let mut driver = Driver::new(&[address(&old)], options).unwrap();
    let deadline = driver.now() + Nanos::secs(30);
    (0..2).for_each(|_| _ = driver.submit(Access::Write, Bytes::from_static(b"w"), deadline));
    let has_both_writes =
        |_: &mut Driver, node: &mut Node| node.peers.iter().flat_map(|peer| &peer.writes).count() >= 2;
    run_until(&mut driver, &mut old, has_both_writes);

    let members = BTreeMap::from([(NodeId(1), address(&new))]);
    old.peers[0].send(&ClientResponse::Members {
        tag: ANNOUNCEMENT,
        node: NodeId(0),
        cluster: None,
        members,
        offer: None,
    });
    drop(old);
    run_until(&mut driver, &mut new, |_, node| {
        let sessions = node.peers.iter().flat_map(|peer| &peer.writes).map(|(session, _)| session);
        sessions.collect::<BTreeSet<_>>().len() == 2
    });
}

#[test]
fn all_slots_stay_with_the_cluster_that_one_of_them_has_found() {
    let mut node = Node::new();
    let address = node.listener.local_addr().unwrap().to_string();
    let options = DriverOptions { sessions: 2, connections: 2, client: ClientOptions::default() };
    let mut driver = Driver::new(&[address], options).unwrap();
    let submit = |driver: &mut Driver, timeout| {
        let deadline = driver.now() + timeout;
        driver.submit(Access::Write, Bytes::from_static(b"w"), deadline)
    };
    submit(&mut driver, Nanos::secs(30));
    run_until(&mut driver, &mut node, |_, node| node.peers.first().is_some_and(|peer| peer.writes.len() == 1));

    // Another cluster takes over the address of the node before the second slot has connected.
    node.cluster = ClusterId(2);
    node.peers.clear();
    let second = submit(&mut driver, Nanos::millis(200));
    let mut completion = None;
    run_until(&mut driver, &mut node, |driver, _| {
        completion = driver.completions().find(|finished| finished.operation == second);
        completion.is_some()
    });
    let Outcome::NotDone { reason } = completion.unwrap().outcome else { panic!("expected `NotDone`") };
    assert!(reason.to_string().contains("belongs to cluster 00000000000000000000000000000002"), "{reason}");
    assert!(node.peers.iter().all(|peer| peer.writes.is_empty()), "the other cluster was asked to write");
}

#[test]
fn a_connection_sends_nothing_if_its_login_cannot_be_encoded() {
    let mut node = Node::new();
    let address = node.listener.local_addr().unwrap().to_string();
    let credentials = Some(Credentials { user: "ada".into(), password: "x".repeat(1 << 16) });
    let client = ClientOptions { credentials, ..ClientOptions::default() };
    let mut driver = Driver::new(&[address], DriverOptions { sessions: 1, connections: 1, client }).unwrap();
    let deadline = driver.now() + Nanos::secs(30);
    driver.submit(Access::Write, Bytes::from_static(b"w"), deadline);
    run_until(&mut driver, &mut node, |_, node| node.peers.len() > 1);
    assert!(node.peers.iter().all(|peer| peer.writes.is_empty()), "the write was sent without its user");
}
