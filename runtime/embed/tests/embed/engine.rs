//! Tests the engine without the key-value store: its dependencies, health checks, settings and backups.

use crate::{Site, assert_fails, eventually, transfer};
use bank::Bank;
use iosdb_embed::{ClusterFile, Start};
use std::{
    collections::BTreeSet,
    fs,
    io::{Read, Write},
    net::TcpStream,
    process::Command,
};

#[test]
fn the_crate_compiles_at_most_106_packages() {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args("tree --offline -p iosdb-embed -e normal,build --prefix none".split(' '));
    cargo.current_dir(env!("CARGO_MANIFEST_DIR")).env("CARGO_RESOLVER_FEATURE_UNIFICATION", "selected");
    let output = cargo.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8(output.stdout).unwrap();
    let packages: BTreeSet<Vec<&str>> = tree.lines().map(|line| line.split(' ').take(2).collect()).collect();
    assert!(tree.contains("rustls") && packages.len() <= 106, "{}: {packages:?}", packages.len());
}

#[test]
fn health_and_metrics_follow_the_quorum() {
    let site = Site::new(2, "");
    let first = site.start::<Bank>(0, Start::Bootstrap).unwrap();
    assert_fails(first.ready(), "leader-known: no leader is known");
    let second = site.start::<Bank>(1, Start::Bootstrap).unwrap();
    first.propose(transfer(1, 2, 10)).unwrap().unwrap();
    eventually(|| first.ready().and(first.health()).ok());
    let page = first.metrics().unwrap();
    for line in ["ios_members 2", "ios_has_leader 1", "ios_tls_reload_failures_total 0"] {
        assert!(page.lines().any(|other| other == line), "{line}\n{page}");
    }
    second.stop().unwrap();
    assert_fails(second.metrics(), "this member has stopped");
    eventually(|| first.health().err());
    assert!(first.metrics().unwrap().contains("ios_peers_connected 0\n"));
}

#[test]
fn http_gets_an_explanation() {
    let site = Site::new(1, "");
    let _member = site.start::<Bank>(0, Start::Bootstrap).unwrap();
    let mut socket = TcpStream::connect(&site.config.file.members[0].client).unwrap();
    let mut response = String::new();
    socket.write_all(b"GET /health HTTP/1.1\r\nHost: h\r\n\r\n").unwrap();
    socket.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 501 ") && response.contains("only the native protocol"), "{response}");
}

#[test]
fn settings_of_the_store_are_rejected() {
    let mut site = Site::new(1, "");
    let member = fs::read_to_string(site.path("ios.toml")).unwrap();
    for (table, key, value) in [
        ("", "metrics", "'127.0.0.1:1'"),
        ("", "listen_metrics", "'127.0.0.1:1'"),
        ("[cluster]", "history_bytes", "'77MiB'"),
        ("[node]", "etcd_version", "'3.6.5'"),
        ("[node]", "bcrypt_cost", "4"),
        ("[node]", "history_time", "'1s'"),
        ("[node]", "calls_max", "7"),
        ("[node]", "max_request_bytes", "'2MiB'"),
        ("[node]", "max_txn_ops", "7"),
    ] {
        site.config.file = ClusterFile::parse("", &format!("{member}{table}\n{key} = {value}\n")).unwrap();
        assert_fails(site.start::<Bank>(0, Start::Bootstrap), &format!("only `ios serve` honours {key};"));
    }
    assert!(!site.path("n0").exists());
}

#[test]
fn a_backup_of_another_cluster_is_kept() {
    let lost = Site::new(1, "");
    let member = lost.start::<Bank>(0, Start::Bootstrap).unwrap();
    member.propose(transfer(1, 2, 10)).unwrap().unwrap();
    member.backup(lost.path("backup")).unwrap();
    let previous = fs::read(lost.path("backup")).unwrap();
    let new = Site::new(1, "");
    new.start::<Bank>(0, Start::Bootstrap).unwrap().backup(lost.path("backup")).unwrap();
    assert_ne!(fs::read(lost.path("backup")).unwrap(), previous);
    let mut files = fs::read_dir(lost.path("")).unwrap().map(|entry| entry.unwrap().path());
    assert!(files.any(|file| fs::read(file).is_ok_and(|content| content == previous)));
}

#[test]
fn a_backup_replaces_only_a_backup_and_corruption_is_found() {
    let site = Site::new(1, "");
    let member = site.start::<Bank>(0, Start::Bootstrap).unwrap();
    assert_fails(member.backup(site.path("ios.toml")), "exists and is not a backup");
    assert_fails(member.backup(site.path("missing/backup")), "cannot write");
    for _ in 0..2 {
        member.propose(transfer(1, 2, 10)).unwrap().unwrap();
        member.backup(site.path("backup")).unwrap();
    }
    assert_eq!(fs::read_dir(site.path("")).unwrap().count(), 3, "no temporary file remains");
    let copy = Site::new(1, "");
    let bytes = fs::read(site.path("backup")).unwrap();
    fs::write(site.path("short"), &bytes[..bytes.len() - 20]).unwrap();
    assert_fails(copy.start::<Bank>(0, Start::Restore(site.path("short"))), "cannot be read to its end");
    assert_fails(copy.start::<Bank>(0, Start::Restore(site.path("ios.toml"))), "is not a backup");
    assert_eq!(copy.start::<Bank>(0, Start::Restore(site.path("backup"))).unwrap().query(1).unwrap(), 80);
}
