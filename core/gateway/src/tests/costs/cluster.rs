//! A [`RamCluster`] with gateways and clients. Each message and each sync takes a fixed time, and computation takes no
//! time.

use crate::{Gateway, Limits, MemberStatus, PasswordJob, PasswordResult, client as etcd};
use bytes::Bytes;
use iosdb_core::{
    Addresses, Caller, Configuration, ConnectionId, Credentials, Envelope, Input, Nanos, NodeId, NodeStep, Options,
    Output, RamCluster, StepObserver, Time,
    client::{self, ClientInput, ClientOptions, ClientOutput, EndpointId},
    message::{ClientResponse, ReportedRole, Storage},
    service::{Costs, Permissions, Watchable},
};
use iosdb_store::{Store, auth::ROOT};
use std::{
    collections::{BTreeMap, VecDeque},
    mem::take,
};

/// The only endpoint that a native client can reach.
const ENDPOINT: EndpointId = EndpointId(0);
const WAIT_MAX: Nanos = Nanos::secs(1000);

#[derive(Clone, Copy, Debug)]
pub struct Delays {
    /// The one-way delay between a client and its member.
    pub client: Nanos,
    /// The one-way delay between two members.
    pub member: Nanos,
    pub sync: Nanos,
}

enum Event {
    Node(NodeId, Input),
    Gateway(NodeId, ConnectionId, Bytes),
    Login(NodeId, ConnectionId, Credentials),
    LoggedIn,
    Etcd(ConnectionId, Bytes),
    Native(ConnectionId, ClientInput),
}

/// The responses of the nodes that have not been delivered yet.
#[derive(Default)]
struct Responses(Vec<(NodeId, ConnectionId, ClientResponse)>);

impl StepObserver for Responses {
    fn observe(&mut self, step: &NodeStep<'_>) {
        for output in step.outputs {
            match output {
                Output::Reply { connection, response } => self.0.push((step.node, *connection, response.clone())),
                Output::Send { .. } | Output::Disk { .. } | Output::Event(_) => {}
                other => panic!("{} outputs {other:?} without a fault", step.node),
            }
        }
    }
}

pub struct NativeClient {
    member: NodeId,
    state: client::Client,
    /// The outputs for the application.
    pub results: VecDeque<ClientOutput>,
}

pub struct Cluster {
    delays: Delays,
    events: BTreeMap<Time, Vec<Event>>,
    ram: RamCluster<Store, Responses>,
    gateways: Vec<Gateway>,
    etcd_clients: BTreeMap<ConnectionId, (NodeId, etcd::Client)>,
    native_clients: BTreeMap<ConnectionId, NativeClient>,
    has_logged_in: bool,
    last_id: u64,
    /// The number of disk operations of all members.
    pub syncs: u64,
}

impl Cluster {
    pub fn start(configuration: Configuration, mut options: Options, delays: Delays) -> Self {
        let address = |id: &NodeId| (*id, Addresses { client: Some(id.to_string()), ..Addresses::default() });
        options.addresses = configuration.members().iter().map(address).collect();
        // Small segments save memory. No test fills a segment.
        options.journal.segment_bytes = 2 << 20;
        options.journal.segment_records = 4096;
        let mut ram = RamCluster::formatted(configuration, options, Store::default(), Responses::default());
        ram.queues_hellos = true;
        ram.defers_end_of_iteration = true;
        ram.start_all();
        let gateways = ram.ids().iter().map(|id| Gateway::new("http", Limits::default(), id.0.into())).collect();
        Self {
            delays,
            events: BTreeMap::new(),
            ram,
            gateways,
            etcd_clients: BTreeMap::new(),
            native_clients: BTreeMap::new(),
            has_logged_in: false,
            last_id: 0,
            syncs: 0,
        }
    }

    pub fn now(&self) -> Time {
        self.ram.now
    }

    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub fn leader(&mut self) -> NodeId {
        self.run_until(|cluster| {
            Some(cluster.ram.nodes().find(|node| node.status().role == ReportedRole::Leader)?.id())
        })
    }

    pub fn connect_etcd(&mut self, member: NodeId) -> ConnectionId {
        let connection = ConnectionId(self.next_id());
        self.gateway(member).connect(connection);
        self.gateway(member).set_confidential(connection);
        self.etcd_clients.insert(connection, (member, etcd::Client::new("http://ios")));
        connection
    }

    /// Connects a native client, which acts as if it had the certificate of `root`.
    pub fn connect_native(&mut self, member: NodeId) -> ConnectionId {
        let connection = ConnectionId(self.next_id());
        let state = client::Client::new(vec![member.to_string()], ClientOptions::default(), connection.0, self.ram.now);
        self.native_clients.insert(connection, NativeClient { member, state, results: VecDeque::new() });
        connection
    }

    /// Verifies a password, as the server does during the handshake of a native connection.
    pub fn log_in(&mut self, member: NodeId, connection: ConnectionId, credentials: Credentials) {
        self.schedule(self.delays.client, Event::Login(member, connection, credentials));
        self.run_until(|cluster| take(&mut cluster.has_logged_in).then_some(()))
    }

    pub fn etcd(&mut self, connection: ConnectionId) -> &mut etcd::Client {
        &mut self.etcd_clients.get_mut(&connection).expect("a client of etcd").1
    }

    pub fn native(&mut self, connection: ConnectionId) -> &mut NativeClient {
        self.native_clients.get_mut(&connection).expect("a native client")
    }

    pub fn step_native(&mut self, connection: ConnectionId, input: ClientInput) {
        let now = self.ram.now;
        let member = self.native(connection).member;
        let mut outputs = Vec::new();
        self.native(connection).state.step(now, input, &mut outputs);
        for output in outputs {
            match output {
                ClientOutput::Connect { endpoint: endpoint @ ENDPOINT } => {
                    self.schedule(Nanos::ZERO, Event::Native(connection, ClientInput::Connected { endpoint }));
                }
                ClientOutput::Send { request, .. } => {
                    let input = Input::Client {
                        connection,
                        request: request.with_caller(Caller::ANONYMOUS.with_user(ROOT).unwrap()),
                    };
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
    pub fn run_until<T>(&mut self, mut poll: impl FnMut(&mut Self) -> Option<T>) -> T {
        let end = self.ram.now + WAIT_MAX;
        loop {
            if let Some(value) = poll(self) {
                return value;
            }
            assert!(self.ram.now < end, "no answer comes");
            self.advance(end);
        }
    }

    pub fn run_for(&mut self, duration: Nanos) {
        let end = self.ram.now + duration;
        while self.ram.now < end {
            self.advance(end);
        }
    }

    fn gateway(&mut self, id: NodeId) -> &mut Gateway {
        &mut self.gateways[usize::from(id.0)]
    }

    fn schedule(&mut self, delay: Nanos, event: Event) {
        self.events.entry(self.ram.now + delay).or_default().push(event);
    }

    /// Processes the next events and deadlines, but none after `end`.
    fn advance(&mut self, end: Time) {
        self.schedule_outputs();
        for (connection, (member, client)) in &mut self.etcd_clients {
            // The error is ignored, because a lost connection shows in the results of its calls.
            let _ = client.advance();
            let bytes = client.take_output();
            if !bytes.is_empty() {
                let event = Event::Gateway(*member, *connection, bytes);
                self.events.entry(self.ram.now + self.delays.client).or_default().push(event);
            }
        }
        let members = self.ram.ids().iter().flat_map(|id| [self.node_deadline(id), self.gateway_deadline(id)]);
        let clients = self.native_clients.values().map(|client| client.state.deadline());
        let deadlines = members.chain(clients).flatten().chain(self.events.keys().next().copied());
        let now = deadlines.fold(end, Time::min).max(self.ram.now);
        self.ram.now = now;
        self.events.remove(&now).into_iter().flatten().for_each(|event| self.deliver(event));
        let is_due = |deadline: Option<Time>| deadline.is_some_and(|at| at <= now);
        for id in self.ram.ids().iter() {
            if is_due(self.gateway_deadline(id)) {
                self.run_gateway_iteration(id);
            }
            if is_due(self.node_deadline(id)) {
                self.ram.step(id, Input::Wake);
            }
        }
        if let Some((&connection, _)) = self.native_clients.iter().find(|(_, client)| is_due(client.state.deadline())) {
            self.step_native(connection, ClientInput::Wake);
        }
    }

    fn deliver(&mut self, event: Event) {
        match event {
            Event::Node(id, input) => self.ram.step(id, input),
            Event::Gateway(id, connection, bytes) => self.gateway(id).receive(connection, &bytes),
            Event::Login(id, connection, credentials) => {
                self.gateway(id).log_in(connection, (Caller::ANONYMOUS, true), credentials);
            }
            Event::LoggedIn => self.has_logged_in = true,
            Event::Etcd(connection, bytes) => {
                self.etcd(connection).receive(&bytes);
                let _ = self.etcd(connection).advance();
            }
            Event::Native(connection, input) => self.step_native(connection, input),
        }
    }

    /// Takes the messages, disk operations and responses of the nodes, and delays each.
    fn schedule_outputs(&mut self) {
        let now = self.ram.now;
        let delays = self.delays;
        for Envelope { from, to, message } in take(&mut self.ram.network) {
            self.schedule(delays.member, Event::Node(to, Input::Peer { from, message }));
        }
        for id in self.ram.ids().iter() {
            while let Some(completion) = self.ram.perform_disk_operation(id) {
                self.syncs += 1;
                self.schedule(delays.sync, Event::Node(id, completion));
            }
        }
        for (id, connection, response) in take(&mut self.ram.observer.0) {
            if connection.is_local() {
                self.gateway(id).on_node_response(now, connection, response);
            } else {
                let input = ClientInput::Received { endpoint: ENDPOINT, response };
                self.schedule(delays.client, Event::Native(connection, input));
            }
        }
    }

    fn run_gateway_iteration(&mut self, id: NodeId) {
        let now = self.ram.now;
        let mut inputs = Vec::new();
        let node = self.ram.node(id).unwrap();
        let gateway = &mut self.gateways[usize::from(id.0)];
        let status = node.status();
        let store = node.service();
        let storage = Storage::Writable;
        let oldest_revision = store.oldest_revision();
        let usage = store.usage();
        let auth = store.auth_status();
        let state_age = node.state_age();
        gateway.run_iteration(
            now,
            MemberStatus {
                status,
                unavailability: None,
                oldest_revision,
                usage,
                capacity_bytes: None,
                auth,
                state_age,
                storage,
                unix_ns: now.0,
            },
        );
        while let Some(PasswordJob::Verify { password, hash }) = gateway.take_password_job() {
            let result = PasswordResult { hash: hash.filter(|hash| *hash == password), entropy: [id.0; 32] };
            gateway.finish_password_job(now, Some(result));
        }
        gateway.take_inputs(&mut inputs);
        let logins = gateway.take_logins().into_iter();
        let logins = logins.filter_map(|(_, caller)| caller.ok()?.borrowed().user().map(|_| Event::LoggedIn));
        let responses = gateway
            .take_connections_with_output()
            .into_iter()
            .map(|connection| Event::Etcd(connection, gateway.take_output(connection)));
        for event in logins.chain(responses).collect::<Vec<_>>() {
            self.schedule(self.delays.client, event);
        }
        inputs.into_iter().for_each(|input| self.ram.step(id, input));
    }

    fn node_deadline(&self, id: NodeId) -> Option<Time> {
        Some(self.ram.node(id)?.deadline()?.0)
    }

    fn gateway_deadline(&self, id: NodeId) -> Option<Time> {
        let gateway = &self.gateways[usize::from(id.0)];
        if gateway.is_active() { Some(Time::ZERO) } else { gateway.deadline() }
    }
}
