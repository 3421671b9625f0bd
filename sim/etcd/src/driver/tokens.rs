//! Performs the logins of etcd clients, if the simulated run has user accounts.
//!
//! The first client has the certificate of `root`. Every other client is a *tenant*: a client with restricted
//! permissions. A tenant logs in whenever a call is denied for lack of a valid token, as etcd's Go client does. The
//! tenant then uses the new token at every member. The requests that a gateway passes to its node are checked like
//! native requests.

use super::{Driver, calls::Method};
use crate::oracles::{Query, tokens::index_of_token};
use iosdb_core::{ConnectionId, NodeId, Time};
use iosdb_gateway::{
    PasswordJob, PasswordResult,
    messages::etcdserverpb::{AuthenticateRequest, AuthenticateResponse},
};
use iosdb_sim::{
    Oracle,
    internals::{oracles::callers, world::Phase},
};

const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

impl Driver<'_> {
    /// Tells a gateway who is at the other end of a new connection.
    pub(super) fn identify_etcd_connection(&mut self, node: NodeId, connection: ConnectionId, client: u8) {
        if self.world.scenario.workload.users {
            let caller =
                if client == 0 { callers::certified_caller(client) } else { callers::anonymous_caller(client) };
            self.gateway(node).set_caller(connection, caller);
            self.gateway(node).set_confidential(connection);
        }
    }

    /// Runs the gateway's pending password jobs. In the simulator, the hash of a password is the password itself.
    pub(super) fn verify_passwords(&mut self, node: NodeId, now: Time) {
        while let Some(job) = self.gateway(node).take_password_job() {
            let hash = match job {
                PasswordJob::Verify { password, hash } => hash.filter(|hash| *hash == password),
                PasswordJob::Hash { password } => Some(password),
            };
            let mut entropy = [node.0; 32];
            entropy[..8].copy_from_slice(&self.world.outcome.events.to_le_bytes());
            let result = PasswordResult { hash, entropy };
            self.gateway(node).finish_password_job(now, Some(result));
        }
    }

    /// Makes a tenant log in, after a call was rejected for lack of a valid token.
    pub(super) fn renew_token(&mut self, client: u8) {
        if self.world.is_tenant(client)
            && self.world.phase == Phase::Safety
            && !self.etcd_client(client).is_calling(AUTHENTICATE)
        {
            self.authenticate(client);
        }
    }

    /// Logs in with the newest password, or sometimes with a wrong one.
    fn authenticate(&mut self, client: u8) {
        let name = callers::user_of(client);
        let is_wrong = self.etcd_client(client).unique_number(0).is_multiple_of(7);
        let user = self.world.oracles.model.model.state().users.users.get(name).filter(|_| !is_wrong);
        let password = user.and_then(|user| user.password.clone());
        let is_wrong = password.is_none();
        let password = password.unwrap_or_else(|| "wrong".into());
        let method = Method { oracle: Oracle::Permissions, ..Method::unary(AUTHENTICATE) };
        let request = AuthenticateRequest { name: name.into(), password };
        self.call_then(client, method, &[request], Query::Login { is_wrong }, move |driver, reply| {
            if let Ok(AuthenticateResponse { token, .. }) = reply {
                driver.etcd_client(client).token = index_of_token(&token).map(|index| (token, index));
            }
        });
    }
}
