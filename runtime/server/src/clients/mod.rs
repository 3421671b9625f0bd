//! The client-facing side of a member: all its client listeners, each of which serves all protocols.
//!
//! ```text
//! listeners --> table of connections --+--> native frames ----------------+--> inputs of the node
//!                                      +--> gateway: all other protocols -+
//! ```
//! The core's [`Table`] decides on all limits, and a [`connection`] chooses its protocol by ALPN or by its first byte.
//! The methods in this file are the interface for the event loop, and exchange only types of [`crate::seam`] with it.
//!
//! Every loop iteration serves the other members before the clients. The work for clients is limited by the
//! iteration's [`Budget`].

mod certificate_checks;
mod connection;
pub(crate) mod fixture;
mod interception;
mod native;
mod receive;
mod send;
mod unauthenticated;
#[cfg(test)]
mod tests;
mod workers;

pub use iosdb_core::connections::ClientLimits;
pub(crate) use iosdb_core::connections::OVER_LIMIT_CONNECTIONS_MAX;
pub use workers::THREADS_MAX;
pub(crate) use workers::Workers;

use crate::{
    budget::{Activity, Budget},
    certificates::PortCertificates,
    gateway::{Gateway, LoginResult, Scope, Traffic},
    metrics::{Counter, Registry},
    seam::{ClientUsage, ConnectionStatus, NodeStatus, StatusDetail},
    source::EventSource,
};
use certificate_checks::CertificateChecks;
use connection::{Accepted, Connection, Protocol};
use iosdb_core::{
    ConnectionId, Input, Nanos, Time,
    connections::{Connection as _, Eviction, EvictionReason, NodeMemory, Table},
    fair::{FairQueue, Tenant},
    message::{ClientResponse, Rejections},
    wire::Encoder,
};
use iosdb_net::{
    Listener, LogLimiter, ReadBuffer,
    clock::{Clock, until},
};
use mio::{Events, Poll, event::Event};
use prometheus_client::metrics::counter::ConstCounter;
use std::{collections::VecDeque, io, time::Duration};
use unauthenticated::UnauthenticatedClients;

/// Number of failed handshakes that are logged before rate limiting begins. The number is above one, because the
/// failures might come from different clients.
const HANDSHAKE_LOG_BURST: u32 = 10;
/// How long to keep flushing responses after the node has stopped.
const SHUTDOWN_TIMEOUT: Nanos = Nanos::millis(500);
/// Maximum number of readiness events taken from one poll.
pub(crate) const EVENTS_PER_POLL: usize = 1024;

/// Metrics shared by all threads that serve clients.
#[derive(Clone)]
pub(crate) struct ClientMetrics {
    evictions: Counter,
    handshake_failures: Counter,
    plaintext_connections: Counter,
}

impl ClientMetrics {
    pub(crate) fn new(metrics: &Registry) -> Self {
        let help = "Connections closed to admit new ones, because they were idle or their IP address had the most";
        let evictions = metrics.counter("ios_client_connections_evicted_total", help);
        let help = "Client connections that do not use TLS, apart from those to the `metrics` address";
        let plaintext_connections = metrics.counter("ios_client_plaintext_connections_total", help);
        let help = "Failed TLS handshakes. The log shows the client's address and the reason";
        let handshake_failures = metrics.counter("ios_tls_handshake_failures_total", help);
        Self { evictions, handshake_failures, plaintext_connections }
    }
}

type ReadQueue = FairQueue<(Tenant, ConnectionId)>;

pub(crate) struct Clients {
    listeners: Vec<(Listener, Scope)>,
    /// Accepted connections that wait to be assigned to [workers]. `None` without workers.
    accepted_for_workers: Option<Vec<Accepted>>,
    table: Table<Connection>,
    gateway: Box<dyn Gateway>,
    /// The constant result of [`Gateway::injects_faults`].
    is_intercepted: bool,
    pub(crate) root_on_loopback: bool,
    /// False while the node is still reading its state from disk.
    is_open: bool,
    /// Whether the member is waiting with an empty data directory instead of opening its node.
    pub(crate) lacks_data: bool,
    /// Connections to read from. Some may be closed already.
    readable: ReadQueue,
    unauthenticated: UnauthenticatedClients,
    /// Connections with unsent responses, oldest response first. Some may be closed already.
    unsent: Vec<ConnectionId>,
    read_buffer: ReadBuffer,
    encoder: Encoder,
    /// Set only on the node's thread, which reports the status of the certificates.
    certificates: PortCertificates,
    certificate_checks: CertificateChecks,
    plaintext_connections: Counter,
    handshake_failures: Counter,
    handshake_log: LogLimiter,
    evictions: Counter,
    eviction_log: LogLimiter,
    rejection_log: LogLimiter,
    /// Limits the log lines about connections that were closed before they sent a request.
    unidentified_log: LogLimiter,
    error_log: LogLimiter,
}

impl Clients {
    /// Creates the client-facing side, without listeners, for a node that has not read its state from disk yet.
    pub(crate) fn new(limits: ClientLimits, gateway: Box<dyn Gateway>, metrics: ClientMetrics) -> Self {
        Self {
            listeners: Vec::new(),
            accepted_for_workers: None,
            table: Table::new(limits),
            is_intercepted: gateway.injects_faults(),
            gateway,
            root_on_loopback: false,
            is_open: false,
            lacks_data: false,
            readable: ReadQueue::default(),
            unauthenticated: UnauthenticatedClients::default(),
            unsent: Vec::new(),
            read_buffer: ReadBuffer::default(),
            encoder: Encoder::default(),
            certificates: PortCertificates::default(),
            certificate_checks: CertificateChecks::default(),
            plaintext_connections: metrics.plaintext_connections,
            handshake_failures: metrics.handshake_failures,
            handshake_log: LogLimiter::with_burst(HANDSHAKE_LOG_BURST),
            evictions: metrics.evictions,
            eviction_log: LogLimiter::default(),
            rejection_log: LogLimiter::default(),
            unidentified_log: LogLimiter::default(),
            error_log: LogLimiter::default(),
        }
    }

    /// With `root_on_loopback`, a client of the native protocol on this machine acts as `root` unless it logs in.
    pub(crate) fn with_root_on_loopback(self, root_on_loopback: bool) -> Self {
        Self { root_on_loopback, ..self }
    }

    /// Makes this the thread that reports the status of the certificates.
    pub(crate) fn report_certificates(&mut self, certificates: PortCertificates, metrics: &Registry) {
        self.certificates = certificates.clone();
        let help = "Increases every second while changed TLS files cannot be loaded. The old certificates stay in use";
        let failures = move || ConstCounter::new(certificates.reload_failures());
        metrics.declare_sampled("ios_tls_reload_failures_total", help, failures);
    }

    /// Adds a listener. Its connections are allowed to make the requests in `scope`.
    pub(crate) fn listen(&mut self, mut listener: Listener, scope: Scope, poll: &mio::Registry) -> io::Result<()> {
        listener.register(poll, EventSource::ClientListener.token())?;
        self.listeners.push((listener, scope));
        Ok(())
    }

    /// Records that the node has read its state from disk, and starts passing requests to the node.
    pub(crate) fn open(&mut self) {
        self.is_open = true;
        self.set_auth_enabled(false);
    }

    /// Sets whether the next [`Clients::receive`] treats clients without a user as [unauthenticated].
    pub(crate) fn set_auth_enabled(&mut self, is_enabled: bool) {
        self.table.set_auth_enabled(is_enabled);
    }

    /// Sets what the node holds of [`ClientLimits::pool`].
    pub(crate) fn set_node_memory(&mut self, node: &NodeMemory) {
        self.table.set_node_memory(node, &*self.gateway);
    }

    /// Tells the gateway how much history fits beside the connections of all threads.
    pub(crate) fn limit_history(&mut self, node: &NodeMemory, workers: &Workers) {
        let connections = self.table.connections().used + workers.connections();
        let buffer_bytes = self.table.memory(&*self.gateway).used + workers.buffer_bytes();
        let bytes = self.table.limits().history_bytes_max(node, connections as usize, buffer_bytes as usize);
        self.gateway.limit_history(bytes);
    }

    /// Passes the accepted connections to `workers`, if there are any. From then on, all new connections go to the
    /// workers, except those to the `metrics` address.
    pub(crate) fn hand_over_to_workers(&mut self, workers: &mut Workers) {
        if !workers.is_empty() {
            self.accepted_for_workers.get_or_insert_default().drain(..).for_each(|accepted| workers.adopt(accepted));
        }
    }

    /// Waits for readiness events, on a thread that serves only clients.
    pub(crate) fn poll(&mut self, poll: &mut Poll, events: &mut Events, timeout: Option<Duration>) -> io::Result<()> {
        crate::source::poll(poll, events, timeout)?;
        events.iter().for_each(|event| self.record_readiness(EventSource::from_token(event.token()), event));
        Ok(())
    }

    /// Records a readiness event of the poll, if it concerns clients.
    pub(crate) fn record_readiness(&mut self, source: EventSource, event: &Event) {
        match source {
            EventSource::ClientListener => {
                self.listeners.iter_mut().for_each(|(listener, _)| listener.record_readiness())
            }
            EventSource::Client(id) => {
                let Some(connection) = self.table.get_mut(id) else { return };
                connection.pipe.record_readiness(event);
                mark_readable(&mut self.readable, id, connection, &*self.gateway);
                if connection.pipe.queued_bytes() > 0 || connection.has_backpressure() {
                    mark_unsent(&mut self.unsent, id, connection);
                }
            }
            _ => {}
        }
    }

    /// The time at which the next loop iteration is due, even without an event. Requests that wait for the node's
    /// diagnostics are not considered, so check [`Clients::needs_diagnostics`] as well.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let has_work =
            !self.readable.is_empty() || !self.unauthenticated.readable.is_empty() || self.gateway.is_active();
        let listener_deadlines = self.listeners.iter().map(|(listener, _)| listener.deadline());
        // Ignore the gateway's timers until the node is open, because the gateway needs the node's status to run them.
        let gateway_deadline = self.gateway.deadline().filter(|_| self.is_open);
        let other_deadlines = [
            has_work.then_some(Time::ZERO),
            self.table.deadline(),
            self.certificate_checks.deadline(),
            gateway_deadline,
        ];
        listener_deadlines.chain(other_deadlines).flatten().min()
    }

    /// How much detail [`Clients::serve`] needs in the status of the node; `None` if `serve` has no work to do.
    pub(crate) fn needs_status(&self, now: Time) -> Option<StatusDetail> {
        if self.needs_diagnostics() {
            return Some(StatusDetail::Diagnostics);
        }
        self.has_requests_to_serve(now).then_some(StatusDetail::Basic)
    }

    pub(crate) fn needs_diagnostics(&self) -> bool {
        self.gateway.needs_diagnostics()
    }

    fn has_requests_to_serve(&self, now: Time) -> bool {
        self.gateway.is_due(now)
    }

    /// Publishes this thread's contribution to the metrics.
    fn publish_metrics(&self) {
        self.gateway.publish_metrics();
    }

    /// Advances the HTTP and gRPC requests. This method and the following ones append inputs for the node to `inputs`.
    pub(crate) fn serve(&mut self, now: Time, status: NodeStatus, budget: &mut Budget, inputs: &mut VecDeque<Input>) {
        budget.spend(Activity::Gateway, |share| {
            let work = self.gateway.serve(now, status, share.left(), inputs);
            share.charge(work);
        });
        let logins = self.gateway.take_logins();
        self.finish_logins(now, logins, inputs);
        if self.is_intercepted {
            self.deliver_released(now, inputs);
        }
    }

    fn finish_logins(&mut self, now: Time, logins: Vec<LoginResult>, inputs: &mut VecDeque<Input>) {
        for (id, result) in logins {
            match (self.table.get_mut(id), result) {
                (Some(Connection { protocol: Protocol::Native(native), caller, .. }), Ok(user)) => {
                    *caller = user.with_program(caller.borrowed().program().unwrap_or_default());
                    if caller.borrowed().user().is_some() {
                        tracing::info!(target: "audit", %caller, "logged in");
                    }
                    native.finish_login(id, inputs);
                }
                (_, Ok(_)) => {}
                // Close the connection. The client backs off and reconnects, possibly to another member.
                (_, Err(reason)) => self.close(now, id, &reason, inputs),
            }
        }
    }

    /// Advances the HTTP and gRPC requests while the node is not open yet. Afterwards, call [`Clients::serve`] instead.
    pub(crate) fn serve_without_node(&mut self, now: Time) {
        self.gateway.serve_without_node(now, self.lacks_data);
    }

    /// Passes a response from the node to its client.
    pub(crate) fn reply(
        &mut self,
        now: Time,
        connection: ConnectionId,
        response: ClientResponse,
        inputs: &mut VecDeque<Input>,
    ) {
        if connection.is_local() {
            self.gateway.on_node_response(now, connection, response);
        } else if self.is_intercepted {
            self.intercept(now, connection, Traffic::Response(response), inputs);
        } else {
            self.queue_response(now, connection, &response, inputs);
        }
    }

    /// Closes a connection at the node's request. The node is not notified of the closing.
    pub(crate) fn close_for_node(&mut self, now: Time, id: ConnectionId) {
        if id.is_local() {
            self.gateway.on_node_close(now, id);
        } else {
            self.close(now, id, "the node asked for it", &mut VecDeque::new());
        }
    }

    /// Called when the node has stopped. Aborts all HTTP and gRPC requests, and spends at most [`SHUTDOWN_TIMEOUT`] on
    /// sending the last responses.
    pub(crate) fn stop(&mut self, poll: &mut Poll, clock: &mut Clock) {
        let deadline = clock.now() + SHUTDOWN_TIMEOUT;
        let mut events = Events::with_capacity(EVENTS_PER_POLL);
        self.gateway.stop(clock.now());
        loop {
            let now = clock.now();
            self.flush(now, &mut VecDeque::new());
            if !self.has_unsent()
                || now >= deadline
                || self.poll(poll, &mut events, Some(until(now, deadline))).is_err()
            {
                return;
            }
        }
    }

    /// Number of connections with output for the next [`Clients::flush`]. Output still in the gateway is not counted.
    pub(crate) fn unsent_count(&self) -> usize {
        self.unsent.len()
    }

    /// Whether any response is still waiting to be written to its socket.
    fn has_unsent(&self) -> bool {
        self.table.iter().any(|(_, connection)| connection.pipe.queued_bytes() > 0)
    }

    pub(crate) fn usage(&self) -> ClientUsage {
        ClientUsage {
            connections: self.table.connections(),
            memory: self.table.memory(&*self.gateway),
            rejections: Rejections { requests: self.gateway.rejected_calls(), ..self.table.rejections() },
            certificate: self.certificates.report(),
        }
    }

    pub(crate) fn list_connections(&self, now: Time) -> Vec<ConnectionStatus> {
        let gateway_bytes = self.gateway.memory_by_connection();
        let status = |(id, connection): (ConnectionId, &Connection)| {
            let (protocol, sessions) = match &connection.protocol {
                Protocol::Native(native) => ("native", native.sessions.clone()),
                Protocol::Http { .. } => ("http", Vec::new()),
                Protocol::Unknown(_) => ("unknown", Vec::new()),
                Protocol::Closing { .. } => return None,
            };
            Some(ConnectionStatus {
                caller: self.gateway.last_caller(id).unwrap_or(&connection.caller).clone(),
                protocol,
                age: now.since(connection.entry.opened_at),
                idle: now.since(connection.entry.active_at),
                unsent_bytes: connection.pipe.queued_bytes() + gateway_bytes.get(&id).unwrap_or(&0),
                sessions,
            })
        };
        self.table.iter().filter_map(status).collect()
    }

    /// Closes a connection once its queued output is sent.
    fn close_gracefully(&mut self, now: Time, id: ConnectionId, reason: &str, inputs: &mut VecDeque<Input>) {
        let Some(connection) = self.table.get_mut(id) else { return };
        tracing::debug!(connection = id.0, why = reason, "sending the last response");
        let protocol = std::mem::replace(&mut connection.protocol, Protocol::Closing { is_shut_down: false });
        connection.entry.active_at = now;
        connection.pipe.finish();
        mark_unsent(&mut self.unsent, id, connection);
        self.cancel_requests(id, &protocol, inputs);
    }

    /// Closes a connection that the table has evicted.
    fn evict(&mut self, now: Time, Eviction { id, reason }: Eviction, inputs: &mut VecDeque<Input>) {
        if matches!(reason, EvictionReason::IdleLongest | EvictionReason::BusiestHost) {
            self.evictions.inc();
        }
        if reason == EvictionReason::IdleLongest
            && let Some(suppressed) = self.eviction_log.record(now)
        {
            let limit = self.table.connections().limit;
            tracing::warn!(
                limit,
                suppressed,
                "too many client connections; closed the connection that was idle for longest"
            );
        }
        self.close(now, id, &reason.to_string(), inputs);
    }

    /// Closes a connection at once.
    fn close(&mut self, now: Time, id: ConnectionId, reason: &str, inputs: &mut VecDeque<Input>) {
        self.report_handshake_failure(now, id);
        let Some(connection) = self.table.remove(id) else { return };
        self.cancel_requests(id, &connection.protocol, inputs);
        let address = connection.entry.address;
        if connection.is_identified() || connection.entry.is_over_limit() {
            tracing::debug!(connection = id.0, %address, why = reason, "client gone");
        } else if let Some(suppressed) = self.unidentified_log.record(now) {
            tracing::info!(%address, why = reason, suppressed, "a connection that sent no request was closed");
        }
    }

    /// Tells the node or the gateway that a connection is closed, so that they drop its pending requests.
    fn cancel_requests(&mut self, id: ConnectionId, protocol: &Protocol, inputs: &mut VecDeque<Input>) {
        match protocol {
            Protocol::Native(native) if native.is_known_to_node => {
                inputs.push_back(Input::ClientClosed { connection: id })
            }
            Protocol::Http { .. } => self.gateway.disconnect(id),
            _ => {}
        }
    }

    /// Counts and logs the failure of a connection's TLS handshake, if there was one. Called when the connection
    /// closes.
    fn report_handshake_failure(&mut self, now: Time, id: ConnectionId) {
        let Some(Connection { pipe, entry, .. }) = self.table.get_mut(id) else { return };
        let Some(reason) = pipe.tls().and_then(|tls| tls.take_handshake_failure()) else { return };
        self.handshake_failures.inc();
        if let Some(suppressed) = self.handshake_log.record(now) {
            tracing::warn!(client = %entry.address, suppressed, why = %reason, "a TLS handshake has failed");
        }
    }
}

/// Adds an input for the node. A `FlowControl` input goes before all queued requests, so that it takes effect before
/// the node responds to those requests. `FlowControl` inputs keep their order among themselves.
fn queue_input(inputs: &mut VecDeque<Input>, input: Input) {
    let is_flow_control = |input: &Input| matches!(input, Input::FlowControl { .. });
    if is_flow_control(&input) {
        inputs.insert(inputs.iter().take_while(|input| is_flow_control(input)).count(), input);
    } else {
        inputs.push_back(input);
    }
}

/// Adds a connection to the read queue of its tenant, if it can be read and is not queued yet.
fn mark_readable(readable: &mut ReadQueue, id: ConnectionId, connection: &mut Connection, gateway: &dyn Gateway) {
    if connection.may_read() && !std::mem::replace(&mut connection.is_in_read_queue, true) {
        let tenant = gateway.last_caller(id).unwrap_or(&connection.caller).borrowed().tenant();
        readable.push_back(tenant, receive::REQUEST_BYTES, (tenant, id));
    }
}

/// Adds a connection to the list of those with output to send, unless it is already listed.
fn mark_unsent(unsent: &mut Vec<ConnectionId>, id: ConnectionId, connection: &mut Connection) {
    if !std::mem::replace(&mut connection.is_in_send_queue, true) {
        unsent.push(id);
    }
}
