//! Client libraries: the client state machine of the core on real connections.
//!
//! | for | use |
//! | --- | --- |
//! | keys and values, from any thread | [`Store`]: plain Rust values; each call waits for its answer |
//! | one operation at a time, with the lowest latency | [`BlockingClient`]: the caller runs the loop |
//! | many operations, from one thread | [`Driver`]: the caller runs the loop and gets outcomes in batches |
//! | many operations, from any thread | [`PipelinedClient`]: a thread of its own runs the loop |
//! | locks, elections, semaphores, and leases that are kept | [`Store`]; [`PipelinedClient::run_recipe`] for reports |
//!
//! [`BlockingClient`], [`Driver`] and [`PipelinedClient`] take encoded requests of any service. [`BlockingClient`]
//! and [`Driver`] have no thread, which saves a switch between threads for every answer. But they send keepalives
//! only while their loop runs. A session that was idle for too long expires, and the next write opens a new one.

mod changes;
mod claims;
mod handle;
pub mod driver;
mod recipes;
mod reconfigure;
mod store;
mod snapshot_copy;

pub use changes::{Change, Changes};
pub use claims::{Election, Hold, Leaders, Leadership, Lease, Lock, LockGuard};
pub use driver::one_shot::{AskError, WRONG_PORT, ask, ask_member, ask_report, ask_status, connect, find_cluster};
use driver::{Driver, DriverOptions, WatchEvent};
pub use handle::{Pending, PendingWatch, PipelinedClient, RunningRecipe};
pub use iosdb_store::recipes::{Fence, Leader};
pub use iosdb_store::{Compare, Operation, Transaction};
pub use reconfigure::{ChangeError, Changed, Operator};
pub use snapshot_copy::SnapshotCopy;
pub use store::{Committed, Entry, LeaseState, PrefixRange, Store, StoreError, Value};

use bytes::Bytes;
use iosdb_core::{
    client::{Ask, ClientOptions, OperationId, Outcome, WatchId},
    ids::Revision,
    time::Span,
};
use mio::Waker;
use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::Arc,
};

/// A client that blocks its caller: a [`Driver`] with one session. Threads do not share it; each needs its own, or
/// they share a [`PipelinedClient`].
#[derive(Debug)]
pub struct BlockingClient {
    driver: Driver,
    completed: BTreeMap<OperationId, Outcome>,
    watched: VecDeque<WatchEvent>,
}

impl BlockingClient {
    /// A client of one cluster. For the addresses, see [`Driver::new`].
    pub fn new(addresses: &[String], options: ClientOptions) -> io::Result<Self> {
        let options = DriverOptions { client: options, ..DriverOptions::default() };
        Ok(Self { driver: Driver::new(addresses, options)?, completed: BTreeMap::new(), watched: VecDeque::new() })
    }

    /// Executes an operation and waits for its outcome, for at most `timeout`.
    pub fn submit(&mut self, ask: impl Into<Ask>, payload: Bytes, timeout: Span) -> io::Result<Outcome> {
        let operation = self.start(ask, payload, timeout);
        loop {
            if let Some(outcome) = self.take(operation) {
                return Ok(outcome);
            }
            self.turn(None)?;
        }
    }

    /// Submits an operation without waiting. [`BlockingClient::turn`] advances it, [`BlockingClient::take`] returns its
    /// outcome.
    pub fn start(&mut self, ask: impl Into<Ask>, payload: Bytes, timeout: Span) -> OperationId {
        let deadline = self.driver.now() + timeout;
        self.driver.submit(ask, payload, deadline)
    }

    /// The outcome of an operation if it has finished.
    pub fn take(&mut self, operation: OperationId) -> Option<Outcome> {
        self.completed.remove(&operation)
    }

    /// The outcome of any finished operation.
    pub fn take_any(&mut self) -> Option<(OperationId, Outcome)> {
        self.completed.pop_first()
    }

    /// Waits for an event, for at most `timeout`, and handles it.
    pub fn turn(&mut self, timeout: Option<Span>) -> io::Result<()> {
        let now = self.driver.now();
        // Do not wait while outcomes are ready to be taken.
        let limit = if self.completed.is_empty() { timeout.map(|timeout| now + timeout) } else { Some(now) };
        self.driver.turn(limit)?;
        self.gather();
        Ok(())
    }

    /// Watches keys, starting at the revision `from`. [`BlockingClient::watched`] returns the events.
    pub fn watch(&mut self, payload: Bytes, from: Revision) -> WatchId {
        self.driver.watch(payload, from)
    }

    /// Waits for the next report of a watch, for at most `timeout`. Also returns `None` when the waker is used.
    pub fn watched(&mut self, timeout: Option<Span>) -> io::Result<Option<WatchEvent>> {
        if self.watched.is_empty() {
            self.turn(timeout)?;
        }
        let watched = self.watched.pop_front();
        if let Some(WatchEvent::Events { watch, payload, .. }) = &watched {
            self.driver.consumed(*watch, payload.len());
        }
        Ok(watched)
    }

    /// A waker with which another thread can end a wait early.
    pub fn waker(&self) -> Arc<Waker> {
        self.driver.waker()
    }

    /// Finishes all operations, ends the session and closes the connections, within `timeout`.
    pub fn close(&mut self, timeout: Span) -> io::Result<()> {
        let deadline = self.driver.now() + timeout;
        self.driver.close(deadline)
    }

    /// Whether another cluster seems to have replaced that of this client: see [`Driver::seems_replaced`].
    pub fn seems_replaced(&self) -> bool {
        self.driver.seems_replaced()
    }

    /// The addresses whose last connection attempt failed, each with the error.
    pub fn connection_errors(&self) -> impl Iterator<Item = (&str, &str)> {
        self.driver.connection_errors()
    }

    fn gather(&mut self) {
        let ended = self.driver.completions();
        self.completed.extend(ended.map(|ended| (ended.operation, ended.outcome)));
        self.watched.extend(self.driver.watch_events());
    }
}
