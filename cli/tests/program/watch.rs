//! `ios watch` and the watches of the Rust client, at real members.

use crate::{
    fixture::{Cluster, eventually},
    readme::transcript,
};
use std::{
    fs,
    io::{BufRead, BufReader, Lines},
    process::{Child, ChildStderr, ChildStdout, Stdio},
};

/// A running `ios watch`. Dropping it ends the process.
struct Watching {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    _errors: BufReader<ChildStderr>,
}

impl Watching {
    /// Returns once the watch has a revision to begin with.
    fn start(cluster: &Cluster, arguments: &[&str]) -> Self {
        let mut command = cluster.command(&["watch"]);
        let mut child = command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut errors = BufReader::new(child.stderr.take().unwrap());
        let mut first = String::new();
        errors.read_line(&mut first).unwrap();
        assert!(first.starts_with("watching from revision "), "{first}");
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, lines, _errors: errors }
    }

    fn line(&mut self) -> String {
        self.lines.next().expect("the command runs").unwrap()
    }
}

impl Drop for Watching {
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
    let mut watching = Watching::start(&cluster, &["conf/"]);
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
    let mut last = 0;
    let mut next = || {
        let line = watching.line();
        let (revision, event) = line.split_once(' ').unwrap();
        let revision: u64 = revision.parse().unwrap();
        assert!(revision > last, "{line}");
        last = revision;
        event.to_owned()
    };
    for round in 1..=6 {
        assert_eq!([next(), next()], [format!("put conf/a, {round}"), format!("put conf/b, {round}")]);
    }
    assert_eq!(next(), "delete conf/a");
    let mut again = Watching::start(&cluster, &["--key", "conf/a", "--from", "1", "-o", "json"]);
    let first: serde_json::Value = serde_json::from_str(&again.line()).unwrap();
    assert_eq!((&first["event"], &first["value"], &first["version"]), (&"put".into(), &"0".into(), &1.into()));
    let second: serde_json::Value = serde_json::from_str(&again.line()).unwrap();
    assert_eq!((&second["value"], &second["previous"]["value"]), (&"1".into(), &"0".into()));
}

#[test]
fn a_command_runs_after_changes_and_once_for_all_that_come_meanwhile() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let (runs, go) = (cluster.root.path().join("runs"), cluster.root.path().join("go"));
    let script =
        format!("echo $IOS_REVISION >> {}; until [ -e {} ]; do sleep 0.01; done", runs.display(), go.display());
    let _watching = Watching::start(&cluster, &["conf/", "--exec", &script]);
    let lines = || fs::read_to_string(&runs).unwrap_or_default().lines().count();
    cluster.ios(&["put", "conf/a", "1"]);
    eventually("the command runs", || lines() == 1);
    for value in ["2", "3", "4"] {
        cluster.ios(&["put", "conf/a", value]);
    }
    assert_eq!(lines(), 1, "one command at a time");
    fs::write(&go, "").unwrap();
    eventually("the command runs again", || lines() == 2);
    cluster.ios(&["put", "conf/a", "5"]);
    eventually("the command runs a third time", || lines() == 3);
    let revisions: Vec<u64> = fs::read_to_string(&runs).unwrap().lines().map(|line| line.parse().unwrap()).collect();
    assert_eq!([revisions[1] - revisions[0], revisions[2] - revisions[1]], [3, 1]);
}

#[test]
fn the_transcripts_of_the_page_about_watches_are_real() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let mut watching = None;
    for (command, answer) in transcript(include_str!("../../../docs/watching.md")) {
        let words: Vec<&str> = command.split(' ').skip(1).collect();
        match words[0] {
            "watch" => watching = Some((Watching::start(&cluster, &words[1..]), answer)),
            _ => assert_eq!(cluster.ios(&words), answer, "{command}"),
        }
    }
    let (mut watching, printed) = watching.expect("the page shows a watch");
    printed.lines().for_each(|line| assert_eq!(watching.line(), line));
}

#[test]
fn every_deletion_of_a_large_revision_has_its_previous_value() {
    let cluster = Cluster::start(1, "");
    let store = runtime::client::Store::new(&[cluster.client_address(0)], ios_core::time::Span::secs(15)).unwrap();
    (0..9).for_each(|key| _ = store.put(format!("big/{key}").as_bytes(), &vec![b'v'; 600_000]).unwrap());
    let mut watching = Watching::start(&cluster, &["big/", "-o", "json"]);
    cluster.ios(&["txn", "delete --prefix big/"]);
    cluster.ios(&["put", "big/last", "1"]);
    for key in 0..9 {
        let line = watching.line();
        assert!(line.contains(&format!("big/{key}")) && line.len() > 600_000, "deletion {key}");
    }
    assert!(watching.line().contains("big/last"));
}
