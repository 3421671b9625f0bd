//! A client for a replicated service other than the store. `iosdb-embed` adds types to it.

use crate::{Tls, addresses::parse_addresses, answer::Answer, error::StoreError, worker::Worker};
use bytes::Bytes;
use iosdb_core::{
    Span,
    client::{ClientOptions, ExecutionMode},
    message::ReadMode,
    service::Access,
};
use std::{sync::Arc, time::Duration};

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
}
