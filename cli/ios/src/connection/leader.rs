//! Sends admin commands that only the leader can execute. Any member that knows the leader relays them.
//!
//! Even if the endpoints belong to different clusters, the command goes to members of only one cluster.

use crate::{
    connection::endpoints,
    exit::{CommandError, Exit},
    options::{
        Global,
        client_tls::{target_at, tls},
    },
};
use iosdb_client::{
    MemberError, MemberErrors, Unreachable,
    driver::{DirectConnection, Race, RequestError, find_cluster},
};
use iosdb_core::{
    Nanos, NodeId,
    message::{Admin, ClientRequest, ClientResponse, Rejection},
};
use iosdb_net::clock::Clock;
use std::time::Duration;

/// The pause before the members are tried again during an election.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The member that is believed to be the leader, and a connection to it or to a member that relays requests to it.
pub struct Leader {
    pub node: NodeId,
    connection: DirectConnection,
}

impl Leader {
    /// Sends `request` to this member. If it names another member as the leader, sends the request again over the same
    /// connection, to be relayed to that leader.
    fn send_following_redirect(&mut self, request: &Admin) -> Result<ClientResponse, RequestError> {
        match self.send_request(request.clone())? {
            ClientResponse::Rejected { rejection: Rejection::NotLeader { leader: Some(leader) }, .. } => {
                self.node = leader;
                self.send_request(request.clone())
            }
            response => Ok(response),
        }
    }

    pub fn send_request(&mut self, request: Admin) -> Result<ClientResponse, RequestError> {
        self.connection.send_request(&ClientRequest::new(0, request.relay_to(self.node)))
    }
}

/// Sends `request` to the leader, and returns its response. While members respond but none leads, the search is
/// repeated until the timeout. That is safe, because a rejected request has no effect.
pub fn send_to_leader(global: &Global, request: &Admin) -> Result<(Leader, ClientResponse), CommandError> {
    let mut clock = Clock::default();
    let timeout = global.timeout;
    let started = clock.now();
    let not_found = |unreachable: Unreachable| CommandError::unreachable("no leader was found; ", unreachable);
    let endpoints = endpoints(global)?;
    let cluster = find_cluster(&endpoints, tls().as_ref(), timeout).map_err(not_found)?;
    let find = move |endpoint: &str| {
        DirectConnection::identify(cluster, &target_at(endpoint), timeout)
            .map(|(connection, node)| Leader { node, connection })
    };
    loop {
        let mut errors = MemberErrors::default();
        let mut race = Race::new(endpoints.clone(), find);
        let is_rejection = |error: &MemberError| matches!(error, MemberError::Refused(_));
        while let Some((endpoint, found)) = race.next() {
            let error = match found.map(|mut leader| (leader.send_following_redirect(request), leader)) {
                Ok((Ok(ClientResponse::Rejected { rejection, .. }), _))
                    if matches!(rejection, Rejection::NotLeader { .. } | Rejection::NotReady | Rejection::NoData) =>
                {
                    MemberError::Refused(rejection)
                }
                Ok((Ok(response), leader)) => return Ok((leader, response)),
                Err(error) | Ok((Err(RequestError::NotDelivered(error)), _)) => error,
                // The command may have taken effect, so it is not retried: another member could execute it again.
                Ok((Err(RequestError::NoResponse(error)), _)) => {
                    let message = format!("outcome unknown: {endpoint} does not respond: {error}; see `ios status`");
                    return Err(CommandError::new(Exit::Unknown, message));
                }
            };
            if is_rejection(&error) {
                // This member knows no leader, so wait only briefly for the other endpoints before the next round. The
                // wait grows with the time spent so far, so that a slow endpoint eventually gets its chance.
                race.finish_within(Nanos(clock.now().since(started).0 / 4) + RETRY_INTERVAL.into());
            }
            errors.push(&endpoint, error);
        }
        if !errors.errors().any(is_rejection) || clock.now() >= started + timeout {
            return Err(not_found(errors.into()));
        }
        #[expect(clippy::disallowed_methods, reason = "a command that only waits for an election")]
        std::thread::sleep(RETRY_INTERVAL);
    }
}
