//! `ios config`, and clusters that start with the configurations it prints.

use crate::fixture::{Cluster, IOS, assert_success, clean};
use std::{
    net::Ipv4Addr,
    process::{Command, Output, Stdio},
};

fn config(arguments: &[&str], variables: &[(&str, &str)]) -> Output {
    let mut command = Command::new(IOS);
    clean(&mut command);
    command.arg("config").args(arguments).envs(variables.iter().copied()).output().unwrap()
}

fn stdout_of(output: &Output) -> String {
    assert_success(output);
    String::from_utf8(output.stdout.clone()).unwrap()
}

#[test]
fn every_preset_starts_a_working_cluster() {
    for preset in ["simple", "delegated", "fpaxos"] {
        let example = stdout_of(&config(&["example", "--preset", preset], &[]));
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
    std::fs::write(&path, config(&["example", "-n", "1"], &[]).stdout).unwrap();
    assert_eq!(
        stdout_of(&config(&["check", file], &[])),
        format!("{file}: 1 member, quorum majority, window 64: nothing is wrong\n")
    );
    // Empty variables count as unset.
    let checked: serde_json::Value = serde_json::from_str(&stdout_of(&config(
        &["check", file, "--json"],
        &[("IOS_ENDPOINTS", ""), ("IOS_OUTPUT", "")],
    )))
    .unwrap();
    assert_eq!(checked, serde_json::json!({"file": file, "members": 1, "warnings": [], "advanced": []}));
    let shown = stdout_of(&config(&["show", file, "--origin"], &[("IOS_JOURNAL_SEAL", "eager")]));
    let eager = format!("{:<40} # advanced; IOS_JOURNAL_SEAL", "seal = \"eager\"");
    for line in [&eager, &format!("# {file}:4"), "# default"] {
        assert!(shown.contains(line), "{line} is not in {shown}");
    }
    let json = config(&["show", file, "-o", "json"], &[("IOS_NODE_QUEUE_MAX", "77")]);
    let settings: serde_json::Value = serde_json::from_str(&stdout_of(&json)).unwrap();
    let queue = settings.as_array().unwrap().iter().find(|setting| setting["key"] == "queue_max").unwrap();
    assert_eq!((&queue["value"], &queue["origin"]), (&77.into(), &"IOS_NODE_QUEUE_MAX".into()));

    let wrong = config(&["check", file], &[("IOS_CLUSTER_QUORUM", "fixed:2")]);
    assert_eq!(wrong.status.code(), Some(2));
    let reported = String::from_utf8(wrong.stderr).unwrap();
    assert!(reported.contains("fixed:2") && wrong.stdout.is_empty(), "{reported}");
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
            clean(&mut command);
            command.args(arguments).current_dir(&directory).stdin(Stdio::null()).output().unwrap()
        };
        std::fs::write(directory.path().join("old.conf"), prototype_config(addresses)).unwrap();
        let advice = "config convert old.conf ios.toml";
        for arguments in ["config check", "config show", "get A", "repl", "status", "dev", "serve --id 0 --init"] {
            let refused = run(&[&arguments.split(' ').collect::<Vec<_>>()[..], &["--config", "old.conf"]].concat());
            let reported = String::from_utf8(refused.stderr).unwrap();
            assert!(
                refused.status.code() == Some(2) && reported.ends_with(&format!("ios {advice}\n")),
                "{arguments}: {reported}"
            );
        }
        assert_success(&run(&advice.split(' ').collect::<Vec<_>>()));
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
    let [from, to] = ["server.conf", "ios.toml"].map(|name| directory.path().join(name).to_str().unwrap().to_owned());
    std::fs::write(&from, prototype_config(&[Ipv4Addr::LOCALHOST])).unwrap();
    assert_success(&config(&["convert", &from, &to], &[("IOS_NODE_MAX_BATCH", "7")]));
    assert!(stdout_of(&config(&["show", &to], &[])).contains(&format!("\n{:<40} # advanced\n", "window = 9")));
    assert_eq!(std::fs::read_to_string(&to).unwrap(), stdout_of(&config(&["convert", &from], &[])));

    let again = config(&["convert", &from, &to], &[]);
    assert_eq!(again.status.code(), Some(1), "{}", String::from_utf8_lossy(&again.stderr));
    assert_eq!(config(&["convert", &to], &[]).status.code(), Some(2), "the file is already converted");
    std::fs::write(&from, "[servers]\naddress = 127.0.0.1:1:2\n[unsafe]\nPersistenceMode = sync\n").unwrap();
    let refused = config(&["convert", &from], &[]);
    assert_eq!((refused.status.code(), refused.stdout.len()), (Some(2), 0));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("server.conf:4: PersistenceMode in [unsafe] must be"));
}

#[test]
fn converting_says_what_it_drops() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "[servers]\naddress = 127.0.0.1:1:2\n[unsafe]\nPersistenceMode = direct\n").unwrap();
    let output = config(&["convert", file.path().to_str().unwrap()], &[]);
    assert_success(&output);
    assert!(String::from_utf8_lossy(&output.stderr).contains("PersistenceMode in line 4 is dropped"), "{output:?}");
}

#[test]
fn an_example_has_a_member_on_each_host() {
    let peers_or_error = |line: &str| {
        let mut command = Command::new(IOS);
        clean(&mut command);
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
    for wrong in ["--host a:8090,b", "--host a,,b", "--host http://a"] {
        assert!(peers_or_error(wrong).contains("without a scheme or a port"), "{wrong}");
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
                clean(&mut shell);
                shell.args(["-c", script, IOS, option, &value]).env(variable.0, &variable.1);
                assert_eq!(stdout_of(&shell.output().unwrap()), "staging\n", "{variable:?} {option}: {script}");
            }
        }
    }
}
