//! The `Lease` service of etcd.

use super::{
    OperationResult, decode, encode_request,
    kv::begin_read,
    long_messages::{LongMessage, PairEncoding},
    long_ranges::RangePages,
    only_result,
    ranges::ReadSnapshot,
};
use crate::{
    calls::Call,
    error::{self, Error},
    messages::etcdserverpb::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
        LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
        LeaseTimeToLiveResponse, RangeRequest,
    },
};
use bytes::Bytes;
use iosdb_core::{LeaseId, Nanos, Revision, client::ExecutionMode, message::ReadMode};
use iosdb_store::{Keys, List, Operation, encode_list};
use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::{Pin, pin},
    task::{Context, Poll},
};

/// The longest time to live that etcd grants, in seconds. Ios accepts requests up to the same limit, but shortens the
/// granted TTL to at most a hundred years.
const TTL_MAX: i64 = 9_000_000_000;
/// How long a keep-alive waits for the previous refresh of its stream, before it is sent concurrently.
const REFRESH_OVERLAP_DELAY: Nanos = Nanos::millis(250);
/// The most refreshes that one stream has in flight.
const REFRESHES_IN_FLIGHT_MAX: usize = 16;
/// The TTL that a keep-alive stream assumes until it has seen a shorter one.
const UNKNOWN_TTL: Nanos = Nanos::secs(15);

fn to_lease_id(id: i64) -> LeaseId {
    LeaseId(id.cast_unsigned())
}

fn whole_seconds(duration: Nanos) -> i64 {
    (duration.0 / Nanos::secs(1).0).cast_signed()
}

pub async fn grant(call: &Call, grant: LeaseGrantRequest) -> Result<LeaseGrantResponse, Error> {
    if grant.ttl > TTL_MAX {
        return Err(error::TTL_TOO_LARGE);
    }
    let ttl = Nanos::secs(grant.ttl.max(0).cast_unsigned()).max(call.limits().lease_ttl_min);
    let (revision, reply) = call
        .execute(ExecutionMode::Write, encode_request(Operation::Grant { lease: to_lease_id(grant.id), ttl }))
        .await?;
    let OperationResult::Granted { lease, ttl } = only_result(&reply)? else { return Err(error::UNEXPECTED_REPLY) };
    let header = call.header(revision);
    let id = lease.0.cast_signed();
    Ok(LeaseGrantResponse { header, id, ttl: whole_seconds(ttl), error: String::new() })
}

pub async fn revoke(call: &Call, revoke: LeaseRevokeRequest) -> Result<LeaseRevokeResponse, Error> {
    let operation = Operation::Revoke { lease: to_lease_id(revoke.id) };
    let (revision, reply) = call.execute(ExecutionMode::Write, encode_request(operation)).await?;
    only_result(&reply)?;
    Ok(LeaseRevokeResponse { header: call.header(revision) })
}

type RefreshResult = Result<(Revision, Bytes), Error>;

/// A batch of keep-alives that is being executed.
struct RefreshBatch<'c> {
    ids: Vec<i64>,
    execution: Pin<Box<dyn Future<Output = RefreshResult> + 'c>>,
    result: Option<RefreshResult>,
}

impl<'c> RefreshBatch<'c> {
    /// Starts to refresh the leases `ids`. `timeout` is how long the refresh may take while the member is unavailable.
    fn new(call: &'c Call, ids: Vec<i64>, timeout: Nanos) -> Self {
        let leases = encode_list(&ids.iter().copied().map(to_lease_id).collect::<Vec<_>>());
        let payload = encode_request(Operation::Refresh { leases: List::new(&leases) });
        let execution = call.give_up_if_unavailable(timeout, async {
            call.check_credentials().await?;
            call.execute_urgently(ExecutionMode::Write, payload).await
        });
        Self { ids, execution: Box::pin(execution), result: None }
    }

    fn poll(&mut self, context: &mut Context<'_>) {
        if self.result.is_none()
            && let Poll::Ready(result) = self.execution.as_mut().poll(context)
        {
            self.result = Some(result);
        }
    }
}

/// Responds to keep-alives in order. An unknown lease gets a TTL of 0, not an error. As in etcd, a stream with invalid
/// credentials ends only when a keep-alive arrives.
///
/// The keep-alives that arrive during one refresh are batched into the next. However, a client uses one stream for all
/// its leases, and one lease must not expire while it waits for the slow commit of another. So slow refreshes overlap.
///
/// A member that lags still forwards keep-alives, because its client may have no other endpoint. However, if the
/// response takes a third of the TTL, the stream ends, so that the client can renew its lease elsewhere in time.
pub async fn keep_alive(call: &Call) -> Result<(), Error> {
    let mut in_flight: VecDeque<RefreshBatch<'_>> = VecDeque::new();
    let mut waiting = Vec::new();
    let mut shortest_ttl = UNKNOWN_TTL;
    loop {
        call.allow_rejection();
        if in_flight.is_empty() && waiting.is_empty() {
            let Some(first) = call.next_message().await else { return Ok(()) };
            waiting.push(decode::<LeaseKeepAliveRequest>(first)?.id);
        }
        while !call.record_limit_if("refresh_batch_max", waiting.len() >= call.limits().refresh_batch_max)
            && let Some(message) = call.take_buffered_message()
        {
            waiting.push(decode::<LeaseKeepAliveRequest>(message)?.id);
        }
        // A client repeats a keep-alive until it gets a response. Those repetitions would only add load.
        let last_sent = in_flight.back().and_then(|refresh| refresh.ids.last());
        if in_flight.len() < REFRESHES_IN_FLIGHT_MAX && waiting.iter().any(|id| Some(id) != last_sent) {
            in_flight.push_back(RefreshBatch::new(call, std::mem::take(&mut waiting), Nanos(shortest_ttl.0 / 3)));
        }
        let mut pause = pin!(call.sleep(REFRESH_OVERLAP_DELAY));
        poll_fn(|context| {
            in_flight.iter_mut().for_each(|refresh| refresh.poll(context));
            if in_flight[0].result.is_some() { Poll::Ready(()) } else { pause.as_mut().poll(context) }
        })
        .await;
        if let Some(RefreshBatch { ids, result: Some(result), .. }) =
            in_flight.pop_front_if(|oldest| oldest.result.is_some())
        {
            let (revision, reply) = result?;
            let OperationResult::Refreshed(ttls) = only_result(&reply)? else { return Err(error::UNEXPECTED_REPLY) };
            let header = call.header(revision);
            for (id, ttl) in ids.into_iter().zip(ttls.items()) {
                if ttl > Nanos::ZERO {
                    shortest_ttl = shortest_ttl.min(ttl);
                }
                call.send(&LeaseKeepAliveResponse { header, id, ttl: whole_seconds(ttl) }).await;
            }
        }
    }
}

/// Serves `LeaseTimeToLive`. As in etcd, an unknown lease has a TTL of -1.
pub async fn time_to_live(call: &Call, query: LeaseTimeToLiveRequest) -> Result<(), Error> {
    let (revision, (response, rest), _permit) =
        begin_read(call, async |_| read_lease(call, &query).await, |(_, rest)| rest.is_some()).await?;
    let mut message = LongMessage::new(&response);
    drop(response);
    if let Some(rest) = rest {
        let pages = RangePages::open(call, rest, ReadSnapshot::at(revision), None).await?;
        // 5 is the field number of `LeaseTimeToLiveResponse.keys`.
        message.add_range(call, pages, PairEncoding::KeysOf { tag: 5, lease: to_lease_id(query.id) }).await?;
    }
    message.send(call).await
}

/// Returns the response with the first page of keys, and the range that has the other keys.
async fn read_lease(
    call: &Call,
    &LeaseTimeToLiveRequest { id, keys }: &LeaseTimeToLiveRequest,
) -> Result<(Revision, (LeaseTimeToLiveResponse, Option<RangeRequest>)), Error> {
    let operation = Operation::ShowLease { lease: to_lease_id(id), keys };
    let (revision, reply) = call.execute(ExecutionMode::Read(ReadMode::Leader), encode_request(operation)).await?;
    let not_found = LeaseTimeToLiveResponse { header: call.header(revision), id, ttl: -1, ..Default::default() };
    let (ttl, granted_ttl, keys, rest) = match only_result(&reply) {
        Ok(OperationResult::Lease { ttl, left, keys, rest, .. }) => {
            (whole_seconds(left), whole_seconds(ttl), keys, rest)
        }
        Ok(_) => return Err(error::UNEXPECTED_REPLY),
        Err(error) if error.kind == error::Kind::LeaseNotFound => return Ok((revision, (not_found, None))),
        Err(error) => return Err(error),
    };
    let rest = match rest {
        None => None,
        Some(Keys::Between(first, end)) => {
            let [key, range_end] = [first, end].map(Bytes::copy_from_slice);
            Some(RangeRequest { key, range_end, keys_only: true, ..Default::default() })
        }
        Some(_) => return Err(error::UNEXPECTED_REPLY),
    };
    let keys = keys.items().map(|key| reply.slice_ref(key)).collect();
    Ok((revision, (LeaseTimeToLiveResponse { ttl, granted_ttl, keys, ..not_found }, rest)))
}

pub async fn list(call: &Call, _: LeaseLeasesRequest) -> Result<(), Error> {
    call.wait_for_local_state().await?;
    let mut pages = Vec::new();
    let mut from = LeaseId::NONE;
    let header = loop {
        let payload = encode_request(Operation::Leases { from });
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
