//! What a request needs, and why a caller is refused. The [service](crate::service::Service::authorize) decides.

use core::{fmt, num::NonZeroU32};
use serde::{Deserialize, Serialize};

/// How the audit log names a request that is refused before its payload counts.
pub(crate) const USE_OF_SESSION: &str = "use of a session";

/// A right that does not depend on keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Right {
    /// Every known user has this right.
    User,
    /// To read reports and metrics.
    Monitor,
    /// To copy the whole state. It includes [`Right::Monitor`], by which a client chooses the member to copy.
    Backup,
    /// To change the members, the settings and the leader. It includes [`Right::Monitor`].
    Operate,
    /// To do everything.
    Root,
}

/// What a caller wants to do. The bytes are encoded by the service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action<'a> {
    /// A read or a write.
    Request(&'a [u8]),
    Watch(&'a [u8]),
    Use(Right),
}

/// The reason why a caller may not do something.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Denial {
    /// The caller has presented no credentials.
    NoUser,
    /// The password or token is wrong, or no longer valid.
    Credentials,
    /// The user lacks a right.
    Forbidden,
}

impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Denial::NoUser => "authentication is on, and the request has no user; with ios, add --user NAME",
            Denial::Credentials => "the user name, password or token is wrong, or no longer valid",
            Denial::Forbidden => "permission denied; `ios user show NAME` lists the rights of a user",
        })
    }
}

/// Whether a service checks its callers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AuthStatus {
    pub is_enabled: bool,
    /// The number of changes of users, roles and `is_enabled` so far.
    pub revision: u64,
}

/// The limits that an administrator has set for a user. `None` means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UserLimits {
    /// Reads, writes and new watches at each member. Refreshes of leases and sessions count only in a flood.
    pub requests_per_second: Option<NonZeroU32>,
    /// Open watches at each member.
    pub watches: Option<NonZeroU32>,
    /// Leases in the cluster. The service enforces this limit, and the node the others.
    pub leases: Option<NonZeroU32>,
}

/// When a native request is checked, and for what.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    /// Anyone may send it. It concerns only its own connection, or tells where the members are.
    Nothing,
    /// The member checks this right on its own state, when the request arrives.
    Right(Right),
    /// The payload or the session decides, on the state that executes the request.
    OnExecution,
}
