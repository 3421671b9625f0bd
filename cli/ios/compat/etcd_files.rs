//! Migrates a real etcd with leases, users and roles to Ios and back, as in `docs/start/moving-from-etcd.md`.
//! `IOS_MOVED_KEYS` sets the number of keys.

use crate::{
    etcd_import::{Etcd, shell},
    etcdctl::{etcdctl_at, output_of},
    fixture::{
        Cluster, Process, assert_success,
        backups::{start_restored, unformatted_cluster},
        eventually, exit_code_and_output,
        import::{Import, PAGE, one_member_cluster},
        unique_loopback_address,
    },
};
use serde_json::Value;
use std::{env, fs, net::Ipv4Addr, path::Path, process::Stdio};

fn etcdctl_as(user: &str, address: &str, arguments: &str) -> String {
    let mut command = etcdctl_at(address, &["--user", user, "--command-timeout=120s", "--dial-timeout=20s"]);
    command.args(arguments.split(' '));
    output_of(command, "")
}

fn etcdctl_as_root(address: &str, arguments: &str) -> String {
    etcdctl_as("root:r", address, arguments)
}

/// Starts an etcd in the directory of `machine`, and fills it with keys, a lease, users and roles.
fn start_filled_etcd(host: Ipv4Addr, machine: &Cluster) -> Etcd {
    let etcd = Etcd::start(host, machine.root.path());
    for batch in 0..env::var("IOS_MOVED_KEYS").map_or(500, |keys| keys.parse().unwrap()) / 125 {
        let puts: String = (0..125).map(|key| format!("put k/{key}/{batch} v{}\n", "v".repeat(key))).collect();
        assert!(output_of(etcdctl_at(&etcd.address, &["txn"]), &format!("\n{puts}\n\n")).contains("SUCCESS"));
    }
    let granted = etcd.etcdctl(&["lease", "grant", "3000"]);
    let script = format!(
        "put app/a 1; put gone 1; compact 3; put app/a 2; del gone; put leased 1 --lease {}; put long {}; \
         user add root:r; user grant-role root root; user add app:a; user add reader:b; user add tls --no-password; \
         role add app; role grant-permission app readwrite app/ --prefix; user grant-role app app; \
         role add reader; role grant-permission reader read app/a; user grant-role reader reader; auth enable",
        granted.split(' ').nth(1).unwrap(),
        "v".repeat(100_000)
    );
    for line in script.split("; ") {
        assert_success(&etcdctl_at(&etcd.address, &line.split(' ').collect::<Vec<_>>()).output().unwrap());
    }
    etcd
}

/// Returns all keys, without the `ignored` fields. Also checks the permissions and the lease of [`start_filled_etcd`].
fn all_keys(address: &str, ignored: &[&str]) -> Vec<Value> {
    for (user, arguments, expected) in [
        ("app:a", "del app/none", "0\n"),
        ("app:a", "get leased", "permission denied"),
        ("reader:b", "get app/a", "app/a\n2\n"),
        ("reader:b", "put app/a 3", "permission denied"),
        ("reader:a", "get app/a", "authentication failed"),
        ("root:r", "user list", "app\nreader\nroot\ntls\n"),
    ] {
        let output = etcdctl_as(user, address, arguments);
        assert!(output.contains(expected), "{user} {arguments}: {output}");
    }
    assert!(output_of(etcdctl_at(address, &["get", "app/a"]), "").contains("user name is empty"));
    let lease = etcdctl_as_root(
        address,
        &format!("lease timetolive --keys {}", etcdctl_as_root(address, "lease list").lines().last().unwrap()),
    );
    assert!(lease.contains("TTL(3000s)") && lease.contains("[leased]"), "{lease}");
    let mut response: Value = serde_json::from_str(&etcdctl_as_root(address, "get a --from-key -w json")).unwrap();
    let mut keys = std::mem::take(response["kvs"].as_array_mut().unwrap());
    keys.iter_mut().for_each(|key| key.as_object_mut().unwrap().retain(|field, _| !ignored.contains(&&**field)));
    keys
}

fn await_keys(address: &str) {
    eventually("the keys are served", || etcdctl_as_root(address, "get app/a") == "app/a\n2\n");
}

fn restore_cluster(members: u8, file: &Path) -> Cluster {
    let cluster = start_restored(members, file, &[]);
    (0..members).for_each(|id| await_keys(&cluster.etcd_address(id).to_string()));
    cluster
}

fn run(machine: &Cluster, line: &str) -> String {
    let output = shell(machine, line).env("ETCDCTL_USER", "root:r").output().unwrap();
    assert_success(&output);
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// The command in the documentation page that contains `part`, adapted to an etcd at `host`.
fn documented_command(part: &str, host: Ipv4Addr) -> String {
    let line = PAGE.lines().find(|line| line.contains(part) && !line.contains('`')).expect(part);
    line.replace("10.0.0.7", &host.to_string()).replace("/var/lib/etcd", "etcd")
}

/// Asserts that `ios restore` rejects `file` without creating a data directory. Returns the error message.
fn restore_error(machine: &Cluster, file: &str) -> String {
    let output = shell(machine, &format!("ios restore {file} --data refused")).output().unwrap();
    assert!(output.status.code() == Some(4) && !machine.root.path().join("refused").exists(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn a_live_import_copies_users() {
    let ios = one_member_cluster();
    let etcd = start_filled_etcd(unique_loopback_address(), &ios);
    let address = ios.etcd_address(0).to_string();
    for options in [&[][..], &["--etcd-user", "root:wrong"], &["--etcd-user", "app:a"]] {
        let rejected = Import::start(&ios, &etcd.address, options).wait();
        assert!(rejected.code == Some(4) && rejected.notices.contains("--etcd-user"), "{rejected:?}");
    }
    let revisions = ["create_revision", "mod_revision", "version"];
    // The second import finds authentication enabled, and a permission that it has to revoke.
    for options in [&["--etcd-user", "root:r"][..], &["--etcd-user", "root:r", "--user", "root:r", "--replace"]] {
        etcdctl_as_root(&etcd.address, "user grant-role reader app");
        let mut import = Import::start(&ios, &etcd.address, options);
        import.expect("press Ctrl-C");
        etcdctl_as_root(&etcd.address, "user revoke-role reader app");
        let outcome = import.interrupt();
        assert!(outcome.stdout.contains("4 users and 2 roles are copied, and authentication is on"), "{outcome:?}");
        assert!(outcome.code == Some(0) && all_keys(&address, &revisions) == all_keys(&etcd.address, &revisions));
        etcdctl_as_root(&address, "role grant-permission app read leased");
    }
}

#[test]
fn etcd_moves_to_ios_and_back_by_snapshots() {
    let machine = unformatted_cluster(1);
    let host = unique_loopback_address();
    let etcd = start_filled_etcd(host, &machine);
    let original = all_keys(&etcd.address, &["lease"]);
    let path = |name| machine.root.path().join(name);
    run(&machine, &documented_command("save etcd.db", host));
    drop(etcd);
    let snapshot = fs::read(path("etcd.db")).unwrap();
    let mut flipped = snapshot.clone();
    let end = snapshot.len();
    flipped[end / 2] ^= 1;
    let cuts = [100, end / 2, end - 32, end - 1].map(|length| (&snapshot[..length], "is cut off"));
    for (bytes, expected) in cuts.into_iter().chain([(&flipped[..], "is corrupted")]) {
        fs::write(path("bad.db"), bytes).unwrap();
        assert!(restore_error(&machine, "bad.db").contains(expected), "{} of {end} bytes", bytes.len());
    }
    let ios = restore_cluster(3, &path("etcd.db"));
    let mut addresses = (0..3).map(|id| ios.etcd_address(id).to_string());
    let follower =
        addresses.find(|address| etcdctl_as_root(address, "endpoint status").contains("false, false")).unwrap();
    assert!(all_keys(&follower, &["lease"]) == original);

    etcdctl_as_root(&follower, "put new 1");
    ios.ios(&["quota", "set", "app/", "1MiB", "--user", "root:r"]);
    run(&machine, &documented_command("save ios.db", host).replace("10.0.1.1:2379", &follower));
    let copy = restore_cluster(1, &path("ios.db"));
    assert!(copy.ios(&["quota", "list", "--user", "root:r"]).contains("app/"));
    for part in ["status ios.db", "mv /var", "restore ios.db"] {
        run(&machine, &documented_command(part, host));
    }
    assert!(run(&machine, "ios backup inspect etcd/member/snap/db").contains("members n0 n1 n2"));
    let etcd = Etcd::start(host, machine.root.path());
    assert!(all_keys(&etcd.address, &[]) == all_keys(&follower, &[]));

    // etcd must be able to modify the B+tree that Ios wrote. After that, the Ios-specific buckets in the file are out
    // of date.
    let deleted: Value = serde_json::from_str(&etcdctl_as_root(&etcd.address, "del k/ --prefix -w json")).unwrap();
    etcdctl_as_root(&etcd.address, "put new 2");
    let compacted = etcdctl_as_root(&etcd.address, &format!("compact --physical {}", deleted["header"]["revision"]));
    assert!(compacted.starts_with("compacted"), "{compacted}");
    run(&machine, &documented_command("save etcd.db", host));
    let second_restore = restore_cluster(1, &path("etcd.db"));
    assert!(all_keys(&second_restore.etcd_address(0).to_string(), &["lease"]) == all_keys(&etcd.address, &["lease"]));
}

fn ios_etcd(name: &str, host: Ipv4Addr) -> String {
    format!(
        "ios etcd --name {name} --data-dir {name} --bcrypt-cost 4 --listen-client-urls http://{host}:2379 \
         --advertise-client-urls http://{host}:2379 --listen-peer-urls http://{host}:2380 \
         --initial-advertise-peer-urls http://{host}:2380"
    )
}

/// etcd must fail on a data directory of Ios instead of treating it as empty, and must not modify it.
fn assert_etcd_fails(machine: &Cluster, host: Ipv4Addr) {
    let files = run(machine, "find etcd -type f");
    for flags in ["", "--wal-dir elsewhere"] {
        let line = format!("{} {flags}", ios_etcd("etcd", host).replacen("ios", "timeout 20", 1));
        let (code, text) = exit_code_and_output(&mut shell(machine, &line));
        assert!(code != 0 && text.contains("is a directory"), "{line}: {text}");
    }
    assert_eq!(run(machine, "find etcd -type f"), files);
}

#[test]
fn ios_etcd_starts_on_a_converted_or_restored_directory() {
    let machine = unformatted_cluster(1);
    let [host, other_host] = [(); 2].map(|()| unique_loopback_address());
    let start = |name, host| Process(shell(&machine, &ios_etcd(name, host)).stderr(Stdio::null()).spawn().unwrap());
    let etcd = start_filled_etcd(host, &machine);
    let address = etcd.address.clone();
    let original = all_keys(&etcd.address, &["lease"]);
    run(&machine, &documented_command("save etcd.db", host));
    assert!(restore_error(&machine, "etcd/member/snap/db").contains("running etcd"));
    etcdctl_as_root(&address, "put late 1");
    drop(etcd);
    // As after a crash, the last write is only in the WAL.
    run(&machine, "head -c -32 etcd.db >etcd/member/snap/db");
    assert!(restore_error(&machine, "etcd/member/snap/db").contains("may lack writes"));
    let rejected = shell(&machine, &ios_etcd("etcd", host)).output().unwrap();
    assert!(String::from_utf8_lossy(&rejected.stderr).contains("--for-etcd"), "{rejected:?}");

    let restore = documented_command("--for-etcd", host);
    let (code, text) = exit_code_and_output(&mut shell(&machine, &restore));
    assert!(code == 4 && text.contains("1 write that the backup lacks:\n  put late\n"), "{text}");
    run(&machine, &format!("{restore} --accept-loss"));
    assert_etcd_fails(&machine, host);
    let ios = start("etcd", host);
    await_keys(&address);
    let new_password = etcdctl_at(&address, &["--user=root:r", "user", "passwd", "root", "--interactive=false"]);
    assert!(output_of(new_password, "r\n").contains("Password updated"));
    etcdctl_as_root(&address, &format!("snapshot save {}/ios.db", machine.root.path().display()));
    drop(ios);
    assert_etcd_fails(&machine, host);

    let members = [("a", host), ("b", other_host)].map(|(name, member_host)| {
        let urls = format!(
            "a=http://{host}:2380,b=http://{other_host}:2380 \
                --initial-advertise-peer-urls http://{member_host}:2380"
        );
        run(
            &machine,
            &format!("etcdutl snapshot restore ios.db --name {name} --data-dir {name} --initial-cluster {urls}"),
        );
        start(name, member_host)
    });
    await_keys(&address);
    assert!(all_keys(&address, &["lease"]) == original);
    assert_eq!(etcdctl_as_root(&address, "member list").lines().count(), 2);
    drop(members);

    // etcd verifies the hash that Ios has appended to the snapshot.
    run(&machine, &documented_command("mv /var", host));
    run(&machine, &documented_command("restore ios.db", host));
    await_keys(&Etcd::start(host, machine.root.path()).address);
}

/// Runs `etcdctl` commands that are separated by semicolons.
fn run_script(etcd: &Etcd, script: &str) {
    for line in script.split("; ").filter(|line| !line.is_empty()) {
        assert_success(&etcdctl_at(&etcd.address, &line.split(' ').collect::<Vec<_>>()).output().unwrap());
    }
}

fn restore_in_place(machine: &Cluster, arguments: &str) -> (i32, String) {
    exit_code_and_output(&mut shell(machine, &format!("ios restore {arguments} --data etcd --for-etcd")))
}

#[test]
fn a_restore_in_place_names_the_writes_that_its_snapshot_lacks() {
    let machine = unformatted_cluster(1);
    let host = unique_loopback_address();
    let etcd = Etcd::start(host, machine.root.path());
    let save = |name: &str| run_script(&etcd, &format!("snapshot save {}", machine.root.path().join(name).display()));
    let granted = etcd.etcdctl(&["lease", "grant", "3000"]);
    let lease = granted.split(' ').nth(1).unwrap();
    run_script(&etcd, &format!("put changed 1; put deleted 1; put same 1; put leased 1 --lease {lease}"));
    save("old.db");
    run_script(&etcd, "put changed 2; del deleted; put new 1; role add app; compact 8");
    save("new.db");
    // When the applications are stopped, their leases end. That is no loss.
    run_script(&etcd, &format!("lease revoke {lease}"));
    drop(etcd);
    run(&machine, "cp -r etcd stopped");
    let expected = "4 writes that the backup lacks:\n  put changed\n  put new\n  delete deleted\n  a change of users";
    // In the second round, the member has crashed, and the writes are only in its WAL.
    for damage in ["true", "head -c -32 old.db >etcd/member/snap/db"] {
        run(&machine, "rm -r etcd");
        run(&machine, "cp -r stopped etcd");
        run(&machine, damage);
        let files = run(&machine, "find etcd");
        let (code, text) = restore_in_place(&machine, "old.db");
        assert!(code == 4 && text.contains(expected) && run(&machine, "find etcd") == files, "{text}");
        let (code, text) = restore_in_place(&machine, "- <new.db");
        assert!(code == 0 && !text.contains("lacks"), "{text}");
        // A second restore must not replace the newer snapshot either.
        assert_eq!(restore_in_place(&machine, "old.db").0, 4);
        let (code, text) = restore_in_place(&machine, "old.db --accept-loss");
        assert!(code == 0 && text.contains(expected), "{text}");
    }
}

#[test]
fn a_restore_in_place_rejects_the_newer_snapshot_of_another_cluster() {
    let machine = unformatted_cluster(1);
    let other = Etcd::start(unique_loopback_address(), &machine.root.path().join("other"));
    let snapshot = machine.root.path().join("other.db");
    run_script(&other, &format!("put a 1; put a 2; put a 3; snapshot save {}", snapshot.display()));
    run_script(&Etcd::start(unique_loopback_address(), machine.root.path()), "put mine 1");
    let (code, text) = restore_in_place(&machine, "other.db");
    assert!(code == 4 && text.contains("put mine"), "{text}");
}

#[test]
fn ios_etcd_does_not_drop_writes_that_are_only_in_a_separate_wal() {
    let machine = unformatted_cluster(1);
    let host = unique_loopback_address();
    let path = |name: &str| machine.root.path().join(name).display().to_string();
    let etcd = Etcd::start_with_flags(host, machine.root.path(), &["--wal-dir", &path("wal")]);
    run_script(&etcd, &format!("put a 1; snapshot save {}; put late 1", path("etcd.db")));
    drop(etcd);
    run(&machine, "head -c -32 etcd.db >etcd/member/snap/db");
    assert_eq!(restore_in_place(&machine, "etcd.db").0, 0);
    let line = format!("timeout 20 {} --wal-dir wal", ios_etcd("etcd", host));
    let (code, text) = exit_code_and_output(&mut shell(&machine, &line));
    assert!(code == 2 && text.contains("put late"), "{text}");
}

/// etcd indexes a key by the revision under which its row is stored. Only etcd 3.7 shows that revision to clients, in a
/// range with `keys_only`, so the test reads the file.
#[test]
fn an_ios_snapshot_stores_each_key_under_its_own_revision() {
    let ios = one_member_cluster();
    let host = unique_loopback_address();
    for command in ["put b 1", "put c 1; put d 1", "put a 1", "delete c"] {
        ios.ios(&["txn", command]);
    }
    let snapshot = ios.root.path().join("ios.db");
    let mut save = etcdctl_at(&ios.etcd_address(0).to_string(), &["snapshot", "save", snapshot.to_str().unwrap()]);
    assert_success(&save.output().unwrap());
    let file = fs::read(&snapshot).unwrap();
    for (key, revision) in [(b'a', 4_u64), (b'b', 2), (b'd', 3)] {
        // A row is a revision, `_` and a counter, followed by a `KeyValue` that begins with its key.
        let row = file.windows(20).find(|row| row[8] == b'_' && row[17..] == [0x0a, 1, key]).unwrap();
        assert_eq!(row[..8], revision.to_be_bytes(), "{}", key as char);
    }
    assert!(run(&ios, "etcdutl snapshot status ios.db -w json").contains("\"revision\":5,"));
    run(&ios, &documented_command("restore ios.db", host).replace("--bump-revision 1000000000 --mark-compacted", ""));
    let etcd = Etcd::start(host, ios.root.path());
    assert_eq!(etcd.etcdctl(&["get", "", "--prefix"]), "a\n1\nb\n1\nd\n1\n");
    assert!(etcd.etcdctl(&["put", "new", "1", "-w", "json"]).contains("\"revision\":6,"));
}
