//! A client of this process's own node: it runs the commands that arrive over HTTP and in the protocol of etcd.
//!
//! It is the same client state machine that remote clients use, connected in memory: its requests become inputs of the
//! node in the same loop iteration, and the node's replies are handed back. So sessions, retries, exactly-once
//! execution and honest outcomes hold for these commands too.
//!
//! Its only endpoint is the node of this process, so it need not verify the cluster. If another member leads, the node
//! forwards the requests ([`ConnectionId::is_local`]), so the client never has to know the leader. Without a leader, or
//! if a forwarded request is lost, the client retries until the deadline.

use bytes::Bytes;
use iosdb_core::{
    client::{Ask, Client, ClientInput, ClientNote, ClientOptions, ClientOutput, EndpointId, OperationId, Outcome},
    ids::{ClusterId, ConnectionId, NodeId},
    interface::Input,
    message::{ClientRequest, ClientResponse, ClusterFacts},
    time::Time,
};
use std::collections::{BTreeMap, VecDeque};

/// The client's only endpoint.
const HERE: EndpointId = EndpointId(0);
/// Made-up identity and cluster of the node, as told to the client. They are never compared with other clusters.
const ITSELF: NodeId = NodeId(0);
const OWN: ClusterFacts = ClusterFacts { id: ClusterId(0), members: 1, quorum: 1 };
/// Connections that each local client may use one after the other. Their numbers tell which client they belong to.
const CONNECTIONS: u64 = 1 << 40;

/// The number of the local client that uses a connection.
pub(crate) fn user_of(connection: ConnectionId) -> u64 {
    (connection.0 - ConnectionId::FIRST_LOCAL) / CONNECTIONS
}

/// The first connection of a local client.
pub fn first_connection(client: u64) -> ConnectionId {
    ConnectionId(ConnectionId::FIRST_LOCAL + client * CONNECTIONS)
}

/// The client, and who waits for its operations.
///
/// [`ClientOptions::operations_max`] bounds the operations; more are refused.
#[derive(Debug)]
pub(crate) struct LocalClient {
    client: Client,
    /// The current or next connection. Each number is used once, so that a late reply on an earlier connection is not
    /// taken for an answer.
    connection: ConnectionId,
    is_up: bool,
    inputs: VecDeque<ClientInput>,
    out: Vec<ClientOutput>,
    /// By operation, the number of the connection or request that waits for its outcome.
    askers: BTreeMap<OperationId, u64>,
    next: u64,
    ended: Vec<(u64, Outcome)>,
}

impl LocalClient {
    /// A new client. It opens a session with its first write. `number` differs between the local clients of a node.
    pub(crate) fn new(number: u64, seed: u64, now: Time) -> Self {
        Self {
            client: Client::new(vec!["this node".to_owned()], ClientOptions::default(), seed, now),
            connection: first_connection(number),
            is_up: false,
            inputs: VecDeque::new(),
            out: Vec::new(),
            askers: BTreeMap::new(),
            next: 0,
            ended: Vec::new(),
        }
    }

    /// Number of operations without an outcome.
    pub(crate) fn outstanding(&self) -> usize {
        self.client.outstanding()
    }

    /// When [`LocalClient::wake`] is due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.client.deadline()
    }

    /// Does what is due. Requests to the node are appended to `node`, here and below.
    pub(crate) fn wake(&mut self, now: Time, node: &mut VecDeque<Input>) {
        if self.client.deadline().is_some_and(|at| at <= now) {
            self.step(now, ClientInput::Wake, node);
        }
    }

    /// Starts an operation for `asker`, which gets the outcome by `deadline` at the latest.
    pub(crate) fn submit(
        &mut self,
        now: Time,
        asker: u64,
        ask: Ask,
        payload: Bytes,
        deadline: Time,
        node: &mut VecDeque<Input>,
    ) {
        let operation = OperationId(self.next);
        self.next += 1;
        self.askers.insert(operation, asker);
        let is_urgent = iosdb_store::is_refresh(&payload);
        self.step(now, ClientInput::Submit { operation, ask, payload, deadline, is_urgent }, node);
    }

    /// Takes a reply of the node.
    pub(crate) fn reply(
        &mut self,
        now: Time,
        connection: ConnectionId,
        response: ClientResponse,
        node: &mut VecDeque<Input>,
    ) {
        if self.is_up && connection == self.connection {
            self.step(now, ClientInput::Received { endpoint: HERE, response }, node);
        }
    }

    /// Takes note that the node has closed the connection.
    pub(crate) fn hang_up(&mut self, now: Time, connection: ConnectionId, node: &mut VecDeque<Input>) {
        if self.is_up && connection == self.connection {
            self.is_up = false;
            self.connection.0 += 1;
            self.step(now, ClientInput::Disconnected { endpoint: HERE }, node);
        }
    }

    /// Finished operations: who waits, and the outcome.
    pub(crate) fn ended(&mut self) -> std::vec::Drain<'_, (u64, Outcome)> {
        self.ended.drain(..)
    }

    fn step(&mut self, now: Time, input: ClientInput, node: &mut VecDeque<Input>) {
        self.inputs.push_back(input);
        while let Some(input) = self.inputs.pop_front() {
            let mut out = std::mem::take(&mut self.out);
            self.client.step(now, input, &mut out);
            for output in out.drain(..) {
                self.perform(output, node);
            }
            self.out = out;
        }
    }

    fn perform(&mut self, output: ClientOutput, node: &mut VecDeque<Input>) {
        match output {
            ClientOutput::Connect { endpoint } => {
                self.is_up = endpoint == HERE;
                self.inputs.push_back(match self.is_up {
                    true => ClientInput::Connected { endpoint },
                    false => ClientInput::Disconnected { endpoint },
                });
            }
            ClientOutput::Disconnect { .. } => {
                let connection = self.connection;
                node.extend(self.is_up.then_some(Input::Gone { connection }));
                self.is_up = false;
                self.connection.0 += 1;
            }
            ClientOutput::Send { endpoint, request: ClientRequest::Members { tag } } => {
                let response =
                    ClientResponse::Members { tag, node: ITSELF, cluster: Some(OWN), members: BTreeMap::new() };
                self.inputs.push_back(ClientInput::Received { endpoint, response });
            }
            ClientOutput::Send { request, .. } => {
                node.push_back(Input::Client { connection: self.connection, request });
            }
            ClientOutput::Complete { operation, outcome } => {
                let asker = self.askers.remove(&operation).expect("an operation ends once");
                self.ended.push((asker, outcome));
            }
            ClientOutput::Note(note @ (ClientNote::GaveUpSession { .. } | ClientNote::Registered { .. })) => {
                tracing::debug!(?note, "local client");
            }
            ClientOutput::Note(note) => tracing::trace!(?note, "local client"),
            ClientOutput::Learned { .. } => unreachable!("a local client learns no members"),
            ClientOutput::Events { .. } | ClientOutput::WatchEnded { .. } => {
                unreachable!("a local client has no watches")
            }
            ClientOutput::Closed => unreachable!("a local client is never closed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::{ids::Revision, message::ReadMode, time::Span};

    /// The requests sent since the last call, each with its connection.
    fn sent(node: &mut VecDeque<Input>) -> Vec<(ConnectionId, ClientRequest)> {
        let sent = node.drain(..).filter_map(|input| match input {
            Input::Client { connection, request } => Some((connection, request)),
            _ => None,
        });
        sent.collect()
    }

    #[test]
    fn replies_on_an_earlier_connection_are_ignored() {
        let (mut local_client, mut node) = (LocalClient::new(3, 1, Time(1)), VecDeque::new());
        let read = Ask::Read(ReadMode::Leader);
        local_client.submit(Time(2), 9, read, Bytes::from_static(b"r"), Time::ZERO + Span::secs(5), &mut node);
        let requests = sent(&mut node);
        let first = requests[0].0;
        assert!(first.is_local() && user_of(first) == 3 && !ConnectionId(1 << 40).is_local());
        let tag = |requests: &[(ConnectionId, ClientRequest)]| {
            let read = requests.iter().find_map(|(_, request)| match request {
                ClientRequest::Read { tag, .. } => Some(*tag),
                _ => None,
            });
            read.expect("a read is sent")
        };
        let tag = tag(&requests);
        let answer = || ClientResponse::Read { tag, revision: Revision(7), payload: Bytes::new() };

        // The node closes the connection; a reply that comes by it afterwards is ignored.
        local_client.hang_up(Time(3), first, &mut node);
        local_client.reply(Time(4), first, answer(), &mut node);
        assert_eq!(local_client.ended().count(), 0);
        local_client.wake(Time::ZERO + Span::secs(1), &mut node);
        let second = sent(&mut node)[0].0;
        assert!(second != first && user_of(second) == 3);
        let now = Time::ZERO + Span::millis(1001);
        local_client.reply(now, second, answer(), &mut node);
        let ended: Vec<_> = local_client.ended().collect();
        assert_eq!(ended, [(9, Outcome::Done { revision: Revision(7), reply: Bytes::new() })]);
    }
}
