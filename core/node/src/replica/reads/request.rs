//! A client's read request, and the helpers with which all kinds of read reject one.

use crate::{
    caller::{Caller, fair::Tenant},
    ids::ConnectionId,
    interface::Output,
    message::{ClientResponse, Rejection, RequestKey},
    replica::{member::Member, step_context::StepContext},
    time::Time,
};
use bytes::Bytes;

/// A client's read request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    pub connection: ConnectionId,
    pub purpose: ReadPurpose,
    pub caller: Caller,
    /// The query, as the service encodes it.
    pub payload: Bytes,
    /// When the read arrived.
    pub at: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadPurpose {
    /// A query, with the client's number for it.
    Query(u64),
    /// A command that a follower would reject. The follower's state may be stale, so it checks the command again at the
    /// point where it could serve a linearizable read. The payload is that of the command.
    Recheck(RequestKey),
}

impl Read {
    pub fn key(&self) -> RequestKey {
        match self.purpose {
            ReadPurpose::Query(tag) => RequestKey::Tag(tag),
            ReadPurpose::Recheck(key) => key,
        }
    }

    pub fn tenant(&self) -> Tenant {
        self.caller.borrowed().tenant()
    }
}

pub(super) fn reject_read(context: &mut StepContext, read: &Read, rejection: Rejection) {
    let response = ClientResponse::Rejected { request: read.key(), rejection };
    context.out.push(Output::Reply { connection: read.connection, response });
}

/// Whether a queue that holds `waiting` reads has no capacity for `read`. The longer the query of `read`, the lower the
/// limit on the number of waiting reads. This bounds the queue's memory, to 160 MiB with the default `reads_max`.
pub(super) fn is_read_queue_full(member: &Member, read: &Read, waiting: usize) -> bool {
    waiting >= (member.options.reads_max / (1 + read.payload.len() / 256)).max(1)
}
