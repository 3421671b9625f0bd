//! Runs a survey: connects to the first member that answers, which then asks all other members about a topic.

use crate::{
    connection::endpoints,
    exit::{CommandError, Exit},
    options::{
        Global,
        client_tls::{at, tls},
    },
    process::output::notice,
};
use iosdb_client::{
    MemberError, MemberErrors, Unreachable,
    driver::{DirectConnection, find_cluster},
};
use iosdb_core::{
    ClusterId, Span,
    message::{Admin, Body, ClientRequest, ClientResponse, Refusal, Topic},
};
use iosdb_gateway::messages::iospb::MissingMember;
use prost::Message;
use serde_json::{Value, json};

pub struct Surveyor {
    cluster: ClusterId,
    /// The given addresses, and those that members have reported. The first address in the list is in use.
    endpoints: Vec<String>,
    /// The connection stays open between surveys, so that `ios top` does not log in again for each redraw.
    connection: Option<DirectConnection>,
    timeout: Span,
}

impl Surveyor {
    pub fn new(global: &Global) -> Result<Self, CommandError> {
        let endpoints = endpoints(global)?;
        let cluster = find_cluster(&endpoints, tls().as_ref(), global.timeout).map_err(no_member)?;
        Ok(Self { cluster, endpoints, connection: None, timeout: global.timeout })
    }

    pub fn ask<R: Message + Default>(&mut self, topic: Topic) -> Result<R, CommandError> {
        let mut errors = MemberErrors::default();
        while errors.0.len() < self.endpoints.len() {
            let why = match self.log_in_and_ask(topic) {
                Ok(ClientResponse::Survey { payload, .. }) => {
                    return R::decode(payload).map_err(|error| CommandError::system("read the answer", error));
                }
                Ok(ClientResponse::Refused { refusal: Refusal::Denied(denial), .. }) => {
                    return Err(CommandError::new(Exit::NotDone, format!("not done: {denial}")));
                }
                Ok(other) => MemberError::from_response(other),
                Err(error) => error,
            };
            errors.push(&self.endpoints[0], why);
            self.connection = None;
            self.endpoints.rotate_left(1);
        }
        Err(no_member(errors))
    }

    fn log_in_and_ask(&mut self, topic: Topic) -> Result<ClientResponse, MemberError> {
        let connection = self.connection.take().map_or_else(|| self.connect(), Ok)?;
        let connection = self.connection.insert(connection);
        connection.set_timeout(self.timeout);
        Ok(connection.ask(&ClientRequest::new(0, Admin::Survey(topic)))?)
    }

    fn connect(&mut self) -> Result<DirectConnection, MemberError> {
        let mut connection = DirectConnection::to_member(self.cluster, &at(self.endpoints[0].as_str()), self.timeout)?;
        if let ClientResponse::Members { members, .. } = connection.ask(&ClientRequest::new(0, Body::Members))? {
            let new_endpoints: Vec<_> =
                members.into_values().filter(|address| !self.endpoints.contains(address)).collect();
            self.endpoints.splice(1..1, new_endpoints);
        }
        Ok(connection)
    }
}

fn no_member(why: impl Into<Unreachable>) -> CommandError {
    CommandError::unreachable("no member answers; ", why)
}

/// The notice about a member whose clients are missing from the survey's result.
pub fn describe_missing(MissingMember { name, reason }: &MissingMember) -> String {
    format!("the clients of {name} are missing: {reason}; see `ios doctor`")
}

pub fn missing_to_json(missing: &[MissingMember]) -> Value {
    missing.iter().map(|member| json!({"member": member.name, "reason": member.reason})).collect()
}

/// Prints a notice for each missing member, and returns the exit code.
pub fn report_missing(missing: &[MissingMember]) -> Exit {
    missing.iter().map(describe_missing).for_each(notice);
    if missing.is_empty() { Exit::Ok } else { Exit::Unhealthy }
}
