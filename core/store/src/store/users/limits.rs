//! Per-user and per-role limits, and storage quotas for key prefixes.

use super::{LIMITS, QUOTA, Table, User, Users};
use crate::{
    ExecutionError, Keys, Store,
    auth::{AuthError, FIELD_BYTES_MAX, NAMES_MAX, Quota, ROOT, Subject},
    store::history::{Position, ReadView},
};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};
use core::ops::Bound;
use iosdb_core::{
    CallerRef,
    audit::{self, AuditResult},
    fair::Tenant,
    permissions::UserLimits,
};

/// Invariant: every row sets at least one limit, and refers to an existing user or role.
pub(super) type LimitsTable = Table<(Subject, String), UserLimits, LIMITS>;

/// Invariants: prefixes do not nest, so at most one quota applies to a key. Both maps have the same prefixes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(in crate::store) struct Quotas {
    pub(super) limits: Table<Vec<u8>, u64, QUOTA>,
    /// The total weight (approximate bytes) of the entries under each prefix.
    used: BTreeMap<Vec<u8>, u64>,
}

impl Quotas {
    /// Updates the usage of the quota that covers `key`, if any.
    #[inline]
    pub fn update_usage(&mut self, key: &[u8], added: u64, removed: u64) {
        if !self.used.is_empty()
            && let Some((prefix, used)) = self.used.range_mut::<[u8], _>(up_to(key)).next_back()
            && key.starts_with(prefix)
        {
            *used = *used + added - removed;
        }
    }

    /// The prefix of the quota that covers `key`, if any.
    fn prefix_of(&self, key: &[u8]) -> Option<&Vec<u8>> {
        let (prefix, _) = self.used.range::<[u8], _>(up_to(key)).next_back()?;
        key.starts_with(prefix).then_some(prefix)
    }

    pub(super) fn list(&self) -> Vec<Quota> {
        let rows = self.limits.iter().zip(self.used.values());
        rows.map(|((prefix, limit), used)| Quota { prefix: prefix.clone(), limit: *limit, used: *used }).collect()
    }

    /// Sets or removes a quota. The usage of a new quota is computed later, by [`Store::count_new_quotas`].
    pub(super) fn set(&mut self, prefix: &[u8], limit: Option<u64>) -> Result<(), AuthError> {
        if !self.limits.contains_key(prefix) {
            if limit.is_none() {
                return Err(AuthError::QuotaNotFound);
            }
            if self.limits.keys().any(|other| other.starts_with(prefix) || prefix.starts_with(other)) {
                return Err(AuthError::NestedQuota);
            }
            if prefix.len() > FIELD_BYTES_MAX || self.limits.len() == NAMES_MAX {
                return Err(AuthError::TooLarge);
            }
        }
        self.limits.set(prefix.into(), limit);
        if limit.is_none() {
            self.used.remove(prefix);
        }
        Ok(())
    }
}

fn up_to(key: &[u8]) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Unbounded, Bound::Included(key))
}

impl Users {
    /// The effective limits of a caller. A limit set on the user takes precedence; otherwise the highest limit among
    /// the user's roles applies.
    #[inline]
    pub fn limits_of(&self, caller: CallerRef<'_>) -> UserLimits {
        if self.limits.is_empty() || !self.status.is_enabled {
            return UserLimits::default();
        }
        self.user_of(caller).ok().flatten().map(|(name, user)| self.limits_of_user(name, user)).unwrap_or_default()
    }

    pub(super) fn limits_of_user(&self, name: &str, user: &User) -> UserLimits {
        if name == ROOT {
            return UserLimits::default();
        }
        let of_user = self.limits_set_for(Subject::User, name);
        let of_roles: Vec<_> = user.roles.iter().map(|role| self.limits_set_for(Subject::Role, role)).collect();
        let effective =
            |limit: fn(&UserLimits) -> _| Option::or(limit(&of_user), of_roles.iter().filter_map(limit).max());
        UserLimits {
            requests_per_second: effective(|limits| limits.requests_per_second),
            watches: effective(|limits| limits.watches),
            leases: effective(|limits| limits.leases),
        }
    }

    pub(super) fn limits_set_for(&self, subject: Subject, name: &str) -> UserLimits {
        self.limits.get(&(subject, name.into())).copied().unwrap_or_default()
    }

    pub(super) fn set_limits(&mut self, subject: Subject, name: &str, limits: UserLimits) {
        self.limits.set((subject, name.into()), Some(limits).filter(|limits| *limits != UserLimits::default()));
    }

    /// Fails if the caller has reached the lease limit. No prefix quota counts leases, so a user without a limit gets
    /// `share`.
    pub fn check_lease_limit(&self, caller: CallerRef<'_>, share: u64) -> Result<(), ExecutionError> {
        let (true, Ok(Some((_, user)))) = (self.status.is_enabled, self.user_of(caller)) else { return Ok(()) };
        let share = if user.roles.contains(ROOT) { u64::MAX } else { share };
        let limit = self.limits_of(caller).leases.map_or(share, |limit| limit.get().into());
        let has_capacity = (self.lease_counts.of(Tenant(user.id.get())) as u64) < limit;
        if has_capacity { Ok(()) } else { Err(ExecutionError::TooManyLeases(limit)) }
    }
}

impl Store {
    /// Computes the initial usage of newly added quotas.
    pub(in crate::store) fn count_new_quotas(&mut self) {
        let Quotas { limits, used } = &self.users.quotas;
        if used.len() < limits.len() {
            let new = limits.keys().filter(|prefix| !used.contains_key(*prefix));
            let counted: Vec<_> = new.map(|prefix| (prefix.clone(), self.bytes_with_prefix(prefix))).collect();
            self.users.quotas.used.extend(counted);
        }
    }

    fn bytes_with_prefix(&self, prefix: &[u8]) -> u64 {
        let end = &mut Vec::new();
        let entries = self.entries_at(Keys::with_prefix(prefix, b"", end), ReadView::CURRENT, &self.meter);
        entries.filter_map(|(key, entry)| Some(entry?.weight(key))).sum()
    }

    /// Fails if a prefix is over its quota and the changes since `start` have increased its usage.
    #[inline]
    pub(in crate::store) fn check_prefix_quotas(&self, start: Position) -> Result<(), ExecutionError> {
        let quotas = &self.users.quotas;
        if quotas.used.is_empty() {
            return Ok(());
        }
        let mut checked_prefixes = BTreeSet::new();
        let mut growth = BTreeMap::<_, i64>::new();
        for (_, change) in self.history.range(start..self.history.end()) {
            let key = &change.key;
            if let Some(prefix) =
                quotas.prefix_of(key.as_slice()).filter(|prefix| quotas.used[*prefix] > quotas.limits[*prefix])
                && checked_prefixes.insert(key)
            {
                let [before, after] = [change.before.as_ref(), self.entries.get(key.as_slice())]
                    .map(|entry| entry.map_or(0, |entry| entry.weight(key).cast_signed()));
                *growth.entry(prefix).or_default() += after - before;
            }
        }
        match growth.into_iter().find(|(_, bytes)| *bytes > 0) {
            Some((prefix, _)) => Err(ExecutionError::OverQuota(prefix[..].into(), quotas.limits[prefix])),
            None => Ok(()),
        }
    }

    pub(in crate::store) fn audit_quotas(&self) -> AuditResult {
        let Quotas { limits, used } = &self.users.quotas;
        let counted = limits.keys().map(|prefix| (prefix.clone(), self.bytes_with_prefix(prefix))).collect();
        audit::compare("bytes below the prefixes with a quota", used, &counted)
    }
}
