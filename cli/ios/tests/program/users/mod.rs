//! Tests of users and roles against real members. The password of each user is `marker-NAME`, so that a search for
//! `marker-` finds any password that has leaked into a file.

mod access_checks;
mod usage;

use crate::fixture::{
    Cluster, IOS,
    archive::{Archive, time_between_writes},
    assert_success, backups, clean_environment, eventually, exit_code_and_output,
    http::{HttpResponse, send_request},
    pages::{transcript, transcript_to_script},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use iosdb_client::{ClientOptions, Credentials, Denial, Rejection, Store, StoreError, WhyNotDone};
use std::{
    fs,
    io::Write,
    net::SocketAddr,
    path::Path,
    process::{Command, Output, Stdio},
    time::Duration,
};

fn run_with_input(command: &mut Command, input: &str) -> Output {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // Ignore a broken pipe: the command may exit without reading its input.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    child.wait_with_output().unwrap()
}

fn command_as(cluster: &Cluster, user: &str, arguments: &[&str]) -> Command {
    let mut command = cluster.command(arguments);
    command.env("IOS_USER", user).env("IOS_PASSWORD", format!("marker-{user}")).env("IOS_TIMEOUT", "15s");
    command
}

/// Runs a command as root, and asserts success. If the command prompts for a password, as `user add NAME` does, it
/// receives `marker-NAME`, where NAME is the third argument.
fn as_root(cluster: &Cluster, arguments: &[&str]) {
    let password = format!("marker-{}\n", arguments.get(2).unwrap_or(&""));
    assert_success(&run_with_input(&mut command_as(cluster, "root", arguments), &password));
}

/// Starts a cluster with authentication, and returns it with its leader's id. The cluster has the users `root` and
/// `eve`, and `eve` has no role. Clusters of more than one member use worker threads.
fn start_with_authentication(members: u8) -> (Cluster, u8) {
    let cluster = Cluster::start(members, if members > 1 { "[node]\nthreads = 2" } else { "" });
    cluster.leader();
    as_root(&cluster, &["user", "add", "root"]);
    as_root(&cluster, &["user", "add", "eve"]);
    let leader = cluster.leader();
    as_root(&cluster, &["auth", "enable"]);
    for id in 0..cluster.client_addresses().len() as u8 {
        eventually("the member checks its callers", || {
            send_request(cluster.http_address(id), "GET /metrics", "", b"").status == 401
        });
    }
    (cluster, leader)
}

/// The header for HTTP basic authentication as `user`.
fn basic_auth_header(user: &str) -> String {
    format!("Authorization: Basic {}\r\n", BASE64_STANDARD.encode(format!("{user}:marker-{user}")))
}

fn log_in(address: SocketAddr, user: &str) -> String {
    let login = format!(r#"{{"name": "{user}", "password": "marker-{user}"}}"#);
    let HttpResponse { body: reply, .. } = send_request(address, "POST /v3/auth/authenticate", "", login.as_bytes());
    serde_json::from_slice::<serde_json::Value>(&reply).unwrap()["token"].as_str().unwrap().to_owned()
}

#[test]
fn documented_transcript_matches_the_output() {
    let cluster = Cluster::start(3, "");
    cluster.leader();
    let (script, expected) = transcript_to_script(&transcript(include_str!("../../../../../docs/operations/users.md")));
    let mut shell = Command::new("sh");
    clean_environment(&mut shell);
    let path = format!("{}:{}", Path::new(IOS).parent().unwrap().display(), std::env::var("PATH").unwrap());
    shell.env("PATH", path).env("IOS_CONFIG", cluster.config()).env("IOS_TIMEOUT", "20s");
    let output = shell.args(["-c", &format!("exec 2>&1\n{script}")]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
}

#[test]
fn a_rust_client_has_the_permissions_of_its_user() {
    let (cluster, _) = start_with_authentication(3);
    as_root(&cluster, &["user", "add", "ada", "--prefix", "ada/"]);
    let store = |password: &str| {
        let credentials = Some(Credentials { user: "ada".into(), password: password.into() });
        let options = ClientOptions { credentials, ..ClientOptions::default() };
        Store::with_options(cluster.client_addresses(), Duration::from_secs(15), options).unwrap()
    };
    let denial = |result: Result<_, StoreError>| match result {
        Err(StoreError::NotDone(WhyNotDone::Refused(Rejection::Denied(denial)))) => Some(denial.kind()),
        other => other.map(|_| None).unwrap(),
    };
    let ada = store("marker-ada");
    assert_eq!([denial(ada.put("ada/a", "1")), denial(ada.put("b", "1"))], [None, Some(Denial::Forbidden)]);
    assert_eq!(denial(store("wrong").put("ada/a", "2")), Some(Denial::Credentials));
    assert!(ada.lock("ada/lock").acquire().is_ok() && ada.lock("lock").acquire().is_err());
    as_root(&cluster, &["user", "passwd", "ada"]);
    assert_eq!([denial(ada.put("ada/a", "3")), denial(ada.put("ada/a", "4"))], [Some(Denial::Credentials), None]);
}

#[test]
fn a_user_with_one_prefix_lists_a_lease_that_exceeds_one_reply() {
    let (cluster, leader) = start_with_authentication(1);
    as_root(&cluster, &["user", "add", "ada", "--prefix", "ada/"]);
    let credentials = Some(Credentials { user: "ada".into(), password: "marker-ada".into() });
    let options = ClientOptions { credentials, ..ClientOptions::default() };
    let ada = Store::with_options(cluster.client_addresses(), Duration::from_secs(15), options).unwrap();
    let lease = iosdb_core::LeaseId(7);
    ada.execute(iosdb_store::Operation::Grant { lease, ttl: iosdb_core::Nanos::secs(600) }).unwrap();
    let keys: Vec<_> = (0..5).map(|number| format!("ada/{number}{}", "k".repeat(600_000)).into_bytes()).collect();
    keys.iter().for_each(|key| _ = ada.execute(iosdb_store::Operation::put_with_lease(key, b"", lease)).unwrap());
    ada.put("ada/4", "has no lease").unwrap();
    assert!(ada.lease(lease).unwrap().unwrap().keys == keys);
    let query = br#"{"ID": 7, "keys": true}"#;
    assert_eq!(
        send_request(cluster.etcd_address(leader), "POST /v3/lease/timetolive", &basic_auth_header("ada"), query)
            .status,
        200
    );
}

#[test]
fn built_in_roles_suffice_and_no_secret_leaks_into_files() {
    let (mut cluster, leader) = start_with_authentication(3);
    let backup = cluster.root.path().join("backup").display().to_string();
    let secret = log_in(cluster.etcd_address(leader), "eve")[..32].to_owned();
    let new_user = br#"{"name": "bob", "password": "marker-bob"}"#;
    assert_eq!(
        send_request(cluster.etcd_address(leader), "POST /v3/auth/user/add", &basic_auth_header("root"), new_user)
            .status,
        200
    );
    for (role, command) in [
        ("ios:monitor", &["health"][..]),
        ("ios:backup", &["backup", &backup]),
        ("ios:operator", &["cluster", "set", "window=9"]),
    ] {
        // On a busy machine, the command may time out before the rejection arrives.
        eventually("the command is refused", || {
            let (code, text) = exit_code_and_output(command_as(&cluster, "bob", command).env("IOS_TIMEOUT", "500ms"));
            assert_ne!(code, 0, "{command:?}: {text}");
            text.contains("permission denied")
        });
        as_root(&cluster, &["user", "grant", "bob", role]);
        eventually(role, || command_as(&cluster, "bob", command).output().unwrap().status.success());
    }
    assert_eq!(send_request(cluster.http_address(leader), "PUT /keys/k", &basic_auth_header("bob"), b"").status, 403);
    (1..3).for_each(|offset| cluster.kill((leader + offset) % 3));
    let (_, text) = exit_code_and_output(command_as(&cluster, "root", &["get", "a", "--read", "stale"]).arg("-ojson"));
    assert!(!text.contains("not done"), "a login needs no quorum: {text}");
    let log = cluster.log(leader);
    for (message, detail) in
        [("changed", "grant role ios:backup to bob"), ("logged in", "eve@127."), ("refused", "@127.")]
    {
        let is_line = |line: &str| [r#""audit""#, message, detail].iter().all(|part| line.contains(part));
        assert!(log.lines().any(is_line) && !log.contains("argon2"), "{message}: {log}");
    }
    let backup = backups::decompressed(backup.as_ref());
    fs::write(cluster.root.path().join("decompressed"), &backup).unwrap();
    let mut search = Command::new("grep");
    search.args(["-r", "-l", "-e", "marker-", "-e", &secret]).arg(cluster.root.path());
    assert_eq!(exit_code_and_output(&mut search), (1, String::new()));
    assert!(backup.windows(9).any(|bytes| bytes == b"$argon2id"));
}

#[test]
fn unused_token_expires_after_the_lifetime_that_root_has_set() {
    let (cluster, leader) = start_with_authentication(1);
    as_root(&cluster, &["auth", "token-ttl", "2"]);
    assert_eq!(exit_code_and_output(&mut command_as(&cluster, "eve", &["auth", "token-ttl"])), (0, "2s\n".to_owned()));
    let header = format!("token: {}\r\n", log_in(cluster.etcd_address(leader), "root"));
    eventually("the token ends", || {
        std::thread::sleep(Duration::from_secs(3));
        send_request(cluster.http_address(leader), "GET /keys/k", &header, b"").status == 401
    });
}

#[test]
fn a_lost_password_is_replaced_on_the_machine_of_any_member() {
    let (mut cluster, leader) = start_with_authentication(3);
    let follower = (leader + 1) % 3;
    let endpoint = cluster.client_address(follower).to_string();
    let passwd = |cluster: &Cluster| {
        run_with_input(&mut cluster.command(&["user", "passwd", "root", "--endpoints", &endpoint]), "new\n")
            .status
            .code()
    };
    assert_eq!(passwd(&cluster), Some(4));
    cluster.kill(follower);
    cluster.start_member_with_options(follower, "", &["--root-on-loopback"]);
    eventually("the member is back", || cluster.status(follower).is_some_and(|status| status.leader.is_some()));
    assert_eq!(passwd(&cluster), Some(0));
    assert_eq!(cluster.ios(&["auth", "status", "--user", "root:new"]), "authentication is on\n");
    for line in [&["doctor"][..], &["doctor", "--security"]] {
        let (_, text) = exit_code_and_output(cluster.command(line).args(["--user", "root:new"]));
        assert!(text.contains("--root-on-loopback"), "{text}");
    }
}

#[test]
fn restored_cluster_keeps_users_but_drops_tokens() {
    let (cluster, leader) = start_with_authentication(1);
    let backup = cluster.root.path().join("backup");
    let token = log_in(cluster.etcd_address(leader), "root");
    as_root(&cluster, &["backup", backup.to_str().unwrap()]);
    let mut restored = backups::unformatted_cluster(1);
    let mut restore = restored.command(&["restore", backup.to_str().unwrap(), "--id", "0"]);
    assert_success(&restore.arg("--data").arg(restored.data(0)).output().unwrap());
    restored.start_member(0);
    let mut put = command_as(&restored, "root", &["put", "k", "1", "--ttl", "500ms"]);
    eventually("the put completes before its lease expires", || put.output().unwrap().status.success());
    let status = |header: &str| send_request(restored.http_address(0), "GET /keys/k", header, b"").status;
    assert_eq!(
        [status(""), status(&format!("token: {token}\r\n")), status(&basic_auth_header("eve"))],
        [401, 401, 403]
    );
    eventually("the lease expires", || status(&basic_auth_header("root")) == 404);
}

#[test]
fn new_disk_joins_with_operator_credentials() {
    let (mut cluster, leader) = start_with_authentication(3);
    as_root(&cluster, &["user", "add", "ops", "--role", "ios:operator"]);
    let lost = (leader + 1) % 3;
    let endpoint = cluster.client_address(leader).to_string();
    cluster.kill(lost);
    fs::remove_dir_all(cluster.data(lost)).unwrap();
    std::thread::sleep(Duration::from_millis(500));
    cluster.start_member_with_options(
        lost,
        "export IOS_USER=ops IOS_PASSWORD=marker-ops IOS_TIMEOUT=15s",
        &["--join", &endpoint, "--replace"],
    );
    eventually("the new disk votes", || command_as(&cluster, "ops", &["health"]).output().unwrap().status.success());
    assert_eq!(send_request(cluster.http_address(lost), "GET /keys/k", "", b"").status, 401);
}

#[test]
fn rate_limited_client_backs_off_and_reports_the_limit_on_timeout() {
    let (cluster, _) = start_with_authentication(1);
    as_root(&cluster, &["user", "add", "ada", "--prefix", "ada/"]);
    as_root(&cluster, &["user", "limit", "ada", "--requests", "1"]);
    let put =
        |timeout| exit_code_and_output(&mut command_as(&cluster, "ada", &["put", "ada/a", "1", "--timeout", timeout]));
    let start = std::time::Instant::now();
    assert_eq!([put("15s").0, put("15s").0, put("15s").0], [0; 3]);
    assert!(start.elapsed() >= Duration::from_secs(2));
    (0..3).for_each(|_| _ = log_in(cluster.etcd_address(0), "ada"));
    assert!(start.elapsed() >= Duration::from_secs(5));
    eventually("a refusal names the limit", || put("400ms").1.contains("limit of 1 requests a second"));
}

#[test]
fn a_deleted_user_is_added_again_without_old_permissions_and_without_changing_those_of_others() {
    let (cluster, _) = start_with_authentication(1);
    let ios = |line: &str| exit_code_and_output(&mut command_as(&cluster, "root", &Vec::from_iter(line.split(' '))));
    for prefix in ["a/", "a/", "b/"] {
        as_root(&cluster, &["user", "add", "ada", "--no-password", "--prefix", prefix]);
        assert_eq!(ios("user show ada").1, format!("ada\n  readwrite {prefix} --prefix\n"));
        as_root(&cluster, &["user", "delete", "ada"]);
    }
    as_root(&cluster, &["user", "grant", "eve", "ada"]);
    assert!(ios("user add ada --no-password --prefix c/").1.contains("the role ada, which eve has"));
    assert_eq!(ios("user add ada --no-password --prefix b/").0, 0);
}

#[test]
fn a_denial_names_the_missing_permission_but_no_hidden_key() {
    let (cluster, _) = start_with_authentication(1);
    as_root(&cluster, &["user", "add", "ada", "--prefix", "a/", "--role", "ios:monitor"]);
    let lease = exit_code_and_output(&mut command_as(&cluster, "root", &["lease", "grant", "10m"])).1;
    let lease = lease.trim();
    let backup = cluster.root.path().join("backup").display().to_string();
    as_root(&cluster, &["put", "hidden", "1", "--lease", lease]);
    let assert_logged =
        |reason: &str| eventually(reason, || count_audit_lines(&cluster, &[&reason.replace('"', "\\\"")]) > 0);
    // These denials use up the rate limit of the audit log. The different denials below must be logged nevertheless.
    for _ in 0..30 {
        let reply =
            send_request(cluster.etcd_address(0), "POST /v3/kv/put", &basic_auth_header("ada"), br#"{"key": "eA=="}"#)
                .body;
        assert!(String::from_utf8_lossy(&reply).contains(r#""etcdserver: permission denied""#));
    }
    assert_logged(r#"ada lacks the right to write "x""#);
    for (command, missing_permission) in [
        (&["txn", "if version(a/k) = 0 then put a/k 1 else put b 1"][..], r#"right to write "b""#),
        (&["get", "h", "--prefix"], r#"right to read all keys with the prefix "h""#),
        (&["watch", "w", "--prefix"], r#"right to read all keys with the prefix "w""#),
        (&["lock", "l", "--", "true"], r#"right to read "l/"#),
        (&["lease", "revoke", lease], &format!("right to write all keys of the lease {lease}")),
        (&["user", "list"], "role root"),
        (&["transfer"], "role ios:operator"),
        (&["backup", &backup], "role ios:backup"),
    ] {
        let (code, text) =
            exit_code_and_output(command_as(&cluster, "ada", command).env("IOS_CONFIG", cluster.config()));
        let reason = format!("the user ada lacks the {missing_permission}");
        assert!(code == 4 && text.contains(&reason) && !text.contains("hidden"), "{command:?}: {code}: {text}");
        assert_logged(&reason);
    }
    for (user, command) in [("eve", &["status"][..]), ("nobody", &["member", "ls"])] {
        assert_eq!(exit_code_and_output(&mut command_as(&cluster, user, command)).0, 4, "{command:?}");
    }
}

#[test]
fn undo_and_lock_ls_are_limited_to_the_keys_that_the_user_may_read() {
    let (cluster, _) = start_with_authentication(1);
    as_root(&cluster, &["user", "add", "ada", "--prefix", "a/"]);
    let run = |user, line: &[&str]| exit_code_and_output(&mut command_as(&cluster, user, line));
    let lease = run("ada", &["lease", "grant", "10m"]).1;
    let locks = format!("put a/job/{0} '' --lease {0}; put secret/{0} '' --lease {0}", lease.trim());
    as_root(&cluster, &["txn", &format!("put a/k 1; put secret 1; {locks}")]);
    for (line, expected_text) in [(&["lock", "ls"][..], "  ada  "), (&["undo", "2", "--yes"], "1 deleted")] {
        let (code, rejection) = run("ada", line);
        assert!(code == 4 && rejection.contains("add --prefix"), "{rejection}");
        let (_, output) = run("ada", &[line, &["--prefix", "a/"]].concat());
        assert!(output.contains(expected_text) && !output.contains("secret"), "{output}");
    }
}

#[test]
fn backup_role_may_follow_a_cluster_and_the_archive_includes_users_added_later() {
    let (cluster, _) = start_with_authentication(1);
    let variables = vec![("IOS_USER", "eve".into()), ("IOS_PASSWORD", "marker-eve".into())];
    let archive = Archive { target: cluster.root.path().join("archive").display().to_string(), variables };
    archive.expect(&cluster, "backup --follow TARGET", 4, "needs the role ios:backup");
    as_root(&cluster, &["user", "grant", "eve", "ios:backup"]);
    let _writer = archive.follow(&cluster, "--flush-every 200ms");
    as_root(&cluster, &["user", "add", "bob"]);
    as_root(&cluster, &["user", "grant", "bob", "root"]);
    let before = time_between_writes();
    as_root(&cluster, &["user", "delete", "bob"]);
    archive.await_caught_up(&cluster);
    assert!(count_audit_lines(&cluster, &["read all changes", "eve@127."]) > 0);
    let restored = archive.restore(1, &format!("--at {before}"));
    assert_success(&command_as(&restored, "bob", &["put", "a", "1"]).output().unwrap());
    archive.expect(&restored, "get a", 4, "permission denied");
}

fn count_audit_lines(cluster: &Cluster, parts: &[&str]) -> usize {
    let is_match = |line: &&str| line.contains(r#""audit""#) && parts.iter().all(|part| line.contains(part));
    cluster.log(0).lines().filter(is_match).count()
}

#[test]
fn a_failed_login_names_only_an_account_that_exists() {
    let (cluster, _) = start_with_authentication(1);
    for user in ["mistyped", "eve", "eve", "eve", "eve"] {
        let login = format!(r#"{{"name": "{user}", "password": "wrong"}}"#);
        assert_eq!(
            send_request(cluster.etcd_address(0), "POST /v3/auth/authenticate", "", login.as_bytes()).status,
            400
        );
    }
    eventually("the last failure is logged", || count_audit_lines(&cluster, &[r#""failures":4"#]) == 1);
    assert_eq!([r#""user":"eve""#, "mistyped"].map(|part| count_audit_lines(&cluster, &[part])), [3, 0]);
}

#[test]
fn restart_does_not_log_replayed_changes_as_new_ones() {
    let (mut cluster, _) = start_with_authentication(1);
    cluster.kill(0);
    cluster.start_member_with_options(0, "", &[]);
    as_root(&cluster, &["role", "add", "late"]);
    eventually("the new change is logged", || count_audit_lines(&cluster, &["changed", "add role late"]) == 1);
    assert_eq!(["changed", "replayed"].map(|message| count_audit_lines(&cluster, &[message, "add user eve"])), [1, 1]);
}

#[test]
fn an_empty_prefix_grants_nothing() {
    let cluster = Cluster::start(1, "");
    cluster.ios(&["role", "add", "r"]);
    for line in
        [["user", "add", "app", "--no-password", "--prefix", ""], ["role", "grant", "r", "read", "--prefix", ""]]
    {
        let (code, text) = exit_code_and_output(&mut cluster.command(&line));
        assert!(code == 2 && text.contains("--all"), "{text}");
    }
    cluster.ios(&["role", "grant", "r", "read", "--all"]);
    assert_eq!(cluster.ios(&["role", "show", "r"]), "read --all\n");
}

#[test]
fn deleting_a_user_mentions_the_leases_that_remain() {
    let (cluster, _) = start_with_authentication(1);
    for user in ["eve", "root"] {
        assert_success(&command_as(&cluster, user, &["lease", "grant", "10m"]).output().unwrap());
    }
    let (code, text) = exit_code_and_output(&mut command_as(&cluster, "root", &["user", "delete", "eve"]));
    assert!(code == 0 && text.contains("the leases of eve (1)"), "{text}");
}

#[test]
fn user_can_import_own_export_and_a_forged_export_cannot_widen_what_root_deletes() {
    let (cluster, _) = start_with_authentication(1);
    as_root(&cluster, &["user", "add", "ada", "--prefix", "a/"]);
    as_root(&cluster, &["txn", &format!("put a/k {}; put secret 1", "v".repeat(2000))]);
    let export = exit_code_and_output(&mut command_as(&cluster, "ada", &["export", "a/"])).1;
    let export = export.replace(r#""revision":"#, r#""revision":999"#);
    let forged_export = export.replace(r#""prefix":"a/""#, r#""prefix":"""#);
    let import_arguments = ["import", "--replace", "--prefix", "a/"];
    for (user, line, file, code) in [
        ("ada", &import_arguments[..1], &export, 0),
        ("ada", &import_arguments, &export, 0),
        ("root", &import_arguments, &export, 0),
        ("root", &import_arguments, &forged_export, 4),
        ("root", &import_arguments[..2], &forged_export, 2),
    ] {
        let output = run_with_input(&mut command_as(&cluster, user, line), file);
        assert_eq!(output.status.code(), Some(code), "{user} {line:?}: {output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("not raised"), code == 0);
    }
    as_root(&cluster, &["get", "secret"]);
}

#[test]
fn a_command_under_a_lock_gets_no_password() {
    let (cluster, _) = start_with_authentication(1);
    let mut lock = command_as(&cluster, "root", &["lock", "job"]);
    let (_, text) = exit_code_and_output(lock.args(["--", "env"]).env("IOS_USER", "root:marker-root"));
    assert!(text.contains("IOS_USER=root\n") && !text.contains("marker-"));
}

#[test]
fn a_revert_needs_permissions_only_for_its_patterns_and_writes_nothing_if_one_is_missing() {
    let (cluster, _) = start_with_authentication(1);
    for line in [
        "role add shop",
        "role grant shop readwrite r/ns/shop",
        "role grant shop readwrite r/pods/ --prefix",
        "role grant shop read r/sets/ --prefix",
        "user grant eve shop",
    ] {
        as_root(&cluster, &line.split(' ').collect::<Vec<_>>());
    }
    as_root(&cluster, &["txn", "put r/ns/shop 1; put r/other/shop/a 1; put r/pods/shop/a 1; put r/sets/shop/a 1"]);
    as_root(&cluster, &["delete", "--prefix", "r/"]);
    for (selection, expected_code, expected_text) in [
        ("--pattern r/*/shop/", 4, "all keys that begin with the text before its *"),
        ("r/pods/shop/ r/sets/shop/", 4, "lacks the right to write"),
        ("--key r/ns/shop --pattern r/pods/*/a", 0, "2 restored, 0 deleted, 0 left alone; now at revision 4"),
    ] {
        let line = format!("revert {selection} --missing-only --to 2 --yes");
        let (code, text) = exit_code_and_output(&mut command_as(&cluster, "eve", &line.split(' ').collect::<Vec<_>>()));
        assert!(code == expected_code && text.contains(expected_text), "{line}: {code}, {text}");
    }
}
