//! Computes an [undo](crate::undo) plan from the history, one page at a time. A plan lists the steps that revert the
//! changes of a range of revisions, the *scope*.

use super::{
    Entry, Store,
    history::{Position, ReadView},
    key::{Key, visit_work},
};
use crate::{
    Codec, ExecutionError, Keys, List,
    reply::ReplyWriter,
    undo::{Candidate, PlanPage, PlanQuery, Scope},
};
use alloc::vec::Vec;
use core::ops::Bound;
use iosdb_core::{Revision, work};

/// A key, its entry (`None` if the key is deleted), and the position of its latest change in the history.
type KnownKey<'s> = (&'s Key, Option<&'s Entry>, Position);

impl Store {
    pub(super) fn plan_undo(&self, query: PlanQuery<'_>, writer: &mut ReplyWriter<'_>) -> Result<(), ExecutionError> {
        let PlanQuery { keys, mut scope } = query;
        if scope.first < self.history.compacted() {
            return Err(ExecutionError::Compacted(self.history.compacted()));
        }
        self.check_not_skipped(Revision(scope.first.0.saturating_sub(1)))?;
        if scope.first > self.revision.next() || scope.last > self.revision {
            return Err(ExecutionError::FutureRevision(self.revision));
        }
        if scope.last == Revision(0) {
            scope.last = self.revision;
        }
        let mut steps = Vec::new();
        let mut next = None;
        let scope_start = self.history.first_at(scope.first);
        for (visited, known @ (key, _, latest)) in self.live_and_deleted_keys(keys).enumerate() {
            writer.meter.charge(visit_work(key.as_slice()) + work::SEARCH);
            let candidate = if latest >= scope_start { self.undo_candidate(known, scope) } else { None };
            // Every candidate counts against the reply's byte limit, even if the key already has the wanted value,
            // because comparing the values takes time.
            let bytes = candidate
                .as_ref()
                .map(|candidate| candidate.key.len() + candidate.wanted.map_or(0, |pair| pair.value.len()));
            if visited == self.work_limits.range_keys
                || writer.check_work().is_err()
                || bytes.is_some_and(|bytes| writer.reserve_bytes(bytes).is_err())
            {
                next = Some(key.as_slice());
                break;
            }
            let is_alive = |lease| self.leases.expiry(lease, self.log_time).is_some();
            if let Some(step) = candidate.and_then(|candidate| candidate.step(scope.with_leases, is_alive)) {
                step.encode(&mut steps);
            }
        }
        writer.write_undo_plan(PlanPage { steps: List::new(&steps), next });
        Ok(())
    }

    /// What an undo of `scope` would restore for a key. `None` if the scope contains no change of that key.
    fn undo_candidate<'s>(&'s self, (key, current, latest): KnownKey<'s>, scope: Scope) -> Option<Candidate<'s>> {
        let history = &self.history;
        let key = key.as_slice();
        let changed = history.get(latest)?.revision;
        let mut first = scope.first;
        if scope.deletions_only {
            let last_change = history.last_in(ReadView::at(scope.last), latest);
            first = last_change.filter(|change| change.is_deletion && change.revision >= first)?.revision;
        }
        let first_change = history.first_after(ReadView::at(Revision(first.0.saturating_sub(1))), latest);
        let before = first_change.filter(|change| change.revision <= scope.last)?.before.as_ref();
        let used_bytes = before.map_or(0, |entry| entry.value.len());
        let [wanted, current] =
            [before, current].map(|entry| entry.map(|entry| self.checked_pair(key, entry, used_bytes)));
        Some(Candidate { key, wanted, current, changed, has_newer_change: changed > scope.last })
    }

    /// The existing keys, and the deleted keys whose deletion is still in the history, in key order.
    fn live_and_deleted_keys<'s>(&'s self, keys: Keys<'s>) -> impl Iterator<Item = KnownKey<'s>> {
        let from = Key::new(keys.first());
        let mut existing = self.entries.range(Bound::Included(&from)).peekable();
        let mut deleted = self.history.deleted_keys(&from, self.history.first()).peekable();
        let merged = core::iter::from_fn(move || {
            match existing.next_if(|(key, _)| deleted.peek().is_none_or(|(other, _)| key < other)) {
                Some((key, entry)) => Some((key, Some(entry), entry.change)),
                None => deleted.next().map(|(key, position)| (key, None, position)),
            }
        });
        merged.take_while(move |(key, ..)| keys.contains(key.as_slice()))
    }

    /// The revision at which an absent key was deleted, if that deletion is still in the history. The changes of the
    /// current request are ignored, so the key counts as absent even if that request has just created it.
    pub(super) fn absent_since(&self, key: &[u8]) -> Option<Revision> {
        let latest = self.history.deletion_of(&Key::new(key)).or_else(|| Some(self.entries.get(key)?.change))?;
        Some(self.history.last_in(ReadView::at(self.revision), latest)?.revision)
    }
}
