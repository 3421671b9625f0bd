//! `replace = "auto"`: a member that starts with an empty data directory automatically replaces its lost one, and never
//! bootstraps a cluster.

use crate::{
    fixture::{
        Cluster, IOS, eventually,
        http::get,
        members::{members_with_role, voters},
        spawn_shell, unique_loopback_address,
    },
    lost_disks::{assert_both_vote, lose_follower_disk},
    members::disk_column,
};
use std::{
    fs,
    time::{Duration, Instant},
};

const AUTO_REPLACE: &str = "[node]\nreplace = \"auto\"\n";
const REPLACE_AFTER_2S: &str = "export IOS_NODE_REPLACE_AFTER=2s";

#[test]
fn empty_directory_replaces_a_lost_disk_after_the_timeout() {
    let mut cluster = Cluster::start(3, &format!("{AUTO_REPLACE}replace_after = \"3s\"\n"));
    cluster.ios(&["put", "a", "1"]);
    let (lost, leader) = lose_follower_disk(&mut cluster);
    let started = Instant::now();
    cluster.start_member(lost);
    cluster.await_log(lost, "and may be destroyed");
    assert!(started.elapsed() >= Duration::from_secs(3));
    eventually("the replacement is ready", || get(cluster.http_address(lost), "/readyz").0 == 200);
    assert_both_vote(&mut cluster, lost, leader);
}

#[test]
fn a_disk_that_comes_back_within_ten_minutes_keeps_its_vote() {
    let mut cluster = Cluster::start(3, AUTO_REPLACE);
    cluster.ios(&["put", "a", "1"]);
    let leader = cluster.leader();
    let before = disk_column(&cluster.ios(&["member", "ls"]));
    let absent_member = (leader + 1) % 3;
    let unmounted = cluster.root.path().join("unmounted");
    cluster.kill(absent_member);
    fs::rename(cluster.data(absent_member), &unmounted).unwrap();
    cluster.start_member(absent_member);
    cluster.await_log(absent_member, "the old disk has been unreachable for 600s");
    assert_eq!(get(cluster.http_address(absent_member), "/readyz").0, 503);
    cluster.kill(absent_member);
    fs::remove_dir_all(cluster.data(absent_member)).unwrap();
    fs::rename(&unmounted, cluster.data(absent_member)).unwrap();
    cluster.start_member(absent_member);
    eventually("the old disk is back", || disk_column(&cluster.ios(&["member", "ls"])) == before);
    assert_both_vote(&mut cluster, absent_member, leader);
}

#[test]
fn restarted_replacement_waits_for_a_quorum() {
    let mut cluster = Cluster::start(3, AUTO_REPLACE);
    cluster.ios(&["put", "a", "1"]);
    let (lost, leader) = lose_follower_disk(&mut cluster);
    let third = 3 - lost - leader;
    cluster.start_member(lost);
    cluster.await_log(lost, "the old disk has been unreachable");
    cluster.kill(lost);
    cluster.kill(third);
    cluster.start_member_with_setup(lost, REPLACE_AFTER_2S);
    cluster.await_role(lost, iosdb_core::message::ReportedRole::Learner);
    // This second must not count towards `replace_after`, because no quorum is running that could confirm that the old
    // data directory is unreachable.
    std::thread::sleep(Duration::from_secs(1));
    let started = Instant::now();
    cluster.start_member(third);
    cluster.await_log(lost, "and may be destroyed");
    assert!(started.elapsed() >= Duration::from_secs(2));
    assert_eq!((voters(&cluster), members_with_role(&cluster, &["learner"])), (vec![0, 1, 2], vec![]));
}

#[test]
fn an_empty_directory_waits_while_the_old_disk_is_in_use() {
    let cluster = Cluster::start(3, AUTO_REPLACE);
    cluster.ios(&["health", "--wait"]);
    let data = cluster.root.path().join("second");
    let log = cluster.root.path().join("second.log");
    let config = cluster.config();
    let host = unique_loopback_address();
    let config = config.display();
    let dir = data.display();
    // The second process listens for health probes even while it waits. So it needs addresses of its own, as if it ran
    // on another machine.
    let listen = format!("--listen-client {host}:7200 --http {host}:7300");
    let _second =
        spawn_shell(&format!("{IOS} serve --id 2 --config {config} --data {dir} {listen} 2> {}", log.display()));
    eventually("the second process waits", || fs::read_to_string(&log).is_ok_and(|log| log.contains("n2 still runs")));
    assert!(!data.exists());
}

#[test]
fn members_without_any_data_wait_until_each_is_formatted() {
    let mut cluster = Cluster::prepare(3, AUTO_REPLACE);
    for id in 0..3 {
        fs::remove_dir_all(cluster.data(id)).unwrap();
        cluster.start_member(id);
    }
    (0..3).for_each(|id| cluster.await_log(id, "Only to bootstrap a new cluster"));
    for id in 0..3 {
        let http = cluster.http_address(id);
        assert_eq!((get(http, "/livez").0, get(http, "/readyz").0), (200, 503));
        assert!(!cluster.data(id).exists());
        let log = cluster.log(id);
        let init = log.split_once("Only to bootstrap a new cluster, run: ").unwrap().1.split('"').next().unwrap();
        assert!(spawn_shell(init).wait_for_success(), "{init}");
    }
    cluster.ios(&["put", "a", "1"]);
}

#[test]
fn init_flag_is_rejected_with_automatic_replacement() {
    let cluster = Cluster::prepare(3, AUTO_REPLACE);
    for data in [cluster.root.path().join("empty"), cluster.data(0)] {
        let output = cluster.command(&["serve", "--id", "0", "--init"]).arg("--data").arg(&data).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.code() == Some(2) && stderr.contains("--init cannot be used with replace"), "{stderr}");
        assert!(stderr.contains(&format!(" init --id 0 --config {}", cluster.config().display())), "{stderr}");
    }
    assert!(!cluster.root.path().join("empty").exists());
}
