//! Tests `ios` running as root in a directory that belongs to another user, called the owner here. `ios` must give the
//! files that it creates to the owner, must not change the owner of any other file, and must not follow links, because
//! the owner could use them to attack root's files.

use crate::{
    fixture::{
        Cluster, Process,
        archive::Archive,
        clean_environment, eventually, exit_code_and_output,
        pages::suggested_commands,
        spawn_shell,
        users::{as_service, prepare_unprivileged_cluster},
    },
    tools::{require_root, tool},
};
use rustix::process::Signal;
use std::{fs, os::unix::fs::chown, process::Command};

/// A command prefix that runs the rest of the line as the unprivileged owner.
const AS_OWNER_PREFIX: &str = "setpriv --reuid 61234 --regid 61234 --clear-groups";
const SERVE_COMMAND: &str = "./ios serve --config ios.toml --data n0 --init";

/// Prepares a cluster of one stopped member. Its directory belongs to the owner, and contains the binary as `./ios`.
fn unprivileged_cluster() -> Cluster {
    require_root();
    tool("setpriv");
    prepare_unprivileged_cluster(1).0
}

fn sh(cluster: &Cluster, line: &str) -> Command {
    let mut command = Command::new("sh");
    clean_environment(&mut command);
    command.args(["-ec", line]).current_dir(cluster.root.path());
    command
}

#[track_caller]
fn run(cluster: &Cluster, line: &str) -> String {
    let (code, text) = exit_code_and_output(&mut sh(cluster, line));
    assert_eq!(code, 0, "{line}: {text}");
    text
}

#[track_caller]
fn assert_rejected(cluster: &Cluster, line: &str, expected_message: &str) -> String {
    let (code, text) = exit_code_and_output(&mut sh(cluster, &format!("timeout -s KILL 20 {line}")));
    assert!(code != 0 && text.contains(expected_message), "{line}: exit {code} without {expected_message:?}: {text}");
    text
}

/// Starts a member, and waits until it has accepted a write, which increments the key `starts`.
#[track_caller]
fn start_member(cluster: &Cluster, line: &str) -> Process {
    let member = Process::start(&mut sh(cluster, &format!("exec {line} 2>member.log")));
    run(cluster, "./ios incr starts --config ios.toml --timeout 20s || { cat member.log; false; }");
    member
}

fn etcd_command_line(cluster: &Cluster) -> String {
    let client = cluster.client_address(0);
    let peer = cluster.peer_address(0);
    format!(
        "./ios etcd --data-dir n0 --listen-client-urls http://{client} --advertise-client-urls http://{client} \
         --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer} \
         --initial-cluster default=http://{peer}"
    )
}

fn root_owned_files(cluster: &Cluster) -> String {
    exit_code_and_output(
        Command::new("find").arg(cluster.root.path()).args(["-user", "0", "-not", "-name", "*.backup"]),
    )
    .1
}

#[test]
fn root_leaves_no_root_owned_files_in_the_directory_of_a_service() {
    require_root();
    tool("setpriv");
    let (cluster, binary) = prepare_unprivileged_cluster(2);
    let as_root = |line: &str| {
        let mut command = Command::new(&binary);
        clean_environment(&mut command);
        exit_code_and_output(
            command.args(line.split(' ')).args(["--config", "ios.toml"]).current_dir(cluster.root.path()),
        )
    };
    let start = |id: u8| {
        let serve = format!("{AS_OWNER_PREFIX} ./ios serve --config ios.toml --id {id} --data n{id}");
        spawn_shell(&format!("cd {} && {serve}", cluster.root.path().display()))
    };
    let members = [start(0), start(1)];
    cluster.ios(&["health", "--wait"]);
    let (code, text) = as_root("dev --base-port 19310 --data .");
    assert!(code == 2 && text.contains("belongs to user 61234"), "{text}");
    let (code, text) = as_root("serve --id 0 --data .");
    assert!(code == 2 && text.contains("is empty") && !text.contains("chown"), "{text}");
    assert_eq!(as_root("backup a.backup").0, 0);

    // Kill a member. The restart command that `ios doctor` prints must work when root runs it.
    let report = iosdb_client::driver::query_report(cluster.client_address(1), iosdb_core::Nanos::secs(15)).unwrap();
    let pid = report.member_startup_options[&report.status.node].stop.strip_prefix("kill ").unwrap().parse().unwrap();
    rustix::process::kill_process(rustix::process::Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    let mut restarted = None;
    eventually("the doctor prints a restart command", || {
        let (_, text) = as_root("doctor --timeout 300ms");
        restarted = suggested_commands(&text)
            .into_iter()
            .find(|line| line.starts_with("setpriv") && line.contains("--id 1"))
            .map(spawn_shell);
        restarted.is_some()
    });
    cluster.ios(&["health", "--wait"]);
    drop((members, restarted));

    for line in ["init --id 0 --data above/new", "restore a.backup --id 0 --data restored", "recover seal n0"] {
        let (code, text) = as_root(line);
        assert!(code == 0 && text.contains("belong to user 61234"), "{line}: {text}");
    }
    assert_eq!(root_owned_files(&cluster), "");
}

#[test]
fn error_reports_a_root_owned_file_and_the_repair_command() {
    require_root();
    let (cluster, binary) = prepare_unprivileged_cluster(1);
    let serve = ["serve", "--config", "ios.toml", "--data", "n0"];
    chown(cluster.files_directory(0).join("identity"), Some(0), Some(0)).unwrap();
    let (_, text) = exit_code_and_output(&mut as_service(&binary, &serve));
    assert!(text.contains("identity belongs to user root") && text.contains("runs as user 61234"), "{text}");
    assert!(spawn_shell(text.lines().last().unwrap()).wait_for_success(), "{text}");
    assert_eq!(root_owned_files(&cluster), "");
}

#[test]
fn root_and_the_owner_take_turns_to_run_a_member() {
    let cluster = unprivileged_cluster();
    for serve in [SERVE_COMMAND, &etcd_command_line(&cluster)] {
        run(&cluster, "rm -r n0/*");
        for user in ["", AS_OWNER_PREFIX, ""] {
            let member = start_member(&cluster, &format!("{user} {serve}"));
            run(&cluster, "./ios backup a.backup --config ios.toml");
            drop(member);
            assert_eq!(run(&cluster, "find n0 -user 0 -not -name '.*'"), "");
        }
    }
    run(&cluster, "rm -r n0; ./ios restore a.backup --data n0 --for-etcd");
    let _member = start_member(&cluster, &format!("{AS_OWNER_PREFIX} {}", etcd_command_line(&cluster)));
    assert_eq!(cluster.ios(&["get", "starts"]), "4\n");
}

#[test]
fn a_member_run_by_root_survives_a_chown_and_hands_over_only_new_files() {
    let cluster = unprivileged_cluster();
    for (chown, serve) in
        [("chown -R", SERVE_COMMAND), ("chown", SERVE_COMMAND), ("chown", &etcd_command_line(&cluster))]
    {
        run(&cluster, "rm -r n0; mkdir n0");
        let member = start_member(&cluster, serve);
        run(&cluster, &format!("{chown} 61234:61234 n0; ./ios backup a.backup --config ios.toml"));
        assert_ne!(run(&cluster, "find n0/member/ios/snap -type f -user 61234"), "");
        drop(member);
        drop(start_member(&cluster, serve));
        if chown == "chown" {
            assert_eq!(run(&cluster, "stat -c %u n0/member/ios/identity n0/member/ios/log"), "0\n0\n");
            let error = assert_rejected(&cluster, &format!("{AS_OWNER_PREFIX} {serve}"), "belongs to user root");
            run(&cluster, error.lines().last().unwrap());
        }
        let _member = start_member(&cluster, &format!("{AS_OWNER_PREFIX} {serve}"));
        assert_eq!(cluster.ios(&["get", "starts"]), "3\n");
    }
}

/// Commands that create a link or a special file at a path, each with the error that `ios` must then report as root.
const HOSTILE_FILE_COMMANDS: [(&str, &str); 4] = [
    ("ln -s $PWD/vault/secret", "is a symbolic link"),
    ("ln -s $PWD/vault/missing", "is a symbolic link"),
    ("ln vault/secret", "is a hard link"),
    ("mkfifo", "is a special file"),
];
/// Creates a directory and a file that only root may access. They are the targets of the links in
/// [`HOSTILE_FILE_COMMANDS`].
const CREATE_ROOT_ONLY_FILES: &str = "mkdir -m 700 vault; echo precious > vault/secret";

fn assert_root_only_files_untouched(cluster: &Cluster) {
    assert_eq!(run(cluster, "ls -A vault; cat vault/secret; find vault -not -user 0"), "secret\nprecious\n");
}

#[test]
fn root_opens_nothing_that_the_owner_has_placed_in_a_data_directory() {
    let cluster = unprivileged_cluster();
    drop(start_member(&cluster, &format!("{AS_OWNER_PREFIX} {SERVE_COMMAND}")));
    run(&cluster, &format!("{CREATE_ROOT_ONLY_FILES}; mv n0 intact"));
    let inner_names =
        "identity genesis metadata metadata.copy space events log snap log/00000001.seg snap/000000000009.snap";
    let outer_names =
        "member member/LOCK member/ios member/ios.next member/snap member/wal".split(' ').map(str::to_owned);
    for name in outer_names.chain(inner_names.split(' ').map(|name| format!("member/ios/{name}"))) {
        for (create, expected_message) in HOSTILE_FILE_COMMANDS {
            run(&cluster, &format!("rm -rf n0; cp -al intact n0; rm -rf n0/{name}; {create} n0/{name}"));
            for line in [SERVE_COMMAND, &etcd_command_line(&cluster), "./ios fsck n0", "./ios recover seal n0"] {
                assert_rejected(&cluster, line, expected_message);
            }
            // The message is not checked, because `ios init` may fail earlier on finding data in the directory.
            assert_rejected(&cluster, "./ios init --data n0", "");
        }
    }
    // Hard links to the owner's own files do no harm.
    run(&cluster, "rm -r n0; cp -al intact n0");
    drop(start_member(&cluster, SERVE_COMMAND));
    run(
        &cluster,
        "cd n0/member/ios; rm metadata genesis; for f in metadata genesis; do ln -sf $OLDPWD/vault/secret $f.new; done",
    );
    drop(start_member(&cluster, SERVE_COMMAND));
    run(&cluster, "rm -r n0/member/*; ln -s $PWD/vault/secret n0/member/restored.backup");
    assert_rejected(&cluster, &etcd_command_line(&cluster), "is a symbolic link");
    run(&cluster, "rm -r n0/member/*; ln -s $PWD/vault n0/member/ios.tmp; ./ios init --data n0");
    assert_root_only_files_untouched(&cluster);
}

/// An `emptyDir` of Kubernetes has the mode 777, and OpenShift puts its users into root's group.
#[test]
fn root_follows_no_link_in_its_own_directory_if_others_may_write_there() {
    let cluster = unprivileged_cluster();
    run(&cluster, CREATE_ROOT_ONLY_FILES);
    for mode in [777, 775] {
        run(
            &cluster,
            &format!("rm -rf n0; mkdir -m {mode} n0; mkdir n0/member; ln -s $PWD/vault/secret n0/member/LOCK"),
        );
        assert_rejected(&cluster, SERVE_COMMAND, "is a symbolic link");
    }
    assert_root_only_files_untouched(&cluster);
}

#[test]
fn root_follows_no_link_that_is_created_while_its_member_runs() {
    let cluster = unprivileged_cluster();
    let _member = start_member(&cluster, SERVE_COMMAND);
    run(&cluster, &format!("{CREATE_ROOT_ONLY_FILES}; rmdir n0/member/ios/snap; ln -s $PWD/vault n0/member/ios/snap"));
    // A backup makes the member create a new file in `snap`.
    let mut backup = Process::start(&mut sh(&cluster, "exec ./ios backup a.backup --config ios.toml --timeout 60s"));
    eventually("the doctor reports the refusal", || {
        exit_code_and_output(&mut cluster.command(&["doctor"])).1.contains("link")
    });
    run(&cluster, "mkdir new; for n in $(seq -f %012g 0 99); do ln vault/secret new/$n.snap; done");
    run(&cluster, "rm n0/member/ios/snap; mv new n0/member/ios/snap");
    assert_eq!(backup.wait_for_exit().0, Some(0));
    assert_root_only_files_untouched(&cluster);
}

#[test]
fn the_owner_can_start_after_root_was_killed_at_any_handover() {
    let cluster = unprivileged_cluster();
    tool("strace");
    for call in 1.. {
        let strace = format!("strace -f -o /dev/null -e trace=fchown -e inject=fchown:signal=KILL:when={call}");
        let init = format!("rm -r n0; {strace} ./ios init --config ios.toml --data n0 || echo killed");
        if !run(&cluster, &init).contains("killed") {
            assert!(call > 5, "three directories, the lock and the identity are handed over");
            break;
        }
        drop(start_member(&cluster, &format!("{AS_OWNER_PREFIX} {SERVE_COMMAND}")));
    }
}

#[test]
fn root_without_capabilities_keeps_its_files_and_says_so() {
    let cluster = unprivileged_cluster();
    run(&cluster, "chmod 777 . n0");
    for dropped in ["-chown", "-dac_override", "-all"] {
        let limited = format!("setpriv --bounding-set {dropped} --inh-caps -all");
        let text = run(&cluster, &format!("rm -r n0/*; {limited} ./ios init --config ios.toml --data n0"));
        assert!(text.contains("chown -R"), "{dropped}: {text}");
        drop(start_member(&cluster, &format!("{limited} {SERVE_COMMAND}")));
        let log = fs::read_to_string(cluster.root.path().join("member.log")).unwrap();
        assert_eq!(log.matches("cannot hand new files over to user 61234").count(), 1, "{dropped}: {log}");
    }
}

#[test]
fn root_hands_over_an_archive_but_no_other_backup() {
    let cluster = unprivileged_cluster();
    let _member = start_member(&cluster, &format!("{AS_OWNER_PREFIX} {SERVE_COMMAND}"));
    run(&cluster, &format!("{AS_OWNER_PREFIX} mkdir archive; ./ios backup a.backup --config ios.toml"));
    drop(Archive { target: "archive".into(), variables: Vec::new() }.follow(&cluster, ""));
    assert_eq!(run(&cluster, "find archive a.backup -user 0 -not -name '.*'"), "a.backup\n");
    run(&cluster, &format!("{AS_OWNER_PREFIX} ./ios restore archive --config ios.toml --data restored"));
}

#[test]
fn root_opens_nothing_that_the_owner_has_placed_among_backups_and_certificates() {
    let cluster = unprivileged_cluster();
    let _member = start_member(&cluster, &format!("{AS_OWNER_PREFIX} {SERVE_COMMAND}"));
    run(
        &cluster,
        &format!(
            "{CREATE_ROOT_ONLY_FILES}; {AS_OWNER_PREFIX} ./ios tls init --config ios.toml; {AS_OWNER_PREFIX} mkdir -p \
             old/member"
        ),
    );
    for (name, line) in [
        ("a.backup", "./ios backup a.backup --config ios.toml"),
        ("a.backup", "./ios restore a.backup --data restored"),
        ("old/member/snap", "./ios restore old/member/snap/db --data old --for-etcd"),
        ("tls/authority/issued", "./ios tls renew"),
        ("tls/authority", "./ios tls renew"),
    ] {
        for (create, expected_message) in HOSTILE_FILE_COMMANDS {
            run(&cluster, &format!("rm -rf {name}; {create} {name}"));
            assert_rejected(&cluster, line, expected_message);
        }
    }
    assert_root_only_files_untouched(&cluster);
}
