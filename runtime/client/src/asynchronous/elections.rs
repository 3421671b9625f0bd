//! Leader election: a lock whose holder publishes a value.

use super::locks::{Lease, Lock, LockGuard, Proclamation, Progress, RunningRecipe};
use crate::error::{StoreError, WhyNotObtained};
use bytes::Bytes;
use iosdb_core::Revision;
use iosdb_engine_client::monitor::monitor;
use iosdb_store::{
    OperationReply,
    recipes::{Leader, LeaderSearch, Observer, RecipeInput},
};
use std::{
    future::poll_fn,
    ops::Deref,
    task::{Context, Poll, ready},
    time::Duration,
};

/// An election. Candidates lead in the order in which they began to campaign.
#[derive(Clone, Debug)]
#[must_use = "`campaign` takes part in the election"]
pub struct Election(pub(super) Lock);

impl Election {
    /// Sets how long a leader stays the leader after its process dies. The default is 10 seconds, the minimum 100 ms.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self(self.0.ttl(ttl))
    }

    /// Sets the timeout of [`Election::campaign`], as [`Lock::wait_timeout`] does for a lock.
    pub fn wait_timeout(self, limit: Duration) -> Self {
        Self(self.0.wait_timeout(limit))
    }

    /// Waits until this client is the leader. Other clients then see `value`. Dropping the future withdraws the
    /// candidacy.
    ///
    /// # Errors
    /// Returns [`StoreError::NotObtained`] if the wait times out, or if the leadership is lost before this call
    /// returns. The same error is returned if unrelated data is stored under the election's name.
    pub async fn campaign(&self, value: impl AsRef<[u8]>) -> Result<Leadership, StoreError> {
        let mut lock = self.0.clone();
        lock.target.value = Bytes::copy_from_slice(value.as_ref());
        lock.acquire().await.map(Leadership)
    }

    /// Returns the current leader, if there is one.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read. Returns
    /// [`StoreError::NotObtained`] if unrelated data is stored under the election's name.
    pub async fn leader(&self) -> Result<Option<Leader>, StoreError> {
        let mut search = LeaderSearch::new(&self.0.target.name);
        loop {
            let reply = self.0.store.send(search.request()).await?;
            match reply.outcome() {
                Ok(OperationReply::Found(found)) => match search.on_found(reply.revision, &found) {
                    Ok(Some(state)) => return Ok(state.leader),
                    Ok(None) => {}
                    Err(reason) => return Err(StoreError::NotObtained(WhyNotObtained::Impossible(reason))),
                },
                Ok(_) => return Err(StoreError::UnexpectedReply),
                Err(StoreError::Refused(error)) => search.on_rejection(error).map_err(StoreError::Refused)?,
                Err(error) => return Err(error),
            }
        }
    }

    /// Follows the election: reports the current leader, and then each later one.
    ///
    /// # Errors
    /// Fails if the store is closed, or was created without a cluster.
    pub fn observe(&self) -> Result<Leaders, StoreError> {
        let recipe = RunningRecipe::start(&self.0.store, Progress::default(), |_| Observer::new(&self.0.target.name))?;
        Ok(Leaders { recipe, has_ended: false })
    }
}

/// The leadership that this client has won. If this value is dropped, the client resigns in the background.
#[derive(Debug)]
#[must_use = "dropping the leadership resigns"]
pub struct Leadership(pub(crate) LockGuard);

impl Leadership {
    /// Replaces the value that other clients see, and returns the revision of the write.
    ///
    /// # Errors
    /// Returns [`StoreError::LeadershipLost`] if this client is no longer the leader. After any other error, this
    /// client still leads, with the previous value.
    pub async fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<Revision, StoreError> {
        self.0.lease.proclaim(value.as_ref(), self.token()).await
    }

    /// Lets the next candidate lead. Returns whether this client was still the leader.
    pub async fn resign(self) -> bool {
        self.0.release().await
    }
}

impl Deref for Leadership {
    type Target = LockGuard;

    fn deref(&self) -> &LockGuard {
        &self.0
    }
}

impl Lease {
    /// Replaces the value of the key that was created at revision `created`. Proclamations run one at a time.
    pub(crate) async fn proclaim(&self, value: &[u8], created: Revision) -> Result<Revision, StoreError> {
        let start = |progress: &mut Progress| {
            if progress.proclamation.is_some() {
                return None;
            }
            let (result, finished) = monitor(None);
            if progress.holding.is_none() {
                result.update(|result| *result = Some(Err(StoreError::LeadershipLost)));
            } else if progress.value == value {
                result.update(|result| *result = Some(Ok(progress.proclaimed_revision.unwrap_or(created))));
            } else {
                let value = Bytes::copy_from_slice(value);
                progress.proclamation = Some(Proclamation { value: value.clone(), result });
                self.recipe.input(RecipeInput::Proclaim { value });
            }
            Some(finished)
        };
        let finished = self.recipe.progress.wait(start).await.ok_or(StoreError::LeadershipLost)?;
        finished.wait(Option::take).await.unwrap_or(Err(StoreError::LeadershipLost))
    }
}

/// A `Stream` of the successive leaders of an election. Its item is `Ok(None)` whenever there is no leader. A slow
/// reader gets only the latest leader.
#[derive(Debug)]
pub struct Leaders {
    recipe: RunningRecipe,
    has_ended: bool,
}

impl Leaders {
    /// Waits until the leader or its value changes. The first call returns the current leader. Returns `None` after an
    /// error.
    ///
    /// # Errors
    /// Fails if the store was closed, or if the election can no longer be observed.
    pub async fn next(&mut self) -> Option<Result<Option<Leader>, StoreError>> {
        poll_fn(|context| self.poll_leader(context)).await
    }

    fn poll_leader(&mut self, context: &Context<'_>) -> Poll<Option<Result<Option<Leader>, StoreError>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        let take = |progress: &mut Progress| progress.leader.take().map(Ok).or_else(|| progress.error().map(Err));
        let item = ready!(self.recipe.progress.poll(context, take)).unwrap_or(Err(StoreError::CLOSED));
        self.has_ended = item.is_err();
        Poll::Ready(Some(item))
    }
}

#[cfg(feature = "tokio")]
impl futures_core::Stream for Leaders {
    type Item = Result<Option<Leader>, StoreError>;

    fn poll_next(self: std::pin::Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_leader(context)
    }
}
