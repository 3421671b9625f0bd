//! `/overview`: the latest [overview](iosdb_server::overview) as JSON. `docs/reference/openapi.json` has the fields.

use super::response::Response;
use iosdb_core::{
    NodeId,
    message::{Certificate, Report, Utilization},
};
use iosdb_server::{
    NoReplyReason,
    overview::{Load, Overview, OverviewReply, Rate, TimelinePoint},
};
use serde_json::{Map, Value, json};

pub(super) fn render(overview: Option<&Overview>) -> Response {
    let Some(overview) = overview else { return Response::text(503, "not ready: this member has just started") };
    let body = overview.rendered.get_or_init(|| to_json(overview).to_string().into());
    Response::bytes(body.clone()).with_content_type("application/json")
}

fn to_json(overview: &Overview) -> Value {
    let Report { status, usage, .. } = &overview.own;
    let doctor = (overview.doctor)(overview);
    json!({
        "member": status.node.to_string(),
        "revision": status.revision.0.to_string(),
        "keys": usage.keys,
        "leases": usage.leases,
        "state": utilization(usage.state),
        "history": utilization(usage.history),
        "backup_time_ms": usage.backup.map(|backup| backup.time).filter(|time| time.is_known()).map(|time| time.0),
        "members": Value::from_iter(overview.members.keys().map(|node| member(overview, *node))),
        "findings": doctor.diagnostics,
        "notes": doctor.notes,
        "timeline": Value::from_iter(overview.timeline.iter().map(|loads| timeline_point(loads))),
    })
}

fn utilization(Utilization { used, limit }: Utilization) -> Value {
    json!({"used": used, "limit": limit})
}

fn member(overview: &Overview, node: NodeId) -> Value {
    let name = node.to_string();
    let address = overview.own.client_addresses.get(&node);
    let placement = overview.own.placement(node).unwrap_or_default();
    let role = placement.role.name();
    let zone = placement.zone();
    let silent =
        |reason| json!({"name": name, "address": address, "member_role": role, "zone": zone, "silence": reason});
    let OverviewReply { report: Report { status, host, scrub, .. }, load } = match &overview.members[&node] {
        Ok(reply) => reply,
        Err(NoReplyReason::NoLink) => return silent("no link"),
        Err(NoReplyReason::Timeout | NoReplyReason::StalePermissions) => return silent("no answer"),
        Err(NoReplyReason::OtherVersion) => return silent("other version"),
    };
    let scrub =
        scrub.age.map(|age| json!({"passes": scrub.passes, "age_ms": age.0 / 1_000_000, "found": scrub.corrupt_files}));
    let highest_commit = overview.members.values().flatten().map(|other| other.report.status.commit_index.0).max();
    json!({
        "name": name,
        "address": address,
        "member_role": role,
        "zone": zone,
        "role": status.role.name(),
        "lag": highest_commit.unwrap_or(0).saturating_sub(status.applied.0),
        "links": Value::from_iter(status.reachable.iter().filter(|other| **other != node).map(NodeId::to_string)),
        "version": host.version,
        "uptime_ms": host.uptime.0 / 1_000_000,
        "sync_p99_us": host.sync_p99.0 / 1000,
        "connections": host.clients.used,
        "resident_bytes": load.resident_bytes,
        "disk": utilization(host.disk),
        "scrub": scrub,
        "certificates": host.certificate.as_ref().map(|own| certificates(node, own)).unwrap_or_default(),
    })
}

fn certificates(node: NodeId, own: &Certificate) -> Vec<Value> {
    let millis = |seconds: u64| seconds.saturating_mul(1000);
    let row = |name: String, start, end| json!({"name": name, "start_ms": millis(start), "end_ms": millis(end)});
    let others = own
        .others
        .iter()
        .map(|certificate| row(certificate.to_string(), certificate.not_before, certificate.not_after));
    others.chain([row(format!("the certificate of {node}"), own.not_before, own.not_after)]).collect()
}

/// One point of the timeline: the cluster's total reads and writes at one point in time, and the memory of each member.
fn timeline_point(TimelinePoint { unix_ns, by_member }: &TimelinePoint) -> Value {
    let total = |select: fn(&Load) -> Rate| {
        let rates = by_member.iter().map(|(_, load)| select(load));
        let per_second: f64 = rates.clone().map(|rate| rate.per_second).sum();
        let waited_ns: f64 = rates.map(|rate| rate.per_second * rate.mean_latency.0 as f64).sum();
        let mean_us = (per_second > 0.0).then(|| (waited_ns / per_second / 1000.0) as u64);
        json!({"per_second": (per_second * 10.0).round() / 10.0, "mean_us": mean_us})
    };
    let memory = by_member.iter().map(|(node, load)| (node.to_string(), load.resident_bytes.into()));
    json!({
        "time_ms": unix_ns / 1_000_000,
        "writes": total(|load| load.writes),
        "reads": total(|load| load.reads),
        "resident_bytes": Map::from_iter(memory),
    })
}
