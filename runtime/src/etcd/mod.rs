//! The port where a member speaks HTTP and the protocol of etcd v3. It may listen on two addresses, which serve the
//! same.
//!
//! This is the driver of an [`iosdb_gateway::Gateway`], which does everything but input and output.
//! Changes of the members go through [`editor`]. [`http`] answers the requests that are no calls of etcd. With a
//! certificate, the address for clients of etcd speaks TLS.
//!
//! *Bounds.* At `connections_max`, a new connection replaces the one without a call that was silent for longest.
//! There always is one, because the gateway bounds the connections that wait for the cluster. So health checks and
//! metrics are answered under any load. A client must take some data within [`SEND_WITHIN`]. The gateway bounds
//! calls, memory, and the time for requests. One loop iteration reads [`READ_PER_TURN`] bytes, so that a burst does not
//! delay heartbeats.

mod editor;
#[cfg(test)]
mod tests;

use crate::{
    http::{self, Form, HttpConfig, Page, Response},
    links::{Source, clients::READ_PER_TURN, deadlines::Deadlines},
    metrics::{self, Counter, Family, Gauge, MemberStatus},
    server::ServerConfig,
    text_commands::{OUTCOME_WITHIN, TextCommands},
};
use bytes::Bytes;
use editor::Editor;
use iosdb_core::{
    ids::ConnectionId,
    interface::Input,
    membership::Addresses,
    message::{Certificate, ClientResponse, Filled, Refusals},
    time::{Span, Time},
};
use iosdb_gateway::{Gateway, HttpRequest, HttpRequestId, Limits, Version, browsers::Names};
use iosdb_net::tls::{Certificates, Session, TlsFiles, TlsStatus};
use iosdb_net::{
    acceptor::Acceptor,
    log_limiter::LogLimiter,
    pipe::{Broken, Pipe},
};
use mio::{Interest, Registry, event::Event, net::TcpListener};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    net::SocketAddr,
    sync::atomic::Ordering,
    time::Duration,
};

/// Maximum number of connections at the same time.
pub(crate) const CONNECTIONS_MAX: usize = 2048;
/// The same if the system allows few open files.
pub(crate) const CONNECTIONS_MIN: usize = 256;
/// Connections that are kept free of requests which wait for the cluster.
const CONNECTIONS_KEPT: usize = 64;
const SEND_WITHIN: Span = Span::secs(30);
/// How long a client may take to close a connection after its last answer.
const CLOSE_WITHIN: Span = Span::secs(1);
/// Silence after which the system checks whether a client still exists.
const PROBE_AFTER: Duration = Duration::from_secs(30);
/// Failed handshakes that are logged before the rate is limited. They may be those of different clients.
const HANDSHAKES_LOGGED: u32 = 10;

/// Addresses of the port for clients of etcd.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EtcdConfig {
    /// The address where this member listens, as `host:port`.
    pub address: String,
    /// The files for TLS, if these clients use it at all members.
    pub tls: Option<TlsFiles>,
}

/// The names by which browsers may address this member.
fn names(config: &ServerConfig) -> Names {
    let http = config.http.iter().flat_map(|HttpConfig { address, members }| members.values().chain([address]));
    let etcd = config.etcd.iter().map(|etcd| &etcd.address);
    let all = config.options.addresses.values().flat_map(Addresses::iter);
    Names::of(config.peers.values().chain(all).chain(http).chain(etcd))
}

/// An address where the port listens.
struct Listener {
    acceptor: Acceptor,
    /// Connections are encrypted with these.
    certificates: Option<Certificates>,
}

struct Socket {
    pipe: Pipe,
    address: SocketAddr,
    tls: Option<Session>,
    /// When data was last received or sent. While output waits, only sent data counts.
    active_at: Time,
    /// The gateway takes no more data until the client has read an answer.
    is_paused: bool,
    /// The gateway has finished with this connection. Its last output is sent, and then the client closes it. If this
    /// side did so first, data on its way from the client would destroy the output.
    is_closing: bool,
    /// The sending direction is closed. Closing it raises an event each time, so doing it at every event would keep the
    /// loop busy for as long as the client stays.
    is_shut_down: bool,
}

impl Socket {
    /// Queues bytes for the client, encrypted if it uses TLS. Without bytes, queues only the messages of TLS itself.
    fn push(&mut self, output: Bytes) {
        let Some(tls) = &mut self.tls else { return self.pipe.push_chunks(&[output]) };
        tls.send(&output);
        self.pipe.push_chunks(&[tls.take_output().into()]);
    }
}

struct PortMetrics {
    registry: metrics::Registry,
    evicted: Counter,
    watches: Gauge,
    responses: Family<[(&'static str, u16); 1], Counter>,
    handshake_failures: Counter,
    reload_failures: Counter,
}

impl PortMetrics {
    fn new(registry: &metrics::Registry) -> Self {
        Self {
            registry: registry.clone(),
            evicted: registry
                .counter("ios_http_connections_evicted_total", "Idle connections closed to admit new ones"),
            watches: registry.gauge("ios_etcd_watches", "Open watches of etcd clients"),
            responses: registry.declare("ios_http_responses_total", "HTTP responses by status", Family::default()),
            handshake_failures: registry.counter(
                "ios_tls_handshake_failures_total",
                "Failed TLS handshakes. The log has the client and the reason",
            ),
            reload_failures: registry.counter(
                "ios_tls_reload_failures_total",
                "Grows each second while the TLS files are changed and unusable. The old ones stay in use",
            ),
        }
    }

    /// Copies the values that the gateway and the certificates count by themselves.
    fn sample(&self, gateway: &Gateway, tls: Option<TlsStatus>) {
        self.watches.set(gateway.watches() as u64);
        for (code, count) in gateway.responses() {
            self.responses.get_or_create(&[("code", *code)]).inner().store(*count, Ordering::Relaxed);
        }
        self.reload_failures.inner().store(tls.map_or(0, |tls| tls.reload_failures), Ordering::Relaxed);
    }
}

/// The port and its connections.
pub(crate) struct EtcdPort {
    listeners: Vec<Listener>,
    connections_max: usize,
    gateway: Gateway,
    version: Version,
    text_commands: TextCommands,
    /// The form of the answer to each command over HTTP that has no outcome yet.
    commands: BTreeMap<HttpRequestId, Form>,
    /// Commands refused because too many connections were busy.
    commands_refused: u64,
    metrics: PortMetrics,
    evictions: LogLimiter,
    editor: Editor,
    sockets: BTreeMap<u64, Socket>,
    next: u64,
    readable: BTreeSet<u64>,
    /// The connection at which the rotation of reads goes on.
    read_next: u64,
    writable: BTreeSet<u64>,
    deadlines: Deadlines,
    setup_failures: LogLimiter,
    handshake_log: LogLimiter,
}

impl EtcdPort {
    /// The port of a member, which does not listen yet.
    pub(crate) fn of(config: &ServerConfig, connections_max: usize, seed: u64, metrics: &metrics::Registry) -> Self {
        let text_commands = TextCommands::new(&config.options);
        let scheme = if config.etcd.as_ref().is_some_and(|etcd| etcd.tls.is_some()) { "https" } else { "http" };
        let port =
            Self::new((scheme, config.clients.clone()), names(config), text_commands, connections_max, seed, metrics);
        Self { gateway: port.gateway.with_version(config.etcd_version), version: config.etcd_version, ..port }
    }

    /// `scheme` is that of the members' URLs, and `clients` this member's own address for clients.
    fn new(
        (scheme, clients): (&'static str, String),
        names: Names,
        text_commands: TextCommands,
        connections_max: usize,
        seed: u64,
        metrics: &metrics::Registry,
    ) -> Self {
        let limits = Limits { busy: connections_max - CONNECTIONS_KEPT, ..Limits::default() };
        Self {
            listeners: Vec::new(),
            connections_max,
            gateway: Gateway::new(scheme, limits, seed).with_names(names),
            version: Version::default(),
            text_commands,
            commands: BTreeMap::new(),
            commands_refused: 0,
            metrics: PortMetrics::new(metrics),
            evictions: LogLimiter::default(),
            editor: Editor::new(clients),
            sockets: BTreeMap::new(),
            next: 0,
            readable: BTreeSet::new(),
            read_next: 0,
            writable: BTreeSet::new(),
            deadlines: Deadlines::default(),
            setup_failures: LogLimiter::default(),
            handshake_log: LogLimiter::after(HANDSHAKES_LOGGED),
        }
    }

    /// Also accepts connections from `listener`, which is registered with the poll. `kind` names it in log messages.
    pub(crate) fn listen(&mut self, listener: TcpListener, kind: &'static str, certificates: Option<Certificates>) {
        self.listeners.push(Listener { acceptor: Acceptor::new(listener, kind), certificates });
    }

    /// The state of the certificates, if this port speaks TLS.
    fn tls_status(&self) -> Option<TlsStatus> {
        self.listeners.iter().find_map(|listener| listener.certificates.as_ref()).map(Certificates::status)
    }

    pub(crate) fn connections(&self) -> Filled {
        Filled { used: self.sockets.len() as u64, limit: self.connections_max as u64 }
    }

    /// Bytes held for all connections.
    pub(crate) fn memory(&self) -> Filled {
        self.gateway.memory()
    }

    /// The refusals at this port's own limits since the start.
    pub(crate) fn refusals(&self) -> Refusals {
        let refusals = self.gateway.refusals();
        Refusals { connections: refusals.connections + self.commands_refused, ..refusals }
    }

    pub(crate) fn certificate(&self) -> Option<Certificate> {
        let TlsStatus { valid_from, expires, reload_error, is_for_servers, defect, .. } = self.tls_status()?;
        Some(Certificate { not_before: valid_from, not_after: expires, reload_error, is_for_servers, defect })
    }

    /// Takes note that the poll reported waiting connections.
    pub(crate) fn listener_ready(&mut self) {
        self.listeners.iter_mut().for_each(|listener| listener.acceptor.ready());
    }

    /// Takes note of an event of one connection.
    pub(crate) fn ready(&mut self, number: u64, event: &Event) {
        if let Some(socket) = self.sockets.get_mut(&number) {
            socket.pipe.ready(event);
            self.readable.insert(number);
            self.writable.insert(number);
        }
    }

    /// When [`EtcdPort::turn`] and [`EtcdPort::serve`] are due even without an event.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let is_busy = !self.readable.is_empty() || self.gateway.is_active();
        let now = is_busy.then_some(Time::ZERO);
        let others = [now, self.deadlines.first(), self.gateway.deadline(), self.editor.deadline()];
        others.into_iter().chain(self.listeners.iter().map(|listener| listener.acceptor.deadline())).flatten().min()
    }

    /// Accepts and reads, and closes connections whose time is over.
    pub(crate) fn turn(&mut self, now: Time, registry: &Registry, scratch: &mut [u8]) {
        self.accept(now, registry);
        while let Some(number) = self.deadlines.due(now) {
            self.check(now, number);
        }
        self.read_ready(now, scratch);
        self.editor.finish(now).into_iter().for_each(|response| self.gateway.edited(now, response));
    }

    /// Reads from connections in rotation, until this iteration's share is used up.
    fn read_ready(&mut self, now: Time, scratch: &mut [u8]) {
        let mut before = std::mem::take(&mut self.readable);
        let mut after = before.split_off(&self.read_next);
        let mut share = READ_PER_TURN;
        while share > 0
            && let Some(number) = after.pop_first().or_else(|| before.pop_first())
        {
            self.read(now, number, scratch, &mut share);
            self.read_next = number + 1;
        }
        self.readable.extend(before.into_iter().chain(after));
    }

    /// Whether [`EtcdPort::serve`] has something to do.
    pub(crate) fn is_active(&self, now: Time) -> bool {
        self.gateway.is_active() || self.gateway.deadline().is_some_and(|at| at <= now)
    }

    /// Lets the gateway answer. Requests to the node are appended to `node`, here and below.
    pub(crate) fn serve(&mut self, now: Time, member: iosdb_gateway::MemberStatus, node: &mut VecDeque<Input>) {
        self.gateway.turn(now, member);
        for (tag, edit) in self.gateway.take_edits() {
            self.editor.begin(now, tag, edit).into_iter().for_each(|refused| self.gateway.edited(now, refused));
        }
        self.gateway.take_inputs(node);
        for (id, outcome) in self.gateway.take_outcomes() {
            if let Some(form) = self.commands.remove(&id) {
                self.gateway.respond_to(id, http::answer(&outcome, &form).into_http());
            }
        }
        self.take_output(now);
    }

    fn take_output(&mut self, now: Time) {
        for (ConnectionId(number), why) in self.gateway.take_closed() {
            self.finish(now, number, &why);
        }
        self.writable.extend(self.gateway.take_unsent().into_iter().map(|connection| connection.0));
    }

    /// Whether requests wait for [`EtcdPort::answer`].
    pub(crate) fn has_requests(&self) -> bool {
        self.gateway.has_requests()
    }

    /// Answers all requests that are no calls of etcd, pages from `status` and commands through the node.
    pub(crate) fn answer(&mut self, now: Time, status: &MemberStatus, node: &mut VecDeque<Input>) {
        let follows = status.report.status.leader.is_some_and(|leader| leader != status.report.status.node);
        for HttpRequest { id, request } in self.gateway.take_requests() {
            if request.uri().path() == "/metrics" {
                self.metrics.sample(&self.gateway, self.tls_status());
            }
            let page = http::page(&request, status, &self.metrics.registry, self.gateway.names(), self.version);
            let response = match page {
                Page::Ready(response) => response,
                Page::Ask(_) if self.gateway.is_crowded() => {
                    self.commands_refused += 1;
                    Response::text(503, "not done: too many requests are under way; try again")
                }
                Page::Ask(command) => {
                    self.commands.insert(id, command.form);
                    let ask = self.text_commands.ask(command.access, follows);
                    self.gateway.execute(now, id, ask, command.payload, now + OUTCOME_WITHIN);
                    self.gateway.take_inputs(node);
                    continue;
                }
            };
            self.gateway.respond_to(id, response.into_http());
        }
    }

    /// Serves connections while the member is still starting.
    pub(crate) fn serve_while_opening(&mut self, now: Time) {
        while self.gateway.is_active() {
            self.gateway.turn_without_member(now);
            for HttpRequest { id, request } in self.gateway.take_requests() {
                self.gateway.respond_to(id, http::while_opening(&request, self.version).into_http());
            }
            self.take_output(now);
        }
    }

    /// Takes a reply of the node.
    pub(crate) fn reply(
        &mut self,
        now: Time,
        connection: ConnectionId,
        response: ClientResponse,
        node: &mut VecDeque<Input>,
    ) {
        self.gateway.node_responded(now, connection, response);
        self.gateway.take_inputs(node);
    }

    /// Takes note that the node has closed a connection, which it does when it stops.
    pub(crate) fn hang_up(&mut self, now: Time, connection: ConnectionId, node: &mut VecDeque<Input>) {
        self.gateway.node_closed(now, connection);
        self.gateway.take_inputs(node);
    }

    /// Sends what the sockets take.
    pub(crate) fn flush(&mut self, now: Time) {
        for number in std::mem::take(&mut self.writable) {
            self.send(now, number);
        }
    }

    /// The node has stopped: ends all calls.
    pub(crate) fn stop(&mut self, now: Time) {
        for id in std::mem::take(&mut self.commands).into_keys() {
            let response = Response::text(504, "outcome unknown: this member is stopping");
            self.gateway.respond_to(id, response.into_http());
        }
        self.gateway.stop(now);
        self.writable.extend(self.gateway.take_unsent().into_iter().map(|connection| connection.0));
    }

    /// Whether any answer waits to be sent.
    pub(crate) fn has_unsent(&self) -> bool {
        self.sockets.values().any(|socket| socket.pipe.queued() > 0)
    }

    fn accept(&mut self, now: Time, registry: &Registry) {
        let accepted = self.listeners.iter_mut().flat_map(|Listener { acceptor, certificates }| {
            let tls = || certificates.as_ref().map(Certificates::session);
            acceptor.accept(now).into_iter().map(move |(stream, address)| (stream, address, tls()))
        });
        for (stream, address, tls) in accepted.collect::<Vec<_>>() {
            if self.sockets.len() >= self.connections_max {
                self.close_longest_silent(now);
            }
            let (mut pipe, number) = (Pipe::new(stream), self.next);
            let token = Source::Web(number).token();
            let set_up = pipe.tune().and_then(|()| pipe.watch(PROBE_AFTER));
            let interest = Interest::READABLE | Interest::WRITABLE;
            let registered = set_up.and_then(|()| registry.register(pipe.socket(), token, interest));
            let tls = match registered.and_then(|()| tls.transpose().map_err(io::Error::other)) {
                Ok(tls) => tls,
                Err(error) => {
                    if let Some(suppressed) = self.setup_failures.record(now) {
                        tracing::warn!(%address, %error, suppressed, "could not set up a connection over HTTP");
                    }
                    continue;
                }
            };
            tracing::debug!(connection = number, %address, "connection over HTTP");
            let socket =
                Socket { pipe, address, tls, active_at: now, is_paused: false, is_closing: false, is_shut_down: false };
            self.sockets.insert(number, socket);
            self.gateway.connect(ConnectionId(number));
            self.next += 1;
        }
    }

    /// Closes the connection that was silent for longest, of those that are not busy.
    fn close_longest_silent(&mut self, now: Time) {
        let idle = self.sockets.iter().filter(|(number, _)| !self.gateway.is_busy(ConnectionId(**number)));
        let Some((number, _)) = idle.min_by_key(|(_, socket)| socket.active_at) else { return };
        self.close(now, *number, "it was silent for longest, and others need room");
        self.metrics.evicted.inc();
        if let Some(suppressed) = self.evictions.record(now) {
            let limit = self.connections_max;
            tracing::warn!(limit, suppressed, "too many connections over HTTP; closed the one silent for longest");
        }
    }

    /// When to close a connection if nothing happens.
    fn deadline_of(&self, number: u64) -> Option<Time> {
        let socket = self.sockets.get(&number)?;
        if socket.pipe.queued() > 0 {
            Some(socket.active_at + SEND_WITHIN)
        } else if socket.is_closing {
            Some(socket.active_at + CLOSE_WITHIN)
        } else {
            self.gateway.deadline_of(ConnectionId(number))
        }
    }

    /// The deadline of a connection has passed, unless something has happened since it was set.
    fn check(&mut self, now: Time, number: u64) {
        match self.deadline_of(number) {
            Some(at) if at <= now && self.gateway.retire(now, ConnectionId(number)) => {
                self.deadlines.set(number, self.deadline_of(number));
            }
            Some(at) if at <= now => self.close(now, number, "its time limit has passed"),
            at => self.deadlines.set(number, at),
        }
    }

    fn read(&mut self, now: Time, number: u64, scratch: &mut [u8], share: &mut usize) {
        let Some(socket) = self.sockets.get_mut(&number) else { return };
        let gateway = &mut self.gateway;
        if !gateway.takes_input(ConnectionId(number)) {
            socket.is_paused = true;
            // A call may wait for ever, and then nothing else would show that its client is gone.
            if socket.pipe.has_ended() && gateway.has_call(ConnectionId(number)) {
                self.close(now, number, "closed by the client");
            }
            return;
        }
        let (is_closing, has_unsent) = (socket.is_closing, socket.pipe.queued() > 0);
        let mut decrypted = Ok(());
        let result = socket.pipe.read_share::<Broken>(None, *share, scratch, |bytes| {
            *share = share.saturating_sub(bytes.len());
            if !is_closing && decrypted.is_ok() {
                socket.active_at = if has_unsent { socket.active_at } else { now };
                match &mut socket.tls {
                    Some(tls) => decrypted = tls.receive(bytes, |plain| gateway.receive(ConnectionId(number), plain)),
                    None => gateway.receive(ConnectionId(number), bytes),
                }
            }
            Ok(())
        });
        if socket.tls.is_some() {
            // The handshake has answers of its own.
            self.writable.insert(number);
        }
        match result {
            Ok(()) if socket.pipe.is_readable() => _ = self.readable.insert(number),
            Ok(()) => {}
            Err(Broken::Closed) if !is_closing => gateway.end_of_input(ConnectionId(number)),
            Err(broken) => return self.close(now, number, &broken.to_string()),
        }
        if let Err(why) = decrypted {
            self.gateway.disconnect(ConnectionId(number));
            self.report_handshake(now, number);
            self.finish(now, number, &why);
        }
    }

    /// Counts and logs the handshake of a connection that ends, if that has failed.
    fn report_handshake(&mut self, now: Time, number: u64) {
        let Some(Socket { address, tls: Some(tls), .. }) = self.sockets.get_mut(&number) else { return };
        let Some(why) = tls.take_handshake_failure() else { return };
        self.metrics.handshake_failures.inc();
        if let Some(suppressed) = self.handshake_log.record(now) {
            tracing::warn!(client = %address, suppressed, %why, "a TLS handshake has failed");
        }
    }

    /// Sends the last output of a connection that the gateway has closed.
    fn finish(&mut self, now: Time, number: u64, why: &str) {
        tracing::debug!(connection = number, why, "last answer over HTTP");
        let Some(socket) = self.sockets.get_mut(&number) else { return };
        (socket.is_closing, socket.active_at) = (true, now);
        loop {
            let output = self.gateway.take_output(ConnectionId(number));
            if output.is_empty() {
                break;
            }
            socket.push(output);
        }
        socket.tls.iter_mut().for_each(Session::close);
        self.gateway.disconnect(ConnectionId(number));
        self.writable.insert(number);
    }

    /// Moves output to the socket as long as that takes it. The gateway writes more only after that.
    fn send(&mut self, now: Time, number: u64) {
        let Some(socket) = self.sockets.get_mut(&number) else { return };
        if socket.tls.is_some() {
            socket.push(Bytes::new());
        }
        loop {
            let queued = socket.pipe.queued();
            if let Err(broken) = socket.pipe.flush(None) {
                return self.close(now, number, &broken.to_string());
            }
            if socket.pipe.queued() < queued {
                socket.active_at = now;
            }
            let output =
                if socket.pipe.queued() > 0 { Bytes::new() } else { self.gateway.take_output(ConnectionId(number)) };
            if output.is_empty() {
                break;
            }
            socket.push(output);
        }
        if socket.is_closing && socket.pipe.queued() == 0 && !socket.is_shut_down {
            socket.is_shut_down = true;
            // If this fails the connection is broken, which the next read reports.
            let _ = socket.pipe.end();
            self.readable.insert(number);
        }
        if socket.is_paused && self.gateway.takes_input(ConnectionId(number)) {
            socket.is_paused = false;
            self.readable.insert(number);
        }
        self.deadlines.set(number, self.deadline_of(number));
    }

    fn close(&mut self, now: Time, number: u64, why: &str) {
        self.report_handshake(now, number);
        if self.sockets.remove(&number).is_none() {
            return;
        }
        self.gateway.disconnect(ConnectionId(number));
        self.deadlines.set(number, None);
        self.readable.remove(&number);
        self.writable.remove(&number);
        tracing::debug!(connection = number, why, "connection over HTTP closed");
    }
}
