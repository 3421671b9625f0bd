//! Runs the client side of a member over loopback, for tests. The test acts as the event loop, with simulated time.
//!
//! The tests of HTTP and of etcd's protocol need the store's gateway, so they are in `iosdb-store-server`. They reach
//! this module through [`crate::testing`].

use super::*;
use crate::seam::{Diagnostics, MemberStatus};
use bytes::Bytes;
use iosdb_core::{
    ClusterId, Incarnation, Index, Latencies, Nanos, NodeId, Revision, View,
    message::{Body, ClientRequest, Host, Report, ReportedRole, Status, Storage, Utilization},
    wire::{FrameReader, Framed, PayloadArena},
};
use mio::{Events, Poll};
use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

/// Maximum number of polls before a test fails. Each waits at most ten milliseconds.
pub const POLLS_MAX: usize = 500;

/// The client-facing side of a follower.
pub struct Fixture {
    pub poll: Poll,
    pub(crate) clients: Clients,
    pub(crate) metrics: Registry,
    pub address: SocketAddr,
    pub now: Time,
    pub inputs: VecDeque<Input>,
    pub status: Status,
    pub lag: Option<u64>,
    pub behind_for: Nanos,
    pub storage: Storage,
}

fn status() -> Status {
    Status {
        node: NodeId(1),
        incarnation: Incarnation(2),
        cluster: Some(ClusterId(7)),
        role: ReportedRole::Follower,
        view: View { round: 3, node: NodeId(0) },
        leader: Some(NodeId(0)),
        members: vec![NodeId(0), NodeId(1)],
        reachable: vec![NodeId(0), NodeId(1)],
        commit_index: Index(10),
        applied: Index(9),
        last_index: Index(11),
        revision: Revision(8),
        state_hash: 1,
        sessions: 2,
        log_time: Time(5),
        wall_clock_time: Default::default(),
        unreadable_entries: 0,
        log_incomplete: false,
        timeout: Nanos::millis(500),
    }
}

pub fn frame<M: Framed>(message: &M) -> Vec<u8> {
    Encoder::default().encode(message).unwrap().concat()
}

/// Whether the other end has closed a socket.
pub fn is_closed(socket: &mut TcpStream) -> bool {
    socket.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
    loop {
        match socket.read(&mut [0; 1024]) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) => return error.kind() == io::ErrorKind::ConnectionReset,
        }
    }
}

/// The native responses that have arrived on a socket.
pub fn responses(socket: &mut TcpStream) -> Vec<ClientResponse> {
    socket.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
    let mut reader = FrameReader::default();
    let mut responses = Vec::new();
    let mut scratch = [0; 1024];
    while let Ok(read @ 1..) = socket.read(&mut scratch) {
        let mut bytes = &scratch[..read];
        responses.extend(std::iter::from_fn(|| reader.read(&mut bytes, &mut PayloadArena::default()).unwrap()));
    }
    responses
}

impl Fixture {
    pub fn with_gateway(limits: ClientLimits, new_gateway: impl FnOnce(&Registry) -> Box<dyn Gateway>) -> Self {
        let metrics = Registry::default();
        let gateway = new_gateway(&metrics);
        let mut fixture = Self {
            poll: Poll::new().unwrap(),
            clients: Clients::new(limits, gateway, ClientMetrics::new(&metrics)),
            metrics,
            address: ([0; 4], 0).into(),
            now: Time(1),
            inputs: VecDeque::new(),
            status: status(),
            lag: Some(0),
            behind_for: Nanos::ZERO,
            storage: Storage::Writable,
        };
        fixture.clients.open();
        fixture.listen(Scope::Full);
        fixture
    }

    /// Adds a listener. From now on, [`Fixture::connect`] connects to it.
    pub fn listen(&mut self, scope: Scope) {
        let listener = Listener::bind("127.0.0.1:0", "clients").unwrap().listen(None).unwrap();
        self.address = listener.address().unwrap();
        self.clients.listen(listener, scope, self.poll.registry()).unwrap();
    }

    pub fn connect(&self) -> TcpStream {
        let socket = TcpStream::connect(self.address).unwrap();
        socket.set_nodelay(true).unwrap();
        socket
    }

    pub fn connection_count(&self) -> usize {
        self.clients.usage().connections.used as usize
    }

    /// The number of connections that belong to the gateway.
    pub fn http_connection_count(&self) -> usize {
        let connections = self.clients.table.iter();
        connections.filter(|(_, connection)| matches!(connection.protocol, Protocol::Http { .. })).count()
    }

    /// The number of connections from which the member has stopped reading.
    pub fn backpressured_count(&self) -> usize {
        self.clients.table.iter().filter(|(_, connection)| connection.has_backpressure()).count()
    }

    /// Whether the gateway has a call in progress on any connection.
    pub fn has_active_call(&self) -> bool {
        self.clients.table.iter().any(|(id, _)| self.clients.gateway.has_active_call(id))
    }

    pub fn has_unsent(&self) -> bool {
        self.clients.has_unsent()
    }

    pub fn deadline(&self) -> Option<Time> {
        self.clients.deadline()
    }

    pub fn memory(&self) -> Utilization {
        self.clients.usage().memory
    }

    pub fn rejections(&self) -> Rejections {
        self.clients.usage().rejections
    }

    pub fn enable_auth(&mut self) {
        self.clients.set_auth_enabled(true);
    }

    /// Returns to the state before the node has opened.
    pub(crate) fn reset_to_opening(&mut self) {
        self.clients.is_open = false;
    }

    /// Runs one iteration of the event loop.
    pub fn run_iteration(&mut self) {
        let mut events = Events::with_capacity(1024);
        self.poll.poll(&mut events, Some(Duration::from_millis(10))).unwrap();
        events.iter().for_each(|event| self.clients.record_readiness(EventSource::from_token(event.token()), event));
        self.clients.receive(self.now, self.poll.registry(), &mut Budget::without_clock(), &mut self.inputs);
        while let Some(detail) = self.clients.needs_status(self.now) {
            let member = MemberStatus {
                memory: Default::default(),
                capacity_bytes: None,
                auth: Default::default(),
                state_age: Default::default(),
                status: self.status.clone(),
                unavailability: None,
                oldest_revision: Revision(1),
                usage: Default::default(),
                storage: Default::default(),
                unix_ns: 0,
            };
            let diagnostics = (detail == StatusDetail::Diagnostics).then(|| Box::new(self.diagnostics()));
            let budget = &mut Budget::without_clock();
            self.clients.serve(self.now, NodeStatus { member, diagnostics }, budget, &mut self.inputs);
        }
        self.clients.flush(self.now, &mut self.inputs);
    }

    fn diagnostics(&self) -> Diagnostics {
        let mut latencies = Latencies::default();
        latencies.reads.record(Nanos::micros(1500));
        let ClientUsage { connections, memory, rejections, .. } = self.clients.usage();
        let report = Report {
            quotas: Default::default(),
            is_left_out: false,
            scrub: Default::default(),
            status: self.status.clone(),
            client_addresses: BTreeMap::new(),
            queued_commands: Utilization { used: 6, limit: 10 },
            log_entries: Utilization { used: 7, limit: 100 },
            member_startup_options: BTreeMap::new(),
            log_bytes: Utilization::default(),
            lag: self.lag,
            behind_for: self.behind_for,
            is_catching_up: false,
            usage: Default::default(),
            host: Host {
                clients: connections,
                client_memory: memory,
                storage: self.storage.clone(),
                ..Host::default()
            },
            ..Report::default()
        };
        Diagnostics {
            report,
            latencies,
            rejections,
            overview: None,
            activity: Default::default(),
            auth_revision: 0,
            learners: BTreeMap::new(),
            compacted: Default::default(),
            watches: Default::default(),
        }
    }

    pub fn run_iterations(&mut self, count: usize) {
        (0..count).for_each(|_| self.run_iteration());
    }

    #[track_caller]
    pub fn run_until(&mut self, mut done: impl FnMut(&mut Self) -> bool) {
        for _ in 0..POLLS_MAX {
            if done(self) {
                return;
            }
            self.run_iteration();
        }
        panic!("the condition never became true; inputs: {:?}", self.inputs);
    }

    /// Sends a request in the native protocol, so that the connection counts as identified: the member knows its
    /// protocol, and no longer waits for its first request. Returns the connection's id.
    pub fn identify(&mut self, socket: &mut TcpStream) -> ConnectionId {
        socket.write_all(&frame(&ClientRequest::new(1, Body::Hello))).unwrap();
        self.run_until(|fixture| !fixture.inputs.is_empty());
        match self.inputs.pop_front() {
            Some(Input::Client { connection, request: ClientRequest { tag: 1, body: Body::Hello, .. } }) => connection,
            other => panic!("{other:?}"),
        }
    }

    /// Queues a native response whose payload is `bytes` long.
    pub fn reply(&mut self, connection: ConnectionId, bytes: usize) {
        let response = ClientResponse::Read { tag: 1, revision: Revision(1), payload: Bytes::from(vec![7; bytes]) };
        self.respond(connection, response);
    }

    /// Passes on a response of the node.
    pub fn respond(&mut self, connection: ConnectionId, response: ClientResponse) {
        self.clients.reply(self.now, connection, response, &mut self.inputs);
    }

    /// Reads until the connection is closed.
    #[track_caller]
    pub fn read_to_end(&mut self, socket: &mut TcpStream) -> String {
        socket.set_nonblocking(true).unwrap();
        let mut received = Vec::new();
        self.run_until(|_| match socket.read_to_end(&mut received) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => false,
            result => result.map(|_| true).unwrap(),
        });
        String::from_utf8_lossy(&received).into_owned()
    }

    /// Sends these bytes on a new connection, and returns the whole response.
    pub fn send_request(&mut self, bytes: impl AsRef<[u8]>) -> String {
        let mut socket = self.connect();
        socket.write_all(bytes.as_ref()).unwrap();
        self.read_to_end(&mut socket)
    }

    /// Sends an HTTP `GET` request on a new connection, and returns the status code and the body of the response.
    pub fn get(&mut self, path: &str) -> (u16, String) {
        let response = self.send_request(format!("GET {path} HTTP/1.0\r\n\r\n"));
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head[9..12].parse().unwrap(), body.to_owned())
    }
}
