//! Answers the HTTP requests that the gateway does not serve itself, whether they came by HTTP/1.1 or HTTP/2.

use super::{
    command::{self, ReplyFormat},
    pages::{self, Route},
    response::Response,
};
use crate::{
    metrics::{Counter, Family, Gauge, Registry},
    seam::Diagnostics,
};
use http::Uri;
use iosdb_core::{Span, Time, client::ExecutionMode, message::ReadMode, service::Access};
use iosdb_gateway::{CompactionCause, Gateway, HttpRequest, HttpRequestId, Version};
use std::{collections::BTreeMap, sync::atomic::Ordering};

/// Time after which a command without a response is reported as having an unknown outcome.
const COMMAND_TIMEOUT: Span = Span::secs(5);

pub(crate) struct Router {
    /// Whether a follower executes reads as quorum reads ([`ReadMode::Participant`]), which put less load on the
    /// leader.
    participant_read: bool,
    version: Version,
    /// The reply format of each command that has no outcome yet.
    pending_commands: BTreeMap<HttpRequestId, ReplyFormat>,
    /// Requests that wait for [`Router::render_pages`].
    pending_pages: Vec<(HttpRequestId, Uri)>,
    metrics: Registry,
    connections: Gauge,
    watches: Gauge,
    responses: Family<[(&'static str, u16); 1], Counter>,
    compactions: Family<[(&'static str, &'static str); 1], Counter>,
    reload_failures: Counter,
}

impl Router {
    /// `version` is the version of etcd that `/version` reports.
    pub(crate) fn new(participant_read: bool, version: Version, metrics: &Registry) -> Self {
        Self {
            participant_read,
            version,
            pending_commands: BTreeMap::new(),
            pending_pages: Vec::new(),
            metrics: metrics.clone(),
            connections: metrics.gauge("ios_http_connections", "Client connections that speak HTTP or gRPC"),
            watches: metrics.gauge("ios_etcd_watches", "Open watches of etcd clients"),
            responses: metrics.declare("ios_http_responses_total", "HTTP responses by status", Family::default()),
            compactions: metrics.declare(
                "ios_automatic_compactions_total",
                "Compactions by this member. With the cause `memory`, the history is shorter than `history_time`",
                Family::default(),
            ),
            reload_failures: metrics.counter(
                "ios_tls_reload_failures_total",
                "Grows each second while the changed TLS files cannot be loaded. The old ones stay in use",
            ),
        }
    }

    /// Handles the gateway's new requests, and the outcomes of commands. `is_follower` says whether another member is
    /// the leader.
    pub(crate) fn route(&mut self, now: Time, gateway: &mut Gateway, is_follower: bool) {
        for (id, outcome) in gateway.take_outcomes() {
            if let Some(reply_format) = self.pending_commands.remove(&id) {
                gateway.respond_to(id, command::answer(&outcome, &reply_format).into_http());
            }
        }
        for HttpRequest { id, scope, caller, request } in gateway.take_requests() {
            match pages::route(&request, scope, gateway.allowed_hosts(), self.version) {
                Route::Respond(response) => gateway.respond_to(id, response.into_http()),
                Route::Render => self.pending_pages.push((id, request.uri().clone())),
                Route::Execute(command) => {
                    let execution_mode = match command.access {
                        Access::Read if is_follower && self.participant_read => {
                            ExecutionMode::Read(ReadMode::Participant)
                        }
                        access => access.into(),
                    };
                    self.pending_commands.insert(id, command.reply_format);
                    gateway.execute(now, id, caller, execution_mode, command.payload, now + COMMAND_TIMEOUT);
                }
            }
        }
    }

    /// Answers the new requests while the member is starting.
    pub(crate) fn route_without_node(&self, gateway: &mut Gateway) {
        for HttpRequest { id, request, .. } in gateway.take_requests() {
            gateway.respond_to(id, pages::while_opening(&request, self.version).into_http());
        }
    }

    /// Whether requests wait for [`Router::render_pages`].
    pub(crate) fn needs_diagnostics(&self) -> bool {
        !self.pending_pages.is_empty()
    }

    /// Answers the requests for health and metrics. `reload_failures` is the number of failed certificate reloads.
    pub(crate) fn render_pages(&mut self, gateway: &mut Gateway, diagnostics: &Diagnostics, reload_failures: u64) {
        if self.pending_pages.iter().any(|(_, uri)| uri.path() == "/metrics") {
            // The gateway and the certificates keep their own counters, which are copied here.
            self.connections.set(gateway.connections() as u64);
            self.watches.set(gateway.watches() as u64);
            for (code, count) in gateway.responses() {
                self.responses.get_or_create(&[("code", *code)]).inner().store(*count, Ordering::Relaxed);
            }
            for (name, cause) in [("age", CompactionCause::Age), ("memory", CompactionCause::Memory)] {
                let counter = self.compactions.get_or_create(&[("cause", name)]);
                counter.inner().store(gateway.compactions(cause), Ordering::Relaxed);
            }
            self.reload_failures.inner().store(reload_failures, Ordering::Relaxed);
        }
        for (id, uri) in self.pending_pages.drain(..) {
            let page = pages::render(&uri, diagnostics, gateway.call_counts(), &self.metrics);
            gateway.respond_to(id, page.into_http());
        }
    }

    /// The node has stopped: answers all requests that wait for it.
    pub(crate) fn stop(&mut self, gateway: &mut Gateway) {
        for id in std::mem::take(&mut self.pending_commands).into_keys() {
            gateway.respond_to(id, Response::text(504, "outcome unknown: this member is stopping").into_http());
        }
        for (id, _) in self.pending_pages.drain(..) {
            gateway.respond_to(id, Response::text(503, "not ready: this member is stopping").into_http());
        }
    }
}
