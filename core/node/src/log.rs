//! The log in memory: for each index, the batch that this replica accepted and whether it is committed.
//! [`crate::paxos`] owns the log and decides what enters it. Other code can only read it, and use its [`Storage`].
//!
//! Everything up to the *base* is in a snapshot and compacted away. [`Log::at`] returns a blank entry there, so a
//! caller must compare an index with the base before it concludes that nothing was accepted there.
//!
//! The oldest entries above the base may be [evicted](crate::replica::catch_up::eviction). [`Log::at`] shows such an
//! entry as committed, without a batch. An entry above the commit index may be *spilled*: it has no batch either, but
//! keeps its flags, and a promise reports its view and digest.
//!
//! Invariants:
//! - the base is not above the commit index;
//! - the commit index is the end of the contiguous prefix whose batches are here and known to be committed, and it
//!   never decreases;
//! - a committed batch is never replaced, nor is another batch accepted at its index;
//! - the accepted view at an index never decreases;
//! - if an entry has an `unknown` (a lost record of which only the header survived), that record is newer than the
//!   entry's `accepted`. The batch in `accepted` must then be neither executed nor reported as the newest acceptance.

use crate::{
    audit::{self, AuditResult},
    batch::Batch,
    configuration::WINDOW_MAX,
    history::ConfigurationHistory,
    ids::{Digest, Index, View},
    journal::{EvictedBatch, Location},
    message::{Prefix, Unknown},
};
use alloc::{
    boxed::Box,
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};
use core::mem;

/// The largest gap that a replica leaves in its log. Options can only lower this limit.
pub(crate) const GAP_MAX: u64 = 1 << 22;

/// The bytes of memory that are counted for an entry whose batch is on the disk only.
pub(crate) const ENTRY_BYTES: u64 = 128;

/// The additional gap allowed between recovered entries when the lost records cannot be identified. The value is the
/// number of records in the largest segment. A data directory that has lost more records is of no use to its cluster.
const LOST_RECORDS_MAX: u64 = 1 << 24;

/// Two neighbouring indexes in a journal that are further apart than any replica would have left them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogGap(pub Index, pub Index);

/// Checks the indexes that recovery has read from a disk. The check must run before the log is built, because the log
/// allocates an entry for every index, even for those in a gap.
///
/// `indexes` is ascending; everything up to `base` is in a snapshot, everything up to `commit_index` is committed.
/// `has_lost_records` says whether records were lost that recovery cannot identify.
///
/// A replica records every index that it holds, and never records an index more than [`GAP_MAX`] above the highest one
/// recorded before. So unless records were lost, neighbours are at most that far apart, and the commit index is not
/// above the last entry.
pub fn check_gaps(
    base: Index,
    indexes: impl Iterator<Item = Index>,
    commit_index: Index,
    has_lost_records: bool,
) -> Result<(), LogGap> {
    let gap_max = if has_lost_records { GAP_MAX + LOST_RECORDS_MAX } else { GAP_MAX };
    let mut last = base;
    for index in indexes {
        if index > last.plus(gap_max) {
            return Err(LogGap(last, index));
        }
        last = index;
    }
    let commit_index_max = if has_lost_records { last.plus(gap_max) } else { last };
    if commit_index > commit_index_max { Err(LogGap(last, commit_index)) } else { Ok(()) }
}

/// The state of one index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogEntry {
    /// The newest acceptance, or the committed batch.
    pub accepted: Option<(View, Batch)>,
    /// Whether the batch in `accepted` is known to be committed.
    pub committed: bool,
    /// A newer record of this index, of which only the header survived.
    pub unknown: Option<Box<Unknown>>,
    /// Whether the replica is sure that it has lost no newer record of this index. An entry can be certain even in an
    /// incomplete log, that is, after recovery found corruption and could not tell which records are gone.
    pub certain: bool,
}

impl LogEntry {
    fn bytes(&self) -> u64 {
        self.accepted.as_ref().map_or(0, |(_, batch)| batch.bytes().len() as u64)
    }

    /// The entry for a record that is written now.
    pub fn intact(view: View, batch: Batch, committed: bool) -> Self {
        Self { accepted: Some((view, batch)), committed, unknown: None, certain: true }
    }

    /// Whether the replica is sure that it has lost no newer record of this index, neither an identified nor an
    /// unidentified one.
    pub fn is_intact(&self) -> bool {
        self.certain && self.unknown.is_none()
    }

    /// The acceptance, unless the header of a lost record shows a newer one.
    pub fn newest(&self) -> Option<&(View, Batch)> {
        self.accepted.as_ref().filter(|_| self.unknown.is_none())
    }
}

/// The entries of one replica above its base.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// The index of the first entry: one above the base.
    first: Index,
    /// The digests of the most recently compacted batches, at most `WINDOW_MAX` of them. Promises report these
    /// digests, and a candidate that has not committed those indexes compares them with the batches that it accepted
    /// there. See [`choice`](crate::paxos::choice).
    compacted_digests: VecDeque<Digest>,
    /// The oldest entries, starting at `first`. Their batches are on the disk only. None is above the commit index.
    evicted: VecDeque<EvictedBatch>,
    /// The entries after the evicted ones.
    entries: VecDeque<LogEntry>,
    /// The acceptances in `entries` whose batches are on the disk only. All are above the commit index.
    spilled: BTreeMap<Index, EvictedBatch>,
    spilled_bytes: u64,
    commit_index: Index,
    /// The [log hash](Digest::chain) after each index from the base to the commit index.
    hashes: VecDeque<u64>,
    /// The configurations that follow from the log up to the commit index. They are unknown while the snapshot that
    /// covers the base is lost.
    history: ConfigurationHistory,
    unknown_count: u64,
    /// Bytes of the batches in `entries`.
    memory_bytes: u64,
    evicted_bytes: u64,
    /// Bytes of all batches ever added.
    bytes_added: u64,
}

static BLANK: LogEntry = LogEntry { accepted: None, committed: false, unknown: None, certain: false };
static EVICTED: LogEntry = LogEntry { accepted: None, committed: true, unknown: None, certain: true };

impl Log {
    /// Creates a log whose only entries above `base` are the `evicted` batches. `history` has the configurations up to
    /// the last of those batches.
    pub fn with_base(base: Index, base_hash: u64, evicted: Vec<EvictedBatch>, history: ConfigurationHistory) -> Self {
        let evicted_bytes = evicted.iter().map(|evicted| evicted.location.bytes()).sum();
        let mut hashes = VecDeque::from([base_hash]);
        for (position, evicted) in evicted.iter().enumerate() {
            hashes.push_back(evicted.location.digest().chain(hashes[position]));
        }
        Self {
            hashes,
            first: base.next(),
            compacted_digests: VecDeque::new(),
            commit_index: base.plus(evicted.len() as u64),
            evicted: evicted.into(),
            entries: VecDeque::new(),
            spilled: BTreeMap::new(),
            spilled_bytes: 0,
            history,
            unknown_count: 0,
            memory_bytes: 0,
            evicted_bytes,
            bytes_added: evicted_bytes,
        }
    }

    /// The last index that is compacted away. Everything up to it is in a snapshot.
    pub fn base(&self) -> Index {
        Index(self.first.0 - 1)
    }

    /// Number of indexes above the base.
    pub fn len(&self) -> u64 {
        (self.evicted.len() + self.entries.len()) as u64
    }

    /// Bytes of all batches above the base.
    pub fn bytes(&self) -> u64 {
        self.memory_bytes + self.evicted_bytes + self.spilled_bytes
    }

    /// Bytes of the batches that are not evicted.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// The last index whose batch is not in memory. It is the base if nothing is evicted.
    pub fn last_evicted(&self) -> Index {
        self.base().plus(self.evicted.len() as u64)
    }

    /// The entry at `index`, if it is evicted.
    pub fn evicted(&self, index: Index) -> Option<&EvictedBatch> {
        self.evicted.get(usize::try_from(index.0.checked_sub(self.first.0)?).ok()?)
    }

    /// The entry at `index`, if it is evicted or spilled.
    pub fn on_disk(&self, index: Index) -> Option<&EvictedBatch> {
        self.evicted(index).or_else(|| self.spilled.get(&index))
    }

    /// The last spilled index, or the commit index if there is none.
    pub fn last_spilled(&self) -> Index {
        self.spilled.last_key_value().map_or(self.commit_index, |(index, _)| *index)
    }

    /// The memory that the spilled entries would take with their batches.
    pub fn spilled_bytes(&self) -> u64 {
        self.spilled_bytes + self.spilled.len() as u64 * ENTRY_BYTES
    }

    /// Bytes of all batches ever added. A caller measures the log's growth by comparing this with an earlier value.
    pub fn bytes_added(&self) -> u64 {
        self.bytes_added
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes the entries up to `index`, which must be committed.
    pub fn compact(&mut self, index: Index) {
        while self.first <= index {
            let digest = self.remove_first();
            self.first = self.first.next();
            self.hashes.pop_front();
            if self.compacted_digests.len() as u64 == WINDOW_MAX {
                self.compacted_digests.pop_front();
            }
            self.compacted_digests.push_back(digest);
        }
    }

    /// Removes the first entry, which must be committed. Returns its digest.
    fn remove_first(&mut self) -> Digest {
        if let Some(EvictedBatch { location, .. }) = self.evicted.pop_front() {
            self.evicted_bytes -= location.bytes();
            return location.digest();
        }
        let removed = self.entries.pop_front().expect("entries reach up to the commit index");
        assert!(removed.unknown.is_none(), "no payload below the commit index is unknown");
        self.memory_bytes -= removed.bytes();
        removed.accepted.expect("a committed entry has its batch").1.digest()
    }

    /// Replaces everything up to `base` by an installed snapshot with this history, and keeps the entries above it.
    /// `base` must be above the commit index.
    pub fn install(&mut self, base: Index, base_hash: u64, history: ConfigurationHistory) {
        assert!(base > self.commit_index, "an older snapshot never replaces a newer state");
        let covered_count =
            usize::try_from(base.0 - self.last_evicted().0).unwrap_or(usize::MAX).min(self.entries.len());
        for removed in self.entries.drain(..covered_count) {
            self.unknown_count -= u64::from(removed.unknown.is_some());
            self.memory_bytes -= removed.bytes();
        }
        self.spilled = self.spilled.split_off(&base.next());
        self.spilled_bytes = self.spilled.values().map(|spilled| spilled.location.bytes()).sum();
        self.evicted = VecDeque::new();
        self.evicted_bytes = 0;
        self.first = base.next();
        self.commit_index = base;
        self.history = history;
        self.compacted_digests.clear();
        self.hashes = VecDeque::from([base_hash]);
        self.extend_prefix();
    }

    /// Restores the configurations, which were lost together with the snapshot. `history` comes from another snapshot,
    /// at `index`, which must be neither below the base nor above the commit index.
    pub fn restore_history(&mut self, index: Index, mut history: ConfigurationHistory) {
        for later_index in (index.next().0..=self.commit_index.0).map(Index) {
            history.observe(later_index, self.accepted_batch(later_index));
        }
        self.history = history;
    }

    /// The configurations that follow from the log up to the commit index.
    pub fn history(&self) -> &ConfigurationHistory {
        &self.history
    }

    /// The last index that holds anything.
    pub fn last(&self) -> Index {
        self.base().plus(self.len())
    }

    /// The commit index: everything up to here is committed, and its batches are in the log or in a snapshot.
    pub fn commit_index(&self) -> Index {
        self.commit_index
    }

    /// The [log hash](Digest::chain) after `index`. `None` below the base and above the commit index.
    pub fn hash_at(&self, index: Index) -> Option<u64> {
        self.hashes.get(usize::try_from(index.0.checked_sub(self.base().0)?).ok()?).copied()
    }

    /// The committed prefix: the commit index and its log hash.
    pub fn prefix(&self) -> Prefix {
        Prefix { index: self.commit_index, hash: self.commit_hash() }
    }

    /// The log hash after the commit index.
    pub fn commit_hash(&self) -> u64 {
        *self.hashes.back().expect("the base has a hash")
    }

    /// Number of entries with a lost record of which only the header survived.
    pub fn unknown_count(&self) -> u64 {
        self.unknown_count
    }

    /// The last index whose record cannot be read.
    pub fn last_unknown(&self) -> Option<Index> {
        // Unreadable records are rare, so the scan is usually skipped.
        let position =
            if self.unknown_count > 0 { self.entries.iter().rposition(|entry| entry.unknown.is_some()) } else { None };
        position.map(|position| self.last_evicted().next().plus(position as u64))
    }

    /// The entry at `index`. It is blank if the index holds nothing or is compacted away.
    pub fn at(&self, index: Index) -> &LogEntry {
        match self.position(index) {
            Some(position) => self.entries.get(position).unwrap_or(&BLANK),
            None if index >= self.first => &EVICTED,
            None => &BLANK,
        }
    }

    /// Whether `index` may be stored: it must be at most `gap_entries` above the last entry.
    pub fn is_within_gap(&self, index: Index, gap_entries: usize) -> bool {
        index > Index::ZERO && index.0 <= self.last().0.saturating_add(gap_entries as u64)
    }

    /// The batch accepted at `index`. Panics if there is none.
    pub fn accepted_batch(&self, index: Index) -> &Batch {
        let (_, batch) = self.at(index).accepted.as_ref().expect("a batch was accepted at this index");
        batch
    }

    /// The batch at `index`, if it has this digest and is in memory.
    pub fn find(&self, index: Index, digest: Digest) -> Option<&Batch> {
        self.at(index).accepted.as_ref().map(|(_, batch)| batch).filter(|batch| batch.digest() == digest)
    }

    /// The committed batch at `index`, if it is in memory.
    pub fn committed(&self, index: Index) -> Option<&Batch> {
        let entry = self.at(index);
        entry.accepted.as_ref().filter(|_| entry.committed).map(|(_, batch)| batch)
    }

    /// The view and the digest of the batch at `index`, whether it is in memory or on the disk only.
    #[inline]
    pub fn acceptance(&self, index: Index) -> Option<(View, Digest)> {
        let in_memory = self.at(index).accepted.as_ref().map(|(view, batch)| (*view, batch.digest()));
        in_memory.or_else(|| self.on_disk(index).map(|stored| (stored.view, stored.location.digest())))
    }

    /// The first index that has an entry or a [`Log::compacted_digest`].
    pub fn first_index_with_digest(&self) -> Index {
        self.first.minus(self.compacted_digests.len() as u64)
    }

    /// The digest of the batch at `index`, if that is one of the most recently compacted batches.
    pub fn compacted_digest(&self, index: Index) -> Option<Digest> {
        self.compacted_digests
            .get(usize::try_from(index.0.checked_sub(self.first_index_with_digest().0)?).ok()?)
            .copied()
    }

    pub fn storage(&mut self) -> Storage<'_> {
        Storage(self)
    }

    /// Replaces the entry at `index`. Of an evicted entry, only the view can change.
    #[inline]
    pub fn put(&mut self, index: Index, entry: LogEntry) {
        if let Some((view, _)) = entry.accepted.as_ref().filter(|_| index <= self.last_evicted()) {
            self.evicted[(index.0 - self.first.0) as usize].view = *view;
            return;
        }
        self.forget_spilled(index);
        let bytes = entry.bytes();
        let is_unknown = entry.unknown.is_some();
        let is_committed = entry.committed;
        let old = mem::replace(self.entry_mut(index), entry);
        self.memory_bytes = self.memory_bytes - old.bytes() + bytes;
        self.bytes_added += bytes;
        self.unknown_count = self.unknown_count - u64::from(old.unknown.is_some()) + u64::from(is_unknown);
        if is_committed {
            self.extend_prefix();
        }
    }

    pub fn mark_committed(&mut self, index: Index) {
        let entry = self.entry_mut(index);
        entry.committed = true;
        entry.certain = true;
        self.extend_prefix();
    }

    /// Marks every entry as `certain` or not, when a repair of the log ends or begins.
    pub fn set_certain(&mut self, certain: bool) {
        for entry in &mut self.entries {
            entry.certain = certain;
        }
    }

    pub fn audit(&self) -> AuditResult {
        let unknown_count = self.entries.iter().filter(|entry| entry.unknown.is_some()).count() as u64;
        let committed = self.entries.iter().take_while(|entry| entry.committed && entry.accepted.is_some()).count();
        audit::compare("bytes of the log", self.memory_bytes, self.entries.iter().map(LogEntry::bytes).sum())?;
        audit::compare(
            "evicted bytes",
            self.evicted_bytes,
            self.evicted.iter().map(|stored| stored.location.bytes()).sum(),
        )?;
        audit::compare(
            "spilled bytes",
            self.spilled_bytes,
            self.spilled.values().map(|stored| stored.location.bytes()).sum(),
        )?;
        audit::compare("unreadable records", self.unknown_count(), unknown_count)?;
        audit::compare("commit index", self.commit_index, self.last_evicted().plus(committed as u64))?;
        audit::require(self.compacted_digests.len() as u64 <= WINDOW_MAX, "too many compacted digests are kept")
    }

    /// The position of `index` in `entries`. It may be past the end of `entries`.
    fn position(&self, index: Index) -> Option<usize> {
        usize::try_from(index.0.checked_sub(self.last_evicted().next().0)?).ok()
    }

    /// The entry at `index`. Extends `entries` with blank entries if they do not reach that far.
    fn entry_mut(&mut self, index: Index) -> &mut LogEntry {
        let position = self.position(index).expect("the log begins above its base");
        while position >= self.entries.len() {
            self.entries.push_back(LogEntry::default());
        }
        &mut self.entries[position]
    }

    fn forget_spilled(&mut self, index: Index) {
        self.spilled_bytes -= self.spilled.remove(&index).map_or(0, |spilled| spilled.location.bytes());
    }

    /// Raises the commit index to the first gap.
    fn extend_prefix(&mut self) {
        let last_evicted = self.last_evicted();
        let mut end = (self.commit_index.0 - last_evicted.0) as usize;
        while let Some((_, batch)) =
            self.entries.get(end).and_then(|entry| entry.accepted.as_ref().filter(|_| entry.committed))
        {
            self.history.observe(last_evicted.next().plus(end as u64), batch);
            self.hashes.push_back(batch.digest().chain(self.commit_hash()));
            end += 1;
        }
        self.commit_index = last_evicted.plus(end as u64);
    }
}

/// Access to a log that can only move its batches between memory and disk.
pub struct Storage<'a>(&'a mut Log);

impl Storage<'_> {
    /// Drops the oldest batch from memory. That batch must be committed, and stored on the disk at `location`.
    pub fn evict(&mut self, location: Location) {
        let Storage(log) = self;
        assert!(log.last_evicted() < log.commit_index, "only committed batches are evicted");
        let (view, batch) = log.entries.pop_front().and_then(|entry| entry.accepted).expect("the entry is committed");
        assert!(batch.digest() == location.digest(), "the location is that of the committed batch");
        log.memory_bytes -= location.bytes();
        log.evicted_bytes += location.bytes();
        log.evicted.push_back(EvictedBatch { view, location });
    }

    /// Drops the batch at `index` from memory, if that is the batch at `location`.
    pub fn spill(&mut self, index: Index, location: Location) {
        let Storage(log) = self;
        assert!(index > log.commit_index, "a batch that can be executed stays in memory");
        let entry = log.entry_mut(index);
        if entry.unknown.is_none()
            && let Some((view, _)) = entry.accepted.take_if(|(_, batch)| batch.digest() == location.digest())
        {
            log.memory_bytes -= location.bytes();
            log.spilled_bytes += location.bytes();
            log.spilled.insert(index, EvictedBatch { view, location });
        }
    }

    /// Puts `batch` back into memory, if it is the batch that is spilled at `index`.
    #[inline]
    pub fn unspill(&mut self, index: Index, batch: &Batch) {
        let Storage(log) = self;
        if let Some(&EvictedBatch { view, location }) = log.spilled.get(&index)
            && location.digest() == batch.digest()
        {
            log.forget_spilled(index);
            log.entry_mut(index).accepted = Some((view, batch.clone()));
            log.memory_bytes += location.bytes();
            log.extend_prefix();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::{Configuration, ConfigurationSpec};

    fn history() -> ConfigurationHistory {
        ConfigurationHistory::new(Configuration::new(ConfigurationSpec::default()).unwrap())
    }

    #[test]
    fn recovery_and_replica_have_the_same_gap_limit() {
        let check = |stored: &[u64], commit_index, has_lost_records| {
            check_gaps(Index::ZERO, stored.iter().map(|index| Index(*index)), Index(commit_index), has_lost_records)
        };
        assert_eq!(check(&[], 0, false), Ok(()));
        assert_eq!(check(&[1, 2, GAP_MAX + 2], 2, false), Ok(()));
        assert_eq!(check(&[1, 2, GAP_MAX + 3], 2, false), Err(LogGap(Index(2), Index(GAP_MAX + 3))));
        assert_eq!(check(&[GAP_MAX + 1], 0, false), Err(LogGap(Index(0), Index(GAP_MAX + 1))));
        assert_eq!(check(&[1, 2], 3, false), Err(LogGap(Index(2), Index(3))), "commit index beyond the last entry");
        let gap_max_with_loss = GAP_MAX + LOST_RECORDS_MAX;
        assert_eq!(check(&[gap_max_with_loss, 2 * gap_max_with_loss], 3 * gap_max_with_loss, true), Ok(()));
        assert_eq!(check(&[gap_max_with_loss + 1], 0, true), Err(LogGap(Index(0), Index(gap_max_with_loss + 1))));
        assert_eq!(check(&[1], u64::MAX - 1, true), Err(LogGap(Index(1), Index(u64::MAX - 1))));
        let check_above_base = |base, stored, commit_index| {
            check_gaps(Index(base), [Index(stored)].into_iter(), Index(commit_index), false)
        };
        assert_eq!(
            check_above_base(1 << 40, (1 << 40) + GAP_MAX, 1 << 40),
            Ok(()),
            "the gap is measured from the base"
        );
        assert_eq!(check_above_base(7, 8 + GAP_MAX, 7), Err(LogGap(Index(7), Index(8 + GAP_MAX))));
        // `is_within_gap` and `check_gaps` must have the same limit.
        let mut log = Log::with_base(Index::ZERO, 0, Vec::new(), history());
        assert!(
            log.is_within_gap(Index(GAP_MAX), GAP_MAX as usize)
                && !log.is_within_gap(Index(GAP_MAX + 1), GAP_MAX as usize)
        );
        log.put(Index(7), LogEntry::default());
        assert!(
            log.is_within_gap(Index(GAP_MAX + 7), GAP_MAX as usize)
                && !log.is_within_gap(Index(GAP_MAX + 8), GAP_MAX as usize)
        );
    }

    #[test]
    fn compaction_and_snapshot_install_keep_later_entries() {
        let view = View { round: 1, node: crate::ids::NodeId(0) };
        let mut log = Log::with_base(Index::ZERO, 0, Vec::new(), history());
        for index in 1..=6 {
            log.put(Index(index), LogEntry::intact(view, Batch::noop(), false));
        }
        for index in 1..=4 {
            log.mark_committed(Index(index));
        }
        let batch_bytes = Batch::noop().bytes().len() as u64;
        assert_eq!(log.bytes(), 6 * batch_bytes);
        log.compact(Index(2));
        assert_eq!((log.base(), log.commit_index(), log.last(), log.len()), (Index(2), Index(4), Index(6), 4));
        log.compact(Index(3));
        assert_eq!((log.base(), log.committed(Index(3)), log.at(Index(5)).committed), (Index(3), None, false));
        log.put(Index(6), LogEntry::intact(view, Batch::noop(), true));
        assert_eq!(log.bytes(), 3 * batch_bytes, "a learned batch replaces the accepted one");
        log.install(Index(5), 7, history());
        assert_eq!(
            [4, 5, 6, 7].map(|index| log.hash_at(Index(index))),
            [None, Some(7), Some(Batch::noop().digest().chain(7)), None]
        );
        assert_eq!(log.bytes(), batch_bytes);
        assert_eq!((log.base(), log.commit_index(), log.last()), (Index(5), Index(6), Index(6)));
        log.install(Index(100), 0, history());
        assert_eq!(
            (log.base(), log.commit_index(), log.last(), log.is_empty()),
            (Index(100), Index(100), Index(100), true)
        );
        assert!(
            log.is_within_gap(Index(101), GAP_MAX as usize)
                && !log.is_within_gap(Index(101 + GAP_MAX), GAP_MAX as usize)
        );
    }
}
