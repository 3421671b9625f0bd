//! Tests the recovery procedures for a lost quorum and for a quarantined member, using only the commands that Ios
//! prints. `etcd_program/` tests the same procedures for members that are started with etcd's flags.

use crate::{
    conditions::assert_reported,
    copies::{assert_exit_and_output, copy_data_directory, roll_back, roll_back_disk},
    fixture::{
        Cluster, IOS, Shell, eventually,
        http::{get, serves_no_data},
        members::voters,
        spawn_shell,
    },
    lost_disks::{assert_both_vote, lose_follower_disk},
};
use iosdb_core::message::ReportedRole;
use rustix::process::Signal;
use serde_json::Value;
use std::{fs, path::Path};

const SMALL_JOURNAL: &str = "[journal]\nsegment_bytes = 65536\nsegment_records = 128\n";
const TAKE_OVER_N2: &str = "recover takeover n2 --accept-loss --dead n0,n1";

/// Starts three members, and waits until all of them have the key `a`.
fn start() -> Cluster {
    let cluster = Cluster::start(3, SMALL_JOURNAL);
    cluster.ios(&["put", "a", "1"]);
    eventually("all have the write", || {
        (0..3).all(|id| cluster.status(id).is_some_and(|status| status.revision.0 == 2))
    });
    cluster
}

fn stop(cluster: &mut Cluster, id: u8) {
    cluster.signal(id, Signal::TERM);
    assert_eq!(cluster.wait(id), Some(0));
}

/// Runs suggested commands in a shell. They may start the member `id`, so their output is appended to its log.
fn run_suggested_commands(cluster: &Cluster, id: u8, commands: &str) -> Shell {
    let root = cluster.root.path().display();
    let binary_directory = Path::new(IOS).parent().unwrap().display();
    spawn_shell(&format!("exec >>{root}/n{id}.log 2>&1; PATH={binary_directory}:$PATH; {commands}"))
}

/// The last text in backticks that contains `part`.
pub fn quoted_command<'a>(log: &'a str, part: &str) -> &'a str {
    log.rsplit('`').skip(1).step_by(2).find(|text| text.contains(part)).unwrap_or_else(|| panic!("{part}: {log}"))
}

/// Waits until `ios doctor` reports a diagnostic that contains `text`, about member `id` or, for `None`, about the
/// cluster. Returns the commands of the first "last resort" of that diagnostic.
fn last_resort_commands(cluster: &Cluster, id: Option<u8>, text: &str) -> String {
    let mut matching = None;
    eventually(text, || {
        let output = cluster.command(&["doctor", "-o", "json", "--timeout", "1s"]).output().unwrap();
        let diagnostics: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
        println!("{diagnostics:?}");
        matching = diagnostics
            .into_iter()
            .find(|diagnostic| diagnostic["node"] == Value::from(id) && diagnostic["what"].to_string().contains(text));
        matching.is_some()
    });
    serde_json::from_value::<Vec<String>>(matching.unwrap()["last_resorts"][0]["commands"].take()).unwrap().join("\n")
}

fn await_value(cluster: &Cluster, id: u8, value: &str) {
    eventually(&format!("n{id} serves"), || {
        cluster.status(id).is_some_and(|status| {
            status.leader.is_some() && matches!(status.role, ReportedRole::Leader | ReportedRole::Follower)
        })
    });
    eventually(&format!("n{id} has {value}"), || get(cluster.http_address(id), "/keys/a") == (200, value.to_owned()));
}

/// Runs the takeover by `survivor` that `ios doctor` suggests in the diagnostic with `diagnostic_text`. Then follows
/// the takeover's own instructions to grow back to three members, each of which must have `value` in the key `a`.
fn take_over_and_grow(cluster: &mut Cluster, diagnostic_text: &str, survivor: u8, value: &str) {
    let command = last_resort_commands(cluster, None, diagnostic_text);
    assert!(command.contains(&format!("takeover {} ", cluster.data(survivor).display())), "{command}");
    let _survivor = run_suggested_commands(cluster, survivor, &command);
    cluster.wait(survivor);
    await_value(cluster, survivor, value);
    let log = cluster.log(survivor);
    for id in (0..3).filter(|id| *id != survivor) {
        let mut lines = log.lines().skip_while(|line| !line.contains(&format!("to bring n{id} back")));
        let endpoint = lines.next().unwrap().split_once("--join ").unwrap().1.trim_end_matches(':');
        assert!(run_suggested_commands(cluster, id, lines.next().unwrap()).wait_for_success());
        cluster.kill(id);
        fs::remove_dir_all(cluster.data(id)).unwrap();
        cluster.start_member_with_options(id, "", &["--join", endpoint]);
        await_value(cluster, id, value);
    }
    cluster.ios(&["health", "--wait"]);
    assert_eq!(voters(cluster), [0, 1, 2]);
}

#[test]
fn takeover_recovers_a_cluster_whose_majority_was_rolled_back() {
    let mut cluster = start();
    let copies = [0, 1].map(|id| {
        let copy = copy_data_directory(&mut cluster, id);
        cluster.kill(id);
        cluster.start_member(id);
        (id, copy)
    });
    cluster.kill(0);
    cluster.ios(&["put", "a", "2"]);
    cluster.kill(1);
    stop(&mut cluster, 2);
    cluster.start_member(2);
    for (id, copy) in copies {
        roll_back(&cluster, id, copy);
        cluster.start_member(id);
        cluster.await_role(id, ReportedRole::Quarantined);
    }
    take_over_and_grow(&mut cluster, "n0,n1 is gone or may not vote", 2, "2");
}

#[test]
fn takeover_recovers_a_forked_cluster() {
    let mut cluster = start();
    let copy = copy_data_directory(&mut cluster, 2);
    cluster.kill(1);
    (0..10).for_each(|_| drop(cluster.ios(&["put", "a", "alice"])));
    cluster.kill(2);
    stop(&mut cluster, 0);
    roll_back_disk(&cluster, 2, copy);
    (1..3).for_each(|id| cluster.start_member(id));
    (0..2).for_each(|_| drop(cluster.ios(&["put", "a", "bob"])));
    // Stop both members first, so that there is no leader and neither branch of the fork outvotes the other.
    (1..3).for_each(|id| stop(&mut cluster, id));
    [0, 2].into_iter().for_each(|id| cluster.start_member(id));
    cluster.await_role(2, ReportedRole::Quarantined);
    cluster.start_member(1);
    assert_reported(&cluster, 0, "log-forked");
    take_over_and_grow(&mut cluster, "the log has forked", 0, "alice");
}

#[test]
fn the_old_site_is_quarantined_and_then_joins_or_resumes() {
    let mut cluster = start();
    assert_exit_and_output(&cluster, TAKE_OVER_N2, 2, "in use by another process");
    cluster.kill(2);
    cluster.leader();
    assert_exit_and_output(&cluster, TAKE_OVER_N2, 4, "has a leader");
    (0..2).for_each(|id| cluster.kill(id));
    cluster.start_member(1);
    eventually("n1 runs", || cluster.status(1).is_some());
    assert_exit_and_output(&cluster, TAKE_OVER_N2, 4, "form a quorum");
    cluster.kill(1);
    assert_exit_and_output(&cluster, "recover takeover n2 --accept-loss --dead n0", 4, "--accept-loss --dead n0,n1");
    assert!(!cluster.ios(&["inspect", cluster.data(2).to_str().unwrap()]).contains("sealed"));
    assert_exit_and_output(&cluster, TAKE_OVER_N2, 0, "n2 has taken over");
    cluster.start_member(2);
    cluster.ios(&["put", "a", "new", "--endpoints", &cluster.client_address(2).to_string()]);
    assert_exit_and_output(&cluster, "recover takeover n0 --accept-loss --dead n1,n2", 4, "taken over already");

    (0..2).for_each(|id| cluster.start_member(id));
    (0..2).for_each(|id| cluster.await_log(id, "recover resume"));
    assert_reported(&cluster, 2, "foreign-member");
    let join_commands = last_resort_commands(&cluster, Some(0), "has taken its cluster over");
    // The quarantine persists while the new cluster is unreachable, and across a restart.
    cluster.kill(2);
    stop(&mut cluster, 1);
    cluster.start_member(1);
    for id in 0..2 {
        cluster.await_role(id, ReportedRole::Quarantined);
        assert!(serves_no_data(cluster.http_address(id)));
    }

    cluster.start_member(2);
    await_value(&cluster, 2, "new");
    let joined_member = run_suggested_commands(&cluster, 0, &join_commands);
    cluster.wait(0);
    await_value(&cluster, 0, "new");

    // The alternative to joining: n0 restores the files that it has moved aside, and the old cluster resumes.
    drop(joined_member);
    cluster.kill(2);
    let restore_files = format!("cd {} && mv member new && mv old.*/member .", cluster.data(0).display());
    assert!(spawn_shell(&restore_files).wait_for_success());
    for id in 0..2 {
        assert!(
            run_suggested_commands(&cluster, id, quoted_command(&cluster.log(id), "recover resume")).wait_for_success()
        );
    }
    cluster.start_member(0);
    (0..2).for_each(|id| await_value(&cluster, id, "1"));
}

#[test]
fn in_an_outage_the_doctor_lists_the_takeover_last_and_on_a_line_of_its_own() {
    let mut cluster = start();
    (0..2).for_each(|id| cluster.kill(id));
    let mut printed = String::new();
    eventually("the doctor notices the outage", || {
        let output = cluster.command(&["doctor", "--timeout", "1s"]).output().unwrap();
        printed = String::from_utf8(output.stdout).unwrap();
        printed.contains("let n2 take over")
    });
    let (safe_steps, last_resorts) = printed.split_once("LAST RESORT").unwrap_or_else(|| panic!("{printed}"));
    assert!(safe_steps.contains(" serve --id 0 ") && safe_steps.contains(" serve --id 1 "), "{printed}");
    assert!(!safe_steps.contains("takeover") && !last_resorts.contains("error    "), "{printed}");
    let takeover = last_resorts.lines().find(|line| line.contains("--accept-loss")).unwrap();
    assert!(!takeover.contains("kill") && !takeover.contains(['&', ';']), "{printed}");
}

#[test]
fn takeover_works_with_a_sealed_disk() {
    let mut cluster = start();
    (0..3).for_each(|id| stop(&mut cluster, id));
    assert_exit_and_output(&cluster, "recover seal n2", 0, "is sealed");
    assert_exit_and_output(&cluster, "serve --id 2 --data n2", 10, " recover takeover /");
    assert_exit_and_output(&cluster, TAKE_OVER_N2, 0, "n2 has taken over");
    assert_exit_and_output(&cluster, TAKE_OVER_N2, 0, "nothing to do");
    cluster.start_member(2);
    await_value(&cluster, 2, "1");
}

#[test]
fn wiped_member_cannot_rejoin_with_its_old_id() {
    let mut cluster = start();
    let (wiped, leader) = lose_follower_disk(&mut cluster);
    cluster.start_member_with_options(wiped, "", &["--init"]);
    cluster.await_role(wiped, ReportedRole::Quarantined);
    cluster.await_log(wiped, " --replace");
    assert_eq!(cluster.ios(&["get", "a"]), "1\n");
    let replacement =
        run_suggested_commands(&cluster, wiped, &last_resort_commands(&cluster, Some(wiped), "it began empty"));
    cluster.wait(wiped);
    await_value(&cluster, wiped, "1");
    drop(replacement);
    cluster.start_member(wiped);
    assert_both_vote(&mut cluster, wiped, leader);
}
