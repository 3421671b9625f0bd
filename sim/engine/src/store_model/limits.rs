//! Models the limits of users and the quotas of prefixes, following `docs/operations/users.md`.

use super::{State, Users};
use iosdb_core::{CallerRef, permissions::UserLimits};
use iosdb_store::{
    ExecutionError,
    auth::{AuthError, Quota, Subject},
};

impl Users {
    /// The effective limits of a user or role. If a user has no limit of its own, the highest limit of its roles
    /// applies.
    pub(super) fn limits_of(&self, subject: Subject, name: &str) -> UserLimits {
        let own = self.limits.get(&(subject, name.into())).copied().unwrap_or_default();
        let roles = self.users.get(name).filter(|_| subject == Subject::User).into_iter().flat_map(|user| &user.roles);
        let of_roles = roles.map(|role| self.limits_of(Subject::Role, role));
        let limit = |field: fn(UserLimits) -> Option<_>| field(own).or(of_roles.clone().filter_map(field).max());
        UserLimits {
            requests_per_second: limit(|limits| limits.requests_per_second),
            watches: limit(|limits| limits.watches),
            leases: limit(|limits| limits.leases),
        }
    }

    pub(super) fn set_quota(&mut self, prefix: &[u8], limit: Option<u64>) -> Result<(), AuthError> {
        let is_nested = |other: &Vec<u8>| other != prefix && (other.starts_with(prefix) || prefix.starts_with(other));
        match limit {
            None => _ = self.quotas.remove(prefix).ok_or(AuthError::QuotaNotFound)?,
            Some(_) if self.quotas.keys().any(is_nested) => return Err(AuthError::NestedQuota),
            Some(limit) => _ = self.quotas.insert(prefix.into(), limit),
        }
        Ok(())
    }
}

impl State {
    pub fn limits_of(&self, caller: CallerRef<'_>) -> UserLimits {
        let name = self.user_id(caller).and(caller.user());
        name.map(|name| self.users.limits_of(Subject::User, name)).unwrap_or_default()
    }

    pub(super) fn bytes_below(&self, prefix: &[u8]) -> u64 {
        self.entries.iter().filter(|entry| entry.key.starts_with(prefix)).map(|entry| entry.bytes()).sum()
    }

    pub(super) fn quotas(&self) -> impl Iterator<Item = Quota> {
        let quotas = self.users.quotas.iter();
        quotas.map(|(prefix, limit)| Quota { prefix: prefix.clone(), limit: *limit, used: self.bytes_below(prefix) })
    }

    /// Checks that a request has not left a prefix both larger than it was in `before` and above its quota.
    pub(super) fn check_quotas(&self, before: &State) -> Result<(), ExecutionError> {
        let exceeded = self.quotas().find(|quota| quota.used > quota.limit.max(before.bytes_below(&quota.prefix)));
        exceeded.map_or(Ok(()), |quota| Err(ExecutionError::OverQuota(quota.prefix[..].into(), quota.limit)))
    }
}
