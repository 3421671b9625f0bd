//! The store's history: all changes since the last compaction, in order.
//!
//! A change holds the entry that it replaced, so the history needs memory only for values that are no longer current.
//! The changes of one key are linked in both directions. A change does not hold the entry that it wrote. That entry is
//! in the key's next change, or in the store if the key has not changed again. A key's entry at an earlier
//! revision is found by going back from the key's latest change.
//!
//! A compaction takes effect at once, but the newest compacted changes stay in memory, up to a limit in bytes, and
//! for a few minutes. They serve the reads and watches that were in progress. These changes are not part of the
//! replicated state, and no write can observe them.

mod blocks;

pub(super) use blocks::Candidates;

use super::{Entry, deletions::DeletionTree, key::Key, scrub::HashSummed, timestamps::PackedTimestamp};
use alloc::{
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};
use blocks::Blocks;
use core::ops::Range;
use iosdb_core::{
    Nanos, Revision, Time,
    audit::{self, AuditResult},
    service::{Captured, ChangeKind, ScrubResult, hash_words},
    work::{self, Work},
};
use xxhash_rust::xxh3::xxh3_64;

/// The number of changes per chunk. A chunk is allocated at its full size.
const CHUNK_SIZE: u64 = 1 << 7;
/// A compacted change stays in memory for one to two such periods of log time. Otherwise a small store would always
/// hold the full limit of compacted changes, which can be many times its size.
const COMPACTED_RETENTION: Nanos = Nanos::secs(120);
/// This many bytes of compacted changes stay in memory regardless of their age.
const SMALL_COMPACTED_BYTES: u64 = 1 << 20;
/// Maximum number of retained changes, so that the distance between any two changes in memory fits into 32 bits.
const CHANGES_MAX: u64 = u32::MAX as u64 / 2;
/// Bytes charged for each change, in addition to its key and the replaced value. This is close to the real overhead.
/// All members must use the same number, because it decides when the history is compacted.
const CHANGE_BYTES: u64 = 160;
/// Bytes of compacted changes that are freed in one step. That takes about a millisecond.
pub(super) const FREED_BYTES_PER_STEP: u64 = 320 << 10;
/// A request frees as many bytes of compacted changes as it has added to the store, and this many more.
pub(super) const FREED_BYTES_PER_REQUEST: u64 = 4 << 10;

/// The position of a change, counted from the first change of the store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Position(pub u64);

impl Position {
    pub const NONE: Position = Position(u64::MAX);

    /// The position `distance` changes earlier. A distance of 0 encodes a missing link, and yields `None`.
    fn earlier_by(self, distance: u32) -> Option<Self> {
        if distance == 0 { None } else { self.0.checked_sub(u64::from(distance)).map(Position) }
    }
}

/// The state of the store that a read sees, as in MVCC (unrelated to the views of the consensus protocol). That state
/// includes a change if the change's revision is at most `revision`, or if the change's position is before `until`.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadView {
    pub revision: Revision,
    pub until: Position,
}

impl ReadView {
    pub const CURRENT: ReadView = ReadView::at(Revision(u64::MAX));

    pub const fn at(revision: Revision) -> Self {
        Self { revision, until: Position(0) }
    }

    pub fn includes(self, revision: Revision, position: Position) -> bool {
        revision <= self.revision || position < self.until
    }
}

/// One write or deletion of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Change {
    pub revision: Revision,
    pub key: Key,
    /// The entry that was replaced or deleted.
    pub before: Option<Entry>,
    /// Whether the change deletes the key.
    pub is_deletion: bool,
    pub timestamp: PackedTimestamp,
}

impl Change {
    /// The approximate memory use of this change, in bytes.
    pub fn weight(&self) -> u64 {
        let before = self.before.as_ref().map_or(0, |entry| entry.value.len());
        CHANGE_BYTES + (self.key.as_slice().len() + before) as u64
    }

    pub fn kind(&self) -> ChangeKind {
        if self.is_deletion { ChangeKind::Deletion } else { ChangeKind::Write }
    }

    pub fn has_intact_entry(&self) -> bool {
        self.before.as_ref().is_none_or(|entry| entry.is_intact(self.key.as_slice()))
    }

    fn hash(&self, position: u64) -> u64 {
        // The hash of an entry covers its key.
        let before = self.before.as_ref().map_or_else(|| xxh3_64(self.key.as_slice()), |entry| entry.hash);
        hash_words([position, self.revision.0 << 1 | u64::from(self.is_deletion), before ^ self.timestamp.bits()])
    }
}

/// The distances from a change to other changes of the same key; 0 means that there is no such change.
#[derive(Clone, Copy, Debug, Default)]
struct KeyLinks {
    next: u32,
    previous: u32,
    /// Distance to the change of this key that is `skip_count` changes older. Two adjacent skips of equal count are
    /// joined, as in a skew-binary list. So a search among the changes of a key takes logarithmic time.
    skip: u32,
    skip_count: u32,
}

/// A run of consecutive changes. The links are stored separately, because each write updates the links of an earlier
/// change. Links are small, so those of many keys fit into the CPU cache, whereas whole changes would not.
#[derive(Clone, Debug)]
struct Chunk {
    /// `None` marks a freed change.
    changes: Vec<Option<Change>>,
    links: Vec<KeyLinks>,
    /// The sums of the weights and of the hashes of all changes that were added. With them, a compaction can account
    /// for the whole chunk without visiting each change.
    bytes: u64,
    fingerprint: u64,
}

/// The changes in memory. A change is called retained until it is compacted. Invariants:
///
/// - The changes at positions `first..end` are retained. Their revisions are `compacted` or later.
/// - `fingerprint` is the sum of their hashes, and `bytes` is the sum of their weights (approximate memory use).
/// - Changes `freed_until..first` are compacted and still in memory. `compacted_bytes` is the sum of their weights.
/// - `deleted_keys` holds the deleted keys that have a change in memory, each with the position of its deletion.
#[derive(Clone, Debug)]
pub(super) struct History {
    /// The chunks, starting with chunk number `first_chunk`. A change's index in its chunk is its position modulo
    /// [`CHUNK_SIZE`].
    chunks: VecDeque<Chunk>,
    first_chunk: u64,
    first: u64,
    end: u64,
    compacted: Revision,
    deleted_keys: DeletionTree,
    /// The index for watches. Watches read only between requests, so a rollback never removes a change that is in a
    /// block.
    blocks: Blocks,
    bytes: u64,
    fingerprint: u64,
    /// The positions of the changes that a snapshot in progress has yet to write.
    unwritten: Range<u64>,
    /// The sum of the hashes of the changes in `unwritten`.
    unwritten_sum: u64,
    /// The positions that the scrub in progress has yet to visit, and the sum of their hashes. The sum is unknown once
    /// a compaction has overtaken the scrub.
    unscrubbed: Option<(Range<u64>, Option<u64>)>,
    /// The changes at the start of `unwritten` that were compacted and freed after the snapshot began. They are moved
    /// here from their chunks, so that a slow snapshot does not keep later changes from being freed.
    saved_for_snapshot: VecDeque<Change>,
    /// The sum of the weights of the changes in `saved_for_snapshot`.
    bytes_saved_for_snapshot: u64,
    /// Changes before this position have been freed.
    freed_until: u64,
    /// All changes from this revision on are in memory. This revision is never above `compacted`.
    oldest_in_memory: Revision,
    compacted_bytes: u64,
    /// When the current period of [`COMPACTED_RETENTION`] ends.
    period_ends_at: Time,
    /// The changes before this position were compacted when the current period began.
    compacted_before_period: u64,
    /// The changes before this position were compacted at least one period ago.
    expired_until: u64,
}

/// The state of a key after a change.
pub(super) enum StateAfter<'a> {
    /// The key has not changed since, so its entry is the one in the store.
    Current,
    /// The key had this entry, which a later change replaced or deleted.
    Replaced(&'a Entry),
    Absent,
}

/// Two histories are equal if they retain the same changes, whatever else is still in memory. Links may differ, because
/// links to compacted changes are not restored from a snapshot.
impl PartialEq for History {
    fn eq(&self, other: &Self) -> bool {
        (self.first, self.end, self.compacted) == (other.first, other.end, other.compacted)
            && self.range(self.first()..self.end()).eq(other.range(other.first()..other.end()))
    }
}

impl Eq for History {}

impl Default for History {
    fn default() -> Self {
        Self::new(Position(0), Revision(0))
    }
}

impl History {
    /// An empty history. Its first change gets the given position, and nothing is known of revisions before
    /// `compacted`.
    pub fn new(Position(first): Position, compacted: Revision) -> Self {
        Self {
            chunks: VecDeque::new(),
            first_chunk: first / CHUNK_SIZE,
            first,
            end: first,
            compacted,
            deleted_keys: DeletionTree::default(),
            blocks: Blocks::new(),
            bytes: 0,
            fingerprint: 0,
            unwritten: 0..0,
            unwritten_sum: 0,
            unscrubbed: None,
            saved_for_snapshot: VecDeque::new(),
            bytes_saved_for_snapshot: 0,
            freed_until: first,
            oldest_in_memory: compacted,
            compacted_bytes: 0,
            period_ends_at: Time::ZERO,
            compacted_before_period: first,
            expired_until: first,
        }
    }

    pub fn first(&self) -> Position {
        Position(self.first)
    }

    /// The position that the next change will get.
    pub fn end(&self) -> Position {
        Position(self.end)
    }

    /// The oldest revision that can be read and watched.
    pub fn compacted(&self) -> Revision {
        self.compacted
    }

    /// The oldest revision at which a read or a watch in progress can continue.
    pub fn oldest_in_memory(&self) -> Revision {
        self.oldest_in_memory
    }

    /// The revision of the latest change.
    pub fn latest(&self) -> Revision {
        let last = self.end.checked_sub(1).and_then(|last| self.in_memory(Position(last)));
        last.map_or(Revision(0), |change| change.revision)
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The approximate memory use of the changes that are compacted, but not freed.
    pub fn compacted_bytes(&self) -> u64 {
        self.compacted_bytes
    }

    pub fn fingerprint(&self) -> u64 {
        hash_words([self.fingerprint, self.end, self.compacted.0])
    }

    /// The change at this position, if it is retained.
    pub fn get(&self, position: Position) -> Option<&Change> {
        if position.0 < self.first { None } else { self.in_memory(position) }
    }

    /// The position of the first change in memory at this revision or later.
    pub fn first_at(&self, revision: Revision) -> Position {
        self.search(self.freed_until, |change| change.revision < revision)
    }

    /// The position of the first retained change for which `is_before` is false. `is_before` must also be false for
    /// all later changes.
    pub fn partition_point(&self, is_before: impl Fn(&Change) -> bool) -> Position {
        self.search(self.first, is_before)
    }

    fn search(&self, from: u64, is_before: impl Fn(&Change) -> bool) -> Position {
        let mut low = from;
        let mut high = self.end;
        while low < high {
            let middle = low + (high - low) / 2;
            if is_before(self.in_memory(Position(middle)).expect("the change is still in memory")) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Position(low)
    }

    /// The changes at `positions`, each with its position. The iteration stops at the first change that is not in
    /// memory.
    pub fn range(&self, positions: Range<Position>) -> impl Iterator<Item = (Position, &Change)> {
        let positions = (positions.start.0..positions.end.0).map(Position);
        positions.map_while(|position| Some((position, self.in_memory(position)?)))
    }

    pub fn in_memory(&self, Position(position): Position) -> Option<&Change> {
        let chunk = (position / CHUNK_SIZE).checked_sub(self.first_chunk)?;
        self.chunks.get(chunk as usize)?.changes.get((position % CHUNK_SIZE) as usize)?.as_ref()
    }

    /// The caller must not change anything that the change's hash or weight depends on.
    pub fn in_memory_mut(&mut self, Position(position): Position) -> Option<&mut Change> {
        let chunk = (position / CHUNK_SIZE).checked_sub(self.first_chunk)?;
        self.chunks.get_mut(chunk as usize)?.changes.get_mut((position % CHUNK_SIZE) as usize)?.as_mut()
    }

    /// The links of a change in memory.
    fn links(&self, Position(position): Position) -> &KeyLinks {
        &self.chunks[(position / CHUNK_SIZE - self.first_chunk) as usize].links[(position % CHUNK_SIZE) as usize]
    }

    fn links_mut(&mut self, Position(position): Position) -> &mut KeyLinks {
        &mut self.chunks[(position / CHUNK_SIZE - self.first_chunk) as usize].links[(position % CHUNK_SIZE) as usize]
    }

    /// Prefetches the memory that the next change of a key will access. `latest` is the key's latest change. The result
    /// serves only to keep the compiler from removing the read.
    pub fn prefetch(&self, latest: Position) -> u32 {
        let is_retained = (self.first..self.end).contains(&latest.0);
        if is_retained { self.links_after_skip(latest).map_or(0, |links| links.skip) } else { 0 }
    }

    /// The links of the change that `position` skips to, if that change is in memory.
    fn links_after_skip(&self, position: Position) -> Option<&KeyLinks> {
        position
            .earlier_by(self.links(position).skip)
            .filter(|target| target.0 >= self.freed_until)
            .map(|target| self.links(target))
    }

    /// The absent keys that were deleted at `oldest` or later, starting at `from`, each with the deletion's position.
    pub fn deleted_keys<'h>(
        &'h self,
        from: &Key,
        oldest: Position,
    ) -> impl Iterator<Item = (&'h Key, Position)> + use<'h> {
        self.deleted_keys.range(from, oldest)
    }

    /// The first of the [deleted keys](History::deleted_keys) that is above `after`.
    pub fn next_deleted_key(&self, after: Option<&Key>, oldest: Position) -> Option<(&Key, Position)> {
        if !self.deleted_keys.has_deletion_since(oldest) {
            return None;
        }
        let lowest_key = Key::new(b"");
        self.deleted_keys(after.unwrap_or(&lowest_key), oldest).find(|(key, _)| Some(*key) != after)
    }

    /// The revision at which a key was deleted, if the key is still absent and the deletion is retained.
    pub fn deleted_at(&self, key: &Key) -> Option<Revision> {
        self.deleted_keys.get(key).and_then(|position| Some(self.get(position)?.revision))
    }

    /// The position at which an absent key was deleted, if that change is in memory.
    pub fn deletion_of(&self, key: &Key) -> Option<Position> {
        self.deleted_keys.get(key)
    }

    /// The position of the previous change of the same key. `None` if there is none, or if the change at `position` is
    /// not retained.
    pub fn previous(&self, position: Position) -> Option<Position> {
        self.get(position).and_then(|_| position.earlier_by(self.links(position).previous))
    }

    /// The first retained change of a key at `from` or later. `latest` is the key's latest change.
    pub fn earliest_from(&self, from: Position, latest: Position) -> Option<Position> {
        let view = ReadView { revision: Revision(0), until: from.max(self.first()) };
        self.first_excluded(view, latest).map(|(position, _)| position)
    }

    /// Adds a change. `before` is the entry that the change replaced or deleted.
    pub fn push(
        &mut self,
        revision: Revision,
        key: Key,
        before: Option<Entry>,
        is_deletion: bool,
        timestamp: PackedTimestamp,
    ) {
        let previous = match &before {
            Some(entry) => entry.change,
            None => self.deleted_keys.remove(&key).unwrap_or(Position::NONE),
        };
        if is_deletion {
            self.deleted_keys.insert(key.clone(), self.end());
        }
        let links = self.link(previous);
        let change = Change { revision, key, before, is_deletion, timestamp };
        let weight = change.weight();
        let hash = change.hash(self.end);
        self.bytes += weight;
        self.fingerprint = self.fingerprint.wrapping_add(hash);
        if self.chunks.len() as u64 + self.first_chunk <= self.end / CHUNK_SIZE {
            // A restored history may begin in the middle of a chunk.
            let skipped = (self.end % CHUNK_SIZE) as usize;
            let length = CHUNK_SIZE as usize;
            let changes = Vec::with_capacity(length);
            let links = Vec::with_capacity(length);
            let mut chunk = Chunk { changes, links, bytes: 0, fingerprint: 0 };
            chunk.changes.resize(skipped, None);
            chunk.links.resize(skipped, KeyLinks::default());
            self.chunks.push_back(chunk);
        }
        let chunk = self.chunks.back_mut().expect("the chunk of this position exists");
        chunk.changes.push(Some(change));
        chunk.links.push(links);
        chunk.bytes += weight;
        chunk.fingerprint = chunk.fingerprint.wrapping_add(hash);
        self.end += 1;
    }

    /// Adds a change from a snapshot. Returns false if its revision is out of order or compacted.
    pub fn restore(&mut self, Change { revision, key, before, is_deletion, timestamp }: Change) -> bool {
        if revision < self.latest().max(self.compacted) {
            return false;
        }
        self.push(revision, key, before, is_deletion, timestamp);
        true
    }

    /// Links a key's previous change to the change about to be added, and returns the new change's links.
    fn link(&mut self, previous: Position) -> KeyLinks {
        if !(self.freed_until..self.end).contains(&previous.0) {
            return KeyLinks::default();
        }
        let distance = (self.end - previous.0) as u32;
        let earlier = self.links_mut(previous);
        earlier.next = distance;
        let KeyLinks { skip, skip_count, .. } = *earlier;
        let equal_skip = self.links_after_skip(previous).filter(|further| further.skip_count == skip_count);
        let joined_distance = equal_skip.and_then(|further| distance.checked_add(skip)?.checked_add(further.skip));
        let (skip, skip_count) = joined_distance.map_or((distance, 1), |skip| (skip, 2 * skip_count + 1));
        KeyLinks { next: 0, previous: distance, skip, skip_count }
    }

    /// Removes the latest change.
    pub fn pop(&mut self) -> Change {
        let chunk = self.chunks.back_mut().expect("there is a change");
        let change = chunk.changes.pop().flatten().expect("there is a change");
        let links = chunk.links.pop().expect("each change has links");
        self.end -= 1;
        let weight = change.weight();
        let hash = change.hash(self.end);
        chunk.bytes -= weight;
        chunk.fingerprint = chunk.fingerprint.wrapping_sub(hash);
        if chunk.changes.is_empty() {
            self.chunks.pop_back();
        }
        self.bytes -= weight;
        self.fingerprint = self.fingerprint.wrapping_sub(hash);
        if change.is_deletion {
            self.deleted_keys.remove(&change.key);
        }
        if let Some(previous) = self.end().earlier_by(links.previous).filter(|previous| previous.0 >= self.freed_until)
        {
            self.links_mut(previous).next = 0;
            if change.before.is_none() {
                self.deleted_keys.insert(change.key.clone(), previous);
            }
        }
        change
    }

    /// Among the changes of a key, the first one that `view` does not include, if there is one. `latest` is the key's
    /// latest change.
    pub fn first_after(&self, view: ReadView, latest: Position) -> Option<&Change> {
        self.first_excluded(view, latest).map(|(_, change)| change)
    }

    /// Among the changes of a key, the last one that `view` includes, if that change is retained. `latest` is the key's
    /// latest change.
    pub fn last_in(&self, view: ReadView, latest: Position) -> Option<&Change> {
        self.get(self.first_excluded(view, latest).map_or(Some(latest), |(position, _)| self.previous(position))?)
    }

    fn first_excluded(&self, view: ReadView, latest: Position) -> Option<(Position, &Change)> {
        let excluded_at =
            |position| self.in_memory(position).filter(|change| !view.includes(change.revision, position));
        let mut position = latest;
        let mut change = excluded_at(latest)?;
        loop {
            let KeyLinks { previous, skip, .. } = *self.links(position);
            let step_back =
                |distance| position.earlier_by(distance).and_then(|earlier| Some((earlier, excluded_at(earlier)?)));
            match step_back(skip).or_else(|| step_back(previous)) {
                Some(earlier) => (position, change) = earlier,
                None => return Some((position, change)),
            }
        }
    }

    /// The state of the key after the given change, which must be in memory.
    pub fn state_after(&self, position: Position, change: &Change) -> StateAfter<'_> {
        let next = self.links(position).next;
        match self.in_memory(Position(position.0 + u64::from(next))).map(|next| &next.before) {
            _ if change.is_deletion => StateAfter::Absent,
            Some(Some(entry)) if next != 0 => StateAfter::Replaced(entry),
            _ => StateAfter::Current,
        }
    }

    pub fn audit(&self, has_snapshot: bool) -> AuditResult {
        let mut bytes = 0;
        let mut compacted_bytes = 0;
        let mut fingerprint = 0_u64;
        let mut latest_by_key = BTreeMap::new();
        for (position, change) in self.range(Position(self.freed_until)..self.end()) {
            let is_compacted = position < self.first();
            audit::compare("whether a change is compacted", is_compacted, change.revision < self.compacted)?;
            if is_compacted {
                compacted_bytes += change.weight();
            } else {
                bytes += change.weight();
                fingerprint = fingerprint.wrapping_add(change.hash(position.0));
            }
            if let Some((previous, _)) = latest_by_key.insert(&change.key, (position, change.is_deletion)) {
                let links = (self.links(previous).next, self.links(position).previous);
                let distance = (position.0 - previous.0) as u32;
                audit::compare("links between the changes of a key", links, (distance, distance))?;
            }
        }
        let deleted = latest_by_key.iter().filter(|(_, (_, is_deletion))| *is_deletion);
        let deleted: Vec<_> = deleted.map(|(key, (position, _))| (*key, *position)).collect();
        audit::compare("deleted keys", self.deleted_keys(&Key::new(b""), Position(0)).collect(), deleted)?;
        audit::require(has_snapshot || self.unwritten.is_empty(), "changes are kept for a snapshot that has ended")?;
        let freed = self.freed_until.min(self.unwritten.end).saturating_sub(self.unwritten.start);
        audit::compare("changes saved for a snapshot", self.saved_for_snapshot.len() as u64, freed)?;
        let saved_bytes = self.saved_for_snapshot.iter().map(Change::weight).sum();
        audit::compare("bytes saved for a snapshot", self.bytes_saved_for_snapshot, saved_bytes)?;
        let are_blocks_freed = self.blocks.keys().all(|(start, _)| start / CHUNK_SIZE >= self.first_chunk);
        audit::require(are_blocks_freed, "a block of the index has outlived its changes")?;
        audit::compare("bytes of compacted changes", self.compacted_bytes, compacted_bytes)?;
        audit::compare("bytes of the history", self.bytes(), bytes)?;
        audit::compare("hash of the history", self.fingerprint, fingerprint)
    }

    /// Mutable access to the retained change `choice`, modulo their number. It bypasses the hashes, so that
    /// [`super::Store::flip_bit`] can simulate memory corruption.
    pub fn item_to_corrupt(&mut self, choice: usize) -> Option<&mut Change> {
        let position = self.first + (choice as u64).checked_rem(self.end - self.first)?;
        let chunk = &mut self.chunks[(position / CHUNK_SIZE - self.first_chunk) as usize];
        chunk.changes[(position % CHUNK_SIZE) as usize].as_mut()
    }

    // ---- Compaction.

    /// Marks the changes before this revision as compacted. [`History::free`] frees their memory later.
    pub fn compact(&mut self, revision: Revision) {
        let is_before =
            |history: &Self, position| history.get(Position(position)).is_some_and(|change| change.revision < revision);
        while is_before(self, self.first) {
            if self.first.is_multiple_of(CHUNK_SIZE) && is_before(self, self.first + CHUNK_SIZE - 1) {
                let Chunk { bytes, fingerprint, .. } =
                    self.chunks[(self.first / CHUNK_SIZE - self.first_chunk) as usize];
                self.mark_compacted(CHUNK_SIZE, bytes, fingerprint);
            } else {
                let change = self.get(self.first()).expect("there is a change");
                self.mark_compacted(1, change.weight(), change.hash(self.first));
            }
        }
        self.compacted = revision;
    }

    /// Compacts the oldest revisions until the history takes at most `bytes` bytes. Revision `latest` is always kept.
    pub fn trim(&mut self, bytes: u64, latest: Revision) {
        while (self.bytes > bytes || self.end - self.first > CHANGES_MAX)
            && let Some(Change { revision, .. }) = self.get(self.first())
            && *revision < latest
        {
            self.compact(Revision(revision.0 + 1));
        }
    }

    /// Marks the first `count` changes as compacted. `weight` and `hash` are their totals.
    fn mark_compacted(&mut self, count: u64, weight: u64, hash: u64) {
        self.bytes -= weight;
        self.compacted_bytes += weight;
        self.fingerprint = self.fingerprint.wrapping_sub(hash);
        self.first += count;
    }

    /// Marks the changes that were compacted long ago, so that [`History::free`] frees them.
    #[inline]
    pub fn expire_compacted(&mut self, log_time: Time) {
        if log_time >= self.period_ends_at {
            self.period_ends_at = log_time + COMPACTED_RETENTION;
            self.expired_until = core::mem::replace(&mut self.compacted_before_period, self.first);
        }
    }

    /// Whether [`History::free`] has work: the compacted changes in memory take more than `bytes_max` bytes, or some
    /// have expired.
    pub fn can_free(&self, bytes_max: u64) -> bool {
        self.compacted_bytes > bytes_max
            || self.freed_until < self.expired_until && self.compacted_bytes > SMALL_COMPACTED_BYTES
    }

    /// Frees the oldest compacted changes until [`History::can_free`] is false, or `amount` bytes are freed.
    /// Each freed change is passed to `on_freed`, unless it is saved for a snapshot that includes the change.
    #[inline]
    pub fn free(&mut self, bytes_max: u64, amount: u64, mut on_freed: impl FnMut(Change)) {
        let bytes_left_min = self.compacted_bytes.saturating_sub(amount);
        while self.can_free(bytes_max) && self.compacted_bytes > bytes_left_min {
            let chunk = &mut self.chunks[0];
            let index = (self.freed_until % CHUNK_SIZE) as usize;
            let change = chunk.changes[index].take().expect("the change is still in memory");
            if change.is_deletion && chunk.links[index].next == 0 {
                self.deleted_keys.remove(&change.key);
            }
            self.compacted_bytes -= change.weight();
            self.oldest_in_memory = change.revision.next();
            if self.unwritten.contains(&self.freed_until) {
                self.bytes_saved_for_snapshot += change.weight();
                self.saved_for_snapshot.push_back(change);
            } else {
                on_freed(change);
            }
            self.freed_until += 1;
            if self.freed_until.is_multiple_of(CHUNK_SIZE) {
                self.chunks.pop_front();
                self.first_chunk += 1;
                self.blocks.extract_if(..(self.freed_until, 0), |_, _| true).for_each(drop);
            }
        }
    }

    // ---- Snapshots.

    pub fn snapshot_begin(&mut self) {
        self.unwritten = self.first..self.end;
        self.saved_for_snapshot = VecDeque::new();
        self.bytes_saved_for_snapshot = 0;
        self.unwritten_sum = self.fingerprint;
    }

    /// Passes the next change of the snapshot to `take`.
    pub fn snapshot_next(&mut self, take: impl FnOnce(&Change)) -> Captured {
        let Some(position) = self.unwritten.next() else { return Captured::End };
        let saved = self.saved_for_snapshot.pop_front();
        self.bytes_saved_for_snapshot -= saved.as_ref().map_or(0, Change::weight);
        let change = saved.as_ref().or(self.in_memory(Position(position))).expect("a freed change is saved");
        take(change);
        self.unwritten_sum = self.unwritten_sum.wrapping_sub(change.hash(position));
        Captured::Returned
    }

    /// The approximate memory use of the changes that only the snapshot in progress still needs, in bytes.
    pub fn bytes_saved_for_snapshot(&self) -> u64 {
        self.bytes_saved_for_snapshot
    }

    pub fn snapshot_end(&mut self) {
        self.unwritten = 0..0;
        self.saved_for_snapshot = VecDeque::new();
        self.bytes_saved_for_snapshot = 0;
    }
}

impl HashSummed for History {
    fn scrub(&mut self, budget: &mut Work) -> ScrubResult {
        let (Range { start, end }, sum) =
            self.unscrubbed.take().unwrap_or((self.first..self.end, Some(self.fingerprint)));
        let mut sum = sum.filter(|_| start >= self.first);
        for position in start.max(self.first)..end {
            if *budget == 0 {
                self.unscrubbed = Some((position..end, sum));
                return ScrubResult::Unfinished;
            }
            let Some(change) = self.get(Position(position)).filter(|change| change.has_intact_entry()) else {
                return ScrubResult::Corrupt;
            };
            sum = sum.map(|sum| sum.wrapping_sub(change.hash(position)));
            *budget = budget.saturating_sub(work::VISIT + work::cost_of_comparing(change.weight() as usize));
        }
        if sum.is_none_or(|sum| sum == 0) { ScrubResult::Intact } else { ScrubResult::Corrupt }
    }

    fn unwritten_sum(&self) -> u64 {
        self.unwritten_sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_changes_are_trimmed_whatever_their_bytes() {
        let first_after_trim = |end| {
            let mut history = History::default();
            for revision in [1, 2] {
                history.push(Revision(revision), Key::new(&[revision as u8]), None, false, PackedTimestamp::default());
            }
            // Trimming visits only the oldest changes, so the others need not exist.
            history.end = end;
            history.trim(u64::MAX, Revision(2));
            history.first
        };
        assert_eq!([CHANGES_MAX, CHANGES_MAX + 1].map(first_after_trim), [0, 1]);
    }
}
