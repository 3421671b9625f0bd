//! Sends admin commands that only the leader can execute. The members are tried in turn until the leader is found.
//!
//! Even if the endpoints belong to different clusters, the command goes to members of only one cluster.

use crate::{
    connection::endpoints,
    exit::{CommandError, Exit},
    options::{
        Global,
        client_tls::{at, tls},
    },
};
use iosdb_client::{
    MemberError, MemberErrors, Unreachable,
    driver::{AskError, ask, ask_member, find_cluster},
};
use iosdb_core::{
    NodeId,
    message::{Body, ClientRequest, ClientResponse, Refusal},
};
use iosdb_net::clock::Clock;
use std::time::Duration;

/// The pause before the members are asked again during an election.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Sends `request` to the leader. Returns the leader's endpoint and its answer. While members answer but none leads,
/// the search is repeated until the timeout. That is safe, because a refused request has no effect.
pub fn command(global: &Global, request: &ClientRequest) -> Result<(String, ClientResponse), CommandError> {
    let mut clock = Clock::default();
    let deadline = clock.now() + global.timeout;
    let not_found = |why: Unreachable| CommandError::unreachable("no leader was found; ", why);
    let mut candidates = endpoints(global)?;
    let cluster = find_cluster(&candidates, tls().as_ref(), global.timeout).map_err(not_found)?;
    loop {
        let (mut errors, mut has_answer) = (MemberErrors::default(), false);
        // Each candidate that was tried has left one error.
        while let Some(endpoint) = candidates.get(errors.0.len()).cloned() {
            match ask_member(cluster, at(endpoint.as_str()), request, global.timeout) {
                Ok(ClientResponse::Refused {
                    refusal: refusal @ (Refusal::NotLeader { .. } | Refusal::NotReady),
                    ..
                }) => {
                    if let Refusal::NotLeader { leader: Some(leader) } = refusal {
                        let address = client_address(&endpoint, leader, global);
                        candidates.extend(address.filter(|address| !candidates.contains(address)));
                    }
                    has_answer = true;
                    errors.push(&endpoint, MemberError::Refused(refusal));
                }
                Ok(response) => return Ok((endpoint, response)),
                Err(AskError::NotDelivered(error)) => errors.push(&endpoint, error),
                // The command may have taken effect, so it is not retried: another member could execute it again.
                Err(AskError::NoAnswer(error)) => {
                    let why = format!("outcome unknown: {endpoint} does not answer: {error}; see `ios status`");
                    return Err(CommandError::new(Exit::Unknown, why));
                }
            }
        }
        if !has_answer || clock.now() >= deadline {
            return Err(not_found(errors.into()));
        }
        #[expect(clippy::disallowed_methods, reason = "a command that only waits for an election")]
        std::thread::sleep(RETRY_INTERVAL);
    }
}

/// The client address of `node`, as the member at `endpoint` knows it.
fn client_address(endpoint: &str, node: NodeId, global: &Global) -> Option<String> {
    match ask(at(endpoint), &ClientRequest::new(0, Body::Members), global.timeout).ok()? {
        ClientResponse::Members { mut members, .. } => members.remove(&node),
        _ => None,
    }
}
