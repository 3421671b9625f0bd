//! Reads the users and roles in an etcd database, and loads them into a store.

use super::{AUTH, AUTH_ENABLED, DatabaseError, INVALID_RECORD, ROLES, USERS, bolt::Reader, decode};
use crate::{
    messages::authpb::{self, permission::Type},
    passwords::BCRYPT_COSTS,
};
use iosdb_store::{
    Store,
    auth::{Allow, AuthRequest, BUILT_IN_ROLES, Permission},
};
use std::{
    collections::BTreeMap,
    io::{Read, Seek},
};

/// The authentication state of an etcd database.
#[derive(Default)]
pub struct AuthState {
    pub is_enabled: bool,
    pub users: BTreeMap<String, Account>,
    pub roles: BTreeMap<String, Vec<Permission>>,
}

pub struct Account {
    pub password_hash: Option<String>,
    pub roles: Vec<String>,
}

impl AuthState {
    pub(super) fn read(file: &mut Reader<impl Read + Seek>) -> Result<Self, DatabaseError> {
        let is_enabled = file.get(AUTH, AUTH_ENABLED)?.is_some_and(|flag| flag != [0]);
        let mut users = BTreeMap::new();
        let mut roles = BTreeMap::new();
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).map_err(|_| INVALID_RECORD);
        file.scan(ROLES, &mut |name, row| {
            roles.insert(text(name)?, permissions(decode(row)?));
            Ok(())
        })?;
        file.scan(USERS, &mut |name, row| {
            let mut user: authpb::User = decode(row)?;
            user.roles
                .retain(|role| roles.contains_key(role) || BUILT_IN_ROLES.iter().any(|(built_in, _)| built_in == role));
            let has_password = !user.password.is_empty() && user.options.is_none_or(|options| !options.no_password);
            let password_hash = has_password.then(|| text(&user.password)).transpose()?;
            users.insert(text(name)?, Account { password_hash, roles: user.roles });
            Ok(())
        })?;
        Ok(Self { is_enabled, users, roles })
    }

    /// Adds the users and roles to `store`, which must have none yet. Fails if a user or role would not work in Ios.
    pub fn load_into(&self, store: &mut Store) -> Result<(), DatabaseError> {
        let reject = |kind: &str, name: &str, reason: String| {
            DatabaseError::Unsupported(format!("change the {kind} {name:?} in etcd first: {reason}"))
        };
        let mut load =
            |kind, name, request| store.load_auth(request).map_err(|error| reject(kind, name, error.to_string()));
        for (role, permissions) in &self.roles {
            load("role", role, AuthRequest::AddRole { name: role })?;
            for Permission { key, end, allow } in permissions {
                load("role", role, AuthRequest::GrantPermission { role, key, end, allow: *allow })?;
            }
        }
        for (user, Account { password_hash, roles }) in &self.users {
            let password = password_hash.as_deref();
            let cost = password.and_then(|hash| hash.strip_prefix("$2")?.split('$').nth(1)?.parse::<u32>().ok());
            if cost > Some(*BCRYPT_COSTS.end()) {
                return Err(reject("user", user, format!("its bcrypt cost is above {}", BCRYPT_COSTS.end())));
            }
            load("user", user, AuthRequest::AddUser { name: user, password })?;
            roles.iter().try_for_each(|role| load("user", user, AuthRequest::GrantRole { user, role }))?;
        }
        if self.is_enabled { load("user", "root", AuthRequest::Enable) } else { Ok(()) }
    }
}

/// The permissions of an etcd role. Duplicate ranges are merged, because etcd may list a range twice. Empty keys and
/// empty ranges, which old versions of etcd accepted, are normalized or dropped.
fn permissions(role: authpb::Role) -> Vec<Permission> {
    let mut ranges = BTreeMap::new();
    for authpb::Permission { perm_type, key, range_end: end } in role.key_permission {
        let Ok(allow) = Type::try_from(perm_type).map(Allow::from) else { continue };
        let key = if key.is_empty() && !end.is_empty() { vec![0] } else { key.to_vec() };
        if !key.is_empty() && (matches!(&*end, b"" | b"\0") || *key < *end) {
            let merged = ranges.entry((key, end.to_vec())).or_insert(allow);
            *merged = if *merged == allow { allow } else { Allow::ReadWrite };
        }
    }
    ranges.into_iter().map(|((key, end), allow)| Permission { key, end, allow }).collect()
}

impl From<Type> for Allow {
    fn from(kind: Type) -> Self {
        match kind {
            Type::Read => Self::Read,
            Type::Write => Self::Write,
            Type::Readwrite => Self::ReadWrite,
        }
    }
}

impl From<Permission> for authpb::Permission {
    fn from(Permission { key, end, allow }: Permission) -> Self {
        let kind = match allow {
            Allow::Read => Type::Read,
            Allow::Write => Type::Write,
            Allow::ReadWrite => Type::Readwrite,
        };
        Self { perm_type: kind.into(), key: key.into(), range_end: end.into() }
    }
}
