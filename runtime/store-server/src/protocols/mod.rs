//! Plugs HTTP and the protocol of etcd into the server.
//!
//! ```text
//! server --> gateway: HTTP/1.1, HTTP/2 --+--> etcd ---+--> inputs of the node
//!                                        +--> router -+
//! ```

mod call_metrics;
mod gateway_metrics;
mod http;
mod passwords;
#[cfg(test)]
mod tests;

pub use http::console_file;
pub use passwords::hash_password;

use bytes::Bytes;
use gateway_metrics::GatewayMetrics;
use http::Router;
use iosdb_core::{
    Addresses, Caller, ConnectionId, Credentials, Input, Nanos, Time, message::ClientResponse, work::Work,
};
use iosdb_gateway::{Limits, Retention, TokenTtl, Version, browsers::HttpRules, faults::Plan};
use iosdb_net::tls::{TlsMode, TlsSettings};
use iosdb_server::{
    ClientLimits, ClientThread, Extension, MemberStatus, NewGateway, NodeStatus, PayloadDescriber, ServerConfig,
    Summary,
    gateway::{Calls, Gateway, LoginResult, RemoteClient, Scope, Traffic},
    metrics::Registry,
};
use iosdb_store::{Keys, Reply, Watch};
use passwords::PasswordWorker;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

/// The settings that only a member of the store has.
#[derive(Clone, Default, Debug)]
pub struct Protocols {
    pub retention: Retention,
    /// The version of etcd that the member reports.
    pub etcd_version: Version,
    /// Hash new passwords by bcrypt with this cost, instead of by Argon2id.
    pub bcrypt_cost: Option<u32>,
    /// The lifetime of tokens that a login at this member sets for the cluster.
    pub token_ttl: Option<TokenTtl>,
    /// The limit on the streams of one HTTP/2 connection, if it is lower than the gateway's own.
    pub streams_max: Option<u32>,
    /// The limit on the learners that clients of etcd may add, if any.
    pub learners_max: Option<usize>,
    /// Whether the limit on a value also applies to a whole write request of an etcd client, as in etcd.
    pub limits_whole_writes: bool,
    /// The cluster's election timeout, from which the shortest lease follows.
    pub election_timeout: Nanos,
    /// The rules for requests from browsers. The host names of all addresses in the [`ServerConfig`] are allowed as
    /// well.
    pub http_rules: HttpRules,
    /// Whether `/metrics` needs no login on any port, as in etcd.
    pub has_public_metrics: bool,
    /// Faults to inject into the calls of clients. Set this only if [`iosdb_server::Directory::is_for_tests`] holds.
    pub faults: Option<Plan>,
}

impl Protocols {
    /// Returns `config` with these protocols added.
    pub fn added_to(self, mut config: ServerConfig) -> ServerConfig {
        if self.faults.is_some() {
            // Fault injection keeps one state for all connections, so they must all be served on the node's thread.
            config.limits.threads = 0;
        }
        ServerConfig { extension: Some(Arc::new(self)), ..config }
    }

    pub(crate) fn limits(&self, clients: &ClientLimits) -> Limits {
        Limits {
            reply_bytes_max: (clients.memory / 4).min(1 << 30),
            calls_max: clients.calls,
            sessions_max: clients.sessions,
            inbox_bytes_max: (clients.memory / 64).max(Limits::default().inbox_bytes_max),
            request_memory_max: clients.memory / 2,
            message_bytes_max: clients.message_bytes(),
            transaction_operations_max: clients.transaction_operations,
            progress_interval: clients.progress_interval,
            token_ttl: self.token_ttl,
            streams_max: self.streams_max.unwrap_or(Limits::default().streams_max),
            learners_max: self.learners_max.unwrap_or(Limits::default().learners_max),
            write_bytes_max: self.limits_whole_writes.then_some(clients.request_bytes),
            lease_ttl_min: Limits::lease_ttl_min_for(self.election_timeout),
            ..Limits::default()
        }
    }
}

impl Extension for Protocols {
    fn gateways(&self, config: &ServerConfig, metrics: &Registry) -> NewGateway {
        call_metrics::declare_etcd_version(metrics, self.etcd_version);
        let announced = config.options.addresses.values().flat_map(Addresses::iter);
        let ports = config.clients.client.iter().chain(&config.clients.etcd).filter(|port| !port.is_unix);
        let names = config.peers.values().chain(announced).chain(ports.map(|port| &port.address));
        let protocols = Self { http_rules: self.http_rules.clone().with_addresses(names), ..self.clone() };
        let client_scheme = scheme(&config.clients.tls);
        let peer_scheme = scheme(&config.peer_tls);
        let participant_read = config.options.participant_read;
        let metrics = GatewayMetrics::new(metrics);
        let member = config.node;
        Arc::new(move |ClientThread { number, limits, seed, waker }| {
            let etcd = iosdb_gateway::Gateway::new(client_scheme, protocols.limits(&limits), seed)
                .with_http_rules(protocols.http_rules.clone())
                .with_faults(protocols.faults.clone(), member)
                .with_version(protocols.etcd_version)
                .with_peer_scheme(peer_scheme);
            let etcd = if number == 0 { etcd.with_retention(protocols.retention) } else { etcd };
            let mut router = Router::new(participant_read, protocols.etcd_version, metrics.clone(), number);
            router.has_public_metrics = protocols.has_public_metrics;
            Box::new(StoreGateway { etcd, router, passwords: PasswordWorker::new(waker, protocols.bcrypt_cost) })
        })
    }

    fn payload_describer(&self) -> PayloadDescriber {
        STORE_DESCRIBER
    }
}

fn scheme(tls: &Option<TlsSettings>) -> &'static str {
    if tls.as_ref().is_some_and(|tls| tls.mode >= TlsMode::Prefer) { "https" } else { "http" }
}

const STORE_DESCRIBER: PayloadDescriber = PayloadDescriber {
    request: |request| iosdb_store::Summary::of_request(request).map(summary),
    watch: |watch| iosdb_store::Summary::of_watch(watch).map(summary),
    is_rejection: Reply::is_rejection,
    watch_of_key: |key| Watch::new(Keys::One(key)).to_bytes().into(),
    watch_of_prefix: |prefix| Watch::new(Keys::with_prefix(prefix, b"", &mut Vec::new())).to_bytes().into(),
};

fn summary(iosdb_store::Summary { operation, keys }: iosdb_store::Summary<'_>) -> Summary<'_> {
    let is_range = matches!(keys, Some(Keys::Between(..) | Keys::From(_)));
    Summary { operation, key: keys.map(|keys| keys.first()), is_range }
}

fn to_server_traffic(traffic: iosdb_gateway::Traffic) -> Traffic {
    match traffic {
        iosdb_gateway::Traffic::Request(request) => Traffic::Request(request),
        iosdb_gateway::Traffic::Response(response) => Traffic::Response(response),
        iosdb_gateway::Traffic::Break => Traffic::Break,
    }
}

struct StoreGateway {
    etcd: iosdb_gateway::Gateway,
    router: Router,
    passwords: PasswordWorker,
}

/// Implements methods by forwarding them to the methods of `iosdb_gateway::Gateway` with the same signature.
macro_rules! forward {
    ($(fn $name:ident(&$($mut:ident)?; $($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {$(
        fn $name(&$($mut)? self, $($argument: $type),*) $(-> $result)? {
            self.etcd.$name($($argument),*)
        }
    )*};
}

#[deny(clippy::missing_trait_methods, reason = "a default would drop a limit in silence")]
impl Gateway for StoreGateway {
    fn connect(&mut self, id: ConnectionId, RemoteClient { caller, scope, has_tls, is_confidential }: RemoteClient) {
        self.etcd.connect(id);
        self.etcd.set_caller(id, caller);
        self.set_scope(id, scope);
        if has_tls || scope == Scope::Monitoring {
            self.etcd.allow_any_host(id);
        }
        if is_confidential {
            self.etcd.set_confidential(id);
        }
    }

    fn log_in(&mut self, id: ConnectionId, remote: RemoteClient, credentials: Credentials) {
        self.etcd.log_in(id, (remote.caller, remote.is_confidential), credentials);
    }

    fn intercept(&mut self, now: Time, id: ConnectionId, traffic: Traffic) -> Option<Traffic> {
        let traffic = match traffic {
            Traffic::Request(request) => iosdb_gateway::Traffic::Request(request),
            Traffic::Response(response) => iosdb_gateway::Traffic::Response(response),
            Traffic::Break => iosdb_gateway::Traffic::Break,
        };
        self.etcd.intercept(now, id, traffic).map(to_server_traffic)
    }

    fn take_released_traffic(&mut self) -> Vec<(ConnectionId, Traffic)> {
        self.etcd.take_released_traffic().into_iter().map(|(id, traffic)| (id, to_server_traffic(traffic))).collect()
    }

    fn is_due(&self, now: Time) -> bool {
        self.etcd.is_active()
            || self.passwords.has_result()
            || self.etcd.deadline().is_some_and(|deadline| deadline <= now)
    }

    fn needs_diagnostics(&self) -> bool {
        self.router.needs_diagnostics()
    }

    fn serve(&mut self, now: Time, status: NodeStatus, budget: Work, inputs: &mut VecDeque<Input>) -> Work {
        if let Some(diagnostics) = status.diagnostics {
            self.publish_metrics();
            self.router.render_pages(&mut self.etcd, &diagnostics);
        }
        let MemberStatus {
            status,
            unavailability,
            oldest_revision,
            usage,
            capacity_bytes,
            auth,
            state_age,
            storage,
            unix_ns,
            ..
        } = status.member;
        let follows_other_member = status.leader.is_some_and(|leader| leader != status.node);
        let member = iosdb_gateway::MemberStatus {
            status,
            unavailability,
            oldest_revision,
            usage,
            capacity_bytes,
            auth,
            state_age,
            storage,
            unix_ns,
        };
        let work = self.etcd.run_within(now, member, budget);
        self.passwords.run_iteration(now, &mut self.etcd);
        self.router.route(now, &mut self.etcd, follows_other_member);
        self.etcd.take_inputs(inputs);
        work
    }

    fn serve_without_node(&mut self, now: Time, lacks_data: bool) {
        while self.etcd.is_active() {
            self.etcd.run_iteration_while_starting(now);
            self.router.route_without_node(&mut self.etcd, lacks_data);
        }
    }

    fn stop(&mut self, now: Time) {
        self.router.stop(&mut self.etcd);
        self.etcd.stop(now);
    }

    fn publish_metrics(&self) {
        self.router.publish_metrics(&self.etcd);
    }

    forward! {
        fn set_scope(&mut; id: ConnectionId, scope: Scope);
        fn take_logins(&mut;) -> Vec<LoginResult>;
        fn limit_history(&mut; bytes: u64);
        fn receive(&mut; id: ConnectionId, bytes: &[u8]);
        fn end_of_input(&mut; id: ConnectionId);
        fn disconnect(&mut; id: ConnectionId);
        fn take_connections_with_output(&mut;) -> BTreeSet<ConnectionId>;
        fn take_output(&mut; id: ConnectionId) -> Bytes;
        fn take_closed_connections(&mut;) -> Vec<(ConnectionId, String)>;
        fn injects_faults(&;) -> bool;
        fn is_active(&;) -> bool;
        fn deadline(&;) -> Option<Time>;
        fn on_node_response(&mut; now: Time, local: ConnectionId, response: ClientResponse);
        fn on_node_close(&mut; now: Time, local: ConnectionId);
        fn accepts_input(&; id: ConnectionId) -> bool;
        fn has_identified_protocol(&; id: ConnectionId) -> bool;
        fn has_active_call(&; id: ConnectionId) -> bool;
        fn has_download(&; id: ConnectionId) -> bool;
        fn last_caller(&; id: ConnectionId) -> Option<&Caller>;
        fn rejected_calls(&;) -> u64;
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default would drop a limit in silence")]
impl Calls for StoreGateway {
    forward! {
        fn is_busy(&; id: ConnectionId) -> bool;
        fn has_had_user(&; id: ConnectionId) -> bool;
        fn deadline_of(&; id: ConnectionId) -> Option<Time>;
        fn abort_stalled(&mut; now: Time, id: ConnectionId) -> bool;
        fn memory(&;) -> usize;
        fn memory_by_connection(&;) -> BTreeMap<ConnectionId, usize>;
        fn memory_of_unauthenticated(&; id: ConnectionId) -> usize;
        fn shed_memory(&mut; id: ConnectionId, bytes: usize, held_min: usize) -> Option<usize>;
    }
}
