//! A part of the oracle `permissions`: the management of users through etcd's service `Auth`, and passwords in headers.

use super::{Context, Failure, Reply, Verdict, decode, ensure, or_check_failure};
use bytes::Bytes;
use iosdb_core::{Index, Time};
use iosdb_gateway::messages::{authpb, etcdserverpb as pb};
use iosdb_sim::internals::{describe::format_for_violation, oracles::Event};
use iosdb_store::{
    List, Operation,
    auth::{Allow, AuthError, AuthReply, AuthRequest, Permission},
};

/// The permission types, indexed by their numbers in etcd's protocol.
pub const PERMISSION_TYPES: [Allow; 3] = [Allow::Read, Allow::Write, Allow::ReadWrite];

/// Decodes an encoded list that holds one request about users or roles.
pub fn request_of(encoded: &[u8]) -> AuthRequest<'_> {
    let Some(Operation::Auth(request)) = List::new(encoded).items().next() else { unreachable!("it was encoded here") };
    request
}

/// The message that an etcd client receives for an error.
fn etcd_error_text(error: AuthError) -> String {
    let text = match error {
        AuthError::NoRootUser => "root user does not exist",
        AuthError::NoRootRole => "root user does not have root role",
        AuthError::UserExists => "user name already exists",
        AuthError::UserNotFound => "user name not found",
        AuthError::RoleExists => "role name already exists",
        AuthError::RoleNotFound => "role name not found",
        AuthError::RoleNotGranted => "role is not granted to the user",
        AuthError::PermissionNotGranted => "permission is not granted to the role",
        AuthError::InvalidRange => "invalid auth management",
        own_error => return own_error.to_string(),
    };
    format!("etcdserver: {text}")
}

fn permissions(reply: pb::AuthRoleGetResponse) -> AuthReply {
    let convert = |permission: authpb::Permission| Permission {
        key: permission.key.into(),
        end: permission.range_end.into(),
        allow: PERMISSION_TYPES[permission.perm_type as usize],
    };
    AuthReply::Permissions(reply.perm.into_iter().map(convert).collect())
}

/// Checks the reply to a request about users or roles. In some state during the call, the model must give the same
/// reply. The users and roles that the model ends up with must also occur in some state during the call.
pub(super) fn check_management(event: &Event<'_>, context: &Context, request: &[u8], reply: &Reply<Bytes>) -> Verdict {
    let request = request_of(request);
    let reply = match request {
        AuthRequest::ShowUser { .. } => {
            decode(reply).map(|response: pb::AuthUserGetResponse| AuthReply::Names(response.roles))
        }
        AuthRequest::Users => decode(reply).map(|response: pb::AuthUserListResponse| AuthReply::Names(response.users)),
        AuthRequest::Roles => decode(reply).map(|response: pb::AuthRoleListResponse| AuthReply::Names(response.roles)),
        AuthRequest::ShowRole { .. } => decode(reply).map(permissions),
        _ => decode(reply).map(|()| AuthReply::Done),
    };
    let reply = match reply {
        Ok(reply) => Ok(reply),
        Err(Failure::Error(_, text)) => Err(text),
        Err(_) => return Ok(()),
    };
    let states = event.model().states_during((context.executed_index_at_start, Index(u64::MAX)));
    let is_explained = states.clone().any(|state| {
        let mut users = (*state.users).clone();
        users.execute(request, Index::ZERO, Time::ZERO).map_err(etcd_error_text) == reply
            && states.clone().any(|other| *other.users == users)
    });
    ensure!(
        is_explained,
        "{} gives {}, or has another effect than in the model",
        format_for_violation(&request),
        format_for_violation(&reply)
    );
    Ok(())
}

/// Checks that a call with a wrong password succeeds only if authentication was disabled at some time during the call.
pub(super) fn check_password(event: &Event<'_>, context: &Context, is_wrong: bool, reply: &Reply<Bytes>) -> Verdict {
    or_check_failure!(reply);
    let mut states = event.model().states_during((context.applied, Index(u64::MAX)));
    ensure!(!is_wrong || states.any(|state| !state.users.status.is_enabled), "a wrong password is accepted");
    Ok(())
}
