//! `ios lock`, `ios elect`, `ios semaphore` and `ios register` run a command while something is held. `ios leader`
//! shows who leads.

pub mod arguments;
mod election;
mod hold;
mod once;
mod register;
mod requests;

use crate::{
    children::CommandEvent,
    connection::{CLOSE_TIMEOUT, check_ports, client_options, endpoints},
    exit::{Exit, Failure},
    options::Global,
    signals,
};
use arguments::{ClaimCommand, Run};
use iosdb_client::{PipelinedClient, driver::DriverOptions};
use iosdb_core::time::Span;
use iosdb_gateway::backup::utc;
use iosdb_net::clock::{Clock, unix_ns, until};
use iosdb_store::recipes::{End, Observer, Report, Target};
use requests::Requests;
use std::{
    ffi::OsStr,
    os::unix::ffi::OsStrExt,
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel},
};

/// A message shows at most this many characters of a value.
const SHOWN_MAX: usize = 300;
/// How often a command that waits calls [`Requests::check_cluster`].
const CLUSTER_CHECK_INTERVAL: Span = Span::millis(500);

pub fn run(global: &Global, command: &ClaimCommand) -> Result<Exit, Failure> {
    let bytes = |text: &OsStr| text.as_bytes().to_vec();
    match command {
        ClaimCommand::Lock { name, once_per, run } => {
            hold(global, Target { value: describe_holder(run).into(), ..Target::lock(bytes(name)) }, run, *once_per)
        }
        ClaimCommand::Elect { name, value, run } => {
            hold(global, Target::election(bytes(name), bytes(value)), run, None)
        }
        ClaimCommand::Semaphore { name, permits, run } => {
            let target = Target { value: describe_holder(run).into(), ..Target::semaphore(bytes(name), *permits) };
            hold(global, target, run, None)
        }
        // A registration has released its key by itself, so closing the client need not wait for the cluster.
        ClaimCommand::Register(arguments) => {
            with_client(global, CLOSE_TIMEOUT, |client| register::run(global, client, arguments))
        }
        ClaimCommand::Leader { name, watch } => leader(global, name.as_bytes(), *watch),
    }
}

fn hold(global: &Global, target: Target, run: &Run, once_per: Option<Span>) -> Result<Exit, Failure> {
    with_client(global, global.timeout, |client| {
        match (hold::run(global, client, target, run, once_per), run.conflict_exit_code) {
            (Err(Failure { exit: Exit::NotObtained | Exit::False, .. }), Some(code)) => Ok(code.into()),
            (result, _) => result,
        }
    })
}

/// Runs `body`, releases what the client still holds, and exits with the code that `body` has returned.
fn with_client(
    global: &Global,
    close_timeout: Span,
    body: impl FnOnce(&PipelinedClient) -> Result<i32, Failure>,
) -> Result<Exit, Failure> {
    let client = client(global)?;
    let result = body(&client);
    let is_unreachable = matches!(result, Err(Failure { exit: Exit::Unreachable, .. }));
    client.close(if is_unreachable { CLOSE_TIMEOUT } else { close_timeout });
    match result? {
        0 => Ok(Exit::Ok),
        // The command's own code, which may be any number.
        code => std::process::exit(code),
    }
}

fn client(global: &Global) -> Result<PipelinedClient, Failure> {
    let options = DriverOptions { client: client_options(global), ..DriverOptions::default() };
    let endpoints = endpoints(global)?;
    check_ports(&endpoints)?;
    PipelinedClient::start(&endpoints, options).map_err(|error| Failure::system("create a client", error))
}

enum Event {
    Report(Report),
    Signal(i32),
    Command(CommandEvent),
    /// Another cluster has replaced that of a registration.
    Replaced(Failure),
}

/// A channel that gets the signals for the command from now on.
fn events() -> Result<(Sender<Event>, Receiver<Event>), Failure> {
    let (sender, events) = channel();
    let forward = sender.clone();
    signals::handle(&signals::FORWARDED, move |signal| drop(forward.send(Event::Signal(signal))))?;
    Ok((sender, events))
}

/// The value of a lock's key. It leaves out the command's arguments, which may hold secrets.
fn describe_holder(run: &Run) -> String {
    serde_json::json!({
        "host": rustix::system::uname().nodename().to_string_lossy(),
        "pid": std::process::id(),
        "program": run.command[0].to_string_lossy(),
        "started": utc(unix_ns()),
    })
    .to_string()
}

/// Another client's value, for a message.
fn printable(value: &[u8]) -> String {
    String::from_utf8_lossy(value).chars().take(SHOWN_MAX).map(|c| if c.is_control() { '?' } else { c }).collect()
}

fn leader(global: &Global, name: &[u8], watch: bool) -> Result<Exit, Failure> {
    signals::exit_on_stop()?;
    let (client, (sender, reports)) = (client(global)?, channel());
    client
        .run_recipe(|_, _| Observer::new(name), move |report| drop(sender.send(report)))
        .map_err(|error| Failure::system("create a client", error))?;
    let mut clock = Clock::default();
    let limit = clock.now() + global.timeout;
    let (mut is_known, mut trouble) = (false, "no member answered in time".to_owned());
    loop {
        let now = clock.now();
        let report = match reports.recv_timeout(until(now, if is_known { now + CLUSTER_CHECK_INTERVAL } else { limit }))
        {
            Err(RecvTimeoutError::Timeout) if is_known => {
                Requests { client: &client, timeout: global.timeout }.check_cluster()?;
                continue;
            }
            report => report.ok(),
        };
        let exit = match report {
            Some(Report::Leader(leader)) => election::print(global, name, leader.as_ref())?,
            Some(Report::Ended(End::Failed(why))) => return Err(Failure::new(Exit::NotDone, why)),
            Some(Report::Repeating { why }) => {
                trouble = why;
                continue;
            }
            Some(_) => continue,
            None => return Err(Failure::new(Exit::Unreachable, trouble)),
        };
        is_known = true;
        if !watch {
            return Ok(exit);
        }
    }
}
