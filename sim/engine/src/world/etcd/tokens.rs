//! Performs the logins of etcd clients, if the simulated run has user accounts. Also checks the gateway's access
//! decisions for the oracle `rights`.
//!
//! The first client has the certificate of `root`. Every other client is a *tenant*: a client with restricted rights
//! (see [`users`]). A tenant logs in whenever a call is denied for lack of a valid token, as etcd's Go client does. The
//! tenant then uses the new token at every member. The requests that a gateway passes to its node are checked like
//! native requests.

use super::{
    calls::{Context, Failure, Method, Verdict},
    ensure,
    reason::Reason,
};
use crate::{
    oracle::Oracle,
    world::{Phase, World, users},
};
use iosdb_core::{
    ConnectionId, Index, NodeId, Time,
    rights::{Action, Right},
};
use iosdb_gateway::{
    PasswordJob, PasswordResult,
    messages::etcdserverpb::{AuthenticateRequest, AuthenticateResponse},
};

const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

/// The right that a method needs. `None` unless the gateway itself checks that right.
fn right_of(path: &str) -> Option<Right> {
    Some(match path.rsplit('/').next()? {
        "Hash" | "HashKV" => Right::Root,
        "Defragment" | "MoveLeader" => Right::Operate,
        "Status" | "MemberList" => Right::User,
        _ => return None,
    })
}

impl World {
    /// Tells a gateway who is at the other end of a new connection.
    pub(super) fn identify_etcd_connection(&mut self, node: NodeId, connection: ConnectionId, client: u8) {
        if self.scenario.workload.users {
            let caller = if client == 0 { users::certified(client) } else { users::stranger(client) };
            self.gateway(node).set_caller(connection, caller);
            self.gateway(node).set_confidential(connection);
        }
    }

    pub(super) fn verify_passwords(&mut self, node: NodeId, now: Time) {
        while let Some(PasswordJob::Verify { password, hash }) = self.gateway(node).take_password_job() {
            let mut entropy = [node.0; 32];
            entropy[..8].copy_from_slice(&self.outcome.events.to_le_bytes());
            let result = PasswordResult { hash: hash.filter(|hash| *hash == password), entropy };
            self.gateway(node).finish_password_job(now, Some(result));
        }
    }

    /// Checks the success or the failure of a tenant's call. The tenant then logs in if it needs a new token.
    pub(super) fn check_etcd_rights(&mut self, context: &Context, failure: Option<&Failure>) -> Verdict {
        let (client, model) = (context.client, &self.oracles.model);
        match failure {
            None => {
                let Some(right) = right_of(context.path) else { return Ok(()) };
                let caller = if context.token.is_some() { users::certified(client) } else { users::stranger(client) };
                let mut states = model.states_during((context.applied, Index(u64::MAX)));
                let is_allowed = states.any(|state| state.verdict(caller.borrowed(), Action::Use(right)).is_ok());
                ensure!(is_allowed, "the call succeeds without the right {right:?}");
            }
            Some(Failure::Refused(Reason::NoUser | Reason::InvalidToken, text)) => {
                let is_valid =
                    context.token.is_some_and(|at| model.model.state().has_token(users::user_of(client), at));
                ensure!(!is_valid, "a valid token is refused: {text}");
                if self.phase == Phase::Safety && !self.etcd_client(client).is_calling(AUTHENTICATE) {
                    self.authenticate(client);
                }
            }
            Some(_) => {}
        }
        Ok(())
    }

    /// Logs in with the newest password, or sometimes with a wrong one.
    fn authenticate(&mut self, client: u8) {
        let (name, is_wrong) = (users::user_of(client), self.etcd_client(client).unique_number(0).is_multiple_of(7));
        let user = self.oracles.model.model.state().users.users.get(name).filter(|_| !is_wrong);
        let password = user.and_then(|user| user.password.clone()).unwrap_or_else(|| "wrong".into());
        let method = Method { oracle: Oracle::Rights, ..Method::unary(AUTHENTICATE) };
        self.call(client, method, &[AuthenticateRequest { name: name.into(), password }], move |world, _, reply| {
            match reply {
                Ok(AuthenticateResponse { token, .. }) => {
                    ensure!(!is_wrong, "a wrong password gets a token");
                    let index = token.split_once('.').and_then(|(_, index)| index.parse().ok());
                    world.etcd_client(client).token = Some((token, Index(index.ok_or("a token has no log index")?)));
                    Ok(())
                }
                Err(failure) if failure.is(Reason::WrongPassword) || failure.is(Reason::AuthNotEnabled) => Ok(()),
                Err(failure) => failure.check(),
            }
        });
    }
}
