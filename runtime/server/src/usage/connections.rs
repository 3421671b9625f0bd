//! The lists of connections and watches that `ios clients` shows.

use super::{Viewer, decode_replies, keep_lowest_ranked, or_empty, truncate_key};
use crate::{
    cluster_query::MemberReplies,
    protobuf::{ClientConnection, ClientWatch, ClientsResponse},
    seam::ConnectionStatus,
};
use bytes::Bytes;
use iosdb_core::WatchStatus;
use prost::Message;
use std::{cmp::Reverse, collections::BTreeMap};

/// The maximum number of connections, and of watches, in a member's reply to the cluster-wide query. The limit is
/// needed because the reply must fit into the header of a frame.
const ROWS_MAX: usize = 500;

/// This member's part of the result: the encoded lists of those connections and watches that `viewer` may see.
pub(crate) fn encode_reply<'w>(
    mut connections: Vec<ConnectionStatus>,
    watches: impl Iterator<Item = WatchStatus<'w>>,
    viewer: &Viewer<'_>,
) -> Vec<u8> {
    connections.retain(|connection| viewer.may_see(connection.caller.borrowed()));
    let mut watches: Vec<_> = watches.filter(|watch| viewer.may_see(watch.caller.borrowed())).collect();
    let connection_count = connections.len() as u64;
    let watch_count = watches.len() as u64;
    // The node sees an etcd watch on an internal connection of the gateway, not on the client's connection. So
    // watches are matched to clients by the caller's address.
    let mut watches_by_address = BTreeMap::new();
    for run in watches.chunk_by(|previous, next| previous.caller == next.caller) {
        *watches_by_address.entry(run[0].caller.borrowed().address()).or_insert(0) += run.len() as u64;
    }
    keep_lowest_ranked(&mut connections, ROWS_MAX, |connection| (Reverse(connection.unsent_bytes), connection.idle));
    keep_lowest_ranked(&mut watches, ROWS_MAX, |watch| Reverse(watch.behind));
    let watches_of =
        |status: &ConnectionStatus| *watches_by_address.get(&status.caller.borrowed().address()).unwrap_or(&0);
    let connections = connections.iter().map(|status| connection(status, watches_of(status))).collect();
    let watches = watches.iter().map(|status| watch(status, viewer)).collect();
    ClientsResponse { connections, watches, connection_count, watch_count, missing: Vec::new() }.encode_to_vec()
}

/// Merges the parts of all members into one encoded response.
pub(crate) fn merge(parts: MemberReplies) -> Vec<u8> {
    let mut merged = ClientsResponse::default();
    merged.missing = decode_replies(parts, |member, part: ClientsResponse| {
        let connections = part.connections.into_iter();
        merged
            .connections
            .extend(connections.map(|connection| ClientConnection { member: member.clone(), ..connection }));
        merged.watches.extend(part.watches.into_iter().map(|watch| ClientWatch { member: member.clone(), ..watch }));
        merged.connection_count = merged.connection_count.saturating_add(part.connection_count);
        merged.watch_count = merged.watch_count.saturating_add(part.watch_count);
    });
    merged.connections.sort_by_key(|connection| (Reverse(connection.unsent_bytes), connection.idle_ms));
    merged.watches.sort_by_key(|watch| Reverse(watch.behind));
    merged.encode_to_vec()
}

fn connection(status: &ConnectionStatus, watches: u64) -> ClientConnection {
    let caller = status.caller.borrowed();
    ClientConnection {
        member: String::new(),
        user: or_empty(caller.user()),
        address: or_empty(caller.address()),
        program: or_empty(caller.program()),
        protocol: status.protocol.to_owned(),
        age_ms: status.age.0 / 1_000_000,
        idle_ms: status.idle.0 / 1_000_000,
        unsent_bytes: status.unsent_bytes as u64,
        sessions: status.sessions.iter().map(ToString::to_string).collect(),
        watches,
    }
}

fn watch(status: &WatchStatus<'_>, viewer: &Viewer<'_>) -> ClientWatch {
    let caller = status.caller.borrowed();
    let is_readable = (viewer.is_allowed)(iosdb_core::permissions::Action::Watch(status.request));
    let summary = (viewer.payload_describer.watch)(status.request).filter(|_| is_readable);
    ClientWatch {
        member: String::new(),
        user: or_empty(caller.user()),
        address: or_empty(caller.address()),
        program: or_empty(caller.program()),
        key: Bytes::copy_from_slice(truncate_key(summary.and_then(|summary| summary.key).unwrap_or_default())),
        is_range: summary.is_some_and(|summary| summary.is_range),
        is_hidden: summary.is_none(),
        behind: status.behind,
    }
}
