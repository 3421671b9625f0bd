//! Runs the command of `ios watch --exec`, one run at a time. A failed run is retried with backoff until it succeeds.

use crate::{
    children::{CommandEvent, Deadline, GRACE_MAX, GuardedCommand, Launcher, TerminationPolicy},
    exit::{CommandError, Exit},
    options::Global,
    process::{output::print_notice, signals},
};
use iosdb_core::{Nanos, Revision, Time};
use iosdb_net::clock::Clock;
use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStringExt,
    sync::{
        Arc,
        mpsc::{Receiver, channel},
    },
};

/// The backoff after the first failed run. It doubles with each further failure.
const BACKOFF_MIN: Nanos = Nanos::secs(1);
const BACKOFF_MAX: Nanos = Nanos::secs(60);

enum RunnerEvent {
    Signal(i32),
    Command(CommandEvent),
}

pub struct Runner {
    launcher: Launcher,
    /// Queues an event, and wakes the watch loop.
    notify: Arc<dyn Fn(RunnerEvent) + Send + Sync>,
    events: Receiver<RunnerEvent>,
    clock: Clock,
    /// The environment variables that describe the latest change.
    environment: Vec<(&'static str, OsString)>,
    /// When the next run is due, if one is needed.
    next_run_at: Option<Time>,
    backoff: Nanos,
    running_command: Option<GuardedCommand>,
    /// The stop signal that was received, if any. Once the current run has finished, that signal terminates `ios`.
    stop_signal: Option<i32>,
}

impl Runner {
    pub fn new(global: &Global, command: &OsStr) -> Result<Self, CommandError> {
        // The command may start a daemon, which must keep running.
        let policy = TerminationPolicy { grace: GRACE_MAX, allows_daemons: true };
        let launcher = Launcher::new(global, &["sh".into(), "-c".into(), command.into()], policy)?;
        let (sender, events) = channel();
        let watch_loop = std::thread::current();
        let notify = Arc::new(move |event| {
            // Sending fails only while `ios` is exiting.
            let _ = sender.send(event);
            watch_loop.unpark();
        });
        let forward = notify.clone();
        signals::spawn_handler(&signals::FORWARDED_SIGNALS, move |signal| forward(RunnerEvent::Signal(signal)))?;
        Ok(Self {
            launcher,
            notify,
            events,
            clock: Clock::default(),
            environment: Vec::new(),
            next_run_at: None,
            backoff: BACKOFF_MIN,
            running_command: None,
            stop_signal: None,
        })
    }

    /// Schedules a run immediately, skipping any backoff: the change might fix whatever made the last run fail.
    pub fn schedule_run(&mut self, event: &str, key: &[u8], revision: Revision) {
        // An environment variable cannot hold a zero byte, so zero bytes in the key are escaped.
        let key = key.split(|byte| *byte == 0).collect::<Vec<_>>().join(&br"\x00"[..]);
        self.environment = vec![
            ("IOS_EVENT", event.into()),
            ("IOS_KEY", OsString::from_vec(key)),
            ("IOS_REVISION", revision.to_string().into()),
        ];
        self.next_run_at = Some(Time::ZERO);
    }

    /// Handles signals and the end of a run, and starts a run that is due. Returns the time until the next run.
    pub fn poll(&mut self) -> Result<Option<Nanos>, CommandError> {
        while let Ok(event) = self.events.try_recv() {
            self.handle_event(event)?;
        }
        if self.running_command.is_some() {
            return Ok(None);
        }
        if let Some(signal) = self.stop_signal {
            signals::exit_with_signal(signal);
        }
        let now = self.clock.now();
        if self.next_run_at.take_if(|next_run_at| *next_run_at <= now).is_some() {
            let notify = self.notify.clone();
            match self
                .launcher
                .start(&self.environment, Deadline::NEVER, move |event| notify(RunnerEvent::Command(event)))
            {
                Ok(command) => self.running_command = Some(command),
                Err(error) => self.schedule_retry(&error.message),
            }
        }
        Ok(self.next_run_at.map(|next_run_at| next_run_at.since(now)))
    }

    fn handle_event(&mut self, event: RunnerEvent) -> Result<(), CommandError> {
        match event {
            RunnerEvent::Signal(signal) if signals::is_stop(signal) => {
                self.stop_signal = Some(signal);
                self.running_command.iter().for_each(|command| command.stop(GRACE_MAX));
            }
            RunnerEvent::Signal(signal) => self.running_command.iter().for_each(|command| command.signal(signal)),
            RunnerEvent::Command(CommandEvent::Notice(text)) => print_notice(text),
            RunnerEvent::Command(CommandEvent::Survivors(names)) => {
                return Err(CommandError::new(Exit::StillRunning, format!("still running after SIGKILL: {names}")));
            }
            RunnerEvent::Command(CommandEvent::Ended(command_exit)) => {
                self.running_command = None;
                if command_exit.code == 0 {
                    self.backoff = BACKOFF_MIN;
                } else if self.stop_signal.is_none() {
                    self.schedule_retry(&format!("the command has failed with exit code {}", command_exit.code));
                }
            }
        }
        Ok(())
    }

    fn schedule_retry(&mut self, reason: &str) {
        match self.next_run_at {
            Some(_) => print_notice(format_args!("{reason}; it runs again now, because a newer change has arrived")),
            None => print_notice(format_args!("{reason}; it runs again in {}", self.backoff)),
        }
        self.next_run_at.get_or_insert(self.clock.now() + self.backoff);
        self.backoff = self.backoff.times(2).min(BACKOFF_MAX);
    }
}
