//! What the operator chooses, and the import's limits.

use alloc::string::String;
use iosdb_core::Nanos;
use iosdb_store::OPERATIONS_MAX;

/// How long the source must receive no writes before a copy is final.
pub const QUIET_PERIOD: Nanos = Nanos::secs(1);
/// The maximum number of comparisons of the two stores before a command gives up. Each copy is one comparison. In an
/// import, the limit applies separately to the initial copy and to the cutover.
pub const COMPARISONS_MAX: usize = 5;

#[derive(Clone, Debug)]
pub struct Options {
    pub existing_keys: ExistingKeys,
    /// The user as whom the driver is logged in to Ios.
    pub login: Option<String>,
    pub limits: Limits,
}

/// What an import does if Ios has keys when it starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExistingKeys {
    Reject,
    /// Replace them, if an earlier run of the import has written them and there is no conflict with that run.
    Replace,
    /// Replace them, whatever has happened since an earlier run.
    Discard,
}

/// The intervals of an import, and the sizes at which it splits its work. Only the simulator changes them.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The longest interval between two checks of both stores and of etcd's list of leases.
    pub poll_interval: Nanos,
    pub quiet_period: Nanos,
    /// The pause before another attempt to connect.
    pub reconnect_delay: Nanos,
    /// The maximum number of keys in one reply of etcd.
    pub page_keys: i64,
    /// The maximum number of writes in one request to Ios.
    pub batch_writes: usize,
    /// Copied keys and watched changes are batched into writes of up to this many bytes.
    pub batch_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            poll_interval: Nanos::secs(1),
            quiet_period: QUIET_PERIOD,
            reconnect_delay: Nanos::secs(1),
            page_keys: 1000,
            // A request has one transaction, with a condition and an operation for each write.
            batch_writes: (OPERATIONS_MAX - 1) / 2,
            // Every member accepts this size, whatever its `max_request_bytes`.
            batch_bytes: 400 << 10,
        }
    }
}
