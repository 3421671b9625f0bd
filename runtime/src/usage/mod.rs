//! The data of `ios top` and `ios clients`, which show who uses this member. No code here has a clock or a socket.
//!
//! Each member computes its answer to a [survey](crate::survey), called its *part*. The member that received the
//! client's request *merges* the parts. Parts and results are the messages of `usage.proto`, so members of different
//! versions can read each other's parts.

pub(crate) mod connections;
mod meter;
mod sketch;
#[cfg(test)]
mod tests;
pub(crate) mod top;

pub(crate) use meter::{Meter, Sample};

use crate::survey::{Parts, Silence};
use iosdb_core::{
    CallerRef,
    rights::{Action, Right},
};
use iosdb_gateway::messages::iospb::MissingMember;
use iosdb_store::{Keys, Watch};
use prost::Message;

/// The maximum length of a key in the usage data. Longer keys are truncated.
const KEY_BYTES_MAX: usize = 128;

/// The caller who has asked for the usage data. The caller's rights decide which rows are shown.
pub(crate) struct Viewer<'a> {
    user: Option<&'a str>,
    may_monitor: bool,
    /// Tells whether the caller may perform an action.
    may: &'a dyn Fn(Action<'_>) -> bool,
}

impl<'a> Viewer<'a> {
    pub(crate) fn new(caller: CallerRef<'a>, may: &'a dyn Fn(Action<'_>) -> bool) -> Self {
        let user = caller.user().filter(|_| may(Action::Use(Right::User)));
        Self { user, may_monitor: may(Action::Use(Right::Monitor)), may }
    }

    /// Whether the viewer may see the activity of `client`.
    fn may_see(&self, client: CallerRef<'_>) -> bool {
        self.may_monitor || self.user.is_some() && self.user == client.user()
    }

    fn may_read(&self, keys: Keys<'_>) -> bool {
        (self.may)(Action::Watch(&Watch::new(keys).to_bytes()))
    }

    fn may_read_prefix(&self, prefix: &[u8]) -> bool {
        self.may_read(Keys::with_prefix(prefix, b"", &mut Vec::new()))
    }
}

fn shortened(key: &[u8]) -> &[u8] {
    &key[..key.len().min(KEY_BYTES_MAX)]
}

fn or_empty(field: Option<impl ToString>) -> String {
    field.map(|field| field.to_string()).unwrap_or_default()
}

/// Keeps only the `count` items with the lowest `rank`, and sorts them by rank.
fn keep_first<T, R: Ord>(items: &mut Vec<T>, count: usize, rank: impl Fn(&T) -> R) {
    if items.len() > count {
        items.select_nth_unstable_by_key(count, &rank);
        items.truncate(count);
    }
    items.sort_by_key(rank);
}

/// Decodes each answer and passes it to `merge`, with the name of its member. Returns the members that gave no usable
/// answer.
pub(crate) fn decode_parts<M: Message + Default>(parts: Parts, mut merge: impl FnMut(String, M)) -> Vec<MissingMember> {
    let mut missing = Vec::new();
    for (member, part) in parts {
        match part.and_then(|bytes| M::decode(&bytes[..]).map_err(|_| Silence::OtherVersion)) {
            Ok(part) => merge(member.to_string(), part),
            Err(silence) => {
                missing.push(MissingMember { name: member.to_string(), reason: silence.reason().to_owned() })
            }
        }
    }
    missing
}
