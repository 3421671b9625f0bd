//! `ios bench run` and `ios bench sweep` against real members: every option has the documented effect.

use crate::fixture::{Cluster, IOS, assert_success, clean_environment, eventually};
use rustix::process::Signal;
use serde_json::Value;
use std::{
    fs,
    path::Path,
    process::{Command, Output, Stdio},
    time::Duration,
};

/// The JSON result of a short `ios bench run`.
fn run_bench(cluster: &Cluster, arguments: &[&str]) -> Value {
    let mut command = cluster.command(&["bench", "run", "-o", "json", "--warm-up", "100ms", "--timeout", "20s"]);
    let output = command.args(arguments).current_dir(cluster.root.path()).output().unwrap();
    assert_success(&output);
    serde_json::from_slice(&output.stdout).unwrap()
}

fn one_member_cluster() -> Cluster {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    cluster
}

/// The number of successful operations of a kind, `put` or `get`.
fn success_count(run: &Value, kind: &str) -> u64 {
    let kinds = run["latency"].as_array().unwrap();
    kinds.iter().find(|row| row["name"] == kind).unwrap()["count"].as_u64().unwrap()
}

fn read_lines(path: &Path) -> Vec<String> {
    fs::read_to_string(path).unwrap().lines().map(str::to_owned).collect()
}

fn run_without_config(arguments: &[&str], directory: &Path) -> Output {
    let mut command = Command::new(IOS);
    clean_environment(&mut command);
    command.args(arguments).current_dir(directory).output().unwrap()
}

#[test]
fn request_count_key_count_and_sizes_match_the_options() {
    let cluster = one_member_cluster();
    let sizes = ["--keys", "7", "--key-size", "9", "--value-size", "5"];
    let run =
        run_bench(&cluster, &[&["--requests", "300", "--clients", "40", "--connections", "2"][..], &sizes].concat());
    assert_eq!(
        (run["done"].as_u64(), success_count(&run, "put"), success_count(&run, "get")),
        (Some(300), 300, 0),
        "{run}"
    );
    assert_eq!((run["clients"].as_u64(), run["sessions"].as_u64(), run["connections"].as_u64()), {
        (Some(40), Some(2), Some(2))
    });
    let kbps = run["kbps"].as_f64().unwrap();
    let seconds = run["window_ns"].as_f64().unwrap() / 1e9;
    assert!((kbps * seconds - 300.0 * 14.0 * 8.0 / 1000.0).abs() < 0.01, "14 bytes each: {run}");
    let listing = cluster.ios(&["ls", "bench/"]);
    let keys: Vec<&str> = listing.lines().map(|line| line.split_once(", ").unwrap().0).collect();
    assert_eq!(keys, (0..7).map(|key| format!("bench/{key:03}")).collect::<Vec<_>>());
    assert!(listing.lines().all(|line| line.len() == 9 + 2 + 5), "{listing}");
}

#[test]
fn watches_and_leases_run_alongside_the_load() {
    let cluster = one_member_cluster();
    let run = run_bench(&cluster, &["--seconds", "1", "--watches", "30", "--watched-writes", "50", "--leases", "40"]);
    // The JSON field `beside` has the results of the watches and leases that ran alongside the load.
    let background = &run["beside"];
    let events = background["events_after_answer"]["count"].as_u64().unwrap();
    assert!(events >= 30 * 40 && events.is_multiple_of(30) && background["events_missing"] == 0, "{background}");
    let leases = || cluster.ios(&["count", "--prefix", "bench-leased/"]);
    assert_eq!(leases(), "40\n");
    eventually("the leases expire", || leases() == "0\n");
}

#[test]
fn read_ratio_and_read_mode_match_the_options() {
    let cluster = Cluster::start(1, "[node]\nparticipant_read = false\n");
    cluster.leader();
    let mixed = ["--requests", "1000", "--reads", "50", "--keys", "10"];
    for mode in ["leader", "stale"] {
        let run = run_bench(&cluster, &[&mixed[..], &["--read", mode]].concat());
        let gets = success_count(&run, "get");
        let puts = success_count(&run, "put");
        assert!((400..600).contains(&gets) && gets + puts == 1000, "{run}");
    }
    // The member is configured to reject participant reads, so rejections prove that the benchmark sends the read mode.
    // Rejected reads do not count as throughput.
    let run = run_bench(&cluster, &[&mixed[..], &["--read", "participant"]].concat());
    let rejected = run["not_done"].as_u64().unwrap();
    let done = run["done"].as_u64().unwrap();
    assert!(rejected > 400 && rejected + done == 1000 && run["unknown"] == 0, "{run}");
    assert_eq!(
        (success_count(&run, "get"), run["done_in_window"].as_u64().unwrap() <= 1000 - rejected),
        (0, true),
        "{run}"
    );
    assert!(run["not_done_last"].as_str().unwrap().contains("participant_read"), "{run}");
}

#[test]
fn closed_loop_honours_interval_and_duration() {
    let cluster = one_member_cluster();
    let run = run_bench(&cluster, &["--seconds", "1", "--clients", "10", "--interval", "100"]);
    let done = run["done"].as_u64().unwrap();
    assert!((1..=100).contains(&done), "ten clients each send at most ten requests a second: {run}");
    assert_eq!((run["window_ns"].as_u64(), run["rate"].is_null()), (Some(1_000_000_000), true));
}

#[test]
fn an_open_loop_keeps_its_rate_and_counts_requests_that_never_began() {
    let cluster = one_member_cluster();
    let run = run_bench(&cluster, &["--seconds", "1", "--clients", "50", "--rate", "200"]);
    let done = run["done"].as_u64().unwrap();
    let behind = run["behind"].as_u64().unwrap();
    assert_eq!(done + behind, 200, "{run}");
    // One client cannot make a million requests a second. `behind` counts the requests that were never sent. The
    // latency of a request that was sent late includes the delay.
    let run = run_bench(&cluster, &["--seconds", "1", "--clients", "1", "--rate", "1000000"]);
    let done = run["done"].as_u64().unwrap();
    let behind = run["behind"].as_u64().unwrap();
    assert!(behind > 500_000 && done + behind == 1_000_000, "{run}");
    assert!(run["latency"][0]["max_ns"].as_u64().unwrap() > 500_000_000, "{run}");
}

#[test]
fn unknown_outcomes_are_counted_separately() {
    let mut cluster = one_member_cluster();
    let mut command = cluster.command(&["bench", "run", "-o", "json", "--seconds", "2", "--clients", "8"]);
    command.args(["--warm-up", "0s", "--timeout", "300ms"]).stdout(Stdio::piped());
    let child = command.spawn().unwrap();
    eventually("the benchmark is writing", || cluster.status(0).is_some_and(|status| status.revision.0 > 100));
    // The pause outlasts two timeouts, so both the requests in flight and the next ones time out.
    cluster.signal(0, Signal::STOP);
    std::thread::sleep(Duration::from_millis(900));
    cluster.signal(0, Signal::CONT);
    let output = child.wait_with_output().unwrap();
    assert_success(&output);
    let run: Value = serde_json::from_slice(&output.stdout).unwrap();
    let number = |name: &str| run[name].as_u64().unwrap();
    assert!(number("unknown") > 0 && number("done") > 50, "some writes were in flight: {run}");
    assert_eq!(number("done"), success_count(&run, "put"), "only successful requests have a latency: {run}");
    assert!(run["unknown_last"].as_str().unwrap().contains("no response arrived in time"), "{run}");
}

#[test]
fn csv_files_have_the_columns_of_the_go_prototype_and_each_run_appends() {
    let cluster = one_member_cluster();
    let directory = cluster.root.path().join("results");
    let table = |name: &str| read_lines(&directory.join(name));
    for runs in 1..=2 {
        run_bench(&cluster, &["--requests", "50", "--clients", "5", "--reads", "20", "--csv", "results"]);
        let latency = table("latency.csv");
        let results = table("results.csv");
        assert_eq!((latency.len(), results.len()), (50 * runs, 1 + runs));
    }
    let mut numbers = Vec::new();
    for line in &table("latency.csv")[..50] {
        let fields: Vec<&str> = line.split(',').collect();
        let [started_at_ns, number, latency, tries, readonly] = fields[..] else { panic!("{line}") };
        assert!(started_at_ns.parse::<u64>().unwrap() > 1_700_000_000_000_000_000, "nanoseconds since 1970: {line}");
        assert!(latency.parse::<u64>().unwrap() > 1000 && tries == "1", "{line}");
        assert!(["true", "false"].contains(&readonly), "{line}");
        numbers.push(number.parse::<u64>().unwrap());
    }
    numbers.sort_unstable();
    assert_eq!(numbers, (1..=50).collect::<Vec<_>>());
    let results = table("results.csv");
    assert_eq!(results[0], "clients,total time [ms],throughput [req/sec],throughput [Kbps]");
    assert!(results[1].starts_with("5,") && results[1].split(',').count() == 4, "{}", results[1]);
}

#[test]
fn a_workload_file_sets_the_options_and_flags_override_it() {
    let cluster = one_member_cluster();
    let file = "[config]\nreads = 0\ninterval = 0\nkeys = 3\nkeySize = 7\nvalueSize = 4\nrequests = 60\n";
    fs::write(cluster.root.path().join("workload.conf"), file).unwrap();
    let run = run_bench(&cluster, &["--workload", "workload.conf"]);
    assert_eq!((success_count(&run, "put"), success_count(&run, "get")), (60, 0));
    assert_eq!(cluster.ios(&["count"]), "3\n");
    assert!(cluster.ios(&["ls", "bench/0"]).lines().all(|line| line.len() == 7 + 2 + 4));
    let run = run_bench(&cluster, &["--workload", "workload.conf", "--reads", "100", "--requests", "20"]);
    assert_eq!((success_count(&run, "put"), success_count(&run, "get")), (0, 20));

    fs::write(cluster.root.path().join("workload.conf"), "[config]\nkeySise = 7\n").unwrap();
    let command = cluster.command(&["bench", "run", "--workload", "workload.conf"]);
    let output = { command }.current_dir(cluster.root.path()).output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert_eq!(
        stderr.trim_start_matches(iosdb::UNOPTIMISED_WARNING).trim_start(),
        "ios: workload.conf:2: unknown key \"keySise\" in [config]; did you mean \"keySize\"?\n"
    );
}

#[test]
fn servers_on_this_machine_are_found_and_their_cpu_time_is_counted() {
    let cluster = Cluster::start(3, "");
    let leader = cluster.leader();
    let endpoint = cluster.client_address(leader).to_string();
    let arguments = ["bench", "run", "-o", "json", "--requests", "3000", "--endpoints", &endpoint];
    let output = run_without_config(&arguments, cluster.root.path());
    assert_success(&output);
    let run: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((run["done"].as_u64(), run["unknown"].as_u64()), (Some(3000), Some(0)), "{run}");
    assert!(run["client_us_per_request"].as_f64().unwrap() > 0.0, "{run}");
    if cfg!(target_os = "linux") {
        assert_eq!((&run["servers_found"]["found"], &run["servers_found"]["members"]), (&3.into(), &3.into()), "{run}");
        assert!(run["servers_us_per_request"].as_f64().unwrap() > 0.0, "{run}");
    }
}

#[test]
fn bench_sweep_has_a_row_for_each_number_of_clients_and_starts_its_own_cluster() {
    let root = tempfile::tempdir().unwrap();
    let sweep = ["bench", "sweep", "--clients-min", "1", "--clients-max", "9", "--clients-step", "4"];
    let rest = ["--requests", "40", "--warm-up", "0s", "--nodes", "1", "--csv", "."];
    let output = run_without_config(&[&sweep[..], &rest].concat(), root.path());
    assert_success(&output);
    let table = String::from_utf8(output.stdout).unwrap();
    let clients: Vec<&str> = table.lines().map(|line| line.split_whitespace().next().unwrap()).collect();
    assert_eq!(clients, ["CLIENTS", "1", "5", "9"]);
    let results = read_lines(&root.path().join("results.csv"));
    let clients: Vec<&str> = results.iter().map(|line| line.split(',').next().unwrap()).collect();
    assert_eq!(clients, ["clients", "1", "5", "9"]);
    assert_eq!(read_lines(&root.path().join("latency.csv")).len(), 120);
    let remaining_files: Vec<_> = fs::read_dir(root.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(remaining_files.len(), 2, "the cluster's directory is gone: {remaining_files:?}");
    let warning = if cfg!(debug_assertions) { iosdb::UNOPTIMISED_WARNING } else { "" };
    assert_eq!(String::from_utf8_lossy(&output.stderr).trim_end(), warning, "no progress bar without a terminal");
}

#[test]
fn impossible_measurements_are_rejected() {
    let root = tempfile::tempdir().unwrap();
    let fails_with = |arguments: &[&str], code: i32, expected_text: &str| {
        let output = run_without_config(&[&["bench"], arguments].concat(), root.path());
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(
            output.status.code() == Some(code) && stderr.contains(expected_text),
            "{arguments:?}: {}, {stderr}",
            output.status
        );
    };
    fails_with(
        &["run", "--keys", "1000", "--key-size", "2"],
        2,
        "1000 distinct keys need a key size of at least 3 bytes, not 2",
    );
    fails_with(&["run", "--seconds", "1", "--requests", "1"], 2, "cannot be used with");
    fails_with(&["run", "--rate", "5", "--interval", "5"], 2, "cannot be used with");
    fails_with(&["sweep", "--clients-min", "5", "--clients-max", "4"], 2, "--clients-min 5 is above --clients-max 4");
    fails_with(
        &["run", "--endpoints", "127.0.0.1:1", "--timeout", "300ms"],
        6,
        "not done: no member responded in time",
    );
}
