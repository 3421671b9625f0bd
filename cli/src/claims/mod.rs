//! `ios lock`, `ios elect`, `ios semaphore`: run a command while something is held. `ios leader` shows who leads.

pub mod arguments;
mod election;
mod guard;

use crate::{
    arguments::Global,
    connection::{check_ports, client_options, endpoints},
    exit::{Exit, Failure},
    output::notice,
};
use arguments::{ClaimCommand, Run};
use guard::GuardedCommand;
pub use guard::code;
use ios_core::{
    client::recipes::{Claim, ClaimOptions, End, Holding, Observer, RecipeInput, Report, Target},
    time::Time,
};
use runtime::{
    client::{PipelineOptions, PipelinedClient},
    clock::{Clock, until},
};
use rustix::process::Signal;
use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGTERM},
    iterator::Signals,
};
use std::{
    ffi::{OsStr, OsString},
    mem,
    os::unix::ffi::OsStrExt,
    sync::mpsc::{Sender, channel},
    thread,
};

/// The exit code after a lock was lost while the command ran.
const LOST: i32 = 10;

pub fn run(global: &Global, command: &ClaimCommand) -> Result<Exit, Failure> {
    let bytes = |text: &OsStr| text.as_bytes().to_vec();
    match command {
        ClaimCommand::Lock { name, run } => hold(global, Target::lock(bytes(name)), run),
        ClaimCommand::Elect { name, value, run } => hold(global, Target::election(bytes(name), bytes(value)), run),
        ClaimCommand::Semaphore { name, permits, run } => hold(global, Target::semaphore(bytes(name), *permits), run),
        ClaimCommand::Leader { name, watch } => leader(global, name.as_bytes(), *watch),
        ClaimCommand::Guard { pipe, command } => guard::run(*pipe, command),
    }
}

enum Event {
    Report(Report),
    /// Somebody wants this program to end.
    Signal(i32),
    CommandEnded,
}

/// The progress of a claim's command, which is started once.
enum Stage {
    /// The claim is not held yet.
    Waiting,
    Running(GuardedCommand),
    /// The release of the claim was requested. Earlier reports that it is held may still arrive.
    Released,
}

/// A command that runs while a claim is held.
struct Session<'a> {
    start: &'a dyn Fn(&Holding) -> Result<GuardedCommand, Failure>,
    release: &'a dyn Fn(),
    stage: Stage,
    /// Decided by the end of the command, or of the claim.
    result: Result<i32, Failure>,
    /// The last trouble that was printed.
    trouble: String,
    has_ended: bool,
}

fn client(global: &Global) -> Result<PipelinedClient, Failure> {
    let options = PipelineOptions { client: client_options(global), ..PipelineOptions::default() };
    let endpoints = endpoints(global)?;
    check_ports(&endpoints)?;
    PipelinedClient::start(&endpoints, options).map_err(|error| Failure::system("create a client", error))
}

fn hold(global: &Global, target: Target, arguments: &Run) -> Result<Exit, Failure> {
    let make = |now: Time, seed| {
        let give_up = arguments.wait.map_or(Time::NEVER, |wait| now + wait);
        Claim::new(ClaimOptions { target: Some(target), ttl: arguments.ttl, give_up }, seed)
    };
    let (sender, events) = channel();
    forward_signals(sender.clone())?;
    let (client, reports) = (client(global)?, sender.clone());
    // The receiver is gone only if this program is ending. The same holds for all other senders.
    let claim = client.run_recipe(make, move |report| drop(reports.send(Event::Report(report))));
    let claim = claim.map_err(|error| Failure::system("create a client", error))?;
    let start = |holding: &Holding| start(&arguments.command, holding, sender.clone());
    let release = || claim.input(RecipeInput::Release);
    let mut session = Session::new(&start, &release);
    while !session.has_ended {
        match events.recv().expect("this function has a sender") {
            Event::Report(report) => session.report(report),
            Event::Signal(signal) => session.signal(signal),
            Event::CommandEnded => session.check_command(),
        }
    }
    // This removes what is left of the claim.
    client.close(global.timeout);
    match session.result? {
        0 => Ok(Exit::Ok),
        // The command's own code, which may be any number.
        code => std::process::exit(code),
    }
}

/// Starts the command of a claim that is held.
fn start(command: &[OsString], holding: &Holding, events: Sender<Event>) -> Result<GuardedCommand, Failure> {
    let fence = holding.fence.as_ref().expect("a claim with a target has a fence");
    let token = OsString::from(fence.token.to_string());
    let key = OsStr::from_bytes(&fence.key).to_owned();
    let environment = [("IOS_LOCK_TOKEN", token), ("IOS_LOCK_KEY", key)];
    GuardedCommand::start(command, &environment, holding.until, move || drop(events.send(Event::CommandEnded)))
}

impl<'a> Session<'a> {
    fn new(start: &'a dyn Fn(&Holding) -> Result<GuardedCommand, Failure>, release: &'a dyn Fn()) -> Self {
        Self { start, release, stage: Stage::Waiting, result: Ok(0), trouble: String::new(), has_ended: false }
    }

    fn report(&mut self, report: Report) {
        match report {
            Report::Waiting { behind } => notice(format_args!("waiting: {} is ahead", behind.escape_ascii())),
            Report::Repeating { why } => {
                if self.trouble != why {
                    notice(format_args!("trying again: {why}"));
                    self.trouble = why;
                }
            }
            Report::Held(holding) => self.held(&holding),
            Report::InDoubt(_) => notice("the cluster does not answer; the command ends if that goes on"),
            Report::Ended(end) => self.ended(end),
            Report::Proclaimed { .. } | Report::NotProclaimed { .. } | Report::Leader(_) => {}
        }
    }

    fn held(&mut self, holding: &Holding) {
        match &mut self.stage {
            Stage::Waiting => match (self.start)(holding) {
                Ok(command) => self.stage = Stage::Running(command),
                Err(failure) => self.release(Err(failure)),
            },
            Stage::Running(command) => command.extend(holding.until),
            Stage::Released => {}
        }
    }

    fn release(&mut self, result: Result<i32, Failure>) {
        (self.result, self.stage) = (result, Stage::Released);
        (self.release)();
    }

    fn ended(&mut self, end: End) {
        self.has_ended = true;
        match end {
            End::Released => {}
            End::Lost => {
                notice("the lock is lost, and the command was ended");
                self.result = Ok(LOST);
            }
            End::GivenUp => self.result = Err(Failure::new(Exit::NotObtained, "not obtained in time")),
            End::Failed(why) => self.result = Err(Failure::new(Exit::Error, why)),
        }
        if let Stage::Running(command) = mem::replace(&mut self.stage, Stage::Released) {
            command.kill();
        }
    }

    /// Releases the claim when the command has ended. If its guard has killed it, the claim is lost, and says so.
    fn check_command(&mut self) {
        if let Stage::Running(command) = &self.stage
            && let Some(ended) = command.ended()
        {
            self.release(ended.map(code).map_err(|error| Failure::system("wait for the command", error)));
        }
    }

    /// The command decides what a signal means. Without a command, any signal ends the wait.
    fn signal(&mut self, signal: i32) {
        match &self.stage {
            Stage::Waiting => self.release(Ok(128 + signal)),
            Stage::Running(command) => command.signal(Signal::from_named_raw(signal).expect("it has a name")),
            Stage::Released => {}
        }
    }
}

/// Forwards signals that ask this program to end.
fn forward_signals(events: Sender<Event>) -> Result<(), Failure> {
    let failure = |error| Failure::system("wait for signals", error);
    let mut signals = Signals::new([SIGTERM, SIGINT, SIGHUP]).map_err(failure)?;
    let forward = move || signals.forever().try_for_each(|signal| events.send(Event::Signal(signal)));
    thread::Builder::new().name("signals".to_owned()).spawn(forward).map_err(failure)?;
    Ok(())
}

fn leader(global: &Global, name: &[u8], watch: bool) -> Result<Exit, Failure> {
    let (client, (sender, reports)) = (client(global)?, channel());
    client
        .run_recipe(|_, _| Observer::new(name), move |report| drop(sender.send(report)))
        .map_err(|error| Failure::system("create a client", error))?;
    let mut clock = Clock::default();
    let limit = clock.now() + global.timeout;
    let (mut is_known, mut trouble) = (false, "no member answered in time".to_owned());
    loop {
        let report = match is_known {
            true => reports.recv().ok(),
            false => reports.recv_timeout(until(clock.now(), limit)).ok(),
        };
        let exit = match report {
            Some(Report::Leader(leader)) => election::print(global, name, leader.as_ref())?,
            Some(Report::Ended(End::Failed(why))) => return Err(Failure::new(Exit::Error, why)),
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

#[cfg(test)]
mod tests {
    use super::*;
    use ios_core::{
        client::recipes::Fence,
        ids::{LeaseId, Revision},
    };
    use std::cell::Cell;

    /// Returns how often a command was started, and the claim released.
    fn run(events: impl FnOnce(&mut Session<'_>, &Holding)) -> (u32, u32) {
        let (starts, releases) = (Cell::new(0), Cell::new(0));
        let start = |_: &Holding| {
            starts.set(starts.get() + 1);
            Err(Failure::new(Exit::Error, "there is no such command"))
        };
        let release = || releases.set(releases.get() + 1);
        let fence = Fence { key: "lock/1".into(), token: Revision(2) };
        let holding = Holding { lease: LeaseId(1), fence: Some(fence), until: Time(1) };
        events(&mut Session::new(&start, &release), &holding);
        (starts.get(), releases.get())
    }

    #[test]
    fn no_command_starts_after_the_release_of_its_claim() {
        let held_after_a_signal = run(|session, holding| {
            session.signal(SIGINT);
            session.held(holding);
        });
        assert_eq!(held_after_a_signal, (0, 1));
        let held_twice = run(|session, holding| {
            session.held(holding);
            session.held(holding);
            session.signal(SIGINT);
            assert!(session.result.is_err(), "the reason stays");
        });
        assert_eq!(held_twice, (1, 1));
    }
}
