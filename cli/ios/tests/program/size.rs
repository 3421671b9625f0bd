//! Tests with large data and little memory: the memory budget, log eviction, long replies and request limits.

use crate::fixture::{
    Cluster, eventually,
    http::{HttpResponse, get, send_request},
};
use rustix::process::Signal;
use serde_json::{Value, json};

const MIB: usize = 1 << 20;

/// Calls etcd's JSON gateway at a member.
fn call_gateway(cluster: &Cluster, id: u8, path: &str, request: &Value) -> Value {
    let HttpResponse { head, body, .. } =
        send_request(cluster.etcd_address(id), &format!("POST /v3/{path}"), "", request.to_string().as_bytes());
    let body = String::from_utf8(body).unwrap();
    // The JSON has no line breaks, so every second line of a chunked body is data.
    let body = if head.contains("chunked") { body.lines().skip(1).step_by(2).collect() } else { body };
    serde_json::from_str(&body).unwrap()
}

/// A put request whose value has about `bytes` zero bytes. `key` is padded to four digits, which makes it valid base64.
fn put_request(key: usize, bytes: usize) -> Value {
    json!({"key": format!("{key:04}"), "value": "AAAA".repeat(bytes / 3)})
}

fn put(cluster: &Cluster, id: u8, key: usize, bytes: usize) {
    let response = call_gateway(cluster, id, "kv/put", &put_request(key, bytes));
    assert!(response["header"].is_object(), "{response}");
}

fn metric(cluster: &Cluster, id: u8, name: &str) -> f64 {
    let (_, page) = get(cluster.http_address(id), "/metrics");
    page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap_or_else(|| panic!("{page}"))
}

/// The peak resident memory of a member. The executable's code is not counted, because it is several times larger in a
/// debug build than in a release build.
#[cfg(target_os = "linux")]
pub fn peak_memory(cluster: &Cluster, id: u8) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid(id).as_raw_nonzero())).unwrap();
    let bytes = |name| {
        let kib = status.lines().find_map(|line| line.strip_prefix(name)?.strip_suffix("kB")).unwrap();
        kib.trim().parse::<usize>().unwrap() << 10
    };
    bytes("VmHWM:") - bytes("RssFile:")
}

#[cfg(target_os = "linux")]
#[test]
fn a_member_stays_within_its_memory_budget_also_after_a_restart() {
    let mut cluster = Cluster::start_with_default_segments(1, "[node]\nmemory = \"192MiB\"\nsnapshot_growth = 0\n");
    cluster.leader();
    let value = "v".repeat(100_000);
    let client = iosdb_client::Store::new([cluster.client_address(0)], std::time::Duration::from_secs(15)).unwrap();
    (0..3000).for_each(|_| _ = client.put("k", &value).unwrap());
    assert!(metric(&cluster, 0, "ios_automatic_compactions_total{cause=\"memory\"}") > 0.0);
    assert!(metric(&cluster, 0, "ios_history_bytes") > 20.0 * MIB as f64, "the history uses the budget");
    assert!(peak_memory(&cluster, 0) < 192 * MIB, "{}", peak_memory(&cluster, 0));
    cluster.kill(0);
    cluster.start_member(0);
    cluster.leader();
    assert_eq!(cluster.ios(&["get", "k"]).trim_end(), value);
    assert!(peak_memory(&cluster, 0) < 192 * MIB, "{}", peak_memory(&cluster, 0));
}

#[test]
fn a_quota_bounds_the_history_of_all_members_and_the_status_shows_its_size() {
    let mut cluster = Cluster::prepare(3, "");
    cluster.start_member_with_setup(0, "export IOS_NODE_MAX_STATE_BYTES=8MiB");
    (1..3).for_each(|id| cluster.start_member(id));
    let leader = cluster.leader();
    (0..24).for_each(|_| put(&cluster, leader, 0, MIB));
    let statuses = || serde_json::from_slice::<Value>(&cluster.command(&["status", "--json"]).output().unwrap().stdout);
    let is_bounded = |status: &Value| {
        let history = status["history_bytes"].as_u64().unwrap_or(0) as usize;
        status["revision"] == 25 && (3 * MIB..6 * MIB).contains(&history)
    };
    eventually("the history is compacted", || statuses().unwrap().as_array().unwrap().iter().all(is_bounded));
    let threshold = || metric(&cluster, 0, "ios_history_compaction_threshold_bytes");
    eventually("the limit is visible", || (5.9..6.0).contains(&(threshold() / MIB as f64)));
    assert!(cluster.ios(&["status"]).contains("data 1.0MiB (quota 8.0MiB), history "));
    let size = call_gateway(&cluster, 0, "maintenance/status", &json!({}))["dbSize"].clone();
    assert!(size.as_str().unwrap().parse::<usize>().unwrap() < 2 * MIB, "{size}");
}

#[cfg(target_os = "linux")]
#[test]
fn a_member_uses_huge_pages_only_once_it_is_large() {
    let cluster = Cluster::start_with_default_segments(1, "[node]\nmemory = \"2GiB\"\n");
    cluster.leader();
    let has_huge_pages =
        |process: &str| std::fs::read_to_string(format!("/proc/{process}/status")).unwrap().contains("THP_enabled:\t1");
    let member = cluster.pid(0).as_raw_nonzero().to_string();
    assert!(!has_huge_pages(&member));
    let client = iosdb_client::Store::new([cluster.client_address(0)], std::time::Duration::from_secs(15)).unwrap();
    (0..130).for_each(|key| _ = client.put(format!("{key}"), vec![1; MIB]).unwrap());
    eventually("the member has huge pages if this system has", || has_huge_pages(&member) == has_huge_pages("self"));
}

#[test]
fn a_growing_state_gets_its_next_snapshot_only_after_overwrites() {
    let cluster = Cluster::start_with_default_segments(1, "[node]\nmemory = \"1GiB\"\nsnapshot_growth = \"20MiB\"\n");
    cluster.leader();
    let client = iosdb_client::Store::new([cluster.client_address(0)], std::time::Duration::from_secs(15)).unwrap();
    let write_keys = |count| (0..count).for_each(|key| _ = client.put(format!("{key}"), vec![0; MIB]).unwrap());
    let snapshots = || metric(&cluster, 0, "ios_events_total{event=\"snapshot_taken\"}");
    write_keys(100);
    eventually("the first 20 MiB are in a snapshot", || snapshots() > 0.0);
    assert_eq!(snapshots(), 1.0);
    write_keys(25);
    eventually("the log has outgrown the state", || snapshots() == 2.0);
}

#[test]
fn revisions_are_compacted_after_history_time() {
    let cluster = Cluster::start_with_default_segments(1, "[node]\nmemory = \"160MiB\"\nhistory_time = \"1s\"\n");
    cluster.leader();
    (0..12).for_each(|_| put(&cluster, 0, 0, MIB));
    let is_compacted = || call_gateway(&cluster, 0, "kv/range", &json!({"key": "0000", "revision": 2}))["code"] == 11;
    eventually("revision 2 is compacted", is_compacted);
    assert_eq!(metric(&cluster, 0, "ios_automatic_compactions_total{cause=\"memory\"}"), 0.0);
}

#[test]
fn rejoining_member_fetches_evicted_batches_and_serves_a_long_range_as_json() {
    let mut cluster = Cluster::start_with_default_segments(3, "[node]\nmemory = \"256MiB\"\n");
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    cluster.signal(follower, Signal::TERM);
    cluster.wait(follower);
    (0..18).for_each(|key| put(&cluster, leader, key, MIB));
    cluster.start_member(follower);
    let revision = |id| cluster.status(id).map(|status| status.revision.0);
    eventually("the follower has caught up", || revision(follower) == Some(19));
    assert!(!cluster.log(follower).contains("snapshot"), "{}", cluster.log(follower));
    let range = call_gateway(&cluster, follower, "kv/range", &json!({"key": "AA==", "range_end": "AA=="}));
    assert_eq!((range["kvs"].as_array().map(Vec::len), &range["count"]), (Some(18), &json!("18")));
    assert_eq!(range["header"]["revision"], "19");
}

#[test]
fn the_limits_of_requests_can_be_raised() {
    let puts: Vec<_> = (0..2000).map(|key| json!({"request_put": put_request(key, 3)})).collect();
    let requests = [("kv/txn", json!({"success": puts})), ("kv/put", put_request(9999, 5 * MIB / 2))];
    let raised_cluster = Cluster::start(3, "[node]\nmax_request_bytes = \"3MiB\"\nmax_txn_ops = 2000\n");
    let follower = (raised_cluster.leader() + 1) % 3;
    let default_cluster = Cluster::start(1, "");
    default_cluster.leader();
    assert_eq!(call_gateway(&default_cluster, 0, "kv/txn", &requests[0].1)["code"], 3);
    assert_eq!(call_gateway(&default_cluster, 0, "kv/put", &put_request(0, 7 * MIB / 4))["code"], 3);
    for (path, request) in &requests {
        let response = call_gateway(&raised_cluster, follower, path, request);
        assert!(response["header"].is_object(), "{response}");
    }
    assert_eq!(
        call_gateway(&raised_cluster, follower, "kv/range", &json!({"key": "9999"}))["kvs"][0]["value"],
        requests[1].1["value"]
    );
}

#[test]
fn large_value_is_exported_and_imported_with_a_raised_limit() {
    let start = |settings| {
        let cluster = Cluster::start(1, settings);
        cluster.leader();
        cluster
    };
    let raised_cluster = start("[node]\nmax_request_bytes = \"4MiB\"\n");
    let default_cluster = start("");
    let connect = |cluster: &Cluster| {
        iosdb_client::Store::new([cluster.client_address(0)], std::time::Duration::from_secs(15)).unwrap()
    };
    let value = "v".repeat(3 * MIB);
    connect(&raised_cluster).put("a", "v".repeat(MIB)).unwrap();
    connect(&raised_cluster).put("b", &value).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("export").display().to_string();
    std::fs::write(&file, raised_cluster.ios(&["export"])).unwrap();
    raised_cluster.ios(&["delete", "b"]);
    assert_eq!(raised_cluster.ios(&["import", &file]), "2 keys written\n");
    assert!(raised_cluster.ios(&["get", "b"]).trim_end() == value);
    let (code, text) = crate::fixture::exit_code_and_output(&mut default_cluster.command(&["import", &file]));
    assert!(code == 4 && text.contains("nothing was written") && text.contains("over the limit of 2097152"), "{text}");
}

#[test]
fn import_with_an_oversized_value_writes_nothing() {
    let default_cluster = Cluster::start(1, "");
    let lowered_cluster = Cluster::start(1, "[node]\nmax_request_bytes = \"1KiB\"\n");
    default_cluster.leader();
    lowered_cluster.leader();
    default_cluster.ios(&["put", "a", &"v".repeat(1025)]);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("export").display().to_string();
    std::fs::write(&file, default_cluster.ios(&["export"])).unwrap();
    let (code, text) = crate::fixture::exit_code_and_output(&mut lowered_cluster.command(&["import", &file]));
    assert!(code == 4 && text.contains("nothing was written") && text.contains("over the limit of 1024"), "{text}");
}
