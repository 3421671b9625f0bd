//! Clients that run [undo](iosdb_store::undo) between their random requests, and the oracle `undo`.
//!
//! The oracle looks at the model's list of changes, not at the undo's plan. Each write of an undo must restore the
//! state that the key had before the undone revisions, and must not overwrite a change made after those revisions. Both
//! rules also hold if a delayed copy of the undo's request is executed.

use super::World;
use crate::{
    coverage::Mark,
    oracle::Oracle,
    store_model::{Change, StoreModel, random_key},
    subject::Random,
};
use bytes::Bytes;
use iosdb_core::{
    LeaseId, Revision,
    client::{Outcome, WhyNotDone},
};
use iosdb_store::{
    Keys, Operation, encode_list,
    locks::{LeaseCursor, LeaseQuery},
    undo::{Action, Applier, Planner, Scope, Step},
};

/// A client sends at most this many requests as part of undos, in addition to its ordinary random requests.
const REQUESTS_MAX: u64 = 40;

#[derive(Clone, Debug, Default)]
pub struct UndoClient {
    pub request_count: u64,
    undo: Option<Undo>,
}

#[derive(Clone, Debug)]
struct Undo {
    planner: Planner,
    applier: Applier,
    /// The undo waits for the outcome of the client's request with this number.
    awaited_request: u64,
}

impl UndoClient {
    /// Whether an undo is in progress. The client then sends its next request without a pause.
    pub fn is_busy(&self) -> bool {
        self.undo.is_some() && self.request_count < REQUESTS_MAX
    }
}

impl Undo {
    /// Draws an undo of some of the latest changes of `keys`. `None` if these keys have no changes.
    fn draw(random: &mut Random, model: &StoreModel, keys: Keys<'_>) -> Option<Self> {
        let end = model.state().revision.next();
        let recent = model.changes_in(Revision(0), end).iter().rev().filter(|it| keys.contains(&it.after.key));
        let first = recent.take(1 + random.below(6) as usize).last()?.revision;
        let last = *random.pick(&[first, first, Revision(first.0.midpoint(end.0)), Revision(0)]);
        let scope = Scope { first, last, deletions_only: random.below(4) == 0, with_leases: random.below(2) == 0 };
        Some(Self { planner: Planner::new(keys, scope), applier: Applier::new(&Bytes::new()), awaited_request: 0 })
    }

    /// Builds an interfering request, which changes a key that the undo is about to write.
    fn interference(&self, random: &mut Random) -> Option<Bytes> {
        self.applier.request()?;
        let key = self.applier.steps().find(|step| step.action.writes())?.key;
        let operations = [Operation::AllowRewrites, Operation::put(key, b"newer"), Operation::delete(key)];
        Some(encode_list(&operations[..2 + random.below(2) as usize]).into())
    }
}

impl World {
    /// Draws the client's request with this number: a step of an undo, a write that interferes with an undo, or a
    /// listing of leases. `None` if the client should send an ordinary random request.
    pub(super) fn next_undo_request(&mut self, client_id: u8, number: u64) -> Option<Bytes> {
        let mut random = Random::new(self.choose, client_id, !(number as u32));
        let client = &mut self.clients[usize::from(client_id)].undo_client;
        if client.request_count == REQUESTS_MAX {
            return None;
        }
        let keys = Keys::From(random_key(random.below(3)));
        if client.undo.is_none() && random.below(5) == 0 {
            client.undo = Undo::draw(&mut random, &self.model_check.model, keys);
        }
        let Some(undo) = &mut client.undo else {
            let locks = *random.pick(&[None, Some(Keys::ALL), Some(Keys::ALL), Some(keys)]);
            let from = LeaseCursor { lease: *random.pick(&[0, 0, 0, 1 << 59].map(LeaseId)), key: keys.first() };
            let listing = Operation::DescribeLeases(LeaseQuery { locks, from });
            return (random.below(16) == 0).then(|| encode_list(&[listing]).into());
        };
        client.request_count += 1;
        if let Some(request) = undo.interference(&mut random).filter(|_| random.below(4) == 0) {
            return Some(request);
        }
        let Some((_, request)) = undo.applier.request() else {
            undo.awaited_request = number;
            return undo.planner.request();
        };
        // Timeouts alone would rarely make the undo resend a request, so the client also ignores one outcome in six.
        if random.below(6) > 0 {
            undo.awaited_request = number;
        }
        if self.model_check.undo_scopes.insert(request.clone(), undo.planner.scope()).is_some() {
            self.outcome.marks.insert(Mark::UndoRepeated);
        }
        Some(request)
    }

    pub(super) fn on_undo_outcome(&mut self, client_id: u8, number: u64, outcome: &Outcome) {
        let slot = &mut self.clients[usize::from(client_id)].undo_client.undo;
        let Some(mut undo) = slot.take_if(|undo| undo.awaited_request == number) else { return };
        let is_applying = undo.applier.request().is_some();
        let result = match outcome {
            Outcome::Done { revision, reply } if is_applying => undo.applier.on_reply(*revision, reply),
            Outcome::Done { revision, reply } => {
                undo.planner.on_reply(*revision, reply).map(|page| undo.applier = Applier::new(&page))
            }
            Outcome::NotDone { why: WhyNotDone::Refused(_) } => return,
            Outcome::NotDone { .. } | Outcome::Unknown { .. } => Ok(()),
        };
        let is_page_done = undo.applier.request().is_none();
        if is_applying && is_page_done {
            self.outcome.marks.insert(Mark::UndoApplied);
            undo.applier.steps().for_each(|step| self.check_reported_step(step, undo.planner.scope()));
        }
        if result.is_ok() && (!is_page_done || undo.planner.cursor().is_some()) {
            self.clients[usize::from(client_id)].undo_client.undo = Some(undo);
        }
    }

    /// Checks that the action which an undo reports for one key agrees with the model's later changes of that key.
    fn check_reported_step(&mut self, step: Step<'_>, scope: Scope) {
        let newer = self.model_check.model.changes_in(scope.last.next(), Revision(u64::MAX));
        let mut newer = newer.iter().filter(|change| change.after.key == step.key);
        let is_report_correct = match step.action {
            Action::Restore | Action::Delete => {
                newer.any(|change| content_after(change) == step.wanted.map(|it| (it.value, it.lease)))
            }
            Action::Conflict => {
                if step.changed <= scope.last {
                    self.outcome.marks.insert(Mark::UndoConflict);
                }
                newer.next().is_some()
            }
            _ => return,
        };
        self.outcome.checks.count(Oracle::Undo);
        if !is_report_correct {
            let (action, key) = (step.action.name(), step.key.escape_ascii());
            self.report_violation(Oracle::Undo, format!("an undo reports {action} for \"{key}\", which is not true"));
        }
    }
}

fn content_after(change: &Change) -> Option<(&[u8], LeaseId)> {
    (!change.deleted).then_some((&change.after.value[..], change.after.metadata.lease))
}

/// Checks the writes of an undo request that the model has just executed. Before that request, the model was at
/// `revision`, and the store's history began at `oldest`.
pub fn check_writes(model: &StoreModel, scope: Scope, (oldest, revision): (Revision, Revision)) -> Result<(), String> {
    for write in model.changes_in(revision.next(), Revision(u64::MAX)) {
        let earlier = model.changes_in(Revision(0), write.revision).iter();
        let earlier: Vec<&Change> = earlier.filter(|change| change.after.key == write.after.key).collect();
        let last_change_until = |end: Revision| earlier.iter().copied().rfind(|change| change.revision <= end);
        let fail = |what: &str| Err(format!("an undo {what}: \"{}\", {scope:?}", write.after.key.escape_ascii()));
        // The store cannot know of a key that was deleted before the oldest revision in the history.
        if earlier.last().is_some_and(|it| it.revision > scope.last && !(it.deleted && it.revision < oldest)) {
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
    fn wrong_writes_of_an_undo_are_reported() {
        let check = |lines: &[&str]| {
            let mut model = StoreModel::default();
            for line in ["put a 1", "delete a"].iter().chain(lines) {
                model.write(Index(1), 0, &iosdb_store::text::parse_line(line).unwrap().1);
            }
            let scope = Scope { last: Revision(3), ..Scope::after(Revision(2), false) };
            check_writes(&model, scope, (Revision(0), Revision(model.state().revision.0 - 1)))
        };
        assert_eq!(check(&["put a 1"]), Ok(()));
        assert!(check(&["put a 2"]).unwrap_err().contains("earlier state"));
        assert!(check(&["put b 1"]).unwrap_err().contains("have not changed"));
        assert!(check(&["put a 2", "delete a", "put a 1"]).unwrap_err().contains("newer change"));
    }
}
