//! Sends a single request to one node over a new connection, without a session or retries.
//!
//! [`ask`] accepts an answer from any node. Commands that change something use [`ask_member`], which first checks that
//! the node belongs to the intended cluster.

use iosdb_core::{
    Caller, ClusterId, Span, Time,
    client::ClusterChoice,
    message::{Admin, Body, ClientRequest, ClientResponse, Report, Status},
    wire::{Encoder, FrameError, FrameReader, Kind, SmallPayloads},
};
use iosdb_net::{
    clock::{Clock, until},
    names::Address,
};
use std::{
    io::{self, Read, Write},
    net::TcpStream,
};

/// How long [`find_cluster`] waits for each node to report its cluster.
const FIND_CLUSTER_TIMEOUT: Span = Span::secs(1);

/// The prefix of the errors reported when a port answers but is not a member's client port.
pub const WRONG_PORT: &str = "not a client port of Ios";
/// The prefix of the error reported when a member of another cluster answers at an address.
pub(super) const OTHER_CLUSTER: &str = "it belongs to another cluster";

/// Asks a node for its status.
pub fn ask_status(address: impl Into<Address>, timeout: Span) -> io::Result<Status> {
    match ask(address, &ClientRequest::new(0, Admin::Status), timeout)? {
        ClientResponse::Status { status, .. } => Ok(*status),
        ClientResponse::Refused { refusal, .. } => Err(io::Error::other(refusal.to_string())),
        _ => Err(io::Error::other("it sent an unexpected response")),
    }
}

/// Asks a node for its status and for information about its machine.
pub fn ask_report(address: impl Into<Address>, timeout: Span) -> io::Result<Report> {
    match ask(address, &ClientRequest::new(0, Admin::Report), timeout)? {
        ClientResponse::Report { report, .. } => Ok(*report),
        ClientResponse::Refused { refusal, .. } => Err(io::Error::other(refusal.to_string())),
        _ => Err(io::Error::other("it sent an unexpected response")),
    }
}

/// Sends a request that needs no session, and returns the node's first response.
pub fn ask(address: impl Into<Address>, request: &ClientRequest, timeout: Span) -> Result<ClientResponse, AskError> {
    DirectConnection::open(&address.into(), timeout)?.ask(request)
}

/// Like [`ask`], but sends the request only if the node belongs to `cluster`.
pub fn ask_member(
    cluster: ClusterId,
    address: impl Into<Address>,
    request: &ClientRequest,
    timeout: Span,
) -> Result<ClientResponse, AskError> {
    DirectConnection::to_member(cluster, &address.into(), timeout).map_err(AskError::NotDelivered)?.ask(request)
}

/// Finds the cluster that these addresses belong to, by the same rules as all clients: see [`ClusterChoice`]. The error
/// says which address belongs to which cluster, or why no node answers.
pub fn find_cluster(addresses: &[String], timeout: Span) -> io::Result<ClusterId> {
    let mut clock = Clock::default();
    let deadline = clock.now() + timeout;
    let (mut choice, mut errors) = (ClusterChoice::new(addresses), Vec::new());
    for address in addresses {
        let time_left = deadline.since(clock.now()).min(FIND_CLUSTER_TIMEOUT);
        match ask(address.as_str(), &ClientRequest::new(0, Body::Members), time_left) {
            Ok(ClientResponse::Members { node, cluster, members, .. }) => {
                choice.record_response(address, node, cluster, &members)
            }
            Ok(_) => choice.record_silence(address),
            Err(error) => {
                choice.record_silence(address);
                errors.push(format!("{address}: {}", io::Error::from(error)));
            }
        }
        if let Some(cluster) = choice.chosen() {
            return Ok(cluster);
        }
    }
    Err(io::Error::other(choice.explain_failure().unwrap_or_else(|| errors.join("; "))))
}

/// A connection to one node, for one request at a time.
#[derive(Debug)]
pub struct DirectConnection {
    socket: TcpStream,
    clock: Clock,
    deadline: Time,
}

impl DirectConnection {
    /// Connects to a node. Fails unless the node belongs to `cluster`.
    pub fn to_member(cluster: ClusterId, address: &Address, timeout: Span) -> io::Result<Self> {
        let mut connection = Self::open(address, timeout)?;
        match connection.ask(&ClientRequest::new(0, Body::Members))? {
            ClientResponse::Members { cluster: Some(actual), .. } if actual.id == cluster => Ok(connection),
            ClientResponse::Members { cluster: Some(actual), .. } => {
                Err(io::Error::other(format!("{OTHER_CLUSTER}, {}", actual.id)))
            }
            _ => Err(io::Error::other("it belongs to no cluster yet")),
        }
    }

    /// Sets the deadline for all further requests to `timeout` from now.
    pub fn set_timeout(&mut self, timeout: Span) {
        self.deadline = self.clock.now() + timeout;
    }

    /// Whether the timeout has passed.
    pub fn has_timed_out(&mut self) -> bool {
        self.clock.now() >= self.deadline
    }

    fn open(address: &Address, timeout: Span) -> Result<Self, AskError> {
        let mut clock = Clock::default();
        let deadline = clock.now() + timeout;
        let socket = connect_until(address, &mut clock, deadline).map_err(AskError::NotDelivered)?;
        socket.set_nodelay(true).map_err(AskError::NotDelivered)?;
        Ok(Self { socket, clock, deadline })
    }

    /// Sends a request and returns the first response.
    pub fn ask(&mut self, request: &ClientRequest) -> Result<ClientResponse, AskError> {
        let mut encoder = Encoder::default();
        let request = request.clone().by(Caller::ANONYMOUS.with_program(super::program_name()));
        let frame = encoder.encode(&request).map_err(|error| AskError::NotDelivered(frame_io_error(error)))?;
        let sent = self.socket.write_all(&frame.concat());
        let answer = sent.and_then(|()| read_response(&mut self.socket, &mut self.clock, self.deadline));
        answer.map_err(AskError::NoAnswer)
    }
}

/// Connects to one of the addresses that the host name resolves to.
pub fn connect(address: impl Into<Address>, timeout: Span) -> io::Result<TcpStream> {
    let mut clock = Clock::default();
    let deadline = clock.now() + timeout;
    connect_until(&address.into(), &mut clock, deadline)
}

fn connect_until(address: &Address, clock: &mut Clock, deadline: Time) -> io::Result<TcpStream> {
    let addresses = address.find(until(clock.now(), deadline))?;
    let mut result = Err(io::ErrorKind::NotFound.into());
    for (addresses_left, candidate) in (1..=addresses.len() as u32).rev().zip(&addresses) {
        // Every address gets an equal share of the time. A share of zero is handled here, because `connect_timeout`
        // rejects it with a misleading error.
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

/// Why a request has no answer.
#[derive(Debug)]
pub enum AskError {
    /// The node has certainly not received the request.
    NotDelivered(io::Error),
    /// The node may have received and executed the request.
    NoAnswer(io::Error),
}

impl From<AskError> for io::Error {
    fn from(error: AskError) -> Self {
        let (AskError::NotDelivered(error) | AskError::NoAnswer(error)) = error;
        error
    }
}

fn read_response(socket: &mut TcpStream, clock: &mut Clock, deadline: Time) -> io::Result<ClientResponse> {
    let (mut reader, mut payloads) = (FrameReader::<ClientResponse>::default(), SmallPayloads::default());
    let mut scratch = [0; 1 << 16];
    loop {
        let time_left = until(clock.now(), deadline);
        if time_left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        socket.set_read_timeout(Some(time_left))?;
        let read = match socket.read(&mut scratch) {
            Ok(0) => return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "closed by the other end")),
            Ok(read) => read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(io::ErrorKind::TimedOut.into()),
            Err(error) => return Err(error),
        };
        let mut bytes = &scratch[..read];
        if let Some(response) = reader.read(&mut bytes, &mut payloads).map_err(decode_error)? {
            return Ok(response);
        }
    }
}

fn frame_io_error(error: FrameError) -> io::Error {
    io::Error::other(error.to_string())
}

/// The error for an answer that cannot be decoded. If the port speaks another protocol, the error says so.
pub(super) fn decode_error(error: FrameError) -> io::Error {
    let reason = match error {
        FrameError::WrongKind { actual: Kind::Peer, .. } => "it is the `peer` port of a member",
        FrameError::Magic(b'H') => "it speaks only HTTP, as a `metrics` address or a server of `etcd` does",
        // The first byte of a TLS alert record.
        FrameError::Magic(0x15) => "it speaks TLS, as an `etcd` address may",
        FrameError::Magic(_) => "it speaks another protocol",
        _ => return frame_io_error(error),
    };
    io::Error::other(format!("{WRONG_PORT}: {reason}"))
}
