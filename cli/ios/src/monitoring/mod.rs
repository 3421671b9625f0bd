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
    process::output::print_notice,
};
use iosdb_admin::members::PolledMember;

/// Prints a notice for each given endpoint that is unreachable from this machine, although its member was reached
/// through another member. That is only a notice, because the cluster itself has no problem.
fn report_relayed_members(global: &Global, members: &[PolledMember]) -> Result<(), CommandError> {
    for member @ PolledMember { endpoint, relayed_by: through, .. } in members {
        if let Some(through) = through.as_ref().filter(|through| *through != endpoint)
            && endpoints(global)?.contains(endpoint)
        {
            print_notice(format_args!(
                "{} was queried through {through}, because {endpoint} cannot be reached from this machine",
                member.name()
            ));
        }
    }
    Ok(())
}

/// Fails if no member has sent a report and one has denied access. The members may well be healthy in that case, so it
/// must not be reported as an outage.
pub fn check_access(members: &[PolledMember]) -> Result<(), CommandError> {
    let denying = members.iter().find(|member| member.error().is_some_and(|error| error.is_denial()));
    match denying.and_then(PolledMember::access_error) {
        Some(reason) if members.iter().all(|member| member.response.is_err()) => {
            Err(CommandError::new(Exit::NotDone, format!("not done: {reason}")))
        }
        _ => Ok(()),
    }
}
