//! `/readyz` and `/livez` in etcd's format, with `?verbose` and `?exclude=NAME`. `/readyz/NAME` runs a single check.
//!
//! Each etcd check maps to a group of the checks in [`checks::readiness`], so that probes written for etcd work
//! unchanged.

use super::{ProbeMetrics, response::Response};
use http::Uri;
use iosdb_core::message::{Report, ReportedRole};
use iosdb_server::health::{self as checks, Check};

const DATA_CORRUPTION: &str = "data_corruption";
pub(super) const SERIALIZABLE_READ: &str = "serializable_read";
const LINEARIZABLE_READ: &str = "linearizable_read";
const NON_LEARNER: &str = "non_learner";
pub(super) const ETCD_CHECKS: [&str; 4] = [DATA_CORRUPTION, SERIALIZABLE_READ, LINEARIZABLE_READ, NON_LEARNER];

/// The name of the etcd check whose group includes `check`. A running member can serve serializable reads unless it is
/// quarantined.
fn etcd_check_group(check: &Check, report: &Report) -> Option<&'static str> {
    let status = &report.status;
    match check.name {
        "running" if status.role == ReportedRole::Quarantined => Some(SERIALIZABLE_READ),
        "running" if status.role == ReportedRole::Learner => Some(NON_LEARNER),
        "caught-up" if status.log_incomplete || status.unreadable_entries > 0 => Some(DATA_CORRUPTION),
        "CORRUPT" => Some(DATA_CORRUPTION),
        "writable" => None,
        _ => Some(LINEARIZABLE_READ),
    }
}

/// The values of a parameter in the query. A parameter without `=` has the empty value.
fn query_values<'a>(uri: &'a Uri, name: &'a str) -> impl Iterator<Item = &'a str> {
    let pairs = uri.query().unwrap_or_default().split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.filter(move |(key, _)| *key == name).map(|(_, value)| value)
}

/// Whether the query excludes the check or group `name`. Case is ignored. As in etcd, `/health` accepts alarm names in
/// capitals, and `/health?serializable=true` excludes the checks that need a quorum.
pub(super) fn is_excluded(uri: &Uri, name: &str) -> bool {
    let is_serializable = uri.path() == "/health" && query_values(uri, "serializable").any(|value| value == "true");
    query_values(uri, "exclude").any(|value| value.eq_ignore_ascii_case(name))
        || (is_serializable && [LINEARIZABLE_READ, NON_LEARNER].contains(&name))
}

/// The readiness checks, minus those that the query excludes by name or by group.
pub(super) fn included_checks(uri: &Uri, report: &Report) -> Vec<Check> {
    let is_included = |check: &Check| {
        !etcd_check_group(check, report).into_iter().chain([check.name]).any(|name| is_excluded(uri, name))
    };
    all_checks(report).into_iter().filter(is_included).collect()
}

/// The checks of readiness. As in etcd, they include the alarm CORRUPT while it is active, so that a load balancer
/// sends no readers to data that an operator distrusts.
fn all_checks(report: &Report) -> Vec<Check> {
    let is_corrupt = |check: &Check| check.name == "CORRUPT" && check.failure.is_some();
    checks::readiness(report).into_iter().chain(checks::health(report).into_iter().filter(is_corrupt)).collect()
}

/// Whether `path` is `page` or a subpath of it.
pub(super) fn is_subpath(path: &str, page: &str) -> bool {
    path.strip_prefix(page).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub(super) fn readyz(uri: &Uri, report: &Report, metrics: &ProbeMetrics) -> Response {
    let etcd_checks = |ios_checks: &[Check]| {
        ETCD_CHECKS.map(|name| {
            let mut in_group = ios_checks.iter().filter(|check| etcd_check_group(check, report) == Some(name));
            Check { name, failure: in_group.find_map(|check| check.failure.clone()) }
        })
    };
    if let Some(name) = uri.path().strip_prefix("/readyz/") {
        let ios_checks = all_checks(report);
        let checks = etcd_checks(&ios_checks).into_iter().chain(ios_checks).collect();
        return single_check(uri, "readyz", name, checks, metrics);
    }
    let ios_checks = included_checks(uri, report);
    let groups: Vec<_> = etcd_checks(&ios_checks).into_iter().filter(|check| !is_excluded(uri, check.name)).collect();
    metrics.record_checks("readyz", &groups);
    respond(uri, &groups, &ios_checks)
}

pub(super) fn livez(uri: &Uri, metrics: &ProbeMetrics) -> Response {
    let mut checks = vec![Check { name: SERIALIZABLE_READ, failure: None }];
    if let Some(name) = uri.path().strip_prefix("/livez/") {
        return single_check(uri, "livez", name, checks, metrics);
    }
    checks.retain(|check| !is_excluded(uri, check.name));
    metrics.record_checks("livez", &checks);
    respond(uri, &[], &checks)
}

/// The result of the check with this name. As in etcd, `?exclude` has no effect here.
fn single_check(uri: &Uri, probe: &'static str, name: &str, checks: Vec<Check>, metrics: &ProbeMetrics) -> Response {
    let names: Vec<&str> = checks.iter().map(|check| check.name).collect();
    match checks.into_iter().find(|check| check.name == name) {
        Some(check) => {
            let checks = [check];
            metrics.record_checks(probe, &checks);
            respond(uri, &[], &checks)
        }
        None => Response::text(404, format!("unknown check; the checks are {}", names.join(", "))),
    }
}

/// The response for `checks`. `groups` are the results under etcd's check names. They do not affect the HTTP status; a
/// verbose response merely lists them.
fn respond(uri: &Uri, groups: &[Check], checks: &[Check]) -> Response {
    let failed: Vec<&str> = checks.iter().filter(|check| check.failure.is_some()).map(|check| check.name).collect();
    let (status, verdict) = match failed.is_empty() {
        true => (200, "ok".to_owned()),
        false => (503, format!("not ready: {}", failed.join(", "))),
    };
    if query_values(uri, "verbose").next().is_none() {
        return Response::text(status, verdict);
    }
    let lines = groups.iter().chain(checks).map(|check| match &check.failure {
        None => format!("[+]{} ok\n", check.name),
        Some(reason) => format!("[-]{} failed: {reason}\n", check.name),
    });
    Response::text(status, format!("{}{verdict}", lines.collect::<String>()))
}
