//! Authorization, as a pure function of the state, the caller and the action.
//!
//! A request needs the permissions for all its operations, in both branches of each transaction, so the decision does
//! not depend on any stored value. Each `match` that picks the rule for an operation has no wildcard arm, so a new
//! operation does not compile without a rule.

use super::{
    User, Users,
    describe::describe_keys,
    roles::{Intervals, Role, covers},
};
use crate::{
    Keys, List, Operation, Put, PutLease, Store, Watch,
    auth::{AuthRequest, BUILT_IN_ROLES, FIELD_BYTES_MAX, ROOT, Subject},
};
use alloc::{collections::BTreeSet, format, vec::Vec};
use core::{cell::OnceCell, fmt, num::NonZeroU64};
use iosdb_core::{
    CallerRef, LeaseId, Principal,
    permissions::{Action, ClusterPermission, Denial},
    service::{Access, KeyRange},
    work::{self, Meter, Work},
};

impl Users {
    /// The name and record of the caller's user, or `None` if the caller is a member of the cluster.
    pub(super) fn user_of<'c>(&self, caller: CallerRef<'c>) -> Result<Option<(&'c str, &User)>, Denial> {
        match caller.principal() {
            Principal::Nobody => Err(Denial::NoUser),
            Principal::Rejected => Err(Denial::Credentials),
            Principal::Member => Ok(None),
            Principal::Certified(name) => Ok(Some((name, self.users.get(name).ok_or_else(|| no_such_user(name))?))),
            Principal::LoggedIn { name, version } => {
                let user = self.users.get(name).filter(|user| user.version == version);
                Ok(Some((name, user.ok_or(Denial::Credentials)?)))
            }
        }
    }

    /// The owner id for the caller's sessions and leases. `None` while authentication is disabled.
    #[inline]
    pub fn identify(&self, caller: CallerRef<'_>) -> Result<Option<NonZeroU64>, Denial> {
        const MEMBER_ID: NonZeroU64 = NonZeroU64::new(u64::MAX - 1).expect("it is not zero");
        if !self.status.is_enabled {
            return Ok(None);
        }
        Ok(Some(self.user_of(caller)?.map_or(MEMBER_ID, |(_, user)| user.id)))
    }
}

#[cold]
fn no_such_user(name: &str) -> Denial {
    Denial::ForbiddenBecause(format!("the certificate names {name}, but there is no such user").into())
}

/// The auth operation in `action`, if any. An auth operation is always the only operation of its request.
#[inline]
fn auth_request(action: Action<'_>) -> Option<AuthRequest<'_>> {
    if let Action::Request(request) = action { Operation::auth_of(request) } else { None }
}

/// Whether only members of the cluster may send this request. Not even `root` may.
fn is_for_members(request: AuthRequest<'_>) -> bool {
    use AuthRequest::{IssueToken, PasswordOf, RenewToken, ShowToken};
    matches!(request, PasswordOf { .. } | IssueToken { .. } | RenewToken { .. } | ShowToken { .. })
}

impl Store {
    #[inline]
    pub(in crate::store) fn check_permissions(&self, caller: CallerRef<'_>, action: Action<'_>) -> Result<(), Denial> {
        let is_allowed = if auth_request(action).is_some_and(is_for_members) {
            caller.principal() == Principal::Member
        } else {
            !self.users.status.is_enabled || self.metered(|meter| self.allows(caller, action, meter))?
        };
        if is_allowed { Ok(()) } else { Err(Denial::Forbidden) }
    }

    fn allows(&self, caller: CallerRef<'_>, action: Action<'_>, meter: &Meter) -> Result<bool, Denial> {
        let Some((name, user)) = self.users.user_of(caller)? else { return Ok(allows_member(action)) };
        if user.roles.contains(ROOT) {
            return Ok(true);
        }
        let roles = user.roles.iter().filter_map(|role| self.users.roles.get(role)).collect();
        meter.charge(user.roles.len() as Work * work::VISIT);
        let mut check = PermissionCheck {
            store: self,
            name,
            user,
            roles,
            meter,
            merged: OnceCell::new(),
            checked_leases: BTreeSet::new(),
            denial: OnceCell::new(),
        };
        let is_allowed = match action {
            Action::Request(request) => check.allows_all(List::new(request)),
            Action::Watch(watch) => Watch::from_bytes(watch).is_some_and(|watch| check.may_read(watch.keys)),
            Action::Use(permission) => check.has_permission(permission),
        };
        check.denial.into_inner().filter(|_| !is_allowed).map_or(Ok(is_allowed), Err)
    }
}

/// Members may compact the history and manage their gateways' sessions and tokens, but may not read keys.
fn allows_member(action: Action<'_>) -> bool {
    match action {
        _ if matches!(auth_request(action), Some(AuthRequest::TokenTtl | AuthRequest::SetTokenTtl(_))) => true,
        Action::Request(request) => {
            List::new(request).into_iter().all(|operation| matches!(operation, Some(Operation::Compact { .. })))
// A gateway sends an empty transaction to catch up with the leader's state, before it retries a rejected write.
|| *request == *crate::encode_list(&[crate::Transaction::default().operation()])
        }
        Action::Watch(_) => false,
        Action::Use(permission) => permission == ClusterPermission::User,
    }
}

/// Authorizes one request from a user without the role `root`.
struct PermissionCheck<'s> {
    store: &'s Store,
    name: &'s str,
    user: &'s User,
    roles: Vec<&'s Role>,
    /// The work of the searches in roles so far.
    meter: &'s Meter,
    /// The permissions of all `roles`, merged into one role. It is built only after many searches.
    merged: OnceCell<Role>,
    /// The leases whose keys have been checked, and whether for writing. A request may name the same lease many times.
    checked_leases: BTreeSet<(LeaseId, bool)>,
    /// Names the first permission that is missing.
    denial: OnceCell<Denial>,
}

impl PermissionCheck<'_> {
    /// Records why the request is denied, and returns false. In the message, `reason` follows the user's name.
    #[cold]
    fn deny(&self, reason: fmt::Arguments<'_>) -> bool {
        self.denial.get_or_init(|| Denial::ForbiddenBecause(format!("the user {} {reason}", self.name).into()));
        false
    }

    fn allows_all(&mut self, operations: List<'_, Operation<'_>>) -> bool {
        operations.into_iter().all(|operation| operation.is_some_and(|operation| self.allows_operation(operation)))
    }

    fn allows_operation(&mut self, operation: Operation<'_>) -> bool {
        match operation {
            Operation::Range(range) => self.may_read(range.keys),
            Operation::Changes(query) => self.may_read(query.keys),
            // Every reply shows the current revision anyway.
            Operation::RevisionAt { time: _ } => true,
            Operation::Put(Put { key, value: _, lease, previous }) => {
                let may_attach = match lease {
                    PutLease::To(lease) => self.may_use_lease(lease),
                    PutLease::Keep => true,
                };
                may_attach && self.may_write(Keys::One(key)) && (!previous || self.may_read(Keys::One(key)))
            }
            // A delete with a limit reveals the next key, so it also needs read permission.
            Operation::Delete { keys, limit, previous } => {
                self.may_write(keys) && (!previous && limit == u32::MAX || self.may_read(keys))
            }
            Operation::Increment { key, by: _ } => self.may_write(Keys::One(key)) && self.may_read(Keys::One(key)),
            Operation::PutSequential { prefix, value: _, lease } => {
                self.may_write(Keys::with_prefix(prefix, b"", &mut Vec::new())) && self.may_use_lease(lease)
            }
            Operation::If { compares, then, otherwise } => {
                compares.into_iter().all(|compare| compare.is_some_and(|compare| self.may_read(compare.keys)))
                    && self.allows_all(then)
                    && self.allows_all(otherwise)
            }
            Operation::Refresh { leases } => leases
                .into_iter()
                .all(|lease| lease.is_some_and(|lease| self.owns_lease(lease) || self.may_use_lease(lease))),
            Operation::Sizes(query) => self.may_read(Keys::with_prefix(query.prefix, b"", &mut Vec::new())),
            Operation::PlanUndo(query) => self.may_read(query.keys),
            Operation::DescribeLeases(query) => self.may_read(query.locks.unwrap_or(Keys::ALL)),
            Operation::Revoke { lease } => self.owns_lease(lease) || self.may_use_lease(lease),
            Operation::ShowLease { lease, keys } => !keys || self.covers_keys_of(lease, Access::Read),
            Operation::Leases { from: _ } => self.may_read(Keys::ALL),
            Operation::Grant { .. } | Operation::AllowRewrites | Operation::AllowLarge => true,
            Operation::Backup(_) => self.has_permission(ClusterPermission::Backup),
            Operation::Alarm { .. } => self.has_permission(ClusterPermission::Operate),
            Operation::Compact { .. } | Operation::RaiseRevision { .. } => self.has_permission(ClusterPermission::Root),
            Operation::Auth(request) => self.may_manage(request) || self.has_permission(ClusterPermission::Root),
        }
    }

    fn may_manage(&self, request: AuthRequest<'_>) -> bool {
        use AuthRequest::*;
        match request {
            Status | TokenTtl => true,
            Check(permission) => self.has_permission(permission),
            ShowUser { name } | ShowLimits { subject: Subject::User, name } => name == self.name,
            ShowRole { name } | ShowLimits { subject: Subject::Role, name } => self.user.roles.contains(name),
            Quotas => self.has_permission(ClusterPermission::Monitor),
            SetLimits { .. } | SetQuota { .. } | SetTokenTtl(_) => false,
            Enable | Disable | Users | Roles => false,
            AddUser { .. } | DeleteUser { .. } | SetPassword { .. } | GrantRole { .. } | RevokeRole { .. } => false,
            AddRole { .. } | DeleteRole { .. } | GrantPermission { .. } | RevokePermission { .. } => false,
            PasswordOf { .. } | IssueToken { .. } | RenewToken { .. } | ShowToken { .. } => false,
        }
    }

    fn has_permission(&self, permission: ClusterPermission) -> bool {
        let implies_permission = |granted| granted == permission || permission == ClusterPermission::Monitor;
        permission == ClusterPermission::User
            || BUILT_IN_ROLES
                .iter()
                .any(|(role, granted)| implies_permission(*granted) && self.user.roles.contains(*role))
            || BUILT_IN_ROLES
                .iter()
                .any(|(role, granted)| *granted == permission && self.deny(format_args!("lacks the role {role}")))
    }

    fn may_read(&self, keys: Keys<'_>) -> bool {
        self.covers(|role| &role.readable, keys)
            || self.deny(format_args!("lacks the right to read {}", describe_keys(keys)))
    }

    fn may_write(&self, keys: Keys<'_>) -> bool {
        self.covers(|role| &role.writable, keys)
            || self.deny(format_args!("lacks the right to write {}", describe_keys(keys)))
    }

    fn covers(&self, intervals: fn(&Role) -> &Intervals, keys: Keys<'_>) -> bool {
        covers(keys, |key| self.interval_of(intervals, key))
    }

    /// An interval of some role that contains `key`.
    fn interval_of(&self, intervals: fn(&Role) -> &Intervals, key: &[u8]) -> Option<&KeyRange> {
        // A request may need a search in each role for each of its keys, and for each permission within its ranges. So
        // the roles are merged once the searches have cost as much as merging does.
        let merge_work = || self.roles.iter().map(|role| role.permissions.len() as Work * work::SEARCH).sum::<Work>();
        if self.roles.len() > 1 && self.merged.get().is_none() && self.meter.reading() > merge_work() {
            self.meter.charge(merge_work());
            self.merged
                .get_or_init(|| self.roles.iter().flat_map(|role| role.permissions.clone()).collect::<Vec<_>>().into());
        }
        let search = |role| {
            self.meter.charge(work::VISIT + work::cost_of_comparing(key.len().min(FIELD_BYTES_MAX)));
            intervals(role).containing(key)
        };
        self.merged.get().map_or_else(|| self.roles.iter().copied().find_map(search), search)
    }

    fn owns_lease(&self, lease: LeaseId) -> bool {
        self.store.users.owners.get(&lease.0) == Some(&self.user.id)
    }

    /// As in etcd, a user who may write all keys of a lease may refresh it, revoke it and attach a key. For a lease
    /// without keys that would include every user, so only its owner may use such a lease. A lease that does not exist
    /// passes this check. The execution of the operation then reports that the lease is missing.
    fn may_use_lease(&mut self, lease: LeaseId) -> bool {
        let is_allowed = match self.store.users.owners.get(&lease.0) {
            Some(owner) if self.store.leases.first_key_from(lease, b"").is_none() => *owner == self.user.id,
            None if !self.store.leases.exists(lease) => true,
            _ => self.covers_keys_of(lease, Access::Write),
        };
        is_allowed || self.deny(format_args!("does not own the lease {lease}"))
    }

    /// Whether the user has `access` to all keys of `lease`. Checks one key per interval, so the cost does not grow
    /// with the number of keys.
    fn covers_keys_of(&mut self, lease: LeaseId, access: Access) -> bool {
        let is_write = access == Access::Write;
        if !self.checked_leases.insert((lease, is_write)) {
            return true;
        }
        let intervals: fn(&Role) -> &Intervals = if is_write { |role| &role.writable } else { |role| &role.readable };
        let mut from: &[u8] = b"";
        while let Some(key) = self.store.leases.first_key_from(lease, from) {
            self.meter.charge(work::SEARCH);
            let Some(range) = self.interval_of(intervals, key.as_slice()) else {
                // The message does not name the key, because the user may not be allowed to know that it exists.
                let access_name = if is_write { "write" } else { "read" };
                return self.deny(format_args!("lacks the right to {access_name} all keys of the lease {lease}"));
            };
            let Some(end) = &range.end else { break };
            from = end;
        }
        true
    }
}
