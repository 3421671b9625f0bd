//! Writes that touch many keys, or whose results do not fit into one reply of the store.
//!
//! Every member builds the reply to a write, and keeps it for retries, so the store rejects a write with a long reply.
//! The gateway then removes the reads (ranges and `prev_kv`) from the write, and executes the rest as a large request.
//! Such a request is exempt from the store's limits on how many keys it touches (`Operation::AllowLarge`). Afterwards
//! the gateway serves the reads from the store's history. The write is still atomic, and each read sees the state that
//! it would have seen inside the transaction.
//!
//! A read-only transaction with conditions on very many keys also goes through the log as a large request. The
//! store's limit on the work of one write holds for all large requests.

use super::{
    kv::execute_transaction,
    ranges::{ReadSnapshot, ReadStrategy},
    transactions::{self, PartialTxn, PendingRead},
};
use crate::{
    calls::{Call, LongReplyPermit},
    error::{self, Error},
    messages::etcdserverpb::{
        RangeRequest, RequestOp, TxnRequest, TxnResponse, request_op::Request, response_op::Response,
    },
    rejections::Limit,
};
use iosdb_core::Revision;

/// Executes one put or deletion, and replies.
pub(super) async fn put_or_delete(call: &Call, request: Request) -> Result<(), Error> {
    let transaction = TxnRequest { success: vec![RequestOp { request: Some(request) }], ..Default::default() };
    let (revision, mut partial, _permit) = execute(call, &transaction, false).await?;
    let mut response = partial.response.responses.pop().and_then(|operation| operation.response);
    match &mut response {
        Some(Response::ResponsePut(put)) => put.header = call.header(revision),
        Some(Response::ResponseDeleteRange(delete)) => delete.header = call.header(revision),
        _ => {}
    }
    let response = response.ok_or(error::UNEXPECTED_REPLY)?;
    let unread = partial.unread.pop_front();
    let reply = async { transactions::long_operation(call, response, unread.unzip().1).await?.send(call).await };
    reply.await.map_err(|error| Error::results_lost(&error))
}

/// Executes a transaction, and replies. `has_overlap` says whether the transaction might put and delete the same key.
pub(super) async fn transaction(call: &Call, transaction: &TxnRequest, has_overlap: bool) -> Result<(), Error> {
    let (revision, partial, _permit) = execute(call, transaction, has_overlap).await?;
    partial.reply(call, revision).await.map_err(|error| Error::results_lost(&error))
}

/// Executes a transaction without its reads. Returns the revision after the transaction, the response without headers,
/// and, if any reads were removed, the permit to send a long reply.
async fn execute(
    call: &Call,
    transaction: &TxnRequest,
    has_overlap: bool,
) -> Result<(Revision, PartialTxn, Option<LongReplyPermit>), Error> {
    let mut write = transaction.clone();
    remove_reads(&mut write);
    // Acquire the permit before writing, so that a call that times out here has changed nothing.
    let mut permit = (write != *transaction).then(|| LongReplyPermit::request(call));
    if let Some(permit) = &mut permit {
        permit.wait(call).await?;
    }
    let (revision, mut partial) =
        execute_transaction(call, &write, has_overlap, ReadStrategy::LargeRequest).await.map_err(with_hint)?;
    let mut executed = Vec::new();
    collect_executed(transaction, &partial.response, &mut executed);
    let has_changes = executed.iter().any(|(_, response)| changes_of(response) > 0);
    let mut snapshot = ReadSnapshot::at(Revision(revision.0 - u64::from(has_changes)));
    for (position, (request, response)) in executed.into_iter().enumerate() {
        partial
            .unread
            .extend(removed_read(request).map(|range| (position, PendingRead { range, snapshot, first_read: None })));
        snapshot.changes += changes_of(response);
    }
    Ok((revision, partial, permit))
}

/// Adds a hint to the error for a write that touches too many keys. etcd has no such limit, so etcd's error text alone
/// would be misleading.
fn with_hint(error: Error) -> Error {
    if error.limit != Some(Limit::RequestKeys) {
        return error;
    }
    let hint = "it touches too many keys or bytes; split it, or spread its keys over more leases";
    Error { text: format!("{}: {hint}", error.text).into(), ..error }
}

fn remove_reads(transaction: &mut TxnRequest) {
    let operations = transaction.success.iter_mut().chain(&mut transaction.failure);
    for request in operations.filter_map(|operation| operation.request.as_mut()) {
        match request {
            // The range is not dropped, but replaced by a cheap count of a single key, because a range with an invalid
            // revision must still make the transaction fail.
            Request::RequestRange(range) => {
                let key = range.key.clone();
                let revision = range.revision;
                *range = RangeRequest { key, revision, count_only: true, ..Default::default() };
            }
            Request::RequestPut(put) => put.prev_kv = false,
            Request::RequestDeleteRange(delete) => delete.prev_kv = false,
            Request::RequestTxn(nested) => remove_reads(nested),
        }
    }
}

/// Collects the executed operations in order, flattening nested transactions.
fn collect_executed<'t>(
    transaction: &'t TxnRequest,
    response: &'t TxnResponse,
    executed: &mut Vec<(&'t Request, &'t Response)>,
) {
    let branch = if response.succeeded { &transaction.success } else { &transaction.failure };
    let requests = branch.iter().filter_map(|operation| operation.request.as_ref());
    for pair in requests.zip(response.responses.iter().filter_map(|operation| operation.response.as_ref())) {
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

/// The read that [`remove_reads`] strips from an operation. It must run against the state just before that operation.
fn removed_read(request: &Request) -> Option<RangeRequest> {
    match request {
        Request::RequestRange(range) => Some(range.clone()),
        Request::RequestPut(put) if put.prev_kv => Some(RangeRequest { key: put.key.clone(), ..Default::default() }),
        Request::RequestDeleteRange(delete) if delete.prev_kv => {
            Some(RangeRequest { key: delete.key.clone(), range_end: delete.range_end.clone(), ..Default::default() })
        }
        _ => None,
    }
}
