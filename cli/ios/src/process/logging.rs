//! Logging to stderr: text on a terminal, JSON otherwise.

use crate::{
    exit::{CommandError, Exit},
    process::nonblocking_output,
};
use std::io::{self, IsTerminal, Write};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::{Layer, Registry, filter::Targets, layer::SubscriberExt, util::SubscriberInitExt};

/// Starts logging. `filter` is the value of `--log`: a level, or a filter such as `iosdb_server=debug`.
pub fn start(filter: &str) -> Result<(), CommandError> {
    let targets = parse_filter(filter)?;
    let max_level = Layer::<Registry>::max_level_hint(&targets).unwrap_or(LevelFilter::TRACE);
    // The process must keep running even if its log cannot be written.
    let builder =
        tracing_subscriber::fmt().with_max_level(max_level).with_writer(|| LogWriter).log_internal_errors(false);
    if io::stderr().is_terminal() {
        builder.finish().with(targets).init()
    } else {
        builder.json().finish().with(targets).init()
    }
    Ok(())
}

/// Parses the value of `--log`. The audit log stays on unless the filter names the target `audit`. Otherwise a quieter
/// level such as `error` would silently turn the audit log off.
pub fn parse_filter(filter: &str) -> Result<Targets, CommandError> {
    let targets = filter.parse::<Targets>().map_err(|error| {
        CommandError::new(Exit::Usage, format!("--log {filter}: {error}; use a level such as debug"))
    })?;
    let names_audit = targets.iter().any(|(target, _)| target == "audit");
    Ok(if names_audit { targets } else { targets.with_target("audit", LevelFilter::INFO) })
}

/// The writer of the log. It receives each event in a single call of `write`.
struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        match nonblocking_output::stderr() {
            Some(stderr) => stderr.push(lines),
            None => io::stderr().write_all(lines)?,
        }
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_filter_that_names_the_audit_log_turns_it_off() {
        let is_on = |filter| parse_filter(filter).unwrap().would_enable("audit", &tracing::Level::INFO);
        assert_eq!(["error", "iosdb_server=debug", "info,audit=off"].map(is_on), [true, true, false]);
    }
}
