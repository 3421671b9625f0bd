//! Tests `ios preflight` with a real etcd, as in `docs/start/moving-from-etcd.md`.

use crate::{
    etcd_import::{Etcd, shell},
    etcdctl::{etcdctl_at, output_of},
    fixture::{
        Cluster, assert_success,
        backups::{restore_cluster, unformatted_cluster},
        exit_code_and_output,
        import::{ADDRESSES, PAGE},
        pages::code_block_lines,
        unique_loopback_address,
    },
};
use serde_json::{Value, json};

/// Runs `ios preflight`, and returns its exit code and its report.
fn preflight(machine: &Cluster, arguments: &str) -> (i32, Value) {
    let output = shell(machine, &format!("ios preflight --json {arguments}")).output().unwrap();
    let report = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{arguments}: {output:?}"));
    (output.status.code().unwrap(), report)
}

/// The exit code, followed by the errors and warnings.
fn problems(machine: &Cluster, arguments: &str) -> String {
    let (code, report) = preflight(machine, arguments);
    assert_eq!(report["can_take_over"], code == 0);
    let mut text = code.to_string();
    for diagnostic in report["diagnostics"].as_array().unwrap().iter().filter(|entry| entry["severity"] != "note") {
        text += &format!(", {} {}", diagnostic["severity"], diagnostic["name"]).replace('"', "");
    }
    text
}

fn put(etcd: &Etcd, key: &str, bytes: usize) {
    assert_eq!(output_of(etcdctl_at(&etcd.address, &["put", key]), &"v".repeat(bytes)), "OK\n");
}

#[test]
fn preflight_measures_what_a_restore_holds() {
    let machine = unformatted_cluster(1);
    let etcd = Etcd::start(unique_loopback_address(), machine.root.path());
    let lease = etcd.etcdctl(&["lease", "grant", "3000"]);
    etcd.etcdctl(&["put", "leased", "1", "--lease", lease.split(' ').nth(1).unwrap()]);
    for (key, bytes) in [("shrunk", 90_000), ("shrunk", 10), ("deleted", 70_000), ("kept", 50_000)] {
        put(&etcd, key, bytes);
    }
    etcd.etcdctl(&["del", "deleted"]);
    let snapshot = machine.root.path().join("etcd.db");
    etcd.etcdctl(&["snapshot", "save", snapshot.to_str().unwrap()]);
    let commands: Vec<_> = code_block_lines(PAGE, "sh").into_iter().filter(|line| line.contains("preflight")).collect();
    assert_eq!(commands.len(), 2);
    for command in commands {
        let (code, text) = exit_code_and_output(&mut shell(&machine, &command.replace(ADDRESSES[0], &etcd.address)));
        assert!(code == 0 && text.ends_with("\nIos can replace this etcd\n"), "{command}: {text}");
    }

    let restored: Value = serde_json::from_str(&restore_cluster(1, &snapshot, &[]).ios(&["status", "--json"])).unwrap();
    let expected = json!([3, 1, 1, restored[0]["state_bytes"]]);
    let sizes = |source: &str| {
        let (_, report) = preflight(&machine, source);
        json!([report["keys"], report["leases"], report["members"], report["state_bytes"]])
    };
    assert_success(&shell(&machine, "gzip -k etcd.db").output().unwrap());
    for source in ["etcd.db", "etcd.db.gz", "- <etcd.db", &format!("--etcd {}", etcd.address)] {
        assert_eq!(sizes(source), expected, "{source}");
    }
    assert_success(&shell(&machine, "head -c -1 etcd.db >cut.db").output().unwrap());
    for (source, expected_code, reason) in [
        ("cut.db", 4, "is cut off"),
        ("ios.toml", 4, "is neither"),
        ("etcd", 4, "running etcd"),
        ("--etcd 127.0.0.1:1", 6, "refused"),
        ("", 2, "required"),
    ] {
        let (code, text) = exit_code_and_output(&mut shell(&machine, &format!("ios preflight {source}")));
        assert!(code == expected_code && text.contains(reason), "{source}: {code} {text}");
    }
    drop(etcd);
    assert_eq!(sizes("etcd"), expected);
}

#[test]
fn preflight_checks_memory_disk_and_flags() {
    let machine = unformatted_cluster(1);
    let flags = ["--max-request-bytes=2100000", "--enable-v2"];
    let etcd = Etcd::start_with_flags(unique_loopback_address(), machine.root.path(), &flags);
    (0..14).for_each(|key| put(&etcd, &key.to_string(), 1 << 20));
    put(&etcd, "large", 1_900_000);
    let running = format!("--etcd {}", etcd.address);
    assert_eq!(problems(&machine, &running), "0, warning api-v2, warning flags");
    let v2_put = format!("curl -sf -X PUT -d value=1 http://{}/v2/keys/a", etcd.address);
    assert_success(&shell(&machine, &v2_put).output().unwrap());
    assert_eq!(problems(&machine, &running), "8, error api-v2, warning flags");

    etcd.etcdctl(&["snapshot", "save", machine.root.path().join("etcd.db").to_str().unwrap()]);
    let check = |options: &str, flag: &str| {
        problems(&machine, &format!("etcd.db {options} -- --max-request-bytes=1900005 {flag}"))
    };
    assert_eq!(problems(&machine, "etcd.db"), "8, error entry-size");
    assert_eq!(check("", "--quota-backend-bytes=16000000"), "8, error quota");
    assert_eq!(check("", "--discovery-srv=example.com"), "8, error entry-size, error flags");
    let (_, report) = preflight(&machine, "etcd.db -- --max-request-bytes=1900005");
    let mebibytes = |resource: &str, level: &str| report[resource][level].as_u64().unwrap() >> 20;
    for resource in ["memory", "disk"] {
        let recommended = mebibytes(resource, "recommended_bytes");
        let minimum = mebibytes(resource, "minimum_bytes");
        assert_eq!(check(&format!("--{resource} {recommended}MiB"), ""), "0");
        assert!(check(&format!("--{resource} {minimum}MiB"), "").starts_with('0'));
        assert!(check(&format!("--{resource} {}MiB", minimum - 1), "").starts_with("8, error"));
    }
}

#[test]
fn preflight_logs_in_over_tls_and_finds_unsupported_roles() {
    let machine = unformatted_cluster(1);
    let etcd = Etcd::start_with_tls(unique_loopback_address(), machine.root.path());
    for command in ["user add root:r", "user grant-role root root", "role add ios:own", "auth enable"] {
        etcd.etcdctl(&command.split(' ').collect::<Vec<_>>());
    }
    let source = format!("--etcd https://{} --etcd-cacert ca --etcd-cert cert --etcd-key key", etcd.address);
    let (code, text) = exit_code_and_output(&mut shell(&machine, &format!("ios preflight {source}")));
    assert!(code == 4 && text.contains("--etcd-user"), "{text}");
    assert_eq!(problems(&machine, &format!("{source} --etcd-user root:r")), "8, error users");
    let (_, text) = exit_code_and_output(&mut shell(&machine, &format!("ios preflight {source} --etcd-user root:r")));
    assert!(text.contains("the command line of the running etcd") && text.contains("\"ios:own\""), "{text}");
}
