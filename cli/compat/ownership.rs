//! Commands that run as root leave no root-owned files in another user's data directory.

use crate::{
    fixture::{
        Cluster, clean, code_and_text, eventually,
        pages::commands,
        shell,
        users::{as_service, unprivileged},
    },
    tools::{require_root, tool},
};
use rustix::process::Signal;
use std::{os::unix::fs::chown, process::Command};

fn root_owned_files(cluster: &Cluster) -> String {
    code_and_text(Command::new("find").arg(cluster.root.path()).args(["-user", "0", "-not", "-name", "*.backup"])).1
}

#[test]
fn root_leaves_no_root_owned_files_in_the_directory_of_a_service() {
    require_root();
    tool("setpriv");
    let (cluster, program) = unprivileged(2);
    let as_root = |line: &str| {
        let mut command = Command::new(&program);
        clean(&mut command);
        code_and_text(command.args(line.split(' ')).args(["--config", "ios.toml"]).current_dir(cluster.root.path()))
    };
    // `serve` refuses to run as root, and prints a command that starts the member as the owner of the directory.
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

    // Kill a member. The restart command that `ios doctor` prints must work when root runs it.
    let report = iosdb_client::driver::ask_report(cluster.client_address(1), iosdb_core::Span::secs(15)).unwrap();
    let pid = report.launches[&report.status.node].stop.strip_prefix("kill ").unwrap().parse().unwrap();
    rustix::process::kill_process(rustix::process::Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    let mut restarted = None;
    eventually("the doctor prints a restart command", || {
        let (_, text) = as_root("doctor --timeout 300ms");
        restarted =
            commands(&text).into_iter().find(|line| line.starts_with("setpriv") && line.contains("--id 1")).map(shell);
        restarted.is_some()
    });
    cluster.ios(&["health", "--wait"]);
    drop((members, restarted));

    for line in ["init --id 0 --data new", "restore a.backup --id 0 --data restored", "recover seal n0"] {
        let (code, text) = as_root(line);
        assert!(code == 0 && text.contains("belong to user 61234"), "{line}: {text}");
    }
    assert_eq!(root_owned_files(&cluster), "");
}

#[test]
fn error_reports_a_root_owned_file_and_the_repair_command() {
    require_root();
    let (cluster, program) = unprivileged(1);
    let serve = ["serve", "--config", "ios.toml", "--data", "n0"];
    chown(cluster.data(0).join("identity"), Some(0), Some(0)).unwrap();
    let (_, text) = code_and_text(&mut as_service(&program, &serve));
    assert!(text.contains("identity belongs to user root") && text.contains("runs as user 61234"), "{text}");
    assert!(shell(text.lines().last().unwrap()).wait_for_success(), "{text}");
    assert_eq!(root_owned_files(&cluster), "");
}
