//! The methods of the asynchronous `Store`. The blocking `Store` is built on the same methods.

#![expect(clippy::disallowed_types, reason = "`SystemTime` is a value of the API here; no clock is read")]

use super::{Election, Lease, Lock, Watch};
use crate::{
    Tls,
    addresses::parse_addresses,
    entry::{Entry, LeaseInfo, Value, entries},
    error::StoreError,
    history::PastChange,
    transaction::{Committed, Compare, Transaction},
    worker::Worker,
};
use bytes::Bytes;
use iosdb_core::{
    LeaseId, Revision, Span, UnixTime,
    client::{self, ClientOptions},
};
use iosdb_store as store;
use iosdb_store::{
    ChangeQuery, ExecutionError, Found, Keys, List, Operation, OperationReply, Part, Reply, check, encode_list,
    is_truncated, next_page,
    recipes::{Recipe, Report, Target},
};
use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

/// The key-value store of one cluster. Clones are cheap, and share one session. Reads are linearizable.
///
/// The [module](super) explains what happens when a future is dropped.
#[derive(Clone, Debug)]
pub struct Store {
    pub(super) worker: Arc<Worker>,
    pub(super) timeout: Span,
}

impl Store {
    /// Creates a client. `addresses` are the `host:port` of one or more members. The client connects on the first call.
    /// A request fails if it takes longer than `timeout`.
    pub fn new(addresses: impl IntoIterator<Item: ToString>, timeout: Duration) -> Result<Self, StoreError> {
        Self::with_options(addresses, timeout, ClientOptions::default())
    }

    /// Like [`Store::new`], but with custom limits and retry intervals.
    pub fn with_options(
        addresses: impl IntoIterator<Item: ToString>,
        timeout: Duration,
        options: ClientOptions,
    ) -> Result<Self, StoreError> {
        Self::with_tls(addresses, timeout, options, None)
    }

    /// Like [`Store::with_options`]. With `tls`, every connection uses TLS, and an address may begin with `https://`.
    pub fn with_tls(
        addresses: impl IntoIterator<Item: ToString>,
        timeout: Duration,
        options: ClientOptions,
        tls: impl Into<Option<Tls>>,
    ) -> Result<Self, StoreError> {
        let tls = tls.into();
        let addresses = parse_addresses(addresses, tls.is_some()).map_err(StoreError::Invalid)?;
        options.check().map_err(|error| StoreError::Invalid(error.to_string()))?;
        Ok(Self { worker: Arc::new(Worker::start(&addresses, options, tls)?), timeout: timeout.into() })
    }

    /// Returns a clone that uses a different timeout for its requests.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { worker: self.worker.clone(), timeout: timeout.into() }
    }

    /// Reads a key. Returns `None` if it does not exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Value>, StoreError> {
        self.execute(Operation::get(key.as_ref()), |_, outcome| match outcome {
            OperationReply::Found(found) => Some(found.first().map(Value::from_pair)),
            _ => None,
        })
        .await
    }

    /// Writes a key and returns the revision of the write.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Revision, StoreError> {
        self.put_with_lease(key, value, LeaseId::NONE).await
    }

    /// Writes a key that is deleted when the lease ends.
    pub async fn put_with_lease(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: LeaseId,
    ) -> Result<Revision, StoreError> {
        let put = Operation::put_with_lease(key.as_ref(), value.as_ref(), lease);
        self.execute(put, |revision, outcome| matches!(outcome, OperationReply::Written { .. }).then_some(revision))
            .await
    }

    /// Writes a key if it does not exist. Returns whether the key was written.
    pub async fn put_if_absent(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<bool, StoreError> {
        let put = Operation::put(key.as_ref(), value.as_ref());
        Ok(self.commit(&Transaction::new().when(Compare::absent(&key)).then(put)).await?.succeeded)
    }

    /// Writes a key if its value is `expected`. Returns whether the key was written.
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
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, StoreError> {
        Ok(self.execute(Operation::delete(key.as_ref()), deleted_count).await? > 0)
    }

    /// Adds `by` to the key's value, which must be a decimal number, and returns the sum. A missing key counts as 0.
    pub async fn increment(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64, StoreError> {
        self.execute(Operation::Increment { key: key.as_ref(), by }, |_, outcome| match outcome {
            OperationReply::Number(sum) => Some(sum),
            _ => None,
        })
        .await
    }

    /// Executes a transaction atomically. It is refused with [`ExecutionError::TooLarge`] if the data that it reads
    /// does not fit into one reply.
    pub async fn commit(&self, transaction: &Transaction) -> Result<Committed, StoreError> {
        let request = Bytes::from(encode_list(&[transaction.operation()]));
        let (revision, reply) = self.send(request.clone()).await?;
        let outcome = decode(&reply)?;
        if is_truncated(List::new(&request), std::slice::from_ref(&outcome)) {
            return Err(StoreError::Refused(ExecutionError::TooLarge));
        }
        Committed::from_reply(revision, &outcome).ok_or(StoreError::UnexpectedReply)
    }

    /// Selects the keys that begin with `prefix`, to read, count or delete them.
    pub fn range(&self, prefix: impl AsRef<[u8]>) -> Range {
        let mut end = Vec::new();
        let is_bounded = matches!(Keys::with_prefix(prefix.as_ref(), b"", &mut end), Keys::Between(..));
        Range { end: is_bounded.then_some(end), ..self.between(prefix, "") }
    }

    /// Selects the keys from `first` up to, but not including, `end`.
    pub fn between(&self, first: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Range {
        let (first, end) = (first.as_ref().to_vec(), Some(end.as_ref().to_vec()));
        Range { store: self.clone(), first, end, at: Revision(0), limit: u32::MAX }
    }

    /// Watches the keys that begin with `prefix`, from the first change after this call. To miss no change, call this
    /// first and then read the keys.
    pub async fn watch(&self, prefix: impl AsRef<[u8]>) -> Result<Watch, StoreError> {
        let count = Operation::count(Keys::One(prefix.as_ref()));
        let current = self.execute(count, |revision, _| Some(revision)).await?;
        self.watch_from(prefix, current.next())
    }

    /// Watches the keys that begin with `prefix`, starting with the changes made at `revision`.
    pub fn watch_from(&self, prefix: impl AsRef<[u8]>, revision: Revision) -> Result<Watch, StoreError> {
        let request = store::Watch::new(Keys::with_prefix(prefix.as_ref(), b"", &mut Vec::new())).to_bytes();
        Watch::start(self.worker.clone(), request, revision)
    }

    /// The last `limit` changes of a key, newest first. A compaction does not remove the key's last write.
    pub async fn history(&self, key: impl AsRef<[u8]>, limit: u32) -> Result<Vec<PastChange>, StoreError> {
        self.read_history(ChangeQuery { limit, ..ChangeQuery::new(Keys::One(key.as_ref())) }).await
    }

    /// The revision that the store had at `time`. The request is refused with `TimeTooOld` if the history does not
    /// reach back so far.
    pub async fn revision_at(&self, time: SystemTime) -> Result<Revision, StoreError> {
        let time = UnixTime::from_nanos(Span::from(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()).0);
        self.execute(Operation::RevisionAt { time }, |_, outcome| match outcome {
            OperationReply::Number(revision) => Some(Revision(revision.cast_unsigned())),
            _ => None,
        })
        .await
    }

    /// Discards the history before a revision. That history can no longer be read or watched.
    pub async fn compact(&self, revision: Revision) -> Result<(), StoreError> {
        self.execute(Operation::Compact { revision }, expect_done).await
    }

    /// Creates a lease that expires if it is not refreshed for `ttl`. The minimum `ttl` is 100 ms.
    pub async fn grant(&self, ttl: Duration) -> Result<LeaseId, StoreError> {
        self.execute(Operation::Grant { lease: LeaseId::NONE, ttl: ttl.into() }, |_, outcome| match outcome {
            OperationReply::Granted { lease, .. } => Some(lease),
            _ => None,
        })
        .await
    }

    /// Resets the time to live of a lease. Returns false if the lease has ended.
    pub async fn refresh(&self, lease: LeaseId) -> Result<bool, StoreError> {
        let leases = encode_list(&[lease]);
        self.execute(Operation::Refresh { leases: List::new(&leases) }, |_, outcome| match outcome {
            OperationReply::Refreshed(ttls) => ttls.items().next().map(|ttl| ttl > Span::ZERO),
            _ => None,
        })
        .await
    }

    /// Ends a lease and deletes its keys. Returns false if the lease had already ended.
    pub async fn revoke(&self, lease: LeaseId) -> Result<bool, StoreError> {
        Ok(none_if_lease_not_found(self.execute(Operation::Revoke { lease }, expect_done).await)?.is_some())
    }

    /// The time to live, the remaining time and the keys of a lease, or `None` if it has ended.
    pub async fn lease(&self, lease: LeaseId) -> Result<Option<LeaseInfo>, StoreError> {
        let info = self.execute(Operation::ShowLease { lease, keys: true }, |_, outcome| {
            let OperationReply::Lease { ttl, left, keys, .. } = outcome else { return None };
            Some(LeaseInfo { ttl: ttl.into(), remaining: left.into(), keys: keys.items().map(Vec::from).collect() })
        });
        none_if_lease_not_found(info.await)
    }

    /// Creates a lease and keeps it alive until the returned value is dropped. If this process dies, the lease and its
    /// keys remain for `ttl`. The minimum `ttl` is 100 ms.
    pub async fn grant_with_keep_alive(&self, ttl: Duration) -> Result<Lease, StoreError> {
        Ok(Lease::acquire(self, None, ttl.into(), self.timeout).await?.0)
    }

    /// The lock with this name. `ios lock` and `etcdctl lock` take the same locks.
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        self.semaphore(name, 1)
    }

    /// A lock with up to `permits` holders at a time. `permits` must be from 1 to 1000, and all clients must pass the
    /// same value.
    pub fn semaphore(&self, name: impl AsRef<[u8]>, permits: u32) -> Lock {
        Lock::new(self.clone(), Target::semaphore(name.as_ref().to_vec(), permits))
    }

    /// The election with this name. `ios elect` and `etcdctl elect` take part in the same elections.
    pub fn election(&self, name: impl AsRef<[u8]>) -> Election {
        Election(self.lock(name))
    }

    /// Runs a recipe until it finishes or the store closes. A recipe is a state machine from the crate `iosdb-store`,
    /// for example one that holds a lock. `make` builds the recipe from a random seed. `on_report` runs on the
    /// background thread, so it must not block.
    pub fn run_recipe<R: Recipe + Send + 'static>(
        &self,
        make: impl FnOnce(u64) -> R,
        on_report: impl FnMut(Report) + Send + 'static,
    ) -> Result<(), StoreError> {
        self.worker.run_recipe(make, on_report).map(drop)
    }

    /// Whether a different cluster seems to answer at the addresses now, as after a restore. In that case, watches and
    /// locks wait forever for their original cluster. If this returns `true`, try a read. If the read fails, create a
    /// new `Store`.
    pub fn seems_replaced(&self) -> bool {
        self.worker.seems_replaced()
    }

    /// Finishes the requests of all clones, releases their locks and kept-alive leases, and ends the
    /// session. This takes at most the store's timeout. Later calls fail.
    ///
    /// The same happens in the background once all clones, guards and watches are dropped, unless the process exits
    /// first.
    pub async fn close(self) {
        self.worker.close(self.timeout).await;
    }

    /// Executes one operation. `convert` returns `None` for a reply that does not match the operation.
    pub(super) async fn execute<T>(
        &self,
        operation: Operation<'_>,
        convert: impl FnOnce(Revision, OperationReply<'_>) -> Option<T>,
    ) -> Result<T, StoreError> {
        let (revision, reply) = self.send(encode_list(&[operation]).into()).await?;
        convert(revision, decode(&reply)?).ok_or(StoreError::UnexpectedReply)
    }

    async fn read_history(&self, query: ChangeQuery<'_>) -> Result<Vec<PastChange>, StoreError> {
        let (mut changes, mut cursor) = (Vec::new(), None);
        loop {
            let limit = query.limit - changes.len() as u32;
            let read = Operation::Changes(ChangeQuery { newest_first: true, cursor, limit, ..query });
            let (_, reply) = self.send(encode_list(&[read]).into()).await?;
            let OperationReply::Changes(page) = decode(&reply)? else { return Err(StoreError::UnexpectedReply) };
            changes.extend(page.changes.items().map(PastChange::of));
            cursor = page.cursor;
            if cursor.is_none() || changes.len() >= query.limit as usize {
                return Ok(changes);
            }
        }
    }

    async fn send(&self, request: Bytes) -> Result<(Revision, Bytes), StoreError> {
        let access = check(&request).map_err(|error| StoreError::Invalid(error.to_string()))?;
        match self.worker.call(access.into(), request, self.timeout).await? {
            client::Outcome::Done { revision, reply } => Ok((revision, reply)),
            client::Outcome::NotDone { why } => Err(StoreError::NotDone(why)),
            client::Outcome::Unknown { why } => Err(StoreError::Unknown(why)),
        }
    }
}

/// A range of keys. A large result takes several requests, which all read the same revision.
#[derive(Clone, Debug)]
#[must_use = "`entries`, `keys`, `count` or `delete` sends the request"]
pub struct Range {
    store: Store,
    first: Vec<u8>,
    end: Option<Vec<u8>>,
    /// Zero means the current revision.
    at: Revision,
    limit: u32,
}

impl Range {
    /// Reads the keys as they were at this revision.
    pub fn at(self, revision: Revision) -> Self {
        Self { at: revision, ..self }
    }

    /// Reads or deletes only the first `limit` keys, in key order.
    pub fn limit(self, limit: u32) -> Self {
        Self { limit, ..self }
    }

    /// Reads keys and values, in the order of the keys.
    pub async fn entries(self) -> Result<Vec<Entry>, StoreError> {
        let mut all = Vec::new();
        self.read_pages(Part::Entries, |found| all.extend(entries(found))).await?;
        Ok(all)
    }

    /// Reads the keys, in order.
    pub async fn keys(self) -> Result<Vec<Vec<u8>>, StoreError> {
        let mut keys = Vec::new();
        self.read_pages(Part::Keys, |found| keys.extend(found.pairs.items().map(|pair| pair.key.to_vec()))).await?;
        Ok(keys)
    }

    /// Reads the changes of the keys, newest first. [`Range::at`] sets the newest revision to include, and
    /// [`Range::limit`] sets the maximum number of changes.
    pub async fn history(self) -> Result<Vec<PastChange>, StoreError> {
        let last = if self.at == Revision(0) { Revision(u64::MAX) } else { self.at };
        self.store.read_history(ChangeQuery { last, limit: self.limit, ..ChangeQuery::new(self.bounds()) }).await
    }

    /// Counts the keys.
    pub async fn count(self) -> Result<u64, StoreError> {
        let mut count = 0;
        self.read_pages(Part::Count, |found| count += found.count).await?;
        Ok(count)
    }

    /// Deletes the keys atomically, and returns their number.
    pub async fn delete(self) -> Result<u64, StoreError> {
        if self.at != Revision(0) {
            return Err(StoreError::Invalid("keys cannot be deleted at a past revision; leave out `at`".to_owned()));
        }
        let delete = Operation::Delete { keys: self.bounds(), limit: self.limit, previous: false };
        self.store.execute(delete, deleted_count).await
    }

    fn bounds(&self) -> Keys<'_> {
        self.end.as_ref().map_or(Keys::From(&self.first), |end| Keys::Between(&self.first, end))
    }

    async fn read_pages(&self, part: Part, mut on_page: impl FnMut(&Found<'_>)) -> Result<(), StoreError> {
        let range = store::Range { at: self.at, limit: self.limit, part, ..store::Range::new(self.bounds()) };
        let (mut next, mut first_revision) = (Some(Bytes::from(encode_list(&[Operation::Range(range)]))), None);
        while let Some(request) = next {
            let (revision, reply) = self.store.send(request.clone()).await?;
            let OperationReply::Found(found) = decode(&reply)? else { return Err(StoreError::UnexpectedReply) };
            on_page(&found);
            next = next_page(&request, *first_revision.get_or_insert(revision), &reply);
        }
        Ok(())
    }
}

fn deleted_count(_: Revision, outcome: OperationReply<'_>) -> Option<u64> {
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

/// Decodes the reply to a request with one operation.
fn decode(reply: &[u8]) -> Result<OperationReply<'_>, StoreError> {
    match Reply::decode(reply) {
        Ok(Reply::Outcomes(mut outcomes)) if outcomes.len() == 1 => Ok(outcomes.remove(0)),
        Ok(Reply::Refused(problem)) => Err(StoreError::Refused(problem)),
        Ok(Reply::Brief(brief)) => Err(StoreError::ReplyLost(brief)),
        _ => Err(StoreError::UnexpectedReply),
    }
}
