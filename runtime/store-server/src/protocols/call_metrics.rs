//! The metrics of calls to the etcd API, with the names and labels that etcd uses. They are computed for each scrape.

use iosdb_gateway::{CODE_COUNT, CallCounts, MethodCounts, ServiceCounts, Version};
use iosdb_server::metrics::{LabeledSeries, Labels, Latency, Registry};
use prometheus_client::metrics::{counter::ConstCounter, gauge::ConstGauge};
use std::collections::BTreeMap;

/// Status code names as grpc-go spells them, indexed by code.
const STATUS_CODE_NAMES: [&str; CODE_COUNT] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

const RANGE: &str = "/etcdserverpb.KV/Range";

fn service_and_method(path: &str) -> (&str, &str) {
    path[1..].split_once('/').expect("the path of a method is /SERVICE/METHOD")
}

fn grpc_type(path: &str) -> &'static str {
    match service_and_method(path) {
        ("etcdserverpb.Watch", _) | (_, "LeaseKeepAlive") => "bidi_stream",
        (_, "Observe" | "RangeStream" | "Snapshot" | "Watch") => "server_stream",
        _ => "unary",
    }
}

fn method_labels(path: &str) -> Labels {
    let (service, method) = service_and_method(path);
    let kind = grpc_type(path);
    vec![("grpc_method", method.to_owned()), ("grpc_service", service.to_owned()), ("grpc_type", kind.to_owned())]
}

pub(crate) fn declare_etcd_version(registry: &Registry, version: Version) {
    let server = version.to_string();
    let gauge_of_one = || ConstGauge::new(1_u64);
    let (cluster, _) = server.rsplit_once('.').expect("a version has a patch number");
    let help = "The setting `etcd_version`, as a label";
    registry.declare_labeled("etcd_server_version", help, "server_version", [(&server, gauge_of_one())]);
    let help = "The setting `etcd_version` without its patch number, as a label";
    registry.declare_labeled("etcd_cluster_version", help, "cluster_version", [(cluster, gauge_of_one())]);
}

pub(super) fn metrics(calls: &CallCounts) -> Registry {
    let mut handled = Vec::new();
    let mut durations = Vec::new();
    for (path, counts) in calls.methods() {
        let labels = method_labels(path);
        // The series for `OK` exists even at zero, because dashboards subtract the completed calls from the started
        // ones.
        for (code, count) in
            STATUS_CODE_NAMES.into_iter().zip(counts.ended).filter(|(code, count)| *code == "OK" || *count > 0)
        {
            let labels = [("grpc_code", code.to_owned())].into_iter().chain(labels.iter().cloned());
            handled.push((labels.collect(), ConstCounter::new(count)));
        }
        // These methods block until another client acts. etcd's alert about slow unary calls would treat that as a
        // fault.
        if !["/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign"].contains(&path) {
            durations.push((labels, Latency(counts.durations())));
        }
    }
    let registry = Registry::default();
    let by_method = |name, help, count: fn(&MethodCounts) -> u64| {
        let series = calls.methods().map(|(path, counts)| (method_labels(path), ConstCounter::new(count(counts))));
        registry.add(name, help, LabeledSeries(series.collect()));
    };
    by_method("grpc_server_msg_received_total", "Messages from etcd clients", |counts| counts.received_messages);
    by_method("grpc_server_msg_sent_total", "Messages to etcd clients", |counts| counts.sent_messages);
    let help = "Calls that etcd clients have started, over gRPC or JSON. A method is listed once it has been called";
    by_method("grpc_server_started_total", help, |counts| counts.started);
    let help = "Completed calls of etcd clients. A call with an oversized or broken gRPC frame counts as `Canceled`";
    registry.add("grpc_server_handled_total", help, LabeledSeries(handled));
    let help = "Time from the start of a call to its end, without the time to encode and send the last response. \
        `Lock` and `Campaign` are excluded, because they wait for other clients";
    registry.add("grpc_server_handling_seconds", help, LabeledSeries(durations));
    let watch = calls.methods().find(|(path, _)| *path == "/etcdserverpb.Watch/Watch");
    let streams = watch.map_or(0, |(_, counts)| counts.started - counts.ended.iter().sum::<u64>());
    let help = "Open `Watch` streams. Each stream can carry many watches";
    registry.add("etcd_debugging_mvcc_watch_stream_total", help, ConstGauge::new(streams));

    let counter = |name, count: u64, help| registry.add(name, help, ConstCounter::new(count));
    let help = "Writes and transactions of etcd clients that failed because of a timeout, a cancellation, overload \
        or a missing leader";
    counter("etcd_server_proposals_failed_total", calls.failed_writes, help);
    counter(
        "etcd_network_client_grpc_received_bytes_total",
        calls.received_bytes,
        "Bytes of messages from etcd clients",
    );
    counter("etcd_network_client_grpc_sent_bytes_total", calls.sent_bytes, "Bytes of messages to etcd clients");
    add_operations(&registry, calls);
    add_request_durations(&registry, calls);
    add_client_versions(&registry, calls);
    add_maintenance(&registry, calls);
    add_reads_and_watches(&registry, &calls.services);
    registry
}

fn add_operations(registry: &Registry, calls: &CallCounts) {
    let counter = |name, count: u64, help| registry.add(name, help, ConstCounter::new(count));
    let succeeded = |method| {
        let found = calls.methods().find(|(path, _)| path.strip_prefix("/etcdserverpb.KV/") == Some(method));
        found.map_or(0, |(_, counts)| counts.ended[0])
    };
    let [ranges, puts, deletions] = calls.services.nested_operations;
    let help = "Ranges that the etcd clients of this member have read, also in transactions";
    counter("etcd_mvcc_range_total", succeeded("Range") + succeeded("RangeStream") + ranges, help);
    let help = "Puts by the etcd clients of this member, also in transactions. In etcd, every member counts a write";
    counter("etcd_mvcc_put_total", succeeded("Put") + puts, help);
    counter(
        "etcd_mvcc_delete_total",
        succeeded("DeleteRange") + deletions,
        "Like `etcd_mvcc_put_total`, for deletions",
    );
    counter("etcd_mvcc_txn_total", succeeded("Txn"), "Transactions by the etcd clients of this member");
}

/// The label `type` of `etcd_server_request_duration_seconds`. `None` if etcd does not measure the method.
fn request_type(path: &str) -> Option<String> {
    match service_and_method(path) {
        ("etcdserverpb.KV", "Compact") => Some("Compaction".to_owned()),
        ("etcdserverpb.KV", method) | (_, method @ ("LeaseGrant" | "LeaseRevoke" | "Alarm")) => Some(method.to_owned()),
        ("etcdserverpb.Auth", method) if method.starts_with("Auth") => Some(method.to_owned()),
        ("etcdserverpb.Auth", method) => Some(format!("Auth{method}")),
        _ => None,
    }
}

fn add_request_durations(registry: &Registry, calls: &CallCounts) {
    let by_success = |counts: &MethodCounts| {
        let histograms = [("true", &counts.success_durations), ("false", &counts.failure_durations)];
        histograms.map(|(success, histogram)| (success, Latency(histogram.clone())))
    };
    let mut series = Vec::new();
    for (path, counts) in calls.methods() {
        let Some(request_type) = request_type(path) else { continue };
        for (success, histogram) in by_success(counts) {
            series.push((vec![("success", success.to_owned()), ("type", request_type.clone())], histogram));
        }
    }
    let help = "Like `grpc_server_handling_seconds`, for the requests of keys, leases, alarms and users";
    registry.add("etcd_server_request_duration_seconds", help, LabeledSeries(series));
    let help = "Duration of `Range` calls. Unlike in etcd, it includes the wait for the leader's confirmation";
    registry.declare_labeled("etcd_server_range_duration_seconds", help, "success", by_success(calls.method(RANGE)));
}

fn add_client_versions(registry: &Registry, calls: &CallCounts) {
    let mut started = BTreeMap::<(String, &str), u64>::new();
    for (path, counts) in calls.methods() {
        let kind = if grpc_type(path) == "unary" { "unary" } else { "stream" };
        let versions = counts.started_by_minor_version.into_iter().enumerate();
        let unknown = counts.started - counts.started_by_minor_version.iter().sum::<u64>();
        let versions = versions.map(|(minor, count)| (format!("3.{minor}"), count));
        for (version, count) in versions.chain([("unknown".to_owned(), unknown)]).filter(|(_, count)| *count > 0) {
            *started.entry((version, kind)).or_default() += count;
        }
    }
    let series = started.into_iter().map(|((version, kind), count)| {
        (vec![("client_api_version", version), ("type", kind.to_owned())], ConstCounter::new(count))
    });
    let help = "Started calls, by the version that etcd's Go client sends. It is `unknown` for other clients";
    registry.add("etcd_server_client_requests_total", help, LabeledSeries(series.collect()));
}

fn add_maintenance(registry: &Registry, calls: &CallCounts) {
    for (name, method) in [
        ("etcd_disk_backend_defrag_duration_seconds", "Defragment"),
        ("etcd_disk_backend_snapshot_duration_seconds", "Snapshot"),
        ("etcd_mvcc_hash_duration_seconds", "Hash"),
        ("etcd_mvcc_hash_rev_duration_seconds", "HashKV"),
    ] {
        let durations = &calls.method(&format!("/etcdserverpb.Maintenance/{method}")).success_durations;
        registry.add(name, &format!("Duration of successful `{method}` calls"), Latency(durations.clone()));
    }
    let help = "Always 0: `Defragment` has nothing to do in Ios, and never blocks the member";
    registry.add("etcd_disk_defrag_inflight", help, ConstGauge::new(0_u64));

    let promotions = calls.method("/etcdserverpb.Cluster/MemberPromote").ended;
    let help = "Successful `MemberPromote` calls at this member. In etcd, the leader counts them";
    registry.add("etcd_server_learner_promote_successes", help, ConstGauge::new(promotions[0]));
    // `FailedPrecondition`, which means that a learner is not ready, is listed even at zero.
    let failures = STATUS_CODE_NAMES.into_iter().zip(promotions).skip(1);
    let failures = failures.filter(|(code, count)| *code == "FailedPrecondition" || *count > 0);
    let help = "Failed `MemberPromote` calls at this member. The label `reason` is the status code";
    let series = failures.map(|(code, count)| (code, ConstGauge::new(count)));
    registry.declare_labeled("etcd_server_learner_promote_failures", help, "Reason", series);
}

fn add_reads_and_watches(registry: &Registry, counts: &ServiceCounts) {
    let counter = |name, count: u64, help| registry.add(name, help, ConstCounter::new(count));
    let help = "Linearizable reads for which a call of an etcd client has waited for 500 ms or longer";
    counter("etcd_server_slow_read_indexes_total", counts.slow_reads, help);
    let help = "Linearizable reads for etcd clients that the cluster has not confirmed in time";
    counter("etcd_server_read_indexes_failed_total", counts.failed_reads, help);
    counter("etcd_debugging_mvcc_events_total", counts.sent_events, "Events sent to the watches of etcd clients");
    for (name, histogram, help) in [
        (
            "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
            &counts.event_sends,
            "How long a response with events has waited to be sent. It is 0 while the client keeps up",
        ),
        (
            "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
            &counts.sends_per_event,
            "How long a response with events has waited to be sent, divided by its number of events",
        ),
        (
            "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
            &counts.control_sends,
            "How long a response that creates or cancels a watch has waited to be sent",
        ),
        (
            "etcd_debugging_server_watch_send_loop_progress_duration_seconds",
            &counts.progress_sends,
            "How long a progress notification has waited to be sent",
        ),
    ] {
        registry.add(name, help, Latency(histogram.clone()));
    }
}
