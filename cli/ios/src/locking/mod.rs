//! `ios lock`, `ios elect`, `ios semaphore` and `ios register` run a command while holding a lock, leadership, permit
//! or registration. `ios leader` shows who leads an election.

pub mod arguments;
mod election;
mod hold;
mod list;
mod once;
mod register;

use crate::{
    children::CommandEvent,
    connection::{CLOSE_TIMEOUT, check_same_cluster, client_name, client_options, endpoints, probe_endpoints},
    exit::{CommandError, Exit},
    options::{Global, client_tls::tls},
    process::signals,
};
use arguments::{LockingCommand, RunOptions};
use iosdb_client::Store;
use iosdb_core::Nanos;
use iosdb_net::clock::{Clock, unix_ns, until};
use iosdb_store::{
    files::backup::utc,
    recipes::{EndReason, Observer, Report, Target},
};
use std::{
    ffi::OsStr,
    os::unix::ffi::OsStrExt,
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel},
};

/// A message shows at most this many characters of a value.
const SHOWN_CHARS_MAX: usize = 300;
/// The interval at which [`check_same_cluster`] is called while `ios` waits for a lock or for a new leader.
const CLUSTER_CHECK_INTERVAL: Nanos = Nanos::millis(500);

pub fn run(global: &Global, command: &LockingCommand) -> Result<Exit, CommandError> {
    let bytes = |text: &OsStr| text.as_bytes().to_vec();
    match command {
        LockingCommand::Lock { name, once_per, run } => hold_lock(
            global,
            Target { value: describe_holder(run).into(), ..Target::lock(bytes(name)) },
            run,
            *once_per,
        ),
        LockingCommand::Elect { name, value, run } => {
            hold_lock(global, Target::election(bytes(name), bytes(value)), run, None)
        }
        LockingCommand::Semaphore { name, permits, run } => {
            let target = Target { value: describe_holder(run).into(), ..Target::semaphore(bytes(name), *permits) };
            hold_lock(global, target, run, None)
        }
        // `register::run` removes its key itself, so a short timeout is enough for closing the client.
        LockingCommand::Register(arguments) => {
            with_store(global, CLOSE_TIMEOUT, |store| register::run(global, store, arguments))
        }
        LockingCommand::Locks { prefix } => list::run(global, prefix.as_deref().unwrap_or_default().as_bytes()),
        LockingCommand::Leader { name, watch } => show_leader(global, name.as_bytes(), *watch),
    }
}

fn hold_lock(global: &Global, target: Target, run: &RunOptions, once_per: Option<Nanos>) -> Result<Exit, CommandError> {
    with_store(global, global.timeout, |store| {
        match (hold::run(global, store, target, run, once_per), run.conflict_exit_code) {
            (Err(CommandError { exit: Exit::LockNotAcquired | Exit::False, .. }), Some(code)) => Ok(code.into()),
            (result, _) => result,
        }
    })
}

/// Runs `body`, closes the client to release its locks, and exits with the code that `body` has returned.
fn with_store(
    global: &Global,
    close_timeout: Nanos,
    body: impl FnOnce(&Store) -> Result<i32, CommandError>,
) -> Result<Exit, CommandError> {
    let store = connect(global)?;
    let result = body(&store);
    let is_unreachable = matches!(result, Err(CommandError { exit: Exit::Unreachable, .. }));
    store.with_timeout(if is_unreachable { CLOSE_TIMEOUT } else { close_timeout }.into()).close();
    match result? {
        0 => Ok(Exit::Ok),
        // Exits with the code of the user's command, which may be any number.
        code => std::process::exit(code),
    }
}

fn connect(global: &Global) -> Result<Store, CommandError> {
    let endpoints = endpoints(global)?;
    probe_endpoints(&endpoints)?;
    let mut options = client_options();
    options.program = client_name(Some(std::process::id()));
    Ok(Store::with_tls(endpoints, global.timeout.into(), options, tls())?)
}

enum LockEvent {
    Report(Report),
    Signal(i32),
    Command(CommandEvent),
    /// The cluster that held the registration was replaced by another cluster.
    ClusterReplaced(CommandError),
}

/// Creates the event channel, and forwards signals to it from now on.
fn event_channel() -> Result<(Sender<LockEvent>, Receiver<LockEvent>), CommandError> {
    let (sender, events) = channel();
    let forward = sender.clone();
    signals::spawn_handler(&signals::FORWARDED_SIGNALS, move |signal| drop(forward.send(LockEvent::Signal(signal))))?;
    Ok((sender, events))
}

/// The value to store under a lock's key. It omits the command's arguments, which may contain secrets.
fn describe_holder(run: &RunOptions) -> String {
    serde_json::json!({
        "host": rustix::system::uname().nodename().to_string_lossy(),
        "pid": std::process::id(),
        "program": run.command[0].to_string_lossy(),
        "started": utc(unix_ns()),
    })
    .to_string()
}

/// Makes a stored value safe to print: truncates it and replaces control characters.
fn printable(value: &[u8]) -> String {
    String::from_utf8_lossy(value).chars().take(SHOWN_CHARS_MAX).map(|c| if c.is_control() { '?' } else { c }).collect()
}

fn show_leader(global: &Global, name: &[u8], watch: bool) -> Result<Exit, CommandError> {
    signals::exit_on_stop()?;
    let store = connect(global)?;
    let (sender, reports) = channel();
    store.run_recipe(|_| Observer::new(name), move |report| drop(sender.send(report)))?;
    let mut clock = Clock::default();
    let first_response_deadline = clock.now() + global.timeout;
    let mut has_first_response = false;
    let mut last_error = "no member responded in time".to_owned();
    loop {
        let now = clock.now();
        let wake_at = if has_first_response { now + CLUSTER_CHECK_INTERVAL } else { first_response_deadline };
        let report = match reports.recv_timeout(until(now, wake_at)) {
            Err(RecvTimeoutError::Timeout) if has_first_response => {
                check_same_cluster(&store)?;
                continue;
            }
            report => report.ok(),
        };
        let exit = match report {
            Some(Report::Leader(leader)) => election::print_leader(global, name, leader.as_ref())?,
            Some(Report::Ended(EndReason::Failed(reason))) => return Err(CommandError::new(Exit::NotDone, reason)),
            Some(Report::Retrying { reason }) => {
                last_error = reason;
                continue;
            }
            Some(_) => continue,
            None => return Err(CommandError::new(Exit::Unreachable, last_error)),
        };
        has_first_response = true;
        if !watch {
            return Ok(exit);
        }
    }
}
