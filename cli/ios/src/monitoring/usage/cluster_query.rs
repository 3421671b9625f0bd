//! Runs a cluster-wide query: connects to the first member that responds, which then queries all other members about a
//! topic.

use crate::{
    connection::endpoints,
    exit::{CommandError, Exit},
    options::{
        Global,
        client_tls::{target_at, tls},
    },
    process::output::print_notice,
};
use iosdb_client::{
    MemberError, MemberErrors, Unreachable,
    driver::{DirectConnection, Race, find_cluster},
};
use iosdb_core::{
    ClusterId, Nanos,
    message::{Admin, Body, ClientRequest, ClientResponse, Rejection, Topic},
};
use iosdb_gateway::messages::iospb::MissingMember;
use prost::Message;
use serde_json::{Value, json};

pub struct ClusterQueryClient {
    cluster: ClusterId,
    /// The given addresses, and those that members have reported.
    endpoints: Vec<String>,
    /// The connection stays open between queries, so that `ios top` does not log in again for each redraw.
    connection: Option<(String, DirectConnection)>,
    timeout: Nanos,
}

impl ClusterQueryClient {
    pub fn new(global: &Global) -> Result<Self, CommandError> {
        let endpoints = endpoints(global)?;
        let cluster = find_cluster(&endpoints, tls().as_ref(), global.timeout).map_err(no_member_error)?;
        Ok(Self { cluster, endpoints, connection: None, timeout: global.timeout })
    }

    pub fn send_request<R: Message + Default>(&mut self, topic: Topic) -> Result<R, CommandError> {
        let cluster = self.cluster;
        let timeout = self.timeout;
        let mut errors = MemberErrors::default();
        let connect = move |endpoint: &str| DirectConnection::to_member(cluster, &target_at(endpoint), timeout);
        let open = self.connection.take().map(|(endpoint, connection)| (endpoint, Ok(connection)));
        for (endpoint, connection) in open.into_iter().chain(Race::new(self.endpoints.clone(), connect)) {
            match connection.and_then(|mut connection| Ok((self.query_over(&mut connection, topic)?, connection))) {
                Ok((ClientResponse::ClusterQuery { payload, .. }, connection)) => {
                    self.connection = Some((endpoint, connection));
                    return R::decode(payload).map_err(|error| CommandError::system("read the response", error));
                }
                Ok((ClientResponse::Rejected { rejection: Rejection::Denied(denial), .. }, _)) => {
                    return Err(CommandError::new(Exit::NotDone, format!("not done: {denial}")));
                }
                Ok((other, _)) => errors.push(&endpoint, MemberError::from_response(other)),
                Err(error) => errors.push(&endpoint, error),
            }
        }
        Err(no_member_error(errors))
    }

    /// Sends the query over `connection`. First learns the addresses of all members, so that a later query can use
    /// another member if this one fails.
    fn query_over(&mut self, connection: &mut DirectConnection, topic: Topic) -> Result<ClientResponse, MemberError> {
        connection.set_timeout(self.timeout);
        if let ClientResponse::Members { mut members, .. } =
            connection.send_request(&ClientRequest::new(0, Body::Members))?
        {
            members.retain(|_, address| !self.endpoints.contains(address));
            self.endpoints.extend(members.into_values());
        }
        Ok(connection.send_request(&ClientRequest::new(0, Admin::ClusterQuery(topic)))?)
    }
}

fn no_member_error(errors: impl Into<Unreachable>) -> CommandError {
    CommandError::unreachable("no member responds; ", errors)
}

/// The notice about a member whose clients are missing from the query's result.
pub fn describe_missing(MissingMember { name, reason }: &MissingMember) -> String {
    format!("the clients of {name} are missing: {reason}; see `ios doctor`")
}

pub fn missing_to_json(missing: &[MissingMember]) -> Value {
    missing.iter().map(|member| json!({"member": member.name, "reason": member.reason})).collect()
}

/// Prints a notice for each missing member, and returns the exit code.
pub fn report_missing(missing: &[MissingMember]) -> Exit {
    missing.iter().map(describe_missing).for_each(print_notice);
    if missing.is_empty() { Exit::Ok } else { Exit::Unhealthy }
}
