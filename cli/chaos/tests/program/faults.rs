//! Tests of `ios-chaos`: short runs with faults, and the error messages for invalid arguments.

use crate::{assert_success, ios_chaos, parse_report};
use iosdb_checker::{
    check,
    history::{History, Outcome},
};
use iosdb_core::NEWEST_FEATURE_LEVEL;
use serde_json::Value;
use std::{fs, os::unix::fs::symlink, path::Path, process::Output};

fn run_chaos(arguments: &[&str], directory: &Path) -> Output {
    ios_chaos("--dir", Path::new(".")).arg(directory).args(arguments).output().unwrap()
}

#[test]
fn a_short_run_injects_four_faults_and_checks_the_history() {
    let root = tempfile::tempdir().unwrap();
    let faults = "kill,partition,flip,lost-disk";
    let output = run_chaos(&["--cycles", "1", "--seed", "5", "--faults", faults, "-o", "json"], root.path());
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(0), "{stderr}\n{}", String::from_utf8_lossy(&output.stdout));
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&report["verdict"], &report["seed"], &report["rounds"]), (&"ok".into(), &5.into(), &4.into()));
    for (fault, name) in report["faults"].as_array().unwrap().iter().zip(faults.split(',')) {
        assert_eq!(
            (&fault["name"], &fault["tried"], &fault["took_effect"]),
            (&name.into(), &1.into(), &1.into()),
            "{stderr}"
        );
        assert!(stderr.lines().any(|line| line.ends_with(fault["last"].as_str().unwrap())), "{stderr}");
    }
    let done = report["done"].as_u64().unwrap();
    assert!((done / 10..done).contains(&report["done_through_etcd"].as_u64().unwrap()), "{report}");
    assert!(["locks", "refused_writes", "leases"].iter().all(|count| report[count].as_u64().unwrap() > 3), "{report}");
    assert!(done > 200 && report["kept"].as_u64().unwrap() > 10 && report["longest_gap_ns"].as_u64().unwrap() > 0);

    // The saved history passes the checker again, and a falsified one fails.
    let text = fs::read_to_string(root.path().join("history.jsonl")).unwrap();
    let history: History = text.parse().unwrap();
    assert!(check(&history).is_ok() && history.operations().len() as u64 >= done);
    let first_write = history.operations().iter().position(|operation| {
        let Outcome::Done { answers: replies, .. } = &operation.outcome else { return false };
        replies.iter().any(|reply| matches!(reply, iosdb_checker::history::CommandReply::Written { .. }))
    });
    let id_field = format!("\"id\":{},", first_write.expect("at least one write succeeded"));
    let falsify = |line: &str| match line.contains("\"event\":\"ok\"") && line.contains(&id_field) {
        true => line.replace("\"ok\"", "\"fail\"").split(",\"revision\"").next().unwrap().to_owned() + "}",
        false => line.to_owned(),
    };
    let falsified: String = text.lines().map(|line| falsify(line) + "\n").collect();
    assert_ne!(falsified, text);
    assert!(!check(&falsified.parse().unwrap()).is_ok(), "the checker missed a write falsely recorded as failed");
}

#[test]
fn a_run_in_which_no_fault_takes_effect_fails() {
    let root = tempfile::tempdir().unwrap();
    // The time is over before the clients get their first response, so no fault is injected.
    let output = run_chaos(&["--for", "1us", "--faults", "kill", "--json"], root.path());
    let report = parse_report(&output);
    assert_eq!((output.status.code(), &report["why"]), (Some(1), &"kill (not reached)".into()), "{report}");
}

/// Runs with a link to this binary in place of an older one. `cli/ios/compat/upgrade/run` builds a real one.
fn run_with_previous(faults: &str) -> (Option<i32>, Value) {
    let root = tempfile::tempdir().unwrap();
    symlink(env!("CARGO_BIN_EXE_ios-chaos"), root.path().join("ios")).unwrap();
    let arguments = format!("--previous ios --cycles 1 --seed 1 --faults {faults} --json --dir run");
    let output = ios_chaos(&arguments, root.path()).output().unwrap();
    (output.status.code(), parse_report(&output))
}

#[test]
fn a_run_with_a_previous_binary_mixes_both_and_finishes_the_upgrade() {
    let (code, report) = run_with_previous("kill-all");
    let versions = &report["versions"];
    assert_eq!((code, &versions["mixed_recoveries"]), (Some(0), &1.into()), "{report}");
    assert_eq!(versions["previous_starts"].as_u64().unwrap() + versions["current_starts"].as_u64().unwrap(), 3);
    assert_eq!(versions["last_level"], NEWEST_FEATURE_LEVEL);
}

#[test]
fn a_run_that_never_mixes_the_versions_fails() {
    let (code, report) = run_with_previous("reset");
    assert_eq!((code, &report["verdict"]), (Some(1), &"unmixed".into()), "{report}");
}

#[test]
fn a_previous_binary_that_cannot_run_is_rejected() {
    let root = tempfile::tempdir().unwrap();
    for (binary, reason) in [("missing", "cannot run that file"), (".", "not a file")] {
        let output = ios_chaos(&format!("--previous {binary}"), root.path()).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && stderr.contains(reason), "{stderr}");
    }
}

#[test]
fn a_non_empty_directory_and_a_misspelt_fault_are_rejected() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("mine"), "precious").unwrap();
    let output = run_chaos(&["--cycles", "1"], root.path());
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(2) && stderr.contains("is not empty; name a new directory"), "{stderr}");
    let output = run_chaos(&["--faults", "kil"], &root.path().join("new"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(2) && stderr.contains("Did you mean kill?"), "{stderr}");
    let output = run_chaos(&["--faults", "kill,clone"], &root.path().join("new"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(2) && stderr.contains("clone needs --deployed"), "{stderr}");
    assert_eq!(fs::read_to_string(root.path().join("mine")).unwrap(), "precious");
}

#[test]
#[ignore = "nightly"]
fn bursts_are_answered_over_narrow_links_and_slow_disks() {
    let root = tempfile::tempdir().unwrap();
    let arguments = "--cycles 2 --seed 2 --faults burst,narrow-link,slow-disk --require-all --json --dir .";
    let output = ios_chaos(arguments, root.path()).output().unwrap();
    assert_success(&output);
    assert_eq!(parse_report(&output)["rounds"], 6);
}
