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
    survival::Situation,
};
use serde_json::Value;

pub fn run(global: &Global) -> Result<Exit, CommandError> {
    let (ClusterHealth { members, commit }, findings) = check(&global.cluster())?;
    super::check_access(&members)?;
    super::note_detours(global, &members)?;
    match global.output.unwrap_or(Format::Table) {
        Format::Json => line(Value::from_iter(findings.iter().map(|finding| to_json(finding, &members))))?,
        Format::Simple => findings.iter().map(|finding| finding.to_line(&members)).try_for_each(line)?,
        Format::Table | Format::Wide => {
            findings.iter().map(|finding| finding.paragraph(&members)).try_for_each(line)?;
            let notes = Situation::of(&members).map(|situation| situation.notes()).unwrap_or_default();
            notes.iter().try_for_each(|note| line(format_args!("note     {note}; see `ios quorum`")))?;
            last_resorts_section(&findings, &members).into_iter().try_for_each(line)?;
            line(summary(&findings, &members, &commit))?;
        }
    }
    Ok(if commit.is_err() {
        Exit::Unreachable
    } else if findings.is_empty() {
        Exit::Ok
    } else {
        Exit::Unhealthy
    })
}
