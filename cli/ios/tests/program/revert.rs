//! `ios revert` with several prefixes, keys and patterns, against real members.

use crate::{
    fixture::{Cluster, Process, archive::Archive},
    undo::{assert_exit_and_output, cluster_after_transactions},
};
use iosdb_client::{Operation, Store, Transaction};
use iosdb_core::Revision;
use std::{
    io::{BufRead, BufReader},
    process::Stdio,
    time::Duration,
};

const MISTAKE: [&str; 4] = [
    "put r/ns/shop 1; put r/ns/shop2 1; put r/pods/shop/a 1; put r/db.io/dbs/shop/a 1; put r/maps/shop/a 1",
    "delete --prefix r/",
    "put r/maps/shop/a 2; put r/maps/shop/new 2",
    "put r/maps/other/new 2",
];
const UNDELETE: &str = "revert --key r/ns/shop --pattern r/*/shop/ --missing-only --to 2 --yes";
const AFTER_UNDELETE: &str = "r/db.io/dbs/shop/a, 1\nr/maps/other/new, 2\nr/maps/shop/a, 2\nr/maps/shop/new, 2\n\
                              r/ns/shop, 1\nr/pods/shop/a, 1\n";

fn connect(cluster: &Cluster) -> Store {
    Store::new(cluster.client_addresses(), Duration::from_secs(60)).unwrap()
}

#[test]
fn missing_keys_come_back_in_one_revision_and_a_repetition_changes_nothing() {
    let cluster = cluster_after_transactions(&MISTAKE);
    assert_exit_and_output(&cluster, &format!("{UNDELETE} --dry-run"), 0, "keep     r/maps/shop/a: it exists");
    assert_exit_and_output(&cluster, &format!("{UNDELETE} --dry-run --json"), 0, r#""planned_transactions":1"#);
    assert_exit_and_output(&cluster, UNDELETE, 0, "3 restored, 0 deleted, 0 left alone; now at revision 6");
    assert_exit_and_output(&cluster, UNDELETE, 0, "0 to restore, 0 to delete, 0 to leave alone, 1 to keep");
    assert_eq!(cluster.ios(&["ls"]), AFTER_UNDELETE);
    let overwrite = "revert r/maps/shop/ r/ns/ --exclude *shop2 --to 2 --yes";
    assert_exit_and_output(&cluster, overwrite, 0, "1 restored, 1 deleted, 0 left alone; now at revision 7");
}

#[test]
fn missing_keys_come_back_from_a_backup_and_from_an_archive_after_a_compaction() {
    for is_archive in [false, true] {
        let cluster = cluster_after_transactions(&MISTAKE[..1]);
        let target = cluster.root.path().join("saved").display().to_string();
        let archive = Archive { target: target.clone(), variables: Vec::new() };
        let follower = is_archive.then(|| archive.follow(&cluster, "--flush-every 100ms"));
        if !is_archive {
            cluster.ios(&["backup", &target]);
        }
        MISTAKE[1..].iter().for_each(|line| _ = cluster.ios(&["txn", line]));
        if follower.is_some() {
            archive.await_caught_up(&cluster);
        }
        cluster.ios(&["compact", "5"]);
        assert_exit_and_output(&cluster, UNDELETE, 4, "are compacted. To use a backup");
        let undelete = format!("{UNDELETE} --archive {target}");
        assert_exit_and_output(&cluster, &format!("{undelete} --pattern r/*/shpo/"), 4, "selects no key");
        assert_exit_and_output(&cluster, &undelete, 0, "3 restored, 0 deleted, 0 left alone; now at revision 6");
        assert_eq!(cluster.ios(&["ls"]), AFTER_UNDELETE);
    }
}

#[test]
fn an_argument_that_selects_nothing_is_an_error_and_changes_nothing() {
    let cluster = cluster_after_transactions(&MISTAKE);
    let before = cluster.ios(&["ls"]);
    for (arguments, code, expected_text) in [
        ("r/ns/ --pattern r/*/shpo/ --to 2", 4, "the pattern 'r/*/shpo/' selects no key at 2 or now"),
        ("r/ns/ --key r/ns/sho --to 2", 4, "the key 'r/ns/sho' selects no key"),
        ("r/ns/ r/*/shop/ --to 2", 4, "a * is a wildcard only in --pattern"),
        ("r/*/shop/ --to 2", 4, "a * is a wildcard only in --pattern"),
        ("r/ns/ --exclude r/ --to 2", 4, "selects no key"),
        ("--pattern r/*/shop/ --missing-only --to 3", 4, "selects no key at 3"),
        ("--pattern ** --to 2", 2, "--all"),
        ("r/ --exclude * --to 2", 2, "matches every key"),
        ("r/  --to 2", 2, "--all"),
        (r"--pattern r\n --to 2", 2, "backslash"),
        ("--all --key a --to 2", 2, "cannot be used with"),
    ] {
        assert_exit_and_output(&cluster, &format!("revert {arguments} --yes"), code, expected_text);
    }
    assert_eq!(cluster.ios(&["ls"]), before);
}

#[test]
fn a_single_prefix_keeps_its_meaning() {
    let cluster = cluster_after_transactions(&["put a*/1 1; put a*/2 1; put ab/1 1", "delete --prefix a"]);
    assert_exit_and_output(&cluster, "revert b/ --to 2 --yes", 0, "warning: the prefix 'b/' selects no key");
    assert_exit_and_output(&cluster, r"revert --pattern *\*/2 --to 2 --yes", 0, "1 restored");
    assert_exit_and_output(&cluster, "revert a* --to 2 --yes", 0, "1 restored");
    assert_eq!(cluster.ios(&["ls"]), "a*/1, 1\na*/2, 1\n");
}

/// Creates `count` keys with the prefix `k/` in descending order, `per_revision` at a time, and deletes them. Returns
/// the command that brings them back.
fn create_and_delete(cluster: &Cluster, count: usize, per_revision: usize, value_bytes: usize) -> String {
    let store = connect(cluster);
    let keys: Vec<String> = (0..count).rev().map(|number| format!("k/{number:05}")).collect();
    for keys in keys.chunks(per_revision) {
        let puts = keys.iter().map(|key| Operation::put(key, vec![b'v'; value_bytes]));
        store.commit(&puts.fold(Transaction::new(), Transaction::then)).unwrap();
    }
    let revision = store.put("marker", "").unwrap();
    cluster.ios(&["delete", "--prefix", "k/"]);
    format!("revert k/ --missing-only --to {revision} --yes")
}

/// The revision of the last write of each key with the prefix `k/`.
fn revisions(cluster: &Cluster) -> Vec<u64> {
    connect(cluster).range("k/").entries().unwrap().iter().map(|(_, value)| value.modified.0).collect()
}

#[test]
fn the_limit_of_the_member_decides_whether_a_revert_is_one_transaction() {
    for (settings, count, value_bytes, is_atomic) in [
        ("", 2000, 900, true),
        ("", 2000, 1100, false),
        ("", 2000, 4500, false),
        ("", 11_000, 1, false),
        ("[node]\nmax_request_bytes = \"4MiB\"\n", 2000, 1100, true),
        ("[node]\nmax_request_bytes = \"4KiB\"\n", 1000, 900, false),
    ] {
        let cluster = Cluster::start(1, settings);
        cluster.leader();
        let command = create_and_delete(&cluster, count, 100, value_bytes);
        let preview = if is_atomic { r#""planned_transactions":1,"# } else { "does not fit into one transaction" };
        assert_exit_and_output(&cluster, &format!("{command} --dry-run --json"), 0, preview);
        assert_exit_and_output(&cluster, &command, 0, &format!("{count} restored"));
        let revisions = revisions(&cluster);
        assert!(revisions.iter().rev().is_sorted(), "the oldest keys were not written first");
        assert_eq!(revisions.first() == revisions.last(), is_atomic, "{settings} {count} {value_bytes}");
    }
}

#[test]
fn a_transaction_that_is_rejected_despite_the_probe_is_split_only_after_a_warning() {
    let mut cluster = cluster_after_transactions(&[&format!("put k/1 1; put k/2 {}; put k/3 1", "v".repeat(5000))]);
    cluster.ios(&["delete", "--prefix", "k/"]);
    cluster.kill(0);
    cluster.edit_config(|text| text + "\n[node]\nmax_request_bytes = \"4KiB\"\n");
    cluster.start_member(0);
    cluster.leader();
    assert_exit_and_output(&cluster, "revert k/ --to 2 --yes", 3, "rejected as too large, so the revert takes several");
    assert_eq!(cluster.ios(&["ls"]), "k/1, 1\nk/3, 1\n");
}

#[test]
fn a_killed_revert_at_a_follower_has_written_the_oldest_keys_and_a_repetition_writes_the_rest() {
    const COUNT: usize = 100;
    let cluster = Cluster::start(3, "");
    let follower = cluster.client_address((cluster.leader() + 1) % 3);
    let command = format!("{} --endpoints {follower}", create_and_delete(&cluster, COUNT, 1, 110_000));
    let mut watch = connect(&cluster).watch("k/").unwrap();
    let mut revert = cluster.command(&command.split(' ').collect::<Vec<_>>());
    let mut revert = Process::start(revert.env("IOS_TIMEOUT", "20s").stdout(Stdio::null()).stderr(Stdio::piped()));
    watch.next().unwrap().unwrap();
    revert.0.kill().unwrap();
    let mut notices = BufReader::new(revert.0.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(notices.any(|line| line.contains("does not fit into one transaction, and takes 100")));

    assert_exit_and_output(&cluster, &command, 0, " to restore, 0 to delete, 0 to leave alone");
    let revisions = revisions(&cluster);
    assert!(revisions.len() == COUNT && revisions.is_sorted_by(|newer, older| newer > older), "{revisions:?}");
}

#[test]
fn a_revert_from_the_oldest_revision_says_that_it_is_neither_atomic_nor_in_order() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let command = create_and_delete(&cluster, 30, 1, 100_000);
    let store = connect(&cluster);
    let target: u64 = command.split(' ').find_map(|word| word.parse().ok()).unwrap();
    store.compact(Revision(target + 1)).unwrap();
    for warning in ["does not fit into one transaction", "restored in alphabetical order"] {
        assert_exit_and_output(&cluster, &format!("{command} --dry-run"), 0, warning);
    }
    assert_exit_and_output(&cluster, &command, 0, "30 restored");
}
