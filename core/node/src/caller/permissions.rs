//! Authorization types: required permissions and denial reasons. The [service](crate::service::Permissions::authorize)
//! makes the decisions.

use alloc::boxed::Box;
use core::num::NonZeroU32;
use serde::{Deserialize, Serialize};

/// The text with which the audit log describes a denied request, if the denial concerns the request's caller or session
/// rather than its payload.
pub(crate) const SESSION_DENIAL_TEXT: &str = "use of a session";

/// A permission that does not depend on keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ClusterPermission {
    /// Every known user has this permission.
    User,
    /// Read reports and metrics.
    Monitor,
    /// Copy the whole state. Implies [`ClusterPermission::Monitor`], which a client needs to choose the source member.
    Backup,
    /// Change the membership, the settings and the leader. Implies [`ClusterPermission::Monitor`].
    Operate,
    /// Implies all other permissions.
    Root,
}

/// What a caller wants to do. The bytes are encoded by the service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action<'a> {
    /// A read or a write.
    Request(&'a [u8]),
    Watch(&'a [u8]),
    /// An action that does not depend on keys, and needs this permission.
    Use(ClusterPermission),
}

/// Why authentication or authorization failed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Denial {
    /// The caller has presented no credentials.
    #[error("authentication is on, and the request has no user; with ios, add --user NAME")]
    NoUser,
    /// The password or token is wrong, or no longer valid.
    #[error("the user name, password or token is wrong, or no longer valid")]
    Credentials,
    /// The caller lacks the permission for this request.
    #[error("permission denied")]
    Forbidden,
    /// Like [`Denial::Forbidden`], with a sentence that names the missing permission. The caller sees that sentence, so
    /// the keys in it come from the request, and never from the stored data.
    #[error("permission denied: {0}")]
    ForbiddenBecause(Box<str>),
}

impl Denial {
    /// This denial without its reason: [`Denial::ForbiddenBecause`] becomes [`Denial::Forbidden`], and other denials
    /// stay as they are.
    pub fn kind(&self) -> Self {
        if self.reason().is_some() { Self::Forbidden } else { self.clone() }
    }

    /// The sentence that names the missing permission, if this is a [`Denial::ForbiddenBecause`].
    pub fn reason(&self) -> Option<&str> {
        if let Self::ForbiddenBecause(reason) = self { Some(reason) } else { None }
    }
}

/// Whether authentication is enabled, and the revision number of the users and roles.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AuthStatus {
    pub is_enabled: bool,
    /// Incremented on every change to users, roles or `is_enabled`.
    pub revision: u64,
}

/// The limits that an administrator has set for a user. `None` means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UserLimits {
    /// The maximum rate of reads, writes and new watches together, counted separately at each member. Refreshes of
    /// leases and sessions have their own allowance. Only the refreshes beyond that allowance count against this limit.
    pub requests_per_second: Option<NonZeroU32>,
    /// The maximum number of open watches at each member.
    pub watches: Option<NonZeroU32>,
    /// The maximum number of leases in the whole cluster. Unlike the other limits, it is enforced by the service.
    pub leases: Option<NonZeroU32>,
}

/// The authorization that a native request requires, and when it is checked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequiredAuthorization {
    /// No authentication. The request only affects its own connection, or asks for the members' addresses.
    Nothing,
    /// The member checks this permission against its local state when the request arrives.
    Permission(ClusterPermission),
    /// Checked at execution time, based on the request's payload or session.
    OnExecution,
}
