//! Reads the users and roles in an etcd database, and loads them into a store.

use super::{AUTH, AUTH_ENABLED, DatabaseError, INVALID_RECORD, ROLES, USERS, bolt::Reader, decode};
use crate::{
    messages::authpb::{self, permission::Type},
    passwords::{BCRYPT_COSTS, parse_bcrypt_hash},
};
use iosdb_store::{
    Store,
    auth::{Allow, AuthError, AuthRequest, BUILT_IN_ROLES, Permission},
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
        self.load(store).into_iter().next().map_or(Ok(()), |problem| Err(DatabaseError::Unsupported(problem)))
    }

    /// One message for each user or role that would not work in Ios.
    pub fn problems(&self) -> Vec<String> {
        self.load(&mut Store::default())
    }

    /// Adds as many users and roles to `store` as it accepts. Returns a message for each of the others.
    fn load(&self, store: &mut Store) -> Vec<String> {
        let mut problems = Vec::new();
        let mut report = |kind: &str, name: &str, result: Result<(), String>| {
            problems.extend(result.err().map(|reason| format!("change the {kind} {name:?} in etcd first: {reason}")));
        };
        for (role, permissions) in &self.roles {
            report("role", role, load_role(store, role, permissions).map_err(|error| error.to_string()));
        }
        for (user, account) in &self.users {
            report("user", user, load_user(store, user, account));
        }
        if self.is_enabled {
            report("user", "root", store.load_auth(AuthRequest::Enable).map_err(|error| error.to_string()));
        }
        problems
    }
}

fn load_role(store: &mut Store, role: &str, permissions: &[Permission]) -> Result<(), AuthError> {
    store.load_auth(AuthRequest::AddRole { name: role })?;
    for Permission { key, end, allow } in permissions {
        store.load_auth(AuthRequest::GrantPermission { role, key, end, allow: *allow })?;
    }
    Ok(())
}

fn load_user(store: &mut Store, user: &str, Account { password_hash, roles }: &Account) -> Result<(), String> {
    let password = password_hash.as_deref();
    store.load_auth(AuthRequest::AddUser { name: user, password }).map_err(|error| error.to_string())?;
    for role in roles {
        match store.load_auth(AuthRequest::GrantRole { user, role }) {
            // If the role is missing, it was rejected, and that has been reported already.
            Ok(()) | Err(AuthError::RoleNotFound) => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    let cost = password.and_then(parse_bcrypt_hash).map(|(cost, _)| cost);
    if cost > Some(*BCRYPT_COSTS.end()) {
        return Err(format!("its bcrypt cost is above {}", BCRYPT_COSTS.end()));
    }
    Ok(())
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
