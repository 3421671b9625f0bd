//! The commands of `docs/internals/prototype-faults.md`: a shell runs them in order, and each must print the output
//! that the page shows.

use crate::{
    fixture::{IOS, clean_environment, unique_loopback_address},
    tools::tool,
};
use std::{fs, path::Path, process::Stdio};

const PAGE: &str = include_str!("../../../docs/internals/prototype-faults.md");
/// The shell prints this line after the output of each command.
const SEPARATOR: &str = "-- next --";

/// The contents of the page's fenced code blocks that are tagged with `language`.
fn code_blocks(language: &str) -> Vec<&'static str> {
    let opening_fence = format!("```{language}\n");
    PAGE.split(&opening_fence).skip(1).map(|rest| rest.split("```").next().expect("a split has a first part")).collect()
}

/// All commands with their expected output, in order.
fn commands_with_output() -> Vec<(&'static str, String)> {
    let mut steps: Vec<(&str, String)> = Vec::new();
    for line in code_blocks("console").into_iter().flat_map(str::lines) {
        match line.strip_prefix("$ ") {
            Some(command) => steps.push((command, String::new())),
            None => steps.last_mut().expect("a block begins with a command").1.push_str(&format!("{line}\n")),
        }
    }
    steps
}

#[test]
fn prototype_page_transcript_matches() {
    let root = tempfile::tempdir().unwrap();
    let address = unique_loopback_address().to_string();
    fs::write(root.path().join("workload.conf"), code_blocks("ini").concat()).unwrap();
    // Like the built-in configuration, but with an address that only this test uses.
    let config = format!("[[member]]\nid = 0\npeer = \"{address}:8090\"\nclient = \"{address}:8080\"\n");
    fs::write(root.path().join("single.toml"), config).unwrap();
    let steps = commands_with_output();
    let mut script = "trap 'kill -9 $(jobs -p) 2> /dev/null' EXIT\n".to_owned();
    for (command, _) in &steps {
        let command = command.replace("127.0.0.1", &address);
        let command = command.replace("config example", &format!("config example --host {address}"));
        script.push_str(&format!("{command}\necho '{SEPARATOR}'\n"));
    }

    // The page's commands need curl, so check that it is installed.
    tool("curl");
    let mut shell = tool("bash");
    clean_environment(&mut shell);
    let dir = Path::new(IOS).parent().unwrap().display().to_string();
    let path = std::env::var("PATH").unwrap_or_default();
    shell.env("PATH", format!("{dir}:{path}")).env("IOS_CONFIG", "single.toml").env("IOS_TIMEOUT", "20s");
    let output = shell.args(["-c", &script]).current_dir(root.path()).stdin(Stdio::null()).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let printed: Vec<&str> = stdout.split(&format!("{SEPARATOR}\n")).collect();
    for ((command, expected), printed) in steps.iter().zip(&printed) {
        assert_eq!(printed, expected, "{command}\n{stderr}");
    }
    assert!(
        steps.len() > 20 && printed.len() == steps.len() + 1,
        "{} steps, {} answers: {stderr}",
        steps.len(),
        printed.len()
    );
}
