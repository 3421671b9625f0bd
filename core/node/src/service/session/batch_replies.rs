//! Collects the replies of one batch in a single buffer.

use super::CommandResult;
use super::replies::{CachedReply, Payload};
use crate::{limits::Limits, service::work::Debts};
use alloc::vec::Vec;
use bytes::Bytes;

/// The replies of one batch, in one buffer. The batch's [`CommandResult`]s hold slices of it, so a request needs no
/// allocation of its own. Those results are dropped once they are sent. Sessions keep copies instead: if a session kept
/// a slice, the replies of the whole batch would stay in memory.
pub(super) struct BatchReplies {
    pub(super) bytes: Vec<u8>,
    reply_ranges: Vec<ReplyRange>,
    /// For each tenant, the work that its requests in this batch have caused beyond their allowance.
    pub(super) debts: Debts,
}

/// Bytes reserved for each reply. Most replies are about this size.
const REPLY_BYTES_ESTIMATE: usize = 16;
/// Where one reply is stored in [`BatchReplies::bytes`].
struct ReplyRange {
    /// The position of the request in its batch.
    position: u32,
    start: usize,
    end: usize,
}

impl BatchReplies {
    pub(super) fn new(commands: usize, limits: &Limits) -> Self {
        Self {
            bytes: Vec::with_capacity(commands * REPLY_BYTES_ESTIMATE),
            reply_ranges: Vec::with_capacity(commands),
            debts: Debts::new(limits),
        }
    }

    pub(super) fn append(&mut self, position: u32, write: impl FnOnce(&mut Vec<u8>)) -> &[u8] {
        let start = self.bytes.len();
        write(&mut self.bytes);
        assert!(self.bytes.len() >= start, "a service appends to the reply buffer, which holds others' replies too");
        self.reply_ranges.push(ReplyRange { position, start, end: self.bytes.len() });
        &self.bytes[start..]
    }

    /// The result for a duplicate request, whose reply is `cached`.
    pub(super) fn append_cached_reply(&mut self, position: u32, cached: &CachedReply) -> CommandResult {
        let payload = match cached.payload() {
            Payload::Inline(reply) => {
                self.append(position, |bytes| bytes.extend_from_slice(reply.as_slice()));
                Bytes::new()
            }
            Payload::Shared(reply) => reply.clone(),
        };
        CommandResult::Reply { revision: cached.revision(), payload, is_first_execution: false }
    }

    /// Gives each result its slice of the buffer. The last result takes the buffer itself, so that a batch with a
    /// single reply needs no shared buffer.
    pub(super) fn distribute_to_results(mut self, results: &mut [CommandResult]) {
        let mut rest = Bytes::from(self.bytes);
        let last = self.reply_ranges.pop();
        let mut set_payload = |position: u32, reply: Bytes| match &mut results[position as usize] {
            CommandResult::Reply { payload, .. } => *payload = reply,
            other => unreachable!("only replies have a span, not {other:?}"),
        };
        for ReplyRange { position, start, end } in self.reply_ranges {
            set_payload(position, rest.slice(start..end));
        }
        if let Some(ReplyRange { position, start, end }) = last {
            rest.truncate(end);
            set_payload(position, rest.split_off(start));
        }
    }
}
