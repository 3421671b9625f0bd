//! `ios watch`: prints changes as they happen, or runs a command when keys change.

use super::{arguments::Watch as Arguments, exec::Runner, insert_bytes, insert_metadata};
use crate::{
    connection::{Connection, check_ports, endpoints},
    exit::{CommandError, Exit},
    options::{Format, Global},
    output::{aligned, cell, data, field, notice},
    signals,
};
use bytes::Bytes;
use iosdb_client::driver::WatchEvent;
use iosdb_core::{Revision, Span, client::WatchEnd, message::Refusal, service::Access};
use iosdb_store::{Event, Keys, List, Operation, Pair, Watch, encode};
use serde_json::{Map, Value};
use std::{ffi::OsStr, os::unix::ffi::OsStrExt};

/// Runs the watch until an error or a signal ends it.
pub fn run(connection: &mut Connection, global: &Global, arguments: &Arguments) -> Result<Exit, CommandError> {
    let mut range_end = Vec::new();
    let keys = match (&arguments.key, &arguments.prefix) {
        (Some(key), _) => Keys::One(key.as_bytes()),
        (None, prefix) => Keys::with_prefix(arguments.prefix_flag.required(prefix.as_ref())?, b"", &mut range_end),
    };
    let from = arguments.from.map(|from| from.first_change(connection)).transpose()?;
    // As in etcd, revision 0 means that the watch starts now.
    let from = from.filter(|revision| revision.0 > 0);
    if let Some(command) = &arguments.exec {
        return run_command(connection, global, keys, from, command);
    }
    signals::exit_on_stop()?;
    let from = match from {
        Some(revision) => check_ports(&endpoints(global)?).map(|()| revision)?,
        None => latest_revision(connection, keys)?.next(),
    };
    start_watch(connection, Watch { previous: global.output == Some(Format::Json), ..Watch::new(keys) }, from);
    let mut printer = Printer { format: global.output.unwrap_or(Format::Simple), widths: None };
    loop {
        match next_events(connection, None)? {
            Ok(payload) => match &decode(&payload)?[..] {
                [] => {}
                events => data(&printer.render(events))?,
            },
            Err(refusal) => return Err(refusal_error(from, &refusal)),
        }
    }
}

/// Runs the command of `--exec` after changes. The command also runs once at the start, because earlier changes may
/// have been missed.
fn run_command(
    connection: &mut Connection,
    global: &Global,
    keys: Keys<'_>,
    from: Option<Revision>,
    command: &OsStr,
) -> Result<Exit, CommandError> {
    let key = if let Keys::One(key) = keys { key } else { b"" };
    let revision = latest_revision(connection, keys)?;
    let mut runner = Runner::new(global, command, connection)?;
    let from = from.unwrap_or(revision.next());
    runner.trigger("start", key, revision);
    start_watch(connection, Watch::new(keys), from);
    loop {
        let timeout = runner.poll()?;
        match next_events(connection, timeout)? {
            Ok(payload) => {
                if let Some(event) = decode(&payload)?.last() {
                    runner.trigger(event_name(event.deleted), event.pair.key, event.revision);
                }
            }
            // The command needs only the latest state, so missed changes do no harm. If the latest revision cannot be
            // read, the oldest retained revision is used instead.
            Err(Refusal::Compacted { oldest }) => {
                notice("changes were missed, because they are compacted; the command runs with IOS_EVENT=start");
                let revision = latest_revision(connection, keys).unwrap_or(oldest);
                runner.trigger("start", key, revision);
                start_watch(connection, Watch::new(keys), revision.next());
            }
            Err(refusal) => return Err(refusal_error(from, &refusal)),
        }
    }
}

fn start_watch(connection: &mut Connection, watch: Watch<'_>, from: Revision) {
    connection.client.watch(watch.to_bytes(), from);
    notice(format_args!("watching from revision {from}"));
}

/// Waits for encoded events. Returns an empty payload if the timeout expires or another thread wakes the client.
fn next_events(connection: &mut Connection, timeout: Option<Span>) -> Result<Result<Bytes, Refusal>, CommandError> {
    let client = &mut connection.client;
    let mut event = client.next_watch_event();
    if event.is_none() {
        let deadline = timeout.map(|timeout| client.now() + timeout);
        client.turn(deadline).map_err(|error| CommandError::system("wait for events", error))?;
        event = client.next_watch_event();
    }
    Ok(match event {
        Some(WatchEvent::Events { watch, payload, .. }) => {
            client.add_watch_credit(watch, payload.len());
            Ok(payload)
        }
        Some(WatchEvent::Ended { why: WatchEnd::Refused(refusal), .. }) => Err(refusal),
        Some(WatchEvent::Ended { why: WatchEnd::Closed, .. }) => unreachable!("the client is open"),
        None => {
            // Another cluster may have taken over the members' addresses, for example after a restore. A read tests
            // whether the original cluster still answers at another address. Without this test, the watch could wait
            // forever.
            if connection.client.seems_replaced()
                && let Err(error @ CommandError { exit: Exit::Unreachable, .. }) =
                    latest_revision(connection, Keys::ALL)
            {
                return Err(error);
            }
            Ok(Bytes::new())
        }
    })
}

fn decode(payload: &[u8]) -> Result<Vec<Event<'_>>, CommandError> {
    let events = List::<Event<'_>>::new(payload).into_iter().collect::<Option<_>>();
    events.ok_or_else(|| CommandError::new(Exit::Error, "invalid answer: not a list of events"))
}

fn refusal_error(from: Revision, refusal: &Refusal) -> CommandError {
    CommandError::new(Exit::NotDone, format!("cannot watch from revision {from}: {refusal}"))
}

/// The current revision. A watch that starts right after this revision misses no later change.
fn latest_revision(connection: &mut Connection, keys: Keys<'_>) -> Result<Revision, CommandError> {
    let request =
        encode(&[Operation::get(keys.first())]).map_err(|error| CommandError::new(Exit::Usage, error.to_string()))?;
    Ok(connection.ask(Access::Read, request)?.revision)
}

struct Printer {
    format: Format,
    /// Widths of the table's columns, once its heading is printed.
    widths: Option<[usize; 4]>,
}

impl Printer {
    fn render(&mut self, events: &[Event<'_>]) -> Vec<u8> {
        match self.format {
            Format::Simple => events.iter().flat_map(line).collect(),
            Format::Json => events.iter().flat_map(|event| format!("{}\n", json(event)).into_bytes()).collect(),
            Format::Table | Format::Wide => {
                let heading = self.widths.is_none().then(|| ["REVISION", "EVENT", "KEY", "VALUE"].map(str::to_owned));
                let rows = events.iter().map(|Event { revision, pair, deleted, .. }| {
                    [revision.to_string(), event_name(*deleted).to_owned(), cell(pair.key), cell(pair.value)]
                });
                let rows: Vec<Vec<String>> = heading.into_iter().chain(rows).map(Vec::from).collect();
                aligned(self.widths.get_or_insert([0; 4]), &rows).into_bytes()
            }
        }
    }
}

fn event_name(deleted: bool) -> &'static str {
    if deleted { "delete" } else { "put" }
}

fn line(Event { revision, pair, deleted, .. }: &Event<'_>) -> Vec<u8> {
    let line_start = format!("{revision} {} ", event_name(*deleted));
    let (key, value) = (field(pair.key), field(pair.value));
    let value: &[&[u8]] = if *deleted { &[] } else { &[b", ", &value] };
    [&[line_start.as_bytes(), &key], value, &[b"\n"]].concat().concat()
}

pub(super) fn json(Event { revision, pair, deleted, previous }: &Event<'_>) -> Value {
    let mut object = Map::new();
    object.insert("event".to_owned(), event_name(*deleted).into());
    object.insert("revision".to_owned(), revision.0.into());
    insert_bytes(&mut object, "key", pair.key);
    if !deleted {
        insert_value(&mut object, pair);
    }
    if let Some(previous) = previous {
        let mut entry = Map::new();
        insert_value(&mut entry, previous);
        object.insert("previous".to_owned(), entry.into());
    }
    Value::Object(object)
}

fn insert_value(object: &mut Map<String, Value>, pair: &Pair<'_>) {
    insert_bytes(object, "value", pair.value);
    insert_metadata(object, pair.metadata);
}
