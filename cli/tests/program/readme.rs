//! Runs the Rust code of the README, and the commands of `docs/operations.md` and `docs/store.md`, as they are written.

use crate::{
    fixture::{
        Cluster, IOS, assert_success, clean, eventually,
        pages::{lines, script, transcript},
        unique_loopback_address,
    },
    register::register,
};
use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
};

const README: &str = include_str!("../../../README.md");
const OPERATIONS: &str = include_str!("../../../docs/operations.md");
const STORE: &str = include_str!("../../../docs/store.md");

fn ios(directory: &Path, arguments: &str) -> Command {
    let mut command = Command::new(IOS);
    clean(&mut command);
    command.args(arguments.split_whitespace()).current_dir(directory);
    command
}

#[test]
fn rust_example_of_the_readme_runs() {
    let cluster = Cluster::start(3, "");
    cluster.leader();
    let endpoints = cluster.client_addresses();
    let example = lines(README, "rust").join("\n");
    assert!(include_str!("register.rs").ends_with(&format!("\n{example}\n")), "register.rs has the README's example");
    assert!(register(&[&endpoints[1]], "name", "a").unwrap() && !register(&[&endpoints[2]], "name", "b").unwrap());
}

#[test]
fn store_page_transcripts_match() {
    check_transcripts(STORE);
}

#[test]
fn undo_transcripts_match() {
    let (_, rest) = include_str!("../../../docs/insight.md").split_once("## Can I take that back?").unwrap();
    check_transcripts(rest.split("\n## ").next().unwrap());
}

fn check_transcripts(page: &'static str) {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let (script, expected) = script(&transcript(page));
    let mut shell = Command::new("sh");
    clean(&mut shell);
    let ios_folder = Path::new(IOS).parent().unwrap().display().to_string();
    shell.env("PATH", format!("{ios_folder}:{}", std::env::var("PATH").unwrap())).env("IOS_CONFIG", cluster.config());
    let command = shell.env("IOS_TIMEOUT", "20s").current_dir(cluster.root.path());
    let output = command.args(["-c", &format!("exec 2>&1\n{script}")]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
}

/// The member processes that are started as in `docs/operations.md`. They are killed on drop.
struct Members(Vec<Child>);

impl Drop for Members {
    fn drop(&mut self) {
        for child in &mut self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

#[test]
fn operations_page_bootstraps_a_cluster_and_replaces_a_disk() {
    let root = tempfile::tempdir().unwrap();
    let addresses: Vec<String> = (0..3).map(|_| unique_loopback_address().to_string()).collect();
    let localize = |text: String| {
        let machines = (1..).zip(&addresses);
        machines
            .fold(text, |text, (machine, address)| text.replace(&format!("10.0.0.{machine}:"), &format!("{address}:")))
    };
    fs::write(root.path().join("ios.toml"), localize(lines(OPERATIONS, "toml").join("\n"))).unwrap();
    let commands: Vec<&str> =
        lines(OPERATIONS, "sh").into_iter().filter_map(|line| line.strip_prefix("ios ")).collect();
    let [init, serve, replace] = commands[..] else { panic!("not three commands: {commands:?}") };
    let data = |id| root.path().join(format!("n{id}"));
    let on_machine = |id: usize, line: &str| {
        let line = line.replace("--id 0", &format!("--id {id}")).replace("/var/lib/ios", data(id).to_str().unwrap());
        ios(root.path(), &localize(line))
    };
    let mut members = Members(Vec::new());
    for id in 0..3 {
        assert_success(&on_machine(id, init).output().unwrap());
        members.0.push(on_machine(id, serve).stderr(Stdio::null()).spawn().unwrap());
    }
    assert_success(&ios(root.path(), "health --config ios.toml --timeout 20s").output().unwrap());

    let disks = || {
        let output = ios(root.path(), "member ls --config ios.toml").output().unwrap();
        crate::members::disks(&String::from_utf8_lossy(&output.stdout))
    };
    let before = disks();
    let mut lost_member = members.0.pop().unwrap();
    lost_member.kill().and_then(|()| lost_member.wait()).unwrap();
    fs::remove_dir_all(data(2)).unwrap();
    members.0.push(on_machine(2, replace).stderr(Stdio::null()).spawn().unwrap());
    eventually("the new disk votes", || {
        let current = disks();
        current.len() == 3 && current.last() != before.last()
    });
}
