//! Range reads. etcd returns a range in one response, however long it is.
//!
//! The store returns a page of limited size, and the key to continue from. So a long range is read in pages, all at the
//! revision of the first page. The response also has the total number of keys, which may need a separate count
//! operation.
//!
//! The store can sort only what fits into one reply. So the store sorts ranges whose request has a `limit`, and the
//! gateway sorts the others. If a range is too large for one reply despite its `limit`, the gateway reads the whole
//! range, sorts it, and then truncates it.

use super::{OperationResult, key_value, keys, only_result};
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
use iosdb_store::{Codec as _, Found, Operation, Order, Part, Range, SortBy};

/// How a range is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadStrategy {
    /// In one request. This is for a transaction that writes, because later pages could not read the state that the
    /// transaction saw.
    SingleRequest,
    Paged,
    /// In pages, ignoring the request's `limit`. The gateway then sorts and truncates the result.
    SortInGateway,
}

impl ReadStrategy {
    /// Calls `read`, and retries with [`ReadStrategy::SortInGateway`] if the store cannot sort a range.
    pub async fn with_fallback<T>(read: impl AsyncFn(Self) -> Result<T, Error>) -> Result<T, Error> {
        match read(Self::Paged).await {
            Err(error) if error == error::REQUEST_TOO_LARGE => read(Self::SortInGateway).await,
            result => result,
        }
    }

    /// The number of keys to ask the store for; `None` means all.
    fn limit(self, request: &RangeRequest) -> Option<u64> {
        let limit = Some(request.limit.cast_unsigned()).filter(|_| request.limit > 0 && self != Self::SortInGateway)?;
        // The store scans only a limited number of keys, so it may stop without knowing whether another key follows.
        // Asking for one extra key shows whether there are more.
        let may_stop_early = self == Self::Paged && order(request) == Order::default();
        Some(limit + u64::from(may_stop_early || truncates_before_sort(request)))
    }

    fn sorts_in_gateway(self, request: &RangeRequest) -> bool {
        self.limit(request).is_none() || truncates_before_sort(request)
    }
}

pub(super) fn check(request: &RangeRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(error::EMPTY_KEY);
    }
    if SortOrder::try_from(request.sort_order).is_ok() && SortTarget::try_from(request.sort_target).is_err() {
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
    Operation::Range(range(request, strategy, 0)).encode(out);
    if needs_count(request) {
        Operation::Range(count_range(request)).encode(out);
    }
}

/// Whether a separate count is needed, because a limit or filter may hide keys.
pub(super) fn needs_count(request: &RangeRequest) -> bool {
    let is_limited = request.limit > 0 && !request.range_end.is_empty();
    !request.count_only && (is_limited || is_filtered(request))
}

fn is_filtered(request: &RangeRequest) -> bool {
    [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision]
        != [0; 4]
}

/// Whether only the first `limit + 1` keys are sorted. etcd does that if the request has a limit and a sort target
/// other than the key, but neither a sort order nor a filter.
fn truncates_before_sort(request: &RangeRequest) -> bool {
    let has_only_target = request.sort_order == SortOrder::None as i32 && request.sort_target() != SortTarget::Key;
    request.limit > 0 && has_only_target && !is_filtered(request)
}

fn count_range(request: &RangeRequest) -> Range<'_> {
    let at = Revision(request.revision.max(0).cast_unsigned());
    Range { at, part: Part::Count, ..Range::new(keys(&request.key, &request.range_end)) }
}

/// The operation that reads a range, given that earlier pages have yielded `returned` keys.
fn range(request: &RangeRequest, strategy: ReadStrategy, returned: usize) -> Range<'_> {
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
    let needs_values = is_sorted_in_gateway && request.sort_target() == SortTarget::Value;
    Range {
        limit: limit.and_then(|limit| u32::try_from(limit - returned as u64).ok()).unwrap_or(u32::MAX),
        order: if is_sorted_in_gateway { Order::default() } else { order(request) },
        part: if request.keys_only && !needs_values { Part::Keys } else { Part::Entries },
        modified: revision_bounds(request.min_mod_revision, request.max_mod_revision),
        created: revision_bounds(request.min_create_revision, request.max_create_revision),
        ..count_range(request)
    }
}

/// As in etcd, an unknown sort order leaves the result in key order.
fn order(request: &RangeRequest) -> Order {
    if SortOrder::try_from(request.sort_order).is_err() {
        return Order::default();
    }
    let by = match request.sort_target() {
        SortTarget::Key => SortBy::Key,
        SortTarget::Version => SortBy::Version,
        SortTarget::Create => SortBy::Created,
        SortTarget::Mod => SortBy::Modified,
        SortTarget::Value => SortBy::Value,
    };
    Order { by, descending: request.sort_order() == SortOrder::Descend }
}

/// A partial response, and the keys at which reading and counting continue.
pub(super) struct PartialRange {
    pub response: RangeResponse,
    strategy: ReadStrategy,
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
    let mut partial =
        PartialRange { response: RangeResponse::default(), strategy, next_read_key: None, next_count_key: None };
    partial.add_page(request, reply, &expect_found(results.next())?);
    if needs_count(request) {
        partial.add_count(reply, &expect_found(results.next())?);
    }
    Ok(partial)
}

fn expect_found(result: Option<OperationResult<'_>>) -> Result<Found<'_>, Error> {
    match result {
        Some(OperationResult::Found(found)) => Ok(found),
        _ => Err(error::UNEXPECTED_REPLY),
    }
}

/// The first key of the next page, if there is one.
fn next_page_key(reply: &Bytes, found: &Found<'_>) -> Option<Bytes> {
    (found.more && !found.next.is_empty()).then(|| reply.slice_ref(found.next))
}

impl PartialRange {
    fn add_page(&mut self, request: &RangeRequest, reply: &Bytes, found: &Found<'_>) {
        if request.count_only {
            return self.add_count(reply, found);
        }
        self.response.kvs.extend(found.pairs.items().map(|pair| key_value(reply, pair)));
        let is_full = self.strategy.limit(request).is_some_and(|limit| self.response.kvs.len() as u64 >= limit);
        self.next_read_key =
            next_page_key(reply, found).filter(|_| !is_full && self.strategy != ReadStrategy::SingleRequest);
        self.response.more = found.more && self.next_read_key.is_none();
    }

    fn add_count(&mut self, reply: &Bytes, found: &Found<'_>) {
        self.response.count += found.count.cast_signed();
        self.next_count_key = next_page_key(reply, found);
    }

    pub fn is_complete(&self) -> bool {
        self.next_read_key.is_none() && self.next_count_key.is_none()
    }

    /// Reads the remaining pages, at the revision of the first page.
    pub async fn read_remaining(
        &mut self,
        call: &Call,
        request: &RangeRequest,
        revision: Revision,
    ) -> Result<(), Error> {
        let at = if request.revision > 0 { request.revision } else { revision.0.cast_signed() };
        let read = async |operation: Range<'_>| {
            call.execute(read_mode(request.serializable), super::request(Operation::Range(operation))).await
        };
        while let Some(key) = self.next_read_key.take() {
            let rest = RangeRequest { key, revision: at, ..request.clone() };
            let (_, reply) = read(range(&rest, self.strategy, self.response.kvs.len())).await?;
            let found = expect_found(Some(only_result(&reply)?))?;
            call.charge_reply(reply.len() + found.count as usize * size_of::<KeyValue>())?;
            self.add_page(request, &reply, &found);
        }
        while let Some(key) = self.next_count_key.take() {
            let (_, reply) = read(count_range(&RangeRequest { key, revision: at, ..request.clone() })).await?;
            self.add_count(&reply, &expect_found(Some(only_result(&reply)?))?);
        }
        Ok(())
    }

    /// The complete response, in the order that the client wants.
    pub fn finish(mut self, request: &RangeRequest) -> RangeResponse {
        if !request.count_only && !needs_count(request) {
            self.response.count = self.response.kvs.len() as i64;
        }
        if truncates_before_sort(request) {
            self.response.kvs.truncate(request.limit as usize + 1);
        }
        if self.strategy.sorts_in_gateway(request) {
            sort(order(request), &mut self.response.kvs);
        }
        if request.limit > 0 && self.response.kvs.len() as u64 > request.limit.cast_unsigned() {
            self.response.kvs.truncate(request.limit as usize);
            self.response.more = true;
        }
        if request.keys_only {
            self.response.kvs.iter_mut().for_each(|pair| pair.value.clear());
        }
        self.response
    }
}

/// Sorts the pairs. Ties stay in key order, whether the sort is ascending or descending.
fn sort(order: Order, pairs: &mut [KeyValue]) {
    let compare = |one: &KeyValue, other: &KeyValue| match order.by {
        SortBy::Key => one.key.cmp(&other.key),
        SortBy::Version => one.version.cmp(&other.version),
        SortBy::Created => one.create_revision.cmp(&other.create_revision),
        SortBy::Modified => one.mod_revision.cmp(&other.mod_revision),
        SortBy::Value => one.value.cmp(&other.value),
    };
    if order != Order::default() {
        pairs.sort_by(|one, other| if order.descending { compare(other, one) } else { compare(one, other) });
    }
}
