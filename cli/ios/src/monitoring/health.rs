//! `ios health`: one line for each member, and a last line that shows whether the cluster commits writes.

use crate::{
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::output::{format_table, print_bytes, print_line},
};
use iosdb_admin::health::{self, HealthLine, query_readiness};
use iosdb_core::Nanos;
use serde_json::{Value, json};

pub fn run(global: &Global, wait: Option<Nanos>) -> Result<Exit, CommandError> {
    let (health, lines) = health::check(&global.cluster(), wait)?;
    super::check_access(&health.members)?;
    super::report_relayed_members(global, &health.members)?;
    match global.output.unwrap_or(Format::Table) {
        Format::Json => print_line(Value::from_iter(lines.iter().map(HealthLine::to_json))),
        Format::Table | Format::Wide => {
            let rows: Vec<Vec<String>> = lines.iter().map(HealthLine::row).collect();
            let mut text = format_table(&["NAME", "ADDRESS", "HEALTH", "TIME"], &rows);
            lines.iter().filter_map(HealthLine::to_paragraph).for_each(|paragraph| text += &format!("\n{paragraph}\n"));
            print_bytes(text.as_bytes())
        }
        Format::Simple => lines.iter().try_for_each(|health_line| print_line(health_line.to_line())),
    }?;
    Ok(if health.test_commit_latency.is_err() {
        Exit::Unreachable
    } else if lines.iter().any(|line| line.problem.is_some()) {
        Exit::Unhealthy
    } else {
        Exit::Ok
    })
}

/// Requests `/readyz` from one member. This serves as a health check in container images that have no `curl`.
pub fn probe_readiness(global: &Global, address: &str) -> Result<Exit, CommandError> {
    let (is_ready, text) = query_readiness(address, global.timeout).map_err(|error| {
        let message =
            format!("{address} does not respond: {error}. --probe needs the address of `ios serve --metrics`");
        CommandError::new(Exit::Unreachable, message)
    })?;
    match global.output {
        Some(Format::Json) => print_line(json!({"ready": is_ready, "answer": text.trim_end()})),
        _ => text.lines().try_for_each(print_line),
    }?;
    Ok(if is_ready { Exit::Ok } else { Exit::Unhealthy })
}
