//! Plans a revert of a [`Selection`] of keys, from the history or from an archive.
//!
//! The planner alternates between two phases. First it lists one page of the keys as they were in the earlier state.
//! That tells when each key was created, which a [`Step`] does not, and whether a pattern matches any key. Then a
//! [`Planner`] or a [`Merge`] computes the steps for the range of that page, and the planner keeps the selected ones.
//! Patterns are never sent to the cluster, so this works with members of any version.

use super::{
    Action, Merge, Planner, Scope, Selection, Side, Step,
    merge::take_covered,
    order::{PlannedWrite, WriteOrder},
};
use crate::{
    Codec, ExecutionError, Keys, List, Operation, OperationReply, Part, Range, Reply, ReplyError, encode_list,
};
use alloc::{collections::BTreeMap, vec::Vec};
use bytes::Bytes;
use iosdb_core::{Revision, service::KeyRange};

/// The state to return to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EarlierState {
    /// This revision of the cluster itself. It must be at least 1.
    History(Revision),
    /// The newest state of another store, which gets the requests for [`Side::Source`].
    Archive,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RevertOptions {
    /// Only recreates keys that do not exist now. Nothing is overwritten or deleted.
    pub missing_only: bool,
    /// Includes keys that have a lease, as [`Scope::with_leases`] does.
    pub with_leases: bool,
}

/// Builds the plan of a revert, page by page in the order of the keys.
#[derive(Clone, Debug)]
pub struct RevertPlanner {
    selection: Selection,
    options: RevertOptions,
    /// The changes to revert, or `None` if the earlier state is in an archive.
    scope: Option<Scope>,
    /// The revision at which the earlier keys are listed.
    listed_revision: Revision,
    /// The ranges that are still to be listed, in descending order.
    unlisted: Vec<KeyRange>,
    /// The selected keys of the page that was listed last, each with the revision of its creation.
    listed_keys: BTreeMap<Vec<u8>, Revision>,
    /// Computes the steps for the range of that page.
    comparison: Option<Comparison>,
    writes: Vec<PlannedWrite>,
    /// The total length of all pages so far.
    plan_bytes: usize,
}

#[derive(Clone, Debug)]
enum Comparison {
    History(Planner),
    Archive(Merge),
}

impl RevertPlanner {
    pub fn new(selection: Selection, earlier_state: EarlierState, options: RevertOptions) -> Self {
        let (scope, listed_revision) = match earlier_state {
            EarlierState::History(revision) => (Some(Scope::after(revision, options.with_leases)), revision),
            EarlierState::Archive => (None, Revision(0)),
        };
        Self {
            unlisted: selection.ranges().into_iter().rev().collect(),
            selection,
            options,
            scope,
            listed_revision,
            listed_keys: BTreeMap::new(),
            comparison: None,
            writes: Vec::new(),
            plan_bytes: 0,
        }
    }

    /// The changes that a plan from the history reverts. See [`Planner::scope`].
    pub fn scope(&self) -> Option<Scope> {
        self.scope
    }

    /// The next read, or `None` if the plan is complete.
    pub fn request(&self) -> Option<(Side, Bytes)> {
        if let Some(request) = self.comparison_request() {
            return Some(request);
        }
        let keys = self.unlisted.last()?.into();
        let listing = Operation::Range(Range { at: self.listed_revision, part: Part::Keys, ..Range::new(keys) });
        let side = if self.scope.is_some() { Side::Cluster } else { Side::Source };
        Some((side, encode_list(&[listing]).into()))
    }

    /// Processes the reply to the last read. Returns the plan's next [`Step`]s as an encoded list, which may be empty.
    pub fn on_reply(&mut self, revision: Revision, reply: &Bytes) -> Result<Bytes, ReplyError> {
        let steps = match &mut self.comparison {
            None => return self.on_listing(reply).map(|()| Bytes::new()),
            Some(Comparison::Archive(merge)) => merge.on_reply(revision, reply)?,
            Some(Comparison::History(planner)) => {
                let steps = planner.on_reply(revision, reply)?;
                self.scope = Some(planner.scope());
                steps
            }
        };
        if self.comparison_request().is_none() {
            self.comparison = None;
        }
        Ok(self.select_steps(List::new(&steps)))
    }

    /// The positions of the patterns that select no key of the earlier state, and no key that the complete plan lists
    /// as newer.
    pub fn unmatched_patterns(&self) -> impl Iterator<Item = usize> {
        self.selection.unmatched()
    }

    /// The writes of the complete plan.
    pub fn into_write_order(self) -> WriteOrder {
        WriteOrder::new(self.writes)
    }

    fn comparison_request(&self) -> Option<(Side, Bytes)> {
        match self.comparison.as_ref()? {
            Comparison::History(planner) => Some((Side::Cluster, planner.request()?)),
            Comparison::Archive(merge) => merge.request(),
        }
    }

    fn on_listing(&mut self, reply: &Bytes) -> Result<(), ReplyError> {
        let page = match Reply::only_outcome(reply) {
            Ok(OperationReply::Found(page)) => page,
            // The history can revert the changes of its oldest revision, but it rejects a read of the state before
            // them. The state after them is close enough: it only lacks the keys that this one revision has deleted.
            Err(ReplyError::Rejected(ExecutionError::Compacted(oldest)))
                if self.scope.is_some_and(|scope| scope.first == oldest) && self.listed_revision < oldest =>
            {
                self.listed_revision = oldest;
                return Ok(());
            }
            other => return Err(other.err().unwrap_or(ReplyError::Unexpected)),
        };
        let mut rest = self.unlisted.pop();
        let covered = take_covered(&mut rest, &page).ok_or(ReplyError::Unexpected)?;
        self.unlisted.extend(rest);
        self.listed_keys.clear();
        for pair in page.pairs.items() {
            // The listing may be that of the revision after the earlier state, as explained above.
            let is_newer = self.scope.is_some_and(|scope| pair.metadata.created >= scope.first);
            if !is_newer && self.selection.record(pair.key) {
                self.listed_keys.insert(pair.key.to_vec(), pair.metadata.created);
            }
        }
        self.comparison = match self.scope {
            Some(scope) => Some(Comparison::History(Planner::new((&covered).into(), scope))),
            None => {
                // A merge downloads every value in its range. If newer keys do not matter, it can skip most of them.
                let range = if self.options.missing_only { self.range_of_listed_keys() } else { Some(covered) };
                let with_leases = self.options.with_leases;
                range.map(|range| Comparison::Archive(Merge::new((&range).into(), Revision(0), with_leases)))
            }
        };
        Ok(())
    }

    fn range_of_listed_keys(&self) -> Option<KeyRange> {
        let (first, _) = self.listed_keys.first_key_value()?;
        let (last, _) = self.listed_keys.last_key_value()?;
        Some(KeyRange { first: first.clone(), ..Keys::One(last).into() })
    }

    /// Encodes those of `steps` that belong to the revert, and records the writes among them.
    fn select_steps(&mut self, steps: List<'_, Step<'_>>) -> Bytes {
        let mut page = Vec::new();
        for mut step in steps.items() {
            if self.options.missing_only && step.wanted.is_none() || !self.selection.record(step.key) {
                continue;
            }
            if self.options.missing_only && step.replaced.is_some() {
                step.action = Action::Exists;
            }
            let start = self.plan_bytes + page.len();
            step.encode(&mut page);
            if step.action.writes() {
                let created = step.wanted.map(|_| self.listed_keys.get(step.key).copied().unwrap_or_default());
                self.writes.push(PlannedWrite { location: start..self.plan_bytes + page.len(), created });
            }
        }
        self.plan_bytes += page.len();
        page.into()
    }
}
