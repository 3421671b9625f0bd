//! One session of the gateway. It runs the same state machine as a remote client, over an in-memory connection. So
//! retries, exactly-once execution and the three outcomes of a request (done, not done, unknown) apply to etcd clients
//! too.
//!
//! Below, "the client" is that state machine. The client's only endpoint is the node in the same process, so the client
//! need not verify which cluster it has reached. If another member is the leader, the node forwards the requests to
//! that member, as it does for every [local connection](ConnectionId::is_local). If there is no leader, or if a
//! forwarded request is lost, the client retries until the deadline.

use crate::ids::RequestId;
use iosdb_core::{
    ClusterId, ConnectionId, Input, NodeId, Time,
    client::{Client, ClientEvent, ClientInput, ClientOptions, ClientOutput, EndpointId, OperationId, Outcome},
    message::{Body, ClientRequest, ClientResponse, ClusterInfo},
};
use std::collections::{BTreeMap, VecDeque};

/// The client's only endpoint.
const NODE: EndpointId = EndpointId(0);
/// The cluster that a session reports to its client. It is a placeholder, and is never compared with a real cluster.
const CLUSTER: ClusterInfo = ClusterInfo { id: ClusterId(0), members: 1, quorum: 1 };

/// The outputs of all sessions.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// Inputs for the node, in the order in which it must get them.
    pub inputs: Vec<Input>,
    pub outcomes: VecDeque<(RequestId, Outcome)>,
}

#[derive(Debug)]
pub(super) struct Session {
    client: Client,
    /// The id of the current connection, or of the next one while disconnected. No id is used twice.
    connection: ConnectionId,
    is_connected: bool,
    /// `inputs` and `outputs` are empty between steps. They are kept to reuse their allocations.
    inputs: VecDeque<ClientInput>,
    outputs: Vec<ClientOutput>,
}

impl Session {
    /// Creates a session, which registers with the cluster at its first write.
    pub fn new(connection: ConnectionId, seed: u64, now: Time) -> Self {
        // A local request is not encoded into a network frame, so only the gateway and the store limit its length.
        let options = ClientOptions { payload_max: usize::MAX, ..ClientOptions::default() };
        let client = Client::new(vec!["this node".to_owned()], options, seed, now);
        Self { client, connection, is_connected: false, inputs: VecDeque::new(), outputs: Vec::new() }
    }

    /// Number of requests without an outcome.
    pub fn outstanding(&self) -> usize {
        self.client.outstanding()
    }

    pub fn deadline(&self) -> Option<Time> {
        self.client.deadline()
    }

    pub fn uses_connection(&self, connection: ConnectionId) -> bool {
        self.is_connected && connection == self.connection
    }

    pub fn receive(&mut self, now: Time, response: ClientResponse, outbox: &mut Outbox) {
        self.step(now, ClientInput::Received { endpoint: NODE, response }, outbox);
    }

    pub fn abandon_write(&mut self, id: RequestId) {
        self.client.abandon_write(OperationId(id.0));
    }

    pub fn withdraw(&mut self, now: Time, id: RequestId, outbox: &mut Outbox) {
        self.client.withdraw(OperationId(id.0));
        self.step(now, ClientInput::Wake, outbox);
    }

    /// The node has closed the connection.
    pub fn handle_close(&mut self, now: Time, outbox: &mut Outbox) {
        self.drop_connection();
        self.step(now, ClientInput::Disconnected { endpoint: NODE }, outbox);
    }

    fn drop_connection(&mut self) {
        self.is_connected = false;
        self.connection.0 += 1;
    }

    pub fn step(&mut self, now: Time, input: ClientInput, outbox: &mut Outbox) {
        let mut outputs = std::mem::take(&mut self.outputs);
        self.inputs.push_back(input);
        while let Some(input) = self.inputs.pop_front() {
            self.client.step(now, input, &mut outputs);
            outputs.drain(..).for_each(|output| self.perform(output, outbox));
        }
        self.outputs = outputs;
    }

    fn perform(&mut self, output: ClientOutput, outbox: &mut Outbox) {
        let connection = self.connection;
        match output {
            ClientOutput::Connect { endpoint } => {
                self.is_connected = true;
                self.inputs.push_back(ClientInput::Connected { endpoint });
            }
            ClientOutput::Disconnect { .. } => {
                outbox.inputs.extend(self.is_connected.then_some(Input::ClientClosed { connection }));
                self.drop_connection();
            }
            ClientOutput::Send { endpoint, request: ClientRequest { tag, body: Body::Members, .. } } => {
                let response = ClientResponse::Members {
                    tag,
                    node: NodeId(0),
                    cluster: Some(CLUSTER),
                    members: BTreeMap::new(),
                    offer: None,
                };
                self.inputs.push_back(ClientInput::Received { endpoint, response });
            }
            ClientOutput::Send { request, .. } => outbox.inputs.push(Input::Client { connection, request }),
            ClientOutput::Complete { operation, outcome } => {
                outbox.outcomes.push_back((RequestId(operation.0), outcome));
            }
            ClientOutput::Event(event @ (ClientEvent::GaveUpSession { .. } | ClientEvent::Registered { .. })) => {
                tracing::debug!(note = ?event, "session of the gateway");
            }
            ClientOutput::Event(event) => tracing::trace!(note = ?event, "session of the gateway"),
            ClientOutput::Learned { .. }
            | ClientOutput::Events { .. }
            | ClientOutput::WatchEnded { .. }
            | ClientOutput::Closed => unreachable!("a session learns no members, has no watches, and is never closed"),
        }
    }
}
