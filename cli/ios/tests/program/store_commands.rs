//! Tests the commands for transactions, old revisions, leases, export and import against a real member.
//! `docs/reference/store.md` shows the output of these commands.

use crate::fixture::{Cluster, TextOutput, assert_success, decode_output, eventually};
use std::{
    fs,
    io::Write,
    process::{Output, Stdio},
};

fn start(settings: &str) -> Cluster {
    let cluster = Cluster::start(1, settings);
    cluster.leader();
    cluster
}

fn ios(cluster: &Cluster, arguments: &[&str]) -> TextOutput {
    decode_output(cluster.command(arguments).args(["--timeout", "15s"]).output().unwrap())
}

/// Checks the output and exit code of a command that writes to only one of stdout and stderr.
#[track_caller]
fn assert_output_and_exit(cluster: &Cluster, arguments: &[&str], expected_output: &str, expected_code: i32) {
    let TextOutput { stdout, stderr, code } = ios(cluster, arguments);
    assert_eq!((stdout + &stderr, code), (expected_output.to_owned(), expected_code), "{arguments:?}");
}

fn ios_with_stdin(cluster: &Cluster, arguments: &[&str], input: &[u8]) -> Output {
    let mut command = cluster.command(arguments);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    child.wait_with_output().unwrap()
}

#[test]
fn txn_prints_results_and_its_conditions_set_the_exit_code() {
    let cluster = start("");
    let text = "if version(a) = 0 then put a 1; incr n else get a; ls";
    assert_output_and_exit(&cluster, &["txn", text], "true; OK; 1\n", 0);
    assert_output_and_exit(&cluster, &["txn", text], "false; 1; a, 1\nn, 1\n\n", 3);
    assert_output_and_exit(&cluster, &["txn", "get a; count", "-o", "table"], "RESULT\n1; 2\n", 0);
    let json: serde_json::Value = serde_json::from_str(&ios(&cluster, &["txn", text, "--json"]).stdout).unwrap();
    assert_eq!(json["results"][0]["held"], false);
    let pair = &json["results"][0]["results"][1]["pairs"][0];
    assert_eq!((&pair["key"], &pair["value"], &pair["version"]), (&"a".into(), &"1".into(), &1.into()));
    let error = "ios: Invalid command: at character 20: expected \"and\" or \"then\", not \"than\"\n";
    assert_output_and_exit(&cluster, &["txn", "if value(a) = 1    than get a"], error, 2);
    assert_output_and_exit(
        &cluster,
        &["txn", "put a 1; put a 2"],
        "ios: not done: the request writes \"a\" twice\n",
        4,
    );
    assert_output_and_exit(&cluster, &["txn", "get a", "--read", "stale"], "1\n", 0);
    assert_eq!(ios(&cluster, &["txn", "put a 2", "--read", "stale"]).code, 2);
}

#[test]
fn repl_splits_a_line_that_writes_a_key_twice() {
    let cluster = start("");
    let lines = "put a 1; put a 2; get a; put b 1\ndelete a; put a 3; if value(a) = 3 then put a 4; get a\n\
                 put x 1; put x y; incr x; put z 1\ncount\n";
    let output = ios_with_stdin(&cluster, &[], lines.as_bytes());
    let error = "OK; OK; error: the value of \"x\" is not a 64-bit integer";
    let expected = format!("OK; OK; 2; OK\nOK; OK; true; OK; 4\n{error}\n3\n");
    assert_eq!((String::from_utf8(output.stdout).unwrap(), output.status.code()), (expected, Some(1)));
}

#[test]
fn incr_adds_to_numbers_and_errors_include_the_key() {
    let cluster = start("");
    assert_output_and_exit(&cluster, &["incr", "n"], "1\n", 0);
    assert_output_and_exit(&cluster, &["incr", "n", "-5"], "-4\n", 0);
    let json = "{\"key\":\"n\",\"operation\":\"increment\",\"revision\":4,\"value\":6}\n";
    assert_output_and_exit(&cluster, &["incr", "n", "10", "--json"], json, 0);
    cluster.ios(&["put", "n", "9223372036854775807"]);
    assert_output_and_exit(&cluster, &["incr", "n"], "ios: not done: the sum for \"n\" overflows 64 bits\n", 4);
    cluster.ios(&["put", "n", "many"]);
    assert_output_and_exit(&cluster, &["incr", "n"], "ios: not done: the value of \"n\" is not a 64-bit integer\n", 4);
    let TextOutput { stderr, code, .. } = ios(&cluster, &["incr", "n", "one"]);
    assert!(stderr.contains("invalid value 'one' for '[N]'") && code == 2, "{stderr}");
}

#[test]
fn old_revisions_are_readable_until_they_are_compacted() {
    let cluster = start("");
    cluster.ios(&["txn", "put a/1 1; put a/2 1; put b 1"]);
    cluster.ios(&["txn", "put a/1 2; delete a/2"]);
    assert_output_and_exit(&cluster, &["get", "a/1", "--at", "2"], "1\n", 0);
    assert_output_and_exit(
        &cluster,
        &["get", "--prefix", "a/", "--at", "2", "--limit", "1"],
        "a/1, 1\nmore keys follow; raise --limit to see them\n",
        0,
    );
    assert_output_and_exit(&cluster, &["get", "--prefix", "a/", "--keys-only"], "a/1\n", 0);
    assert_output_and_exit(&cluster, &["ls", "a/", "--at", "2", "--keys-only"], "a/1\na/2\n", 0);
    assert_output_and_exit(&cluster, &["count", "--at", "2"], "3\n", 0);
    assert_output_and_exit(&cluster, &["count", "--prefix", "a/", "--at", "2"], "2\n", 0);
    assert_output_and_exit(
        &cluster,
        &["get", "b", "--keys-only"],
        "ios: --limit and --keys-only need a range, such as: ios get --prefix PREFIX\n",
        2,
    );
    let future_error = "ios: not done: that revision is in the future; the current one is 3\n";
    assert_output_and_exit(&cluster, &["get", "b", "--at", "9"], future_error, 4);
    assert_output_and_exit(&cluster, &["compact", "9"], future_error, 4);
    assert_output_and_exit(&cluster, &["compact", "3"], "OK\n", 0);
    let compacted_error = "ios: not done: that revision is compacted; the oldest one that can be read is 3\n";
    assert_output_and_exit(&cluster, &["ls", "--at", "2"], compacted_error, 4);
}

#[test]
fn keys_are_deleted_with_their_lease_and_stay_while_it_is_kept_alive() {
    let cluster = start("");
    let grant = |ttl| cluster.ios(&["lease", "grant", ttl]).trim().to_owned();
    let lease = grant("60s");
    assert_output_and_exit(&cluster, &["put", "a", "1", "--lease", &lease], "OK\n", 0);
    assert_output_and_exit(&cluster, &["put", "a", "2", "--lease", "keep"], "OK\n", 0);
    assert_output_and_exit(&cluster, &["put", "queue/", "job", "--sequential"], "queue/00000000000000040001\n", 0);
    assert!(ios(&cluster, &["lease", "show", &lease]).stdout.ends_with(" of 60s left\na\n"));
    let json: serde_json::Value = serde_json::from_str(&cluster.ios(&["lease", "show", &lease, "--json"])).unwrap();
    assert_eq!((&json["ttl_ns"], &json["keys"][0]["key"]), (&60_000_000_000_u64.into(), &"a".into()));
    assert_output_and_exit(&cluster, &["lease", "ls"], &format!("{lease}\n"), 0);
    assert_output_and_exit(
        &cluster,
        &["lease", "refresh", &lease, "-o", "table"],
        &format!("LEASE             TTL\n{lease}  60s\n"),
        0,
    );
    assert_output_and_exit(&cluster, &["lease", "revoke", &lease], "OK\n", 0);
    let ended_error = format!("ios: lease {lease} has expired, was revoked, or never existed\n");
    for command in ["refresh", "keep", "revoke", "show"] {
        assert_output_and_exit(&cluster, &["lease", command, &lease], &ended_error, 3);
    }
    assert_output_and_exit(&cluster, &["get", "a"], "key not found\n", 3);
    let put_error = format!("ios: not done: lease {lease} has expired, was revoked, or never existed\n");
    assert_output_and_exit(&cluster, &["put", "a", "1", "--lease", &lease], &put_error, 4);

    // Two short leases, one of them kept alive.
    let refreshed_lease = grant("3s");
    let abandoned_lease = grant("3s");
    let mut command = cluster.command(&["lease", "keep", &refreshed_lease]);
    let keep_alive = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    cluster.ios(&["put", "kept", "1", "--lease", &refreshed_lease]);
    cluster.ios(&["put", "abandoned", "1", "--lease", &abandoned_lease]);
    eventually("the unrefreshed lease expires", || ios(&cluster, &["exists", "abandoned"]).code == 3);
    assert_output_and_exit(&cluster, &["exists", "kept"], "true\n", 0);
    cluster.ios(&["lease", "revoke", &refreshed_lease]);
    let output = keep_alive.wait_with_output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(
        (stderr, output.status.code()),
        (format!("ios: lease {refreshed_lease} has expired, was revoked, or never existed\n"), Some(3))
    );
}

#[test]
fn export_is_complete_and_imports_into_another_cluster() {
    let old_cluster = start("");
    let new_cluster = start("");
    let lease = old_cluster.ios(&["lease", "grant", "60s"]).trim().to_owned();
    let puts = (0..3000).map(|key| format!("put k{key:04} {key}")).collect::<Vec<_>>().join("; ") + "\n";
    assert_success(&ios_with_stdin(&old_cluster, &[], puts.as_bytes()));
    old_cluster.ios(&["put", "k0007", "leased", "--lease", &lease]);
    old_cluster.ios(&["put", "k0009", "leased", "--lease", &lease]);
    // This key is imported in a later request than the other keys of its lease.
    old_cluster.ios(&["put", "k1500", "leased", "--lease", &lease]);
    let other_lease = old_cluster.ios(&["lease", "grant", "70s"]).trim().to_owned();
    old_cluster.ios(&["put", "k0010", "leased", "--lease", &other_lease]);
    let bytes: Vec<u8> = (0..=255).collect();
    assert_success(&ios_with_stdin(&old_cluster, &["put", "k\u{1}\"\\", "--file", "-"], &bytes));
    let file = old_cluster.root.path().join("all.jsonl");
    let exported = old_cluster.command(&["export"]).output().unwrap();
    assert_success(&exported);
    fs::write(&file, &exported.stdout).unwrap();
    let export_path = file.to_str().unwrap();

    // The new cluster gets extra keys that sort before, between and after the exported keys.
    let extra_puts: String = (0..1500).map(|key| format!("put a{key:04} 1; ")).collect();
    assert_success(&ios_with_stdin(
        &new_cluster,
        &[],
        (extra_puts + "put k0001x 1; put z 1; put k0001 old\n").as_bytes(),
    ));
    assert_output_and_exit(&new_cluster, &["import", export_path], "3001 keys written\n", 0);
    assert_output_and_exit(&new_cluster, &["count"], "4503\n", 0);
    let printed = new_cluster.ios(&["import", export_path, "--replace", "--all"]);
    assert_eq!(printed, "2997 keys written, 1502 deleted\n", "four keys have live leases by now");
    let list_keys = |cluster: &Cluster| cluster.command(&["ls"]).output().unwrap().stdout;
    assert_eq!(list_keys(&new_cluster), list_keys(&old_cluster));
    assert_eq!(new_cluster.command(&["get", "k\u{1}\"\\", "--raw"]).output().unwrap().stdout, bytes);
    // Revisions continue above those of the old cluster.
    let revision = |cluster: &Cluster| cluster.status(0).unwrap().revision;
    assert!(revision(&new_cluster) > revision(&old_cluster));
    // Keys that shared a lease before the export share one after the import.
    let leases = new_cluster.ios(&["lease", "ls"]);
    let lease_details = leases.lines().map(|lease| new_cluster.ios(&["lease", "show", lease])).collect::<String>();
    assert!(lease_details.contains(" of 60s left\nk0007\nk0009\nk1500\n"), "{lease_details}");
    assert!(lease_details.contains(" of 70s left\nk0010\n"), "{lease_details}");

    // An export of one prefix is imported through a pipe. Keys outside the prefix are kept.
    let partial_export = old_cluster.command(&["export", "k000"]).output().unwrap().stdout;
    new_cluster.ios(&["txn", "delete k0001; put k0002 old; put k000x 1; put k 1"]);
    let output = ios_with_stdin(&new_cluster, &["import", "--replace", "--prefix", "k"], &partial_export);
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "8 keys written, 1 deleted\n");
    assert_output_and_exit(&new_cluster, &["txn", "get k0001; get k0002; get k; exists k000x"], "1; 2; 1; false\n", 0);
}

#[test]
fn an_import_leaves_the_keys_of_live_leases_alone() {
    let cluster = start("");
    let lease = cluster.ios(&["lease", "grant", "1h"]).trim().to_owned();
    cluster.ios(&["txn", &format!("put held 1 --lease {lease}; put released 1 --lease {lease}; put taken 1; put z 1")]);
    let export = cluster.ios(&["export"]);
    cluster.ios(&["txn", &format!("delete released; put taken 2 --lease {lease}; put new 2 --lease {lease}; put y 2")]);
    let output = ios_with_stdin(&cluster, &["import", "--replace", "--all"], export.as_bytes());
    assert!(String::from_utf8_lossy(&output.stderr).contains("4 keys were skipped"), "{output:?}");
    assert_output_and_exit(&cluster, &["ls"], "held, 1\nnew, 2\ntaken, 2\nz, 1\n", 0);
    assert!(cluster.ios(&["lease", "show", &lease]).ends_with("held\nnew\ntaken\n"));
}

#[test]
fn largest_value_survives_export_and_import_although_every_byte_is_escaped() {
    let cluster = start("");
    assert_success(&ios_with_stdin(&cluster, &["put", "k", "--file", "-"], &vec![1; 3 << 19]));
    let exported = cluster.ios(&["export"]);
    cluster.ios(&["delete", "k"]);
    assert_success(&ios_with_stdin(&cluster, &["import", "-"], exported.as_bytes()));
    assert!(cluster.ios(&["export"]).contains(&"\\u0001".repeat(3 << 19)));
}

#[test]
fn an_invalid_export_is_rejected_before_anything_is_written() {
    let cluster = start("");
    cluster.ios(&["txn", "put a 1; put b 2; put c 3"]);
    let valid_export = cluster.ios(&["export"]);
    cluster.ios(&["delete", "--all"]);
    let truncated = valid_export.lines().take(3).map(|line| format!("{line}\n")).collect::<String>();
    for (export, reason) in [
        (String::new(), "the file is truncated; it ends after line 0"),
        (truncated, "the file is truncated; it ends after line 3"),
        (
            valid_export.replace("\"keys\":3", "\"keys\":4"),
            "-:5: there should be 4 keys before this line, but there are 3",
        ),
        (valid_export.replace("\"b\"", "\"a\""), "-:3: the key does not sort after the previous line's key"),
        (valid_export.replace("\"b\"", "b"), "-:3: expected value at line 1 column 8"),
        (valid_export.replace("\"value\":\"3\"", "\"value_hex\":\"3\""), "-:4: value_hex is not hexadecimal"),
        (valid_export.replace("\"value\":\"3\"", "\"value_hex\":\"+3\""), "-:4: value_hex is not hexadecimal"),
        (valid_export.replace("ios-export-1", "other"), "-:1: the first line of an export must have"),
        (valid_export.clone() + &valid_export, "-:6: the file continues after the end of the export"),
        (
            valid_export.replace("\"revision\":2", "\"revision\":18446744073709551615"),
            "-:1: a revision can be raised to",
        ),
    ] {
        let output = ios_with_stdin(&cluster, &["import", "-"], export.as_bytes());
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(stderr.starts_with("ios: nothing was written: ") && stderr.contains(reason), "{stderr}");
        assert_eq!(output.status.code(), Some(4));
    }
    assert_output_and_exit(&cluster, &["count"], "0\n", 0);
}

#[test]
fn a_full_store_rejects_growth_and_serves_everything_else() {
    let cluster = start("[node]\nmax_state_bytes = 100_000\n");
    let lease = cluster.ios(&["lease", "grant", "60s"]).trim().to_owned();
    let value = "v".repeat(60_000);
    assert_output_and_exit(&cluster, &["put", "a", &value, "--lease", &lease], "OK\n", 0);
    assert_output_and_exit(&cluster, &["put", "b", &value], "OK\n", 0);
    let full = "ios: not done: the store is full: it holds more than 100000 bytes; \
                `ios doctor` says what to do\n";
    for growing_write in [&["put", "c", "1"][..], &["incr", "n"], &["txn", "if version(c) = 0 then put c 1"]] {
        assert_output_and_exit(&cluster, growing_write, full, 4);
    }
    assert_output_and_exit(&cluster, &["lease", "refresh", &lease], "60s\n", 0);
    assert_output_and_exit(&cluster, &["put", "b", "short"], "OK\n", 0);
    assert_output_and_exit(&cluster, &["put", "b", &value], "OK\n", 0);
    assert_output_and_exit(&cluster, &["get", "a"], &format!("{value}\n"), 0);
    assert_output_and_exit(&cluster, &["delete", "a"], "OK\n", 0);
    assert_output_and_exit(&cluster, &["put", "c", "1"], "OK\n", 0);
}

#[test]
#[cfg(target_os = "linux")]
fn an_idle_member_returns_the_memory_of_a_compacted_history_to_the_system() {
    // Without snapshots, the compacted history is the only memory that is freed.
    let mut cluster = Cluster::prepare(1, "[node]\nsnapshot_growth = 0");
    cluster.start_member_with_setup(0, "export MIMALLOC_PURGE_DELAY=2000");
    cluster.leader();
    let load = "bench run --clients 4 --keys 1 --value-size 32768 --requests 4000 --warm-up 0s";
    cluster.ios(&load.split(' ').collect::<Vec<_>>());
    let resident_kib = || {
        let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(0).as_raw_nonzero())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        line.trim_end_matches("kB").trim().parse::<u64>().unwrap()
    };
    let before = resident_kib();
    cluster.ios(&["compact", "4000"]);
    eventually("half of the history's 128 MiB is returned", || resident_kib() + (64 << 10) < before);
}
