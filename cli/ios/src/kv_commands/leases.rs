//! `ios lease`: grants, refreshes, revokes and shows leases.

use super::{arguments::LeaseCommand, transactions::bytes_object};
use crate::{
    connection::explain_timeout,
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::{
        output::{format_cell, format_table, print_bytes, print_line, print_notice},
        signals,
    },
};
use iosdb_client::{Executed, LeaseInfo, OperationResult, Store, StoreError};
use iosdb_core::{LeaseId, Nanos, Time};
use iosdb_net::clock::{Clock, until};
use iosdb_store::{ExecutionError, Operation};
use serde_json::{Value, json};

/// The retry delay after a failed refresh. It is short, because most failures are timeouts, and after a timeout the
/// lease may be about to expire.
const RETRY_DELAY: Nanos = Nanos::millis(100);

pub fn run(store: &Store, global: &Global, command: &LeaseCommand) -> Result<Exit, CommandError> {
    let (subcommand, lease, operation) = match *command {
        LeaseCommand::Grant { ttl } => ("grant", LeaseId::NONE, Operation::Grant { lease: LeaseId::NONE, ttl }),
        LeaseCommand::Revoke { id } => ("revoke", id, Operation::Revoke { lease: id }),
        LeaseCommand::Show { id } => ("show", id, Operation::ShowLease { lease: id, keys: true }),
        LeaseCommand::Refresh { id } => {
            refresh(store, global, id)?;
            return Ok(Exit::Ok);
        }
        LeaseCommand::Keep { id } => return keep_alive(store, global, id),
        LeaseCommand::Ls => return list(store, global),
    };
    let executed = store.execute(operation)?;
    print_lease_result(global, subcommand, lease, &executed)?;
    super::show_final_revision(global, executed.revision);
    Ok(Exit::Ok)
}

/// Prints the result of an operation about one lease.
fn print_lease_result(
    global: &Global,
    subcommand: &str,
    lease: LeaseId,
    executed: &Executed,
) -> Result<(), CommandError> {
    let (text, mut object, table) = match &executed.result {
        OperationResult::Granted { lease, ttl } => {
            let id = lease.to_string();
            let ttl = Nanos::from(*ttl);
            let table = format_table(&["LEASE", "TTL"], &[vec![id.clone(), ttl.to_string()]]);
            (id.clone().into_bytes(), json!({"lease": id, "ttl_ns": ttl.0}), table)
        }
        OperationResult::Lease(LeaseInfo { ttl, remaining, keys }) => {
            let id = lease.to_string();
            let ttl = Nanos::from(*ttl);
            let left_ns = Nanos::from(*remaining).0;
            let left = Nanos::millis(left_ns / 1_000_000);
            let text = [&[format!("{left} of {ttl} left").into_bytes()], &keys[..]].concat().join(&b'\n');
            let objects: Value = keys.iter().map(|key| bytes_object("key", key)).collect();
            let object = json!({"lease": id, "ttl_ns": ttl.0, "left_ns": left_ns, "keys": objects});
            let cells: Vec<String> = keys.iter().map(|key| format_cell(key)).collect();
            let row = vec![id, ttl.to_string(), left.to_string(), cells.join(" ")];
            (text, object, format_table(&["LEASE", "TTL", "LEFT", "KEYS"], &[row]))
        }
        _ => {
            (b"OK".to_vec(), json!({}), format_table(&["LEASE", "RESULT"], &[vec![lease.to_string(), "OK".to_owned()]]))
        }
    };
    match global.output.unwrap_or(Format::Simple) {
        Format::Simple => print_bytes(&[&text[..], b"\n"].concat()),
        Format::Json => {
            object["operation"] = format!("lease {subcommand}").into();
            object["revision"] = executed.revision.0.into();
            print_line(object)
        }
        Format::Table | Format::Wide => print_bytes(table.as_bytes()),
    }
}

/// Refreshes a lease, then prints and returns its time to live.
fn refresh(store: &Store, global: &Global, lease: LeaseId) -> Result<Nanos, CommandError> {
    let not_found = StoreError::Refused(ExecutionError::LeaseNotFound(lease));
    let ttl = Nanos::from(store.refresh_all(&[lease])?[0].ok_or(not_found)?);
    match global.output.unwrap_or(Format::Simple) {
        Format::Simple => print_line(ttl)?,
        Format::Json => {
            let lease = lease.to_string();
            print_line(json!({"operation": "lease refresh", "lease": lease, "ttl_ns": ttl.0}))?;
        }
        Format::Table | Format::Wide => {
            print_bytes(format_table(&["LEASE", "TTL"], &[vec![lease.to_string(), ttl.to_string()]]).as_bytes())?;
        }
    }
    Ok(ttl)
}

/// Refreshes a lease repeatedly, as long as it exists. Retries while the cluster is unreachable.
fn keep_alive(store: &Store, global: &Global, lease: LeaseId) -> Result<Exit, CommandError> {
    signals::stop_service_with(|signal| signals::exit_with_signal(signal))?;
    let mut clock = Clock::default();
    let mut sent_at = clock.now();
    let mut refreshed_ttl = Some(refresh(store, global, lease)?);
    loop {
        let now = clock.now();
        #[expect(clippy::disallowed_methods, reason = "this process has nothing else to do")]
        std::thread::sleep(until(now, next_refresh_time(sent_at, refreshed_ttl, now)));
        sent_at = clock.now();
        refreshed_ttl = match refresh(store, global, lease) {
            Ok(ttl) => Some(ttl),
            Err(error) if matches!(error.exit, Exit::NotDone | Exit::Unknown | Exit::Unreachable) => {
                print_notice(format_args!("ios: {}", explain_timeout(store, error)));
                None
            }
            Err(error) => return Err(error),
        };
    }
}

/// When to refresh a lease again. The last refresh was sent at `sent_at`; `refreshed_ttl` is `None` if it failed.
/// The TTL is counted from `sent_at`, the earliest time at which the cluster can have refreshed the lease.
fn next_refresh_time(sent_at: Time, refreshed_ttl: Option<Nanos>, now: Time) -> Time {
    refreshed_ttl.map_or(now + RETRY_DELAY, |ttl| sent_at + Nanos(ttl.0 / 3))
}

fn list(store: &Store, global: &Global) -> Result<Exit, CommandError> {
    let ids: Vec<String> = store.leases()?.iter().map(ToString::to_string).collect();
    match global.output.unwrap_or(Format::Simple) {
        Format::Simple => print_bytes(ids.iter().map(|id| format!("{id}\n")).collect::<String>().as_bytes())?,
        Format::Json => print_line(json!({"operation": "lease ls", "leases": Value::from(ids)}))?,
        Format::Table | Format::Wide => {
            let rows: Vec<Vec<String>> = ids.into_iter().map(|id| vec![id]).collect();
            print_bytes(format_table(&["LEASE"], &rows).as_bytes())?;
        }
    }
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_refresh_is_retried_promptly() {
        let ttl = Nanos::secs(9);
        let sent_at = Time::ZERO + Nanos::secs(100);
        assert_eq!(next_refresh_time(sent_at, Some(ttl), sent_at + Nanos::secs(2)), sent_at + Nanos::secs(3));
        let failed_at = sent_at + Nanos::secs(5);
        assert_eq!(next_refresh_time(sent_at, None, failed_at), failed_at + Nanos::millis(100));
    }
}
