//! Waits for a lock, an election or a semaphore, and runs a command while holding the lock, leadership or permit. In
//! this module, *lock* stands for all three.

use super::{CLUSTER_CHECK_INTERVAL, LockEvent, arguments::RunOptions, once::Period, printable};
use crate::{
    children::{CommandEvent, CommandExit, Deadline, GRACE_MAX, Launcher, TerminationPolicy},
    connection::check_same_cluster,
    exit::{CommandError, Exit},
    options::Global,
    process::{output::print_notice, signals},
};
use iosdb_client::Store;
use iosdb_core::{Nanos, Time};
use iosdb_net::clock::{Clock, until};
use iosdb_store::recipes::{EndReason, LockOwnership, LockRequest, LockRequestOptions, Report, Target};
use signal_hook::consts::SIGWINCH;
use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt,
    sync::mpsc::{Receiver, Sender},
};

/// The exit code if the command was interrupted because its lock was lost or was about to expire.
const EXIT_LOCK_LOST: i32 = 10;
/// The grace period between SIGTERM and SIGKILL if the lock was revoked. It is short, because the next holder may
/// already be running.
const REVOKED_GRACE: Nanos = Nanos::millis(250);
/// Killing takes time, so SIGKILL is sent TTL / 20 before the lease expires. This is the upper limit of that margin.
const KILL_MARGIN_MAX: Nanos = Nanos::secs(1);

struct LockHolder<'a> {
    store: &'a Store,
    timeout: Nanos,
    target: Target,
    arguments: &'a RunOptions,
    sender: Sender<LockEvent>,
    events: Receiver<LockEvent>,
    clock: Clock,
    started_at: Time,
    /// The details from the latest report that the lock is held.
    holding: Option<LockOwnership>,
    /// The key directly ahead of this client's key in the queue.
    predecessor: Option<Vec<u8>>,
    /// The last error that was printed.
    last_error: Option<String>,
}

/// Runs the command while holding the lock, and returns the exit code. The caller releases the lock by closing the
/// client.
pub fn run(
    global: &Global,
    store: &Store,
    target: Target,
    arguments: &RunOptions,
    once_per: Option<Nanos>,
) -> Result<i32, CommandError> {
    let grace = Nanos(arguments.ttl.0 / 3).min(GRACE_MAX);
    let launcher = Launcher::new(global, &arguments.command, TerminationPolicy { grace, allows_daemons: false })?;
    let (sender, events) = super::event_channel()?;
    let timeout = global.timeout;
    let mut clock = Clock::default();
    let started_at = clock.now();
    let holding = None;
    let predecessor = None;
    let last_error = None;
    let mut holder = LockHolder {
        store,
        timeout,
        target,
        arguments,
        sender,
        events,
        clock,
        started_at,
        holding,
        predecessor,
        last_error,
    };
    holder.enqueue()?;
    // The `--once-per` period, paired with the lock's lease. A different lease means that the lock was lost and
    // acquired again, so the period must begin again.
    let mut period = None;
    let holding = loop {
        let holding = match holder.acquire()? {
            Ok(holding) => holding,
            Err(signal) => return Ok(128 + signal),
        };
        match once_per.filter(|_| period.as_ref().is_none_or(|(_, lease)| *lease != holding.lease)) {
            // `Period::begin` waits for the cluster, so the loop checks afterwards that the lock is still held.
            Some(length) => period = Some((Period::begin(store, &holder.target.name, length)?, holding.lease)),
            None => break holding,
        }
    };
    let command_exit = holder.supervise(&launcher, &holding)?;
    if command_exit.was_interrupted {
        let code = command_exit.code;
        print_notice(format_args!(
            "ios: the lock could not be kept, so the command was interrupted; it exited with exit code {code}"
        ));
        return Ok(EXIT_LOCK_LOST);
    }
    match period {
        Some((period, _)) if command_exit.code == 0 => {
            period.record_success(&store.with_timeout(timeout.max(arguments.ttl).into()), &holder.target.value)?;
        }
        Some((period, _)) => period.cancel(store),
        None => {}
    }
    Ok(command_exit.code)
}

impl LockHolder<'_> {
    fn enqueue(&mut self) -> Result<(), CommandError> {
        self.holding = None;
        self.predecessor = None;
        let options = LockRequestOptions {
            target: Some(self.target.clone()),
            ttl: self.arguments.ttl,
            acquire_deadline: Time::NEVER,
        };
        let sender = self.sender.clone();
        // The receiver is dropped only when this program exits, so every sender may ignore errors.
        let on_report = move |report| drop(sender.send(LockEvent::Report(report)));
        Ok(self.store.run_recipe(|seed| LockRequest::new(options, seed), on_report)?)
    }

    /// When the command must be stopped unless the lease is refreshed: SIGTERM a third of the TTL before the lease
    /// expires, and SIGKILL just before it expires.
    fn command_deadline(&self, holding: &LockOwnership) -> Deadline {
        let ttl = self.arguments.ttl.0;
        let kill_at = holding.until - Nanos(ttl / 20).min(KILL_MARGIN_MAX);
        Deadline { terminate_at: holding.until - Nanos(ttl / 3), kill_at }
    }

    /// Waits until the lock is held and its lease has enough time left to start the command. If a stop signal arrives
    /// first, returns `Ok(Err(signal))`.
    fn acquire(&mut self) -> Result<Result<LockOwnership, i32>, CommandError> {
        let wait = if self.arguments.r#try { Nanos::ZERO } else { self.arguments.wait.unwrap_or(Nanos::FOREVER) };
        let mut check_at = self.clock.now() + CLUSTER_CHECK_INTERVAL;
        loop {
            let now = self.clock.now();
            let usable_holding =
                self.holding.clone().filter(|holding| now < self.command_deadline(holding).terminate_at);
            let wait_deadline = match (&usable_holding, &self.predecessor) {
                // The lock is held, but events that have already arrived are handled first.
                (Some(_), _) => now,
                (None, Some(_)) => self.started_at + wait,
                // It is not yet known whether another client holds the lock. The cluster gets the full request timeout
                // to respond, even if `--wait` is shorter.
                (None, None) => self.started_at + wait.max(self.timeout),
            };
            match self.events.recv_timeout(until(now, wait_deadline.min(check_at))) {
                Ok(LockEvent::Report(report)) => self.handle_report_while_waiting(report, wait)?,
                Ok(LockEvent::Signal(signal)) if signals::is_stop(signal) => return Ok(Err(signal)),
                Ok(LockEvent::Signal(SIGWINCH) | LockEvent::Command(_)) => {}
                Ok(LockEvent::Signal(signal)) => {
                    print_notice(format_args!("{} ignored: no command is running", signals::name(signal)))
                }
                Ok(LockEvent::ClusterReplaced(_)) => unreachable!("only `ios register` sends this event"),
                Err(_) if check_at < wait_deadline => {
                    check_same_cluster(self.store)?;
                    check_at = self.clock.now() + CLUSTER_CHECK_INTERVAL;
                }
                Err(_) => return usable_holding.map(Ok).ok_or_else(|| self.not_obtained_error()),
            }
        }
    }

    fn handle_report_while_waiting(&mut self, report: Report, wait: Nanos) -> Result<(), CommandError> {
        match report {
            Report::Waiting { predecessor } => {
                // With `--try` or `--conflict-exit-code` nothing is printed, because cron mails any output, and waiting
                // is not an error.
                if wait > Nanos::ZERO && self.arguments.conflict_exit_code.is_none() {
                    print_notice(format_args!("waiting: {} is ahead", predecessor.escape_ascii()));
                }
                self.predecessor = Some(predecessor.to_vec());
            }
            Report::Held(holding) | Report::Unconfirmed(holding) => {
                self.holding = Some(holding);
                self.predecessor = None;
            }
            Report::Retrying { reason } => self.report_retry(reason),
            Report::Ended(EndReason::Failed(reason)) => {
                return Err(CommandError::new(Exit::NotDone, format!("not obtained: {reason}")));
            }
            Report::Ended(_) => {
                print_notice("the lock was lost before the command could start; waiting for it again");
                self.enqueue()?;
            }
            Report::Proclaimed { .. } | Report::NotProclaimed { .. } | Report::Leader(_) => {}
        }
        Ok(())
    }

    fn report_retry(&mut self, reason: String) {
        if self.last_error.as_ref() != Some(&reason) {
            print_notice(format_args!("trying again: {reason}"));
            self.last_error = Some(reason);
        }
    }

    /// The error for a wait that has timed out. The cluster may have failed since it reported the predecessor, so the
    /// predecessor's key is read again.
    fn not_obtained_error(&self) -> CommandError {
        let Some(predecessor) = &self.predecessor else {
            let reason = self.last_error.as_deref().unwrap_or("no member responded in time");
            return CommandError::new(Exit::Unreachable, format!("not obtained: {reason}"));
        };
        match self.store.get(predecessor) {
            Ok(value) => {
                let value = value.map(|value| value.bytes).filter(|value| !value.is_empty());
                let details = value.map(|value| format!(": {}", printable(&value))).unwrap_or_default();
                CommandError::new(
                    Exit::LockNotAcquired,
                    format!("not obtained: {} is ahead{details}", predecessor.escape_ascii()),
                )
            }
            Err(error) => CommandError::new(Exit::Unreachable, format!("not obtained: {error}")),
        }
    }

    /// Runs the command, and returns when all its processes have exited.
    fn supervise(&mut self, launcher: &Launcher, holding: &LockOwnership) -> Result<CommandExit, CommandError> {
        let fence = holding.fence.as_ref().expect("a lock request with a target has a fence");
        let token = OsString::from(fence.token.to_string());
        let environment = [("IOS_LOCK_TOKEN", token), ("IOS_LOCK_KEY", OsStr::from_bytes(&fence.key).to_owned())];
        let sender = self.sender.clone();
        let notify = move |event| drop(sender.send(LockEvent::Command(event)));
        let command = launcher.start(&environment, self.command_deadline(holding), notify)?;
        let mut is_lost = false;
        let mut survivors = None;
        loop {
            match self.events.recv().expect("the holder has a sender") {
                LockEvent::Report(Report::Held(holding) | Report::Unconfirmed(holding)) => {
                    command.extend_deadline(self.command_deadline(&holding))
                }
                LockEvent::Report(Report::Retrying { reason }) => self.report_retry(reason),
                LockEvent::Report(Report::Ended(end)) => {
                    command.stop(REVOKED_GRACE);
                    is_lost = true;
                    match end {
                        EndReason::Failed(reason) => print_notice(format_args!("the lock is lost: {reason}")),
                        _ => print_notice("the lock is lost"),
                    }
                }
                LockEvent::Report(_) => {}
                LockEvent::ClusterReplaced(_) => unreachable!("only `ios register` sends this event"),
                LockEvent::Signal(signal) => command.signal(signal),
                LockEvent::Command(CommandEvent::Notice(text)) => print_notice(text),
                LockEvent::Command(CommandEvent::Survivors(names)) => {
                    if !is_lost {
                        print_notice(format_args!(
                            "keeping the lock, because these processes are still running after SIGKILL: {names}"
                        ));
                    }
                    survivors = Some(names);
                }
                LockEvent::Command(CommandEvent::Ended(command_exit)) => return Ok(command_exit),
            }
            if let Some(names) = survivors.as_ref().filter(|_| is_lost) {
                let message = format!(
                    "another client may hold the lock, but these processes are still running after SIGKILL: {names}"
                );
                return Err(CommandError::new(Exit::StillRunning, message));
            }
        }
    }
}
