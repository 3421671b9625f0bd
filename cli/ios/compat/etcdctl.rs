//! Runs `etcdctl` against an Ios cluster.

use crate::{
    fixture::{
        Cluster, Process, assert_success,
        backups::{delete_a_secret, has_no_secret, restore_cluster},
        certificates::write_certificates,
        connect, eventually,
        members::voters,
    },
    tools::tool,
};
use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    process::{Command, Stdio},
};

fn etcdctl(cluster: &Cluster, members: &[u8], arguments: &[&str]) -> Command {
    let endpoints: Vec<String> = members.iter().map(|id| cluster.etcd_address(*id).to_string()).collect();
    etcdctl_at(&endpoints.join(","), arguments)
}

/// A command that runs `etcdctl` against these endpoints.
pub fn etcdctl_at(endpoints: &str, arguments: &[&str]) -> Command {
    let mut command = tool("etcdctl");
    command.args(["--endpoints", endpoints]).args(arguments).env("ETCDCTL_API", "3");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs a command with `input` on stdin, and returns its stdout and stderr.
pub fn output_of(mut command: Command, input: &str) -> String {
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

/// Commands in the order in which they run, each with a part of its expected output.
const KEY_COMMANDS: [(&str, &str); 16] = [
    ("put a 1", "OK"),
    ("get a --print-value-only", "1\n"),
    ("put ab 2", "OK"),
    ("put b 3", "OK"),
    ("get a --prefix --keys-only", "ab"),
    ("get a b -w json", "\"count\":2"),
    ("get a --from-key --keys-only", "b\n"),
    ("get '' --prefix --limit 1 -w json", "\"more\":true"),
    ("get '' --prefix --order DESCEND --sort-by KEY --limit 1", "b\n3\n"),
    ("put a 4 --prev-kv", "OK\na\n1\n"),
    ("get a --rev 2 --print-value-only", "1\n"),
    ("get a --rev 9999", "future revision"),
    ("del b", "1\n"),
    ("del a --prefix", "2\n"),
    ("compact 5", "compacted revision 5"),
    ("get a --rev 3", "required revision has been compacted"),
];
const TRANSACTIONS: [(&str, &str); 3] = [
    ("version(\"a\") = \"0\"\n\nput c 5\n\nget a\n\n", "SUCCESS"),
    ("value(\"a\") = \"x\"\n\nput c 5\n\nget c\n\n", "FAILURE\n\nc\n5\n"),
    ("\nput d 1\nput d 2\n\n\n", "duplicate key"),
];
const CLUSTER_COMMANDS: [(&str, &str); 11] = [
    ("endpoint health", "is healthy"),
    ("endpoint health --cluster", "is healthy"),
    ("endpoint status -w json", "\"leader\""),
    ("endpoint status --cluster -w table", "true"),
    ("endpoint hashkv -w json", "\"hash\""),
    ("member list", "started, n2"),
    ("defrag", "Finished defragmenting"),
    ("lock m echo locked", "locked"),
    ("user add u:p", "User u created"),
    ("put s 1", "OK"),
    ("del m/ --prefix", "0\n"),
];

/// Runs `etcdctl` with these space-separated arguments. `''` stands for an empty argument.
fn run_etcdctl(cluster: &Cluster, arguments: &str, input: &str) -> String {
    let split_arguments: Vec<&str> =
        arguments.split(' ').map(|argument| if argument == "''" { "" } else { argument }).collect();
    output_of(etcdctl(cluster, &[0, 1, 2], &split_arguments), input)
}

fn assert_etcdctl_prints(cluster: &Cluster, arguments: &str, expected: &str) {
    let printed = run_etcdctl(cluster, arguments, "");
    assert!(printed.contains(expected), "etcdctl {arguments}: {printed}");
}

#[test]
fn etcdctl_commands_work() {
    let cluster = Cluster::start(3, "");
    cluster.leader();
    KEY_COMMANDS.iter().for_each(|(arguments, expected)| assert_etcdctl_prints(&cluster, arguments, expected));
    for (input, expected) in TRANSACTIONS {
        let printed = run_etcdctl(&cluster, "txn", input);
        assert!(printed.contains(expected), "etcdctl txn {input:?}: {printed}");
    }
    CLUSTER_COMMANDS.iter().for_each(|(arguments, expected)| assert_etcdctl_prints(&cluster, arguments, expected));
    assert_eq!(run_etcdctl(&cluster, "alarm list", ""), "");

    delete_a_secret(&cluster);
    let snapshot = cluster.root.path().join("snapshot");
    // `snapshot save` takes only one endpoint.
    let save = etcdctl(&cluster, &[0], &["snapshot", "save", snapshot.to_str().unwrap()]);
    assert!(output_of(save, "").contains("saved"));
    assert!(has_no_secret(&snapshot));
    assert!(!cluster.ios(&["backup", "inspect", snapshot.to_str().unwrap()]).contains("stale"));
    let restored = restore_cluster(1, &snapshot, &[]);
    assert_eq!(restored.ios(&["get", "s"]), "1\n");
}

#[test]
fn etcdctl_lease_commands_work() {
    let cluster = Cluster::start(3, "");
    cluster.leader();
    let check = |arguments: &str, expected: &str| assert_etcdctl_prints(&cluster, arguments, expected);
    let granted = run_etcdctl(&cluster, "lease grant 100", "");
    let lease = granted.split(' ').nth(1).expect("the id is the second word");
    check(&format!("lease timetolive {lease}"), "remaining(");
    check(&format!("put e 1 --lease={lease}"), "OK");
    check(&format!("lease timetolive {lease} --keys"), "attached keys([e])");
    check(&format!("lease keep-alive --once {lease}"), "keepalived with TTL(100)");
    check("lease list", lease);
    check(&format!("lease revoke {lease}"), "revoked");
    assert!(!run_etcdctl(&cluster, "get e -w json", "").contains("count"), "the leased key is gone");
    check(&format!("lease timetolive {lease}"), "already expired");
    check("put e 1 --lease=123", "requested lease not found");
}

#[test]
fn etcdctl_transfers_leadership() {
    let cluster = Cluster::start(3, "");
    let leader = cluster.leader();
    let target = (leader + 1) % 3;
    // etcdctl's member id is the Ios member id plus one, in hexadecimal.
    let moved = output_of(etcdctl(&cluster, &[0, 1, 2], &["move-leader", &(target + 1).to_string()]), "");
    assert!(moved.contains("Leadership transferred"), "{moved}");
    eventually("the target leads", || cluster.leader() == target);
}

#[test]
fn a_watch_loses_nothing_when_the_leader_dies() {
    let mut cluster = Cluster::start(3, "");
    let leader = cluster.leader();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    // The client is connected to the leader, and has to fail over when the leader dies.
    let mut watch = etcdctl(&cluster, &[leader, others[0]], &["watch", "k", "--rev", "2"]).spawn().unwrap();
    let lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let _watch = Process(watch);
    for number in 0..40 {
        if number == 20 {
            cluster.kill(leader);
        }
        let put = etcdctl(&cluster, &others, &["put", "k", &number.to_string()]);
        eventually("a put succeeds", || {
            let mut attempt = Command::new(put.get_program());
            attempt.args(put.get_args()).envs(put.get_envs().filter_map(|(name, value)| Some((name, value?))));
            attempt.output().unwrap().status.success()
        });
    }
    let mut last = -1;
    for line in lines.map(Result::unwrap) {
        // An event is three lines: what happened, the key, and the value.
        let Ok(number) = line.parse::<i32>() else { continue };
        // A put without a response is retried, so the same number may appear twice.
        assert!(number == last || number == last + 1, "{number} after {last}");
        last = number;
        if number == 39 {
            return;
        }
    }
    panic!("the watch has ended after {last}");
}

#[test]
fn locks_of_etcdctl_and_ios_exclude_each_other() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let marker_file = cluster.root.path().join("held");
    let hold_script = format!("touch {0}; while [ -e {0} ]; do sleep 0.05; done", marker_file.display());
    let ios_lock = |arguments: &[&str]| {
        let mut command = cluster.command(&["lock"]);
        command.args(arguments);
        command
    };
    let holders = [
        etcdctl(&cluster, &[0], &["lock", "--", "x", "sh", "-c", &hold_script]),
        ios_lock(&["x", "--", "sh", "-c", &hold_script]),
    ];
    for mut holder in holders {
        let mut holder = Process(holder.spawn().unwrap());
        eventually("the lock is held", || marker_file.exists());
        let attempt = ios_lock(&["x", "--wait", "300ms", "--", "true"]).output().unwrap();
        assert_eq!(attempt.status.code(), Some(9), "a second locker must time out");
        let mut waiter = Process(etcdctl(&cluster, &[0], &["lock", "x", "echo", "mine"]).spawn().unwrap());
        std::thread::sleep(std::time::Duration::from_millis(300));
        assert!(waiter.0.try_wait().unwrap().is_none(), "etcdctl must wait while the lock is held");
        fs::remove_file(&marker_file).unwrap();
        assert!(holder.0.wait().unwrap().success());
        assert!(waiter.0.wait().unwrap().success());
    }
    assert_success(&ios_lock(&["x", "--", "true"]).output().unwrap());
}

#[test]
fn clients_with_a_certificate_use_tls() {
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name).display().to_string();
    let ca = path("ca");
    let cert = path("cert");
    let key = path("key");
    let settings = format!("[tls]\ncertificate = \"{cert}\"\nkey = \"{key}\"\nclient_ca = \"{ca}\"\n");
    let mut cluster = Cluster::prepare(3, &settings);
    write_certificates(root.path(), cluster.addresses.iter().map(ToString::to_string).collect());
    cluster.use_tls([&ca, &cert, &key]);
    (0..3).for_each(|id| cluster.start_member(id));
    cluster.leader();

    let run_etcdctl = |certificates: &[&str], arguments: &str| {
        let endpoint = format!("https://{}", cluster.etcd_address(0));
        let mut command = etcdctl_at(&endpoint, &["--cacert", &ca, "--dial-timeout", "2s"]);
        command.args(certificates).args(arguments.split(' '));
        output_of(command, "")
    };
    let client_cert = ["--cert", &cert, "--key", &key];
    assert_eq!(run_etcdctl(&client_cert, "put a 1"), "OK\n");
    assert!(run_etcdctl(&client_cert, "member list").contains(&format!("https://{}", cluster.etcd_address(2))));
    assert_eq!(run_etcdctl(&client_cert, "endpoint health --cluster").matches("is healthy").count(), 3);
    let rejection = run_etcdctl(&[], "get a");
    assert!(rejection.contains("rror"), "without a certificate: {rejection}");

    // A client without TLS is rejected, and does not affect others.
    let mut plain = connect(cluster.etcd_address(0));
    plain.write_all(b"GET /livez HTTP/1.1\r\nHost: h\r\n\r\n").unwrap();
    let mut response = Vec::new();
    let _ = plain.read_to_end(&mut response);
    assert!(!response.starts_with(b"HTTP"), "{}", String::from_utf8_lossy(&response));
    assert_eq!(run_etcdctl(&client_cert, "get a --print-value-only"), "1\n");
    cluster.ios(&["health"]);
}

#[test]
fn a_member_without_a_quorum_serves_snapshots_leases_and_watches() {
    let mut cluster = Cluster::start(3, "");
    // The test lets the leader survive on purpose, because a leader notices the loss of its quorum only after a
    // timeout.
    let survivor = cluster.leader();
    let lease = cluster.ios(&["lease", "grant", "600s"]);
    cluster.ios(&["put", "a", "kept"]);
    (0..3).filter(|id| *id != survivor).for_each(|id| cluster.kill(id));
    let at_survivor = |arguments: &[&str]| etcdctl(&cluster, &[survivor], arguments);
    // `lease list` has no timeout of its own, so poll for its exit instead of blocking.
    let mut list = Process(at_survivor(&["lease", "list"]).spawn().unwrap());
    eventually("the leases are listed", || list.0.try_wait().unwrap().is_some());
    assert!(std::io::read_to_string(list.0.stdout.take().unwrap()).unwrap().contains(lease.trim()));
    let file = cluster.root.path().join("saved");
    assert_success(
        &at_survivor(&["snapshot", "save", file.to_str().unwrap(), "--command-timeout=20s"]).output().unwrap(),
    );
    assert!(cluster.ios(&["backup", "inspect", file.to_str().unwrap()]).contains("taken without a quorum"));
    assert!(fs::read(file).unwrap().windows(4).any(|part| part == b"kept"));
    // `etcdctl watch` requires a leader, so this watch uses HTTP directly.
    let body = r#"{"create_request":{"key":"Yg=="}}{"create_request":{"key":"YQ==","start_revision":1}}"#;
    let mut socket = connect(cluster.etcd_address(survivor));
    write!(socket, "POST /v3/watch HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut lines = BufReader::new(socket).lines().map(Result::unwrap).filter(|line| line.starts_with('{'));
    for expected in ["\"created\":true", "\"created\":true", "a2VwdA=="] {
        assert!(lines.next().unwrap().contains(expected), "{expected}");
    }
}

#[test]
fn etcdctl_adds_and_removes_members() {
    let mut cluster = Cluster::start(3, "");
    cluster.ios(&["put", "a", "1"]);
    let endpoint = cluster.etcd_address(0).to_string();
    let etcdctl = |arguments: &[&str]| etcdctl_at(&endpoint, arguments).output().unwrap();
    let new_member = cluster.add_machine();
    assert_success(&etcdctl(&[
        "member",
        "add",
        "n3",
        "--peer-urls",
        &format!("http://{}", cluster.peer_address(new_member)),
    ]));
    assert!(String::from_utf8(etcdctl(&["member", "list"]).stdout).unwrap().contains("4, unstarted, , http://"));
    assert_eq!(voters(&cluster), [0, 1, 2]);

    cluster.start_with_empty_data(new_member, &[]);
    eventually("the leader promotes the new member", || voters(&cluster).contains(&new_member));
    let list = String::from_utf8(etcdctl(&["member", "list"]).stdout).unwrap();
    let id_of = |name| list.lines().find(|line| line.contains(name)).unwrap().split(',').next().unwrap();
    assert_eq!((list.lines().count(), voters(&cluster)), (4, vec![0, 1, 2, 3]), "{list}");
    assert_success(&etcdctl(&["member", "remove", id_of(", n1,")]));
    assert_eq!((cluster.wait(1), voters(&cluster)), (Some(0), vec![0, 2, 3]));
}
