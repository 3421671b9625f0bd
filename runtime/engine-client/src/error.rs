//! The errors of calls to a service. Each error also tells whether the failed request took effect.

use crate::member_error::MemberErrors;
use iosdb_core::client::{WhyNotDone, WhyUnknown};
use std::io;

/// The reason why a call has no reply. [`CallError::effect`] says whether it is safe to retry.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// No member accepted the request, for example because of a timeout, overload or a size limit.
    #[error("not done: {0}")]
    NotDone(WhyNotDone),
    /// No member responded in time. Contains the errors of the failed connections.
    #[error("not done: no member responded in time; {0}")]
    Unreachable(MemberErrors),
    /// No member has ever responded, and every address fails [permanently](crate::MemberError::is_permanent).
    #[error("not done: {0}")]
    Misconfigured(MemberErrors),
    /// An argument is invalid, so nothing was sent.
    #[error("not done: {0}")]
    Invalid(String),
    /// The operating system denied the client a resource, such as a thread.
    #[error("not done: {0}")]
    Io(io::Error),
    /// The request was sent, but its reply did not arrive.
    #[error("outcome unknown: {0}")]
    Unknown(WhyUnknown),
    /// The client's background thread has failed while the request was in progress.
    #[error("outcome unknown: the client's background thread has failed")]
    Stopped,
}

/// What a failed call has done to the state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// The request has no effect, now or later. A retry is safe.
    NotDone,
    /// The request was executed exactly once. Only its results are missing.
    Done,
    /// The request may have been executed, or may be executed later, but at most once. Before retrying, read the state
    /// to find out, or make the write conditional.
    Unknown,
}

impl CallError {
    /// Whether the request was executed.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Unknown(_) | Self::Stopped => Effect::Unknown,
            Self::NotDone(_) | Self::Unreachable(_) | Self::Misconfigured(_) | Self::Invalid(_) | Self::Io(_) => {
                Effect::NotDone
            }
        }
    }

    pub(crate) const CLOSED: Self = Self::NotDone(WhyNotDone::Closed);
}
