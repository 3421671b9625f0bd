//! etcd's `Auth` service, which handles logins and manages users and roles.

use crate::{
    calls::{Call, decode_auth_reply},
    error::{self, Code, Error},
    messages::{
        authpb::{Permission, permission::Type},
        etcdserverpb::{self as pb, ResponseHeader},
    },
};
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use iosdb_core::{Credentials, client::ExecutionMode, message::ReadMode, permissions::AuthStatus};
use iosdb_store::auth::{AuthError, AuthReply, AuthRequest, ROOT};

async fn execute(call: &Call, request: AuthRequest<'_>) -> Result<(Option<ResponseHeader>, AuthReply), Error> {
    let mode = if request.writes() { ExecutionMode::Write } else { ExecutionMode::Read(ReadMode::Leader) };
    let (revision, reply) = call.execute(mode, request.to_bytes()).await?;
    Ok((call.header(revision), decode_auth_reply(&reply)??))
}

async fn query_names(call: &Call, request: AuthRequest<'_>) -> Result<(Option<ResponseHeader>, Vec<String>), Error> {
    let (header, AuthReply::Names(names)) = execute(call, request).await? else { return Err(error::UNEXPECTED_REPLY) };
    Ok((header, names))
}

/// Disables authentication. If no user or role has ever existed, this member responds from its own state without
/// contacting the leader, as it does for [`status`].
pub async fn disable(call: &Call, _: pb::AuthDisableRequest) -> Result<pb::AuthDisableResponse, Error> {
    let has_users = call.auth_status().revision > 0;
    let header = if has_users { execute(call, AuthRequest::Disable).await?.0 } else { call.local_header() };
    Ok(pb::AuthDisableResponse { header })
}

/// As in etcd 3.7, anyone may call this method, so that a client can find out whether it has to log in.
pub async fn status(call: &Call, _: pb::AuthStatusRequest) -> Result<pb::AuthStatusResponse, Error> {
    let status = match call.auth_status() {
        initial_status @ AuthStatus { revision: 0, .. } => initial_status,
        _ => call.current_auth_status().await?,
    };
    let header = call.local_header();
    Ok(pb::AuthStatusResponse { header, enabled: status.is_enabled, auth_revision: status.revision + 1 })
}

pub async fn authenticate(call: &Call, login: pb::AuthenticateRequest) -> Result<pb::AuthenticateResponse, Error> {
    let token = call.issue_token(&Credentials { user: login.name, password: login.password }).await?;
    Ok(pb::AuthenticateResponse { header: call.local_header(), token })
}

/// The password hash to store. `hashed` is a base64-encoded bcrypt hash, used only if `password` is empty. Returns
/// `None` if both are empty.
async fn hash_to_store(call: &Call, password: String, hashed: &str) -> Result<Option<String>, Error> {
    if !password.is_empty() {
        return call.hash_password(password).await.map(Some);
    }
    let decoded = BASE64_STANDARD.decode(hashed).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let invalid = || Error::with_text(Code::InvalidArgument, "hashedPassword must be a bcrypt hash in base64");
    if hashed.is_empty() {
        Ok(None)
    } else {
        decoded.filter(|hash| hash.starts_with("$2")).map(Some).ok_or_else(invalid)
    }
}

pub async fn add_user(call: &Call, add_request: pb::AuthUserAddRequest) -> Result<pb::AuthUserAddResponse, Error> {
    if add_request.name.is_empty() {
        return Err(error::NO_USER);
    }
    let has_password = add_request.options.is_none_or(|options| !options.no_password);
    let hash = if has_password {
        hash_to_store(call, add_request.password, &add_request.hashed_password).await?
    } else {
        None
    };
    let request = AuthRequest::AddUser { name: &add_request.name, password: hash.as_deref() };
    Ok(pb::AuthUserAddResponse { header: execute(call, request).await?.0 })
}

pub async fn change_password(
    call: &Call,
    change: pb::AuthUserChangePasswordRequest,
) -> Result<pb::AuthUserChangePasswordResponse, Error> {
    let hash = hash_to_store(call, change.password, &change.hashed_password).await?;
    let request = AuthRequest::SetPassword { name: &change.name, password: hash.as_deref() };
    Ok(pb::AuthUserChangePasswordResponse { header: execute(call, request).await?.0 })
}

pub async fn user(call: &Call, request: pb::AuthUserGetRequest) -> Result<pb::AuthUserGetResponse, Error> {
    let (header, roles) = query_names(call, AuthRequest::ShowUser { name: &request.name }).await?;
    Ok(pb::AuthUserGetResponse { header, roles })
}

pub async fn users(call: &Call, _: pb::AuthUserListRequest) -> Result<pb::AuthUserListResponse, Error> {
    query_names(call, AuthRequest::Users).await.map(|(header, users)| pb::AuthUserListResponse { header, users })
}

pub async fn roles(call: &Call, _: pb::AuthRoleListRequest) -> Result<pb::AuthRoleListResponse, Error> {
    query_names(call, AuthRequest::Roles).await.map(|(header, roles)| pb::AuthRoleListResponse { header, roles })
}

pub async fn add_role(call: &Call, request: pb::AuthRoleAddRequest) -> Result<pb::AuthRoleAddResponse, Error> {
    if request.name.is_empty() {
        return Err(error::EMPTY_ROLE);
    }
    Ok(pb::AuthRoleAddResponse { header: execute(call, AuthRequest::AddRole { name: &request.name }).await?.0 })
}

pub async fn role(call: &Call, request: pb::AuthRoleGetRequest) -> Result<pb::AuthRoleGetResponse, Error> {
    let (header, reply) = execute(call, AuthRequest::ShowRole { name: &request.role }).await?;
    let AuthReply::Permissions(permissions) = reply else { return Err(error::UNEXPECTED_REPLY) };
    let perm = if request.role == ROOT {
        // The store always knows this role, but etcd finds it only after it has been added.
        if !query_names(call, AuthRequest::Roles).await?.1.iter().any(|role| role == ROOT) {
            return Err(AuthError::RoleNotFound.into());
        }
        // The role `root` may do everything, whatever it was granted. etcd shows that as one permission for all keys.
        vec![Permission { perm_type: Type::Readwrite.into(), key: Bytes::new(), range_end: Bytes::from_static(b"\0") }]
    } else {
        permissions.into_iter().map(Into::into).collect()
    };
    Ok(pb::AuthRoleGetResponse { header, perm })
}

pub async fn grant_permission(
    call: &Call,
    grant: pb::AuthRoleGrantPermissionRequest,
) -> Result<pb::AuthRoleGrantPermissionResponse, Error> {
    let permission = grant.perm.ok_or(error::NO_PERMISSION)?;
    let allow = Type::try_from(permission.perm_type).map_err(|_| error::INVALID_AUTH_MANAGEMENT)?.into();
    let request =
        AuthRequest::GrantPermission { role: &grant.name, key: &permission.key, end: &permission.range_end, allow };
    Ok(pb::AuthRoleGrantPermissionResponse { header: execute(call, request).await?.0 })
}

pub async fn revoke_permission(
    call: &Call,
    request: pb::AuthRoleRevokePermissionRequest,
) -> Result<pb::AuthRoleRevokePermissionResponse, Error> {
    Ok(pb::AuthRoleRevokePermissionResponse {
        header: execute(
            call,
            AuthRequest::RevokePermission { role: &request.role, key: &request.key, end: &request.range_end },
        )
        .await?
        .0,
    })
}

pub async fn enable(call: &Call, _: pb::AuthEnableRequest) -> Result<pb::AuthEnableResponse, Error> {
    Ok(pb::AuthEnableResponse { header: execute(call, AuthRequest::Enable).await?.0 })
}

pub async fn delete_user(call: &Call, request: pb::AuthUserDeleteRequest) -> Result<pb::AuthUserDeleteResponse, Error> {
    Ok(pb::AuthUserDeleteResponse { header: execute(call, AuthRequest::DeleteUser { name: &request.name }).await?.0 })
}

pub async fn grant_role(
    call: &Call,
    request: pb::AuthUserGrantRoleRequest,
) -> Result<pb::AuthUserGrantRoleResponse, Error> {
    Ok(pb::AuthUserGrantRoleResponse {
        header: execute(call, AuthRequest::GrantRole { user: &request.user, role: &request.role }).await?.0,
    })
}

pub async fn revoke_role(
    call: &Call,
    request: pb::AuthUserRevokeRoleRequest,
) -> Result<pb::AuthUserRevokeRoleResponse, Error> {
    Ok(pb::AuthUserRevokeRoleResponse {
        header: execute(call, AuthRequest::RevokeRole { user: &request.name, role: &request.role }).await?.0,
    })
}

pub async fn delete_role(call: &Call, request: pb::AuthRoleDeleteRequest) -> Result<pb::AuthRoleDeleteResponse, Error> {
    Ok(pb::AuthRoleDeleteResponse { header: execute(call, AuthRequest::DeleteRole { name: &request.role }).await?.0 })
}
