//! Why a member, or whatever is at its address, has given no usable answer. In the messages, "it" is that member.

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
    #[error(transparent)]
    Io(Arc<io::Error>),
    #[error("timed out")]
    TimedOut,
    #[error("closed by the other end")]
    Closed,
    #[error("not a client port of Ios: {0}")]
    WrongPort(WrongPort),
    #[error("no TLS connection: {0}")]
    Tls(TlsError),
    #[error("no TLS connection: it speaks only TLS")]
    TlsRequired,
    /// The client has refused to send a password in plaintext.
    #[error("a password needs TLS, or a loopback address")]
    PasswordNeedsTls,
    #[error("it belongs to another cluster, {0}")]
    OtherCluster(ClusterId),
    #[error("it belongs to no cluster yet")]
    NoCluster,
    #[error(transparent)]
    Frame(FrameError),
    #[error("{0}")]
    Refused(Rejection),
    #[error("it sent an unexpected response")]
    UnexpectedResponse,
}

/// What answers at an address that is not a client port.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WrongPort {
    #[error("it is the `peer` port of a member")]
    Peer,
    #[error("it speaks only HTTP, as a `metrics` address or a server of `etcd` does")]
    Http,
    #[error("it speaks another protocol")]
    Other,
}

impl MemberError {
    /// The error for a response other than the one that the request asks for.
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

    /// Whether a connection was accepted and then closed, as a balancer does whose chosen member is down.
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

    /// The error for an answer that cannot be decoded.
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
    pub fn push(&mut self, address: &str, error: impl Into<MemberError>) {
        self.0.push((address.to_owned(), error.into()));
    }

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
    #[error(transparent)]
    NoAnswer(#[from] MemberErrors),
    /// Members answer, but do not identify one cluster. The text says which address belongs to which.
    #[error("{0}")]
    Ambiguous(String),
    /// Members answer, but none of them leads. Holds the errors of the others.
    #[error("{}see `ios doctor`", .0.lines().map(|line| line + "; ").collect::<String>())]
    NoLeader(MemberErrors),
}

impl Unreachable {
    pub fn errors(&self) -> impl Iterator<Item = &MemberError> {
        let errors = match self {
            Self::NoAnswer(errors) | Self::NoLeader(errors) => Some(errors),
            Self::Ambiguous(_) => None,
        };
        errors.into_iter().flat_map(MemberErrors::errors)
    }
}
