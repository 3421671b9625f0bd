//! The errors of calls, with gRPC's status codes and etcd's error texts.
//!
//! Clients compare the whole text of an error, so these texts must not change.

pub(crate) use crate::code::Code;
use crate::rejections::{Limit, REJECTIONS_METRIC};
use bytes::Bytes;
use iosdb_core::{
    Revision,
    client::{Outcome, WhyNotDone},
    message::{AlarmKind, Rejection},
    permissions::Denial,
};
use iosdb_store::{ExecutionError, ReplyError, auth::AuthError};
use std::borrow::Cow;

/// The reason why a call has failed.
#[derive(Clone, Debug)]
pub(crate) struct Error {
    pub kind: Kind,
    pub code: Code,
    pub text: Cow<'static, str>,
    /// The limit that caused the error, if any.
    pub limit: Option<Limit>,
}

/// The errors that the gateway itself reacts to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    RequestTooLarge,
    LeaseNotFound,
    Learner,
    Denied,
    TooManyRequests,
    /// The call has ended before the cluster responded to its request.
    NoResponse,
    /// This member cannot serve the call, and the client should retry at another member.
    Rejected,
    Other,
}

impl Error {
    const fn new(code: Code, text: &'static str) -> Self {
        Self { kind: Kind::Other, code, text: Cow::Borrowed(text), limit: None }
    }

    pub fn with_text(code: Code, text: impl Into<String>) -> Self {
        Self { kind: Kind::Other, code, text: Cow::Owned(text.into()), limit: None }
    }

    pub const fn with_kind(mut self, kind: Kind) -> Self {
        self.kind = kind;
        self
    }

    /// Tags the error with the limit that caused it. The text is unchanged, because clients match on it.
    pub const fn with_limit(mut self, limit: Limit) -> Self {
        self.limit = Some(limit);
        self
    }

    /// The error for exceeding a limit that has no equivalent error in etcd. The text names the limit, and the metric
    /// that counts such rejections.
    pub fn limit_exceeded(code: Code, limit: Limit, details: impl std::fmt::Display) -> Self {
        Self::with_text(code, format!("limit `{}` in `{REJECTIONS_METRIC}`: {details}", limit.name())).with_limit(limit)
    }

    pub fn reply_too_long(limit: Limit, bytes_max: usize) -> Self {
        let details =
            format!("the reply needs more than {} MiB; set a limit to read fewer keys at once", bytes_max >> 20);
        Self::limit_exceeded(ResourceExhausted, limit, details)
    }

    /// The error for a write that has taken effect, but whose results cannot be read. Clients must treat it like a
    /// timeout: as an unknown outcome.
    pub fn results_lost(cause: &Error) -> Self {
        let text = format!("the request was executed, but its results are lost: {}", cause.text);
        Self { limit: cause.limit, ..Self::with_text(Unavailable, text) }
    }

    /// Whether this is an authentication or authorization error.
    pub fn is_denial(&self) -> bool {
        self.kind == Kind::Denied
    }

    /// The error for a message with more than `limit` bytes.
    pub fn message_too_long(length: usize, limit: usize) -> Self {
        Self::with_text(ResourceExhausted, format!("grpc: received message larger than max ({length} vs. {limit})"))
            .with_limit(Limit::MaxRequestBytes)
    }
}

use Code::{FailedPrecondition, InvalidArgument, NotFound, OutOfRange, ResourceExhausted, Unavailable, Unimplemented};

pub(crate) const EMPTY_KEY: Error = Error::new(InvalidArgument, "etcdserver: key is not provided");
pub(crate) const KEY_NOT_FOUND: Error = Error::new(InvalidArgument, "etcdserver: key not found");
pub(crate) const VALUE_PROVIDED: Error = Error::new(InvalidArgument, "etcdserver: value is provided");
pub(crate) const LEASE_PROVIDED: Error = Error::new(InvalidArgument, "etcdserver: lease is provided");
pub(crate) const TOO_MANY_OPERATIONS: Error =
    Error::new(InvalidArgument, "etcdserver: too many operations in txn request").with_limit(Limit::MaxTxnOps);
pub(crate) const DUPLICATE_KEY: Error = Error::new(InvalidArgument, "etcdserver: duplicate key given in txn request");
pub(crate) const BAD_SORT: Error = Error::new(InvalidArgument, "etcdserver: invalid sort option");
pub(crate) const REQUEST_TOO_LARGE: Error =
    Error::new(InvalidArgument, "etcdserver: request is too large").with_kind(Kind::RequestTooLarge);
pub(crate) const COMPACTED: Error = Error::new(OutOfRange, "etcdserver: mvcc: required revision has been compacted");
pub(crate) const FUTURE_REVISION: Error =
    Error::new(OutOfRange, "etcdserver: mvcc: required revision is a future revision");
pub(crate) const NO_SPACE: Error = Error::new(ResourceExhausted, "etcdserver: mvcc: database space exceeded");
pub(crate) const CORRUPT: Error = Error::new(Code::DataLoss, "etcdserver: corrupt cluster");
pub(crate) const LEASE_NOT_FOUND: Error =
    Error::new(NotFound, "etcdserver: requested lease not found").with_kind(Kind::LeaseNotFound);
pub(crate) const LEASE_EXISTS: Error = Error::new(FailedPrecondition, "etcdserver: lease already exists");
pub(crate) const TTL_TOO_LARGE: Error = Error::new(OutOfRange, "etcdserver: too large lease TTL");
pub(crate) const TOO_MANY_REQUESTS: Error =
    Error::new(ResourceExhausted, "etcdserver: too many requests").with_kind(Kind::TooManyRequests);
// jetcd closes a watcher for good after most other codes.
pub(crate) const TOO_MANY_STREAMS_WITHOUT_USER: Error =
    Error::new(Unavailable, "too many streams from this address have no valid token; log in, and try again")
        .with_kind(Kind::TooManyRequests);
pub(crate) const ONLY_MONITORING: Error = Error::new(
    Code::PermissionDenied,
    "this address serves only health checks and metrics; use the member's client address",
);
pub(crate) const NO_LEADER: Error = Error::new(Unavailable, "etcdserver: no leader").with_kind(Kind::NoResponse);
pub(crate) const CATCHING_UP: Error =
    Error::new(Unavailable, "this member is catching up with the leader; retry at another member")
        .with_kind(Kind::Rejected);
pub(crate) const SNAPSHOT_WOULD_BE_STALE: Error = Error::new(
    Unavailable,
    "this member is behind the leader, so its snapshot would lack recent writes; retry at another member",
)
.with_kind(Kind::Rejected);
pub(crate) const SNAPSHOT_STALLED: Error = Error::new(
    Unavailable,
    "this member makes no progress with its snapshot; check its disk, or retry at another member",
)
.with_kind(Kind::Rejected);
// After this error, etcd's Go client repeats the request at its next endpoint, even if the request is a write. So
// return it only for calls that have had no effect.
pub(crate) const NO_CONNECTION: Error =
    Error::new(Unavailable, "there is no connection available").with_kind(Kind::Rejected);
pub(crate) const LEADER_CHANGED: Error = Error::new(Unavailable, "etcdserver: leader changed");
pub(crate) const NOT_LEADER: Error = Error::new(FailedPrecondition, "etcdserver: not leader");
pub(crate) const BAD_TRANSFEREE: Error = Error::new(FailedPrecondition, "etcdserver: bad leader transferee");
pub(crate) const TIMED_OUT: Error =
    Error::new(Unavailable, "etcdserver: request timed out").with_kind(Kind::NoResponse);
pub(crate) const STOPPED: Error = Error::new(Unavailable, "etcdserver: server stopped");
pub(crate) const AUTH_NOT_ENABLED: Error = Error::new(FailedPrecondition, "etcdserver: authentication is not enabled");
// After either of the next two errors, etcd's Go client logs in again and repeats the request, even if it is a write.
// So return these errors only for requests that were not executed.
pub(crate) const NO_USER: Error = Error::new(InvalidArgument, "etcdserver: user name is empty").with_kind(Kind::Denied);
pub(crate) const INVALID_TOKEN: Error =
    Error::new(Code::Unauthenticated, "etcdserver: invalid auth token").with_kind(Kind::Denied);
pub(crate) const PERMISSION_DENIED: Error =
    Error::new(Code::PermissionDenied, "etcdserver: permission denied").with_kind(Kind::Denied);
pub(crate) const AUTH_FAILED: Error =
    Error::new(InvalidArgument, "etcdserver: authentication failed, invalid user ID or password");
pub(crate) const INVALID_AUTH_MANAGEMENT: Error = Error::new(InvalidArgument, "etcdserver: invalid auth management");
pub(crate) const EMPTY_ROLE: Error = Error::new(InvalidArgument, "etcdserver: role name is empty");
pub(crate) const NO_PERMISSION: Error = Error::new(InvalidArgument, "etcdserver: permission not given");
pub(crate) const PASSWORD_IN_PLAIN_TEXT: Error = Error::new(
    Code::PermissionDenied,
    "this address has no TLS, so it accepts passwords only from the member's own machine",
);
pub(crate) const PASSWORD_TOO_LONG: Error = Error::new(InvalidArgument, "a password has at most 1024 bytes");
// The next three errors concern elections among clients, not the leader of the cluster.
pub(crate) const NO_LEADER_ELECTED: Error = Error::new(Code::Unknown, "election: no leader");
pub(crate) const NOT_ELECTED: Error = Error::new(Code::Unknown, "election: not leader");
pub(crate) const MISSING_LEADER_KEY: Error = Error::new(Code::Unknown, "\"leader\" field must be provided");
pub(crate) const SESSION_EXPIRED: Error = Error::new(Code::Unknown, "mutex: session is expired");
pub(crate) const CANCELLED: Error = Error::new(Code::Cancelled, "cancelled by the client").with_kind(Kind::NoResponse);
pub(crate) const UNKNOWN_METHOD: Error = Error::new(Unimplemented, "this method is not served");
pub(crate) const SORT_IN_RANGE_STREAM: Error =
    Error::new(Unimplemented, "RangeStream does not support custom sort orders");
pub(crate) const FILTER_IN_RANGE_STREAM: Error =
    Error::new(Unimplemented, "RangeStream does not support revision filters");
pub(crate) const UNKNOWN_SERVICE: Error = Error::new(NotFound, "unknown service");
pub(crate) const PATH_NOT_FOUND: Error = Error::new(NotFound, "Not Found");
pub(crate) const BAD_HOST_HEADER: Error =
    Error::new(InvalidArgument, "an HTTP/1.1 request must have exactly one Host header");
pub(crate) const METHOD_NOT_ALLOWED: Error = Error::new(Unimplemented, "Method Not Allowed");
pub(crate) const MEMBER_NOT_FOUND: Error = Error::new(NotFound, "etcdserver: member not found");
pub(crate) const PEER_URL_EXISTS: Error = Error::new(FailedPrecondition, "etcdserver: Peer URLs already exists");
pub(crate) const BAD_MEMBER_URLS: Error = Error::new(InvalidArgument, "etcdserver: given member URLs are invalid");
pub(crate) const LEARNER_NOT_READY: Error =
    Error::new(FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader");
pub(crate) const TOO_MANY_LEARNERS: Error =
    Error::new(FailedPrecondition, "etcdserver: too many learner members in cluster");
pub(crate) const NOT_LEARNER: Error = Error::new(FailedPrecondition, "etcdserver: can only promote a learner member");
pub(crate) const NOT_SUPPORTED_FOR_LEARNER: Error =
    Error::new(Unavailable, "etcdserver: rpc not supported for learner").with_kind(Kind::Learner);
pub(crate) const BAD_MESSAGE: Error = Error::new(Code::Internal, "the message cannot be decoded");
pub(crate) const MISSING_REQUEST: Error = Error::new(Code::Internal, "the call has no request");
pub(crate) const UNEXPECTED_COMPRESSION: Error =
    Error::new(Code::Internal, "grpc: compressed flag set with identity or empty encoding");
pub(crate) const INCOMPLETE_MESSAGE: Error = Error::new(Code::Internal, "the call ends in the middle of a message");
pub(crate) const SNAPSHOT_DROPPED: Error = Error::new(
    Unavailable,
    "the member has dropped this snapshot, because it needs the space or has found corruption; try again",
);
pub(crate) const UNEXPECTED_REPLY: Error = Error::new(Code::Internal, "the store's reply does not match the request");

impl From<ExecutionError> for Error {
    fn from(error: ExecutionError) -> Self {
        match error {
            ExecutionError::DuplicateKey(_) => DUPLICATE_KEY,
            ExecutionError::KeyNotFound(_) => KEY_NOT_FOUND,
            ExecutionError::LeaseNotFound(_) => LEASE_NOT_FOUND,
            ExecutionError::LeaseExists(_) => LEASE_EXISTS,
            ExecutionError::Compacted(_) => COMPACTED,
            ExecutionError::TimeTooOld(_) | ExecutionError::DoubtfulTime(_) => {
                Error::with_text(OutOfRange, error.to_string())
            }
            ExecutionError::FutureRevision(_) => FUTURE_REVISION,
            ExecutionError::TooLarge => REQUEST_TOO_LARGE.with_limit(Limit::RequestKeys),
            ExecutionError::Full(_) => NO_SPACE.with_limit(Limit::MaxStateBytes),
            ExecutionError::OverQuota(..) | ExecutionError::TooManyLeases(_) => {
                Error::limit_exceeded(ResourceExhausted, Limit::User, error)
            }
            ExecutionError::Malformed | ExecutionError::NotANumber(_) | ExecutionError::Overflow(_) => {
                Error::with_text(Code::Internal, error.to_string())
            }
        }
    }
}

impl From<ReplyError> for Error {
    fn from(error: ReplyError) -> Self {
        match error {
            ReplyError::Rejected(error) => error.into(),
            ReplyError::Unexpected => UNEXPECTED_REPLY,
        }
    }
}

impl From<AuthError> for Error {
    fn from(error: AuthError) -> Self {
        let text = match error {
            AuthError::NoRootUser => "etcdserver: root user does not exist",
            AuthError::NoRootRole => "etcdserver: root user does not have root role",
            AuthError::UserExists => "etcdserver: user name already exists",
            AuthError::UserNotFound => "etcdserver: user name not found",
            AuthError::RoleExists => "etcdserver: role name already exists",
            AuthError::RoleNotFound => "etcdserver: role name not found",
            AuthError::RoleNotGranted => "etcdserver: role is not granted to the user",
            AuthError::PermissionNotGranted => "etcdserver: permission is not granted to the role",
            AuthError::NotEnabled => return AUTH_NOT_ENABLED,
            AuthError::RootIsNeeded | AuthError::InvalidRange => return INVALID_AUTH_MANAGEMENT,
            AuthError::InvalidToken => return AUTH_FAILED,
            AuthError::BuiltInRole
            | AuthError::InvalidName
            | AuthError::TooLarge
            | AuthError::QuotaNotFound
            | AuthError::InvalidTokenTtl
            | AuthError::NestedQuota
            | AuthError::RootHasNoLimits => {
                return Error::with_text(InvalidArgument, error.to_string());
            }
        };
        Error::new(FailedPrecondition, text)
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::NotLeader { .. } | Rejection::NotReady | Rejection::NoData => NO_LEADER,
            Rejection::Overloaded { .. } => TOO_MANY_REQUESTS.with_limit(Limit::Overload),
            Rejection::TooLarge { .. } => REQUEST_TOO_LARGE.with_limit(Limit::MaxRequestBytes),
            Rejection::Full { .. } => NO_SPACE.with_limit(Limit::MaxStateBytes),
            Rejection::NoStorage | Rejection::Alarm(AlarmKind::NoSpace) => NO_SPACE,
            Rejection::Alarm(AlarmKind::Corrupt) => CORRUPT,
            Rejection::Compacted { .. } => COMPACTED,
            Rejection::RateLimited { .. } | Rejection::TooManyWatches { .. } => {
                Error::limit_exceeded(ResourceExhausted, Limit::User, rejection)
            }
            Rejection::Denied(Denial::NoUser) => NO_USER,
            Rejection::Denied(Denial::Credentials) => INVALID_TOKEN,
            Rejection::Denied(Denial::Forbidden | Denial::ForbiddenBecause(_)) => PERMISSION_DENIED,
            Rejection::Deposed { .. } | Rejection::Expired | Rejection::Stale => TIMED_OUT,
            Rejection::Invalid(_) | Rejection::NotServed { .. } => {
                Error::with_text(InvalidArgument, rejection.to_string())
            }
            Rejection::NoTransfer(_) | Rejection::NoChange(_) => {
                Error::with_text(FailedPrecondition, rejection.to_string())
            }
        }
    }
}

impl From<WhyNotDone> for Error {
    fn from(reason: WhyNotDone) -> Self {
        match reason {
            WhyNotDone::QueueFull { .. } => TOO_MANY_REQUESTS.with_limit(Limit::Overload),
            WhyNotDone::Refused(rejection) | WhyNotDone::Deadline { last: Some(rejection) } => rejection.into(),
            WhyNotDone::Deadline { last: None } => TIMED_OUT,
            WhyNotDone::OtherCluster(_) | WhyNotDone::Closed => STOPPED,
        }
    }
}

/// Converts an outcome to the revision and the store's reply. An unknown outcome becomes a timeout error, because the
/// request may have taken effect.
pub(crate) fn result_of(outcome: Outcome) -> Result<(Revision, Bytes), Error> {
    match outcome {
        Outcome::Done { revision, reply } => Ok((revision, reply)),
        Outcome::NotDone { reason } => Err(reason.into()),
        Outcome::Unknown { .. } => Err(TIMED_OUT),
    }
}
