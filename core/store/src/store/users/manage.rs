//! Executes auth requests, which must already be authorized.

use super::{User, Users, roles::Role, tokens::Token};
use crate::auth::{
    AuthError, AuthReply, AuthRequest, BUILT_IN_ROLES, DEFAULT_TOKEN_TTL, FIELD_BYTES_MAX, NAMES_MAX,
    PERMISSIONS_OF_ROLE_MAX, Permission, ROLE_BYTES_MAX, ROLES_OF_USER_MAX, ROOT, Subject, TokenHash, VALID_TOKEN_TTLS,
};
use alloc::{collections::BTreeSet, string::String, vec::Vec};
use core::num::NonZeroU64;
use iosdb_core::{Caller, Nanos, Time, permissions::UserLimits, service::ApplyContext};

const BUILT_IN_PREFIX: &str = "ios:";

fn require(condition: bool, error: AuthError) -> Result<(), AuthError> {
    if condition { Ok(()) } else { Err(error) }
}

fn check_name(name: &str) -> Result<(), AuthError> {
    require(!name.is_empty() && Caller::check_user(name).is_ok(), AuthError::InvalidName)
}

fn is_built_in(role: &str) -> bool {
    BUILT_IN_ROLES.iter().any(|(name, _)| *name == role)
}

impl Users {
    /// Evaluates a request that does not write.
    pub fn query(&self, request: AuthRequest<'_>, log_time: Time) -> Result<AuthReply, AuthError> {
        Ok(match request {
            AuthRequest::Status => AuthReply::Status(self.status),
            AuthRequest::ShowUser { name } => AuthReply::Names(self.user(name)?.roles.iter().cloned().collect()),
            AuthRequest::Users => AuthReply::Names(self.users.keys().cloned().collect()),
            AuthRequest::ShowRole { name } if !self.has_role(name) => return Err(AuthError::RoleNotFound),
            AuthRequest::ShowRole { name } => {
                AuthReply::Permissions(self.roles.get(name).map_or(Vec::new(), |role| role.permissions.clone()))
            }
            AuthRequest::Roles => AuthReply::Names(self.roles.keys().cloned().collect()),
            AuthRequest::PasswordOf { name } => self
                .user(name)
                .map(|user| AuthReply::Password { hash: user.password.clone(), version: user.version })?,
            AuthRequest::ShowToken { hash } => {
                let Token { user, version, end } = self.token(&hash, log_time)?.clone();
                AuthReply::Token { user, version, end, ttl: self.token_ttl() }
            }
            AuthRequest::ShowLimits { subject: Subject::User, name } => {
                AuthReply::Limits(self.limits_of_user(name, self.user(name)?))
            }
            AuthRequest::ShowLimits { subject, name } => AuthReply::Limits(self.limits_set_for(subject, name)),
            AuthRequest::Quotas => AuthReply::Quotas(self.quotas.list()),
            AuthRequest::TokenTtl => AuthReply::TokenTtl(self.token_ttl()),
            _ => AuthReply::Done,
        })
    }

    /// Executes any request. After an error, nothing has changed.
    pub fn execute(&mut self, request: AuthRequest<'_>, context: &ApplyContext) -> Result<AuthReply, AuthError> {
        let token_end = context.log_time + self.token_ttl();
        match request {
            AuthRequest::IssueToken { name, version, hash } => {
                require(self.status.is_enabled, AuthError::NotEnabled)?;
                require(self.user(name).is_ok_and(|user| user.version == version), AuthError::InvalidToken)?;
                self.tokens.issue(hash, Token { user: name.into(), version, end: token_end });
                return Ok(AuthReply::Issued(context.index));
            }
            AuthRequest::RenewToken { hash } => {
                let token = Token { end: token_end, ..self.token(&hash, context.log_time)?.clone() };
                self.tokens.insert(hash, token);
            }
            AuthRequest::Enable if self.status.is_enabled => {}
            AuthRequest::Disable if !self.status.is_enabled => {}
            _ if request.writes() => self.change(request)?,
            _ => return self.query(request, context.log_time),
        }
        Ok(AuthReply::Done)
    }

    /// Executes a request that advances the auth revision.
    pub fn change(&mut self, request: AuthRequest<'_>) -> Result<(), AuthError> {
        let next_revision = NonZeroU64::MIN.saturating_add(self.status.revision);
        match request {
            AuthRequest::DeleteUser { name: ROOT }
            | AuthRequest::DeleteRole { name: ROOT }
            | AuthRequest::RevokeRole { user: ROOT, role: ROOT }
                if self.status.is_enabled =>
            {
                return Err(AuthError::RootIsNeeded);
            }
            AuthRequest::Enable => self.status.is_enabled = self.check_root().map(|()| true)?,
            AuthRequest::Disable => {
                self.status.is_enabled = false;
                self.tokens.clear();
            }
            AuthRequest::AddUser { name, password } => {
                check_name(name)?;
                require(!self.users.contains_key(name), AuthError::UserExists)?;
                require(self.users.len() < NAMES_MAX, AuthError::TooLarge)?;
                let password = password.map(String::from);
                let roles = BTreeSet::new();
                self.set_user(name, User { id: next_revision, password, version: next_revision.get(), roles })?;
            }
            AuthRequest::DeleteUser { name } => {
                self.users.set(name.into(), None).ok_or(AuthError::UserNotFound)?;
                self.set_limits(Subject::User, name, UserLimits::default());
            }
            AuthRequest::SetLimits { name: ROOT, .. } => return Err(AuthError::RootHasNoLimits),
            AuthRequest::SetLimits { subject, name, limits } => {
                match subject {
                    Subject::User => _ = self.user(name)?,
                    Subject::Role => _ = self.role(name)?,
                }
                self.set_limits(subject, name, limits);
            }
            AuthRequest::SetQuota { prefix, limit } => self.quotas.set(prefix, limit)?,
            AuthRequest::SetTokenTtl(ttl) => self.set_token_ttl(ttl)?,
            AuthRequest::SetPassword { name, password } => {
                let user = self.user(name)?.clone();
                let version = next_revision.get();
                self.set_user(name, User { password: password.map(String::from), version, ..user })?;
            }
            AuthRequest::GrantRole { user: name, role } => {
                let mut user = self.user(name)?.clone();
                require(self.has_role(role), AuthError::RoleNotFound)?;
                user.roles.insert(role.into());
                self.set_user(name, user)?;
            }
            AuthRequest::RevokeRole { user: name, role } => {
                let mut user = self.user(name)?.clone();
                require(user.roles.remove(role), AuthError::RoleNotGranted)?;
                self.set_user(name, user)?;
            }
            _ => self.change_role(request)?,
        }
        self.status.revision += 1;
        Ok(())
    }

    fn change_role(&mut self, request: AuthRequest<'_>) -> Result<(), AuthError> {
        match request {
            AuthRequest::AddRole { name } => {
                check_name(name)?;
                require(!name.starts_with(BUILT_IN_PREFIX), AuthError::BuiltInRole)?;
                require(!self.roles.contains_key(name), AuthError::RoleExists)?;
                require(self.roles.len() < NAMES_MAX, AuthError::TooLarge)?;
                self.roles.set(name.into(), Some(Role::default()));
            }
            AuthRequest::DeleteRole { name } => {
                self.role(name)?;
                self.roles.set(name.into(), None);
                self.set_limits(Subject::Role, name, UserLimits::default());
                let holders = self.users.iter().filter(|(_, user)| user.roles.contains(name));
                for (holder, mut user) in holders.map(|(name, user)| (name.clone(), user.clone())).collect::<Vec<_>>() {
                    user.roles.remove(name);
                    self.users.set(holder, Some(user));
                }
            }
            AuthRequest::GrantPermission { role, key, end, allow } => {
                require(!key.is_empty() && (matches!(end, b"" | b"\0") || key < end), AuthError::InvalidRange)?;
                let mut permissions = self.role(role)?.permissions.clone();
                permissions.retain(|other| (&other.key[..], &other.end[..]) != (key, end));
                let fits = key.len().max(end.len()) <= FIELD_BYTES_MAX && self.roles.bytes < ROLE_BYTES_MAX;
                require(fits && permissions.len() < PERMISSIONS_OF_ROLE_MAX, AuthError::TooLarge)?;
                let position = permissions.partition_point(|other| other.key[..] <= *key);
                permissions.insert(position, Permission { key: key.into(), end: end.into(), allow });
                self.roles.set(role.into(), Some(permissions.into()));
            }
            AuthRequest::RevokePermission { role, key, end } => {
                let mut permissions = self.role(role)?.permissions.clone();
                let position = permissions.iter().position(|other| (&other.key[..], &other.end[..]) == (key, end));
                permissions.remove(position.ok_or(AuthError::PermissionNotGranted)?);
                self.roles.set(role.into(), Some(permissions.into()));
            }
            _ => unreachable!("the callers handle all other requests"),
        }
        Ok(())
    }

    fn set_user(&mut self, name: &str, user: User) -> Result<(), AuthError> {
        let hash_fits = user.password.as_ref().is_none_or(|hash| hash.len() <= FIELD_BYTES_MAX);
        require(hash_fits && user.roles.len() <= ROLES_OF_USER_MAX, AuthError::TooLarge)?;
        self.users.set(name.into(), Some(user));
        Ok(())
    }

    pub(super) fn check_root(&self) -> Result<(), AuthError> {
        require(self.users.get(ROOT).ok_or(AuthError::NoRootUser)?.roles.contains(ROOT), AuthError::NoRootRole)
    }

    pub(super) fn has_role(&self, name: &str) -> bool {
        is_built_in(name) || self.roles.contains_key(name)
    }

    fn user(&self, name: &str) -> Result<&User, AuthError> {
        self.users.get(name).ok_or(AuthError::UserNotFound)
    }

    /// Looks up a modifiable role. As in etcd, `root` is modifiable only if it was added explicitly.
    fn role(&self, name: &str) -> Result<&Role, AuthError> {
        require(!name.starts_with(BUILT_IN_PREFIX), AuthError::BuiltInRole)?;
        self.roles.get(name).ok_or(AuthError::RoleNotFound)
    }

    pub fn token_ttl(&self) -> Nanos {
        self.token_ttl.get(&()).copied().unwrap_or(DEFAULT_TOKEN_TTL)
    }

    pub(super) fn set_token_ttl(&mut self, ttl: Nanos) -> Result<(), AuthError> {
        require(VALID_TOKEN_TTLS.contains(&ttl), AuthError::InvalidTokenTtl)?;
        self.token_ttl.set((), Some(ttl));
        Ok(())
    }

    /// Looks up a valid token: it has not expired, and its user still has the same password.
    fn token(&self, hash: &TokenHash, log_time: Time) -> Result<&Token, AuthError> {
        let is_current = |token: &&Token| self.user(&token.user).is_ok_and(|user| user.version == token.version);
        self.tokens
            .table
            .get(hash)
            .filter(|token| token.end > log_time)
            .filter(is_current)
            .ok_or(AuthError::InvalidToken)
    }
}
