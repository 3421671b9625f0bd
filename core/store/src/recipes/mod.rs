//! Recipes: lease keep-alive, locks, leader election and semaphores, as state machines over the store's requests.
//!
//! A recipe processes one [`RecipeInput`] at a time and returns [`RecipeOutput`]s, like a
//! [`Client`](iosdb_core::client::Client). It has no clock, no connection and no session: a driver submits its requests
//! and opens its watches through a client. So the simulator, the Rust client, `ios lock` and the gateway for etcd run
//! the same code.
//!
//! - [`LockRequest`] obtains and keeps a lease. With a [`Target`] it also takes part in a lock, an election or a
//!   semaphore.
//! - [`Contender`] takes part in a lock or an election with a lease that the caller keeps alive, as in etcd.
//! - [`Observer`] reports the leader of an election, and changes of the leader or of its value.
//!
//! A queue needs no recipe: [`Operation::PutSequential`] appends an item, and [`Operation::Delete`] of the prefix with
//! limit 1 takes the first one atomically. A counter is [`Operation::Increment`].
//!
//! # How long a lease is held
//! The store expires a lease when its time to live (TTL) has passed since the last refresh, measured in log time. The
//! client cannot see log time, so it uses its own monotonic clock. It counts from the time at which it *sent* the last
//! acknowledged refresh, and regards the lease as held for 99 % of the TTL. The refresh was executed after it was sent,
//! so the client stops relying on the lease before the store expires it, as long as the clock rates of client and
//! members differ by less than 1 %. The application must stop its protected work at that deadline without waiting for a
//! notification. A paused process cannot notice that the deadline has passed, so only a write guarded by the [`Fence`]
//! is safe in all cases.

mod lock_request;
mod contender;
mod leader;
mod lease;
mod observer;
mod queue;
mod waiter;
mod requests;

pub use contender::{Contender, ContenderState};
pub use leader::{ElectionState, Leader, LeaderSearch};
pub use lock_request::{EndReason, LockOwnership, LockRequest, LockRequestOptions};
pub use observer::Observer;
pub use waiter::{Fence, PERMITS_MAX, Target};

use alloc::{string::String, vec::Vec};
use bytes::Bytes;
use iosdb_core::{
    Revision, Time,
    client::{ExecutionMode, OperationId, Outcome, WatchId},
    message::Rejection,
};

#[cfg(doc)]
use crate::Operation;

/// A state machine over the store's requests.
pub trait Recipe {
    /// Processes one input and appends the actions to perform to `out`. `now` must be read before the actions are
    /// performed: a lease is measured from that time.
    fn step(&mut self, now: Time, input: RecipeInput, out: &mut Vec<RecipeOutput>);

    /// The latest time at which to feed [`RecipeInput::Wake`].
    fn deadline(&self) -> Option<Time>;
}

/// An event that the driver reports to a recipe. Outcomes and events that the recipe no longer waits for are ignored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecipeInput {
    /// A submitted request has completed.
    Outcome { request: OperationId, outcome: Outcome },
    /// Changes arrived, as a list of [`crate::Event`]. An empty list changes nothing.
    Events { watch: WatchId, payload: Bytes },
    /// A watch was cancelled, for example because the next revision that it needs has been compacted.
    WatchEnded { watch: WatchId },
    /// The time returned by [`Recipe::deadline`] has been reached.
    Wake,
    /// Replace the value of a leader's key. If the leadership is not held yet, the key gets this value once it is
    /// acquired.
    Proclaim { value: Bytes },
    /// Stop the recipe and clean up. Allowed at any time.
    Release,
}

/// An action that a recipe asks its driver to perform.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecipeOutput {
    /// Submit a request to the store. One [`RecipeInput::Outcome`] must follow, by `deadline` at the latest.
    Submit {
        /// The recipe's id for the request.
        request: OperationId,
        execution_mode: ExecutionMode,
        payload: Bytes,
        deadline: Time,
    },
    /// Open a watch for changes from revision `from` on. `payload` is an encoded [`crate::Watch`]. A recipe has at most
    /// one watch at a time, and uses each watch id once.
    Watch {
        watch: WatchId,
        payload: Bytes,
        from: Revision,
    },
    EndWatch {
        watch: WatchId,
    },
    /// An event for the application.
    Report(Report),
    /// The recipe needs nothing more and can be dropped. If a recipe is dropped before this output, its lease is not
    /// revoked and has to expire.
    Finished,
}

/// An event for the application.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Report {
    /// Other participants are ahead in the queue. `predecessor` is the key just ahead of this participant's key.
    Waiting { predecessor: Bytes },
    /// The lock or lease is held until the time in the `LockOwnership`. Reported again after each refresh.
    Held(LockOwnership),
    /// The lock or lease is still held, but a refresh has had no response for a third of the time to live.
    Unconfirmed(LockOwnership),
    /// A request has failed and will be retried.
    Retrying { reason: String },
    /// The value in this participant's key was replaced, at this revision.
    Proclaimed { revision: Revision },
    /// The new value was rejected, and the key keeps its previous value.
    NotProclaimed { reason: Rejection },
    /// The leader of an observed election, or `None` if there is none.
    Leader(Option<Leader>),
    /// The lock or lease is no longer held, or never was.
    Ended(EndReason),
}

#[cfg(test)]
mod tests;
