//! etcd's protocol tells errors apart only by their texts. This file converts each text to a type.
//!
//! The texts are not taken from the gateway, so that a run fails if the gateway changes one that clients rely on.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    NoLeader,
    /// The member cannot serve, and tells the client to retry the call at another member.
    RetryElsewhere,
    TimedOut,
    TooManyRequests,
    Learner,
    NoSpace,
    TooLarge,
    Corrupt,
    NoUser,
    InvalidToken,
    Denied,
    WrongPassword,
    AuthNotEnabled,
    Compacted,
    FutureRevision,
    ReplyTooLong,
    EventsTooLong,
    KeyNotFound,
    LeaseNotFound,
    SessionExpired,
    NotElected,
    NobodyElected,
    UnknownMember,
    EmptyKey,
    ValueProvided,
    LeaseProvided,
    InvalidSort,
    DuplicateKey,
    TtlTooLarge,
    InvalidUrls,
    UnspecifiedHost,
    InvalidIp,
    UserLimit,
    Browser,
    TooManyOperations,
    NoRoomForBackup,
    /// A stream has closed normally, or the `Timeout::After` of a call has expired.
    CallClosed,
    Other,
}

impl Reason {
    /// The reason in an error message, or in the cancellation of a watch.
    pub fn of(text: &str) -> Self {
        match text {
            "etcdserver: no leader" => Self::NoLeader,
            "there is no connection available" => Self::RetryElsewhere,
            _ if text.ends_with("retry at another member") => Self::RetryElsewhere,
            "etcdserver: request timed out" => Self::TimedOut,
            "etcdserver: too many requests" => Self::TooManyRequests,
            "etcdserver: rpc not supported for learner" => Self::Learner,
            "etcdserver: mvcc: database space exceeded" => Self::NoSpace,
            text if text.starts_with("etcdserver: request is too large") => Self::TooLarge,
            "etcdserver: corrupt cluster" => Self::Corrupt,
            "etcdserver: user name is empty" => Self::NoUser,
            "etcdserver: invalid auth token" => Self::InvalidToken,
            _ if text.starts_with("limit `user") => Self::UserLimit,
            _ if text.contains("a browser") || text.starts_with("a web page") => Self::Browser,
            _ => REASONS_BY_SUFFIX
                .iter()
                .find(|(ending, _)| text.ends_with(ending))
                .map_or(Self::Other, |(_, reason)| *reason),
        }
    }

    pub fn is_denial(self) -> bool {
        matches!(self, Self::NoUser | Self::InvalidToken | Self::Denied)
    }

    /// Whether a write that fails for this reason never takes effect. Any call may fail in this way.
    pub fn is_rejection(self) -> bool {
        use Reason::*;
        self.is_denial()
            || matches!(self, NoLeader | RetryElsewhere)
            || matches!(self, TooManyRequests | Learner | NoSpace | TooLarge | Corrupt | UserLimit)
    }
}

/// The reasons that are recognized by the end of the error message.
const REASONS_BY_SUFFIX: &[(&str, Reason)] = &[
    ("etcdserver: user name is empty", Reason::Denied),
    ("etcdserver: invalid auth token", Reason::Denied),
    ("etcdserver: permission denied", Reason::Denied),
    ("invalid user ID or password", Reason::WrongPassword),
    ("is not enabled", Reason::AuthNotEnabled),
    ("required revision has been compacted", Reason::Compacted),
    ("required revision is a future revision", Reason::FutureRevision),
    ("set a limit to read fewer keys at once", Reason::ReplyTooLong),
    ("set a prefix, or use `ios lock ls`", Reason::ReplyTooLong),
    ("raise `memory`", Reason::EventsTooLong),
    ("key not found", Reason::KeyNotFound),
    ("requested lease not found", Reason::LeaseNotFound),
    ("session is expired", Reason::SessionExpired),
    ("election: not leader", Reason::NotElected),
    ("election: no leader", Reason::NobodyElected),
    ("member not found", Reason::UnknownMember),
    ("key is not provided", Reason::EmptyKey),
    ("value is provided", Reason::ValueProvided),
    ("lease is provided", Reason::LeaseProvided),
    ("invalid sort option", Reason::InvalidSort),
    ("duplicate key given in txn request", Reason::DuplicateKey),
    ("too many operations in txn request", Reason::TooManyOperations),
    ("or free space on this member's disk", Reason::NoRoomForBackup),
    ("too large lease TTL", Reason::TtlTooLarge),
    ("URLs are invalid", Reason::InvalidUrls),
    ("nobody can connect to it", Reason::UnspecifiedHost),
    ("four numbers up to 255", Reason::InvalidIp),
];
