//! Pagination of long ranges: a reply has a bounded size and includes the key at which to continue.

use super::{
    Operation, OperationReply, Range, Reply,
    codec::List,
    request::{SortBy, encode},
};
use bytes::Bytes;
use iosdb_core::Revision;

/// The request for the rest of a range, if `reply` contains only the first part of it. `revision` is the revision of
/// the reply: the rest is read at that revision, unless the request specifies a revision. Later changes do not affect
/// the result. Later compactions do not either, as long as the compacted history is still in memory.
///
/// Returns `None` if the range is complete, has reached the request's `limit`, or is not in ascending key order, or if
/// the request has other operations.
pub fn next_page(request: &[u8], revision: Revision, reply: &[u8]) -> Option<Bytes> {
    let mut operations = List::new(request).into_iter();
    let (Some(Some(Operation::Range(range))), None) = (operations.next(), operations.next()) else { return None };
    let Ok(Reply::Outcomes(outcomes)) = Reply::decode(reply) else { return None };
    let [OperationReply::Found(found)] = &outcomes[..] else { return None };
    if !found.more || range.order.by != SortBy::Key || range.order.descending {
        return None;
    }
    let limit = match range.limit {
        u32::MAX => u32::MAX,
        limit => limit.checked_sub(u32::try_from(found.count).ok()?).filter(|rest| *rest > 0)?,
    };
    let read_revision = if range.at == Revision(0) { revision } else { range.at };
    let keys = range.keys.starting_at(found.next);
    let continuation = range.continuation.or(Some(0));
    encode(&[Operation::Range(Range { keys, at: read_revision, limit, continuation, ..range })]).ok()
}

/// Whether a range in `operations` was cut short by the reply's size limit, before the range reached its own `limit`.
/// Only read-only requests are truncated in this way.
pub fn is_truncated(operations: List<'_, Operation<'_>>, outcomes: &[OperationReply<'_>]) -> bool {
    operations.into_iter().flatten().zip(outcomes).any(|operation_and_outcome| match operation_and_outcome {
        (Operation::Range(range), OperationReply::Found(found)) => found.more && found.count < u64::from(range.limit),
        (Operation::If { then, otherwise, .. }, OperationReply::Branch { succeeded, outcomes }) => {
            is_truncated(if *succeeded { then } else { otherwise }, outcomes)
        }
        (_, OperationReply::Lease { rest, .. }) => rest.is_some(),
        _ => false,
    })
}
