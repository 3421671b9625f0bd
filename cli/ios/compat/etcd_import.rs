//! Tests `ios import --etcd` and `ios export --etcd` with a real etcd, as in `docs/start/moving-from-etcd.md`.

use crate::{
    etcdctl::etcdctl_at,
    fixture::{
        Cluster, IOS, Process, assert_success,
        certificates::write_certificates,
        clean_environment, eventually,
        import::{ADDRESSES, Import, PAGE, current_revision, one_member_cluster},
        pages::code_block_lines,
        unique_loopback_address,
    },
    tools::{search_path, tool},
};
use std::{
    fs,
    net::Ipv4Addr,
    path::Path,
    process::{Command, Stdio},
};

/// Returns the base command for an etcd that a test compares Ios with.
///
/// etcd 3.5 may read a stale slot past the end of its buffer of uncommitted writes (`bucketBuffer.Range`, fixed in
/// 3.6). It then sees an old version of a user, and denies even `root`. A commit after each write avoids that. No test
/// simulates a power loss of etcd, so these commits need no sync.
pub fn etcd_command() -> Command {
    let mut command = tool("etcd");
    clean_environment(&mut command);
    command.args(["--backend-batch-limit", "1", "--unsafe-no-fsync", "--bcrypt-cost", "4"]);
    command
}

/// A running etcd server.
pub struct Etcd {
    pub address: String,
    url: String,
    /// The options that pass the client certificates to `etcdctl` and `ios import`.
    tls_options: Vec<String>,
    _process: Process,
}

impl Etcd {
    pub fn start(address: Ipv4Addr, directory: &Path) -> Self {
        Self::start_with_flags(address, directory, &[])
    }

    pub fn start_with_flags(address: Ipv4Addr, directory: &Path, flags: &[&str]) -> Self {
        Self::serve(address, "http", directory, Vec::new(), flags)
    }

    /// Like [`Etcd::start`], but with TLS. Clients need a certificate too.
    pub fn start_with_tls(address: Ipv4Addr, directory: &Path) -> Self {
        write_certificates(directory, vec![address.to_string()]);
        let file = |name: &str| directory.join(name).display().to_string();
        let tls_options = [("--cacert", "ca"), ("--cert", "cert"), ("--key", "key")];
        let tls_options = tls_options.map(|(option, name)| [option.to_owned(), file(name)]).concat();
        Self::serve(address, "https", directory, tls_options, &[])
    }

    fn serve(address: Ipv4Addr, scheme: &str, directory: &Path, tls_options: Vec<String>, flags: &[&str]) -> Self {
        let url = format!("{scheme}://{address}:2379");
        let peers = format!("http://{address}:2380");
        let mut command = etcd_command();
        command.args(["--log-level", "error", "--data-dir"]).arg(directory.join("etcd"));
        command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
        command.args(["--initial-cluster", &format!("default={peers}")]).args(flags);
        if let [_, authority, _, certificate, _, key] = &tls_options[..] {
            command.args(["--client-cert-auth", "--trusted-ca-file", authority]);
            command.args(["--cert-file", certificate, "--key-file", key]);
        }
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let address = format!("{address}:2379");
        let etcd = Self { address, url, tls_options, _process: Process(child.unwrap()) };
        eventually("etcd serves", || {
            let output = etcd.etcdctl(&["endpoint", "health"]);
            output.contains("is healthy") || output.contains("user name is empty")
        });
        etcd
    }

    pub fn etcdctl(&self, arguments: &[&str]) -> String {
        let output = etcdctl_at(&self.url, arguments).args(&self.tls_options).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }
}

#[test]
fn an_import_continues_after_etcd_restarts() {
    let target = one_member_cluster();
    let address = unique_loopback_address();
    let etcd = Etcd::start(address, target.root.path());
    let lease = etcd.etcdctl(&["lease", "grant", "60"]);
    let lease = lease.split(' ').nth(1).expect("the id is the second word");
    etcd.etcdctl(&["put", "a", "1", "--lease", lease]);
    etcd.etcdctl(&["put", "b", "1"]);
    let mut import = Import::start(&target, &etcd.url, &[]);
    import.expect("2 keys are copied");
    etcd.etcdctl(&["del", "b"]);
    eventually("the deletion is copied", || target.ios(&["ls"]) == "a, 1\n");
    drop(etcd);
    import.expect("trying again");
    let etcd = Etcd::start(address, target.root.path());
    etcd.etcdctl(&["put", "c", "1"]);
    eventually("a new key is copied", || target.ios(&["ls"]) == "a, 1\nc, 1\n");
    let outcome = import.interrupt();
    assert!(outcome.code == Some(0) && outcome.stdout.contains("the same 2 keys and 1 lease,"), "{outcome:?}");
    assert!(target.ios(&["lease", "show", lease]).ends_with("\na\n"));
}

#[test]
fn an_import_stops_if_etcd_restarts_without_its_data() {
    for (new_writes, is_compacted, reason) in
        [(0, false, "the revision of etcd has fallen"), (12, false, "\"a\""), (12, true, "\"a\"")]
    {
        let target = one_member_cluster();
        let address = unique_loopback_address();
        let etcd = Etcd::start(address, target.root.path());
        let url = etcd.url.clone();
        etcd.etcdctl(&["put", "a", "1"]);
        etcd.etcdctl(&["put", "b", "1"]);
        let mut import = Import::start(&target, &url, &[]);
        import.expect("press Ctrl-C");
        let mut emptied = None;
        import.while_suspended(|| {
            drop(etcd);
            fs::remove_dir_all(target.root.path().join("etcd")).unwrap();
            let etcd = emptied.insert(Etcd::start(address, target.root.path()));
            for _ in 0..new_writes {
                etcd.etcdctl(&["put", "b", "2"]);
            }
            if is_compacted {
                etcd.etcdctl(&["compact", &new_writes.to_string()]);
            }
        });
        import.expect_conflict(reason);
        Import::start(&target, &url, &["--replace"]).expect_conflict(reason);
        assert_eq!(target.ios(&["ls"]), "a, 1\nb, 1\n");
    }
}

#[test]
fn a_resumed_import_stops_if_etcd_has_lost_what_the_earlier_run_copied() {
    for (lost_key, reason) in [("c", "it would delete \"c\""), ("b", "it would overwrite \"b\"")] {
        let target = one_member_cluster();
        let address = unique_loopback_address();
        let data = target.root.path().join("etcd");
        let backup = target.root.path().join("backup");
        let etcd = Etcd::start(address, target.root.path());
        etcd.etcdctl(&["put", "a", "1"]);
        let mut import = Import::start(&target, &etcd.url, &[]);
        import.expect("press Ctrl-C");
        etcd.etcdctl(&["put", "b", "1"]);
        drop(etcd);
        assert_success(&Command::new("cp").arg("-a").args([&data, &backup]).output().unwrap());
        let etcd = Etcd::start(address, target.root.path());
        etcd.etcdctl(&["put", lost_key, "lost"]);
        eventually("the key is copied", || target.ios(&["ls"]).contains("lost"));
        drop(import);

        // As long as etcd has the copied value in its history, another run may replace it.
        etcd.etcdctl(&["put", lost_key, "lost too"]);
        Import::start(&target, &etcd.url, &["--replace"]).expect("press Ctrl-C");
        let copied_keys = target.ios(&["ls"]);
        assert!(copied_keys.contains("lost too"));

        drop(etcd);
        fs::remove_dir_all(&data).unwrap();
        fs::rename(&backup, &data).unwrap();
        let etcd = Etcd::start(address, target.root.path());
        // etcd passes the revision at which the last run began.
        for value in ["2", "3", "4"] {
            etcd.etcdctl(&["put", "b", value]);
        }
        Import::start(&target, &etcd.url, &["--replace"]).expect_conflict(reason);
        assert_eq!(target.ios(&["ls"]), copied_keys);
    }
}

#[test]
fn an_import_repairs_changes_that_etcd_has_compacted() {
    let target = one_member_cluster();
    let address = unique_loopback_address();
    let etcd = Etcd::start(address, target.root.path());
    for key in ["a", "b", "c"] {
        etcd.etcdctl(&["put", key, "1"]);
    }
    let mut import = Import::start(&target, &etcd.url, &[]);
    import.expect("press Ctrl-C");
    let mut restarted = None;
    import.while_suspended(|| {
        drop(etcd);
        let etcd = restarted.insert(Etcd::start(address, target.root.path()));
        etcd.etcdctl(&["del", "b"]);
        etcd.etcdctl(&["put", "c", "2"]);
        assert!(etcd.etcdctl(&["compact", "6"]).starts_with("compacted"));
    });
    eventually("the changes are copied", || target.ios(&["ls"]) == "a, 1\nc, 2\n");
    assert_eq!(import.interrupt().code, Some(0));
}

#[test]
fn an_etcd_with_tls_is_imported() {
    let target = one_member_cluster();
    let etcd = Etcd::start_with_tls(unique_loopback_address(), target.root.path());
    etcd.etcdctl(&["put", "a", "1"]);
    let for_etcd =
        |argument: &String| argument.strip_prefix("--").map_or(argument.clone(), |name| format!("--etcd-{name}"));
    let tls_options: Vec<String> = etcd.tls_options.iter().map(for_etcd).collect();
    let tls_options: Vec<&str> = tls_options.iter().map(|argument| &**argument).collect();
    let rejected = Import::start(&target, &etcd.url, &tls_options[..2]).wait();
    assert!(rejected.code == Some(6) && rejected.notices.contains("etcd: "), "without a certificate: {rejected:?}");
    let mut import = Import::start(&target, &etcd.url, &tls_options);
    import.expect("1 key is copied");
    etcd.etcdctl(&["put", "b", "1"]);
    eventually("a new key is copied", || target.ios(&["ls"]) == "a, 1\nb, 1\n");
    let outcome = import.interrupt();
    assert!(outcome.code == Some(0) && outcome.stdout.contains("the same 2 keys"), "{outcome:?}");
}

/// Runs both `make-mirror` commands of `docs/start/moving-from-etcd.md`. The first command copies the keys that have a
/// given prefix from etcd to Ios. The second command copies from Ios to etcd.
#[test]
fn etcdctl_mirrors_in_both_directions() {
    let ios = one_member_cluster();
    let etcd = Etcd::start(unique_loopback_address(), ios.root.path());
    let etcd = etcd.address.clone();
    let ios = ios.etcd_address(0).to_string();
    let value = |address: &str, key: &str| {
        let found = etcdctl_at(address, &["get", key, "--print-value-only"]).output().unwrap();
        String::from_utf8(found.stdout).unwrap()
    };
    let commands: Vec<&str> =
        code_block_lines(PAGE, "sh").into_iter().filter(|line| line.contains("make-mirror")).collect();
    assert_eq!(commands.len(), 2);
    for (command, [from, to]) in commands.iter().zip([[&etcd, &ios], [&ios, &etcd]]) {
        let put = |key, value| assert!(etcdctl_at(from, &["put", key, value]).output().unwrap().status.success());
        put("config/a", from);
        let command = command.replace(ADDRESSES[0], &etcd).replace(ADDRESSES[1], &ios);
        let mut mirror = tool("etcdctl");
        mirror.args(command.split(' ').skip(1)).env("ETCDCTL_API", "3").stdout(Stdio::null());
        let _mirror = Process(mirror.spawn().unwrap());
        eventually("a key is copied", || value(to, "config/a") == format!("{from}\n"));
        put("config/b", from);
        eventually("a new key is copied", || value(to, "config/b") == format!("{from}\n"));
        assert!(etcdctl_at(from, &["del", "config/b"]).output().unwrap().status.success());
        eventually("a deletion is copied", || value(to, "config/b").is_empty());
    }
}

/// A shell command that runs `line` from the documentation. It runs in the cluster's directory, without any `IOS_`
/// environment variable.
pub fn shell(cluster: &Cluster, line: &str) -> Command {
    let mut shell = Command::new("sh");
    clean_environment(&mut shell);
    let path = format!("{}:{}", Path::new(IOS).parent().unwrap().display(), search_path().display());
    shell.env("PATH", path).current_dir(cluster.root.path()).args(["-c", &format!("exec {line}")]);
    shell
}

#[test]
fn the_import_command_of_the_kubernetes_page_works() {
    let target = one_member_cluster();
    let etcd = Etcd::start_with_tls(unique_loopback_address(), target.root.path());
    etcd.etcdctl(&["put", "/registry/a", "1"]);
    let line = include_str!("../../../docs/recipes/kubernetes.md")
        .lines()
        .find(|line| line.starts_with("ios import"))
        .unwrap();
    let line = line.replace("https://127.0.0.1:2379", &etcd.url).replace("/etc/ios/ios.toml", "../ios.toml");
    let line = line.replace("etcd/ca.crt", "../ca").replace("apiserver-etcd-client.crt", "../cert");
    let line = line.replace("apiserver-etcd-client.key", "../key");
    let mut import = Import::run(shell(&target, &line).current_dir(target.data(0)));
    import.expect("1 key is copied");
    assert_eq!((import.interrupt().code, &*target.ios(&["ls"])), (Some(0), "/registry/a, 1\n"));
}

#[test]
fn export_to_etcd_keeps_keys_and_leases_at_higher_revisions() {
    let ios = one_member_cluster();
    let address = unique_loopback_address();
    let etcd = Etcd::start(address, ios.root.path());
    for key in ["a-deleted", "changed", "same", "z-deleted"] {
        etcd.etcdctl(&["put", key, "1"]);
    }
    let mut import = Import::start(&ios, &etcd.url, &[]);
    import.expect("4 keys are copied");
    assert_eq!(import.interrupt().code, Some(0));
    let lease = ios.ios(&["lease", "grant", "600s"]).trim().to_owned();
    ios.ios(&["put", "leased", "1", "--lease", &lease]);
    ios.ios(&["txn", "delete a-deleted; put changed 2; delete z-deleted"]);
    let ios_revision = current_revision(&ios);
    let rejected = ios.command(&["export", "--etcd", &etcd.url]).output().unwrap();
    assert!(rejected.status.code() == Some(4) && String::from_utf8_lossy(&rejected.stderr).contains("add --replace"));

    let steps = PAGE.split_once("### By an export").unwrap().1.split("```sh\n").skip(1).take(2);
    let steps: Vec<&str> = steps.flat_map(|block| block.split_once("   ```").unwrap().0.lines()).collect();
    let [export, save, move_away, restore] = steps[..] else { panic!("unexpected commands: {steps:?}") };
    let run = |line: &str| {
        let line = line.replace("10.0.0.7", &address.to_string()).replace("/var/lib/etcd", "etcd");
        let output = shell(&ios, &line).output().unwrap();
        assert_success(&output);
        String::from_utf8(output.stdout).unwrap()
    };
    // Fails early, with a hint, if `etcdutl` is not installed.
    tool("etcdutl");
    let exported = run(export);
    let revision_bump = exported.split_whitespace().rev().nth(1).unwrap();
    run(save);
    drop(etcd);
    run(move_away);
    run(&restore.replace(" N ", &format!(" {revision_bump} ")));

    let etcd = Etcd::start(address, ios.root.path());
    assert_eq!(etcd.etcdctl(&["get", "", "--prefix"]), "changed\n2\nleased\n1\nsame\n1\n");
    assert!(etcd.etcdctl(&["lease", "timetolive", &lease, "--keys"]).contains("[leased]"));
    let written: serde_json::Value = serde_json::from_str(&etcd.etcdctl(&["put", "new", "1", "-w", "json"])).unwrap();
    assert!(written["header"]["revision"].as_u64().unwrap() > ios_revision);
    let resumed = etcd.etcdctl(&["watch", "new", "--rev", &(ios_revision + 1).to_string()]);
    assert!(resumed.contains("compacted"), "{resumed}");

    // etcd's revision has been bumped once, so a second export must need only a small bump. If each restore added Ios's
    // whole revision again, etcd's revision would soon exceed 2^53.
    let second_export: serde_json::Value = serde_json::from_str(&run(&format!("{export} -o json"))).unwrap();
    assert!(second_export["bump_revision"].as_u64().unwrap() < ios_revision / 100, "{second_export}");
}
