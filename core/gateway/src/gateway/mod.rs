//! Ties connections, calls and services together. A *call* is an invocation of a gRPC method, over gRPC or JSON.
//! Any other HTTP request is just called a *request* here, and the driver responds to it.

mod cancellation;
mod connections;
mod injection;
mod iteration;
mod logins;
mod memory;
mod streams;

use crate::{
    browsers::HttpRules,
    call_counts::{CallCounts, StartedCall},
    calls::{Calls, Traffic},
    compaction::{CompactionCause, Compactor, Retention},
    connection::{Connection, Scope},
    ids::{CallId, HttpOrigin, HttpRequestId, RequestId, StreamId},
    limits::{Limits, ReachedLimits},
    rejections::Rejections,
    sessions::StoreRequest,
    shared_replies::ReplyBodyCache,
    version::Version,
};
use bytes::Bytes;
use cancellation::Cancellations;
use http::{Request, Response};
use iosdb_core::{
    Caller, ConnectionId, Input, Time,
    client::{ExecutionMode, Outcome},
    fair::{FairQueue, Tenant},
    message::ClientResponse,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

/// An HTTP request outside the etcd API. The driver responds to it with [`Gateway::respond_to`].
#[derive(Debug)]
pub struct HttpRequest {
    pub id: HttpRequestId,
    pub scope: Scope,
    pub caller: Caller,
    pub request: Request<Bytes>,
}

/// A login or HTTP request that waits until its credentials are verified.
enum AwaitingAuth {
    Login(ConnectionId),
    Request(Box<HttpRequest>),
    /// A request whose body is still arriving.
    LongBody {
        stream: StreamId,
        is_json: bool,
    },
}

impl AwaitingAuth {
    fn stream(&self) -> Option<StreamId> {
        match self {
            Self::Login(_) => None,
            Self::Request(request) => {
                if let HttpOrigin::Client(stream) = request.id.0 {
                    Some(stream)
                } else {
                    None
                }
            }
            Self::LongBody { stream, .. } => Some(*stream),
        }
    }
}

/// Serves etcd clients at one member.
///
/// The driver calls [`Gateway::run_iteration`] after passing any input to the gateway, and at [`Gateway::deadline`].
/// Then the driver passes [`Gateway::take_inputs`] to the node, and sends the output of the connections that
/// [`Gateway::take_connections_with_output`] returns.
pub struct Gateway {
    limits: Limits,
    reached_limits: ReachedLimits,
    http_rules: Rc<HttpRules>,
    connections: BTreeMap<ConnectionId, Connection>,
    /// Connections that may have pending work.
    active_connections: BTreeSet<ConnectionId>,
    /// The active connections whose input has to wait for its share of the budget. Unauthenticated ones always wait.
    connections_to_parse: FairQueue<(Tenant, ConnectionId)>,
    connections_with_output: BTreeSet<ConnectionId>,
    /// Connections with messages that wait for [`Protocol::convert_messages`].
    connections_to_convert: FairQueue<(Tenant, ConnectionId)>,
    /// The sum of [`Connection::memory`].
    connection_memory: usize,
    closed_connections: Vec<(ConnectionId, String)>,
    cancellations: Cancellations,
    calls: Calls,
    shared_replies: ReplyBodyCache,
    stream_by_call: BTreeMap<CallId, (StreamId, StartedCall)>,
    call_by_stream: BTreeMap<StreamId, CallId>,
    requests: Vec<HttpRequest>,
    outcomes: Vec<(HttpRequestId, Outcome)>,
    awaiting_auth: BTreeMap<CallId, AwaitingAuth>,
    logins: Vec<(ConnectionId, Result<Caller, String>)>,
    released_traffic: Vec<(ConnectionId, Traffic)>,
    /// Requests that have no response yet, whether or not the driver has taken them. The value is the last store
    /// request that was executed for the HTTP request, if any.
    pending_requests: BTreeMap<StreamId, Option<RequestId>>,
    /// The number of calls and pending requests, by connection. Idle connections are not listed.
    in_flight_counts: BTreeMap<ConnectionId, usize>,
    response_counts: BTreeMap<u16, u64>,
    rejected_calls: u64,
    call_counts: CallCounts,
}

impl Gateway {
    /// `scheme` is the scheme of the members' URLs: `http` or `https`. `seed` seeds the jitter of retries.
    pub fn new(scheme: &'static str, limits: Limits, seed: u64) -> Self {
        let reached_limits = ReachedLimits::default();
        Self {
            limits,
            reached_limits: reached_limits.clone(),
            http_rules: Rc::default(),
            connections: BTreeMap::new(),
            active_connections: BTreeSet::new(),
            connections_to_parse: FairQueue::default(),
            connections_with_output: BTreeSet::new(),
            connections_to_convert: FairQueue::default(),
            connection_memory: 0,
            closed_connections: Vec::new(),
            cancellations: Cancellations::default(),
            calls: Calls::new(scheme, limits, reached_limits, seed),
            shared_replies: ReplyBodyCache::default(),
            outcomes: Vec::new(),
            awaiting_auth: BTreeMap::new(),
            logins: Vec::new(),
            released_traffic: Vec::new(),
            stream_by_call: BTreeMap::new(),
            call_by_stream: BTreeMap::new(),
            requests: Vec::new(),
            pending_requests: BTreeMap::new(),
            in_flight_counts: BTreeMap::new(),
            response_counts: BTreeMap::new(),
            rejected_calls: 0,
            call_counts: CallCounts::default(),
        }
    }

    pub fn with_http_rules(self, http_rules: HttpRules) -> Self {
        Self { http_rules: Rc::new(http_rules), ..self }
    }

    /// Reports this version of etcd to clients.
    pub fn with_version(mut self, version: Version) -> Self {
        self.calls.set_version(version);
        self
    }

    /// Sets the scheme of peer URLs, for members that were given only an address. The default is `http`.
    pub fn with_peer_scheme(mut self, scheme: &'static str) -> Self {
        self.calls.set_peer_scheme(scheme);
        self
    }

    /// Enables automatic compaction of the history.
    pub fn with_retention(mut self, retention: Retention) -> Self {
        self.calls.compactor = Some(Compactor::new(retention));
        self
    }

    /// Sets how much history fits into the memory that the clients leave. Automatic compaction keeps no more than that.
    pub fn limit_history(&mut self, bytes: u64) {
        if let Some(compactor) = &mut self.calls.compactor {
            compactor.spare_bytes = bytes;
        }
    }

    /// Number of automatic compactions that this member has made for this cause.
    pub fn compactions(&self, cause: CompactionCause) -> u64 {
        self.calls.compactor.as_ref().map_or(0, |compactor| compactor.count(cause))
    }

    /// The size of the history above which this gateway proposes a compaction. `None` if it never proposes one.
    pub fn compaction_threshold(&self) -> Option<u64> {
        self.calls.compactor.as_ref().map(Compactor::history_bytes_max)
    }

    pub fn http_rules(&self) -> &HttpRules {
        &self.http_rules
    }

    /// Number of open connections.
    pub fn connections(&self) -> usize {
        self.connections.len()
    }

    /// Number of open watches at the member.
    pub fn watches(&self) -> usize {
        self.calls.watch_count()
    }

    /// Number of watch events that the member has produced, and that are still queued for their streams.
    pub fn pending_events(&self) -> u64 {
        self.calls.pending_events()
    }

    /// Number of non-gRPC responses, by HTTP status.
    pub fn responses(&self) -> &BTreeMap<u16, u64> {
        &self.response_counts
    }

    /// Number of calls that the gateway or the cluster has rejected because of overload.
    pub fn rejected_calls(&self) -> u64 {
        self.rejected_calls
    }

    /// Number of rejected calls, watches and requests, per limit.
    pub fn rejections(&self) -> Rejections {
        self.reached_limits.rejections()
    }

    pub fn call_counts(&self) -> CallCounts {
        let mut counts = self.call_counts.clone();
        counts.services = self.calls.service_counts();
        counts
    }

    /// Takes the names of the [`Limits`] that have caused work to be split, deferred or rejected.
    pub fn take_reached_limits(&mut self) -> BTreeSet<&'static str> {
        self.reached_limits.take()
    }

    /// Takes the requests that the driver has to serve. It must eventually respond to each one.
    pub fn take_requests(&mut self) -> Vec<HttpRequest> {
        std::mem::take(&mut self.requests)
    }

    /// Sends the response to a request, unless its client has disconnected.
    pub fn respond_to(&mut self, id: HttpRequestId, response: Response<Bytes>) {
        match id.0 {
            HttpOrigin::ReadinessCheck(check) => self.calls.readiness_checked(check, response.status().is_success()),
            HttpOrigin::Client(stream) if self.pending_requests.remove(&stream).is_some() => {
                self.decrement_in_flight(stream.connection);
                if let Some(protocol) = self.protocol_mut(stream.connection) {
                    protocol.respond(stream.number, response);
                    self.active_connections.insert(stream.connection);
                }
            }
            HttpOrigin::Client(_) => {}
        }
    }

    /// Executes a request to the replicated service, so that the driver can respond to the HTTP request `id`.
    /// [`Gateway::take_outcomes`] returns its outcome after a later iteration, within the request timeout.
    pub fn execute(
        &mut self,
        now: Time,
        id: HttpRequestId,
        caller: Caller,
        execution_mode: ExecutionMode,
        payload: Bytes,
    ) {
        let deadline = now + self.calls.request_timeout();
        let request =
            self.calls.execute(now, id, StoreRequest { execution_mode, caller, payload, deadline, is_urgent: false });
        if let HttpOrigin::Client(stream) = id.0 {
            match self.pending_requests.get_mut(&stream) {
                Some(last_request) => *last_request = Some(request),
                None => self.calls.abandon_write(request),
            }
        }
    }

    /// The outcomes of [`Gateway::execute`].
    pub fn take_outcomes(&mut self) -> Vec<(HttpRequestId, Outcome)> {
        std::mem::take(&mut self.outcomes)
    }

    /// Whether [`Gateway::run_iteration`] has pending work.
    pub fn is_active(&self) -> bool {
        !self.active_connections.is_empty()
            || !self.connections_to_parse.is_empty()
            || !self.connections_to_convert.is_empty()
            || self.cancellations.is_pending()
            || self.calls.is_ready()
            || !self.logins.is_empty()
    }

    /// When [`Gateway::run_iteration`] is due even if nothing arrives.
    pub fn deadline(&self) -> Option<Time> {
        self.calls.deadline()
    }

    /// Appends the gateway's requests to the inputs of the node. The requests use [local](ConnectionId::is_local)
    /// connections. Every local connection belongs to the gateway.
    pub fn take_inputs(&mut self, node: &mut impl Extend<Input>) {
        self.calls.take_inputs(node);
    }

    /// Handles a response from the node on a local connection.
    pub fn on_node_response(&mut self, now: Time, connection: ConnectionId, response: ClientResponse) {
        self.calls.on_node_response(now, connection, response);
    }

    /// The node has closed a local connection.
    pub fn on_node_close(&mut self, now: Time, connection: ConnectionId) {
        self.calls.on_node_close(now, connection);
    }

    /// Ends all calls, and tells the clients to reconnect to another member.
    pub fn stop(&mut self, now: Time) {
        self.end_connections(now);
        self.active_connections.clear();
        self.connections_to_parse = FairQueue::default();
    }
}
