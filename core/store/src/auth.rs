//! Requests and replies for managing users, roles and tokens. Follows etcd's RBAC model.
//!
//! The store never sees a password or a token, only their hashes. The enums in this file are serialized by variant
//! number, so add new variants only at the end.

use crate::codec::{Codec, Cursor, push_bytes};
use alloc::{string::String, vec::Vec};
use core::ops::RangeInclusive;
use iosdb_core::{
    Caller, Index, Nanos, Time,
    permissions::{AuthStatus, ClusterPermission, UserLimits},
};
use serde::{Deserialize, Serialize};

/// The name of both a user and a role. The user must exist while authentication is on. The role grants every
/// permission.
pub const ROOT: &str = "root";
/// The built-in roles. Their `ios:` prefix ensures that a script written for etcd does not grant such a role by
/// accident.
pub const BUILT_IN_ROLES: [(&str, ClusterPermission); 4] = [
    (ROOT, ClusterPermission::Root),
    ("ios:monitor", ClusterPermission::Monitor),
    ("ios:backup", ClusterPermission::Backup),
    ("ios:operator", ClusterPermission::Operate),
];
/// A token expires this long after it was issued or renewed, in log time. [`AuthRequest::SetTokenTtl`] overrides this
/// default.
pub const DEFAULT_TOKEN_TTL: Nanos = Nanos::secs(600);
/// The allowed lifetimes of a token. With a shorter lifetime, a token could expire before a member can renew it,
/// because log time advances in steps while the cluster is idle.
pub const VALID_TOKEN_TTLS: RangeInclusive<Nanos> = Nanos::secs(2)..=Nanos::secs(24 * 3600);

/// Maximum number of users. The same limit applies to roles, and to quotas.
pub(crate) const NAMES_MAX: usize = 4096;
pub(crate) const ROLES_OF_USER_MAX: usize = 64;
pub(crate) const PERMISSIONS_OF_ROLE_MAX: usize = 1000;
/// Maximum length of a key in a permission, and of a password hash.
pub(crate) const FIELD_BYTES_MAX: usize = 1024;
/// The limit for the encoded size of all roles.
pub(crate) const ROLE_BYTES_MAX: usize = 16 << 20;

/// The SHA-256 hash of a token.
pub type TokenHash = [u8; 32];

/// What a permission allows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Allow {
    Read,
    Write,
    ReadWrite,
}

/// Access to a key or a key range. As in etcd, an empty `end` means only `key`, and `\0` means all keys from `key` on.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Permission {
    pub key: Vec<u8>,
    pub end: Vec<u8>,
    pub allow: Allow,
}

/// Whether limits apply to a user or to a role.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Subject {
    User,
    Role,
}

/// The storage limit and current usage of a key prefix, in bytes. Usage counts keys, values and per-key overhead.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Quota {
    pub prefix: Vec<u8>,
    pub limit: u64,
    pub used: u64,
}

/// An operation on users, roles, tokens or quotas. A `password` field holds the hash of the password. A user without a
/// password must authenticate with a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AuthRequest<'a> {
    Enable,
    Disable,
    Status,
    AddUser {
        name: &'a str,
        password: Option<&'a str>,
    },
    DeleteUser {
        name: &'a str,
    },
    /// Also invalidates the user's tokens and logins.
    SetPassword {
        name: &'a str,
        password: Option<&'a str>,
    },
    GrantRole {
        user: &'a str,
        role: &'a str,
    },
    RevokeRole {
        user: &'a str,
        role: &'a str,
    },
    /// Returns the names of the user's roles.
    ShowUser {
        name: &'a str,
    },
    Users,
    AddRole {
        name: &'a str,
    },
    DeleteRole {
        name: &'a str,
    },
    /// Adds a [`Permission`], or replaces the role's permission with the same `key` and `end`.
    GrantPermission {
        role: &'a str,
        key: &'a [u8],
        end: &'a [u8],
        allow: Allow,
    },
    RevokePermission {
        role: &'a str,
        key: &'a [u8],
        end: &'a [u8],
    },
    ShowRole {
        name: &'a str,
    },
    Roles,
    /// Only checks that the caller has this permission.
    Check(ClusterPermission),
    /// Returns a user's password hash. Only a member may send this request, or any of the three token requests below.
    PasswordOf {
        name: &'a str,
    },
    /// Stores a new token. `version` is the version of the password that the member has verified. The request fails if
    /// the password has changed since then.
    IssueToken {
        name: &'a str,
        version: u64,
        hash: TokenHash,
    },
    RenewToken {
        hash: TokenHash,
    },
    ShowToken {
        hash: TokenHash,
    },
    /// Replaces all limits of a user or role.
    SetLimits {
        subject: Subject,
        name: &'a str,
        limits: UserLimits,
    },
    /// Returns the effective limits. For a user, these include limits inherited from roles.
    ShowLimits {
        subject: Subject,
        name: &'a str,
    },
    /// Sets or removes a [`Quota`]. Adding a quota scans all keys with the prefix.
    SetQuota {
        prefix: &'a [u8],
        limit: Option<u64>,
    },
    Quotas,
    /// Applies to the tokens that are issued or renewed from now on.
    SetTokenTtl(Nanos),
    TokenTtl,
}

impl AuthRequest<'_> {
    pub fn writes(&self) -> bool {
        use AuthRequest::*;
        !matches!(
            self,
            Status
                | ShowUser { .. }
                | Users
                | ShowRole { .. }
                | Roles
                | Check(_)
                | PasswordOf { .. }
                | ShowToken { .. }
                | ShowLimits { .. }
                | Quotas
                | TokenTtl
        )
    }
}

/// The result of an [`AuthRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AuthReply {
    Done,
    Status(AuthStatus),
    /// The names of users or roles, in order.
    Names(Vec<String>),
    Permissions(Vec<Permission>),
    Password {
        hash: Option<String>,
        version: u64,
    },
    /// The token was stored at this log index. Members that have applied that index know the token.
    Issued(Index),
    /// The token is valid until the log time `end`, provided that the password still has this `version`. After a
    /// renewal, the token is valid for `ttl`.
    Token {
        user: String,
        version: u64,
        end: Time,
        ttl: Nanos,
    },
    Failed(AuthError),
    Limits(UserLimits),
    Quotas(Vec<Quota>),
    TokenTtl(Nanos),
}

/// Why an [`AuthRequest`] failed. A failed request changes nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum AuthError {
    #[error("authentication is off; `ios auth enable` turns it on")]
    NotEnabled,
    #[error("there is no user root; `ios user add root` adds it")]
    NoRootUser,
    /// The user `root` lacks the role `root`.
    #[error("the user root lacks the role root; `ios user grant root root` grants it")]
    NoRootRole,
    /// The user `root` cannot be deleted or lose the role `root` while authentication is enabled.
    #[error("while authentication is on, the user root must exist and have the role root")]
    RootIsNeeded,
    #[error("the user exists already")]
    UserExists,
    #[error("there is no such user; see `ios user list`")]
    UserNotFound,
    #[error("the role exists already")]
    RoleExists,
    #[error("there is no such role; see `ios role list`")]
    RoleNotFound,
    #[error("the user does not have this role")]
    RoleNotGranted,
    #[error("the role has no permission with exactly these keys")]
    PermissionNotGranted,
    #[error("roles whose names begin with `ios:` are built in, and cannot be changed")]
    BuiltInRole,
    #[error("a name has 1 to {} bytes, and no control characters", Caller::USER_MAX)]
    InvalidName,
    #[error("the key of a permission must not be empty, and must sort before the end of its range")]
    InvalidRange,
    /// The token does not exist, or the password has changed.
    #[error("the token or password is no longer valid")]
    InvalidToken,
    /// The request would exceed a limit on a number or a size, such as the number of users.
    #[error(
        "a limit is reached: {NAMES_MAX} users, {NAMES_MAX} quotas, {NAMES_MAX} roles of {} MiB together, \
         {ROLES_OF_USER_MAX} roles of a user, {PERMISSIONS_OF_ROLE_MAX} permissions of a role, \
         {FIELD_BYTES_MAX} bytes of a key",
        ROLE_BYTES_MAX >> 20
    )]
    TooLarge,
    #[error("this prefix has no quota; see `ios quota list`")]
    QuotaNotFound,
    /// The prefix of a new quota begins with the prefix of an existing quota, or the other way round.
    #[error("prefixes with quotas must not be nested; see `ios quota list`")]
    NestedQuota,
    /// Limits cannot be set for `root`, because `root` must always be able to lift the limits of others.
    #[error("the user root cannot have limits, because it must always be able to change the limits of other users")]
    RootHasNoLimits,
    #[error("the lifetime of tokens must be within 2s to 24h")]
    InvalidTokenTtl,
}

pub(crate) fn to_bytes(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("plain values encode")
}

/// Decodes a value. Returns `None` unless `bytes` is its canonical encoding.
pub(crate) fn from_bytes<'a, T: Serialize + Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    postcard::from_bytes(bytes).ok().filter(|value| to_bytes(value) == bytes)
}

impl<'a> Codec<'a> for AuthRequest<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        push_bytes(out, &to_bytes(self));
    }

    #[cold]
    fn decode(input: &mut Cursor<'a>) -> Option<Self> {
        from_bytes(input.bytes()?)
    }
}

impl Codec<'_> for AuthReply {
    fn encode(&self, out: &mut Vec<u8>) {
        push_bytes(out, &to_bytes(self));
    }

    #[cold]
    fn decode(input: &mut Cursor<'_>) -> Option<Self> {
        from_bytes(input.bytes()?)
    }
}
