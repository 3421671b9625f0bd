//! Handles the HTTP requests that the gateway does not serve itself, whether they came by HTTP/1.1 or HTTP/2.

use super::super::gateway_metrics::GatewayMetrics;
use super::{
    command::{self, ReplyFormat},
    pages::{self, Route},
    response::Response,
};
use http::Uri;
use iosdb_core::{
    Time,
    client::{ExecutionMode, Outcome},
    message::ReadMode,
    service::Access,
};
use iosdb_gateway::{Gateway, HttpRequest, HttpRequestId, Version};
use iosdb_server::Diagnostics;
use iosdb_store::auth::AuthRequest;
use std::collections::BTreeMap;

pub(crate) struct Router {
    /// Whether a follower executes reads as quorum reads ([`ReadMode::Participant`]), which put less load on the
    /// leader.
    participant_read: bool,
    version: Version,
    pub(crate) has_public_metrics: bool,
    /// The reply format of each command that has no outcome yet.
    pending_commands: BTreeMap<HttpRequestId, ReplyFormat>,
    /// Requests for a page, such as `/metrics`, that wait for the check of the caller's permissions.
    unchecked_pages: BTreeMap<HttpRequestId, Uri>,
    /// Requests for a page that need no further check, and wait for [`Router::render_pages`].
    pending_pages: Vec<(HttpRequestId, Uri)>,
    metrics: GatewayMetrics,
    /// This router's thread: 0 for the node's thread, or else the worker number.
    thread: usize,
}

impl Router {
    /// `version` is the version of etcd that `/version` reports.
    pub(crate) fn new(participant_read: bool, version: Version, metrics: GatewayMetrics, thread: usize) -> Self {
        Self {
            participant_read,
            version,
            has_public_metrics: false,
            pending_commands: BTreeMap::new(),
            unchecked_pages: BTreeMap::new(),
            pending_pages: Vec::new(),
            metrics,
            thread,
        }
    }

    /// Handles the gateway's new requests, and the outcomes of commands. `is_follower` says whether another member is
    /// the leader.
    pub(crate) fn route(&mut self, now: Time, gateway: &mut Gateway, is_follower: bool) {
        for (id, outcome) in gateway.take_outcomes() {
            if let Some(reply_format) = self.pending_commands.remove(&id) {
                gateway.respond_to(id, command::respond(&outcome, &reply_format).into_http());
            } else if let Some(uri) = self.unchecked_pages.remove(&id) {
                match outcome {
                    Outcome::Done { .. } => self.pending_pages.push((id, uri)),
                    failure => gateway.respond_to(id, command::respond(&failure, &ReplyFormat::Value).into_http()),
                }
            }
        }
        for HttpRequest { id, scope, caller, request } in gateway.take_requests() {
            let lacks_login = gateway.is_auth_enabled() && caller.borrowed().user().is_none();
            let is_public = self.has_public_metrics && request.uri().path() == "/metrics";
            match pages::route(&request, scope, lacks_login, gateway.http_rules(), self.version, &self.metrics.probes) {
                Route::Respond(response) => gateway.respond_to(id, response.into_http()),
                Route::Render(Some(permission)) if gateway.is_auth_enabled() && !is_public => {
                    self.unchecked_pages.insert(id, request.uri().clone());
                    let mode = ExecutionMode::Read(ReadMode::Stale);
                    let check = AuthRequest::Check(permission).to_bytes();
                    gateway.execute(now, id, caller, mode, check);
                }
                Route::Render(_) => self.pending_pages.push((id, request.uri().clone())),
                Route::Execute(command) => {
                    let execution_mode = match command.access {
                        Access::Read if is_follower && self.participant_read => {
                            ExecutionMode::Read(ReadMode::Participant)
                        }
                        access => access.into(),
                    };
                    self.pending_commands.insert(id, command.reply_format);
                    gateway.execute(now, id, caller, execution_mode, command.payload);
                }
            }
        }
    }

    /// Responds to new requests while the member is starting.
    pub(crate) fn route_without_node(&self, gateway: &mut Gateway, lacks_data: bool) {
        for HttpRequest { id, request, .. } in gateway.take_requests() {
            gateway.respond_to(
                id,
                pages::while_opening(&request, self.version, lacks_data, &self.metrics.probes).into_http(),
            );
        }
    }

    /// Whether any request waits for [`Router::render_pages`], which needs the node's diagnostics.
    pub(crate) fn needs_diagnostics(&self) -> bool {
        !self.pending_pages.is_empty()
    }

    /// Updates this thread's part of the metrics.
    pub(crate) fn publish_metrics(&self, gateway: &Gateway) {
        self.metrics.publish_metrics(self.thread, gateway);
    }

    /// Responds to the waiting requests for pages: health, readiness, metrics and the overview.
    pub(crate) fn render_pages(&mut self, gateway: &mut Gateway, diagnostics: &Diagnostics) {
        let calls = self.metrics.sum();
        // The large pages do not depend on the query, so each is rendered only once for all waiting requests.
        let mut metrics = None;
        let mut overview = None;
        for (id, uri) in self.pending_pages.drain(..) {
            let render = || pages::render(&uri, diagnostics, &calls, &self.metrics).into_http();
            let page = match uri.path() {
                "/metrics" => metrics.get_or_insert_with(render).clone(),
                "/overview" => overview.get_or_insert_with(render).clone(),
                _ => render(),
            };
            gateway.respond_to(id, page);
        }
    }

    /// Call this when the node has stopped. Responds to all requests that still wait for the node.
    pub(crate) fn stop(&mut self, gateway: &mut Gateway) {
        for id in std::mem::take(&mut self.pending_commands).into_keys() {
            gateway.respond_to(id, Response::text(504, "outcome unknown: this member is stopping").into_http());
        }
        for (id, _) in self.pending_pages.drain(..).chain(std::mem::take(&mut self.unchecked_pages)) {
            gateway.respond_to(id, Response::text(503, "not ready: this member is stopping").into_http());
        }
    }
}
