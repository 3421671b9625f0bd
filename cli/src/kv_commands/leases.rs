//! `ios lease`: creates, refreshes, ends and shows leases.

use super::{arguments::LeaseCommand, outcome_of, transactions};
use crate::{
    connection::{Answer, Connection},
    exit::{CommandError, Exit},
    options::{Format, Global},
    output::{cell, columns, data, line, notice},
    signals,
};
use iosdb_core::{LeaseId, Span, Time};
use iosdb_net::clock::{Clock, until};
use iosdb_store::{Codec, ExecutionError, List, Operation, OperationReply, Reply, check, encode, text::format_reply};
use serde_json::Value;

/// The retry delay after a failed refresh. It is short, because most failures are timeouts, and after a timeout the
/// lease may be about to expire.
const RETRY_DELAY: Span = Span::millis(100);

pub fn run(connection: &mut Connection, global: &Global, command: &LeaseCommand) -> Result<Exit, CommandError> {
    let (subcommand, lease, operation) = match *command {
        LeaseCommand::Grant { ttl } => ("grant", LeaseId::NONE, Operation::Grant { lease: LeaseId::NONE, ttl }),
        LeaseCommand::Revoke { id } => ("revoke", id, Operation::Revoke { lease: id }),
        LeaseCommand::Show { id } => ("show", id, Operation::ShowLease { lease: id, keys: true }),
        LeaseCommand::Refresh { id } => {
            refresh(connection, global, id)?;
            return Ok(Exit::Ok);
        }
        LeaseCommand::Keep { id } => return keep(connection, global, id),
        LeaseCommand::Ls => return list(connection, global),
    };
    let answer = ask(connection, operation)?;
    print(global, subcommand, lease, operation, &answer)?;
    super::show_final_revision(global, answer.revision);
    Ok(Exit::Ok)
}

/// Grants the lease that a following write will use. A failure is reported as "the write was not done".
pub fn grant(connection: &mut Connection, ttl: Span) -> Result<LeaseId, CommandError> {
    let answer = ask(connection, Operation::Grant { lease: LeaseId::NONE, ttl })
        .map_err(CommandError::into_preparation_error)?;
    match outcome_of(&answer.reply)? {
        OperationReply::Granted { lease, .. } => Ok(lease),
        _ => Err(CommandError::new(Exit::Error, "invalid answer: it does not match the command")),
    }
}

/// Sends a request with one operation. Fails if the operation's lease does not exist.
pub fn ask(connection: &mut Connection, operation: Operation<'_>) -> Result<Answer, CommandError> {
    let request = encode(&[operation]).expect("one operation is a valid request");
    let answer = connection.ask(check(&request).expect("the request was just encoded"), request)?;
    match Reply::decode(&answer.reply) {
        Ok(Reply::Refused(error @ ExecutionError::LeaseNotFound(_))) => {
            Err(CommandError::new(Exit::False, error.to_string()))
        }
        _ => Ok(answer),
    }
}

/// Prints the answer to an operation about one lease.
fn print(
    global: &Global,
    subcommand: &str,
    lease: LeaseId,
    operation: Operation<'_>,
    answer: &Answer,
) -> Result<(), CommandError> {
    let outcome = outcome_of(&answer.reply)?;
    match global.output.unwrap_or(Format::Simple) {
        Format::Simple => {
            let request = encode(&[operation]).expect("it was encoded before");
            let text = format_reply(&request, &answer.reply).unwrap_or_else(|text| text);
            data(&[&text[..], b"\n"].concat())
        }
        Format::Json => {
            let mut object = transactions::result(&outcome);
            object["operation"] = format!("lease {subcommand}").into();
            object["revision"] = answer.revision.0.into();
            line(object)
        }
        Format::Table | Format::Wide => {
            let (heading, row): (&[&str], _) = match outcome {
                OperationReply::Granted { lease, ttl } => (&["LEASE", "TTL"], vec![lease.to_string(), ttl.to_string()]),
                OperationReply::Lease { lease, ttl, left, keys } => {
                    let left = Span::millis(left.0 / 1_000_000).to_string();
                    let keys: Vec<String> = keys.items().map(cell).collect();
                    (&["LEASE", "TTL", "LEFT", "KEYS"], vec![lease.to_string(), ttl.to_string(), left, keys.join(" ")])
                }
                _ => (&["LEASE", "RESULT"], vec![lease.to_string(), "OK".to_owned()]),
            };
            data(columns(heading, &[row]).as_bytes())
        }
    }
}

/// Refreshes a lease, then prints and returns its time to live.
fn refresh(connection: &mut Connection, global: &Global, lease: LeaseId) -> Result<Span, CommandError> {
    let mut encoded_id = Vec::new();
    lease.encode(&mut encoded_id);
    let answer = ask(connection, Operation::Refresh { leases: List::new(&encoded_id) })?;
    let OperationReply::Refreshed(ttls) = outcome_of(&answer.reply)? else {
        return Err(CommandError::new(Exit::Error, "invalid answer: it does not match the command"));
    };
    let Some(ttl) = ttls.items().next().filter(|ttl| *ttl > Span::ZERO) else {
        return Err(CommandError::new(Exit::False, ExecutionError::LeaseNotFound(lease).to_string()));
    };
    match global.output.unwrap_or(Format::Simple) {
        Format::Simple => line(ttl)?,
        Format::Json => {
            let lease = lease.to_string();
            line(serde_json::json!({"operation": "lease refresh", "lease": lease, "ttl_ns": ttl.0}))?;
        }
        Format::Table | Format::Wide => {
            data(columns(&["LEASE", "TTL"], &[vec![lease.to_string(), ttl.to_string()]]).as_bytes())?;
        }
    }
    Ok(ttl)
}

/// Refreshes a lease repeatedly, as long as it exists. Retries while the cluster is unreachable.
fn keep(connection: &mut Connection, global: &Global, lease: LeaseId) -> Result<Exit, CommandError> {
    signals::stop_service_with(|signal| signals::exit_with_signal(signal))?;
    let mut clock = Clock::default();
    let mut sent_at = clock.now();
    let mut refreshed_ttl = Some(refresh(connection, global, lease)?);
    loop {
        let now = clock.now();
        #[expect(clippy::disallowed_methods, reason = "this process has nothing else to do")]
        std::thread::sleep(until(now, next_refresh(sent_at, refreshed_ttl, now)));
        sent_at = clock.now();
        refreshed_ttl = match refresh(connection, global, lease) {
            Ok(ttl) => Some(ttl),
            Err(error) if matches!(error.exit, Exit::NotDone | Exit::Unknown | Exit::Unreachable) => {
                notice(format_args!("ios: {error}"));
                None
            }
            Err(error) => return Err(error),
        };
    }
}

/// When to refresh a lease again. The last refresh was sent at `sent_at`; `refreshed_ttl` is `None` if it failed.
/// The TTL is counted from `sent_at`, the earliest time at which the cluster can have refreshed the lease.
fn next_refresh(sent_at: Time, refreshed_ttl: Option<Span>, now: Time) -> Time {
    refreshed_ttl.map_or(now + RETRY_DELAY, |ttl| sent_at + Span(ttl.0 / 3))
}

/// Returns the ids of all leases.
pub(super) fn all(connection: &mut Connection) -> Result<Vec<LeaseId>, CommandError> {
    let (mut ids, mut next) = (Vec::new(), Some(LeaseId::NONE));
    while let Some(from) = next {
        let answer = ask(connection, Operation::Leases { from })?;
        let OperationReply::Leases { leases, more } = outcome_of(&answer.reply)? else {
            return Err(CommandError::new(Exit::Error, "invalid answer: not a list"));
        };
        ids.extend(leases.items());
        next = leases.items().last().filter(|_| more).and_then(|last| last.0.checked_add(1)).map(LeaseId);
    }
    Ok(ids)
}

fn list(connection: &mut Connection, global: &Global) -> Result<Exit, CommandError> {
    let ids: Vec<String> = all(connection)?.iter().map(ToString::to_string).collect();
    match global.output.unwrap_or(Format::Simple) {
        Format::Simple => data(ids.iter().map(|id| format!("{id}\n")).collect::<String>().as_bytes())?,
        Format::Json => line(serde_json::json!({"operation": "lease ls", "leases": Value::from(ids)}))?,
        Format::Table | Format::Wide => {
            let rows: Vec<Vec<String>> = ids.into_iter().map(|id| vec![id]).collect();
            data(columns(&["LEASE"], &rows).as_bytes())?;
        }
    }
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_refresh_is_retried_promptly() {
        let (ttl, sent_at) = (Span::secs(9), Time::ZERO + Span::secs(100));
        assert_eq!(next_refresh(sent_at, Some(ttl), sent_at + Span::secs(2)), sent_at + Span::secs(3));
        let failed_at = sent_at + Span::secs(5);
        assert_eq!(next_refresh(sent_at, None, failed_at), failed_at + Span::millis(100));
    }
}
