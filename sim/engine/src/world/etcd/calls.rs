//! The driver of an etcd client: its connection, its calls and their timeouts, and the checks of all replies.
//!
//! A client has one gRPC connection, and opens it on demand. A JSON call has a connection of its own. The client never
//! retries a call, so a write that takes effect twice is a bug in the gateway.

use super::{EtcdStep, Timer, ensure, json, leases::LeaseHolder, reason::Reason, watches::Watches};
use crate::{
    choice::Stream,
    coverage::sometimes,
    oracle::Oracle,
    outcome::Counter,
    scenario::check::OPERATIONS_MAX,
    world::{Phase, World, client::Origin, trace_event::TraceEvent},
};
use bytes::Bytes;
use iosdb_checker::history::Outcome;
use iosdb_core::{Index, NodeId, Span, Time};
use iosdb_gateway::{
    Code,
    client::{CallError, Client, ClientCall},
    messages::etcdserverpb::AuthDisableResponse,
};
use prost::Message;
use std::{fmt::Debug, mem, rc::Rc, task::Poll};

/// The HTTP/2 flow control window of every connection, and the default window of a stream.
const WINDOW_BYTES: u32 = 1 << 20;

/// The result of a check: the text of the violation, if there is one.
pub(super) type Verdict = Result<(), String>;

/// Why a call has no reply.
#[derive(Clone, Debug)]
pub(super) enum Failure {
    /// The cluster cannot serve the call now, or denies the caller. The call was not executed.
    Refused(Reason, String),
    /// The call has timed out or lost its connection, or its stream has ended.
    Unknown(Reason, String),
    /// An error specific to the request. The error is a violation unless the call's check can explain it.
    Error(Reason, String),
}

impl Failure {
    fn of(CallError { code, text }: CallError) -> Self {
        match Reason::of(&text) {
            reason if reason.is_refusal() => Self::Refused(reason, text),
            reason if code == Code::Unavailable => Self::Unknown(reason, text),
            reason => Self::Error(reason, text),
        }
    }

    fn call_ended() -> Self {
        Self::Unknown(Reason::CallEnded, "the call has ended".into())
    }

    pub fn is_denial(&self) -> bool {
        matches!(self, Self::Refused(reason, _) if reason.is_denial())
    }

    /// Accepts `Refused` and `Unknown`, which can happen to any call.
    pub fn check(&self) -> Verdict {
        match self {
            Self::Error(_, text) => Err(format!("the error {text:?} has no cause")),
            Self::Refused(..) | Self::Unknown(..) => Ok(()),
        }
    }

    /// Whether this is an `Error` with this reason.
    pub fn is(&self, reason: Reason) -> bool {
        matches!(self, Self::Error(actual, _) if *actual == reason)
    }
}

/// A call, and the state of the cluster at its start.
#[derive(Clone, Copy)]
pub(super) struct Context {
    pub client: u8,
    pub node: NodeId,
    pub path: &'static str,
    pub began_at: Time,
    /// The highest revision that any member had executed. A linearizable reply cannot be older.
    pub executed: i64,
    /// The highest index that any member had executed.
    pub executed_index: Index,
    /// The store was compacted at least up to this revision.
    pub compacted: i64,
    /// The member `node` had applied at least this index.
    pub applied: Index,
    /// The log index at which the call's token was issued.
    pub token: Option<Index>,
    /// The call's number in the trace. `None` if the call is a workload operation, because the trace then uses the
    /// operation's number.
    pub number: Option<u32>,
}

impl Context {
    /// Checks that a reply's revision is at least the highest one that was executed before the call began.
    pub fn check_fresh(&self, revision: i64) -> Verdict {
        ensure!(revision >= self.executed, "revision {revision} is stale: {} was executed before", self.executed);
        Ok(())
    }
}

/// How a call is made.
pub(super) struct Method {
    pub path: &'static str,
    pub oracle: Oracle,
    /// Whether the call has several replies. If so, the end of the stream is passed to the call's check as a `Failure`.
    pub is_stream: bool,
    pub timeout: Timeout,
    /// If the call is a workload operation, its position in the run's history of operations.
    pub position: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Timeout {
    /// The scenario's `client_deadline`.
    Usual,
    After(Span),
    /// No timeout. A unary call must still end, at the latest during the run's liveness phase.
    Never,
}

impl Method {
    pub fn unary(path: &'static str) -> Self {
        Self { path, oracle: Oracle::Etcd, is_stream: false, timeout: Timeout::Usual, position: None }
    }

    pub fn stream(path: &'static str) -> Self {
        Self { is_stream: true, ..Self::unary(path) }
    }
}

type Check = Rc<dyn Fn(&mut World, &Context, Result<Bytes, Failure>) -> Verdict>;

struct Call {
    context: Context,
    method: Method,
    transport: Transport,
    deadline: Option<Time>,
    check: Check,
}

enum Transport {
    Grpc(ClientCall),
    Json { connection: usize },
}

#[derive(Default)]
pub(super) struct EtcdClient {
    grpc: Option<(usize, Client)>,
    calls: Vec<Call>,
    /// The number of calls so far. A restart of the client does not reset it.
    call_count: u32,
    pub timer: Timer,
    pub watches: Watches,
    pub holder: LeaseHolder,
    /// The client's authentication token, and the log index at which it was issued.
    pub token: Option<(String, Index)>,
}

impl EtcdClient {
    /// The path of a pending unary call that has no timeout.
    pub fn waiting_call(&self) -> Option<&'static str> {
        self.calls.iter().find(|call| call.deadline.is_none() && !call.method.is_stream).map(|call| call.method.path)
    }

    pub fn is_calling(&self, path: &str) -> bool {
        self.calls.iter().any(|call| call.method.path == path)
    }

    /// The open stream of a method.
    pub fn stream(&mut self, path: &str) -> Option<&mut ClientCall> {
        self.calls.iter_mut().find_map(|call| match &mut call.transport {
            Transport::Grpc(stream) if call.method.path == path => Some(stream),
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

/// Formats a message without spaces. Omits `cluster_id`, `raft_term`, and fields that have their default value.
pub(super) fn brief(message: &dyn Debug) -> String {
    let text = format!("{message:?}").replace(' ', "").replace("b\"", "\"");
    let mut brief = String::new();
    for part in text.split_inclusive([',', '{', '}']) {
        let field = part.trim_end_matches([',', '}']);
        let is_default = [":0", ":false", ":\"\"", ":None", ":[]"].iter().any(|default| field.ends_with(default));
        if !is_default && !["cluster_id:", "raft_term:"].iter().any(|name| field.starts_with(name)) {
            brief.push_str(part);
        } else if part.ends_with('}') {
            brief.push('}');
        }
    }
    brief.replace(",}", "}")
}

impl World {
    /// Starts a call of `method` by `client`. `check` sees each reply, or the failure of the call.
    pub(super) fn call<R: Message + Default + Debug>(
        &mut self,
        client: u8,
        method: Method,
        requests: &[impl Message + Debug],
        check: impl Fn(&mut World, &Context, Result<R, Failure>) -> Verdict + 'static,
    ) {
        let text = self.listener.is_some().then(|| requests.iter().map(|it| brief(it)).collect::<Vec<_>>().join(" "));
        let requests = requests.iter().map(Message::encode_to_vec).collect();
        let is_stream = method.is_stream;
        let check = move |world: &mut World, context: &Context, reply: Result<Bytes, Failure>| {
            let reply = reply
                .and_then(|bytes| R::decode(bytes).map_err(|error| Failure::Error(Reason::Other, error.to_string())));
            if world.listener.is_some() {
                world.trace_reply(context, is_stream, reply.as_ref().map(|reply| brief(reply)));
            }
            check(world, context, reply)
        };
        self.start_call(client, method, requests, text, Rc::new(check));
    }

    fn start_call(&mut self, client: u8, method: Method, requests: Vec<Vec<u8>>, text: Option<String>, check: Check) {
        self.outcome.counters.count(Counter::EtcdCalls);
        self.etcd_client(client).call_count += 1;
        let (now, number) = (self.now(), self.etcd_client(client).call_count);
        let random_bits = self.choose.u64(Stream::Etcd, &[u64::from(client), 0, u64::from(number)]);
        let agent = method.position.map(super::operations::agent_of_position);
        let mut headers = Vec::from_iter(agent.as_deref().map(|agent| ("user-agent", agent)));
        let token = self.etcd_client(client).token.clone();
        headers.extend(token.as_ref().map(|(token, _)| ("authorization", &token[..])));
        let is_json =
            self.scenario.workload.etcd.uses_json && random_bits.is_multiple_of(3) && json::serves(method.path);
        let (connection, transport) = if is_json {
            let connection = self.open_etcd_connection(client);
            self.send_segment(connection, true, json::request(method.path, &headers, &requests[0]));
            (connection, Transport::Json { connection })
        } else {
            headers.extend(random_bits.is_multiple_of(4).then_some(("hasleader", "true")));
            let (connection, mut stream) = self.open_grpc_call(client, method.path, &headers);
            requests.iter().for_each(|request| stream.send_encoded(request));
            // Only the watch stream stays open for later requests.
            if method.path != super::watches::WATCH {
                stream.close();
            }
            (connection, Transport::Grpc(stream))
        };
        let context = Context {
            client,
            node: self.etcd.connections[connection].node,
            path: method.path,
            began_at: now,
            executed: self.executed_revision(),
            executed_index: self.oracles.model.last_index(),
            compacted: self.etcd.compacted,
            applied: self.applied_index_at_member(connection),
            token: token.map(|(_, index)| index),
            number: method.position.is_none().then_some(OPERATIONS_MAX + number),
        };
        if let Some(text) = text {
            let name = method.path.rsplit('.').next().unwrap_or_default();
            let request = format!("etcd {name} at {}{} {text}", context.node, if is_json { " as JSON" } else { "" });
            let record = method.position.map(|position| &self.records[position]);
            let (number, origin) =
                record.map_or((OPERATIONS_MAX + number, Origin::Workload), |record| (record.number, record.origin));
            self.trace(TraceEvent::OperationBegan { client, number, request, origin, is_etcd_call: true });
        }
        let deadline = match method.timeout {
            Timeout::Usual => Some(now + self.scenario.cluster.client_deadline),
            Timeout::After(span) => Some(now + span),
            Timeout::Never => None,
        };
        self.etcd_client(client).calls.push(Call { context, method, transport, deadline, check });
        self.wake_etcd_client(client);
    }

    fn open_grpc_call(&mut self, client: u8, path: &str, headers: &[(&'static str, &str)]) -> (usize, ClientCall) {
        loop {
            if self.etcd_client(client).grpc.is_none() {
                let window = Some(self.scenario.workload.etcd.buffer_bytes).filter(|bytes| *bytes > 0);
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
    fn trace_reply(&mut self, context: &Context, is_stream: bool, reply: Result<String, &Failure>) {
        let (client, Some(number)) = (context.client, context.number) else { return };
        let (outcome, text) = match reply {
            Ok(text) if is_stream => return self.trace_claim(client, "etcd", || format!("receives {text}")),
            Ok(text) => (Outcome::Done { revision: None, answers: Vec::new() }, text),
            Err(Failure::Refused(_, text) | Failure::Error(_, text)) => (Outcome::NotDone, text.clone()),
            Err(Failure::Unknown(_, text)) => (Outcome::Unknown, text.clone()),
        };
        self.trace(TraceEvent::OperationEnded { client, number, outcome, why: Some(text) });
    }

    pub(in crate::world) fn wake_etcd_client(&mut self, client: u8) {
        self.schedule_etcd_client(client, self.now());
    }

    pub(super) fn schedule_etcd_client(&mut self, client: u8, at: Time) {
        if let Some(state) = self.etcd.clients.get_mut(usize::from(client)) {
            state.timer.set(&mut self.queue, at, EtcdStep::ClientTurn { client });
        }
    }

    /// Runs one turn of a client: it handles the replies and timeouts of its calls, and sends its pending bytes.
    pub(super) fn run_etcd_client_turn(&mut self, client: u8) {
        self.etcd_client(client).timer = Timer::default();
        if self.clients[usize::from(client)].paused {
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
            let is_unavailable =
                matches!(reply, Err(Failure::Refused(why, _) | Failure::Unknown(why, _)) if why != Reason::CallEnded);
            should_disconnect |= is_unavailable && (self.phase != Phase::Safety || self.now().0.is_multiple_of(2));
            self.handle_reply(client, call_index, reply);
        }
        if should_disconnect {
            self.disconnect_etcd_client(client);
        } else if let Some((connection, grpc)) = &mut self.etcd_client(client).grpc {
            // An error can be ignored here, because it comes up again in a later turn.
            let _ = grpc.advance();
            let (connection, bytes) = (*connection, grpc.take_output());
            self.send_segment(connection, true, bytes);
        }
        let state = self.etcd_client(client);
        if let Some(at) = state.calls.iter().filter_map(|call| call.deadline).chain(state.watches.resume_at).min() {
            self.schedule_etcd_client(client, at.max(self.now()));
        }
    }

    /// Passes received bytes to HTTP/2. Returns false if the client should drop the connection.
    fn receive_grpc(&mut self, client: u8) -> bool {
        let Some((connection, grpc)) = &mut self.etcd.clients[usize::from(client)].grpc else { return true };
        let connection = &mut self.etcd.connections[*connection];
        let is_open = connection.received.is_empty() || {
            grpc.receive(&mem::take(&mut connection.received));
            grpc.advance().is_ok()
        };
        // After the safety phase, only the stable members must make progress, so the client leaves any other member.
        let should_leave_member =
            self.phase != Phase::Safety && !self.budget.stable_members().contains(connection.node);
        is_open && !connection.has_ended && !should_leave_member
    }

    /// The next reply of a call, or its failure.
    fn poll_call(&mut self, client: u8, call_index: usize) -> Option<Result<Bytes, Failure>> {
        let call = &mut self.etcd.clients[usize::from(client)].calls[call_index];
        let reply = match &mut call.transport {
            Transport::Grpc(stream) => stream.poll_encoded(),
            Transport::Json { connection } if self.etcd.connections[*connection].has_ended => {
                let reply = json::reply(call.method.path, &self.etcd.connections[*connection].received);
                sometimes!(self.outcome, EtcdJson, reply.is_ok());
                Poll::Ready(reply.map(Some))
            }
            Transport::Json { .. } => Poll::Pending,
        };
        match reply {
            Poll::Ready(Ok(Some(message))) => Some(Ok(message)),
            Poll::Ready(Ok(None)) if call.method.is_stream => Some(Err(Failure::call_ended())),
            Poll::Ready(Ok(None)) => Some(Err(Failure::Error(Reason::Other, "the call ends without a reply".into()))),
            Poll::Ready(Err(error)) => Some(Err(Failure::of(error))),
            Poll::Pending if call.deadline.is_none_or(|at| at > self.queue.now()) => None,
            Poll::Pending if call.method.timeout == Timeout::Usual => {
                Some(Err(Failure::Unknown(Reason::Other, "timeout".into())))
            }
            Poll::Pending => Some(Err(Failure::call_ended())),
        }
    }

    /// Checks a reply or a failure. Removes the call, unless it is a stream that continues.
    fn handle_reply(&mut self, client: u8, call_index: usize, reply: Result<Bytes, Failure>) {
        let call = &self.etcd_client(client).calls[call_index];
        let (context, oracle, check) = (call.context, call.method.oracle, call.check.clone());
        if reply.is_err() || !call.method.is_stream {
            let call = self.etcd_client(client).calls.remove(call_index);
            self.drop_call(call);
        }
        if matches!(reply, Ok(_) | Err(Failure::Error(..))) {
            self.outcome.checks.count(oracle);
            self.outcome.marks.record_method(context.path);
            self.fold_digest(reply.as_ref().map_or(0, |bytes| xxhash_rust::xxh3::xxh3_64(bytes)));
        }
        if let Err(Failure::Refused(reason, _)) = reply {
            let has_only_quota = self.scenario.may_refuse_puts() && !self.scenario.workload.alarms;
            sometimes!(self.outcome, EtcdAboveQuota, has_only_quota && reason == Reason::NoSpace);
            sometimes!(self.outcome, EtcdCorruptAlarm, reason == Reason::Corrupt);
            if reason == Reason::Corrupt {
                self.check_corrupt_alarm_was_active(&context);
            }
        }
        let is_denied = reply.as_ref().is_err_and(Failure::is_denial);
        // In a run with users, every client except the administrator is a tenant. Only a tenant may be denied.
        let rights_verdict = match self.is_tenant(client) {
            true => self.check_etcd_rights(&context, reply.as_ref().err()),
            false if is_denied => Err("the call is denied".into()),
            false => Ok(()),
        };
        if let Err(why) = rights_verdict {
            self.report_violation(
                Oracle::Rights,
                format!("c{client} calls {} at {}: {why}", context.path, context.node),
            );
        }
        let header_verdict = reply.as_ref().map_or(Ok(()), |bytes| self.check_header(&context, bytes));
        if let Err(why) = header_verdict.and_then(|()| check(self, &context, reply)) {
            self.report_violation(oracle, format!("c{client} calls {} at {}: {why}", context.path, context.node));
        }
    }

    /// Ends a call. A JSON call closes its connection. An unfinished gRPC call is cancelled just by being dropped.
    fn drop_call(&mut self, call: Call) {
        if let Transport::Json { connection } = call.transport {
            self.close_etcd_connection(connection, true);
        }
    }

    fn check_header(&self, context: &Context, reply: &Bytes) -> Verdict {
        // Every etcd reply has its header in field 1. `AuthDisableResponse` has only that field, so it can decode the
        // header of any reply.
        let header = AuthDisableResponse::decode(reply.clone()).ok().and_then(|reply| reply.header);
        let Some(header) = header.filter(|_| !context.path.starts_with("/grpc.health")) else { return Ok(()) };
        ensure!(header.member_id == u64::from(context.node.0) + 1, "the header names the member {}", header.member_id);
        let executed = self.executed_revision();
        ensure!(
            header.revision <= executed,
            "the header has revision {}, but the highest executed revision is {executed}",
            header.revision
        );
        Ok(())
    }

    /// Whether the member that serves the call knew a leader throughout the call. While a member knows no leader, some
    /// methods read that member's local state.
    pub(super) fn had_leader(&self, context: &Context) -> bool {
        self.etcd.leaderless_at.get(&context.node).is_none_or(|at| *at < context.began_at)
    }

    /// Whether the operation at this position of the history is a pending etcd call of the client.
    pub(in crate::world) fn is_etcd_call(&self, client: u8, position: usize) -> bool {
        let state = self.etcd.clients.get(usize::from(client));
        state.is_some_and(|state| state.calls.iter().any(|call| call.method.position == Some(position)))
    }

    /// Closes a client's gRPC connection, and fails the calls on it.
    pub(in crate::world) fn disconnect_etcd_client(&mut self, client: u8) {
        let Some((connection, _)) = self.etcd.clients.get_mut(usize::from(client)).and_then(|it| it.grpc.take()) else {
            return;
        };
        self.close_etcd_connection(connection, true);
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
    pub(in crate::world) fn restart_etcd_client(&mut self, client: u8) {
        let Some(state) = self.etcd.clients.get_mut(usize::from(client)) else { return };
        (state.watches, state.holder) = Default::default();
        mem::take(&mut state.calls).into_iter().for_each(|call| self.drop_call(call));
    }
}
