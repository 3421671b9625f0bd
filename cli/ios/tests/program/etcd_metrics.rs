//! Tests that the etcd-compatible metrics reflect activity in a real cluster.

use crate::{
    fixture::{
        Cluster, connect, eventually,
        http::{HttpResponse, get, send_request},
    },
    metrics::parse_sample,
};
use rustix::process::Signal;
use std::{io::Write, net::TcpStream};

/// Sums a metric over all series whose labels contain `labels`. Panics if there is no such series.
fn metric_sum(cluster: &Cluster, id: u8, name: &str, labels: &str) -> f64 {
    let page = get(cluster.http_address(id), "/metrics").1;
    let samples = page.lines().filter(|line| !line.starts_with('#')).map(parse_sample);
    let values = samples.filter(|sample| sample.0 == name && sample.1.contains(labels)).map(|sample| sample.2);
    values.reduce(|sum, value| sum + value).unwrap_or_else(|| panic!("no {name} with {labels} in {page}"))
}

/// Calls the JSON gateway, and returns the HTTP status.
fn call_gateway(cluster: &Cluster, id: u8, path: &str, body: &str) -> u16 {
    send_request(
        cluster.etcd_address(id),
        &format!("POST /v3/{path}"),
        "Grpc-Metadata-Hasleader: true\r\n",
        body.as_bytes(),
    )
    .status
}

/// Starts a call without waiting for its response. Dropping the socket cancels the call.
fn start_call(cluster: &Cluster, id: u8, path: &str, body: &str) -> TcpStream {
    let mut socket = connect(cluster.etcd_address(id));
    write!(socket, "POST /v3/{path} HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    socket
}

const PUT_BODY: &str = r#"{"key": "YQ==", "value": "MQ=="}"#;

#[test]
fn calls_are_counted_by_method_and_code() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let value = |name, labels| metric_sum(&cluster, 0, name, labels);
    assert_eq!([PUT_BODY, PUT_BODY, "{}"].map(|body| call_gateway(&cluster, 0, "kv/put", body)), [200, 200, 400]);
    let put = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
    assert_eq!(value("grpc_server_started_total", put), 3.0);
    assert_eq!(value("grpc_server_handled_total", r#"grpc_code="OK",grpc_method="Put""#), 2.0);
    assert_eq!(value("grpc_server_handled_total", r#"grpc_code="InvalidArgument",grpc_method="Put""#), 1.0);
    assert_eq!(value("grpc_server_handling_seconds_count", put), 3.0);
    assert!(value("grpc_server_handling_seconds_sum", put) > 0.0);
    assert_eq!(value("etcd_server_proposals_failed_total", ""), 0.0);
    assert_eq!(
        ["grpc_server_msg_received_total", "grpc_server_msg_sent_total"].map(|name| value(name, put)),
        [3.0, 2.0]
    );
    // Two puts had a one-byte key and a one-byte value. Each of these four fields takes 3 bytes, including its protobuf
    // tag and length.
    assert_eq!(value("etcd_network_client_grpc_received_bytes_total", ""), 12.0);
    assert!(value("etcd_network_client_grpc_sent_bytes_total", "") > 0.0);

    let sent_bytes = value("etcd_network_client_grpc_sent_bytes_total", "");
    let socket = start_call(&cluster, 0, "watch", r#"{"create_request": {"key": "YQ=="}}"#);
    eventually("the watch is created", || value("etcd_network_client_grpc_sent_bytes_total", "") > sent_bytes);
    let watch = r#"grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream""#;
    assert_eq!((value("grpc_server_started_total", watch), value("grpc_server_handled_total", watch)), (1.0, 0.0));
    drop(socket);
    eventually("the watch has ended", || value("grpc_server_handled_total", watch) == 1.0);
    assert_eq!(value("grpc_server_handled_total", r#"grpc_code="Canceled""#), 1.0);
}

#[test]
fn operations_in_transactions_are_counted_and_lock_calls_record_no_latency() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let value = |name: &str, labels| metric_sum(&cluster, 0, name, labels);
    let put = format!(r#"{{"request_put": {PUT_BODY}}}"#);
    let key = r#"{"key": "Yg=="}"#;
    let transaction = format!(r#"{{"success": [{put}, {{"request_range": {key}}}], "failure": [{put}]}}"#);
    for (path, body) in [("kv/put", PUT_BODY), ("kv/txn", &transaction), ("kv/deleterange", key)] {
        assert_eq!(call_gateway(&cluster, 0, path, body), 200);
    }
    assert_eq!(
        ["put", "range", "delete", "txn"].map(|operation| value(&format!("etcd_mvcc_{operation}_total"), "")),
        [2., 1., 1., 1.]
    );
    assert_eq!(value("etcd_debugging_mvcc_keys_total", ""), 1.0);
    assert_eq!(value("etcd_cluster_version", r#"cluster_version="3.5""#), 1.0);

    assert_eq!(call_gateway(&cluster, 0, "lease/grant", r#"{"ID": 1, "TTL": 60}"#), 200);
    assert_eq!(call_gateway(&cluster, 0, "lock/lock", r#"{"name": "bA==", "lease": 1}"#), 200);
    assert_eq!(value("grpc_server_handling_seconds_count", ""), value("grpc_server_handled_total", "") - 1.0);
}

#[test]
fn leases_and_compactions_are_counted() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let value = |name: &str| metric_sum(&cluster, 0, &format!("etcd_debugging_{name}"), "");
    let history = || ["mvcc_current_revision", "mvcc_compact_revision", "mvcc_db_compaction_keys_total"].map(value);
    (0..5).for_each(|_| assert_eq!(call_gateway(&cluster, 0, "kv/put", PUT_BODY), 200));
    assert_eq!(history(), [6.0, 0.0, 0.0]);
    assert_eq!(call_gateway(&cluster, 0, "kv/compaction", r#"{"revision": 5}"#), 200);
    assert_eq!(history(), [6.0, 5.0, 3.0]);

    let grants = [(1, 600), (1, 600), (2, 600), (3, 1)].map(|(id, ttl)| format!(r#"{{"ID": {id}, "TTL": {ttl}}}"#));
    assert_eq!(grants.map(|grant| call_gateway(&cluster, 0, "lease/grant", &grant) == 200), [true, false, true, true]);
    assert_eq!(call_gateway(&cluster, 0, "lease/revoke", r#"{"ID": 2}"#), 200);
    eventually("a lease expires", || value("server_lease_expired_total") > 0.0);
    assert_eq!(["lease_granted_total", "server_lease_expired_total"].map(value), [3.0, 1.0]);
}

#[test]
fn a_watch_whose_client_does_not_read_is_slow_and_has_pending_events() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let value = |name: &str| metric_sum(&cluster, 0, &format!("etcd_debugging_mvcc_{name}_total"), "");
    let watches = || ["watch_stream", "watcher", "slow_watcher"].map(value);
    let create = ["YQ==", "Yg=="].map(|key| format!(r#"{{"create_request": {{"key": "{key}"}}}}"#));
    let socket = start_call(&cluster, 0, "watch", &create.join("\n"));
    eventually("the watches are open", || watches() == [1.0, 2.0, 0.0]);
    assert_eq!(value("pending_events"), 0.0);
    let put = format!(r#"{{"key": "YQ==", "value": "{}"}}"#, "AAAA".repeat(50_000));
    let mut puts = 0.0;
    while watches() != [1.0, 2.0, 1.0] || value("pending_events") == 0.0 {
        assert!(puts < 500.0 && call_gateway(&cluster, 0, "kv/put", &put) == 200);
        puts += 1.0;
    }
    assert!(value("pending_events") < puts);
    drop(socket);
    eventually("the watches have ended", || watches() == [0.0; 3] && value("pending_events") == 0.0);
}

#[test]
fn writes_update_log_disk_and_size_metrics() {
    let cluster = Cluster::start(1, "[node]\nmax_state_bytes = 50000\nsnapshot_interval = 5");
    cluster.leader();
    let value = |name| metric_sum(&cluster, 0, name, "");
    let before = [
        "etcd_server_proposals_committed_total",
        "etcd_server_proposals_applied_total",
        "etcd_disk_wal_fsync_duration_seconds_count",
        "etcd_disk_backend_commit_duration_seconds_count",
        "etcd_mvcc_db_total_size_in_bytes",
        "etcd_mvcc_db_total_size_in_use_in_bytes",
    ]
    .map(|name| (name, value(name)));
    (0..10).for_each(|_| assert_eq!(call_gateway(&cluster, 0, "kv/put", PUT_BODY), 200));
    before.into_iter().for_each(|(name, before)| eventually(&format!("{name} grows"), || value(name) > before));
    assert_eq!(value("etcd_server_quota_backend_bytes"), 50_000.0);
}

#[test]
fn sizes_are_never_zero() {
    let assert_sizes = |cluster: &Cluster, situation: &str| {
        let HttpResponse { body, .. } = send_request(cluster.etcd_address(0), "POST /v3/maintenance/status", "", b"{}");
        let status: serde_json::Value = serde_json::from_slice(&body).unwrap();
        // JSON leaves out a field that is 0.
        for field in ["dbSize", "dbSizeInUse", "dbSizeQuota"] {
            assert!(status[field].is_string(), "{situation}: {field} is 0 in {status}");
        }
        for name in ["etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes"] {
            assert!(metric_sum(cluster, 0, name, "") > 0.0, "{situation}: {name}");
        }
    };
    let mut cluster = Cluster::prepare(2, "");
    cluster.start_member_with_options(0, "", &["--init"]);
    cluster.await_role(0, iosdb_core::message::ReportedRole::Bootstrapping);
    assert_sizes(&cluster, "before the first election");
    cluster.start_member_with_options(1, "", &["--init"]);
    cluster.leader();
    assert_sizes(&cluster, "in a new cluster");
    cluster.ios(&["put", "a", "1"]);
    cluster.ios(&["delete", "a"]);
    assert_sizes(&cluster, "after the last key is deleted");
}

#[test]
fn member_failures_update_leader_and_peer_metrics() {
    // The election timeout is long, so that the test's final write reaches the leader before the leader steps down,
    // even on a busy machine.
    let mut cluster = Cluster::start(3, "[timing]\nelection_timeout = '2s'");
    let old_leader = cluster.leader();
    let others = [(old_leader + 1) % 3, (old_leader + 2) % 3];
    let label = |name: &str, id: u8| format!("{name}=\"{}\"", id + 1);
    eventually("a write succeeds", || others.iter().all(|id| call_gateway(&cluster, *id, "kv/put", PUT_BODY) == 200));
    for id in others {
        let round_trips =
            || metric_sum(&cluster, old_leader, "etcd_network_peer_round_trip_time_seconds_sum", &label("To", id));
        eventually("a heartbeat is acknowledged", || round_trips() > 0.0);
        assert!(metric_sum(&cluster, old_leader, "etcd_network_peer_sent_bytes_total", &label("To", id)) > 0.0);
        assert!(metric_sum(&cluster, id, "etcd_network_peer_received_bytes_total", &label("From", old_leader)) > 0.0);
        assert_eq!(
            ["has", "is"].map(|prefix| metric_sum(&cluster, id, &format!("etcd_server_{prefix}_leader"), "")),
            [1.0, 0.0]
        );
    }
    let counts = |cluster: &Cluster, id| {
        let changes = metric_sum(cluster, id, "etcd_server_leader_changes_seen_total", "");
        (changes, metric_sum(cluster, id, "etcd_network_peer_sent_failures_total", &label("To", old_leader)))
    };
    let before = others.map(|id| (id, counts(&cluster, id)));

    cluster.kill(old_leader);
    for (id, (changes, failures)) in before {
        eventually("the change of leader is counted", || counts(&cluster, id).0 > changes);
        eventually("failures to reach the old leader are counted", || counts(&cluster, id).1 > failures);
    }
    for id in others {
        let failures =
            || metric_sum(&cluster, id, "etcd_network_peer_received_failures_total", &label("From", old_leader));
        eventually("the broken link is counted", || failures() > 0.0);
    }
    let new_leader = cluster.leader();
    assert_eq!(metric_sum(&cluster, new_leader, "etcd_server_is_leader", ""), 1.0);

    // Without its last follower, the leader stores a write that it cannot commit, and then steps down.
    let follower = 3 - old_leader - new_leader;
    cluster.signal(follower, Signal::STOP);
    let _put = start_call(&cluster, new_leader, "kv/put", PUT_BODY);
    eventually("the write is pending", || metric_sum(&cluster, new_leader, "etcd_server_proposals_pending", "") > 0.0);
    eventually("there is no leader", || metric_sum(&cluster, new_leader, "etcd_server_has_leader", "") == 0.0);
    assert_eq!(call_gateway(&cluster, new_leader, "kv/put", PUT_BODY), 503);
    assert!(metric_sum(&cluster, new_leader, "etcd_server_proposals_failed_total", "") > 0.0);
    assert!(metric_sum(&cluster, new_leader, "grpc_server_handled_total", r#"grpc_code="Unavailable""#) > 0.0);
}
