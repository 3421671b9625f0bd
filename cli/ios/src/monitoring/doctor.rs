//! `ios doctor`: prints the problems and warnings of a cluster, each with its next step.

use crate::{
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::line,
};
use iosdb_admin::{
    diagnosis::last_resorts_section,
    doctor::{check, summary, to_json},
    health::ClusterHealth,
    survival::ClusterSurvival,
};
use serde_json::Value;

pub fn run(global: &Global) -> Result<Exit, CommandError> {
    let (ClusterHealth { members, commit }, diagnostics) = check(&global.cluster())?;
    super::check_access(&members)?;
    super::report_relayed_members(global, &members)?;
    match global.output.unwrap_or(Format::Table) {
        Format::Json => line(Value::from_iter(diagnostics.iter().map(|diagnostic| to_json(diagnostic, &members))))?,
        Format::Simple => diagnostics.iter().map(|diagnostic| diagnostic.to_line(&members)).try_for_each(line)?,
        Format::Table | Format::Wide => {
            diagnostics.iter().map(|diagnostic| diagnostic.paragraph(&members)).try_for_each(line)?;
            let remarks = ClusterSurvival::of(&members).map(|survival| survival.notes()).unwrap_or_default();
            remarks.iter().try_for_each(|remark| line(format_args!("note     {remark}; see `ios quorum`")))?;
            last_resorts_section(&diagnostics, &members).into_iter().try_for_each(line)?;
            line(summary(&diagnostics, &members, &commit))?;
        }
    }
    Ok(if commit.is_err() {
        Exit::Unreachable
    } else if diagnostics.is_empty() {
        Exit::Ok
    } else {
        Exit::Unhealthy
    })
}
