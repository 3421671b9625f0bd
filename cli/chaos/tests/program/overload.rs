//! `ios-chaos overload`: narrow links and slow disks.

use crate::{ios_chaos, report};
use std::{fs, process::Command};

/// Runs the benchmark with a bottleneck of 8 Mbit/s and values of 20 kB, which allows 50 values per second. Other tests
/// share the machine, so this test does not check time limits. `.ci/run full` checks them.
fn measure(bottleneck: &str) {
    let root = tempfile::tempdir().unwrap();
    let options = "--mbits 8 --value-size 20000 --seconds 1 --timeout 1s --plot plot.svg --json";
    let output = ios_chaos(&format!("overload --bottleneck {bottleneck} {options}"), root.path()).output().unwrap();
    let report = report(&output);
    let has_passed = report["violations"].as_array().unwrap().is_empty();
    assert_eq!(output.status.code(), Some(if has_passed { 0 } else { 8 }), "{report}");
    // A leader that sends each batch to only one follower may alternate between the followers. That uses two links or
    // disks, and can double the capacity.
    assert!((5.0..110.0).contains(&report["capacity_per_second"].as_f64().unwrap()), "{report}");
    let highest_step = &report["steps"][4];
    assert!(highest_step["load"] == 10.0 && highest_step["window_ns"] == 1_000_000_000, "{report}");
    assert!(
        highest_step["goodput_per_second"].as_f64() > Some(0.0) && highest_step["not_done"].as_u64() > Some(0),
        "{report}"
    );
    for count in ["not_done_but_written", "done_but_missing", "refused_but_unknown"] {
        assert_eq!(report[count], 0, "{report}");
    }
    assert!(fs::read_to_string(root.path().join("plot.svg")).unwrap().contains("goodput"));
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1, "the data is removed");
}

#[test]
#[ignore = "nightly"]
fn writes_succeed_at_ten_times_link_capacity() {
    measure("link");
}

#[test]
fn writes_succeed_at_ten_times_disk_capacity() {
    measure("disk");
}

#[test]
fn the_benchmark_explains_why_it_cannot_run() {
    let root = tempfile::tempdir().unwrap();
    let error_of = |command: &mut Command| {
        let output = command.output().unwrap();
        assert!(!output.status.success());
        String::from_utf8(output.stderr).unwrap()
    };
    let without_cc = error_of(ios_chaos("overload --bottleneck disk", root.path()).env("PATH", root.path()));
    assert!(without_cc.contains("apt-get install gcc"), "{without_cc}");
    assert!(error_of(&mut ios_chaos("overload --data missing", root.path())).contains("missing"));
    assert!(error_of(&mut ios_chaos("overload --endpoints 127.0.0.1:1", root.path())).contains("of its own"));
}
