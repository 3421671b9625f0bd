//! Writes one page of an undo plan. A plan has one step per key, and the steps are written in batches.
//!
//! Each step is a transaction of its own within the batch's request, so a conflict affects only its key. A failed
//! condition does not prove a conflict, because an earlier attempt of this undo may already have written the key. So
//! after each batch, a read checks the steps that are not known to be written. A key is in conflict only if it does not
//! have the state that the undo should restore (the *wanted* state).

use super::{Action, Content, Step};
use crate::{
    Codec, Compare, Cursor, ExecutionError, Keys, List, Operation, OperationReply, Relation, Reply, ReplyError,
    ReplySummary, Target, Transaction, encode_list,
};
use alloc::{collections::VecDeque, vec, vec::Vec};
use bytes::Bytes;
use iosdb_core::{Revision, service::Access};

pub(super) const BATCH_STEPS_MAX: usize = 1000;
/// Maximum total size of a batch's steps. A batch of one step may be larger. A request contains each key twice, in the
/// condition and in the write, and must fit into the 512 KiB that every member accepts. Drivers merge consecutive
/// pages of a plan while the result is shorter than this limit, so that a small undo is one atomic batch.
pub const BATCH_BYTES_MAX: usize = 200 << 10;
/// Every member accepts a request of this length.
const ACCEPTED_REQUEST_BYTES: usize = 512 << 10;

/// Writes the steps of one page of a plan, and records the result of each.
#[derive(Clone, Debug)]
pub struct Applier {
    /// Each encoded step, with its action. The action is the planned one, until a reply shows that the step has failed.
    steps: Vec<(Bytes, Action)>,
    /// The positions of the steps that are still to be written.
    unwritten: VecDeque<usize>,
    /// The positions of those steps of the previous batch that are not known to be written. The next read checks their
    /// keys.
    unverified: Vec<usize>,
    batch_steps_max: usize,
    batch_bytes_max: usize,
    is_split: bool,
    revision: Option<Revision>,
}

impl Applier {
    /// `page` must be a valid list of steps.
    pub fn new(page: &Bytes) -> Self {
        let mut steps = Vec::new();
        let mut rest = page.clone();
        while !rest.is_empty() {
            let mut cursor = Cursor::new(&rest);
            let action = Step::decode(&mut cursor).expect("the list is valid").action;
            let length = rest.len() - cursor.rest().len();
            steps.push((rest.split_to(length), action));
        }
        let unwritten = (0..steps.len()).filter(|position| steps[*position].1.writes()).collect();
        Self {
            steps,
            unwritten,
            unverified: Vec::new(),
            batch_steps_max: BATCH_STEPS_MAX,
            batch_bytes_max: BATCH_BYTES_MAX,
            is_split: false,
            revision: None,
        }
    }

    /// Like [`Applier::new`], but writes all steps in one batch, and so in one revision, unless that batch is rejected
    /// as too large. [`WriteOrder`](super::WriteOrder) says which steps a request can hold.
    pub fn for_one_transaction(page: &Bytes) -> Self {
        Self { batch_steps_max: usize::MAX, batch_bytes_max: usize::MAX, ..Self::new(page) }
    }

    /// A read that is as long as the next request. A client does not know the limits of a member, but the member
    /// rejects this read as too large if that request is too long. Returns `None` if every member accepts its length.
    pub fn size_probe(&self) -> Option<Bytes> {
        let (_, request) = self.request().filter(|(_, request)| request.len() > ACCEPTED_REQUEST_BYTES)?;
        // The condition names a key of the plan, so the user has the permission to read it.
        let key = self.step(*self.unwritten.front()?).key;
        let probe =
            |padding: &[u8]| encode_list(&[Transaction::default().when(Compare::value(key, padding)).operation()]);
        let padding = vec![0; request.len().saturating_sub(probe(b"").len())];
        Some(probe(&padding).into())
    }

    /// Whether a batch of writes was rejected as too large, and has been replaced by smaller ones.
    pub fn is_split(&self) -> bool {
        self.is_split
    }

    /// All steps. Once [`Applier::request`] returns `None`, each step's action is the result of that step.
    pub fn steps(&self) -> impl Iterator<Item = Step<'_>> {
        (0..self.steps.len()).map(|position| self.step(position))
    }

    /// The steps that the plan would write, each with its action as in [`Applier::steps`].
    pub fn planned_writes(&self) -> impl Iterator<Item = Step<'_>> {
        let positions = (0..self.steps.len()).filter(|position| self.planned_step(*position).action.writes());
        positions.map(|position| self.step(position))
    }

    /// The store's revision after the last batch.
    pub fn revision(&self) -> Option<Revision> {
        self.revision
    }

    /// The next request, or `None` if the page is done. If the request is a read, the driver must make it linearizable.
    pub fn request(&self) -> Option<(Access, Bytes)> {
        let mut request = Vec::new();
        for position in &self.unverified {
            verifying_transaction(self.step(*position)).operation().encode(&mut request);
        }
        if !request.is_empty() {
            return Some((Access::Read, request.into()));
        }
        for position in self.unwritten.iter().take(self.batch_len()) {
            conditional_write(self.step(*position)).operation().encode(&mut request);
        }
        (!request.is_empty()).then(|| (Access::Write, request.into()))
    }

    pub fn on_reply(&mut self, revision: Revision, reply: &[u8]) -> Result<(), ReplyError> {
        let is_write = self.unverified.is_empty();
        let count = if is_write { self.batch_len() } else { self.unverified.len() };
        let succeeded: Vec<bool> = match Reply::decode(reply) {
            Ok(Reply::Outcomes(outcomes)) if outcomes.len() == count => outcomes
                .iter()
                .map(|outcome| matches!(outcome, OperationReply::Branch { succeeded: true, .. }))
                .collect(),
            Ok(Reply::Summary(ReplySummary::Done { succeeded })) if is_write => vec![succeeded; count],
            // A summary lacks the reason for the rejection. The driver sends the request again, and the next reply has
            // the reason.
            Ok(Reply::Summary(ReplySummary::Refused)) => return Ok(()),
            Ok(Reply::Rejected(error)) => return self.on_rejection(error),
            _ => return Err(ReplyError::Unexpected),
        };
        let failed = |(position, succeeded): (usize, bool)| (!succeeded).then_some(position);
        if is_write {
            self.revision = Some(revision);
            self.unverified = self.unwritten.drain(..count).zip(succeeded).filter_map(failed).collect();
        } else {
            for position in self.unverified.drain(..).zip(succeeded).filter_map(failed) {
                self.steps[position].1 = Action::Conflict;
            }
        }
        Ok(())
    }

    /// Call this if a member rejects the request as too large. The batch is halved, and a single step that is still too
    /// large is skipped, so that one key cannot block the rest.
    pub fn on_too_large(&mut self) {
        let count = if self.unverified.is_empty() { self.batch_len() } else { self.unverified.len() };
        self.is_split |= self.unverified.is_empty() && count > 1;
        self.unverified.drain(..).rev().for_each(|position| self.unwritten.push_front(position));
        if count > 1 {
            self.batch_steps_max = count / 2;
        } else if let Some(position) = self.unwritten.pop_front() {
            self.steps[position].1 = Action::TooLarge;
            self.batch_steps_max = BATCH_STEPS_MAX;
        }
    }

    fn on_rejection(&mut self, error: ExecutionError) -> Result<(), ReplyError> {
        match error {
            ExecutionError::TooLarge => self.on_too_large(),
            ExecutionError::LeaseNotFound(lease) => {
                let has_lease =
                    |position: &usize| self.step(*position).wanted.is_some_and(|content| content.lease == lease);
                let ended: VecDeque<usize>;
                (ended, self.unwritten) = self.unwritten.iter().copied().partition(has_lease);
                ended.into_iter().for_each(|position| self.steps[position].1 = Action::LeaseEnded);
            }
            error => return Err(ReplyError::Rejected(error)),
        }
        Ok(())
    }

    fn step(&self, position: usize) -> Step<'_> {
        Step { action: self.steps[position].1, ..self.planned_step(position) }
    }

    fn planned_step(&self, position: usize) -> Step<'_> {
        List::new(&self.steps[position].0).items().next().expect("it was decoded before")
    }

    fn batch_len(&self) -> usize {
        let mut bytes = 0;
        let fits = |position: &&usize| {
            let is_first = bytes == 0;
            bytes += self.steps[**position].0.len();
            is_first || bytes <= self.batch_bytes_max
        };
        self.unwritten.iter().take(self.batch_steps_max).take_while(fits).count()
    }
}

/// A transaction that gives the key the wanted state, provided that the key has not changed since the plan was made.
fn conditional_write(Step { key, wanted, replaced, changed, .. }: Step<'_>) -> Transaction {
    let (relation, target) = match replaced {
        Some(_) => (Relation::Equal, Target::Modified(changed)),
        // A check that the key is absent would not be enough: the key may have been created and deleted again.
        None => (Relation::Less, Target::Changed(changed.next())),
    };
    let operation =
        wanted.map_or(Operation::delete(key), |content| Operation::put_with_lease(key, content.value, content.lease));
    Transaction::default().when(Compare { keys: Keys::One(key), relation, target }).then(operation)
}

/// A transaction that succeeds if the key has the wanted state.
fn verifying_transaction(Step { key, wanted, .. }: Step<'_>) -> Transaction {
    let Some(Content { value, lease }) = wanted else { return Transaction::default().when(Compare::absent(key)) };
    let has_value = Compare::value(key, value);
    Transaction::default().when(has_value).when(Compare { target: Target::Lease(lease), ..has_value })
}
