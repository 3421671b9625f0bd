//! The driver of an etcd client: its connection, its calls and their timeouts.
//!
//! A client has one gRPC connection, and opens it on demand. A JSON call has a connection of its own. The driver never
//! retries a write of a key, so a write that takes effect twice is a bug in the gateway.

use super::{
    Driver, EtcdStep, State, Timer, executed_revision, json,
    leases::LeaseHolder,
    watches::{WATCH, token_rejection},
};
use crate::oracles::{CallOptions, Context, EtcdEvent, Failure, Query, Reason, Reply, decode};
use bytes::Bytes;
use iosdb_checker::history::Outcome;
use iosdb_core::{Index, Nanos, Time};
use iosdb_gateway::client::{Client, ClientCall};
use iosdb_sim::{
    Counter, Oracle,
    internals::{
        choice::Stream,
        coverage::sometimes,
        describe::summarize,
        scenario::check::OPERATIONS_MAX,
        world::{Phase, client::Origin, trace_event::TraceEvent},
    },
};
use prost::Message;
use std::{cell::Cell, fmt::Debug, mem, rc::Rc, task::Poll};

/// The HTTP/2 flow control window of every connection, and the default window of a stream.
const WINDOW_BYTES: u32 = 1 << 20;

const GO_CLIENT_VERSIONS: [&str; 4] = ["3.4", "3.5", "3.6", "3.7"];

/// How a call is made.
pub(super) struct Method {
    pub path: &'static str,
    pub oracle: Oracle,
    /// Whether the call has several replies. If so, even the normal end of the stream is reported as a `Failure`.
    pub is_stream: bool,
    pub timeout: Timeout,
    /// If the call is a workload operation, its position in the run's history of operations.
    pub position: Option<usize>,
    /// Headers to send. Unless this list is empty, the client's authentication token is not sent.
    pub headers: json::Headers,
    /// Whether the call must be sent as JSON instead of gRPC.
    pub is_json: bool,
}

/// When a client gives up on a call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Timeout {
    /// The scenario's `client_deadline`.
    ClientDeadline,
    After(Nanos),
    /// No timeout. A unary call must still complete, at the latest during the run's liveness phase.
    Never,
}

impl Method {
    pub fn unary(path: &'static str) -> Self {
        Self {
            path,
            oracle: Oracle::Etcd,
            is_stream: false,
            timeout: Timeout::ClientDeadline,
            position: None,
            headers: &[],
            is_json: false,
        }
    }

    pub fn stream(path: &'static str) -> Self {
        Self { is_stream: true, ..Self::unary(path) }
    }
}

/// Handles a reply or a failure of a call. The last argument says whether the oracle has accepted the reply.
type ReplyHandler = Rc<dyn Fn(&mut Driver<'_>, &Context, Reply<Bytes>, bool)>;

/// A call in progress.
struct Call {
    context: Context,
    method: Method,
    transport: Transport,
    deadline: Option<Time>,
    on_reply: ReplyHandler,
}

enum Transport {
    Grpc(ClientCall),
    Json { connection: usize },
}

/// The state of one simulated etcd client.
#[derive(Default)]
pub(super) struct EtcdClient {
    /// The index of the open gRPC connection in `State::connections`, and its HTTP/2 client.
    grpc: Option<(usize, Client)>,
    calls: Vec<Call>,
    /// The number of calls so far. A restart of the client does not reset it.
    pub call_count: u32,
    pub timer: Timer,
    /// When the client opens a new watch stream.
    pub resume_at: Option<Time>,
    pub lease_holder: LeaseHolder,
    /// The client's authentication token, and the log index at which it was issued.
    pub token: Option<(String, Index)>,
}

impl EtcdClient {
    /// The path of a pending unary call that has no timeout.
    pub fn pending_call_without_timeout(&self) -> Option<&'static str> {
        self.calls.iter().find(|call| call.deadline.is_none() && !call.method.is_stream).map(|call| call.method.path)
    }

    /// Whether the operation at this position of the history is a pending call of the client.
    pub fn awaits_operation(&self, position: usize) -> bool {
        self.calls.iter().any(|call| call.method.position == Some(position))
    }

    pub fn is_calling(&self, path: &str) -> bool {
        self.calls.iter().any(|call| call.method.path == path)
    }

    /// The open gRPC stream of the method `path`, if the client has one without a timeout.
    pub fn stream(&mut self, path: &str) -> Option<&mut ClientCall> {
        self.calls.iter_mut().find_map(|call| match &mut call.transport {
            Transport::Grpc(stream) if call.method.path == path && call.deadline.is_none() => Some(stream),
            _ => None,
        })
    }

    /// A number that no other call in the run uses. It is greater than every member id, so it never names a member.
    pub fn unique_number(&self, client: u8) -> u64 {
        (u64::from(self.call_count) + 1) << 8 | u64::from(client)
    }

    /// A value that no other call in the run uses.
    pub fn unique_value(&self, client: u8) -> Bytes {
        format!("e{client}.{}", self.call_count).into()
    }
}

/// Encodes a gRPC message with the flag "compressed". The gzip data is one stored (uncompressed) block. Returns `None`
/// if the message is too long for one block.
fn gzip_message(message: &[u8]) -> Option<Vec<u8>> {
    // The gzip header, followed by the first byte of a final stored block.
    const HEAD: [u8; 11] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff, 1];
    let length = u16::try_from(message.len()).ok()?;
    let trailer = [crc32fast::hash(message), length.into()].map(u32::to_le_bytes).concat();
    let gzip = [&HEAD[..], &length.to_le_bytes(), &(!length).to_le_bytes(), message, &trailer].concat();
    Some([&[1][..], &(gzip.len() as u32).to_be_bytes(), &gzip].concat())
}

impl Driver<'_> {
    /// Starts a call whose replies, which have the type `R`, are only checked by the oracle.
    pub(super) fn call<R: Message + Default + Debug>(
        &mut self,
        client: u8,
        method: Method,
        requests: &[impl Message + Debug],
        query: Query,
    ) {
        self.call_then::<R>(client, method, requests, query, |_, _| {});
    }

    /// Starts a call, and calls `then` with each reply or failure that the oracle accepts.
    pub(super) fn call_then<R: Message + Default + Debug>(
        &mut self,
        client: u8,
        method: Method,
        requests: &[impl Message + Debug],
        query: Query,
        then: impl Fn(&mut Driver<'_>, Reply<R>) + 'static,
    ) {
        let text = self
            .world
            .is_traced()
            .then(|| requests.iter().map(|request| summarize(request)).collect::<Vec<_>>().join("; "));
        let requests = requests.iter().map(Message::encode_to_vec).collect();
        let has_reply = Cell::new(false);
        let on_reply = move |driver: &mut Driver<'_>, context: &Context, reply: Reply<Bytes>, is_valid| {
            let reply = decode::<R>(&reply);
            let is_first = !has_reply.replace(true);
            match &reply {
                _ if !is_first => {}
                Ok(_) => driver.world.outcome.counters.count(Counter::AllReplied),
                Err(Failure::Rejected(..) | Failure::Error(..)) => {
                    driver.world.outcome.counters.count(Counter::AllNotDone)
                }
                Err(Failure::Unknown(..)) => {}
            }
            if driver.world.is_traced() {
                driver.trace_reply(context, is_first, reply.as_ref().map(|reply| summarize(reply)));
            }
            if is_valid {
                then(driver, reply);
            }
        };
        let context = self.start_call(client, method, requests, text, Rc::new(on_reply));
        self.report_to_oracles(EtcdEvent::Called { context, query });
    }

    fn start_call(
        &mut self,
        client: u8,
        method: Method,
        requests: Vec<Vec<u8>>,
        text: Option<String>,
        on_reply: ReplyHandler,
    ) -> Context {
        self.world.outcome.counters.count(Counter::EtcdCalls);
        self.world.outcome.operations += 1;
        self.etcd_client(client).call_count += 1;
        let now = self.world.now();
        let number = self.etcd_client(client).call_count;
        let agent = method.position.map(super::operations::user_agent_for_position);
        let mut headers = Vec::from_iter(agent.as_deref().map(|agent| ("user-agent", agent)));
        let token = self.etcd_client(client).token.clone().filter(|_| method.headers.is_empty());
        headers.extend(method.headers);
        headers.extend(token.as_ref().map(|(token, _)| ("authorization", &token[..])));
        let timeout = match method.timeout {
            Timeout::ClientDeadline => Some(self.world.scenario.cluster.client_deadline),
            Timeout::After(duration) => Some(duration),
            Timeout::Never => None,
        };
        let (connection, transport, options) = self.send_requests(client, (&method, timeout), headers, &requests);
        let is_json = matches!(transport, Transport::Json { .. });
        let context = Context {
            client,
            id: number,
            oracle: method.oracle,
            is_tenant: self.world.is_tenant(client),
            node: self.state().connections[connection].node,
            path: method.path,
            options,
            began_at: now,
            executed_revision_at_start: executed_revision(self.world),
            executed_index_at_start: self.world.oracles.model.last_index(),
            compacted: self.state().check.compacted,
            applied: self.applied_index_at_member(connection),
            token: token.map(|(_, index)| index),
            number: method.position.is_none().then_some(OPERATIONS_MAX + number),
        };
        if let Some(text) = text {
            let name = method.path.rsplit('/').next().unwrap_or_default();
            let request = format!("{text} (etcd {name} at {}{})", context.node, if is_json { " as JSON" } else { "" });
            let record = method.position.map(|position| &self.world.records[position]);
            let (number, origin) =
                record.map_or((OPERATIONS_MAX + number, Origin::Workload), |record| (record.number, record.origin));
            let needs_quorum = method.position.is_some_and(|position| !self.world.history.operations()[position].stale);
            self.world.trace(TraceEvent::OperationBegan { client, number, request, origin, needs_quorum });
        }
        let deadline = timeout.map(|timeout| now + timeout);
        self.etcd_client(client).calls.push(Call { context, method, transport, deadline, on_reply });
        self.wake_etcd_client(client);
        context
    }

    /// Sends the requests in one of the encodings that the scenario allows. Returns the index of the connection that
    /// carries them, the transport of the call, and the options in its headers.
    fn send_requests(
        &mut self,
        client: u8,
        (method, timeout): (&Method, Option<Nanos>),
        mut headers: Vec<(&'static str, &str)>,
        requests: &[Vec<u8>],
    ) -> (usize, Transport, CallOptions) {
        let workload = self.world.scenario.workload.etcd;
        let number = self.etcd_client(client).call_count;
        let random_bits = self.world.choose.u64(Stream::Etcd, &[u64::from(client), 0, u64::from(number)]);
        let variant = if workload.varies_encodings { (random_bits >> 32) as usize % 8 } else { 0 };
        if method.is_json || workload.uses_json && random_bits.is_multiple_of(3) && json::supports_method(method.path) {
            let connection = self.open_etcd_connection(client);
            headers.extend(if method.is_json { &[] } else { json::ALLOWED_ORIGIN_HEADERS[variant / 2] });
            let mut request = json::request(method.path, &headers, &requests[0], variant % 2 == 1);
            let split_at = if variant == 0 { 0 } else { (random_bits >> 40) as usize % request.len() };
            self.send_to_member(connection, request.split_to(split_at));
            self.send_to_member(connection, request);
            return (connection, Transport::Json { connection }, CallOptions::default());
        }
        let is_compressed = variant == 1;
        let varies_arguments = self.world.scenario.workload.varies_arguments;
        let options = CallOptions {
            requires_leader: random_bits.is_multiple_of(4),
            is_go_client: (random_bits >> 16).is_multiple_of(2),
            timeout: timeout.filter(|_| varies_arguments && (random_bits >> 20).is_multiple_of(2)),
        };
        let version = if varies_arguments { GO_CLIENT_VERSIONS[(random_bits >> 24) as usize % 4] } else { "3.5" };
        let timeout_text = options.timeout.map(|timeout| format!("{}m", timeout.0.div_ceil(Nanos::millis(1).0)));
        // The new list has a shorter lifetime, so that it can borrow `timeout_text`.
        let mut headers = headers;
        headers.extend(timeout_text.as_deref().map(|text| ("grpc-timeout", text)));
        headers.extend(options.requires_leader.then_some(("hasleader", "true")));
        headers.extend(options.is_go_client.then_some(("client-api-version", version)));
        headers.extend(is_compressed.then_some(("grpc-encoding", "gzip")));
        let (connection, mut stream) = self.open_grpc_call(client, method.path, &headers);
        for request in requests {
            match is_compressed.then(|| gzip_message(request)).flatten() {
                Some(bytes) => stream.send_bytes(bytes),
                None => stream.send_encoded(request),
            }
        }
        // Only the watch stream stays open for later requests.
        if method.path != WATCH {
            stream.close();
        }
        (connection, Transport::Grpc(stream), options)
    }

    fn open_grpc_call(&mut self, client: u8, path: &str, headers: &[(&'static str, &str)]) -> (usize, ClientCall) {
        loop {
            if self.etcd_client(client).grpc.is_none() {
                let window = Some(self.world.scenario.workload.etcd.buffer_bytes).filter(|bytes| *bytes > 0);
                let grpc = Client::with_windows("http://ios", window.unwrap_or(WINDOW_BYTES), WINDOW_BYTES);
                self.etcd_client(client).grpc = Some((self.open_etcd_connection(client), grpc));
            }
            let (connection, grpc) =
                self.etcd_client(client).grpc.as_mut().expect("a missing connection was just opened");
            match grpc.open(path, headers) {
                Ok(Some(stream)) => return (*connection, stream),
                // This connection accepts no more calls. The loop terminates, because a new connection accepts at
                // least one call.
                Ok(None) | Err(_) => self.disconnect_etcd_client(client),
            }
        }
    }

    #[cold]
    fn trace_reply(&mut self, context: &Context, is_first: bool, reply: Result<String, &Failure>) {
        let (client, Some(number)) = (context.client, context.number) else { return };
        let (outcome, text) = match reply {
            Ok(text) if !is_first => {
                return self.world.trace_client_action(client, "etcd", || format!("receives {text}"));
            }
            Ok(text) => (Outcome::Done { revision: None, answers: Vec::new() }, text),
            Err(Failure::Rejected(_, text) | Failure::Error(_, text)) => (Outcome::NotDone, text.clone()),
            Err(Failure::Unknown(_, text)) => (Outcome::Unknown, text.clone()),
        };
        if !is_first {
            return self.world.trace_client_action(client, "etcd", || format!("sees the end of a stream: {text}"));
        }
        self.world.trace(TraceEvent::OperationEnded { client, number, outcome, reason: Some(text) });
    }

    pub(super) fn wake_etcd_client(&mut self, client: u8) {
        self.schedule_etcd_client(client, self.world.now());
    }

    pub(super) fn schedule_etcd_client(&mut self, client: u8, at: Time) {
        if let Some(state) = self.state().clients.get(usize::from(client)) {
            let timer = state.timer;
            self.etcd_client(client).timer =
                timer.scheduled_no_later_than(self.world, at, EtcdStep::ClientIteration { client });
        }
    }

    /// Runs one iteration of a client: handles the replies and timeouts of its calls, and sends its pending bytes.
    pub(super) fn run_etcd_client_iteration(&mut self, client: u8) {
        self.etcd_client(client).timer = Timer::default();
        if self.world.clients[usize::from(client)].paused {
            return;
        }
        self.resume_watches(client);
        let mut should_disconnect = !self.receive_grpc(client);
        let mut call_index = 0;
        while call_index < self.etcd_client(client).calls.len() {
            let Some(reply) = self.poll_call(client, call_index) else {
                call_index += 1;
                continue;
            };
            // Like a load balancer, the client may reconnect after a member has been unavailable.
            let is_unavailable = matches!(
                reply,
                Err(Failure::Rejected(reason, _) | Failure::Unknown(reason, _)) if reason != Reason::CallClosed
            );
            should_disconnect |=
                is_unavailable && (self.world.phase != Phase::Safety || self.world.now().0.is_multiple_of(2));
            self.handle_reply(client, call_index, reply);
        }
        if should_disconnect {
            self.disconnect_etcd_client(client);
        } else if let Some((connection, grpc)) = &mut self.etcd_client(client).grpc {
            // An error can be ignored here, because it comes up again in a later iteration.
            let _ = grpc.advance();
            let connection = *connection;
            let bytes = grpc.take_output();
            self.send_to_member(connection, bytes);
        }
        let state = self.etcd_client(client);
        if let Some(at) = state.calls.iter().filter_map(|call| call.deadline).chain(state.resume_at).min() {
            self.schedule_etcd_client(client, at.max(self.world.now()));
        }
    }

    /// Passes received bytes to HTTP/2. Returns false if the client should drop the connection.
    fn receive_grpc(&mut self, client: u8) -> bool {
        let phase = self.world.phase;
        let stable_members = self.world.budget.stable_members();
        let State { clients, connections, .. } = self.state_mut();
        let Some((connection, grpc)) = &mut clients[usize::from(client)].grpc else { return true };
        let connection = &mut connections[*connection];
        let is_open = connection.received.is_empty() || {
            grpc.receive(&mem::take(&mut connection.received));
            grpc.advance().is_ok()
        };
        // After the safety phase, only the stable members must make progress, so the client leaves any other member.
        let should_leave_member = phase != Phase::Safety && !stable_members.contains(connection.node);
        is_open && !connection.is_closed && !should_leave_member
    }

    /// The next reply of a call, or its failure.
    fn poll_call(&mut self, client: u8, call_index: usize) -> Option<Result<Bytes, Failure>> {
        let now = self.world.now();
        let State { clients, connections, .. } = self.state_mut();
        let call = &mut clients[usize::from(client)].calls[call_index];
        let reply = match &mut call.transport {
            Transport::Grpc(stream) => stream.poll_encoded(),
            Transport::Json { connection }
                if connections[*connection].is_closed
                    || json::http2_response(&connections[*connection].received).is_some() =>
            {
                let reply = json::reply(call.method.path, &connections[*connection].received);
                Poll::Ready(reply.map(Some))
            }
            Transport::Json { .. } => Poll::Pending,
        };
        match reply {
            Poll::Ready(Ok(Some(message))) => {
                if call.method.path == WATCH
                    && let Some(failure) = token_rejection(&message)
                {
                    return Some(Err(failure));
                }
                let is_json = matches!(call.transport, Transport::Json { .. });
                sometimes!(self.world.outcome, EtcdJson, is_json);
                Some(Ok(message))
            }
            Poll::Ready(Ok(None)) if call.method.is_stream => Some(Err(Failure::call_closed())),
            Poll::Ready(Ok(None)) => Some(Err(Failure::Error(Reason::Other, "the call ends without a reply".into()))),
            Poll::Ready(Err(error)) => Some(Err(Failure::of(error))),
            Poll::Pending if call.deadline.is_none_or(|at| at > now) => None,
            Poll::Pending if call.method.timeout == Timeout::ClientDeadline => {
                Some(Err(Failure::Unknown(Reason::Other, "timeout".into())))
            }
            Poll::Pending => Some(Err(Failure::call_closed())),
        }
    }

    /// Handles a reply or a failure. Removes the call, unless it is a stream that continues.
    fn handle_reply(&mut self, client: u8, call_index: usize, reply: Result<Bytes, Failure>) {
        let call = &self.etcd_client(client).calls[call_index];
        let context = call.context;
        let on_reply = call.on_reply.clone();
        if reply.is_err() || !call.method.is_stream {
            let call = self.etcd_client(client).calls.remove(call_index);
            self.drop_call(call);
        }
        if matches!(reply, Ok(_) | Err(Failure::Error(..))) {
            self.world.outcome.coverage.record_method(context.path);
            self.world.fold_digest(reply.as_ref().map_or(0, |bytes| xxhash_rust::xxh3::xxh3_64(bytes)));
        }
        let is_valid = self.report_to_oracles(EtcdEvent::Replied { context, reply: reply.clone() });
        if let Err(Failure::Rejected(Reason::NoUser | Reason::InvalidToken, _)) = reply {
            self.renew_token(client);
        }
        on_reply(self, &context, reply, is_valid);
    }

    /// Releases the transport of a call. A JSON call closes its connection. An unfinished gRPC call is cancelled just
    /// by being dropped.
    fn drop_call(&mut self, call: Call) {
        if let Transport::Json { connection } = call.transport {
            self.close_client_end(connection);
        }
    }

    /// Reports to the oracles each call that is waiting only for its gateway: no bytes are in flight, neither side is
    /// paused, and neither side has an iteration due.
    pub(super) fn report_awaited_calls(&mut self) {
        let now = self.world.now();
        let mut awaited = Vec::new();
        for (state, client) in
            self.state().clients.iter().zip(&self.world.clients).filter(|_| self.world.liveness.settles_at.is_none())
        {
            for call in state.calls.iter().filter(|_| !client.paused && !state.timer.is_due(now)) {
                let connection = match call.transport {
                    Transport::Grpc(_) => state.grpc.as_ref().map(|(connection, _)| *connection),
                    Transport::Json { connection } => Some(connection),
                };
                let gateway = self.state().gateways.get(&call.context.node);
                let is_idle = connection.is_some_and(|connection| self.state().connections[connection].is_idle())
                    && gateway.is_some_and(|gateway| !gateway.timer.is_due(now))
                    && !self.world.processes[usize::from(call.context.node.0)].paused;
                awaited.extend(is_idle.then_some(call.context));
            }
        }
        for context in awaited {
            self.report_to_oracles(EtcdEvent::Awaited(context));
        }
    }

    /// Closes a client's gRPC connection, and fails the calls on it.
    pub(super) fn disconnect_etcd_client(&mut self, client: u8) {
        let Some((connection, _)) =
            self.state_mut().clients.get_mut(usize::from(client)).and_then(|state| state.grpc.take())
        else {
            return;
        };
        self.close_client_end(connection);
        let is_grpc = |call: &Call| matches!(call.transport, Transport::Grpc(_));
        while let Some(call_index) = self.etcd_client(client).calls.iter().position(is_grpc) {
            self.handle_reply(
                client,
                call_index,
                Err(Failure::Unknown(Reason::Other, "the connection is closed".into())),
            );
        }
        self.wake_etcd_client(client);
    }

    /// Forgets the calls, watches and leases of a client whose process has died.
    pub(super) fn restart_etcd_client(&mut self, client: u8) {
        let Some(state) = self.state_mut().clients.get_mut(usize::from(client)) else { return };
        state.resume_at = None;
        state.lease_holder = LeaseHolder::default();
        mem::take(&mut state.calls).into_iter().for_each(|call| self.drop_call(call));
    }
}
