//! Runs the README's transcript as it is written.

use crate::{
    fixture::{
        IOS, clean_environment,
        dev::Dev,
        pages::{code_block_lines, transcript, transcript_to_script},
    },
    tools::tool,
};
use std::{fs, os::unix::fs::symlink, process::Command};

const README: &str = include_str!("../../../README.md");
/// The client port of n0 in the README's cluster.
const DEFAULT_BASE_PORT: u16 = 8080;

/// Runs the transcript with the ports of this test's cluster in place of those in the README.
#[test]
fn readme_transcript_matches() {
    tool("curl");
    let dev_arguments =
        code_block_lines(README, "sh").into_iter().find_map(|line| line.strip_prefix("cargo run -- dev "));
    let dev = Dev::start(&dev_arguments.expect("the README starts a cluster").split_whitespace().collect::<Vec<_>>());
    let root = tempfile::tempdir().unwrap();
    fs::create_dir_all(root.path().join("target/debug")).unwrap();
    symlink(IOS, root.path().join("target/debug/ios")).unwrap();

    let mut steps = transcript(README);
    for pair in code_block_lines(README, "text").windows(2) {
        let typed = pair[0].strip_prefix("Enter command: ");
        steps.extend(typed.map(|typed| (format!("echo '{typed}' | ios"), format!("{}\n", pair[1]))));
    }
    assert!(steps.iter().any(|(command, _)| command.starts_with("ios dev fault crash ")), "a member crashes");
    let (script, expected) = transcript_to_script(&steps);
    let script = script.replace("127.0.0.1:12346", &format!("127.0.0.1:{}", dev.http_port(1)));

    let mut shell = Command::new("sh");
    clean_environment(&mut shell);
    let endpoints: Vec<String> = (0..3).map(|id| format!("127.0.0.1:{}", dev.port + id)).collect();
    shell.env("IOS_ENDPOINTS", endpoints.join(",")).env("IOS_TIMEOUT", "20s").env("IOS_DEV_SOCKET", dev.socket());
    let output = shell.args(["-c", &script]).current_dir(root.path()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(printed, expected, "{errors}");

    let (before, _) = README.split_once("/ui/>").expect("the README links to the console");
    let member = before.rsplit(':').next().unwrap().parse::<u16>().unwrap() - DEFAULT_BASE_PORT;
    let console = format!("http://{}/ui/", endpoints[usize::from(member)]);
    let response = tool("curl").args(["--fail", &console]).output().unwrap();
    assert!(response.status.success(), "the console of n{member} does not answer after the transcript");

    dev.stop();
}
