//! The errors of calls to the store. Each error also tells whether the failed request took effect.

use iosdb_core::client::{WhyNotDone, WhyUnknown};
use iosdb_store::{BriefReply, ExecutionError};
use std::{fmt, io};

/// The reason why a call has failed. [`StoreError::effect`] says whether it is safe to retry.
#[derive(Debug)]
#[non_exhaustive]
pub enum StoreError {
    /// No member accepted the request, for example because of a timeout, overload or a size limit.
    NotDone(WhyNotDone),
    /// No member answered in time. The text lists the connection errors by address.
    Unreachable(String),
    /// The store refused the request, for example because its lease has expired.
    Refused(ExecutionError),
    /// An argument is invalid, so nothing was sent.
    Invalid(String),
    /// A lock, a semaphore's permit, an election's leadership or a lease was not obtained. The text gives the reason.
    NotObtained(String),
    /// This client is no longer the leader of the election. A value that it was proclaiming may have been written.
    LeadershipLost,
    /// The operating system denied the client a resource, such as a thread.
    Io(io::Error),
    /// The request was sent, but its answer did not arrive.
    Unknown(WhyUnknown),
    /// The client's background thread has failed while the request was in progress.
    Stopped,
    /// The answer does not match the request: the cluster replicates a service other than the store.
    UnexpectedReply,
    /// The original reply did not arrive, and it was too long for the cluster to cache. So when the client sent the
    /// request again, it got only this summary.
    ReplyLost(BriefReply),
}

/// What a failed call has done to the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// The request has no effect, now or later. A retry is safe.
    NotDone,
    /// The request was executed exactly once. Only its results are missing.
    Done,
    /// The request may have been executed, or may be executed later, but at most once. Before retrying, read the key to
    /// find out, or make the write conditional.
    Unknown,
}

impl StoreError {
    /// Whether the request was executed.
    pub fn effect(&self) -> Effect {
        match self {
            Self::NotDone(_)
            | Self::Unreachable(_)
            | Self::Refused(_)
            | Self::Invalid(_)
            | Self::NotObtained(_)
            | Self::Io(_)
            | Self::ReplyLost(BriefReply::Refused) => Effect::NotDone,
            Self::ReplyLost(BriefReply::Done { .. }) => Effect::Done,
            Self::Unknown(_) | Self::LeadershipLost | Self::Stopped | Self::UnexpectedReply => Effect::Unknown,
        }
    }

    pub(crate) const CLOSED: Self = Self::NotDone(WhyNotDone::Closed);
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotDone(why) => write!(f, "not done: {why}"),
            Self::Unreachable(errors) => write!(f, "not done: no member answered in time; {errors}"),
            Self::Refused(why) => write!(f, "not done: {why}"),
            Self::Invalid(why) => write!(f, "not done: {why}"),
            Self::NotObtained(why) => write!(f, "not obtained: {why}"),
            Self::LeadershipLost => f.write_str("the lock or the leadership is lost, and another client may have it"),
            Self::Io(error) => write!(f, "not done: {error}"),
            Self::Unknown(why) => write!(f, "outcome unknown: {why}"),
            Self::Stopped => f.write_str("outcome unknown: the client's background thread has failed"),
            Self::UnexpectedReply => f.write_str("unexpected answer: is this a cluster with a key-value store?"),
            Self::ReplyLost(summary) => summary.fmt(f),
        }
    }
}

impl std::error::Error for StoreError {}
