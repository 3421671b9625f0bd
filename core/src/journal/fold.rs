//! Replays the log: folds the records, in the order they were written, into the state of each index.
//!
//! * A newer acceptance replaces an older one, even if the older one has a higher view. In that case the incarnation
//!   that wrote the newer record could not read the older record. The older record was never acknowledged, because the
//!   promise of its view was not durable. A committed batch overrides every acceptance and is never replaced.
//! * A record with a lost payload (*unknown*) hides the older records of its index, unless one of them holds the same
//!   batch.
//! * A commit index record commits each index up to the one it names, with the batch that the index holds *at that
//!   point of the replay*. The commit index record applies only to records written since the last loss (see below),
//!   because the lost record may have replaced an older batch.
//! * A *loss* marks the position of a record that cannot be identified. It makes every index without a newer record
//!   uncertain. A later [`Record::Whole`] marks the loss as repaired: by then, every index that an earlier incarnation
//!   could have written was committed, and covered by a commit index record. `Whole` does not repair a loss among the
//!   records of the incarnation that wrote `Whole`. Nor does it cover older records that are corrupted after the
//!   repair, although these look like repaired losses. Such corruption is detected when an index at or below the commit
//!   index has no committed batch. In that case, no loss counts as repaired.
//! * A *barrier* has the same effect on commit index records as a loss: those after the barrier do not apply to records
//!   before it. An incarnation writes a barrier if the log may look different at a later opening. That is the case
//!   after a loss, and after an acceptance that contradicts a committed batch. The incarnation that wrote such an
//!   acceptance could not read the record of the commit, and that record may become unreadable again.
//! * As the committed prefix grows, its batches are offered to [`Replay::spill`], which may execute them so that they
//!   can be evicted from memory. That is safe because no later record replaces a committed batch. Only the view and the
//!   disk location of an evicted batch are kept.

use super::{
    EvictedBatch, Recovered, RecoveredEntry, Replay, SnapshotSeal,
    locations::Locations,
    record::{Header, Record, StoredRecord},
};
use crate::{
    batch::Batch,
    ids::{Digest, Index, View},
    message::Unknown,
};
use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::{iter, ops::Bound};

/// Position of a record: segment, and ordinal within it.
pub(super) type Position = (u64, u32);

pub(super) struct Fold<'r> {
    replay: &'r mut dyn Replay,
    /// A snapshot replaces everything up to this index.
    base: Index,
    /// The batches that were evicted from memory, starting at the index after `base`.
    evicted: Vec<EvictedBatch>,
    locations: Locations,
    /// The payload bytes of the records added to `entries`, minus those of the evicted batches.
    held_bytes: usize,
    entries: BTreeMap<Index, IndexState>,
    /// The indexes that a commit index record can still commit: recorded since the last loss, and not yet committed.
    uncommitted: BTreeSet<Index>,
    commit_index: Index,
    losses: Vec<Position>,
    /// Repaired losses. They count as unrepaired again if an index up to the commit index has no committed batch.
    repaired_losses: Vec<Position>,
    /// The position of the latest incarnation's first record, not counting the records that it copied. `None` while
    /// the position is unknown.
    incarnation_start: Option<Position>,
    /// The start positions of later incarnations. Each comes with the number of copied records that are still to be
    /// replayed before that incarnation's own records begin.
    next_starts: Vec<(Position, u32)>,
    /// The first index that was found to have two different committed batches.
    divergence: Option<Index>,
    last_barrier: Option<Position>,
    /// Whether a loss or a contradicting acceptance follows the last barrier.
    needs_barrier: bool,
}

struct IndexState {
    /// The position of the newest record of this index.
    position: Position,
    accepted: Option<(View, Batch)>,
    committed: bool,
    unknown: Option<Unknown>,
    /// Other batches accepted earlier at this index. The lost payload of an unknown record may be one of them.
    earlier_batches: Vec<Batch>,
}

impl<'r> Fold<'r> {
    pub(super) fn new(base: Index, replay: &'r mut dyn Replay) -> Self {
        Self {
            replay,
            base,
            evicted: Vec::new(),
            locations: Locations::default(),
            held_bytes: 0,
            entries: BTreeMap::new(),
            uncommitted: BTreeSet::new(),
            commit_index: Index::ZERO,
            losses: Vec::new(),
            repaired_losses: Vec::new(),
            incarnation_start: None,
            next_starts: Vec::new(),
            divergence: None,
            last_barrier: None,
            needs_barrier: false,
        }
    }

    /// Notes where the next record is stored.
    pub(super) fn locate(&mut self, header: &Header) {
        if header.index > self.last_evicted() {
            self.locations.record(header);
        }
    }

    fn last_evicted(&self) -> Index {
        self.base.plus(self.evicted.len() as u64)
    }

    /// Notes that a new incarnation has written `segment`. The incarnation's own records follow after `copies` records
    /// that it copied from earlier incarnations. The replay counts the copies instead of relying on their positions,
    /// because the next restart may have moved them to the next segment.
    pub(super) fn begin_incarnation(&mut self, segment: u64, copies: u32) {
        self.next_starts.push(((segment, copies), copies));
    }

    /// Replays the next record.
    pub(super) fn replay(&mut self, position: Position, item: StoredRecord) {
        let starts = self.next_starts.extract_if(.., |(_, copies)| *copies == 0).map(|(start, _)| start);
        self.incarnation_start = self.incarnation_start.max(starts.max());
        self.next_starts.iter_mut().for_each(|(_, copies)| *copies -= 1);
        if item.index().is_some_and(|index| index > self.last_evicted()) {
            self.held_bytes += item.payload().map_or(0, |payload| payload.len());
        }
        if let Some((index, digest, is_committed)) = item.batch_id() {
            if self.committed_digest(index).is_some_and(|committed| committed != digest) {
                self.divergence = self.divergence.or(is_committed.then_some(index));
                self.needs_barrier = true;
            }
            if index <= self.last_evicted() {
                return;
            }
        }
        match item {
            StoredRecord::Record(Record::Accepted { view, index, batch }) => {
                self.on_accepted(position, view, index, batch)
            }
            StoredRecord::Record(Record::Committed { index, batch }) => self.on_committed(position, index, batch),
            StoredRecord::Unknown { index, unknown } => self.on_unknown(position, index, unknown),
            StoredRecord::Record(Record::CommitIndex { index }) => self.on_commit_index(index),
            StoredRecord::Loss => {
                self.uncommitted.clear();
                self.losses.push(position);
                self.needs_barrier = true;
            }
            StoredRecord::Barrier => {
                self.uncommitted.clear();
                (self.last_barrier, self.needs_barrier) = (Some(position), false);
            }
            StoredRecord::Record(Record::Whole) => {
                let incarnation_start = self.incarnation_start;
                self.repaired_losses.extend(self.losses.extract_if(.., |loss| {
                    incarnation_start.is_some_and(|incarnation_start| *loss < incarnation_start)
                }));
            }
        }
        while self.spill_next().is_some() {}
    }

    /// Evicts the oldest batch in memory, if it is committed and [`Replay::spill`] agrees.
    fn spill_next(&mut self) -> Option<()> {
        let index = self.last_evicted().next();
        let (view, batch) = self.entries.get(&index).filter(|entry| entry.committed)?.accepted.clone()?;
        if !self.locations.has(index, batch.digest()) || !self.replay.spill(index, &batch, self.held_bytes) {
            return None;
        }
        let location = self.locations.take(index, batch.digest()).expect("checked above");
        self.entries.remove(&index);
        self.held_bytes -= batch.bytes().len();
        self.evicted.push(EvictedBatch { view, location });
        Some(())
    }

    /// The digest of the committed batch at `index`, if one is known and is not in the snapshot.
    fn committed_digest(&self, index: Index) -> Option<Digest> {
        match self.evicted.get(index.0.checked_sub(self.base.next().0)? as usize) {
            Some(evicted) => Some(evicted.location.digest()),
            None => self.entries.get(&index)?.committed_digest(),
        }
    }

    fn on_accepted(&mut self, position: Position, view: View, index: Index, batch: Batch) {
        let entry = self.entries.entry(index).or_insert_with(|| IndexState::new(position));
        entry.position = position;
        if entry.committed {
            return;
        }
        // If an unknown record is committed, only a batch with the same digest can replace it.
        let replaced = entry.unknown.take_if(|unknown| !unknown.committed || unknown.digest == batch.digest());
        entry.committed = replaced.is_some_and(|unknown| unknown.committed);
        entry.accept(view, batch);
        self.update_uncommitted(index);
    }

    fn on_committed(&mut self, position: Position, index: Index, batch: Batch) {
        let entry = self.entries.entry(index).or_insert_with(|| IndexState::new(position));
        entry.position = position;
        if entry.committed_digest().is_none_or(|digest| digest == batch.digest()) {
            entry.commit(batch);
        }
        self.update_uncommitted(index);
    }

    fn on_unknown(&mut self, position: Position, index: Index, unknown: Unknown) {
        let entry = self.entries.entry(index).or_insert_with(|| IndexState::new(position));
        entry.position = position;
        if entry.committed_digest().is_none() {
            match entry.find_batch(unknown.digest) {
                Some(batch) if unknown.committed => entry.commit(batch),
                Some(batch) => {
                    entry.unknown = None;
                    entry.accept(unknown.view, batch);
                }
                None => entry.unknown = Some(unknown),
            }
        }
        self.update_uncommitted(index);
    }

    fn on_commit_index(&mut self, index: Index) {
        self.commit_index = self.commit_index.max(index);
        let still_uncommitted = self.uncommitted.split_off(&index.next());
        for covered_index in core::mem::replace(&mut self.uncommitted, still_uncommitted) {
            let entry = self.entries.get_mut(&covered_index).expect("uncommitted indexes have entries");
            match &mut entry.unknown {
                Some(unknown) => unknown.committed = true,
                None => entry.committed = true,
            }
        }
    }

    /// Updates whether a commit index record can still commit this index.
    fn update_uncommitted(&mut self, index: Index) {
        if self.entries[&index].committed_digest().is_none() {
            self.uncommitted.insert(index);
        } else {
            self.uncommitted.remove(&index);
        }
    }

    /// Whether the committed batch, or at least its digest, is known for every index above `base` up to the commit
    /// index.
    fn has_all_committed_batches(&self, base: Index) -> bool {
        let commit_index = self.commit_index.max(base);
        let covered = self.entries.range((Bound::Excluded(base), Bound::Included(commit_index)));
        covered.filter(|(_, entry)| entry.committed_digest().is_some()).count() as u64 == commit_index.0 - base.0
    }

    /// Returns the recovered state, the locations of its entries, and the records that the new incarnation must write
    /// first. That list of records is either empty, or a barrier followed by [restatements](restatement).
    pub(super) fn finish(
        self,
        identity: super::Identity,
        snapshot: Option<SnapshotSeal>,
        base_hash: u64,
    ) -> (Recovered, Locations, Vec<StoredRecord>) {
        let last_evicted = self.last_evicted();
        let has_gap = !self.has_all_committed_batches(last_evicted);
        let last_loss = self.losses.iter().chain(self.repaired_losses.iter().filter(|_| has_gap)).max().copied();
        // Records before a barrier can vanish without leaving a loss behind: a segment that becomes readable again may
        // state that its predecessor ends before those records.
        let last_possible_loss = last_loss.max(self.last_barrier.filter(|_| has_gap));
        let entries = self.entries.into_iter().map(|(index, entry)| RecoveredEntry {
            index,
            certain: Some(entry.position)
                > if entry.committed_digest().is_some() { last_loss } else { last_possible_loss },
            accepted: entry.accepted,
            committed: entry.committed,
            unknown: entry.unknown,
        });
        let recovered = Recovered {
            identity,
            base: self.base,
            base_hash,
            snapshot,
            evicted: self.evicted,
            entries: entries.collect(),
            commit_index: self.commit_index.max(self.base),
            // The barrier that is about to be written counts too, as it will at the next opening.
            loss: last_possible_loss.is_some() || has_gap && self.needs_barrier,
            divergence: self.divergence,
        };
        let restated = recovered.entries.iter().filter_map(restatement);
        // An entry that was uncertain when the last barrier was written may be certain now.
        let needs_barrier = self.needs_barrier || restated.clone().any(|(index, _)| !self.uncommitted.contains(&index));
        let restatements = restated.map(|(index, unknown)| StoredRecord::Unknown { index, unknown });
        let barrier =
            if needs_barrier { iter::once(StoredRecord::Barrier).chain(restatements).collect() } else { Vec::new() };
        (recovered, self.locations, barrier)
    }
}

/// A *restatement* is a record that repeats an uncommitted entry after a barrier, so that a commit index record can
/// still commit the entry. It holds only the digest of the batch. An uncertain entry needs no restatement, because the
/// replica records that entry again.
fn restatement(entry: &RecoveredEntry) -> Option<(Index, Unknown)> {
    let of_batch = |(view, batch): &(View, Batch)| Unknown { view: *view, digest: batch.digest(), committed: false };
    let unknown = entry.unknown.or(entry.accepted.as_ref().map(of_batch))?;
    (entry.certain && !entry.committed && !unknown.committed).then_some((entry.index, unknown))
}

impl IndexState {
    fn new(position: Position) -> Self {
        Self { position, accepted: None, committed: false, unknown: None, earlier_batches: Vec::new() }
    }

    /// The digest of the committed batch, if one is known.
    fn committed_digest(&self) -> Option<Digest> {
        match (&self.accepted, &self.unknown) {
            (Some((_, batch)), _) if self.committed => Some(batch.digest()),
            (_, Some(unknown)) if unknown.committed => Some(unknown.digest),
            _ => None,
        }
    }

    fn accept(&mut self, view: View, batch: Batch) {
        match &mut self.accepted {
            Some((accepted_view, accepted_batch)) if *accepted_batch == batch => *accepted_view = view,
            accepted => {
                let replaced = accepted.replace((view, batch));
                self.earlier_batches.extend(replaced.map(|(_, batch)| batch));
            }
        }
    }

    fn commit(&mut self, batch: Batch) {
        let view = match &self.accepted {
            Some((view, accepted_batch)) if *accepted_batch == batch => *view,
            _ => View::ZERO,
        };
        self.accepted = Some((view, batch));
        (self.committed, self.unknown) = (true, None);
    }

    fn find_batch(&self, digest: Digest) -> Option<Batch> {
        let accepted = self.accepted.iter().map(|(_, batch)| batch);
        accepted.chain(&self.earlier_batches).find(|batch| batch.digest() == digest).cloned()
    }
}
