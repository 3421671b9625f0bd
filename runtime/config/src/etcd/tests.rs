//! Tests of the translation of etcd's flags, and of their reference page.

use super::{table::TABLE, *};
use expect_test::{expect, expect_file};
use std::fs;

/// Words that begin with `ETCD_` are variables.
fn read(line: &str) -> Result<Flags, ConfigError> {
    let (variables, words): (Vec<_>, Vec<_>) =
        line.split_whitespace().map(String::from).partition(|it| it.starts_with("ETCD_"));
    let variables =
        variables.iter().map(|it| it.split_once('=').unwrap()).map(|(name, value)| (name.into(), value.into()));
    Flags::read(&words, &variables.collect::<Vec<_>>())
}

fn translate(line: &str) -> Result<(NodeId, ClusterFile, Ports), ConfigError> {
    let flags = read(line)?;
    let (id, cluster) = flags.initial_cluster()?;
    Ok((id, flags.cluster_file(id, &cluster)?, flags.ports(&cluster.0[&id].urls[0])?))
}

#[test]
fn flags_have_one_dash_or_two_and_override_variables() {
    let flags =
        read("ETCD_NAME=a ETCD_DATA_DIR= ETCD_PORT=1 -unsafe-no-fsync -name b --experimental-max-learners=2").unwrap();
    assert_eq!((flags.data(), flags.is_on("unsafe-no-fsync")), ("b.etcd".into(), true));
    assert_eq!((flags.needless().count(), flags.unknown.concat()), (1, "ETCD_PORT".into()));
}

#[test]
fn a_file_replaces_flags_and_variables() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let read = |text| {
        fs::write(&file, text).unwrap();
        read(&format!("ETCD_DATA_DIR=d --name a --config-file {}", file.path().display()))
    };
    let flags = read("wal-dir:\nproxy: off\npeer-transport-security:\n  key-file: k\n  allowed-cn: [a, b]\n").unwrap();
    assert_eq!(flags.data(), PathBuf::from("default.etcd"));
    assert_eq!(["key-file", "peer-key-file", "peer-cert-allowed-cn"].map(|it| flags.text(it)), ["", "k", "a,b"]);
    for text in ["client-transport-security: {allowed-cn: a}", "peer-transport-security: {auto-tls: true}", "[", "a"] {
        assert!(read(text).is_err(), "{text}");
    }
}

#[test]
fn ids_do_not_depend_on_the_order_of_members() {
    for cluster in ["a=http://a:1,b=http://b:1", "b=http://b:1,a=http://a:1,a=http://c:1"] {
        assert_eq!(translate(&format!("--name b --initial-cluster {cluster}")).unwrap().0, NodeId(1));
    }
}

#[test]
fn the_quota_can_only_be_lowered() {
    let quota = |bytes: i64| translate(&format!("--quota-backend-bytes={bytes}")).unwrap().1.max_state_bytes;
    assert_eq!([-1, 0, 5000, i64::MAX].map(quota), [None, None, Some(5000), None]);
}

#[test]
fn retention_is_in_hours_a_duration_or_in_revisions() {
    let retention = |text| {
        let file = translate(&format!("--auto-compaction-retention {text}")).unwrap().1;
        let retention = file.reservations().unwrap().retention;
        (retention.time.0 / 1_000_000_000, retention.revisions)
    };
    assert_eq!(
        ["0", "2", "1.5m10s", "9 --auto-compaction-mode revision"].map(retention),
        [(0, 0), (7200, 0), (100, 0), (300, 9)]
    );
}

#[test]
fn versions_and_cipher_suites_restrict_tls() {
    let enabled = |more| {
        let ports =
            translate(&format!("--listen-metrics-urls https://h:1 --cert-file c --key-file k {more}")).unwrap().2;
        let disabled = ports.clients.tls.unwrap().disabled_suites;
        iosdb_net::tls::cipher_suites().filter(|suite| !disabled.contains(suite)).collect::<Vec<_>>()
    };
    assert!(enabled("--tls-min-version TLS1.3").iter().all(|suite| suite.starts_with("TLS13_")));
    let listed = enabled("--tls-max-version TLS1.2 --cipher-suites TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305");
    assert_eq!(listed, ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"]);
}

#[test]
fn errors_name_the_flag_or_variable() {
    let lines = [
        "--data-dri d",
        "--name",
        "--client-cert-auth false",
        "ETCD_AUTH_TOKEN=jwt",
        "--election-timeout 100",
        "--auto-compaction-retention 99999999999h",
        "--listen-peer-urls h:1",
        "--listen-client-urls http://h:1",
        "--listen-metrics-urls https://h:1",
        "--listen-metrics-urls https://h:1 --client-cert-auth",
        "--listen-peer-urls https://h:1",
        "--initial-cluster a=http://a:1",
        "--initial-cluster default=http://a:1,b=https://b:1",
    ];
    expect![[r#"
        --data-dri: not a flag of etcd; did you mean --data-dir?
        --name: needs a value
        false: not a flag of etcd; see `ios etcd --help`
        ETCD_AUTH_TOKEN: Ios does not support this. Tokens are replicated, so they are valid at all members without JWT
        --election-timeout: option election_timeout: must be at least two heartbeats, or healthy leaders are deposed
        --auto-compaction-retention: "99999999999h" is not a duration such as 500ms or 1h30m
        --listen-peer-urls: "h:1" is not a URL such as https://10.0.0.1:2379 or unix:///run/etcd.sock
        --advertise-client-urls: is needed with --listen-client-urls
        --cert-file: is needed for a URL with TLS
        --trusted-ca-file: is needed to check the certificates of clients
        --listen-peer-urls: requires TLS, but members dial http://localhost:2380; set --initial-advertise-peer-urls
        --initial-cluster: lacks this member, whose --name is default
        --initial-cluster: https://b:1: either all members must use http://, or all https://
    "#]]
    .assert_eq(&lines.map(|line| format!("{}\n", translate(line).unwrap_err())).concat());
}

#[test]
fn the_reference_lists_every_flag() {
    const HEAD: &str = "| flags, with their defaults | in Ios | notes |\n| --- | --- | --- |\n";
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/etcd-flags.md");
    let mut page = fs::read_to_string(path).unwrap().split_inclusive(HEAD).next().unwrap().to_owned();
    for (treatment, flags, note) in TABLE {
        page +=
            &format!("| `{}` | {} | {note} |\n", flags.replace(' ', "`, `"), format!("{treatment:?}").to_lowercase());
    }
    expect_file![path].assert_eq(&page);
}
