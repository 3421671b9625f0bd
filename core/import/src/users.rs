//! Copies the users and roles of etcd. They are read from a snapshot, because etcd's API does not reveal password
//! hashes.

use crate::{conflict::Conflict, driver::Driver, error::Error, interface::Notice, ios::Ios, source::Source};
use alloc::{string::String, vec::Vec};
use bytes::Bytes;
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
async fn query_auth_version(etcd: &Source) -> Result<Option<(bool, u64)>, Error> {
    match etcd.call::<AuthStatusResponse>("/etcdserverpb.Auth/AuthStatus", &()).await {
        Ok(status) => Ok(Some((status.enabled, status.auth_revision))),
        Err(Error::Etcd(error)) if error.code == Code::Unimplemented => Ok(None),
        Err(error) => Err(error),
    }
}

impl Users {
    pub async fn new(ios: &Ios) -> Result<Self, Error> {
        Ok(Self {
            access: AuthState::default(),
            auth_version: None,
            ios_auth_revision: auth_status(ios).await?.revision,
        })
    }

    pub async fn have_changed(&self, etcd: &Source) -> Result<bool, Error> {
        Ok(query_auth_version(etcd).await? != self.auth_version)
    }

    /// Reads the users and roles, unless they are known to be the same. Fails if Ios cannot hold them.
    pub async fn refresh(&mut self, etcd: &Source) -> Result<(), Error> {
        let version = query_auth_version(etcd).await?;
        if version.is_none() || version != self.auth_version {
            let is_empty =
                etcd.call::<AuthUserListResponse>("/etcdserverpb.Auth/UserList", &()).await?.users.is_empty()
                    && etcd.call::<AuthRoleListResponse>("/etcdserverpb.Auth/RoleList", &()).await?.roles.is_empty();
            self.access = if is_empty { AuthState::default() } else { etcd.read_access().await? };
            self.auth_version = version;
        }
        Ok(())
    }

    /// The requests that give Ios these users and roles. The import is logged in to Ios as `login`. That user comes
    /// last, because the final requests may take away the import's own permissions. Fails if the requests might
    /// overwrite a change that was made in Ios during the import.
    pub async fn import_requests(&self, driver: &Driver, ios: &Ios, login: Option<&str>) -> Result<Vec<Bytes>, Error> {
        let AuthState { is_enabled, users, roles } = &self.access;
        let old_users = query_names(ios, AuthRequest::Users).await?;
        let old_roles = query_names(ios, AuthRequest::Roles).await?;
        let status = auth_status(ios).await?;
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
        let mut push = |request: AuthRequest<'_>| requests.push(request.to_bytes());
        for (role, permissions) in roles {
            if !old_roles.contains(role) {
                push(AuthRequest::AddRole { name: role });
            } else if let AuthReply::Permissions(old) =
                send_request(ios, AuthRequest::ShowRole { name: role }.to_bytes()).await?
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
                let old = query_names(ios, AuthRequest::ShowUser { name: user }).await?;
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
            (false, true) => driver.notify(Notice::IosRequiresLogin).await?,
            _ => {}
        }
        let others: Vec<String> = old_users.into_iter().filter(|user| !users.contains_key(user)).collect();
        if !others.is_empty() {
            driver.notify(Notice::UsersOnlyInIos(others)).await?;
        }
        Ok(requests)
    }
}

pub async fn auth_status(ios: &Ios) -> Result<AuthStatus, Error> {
    match send_request(ios, AuthRequest::Status.to_bytes()).await? {
        AuthReply::Status(status) => Ok(status),
        _ => Err(Error::UnexpectedReply),
    }
}

async fn query_names(ios: &Ios, request: AuthRequest<'_>) -> Result<Vec<String>, Error> {
    match send_request(ios, request.to_bytes()).await? {
        AuthReply::Names(names) => Ok(names),
        _ => Err(Error::UnexpectedReply),
    }
}

pub async fn send_request(ios: &Ios, request: Bytes) -> Result<AuthReply, Error> {
    let reply = AuthReply::from_reply(&ios.send(request).await?.reply).ok_or(Error::UnexpectedReply)?;
    reply.map_err(Error::UsersRejected)
}
