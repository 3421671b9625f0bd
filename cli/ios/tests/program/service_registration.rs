//! Ephemeral keys: `ios register` and `ios put --ttl`.

use crate::{
    fixture::{Cluster, IOS, eventually},
    locking::{RunningCommand, exit_code_and_stderr, start_one_member, wait_for_lines},
};
use rustix::process::Signal;
use serde_json::Value;

/// The JSON that `ios get web` prints. It includes the value and the lease.
fn web_entry(cluster: &Cluster) -> Value {
    serde_json::from_slice(&cluster.command(&["get", "web", "-o", "json"]).output().unwrap().stdout).unwrap_or_default()
}

#[test]
fn a_registered_key_exists_exactly_while_the_command_runs() {
    let (cluster, _) = start_one_member();
    let script = format!("{IOS} get web --config ios.toml > seen; exit 42");
    assert_eq!(exit_code_and_stderr(&cluster, &["register", "web", "10.0.0.1", "--", "sh", "-c", &script]).0, 42);
    assert_eq!(wait_for_lines(&cluster, "seen", 1), ["10.0.0.1"]);
    assert_eq!((cluster.ios(&["ls"]), cluster.ios(&["lease", "ls"])), (String::new(), String::new()));
}

#[test]
fn registered_key_is_recreated_while_the_command_runs() {
    let (mut cluster, _) = start_one_member();
    let script = "echo >> starts; exec sleep 60";
    let mut service =
        RunningCommand::start(&cluster, &["register", "web", "a", "--ttl", "1s", "--", "sh", "-c", script]);
    wait_for_lines(&cluster, "starts", 1);
    cluster.ios(&["delete", "web"]);
    eventually("the deleted key is back", || web_entry(&cluster)["value"] == "a");
    service.signal(Signal::STOP);
    eventually("the key expires", || web_entry(&cluster)["found"] == false);
    cluster.kill(0);
    service.signal(Signal::CONT);
    cluster.start_member(0);
    eventually("the expired key is back", || web_entry(&cluster)["value"] == "a");
    service.signal(Signal::TERM);
    assert_eq!((service.exit_code(), wait_for_lines(&cluster, "starts", 1).len()), (Some(128 + 15), 1));
    assert_eq!(web_entry(&cluster)["found"], false);
}

#[test]
fn command_that_exits_during_an_outage_is_not_reported_as_running() {
    let (mut cluster, _) = start_one_member();
    // The command exits while the first lease renewal during the outage is still waiting for a response.
    let script = "echo > started; until [ -e end ]; do sleep 0.02; done; sleep 0.8; exit 42";
    let arguments = ["register", "web", "a", "--ttl", "2s", "--timeout", "4s", "--", "sh", "-c", script];
    let mut service = RunningCommand::start(&cluster, &arguments);
    wait_for_lines(&cluster, "started", 1);
    cluster.kill(0);
    std::fs::write(cluster.root.path().join("end"), "").unwrap();
    assert_eq!(service.exit_code(), Some(42));
    assert!(service.stderr().contains("the key could not be deleted") && !service.stderr().contains("keeps running"));
}

#[test]
fn a_registration_does_not_overwrite_or_delete_a_key_that_another_client_wrote() {
    let (cluster, _) = start_one_member();
    let script = "echo > started; exec sleep 60";
    let mut service =
        RunningCommand::start(&cluster, &["register", "web", "a", "--ttl", "1s", "--", "sh", "-c", script]);
    wait_for_lines(&cluster, "started", 1);
    cluster.ios(&["put", "web", "permanent"]);
    service.wait_for_notice("The command keeps running");
    service.signal(Signal::TERM);
    service.exit_code();
    let (code, error) = exit_code_and_stderr(&cluster, &["register", "web", "b", "--", "true"]);
    assert!(code == 4 && error.contains("exists without a lease"), "{code}: {error}");
    assert_eq!(web_entry(&cluster)["value"], "permanent");
}

#[test]
fn a_key_with_a_time_to_live_expires() {
    let cluster = Cluster::start(1, "[node]\nmax_request_bytes = \"4KiB\"\n");
    cluster.leader();
    assert_eq!(cluster.ios(&["put", "web", "a", "--ttl", "1h"]), "OK\n");
    assert!(web_entry(&cluster)["lease"].is_string());
    cluster.ios(&["put", "web", "b", "--ttl", "200ms"]);
    eventually("the key expires", || web_entry(&cluster)["found"] == false);
    assert_eq!(exit_code_and_stderr(&cluster, &["put", &"k".repeat(5000), "a", "--ttl", "1h"]).0, 4);
    assert_eq!(cluster.ios(&["lease", "ls"]).lines().count(), 1, "a refused put leaves no lease");
    assert_eq!(exit_code_and_stderr(&cluster, &["put", "web", "a", "--ttl", "1ms"]).0, 2);
    assert_eq!(exit_code_and_stderr(&cluster, &["put", "web", "a", "--ttl", "1s", "--lease", "1"]).0, 2);
}
