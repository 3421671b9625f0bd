//! Runs the README, `docs/operations.md` and `docs/store.md` as they are written: their clusters, transcripts and Rust
//! code.

use crate::{
    dev::Dev,
    fixture::{
        Cluster, IOS, assert_success, clean, eventually, own_address,
        pages::{lines, transcript},
    },
    register::register,
};
use std::{
    fs,
    os::unix::fs::symlink,
    path::Path,
    process::{Child, Command, Stdio},
};

const README: &str = include_str!("../../../README.md");
const OPERATIONS: &str = include_str!("../../../docs/operations.md");
const STORE: &str = include_str!("../../../docs/store.md");

/// A shell script with these commands, and what it prints.
fn script(steps: &[(String, String)]) -> (String, String) {
    let script = steps.iter().map(|(command, _)| format!("{command}\necho '-- next --'\n")).collect();
    (script, steps.iter().map(|(_, answer)| format!("{answer}-- next --\n")).collect())
}

fn ios(directory: &Path, arguments: &str) -> Command {
    let mut command = Command::new(IOS);
    clean(&mut command);
    command.args(arguments.split_whitespace()).current_dir(directory);
    command
}

/// Runs the transcript with the process id and ports of this test's cluster in place of those in the README.
#[test]
fn the_transcript_of_the_readme_is_real() {
    let start = lines(README, "sh").into_iter().find_map(|line| line.strip_prefix("cargo run --release -- dev "));
    let dev = Dev::start(&start.expect("the README starts a cluster").split_whitespace().collect::<Vec<_>>());
    let root = tempfile::tempdir().unwrap();
    fs::create_dir_all(root.path().join("target/release")).unwrap();
    symlink(IOS, root.path().join("target/release/ios")).unwrap();

    let steps = transcript(README);
    assert!(steps.iter().any(|(command, _)| command.starts_with("kill -9 4711 ")), "a member is killed");
    let (script, expected) = script(&steps);
    let script = script.replace("4711", &dev.pid(0).as_raw_nonzero().to_string());
    let script = script.replace("127.0.0.1:12346", &format!("127.0.0.1:{}", dev.http_port(1)));

    let mut shell = Command::new("bash");
    clean(&mut shell);
    let endpoints: Vec<String> = (0..3).map(|id| format!("127.0.0.1:{}", dev.port + id)).collect();
    shell.env("IOS_ENDPOINTS", endpoints.join(",")).env("IOS_TIMEOUT", "20s");
    let output = shell.args(["-c", &script]).current_dir(root.path()).output().unwrap();
    let (said, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert_eq!(said, expected, "{errors}");

    let example = lines(README, "rust").join("\n");
    assert!(include_str!("register.rs").ends_with(&format!("\n{example}\n")), "register.rs has the README's example");
    assert!(register(&[&endpoints[1]], "name", "a").unwrap() && !register(&[&endpoints[2]], "name", "b").unwrap());
    let data = dev.root();
    dev.stop();
    fs::remove_dir_all(data).unwrap();
}

#[test]
fn the_transcripts_of_the_store_page_are_real() {
    let cluster = Cluster::start(1, "");
    cluster.leader();
    let (script, expected) = script(&transcript(STORE));
    let mut shell = Command::new("bash");
    clean(&mut shell);
    let path = Path::new(IOS).parent().unwrap().display().to_string();
    shell.env("PATH", format!("{path}:{}", std::env::var("PATH").unwrap())).env("IOS_CONFIG", cluster.config());
    let output = shell.env("IOS_TIMEOUT", "20s").current_dir(cluster.root.path());
    let output = output.args(["-c", &format!("exec 2>&1\n{script}")]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
}

/// The members of `docs/operations.md`. Dropping them kills their processes.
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
fn three_machines_are_set_up_and_one_gets_a_new_disk_as_the_operations_page_says() {
    let root = tempfile::tempdir().unwrap();
    let addresses: Vec<String> = (0..3).map(|_| own_address().to_string()).collect();
    let on_this_host = |text: String| {
        let machines = (1..).zip(&addresses);
        machines
            .fold(text, |text, (machine, address)| text.replace(&format!("10.0.0.{machine}:"), &format!("{address}:")))
    };
    fs::write(root.path().join("ios.toml"), on_this_host(lines(OPERATIONS, "toml").join("\n"))).unwrap();
    let commands: Vec<&str> =
        lines(OPERATIONS, "sh").into_iter().filter_map(|line| line.strip_prefix("ios ")).collect();
    let [init, serve, replace] = commands[..] else { panic!("not three commands: {commands:?}") };
    let data = |id| root.path().join(format!("n{id}"));
    let on_machine = |id: usize, line: &str| {
        let line = line.replace("--id 0", &format!("--id {id}")).replace("/var/lib/ios", data(id).to_str().unwrap());
        ios(root.path(), &on_this_host(line))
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
    let mut lost = members.0.pop().unwrap();
    lost.kill().and_then(|()| lost.wait()).unwrap();
    fs::remove_dir_all(data(2)).unwrap();
    members.0.push(on_machine(2, replace).stderr(Stdio::null()).spawn().unwrap());
    eventually("the new disk votes", || {
        let now = disks();
        now.len() == 3 && now.last() != before.last()
    });
}
