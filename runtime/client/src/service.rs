//! A client for a replicated service other than the store. `iosdb-embed` adds types to it.

use crate::{
    Tls,
    addresses::parse_addresses,
    answer::Answer,
    driver::WatchEvent,
    error::StoreError,
    worker::{TaskId, Worker},
};
use bytes::Bytes;
use iosdb_core::{
    Revision, Span,
    client::{ClientOptions, ExecutionMode, WatchEnd, WhyNotDone},
    message::ReadMode,
    service::Access,
};
use std::{collections::VecDeque, sync::Arc, time::Duration};

/// Sends requests as bytes. Clones share one session and one background thread.
#[derive(Clone, Debug)]
pub struct ServiceClient {
    worker: Arc<Worker>,
    timeout: Span,
}

impl ServiceClient {
    pub fn new(addresses: &[String], timeout: Duration, tls: Option<Tls>) -> Result<Self, StoreError> {
        let addresses = parse_addresses(addresses, tls.is_some()).map_err(StoreError::Invalid)?;
        let worker = Arc::new(Worker::start(&addresses, ClientOptions::default(), tls)?);
        Ok(Self { worker, timeout: timeout.into() })
    }

    /// A write is executed at most once, and a read is linearizable.
    pub async fn send(&self, access: Access, request: Bytes) -> Result<Answer, StoreError> {
        let mode = if access == Access::Write { ExecutionMode::Write } else { ExecutionMode::Read(ReadMode::Leader) };
        Answer::of(self.worker.call(mode, request, self.timeout).await?)
    }

    /// Waits for the first event of an empty watch after the revision `seen`, at whichever member works.
    pub async fn changed(&self, seen: Revision) -> Result<(), StoreError> {
        let (id, events) = self.worker.watch(Bytes::new(), seen.next())?;
        let _open = OpenWatch(&self.worker, id);
        match events.wait(VecDeque::pop_front).await {
            Some(WatchEvent::Events { .. }) => Ok(()),
            Some(WatchEvent::Ended { why: WatchEnd::Refused(why), .. }) => {
                Err(StoreError::NotDone(WhyNotDone::Refused(why)))
            }
            Some(WatchEvent::Ended { why: WatchEnd::Closed, .. }) | None => Err(StoreError::CLOSED),
        }
    }
}

struct OpenWatch<'a>(&'a Worker, TaskId);

impl Drop for OpenWatch<'_> {
    fn drop(&mut self) {
        self.0.unwatch(self.1);
    }
}
