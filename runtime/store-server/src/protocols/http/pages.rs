//! Decides by its path how an HTTP request is handled, and renders the pages that show the state of the node.

use super::super::{call_metrics, gateway_metrics::GatewayMetrics};
use super::{
    ProbeMetrics,
    command::{self, Command},
    console, keys, overview, probes,
    response::Response,
};
use bytes::Bytes;
use http::{Method, Request, Uri};
use iosdb_core::{message::Report, permissions::ClusterPermission, service::Access};
use iosdb_gateway::{
    CallCounts, Scope, Version,
    browsers::{self, HttpRules},
};
use iosdb_server::{Diagnostics, VERSION, health as checks, metrics::CONTENT_TYPE};

/// How to handle a request. Each route that exposes node state specifies the authorization it requires.
pub(super) enum Route {
    /// Send this response, which needs no authorization.
    Respond(Response),
    /// Call [`render`] with the diagnostics of the node, if the caller has this permission. `None` needs no permission.
    Render(Option<ClusterPermission>),
    /// Send a command to the cluster. The store checks the caller's permissions when it executes the command.
    Execute(Command),
}

const OPENAPI: &str = include_str!("../../../openapi.json");

/// The longest path of a command that is parsed for a caller without a login, so that the audit log can name its key.
const UNAUTHENTICATED_PATH_BYTES_MAX: usize = 256;
/// Limits on the query string of a page, because health checks need no login, and each check scans the query.
const QUERY_BYTES_MAX: usize = 1024;
const PARAMETERS_MAX: usize = 16;

const PATHS_HELP: &str = "the paths are /ui/, /openapi.json, /overview, \
                         /metrics, /livez, /readyz, /readyz?verbose, /health, /version, \
                         /keys/NAME to GET, PUT and DELETE, /request/COMMAND/WORD/... such as /request/update/A/3, \
                         and POST /request with a line of commands as its body";

pub(super) fn route(
    request: &Request<Bytes>,
    scope: Scope,
    lacks_login: bool,
    http_rules: &HttpRules,
    etcd_version: Version,
    metrics: &ProbeMetrics,
) -> Route {
    let path = request.uri().path();
    let is_key = path.starts_with(keys::PREFIX);
    let is_command = path == "/request" || path.starts_with("/request/");
    if request.method() == Method::OPTIONS {
        let methods = match (is_key, is_command) {
            (true, _) => keys::METHODS,
            (_, true) => command::METHODS,
            _ => "GET, HEAD, OPTIONS",
        };
        return Route::Respond(Response::text(200, methods).with_header("Allow", methods));
    }
    if is_key || is_command {
        let check_browser =
            |access| browsers::check(request, http_rules, access).map_err(|reason| Response::text(403, reason));
        // Check for rejections before parsing, because the cost of parsing grows with the body.
        let is_long = !request.body().is_empty() || path.len() > UNAUTHENTICATED_PATH_BYTES_MAX;
        let command = check_scope(scope).and_then(|()| check_browser(Access::Read)).and_then(|()| match is_key {
            _ if lacks_login && is_long => Ok(command::UNAUTHENTICATED),
            true => keys::read(request),
            false => command::read(request),
        });
        let checked = command.and_then(|command| check_browser(command.access).map(|()| command));
        return checked.map_or_else(Route::Respond, Route::Execute);
    }
    let query = request.uri().query().unwrap_or_default();
    if query.len() > QUERY_BYTES_MAX || query.split('&').nth(PARAMETERS_MAX).is_some() {
        let message = format!("a query may have at most {QUERY_BYTES_MAX} bytes and {PARAMETERS_MAX} parameters");
        return Route::Respond(Response::text(414, message));
    }
    let parent = ["/livez", "/readyz", "/ui"].into_iter().find(|parent| probes::is_subpath(path, parent));
    let page = if path == "/" && scope != Scope::Monitoring { "/ui" } else { parent.unwrap_or(path) };
    if let ("/ui" | "/openapi.json" | "/overview", Err(rejection)) = (page, check_scope(scope)) {
        return Route::Respond(rejection);
    }
    Route::Respond(match page {
        "/metrics" | "/livez" | "/readyz" | "/health" | "/version" | "/ui" | "/openapi.json" | "/overview"
            if ![Method::GET, Method::HEAD].contains(request.method()) =>
        {
            Response::text(405, format!("{path} is read with GET or HEAD")).with_header("Allow", "GET, HEAD, OPTIONS")
        }
        // Metrics need a login, except at the monitoring address, where no TLS would protect the password.
        "/metrics" if scope != Scope::Monitoring => return Route::Render(Some(ClusterPermission::Monitor)),
        "/metrics" | "/readyz" | "/health" => return Route::Render(None),
        "/livez" => probes::livez(request.uri(), metrics),
        "/version" => version(etcd_version),
        "/overview" => match browsers::check(request, http_rules, Access::Read) {
            Ok(()) => return Route::Render(Some(ClusterPermission::Monitor)),
            Err(reason) => Response::text(403, reason),
        },
        "/ui" => console::file(path),
        "/openapi.json" => Response::bytes(OPENAPI.into()).with_content_type("application/json"),
        _ => Response::text(404, format!("not found; {PATHS_HELP}")),
    })
}

/// Rejects the request if its connection is restricted to health checks and metrics, or exceeds the connection limit.
fn check_scope(scope: Scope) -> Result<(), Response> {
    match scope {
        Scope::Full => Ok(()),
        Scope::OverLimit => Err(Response::text(503, "not done: too many clients are connected; try again")),
        Scope::Monitoring => Err(Response::text(
            403,
            "this address serves only health checks and metrics; use the member's client address",
        )),
    }
}

/// The page for a request with the route [`Route::Render`].
pub(super) fn render(uri: &Uri, diagnostics: &Diagnostics, calls: &CallCounts, metrics: &GatewayMetrics) -> Response {
    match uri.path() {
        "/metrics" => Response::text(200, metrics.registry().render(diagnostics, &call_metrics::metrics(calls)))
            .with_content_type(CONTENT_TYPE),
        "/health" => health(uri, &diagnostics.report, &metrics.probes),
        "/overview" => overview::render(diagnostics.overview.as_deref()),
        _ => probes::readyz(uri, &diagnostics.report, &metrics.probes),
    }
}

/// The response to any request while the member is opening: it is still reading its state, or cannot bind its address
/// yet. Metrics are not served, because they are not valid yet.
pub(super) fn while_opening(
    request: &Request<Bytes>,
    etcd_version: Version,
    lacks_data: bool,
    metrics: &ProbeMetrics,
) -> Response {
    let reason = match lacks_data {
        true => "the data directory is empty: this member waits for a cluster to join",
        false => "opening: this member is reading its state or waiting for its own address",
    };
    match request.uri().path() {
        path if probes::is_subpath(path, "/livez") => probes::livez(request.uri(), metrics),
        "/version" => version(etcd_version),
        "/health" => {
            metrics.record_health(false);
            Response::text(503, format!("{{\"health\":\"false\",\"reason\":\"{reason}\"}}"))
                .with_content_type("application/json")
        }
        path if path.starts_with("/request") || path.starts_with(keys::PREFIX) => {
            Response::text(503, format!("not done: {reason}"))
        }
        _ => Response::text(503, format!("not ready: {reason}")),
    }
}

/// The response to `/version`, in etcd's format, with the version of Ios added.
fn version(version: Version) -> Response {
    let cluster = version.cluster_version();
    let storage = if version.is_at_least_3_6() { format!("\"storage\":\"{cluster}\",") } else { String::new() };
    let body = format!("{{\"etcdserver\":\"{version}\",\"etcdcluster\":\"{cluster}\",{storage}\"ios\":\"{VERSION}\"}}");
    Response::text(200, body).with_content_type("application/json")
}

/// The response to `/health`, in etcd's format, where `health` is a string, not a boolean.
fn health(uri: &Uri, report: &Report, metrics: &ProbeMetrics) -> Response {
    let extra = checks::health(report).into_iter().filter(|check| !probes::is_excluded(uri, check.name));
    // As in etcd, an alarm is reported before a missing leader, and both have etcd's texts.
    let failure = match extra.chain(probes::included_checks(uri, report)).find(|check| check.failure.is_some()) {
        Some(check) if check.name == "leader-known" => Some("RAFT NO LEADER".to_owned()),
        check => check.and_then(|check| check.failure),
    };
    metrics.record_health(failure.is_none());
    let (status, health) = if failure.is_none() { (200, "true") } else { (503, "false") };
    let body = serde_json::json!({"health": health, "reason": failure.unwrap_or_default()}).to_string();
    Response::text(status, body).with_content_type("application/json")
}
