//! Lets other threads of this process read the member's own state, without a connection.

use iosdb_core::service::Service;
use mio::Waker;
use std::sync::{
    Arc,
    mpsc::{Receiver, SyncSender, TrySendError, sync_channel},
};

const QUEUED_MAX: usize = 1024;

type Read = Box<dyn FnOnce(Option<&dyn Service>) + Send>;

/// A handle through which any thread reads the state between two iterations of the event loop.
#[derive(Clone, Debug)]
pub struct LocalReads {
    queue: SyncSender<Read>,
    waker: Arc<Waker>,
}

impl LocalReads {
    /// Calls `read` with the service, or with `None` if the member cannot serve stale reads or too many reads are
    /// waiting. If the member stops first, `read` is dropped.
    pub fn submit(&self, read: impl FnOnce(Option<&dyn Service>) + Send + 'static) {
        if let Err(TrySendError::Full(read)) = self.queue.try_send(Box::new(read)) {
            read(None);
        } else if let Err(error) = self.waker.wake() {
            tracing::error!(%error, "cannot wake the event loop; it will read at its next iteration");
        }
    }
}

/// The event loop's side of [`LocalReads`].
pub(crate) struct QueuedReads(Receiver<Read>);

impl QueuedReads {
    pub(crate) fn new(waker: Arc<Waker>) -> (Self, LocalReads) {
        let (queue, receiver) = sync_channel(QUEUED_MAX);
        (Self(receiver), LocalReads { queue, waker })
    }

    pub(crate) fn respond<S: Service>(&self, node: &iosdb_core::Node<S>) {
        for read in self.0.try_iter().take(QUEUED_MAX) {
            read(node.serves_stale_reads().then_some(node.service()));
        }
    }
}
