//! Range reads. etcd returns a range in one response, no matter how many keys the range has.
//!
//! The store returns a page of limited size, and the key to continue from. So a long range is read in pages, all at the
//! revision of the first page. The response also has the total number of keys, which may need a separate count
//! operation.
//!
//! The store can sort only what fits into one reply. So the store sorts a range only if the request has a `limit` and
//! the result fits. The gateway sorts all other ranges.
//!
//! A response with several pages is encoded and sent page by page: see [`super::long_ranges`].

use super::{OperationResult, key_range, only_result, to_key_value};
use crate::{
    calls::Call,
    error::{self, Error},
    messages::{
        etcdserverpb::{
            RangeRequest, RangeResponse,
            range_request::{SortOrder, SortTarget},
        },
        mvccpb::KeyValue,
    },
};
use bytes::Bytes;
use iosdb_core::{Revision, client::ExecutionMode, message::ReadMode};
use iosdb_store::{Codec as _, Operation, Order, Part, Range, RangeResult, SortBy};

/// How a range is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadStrategy {
    /// In one request, as a part of a transaction that writes.
    SingleRequest,
    /// Like `SingleRequest`, in a transaction that may touch any number of keys.
    LargeRequest,
    /// In pages, up to the request's `limit`.
    Paged,
    /// In pages, ignoring the request's `limit`. The gateway then sorts and truncates the result. The keys are counted
    /// in later requests, because a count would repeat the range's bounds and could make the first request too large.
    SortInGateway,
}

impl ReadStrategy {
    /// Calls `read` with [`ReadStrategy::Paged`], and retries with [`ReadStrategy::SortInGateway`] if the store rejects
    /// the first attempt as too large.
    pub async fn with_fallback<T>(read: impl AsyncFn(Self) -> Result<T, Error>) -> Result<T, Error> {
        match read(Self::Paged).await {
            Err(error) if error.kind == error::Kind::RequestTooLarge => read(Self::SortInGateway).await,
            result => result,
        }
    }

    /// The number of keys to request from the store; `None` means all.
    fn limit(self, request: &RangeRequest) -> Option<u64> {
        let limit = (request.limit > 0 && self != Self::SortInGateway).then_some(request.limit.cast_unsigned())?;
        // The store scans only a limited number of keys, so it may stop without knowing whether another key follows.
        // Requesting one extra key shows whether there are more.
        let may_stop_early = self == Self::Paged && sort_order_of(request) == Order::default();
        Some(limit + u64::from(may_stop_early || truncates_before_sort(request)))
    }

    fn counts_in_first_request(self, request: &RangeRequest) -> bool {
        self != Self::SortInGateway && needs_count(request)
    }

    fn sorts_in_gateway(self, request: &RangeRequest) -> bool {
        self.limit(request).is_none() || truncates_before_sort(request)
    }
}

pub(super) fn check(request: &RangeRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(error::EMPTY_KEY);
    }
    if SortOrder::try_from(request.sort_order).is_err() || SortTarget::try_from(request.sort_target).is_err() {
        return Err(error::BAD_SORT);
    }
    Ok(())
}

/// The read mode: any member serves a serializable read from its local state.
pub(super) fn read_mode(is_serializable: bool) -> ExecutionMode {
    ExecutionMode::Read(if is_serializable { ReadMode::Stale } else { ReadMode::Leader })
}

/// Appends the operations for a request: one, or two if the keys also have to be counted.
pub(super) fn encode_operations(request: &RangeRequest, strategy: ReadStrategy, out: &mut Vec<u8>) {
    Operation::Range(range_operation(request, strategy, 0)).encode(out);
    if strategy.counts_in_first_request(request) {
        Operation::Range(count_range(request)).encode(out);
    }
}

/// Whether a separate count is needed, because a limit or filter may hide keys.
pub(super) fn needs_count(request: &RangeRequest) -> bool {
    let is_limited = request.limit > 0 && !request.range_end.is_empty();
    !request.count_only && (is_limited || is_filtered(request))
}

/// Rejects a request that the method `RangeStream` does not support. As in etcd, any sort target is accepted if the
/// request names no sort order. `etcdctl get --stream --sort-by` sends such requests.
pub(super) fn check_for_stream(request: &RangeRequest) -> Result<(), Error> {
    check(request)?;
    if request.sort_order() != SortOrder::None && sort_order_of(request) != Order::default() {
        return Err(error::SORT_IN_RANGE_STREAM);
    }
    if is_filtered(request) { Err(error::FILTER_IN_RANGE_STREAM) } else { Ok(()) }
}

fn is_filtered(request: &RangeRequest) -> bool {
    [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision]
        != [0; 4]
}

/// Whether only the first `limit + 1` keys are sorted. etcd does that if the request has a limit and a sort target
/// other than the key, but neither a sort order nor a filter.
pub(super) fn truncates_before_sort(request: &RangeRequest) -> bool {
    let has_only_target = request.sort_order == SortOrder::None as i32 && request.sort_target() != SortTarget::Key;
    request.limit > 0 && has_only_target && !is_filtered(request)
}

fn count_range(request: &RangeRequest) -> Range<'_> {
    let at = Revision(request.revision.max(0).cast_unsigned());
    Range { at, part: Part::Count, ..Range::new(key_range(&request.key, &request.range_end)) }
}

/// The operation that reads a range, given that earlier pages have yielded `returned` keys.
fn range_operation(request: &RangeRequest, strategy: ReadStrategy, returned: u64) -> Range<'_> {
    if request.count_only {
        return count_range(request);
    }
    // An upper bound of 0 means that there is no upper bound.
    let revision_bounds = |first: i64, last: i64| {
        let last = if last == 0 { u64::MAX } else { last.max(0).cast_unsigned() };
        (Revision(first.max(0).cast_unsigned()), Revision(last))
    };
    let limit = strategy.limit(request);
    let is_sorted_in_gateway = strategy.sorts_in_gateway(request);
    let needs_values = is_sorted_in_gateway && sort_order_of(request).by == SortBy::Value;
    Range {
        limit: limit.and_then(|limit| u32::try_from(limit - returned).ok()).unwrap_or(u32::MAX),
        order: if is_sorted_in_gateway { Order::default() } else { sort_order_of(request) },
        part: if request.keys_only && !needs_values { Part::Keys } else { Part::Entries },
        modified: revision_bounds(request.min_mod_revision, request.max_mod_revision),
        created: revision_bounds(request.min_create_revision, request.max_create_revision),
        ..count_range(request)
    }
}

pub(super) fn sort_order_of(request: &RangeRequest) -> Order {
    let sort_by = match request.sort_target() {
        SortTarget::Key => SortBy::Key,
        SortTarget::Version => SortBy::Version,
        SortTarget::Create => SortBy::Created,
        SortTarget::Mod => SortBy::Modified,
        SortTarget::Value => SortBy::Value,
    };
    Order { by: sort_by, descending: request.sort_order() == SortOrder::Descend }
}

/// The point in history at which all pages of a range are read: `revision`, plus the first `changes` changes of the
/// next revision.
#[derive(Clone, Copy)]
pub(super) struct ReadSnapshot {
    pub revision: Revision,
    pub changes: u64,
}

impl ReadSnapshot {
    pub fn at(revision: Revision) -> Self {
        Self { revision, changes: 0 }
    }

    /// The snapshot at which `request` is read: `self`, unless the request names a revision. A range with an explicit
    /// revision does not see its own transaction's writes.
    pub fn for_request(self, request: &RangeRequest) -> Self {
        if request.revision > 0 { Self::at(Revision(request.revision.cast_unsigned())) } else { self }
    }

    /// Reads one page locally, which is safe because this member has already applied the revision.
    pub async fn read(self, call: &Call, ranges: impl IntoIterator<Item = Range<'_>>) -> Result<Bytes, Error> {
        let mut request = Vec::new();
        for range in ranges {
            Operation::Range(Range { at: self.revision, continuation: Some(self.changes), ..range })
                .encode(&mut request);
        }
        Ok(call.execute(ExecutionMode::Read(ReadMode::Stale), request.into()).await?.1)
    }
}

/// A partial response, and the keys at which reading and counting continue.
#[derive(Clone)]
pub(super) struct PartialRange {
    response: RangeResponse,
    pub strategy: ReadStrategy,
    /// The number of keys in all pages so far, including those that were taken out of `response`.
    returned: u64,
    /// The key from which to continue reading.
    next_read_key: Option<Bytes>,
    /// The key from which to continue counting.
    next_count_key: Option<Bytes>,
}

/// Consumes the results of the operations that [`encode_operations`] has encoded for this request.
pub(super) fn decode_results<'a>(
    request: &RangeRequest,
    strategy: ReadStrategy,
    reply: &Bytes,
    results: &mut impl Iterator<Item = OperationResult<'a>>,
) -> Result<PartialRange, Error> {
    let mut partial = PartialRange::unread(request, strategy);
    partial.add_page(request, reply, &expect_found(results.next())?);
    if strategy.counts_in_first_request(request) {
        partial.add_count(reply, &expect_found(results.next())?);
    }
    Ok(partial)
}

pub(super) fn expect_found(result: Option<OperationResult<'_>>) -> Result<RangeResult<'_>, Error> {
    match result {
        Some(OperationResult::Found(found)) => Ok(found),
        _ => Err(error::UNEXPECTED_REPLY),
    }
}

/// The first key of the next page, if there is one.
fn next_page_key(reply: &Bytes, found: &RangeResult<'_>) -> Option<Bytes> {
    (found.more && !found.next.is_empty()).then(|| reply.slice_ref(found.next))
}

/// Deep-copies a pair, so that its page can be freed.
fn deep_copy(pair: KeyValue) -> KeyValue {
    KeyValue { key: Bytes::copy_from_slice(&pair.key), value: Bytes::copy_from_slice(&pair.value), ..pair }
}

pub(super) fn memory_of(pair: &KeyValue) -> usize {
    size_of::<KeyValue>() + pair.key.len() + pair.value.len()
}

impl PartialRange {
    /// A range of which nothing has been read or counted yet.
    pub fn unread(request: &RangeRequest, strategy: ReadStrategy) -> Self {
        let first_key = |is_needed: bool| is_needed.then(|| request.key.clone());
        let next_count_key = first_key(request.count_only || needs_count(request));
        let response = RangeResponse::default();
        let next_read_key = first_key(!request.count_only);
        Self { response, strategy, returned: 0, next_read_key, next_count_key }
    }

    fn add_page(&mut self, request: &RangeRequest, reply: &Bytes, found: &RangeResult<'_>) {
        if request.count_only {
            return self.add_count(reply, found);
        }
        // If the continuation key takes up most of the page, copy the pairs out. Otherwise the pairs would keep the
        // whole reply in memory, which is much larger than the memory that is accounted for them.
        let keep = if found.next.len() > reply.len() / 2 { deep_copy } else { std::convert::identity };
        self.response.kvs.extend(found.pairs.items().map(|pair| keep(to_key_value(reply, pair))));
        self.returned += found.count;
        let is_full = self.strategy.limit(request).is_some_and(|limit| self.returned >= limit);
        self.next_read_key = next_page_key(reply, found)
            .filter(|_| !is_full && matches!(self.strategy, ReadStrategy::Paged | ReadStrategy::SortInGateway));
        self.response.more = found.more && self.next_read_key.is_none();
        if !needs_count(request) {
            self.response.count = self.returned.cast_signed();
        }
        if request.limit > 0 && self.returned > request.limit.cast_unsigned() {
            self.response.more = true;
            if !self.strategy.sorts_in_gateway(request) {
                // Drop the extra key, which was read only to determine `more`.
                self.response.kvs.pop();
            }
        }
    }

    fn add_count(&mut self, reply: &Bytes, found: &RangeResult<'_>) {
        self.response.count += found.count.cast_signed();
        self.next_count_key = next_page_key(reply, found);
    }

    pub fn is_complete(&self) -> bool {
        self.next_read_key.is_none() && self.next_count_key.is_none()
    }

    /// Adds the next page to the response. Returns false if there is none.
    async fn read_page(&mut self, call: &Call, request: &RangeRequest, snapshot: ReadSnapshot) -> Result<bool, Error> {
        let Some(key) = self.next_read_key.take() else { return Ok(false) };
        let rest = RangeRequest { key, ..request.clone() };
        let reply =
            snapshot.for_request(request).read(call, [range_operation(&rest, self.strategy, self.returned)]).await?;
        self.add_page(request, &reply, &expect_found(Some(only_result(&reply)?))?);
        Ok(true)
    }

    /// Takes the buffered pairs, or else reads the next page. Returns `None` after the last page.
    pub async fn next_page(
        &mut self,
        call: &Call,
        request: &RangeRequest,
        snapshot: ReadSnapshot,
    ) -> Result<Option<Vec<KeyValue>>, Error> {
        let has_page = !self.response.kvs.is_empty() || self.read_page(call, request, snapshot).await?;
        Ok(has_page.then(|| std::mem::take(&mut self.response.kvs)))
    }

    pub async fn count_remaining(
        &mut self,
        call: &Call,
        request: &RangeRequest,
        snapshot: ReadSnapshot,
    ) -> Result<(), Error> {
        while let Some(key) = self.next_count_key.take() {
            let reply = snapshot
                .for_request(request)
                .read(call, [count_range(&RangeRequest { key, ..request.clone() })])
                .await?;
            self.add_count(&reply, &expect_found(Some(only_result(&reply)?))?);
        }
        Ok(())
    }

    /// Whether more pages of pairs remain to be read. Whether keys remain to be counted does not matter here.
    pub fn is_long(&self) -> bool {
        self.next_read_key.is_some()
    }

    /// Reads all pages into memory. Returns their pairs in the order that the client wants.
    pub async fn read_sorted(
        &mut self,
        call: &Call,
        request: &RangeRequest,
        snapshot: ReadSnapshot,
    ) -> Result<Vec<KeyValue>, Error> {
        let mut charged_pairs = 0;
        let mut charged_bytes = 0;
        // Reserve memory up front only if there is no limit or filter. Only then is the key count the result's size.
        let mut may_reserve = request.limit <= 0 && !is_filtered(request);
        let mut reserved_bytes = 0;
        let mut page_starts = Vec::new();
        while self.read_page(call, request, snapshot).await? {
            if std::mem::take(&mut may_reserve) && self.is_long() {
                reserved_bytes = self.reserve_all(call, request, snapshot).await?;
            }
            if self.drop_beyond_limit(request) {
                call.release_memory(charged_bytes);
                charged_pairs = 0;
                charged_bytes = 0;
                page_starts.clear();
            }
            page_starts.push(charged_pairs);
            let bytes = self.response.kvs[charged_pairs..].iter().map(memory_of).sum::<usize>();
            charged_pairs = self.response.kvs.len();
            charged_bytes += bytes;
            call.charge_reply(bytes.saturating_sub(reserved_bytes))?;
            reserved_bytes = reserved_bytes.saturating_sub(bytes);
            if !truncates_before_sort(request) {
                // This is a merge sort whose work is spread over the pages: after page number n, the last 2^k pages are
                // merged, where 2^k is the highest power of two that divides n. The standard library's sort detects the
                // runs that are already sorted.
                let merged_pages = 1 << page_starts.len().trailing_zeros();
                sort(sort_order_of(request), &mut self.response.kvs[page_starts[page_starts.len() - merged_pages]..]);
            }
        }
        self.sort_and_truncate(request);
        Ok(std::mem::take(&mut self.response.kvs))
    }

    /// Waits until there is memory for a vector of all pairs, and allocates the vector once: growing it step by step
    /// could double its memory use. Returns the bytes charged for the vector. Keys and values are charged later.
    async fn reserve_all(
        &mut self,
        call: &Call,
        request: &RangeRequest,
        snapshot: ReadSnapshot,
    ) -> Result<usize, Error> {
        let mut counted = Self::unread(&RangeRequest { count_only: true, ..request.clone() }, self.strategy);
        counted.count_remaining(call, request, snapshot).await?;
        let pairs = &mut self.response.kvs;
        let count = counted.response.count as usize;
        let bytes = count * size_of::<KeyValue>();
        call.reserve_reply(bytes).await?;
        pairs.reserve_exact(count.saturating_sub(pairs.len()));
        Ok(bytes)
    }

    /// If the gateway holds at least twice as many pairs as the limit, keeps only the first `limit` pairs in the
    /// requested order. Returns whether any pairs were dropped.
    fn drop_beyond_limit(&mut self, request: &RangeRequest) -> bool {
        let pairs = &mut self.response.kvs;
        let limit = request.limit.max(0) as usize;
        if limit == 0 || pairs.len() / 2 < limit || truncates_before_sort(request) {
            return false;
        }
        if self.strategy.sorts_in_gateway(request) {
            sort(sort_order_of(request), pairs);
        }
        pairs.truncate(limit);
        *pairs = pairs.drain(..).map(deep_copy).collect();
        true
    }

    /// The complete response, in the order that the client wants.
    pub fn finish(mut self, request: &RangeRequest) -> RangeResponse {
        self.sort_and_truncate(request);
        self.response
    }

    /// Applies the request's sort order, `limit` and `keys_only` to the pairs.
    fn sort_and_truncate(&mut self, request: &RangeRequest) {
        if truncates_before_sort(request) {
            self.response.kvs.truncate(request.limit as usize + 1);
        }
        if self.strategy.sorts_in_gateway(request) {
            sort(sort_order_of(request), &mut self.response.kvs);
        }
        if request.limit > 0 {
            self.response.kvs.truncate(request.limit as usize);
        }
        if request.keys_only {
            self.response.kvs.iter_mut().for_each(|pair| pair.value.clear());
        }
    }
}

/// Sorts the pairs. Ties stay in key order, whether the sort is ascending or descending.
fn sort(order: Order, pairs: &mut [KeyValue]) {
    let compare = |left: &KeyValue, right: &KeyValue| match order.by {
        SortBy::Key => left.key.cmp(&right.key),
        SortBy::Version => left.version.cmp(&right.version),
        SortBy::Created => left.create_revision.cmp(&right.create_revision),
        SortBy::Modified => left.mod_revision.cmp(&right.mod_revision),
        SortBy::Value => left.value.cmp(&right.value),
    };
    if order != Order::default() {
        pairs.sort_by(|left, right| if order.descending { compare(right, left) } else { compare(left, right) });
    }
}
