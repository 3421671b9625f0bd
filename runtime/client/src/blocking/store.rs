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
/// Each call blocks its thread until its own answer arrives. On tokio, use [`asynchronous::Store`].
#[derive(Clone, Debug)]
pub struct Store(asynchronous::Store);

impl Store {
    /// Creates a client. `addresses` are the `host:port` of one or more members. The client connects on the first call.
    /// A request fails if it takes longer than `timeout`.
    pub fn new(addresses: impl IntoIterator<Item: ToString>, timeout: Duration) -> Result<Self, StoreError> {
        asynchronous::Store::new(addresses, timeout).map(Self)
    }

    /// Like [`Store::new`], but with custom limits and retry intervals.
    pub fn with_options(
        addresses: impl IntoIterator<Item: ToString>,
        timeout: Duration,
        options: ClientOptions,
    ) -> Result<Self, StoreError> {
        asynchronous::Store::with_options(addresses, timeout, options).map(Self)
    }

    /// Like [`Store::with_options`]. With `tls`, every connection uses TLS, and an address may begin with `https://`.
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
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Value>, StoreError> {
        block_on(self.0.get(key))
    }

    /// Writes a key and returns the revision of the write.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Revision, StoreError> {
        block_on(self.0.put(key, value))
    }

    /// Writes a key that is deleted when the lease ends.
    pub fn put_with_lease(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: LeaseId,
    ) -> Result<Revision, StoreError> {
        block_on(self.0.put_with_lease(key, value, lease))
    }

    /// Writes a key if it does not exist. Returns whether the key was written.
    pub fn put_if_absent(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<bool, StoreError> {
        block_on(self.0.put_if_absent(key, value))
    }

    /// Writes a key if its value is `expected`. Returns whether the key was written.
    pub fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        expected: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<bool, StoreError> {
        block_on(self.0.compare_and_set(key, expected, value))
    }

    /// Deletes a key. Returns whether it existed.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, StoreError> {
        block_on(self.0.delete(key))
    }

    /// Adds `by` to the key's value, which must be a decimal number, and returns the sum. A missing key counts as 0.
    pub fn increment(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64, StoreError> {
        block_on(self.0.increment(key, by))
    }

    /// Executes a transaction atomically. It is refused with `TooLarge` if the data that it reads does not fit into
    /// one reply.
    pub fn commit(&self, transaction: &Transaction) -> Result<Committed, StoreError> {
        block_on(self.0.commit(transaction))
    }

    /// Executes one operation, and returns its result with the revision. As in a transaction, the data that it reads
    /// must fit into one reply.
    pub fn execute(&self, operation: impl Into<transaction::Operation>) -> Result<Executed, StoreError> {
        block_on(self.0.execute(operation))
    }

    /// Executes operations concurrently, each as a request of its own. Returns their results in the same order.
    pub fn execute_all(&self, operations: Vec<transaction::Operation>) -> Vec<Result<Executed, StoreError>> {
        block_on(self.0.execute_all(operations))
    }

    /// Sends a request that the crate `iosdb-store` has encoded, such as a line of text commands or a step of an undo.
    pub fn send(&self, request: impl Into<Bytes>) -> Result<EncodedReply, StoreError> {
        block_on(self.0.send(request))
    }

    /// Selects one key, the keys between two bounds, or all keys from one on.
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
    pub fn watch(&self, prefix: impl AsRef<[u8]>) -> Result<Watch, StoreError> {
        block_on(self.0.watch(prefix)).map(Watch)
    }

    /// Watches the keys that begin with `prefix`, starting with the changes of this revision.
    pub fn watch_from(&self, prefix: impl AsRef<[u8]>, revision: Revision) -> Result<Watch, StoreError> {
        self.0.watch_from(prefix, revision).map(Watch)
    }

    /// Reads past changes page by page.
    pub fn changes<'k>(&self, query: ChangeQuery<'k>) -> HistoryPages<'k> {
        HistoryPages(self.0.changes(query))
    }

    /// The last `limit` changes of a key, newest first. The key's last write is available even after a compaction.
    pub fn history(&self, key: impl AsRef<[u8]>, limit: u32) -> Result<Vec<PastChange>, StoreError> {
        block_on(self.0.history(key, limit))
    }

    /// The revision of the state at `time`. The request is refused with `TimeTooOld` if the history does not reach back
    /// so far.
    /// It is refused with `DoubtfulTime` if a wrong clock has made the time ambiguous.
    pub fn revision_at(&self, time: SystemTime) -> Result<Revision, StoreError> {
        block_on(self.0.revision_at(time))
    }

    /// Discards the history before a revision. That history can no longer be read or watched.
    pub fn compact(&self, revision: Revision) -> Result<(), StoreError> {
        block_on(self.0.compact(revision))
    }

    /// Creates a lease that expires after `ttl` without a refresh. The minimum `ttl` is 100 ms.
    pub fn grant(&self, ttl: Duration) -> Result<LeaseId, StoreError> {
        block_on(self.0.grant(ttl))
    }

    /// Resets the time to live of a lease. Returns false if the lease has ended.
    pub fn refresh(&self, lease: LeaseId) -> Result<bool, StoreError> {
        block_on(self.0.refresh(lease))
    }

    /// Refreshes leases, 10,000 with each request. Returns the time to live of each, or `None` if it has ended.
    pub fn refresh_all(&self, leases: &[LeaseId]) -> Result<Vec<Option<Duration>>, StoreError> {
        block_on(self.0.refresh_all(leases))
    }

    /// Ends a lease and deletes its keys. Returns false if the lease had already ended.
    pub fn revoke(&self, lease: LeaseId) -> Result<bool, StoreError> {
        block_on(self.0.revoke(lease))
    }

    /// The time to live, the remaining time and the keys of a lease, or `None` if it has ended.
    pub fn lease(&self, lease: LeaseId) -> Result<Option<LeaseInfo>, StoreError> {
        block_on(self.0.lease(lease))
    }

    /// The ids of all leases, in ascending order.
    pub fn leases(&self) -> Result<Vec<LeaseId>, StoreError> {
        block_on(self.0.leases())
    }

    /// Creates a lease and keeps it alive until the returned value is dropped. If this process dies, the lease and its
    /// keys remain for `ttl`. The minimum `ttl` is 100 ms.
    pub fn grant_with_keep_alive(&self, ttl: Duration) -> Result<Lease, StoreError> {
        block_on(self.0.grant_with_keep_alive(ttl)).map(Lease)
    }

    /// The lock with this name. `ios lock` and `etcdctl lock` take the same locks.
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        Lock(self.0.lock(name))
    }

    /// A lock with up to `permits` holders at a time, from 1 to 1000. All clients must use the same number.
    pub fn semaphore(&self, name: impl AsRef<[u8]>, permits: u32) -> Lock {
        Lock(self.0.semaphore(name, permits))
    }

    /// The election with this name. `ios elect` and `etcdctl elect` take part in the same elections.
    pub fn election(&self, name: impl AsRef<[u8]>) -> Election {
        Election(self.0.election(name))
    }

    /// Runs a recipe of the crate `iosdb-store`, such as a lock, until the recipe finishes or the store closes. `make`
    /// creates the recipe from a random seed.
    /// `on_report` runs on the background thread, so it must not block.
    pub fn run_recipe<R: Recipe + Send + 'static>(
        &self,
        make: impl FnOnce(u64) -> R,
        on_report: impl FnMut(Report) + Send + 'static,
    ) -> Result<(), StoreError> {
        self.0.run_recipe(make, on_report)
    }

    /// Whether a different cluster now answers at the addresses, as after a restore. In that case, watches and locks
    /// wait forever for their original cluster. So if this returns `true` and a read then fails, create a new store.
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
