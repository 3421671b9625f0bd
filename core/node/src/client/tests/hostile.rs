//! A randomised test of the client against a hostile cluster. The cluster breaks connections, loses and delays
//! requests, changes leaders, and drops sessions. Sometimes a member of another cluster responds at one of the client's
//! endpoints. The only guarantee is that no message arrives twice on a connection. In the end, the executed requests
//! are compared with the outcomes that the client reported.

use super::*;
use alloc::collections::{BTreeMap, VecDeque};

const NODES: usize = 3;
const FOREIGN_CLUSTER: ClusterInfo = ClusterInfo { id: ClusterId(9), members: 1, quorum: 1 };
const TTL: Nanos = Nanos::millis(150);
const HOSTILE_UNTIL: Time = Time(Nanos::millis(1_000).0);
const END: Time = Time(Nanos::millis(2_000).0);

/// Both directions of a connection.
#[derive(Default)]
struct Connection {
    connection_id: u64,
    /// The connection leads to a member of another cluster.
    is_foreign: bool,
    requests: VecDeque<ClientRequest>,
    responses: VecDeque<ClientResponse>,
}

/// A request that may still be executed: a leader has accepted it, or it is in transit on a broken connection.
struct PendingRequest {
    /// For an accepted request, the time of its execution. For a request in transit, the time of its arrival.
    due_at: Time,
    endpoint: usize,
    connection_id: u64,
    request: ClientRequest,
}

#[derive(Default)]
struct ServerSession {
    last_active: Time,
    /// The client no longer needs the replies up to this sequence number.
    acked: u64,
    replies: BTreeMap<u64, Revision>,
}

struct World {
    rng: ChaCha8Rng,
    now: Time,
    client: Client,
    /// The node at each endpoint.
    node_at_endpoint: Vec<usize>,
    leader: usize,
    connecting: Vec<usize>,
    connections: BTreeMap<usize, Connection>,
    last_connection_id: u64,
    /// Number of endpoints given to the client.
    given_endpoints: usize,
    /// Number of connections that led to another cluster.
    foreign_connections: u64,
    /// Requests that a leader has accepted but not yet executed.
    log: Vec<PendingRequest>,
    /// Requests that are still in transit to a node, although their connections have broken.
    in_transit: Vec<PendingRequest>,
    sessions: BTreeMap<SessionId, ServerSession>,
    /// How often the write with each payload was executed.
    executed: BTreeMap<Bytes, u64>,
    revision: u64,
    /// The access, payload and deadline of each operation, by operation id.
    submitted: Vec<(Access, Bytes, Time)>,
    outcomes: BTreeMap<OperationId, (Time, Outcome)>,
    events: Vec<ClientEvent>,
}

impl World {
    /// With an odd seed, the client is given only one endpoint, and must learn the others from the members. A member
    /// usually reports all addresses, but sometimes only the first one.
    fn new(seed: u64) -> Self {
        let given_endpoints = if seed.is_multiple_of(2) { NODES } else { 1 };
        let options = ClientOptions {
            credentials: None,
            try_timeout: Nanos::millis(20),
            backoff_min: Nanos::millis(1),
            backoff_max: Nanos::millis(8),
            in_flight_max: 1 + (seed % 64) as usize,
            operations_max: 40,
            ..ClientOptions::default()
        };
        World {
            rng: ChaCha8Rng::seed_from_u64(seed),
            now: Time::ZERO,
            client: Client::new(addresses(given_endpoints), options, seed, Time::ZERO),
            node_at_endpoint: (0..given_endpoints).collect(),
            leader: 0,
            connecting: Vec::new(),
            connections: BTreeMap::new(),
            last_connection_id: 0,
            given_endpoints,
            foreign_connections: 0,
            log: Vec::new(),
            in_transit: Vec::new(),
            sessions: BTreeMap::new(),
            executed: BTreeMap::new(),
            revision: 0,
            submitted: Vec::new(),
            outcomes: BTreeMap::new(),
            events: Vec::new(),
        }
    }

    fn run(mut self) -> Self {
        while self.now < END {
            self.now = self.now + Nanos::millis(1);
            self.submit();
            self.resolve_pending_connects();
            for endpoint in 0..self.node_at_endpoint.len() {
                self.deliver(endpoint);
            }
            self.execute();
            if self.one_in(200) {
                self.depose_leader();
            }
            if self.one_in(150) {
                self.sessions.pop_first();
            }
            if self.client.deadline().is_some_and(|deadline| deadline <= self.now) {
                self.step(ClientInput::Wake);
            }
        }
        self
    }

    /// True with probability 1/`n` while the cluster is hostile, and never afterwards.
    fn one_in(&mut self, n: u64) -> bool {
        random_below(&mut self.rng, n) == 0 && self.now < HOSTILE_UNTIL
    }

    fn step(&mut self, input: ClientInput) {
        let mut out = Vec::new();
        self.client.step(self.now, input, &mut out);
        let overdue = self.client.deadline().filter(|deadline| *deadline <= self.now);
        assert_eq!(overdue, None, "a deadline in the past would make the driver spin");
        for output in out {
            match output {
                ClientOutput::Connect { endpoint } => self.connecting.push(endpoint.0),
                ClientOutput::Disconnect { endpoint } => self.break_connection(endpoint.0),
                ClientOutput::Send { endpoint, request } => {
                    let connection = self.connections.get_mut(&endpoint.0).expect("requests need an open connection");
                    let is_handshake = matches!(request, ClientRequest { body: Body::Members, .. });
                    assert!(is_handshake || !connection.is_foreign, "{request:?} was sent to another cluster");
                    connection.requests.push_back(request);
                }
                ClientOutput::Learned { endpoint, address } => {
                    assert_eq!(endpoint.0, self.node_at_endpoint.len(), "no member changes its address");
                    self.node_at_endpoint.push(address[1..].parse().unwrap());
                }
                ClientOutput::Complete { operation, outcome } => {
                    let before = self.outcomes.insert(operation, (self.now, outcome));
                    assert_eq!(before, None, "{operation} completed twice");
                }
                ClientOutput::Event(event) => self.events.push(event),
                ClientOutput::Events { .. } | ClientOutput::WatchEnded { .. } => {
                    unreachable!("this test starts no watch")
                }
                ClientOutput::Closed => unreachable!("this test never closes the client"),
            }
        }
    }

    /// Submits operations: many with short deadlines while the cluster is hostile, and fewer with long ones afterwards.
    fn submit(&mut self) {
        let is_calm = self.now >= HOSTILE_UNTIL;
        if self.now > HOSTILE_UNTIL + Nanos::millis(700)
            || random_below(&mut self.rng, if is_calm { 12 } else { 3 }) > 0
        {
            return;
        }
        let number = self.submitted.len() as u64;
        let access = if random_below(&mut self.rng, 4) == 0 { Access::Read } else { Access::Write };
        let payload = Bytes::copy_from_slice(&number.to_le_bytes());
        let timeout_millis = if is_calm { 200 } else { 5 + random_below(&mut self.rng, 300) };
        let deadline = self.now + Nanos::millis(timeout_millis);
        self.submitted.push((access, payload.clone(), deadline));
        self.step(ClientInput::Submit {
            operation: OperationId(number),
            execution_mode: access.into(),
            caller: Default::default(),
            payload,
            deadline,
            is_urgent: false,
        });
    }

    fn resolve_pending_connects(&mut self) {
        for endpoint in core::mem::take(&mut self.connecting) {
            if self.one_in(4) {
                self.step(ClientInput::Disconnected { endpoint: EndpointId(endpoint) });
            } else if !self.one_in(10) {
                self.last_connection_id += 1;
                // Once the client knows its cluster id, any endpoint may lead to another cluster. Before that, only
                // endpoint 0 may do so, and only if the client was given several endpoints. A client with a single
                // endpoint would accept any cluster.
                let may_be_foreign = endpoint == 0 && self.given_endpoints > 1 || self.client.cluster().is_some();
                let is_foreign = may_be_foreign && self.one_in(6);
                self.foreign_connections += u64::from(is_foreign);
                self.connections.insert(
                    endpoint,
                    Connection { connection_id: self.last_connection_id, is_foreign, ..Connection::default() },
                );
                self.step(ClientInput::Connected { endpoint: EndpointId(endpoint) });
            }
        }
    }

    /// Breaks a connection. Requests in transit may still arrive much later; responses in transit are lost.
    fn break_connection(&mut self, endpoint: usize) {
        self.connecting.retain(|connecting| *connecting != endpoint);
        let Some(connection) = self.connections.remove(&endpoint) else { return };
        for request in connection.requests {
            if self.one_in(2) {
                let at = self.now + Nanos::millis(random_below(&mut self.rng, 400));
                self.in_transit.push(PendingRequest {
                    due_at: at,
                    endpoint,
                    connection_id: connection.connection_id,
                    request,
                });
            }
        }
    }

    /// Delivers the traffic of one connection.
    fn deliver(&mut self, endpoint: usize) {
        if self.connections.contains_key(&endpoint) && self.one_in(80) {
            self.break_connection(endpoint);
            self.step(ClientInput::Disconnected { endpoint: EndpointId(endpoint) });
        }
        while let Some(connection) = self.connections.get_mut(&endpoint)
            && let Some(request) = connection.requests.pop_front()
        {
            let connection_id = connection.connection_id;
            self.serve(endpoint, connection_id, request);
            if self.one_in(3) {
                break;
            }
        }
        while !self.one_in(3)
            && let Some(connection) = self.connections.get_mut(&endpoint)
            && let Some(response) = connection.responses.pop_front()
        {
            self.step(ClientInput::Received { endpoint: EndpointId(endpoint), response });
        }
    }

    fn respond(&mut self, endpoint: usize, connection_id: u64, response: ClientResponse) {
        if let Some(connection) =
            self.connections.get_mut(&endpoint).filter(|connection| connection.connection_id == connection_id)
        {
            connection.responses.push_back(response);
        }
    }

    fn serve(&mut self, endpoint: usize, connection_id: u64, request: ClientRequest) {
        if let ClientRequest { body: Body::Inquire { request }, .. } = request {
            let is_pending = self.log.iter().any(|pending| pending.request.key() == request);
            self.respond(endpoint, connection_id, ClientResponse::Progress { request, is_pending });
            return;
        }
        if let ClientRequest { tag, body: Body::Members, .. } = request {
            let reported_count = if self.one_in(3) { 1 } else { NODES };
            let members = addresses(reported_count).into_iter().enumerate();
            let members = members.map(|(node, address)| (NodeId(node as u8), address)).collect();
            let node = NodeId(self.node_at_endpoint[endpoint] as u8);
            let (cluster, members) = match self.connections.get(&endpoint) {
                Some(connection) if connection.is_foreign => (FOREIGN_CLUSTER, [(node, "trap".to_string())].into()),
                _ => (OWN_CLUSTER, members),
            };
            self.respond(
                endpoint,
                connection_id,
                ClientResponse::Members { tag, node, cluster: Some(cluster), members, offer: None },
            );
            return;
        }
        let leader_hint = if self.one_in(3) { random_below(&mut self.rng, NODES as u64) as usize } else { self.leader };
        let leader = (!self.one_in(4)).then_some(NodeId(leader_hint as u8));
        let rejection = if self.one_in(40) {
            Some(Rejection::NotReady)
        } else if self.node_at_endpoint[endpoint] != self.leader {
            Some(Rejection::NotLeader { leader })
        } else if self.one_in(20) {
            Some(Rejection::Overloaded { retry_after: Nanos::millis(random_below(&mut self.rng, 3) * 20) })
        } else if self.one_in(40) {
            Some(Rejection::Invalid("injected by the test".into()))
        } else {
            None
        };
        if let Some(rejection) = rejection {
            self.respond(endpoint, connection_id, ClientResponse::Rejected { request: request.key(), rejection });
        } else if !self.one_in(30) {
            let delay = if self.now < HOSTILE_UNTIL { random_below(&mut self.rng, 40) } else { 2 };
            self.log.push(PendingRequest { due_at: self.now + Nanos::millis(delay), endpoint, connection_id, request });
        }
    }

    /// Deposes the leader and elects a random node. A request that the old leader accepted might still be executed,
    /// even if the old leader rejects it with `Deposed`.
    fn depose_leader(&mut self) {
        self.leader = random_below(&mut self.rng, NODES as u64) as usize;
        for mut pending in core::mem::take(&mut self.log) {
            if self.one_in(2) {
                let request = pending.request.key();
                let rejection = Rejection::Deposed { leader: None };
                self.respond(pending.endpoint, pending.connection_id, ClientResponse::Rejected { request, rejection });
            }
            if self.one_in(2) {
                pending.due_at = pending.due_at + Nanos::millis(random_below(&mut self.rng, 100));
                self.log.push(pending);
            }
        }
    }

    fn execute(&mut self) {
        let now = self.now;
        for pending in self.in_transit.extract_if(.., |pending| pending.due_at <= now).collect::<Vec<_>>() {
            let bypasses_log = matches!(pending.request.body, Body::Members | Body::Inquire { .. });
            if self.node_at_endpoint[pending.endpoint] == self.leader && !bypasses_log {
                self.log.push(pending);
            }
        }
        for pending in self.log.extract_if(.., |pending| pending.due_at <= now).collect::<Vec<_>>() {
            let response = self.apply(&pending.request);
            self.respond(pending.endpoint, pending.connection_id, response);
        }
    }

    fn apply(&mut self, request: &ClientRequest) -> ClientResponse {
        let now = self.now;
        self.sessions.retain(|_, session| now.since(session.last_active) < TTL);
        let reject = |rejection| ClientResponse::Rejected { request: request.key(), rejection };
        let tag = &request.tag;
        match &request.body {
            Body::Register | Body::RequestOffer => {
                self.revision += 1;
                let session = SessionId { index: Index(self.revision), position: 0 };
                self.sessions.insert(session, ServerSession { last_active: now, ..ServerSession::default() });
                ClientResponse::Registered { tag: *tag, session, ttl: TTL }
            }
            Body::Write { session: id, sequence, acked, payload, .. } => {
                let Some(session) = self.sessions.get_mut(id) else { return reject(Rejection::Expired) };
                session.last_active = now;
                session.acked = session.acked.max(acked.0);
                session.replies = session.replies.split_off(&(session.acked + 1));
                if sequence.0 <= session.acked {
                    return reject(Rejection::Stale);
                }
                let revision = *session.replies.entry(sequence.0).or_insert_with(|| {
                    self.revision += 1;
                    *self.executed.entry(payload.clone()).or_default() += 1;
                    Revision(self.revision)
                });
                assert!(session.replies.len() <= 64, "the table keeps more replies than the window allows");
                ClientResponse::Written { session: *id, sequence: *sequence, revision, payload: payload.clone() }
            }
            Body::KeepAlive { session } => match self.sessions.get_mut(session) {
                Some(session) => {
                    session.last_active = now;
                    ClientResponse::Done { tag: *tag }
                }
                None => reject(Rejection::Expired),
            },
            Body::Read { payload, .. } => {
                ClientResponse::Read { tag: *tag, revision: Revision(self.revision), payload: payload.clone() }
            }
            _ => unreachable!("other requests get a response at once, or are never sent in this test"),
        }
    }
}

/// Checks the outcome of one operation, and returns the label under which the test counts that outcome.
fn check_outcome(world: &World, number: usize) -> &'static str {
    let (access, payload, deadline) = &world.submitted[number];
    let executions = world.executed.get(payload).copied().unwrap_or(0);
    let (completed_at, outcome) = &world.outcomes.get(&OperationId(number as u64)).expect("every operation completes");
    assert!(completed_at <= deadline, "operation {number} completes by its deadline");
    assert!(executions <= 1, "operation {number} took effect {executions} times");
    match (access, outcome) {
        (_, Outcome::Done { reply, .. }) if reply != payload => panic!("operation {number} got the wrong reply"),
        (Access::Read, Outcome::Done { .. }) => "read",
        (Access::Read, Outcome::NotDone { .. }) => "read not done",
        (Access::Read, Outcome::Unknown { .. }) => panic!("a read is never unknown"),
        (Access::Write, Outcome::Done { .. }) => {
            assert_eq!(executions, 1, "operation {number} is done, but was not executed");
            "done"
        }
        (Access::Write, Outcome::NotDone { reason }) => {
            assert_eq!(executions, 0, "operation {number} was executed but reported not done: {reason}");
            "not done"
        }
        (Access::Write, Outcome::Unknown { .. }) if executions == 1 => "unknown and executed",
        (Access::Write, Outcome::Unknown { .. }) => "unknown and not executed",
    }
}

#[test]
fn outcomes_are_correct_under_random_faults() {
    let mut counts = BTreeMap::<&str, u64>::new();
    for seed in 0..200 {
        let world = World::new(seed).run();
        for number in 0..world.submitted.len() {
            let kind = check_outcome(&world, number);
            *counts.entry(kind).or_default() += 1;
            let is_due_after_faults = world.submitted[number].2 > HOSTILE_UNTIL + Nanos::millis(500);
            assert!(
                !is_due_after_faults || matches!(kind, "done" | "read"),
                "seed {seed}: operation {number} is {kind} after the faults ended"
            );
        }
        *counts.entry("foreign members met").or_default() += world.foreign_connections;
        for event in &world.events {
            let kind = match event {
                ClientEvent::Retried { .. } => "retries",
                ClientEvent::GaveUpSession { expired: true, .. } => "sessions expired",
                ClientEvent::GaveUpSession { expired: false, .. } => "sessions given up",
                ClientEvent::Moved { redirected: true, .. } => "redirects",
                ClientEvent::Ignored(IgnoredResponse::AbandonedAttempt) => "refusals of abandoned attempts",
                ClientEvent::Ignored(IgnoredResponse::Unsolicited) => "late answers",
                _ => "other notes",
            };
            *counts.entry(kind).or_default() += 1;
        }
    }
    for kind in [
        "read",
        "read not done",
        "done",
        "not done",
        "unknown and executed",
        "unknown and not executed",
        "retries",
        "sessions expired",
        "sessions given up",
        "redirects",
        "refusals of abandoned attempts",
        "late answers",
        "foreign members met",
    ] {
        assert!(counts.get(kind).is_some_and(|count| *count > 10), "too few cases of `{kind}`: {counts:?}");
    }
}
