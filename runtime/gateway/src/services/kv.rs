//! The service `KV`: reads, writes, transactions and compaction.

use super::{
    OperationResult, key_value, keys, only_result,
    ranges::{self, ReadStrategy},
    request, results, transactions,
};
use crate::{
    calls::Call,
    error::{self, Error},
    messages::etcdserverpb::{
        CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
        RangeRequest, RangeResponse, TxnRequest, TxnResponse,
    },
};
use bytes::Bytes;
use iosdb_core::{LeaseId, Revision, client::ExecutionMode};
use iosdb_store::{Operation, Put, PutLease};

/// `etcdctl endpoint health` reads this key, so reads of it are treated as urgent. The key need not exist.
const HEALTH_KEY: &[u8] = b"health";

pub async fn range(call: &Call, request: RangeRequest) -> Result<RangeResponse, Error> {
    ranges::check(&request)?;
    ReadStrategy::with_fallback(async |strategy| read_range(call, &request, strategy).await).await
}

async fn read_range(call: &Call, request: &RangeRequest, strategy: ReadStrategy) -> Result<RangeResponse, Error> {
    let mut operations = Vec::new();
    ranges::encode_operations(request, strategy, &mut operations);
    let (mode, payload) = (ranges::read_mode(request.serializable), operations.into());
    let (revision, reply) = match &request.key[..] {
        HEALTH_KEY => call.execute_urgently(mode, payload).await?,
        _ => call.execute(mode, payload).await?,
    };
    let mut partial = ranges::decode_results(request, strategy, &reply, &mut results(&reply)?.into_iter())?;
    if !partial.is_complete() {
        partial.read_remaining(call, request, revision).await?;
    }
    Ok(RangeResponse { header: call.header(revision), ..partial.finish(request) })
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
    Ok(PutResponse { header: call.header(revision), ..put_response(&reply, &only_result(&reply)?)? })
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
    Ok(DeleteRangeResponse { header: call.header(revision), ..delete_response(&reply, &only_result(&reply)?)? })
}

pub async fn transaction(call: &Call, transaction: TxnRequest) -> Result<TxnResponse, Error> {
    let has_overlap = transactions::check(&transaction)?;
    let execute = async |strategy| execute_transaction(call, &transaction, has_overlap, strategy).await;
    if transactions::has_writes(&transaction) {
        execute(ReadStrategy::SingleRequest).await
    } else {
        ReadStrategy::with_fallback(execute).await
    }
}

async fn execute_transaction(
    call: &Call,
    transaction: &TxnRequest,
    has_overlap: bool,
    strategy: ReadStrategy,
) -> Result<TxnResponse, Error> {
    let (mode, payload) = transactions::encode(transaction, has_overlap, strategy, compacted_revision(call));
    let (revision, reply) = call.execute(mode, payload).await?;
    let mut partial = transactions::decode_result(transaction, strategy, &reply, only_result(&reply)?)?;
    partial.read_remaining(call, revision).await?;
    let mut response = partial.response;
    transactions::add_headers(&mut response, revision);
    Ok(TxnResponse { header: call.header(revision), ..response })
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
