//! A contender for a lock or an election, with a lease that the caller keeps alive. The contender implements etcd's
//! `Lock` and `Campaign` calls. So unlike a [`LockRequest`](super::LockRequest), it follows etcd in these points:
//!
//! - Every older key under `NAME/` is ahead of the contender in the queue, even a key without a lease, or
//!   the key of a [nested name](super::queue).
//! - If the contender's key already exists, the contender *adopts* it: it keeps the key's position in the queue, and
//!   writes its own value.
//! - If the key is deleted after the contender has written it, the contender has lost, and does not queue again.
//! - Once the contender has won, the lease's owner is responsible for the key.
//!
//! # Why a cleanup never deletes a winner's key
//! A caller that times out calls again with the same lease, so several contenders can share one key. The cleanup
//! transaction of any of them may be executed at any later time. Three rules make that safe:
//!
//! 1. A contender wins only after a write of its own to the key, and then it never cleans up.
//! 2. The key's creator deletes the key only if it is unchanged. In that case no other contender has written it, so
//!    none has won. None can win later either, because an adopter's write fails once the key is gone.
//! 3. An adopter cannot know whether an earlier contender has won. So it deletes the key only while an older key is
//!    ahead in the queue, which the same transaction checks. Older keys cannot appear later, so this proves that the
//!    key has never been first.
//!
//! If none of the rules allows a deletion, the key stays until a new contender adopts it, or until the lease expires or
//! is revoked.

use super::{
    Fence, Recipe, RecipeInput, RecipeOutput, Target,
    requests::StepContext,
    waiter::{OwnKey, WaitError, Waiter},
};
use crate::{Compare, Keys, Operation, Relation, Transaction, codec::encode_list};
use alloc::vec::Vec;
use bytes::Bytes;
use iosdb_core::{
    LeaseId, Nanos, Revision, Time,
    client::{ExecutionMode, OperationId, Outcome, WhyNotDone},
};

/// The timeout for deleting the key. It is long enough to outlast an outage, because a key without a contender blocks
/// the queue.
const RELEASE_TIMEOUT: Nanos = Nanos::secs(600);

/// The state of a contender. It changes only on the outcome of a request, and on [`RecipeInput::Release`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ContenderState {
    /// The contender has written nothing.
    NotQueued,
    /// Its key exists, or may exist.
    Queued,
    Won(Fence),
    /// Its key was deleted before it won.
    Lost,
    /// The last request was rejected, and a retry would not help.
    Failed,
    Released,
}

/// Waits for a lock or for leadership. Until it has won, [`RecipeInput::Release`] makes it leave the queue.
#[derive(Clone, Debug)]
pub struct Contender {
    waiter: Waiter,
    lease: LeaseId,
    name: Bytes,
    state: ContenderState,
}

impl Contender {
    pub fn new(name: Bytes, value: Bytes, lease: LeaseId) -> Self {
        let target = Target::election(name.clone(), value);
        Self { name, waiter: Waiter::etcd_compatible(target), lease, state: ContenderState::NotQueued }
    }

    pub fn state(&self) -> &ContenderState {
        &self.state
    }

    fn is_waiting(&self) -> bool {
        matches!(self.state, ContenderState::NotQueued | ContenderState::Queued)
    }

    fn complete(&mut self, context: &mut StepContext, request: OperationId, outcome: &Outcome) -> ContenderState {
        let has_written = self.waiter.own_key().is_some_and(|key| key.is_own_write);
        let result = self.waiter.complete(context, request, outcome);
        if has_written && self.waiter.own_key().is_none() {
            return ContenderState::Lost;
        }
        let is_rejected = matches!(outcome, Outcome::NotDone { reason: WhyNotDone::Refused(_) });
        match (result, self.waiter.fence()) {
            (Err(WaitError::LeaseNotFound | WaitError::Fatal(_)), _) => ContenderState::Failed,
            _ if is_rejected => ContenderState::Failed,
            (_, Some(fence)) if self.waiter.is_idle() => ContenderState::Won(fence.clone()),
            _ if self.waiter.may_have_entered() => ContenderState::Queued,
            _ => ContenderState::NotQueued,
        }
    }

    /// The transaction that deletes `key` if no contender can have won with it.
    fn cleanup_transaction(&self, key: &OwnKey) -> Transaction {
        // If this adopter's write has not been confirmed, it may still be in flight, so only the key's identity is
        // checked. Otherwise the key must be unchanged, because a later write means that another contender has adopted
        // it.
        let is_own = if key.is_own_write { key.is_unchanged() } else { key.fence.compare() };
        let if_own = Transaction::default().when(is_own);
        let delete = Operation::delete(&key.fence.key);
        let is_creator = key.is_own_write && key.modified == key.fence.token;
        if is_creator {
            return if_own.then(delete);
        }
        let prefix = [&self.name[..], b"/"].concat();
        let mut end = Vec::new();
        let none_is_older = Compare {
            keys: Keys::with_prefix(&prefix, b"", &mut end),
            relation: Relation::Greater,
            target: crate::Target::Created(Revision(key.fence.token.0.saturating_sub(1))),
        };
        if_own.then(Transaction::default().when(none_is_older).otherwise(delete).operation())
    }

    fn release(&mut self, context: &mut StepContext) {
        if let Some(key) = self.waiter.own_key().filter(|_| !matches!(self.state, ContenderState::Won(_))) {
            let payload = encode_list(&[self.cleanup_transaction(key).operation()]).into();
            // Id 0 is free, because the waiter's requests have odd ids.
            let request = OperationId(0);
            let deadline = context.now + RELEASE_TIMEOUT;
            context.out.push(RecipeOutput::Submit { request, execution_mode: ExecutionMode::Write, payload, deadline });
        }
        self.waiter.leave(context);
        self.state = ContenderState::Released;
        context.out.push(RecipeOutput::Finished);
    }
}

impl Recipe for Contender {
    fn step(&mut self, now: Time, input: RecipeInput, out: &mut Vec<RecipeOutput>) {
        let context = &mut StepContext { now, out };
        match input {
            RecipeInput::Release if self.state != ContenderState::Released => self.release(context),
            _ if !self.is_waiting() => {}
            RecipeInput::Outcome { request, outcome } => self.state = self.complete(context, request, &outcome),
            RecipeInput::Events { watch, payload } => self.waiter.on_deletions(watch, &payload),
            RecipeInput::WatchEnded { watch } => self.waiter.on_watch_ended(watch),
            RecipeInput::Wake | RecipeInput::Proclaim { .. } | RecipeInput::Release => {}
        }
        if self.is_waiting() {
            self.waiter.set_lease(context, Some(self.lease));
            self.waiter.send_due(context);
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.waiter.deadline().filter(|_| self.is_waiting())
    }
}
