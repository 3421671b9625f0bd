//! `ios watch`: prints changes as they happen, or runs a command when keys change.

use super::{arguments::Watch as Arguments, exec::Runner, insert_bytes, insert_metadata};
use crate::{
    connection::{check_same_cluster, endpoints, probe_endpoints},
    exit::{CommandError, Exit},
    options::{Format, Global},
    process::{
        output::{align_columns, format_cell, format_field, print_bytes, print_notice},
        signals,
    },
};
use iosdb_client::{Change, Range, Store, StoreError, Watch, WhyNotDone};
use iosdb_core::{Nanos, Revision, message::Rejection};
use iosdb_store::{Keys, Operation, Transaction, encode_list};
use serde_json::{Map, Value};
use std::{ffi::OsStr, os::unix::ffi::OsStrExt};

/// How often an idle watch checks that its cluster has not been replaced.
const CLUSTER_CHECK_INTERVAL: Nanos = Nanos::millis(500);

/// Runs the watch until it fails or a signal stops the process.
pub fn run(store: &Store, global: &Global, arguments: &Arguments) -> Result<Exit, CommandError> {
    let mut range_end = Vec::new();
    let keys = match (&arguments.key, &arguments.prefix) {
        (Some(key), _) => Keys::One(key.as_bytes()),
        (None, prefix) => Keys::with_prefix(arguments.prefix_flag.required(prefix.as_ref())?, b"", &mut range_end),
    };
    let from = arguments.from.map(|from| from.first_change(store)).transpose()?;
    // As in etcd, revision 0 means that the watch starts now.
    let from = from.filter(|revision| revision.0 > 0);
    if let Some(command) = &arguments.exec {
        return run_command(store, global, keys, from, command);
    }
    signals::exit_on_stop()?;
    let from = match from {
        Some(revision) => probe_endpoints(&endpoints(global)?).map(|()| revision)?,
        None => latest_revision(store, keys)?.next(),
    };
    let mut watch = start_watch(store.select(keys).previous_values(global.output == Some(Format::Json)), from)?;
    let mut printer = Printer { format: global.output.unwrap_or(Format::Simple), widths: None };
    loop {
        match next_changes(store, &mut watch, None)? {
            Ok(changes) if changes.is_empty() => {}
            Ok(changes) => print_bytes(&printer.render(&changes))?,
            Err(rejection) => return Err(rejection_error(from, &rejection)),
        }
    }
}

/// Runs the command of `--exec` after changes. The command also runs once at the start, because earlier changes may
/// have been missed.
fn run_command(
    store: &Store,
    global: &Global,
    keys: Keys<'_>,
    from: Option<Revision>,
    command: &OsStr,
) -> Result<Exit, CommandError> {
    let key = if let Keys::One(key) = keys { key } else { b"" };
    let revision = latest_revision(store, keys)?;
    let mut runner = Runner::new(global, command)?;
    let from = from.unwrap_or(revision.next());
    runner.schedule_run("start", key, revision);
    let mut watch = start_watch(store.select(keys), from)?;
    loop {
        let timeout = runner.poll()?;
        match next_changes(store, &mut watch, timeout)? {
            Ok(changes) => {
                if let Some(change) = changes.last() {
                    runner.schedule_run(event_name(change), &change.key, change.revision);
                }
            }
            // The command needs only the latest state, so missed changes do no harm. If the latest revision cannot be
            // read, the oldest retained revision is used instead.
            Err(Rejection::Compacted { oldest }) => {
                print_notice("changes were missed, because they are compacted; the command runs with IOS_EVENT=start");
                let revision = latest_revision(store, keys).unwrap_or(oldest);
                runner.schedule_run("start", key, revision);
                watch = start_watch(store.select(keys), revision.next())?;
            }
            Err(rejection) => return Err(rejection_error(from, &rejection)),
        }
    }
}

fn start_watch(range: Range, from: Revision) -> Result<Watch, StoreError> {
    range.watch_from(from).inspect(|_| print_notice(format_args!("watching from revision {from}")))
}

/// Waits for changes. Returns an empty list if the timeout expires or another thread wakes this one.
fn next_changes(
    store: &Store,
    watch: &mut Watch,
    timeout: Option<Nanos>,
) -> Result<Result<Vec<Change>, Rejection>, CommandError> {
    let timeout = timeout.unwrap_or(Nanos::FOREVER).min(CLUSTER_CHECK_INTERVAL);
    match watch.next_batch(timeout.into()).expect("a watch is not read after its error") {
        Ok(changes) if changes.is_empty() => check_same_cluster(store).map(|()| Ok(changes)),
        Err(StoreError::NotDone(WhyNotDone::Refused(rejection))) => Ok(Err(rejection)),
        result => Ok(Ok(result?)),
    }
}

fn rejection_error(from: Revision, rejection: &Rejection) -> CommandError {
    CommandError::new(Exit::NotDone, format!("cannot watch from revision {from}: {rejection}"))
}

/// The current revision. A watch that starts right after this revision misses no later change.
fn latest_revision(store: &Store, keys: Keys<'_>) -> Result<Revision, CommandError> {
    // The count is in a branch that is never taken, so it costs nothing. It is still authorized, so a user who may not
    // read all of `keys` gets a denial that names them.
    let check = Transaction::default().otherwise(Operation::count(keys));
    Ok(store.send(encode_list(&[check.operation()]))?.revision)
}

struct Printer {
    format: Format,
    /// Widths of the table's columns, once its heading is printed.
    widths: Option<[usize; 4]>,
}

impl Printer {
    fn render(&mut self, changes: &[Change]) -> Vec<u8> {
        match self.format {
            Format::Simple => changes.iter().flat_map(change_line).collect(),
            Format::Json => {
                changes.iter().flat_map(|change| format!("{}\n", change_json(change)).into_bytes()).collect()
            }
            Format::Table | Format::Wide => {
                let heading = self.widths.is_none().then(|| ["REVISION", "EVENT", "KEY", "VALUE"].map(str::to_owned));
                let rows = changes.iter().map(|change @ Change { revision, key, value, .. }| {
                    let value = value.as_ref().map_or(&[][..], AsRef::as_ref);
                    [revision.to_string(), event_name(change).to_owned(), format_cell(key), format_cell(value)]
                });
                let rows: Vec<Vec<String>> = heading.into_iter().chain(rows).map(Vec::from).collect();
                align_columns(self.widths.get_or_insert([0; 4]), &rows).into_bytes()
            }
        }
    }
}

fn event_name(change: &Change) -> &'static str {
    if change.value.is_none() { "delete" } else { "put" }
}

fn change_line(change @ Change { revision, key, value, .. }: &Change) -> Vec<u8> {
    let line_start = format!("{revision} {} ", event_name(change));
    let value = value.as_ref().map_or(Vec::new(), |value| [b", ", &*format_field(&value.bytes)].concat());
    [line_start.as_bytes(), &format_field(key), &value, b"\n"].concat()
}

pub(super) fn change_json(change @ Change { revision, key, value, previous }: &Change) -> Value {
    let mut object = Map::new();
    object.insert("event".to_owned(), event_name(change).into());
    object.insert("revision".to_owned(), revision.0.into());
    insert_bytes(&mut object, "key", key);
    if let Some(value) = value {
        insert_value(&mut object, value);
    }
    if let Some(previous) = previous {
        let mut entry = Map::new();
        insert_value(&mut entry, previous);
        object.insert("previous".to_owned(), entry.into());
    }
    Value::Object(object)
}

fn insert_value(object: &mut Map<String, Value>, value: &iosdb_client::Value) {
    insert_bytes(object, "value", &value.bytes);
    insert_metadata(object, value.metadata());
}
