//! A backup that was taken without a quorum says so, and never takes the place of a fresh one.

use crate::fixture::{
    Cluster,
    archive::{Archive, time_between_writes},
    backups::unformatted_cluster,
    eventually,
};
use iosdb_core::UnixTime;
use iosdb_harness::relay::{Delivery, LinkConditions, Relay};
use serde_json::Value;
use std::fs;

fn backups_of(cluster: &Cluster) -> Archive {
    let directory = cluster.root.path().join("backups");
    fs::create_dir(&directory).unwrap();
    Archive { target: directory.display().to_string(), variables: Vec::new() }
}

fn inspect(cluster: &Cluster, backups: &Archive, path: &str) -> Value {
    serde_json::from_str(&backups.expect(cluster, &format!("backup inspect {path} --json"), 0, "")).unwrap()
}

/// Cuts a follower off from the two other members once it has every write, and returns its id.
fn cut_off_follower(cluster: &Cluster, relay: &Relay) -> u8 {
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let revision = |id| cluster.status(id).map(|status| status.revision);
    eventually("the follower has every write", || revision(follower) == revision(leader));
    let dropping = LinkConditions { delivery: Delivery::Drop, ..LinkConditions::default() };
    for other in (0..3).filter(|id| *id != follower) {
        relay.set(follower, other, dropping);
        relay.set(other, follower, dropping);
    }
    eventually("the follower has no leader", || cluster.status(follower).is_some_and(|status| status.leader.is_none()));
    follower
}

#[test]
fn a_backup_of_a_cut_off_member_says_since_when_it_is_stale() {
    let (cluster, relay) = Cluster::start_with_relay(3, "");
    let backups = backups_of(&cluster);
    cluster.leader();
    let before_last_write: UnixTime = time_between_writes().parse().unwrap();
    cluster.ios(&["put", "a", "1"]);
    let victim = cluster.client_address(cut_off_follower(&cluster, &relay));
    let after_cut = time_between_writes();
    cluster.ios(&["put", "a", "2"]);
    backups.expect(&cluster, "backup TARGET", 0, "revision 3");
    // File names have dates in whole seconds.
    eventually("the stale backup has the later date", || time_between_writes()[..19] > after_cut[..19]);
    backups.expect(&cluster, &format!("backup TARGET/stale --stale --endpoints {victim}"), 0, "revision 2");

    let report = inspect(&cluster, &backups, "TARGET/stale");
    let since = report["stale_since"].as_str().unwrap();
    assert!(format!("{before_last_write:.0}")[..] <= *since && since[..19] <= after_cut[..19], "{report}");
    let warning = format!("after {since} may be missing");
    backups.expect(&cluster, "backup inspect TARGET/stale", 0, &warning);
    backups.expect(&cluster, "get a --archive TARGET/stale", 0, &warning);
    backups.expect(&unformatted_cluster(1), "restore TARGET/stale --data new", 0, &warning);
    backups.expect(&unformatted_cluster(1), "restore TARGET/stale --data new --for-etcd", 0, &warning);

    // In a directory, the fresh backup is preferred to a later download of an earlier state.
    let id = report["cluster"].as_str().unwrap();
    fs::rename(format!("{}/stale", backups.target), format!("{}/ios-21000101T000000Z-{id}-2.backup", backups.target))
        .unwrap();
    let restored = backups.expect(&unformatted_cluster(1), "restore TARGET --data new", 0, "as of revision 3");
    assert!(!restored.contains("stale"), "{restored}");
    backups.expect(&cluster, "backup inspect TARGET", 0, &format!("may be stale since {since}"));
}

#[test]
fn stale_backups_displace_only_each_other() {
    let cluster = Cluster::start(1, "");
    let backups = backups_of(&cluster);
    let revisions_after = |options: &str| {
        cluster.ios(&["put", "a", "1"]);
        backups.expect(&cluster, &format!("backup TARGET --keep 2 {options}"), 0, "");
        let report = inspect(&cluster, &backups, "TARGET");
        Vec::from_iter(report["backups"].as_array().unwrap().iter().map(|backup| backup["revision"].as_u64().unwrap()))
    };
    assert_eq!(revisions_after(""), [2]);
    assert_eq!(revisions_after(""), [2, 3]);
    assert_eq!(revisions_after("--stale"), [2, 3, 4]);
    assert_eq!(revisions_after("--stale"), [2, 3, 4, 5]);
    assert_eq!(revisions_after("--stale"), [2, 3, 5, 6]);
    assert_eq!(revisions_after(""), [3, 5, 6, 7]);
    assert_eq!(revisions_after(""), [7, 8]);
}

#[test]
fn a_stale_backup_does_not_end_the_warning_about_an_overdue_backup() {
    let cluster = Cluster::start(1, "");
    let backups = backups_of(&cluster);
    cluster.leader();
    backups.expect(&cluster, "backup TARGET --warn-after 1ms", 0, "");
    let warns =
        || String::from_utf8_lossy(&cluster.command(&["doctor"]).output().unwrap().stdout).contains("is overdue");
    eventually("the cluster warns", warns);
    backups.expect(&cluster, "backup TARGET --stale", 0, "");
    assert!(warns());
}

#[test]
fn a_backup_that_is_built_from_too_few_disks_is_stale() {
    let mut cluster = Cluster::start(3, "");
    let backups = backups_of(&cluster);
    cluster.ios(&["put", "a", "1"]);
    eventually("all members have the write", || {
        (0..3).all(|id| cluster.status(id).is_some_and(|status| status.revision.0 == 2))
    });
    (0..3).for_each(|id| cluster.kill(id));
    backups.expect(&cluster, "recover seal n0", 0, "");
    backups.expect(&cluster, "recover build n0 --to TARGET/one --accept-loss --dead n1,n2", 0, "");
    assert!(inspect(&cluster, &backups, "TARGET/one")["stale_since"].is_string());
    backups.expect(&cluster, "recover seal n1", 0, "");
    backups.expect(&cluster, "recover build n0 n1 --to TARGET/two", 0, "");
    assert!(inspect(&cluster, &backups, "TARGET/two")["stale_since"].is_null());
}

/// The grant of a lease does not raise the revision, so the revision alone does not show that the member is behind.
#[test]
fn a_fresh_backup_is_not_taken_from_a_cut_off_member_that_has_the_current_revision() {
    let (cluster, relay) = Cluster::start_with_relay(3, "");
    let backups = backups_of(&cluster);
    cluster.ios(&["put", "a", "1"]);
    let victim = cluster.client_address(cut_off_follower(&cluster, &relay));
    cluster.ios(&["lease", "grant", "1h"]);
    let leader = cluster.client_address(cluster.leader());
    backups.expect(&cluster, &format!("backup TARGET/fresh --endpoints {leader},{victim}"), 0, "");
    assert_eq!(inspect(&cluster, &backups, "TARGET/fresh")["leases"], 1);
}
