//! The methods of the asynchronous `Store`. The blocking `Store` is built on the same methods.

#![expect(clippy::disallowed_types, reason = "`SystemTime` is a value of the API here; no clock is read")]

use super::{Election, HistoryPages, Lease, Lock, Range, Watch};
use crate::{
    Tls,
    entry::{LeaseInfo, Value},
    error::StoreError,
    history::{PastChange, unix_time},
    recipes::{Worker, run_recipe},
    reply::EncodedReply,
    transaction::{self, Committed, Compare, Executed, OperationResult, Transaction},
};
use bytes::Bytes;
use iosdb_core::{
    LeaseId, Nanos, Revision,
    client::{ClientOptions, ExecutionMode},
    message::ReadMode,
    service::{Access, Service, Watchable},
};
use iosdb_engine_client::{MemberErrors, parse_addresses};
use iosdb_store as store;
use iosdb_store::{
    ChangeQuery, ExecutionError, Keys, List, Operation, OperationReply, check, encode_list, is_truncated,
    recipes::{Recipe, Report, Target},
};
use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

/// The key-value store of one cluster. Clones are cheap, and share one session. Reads are linearizable by default.
///
/// The [module](super) explains what happens when a future is dropped.
#[derive(Clone, Debug)]
pub struct Store {
    backend: Backend,
    pub(super) timeout: Nanos,
    read_mode: ReadMode,
}

#[derive(Clone, Debug)]
enum Backend {
    Cluster(Arc<Worker>),
    State(Arc<store::Store>),
}

impl Store {
    /// Creates a client. `addresses` are the `host:port` of one or more members. The client connects on the first call.
    /// A request fails if it takes longer than `timeout`.
    ///
    /// # Errors
    /// Returns [`StoreError::Invalid`] if there is no address, or an address is invalid. Returns [`StoreError::Io`] if
    /// the operating system cannot provide a resource, such as the background thread.
    pub fn new(addresses: impl IntoIterator<Item: ToString>, timeout: Duration) -> Result<Self, StoreError> {
        Self::with_options(addresses, timeout, ClientOptions::default())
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
        Self::with_tls(addresses, timeout, options, None)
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
        let tls = tls.into();
        let addresses = parse_addresses(addresses, tls.is_some()).map_err(StoreError::Invalid)?;
        options.check().map_err(|error| StoreError::Invalid(error.to_string()))?;
        let backend = Backend::Cluster(Arc::new(Worker::start(&addresses, options, tls)?));
        Ok(Self { backend, timeout: timeout.into(), read_mode: ReadMode::default() })
    }

    /// Creates a client that reads `state` instead of a cluster, such as the state in a backup. Writes, watches and
    /// locks fail.
    pub fn from_state(state: store::Store) -> Self {
        Self { backend: Backend::State(Arc::new(state)), timeout: Nanos::ZERO, read_mode: ReadMode::default() }
    }

    /// Returns a clone that uses a different timeout for its requests.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout: timeout.into(), ..self.clone() }
    }

    /// Returns a clone that reads in another mode, for example without a quorum.
    #[must_use]
    pub fn with_read_mode(&self, read_mode: ReadMode) -> Self {
        Self { read_mode, ..self.clone() }
    }

    /// Reads a key. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Value>, StoreError> {
        self.call(Operation::get(key.as_ref()), |_, outcome| match outcome {
            OperationReply::Found(found) => Some(found.first().map(Value::from_pair)),
            _ => None,
        })
        .await
    }

    /// Writes a key and returns the revision of the write.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Revision, StoreError> {
        self.put_with_lease(key, value, LeaseId::NONE).await
    }

    /// Writes a key that is deleted when `lease` expires or is revoked. Returns the revision of the write.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed. The write is rejected with
    /// [`ExecutionError::LeaseNotFound`] if the lease no longer exists.
    pub async fn put_with_lease(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: LeaseId,
    ) -> Result<Revision, StoreError> {
        let put = Operation::put_with_lease(key.as_ref(), value.as_ref(), lease);
        self.call(put, |revision, outcome| matches!(outcome, OperationReply::Written { .. }).then_some(revision)).await
    }

    /// Writes a key if it does not exist. Returns whether the key was written.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed.
    pub async fn put_if_absent(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<bool, StoreError> {
        let put = Operation::put(key.as_ref(), value.as_ref());
        Ok(self.commit(&Transaction::new().when(Compare::absent(&key)).then(put)).await?.succeeded)
    }

    /// Writes a key if its value is `expected`. Returns whether the key was written.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed.
    pub async fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        expected: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<bool, StoreError> {
        let put = Operation::put(key.as_ref(), value.as_ref());
        Ok(self.commit(&Transaction::new().when(Compare::equals(&key, expected)).then(put)).await?.succeeded)
    }

    /// Deletes a key. Returns whether it existed.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, StoreError> {
        Ok(self.call(Operation::delete(key.as_ref()), deleted_count).await? > 0)
    }

    /// Adds `amount` to the key's value, which must be a decimal number, and returns the sum. A missing key counts
    /// as 0.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed. The write is rejected if the value is not a 64-bit decimal integer, or if
    /// the sum overflows.
    pub async fn increment(&self, key: impl AsRef<[u8]>, amount: i64) -> Result<i64, StoreError> {
        self.call(Operation::Increment { key: key.as_ref(), by: amount }, |_, outcome| match outcome {
            OperationReply::Number(sum) => Some(sum),
            _ => None,
        })
        .await
    }

    /// Executes a transaction atomically. A false condition is not an error: see [`Committed::succeeded`].
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed. The transaction is rejected with
    /// [`ExecutionError::TooLarge`] if the data that it reads does not fit into one
    /// reply.
    pub async fn commit(&self, transaction: &Transaction) -> Result<Committed, StoreError> {
        match self.execute(transaction.operation()).await?.result {
            OperationResult::Nested(committed) => Ok(committed),
            _ => Err(StoreError::UnexpectedReply),
        }
    }

    /// Executes one operation, and returns its result with the revision.
    ///
    /// # Errors
    /// Fails like [`Store::commit`]. In particular, the data that the operation reads must fit into one reply.
    pub async fn execute(&self, operation: impl Into<transaction::Operation>) -> Result<Executed, StoreError> {
        let request = Bytes::from(operation.into());
        let reply = self.send(request.clone()).await?;
        let [OperationReply::Lease { lease, rest: Some(rest), .. }] = reply.outcomes()?[..] else {
            return complete_result(&request, &reply);
        };
        let mut executed = reply.executed()?;
        let OperationResult::Lease(info) = &mut executed.result else { return Err(StoreError::UnexpectedReply) };
        info.keys.extend(Range::new(self.clone(), rest).at(reply.revision).keys_of(lease).await?);
        Ok(executed)
    }

    /// Executes operations concurrently, each as a separate request, so the group is not atomic. Returns their results
    /// in the same order. Each can fail like [`Store::execute`].
    pub async fn execute_all(&self, operations: Vec<transaction::Operation>) -> Vec<Result<Executed, StoreError>> {
        let start = |request: Bytes| (self.start(request.clone()), request);
        let calls: Vec<_> = operations.into_iter().map(Bytes::from).map(start).collect();
        let mut results = Vec::new();
        for (call, request) in calls {
            results.push(async { complete_result(&request, &call?.await?) }.await);
        }
        results
    }

    /// Sends a request that the crate `iosdb-store` has encoded, such as a line of text commands or a step of an undo.
    ///
    /// # Errors
    /// Returns [`StoreError::Invalid`] if `request` is malformed. Also fails if no member accepts the request or
    /// responds in time. If the store rejects the request while executing it, [`EncodedReply::outcomes`] returns that
    /// error.
    pub async fn send(&self, request: impl Into<Bytes>) -> Result<EncodedReply, StoreError> {
        self.start(request.into())?.await
    }

    /// Selects one key, the keys between two bounds, or all keys from a given key onward.
    pub fn select(&self, keys: Keys<'_>) -> Range {
        Range::new(self.clone(), keys)
    }

    /// Selects the keys that begin with `prefix`, to read, count or delete them.
    pub fn range(&self, prefix: impl AsRef<[u8]>) -> Range {
        self.select(Keys::with_prefix(prefix.as_ref(), b"", &mut Vec::new()))
    }

    /// Selects the keys from `first` up to, but not including, `end`.
    pub fn between(&self, first: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Range {
        self.select(Keys::Between(first.as_ref(), end.as_ref()))
    }

    /// Watches the keys that begin with `prefix`, from the first change after this call. To miss no change, start the
    /// watch first and then read the keys.
    ///
    /// # Errors
    /// This call reads the current revision, so it can fail like [`Store::get`]. It also fails if the store was created
    /// without a cluster.
    pub async fn watch(&self, prefix: impl AsRef<[u8]>) -> Result<Watch, StoreError> {
        let count = Operation::count(Keys::One(prefix.as_ref()));
        let current = self.call(count, |revision, _| Some(revision)).await?;
        self.watch_from(prefix, current.next())
    }

    /// Watches the keys that begin with `prefix`, starting with the changes made at `revision`.
    ///
    /// # Errors
    /// Fails if the store is closed, or was created without a cluster. Errors from the cluster, such as a compacted
    /// `revision`, are returned by the watch itself.
    pub fn watch_from(&self, prefix: impl AsRef<[u8]>, revision: Revision) -> Result<Watch, StoreError> {
        self.range(prefix).watch_from(revision)
    }

    /// Reads past changes page by page.
    pub fn changes<'k>(&self, query: ChangeQuery<'k>) -> HistoryPages<'k> {
        HistoryPages { store: self.clone(), next: Some(query) }
    }

    /// Returns the last `limit` changes of a key, newest first. The key's last write is available even after a
    /// compaction.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read.
    pub async fn history(&self, key: impl AsRef<[u8]>, limit: u32) -> Result<Vec<PastChange>, StoreError> {
        self.select(Keys::One(key.as_ref())).limit(limit).history().await
    }

    /// Returns the revision that the store had at `time`.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read. The read is rejected with
    /// [`ExecutionError::TimeTooOld`] if the history does not reach back to `time`,
    /// and with [`ExecutionError::DoubtfulTime`] if a wrong clock has made `time`
    /// ambiguous.
    pub async fn revision_at(&self, time: SystemTime) -> Result<Revision, StoreError> {
        self.call(Operation::RevisionAt { time: unix_time(time) }, |_, outcome| match outcome {
            OperationReply::Number(revision) => Some(Revision(revision.cast_unsigned())),
            _ => None,
        })
        .await
    }

    /// Discards the history before a revision. That history can no longer be read or watched.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed.
    pub async fn compact(&self, revision: Revision) -> Result<(), StoreError> {
        self.call(Operation::Compact { revision }, expect_done).await
    }

    /// Creates a lease that expires if it is not refreshed for `ttl`. The minimum `ttl` is 100 ms.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed.
    pub async fn grant(&self, ttl: Duration) -> Result<LeaseId, StoreError> {
        self.call(Operation::Grant { lease: LeaseId::NONE, ttl: ttl.into() }, |_, outcome| match outcome {
            OperationReply::Granted { lease, .. } => Some(lease),
            _ => None,
        })
        .await
    }

    /// Resets the time to live of a lease. Returns `false` if the lease has expired or was revoked.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed.
    pub async fn refresh(&self, lease: LeaseId) -> Result<bool, StoreError> {
        Ok(self.refresh_all(&[lease]).await?[0].is_some())
    }

    /// Refreshes many leases, up to 10,000 per request. Returns the time to live of each lease, or `None` for a lease
    /// that has expired or was revoked.
    ///
    /// # Errors
    /// Fails like [`Store::refresh`]. The leases of earlier requests stay refreshed.
    pub async fn refresh_all(&self, leases: &[LeaseId]) -> Result<Vec<Option<Duration>>, StoreError> {
        // A request of this size still has priority under overload.
        const LEASES_PER_REQUEST: usize = 10_000;
        let mut ttls = Vec::new();
        for part in leases.chunks(LEASES_PER_REQUEST) {
            ttls.extend(self.refresh_together(part).await?);
        }
        Ok(ttls)
    }

    async fn refresh_together(&self, leases: &[LeaseId]) -> Result<Vec<Option<Duration>>, StoreError> {
        let request = Bytes::from(encode_list(&[Operation::Refresh { leases: List::new(&encode_list(leases)) }]));
        let mut reply = self.send(request.clone()).await?;
        // Refreshing twice does no harm, so a request whose results were lost is simply repeated.
        while reply.has_lost_results() {
            reply = self.send(request.clone()).await?;
        }
        match reply.outcome()? {
            OperationReply::Refreshed(ttls) if ttls.items().count() == leases.len() => {
                Ok(ttls.items().map(|ttl| (ttl > Nanos::ZERO).then(|| ttl.into())).collect())
            }
            _ => Err(StoreError::UnexpectedReply),
        }
    }

    /// Revokes a lease and deletes its keys. Returns `false` if the lease had already expired or been revoked.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed.
    pub async fn revoke(&self, lease: LeaseId) -> Result<bool, StoreError> {
        Ok(none_if_lease_not_found(self.call(Operation::Revoke { lease }, expect_done).await)?.is_some())
    }

    /// Returns the time to live, the remaining time and the keys of a lease, or `None` if the lease does not exist.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read.
    pub async fn lease(&self, lease: LeaseId) -> Result<Option<LeaseInfo>, StoreError> {
        match none_if_lease_not_found(self.execute(Operation::ShowLease { lease, keys: true }).await)? {
            Some(Executed { result: OperationResult::Lease(info), .. }) => Ok(Some(info)),
            Some(_) => Err(StoreError::UnexpectedReply),
            None => Ok(None),
        }
    }

    /// Returns the ids of all leases, in ascending order.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read.
    pub async fn leases(&self) -> Result<Vec<LeaseId>, StoreError> {
        let mut ids = Vec::new();
        let mut next = Some(LeaseId::NONE);
        while let Some(from) = next {
            let reply = self.send(encode_list(&[Operation::Leases { from }])).await?;
            let OperationReply::Leases { leases, more } = reply.outcome()? else {
                return Err(StoreError::UnexpectedReply);
            };
            ids.extend(leases.items());
            next = leases.items().last().filter(|_| more).and_then(|last| last.0.checked_add(1)).map(LeaseId);
        }
        Ok(ids)
    }

    /// Creates a lease and keeps it alive until the returned value is dropped. If this process dies, the lease and its
    /// keys remain for `ttl`. The minimum `ttl` is 100 ms.
    ///
    /// # Errors
    /// Returns [`StoreError::NotObtained`] if the cluster does not grant the lease within the store's timeout.
    pub async fn grant_with_keep_alive(&self, ttl: Duration) -> Result<Lease, StoreError> {
        Ok(Lease::acquire(self, None, ttl.into(), self.timeout).await?.0)
    }

    /// Returns a handle for the lock with this name. Call [`Lock::acquire`] to take the lock. `ios lock` and
    /// `etcdctl lock` take the same locks.
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        self.semaphore(name, 1)
    }

    /// Returns a handle for a lock with up to `permits` holders at a time. `permits` must be from 1 to 1000, and all
    /// clients must pass the same value.
    pub fn semaphore(&self, name: impl AsRef<[u8]>, permits: u32) -> Lock {
        Lock::new(self.clone(), Target::semaphore(name.as_ref().to_vec(), permits))
    }

    /// Returns a handle for the election with this name. `ios elect` and `etcdctl elect` take part in the same
    /// elections.
    pub fn election(&self, name: impl AsRef<[u8]>) -> Election {
        Election(self.lock(name))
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
        run_recipe(self.worker()?, make, on_report).map(drop)
    }

    /// Whether a different cluster seems to respond at the addresses now, as after a restore. In that case, watches and
    /// locks wait forever for their original cluster. If this returns `true`, try a read. If the read fails, create a
    /// new `Store`.
    pub fn seems_replaced(&self) -> bool {
        self.worker().is_ok_and(|worker| worker.seems_replaced())
    }

    /// The addresses that had no connection when a call last failed. They often explain a timeout.
    pub fn connection_errors(&self) -> MemberErrors {
        self.worker().map(|worker| worker.connection_errors()).unwrap_or_default()
    }

    /// Finishes the requests of all clones, releases their locks and kept-alive leases, and ends the
    /// session. This takes at most the store's timeout. Later calls fail.
    ///
    /// The same happens in the background once all clones, guards and watches are dropped, unless the process exits
    /// first.
    pub async fn close(self) {
        if let Backend::Cluster(worker) = &self.backend {
            worker.close(self.timeout).await;
        }
    }

    /// Executes one operation. `convert` returns `None` for a reply that does not match the operation.
    pub(super) async fn call<T>(
        &self,
        operation: Operation<'_>,
        convert: impl FnOnce(Revision, OperationReply<'_>) -> Option<T>,
    ) -> Result<T, StoreError> {
        let reply = self.send(encode_list(&[operation])).await?;
        convert(reply.revision, reply.outcome()?).ok_or(StoreError::UnexpectedReply)
    }

    pub(super) fn worker(&self) -> Result<&Arc<Worker>, StoreError> {
        match &self.backend {
            Backend::Cluster(worker) => Ok(worker),
            Backend::State(_) => Err(StoreError::Invalid("a store without a cluster can only be read".to_owned())),
        }
    }

    /// Sends a request immediately, even if the returned future is not polled. The future waits for the reply.
    fn start(&self, request: Bytes) -> Result<impl Future<Output = Result<EncodedReply, StoreError>>, StoreError> {
        enum Started<F> {
            Replied(EncodedReply),
            Sent(F),
        }
        let access = check(&request).map_err(|error| StoreError::Invalid(error.to_string()))?;
        let started = if let (Backend::State(state), Access::Read) = (&self.backend, access) {
            let mut reply = Vec::new();
            state.query(&request, &mut reply);
            Started::Replied(EncodedReply { revision: state.revision(), reply: reply.into() })
        } else {
            let mode = if access == Access::Read { ExecutionMode::Read(self.read_mode) } else { ExecutionMode::Write };
            Started::Sent(self.worker()?.call(mode, request, self.timeout))
        };
        Ok(async {
            match started {
                Started::Replied(encoded) => Ok(encoded),
                Started::Sent(call) => EncodedReply::of(call.await?),
            }
        })
    }
}

pub(super) fn deleted_count(_: Revision, outcome: OperationReply<'_>) -> Option<u64> {
    let OperationReply::Deleted(found) = outcome else { return None };
    Some(found.count)
}

fn expect_done(_: Revision, outcome: OperationReply<'_>) -> Option<()> {
    (outcome == OperationReply::Done).then_some(())
}

fn none_if_lease_not_found<T>(result: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match result {
        Err(StoreError::Refused(ExecutionError::LeaseNotFound(_))) => Ok(None),
        result => result.map(Some),
    }
}

/// Decodes the reply to one operation. Fails if a range did not fit into the reply.
fn complete_result(request: &[u8], reply: &EncodedReply) -> Result<Executed, StoreError> {
    if is_truncated(List::new(request), &reply.outcomes()?) {
        return Err(StoreError::Refused(ExecutionError::TooLarge));
    }
    reply.executed()
}
