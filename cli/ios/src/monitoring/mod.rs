//! The commands that show how a running cluster is doing.

pub mod doctor;
pub mod health;
pub mod security_checks;
pub mod status;
pub mod usage;

use crate::{
    connection::endpoints,
    exit::{CommandError, Exit},
    options::Global,
    process::output::notice,
};
use iosdb_admin::members::PolledMember;

/// Names the given endpoints that do not work here although their members do. That is no problem of the cluster.
fn note_detours(global: &Global, members: &[PolledMember]) -> Result<(), CommandError> {
    for member @ PolledMember { endpoint, through, .. } in members {
        if let Some(through) = through.as_ref().filter(|through| *through != endpoint)
            && endpoints(global)?.contains(endpoint)
        {
            notice(format_args!("{} was asked through {through}: {endpoint} does not answer from here", member.name()));
        }
    }
    Ok(())
}

/// Fails if all members that answer deny this user their reports. That says nothing about their health.
pub fn check_access(members: &[PolledMember]) -> Result<(), CommandError> {
    let denying = members.iter().find(|member| member.error().is_some_and(|error| error.is_denial()));
    match denying.and_then(PolledMember::access_error) {
        Some(why) if members.iter().all(|member| member.response.is_err()) => {
            Err(CommandError::new(Exit::NotDone, format!("not done: {why}")))
        }
        _ => Ok(()),
    }
}
