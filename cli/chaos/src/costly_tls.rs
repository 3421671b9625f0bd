//! The TLS part of `ios-chaos costly`: floods the client and peer ports of three members with handshakes, certificate
//! chains and records. The members have the most expensive keys: RSA of 4096 bits, from an authority with P-521.
//!
//! Meanwhile a follower restarts and must rejoin, and new clients must be able to write.

use crate::steps::longest_step_us;
use iosdb::{
    TempDir,
    exit::{CommandError, Exit},
    output::print_notice,
};
use iosdb_client::{ClientOptions, Store, Tls};
use iosdb_core::{
    Nanos, View,
    message::{Body, ClientRequest, ReadMode},
    wire::Encoder,
};
use iosdb_harness::{Addresses, LocalCluster, MemberProcess, unique_loopback_address};
use iosdb_net::{
    NATIVE_ALPN,
    clock::Clock,
    tls::{client_config, connect},
};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair};
use rustix::net::{AddressFamily, SocketType};
use rustls::{ClientConfig, ClientConnection};
use std::{
    fs,
    io::{self, Write},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream},
    os::unix::process::CommandExt,
    path::Path,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

const START_TIMEOUT: Nanos = Nanos::secs(120);
/// How long an honest client, or an attacker, waits for a response.
const TIMEOUT: Nanos = Nanos::secs(10);
/// The number of connections that attack one port simultaneously.
const BURST_CONNECTIONS: usize = 24;
/// The length of a flood of records on one connection.
const FLOOD_BYTES: usize = 128 << 10;
const PEER_ALPN: &[u8] = b"ios-peer";
const RECORD_HEADER_BYTES: usize = 5;
const HANDSHAKE_RECORD: u8 = 22;
const WARNING_ALERT: [u8; 7] = [21, 3, 3, 0, 2, 1, 90];
const SETTINGS: &str = r#"
[tls]
certificate = "member.crt"
key = "member.key"
client_ca = "ca.crt"
peer_certificate = "member.crt"
peer_key = "member.key"
peer_ca = "ca.crt"
peer_names = ["member"]
"#;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Attack {
    /// Each certificate of a chain of six is sent several times.
    RepeatedIntermediates,
    /// Different intermediate certificates have one name, so each could have issued each other.
    IntermediatesWithOneName,
    /// Many intermediate certificates name the members' authority as their issuer, so each costs a signature check.
    ForgedIntermediates,
    /// A certificate has as many names as fit into a handshake.
    HugeCertificate,
    HugeHello,
    HelloInOneByteRecords,
    EmptyRecords,
    WarningAlerts,
    /// These two follow a successful handshake, which anyone can make at a port that requires no certificate.
    KeyUpdates,
    OneByteRecords,
}

const ATTACKS: [Attack; 10] = [
    Attack::RepeatedIntermediates,
    Attack::IntermediatesWithOneName,
    Attack::ForgedIntermediates,
    Attack::HugeCertificate,
    Attack::HugeHello,
    Attack::HelloInOneByteRecords,
    Attack::EmptyRecords,
    Attack::WarningAlerts,
    Attack::KeyUpdates,
    Attack::OneByteRecords,
];

/// Runs the attacks for `length`, and each at least once. Fails if a member exits, an election happens, an honest
/// client is not served, or a step takes too long.
pub fn run(binary: &Path, data: &Path, length: Nanos, step_at_most: Nanos) -> Result<(), CommandError> {
    let directory = TempDir::create(data)?;
    let root = directory.path();
    let addresses = [(); 3].map(|()| Addresses::on_host(unique_loopback_address()));
    issue_member_certificate(root, &addresses).map_err(|error| CommandError::system("run openssl", error))?;
    write_hostile_chains(root).map_err(|error| CommandError::system("write certificates", error))?;
    let tls = Tls::with_certificate(root.join("ca.crt"), root.join("member.crt"), root.join("member.key"));
    let tls = tls.map_err(|error| CommandError::system("read a certificate", error))?;
    let mut cluster = LocalCluster::prepare(binary, root, SETTINGS, &addresses)?;
    cluster.set_tls(Some(&tls));
    cluster.ids().try_for_each(|id| start_member(cluster.get_mut(id)))?;
    let leader = cluster.await_leader(START_TIMEOUT)?;
    let view_before = highest_view(&cluster);

    let is_over = AtomicBool::new(false);
    let (served, handshakes) = std::thread::scope(|scope| {
        let ports = addresses.iter().flat_map(|member| [(member.client, NATIVE_ALPN), (member.peer, PEER_ALPN)]);
        let is_over = &is_over;
        let attackers: Vec<_> =
            ports.map(|(port, alpn)| scope.spawn(move || flood(root, port, alpn, is_over))).collect();
        let served = run_legitimate_clients(&mut cluster, (leader + 1) % 3, &tls, length);
        is_over.store(true, Relaxed);
        let handshakes = attackers.into_iter().map(|attacker| attacker.join().expect("an attacker does not panic"));
        (served, handshakes.collect::<Vec<_>>())
    });

    let step_us = cluster.members().iter().filter_map(longest_step_us).max().unwrap_or(0);
    let total: usize = handshakes.iter().sum();
    print_notice(format_args!("TLS: {total} hostile handshakes; longest step: {} ms of CPU time", step_us / 1000));
    let mut violations = Vec::new();
    match served {
        Ok(slowest) => print_notice(format_args!("TLS: slowest write of a new client: {} ms", slowest.0 / 1_000_000)),
        Err(error) => violations.push(error.message),
    }
    violations.extend(cluster.check().err().map(|error| error.to_string()));
    for (is_violated, violation) in [
        (handshakes.contains(&0), "a port responded to no attacker"),
        (highest_view(&cluster) > view_before, "there was an election"),
        (step_us > step_at_most.0 / 1000, "a step took too long"),
    ] {
        if is_violated {
            violations.push(violation.to_owned());
        }
    }
    if violations.is_empty() {
        return Ok(());
    }
    Err(CommandError::new(Exit::Unhealthy, format!("during the attacks on TLS: {}", violations.join("; "))))
}

fn start_member(member: &mut MemberProcess) -> Result<(), CommandError> {
    let mut command = member.serve_command();
    Ok(member.spawn(command.args(["--log", "info,steps=debug"]).process_group(0))?)
}

fn highest_view(cluster: &LocalCluster) -> Option<View> {
    cluster.members().iter().filter_map(MemberProcess::status).map(|status| status.view).max()
}

/// Writes through new connections for `length`. Halfway, restarts `follower`, and then writes through it alone.
/// Returns the longest time that a write has taken while no member was starting.
fn run_legitimate_clients(
    cluster: &mut LocalCluster,
    follower: u8,
    tls: &Tls,
    length: Nanos,
) -> Result<Nanos, CommandError> {
    let write = |endpoints: &[String], timeout: Nanos| {
        let started_at = Clock::default().now();
        let store = Store::with_tls(endpoints, timeout.into(), ClientOptions::default(), Some(tls.clone()));
        let store = store.map_err(|error| CommandError::system("create a client", error))?;
        store.put("key", "value").map_err(|error| CommandError::system("write as an honest client", error))?;
        Ok::<_, CommandError>(Clock::default().now().since(started_at))
    };
    let endpoints = cluster.endpoints();
    let halfway = Clock::default().now() + Nanos(length.0 / 2);
    let end = Clock::default().now() + length;
    let mut slowest = Nanos::ZERO;
    while Clock::default().now() < halfway {
        slowest = slowest.max(write(&endpoints, TIMEOUT)?);
    }
    cluster.get_mut(follower).kill();
    start_member(cluster.get_mut(follower))?;
    let only_follower = [endpoints[usize::from(follower)].clone()];
    write(&only_follower, TIMEOUT.times(3))?;
    while Clock::default().now() < end {
        slowest = slowest.max(write(&only_follower, TIMEOUT)?);
    }
    Ok(slowest)
}

/// Attacks one port in rounds until `is_over`. Returns the number of handshakes that the port has responded to.
fn flood(root: &Path, port: SocketAddr, alpn: &[u8], is_over: &AtomicBool) -> usize {
    // Members schedule handshakes fairly among IP addresses, so they cannot tell an attacker from an honest client at
    // the same address. Therefore the attacker uses an address of its own.
    let source = unique_loopback_address();
    let mut handshakes = 0;
    loop {
        for attack in ATTACKS {
            match attack.send_burst(&attack.client_config(root, alpn), source, port) {
                Ok(count) => handshakes += count,
                Err(error) => tracing::info!(?attack, %port, %error, "not sent"),
            }
        }
        if is_over.load(Relaxed) {
            return handshakes;
        }
    }
}

impl Attack {
    fn client_config(self, root: &Path, alpn: &[u8]) -> Arc<ClientConfig> {
        let name = if root.join(format!("{self:?}.crt")).exists() { format!("{self:?}") } else { "member".to_owned() };
        let certificate = root.join(format!("{name}.crt"));
        let key = root.join(format!("{name}.key"));
        let config = client_config(&root.join("ca.crt"), Some((&certificate, &key)), alpn);
        let mut config = config.expect("these files were just written");
        if self == Self::HugeHello {
            config.alpn_protocols.extend(vec![b"x".to_vec(); 30_000]);
        }
        Arc::new(config)
    }

    /// Opens many connections, and sends each flight on all of them at once, so that the member finds them all ready
    /// in one iteration of its event loop. Returns how many handshakes the member has responded to.
    fn send_burst(self, client: &Arc<ClientConfig>, source: Ipv4Addr, port: SocketAddr) -> io::Result<usize> {
        let mut connections = Vec::new();
        for _ in 0..BURST_CONNECTIONS {
            connections.push((connect_from(source, port)?, connect(client.clone(), &port.to_string())?));
        }
        // The member may close any connection at any time, so errors are expected from here on.
        for (socket, session) in &mut connections {
            _ = socket.write_all(&self.first_flight(session));
        }
        connections.retain_mut(|(socket, session)| await_server_flight(socket, session));
        let flights: Vec<_> = connections.iter_mut().map(|(_, session)| self.second_flight(session)).collect();
        for ((socket, _), flight) in connections.iter_mut().zip(flights) {
            _ = socket.write_all(&flight).and_then(|()| socket.shutdown(Shutdown::Write));
        }
        for (socket, _) in &mut connections {
            _ = io::copy(socket, &mut io::sink());
        }
        Ok(connections.len())
    }

    fn first_flight(self, session: &mut ClientConnection) -> Vec<u8> {
        let hello = take_output(session);
        match self {
            Self::HelloInOneByteRecords => {
                hello[RECORD_HEADER_BYTES..].iter().flat_map(|byte| [HANDSHAKE_RECORD, 3, 3, 0, 1, *byte]).collect()
            }
            Self::EmptyRecords => [HANDSHAKE_RECORD, 3, 3, 0, 0].repeat(FLOOD_BYTES / RECORD_HEADER_BYTES),
            Self::WarningAlerts => [hello, WARNING_ALERT.repeat(FLOOD_BYTES / WARNING_ALERT.len())].concat(),
            _ => hello,
        }
    }

    fn second_flight(self, session: &mut ClientConnection) -> Vec<u8> {
        let mut flight = take_output(session);
        let updates_per_byte = match self {
            // `rustls` permits at most 32 key updates in a row.
            Self::KeyUpdates => 30,
            Self::OneByteRecords => 0,
            _ => return flight,
        };
        // The bytes form a long request, which keeps the connection open.
        for byte in long_request() {
            for _ in 0..updates_per_byte {
                _ = session.refresh_traffic_keys();
            }
            _ = session.writer().write_all(&[byte]);
            flight.extend(take_output(session));
            if flight.len() >= FLOOD_BYTES {
                break;
            }
        }
        flight
    }
}

fn long_request() -> Vec<u8> {
    let request = ClientRequest::new(1, Body::Read { mode: ReadMode::Leader, payload: vec![0; FLOOD_BYTES].into() });
    Encoder::default().encode(&request).expect("the request fits into a frame").concat()
}

fn connect_from(source: Ipv4Addr, port: SocketAddr) -> io::Result<TcpStream> {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
    rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)?;
    rustix::net::bind(&socket, &SocketAddr::from((source, 0)))?;
    rustix::net::connect(&socket, &port)?;
    let socket = TcpStream::from(socket);
    socket.set_read_timeout(Some(TIMEOUT.into()))?;
    socket.set_write_timeout(Some(TIMEOUT.into()))?;
    Ok(socket)
}

fn take_output(session: &mut ClientConnection) -> Vec<u8> {
    let mut output = Vec::new();
    while session.wants_write() {
        session.write_tls(&mut output).expect("writing to a vector cannot fail");
    }
    output
}

/// Reads until the client has computed its part of the handshake. Returns false if the member has aborted the
/// handshake.
fn await_server_flight(socket: &mut TcpStream, session: &mut ClientConnection) -> bool {
    while session.is_handshaking() {
        if !matches!(session.read_tls(socket), Ok(1..)) || session.process_new_packets().is_err() {
            return false;
        }
    }
    true
}

/// Uses `openssl`, because `rcgen` can generate neither kind of key.
fn issue_member_certificate(root: &Path, members: &[Addresses]) -> io::Result<()> {
    let hosts: Vec<_> = members.iter().map(|member| format!("IP:{}", member.peer.ip())).collect();
    let authority = "-newkey ec -pkeyopt ec_paramgen_curve:P-521 -subj /CN=ca -keyout ca.key -out ca.crt \
                     -addext basicConstraints=CA:true";
    let member = format!(
        "-newkey rsa:4096 -subj /CN=member -keyout member.key -out member.crt -CA ca.crt -CAkey ca.key \
         -addext subjectAltName={}",
        hosts.join(",")
    );
    for options in [authority, &member] {
        let mut openssl = Command::new("openssl");
        openssl.args(["req", "-x509", "-nodes", "-config", "/dev/null"]).args(options.split_whitespace());
        let output = openssl.current_dir(root).output()?;
        if !output.status.success() {
            return Err(io::Error::other(String::from_utf8_lossy(&output.stderr)));
        }
    }
    Ok(())
}

type IssuedCertificate = CertifiedIssuer<'static, KeyPair>;

/// Writes a certificate file and a key file for each attack that has its own chain.
fn write_hostile_chains(root: &Path) -> io::Result<()> {
    let write = |attack: Attack, leaf: IssuedCertificate, intermediates: Vec<&IssuedCertificate>| {
        let chain: String = [&leaf].into_iter().chain(intermediates).map(IssuedCertificate::pem).collect();
        fs::write(root.join(format!("{attack:?}.crt")), chain)?;
        fs::write(root.join(format!("{attack:?}.key")), leaf.key().serialize_pem())
    };
    let mut levels = vec![new_authority("untrusted", None)];
    for level in 0..6 {
        levels.push(new_authority(&level.to_string(), Some(&levels[level])));
    }
    let repeated = levels[1..].iter().flat_map(|level| [level; 7]).collect();
    write(Attack::RepeatedIntermediates, new_leaf(1, &levels[6]), repeated)?;

    let untrusted = new_authority("same", None);
    let same_name_authorities: Vec<_> = (0..100).map(|_| new_authority("same", Some(&untrusted))).collect();
    write(Attack::IntermediatesWithOneName, new_leaf(1, &untrusted), same_name_authorities.iter().collect())?;

    let impostor = new_authority("ca", None);
    let forged: Vec<_> = (0..20).map(|_| new_authority("forged", Some(&impostor))).collect();
    write(Attack::ForgedIntermediates, new_leaf(1, &forged[0]), forged.iter().collect())?;
    write(Attack::HugeCertificate, new_leaf(20_000, &impostor), Vec::new())
}

fn certificate_params(name: &str, hosts: Vec<String>) -> CertificateParams {
    let mut params = CertificateParams::new(hosts).expect("the hosts are ASCII");
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn new_authority(name: &str, issuer: Option<&IssuedCertificate>) -> IssuedCertificate {
    let mut params = certificate_params(name, Vec::new());
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    sign(params, issuer)
}

/// A certificate with the name of a member, so that the peer port goes on to verify its chain.
fn new_leaf(host_count: usize, issuer: &IssuedCertificate) -> IssuedCertificate {
    sign(certificate_params("member", vec!["x".to_owned(); host_count]), Some(issuer))
}

fn sign(params: CertificateParams, issuer: Option<&IssuedCertificate>) -> IssuedCertificate {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("the system has random numbers");
    let signed = match issuer {
        Some(issuer) => CertifiedIssuer::signed_by(params, key, issuer),
        None => CertifiedIssuer::self_signed(params, key),
    };
    signed.expect("the parameters are valid")
}
