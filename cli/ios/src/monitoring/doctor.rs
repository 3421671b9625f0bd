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
    let (ClusterHealth { members, commit }, diagnostics) = check(&global.cluster())?;
    super::check_access(&members)?;
    super::note_detours(global, &members)?;
    match global.output.unwrap_or(Format::Table) {
        Format::Json => line(Value::from_iter(diagnostics.iter().map(|diagnostic| to_json(diagnostic, &members))))?,
        Format::Simple => diagnostics.iter().map(|diagnostic| diagnostic.to_line(&members)).try_for_each(line)?,
        Format::Table | Format::Wide => {
            diagnostics.iter().map(|diagnostic| diagnostic.paragraph(&members)).try_for_each(line)?;
            let notes = Situation::of(&members).map(|situation| situation.notes()).unwrap_or_default();
            notes.iter().try_for_each(|note| line(format_args!("note     {note}; see `ios quorum`")))?;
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
