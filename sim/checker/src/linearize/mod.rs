//! Decides whether a history is linearizable: whether every operation can have taken effect at a single point in time
//! between its beginning and its end.
//!
//! There are several layers, from cheap to expensive. Each finds either a valid *order* of operations, or operations
//! that fit into no order:
//!
//! | layer | requires | cost |
//! | --- | --- | --- |
//! | [`reported_order`] | the order of execution, as reported by the cluster | one pass |
//! | [`revision`] | a revision in every reply | one pass, plus a search over writes with unknown outcomes |
//! | zones | a single key that is only read and written, with unique values | one sort |
//! | search | nothing | exponential in the worst case, with limits on steps and memory |
//! | [`naive`] | nothing | exponential; for about twenty operations, and as a reference for the others |
//!
//! For the zones and search layers, a history is divided into independent components with as few keys as possible.
//! Each component is checked separately ([`blackbox`]).
//!
//! When a layer accepts a history, its result is verified: [`certify`] replays the layer's order on the model, and
//! checks that the order agrees with the recorded outcomes and with real time. A rejection lists a few operations that
//! contradict each other. If the rejection comes from the zones or search layer, the list is shrunk, and the naive
//! layer then confirms the contradiction. The verdict is *unknown* if every applicable layer has used up its budget.
//!
//! An operation that is *done* took effect between its beginning and its end. A write with an *unknown* outcome takes
//! effect at any time after its beginning, or never; a read with an unknown outcome is ignored. An operation that is
//! *not done* never takes effect, so any visible effect of it is an error.
//!
//! A *stale* read is allowed to take effect at any time before its end, even before its beginning. So its reply must
//! come from a state that existed before the read ended.

pub mod blackbox;
mod component;
mod contradiction;
mod demand;
pub mod model;
mod naive;
pub mod picture;
mod revision;
mod search;
mod space;
#[cfg(test)]
mod layers;
#[cfg(test)]
mod tests;
mod unseen;
mod values;
mod visited;
mod reported_order;
mod zones;

use crate::history::{CommandReply, History, Operation, Outcome, StoreCommand};
use model::{Change, Store, replies_match};
use std::{collections::BTreeSet, fmt};

/// The result of a check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Linearizable. Replaying this order of operations, given by their numbers, reproduces all replies. Operations not
    /// in the order never took effect.
    Ok {
        layer: Layer,
        order: Vec<usize>,
    },
    Illegal(Illegal),
    Unknown {
        reason: String,
    },
}

/// The layer that found the result.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Layer {
    /// Replay of the reported order of execution.
    ReportedOrder,
    /// Order by revisions.
    Revision,
    /// The zones algorithm, for a single key whose written values are unique.
    Zones,
    Search,
    Naive,
}

/// Operations that cannot be ordered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Illegal {
    /// The numbers of a few operations that contradict each other.
    pub operations: Vec<usize>,
    /// The reason in one sentence.
    pub reason: String,
    pub layer: Layer,
}

impl fmt::Display for Layer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Layer::ReportedOrder => "witness",
            Layer::Revision => "revision",
            Layer::Zones => "zones",
            Layer::Search => "search",
            Layer::Naive => "naive",
        })
    }
}

impl Verdict {
    /// Whether the history is certainly linearizable.
    pub fn is_ok(&self) -> bool {
        matches!(self, Verdict::Ok { .. })
    }
}

impl Illegal {
    /// The reason, followed by the operations involved.
    pub fn describe(&self, history: &History) -> String {
        let mut text = self.reason.clone();
        for id in &self.operations {
            text.push_str(&format!("\n  {id}: {}", OperationDisplay(&history.operations()[*id])));
        }
        text
    }
}

struct OperationDisplay<'a>(&'a Operation);

impl fmt::Display for OperationDisplay<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Operation { process, request, stale, began, ended, outcome } = self.0;
        let staleness = if *stale { " as a stale read" } else { "" };
        let request_label = picture::full_label(request, &[]);
        write!(f, "process {process} asks `{request_label}`{staleness} at event {}", began.event)?;
        match outcome {
            Outcome::Done { revision, answers: replies } => {
                write!(f, ", answered `{}`", picture::full_label(request, replies))
                    .and_then(|()| revision.map_or(Ok(()), |revision| write!(f, " of revision {revision}")))?
            }
            Outcome::NotDone => f.write_str(", not done")?,
            Outcome::Unknown => f.write_str(", outcome unknown")?,
        }
        ended.map_or(Ok(()), |ended| write!(f, " at event {}", ended.event))
    }
}

/// Checks a history and reduces any contradiction to a few operations.
pub fn check(history: &History) -> Verdict {
    match decide(history) {
        Verdict::Illegal(illegal) => Verdict::Illegal(shrink_contradiction(history, illegal)),
        verdict => verdict,
    }
}

/// Reduces a contradiction found by [`decide`] to a few operations and confirms it.
pub fn shrink_contradiction(history: &History, illegal: Illegal) -> Illegal {
    match illegal.layer {
        Layer::Zones | Layer::Search => contradiction::shrink(history, &illegal.operations, illegal.layer),
        Layer::ReportedOrder | Layer::Revision | Layer::Naive => illegal,
    }
}

/// Like [`check`], but does not reduce a contradiction: a rejection may only show where the search got stuck.
pub fn decide(history: &History) -> Verdict {
    let undecided_reason = match revision::order(history) {
        Ok(order) => return certified_verdict(history, Layer::Revision, order),
        Err(revision::OrderError::Illegal(illegal)) => return Verdict::Illegal(illegal),
        Err(revision::OrderError::Undecided(reason)) => reason,
    };
    match blackbox::order(history, blackbox::Method::Any, u64::MAX) {
        Ok((order, used_search)) => {
            let layer = if used_search { Layer::Search } else { Layer::Zones };
            match certify(history, &order) {
                Ok(()) => Verdict::Ok { layer, order },
                // The zones and search layers ignore revisions, so their order might be wrong if the history contains
                // revisions.
                Err(_) if has_revisions(history) => Verdict::Unknown { reason: undecided_reason },
                Err(illegal) => {
                    panic!("the {layer} layer gave an order that does not replay: {}", illegal.describe(history))
                }
            }
        }
        Err(blackbox::OrderError::Illegal(operations, layer)) => {
            Verdict::Illegal(contradiction_where_stuck(operations, layer))
        }
        Err(blackbox::OrderError::Undecided(reason)) => {
            Verdict::Unknown { reason: format!("{undecided_reason}; {reason}") }
        }
    }
}

/// Checks a history by the search alone, with at most `steps` search steps for each group of keys. The search ignores
/// revisions, so its order may contradict them.
pub fn search(history: &History, steps: u64) -> Verdict {
    match blackbox::order(history, blackbox::Method::Search, steps) {
        Ok((order, _)) => Verdict::Ok { layer: Layer::Search, order },
        Err(blackbox::OrderError::Illegal(operations, layer)) => {
            Verdict::Illegal(shrink_contradiction(history, contradiction_where_stuck(operations, layer)))
        }
        Err(blackbox::OrderError::Undecided(reason)) => Verdict::Unknown { reason },
    }
}

fn contradiction_where_stuck(operations: Vec<usize>, layer: Layer) -> Illegal {
    Illegal { operations, reason: "every order gets stuck at the end of the last of these operations".into(), layer }
}

/// Whether any reply contains a revision.
fn has_revisions(history: &History) -> bool {
    history.operations().iter().any(|operation| matches!(operation.outcome, Outcome::Done { revision: Some(_), .. }))
}

/// Checks a history with the help of `executed`, the operation numbers in the order of their execution by the cluster.
/// If that order does not replay, the history is checked without the hint, because another order may still be valid.
pub fn check_with_linearization_order(history: &History, executed: &[usize]) -> Verdict {
    // Fast path: if every operation was executed through the log, `executed` is already a complete order.
    if executed.len() == history.operations().len() && certify(history, executed).is_ok() {
        return Verdict::Ok { layer: Layer::ReportedOrder, order: executed.to_vec() };
    }
    let order = reported_order::order(history, executed);
    if certify(history, &order).is_ok() {
        return Verdict::Ok { layer: Layer::ReportedOrder, order };
    }
    check(history)
}

/// Replays the order found by a layer and returns the verdict. Panics if the order does not replay.
fn certified_verdict(history: &History, layer: Layer, order: Vec<usize>) -> Verdict {
    match certify(history, &order) {
        Ok(()) => Verdict::Ok { layer, order },
        Err(illegal) => panic!("the {layer} layer gave an order that does not replay: {}", illegal.describe(history)),
    }
}

/// Checks that `order` is a linearization: it contains every *done* operation and no *not done* operation, the model
/// gives the recorded replies, and A comes before B whenever A ended before B began.
pub fn certify(history: &History, order: &[usize]) -> Result<(), Illegal> {
    let operations = history.operations();
    let mut replay = Replay::new(history);
    let mut is_in_order = vec![false; operations.len()];
    // Of the operations replayed so far, the one that began last.
    let mut last_begun: Option<usize> = None;
    for (position, &id) in order.iter().enumerate() {
        let operation = &operations[id];
        if std::mem::replace(&mut is_in_order[id], true) {
            return Err(Illegal {
                operations: vec![id],
                reason: "an operation takes effect twice".into(),
                layer: Layer::ReportedOrder,
            });
        }
        if operation.outcome == Outcome::NotDone {
            return Err(Illegal {
                operations: vec![id],
                reason: "an operation that is not done takes effect".into(),
                layer: Layer::ReportedOrder,
            });
        }
        if let Some(before) = last_begun.filter(|before| operations[*before].earliest() > operation.deadline()) {
            return Err(Illegal {
                operations: vec![before, id],
                reason: REAL_TIME_VIOLATION.into(),
                layer: Layer::ReportedOrder,
            });
        }
        if last_begun.is_none_or(|before| operations[before].earliest() < operation.earliest()) {
            last_begun = Some(id);
        }
        replay.step(id).map_err(|mismatch| mismatch.explain(history, &order[..position]))?;
    }
    let missing_from_order =
        (0..operations.len()).find(|id| !is_in_order[*id] && matches!(operations[*id].outcome, Outcome::Done { .. }));
    match missing_from_order {
        Some(id) => Err(Illegal {
            operations: vec![id],
            reason: "an operation that is done is not in the order".into(),
            layer: Layer::ReportedOrder,
        }),
        None => Ok(()),
    }
}

/// The explanation given when an order violates real time.
const REAL_TIME_VIOLATION: &str = "the second took effect after the first, yet ended before the first began";

/// Executes operations on the model and compares the replies.
struct Replay<'a> {
    history: &'a History,
    store: Store,
    replies: Vec<CommandReply>,
    undo: Vec<Change>,
    /// The number of operations executed, including undone ones.
    steps: u64,
}

/// A point to which a replay can return.
#[derive(Clone, Copy, Debug)]
struct Savepoint {
    /// The length of the undo log.
    changes: usize,
    revision: u64,
}

/// An operation whose outcome differs from the model's, with the revision and the replies that the model gives.
#[derive(Clone, Debug)]
struct Mismatch {
    id: usize,
    revision: u64,
    replies: Vec<CommandReply>,
}

impl<'a> Replay<'a> {
    fn new(history: &'a History) -> Self {
        Self {
            history,
            store: Store::with_initial_keys(history.initial()),
            replies: Vec::new(),
            undo: Vec::new(),
            steps: 0,
        }
    }

    fn savepoint(&self) -> Savepoint {
        Savepoint { changes: self.undo.len(), revision: self.store.revision() }
    }

    fn roll_back_to(&mut self, savepoint: Savepoint) {
        self.store.revert(&mut self.undo, savepoint.changes, savepoint.revision);
    }

    /// Executes an operation. Its changes remain even if the replies do not match.
    fn step(&mut self, id: usize) -> Result<(), Mismatch> {
        let operation = &self.history.operations()[id];
        self.steps += 1;
        self.store.perform(&operation.request, &mut self.replies, &mut self.undo);
        let is_match = match &operation.outcome {
            Outcome::Done { revision, answers: recorded } => {
                revision.is_none_or(|revision| revision == self.store.revision())
                    && replies_match(&self.replies, recorded, revision.is_some())
            }
            Outcome::NotDone | Outcome::Unknown => true,
        };
        if is_match {
            return Ok(());
        }
        Err(Mismatch { id, revision: self.store.revision(), replies: self.replies.clone() })
    }
}

impl Mismatch {
    /// Builds a contradiction from the mismatched operation and the latest earlier operations that wrote its keys.
    fn explain(&self, history: &History, before: &[usize]) -> Illegal {
        let operations = history.operations();
        let mut keys: BTreeSet<_> = operations[self.id].request.iter().filter_map(StoreCommand::key).collect();
        let mut involved = Vec::new();
        for &id in before.iter().rev().filter(|id| may_have_changed_the_store(&operations[**id])) {
            let mut wrote_key = false;
            for key in operations[id].request.iter().filter(|command| command.writes()).filter_map(StoreCommand::key) {
                wrote_key |= keys.remove(key);
            }
            if wrote_key {
                involved.push(id);
            }
        }
        involved.reverse();
        involved.push(self.id);
        let revision = self.revision;
        let expected = picture::full_label(&history.operations()[self.id].request, &self.replies);
        Illegal {
            operations: involved,
            reason: format!("the last of these operations should have returned `{expected}` at revision {revision}"),
            layer: Layer::Revision,
        }
    }
}

/// Whether an operation has changed the store, or may have done so.
fn may_have_changed_the_store(operation: &Operation) -> bool {
    match &operation.outcome {
        Outcome::Done { answers: replies, .. } => {
            replies.iter().any(|reply| reply.changed() || *reply == CommandReply::Unrecorded)
        }
        Outcome::Unknown => true,
        Outcome::NotDone => false,
    }
}
