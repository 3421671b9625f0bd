//! Listening sockets in two steps: bound early, so that a port in use is reported at once, and opened late, so that an
//! open port also answers.
//!
//! An orchestrator may publish a member's own name, or configure its address, only after the process has started. So
//! binding waits for both.

use crate::server::ServerError;
use iosdb_core::ids::NodeId;
use iosdb_net::{clock::Clock, log_limiter::LogLimiter, names};
use mio::net::TcpListener;
use rustix::net::{AddressFamily, SocketType, sockopt};
use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    os::fd::OwnedFd,
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};

/// How long to wait before resolving or binding again.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Maximum number of connections that wait to be accepted (the `listen` backlog).
const BACKLOG: i32 = 1024;

/// The risk of a port without TLS that other machines can reach.
pub(crate) const UNENCRYPTED: Option<&str> = Some("unencrypted: anyone who reaches it may use it");

/// A bound socket. It refuses connections until [`Bound::open`].
#[derive(Debug)]
pub(crate) struct Bound {
    socket: OwnedFd,
    pub(crate) address: SocketAddr,
    pub(crate) kind: &'static str,
}

/// Binds a socket to `name`, a `host:port`. `kind` says in messages who will connect there. Waits as long as the name
/// cannot be resolved, or resolves to an address that this machine does not have.
#[expect(clippy::disallowed_methods, reason = "a member that cannot listen yet has nothing else to do")]
pub(crate) fn bind(name: &str, kind: &'static str) -> Result<Bound, ServerError> {
    let (mut clock, mut limit) = (Clock::default(), LogLimiter::default());
    loop {
        let (address, error) = match names::resolve(name) {
            Ok(address) => match bind_to(address) {
                Ok(socket) => return Ok(Bound { socket, address, kind }),
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => (Some(address), error),
                Err(error) => return Err(ServerError::Listen { address, kind, error }),
            },
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                return Err(ServerError::Name { name: name.to_owned(), error });
            }
            Err(error) => (None, error),
        };
        if limit.record(clock.now()).is_some() {
            log_wait(name, address, kind, &error);
        }
        thread::sleep(RETRY_AFTER);
    }
}

fn log_wait(name: &str, address: Option<SocketAddr>, kind: &str, error: &io::Error) {
    match address {
        None => tracing::warn!(
            name, %error,
            "waiting to listen for {kind}: the name of this member cannot be resolved yet"
        ),
        Some(address) => tracing::warn!(
            name, %address, %error,
            "waiting to listen for {kind}: this machine does not have the address yet. If it is that of a gateway in \
             front of this machine, set listen_peer, listen_client or listen_http in ios.toml to one that it has"
        ),
    }
}

fn bind_to(address: SocketAddr) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = rustix::net::socket(family, SocketType::STREAM, None)?;
    rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)?;
    // Connections of an earlier process may still occupy the port.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    rustix::net::bind(&socket, &address)?;
    Ok(socket)
}

impl Bound {
    /// Starts to accept connections. Warns of the `risk` if they may come from other machines.
    pub(crate) fn open(self, risk: Option<&str>) -> Result<TcpListener, ServerError> {
        let Self { socket, address, kind } = self;
        if let Some(risk) = risk.filter(|_| !address.ip().is_loopback()) {
            tracing::warn!(%address, "listening for {kind} beyond this machine, {risk}");
        }
        let open = || {
            rustix::net::listen(&socket, BACKLOG)?;
            let listener = std::net::TcpListener::from(socket);
            listener.set_nonblocking(true)?;
            Ok(TcpListener::from_std(listener))
        };
        open().map_err(|error| ServerError::Listen { address, kind, error })
    }
}

/// Warns if other members cannot reach this one because the name that they use resolves to a loopback
/// `address` here. Debian, for example, maps a machine's own name to 127.0.1.1. A cluster on one machine is no reason
/// to warn, so the names of the others are resolved too. That may take long, so a thread does it. It also sets
/// `found`, for the member's report.
pub(crate) fn check_loopback(
    node: NodeId,
    address: SocketAddr,
    peers: &BTreeMap<NodeId, String>,
    found: Arc<OnceLock<SocketAddr>>,
) {
    let Some(own) = peers.get(&node).filter(|_| address.ip().is_loopback()).cloned() else { return };
    let others: Vec<String> = peers.values().filter(|peer| **peer != own).cloned().collect();
    let look = move || {
        let elsewhere = others.iter().find(|other| names::resolve(other).is_ok_and(|other| !other.ip().is_loopback()));
        if let Some(other) = elsewhere {
            let port = found.get_or_init(|| address).port();
            tracing::warn!(
                name = own, %address, other,
                "other members cannot reach this one: its name stands for a loopback address on this machine. Correct \
                 /etc/hosts, or set listen_peer = \"0.0.0.0:{port}\", and listen_client likewise"
            );
        }
    };
    let started = thread::Builder::new().name("lookup".to_owned()).spawn(look);
    if let Err(error) = started {
        tracing::debug!(%error, "the addresses of other members are not checked");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpStream;

    #[test]
    fn a_bound_port_is_taken_and_an_opened_one_answers() {
        let bound = bind("localhost:0", "clients").unwrap();
        let address = std::net::TcpListener::from(bound.socket.try_clone().unwrap()).local_addr().unwrap();
        assert_eq!(TcpStream::connect(address).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        let _listener = bound.open(None).unwrap();
        TcpStream::connect(address).unwrap();
        let taken = bind(&address.to_string(), "peers").unwrap_err().to_string();
        assert!(taken.contains("cannot listen for peers") && taken.contains("the address is in use"), "{taken}");
        assert!(bind("nonsense", "peers").unwrap_err().to_string().contains("cannot listen on nonsense"));
    }
}
