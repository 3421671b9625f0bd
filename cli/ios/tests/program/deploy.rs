//! Tests that `ios` accepts every command line and every configuration in the files of `deploy/`.

use crate::fixture::{IOS, clean_environment};
use std::{fs, path::Path, process::Command};

fn read_deploy_file(name: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy").join(name)).unwrap()
}

/// The arguments of each `ios serve` and `ios init` command in a file of `deploy/`. Commands in comments count too.
fn ios_invocations(name: &str) -> Vec<Vec<String>> {
    let text = read_deploy_file(name);
    let json_array_call = |line: &str| -> Option<Vec<String>> {
        let array = line.trim().strip_prefix("command: ").or(line.strip_prefix("CMD "))?;
        serde_json::from_str(array).ok()
    };
    let shell_call = |line: &str| -> Option<Vec<String>> {
        let call = &line[line.find("ios serve ").or(line.find("ios init "))? + "ios ".len()..];
        Some(call.split_whitespace().map(|argument| argument.trim_matches('"').to_owned()).collect())
    };
    text.lines().filter_map(|line| json_array_call(line).or_else(|| shell_call(line))).collect()
}

#[test]
fn every_command_in_deploy_is_valid() {
    for (name, count) in [("Dockerfile", 2), ("compose/compose.yaml", 3), ("systemd/ios.service", 2)] {
        let calls = ios_invocations(name);
        assert_eq!(calls.len(), count, "{name}: {calls:?}");
        for mut call in calls {
            for argument in &mut call {
                // Stand-in for a variable that a shell or systemd would expand.
                if argument.starts_with('$') {
                    *argument = "0".to_owned();
                }
            }
            let mut command = Command::new(IOS);
            clean_environment(&mut command);
            // With `--help` at the end, the command does not run, and succeeds only if the other arguments are valid.
            let output = command.args(&call).arg("--help").output().unwrap();
            assert!(output.status.success(), "{name}: {call:?}: {}", String::from_utf8_lossy(&output.stderr));
        }
    }
}

#[test]
fn deployments_replace_lost_disks_and_never_bootstrap_on_restart() {
    for (name, settings_file, setting) in [
        ("compose/compose.yaml", "compose/ios.toml", "\nreplace = \"auto\"\n"),
        ("helm/ios/templates/members.yaml", "helm/ios/templates/_ios.tpl", "IOS_NODE_REPLACE, value: auto"),
        ("systemd/ios.service", "systemd/ios.env", "\nIOS_NODE_REPLACE=auto\n"),
    ] {
        assert!(
            read_deploy_file(settings_file).contains(setting) && !read_deploy_file(name).contains("--init"),
            "{name}"
        );
    }
}

#[test]
fn systemd_restarts_a_member_after_a_panic_but_not_after_a_divergence() {
    let unit = read_deploy_file("systemd/ios.service");
    let restart_settings: Vec<&str> = unit.lines().filter(|line| line.starts_with("Restart")).collect();
    // With 5 s between starts, systemd's default limit of 5 starts in 10 s is never reached.
    assert_eq!(restart_settings, ["Restart=on-failure", "RestartSec=5", "RestartPreventExitStatus=12"]);
}

#[test]
fn every_configuration_lists_its_members() {
    let dir = tempfile::tempdir().unwrap();
    for (name, members) in [("image", "0"), ("systemd", "0"), ("compose", "0, 1, 2")] {
        let file = dir.path().join(name);
        fs::write(&file, read_deploy_file(&format!("{name}/ios.toml"))).unwrap();
        let mut command = Command::new(IOS);
        clean_environment(&mut command);
        // No file has a member 7, so `init` fails, and its error lists the members of the file.
        let output = command.args(["init", "--id", "7", "--config"]).arg(&file).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(
            stderr.contains("there is no member 7") && stderr.contains(&format!("lists {members}")),
            "{name}: {stderr}"
        );
    }
}
