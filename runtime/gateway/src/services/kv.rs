//! The service `KV`: reads, writes, transactions and compaction.

use super::{
    OperationResult, key_value, keys, large_writes, only_result,
    ranges::{self, PartialRange, ReadStrategy},
    request, results, transactions,
};
use crate::{
    calls::{Call, LongReply},
    error::{self, Error},
    messages::etcdserverpb::{
        CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
        RangeRequest, TxnRequest, TxnResponse, request_op::Request, response_op::Response,
    },
};
use bytes::Bytes;
use iosdb_core::{LeaseId, Revision, client::ExecutionMode};
use iosdb_store::{Operation, Put, PutLease};

/// `etcdctl endpoint health` reads this key, so reads of it are treated as urgent. The key need not exist.
const HEALTH_KEY: &[u8] = b"health";

pub async fn range(call: &Call, request: RangeRequest) -> Result<(), Error> {
    ranges::check(&request)?;
    let (revision, partial, _permit) = begin_range(call, &request).await?;
    partial.reply(call, &request, revision).await
}

pub async fn range_stream(call: &Call, request: RangeRequest) -> Result<(), Error> {
    ranges::check(&request)?;
    if !ranges::can_stream(&request) {
        return Err(error::NOT_STREAMED);
    }
    let (revision, partial, _permit) = begin_range(call, &request).await?;
    partial.reply_in_chunks(call, &request, revision).await
}

/// Reads the first page. A long range also needs a permit, and holds no page while it waits for one.
async fn begin_range(
    call: &Call,
    request: &RangeRequest,
) -> Result<(Revision, PartialRange, Option<LongReply>), Error> {
    let mut permit = None;
    loop {
        let read = async |strategy| read_first_page(call, request, strategy).await;
        let (revision, partial) = ReadStrategy::with_fallback(read).await?;
        if !partial.is_long() || permit.get_or_insert_with(|| LongReply::request(call)).is_granted() {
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
    let mut operations = Vec::new();
    ranges::encode_operations(request, strategy, &mut operations);
    let (mode, payload) = (ranges::read_mode(request.serializable), operations.into());
    let (revision, reply) = match &request.key[..] {
        HEALTH_KEY => call.execute_urgently(mode, payload).await?,
        _ => call.execute(mode, payload).await?,
    };
    Ok((revision, ranges::decode_results(request, strategy, &reply, &mut results(&reply)?.into_iter())?))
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

pub(super) fn put_response(reply: &Bytes, result: &OperationResult<'_>) -> Result<PutResponse, Error> {
    let OperationResult::Written { previous } = result else { return Err(error::UNEXPECTED_REPLY) };
    Ok(PutResponse { header: None, prev_kv: previous.map(|pair| key_value(reply, pair)) })
}

pub async fn put(call: &Call, put: PutRequest) -> Result<PutResponse, Error> {
    check_put(&put)?;
    let (revision, reply) = call.execute(ExecutionMode::Write, request(put_operation(&put))).await?;
    let (revision, response) = match only_result(&reply) {
        Err(error) if error == error::REQUEST_TOO_LARGE => {
            match Box::pin(large_writes::single(call, Request::RequestPut(put))).await? {
                (revision, Some(Response::ResponsePut(response))) => (revision, response),
                _ => return Err(error::UNEXPECTED_REPLY),
            }
        }
        result => (revision, put_response(&reply, &result?)?),
    };
    Ok(PutResponse { header: call.header(revision), ..response })
}

pub(super) fn delete_operation(request: &DeleteRangeRequest) -> Operation<'_> {
    Operation::Delete { keys: keys(&request.key, &request.range_end), limit: u32::MAX, previous: request.prev_kv }
}

pub(super) fn delete_response(reply: &Bytes, result: &OperationResult<'_>) -> Result<DeleteRangeResponse, Error> {
    let OperationResult::Deleted(deleted) = result else { return Err(error::UNEXPECTED_REPLY) };
    let prev_kvs = deleted.pairs.items().map(|pair| key_value(reply, pair)).collect();
    Ok(DeleteRangeResponse { header: None, deleted: deleted.count.cast_signed(), prev_kvs })
}

pub async fn delete(call: &Call, delete: DeleteRangeRequest) -> Result<DeleteRangeResponse, Error> {
    if delete.key.is_empty() {
        return Err(error::EMPTY_KEY);
    }
    let (revision, reply) = call.execute(ExecutionMode::Write, request(delete_operation(&delete))).await?;
    let (revision, response) = match only_result(&reply) {
        Err(error) if error == error::REQUEST_TOO_LARGE => {
            match Box::pin(large_writes::single(call, Request::RequestDeleteRange(delete))).await? {
                (revision, Some(Response::ResponseDeleteRange(response))) => (revision, response),
                _ => return Err(error::UNEXPECTED_REPLY),
            }
        }
        result => (revision, delete_response(&reply, &result?)?),
    };
    Ok(DeleteRangeResponse { header: call.header(revision), ..response })
}

pub async fn transaction(call: &Call, transaction: TxnRequest) -> Result<TxnResponse, Error> {
    let has_overlap = transactions::check(&transaction, call.limits().transaction_operations_max)?;
    let execute = async |strategy| execute_transaction(call, &transaction, has_overlap, strategy).await;
    let result = if transactions::has_writes(&transaction) {
        execute(ReadStrategy::SingleRequest).await
    } else {
        ReadStrategy::with_fallback(execute).await
    };
    let (revision, mut response) = match result {
        // The refused transaction has changed nothing.
        Err(error) if error == error::REQUEST_TOO_LARGE => {
            Box::pin(large_writes::transaction(call, &transaction, has_overlap)).await?
        }
        result => result?,
    };
    transactions::add_headers(&mut response, revision);
    Ok(TxnResponse { header: call.header(revision), ..response })
}

/// Returns the revision after the transaction, and the response without headers.
pub(super) async fn execute_transaction(
    call: &Call,
    transaction: &TxnRequest,
    has_overlap: bool,
    strategy: ReadStrategy,
) -> Result<(Revision, TxnResponse), Error> {
    let (mode, payload) = transactions::encode(transaction, has_overlap, strategy, compacted_revision(call));
    let (revision, reply) = call.execute(mode, payload).await?;
    let mut partial = transactions::decode_result(transaction, strategy, &reply, only_result(&reply)?)?;
    partial.read_remaining(call, revision).await?;
    Ok((revision, partial.response))
}

/// The revision of the last compaction. Before the first one, it is -1, as in etcd.
fn compacted_revision(call: &Call) -> i64 {
    call.with_member(
        |member| if member.oldest_revision == Revision(0) { -1 } else { member.oldest_revision.0.cast_signed() },
    )
}

pub async fn compact(call: &Call, compact: CompactionRequest) -> Result<CompactionResponse, Error> {
    if compact.revision == 0 && compacted_revision(call) < 0 {
        return Ok(CompactionResponse { header: call.header(call.current_revision().await?) });
    }
    let revision = Revision(compact.revision.max(0).cast_unsigned());
    let (revision, reply) = call.execute(ExecutionMode::Write, request(Operation::Compact { revision })).await?;
    only_result(&reply)?;
    Ok(CompactionResponse { header: call.header(revision) })
}
