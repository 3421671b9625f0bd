//! `ios register`: keeps a key in the store while a command runs.
//!
//! Unlike a lock, a registration excludes nobody. So the command runs on during an outage, and the key is written again
//! if it has expired meanwhile. Only if another cluster has replaced its own, the command is stopped: it could never be
//! registered again.

use super::{
    Event,
    arguments::Register,
    requests::{check_cluster, grant},
};
use crate::{
    children::{CommandEvent, Deadline, GRACE_MAX, Launcher, Policy},
    exit::{CommandError, Exit},
    options::Global,
    output::notice,
    signals,
};
use iosdb_client::{Compare, LeaseId, Operation, Relation, Store, Transaction};
use iosdb_core::Span;
use iosdb_net::clock::{Clock, until};
use std::{
    os::unix::ffi::OsStrExt,
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel},
    thread,
};

/// The longest time from the start of a failed renewal to the next attempt.
const RETRY_AFTER: Span = Span::millis(500);

struct Registration<'a> {
    key: &'a [u8],
    value: &'a [u8],
    ttl: Span,
    lease: Option<LeaseId>,
    /// Whether the key was written with the current lease.
    is_written: bool,
}

/// Returns the command's exit code.
pub fn run(global: &Global, store: &Store, arguments: &Register) -> Result<i32, CommandError> {
    let launcher = Launcher::new(global, &arguments.command, Policy { grace: GRACE_MAX, allows_daemons: false })?;
    let (sender, events) = super::events()?;
    let (key, value) = (arguments.key.as_bytes(), arguments.value.as_bytes());
    let mut registration = Registration { key, value, ttl: arguments.ttl, lease: None, is_written: false };
    let result = registration.renew(store).and_then(|_| {
        thread::scope(|scope| {
            let (_running, ended) = channel();
            let registration = &mut registration;
            let replaced = sender.clone();
            scope.spawn(move || {
                if let Err(failure) = registration.keep(store, &ended) {
                    // The lease is gone with its cluster.
                    registration.lease = None;
                    drop(replaced.send(Event::Replaced(failure)));
                }
            });
            supervise(&launcher, sender, &events)
        })
    });
    if let Some(Err(error)) = registration.lease.map(|lease| store.revoke(lease)) {
        notice(format_args!("ios: the key may stay until its time to live is over: {error}"));
    }
    result
}

fn supervise(launcher: &Launcher, sender: Sender<Event>, events: &Receiver<Event>) -> Result<i32, CommandError> {
    for event in events.try_iter() {
        if let Event::Signal(signal) = event
            && signals::is_stop(signal)
        {
            return Ok(128 + signal);
        }
    }
    let command = launcher.start(&[], Deadline::NEVER, move |event| drop(sender.send(Event::Command(event))))?;
    let mut replaced = None;
    loop {
        match events.recv().expect("the signal handler has a sender") {
            Event::Signal(signal) => command.signal(signal),
            Event::Command(CommandEvent::Notice(text)) => notice(text),
            Event::Command(CommandEvent::Survivors(survivors)) => {
                let why = format!("the command has ended, but this still runs after SIGKILL: {survivors}");
                return Err(CommandError::new(Exit::StillRunning, why));
            }
            Event::Command(CommandEvent::Ended(ending)) => return replaced.map_or(Ok(ending.code), Err),
            Event::Replaced(failure) => {
                notice("another cluster has replaced that of the registration; stopping the command");
                command.stop(GRACE_MAX);
                replaced = Some(failure);
            }
            Event::Report(_) => unreachable!("there is no claim"),
        }
    }
}

impl Registration<'_> {
    /// Renews the registration three times within its time to live, until the sender of `ended` is dropped. Fails
    /// if another cluster has replaced its own.
    fn keep(&mut self, store: &Store, ended: &Receiver<()>) -> Result<(), CommandError> {
        let (mut clock, interval) = (Clock::default(), Span(self.ttl.0 / 3));
        let (mut next, mut last_error) = (clock.now() + interval, None);
        while ended.recv_timeout(until(clock.now(), next)) == Err(RecvTimeoutError::Timeout) {
            let begun = clock.now();
            next = begun + interval;
            match self.renew(store) {
                // The command has ended meanwhile.
                _ if ended.try_recv() == Err(TryRecvError::Disconnected) => break,
                Ok(has_written) => {
                    if last_error.take().is_some() || has_written {
                        notice(format_args!("{} is registered again", self.key.escape_ascii()));
                    }
                }
                Err(failure) => {
                    check_cluster(store)?;
                    next = next.min(begun + RETRY_AFTER);
                    if last_error.replace(failure.exit) != Some(failure.exit) {
                        notice(format_args!("ios: {failure}. The command runs on; trying again"));
                    }
                }
            }
        }
        Ok(())
    }

    /// Refreshes or replaces the lease, and writes the key if needed. Returns whether it has written it.
    fn renew(&mut self, store: &Store) -> Result<bool, CommandError> {
        let lease = match self.lease {
            Some(lease) if store.refresh(lease)? => lease,
            _ => {
                (self.lease, self.is_written) = (None, false);
                *self.lease.insert(grant(store, self.ttl)?)
            }
        };
        let key = self.key.escape_ascii();
        // A new lease takes the key over, for example from a run that has crashed. After that it leaves the key to
        // later writers, or two of them would overwrite each other for ever.
        if self.is_written
            && let Some(entry) = store.get(self.key)?
        {
            let taken = || CommandError::new(Exit::False, format!("another client has overwritten {key}"));
            return if entry.lease == lease { Ok(false) } else { Err(taken()) };
        }
        let write = Transaction::new()
            .when(Compare::present(self.key))
            .when(Compare::lease(self.key, Relation::Equal, LeaseId::NONE))
            .otherwise(Operation::put_with_lease(self.key, self.value, lease));
        let is_permanent = store.commit(&write)?.succeeded;
        if is_permanent {
            let why = format!("not done: {key} exists without a lease, and would be deleted; register another key");
            return Err(CommandError::new(Exit::NotDone, why));
        }
        self.is_written = true;
        Ok(true)
    }
}
