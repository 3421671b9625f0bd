//! The store's requests: encoding, checking and splitting them.
//!
//! A request is a list of operations, executed atomically and in order. [`Operation::If`] holds further operations, so
//! a request that contains one is a transaction. Decoding copies nothing.

mod arguments;
mod changes;
pub(crate) mod leases;
mod operation;
mod transaction;
pub(crate) mod undo;

pub use arguments::{Keys, Order, Part, Put, PutLease, Range, SortBy};
pub use changes::ChangeQuery;
pub use operation::{Operation, is_refresh};
pub use transaction::{Compare, Relation, Target, Transaction};

use crate::codec::{Codec, List};
use alloc::{collections::BTreeSet, vec::Vec};
use bytes::Bytes;
use iosdb_core::{Revision, service::Access};

/// Maximum number of operations in one request, including those nested in [`Operation::If`]. For etcd clients, a
/// setting also limits each of a transaction's lists (its conditions and its two branches), by default to 128 items.
pub const OPERATIONS_MAX: usize = 1 << 15;
/// The highest revision that [`Operation::RaiseRevision`] accepts. It leaves enough higher revisions that a store never
/// runs out of them.
pub const RAISED_REVISION_MAX: Revision = Revision(1 << 62);
/// How deep [`Operation::If`] may be nested. Clients of etcd nest transactions ten deep.
pub const DEPTH_MAX: usize = 16;

/// The error for bytes that are not a valid request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadRequest {
    /// The bytes are not the encoding of any request.
    #[error("the bytes are not a request of the store")]
    Malformed,
    /// The request has no operation.
    #[error("the request has no operation")]
    Empty,
    /// The request has more than [`OPERATIONS_MAX`] operations.
    #[error("the request has more than {OPERATIONS_MAX} operations")]
    TooManyOperations,
    /// Transactions are nested deeper than [`DEPTH_MAX`].
    #[error("transactions are nested deeper than {DEPTH_MAX}")]
    TooDeep,
    /// The request has several operations, but the named operation must be the only one in its request.
    #[error("a {0} must be the only operation of its request")]
    NotAlone(&'static str),
    /// The request would raise the revision above [`RAISED_REVISION_MAX`].
    #[error("a revision can be raised to {RAISED_REVISION_MAX} at most")]
    RevisionTooHigh,
}

/// Encodes a request.
pub fn encode(operations: &[Operation<'_>]) -> Result<Bytes, BadRequest> {
    // For a put without a lease this estimate is exact (a tag, flags and two 32-bit lengths make 10 bytes), so most
    // requests need only one allocation.
    let estimated_len = |operation: &Operation<'_>| {
        10 + operation.key().map_or(0, <[u8]>::len) + operation.value().map_or(0, <[u8]>::len)
    };
    let mut bytes = Vec::with_capacity(operations.iter().map(estimated_len).sum());
    operations.iter().for_each(|operation| operation.encode(&mut bytes));
    check(&bytes)?;
    Ok(Bytes::from(bytes))
}

/// Splits a request before each operation that writes a key a second time, because the store rejects a request that
/// writes a key twice. Returns the parts in order. Each part is atomic, but the sequence of parts is not.
pub fn split_rewrites(request: &[u8]) -> Vec<Bytes> {
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let mut written = BTreeSet::new();
    let mut deleted = Vec::new();
    for operation in List::<Operation<'_>>::new(request).into_iter().flatten() {
        let mut writes = Vec::new();
        collect_writes(&operation, &mut writes);
        let is_rewrite = |write: &KeyWrite<'_>| match write {
            KeyWrite::Put(key) => written.contains(key) || deleted.iter().any(|keys: &Keys<'_>| keys.contains(key)),
            KeyWrite::Delete(keys) => {
                written.range(keys.first()..).next().is_some_and(|key: &&[u8]| keys.contains(key))
            }
        };
        if writes.iter().any(is_rewrite) {
            parts.push(Bytes::from(core::mem::take(&mut part)));
            written.clear();
            deleted.clear();
        }
        operation.encode(&mut part);
        for write in writes {
            match write {
                KeyWrite::Put(key) => _ = written.insert(key),
                KeyWrite::Delete(keys) => deleted.push(keys),
            }
        }
    }
    parts.push(Bytes::from(part));
    parts
}

/// A write that an operation may make.
enum KeyWrite<'a> {
    Put(&'a [u8]),
    Delete(Keys<'a>),
}

fn collect_writes<'a>(operation: &Operation<'a>, writes: &mut Vec<KeyWrite<'a>>) {
    match *operation {
        Operation::Delete { keys, .. } => writes.push(KeyWrite::Delete(keys)),
        Operation::If { then, otherwise, .. } => {
            let both_branches = then.into_iter().chain(otherwise);
            both_branches.flatten().for_each(|operation| collect_writes(&operation, writes));
        }
        _ => writes.extend(operation.written_key().map(KeyWrite::Put)),
    }
}

/// Checks a whole request, and returns whether it writes or only reads.
pub fn check(request: &[u8]) -> Result<Access, BadRequest> {
    let operations = List::new(request);
    let count = check_list(operations, 0)?;
    if count == 0 {
        return Err(BadRequest::Empty);
    }
    if count > 1
        && let Some(operation) = find_must_be_alone(operations)
    {
        return Err(BadRequest::NotAlone(operation.name()));
    }
    let writes = operations.items().any(|operation| operation.writes());
    Ok(if writes { Access::Write } else { Access::Read })
}

/// Checks a list of operations that is nested `depth` deep. Returns the number of operations, including nested
/// operations and conditions.
fn check_list(operations: List<'_, Operation<'_>>, depth: usize) -> Result<usize, BadRequest> {
    let mut count = 0;
    for operation in operations {
        count += 1;
        match operation.ok_or(BadRequest::Malformed)? {
            Operation::If { compares, then, otherwise } => {
                if depth == DEPTH_MAX {
                    return Err(BadRequest::TooDeep);
                }
                if !compares.is_valid() {
                    return Err(BadRequest::Malformed);
                }
                count += compares.into_iter().count();
                count += check_list(then, depth + 1)? + check_list(otherwise, depth + 1)?;
            }
            Operation::Refresh { leases } if !leases.is_valid() => return Err(BadRequest::Malformed),
            Operation::Refresh { leases } if leases.into_iter().nth(OPERATIONS_MAX).is_some() => {
                return Err(BadRequest::TooManyOperations);
            }
            Operation::RaiseRevision { revision } if revision > RAISED_REVISION_MAX => {
                return Err(BadRequest::RevisionTooHigh);
            }
            _ => {}
        }
        if count > OPERATIONS_MAX {
            return Err(BadRequest::TooManyOperations);
        }
    }
    Ok(count)
}

/// Finds an operation that must be the only one in its request. Also searches nested branches. The list must be valid.
fn find_must_be_alone<'a>(operations: List<'a, Operation<'a>>) -> Option<Operation<'a>> {
    operations.items().find_map(|operation| match operation {
        Operation::If { then, otherwise, .. } => find_must_be_alone(then).or_else(|| find_must_be_alone(otherwise)),
        other => other.must_be_alone().then_some(other),
    })
}
