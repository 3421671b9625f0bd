//! The queue of reads that are ready to be served, with backpressure for clients that do not read their responses.
//!
//! A short query may have a long result. So one step of the node produces only a bounded number of response bytes, and
//! a client whose send buffer is full gets no more responses until the buffer has drained. A read is evaluated when it
//! is served. The state may have changed since the read became ready. The result is still linearizable, because the
//! read was in progress during those changes.
//!
//! [Tenants](crate::caller::fair) are served round-robin, and each read is charged for the work of serving it.

use crate::{
    audit::{self, AuditResult},
    caller::fair::{FairQueue, Shares, Tenant, has_capacity},
    ids::ConnectionId,
    limits::{Limit, Limits},
    options::Options,
    replica::reads::Read,
};
use alloc::{
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};
use bytes::Bytes;

/// Reads that are ready to be served.
#[derive(Clone, Default, Debug)]
pub(super) struct ReadyReads {
    /// Reads from clients that are not known to be slow.
    queue: FairQueue<Read>,
    /// The slow clients, with their deferred reads. A client is slow from when its send buffer is full until the buffer
    /// has drained and no deferred read is left.
    slow_clients: BTreeMap<ConnectionId, SlowClient>,
    /// Bytes of the reads in `slow_clients`.
    deferred_bytes: Shares,
    /// Clients in `slow_clients` whose send buffer has drained. They are served round-robin.
    drained_clients: VecDeque<ConnectionId>,
}

#[derive(Clone, Default, Debug)]
struct SlowClient {
    reads: VecDeque<Read>,
    bytes: usize,
}

/// A read that was rejected because its queue is full.
#[derive(Debug)]
pub(super) struct RejectedRead {
    pub read: Read,
    /// The byte limit that caused the rejection. `None` if the cause was the limit on the number of reads,
    /// [`Options::reads_max`].
    pub limit: Option<Limit>,
}

impl ReadyReads {
    /// Whether no read can be served now.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.drained_clients.is_empty()
    }

    /// Queues a read. Rejects it if too many reads or bytes are queued already.
    pub fn push(&mut self, read: Read, options: &Options) -> Result<(), RejectedRead> {
        if self.slow_clients.contains_key(&read.connection) {
            return self.defer(read, &options.limits);
        }
        let tenant = read.tenant();
        let (tenant_reads, tenant_bytes) = self.queue.usage(tenant);
        let bytes_fit = has_capacity(tenant_bytes, self.queue.bytes(), options.limits.ready_read_bytes);
        if !bytes_fit || !has_capacity(tenant_reads, self.queue.len(), options.reads_max) {
            return Err(RejectedRead { read, limit: (!bytes_fit).then_some(Limit::ReadyReadBytes) });
        }
        self.queue.push_back(tenant, memory_bytes(&read), read);
        Ok(())
    }

    /// Charges `tenant` for the work of serving a read. The work is measured in bytes.
    pub fn charge(&mut self, tenant: Tenant, bytes: usize) {
        self.queue.charge(tenant, bytes);
    }

    /// The next read: `Ok` if it should be served, `Err` if it should be rejected. The reads of slow clients come after
    /// all other reads.
    pub fn next(&mut self, limits: &Limits) -> Option<Result<Read, RejectedRead>> {
        while let Some(read) = self.queue.pop_front() {
            if !self.slow_clients.contains_key(&read.connection) {
                return Some(Ok(read));
            }
            if let Err(rejected) = self.defer(read, limits) {
                return Some(Err(rejected));
            }
        }
        self.next_slow_client_read().map(Ok)
    }

    /// The next read from a slow client whose send buffer has drained.
    pub fn next_slow_client_read(&mut self) -> Option<Read> {
        let connection = self.drained_clients.pop_front()?;
        let slow = self.slow_clients.get_mut(&connection).expect("a drained client is in `slow_clients`");
        let read = slow.reads.pop_front().expect("a drained client has a waiting read");
        slow.bytes -= memory_bytes(&read);
        self.deferred_bytes.subtract(read.tenant(), memory_bytes(&read));
        if slow.reads.is_empty() {
            self.slow_clients.remove(&connection);
        } else {
            self.drained_clients.push_back(connection);
        }
        Some(read)
    }

    fn defer(&mut self, mut read: Read, limits: &Limits) -> Result<(), RejectedRead> {
        let slow = self.slow_clients.get_mut(&read.connection).expect("the callers pass only slow clients");
        if slow.bytes >= limits.slow_client_bytes {
            return Err(RejectedRead { read, limit: Some(Limit::SlowClientBytes) });
        }
        if !self.deferred_bytes.has_capacity(read.tenant(), limits.ready_read_bytes) {
            return Err(RejectedRead { read, limit: Some(Limit::ReadyReadBytes) });
        }
        slow.bytes += memory_bytes(&read);
        self.deferred_bytes.add(read.tenant(), memory_bytes(&read));
        // The payload is copied, because the read may wait for a long time and must not keep the whole receive buffer
        // alive.
        read.payload = Bytes::copy_from_slice(&read.payload);
        slow.reads.push_back(read);
        Ok(())
    }

    /// Records the state of a client's send buffer: `open` is false if the buffer is full, and true if it has drained.
    pub fn set_flow_control(&mut self, connection: ConnectionId, open: bool) {
        self.drained_clients.retain(|other| *other != connection);
        if !open {
            self.slow_clients.entry(connection).or_default();
        } else if self.slow_clients.get(&connection).is_some_and(|slow| slow.reads.is_empty()) {
            self.slow_clients.remove(&connection);
        } else if self.slow_clients.contains_key(&connection) {
            self.drained_clients.push_back(connection);
        }
    }

    pub fn connections(&self) -> impl Iterator<Item = ConnectionId> {
        self.queue
            .iter()
            .map(|read| read.connection)
            .chain(self.slow_clients.keys().chain(&self.drained_clients).copied())
    }

    pub fn audit(&self) -> AuditResult {
        let bytes = |reads: &VecDeque<Read>| reads.iter().map(memory_bytes).sum::<usize>();
        self.slow_clients
            .values()
            .try_for_each(|slow| audit::compare("bytes of a slow client", slow.bytes, bytes(&slow.reads)))?;
        let deferred =
            self.slow_clients.values().flat_map(|slow| &slow.reads).map(|read| (read.tenant(), memory_bytes(read)));
        audit::compare("bytes of deferred reads", &self.deferred_bytes, &deferred.collect())?;
        self.queue.audit(memory_bytes)
    }

    /// Removes all reads, including the deferred ones.
    pub fn take_all(&mut self) -> Vec<Read> {
        let mut reads: Vec<Read> = core::iter::from_fn(|| self.queue.pop_front()).collect();
        for slow in self.slow_clients.values_mut() {
            reads.extend(core::mem::take(slow).reads);
        }
        // A client whose send buffer has drained was slow only because of its deferred reads.
        for connection in self.drained_clients.drain(..) {
            self.slow_clients.remove(&connection);
        }
        self.deferred_bytes = Shares::default();
        reads
    }

    /// Drops the read requests of a closed connection.
    pub fn forget(&mut self, connection: ConnectionId) {
        for read in self.slow_clients.remove(&connection).into_iter().flat_map(|slow| slow.reads) {
            self.deferred_bytes.subtract(read.tenant(), memory_bytes(&read));
        }
        self.drained_clients.retain(|other| *other != connection);
        self.queue.retain(|read| read.connection != connection);
    }
}

/// Approximate memory use of a read, in bytes. It is the same on every machine, because the simulator must be
/// deterministic.
fn memory_bytes(read: &Read) -> usize {
    64 + read.payload.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::reads::ReadPurpose;
    use crate::time::Time;
    use alloc::{vec, vec::Vec};

    fn read(connection: u64, tag: u64, bytes: usize) -> Read {
        let payload = Bytes::from(vec![0; bytes]);
        Read {
            connection: ConnectionId(connection),
            purpose: ReadPurpose::Query(tag),
            caller: Default::default(),
            payload,
            at: Time::ZERO,
        }
    }

    fn options(reads_max: usize) -> Options {
        Options { reads_max, ..Options::default() }
    }

    fn tag_of(read: &Read) -> u64 {
        let ReadPurpose::Query(tag) = read.purpose else { panic!("{read:?}") };
        tag
    }

    fn drain_tags(ready: &mut ReadyReads) -> Vec<u64> {
        core::iter::from_fn(|| ready.next(&Limits::DEFAULT)).map(|read| tag_of(&read.unwrap())).collect()
    }

    #[test]
    fn backpressure_defers_reads_of_slow_clients() {
        let mut ready = ReadyReads::default();
        let slow = [ConnectionId(1), ConnectionId(2)];
        for tag in 0..9 {
            ready.push(read(tag % 3, tag, 10), &options(9)).unwrap();
        }
        slow.iter().for_each(|slow| ready.set_flow_control(*slow, false));
        assert_eq!(drain_tags(&mut ready), [0, 3, 6]);
        assert!(ready.is_empty(), "nothing can be answered");

        slow.iter().for_each(|slow| ready.set_flow_control(*slow, true));
        ready.push(read(0, 9, 10), &options(9)).unwrap();
        ready.push(read(1, 10, 10), &options(9)).unwrap();
        assert_eq!(ready.next_slow_client_read().map(|read| tag_of(&read)), Some(1));
        ready.set_flow_control(slow[1], false);
        assert_eq!(drain_tags(&mut ready), [9, 4, 7, 10]);
        ready.set_flow_control(slow[1], true);
        assert_eq!(drain_tags(&mut ready), [2, 5, 8]);
        assert_eq!((ready.slow_clients.len(), ready.queue.bytes(), ready.deferred_bytes.total()), (0, 0, 0));
    }

    #[test]
    fn flood_of_costly_reads_does_not_starve_another_user() {
        let mut ready = ReadyReads::default();
        let options = options(100);
        let of_ada = |tag| Read { caller: crate::Caller::ANONYMOUS.with_user("ada").unwrap(), ..read(2, tag, 10) };
        while ready.push(read(1, 0, 10), &options).is_ok() {}
        (1..=3).for_each(|tag| ready.push(of_ada(tag), &options).unwrap());
        let first = ready.next(&Limits::DEFAULT).unwrap().unwrap();
        ready.charge(first.tenant(), 1 << 20);
        assert_eq!(drain_tags(&mut ready)[..4], [1, 2, 3, 0]);
    }

    #[test]
    fn deferred_reads_are_bounded_for_each_client_and_in_total() {
        let mut ready = ReadyReads::default();
        let fill = |ready: &mut ReadyReads, connection, bytes, reads_max| {
            (0..).take_while(|_| ready.push(read(connection, 0, bytes), &options(reads_max)).is_ok()).count()
        };
        assert_eq!(fill(&mut ready, 1, 10, 100), 100);
        assert_eq!(fill(&mut ready, 1, 1 << 17, 10_000), 512);
        // Once client 1 turns out to be slow, most of its queued reads are rejected, which empties the shared queue.
        ready.set_flow_control(ConnectionId(1), false);
        ready.push(read(0, 1, 10), &options(10_000)).unwrap_err();
        let (rejected, served): (Vec<_>, Vec<_>) =
            core::iter::from_fn(|| ready.next(&Limits::DEFAULT)).partition(Result::is_err);
        assert_eq!((rejected.len(), served.len(), ready.queue.bytes()), (504, 0, 0));
        for connection in 2..100 {
            ready.set_flow_control(ConnectionId(connection), false);
            fill(&mut ready, connection, 1 << 17, 10_000);
        }
        let bytes_max = Limits::DEFAULT.ready_read_bytes;
        assert!((bytes_max..bytes_max + (1 << 18)).contains(&ready.deferred_bytes.total()));
        (0..100).for_each(|connection| ready.forget(ConnectionId(connection)));
        assert_eq!((ready.is_empty(), ready.queue.bytes(), ready.deferred_bytes.total()), (true, 0, 0));
    }
}
