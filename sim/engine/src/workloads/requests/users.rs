//! The user accounts of simulated clients, and the administrator who manages those accounts. The oracle `permissions`
//! checks the responses.
//!
//! The first client and the simulated operator act as the user `root`. The first client is the administrator: it sets
//! up users and roles, turns authentication on, and then changes users and roles at random. This file calls every other
//! client a *tenant*. A tenant logs in as one of two users, whose permissions are granted and revoked over time.
//! Tenants also attempt administrative requests, and try to hijack other users' sessions.

use super::Driver;
use crate::{
    oracles::callers::{ROLES, TENANTS, user_of},
    store_model::{QUOTA_PREFIXES, Users},
    system_under_test::Random,
    world::logins::AUTH_SETUP_REQUESTS,
};
use bytes::Bytes;
use iosdb_core::{
    Index, Nanos, Sequence,
    message::{Admin, Body, ClientRequest},
    permissions::{Action, ClusterPermission, UserLimits},
};
use iosdb_store::auth::{Allow, AuthRequest, ROOT, Subject};
use std::num::NonZeroU32;

const GRANTED_ROLES: [&str; 8] = ["a", "b", "a", "b", "ios:monitor", "ios:backup", "ios:operator", ROOT];
/// The key ranges of permissions. Some overlap or adjoin each other. Some end just before or just after a key that
/// random requests use.
const INTERVALS: [(&[u8], &[u8]); 10] = [
    (b"\0", b"\0"),
    (b"a", b"~"),
    (b"a", b"~b"),
    (b"k0", b""),
    (b"k1", b"\0"),
    (b"~", b"~a\0"),
    (b"~", b"\0"),
    (b"~a", b""),
    (b"~a\0", b"~b/"),
    (b"~b", b"\0"),
];
/// The only user who gets limits. Tenants get none, because the liveness oracles expect their requests to be served.
pub const LIMITED_USER: &str = "eve";
const LIMITED_ROLES: [&str; 2] = ["c", "d"];
const LOW_LIMITS: UserLimits =
    UserLimits { requests_per_second: NonZeroU32::new(4), watches: NonZeroU32::new(1), leases: NonZeroU32::new(1) };
/// The requests that the administrator sends after [`AUTH_SETUP_REQUESTS`] in a run with `user_limits`.
const LIMITS_SETUP: [AuthRequest<'_>; 7] = [
    AuthRequest::SetTokenTtl(Nanos::secs(2)),
    AuthRequest::SetQuota { prefix: b"~a", limit: Some(300) },
    AuthRequest::AddUser { name: LIMITED_USER, password: Some("first") },
    AuthRequest::AddRole { name: "c" },
    AuthRequest::GrantRole { user: LIMITED_USER, role: "c" },
    AuthRequest::SetLimits { subject: Subject::Role, name: "c", limits: LOW_LIMITS },
    AuthRequest::GrantPermission { role: "c", key: b"k0", end: b"", allow: Allow::Read },
];
/// The lowest tag for raw requests: those that are sent directly on a tenant's connection, bypassing the client's state
/// machine. The state machine ignores responses with such tags.
const FIRST_TAG: u64 = 1 << 50;

/// Whether this request of the setup still has to be sent, because `users` does not show its effect.
fn is_still_needed(users: &Users, request: &AuthRequest<'_>) -> bool {
    match *request {
        AuthRequest::AddUser { name, .. } => !users.users.contains_key(name),
        AuthRequest::AddRole { name } => !users.roles.contains_key(name),
        AuthRequest::GrantRole { user, .. } => users.users.get(user).is_some_and(|user| user.roles.is_empty()),
        AuthRequest::GrantPermission { role, .. } => users.roles.get(role).is_some_and(Vec::is_empty),
        AuthRequest::SetTokenTtl(_) => users.token_ttl.is_none(),
        AuthRequest::SetQuota { .. } => users.quotas.is_empty(),
        AuthRequest::SetLimits { .. } => users.limits.is_empty(),
        _ => !users.status.is_enabled,
    }
}

/// A random request about the users and roles of tenants.
fn random_request(users: &Users, random: &mut Random) -> Bytes {
    let name = *random.pick(&TENANTS);
    let role = *random.pick(&ROLES);
    let role_to_grant = *random.pick(&GRANTED_ROLES);
    let (key, end) = *random.pick(&INTERVALS);
    let password = format!("p{}", users.status.revision);
    let held_role = users.users.get(name).and_then(|user| user.roles.last()).map_or(role_to_grant, String::as_str);
    let held_permission =
        users.roles.get(role).filter(|permissions| !permissions.is_empty()).map(|permissions| random.pick(permissions));
    let request = match random.below(35) {
        0..10 => {
            let allow = *random.pick(&[Allow::Read, Allow::Write, Allow::Write, Allow::ReadWrite]);
            AuthRequest::GrantPermission { role, key, end, allow }
        }
        10..15 => {
            let (key, end) = held_permission.map_or((key, end), |permission| (&permission.key, &permission.end));
            AuthRequest::RevokePermission { role, key, end }
        }
        15..19 => AuthRequest::GrantRole { user: name, role: role_to_grant },
        19..23 => AuthRequest::RevokeRole { user: name, role: held_role },
        23..26 => AuthRequest::SetPassword { name, password: Some(&password) },
        26 => AuthRequest::DeleteUser { name },
        27 => AuthRequest::DeleteRole { name: role },
        28 => AuthRequest::Disable,
        29 => AuthRequest::ShowUser { name },
        30 => AuthRequest::ShowRole { name: role },
        _ => *random.pick(&[AuthRequest::Status, AuthRequest::Users, AuthRequest::Roles]),
    };
    request.to_bytes()
}

/// A random request about limits, quotas and the lifetime of tokens. Some of them are invalid on purpose.
fn limits_request(random: &mut Random) -> Bytes {
    let role = *random.pick(&LIMITED_ROLES);
    let (subject, name) = *random.pick(&[(Subject::User, LIMITED_USER), (Subject::Role, role)]);
    let [requests_per_second, watches, leases] = [6, 3, 3].map(|end| NonZeroU32::new(random.below(end) as u32));
    let limits = UserLimits { requests_per_second, watches, leases };
    let prefix = *random.pick(&QUOTA_PREFIXES);
    let limit = random.below(1200).checked_sub(400);
    let request = match random.below(16) {
        0..3 => AuthRequest::SetLimits { subject, name, limits },
        3..5 => AuthRequest::ShowLimits { subject, name },
        5..8 => AuthRequest::SetQuota { prefix, limit },
        8 | 9 => AuthRequest::Quotas,
        10 => AuthRequest::SetTokenTtl(Nanos::secs(1 + random.below(3))),
        11 => AuthRequest::AddRole { name: role },
        12 => AuthRequest::GrantRole { user: LIMITED_USER, role },
        13 => AuthRequest::TokenTtl,
        _ => *random.pick(&[
            AuthRequest::DeleteRole { name: role },
            AuthRequest::DeleteUser { name: LIMITED_USER },
            AuthRequest::SetLimits { subject, name: ROOT, limits },
            AuthRequest::ShowLimits { subject, name: TENANTS[0] },
        ]),
    };
    request.to_bytes()
}

/// Like [`random_request`], but with more reads, requests of the setup, and invalid ones.
pub fn any_request(users: &Users, random: &mut Random) -> Bytes {
    match random.below(16) {
        0..4 => random.pick(&AUTH_SETUP_REQUESTS).to_bytes(),
        4 => AuthRequest::AddRole { name: "ios:monitor" }.to_bytes(),
        5 => AuthRequest::GrantPermission { role: "a", key: b"k", end: b"k", allow: Allow::Read }.to_bytes(),
        6..9 => {
            let user = AuthRequest::ShowUser { name: "ada" };
            let role = AuthRequest::ShowRole { name: "a" };
            random.pick(&[user, role, AuthRequest::Users, AuthRequest::Roles, AuthRequest::Enable]).to_bytes()
        }
        _ => random_request(users, random),
    }
}

impl Driver<'_> {
    /// Takes a client's next step as the administrator or as a tenant. Returns the auth request to send, if any.
    pub(super) fn act_as_user(&mut self, client_id: u8, number: u64) -> Option<Bytes> {
        let random = &mut Random::new(self.world.choose, client_id, 1 << 30 | number as u32);
        let users = self.world.oracles.model.model.state().users.clone();
        if self.world.scenario.workload.user_limits && users.status.is_enabled {
            match LIMITS_SETUP.iter().find(|request| client_id == 0 && is_still_needed(&users, request)) {
                Some(request) if random.below(4) > 0 => return Some(request.to_bytes()),
                _ if random.below(if client_id == 0 { 4 } else { 16 }) == 0 => return Some(limits_request(random)),
                _ => {}
            }
        }
        if client_id == 0 {
            return match AUTH_SETUP_REQUESTS.iter().find(|request| is_still_needed(&users, request)) {
                Some(request) if !users.status.is_enabled || random.below(2) == 0 => Some(request.to_bytes()),
                _ => (random.below(2) == 0).then(|| random_request(&users, random)),
            };
        }
        let state = self.world.oracles.model.model.state();
        let connections =
            self.world.clients[usize::from(client_id)].endpoints.iter().filter_map(|endpoint| endpoint.connection);
        let mut logins =
            connections.clone().filter_map(|connection| self.world.connections[connection.0 as usize].caller.as_ref());
        let is_logged_out =
            logins.any(|caller| state.authorize(caller.borrowed(), Action::Use(ClusterPermission::User)).is_err());
        match (random.below(8), connections.max()) {
            (0..2, _) if is_logged_out => self.world.disconnect_client(client_id, true),
            (2, Some(connection)) => {
                let requests =
                    [Admin::Status, Admin::Report, Admin::Membership, Admin::Snapshot { above: Index::ZERO }];
                self.world
                    .send_request(connection, ClientRequest::new(FIRST_TAG + number, random.pick(&requests).clone()));
            }
            (3, Some(connection)) => {
                let body = self.hijack_request(client_id, random)?;
                self.world.send_request(connection, ClientRequest::new(FIRST_TAG + number, body));
            }
            (4, _) if users.status.is_enabled => return Some(random_request(&users, random)),
            _ => {}
        }
        None
    }

    /// Builds a request that tries to hijack another user's session: either a copy of the session's latest write, or a
    /// keep-alive.
    fn hijack_request(&self, client_id: u8, random: &mut Random) -> Option<Body> {
        let key @ (session, sequence) = self.world.oracles.permissions.latest_owned_write?;
        let write = &self.world.oracles.model.writes[&key];
        // If authentication is turned off, the copy may be executed. That would contradict a history that records the
        // write as "not done". So a write is copied only if it was already executed, or if it is not in the history.
        let is_harmless =
            write.result.is_some() || self.world.records.iter().all(|record| record.request != write.request);
        let victim = write.callers[0].borrowed().user();
        let payload = write.request.clone();
        victim.is_some_and(|victim| victim != user_of(client_id)).then(|| match random.below(4) {
            1.. if is_harmless => {
                Body::Write { session, sequence, acked: Sequence(0), timeout: Nanos::FOREVER, payload }
            }
            _ => Body::KeepAlive { session },
        })
    }
}
