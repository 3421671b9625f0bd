//! `ios watch` and the watches of the Rust client, against real members.

use crate::{
    fixture::{Cluster, eventually, pages::transcript},
    locking::{RunningCommand, start_one_member, wait_for_lines},
};
use iosdb_client::Store;
use std::{
    fs,
    io::{BufRead, BufReader, Lines},
    process::{Child, ChildStderr, ChildStdout, Stdio},
    time::Duration,
};

/// A running `ios watch`. Dropping it kills the process.
struct WatchProcess {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    _stderr: BufReader<ChildStderr>,
}

impl WatchProcess {
    /// Starts the watch, and returns once it has reported its start revision.
    fn start(cluster: &Cluster, arguments: &[&str]) -> Self {
        let mut command = cluster.command(&["watch"]);
        let mut child = command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut stderr = BufReader::new(child.stderr.take().unwrap());
        let mut first = String::new();
        stderr.read_line(&mut first).unwrap();
        assert!(first.starts_with("watching from revision "), "{first}");
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, lines, _stderr: stderr }
    }

    fn next_line(&mut self) -> String {
        self.lines.next().expect("the watch is still running").unwrap()
    }
}

impl Drop for WatchProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_watch_prints_each_change_once_while_members_are_restarted() {
    let mut cluster = Cluster::start(3, "");
    cluster.leader();
    cluster.ios(&["put", "conf/a", "0"]);
    let mut watcher = WatchProcess::start(&cluster, &["conf/"]);
    for round in 1..=6u8 {
        cluster.ios(&["put", "other", "x"]);
        cluster.ios(&["put", "conf/a", &round.to_string()]);
        let id = round % 3;
        cluster.kill(id);
        cluster.ios(&["put", "conf/b", &round.to_string()]);
        cluster.start_member(id);
        cluster.leader();
    }
    cluster.ios(&["delete", "conf/a"]);
    let mut last_revision = 0;
    let mut next_event = || {
        let line = watcher.next_line();
        let (revision, event) = line.split_once(' ').unwrap();
        let revision: u64 = revision.parse().unwrap();
        assert!(revision > last_revision, "{line}");
        last_revision = revision;
        event.to_owned()
    };
    for round in 1..=6 {
        assert_eq!([next_event(), next_event()], [format!("put conf/a, {round}"), format!("put conf/b, {round}")]);
    }
    assert_eq!(next_event(), "delete conf/a");
    let mut replay = WatchProcess::start(&cluster, &["--key", "conf/a", "--from", "1", "-o", "json"]);
    let first: serde_json::Value = serde_json::from_str(&replay.next_line()).unwrap();
    assert_eq!((&first["event"], &first["value"], &first["version"]), (&"put".into(), &"0".into(), &1.into()));
    let second: serde_json::Value = serde_json::from_str(&replay.next_line()).unwrap();
    assert_eq!((&second["value"], &second["previous"]["value"]), (&"1".into(), &"0".into()));
}

#[test]
fn the_exec_command_runs_at_startup_and_events_that_arrive_while_it_runs_are_coalesced() {
    let (cluster, _) = start_one_member();
    cluster.ios(&["put", "conf/a", "1"]);
    let script = "echo $IOS_EVENT,$IOS_KEY,$IOS_REVISION >> runs; until [ -e go ]; do sleep 0.01; done";
    let _watcher = RunningCommand::start(&cluster, &["watch", "conf/", "--exec", script]);
    let runs = |count| wait_for_lines(&cluster, "runs", count);
    let start_revision: u64 = runs(1)[0].strip_prefix("start,,").unwrap().parse().unwrap();
    for key in ["conf/a", "conf/b", "conf/c"] {
        cluster.ios(&["put", key, "2"]);
    }
    assert_eq!(runs(1).len(), 1, "one command at a time");
    fs::write(cluster.root.path().join("go"), "").unwrap();
    assert_eq!(runs(2)[1], format!("put,conf/c,{}", start_revision + 3));
    cluster.ios(&["delete", "conf/a"]);
    assert_eq!(runs(3)[2], format!("delete,conf/a,{}", start_revision + 4));
    let store = Store::new(cluster.client_addresses(), Duration::from_secs(20)).unwrap();
    store.put(b"conf/\0", b"").unwrap();
    assert_eq!(runs(4)[3], format!(r"put,conf/\x00,{}", start_revision + 5));
}

#[test]
fn a_failed_exec_command_is_retried_with_backoff() {
    let (cluster, _) = start_one_member();
    let watcher = RunningCommand::start(&cluster, &["watch", "conf/", "--exec", "echo >> runs; exit 7"]);
    watcher.wait_for_notice("exit code 7; it runs again in 1s");
    watcher.wait_for_notice("exit code 7; it runs again in 2s");
    wait_for_lines(&cluster, "runs", 2);
}

#[test]
fn watch_with_exec_continues_after_compaction() {
    let (cluster, _) = start_one_member();
    (0..4).for_each(|_| _ = cluster.ios(&["put", "conf/a", "1"]));
    let latest: serde_json::Value = serde_json::from_str(&cluster.ios(&["get", "conf/a", "-o", "json"])).unwrap();
    cluster.ios(&["compact", &latest["revision"].to_string()]);
    let watcher =
        RunningCommand::start(&cluster, &["watch", "conf/", "--from", "1", "--exec", "echo $IOS_KEY >> runs"]);
    watcher.wait_for_notice("changes were missed");
    cluster.ios(&["put", "conf/b", "1"]);
    eventually("the command gets the key", || wait_for_lines(&cluster, "runs", 1).contains(&"conf/b".to_owned()));
}

/// Runs the commands shown in `docs/recipes/watching.md`, and compares their output with that page.
#[test]
fn watching_page_transcripts_match() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let mut watcher = None;
    let (introduction, _) = include_str!("../../../../docs/recipes/watching.md").split_once("\n## ").unwrap();
    for (command, expected_output) in transcript(introduction) {
        let arguments: Vec<&str> = command.split(' ').skip(1).collect();
        match arguments[0] {
            "watch" => watcher = Some((WatchProcess::start(&cluster, &arguments[1..]), expected_output)),
            _ => assert_eq!(cluster.ios(&arguments), expected_output, "{command}"),
        }
    }
    let (mut watcher, expected_events) = watcher.expect("the page shows a watch");
    expected_events.lines().for_each(|line| assert_eq!(watcher.next_line(), line));
}

#[test]
fn every_deletion_of_a_large_revision_has_its_previous_value() {
    let cluster = Cluster::start(1, "");
    let store = Store::new([cluster.client_address(0)], Duration::from_secs(15)).unwrap();
    (0..9).for_each(|key| _ = store.put(format!("big/{key}"), vec![b'v'; 600_000]).unwrap());
    let mut watcher = WatchProcess::start(&cluster, &["big/", "-o", "json"]);
    cluster.ios(&["txn", "delete --prefix big/"]);
    cluster.ios(&["put", "big/last", "1"]);
    for key in 0..9 {
        let line = watcher.next_line();
        assert!(line.contains(&format!("big/{key}")) && line.len() > 600_000, "deletion {key}");
    }
    assert!(watcher.next_line().contains("big/last"));
}

#[test]
fn a_watch_from_revision_zero_begins_now_as_in_etcdctl() {
    let (cluster, _) = start_one_member();
    cluster.ios(&["put", "conf/a", "old"]);
    let mut watcher = WatchProcess::start(&cluster, &["conf/", "--prefix", "--rev", "0"]);
    cluster.ios(&["put", "conf/a", "new"]);
    assert!(watcher.next_line().ends_with("put conf/a, new"));
}
