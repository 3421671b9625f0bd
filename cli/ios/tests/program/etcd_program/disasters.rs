//! Clones, takeovers and restores with etcd's flags and TLS.

use super::{CLIENT_TLS, Hosts};
use crate::fixture::{Process, eventually, exit_code_and_output, http::get};
use iosdb_core::backup::LONG_REVISION_MIN;
use serde_json::{Value, json};
use std::{fs, process::Command};

pub(super) const ALL: [usize; 3] = [0, 1, 2];
const LONG_REVISIONS_LOG_TEXT: &str = "more than 14 digits";
pub(super) const FORCE: &str = "--force-new-cluster";

impl Hosts {
    /// Starts a cluster of three, and writes once at each member.
    pub(super) fn start_cluster(&self) -> [Process; 3] {
        let members = ALL.map(|member| self.start(member, &ALL, ""));
        ALL.into_iter().for_each(|member| self.write(member));
        members
    }

    pub(super) fn revision_of_write(&self, member: usize) -> u64 {
        let reply = self.call(member, "kv/put", r#"{"key": "YQ=="}"#);
        reply["header"]["revision"].as_str().unwrap().parse().unwrap()
    }

    fn member_list(&self, member: usize) -> Vec<Value> {
        self.call(member, "cluster/member/list", "{}")["members"].as_array().unwrap().clone()
    }

    /// Runs a command of `ios` that must succeed.
    pub(super) fn run(&self, line: &str) -> String {
        let (code, text) = exit_code_and_output(&mut self.command(line));
        assert_eq!(code, 0, "{line}: {text}");
        text
    }

    pub(super) fn run_at(&self, member: usize, line: &str) -> String {
        self.run(&format!("{line} --timeout 20s --endpoints {}:7200 {CLIENT_TLS}", self.hosts[member]))
    }

    fn doctor(&self, member: usize) -> String {
        let line = format!("doctor --endpoints {}:7200 {CLIENT_TLS}", self.hosts[member]);
        exit_code_and_output(&mut self.command(&line)).1
    }

    fn copy_directory(&self, from: usize, to: usize) {
        let [from, to] = [from, to].map(|member| self.path(&format!("m{member}.etcd")));
        assert!(Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap().success());
    }

    pub(super) fn remove_directory(&self, member: usize) {
        fs::remove_dir_all(self.path(&format!("m{member}.etcd"))).unwrap();
    }

    /// Waits until a member has stored what it knows about its peers, which it does once a second.
    fn await_metadata(&self, member: usize, text: &str) {
        let file = self.path(&format!("m{member}.etcd/member/ios/metadata"));
        eventually(&format!("m{member} stores {text}"), || {
            String::from_utf8_lossy(&fs::read(&file).unwrap()).contains(text)
        });
    }
}

#[test]
fn a_bootstrap_a_join_and_a_takeover_reach_members_at_their_second_peer_url() {
    let mut hosts = Hosts::new();
    hosts.has_dead_urls = true;
    let _members = [0, 1].map(|member| hosts.start(member, &[0, 1], ""));
    hosts.write(0);
    let added = hosts.add_voter(0, 2);
    hosts.write(2);
    hosts.await_metadata(2, &hosts.peer_url(1));
    drop(added);

    let _forced = hosts.start(2, &ALL, FORCE);
    hosts.await_log(2, "--force-new-cluster was rejected");
    assert_eq!(hosts.member_list(2).len(), 3);
}

#[test]
fn a_forced_copy_becomes_a_separate_cluster_or_exits() {
    let hosts = Hosts::new();
    let [first, second, original] = hosts.start_cluster();
    drop(original);
    hosts.copy_directory(2, 3);

    let same_name = format!("{FORCE} --name m2 --data-dir m3.etcd --initial-cluster m2={}", hosts.peer_url(3));
    let rejected_copy = hosts.start(3, &[], &same_name);
    hosts.await_log(3, "give it another --name");
    drop(rejected_copy);
    // A supervisor repeats the command while the original cluster is down.
    drop((first, second));
    let repeated = hosts.start(3, &[], &same_name);
    hosts.await_log(3, "--force-new-cluster is ignored");
    drop(repeated);
    let _members = [0, 1].map(|member| hosts.start(member, &ALL, ""));

    let _clone = hosts.start(3, &[3], FORCE);
    hosts.await_log(3, "is now a clone");
    assert_eq!(hosts.member_list(3).len(), 1);
    assert!(hosts.write_count(3) >= 3);
    hosts.call(3, "kv/deleterange", r#"{"key": "YQ=="}"#);
    let _original = hosts.start(2, &ALL, "");
    assert!(hosts.write_count(2) >= 3);
    assert_eq!(hosts.member_list(2).len(), 3);
}

#[test]
fn the_old_site_stops_when_a_learner_has_taken_over() {
    let hosts = Hosts::new();
    let voter = hosts.start(0, &[0], "");
    hosts.write(0);
    hosts.call(0, "cluster/member/add", &format!(r#"{{"peerURLs": ["{}"], "isLearner": true}}"#, hosts.peer_url(1)));
    let learner = hosts.start(1, &[0, 1], "--initial-cluster-state existing");
    hosts.await_log(1, super::READY_LOG_TEXT);
    hosts.await_metadata(0, &format!("{}:7100", hosts.hosts[1]));
    drop(voter);
    drop(learner);

    let _successor = hosts.start(1, &[0, 1], FORCE);
    hosts.write(1);
    let _voter = hosts.start(0, &[0], "");
    hosts.await_quarantine(0);
}

#[test]
fn the_old_site_stops_when_it_reaches_a_member_that_has_joined_the_successor() {
    let hosts = Hosts::new();
    drop(hosts.start_cluster());
    let survivor = hosts.start(2, &ALL, FORCE);
    hosts.remove_directory(1);
    let _joined = hosts.add_voter(2, 1);
    drop(survivor);
    let _old_member = hosts.start(0, &ALL, "");
    hosts.await_quarantine(0);
}

#[test]
fn of_two_successors_at_most_one_serves() {
    let hosts = Hosts::new();
    drop(hosts.start_cluster());
    let take_over = |member| {
        let survivor = hosts.start(member, &ALL, FORCE);
        hosts.write(member);
        survivor
    };
    drop(take_over(0));
    let second = take_over(1);
    let second_revision = hosts.revision_of_write(1);
    let first = hosts.start(0, &ALL, "");
    hosts.await_quarantine(0);
    hosts.await_quarantine(1);
    assert!(hosts.doctor(0).contains("choose the cluster to keep"));

    hosts.run("recover resume m0.etcd");
    assert!(hosts.revision_of_write(0) > second_revision);
    let joined = hosts.add_voter(0, 3);
    drop((first, second, joined));

    // A stale machine takes over much later. It yields to the cluster that has added a voter.
    let _stale = take_over(2);
    let _members = [0, 3].map(|member| hosts.start(member, &[], ""));
    hosts.await_quarantine(2);
    hosts.write(0);
}

#[test]
fn abandoning_a_takeover_raises_the_revision_and_stops_the_successor() {
    let hosts = Hosts::new();
    let members = hosts.start_cluster();
    // With authentication, only root may raise the revision.
    hosts.call(0, "auth/user/add", r#"{"name": "root", "password": "secret"}"#);
    hosts.call(0, "auth/user/grant", r#"{"user": "root", "role": "root"}"#);
    hosts.call(0, "auth/enable", "{}");
    let as_root = |member: usize, line: &str| {
        let options = format!("--user root --timeout 20s --endpoints {}:7200 {CLIENT_TLS}", hosts.hosts[member]);
        exit_code_and_output(hosts.command(&format!("{line} {options}")).env("IOS_PASSWORD", "secret"))
    };
    let revision_of_write = |member| {
        let (code, text) = as_root(member, "put a 1 --output json");
        assert_eq!(code, 0, "{text}");
        serde_json::from_str::<Value>(&text).unwrap()["revision"].as_u64().unwrap()
    };
    revision_of_write(2);
    drop(members);

    let survivor = hosts.start(2, &ALL, FORCE);
    hosts.await_log(2, super::READY_LOG_TEXT);
    let abandoned_revision = revision_of_write(2);
    let _old_members = [0, 1].map(|member| hosts.start(member, &ALL, ""));
    [0, 1].into_iter().for_each(|member| hosts.await_log(member, "recover resume"));
    drop(survivor);
    for member in [0, 1] {
        assert!(hosts.run(&format!("recover resume m{member}.etcd")).contains("fencing tokens"));
    }
    eventually("the old cluster serves", || get(hosts.plaintext_address(0), "/readyz").0 == 200);
    assert!(revision_of_write(0) > abandoned_revision);
    let (code, text) = as_root(1, &format!("get a --at {abandoned_revision}"));
    assert!(code != 0 && text.contains("compacted"), "{text}");

    let _survivor = hosts.start(2, &ALL, "");
    hosts.await_log(2, "an operator has abandoned this takeover");
    revision_of_write(1);
}

#[test]
fn a_takeover_can_be_abandoned_by_members_that_have_never_reached_it() {
    let hosts = Hosts::new();
    drop(hosts.start_cluster());
    let (abandoned_revision, next_revision) = take_over_and_abandon_without_contact(&hosts, "");
    assert!((abandoned_revision + 1..LONG_REVISION_MIN).contains(&next_revision), "{next_revision}");
    assert!(!hosts.log(0).contains(LONG_REVISIONS_LOG_TEXT));
}

#[test]
fn long_revisions_cause_a_warning_and_never_fall() {
    const LONG_REVISION: u64 = 1_790_000_000_000_000;
    let hosts = Hosts::new();
    let members = hosts.start_cluster();
    let header = json!({ "format": "ios-export-1", "prefix": "", "revision": LONG_REVISION });
    fs::write(hosts.path("export"), format!("{header}\n{}\n", json!({ "keys": 0 }))).unwrap();
    assert!(hosts.run_at(0, "import export").contains(LONG_REVISIONS_LOG_TEXT));
    for member in ALL {
        hosts.write(member);
        hosts.await_log(member, LONG_REVISIONS_LOG_TEXT);
    }
    drop(members);
    let (abandoned_revision, next_revision) = take_over_and_abandon_without_contact(&hosts, "");
    assert!(LONG_REVISION < abandoned_revision && abandoned_revision < next_revision);
}

#[test]
fn an_abandonment_continues_above_the_revision_that_the_operator_names() {
    const LONG_REVISION: u64 = 1_790_000_000_000_000;
    let hosts = Hosts::new();
    drop(hosts.start_cluster());
    let (_, next_revision) = take_over_and_abandon_without_contact(&hosts, &format!(" --revision {LONG_REVISION}"));
    assert!(next_revision > LONG_REVISION);
}

/// Lets member 2 of a stopped cluster take over, and then abandons that takeover with these further `options`. Returns
/// a revision of the abandoned cluster, and the next revision of the old cluster.
fn take_over_and_abandon_without_contact(hosts: &Hosts, options: &str) -> (u64, u64) {
    let survivor = hosts.start(2, &ALL, FORCE);
    let abandoned_revision = hosts.revision_of_write(2);
    drop(survivor);

    assert!(hosts.run("recover resume m0.etcd").contains("no takeover was abandoned"));
    let inspection = hosts.command("inspect m2.etcd --output json").output().unwrap();
    let inspection: Value = serde_json::from_slice(&inspection.stdout).unwrap();
    let abandon = |member: usize| {
        let cluster = inspection["cluster"].as_str().unwrap();
        let line = format!("recover resume m{member}.etcd --abandon {cluster}{options}");
        exit_code_and_output(&mut hosts.command(&line)).0
    };
    assert_eq!(ALL.map(abandon), [0, 0, 4]);
    let _old_members = [0, 1].map(|member| hosts.start(member, &ALL, ""));
    let next_revision = hosts.revision_of_write(0);

    let _survivor = hosts.start(2, &ALL, "");
    hosts.await_log(2, "an operator has abandoned this takeover");
    hosts.write(1);
    (abandoned_revision, next_revision)
}

#[test]
fn a_copy_can_be_cloned_after_a_start_without_the_flag() {
    let hosts = Hosts::new();
    drop(hosts.start_cluster());
    hosts.copy_directory(2, 3);
    let copy = hosts.start(3, &[3], "");
    hosts.await_log(3, super::STARTING_LOG_TEXT);
    eventually("the copy has opened its node", || hosts.doctor(3).contains("leader"));
    drop(copy);
    let _clone = hosts.start(3, &[3], FORCE);
    hosts.await_log(3, "is now a clone");
}

#[test]
fn a_restored_cluster_begins_without_a_missing_machine_and_with_different_tokens() {
    let hosts = Hosts::new();
    let source = hosts.start(3, &[3], "");
    hosts.write(3);
    hosts.run_at(3, "backup saved");
    drop(source);
    let start = |list: &[usize]| {
        [0, 1].map(|member| hosts.start(member, list, &format!("--initial-cluster-token token{member}")))
    };
    for member in [0, 1] {
        hosts.run(&format!("restore saved --data m{member}.etcd --for-etcd"));
    }
    let waiting = start(&ALL);
    eventually("the doctor explains", || hosts.doctor(0).contains("remove it from --initial-cluster"));
    hosts.await_log(1, super::STARTING_LOG_TEXT);
    drop(waiting);

    let alone = hosts.start(0, &[0], "");
    hosts.await_log(0, "at least 2 of the members");
    drop(alone);
    let _members = start(&[0, 1]);
    assert_eq!(hosts.write_count(1), 1);
    assert_eq!(hosts.member_list(0).len(), 2);
}

#[test]
fn the_doctor_explains_why_a_cluster_that_was_rebuilt_one_by_one_does_not_begin() {
    let hosts = Hosts::new();
    let [first, second] = [0, 1].map(|member| hosts.start(member, &[0, 1], ""));
    hosts.write(1);
    drop(first);
    hosts.remove_directory(0);
    let _first = hosts.start(0, &[0, 1], "");
    hosts.await_quarantine(0);
    drop(second);
    hosts.remove_directory(1);
    let _second = hosts.start(1, &[0, 1], "");
    eventually("the doctor explains", || {
        let text = hosts.doctor(1);
        text.contains("an older cluster with the same token") && text.contains("recover resume")
    });
}

#[test]
fn a_new_cluster_may_reuse_the_address_of_a_member_with_another_name() {
    let hosts = Hosts::new();
    let [_first, _second, third] = hosts.start_cluster();
    drop(third);
    hosts.remove_directory(2);
    let list = format!("--initial-cluster new2={},new3={}", hosts.peer_url(2), hosts.peer_url(3));
    let _new_members = [2, 3].map(|member| hosts.start(member, &[], &format!("--name new{member} {list}")));
    assert_eq!(hosts.write_count(2), 0);
}

#[test]
fn what_the_cluster_knows_about_a_member_survives_restarts_and_replacement() {
    let hosts = Hosts::new();
    let members = hosts.start_cluster();
    let client_url = format!("https://{}:7200", hosts.hosts[2]);
    [0, 1].into_iter().for_each(|member| hosts.await_metadata(member, &client_url));
    drop(members);
    let _members = [0, 1].map(|member| hosts.start(member, &ALL, ""));
    hosts.write(0);
    assert_eq!(hosts.member_list(0)[2]["clientURLs"][0], client_url);

    let third = hosts.start(2, &ALL, "");
    hosts.write(2);
    hosts.run_at(0, "member set m2=reader --zone east --force");
    drop(third);
    hosts.remove_directory(2);
    hosts.call(0, "cluster/member/remove", r#"{"ID": 3}"#);
    let _replacement = hosts.add_voter(0, 2);
    let list = hosts.run_at(0, "member ls");
    assert!(list.lines().any(|row| row.contains("reader") && row.ends_with("east")), "{list}");
}

#[test]
fn a_cluster_manager_can_force_a_takeover_twice_in_a_row() {
    let mut hosts = Hosts::new();
    hosts.variables = &[("IOS_NODE_REPEAT_FORCE_NEW_CLUSTER", "true")];
    let mut survivor = hosts.start(0, &[0], "");
    for _ in 0..2 {
        let fenced = hosts.add_voter(0, 1);
        hosts.write(0);
        drop(fenced);
        drop(survivor);
        hosts.remove_directory(1);
        survivor = hosts.start(0, &[0], FORCE);
        hosts.write(0);
        assert_eq!(hosts.member_list(0).len(), 1);
    }

    let _peer = hosts.add_voter(0, 1);
    drop(survivor);
    let _survivor = hosts.start(0, &[0], FORCE);
    hosts.await_log(0, "--force-new-cluster was rejected");
}

#[test]
fn a_member_in_conflict_that_starts_before_it_is_added_joins_without_a_restart() {
    let hosts = Hosts::new();
    let [_first, _second, lost] = hosts.start_cluster();
    drop(lost);
    hosts.remove_directory(2);
    let conflicting = hosts.start(2, &ALL, "");
    hosts.await_quarantine(2);
    drop(conflicting);

    let _waiting = hosts.start(2, &ALL, "--initial-cluster-state existing");
    hosts.await_log(2, "etcdctl member remove");
    hosts.call(0, "cluster/member/remove", r#"{"ID": 3}"#);
    hosts.await_log(2, "Add this member to the cluster first");
    hosts.call(0, "cluster/member/add", &json!({ "peerURLs": hosts.advertised_peer_urls(2) }).to_string());
    assert!(hosts.write_count(2) >= 3);
}
