//! Why a member, or whatever is at its address, has given no usable response. In the messages, "it" is that member.

use iosdb_core::{
    ClusterId,
    message::{ClientResponse, Rejection},
    wire::{FrameError, Kind},
};
use iosdb_net::{PipeError, StreamError, TlsError};
use std::{io, sync::Arc};

/// The first byte of a TLS alert record.
const TLS_ALERT: u8 = 0x15;

/// The failure of a connection or a request to one address.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MemberError {
    /// A socket operation or a name lookup failed.
    #[error(transparent)]
    Io(Arc<io::Error>),
    /// No response arrived in time.
    #[error("timed out")]
    TimedOut,
    /// The other side closed the connection.
    #[error("closed by the other end")]
    Closed,
    /// The address is not a client port of Ios.
    #[error("not a client port of Ios: {0}")]
    WrongPort(WrongPort),
    /// The TLS connection failed, for example because of a certificate.
    #[error("no TLS connection: {0}")]
    Tls(TlsError),
    /// The port requires TLS, but the client connected without it.
    #[error("no TLS connection: it speaks only TLS")]
    TlsRequired,
    /// The client did not log in, because its password would have crossed the network in plaintext.
    #[error("a password needs TLS, or a loopback address")]
    PasswordNeedsTls,
    /// The member belongs to the cluster with this id, which is not the client's.
    #[error("it belongs to another cluster, {0}")]
    OtherCluster(ClusterId),
    /// The node has not bootstrapped or joined a cluster yet.
    #[error("it belongs to no cluster yet")]
    NoCluster,
    /// A message could not be encoded or decoded.
    #[error(transparent)]
    Frame(FrameError),
    /// The member rejected the request.
    #[error("{0}")]
    Refused(Rejection),
    /// The response does not match the request.
    #[error("it sent an unexpected response")]
    UnexpectedResponse,
}

/// What responds at an address that is not a client port.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WrongPort {
    /// The port that members use among themselves.
    #[error("it is the `peer` port of a member")]
    Peer,
    /// A server that speaks only HTTP.
    #[error("it speaks only HTTP, as a `metrics` address or a server of `etcd` does")]
    Http,
    /// A server with an unknown protocol.
    #[error("it speaks another protocol")]
    Other,
}

impl MemberError {
    /// The error for a response of a kind that the request does not expect.
    pub fn from_response(response: ClientResponse) -> Self {
        match response {
            ClientResponse::Rejected { rejection, .. } => Self::Refused(rejection),
            _ => Self::UnexpectedResponse,
        }
    }

    /// Whether a retry cannot help, because the address or the settings for TLS are wrong.
    pub fn is_permanent(&self) -> bool {
        matches!(self, Self::WrongPort(_) | Self::Tls(_) | Self::TlsRequired | Self::PasswordNeedsTls)
    }

    /// Whether a connection was accepted and then closed. A load balancer does that if the member that it chose is
    /// down.
    pub(crate) fn is_hang_up(&self) -> bool {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, NotConnected};
        match self {
            Self::Io(error) => matches!(error.kind(), BrokenPipe | ConnectionReset | NotConnected),
            _ => matches!(self, Self::Closed),
        }
    }

    /// Whether authentication or authorization has failed.
    pub fn is_denial(&self) -> bool {
        matches!(self, Self::Refused(Rejection::Denied(_)))
    }

    /// The error for a response that cannot be decoded.
    pub(crate) fn undecodable(error: FrameError) -> Self {
        match error {
            FrameError::WrongKind { actual: Kind::Peer, .. } => Self::WrongPort(WrongPort::Peer),
            FrameError::Magic(b'H') => Self::WrongPort(WrongPort::Http),
            FrameError::Magic(TLS_ALERT) => Self::TlsRequired,
            FrameError::Magic(_) => Self::WrongPort(WrongPort::Other),
            _ => Self::Frame(error),
        }
    }
}

impl From<io::Error> for MemberError {
    fn from(error: io::Error) -> Self {
        // An error with a text of its own, as from a name lookup, says what has timed out.
        let is_timeout = error.kind() == io::ErrorKind::TimedOut && error.get_ref().is_none();
        if is_timeout { Self::TimedOut } else { Self::Io(error.into()) }
    }
}

impl From<StreamError> for MemberError {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::Frame(error) => Self::undecodable(error),
            StreamError::Pipe(PipeError::Closed) => Self::Closed,
            StreamError::Pipe(PipeError::Io(error)) => error.into(),
            StreamError::Pipe(PipeError::Tls(error)) => Self::Tls(error),
        }
    }
}

/// Addresses, each with its failure.
#[derive(Clone, Default, Debug, thiserror::Error)]
#[error("{}", self.lines().collect::<Vec<_>>().join("; "))]
pub struct MemberErrors(pub Vec<(String, MemberError)>);

impl MemberErrors {
    /// Records the failure of `address`.
    pub fn push(&mut self, address: &str, error: impl Into<MemberError>) {
        self.0.push((address.to_owned(), error.into()));
    }

    /// The errors, without their addresses.
    pub fn errors(&self) -> impl Iterator<Item = &MemberError> {
        self.0.iter().map(|(_, error)| error)
    }

    /// `ADDRESS: ERROR` for each address.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(address, error)| format!("{address}: {error}"))
    }
}

/// Why some addresses do not lead to a cluster, or to its leader.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Unreachable {
    /// No address gave a usable response.
    #[error(transparent)]
    NoAnswer(#[from] MemberErrors),
    /// Members respond, but do not identify one cluster. The text says which address belongs to which cluster.
    #[error("{0}")]
    Ambiguous(String),
    /// Members respond, but none of them is the leader. Holds the errors of the addresses that did not respond.
    #[error("{}see `ios doctor`", .0.lines().map(|line| line + "; ").collect::<String>())]
    NoLeader(MemberErrors),
}

impl Unreachable {
    /// The errors of the addresses that did not respond.
    pub fn errors(&self) -> impl Iterator<Item = &MemberError> {
        let errors = match self {
            Self::NoAnswer(errors) | Self::NoLeader(errors) => Some(errors),
            Self::Ambiguous(_) => None,
        };
        errors.into_iter().flat_map(MemberErrors::errors)
    }
}
