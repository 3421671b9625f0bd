//! The loop around a client and both ends of its connections: requests arrive, responses leave, connections open and
//! break, and the history of operations is recorded.
//!
//! A connection is a stream to one incarnation of one member. Requests sent before the client closed it still arrive,
//! ahead of the notice that it is closed. Responses to a closed connection are dropped. A dead process resets its
//! connections; a machine without power is silent until it runs again.

use super::{
    Phase, World,
    bank::BankClient,
    claims::Recipes,
    client::{Call, Connection, Origin, Record, SimClient, asked, encode, past},
    driver::request_key,
    event_queue::Class,
    network::MessageKey,
    process::HELD_MAX,
    resources::request_bytes,
    scheduled::{IncarnationNumber, Scheduled},
    subject::past_of_subject,
    trace_event::{Loss, MessageId, TraceEvent},
};
use crate::{
    choice::Stream,
    oracle::Oracle,
    outcome::Counter,
    scenario::{Cluster, MessageKind, Operation, event::Subject},
};
use bytes::Bytes;
use iosdb_checker::history;
use iosdb_core::{
    ConnectionId, Input, NodeId, NodeSet, Span,
    client::{
        Ask, Client, ClientInput, ClientNote, ClientOptions, ClientOutput, EndpointId, OperationId, Outcome, WhyNotDone,
    },
    message::{Body, ClientRequest, ReadMode, Refusal},
};
use std::{collections::BTreeMap, fmt, mem};

/// Probability, per million, that a read-only operation goes through the log anyway.
const LOGGED_READS: u32 = 100_000;

/// The time after which a machine repeats an unanswered attempt to connect.
const CONNECT_AGAIN: Span = Span::secs(1);

/// The connection of an operator's commands; it belongs to no client.
pub(super) const OPERATOR: ConnectionId = ConnectionId(u64::MAX);

impl World {
    /// Creates all clients and schedules their first operations.
    pub(super) fn create_clients(&mut self) {
        for name in 0..self.scenario.cluster.clients {
            let (machine, members) = self.new_client(name, 1);
            self.clients.push(SimClient {
                name,
                machine,
                incarnation: 1,
                paused: false,
                held: Vec::new(),
                calls: vec![Call::default(); members.len()],
                members,
                timer: None,
                begun: 0,
                generated: 0,
                pending: Vec::new(),
                fresh: 0,
                watches: BTreeMap::new(),
                watches_begun: 0,
                recipes: Recipes::default(),
                bank_client: BankClient::default(),
            });
            self.begin_watches(name);
            self.begin_claims(name);
            self.begin_transfers(name);
            for _ in 0..self.scenario.workload.in_flight {
                self.think(name);
            }
            self.schedule_client(name);
        }
    }

    /// A new client and the members it initially knows. Each client lists them starting from a different one.
    fn new_client(&self, name: u8, incarnation: IncarnationNumber) -> (Client, Vec<NodeId>) {
        let Cluster { client_retry: try_timeout, before_force, .. } = self.scenario.cluster;
        let options = ClientOptions { try_timeout, suggest_election_after: before_force, ..ClientOptions::default() };
        let seed = self.choose.u64(Stream::Endpoint, &[u64::from(name), u64::from(incarnation)]);
        let Cluster { nodes, known_members, .. } = self.scenario.cluster;
        let ring = (0..nodes).map(|position| NodeId((position + name) % nodes));
        let ring = ring.filter(|node| !self.processes[usize::from(node.0)].is_spare);
        let core = self.budget.core();
        let known = |node: &NodeId| known_members >= nodes || core == NodeSet::EMPTY || core.contains(*node);
        let members: Vec<NodeId> = ring.filter(known).take(usize::from(known_members)).collect();
        let addresses = members.iter().map(NodeId::to_string).collect();
        (Client::new(addresses, options, seed, self.now()), members)
    }

    /// Schedules a client's next generated operation, if any are left.
    fn think(&mut self, name: u8) {
        let share = self.scenario.workload.share(name, self.scenario.cluster.clients);
        let client = &mut self.clients[usize::from(name)];
        if client.generated >= share || self.phase != Phase::Safety {
            return;
        }
        client.generated += 1;
        let pause = self.scenario.workload.think(self.choose, name, client.generated);
        let item = Scheduled::Begin { client: name, number: client.generated };
        let at = self.now() + pause;
        self.queue.put(at, Class::Ready, item);
    }

    /// Processes an item that concerns a client or a connection.
    pub(super) fn process_client_item(&mut self, item: Scheduled) {
        match item {
            Scheduled::Request { connection, .. }
            | Scheduled::HungUp { connection, .. }
            | Scheduled::Unreadable { connection, by_client: false } => self.arrive(connection, item),
            Scheduled::Flow { connection } => self.report_flow(connection),
            Scheduled::Connect { client, endpoint, attempt, node } => {
                self.accept_connection(client, endpoint, attempt, node)
            }
            Scheduled::Response { connection, .. } | Scheduled::Unreadable { connection, by_client: true } => {
                let (client, node) = self.ends(connection);
                self.network.arrived(node, client);
                self.hand_to_client(client - self.scenario.cluster.nodes, item);
            }
            Scheduled::Broken { connection } => {
                let client = self.connections[connection.0 as usize].client.0;
                self.hand_to_client(client, item);
            }
            Scheduled::ConnectAnswered { client, .. } | Scheduled::ClientTimer { client } => {
                self.hand_to_client(client.0, item)
            }
            Scheduled::Begin { client, .. } => self.hand_to_client(client, item),
            Scheduled::Watch { client: (name, incarnation), .. }
            | Scheduled::Claim { client: (name, incarnation), .. }
            | Scheduled::Transfer { client: (name, incarnation) }
                if self.clients[usize::from(name)].incarnation == incarnation =>
            {
                self.hand_to_client(name, item);
            }
            // The client's process has ended.
            Scheduled::Watch { .. } | Scheduled::Claim { .. } | Scheduled::Transfer { .. } => {}
            other => unreachable!("{other:?} concerns no client"),
        }
    }

    /// A request, or the notice that the client closed the connection, reaches the member's machine.
    fn arrive(&mut self, connection: ConnectionId, item: Scheduled) {
        let (client, from) = self.ends(connection);
        let (node, incarnation) = self.connections[connection.0 as usize].node;
        self.network.arrived(client, from);
        let process = &self.processes[usize::from(node.0)];
        if process.runs() && process.incarnation == incarnation {
            if self.connections[connection.0 as usize].closed {
                if self.listener.is_some() {
                    self.trace_loss(&item, Loss::Gone);
                }
                return;
            }
            if matches!(item, Scheduled::Unreadable { .. }) && !process.paused {
                self.connections[connection.0 as usize].closed = true;
                let delay = self.network.notice(node.0, client, connection.0);
                self.break_connection(connection, delay);
            }
            self.read(client, node, item);
            return;
        }
        let why = if process.runs() { Loss::Gone } else { Loss::Down };
        if process.runs() || !process.powerless {
            // The machine is running but does not know this connection, so it resets it.
            let delay = self.network.notice(node.0, client, connection.0);
            self.break_connection(connection, delay);
        }
        if self.listener.is_some() {
            self.trace_loss(&item, why);
        }
    }

    /// Tells a member whether a client accepts responses (backpressure). The news may come late, but it always comes.
    fn report_flow(&mut self, connection: ConnectionId) {
        let Connection { client, node: (node, incarnation), .. } = self.connections[connection.0 as usize];
        let open = !self.clients[usize::from(client.0)].paused;
        let process = &mut self.processes[usize::from(node.0)];
        if process.incarnation != incarnation {
            return;
        }
        if process.paused {
            process.held.push(Scheduled::Flow { connection });
        } else {
            if !open && process.node.is_some() {
                self.outcome.counters.count(Counter::ClientsFull);
            }
            self.feed(node, Input::Flow { connection, open }, None);
        }
    }

    /// A client stops or resumes accepting responses. Only some members notice.
    pub(super) fn change_flow(&mut self, name: u8) {
        let now = self.now();
        for call in &self.clients[usize::from(name)].calls {
            if let Some(connection) = call.connection
                && self.choose.chance(500_000, Stream::Flow, &[connection.0])
            {
                self.queue.put(now, Class::Ready, Scheduled::Flow { connection });
            }
        }
    }

    /// A client opens a connection. A running member accepts it, a running machine without a member refuses it, and
    /// anything else leads to silence.
    fn accept_connection(&mut self, client: (u8, IncarnationNumber), endpoint: usize, attempt: u32, node: NodeId) {
        let end = self.scenario.cluster.nodes + client.0;
        if self.listener.is_some() {
            self.trace(TraceEvent::Called { client: client.0, node });
        }
        let node = self.machine_at(node);
        let process = &self.processes[usize::from(node.0)];
        let silent = !process.runs() && process.powerless;
        if silent || self.network.is_blocked(end, node.0) || self.network.is_blocked(node.0, end) {
            // The client's machine repeats the attempt, as TCP does, until the client gives it up.
            let caller = &self.clients[usize::from(client.0)];
            let is_current = |call: &Call| call.calling && call.attempt == attempt;
            if caller.incarnation == client.1 && caller.calls.get(endpoint).is_some_and(is_current) {
                let at = self.now() + CONNECT_AGAIN;
                self.queue.put(at, Class::Ready, Scheduled::Connect { client, endpoint, attempt, node });
            }
            return;
        }
        let connection = process.runs().then_some(ConnectionId(self.connections.len() as u64));
        if connection.is_some() {
            let node = (node, process.incarnation);
            self.connections.push(Connection { client, endpoint, node, broken: false, closed: false });
        }
        let at = self.now() + self.network.notice(node.0, end, u64::from(attempt));
        self.queue.put(at, Class::Ready, Scheduled::ConnectAnswered { client, endpoint, attempt, connection });
    }

    /// The endpoint numbers of a connection in the network: first the client's, then the member's.
    pub(super) fn ends(&self, connection: ConnectionId) -> (u8, u8) {
        let known = &self.connections[connection.0 as usize];
        (self.scenario.cluster.nodes + known.client.0, known.node.0.0)
    }

    /// The member's end of a connection is dead; the client learns it after `delay`.
    pub(super) fn break_connection(&mut self, connection: ConnectionId, delay: Span) {
        if connection == OPERATOR {
            return;
        }
        let known = &mut self.connections[connection.0 as usize];
        if !mem::replace(&mut known.broken, true) {
            let at = self.now() + delay;
            self.queue.put(at, Class::Ready, Scheduled::Broken { connection });
        }
    }

    /// Breaks all connections to an incarnation that has ended. Clients learn it if the machine can still send.
    pub(super) fn break_connections(&mut self, node: (NodeId, IncarnationNumber)) {
        for position in 0..self.connections.len() {
            let known = self.connections[position];
            if known.node == node && !known.broken {
                let end = self.scenario.cluster.nodes + known.client.0;
                if !self.network.is_blocked(node.0.0, end) {
                    let delay = self.network.notice(node.0.0, end, position as u64);
                    self.break_connection(ConnectionId(position as u64), delay);
                }
            }
        }
    }

    fn hand_to_client(&mut self, name: u8, item: Scheduled) {
        if self.listener.is_some() {
            self.trace_client_arrival(name, &item);
        }
        let client = &mut self.clients[usize::from(name)];
        if client.paused {
            if client.held.len() < HELD_MAX {
                client.held.push(item);
            }
            return;
        }
        let input = match item {
            Scheduled::Begin { client, number } => return self.begin_generated(client, number),
            Scheduled::ClientTimer { .. } => ClientInput::Wake,
            Scheduled::Claim { step, .. } => {
                let inputs = self.step_claim(name, *step);
                return inputs.into_iter().for_each(|input| self.feed_client(name, input));
            }
            Scheduled::Watch { step, .. } => match self.watch_input(name, step) {
                Some(input) => input,
                None => return,
            },
            Scheduled::Transfer { .. } => match self.transfer(name) {
                Some(input) => input,
                None => return,
            },
            Scheduled::Response { connection, response, .. } => match self.endpoint_of(connection) {
                Some(endpoint) => ClientInput::Received { endpoint, response },
                None => return,
            },
            Scheduled::Unreadable { connection, .. } => match self.endpoint_of(connection) {
                Some(endpoint) => {
                    self.clients[usize::from(name)].calls[endpoint.0].connection = None;
                    self.hang_up(connection);
                    ClientInput::Disconnected { endpoint }
                }
                None => return,
            },
            Scheduled::Broken { connection } => match self.endpoint_of(connection) {
                Some(endpoint) => {
                    self.clients[usize::from(name)].calls[endpoint.0].connection = None;
                    ClientInput::Disconnected { endpoint }
                }
                // The news may have overtaken the answer to the client's call. Then the first request gets a reset.
                None => return self.connections[connection.0 as usize].broken = false,
            },
            Scheduled::ConnectAnswered { client: (_, incarnation), endpoint, attempt, connection } => {
                let call = Some(&mut client.calls[endpoint]).filter(|_| client.incarnation == incarnation);
                match call.and_then(|call| call.answered(endpoint, attempt, connection)) {
                    Some(input) => {
                        if self.listener.is_some() {
                            self.trace_connection(connection);
                        }
                        input
                    }
                    // The client no longer waits for this connection, so its machine resets it.
                    None => return connection.into_iter().for_each(|connection| self.hang_up(connection)),
                }
            }
            other => unreachable!("{other:?} is not for a client"),
        };
        self.feed_client(name, input);
    }

    /// The client's endpoint that currently uses this connection, if any.
    pub(super) fn endpoint_of(&self, connection: ConnectionId) -> Option<EndpointId> {
        let known = self.connections[connection.0 as usize];
        let client = &self.clients[usize::from(known.client.0)];
        let present =
            client.incarnation == known.client.1 && client.calls[known.endpoint].connection == Some(connection);
        present.then_some(EndpointId(known.endpoint))
    }

    /// Runs one step of a client and performs its outputs.
    fn feed_client(&mut self, name: u8, input: ClientInput) {
        let now = self.now();
        let mut outputs = mem::take(&mut self.client_outputs);
        self.clients[usize::from(name)].machine.step(now, input, &mut outputs);
        self.fold(outputs.len() as u64);
        for output in outputs.drain(..) {
            self.perform_for_client(name, output);
        }
        self.client_outputs = outputs;
        self.schedule_client(name);
    }

    fn perform_for_client(&mut self, name: u8, output: ClientOutput) {
        if self.end_transfer(name, &output) || self.pass_to_claim(name, &output) {
            return;
        }
        let client = &mut self.clients[usize::from(name)];
        match output {
            ClientOutput::Connect { endpoint } => {
                let call = &mut client.calls[endpoint.0];
                call.attempt += 1;
                (call.calling, call.connection) = (true, None);
                let attempt = call.attempt;
                let (client, node) = ((name, client.incarnation), client.members[endpoint.0]);
                let delay = self.network.notice(self.scenario.cluster.nodes + name, node.0, u64::from(attempt));
                let at = self.now() + delay;
                self.queue.put(at, Class::Ready, Scheduled::Connect { client, endpoint: endpoint.0, attempt, node });
            }
            ClientOutput::Disconnect { endpoint } => {
                let call = &mut client.calls[endpoint.0];
                call.calling = false;
                if let Some(connection) = call.connection.take() {
                    self.hang_up(connection);
                }
            }
            ClientOutput::Send { endpoint, request } => {
                if let Some(connection) = client.calls[endpoint.0].connection {
                    self.send_request(connection, request);
                }
            }
            ClientOutput::Learned { endpoint, address } => {
                let named = self.processes.iter().map(|process| process.id).find(|id| id.to_string() == address);
                let node = named.expect("members say nothing untrue about members");
                assert_eq!(endpoint.0, client.members.len(), "nobody moves, so no address is learned twice");
                client.members.push(node);
                // A connection attempt by an earlier incarnation of the client may still be under way with this number.
                let calls = client.calls.len().max(endpoint.0 + 1);
                client.calls.resize(calls, Call::default());
                self.outcome.counters.count(Counter::AddressesLearned);
            }
            ClientOutput::Complete { operation, outcome } => self.complete(name, operation, outcome),
            ClientOutput::Events { watch, next, payload } => self.check_events(name, watch, next, &payload),
            ClientOutput::WatchEnded { watch, why } => self.watch_ended(name, watch, &why),
            ClientOutput::Note(note) => {
                if self.listener.is_some() {
                    self.trace(TraceEvent::ClientNoted { client: name, note });
                }
                self.count_client_note(&note);
                if let ClientNote::GaveUpSession { .. } = note {
                    self.check_loss(|| format!("the session of c{name}"));
                }
            }
            ClientOutput::Closed => {}
        }
    }

    pub(super) fn send_request(&mut self, connection: ConnectionId, request: ClientRequest) {
        if let ClientRequest { body: Body::Write { session, sequence, payload, .. }, .. } = &request {
            let client = self.connections[connection.0 as usize].client.0;
            let mut pending = self.clients[usize::from(client)].pending.iter();
            let same = |position: &&usize| self.records[**position].request.as_ptr() == payload.as_ptr();
            if let Some(position) = pending.find(same) {
                self.records[*position].key = Some((*session, *sequence));
            }
        }
        let Some(request) = self.encoded(request) else { return };
        let key = request_key(&request);
        let text = if self.listener.is_some() { request.to_string() } else { String::new() };
        self.send_on(connection, key, text, |message_id| Scheduled::Request { connection, message_id, request });
    }

    /// The client closes a connection. The member learns it after everything that was sent before.
    fn hang_up(&mut self, connection: ConnectionId) {
        let subject = Subject { kind: MessageKind::Request, view: None, index: None };
        let key = MessageKey { subject, number: u64::MAX - connection.0 };
        let text = if self.listener.is_some() { "HungUp".to_string() } else { String::new() };
        self.send_on(connection, key, text, |message_id| Scheduled::HungUp { connection, message_id });
    }

    /// Sends an item on a connection. `text` describes it in the trace.
    fn send_on(
        &mut self,
        connection: ConnectionId,
        key: MessageKey,
        text: String,
        item: impl FnOnce(MessageId) -> Scheduled,
    ) {
        let link = self.ends(connection);
        let subject = key.subject;
        let message_id = self.next_message_id();
        let mut item = item(message_id);
        let bytes = if let Scheduled::Request { request, .. } = &item { request_bytes(request) } else { 0 };
        self.check_request(bytes);
        let leaves = self.departure(link, || bytes);
        let mut arrivals = self.launch(leaves, link, key);
        match (&item, arrivals.damage) {
            (Scheduled::Request { request, .. }, Some(bits)) => {
                self.refuse_damaged(request, bits);
                item = Scheduled::Unreadable { connection, by_client: false };
            }
            // The end of a stream has no bytes that could be damaged.
            _ => arrivals.damage = None,
        }
        if self.listener.is_some() {
            self.trace_sent(message_id, link, subject, arrivals, text);
        }
        // A stream does not duplicate, so there is at most one arrival.
        if let Some(time) = arrivals.iter().next() {
            self.queue.put(time, Class::Ready, item);
        }
    }

    fn begin_generated(&mut self, name: u8, number: u32) {
        if let Some(subject) = self.subject.clone() {
            return self.submit_request(&subject, name, Origin::Workload);
        }
        let operation = self.scenario.workload.operation(self.choose, name, number);
        self.submit_operation(name, operation, Origin::Workload);
    }

    /// A client begins an operation on the store now.
    pub(super) fn submit_operation(&mut self, name: u8, operation: Operation, origin: Origin) {
        let words = [u64::from(name), u64::from(self.clients[usize::from(name)].begun) + 1, u64::MAX];
        let logged = self.choose.chance(LOGGED_READS, Stream::Operation, &words);
        let ask = match operation.mode {
            ReadMode::Leader if !operation.is_read() || logged => Ask::Write,
            mode => Ask::Read(mode),
        };
        self.outcome.marks.saw(&operation.mode);
        let verbs = asked(&operation);
        verbs.iter().for_each(|verb| self.outcome.marks.saw(verb));
        self.send_operation(name, (ask, encode(&operation)), verbs, origin, &operation);
    }

    /// A client submits a request. `verbs` stand for it in the history, and `text` in the trace.
    pub(super) fn send_operation(
        &mut self,
        name: u8,
        (ask, request): (Ask, Bytes),
        verbs: Vec<history::Verb>,
        origin: Origin,
        text: &dyn fmt::Display,
    ) {
        let invoked = self.now();
        let client = &mut self.clients[usize::from(name)];
        client.begun += 1;
        let number = client.begun;
        client.pending.push(self.records.len());
        if self.listener.is_some() {
            self.trace(TraceEvent::Begun { client: name, number, request: text.to_string(), origin });
        }
        match ask {
            Ask::Read(ReadMode::Stale) => self.history.invoke_stale(invoked.0, u64::from(name), verbs),
            Ask::Read(ReadMode::Leader | ReadMode::Participant) | Ask::Write => {
                self.history.invoke(invoked.0, u64::from(name), verbs)
            }
        };
        let payload = request.clone();
        self.records.push(Record { client: name, number, ask, request, key: None, origin });
        let deadline = match (origin, self.phase) {
            // An operation of the liveness phase must be done, so it has no deadline before the end of the phase.
            (Origin::Fresh, Phase::Liveness(bound)) => bound,
            _ => invoked + self.scenario.cluster.client_deadline,
        };
        let operation = OperationId(u64::from(number));
        let is_urgent = iosdb_store::is_refresh(&payload);
        self.feed_client(
            name,
            ClientInput::Submit { operation, ask, caller: Default::default(), payload, deadline, is_urgent },
        );
    }

    /// An operation has ended.
    fn complete(&mut self, name: u8, operation: OperationId, outcome: Outcome) {
        let now = self.now();
        let client = &mut self.clients[usize::from(name)];
        let records = &mut self.records;
        let position = client.pending.iter().position(|position| u64::from(records[*position].number) == operation.0);
        let Some(position) = position.map(|position| client.pending.swap_remove(position)) else { return };
        let record = &mut records[position];
        self.outcome.counters.count(match &outcome {
            Outcome::Done { .. } => Counter::Answered,
            Outcome::NotDone { why: WhyNotDone::Refused(Refusal::Invalid(_) | Refusal::TooLarge { .. }) } => {
                Counter::Invalid
            }
            Outcome::NotDone { .. } => Counter::NotDone,
            Outcome::Unknown { .. } => Counter::OutcomeUnknown,
        });
        let done = matches!(outcome, Outcome::Done { .. });
        if let Ask::Read(mode) = record.ask
            && done
        {
            self.outcome.counters.count(Counter::ReadsAnswered);
            match mode {
                ReadMode::Leader => {}
                ReadMode::Participant => self.outcome.counters.count(Counter::ParticipantReads),
                ReadMode::Stale => self.outcome.counters.count(Counter::StaleReads),
            }
        }
        let (number, origin) = (record.number, record.origin);
        let past = match &self.subject {
            None => past(&self.history.operations()[position].request, &outcome),
            Some(_) => Some(past_of_subject(&outcome)),
        };
        let past = past.map(|outcome| self.past.without_others(outcome));
        if self.listener.is_some() {
            self.trace_outcome(name, number, &outcome, past.clone());
        }
        match past {
            Some(outcome) => {
                if let history::Outcome::Done { answers, .. } = &outcome {
                    answers.iter().for_each(|answer| self.outcome.marks.saw(answer));
                }
                self.history.end(now.0, position, outcome);
            }
            None => {
                let text = format!("c{name} was given a reply that is none of the store's: {outcome:?}");
                self.report_violation(Oracle::Linearizability, text);
            }
        }
        self.see_end(position, done);
        self.fold(u64::from(number) << 8 | u64::from(name));
        self.after_operation(name, number, origin, done);
    }

    /// Starts whatever follows the end of an operation, regardless of its outcome.
    fn after_operation(&mut self, name: u8, number: u32, origin: Origin, done: bool) {
        let now = self.now();
        for line in self.plan.ended(name, number) {
            self.queue.put(now, Class::Ready, Scheduled::Line { line, it: None });
        }
        match origin {
            Origin::Plan | Origin::Load | Origin::Probe => {}
            Origin::Workload => self.think(name),
            Origin::Fresh => self.fresh_ended(name, done),
        }
    }

    /// A client's process dies and a new one replaces it.
    pub(super) fn crash_client(&mut self, name: u8) {
        let incarnation = self.clients[usize::from(name)].incarnation + 1;
        let (machine, members) = self.new_client(name, incarnation);
        let client = &mut self.clients[usize::from(name)];
        client.calls.resize(client.calls.len().max(members.len()), Call::default());
        (client.incarnation, client.machine, client.members, client.paused) = (incarnation, machine, members, false);
        client.watches.clear();
        self.end_claims(name);
        let client = &mut self.clients[usize::from(name)];
        client.held.retain(|item| matches!(item, Scheduled::Begin { .. }));
        let begin = mem::take(&mut client.held);
        let pending = mem::take(&mut client.pending);
        self.disconnect_client(name, false);
        for position in pending {
            let Record { number, origin, .. } = self.records[position];
            self.outcome.counters.count(Counter::OutcomeUnknown);
            if self.listener.is_some() {
                let (outcome, why) = (history::Outcome::Unknown, Some("the client crashed".to_string()));
                self.trace(TraceEvent::Ended { client: name, number, outcome, why });
            }
            self.after_operation(name, number, origin, false);
        }
        self.begin_watches(name);
        self.begin_claims(name);
        self.begin_transfers(name);
        let now = self.now();
        for item in begin {
            self.queue.put(now, Class::Ready, item);
        }
        self.schedule_client(name);
    }

    /// Breaks all connections of a client, including those being opened. `notify` is false if the client's process
    /// is dead.
    pub(super) fn disconnect_client(&mut self, name: u8, notify: bool) {
        for endpoint in 0..self.clients[usize::from(name)].calls.len() {
            let call = &mut self.clients[usize::from(name)].calls[endpoint];
            let open = call.calling || call.connection.is_some();
            call.calling = false;
            if let Some(connection) = call.connection.take() {
                self.hang_up(connection);
            }
            if open && notify {
                self.feed_client(name, ClientInput::Disconnected { endpoint: EndpointId(endpoint) });
            }
        }
    }

    /// Schedules a client's deadline.
    pub(super) fn schedule_client(&mut self, name: u8) {
        let client = &mut self.clients[usize::from(name)];
        let Some(at) = client.machine.deadline() else { return };
        match client.timer {
            Some((_, earlier)) if earlier <= at => return,
            Some((handle, _)) => drop(self.queue.cancel(handle)),
            None => {}
        }
        let item = Scheduled::ClientTimer { client: (name, client.incarnation) };
        client.timer = Some((self.queue.put(at, Class::Ready, item), at));
    }

    /// Whether a client's timer fired early, because the deadline has moved, or fired for a client that is dead or
    /// paused. Reschedules it if needed.
    pub(super) fn client_timer_is_early(&mut self, (name, _): (u8, IncarnationNumber)) -> bool {
        let now = self.now();
        let client = &mut self.clients[usize::from(name)];
        client.timer = None;
        let due = client.machine.deadline().is_some_and(|at| at <= now);
        if !due && !client.paused {
            self.schedule_client(name);
        }
        !due || self.clients[usize::from(name)].paused
    }

    fn count_client_note(&mut self, note: &ClientNote) {
        match note {
            ClientNote::Retried { .. } => self.outcome.counters.count(Counter::Retries),
            ClientNote::Suggested { .. } => self.outcome.counters.count(Counter::HintsSent),
            ClientNote::Moved { redirected: true, .. } => self.outcome.counters.count(Counter::Redirects),
            _ => {}
        }
    }
}
