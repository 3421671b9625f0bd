//! Tests a real member with certificates made by `openssl`: which kinds it accepts, how it reloads a renewed
//! certificate, and what it logs.

use crate::{
    fixture::{Cluster, IOS, assert_success, connect, eventually, http::get, spawn_shell},
    tools::tool,
};
use iosdb_net::tls::client_config;
use rustix::process::Signal;
use std::{fs, io::Read, process::Command, sync::Arc};

const P256_KEY_COMMAND: &str = "ecparam -name prime256v1 -genkey";
const P521_KEY_COMMAND: &str = "ecparam -name secp521r1 -genkey";

/// One member, whose directory also holds the certificates. The key of `NAME.crt` is `NAME.key`.
struct Member(Cluster);

impl Member {
    /// Prepares a member with a CA named `ca` and a certificate named `good`, issued by that CA.
    fn prepare() -> Self {
        tool("openssl");
        let member = Self(Cluster::prepare(1, ""));
        member.self_sign("ca", P256_KEY_COMMAND);
        member.issue("good", "ca", P256_KEY_COMMAND, 30, "");
        member
    }

    fn run(&self, line: &str) {
        assert_success(&Command::new("sh").args(["-ec", line]).current_dir(self.0.root.path()).output().unwrap());
    }

    fn self_sign(&self, name: &str, key_command: &str) {
        let host = self.0.addresses[0];
        self.run(&format!(
            "openssl {key_command} >{name}.key
             openssl req -x509 -key {name}.key -subj /CN={name} -addext subjectAltName=IP:{host} -out {name}.crt"
        ));
    }

    fn issue(&self, name: &str, issuer: &str, key_command: &str, days: i32, extension: &str) {
        let extensions = format!("subjectAltName=IP:{}\n{extension}", self.0.addresses[0]);
        fs::write(self.0.root.path().join("extensions"), extensions).unwrap();
        self.run(&format!(
            "openssl {key_command} >{name}.key
             openssl req -new -key {name}.key -subj /CN={name} |
             openssl x509 -req -CA {issuer}.crt -CAkey {issuer}.key -days {days} -extfile extensions -out {name}.crt"
        ));
    }

    /// Issues an X.509 version 1 certificate. OpenSSL 3.2 and later need the option `-x509v1` for that.
    fn issue_version_1(&self, name: &str, issuer: &str, days: i32) {
        let signing_options = format!("-CA {issuer}.crt -CAkey {issuer}.key -days {days} -out {name}.crt");
        self.run(&format!(
            "openssl {P256_KEY_COMMAND} >{name}.key
             openssl req -x509v1 -config /dev/null -key {name}.key -subj /CN={name} {signing_options} ||
             openssl req -new -key {name}.key -subj /CN={name} | openssl x509 -req {signing_options}
             openssl x509 -in {name}.crt -text | grep -q 'Version: 1 '"
        ));
    }

    /// Starts the member with a copy of `certificate`. The member trusts client certificates from the files that
    /// `authorities` lists.
    fn start(&mut self, certificate: &str, authorities: &str) {
        self.run(&format!(
            "cp {certificate}.crt own.crt; cp {certificate}.key own.key; cat {authorities} >trusted.crt"
        ));
        let root = self.0.root.path().display().to_string();
        let settings = format!(
            "export IOS_TLS_CERTIFICATE={root}/own.crt IOS_TLS_KEY={root}/own.key \
             IOS_TLS_CLIENT_CA={root}/trusted.crt IOS_TLS_CLIENTS=prefer"
        );
        self.0.start_member_with_setup(0, &settings);
        self.0.leader();
    }

    /// Whether the member serves curl with this client certificate, over TLS 1.2 and over TLS 1.3.
    fn accepts_client(&self, client: &str) -> [bool; 2] {
        ["1.2", "1.3"].map(|version| {
            let mut curl = tool("curl");
            curl.args(["-sf", "--noproxy", "*", "--tls-max", version, "--cacert", "trusted.crt"]);
            curl.args(["--cert", &format!("{client}.crt"), "--key", &format!("{client}.key")]);
            curl.arg(format!("https://{}/livez", self.0.etcd_address(0))).current_dir(self.0.root.path());
            curl.output().unwrap().stdout == b"ok\n"
        })
    }

    fn metric(&self, name: &str) -> f64 {
        let page = get(self.0.http_address(0), "/metrics").1;
        page.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().parse().unwrap()
    }

    fn wait_for_log(&self, text: &str) {
        eventually(text, || self.0.log(0).contains(text));
    }
}

#[test]
fn the_kinds_of_certificates_that_etcd_accepts_are_accepted() {
    let mut member = Member::prepare();
    member.self_sign("ca521", P521_KEY_COMMAND);
    member.issue("p521", "ca521", P521_KEY_COMMAND, 30, "");
    member.self_sign("self", P256_KEY_COMMAND);
    member.issue_version_1("version-1", "ca", 30);
    member.start("p521", "ca.crt ca521.crt self.crt");
    for client in ["good", "p521", "self", "version-1"] {
        assert_eq!(member.accepts_client(client), [true; 2], "{client}");
    }
}

#[test]
fn a_self_signed_certificate_serves_both_sides_of_an_import() {
    let mut source = Member::prepare();
    source.self_sign("self", P256_KEY_COMMAND);
    source.issue_version_1("version-1", "ca", 30);
    source.start("self", "self.crt ca.crt");
    source.0.ios(&["put", "a", "1"]);
    let target = Cluster::start(1, "");
    let url = format!("https://{}", source.0.etcd_address(0));
    target.leader();
    let path = |name| source.0.root.path().join(name).display().to_string();
    let [authority, certificate, key] = ["self.crt", "version-1.crt", "version-1.key"].map(path);
    let config = target.config().display().to_string();
    let _import = spawn_shell(&format!(
        "{IOS} import --config {config} --etcd {url} --etcd-cacert {authority} --etcd-cert {certificate} \
         --etcd-key {key}"
    ));
    eventually("the key is imported", || get(target.http_address(0), "/keys/a") == (200, "1".to_owned()));
}

#[test]
fn invalid_certificates_are_rejected() {
    let mut member = Member::prepare();
    // There are two invalid issuers: `impostor` is an untrusted CA with the same subject as the trusted CA, and `good`
    // is a trusted certificate that is not a CA.
    member.run(&format!("openssl {P256_KEY_COMMAND} >impostor.key"));
    member.run("openssl req -x509 -key impostor.key -subj /CN=ca -out impostor.crt");
    member.issue_version_1("forged", "impostor", 30);
    member.issue_version_1("by-a-client", "good", 30);
    member.issue("only-server", "ca", P256_KEY_COMMAND, 30, "extendedKeyUsage=serverAuth");
    member.issue("expired", "ca", P256_KEY_COMMAND, -1, "");
    member.self_sign("outsider", P256_KEY_COMMAND);
    member.start("good", "ca.crt good.crt only-server.crt expired.crt");
    // The counter may be above zero already, because a poll during startup may have timed out in its handshake.
    let failures_before = member.metric("ios_tls_handshake_failures_total");
    for (client, reason) in [
        ("forged", "has X.509 version 1"),
        ("by-a-client", "has X.509 version 1"),
        ("only-server", "lacks the extended key usage clientAuth"),
        ("expired", "the certificate has expired at"),
        ("outsider", "belongs to an authority"),
    ] {
        assert_eq!(member.accepts_client(client), [false; 2], "{client}");
        member.wait_for_log(reason);
    }
    assert_eq!(member.metric("ios_tls_handshake_failures_total") - failures_before, 10.0);
    let log = member.0.log(0);
    member.run(log.split_once("To issue a valid one: ").unwrap().1.split_once('"').unwrap().0);
    assert_eq!(member.accepts_client("new"), [true; 2], "the command in the log issues a valid certificate");
}

#[test]
fn an_expired_certificate_does_not_replace_a_good_one() {
    let mut member = Member::prepare();
    member.issue("expired", "ca", P256_KEY_COMMAND, -1, "");
    member.issue("renewed", "ca", P256_KEY_COMMAND, 60, "");
    member.start("good", "ca.crt");
    let days_left = || {
        let expires = member.metric("ios_tls_certificate_expiry_timestamp_seconds");
        ((expires - member.metric("ios_time_seconds")) / 86_400.0).round()
    };
    member.run("cp expired.crt own.crt; cp expired.key own.key");
    member.wait_for_log("own.crt: has expired at");
    assert_eq!((member.accepts_client("good"), days_left()), ([true; 2], 30.0));
    assert!(member.metric("ios_tls_reload_failures_total") > 0.0);
    member.run("cp renewed.crt own.crt; cp renewed.key own.key");
    eventually("the renewed certificate is used", || days_left() == 60.0);
    assert_eq!(member.accepts_client("good"), [true; 2]);
}

#[test]
fn expensive_handshakes_are_spread_over_many_iterations_of_the_event_loop() {
    const HANDSHAKES: u64 = 32;
    let mut member = Member::prepare();
    member.issue("p521", "ca", P521_KEY_COMMAND, 30, "");
    let root = member.0.root.path().to_owned();
    member.0.edit_config(|config| {
        config
            + "[tls]\ncertificate = 'p521.crt'\nkey = 'p521.key'\nclients = 'prefer'\n\
               peer_certificate = 'p521.crt'\npeer_key = 'p521.key'\npeer_ca = 'ca.crt'\n"
    });
    member.0.start_member_with_options(0, "", &["--log", "info,steps=trace"]);
    member.0.leader();
    let mut client = client_config(&root.join("ca.crt"), None, b"").unwrap();
    client.alpn_protocols.clear();
    let client = Arc::new(client);
    for address in [member.0.client_address(0), member.0.peer_address(0)] {
        // The member is paused while the clients connect, so that it finds all handshakes waiting at once when it
        // resumes.
        member.0.signal(0, Signal::STOP);
        let earlier_lines = member.0.log(0).lines().count();
        let mut sockets: Vec<_> = (0..HANDSHAKES).map(|_| connect(address)).collect();
        for socket in &mut sockets {
            iosdb_net::tls::connect(client.clone(), &address.to_string()).unwrap().write_tls(socket).unwrap();
        }
        member.0.signal(0, Signal::CONT);
        for socket in &mut sockets {
            socket.read_exact(&mut [0]).unwrap();
        }
        let cpu_time =
            |line: &str| serde_json::from_str::<serde_json::Value>(line).ok()?["fields"]["processor_us"].as_u64();
        let steps: Vec<u64> = member.0.log(0).lines().skip(earlier_lines).filter_map(cpu_time).collect();
        let per_handshake = steps.iter().sum::<u64>() / HANDSHAKES;
        assert!(steps.iter().max().unwrap() < &(3 * per_handshake), "{address}: {steps:?}");
    }
}
