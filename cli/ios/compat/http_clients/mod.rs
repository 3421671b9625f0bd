//! Standard HTTP clients get the same responses with TLS as without it. With TLS, most of them choose HTTP/2.

use crate::{
    fixture::{Cluster, assert_success, certificates::write_certificates, eventually, http::get},
    prometheus::Prometheus,
    tools::tool,
};
use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

const SOURCE_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/compat/http_clients");
/// A watch of the key `a` from the first revision on. The response streams two lines and then stays open.
const WATCH_REQUEST: &str = r#"{"create_request": {"key": "YQ==", "start_revision": 1}}"#;
/// Requests that change nothing, as (method, path, body, expected status code).
const READS: [(&str, &str, &str, u16); 11] = [
    ("GET", "/readyz?verbose", "", 200),
    ("GET", "/health", "", 200),
    ("GET", "/version", "", 200),
    ("GET", "/keys/a", "", 200),
    ("HEAD", "/keys/a", "", 200),
    ("GET", "/keys/missing", "", 404),
    ("GET", "/nowhere", "", 404),
    ("POST", "/v3/kv/range", r#"{"key": "YQ=="}"#, 200),
    ("POST", "/v3/kv/put", "{}", 400),
    ("POST", "/v3/nowhere", "{}", 404),
    ("POST", "/v3/watch", WATCH_REQUEST, 200),
];
const READS_WITHOUT_QUORUM: [(&str, &str, &str, u16); 3] =
    [("GET", "/readyz", "", 503), ("HEAD", "/health", "", 503), ("GET", "/livez", "", 200)];

#[derive(PartialEq, Debug)]
struct HttpResponse {
    status: u16,
    /// The headers, except `Date` and the connection-specific headers.
    headers: BTreeMap<String, String>,
    body: String,
}

/// An HTTP client that runs as an external program.
#[derive(Debug)]
struct Client {
    /// The name of the program, followed by the arguments that all its requests share.
    program: Vec<String>,
    /// The base URL of a member.
    url: String,
    /// The HTTP version that the program must negotiate.
    version: &'static str,
    /// File paths: the CA certificate, optionally followed by a client certificate and its key.
    certificate_files: Vec<String>,
}

impl Client {
    fn command(&self, method: &str, path: &str, body: &str) -> Command {
        let mut command = tool(&self.program[0]);
        let url = format!("{}{path}", self.url);
        command.args(&self.program[1..]);
        if self.program[0] != "curl" {
            command.args([method, &url, body]).args(&self.certificate_files);
            return command;
        }
        command.args(["-sSiN", "--noproxy", "*", "--max-time", "20", &url]);
        command.args(
            ["--cacert", "--cert", "--key"]
                .iter()
                .zip(&self.certificate_files)
                .flat_map(|(flag, file)| [flag, file.as_str()]),
        );
        match method {
            "GET" => &mut command,
            "HEAD" => command.arg("--head"),
            _ => command.args(["-X", method, "--data-binary", body]),
        };
        command
    }

    fn send_request(&self, method: &str, path: &str, body: &str) -> HttpResponse {
        let mut child = self.command(method, path, body).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        let status_line = lines.next().unwrap_or_else(|| panic!("no response to {method} {path}: {self:?}"));
        let status_fields: Vec<&str> = status_line.split(' ').collect();
        assert!(status_fields[0].starts_with(self.version), "{status_line}: {self:?}");
        let head = lines.by_ref().take_while(|line| !line.is_empty());
        let head = head.map(|line| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned())));
        let is_kept = |name: &str| !["date", "connection", "transfer-encoding"].contains(&name);
        let headers = head.flatten().filter(|(name, _)| is_kept(name)).collect();
        let body = lines.take(if body == WATCH_REQUEST { 2 } else { usize::MAX }).collect::<Vec<_>>().join("\n");
        child.kill().unwrap();
        child.wait().unwrap();
        HttpResponse { status: status_fields[1].parse().unwrap(), headers, body }
    }
}

/// Starts two members with TLS. Returns the cluster and the certificate files for its clients.
fn start_tls_cluster(has_client_ca: bool) -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::prepare(2, "");
    write_certificates(cluster.root.path(), cluster.addresses.iter().map(ToString::to_string).collect());
    let [ca, cert, key] = ["ca", "cert", "key"].map(|name| cluster.root.path().join(name).display().to_string());
    let client_ca = if has_client_ca { format!("client_ca = '{ca}'\n") } else { String::new() };
    let table = format!("[tls]\nclients = 'prefer'\ncertificate = '{cert}'\nkey = '{key}'\n{client_ca}");
    cluster.edit_config(|text| table + &text);
    (0..2).for_each(|id| cluster.start_member(id));
    cluster.leader();
    cluster.ios(&["put", "a", "1"]);
    eventually("the member is ready", || get(cluster.http_address(0), "/readyz").0 == 200);
    (cluster, if has_client_ca { vec![ca, cert, key] } else { vec![ca] })
}

/// The clients to compare. The first one speaks HTTP/1.1 without TLS.
fn clients(cluster: &Cluster, certificate_files: &[String]) -> Vec<Client> {
    let plain = format!("http://{}", cluster.http_address(0));
    let tls = format!("https://{}", cluster.etcd_address(0));
    let client = |program: &[&str], url: &String, version| {
        let program = program.iter().map(ToString::to_string).collect();
        Client { program, url: url.clone(), version, certificate_files: certificate_files.to_vec() }
    };
    let mut clients = vec![
        client(&["curl"], &plain, "HTTP/1"),
        client(&["curl", "--http2-prior-knowledge"], &plain, "HTTP/2"),
        client(&["curl"], &tls, "HTTP/2"),
    ];
    let program = cluster.root.path().join("client").display().to_string();
    let built = tool("go").args(["build", "-o", &program, "client.go"]).current_dir(SOURCE_DIR).output();
    assert_success(&built.unwrap());
    clients.push(client(&[&program], &tls, "HTTP/2"));
    clients.push(client(&["node", &format!("{SOURCE_DIR}/client.js")], &tls, "HTTP/1"));
    clients
}

/// Checks that every client gets the same responses as the first one.
fn assert_same_responses(clients: &[Client], requests: &[(&str, &str, &str, u16)]) {
    for (method, path, body, status) in requests {
        for client in &clients[1..] {
            // An election on a busy machine changes the term in the responses, so a difference counts only if it
            // persists.
            let send_with_both = || [&clients[0], client].map(|client| client.send_request(method, path, body));
            let agreed = (0..3)
                .map(|_| send_with_both())
                .find(|[expected, actual]| expected == actual && actual.status == *status);
            let [expected, actual] = agreed.unwrap_or_else(send_with_both);
            assert_eq!((actual.status, &actual), (*status, &expected), "{method} {path}: {client:?}");
        }
    }
}

fn check_clients(has_client_ca: bool) {
    let (mut cluster, certificate_files) = start_tls_cluster(has_client_ca);
    let clients = clients(&cluster, &certificate_files);
    assert_same_responses(&clients, &READS);
    for client in &clients {
        assert!(client.send_request("GET", "/metrics", "").body.contains("\nios_member_id 0\n"), "{client:?}");
        assert_eq!(client.send_request("POST", "/v3/kv/put", r#"{"key": "Yg==", "value": "MQ=="}"#).status, 200);
        assert_eq!(client.send_request("PUT", "/keys/c", "2").status, 200);
        for (path, value) in [("/keys/b", "1"), ("/keys/c", "2")] {
            assert_eq!(get(cluster.http_address(0), path), (200, value.to_owned()), "{client:?}");
            assert_eq!(client.send_request("DELETE", path, "").status, 200);
        }
    }
    let large_file = cluster.root.path().join("long");
    fs::write(&large_file, vec![0; 9 << 20]).unwrap();
    for curl in clients.iter().filter(|client| client.program[0] == "curl") {
        assert_eq!(
            curl.send_request("PUT", "/keys/long", &format!("@{}", large_file.display())).status,
            413,
            "{curl:?}"
        );
    }
    check_prometheus(&cluster, &certificate_files);
    cluster.kill(1);
    eventually("the quorum is lost", || get(cluster.http_address(0), "/readyz").0 == 503);
    assert_same_responses(&clients, &READS_WITHOUT_QUORUM);
}

/// Checks that Prometheus can scrape the member with and without TLS.
fn check_prometheus(cluster: &Cluster, certificate_files: &[String]) {
    let tls = ["ca_file", "cert_file", "key_file"]
        .iter()
        .zip(certificate_files)
        .map(|(key, file)| format!("{key}: '{file}'"));
    let tls = tls.collect::<Vec<_>>().join(", ");
    let job = |scheme, target| {
        let targets = format!("static_configs: [targets: ['{target}']]");
        format!("- {{job_name: {scheme}, scheme: {scheme}, tls_config: {{{tls}}}, {targets}}}\n")
    };
    let jobs = job("http", cluster.http_address(0)) + &job("https", cluster.etcd_address(0));
    let prometheus = Prometheus::start(cluster.root.path(), &jobs);
    eventually("Prometheus has the metrics of both jobs", || {
        let found = prometheus.query("ios_tls_certificate_expiry_timestamp_seconds");
        found.contains(r#""job":"http""#) && found.contains(r#""job":"https""#)
    });
}

#[test]
fn standard_clients_get_the_same_responses_with_and_without_tls() {
    check_clients(false);
}

#[test]
fn standard_clients_get_the_same_responses_with_client_certificates() {
    check_clients(true);
}
