//! The identities of the simulated clients in a run with user accounts.
//!
//! The first client and the simulated operator act as the user `root`. Every other client is a *tenant*, which logs in
//! as one of two users. In a real server, the driver handles logins over the native protocol (as opposed to etcd's).
//! Here the simulator does so. Passwords are not hashed.

use super::World;
use crate::{
    choice::Stream,
    oracles::{
        callers::{anonymous_caller, caller_of, certified_caller, user_of},
        view::OPERATOR_CONNECTION,
    },
};
use iosdb_core::{Caller, ConnectionId, Input, message::Body};
use iosdb_store::auth::{Allow, AuthRequest, ROOT};

/// The administrator's setup requests. Each is repeated whenever its effect has been undone.
pub const AUTH_SETUP_REQUESTS: [AuthRequest<'_>; 11] = [
    AuthRequest::AddUser { name: ROOT, password: None },
    AuthRequest::GrantRole { user: ROOT, role: ROOT },
    AuthRequest::AddUser { name: "ada", password: Some("first") },
    AuthRequest::AddRole { name: "a" },
    AuthRequest::GrantPermission { role: "a", key: b"a", end: b"~b", allow: Allow::ReadWrite },
    AuthRequest::GrantRole { user: "ada", role: "a" },
    AuthRequest::Enable,
    AuthRequest::AddUser { name: "bob", password: Some("first") },
    AuthRequest::AddRole { name: "b" },
    AuthRequest::GrantPermission { role: "b", key: b"k1", end: b"\0", allow: Allow::Write },
    AuthRequest::GrantRole { user: "bob", role: "b" },
];

impl World {
    pub fn is_tenant(&self, client_id: u8) -> bool {
        self.scenario.workload.users && client_id > 0
    }

    /// Sets the caller of a request that arrives at a member.
    #[inline]
    pub(super) fn set_caller(&mut self, input: &mut Input) {
        let Input::Client { connection, request } = input else { return };
        request.caller = match (self.scenario.workload.users, &request.body) {
            (false, Body::Write { session, sequence, payload, .. }) => {
                let chosen = self.workloads.iter().find_map(|workload| workload.caller_of_write(self, payload));
                chosen.unwrap_or_else(|| caller_of(*session, *sequence).clone())
            }
            (true, _) if *connection == OPERATOR_CONNECTION => certified_caller(0),
            (true, _) if !connection.is_local() => self.log_in(*connection),
            _ => return,
        };
    }

    /// Returns the caller of a native connection. The first call for a connection performs its login. A tenant always
    /// knows its current password.
    fn log_in(&mut self, connection: ConnectionId) -> Caller {
        let client_id = self.connections[connection.0 as usize].client.0;
        let name = user_of(client_id);
        let anonymous_caller = anonymous_caller(client_id);
        let user = self.oracles.model.model.state().users.users.get(name);
        let log_in = || match (self.choose.between(0, 15, Stream::Request, &[connection.0]), user) {
            _ if client_id == 0 => certified_caller(client_id),
            (0..5, _) => certified_caller(client_id),
            (5, _) => anonymous_caller,
            (6, _) | (_, None) => anonymous_caller.with_rejected_credentials(),
            (_, Some(user)) => anonymous_caller.with_login(name, user.version).expect("the name is valid"),
        };
        self.connections[connection.0 as usize].caller.get_or_insert_with(log_in).clone()
    }
}
