//! The limits that can cause a rejection, and their names in errors and metrics.

/// The metric that counts rejections by their [`Limit`].
pub const REJECTIONS_METRIC: &str = "ios_limit_refusals_total";

/// An operator-visible limit that can make a call or a watch fail.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Limit {
    CallsMax,
    ClientsMax,
    ClientsMemory,
    MaxRequestBytes,
    MaxStateBytes,
    MaxTxnOps,
    /// A queue in the node or in the gateway's session pool is full.
    Overload,
    /// A reply is longer than the longest message that gRPC allows.
    ReplyBytes,
    /// The number of keys that one request may visit.
    RequestKeys,
    /// A per-user limit or a prefix quota.
    User,
}

/// The number of rejections for each limit, in the order of [`Limit::ALL`].
pub type Rejections = [u64; Limit::ALL.len()];

impl Limit {
    /// All limits, in declaration order.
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

    /// The label in [`REJECTIONS_METRIC`]. A limit that is controlled by a single setting has that setting's name.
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
