//! A cluster without faults, in which each message and each sync takes a fixed time, and computing takes none.

use crate::world::{addresses_of, etcd::member_status, users};
use bytes::Bytes;
use iosdb_core::{
    Configuration, ConnectionId, Credentials, DiskNonce, Input, Node, NodeConfig, NodeId, Options, Output, RamDisk,
    Span, Time,
    audit::{self, Inconsistency},
    client::{self, ClientInput, ClientOptions, ClientOutput, EndpointId},
    journal,
    message::{Role, Storage},
};
use iosdb_gateway::{Gateway, Limits, PasswordJob, PasswordResult, client as etcd};
use iosdb_store::Store;
use std::collections::{BTreeMap, VecDeque};

pub type Checked<T = ()> = Result<T, Inconsistency>;

/// The only endpoint that a native client can reach.
const ENDPOINT: EndpointId = EndpointId(0);
const WAIT_MAX: Span = Span::secs(1000);

#[derive(Clone, Copy, Debug)]
pub struct Delays {
    /// One way between a client and its member.
    pub client: Span,
    /// One way between two members.
    pub member: Span,
    pub sync: Span,
}

enum Event {
    Node(NodeId, Input),
    Gateway(NodeId, ConnectionId, Bytes),
    Login(NodeId, ConnectionId, Credentials),
    LoggedIn,
    Etcd(ConnectionId, Bytes),
    Native(ConnectionId, ClientInput),
}

struct Member {
    node: Node<Store>,
    disk: RamDisk,
    gateway: Gateway,
}

pub struct NativeClient {
    member: NodeId,
    state: client::Client,
    /// The outputs for the application.
    pub results: VecDeque<ClientOutput>,
}

pub struct Cluster {
    pub now: Time,
    delays: Delays,
    events: BTreeMap<Time, Vec<Event>>,
    members: Vec<Member>,
    etcd_clients: BTreeMap<ConnectionId, (NodeId, etcd::Client)>,
    native_clients: BTreeMap<ConnectionId, NativeClient>,
    has_logged_in: bool,
    last_id: u64,
    /// The disk operations of all members.
    pub syncs: u64,
}

impl Cluster {
    pub fn start(configuration: &Configuration, mut options: Options, delays: Delays) -> Self {
        let ids = configuration.members();
        options.addresses = ids.iter().map(|id| (*id, addresses_of(*id))).collect();
        // Saves memory. No drill fills a segment.
        (options.journal.segment_bytes, options.journal.segment_records) = (2 << 20, 4096);
        let open = |&id: &NodeId| {
            let mut disk = RamDisk::default();
            for action in journal::format(id, DiskNonce(u128::from(id.0) + 1), configuration) {
                disk.perform(&action);
            }
            let config = NodeConfig { node: id, configuration: configuration.clone(), options: options.clone() };
            let node = Node::open(config, Store::default(), id.0.into(), Time::ZERO, &mut disk).expect("a new disk");
            Member { node, disk, gateway: Gateway::new("http", Limits::default(), id.0.into()) }
        };
        let pairs = ids.iter().flat_map(|&id| ids.iter().map(move |&peer| (id, peer))).filter(|(id, peer)| id != peer);
        let links = pairs.map(|(id, peer)| Event::Node(id, Input::Link { peer, up: true })).collect();
        let (events, members) = (BTreeMap::from([(Time::ZERO, links)]), ids.iter().map(open).collect());
        let (now, etcd_clients, native_clients, has_logged_in, last_id, syncs) = Default::default();
        Self { now, delays, events, members, etcd_clients, native_clients, has_logged_in, last_id, syncs }
    }

    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub fn leader(&mut self) -> Checked<NodeId> {
        let leads = |member: &&Member| member.node.status().role == Role::Leader;
        self.wait(|cluster| Some(cluster.members.iter().find(leads)?.node.id()))
    }

    pub fn connect_etcd(&mut self, member: NodeId) -> ConnectionId {
        let connection = ConnectionId(self.next_id());
        self.member(member).gateway.connect(connection);
        self.member(member).gateway.set_confidential(connection);
        self.etcd_clients.insert(connection, (member, etcd::Client::new("http://ios")));
        connection
    }

    /// The client has the certificate of `root`.
    pub fn connect_native(&mut self, member: NodeId) -> ConnectionId {
        let connection = ConnectionId(self.next_id());
        let state = client::Client::new(vec![member.to_string()], ClientOptions::default(), connection.0, self.now);
        self.native_clients.insert(connection, NativeClient { member, state, results: VecDeque::new() });
        connection
    }

    /// Verifies a password, as the server does during the handshake of a native connection.
    pub fn log_in(&mut self, member: NodeId, connection: ConnectionId, credentials: Credentials) -> Checked {
        self.schedule(self.delays.client, Event::Login(member, connection, credentials));
        self.wait(|cluster| std::mem::take(&mut cluster.has_logged_in).then_some(()))
    }

    pub fn etcd(&mut self, connection: ConnectionId) -> &mut etcd::Client {
        &mut self.etcd_clients.get_mut(&connection).expect("a client of etcd").1
    }

    pub fn native(&mut self, connection: ConnectionId) -> &mut NativeClient {
        self.native_clients.get_mut(&connection).expect("a native client")
    }

    pub fn step_native(&mut self, connection: ConnectionId, input: ClientInput) {
        let (now, member, mut outputs) = (self.now, self.native(connection).member, Vec::new());
        self.native(connection).state.step(now, input, &mut outputs);
        for output in outputs {
            match output {
                ClientOutput::Connect { endpoint: endpoint @ ENDPOINT } => {
                    self.schedule(Span::ZERO, Event::Native(connection, ClientInput::Connected { endpoint }));
                }
                ClientOutput::Send { request, .. } => {
                    let input = Input::Client { connection, request: request.by(users::certified(0)) };
                    self.schedule(self.delays.client, Event::Node(member, input));
                }
                ClientOutput::Complete { .. } | ClientOutput::Events { .. } => {
                    self.native(connection).results.push_back(output);
                }
                _ => {}
            }
        }
    }

    /// Runs until `poll` returns a value.
    pub fn wait<T>(&mut self, mut poll: impl FnMut(&mut Self) -> Option<T>) -> Checked<T> {
        let end = self.now + WAIT_MAX;
        loop {
            if let Some(value) = poll(self) {
                return Ok(value);
            }
            audit::require(self.now < end, "no answer comes")?;
            self.advance(end);
        }
    }

    pub fn run_for(&mut self, span: Span) {
        let end = self.now + span;
        while self.now < end {
            self.advance(end);
        }
    }

    fn member(&mut self, id: NodeId) -> &mut Member {
        &mut self.members[usize::from(id.0)]
    }

    fn schedule(&mut self, after: Span, event: Event) {
        self.events.entry(self.now + after).or_default().push(event);
    }

    /// Processes the next events and deadlines, but none after `end`.
    fn advance(&mut self, end: Time) {
        for (connection, (member, client)) in &mut self.etcd_clients {
            // A lost connection shows in the results of its calls.
            let _ = client.advance();
            let bytes = client.take_output();
            if !bytes.is_empty() {
                let event = Event::Gateway(*member, *connection, bytes);
                self.events.entry(self.now + self.delays.client).or_default().push(event);
            }
        }
        let members = self.members.iter().flat_map(|member| [member.node_deadline(), member.gateway_deadline()]);
        let clients = self.native_clients.values().map(|client| client.state.deadline());
        let deadlines = members.chain(clients).flatten().chain(self.events.keys().next().copied());
        let now = deadlines.fold(end, Time::min).max(self.now);
        self.now = now;
        self.events.remove(&now).into_iter().flatten().for_each(|event| self.deliver(event));
        let is_due = |deadline: Option<Time>| deadline.is_some_and(|at| at <= now);
        for id in (0..self.members.len() as u8).map(NodeId) {
            if is_due(self.member(id).gateway_deadline()) {
                self.turn_gateway(id);
            }
            if is_due(self.member(id).node_deadline()) {
                self.step_node(id, Input::Wake);
            }
        }
        if let Some((&connection, _)) = self.native_clients.iter().find(|(_, it)| is_due(it.state.deadline())) {
            self.step_native(connection, ClientInput::Wake);
        }
    }

    fn deliver(&mut self, event: Event) {
        match event {
            Event::Node(id, input) => self.step_node(id, input),
            Event::Gateway(id, connection, bytes) => self.member(id).gateway.receive(connection, &bytes),
            Event::Login(id, connection, credentials) => {
                self.member(id).gateway.log_in(connection, (users::stranger(0), true), credentials);
            }
            Event::LoggedIn => self.has_logged_in = true,
            Event::Etcd(connection, bytes) => {
                self.etcd(connection).receive(&bytes);
                let _ = self.etcd(connection).advance();
            }
            Event::Native(connection, input) => self.step_native(connection, input),
        }
    }

    fn step_node(&mut self, id: NodeId, input: Input) {
        let (now, delays, mut outputs) = (self.now, self.delays, Vec::new());
        self.member(id).node.step(now, input, &mut outputs);
        for output in outputs {
            match output {
                Output::Send { to, message } => to.iter().for_each(|to| {
                    self.schedule(delays.member, Event::Node(to, Input::Peer { from: id, message: message.clone() }));
                }),
                Output::Reply { connection, response } if connection.is_local() => {
                    self.member(id).gateway.node_responded(now, connection, response);
                }
                Output::Reply { connection, response } => {
                    let input = ClientInput::Received { endpoint: ENDPOINT, response };
                    self.schedule(delays.client, Event::Native(connection, input));
                }
                Output::Disk { op, action } => {
                    self.syncs += 1;
                    let result = self.member(id).disk.perform(&action);
                    self.schedule(delays.sync, Event::Node(id, Input::Disk { op, result }));
                }
                Output::Note(_) => {}
                other => panic!("{id} outputs {other:?} without a fault"),
            }
        }
    }

    fn turn_gateway(&mut self, id: NodeId) {
        let (now, mut inputs) = (self.now, Vec::new());
        let Member { node, gateway, .. } = self.member(id);
        gateway.turn(now, member_status(node, Storage::Writable, now));
        while let Some(PasswordJob::Verify { password, hash }) = gateway.take_password_job() {
            let result = PasswordResult { hash: hash.filter(|hash| *hash == password), entropy: [id.0; 32] };
            gateway.finish_password_job(now, Some(result));
        }
        gateway.take_inputs(&mut inputs);
        let logins = gateway.take_logins().into_iter();
        let logins = logins.filter_map(|(_, caller)| caller.ok()?.borrowed().user().map(|_| Event::LoggedIn));
        let responses = gateway.take_unsent().into_iter().map(|to| Event::Etcd(to, gateway.take_output(to)));
        for event in logins.chain(responses).collect::<Vec<_>>() {
            self.schedule(self.delays.client, event);
        }
        inputs.into_iter().for_each(|input| self.step_node(id, input));
    }
}

impl Member {
    fn node_deadline(&self) -> Option<Time> {
        self.node.deadline().map(|(at, _)| at)
    }

    fn gateway_deadline(&self) -> Option<Time> {
        if self.gateway.is_active() { Some(Time::ZERO) } else { self.gateway.deadline() }
    }
}
