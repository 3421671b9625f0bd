//! Locks, semaphores, and self-renewing leases. Each is implemented by a *recipe*: a state machine from
//! `iosdb_store::recipes`, which runs on the background thread. The types here wait for the recipes' reports.
//! [`LockRequest`] is the recipe that acquires and holds a lease, and optionally a lock with that lease.

use super::Store;
use crate::{
    entry::LeaseState,
    error::{StoreError, WhyNotObtained},
    recipes::{Command, Worker, run_recipe},
    transaction::Compare,
};
use bytes::Bytes;
use iosdb_core::{LeaseId, Nanos, Revision, Time, client::WhyNotDone};
use iosdb_engine_client::{
    monitor::{Monitor, Publisher, monitor},
    worker::TaskId,
};
use iosdb_net::clock::Clock;
use iosdb_store::recipes::{
    EndReason, Fence, Leader, LockOwnership, LockRequest, LockRequestOptions, PERMITS_MAX, Recipe, RecipeInput,
    RecipeOutput, Report, Target,
};
use std::{ops::Deref, sync::Arc, time::Duration};

const DEFAULT_TTL: Nanos = Nanos::secs(10);

/// A lock or a semaphore that is not held yet. Clients get it in the order in which they requested it.
#[derive(Clone, Debug)]
#[must_use = "`acquire` takes the lock"]
pub struct Lock {
    pub(super) store: Store,
    pub(super) target: Target,
    ttl: Nanos,
    wait_timeout: Nanos,
}

impl Lock {
    pub(super) fn new(store: Store, target: Target) -> Self {
        Self { store, target, ttl: DEFAULT_TTL, wait_timeout: Nanos::FOREVER }
    }

    /// Sets how long the lock stays held after its holder dies. The default is 10 seconds, the minimum 100 ms.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl: ttl.into(), ..self }
    }

    /// Sets how long to wait for other holders. With zero, the lock is acquired only if it is free. The wait for the
    /// cluster's response is still limited by the store's timeout, not by `limit`. The default is to wait forever.
    pub fn wait_timeout(self, limit: Duration) -> Self {
        Self { wait_timeout: limit.into(), ..self }
    }

    /// Waits until the lock is held. Dropping the future removes this client from the lock's queue.
    ///
    /// # Errors
    /// Returns [`StoreError::NotObtained`] if the wait times out, or if the lock is lost before this call returns. The
    /// same error is returned if unrelated data is stored under the lock's name. Returns [`StoreError::Invalid`] if a
    /// semaphore does not have 1 to 1000 permits.
    pub async fn acquire(self) -> Result<LockGuard, StoreError> {
        let permits = self.target.permits;
        if !(1..=PERMITS_MAX).contains(&permits) {
            return Err(StoreError::Invalid(format!("a semaphore has from 1 to {PERMITS_MAX} permits, not {permits}")));
        }
        let (lease, fence) = Lease::acquire(&self.store, Some(self.target), self.ttl, self.wait_timeout).await?;
        Ok(LockGuard { lease, fence: fence.expect("a lock request with a target has a fence") })
    }
}

/// A held lock, or a held permit of a semaphore. Dropping it releases the lock in the background.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    pub(crate) lease: Lease,
    pub(crate) fence: Fence,
}

impl LockGuard {
    /// The fencing token. Each later holder of the lock has a higher one.
    pub fn token(&self) -> Revision {
        self.fence.token
    }

    /// The key that exists as long as the lock is held.
    pub fn key(&self) -> &[u8] {
        &self.fence.key
    }

    /// A condition that is true only while this lock is held. Add it to transactions that must take effect only under
    /// the lock.
    pub fn condition(&self) -> Compare {
        self.fence.compare().into()
    }

    /// Releases the lock, and waits until the next client can get it. Returns whether the lock was still held.
    pub async fn release(self) -> bool {
        self.lease.release().await
    }
}

impl Deref for LockGuard {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.lease
    }
}

/// A lease that is kept alive. Dropping it revokes the lease in the background.
#[derive(Debug)]
#[must_use = "dropping the lease revokes it"]
pub struct Lease {
    pub(super) recipe: RunningRecipe,
    id: LeaseId,
}

impl Lease {
    /// Obtains a new lease. If there is a `target`, also waits until that lock is acquired with the lease.
    pub(super) async fn acquire(
        store: &Store,
        target: Option<Target>,
        ttl: Nanos,
        wait_timeout: Nanos,
    ) -> Result<(Self, Option<Fence>), StoreError> {
        let now = Clock::default().now();
        let value = target.as_ref().map(|target| target.value.clone()).unwrap_or_default();
        let options = LockRequestOptions { target, ttl, acquire_deadline: now + wait_timeout.max(store.timeout) };
        let make_recipe = |seed| LockRequestWithDeadline {
            request: LockRequest::new(options, seed),
            wait_deadline: now + wait_timeout,
            is_queued: false,
        };
        let recipe = RunningRecipe::start(store, Progress { value, ..Progress::default() }, make_recipe)?;
        let outcome = |progress: &mut Progress| progress.holding.clone().map(Ok).or_else(|| progress.error().map(Err));
        let LockOwnership { lease, fence, .. } =
            recipe.progress.wait(outcome).await.unwrap_or(Err(StoreError::CLOSED))?;
        Ok((Self { recipe, id: lease }, fence))
    }

    /// The lease's id, used to attach keys to it.
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// Whether the lease is held, according to this client's own clock. No request is sent.
    pub fn state(&self) -> LeaseState {
        self.recipe.progress.read(|progress| {
            match progress.holding.as_ref().map(|holding| holding.until.since(Clock::default().now())) {
                None | Some(Nanos::ZERO) => LeaseState::Lost,
                Some(remaining) if progress.is_at_risk => LeaseState::AtRisk(remaining.into()),
                Some(remaining) => LeaseState::Held(remaining.into()),
            }
        })
    }

    /// Returns `true` unless [`Lease::state`] is [`LeaseState::Lost`].
    pub fn is_held(&self) -> bool {
        self.state() != LeaseState::Lost
    }

    /// Waits until the lease is lost. Use it in `select!` to stop the work that needs it.
    pub async fn wait_until_lost(&self) {
        self.recipe.progress.wait(|progress| progress.holding.is_none().then_some(())).await;
    }

    /// Revokes the lease and waits until its keys are deleted. Returns whether the lease was still held.
    pub async fn release(self) -> bool {
        let was_held = self.is_held();
        self.recipe.input(RecipeInput::Release);
        self.recipe.progress.closed().await;
        was_held && self.recipe.progress.read(|progress| progress.end == Some(EndReason::Released))
    }
}

/// A lock request that gives up at `wait_deadline`, but not before the cluster has reported that other clients are
/// ahead in the queue. So a timeout of zero still acquires a free lock.
struct LockRequestWithDeadline {
    request: LockRequest,
    wait_deadline: Time,
    is_queued: bool,
}

impl Recipe for LockRequestWithDeadline {
    fn step(&mut self, now: Time, input: RecipeInput, out: &mut Vec<RecipeOutput>) {
        let first_new = out.len();
        self.request.step(now, input, out);
        for output in &out[first_new..] {
            match output {
                RecipeOutput::Report(Report::Waiting { .. }) => self.is_queued = true,
                RecipeOutput::Report(Report::Held(_) | Report::Unconfirmed(_) | Report::Ended(_)) => {
                    self.is_queued = false
                }
                _ => {}
            }
        }
        if self.is_queued && self.wait_deadline <= now {
            self.is_queued = false;
            let first_new = out.len();
            self.request.step(now, RecipeInput::Release, out);
            for output in &mut out[first_new..] {
                if let RecipeOutput::Report(Report::Ended(end)) = output {
                    *end = EndReason::TimedOut;
                }
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        Time::earlier(
            self.request.deadline(),
            (self.is_queued && self.wait_deadline < Time::NEVER).then_some(self.wait_deadline),
        )
    }
}

/// A recipe on the background thread. Dropping this handle releases the recipe's lock or lease, or removes it from the
/// lock's queue.
#[derive(Debug)]
pub(super) struct RunningRecipe {
    worker: Arc<Worker>,
    id: TaskId,
    /// The recipe's progress. The monitor closes when the recipe has finished.
    pub progress: Monitor<Progress>,
}

impl RunningRecipe {
    pub fn start<R: Recipe + Send + 'static>(
        store: &Store,
        progress: Progress,
        make: impl FnOnce(u64) -> R,
    ) -> Result<Self, StoreError> {
        let (publisher, progress) = monitor(progress);
        let reporter = Reporter(publisher);
        let id = run_recipe(store.worker()?, make, move |report| reporter.report(report))?;
        Ok(Self { worker: store.worker()?.clone(), id, progress })
    }

    pub fn input(&self, input: RecipeInput) {
        self.worker.command(self.id, Command::Input(input));
    }
}

impl Drop for RunningRecipe {
    fn drop(&mut self) {
        self.input(RecipeInput::Release);
    }
}

/// Publishes a recipe's reports. Dropping it marks the lock or lease as not held, so that no lock appears to be held
/// after the background thread panics.
struct Reporter(Publisher<Progress>);

impl Reporter {
    fn report(&self, report: Report) {
        self.0.update(|progress| progress.record_report(report));
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.0.update(|progress| {
            progress.holding = None;
            progress.proclamation = None;
        });
    }
}

/// The state accumulated from a recipe's reports.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Set while the lock or lease is held.
    pub holding: Option<LockOwnership>,
    is_at_risk: bool,
    /// The latest reason why the lock request had to wait.
    blocked_by: Option<WhyNotObtained>,
    /// The value of the lock's key. The leader of an election can replace this value, which is called a proclamation.
    pub value: Bytes,
    /// The revision of the last successful proclamation.
    pub proclaimed_revision: Option<Revision>,
    /// The proclamation in progress. It stays here even if the caller drops the future that waits for it, so that its
    /// result is not mistaken for the result of a later proclamation.
    pub proclamation: Option<Proclamation>,
    /// The latest report of who leads an observed election. The observer's stream takes the report and leaves `None`.
    /// `Some(None)` reports that nobody leads.
    pub leader: Option<Option<Leader>>,
    end: Option<EndReason>,
}

#[derive(Debug)]
pub(super) struct Proclamation {
    pub value: Bytes,
    pub result: Publisher<Option<Result<Revision, StoreError>>>,
}

impl Progress {
    fn record_report(&mut self, report: Report) {
        match report {
            Report::Waiting { predecessor } => {
                self.blocked_by = Some(WhyNotObtained::Busy { predecessor: predecessor.to_vec() })
            }
            Report::Retrying { reason } => self.blocked_by = Some(WhyNotObtained::RequestsFailed(reason)),
            Report::Held(holding) => {
                self.holding = Some(holding);
                self.is_at_risk = false;
            }
            Report::Unconfirmed(holding) => {
                self.holding = Some(holding);
                self.is_at_risk = true;
            }
            Report::Proclaimed { revision } => self.finish_proclamation(Ok(revision)),
            Report::NotProclaimed { reason } => {
                self.finish_proclamation(Err(StoreError::NotDone(WhyNotDone::Refused(reason))))
            }
            Report::Leader(leader) => self.leader = Some(leader),
            Report::Ended(end) => {
                self.holding = None;
                self.proclamation = None;
                self.end = Some(end);
            }
        }
    }

    fn finish_proclamation(&mut self, outcome: Result<Revision, StoreError>) {
        let Some(Proclamation { value, result }) = self.proclamation.take() else { return };
        if let Ok(revision) = outcome {
            self.value = value;
            self.proclaimed_revision = Some(revision);
        }
        result.update(|result| *result = Some(outcome));
    }

    /// The error to return to a waiting caller. `None` while the recipe is still active.
    pub fn error(&self) -> Option<StoreError> {
        Some(StoreError::NotObtained(match self.end.as_ref()? {
            EndReason::Released => return Some(StoreError::CLOSED),
            EndReason::Lost => WhyNotObtained::Lost,
            EndReason::Failed(reason) => WhyNotObtained::Impossible(reason.clone()),
            EndReason::TimedOut => self.blocked_by.clone().unwrap_or(WhyNotObtained::NoAnswer),
        }))
    }
}
