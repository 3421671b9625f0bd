//! The event loop of the background thread behind a client's handle.

use super::{Call, CallResult, Command, Shared, TaskId, Tasks};
use crate::{
    driver::{Completion, Driver, WatchEvent},
    error::CallError,
    monitor::Publisher,
};
use iosdb_core::{
    Time,
    client::{OperationId, Outcome, WatchId, WhyNotDone},
};
use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::{Arc, atomic::Ordering},
};

pub(super) struct EventLoop<T: Tasks> {
    driver: Driver,
    shared: Arc<Shared<T>>,
    /// The calls that were submitted to the driver.
    calls: BTreeMap<OperationId, Publisher<Option<CallResult>>>,
    calls_max: usize,
    watch_ids: BTreeMap<TaskId, WatchId>,
    watches: BTreeMap<WatchId, Publisher<VecDeque<WatchEvent>>>,
    tasks: T,
}

impl<T: Tasks> EventLoop<T> {
    pub fn new(driver: Driver, shared: Arc<Shared<T>>, calls_max: usize) -> Self {
        Self {
            driver,
            shared,
            calls: BTreeMap::new(),
            calls_max,
            watch_ids: BTreeMap::new(),
            watches: BTreeMap::new(),
            tasks: T::default(),
        }
    }

    pub fn run(mut self) {
        if let Err(error) = self.run_until_closed() {
            tracing::error!(%error, "the client's thread cannot wait for events, and stops");
        }
    }

    fn run_until_closed(&mut self) -> io::Result<()> {
        loop {
            let (close_deadline, queue_deadline) = self.drain_queue();
            if close_deadline.is_some() {
                self.tasks.release_all();
            }
            self.tasks.advance(&mut self.driver);
            let is_idle = self.calls.is_empty() && self.tasks.are_finished();
            if let Some(deadline) = close_deadline.filter(|deadline| is_idle || *deadline <= self.driver.now()) {
                self.driver.close(deadline)?;
                self.deliver();
                return Ok(());
            }
            self.driver
                .run_iteration([close_deadline, queue_deadline, self.tasks.deadline()].into_iter().flatten().min())?;
            self.shared.seems_replaced.store(self.driver.seems_replaced(), Ordering::Relaxed);
            self.deliver();
            // Watches and tasks have no deadline, so they keep trying.
            if self.driver.is_misconfigured() && self.watches.is_empty() && self.tasks.are_finished() {
                self.fail_calls()?;
            }
        }
    }

    /// Fails the calls of a misconfigured driver, and makes sure that they are never sent.
    fn fail_calls(&mut self) -> io::Result<()> {
        let errors = self.driver.connection_errors();
        self.driver.start_over()?;
        for call in std::mem::take(&mut self.calls).into_values() {
            call.update(|result| *result = Some(Err(CallError::Misconfigured(errors.clone()))));
        }
        Ok(())
    }

    /// Takes all commands, and as many calls as the driver has capacity for. Returns the deadline for closing, and the
    /// deadline of the next queued call.
    fn drain_queue(&mut self) -> (Option<Time>, Option<Time>) {
        let now = self.driver.now();
        let mut queue = self.shared.queue();
        queue.is_notified = false;
        // A call whose deadline has passed needs no capacity: the driver completes it at once, as not done. A lease
        // refresh does not wait for capacity either: it is sorted into the queue as if its deadline were `Time::ZERO`.
        while let Some(first) = queue.calls.first_entry()
            && (self.calls.len() < self.calls_max || first.key().0 <= now)
        {
            let Call { execution_mode, payload, deadline, result } = first.remove();
            self.calls.insert(self.driver.submit(execution_mode, payload, deadline), result);
        }
        let deadlines = (queue.close_deadline, queue.calls.keys().next().map(|(deadline, _)| *deadline));
        let commands = std::mem::take(&mut queue.commands);
        drop(queue);
        commands.into_iter().for_each(|command| self.execute(command));
        deadlines
    }

    fn execute(&mut self, command: Command<T>) {
        match command {
            Command::Watch { id, payload, from, events } => {
                let watch = self.driver.watch(payload, from);
                self.watch_ids.insert(id, watch);
                self.watches.insert(watch, events);
            }
            Command::ReturnCredit { id, bytes } => {
                if let Some(watch) = self.watch_ids.get(&id) {
                    self.driver.add_watch_credit(*watch, bytes);
                }
            }
            Command::Unwatch { id } => {
                if let Some(watch) = self.watch_ids.remove(&id) {
                    self.watches.remove(&watch);
                    self.driver.unwatch(watch);
                }
            }
            Command::Task { id, command } => self.tasks.execute(id, command),
        }
    }

    /// Passes the driver's completions and watch events to the callers and tasks that wait for them.
    fn deliver(&mut self) {
        for Completion { operation, outcome, .. } in self.driver.completions().collect::<Vec<_>>() {
            match self.calls.remove(&operation) {
                Some(call) => call.update(|result| *result = Some(self.with_connection_errors(outcome))),
                None => self.tasks.handle_outcome(operation, outcome),
            }
        }
        while let Some(event) = self.driver.next_watch_event() {
            let (WatchEvent::Events { watch, .. } | WatchEvent::Ended { watch, .. }) = &event;
            match self.watches.get(watch) {
                // Drop progress reports. Flow control does not limit them, because they use no credit. So they would
                // pile up in a watch that nobody reads.
                Some(_) if matches!(&event, WatchEvent::Events { payload, .. } if payload.is_empty()) => {}
                Some(watch) => watch.update(|events| events.push_back(event)),
                None => self.tasks.handle_watch_event(&mut self.driver, event),
            }
        }
    }

    /// Converts an outcome to the result of a call. The result is [`CallError::Unreachable`] if the call timed out
    /// without taking effect, no member rejected it, and some connection has failed.
    fn with_connection_errors(&self, outcome: Outcome) -> CallResult {
        if !matches!(outcome, Outcome::Done { .. }) {
            self.shared.queue().connection_errors = self.driver.connection_errors();
        }
        if matches!(outcome, Outcome::NotDone { reason: WhyNotDone::Deadline { last: None } }) {
            let errors = self.driver.connection_errors();
            if !errors.0.is_empty() {
                return Err(CallError::Unreachable(errors));
            }
        }
        Ok(outcome)
    }
}

/// Wakes every waiting caller, even after a panic. Queued calls are failed here; all other waits end when the loop's
/// publishers are dropped.
impl<T: Tasks> Drop for EventLoop<T> {
    fn drop(&mut self) {
        let mut queue = self.shared.queue();
        queue.has_stopped = true;
        let calls = std::mem::take(&mut queue.calls);
        let _commands = std::mem::take(&mut queue.commands);
        drop(queue);
        for call in calls.into_values() {
            call.result.update(|result| *result = Some(Err(CallError::CLOSED)));
        }
        if !std::thread::panicking() {
            self.tasks.abandon("the client has stopped");
        }
    }
}
