//! Copies the users and roles of etcd. They are read from a snapshot, because etcd's API does not reveal password
//! hashes.

use super::{Conflict, CopyError, EtcdClient, snapshot::read_snapshot};
use crate::{
    exit::{CommandError, Exit},
    process::output::print_notice,
};
use iosdb_client::{Store, StoreError};
use iosdb_core::permissions::AuthStatus;
use iosdb_gateway::{
    Code,
    database::AuthState,
    messages::etcdserverpb::{AuthRoleListResponse, AuthStatusResponse, AuthUserListResponse},
};
use iosdb_store::auth::{AuthReply, AuthRequest, Permission, ROOT};

pub struct Users {
    pub access: AuthState,
    /// The result of [`query_auth_version`] before `access` was read.
    auth_version: Option<(bool, u64)>,
    /// The auth revision of Ios when the import began.
    ios_auth_revision: u64,
}

/// Whether authentication is enabled, and etcd's auth revision, which changes whenever a user or a role does. Returns
/// `None` for etcd 3.4, which does not report it.
fn query_auth_version(etcd: &mut EtcdClient) -> Result<Option<(bool, u64)>, CopyError> {
    match etcd.call::<AuthStatusResponse>("/etcdserverpb.Auth/AuthStatus", &()) {
        Ok(status) => Ok(Some((status.enabled, status.auth_revision))),
        Err(error) if error.code == Code::Unimplemented => Ok(None),
        Err(error) => Err(error.into()),
    }
}

impl Users {
    pub fn new(store: &Store) -> Result<Self, CopyError> {
        Ok(Self { access: AuthState::default(), auth_version: None, ios_auth_revision: auth_status(store)?.revision })
    }

    pub fn have_changed(&self, etcd: &mut EtcdClient) -> Result<bool, CopyError> {
        Ok(query_auth_version(etcd)? != self.auth_version)
    }

    /// Reads the users and roles, unless they are known to be the same. Fails if Ios cannot hold them.
    pub fn refresh(&mut self, etcd: &mut EtcdClient) -> Result<(), CopyError> {
        let version = query_auth_version(etcd)?;
        if version.is_none() || version != self.auth_version {
            let is_empty = etcd.call::<AuthUserListResponse>("/etcdserverpb.Auth/UserList", &())?.users.is_empty()
                && etcd.call::<AuthRoleListResponse>("/etcdserverpb.Auth/RoleList", &())?.roles.is_empty();
            self.access = if is_empty { AuthState::default() } else { download_access(etcd)? };
            self.auth_version = version;
        }
        Ok(())
    }

    /// The requests that give Ios these users and roles. The import is logged in to Ios as `login`. That user comes
    /// last, because the final requests may take away the import's own permissions. Fails if the requests might
    /// overwrite a change that was made in Ios during the import.
    pub fn import_requests(&self, store: &Store, login: Option<&str>) -> Result<Vec<Vec<u8>>, CopyError> {
        let AuthState { is_enabled, users, roles } = &self.access;
        let old_users = query_names(store, AuthRequest::Users)?;
        let old_roles = query_names(store, AuthRequest::Roles)?;
        let status = auth_status(store)?;
        // Ios does not show password hashes, so it is unknown which user or role has changed.
        if status.revision != self.ios_auth_revision {
            let common_users = old_users.iter().filter(|user| users.contains_key(*user));
            let common_roles = old_roles.iter().filter(|role| roles.contains_key(*role));
            let names: Vec<String> = common_users.chain(common_roles).cloned().collect();
            if !names.is_empty() {
                return Err(Conflict::UsersChanged { names }.into());
            }
        }
        let mut requests = Vec::new();
        let mut push = |request: AuthRequest<'_>| requests.push(request.to_bytes().to_vec());
        for (role, permissions) in roles {
            if !old_roles.contains(role) {
                push(AuthRequest::AddRole { name: role });
            } else if let AuthReply::Permissions(old) =
                send_request(store, &AuthRequest::ShowRole { name: role }.to_bytes())?
            {
                for Permission { key, end, .. } in old.iter().filter(|old| !permissions.contains(old)) {
                    push(AuthRequest::RevokePermission { role, key, end });
                }
            }
            for Permission { key, end, allow } in permissions {
                push(AuthRequest::GrantPermission { role, key, end, allow: *allow });
            }
        }
        let mut accounts: Vec<_> = users.iter().collect();
        accounts.sort_by_key(|(user, _)| *user == login.unwrap_or(ROOT));
        for (user, account) in accounts {
            let exists = old_users.contains(user);
            let password = account.password_hash.as_deref();
            if exists {
                let old = query_names(store, AuthRequest::ShowUser { name: user })?;
                let revoked_roles = old.iter().filter(|role| !account.roles.contains(role));
                revoked_roles.for_each(|role| push(AuthRequest::RevokeRole { user, role }));
            } else {
                push(AuthRequest::AddUser { name: user, password });
            }
            account.roles.iter().for_each(|role| push(AuthRequest::GrantRole { user, role }));
            if exists {
                push(AuthRequest::SetPassword { name: user, password });
            }
        }
        match (is_enabled, status.is_enabled) {
            (true, false) => push(AuthRequest::Enable),
            (false, true) => print_notice("warning: unlike etcd, Ios has authentication on, so clients have to log in"),
            _ => {}
        }
        let others: Vec<String> = old_users.into_iter().filter(|user| !users.contains_key(user)).collect();
        if !others.is_empty() {
            print_notice(format_args!("warning: these users exist only in Ios, and are kept: {}", others.join(", ")));
        }
        Ok(requests)
    }
}

fn download_access(etcd: &mut EtcdClient) -> Result<AuthState, CopyError> {
    read_snapshot(etcd, |database| {
        let access = database.access()?;
        access.load_into(&mut iosdb_store::Store::default()).map(|()| access)
    })
}

pub fn auth_status(store: &Store) -> Result<AuthStatus, CopyError> {
    match send_request(store, &AuthRequest::Status.to_bytes())? {
        AuthReply::Status(status) => Ok(status),
        _ => Err(StoreError::UnexpectedReply.into()),
    }
}

fn query_names(store: &Store, request: AuthRequest<'_>) -> Result<Vec<String>, CopyError> {
    match send_request(store, &request.to_bytes())? {
        AuthReply::Names(names) => Ok(names),
        _ => Err(StoreError::UnexpectedReply.into()),
    }
}

pub fn send_request(store: &Store, request: &[u8]) -> Result<AuthReply, CopyError> {
    let reply = AuthReply::from_reply(&store.send(request.to_vec())?.reply).ok_or(StoreError::UnexpectedReply)?;
    reply
        .map_err(|error| CopyError::Fatal(CommandError::new(Exit::NotDone, format!("users cannot be copied: {error}"))))
}
