//! A reference model of users, roles, tokens and authorization, following `docs/operations/users.md`.
//!
//! The model does not validate names or sizes, because simulated clients send only valid ones.

use super::State;
use iosdb_core::{
    CallerRef, Index, LeaseId, Nanos, Principal, Time,
    permissions::{Action, AuthStatus, ClusterPermission, Denial, UserLimits},
};
use iosdb_store::{
    Keys, List, Operation, Put, PutLease, Watch,
    auth::{Allow, AuthError, AuthReply, AuthRequest, DEFAULT_TOKEN_TTL, Permission, ROOT, Subject, TokenHash},
};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, PartialEq, Default, Debug)]
pub struct Users {
    pub status: AuthStatus,
    pub users: BTreeMap<String, User>,
    pub roles: BTreeMap<String, Vec<Permission>>,
    tokens: BTreeMap<TokenHash, Token>,
    pub token_ttl: Option<Nanos>,
    pub limits: BTreeMap<(Subject, String), UserLimits>,
    pub quotas: BTreeMap<Vec<u8>, u64>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct User {
    /// The auth revision at which the user was added. The auth revision counts the changes of users, roles and
    /// permissions, and each time that authentication is turned on or off.
    id: u64,
    /// The auth revision at which the password was last set.
    pub version: u64,
    pub password: Option<String>,
    pub roles: BTreeSet<String>,
}

#[derive(Clone, PartialEq, Debug)]
struct Token {
    user: String,
    /// The user's `version` when the token was issued. So a new password invalidates the token.
    version: u64,
    issued_at: Index,
    /// When the token expires.
    end: Time,
}

fn require(holds: bool, error: AuthError) -> Result<(), AuthError> {
    if holds { Ok(()) } else { Err(error) }
}

impl Users {
    pub fn has_expired_token(&self, now: Time) -> bool {
        self.tokens.values().any(|token| token.end <= now)
    }

    pub(super) fn shorten_tokens(&mut self, lost: Nanos) {
        self.tokens.values_mut().for_each(|token| token.end = Time(token.end.0.saturating_sub(lost.0)));
    }

    /// The next time at which a token expires. A token is kept until then, even if it is no longer valid.
    pub(super) fn next_expiry(&self, now: Time) -> Option<Time> {
        self.tokens.values().map(|token| token.end).filter(|end| *end > now).min()
    }

    /// Executes a request of the batch at `index`. The model omits the rules that protect `root`, because the
    /// simulated administrator never revokes anything from `root`.
    pub fn execute(&mut self, request: AuthRequest<'_>, index: Index, now: Time) -> Result<AuthReply, AuthError> {
        let ttl = self.token_ttl.unwrap_or(DEFAULT_TOKEN_TTL);
        match request {
            AuthRequest::TokenTtl => return Ok(AuthReply::TokenTtl(ttl)),
            AuthRequest::ShowLimits { subject, name } => {
                require(subject == Subject::Role || self.users.contains_key(name), AuthError::UserNotFound)?;
                return Ok(AuthReply::Limits(self.limits_of(subject, name)));
            }
            AuthRequest::Status => return Ok(AuthReply::Status(self.status)),
            AuthRequest::Check(_) => {}
            AuthRequest::Users => return Ok(AuthReply::Names(self.users.keys().cloned().collect())),
            AuthRequest::Roles => return Ok(AuthReply::Names(self.roles.keys().cloned().collect())),
            AuthRequest::ShowUser { name } => {
                return Ok(AuthReply::Names(Vec::from_iter(self.user(name)?.roles.clone())));
            }
            AuthRequest::ShowRole { name } => return Ok(AuthReply::Permissions(self.role(name)?.clone())),
            AuthRequest::PasswordOf { name } => {
                return self
                    .user(name)
                    .map(|user| AuthReply::Password { hash: user.password.clone(), version: user.version });
            }
            AuthRequest::IssueToken { name, version, hash } => {
                require(self.status.is_enabled, AuthError::NotEnabled)?;
                let token = Token { user: name.into(), version, issued_at: index, end: now + ttl };
                require(self.is_valid(&token, now), AuthError::InvalidToken)?;
                self.tokens.insert(hash, token);
                return Ok(AuthReply::Issued(index));
            }
            AuthRequest::RenewToken { hash } => {
                self.token(hash, now)?.end = now + ttl;
            }
            AuthRequest::ShowToken { hash } => {
                let Token { user, version, end, .. } = self.token(hash, now)?.clone();
                return Ok(AuthReply::Token { user, version, end, ttl });
            }
            AuthRequest::Enable if self.status.is_enabled => {}
            AuthRequest::Disable if !self.status.is_enabled => {}
            _ => self.change(request)?,
        }
        Ok(AuthReply::Done)
    }

    fn change(&mut self, request: AuthRequest<'_>) -> Result<(), AuthError> {
        let version = self.status.revision + 1;
        match request {
            AuthRequest::Enable => {
                require(
                    self.users.get(ROOT).ok_or(AuthError::NoRootUser)?.roles.contains(ROOT),
                    AuthError::NoRootRole,
                )?;
                self.status.is_enabled = true;
            }
            AuthRequest::Disable => {
                self.status.is_enabled = false;
                self.tokens = BTreeMap::new();
            }
            AuthRequest::AddUser { name, password } => {
                require(!self.users.contains_key(name), AuthError::UserExists)?;
                let password = password.map(String::from);
                self.users.insert(name.into(), User { id: version, version, password, roles: BTreeSet::new() });
            }
            AuthRequest::DeleteUser { name } => _ = self.users.remove(name).ok_or(AuthError::UserNotFound)?,
            AuthRequest::SetPassword { name, password } => {
                let user = self.user(name)?;
                user.password = password.map(String::from);
                user.version = version;
            }
            AuthRequest::GrantRole { user, role } => {
                self.user(user)?;
                require(role == ROOT || role.starts_with("ios:") || self.role(role).is_ok(), AuthError::RoleNotFound)?;
                self.user(user)?.roles.insert(role.into());
            }
            AuthRequest::RevokeRole { user, role } => {
                require(self.user(user)?.roles.remove(role), AuthError::RoleNotGranted)?;
            }
            AuthRequest::AddRole { name } => {
                require(!name.starts_with("ios:"), AuthError::BuiltInRole)?;
                require(!self.roles.contains_key(name), AuthError::RoleExists)?;
                self.roles.insert(name.into(), Vec::new());
            }
            AuthRequest::DeleteRole { name } => {
                self.roles.remove(name).ok_or(AuthError::RoleNotFound)?;
                self.users.values_mut().for_each(|user| _ = user.roles.remove(name));
            }
            AuthRequest::GrantPermission { role, key, end, allow } => {
                require(matches!(end, b"" | b"\0") || key < end, AuthError::InvalidRange)?;
                let permissions = self.role(role)?;
                permissions.retain(|permission| permission.key != key || permission.end != end);
                permissions.push(Permission { key: key.into(), end: end.into(), allow });
                permissions.sort_by(|left, right| left.key.cmp(&right.key));
            }
            AuthRequest::RevokePermission { role, key, end } => {
                let revoked = self
                    .role(role)?
                    .extract_if(.., |permission| permission.key == key && permission.end == end)
                    .count();
                require(revoked > 0, AuthError::PermissionNotGranted)?;
            }
            AuthRequest::SetLimits { name: ROOT, .. } => return Err(AuthError::RootHasNoLimits),
            AuthRequest::SetLimits { subject, name, limits } => {
                if subject == Subject::User { self.user(name).map(drop) } else { self.role(name).map(drop) }?;
                self.limits.insert((subject, name.into()), limits);
            }
            AuthRequest::SetQuota { prefix, limit } => self.set_quota(prefix, limit)?,
            AuthRequest::SetTokenTtl(ttl) if ttl < Nanos::secs(2) => return Err(AuthError::InvalidTokenTtl),
            AuthRequest::SetTokenTtl(ttl) => self.token_ttl = Some(ttl),
            _ => unreachable!("`execute` handles all other requests"),
        }
        self.limits.retain(|(subject, name), _| match subject {
            Subject::User => self.users.contains_key(name),
            Subject::Role => self.roles.contains_key(name),
        });
        self.status.revision = version;
        Ok(())
    }

    fn user(&mut self, name: &str) -> Result<&mut User, AuthError> {
        self.users.get_mut(name).ok_or(AuthError::UserNotFound)
    }

    fn role(&mut self, name: &str) -> Result<&mut Vec<Permission>, AuthError> {
        self.roles.get_mut(name).ok_or(AuthError::RoleNotFound)
    }

    fn token(&mut self, hash: TokenHash, now: Time) -> Result<&mut Token, AuthError> {
        let is_valid = self.tokens.get(&hash).is_some_and(|token| self.is_valid(token, now));
        self.tokens.get_mut(&hash).filter(|_| is_valid).ok_or(AuthError::InvalidToken)
    }

    fn is_valid(&self, token: &Token, now: Time) -> bool {
        token.end > now && self.users.get(&token.user).is_some_and(|user| user.version == token.version)
    }

    /// The user of a caller. `None` if the caller is a member of the cluster, or if authentication is off.
    fn identify(&self, caller: CallerRef<'_>) -> Result<Option<&User>, Denial> {
        match caller.principal() {
            _ if !self.status.is_enabled => Ok(None),
            Principal::Member => Ok(None),
            Principal::Nobody => Err(Denial::NoUser),
            Principal::Rejected => Err(Denial::Credentials),
            Principal::Certified(name) => self.users.get(name).map(Some).ok_or(Denial::Forbidden),
            Principal::LoggedIn { name, version } => {
                self.users.get(name).filter(|user| user.version == version).map(Some).ok_or(Denial::Credentials)
            }
        }
    }
}

impl State {
    /// The id under which the caller owns leases and sessions, if the caller is currently a valid user.
    pub fn user_id(&self, caller: CallerRef<'_>) -> Option<u64> {
        Some(self.users.identify(caller).ok()??.id)
    }

    /// For each token that the batch at `index` has issued to `user`, whether it is still valid.
    pub fn token_validity(&self, user: &str, index: Index) -> Vec<bool> {
        let tokens = self.users.tokens.values().filter(|token| token.user == user && token.issued_at == index);
        tokens.map(|token| self.users.is_valid(token, self.log_time)).collect()
    }

    /// Whether a caller may perform `action` in this state. Members are trusted.
    pub fn authorize(&self, caller: CallerRef<'_>, action: Action<'_>) -> Result<(), Denial> {
        let Some(user) = self.users.identify(caller)? else { return Ok(()) };
        let permissions = Permissions { state: self, name: caller.user().unwrap_or_default(), user };
        let is_allowed = user.roles.contains(ROOT)
            || match action {
                Action::Request(request) => permissions.allows_all(List::new(request)),
                Action::Watch(watch) => {
                    Watch::from_bytes(watch).is_some_and(|watch| permissions.covers(watch.keys, Allow::Read))
                }
                Action::Use(permission) => permissions.has_cluster_permission(permission),
            };
        if is_allowed { Ok(()) } else { Err(Denial::Forbidden) }
    }
}

/// The permissions of a user without the role `root`.
struct Permissions<'s> {
    state: &'s State,
    name: &'s str,
    user: &'s User,
}

impl Permissions<'_> {
    fn allows_all(&self, operations: List<'_, Operation<'_>>) -> bool {
        operations.items().all(|operation| self.allows(operation))
    }

    fn allows(&self, operation: Operation<'_>) -> bool {
        let write_permission = |also_reads| if also_reads { Allow::ReadWrite } else { Allow::Write };
        match operation {
            Operation::Range(range) => self.covers(range.keys, Allow::Read),
            Operation::Put(Put { lease: PutLease::To(lease), .. }) if !self.may_use_lease(lease) => false,
            Operation::Put(Put { key, previous, .. }) => self.covers(Keys::One(key), write_permission(previous)),
            Operation::Delete { keys, limit, previous } => {
                self.covers(keys, write_permission(previous || limit < u32::MAX))
            }
            Operation::Increment { key, .. } => self.covers(Keys::One(key), Allow::ReadWrite),
            Operation::PutSequential { prefix, lease, .. } => {
                self.may_use_lease(lease) && self.covers(Keys::with_prefix(prefix, b"", &mut Vec::new()), Allow::Write)
            }
            Operation::If { compares, then, otherwise } => {
                let may_compare = compares.items().all(|compare| self.covers(compare.keys, Allow::Read));
                may_compare && self.allows_all(then) && self.allows_all(otherwise)
            }
            Operation::Refresh { leases } => leases.items().all(|lease| self.owns(lease) || self.may_use_lease(lease)),
            Operation::Sizes(query) => self.covers(Keys::with_prefix(query.prefix, b"", &mut Vec::new()), Allow::Read),
            Operation::PlanUndo(query) => self.covers(query.keys, Allow::Read),
            Operation::DescribeLeases(query) => self.covers(query.locks.unwrap_or(Keys::ALL), Allow::Read),
            Operation::Revoke { lease } => self.owns(lease) || self.may_use_lease(lease),
            Operation::ShowLease { lease, keys } => !keys || self.covers_keys_of(lease, Allow::Read),
            Operation::Changes(query) => self.covers(query.keys, Allow::Read),
            Operation::RevisionAt { .. } => true,
            Operation::Leases { .. } => self.covers(Keys::ALL, Allow::Read),
            Operation::Grant { .. } | Operation::AllowRewrites | Operation::AllowLarge => true,
            Operation::Backup(_) => self.has_cluster_permission(ClusterPermission::Backup),
            Operation::Alarm { .. } => self.has_cluster_permission(ClusterPermission::Operate),
            Operation::Auth(AuthRequest::Status | AuthRequest::TokenTtl) => true,
            Operation::Auth(AuthRequest::Quotas) => self.has_cluster_permission(ClusterPermission::Monitor),
            Operation::Auth(AuthRequest::Check(permission)) => self.has_cluster_permission(permission),
            Operation::Auth(
                AuthRequest::ShowUser { name } | AuthRequest::ShowLimits { subject: Subject::User, name },
            ) => name == self.name,
            Operation::Auth(AuthRequest::ShowRole { name } | AuthRequest::ShowLimits { name, .. }) => {
                self.user.roles.contains(name)
            }
            Operation::Auth(_) | Operation::Compact { .. } | Operation::RaiseRevision { .. } => false,
        }
    }

    fn has_cluster_permission(&self, permission: ClusterPermission) -> bool {
        let has = |role| self.user.roles.contains(role);
        match permission {
            ClusterPermission::User => true,
            ClusterPermission::Monitor => has("ios:monitor") || has("ios:backup") || has("ios:operator"),
            ClusterPermission::Backup => has("ios:backup"),
            ClusterPermission::Operate => has("ios:operator"),
            ClusterPermission::Root => false,
        }
    }

    /// Whether the user's permissions grant the `wanted` access to all of `keys`. An uncovered range can begin only at
    /// the start of `keys` or at the end of a permission's key range, so only those points are checked.
    fn covers(&self, keys: Keys<'_>, wanted: Allow) -> bool {
        if wanted == Allow::ReadWrite {
            return self.covers(keys, Allow::Read) && self.covers(keys, Allow::Write);
        }
        let roles = self.user.roles.iter().filter_map(|role| self.state.users.roles.get(role));
        let permissions =
            roles.flatten().filter(|permission| permission.allow == wanted || permission.allow == Allow::ReadWrite);
        let end_of = |permission: &Permission| {
            if permission.end.is_empty() { [&permission.key[..], b"\0"].concat() } else { permission.end.clone() }
        };
        let ends = permissions.clone().map(end_of).filter(|end| keys.contains(end));
        ends.chain([keys.first().to_vec()])
            .all(|key| permissions.clone().any(|permission| permission.keys().contains(&key)))
    }

    fn covers_keys_of(&self, lease: LeaseId, wanted: Allow) -> bool {
        let mut entries = self.state.entries.attached_to(lease);
        lease == LeaseId::NONE || entries.all(|entry| self.covers(Keys::One(&entry.key), wanted))
    }

    fn owns(&self, lease: LeaseId) -> bool {
        self.state.leases.get(&lease).is_some_and(|lease| lease.owner == Some(self.user.id))
    }

    fn may_use_lease(&self, lease: LeaseId) -> bool {
        let owner = self.state.leases.get(&lease).and_then(|lease| lease.owner);
        let has_keys = || self.state.entries.attached_to(lease).next().is_some();
        (owner.is_none() || self.owns(lease) || has_keys()) && self.covers_keys_of(lease, Allow::Write)
    }
}
