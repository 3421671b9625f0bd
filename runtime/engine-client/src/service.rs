//! A client for a replicated service other than the store. `iosdb-embed` adds types to it.

use crate::{
    Tls,
    addresses::parse_addresses,
    driver::WatchEvent,
    error::CallError,
    worker::{TaskId, Worker},
};
use bytes::Bytes;
use iosdb_core::{
    Nanos, Revision,
    client::{ClientOptions, ExecutionMode, Outcome, WatchEnd, WhyNotDone},
    message::ReadMode,
    service::Access,
};
use std::{collections::VecDeque, sync::Arc, time::Duration};

/// The reply of a service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EncodedReply {
    /// For a read, the revision that it saw. For a write, the revision that it created.
    pub revision: Revision,
    /// The reply, as the service encodes it.
    pub reply: Bytes,
}

impl EncodedReply {
    /// Converts the outcome of an operation. Fails unless the outcome is [`Outcome::Done`].
    pub fn of(outcome: Outcome) -> Result<Self, CallError> {
        match outcome {
            Outcome::Done { revision, reply } => Ok(Self { revision, reply }),
            Outcome::NotDone { reason } => Err(CallError::NotDone(reason)),
            Outcome::Unknown { reason } => Err(CallError::Unknown(reason)),
        }
    }
}

/// Sends requests as bytes. Clones share one session and one background thread.
#[derive(Clone, Debug)]
pub struct ServiceClient {
    worker: Arc<Worker>,
    timeout: Nanos,
}

impl ServiceClient {
    /// Starts the background thread. `timeout` applies to each request. The client connects on the first request.
    pub fn new(addresses: &[String], timeout: Duration, tls: Option<Tls>) -> Result<Self, CallError> {
        let addresses = parse_addresses(addresses, tls.is_some()).map_err(CallError::Invalid)?;
        let worker = Arc::new(Worker::start(&addresses, ClientOptions::default(), tls)?);
        Ok(Self { worker, timeout: timeout.into() })
    }

    /// Sends a request and waits for its reply. A write is executed at most once, and a read is linearizable.
    pub async fn send(&self, access: Access, request: Bytes) -> Result<EncodedReply, CallError> {
        let mode = if access == Access::Write { ExecutionMode::Write } else { ExecutionMode::Read(ReadMode::Leader) };
        EncodedReply::of(self.worker.call(mode, request, self.timeout).await?)
    }

    /// Waits until the service has a revision above `seen`. It uses a watch without keys, which survives a failover.
    pub async fn changed(&self, seen: Revision) -> Result<(), CallError> {
        let (id, events) = self.worker.watch(Bytes::new(), seen.next())?;
        let _open = OpenWatch(&self.worker, id);
        match events.wait(VecDeque::pop_front).await {
            Some(WatchEvent::Events { .. }) => Ok(()),
            Some(WatchEvent::Ended { why: WatchEnd::Rejected(rejection), .. }) => {
                Err(CallError::NotDone(WhyNotDone::Refused(rejection)))
            }
            Some(WatchEvent::Ended { why: WatchEnd::Closed, .. }) | None => Err(CallError::CLOSED),
        }
    }
}

/// Cancels the watch when it is dropped.
struct OpenWatch<'a>(&'a Worker, TaskId);

impl Drop for OpenWatch<'_> {
    fn drop(&mut self) {
        self.0.unwatch(self.1);
    }
}
