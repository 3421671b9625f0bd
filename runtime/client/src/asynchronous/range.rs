//! Ranges of keys, and reads that take several requests.

use super::{Store, Watch, store::deleted_count};
use crate::{
    entry::{Entry, Page, entries},
    error::StoreError,
    history::{HistoryPage, PastChange},
    reply::EncodedReply,
};
use bytes::Bytes;
use iosdb_core::Revision;
use iosdb_store::{self as store, ChangeQuery, Keys, Operation, OperationReply, Part, encode_list, next_page};

/// A range of keys. A large result takes several requests, which all read the same revision.
#[derive(Clone, Debug)]
#[must_use = "`entries`, `keys`, `count` or `delete` sends the request"]
pub struct Range {
    store: Store,
    first: Vec<u8>,
    end: End,
    /// Zero means the current revision.
    at: Revision,
    limit: u32,
    previous: bool,
}

#[derive(Clone, Debug)]
enum End {
    AfterFirst,
    Before(Vec<u8>),
    Unbounded,
}

impl Range {
    pub(super) fn new(store: Store, keys: Keys<'_>) -> Self {
        let end = match keys {
            Keys::One(_) => End::AfterFirst,
            Keys::Between(_, end) => End::Before(end.to_vec()),
            Keys::From(_) => End::Unbounded,
        };
        Self { store, first: keys.first().to_vec(), end, at: Revision(0), limit: u32::MAX, previous: false }
    }

    /// Reads the keys as they were at this revision.
    pub fn at(self, revision: Revision) -> Self {
        Self { at: revision, ..self }
    }

    /// Reads or deletes only the first `limit` keys, in key order.
    pub fn limit(self, limit: u32) -> Self {
        Self { limit, ..self }
    }

    /// Sets whether a watch also reports the value before each change. The default is `false`.
    pub fn previous_values(self, previous: bool) -> Self {
        Self { previous, ..self }
    }

    /// Watches the keys, starting with the changes made at `revision`. `at` and `limit` do not apply.
    ///
    /// # Errors
    /// Fails if the store is closed, or was created without a cluster. Errors from the cluster, such as a compacted
    /// `revision`, are returned by the watch itself.
    pub fn watch_from(self, revision: Revision) -> Result<Watch, StoreError> {
        let request = store::Watch { previous: self.previous, ..store::Watch::new(self.bounds()) };
        Watch::start(self.store.worker()?.clone(), request.to_bytes(), revision)
    }

    /// Reads the range one request at a time, so that it need not fit into memory. `part` selects whether the pages
    /// contain entries, only keys, or only counts.
    pub fn pages(self, part: Part) -> Pages {
        let range = store::Range { at: self.at, limit: self.limit, part, ..store::Range::new(self.bounds()) };
        Pages { next: Some(encode_list(&[Operation::Range(range)]).into()), revision: self.at, store: self.store }
    }

    /// Reads keys and values, in the order of the keys.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read. A read at a compacted or
    /// future revision is rejected.
    pub async fn entries(self) -> Result<Vec<Entry>, StoreError> {
        let mut all = Vec::new();
        self.read_pages(Part::Entries, |page| all.extend(page.entries)).await?;
        Ok(all)
    }

    /// Reads the keys, in order.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read. A read at a compacted or
    /// future revision is rejected.
    pub async fn keys(self) -> Result<Vec<Vec<u8>>, StoreError> {
        let mut keys = Vec::new();
        self.read_pages(Part::Keys, |page| keys.extend(page.entries.into_iter().map(|(key, _)| key))).await?;
        Ok(keys)
    }

    pub(super) async fn keys_of(self, lease: iosdb_core::LeaseId) -> Result<Vec<Vec<u8>>, StoreError> {
        let mut keys = Vec::new();
        let key_of = |(key, value): Entry| (value.metadata().lease == lease).then_some(key);
        self.read_pages(Part::Keys, |page| keys.extend(page.entries.into_iter().filter_map(key_of))).await?;
        Ok(keys)
    }

    /// Reads the changes of the keys, newest first. [`Range::at`] sets the newest revision to include, and
    /// [`Range::limit`] sets the maximum number of changes.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read.
    pub async fn history(self) -> Result<Vec<PastChange>, StoreError> {
        let last = if self.at == Revision(0) { Revision(u64::MAX) } else { self.at };
        let query = ChangeQuery { last, limit: self.limit, newest_first: true, ..ChangeQuery::new(self.bounds()) };
        let mut pages = self.store.changes(query);
        let mut changes = Vec::new();
        while let Some(page) = pages.next().await {
            changes.extend(page?.changes);
        }
        Ok(changes)
    }

    /// Counts the keys.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the read. A read at a compacted or
    /// future revision is rejected.
    pub async fn count(self) -> Result<u64, StoreError> {
        let mut count = 0;
        self.read_pages(Part::Count, |page| count += page.count).await?;
        Ok(count)
    }

    /// Deletes any number of keys, at most `batch_keys` per request. Each request is atomic, but the whole deletion is
    /// not. After each request, `on_batch` is called with the number of deleted keys and the revision. Returns the last
    /// revision.
    ///
    /// # Errors
    /// Returns [`StoreError::Invalid`] if `batch_keys` is zero, or if [`Range::at`] or [`Range::limit`] was set.
    /// Otherwise fails like [`Range::delete`], and the keys of earlier requests stay deleted.
    pub async fn delete_in_batches(
        self,
        batch_keys: u32,
        mut on_batch: impl FnMut(u64, Revision),
    ) -> Result<Revision, StoreError> {
        if batch_keys == 0 || self.limit != u32::MAX {
            return Err(StoreError::Invalid("batches need at least one key, and a range without `limit`".to_owned()));
        }
        let batch = self.limit(batch_keys);
        loop {
            let reply = batch.store.send(encode_list(&[batch.deletion()?])).await?;
            let (count, more) = deleted_in(&reply, batch_keys)?;
            on_batch(count, reply.revision);
            if !more {
                return Ok(reply.revision);
            }
        }
    }

    /// Deletes the keys atomically, and returns their number.
    ///
    /// # Errors
    /// Fails if the cluster does not respond within the store's timeout, or rejects the write. [`StoreError::effect`]
    /// says whether the write was executed. Returns [`StoreError::Invalid`] if [`Range::at`] was set. If there are too
    /// many keys for one request, use [`Range::delete_in_batches`].
    pub async fn delete(self) -> Result<u64, StoreError> {
        self.store.call(self.deletion()?, deleted_count).await
    }

    fn deletion(&self) -> Result<Operation<'_>, StoreError> {
        if self.at != Revision(0) {
            return Err(StoreError::Invalid("keys cannot be deleted at a past revision; leave out `at`".to_owned()));
        }
        Ok(Operation::Delete { keys: self.bounds(), limit: self.limit, previous: false })
    }

    fn bounds(&self) -> Keys<'_> {
        match &self.end {
            End::AfterFirst => Keys::One(&self.first),
            End::Before(end) => Keys::Between(&self.first, end),
            End::Unbounded => Keys::From(&self.first),
        }
    }

    async fn read_pages(self, part: Part, mut on_page: impl FnMut(Page)) -> Result<(), StoreError> {
        let mut pages = self.pages(part);
        while let Some(page) = pages.next().await {
            on_page(page?);
        }
        Ok(())
    }
}

/// The number of keys that a request with this `limit` has deleted, and whether more keys remain.
fn deleted_in(reply: &EncodedReply, limit: u32) -> Result<(u64, bool), StoreError> {
    if reply.has_lost_results() {
        // The reply to a retry lacks its results only if they were too large for the reply cache. The reply to a delete
        // is that large only if it holds the key at which to continue. So the request must have deleted the maximum
        // number of keys.
        return Ok((limit.into(), true));
    }
    let OperationReply::Deleted(found) = reply.outcome()? else { return Err(StoreError::UnexpectedReply) };
    Ok((found.count, found.more))
}

/// The pages of a range. There is at least one, and none follows an error.
#[derive(Debug)]
pub struct Pages {
    store: Store,
    next: Option<Bytes>,
    /// Zero until the first page arrives, unless the range names a revision.
    revision: Revision,
}

impl Pages {
    /// Reads the next page. Returns `None` after the last page or an error. Dropping the future loses no page.
    ///
    /// # Errors
    /// Fails like [`Range::entries`].
    pub async fn next(&mut self) -> Option<Result<Page, StoreError>> {
        // The request stays in `self.next` until its reply arrives, so that a dropped future loses no page.
        let result = self.store.send(self.next.clone()?).await;
        let request = self.next.take()?;
        Some(result.and_then(|reply| {
            let OperationReply::Found(found) = reply.outcome()? else { return Err(StoreError::UnexpectedReply) };
            if self.revision == Revision(0) {
                self.revision = reply.revision;
            }
            self.next = next_page(&request, self.revision, &reply.reply);
            let next = found.more.then(|| found.next.to_vec());
            Ok(Page { revision: self.revision, entries: entries(&found).collect(), count: found.count, next })
        }))
    }
}

/// The pages of a query for past changes. There is at least one, and none follows an error.
#[derive(Debug)]
pub struct HistoryPages<'k> {
    pub(super) store: Store,
    pub(super) next: Option<ChangeQuery<'k>>,
}

impl HistoryPages<'_> {
    /// Reads the next page. Returns `None` after the last page or an error. Dropping the future loses no page.
    ///
    /// # Errors
    /// Fails like [`Range::history`].
    pub async fn next(&mut self) -> Option<Result<HistoryPage, StoreError>> {
        let result = self.store.send(encode_list(&[Operation::Changes(self.next?)])).await;
        let query = self.next.take()?;
        Some(result.and_then(|reply| {
            let OperationReply::Changes(page) = reply.outcome()? else { return Err(StoreError::UnexpectedReply) };
            let changes: Vec<_> = page.changes.items().map(PastChange::of).collect();
            let cursor = page.cursor;
            let last = query.last.min(reply.revision);
            let limit = query.limit.saturating_sub(changes.len() as u32);
            self.next = (cursor.is_some() && limit > 0).then_some(ChangeQuery { last, limit, cursor, ..query });
            Ok(HistoryPage { changes, last, oldest: page.oldest, more: cursor.is_some() })
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::{
        Index, Time,
        service::{ApplyContext, REPLY_SUMMARY_MAX, Service},
    };

    #[test]
    fn reply_summary_of_a_delete_keeps_the_count_and_whether_keys_remain() {
        let mut store = store::Store::default();
        let deleted = |reply: &[u8]| {
            deleted_in(&EncodedReply { revision: Revision(0), reply: reply.to_vec().into() }, 1000).unwrap()
        };
        let mut execute = |operation: Operation<'_>| {
            let mut reply = Vec::new();
            let mut summary = Vec::new();
            let context =
                ApplyContext { index: Index(1), position: 0, log_time: Time::ZERO, caller: Default::default() };
            store.apply(&context, &encode_list(&[operation]), &mut reply);
            store.write_reply_summary(&reply, &mut summary);
            (reply, summary)
        };
        for number in 0..=1000 {
            execute(Operation::put(format!("a key that is long enough {number}").as_bytes(), b""));
        }
        let delete = Operation::Delete { keys: Keys::ALL, limit: 1000, previous: false };
        let (reply, summary) = execute(delete);
        assert!(reply.len() > REPLY_SUMMARY_MAX, "this reply is so long that a retry may get only its brief form");
        assert_eq!(deleted(&reply), (1000, true));
        assert_eq!(deleted(&summary), (1000, true));
        let (reply, _) = execute(delete);
        assert!(reply.len() <= REPLY_SUMMARY_MAX, "the last reply is so short that a retry gets it in full");
        assert_eq!(deleted(&reply), (1, false));
    }
}
