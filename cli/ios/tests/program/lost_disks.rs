//! Disk replacement: a member that has lost its data directory rejoins with an empty one. The new replica then votes in
//! place of the lost one.

use crate::fixture::{
    Cluster, IOS, Process, eventually,
    members::{members_with_role, voters},
    spawn_shell, unique_loopback_address,
};
use iosdb_core::message::ReportedRole;
use iosdb_server::Directory;
use std::fs;

/// Stops a follower and deletes its data. Returns the ids of that follower and of the leader.
pub fn lose_follower_disk(cluster: &mut Cluster) -> (u8, u8) {
    let leader = cluster.leader();
    let lost = (leader + 1) % 3;
    cluster.kill(lost);
    fs::remove_dir_all(cluster.data(lost)).unwrap();
    (lost, leader)
}

/// Checks that `leader` and the new disk of the member `lost` both vote: the cluster still commits after the third
/// member is killed.
pub fn assert_both_vote(cluster: &mut Cluster, lost: u8, leader: u8) {
    cluster.kill(3 - lost - leader);
    cluster.ios(&["put", "a", "2"]);
    cluster.kill(lost);
    cluster.start_member(lost);
    assert_eq!(cluster.ios(&["get", "a"]), "2\n");
}

#[test]
fn one_command_replaces_a_lost_disk() {
    let mut cluster = Cluster::start(3, "");
    cluster.ios(&["put", "a", "1"]);
    let (lost, leader) = lose_follower_disk(&mut cluster);
    cluster.start_with_empty_data(lost, &["--replace"]);
    eventually("the new disk votes", || cluster.log(lost).contains("and may be destroyed"));
    assert_eq!((voters(&cluster), members_with_role(&cluster, &["learner"])), (vec![0, 1, 2], vec![]));
    assert_both_vote(&mut cluster, lost, leader);
}

#[test]
fn a_replacement_continues_after_a_restart() {
    let mut cluster = Cluster::start(3, "");
    cluster.ios(&["put", "a", "1"]);
    let (lost, _) = lose_follower_disk(&mut cluster);
    cluster.start_with_empty_data(lost, &[]);
    eventually("the new disk is a learner", || members_with_role(&cluster, &["learner"]) == [lost]);
    cluster.kill(lost);
    cluster.start_with_empty_data(lost, &["--replace"]);
    eventually("the new disk votes", || cluster.log(lost).contains("and may be destroyed"));
    eventually("the disk is no longer joining", || !Directory::is_joining(&cluster.data(lost)));
}

#[test]
fn replaced_disk_does_not_request_to_become_a_voter_again() {
    let mut cluster = Cluster::start(3, "");
    cluster.ios(&["put", "a", "1"]);
    let id = (cluster.leader() + 1) % 3;
    let old_data = cluster.root.path().join("old");
    cluster.kill(id);
    fs::rename(cluster.data(id), &old_data).unwrap();
    cluster.start_with_empty_data(id, &["--replace"]);
    eventually("the new disk votes", || cluster.log(id).contains("and may be destroyed"));
    cluster.kill(id);
    fs::remove_dir_all(cluster.data(id)).unwrap();
    fs::rename(&old_data, cluster.data(id)).unwrap();
    cluster.start_with_empty_data(id, &["--replace"]);
    assert_eq!(cluster.wait(id), Some(0), "the old disk learns of its removal, and the member stops");
    assert_eq!(cluster.log(id).matches("and may be destroyed").count(), 1);
}

#[test]
fn errors_about_lost_data_end_with_the_command_that_replaces_the_disk() {
    let mut cluster = Cluster::start(3, "");
    cluster.ios(&["put", "a", "1"]);
    let lost = (cluster.leader() + 1) % 3;
    let saved_data = cluster.root.path().join("kept");
    cluster.kill(lost);
    fs::rename(cluster.data(lost), &saved_data).unwrap();
    let suggested_command = || {
        let mut serve = cluster.command(&["serve", "--id", &lost.to_string()]);
        let stderr = String::from_utf8(serve.arg("--data").arg(cluster.data(lost)).output().unwrap().stderr).unwrap();
        let command =
            stderr.split_once("can rejoin with an empty directory:\n").unwrap_or_else(|| panic!("{stderr}")).1.trim();
        assert!(command.ends_with(" --replace") && !command.contains("&&"), "{stderr}");
        command.to_owned()
    };
    assert!(suggested_command().starts_with(IOS));
    fs::rename(&saved_data, cluster.data(lost)).unwrap();
    fs::write(cluster.files_directory(lost).join("identity"), "damaged").unwrap();
    assert!(suggested_command().starts_with("mv "));
    fs::remove_file(cluster.files_directory(lost).join("identity")).unwrap();
    let _replacement = spawn_shell(&suggested_command());
    eventually("the new disk votes", || {
        cluster.status(lost).is_some_and(|status| status.role == ReportedRole::Follower)
    });
}

#[test]
fn an_operator_decides_when_a_new_disk_becomes_a_voter() {
    let mut cluster = Cluster::start(3, "");
    cluster.ios(&["put", "a", "1"]);
    let (lost, leader) = lose_follower_disk(&mut cluster);
    let id = lost.to_string();
    let replace = |cluster: &Cluster| cluster.command(&["member", "replace", &id]).output().unwrap();
    let output = replace(&cluster);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    let command = format!("ios serve --id {id} --config FILE --data DIR --join HOST:PORT");
    assert!(output.status.code() == Some(4) && stderr.contains(&command), "{stderr}");
    cluster.start_with_empty_data(lost, &[]);
    eventually("the new disk is a learner", || members_with_role(&cluster, &["learner"]) == [lost]);
    assert_eq!(cluster.status(lost).unwrap().role, ReportedRole::Learner);
    eventually("the new disk has caught up", || replace(&cluster).status.success());
    assert_both_vote(&mut cluster, lost, leader);
}

#[test]
fn a_disk_that_is_in_use_is_not_replaced() {
    let cluster = Cluster::start(3, "");
    let follower = ((cluster.leader() + 1) % 3).to_string();
    let leader_address = cluster.client_address(cluster.leader()).to_string();
    let data = cluster.root.path().join("new");
    let mut serve = cluster.command(&["serve", "--id", &follower, "--join", &leader_address, "--replace"]);
    // The second process responds to health checks while it waits, so it needs addresses of its own.
    let host = unique_loopback_address();
    let log = cluster.root.path().join("new.log");
    serve.args(["--listen-client", &format!("{host}:7200"), "--http", &format!("{host}:7300")]);
    let _second = Process::start(serve.arg("--data").arg(&data).stderr(fs::File::create(&log).unwrap()));
    eventually("it waits", || fs::read_to_string(&log).unwrap().contains("still runs, with another data directory"));
    assert!(!data.exists());
}

#[test]
fn a_formatted_directory_at_another_address_is_told_how_to_replace_the_disk() {
    let mut cluster = Cluster::start(3, "");
    cluster.ios(&["put", "a", "1"]);
    let (lost, _) = lose_follower_disk(&mut cluster);
    let old_address = cluster.peer_address(lost).to_string();
    let new_address = format!("{}:7100", unique_loopback_address());
    cluster.edit_config(|text| text.replace(&old_address, &new_address));
    cluster.start_member_with_options(lost, "", &["--init"]);
    cluster.await_log(lost, "`--join HOST:PORT --replace`");
}
