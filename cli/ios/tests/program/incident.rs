//! Stages [an incident](crate::fixture::incident), and checks that one command answers each of the five questions in
//! `docs/operations/console.md`.

use crate::fixture::{
    Cluster, eventually, exit_code_and_output,
    incident::{DELETED_PREFIX, FLOODED_PREFIX, Incident, LOCK, REWRITTEN_KEY},
};
use serde_json::Value;

#[test]
fn each_step_of_an_incident_investigation_takes_one_command() {
    let cluster = Cluster::start(3, "");
    let incident = Incident::start(&cluster);
    let run_json = |line: &[&str]| -> Vec<Value> {
        let stdout = cluster.ios(&[line, &["--json"]].concat());
        stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    };

    // On a busy machine, the commands that set up the incident may rank as the busiest client for some seconds.
    eventually("the collector is the busiest client", || {
        let top = &run_json(&["top"])[0];
        top["clients"][0]["program"] == "collector" && top["prefixes"][0]["prefix"] == FLOODED_PREFIX
    });

    assert_eq!(run_json(&["du"])[0]["prefixes"][0]["prefix"], FLOODED_PREFIX);

    let lock = &run_json(&["lock", "ls"])[0]["locks"][0];
    let holder = &lock["holders"][0];
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    assert!(lock["name"] == LOCK && lock["waiters"].as_array().unwrap().len() == 1, "{lock}");
    assert!(
        holder["host"] == host && holder["process"] == incident.holder_pid && holder["program"] == "sleep",
        "{lock}"
    );
    assert!((1..600_000_000_000).contains(&holder["age_ns"].as_u64().unwrap()), "{lock}");

    let history = run_json(&["history", REWRITTEN_KEY]);
    let deletion = history.iter().find(|change| change["revision"] == incident.deletion_revision).unwrap();
    let author = deletion["author"]["program"].as_str().unwrap();
    assert!(author.starts_with("ios") && deletion["time"].is_string(), "{deletion}");
    assert_eq!(history[0]["author"]["program"], "deployer");

    let undo = ["undo", &incident.deletion_revision.to_string(), "--yes", "--timeout", "15s"];
    let (code, report) = exit_code_and_output(&mut cluster.command(&undo));
    assert!(report.contains(&format!("leave    {REWRITTEN_KEY}: it has changed since\n")), "{report}");
    assert!(report.contains("19 restored, 0 deleted, 1 left alone") && code == 3, "{report}");
    let all_old: String = (0..20).map(|number| format!("{DELETED_PREFIX}{number:02}, old\n")).collect();
    assert_eq!(cluster.ios(&["ls", DELETED_PREFIX]), all_old.replace("07, old", "07, new"));
}
