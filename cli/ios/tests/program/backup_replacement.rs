//! A new backup never destroys one that has other or later data. `cli/ios/compat/archive/replacement.rs` tests the same
//! with encryption and S3.

use crate::{
    copies::roll_back_disk,
    fixture::{
        Cluster, Process,
        archive::Archive,
        assert_success,
        backups::incompressible_bytes,
        dev::{dev_command, free_base_port},
        eventually, exit_code_and_output,
    },
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::{
    fs,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// A cluster with one key, and an empty directory for its backups.
fn start() -> (Cluster, Archive) {
    let cluster = Cluster::start(1, "");
    cluster.ios(&["put", "a", "1"]);
    let directory = cluster.root.path().join("backups");
    fs::create_dir(&directory).unwrap();
    (cluster, Archive { target: directory.display().to_string(), variables: Vec::new() })
}

fn files(backups: &Archive) -> Vec<PathBuf> {
    fs::read_dir(&backups.target).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn inspect(cluster: &Cluster, file: &Path, field: &str) -> u64 {
    let report: Value =
        serde_json::from_str(&cluster.ios(&["backup", "inspect", file.to_str().unwrap(), "--json"])).unwrap();
    report[field].as_u64().unwrap()
}

/// A number that `ios backup inspect` reports, for all files, in ascending order.
fn inspect_all(cluster: &Cluster, backups: &Archive, field: &str) -> Vec<u64> {
    let mut numbers: Vec<u64> = files(backups).iter().map(|file| inspect(cluster, file, field)).collect();
    numbers.sort_unstable();
    numbers
}

#[test]
fn the_backup_of_another_cluster_is_kept() {
    let (cluster, backups) = start();
    cluster.ios(&["put", "b", "1"]);
    backups.expect(&cluster, "backup TARGET/nightly", 0, "");
    // The new cluster has fewer keys, although its revision is higher.
    let new_cluster = Cluster::start(1, "");
    (0..5).for_each(|_| drop(new_cluster.ios(&["put", "c", "1"])));
    backups.expect(&new_cluster, "backup TARGET/nightly", 0, "the previous backup is kept as");
    // Later runs replace only the backup of their own cluster.
    assert!(!backups.expect(&new_cluster, "backup TARGET/nightly", 0, "").contains("warning"));
    assert_eq!(inspect(&cluster, &Path::new(&backups.target).join("nightly"), "keys"), 1);
    assert_eq!(inspect_all(&cluster, &backups, "keys"), [1, 2]);

    // The name for the first cluster's backup is taken by now.
    backups.expect(&cluster, "backup TARGET/nightly", 0, "is kept as");
    backups.expect(&new_cluster, "backup TARGET/nightly", 0, "is kept as");
    assert_eq!(inspect_all(&cluster, &backups, "keys"), [1, 1, 2, 2]);
}

#[test]
fn a_backup_with_a_later_state_is_kept() {
    let (mut cluster, backups) = start();
    cluster.kill(0);
    assert_success(
        &Command::new("cp").arg("-a").arg(cluster.data(0)).arg(cluster.root.path().join("old")).output().unwrap(),
    );
    cluster.start_member(0);
    cluster.ios(&["put", "b", "1"]);
    backups.expect(&cluster, "backup TARGET/ios.backup", 0, "revision 3");
    cluster.kill(0);
    roll_back_disk(&cluster, 0, cluster.root.path().join("old"));
    cluster.start_member(0);
    cluster.leader();
    backups.expect(&cluster, "backup TARGET/ios.backup", 0, "has a later state");
    assert_eq!(inspect_all(&cluster, &backups, "revision"), [2, 3]);

    // The kept file is not part of a series, so it is not pruned either.
    cluster.ios(&["put", "c", "1"]);
    cluster.ios(&["put", "d", "1"]);
    backups.expect(&cluster, "backup TARGET --keep 1", 0, "");
    assert_eq!(inspect_all(&cluster, &backups, "revision"), [2, 3, 4]);
}

#[test]
fn recover_build_keeps_the_backup_of_another_cluster() {
    let (cluster, backups) = start();
    backups.expect(&cluster, "backup TARGET/ios.backup", 0, "");
    let mut other = Cluster::start(1, "");
    other.ios(&["put", "b", "1"]);
    other.ios(&["put", "c", "1"]);
    other.kill(0);
    backups.expect(&other, "recover seal n0", 0, "");
    backups.expect(&other, "recover build n0 --to TARGET/ios.backup", 0, "is kept as");
    assert_eq!(inspect_all(&cluster, &backups, "keys"), [1, 2]);
}

#[test]
fn a_backup_in_another_format_is_kept() {
    let (cluster, backups) = start();
    let content = "{\"format\":\"ios-backup-99\"}\n";
    fs::write(Path::new(&backups.target).join("ios.backup"), content).unwrap();
    backups.expect(&cluster, "backup TARGET/ios.backup", 0, "its cluster and its revision are unknown");
    assert_eq!(fs::read_to_string(Path::new(&backups.target).join("ios.kept.backup")).unwrap(), content);
}

#[test]
fn pruning_trusts_the_header_of_a_file_over_its_name() {
    let (cluster, backups) = start();
    let other = Cluster::start(1, "");
    other.leader();
    let id = cluster.status(0).unwrap().cluster.unwrap();
    backups.expect(&other, &format!("backup TARGET/ios-20010101T000000Z-{id}.backup"), 0, "");
    backups.expect(&cluster, "backup TARGET --keep 1", 0, "");
    assert_eq!(inspect_all(&cluster, &backups, "keys"), [0, 1]);
}

/// Runs `ios backup` into `file`, and calls `meanwhile` with the unfinished file while the command is paused in the
/// middle of its copy. Returns the exit code.
fn interrupt_backup(cluster: &Cluster, file: &Path, meanwhile: impl FnOnce(&Path)) -> Option<i32> {
    let mut command = cluster.command(&["backup", file.to_str().unwrap(), "--timeout", "20s"]);
    let mut backup = Process::start(command.stdout(Stdio::null()));
    let pid = Pid::from_child(&backup.0);
    let part = file.with_added_extension(format!("{}.part", backup.0.id()));
    eventually("the copy has begun", || part.metadata().is_ok_and(|part| part.len() > 100));
    kill_process(pid, Signal::STOP).unwrap();
    meanwhile(&part);
    kill_process(pid, Signal::CONT).unwrap();
    backup.wait_for_exit().0
}

/// Adds eight keys, so that a backup takes long enough to be interrupted.
fn add_large_values(cluster: &Cluster) {
    let store = iosdb_client::Store::new(cluster.client_addresses(), crate::fixture::TIMEOUT).unwrap();
    (0..8).for_each(|key| _ = store.put(key.to_string(), incompressible_bytes(key, 1 << 19)).unwrap());
}

#[test]
fn a_file_that_appears_during_the_copy_is_not_destroyed() {
    let (cluster, backups) = start();
    add_large_values(&cluster);
    let (other, other_backups) = start();
    other_backups.expect(&other, "backup TARGET/ios.backup", 0, "");
    let file = Path::new(&backups.target).join("ios.backup");
    let exit_code = interrupt_backup(&cluster, &file, |_| _ = fs::copy(&files(&other_backups)[0], &file).unwrap());
    assert_eq!((exit_code, inspect_all(&cluster, &backups, "keys")), (Some(0), vec![1, 9]));

    let exit_code = interrupt_backup(&cluster, &file, |_| fs::write(&file, "notes").unwrap());
    assert_eq!((exit_code, fs::read_to_string(&file).unwrap().as_str()), (Some(1), "notes"));
}

#[test]
fn a_corrupted_copy_does_not_replace_the_previous_backup() {
    let (cluster, backups) = start();
    backups.expect(&cluster, "backup TARGET/ios.backup", 0, "");
    add_large_values(&cluster);
    let corrupt =
        |part: &Path| fs::File::options().write(true).open(part).unwrap().write_all_at(b"bit rot", 50).unwrap();
    assert_eq!(interrupt_backup(&cluster, &files(&backups)[0], corrupt), Some(4));
    assert_eq!(inspect_all(&cluster, &backups, "keys"), [1]);
}

#[test]
fn dev_does_not_overwrite_a_configuration_that_it_cannot_read() {
    let data = tempfile::tempdir().unwrap();
    let config = data.path().join("ios.toml");
    let latin_1 = b"# Z\xfcrich\n";
    fs::write(&config, latin_1).unwrap();
    let (exit_code, output) = exit_code_and_output(
        dev_command(free_base_port()).args(["-n", "1", "--data"]).arg(data.path()).args(["--", "true"]),
    );
    assert_eq!(fs::read(&config).unwrap(), latin_1);
    assert!(exit_code == 1 && output.contains("cannot read"), "{output}");
}
