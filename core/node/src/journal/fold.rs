//! Replays the log: folds the records, in the order they were written, into the state of each index.
//!
//! * A newer acceptance replaces an older one, even if the older one has a higher view. In that case the incarnation
//!   that wrote the newer record could not read the older record. The older record was never acknowledged, because the
//!   promise of its view was not durable. A committed batch overrides every acceptance and is never replaced.
//! * A record with a lost payload (*unknown*) hides the older records of its index, unless one of them holds the same
//!   batch.
//! * A commit record contains the [log hash](Digest::chain) at its index. The batches between two known hashes count as
//!   committed only if chaining their digests onto the first hash yields the second. So corruption can never make a
//!   commit record commit a different batch.
//! * A *loss* (records that are gone and cannot be identified) makes all indexes up to its bound uncertain, except
//!   those that have a record in a later segment. The loss is ignored once all of these indexes are committed, because
//!   no acceptance matters then.
//! * As the committed prefix grows, its batches are offered to [`Replay::spill`], which may execute them so that they
//!   can be evicted from memory. That is safe because no later record replaces a committed batch. Only the view and the
//!   disk location of an evicted batch are kept.

use super::{
    EvictedBatch, Identity, Recovered, RecoveredEntry, Replay, SnapshotMeta,
    locations::Locations,
    record::{Header, Record, RecordKind},
};
use crate::{
    batch::Batch,
    ids::{Digest, Index, View},
    message::Unknown,
};
use alloc::{collections::BTreeMap, vec::Vec};

/// An index, and the log hash after it.
type Prefix = (Index, u64);

/// The state of the log, as far as its records have been replayed.
pub(super) struct LogReplayer<'r> {
    replay: &'r mut dyn Replay,
    /// A snapshot replaces this prefix.
    base: Prefix,
    /// Every index up to here has a committed batch, or at least its digest.
    committed: Prefix,
    /// The log hashes of the commit records above `committed`, by index.
    commits: BTreeMap<Index, u64>,
    commit_index: Index,
    /// The batches that were evicted from memory, starting at the index after `base`.
    evicted: Vec<EvictedBatch>,
    locations: Locations,
    /// The payload bytes of the records added to `entries`, minus those of the evicted batches.
    held_bytes: usize,
    entries: BTreeMap<Index, IndexState>,
    /// Each segment that has lost records, with an upper bound on the indexes of those records.
    losses: Vec<(u64, Index)>,
    promised: View,
    /// The first index that was found to have two different committed batches.
    divergence: Option<Index>,
}

/// What the records that were replayed so far say about one index.
#[derive(Default)]
struct IndexState {
    /// The segment with the newest record of this index.
    segment: u64,
    accepted: Option<(View, Batch)>,
    committed: bool,
    unknown: Option<Unknown>,
    /// Other batches accepted earlier at this index. The lost payload of an unknown record may be one of them.
    earlier_batches: Vec<Batch>,
}

impl<'r> LogReplayer<'r> {
    pub(super) fn new(base: Prefix, promised: View, replay: &'r mut dyn Replay) -> Self {
        Self {
            replay,
            base,
            committed: base,
            commits: BTreeMap::new(),
            commit_index: base.0,
            evicted: Vec::new(),
            locations: Locations::default(),
            held_bytes: 0,
            entries: BTreeMap::new(),
            losses: Vec::new(),
            promised,
            divergence: None,
        }
    }

    pub(super) fn may_vote(&self) -> bool {
        self.replay.may_vote()
    }

    fn last_evicted(&self) -> Index {
        self.base.0.plus(self.evicted.len() as u64)
    }

    /// Records that `segment` has lost records with indexes up to `through`.
    pub(super) fn record_loss(&mut self, segment: u64, through: Index) {
        self.losses.push((segment, through));
    }

    /// Replays the next record. `record` is `None` if its payload is lost.
    pub(super) fn replay(&mut self, header: &Header, record: Option<Record>) {
        // Ignore a promise of a later epoch. It means that the node crashed while it was entering that epoch, before it
        // had promised anything there.
        if header.promised.epoch() == self.promised.epoch() {
            self.promised = self.promised.max(header.promised);
        }
        match record {
            Some(Record::CommitIndex { index, hash, state }) => {
                if let Some(state) = state.filter(|state| state.index > self.base.0) {
                    self.replay.expect(state);
                }
                self.replay_commit((index, hash));
            }
            Some(Record::Accepted { batch, .. } | Record::Committed { batch, .. }) => {
                self.replay_batch(header, Some(batch))
            }
            None => self.replay_batch(header, None),
        }
        if header.kind != RecordKind::Accepted {
            while self.extend_committed().is_some() {}
            while self.spill_next().is_some() {}
        }
    }

    fn replay_batch(&mut self, header: &Header, batch: Option<Batch>) {
        let Header { view, index, digest, .. } = *header;
        let committed = header.kind == RecordKind::Committed;
        let committed_digest = self.committed_digest(index);
        let contradicts = committed_digest.is_some_and(|known| known != digest);
        self.divergence = self.divergence.or((contradicts && committed).then_some(index));
        if contradicts || index <= self.last_evicted() {
            return;
        }
        if batch.is_some() {
            self.locations.record(header);
            self.held_bytes += header.length as usize;
        }
        let entry = self.entries.entry(index).or_default();
        entry.segment = header.segment;
        if entry.committed {
            return;
        }
        match batch.or_else(|| entry.find_batch(digest)) {
            Some(batch) if committed => entry.commit(batch),
            Some(batch) => {
                entry.committed = committed_digest.is_some();
                entry.unknown = None;
                entry.accept(view, batch);
            }
            None => entry.unknown = Some(Unknown { view, digest, committed: committed || committed_digest.is_some() }),
        }
    }

    fn replay_commit(&mut self, (index, hash): Prefix) {
        self.commit_index = self.commit_index.max(index);
        // If there is a gap after the committed prefix, the previous commit record has the only known hash to chain
        // from.
        if let Some((&from, &from_hash)) = self.commits.range(..index).next_back() {
            self.commit_between((from, from_hash), (index, hash));
        }
        if index >= self.committed.0 {
            self.commits.insert(index, hash);
        }
    }

    /// Extends the committed prefix by one index, or commits the batches up to the next commit record. Returns `None`
    /// if neither is possible.
    fn extend_committed(&mut self) -> Option<()> {
        let (index, hash) = self.committed;
        if self.commits.remove(&index).is_some_and(|recorded| recorded != hash) {
            self.divergence = self.divergence.or(Some(index));
        }
        if let Some(digest) = self.committed_digest(index.next()) {
            self.committed = (index.next(), digest.chain(hash));
            return Some(());
        }
        let (&to, &to_hash) = self.commits.first_key_value()?;
        self.commit_between(self.committed, (to, to_hash))
    }

    /// Commits the batches after `from` up to `to`, if chaining their digests onto `from_hash` yields `to_hash`.
    /// Otherwise returns `None`.
    fn commit_between(&mut self, (from, from_hash): Prefix, (to, to_hash): Prefix) -> Option<()> {
        let chain = |hash, index| Some(self.entries.get(&Index(index))?.newest_digest()?.chain(hash));
        (from.next().0..=to.0).try_fold(from_hash, chain).filter(|hash| *hash == to_hash)?;
        for (_, entry) in self.entries.range_mut(from.next()..=to) {
            match &mut entry.unknown {
                Some(unknown) => unknown.committed = true,
                None => entry.committed = true,
            }
        }
        Some(())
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
        match self.evicted.get(index.0.checked_sub(self.base.0.next().0)? as usize) {
            Some(evicted) => Some(evicted.location.digest()),
            None => self.entries.get(&index)?.committed_digest(),
        }
    }

    /// Returns the recovered state, and the locations of its entries.
    pub(super) fn finish(mut self, identity: Identity, snapshot: Option<SnapshotMeta>) -> (Recovered, Locations) {
        while self.extend_committed().is_some() {}
        self.losses.retain(|(_, through)| *through > self.committed.0);
        let lost_through = self.losses.iter().map(|(_, through)| *through).max().unwrap_or(Index::ZERO);
        let last_corrupted = self.losses.iter().map(|(segment, _)| *segment).max();
        let entries = self.entries.into_iter().map(|(index, entry)| RecoveredEntry {
            index,
            certain: index > lost_through || Some(entry.segment) > last_corrupted,
            accepted: entry.accepted,
            committed: entry.committed,
            unknown: entry.unknown,
        });
        let recovered = Recovered {
            identity: Identity { promised: self.promised, ..identity },
            base: self.base.0,
            base_hash: self.base.1,
            snapshot,
            evicted: self.evicted,
            entries: entries.collect(),
            commit_index: self.commit_index,
            lost_through,
            divergence: self.divergence,
        };
        (recovered, self.locations)
    }
}

impl IndexState {
    fn newest_digest(&self) -> Option<Digest> {
        self.unknown.map(|unknown| unknown.digest).or(self.accepted.as_ref().map(|(_, batch)| batch.digest()))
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
        self.committed = true;
        self.unknown = None;
    }

    fn find_batch(&self, digest: Digest) -> Option<Batch> {
        let accepted = self.accepted.iter().map(|(_, batch)| batch);
        accepted.chain(&self.earlier_batches).find(|batch| batch.digest() == digest).cloned()
    }
}
