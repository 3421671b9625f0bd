//! `ios undo`, `ios revert` and `ios lock ls` against real members, and their HTTP equivalents.

use crate::fixture::{
    Cluster, IOS, clean_environment, exit_code_and_output,
    http::send_request,
    undo::{delete_and_undo_with_a_failover, write_keys},
};
use serde_json::{Value, json};

/// Starts a cluster of one member, and runs each of `lines` as a transaction.
pub fn cluster_after_transactions(lines: &[&str]) -> Cluster {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    lines.iter().for_each(|line| _ = cluster.ios(&["txn", line]));
    cluster
}

/// Runs `ios` with the arguments in `line`. Checks its exit code, and that its output contains `expected_text`.
#[track_caller]
pub fn assert_exit_and_output(cluster: &Cluster, line: &str, expected_code: i32, expected_text: &str) {
    let (code, text) =
        exit_code_and_output(cluster.command(&line.split(' ').collect::<Vec<_>>()).env("IOS_TIMEOUT", "15s"));
    assert!(code == expected_code && text.contains(expected_text), "{line}: {code}, {text}");
}

fn post(cluster: &Cluster, path: &str, body: Value) -> Value {
    let request = format!("POST /v3/{path}");
    let agent = "User-Agent: scheduler\r\n";
    serde_json::from_slice(&send_request(cluster.http_address(0), &request, agent, body.to_string().as_bytes()).body)
        .unwrap()
}

#[test]
fn undo_restores_many_keys_despite_a_failover_and_a_compaction() {
    delete_and_undo_with_a_failover(12_000, 8);
}

#[test]
fn undo_restores_large_values_despite_a_failover_and_a_compaction() {
    delete_and_undo_with_a_failover(8, 1_500_000);
}

#[test]
fn nothing_is_written_without_confirmation_and_errors_suggest_a_fix() {
    let cluster = cluster_after_transactions(&["put a 1; put b 1", "put a 2; put b 2"]);
    for (line, code, expected_text) in [
        ("undo 3", 4, "add --yes"),
        ("undo 3 --dry-run --yes --json", 0, r#"{"action":"restore","key":"a","value":"1"}"#),
        ("delete a --dry-run", 0, "a\n"),
        ("delete --all --dry-run", 0, "a\nb\n"),
        ("revert  --to 2 --yes", 2, "--all"),
        ("undo 3..2", 2, "17..20"),
        ("undo 4", 4, "the current one is 3"),
        ("revert a --to 4", 4, "the current one is 3"),
        ("cas a 1 3 --show-revision", 3, "no key has changed"),
        ("get a --show-revision", 2, "only to commands that change keys"),
        ("undo 3 --key a --yes", 0, "1 restored, 0 deleted, 0 left alone; now at revision 4"),
        ("revert b --to 1h --dry-run", 0, "0 to restore, 1 to delete"),
        ("revert b --to 1h --dry-run", 0, "this revert, use --to 20"),
        ("compact 4", 0, "OK"),
        ("undo 3", 4, "before revision 4 are compacted"),
        ("ls", 0, "a, 1\nb, 2\n"),
    ] {
        assert_exit_and_output(&cluster, line, code, expected_text);
    }
}

#[test]
fn a_deletion_too_large_for_the_history_reports_which_part_can_be_undone() {
    let cluster =
        cluster_after_transactions(&[&(0..1001).map(|key| format!("put k{key} v")).collect::<Vec<_>>().join("; ")]);
    cluster.ios(&["cluster", "set", "history_bytes=1000"]);
    assert_exit_and_output(
        &cluster,
        "delete --prefix k",
        0,
        "are compacted; to undo the remaining deletions: ios undo 4 --prefix=k\n",
    );
}

#[test]
fn http_revert_keeps_writes_made_after_its_preview() {
    let cluster = cluster_after_transactions(&["put k1 1; put k2 1; put z 1", "delete --prefix k; put k3 2; delete z"]);
    let preview = post(&cluster, "ios/revert", json!({"prefix": "aw==", "to_revision": 2, "dry_run": true}));
    assert_eq!([&preview["restored"], &preview["deleted"], &preview["last_revision"]], ["2", "1", "3"]);
    cluster.ios(&["put", "k2", "new"]);
    let revert_response = post(&cluster, "ios/revert", json!({"prefix": "aw==", "to_revision": 2, "last_revision": 3}));
    assert_eq!(
        [&revert_response["restored"], &revert_response["steps"][1]["action"], &revert_response["revision"]],
        ["1", "conflict", "5"]
    );
    let undo_response = post(&cluster, "ios/undo", json!({"revision": 3, "cursor": "eQ=="}));
    assert!(undo_response["restored"] == "1" && undo_response["conflicts"].is_null(), "{undo_response}");
    for path in ["ios/undo", "ios/revert"] {
        assert_eq!(post(&cluster, path, json!({}))["code"], 3);
    }
    assert_eq!(cluster.ios(&["ls"]), "k1, 1\nk2, new\nz, 1\n");
}

#[test]
fn locks_of_all_kinds_are_listed_with_holders_and_waiters() {
    let cluster = cluster_after_transactions(&[]);
    (1..=3).for_each(|id| _ = post(&cluster, "lease/grant", json!({"ID": id, "TTL": 600})));
    post(&cluster, "lock/lock", json!({"name": "YS9i", "lease": 1}));
    post(&cluster, "election/campaign", json!({"name": "ZQ==", "value": "bWU=", "lease": 2}));
    for (key, lease) in [("a/2", "2"), ("s/3-of-2", "3"), ("s/2-of-2", "2"), ("s/1-of-2", "1"), ("data/1", "3")] {
        cluster.ios(&["put", key, "", "--lease", lease]);
    }
    let listing = cluster.ios(&["lock", "ls", "-o", "simple"]);
    let cells = |row: &str| [0, 1, 2, 6, 8, 10].map(|column| row.split(", ").nth(column).unwrap()).join(" ");
    let expected = [
        "a lock holds scheduler 4 ",
        "a/b lock holds scheduler 2 ",
        "e election holds scheduler 3 me",
        "s semaphore(2) holds scheduler 5 ",
        "s semaphore(2) holds scheduler 6 ",
        "s semaphore(2) waits scheduler 7 ",
    ];
    assert_eq!(listing.lines().map(cells).collect::<Vec<_>>(), expected);
    let lock = &post(&cluster, "ios/locks", json!({"prefix": "cw=="}))["locks"][0];
    assert_eq!([&lock["holders"][0]["lease"], &lock["waiters"][0]["token"], &lock["waiter_count"]], ["3", "7", "1"]);
    let page = post(&cluster, "ios/leases", json!({"cursor": 2, "limit": 1}));
    assert_eq!([&page["leases"][0]["key_count"], &page["leases"][0]["ttl_ms"], &page["cursor"]], ["3", "600000", "3"]);

    assert_exit_and_output(&cluster, "undo 8", 3, "data/1: it has or had a lease");
    assert_exit_and_output(
        &cluster,
        "revert --all --to 1 --with-leases --yes",
        3,
        "0 restored, 1 deleted, 6 left alone",
    );
    // With a command after `--`, `ls` is the name of a lock.
    let mut named_ls = std::process::Command::new(IOS);
    clean_environment(&mut named_ls);
    named_ls.env("IOS_CONFIG", cluster.config()).args(["lock", "ls", "--", "echo", "held"]);
    assert_eq!(exit_code_and_output(&mut named_ls), (0, "held\n".to_owned()));
}

#[test]
fn operation_of_several_revisions_is_one_row_and_is_undone_as_a_whole() {
    let cluster = cluster_after_transactions(&[]);
    write_keys(&cluster, "a/", 2000);
    write_keys(&cluster, "b/", 1500);
    let file = cluster.config().with_file_name("export");
    std::fs::write(&file, cluster.ios(&["export", "b/"])).unwrap();
    for (line, code, expected_text) in [
        ("delete --prefix a/", 0, "9..10"),
        ("delete --prefix b/", 0, "11..12"),
        ("history --limit 1", 0, "delete  b/...  (1500 keys)\n"),
        ("history --from 12", 0, "the operation may have changed more keys"),
        ("history --prefix b/ --limit 1", 0, "the operation may have changed more keys"),
        ("history --author nobody", 3, "no change found"),
        ("undo 10..10 --dry-run", 0, "\n1000 to restore"),
        ("undo 10 --dry-run", 0, "\n2000 to restore"),
        ("undo 9 --yes", 0, "\n2000 restored"),
        ("undo --yes", 0, "0 restored, 2000 deleted"),
        (&format!("import {}", file.display()), 0, "1500 keys written"),
        ("history --author ios --limit 1", 0, "create  b/...  (1500 keys)\n"),
        ("compact 12", 0, "OK"),
        ("undo 11 --yes", 3, "only a part of this operation"),
    ] {
        assert_exit_and_output(&cluster, line, code, expected_text);
    }
}

#[test]
fn undo_of_an_operation_keeps_what_others_wrote_meanwhile() {
    let cluster = cluster_after_transactions(&["put own 1"]);
    for (agent, key) in [("job", "a"), ("other", "b"), ("#3 other", "c"), ("#3 job", "d")] {
        send_request(cluster.http_address(0), &format!("PUT /keys/{key}"), &format!("User-Agent: {agent}\r\n"), b"1");
    }
    assert_exit_and_output(&cluster, "undo --yes", 0, "your last change is revision 2");
    assert_exit_and_output(&cluster, "undo 3 --yes", 0, "2 deleted");
    assert_eq!(cluster.ios(&["ls"]), "b, 1\nc, 1\n");
}

#[test]
fn undo_never_restores_a_value_from_the_middle_of_an_operation() {
    let cluster = cluster_after_transactions(&["put k old"]);
    for (agent, key, value) in [("job", "k", b"bad"), ("other", "b", b"any"), ("#3 job", "k", b"new")] {
        send_request(cluster.http_address(0), &format!("PUT /keys/{key}"), &format!("User-Agent: {agent}\r\n"), value);
    }
    assert_exit_and_output(&cluster, "undo 3 --yes", 4, "give the revisions 3..5");
    assert_exit_and_output(&cluster, "undo 3..5 --key k --yes", 0, "1 restored");
    assert_eq!(cluster.ios(&["ls"]), "b, any\nk, old\n");
}
