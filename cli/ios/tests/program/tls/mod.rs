//! TLS at every port, with the certificates that `ios tls` makes. `cli/ios/compat/tls.rs` tests those made by
//! `openssl`.

mod clients;
mod corrupted_records;
mod members;
mod renewal;
mod with_users;
mod whole_cluster;

use crate::fixture::{Cluster, IOS, assert_success, clean_environment, connect};
use iosdb_core::{
    DataDirectoryId, Incarnation, NodeId,
    message::{ClusterQueryMessage, Hello, PeerMessage},
    wire::{Encoder, Framed},
};
use iosdb_net::tls::{client_config, connect as handshake};
use rcgen::{CertificateParams, DistinguishedName, DnType, Issuer, KeyPair};
use rustls::{ClientConnection, StreamOwned};
use std::{
    fs,
    io::{ErrorKind, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    process::Command,
    sync::{Arc, Mutex},
    thread,
};

const ROOT_TLS_FILES: [&str; 3] = ["tls/trust/ca.crt", "tls/users/root.crt", "tls/users/root.key"];

/// Runs shell commands in the directory of a cluster. The commands can call `ios`.
fn run_script(cluster: &Cluster, script: &str) {
    let mut shell = Command::new("sh");
    clean_environment(&mut shell);
    shell.args(["-ec", &format!("ios() {{ '{IOS}' \"$@\"; }}\n{script}")]).current_dir(cluster.root.path());
    assert_success(&shell.output().unwrap());
}

/// Makes certificates for a cluster that has not started yet, and configures every port to require TLS.
fn enable_tls(cluster: &mut Cluster) {
    run_script(cluster, "ios tls init --config ios.toml >> ios.toml");
    cluster.use_tls(ROOT_TLS_FILES);
}

fn start_secure(members: u8, settings: &str) -> Cluster {
    let mut cluster = Cluster::prepare(members, settings);
    enable_tls(&mut cluster);
    (0..members).for_each(|id| cluster.start_member(id));
    cluster.leader();
    cluster
}

/// Runs commands like [`run_script`], with the certificate of `root`. Every password prompt receives the password
/// `marker`.
fn run_as_root(cluster: &Cluster, script: &str) {
    let [ca, certificate, key] = ROOT_TLS_FILES;
    let variables =
        format!("IOS_CONFIG=ios.toml IOS_TIMEOUT=20s IOS_CACERT={ca} IOS_CERT={certificate} IOS_CERT_KEY={key}");
    run_script(cluster, &format!("export {variables}; ios() {{ echo marker | '{IOS}' \"$@\"; }}; {script}"));
}

/// Writes `NAME.crt` and `NAME.key` into the directory `tls`. The certificate is issued by the authority `ca` for the
/// host of member `id`, and has no restrictions on key usage. `change` can modify the certificate's parameters before
/// it is signed.
fn issue_certificate(cluster: &Cluster, ca: &str, name: &str, id: usize, change: impl FnOnce(&mut CertificateParams)) {
    let directory = cluster.root.path().join("tls");
    let ca_key =
        KeyPair::from_pem(&fs::read_to_string(directory.join(format!("authority/{ca}.key"))).unwrap()).unwrap();
    let suffix = hex::encode(Vec::from_iter(ca_key.public_key_raw().iter().copied().rev().take(6)));
    let named = |name: String| {
        let mut params = CertificateParams::new([cluster.addresses[id].to_string()]).unwrap();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params
    };
    let issuer = Issuer::new(named(format!("Ios {ca} {suffix}")), ca_key);
    let key = KeyPair::generate().unwrap();
    let mut params = named(name.to_owned());
    change(&mut params);
    fs::write(directory.join(format!("{name}.crt")), params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
    fs::write(directory.join(format!("{name}.key")), key.serialize_pem()).unwrap();
}

fn frame(message: &impl Framed) -> Vec<u8> {
    Encoder::default().encode(message).unwrap().concat()
}

/// A protocol's ALPN name, and an opening message to which a member responds.
struct Protocol(&'static str, Vec<u8>);

impl Protocol {
    /// Sends the opening message, and returns the first byte of the response. In the peer protocol, a `Handshake`
    /// message is exchanged first.
    fn send_opening_message(&self, stream: &mut (impl Read + Write)) -> std::io::Result<u8> {
        if self.0 == "ios-peer" {
            stream.write_all(&frame(&PeerMessage::ClusterQuery(Box::new(ClusterQueryMessage::Handshake(
                Box::default(),
            )))))?;
            _ = stream.read(&mut [0; 4096])?;
        }
        let mut first = [0];
        stream.write_all(&self.1).and_then(|()| stream.read_exact(&mut first)).map(|()| first[0])
    }
}

/// The protocol between members, for a peer that claims this id.
fn peer_protocol(id: u8) -> Protocol {
    let hello = Hello {
        feature_levels: (1, 2),
        node: NodeId(id),
        directory_id: DataDirectoryId(1),
        incarnation: Incarnation(1),
        bootstrapped: None,
        is_bootstrap_complete: false,
        genesis_hash: 0,
        wants_reply: true,
        capacity: None,
        lineage: Default::default(),
        recovered_votes: iosdb_core::RecoveredVotes::NONE,
        prefix: Default::default(),
        has_syncs: true,
        addresses: None,
        binary: None,
    };
    Protocol("ios-peer", frame(&PeerMessage::Hello(Box::new(hello))))
}

type TlsStream = StreamOwned<ClientConnection, TcpStream>;

/// Sends the first message of a protocol over TLS. Returns the connection if the member responds. `files` selects the
/// client certificate: it is the common path of the `.crt` and `.key` files, relative to the directory `tls` and
/// without the extension.
fn try_protocol(cluster: &Cluster, address: SocketAddr, protocol: &Protocol, files: Option<&str>) -> Option<TlsStream> {
    try_protocol_on(cluster, connect(address), protocol, files)
}

fn try_protocol_on(
    cluster: &Cluster,
    socket: TcpStream,
    protocol: &Protocol,
    files: Option<&str>,
) -> Option<TlsStream> {
    let address = socket.peer_addr().unwrap();
    let path = |name: String| cluster.root.path().join("tls").join(name);
    let ca = path(format!("trust/{}.crt", if protocol.0 == "ios-peer" { "peer-ca" } else { "ca" }));
    let client_files = files.map(|stem| (path(format!("{stem}.crt")), path(format!("{stem}.key"))));
    let config = client_config(&ca, client_files.as_ref().map(|(a, b)| (&**a, &**b)), protocol.0.as_bytes()).unwrap();
    let mut stream = StreamOwned::new(handshake(config.into(), &address.to_string()).unwrap(), socket);
    let response = protocol.send_opening_message(&mut stream);
    assert!(
        !response.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock),
        "no response, yet still open"
    );
    response.ok().map(|_| stream)
}

/// Whether the member responds to the first message of a protocol that is sent without TLS. A TLS alert does not count
/// as a response.
fn is_served_in_plaintext(address: SocketAddr, protocol: &Protocol) -> bool {
    // 0x15 is the content type of a TLS alert record.
    protocol.send_opening_message(&mut connect(address)).is_ok_and(|first| first != 0x15)
}

/// Reads until the member closes the connection. Panics if the connection stays open and silent.
fn assert_closed(mut stream: impl Read, description: &str) {
    let result = std::io::copy(&mut stream, &mut std::io::sink());
    assert!(!result.is_err_and(|error| error.kind() == ErrorKind::WouldBlock), "still open: {description}");
}

/// Forwards all connections from one address to another, until the process exits. Returns a growing record of the
/// forwarded bytes, with one buffer for each direction of each connection.
fn start_capturing_relay(from: SocketAddr, to: SocketAddr) -> Arc<Mutex<Vec<Vec<u8>>>> {
    let listener = TcpListener::bind(from).unwrap();
    let capture = Arc::new(Mutex::new(Vec::<Vec<u8>>::new()));
    let copy = |capture: Arc<Mutex<Vec<Vec<u8>>>>, mut source: TcpStream, mut sink: TcpStream| {
        let index = {
            let mut buffers = capture.lock().unwrap();
            buffers.push(Vec::new());
            buffers.len() - 1
        };
        let mut bytes = [0; 1 << 14];
        while let Ok(length @ 1..) = source.read(&mut bytes) {
            capture.lock().unwrap()[index].extend_from_slice(&bytes[..length]);
            let _ = sink.write_all(&bytes[..length]);
        }
        let _ = sink.shutdown(Shutdown::Both);
    };
    let shared = capture.clone();
    thread::spawn(move || {
        for client_end in listener.incoming().flatten() {
            let Ok(server_end) = TcpStream::connect(to) else { continue };
            for (source, sink) in
                [(client_end.try_clone().unwrap(), server_end.try_clone().unwrap()), (server_end, client_end)]
            {
                let capture = shared.clone();
                thread::spawn(move || copy(capture, source, sink));
            }
        }
    });
    capture
}
