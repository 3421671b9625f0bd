//! A part of the oracle `rights`: logins, and the access decisions that a gateway makes itself.

use super::{Context, EtcdCheck, Failure, Reason, Reply, Verdict, ensure};
use crate::{
    oracles::{Event, callers},
    words::cited,
};
use iosdb_core::{
    Index,
    rights::{Action, Right},
};
use iosdb_gateway::messages::etcdserverpb::AuthenticateResponse;

/// The right that a method needs. `None` unless the gateway itself checks that right.
fn right_of(path: &str) -> Option<Right> {
    Some(match path.rsplit('/').next()? {
        "Hash" | "HashKV" => Right::Root,
        "Defragment" | "MoveLeader" => Right::Operate,
        "Status" | "MemberList" => Right::User,
        _ => return None,
    })
}

/// The log index at which a token was issued.
pub fn index_of_token(token: &str) -> Option<Index> {
    token.split_once('.')?.1.parse().ok().map(Index)
}

impl EtcdCheck {
    /// Checks the success or the failure of a tenant's call.
    pub(super) fn check_etcd_rights(
        &mut self,
        event: &Event<'_>,
        context: &Context,
        failure: Option<&Failure>,
    ) -> Verdict {
        let (client, model) = (context.client, event.model());
        match failure {
            None => {
                if let Some(at) = context.token.filter(|_| context.path.starts_with("/etcdserverpb.KV/")) {
                    let was_valid = model.states_during((context.applied, Index(u64::MAX))).any(|state| {
                        !state.users.status.is_enabled
                            || state.token_validity(callers::user_of(client), at).contains(&true)
                    });
                    ensure!(was_valid, "the call succeeds with a token that has ended");
                }
                let Some(right) = right_of(context.path) else { return Ok(()) };
                let caller =
                    if context.token.is_some() { callers::certified(client) } else { callers::stranger(client) };
                let mut states = model.states_during((context.applied, Index(u64::MAX)));
                let is_allowed = states.any(|state| state.verdict(caller.borrowed(), Action::Use(right)).is_ok());
                ensure!(is_allowed, "the call succeeds without the right {}", cited(&right));
            }
            Some(Failure::Refused(Reason::NoUser | Reason::InvalidToken, text)) => {
                let validity = context.token.map(|at| model.model.state().token_validity(callers::user_of(client), at));
                let is_valid = validity.is_some_and(|it| it.contains(&true) && !it.contains(&false));
                ensure!(!is_valid, "a valid token is refused: {text}");
            }
            Some(_) => {}
        }
        Ok(())
    }

    pub(super) fn check_login(&mut self, is_wrong: bool, reply: Reply<AuthenticateResponse>) -> Verdict {
        match reply {
            Ok(AuthenticateResponse { token, .. }) => {
                ensure!(!is_wrong, "a wrong password gets a token");
                ensure!(index_of_token(&token).is_some(), "a token has no log index");
                Ok(())
            }
            Err(failure) if failure.is(Reason::WrongPassword) || failure.is(Reason::AuthNotEnabled) => Ok(()),
            Err(failure) => failure.check(),
        }
    }
}
