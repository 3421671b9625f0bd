//! `ios transfer`: transfers leadership to another member.

use crate::{
    connection::leader::{self, Leader},
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::print_line,
};
use iosdb_core::{
    NodeId,
    message::{Admin, ClientResponse, Rejection},
};

pub fn run(global: &Global, to: Option<NodeId>) -> Result<Exit, CommandError> {
    match leader::send_to_leader(global, &Admin::Transfer { to })? {
        (old_leader, ClientResponse::Done { .. }) => print_leader(query_successor(old_leader), global),
        (_, ClientResponse::Rejected { rejection: Rejection::Deposed { .. }, .. }) => {
            let message =
                "outcome unknown: the leader stepped down, but no new leader appeared in time; see `ios status`";
            Err(CommandError::new(Exit::Unknown, message))
        }
        (_, ClientResponse::Rejected { rejection, .. }) => {
            Err(CommandError::new(Exit::NotDone, format!("not done: {rejection}")))
        }
        (Leader { node, .. }, _) => {
            Err(CommandError::new(Exit::Unknown, format!("outcome unknown: {node} sent an unexpected response")))
        }
    }
}

fn print_leader(leader: Option<NodeId>, global: &Global) -> Result<Exit, CommandError> {
    match global.output.unwrap_or(Format::Simple) {
        Format::Json => print_line(serde_json::json!({ "leader": leader.map(|leader| leader.0) }))?,
        Format::Simple | Format::Table | Format::Wide => {
            print_line(leader.map_or_else(|| "OK".to_owned(), |leader| format!("{leader} leads")))?;
        }
    }
    Ok(Exit::Ok)
}

/// Queries the old leader for the new one.
fn query_successor(mut old_leader: Leader) -> Option<NodeId> {
    match old_leader.send_request(Admin::Status).ok()? {
        ClientResponse::Status { status, .. } => status.leader,
        _ => None,
    }
}
