//! Sends admin commands that only the leader can execute. The members are tried in turn until the leader is found.
//!
//! Even if the endpoints belong to different clusters, the command goes to members of only one cluster.

use crate::{
    client_tls::{at, tls},
    connection::endpoints,
    exit::{CommandError, Exit},
    options::Global,
};
use iosdb_client::driver::{AskError, ask, ask_member, find_cluster};
use iosdb_core::{
    NodeId,
    message::{Body, ClientRequest, ClientResponse, Refusal},
};
use std::collections::VecDeque;

/// Sends `request` to the leader. Returns the leader's endpoint and its answer.
pub fn command(global: &Global, request: &ClientRequest) -> Result<(String, ClientResponse), CommandError> {
    let mut candidates: VecDeque<String> = endpoints(global)?.into();
    let cluster = find_cluster(candidates.make_contiguous(), tls().as_ref(), global.timeout);
    let cluster = cluster.map_err(|why| CommandError::new(Exit::Unreachable, format!("no leader was found; {why}")))?;
    let (mut tried_endpoints, mut errors) = (Vec::new(), Vec::new());
    while let Some(endpoint) = candidates.pop_front() {
        if tried_endpoints.contains(&endpoint) {
            continue;
        }
        match ask_member(cluster, at(endpoint.as_str()), request, global.timeout) {
            Ok(ClientResponse::Refused {
                refusal: refusal @ (Refusal::NotLeader { .. } | Refusal::NotReady), ..
            }) => {
                if let Refusal::NotLeader { leader: Some(leader) } = refusal {
                    candidates.extend(client_address(&endpoint, leader, global));
                }
                errors.push(format!("{endpoint}: {refusal}"));
            }
            Ok(response) => return Ok((endpoint, response)),
            Err(AskError::NotDelivered(error)) => errors.push(format!("{endpoint}: {error}")),
            // The command may have taken effect, so it is not retried: another member could execute it a second time.
            Err(AskError::NoAnswer(error)) => {
                let why = format!("outcome unknown: {endpoint} does not answer: {error}; see `ios status`");
                return Err(CommandError::new(Exit::Unknown, why));
            }
        }
        tried_endpoints.push(endpoint);
    }
    Err(CommandError::new(Exit::Unreachable, format!("no leader was found; {}", errors.join("; "))))
}

/// The client address of `node`, as the member at `endpoint` knows it.
fn client_address(endpoint: &str, node: NodeId, global: &Global) -> Option<String> {
    match ask(at(endpoint), &ClientRequest::new(0, Body::Members), global.timeout).ok()? {
        ClientResponse::Members { mut members, .. } => members.remove(&node),
        _ => None,
    }
}
