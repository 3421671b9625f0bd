//! Routes each path to its page. Pages are rendered from a [`MemberStatus`]; only commands go to the cluster.

use super::{
    VERSION, checks,
    command::{self, Command},
    keys, probes,
    response::Response,
};
use crate::metrics::{self, MemberStatus, Registry};
use bytes::Bytes;
use http::{Method, Request, Uri};
use iosdb_core::message::Report;
use iosdb_gateway::{
    Version,
    browsers::{self, Names},
};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Page {
    Ready(Response),
    /// A command to send to the cluster first.
    Ask(Command),
}

const PATHS: &str = "there are /metrics, /livez, /readyz, /readyz?verbose, /health, /version, \
                         /keys/NAME to GET, PUT and DELETE, /request/COMMAND/WORD/... such as /request/update/A/3, \
                         and POST /request with a line as its body";

/// Handles one request.
pub(crate) fn page(
    request: &Request<Bytes>,
    status: &MemberStatus,
    registry: &Registry,
    names: &Names,
    etcd_version: Version,
) -> Page {
    let path = request.uri().path();
    let is_key = path.starts_with(keys::PREFIX);
    let is_command = path == "/request" || path.starts_with("/request/");
    if request.method() == Method::OPTIONS {
        let methods = match (is_key, is_command) {
            (true, _) => keys::METHODS,
            (_, true) => command::METHODS,
            _ => "GET, HEAD, OPTIONS",
        };
        return Page::Ready(Response::text(200, methods).with("Allow", methods));
    }
    if is_key || is_command {
        let command = if is_key { keys::read(request) } else { command::read(request) };
        let checked = command.and_then(|command| {
            let check = browsers::check(request, names, command.access);
            check.map(|()| command).map_err(|why| Response::text(403, why))
        });
        return checked.map_or_else(Page::Ready, Page::Ask);
    }
    let probe = ["/livez", "/readyz"].into_iter().find(|probe| probes::is_below(path, probe));
    let response = match probe.unwrap_or(path) {
        "/metrics" | "/livez" | "/readyz" | "/health" | "/version"
            if ![Method::GET, Method::HEAD].contains(request.method()) =>
        {
            Response::text(405, format!("{path} is read with GET or HEAD")).with("Allow", "GET, HEAD, OPTIONS")
        }
        "/metrics" => Response::text(200, registry.render(status)).typed(metrics::CONTENT_TYPE),
        "/livez" => probes::livez(request.uri()),
        "/readyz" => probes::readyz(request.uri(), &status.report),
        "/health" => health(request.uri(), &status.report),
        "/version" => version(etcd_version),
        _ => Response::text(404, format!("nothing is here; {PATHS}")),
    };
    Page::Ready(response)
}

/// The response to any request while the member is starting. Metrics would be wrong, so they are not served.
pub(crate) fn while_opening(request: &Request<Bytes>, etcd_version: Version) -> Response {
    const WHY: &str = "opening: this member is reading its state or waiting for its own address";
    match request.uri().path() {
        path if probes::is_below(path, "/livez") => probes::livez(request.uri()),
        "/version" => version(etcd_version),
        "/health" => {
            Response::text(503, format!("{{\"health\":\"false\",\"reason\":\"{WHY}\"}}")).typed("application/json")
        }
        path if path.starts_with("/request") || path.starts_with(keys::PREFIX) => {
            Response::text(503, format!("not done: {WHY}"))
        }
        _ => Response::text(503, format!("not ready: {WHY}")),
    }
}

/// The format of etcd, with the version of Ios besides.
fn version(version: Version) -> Response {
    let cluster = version.of_cluster();
    let body = format!("{{\"etcdserver\":\"{version}\",\"etcdcluster\":\"{cluster}\",\"ios\":\"{VERSION}\"}}");
    Response::text(200, body).typed("application/json")
}

/// The format of etcd, where `health` is a string, not a boolean.
fn health(uri: &Uri, report: &Report) -> Response {
    let further = checks::health(report).into_iter().filter(|check| !probes::is_excluded(uri, check.name));
    let failed = probes::included(uri, report).into_iter().chain(further).find_map(|check| check.failed);
    let (status, health) = if failed.is_none() { (200, "true") } else { (503, "false") };
    let body = serde_json::json!({"health": health, "reason": failed.unwrap_or_default()}).to_string();
    Response::text(status, body).typed("application/json")
}
