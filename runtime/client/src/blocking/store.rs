//! The blocking store.

#![expect(clippy::disallowed_types, reason = "`SystemTime` is a value of the API here; no clock is read")]

use super::{Election, HistoryPages, Lease, Lock, Range, Watch, block_on};
use crate::{
    Tls, asynchronous,
    entry::{LeaseInfo, Value},
    error::StoreError,
    history::PastChange,
    reply::EncodedReply,
    transaction::{self, Committed, Executed, Transaction},
};
use bytes::Bytes;
use iosdb_core::{LeaseId, Revision, client::ClientOptions, message::ReadMode};
use iosdb_engine_client::MemberErrors;
use iosdb_store::{
    self as store, ChangeQuery, Keys,
    recipes::{Recipe, Report},
};
use std::time::{Duration, SystemTime};

/// The key-value store of one cluster. Clones are cheap, and share one session. Reads are linearizable by default.
///
/// Each call blocks its thread until its own reply arrives. On tokio, use [`asynchronous::Store`].
#[derive(Clone, Debug)]
pub struct Store(asynchronous::Store);

impl Store {
    /// Creates a client. `addresses` are the `host:port` of one or more members. The client connects on the first call.
    /// A request fails if it takes longer than `timeout`.
    ///
    /// # Errors
    /// Returns [`StoreError::Invalid`] if there is no address, or an address is invalid. Returns [`StoreError::Io`] if
    /// the operating system cannot provide a resource, such as the background thread.
    pub fn new(addresses: impl IntoIterator<Item: ToString>, timeout: Duration) -> Result<Self, StoreError> {
        asynchronous::Store::new(addresses, timeout).map(Self)
    }

    /// Like [`Store::new`], but with custom limits and retry intervals.
    ///
    /// # Errors
    /// Returns [`StoreError::Invalid`] if there is no address, or an address or an option is invalid. Returns
    /// [`StoreError::Io`] if the operating system cannot provide a resource, such as the background thread.
    pub fn with_options(
        addresses: impl IntoIterator<Item: ToString>,
        timeout: Duration,
        options: ClientOptions,
    ) -> Result<Self, StoreError> {
        asynchronous::Store::with_options(addresses, timeout, options).map(Self)
    }

    /// Like [`Store::with_options`]. With `tls`, every connection uses TLS, and an address may begin with `https://`.
    ///
    /// # Errors
    /// Returns [`StoreError::Invalid`] if there is no address, or an address or an option is invalid. Returns
    /// [`StoreError::Io`] if the operating system cannot provide a resource, such as the background thread.
    pub fn with_tls(
        addresses: impl IntoIterator<Item: ToString>,
        timeout: Duration,
        options: ClientOptions,
        tls: impl Into<Option<Tls>>,
    ) -> Result<Self, StoreError> {
        asynchronous::Store::with_tls(addresses, timeout, options, tls).map(Self)
    }

    /// Creates a client that reads `state` instead of a cluster, such as the state in a backup. Writes, watches and
    /// locks fail.
    pub fn from_state(state: store::Store) -> Self {
        Self(asynchronous::Store::from_state(state))
    }

    /// Returns a clone that uses a different timeout for its requests.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self(self.0.with_timeout(timeout))
    }

    /// Returns a clone that reads in another mode, for example without a quorum.
    #[must_use]
    pub fn with_read_mode(&self, read_mode: ReadMode) -> Self {
        Self(self.0.with_read_mode(read_mode))
    }

    /// Reads a key. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Value>, StoreError> {
        block_on(self.0.get(key))
    }

    /// Writes a key and returns the revision of the write.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Revision, StoreError> {
        block_on(self.0.put(key, value))
    }

    /// Writes a key that is deleted when `lease` expires or is revoked. Returns the revision of the write.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed. The write is rejected with
    /// [`ExecutionError::LeaseNotFound`](crate::ExecutionError::LeaseNotFound) if the lease no longer exists.
    pub fn put_with_lease(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: LeaseId,
    ) -> Result<Revision, StoreError> {
        block_on(self.0.put_with_lease(key, value, lease))
    }

    /// Writes a key if it does not exist. Returns whether the key was written.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed.
    pub fn put_if_absent(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<bool, StoreError> {
        block_on(self.0.put_if_absent(key, value))
    }

    /// Writes a key if its value is `expected`. Returns whether the key was written.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed.
    pub fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        expected: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<bool, StoreError> {
        block_on(self.0.compare_and_set(key, expected, value))
    }

    /// Deletes a key. Returns whether it existed.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, StoreError> {
        block_on(self.0.delete(key))
    }

    /// Adds `amount` to the key's value, which must be a decimal number, and returns the sum. A missing key counts
    /// as 0.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed. The write is rejected if the value is not a 64-bit decimal integer, or if
    /// the sum overflows.
    pub fn increment(&self, key: impl AsRef<[u8]>, amount: i64) -> Result<i64, StoreError> {
        block_on(self.0.increment(key, amount))
    }

    /// Executes a transaction atomically. A false condition is not an error: see [`Committed::succeeded`].
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed. The transaction is rejected with
    /// [`ExecutionError::TooLarge`](crate::ExecutionError::TooLarge) if the data that it reads does not fit into one
    /// reply.
    pub fn commit(&self, transaction: &Transaction) -> Result<Committed, StoreError> {
        block_on(self.0.commit(transaction))
    }

    /// Executes one operation, and returns its result with the revision.
    ///
    /// # Errors
    /// Fails like [`Store::commit`]. In particular, the data that the operation reads must fit into one reply.
    pub fn execute(&self, operation: impl Into<transaction::Operation>) -> Result<Executed, StoreError> {
        block_on(self.0.execute(operation))
    }

    /// Executes operations concurrently, each as a separate request, so the group is not atomic. Returns their results
    /// in the same order. Each can fail like [`Store::execute`].
    pub fn execute_all(&self, operations: Vec<transaction::Operation>) -> Vec<Result<Executed, StoreError>> {
        block_on(self.0.execute_all(operations))
    }

    /// Sends a request that the crate `iosdb-store` has encoded, such as a line of text commands or a step of an undo.
    ///
    /// # Errors
    /// Returns [`StoreError::Invalid`] if `request` is malformed. Also fails if no member accepts the request or
    /// responds in time. If the store rejects the request while executing it, [`EncodedReply::outcomes`] returns that
    /// error.
    pub fn send(&self, request: impl Into<Bytes>) -> Result<EncodedReply, StoreError> {
        block_on(self.0.send(request))
    }

    /// Selects one key, the keys between two bounds, or all keys from a given key onward.
    pub fn select(&self, keys: Keys<'_>) -> Range {
        Range(self.0.select(keys))
    }

    /// Selects the keys that begin with `prefix`, to read, count or delete them.
    pub fn range(&self, prefix: impl AsRef<[u8]>) -> Range {
        Range(self.0.range(prefix))
    }

    /// Selects the keys from `first` up to, but not including, `end`.
    pub fn between(&self, first: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Range {
        Range(self.0.between(first, end))
    }

    /// Watches the keys that begin with `prefix`, from the first change after this call. To miss no change, start the
    /// watch first and then read the keys.
    ///
    /// # Errors
    /// This call reads the current revision, so it can fail like [`Store::get`]. It also fails if the store was created
    /// without a cluster.
    pub fn watch(&self, prefix: impl AsRef<[u8]>) -> Result<Watch, StoreError> {
        block_on(self.0.watch(prefix)).map(Watch)
    }

    /// Watches the keys that begin with `prefix`, starting with the changes made at `revision`.
    ///
    /// # Errors
    /// Fails if the store is closed, or was created without a cluster. Errors from the cluster, such as a compacted
    /// `revision`, are returned by the watch itself.
    pub fn watch_from(&self, prefix: impl AsRef<[u8]>, revision: Revision) -> Result<Watch, StoreError> {
        self.0.watch_from(prefix, revision).map(Watch)
    }

    /// Reads past changes page by page.
    pub fn changes<'k>(&self, query: ChangeQuery<'k>) -> HistoryPages<'k> {
        HistoryPages(self.0.changes(query))
    }

    /// Returns the last `limit` changes of a key, newest first. The key's last write is available even after a
    /// compaction.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read.
    pub fn history(&self, key: impl AsRef<[u8]>, limit: u32) -> Result<Vec<PastChange>, StoreError> {
        block_on(self.0.history(key, limit))
    }

    /// Returns the revision that the store had at `time`.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read. The read is rejected with
    /// [`ExecutionError::TimeTooOld`](crate::ExecutionError::TimeTooOld) if the history does not reach back to `time`,
    /// and with [`ExecutionError::DoubtfulTime`](crate::ExecutionError::DoubtfulTime) if a wrong clock has made `time`
    /// ambiguous.
    pub fn revision_at(&self, time: SystemTime) -> Result<Revision, StoreError> {
        block_on(self.0.revision_at(time))
    }

    /// Discards the history before a revision. That history can no longer be read or watched.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed.
    pub fn compact(&self, revision: Revision) -> Result<(), StoreError> {
        block_on(self.0.compact(revision))
    }

    /// Creates a lease that expires if it is not refreshed for `ttl`. The minimum `ttl` is 100 ms.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed.
    pub fn grant(&self, ttl: Duration) -> Result<LeaseId, StoreError> {
        block_on(self.0.grant(ttl))
    }

    /// Resets the time to live of a lease. Returns `false` if the lease has expired or was revoked.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed.
    pub fn refresh(&self, lease: LeaseId) -> Result<bool, StoreError> {
        block_on(self.0.refresh(lease))
    }

    /// Refreshes many leases, up to 10,000 per request. Returns the time to live of each lease, or `None` for a lease
    /// that has expired or was revoked.
    ///
    /// # Errors
    /// Fails like [`Store::refresh`]. The leases of earlier requests stay refreshed.
    pub fn refresh_all(&self, leases: &[LeaseId]) -> Result<Vec<Option<Duration>>, StoreError> {
        block_on(self.0.refresh_all(leases))
    }

    /// Revokes a lease and deletes its keys. Returns `false` if the lease had already expired or been revoked.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed.
    pub fn revoke(&self, lease: LeaseId) -> Result<bool, StoreError> {
        block_on(self.0.revoke(lease))
    }

    /// Returns the time to live, the remaining time and the keys of a lease, or `None` if the lease does not exist.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read.
    pub fn lease(&self, lease: LeaseId) -> Result<Option<LeaseInfo>, StoreError> {
        block_on(self.0.lease(lease))
    }

    /// Returns the ids of all leases, in ascending order.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read.
    pub fn leases(&self) -> Result<Vec<LeaseId>, StoreError> {
        block_on(self.0.leases())
    }

    /// Creates a lease and keeps it alive until the returned value is dropped. If this process dies, the lease and its
    /// keys remain for `ttl`. The minimum `ttl` is 100 ms.
    ///
    /// # Errors
    /// Returns [`StoreError::NotObtained`] if the cluster does not grant the lease within the store's timeout.
    pub fn grant_with_keep_alive(&self, ttl: Duration) -> Result<Lease, StoreError> {
        block_on(self.0.grant_with_keep_alive(ttl)).map(Lease)
    }

    /// Returns a handle for the lock with this name. Call [`Lock::acquire`] to take the lock. `ios lock` and
    /// `etcdctl lock` take the same locks.
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        Lock(self.0.lock(name))
    }

    /// Returns a handle for a lock with up to `permits` holders at a time. `permits` must be from 1 to 1000, and all
    /// clients must pass the same value.
    pub fn semaphore(&self, name: impl AsRef<[u8]>, permits: u32) -> Lock {
        Lock(self.0.semaphore(name, permits))
    }

    /// Returns a handle for the election with this name. `ios elect` and `etcdctl elect` take part in the same
    /// elections.
    pub fn election(&self, name: impl AsRef<[u8]>) -> Election {
        Election(self.0.election(name))
    }

    /// Runs a recipe until it finishes or the store closes. A recipe is a state machine from the crate `iosdb-store`,
    /// for example one that holds a lock. `make` builds the recipe from a random seed. `on_report` runs on the
    /// background thread, so it must not block.
    ///
    /// # Errors
    /// Fails if the store is closed, or was created without a cluster. Also fails if the operating system provides no
    /// random seed.
    pub fn run_recipe<R: Recipe + Send + 'static>(
        &self,
        make: impl FnOnce(u64) -> R,
        on_report: impl FnMut(Report) + Send + 'static,
    ) -> Result<(), StoreError> {
        self.0.run_recipe(make, on_report)
    }

    /// Whether a different cluster seems to respond at the addresses now, as after a restore. In that case, watches and
    /// locks wait forever for their original cluster. If this returns `true`, try a read. If the read fails, create a
    /// new `Store`.
    pub fn seems_replaced(&self) -> bool {
        self.0.seems_replaced()
    }

    /// The addresses that had no connection when a call last failed. They often explain a timeout.
    pub fn connection_errors(&self) -> MemberErrors {
        self.0.connection_errors()
    }

    /// Finishes the requests of all clones, releases their locks and kept-alive leases, and ends the
    /// session. This takes at most the store's timeout. Later calls fail.
    ///
    /// The same happens in the background once all clones, guards and watches are dropped, unless the process exits
    /// first.
    pub fn close(self) {
        block_on(self.0.close());
    }
}
