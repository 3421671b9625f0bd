//! Serves snapshots to clients, which copy them block by block for a backup.
//!
//! A *download* begins when a connection is offered a snapshot. It ends when that connection has read the last block,
//! is offered another snapshot, or closes. No timeout applies, because a pause says nothing about the client: its disk
//! or its upload may be stalled.
//!
//! A download never delays a snapshot or a compaction, so it cannot hold up the log. Instead, the journal *holds* the
//! file of a snapshot that has been replaced while it is being downloaded. Held files use the part of the [disk
//! budget](crate::options::disk_budget) that the current and the next snapshot leave free. Once that space is needed,
//! the snapshots that were read least recently are dropped, and their clients have to start again.
//!
//! # Why it is safe
//! The identity does not list a held file, and no peer is offered one. So after a crash it is an ordinary leftover,
//! which is removed.

use super::{Node, Phase, memory_snapshot::MemorySnapshot, requests::RequestOutcome};
use crate::{
    caller::Caller,
    ids::{ConnectionId, Index},
    interface::Output,
    journal::{BlockRead, SnapshotMeta},
    message::{ClientResponse, DurableSnapshot, Rejection, RequestKey},
    service::Service,
    time::Time,
};
use alloc::{boxed::Box, collections::BTreeMap, string::ToString, vec::Vec};

/// Maximum number of concurrent block reads on behalf of clients. The rest of the journal's read capacity is left
/// for peers.
const BLOCK_REQUESTS_MAX: usize = 4;
/// A member without a disk budget holds at most this many replaced snapshots.
const UNBUDGETED_SNAPSHOTS_MAX: usize = 8;
const NO_STATE: &str = "this member has no state to back up, because it has applied no log entry yet";

/// A client's pending request for a block of a snapshot.
#[derive(Clone, Debug)]
pub(super) struct BlockRequest {
    pub connection: ConnectionId,
    pub tag: u64,
    pub meta: SnapshotMeta,
    /// The position of the block in the snapshot, counted from 0.
    pub number: u64,
}

#[derive(Clone, Debug)]
struct Download {
    meta: SnapshotMeta,
    caller: Caller,
    /// When the snapshot was offered, or a block of it was last requested.
    used_at: Time,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Downloads {
    open: BTreeMap<ConnectionId, Download>,
    /// The requests that wait for the disk.
    block_requests: Vec<BlockRequest>,
}

impl Downloads {
    pub fn connections(&self) -> impl Iterator<Item = ConnectionId> {
        self.open.keys().copied().chain(self.block_requests.iter().map(|request| request.connection))
    }

    pub fn forget(&mut self, connection: ConnectionId) {
        self.open.remove(&connection);
        self.block_requests.retain(|request| request.connection != connection);
    }

    /// When the snapshot was last used. `None` if nobody is downloading it.
    pub fn last_use_of(&self, meta: &SnapshotMeta) -> Option<Time> {
        self.open.values().filter(|download| download.meta == *meta).map(|download| download.used_at).max()
    }

    /// Whether `caller` was offered the snapshot, and is still downloading it.
    pub fn is_open(&self, caller: &Caller, meta: &SnapshotMeta) -> bool {
        self.open.values().any(|download| download.meta == *meta && download.caller == *caller)
    }

    fn record_use(&mut self, now: Time, meta: &SnapshotMeta) {
        for download in self.open.values_mut().filter(|download| download.meta == *meta) {
            download.used_at = now;
        }
    }

    fn record_sent_block(&mut self, block: &BlockRequest) {
        let is_downloaded = self.open.get(&block.connection).is_some_and(|download| download.meta == block.meta);
        if is_downloaded && block.number + 1 == block.meta.blocks() {
            self.open.remove(&block.connection);
        }
    }

    /// Ends all downloads of a snapshot that can no longer be read.
    fn abort(&mut self, meta: &SnapshotMeta) {
        self.open.retain(|_, download| download.meta != *meta);
    }
}

impl<S: Service> Node<S> {
    /// The snapshot that this node offers for a backup. A node that is stopping offers none: such a node no longer
    /// updates the durable revision, so it might report the wrong revision.
    pub fn durable_snapshot(&self) -> Option<DurableSnapshot> {
        let meta = *self.journal.snapshot().filter(|_| self.phase == Phase::Running)?;
        Some(DurableSnapshot { meta, revision: self.snapshots.durable_revision })
    }

    /// Offers a snapshot that covers everything up to `index_min`, if there is one, and begins its download.
    pub(super) fn offer_download(
        &mut self,
        out: &mut Vec<Output>,
        (connection, tag): (ConnectionId, u64),
        caller: Caller,
        index_min: Index,
    ) -> RequestOutcome {
        self.downloads.open.remove(&connection);
        let offer = self.snapshot_covering(out, index_min)?;
        if let Some(DurableSnapshot { meta, .. }) = offer {
            self.downloads.open.insert(connection, Download { meta, caller, used_at: self.now });
            if self.journal.snapshot() == Some(&meta) {
                self.journal.hold_snapshot(meta);
            }
        }
        Ok(Some(self.snapshot_response(tag, offer)))
    }

    /// Returns the newest snapshot if it covers everything up to `index_min`. Otherwise returns `None`, and requests
    /// such a snapshot if `index_min` is already applied.
    fn snapshot_covering(
        &mut self,
        out: &mut Vec<Output>,
        index_min: Index,
    ) -> Result<Option<DurableSnapshot>, Rejection> {
        let newest = self.durable_snapshot().filter(|snapshot| snapshot.meta.index >= index_min);
        let newest = newest.or_else(|| self.memory_snapshot_covering(index_min));
        if newest.is_some() {
            return Ok(newest);
        }
        // A snapshot needs at least one applied entry. Even in an empty cluster, a leader proposes an entry with the
        // capacities.
        let expects_entry = self.leader().is_some() && self.config.options.capacity.is_some();
        if self.applied == Index::ZERO && !(expects_entry && index_min > Index::ZERO) {
            return Err(Rejection::Invalid(NO_STATE.to_string()));
        }
        // Request the snapshot only once `index_min` is applied. An earlier snapshot would not cover that index.
        if index_min <= self.applied && self.journal.is_storage_unavailable() {
            self.request_memory_snapshot(out)?;
        } else if index_min <= self.applied {
            self.replica.catch_up.request_snapshot(index_min);
        }
        Ok(None)
    }

    fn snapshot_response(&self, tag: u64, newest: Option<DurableSnapshot>) -> ClientResponse {
        let snapshot = newest.map(Box::new);
        let in_memory = self.snapshots.in_memory.last().map_or(0, MemorySnapshot::encoded_bytes);
        ClientResponse::Snapshot {
            tag,
            snapshot,
            written: self.journal.partial_snapshot().map_or(in_memory, |meta| meta.length),
        }
    }

    /// Handles a request for a block. The reply is sent once the block has been read from disk.
    pub(super) fn request_block(&mut self, out: &mut Vec<Output>, block: BlockRequest) -> RequestOutcome {
        self.downloads.record_use(self.now, &block.meta);
        if let Some(payload) = self.memory_snapshot_block(&block.meta, block.number) {
            self.downloads.record_sent_block(&block);
            return Ok(Some(ClientResponse::SnapshotBlock { tag: block.tag, payload }));
        }
        if self.phase != Phase::Running || !self.journal.has_block(&block.meta, block.number) {
            return Ok(Some(self.snapshot_response(block.tag, self.durable_snapshot())));
        }
        let reads_max = self.config.options.limits.snapshot_reads;
        if self.downloads.block_requests.len() >= BLOCK_REQUESTS_MAX
            || !self.journal.read_block_of(block.meta, block.number, reads_max, out)
        {
            return Err(Rejection::OVERLOADED);
        }
        self.downloads.block_requests.push(block);
        Ok(None)
    }

    /// Takes a client's request for a block that the disk has read, if there is one.
    pub(super) fn take_block_request(&mut self, meta: &SnapshotMeta, number: u64) -> Option<BlockRequest> {
        let is_requested = |request: &mut BlockRequest| request.meta == *meta && request.number == number;
        self.downloads.block_requests.extract_if(.., is_requested).next()
    }

    pub(super) fn respond_with_block(&mut self, out: &mut Vec<Output>, block: &BlockRequest, read: BlockRead) {
        let response = match read {
            BlockRead::Done(payload) => {
                self.downloads.record_sent_block(block);
                ClientResponse::SnapshotBlock { tag: block.tag, payload }
            }
            // The client retries after a backoff.
            BlockRead::Failed => {
                ClientResponse::Rejected { request: RequestKey::Tag(block.tag), rejection: Rejection::OVERLOADED }
            }
            BlockRead::Corrupted => {
                self.downloads.abort(&block.meta);
                self.snapshot_response(block.tag, self.durable_snapshot())
            }
        };
        out.push(Output::Reply { connection: block.connection, response });
    }

    /// Releases the held snapshots that nobody downloads any more, and those whose space is needed.
    #[inline]
    pub(super) fn release_held_snapshots(&mut self, out: &mut Vec<Output>) {
        while let Some(meta) = self.next_snapshot_to_release() {
            self.downloads.abort(&meta);
            self.journal.release_snapshot(&meta, out);
        }
    }

    #[inline]
    fn next_snapshot_to_release(&self) -> Option<SnapshotMeta> {
        if let Some(unused) = self.journal.held_snapshots().find(|meta| self.downloads.last_use_of(meta).is_none()) {
            return Some(*unused);
        }
        let least_used = self.journal.replaced_snapshots().min_by_key(|meta| self.downloads.last_use_of(meta))?;
        let is_over_budget = match self.config.options.snapshot_files_bytes_max() {
            Some(bytes_max) => self.journal.snapshot_files_bytes() > bytes_max,
            None => self.journal.replaced_snapshots().count() > UNBUDGETED_SNAPSHOTS_MAX,
        };
        (is_over_budget || self.journal.disk_full_since().is_some()).then_some(*least_used)
    }
}
