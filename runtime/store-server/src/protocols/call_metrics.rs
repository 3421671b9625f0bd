//! The metrics of calls to the etcd API, with the names and labels that etcd uses. They are computed for each scrape.

use iosdb_gateway::{CODE_COUNT, CallCounts, MethodCounts, Version};
use iosdb_server::metrics::{LabeledSeries, Labels, Latency, Registry};
use prometheus_client::metrics::{counter::ConstCounter, gauge::ConstGauge};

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

fn method_labels(path: &str) -> Labels {
    let (service, method) = path[1..].split_once('/').expect("the path of a method is /SERVICE/METHOD");
    let kind = match (service, method) {
        ("etcdserverpb.Watch", _) | (_, "LeaseKeepAlive") => "bidi_stream",
        (_, "Observe" | "RangeStream" | "Snapshot" | "Watch") => "server_stream",
        _ => "unary",
    };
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
            durations.push((labels, Latency(counts.durations.clone())));
        }
    }
    let registry = Registry::default();
    let by_method = |name, help, count: fn(&MethodCounts) -> u64| {
        let series = calls.methods().map(|(path, counts)| (method_labels(path), ConstCounter::new(count(counts))));
        registry.add(name, help, LabeledSeries(series.collect()));
    };
    by_method("grpc_server_msg_received_total", "Messages from etcd clients", |counts| counts.received_messages);
    by_method("grpc_server_msg_sent_total", "Messages to etcd clients", |counts| counts.sent_messages);
    let help = "Started calls of etcd clients, over gRPC or JSON. A method is listed once it has been called";
    by_method("grpc_server_started_total", help, |counts| counts.started);
    let help = "Completed calls of etcd clients. A call with an oversized or broken gRPC frame counts as `Canceled`";
    registry.add("grpc_server_handled_total", help, LabeledSeries(handled));
    let help = "Time from the start of a call to its end, without the time to encode and send the last reply. \
                `Lock` and `Campaign` are left out, because they wait for other clients";
    registry.add("grpc_server_handling_seconds", help, LabeledSeries(durations));
    let watch = calls.methods().find(|(path, _)| *path == "/etcdserverpb.Watch/Watch");
    let streams = watch.map_or(0, |(_, counts)| counts.started - counts.ended.iter().sum::<u64>());
    let help = "Open calls of the method `Watch`. Each may carry many watches";
    registry.add("etcd_debugging_mvcc_watch_stream_total", help, ConstGauge::new(streams));

    let counter = |name, count: u64, help| registry.add(name, help, ConstCounter::new(count));
    let help =
        "Writes and transactions of etcd clients that failed by timeout, cancellation, overload or lack of a leader";
    counter("etcd_server_proposals_failed_total", calls.failed_writes, help);
    counter(
        "etcd_network_client_grpc_received_bytes_total",
        calls.received_bytes,
        "Bytes of messages from etcd clients",
    );
    counter("etcd_network_client_grpc_sent_bytes_total", calls.sent_bytes, "Bytes of messages to etcd clients");
    add_operations(&registry, calls);
    registry
}

fn add_operations(registry: &Registry, calls: &CallCounts) {
    let counter = |name, count: u64, help| registry.add(name, help, ConstCounter::new(count));
    let succeeded = |method| {
        let found = calls.methods().find(|(path, _)| path.strip_prefix("/etcdserverpb.KV/") == Some(method));
        found.map_or(0, |(_, counts)| counts.ended[0])
    };
    let [ranges, puts, deletions] = calls.nested_operations;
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
