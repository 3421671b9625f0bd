//! Provokes each condition in the table of `docs/operations/runbook.md`, and checks that it shows in the metrics, in
//! the log and in the diagnostics of `ios doctor`.

mod alerts;

use crate::{
    fixture::{
        Cluster, assert_success, connect, eventually,
        http::{get, send_request},
        pages::{alert_name, read_repository_file},
    },
    inspect::find_text_in_files,
};
use rustix::{io::Errno, process::Signal};
use serde_json::{Value, json};
use std::{
    fs,
    io::Write,
    process::Command,
    time::{Duration, Instant, SystemTime},
};

/// Small segment files, because creating large ones is slow under the fault injection of `faulty_disk.c`.
const SMALL_JOURNAL: &str = "[journal]\nsegment_bytes = 2097152\nsegment_records = 1024\n";

/// The text that the runbook quotes for a condition. It must appear in the log and in the diagnostic of `ios doctor`.
/// The text is empty if the condition is only a warning.
fn runbook_text(name: &str) -> String {
    let runbook = read_repository_file("docs/operations/runbook.md");
    let row = runbook.lines().find(|line| line.starts_with(&format!("| [{name}]("))).expect(name);
    assert!(row.ends_with(&format!("`{}` |", alert_name(name))), "{row}");
    let text = row.split(" | ").nth(3).and_then(|cell| cell.split('"').nth(1));
    assert!(text.is_none() || row.contains(&format!("`{}`", metric_name(name))) || name == "member-down", "{row}");
    text.unwrap_or_default().to_owned()
}

fn metric_name(name: &str) -> String {
    format!("ios_condition{{name=\"{name}\"}}")
}

fn metrics(cluster: &Cluster, id: u8) -> String {
    // Waits until the port is open.
    connect(cluster.http_address(id));
    get(cluster.http_address(id), "/metrics").1
}

fn await_metric(cluster: &Cluster, id: u8, name: &str, value: u8) {
    let sample = format!("{} {value}\n", metric_name(name));
    eventually(&format!("{name} is {value}"), || metrics(cluster, id).contains(&sample));
}

/// Waits until the condition appears in its metric and in the log.
fn assert_in_metric_and_log(cluster: &Cluster, id: u8, name: &str) {
    await_metric(cluster, id, name, 1);
    let text = runbook_text(name);
    let is_match = |line: &str| line.contains(&format!("\"condition\":\"{name}\"")) && line.contains(&text);
    eventually(&format!("{name} is logged"), || cluster.log(id).lines().any(is_match));
}

fn assert_diagnostic(cluster: &Cluster, id: u8, name: &str) {
    let text = runbook_text(name);
    eventually(&format!("doctor finds {name}"), || {
        let output = cluster.command(&["doctor", "-o", "json", "--timeout", "1s"]).output().unwrap();
        let diagnostics: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
        println!("{diagnostics:?}");
        // All members report these conditions, so `ios doctor` attributes them to the cluster instead of to one member.
        let is_cluster_wide = name.starts_with("quota-") || ["alarm", "backup-overdue"].contains(&name);
        let is_match = |diagnostic: &Value| {
            diagnostic["name"] == name
                && (diagnostic["node"] == id || is_cluster_wide)
                && diagnostic["what"].as_str().unwrap().contains(&text)
        };
        !output.status.success() && diagnostics.iter().any(is_match)
    });
}

pub fn assert_reported(cluster: &Cluster, id: u8, name: &str) {
    assert_in_metric_and_log(cluster, id, name);
    assert_diagnostic(cluster, id, name);
}

/// The status codes of `/readyz` and `/health`, and whether `ios health` succeeds.
fn health_results(cluster: &Cluster, id: u8) -> (u16, u16, bool) {
    let status = |path| get(cluster.http_address(id), path).0;
    let output = cluster.command(&["health", "--timeout", "2s"]).output().unwrap();
    (status("/readyz"), status("/health"), output.status.success())
}

pub fn assert_not_ready(cluster: &Cluster, id: u8, name: &str) {
    assert_reported(cluster, id, name);
    assert_eq!(health_results(cluster, id), (503, 503, false));
}

/// Waits until the metric and the log both show that the condition has cleared.
fn assert_condition_clears(cluster: &Cluster, id: u8, name: &str) {
    await_metric(cluster, id, name, 0);
    let reports_end = |line: &str| line.contains(&format!("\"condition\":\"{name}\"")) && line.contains("has ended");
    eventually(&format!("the end of {name} is logged"), || cluster.log(id).lines().any(reports_end));
}

fn start_on_faulty_disk(cluster: &mut Cluster, id: u8) {
    let root = cluster.root.path().display();
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/program/conditions/faulty_disk.c");
    let library = format!("{root}/faulty_disk{id}.so");
    assert_success(&Command::new("cc").args(["-shared", "-fPIC", "-o", &library, source, "-ldl"]).output().unwrap());
    cluster.start_member_with_setup(id, &format!("export LD_PRELOAD={library} FAULTY_DISK={root}/fault"));
}

fn faulty_disk_cluster(members: u8, settings: &str) -> Cluster {
    let mut cluster = Cluster::prepare(members, &format!("{settings}{SMALL_JOURNAL}"));
    (0..members).for_each(|id| start_on_faulty_disk(&mut cluster, id));
    cluster.ios(&["put", "first", "1"]);
    cluster
}

/// Writes the fault file, which all members read. `faulty_disk.c` describes its format.
fn set_disk_fault(cluster: &Cluster, fault: &str) {
    fs::write(cluster.root.path().join("fault"), fault).unwrap();
}

fn try_put(cluster: &Cluster, key: &str, value: &str) -> bool {
    cluster.command(&["put", key, value, "--timeout", "300ms"]).output().unwrap().status.success()
}

fn etcd_request(cluster: &Cluster, id: u8, path: &str, request: &Value) -> Value {
    let line = format!("POST /v3/{path}");
    serde_json::from_slice(&send_request(cluster.http_address(id), &line, "", request.to_string().as_bytes()).body)
        .unwrap()
}

#[test]
fn unwritable_disk_is_reported() {
    let cluster = faulty_disk_cluster(1, "");
    for (name, error) in [
        ("disk-full", Errno::NOSPC),
        ("disk-read-only", Errno::ROFS),
        ("disk-permission-denied", Errno::ACCESS),
        ("out-of-resources", Errno::NOMEM),
    ] {
        set_disk_fault(&cluster, &format!("/n0 {} 0", error.raw_os_error()));
        assert!(!try_put(&cluster, "a", "1"));
        assert_not_ready(&cluster, 0, name);
        set_disk_fault(&cluster, "");
        assert_condition_clears(&cluster, 0, name);
    }
    // The removal is retried, because after a failed write the member reopens its event file, and may create that file
    // while the directory is being removed.
    eventually("the directory is removed", || fs::remove_dir_all(cluster.data(0)).is_ok());
    assert_not_ready(&cluster, 0, "data-directory-gone");
}

#[test]
fn leader_with_a_stalled_disk_steps_down_and_forwards_requests() {
    let cluster = faulty_disk_cluster(3, "");
    let id = cluster.leader();
    // Only writes to the log hang, so the member's probe of its data directory does not detect the fault.
    set_disk_fault(&cluster, &format!("/n{id}/member/ios/log 0 -1"));
    let put = json!({"key": "YQ=="});
    eventually("a forwarded write succeeds", || etcd_request(&cluster, id, "kv/put", &put)["header"].is_object());
    assert_not_ready(&cluster, id, "disk-stalled");
    let errors = etcd_request(&cluster, id, "maintenance/status", &json!({}))["errors"].to_string();
    assert!(errors.contains("cannot write to its disk"), "{errors}");
    assert!(etcd_request(&cluster, id, "maintenance/alarm", &json!({}))["error"].is_string());
    set_disk_fault(&cluster, "");
    assert_condition_clears(&cluster, id, "disk-stalled");
}

#[test]
fn an_idle_member_notices_after_ten_seconds_that_its_disk_hangs() {
    let cluster = faulty_disk_cluster(1, "");
    std::thread::sleep(Duration::from_millis(500));
    set_disk_fault(&cluster, "/n0 0 -1");
    let started_at = Instant::now();
    await_metric(&cluster, 0, "disk-stalled", 1);
    assert!(started_at.elapsed() > Duration::from_secs(5));
    assert_not_ready(&cluster, 0, "disk-stalled");
}

#[test]
fn stalled_commits_are_reported() {
    let cluster = faulty_disk_cluster(2, "");
    let id = cluster.leader();
    set_disk_fault(&cluster, &format!("/n{}/member/ios/log 0 -1", 1 - id));
    // `etcdctl endpoint health` sends two requests: a read, and the alarm request below. Reads still work while commits
    // stall. So the alarm request must fail, or `etcdctl` would not report the stall.
    assert!(etcd_request(&cluster, id, "maintenance/alarm", &json!({}))["error"].is_string());
    assert_not_ready(&cluster, id, "commits-stalled");
}

#[test]
fn missing_members_are_reported() {
    let mut cluster = Cluster::prepare(2, "");
    cluster.start_member(0);
    assert_not_ready(&cluster, 0, "bootstrapping");
    cluster.start_member(1);
    assert_condition_clears(&cluster, 0, "bootstrapping");
    cluster.ios(&["put", "a", "a-value-to-be-found"]);
    cluster.ios(&["put", "b", "last"]);
    cluster.signal(1, Signal::TERM);
    cluster.wait(1);
    assert_not_ready(&cluster, 0, "no-leader");
    assert_in_metric_and_log(&cluster, 0, "peer-unreachable");
    assert_diagnostic(&cluster, 1, "member-down");

    cluster.kill(0);
    let (file, offset) = find_text_in_files(&cluster.files_directory(1).join("log"), b"a-value-to-be-found");
    let mut bytes = fs::read(&file).unwrap();
    bytes[offset] ^= 1;
    fs::write(&file, bytes).unwrap();
    cluster.start_member(1);
    assert_not_ready(&cluster, 1, "repairing");
    cluster.start_member(0);
    assert_condition_clears(&cluster, 1, "repairing");
}

#[test]
fn partition_between_two_members_is_reported() {
    let mut cluster = Cluster::start(3, "");
    cluster.ios(&["health", "--wait"]);
    for id in [1, 2] {
        // n1 and n2 still connect to n0, but nobody can connect to them.
        let host = cluster.addresses[usize::from(id)];
        cluster.kill(id);
        cluster.edit_config(|text| {
            text.replace(&format!("id = {id}\n"), &format!("id = {id}\nlisten_peer = \"{host}:7101\"\n"))
        });
    }
    [1, 2].into_iter().for_each(|id| cluster.start_member(id));
    cluster.ios(&["put", "a", "1"]);
    // The leader must be n0, the only member that is connected to both others.
    eventually("n0 leads", || cluster.command(&["transfer", "--to", "0"]).output().is_ok() && cluster.leader() == 0);
    assert_reported(&cluster, 1, "peer-unreachable");
}

#[test]
fn rejected_member_is_reported_and_stays_up() {
    let mut cluster = Cluster::prepare(2, "");
    fs::remove_dir_all(cluster.data(1)).unwrap();
    cluster.start_member(0);
    cluster.start_member_with_options(1, "export IOS_CLUSTER_WINDOW=3", &["--init"]);
    assert_not_ready(&cluster, 1, "refused");
}

#[test]
fn learner_is_reported() {
    let mut cluster = Cluster::start(3, "");
    cluster.ios(&["put", "a", "1"]);
    cluster.kill(2);
    fs::remove_dir_all(cluster.data(2)).unwrap();
    cluster.start_with_empty_data(2, &[]);
    assert_not_ready(&cluster, 2, "learner");
    assert!(metrics(&cluster, 2).contains("ios_role{role=\"learner\"} 1"));
    (0..3).for_each(|id| cluster.kill(id));
    cluster.start_member(2);
    assert_not_ready(&cluster, 2, "learner");
}

#[test]
fn member_waiting_for_a_snapshot_is_reported() {
    let mut cluster = faulty_disk_cluster(3, "[node]\nsnapshot_interval = 4\nlength = 40\n");
    let id = (cluster.leader() + 1) % 3;
    cluster.kill(id);
    let value = "v".repeat(100_000);
    (0..60).for_each(|_| drop(cluster.ios(&["put", "a", &value])));
    set_disk_fault(&cluster, &format!("/n{id}/member/ios/snap 0 -1"));
    start_on_faulty_disk(&mut cluster, id);
    assert_not_ready(&cluster, id, "behind");
    set_disk_fault(&cluster, "");
    assert_condition_clears(&cluster, id, "behind");
}

#[test]
fn full_log_is_reported_while_a_snapshot_stalls() {
    let cluster = faulty_disk_cluster(1, "[node]\nlength = 20\n");
    set_disk_fault(&cluster, "/n0/member/ios/snap 0 -1");
    eventually("a write is refused", || !try_put(&cluster, "a", "1"));
    assert_reported(&cluster, 0, "log-full");
    assert_eq!(get(cluster.http_address(0), "/health").0, 503);
    assert_reported(&cluster, 0, "overloaded");
    set_disk_fault(&cluster, "");
    assert_condition_clears(&cluster, 0, "log-full");
}

#[test]
fn a_full_store_has_an_alarm_that_clears_itself() {
    let cluster = Cluster::start(1, "[node]\nmax_state_bytes = 100_000\n");
    let alarms = || etcd_request(&cluster, 0, "maintenance/alarm", &json!({}))["alarms"].clone();
    cluster.ios(&["put", "a", &"v".repeat(85_000)]);
    assert_reported(&cluster, 0, "quota-nearly-full");
    assert_eq!((health_results(&cluster, 0), alarms()), ((200, 200, true), Value::Null));
    cluster.ios(&["put", "b", &"v".repeat(85_000)]);
    assert_reported(&cluster, 0, "quota-exceeded");
    // The member stays ready, because clients must reach it to delete keys.
    assert_eq!(health_results(&cluster, 0), (200, 503, false));
    assert_eq!(get(cluster.http_address(0), "/health?exclude=NOSPACE").0, 200);
    assert_eq!(alarms(), json!([{"memberID": "1", "alarm": "NOSPACE"}]));
    let page = metrics(&cluster, 0);
    for sample in ["ios_state_quota_bytes 100000\n", "ios_state_bytes 170402\n", "ios_keys 2\n", "ios_leases 0\n"] {
        assert!(page.contains(sample), "{sample}");
    }
    assert_success(&cluster.command(&["lock", "cleanup"]).args(["--", "true"]).output().unwrap());
    cluster.ios(&["delete", "b"]);
    assert_condition_clears(&cluster, 0, "quota-exceeded");
    assert_eq!(alarms(), Value::Null);
}

#[test]
fn briefly_exceeded_quota_is_logged() {
    let cluster = Cluster::start(1, "[node]\nmax_state_bytes = 100\n");
    cluster.ios(&["put", "a", "1"]);
    let rejection = etcd_request(&cluster, 0, "kv/put", &json!({"key": "Yg=="}));
    assert_eq!(rejection["error"], "etcdserver: mvcc: database space exceeded");
    cluster.ios(&["delete", "a"]);
    eventually("the condition is logged", || cluster.log(0).contains(&runbook_text("quota-exceeded")));
}

#[test]
fn manual_alarm_is_replicated_and_durable() {
    let mut cluster = Cluster::start(2, "");
    cluster.ios(&["put", "a", "1"]);
    let alarm = json!([{"memberID": "9", "alarm": "NOSPACE"}]);
    let request = |action| json!({"action": action, "memberID": "9", "alarm": "NOSPACE"});
    assert_eq!(etcd_request(&cluster, 0, "maintenance/alarm", &request("ACTIVATE"))["alarms"], alarm);
    cluster.kill(1);
    cluster.start_member(1);
    assert_reported(&cluster, 1, "alarm");
    assert_eq!(etcd_request(&cluster, 1, "maintenance/alarm", &json!({}))["alarms"], alarm);
    let put = |id| etcd_request(&cluster, id, "kv/put", &json!({"key": "YQ=="}));
    assert_eq!(put(1)["error"], "etcdserver: mvcc: database space exceeded");
    assert_eq!(etcd_request(&cluster, 1, "maintenance/alarm", &request("DEACTIVATE"))["alarms"], alarm);
    assert!(put(1)["header"].is_object());
}

#[test]
fn exceeded_client_limits_are_reported() {
    let cluster = Cluster::start(1, "[node]\nclients_max = 10\nclients_memory = 4194304\n");
    cluster.ios(&["put", "a", &"v".repeat(100_000)]);
    let mut encoder = iosdb_core::wire::Encoder::default();
    let mut frame = |request| encoder.encode(&request).unwrap().concat();
    let hello = frame(iosdb_core::message::ClientRequest::new(0, iosdb_core::message::Body::Hello));
    let large_read = frame(iosdb_core::message::ClientRequest::new(
        1,
        iosdb_core::message::Body::Read {
            mode: iosdb_core::message::ReadMode::Leader,
            payload: vec![0; 1 << 20].into(),
        },
    ));
    let open = |bytes: &[u8]| {
        let mut socket = connect(cluster.client_address(0));
        // The write can fail, because the member might close the connection first.
        let _ = socket.write_all(&[&hello, bytes].concat());
        socket
    };
    let stalled_connections: Vec<_> = (0..6).map(|_| open(&large_read[..large_read.len() - 1])).collect();
    assert_reported(&cluster, 0, "client-memory");
    drop(stalled_connections);
    let mut idle_connections: Vec<_> = (0..9).map(|_| open(b"")).collect();
    assert_reported(&cluster, 0, "connections-nearly-full");
    idle_connections.extend([open(b""), open(b"")]);
    assert_reported(&cluster, 0, "connections-refused");
}

#[test]
fn a_leader_without_room_for_connections_is_not_reported_as_an_outage() {
    let cluster = Cluster::start(3, "[node]\nclients_max = 10\n");
    let leader = cluster.leader();
    let hello = iosdb_core::message::ClientRequest::new(0, iosdb_core::message::Body::Hello);
    let hello = iosdb_core::wire::Encoder::default().encode(&hello).unwrap().concat();
    let open = |_| {
        let mut socket = connect(cluster.client_address(leader));
        // The write can fail, because the member might close the connection first.
        let _ = socket.write_all(&hello);
        socket
    };
    let _idle_connections = Vec::from_iter((0..12).map(open));
    assert_reported(&cluster, leader, "connections-refused");
    let output = String::from_utf8(cluster.command(&["doctor"]).output().unwrap().stdout).unwrap();
    assert!(output.contains("leads, and a commit took"), "{output}");
}

#[test]
fn changed_address_is_reported() {
    let mut cluster = Cluster::start(1, "");
    cluster.leader();
    cluster.ios(&["member", "move", "0", "--client", &format!("{}:7201", cluster.addresses[0])]);
    cluster.kill(0);
    cluster.start_member(0);
    assert_reported(&cluster, 0, "address-changed");
}

/// Starts one member with a self-signed certificate for its address. `change` modifies the certificate's parameters.
fn start_with_certificate(change: fn(&mut rcgen::CertificateParams)) -> Cluster {
    let mut cluster = Cluster::prepare(1, "");
    let root = cluster.root.path().to_owned();
    let host = cluster.addresses[0].to_string();
    let mut parameters = rcgen::CertificateParams::new([host]).unwrap();
    change(&mut parameters);
    let key = rcgen::KeyPair::generate().unwrap();
    fs::write(root.join("own.crt"), parameters.self_signed(&key).unwrap().pem()).unwrap();
    fs::write(root.join("own.key"), key.serialize_pem()).unwrap();
    let files = format!("IOS_TLS_CERTIFICATE={0}/own.crt IOS_TLS_KEY={0}/own.key", root.display());
    cluster.start_member_with_setup(0, &format!("export {files} IOS_TLS_CLIENTS=accept"));
    cluster
}

#[test]
fn unsuitable_certificate_is_reported() {
    let cluster = start_with_certificate(|parameters| {
        parameters.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth]
    });
    assert_reported(&cluster, 0, "certificate-invalid");
    assert_eq!(health_results(&cluster, 0), (200, 503, false));
    let cluster = start_with_certificate(|parameters| {
        parameters.subject_alt_names = vec![rcgen::SanType::IpAddress([192, 0, 2, 1].into())]
    });
    assert_reported(&cluster, 0, "certificate-unsuitable");
}

#[test]
fn certificate_expiry_is_reported() {
    let cluster = start_with_certificate(|parameters| {
        parameters.not_after = (SystemTime::now() + Duration::from_secs(15)).into()
    });
    assert_reported(&cluster, 0, "certificate-expiring");
    fs::write(cluster.root.path().join("own.key"), "garbage").unwrap();
    assert_reported(&cluster, 0, "certificate-rejected");
    assert_reported(&cluster, 0, "certificate-invalid");
    assert_eq!(health_results(&cluster, 0), (200, 503, false));
}

#[test]
fn a_backup_is_overdue_until_the_next_one() {
    let cluster = Cluster::start(1, "");
    cluster.ios(&["put", "a", "1"]);
    let age = || -> f64 {
        metrics(&cluster, 0)
            .lines()
            .find_map(|line| line.strip_prefix("ios_backup_age_seconds ")?.parse().ok())
            .unwrap()
    };
    assert!(age().is_infinite());
    cluster.ios(&["backup", "/dev/null", "--warn-after", "100ms"]);
    assert_reported(&cluster, 0, "backup-overdue");
    assert!((0.1..600.0).contains(&age()));
    cluster.ios(&["backup", "/dev/null", "--warn-after", "0"]);
    await_metric(&cluster, 0, "backup-overdue", 0);
}

#[test]
fn a_member_that_is_too_small_stops_no_writes() {
    let mut cluster = Cluster::start(3, "");
    let small_member = (cluster.leader() + 1) % 3;
    let client = iosdb_client::Store::new(cluster.client_addresses(), Duration::from_secs(15)).unwrap();
    let write =
        |keys: std::ops::Range<u32>| keys.for_each(|key| _ = client.put(format!("{key}"), vec![0; 1 << 20]).unwrap());
    // The data is a little more than the small member has room for.
    let small_file = iosdb_config::ClusterFile { memory: Some(128 << 20), ..Default::default() };
    let capacity = small_file.reservations().unwrap().options.upgraded_capacity.unwrap();
    let key_count = (capacity.service_bytes >> 20) as u32 + 2;
    write(0..key_count);
    cluster.kill(small_member);
    cluster.start_member_with_setup(small_member, "export IOS_NODE_MEMORY=128MiB");
    eventually("the member is left out", || cluster.log(small_member).contains(&runbook_text("too-small")));
    assert_reported(&cluster, small_member, "too-small");
    assert_eq!(get(cluster.http_address(small_member), "/health").0, 503);
    write(key_count..80);
    assert_eq!(cluster.wait(small_member), Some(2));
    cluster.start_member(small_member);
    eventually("the member has caught up", || {
        cluster.status(small_member).is_some_and(|status| status.revision.0 == 81)
    });
    // Only the metric is checked, because the new process logs the condition only if its monitor runs before it has
    // caught up.
    await_metric(&cluster, small_member, "too-small", 0);
    eventually("the member is healthy", || get(cluster.http_address(small_member), "/health").0 == 200);
}
