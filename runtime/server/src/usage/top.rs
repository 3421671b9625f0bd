//! The data of `ios top`: the busiest clients and key prefixes.

use super::{
    KEY_BYTES_MAX, RequestSample, Viewer, decode_replies, keep_lowest_ranked, key_prefixes,
    meter::{Counts, Totals},
    or_empty,
};
use crate::{
    cluster_query::MemberReplies,
    protobuf::{TopClient, TopPrefix, TopResponse, Traffic},
};
use bytes::Bytes;
use iosdb_core::Nanos;
use prost::Message;
use std::{cmp::Reverse, collections::BTreeMap};

/// The maximum number of clients, and of prefixes, in a response.
const ROWS_MAX: usize = 200;

/// This member's encoded reply to the cluster-wide query, with only the rows that `viewer` may see.
pub(crate) fn encode_reply(Totals { period, clients, prefixes }: &Totals, viewer: &Viewer<'_>) -> Vec<u8> {
    let clients = clients.iter().filter(|(recent, _)| viewer.may_see(recent.caller.borrowed()));
    let clients = clients.map(|(recent, counts)| client(recent, rates(counts, *period), viewer));
    let prefixes = prefixes.iter().filter(|(prefix, _)| viewer.may_read_prefix(prefix));
    let prefixes = prefixes
        .map(|(prefix, counts)| TopPrefix { prefix: prefix.clone().into(), traffic: Some(rates(counts, *period)) });
    encode_busiest(TopResponse { clients: clients.collect(), prefixes: prefixes.collect(), missing: Vec::new() })
}

/// Adds up the replies of all members, and returns the encoded result.
pub(crate) fn merge(parts: MemberReplies) -> Vec<u8> {
    let mut clients = BTreeMap::new();
    let mut prefixes = BTreeMap::<Bytes, Traffic>::new();
    let missing = decode_replies(parts, |member, part: TopResponse| {
        for client in part.clients {
            let name = (client.user.clone(), client.address.clone(), client.program.clone());
            let sum = clients.entry(name).or_insert_with(|| TopClient { traffic: None, ..client.clone() });
            if rank(client.traffic) < rank(sum.traffic) {
                sum.operation = client.operation;
                sum.key = client.key;
            }
            add(sum.traffic.get_or_insert_default(), client.traffic.unwrap_or_default());
            sum.members.push(member.clone());
            sum.members.dedup();
        }
        for TopPrefix { prefix, traffic } in part.prefixes {
            add(prefixes.entry(prefix).or_default(), traffic.unwrap_or_default());
        }
    });
    // Drop a prefix if a single longer prefix accounts for all its requests: the shorter one adds no information.
    for (prefix, traffic) in prefixes.clone() {
        for parent in key_prefixes(&prefix).filter(|parent| parent.len() < prefix.len()) {
            if prefixes.get(parent).is_some_and(|parent| parent.requests <= traffic.requests) {
                prefixes.remove(parent);
            }
        }
    }
    let prefixes = prefixes.into_iter().map(|(prefix, traffic)| TopPrefix { prefix, traffic: Some(traffic) });
    encode_busiest(TopResponse { clients: clients.into_values().collect(), prefixes: prefixes.collect(), missing })
}

fn encode_busiest(mut response: TopResponse) -> Vec<u8> {
    keep_lowest_ranked(&mut response.clients, ROWS_MAX, |client| rank(client.traffic));
    keep_lowest_ranked(&mut response.prefixes, ROWS_MAX, |prefix| rank(prefix.traffic));
    response.encode_to_vec()
}

/// The sort key of a row. More traffic gives a lower rank, so the busiest row comes first.
fn rank(traffic: Option<Traffic>) -> Reverse<Option<(u64, u64)>> {
    Reverse(traffic.map(|traffic| (traffic.requests, traffic.sent_bytes)))
}

/// The row of one client. `recent` is one of the client's recent requests.
fn client(recent: &RequestSample, traffic: Traffic, viewer: &Viewer<'_>) -> TopClient {
    let caller = recent.caller.borrowed();
    // A key of `KEY_BYTES_MAX` bytes may have been truncated. The real key is then unknown, so the viewer needs the
    // permission to read all keys with that prefix.
    let is_readable = |key: &&[u8]| {
        if key.len() < KEY_BYTES_MAX { viewer.may_read(key) } else { viewer.may_read_prefix(key) }
    };
    TopClient {
        user: or_empty(caller.user()),
        address: or_empty(caller.address().map(|address| address.ip())),
        program: or_empty(caller.program()),
        traffic: Some(traffic),
        members: Vec::new(),
        operation: recent.operation.to_owned(),
        key: Bytes::copy_from_slice(recent.key.as_deref().filter(is_readable).unwrap_or_default()),
    }
}

/// Converts the counts of a period of length `period` to rates per minute.
fn rates(counts: &Counts, period: Nanos) -> Traffic {
    // Divide by at least one second. Otherwise a single request right after the member's start would look like a flood.
    let period_ms = (period.0 / 1_000_000).max(1000);
    let per_minute = |count: u64| count.saturating_mul(60_000) / period_ms;
    Traffic {
        requests: per_minute(counts.requests),
        writes: per_minute(counts.writes),
        errors: per_minute(counts.errors.min(counts.requests)),
        received_bytes: per_minute(counts.received_bytes),
        sent_bytes: per_minute(counts.sent_bytes),
        mean_latency_us: counts.latency_sum_us / counts.responses.max(1),
        max_latency_us: counts.latency_max_us,
    }
}

/// Adds `other` to `sum`. The arithmetic saturates, because the numbers come from peers and might be arbitrarily large.
fn add(sum: &mut Traffic, other: Traffic) {
    let latency_sum = |traffic: &Traffic| traffic.mean_latency_us.saturating_mul(traffic.requests);
    let requests = sum.requests.saturating_add(other.requests);
    *sum = Traffic {
        requests,
        writes: sum.writes.saturating_add(other.writes),
        errors: sum.errors.saturating_add(other.errors),
        received_bytes: sum.received_bytes.saturating_add(other.received_bytes),
        sent_bytes: sum.sent_bytes.saturating_add(other.sent_bytes),
        mean_latency_us: latency_sum(sum).saturating_add(latency_sum(&other)) / requests.max(1),
        max_latency_us: sum.max_latency_us.max(other.max_latency_us),
    };
}
