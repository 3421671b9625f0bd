//! Tests that a restore or an import that would exceed the quota says so before it changes anything.

use crate::fixture::{
    Cluster, IOS, Process,
    backups::unformatted_cluster,
    clean_environment, eventually, exit_code_and_output,
    import::{Import, current_revision, one_member_cluster},
    unique_loopback_address,
};
use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

/// A cluster whose state has about 100,000 bytes, half of them in a key with a lease.
fn filled_cluster() -> Cluster {
    let cluster = one_member_cluster();
    let lease = cluster.ios(&["lease", "grant", "1h"]);
    cluster.ios(&["put", "leased", &"v".repeat(50_000), "--lease", lease.trim()]);
    cluster.ios(&["put", "plain", &"v".repeat(50_000)]);
    cluster
}

fn back_up(cluster: &Cluster) -> String {
    let file = cluster.root.path().join("backup").display().to_string();
    cluster.ios(&["backup", &file]);
    file
}

fn cluster_with_quota(bytes: u64) -> Cluster {
    let cluster = Cluster::start(1, &format!("[node]\nmax_state_bytes = {bytes}\n"));
    cluster.leader();
    cluster
}

#[track_caller]
fn assert_rejected((code, text): (i32, String)) {
    assert!(code == 4 && text.contains("nothing was") && text.contains("the quota"), "{code}: {text}");
}

#[test]
fn a_restore_above_the_quota_writes_nothing_unless_the_operator_insists() {
    let source = filled_cluster();
    let backup = back_up(&source);
    let machine = unformatted_cluster(1);
    let data = machine.data(0);
    let restore = |quota: &str, options: &[&str]| {
        let _ = fs::remove_dir_all(&data);
        let mut command = machine.command(&["restore", &backup, "--data", data.to_str().unwrap()]);
        exit_code_and_output(command.args(options).env("IOS_NODE_MAX_STATE_BYTES", quota))
    };
    for options in [&[][..], &["--for-etcd"]] {
        assert_rejected(restore("90000", options));
        assert!(!data.exists());
    }
    for (quota, options, warning) in [
        ("90000", &["--ignore-quota"][..], Some("NOSPACE")),
        ("90000", &["--drop-leases"], None),
        ("110000", &[], Some("nearly fills the quota")),
        ("130000", &[], None),
    ] {
        let (code, text) = restore(quota, options);
        assert!(code == 0 && data.exists(), "{text}");
        assert!(warning.map_or(!text.contains("the quota"), |warning| text.contains(warning)), "{quota}: {text}");
    }
}

fn ios_etcd(data: &Path) -> Command {
    let host = unique_loopback_address();
    let mut command = Command::new(IOS);
    clean_environment(&mut command);
    command.args(["etcd", "--quota-backend-bytes=90000", "--data-dir"]).arg(data);
    command.args(["listen-client-urls", "advertise-client-urls"].map(|flag| format!("--{flag}=http://{host}:2379")));
    command
        .args(["listen-peer-urls", "initial-advertise-peer-urls"].map(|flag| format!("--{flag}=http://{host}:2380")));
    command
}

#[test]
fn ios_etcd_checks_a_restored_directory_against_its_flags() {
    let source = filled_cluster();
    let data = source.root.path().join("restored");
    source.ios(&["restore", &back_up(&source), "--for-etcd", "--data", data.to_str().unwrap()]);
    let identity = data.join("member/ios/identity");
    let log = source.root.path().join("etcd.log");
    let mut rejected = Process::start(ios_etcd(&data).stderr(fs::File::create(&log).unwrap()));
    assert_rejected((rejected.wait_for_exit().0.unwrap(), fs::read_to_string(&log).unwrap()));
    assert!(!identity.exists());

    let _member = Process::start(ios_etcd(&data).env("IOS_IGNORE_QUOTA", "true").stderr(Stdio::null()));
    eventually("the directory is converted", || identity.exists());
}

#[test]
fn an_import_of_a_file_counts_what_it_adds_and_what_it_replaces() {
    let source = one_member_cluster();
    for key in ["a", "b"] {
        source.ios(&["put", key, &"v".repeat(40_000)]);
    }
    let file = source.root.path().join("export").display().to_string();
    fs::write(&file, source.ios(&["export"])).unwrap();
    let target = cluster_with_quota(100_000);
    target.ios(&["put", "0", &"v".repeat(40_000)]);
    assert_rejected(exit_code_and_output(&mut target.command(&["import", &file])));
    assert_eq!(current_revision(&target), 2);
    assert_eq!(target.ios(&["import", &file, "--replace", "--all"]), "2 keys written, 1 deleted\n");
    assert_eq!(target.ios(&["import", &file]), "2 keys written\n");
}

#[test]
fn an_import_from_etcd_above_the_quota_writes_nothing() {
    let source = filled_cluster();
    let url = format!("http://{}", source.etcd_address(0));
    let small = cluster_with_quota(90_000);
    let mut rejected = Process::start(small.command(&["import", "--etcd", &url]).stderr(Stdio::piped()));
    let code = rejected.wait_for_exit().0.unwrap();
    assert_rejected((code, std::io::read_to_string(rejected.0.stderr.take().unwrap()).unwrap()));
    assert_eq!(current_revision(&small), 1);

    // The cheap estimate exceeds this quota, but the data does not.
    Import::start(&cluster_with_quota(101_000), &url, &[]).expect("2 keys are copied");
}
