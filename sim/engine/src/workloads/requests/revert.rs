//! Generates reverts of several patterns, as `ios revert` makes them, and checks their plans against the model.

use super::undo_oracle::content_after;
use crate::{
    store_model::{Change, KeyGroup, StoreModel},
    system_under_test::Random,
};
use bytes::Bytes;
use iosdb_core::Revision;
use iosdb_store::{
    List, ReplyError,
    undo::{EarlierState, Pattern, PlannedWrite, RevertOptions, RevertPlanner, Scope, Selection, Step},
};
use std::collections::VecDeque;

/// The arguments of a revert, in a form that the oracle can evaluate without the code under test.
#[derive(Clone, Copy, Debug)]
struct Arguments {
    prefix: &'static [u8],
    key: &'static [u8],
    /// The text before the wildcard of a pattern.
    pattern_start: &'static [u8],
    /// The byte after that wildcard.
    pattern_end: u8,
    excluded_prefix: &'static [u8],
    missing_only: bool,
}

impl Arguments {
    fn selects(&self, key: &[u8]) -> bool {
        let matches_pattern = key.strip_prefix(self.pattern_start).is_some_and(|rest| rest.contains(&self.pattern_end));
        (key.starts_with(self.prefix) || key == self.key || matches_pattern) && !key.starts_with(self.excluded_prefix)
    }

    fn selection(&self) -> Selection {
        let pattern = [self.pattern_start, b"*", &[self.pattern_end]].concat();
        let pattern = Pattern::parse(&pattern).expect("no key has a backslash");
        let included = vec![Pattern::prefix(self.prefix), Pattern::key(self.key), pattern];
        Selection::new(included, vec![Pattern::prefix(self.excluded_prefix)])
    }
}

fn pick_key(random: &mut Random, keys: &[&'static [u8]]) -> &'static [u8] {
    keys[random.below(keys.len() as u64) as usize]
}

#[derive(Clone, Debug)]
pub struct Revert {
    arguments: Arguments,
    planner: RevertPlanner,
    /// The encoded steps so far.
    plan: Vec<u8>,
    /// The encoded steps of each transaction that has not begun yet. Empty until the plan is complete.
    transactions: VecDeque<Bytes>,
    pub writes_per_transaction: usize,
}

impl Revert {
    /// Generates a revert of some keys of `group` to the state before the revision `first`.
    pub fn generate(random: &mut Random, group: KeyGroup, first: Revision) -> Self {
        let first_key = group.keys[0];
        let arguments = Arguments {
            prefix: pick_key(random, group.keys),
            key: pick_key(random, group.keys),
            // All keys of a group begin with this text.
            pattern_start: &first_key[..(first_key.len() - 1).max(1)],
            pattern_end: *pick_key(random, group.keys).last().expect("no key is empty"),
            excluded_prefix: pick_key(random, &group.keys[1..]),
            missing_only: random.below(2) == 0,
        };
        let options = RevertOptions { missing_only: arguments.missing_only, with_leases: random.below(2) == 0 };
        let planner = RevertPlanner::new(arguments.selection(), EarlierState::History(Revision(first.0 - 1)), options);
        Self { arguments, planner, plan: Vec::new(), transactions: VecDeque::new(), writes_per_transaction: 2 }
    }

    pub fn scope(&self) -> Scope {
        self.planner.scope().expect("the plan comes from the history")
    }

    /// The next read for the plan, or `None` if the plan is complete.
    pub fn request(&self) -> Option<Bytes> {
        self.planner.request().map(|(_, request)| request)
    }

    pub fn on_reply(&mut self, revision: Revision, reply: &Bytes) -> Result<(), ReplyError> {
        self.plan.extend(self.planner.on_reply(revision, reply)?);
        if self.planner.request().is_none() {
            // Simulated plans would always fit into one transaction. Several small ones allow faults between them.
            let order = self.planner.clone().into_write_order();
            let step_bytes = |write: &PlannedWrite| &self.plan[write.location.clone()];
            let transactions = order.batches().into_iter().flat_map(|batch| batch.chunks(self.writes_per_transaction));
            self.transactions =
                transactions.map(|writes| writes.iter().flat_map(step_bytes).copied().collect()).collect();
        }
        Ok(())
    }

    pub fn next_transaction(&mut self) -> Option<Bytes> {
        self.transactions.pop_front()
    }

    /// Checks the complete plan, before its first transaction has begun.
    pub fn check_plan(&self, model: &StoreModel) -> Result<(), String> {
        let scope = self.scope();
        let changes = model.changes_in(Revision(0), Revision(u64::MAX));
        let last_change_before = |key: &[u8], end: Revision| -> Option<&Change> {
            changes.iter().rfind(|change| change.revision < end && change.after.key == key)
        };
        let fail = |problem: &str, key: &[u8]| Err(format!("a revert {problem}: \"{}\"", key.escape_ascii()));

        let steps: Vec<Step<'_>> = List::new(&self.plan).items().collect();
        for change in model.changes_in(scope.first, scope.last.next()) {
            let key = &change.after.key[..];
            let is_latest = last_change_before(key, Revision(u64::MAX)).is_some_and(|last| std::ptr::eq(last, change));
            let wanted = last_change_before(key, scope.first).and_then(content_after);
            let needs_step = wanted != content_after(change) && (wanted.is_some() || !self.arguments.missing_only);
            if is_latest && needs_step && self.arguments.selects(key) && steps.iter().all(|step| step.key != key) {
                return fail("overlooks a selected key", key);
            }
        }

        let writes: Vec<Step<'_>> = self.transactions.iter().flat_map(|steps| List::new(steps).items()).collect();
        if let Some(step) = steps.iter().find(|step| step.action.writes() && !writes.contains(step)) {
            return fail("has no transaction for a planned write", step.key);
        }
        // Once the earlier state is compacted, the planner cannot see the keys that `scope.first` has replaced.
        let is_creation_known = model.state().oldest < scope.first;
        let mut previous_creation = Revision(0);
        for step in writes {
            if !self.arguments.selects(step.key) {
                return fail("writes a key that is not selected", step.key);
            }
            if self.arguments.missing_only && step.replaced.is_some() {
                return fail("of missing keys writes an existing key", step.key);
            }
            let earlier = last_change_before(step.key, scope.first).filter(|change| !change.deleted);
            // Deletions come first.
            let creation = earlier.map_or(Revision(0), |change| change.after.metadata.created);
            if is_creation_known && creation < previous_creation {
                return fail("does not write in the order of creation", step.key);
            }
            previous_creation = creation;
        }
        Ok(())
    }
}
