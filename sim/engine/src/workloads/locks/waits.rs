//! For the oracle `wakeup`: finds recipes that are still waiting although the awaited event has happened.
//!
//! A recipe is a client's state machine: a request for a lock, a semaphore permit or leadership, or an observer of an
//! election.

use super::{Recipes, SimLockRequest, is_proclamation, oracle::LockLog};
use crate::oracles::waiters::{ClientWaits, RecipeWait, Waiter};
use bytes::Bytes;
use iosdb_core::client::OperationId;
use iosdb_store::{
    Keys, List, Operation,
    recipes::{RecipeOutput, Report},
};

/// The requests of a recipe, as its driver sees them.
#[derive(Debug, Default)]
pub(super) struct RequestLog {
    pending_refreshes: Vec<OperationId>,
    /// The pending requests other than refreshes.
    pending: Vec<OperationId>,
    /// The number of completed requests, plus the reported retries. Successful refreshes do not count, because a waiter
    /// keeps refreshing its lease whether or not it is stuck.
    attempts_ended: u64,
    /// The key that a lock request used in its latest attempt to enter the queue.
    queue_key: Option<Bytes>,
    /// Whether the application has given a new value to proclaim, and the recipe has not sent it yet.
    pub(super) has_new_value: bool,
}

impl RequestLog {
    pub(super) fn on_outcome(&mut self, request: OperationId) {
        self.attempts_ended += u64::from(self.pending.contains(&request));
        self.pending.retain(|pending| *pending != request);
        self.pending_refreshes.retain(|pending| *pending != request);
    }

    pub(super) fn on_output(&mut self, output: &RecipeOutput) {
        match output {
            RecipeOutput::Submit { request, payload, .. } if iosdb_store::is_refresh(payload) => {
                self.pending_refreshes.push(*request);
            }
            RecipeOutput::Submit { request, payload, .. } => {
                self.pending.push(*request);
                self.has_new_value &= !is_proclamation(payload);
                self.queue_key = compared_key(payload).or(self.queue_key.take());
            }
            RecipeOutput::Report(Report::Retrying { .. }) => self.attempts_ended += 1,
            _ => {}
        }
    }

    /// Returns `attempts_ended`, or `None` while a request other than a refresh is pending.
    fn attempts_ended_if_idle(&self) -> Option<u64> {
        self.pending.is_empty().then_some(self.attempts_ended)
    }
}

/// The key in the condition of a transaction. Every transaction of a lock request compares the request's own key.
fn compared_key(payload: &[u8]) -> Option<Bytes> {
    let Operation::If { compares, .. } = List::<Operation<'_>>::new(payload).items().next()? else { return None };
    let Keys::One(key) = compares.items().next()?.keys else { return None };
    Some(Bytes::copy_from_slice(key))
}

impl Recipes {
    /// The client's lock request, if it has not ended, and waits in the queue or has a value to proclaim.
    fn waiting_lock_request(&self) -> Option<&SimLockRequest> {
        self.lock_request.as_ref().filter(|lock_request| {
            (lock_request.fence.is_none() || lock_request.running.requests.has_new_value)
                && lock_request.ended_at.is_none()
        })
    }

    fn has_waiter(&self) -> bool {
        self.observer.is_some()
            || self.waiting_lock_request().is_some_and(|lock_request| lock_request.running.requests.queue_key.is_some())
    }

    fn is_refreshing(&self) -> bool {
        self.lock_request
            .as_ref()
            .is_some_and(|lock_request| !lock_request.running.requests.pending_refreshes.is_empty())
    }

    pub(super) fn add_waits(&self, client_id: u8, log: &LockLog, permits: u8, client: &mut ClientWaits) {
        let lock_wait = self.waiting_lock_request().and_then(|SimLockRequest { running, id, .. }| {
            let is_eligible = log.is_among_oldest(running.requests.queue_key.as_ref()?, permits);
            is_eligible.then_some(RecipeWait::LockRequest {
                id: *id,
                attempts_ended: running.requests.attempts_ended_if_idle()?,
            })
        });
        let observer = self.observer.as_ref().filter(|_| log.is_stale_observer(client_id));
        let attempts_ended = observer.and_then(|running| running.requests.attempts_ended_if_idle());
        let waits =
            lock_wait.into_iter().chain(attempts_ended.map(|attempts_ended| RecipeWait::Observer { attempts_ended }));
        client.waiters.extend(waits.map(Waiter::Recipe));
        client.has_waiter |= self.has_waiter();
        client.is_refreshing |= self.is_refreshing();
    }
}
