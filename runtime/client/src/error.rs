//! The errors of calls to the store. Each error also tells whether the failed request took effect.

use iosdb_core::client::{WhyNotDone, WhyUnknown};
use iosdb_engine_client::{CallError, Effect, MemberErrors};
use iosdb_store::{ExecutionError, ReplySummary};
use std::io;

/// The reason why a call has failed. [`StoreError::effect`] says whether it is safe to retry.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// No member accepted the request, for example because of a timeout, overload or a size limit.
    #[error("not done: {0}")]
    NotDone(WhyNotDone),
    /// No member responded in time.
    #[error("not done: no member responded in time; {0}")]
    Unreachable(MemberErrors),
    /// No member has ever responded, and every address fails [permanently](crate::MemberError::is_permanent). The call
    /// has not waited for its timeout.
    #[error("not done: {0}")]
    Misconfigured(MemberErrors),
    /// The store rejected the request, for example because its lease has expired.
    #[error("not done: {0}")]
    Refused(ExecutionError),
    /// An argument is invalid, so nothing was sent.
    #[error("not done: {0}")]
    Invalid(String),
    /// A lock, a semaphore's permit, an election's leadership or a lease was not obtained.
    #[error("not obtained: {0}")]
    NotObtained(WhyNotObtained),
    /// This client is no longer the leader of the election. A value that it was proclaiming may have been written.
    #[error("the lock or the leadership is lost, and another client may hold it now")]
    LeadershipLost,
    /// The operating system denied the client a resource, such as a thread.
    #[error("not done: {0}")]
    Io(io::Error),
    /// The request was sent, but its reply did not arrive.
    #[error("outcome unknown: {0}")]
    Unknown(WhyUnknown),
    /// The client's background thread has failed while the request was in progress.
    #[error("outcome unknown: the client's background thread has failed")]
    Stopped,
    /// The reply does not match the request: the cluster replicates a service other than the store.
    #[error("unexpected response: is this a cluster with a key-value store?")]
    UnexpectedReply,
    /// The original reply did not arrive, and it was too long for the cluster to cache. So when the client sent the
    /// request again, it got only this summary.
    #[error("{0}")]
    ReplyLost(ReplySummary),
}

/// Why a lock, a permit, a leadership or a lease was not obtained.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WhyNotObtained {
    /// The wait timed out while another client was ahead in the queue.
    #[error("timed out: \"{}\" is ahead", predecessor.escape_ascii())]
    Busy {
        /// The key of the client that was ahead.
        predecessor: Vec<u8>,
    },
    /// The wait timed out while requests were failing. The text describes the last failure.
    #[error("timed out: {0}")]
    RequestsFailed(String),
    /// The cluster did not respond in time.
    #[error("the cluster did not respond in time")]
    NoAnswer,
    /// The lock or lease was granted, but it was lost before the caller could use it.
    #[error("it was lost again before this program could use it")]
    Lost,
    /// Waiting does not help, for example because other keys use the name.
    #[error("{0}")]
    Impossible(String),
}

impl StoreError {
    /// Whether the request was executed.
    pub fn effect(&self) -> Effect {
        match self {
            Self::NotDone(_)
            | Self::Unreachable(_)
            | Self::Misconfigured(_)
            | Self::Refused(_)
            | Self::Invalid(_)
            | Self::NotObtained(_)
            | Self::Io(_)
            | Self::ReplyLost(ReplySummary::Refused) => Effect::NotDone,
            Self::ReplyLost(ReplySummary::Done { .. }) => Effect::Done,
            Self::Unknown(_) | Self::LeadershipLost | Self::Stopped | Self::UnexpectedReply => Effect::Unknown,
        }
    }

    pub(crate) const CLOSED: Self = Self::NotDone(WhyNotDone::Closed);
}

impl From<CallError> for StoreError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::NotDone(reason) => Self::NotDone(reason),
            CallError::Unreachable(errors) => Self::Unreachable(errors),
            CallError::Misconfigured(errors) => Self::Misconfigured(errors),
            CallError::Invalid(reason) => Self::Invalid(reason),
            CallError::Io(error) => Self::Io(error),
            CallError::Unknown(reason) => Self::Unknown(reason),
            CallError::Stopped => Self::Stopped,
        }
    }
}
