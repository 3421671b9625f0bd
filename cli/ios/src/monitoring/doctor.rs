//! `ios doctor`: prints the problems and warnings of a cluster, each with its next step.

use crate::{
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::print_line,
};
use iosdb_admin::{
    diagnosis::last_resorts_section,
    doctor::{check, summary, to_json},
    health::ClusterHealth,
    members::observations,
};
use iosdb_config::shell_commands::with_runnable_commands;
use iosdb_core::diagnosis::ClusterSurvival;
use serde_json::Value;

pub fn run(global: &Global) -> Result<Exit, CommandError> {
    let (ClusterHealth { members, test_commit_latency }, diagnostics) = check(&global.cluster())?;
    super::check_access(&members)?;
    super::report_relayed_members(global, &members)?;
    match global.output.unwrap_or(Format::Table) {
        Format::Json => {
            print_line(Value::from_iter(diagnostics.iter().map(|diagnostic| to_json(diagnostic, &members))))?
        }
        Format::Simple => diagnostics.iter().map(|diagnostic| diagnostic.to_line(&members)).try_for_each(print_line)?,
        Format::Table | Format::Wide => {
            diagnostics.iter().map(|diagnostic| diagnostic.to_paragraph(&members)).try_for_each(print_line)?;
            let remarks =
                ClusterSurvival::of(&observations(&members)).map(|survival| survival.notes()).unwrap_or_default();
            for remark in remarks {
                print_line(with_runnable_commands(&format!("note     {remark}; see `ios quorum`")))?;
            }
            last_resorts_section(&diagnostics, &members).into_iter().try_for_each(print_line)?;
            print_line(summary(&diagnostics, &members, &test_commit_latency))?;
        }
    }
    Ok(if test_commit_latency.is_err() {
        Exit::Unreachable
    } else if diagnostics.is_empty() {
        Exit::Ok
    } else {
        Exit::Unhealthy
    })
}
