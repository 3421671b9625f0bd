//! Listening sockets. They are bound early, so that a port conflict is reported at once. They start to listen late, so
//! that connections are accepted only when the member can serve them.
//!
//! An orchestrator might publish a member's host name, or assign the member's IP address, only after the process has
//! started. So binding waits until the name resolves and the address exists.

use crate::{clock::Clock, log_limiter::LogLimiter, names, pipe::Pipe, tls::Certificates};
use iosdb_core::{Nanos, Time};
use mio::{
    Interest, Registry, Token,
    net::{TcpListener, UnixListener},
};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketType, sockopt};
use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::{fs::FileTypeExt, net::UnixStream},
    },
    thread,
    time::Duration,
};

/// How long to wait before resolving or binding again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of connections that wait to be accepted.
const BACKLOG: i32 = 1024;
/// How long to pause after `accept` has failed, usually for lack of file descriptors.
const ACCEPT_BACKOFF: Nanos = Nanos::millis(100);
/// Maximum number of connections accepted on a socket in one call. Each takes tens of microseconds, during which the
/// existing connections have to wait.
const ACCEPTS_PER_CALL: usize = 16;
/// The address of both ends of a Unix socket, so that the rules for loopback apply to it.
const UNIX_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// An address to listen on, and whether it serves TLS.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Port {
    /// `host:port`, or the path of a Unix socket.
    pub address: String,
    pub is_unix: bool,
    pub scheme: Scheme,
}

/// What a port serves if its listener has certificates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scheme {
    /// TLS, and plaintext only if the mode of the certificates accepts it.
    Tls,
    Plaintext,
    Both,
}

impl Port {
    pub fn tcp(address: impl Into<String>) -> Self {
        Self { address: address.into(), is_unix: false, scheme: Scheme::Tls }
    }

    /// Binds a socket to this address. For a TCP address, it waits until the address exists, as [`Listener::bind`]
    /// does.
    pub fn bind(&self, kind: &'static str) -> Result<BoundSocket, ListenError> {
        let Self { ref address, is_unix, scheme } = *self;
        if !is_unix {
            return Ok(BoundSocket { scheme, ..Listener::bind(address, kind)? });
        }
        let socket = bind_to_path(address).map_err(|error| ListenError::Path { path: address.clone(), kind, error })?;
        Ok(BoundSocket { socket, address: UNIX_ADDRESS, kind, is_unix, scheme })
    }
}

/// Why a socket cannot listen.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// A system call has failed. `kind` says who the socket is for, such as "peers".
    #[error("cannot listen for {kind} on {address}: {}", explain(error, address.port()))]
    Socket { address: SocketAddr, kind: &'static str, error: io::Error },
    /// The name to bind to is not of the form `host:port`.
    #[error("cannot listen on {name}: {error}. Write host:port, such as 0.0.0.0:8090")]
    Name { name: String, error: io::Error },
    #[error("cannot listen for {kind} on the Unix socket {path}: {error}")]
    Path { path: String, kind: &'static str, error: io::Error },
}

fn explain(error: &io::Error, port: u16) -> String {
    match error.kind() {
        // `ios serve` completes the last sentence with a shell command that finds the process.
        io::ErrorKind::AddrInUse => "the address is in use. Give this member another address in the configurations of \
                                     all members, or stop the process that uses it; to see which one it is"
            .to_owned(),
        io::ErrorKind::PermissionDenied if port < 1024 => format!("{error}. Choose a port of 1024 or higher"),
        _ => error.to_string(),
    }
}

/// A bound socket. It refuses connections until [`BoundSocket::listen`].
#[derive(Debug)]
pub struct BoundSocket {
    socket: OwnedFd,
    pub address: SocketAddr,
    kind: &'static str,
    is_unix: bool,
    pub scheme: Scheme,
}

impl BoundSocket {
    /// Starts to accept connections. Logs `security_warning`, unless the socket is bound to a loopback address.
    pub fn listen(self, security_warning: Option<&str>) -> Result<Listener, ListenError> {
        let Self { socket, address, kind, is_unix, scheme } = self;
        if let Some(security_warning) = security_warning.filter(|_| !address.ip().is_loopback()) {
            tracing::warn!(%address, "listening for {kind} beyond this machine, {security_warning}");
        }
        let listen = || {
            rustix::net::listen(&socket, BACKLOG)?;
            rustix::io::ioctl_fionbio(&socket, true)?;
            Ok(if is_unix { Socket::Unix(socket.into()) } else { Socket::Tcp(socket.into()) })
        };
        let socket = listen().map_err(|error| ListenError::Socket { address, kind, error })?;
        Ok(Listener {
            sockets: vec![(socket, scheme)],
            kind,
            certificates: None,
            next_accept_at: Some(Time::ZERO),
            failure_log: LogLimiter::default(),
        })
    }
}

#[derive(Debug)]
enum Socket {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Socket {
    fn accept(&self) -> io::Result<(Pipe, SocketAddr)> {
        match self {
            // A socket on `[::]` reports IPv4 peers as IPv4-mapped IPv6 addresses, so they are converted back.
            Self::Tcp(socket) => socket
                .accept()
                .map(|(stream, address)| (Pipe::new(stream), (address.ip().to_canonical(), address.port()).into())),
            Self::Unix(socket) => socket.accept().map(|(stream, _)| (Pipe::unix(stream), UNIX_ADDRESS)),
        }
    }
}

/// One or more listening sockets. Creates a [`Pipe`] for each connection.
#[derive(Debug)]
pub struct Listener {
    /// The sockets, each with its [`Port::scheme`]. Never empty.
    sockets: Vec<(Socket, Scheme)>,
    /// Who the socket is for, such as "peers". Used in log messages.
    kind: &'static str,
    certificates: Option<Certificates>,
    /// When to accept next; `None` if no connection is waiting.
    next_accept_at: Option<Time>,
    failure_log: LogLimiter,
}

impl Listener {
    /// Binds a socket to `name`, which has the form `host:port`. `kind` says who the socket is for, and appears in
    /// errors and logs. Waits as long as the name cannot be resolved, or resolves only to addresses that this machine
    /// does not have.
    #[expect(clippy::disallowed_methods, reason = "a member that cannot listen yet has nothing else to do")]
    pub fn bind(name: &str, kind: &'static str) -> Result<BoundSocket, ListenError> {
        let mut clock = Clock::default();
        let mut log_limiter = LogLimiter::default();
        loop {
            let (address, error) = match names::resolve_all(name) {
                Ok(addresses) => match bind_first_available(&addresses) {
                    (address, Ok(socket)) => {
                        return Ok(BoundSocket { socket, address, kind, is_unix: false, scheme: Scheme::Tls });
                    }
                    (address, Err(error)) if error.kind() == io::ErrorKind::AddrNotAvailable => (Some(address), error),
                    (address, Err(error)) => return Err(ListenError::Socket { address, kind, error }),
                },
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                    return Err(ListenError::Name { name: name.to_owned(), error });
                }
                Err(error) => (None, error),
            };
            if log_limiter.record(clock.now()).is_some() {
                log_waiting_to_bind(name, address, kind, &error);
            }
            thread::sleep(RETRY_INTERVAL);
        }
    }

    /// Enables TLS if `certificates` is set. The TLS mode decides whether plaintext connections are still accepted.
    pub fn with_tls(self, certificates: Option<Certificates>) -> Self {
        Self { certificates, ..self }
    }

    /// Adds the sockets of `other`. The certificates of `self` apply to them.
    pub fn merge(mut self, other: Self) -> Self {
        self.sockets.extend(other.sockets);
        self
    }

    pub fn certificates(&self) -> Option<&Certificates> {
        self.certificates.as_ref()
    }

    /// The address of the first socket.
    pub fn address(&self) -> io::Result<SocketAddr> {
        match &self.sockets[0].0 {
            Socket::Tcp(socket) => socket.local_addr(),
            Socket::Unix(_) => Ok(UNIX_ADDRESS),
        }
    }

    /// Registers the socket with a poll. Pass the poll's events to [`Listener::record_readiness`].
    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        self.sockets.iter_mut().try_for_each(|(socket, _)| match socket {
            Socket::Tcp(socket) => registry.register(socket, token, Interest::READABLE),
            Socket::Unix(socket) => registry.register(socket, token, Interest::READABLE),
        })
    }

    /// Undoes [`Listener::register`], so that another poll can take over. Waiting connections are kept.
    pub fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        self.sockets.iter_mut().try_for_each(|(socket, _)| match socket {
            Socket::Tcp(socket) => registry.deregister(socket),
            Socket::Unix(socket) => registry.deregister(socket),
        })
    }

    /// Records that the poll reported waiting connections. A backoff in progress continues.
    pub fn record_readiness(&mut self) {
        self.next_accept_at = self.next_accept_at.or(Some(Time::ZERO));
    }

    /// When to call [`Listener::accept`], even if no event arrives.
    pub fn deadline(&self) -> Option<Time> {
        self.next_accept_at
    }

    /// Accepts waiting connections, but only a few per call.
    pub fn accept(&mut self, now: Time) -> Vec<(Pipe, SocketAddr)> {
        let mut accepted = Vec::new();
        if self.next_accept_at.is_some_and(|accept_time| accept_time <= now) {
            let sockets = 0..self.sockets.len();
            self.next_accept_at = sockets.filter_map(|index| self.accept_at(index, now, &mut accepted)).min();
        }
        accepted
    }

    /// Accepts connections on the socket with this index. Returns when to accept on it again, or `None` if no
    /// connection is waiting.
    fn accept_at(&mut self, index: usize, now: Time, accepted: &mut Vec<(Pipe, SocketAddr)>) -> Option<Time> {
        for _ in 0..ACCEPTS_PER_CALL {
            let (socket, scheme) = &self.sockets[index];
            match socket.accept() {
                Ok((pipe, address)) => match self.configure_pipe(pipe, *scheme) {
                    Ok(pipe) => accepted.push((pipe, address)),
                    Err(error) => self.log_failure(now, &error),
                },
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    self.log_failure(now, &error);
                    return Some(now + ACCEPT_BACKOFF);
                }
            }
        }
        Some(Time::ZERO)
    }

    fn configure_pipe(&self, pipe: Pipe, scheme: Scheme) -> io::Result<Pipe> {
        pipe.set_nodelay()?;
        Ok(match self.certificates.as_ref().filter(|_| scheme != Scheme::Plaintext) {
            Some(certificates) if scheme == Scheme::Both || certificates.accepts_plaintext() => {
                pipe.with_optional_tls(certificates.session()?)
            }
            Some(certificates) => pipe.with_tls(certificates.session()?),
            None => pipe,
        })
    }

    fn log_failure(&mut self, now: Time, error: &io::Error) {
        if let Some(suppressed) = self.failure_log.record(now) {
            tracing::warn!(%error, kind = self.kind, suppressed, "cannot accept a connection");
        }
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.sockets[0].0 {
            Socket::Tcp(socket) => socket.as_fd(),
            Socket::Unix(socket) => socket.as_fd(),
        }
    }
}

fn log_waiting_to_bind(name: &str, address: Option<SocketAddr>, kind: &str, error: &io::Error) {
    match address {
        None => tracing::warn!(
            name, %error,
            "waiting to listen for {kind}: the name of this member cannot be resolved yet"
        ),
        Some(address) => tracing::warn!(
            name, %address, %error,
            "waiting to listen for {kind}: this machine does not have the address yet. If the address belongs to a \
             gateway in front of this machine, listen on a local address instead: set listen_peer, listen_client \
             or listen_http in ios.toml, or change --listen-peer-urls or --listen-client-urls"
        ),
    }
}

/// Binds to the first of `addresses` that this machine has. Returns the address with which it has succeeded or failed.
fn bind_first_available(addresses: &[SocketAddr]) -> (SocketAddr, io::Result<OwnedFd>) {
    let mut results = addresses.iter().map(|address| (*address, bind_to(*address)));
    let first = results.next().expect("a resolved name has an address");
    if first.1.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable) {
        return results.find(|(_, result)| result.is_ok()).unwrap_or(first);
    }
    first
}

fn bind_to(address: SocketAddr) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = rustix::net::socket(family, SocketType::STREAM, None)?;
    rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)?;
    // Without `SO_REUSEADDR`, lingering connections of an earlier process could still block the port.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    rustix::net::bind(&socket, &address)?;
    Ok(socket)
}

fn bind_to_path(path: &str) -> io::Result<OwnedFd> {
    // Removes a stale socket file that an earlier process has left behind. A socket that is in use is kept, and so is
    // any other kind of file.
    if fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket())
        && UnixStream::connect(path).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    {
        fs::remove_file(path)?;
    }
    let socket = rustix::net::socket(AddressFamily::UNIX, SocketType::STREAM, None)?;
    rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)?;
    rustix::net::bind(&socket, &SocketAddrUnix::new(path)?)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpStream;

    #[test]
    fn an_iteration_accepts_a_limited_number_of_connections() {
        let mut listener = Listener::bind("127.0.0.1:0", "clients").unwrap().listen(None).unwrap();
        let address = listener.address().unwrap();
        let clients: Vec<_> = (0..ACCEPTS_PER_CALL + 3).map(|_| TcpStream::connect(address).unwrap()).collect();
        let first = listener.accept(Time(1));
        assert_eq!(
            (first.len(), listener.deadline()),
            (ACCEPTS_PER_CALL, Some(Time::ZERO)),
            "the remaining connections are due at once"
        );
        assert_eq!((listener.accept(Time(1)).len(), listener.deadline()), (3, None));
        drop(clients);
    }

    #[test]
    fn a_name_is_bound_at_the_first_of_its_addresses_that_this_machine_has() {
        // The first address is reserved for documentation, so no machine has it.
        let addresses = ["192.0.2.1:0", "127.0.0.1:0"].map(|text| text.parse().unwrap());
        let (address, socket) = bind_first_available(&addresses);
        assert!(address == addresses[1] && socket.is_ok());
        assert_eq!(bind_first_available(&addresses[..1]).1.unwrap_err().kind(), io::ErrorKind::AddrNotAvailable);
    }

    #[test]
    fn connections_are_refused_until_listen_and_a_port_in_use_is_reported() {
        let bound = Listener::bind("localhost:0", "clients").unwrap();
        let address = std::net::TcpListener::from(bound.socket.try_clone().unwrap()).local_addr().unwrap();
        assert_eq!(TcpStream::connect(address).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        let _listener = bound.listen(None).unwrap();
        TcpStream::connect(address).unwrap();
        let error = Listener::bind(&address.to_string(), "peers").unwrap_err().to_string();
        assert!(error.contains("cannot listen for peers") && error.contains("the address is in use"), "{error}");
        assert!(Listener::bind("nonsense", "peers").unwrap_err().to_string().contains("cannot listen on nonsense"));
    }
}
