//! The service `KV`: reads, writes, transactions and compaction.

use super::{
    OperationResult, decode, decode_reply, encode_request, key_range, large_writes,
    long_ranges::RangePages,
    only_result,
    ranges::{self, PartialRange, ReadSnapshot, ReadStrategy},
    to_key_value,
    transactions::{self, PartialTxn},
};
use crate::{
    calls::{Call, LongReplyPermit},
    error::{self, Error},
    messages::etcdserverpb::{
        CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
        RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader, TxnRequest, request_op::Request,
    },
    rejections::Limit,
};
use bytes::Bytes;
use iosdb_core::{LeaseId, Revision, client::ExecutionMode};
use iosdb_store::{Operation, Put, PutLease};
use prost::Message;

/// `etcdctl endpoint health` reads this key, so reads of it are treated as urgent. The key need not exist.
const HEALTH_KEY: &[u8] = b"health";

pub async fn range(call: &Call, request: RangeRequest) -> Result<(), Error> {
    ranges::check(&request)?;
    let read = async |strategy| read_first_page(call, &request, strategy).await;
    let (revision, mut partial, _permit) = begin_read(call, read, PartialRange::is_long).await?;
    let header = call.header(revision);
    let snapshot = ReadSnapshot::at(revision);
    if partial.is_long() {
        let reply = async move {
            let pages = RangePages::open(call, request, snapshot, Some(partial)).await?;
            pages.response(call, header).await?.send(call).await
        };
        return Box::pin(reply).await;
    }
    partial.count_remaining(call, &request, snapshot).await?;
    call.reply(&RangeResponse { header, ..partial.finish(&request) });
    Ok(())
}

/// Sends the key-value pairs of each page as one message. The header, `count` and `more` come with the last pairs,
/// as in etcd: Kubernetes stops reading when its page is full.
pub async fn range_stream(call: &Call) -> Result<(), Error> {
    let request: RangeRequest = decode(call.request().await?)?;
    ranges::check_for_stream(&request)?;
    let read = async |strategy| read_first_page(call, &request, strategy).await;
    let (revision, partial, _permit) = begin_read(call, read, PartialRange::is_long).await?;
    let header = call.header(revision);
    let snapshot = ReadSnapshot::at(revision);
    let reply = |response| call.reply(&RangeStreamResponse { range_response: Some(response) });
    let mut pages = RangePages::open(call, request, snapshot, Some(partial)).await?;
    // Hold each page back until a later page with pairs is read, because only that shows that it is not the last one.
    let mut last_page = Vec::new();
    while let Some(page) = pages.next(call).await? {
        if page.is_empty() {
            continue;
        }
        let kvs = std::mem::replace(&mut last_page, page);
        if !kvs.is_empty() {
            reply(RangeResponse { kvs, ..Default::default() });
            call.wait_for_capacity().await;
        }
    }
    reply(RangeResponse { header, kvs: last_page, ..pages.totals(call).await? });
    Ok(())
}

/// Reads the first page of a reply. If `is_long` says that the reply is long, the call also needs a permit
/// ([`LongReplyPermit`]). If the call has to wait for the permit, it drops the page to free the memory, and reads the
/// page again afterwards.
pub(super) async fn begin_read<T>(
    call: &Call,
    read: impl AsyncFn(ReadStrategy) -> Result<(Revision, T), Error>,
    is_long: impl Fn(&T) -> bool,
) -> Result<(Revision, T, Option<LongReplyPermit>), Error> {
    let mut permit = None;
    loop {
        let (revision, partial) = ReadStrategy::with_fallback(&read).await?;
        if !is_long(&partial) || permit.get_or_insert_with(|| LongReplyPermit::request(call)).try_acquire() {
            return Ok((revision, partial, permit));
        }
        drop(partial);
        permit.as_mut().expect("it was requested above").wait(call).await?;
    }
}

async fn read_first_page(
    call: &Call,
    request: &RangeRequest,
    strategy: ReadStrategy,
) -> Result<(Revision, PartialRange), Error> {
    if request.serializable {
        call.wait_before_serializable_read().await?;
    }
    let mut operations = Vec::new();
    ranges::encode_operations(request, strategy, &mut operations);
    let mode = ranges::read_mode(request.serializable);
    let payload = operations.into();
    let (revision, reply) = match &request.key[..] {
        HEALTH_KEY => call.execute_urgently(mode, payload).await?,
        _ => call.execute(mode, payload).await?,
    };
    Ok((revision, ranges::decode_results(request, strategy, &reply, &mut decode_reply(&reply)?.into_iter())?))
}

pub(super) fn check_put(request: &PutRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(error::EMPTY_KEY);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(error::VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(error::LEASE_PROVIDED);
    }
    Ok(())
}

pub(super) fn put_operation(request: &PutRequest) -> Operation<'_> {
    let lease = LeaseId(request.lease.cast_unsigned());
    Operation::Put(Put {
        key: &request.key,
        value: (!request.ignore_value).then_some(&request.value[..]),
        lease: if request.ignore_lease { PutLease::Keep } else { PutLease::To(lease) },
        previous: request.prev_kv,
    })
}

pub(super) fn put_response(
    header: Option<ResponseHeader>,
    reply: &Bytes,
    result: &OperationResult<'_>,
) -> Result<PutResponse, Error> {
    let OperationResult::Written { previous } = result else { return Err(error::UNEXPECTED_REPLY) };
    Ok(PutResponse { header, prev_kv: previous.map(|pair| to_key_value(reply, pair)) })
}

pub async fn put(call: &Call, put: PutRequest) -> Result<(), Error> {
    check_put(&put)?;
    check_size_of_write(call, &put)?;
    let lease = LeaseId(put.lease.cast_unsigned());
    let result = write(call, encode_request(put_operation(&put)), Request::RequestPut(put), put_response).await;
    match result {
        // If both the key and the lease are missing, the store reports the key, but etcd reports the lease.
        Err(error) if error.text == error::KEY_NOT_FOUND.text && lease != LeaseId::NONE => {
            Err(if Box::pin(is_lease_missing(call, lease)).await { error::LEASE_NOT_FOUND } else { error })
        }
        result => result,
    }
}

async fn is_lease_missing(call: &Call, lease: LeaseId) -> bool {
    let read = encode_request(Operation::ShowLease { lease, keys: false });
    let Ok((_, reply)) = call.execute(ranges::read_mode(false), read).await else { return false };
    only_result(&reply).is_err_and(|error| error.kind == error::Kind::LeaseNotFound)
}

pub(super) fn delete_operation(request: &DeleteRangeRequest) -> Operation<'_> {
    Operation::Delete { keys: key_range(&request.key, &request.range_end), limit: u32::MAX, previous: request.prev_kv }
}

pub(super) fn delete_response(
    header: Option<ResponseHeader>,
    reply: &Bytes,
    result: &OperationResult<'_>,
) -> Result<DeleteRangeResponse, Error> {
    let OperationResult::Deleted(deleted) = result else { return Err(error::UNEXPECTED_REPLY) };
    let prev_kvs = deleted.pairs.items().map(|pair| to_key_value(reply, pair)).collect();
    Ok(DeleteRangeResponse { header, deleted: deleted.count.cast_signed(), prev_kvs })
}

pub async fn delete(call: &Call, delete: DeleteRangeRequest) -> Result<(), Error> {
    if delete.key.is_empty() {
        return Err(error::EMPTY_KEY);
    }
    check_size_of_write(call, &delete)?;
    write(call, encode_request(delete_operation(&delete)), Request::RequestDeleteRange(delete), delete_response).await
}

fn check_size_of_write(call: &Call, request: &impl Message) -> Result<(), Error> {
    match call.limits().write_bytes_max {
        Some(limit) if request.encoded_len() > limit => {
            Err(error::REQUEST_TOO_LARGE.with_limit(Limit::MaxRequestBytes))
        }
        _ => Ok(()),
    }
}

/// Executes one put or deletion, and replies. `payload` is `request`, encoded as an operation of the store.
async fn write<R: Message>(
    call: &Call,
    payload: Bytes,
    request: Request,
    response: impl FnOnce(Option<ResponseHeader>, &Bytes, &OperationResult<'_>) -> Result<R, Error>,
) -> Result<(), Error> {
    let (revision, reply) = call.execute(ExecutionMode::Write, payload).await?;
    match only_result(&reply) {
        Err(error) if error.kind == error::Kind::RequestTooLarge => {
            return Box::pin(large_writes::put_or_delete(call, request)).await;
        }
        result => call.reply(&response(call.header(revision), &reply, &result?)?),
    }
    Ok(())
}

pub async fn transaction(call: &Call, transaction: TxnRequest) -> Result<(), Error> {
    let has_overlap = transactions::check(&transaction, call.limits().transaction_operations_max)?;
    let execute = async |strategy| execute_transaction(call, &transaction, has_overlap, strategy).await;
    let result = if transactions::has_writes(&transaction) {
        check_size_of_write(call, &transaction)?;
        execute(ReadStrategy::SingleRequest).await.map(|(revision, partial)| (revision, partial, None))
    } else {
        begin_read(call, execute, PartialTxn::is_long).await
    };
    match result {
        Ok((revision, partial, _permit)) => partial.reply(call, revision).await,
        // The rejected transaction has changed nothing, so it is safe to retry as a large write.
        Err(error) if error.kind == error::Kind::RequestTooLarge => {
            Box::pin(large_writes::transaction(call, &transaction, has_overlap)).await
        }
        Err(error) => Err(error),
    }
}

/// Returns the revision after the transaction, and its response. The response has no headers yet, and it is partial
/// because some of its key-value pairs may still be unread. `has_overlap` says whether the transaction might both put
/// and delete the same key.
pub(super) async fn execute_transaction(
    call: &Call,
    transaction: &TxnRequest,
    has_overlap: bool,
    strategy: ReadStrategy,
) -> Result<(Revision, PartialTxn), Error> {
    let (mode, payload) = transactions::encode(transaction, has_overlap, strategy, compacted_revision(call));
    if mode == ranges::read_mode(true) {
        call.wait_before_serializable_read().await?;
    }
    let (revision, reply) = call.execute(mode, payload).await?;
    Ok((revision, transactions::decode_result(transaction, strategy, revision, &reply)?))
}

/// The revision of the last compaction. Before the first compaction, this is -1, as in etcd.
fn compacted_revision(call: &Call) -> i64 {
    call.with_member_status(|member| {
        if member.oldest_revision == Revision(0) { -1 } else { member.oldest_revision.0.cast_signed() }
    })
}

pub async fn compact(call: &Call, compact: CompactionRequest) -> Result<CompactionResponse, Error> {
    if compact.revision == 0 && compacted_revision(call) < 0 {
        return Ok(CompactionResponse { header: call.header(call.current_revision().await?) });
    }
    let revision = Revision(compact.revision.max(0).cast_unsigned());
    let (revision, reply) = call.execute(ExecutionMode::Write, encode_request(Operation::Compact { revision })).await?;
    only_result(&reply)?;
    Ok(CompactionResponse { header: call.header(revision) })
}
