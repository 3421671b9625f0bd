//! The clients of a study. Each client runs the real client code on a simulated host of its own, and sends one request
//! at a time.

use super::cluster::{Cluster, Content, Scheduled, WARM_UP};
use bytes::Bytes;
use iosdb_core::{
    ConnectionId, NodeId, Span, Time,
    client::{Client, ClientInput, ClientOptions, ClientOutput, EndpointId, ExecutionMode, OperationId, Outcome},
};
use iosdb_sim::internals::{
    choice::Stream,
    world::{Class, EndpointState, Handle},
};
use iosdb_store::Operation;

/// The timeout of a request; it is longer than any run.
const TIMEOUT: Span = Span::secs(3600);

/// Maximum pause of a client between two requests. Without a random pause, clients would fall into lockstep and stay
/// there, and the figures would describe that pattern instead of the cluster.
const THINK_TIME_MAX: Span = Span::millis(5);

#[derive(Debug)]
pub(super) struct SimClient {
    state_machine: Client,
    /// For each endpoint, by its id: the member at that endpoint, and the state of the connection to that member.
    endpoints: Vec<(NodeId, EndpointState)>,
    timer: Option<(Handle, Time)>,
    /// The request that the client sends again and again.
    payload: Bytes,
    /// The number of requests started, and the time of the latest start.
    last_request: (u64, Time),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ClientConnection {
    pub(super) client: u8,
    pub(super) endpoint: usize,
    pub(super) node: NodeId,
}

impl Cluster<'_> {
    /// Creates all clients and schedules their first requests.
    pub(super) fn create_clients(&mut self) {
        let nodes = self.setup.nodes;
        for client_id in 0..self.setup.conditions.clients {
            // Each client initially knows one member, and clients are spread evenly over the members. If members
            // forward requests, a client stays with its member.
            let member = NodeId(client_id % nodes);
            // A client gives up one attempt of a request after one election timeout.
            let try_timeout = self.setup.options().election_timeout;
            // Clients never suggest an election, because the study measures the members' own failover time.
            let options = ClientOptions {
                try_timeout,
                suggest_election_after: 0,
                race_after: Span::FOREVER,
                takes_offers: false,
                ..ClientOptions::default()
            };
            let seed = self.choose.u64(Stream::Endpoint, &[u64::from(client_id)]);
            let value = vec![b'x'; self.setup.conditions.payload];
            let key = [b'k', client_id];
            let put = Operation::put(&key, &value);
            self.clients.push(SimClient {
                state_machine: Client::new(vec![member.to_string()], options, seed, Time::ZERO),
                endpoints: vec![(member, EndpointState::default())],
                timer: None,
                payload: iosdb_store::encode(&[put]).expect("one operation is a request"),
                last_request: (0, Time::ZERO),
            });
            // The first requests are sent after a leader is elected. An earlier request would be refused, and its
            // client would move to another member and stay there.
            let earliest = Time::ZERO + Span(WARM_UP.0 / 2);
            let at = earliest + Span(self.choose.between(0, 40_000_000, Stream::Think, &[u64::from(client_id)]));
            self.queue.put(at, Class::Ready, Scheduled::BeginOperation { client: client_id });
        }
    }

    fn client(&mut self, client_id: u8) -> &mut SimClient {
        &mut self.clients[usize::from(client_id)]
    }

    /// A client sends its next request.
    pub(super) fn submit_request(&mut self, client_id: u8) {
        let now = self.now();
        let client = self.client(client_id);
        client.last_request = (client.last_request.0 + 1, now);
        let operation = OperationId(client.last_request.0);
        let (payload, deadline) = (client.payload.clone(), now + TIMEOUT);
        self.feed_client(
            client_id,
            ClientInput::Submit {
                operation,
                execution_mode: ExecutionMode::Write,
                caller: Default::default(),
                payload,
                deadline,
                is_urgent: false,
            },
        );
    }

    /// Handles a frame that arrives at a client's host.
    pub(super) fn deliver_to_client(&mut self, client: u8, content: Content) {
        let input = match content {
            Content::Response(connection, response) => match self.endpoint_of(connection) {
                Some(endpoint) => ClientInput::Received { endpoint, response },
                None => return,
            },
            Content::Broken(connection) => match self.endpoint_of(connection) {
                Some(endpoint) => {
                    self.client(client).endpoints[endpoint.0].1.connection = None;
                    ClientInput::Disconnected { endpoint }
                }
                None => return,
            },
            Content::ConnectResult { endpoint, attempt, connection } => {
                let (_, state) = &mut self.client(client).endpoints[endpoint];
                match state.on_connect_result(endpoint, attempt, connection) {
                    Some(input) => input,
                    None => return connection.into_iter().for_each(|connection| self.close_connection(connection)),
                }
            }
            other => unreachable!("{other:?} is not for a client"),
        };
        self.feed_client(client, input);
    }

    /// The client's endpoint that currently uses this connection, if any.
    fn endpoint_of(&self, connection: ConnectionId) -> Option<EndpointId> {
        let entry = self.connections[connection.0 as usize];
        let (_, state) = self.clients[usize::from(entry.client)].endpoints[entry.endpoint];
        (state.connection == Some(connection)).then_some(EndpointId(entry.endpoint))
    }

    /// Handles the expiry of a client's timer.
    pub(super) fn client_timer(&mut self, client_id: u8) {
        let now = self.now();
        let client = self.client(client_id);
        client.timer = None;
        if client.state_machine.deadline().is_some_and(|at| at <= now) {
            self.feed_client(client_id, ClientInput::Wake);
        } else {
            self.schedule_client_timer(client_id);
        }
    }

    /// Runs one step of a client and performs its outputs.
    fn feed_client(&mut self, client: u8, input: ClientInput) {
        let now = self.now();
        let mut outputs = Vec::new();
        self.client(client).state_machine.step(now, input, &mut outputs);
        for output in outputs {
            self.perform_for_client(client, output);
        }
        self.schedule_client_timer(client);
    }

    fn perform_for_client(&mut self, client: u8, output: ClientOutput) {
        let sender = self.setup.nodes + client;
        match output {
            ClientOutput::Connect { endpoint: EndpointId(endpoint) } => {
                let (node, state) = &mut self.client(client).endpoints[endpoint];
                *state = EndpointState { attempt: state.attempt + 1, connection: None, is_connecting: true };
                let (node, attempt) = (*node, state.attempt);
                self.send(sender, node.0, 0, Content::Connect { endpoint, attempt });
            }
            ClientOutput::Disconnect { endpoint } => {
                let (_, state) = &mut self.client(client).endpoints[endpoint.0];
                state.is_connecting = false;
                if let Some(connection) = state.connection.take() {
                    self.close_connection(connection);
                }
            }
            ClientOutput::Send { endpoint, request } => {
                if let (node, EndpointState { connection: Some(connection), .. }) =
                    self.client(client).endpoints[endpoint.0]
                {
                    let bytes = self.encoded_size(&request);
                    self.send(sender, node.0, bytes, Content::Request(connection, request));
                }
            }
            ClientOutput::Complete { outcome, .. } => {
                let (now, (_, began)) = (self.now(), self.client(client).last_request);
                match outcome {
                    Outcome::Done { .. } => self.meter.count_answer(began, now),
                    Outcome::NotDone { .. } | Outcome::Unknown { .. } => self.meter.count_failure(),
                }
                let (request_number, _) = self.client(client).last_request;
                let draw_key = [u64::from(client), request_number];
                let think_time = self.choose.span((Span::ZERO, THINK_TIME_MAX), Stream::Think, &draw_key);
                self.queue.put(now + think_time, Class::Ready, Scheduled::BeginOperation { client });
            }
            ClientOutput::Learned { endpoint, address } => {
                let mut members = (0..self.setup.nodes).map(NodeId);
                let member = members
                    .find(|member| member.to_string() == address)
                    .expect("a member only refers clients to other members");
                let endpoints = &mut self.client(client).endpoints;
                assert!(endpoint.0 == endpoints.len(), "addresses never change, so none is learned twice");
                endpoints.push((member, EndpointState::default()));
            }
            ClientOutput::Note(_) => {}
            ClientOutput::Events { .. } | ClientOutput::WatchEnded { .. } => unreachable!("a study has no watches"),
            ClientOutput::Closed => unreachable!("a study never closes a client"),
        }
    }

    /// The client closes a connection. The member learns of this only after the client's earlier frames have arrived.
    fn close_connection(&mut self, connection: ConnectionId) {
        let ClientConnection { client, node, .. } = self.connections[connection.0 as usize];
        self.send(self.setup.nodes + client, node.0, 0, Content::Closed(connection));
    }

    fn schedule_client_timer(&mut self, client_id: u8) {
        let client = &mut self.clients[usize::from(client_id)];
        let Some(at) = client.state_machine.deadline() else { return };
        match client.timer {
            Some((_, scheduled)) if scheduled <= at => return,
            Some((handle, _)) => drop(self.queue.cancel(handle)),
            None => {}
        }
        client.timer = Some((self.queue.put(at, Class::Ready, Scheduled::ClientTimer { client: client_id }), at));
    }
}
