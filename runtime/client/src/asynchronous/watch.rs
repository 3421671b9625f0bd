//! The changes of keys, as a stream.

use crate::{entry::Change, error::StoreError, recipes::Worker};
use bytes::Bytes;
use iosdb_core::{
    Revision,
    client::{WatchEnd, WhyNotDone},
};
use iosdb_engine_client::{driver::WatchEvent, monitor::Monitor, worker::TaskId};
use iosdb_store::{Event, List};
use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, ready},
};

/// A watch yields to the scheduler after this many changes, so that a reader with a backlog starves no other task.
const CHANGES_PER_YIELD: u32 = 128;

/// A `Stream` of the changes to the watched keys. Each change is delivered once and in order, even across failovers.
/// Dropping the stream cancels the watch.
///
/// The cluster sends at most 1 MiB ahead of the reader, unless the changes of a single revision are larger than that.
/// The stream ends after its first error, for example when the store was closed or compaction has discarded the next
/// change. After a compaction error, start a new watch and read the keys again.
#[derive(Debug)]
pub struct Watch {
    worker: Arc<Worker>,
    id: TaskId,
    batches: Monitor<VecDeque<WatchEvent>>,
    /// The decoded changes of the current batch that the reader has not taken yet.
    changes: VecDeque<Change>,
    changes_since_yield: u32,
    has_ended: bool,
}

impl Watch {
    pub(super) fn start(worker: Arc<Worker>, request: Bytes, from: Revision) -> Result<Self, StoreError> {
        let (id, batches) = worker.watch(request, from)?;
        Ok(Self { worker, id, batches, changes: VecDeque::new(), changes_since_yield: 0, has_ended: false })
    }

    /// Waits for the next change. Returns `None` after an error.
    ///
    /// # Errors
    /// Fails if the store was closed, or if the cluster rejects the watch, for example because compaction has discarded
    /// the next change.
    pub async fn next(&mut self) -> Option<Result<Change, StoreError>> {
        poll_fn(|context| self.poll_change(context)).await
    }

    /// Waits for the next change, and returns it together with those that came in the same message. A batch ends with
    /// the last change of a revision.
    ///
    /// # Errors
    /// Fails like [`Watch::next`].
    pub async fn next_batch(&mut self) -> Option<Result<Vec<Change>, StoreError>> {
        Some(self.next().await?.map(|first| [first].into_iter().chain(self.changes.drain(..)).collect()))
    }

    fn poll_change(&mut self, context: &Context<'_>) -> Poll<Option<Result<Change, StoreError>>> {
        if self.changes_since_yield == CHANGES_PER_YIELD {
            self.changes_since_yield = 0;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        while !self.has_ended {
            if let Some(change) = self.changes.pop_front() {
                self.changes_since_yield += 1;
                return Poll::Ready(Some(Ok(change)));
            }
            let batch = ready!(self.batches.poll(context, VecDeque::pop_front));
            if let Err(error) = self.decode(batch) {
                self.has_ended = true;
                return Poll::Ready(Some(Err(error)));
            }
        }
        Poll::Ready(None)
    }

    fn decode(&mut self, batch: Option<WatchEvent>) -> Result<(), StoreError> {
        let payload = match batch {
            Some(WatchEvent::Events { payload, .. }) => payload,
            Some(WatchEvent::Ended { why: WatchEnd::Rejected(rejection), .. }) => {
                return Err(StoreError::NotDone(WhyNotDone::Refused(rejection)));
            }
            Some(WatchEvent::Ended { why: WatchEnd::Closed, .. }) | None => return Err(StoreError::CLOSED),
        };
        self.worker.return_credit(self.id, payload.len());
        for event in List::<Event<'_>>::new(&payload) {
            self.changes.push_back(Change::of(event.ok_or(StoreError::UnexpectedReply)?));
        }
        Ok(())
    }
}

#[cfg(feature = "tokio")]
impl futures_core::Stream for Watch {
    type Item = Result<Change, StoreError>;

    fn poll_next(self: std::pin::Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_change(context)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.worker.unwatch(self.id);
    }
}
