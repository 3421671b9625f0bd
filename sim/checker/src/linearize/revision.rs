//! Orders operations by revision: every reply contains the revision at which the operation took effect.
//!
//! A request that changed something has its own revision. Operations that changed nothing saw the state at their
//! revision; they commute, so between two changes they are ordered by when they began. The remaining revisions are
//! *gaps*: no operation with a known outcome has created them. Each gap must be filled by a write with an unknown
//! outcome. That write is the gap's *filler*. If a reply shows that a key was last written at a gap's revision, the
//! filler must write that key, and must write the observed value if one is known. The remaining possibilities are
//! searched depth first, with a budget. If several writes differ only in values that nobody observes, only one of them
//! is tried for a gap.
//!
//! If this search rejects a history, the verdict is final. Revisions are part of every reply, so an order that
//! contradicts the revisions cannot reproduce the replies either.

use super::{Illegal, Layer, Mismatch, REAL_TIME_VIOLATION, Replay, Savepoint};
use crate::history::{CommandReply, Data, History, Operation, Outcome, StoreCommand};
use std::collections::{BTreeMap, BTreeSet};

/// The budget of the search for fillers, in replayed operations per position in the order.
const REPLAYS_PER_POSITION: u64 = 64;
/// The minimum budget in replayed operations, for short histories.
const REPLAYS_MIN: u64 = 100_000;

/// The reason why no order was found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OrderError {
    /// No order exists.
    Illegal(Illegal),
    /// The history has no revisions, or there are too many possibilities.
    Undecided(String),
}

/// Finds an order whose replay gives the recorded replies.
pub fn order(history: &History) -> Result<Vec<usize>, OrderError> {
    let steps = steps_by_revision(history)?;
    check_real_time(history, &steps).map_err(OrderError::Illegal)?;
    Search::new(history, steps).run()
}

/// The entry at one position in the order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// The number of an operation whose outcome is [`Outcome::Done`].
    Known(usize),
    /// A revision that no operation with a known outcome has created, so one with an unknown outcome must have.
    Gap(u64),
}

/// Sorts all operations whose outcome is `Done` by revision. For each revision, the operation that created it comes
/// first, followed by the operations that read it.
fn steps_by_revision(history: &History) -> Result<Vec<Step>, OrderError> {
    let operations = history.operations();
    let mut writers: BTreeMap<u64, usize> = BTreeMap::new();
    let mut readers = Vec::new();
    let mut highest = (0, None);
    for (id, operation) in operations.iter().enumerate() {
        let Outcome::Done { revision, answers: replies } = &operation.outcome else { continue };
        let Some(revision) = *revision else {
            return Err(OrderError::Undecided(format!("operation {id} has no revision")));
        };
        if revision > highest.0 {
            highest = (revision, Some(id));
        }
        if !replies.iter().any(CommandReply::changed) {
            readers.push((revision, operation.earliest(), id));
        } else if let Some(other) = writers.insert(revision, id) {
            let reason = format!("both claim to have made revision {revision}");
            return Err(OrderError::Illegal(Illegal { operations: vec![other, id], reason, layer: Layer::Revision }));
        }
    }
    let unknown_writes = operations.iter().filter(|operation| may_fill_gap(operation)).count();
    let (last_revision, highest_id) = highest;
    if last_revision > (writers.len() + unknown_writes) as u64 {
        let writers = writers.len();
        let id = highest_id.expect("some operation has the highest revision");
        let reason = format!(
            "revision {last_revision} is shown; {writers} changes are known and {unknown_writes} more are possible"
        );
        return Err(OrderError::Illegal(Illegal { operations: vec![id], reason, layer: Layer::Revision }));
    }
    if let Some(id) = writers.get(&0) {
        let reason = "a change has no revision of its own".to_string();
        return Err(OrderError::Illegal(Illegal { operations: vec![*id], reason, layer: Layer::Revision }));
    }
    readers.sort_unstable();
    let mut readers = readers.into_iter().peekable();
    let mut steps = Vec::with_capacity(operations.len() + unknown_writes);
    for revision in 0..=last_revision {
        if revision > 0 {
            steps.push(writers.get(&revision).map_or(Step::Gap(revision), |id| Step::Known(*id)));
        }
        let revision_readers = std::iter::from_fn(|| readers.next_if(|(at, ..)| *at == revision));
        steps.extend(revision_readers.map(|(.., id)| Step::Known(id)));
    }
    Ok(steps)
}

/// Whether an operation might fill a gap, because it is a write with an unknown outcome.
fn may_fill_gap(operation: &Operation) -> bool {
    operation.outcome == Outcome::Unknown && !operation.is_read()
}

/// Checks the order of the operations with a known outcome against real time.
fn check_real_time(history: &History, steps: &[Step]) -> Result<(), Illegal> {
    let operations = history.operations();
    let mut last_begun: Option<usize> = None;
    for step in steps {
        let Step::Known(id) = *step else { continue };
        if let Some(before) = last_begun.filter(|before| operations[*before].earliest() > operations[id].deadline()) {
            let reason = format!("by their revisions, {REAL_TIME_VIOLATION}");
            return Err(Illegal { operations: vec![before, id], reason, layer: Layer::Revision });
        }
        if last_begun.is_none_or(|before| operations[before].earliest() < operations[id].earliest()) {
            last_begun = Some(id);
        }
    }
    Ok(())
}

/// What replies reveal about a gap: the keys written at that revision, each with its value if that is known.
type Evidence<'a> = Vec<(&'a Data, Option<&'a Data>)>;

struct Search<'a> {
    replay: Replay<'a>,
    steps: Vec<Step>,
    /// For each gap: operations that could fill it, most likely first.
    fillers: BTreeMap<u64, Vec<usize>>,
    /// The [`unknown_write_effects`] of the operations that could fill a gap.
    effects: BTreeMap<usize, Effect>,
    is_used: Vec<bool>,
    order: Vec<usize>,
    choices: Vec<Choice>,
    /// The contradiction that was found farthest into the order, with its position.
    farthest_contradiction: Option<(usize, Illegal)>,
}

/// A gap and the operation chosen to fill it.
#[derive(Clone, Copy, Debug)]
struct Choice {
    /// The position in the order.
    step: usize,
    /// The position in the list of fillers.
    filler: usize,
    /// The state before the operation.
    savepoint: Savepoint,
}

impl<'a> Search<'a> {
    fn new(history: &'a History, steps: Vec<Step>) -> Self {
        let fillers = gap_fillers(history, &steps);
        Self {
            replay: Replay::new(history),
            order: Vec::with_capacity(steps.len()),
            is_used: vec![false; history.operations().len()],
            choices: Vec::new(),
            farthest_contradiction: None,
            effects: if fillers.is_empty() { BTreeMap::new() } else { unknown_write_effects(history) },
            fillers,
            steps,
        }
    }

    fn run(mut self) -> Result<Vec<usize>, OrderError> {
        let budget = REPLAYS_MIN.max(REPLAYS_PER_POSITION * self.steps.len() as u64);
        while self.order.len() < self.steps.len() {
            let at = self.order.len();
            let advanced = match self.steps[at] {
                Step::Known(id) => self.replay_known(at, id),
                Step::Gap(revision) => self.fill_gap(at, revision, 0, self.replay.savepoint()),
            };
            if !advanced && !self.backtrack() {
                let (_, illegal) = self.farthest_contradiction.expect("a failed search has recorded a contradiction");
                return Err(OrderError::Illegal(illegal));
            }
            if self.replay.steps > budget {
                let gaps = self.fillers.len();
                return Err(OrderError::Undecided(format!("{gaps} revisions of unknown origin fit in too many ways")));
            }
        }
        Ok(self.order)
    }

    fn replay_known(&mut self, at: usize, id: usize) -> bool {
        match self.replay.step(id) {
            Ok(()) => {
                self.order.push(id);
                true
            }
            Err(mismatch) => {
                self.record_contradiction(at, |search| search.explain(mismatch));
                false
            }
        }
    }

    /// Fills a gap with the first candidate that changes the store. The first `skipped` candidates are not tried.
    fn fill_gap(&mut self, at: usize, revision: u64, skipped: usize, savepoint: Savepoint) -> bool {
        for filler in skipped..self.fillers[&revision].len() {
            let id = self.fillers[&revision][filler];
            if self.is_used[id] || self.has_tried_same_effect(revision, filler) {
                continue;
            }
            let fits = self.replay.step(id).is_ok();
            if fits && self.replay.store.revision() == revision {
                self.is_used[id] = true;
                self.order.push(id);
                self.choices.push(Choice { step: at, filler, savepoint });
                return true;
            }
            self.replay.roll_back_to(savepoint);
        }
        self.record_contradiction(at, |search| {
            let next_known = search.steps[at..].iter().find_map(|step| match step {
                Step::Known(id) => Some(*id),
                Step::Gap(_) => None,
            });
            Illegal {
                operations: next_known.into_iter().collect(),
                reason: format!("revision {revision} is shown, and nothing can have made it"),
                layer: Layer::Revision,
            }
        });
        false
    }

    /// Whether an earlier unused candidate has the same effect, so that trying `filler` as well is pointless.
    fn has_tried_same_effect(&self, revision: u64, filler: usize) -> bool {
        let fillers = &self.fillers[&revision];
        fillers[..filler].iter().any(|id| !self.is_used[*id] && self.effects[id] == self.effects[&fillers[filler]])
    }

    /// Undoes choices, latest first, until a gap can take another filler. Returns false if no gap can.
    fn backtrack(&mut self) -> bool {
        while let Some(Choice { step, filler, savepoint }) = self.choices.pop() {
            let Step::Gap(revision) = self.steps[step] else { unreachable!("choices are made at gaps") };
            self.is_used[self.fillers[&revision][filler]] = false;
            self.order.truncate(step);
            self.replay.roll_back_to(savepoint);
            if self.fill_gap(step, revision, filler + 1, savepoint) {
                return true;
            }
        }
        false
    }

    fn explain(&self, mismatch: Mismatch) -> Illegal {
        mismatch.explain(self.replay.history, &self.order)
    }

    /// Keeps the contradiction that is farthest into the order. It is the best explanation if no order is found.
    fn record_contradiction(&mut self, at: usize, illegal: impl FnOnce(&Self) -> Illegal) {
        if self.farthest_contradiction.as_ref().is_none_or(|(position, _)| at > *position) {
            self.farthest_contradiction = Some((at, illegal(self)));
        }
    }
}

/// A request without its unobserved values. For each command, the flag says whether its value was removed.
type Effect = Vec<(StoreCommand, bool)>;

/// The effect of each write with an unknown outcome. Writes with equal effects are interchangeable between two gaps:
/// both have begun before the earlier gap, and no reply or comparison distinguishes them.
fn unknown_write_effects(history: &History) -> BTreeMap<usize, Effect> {
    let observed = observed_values(history);
    let effect = |command: &StoreCommand| {
        let mut command = command.clone();
        match (&mut command, &observed) {
            (StoreCommand::Put { value, .. } | StoreCommand::Cas { value, .. }, Some(observed))
                if !observed.contains(value) =>
            {
                *value = Data::default();
                (command, true)
            }
            _ => (command, false),
        }
    };
    let writes = history.operations().iter().enumerate().filter(|(_, operation)| may_fill_gap(operation));
    writes.map(|(id, operation)| (id, operation.request.iter().map(effect).collect())).collect()
}

/// The values that are read or compared. Returns `None` if any value may matter, either as a part of a longer value
/// after an append, or because its length has truncated a reply.
fn observed_values(history: &History) -> Option<BTreeSet<&Data>> {
    let mut observed = BTreeSet::new();
    for Operation { request, outcome, .. } in history.operations() {
        let replies = if let Outcome::Done { answers: replies, .. } = outcome { &replies[..] } else { &[] };
        for (position, command) in request.iter().enumerate() {
            match (command, replies.get(position)) {
                (StoreCommand::Append { .. }, _) | (_, Some(CommandReply::Omitted)) => return None,
                (StoreCommand::List { limit, .. }, Some(CommandReply::List { pairs, more })) => {
                    if *more && pairs.len() < *limit as usize {
                        return None;
                    }
                    observed.extend(pairs.iter().map(|(_, value, _)| value));
                }
                (StoreCommand::Cas { expected, .. }, _) => observed.extend(expected),
                (_, Some(CommandReply::Value { value, .. })) => _ = observed.insert(value),
                _ => {}
            }
        }
    }
    Some(observed)
}

/// For each gap: writes with unknown outcomes that began early enough and match the evidence.
fn gap_fillers(history: &History, steps: &[Step]) -> BTreeMap<u64, Vec<usize>> {
    let operations = history.operations();
    let mut gaps: BTreeMap<u64, (u64, Evidence<'_>)> = BTreeMap::new();
    let mut deadline = u64::MAX;
    for step in steps.iter().rev() {
        match step {
            Step::Known(id) => deadline = deadline.min(operations[*id].deadline()),
            Step::Gap(revision) => {
                gaps.insert(*revision, (deadline, Evidence::new()));
            }
        }
    }
    if gaps.is_empty() {
        return BTreeMap::new();
    }
    for operation in operations {
        collect_evidence(operation, &mut |revision, key, value| {
            if let Some((_, evidence)) = gaps.get_mut(&revision).filter(|(_, seen)| !seen.contains(&(key, value))) {
                evidence.push((key, value));
            }
        });
    }
    let unknown_writes: Vec<usize> = (0..operations.len()).filter(|id| may_fill_gap(&operations[*id])).collect();
    let is_candidate = |id: &usize, deadline: u64, evidence: &Evidence<'_>| {
        let operation = &operations[*id];
        operation.began.event < deadline && evidence.iter().all(|(key, value)| could_write(operation, key, *value))
    };
    let mut fillers: BTreeMap<u64, Vec<usize>> = (gaps.iter())
        .map(|(revision, (deadline, evidence))| {
            (*revision, unknown_writes.iter().copied().filter(|id| is_candidate(id, *deadline, evidence)).collect())
        })
        .collect();
    // An operation that fits the evidence for some gap might be needed there. So at a gap without evidence, the search
    // tries such operations last.
    let mut fits_evidence = vec![false; operations.len()];
    for (_, ids) in fillers.iter().filter(|(revision, _)| !gaps[*revision].1.is_empty()) {
        ids.iter().for_each(|id| fits_evidence[*id] = true);
    }
    for (_, ids) in fillers.iter_mut().filter(|(revision, _)| gaps[*revision].1.is_empty()) {
        ids.sort_by_key(|id| fits_evidence[*id]);
    }
    fillers
}

/// Calls `report` for each write that the operation's replies reveal, with its revision, key and value (if known).
fn collect_evidence<'a>(operation: &'a Operation, report: &mut impl FnMut(u64, &'a Data, Option<&'a Data>)) {
    let Outcome::Done { answers: replies, .. } = &operation.outcome else { return };
    for (command, reply) in operation.request.iter().zip(replies) {
        match (command, reply) {
            (StoreCommand::Get { key }, CommandReply::Value { value, metadata: Some(metadata) }) => {
                report(metadata.modified, key, Some(value));
                report(metadata.created, key, None);
            }
            (StoreCommand::Exists { key }, CommandReply::Exists { modified: Some(modified), .. })
            | (StoreCommand::Cas { key, .. }, CommandReply::NotSwapped { modified: Some(modified) }) => {
                report(*modified, key, None);
            }
            (StoreCommand::List { keys_only, .. }, CommandReply::List { pairs, .. }) => {
                for (key, value, metadata) in pairs {
                    if let Some(metadata) = metadata {
                        report(metadata.modified, key, (!keys_only).then_some(value));
                        report(metadata.created, key, None);
                    }
                }
            }
            _ => {}
        }
    }
}

/// Whether an operation could write this key, and this value if one is given.
fn could_write(operation: &Operation, key: &Data, value: Option<&Data>) -> bool {
    operation.request.iter().any(|command| match command {
        StoreCommand::Put { key: written, value: new } | StoreCommand::Cas { key: written, value: new, .. } => {
            written == key && value.is_none_or(|value| value == new)
        }
        _ => false,
    })
}
