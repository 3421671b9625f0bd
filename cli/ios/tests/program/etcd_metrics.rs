//! Tests that the etcd-compatible metrics reflect activity in a real cluster.

use crate::{
    fixture::{
        Cluster, connect, eventually,
        http::{HttpResponse, get, send_request},
        members::join_as_learner,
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
    assert_eq!(value("etcd_cluster_version", r#"cluster_version="3.7""#), 1.0);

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
    let assert_metrics = |cluster: &Cluster, situation: &str| {
        for name in ["etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes"] {
            assert!(metric_sum(cluster, 0, name, "") > 0.0, "{situation}: {name}");
        }
    };
    let assert_sizes = |cluster: &Cluster, situation: &str| {
        let HttpResponse { body, .. } = send_request(cluster.etcd_address(0), "POST /v3/maintenance/status", "", b"{}");
        let status: serde_json::Value = serde_json::from_slice(&body).unwrap();
        // JSON leaves out a field that is 0.
        for field in ["dbSize", "dbSizeInUse", "dbSizeQuota"] {
            assert!(status[field].is_string(), "{situation}: {field} is 0 in {status}");
        }
        assert_metrics(cluster, situation);
    };
    let mut cluster = Cluster::prepare(2, "");
    cluster.start_member_with_options(0, "", &["--init"]);
    cluster.await_role(0, iosdb_core::message::ReportedRole::Bootstrapping);
    assert_metrics(&cluster, "before the first election");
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

/// Runs `action`, and checks that each of these series grows. A series is a metric's name and a part of its labels.
fn assert_growth(cluster: &Cluster, id: u8, series: &[(&str, &str)], action: impl FnOnce()) {
    let before: Vec<f64> = series.iter().map(|(name, labels)| metric_sum(cluster, id, name, labels)).collect();
    action();
    for ((name, labels), before) in series.iter().zip(before) {
        eventually(&format!("{name} with {labels} grows"), || metric_sum(cluster, id, name, labels) > before);
    }
}

#[test]
fn applied_writes_are_timed_and_measured() {
    let cluster = Cluster::start(1, "[node]\nslow_request = '1us'\nsnapshot_interval = 5");
    cluster.leader();
    let value = |name| metric_sum(&cluster, 0, name, "");
    let series = [
        "etcd_server_apply_duration_seconds_sum",
        "etcd_server_slow_apply_total",
        "etcd_disk_wal_write_bytes_total",
        "etcd_disk_wal_write_duration_seconds_sum",
        "etcd_snap_fsync_duration_seconds_sum",
        "etcd_snap_db_fsync_duration_seconds_sum",
        "etcd_debugging_snap_save_total_duration_seconds_sum",
    ];
    assert_growth(&cluster, 0, &series.map(|name| (name, "")), || {
        (0..10).for_each(|_| assert_eq!(call_gateway(&cluster, 0, "kv/put", PUT_BODY), 200));
    });
    // A put that fails, here because its lease does not exist, is not counted.
    assert_eq!(call_gateway(&cluster, 0, "kv/put", r#"{"key": "YQ==", "lease": 9}"#), 404);
    assert_eq!(value("etcd_debugging_mvcc_total_put_size_in_bytes"), 20.0);

    assert_eq!(value("etcd_debugging_mvcc_db_compaction_last"), 0.0);
    assert_eq!(call_gateway(&cluster, 0, "kv/compaction", r#"{"revision": 5}"#), 200);
    let compacted_at = value("etcd_debugging_mvcc_db_compaction_last");
    assert!((value("process_start_time_seconds").floor()..=value("ios_time_seconds")).contains(&compacted_at));
    assert_growth(&cluster, 0, &[("etcd_debugging_auth_revision", "")], || {
        assert_eq!(call_gateway(&cluster, 0, "auth/role/add", r#"{"name": "r"}"#), 200);
    });
}

#[test]
fn requests_are_timed_by_type_and_counted_by_client_version() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let value = |name: &str, labels: &str| metric_sum(&cluster, 0, name, labels);
    for (path, body) in [("kv/put", PUT_BODY), ("kv/put", "{}"), ("kv/range", PUT_BODY), ("auth/status", "{}")] {
        call_gateway(&cluster, 0, path, body);
    }
    for (success, request_type) in [(true, "Put"), (false, "Put"), (true, "Range"), (true, "AuthStatus")] {
        let labels = format!(r#"success="{success}",type="{request_type}""#);
        assert_eq!(value("etcd_server_request_duration_seconds_count", &labels), 1.0, "{labels}");
    }
    let ranges = ["true", "false"].map(|success| value("etcd_server_range_duration_seconds_count", success));
    assert_eq!(ranges, [1.0, 0.0]);

    for version in ["3.7", "3.7", "anything"] {
        let header = format!("Client-Api-Version: {version}\r\n");
        send_request(cluster.etcd_address(0), "POST /v3/lease/keepalive", &header, b"{}");
    }
    let labels = [r#"3.7",type="stream"#, r#"unknown",type="stream"#, r#"unknown",type="unary"#];
    assert_eq!(labels.map(|labels| value("etcd_server_client_requests_total", labels)), [2.0, 1.0, 4.0]);

    for (method, name) in [
        ("defragment", "etcd_disk_backend_defrag_duration_seconds_count"),
        ("snapshot", "etcd_disk_backend_snapshot_duration_seconds_count"),
        ("hash", "etcd_mvcc_hash_duration_seconds_count"),
        ("hashkv", "etcd_mvcc_hash_rev_duration_seconds_count"),
    ] {
        assert_eq!(value(name, ""), 0.0);
        assert_eq!(call_gateway(&cluster, 0, &format!("maintenance/{method}"), "{}"), 200);
        assert_eq!(value(name, ""), 1.0, "{name}");
    }
    assert_eq!(value("etcd_disk_defrag_inflight", ""), 0.0);
}

#[test]
fn leases_are_counted_by_ttl_and_when_renewed_or_revoked() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let value = |name: &str, labels| metric_sum(&cluster, 0, &format!("etcd_debugging_lease_{name}"), labels);
    for (path, body) in [
        ("grant", r#"{"ID": 1, "TTL": 64}"#),
        ("grant", r#"{"ID": 2, "TTL": 65}"#),
        ("grant", r#"{"ID": 3, "TTL": 100000000}"#),
        ("keepalive", r#"{"ID": 1}{"ID": 2}{"ID": 4}"#),
        ("revoke", r#"{"ID": 2}"#),
    ] {
        assert_eq!(call_gateway(&cluster, 0, &format!("lease/{path}"), body), 200);
    }
    let bounds = ["\"32\"", "\"64\"", "\"128\"", "8.388608e+06", "+Inf"];
    assert_eq!(bounds.map(|bound| value("ttl_total_bucket", bound)), [0.0, 1.0, 2.0, 2.0, 3.0]);
    assert_eq!(
        ["ttl_total_sum", "renewed_total", "revoked_total"].map(|name| value(name, "")),
        [100000129.0, 2.0, 1.0]
    );
}

#[test]
fn watch_responses_are_counted() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let name = |kind| format!("etcd_debugging_server_watch_send_loop_{kind}_seconds_count");
    let names = ["control_stream_duration", "progress_duration"].map(name);
    let mut socket = None;
    assert_growth(&cluster, 0, &[(&names[0], ""), (&names[1], "")], || {
        let requests = r#"{"create_request": {"key": "YQ=="}}{"progress_request": {}}"#;
        socket = Some(start_call(&cluster, 0, "watch", requests));
    });
    let names = ["watch_stream_duration", "watch_stream_duration_per_event"].map(name);
    assert_growth(&cluster, 0, &[(&names[0], ""), (&names[1], ""), ("etcd_debugging_mvcc_events_total", "")], || {
        assert_eq!(call_gateway(&cluster, 0, "kv/put", PUT_BODY), 200);
    });
}

#[test]
fn alarms_and_health_checks_are_reported() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let value = |name, labels| metric_sum(&cluster, 0, name, labels);
    let address = cluster.http_address(0);
    eventually("the member is healthy", || get(address, "/health").0 == 200);
    assert_eq!(value("etcd_server_health_success", ""), 1.0);
    let checks = [r#""serializable_read",status="success",type="livez"#, r#""non_learner",status="success"#];
    assert_growth(&cluster, 0, &checks.map(|labels| ("etcd_server_healthchecks_total", labels)), || {
        for path in ["/livez", "/readyz/non_learner"] {
            assert_eq!(get(address, path).0, 200);
        }
    });
    assert_eq!(value("etcd_server_healthcheck", ""), 2.0);

    let alarm = |action| format!(r#"{{"action": "{action}", "memberID": 1, "alarm": "NOSPACE"}}"#);
    let series = [("etcd_debugging_server_alarms", r#""NOSPACE",server_id="1""#), ("etcd_server_health_failures", "")];
    assert_growth(&cluster, 0, &series, || {
        assert_eq!(call_gateway(&cluster, 0, "maintenance/alarm", &alarm("ACTIVATE")), 200);
        assert_eq!(get(address, "/health").0, 503);
    });
    assert_eq!(call_gateway(&cluster, 0, "maintenance/alarm", &alarm("DEACTIVATE")), 200);
    assert_eq!(value("etcd_debugging_server_alarms", ""), 0.0);
}

#[test]
fn limits_of_the_process_are_reported() {
    let mut cluster = Cluster::prepare(1, "");
    cluster.start_member_with_setup(0, "ulimit -n 900; ulimit -v 67108864;");
    cluster.leader();
    let value = |name| metric_sum(&cluster, 0, name, "");
    assert_eq!(["os_fd_limit", "process_virtual_memory_max_bytes"].map(value), [900.0, (64_u64 << 30) as f64]);
    let before = value("os_fd_used");
    let _watches: Vec<_> = (0..20).map(|_| start_call(&cluster, 0, "watch", "")).collect();
    eventually("more files are open", || value("os_fd_used") >= before + 10.0);
}

#[test]
fn a_member_without_a_quorum_counts_slow_and_failed_reads_and_checks() {
    let mut cluster = Cluster::start(2, "");
    let leader = cluster.leader();
    let value = |cluster: &Cluster, name, labels| metric_sum(cluster, leader, name, labels);
    assert_eq!(value(&cluster, "etcd_network_active_peers", ""), 1.0);
    let disconnects = value(&cluster, "etcd_network_disconnected_peers_total", "");
    cluster.kill(1 - leader);
    eventually("there is no leader", || value(&cluster, "etcd_server_has_leader", "") == 0.0);
    assert_eq!(value(&cluster, "etcd_network_active_peers", ""), 0.0);
    assert!(value(&cluster, "etcd_network_disconnected_peers_total", "") > disconnects);
    let series = [
        ("etcd_server_slow_read_indexes_total", ""),
        ("etcd_server_read_indexes_failed_total", ""),
        ("etcd_server_healthchecks_total", r#""linearizable_read",status="error""#),
    ];
    assert_growth(&cluster, leader, &series, || {
        let address = cluster.etcd_address(leader);
        assert_eq!(send_request(address, "POST /v3/kv/range", "", PUT_BODY.as_bytes()).status, 503);
        assert_eq!(get(address, "/readyz").0, 503);
    });
    assert_eq!(value(&cluster, "etcd_server_healthcheck", "linearizable_read"), 0.0);
}

#[test]
fn a_leader_that_pauses_counts_a_late_heartbeat() {
    let mut cluster = Cluster::start(2, "[timing]\nheartbeat = '20ms'\nelection_timeout = '2s'");
    let leader = cluster.leader();
    let late_heartbeats =
        |cluster: &Cluster| metric_sum(cluster, leader, "etcd_server_heartbeat_send_failures_total", "");
    let before = late_heartbeats(&cluster);
    cluster.signal(leader, Signal::STOP);
    let follower_time = |cluster: &Cluster| metric_sum(cluster, 1 - leader, "ios_time_seconds", "");
    let stopped_at = follower_time(&cluster);
    eventually("several heartbeats are due", || follower_time(&cluster) > stopped_at + 0.1);
    cluster.signal(leader, Signal::CONT);
    eventually("the late heartbeat is counted", || late_heartbeats(&cluster) > before);
}

#[test]
fn a_new_member_gets_a_snapshot_and_is_promoted() {
    let mut cluster = Cluster::start(1, "[node]\nlength = 20");
    cluster.leader();
    let value = |cluster: &Cluster, id, name: &str| metric_sum(cluster, id, name, "");
    assert_eq!(value(&cluster, 0, "etcd_network_known_peers"), 1.0);
    for _ in 0..60 {
        eventually("a write succeeds", || call_gateway(&cluster, 0, "kv/put", PUT_BODY) == 200);
    }
    let learner = join_as_learner(&mut cluster);
    for (id, name) in [
        (learner, "etcd_network_snapshot_receive_success"),
        (learner, "etcd_network_snapshot_receive_total_duration_seconds_sum"),
        (learner, "etcd_snap_db_save_total_duration_seconds_sum"),
        // The sender has these series only once it has sent the snapshot.
        (0, "etcd_network_snapshot_send_success"),
        (0, "etcd_network_snapshot_send_total_duration_seconds_count"),
    ] {
        eventually(&format!("{name} grows"), || value(&cluster, id, name) > 0.0);
    }
    assert_eq!(value(&cluster, learner, "etcd_server_snapshot_apply_in_progress_total"), 0.0);
    for id in [0, learner] {
        assert_eq!(value(&cluster, id, "etcd_network_known_peers"), 2.0);
        assert_eq!(value(&cluster, id, "etcd_network_active_peers"), 1.0);
    }

    let promote = |id: u8| call_gateway(&cluster, 0, "cluster/member/promote", &format!(r#"{{"ID": {}}}"#, id + 1));
    assert_growth(&cluster, 0, &[("etcd_server_learner_promote_failures", "")], || assert_eq!(promote(0), 400));
    eventually("the learner is promoted", || promote(learner) == 200);
    assert_eq!(value(&cluster, 0, "etcd_server_learner_promote_successes"), 1.0);
}
