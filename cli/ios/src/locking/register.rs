//! `ios register`: keeps a key in the store while a command runs.
//!
//! Unlike a lock, a registration is not exclusive. So the command keeps running during an outage, and an expired key is
//! written again. The command is stopped only if the cluster is replaced by another one, because registration is then
//! impossible.

use super::{LockEvent, arguments::Register};
use crate::{
    children::{CommandEvent, Deadline, GRACE_MAX, Launcher, TerminationPolicy},
    connection::{check_same_cluster, grant_lease},
    exit::{CommandError, Exit},
    options::Global,
    process::{output::print_notice, signals},
};
use iosdb_client::{Compare, LeaseId, Operation, Relation, Store, Transaction};
use iosdb_core::Nanos;
use iosdb_net::clock::{Clock, until};
use std::{
    os::unix::ffi::OsStrExt,
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel},
    thread,
};

/// The longest time from the start of a failed renewal to the next attempt.
const RETRY_DELAY: Nanos = Nanos::millis(500);

struct Registration<'a> {
    key: &'a [u8],
    value: &'a [u8],
    ttl: Nanos,
    lease: Option<LeaseId>,
    /// Whether the key was written with the current lease.
    is_written: bool,
}

/// Returns the command's exit code.
pub fn run(global: &Global, store: &Store, arguments: &Register) -> Result<i32, CommandError> {
    let launcher =
        Launcher::new(global, &arguments.command, TerminationPolicy { grace: GRACE_MAX, allows_daemons: false })?;
    let (sender, events) = super::event_channel()?;
    let key = arguments.key.as_bytes();
    let value = arguments.value.as_bytes();
    let mut registration = Registration { key, value, ttl: arguments.ttl, lease: None, is_written: false };
    let result = registration.renew(store).and_then(|_| {
        thread::scope(|scope| {
            let (_stop_on_drop, stop) = channel();
            let registration = &mut registration;
            let error_sender = sender.clone();
            let renew = move || {
                if let Err(error) = registration.keep_alive(store, &stop) {
                    // The lease belonged to the replaced cluster, so there is nothing to revoke.
                    registration.lease = None;
                    drop(error_sender.send(LockEvent::ClusterReplaced(error)));
                }
            };
            let started = thread::Builder::new().spawn_scoped(scope, renew);
            started.map_err(|error| CommandError::system("start a thread", error))?;
            supervise(&launcher, sender, &events)
        })
    });
    if let Some(Err(error)) = registration.lease.map(|lease| store.revoke(lease)) {
        print_notice(format_args!(
            "ios: the key could not be deleted, and may remain until its lease expires: {error}"
        ));
    }
    result
}

fn supervise(
    launcher: &Launcher,
    sender: Sender<LockEvent>,
    events: &Receiver<LockEvent>,
) -> Result<i32, CommandError> {
    for event in events.try_iter() {
        if let LockEvent::Signal(signal) = event
            && signals::is_stop(signal)
        {
            return Ok(128 + signal);
        }
    }
    let command = launcher.start(&[], Deadline::NEVER, move |event| drop(sender.send(LockEvent::Command(event))))?;
    let mut replaced_error = None;
    loop {
        match events.recv().expect("the signal handler has a sender") {
            LockEvent::Signal(signal) => command.signal(signal),
            LockEvent::Command(CommandEvent::Notice(text)) => print_notice(text),
            LockEvent::Command(CommandEvent::Survivors(survivors)) => {
                let message =
                    format!("the command has exited, but these processes are still running after SIGKILL: {survivors}");
                return Err(CommandError::new(Exit::StillRunning, message));
            }
            LockEvent::Command(CommandEvent::Ended(command_exit)) => {
                return replaced_error.map_or(Ok(command_exit.code), Err);
            }
            LockEvent::ClusterReplaced(error) => {
                print_notice(
                    "the cluster that held the registration has been replaced by another cluster; stopping the command",
                );
                command.stop(GRACE_MAX);
                replaced_error = Some(error);
            }
            LockEvent::Report(_) => unreachable!("`ios register` runs no lock request that could report"),
        }
    }
}

impl Registration<'_> {
    /// Renews the registration three times per TTL, until the sender of `stop` is dropped. Fails if the cluster was
    /// replaced.
    fn keep_alive(&mut self, store: &Store, stop: &Receiver<()>) -> Result<(), CommandError> {
        let mut clock = Clock::default();
        let interval = Nanos(self.ttl.0 / 3);
        let mut renew_at = clock.now() + interval;
        // An error's exit code serves as its kind: consecutive errors of the same kind are reported only once.
        let mut last_error_exit = None;
        while stop.recv_timeout(until(clock.now(), renew_at)) == Err(RecvTimeoutError::Timeout) {
            let started = clock.now();
            renew_at = started + interval;
            match self.renew(store) {
                // The command has exited meanwhile.
                _ if stop.try_recv() == Err(TryRecvError::Disconnected) => break,
                Ok(has_written) => {
                    if last_error_exit.take().is_some() || has_written {
                        print_notice(format_args!("{} is registered again", self.key.escape_ascii()));
                    }
                }
                Err(error) => {
                    check_same_cluster(store)?;
                    renew_at = renew_at.min(started + RETRY_DELAY);
                    if last_error_exit.replace(error.exit) != Some(error.exit) {
                        print_notice(format_args!("ios: {error}. The command keeps running; trying again"));
                    }
                }
            }
        }
        Ok(())
    }

    /// Refreshes or replaces the lease, and writes the key if needed. Returns whether the key was written.
    fn renew(&mut self, store: &Store) -> Result<bool, CommandError> {
        let lease = match self.lease {
            Some(lease) if store.refresh(lease)? => lease,
            _ => {
                self.lease = None;
                self.is_written = false;
                *self.lease.insert(grant_lease(store, self.ttl)?)
            }
        };
        let key = self.key.escape_ascii();
        // The first write with a new lease overwrites the key, which may be left over from a crashed run. Later
        // renewals do not overwrite another client's value. If they did, two registrations of the same key would
        // overwrite each other forever.
        if self.is_written
            && let Some(entry) = store.get(self.key)?
        {
            let overwritten = || CommandError::new(Exit::False, format!("another client has overwritten {key}"));
            return if entry.lease == lease { Ok(false) } else { Err(overwritten()) };
        }
        // A permanent key (one without a lease) must not be overwritten. The comparisons detect such a key, so the put
        // is in the `otherwise` branch.
        let write = Transaction::new()
            .when(Compare::present(self.key))
            .when(Compare::lease(self.key, Relation::Equal, LeaseId::NONE))
            .otherwise(Operation::put_with_lease(self.key, self.value, lease));
        let is_permanent = store.commit(&write)?.succeeded;
        if is_permanent {
            let message = format!(
                "not done: {key} exists without a lease. Registering it would overwrite it, and delete it when the \
                 command exits; register another key"
            );
            return Err(CommandError::new(Exit::NotDone, message));
        }
        self.is_written = true;
        Ok(true)
    }
}
