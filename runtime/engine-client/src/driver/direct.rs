//! Sends a single request to one node over a new connection, without a session. A request that changes something is
//! never repeated.
//!
//! [`send_request`] accepts a response from any node. Commands that change something use [`query_member`], which first
//! checks that the node belongs to the intended cluster.

use super::Race;
use crate::{
    Tls,
    member_error::{MemberError, MemberErrors, Unreachable},
};
use iosdb_core::{
    Caller, ClusterId, Nanos, NodeId, Time,
    client::ClusterChoice,
    message::{Admin, Body, ClientRequest, ClientResponse, Report, Status},
    permissions::RequiredAuthorization,
    wire::{Encoder, FrameReader, PayloadArena},
};
use iosdb_net::{
    clock::{Clock, until},
    names::Address,
    tls::Session,
};
use std::{
    io::{self, Read, Write},
    net::TcpStream,
    time::Duration,
};

/// The timeout for each node in the first attempt. It is short so that a hung node does not use up the caller's
/// timeout. Later attempts get longer, because the nodes may merely be far away.
pub(crate) const FIRST_TIMEOUT: Nanos = Nanos::secs(1);
/// The maximum number of new connections after a hang-up. Each lets a load balancer choose another member.
const RECONNECTS_MAX: usize = 8;
const BOOTSTRAP_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A connection that waits reads the clock at least this often.
const CLOCK_INTERVAL: Nanos = Nanos::millis(250);
/// If more time lies between two readings of the clock, this process was not waiting for the node. It may have been
/// suspended, for example.
const ABSENCE_MIN: Nanos = Nanos::millis(500);

/// A node's client address, and how to connect to it. Converting an address with `From` gives a target without TLS.
#[derive(Clone, Debug)]
pub struct Target {
    pub address: Address,
    pub tls: Option<Tls>,
}

impl<A: Into<Address>> From<A> for Target {
    fn from(address: A) -> Self {
        Self { address: address.into(), tls: None }
    }
}

/// Requests a node's status.
pub fn query_status(target: impl Into<Target>, timeout: Nanos) -> Result<Status, MemberError> {
    match send_request(target, &ClientRequest::new(0, Admin::Status), timeout)? {
        ClientResponse::Status { status, .. } => Ok(*status),
        other => Err(MemberError::from_response(other)),
    }
}

/// Requests a node's status and information about its machine.
pub fn query_report(target: impl Into<Target>, timeout: Nanos) -> Result<Report, MemberError> {
    match send_request(target, &ClientRequest::new(1, Admin::Report), timeout)? {
        ClientResponse::Report { report, .. } => Ok(*report),
        other => Err(MemberError::from_response(other)),
    }
}

/// Sends a request that needs no session, and returns the node's first response.
pub fn send_request(
    target: impl Into<Target>,
    request: &ClientRequest,
    timeout: Nanos,
) -> Result<ClientResponse, RequestError> {
    let target = target.into();
    let is_query = |admin: &Admin| matches!(admin, Admin::Status | Admin::Report | Admin::Membership);
    let may_repeat = match &request.body {
        Body::Admin(admin) => is_query(admin),
        Body::Relay { request, .. } => is_query(request),
        body => matches!(body, Body::Hello | Body::Members),
    };
    let request = request.clone();
    let attempt = move |timeout| {
        DirectConnection::open(&target, timeout).map_err(RequestError::NotDelivered)?.log_in_and_send(&request)
    };
    let is_hang_up = |error: &RequestError| matches!(error, RequestError::NoResponse(error) if error.is_hang_up());
    if may_repeat { reconnecting(timeout, attempt, is_hang_up) } else { attempt(timeout) }
}

/// Sends one request as an anonymous caller, even if the process has default credentials. This reaches a node that
/// cannot check passwords, such as one in quarantine.
pub fn send_request_without_login(
    target: &Target,
    request: &ClientRequest,
    timeout: Nanos,
) -> Result<ClientResponse, RequestError> {
    DirectConnection::open(target, timeout).map_err(RequestError::NotDelivered)?.send_request(request)
}

/// Calls `attempt` with the remaining time. A load balancer may choose a dead or frozen member. So another attempt
/// begins after a hang-up, or in parallel if an attempt gets no response for a while.
fn reconnecting<T: Send + 'static, E: Send + 'static>(
    timeout: Nanos,
    attempt: impl Fn(Nanos) -> Result<T, E> + Send + Sync + 'static,
    is_hang_up: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let deadline = Clock::default().now() + timeout;
    let remaining = move || deadline.since(Clock::default().now());
    // The timeout is 4.5 times this delay. So no attempt begins right at the deadline, where its error would hide that
    // of the first attempt.
    let delay = Nanos(timeout.0 / 9 * 2);
    let mut race = Race::new(vec![String::new(); 1 + RECONNECTS_MAX], move |_| attempt(remaining())).with_delay(delay);
    let (_, mut result) = race.next().expect("each attempt has a result");
    while result.as_ref().is_err_and(&is_hang_up)
        && remaining() > Nanos::ZERO
        && let Some((_, next)) = race.next()
    {
        result = next;
    }
    result
}

/// Like [`send_request`], but sends the request only if the node belongs to `cluster`.
pub fn query_member(
    cluster: ClusterId,
    target: impl Into<Target>,
    request: &ClientRequest,
    timeout: Nanos,
) -> Result<ClientResponse, RequestError> {
    DirectConnection::to_member(cluster, &target.into(), timeout)
        .map_err(RequestError::NotDelivered)?
        .send_request(request)
}

/// Finds the cluster that these addresses belong to, by the same rules as all clients: see [`ClusterChoice`]. Waits for
/// a bootstrap until the timeout. The error says which address belongs to which cluster, or why no node responds.
pub fn find_cluster(addresses: &[String], tls: Option<&Tls>, timeout: Nanos) -> Result<ClusterId, Unreachable> {
    let mut clock = Clock::default();
    let deadline = clock.now() + timeout;
    let mut attempt_timeout = timeout.min(FIRST_TIMEOUT);
    loop {
        let NotFound { reason, awaits_bootstrap } = match find_cluster_once(addresses, tls.cloned(), attempt_timeout) {
            Ok(cluster) => return Ok(cluster),
            Err(not_found) => not_found,
        };
        let any_timed_out = reason.errors().any(|error| matches!(error, MemberError::TimedOut));
        let time_left = deadline.since(clock.now());
        if !(any_timed_out || awaits_bootstrap) || time_left <= attempt_timeout {
            return Err(reason);
        }
        if any_timed_out {
            attempt_timeout = attempt_timeout.times(4).min(time_left);
        } else {
            #[expect(clippy::disallowed_methods, reason = "this client blocks")]
            std::thread::sleep(BOOTSTRAP_POLL_INTERVAL);
        }
    }
}

struct NotFound {
    reason: Unreachable,
    /// Whether a node has responded that it belongs to no cluster yet.
    awaits_bootstrap: bool,
}

fn find_cluster_once(addresses: &[String], tls: Option<Tls>, timeout: Nanos) -> Result<ClusterId, NotFound> {
    let mut choice = ClusterChoice::new(addresses);
    let mut errors = MemberErrors::default();
    let mut awaits_bootstrap = false;
    let identify = move |address: &str| {
        send_request(
            Target { address: address.into(), tls: tls.clone() },
            &ClientRequest::new(0, Body::Members),
            timeout,
        )
    };
    for (ref address, response) in Race::new(addresses.to_vec(), identify) {
        match response {
            Ok(ClientResponse::Members { node, cluster, members, .. }) => {
                awaits_bootstrap |= cluster.is_none();
                choice.record_response(address, node, cluster, &members)
            }
            Ok(_) => choice.record_silence(address),
            Err(error) => {
                choice.record_silence(address);
                errors.push(address, error);
            }
        }
        if let Some(cluster) = choice.chosen() {
            return Ok(cluster);
        }
    }
    Err(NotFound { reason: choice.explain_failure().map_or(errors.into(), Unreachable::Ambiguous), awaits_bootstrap })
}

/// A connection to one node, for one request at a time.
#[derive(Debug)]
pub struct DirectConnection {
    socket: TcpStream,
    tls: Option<Session>,
    clock: Clock,
    deadline: Time,
    /// When the time until the deadline was last computed.
    checked_at: Time,
}

impl DirectConnection {
    /// Connects to a node. Fails unless the node belongs to `cluster`.
    pub fn to_member(cluster: ClusterId, target: &Target, timeout: Nanos) -> Result<Self, MemberError> {
        Self::identify(cluster, target, timeout).map(|(connection, _)| connection)
    }

    /// Like [`DirectConnection::to_member`], and also returns the id of the node that responded. Behind a load
    /// balancer, that can differ between connections.
    pub fn identify(cluster: ClusterId, target: &Target, timeout: Nanos) -> Result<(Self, NodeId), MemberError> {
        let target = target.clone();
        let attempt = move |timeout| {
            let mut connection = Self::open(&target, timeout)?;
            match connection.handshake()? {
                ClientResponse::Members { node, cluster: Some(actual), .. } if actual.id == cluster => {
                    Ok((connection, node))
                }
                ClientResponse::Members { cluster: Some(actual), .. } => Err(MemberError::OtherCluster(actual.id)),
                _ => Err(MemberError::NoCluster),
            }
        };
        reconnecting(timeout, attempt, MemberError::is_hang_up)
    }

    /// Sets the deadline for all further requests to `timeout` from now.
    pub fn set_timeout(&mut self, timeout: Nanos) {
        self.checked_at = self.clock.now();
        self.deadline = self.checked_at + timeout;
    }

    /// Whether the timeout has passed.
    pub fn has_timed_out(&mut self) -> bool {
        self.update_time_left() == Nanos::ZERO
    }

    /// The time until the deadline. A period in which this process did not run moves the deadline, because it says
    /// nothing about the node, whose response may be waiting in the socket.
    fn update_time_left(&mut self) -> Nanos {
        let now = self.clock.now();
        let elapsed = now.since(std::mem::replace(&mut self.checked_at, now));
        self.deadline = self.deadline + Nanos(elapsed.0.saturating_sub(ABSENCE_MIN.0));
        self.deadline.since(now)
    }

    fn open(Target { address, tls }: &Target, timeout: Nanos) -> Result<Self, MemberError> {
        let mut clock = Clock::default();
        let deadline = clock.now() + timeout;
        let socket = connect_until(address, &mut clock, deadline)?;
        socket.set_nodelay(true)?;
        let tls = tls.as_ref().map(|tls| tls.session(&address.to_string())).transpose();
        let checked_at = clock.now();
        Ok(Self { socket, tls: tls?, clock, deadline, checked_at })
    }

    /// Logs in with the default credentials, if any, and requests the member list. The response arrives only after the
    /// password has been checked.
    fn handshake(&mut self) -> Result<ClientResponse, MemberError> {
        let login = super::login::login_request(None, self.tls.is_some(), self.socket.peer_addr())?;
        Ok(self.exchange(login, &ClientRequest::new(0, Body::Members))?)
    }

    /// Sends the only request of a new connection. Skips the login if the request needs no authentication, so that
    /// probing an unknown port never leaks a password.
    fn log_in_and_send(&mut self, request: &ClientRequest) -> Result<ClientResponse, RequestError> {
        if super::login::has_default() && request.body.required_authorization() != RequiredAuthorization::Nothing {
            // A failed login is reported as `NoResponse` rather than `NotDelivered`, because the node has accepted the
            // connection.
            self.handshake().map_err(RequestError::NoResponse)?;
        }
        self.send_request(request)
    }

    /// Sends a request and returns the first response.
    pub fn send_request(&mut self, request: &ClientRequest) -> Result<ClientResponse, RequestError> {
        self.exchange(None, request)
    }

    fn exchange(
        &mut self,
        login: Option<ClientRequest>,
        request: &ClientRequest,
    ) -> Result<ClientResponse, RequestError> {
        let mut encoder = Encoder::default();
        let request = request.clone().with_caller(Caller::ANONYMOUS.with_program(super::program_name()));
        let frames = login.iter().chain([&request]).map(|request| encoder.encode(request).map(|frame| frame.concat()));
        let frames: Vec<_> =
            frames.collect::<Result<_, _>>().map_err(|error| RequestError::NotDelivered(MemberError::Frame(error)))?;
        self.send(&frames.concat())
            .map_err(MemberError::from)
            .and_then(|()| self.read_response())
            .map_err(RequestError::NoResponse)
    }

    /// Sends `plaintext` and any pending TLS records. The TLS session buffers `plaintext` until the TLS handshake is
    /// complete.
    fn send(&mut self, plaintext: &[u8]) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return self.socket.write_all(plaintext) };
        tls.send(plaintext);
        self.socket.write_all(&tls.take_output())?;
        tls.check_failure().map_err(io::Error::other)
    }

    fn read_response(&mut self) -> Result<ClientResponse, MemberError> {
        let mut reader = FrameReader::<ClientResponse>::default();
        let mut payloads = PayloadArena::default();
        let mut scratch = [0; 1 << 16];
        let mut decrypted = Vec::new();
        loop {
            let read = self.read(&mut scratch)?;
            let mut bytes = &scratch[..read];
            if let Some(tls) = &mut self.tls {
                decrypted.clear();
                let received = tls.receive(bytes, |plain| decrypted.extend_from_slice(plain));
                // Flush even after an error, so that the member receives the TLS alert.
                let sent = self.send(&[]);
                received.map_err(MemberError::Tls)?;
                sent?;
                bytes = &decrypted;
            }
            if let Some(response) = reader.read(&mut bytes, &mut payloads).map_err(MemberError::undecodable)? {
                return Ok(response);
            }
        }
    }

    /// Reads at least one byte from the socket. Fails if the deadline passes first.
    fn read(&mut self, scratch: &mut [u8]) -> Result<usize, MemberError> {
        loop {
            let time_left = self.update_time_left();
            if time_left == Nanos::ZERO {
                return Err(MemberError::TimedOut);
            }
            match self.socket.set_read_timeout(Some(time_left.min(CLOCK_INTERVAL).into())) {
                // macOS rejects socket options after a reset. The read then returns at once, with the member's last
                // response or with the real error.
                Err(error) if cfg!(target_os = "macos") && error.kind() == io::ErrorKind::InvalidInput => {}
                result => result?,
            }
            return match self.socket.read(scratch) {
                Ok(0) => Err(MemberError::Closed),
                Err(error) if matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock) => {
                    continue;
                }
                result => Ok(result?),
            };
        }
    }
}

/// Resolves the host name, and tries the resulting IP addresses in order until one accepts the connection.
pub fn connect(address: impl Into<Address>, timeout: Nanos) -> io::Result<TcpStream> {
    let mut clock = Clock::default();
    let deadline = clock.now() + timeout;
    connect_until(&address.into(), &mut clock, deadline)
}

fn connect_until(address: &Address, clock: &mut Clock, deadline: Time) -> io::Result<TcpStream> {
    let addresses = address.find(until(clock.now(), deadline))?;
    let mut result = Err(io::ErrorKind::NotFound.into());
    for (addresses_left, candidate) in (1..=addresses.len() as u32).rev().zip(&addresses) {
        // Each remaining address gets an equal share of the remaining time. A share of zero is handled here, because
        // `connect_timeout` rejects it with a misleading error.
        let share = until(clock.now(), deadline) / addresses_left;
        result = if share.is_zero() {
            Err(io::ErrorKind::TimedOut.into())
        } else {
            TcpStream::connect_timeout(candidate, share)
        };
        if result.is_ok() {
            break;
        }
    }
    result
}

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub enum RequestError {
    /// The node has certainly not received the request.
    NotDelivered(MemberError),
    /// The node may have received and executed the request.
    NoResponse(MemberError),
}

impl From<RequestError> for MemberError {
    fn from(error: RequestError) -> Self {
        let (RequestError::NotDelivered(error) | RequestError::NoResponse(error)) = error;
        error
    }
}
