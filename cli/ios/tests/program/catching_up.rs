//! A member that is catching up is not ready, and sends native clients to the leader.

use crate::fixture::{Cluster, IOS, assert_success, eventually, http};
use serde_json::Value;
use std::process::Command;

#[test]
fn member_that_catches_up_is_not_ready_and_redirects_its_clients() {
    let (mut cluster, relay) = Cluster::start_with_relay(3, "");
    cluster.ios(&["put", "first", "write"]);
    let lagging_member = (cluster.leader() + 1) % 3;
    cluster.kill(lagging_member);
    let value = "v".repeat(100_000);
    for number in 0..20 {
        cluster.ios(&["put", &format!("backlog/{number}"), &value]);
    }
    // At this rate, the backlog takes more than a minute.
    relay.limit(Some(20_000));
    cluster.start_member(lagging_member);
    eventually("the member has a leader", || {
        cluster.status(lagging_member).is_some_and(|status| status.leader.is_some())
    });

    let (status, checks) = http::get(cluster.http_address(lagging_member), "/readyz?verbose");
    assert_eq!(status, 503, "{checks}");
    let endpoint = cluster.client_address(lagging_member).to_string();
    for arguments in [&["put", "k", "v"][..], &["get", "k"]] {
        let mut command = Command::new(IOS);
        command.args(arguments).args(["--endpoints", &endpoint, "--timeout", "10s"]);
        assert_success(&command.output().unwrap());
    }
}

/// The revision that a member shows in etcd's `Status`, or `None` if it rejects the call.
fn revision_in_status(cluster: &Cluster, id: u8) -> Option<u64> {
    eventually("the member runs", || cluster.status(id).is_some());
    let response = http::send_request(cluster.etcd_address(id), "POST /v3/maintenance/status", "", b"{}");
    let status: Value = serde_json::from_slice(&response.body).ok()?;
    Some(status["header"]["revision"].as_str()?.parse().unwrap())
}

#[test]
fn joining_member_shows_etcd_clients_no_revision_before_it_has_the_data() {
    let (mut cluster, relay) = Cluster::start_with_relay(3, "");
    let value = "v".repeat(100_000);
    for number in 0..5 {
        cluster.ios(&["put", &format!("backlog/{number}"), &value]);
    }
    let revision = cluster.status(cluster.leader()).unwrap().revision.0;
    let joiner = (cluster.leader() + 1) % 3;
    cluster.kill(joiner);
    std::fs::remove_dir_all(cluster.data(joiner)).unwrap();
    relay.limit(Some(10_000));
    cluster.start_with_empty_data(joiner, &[]);
    eventually("the member has a leader", || cluster.status(joiner).is_some_and(|status| status.leader.is_some()));
    assert_eq!(revision_in_status(&cluster, joiner), None);
    assert!(cluster.status(joiner).unwrap().revision.0 < revision, "the native status shows how far it is");

    relay.limit(None);
    let mut shown = None;
    eventually("the member shows a revision", || {
        shown = revision_in_status(&cluster, joiner);
        shown.is_some()
    });
    assert_eq!(shown, Some(revision));
}

#[test]
fn restarted_members_show_etcd_clients_no_lower_revision_than_before_their_crash() {
    let mut cluster = Cluster::start(3, "");
    let leader = cluster.leader();
    let put = http::send_request(cluster.etcd_address(leader), "POST /v3/kv/put", "", br#"{"key": "YQ=="}"#);
    assert_eq!(put.status, 200);
    let served = revision_in_status(&cluster, leader).unwrap();
    // The members have not recorded yet that this write is committed.
    [leader, (leader + 1) % 3, (leader + 2) % 3].into_iter().for_each(|id| cluster.kill(id));
    cluster.start_member(leader);
    assert!(revision_in_status(&cluster, leader).is_none_or(|shown| shown >= served));

    cluster.start_member((leader + 1) % 3);
    eventually("the member shows a revision", || {
        revision_in_status(&cluster, leader).inspect(|shown| assert_eq!(*shown, served)).is_some()
    });
}
