//! Script tests of the client: each test checks one rule. Its *script* is a transcript of the client's inputs (marked
//! `>`) and outputs, in which e0 is an endpoint, n0 a member, and o0 an operation.

mod clusters;
mod endpoints;
mod hostile;
mod moves;
mod outcomes;
mod overload;
mod reach;
mod sessions;
mod watches;

use super::{links::LinkState, *};
use crate::{
    ids::{ClusterId, Index, NodeId, Revision, Sequence, SessionId},
    message::{Body, ClientRequest, ClientResponse, ClusterInfo, ReadMode, RequestKey},
    service::Access,
};
use alloc::{
    format,
    string::{String, ToString},
};
use expect_test::Expect;

const TTL: Nanos = Nanos::secs(30);
/// The cluster that every member reports as its own. Only the tests about clusters use other ones.
const OWN_CLUSTER: ClusterInfo = ClusterInfo { id: ClusterId(1), members: 3, quorum: 2 };

/// A client, the time, and the script so far.
struct Harness {
    client: Client,
    now: Time,
    transcript: String,
    sent: Vec<(EndpointId, ClientRequest)>,
    /// The list of addresses that a member reports on a new connection.
    reported_members: Vec<(u8, String)>,
}

fn options() -> ClientOptions {
    ClientOptions {
        in_flight_max: 2,
        operations_max: 8,
        payload_max: 100,
        race_after: Nanos::FOREVER,
        takes_offers: false,
        ..ClientOptions::default()
    }
}

/// The addresses a0, a1, ... of the endpoints e0, e1, ...
fn addresses(count: usize) -> Vec<String> {
    (0..count).map(|position| format!("a{position}")).collect()
}

impl Harness {
    fn new(endpoints: usize) -> Self {
        Self::with_options(endpoints, options())
    }

    /// A client that starts at e0 and knows its cluster.
    fn with_options(endpoints: usize, options: ClientOptions) -> Self {
        let mut harness = Self::without_cluster(addresses(endpoints), options);
        harness.client.join(OWN_CLUSTER.id);
        harness
    }

    /// A client that starts at e0 and does not know its cluster yet.
    fn without_cluster(addresses: Vec<String>, options: ClientOptions) -> Self {
        let starts_at_0 = |seed: &u64| {
            let client = Client::new(addresses.clone(), options.clone(), *seed, Time::ZERO);
            client.links.current() == EndpointId(0)
        };
        let seed = (0..100).find(starts_at_0).expect("one of the first 100 seeds starts at e0");
        let client = Client::new(addresses, options, seed, Time::ZERO);
        Harness { client, now: Time::ZERO, transcript: String::new(), sent: Vec::new(), reported_members: Vec::new() }
    }

    fn step(&mut self, label: &str, input: ClientInput) -> &mut Self {
        let mut out = Vec::new();
        self.client.step(self.now, input, &mut out);
        self.transcript.push_str(&format!("> {label}\n"));
        for output in out {
            self.transcript.push_str(&format!("  {}\n", transcript_line(&output)));
            if let ClientOutput::Send { endpoint, request } = output {
                self.sent.push((endpoint, request));
            }
        }
        let overdue = self.client.deadline().filter(|deadline| *deadline <= self.now);
        assert_eq!(overdue, None, "an overdue deadline makes the driver busy-loop. The script: {}", self.transcript);
        self
    }

    fn submit(&mut self, operation: u64, access: Access, timeout: Nanos) -> &mut Self {
        let label = format!("submit o{operation} {access:?}");
        let payload = Bytes::from(format!("p{operation}"));
        let operation = OperationId(operation);
        let deadline = self.now + timeout;
        self.step(
            &label,
            ClientInput::Submit {
                operation,
                execution_mode: access.into(),
                caller: Default::default(),
                payload,
                deadline,
                is_urgent: false,
            },
        )
    }

    fn write(&mut self, operation: u64) -> &mut Self {
        self.submit(operation, Access::Write, Nanos::secs(10))
    }

    fn read(&mut self, operation: u64) -> &mut Self {
        self.submit(operation, Access::Read, Nanos::secs(10))
    }

    fn read_as(&mut self, operation: u64, mode: ReadMode) -> &mut Self {
        let payload = Bytes::from(format!("p{operation}"));
        let operation = OperationId(operation);
        let deadline = self.now + Nanos::secs(10);
        let input = ClientInput::Submit {
            operation,
            execution_mode: ExecutionMode::Read(mode),
            caller: Default::default(),
            payload,
            deadline,
            is_urgent: false,
        };
        self.step(&format!("submit {operation} {mode} read"), input)
    }

    /// Reports that a connection is up. Nothing is received on it yet.
    fn connect_without_handshake(&mut self, endpoint: usize) -> &mut Self {
        self.step(&format!("e{endpoint} is up"), ClientInput::Connected { endpoint: EndpointId(endpoint) })
    }

    /// Reports that a connection is up, and lets the member identify itself. The member's id equals the endpoint's
    /// number. If this handshake goes as usual, the script shows it as one line.
    fn connect(&mut self, endpoint: usize) -> &mut Self {
        self.connect_as(endpoint, endpoint as u8)
    }

    fn connect_as(&mut self, endpoint: usize, node: u8) -> &mut Self {
        let is_connecting = matches!(self.client.links.state(EndpointId(endpoint)), LinkState::Connecting { .. });
        let start = self.transcript.len();
        self.connect_without_handshake(endpoint);
        if is_connecting {
            let members = self.reported_members.clone();
            self.respond_with_members(endpoint, node, Some(OWN_CLUSTER), members);
            let handshake = self.transcript.split_off(start);
            let identified = format!("  (Identified {{ endpoint: EndpointId({endpoint}), node: n{node} }})\n");
            self.transcript += &match handshake.split_once(&identified) {
                Some((usual_lines, rest)) if usual_lines.lines().count() == 3 => {
                    format!("> e{endpoint} is up as n{node}\n{rest}")
                }
                _ => handshake,
            };
        }
        self
    }

    /// Sets the addresses that members report on new connections from now on.
    fn set_reported_members(&mut self, members: &[(u8, &str)]) -> &mut Self {
        self.reported_members = to_owned_members(members);
        self
    }

    fn disconnect(&mut self, endpoint: usize) -> &mut Self {
        self.step(&format!("e{endpoint} is down"), ClientInput::Disconnected { endpoint: EndpointId(endpoint) })
    }

    fn receive(&mut self, endpoint: usize, label: &str, response: ClientResponse) -> &mut Self {
        let input = ClientInput::Received { endpoint: EndpointId(endpoint), response };
        self.step(&format!("e{endpoint} says {label}"), input)
    }

    /// How often an endpoint was asked for the members' addresses.
    fn members_request_count(&self, endpoint: usize) -> usize {
        self.sent.iter().filter(|(to, request)| to.0 == endpoint && is_members_request(request)).count()
    }

    /// The tag of the last request to `endpoint` for which `tag_of` returns `Some`.
    fn last_tag(&self, endpoint: usize, tag_of: impl Fn(&ClientRequest) -> Option<u64>) -> u64 {
        let requests = self.sent.iter().rev().filter(|(to, _)| to.0 == endpoint);
        requests.filter_map(|(_, request)| tag_of(request)).next().expect("such a request was sent there")
    }

    fn read_tag(&self, endpoint: usize, operation: u64) -> u64 {
        self.last_tag(endpoint, |request| match request {
            ClientRequest { tag, body: Body::Read { payload, .. }, .. } if *payload == format!("p{operation}") => {
                Some(*tag)
            }
            _ => None,
        })
    }

    /// Responds to the last request for the members' addresses. The responder's id equals the endpoint's number.
    fn reply_members(&mut self, endpoint: usize, members: &[(u8, &str)]) -> &mut Self {
        self.respond_with_members(endpoint, endpoint as u8, Some(OWN_CLUSTER), to_owned_members(members))
    }

    /// A member reports its id, its cluster and the members' addresses.
    fn respond_with_members(
        &mut self,
        endpoint: usize,
        node: u8,
        cluster: Option<ClusterInfo>,
        members: Vec<(u8, String)>,
    ) -> &mut Self {
        let tag = self.last_tag(endpoint, |request| match request {
            ClientRequest { tag, body: Body::Members, .. } => Some(*tag),
            _ => None,
        });
        let cluster_label = match cluster {
            Some(ClusterInfo { id: ClusterId(id), members, .. }) => format!("cluster {id} of {members}"),
            None => "no cluster yet".to_string(),
        };
        let members = members.into_iter().map(|(node, address)| (NodeId(node), address)).collect();
        let response = ClientResponse::Members { tag, node: NodeId(node), cluster, members, offer: None };
        self.receive(endpoint, &format!("n{node} of {cluster_label}"), response)
    }

    fn reply_registered(&mut self, endpoint: usize, session: u64) -> &mut Self {
        let tag = self.last_tag(endpoint, |request| match request {
            ClientRequest { tag, body: Body::Register | Body::RequestOffer, .. } => Some(*tag),
            _ => None,
        });
        let response = ClientResponse::Registered { tag, session: session_id(session), ttl: TTL };
        self.receive(endpoint, &format!("registered {}", session_id(session)), response)
    }

    fn session_request_tag(&self, endpoint: usize) -> u64 {
        self.last_tag(endpoint, |request| match request {
            ClientRequest { tag, body: Body::Register | Body::RequestOffer, .. }
            | ClientRequest { tag, body: Body::KeepAlive { .. }, .. }
            | ClientRequest { tag, body: Body::Close { .. }, .. } => Some(*tag),
            _ => None,
        })
    }

    /// Responds to the last session request with `Done`.
    fn reply_done(&mut self, endpoint: usize) -> &mut Self {
        let tag = self.session_request_tag(endpoint);
        self.receive(endpoint, "done", ClientResponse::Done { tag })
    }

    fn reply_written(&mut self, endpoint: usize, session: u64, sequence: u64) -> &mut Self {
        let session = session_id(session);
        let revision = Revision(sequence);
        let payload = Bytes::from_static(b"OK");
        let response = ClientResponse::Written { session, sequence: Sequence(sequence), revision, payload };
        self.receive(endpoint, &format!("written {session} #{sequence}"), response)
    }

    fn reply_read(&mut self, endpoint: usize, operation: u64) -> &mut Self {
        let tag = self.read_tag(endpoint, operation);
        let response = ClientResponse::Read { tag, revision: Revision(9), payload: Bytes::from_static(b"v") };
        self.receive(endpoint, &format!("o{operation} read"), response)
    }

    fn reject(&mut self, endpoint: usize, request: RequestKey, rejection: Rejection) -> &mut Self {
        let response = ClientResponse::Rejected { request, rejection: rejection.clone() };
        self.receive(endpoint, &format!("refused: {rejection}"), response)
    }

    /// Rejects the write with this sequence number in session 1/0.
    fn reject_write(&mut self, endpoint: usize, sequence: u64, rejection: Rejection) -> &mut Self {
        self.reject(endpoint, RequestKey::Write(session_id(1), Sequence(sequence)), rejection)
    }

    fn reject_read(&mut self, endpoint: usize, operation: u64, rejection: Rejection) -> &mut Self {
        let tag = self.read_tag(endpoint, operation);
        self.reject(endpoint, RequestKey::Tag(tag), rejection)
    }

    /// Responds to the last inquiry, in which the client asked whether a request is still pending.
    fn reply_progress(&mut self, endpoint: usize, is_pending: bool) -> &mut Self {
        let inquiries = self.sent.iter().filter(|(to, request)| to.0 == endpoint && is_inquiry(request));
        let request = inquiries.map(|(_, inquiry)| inquiry.key()).next_back().expect("an inquiry was sent there");
        let label = if is_pending { "pending" } else { "not pending" };
        self.receive(endpoint, label, ClientResponse::Progress { request, is_pending })
    }

    /// Advances time to the next deadline.
    fn advance_to_deadline(&mut self) -> &mut Self {
        self.now = self.client.deadline().expect("the client has a deadline");
        self.step("wake", ClientInput::Wake)
    }

    /// Advances time from deadline to deadline, as long as the client sends only inquiries. The script omits the steps
    /// that send only inquiries.
    fn advance_to_next_action(&mut self) -> &mut Self {
        loop {
            let before = self.transcript.len();
            self.advance_to_deadline();
            let mut outputs = self.transcript[before..].lines().skip(1).peekable();
            if outputs.peek().is_none() || !outputs.all(|line| line.contains("<- inquire")) {
                return self;
            }
            self.transcript.truncate(before);
        }
    }

    fn advance_time(&mut self, duration: Nanos) -> &mut Self {
        self.now = self.now + duration;
        self.step(&format!("{duration} pass"), ClientInput::Wake)
    }

    /// Waits until the client connects to an endpoint, and accepts the connection.
    fn await_and_accept(&mut self, endpoint: usize) -> &mut Self {
        self.await_connect(endpoint).connect(endpoint)
    }

    /// Waits until the client connects to an endpoint.
    fn await_connect(&mut self, endpoint: usize) -> &mut Self {
        while !matches!(self.client.links.state(EndpointId(endpoint)), LinkState::Connecting { .. }) {
            assert!(self.transcript.len() < 10_000, "the client never connects to e{endpoint}: {}", self.transcript);
            self.advance_to_next_action();
        }
        self
    }

    fn close(&mut self) -> &mut Self {
        let deadline = self.now + Nanos::secs(5);
        self.step("close", ClientInput::Close { deadline })
    }

    /// Connects to n0 at e0, opens session 1/0, and sends o0 as its first write. The script omits these steps.
    fn start_session(&mut self) -> &mut Self {
        self.write(0).connect(0).reply_registered(0, 1);
        assert!(self.transcript.ends_with("  e0 <- write 1/0 #1 acked 0: p0\n"), "{}", self.transcript);
        self.transcript.clear();
        self
    }

    fn check(&mut self, expect: Expect) {
        expect.assert_eq(&self.transcript);
    }
}

fn is_members_request(request: &ClientRequest) -> bool {
    matches!(request, ClientRequest { body: Body::Members, .. })
}

fn is_inquiry(request: &ClientRequest) -> bool {
    matches!(request, ClientRequest { body: Body::Inquire { .. }, .. })
}

fn to_owned_members(members: &[(u8, &str)]) -> Vec<(u8, String)> {
    members.iter().map(|(node, address)| (*node, address.to_string())).collect()
}

/// The id of a session that was registered by the first request of the batch at `index`.
fn session_id(index: u64) -> SessionId {
    SessionId { index: Index(index), position: 0 }
}

fn transcript_line(output: &ClientOutput) -> String {
    let as_text = |bytes: &Bytes| String::from_utf8_lossy(bytes).to_string();
    match output {
        ClientOutput::Connect { endpoint } => format!("connect {endpoint}"),
        ClientOutput::Disconnect { endpoint } => format!("disconnect {endpoint}"),
        ClientOutput::Send { endpoint, request: ClientRequest { tag, body, .. } } => match body {
            Body::Hello => format!("{endpoint} <- hello ({tag})"),
            Body::Register => format!("{endpoint} <- register ({tag})"),
            Body::RequestOffer => format!("{endpoint} <- ask for an offer ({tag})"),
            Body::Write { session, sequence, acked, payload, .. } => {
                format!("{endpoint} <- write {session} #{sequence} acked {acked}: {}", as_text(payload))
            }
            Body::Read { mode: ReadMode::Leader, payload } => {
                format!("{endpoint} <- read ({tag}): {}", as_text(payload))
            }
            Body::Read { mode: ReadMode::Participant, payload } => {
                format!("{endpoint} <- participant read ({tag}): {}", as_text(payload))
            }
            Body::Read { mode: ReadMode::Stale, payload } => {
                format!("{endpoint} <- stale read ({tag}): {}", as_text(payload))
            }
            Body::KeepAlive { session } => format!("{endpoint} <- keep alive {session} ({tag})"),
            Body::Close { session } => format!("{endpoint} <- close {session} ({tag})"),
            Body::Members => format!("{endpoint} <- members ({tag})"),
            Body::Watch { from, credit, payload } => {
                format!("{endpoint} <- watch ({tag}) from {from}, credit {credit}: {}", as_text(payload))
            }
            Body::WatchCredit { credit } => format!("{endpoint} <- credit ({tag}) {credit}"),
            Body::Inquire { request } => format!("{endpoint} <- inquire {request}"),
            Body::Unwatch => format!("{endpoint} <- unwatch ({tag})"),
            Body::Admin(_) | Body::Relay { .. } | Body::Login(_) => {
                unreachable!("this client sends no admin or login requests")
            }
        },
        ClientOutput::Learned { endpoint, address } => format!("{endpoint} is at {address}"),
        ClientOutput::Complete { operation, outcome } => match outcome {
            Outcome::Done { revision, reply } => format!("{operation} done at {revision}: {}", as_text(reply)),
            Outcome::NotDone { reason } => format!("{operation} not done: {reason}"),
            Outcome::Unknown { reason } => format!("{operation} unknown: {reason}"),
        },
        ClientOutput::Events { watch, next, payload } => {
            format!("w{} events before {next}: {}", watch.0, as_text(payload))
        }
        ClientOutput::WatchEnded { watch, reason } => format!("w{} ended: {reason}", watch.0),
        ClientOutput::Event(event) => format!("({event:?})"),
        ClientOutput::Closed => "closed".to_string(),
    }
}

const NO_LEADER: Rejection = Rejection::NotLeader { leader: None };

fn leader_is(node: u8) -> Rejection {
    Rejection::NotLeader { leader: Some(NodeId(node)) }
}
