//! The oracle `undo`, which checks the writes and reports of an undo.
//!
//! The oracle looks at the model's list of changes, not at the undo's plan. Each write of an undo must restore the
//! state that the key had before the undone revisions, and must not overwrite a change made after those revisions. Both
//! rules also hold if a delayed copy of the undo's request is executed.

use super::revert::Revert;
use crate::{
    coverage::{CoveragePoint, sometimes},
    describe::format_for_violation,
    oracle::Oracle,
    oracles::{Event, Kind, Verdict, model_check::Execution},
    store_model::{Change, StoreModel},
};
use bytes::Bytes;
use iosdb_core::{LeaseId, Revision};
use iosdb_store::{
    Keys, List,
    undo::{Action, Scope, Step},
};
use std::collections::BTreeMap;

/// The keys that an undo is asked to revert, and the keys in the pages of its plan so far.
#[derive(Clone, Debug)]
pub struct PagedPlan {
    keys: Keys<'static>,
    planned_keys: Vec<Vec<u8>>,
}

impl PagedPlan {
    pub fn new(keys: Keys<'static>) -> Self {
        Self { keys, planned_keys: Vec::new() }
    }

    pub fn add_page(&mut self, steps: &[u8]) {
        self.planned_keys.extend(List::<Step<'_>>::new(steps).items().map(|step| step.key.to_vec()));
    }

    /// Checks that the complete plan has no key outside its range, and every key that only the undone revisions have
    /// changed.
    fn check(&self, model: &StoreModel, scope: Scope) -> Result<(), String> {
        if let Some(key) = self.planned_keys.iter().find(|key| !self.keys.contains(key)) {
            return Err(format!("an undo plans a key outside its range: \"{}\"", key.escape_ascii()));
        }
        let changes = model.changes_in(Revision(0), Revision(u64::MAX));
        for change in model.changes_in(scope.first, scope.last.next()) {
            let key = &change.after.key;
            let mut key_changes = changes.iter().filter(|other| other.after.key == *key);
            let is_latest = key_changes.clone().next_back().is_some_and(|last| std::ptr::eq(last, change));
            let first = if scope.deletions_only { change.revision } else { scope.first };
            let wanted = key_changes.rfind(|earlier| earlier.revision < first).and_then(content_after);
            let needs_step = wanted != content_after(change) && (change.deleted || !scope.deletions_only);
            if is_latest && needs_step && self.keys.contains(key) && !self.planned_keys.contains(key) {
                return Err(format!("an undo overlooks a key in its range: \"{}\"", key.escape_ascii()));
            }
        }
        Ok(())
    }
}

#[derive(Default)]
pub struct UndoCheck {
    /// For the payload of each request that belongs to an undo: the scope of that undo.
    scopes: BTreeMap<Bytes, Scope>,
}

impl UndoCheck {
    /// Records that a client sends a request of an undo.
    pub fn on_request(&mut self, event: &Event<'_>, request: &Bytes, scope: Scope) -> Verdict {
        let is_repeated = self.scopes.insert(request.clone(), scope).is_some();
        sometimes!(event.tally(), UndoRepeated, is_repeated);
        Ok(())
    }

    pub fn observe(&mut self, event: &Event<'_>) -> Verdict {
        let Kind::Stepped { .. } = event.kind else { return Ok(()) };
        for execution in &event.model().executions {
            let Some(scope) = self.scopes.get(&execution.request) else { continue };
            check_writes(&event.model().model, *scope, execution)
                .or_else(|text| event.violation(Oracle::Undo, text))?;
        }
        Ok(())
    }

    /// Checks the plan of a revert, when that plan is complete.
    pub fn check_revert_plan(&self, event: &Event<'_>, revert: &Revert) -> Verdict {
        event.count_check(Oracle::Undo);
        revert.check_plan(&event.model().model).or_else(|text| event.violation(Oracle::Undo, text))
    }

    /// Checks the plan of an undo, when its last page has arrived.
    pub fn check_paged_plan(&self, event: &Event<'_>, plan: &PagedPlan, scope: Scope) -> Verdict {
        event.count_check(Oracle::Undo);
        plan.check(&event.model().model, scope).or_else(|text| event.violation(Oracle::Undo, text))
    }

    /// Checks that the action which an undo reports for one key agrees with the model's later changes of that key.
    pub fn check_reported_step(&self, event: &Event<'_>, step: &Step<'_>, scope: Scope) -> Verdict {
        let newer = event.model().model.changes_in(scope.last.next(), Revision(u64::MAX));
        let mut newer = newer.iter().filter(|change| change.after.key == step.key);
        let is_report_correct = match step.action {
            Action::Restore | Action::Delete => {
                newer.any(|change| content_after(change) == step.wanted.map(|wanted| (wanted.value, wanted.lease)))
            }
            Action::Conflict => {
                if step.changed <= scope.last {
                    event.tally().coverage.insert(CoveragePoint::UndoConflict);
                }
                newer.next().is_some()
            }
            _ => return Ok(()),
        };
        event.count_check(Oracle::Undo);
        if !is_report_correct {
            let action = step.action.name();
            let key = step.key.escape_ascii();
            return event.violation(Oracle::Undo, format!("an undo reports {action} for \"{key}\", which is not true"));
        }
        Ok(())
    }
}

pub fn content_after(change: &Change) -> Option<(&[u8], LeaseId)> {
    (!change.deleted).then_some((&change.after.value[..], change.after.metadata.lease))
}

/// Checks the writes of an undo request that the model has just executed.
fn check_writes(
    model: &StoreModel,
    scope: Scope,
    &Execution { oldest, before, after, .. }: &Execution,
) -> Result<(), String> {
    for write in model.changes_in(before.next(), after.next()) {
        let earlier = model.changes_in(Revision(0), write.revision).iter();
        let earlier: Vec<&Change> = earlier.filter(|change| change.after.key == write.after.key).collect();
        let last_change_until = |end: Revision| earlier.iter().copied().rfind(|change| change.revision <= end);
        let fail = |problem: &str| {
            Err(format!("an undo {problem}: \"{}\", {}", write.after.key.escape_ascii(), format_for_violation(&scope)))
        };
        // The store cannot know of a key that was deleted before the oldest revision in the history.
        if earlier
            .last()
            .is_some_and(|change| change.revision > scope.last && !(change.deleted && change.revision < oldest))
        {
            return fail("overwrites a newer change");
        }
        let Some(undone) = last_change_until(scope.last).filter(|change| change.revision >= scope.first) else {
            return fail("writes a key that the undone revisions have not changed");
        };
        let first = if scope.deletions_only { undone.revision } else { scope.first };
        if content_after(write) != last_change_until(Revision(first.0 - 1)).and_then(content_after) {
            return fail("does not restore the key's earlier state");
        }
        if !scope.with_leases && [write, undone].iter().any(|change| change.after.metadata.lease != LeaseId::NONE) {
            return fail("writes a key that has or had a lease");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use iosdb_core::Index;

    #[test]
    fn a_plan_must_cover_exactly_its_range() {
        let mut model = StoreModel::default();
        for line in ["put a 1", "put b 1", "put c 1"] {
            model.write(Index(1), 0, &iosdb_store::text::parse_line(line).unwrap().1);
        }
        let scope = Scope { last: Revision(4), ..Scope::after(Revision(1), false) };
        let check = |planned: &str| {
            let planned_keys = planned.bytes().map(|key| vec![key]).collect();
            PagedPlan { keys: Keys::Between(b"a", b"c"), planned_keys }.check(&model, scope)
        };
        assert_eq!(check("ab"), Ok(()));
        assert!(check("a").unwrap_err().contains("overlooks"));
        assert!(check("abc").unwrap_err().contains("outside its range"));
    }

    #[test]
    fn wrong_writes_of_an_undo_are_reported() {
        let check = |lines: &[&str]| {
            let mut model = StoreModel::default();
            for line in ["put a 1", "delete a"].iter().chain(lines) {
                model.write(Index(1), 0, &iosdb_store::text::parse_line(line).unwrap().1);
            }
            let scope = Scope { last: Revision(3), ..Scope::after(Revision(2), false) };
            let after = model.state().revision;
            let execution = Execution {
                key: (iosdb_core::SessionId { index: Index(1), position: 0 }, iosdb_core::Sequence(1)),
                request: Bytes::new(),
                oldest: Revision(0),
                before: Revision(after.0 - 1),
                after,
            };
            check_writes(&model, scope, &execution)
        };
        assert_eq!(check(&["put a 1"]), Ok(()));
        assert!(check(&["put a 2"]).unwrap_err().contains("earlier state"));
        assert!(check(&["put b 1"]).unwrap_err().contains("have not changed"));
        assert!(check(&["put a 2", "delete a", "put a 1"]).unwrap_err().contains("newer change"));
    }
}
