//! Tests etcd's flags for security, for logging and for the WAL. The tests of security flags also check that a caller
//! without the right credentials is rejected.

use super::{CLIENT_TLS, Hosts};
use crate::fixture::{
    IOS, Process, clean_environment, eventually, exit_code_and_output,
    http::{HttpResponse, get, send_request},
};
use iosdb_core::Addresses;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth},
    IsCa, KeyPair,
};
use rustix::process::Signal;
use serde_json::Value;
use std::{fs, process::Command};

const KEY: &[u8] = br#"{"key": "YQ=="}"#;
const AUTO_TLS: &str = "--auto-tls --cert-file= --key-file= --trusted-ca-file= \
    --peer-auto-tls --peer-cert-file= --peer-key-file= --peer-trusted-ca-file=";

impl Hosts {
    /// Creates a new CA for peers in the file `peer-ca`. For each name, list of hosts and list of key usages, the CA
    /// issues a certificate, which is written to `NAME.crt` and `NAME.key`.
    fn issue(&self, certificates: &[(&str, &[&str], &[ExtendedKeyUsagePurpose])]) {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "peers");
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        fs::write(self.path("peer-ca"), authority.pem()).unwrap();
        for (name, hosts, usages) in certificates {
            let mut params = CertificateParams::new(Vec::from_iter(hosts.iter().map(|host| host.to_string()))).unwrap();
            params.extended_key_usages = usages.to_vec();
            let key = KeyPair::generate().unwrap();
            fs::write(self.path(&format!("{name}.crt")), params.signed_by(&key, &authority).unwrap().pem()).unwrap();
            fs::write(self.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
        }
    }

    /// Starts a cluster of two members, which use the certificates `m0` and `m1` from [`Hosts::issue`].
    fn start_pair(&self, extra_flags: &str) -> [Process; 2] {
        [0, 1].map(|member| {
            let files = format!("--peer-cert-file m{member}.crt --peer-key-file m{member}.key");
            self.start(member, &[0, 1], &format!("{files} --peer-trusted-ca-file peer-ca {extra_flags}"))
        })
    }

    fn await_rejection(&self, member: usize, reason: &str) {
        let is_rejection = |line: &str| line.contains("TLS has rejected a connection") && line.contains(reason);
        eventually(reason, || self.log(member).lines().any(is_rejection));
    }

    fn responds_to_peers_in_plaintext(&self, member: usize) -> bool {
        let addresses = Addresses { peer: Some(format!("{}:7100", self.hosts[member])), ..Addresses::default() };
        !iosdb_server::request_memberships(&[addresses], None).unwrap().0.is_empty()
    }

    fn plain_peer_flags(&self, member: usize) -> String {
        let url = self.peer_url(member).replace("https", "http");
        format!("--listen-peer-urls {url} --initial-advertise-peer-urls {url}")
    }
}

/// The checks of `ios doctor --security` at member 0.
fn security_checks(hosts: &Hosts, member_count: usize) -> Vec<Value> {
    let line = format!("doctor --security -o json --timeout 20s --endpoints {}:7200 {CLIENT_TLS}", hosts.hosts[0]);
    let mut checks = Vec::<Value>::new();
    eventually("all members report", || {
        checks = serde_json::from_slice(&hosts.command(&line).output().unwrap().stdout).unwrap_or_default();
        let has_report = |check: &&Value| check["check"] == "local programs need a login" && check["result"] == "ok";
        checks.iter().filter(has_report).count() == member_count
    });
    checks
}

#[test]
fn the_security_check_covers_listeners_that_are_not_advertised() {
    // Each case has a flag, its insecure URL, and the checks that must name that URL.
    for (flag, url, expected) in [
        ("--listen-client-urls https://HOST:7200,", "http://HOST:7400", "2.1 error; 2.2 error"),
        ("--listen-client-urls https://HOST:7200,", "unix://open.sock", "2.1 error; 2.2 error"),
        ("--listen-client-http-urls ", "http://HOST:7400", "2.1 error; 2.2 error"),
        ("--listen-peer-urls https://HOST:7100,", "http://HOST:7400", "2.4, 2.5 error"),
        ("--listen-metrics-urls ", "http://HOST:7400", "- ok"),
    ] {
        let hosts = Hosts::new();
        let host = hosts.hosts[0].to_string();
        let flags = format!("--listen-client-urls https://HOST:7200 {flag}{url}").replace("HOST", &host);
        let _member = hosts.start(0, &[0], &flags);
        let address = url.split_once("://").unwrap().1.replace("HOST", &host);
        let mut results = Vec::new();
        for check in security_checks(&hosts, 1) {
            let [cis, result, reason] = ["cis", "result", "why"].map(|field| check[field].as_str().unwrap());
            if reason.contains(&address) {
                results.push(format!("{cis} {result}"));
            }
        }
        assert_eq!(results.join("; "), expected, "{flags}");
    }
}

#[test]
fn the_security_check_covers_learners() {
    let hosts = Hosts::new();
    let _voter = hosts.start(0, &[0], "");
    hosts.call(0, "cluster/member/add", &format!(r#"{{"peerURLs": ["{}"], "isLearner": true}}"#, hosts.peer_url(1)));
    let _learner = hosts.start(1, &[0, 1], "--initial-cluster-state existing");
    let address = hosts.plaintext_address(1).to_string();
    assert!(security_checks(&hosts, 2).iter().any(|check| check["why"].as_str().unwrap().contains(&address)));
}

#[test]
fn generated_certificates_encrypt_and_doctor_warns_that_they_do_not_authenticate() {
    let hosts = Hosts::new();
    let first = hosts.start(0, &[0], AUTO_TLS);
    hosts.call(0, "cluster/member/add", &format!(r#"{{"peerURLs": ["{}"]}}"#, hosts.peer_url(1)));
    let second = hosts.start(1, &[0, 1], &format!("{AUTO_TLS} --initial-cluster-state existing"));
    eventually("the member votes", || get(hosts.plaintext_address(1), "/readyz").0 == 200);
    assert!(!hosts.responds_to_peers_in_plaintext(0));
    fs::copy(hosts.path("m0.etcd/fixtures/client/cert.pem"), hosts.path("pinned")).unwrap();
    drop(first);
    let _first = hosts.start(0, &[0], AUTO_TLS);
    hosts.write(0);
    assert_eq!(["--cacert pinned", "--cacert ca"].map(|options| hosts.put(0, options).0 == 0), [true, false]);
    let doctor = |extra_flags| format!("doctor {extra_flags} --endpoints {}:7200 --cacert pinned", hosts.hosts[0]);
    for (extra_flags, expected_text) in
        [("", "can act as a member"), ("", "an impostor"), ("--security", "needs no certificate")]
    {
        eventually(expected_text, || {
            exit_code_and_output(&mut hosts.command(&doctor(extra_flags))).1.contains(expected_text)
        });
    }
    drop(second);
    let (code, text) = exit_code_and_output(&mut hosts.command("recover takeover m1.etcd"));
    assert!(code != 0 && text.contains("n0") && !text.contains("TLS"), "{text}");
}

#[test]
fn explicit_certificates_override_auto_tls_and_peers_with_generated_ones_are_rejected() {
    let hosts = Hosts::new();
    let _members = (hosts.start(0, &[0, 1], "--auto-tls --peer-auto-tls"), hosts.start(1, &[0, 1], AUTO_TLS));
    hosts.await_rejection(0, "the issuer is not in peer_ca");
    assert!(!hosts.path("m0.etcd/fixtures").exists());
}

#[test]
fn without_a_peer_ca_a_dialed_member_needs_a_certificate_that_the_system_trusts() {
    let mut hosts = Hosts::new();
    let start = |hosts: &Hosts| [0, 1].map(|member| hosts.start(member, &[0, 1], "--peer-trusted-ca-file="));
    let members = start(&hosts);
    hosts.await_rejection(1, "the issuer");
    drop(members);
    hosts.variables = &[("SSL_CERT_FILE", "ca")];
    let _members = start(&hosts);
    hosts.write(0);
    assert!(get(hosts.plaintext_address(0), "/metrics").1.contains("ios_condition{name=\"tls-without-identity\"} 1"));
}

#[test]
fn allowed_hostnames_keep_other_peers_and_clients_out() {
    let hosts = Hosts::new();
    let [first, second, ..] = hosts.hosts.map(|host| host.to_string());
    hosts.issue(&[("m0", &[&first, "a.example"], &[]), ("m1", &[&second, "b.example"], &[])]);
    let members = hosts.start_pair("--peer-cert-allowed-hostname a.example");
    hosts.await_rejection(0, "allowed hosts");
    drop(members);
    let _members = hosts.start_pair(
        "--peer-cert-allowed-hostname a.example,b.example --trusted-ca-file peer-ca \
         --client-cert-allowed-hostname b.example",
    );
    hosts.write(0);
    let is_served = |name| hosts.put(0, &format!("--cacert ca --cert {name}.crt --cert-key {name}.key")).0 == 0;
    assert_eq!(["m0", "m1"].map(is_served), [false, true]);
}

#[test]
fn peer_client_certificate_is_used_and_its_host_is_verified_unless_that_is_disabled() {
    let hosts = Hosts::new();
    let [first, second, ..] = hosts.hosts.map(|host| host.to_string());
    hosts.issue(&[
        ("m0", &[&first], &[ServerAuth]),
        ("m1", &[&second], &[ServerAuth]),
        ("nameless", &[], &[ClientAuth]),
        ("elsewhere", &["elsewhere.example"], &[ClientAuth]),
    ]);
    let start = |name: &str, extra_flags: &str| {
        hosts.start_pair(&format!("--peer-client-cert-file {name}.crt --peer-client-key-file {name}.key {extra_flags}"))
    };
    let members = start("m0", "");
    hosts.await_rejection(0, "clientAuth");
    drop(members);

    let members = start("elsewhere", "");
    hosts.await_rejection(0, "is not valid for");
    drop(members);

    let members = start("elsewhere", "--experimental-peer-skip-client-san-verification");
    hosts.write(0);
    drop(members);

    let _members = start("nameless", "");
    hosts.write(0);
}

#[test]
fn peers_move_to_tls_one_by_one() {
    let hosts = Hosts::new();
    let initial_cluster =
        [0, 1, 2].map(|member| format!("m{member}={}", hosts.peer_url(member).replace("https", "http"))).join(",");
    let start = |member, extra_flags: &str| {
        Some(hosts.start(member, &[], &format!("--initial-cluster {initial_cluster} {extra_flags}")))
    };
    let mut members = [0, 1, 2].map(|member| start(member, &hosts.plain_peer_flags(member)));
    // The member with the highest id goes first, because it usually is the one that dials.
    for member in [2, 1, 0] {
        let update = format!(r#"{{"ID": {}, "peerURLs": ["{}"]}}"#, member + 1, hosts.peer_url(member));
        hosts.call(member, "cluster/member/update", &update);
        assert!(hosts.responds_to_peers_in_plaintext(member));
        members[member] = None;
        members[member] = start(member, "");
        (0..3).for_each(|member| hosts.write(member));
        assert!(!hosts.responds_to_peers_in_plaintext(member));
    }
}

#[test]
fn a_member_with_tls_joins_members_without_it() {
    let hosts = Hosts::new();
    let _first = hosts.start(0, &[], &hosts.plain_peer_flags(0));
    hosts.call(0, "cluster/member/add", &format!(r#"{{"peerURLs": ["{}"]}}"#, hosts.peer_url(1)));
    let initial_cluster = format!("m0={},m1={}", hosts.peer_url(0).replace("https", "http"), hosts.peer_url(1));
    let _second = hosts.start(1, &[], &format!("--initial-cluster {initial_cluster} --initial-cluster-state existing"));
    hosts.write(1);
}

#[test]
fn token_issued_in_place_of_a_jwt_expires_even_while_it_is_used() {
    let hosts = Hosts::new();
    let root = r#"{"name": "root", "password": "secret"}"#;
    let start = |ttl| hosts.start(0, &[], &format!("--auth-token jwt,priv-key=key,sign-method=ES256,ttl={ttl}"));
    let log_in = || hosts.call(0, "auth/authenticate", root)["token"].as_str().unwrap().to_owned();
    let read = |token: &str| {
        send_request(hosts.plaintext_address(0), "POST /v3/kv/range", &format!("Authorization: {token}\r\n"), KEY)
            .status
    };
    let member = start("1h");
    hosts.call(0, "auth/user/add", root);
    hosts.call(0, "auth/user/grant", r#"{"user": "root", "role": "root"}"#);
    hosts.call(0, "auth/enable", "{}");
    let token = log_in();
    assert_eq!([read(&token), read(&token.replace("-1", "-2"))], [200, 401]);
    drop(member);
    let _member = start("4s");
    let token = log_in();
    eventually("the token ends", || read(&token) == 401);
}

#[test]
fn an_outage_counts_against_the_lifetime_of_a_token() {
    let hosts = Hosts::new();
    let root = r#"{"name": "root", "password": "secret"}"#;
    let start = |ttl| hosts.start(0, &[], &format!("--auth-token-ttl {ttl}"));
    let log_in = || hosts.call(0, "auth/authenticate", root)["token"].as_str().unwrap().to_owned();
    let read = |token: &str| {
        send_request(hosts.plaintext_address(0), "POST /v3/kv/range", &format!("Authorization: {token}\r\n"), KEY)
            .status
    };
    let member = start(3600);
    hosts.call(0, "auth/user/add", root);
    hosts.call(0, "auth/user/grant", r#"{"user": "root", "role": "root"}"#);
    hosts.call(0, "auth/enable", "{}");
    let long_lived = log_in();
    drop(member);
    let member = start(4);
    let [used_first, used_after_a_write] = [log_in(), log_in()];
    drop(member);
    std::thread::sleep(std::time::Duration::from_secs(4));
    let _member = start(4);
    assert_eq!(read(&used_first), 401);
    log_in();
    assert_eq!([read(&used_after_a_write), read(&long_lived)], [401, 200]);
}

#[test]
fn a_member_without_a_quorum_accepts_a_token_for_as_long_as_it_is_used() {
    let hosts = Hosts::new();
    let [_survivor, other] = [0, 1].map(|id| hosts.start(id, &[0, 1], "--auth-token-ttl 4"));
    let root = r#"{"name": "root", "password": "secret"}"#;
    hosts.call(0, "auth/user/add", root);
    hosts.call(0, "auth/user/grant", r#"{"user": "root", "role": "root"}"#);
    hosts.call(0, "auth/enable", "{}");
    let token = hosts.call(0, "auth/authenticate", root)["token"].as_str().unwrap().to_owned();
    let read_locally = || {
        let header = format!("Authorization: {token}\r\n");
        let request = br#"{"key": "aw==", "serializable": true}"#;
        send_request(hosts.plaintext_address(0), "POST /v3/kv/range", &header, request).status
    };
    assert_eq!(read_locally(), 200);
    drop(other);
    for _ in 0..25 {
        std::thread::sleep(std::time::Duration::from_millis(200));
        assert_eq!(read_locally(), 200);
    }
}

#[test]
fn http_flags_apply_and_one_port_serves_both_http_and_https() {
    let hosts = Hosts::new();
    let host = hosts.hosts[0];
    let plain = hosts.plaintext_address(0);
    let rules = format!("--cors http://app.example --host-whitelist {host}");
    let member = hosts.start(0, &[], &format!("{rules} --listen-client-urls http://{plain},https://{plain}"));
    hosts.write(0);
    assert_eq!(exit_code_and_output(&mut hosts.command(&format!("put a 1 --endpoints {plain} {CLIENT_TLS}"))).0, 0);
    assert_eq!(get(plain, "/keys/a").0, 421);
    let request_from_origin = |method: &str, origin: &str| {
        let HttpResponse { status, head, .. } =
            send_request(plain, &format!("{method} /v3/kv/range"), &format!("Origin: {origin}\r\n"), KEY);
        (status, head.to_lowercase().contains(&format!("access-control-allow-origin: {origin}")))
    };
    assert_eq!(["OPTIONS", "POST"].map(|method| request_from_origin(method, "http://app.example")), [(200, true); 2]);
    assert_eq!(request_from_origin("POST", "http://evil.example"), (403, false));
    drop(member);
    let _member = hosts.start(0, &[], "--enable-grpc-gateway=false");
    eventually("the member is ready", || get(plain, "/readyz").0 == 200);
    let lines = ["POST /v3/kv/range", "PUT /keys/a", "POST /request"];
    assert_eq!(lines.map(|line| send_request(plain, line, "", KEY).status), [404; 3]);
    assert_eq!(hosts.put(0, CLIENT_TLS).0, 0);
}

#[test]
fn a_wal_in_its_own_directory_counts_as_the_data_of_etcd() {
    let hosts = Hosts::new();
    let member = hosts.start(0, &[], "--wal-dir wal");
    hosts.write(0);
    drop(member);
    fs::create_dir(hosts.path("wal")).and_then(|()| fs::write(hosts.path("wal/0.wal"), "")).unwrap();
    let (code, text) = exit_code_and_output(&mut hosts.command("etcd --data-dir d --wal-dir wal"));
    assert!(code == 2 && text.contains("holds the data of etcd") && !hosts.path("d").exists(), "{text}");
}

#[test]
fn a_background_job_logs_to_its_file_and_stops_at_sigint() {
    let hosts = Hosts::new();
    let clients = format!("http://{}", hosts.plaintext_address(0));
    let mut shell = Command::new("sh");
    let flags =
        format!("--listen-client-urls {clients} --advertise-client-urls {clients} {}", hosts.plain_peer_flags(0));
    clean_environment(&mut shell);
    shell.args(["-c", &format!("trap '' INT; exec \"$0\" etcd {flags} --log-outputs m0.log"), IOS]);
    let mut member = Process::start(shell.current_dir(&hosts.root));
    hosts.write(0);
    assert_eq!(member.stop(Signal::INT).0, Some(0));
    let lines: Vec<Value> = hosts.log(0).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(lines.iter().all(|line| ["level", "ts", "caller", "msg"].iter().all(|key| line[key].is_string())));
    assert!(lines.iter().any(|line| line["level"] == "info" && line["msg"] == "stopped"));
}
