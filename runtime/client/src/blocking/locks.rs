//! Blocking locks, semaphores, elections, and leases that are kept alive.

use super::block_on;
use crate::{asynchronous, entry::LeaseState, error::StoreError, transaction::Compare};
use iosdb_core::{LeaseId, Revision};
use iosdb_store::recipes::{Fence, Leader};
use std::{ops::Deref, time::Duration};

/// A lock or a semaphore that is not held yet. Clients get it in the order in which they requested it.
#[derive(Clone, Debug)]
#[must_use = "`acquire` takes the lock"]
pub struct Lock(pub(super) asynchronous::Lock);

impl Lock {
    /// Sets how long the lock stays held after its holder dies. The default is 10 seconds, the minimum 100 ms.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self(self.0.ttl(ttl))
    }

    /// Sets how long to wait for the lock to become free. The default is to wait forever. With zero, the lock is
    /// acquired only if it is free now. The wait for each response of the cluster is limited by the store's timeout,
    /// not by `limit`.
    pub fn wait_timeout(self, limit: Duration) -> Self {
        Self(self.0.wait_timeout(limit))
    }

    /// Waits until the lock is held.
    ///
    /// # Errors
    /// Returns [`StoreError::NotObtained`] if the wait times out, or if the lock is lost before this call returns. The
    /// same error is returned if unrelated data is stored under the lock's name. Returns [`StoreError::Invalid`] if a
    /// semaphore does not have 1 to 1000 permits.
    pub fn acquire(self) -> Result<LockGuard, StoreError> {
        block_on(self.0.acquire()).map(LockGuard::new)
    }
}

/// A held lock, or a held permit of a semaphore. Dropping it releases the lock in the background.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    lease: Lease,
    fence: Fence,
}

impl LockGuard {
    fn new(guard: asynchronous::LockGuard) -> Self {
        Self { lease: Lease(guard.lease), fence: guard.fence }
    }

    /// The fencing token. Each later holder of the lock has a higher one.
    pub fn token(&self) -> Revision {
        self.fence.token
    }

    /// The key that exists as long as the lock is held.
    pub fn key(&self) -> &[u8] {
        &self.fence.key
    }

    /// A condition that is true only while this lock is held. Add it to transactions that must take effect only under
    /// the lock.
    pub fn condition(&self) -> Compare {
        self.fence.compare().into()
    }

    /// Releases the lock, and waits until the next client can get it. Returns whether the lock was still held.
    pub fn release(self) -> bool {
        self.lease.release()
    }
}

impl Deref for LockGuard {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.lease
    }
}

/// A lease that is kept alive. Dropping it revokes the lease in the background.
#[derive(Debug)]
#[must_use = "dropping the lease revokes it"]
pub struct Lease(pub(super) asynchronous::Lease);

impl Lease {
    /// The lease's id, used to attach keys to it.
    pub fn id(&self) -> LeaseId {
        self.0.id()
    }

    /// Whether the lease is held, according to this client's own clock. No request is sent.
    pub fn state(&self) -> LeaseState {
        self.0.state()
    }

    /// Returns `true` unless [`Lease::state`] is [`LeaseState::Lost`].
    pub fn is_held(&self) -> bool {
        self.0.is_held()
    }

    /// Waits until the lease is lost.
    pub fn wait_until_lost(&self) {
        block_on(self.0.wait_until_lost());
    }

    /// Revokes the lease and waits until its keys are deleted. Returns whether the lease was still held.
    pub fn release(self) -> bool {
        block_on(self.0.release())
    }
}

/// An election. Candidates lead in the order in which they began to campaign.
#[derive(Clone, Debug)]
#[must_use = "`campaign` takes part in the election"]
pub struct Election(pub(super) asynchronous::Election);

impl Election {
    /// Sets how long a leader stays the leader after its process dies. The default is 10 seconds, the minimum 100 ms.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self(self.0.ttl(ttl))
    }

    /// Sets the timeout of [`Election::campaign`], as [`Lock::wait_timeout`] does for a lock.
    pub fn wait_timeout(self, limit: Duration) -> Self {
        Self(self.0.wait_timeout(limit))
    }

    /// Waits until this client is the leader. Other clients then see `value`.
    ///
    /// # Errors
    /// Returns [`StoreError::NotObtained`] if the wait times out, or if the leadership is lost before this call
    /// returns. The same error is returned if unrelated data is stored under the election's name.
    pub fn campaign(&self, value: impl AsRef<[u8]>) -> Result<Leadership, StoreError> {
        block_on(self.0.campaign(value)).map(|leadership| Leadership(LockGuard::new(leadership.0)))
    }

    /// Returns the current leader, if there is one.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read. Returns
    /// [`StoreError::NotObtained`] if unrelated data is stored under the election's name.
    pub fn leader(&self) -> Result<Option<Leader>, StoreError> {
        block_on(self.0.leader())
    }

    /// Follows the election: reports the current leader, and then each later one.
    ///
    /// # Errors
    /// Fails if the store is closed, or was created without a cluster.
    pub fn observe(&self) -> Result<Leaders, StoreError> {
        self.0.observe().map(Leaders)
    }
}

/// The leadership of an election. When this value is dropped, the client resigns in the background.
#[derive(Debug)]
#[must_use = "dropping the leadership resigns"]
pub struct Leadership(LockGuard);

impl Leadership {
    /// Replaces the value that other clients see, and returns the revision of the write.
    ///
    /// # Errors
    /// Returns [`StoreError::LeadershipLost`] if this client is no longer the leader. After any other error, this
    /// client still leads, with the previous value.
    pub fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<Revision, StoreError> {
        block_on(self.0.lease.0.proclaim(value.as_ref(), self.token()))
    }

    /// Lets the next candidate lead. Returns whether this client was still the leader.
    pub fn resign(self) -> bool {
        self.0.release()
    }
}

impl Deref for Leadership {
    type Target = LockGuard;

    fn deref(&self) -> &LockGuard {
        &self.0
    }
}

/// An iterator over the successive leaders of an election. Its item is `Ok(None)` whenever there is no leader. `next`
/// waits until the leader or its value changes. A slow reader gets only the latest leader.
#[derive(Debug)]
pub struct Leaders(asynchronous::Leaders);

impl Iterator for Leaders {
    type Item = Result<Option<Leader>, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.0.next())
    }
}
