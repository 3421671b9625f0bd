//! A rolling upgrade of a real cluster, from the previous release to the current binary, and its rollback.
//! `cli/ios/compat/upgrade/run` passes the path of the old binary in `OLD_IOS`, and the disks of crashed members that
//! the simulator has exported in `CRASHED_DISKS`.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests about processes, in real time")]

#[allow(dead_code, reason = "the tests in cli/ios/tests/program use the rest")]
#[path = "../../tests/fixture/mod.rs"]
mod fixture;

#[path = "../../tests/program/crashed_disks/check.rs"]
mod crashed_disks;

mod clients;
mod cluster;

use clients::{Clients, send_etcd_transaction, use_leases_and_locks};
use cluster::Cluster;
use crashed_disks::misread_disks;
use fixture::{IOS, assert_success, eventually};
use iosdb_core::{FIRST_FEATURE_LEVEL, NEWEST_FEATURE_LEVEL, PREVIOUS_FEATURE_LEVEL, backup::LONG_REVISION_MIN};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

fn old_binary() -> PathBuf {
    let path = std::env::var_os("OLD_IOS").expect("OLD_IOS must name the old program; use cli/ios/compat/upgrade/run");
    let old_binary = fs::read(&path).unwrap_or_else(|error| panic!("cannot read OLD_IOS={path:?}: {error}"));
    assert!(old_binary != fs::read(IOS).unwrap(), "OLD_IOS is the current binary, so the test would prove nothing");
    path.into()
}

/// Starts three members with the old binary, with TLS and the user `app`. Raises the cluster's feature level, which
/// limits the kinds of log entries, to the highest one that the old binary supports.
fn start_old_cluster(old: &Path) -> Cluster {
    let mut cluster = Cluster::new(old);
    cluster.members.members().iter().for_each(|member| member.format().unwrap());
    cluster.start(old);
    for line in ["cluster upgrade", "user add root --no-password", "auth enable", "user add app --prefix app/"] {
        cluster.ios(old, line);
    }
    cluster
}

/// Restarts a member with another binary. While it is stopped, the member misses so many writes that it needs the
/// snapshot of another member.
fn replace_binary(cluster: &mut Cluster, clients: &Clients, id: u8, binary: &Path) {
    // A member that has just sent a snapshot keeps its log for a while, so that a member which restarts soon needs no
    // snapshot. Therefore retry with longer and longer downtimes.
    let has_installed = [3, 10, 30, 90].into_iter().any(|intervals| {
        let member = cluster.members.get_mut(id);
        assert!(member.stop().unwrap().success(), "{}", member.log());
        (0..intervals).for_each(|_| clients.await_writes(cluster::SNAPSHOT_INTERVAL));
        member.binary = binary.to_owned();
        member.start(&[], &[]).unwrap();
        cluster.ios(binary, "health --wait");
        cluster.members.get_mut(id).log().contains("installed a peer's snapshot")
    });
    assert!(has_installed, "n{id} has installed no snapshot");
    eprintln!("n{id} runs {} after {} writes", binary.display(), clients.acknowledged_writes());
}

/// Lets every member lead once, while all members receive requests. So the old and the new version each execute log
/// entries that the other version has written.
fn rotate_leadership(cluster: &Cluster, clients: &Clients, old: &Path) {
    for (leader, binary) in (0..3).zip([old, IOS.as_ref(), old]) {
        let (code, text) = cluster.try_ios(binary, &format!("transfer --to {leader}"));
        assert!(code == 0 || text.contains("leads already"), "{text}");
        (0..3).for_each(|id| send_etcd_transaction(cluster, id));
        use_leases_and_locks(cluster, [old, IOS.as_ref()]);
        clients.await_writes(20);
    }
}

/// Checks that the user `app` can log in with its password, and still cannot write outside its prefix.
fn assert_permissions(cluster: &Cluster) {
    let new = IOS.as_ref();
    cluster.ios(new, &format!("put app/login 1 --user app:{}", cluster::PASSWORD));
    let (code, text) = cluster.try_ios(new, &format!("put other 1 --user app:{}", cluster::PASSWORD));
    assert!(code != 0 && text.contains("permission denied"), "{text}");
}

/// Starts the recorded member of a cluster at the first feature level with the old binary, and adds two members to it.
/// Its data has the user `root`, and authentication is enabled.
fn start_old_cluster_at_first_level(old: &Path) -> Cluster {
    let mut cluster = Cluster::new(old);
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/frozen/level-1/data");
    let data = &cluster.members.get(0).data;
    assert_success(&Command::new("cp").arg("-R").args([&recorded, data]).output().unwrap());
    assert_success(&Command::new("gunzip").arg("-r").arg(data).output().unwrap());
    cluster.members.get_mut(0).start(&[], &[]).unwrap();
    let count = format!("count --endpoints {}", cluster.members.get(0).client);
    eventually("the member has started", || cluster.try_ios(old, &count).0 == 0);
    cluster.add_member(old, 1);
    cluster.add_member(old, 2);
    cluster.ios(old, "user add app --prefix app/");
    cluster
}

#[test]
fn a_rolling_upgrade_and_its_rollback_lose_nothing() {
    let old = &old_binary();
    upgrade_with_rollback(start_old_cluster(old), old, PREVIOUS_FEATURE_LEVEL);
}

#[test]
fn a_cluster_that_the_old_version_runs_at_the_first_level_is_upgraded_too() {
    let old = &old_binary();
    let cluster = start_old_cluster_at_first_level(old);
    upgrade_with_rollback(cluster, old, FIRST_FEATURE_LEVEL);
}

/// `level` is the feature level that the cluster must keep until the operator raises it.
fn upgrade_with_rollback(mut cluster: Cluster, old: &Path, level: u32) {
    let new = Path::new(IOS);
    let clients = Clients::start(&cluster, old);
    // A rollback must work until the cluster version is raised, even after all members have run the new binary.
    for binary in [new, old, new] {
        for id in 0..3 {
            replace_binary(&mut cluster, &clients, id, binary);
            rotate_leadership(&cluster, &clients, old);
        }
    }
    assert_eq!(cluster.feature_level(), level);
    let earlier_lease = cluster.ios(old, "lease grant 1h");
    assert_eq!(cluster.ios(new, "cluster upgrade"), format!("the cluster has level {NEWEST_FEATURE_LEVEL}\n"));
    rotate_leadership(&cluster, &clients, old);
    // Each member restarts on a data directory that both versions have written to.
    (0..3).for_each(|id| replace_binary(&mut cluster, &clients, id, new));
    // The new level changes how lease ids are chosen, and keeps the existing ones.
    assert!(cluster.ios(old, "lease grant 1h").len() > earlier_lease.len());
    cluster.ios(old, &format!("lease revoke {earlier_lease}"));
    clients.finish(&cluster);
    assert_permissions(&cluster);
    cluster.stop();
}

/// The end of the log is then not sealed, so each version has to recover what the other has written.
#[test]
fn each_version_recovers_the_log_of_the_other_after_a_crash() {
    let old: &Path = &old_binary();
    let new = Path::new(IOS);
    let mut cluster = start_old_cluster(old);
    for (binary, count) in [new, old, new, old].into_iter().zip(1..) {
        assert_eq!(cluster.ios(new, "incr app/count"), format!("{count}\n"));
        for id in 0..3 {
            cluster.members.get_mut(id).kill().unwrap();
            cluster.members.get_mut(id).binary = binary.to_owned();
        }
        cluster.start(binary);
    }
    assert_eq!(cluster.ios(new, "get app/count"), "4\n");
    cluster.stop();
}

fn assert_opens_the_exported_disks(binary: &Path) {
    let disks = std::env::var_os("CRASHED_DISKS").expect("CRASHED_DISKS must name the output of `sim export`");
    let problems = misread_disks(binary, disks.as_ref());
    assert!(problems.is_empty(), "in {}:\n{}", disks.display(), problems.join("\n"));
}

#[test]
fn the_old_version_opens_the_exported_disks() {
    assert_opens_the_exported_disks(&old_binary());
}

#[test]
fn the_new_version_opens_the_exported_disks() {
    assert_opens_the_exported_disks(IOS.as_ref());
}

#[test]
fn a_backup_of_the_old_version_is_restored() {
    let old = &old_binary();
    let new = Path::new(IOS);
    let cluster = start_old_cluster(old);
    (0..3).for_each(|id| send_etcd_transaction(&cluster, id));
    cluster.ios(old, "put app/leased value --ttl 1h");
    cluster.ios(old, "backup ios.backup");
    let keys = cluster.ios(old, "ls -o simple");
    assert_eq!(cluster.ios(old, "count"), "4\n");

    let mut restored = Cluster::new(new);
    for id in 0..3 {
        let backup = cluster.path("ios.backup");
        restored.ios(new, &format!("restore {} --id {id} --data n{id}", backup.display()));
    }
    cluster.stop();
    restored.start(new);
    assert!(restored.ios(new, "ls -o simple") == keys, "the keys differ");
    restored.ios(new, "cluster upgrade");
    assert_permissions(&restored);
    restored.ios(new, &format!("lease revoke {}", restored.ios(new, "lease ls -o simple")));
    assert_eq!(restored.try_ios(new, "exists app/leased").0, 3);
    restored.stop();
}

/// Restores `backup` for three members, and starts each with its entry of `binaries`.
fn restore(backup: &Path, binaries: [&Path; 3]) -> Cluster {
    let mut cluster = Cluster::new(binaries[0]);
    for (id, binary) in (0..3).zip(binaries) {
        cluster.ios(binary, &format!("restore {} --id {id} --data n{id}", backup.display()));
        cluster.members.get_mut(id).binary = binary.to_owned();
    }
    cluster.start(binaries[0]);
    cluster
}

fn revision_of_write(cluster: &Cluster) -> u64 {
    let reply: serde_json::Value = serde_json::from_str(&cluster.ios(IOS.as_ref(), "put app/a 1 -o json")).unwrap();
    reply["revision"].as_u64().unwrap()
}

fn restart_all(cluster: &mut Cluster, binary: &Path) {
    for id in 0..3 {
        let member = cluster.members.get_mut(id);
        assert!(member.stop().unwrap().success(), "{}", member.log());
        member.binary = binary.to_owned();
    }
    cluster.start(binary);
}

#[test]
fn a_restored_cluster_can_be_rolled_back_in_place_only_if_an_old_member_starts_it() {
    let old: &Path = &old_binary();
    let new = Path::new(IOS);
    let original = start_old_cluster(old);
    original.ios(old, "backup ios.backup");
    let backup = original.path("ios.backup");

    // Both versions replay the start entry of a cluster with an old member in the same way.
    for binaries in [[old, old, old], [new, new, old]] {
        let mut cluster = restore(&backup, binaries);
        let first_revision = revision_of_write(&cluster);
        assert!(first_revision < LONG_REVISION_MIN);
        for (binary, writes) in [(new, 1), (old, 2)] {
            restart_all(&mut cluster, binary);
            assert_eq!(revision_of_write(&cluster), first_revision + writes);
        }
        cluster.stop();
    }

    let mut cluster = restore(&backup, [new; 3]);
    let revision = revision_of_write(&cluster);
    // The old binary rejects the directory, and leaves it intact. A backup is the way to roll back.
    assert!(cluster.members.get_mut(0).stop().unwrap().success());
    let (code, text) = cluster.try_ios(old, "serve --id 0 --data n0");
    assert!(code == 2 && text.contains(&format!("level {NEWEST_FEATURE_LEVEL}")), "{text}");
    cluster.members.get_mut(0).start(&[], &[]).unwrap();
    cluster.ios(new, "health --wait");
    cluster.ios(new, "backup ios.backup");
    let rolled_back = restore(&cluster.path("ios.backup"), [old; 3]);
    assert!(revision_of_write(&rolled_back) > revision);
    [rolled_back, cluster, original].into_iter().for_each(Cluster::stop);
}

/// Starts these members with `binary`. Stops them again after `check`.
fn run_members(cluster: &mut Cluster, ids: &[u8], binary: &Path, check: impl FnOnce(&Cluster)) {
    for id in ids {
        let member = cluster.members.get_mut(*id);
        member.binary = binary.to_owned();
        member.start(&[], &[]).unwrap();
    }
    check(cluster);
    ids.iter().for_each(|id| assert!(cluster.members.get_mut(*id).stop().unwrap().success()));
}

#[test]
fn quarantines_and_abandonments_of_the_old_version_stay_in_force() {
    let old: &Path = &old_binary();
    let new = Path::new(IOS);
    let mut cluster = start_old_cluster(old);
    (0..3).for_each(|id| assert!(cluster.members.get_mut(id).stop().unwrap().success()));
    let await_log =
        |cluster: &Cluster, id, text: &str| eventually(text, || cluster.members.get(id).log().contains(text));
    let await_quarantines =
        |cluster: &Cluster| (0..2).for_each(|id| await_log(cluster, id, "has taken its cluster over"));
    let mut abandoned_revision = 0;
    cluster.ios(old, "recover takeover n2 --accept-loss --dead n0,n1");
    run_members(&mut cluster, &[2], old, |cluster| abandoned_revision = revision_of_write(cluster));
    run_members(&mut cluster, &[2, 0, 1], old, await_quarantines);
    run_members(&mut cluster, &[0, 1], new, await_quarantines);

    // The old version still finds its quarantine, and then stores the abandonment.
    (0..2).for_each(|id| assert!(cluster.ios(old, &format!("recover resume n{id}")).contains("resumes")));
    run_members(&mut cluster, &[0, 1], old, |cluster| assert!(revision_of_write(cluster) > abandoned_revision));
    for binary in [new, old] {
        run_members(&mut cluster, &[0, 1, 2], binary, |cluster| {
            await_log(cluster, 2, "an operator has abandoned this takeover");
            let endpoint = cluster.members.get(0).client;
            cluster.ios(new, &format!("put app/a 1 --endpoints {endpoint}"));
        });
    }
}
