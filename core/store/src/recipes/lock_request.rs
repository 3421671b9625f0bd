//! A *lock request* is the state machine that acquires, holds and finally releases a lease, a lock, the leadership of
//! an election, or a semaphore permit. The comments in this module say "the lock" for all four.

use super::{
    Fence, Recipe, RecipeInput, RecipeOutput, Report, Target,
    lease::LeaseKeeper,
    requests::StepContext,
    waiter::{PERMITS_MAX, WaitError, Waiter},
};
use alloc::{string::String, vec::Vec};
use iosdb_core::{LeaseId, Nanos, Time};

/// What a [`LockRequest`] acquires, and its time limits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LockRequestOptions {
    /// The lock, election or semaphore. With `None`, only a lease is acquired.
    pub target: Option<Target>,
    /// The lease's time to live. If a client disappears, its lock is released after at most this time.
    pub ttl: Nanos,
    /// The deadline for acquiring the lock.
    pub acquire_deadline: Time,
}

/// A lock that is held.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LockOwnership {
    pub lease: LeaseId,
    /// The key and the fencing token that prove ownership of the lock. `None` if only a lease is held.
    pub fence: Option<Fence>,
    /// The application must stop relying on the lock at this time, unless a refresh of the lease extends it.
    pub until: Time,
}

/// The reason why a lock request has finished, whether or not the lock was ever held.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EndReason {
    Released,
    /// The lock was held and then lost: either its lease was not refreshed in time, or its lease or key was deleted.
    Lost,
    /// The lock was not acquired before the deadline.
    TimedOut,
    /// The lock cannot be acquired.
    Failed(String),
}

/// Acquires, holds and releases a lock once. After [`Report::Ended`], create a new request.
///
/// A request that loses its lease while it waits gets another lease, and rejoins the queue at the back.
#[derive(Clone, Debug)]
pub struct LockRequest {
    lease: LeaseKeeper,
    waiter: Option<Waiter>,
    acquire_deadline: Time,
    /// The last report about the state of this request.
    last_report: Option<Report>,
    is_finished: bool,
}

impl LockRequest {
    /// `seed` must be random, because the lease's id is generated from it.
    ///
    /// # Panics
    /// If the number of permits is out of bounds.
    pub fn new(options: LockRequestOptions, seed: u64) -> Self {
        let permits = options.target.as_ref().map_or(1, |target| target.permits);
        assert!((1..=PERMITS_MAX).contains(&permits), "a semaphore has from 1 to {PERMITS_MAX} permits, not {permits}");
        Self {
            lease: LeaseKeeper::new(options.ttl, seed),
            waiter: options.target.map(Waiter::new),
            acquire_deadline: options.acquire_deadline,
            last_report: None,
            is_finished: false,
        }
    }

    /// The most recently reported [`LockOwnership`], if the lock is held.
    fn holding(&self) -> Option<&LockOwnership> {
        match &self.last_report {
            Some(Report::Held(holding) | Report::Unconfirmed(holding)) => Some(holding),
            _ => None,
        }
    }

    fn has_ended(&self) -> bool {
        matches!(self.last_report, Some(Report::Ended(_)))
    }

    fn end(&mut self, context: &mut StepContext, end: EndReason) {
        if self.has_ended() {
            return;
        }
        self.report(context, Report::Ended(end));
        if let Some(waiter) = &mut self.waiter {
            waiter.leave(context);
        }
        self.lease.revoke(context.now);
    }

    fn report(&mut self, context: &mut StepContext, report: Report) {
        if self.last_report.as_ref() != Some(&report) {
            self.last_report = Some(report.clone());
            context.report(report);
        }
    }

    fn process(&mut self, context: &mut StepContext, input: RecipeInput) {
        match (input, &mut self.waiter) {
            (RecipeInput::Outcome { request, outcome }, waiter) => {
                let mut result = self.lease.complete(context, request, &outcome).map_err(WaitError::Fatal);
                if let Some(waiter) = waiter {
                    result = result.and_then(|()| waiter.complete(context, request, &outcome));
                }
                match result {
                    Ok(()) => {}
                    Err(WaitError::LeaseNotFound) => self.lease.restart_with_new_id(),
                    Err(WaitError::Fatal(reason)) => self.end(context, EndReason::Failed(reason)),
                }
            }
            (RecipeInput::Events { watch, payload }, Some(waiter)) => waiter.on_deletions(watch, &payload),
            (RecipeInput::WatchEnded { watch }, Some(waiter)) => waiter.on_watch_ended(watch),
            (RecipeInput::Proclaim { value }, Some(waiter)) => waiter.set_value(value),
            (RecipeInput::Release, _) => self.end(context, EndReason::Released),
            _ => {}
        }
    }

    /// Sends requests that are due, and reports changes.
    fn advance(&mut self, context: &mut StepContext) {
        let lease = self.lease.lease();
        if let Some(waiter) = &mut self.waiter {
            waiter.set_lease(context, lease);
        }
        let fence = self.waiter.as_ref().and_then(Waiter::fence).cloned();
        let is_holder = self.waiter.is_none() || fence.is_some();
        let until = self.lease.valid_until();
        let new_holding =
            lease.filter(|_| is_holder && context.now < until).map(|lease| LockOwnership { lease, fence, until });
        match (self.holding(), new_holding) {
            (Some(before), Some(after)) if (before.lease, &before.fence) != (after.lease, &after.fence) => {
                self.end(context, EndReason::Lost);
            }
            (_, Some(holding)) if self.lease.unconfirmed_at() <= context.now => {
                self.report(context, Report::Unconfirmed(holding))
            }
            (_, Some(holding)) => self.report(context, Report::Held(holding)),
            (Some(_), None) => self.end(context, EndReason::Lost),
            (None, None) if self.acquire_deadline <= context.now => self.end(context, EndReason::TimedOut),
            (None, None) => {
                if let Some(predecessor) = self.waiter.as_ref().and_then(Waiter::predecessor).cloned() {
                    self.report(context, Report::Waiting { predecessor });
                }
            }
        }
        if !self.has_ended()
            && let Some(waiter) = &mut self.waiter
        {
            waiter.send_due(context);
        }
    }
}

impl Recipe for LockRequest {
    fn step(&mut self, now: Time, input: RecipeInput, out: &mut Vec<RecipeOutput>) {
        let context = &mut StepContext { now, out };
        // The application stops relying on the lock at `until`, so a response that arrives after that time must not
        // make the lock count as held again.
        if self.holding().is_some_and(|holding| holding.until <= now) {
            self.end(context, EndReason::Lost);
        }
        self.process(context, input);
        if !self.has_ended() {
            self.advance(context);
        }
        self.lease.send_due(context);
        if self.lease.is_finished() && !self.is_finished {
            self.is_finished = true;
            context.out.push(RecipeOutput::Finished);
        }
    }

    fn deadline(&self) -> Option<Time> {
        let next_report_at = match &self.last_report {
            Some(Report::Ended(_)) => return self.lease.deadline(),
            Some(Report::Held(holding)) => holding.until.min(self.lease.unconfirmed_at()),
            Some(Report::Unconfirmed(holding)) => holding.until,
            _ => self.acquire_deadline,
        };
        let waiter = self.waiter.as_ref().and_then(Waiter::deadline);
        [self.lease.deadline(), waiter, Some(next_report_at)]
            .into_iter()
            .flatten()
            .min()
            .filter(|time| *time != Time::NEVER)
    }
}
