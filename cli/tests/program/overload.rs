//! Overload slows a cluster down, and does not break it: bursts, narrow links and slow disks with real processes.

use crate::{
    fixture::{Cluster, IOS, assert_success, clean},
    http::ask,
};
use rustix::process::Signal;
use serde_json::Value;
use std::{
    fs,
    path::Path,
    process::{Command, Output},
    thread,
    time::Duration,
};

fn ios(arguments: &str, directory: &Path) -> Command {
    let mut command = Command::new(IOS);
    clean(&mut command);
    command.args(arguments.split(' ')).current_dir(directory);
    command
}

fn report(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)))
}

/// Runs the benchmark with a bottleneck of 8 Mbit/s and values of 20 kB, of which 50 pass it in a second. Other tests
/// share the machine, so this checks no limit on times; the gate does.
fn measure(bottleneck: &str) {
    let root = tempfile::tempdir().unwrap();
    let options = "--mbits 8 --value-size 20000 --seconds 1 --timeout 1s --plot plot.svg --json";
    let output = ios(&format!("bench overload --bottleneck {bottleneck} {options}"), root.path()).output().unwrap();
    let report = report(&output);
    let is_good = report["objections"].as_array().unwrap().is_empty();
    assert_eq!(output.status.code(), Some(if is_good { 0 } else { 8 }), "{report}");
    // A thrifty leader may use its two links in turns.
    assert!((5.0..110.0).contains(&report["capacity_per_second"].as_f64().unwrap()), "{report}");
    let highest = &report["steps"][4];
    assert!(highest["load"] == 10.0 && highest["window_ns"] == 1_000_000_000, "{report}");
    assert!(highest["goodput_per_second"].as_f64() > Some(0.0) && highest["not_done"].as_u64() > Some(0), "{report}");
    for count in ["not_done_but_written", "done_but_missing", "refused_but_unknown"] {
        assert_eq!(report[count], 0, "{report}");
    }
    assert!(fs::read_to_string(root.path().join("plot.svg")).unwrap().contains("goodput"));
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1, "the data is removed");
}

#[test]
fn writes_go_on_at_ten_times_the_capacity_of_a_link() {
    measure("link");
}

#[test]
fn writes_go_on_at_ten_times_the_capacity_of_a_disk() {
    measure("disk");
}

#[test]
fn the_benchmark_explains_why_it_cannot_run() {
    let root = tempfile::tempdir().unwrap();
    let complaint = |command: &mut Command| {
        let output = command.output().unwrap();
        assert!(!output.status.success());
        String::from_utf8(output.stderr).unwrap()
    };
    let without_cc = complaint(ios("bench overload --bottleneck disk", root.path()).env("PATH", root.path()));
    assert!(without_cc.contains("apt-get install gcc"), "{without_cc}");
    assert!(complaint(&mut ios("bench overload --data missing", root.path())).contains("missing"));
    assert!(complaint(&mut ios("bench overload --endpoints 127.0.0.1:1", root.path())).contains("of its own"));
}

#[test]
fn bursts_are_answered_over_narrow_links_and_slow_disks() {
    let root = tempfile::tempdir().unwrap();
    let arguments = "chaos --cycles 2 --seed 2 --faults burst,narrow-link,slow-disk --require-all --json --dir .";
    let output = ios(arguments, root.path()).output().unwrap();
    assert_success(&output);
    assert_eq!(report(&output)["rounds"], 6);
}

/// The gateway repeats a request that gets no answer. The leader must recognise the repeats.
#[test]
fn puts_that_wait_for_a_quorum_enter_the_log_once() {
    const PUTS: u64 = 10;
    const BYTES: u64 = 300_000;
    let mut cluster = Cluster::start(3, "[timing]\nelection_timeout = \"5s\"\n");
    let leader = cluster.leader();
    let (address, followers) = (cluster.etcd_address(leader), [1, 2].map(|step| (leader + step) % 3));
    let put = |value: &str| {
        let body = format!(r#"{{"key": "YQ==", "value": "{value}"}}"#);
        assert_eq!(ask(address, "POST /v3/kv/put", "", body.as_bytes()).0, 200);
    };
    put("");
    followers.iter().for_each(|id| cluster.signal(*id, Signal::STOP));
    // "dnZ2" is "vvv" in base64.
    let value = "dnZ2".repeat(BYTES as usize / 3);
    thread::scope(|scope| {
        (0..PUTS).for_each(|_| drop(scope.spawn(|| put(&value))));
        thread::sleep(Duration::from_millis(2500));
        followers.iter().for_each(|id| cluster.signal(*id, Signal::CONT));
    });
    put("");
    cluster.kill(leader);
    let files = fs::read_dir(cluster.data(leader).join("log")).unwrap();
    let bytes = files.flat_map(|file| fs::read(file.unwrap().path()).unwrap());
    assert_eq!(bytes.filter(|byte| *byte == b'v').count() as u64 / BYTES, PUTS);
}
