//! Pending reads: a queue of reads that wait for a response from peers before they can be evaluated.
//!
//! ```text
//!   arrived --(request sent)--> in flight --(response gives an index)--> confirmed --(index applied)--> out
//! ```
//!
//! In this file, a *request* is this node's query to its peers, never a client's read. At most one request is in
//! flight. It serves all reads that arrived before it was sent. Later reads wait for the next request, because they may
//! have to see writes that happened after the peers responded (H14). Each request has a number that is unique within
//! this incarnation, and a value of type `Q` that the queue's owner chooses. The owner uses both to match a response to
//! its request.

use super::request::Read;
use crate::{
    ids::{ConnectionId, Index},
    time::Time,
};
use alloc::{collections::VecDeque, vec::Vec};

/// Reads in progress, and the current request.
#[derive(Clone, Debug)]
pub(crate) struct PendingReads<Q> {
    arrived: Vec<Read>,
    in_flight: Option<InFlight<Q>>,
    confirmed: VecDeque<ConfirmedReads>,
    /// The number given to the last request in this incarnation.
    counter: u64,
}

/// The current request, and the reads that share it.
#[derive(Clone, Debug)]
pub(crate) struct InFlight<Q> {
    pub(super) number: u64,
    pub(super) request: Q,
    /// When the request was first sent.
    pub(super) since: Time,
    reads: Vec<Read>,
}

/// Reads whose request has had its response. They wait until `index` is applied.
#[derive(Clone, Debug)]
struct ConfirmedReads {
    index: Index,
    /// When the request was first sent.
    since: Time,
    reads: Vec<Read>,
}

impl<Q> Default for PendingReads<Q> {
    fn default() -> Self {
        Self { arrived: Vec::new(), in_flight: None, confirmed: VecDeque::new(), counter: 0 }
    }
}

impl<Q> PendingReads<Q> {
    /// How many reads are in progress.
    pub(super) fn len(&self) -> usize {
        let in_flight = self.in_flight.as_ref().map_or(0, |in_flight| in_flight.reads.len());
        self.arrived.len() + in_flight + self.confirmed.iter().map(|confirmed| confirmed.reads.len()).sum::<usize>()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Read> {
        let in_flight = self.in_flight.iter().flat_map(|in_flight| &in_flight.reads);
        self.confirmed.iter().flat_map(|confirmed| &confirmed.reads).chain(in_flight).chain(&self.arrived)
    }

    /// Adds a read. The next request to peers will cover it.
    pub(super) fn push(&mut self, read: Read) {
        self.arrived.push(read);
    }

    /// Whether the next request should be sent now.
    pub(super) fn wants_request(&self) -> bool {
        !self.arrived.is_empty() && self.in_flight.is_none()
    }

    /// Whether any read still waits for a response.
    pub(super) fn has_outstanding(&self) -> bool {
        !self.arrived.is_empty() || self.in_flight.is_some()
    }

    /// Starts a request for all reads that have arrived. Returns the request's number.
    pub(super) fn send_request(&mut self, request: Q, now: Time) -> u64 {
        assert!(self.in_flight.is_none(), "only one request is in flight");
        self.counter += 1;
        let reads = core::mem::take(&mut self.arrived);
        self.in_flight = Some(InFlight { number: self.counter, request, since: now, reads });
        self.counter
    }

    pub(super) fn in_flight(&self) -> Option<&InFlight<Q>> {
        self.in_flight.as_ref()
    }

    pub(super) fn in_flight_mut(&mut self) -> Option<&mut InFlight<Q>> {
        self.in_flight.as_mut()
    }

    /// Records the response to the current request: its reads must see everything up to `index`.
    pub(super) fn record_response(&mut self, index: Index) {
        let InFlight { since, reads, .. } = self.in_flight.take().expect("a request is in flight");
        self.confirmed.push_back(ConfirmedReads { index, since, reads });
    }

    /// Cancels the current request, and returns its reads.
    pub(super) fn cancel_request(&mut self) -> Vec<Read> {
        self.in_flight.take().map_or_else(Vec::new, |in_flight| in_flight.reads)
    }

    /// Raises the request counter to at least `number`.
    pub(super) fn raise_counter_to(&mut self, number: u64) {
        self.counter = self.counter.max(number);
    }

    /// Moves every read to the next request, because the responses received so far are no longer valid.
    pub(super) fn request_again(&mut self) {
        let confirmed = self.confirmed.drain(..).flat_map(|confirmed| confirmed.reads);
        let in_flight = self.in_flight.take().into_iter().flat_map(|in_flight| in_flight.reads);
        self.arrived = confirmed.chain(in_flight).chain(core::mem::take(&mut self.arrived)).collect();
    }

    /// Removes the reads that have no response yet.
    pub(super) fn take_outstanding(&mut self) -> Vec<Read> {
        let mut taken = self.cancel_request();
        taken.append(&mut self.arrived);
        taken
    }

    /// Removes the reads whose request was sent before `cutoff`. If `cutoff` is [`Time::NEVER`], removes all reads,
    /// including those that still wait for a request.
    pub(super) fn take_older_than(&mut self, cutoff: Time) -> Vec<Read> {
        let mut taken = self
            .in_flight
            .take_if(|in_flight| in_flight.since < cutoff)
            .map_or_else(Vec::new, |in_flight| in_flight.reads);
        // Requests are sent one at a time, so the oldest request is at the front of `confirmed`.
        while let Some(mut expired) = self.confirmed.pop_front_if(|confirmed| confirmed.since < cutoff) {
            taken.append(&mut expired.reads);
        }
        if cutoff == Time::NEVER {
            taken.append(&mut self.arrived);
        }
        taken
    }

    /// Removes and returns the reads of one completed request, once the index in its response has been applied.
    pub(super) fn take_ready(&mut self, applied: Index) -> Option<Vec<Read>> {
        // Called after every step, and usually there is nothing to do.
        if self.confirmed.is_empty() {
            return None;
        }
        let position = self.confirmed.iter().position(|confirmed| confirmed.index <= applied)?;
        self.confirmed.remove(position).map(|confirmed| confirmed.reads)
    }

    /// Drops the reads of a closed connection.
    pub(super) fn forget(&mut self, connection: ConnectionId) {
        let in_flight = self.in_flight.iter_mut().map(|in_flight| &mut in_flight.reads);
        let confirmed = self.confirmed.iter_mut().map(|confirmed| &mut confirmed.reads);
        for reads in in_flight.chain(confirmed).chain([&mut self.arrived]) {
            reads.retain(|read| read.connection != connection);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{caller::Caller, replica::reads::ReadPurpose};

    fn read(tag: u64) -> Read {
        let purpose = ReadPurpose::Query(tag);
        let payload = Default::default();
        Read { connection: ConnectionId(1), purpose, caller: Caller::ANONYMOUS, payload, at: Time::ZERO }
    }

    #[test]
    fn response_serves_only_the_reads_before_its_request_once_its_index_is_applied() {
        let mut reads = PendingReads::default();
        reads.push(read(1));
        reads.send_request((), Time::ZERO);
        reads.push(read(2));
        reads.record_response(Index(5));
        let mut in_next_epoch = reads.clone();
        assert_eq!([4, 5, 6].map(|applied| reads.take_ready(Index(applied))), [None, Some([read(1)].into()), None]);
        in_next_epoch.request_again();
        assert_eq!(in_next_epoch.take_outstanding(), [read(1), read(2)]);
    }
}
