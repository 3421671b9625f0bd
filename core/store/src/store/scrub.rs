//! Checks of the store's memory against its hashes.
//!
//! An entry has its own hash. Changes, leases and the rows of tables have only the sum of their hashes. A corrupted row
//! leaves that sum wrong even after it is removed, because the removal subtracts a different hash than was added.
//!
//! There are three checks. An entry is checked when a request uses its value. All data is checked when it goes into a
//! snapshot. A background *scrub* checks everything, a little at a time. None of the checks changes the replicated
//! state or charges the work meter.

use super::{Entry, Store, key::Key};
use crate::Pair;
use alloc::{collections::BTreeMap, sync::Arc};
use core::sync::atomic::{AtomicBool, Ordering::Relaxed};
use iosdb_core::{
    LeaseId,
    service::{ScrubResult, Sweep},
    work::{self, Work},
};

/// A request is charged only for the part of a value that it uses. If more than this many bytes are unused, the value
/// is not checked, because hashing it would be uncharged work.
const UNUSED_BYTES_MAX: usize = 256;

/// The progress and the result of the checks. They are not part of the replicated state, so any two values compare as
/// equal.
#[derive(Debug, Default)]
pub(super) struct ScrubState {
    /// How many of the collections in [`Store::summed_collections`] this pass has finished. The entries come last.
    finished_collections: usize,
    /// The entries in the slots below this one have yet to be checked. A removal moves an entry only to a lower slot,
    /// so no entry escapes the check.
    slots_left: Option<usize>,
    /// Atomic because reads set it, and the store must stay `Sync`.
    is_corrupt: AtomicBool,
}

impl ScrubState {
    #[inline]
    pub fn record_result(&self, is_intact: bool) {
        if !is_intact {
            self.is_corrupt.store(true, Relaxed);
        }
    }

    #[inline]
    pub fn is_corrupt(&self) -> bool {
        self.is_corrupt.load(Relaxed)
    }
}

impl Clone for ScrubState {
    fn clone(&self) -> Self {
        Self { is_corrupt: self.is_corrupt().into(), ..*self }
    }
}

impl PartialEq for ScrubState {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ScrubState {}

/// A collection that keeps the sum of its rows' hashes.
pub(super) trait HashSummed {
    /// Continues to verify the rows, and subtracts the work done from `budget`.
    fn scrub(&mut self, budget: &mut Work) -> ScrubResult;

    /// The sum when the snapshot began, minus the hashes of the rows that were written to the snapshot. It must be 0 at
    /// the end of the snapshot.
    fn unwritten_sum(&self) -> u64;
}

/// Compares the rows of a map with the sum of their hashes. As with [`ScrubState`], any two values compare as equal.
#[derive(Clone, Debug)]
pub(super) struct SumCheck<K> {
    sweep: Sweep<K>,
    /// The expected sum of the hashes of the rows that the sweep has yet to visit.
    unvisited_sum: u64,
    /// See [`HashSummed::unwritten_sum`].
    pub unwritten: u64,
}

impl<K> Default for SumCheck<K> {
    fn default() -> Self {
        Self { sweep: Sweep::default(), unvisited_sum: 0, unwritten: 0 }
    }
}

impl<K> PartialEq for SumCheck<K> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<K> Eq for SumCheck<K> {}

impl<K: Ord + Clone> SumCheck<K> {
    /// Must be called when the hash of a row changes. An absent row has the hash 0.
    pub fn replace(&mut self, key: &K, before: u64, after: u64) {
        if self.sweep.will_visit(key) {
            self.unvisited_sum = self.unvisited_sum.wrapping_sub(before).wrapping_add(after);
        }
    }

    /// Continues the check of `rows`, whose hashes must add up to `sum`. `measure` returns the hash and the size in
    /// bytes of a row, or `None` if the row is corrupt.
    pub fn step<V>(
        &mut self,
        rows: &BTreeMap<K, V>,
        sum: u64,
        budget: &mut Work,
        measure: impl Fn(&K, &V) -> Option<(u64, usize)>,
    ) -> ScrubResult {
        if !self.sweep.has_begun() {
            self.unvisited_sum = sum;
        }
        let scrubbed = self.sweep.step(rows, budget, |key, value| {
            let (hash, bytes) = measure(key, value)?;
            self.unvisited_sum = self.unvisited_sum.wrapping_sub(hash);
            Some(work::SEARCH + 2 * work::cost_of_copying(bytes))
        });
        if scrubbed == ScrubResult::Intact && self.unvisited_sum != 0 { ScrubResult::Corrupt } else { scrubbed }
    }
}

impl Store {
    /// Verifies the hash of an entry. The request uses the first `used_bytes` of the entry's value.
    #[inline]
    pub(super) fn verify_entry(&self, key: &[u8], entry: &Entry, used_bytes: usize) {
        self.checks
            .record_result(entry.value.len().saturating_sub(used_bytes) > UNUSED_BYTES_MAX || entry.is_intact(key));
    }

    #[inline]
    pub(super) fn checked_pair<'a>(&self, key: &'a [u8], entry: &'a Entry, used_bytes: usize) -> Pair<'a> {
        self.verify_entry(key, entry, used_bytes);
        entry.pair(key)
    }

    /// All collections that keep a sum of hashes.
    pub(super) fn summed_collections(&mut self) -> impl Iterator<Item = &mut dyn HashSummed> {
        let own_collections: [&mut dyn HashSummed; 3] = [&mut self.leases, self.stream.table(), &mut self.history];
        self.users.tables().into_iter().chain(self.timestamps.tables()).chain(own_collections)
    }

    pub(super) fn scrub_next(&mut self, budget: &mut Work) -> ScrubResult {
        loop {
            let finished = self.checks.finished_collections;
            let scrubbed = self.summed_collections().nth(finished).map(|rows| rows.scrub(budget));
            match scrubbed {
                Some(ScrubResult::Intact) => self.checks.finished_collections += 1,
                Some(other) => return other,
                None => return self.scrub_entries(budget),
            }
        }
    }

    fn scrub_entries(&mut self, budget: &mut Work) -> ScrubResult {
        for slot in (0..self.checks.slots_left.take().unwrap_or(usize::MAX).min(self.len())).rev() {
            if *budget == 0 {
                self.checks.slots_left = Some(slot + 1);
                return ScrubResult::Unfinished;
            }
            let Some((key, entry)) = self.entries.indexed_at(slot) else { return ScrubResult::Corrupt };
            let lease = entry.metadata.lease;
            let bytes = key.as_slice();
            let is_attached = lease == LeaseId::NONE || self.leases.keys_from(lease, key).next() == Some(key);
            if !is_attached || !entry.is_intact(bytes) {
                return ScrubResult::Corrupt;
            }
            *budget =
                budget.saturating_sub(super::key::change_work(bytes) + work::cost_of_comparing(entry.value.len()));
        }
        self.checks.finished_collections = 0;
        ScrubResult::Intact
    }

    /// Flips a bit, as faulty memory does. This is only for the simulator, which has no other way to corrupt memory in
    /// safe Rust. `choice` selects the row. Returns false if there is no suitable row.
    #[doc(hidden)]
    pub fn flip_bit(&mut self, part: MemoryPart, choice: usize) -> bool {
        // Only a short value is corrupted, so that every use detects the corruption. It must also be intact, so that no
        // flip undoes an earlier one.
        let flip = |key: &Key, entry: &mut Entry| {
            let is_suitable = (1..=UNUSED_BYTES_MAX).contains(&entry.value.len()) && entry.is_intact(key.as_slice());
            is_suitable.then(|| Arc::make_mut(&mut entry.value)[0] ^= 1)
        };
        let flipped = match part {
            MemoryPart::Value => self.entries.item_to_corrupt(choice).and_then(|(key, entry)| flip(key, entry)),
            MemoryPart::PastValue => {
                self.history.item_to_corrupt(choice).and_then(|change| flip(&change.key, change.before.as_mut()?))
            }
            MemoryPart::Key => self.entries.item_to_corrupt(choice).map(|(key, _)| {
                *key = Key::new(&key.as_slice().iter().map(|byte| byte ^ 1).collect::<alloc::vec::Vec<_>>());
            }),
            MemoryPart::Change => self.history.item_to_corrupt(choice).map(|change| change.timestamp.0[2] ^= 1),
            MemoryPart::Lease => self.leases.item_to_corrupt(choice).map(|expiry| expiry.ttl.0 ^= 1),
            MemoryPart::User => self.users.version_to_corrupt(choice).map(|version| *version ^= 1),
            MemoryPart::Counter => {
                self.leases.id_counter ^= 1;
                Some(())
            }
        };
        flipped.is_some()
    }
}

/// The part of the store that [`Store::flip_bit`] corrupts.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemoryPart {
    Value,
    PastValue,
    Key,
    Change,
    Lease,
    User,
    Counter,
}

impl MemoryPart {
    pub const ALL: [Self; 7] =
        [Self::Value, Self::PastValue, Self::Key, Self::Change, Self::Lease, Self::User, Self::Counter];
}
