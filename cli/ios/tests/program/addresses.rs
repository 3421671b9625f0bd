//! Addresses and ids are validated before they are accepted. If one is wrong, the command reports the real
//! cause instead of timing out.

use crate::{
    bad_input::assert_command_rejected,
    fixture::{Cluster, TIMEOUT, eventually, exit_code_and_output, unique_loopback_address},
};
use std::{fs, time::Instant};

#[test]
fn malformed_endpoint_is_rejected() {
    let cluster = Cluster::prepare(1, "");
    for (endpoint, cause) in [
        ("http://db1:7200", "write db1:7200 without a scheme"),
        ("https://db1:7200/v3", "write db1:7200 without a scheme"),
        ("db1:7200/keys", "write host:port"),
        ("db1/keys:7200", "write host:port"),
        ("admin@db1:7200", "write host:port"),
        ("db1", "write host:port"),
        ("db1:0", "port 0"),
        ("10.0.0.256:7200", "four numbers"),
        ("fe80::1:7200", "in brackets"),
    ] {
        let (code, text) = exit_code_and_output(&mut cluster.command(&["get", "a", "--endpoints", endpoint]));
        assert!(code == 2 && text.contains(cause), "{endpoint}: {code}: {text}");
    }
    let (_, text) = exit_code_and_output(&mut cluster.command(&["status", "--endpoints", "nowhere.invalid:1"]));
    assert!(!text.contains("uncategorized"), "{text}");
    cluster.edit_config(|text| text.replace("client = \"", "client = \"http://"));
    assert_command_rejected(&mut cluster.command(&["status"]), 2, &["ios.toml", "without a scheme"]);
}

#[test]
fn health_probe_reports_whether_one_member_is_ready() {
    let mut cluster = Cluster::prepare(3, "");
    let metrics = format!("{}:7500", cluster.addresses[0]);
    let probe = |cluster: &Cluster, format: &str| {
        let mut command = cluster.command(&["health", "--probe", &metrics, "--output", format]);
        exit_code_and_output(
            command.env("HTTP_PROXY", "http://127.0.0.1:1").env_remove("NO_PROXY").env_remove("no_proxy"),
        )
    };
    let (code, text) = probe(&cluster, "simple");
    assert!(code == 6 && text.contains("ios serve --metrics"), "{code}: {text}");
    cluster.start_member_with_setup(0, &format!("export IOS_METRICS={metrics}"));
    eventually("the member answers that it is not ready", || probe(&cluster, "simple").0 == 8);
    cluster.start_member(1);
    cluster.start_member(2);
    eventually("the member is ready", || probe(&cluster, "simple") == (0, "ok\n".to_owned()));
    // Unlike `ios health`, the probe succeeds even if another member is down.
    cluster.kill(2);
    eventually("the member is still ready", || probe(&cluster, "json").1.contains(r#""ready":true"#));
}

#[test]
fn wrong_port_is_reported_without_waiting_for_the_timeout() {
    let mut cluster = Cluster::prepare(1, "");
    let metrics = std::net::SocketAddr::from((cluster.addresses[0], 7500));
    cluster.start_member_with_setup(0, &format!("export IOS_METRICS={metrics}"));
    cluster.ios(&["put", "a", "1"]);
    let ports = [(cluster.peer_address(0), "the `peer` port"), (metrics, "a `metrics` address")];
    for (address, cause) in ports {
        let endpoint = address.to_string();
        for command in [
            &["get", "a"][..],
            &["put", "a", "2"],
            &["watch", "a", "--from", "1"],
            &["lock", "x", "--", "true"],
            &["status"],
            &["health", "--wait"],
            &["doctor"],
            &["transfer"],
            &["bench", "run"],
            &["member", "ls"],
            &["cluster", "show"],
        ] {
            let started = Instant::now();
            let (code, text) =
                exit_code_and_output(cluster.command(&["--endpoints", &endpoint, "--timeout", "30s"]).args(command));
            assert!(code == 6 && text.contains(cause) && !text.contains("stop it"), "{command:?}: {code}: {text}");
            assert!(started.elapsed() < TIMEOUT, "{command:?}");
        }
        let both = format!("{endpoint},{}", cluster.client_address(0));
        let (_, text) = exit_code_and_output(&mut cluster.command(&["status", "--endpoints", &both]));
        assert!(text.contains(cause) && text.contains("leader"), "{text}");
    }
}

#[test]
fn id_is_required_if_the_configuration_lists_several_members() {
    let cluster = Cluster::prepare(2, "");
    // 192.0.2.1 is reserved for documentation, so no machine has that address.
    cluster.edit_config(|text| text.replace(&cluster.addresses[0].to_string(), "192.0.2.1"));
    let data = cluster.root.path().join("new");
    for command in [&["init"][..], &["serve", "--init"], &["restore", "any.backup"]] {
        let expected_texts = ["--id is missing", "has the address of n1", " --id 1"];
        assert_command_rejected(cluster.command(command).arg("--data").arg(&data), 2, &expected_texts);
        assert!(!fs::exists(&data).unwrap());
    }
    let (code, text) = exit_code_and_output(cluster.command(&["init", "--id", "0"]).arg("--data").arg(&data));
    assert!(code == 0 && text.contains("this machine has the address of n1, not the address of n0"), "{text}");
}

#[test]
fn move_to_an_unusable_address_is_rejected() {
    let cluster = Cluster::start(2, "");
    let other_cluster = Cluster::start(1, "");
    cluster.ios(&["health", "--wait"]);
    other_cluster.leader();
    let before = cluster.ios(&["cluster", "show"]);
    for (flag, address, cause) in [
        ("--peer", "nowhere.invalid:7100".to_owned(), "cannot be resolved"),
        ("--peer", "0.0.0.0:7100".to_owned(), "cannot connect to that address"),
        ("--peer", cluster.client_address(1).to_string(), "its `client` address too"),
        ("--peer", cluster.http_address(1).to_string(), "n1 serves clients at that address"),
        ("--client", other_cluster.peer_address(0).to_string(), "the `peer` port"),
        ("--client", other_cluster.client_address(0).to_string(), "another cluster"),
        ("--etcd", cluster.client_address(0).to_string(), "n0 serves clients at that address"),
    ] {
        assert_command_rejected(&mut cluster.command(&["member", "move", "1", flag, &address]), 4, &[cause, "--force"]);
    }
    assert_eq!(cluster.ios(&["cluster", "show"]), before);
    assert!(cluster.ios(&["member", "move", "1", "--etcd", "nowhere.invalid:1", "--force"]).contains("nowhere"));
}

#[test]
fn member_is_not_added_with_an_unreachable_address() {
    let mut cluster = Cluster::start(2, "");
    cluster.ios(&["health", "--wait"]);
    let new_member = cluster.add_machine();
    let listen_address = cluster.client_address(new_member).to_string();
    let advertised_address = format!("{}:7200", unique_loopback_address());
    cluster.edit_config(|text| text.replace(&listen_address, &advertised_address));
    cluster.start_with_empty_data(new_member, &["--listen-client", &listen_address]);
    eventually("the new machine has joined the cluster", || cluster.log(new_member).contains("joined the cluster"));
    assert!(!cluster.log(new_member).contains("is bootstrapped"), "{}", cluster.log(new_member));
    let mut add = cluster.command(&["member", "add", "2", "--timeout", "15s"]);
    assert_command_rejected(&mut add, 4, &[&advertised_address, "nothing listens there"]);
}
