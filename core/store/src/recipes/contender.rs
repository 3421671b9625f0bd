//! A contender for a lock or an election, with a lease that the caller keeps alive. The contender implements etcd's
//! `Lock` and `Campaign` calls. So unlike a [`Claim`](super::Claim), it follows etcd in these points:
//!
//! - Every older key under `NAME/` is ahead of the contender in the queue, even a key without a lease.
//! - If the contender's key already exists, the contender writes its value to that key, even before it has won.
//! - If the key is deleted, the contender has lost, and does not queue again.
//! - Once the contender has won, the lease's owner is responsible for the key.

use super::{
    Fence, Recipe, RecipeInput, RecipeOutput, Target,
    requests::StepContext,
    waiter::{WaitError, Waiter},
};
use crate::{Operation, Transaction, codec::encode_list};
use alloc::vec::Vec;
use bytes::Bytes;
use iosdb_core::{
    LeaseId, Span, Time,
    client::{ExecutionMode, OperationId, Outcome, WhyNotDone},
};

/// The timeout for deleting the key. The deletion is submitted once: a retry could delete the key of a later contender
/// with the same lease.
const RELEASE_TIMEOUT: Span = Span::secs(600);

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
    /// The last outcome was a refusal that is not retryable.
    Failed,
    Released,
}

/// Waits for a lock or for leadership. [`RecipeInput::Release`] deletes the contender's key, if the key is known
/// to exist. If the write that creates the key has no known outcome yet, the deletion is skipped. Deferring the
/// deletion would be unsafe: meanwhile the caller may have retried, and a new contender with the same lease may have
/// won with that key. So, as with etcd, such a key stays until a new contender adopts it or the lease ends.
#[derive(Clone, Debug)]
pub struct Contender {
    waiter: Waiter,
    lease: LeaseId,
    key: Vec<u8>,
    state: ContenderState,
}

impl Contender {
    pub fn new(name: Bytes, value: Bytes, lease: LeaseId) -> Self {
        let target = Target::election(name, value);
        Self {
            key: target.key(lease),
            waiter: Waiter::etcd_compatible(target),
            lease,
            state: ContenderState::NotQueued,
        }
    }

    pub fn state(&self) -> &ContenderState {
        &self.state
    }

    fn is_waiting(&self) -> bool {
        matches!(self.state, ContenderState::NotQueued | ContenderState::Queued)
    }

    fn complete(&mut self, context: &mut StepContext, request: OperationId, outcome: &Outcome) -> ContenderState {
        let key_before = self.waiter.own_key().cloned();
        let result = self.waiter.complete(context, request, outcome);
        if key_before.is_some() && key_before.as_ref() != self.waiter.own_key() {
            return ContenderState::Lost;
        }
        let is_refused = matches!(outcome, Outcome::NotDone { why: WhyNotDone::Refused(_) });
        match (result, self.waiter.fence()) {
            (Err(WaitError::LeaseEnded | WaitError::Fatal(_)), _) => ContenderState::Failed,
            _ if is_refused => ContenderState::Failed,
            (_, Some(fence)) if self.waiter.is_idle() => ContenderState::Won(fence.clone()),
            _ if self.waiter.may_have_key() => ContenderState::Queued,
            _ => ContenderState::NotQueued,
        }
    }

    fn release(&mut self, context: &mut StepContext) {
        if let Some(fence) = self.waiter.own_key().filter(|_| self.state != ContenderState::Lost) {
            let transaction = Transaction::default().when(fence.compare());
            let payload = encode_list(&[transaction.then(Operation::delete(&self.key)).operation()]).into();
            // Id 0 is free, because the waiter's requests have odd ids.
            let (request, deadline) = (OperationId(0), context.now + RELEASE_TIMEOUT);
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
            RecipeInput::Proclaim { value } => self.waiter.set_value(value),
            RecipeInput::Wake | RecipeInput::Release => {}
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
