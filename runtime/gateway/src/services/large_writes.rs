//! Writes that touch many keys, or whose results do not fit into one reply of the store.
//!
//! Every member builds the reply to a write, and keeps it for retries, so the store refuses a write with a long reply.
//! The gateway then executes the write as a large request, without its ranges and previous entries, and reads those
//! from the history afterwards. The write is still atomic, and each read sees the state that it would have seen in it.
//!
//! A read-only transaction with conditions on very many keys takes the same path, because members expect a long pause
//! only from the log.

use super::{
    kv::execute_transaction,
    ranges::{self, ReadStrategy, Snapshot},
};
use crate::{
    calls::Call,
    error::Error,
    messages::etcdserverpb::{
        RangeRequest, RequestOp, TxnRequest, TxnResponse, request_op::Request, response_op::Response,
    },
};
use bytes::Bytes;
use iosdb_core::Revision;

/// Executes one put or deletion. Returns the revision after it, and the response without a header.
pub(super) async fn single(call: &Call, request: Request) -> Result<(Revision, Option<Response>), Error> {
    let success = vec![RequestOp { request: Some(request) }];
    let (revision, mut response) = transaction(call, &TxnRequest { success, ..Default::default() }, false).await?;
    Ok((revision, response.responses.pop().and_then(|operation| operation.response)))
}

/// Returns the revision after the transaction, and the response without headers.
pub(super) async fn transaction(
    call: &Call,
    transaction: &TxnRequest,
    has_overlap: bool,
) -> Result<(Revision, TxnResponse), Error> {
    let mut write = transaction.clone();
    remove_reads(&mut write);
    let (revision, mut response) = execute_transaction(call, &write, has_overlap, ReadStrategy::LargeRequest).await?;
    let mut executed = Vec::new();
    collect_executed(transaction, &mut response, &mut executed);
    let has_changes = executed.iter().any(|(_, response)| changes_of(response) > 0);
    let mut snapshot = Snapshot::at(Revision(revision.0 - u64::from(has_changes)));
    for (request, response) in executed {
        read_results(call, request, response, snapshot).await.map_err(|error| Error::results_lost(&error))?;
        snapshot.changes += changes_of(response);
    }
    Ok((revision, response))
}

fn remove_reads(transaction: &mut TxnRequest) {
    let operations = transaction.success.iter_mut().chain(&mut transaction.failure);
    for request in operations.filter_map(|operation| operation.request.as_mut()) {
        match request {
            // A count of one key remains, because a range with an invalid revision must fail the transaction.
            Request::RequestRange(range) => {
                let (key, revision) = (range.key.clone(), range.revision);
                *range = RangeRequest { key, revision, count_only: true, ..Default::default() };
            }
            Request::RequestPut(put) => put.prev_kv = false,
            Request::RequestDeleteRange(delete) => delete.prev_kv = false,
            Request::RequestTxn(nested) => remove_reads(nested),
        }
    }
}

/// Collects the operations that were executed, in their order, except for nested transactions themselves.
fn collect_executed<'t>(
    transaction: &'t TxnRequest,
    response: &'t mut TxnResponse,
    executed: &mut Vec<(&'t Request, &'t mut Response)>,
) {
    let branch = if response.succeeded { &transaction.success } else { &transaction.failure };
    let requests = branch.iter().filter_map(|operation| operation.request.as_ref());
    for pair in requests.zip(response.responses.iter_mut().filter_map(|operation| operation.response.as_mut())) {
        match pair {
            (Request::RequestTxn(nested), Response::ResponseTxn(response)) => {
                collect_executed(nested, response, executed)
            }
            pair => executed.push(pair),
        }
    }
}

/// The number of changes that an operation has added to the history.
fn changes_of(response: &Response) -> u64 {
    match response {
        Response::ResponsePut(_) => 1,
        Response::ResponseDeleteRange(delete) => delete.deleted.cast_unsigned(),
        Response::ResponseRange(_) | Response::ResponseTxn(_) => 0,
    }
}

/// Adds to `response` what [`remove_reads`] has removed. `snapshot` is the state right before the operation.
async fn read_results(
    call: &Call,
    request: &Request,
    response: &mut Response,
    snapshot: Snapshot,
) -> Result<(), Error> {
    let previous = async |key: &Bytes, range_end: &Bytes| {
        let range = RangeRequest { key: key.clone(), range_end: range_end.clone(), ..Default::default() };
        ranges::read_at(call, &range, snapshot).await.map(|response| response.kvs)
    };
    match (request, response) {
        (Request::RequestRange(range), Response::ResponseRange(response)) => {
            *response = ranges::read_at(call, range, snapshot).await?;
        }
        (Request::RequestPut(put), Response::ResponsePut(response)) if put.prev_kv => {
            response.prev_kv = previous(&put.key, &Bytes::new()).await?.pop();
        }
        (Request::RequestDeleteRange(delete), Response::ResponseDeleteRange(response)) if delete.prev_kv => {
            response.prev_kvs = previous(&delete.key, &delete.range_end).await?;
        }
        _ => {}
    }
    Ok(())
}
