//! `ios transfer`: transfers leadership to another member.

use crate::{
    connection::leader,
    exit::{CommandError, Exit},
    options::{Format, Global, client_tls::at},
    process::output::line,
};
use iosdb_client::driver::ask;
use iosdb_core::{
    NodeId,
    message::{Admin, Body, ClientRequest, ClientResponse, Refusal},
};

pub fn run(global: &Global, to: Option<NodeId>) -> Result<Exit, CommandError> {
    match leader::command(global, &ClientRequest::new(0, Admin::Transfer { to }))? {
        (endpoint, ClientResponse::Done { .. }) => print(new_leader(&endpoint, global), global),
        (_, ClientResponse::Refused { refusal: Refusal::Deposed { .. }, .. }) => {
            let why = "outcome unknown: the leader stepped down, but no new leader appeared in time; see `ios status`";
            Err(CommandError::new(Exit::Unknown, why))
        }
        (_, ClientResponse::Refused { refusal, .. }) => {
            Err(CommandError::new(Exit::NotDone, format!("not done: {refusal}")))
        }
        (endpoint, _) => {
            Err(CommandError::new(Exit::Unknown, format!("outcome unknown: {endpoint} gave an unexpected answer")))
        }
    }
}

fn print(leader: Option<NodeId>, global: &Global) -> Result<Exit, CommandError> {
    match global.output.unwrap_or(Format::Simple) {
        Format::Json => line(serde_json::json!({ "leader": leader.map(|leader| leader.0) }))?,
        Format::Simple | Format::Table | Format::Wide => {
            line(leader.map_or_else(|| "OK".to_owned(), |leader| format!("{leader} leads")))?;
        }
    }
    Ok(Exit::Ok)
}

/// Asks the member at `endpoint` who leads now.
fn new_leader(endpoint: &str, global: &Global) -> Option<NodeId> {
    match ask(at(endpoint), &ClientRequest::new(0, Body::Hello), global.timeout).ok()? {
        ClientResponse::Welcome { leader, .. } => leader,
        _ => None,
    }
}
