//! Users, roles, tokens, limits and the owners of leases, as replicated state. [`authorize`] decides what a caller may
//! do.
//!
//! Until the first user or role is added, this state adds nothing to snapshots or to the hash.

mod authorize;
mod describe;
mod limits;
mod manage;
mod roles;
#[cfg(test)]
mod tests;
mod tokens;

pub(super) use describe::{describe, summarize};

use super::{Record, scrub::HashSummed, table::Table};
use crate::auth::{from_bytes, to_bytes};
use alloc::{collections::BTreeSet, string::String, vec::Vec};
use core::num::NonZeroU64;
use iosdb_core::{
    CallerRef, LeaseId, Nanos, Time,
    audit::{self, AuditResult},
    fair::{Shares, Tenant},
    permissions::AuthStatus,
    service::{Captured, SNAPSHOT_COUNTER_MAX, hash_words},
};
use limits::{LimitsTable, Quotas};
use roles::Role;
use serde::{Deserialize, Serialize};
use tokens::Tokens;

// The tags of the snapshot parts.
const STATUS: u8 = 64;
const USER: u8 = 65;
const ROLE: u8 = 66;
const TOKEN: u8 = 67;
const OWNER: u8 = 68;
const LIMITS: u8 = 69;
const QUOTA: u8 = 70;
const TOKEN_TTL: u8 = 71;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct User {
    /// The auth revision at which the user was added. A recreated user gets a new id, and so inherits no leases or
    /// sessions.
    id: NonZeroU64,
    password: Option<String>,
    /// The auth revision at which the password was set.
    version: u64,
    roles: BTreeSet<String>,
}

/// Decodes a part of a snapshot as a [`Record`], if it holds the auth status, a user or a role.
pub(super) fn decode_record(tag: u8, row: &[u8]) -> Option<Record<'static>> {
    match tag {
        STATUS => from_bytes(row).map(Record::Auth),
        USER => from_bytes(row).map(|(name, User { password, roles, .. })| Record::User {
            name,
            password_hash: password,
            roles,
        }),
        ROLE => from_bytes(row).map(|(name, permissions)| Record::Role { name, permissions }),
        _ => None,
    }
}

/// Invariants: each lease in `owners` exists. If `status.is_enabled`, the user `root` exists and has the role `root`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Users {
    pub status: AuthStatus,
    users: Table<String, User, USER>,
    roles: Table<String, Role, ROLE>,
    tokens: Tokens,
    /// The lifetime of tokens. The table is empty until an administrator sets it.
    token_ttl: Table<(), Nanos, TOKEN_TTL>,
    /// The id of the user who has granted each lease. A lease that was granted while authentication was disabled has no
    /// owner.
    owners: Table<u64, NonZeroU64, OWNER>,
    /// The number of leases of each owner.
    lease_counts: Shares,
    limits: LimitsTable,
    pub quotas: Quotas,
    /// The status as it was when the snapshot in progress started. `None` once the status is written to the snapshot.
    captured_status: Option<AuthStatus>,
}

impl Users {
    /// Combines `state`, the hash of the rest of the store, with the hash of the users, roles and other tables here.
    pub fn combine_hash(&self, state: u64) -> u64 {
        let AuthStatus { is_enabled, revision } = self.status;
        let users = self.users.hash ^ self.limits.hash ^ self.quotas.limits.hash ^ self.token_ttl.hash;
        let tables = [users, self.roles.hash, self.tokens.table.hash, self.owners.hash];
        if revision == 0 { state } else { hash_words([state, is_enabled.into(), revision, hash_words(tables)]) }
    }

    #[inline]
    pub fn expire_tokens(&mut self, log_time: Time) {
        self.tokens.expire(log_time);
    }

    pub fn shorten_tokens(&mut self, lost: Nanos) {
        self.tokens.shorten(lost);
    }

    pub fn next_expiry(&self) -> Option<Time> {
        self.tokens.next_expiry()
    }

    pub fn limit_tokens(&mut self, bytes_max: Option<u64>) {
        self.tokens.bytes_max = bytes_max;
    }

    /// A copy of everything that decides permissions, for a store that has no keys and no leases.
    pub fn without_usage(&self) -> Self {
        let mut users = Self {
            status: self.status,
            users: self.users.clone(),
            roles: self.roles.clone(),
            tokens: self.tokens.clone(),
            limits: self.limits.clone(),
            ..Self::default()
        };
        users.set_capturing(false);
        users
    }

    pub fn forget_tokens(&mut self) {
        self.tokens.clear();
    }

    /// Records who has granted a lease.
    pub fn record_owner(&mut self, lease: LeaseId, caller: CallerRef<'_>) {
        self.set_owner(lease, self.identify(caller).ok().flatten());
    }

    /// Sets or removes the owner of a lease. Returns the previous owner.
    pub fn set_owner(&mut self, lease: LeaseId, owner: Option<NonZeroU64>) -> Option<NonZeroU64> {
        let previous = self.owners.set(lease.0, owner);
        previous.into_iter().for_each(|user| self.lease_counts.subtract(Tenant(user.get()), 1));
        owner.into_iter().for_each(|user| self.lease_counts.add(Tenant(user.get()), 1));
        previous
    }

    pub fn tables(&mut self) -> [&mut dyn HashSummed; 7] {
        let Self { users, roles, tokens, token_ttl, owners, limits, quotas, .. } = self;
        [users, roles, &mut tokens.table, token_ttl, owners, limits, &mut quotas.limits]
    }

    /// Mutable access to the password version of user number `choice`. It bypasses the hashes, so that
    /// [`super::Store::flip_bit`] can simulate memory corruption.
    pub fn version_to_corrupt(&mut self, choice: usize) -> Option<&mut u64> {
        self.users.item_to_corrupt(choice).map(|user| &mut user.version)
    }

    /// Starts a snapshot if `should_start`, and otherwise aborts the one in progress.
    pub fn set_capturing(&mut self, should_start: bool) {
        self.captured_status = (should_start && self.status.revision > 0).then_some(self.status);
        self.users.set_capturing(should_start);
        self.roles.set_capturing(should_start);
        self.tokens.table.set_capturing(should_start);
        self.owners.set_capturing(should_start);
        self.limits.set_capturing(should_start);
        self.quotas.limits.set_capturing(should_start);
        self.token_ttl.set_capturing(should_start);
    }

    /// Appends the next part of the snapshot. Returns `None` after the last one.
    #[inline]
    pub fn snapshot_next(&mut self, part: &mut Vec<u8>) -> Option<Captured> {
        if let Some(status) = self.captured_status.take() {
            part.push(STATUS);
            part.extend(to_bytes(&status));
            return Some(Captured::Returned);
        }
        (self.users.snapshot_next(part))
            .or_else(|| self.roles.snapshot_next(part))
            .or_else(|| self.tokens.table.snapshot_next(part))
            .or_else(|| self.owners.snapshot_next(part))
            .or_else(|| self.limits.snapshot_next(part))
            .or_else(|| self.quotas.limits.snapshot_next(part))
            .or_else(|| self.token_ttl.snapshot_next(part))
    }

    /// Restores one part. Returns `None` if the part is invalid.
    pub fn restore(&mut self, tag: u8, row: &[u8]) -> Option<()> {
        let revision = self.status.revision;
        match tag {
            STATUS if revision == 0 => {
                self.status = from_bytes(row)
                    .filter(|status: &AuthStatus| (1..SNAPSHOT_COUNTER_MAX).contains(&status.revision))?
            }
            _ if revision == 0 => return None,
            USER => {
                let (name, user) = self.users.decode(row).filter(|(_, user)| user.id.get() <= revision)?;
                self.users.set(name, Some(user));
            }
            ROLE => _ = self.roles.decode(row).map(|(name, role)| self.roles.set(name, Some(role)))?,
            TOKEN => self.tokens.table.decode(row).map(|(hash, token)| self.tokens.insert(hash, token))?,
            OWNER => _ = self.owners.decode(row).map(|(lease, owner)| self.set_owner(LeaseId(lease), Some(owner)))?,
            LIMITS => {
                self.limits.decode(row).map(|((subject, name), limits)| self.set_limits(subject, &name, limits))?
            }
            QUOTA => {
                self.quotas.limits.decode(row).and_then(|(prefix, limit)| self.quotas.set(&prefix, Some(limit)).ok())?
            }
            TOKEN_TTL => self.token_ttl.decode(row).and_then(|((), ttl)| self.set_token_ttl(ttl).ok())?,
            _ => return None,
        }
        Some(())
    }

    pub fn audit(&self, has_snapshot: bool, lease_exists: impl Fn(LeaseId) -> bool) -> AuditResult {
        audit::require(self.owners.keys().all(|lease| lease_exists(LeaseId(*lease))), "an ended lease has an owner")?;
        audit::require(!self.status.is_enabled || self.check_root().is_ok(), "authentication is on without root")?;
        let mut granted = self.users.values().flat_map(|user| &user.roles);
        audit::require(granted.all(|role| self.has_role(role)), "a user has a role that does not exist")?;
        self.users.audit(has_snapshot)?;
        self.roles.audit(has_snapshot)?;
        self.owners.audit(has_snapshot)?;
        let owners = self.owners.values().map(|user| (Tenant(user.get()), 1));
        audit::compare("leases of each owner", &self.lease_counts, &owners.collect())?;
        self.limits.audit(has_snapshot)?;
        self.quotas.limits.audit(has_snapshot)?;
        self.token_ttl.audit(has_snapshot)?;
        self.tokens.audit(has_snapshot)
    }
}
