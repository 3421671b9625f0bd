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
    work::{self, Work},
};
use std::collections::{BTreeMap, VecDeque};

/// The client's only endpoint.
const NODE: EndpointId = EndpointId(0);
/// The cluster that a session reports to its client. It is a placeholder, and is never compared with a real cluster.
const CLUSTER: ClusterInfo = ClusterInfo { id: ClusterId(0), members: 1, quorum: 1 };
/// The work for each request that a turn retries or ends. It includes the node's work, and handling the response.
const REQUEST_WORK: Work = 8 * work::RESPONSE;
/// The most inputs that a session passes to the node in one turn.
const TURN_INPUTS_MAX: usize = 64;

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
    /// The inputs for the node that wait for the session's turn: a retry, and everything after it. The client relies on
    /// the order of its connection, so nothing may overtake a retry.
    held_inputs: Option<VecDeque<Input>>,
    /// Whether the session is in the pool's queue of turns.
    pub waits_for_turn: bool,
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
        Self {
            client,
            connection,
            is_connected: false,
            held_inputs: None,
            waits_for_turn: false,
            inputs: VecDeque::new(),
            outputs: Vec::new(),
        }
    }

    /// Number of requests without an outcome.
    pub fn outstanding(&self) -> usize {
        self.client.outstanding()
    }

    pub fn deadline(&self) -> Option<Time> {
        self.client.deadline()
    }

    pub fn is_due(&self, now: Time) -> bool {
        self.deadline().is_some_and(|deadline| deadline <= now)
    }

    /// Whether inputs for the node wait for [`Session::take_turn`].
    pub fn is_holding(&self) -> bool {
        self.held_inputs.is_some()
    }

    /// Handles the expired timers, and passes held inputs to the node. Returns the work.
    pub fn take_turn(&mut self, now: Time, outbox: &mut Outbox) -> Work {
        self.waits_for_turn = false;
        let outputs_before = outbox.inputs.len() + outbox.outcomes.len();
        if self.is_due(now) {
            self.step(now, ClientInput::Wake, outbox);
        }
        let mut payload_work = 0;
        if let Some(held) = &mut self.held_inputs {
            for input in held.drain(..held.len().min(TURN_INPUTS_MAX)) {
                payload_work += work::cost_of_copying(payload_bytes(&input));
                outbox.inputs.push(input);
            }
        }
        self.held_inputs.take_if(|held| held.is_empty());
        let outputs = outbox.inputs.len() + outbox.outcomes.len() - outputs_before;
        work::SEARCH + outputs as Work * REQUEST_WORK + payload_work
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
        // A request on this connection would make the node keep it again.
        if let Some(held) = &mut self.held_inputs {
            held.retain(|input| !matches!(input, Input::Client { connection, .. } if *connection == self.connection));
        }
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

    fn send(&mut self, input: Input, outbox: &mut Outbox) {
        match &mut self.held_inputs {
            Some(held) => held.push_back(input),
            None => outbox.inputs.push(input),
        }
    }

    fn perform(&mut self, output: ClientOutput, outbox: &mut Outbox) {
        let connection = self.connection;
        match output {
            ClientOutput::Connect { endpoint } => {
                self.is_connected = true;
                self.inputs.push_back(ClientInput::Connected { endpoint });
            }
            ClientOutput::Disconnect { .. } => {
                if self.is_connected {
                    self.send(Input::ClientClosed { connection }, outbox);
                }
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
            ClientOutput::Send { request, .. } => self.send(Input::Client { connection, request }, outbox),
            ClientOutput::Complete { operation, outcome } => {
                outbox.outcomes.push_back((RequestId(operation.0), outcome));
            }
            ClientOutput::Event(event @ (ClientEvent::GaveUpSession { .. } | ClientEvent::Registered { .. })) => {
                tracing::debug!(note = ?event, "session of the gateway");
            }
            ClientOutput::Event(event) => {
                tracing::trace!(note = ?event, "session of the gateway");
                // The client reports a retry just before it sends it.
                if matches!(event, ClientEvent::Retried { .. }) {
                    self.held_inputs.get_or_insert_default();
                }
            }
            ClientOutput::Learned { .. }
            | ClientOutput::Events { .. }
            | ClientOutput::WatchEnded { .. }
            | ClientOutput::Closed => unreachable!("a session learns no members, has no watches, and is never closed"),
        }
    }
}

fn payload_bytes(input: &Input) -> usize {
    let Input::Client { request, .. } = input else { return 0 };
    match &request.body {
        Body::Read { payload, .. } | Body::Write { payload, .. } => payload.len(),
        _ => 0,
    }
}
