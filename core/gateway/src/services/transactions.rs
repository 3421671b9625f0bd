//! Validates transactions before they are evaluated, and translates them for the store.

use super::{
    OperationResult, key_range, kv,
    long_messages::{LongMessage, PairEncoding},
    long_ranges::RangePages,
    only_result,
    ranges::{self, PartialRange, ReadSnapshot, ReadStrategy},
};
use crate::{
    calls::Call,
    error::{self, Error},
    messages::etcdserverpb::{
        Compare, RangeRequest, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
        response_op::Response,
    },
};
use bytes::Bytes;
use iosdb_core::{LeaseId, Revision, client::ExecutionMode};
use iosdb_store as store;
use iosdb_store::{Codec as _, Keys, List, OPERATIONS_MAX, Operation, Range, Relation, Target};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// An upper bound on the memory of a decoded transaction, without its keys and values. Rejects a transaction with more
/// compares and operations than the store accepts.
pub(super) fn decoded_bytes(request: &[u8]) -> Result<usize, Error> {
    // The protobuf field numbers of `TxnRequest.compare` and `RequestOp.request_txn`.
    const COMPARE: u32 = 1;
    const NESTED: u32 = 4;
    let mut transactions = vec![request];
    let mut parts = 0;
    let mut capacity = 0;
    while let Some(transaction) = transactions.pop() {
        for (position, (tag, part)) in length_delimited_fields(transaction).enumerate() {
            let nested = length_delimited_fields(part).filter(|(inner, _)| tag != COMPARE && *inner == NESTED);
            transactions.extend(nested.map(|(_, transaction)| transaction).take(OPERATIONS_MAX + 1));
            // Each of the three lists begins with a capacity of four items, and grows by doubling.
            parts += 1;
            capacity += if position < 3 { 4 } else { 2 };
            if transactions.len().max(parts) > OPERATIONS_MAX {
                return Err(error::TOO_MANY_OPERATIONS);
            }
        }
    }
    Ok(capacity * size_of::<RequestOp>().max(size_of::<Compare>()))
}

/// The length-delimited fields of a message with their tags, up to the first malformed field.
fn length_delimited_fields(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        loop {
            let (tag, wire_type) = decode_key(&mut message).ok()?;
            if wire_type == WireType::LengthDelimited {
                let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
                return Some((tag, message.split_off(..length)?));
            }
            skip_field(wire_type, tag, &mut message, DecodeContext::default()).ok()?;
        }
    })
}

// ---- Checks.

/// Validates a transaction. Returns whether it might both put and delete the same key. etcd accepts such an overlap in
/// some cases. `list_max` is the maximum number of compares, and of operations in each branch.
pub(super) fn check(transaction: &TxnRequest, list_max: usize) -> Result<bool, Error> {
    // The store gets up to two extra operations: the transaction itself, and `Operation::AllowLarge`.
    let count = 2 + check_operations(transaction, list_max)?;
    if count > OPERATIONS_MAX {
        return Err(error::TOO_MANY_OPERATIONS);
    }
    let has_overlap =
        check_writes(&transaction.success)?.has_overlap() | check_writes(&transaction.failure)?.has_overlap();
    if count + usize::from(has_overlap) > OPERATIONS_MAX { Err(error::TOO_MANY_OPERATIONS) } else { Ok(has_overlap) }
}

/// Whether a request passes the checks that need no state.
pub(crate) fn is_valid(call: &Call, request: Request) -> bool {
    let transaction = match request {
        Request::RequestTxn(transaction) => transaction,
        request => TxnRequest { success: vec![RequestOp { request: Some(request) }], ..TxnRequest::default() },
    };
    check(&transaction, call.limits().transaction_operations_max).is_ok()
}

/// Checks the operations one by one. `limit` bounds each of the three lists: the compares and the two branches. The
/// limit of a nested transaction is its parent's limit minus the length of the parent's longest list. Returns how many
/// operations and compares will be sent to the store.
fn check_operations(transaction: &TxnRequest, limit: usize) -> Result<usize, Error> {
    let TxnRequest { compare, success, failure } = transaction;
    let longest = compare.len().max(success.len()).max(failure.len());
    let nested_limit = limit.checked_sub(longest).ok_or(error::TOO_MANY_OPERATIONS)?;
    if compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(error::EMPTY_KEY);
    }
    let mut count = compare.len();
    for operation in success.iter().chain(failure) {
        count += 1;
        match &operation.request {
            Some(Request::RequestRange(range)) => {
                ranges::check(range)?;
                count += usize::from(ranges::needs_count(range));
            }
            Some(Request::RequestPut(put)) => kv::check_put(put)?,
            Some(Request::RequestDeleteRange(delete)) if delete.key.is_empty() => return Err(error::EMPTY_KEY),
            Some(Request::RequestDeleteRange(_)) => {}
            Some(Request::RequestTxn(nested)) => count += check_operations(nested, nested_limit)?,
            None => return Err(error::KEY_NOT_FOUND),
        }
    }
    Ok(count)
}

/// The keys that a branch might put or delete.
#[derive(Default)]
struct WriteSet<'a> {
    put_keys: BTreeSet<&'a [u8]>,
    deleted_ranges: Vec<Keys<'a>>,
    /// The single keys among `deleted_ranges`.
    deleted_keys: BTreeSet<&'a [u8]>,
    /// The union of the bounded `deleted_ranges`, as disjoint intervals from a first key to an end.
    deleted_intervals: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> WriteSet<'a> {
    fn delete(&mut self, keys: Keys<'a>) {
        self.deleted_ranges.push(keys);
        match keys {
            Keys::One(key) => _ = self.deleted_keys.insert(key),
            Keys::Between(mut first, mut end) if first < end => {
                while let Some((&other_first, &other_end)) =
                    self.deleted_intervals.range::<&[u8], _>(..=end).next_back()
                    && other_end >= first
                {
                    self.deleted_intervals.remove(other_first);
                    first = first.min(other_first);
                    end = end.max(other_end);
                }
                self.deleted_intervals.insert(first, end);
            }
            // etcd treats the range end `\0` as an ordinary key, so an open-ended deletion conflicts with no put.
            Keys::Between(..) | Keys::From(_) => {}
        }
    }

    fn put(&mut self, key: &'a [u8]) -> Result<(), Error> {
        let interval = self.deleted_intervals.range::<&[u8], _>(..=key).next_back();
        let is_deleted = self.deleted_keys.contains(key) || interval.is_some_and(|(_, end)| key < *end);
        if self.put_keys.insert(key) && !is_deleted { Ok(()) } else { Err(error::DUPLICATE_KEY) }
    }

    fn has_overlap(&self) -> bool {
        self.deleted_ranges
            .iter()
            .any(|keys| self.put_keys.range(keys.first()..).next().is_some_and(|key| keys.contains(key)))
    }
}

/// Rejects a branch that might put one key twice, or both put and delete a key. Only one branch of a nested transaction
/// is executed, so its two branches are allowed to put the same key. As in etcd, a nested transaction is allowed to
/// delete a key that an earlier nested transaction puts.
fn check_writes(operations: &[RequestOp]) -> Result<WriteSet<'_>, Error> {
    let requests = || operations.iter().filter_map(|operation| operation.request.as_ref());
    let mut writes = WriteSet::default();
    for request in requests() {
        if let Request::RequestDeleteRange(delete) = request {
            writes.delete(key_range(&delete.key, &delete.range_end));
        }
    }
    for request in requests() {
        let Request::RequestTxn(nested) = request else { continue };
        let then = check_writes(&nested.success)?;
        let otherwise = check_writes(&nested.failure)?;
        for key in then.put_keys.union(&otherwise.put_keys) {
            writes.put(key)?;
        }
        then.deleted_ranges.into_iter().chain(otherwise.deleted_ranges).for_each(|keys| writes.delete(keys));
    }
    for request in requests() {
        if let Request::RequestPut(put) = request {
            writes.put(&put.key)?;
        }
    }
    Ok(writes)
}

// ---- Requests.

/// Whether any branch contains a write.
pub(super) fn has_writes(transaction: &TxnRequest) -> bool {
    transaction.success.iter().chain(&transaction.failure).any(|operation| match &operation.request {
        Some(Request::RequestTxn(nested)) => has_writes(nested),
        request => !matches!(request, Some(Request::RequestRange(_))),
    })
}

/// Returns the execution mode and the encoded request for the store. `has_overlap` is the result of [`check`].
/// `compacted` is the revision of the last compaction, or -1.
pub(super) fn encode(
    transaction: &TxnRequest,
    has_overlap: bool,
    strategy: ReadStrategy,
    compacted: i64,
) -> (ExecutionMode, Bytes) {
    let mut request = Vec::new();
    if has_overlap {
        Operation::AllowRewrites.encode(&mut request);
    }
    let is_large = strategy == ReadStrategy::LargeRequest;
    if is_large {
        Operation::AllowLarge.encode(&mut request);
    }
    encode_transaction(transaction, strategy, compacted, &mut request);
    let mode = if is_large || has_writes(transaction) {
        ExecutionMode::Write
    } else {
        ranges::read_mode(is_serializable(transaction))
    };
    (mode, request.into())
}

/// Whether all operations are serializable reads, which any member may serve.
fn is_serializable(transaction: &TxnRequest) -> bool {
    let mut operations = transaction.success.iter().chain(&transaction.failure).peekable();
    operations.peek().is_some()
        && operations.all(|operation| match &operation.request {
            Some(Request::RequestRange(range)) => range.serializable,
            Some(Request::RequestTxn(nested)) => is_serializable(nested),
            _ => false,
        })
}

fn encode_transaction(transaction: &TxnRequest, strategy: ReadStrategy, compacted: i64, out: &mut Vec<u8>) {
    let mut compares = Vec::new();
    transaction.compare.iter().for_each(|compare| to_store_compare(compare).encode(&mut compares));
    let [then, otherwise] =
        [&transaction.success, &transaction.failure].map(|list| encode_branch(list, strategy, compacted));
    Operation::If { compares: List::new(&compares), then: List::new(&then), otherwise: List::new(&otherwise) }
        .encode(out);
}

fn encode_branch(list: &[RequestOp], strategy: ReadStrategy, compacted: i64) -> Vec<u8> {
    let mut out = Vec::new();
    for operation in list {
        match operation.request.as_ref().expect("`check` rejects an empty operation") {
            // Outside of a transaction, etcd treats a negative revision as the current one. Inside a transaction, a
            // negative revision below `compacted` counts as compacted.
            Request::RequestRange(range) if range.revision < compacted.min(0) => {
                let keys = key_range(&range.key, &range.range_end);
                Operation::Range(Range { at: Range::NEGATIVE_REVISION, ..Range::new(keys) }).encode(&mut out);
            }
            Request::RequestRange(range) => ranges::encode_operations(range, strategy, &mut out),
            Request::RequestPut(put) => kv::put_operation(put).encode(&mut out),
            Request::RequestDeleteRange(delete) => kv::delete_operation(delete).encode(&mut out),
            Request::RequestTxn(nested) => encode_transaction(nested, strategy, compacted, &mut out),
        }
    }
    out
}

/// Translates a compare for the store. An operand that is missing, or whose type does not match the target, counts as 0
/// or as empty.
fn to_store_compare(compare: &Compare) -> store::Compare<'_> {
    let keys = key_range(&compare.key, &compare.range_end);
    // Builds a compare with the constant result `holds`. It works because no key has the version `u64::MAX`.
    let always = |holds| {
        let relation = if holds { Relation::NotEqual } else { Relation::Equal };
        store::Compare { keys, relation, target: Target::Version(u64::MAX) }
    };
    // In etcd, a compare with an unknown relation is true, unless it compares the value of a missing key. If the
    // target of a compare is unknown, its two sides count as equal.
    match (CompareResult::try_from(compare.result), CompareTarget::try_from(compare.target)) {
        (Err(_), Ok(CompareTarget::Value)) => return store::Compare { keys, ..store::Compare::present(b"") },
        (Err(_), _) => return always(true),
        (Ok(result), Err(_)) => return always(result == CompareResult::Equal),
        (Ok(_), Ok(_)) => {}
    }
    let number = match (compare.target(), &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(number)))
        | (CompareTarget::Create, Some(TargetUnion::CreateRevision(number)))
        | (CompareTarget::Mod, Some(TargetUnion::ModRevision(number)))
        | (CompareTarget::Lease, Some(TargetUnion::Lease(number))) => *number,
        _ => 0,
    };
    let unsigned = number.cast_unsigned();
    let target = match (compare.target(), &compare.target_union) {
        (CompareTarget::Version, _) => Target::Version(unsigned),
        (CompareTarget::Create, _) => Target::Created(Revision(unsigned)),
        (CompareTarget::Mod, _) => Target::Modified(Revision(unsigned)),
        (CompareTarget::Lease, _) => Target::Lease(LeaseId(unsigned)),
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => Target::Value(value),
        (CompareTarget::Value, _) => Target::Value(b""),
    };
    // Versions and revisions in the store are unsigned, so they are all greater than a negative operand.
    let is_below_all = number < 0 && compare.target() != CompareTarget::Lease;
    let relation = match compare.result() {
        CompareResult::Less if is_below_all => return always(false),
        CompareResult::Greater if is_below_all => return always(true),
        CompareResult::Equal => Relation::Equal,
        CompareResult::NotEqual => Relation::NotEqual,
        CompareResult::Less => Relation::Less,
        CompareResult::Greater => Relation::Greater,
    };
    store::Compare { keys, relation, target }
}

// ---- Responses.

/// Key-value pairs that remain to be read for a response: the result of a range, or the previous values of a write.
pub(super) struct PendingRead {
    pub range: RangeRequest,
    pub snapshot: ReadSnapshot,
    /// The first page, if it was read already.
    pub first_read: Option<PartialRange>,
}

/// A transaction response in which some key-value pairs remain to be read.
pub(super) struct PartialTxn {
    pub response: TxnResponse,
    /// The outstanding reads in order, each with the position of its operation. Positions count the executed ranges,
    /// puts and deletions, including those in nested transactions.
    pub unread: VecDeque<(usize, PendingRead)>,
}

pub(super) fn decode_result(
    transaction: &TxnRequest,
    strategy: ReadStrategy,
    revision: Revision,
    reply: &Bytes,
) -> Result<PartialTxn, Error> {
    let mut decoder = TxnDecoder { strategy, revision, reply, position: 0, unread: VecDeque::new() };
    let response = decoder.decode_branch(transaction, only_result(reply)?)?;
    Ok(PartialTxn { response, unread: decoder.unread })
}

struct TxnDecoder<'r> {
    strategy: ReadStrategy,
    revision: Revision,
    reply: &'r Bytes,
    position: usize,
    unread: VecDeque<(usize, PendingRead)>,
}

impl TxnDecoder<'_> {
    fn decode_branch(&mut self, transaction: &TxnRequest, result: OperationResult<'_>) -> Result<TxnResponse, Error> {
        let OperationResult::Branch { succeeded, outcomes } = result else { return Err(error::UNEXPECTED_REPLY) };
        let reply = self.reply;
        let operations = if succeeded { &transaction.success } else { &transaction.failure };
        let mut results = outcomes.into_iter();
        let mut responses = Vec::with_capacity(operations.len());
        for operation in operations {
            let mut next = || results.next().ok_or(error::UNEXPECTED_REPLY);
            let response = match operation.request.as_ref().expect("`check` rejects an empty operation") {
                Request::RequestRange(range) => {
                    let partial = ranges::decode_results(range, self.strategy, reply, &mut results)?;
                    if partial.is_complete() {
                        Response::ResponseRange(partial.finish(range))
                    } else {
                        let range = range.clone();
                        let snapshot = ReadSnapshot::at(self.revision);
                        self.unread
                            .push_back((self.position, PendingRead { range, snapshot, first_read: Some(partial) }));
                        Response::ResponseRange(Default::default())
                    }
                }
                Request::RequestPut(_) => Response::ResponsePut(kv::put_response(None, reply, &next()?)?),
                Request::RequestDeleteRange(_) => {
                    Response::ResponseDeleteRange(kv::delete_response(None, reply, &next()?)?)
                }
                Request::RequestTxn(nested) => Response::ResponseTxn(self.decode_branch(nested, next()?)?),
            };
            self.position += usize::from(!matches!(response, Response::ResponseTxn(_)));
            responses.push(ResponseOp { response: Some(response) });
        }
        Ok(TxnResponse { header: None, succeeded, responses })
    }
}

impl PartialTxn {
    /// Whether key-value pairs remain to be read, so that the response must be sent as a [`LongMessage`].
    pub fn is_long(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Sends the response. `revision` is the revision after the transaction.
    pub async fn reply(mut self, call: &Call, revision: Revision) -> Result<(), Error> {
        count_operations(call, &self.response);
        add_headers(&mut self.response, revision);
        let response = TxnResponse { header: call.header(revision), ..self.response };
        if self.unread.is_empty() {
            call.reply(&response);
            return Ok(());
        }
        Box::pin(async { long_transaction(call, response, &mut 0, &mut self.unread).await?.send(call).await }).await
    }
}

fn count_operations(call: &Call, transaction: &TxnResponse) {
    for response in transaction.responses.iter().flat_map(|operation| &operation.response) {
        match response {
            Response::ResponseRange(_) => call.count(|counts| counts.nested_operations[0] += 1),
            Response::ResponsePut(_) => call.count(|counts| counts.nested_operations[1] += 1),
            Response::ResponseDeleteRange(_) => call.count(|counts| counts.nested_operations[2] += 1),
            Response::ResponseTxn(nested) => count_operations(call, nested),
        }
    }
}

/// Builds the response to a transaction, and fills in its unread pairs. `position` is the position of the next
/// operation, counted as in [`PartialTxn::unread`].
async fn long_transaction(
    call: &Call,
    mut transaction: TxnResponse,
    position: &mut usize,
    unread: &mut VecDeque<(usize, PendingRead)>,
) -> Result<LongMessage, Error> {
    let responses = std::mem::take(&mut transaction.responses);
    let mut message = LongMessage::new(&transaction);
    for response in responses.into_iter().filter_map(|operation| operation.response) {
        // The protobuf field numbers in `ResponseOp`.
        let tag = match response {
            Response::ResponseRange(_) => 1,
            Response::ResponsePut(_) => 2,
            Response::ResponseDeleteRange(_) => 3,
            Response::ResponseTxn(_) => 4,
        };
        let inner = if let Response::ResponseTxn(nested) = response {
            Box::pin(long_transaction(call, nested, position, unread)).await?
        } else {
            let unread = unread.pop_front_if(|(next, _)| next == position).map(|(_, unread)| unread);
            *position += 1;
            long_operation(call, response, unread).await?
        };
        let mut operation = LongMessage::default();
        operation.add_message(tag, inner)?;
        // 3 is the field number of `TxnResponse.responses`.
        message.add_message(3, operation)?;
    }
    Ok(message)
}

/// Builds the response to a range, put or deletion, and fills in its unread pairs.
pub(super) async fn long_operation(
    call: &Call,
    response: Response,
    unread: Option<PendingRead>,
) -> Result<LongMessage, Error> {
    let pages = match unread {
        Some(PendingRead { range, snapshot, first_read }) => {
            Some(RangePages::open(call, range, snapshot, first_read).await?)
        }
        None => None,
    };
    // The tags are the field numbers of `prev_kv` and `prev_kvs`.
    let (mut message, previous) = match (response, pages) {
        (Response::ResponseRange(range), Some(pages)) => return pages.response(call, range.header).await,
        (Response::ResponseRange(range), None) => (LongMessage::new(&range), None),
        (Response::ResponsePut(put), pages) => (LongMessage::new(&put), pages.zip(Some(2))),
        (Response::ResponseDeleteRange(delete), pages) => (LongMessage::new(&delete), pages.zip(Some(3))),
        (Response::ResponseTxn(_), _) => return Err(error::UNEXPECTED_REPLY),
    };
    if let Some((pages, tag)) = previous {
        message.add_range(call, pages, PairEncoding::Pairs { tag }).await?;
    }
    Ok(message)
}

/// Gives each inner response a header with just one field: the store's revision after that operation. So a client that
/// watches from just after a read's revision still sees the later writes of the same transaction. `revision` is the
/// revision after the whole transaction.
fn add_headers(response: &mut TxnResponse, revision: Revision) {
    let mut headers = Vec::new();
    collect_headers(response, &mut headers);
    let first_write = headers.iter().position(|(_, has_written)| *has_written).unwrap_or(0);
    for (position, (header, _)) in headers.into_iter().enumerate() {
        let revision = revision.0.cast_signed() - i64::from(position < first_write);
        *header = Some(ResponseHeader { revision, ..Default::default() });
    }
}

/// Collects the header of each operation in order, together with a flag that says whether the operation changed a key.
/// As in etcd, the header of a nested transaction stays empty.
fn collect_headers<'r>(response: &'r mut TxnResponse, headers: &mut Vec<(&'r mut Option<ResponseHeader>, bool)>) {
    for operation in &mut response.responses {
        match &mut operation.response {
            Some(Response::ResponseRange(range)) => headers.push((&mut range.header, false)),
            Some(Response::ResponsePut(put)) => headers.push((&mut put.header, true)),
            Some(Response::ResponseDeleteRange(delete)) => headers.push((&mut delete.header, delete.deleted > 0)),
            Some(Response::ResponseTxn(nested)) => {
                nested.header = Some(ResponseHeader::default());
                collect_headers(nested, headers);
            }
            None => {}
        }
    }
}
