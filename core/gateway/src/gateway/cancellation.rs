//! Cancels the calls of closed connections.
//!
//! A connection can have tens of thousands of calls, and many connections can close together. Cancelling all their
//! calls at once would stall the member. So only as many are cancelled at once as the budget of an iteration pays for.
//! The others keep running for a few more iterations, and their responses are dropped.

use super::Gateway;
use crate::ids::StreamId;
use iosdb_core::{
    ConnectionId,
    work::{self, Work},
};
use std::collections::VecDeque;

/// The work of cancelling a call. It includes the node's work for ending the call's watches.
const CANCEL_WORK: Work = 8 * work::RESPONSE;
/// The most calls of one connection that are cancelled before the next connection has its turn.
const TURN_CALLS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Cancellations {
    /// The closed connections that still have calls, each with the memory of those calls.
    pending: VecDeque<(ConnectionId, usize)>,
    /// The sum of the memory in `pending`.
    memory: usize,
    /// The work of the calls that were cancelled at once since the last round.
    immediate_work: Work,
}

impl Cancellations {
    pub(super) fn is_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The memory that is about to be freed. It counts as free already, because the driver would otherwise close
    /// further connections to relieve the same shortage.
    pub(super) fn memory(&self) -> usize {
        self.memory
    }

    fn push(&mut self, connection: ConnectionId, bytes: usize) {
        self.memory += bytes;
        self.pending.push_back((connection, bytes));
    }
}

impl Gateway {
    /// Cancels the calls and requests of a connection, now or in the next iterations.
    pub(super) fn cancel_all(&mut self, connection: ConnectionId) {
        let budget = (self.limits.work_per_turn as Work).saturating_sub(self.cancellations.immediate_work);
        for stream in self.first_streams(connection, budget.div_ceil(CANCEL_WORK) as usize) {
            self.cancel(stream);
            self.cancellations.immediate_work += CANCEL_WORK;
        }
        if self.has_streams(connection) {
            // If the gateway has closed the connection, the memory is counted until the driver disconnects it too.
            let is_disconnected = !self.connections.contains_key(&connection);
            let bytes = if is_disconnected { self.memory_of_calls(connection) } else { 0 };
            self.cancellations.push(connection, bytes);
        }
    }

    /// Cancels the remaining calls of closed connections, until `budget` is used up. Returns the work.
    pub(super) fn continue_cancelling(&mut self, budget: Work) -> Work {
        self.cancellations.immediate_work = 0;
        let mut total = 0;
        while let Some((connection, bytes)) = self.cancellations.pending.pop_front_if(|_| total < budget) {
            self.cancellations.memory -= bytes;
            let memory_before = self.calls.memory();
            total += work::SEARCH;
            for stream in self.first_streams(connection, TURN_CALLS_MAX) {
                self.cancel(stream);
                total += CANCEL_WORK;
            }
            if self.has_streams(connection) {
                let freed_bytes = memory_before.saturating_sub(self.calls.memory());
                self.cancellations.push(connection, bytes.saturating_sub(freed_bytes));
            }
        }
        total
    }

    fn has_streams(&self, connection: ConnectionId) -> bool {
        !self.first_streams(connection, 1).is_empty()
    }

    /// Up to `count` streams of a connection that have a call or a request in flight.
    fn first_streams(&self, connection: ConnectionId, count: usize) -> Vec<StreamId> {
        let calls = self.call_by_stream.range(StreamId::all_of(connection)).map(|(stream, _)| *stream);
        let requests = self.pending_requests.range(StreamId::all_of(connection)).map(|(stream, _)| *stream);
        calls.chain(requests).take(count).collect()
    }
}
