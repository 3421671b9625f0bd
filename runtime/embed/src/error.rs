//! The errors of members and clients.

use iosdb_admin::backup::NoBackup;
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
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// An argument, a setting or a directory does not suit the call.
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Start(#[from] ServerError),
    #[error("cannot join the cluster: {0}")]
    Join(String),
    #[error("this member has stopped: {0}")]
    Stopped(String),
    #[error("this member has no state to show yet, or too many local reads wait")]
    NotReady,
    #[error("the state has more than its quota of {0} bytes; shrink it, or raise `max_state_bytes` or `memory`")]
    Full(u64),
    #[error(transparent)]
    Request(CallError),
    #[error("done, but {0}")]
    Reply(#[from] ReplyError),
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error("{0}")]
    Backup(String),
    /// The checks that have failed, each with its reason.
    #[error("{0}")]
    Unhealthy(String),
}

impl From<NoBackup> for Error {
    fn from(why: NoBackup) -> Self {
        Self::Backup(why.to_string())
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

    pub(crate) fn invalid(why: impl fmt::Display) -> Self {
        Self::Invalid(why.to_string())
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

/// `unwrap`, and a `main` that returns an error, print this form. It should give the same advice.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
