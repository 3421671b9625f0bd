//! Decides in which order a revert writes its keys, and which of them share a transaction.
//!
//! Keys can depend on each other. For example, Kubernetes deletes an object whose owner is missing. So a revert is one
//! transaction if possible. Otherwise it restores the keys in the order in which they were created, because an owner is
//! normally older than its dependents. Deletions come first, in transactions of their own, because a full store
//! accepts nothing else, and they may free the space that the restored keys need.

use super::applier::{BATCH_BYTES_MAX, BATCH_STEPS_MAX};
use crate::{OPERATIONS_MAX, limits::REQUEST_BYTES_HIGHEST};
use alloc::vec::Vec;
use core::ops::Range;
use iosdb_core::Revision;

/// Each step takes three of a request's operations: a transaction, its condition and its write.
const TRANSACTION_STEPS_MAX: usize = OPERATIONS_MAX / 3;

/// A step that changes a key. It does not hold the step itself, so that a driver can keep a large plan on disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlannedWrite {
    /// The bytes of the encoded step, counted from the start of the plan's first page.
    pub location: Range<usize>,
    /// The revision at which the key to restore was created. `None` for a deletion, and 0 if the history no longer
    /// has the revision.
    pub(super) created: Option<Revision>,
}

/// The writes of a revert, in the order in which to apply them.
#[derive(Clone, Debug)]
pub struct WriteOrder {
    writes: Vec<PlannedWrite>,
}

impl WriteOrder {
    pub(super) fn new(mut writes: Vec<PlannedWrite>) -> Self {
        writes.sort_by_key(|write| write.created);
        Self { writes }
    }

    /// All writes, unless they are too large for one transaction even with the highest limits. A member's own limit may
    /// be lower: see [`Applier::size_probe`](super::Applier::size_probe).
    pub fn single_transaction(&self) -> Option<&[PlannedWrite]> {
        (transaction_len(&self.writes) == self.writes.len()).then_some(&self.writes)
    }

    /// Whether it is known for every key to restore when it was created. Keys for which it is unknown come first.
    pub fn is_creation_order_known(&self) -> bool {
        self.writes.iter().all(|write| write.created != Some(Revision(0)))
    }

    /// Splits the writes into small transactions.
    ///
    /// Keys that were created in the same revision stay together, even if that makes a transaction large, because
    /// nothing tells which of them is the owner. That is the case for all keys that an earlier revert has restored.
    pub fn batches(&self) -> Vec<&[PlannedWrite]> {
        let mut batches = Vec::new();
        let mut batch = 0..0;
        let mut batch_bytes = 0;
        for mut group in self.writes.chunk_by(|left, right| left.created.is_some() && left.created == right.created) {
            while !group.is_empty() {
                let (part, rest) = group.split_at(transaction_len(group));
                let part_bytes: usize = part.iter().map(|write| write.location.len()).sum();
                let fits = batch.len() + part.len() <= BATCH_STEPS_MAX && batch_bytes + part_bytes <= BATCH_BYTES_MAX;
                let follows_deletions = self.writes[batch.start].created.is_none() && part[0].created.is_some();
                if (!fits || follows_deletions) && !batch.is_empty() {
                    batches.push(&self.writes[batch.clone()]);
                    batch.start = batch.end;
                    batch_bytes = 0;
                }
                batch.end += part.len();
                batch_bytes += part_bytes;
                group = rest;
            }
        }
        if !batch.is_empty() {
            batches.push(&self.writes[batch]);
        }
        batches
    }
}

/// How many of the first `writes` one transaction can hold with the highest limits. The first write always counts.
fn transaction_len(writes: &[PlannedWrite]) -> usize {
    let mut bytes = 0;
    for (position, write) in writes.iter().enumerate() {
        bytes += write.location.len();
        if position == TRANSACTION_STEPS_MAX || position > 0 && bytes > REQUEST_BYTES_HIGHEST {
            return position;
        }
    }
    writes.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The order of writes of `bytes` each, for keys that were created at these revisions.
    fn order(bytes: usize, revisions: impl IntoIterator<Item = u64>) -> WriteOrder {
        let write = |revision| PlannedWrite { location: 0..bytes, created: Some(Revision(revision)) };
        WriteOrder::new(revisions.into_iter().map(write).collect())
    }

    fn batch_lengths(order: &WriteOrder) -> Vec<usize> {
        order.batches().iter().map(|batch| batch.len()).collect()
    }

    #[test]
    fn a_batch_never_separates_keys_of_one_revision_if_a_transaction_can_hold_them() {
        assert_eq!(batch_lengths(&order(10, 0..2500)), [1000, 1000, 500]);
        assert_eq!(batch_lengths(&order(90 << 10, [1, 2, 3, 4, 4, 4, 5])), [2, 1, 3, 1]);
        assert_eq!(batch_lengths(&order(4 << 20, [1; 5])), [2, 2, 1]);
        assert_eq!(batch_lengths(&order(10, [1; 11_000])), [10_922, 78]);
        assert!(order(10, []).batches().is_empty());
    }

    #[test]
    fn deletions_come_first_in_batches_of_their_own() {
        let write = |created| PlannedWrite { location: 0..10, created };
        let restoration = write(Some(Revision(1)));
        let order = WriteOrder::new(Vec::from([restoration.clone(), write(None), write(None)]));
        assert_eq!(order.batches(), [&[write(None), write(None)][..], &[restoration]]);
    }

    #[test]
    fn a_single_transaction_is_limited_by_its_operations_and_its_bytes() {
        assert!(order(10, 0..10_922).single_transaction().is_some());
        assert!(order(10, 0..10_923).single_transaction().is_none());
        assert!(order(1 << 20, 0..10).single_transaction().is_some());
        assert!(order(1 << 20, 0..11).single_transaction().is_none());
    }
}
