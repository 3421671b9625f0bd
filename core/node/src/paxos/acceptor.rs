//! The acceptor makes promises, reports its log and accepts proposals. It never tells a peer more than it has on disk.
//!
//! A promise takes effect in memory at once, before it is durable. So an `Accept` of a lower view either arrived
//! earlier and is part of the report, or is rejected.
//!
//! # The log
//! A [`LogEntry`] holds the newest readable batch of its index with its view (`accepted`), and whether that batch is
//! `committed`. To save memory, a batch may be kept only on disk, and `unspill` puts it back into memory. Everything up
//! to the *base* of the log has been compacted into a snapshot.
//!
//! # What is in doubt after corruption
//! The journal drops a *torn* record, which was being written during a crash and so was never acknowledged. Any other
//! unreadable record may have helped to choose a batch. The model assumes that a restart detects each such loss (H8).
//! There is one exception, unless the setting `seal` is `eager`: a record that is corrupted before the second copy of
//! its header is written looks torn. That loss goes unnoticed until a peer provides evidence of it
//! ([`Paxos::restart_incomplete`]).
//!
//! | what is lost | how the acceptor knows | what it reports | what repairs it |
//! | --- | --- | --- | --- |
//! | the batch of a record | the header is stored twice | `unknown`: index, view and digest | a new record at that index |
//! | whole records | the journal lists each file's records and highest index | `lost_through`: any index up to there may lack its newest record, unless the entry is `certain` | everything up to there is committed |
//! | records newer than that list | their file is corrupted | `lost_through` without a bound | [`Paxos::set_repair_target`] finds a bound |
//! | the snapshot | its checksum | `compacted_through`, as before | [`Paxos::install`] |
//!
//! A log with a `lost_through` is *incomplete*. An entry is `certain` if its record was written after the loss, and
//! *intact* if it also has no `unknown`. The promise is stored in six copies, and a data directory that has lost all of
//! them never votes again (H11, H12).

use super::{Acceptance, Diverged, Paxos, Proposal, Proposer, Recorder, RoleState, durable::AfterSync};
use crate::{
    batch::Batch,
    ids::{Index, View},
    interface::{Ignored, Learned, NodeEvent},
    journal::{Journal, Record},
    log::LogEntry,
    message::{Promise, PromiseEntry, Unknown},
};
use alloc::vec::Vec;

/// Records up to `through` may be lost, and the journal cannot tell which.
#[derive(Clone, Copy, Debug)]
pub(super) struct LostRecords {
    through: Index,
    /// The loss is repaired once the commit index reaches this index. `None` until a bound is known.
    repair_target: Option<Index>,
}

impl<R: RoleState> Paxos<R> {
    // ---- Phase 1.

    pub fn promised(&self) -> View {
        self.promised
    }

    pub fn is_promise_durable(&self, journal: &Journal) -> bool {
        journal.is_durable(self.promise_ticket)
    }

    /// Checks whether this member may act on a peer's message of `view`. If the view is above the current promise, the
    /// caller must promise it first.
    #[inline]
    pub fn check_view(&self, view: View) -> Result<(), Ignored> {
        if view < self.promised {
            Err(Ignored::OldView)
        } else if view > self.promised && view.node == self.me {
            // The view belongs to this member, but this member has never campaigned for it.
            Err(Ignored::Impostor)
        } else {
            Ok(())
        }
    }

    /// Promises `view`: from now on, this member accepts and proposes nothing in a lower view. A candidate or leader
    /// therefore [resigns](Paxos::resign). Returns the previous role.
    #[must_use]
    pub fn promise(&mut self, recorder: &mut impl Recorder, view: View) -> Proposer<R> {
        assert!(view > self.promised, "no_higher_promise: a promise only rises");
        assert!(view.epoch() == self.epoch, "a member promises only in the epoch that it has entered");
        self.promised = view;
        recorder.journal().promise(view);
        self.promise_ticket = recorder.journal().ticket();
        recorder.emit_event(NodeEvent::Promised { view });
        self.resign()
    }

    /// Builds the response to a `Prepare` of `view`, with at most `entries_max` entries starting at `from`. If `omits`
    /// returns true for a batch, only its digest is sent. Also returns whether the candidate has to request more
    /// chunks.
    ///
    /// Each chunk states its range and how far the log is compacted. So above `compacted_through` and `lost_through`,
    /// an index without an entry means that *nothing was accepted*, never that the entry was *removed in the meantime*
    /// (H6). The chunks may be built at different times, because the member no longer accepts anything of a lower view.
    pub fn report(
        &self,
        view: View,
        from: Index,
        entries_max: usize,
        mut omits: impl FnMut(&Batch) -> bool,
    ) -> (AfterSync<Promise>, bool) {
        let mut promise = self.chunk(view, from, entries_max);
        for entry in &mut promise.entries {
            let omitted = entry.accepted.take_if(|(_, batch)| omits(batch));
            entry.omitted = omitted.map(|(view, batch)| (view, batch.digest())).or(entry.omitted);
        }
        let has_more = promise.to < promise.end;
        (AfterSync::new(promise), has_more)
    }

    /// Builds one chunk of the report, with whole batches. See [`Paxos::report`].
    pub(super) fn chunk(&self, view: View, from: Index, entries_max: usize) -> Promise {
        assert!(view == self.promised, "has_promised: a report follows its promise");
        let end = self.log.last().next().max(from);
        // Older indexes are covered by `compacted_through`.
        let mut to = from.max(self.log.first_index_with_digest()).min(end);
        let mut entries = Vec::new();
        while to < end && entries.len() < entries_max {
            entries.extend(self.report_entry(to));
            to = to.next();
        }
        let promise = Promise {
            view,
            from,
            to,
            end,
            compacted_through: self.log.base(),
            commit_index: self.known_commit_index(),
            lost_through: self.loss.map_or(Index::ZERO, |loss| loss.through),
            entries,
        };
        self.assert_report_is_complete(&promise);
        promise
    }

    /// A candidate takes a missing entry in a report as proof that nothing was accepted at that index. Because safety
    /// depends on that, this function compares the report with the log once more before it is sent.
    fn assert_report_is_complete(&self, promise: &Promise) {
        assert!(promise.end > self.log.last(), "no_record: a report ends above the last record");
        assert!(promise.compacted_through >= self.log.base(), "not_compacted: a report says what is compacted");
        let admits_loss = self.loss.is_none_or(|loss| promise.lost_through >= loss.through);
        assert!(admits_loss, "nothing_lost: a report says what may be lost");
        debug_assert!(
            self.reports_each_record(promise),
            "was_accepted, nothing_newer, no_record: a report shows the log"
        );
    }

    /// Whether a chunk has exactly the newest record of each index in its range that is not compacted.
    fn reports_each_record(&self, promise: &Promise) -> bool {
        let first = promise.from.max(self.log.base().next());
        (first.0..promise.to.0).map(Index).all(|index| {
            let position = promise.entries.binary_search_by_key(&index, |entry| entry.index).ok();
            let reported = position.map(|position| &promise.entries[position]);
            reported.and_then(PromiseEntry::acceptance) == self.log.acceptance(index)
                && reported.and_then(|entry| entry.unknown) == self.log.at(index).unknown.as_deref().copied()
        })
    }

    /// The newest record at `index`; `None` if there is none.
    fn report_entry(&self, index: Index) -> Option<PromiseEntry> {
        let LogEntry { accepted, committed, unknown, certain } = self.log.at(index).clone();
        let omitted = self.log.on_disk(index).map(|stored| (stored.view, stored.location.digest()));
        // Only the digest of a recently compacted batch is known, so it is reported like a corrupted batch.
        let compacted =
            self.log.compacted_digest(index).map(|digest| Unknown { view: View::ZERO, digest, committed: true });
        let unknown = unknown.map(|unknown| *unknown).or(compacted);
        let certain = certain || compacted.is_some();
        let has_record = accepted.is_some() || omitted.is_some() || unknown.is_some();
        has_record.then_some(PromiseEntry { index, accepted, omitted, committed, unknown, certain })
    }

    // ---- Phase 2.

    /// Accepts a proposal of the promised view. It replaces an earlier acceptance, but never a committed batch (H5).
    pub fn accept(
        &mut self,
        recorder: &mut impl Recorder,
        view: View,
        index: Index,
        batch: Batch,
    ) -> Result<AfterSync<Acceptance>, Diverged> {
        assert!(view == self.promised, "is_promised: a member accepts only in the view that it has promised");
        assert!(index > self.log.base(), "a compacted index cannot show whether the batch is the committed one");
        let digest = batch.digest();
        self.check_commit(index, digest)?;
        if self.has_not_proposed(index, digest) {
            return Err(Diverged);
        }
        self.log.storage().unspill(index, &batch);
        let old_entry = self.log.at(index);
        let acceptance = self.log.acceptance(index);
        // An entry that is in doubt is written again, so that its record is newer than every lost record.
        let is_repeated = acceptance == Some((view, digest)) && old_entry.is_intact();
        if !is_repeated {
            // The header of a lost record may say that this batch is committed.
            let committed = old_entry.committed || old_entry.unknown.as_ref().is_some_and(|unknown| unknown.committed);
            if old_entry.unknown.is_some() {
                recorder.emit_event(NodeEvent::Repaired { index });
            }
            if committed && !old_entry.committed {
                recorder.emit_event(NodeEvent::Committed { index, digest, learned: Learned::Journal });
            }
            let newest = acceptance.filter(|_| old_entry.committed).map_or(view, |(accepted, _)| accepted.max(view));
            self.log.put(index, LogEntry::intact(newest, batch.clone(), committed));
            recorder.journal().append(Record::Accepted { view, index, batch });
        }
        let ticket = recorder.journal().ticket();
        Ok(AfterSync::new(Acceptance::new(self.me, Proposal { view, index, digest }, ticket)))
    }

    /// Returns the high-water mark for a quorum read: this member has accepted nothing above that index. Returns `None`
    /// if the log is incomplete, because a lost record may have had a higher index.
    pub fn report_high_water(&self) -> Option<Index> {
        self.loss.is_none().then(|| self.log.last().max(self.known_commit_index()))
    }

    // ---- Corruption and repair.

    /// Whether the journal may have lost records that it cannot identify.
    pub fn is_incomplete(&self) -> bool {
        self.loss.is_some()
    }

    /// Whether this member has no state of the service, and needs a snapshot from a peer.
    pub fn has_lost_state(&self) -> bool {
        self.has_lost_state
    }

    /// Marks the log as possibly having lost records up to `through`. The value is zero if nothing is lost, and
    /// [`Index::MAX`] if no bound is known.
    pub(super) fn doubt(&mut self, through: Index) {
        let repair_target = (through < Index::MAX).then_some(through);
        if repair_target > Some(self.log.last()) {
            // Extend the log, because a report covers only the log and a candidate must decide each index in doubt.
            self.log.put(through, LogEntry::default());
        }
        self.loss = (through > Index::ZERO).then_some(LostRecords { through, repair_target });
    }

    /// Puts every index in doubt, because a peer has shown that a record which seemed torn had been acknowledged. The
    /// caller has already informed the journal, which remembers the loss across restarts.
    pub fn restart_incomplete(&mut self) {
        self.doubt(Index::MAX);
        self.log.set_certain(false);
    }

    /// Whether records are lost and no upper bound for their indexes is known yet.
    pub fn needs_repair_target(&self) -> bool {
        self.loss.is_some_and(|loss| loss.repair_target.is_none())
    }

    /// Sets an upper bound for a loss, from the result of a leader's [`Paxos::answer_repair`]. The caller uses the
    /// nonce of the request to check that the response is newer than the loss.
    ///
    /// A bound of one window above the leader's commit index is enough, because each lost record was proposed in one of
    /// two ways:
    /// - By that leader. Its proposals are at most one window above its commit index.
    /// - In an earlier view. No earlier view chooses a batch above that leader's recovered range, which is committed.
    ///
    /// No vote of a later view is lost, because `view` is not below the promise.
    pub fn set_repair_target(&mut self, view: View, commit_index: Index) {
        if let Some(loss) = self.loss.as_mut().filter(|_| view >= self.promised) {
            loss.repair_target.get_or_insert(commit_index.plus(self.configuration.window()));
        }
    }

    /// The index up to which everything must be committed to repair the log. It also covers each `unknown`, because if
    /// that batch was never chosen, only a new batch can replace its record.
    pub fn incomplete_until(&self) -> Option<Index> {
        self.loss.and_then(|loss| loss.repair_target).max(self.log.last_unknown())
    }

    /// Marks the log as complete again once the commit index has reached the repair target. At that point a committed
    /// batch has replaced every lost record that mattered.
    #[inline]
    pub fn finish_repair(&mut self, recorder: &mut impl Recorder) {
        let commit_index = self.log.commit_index();
        if self.loss.take_if(|loss| loss.repair_target.is_some_and(|target| commit_index >= target)).is_some() {
            self.log.set_certain(true);
            self.sync_commit_index(recorder.journal());
            recorder.journal().set_loss_bound(commit_index);
            recorder.emit_event(NodeEvent::LogRepaired);
        }
    }
}
