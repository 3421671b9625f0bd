//! The limits at which clients are refused, by the names that errors and metrics use.

/// The metric that counts refusals by their [`Limit`].
pub const REFUSALS_METRIC: &str = "ios_limit_refusals_total";

/// A limit at which a call or a watch fails, as an operator knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Limit {
    CallsMax,
    ClientsMax,
    ClientsMemory,
    MaxRequestBytes,
    MaxStateBytes,
    MaxTxnOps,
    /// A queue of the node, or of the sessions with it, is full.
    Overload,
    /// The length of a message in gRPC.
    ReplyBytes,
    /// The keys that one request may visit.
    RequestKeys,
    /// A limit of a user, or the quota of a prefix.
    User,
}

/// The number of refusals at each limit, in the order of [`Limit::ALL`].
pub type Refusals = [u64; Limit::ALL.len()];

impl Limit {
    /// In the order of their declaration.
    pub const ALL: [Self; 10] = [
        Self::CallsMax,
        Self::ClientsMax,
        Self::ClientsMemory,
        Self::MaxRequestBytes,
        Self::MaxStateBytes,
        Self::MaxTxnOps,
        Self::Overload,
        Self::ReplyBytes,
        Self::RequestKeys,
        Self::User,
    ];

    /// The label in [`REFUSALS_METRIC`]. It is the name of the setting, if one setting decides the limit.
    pub fn name(self) -> &'static str {
        match self {
            Self::CallsMax => "calls_max",
            Self::ClientsMax => "clients_max",
            Self::ClientsMemory => "clients_memory",
            Self::MaxRequestBytes => "max_request_bytes",
            Self::MaxStateBytes => "max_state_bytes",
            Self::MaxTxnOps => "max_txn_ops",
            Self::Overload => "overload",
            Self::ReplyBytes => "reply_bytes",
            Self::RequestKeys => "request_keys",
            Self::User => "user",
        }
    }
}
