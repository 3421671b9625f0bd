//! Finds the leader of an election, which is the oldest key of its [queue](super::queue).

use super::{
    Fence,
    queue::{QueueScan, ScannedQueue, is_nested, prefix_of},
    waiter::name_in_use,
};
use crate::{ExecutionError, Keys, Operation, Order, Pair, Range, RangeResult, SortBy, codec::encode_list};
use alloc::{string::String, vec::Vec};
use bytes::Bytes;
use iosdb_core::{LeaseId, Revision};

/// The holder of a lock or the leader of an election.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leader {
    /// The leader's key and its fencing token.
    pub fence: Fence,
    /// The value of the leader's key, which the leader has set in its campaign or in a later proclamation.
    pub value: Bytes,
}

/// The state of an election at one revision.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ElectionState {
    pub revision: Revision,
    pub leader: Option<Leader>,
}

/// The reads that find a leader. A driver sends [`LeaderSearch::request`] and passes the result back, until it gets an
/// [`ElectionState`]. The search can then be used again. Without nested names, it needs one read.
#[derive(Clone, Debug)]
pub struct LeaderSearch {
    name: Bytes,
    /// Whether the oldest key under `NAME/` leads even if it has no lease or belongs to a nested name.
    is_etcd_compatible: bool,
    next_read: NextRead,
}

#[derive(Clone, Debug)]
enum NextRead {
    /// The oldest key under `NAME/`, with its value.
    OldestKey,
    Queue(QueueScan),
    /// The value of the leader's key, at the revision of the scan that has found the key.
    Value {
        key: Bytes,
        revision: Revision,
    },
}

impl LeaderSearch {
    pub fn new(name: &[u8]) -> Self {
        Self { name: Bytes::copy_from_slice(name), is_etcd_compatible: false, next_read: NextRead::OldestKey }
    }

    pub(super) fn etcd_compatible(name: &[u8]) -> Self {
        Self { is_etcd_compatible: true, ..Self::new(name) }
    }

    pub(super) fn name(&self) -> &[u8] {
        &self.name
    }

    /// Whether `key`, which is under `NAME/`, takes part in the election.
    pub(super) fn is_in_queue(&self, key: &[u8]) -> bool {
        self.is_etcd_compatible || !is_nested(&self.name, key)
    }

    /// The next read, which is a single range.
    pub fn request(&self) -> Bytes {
        let prefix = prefix_of(&self.name);
        let mut end = Vec::new();
        let range = match &self.next_read {
            NextRead::OldestKey => {
                let order = Order { by: SortBy::Created, descending: false };
                Range { order, limit: 1, ..Range::new(Keys::with_prefix(&prefix, b"", &mut end)) }
            }
            NextRead::Queue(scan) => return scan.request(),
            NextRead::Value { key, revision } => {
                Range { at: *revision, continuation: Some(0), ..Range::new(Keys::One(key)) }
            }
        };
        encode_list(&[Operation::Range(range)]).into()
    }

    /// Processes the result of the last read. Returns `None` if another read is needed.
    ///
    /// # Errors
    /// Returns a message if the oldest key has no lease, because such a key does not belong to a candidate.
    pub fn on_found(&mut self, revision: Revision, found: &RangeResult<'_>) -> Result<Option<ElectionState>, String> {
        let is_nested = found.first().is_some_and(|pair| !self.is_in_queue(pair.key));
        match &mut self.next_read {
            NextRead::OldestKey if is_nested => self.start_scan(),
            NextRead::OldestKey => return self.finish(revision, found.first()).map(Some),
            NextRead::Queue(scan) => {
                let Some(ScannedQueue { revision, entries }) = scan.on_page(revision, found) else { return Ok(None) };
                let Some(oldest) = entries.into_iter().next() else { return self.finish(revision, None).map(Some) };
                self.next_read = NextRead::Value { key: oldest.key, revision };
            }
            &mut NextRead::Value { revision, .. } => return self.finish(revision, found.first()).map(Some),
        }
        Ok(None)
    }

    /// Processes the store's rejection of the last read.
    ///
    /// # Errors
    /// Returns the rejection, unless the search can continue with another read.
    pub fn on_rejection(&mut self, error: ExecutionError) -> Result<(), ExecutionError> {
        let is_scanning = !matches!(self.next_read, NextRead::OldestKey);
        if self.is_etcd_compatible || !QueueScan::can_recover_from(&error, is_scanning) {
            return Err(error);
        }
        self.start_scan();
        Ok(())
    }

    fn start_scan(&mut self) {
        self.next_read = NextRead::Queue(QueueScan::new(self.name.clone()));
    }

    fn finish(&mut self, revision: Revision, oldest: Option<Pair<'_>>) -> Result<ElectionState, String> {
        self.next_read = NextRead::OldestKey;
        let Some(pair) = oldest else { return Ok(ElectionState { revision, leader: None }) };
        if pair.metadata.lease == LeaseId::NONE && !self.is_etcd_compatible {
            return Err(name_in_use(&self.name, pair.key));
        }
        let fence = Fence { key: Bytes::copy_from_slice(pair.key), token: pair.metadata.created };
        Ok(ElectionState { revision, leader: Some(Leader { fence, value: Bytes::copy_from_slice(pair.value) }) })
    }
}
