//! An ordered map that is part of the replicated state: it has a hash, and can be written to a snapshot in steps.

use super::scrub::{HashSummed, SumCheck};
use crate::auth::{from_bytes, to_bytes};
use alloc::{collections::BTreeMap, vec::Vec};
use core::ops::{Bound, Deref};
use iosdb_core::{
    audit::{self, AuditResult},
    service::{Capture, Captured, ScrubResult},
    work::Work,
};
use serde::{Serialize, de::DeserializeOwned};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Each row is stored as one snapshot part, tagged with `TAG`. `hash` and `bytes` are sums over the encoded rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Table<K, V, const TAG: u8> {
    rows: BTreeMap<K, V>,
    pub hash: u64,
    pub bytes: usize,
    capture: Option<Capture<K, V>>,
    check: SumCheck<K>,
}

impl<K, V, const TAG: u8> Default for Table<K, V, TAG> {
    fn default() -> Self {
        Self { rows: BTreeMap::new(), hash: 0, bytes: 0, capture: None, check: SumCheck::default() }
    }
}

impl<K, V, const TAG: u8> Deref for Table<K, V, TAG> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.rows
    }
}

impl<K, V, const TAG: u8> Table<K, V, TAG>
where
    K: Ord + Clone + Serialize + DeserializeOwned,
    V: Clone + Serialize + DeserializeOwned,
{
    /// Writes a row, or removes it if `value` is `None`. Returns the previous value.
    pub fn set(&mut self, key: K, value: Option<V>) -> Option<V> {
        let before = self.rows.remove(&key);
        if let Some(capture) = self.capture.as_mut().filter(|_| before.is_some() || value.is_some()) {
            capture.save_original(&key, || before.clone());
        }
        if let Some((hash, bytes)) = before.as_ref().map(|value| Self::hash_and_size(&key, value)) {
            self.hash = self.hash.wrapping_sub(hash);
            self.bytes -= bytes;
            self.check.replace(&key, hash, 0);
        }
        if let Some(value) = value {
            let (hash, bytes) = Self::hash_and_size(&key, &value);
            self.hash = self.hash.wrapping_add(hash);
            self.bytes += bytes;
            self.check.replace(&key, 0, hash);
            self.rows.insert(key, value);
        }
        before
    }

    /// The hash and the size in bytes of an encoded row.
    fn hash_and_size(key: &K, value: &V) -> (u64, usize) {
        let row = to_bytes(&(key, value));
        (xxh3_64_with_seed(&row, TAG.into()), row.len())
    }

    /// If `should_start` is true, starts a [`Capture`], so that a snapshot sees the rows as they are now. Otherwise,
    /// aborts the capture in progress. An empty table needs no capture.
    pub fn set_capturing(&mut self, should_start: bool) {
        self.capture = (should_start && !self.rows.is_empty()).then(Capture::begin);
        self.check.unwritten = self.hash;
    }

    /// Appends the next row of the snapshot to `part`. Returns `None` if no rows remain.
    pub fn snapshot_next(&mut self, part: &mut Vec<u8>) -> Option<Captured> {
        let first = |from: Bound<&K>| self.rows.range::<K, _>((from, Bound::Unbounded)).next();
        let captured = self.capture.as_mut()?.step(first, |key, value| {
            let row = to_bytes(&(key, value));
            self.check.unwritten = self.check.unwritten.wrapping_sub(xxh3_64_with_seed(&row, TAG.into()));
            part.push(TAG);
            part.extend(row);
        });
        self.capture.take_if(|_| captured == Captured::End).is_none().then_some(captured)
    }

    /// Decodes a row of a snapshot. Returns `None` if it is invalid or out of order.
    pub fn decode(&self, row: &[u8]) -> Option<(K, V)> {
        from_bytes(row).filter(|(key, _)| self.rows.last_key_value().is_none_or(|(last, _)| last < key))
    }

    /// Mutable access to row number `choice`, modulo the number of rows. It bypasses the hashes, so that
    /// [`super::Store::flip_bit`] can simulate memory corruption.
    pub fn item_to_corrupt(&mut self, choice: usize) -> Option<&mut V> {
        let position = choice.checked_rem(self.rows.len())?;
        self.rows.values_mut().nth(position)
    }

    pub fn audit(&self, has_snapshot: bool) -> AuditResult {
        audit::require(has_snapshot || self.capture.is_none(), "rows are saved for a snapshot that has ended")?;
        let rows = self.rows.iter().map(|(key, value)| Self::hash_and_size(key, value));
        let sums = rows.fold((0_u64, 0), |sums, (hash, bytes)| (sums.0.wrapping_add(hash), sums.1 + bytes));
        audit::compare("hash and bytes of a table", (self.hash, self.bytes), sums)
    }
}

impl<K, V, const TAG: u8> HashSummed for Table<K, V, TAG>
where
    K: Ord + Clone + Serialize + DeserializeOwned,
    V: Clone + Serialize + DeserializeOwned,
{
    fn scrub(&mut self, budget: &mut Work) -> ScrubResult {
        self.check.step(&self.rows, self.hash, budget, |key, value| Some(Self::hash_and_size(key, value)))
    }

    fn unwritten_sum(&self) -> u64 {
        self.check.unwritten
    }
}
