//! Lets other threads of this process read the health and the metrics of a member, without a connection.

use crate::{metrics::Registry, seam::Diagnostics};
use iosdb_core::message::Report;
use mio::Waker;
use std::{
    sync::{
        Arc,
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    time::Duration,
};

const QUEUED_MAX: usize = 64;

/// The event loop's side of [`Observer`]. Each item is the channel of a caller that waits for the diagnostics.
pub(crate) type Observations = Receiver<SyncSender<Diagnostics>>;

/// A handle through which any thread reads the report or the metrics of a member. Each call waits for the next
/// iteration of the event loop. It returns `None` if that takes longer than the timeout, if too many calls are waiting,
/// or if the member has stopped.
#[derive(Clone, Debug)]
pub struct Observer {
    queue: SyncSender<SyncSender<Diagnostics>>,
    waker: Arc<Waker>,
    registry: Registry,
}

impl Observer {
    pub(crate) fn new(waker: Arc<Waker>, registry: Registry) -> (Self, Observations) {
        let (queue, observations) = sync_channel(QUEUED_MAX);
        (Self { queue, waker, registry }, observations)
    }

    /// The member's report, which is the input of the checks in [`health`](crate::health).
    pub fn report(&self, timeout: Duration) -> Option<Report> {
        Some(self.diagnostics(timeout)?.report)
    }

    /// The metrics in the text format of Prometheus, without those that a gateway computes for each scrape.
    pub fn metrics(&self, timeout: Duration) -> Option<String> {
        Some(self.registry.render(&self.diagnostics(timeout)?, &Registry::default()))
    }

    fn diagnostics(&self, timeout: Duration) -> Option<Diagnostics> {
        let (sender, receiver) = sync_channel(1);
        self.queue.try_send(sender).ok()?;
        self.waker.wake().ok()?;
        receiver.recv_timeout(timeout).ok()
    }
}
