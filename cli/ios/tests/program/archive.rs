//! `ios backup --follow` into a directory, and the commands that read the archive. `cli/ios/compat/archive/` tests
//! archives in S3.

use crate::{
    copies,
    fixture::{
        Cluster, Process,
        archive::{Archive, time_between_writes},
        eventually, exit_code_and_output,
    },
};
use iosdb_store::archive::Object;
use std::{fs, path::PathBuf, process::Command};

const FLUSH_OFTEN: &str = "--flush-every 50ms";

fn start_with_archive(settings: &str) -> (Cluster, Archive) {
    let cluster = Cluster::start(1, settings);
    cluster.ios(&["put", "conf/a", "first"]);
    let target = cluster.root.path().join("archive").display().to_string();
    (cluster, Archive { target, variables: Vec::new() })
}

fn archive_objects(archive: &Archive) -> impl Iterator<Item = (Object, PathBuf)> {
    let entries = fs::read_dir(&archive.target).unwrap().map(Result::unwrap);
    entries.filter_map(|entry| Some((Object::parse(entry.file_name().to_str()?)?.1, entry.path())))
}

/// The values that `ios history` prints in its last column, joined by spaces.
fn history_values(cluster: &Cluster, archive: &Archive, options: &str) -> String {
    let text = archive.expect(cluster, &format!("history --archive TARGET {options}"), 0, "unverified");
    let rows = text.lines().filter(|line| line.contains("unverified"));
    rows.filter_map(|row| row.split_whitespace().last()).collect::<Vec<_>>().join(" ")
}

#[test]
fn compacted_values_can_be_read_from_the_archive() {
    let (mut cluster, archive) = start_with_archive("");
    let writer = archive.follow(&cluster, FLUSH_OFTEN);
    cluster.ios(&["put", "conf/a", "second"]);
    cluster.ios(&["put", "leased", "1", "--ttl", "1h"]);
    let before = time_between_writes();
    let export = cluster.ios(&["export"]);
    drop(writer);
    cluster.ios(&["put", "conf/a", "third"]);
    cluster.kill(0);
    cluster.start_member(0);
    let writer = archive.follow(&cluster, "--flush-every 50ms --every 1ms");
    cluster.ios(&["put", "conf/b", "new"]);
    cluster.ios(&["compact", "6"]);
    archive.await_caught_up(&cluster);
    eventually("there are further bases", || archive.inspect(&cluster)["bases"].as_u64() > Some(2));
    drop(writer);

    archive.expect(&cluster, "backup inspect TARGET", 0, "complete and intact");
    archive.expect(&cluster, "get conf/a --at 3", 4, "compacted");
    archive.expect(&cluster, &format!("revert conf/ --to {before} --archive TARGET --yes"), 0, "conf/b");
    assert_eq!(cluster.ios(&["ls", "conf/"]), "conf/a, second\n");

    cluster.kill(0);
    archive.expect(&cluster, "get conf/a --at 3 --archive TARGET", 0, "second");
    archive.expect(&cluster, "get --prefix conf/ --archive TARGET", 0, "third");
    archive.expect(&cluster, "get conf/a --at 1d --archive TARGET", 4, "it begins at");
    archive.expect(&cluster, "get conf/a --at 0s --archive TARGET", 4, "it ends at");
    archive.expect(&cluster, "history conf/a --from 0s --archive TARGET", 3, "the archive ends at");
    archive.expect(&cluster, &format!("export --at {before} --archive TARGET"), 0, &export);
    assert_eq!(history_values(&cluster, &archive, "conf/a"), "third second first");
    assert_eq!(history_values(&cluster, &archive, &format!("--prefix conf/ --from {before}")), "new third");
    assert_eq!(history_values(&cluster, &archive, "--prefix conf/ --to 5 --limit 1"), "third");
    let restored_cluster = archive.restore(3, &format!("--at {before}"));
    assert_eq!(restored_cluster.ios(&["ls"]), "conf/a, second\nleased, 1\n");
}

#[test]
fn archiving_continues_after_a_restore() {
    let (mut cluster, archive) = start_with_archive("");
    let old_cluster_id = cluster.status(0).unwrap().cluster.unwrap();
    let writer = archive.follow(&cluster, "--flush-every 50ms --timeout 3s");
    cluster.ios(&["put", "conf/a", "mistake"]);
    archive.await_caught_up(&cluster);
    cluster.kill(0);
    let time_between_clusters = time_between_writes();
    fs::remove_dir_all(cluster.data(0)).unwrap();
    let restore = format!("restore TARGET --at 2 --data {}", cluster.data(0).display());
    let printed = archive.expect(&cluster, &restore, 0, &format!("source: the cluster {old_cluster_id}"));
    assert!(printed.contains("authentication is off"), "{printed}");
    cluster.start_member(0);
    archive.expect(&cluster, "put conf/a new", 0, "OK");
    archive.await_caught_up(&cluster);
    drop(writer);
    drop(archive.follow(&cluster, "--flush-every 50ms --keep-for 1ms"));
    archive.expect(&cluster, "backup inspect TARGET", 0, &old_cluster_id.to_string());
    for (options, value) in [("", "new"), ("--at 2", "first"), (&format!("--timeline {old_cluster_id}"), "mistake")] {
        archive.expect(&cluster, &format!("get conf/a --archive TARGET {options}"), 0, value);
    }
    for at in [&time_between_clusters, "1000"] {
        archive.expect(&cluster, &format!("get conf/a --archive TARGET --at {at}"), 4, "between two timelines");
    }
    let history = history_values(&cluster, &archive, "conf/a");
    assert!(history.starts_with("new") && history.ends_with("mistake first"), "{history}");
}

#[test]
fn a_backup_with_a_wrong_date_or_of_an_unrelated_cluster_is_not_taken_for_the_newest() {
    let (cluster, archive) = start_with_archive("");
    let (unrelated_cluster, unrelated_archive) = start_with_archive("");
    // High revisions, as after a restore or an import, do not make a cluster a successor.
    unrelated_archive.expect(&unrelated_cluster, "backup TARGET/", 0, "");
    let restored_cluster = unrelated_archive.restore(1, "");
    let create = "backup TARGET/ios-21000101T000000Z.backup";
    let restore = "restore TARGET --data new";
    archive.expect(&cluster, "backup TARGET/", 0, "");
    archive.expect(&cluster, create, 0, "");
    archive.expect(&cluster, restore, 4, "has a wrong date");
    restored_cluster.ios(&["put", "conf/a", "foreign"]);
    archive.expect(&restored_cluster, create, 0, "");
    archive.expect(&cluster, restore, 4, "Choose one with --timeline");
    drop(archive.follow(&cluster, FLUSH_OFTEN));
    for line in [restore, "backup inspect TARGET"] {
        archive.expect(&cluster, line, 4, "Choose one with --timeline");
    }
    let id = cluster.status(0).unwrap().cluster.unwrap();
    archive.expect(&cluster, &format!("get conf/a --archive TARGET --timeline {id}"), 0, "first");
}

#[test]
fn a_cluster_that_has_lost_its_data_is_archived_beside_its_predecessor() {
    let (cluster, archive) = start_with_archive("");
    drop(archive.follow(&cluster, FLUSH_OFTEN));
    let empty_cluster = Cluster::start(1, "");
    empty_cluster.ios(&["put", "conf/a", "after the loss"]);
    let read = |cluster: &Cluster| {
        format!("get conf/a --archive TARGET --timeline {}", cluster.status(0).unwrap().cluster.unwrap())
    };
    let follow = "backup --follow TARGET --flush-every 50ms --keep-for 1ms";
    let _writer = Process::start(&mut archive.command(&empty_cluster, follow));
    eventually("the new cluster is archived", || {
        exit_code_and_output(&mut archive.command(&cluster, &read(&empty_cluster))).1.contains("after the loss")
    });
    archive.expect(&cluster, &read(&cluster), 0, "first");
    for line in ["restore TARGET --data new", "get conf/a --archive TARGET"] {
        archive.expect(&cluster, line, 4, "Choose one with --timeline");
    }
}

#[test]
fn a_restored_cluster_warns_until_it_is_archived_again() {
    let (cluster, archive) = start_with_archive("");
    drop(archive.follow(&cluster, "--flush-every 50ms --warn-after 1s"));
    let restored_cluster = archive.restore(1, "");
    let warns = || exit_code_and_output(&mut restored_cluster.command(&["doctor"])).1.contains("a backup is overdue");
    eventually("the cluster warns", warns);
    let _writer = archive.follow(&restored_cluster, FLUSH_OFTEN);
    eventually("the warning ends", || !warns());
}

#[test]
fn restore_drill_does_not_supersede_the_archived_cluster() {
    let (cluster, archive) = start_with_archive("");
    let mut writer = archive.follow(&cluster, FLUSH_OFTEN);
    let restored = archive.restore(1, "");
    let _drill_writer = archive.follow(&restored, FLUSH_OFTEN);
    eventually("the drill is archived", || archive_objects(&archive).any(|(object, _)| object.end().revision.0 > 2));
    time_between_writes();
    cluster.ios(&["put", "conf/a", "second"]);
    writer.stop(rustix::process::Signal::TERM);
    archive.expect(&cluster, "restore TARGET --data new", 4, "Choose one with --timeline");
}

#[test]
fn a_corrupted_or_missing_segment_is_never_skipped() {
    let (cluster, archive) = start_with_archive("");
    let writer = archive.follow(&cluster, FLUSH_OFTEN);
    for value in ["second", "third"] {
        cluster.ios(&["put", "conf/a", value]);
        archive.await_caught_up(&cluster);
    }
    drop(writer);
    let with_revision = |revision| {
        let has_revision = |object: &Object| match object {
            Object::Segment(segment) => segment.start.revision.0 < revision && revision <= segment.end.revision.0,
            Object::Base(_) => false,
        };
        archive_objects(&archive).find(|(object, _)| has_revision(object)).unwrap().1
    };
    let segment = with_revision(3);
    let other_segment_bytes = fs::read(with_revision(4)).unwrap();
    for (content, reason) in
        [(&other_segment_bytes[..], "is corrupted"), (&fs::read(&segment).unwrap()[..30], "is cut off")]
    {
        fs::write(&segment, content).unwrap();
        for line in ["backup inspect TARGET", "restore TARGET --id 0 --data new"] {
            archive.expect(&cluster, line, 4, &format!("{} {reason}", segment.display()));
        }
    }
    fs::remove_file(segment).unwrap();
    archive.expect(&cluster, "backup inspect TARGET", 4, "\ngap ");
    archive.expect(&cluster, "restore TARGET --id 0 --data new", 4, "The last state before the gap is --at 2");
    archive.expect(&cluster, "history conf/a --archive TARGET", 0, "has a gap");
    assert!(!cluster.root.path().join("new").exists());
    let _writer = archive.follow(&cluster, FLUSH_OFTEN);
    archive.expect(&cluster, "get conf/a --archive TARGET", 0, "third");
    archive.expect(&cluster, "get conf/a --archive TARGET --at 3", 4, "it has a gap");
}

#[test]
fn running_archive_writer_replaces_a_corrupted_base() {
    let (cluster, archive) = start_with_archive("");
    let _writer = archive.follow(&cluster, "--flush-every 50ms --warn-after 1s");
    archive.survive_corrupted_bases(&cluster);
}

#[test]
fn pruning_deletes_old_objects_and_no_other_file() {
    let (cluster, archive) = start_with_archive("");
    drop(archive.follow(&cluster, FLUSH_OFTEN));
    let old_objects: Vec<_> = archive_objects(&archive).collect();
    let unrelated_file = PathBuf::from(&archive.target).join("notes.base");
    fs::write(&unrelated_file, "of somebody else").unwrap();
    cluster.ios(&["put", "conf/a", "second"]);
    let writer = archive.follow(&cluster, "--flush-every 50ms --every 1s --keep-for 1s");
    eventually("the old objects are gone", || old_objects.iter().all(|(_, path)| !path.exists()));
    drop(writer);
    assert!(unrelated_file.exists());
    archive.expect(&cluster, "get conf/a --archive TARGET", 0, "second");
}

#[test]
fn cluster_restarted_from_a_rolled_back_disk_does_not_corrupt_the_archive() {
    let (cluster, archive) = lose_archived_write(copies::roll_back_disk);
    let mut writer = Process::start(&mut archive.command(&cluster, "backup --follow TARGET --every 1ms"));
    assert_eq!(writer.wait_for_exit().0, Some(2));
    assert_eq!(archive.expect(&cluster, "get --prefix conf/ --archive TARGET", 0, ""), "conf/a, lost\n");
}

/// The archive ends at a revision that the cluster has skipped.
#[test]
fn the_archive_continues_after_a_gap_if_a_cluster_resumes_from_an_old_copy() {
    let (cluster, archive) = lose_archived_write(copies::roll_back);
    let _writer = archive.follow(&cluster, FLUSH_OFTEN);
    archive.await_caught_up(&cluster);
    let expected = cluster.ios(&["get", "--prefix", "conf/"]);
    assert_eq!(archive.expect(&cluster, "get --prefix conf/ --archive TARGET", 0, ""), expected);
    archive.expect(&cluster, "get conf/a --at 3 --archive TARGET", 0, "lost");
}

fn lose_archived_write(roll_back: fn(&Cluster, u8, PathBuf)) -> (Cluster, Archive) {
    let (mut cluster, archive) = start_with_archive("");
    drop(archive.follow(&cluster, FLUSH_OFTEN));
    let data = cluster.data(0);
    let copy = cluster.root.path().join("copy");
    cluster.kill(0);
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
    cluster.start_member(0);
    archive.expect(&cluster, "put conf/a lost", 0, "OK");
    drop(archive.follow(&cluster, FLUSH_OFTEN));
    cluster.kill(0);
    roll_back(&cluster, 0, copy);
    cluster.start_member(0);
    for line in ["put conf/b 1", "put conf/c 1"] {
        archive.expect(&cluster, line, 0, "OK");
    }
    (cluster, archive)
}

/// The file name of the backup has a date in the year 2100. The backup is used only if its content is the newest state.
#[test]
fn a_backup_with_a_later_date_is_ignored_if_the_archive_has_a_newer_state() {
    let (cluster, archive) = start_with_archive("");
    let writer = archive.follow(&cluster, FLUSH_OFTEN);
    let backup = "backup TARGET/ios-21000101T000000Z.backup";
    archive.expect(&cluster, backup, 0, "revision 2");
    cluster.ios(&["put", "conf/a", "second"]);
    archive.await_caught_up(&cluster);
    drop(writer);
    archive.expect(&cluster, "get conf/a --archive TARGET", 0, "second");
    cluster.ios(&["put", "conf/a", "third"]);
    archive.expect(&cluster, backup, 0, "revision 4");
    archive.expect(&cluster, "get conf/a --archive TARGET", 0, "third");
}

/// The values exceed the 128 MiB of history that one replay of the archive keeps in memory.
#[test]
#[ignore = "nightly"]
fn a_history_that_needs_several_replays_has_each_change_once() {
    let (cluster, archive) = start_with_archive("");
    let writer = archive.follow(&cluster, FLUSH_OFTEN);
    fs::write(cluster.root.path().join("value"), vec![b'v'; 1_500_000]).unwrap();
    for _ in 0..96 {
        archive.expect(&cluster, "put conf/a --file value", 0, "OK");
    }
    archive.await_caught_up(&cluster);
    drop(writer);
    let text = archive.expect(&cluster, "history conf/a --archive TARGET", 0, "(1500000 bytes)");
    let revisions: Vec<u64> = text.lines().filter_map(|row| row.split(' ').next()?.parse().ok()).collect();
    assert_eq!(revisions, Vec::from_iter((2..=98).rev()));
}

#[test]
fn a_graceful_shutdown_stores_the_last_changes() {
    let (cluster, archive) = start_with_archive("");
    let mut writer = Process::start(&mut archive.command(&cluster, "backup --follow TARGET --flush-every 1h"));
    eventually("there is a base", || archive.inspect(&cluster)["bases"] == 1);
    cluster.ios(&["put", "conf/a", "last"]);
    writer.stop(rustix::process::Signal::TERM);
    archive.expect(&cluster, "get conf/a --archive TARGET", 0, "last");
}

#[test]
#[cfg(not(feature = "backup-extras"))]
fn a_build_without_s3_and_encryption_rejects_them_before_it_does_anything() {
    // No member runs, so a command that tried to connect first would exit with a different code.
    let cluster = crate::fixture::backups::unformatted_cluster(1);
    let archive = Archive { target: "s3://bucket/ios".to_owned(), variables: Vec::new() };
    fs::write(cluster.root.path().join("encrypted"), "age-encryption.org/v1\n").unwrap();
    for line in [
        "backup TARGET",
        "backup TARGET --every 1h",
        "backup TARGET --follow",
        "backup new/ --recipient age1key",
        "backup inspect encrypted",
        "get a --archive TARGET",
        "revert a --to 1 --archive TARGET",
        "recover build old --to TARGET",
        "restore TARGET --data new",
        "restore encrypted --data new",
        "restore encrypted --data new --identity key",
    ] {
        archive.expect(&cluster, line, 2, "run: cargo build --release --features backup-extras");
        assert!(!cluster.root.path().join("new").exists(), "{line}");
    }
}
