//! Tests the binary when it is started under the name `etcd`, in which case it accepts etcd's flags.

mod decisions;
mod disasters;
mod flags;

use crate::fixture::{
    IOS, Process, TIMEOUT,
    certificates::write_certificates,
    clean_environment, eventually, exit_code_and_output,
    http::{HttpResponse, get, send_request, serves_no_data},
    unique_loopback_address,
};
use crate::takeover::quoted_command;
use iosdb_core::{UnixTime, lifecycle::Metadata};
use rustix::process::Signal;
use std::{
    fs::{self, File},
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr},
    os::unix::{
        net::{UnixDatagram, UnixStream},
        process::CommandExt,
    },
    path::PathBuf,
    process::Command,
};

const CLIENT_TLS: &str = "--cacert ca --cert cert --cert-key key";
const STARTING_LOG_TEXT: &str = "\"starting\"";
const READY_LOG_TEXT: &str = "ready to serve client requests";

/// Four hosts on which a test starts members. They share one certificate for both clients and peers. Each member also
/// serves clients without TLS, at [`Hosts::plaintext_address`].
struct Hosts {
    root: tempfile::TempDir,
    hosts: [Ipv4Addr; 4],
    variables: &'static [(&'static str, &'static str)],
    /// Whether each member advertises a URL at which nothing listens, before its [`Hosts::peer_url`].
    has_dead_urls: bool,
}

impl Hosts {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let hosts = [(); 4].map(|()| unique_loopback_address());
        write_certificates(root.path(), hosts.map(|host| host.to_string()).into());
        Self { root, hosts, variables: &[], has_dead_urls: false }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(IOS);
        clean_environment(&mut command);
        command.args(line.split_whitespace()).current_dir(&self.root);
        command
    }

    fn peer_url(&self, member: usize) -> String {
        format!("https://{}:7100", self.hosts[member])
    }

    fn advertised_peer_urls(&self, member: usize) -> Vec<String> {
        let dead_url = self.has_dead_urls.then(|| format!("https://{}:7102", self.hosts[member]));
        dead_url.into_iter().chain([self.peer_url(member)]).collect()
    }

    /// The address at which a member serves clients without TLS.
    fn plaintext_address(&self, member: usize) -> SocketAddr {
        (self.hosts[member], 7300).into()
    }

    /// Starts a member with etcd's flags. `cluster` lists the members of `--initial-cluster`.
    fn start(&self, member: usize, cluster: &[usize], extra_flags: &str) -> Process {
        let host = self.hosts[member];
        let peer = self.peer_url(member);
        let advertised = self.advertised_peer_urls(member).join(",");
        let entries = |id: usize| self.advertised_peer_urls(id).into_iter().map(move |url| format!("m{id}={url}"));
        let cluster: Vec<_> = cluster.iter().copied().flat_map(entries).collect();
        let mut command = self.command(&format!(
            "--name m{member} --initial-cluster={} --initial-advertise-peer-urls {advertised} \
             --listen-peer-urls https://{host}:7101,{peer} --advertise-client-urls https://{host}:7200 \
             --listen-client-urls https://{host}:7200,http://{host}:7300,unix://m{member}.sock \
             --cert-file cert --key-file key --trusted-ca-file ca \
             --peer-cert-file cert --peer-key-file key --peer-trusted-ca-file ca {extra_flags}",
            cluster.join(",")
        ));
        command.envs(self.variables.iter().copied());
        let log = File::create(self.path(&format!("m{member}.log"))).unwrap();
        Process::start(command.arg0("/usr/bin/etcd").env("NOTIFY_SOCKET", self.path("notify")).stderr(log))
    }

    fn log(&self, member: usize) -> String {
        fs::read_to_string(self.path(&format!("m{member}.log"))).unwrap()
    }

    fn await_log(&self, member: usize, text: &str) {
        eventually(&format!("m{member} logs {text:?}"), || self.log(member).contains(text));
    }

    fn write(&self, member: usize) {
        self.call(member, "kv/put", r#"{"key": "YQ=="}"#);
    }

    /// How often [`Hosts::write`] has taken effect in the cluster of `member`.
    fn write_count(&self, member: usize) -> u64 {
        let reply = self.call(member, "kv/range", r#"{"key": "YQ=="}"#);
        reply["kvs"][0]["version"].as_str().map_or(0, |version| version.parse().unwrap())
    }

    fn await_quarantine(&self, member: usize) {
        self.await_log(member, "recover resume");
        assert_eq!(["/livez", "/readyz"].map(|path| get(self.plaintext_address(member), path).0), [200, 503]);
        assert!(serves_no_data(self.plaintext_address(member)));
    }

    /// Adds `member` as a voter by a request to `existing_member`, starts it, and waits until it is ready.
    fn add_voter(&self, existing_member: usize, member: usize) -> Process {
        let request = serde_json::json!({"peerURLs": self.advertised_peer_urls(member)});
        self.call(existing_member, "cluster/member/add", &request.to_string());
        let process = self.start(member, &[existing_member, member], "--initial-cluster-state existing");
        eventually("the member votes", || get(self.plaintext_address(member), "/readyz").0 == 200);
        process
    }

    /// Repeats a call until it succeeds.
    fn call(&self, member: usize, path: &str, body: &str) -> serde_json::Value {
        let mut reply = HttpResponse::default();
        eventually(path, || {
            reply = send_request(self.plaintext_address(member), &format!("POST /v3/{path}"), "", body.as_bytes());
            reply.status == 200
        });
        serde_json::from_slice(&reply.body).unwrap()
    }

    fn put(&self, member: usize, options: &str) -> (i32, String) {
        exit_code_and_output(
            &mut self.command(&format!("put a 1 --timeout 20s --endpoints {}:7200 {options}", self.hosts[member])),
        )
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for member in (0..self.hosts.len()).filter(|_| std::thread::panicking()) {
            let log = fs::read_to_string(self.path(&format!("m{member}.log"))).unwrap_or_default();
            log.lines().skip(log.lines().count().saturating_sub(15)).for_each(|line| eprintln!("m{member}: {line}"));
        }
    }
}

#[test]
fn each_url_has_its_own_scheme() {
    let hosts = Hosts::new();
    let systemd = UnixDatagram::bind(hosts.path("notify")).unwrap();
    let metrics = (hosts.hosts[0], 7400).into();
    let _member = hosts.start(0, &[], &format!("--listen-metrics-urls http://{metrics}"));
    let mut message = [0; 7];
    systemd.set_read_timeout(Some(TIMEOUT)).and_then(|()| systemd.recv(&mut message)).unwrap();
    assert_eq!(&message, b"READY=1");

    assert_eq!([CLIENT_TLS, "--cacert ca", ""].map(|options| hosts.put(0, options).0 == 0), [true, false, false]);
    assert_eq!(
        [get(hosts.plaintext_address(0), "/keys/a").0, get(metrics, "/keys/a").0, get(metrics, "/livez").0],
        [200, 403, 200]
    );
    let mut socket = UnixStream::connect(hosts.path("m0.sock")).unwrap();
    let mut response = String::new();
    socket.write_all(b"GET /keys/a HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n").unwrap();
    socket.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[test]
fn roles_and_zones_survive_a_restart_with_etcd_flags() {
    let hosts = Hosts::new();
    let start = || [0, 1, 2].map(|member| hosts.start(member, &[0, 1, 2], ""));
    let ios = |line: &str| {
        let options = format!("--timeout 20s --endpoints {}:7200 {CLIENT_TLS}", hosts.hosts[0]);
        let (code, text) = exit_code_and_output(&mut hosts.command(&format!("{line} {options}")));
        assert_eq!(code, 0, "{line}: {text}");
        text
    };
    let members = start();
    (0..3).for_each(|member| hosts.write(member));
    ios("member set m1=preferred --zone west");
    drop(members);
    let _members = start();
    hosts.write(0);
    let leader = || hosts.call(1, "maintenance/status", "{}");
    let leads = |status: serde_json::Value| status["leader"] == status["header"]["member_id"];
    eventually("m1 leads", || leads(leader()));
    let list = ios("member ls");
    assert!(list.lines().any(|row| row.contains("(preferred)") && row.ends_with("west")), "{list}");
}

#[test]
fn member_reports_readiness_only_once_it_serves_requests() {
    let hosts = Hosts::new();
    let systemd = UnixDatagram::bind(hosts.path("notify")).unwrap();
    systemd.set_nonblocking(true).unwrap();
    let is_systemd_notified = || systemd.recv(&mut [0; 7]).is_ok();
    let assert_serves_once_ready = |member| {
        hosts.await_log(member, READY_LOG_TEXT);
        assert_eq!(get(hosts.plaintext_address(member), "/health").0, 200);
        eventually("systemd is told", is_systemd_notified);
    };
    // The second iteration restarts both members. The long timeout keeps a busy machine from causing an election.
    for _ in 0..2 {
        let start = |member| hosts.start(member, &[0, 1], "--election-timeout 3000");
        let _first = start(0);
        eventually("the member answers", || {
            send_request(hosts.plaintext_address(0), "POST /v3/cluster/member/list", "", b"{}").status == 200
        });
        assert!(!hosts.log(0).contains(READY_LOG_TEXT) && !is_systemd_notified());
        let _second = start(1);
        (0..2).for_each(assert_serves_once_ready);
    }
}

#[test]
fn a_new_voter_is_ready_once_it_votes_and_a_learner_once_it_has_caught_up() {
    let hosts = Hosts::new();
    let _first = hosts.start(0, &[0], "");
    hosts.write(0);
    let _joined = [(1, true), (2, false)].map(|(member, is_learner)| {
        let add_request = format!(r#"{{"peerURLs": ["{}"], "isLearner": {is_learner}}}"#, hosts.peer_url(member));
        hosts.call(0, "cluster/member/add", &add_request);
        let process = hosts.start(member, &[0, member], "--initial-cluster-state existing");
        hosts.await_log(member, READY_LOG_TEXT);
        let read = format!(r#"{{"key": "YQ==", "serializable": {is_learner}}}"#);
        let HttpResponse { status, body, .. } =
            send_request(hosts.plaintext_address(member), "POST /v3/kv/range", "", read.as_bytes());
        assert!(status == 200 && String::from_utf8_lossy(&body).contains("kvs"), "{status}");
        process
    });
}

#[test]
fn a_certificate_is_a_user_only_with_client_cert_auth() {
    let hosts = Hosts::new();
    let member = hosts.start(0, &[], "--client-cert-auth");
    for user in ["root", "rcgen self signed cert"] {
        hosts.call(0, "auth/user/add", &format!(r#"{{"name": "{user}", "password": "secret"}}"#));
        hosts.call(0, "auth/user/grant", &format!(r#"{{"user": "{user}", "role": "root"}}"#));
    }
    hosts.call(0, "auth/enable", "{}");
    assert_eq!(hosts.put(0, CLIENT_TLS).0, 0);
    assert_eq!(["/metrics", "/overview"].map(|path| get(hosts.plaintext_address(0), path).0), [200, 401]);
    drop(member);
    let _member = hosts.start(0, &[], "");
    eventually("the member is ready", || get(hosts.plaintext_address(0), "/readyz").0 == 200);
    let (code, text) = hosts.put(0, CLIENT_TLS);
    assert!(code != 0 && text.contains("--user"), "{text}");
}

#[test]
fn a_restart_needs_no_initial_cluster_and_a_lost_disk_is_rejected() {
    let hosts = Hosts::new();
    let first_start = [0, 1, 2].map(|member| hosts.start(member, &[2, 0, 1], ""));
    (0..3).for_each(|member| drop(hosts.call(member, "kv/put", r#"{"key": "YQ=="}"#)));
    drop(first_start);
    let _members = [1, 2].map(|member| hosts.start(member, &[], ""));
    assert_eq!(hosts.call(2, "kv/range", r#"{"key": "YQ=="}"#)["count"], "1");

    let start_empty = |state| {
        fs::remove_dir_all(hosts.path("m0.etcd")).unwrap();
        let process = hosts.start(0, &[0, 1, 2], &format!("--initial-cluster-state {state}"));
        hosts.await_log(0, " member remove 1");
        process
    };
    let quarantined_member = start_empty("new");
    hosts.await_quarantine(0);
    drop(quarantined_member);
    let _waiting = start_empty("existing");

    hosts.call(1, "cluster/member/remove", r#"{"ID": 1}"#);
    hosts.call(1, "cluster/member/add", &format!(r#"{{"peerURLs": ["{}"]}}"#, hosts.peer_url(0)));
    assert_eq!(hosts.call(0, "kv/range", r#"{"key": "YQ=="}"#)["count"], "1");
}

#[test]
fn learners_join_as_with_kubeadm_and_outlive_the_first_member() {
    let hosts = Hosts::new();
    let first = hosts.start(2, &[2], "");
    let start = |member| hosts.start(member, &[0, 1, 2][member..], "--initial-cluster-state existing");
    let joined = [1, 0].map(|member| {
        let learner = format!(r#"{{"peerURLs": ["{}"], "isLearner": true}}"#, hosts.peer_url(member));
        let add_response = hosts.call(2, "cluster/member/add", &learner);
        let interrupted = start(member);
        hosts.call(member, "maintenance/status", "{}");
        drop(interrupted);
        let process = start(member);
        hosts.call(2, "cluster/member/promote", &format!(r#"{{"ID": {}}}"#, add_response["member"]["ID"]));
        hosts.call(member, "kv/put", r#"{"key": "YQ=="}"#);
        process
    });
    drop((first, joined));
    let _members = [0, 1].map(start);
    hosts.call(0, "kv/put", r#"{"key": "YQ=="}"#);
    let list = hosts.call(0, "cluster/member/list", "{}");
    for member in 0..3 {
        let listed_member = &list["members"][2 - member];
        let expected = [format!("m{member}"), hosts.peer_url(member), format!("https://{}:7200", hosts.hosts[member])];
        assert_eq!(
            [&listed_member["name"], &listed_member["peerURLs"][0], &listed_member["clientURLs"][0]],
            expected.each_ref(),
            "{list}"
        );
    }
}

#[test]
fn the_data_of_etcd_is_not_taken_for_an_empty_directory() {
    let hosts = Hosts::new();
    fs::create_dir_all(hosts.path("d/member/wal")).unwrap();
    fs::write(hosts.path("d/member/wal/0.wal"), "").unwrap();
    let (code, text) = exit_code_and_output(&mut hosts.command("etcd --data-dir d"));
    assert!(code == 2 && text.contains("ios restore"), "{text}");
    assert_eq!(fs::read_dir(hosts.path("d/member")).unwrap().count(), 1);
}

#[test]
fn a_restored_state_is_rejected_with_the_flags_of_a_joiner() {
    let hosts = Hosts::new();
    fs::create_dir_all(hosts.path("d/member"))
        .and_then(|()| fs::write(hosts.path("d/member/restored.backup"), ""))
        .unwrap();
    let (code, text) = exit_code_and_output(&mut hosts.command("etcd --data-dir d --initial-cluster-state existing"));
    assert!(code == 2 && text.contains("--initial-cluster-state=new"), "{text}");
}

#[test]
fn printed_commands_can_be_run_if_the_binary_is_installed_only_as_etcd() {
    let hosts = Hosts::new();
    std::os::unix::fs::symlink(IOS, hosts.path("etcd")).unwrap();
    let run = |line: &str| {
        let mut shell = Command::new("/bin/sh");
        clean_environment(&mut shell);
        exit_code_and_output(shell.args(["-c", line]).env("PATH", hosts.root.path()).current_dir(&hosts.root))
    };
    let (code, text) = run("etcd --frobnicate");
    assert!(code == 2 && !text.contains("`ios "), "{text}");
    assert_eq!(run(quoted_command(&text, "--help")).0, 0);

    let (code, text) = run(&format!("etcd doctor --timeout 200ms --endpoints {}", hosts.plaintext_address(0)));
    assert!(code == 6 && !text.contains("`ios "), "{text}");
    assert_eq!(run(quoted_command(&text, "recover --help")).0, 0);
}

#[test]
fn certificate_verification_flags_are_rejected_without_tls() {
    let peer_flags = ["client-cert-auth", "cert-allowed-cn a", "cert-allowed-hostname a", "crl-file a"];
    let peer_flags = peer_flags.map(|flag| format!("peer-{flag} --listen-peer-urls http://0.0.0.0:2380"));
    let client_flags = ["client-cert-auth", "client-crl-file a", "client-cert-allowed-hostname a"].map(String::from);
    for flag in peer_flags.into_iter().chain(client_flags) {
        let (code, text) = exit_code_and_output(&mut Hosts::new().command(&format!("etcd --{flag}")));
        assert!(code == 2 && text.contains("would verify no certificate"), "{text}");
    }
}

#[test]
fn peer_url_can_change_to_https_only_after_a_restart_with_tls() {
    let hosts = Hosts::new();
    let plain = |member| hosts.peer_url(member).replace("https", "http");
    let plaintext_members = [0, 1].map(|member| {
        let url = plain(member);
        let initial_cluster = format!("m0={},m1={}", plain(0), plain(1));
        let flags =
            format!("--listen-peer-urls {url} --initial-advertise-peer-urls {url} --initial-cluster {initial_cluster}");
        hosts.start(member, &[], &format!("{flags} --peer-cert-file="))
    });
    hosts.call(0, "kv/put", r#"{"key": "YQ=="}"#);
    let update = format!(r#"{{"ID": 1, "peerURLs": ["{}"]}}"#, hosts.peer_url(0));
    let rejection =
        send_request(hosts.plaintext_address(0), "POST /v3/cluster/member/update", "", update.as_bytes()).body;
    assert!(String::from_utf8_lossy(&rejection).contains("without TLS"));
    drop(plaintext_members);
    let _members = [0, 1].map(|member| hosts.start(member, &[], ""));
    hosts.call(1, "cluster/member/update", &update);
}

#[test]
fn a_member_with_its_name_in_its_certificate_moves_and_then_updates_its_own_url() {
    let mut hosts = Hosts::new();
    let new_host = unique_loopback_address();
    // A connection to any loopback address comes from 127.0.0.1.
    for (dir, names) in
        [("other-name", ["m0", "127.0.0.1"]), ("other-address", ["m1", "10.0.0.1"]), ("own", ["m1", "127.0.0.1"])]
    {
        let dir = hosts.path(dir);
        fs::create_dir(&dir).unwrap();
        write_certificates(&dir, names.into_iter().map(String::from).chain([new_host.to_string()]).collect());
        let mut authorities = File::options().append(true).open(hosts.path("ca")).unwrap();
        authorities.write_all(&fs::read(dir.join("ca")).unwrap()).unwrap();
    }
    let [mut first, second] = [0, 1].map(|member| hosts.start(member, &[0, 1], ""));
    hosts.write(1);
    drop(second);

    hosts.hosts[1] = new_host;
    let start = |dir| hosts.start(1, &[1], &format!("--peer-cert-file {dir}/cert --peer-key-file {dir}/key"));
    for dir in ["other-name", "other-address"] {
        // Restart m0 as well, so that its log contains no rejections from the previous iteration.
        drop(first);
        let _moved = start(dir);
        first = hosts.start(0, &[0], "");
        hosts.await_log(0, "If n1 has moved");
    }
    let _moved = start("own");
    hosts.call(1, "cluster/member/update", &format!(r#"{{"ID": 2, "peerURLs": ["{}"]}}"#, hosts.peer_url(1)));
    eventually("m0 lists the new URL", || {
        hosts.call(0, "cluster/member/list", "{}")["members"][1]["peerURLs"][0] == hosts.peer_url(1)
    });
    assert!(hosts.write_count(1) > 0);
}

#[test]
fn a_member_that_conflicts_with_an_existing_cluster_resumes_or_joins() {
    let hosts = Hosts::new();
    let first = hosts.start(0, &[0], "");
    let _others = [1, 2].map(|member| hosts.add_voter(0, member));
    hosts.write(0);
    drop(first);
    let start_empty = |flags| {
        fs::remove_dir_all(hosts.path("m0.etcd")).unwrap();
        hosts.start(0, &[0], flags)
    };
    let unrelated = start_empty("--initial-cluster-token other");
    hosts.await_log(0, "belongs to a cluster with the token");
    assert_eq!([0, 1].map(|member| hosts.write_count(member)), [0, 1]);
    drop(unrelated);

    let resumed = start_empty("");
    hosts.await_quarantine(0);
    assert!(hosts.log(0).contains("its writes up to revision 2") && !hosts.log(0).contains("taking requests"));
    let resume = quoted_command(&hosts.log(0), "recover resume").split_once(' ').unwrap().1.to_owned();
    assert_eq!(exit_code_and_output(&mut hosts.command(&resume)).0, 0);
    assert_eq!([0, 1].map(|member| hosts.write_count(member)), [0, 1]);
    drop(resumed);

    let quarantined_member = start_empty("");
    hosts.await_quarantine(0);
    drop(quarantined_member);
    // After its removal, no peer connects to the member anymore. It must stay quarantined nevertheless.
    hosts.call(1, "cluster/member/remove", r#"{"ID": 1}"#);
    let removed_member = hosts.start(0, &[0], "");
    hosts.await_quarantine(0);
    drop(removed_member);
    let add = format!("member add m0 --peer-urls={}", hosts.peer_url(0));
    assert!(quoted_command(&hosts.log(0), "member remove").ends_with("member remove 1"));
    assert!(quoted_command(&hosts.log(0), "member add").ends_with(&add));
    let _joined = hosts.add_voter(1, 0);
    assert_eq!(hosts.write_count(0), 1);
}

#[test]
fn new_cluster_yields_to_an_older_one_only_with_the_same_member_name_and_on_its_first_day() {
    let hosts = Hosts::new();
    let first = hosts.start(0, &[0], "");
    let second = hosts.add_voter(0, 1);
    drop(first);
    drop(second);
    for (name, is_old) in [("m0", false), ("other", false), ("m0", true)] {
        fs::remove_dir_all(hosts.path("m0.etcd")).unwrap();
        let flags = format!("--name {name} --data-dir m0.etcd --initial-cluster {name}={}", hosts.peer_url(0));
        let mut bootstrap_member = hosts.start(0, &[], &flags);
        hosts.write(0);
        if is_old {
            drop(bootstrap_member);
            let file = hosts.path("m0.etcd/member/ios/metadata");
            let metadata = Metadata::decode(&fs::read(&file).unwrap()).unwrap();
            fs::write(file, Metadata { founded_at: Some(UnixTime(0)), ..metadata }.encode()).unwrap();
            bootstrap_member = hosts.start(0, &[], &flags);
        }
        let _members = (bootstrap_member, hosts.start(1, &[], ""));
        if name == "m0" && !is_old {
            hosts.await_quarantine(0);
        } else {
            hosts.await_log(0, "belongs to another cluster");
            hosts.write(0);
        }
    }
}

#[test]
fn force_new_cluster_takes_effect_once_and_is_rejected_if_all_members_have_it() {
    let hosts = Hosts::new();
    let force = "--force-new-cluster";
    let start = |member, flags| hosts.start(member, &[0, 1, 2], flags);
    let size = |member| hosts.call(member, "cluster/member/list", "{}")["members"].as_array().unwrap().len();
    for flags in ["", force] {
        let _members = [0, 1, 2].map(|member| start(member, flags));
        (0..3).for_each(|member| hosts.write(member));
        assert_eq!([0, 1, 2].map(size), [3; 3]);
    }
    (0..3).for_each(|member| hosts.await_log(member, "--force-new-cluster was rejected"));
    let process = start(2, force);
    hosts.await_log(2, "start once without it");
    drop(process);

    let process = start(2, "");
    hosts.await_log(2, STARTING_LOG_TEXT);
    drop(process);
    let survivor = start(2, force);
    assert!(size(2) == 1 && hosts.write_count(2) >= 6);
    let process = start(0, "");
    hosts.await_quarantine(0);
    drop(process);
    fs::remove_dir_all(hosts.path("m0.etcd/member")).unwrap();
    drop(hosts.add_voter(2, 0));
    drop(survivor);

    // The operator has left the flag in place, and the peer is down. The flag must not take effect a second time.
    let _survivor = start(2, force);
    hosts.await_log(2, STARTING_LOG_TEXT);
    let _peer = start(0, "");
    hosts.write(0);
    assert_eq!(size(2), 2);
}

#[test]
fn a_grown_cluster_with_tls_repairs_the_snapshot_that_had_its_addresses() {
    let mut hosts = Hosts::new();
    hosts.variables = &[
        ("IOS_JOURNAL_SEGMENT_BYTES", "65536"),
        ("IOS_JOURNAL_SEGMENT_RECORDS", "16"),
        ("IOS_NODE_SNAPSHOT_INTERVAL", "20"),
    ];
    let mut first = hosts.start(0, &[0], "");
    let _others = [1, 2].map(|member| hosts.add_voter(0, member));
    (0..100).for_each(|_| hosts.write(0));
    first.stop(Signal::TERM);
    let disk = hosts.path("m0.etcd/member/ios");
    assert!(!disk.join("log/00000001.seg").exists(), "the log could rebuild the snapshot");
    let peer_url = hosts.peer_url(1);
    let mut corrupted_snapshots = 0;
    for entry in fs::read_dir(disk.join("snap")).unwrap() {
        let file = entry.unwrap().path();
        let mut bytes = fs::read(&file).unwrap();
        // The member may have stopped in the middle of a snapshot, before it wrote the addresses to that file.
        if let Some(offset) = bytes.windows(peer_url.len()).position(|window| window == peer_url.as_bytes()) {
            bytes[offset..].iter_mut().for_each(|byte| *byte ^= 1);
            fs::write(file, bytes).unwrap();
            corrupted_snapshots += 1;
        }
    }
    assert!(corrupted_snapshots > 0, "no snapshot contains the addresses");
    let _first = hosts.start(0, &[0], "");
    assert!(hosts.write_count(0) >= 100);
    eventually("the member is repaired", || get(hosts.plaintext_address(0), "/readyz").0 == 200);
}

#[test]
fn member_directory_can_be_swapped_and_other_files_are_untouched() {
    let hosts = Hosts::new();
    let other_files = [".profile", "identity", "log", "snap", "snapshot.db"];
    let path = |name: &str| hosts.path("m0.etcd").join(name);
    fs::create_dir_all(path("lost+found")).unwrap();
    other_files.iter().for_each(|name| fs::write(path(name), name).unwrap());
    let first = hosts.start(0, &[0], "");
    hosts.write(0);
    for line in
        [&format!("backup saved --endpoints {}", hosts.plaintext_address(0)), "restore saved --data new --for-etcd"]
    {
        assert_eq!(exit_code_and_output(&mut hosts.command(line)).0, 0);
    }
    hosts.write(0);
    drop(first);
    for (backup_name, replacement, writes) in [("member.bak", "../new/member", 1), ("restored", "member.bak", 2)] {
        fs::rename(path("member"), path(backup_name))
            .and_then(|()| fs::rename(path(replacement), path("member")))
            .unwrap();
        let _member = hosts.start(0, &[0], "");
        assert_eq!(hosts.write_count(0), writes);
    }
    assert_eq!(other_files.map(|name| fs::read_to_string(path(name)).unwrap()), other_files);
}

#[test]
fn high_limits_are_lowered_and_a_login_sets_the_lifetime_of_tokens() {
    let hosts = Hosts::new();
    let root = r#"{"name": "root", "password": "secret"}"#;
    let _member = hosts.start(0, &[], "--auth-token-ttl 7 --max-request-bytes=33554432 --max-txn-ops=32768");
    assert_eq!(hosts.call(0, "kv/range", r#"{"key": "YQ=="}"#).get("kvs"), None);
    assert_eq!(send_request(hosts.plaintext_address(0), "PUT /keys/a", "", &vec![0; 3 << 20]).status / 100, 2);
    assert!(hosts.log(0).contains("--max-txn-ops: lowered to 10000"));
    hosts.call(0, "auth/user/add", root);
    hosts.call(0, "auth/user/grant", r#"{"user": "root", "role": "root"}"#);
    hosts.call(0, "auth/enable", "{}");
    hosts.call(0, "auth/authenticate", root);
    let mut show = hosts.command(&format!("auth token-ttl --user root --endpoints {}", hosts.plaintext_address(0)));
    assert_eq!(exit_code_and_output(show.env("IOS_PASSWORD", "secret")), (0, "7s\n".into()));
}

#[test]
fn max_request_bytes_limits_a_whole_write_as_in_etcd() {
    let hosts = Hosts::new();
    let _member = hosts.start(0, &[], "");
    // This is 810 KB in base64, and the limit is 1.5 MiB.
    let long = "A".repeat(1_080_000);
    let put = |key: &str| format!(r#"{{"request_put": {{"key": "{key}", "value": "{long}"}}}}"#);
    hosts.call(0, "kv/txn", &format!(r#"{{"success": [{}]}}"#, put("YQ==")));
    for (method, request) in [
        ("txn", format!(r#"{{"success": [{}, {}]}}"#, put("YQ=="), put("Yg=="))),
        ("put", format!(r#"{{"key": "{long}", "value": "{long}"}}"#)),
        ("deleterange", format!(r#"{{"key": "{long}", "range_end": "{long}"}}"#)),
    ] {
        let reply = send_request(hosts.plaintext_address(0), &format!("POST /v3/kv/{method}"), "", request.as_bytes());
        let body = String::from_utf8_lossy(&reply.body);
        assert!(reply.status == 400 && body.contains("etcdserver: request is too large"), "{method}: {body:.200}");
    }
}

#[test]
fn only_the_alarm_corrupt_makes_a_member_unready() {
    let hosts = Hosts::new();
    let _member = hosts.start(0, &[], "");
    let status = |path| get(hosts.plaintext_address(0), path).0;
    for (alarm, expected) in [("NOSPACE", 200), ("CORRUPT", 503)] {
        hosts.call(0, "maintenance/alarm", &format!(r#"{{"action": "ACTIVATE", "alarm": "{alarm}"}}"#));
        eventually("the alarm is active", || status("/health") == 503);
        eventually(alarm, || status("/readyz") == expected && status("/readyz/data_corruption") == expected);
    }
    eventually("the check can be excluded", || status("/readyz?exclude=data_corruption") == 200);
}
