//! `ios health`, `ios doctor` and the slow request log, with healthy members and with many kinds of faults.

use crate::fixture::{
    Cluster, IOS, clean_environment,
    doctor::{SLOW_ELECTIONS, doctor_diagnostics, run_with_json_output},
    eventually,
    http::get,
};
use iosdb_core::message::ReportedRole;
use rustix::process::Signal;
use std::{
    fs,
    process::{Command, Stdio},
    thread::sleep,
    time::Duration,
};

#[test]
fn health_prints_members_and_cluster_and_sets_the_exit_code() {
    let mut cluster = Cluster::start(3, "");
    eventually("all members are healthy", || run_with_json_output(&cluster, &["health"]).1 == 0);
    let (lines, _) = run_with_json_output(&cluster, &["health"]);
    assert_eq!(
        lines.iter().map(|line| line["who"].as_str().unwrap()).collect::<Vec<_>>(),
        ["n0", "n1", "n2", "cluster"]
    );
    assert!(lines.iter().all(|line| line["healthy"] == true && line["took_ns"].as_u64() > Some(0)), "{lines:?}");
    assert_eq!(doctor_diagnostics(&cluster), []);

    // One endpoint is enough to find all members.
    let endpoint = cluster.client_address(1).to_string();
    assert_eq!(run_with_json_output(&cluster, &["health", "--endpoints", &endpoint]).0.len(), 4);

    // Under an orchestrator, the host name of a stopped member does not resolve.
    let with_bad_host = format!("gone.invalid:8080,{endpoint}");
    for command in [&["put", "a", "1"][..], &["get", "a"], &["transfer"]] {
        let output = cluster.command(command).args(["--endpoints", &with_bad_host]).output().unwrap();
        assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    }
    let (lines, code) = run_with_json_output(&cluster, &["health", "--endpoints", &with_bad_host]);
    let unhealthy_lines = lines.iter().filter(|line| line["healthy"] == false).collect::<Vec<_>>();
    assert!(
        code == 8 && unhealthy_lines.len() == 1 && unhealthy_lines[0]["address"] == "gone.invalid:8080",
        "{lines:?}"
    );

    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    cluster.kill(follower);
    let (lines, code) = run_with_json_output(&cluster, &["health"]);
    let unhealthy = |position: usize| lines[position]["healthy"] == false;
    assert!(
        code == 8 && (0..4).all(|position| unhealthy(position) == (position == usize::from(follower))),
        "{lines:?}"
    );
    let entries = doctor_diagnostics(&cluster);
    let is_follower_unreachable = |(node, problem): &(Option<u64>, String)| {
        *node == Some(u64::from(follower)) && problem.starts_with("it does not respond (")
    };
    assert!(entries.len() == 1 && is_follower_unreachable(&entries[0]), "{entries:?}");

    cluster.kill((leader + 2) % 3);
    eventually("the leader steps down", || cluster.status(leader).is_some_and(|status| status.leader.is_none()));
    let (lines, code) = run_with_json_output(&cluster, &["health"]);
    let reason = lines[3]["why_not"].as_str().unwrap();
    assert!(code == 6 && reason.contains("there is no leader, and 1 of 3 members respond"), "{code}: {lines:?}");
    let (entries, code) = run_with_json_output(&cluster, &["doctor"]);
    assert!(
        code == 6 && entries[0]["what"].as_str().unwrap().starts_with("new writes cannot be committed"),
        "{entries:?}"
    );
}

#[test]
fn doctor_finds_misconfigured_members() {
    let mut cluster = Cluster::prepare(3, SLOW_ELECTIONS);
    let config = fs::read_to_string(cluster.config()).unwrap();
    cluster.start_member_with_setup(0, "ulimit -n 1000; export IOS_UNSAFE_PERSISTENCE=none");
    cluster.start_member(1);
    eventually("both members have read the configuration", || (0..2).all(|id| cluster.status(id).is_some()));
    // n2 starts with a configuration that has a different client address for n0.
    let changed_config = config.replace(&cluster.client_address(0).to_string(), "localhost:7200");
    fs::write(cluster.config(), changed_config).unwrap();
    cluster.start_member(2);
    eventually("all members know the leader", || {
        (0..3).all(|id| cluster.status(id).is_some_and(|status| status.leader.is_some()))
    });
    fs::write(cluster.config(), config).unwrap();

    let entries = doctor_diagnostics(&cluster);
    let has_diagnostic =
        |node: u64, text: &str| entries.iter().any(|(id, problem)| *id == Some(node) && problem.contains(text));
    assert!(has_diagnostic(0, "it may open 1000 files, but "), "{entries:?}");
    assert!(has_diagnostic(0, "a power loss destroys writes"), "{entries:?}");
    assert!(
        has_diagnostic(2, "configurations of other members: the client address localhost:7200 for n0"),
        "{entries:?}"
    );
    assert_eq!(entries.len(), 3, "{entries:?}");
}

/// The highest count of unplanned elections among the members, according to their metrics.
fn unplanned_elections(cluster: &Cluster) -> u64 {
    let count = |id| {
        let (_, metrics) = get(cluster.http_address(id), "/metrics");
        metrics.lines().find_map(|line| line.strip_prefix("ios_unplanned_elections_total ")?.parse().ok()).unwrap()
    };
    (0..3).map(count).max().unwrap()
}

#[test]
fn transfers_and_rolling_restarts_are_planned_elections() {
    let mut cluster = Cluster::start(3, SLOW_ELECTIONS);
    cluster.ios(&["health", "--wait"]);
    for _ in 0..3 {
        let leader = cluster.leader();
        cluster.signal(leader, Signal::TERM);
        assert_eq!(cluster.wait(leader), Some(0));
        // The member's start is delayed, so the health check has to wait for it.
        cluster.start_member_with_setup(leader, "sleep 0.3");
        cluster.ios(&["health", "--wait"]);
    }
    for _ in 0..5 {
        cluster.ios(&["transfer"]);
        cluster.ios(&["health", "--wait"]);
    }
    assert_eq!(doctor_diagnostics(&cluster), []);
    assert!(!cluster.ios(&["status"]).contains("elections"));
    assert!(unplanned_elections(&cluster) <= 2, "only the elections at bootstrap may count as unplanned");

    cluster.kill((cluster.leader() + 1) % 3);
    assert_eq!(run_with_json_output(&cluster, &["health", "--wait", "300ms"]).1, 8, "the wait times out");
}

#[test]
fn doctor_reports_frequent_unplanned_elections() {
    let mut cluster = Cluster::start(3, "");
    for _ in 0..8 {
        let stalled = cluster.leader();
        cluster.signal(stalled, Signal::STOP);
        let leads = |id| id != stalled && cluster.status(id).is_some_and(|status| status.role == ReportedRole::Leader);
        eventually("another member leads", || (0..3).any(leads));
        cluster.signal(stalled, Signal::CONT);
        cluster.ios(&["health", "--wait"]);
        if unplanned_elections(&cluster) >= 5 {
            break;
        }
    }
    let entries = doctor_diagnostics(&cluster);
    assert!(
        entries.iter().any(|(_, problem)| problem.contains("unplanned elections in the last 10 minutes")),
        "{entries:?}"
    );
}

#[test]
fn doctor_lists_the_configured_members_when_all_are_down() {
    let cluster = Cluster::prepare(2, "");
    let output = cluster.command(&["doctor", "--timeout", "200ms"]).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.contains(&format!("n1 at {}: it does not respond", cluster.client_address(1))), "{text}");
    assert!(text.contains("ios serve --id 1 ") && !text.contains("knows it") && !text.contains("--join"), "{text}");
}

#[test]
fn two_clusters_are_not_mistaken_for_one() {
    let clusters = [Cluster::start(1, ""), Cluster::start(1, "")];
    clusters.iter().for_each(|cluster| _ = cluster.leader());
    let endpoints = clusters.each_ref().map(|cluster| cluster.client_address(0).to_string()).join(",");
    let mut command = Command::new(IOS);
    clean_environment(&mut command);
    let output = command.args(["doctor", "-o", "simple", "--endpoints", &endpoints]).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.code() == Some(8) && printed.contains("it belongs to another cluster than n0"), "{printed}");
}

#[test]
fn slow_request_log_blames_consensus_when_followers_are_stopped() {
    let mut cluster = Cluster::start(3, &format!("{SLOW_ELECTIONS}[node]\nslow_request = \"200ms\"\n"));
    let leader = cluster.leader();
    cluster.ios(&["put", "a", "0"]);
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    // The request goes to the leader, because a stopped follower would not forward it.
    let endpoint = cluster.client_address(leader).to_string();
    // On a busy machine the put may start late, so it is repeated.
    eventually("the slow request is logged", || {
        followers.into_iter().for_each(|id| cluster.signal(id, Signal::STOP));
        let mut put = cluster.command(&["put", "a", "1", "--timeout", "15s", "--endpoints", &endpoint]);
        let mut put = put.stdout(Stdio::null()).spawn().unwrap();
        sleep(Duration::from_millis(500));
        followers.into_iter().for_each(|id| cluster.signal(id, Signal::CONT));
        assert!(put.wait().unwrap().success());
        cluster.log(leader).contains("\"phase\":\"consensus\"")
    });
    assert!(cluster.log(leader).contains("\"requests\":1"), "{}", cluster.log(leader));
}
