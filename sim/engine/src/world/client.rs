//! A simulated client: the real client state machine, its connections and its pending operations.

use super::{
    event_queue::Handle,
    scheduled::{IncarnationNumber, Scheduled},
};
use crate::scenario::{Operation, StoreCommand};
use bytes::Bytes;
use iosdb_checker::history::{
    self,
    store::{self, encode_request},
};
use iosdb_core::{
    Caller, ConnectionId, NodeId, Time,
    client::{Client, ClientInput, ClientOutput, EndpointId, Outcome},
};
use iosdb_store::{ExecutionError, WorkLimits};

pub use crate::oracles::view::{OperationRecord, Origin};

/// A simulated client. This value outlives restarts of the client's process.
#[derive(Debug)]
pub struct SimClient {
    pub id: u8,
    /// The state machine of the current process.
    pub state_machine: Client,
    /// The number of the current process, from 1.
    pub incarnation: IncarnationNumber,
    /// Whether the process is paused.
    pub paused: bool,
    /// While the client is closing: the time by which it must have finished.
    pub close_deadline: Option<Time>,
    /// Scheduled events that are held back until the pause ends.
    pub deferred_events: Vec<Scheduled>,
    /// The member at each endpoint.
    pub members: Vec<NodeId>,
    /// The connection state of each endpoint.
    pub endpoints: Vec<EndpointState>,
    /// The scheduled wake-up event and its time, which is never later than the deadline of `state_machine`.
    pub timer: Option<(Handle, Time)>,
    /// The number of operations begun, over all incarnations.
    pub operations_begun: u32,
    /// The number of operations that the workload has generated for this client.
    pub operations_generated: u32,
    /// The operations that have not completed, as positions in the history that the linearizability checker gets.
    pub pending: Vec<usize>,
    /// The number of operations that the client must still complete in the liveness phase.
    pub final_operations_left: u8,
    /// The buffer for the outputs of a step. It is empty between steps.
    pub outputs: Vec<ClientOutput>,
    /// Set at the first random request to a service other than the store.
    pub(crate) actor: Option<Box<dyn crate::system_under_test::Actor>>,
}

/// The state of a client's connection to one endpoint.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct EndpointState {
    /// The number of the latest connection attempt. It is used to recognise late results of earlier attempts.
    pub attempt: u32,
    pub connection: Option<ConnectionId>,
    /// Whether an attempt is in flight.
    pub is_connecting: bool,
}

impl EndpointState {
    /// Handles the result of a connection attempt. Returns the input for the client, or `None` if the client no longer
    /// waits for that attempt.
    pub fn on_connect_result(
        &mut self,
        endpoint: usize,
        attempt: u32,
        connection: Option<ConnectionId>,
    ) -> Option<ClientInput> {
        if !self.is_connecting || self.attempt != attempt {
            return None;
        }
        self.is_connecting = false;
        self.connection = connection;
        let endpoint = EndpointId(endpoint);
        Some(match connection {
            Some(_) => ClientInput::Connected { endpoint },
            None => ClientInput::Disconnected { endpoint },
        })
    }
}

/// A connection between a client incarnation and a member incarnation.
#[derive(Debug)]
pub struct SimConnection {
    /// The client and its incarnation.
    pub client: (u8, IncarnationNumber),
    /// The client's endpoint.
    pub endpoint: usize,
    /// The member and its incarnation.
    pub node: (NodeId, IncarnationNumber),
    /// Whether the member's side of the connection is known to be dead. If so, the client has been or will be notified.
    pub is_broken: bool,
    /// Whether the member has closed the connection, so that nothing more is received on it.
    pub is_closed: bool,
    /// The connection's id in the member's client table, from its first request until it is closed.
    pub table_id: Option<ConnectionId>,
    /// Whether the table has closed the connection. Requests that wait for the member's processor are then dropped.
    pub is_evicted: bool,
    /// The caller of this connection. It is set by the first request, and only in a run with user accounts.
    pub caller: Option<Caller>,
}

/// Encodes an operation for the store.
pub fn encode_operation(operation: &Operation) -> Bytes {
    encode_request(&to_history_commands(operation)).expect("a scenario's operations are within the store's limits")
}

/// Converts an operation to the form used in the history.
pub fn to_history_commands(operation: &Operation) -> Vec<history::StoreCommand> {
    operation.commands.iter().map(StoreCommand::to_history).collect()
}

/// Adapts the history to limits of the store that are below the default, because the checker's model does not know
/// them. A page of a native client contains at most `range_keys` keys. A request that goes through the log cannot be
/// split into pages, so it is rejected if it asks for more keys. So is a request whose reply exceeds `reply_bytes`.
/// Both are recorded as not done. The oracle `model` checks that such a rejection is justified.
pub fn apply_work_limits(
    history: &mut history::History,
    position: usize,
    limits: WorkLimits,
    outcome: history::Outcome,
) -> history::Outcome {
    let exceeds_limit = |command: &history::StoreCommand| {
        matches!(command, history::StoreCommand::List { limit, .. }
            if *limit as usize > limits.range_keys)
    };
    let has_long_range = limits.range_keys < WorkLimits::DEFAULT.range_keys
        && history.operations()[position].request.iter().any(exceeds_limit);
    if has_long_range {
        history.limit_list_replies(position, limits.range_keys as u32);
    } else if limits.reply_bytes >= WorkLimits::DEFAULT.reply_bytes {
        return outcome;
    }
    match outcome {
        history::Outcome::Done { answers, .. }
            if answers == [history::CommandReply::Error(ExecutionError::TooLarge.to_string())] =>
        {
            history::Outcome::NotDone
        }
        outcome => outcome,
    }
}

/// Converts the outcome of a request to the form used in the history. Returns `None` if the reply cannot be decoded.
pub fn history_outcome(request: &[history::StoreCommand], outcome: &Outcome) -> Option<history::Outcome> {
    match outcome {
        Outcome::Done { revision, reply } => store::decode_outcome(request, *revision, reply).ok(),
        Outcome::NotDone { .. } => Some(history::Outcome::NotDone),
        Outcome::Unknown { .. } => Some(history::Outcome::Unknown),
    }
}
