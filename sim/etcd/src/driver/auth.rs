//! Calls of etcd's `Auth` service by the administrator, and calls by a user who has limits on requests, watches and
//! leases.

use super::{
    Driver,
    calls::{Method, Timeout},
    watches::WATCH,
};
use crate::oracles::{
    Query,
    auth::{PERMISSION_TYPES, request_of},
};
use bytes::Bytes;
use iosdb_core::Nanos;
use iosdb_gateway::messages::{
    authpb,
    etcdserverpb::{self as pb, watch_request::RequestUnion},
};
use iosdb_sim::{Oracle, Random, internals::workloads::users};
use iosdb_store::auth::AuthRequest;

/// The base64 encodings of `eve:first` and `eve:wrong`, as credentials of [`users::LIMITED_USER`].
const RIGHT_PASSWORD: &str = "Basic ZXZlOmZpcnN0";
const WRONG_PASSWORD: &str = "Basic ZXZlOndyb25n";

impl Driver<'_> {
    /// Sends a random request that manages users or roles, as the administrator. Does nothing if etcd has no method for
    /// the request.
    pub(super) fn manage_users(&mut self, rng: &mut Random) {
        let encoded = users::any_request(&self.world.oracles.model.model.state().users, rng);
        macro_rules! call {
            ($name:literal $request:ident($($field:ident)*)) => {{
                #[allow(clippy::needless_update)]
                let request = pb::$request { $($field: $field.to_owned().into(),)* ..Default::default() };
                let method =
                    Method { oracle: Oracle::Permissions, ..Method::unary(concat!("/etcdserverpb.Auth/", $name)) };
                self.call::<()>(0, method, &[request], Query::Manage(encoded.clone()))
            }};
        }
        use AuthRequest::*;
        match request_of(&encoded) {
            Enable => call!("AuthEnable" AuthEnableRequest()),
            AddUser { name, password: None } => call!("UserAdd" AuthUserAddRequest(name)),
            AddUser { name, password: Some(password) } => call!("UserAdd" AuthUserAddRequest(name password)),
            DeleteUser { name } => call!("UserDelete" AuthUserDeleteRequest(name)),
            SetPassword { name, password: Some(password) } => {
                call!("UserChangePassword" AuthUserChangePasswordRequest(name password));
            }
            GrantRole { user, role } => call!("UserGrantRole" AuthUserGrantRoleRequest(user role)),
            RevokeRole { user: name, role } => call!("UserRevokeRole" AuthUserRevokeRoleRequest(name role)),
            AddRole { name } => call!("RoleAdd" AuthRoleAddRequest(name)),
            DeleteRole { name: role } => call!("RoleDelete" AuthRoleDeleteRequest(role)),
            GrantPermission { role: name, key, end, allow } => {
                let perm_type =
                    PERMISSION_TYPES.iter().position(|listed| *listed == allow).expect("all are listed") as i32;
                let perm = authpb::Permission { perm_type, key: key.to_vec().into(), range_end: end.to_vec().into() };
                call!("RoleGrantPermission" AuthRoleGrantPermissionRequest(name perm));
            }
            RevokePermission { role, key, end: range_end } => {
                call!("RoleRevokePermission" AuthRoleRevokePermissionRequest(role key range_end));
            }
            ShowUser { name } => {
                call!("UserGet" AuthUserGetRequest(name))
            }
            ShowRole { name: role } => call!("RoleGet" AuthRoleGetRequest(role)),
            Users => call!("UserList" AuthUserListRequest()),
            Roles => call!("RoleList" AuthRoleListRequest()),
            _ => {}
        }
    }

    /// Sends a burst of calls as [`users::LIMITED_USER`], sometimes with a wrong password. These calls share the
    /// gateway's sessions with the calls of all other users. The oracles `permissions` and `model` check which of them
    /// the member rejects.
    pub(super) fn call_as_limited_user(&mut self, client: u8, rng: &mut Random) {
        let is_wrong = rng.one_in(8);
        let kind = rng.below(3);
        let key = Bytes::from("k0");
        let headers: &[_] =
            if is_wrong { &[("authorization", WRONG_PASSWORD)] } else { &[("authorization", RIGHT_PASSWORD)] };
        let method = |path| Method { oracle: Oracle::Permissions, headers, ..Method::unary(path) };
        let query = || Query::WithPassword { is_wrong };
        if kind == 0 && !is_wrong {
            let create = RequestUnion::CreateRequest(pb::WatchCreateRequest { key, ..Default::default() });
            let method = Method { is_stream: true, timeout: Timeout::After(Nanos::millis(200)), ..method(WATCH) };
            return self.call::<()>(
                client,
                method,
                &vec![pb::WatchRequest { request_union: Some(create) }; 2],
                query(),
            );
        }
        for _ in 0..3 {
            if kind == 1 {
                let grant = pb::LeaseGrantRequest { ttl: 1, id: 0 };
                self.call::<()>(client, method("/etcdserverpb.Lease/LeaseGrant"), &[grant], query());
            } else {
                let count = pb::RangeRequest { key: key.clone(), count_only: true, ..Default::default() };
                self.call::<()>(client, method("/etcdserverpb.KV/Range"), &[count], query());
            }
        }
    }
}
