//! Why a step of an import fails, and whether the import can go on.

use crate::conflict::Conflict;
use alloc::boxed::Box;
use bytes::Bytes;
use iosdb_core::{client::WhyNotDone, message::Rejection};
use iosdb_gateway::client::CallError;
use iosdb_store::{ExecutionError, ReplySummary, auth::AuthError};

/// An error of the driver, which the import only hands back.
type DriverError = Box<dyn core::error::Error>;

#[derive(Debug)]
pub enum Error {
    /// The copy is stale: etcd has compacted a revision that the import needs, or a lease has expired in Ios but not in
    /// etcd. Copying again repairs this.
    Stale,
    /// Going on could destroy data, and so could repeating the command.
    Conflict(Conflict),
    /// Ios has this many keys, and the operator has not allowed the import to replace them.
    NotEmpty {
        keys: u64,
    },
    /// Clients kept writing to etcd during the cutover.
    StillWriting,

    Etcd(CallError),

    /// No member of Ios has accepted a request.
    NotDone(WhyNotDone),
    /// A request to Ios has no reply, and may still take effect.
    NoReply(DriverError),
    /// Only this summary of a reply has arrived.
    ReplyLost(ReplySummary),
    UnexpectedReply,
    Rejected(ExecutionError),
    WriteRejected(ExecutionError),
    UsersRejected(AuthError),
    /// A member rejects a request as too large. `key` belongs to its largest write.
    RequestTooLarge {
        key: Bytes,
        rejection: Rejection,
    },
    /// A key or its value is too large for any member.
    EntryTooLarge {
        key: Bytes,
        value_bytes: usize,
    },

    /// The driver cannot perform a request, and a retry would not help.
    Driver(DriverError),
}

/// The error with which an import has ended.
#[derive(Debug)]
pub struct Failure {
    pub error: Error,
    /// Whether Ios may now have keys of etcd, so that another run must be allowed to replace them.
    pub has_begun_copying: bool,
}

impl Error {
    /// Whether a store is unreachable, so that a retry may succeed.
    pub fn is_transient(&self) -> bool {
        match self {
            Error::Etcd(error) => !error.is_denial(),
            Error::NotDone(_) | Error::NoReply(_) | Error::ReplyLost(_) => true,
            _ => false,
        }
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        if error.is_compacted() { Error::Stale } else { Error::Etcd(error) }
    }
}

impl From<Conflict> for Error {
    fn from(conflict: Conflict) -> Self {
        Error::Conflict(conflict)
    }
}
