//! The limits of the core, client, store and gateway that the scenario generator lowers, so that small simulated
//! workloads reach them. Each limit is set by a key of a scenario's `cluster` directive. Reaching each limit is a
//! coverage goal.

use std::ops::RangeInclusive;

/// What a lowered limit costs. The cost decides which runs can afford the limit and still finish in time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cost {
    /// More steps or shorter messages, but no additional time.
    Nothing,
    /// More round trips between members.
    RoundTrips,
    /// Proposals wait for a retransmission.
    Retransmissions,
    /// Requests are rejected or wait, and clients retry.
    Rejections,
    /// A new client waits until an abandoned session expires.
    SessionExpiry,
    /// More round trips between a watching client and its member.
    WatchRoundTrips,
    /// Replies of the store are shortened, or requests are rejected. Only the workloads with random requests, random
    /// etcd calls and locks tolerate that.
    ShortReplies,
    /// Etcd calls are rejected.
    RejectedCalls,
    /// A gateway opens more sessions, and keeps each of them alive.
    Sessions,
    /// A gateway's output is split into more messages on the link from the member to an etcd client.
    Segments,
}

/// A limit that the generator may lower, identified by its `key` in the `cluster` directive.
pub struct LoweredLimit {
    pub key: &'static str,
    /// The range from which the generator picks the lowered value.
    pub values: RangeInclusive<u64>,
    pub cost: Cost,
}

const fn limit(key: &'static str, values: RangeInclusive<u64>, cost: Cost) -> LoweredLimit {
    LoweredLimit { key, values, cost }
}

pub const LOWERED: &[LoweredLimit] = &[
    limit("fetch_entries", 1..=16, Cost::RoundTrips),
    limit("fetch_bytes", 1..=1024, Cost::RoundTrips),
    limit("promise_entries", 1..=8, Cost::RoundTrips),
    limit("promise_bytes", 1..=256, Cost::RoundTrips),
    limit("omitted_bytes", 1..=256, Cost::RoundTrips),
    // The limit is the generated value plus the widest window, because a candidate must be able to recover all
    // uncommitted entries.
    limit("log_gap_entries", 1..=8, Cost::RoundTrips),
    limit("snapshot_reads", 1..=1, Cost::RoundTrips),
    limit("log_memory_bytes", 1..=2048, Cost::RoundTrips),
    limit("resend_proposals", 1..=4, Cost::Retransmissions),
    limit("withheld_effects", 1..=4, Cost::Retransmissions),
    limit("disk_backlog_bytes", 1..=1024, Cost::Retransmissions),
    limit("compact_entries", 1..=8, Cost::Nothing),
    limit("lease_heartbeats", 1..=4, Cost::Nothing),
    limit("urgent_bytes", 1..=32, Cost::Nothing),
    limit("snapshot_keys_per_step", 1..=8, Cost::Nothing),
    limit("work_per_step", 1..=4096, Cost::Nothing),
    limit("watch_response_bytes", 1..=512, Cost::Nothing),
    limit("scanned_changes", 1..=8, Cost::Nothing),
    limit("authors", 1..=4, Cost::Nothing),
    limit("queue_bytes", 1..=512, Cost::Rejections),
    limit("ready_read_bytes", 1..=256, Cost::Rejections),
    limit("slow_client_bytes", 1..=64, Cost::Rejections),
    limit("batch_reply_bytes", 1..=32, Cost::Rejections),
    limit("cached_reply_bytes", 1..=256, Cost::Rejections),
    limit("client_in_flight", 1..=4, Cost::Rejections),
    limit("client_operations", 2..=8, Cost::Rejections),
    // The generator adds an offset, so that the limit is high enough for the sessions that clients and gateways keep
    // alive, but not for those that they have abandoned.
    limit("sessions", 1..=1, Cost::SessionExpiry),
    limit("watch_credit", 1..=2048, Cost::WatchRoundTrips),
    // The lowest values of the next five limits still allow an operation on one key.
    limit("reply_bytes", 64..=160, Cost::ShortReplies),
    limit("range_keys", 1..=3, Cost::ShortReplies),
    limit("request_keys", 2..=3, Cost::ShortReplies),
    limit("deletion_bytes", 64..=200, Cost::ShortReplies),
    limit("expired_keys", 1..=1, Cost::ShortReplies),
    limit("gateway_unread_bytes_max", 1..=256, Cost::Nothing),
    limit("gateway_watch_credit_bytes", 2..=1024, Cost::Nothing),
    limit("gateway_fragment_bytes", 1..=128, Cost::Nothing),
    limit("gateway_refresh_batch_max", 1..=2, Cost::Nothing),
    limit("gateway_ended_watches_max", 1..=1, Cost::Nothing),
    limit("gateway_output_bytes_max", 32..=512, Cost::Segments),
    limit("gateway_session_requests_max", 1..=3, Cost::Sessions),
    limit("gateway_sessions_max", 1..=2, Cost::RejectedCalls),
    // The generator adds an offset, so that the lowest limit allows two calls for each etcd client: its watch stream
    // and one more call.
    limit("gateway_calls_max", 1..=3, Cost::RejectedCalls),
    // The lowest value still allows an operation on one key. Runs with watch requests get a higher limit.
    limit("gateway_inbox_bytes_max", 128..=192, Cost::RejectedCalls),
    limit("gateway_reply_bytes_max", 64..=1024, Cost::ShortReplies),
    limit("gateway_work_per_turn", 1..=16_384, Cost::Nothing),
    limit("debt_work", 1..=1024, Cost::Rejections),
    limit("ended_sessions", 1..=2, Cost::Rejections),
    limit("large_snapshot_bytes", 1..=2048, Cost::Nothing),
    limit("snapshot_memory_bytes", 1..=16_384, Cost::RoundTrips),
];

/// The key of a gateway's limit consists of this prefix, followed by the name of the field.
pub const GATEWAY_PREFIX: &str = "gateway_";

/// The position of a limit in [`LOWERED`].
pub fn position(key: &str) -> usize {
    LOWERED.iter().position(|limit| limit.key == key).expect("every limit is listed in `LOWERED`")
}

#[cfg(test)]
mod tests;
