//! The data of `ios top` and `ios clients`, which show who uses this member. No code here has a clock or a socket.
//!
//! Each member computes its reply to a [cluster-wide query](crate::cluster_query), called its *part*. The member that
//! received the client's request *merges* the parts. Parts and results are the messages of `usage.proto`, so members of
//! different versions can read each other's parts.

pub(crate) mod connections;
mod meter;
mod sketch;
#[cfg(test)]
mod tests;
pub(crate) mod top;

pub(crate) use meter::{Meter, RequestSample};

use crate::{
    cluster_query::{MemberReplies, NoReplyReason},
    protobuf::MissingMember,
};
use iosdb_core::{
    CallerRef,
    permissions::{Action, ClusterPermission},
};
use prost::Message;

/// The maximum length of a key in the usage data. Longer keys are truncated.
const KEY_BYTES_MAX: usize = 128;

/// What a request or a watch is about.
#[derive(Clone, Copy, Debug)]
pub struct Summary<'a> {
    pub operation: &'static str,
    /// The first key, or the start of the first range.
    pub key: Option<&'a [u8]>,
    pub is_range: bool,
}

/// How the bytes of a service are described in `ios top`, `ios clients` and the log of slow requests. Under load, only
/// a sample of the requests is described.
#[derive(Clone, Copy, Debug)]
pub struct PayloadDescriber {
    pub request: fn(&[u8]) -> Option<Summary<'_>>,
    pub watch: fn(&[u8]) -> Option<Summary<'_>>,
    /// Whether a reply counts as an error.
    pub is_rejection: fn(&[u8]) -> bool,
    /// These two functions encode a watch of a key, or of all keys with a prefix. A caller who may open that watch may
    /// also see these keys in the statistics.
    pub watch_of_key: fn(&[u8]) -> Vec<u8>,
    pub watch_of_prefix: fn(&[u8]) -> Vec<u8>,
}

impl PayloadDescriber {
    pub(crate) const OPAQUE: Self = Self {
        request: |_| None,
        watch: |_| None,
        is_rejection: |_| false,
        watch_of_key: |_| Vec::new(),
        watch_of_prefix: |_| Vec::new(),
    };
}

/// The caller who has requested the usage data. The caller's permissions decide which rows are shown.
pub(crate) struct Viewer<'a> {
    user: Option<&'a str>,
    may_monitor: bool,
    /// Tells whether the caller may perform an action.
    is_allowed: &'a dyn Fn(Action<'_>) -> bool,
    payload_describer: PayloadDescriber,
}

impl<'a> Viewer<'a> {
    pub(crate) fn new(
        caller: CallerRef<'a>,
        is_allowed: &'a dyn Fn(Action<'_>) -> bool,
        payload_describer: PayloadDescriber,
    ) -> Self {
        let user = caller.user().filter(|_| is_allowed(Action::Use(ClusterPermission::User)));
        Self { user, may_monitor: is_allowed(Action::Use(ClusterPermission::Monitor)), is_allowed, payload_describer }
    }

    /// Whether the viewer may see the activity of `client`.
    fn may_see(&self, client: CallerRef<'_>) -> bool {
        self.may_monitor || self.user.is_some() && self.user == client.user()
    }

    fn may_read(&self, key: &[u8]) -> bool {
        (self.is_allowed)(Action::Watch(&(self.payload_describer.watch_of_key)(key)))
    }

    fn may_read_prefix(&self, prefix: &[u8]) -> bool {
        (self.is_allowed)(Action::Watch(&(self.payload_describer.watch_of_prefix)(prefix)))
    }
}

/// The prefixes of `key` that end with a slash, shortest first. A leading slash does not count.
fn key_prefixes(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    (1..key.len()).filter(|index| key[*index] == b'/').map(|index| &key[..=index])
}

fn truncate_key(key: &[u8]) -> &[u8] {
    &key[..key.len().min(KEY_BYTES_MAX)]
}

fn or_empty(field: Option<impl ToString>) -> String {
    field.map(|field| field.to_string()).unwrap_or_default()
}

/// Keeps only the `count` items with the lowest `rank`, and sorts them by rank.
fn keep_lowest_ranked<T, R: Ord>(items: &mut Vec<T>, count: usize, rank: impl Fn(&T) -> R) {
    if items.len() > count {
        items.select_nth_unstable_by_key(count, &rank);
        items.truncate(count);
    }
    items.sort_by_key(rank);
}

/// Decodes each reply and passes it to `merge`, with the name of its member. Returns the members that sent no usable
/// reply.
pub(crate) fn decode_replies<M: Message + Default>(
    parts: MemberReplies,
    mut merge: impl FnMut(String, M),
) -> Vec<MissingMember> {
    let mut missing = Vec::new();
    for (member, part) in parts {
        match part.and_then(|bytes| M::decode(&bytes[..]).map_err(|_| NoReplyReason::OtherVersion)) {
            Ok(part) => merge(member.to_string(), part),
            Err(reason) => missing.push(MissingMember { name: member.to_string(), reason: reason.reason().to_owned() }),
        }
    }
    missing
}
