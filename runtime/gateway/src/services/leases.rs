//! The `Lease` service of etcd.

use super::{
    OperationResult, decode,
    long_messages::{Items, LongMessage},
    long_ranges::Pages,
    only_result,
    ranges::Snapshot,
    request,
};
use crate::{
    calls::{Call, LongReply},
    error::{self, Error},
    messages::etcdserverpb::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
        LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
        LeaseTimeToLiveResponse, RangeRequest,
    },
};
use bytes::Bytes;
use iosdb_core::{LeaseId, Revision, Span, client::ExecutionMode, message::ReadMode};
use iosdb_store::{List, Operation, encode_list};

/// The longest time to live that etcd grants, in seconds. Ios accepts requests up to the same limit, but shortens the
/// granted TTL to at most a hundred years.
const TTL_MAX: i64 = 9_000_000_000;

fn lease(id: i64) -> LeaseId {
    LeaseId(id.cast_unsigned())
}

fn seconds(span: Span) -> i64 {
    (span.0 / Span::secs(1).0).cast_signed()
}

pub async fn grant(call: &Call, grant: LeaseGrantRequest) -> Result<LeaseGrantResponse, Error> {
    if grant.ttl > TTL_MAX {
        return Err(error::TTL_TOO_LARGE);
    }
    // Grant at least one second: the protocol counts in whole seconds, and could not report a shorter TTL.
    let ttl = Span::secs(grant.ttl.max(1).cast_unsigned());
    let (revision, reply) =
        call.execute(ExecutionMode::Write, request(Operation::Grant { lease: lease(grant.id), ttl })).await?;
    let OperationResult::Granted { lease, ttl } = only_result(&reply)? else { return Err(error::UNEXPECTED_REPLY) };
    let (header, id) = (call.header(revision), lease.0.cast_signed());
    Ok(LeaseGrantResponse { header, id, ttl: seconds(ttl), error: String::new() })
}

pub async fn revoke(call: &Call, revoke: LeaseRevokeRequest) -> Result<LeaseRevokeResponse, Error> {
    let operation = Operation::Revoke { lease: lease(revoke.id) };
    let (revision, reply) = call.execute(ExecutionMode::Write, request(operation)).await?;
    only_result(&reply)?;
    Ok(LeaseRevokeResponse { header: call.header(revision) })
}

/// Answers keep-alives in order. All buffered keep-alives are batched into one request. An unknown lease gets a TTL of
/// 0, not an error.
pub async fn keep_alive(call: &Call) -> Result<(), Error> {
    while let Some(first) = call.message().await {
        let mut ids = vec![decode::<LeaseKeepAliveRequest>(first)?.id];
        while !call.record_limit("refresh_batch_max", ids.len() >= call.limits().refresh_batch_max)
            && let Some(message) = call.buffered_message()
        {
            ids.push(decode::<LeaseKeepAliveRequest>(message)?.id);
        }
        let leases = encode_list(&ids.iter().copied().map(lease).collect::<Vec<_>>());
        let payload = request(Operation::Refresh { leases: List::new(&leases) });
        let (revision, reply) = call.execute_urgently(ExecutionMode::Write, payload).await?;
        let OperationResult::Refreshed(ttls) = only_result(&reply)? else { return Err(error::UNEXPECTED_REPLY) };
        let header = call.header(revision);
        for (id, ttl) in ids.into_iter().zip(ttls.items()) {
            call.send(&LeaseKeepAliveResponse { header, id, ttl: seconds(ttl) }).await;
        }
    }
    Ok(())
}

pub async fn time_to_live(call: &Call, query: LeaseTimeToLiveRequest) -> Result<(), Error> {
    match show(call, query.id, query.keys).await {
        Err(error) if error.kind == error::Kind::RequestTooLarge => {
            return Box::pin(reply_with_many_keys(call, query.id)).await;
        }
        result => call.reply(&result?.1),
    }
    Ok(())
}

/// Reads the TTL of a lease, and also its keys if `keys` is set. As in etcd, an unknown lease has a TTL of -1.
async fn show(call: &Call, id: i64, keys: bool) -> Result<(Revision, LeaseTimeToLiveResponse), Error> {
    let operation = Operation::ShowLease { lease: lease(id), keys };
    let (revision, reply) = call.execute(ExecutionMode::Read(ReadMode::Leader), request(operation)).await?;
    let not_found = LeaseTimeToLiveResponse { header: call.header(revision), id, ttl: -1, ..Default::default() };
    match only_result(&reply) {
        Ok(OperationResult::Lease { ttl, left, keys, .. }) => {
            let keys = keys.items().map(|key| reply.slice_ref(key)).collect();
            Ok((revision, LeaseTimeToLiveResponse { ttl: seconds(left), granted_ttl: seconds(ttl), keys, ..not_found }))
        }
        Ok(_) => Err(error::UNEXPECTED_REPLY),
        Err(error) if error.kind == error::Kind::LeaseNotFound => Ok((revision, not_found)),
        Err(error) => Err(error),
    }
}

/// Answers `LeaseTimeToLive` for a lease whose keys do not fit into one reply of the store. The keys are read in pages,
/// and all pages must be read at the same revision. But the store's index from leases to keys has no history. So this
/// function scans all keys and filters them by lease.
async fn reply_with_many_keys(call: &Call, id: i64) -> Result<(), Error> {
    let mut permit = LongReply::request(call);
    permit.wait(call).await?;
    let (revision, response) = show(call, id, false).await?;
    let mut message = LongMessage::new(&response);
    if response.ttl >= 0 {
        let all_keys = RangeRequest { range_end: Bytes::from_static(b"\0"), keys_only: true, ..Default::default() };
        let pages = Pages::open(call, all_keys, Snapshot::at(revision), None).await?;
        message.add_range(call, pages, Items::KeysOf { tag: 5, lease: lease(id) }).await?;
    }
    message.send(call).await
}

pub async fn list(call: &Call, _: LeaseLeasesRequest) -> Result<(), Error> {
    let (mut pages, mut from) = (Vec::new(), LeaseId::NONE);
    let header = loop {
        let payload = request(Operation::Leases { from });
        let (revision, reply) = call.execute_or_read_locally(ExecutionMode::Read(ReadMode::Leader), payload).await?;
        call.charge_reply(reply.len())?;
        let OperationResult::Leases { leases: found, more } = only_result(&reply)? else {
            return Err(error::UNEXPECTED_REPLY);
        };
        let mut leases = Vec::new();
        for lease in found.items() {
            leases.push(LeaseStatus { id: lease.0.cast_signed() });
            from = LeaseId(lease.0.saturating_add(1));
        }
        pages.push(LeaseLeasesResponse { header: None, leases });
        if !more {
            break call.header(revision);
        }
    };
    let mut message = LongMessage::new(&LeaseLeasesResponse { header, leases: Vec::new() });
    pages.into_iter().for_each(|page| message.add_fields(&page));
    message.send(call).await
}
