//! Presents hostile and unusual certificate chains to the client port and the peer port of both Ios and etcd. Ios must
//! accept none that etcd rejects. `verdicts.md` records all results; `UPDATE_EXPECT=1` rewrites it.

mod cases;
mod der;

use crate::{
    etcd_import::etcd_command,
    fixture::{IOS, Process, clean_environment, connect, unique_loopback_address},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use cases::{Case, Cases};
use der::{ALLOWED_HOST, ALLOWED_NAME, Certificate};
use expect_test::expect_file;
use iosdb_core::{
    message::{Body, ClientRequest},
    wire::Encoder,
};
use iosdb_net::tls::client_config;
use rustls::{
    ClientConfig, StreamOwned,
    pki_types::PrivateKeyDer,
    sign::{CertifiedKey, SingleCertAndKey},
};
use std::{
    fmt::Write as _,
    fs,
    io::{ErrorKind, Read, Write},
    net::Ipv4Addr,
    path::Path,
    process::{Command, Stdio},
    sync::Arc,
};

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
const HTTP_REQUEST: &[u8] = b"GET /version HTTP/1.0\r\n\r\n";

/// etcd, or Ios with the same flags.
struct Server {
    host: Ipv4Addr,
    /// A request that the peer port responds to.
    peer_request: Vec<u8>,
    _process: Process,
}

impl Server {
    fn start(mut command: Command, directory: &Path, peer_request: Vec<u8>) -> Self {
        let host = unique_loopback_address();
        let clients = format!("https://{host}:{CLIENT_PORT}");
        let peers = format!("https://{host}:{PEER_PORT}");
        command.args(["--data-dir", &host.to_string(), "--initial-cluster", &format!("default={peers}")]);
        command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
        command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
        for prefix in ["--", "--peer-"] {
            let flags =
                ["cert-file=server.crt", "key-file=server.key", "trusted-ca-file=trusted.crt", "client-cert-auth"];
            command.args(flags.map(|flag| format!("{prefix}{flag}")));
        }
        command.args(["--client-crl-file=revoked.crl", "--peer-crl-file=revoked.crl"]);
        command.args(["--client-cert-allowed-hostname", ALLOWED_HOST, "--peer-cert-allowed-cn", ALLOWED_NAME]);
        command.current_dir(directory).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Self { host, peer_request, _process: Process::start(&mut command) }
    }

    /// Sends a request to the client port and one to the peer port. Returns for each port whether it responded.
    fn accepts_on_each_port(&self, client: &Arc<ClientConfig>) -> [bool; 2] {
        [(CLIENT_PORT, HTTP_REQUEST), (PEER_PORT, &self.peer_request[..])].map(|(port, request)| {
            let session = iosdb_net::tls::connect(client.clone(), &format!("{ALLOWED_HOST}:{port}")).unwrap();
            let mut stream = StreamOwned::new(session, connect((self.host, port).into()));
            let response = stream.write_all(request).and_then(|()| stream.read_exact(&mut [0]));
            assert!(!response.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock), "no verdict in time");
            response.is_ok()
        })
    }
}

fn pem(certificate: &Certificate) -> String {
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64_STANDARD.encode(&certificate.der))
}

/// A client that sends the chain of `case` without validating or reordering it.
fn client_config_for(directory: &Path, case: &Case) -> Arc<ClientConfig> {
    let mut config = client_config(&directory.join("server.crt"), None, b"").unwrap();
    config.alpn_protocols.clear();
    let key = PrivateKeyDer::Pkcs8(case.chain[0].key().key_pair().serialize_der().into());
    let key = config.crypto_provider().key_provider.load_private_key(key).unwrap();
    let chain = case.chain.iter().map(|certificate| certificate.der.clone().into()).collect();
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
    Arc::new(config)
}

#[test]
fn ios_accepts_no_chain_that_etcd_rejects() {
    let mut cases = Cases::all();
    let server = cases.trust(der::leaf());
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    fs::write(directory.join("server.crt"), pem(&server)).unwrap();
    fs::write(directory.join("server.key"), server.key().key_pair().serialize_pem()).unwrap();
    fs::write(directory.join("trusted.crt"), cases.trusted.iter().map(pem).collect::<String>()).unwrap();
    fs::write(directory.join("revoked.crl"), &cases.revocation_list).unwrap();

    let etcd = Server::start(etcd_command(), directory, HTTP_REQUEST.to_vec());
    let mut ios_command = Command::new(IOS);
    clean_environment(ios_command.arg("etcd"));
    // The peer port of Ios responds to the request of a client, to tell the client that it has the wrong port.
    let client_request = Encoder::default().encode(&ClientRequest::new(1, Body::Members)).unwrap().concat();
    let ios = Server::start(ios_command, directory, client_request);

    let mut table = "| chain | client port: etcd | Ios | peer port: etcd | Ios |\n".to_owned();
    table += "| --- | --- | --- | --- | --- |\n";
    let mut failed_cases = Vec::new();
    for case in &cases.cases {
        let client = client_config_for(directory, case);
        write!(table, "| {} |", case.name).unwrap();
        for (etcd_accepts, ios_accepts) in
            etcd.accepts_on_each_port(&client).into_iter().zip(ios.accepts_on_each_port(&client))
        {
            let verdict = |is_accepted| if is_accepted { "accepts" } else { "rejects" };
            write!(table, " {} | {} |", verdict(etcd_accepts), verdict(ios_accepts)).unwrap();
            let is_ordinary = case.name.starts_with("ordinary");
            if (ios_accepts && !etcd_accepts) || (is_ordinary && !ios_accepts) {
                failed_cases.push(&case.name);
            }
        }
        table += "\n";
    }
    failed_cases.dedup();
    assert!(failed_cases.is_empty(), "wrong verdicts: {failed_cases:#?}\n{table}");
    expect_file!["verdicts.md"].assert_eq(&table);
}
