//! `ios events` after real failures.

use crate::fixture::{Cluster, eventually, exit_code_and_output, http::send_request};
use rustix::process::Signal;

fn run_events(cluster: &Cluster, options: &[&str]) -> (i32, String) {
    exit_code_and_output(cluster.command(&["events", "--limit", "999"]).args(options))
}

/// Waits until `ios events` lists an event of `member` that contains `text`.
fn await_event(cluster: &Cluster, member: u8, text: &str) {
    let is_match = |line: &str| line.contains(&format!("  n{member}  ")) && line.contains(text);
    eventually(text, || run_events(cluster, &[]).1.lines().any(is_match));
}

#[test]
fn a_lost_quorum_is_explained_while_it_lasts_and_after_all_members_have_restarted() {
    let mut cluster = Cluster::start(3, "");
    cluster.ios(&["health", "--wait"]);
    let first = cluster.leader();
    cluster.kill(first);
    let second = cluster.leader();
    await_event(&cluster, second, "was elected");
    let third = 3 - first - second;
    cluster.kill(third);
    await_event(&cluster, second, "has no leader, so it cannot serve writes");
    let (code, text) = run_events(&cluster, &[]);
    assert!(code == 8 && text.contains(&format!("the events of n{third} are missing")), "{text}");

    cluster.start_member(first);
    await_event(&cluster, second, "without a leader");
    cluster.signal(second, Signal::TERM);
    cluster.wait(second);
    [second, third].into_iter().for_each(|id| cluster.start_member(id));
    for text in
        ["lost the quorum: it can reach only 1 of 3", "regained the quorum", "stopped on request", "after it stopped"]
    {
        await_event(&cluster, second, text);
    }
    await_event(&cluster, first, "after a crash, kill or power loss");
    assert!(
        run_events(&cluster, &["--from", "1h"]).1.contains(&format!("because the link to the leader n{first} broke"))
    );
    assert!(!run_events(&cluster, &["--to", "1h"]).1.contains("started"));
    let errors = run_events(&cluster, &["--errors"]).1;
    assert!(
        errors.contains("lost the quorum") && errors.contains("regained the quorum") && !errors.contains("started")
    );
    assert_eq!(run_events(&cluster, &["--from", "17"]).0, 2);
}

#[test]
fn transfers_changes_of_members_and_conditions_are_events() {
    let cluster = Cluster::start(3, "");
    cluster.ios(&["health", "--wait"]);
    let old_leader = cluster.leader();
    let new_leader = (old_leader + 1) % 3;
    cluster.ios(&["transfer", "--to", &new_leader.to_string()]);
    await_event(&cluster, new_leader, &format!("because n{old_leader} handed over"));
    for (action, text) in [("ACTIVATE", "error"), ("DEACTIVATE", "ok")] {
        let body = format!(r#"{{"action": "{action}", "alarm": "NOSPACE", "memberID": 1}}"#);
        assert_eq!(
            send_request(cluster.client_address(new_leader), "POST /v3/maintenance/alarm", "", body.as_bytes()).status,
            200
        );
        let is_match = |line: &str| line.split_whitespace().skip(2).take(2).eq([text, "alarm"]);
        eventually(action, || run_events(&cluster, &[]).1.lines().any(is_match));
    }
    cluster.ios(&["member", "remove", &old_leader.to_string()]);
    await_event(&cluster, new_leader, &format!("n{old_leader} was removed"));
}

#[test]
fn corrupted_event_file_is_reported_once() {
    let mut cluster = Cluster::start(1, "");
    for is_garbled in [true, false] {
        cluster.ios(&["health", "--wait"]);
        cluster.signal(0, Signal::TERM);
        cluster.wait(0);
        if is_garbled {
            std::fs::write(cluster.files_directory(0).join("events"), vec![7; 128 << 10]).unwrap();
        }
        cluster.start_member(0);
        await_event(&cluster, 0, "corruption in its event log");
    }
    assert_eq!(run_events(&cluster, &[]).1.matches("corruption in its event log").count(), 1);
}

#[test]
fn call_in_stale_read_mode_cannot_change_members_leader_or_alarms() {
    let cluster = Cluster::start(3, "");
    cluster.ios(&["health", "--wait"]);
    let leader = cluster.leader();
    let post = |id, path: &str, body: &str| {
        let reply = send_request(
            cluster.client_address(id),
            &format!("POST /v3/{path}"),
            "Ios-Read: stale\r\n",
            body.as_bytes(),
        );
        serde_json::from_slice::<serde_json::Value>(&reply.body).unwrap()
    };
    let follower_id = &post((leader + 1) % 3, "maintenance/status", "{}")["header"]["member_id"];
    for (path, body) in [
        ("cluster/member/add", r#"{"peerURLs": ["http://127.0.0.1:9"], "isLearner": true}"#.to_owned()),
        ("cluster/member/remove", format!(r#"{{"ID": {follower_id}}}"#)),
        ("maintenance/transfer-leadership", format!(r#"{{"targetID": {follower_id}}}"#)),
        ("maintenance/alarm", format!(r#"{{"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": {follower_id}}}"#)),
    ] {
        let reply = post(leader, path, &body).to_string();
        assert!(reply.contains("nothing can be changed"), "{path}: {reply}");
    }
}
