//! TLS and users together: how clients authenticate, and which permissions members and tools need once authentication
//! is on.
//!
//! A user that is added without `--no-password` gets the password `marker` (see `run_as_root`).

use super::{ROOT_TLS_FILES, enable_tls, issue_certificate, run_as_root, run_script, start_secure};
use crate::fixture::{
    Cluster, IOS, assert_success, clean_environment, connect,
    dev::Dev,
    eventually, exit_code_and_output,
    members::{members_with_role, voters},
};
use crate::websocket;
use iosdb_net::tls;
use rustix::process::Signal;
use rustls::StreamOwned;
use std::{fs, process::Command};

const ENABLE_AUTH: &str = "ios user add root --no-password; ios auth enable";

/// The options for the certificate `STEM.crt` in the directory `tls`.
fn certificate_options(stem: &str) -> String {
    format!("--cert tls/{stem}.crt --cert-key tls/{stem}.key")
}

/// Runs `ios` in the directory of the cluster, and returns its exit code and everything that it prints.
fn ios(cluster: &Cluster, line: &str) -> (i32, String) {
    let arguments: Vec<&str> = line.split_whitespace().collect();
    exit_code_and_output(cluster.command(&arguments).env("IOS_TIMEOUT", "15s").current_dir(cluster.root.path()))
}

fn assert_prints(cluster: &Cluster, line: &str, expected: &str) {
    let (_, text) = ios(cluster, line);
    assert!(text.contains(expected), "{line}: {text}");
}

#[test]
fn password_takes_precedence_over_client_certificate() {
    let mut cluster = start_secure(1, "");
    let users = "ios user add ada --prefix a --no-password; ios user add bob --prefix b";
    run_as_root(&cluster, &format!("{ENABLE_AUTH}; {users}; ios tls issue ada; ios tls issue nobody"));
    for (name, command, expected) in [
        ("ada", "put a 1", "OK"),
        ("ada", "put b 1", "permission denied"),
        ("ada", "put b 1 --user bob:marker", "OK"),
        ("root", "put a 1 --user bob:marker", "permission denied"),
        ("ada", "put a 1 --user bob:wrong", "is wrong"),
        ("ada", "put a 1 --user ada:marker", "is wrong"),
        ("nobody", "get a", "permission denied"),
        ("nobody", "put b 1 --user bob:marker", "OK"),
        ("ada", "undo --key a --dry-run", "your last change"),
        ("root", "undo --dry-run", "no change by you"),
    ] {
        assert_prints(&cluster, &format!("{command} {}", certificate_options(&format!("users/{name}"))), expected);
    }

    cluster.kill(0);
    run_script(&cluster, "sed -i /client_ca/d ios.toml");
    cluster.start_member(0);
    let mut put = cluster.command(&["put", "b", "2", "--user", "bob:marker", "--timeout", "15s"]);
    assert_success(&put.env_remove("IOS_CERT").env_remove("IOS_CERT_KEY").output().unwrap());
    // Client certificates are no longer verified, so root's certificate does not authenticate.
    assert_prints(&cluster, "get b", "has no user");
}

#[test]
fn client_certificate_authenticates_a_websocket() {
    let cluster = start_secure(1, "");
    run_as_root(&cluster, &format!("{ENABLE_AUTH}; ios user add ada --prefix a --no-password; ios tls issue ada"));
    let address = cluster.etcd_address(0);
    let [ca, certificate, key] =
        ["trust/ca.crt", "users/ada.crt", "users/ada.key"].map(|name| cluster.root.path().join("tls").join(name));
    let open = |identity| {
        let config = tls::client_config(&ca, identity, b"http/1.1").unwrap();
        let stream = StreamOwned::new(tls::connect(config.into(), &address.to_string()).unwrap(), connect(address));
        tungstenite::client(format!("wss://{address}/v3/watch"), stream).ok().map(|(socket, _)| socket)
    };
    assert!(open(None).is_none());
    let mut socket = open(Some((&certificate, &key))).unwrap();
    for (key, is_denied) in [("YQ==", false), ("Yg==", true)] {
        let reply = websocket::call(&mut socket, &format!(r#"{{"create_request": {{"key": "{key}"}}}}"#));
        assert_eq!(reply["result"]["created"], true);
        assert_eq!(reply.to_string().contains("permission denied"), is_denied, "{reply}");
    }
}

#[test]
fn member_certificate_does_not_authenticate_a_user_of_the_same_name() {
    let mut cluster = Cluster::prepare(1, "");
    enable_tls(&mut cluster);
    // One CA signs both certificates, but only `m0` is listed as the name of a member.
    ["m0", "other"].into_iter().for_each(|name| issue_certificate(&cluster, "ca", name, 0, |_| ()));
    run_script(&cluster, "cp tls/trust/ca.crt tls/trust/peer-ca.crt; sed -i 's|n{id}/peer|m{id}|' ios.toml");
    cluster.edit_config(|text| text + "peer_names = ['m0']\n");
    cluster.start_member(0);
    run_as_root(&cluster, &format!("{ENABLE_AUTH}; ios user add m0 --role root; ios user add other --role root"));
    assert_prints(&cluster, &format!("put a 1 {}", certificate_options("other")), "OK");
    assert_prints(&cluster, &format!("put a 1 {}", certificate_options("m0")), "has no user");
    assert_prints(&cluster, &format!("put a 1 {} --user m0:marker", certificate_options("m0")), "OK");
}

/// Starts three members with authentication, and adds two users: `ops` is an operator, and `eve` has no role.
fn start_with_users(settings: &str) -> Cluster {
    let cluster = start_secure(3, settings);
    let users = "ios user add ops --role ios:operator --no-password; ios user add eve --no-password";
    run_as_root(&cluster, &format!("{ENABLE_AUTH}; {users}; ios tls issue ops; ios tls issue eve; ios health --wait"));
    cluster
}

/// The shell command that makes a member authenticate as `user` in its requests to other members.
fn member_login_command(cluster: &Cluster, user: &str) -> String {
    let stem = cluster.root.path().join("tls/users").join(user).display().to_string();
    format!("export IOS_CERT={stem}.crt IOS_CERT_KEY={stem}.key")
}

/// Destroys the disk of a follower, and returns the follower's id and the address of the leader.
fn lose_a_disk(cluster: &mut Cluster) -> (u8, String) {
    let leader = cluster.leader();
    let lost = (leader + 1) % 3;
    cluster.kill(lost);
    fs::remove_dir_all(cluster.data(lost)).unwrap();
    let sees_loss =
        |id| cluster.status(id).is_some_and(|status| status.reachable.iter().all(|member| member.0 != lost));
    eventually("no member reaches the lost member", || (0..3).filter(|id| *id != lost).all(sees_loss));
    (lost, cluster.client_address(leader).to_string())
}

#[test]
fn a_disk_is_replaced_with_the_certificate_of_its_member_and_any_user() {
    let mut cluster = start_with_users("");
    let (lost, endpoint) = lose_a_disk(&mut cluster);
    let user = member_login_command(&cluster, "eve");
    let options = ["--join", &endpoint, "--replace"];
    let other_certificate = cluster.root.path().join(format!("tls/n{}/peer", (lost + 1) % 3));
    let files = format!("IOS_TLS_PEER_CERTIFICATE={0}.crt IOS_TLS_PEER_KEY={0}.key", other_certificate.display());
    cluster.start_member_with_options(lost, &format!("{user} {files}"), &options);
    cluster.await_log(cluster.leader(), &format!("the host of n{lost}"));
    assert!(members_with_role(&cluster, &["learner"]).is_empty() && !cluster.log(lost).contains("is a voter now"));
    cluster.kill(lost);
    cluster.start_member_with_options(lost, &user, &options);
    cluster.await_log(lost, "is a voter now");
    assert_eq!(voters(&cluster), [0, 1, 2]);
}

#[test]
fn member_that_denies_access_is_not_treated_as_stopped() {
    let mut cluster = start_with_users("");
    cluster.kill(0);
    cluster.leader();
    assert_prints(&cluster, &format!("recover seal n0 {}", certificate_options("users/eve")), "a quorum may still run");
    assert_prints(&cluster, &format!("recover seal n0 {}", certificate_options("users/ops")), "leads this cluster");
    cluster.start_member(0);
    cluster.ios(&["health", "--wait"]);
    cluster.use_tls([ROOT_TLS_FILES[0], "tls/users/eve.crt", "tls/users/eve.key"]);
    let (code, report) = ios(&cluster, "doctor");
    assert!(
        code == 4 && report.contains("the role ios:monitor") && !report.contains("stop") && !report.contains("recover"),
        "{report}"
    );
    let (code, checks) = ios(&cluster, "doctor --security");
    assert!(code == 4 && checks.contains("the role ios:monitor"), "{checks}");
    assert_prints(&cluster, "backup file", "needs the role ios:backup");

    [0, 2].into_iter().for_each(|id| cluster.kill(id));
    cluster.signal(1, Signal::STOP);
    assert_prints(&cluster, "recover seal n0", "is sealed");
    assert_prints(
        &cluster,
        "recover build n0 --to file --accept-loss --dead n1,n2 --user eve:marker",
        "is still running",
    );
}

#[test]
fn a_recovered_cluster_keeps_its_users() {
    let mut cluster = start_secure(1, "");
    run_as_root(&cluster, &format!("{ENABLE_AUTH}; ios user add ada --prefix a --no-password; ios tls issue ada"));
    cluster.kill(0);
    run_as_root(&cluster, "ios recover seal n0; ios recover build n0 --to new; rm -r n0; ios restore new --data n0");
    cluster.start_member(0);
    assert_prints(&cluster, &format!("put a 1 {}", certificate_options("users/ada")), "OK");
    assert_prints(&cluster, &format!("put b 1 {}", certificate_options("users/ada")), "permission denied");
}

#[test]
fn dev_restarts_with_authentication_enabled() {
    for options in [&["--tls"][..], &[]] {
        let directory = tempfile::tempdir().unwrap();
        let options = [&["-n", "1", "--data", directory.path().to_str().unwrap()], options].concat();
        let dev = Dev::start(&options);
        let export = dev.printed.lines().find_map(|line| line.strip_prefix("before any ios command, run:  "));
        let script =
            format!("{}\nios() {{ '{IOS}' \"$@\" --config ios.toml; }}; {ENABLE_AUTH}", export.unwrap_or_default());
        let mut shell = Command::new("sh");
        clean_environment(&mut shell);
        assert_success(&shell.args(["-ec", &script]).current_dir(&directory).output().unwrap());
        let port = dev.port;
        dev.stop();
        let dev = Dev::start_at(port, &options);
        assert!(dev.printed.contains("ready: n0 leads"), "{}", dev.printed);
        dev.stop();
    }
}
