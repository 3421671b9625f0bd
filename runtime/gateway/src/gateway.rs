//! Joins connections, calls and services, and bounds what they hold.

use crate::{
    browsers::Names,
    calls::{Action, Calls, Member, Reply},
    error, services,
    shared_replies::SharedReplies,
    transport::{Connection, Event, OUTPUT_MAX, Protocol},
    version::Version,
};
use bytes::Bytes;
use http::{Request, Response};
use iosdb_core::{
    client::Outcome,
    message::{ClientResponse, Filled, Refusals},
    time::Time,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

/// Bytes that one turn decompresses. gzip expands data up to a thousand times, so the limit on what the driver reads
/// in one turn does not bound this work.
const DECOMPRESSED_PER_TURN: usize = 4 << 20;

/// Limits for all clients together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Calls that are served at the same time, running watches included. Further ones are refused.
    pub calls: usize,
    /// Bytes of incomplete messages and unread replies, and of everything that waits inside calls. Above it, the
    /// connection that holds most is closed. One reply may have a quarter of it.
    pub held: usize,
    /// Connections that may wait for the cluster. Requests on further ones are refused, so that the driver can always
    /// close an idle connection to make room for a health check.
    pub busy: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { calls: 1 << 16, held: 512 << 20, busy: 1 << 16 }
    }
}

/// The connection and stream of a call.
type Origin = (u64, u32);

/// A request over HTTP that is no call of etcd, for [`Gateway::respond_to`].
#[derive(Debug)]
pub struct HttpRequest {
    pub connection: u64,
    pub stream: u32,
    pub request: Request<Bytes>,
}

/// Serves the clients of etcd at one member.
///
/// Its driver calls [`Gateway::turn`] whenever it has delivered something, and at [`Gateway::deadline`]. Then it
/// performs the actions, and sends the output of the connections that [`Gateway::take_unsent`] names.
pub struct Gateway {
    limits: Limits,
    names: Rc<Names>,
    connections: BTreeMap<u64, Connection>,
    /// Connections that may have something to do.
    active: BTreeSet<u64>,
    unsent: BTreeSet<u64>,
    /// Connections with compressed messages, and the one at which their rotation goes on.
    compressed: BTreeSet<u64>,
    decompress_next: u64,
    /// Bytes that each connection holds, if any, besides those inside its calls.
    held: BTreeMap<u64, usize>,
    closed: Vec<(u64, String)>,
    calls: Calls,
    shared_replies: SharedReplies,
    origins: BTreeMap<u64, Origin>,
    numbers: BTreeMap<Origin, u64>,
    requests: Vec<HttpRequest>,
    /// Requests without a response, given to the driver or not.
    unanswered: BTreeSet<Origin>,
    /// Number of calls and unanswered requests of each connection that has any.
    busy: BTreeMap<u64, usize>,
    responses: BTreeMap<u16, u64>,
    refusals: Refusals,
}

impl Gateway {
    /// `scheme` is that of the members' URLs: `http` or `https`.
    pub fn new(scheme: &'static str, limits: Limits) -> Self {
        Self {
            limits,
            names: Rc::default(),
            connections: BTreeMap::new(),
            active: BTreeSet::new(),
            unsent: BTreeSet::new(),
            compressed: BTreeSet::new(),
            decompress_next: 0,
            held: BTreeMap::new(),
            closed: Vec::new(),
            calls: Calls::new(scheme, limits.held / 4),
            shared_replies: SharedReplies::default(),
            origins: BTreeMap::new(),
            numbers: BTreeMap::new(),
            requests: Vec::new(),
            unanswered: BTreeSet::new(),
            busy: BTreeMap::new(),
            responses: BTreeMap::new(),
            refusals: Refusals::default(),
        }
    }

    /// Lets browsers address this member by `names`.
    pub fn with_names(self, names: Names) -> Self {
        Self { names: Rc::new(names), ..self }
    }

    /// Reports this version of etcd to clients.
    pub fn with_version(mut self, version: Version) -> Self {
        self.calls.set_version(version);
        self
    }

    pub fn names(&self) -> &Names {
        &self.names
    }

    // ---- Connections.

    /// Takes a new connection. Its number must not have been used before.
    pub fn connect(&mut self, connection: u64) {
        self.connections.insert(connection, Connection::new(self.names.clone()));
        self.active.insert(connection);
    }

    /// Takes received bytes.
    pub fn receive(&mut self, connection: u64, bytes: &[u8]) {
        if let Some(open) = self.connections.get_mut(&connection) {
            open.receive(bytes);
            self.active.insert(connection);
        }
    }

    pub fn disconnect(&mut self, connection: u64) {
        if self.connections.remove(&connection).is_some() {
            self.held.remove(&connection);
            self.cancel_all(connection);
        }
    }

    /// Whether a connection takes more bytes. If not, it does so after its client has read an answer.
    pub fn takes_input(&self, connection: u64) -> bool {
        self.protocol(connection).is_none_or(Protocol::takes_input)
    }

    /// The client sends nothing more. The gateway closes the connection when its last answer is complete.
    pub fn end_of_input(&mut self, connection: u64) {
        if let Some(open) = self.connections.get_mut(&connection) {
            open.end_of_input();
            self.active.insert(connection);
        }
    }

    /// When to close a connection if its client does nothing more.
    pub fn deadline_of(&self, connection: u64) -> Option<Time> {
        self.connections.get(&connection).and_then(Connection::deadline)
    }

    /// Takes note that the deadline of a connection has passed. Returns whether it got another one, so that its client
    /// can close it in good order.
    pub fn retire(&mut self, now: Time, connection: u64) -> bool {
        let is_retiring = self.protocol_mut(connection).is_some_and(|protocol| protocol.retire(now));
        if is_retiring {
            self.active.insert(connection);
        }
        is_retiring
    }

    fn protocol(&self, connection: u64) -> Option<&dyn Protocol> {
        self.connections.get(&connection)?.protocol()
    }

    fn protocol_mut(&mut self, connection: u64) -> Option<&mut (dyn Protocol + 'static)> {
        self.connections.get_mut(&connection)?.protocol_mut()
    }

    /// Whether any of its calls or requests is being served.
    pub fn is_busy(&self, connection: u64) -> bool {
        self.busy.contains_key(&connection)
    }

    /// Whether any of its calls is being served.
    pub fn has_call(&self, connection: u64) -> bool {
        self.numbers.range((connection, 0)..=(connection, u32::MAX)).next().is_some()
    }

    /// Whether so many connections are busy that the last request should not wait for the cluster.
    pub fn is_crowded(&self) -> bool {
        self.busy.len() > self.limits.busy
    }

    /// Number of open watches at the member.
    pub fn watches(&self) -> usize {
        self.calls.watches()
    }

    /// Number of responses to requests that are no gRPC, by status.
    pub fn responses(&self) -> &BTreeMap<u16, u64> {
        &self.responses
    }

    /// How often clients were turned away at one of the [`Limits`], or because the cluster was overloaded.
    pub fn refusals(&self) -> Refusals {
        self.refusals
    }

    /// Bytes held for all clients, out of [`Limits::held`].
    pub fn memory(&self) -> Filled {
        let used = self.held.values().sum::<usize>() + self.calls.held();
        Filled { used: used as u64, limit: self.limits.held as u64 }
    }

    /// Whether [`Gateway::take_requests`] has any.
    pub fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Requests for the driver. It must answer each, sooner or later.
    pub fn take_requests(&mut self) -> Vec<HttpRequest> {
        std::mem::take(&mut self.requests)
    }

    /// Answers a request, unless its connection is closed.
    pub fn respond_to(&mut self, connection: u64, stream: u32, response: Response<Bytes>) {
        if self.unanswered.remove(&(connection, stream)) {
            self.leave(connection);
            if let Some(protocol) = self.protocol_mut(connection) {
                protocol.respond(stream, response);
                self.active.insert(connection);
            }
        }
    }

    /// Connections with output, each once.
    pub fn take_unsent(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.unsent)
    }

    /// Bytes to send. There may be more in the next turn if they are many.
    pub fn take_output(&mut self, connection: u64) -> Bytes {
        let output = self.protocol_mut(connection).map_or(Bytes::new(), Protocol::take_output);
        if output.len() >= OUTPUT_MAX {
            self.active.insert(connection);
        }
        output
    }

    /// Connections that the gateway has closed, with the reasons.
    pub fn take_closed(&mut self) -> Vec<(u64, String)> {
        std::mem::take(&mut self.closed)
    }

    // ---- The cluster.

    /// Whether [`Gateway::turn`] has something to do now.
    pub fn is_active(&self) -> bool {
        !self.active.is_empty() || !self.compressed.is_empty() || self.calls.is_ready()
    }

    /// When [`Gateway::turn`] is due even if nothing arrives.
    pub fn deadline(&self) -> Option<Time> {
        self.calls.deadline()
    }

    /// Takes the outcome of [`Action::Submit`].
    pub fn complete(&mut self, request: u64, outcome: Outcome) {
        self.calls.complete(request, outcome);
    }

    /// Takes a response of the node to [`Action::Send`].
    pub fn respond(&mut self, response: ClientResponse) {
        self.calls.respond(response);
    }

    /// Does everything that can be done now.
    pub fn turn(&mut self, now: Time, member: Member) {
        self.calls.update(now, member);
        self.turn_without_member(now);
    }

    /// As [`Gateway::turn`], while the member is starting. Calls are refused.
    pub fn turn_without_member(&mut self, now: Time) {
        let mut budget = DECOMPRESSED_PER_TURN;
        loop {
            self.decompress(&mut budget);
            self.calls.run();
            self.deliver_replies();
            let active = std::mem::take(&mut self.active);
            if active.is_empty() {
                break;
            }
            for connection in active {
                self.advance(now, connection);
            }
        }
        self.limit_memory();
    }

    /// Delivers compressed messages of the connections in rotation, until `budget` is used up.
    fn decompress(&mut self, budget: &mut usize) {
        while *budget > 0
            && let Some(number) = self.compressed.range(self.decompress_next..).chain(&self.compressed).next().copied()
        {
            self.compressed.remove(&number);
            self.decompress_next = number + 1;
            let Some(protocol) = self.protocol_mut(number) else { continue };
            let mut events = Vec::new();
            protocol.decompress(budget, &mut events);
            events.into_iter().for_each(|event| self.handle(number, event));
            self.active.insert(number);
        }
    }

    /// Actions for the driver, in their order.
    pub fn take_actions(&mut self) -> Vec<Action> {
        self.calls.take_actions()
    }

    /// Ends all calls, and tells the clients to go elsewhere.
    pub fn stop(&mut self, now: Time) {
        self.calls.stop();
        self.deliver_replies();
        for connection in self.connections.keys().copied().collect::<Vec<_>>() {
            if let Some(protocol) = self.protocol_mut(connection) {
                protocol.stop();
                self.advance(now, connection);
            }
        }
        self.active.clear();
    }

    fn advance(&mut self, now: Time, number: u64) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        let mut events = Vec::new();
        let result = connection.advance(now, &mut events);
        if result.is_ok() && connection.protocol().is_some_and(Protocol::has_compressed) {
            self.compressed.insert(number);
        }
        self.unsent.insert(number);
        for event in events {
            self.handle(number, event);
        }
        if let Err(why) = result {
            self.close(number, why);
        }
    }

    /// Closes a connection, after its last output.
    fn close(&mut self, connection: u64, why: String) {
        self.closed.push((connection, why));
        self.cancel_all(connection);
    }

    fn cancel_all(&mut self, connection: u64) {
        let streams = (connection, 0)..=(connection, u32::MAX);
        let calls = self.numbers.range(streams.clone()).map(|(_, call)| *call);
        for call in calls.collect::<Vec<_>>() {
            self.forget(call);
            self.calls.cancel(call);
        }
        for origin in self.unanswered.range(streams).copied().collect::<Vec<_>>() {
            self.unanswered.remove(&origin);
            self.leave(connection);
        }
    }

    /// Takes note that a connection has one call or request less.
    fn leave(&mut self, connection: u64) {
        if let Some(count) = self.busy.get_mut(&connection) {
            *count -= 1;
            if *count == 0 {
                self.busy.remove(&connection);
            }
        }
    }

    fn handle(&mut self, connection: u64, event: Event) {
        let call_of = |stream| self.numbers.get(&(connection, stream)).copied();
        match event {
            Event::Open { stream, path, needs_leader } => self.open(connection, stream, &path, needs_leader),
            Event::Message { stream, message } => {
                if let Some(call) = call_of(stream) {
                    self.calls.message(call, message);
                }
            }
            Event::Request { stream, request } => {
                *self.busy.entry(connection).or_default() += 1;
                self.unanswered.insert((connection, stream));
                self.requests.push(HttpRequest { connection, stream, request });
            }
            Event::Responded(status) => *self.responses.entry(status.as_u16()).or_default() += 1,
            Event::End { stream } => {
                if let Some(call) = call_of(stream) {
                    self.calls.end_of_messages(call);
                }
            }
            Event::Cancel { stream } => {
                if let Some(call) = call_of(stream) {
                    self.forget(call);
                    self.calls.cancel(call);
                } else if self.unanswered.remove(&(connection, stream)) {
                    self.leave(connection);
                }
            }
            Event::Taken { stream, bytes } => {
                if let Some(call) = call_of(stream) {
                    self.calls.taken(call, bytes);
                }
            }
        }
    }

    fn open(&mut self, connection: u64, stream: u32, path: &str, needs_leader: bool) {
        let is_crowded = self.busy.len() >= self.limits.busy && !self.is_busy(connection);
        self.refusals.connections += u64::from(is_crowded);
        let refusal = if self.calls.len() >= self.limits.calls || is_crowded {
            error::TOO_MANY_REQUESTS
        } else if !self.calls.has_member() || (needs_leader && !self.calls.has_leader()) {
            error::NO_LEADER
        } else if let Some(serve) = services::find(path) {
            let call = self.calls.start(needs_leader, serve);
            self.origins.insert(call, (connection, stream));
            self.numbers.insert((connection, stream), call);
            *self.busy.entry(connection).or_default() += 1;
            return;
        } else {
            services::refusal(path)
        };
        self.finish(connection, stream, Err(refusal));
    }

    fn finish(&mut self, connection: u64, stream: u32, result: Result<(), error::Error>) {
        self.refusals.requests += u64::from(result == Err(error::TOO_MANY_REQUESTS));
        if let Some(protocol) = self.protocol_mut(connection) {
            protocol.finish(stream, result);
            self.active.insert(connection);
        }
    }

    fn deliver_replies(&mut self) {
        for (call, reply) in self.calls.take_replies() {
            let Some((connection, stream)) = self.origins.get(&call).copied() else { continue };
            match reply {
                Reply::Message(message) => {
                    if let Some(protocol) = self.connections.get_mut(&connection).and_then(Connection::protocol_mut) {
                        protocol.send(stream, message, &mut self.shared_replies);
                        self.active.insert(connection);
                    }
                }
                Reply::End(result) => {
                    self.forget(call);
                    self.finish(connection, stream, result);
                }
            }
        }
    }

    fn forget(&mut self, call: u64) {
        if let Some(origin) = self.origins.remove(&call) {
            self.numbers.remove(&origin);
            self.leave(origin.0);
        }
    }

    /// Closes the connections that hold most, while all together hold too much.
    fn limit_memory(&mut self) {
        // Only connections that were active can hold more than before.
        for number in &self.unsent {
            match self.connections.get(number).and_then(Connection::protocol).map_or(0, Protocol::held) {
                0 => _ = self.held.remove(number),
                held => _ = self.held.insert(*number, held),
            }
        }
        while self.memory().exceeds(100) {
            let mut all = self.held.clone();
            for (call, (connection, _)) in &self.origins {
                *all.entry(*connection).or_default() += self.calls.held_by(*call);
            }
            let Some((most, _)) = all.into_iter().max_by_key(|(_, held)| *held) else { return };
            self.held.remove(&most);
            self.refusals.out_of_memory += 1;
            self.close(most, "it holds most of the memory for clients, which is used up".to_owned());
        }
    }
}
