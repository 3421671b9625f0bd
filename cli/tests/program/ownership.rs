//! Data directories of another user: root leaves no files there, and a lack of permission is not taken for damage.
//!
//! Only root can act as two users. Others test what permissions alone can show.

use crate::{
    addresses::run,
    doctor_advice::commands,
    fixture::{Cluster, IOS, assert_success, clean, eventually, shell},
};
use rustix::process::{Signal, geteuid};
use std::{
    fs::{self, Permissions},
    os::unix::{
        fs::{PermissionsExt, chown},
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::Command,
};

/// The user of a service. Like a dynamic user of systemd, it is not in `/etc/passwd`.
const SERVICE: u32 = 61234;

/// A cluster whose directories belong to a user without privileges, and a copy of the program that this user can run.
fn unprivileged(members: u8) -> (Cluster, PathBuf) {
    let cluster = Cluster::prepare(members, "");
    let program = cluster.root.path().join("ios");
    // Another thread could fork while this process had the copy open, and then it could not be run.
    assert_success(&Command::new("cp").arg(IOS).arg(&program).output().unwrap());
    if geteuid().is_root() {
        let owner = format!("{SERVICE}:{SERVICE}");
        assert_success(&Command::new("chown").args(["-R", &owner]).arg(cluster.root.path()).output().unwrap());
    }
    (cluster, program)
}

fn as_service(program: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    clean(&mut command);
    command.args(arguments).current_dir(program.parent().unwrap());
    if geteuid().is_root() {
        command.uid(SERVICE).gid(SERVICE);
    }
    command
}

fn files_of_root(cluster: &Cluster) -> String {
    run(Command::new("find").arg(cluster.root.path()).args(["-user", "0", "-not", "-name", "*.backup"])).1
}

#[test]
fn a_file_without_permission_is_named_and_not_taken_for_a_broken_disk() {
    let (cluster, program) = unprivileged(1);
    let serve = ["serve", "--config", "ios.toml", "--data", "n0"];
    let mut member = as_service(&program, &serve).stderr(std::process::Stdio::null()).spawn().unwrap();
    let written = cluster.command(&["put", "a", "1", "--timeout", "15s"]).output();
    member.kill().and_then(|()| member.wait()).unwrap();
    assert_success(&written.unwrap());
    for (file, mode, command) in [
        ("log/00000001.seg", 0o400, &serve[..]),
        ("log/00000001.seg", 0o000, &["fsck", "n0"]),
        ("identity", 0o000, &["inspect", "n0"]),
        ("identity", 0o000, &serve),
        ("log", 0o500, &serve),
    ] {
        let path = cluster.data(0).join(file);
        let before = fs::metadata(&path).unwrap().permissions();
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        let (code, text) = run(&mut as_service(&program, command));
        fs::set_permissions(&path, before).unwrap();
        let cause = format!("n0/{file} has the permissions {mode:03o}");
        assert!(code == 2 && text.contains("Permission denied") && text.contains(&cause), "{command:?}: {text}");
        assert!(!text.contains("input/output") && !text.contains("--replace"), "{text}");
    }
    if geteuid().is_root() {
        chown(cluster.data(0).join("identity"), Some(0), Some(0)).unwrap();
        let (_, text) = run(&mut as_service(&program, &serve));
        assert!(text.contains("identity belongs to user root") && text.contains("runs as user 61234"), "{text}");
        assert!(shell(text.lines().last().unwrap()).wait_for_success(), "{text}");
        assert_eq!(files_of_root(&cluster), "");
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs setpriv")]
fn root_leaves_no_files_in_the_directory_of_a_service() {
    if !geteuid().is_root() {
        assert!(!crate::fixture::is_required("IOS_CHAOS_REQUIRED"), "only root can act as two users");
        return eprintln!("skipped: only root can act as two users");
    }
    let (cluster, program) = unprivileged(2);
    let as_root = |line: &str| {
        let mut command = Command::new(&program);
        clean(&mut command);
        run(command.args(line.split(' ')).args(["--config", "ios.toml"]).current_dir(cluster.root.path()))
    };
    let start = |id: u8| {
        let (code, text) = as_root(&format!("serve --id {id} --data {}", cluster.data(id).display()));
        assert!(code == 2 && text.contains("belongs to user 61234") && text.contains("systemctl restart"), "{text}");
        let command = text.lines().find(|line| line.contains("setpriv")).unwrap();
        shell(&format!("cd {} && {command}", cluster.root.path().display()))
    };
    let members = [start(0), start(1)];
    cluster.ios(&["health", "--wait"]);
    assert_eq!(as_root("serve --id 0 --init --data new").0, 2);
    let (code, text) = as_root("dev --base-port 19310 --data .");
    assert!(code == 2 && text.contains("belongs to user 61234"), "{text}");
    let (code, text) = as_root("serve --id 0 --data .");
    assert!(code == 2 && text.contains("does not belong to a member") && !text.contains("chown"), "{text}");
    assert_eq!(as_root("backup a.backup").0, 0);

    // The command that the doctor prints works for root.
    let report = iosdb_client::ask_report(cluster.client_address(1), iosdb_core::time::Span::secs(15)).unwrap();
    let pid = report.launches[&report.status.node].stop.strip_prefix("kill ").unwrap().parse().unwrap();
    rustix::process::kill_process(rustix::process::Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    let mut restarted = None;
    eventually("the doctor has a command", || {
        let (_, text) = as_root("doctor --timeout 300ms");
        restarted =
            commands(&text).into_iter().find(|it| it.starts_with("setpriv") && it.contains("--id 1")).map(shell);
        restarted.is_some()
    });
    cluster.ios(&["health", "--wait"]);
    drop((members, restarted));

    for line in ["init --id 0 --data new", "restore a.backup --id 0 --data restored", "recover seal n0"] {
        let (code, text) = as_root(line);
        assert!(code == 0 && text.contains("belong to user 61234"), "{line}: {text}");
    }
    assert_eq!(files_of_root(&cluster), "");
}
