//! `ios watch`: prints changes as they happen, or runs a command after them.

use super::{arguments::Watch as Arguments, insert_bytes, insert_marks, text};
use crate::{
    arguments::{Format, Global},
    connection::{Connection, check_ports, endpoints},
    exit::{Exit, Failure},
    output::{aligned, data, field, notice},
};
use ios_core::{
    client::WatchEnd,
    ids::Revision,
    service::{
        Access,
        store::{Event, Keys, List, Operation, Pair, Watch, request::encode},
    },
};
use runtime::client::Watched;
use serde_json::{Map, Value};
use std::{
    ffi::OsStr,
    os::unix::ffi::OsStrExt,
    process::{Command, ExitStatus},
    sync::mpsc::{Receiver, TryRecvError, channel},
    thread,
};

/// The variable that tells the command of `--exec` the revision of the latest change.
const REVISION: &str = "IOS_REVISION";

/// Watches until an error or a signal ends it.
pub fn run(connection: &mut Connection, global: &Global, arguments: &Arguments) -> Result<Exit, Failure> {
    let mut end = Vec::new();
    let keys = match (&arguments.key, &arguments.prefix) {
        (Some(key), _) => Keys::One(key.as_bytes()),
        (None, prefix) => Keys::with_prefix(arguments.flag.always(prefix.as_ref())?, b"", &mut end),
    };
    let from = match arguments.from {
        Some(revision) => check_ports(&endpoints(global)?).map(|()| Revision(revision))?,
        None => latest(connection, keys)?.next(),
    };
    let watch = Watch { previous: global.output == Some(Format::Json), ..Watch::new(keys) };
    connection.client.watch(watch.to_bytes(), from);
    notice(format_args!("watching from revision {from}"));
    let mut printer = Printer { format: global.output.unwrap_or(Format::Simple), widths: None };
    let mut runner = arguments.exec.as_deref().map(Runner::new);
    loop {
        let watched = connection.client.watched(None).map_err(|error| Failure::system("wait for events", error))?;
        match watched {
            Some(Watched::Events { payload, .. }) => {
                let events = List::<Event<'_>>::new(&payload);
                let wrong = || Failure::new(Exit::Error, "invalid answer: not a list of events");
                let events: Vec<Event<'_>> = events.into_iter().collect::<Option<_>>().ok_or_else(wrong)?;
                match (&mut runner, events.last()) {
                    (_, None) => {}
                    (Some(runner), Some(event)) => runner.changed = Some(event.revision),
                    (None, Some(_)) => data(&printer.print(&events))?,
                }
            }
            Some(Watched::Ended { why: WatchEnd::Refused(refusal), .. }) => {
                return Err(Failure::new(Exit::NotDone, format!("cannot watch from revision {from}: {refusal}")));
            }
            Some(Watched::Ended { why: WatchEnd::Closed, .. }) => unreachable!("the client is open"),
            // The command of `--exec` has ended.
            None => {}
        }
        if let Some(runner) = &mut runner {
            runner.proceed(connection)?;
        }
    }
}

/// The current revision. A watch that starts after it misses no later change.
fn latest(connection: &mut Connection, keys: Keys<'_>) -> Result<Revision, Failure> {
    let request = encode(&[Operation::get(keys.first())]).map_err(|bad| Failure::new(Exit::Usage, bad.to_string()))?;
    Ok(connection.ask(Access::Read, request)?.revision)
}

/// Runs a command after changes, one at a time. Changes during a run lead to one more run.
struct Runner<'a> {
    command: &'a OsStr,
    /// The latest change since the last run started.
    changed: Option<Revision>,
    running: Option<Receiver<std::io::Result<ExitStatus>>>,
}

impl<'a> Runner<'a> {
    fn new(command: &'a OsStr) -> Self {
        Self { command, changed: None, running: None }
    }

    fn proceed(&mut self, connection: &Connection) -> Result<(), Failure> {
        let run = |error| Failure::system(&format!("run {}", self.command.display()), error);
        match self.running.as_ref().map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return Ok(()),
            Some(Ok(ended)) => {
                let status = ended.map_err(run)?;
                if !status.success() {
                    notice(format_args!("{}: {status}", self.command.display()));
                }
            }
            Some(Err(TryRecvError::Disconnected)) | None => {}
        }
        self.running = None;
        if let Some(revision) = self.changed.take() {
            let mut command = Command::new("sh");
            command.arg("-c").arg(self.command).env(REVISION, revision.to_string());
            let mut child = command.spawn().map_err(run)?;
            let (sender, receiver) = channel();
            let waker = connection.client.waker();
            #[expect(clippy::disallowed_methods, reason = "waits for the command")]
            thread::spawn(move || {
                // The receiver and the waker are gone only if this program is ending.
                let _ = sender.send(child.wait());
                let _ = waker.wake();
            });
            self.running = Some(receiver);
        }
        Ok(())
    }
}

struct Printer {
    format: Format,
    /// Widths of the table's columns, once its heading is printed.
    widths: Option<[usize; 4]>,
}

impl Printer {
    fn print(&mut self, events: &[Event<'_>]) -> Vec<u8> {
        match self.format {
            Format::Simple => events.iter().flat_map(line).collect(),
            Format::Json => events.iter().flat_map(|event| format!("{}\n", json(event)).into_bytes()).collect(),
            Format::Table | Format::Wide => {
                let heading = self.widths.is_none().then(|| ["REVISION", "EVENT", "KEY", "VALUE"].map(str::to_owned));
                let rows = events.iter().map(|Event { revision, pair, deleted, .. }| {
                    [revision.to_string(), name(*deleted).to_owned(), text(pair.key), text(pair.value)]
                });
                let rows: Vec<Vec<String>> = heading.into_iter().chain(rows).map(Vec::from).collect();
                aligned(self.widths.get_or_insert([0; 4]), &rows).into_bytes()
            }
        }
    }
}

fn name(deleted: bool) -> &'static str {
    if deleted { "delete" } else { "put" }
}

fn line(Event { revision, pair, deleted, .. }: &Event<'_>) -> Vec<u8> {
    let begin = format!("{revision} {} ", name(*deleted));
    let (key, value) = (field(pair.key), field(pair.value));
    let value: &[&[u8]] = if *deleted { &[] } else { &[b", ", &value] };
    [&[begin.as_bytes(), &key], value, &[b"\n"]].concat().concat()
}

fn json(Event { revision, pair, deleted, previous }: &Event<'_>) -> Value {
    let mut object = Map::new();
    object.insert("event".to_owned(), name(*deleted).into());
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
    insert_marks(object, pair.marks);
}
