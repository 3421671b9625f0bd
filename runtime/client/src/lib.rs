//! Client libraries: the client state machine of the core on real connections.
//!
//! | for | use |
//! | --- | --- |
//! | keys and values, from any thread | [`Store`]: plain Rust values; each call waits for its answer |
//! | one operation at a time, with the lowest latency | [`BlockingClient`]: the caller runs the loop |
//! | many operations, from one thread | [`Pipeline`]: the caller runs the loop and gets outcomes in batches |
//! | many operations, from any thread | [`PipelinedClient`]: a thread of its own runs the loop |
//! | locks, elections, semaphores, and leases that are kept | [`Store`]; [`PipelinedClient::run_recipe`] for reports |
//!
//! [`BlockingClient`], [`Pipeline`] and [`PipelinedClient`] take encoded requests of any service. [`BlockingClient`]
//! and [`Pipeline`] have no thread, which saves a switch between threads for every answer. But they send keepalives
//! only while their loop runs. A session that was idle for too long expires, and the next write opens a new one.

mod changes;
mod claims;
mod handle;
mod inputs;
mod pipeline;
mod recipes;
mod reconfigure;
mod routes;
mod one_shot;
mod store;
mod shared_connection;
mod snapshot_copy;

pub use changes::{Change, Changes};
pub use claims::{Election, Hold, Leaders, Leadership, Lease, Lock, LockGuard};
pub use handle::{Pending, PendingWatch, PipelinedClient, RunningRecipe};
pub use iosdb_store::recipes::{Fence, Leader};
pub use iosdb_store::{Compare, Operation, Transaction};
pub use one_shot::{AskError, WRONG_PORT, ask, ask_member, ask_report, ask_status, connect, find_cluster};
pub use pipeline::{Completion, Pipeline, PipelineOptions, Watched};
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

/// A client that blocks its caller: a [`Pipeline`] with one session. Threads do not share it; each needs its own, or
/// they share a [`PipelinedClient`].
#[derive(Debug)]
pub struct BlockingClient {
    pipeline: Pipeline,
    completed: BTreeMap<OperationId, Outcome>,
    watched: VecDeque<Watched>,
}

impl BlockingClient {
    /// A client of one cluster. For the addresses, see [`Pipeline::new`].
    pub fn new(addresses: &[String], options: ClientOptions) -> io::Result<Self> {
        let options = PipelineOptions { client: options, ..PipelineOptions::default() };
        Ok(Self { pipeline: Pipeline::new(addresses, options)?, completed: BTreeMap::new(), watched: VecDeque::new() })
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
        let deadline = self.pipeline.now() + timeout;
        self.pipeline.submit(ask, payload, deadline)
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
        let now = self.pipeline.now();
        // Do not wait while outcomes are ready to be taken.
        let limit = if self.completed.is_empty() { timeout.map(|timeout| now + timeout) } else { Some(now) };
        self.pipeline.turn(limit)?;
        self.gather();
        Ok(())
    }

    /// Watches keys, starting at the revision `from`. [`BlockingClient::watched`] returns the events.
    pub fn watch(&mut self, payload: Bytes, from: Revision) -> WatchId {
        self.pipeline.watch(payload, from)
    }

    /// Waits for the next report of a watch, for at most `timeout`. Also returns `None` when the waker is used.
    pub fn watched(&mut self, timeout: Option<Span>) -> io::Result<Option<Watched>> {
        if self.watched.is_empty() {
            self.turn(timeout)?;
        }
        let watched = self.watched.pop_front();
        if let Some(Watched::Events { watch, payload, .. }) = &watched {
            self.pipeline.consumed(*watch, payload.len());
        }
        Ok(watched)
    }

    /// A waker with which another thread can end a wait early.
    pub fn waker(&self) -> Arc<Waker> {
        self.pipeline.waker()
    }

    /// Finishes all operations, ends the session and closes the connections, within `timeout`.
    pub fn close(&mut self, timeout: Span) -> io::Result<()> {
        let deadline = self.pipeline.now() + timeout;
        self.pipeline.close(deadline)
    }

    /// Whether another cluster seems to have replaced that of this client: see [`Pipeline::seems_replaced`].
    pub fn seems_replaced(&self) -> bool {
        self.pipeline.seems_replaced()
    }

    /// The addresses whose last connection attempt failed, each with the error.
    pub fn troubles(&self) -> impl Iterator<Item = (&str, &str)> {
        self.pipeline.troubles()
    }

    fn gather(&mut self) {
        let ended = self.pipeline.completions();
        self.completed.extend(ended.map(|ended| (ended.operation, ended.outcome)));
        self.watched.extend(self.pipeline.watched());
    }
}
