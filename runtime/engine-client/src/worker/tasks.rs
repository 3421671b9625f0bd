//! The state machines that the client of a service runs on the background thread, such as the locks of the store.

use super::TaskId;
use crate::driver::{Driver, WatchEvent};
use iosdb_core::{
    Time,
    client::{OperationId, Outcome},
};

/// All tasks of one client. They share its session and connections. The defaults describe a client without tasks.
pub trait Tasks: Default + Send + 'static {
    /// A message from a caller that starts a task or is passed to one.
    type Command: Send;

    /// Whether this request [goes first](Driver::with_urgent).
    fn is_urgent(_request: &[u8]) -> bool {
        false
    }

    /// Handles a command for the task `id`.
    fn execute(&mut self, _id: TaskId, _command: Self::Command) {}

    /// Tells all tasks to release what they hold and to finish.
    fn release_all(&mut self) {}

    /// Whether no task is running.
    fn are_finished(&self) -> bool {
        true
    }

    /// When to call [`Tasks::advance`] even if no input arrives.
    fn deadline(&self) -> Option<Time> {
        None
    }

    /// Passes the outcome of an operation to the task that submitted it, if any.
    fn handle_outcome(&mut self, _operation: OperationId, _outcome: Outcome) {}

    /// Passes a watch event to the task that owns the watch, if any.
    fn handle_watch_event(&mut self, _driver: &mut Driver, _event: WatchEvent) {}

    /// Processes all inputs, and wakes the tasks whose deadline has passed.
    fn advance(&mut self, _driver: &mut Driver) {}

    /// Fails all tasks without sending any request, because the thread is stopping.
    fn abandon(&mut self, _reason: &str) {}
}

impl Tasks for () {
    type Command = ();
}
