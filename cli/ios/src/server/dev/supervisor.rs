//! The main loop of `ios dev`: waits until the cluster serves, runs the user's command, and injects faults meanwhile.

use super::{
    control::{self, ControlSocket, Request},
    faults::Faults,
    members::{Members, POLL_INTERVAL},
    parser::MemberFault,
};
use crate::{
    children::{CommandEvent, Deadline, GRACE_MAX, Launcher},
    exit::{CommandError, Exit},
    process::{
        output::{print_line, print_notice},
        signals,
    },
};
use iosdb_core::{Nanos, Time};
use signal_hook::consts::SIGHUP;
use std::{
    ffi::OsString,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, Sender, channel},
    },
};

/// The user's command is not started if the cluster takes longer than this to serve.
const START_TIMEOUT: Nanos = Nanos::secs(60);

enum Event {
    Signal(i32),
    Command(CommandEvent),
}

pub struct Events {
    sender: Sender<Event>,
    receiver: Receiver<Event>,
    /// Whether a stop signal is waiting among the events.
    pub has_stop_signal: Arc<AtomicBool>,
}

impl Events {
    /// Installs the signal handlers. From now on, no signal terminates this process before it has cleaned up.
    pub fn new() -> Result<Self, CommandError> {
        let (sender, receiver) = channel();
        let has_stop_signal = Arc::<AtomicBool>::default();
        let forward = sender.clone();
        let flag = has_stop_signal.clone();
        signals::spawn_handler(&signals::FORWARDED_SIGNALS, move |signal| {
            flag.fetch_or(is_stop(signal), Ordering::AcqRel);
            drop(forward.send(Event::Signal(signal)));
        })?;
        Ok(Self { sender, receiver, has_stop_signal })
    }
}

fn is_stop(signal: i32) -> bool {
    signal == SIGHUP || signals::is_stop(signal)
}

pub struct Supervisor<'a> {
    pub members: &'a mut Members,
    pub control: &'a ControlSocket,
    pub events: &'a Events,
    pub faults: Option<&'a mut Faults>,
    /// When the cluster began to serve. The times of faults count from here.
    pub started_at: Option<Time>,
}

impl Supervisor<'_> {
    /// Runs until a signal stops the cluster.
    pub fn run_until_signal(&mut self) -> Result<i32, CommandError> {
        let Ok(leader) = self.await_leader(1, Time::NEVER)? else { return Ok(0) };
        if let Some(faults) = &self.faults {
            print_line(format_args!("injecting faults into requests or members, with seed {}", faults.seed()))?;
        }
        print_line(format_args!("ready: n{leader} leads"))?;
        while !matches!(self.next_event(), Some(Event::Signal(signal)) if is_stop(signal)) {}
        self.print_summary(false);
        Ok(0)
    }

    /// Returns the exit code of the command.
    pub fn run_command(&mut self, launcher: &Launcher, variables: &[(&str, OsString)]) -> Result<i32, CommandError> {
        let deadline = self.members.clock.now() + START_TIMEOUT;
        if let Err(signal) = self.await_leader(self.members.cluster.ids().len(), deadline)? {
            return Ok(128 + signal);
        }
        let sender = self.events.sender.clone();
        let command =
            launcher.start(variables, Deadline::NEVER, move |event| drop(sender.send(Event::Command(event))))?;
        let mut is_stopping = false;
        loop {
            match self.next_event() {
                // The first stop signal is only forwarded, and the command may ignore it. A second one stops the
                // command by force.
                Some(Event::Signal(signal)) if is_stop(signal) && std::mem::replace(&mut is_stopping, true) => {
                    command.stop(GRACE_MAX);
                }
                Some(Event::Signal(signal)) => command.signal(signal),
                Some(Event::Command(CommandEvent::Notice(text))) => print_notice(format_args!("ios: {text}")),
                Some(Event::Command(CommandEvent::Survivors(names))) => {
                    return Err(CommandError::new(Exit::StillRunning, format!("still running after SIGKILL: {names}")));
                }
                Some(Event::Command(CommandEvent::Ended(exit))) => {
                    self.print_summary(exit.code != 0);
                    return Ok(exit.code);
                }
                None => {}
            }
        }
    }

    /// Returns the leader once all running members follow it, or the stop signal if one arrives first. Fails if fewer
    /// than `needed` members are left.
    fn await_leader(&mut self, needed: usize, deadline: Time) -> Result<Result<u8, i32>, CommandError> {
        while self.members.clock.now() < deadline {
            match self.next_event() {
                Some(Event::Signal(signal)) if is_stop(signal) => return Ok(Err(signal)),
                _ if self.members.first_failed.is_some() && self.members.running().count() < needed => {
                    return Err(CommandError::new(Exit::Error, "the cluster has not started"));
                }
                _ => {}
            }
            if let Some((leader, true)) = self.members.leader() {
                self.started_at = Some(self.members.clock.now());
                return Ok(Ok(leader));
            }
        }
        let members = self.members.cluster.members().iter();
        let logs: String = members.map(|member| format!("\nn{}: {}", member.id, member.last_log_line())).collect();
        Err(CommandError::new(
            Exit::Error,
            format!("not all members were ready after {START_TIMEOUT}. They logged:{logs}"),
        ))
    }

    fn next_event(&mut self) -> Option<Event> {
        // Handle signals before checking the members: Ctrl-C also stops the members, which should not be reported as a
        // failure.
        if let Ok(event) = self.events.receiver.recv_timeout(POLL_INTERVAL) {
            self.events.has_stop_signal.store(false, Ordering::Release);
            return Some(event);
        }
        self.members.advance();
        self.print_logged_faults();
        let now = self.elapsed();
        if let Some((kind, line)) = self.faults.as_mut().and_then(|faults| faults.due_member_fault(now))
            // Skip this fault if another is in effect, because a typed one may have taken down the leader already.
            && self.members.has_no_faults()
            && self.inject(line).is_ok()
        {
            self.faults.iter_mut().for_each(|faults| faults.count(kind));
        }
        if let Some(Request { line, sender }) = self.control.next() {
            let result = self.inject(&line);
            match (sender, result) {
                (Some(sender), result) => control::respond(sender, &result),
                (None, Err(reason)) => print_notice(reason),
                (None, Ok(_)) => {}
            }
        }
        None
    }

    fn inject(&mut self, line: &str) -> Result<String, String> {
        let fault = MemberFault::parse(line, self.members.cluster.ids().end)?;
        self.members.inject(&fault).inspect(|description| self.print_fault(description))
    }

    fn print_logged_faults(&mut self) {
        while let Some(fault) = self.faults.as_mut().and_then(|faults| faults.next_logged_call_fault()) {
            self.print_fault(&fault);
        }
    }

    fn print_summary(&mut self, has_failed: bool) {
        self.print_logged_faults();
        self.faults.iter().for_each(|faults| print_notice(faults.summary(has_failed)));
    }

    fn elapsed(&mut self) -> Time {
        let now = self.members.clock.now();
        Time::ZERO + now.since(self.started_at.unwrap_or(now))
    }

    fn print_fault(&mut self, fault: &str) {
        let millis = self.elapsed().0 / 1_000_000;
        print_notice(format_args!("fault at {}.{:02}s: {fault}", millis / 1000, millis % 1000 / 10));
    }
}
