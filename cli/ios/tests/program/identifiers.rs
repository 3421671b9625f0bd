//! Identifiers that a client keeps must mean nothing to the cluster that replaces the one that has issued them.

use crate::fixture::{Cluster, backups::restore_cluster, exit_code_and_output};
use rustix::process::Signal;
use std::{collections::BTreeSet, fs};

fn leases(cluster: &Cluster) -> BTreeSet<String> {
    cluster.ios(&["lease", "ls", "-o", "simple"]).split_whitespace().map(str::to_owned).collect()
}

/// Grants a few leases, and returns all leases of the cluster.
fn grant_leases(cluster: &Cluster) -> BTreeSet<String> {
    for _ in 0..8 {
        cluster.ios(&["lease", "grant", "1h"]);
    }
    leases(cluster)
}

fn assert_unknown(cluster: &Cluster, earlier: &BTreeSet<String>) {
    let current = leases(cluster);
    assert!(current.is_disjoint(earlier), "{current:?} repeats ids of {earlier:?}");
    let (code, text) = exit_code_and_output(&mut cluster.command(&["lease", "revoke", earlier.first().unwrap()]));
    assert_eq!(code, 3, "{text}");
}

/// The directory is formatted only once, as in a container image, so both clusters even have the same id.
#[test]
fn a_cluster_that_restarts_empty_does_not_repeat_lease_ids() {
    let mut cluster = Cluster::prepare(1, "");
    let directory = cluster.files_directory(0);
    let identity = fs::read(directory.join("identity")).unwrap();
    cluster.start_member(0);
    let earlier = grant_leases(&cluster);
    cluster.signal(0, Signal::TERM);
    cluster.wait(0);

    for entry in fs::read_dir(directory.join("log")).unwrap().chain(fs::read_dir(directory.join("snap")).unwrap()) {
        fs::remove_file(entry.unwrap().path()).unwrap();
    }
    fs::write(directory.join("identity"), identity).unwrap();
    cluster.start_member(0);
    assert_eq!(grant_leases(&cluster).len(), earlier.len());
    assert_unknown(&cluster, &earlier);
}

#[test]
fn a_restored_cluster_does_not_repeat_lease_ids_and_keeps_its_own_across_restarts() {
    let original = Cluster::start(1, "");
    grant_leases(&original);
    let backup = original.root.path().join("ios.backup");
    original.ios(&["backup", backup.to_str().unwrap()]);
    let earlier = grant_leases(&original);

    let mut restored = restore_cluster(1, &backup, &[]);
    let granted = grant_leases(&restored);
    assert_eq!(granted.len(), earlier.len());
    assert_unknown(&restored, &earlier);
    restored.kill(0);
    restored.start_member(0);
    assert_eq!(leases(&restored), granted);
}
