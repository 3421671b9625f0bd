//! The service `Holders`: who holds locks and leases.

use super::{OperationResult, encode_request, history::to_author_message, only_result};
use crate::{
    calls::Call,
    error::{self, Code, Error},
    messages::iospb::{
        LeaseSummary, LeasesRequest, LeasesResponse, LockParticipant, LockQueue, LocksRequest, LocksResponse,
    },
};
use bytes::Bytes;
use iosdb_core::{LeaseId, Nanos, service::Access};
use iosdb_store::{
    Operation,
    locks::{LeaseCursor, LeaseQuery, LeaseRow, LockListing, Participant},
};
use prost::Message;

/// A response lists at most this many holders of each lock, and at most this many waiters.
const LISTED_PARTICIPANTS_MAX: usize = 100;
const LISTED_LEASES_MAX: usize = 1000;
/// Once a response has reached this size, no further lock is added to it.
const LOCKS_BYTES_MAX: usize = 128 << 10;
/// A listing of locks needs at most this many bytes of memory for each byte that it has read from the store.
const MEMORY_FACTOR: usize = 8;

pub async fn locks(call: &Call, query: LocksRequest) -> Result<LocksResponse, Error> {
    let mut listing = LockListing::new(&query.prefix);
    while let Some(request) = listing.request() {
        let (_, reply) = call.execute(Access::Read.into(), request).await?;
        call.charge_reply(MEMORY_FACTOR * reply.len()).map_err(|error| Error {
            limit: error.limit,
            ..Error::with_text(Code::ResourceExhausted, "too many locks to sort; set a prefix, or use `ios lock ls`")
        })?;
        listing.on_reply(&reply)?;
    }
    let mut locks = Vec::new();
    let mut bytes = 0;
    for queue in listing.queues(&query.cursor) {
        let name = Bytes::copy_from_slice(queue.name);
        if bytes >= LOCKS_BYTES_MAX {
            return Ok(LocksResponse { locks, more: true, cursor: name });
        }
        let lock = LockQueue {
            name,
            kind: queue.kind.to_owned(),
            permits: queue.permits.into(),
            holders: queue
                .participants()
                .take(queue.holder_count.min(LISTED_PARTICIPANTS_MAX))
                .map(to_lock_participant)
                .collect(),
            holder_count: queue.holder_count as i64,
            waiter_count: queue.waiters().len() as i64,
            waiters: queue.waiters().take(LISTED_PARTICIPANTS_MAX).map(to_lock_participant).collect(),
        };
        bytes += lock.encoded_len();
        locks.push(lock);
    }
    Ok(LocksResponse { locks, ..Default::default() })
}

fn to_lock_participant(entry: Participant<'_>) -> LockParticipant {
    LockParticipant {
        key: Bytes::copy_from_slice(entry.key),
        lease: entry.lease.0.cast_signed(),
        token: entry.token.0.cast_signed(),
        host: entry.host.unwrap_or_default(),
        process: entry.process.unwrap_or_default().into(),
        program: entry.program.unwrap_or_default(),
        user: entry.owner.user().unwrap_or_default().to_owned(),
        value: Bytes::copy_from_slice(entry.value),
        time_ms: entry.since.0.cast_signed(),
        author: to_author_message(entry.owner),
    }
}

pub async fn leases(call: &Call, query: LeasesRequest) -> Result<LeasesResponse, Error> {
    let from = LeaseCursor { lease: LeaseId(query.cursor.cast_unsigned()), key: b"" };
    let read = encode_request(Operation::DescribeLeases(LeaseQuery { locks: None, from }));
    let (_, reply) = call.execute(Access::Read.into(), read).await?;
    let OperationResult::LeasePage(page) = only_result(&reply)? else { return Err(error::UNEXPECTED_REPLY) };
    let milliseconds = |duration: Nanos| (duration.0 / Nanos::millis(1).0).cast_signed();
    let summary = |row: LeaseRow<'_>| LeaseSummary {
        id: row.lease.0.cast_signed(),
        ttl_ms: milliseconds(row.ttl),
        remaining_ms: milliseconds(row.left),
        owner: row.granted.author.user().unwrap_or_default().to_owned(),
        key_count: row.key_count.cast_signed(),
        first_key: row.pair.map(|pair| reply.slice_ref(pair.key)).unwrap_or_default(),
        author: to_author_message(row.granted.author),
    };
    let limit = usize::try_from(query.limit).ok().filter(|limit| (1..LISTED_LEASES_MAX).contains(limit));
    let mut rows = page.rows.items();
    let leases = rows.by_ref().take(limit.unwrap_or(LISTED_LEASES_MAX)).map(summary).collect();
    let next = rows.next().map(|row| row.lease).or(page.next.map(|next| next.lease));
    Ok(LeasesResponse { leases, more: next.is_some(), cursor: next.unwrap_or_default().0.cast_signed() })
}
