//! The service `Lease`.

use super::{OperationResult, decode, only_result, request};
use crate::{
    calls::Call,
    error::{self, Error},
    messages::etcdserverpb::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
        LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
        LeaseTimeToLiveResponse,
    },
};
use iosdb_core::{LeaseId, Span, client::ExecutionMode, message::ReadMode};
use iosdb_store::{List, Operation, encode_list};

/// The longest time to live that etcd grants, in seconds. Ios accepts such a TTL, but grants at most a hundred years.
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

/// Reports a lease's remaining TTL. The TTL is measured in log time, which stands still while the cluster is idle. So
/// this request goes through the log, like a write, to bring log time up to date.
pub async fn time_to_live(call: &Call, query: LeaseTimeToLiveRequest) -> Result<LeaseTimeToLiveResponse, Error> {
    let operation = Operation::ShowLease { lease: lease(query.id), keys: query.keys };
    let (revision, reply) = call.execute(ExecutionMode::Write, request(operation)).await?;
    let not_found =
        LeaseTimeToLiveResponse { header: call.header(revision), id: query.id, ttl: -1, ..Default::default() };
    match only_result(&reply) {
        Ok(OperationResult::Lease { ttl, left, keys, .. }) => {
            let keys = keys.items().map(|key| reply.slice_ref(key)).collect();
            Ok(LeaseTimeToLiveResponse { ttl: seconds(left), granted_ttl: seconds(ttl), keys, ..not_found })
        }
        Ok(_) => Err(error::UNEXPECTED_REPLY),
        Err(error) if error == error::LEASE_NOT_FOUND => Ok(not_found),
        Err(error) => Err(error),
    }
}

pub async fn list(call: &Call, _: LeaseLeasesRequest) -> Result<LeaseLeasesResponse, Error> {
    let (mut leases, mut from) = (Vec::new(), LeaseId::NONE);
    loop {
        let payload = request(Operation::Leases { from });
        let (revision, reply) = call.execute_or_read_locally(ExecutionMode::Read(ReadMode::Leader), payload).await?;
        call.charge_reply(reply.len())?;
        let OperationResult::Leases { leases: found, more } = only_result(&reply)? else {
            return Err(error::UNEXPECTED_REPLY);
        };
        for lease in found.items() {
            leases.push(LeaseStatus { id: lease.0.cast_signed() });
            from = LeaseId(lease.0.saturating_add(1));
        }
        if !more {
            return Ok(LeaseLeasesResponse { header: call.header(revision), leases });
        }
    }
}
