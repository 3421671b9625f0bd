//! `ios config`, and clusters that start with the configurations it prints.

use crate::fixture::{Cluster, IOS, assert_success, clean_environment};
use std::{
    net::Ipv4Addr,
    process::{Command, Output, Stdio},
};

fn run_config(arguments: &[&str], variables: &[(&str, &str)]) -> Output {
    let mut command = Command::new(IOS);
    clean_environment(&mut command);
    command.arg("config").args(arguments).envs(variables.iter().copied()).output().unwrap()
}

fn stdout_of(output: &Output) -> String {
    assert_success(output);
    String::from_utf8(output.stdout.clone()).unwrap()
}

#[test]
fn every_preset_starts_a_working_cluster() {
    for preset in ["simple", "delegated", "fpaxos"] {
        let example = stdout_of(&run_config(&["example", "--preset", preset], &[]));
        // Only the settings before the example's first `[[member]]` are used. `Cluster` adds members with this test's
        // addresses.
        let settings = example.split_once("[[member]]").unwrap().0;
        let cluster = Cluster::start(3, settings);
        cluster.leader();
        assert_eq!(cluster.ios(&["put", "A", preset]), "OK\n");
        assert_eq!(cluster.ios(&["get", "A"]), format!("{preset}\n"));
    }
}

#[test]
fn settings_are_shown_with_their_source_and_errors_with_their_position() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ios.toml");
    let file = path.to_str().unwrap();
    std::fs::write(&path, run_config(&["example", "-n", "1"], &[]).stdout).unwrap();
    assert_eq!(
        stdout_of(&run_config(&["check", file], &[])),
        format!("{file}: 1 member, quorum majority, window 64: nothing is wrong\n")
    );
    // Empty variables count as unset.
    let check_result: serde_json::Value = serde_json::from_str(&stdout_of(&run_config(
        &["check", file, "--json"],
        &[("IOS_ENDPOINTS", ""), ("IOS_OUTPUT", "")],
    )))
    .unwrap();
    assert_eq!(check_result, serde_json::json!({"file": file, "members": 1, "warnings": [], "advanced": []}));
    let shown_settings = stdout_of(&run_config(&["show", file, "--origin"], &[("IOS_JOURNAL_SEAL", "eager")]));
    let eager_seal_line = format!("{:<40} # advanced; IOS_JOURNAL_SEAL", "seal = \"eager\"");
    for line in [&eager_seal_line, &format!("# {file}:4"), "# default"] {
        assert!(shown_settings.contains(line), "{line} is not in {shown_settings}");
    }
    let json = run_config(&["show", file, "-o", "json"], &[("IOS_NODE_QUEUE_MAX", "77")]);
    let settings: serde_json::Value = serde_json::from_str(&stdout_of(&json)).unwrap();
    let queue = settings.as_array().unwrap().iter().find(|setting| setting["key"] == "queue_max").unwrap();
    assert_eq!((&queue["value"], &queue["origin"]), (&77.into(), &"IOS_NODE_QUEUE_MAX".into()));

    let failed_check = run_config(&["check", file], &[("IOS_CLUSTER_QUORUM", "fixed:2")]);
    assert_eq!(failed_check.status.code(), Some(2));
    let stderr = String::from_utf8(failed_check.stderr).unwrap();
    assert!(stderr.contains("fixed:2") && failed_check.stdout.is_empty(), "{stderr}");
}

/// A server configuration in the Go prototype's format, with one server at each of `addresses`.
fn prototype_config(addresses: &[Ipv4Addr]) -> String {
    let servers: String = addresses.iter().map(|address| format!("address = {address}:7100:7200\n")).collect();
    format!("[servers]\n{servers}[algorithm]\nQuorumSystem = \"strict majority\"\n[performance]\nWindowSize = 9\n")
}

#[test]
fn a_file_of_the_go_prototype_is_rejected_and_the_error_names_the_command_that_converts_it() {
    let mut cluster = Cluster::prepare_with_config(3, |addresses| {
        let directory = tempfile::tempdir().unwrap();
        let run = |arguments: &[&str]| {
            let mut command = Command::new(IOS);
            clean_environment(&mut command);
            command.args(arguments).current_dir(&directory).stdin(Stdio::null()).output().unwrap()
        };
        std::fs::write(directory.path().join("old.conf"), prototype_config(addresses)).unwrap();
        let convert_command = "config convert old.conf ios.toml";
        for arguments in ["config check", "config show", "get A", "repl", "status", "dev", "serve --id 0 --init"] {
            let output = run(&[&arguments.split(' ').collect::<Vec<_>>()[..], &["--config", "old.conf"]].concat());
            let stderr = String::from_utf8(output.stderr).unwrap();
            assert!(
                output.status.code() == Some(2) && stderr.ends_with(&format!("ios {convert_command}\n")),
                "{arguments}: {stderr}"
            );
        }
        assert_success(&run(&convert_command.split(' ').collect::<Vec<_>>()));
        assert_success(&run(&["config", "check", "ios.toml"]));
        std::fs::read_to_string(directory.path().join("ios.toml")).unwrap()
    });
    (0..3).for_each(|id| cluster.start_member(id));
    cluster.leader();
    assert_eq!(cluster.ios(&["put", "A", "1"]), "OK\n");
}

#[test]
fn converting_never_overwrites_a_file() {
    let directory = tempfile::tempdir().unwrap();
    let [source, target] =
        ["server.conf", "ios.toml"].map(|name| directory.path().join(name).to_str().unwrap().to_owned());
    std::fs::write(&source, prototype_config(&[Ipv4Addr::LOCALHOST])).unwrap();
    assert_success(&run_config(&["convert", &source, &target], &[("IOS_NODE_MAX_BATCH", "7")]));
    assert!(stdout_of(&run_config(&["show", &target], &[])).contains(&format!("\n{:<40} # advanced\n", "window = 9")));
    assert_eq!(std::fs::read_to_string(&target).unwrap(), stdout_of(&run_config(&["convert", &source], &[])));

    let second_conversion = run_config(&["convert", &source, &target], &[]);
    assert_eq!(second_conversion.status.code(), Some(1), "{}", String::from_utf8_lossy(&second_conversion.stderr));
    assert_eq!(run_config(&["convert", &target], &[]).status.code(), Some(2), "the file is already converted");
    std::fs::write(&source, "[servers]\naddress = 127.0.0.1:1:2\n[unsafe]\nPersistenceMode = sync\n").unwrap();
    let failed_conversion = run_config(&["convert", &source], &[]);
    assert_eq!((failed_conversion.status.code(), failed_conversion.stdout.len()), (Some(2), 0));
    assert!(
        String::from_utf8_lossy(&failed_conversion.stderr)
            .contains("server.conf:4: PersistenceMode in [unsafe] must be")
    );
}

#[test]
fn converting_reports_dropped_settings() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "[servers]\naddress = 127.0.0.1:1:2\n[unsafe]\nPersistenceMode = direct\n").unwrap();
    let output = run_config(&["convert", file.path().to_str().unwrap()], &[]);
    assert_success(&output);
    assert!(String::from_utf8_lossy(&output.stderr).contains("PersistenceMode in line 4 is dropped"), "{output:?}");
}

#[test]
fn an_example_has_a_member_on_each_host() {
    let peers_or_error = |line: &str| {
        let mut command = Command::new(IOS);
        clean_environment(&mut command);
        let output = command.args(["config", "example"]).args(line.split(' ')).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if !output.status.success() {
            return text;
        }
        text.lines().filter_map(|line| line.strip_prefix("peer = ")).collect::<String>().replace('"', " ")
    };
    assert_eq!(peers_or_error("--host a,b,c"), " a:8090  b:8090  c:8090 ");
    assert_eq!(peers_or_error("--host a,::1 --host a -n 3"), " a:8090  [::1]:8090  a:8091 ");
    assert_eq!(peers_or_error("--host a -n 2"), " a:8090  a:8091 ");
    assert!(peers_or_error("--host a,b -n 3").contains("2 hosts for 3 members"));
    for invalid_arguments in ["--host a:8090,b", "--host a,,b", "--host http://a"] {
        assert!(peers_or_error(invalid_arguments).contains("without a scheme or a port"), "{invalid_arguments}");
    }
}

#[test]
fn cluster_options_override_environment_variables_in_child_commands_too() {
    let [staging, production] = ["staging", "production"].map(|name| {
        let cluster = Cluster::start(1, "");
        cluster.leader();
        cluster.ios(&["put", "name", name]);
        cluster
    });
    let cluster_locators =
        |cluster: &Cluster| [cluster.config().display().to_string(), cluster.client_address(0).to_string()];
    for variable in ["IOS_CONFIG", "IOS_ENDPOINTS"].into_iter().zip(cluster_locators(&production)) {
        for (option, value) in ["--config", "--endpoints"].into_iter().zip(cluster_locators(&staging)) {
            for script in [
                r#""$0" "$@" get name"#,
                r#""$0" get name "$@""#,
                r#""$0" "$@" lock job -- "$0" get name"#,
                r#"echo 'get name --timeout 15s' | "$0" "$@""#,
            ] {
                let mut shell = Command::new("sh");
                clean_environment(&mut shell);
                shell.args(["-c", script, IOS, option, &value]).env(variable.0, &variable.1);
                assert_eq!(stdout_of(&shell.output().unwrap()), "staging\n", "{variable:?} {option}: {script}");
            }
        }
    }
}
