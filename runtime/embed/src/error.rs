//! The errors of members and clients.

use iosdb_admin::backup::SnapshotSourceError;
use iosdb_config::ConfigError;
use iosdb_core::{client::WhyNotDone, message::Rejection};
use iosdb_engine_client::{CallError, ChangeError, Effect};
use iosdb_server::ServerError;
use iosdb_typed::ReplyError;
use std::fmt;

/// Why a call has failed. [`Error::effect`] says whether it is safe to repeat.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The configuration file cannot be read or is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// An argument, a setting or a data directory is not valid for the call.
    #[error("{0}")]
    Invalid(String),
    /// The member could not start, for example because it cannot open its data directory or its ports.
    #[error(transparent)]
    Start(#[from] ServerError),
    /// The member could not join the cluster, or did not become a voter in time.
    #[error("cannot join the cluster: {0}")]
    Join(String),
    /// This member has stopped. The text gives the reason.
    #[error("this member has stopped: {0}")]
    Stopped(String),
    /// A local query was not run, because the member has no state yet, or too many local queries are waiting.
    #[error("this member has not loaded its state yet, or too many local queries are waiting. Try again later")]
    NotReady,
    /// The command was rejected because the state is above its quota. Contains the quota in bytes.
    #[error(
        "the state is larger than its quota of {0} bytes. Delete some data, or raise `max_state_bytes` or `memory`"
    )]
    Full(u64),
    /// The cluster rejected the request, or did not respond in time.
    #[error(transparent)]
    Request(CallError),
    /// The request was executed, but its reply is not available.
    #[error("the request was executed, but {0}")]
    Reply(#[from] ReplyError),
    /// Reading or changing the membership failed.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// A backup could not be taken or read.
    #[error("{0}")]
    Backup(String),
    /// The member is not ready or not healthy. The text lists the failed checks, each with its reason.
    #[error("{0}")]
    Unhealthy(String),
}

impl From<SnapshotSourceError> for Error {
    fn from(reason: SnapshotSourceError) -> Self {
        Self::Backup(reason.to_string())
    }
}

impl Error {
    /// Whether the command, or the change of members, was executed.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Request(error) => error.effect(),
            Self::Reply(_) => Effect::Done,
            Self::Change(ChangeError::Unknown(_)) | Self::Join(_) => Effect::Unknown,
            _ => Effect::NotDone,
        }
    }

    pub(crate) fn invalid(reason: impl fmt::Display) -> Self {
        Self::Invalid(reason.to_string())
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        match error {
            CallError::NotDone(WhyNotDone::Refused(Rejection::Full { limit })) => Self::Full(limit),
            other => Self::Request(other),
        }
    }
}

/// Prints the same message as `Display`, with its hints, because `unwrap` and a `main` that returns an error use
/// `Debug`.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
