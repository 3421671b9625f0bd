//! Locks, elections, semaphores, and leases that are kept, for Rust programs.
//!
//! The recipes of the core run on the client's thread. What they report is kept for the threads of the application.

use super::{PipelinedClient, RunningRecipe, Store, StoreError};
use bytes::Bytes;
use iosdb_core::{
    client::WhyNotDone,
    ids::{LeaseId, Revision},
    message::Refusal,
    time::{Span, Time},
};
use iosdb_net::clock::{Clock, until};
use iosdb_store::{
    Compare,
    recipes::{Claim, ClaimOptions, End, Fence, Holding, Leader, Observer, RecipeInput, Report, Target},
};
use std::{
    io,
    ops::Deref,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
};

/// The time to live of a lock's lease, unless [`Lock::ttl`] sets another.
const TTL: Span = Span::secs(10);

/// A lock, or a semaphore, of a [`Store`]. Of all clients that use the same name, one holds it at a time.
///
/// ```no_run
/// # use iosdb_core::time::Span;
/// # use iosdb_server::client::{Operation, Store, StoreError, Transaction};
/// # fn run(store: &Store) -> Result<(), StoreError> {
/// let lock = store.lock(b"report").within(Span::secs(30)).acquire()?;
/// let write = Transaction::default().when(lock.condition()).then(Operation::put(b"report/last", b"42"));
/// assert!(store.commit(&write)?.held, "the lock was lost, and nothing was written");
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "`acquire` takes the lock"]
pub struct Lock<'a> {
    client: &'a PipelinedClient,
    target: Target,
    ttl: Span,
    within: Span,
    /// The time that the cluster has to answer, however short `within` is.
    timeout: Span,
}

/// An election of a [`Store`]: a lock whose holder, the leader, publishes a value.
#[derive(Clone, Debug)]
pub struct Election<'a> {
    store: &'a Store,
    lock: Lock<'a>,
}

/// What this client knows about something that it holds. It stops relying on a lease before the cluster ends it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hold {
    /// It is held for at least this time, and longer if the next refresh succeeds.
    Held(Span),
    /// It is still held for this time, but the cluster does not answer. Finish soon.
    InDoubt(Span),
    /// Another client may hold it. Stop at once.
    Lost,
}

/// A lease that is refreshed until it is dropped. Any number of threads can use it by reference.
#[derive(Debug)]
pub struct Lease {
    recipe: RunningRecipe,
    monitor: Arc<Monitor>,
    id: LeaseId,
}

/// A lock, or a permit of a semaphore, that is held. Dropping it releases the lock.
#[derive(Debug)]
pub struct LockGuard {
    lease: Lease,
    fence: Fence,
}

/// The leadership of an election. Dropping it resigns.
#[derive(Debug)]
pub struct Leadership {
    lock: LockGuard,
    /// The last published value, and its revision.
    published: Mutex<(Bytes, Revision)>,
}

/// The leaders of an election, from the current one on, and `None` whenever there is none. It waits for the next
/// change. A change that is followed by another one may be left out.
#[derive(Debug)]
pub struct Leaders {
    recipe: RunningRecipe,
    monitor: Arc<Monitor>,
    has_ended: bool,
}

impl Lock<'_> {
    pub(super) fn new(client: &PipelinedClient, target: Target, timeout: Span) -> Lock<'_> {
        Lock { client, target, ttl: TTL, within: Span::FOREVER, timeout }
    }

    /// Sets how long a client that disappears keeps the lock. The default is 10 seconds, the shortest time 100 ms.
    pub fn ttl(self, ttl: Span) -> Self {
        Self { ttl, ..self }
    }

    /// Waits at most this long for other holders, and not at all with [`Span::ZERO`]. The cluster still has the store's
    /// timeout to answer. Without it, [`Lock::acquire`] waits as long as it takes.
    pub fn within(self, limit: Span) -> Self {
        Self { within: limit, ..self }
    }

    /// Waits until the lock is held. Clients get it in the order in which they have asked.
    pub fn acquire(self) -> Result<LockGuard, StoreError> {
        let (lease, holding) = Lease::claim(self.client, Some(self.target), self.ttl, self.within, self.timeout)?;
        Ok(LockGuard { lease, fence: holding.fence.expect("a claim with a target has a fence") })
    }
}

impl<'a> Election<'a> {
    pub(super) fn new(store: &'a Store, lock: Lock<'a>) -> Self {
        Self { store, lock }
    }

    /// Sets how long a leader that disappears stays the leader. The default is 10 seconds, the shortest time 100 ms.
    #[must_use]
    pub fn ttl(self, ttl: Span) -> Self {
        Self { lock: self.lock.ttl(ttl), ..self }
    }

    /// Limits the wait of [`Election::campaign`], as [`Lock::within`] does for a lock.
    #[must_use]
    pub fn within(self, limit: Span) -> Self {
        Self { lock: self.lock.within(limit), ..self }
    }

    /// Waits until this client is the leader. Others see `value` then.
    pub fn campaign(&self, value: &[u8]) -> Result<Leadership, StoreError> {
        let value = Bytes::copy_from_slice(value);
        let target = Target { value: value.clone(), ..self.lock.target.clone() };
        let lock = Lock { target, ..self.lock.clone() }.acquire()?;
        let published = Mutex::new((value, lock.fence.token));
        Ok(Leadership { lock, published })
    }

    /// The current leader, if there is one. If the name holds other data, the error is that of [`Election::campaign`].
    pub fn leader(&self) -> Result<Option<Leader>, StoreError> {
        self.store.leader(&self.lock.target.name)
    }

    /// Reports the current leader, and then each later one.
    pub fn observe(&self) -> Result<Leaders, StoreError> {
        let monitor = Arc::<Monitor>::default();
        let recipe = monitor.run(self.lock.client, |_, _| Observer::new(&self.lock.target.name))?;
        Ok(Leaders { recipe, monitor, has_ended: false })
    }
}

impl Lease {
    /// Waits until a lease of its own, and the target, are held.
    pub(super) fn claim(
        client: &PipelinedClient,
        target: Option<Target>,
        ttl: Span,
        within: Span,
        timeout: Span,
    ) -> Result<(Self, Holding), StoreError> {
        let (monitor, mut clock) = (Arc::<Monitor>::default(), Clock::default());
        let limit = clock.now() + within;
        let recipe = monitor.run(client, |now, seed| {
            Claim::new(ClaimOptions { target, ttl, give_up: now + within.max(timeout) }, seed)
        })?;
        let is_decided =
            |progress: &Progress| progress.holding.is_some() || progress.end.is_some() || progress.is_finished;
        // Only the cluster can say that others hold it, so the limit counts only after that answer.
        let progress = monitor.wait_for(|progress| is_decided(progress) || progress.is_queued);
        let waited = monitor.changed.wait_timeout_while(progress, until(clock.now(), limit), |it| !is_decided(it));
        let progress = waited.unwrap_or_else(PoisonError::into_inner).0;
        match &progress.holding {
            Some(holding) => {
                let (id, holding) = (holding.lease, holding.clone());
                drop(progress);
                Ok((Self { recipe, monitor, id }, holding))
            }
            None => {
                let error = progress.why_not_obtained();
                drop(progress);
                recipe.input(RecipeInput::Release);
                Err(error)
            }
        }
    }

    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// The answer comes from this client's own clock and knowledge, without a request.
    pub fn state(&self) -> Hold {
        self.monitor.lock().state(Clock::default().now())
    }

    /// Whether [`Lease::state`] is not [`Hold::Lost`].
    pub fn is_held(&self) -> bool {
        self.state() != Hold::Lost
    }

    /// Blocks until it is lost.
    pub fn wait_until_lost(&self) {
        let mut progress = self.monitor.lock();
        loop {
            let now = Clock::default().now();
            let (Hold::Held(left) | Hold::InDoubt(left)) = progress.state(now) else { return };
            let waited = self.monitor.changed.wait_timeout(progress, until(now, now + left));
            progress = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Ends the lease and waits until its keys are gone. Returns whether it was held until now.
    ///
    /// Dropping it ends the lease too, but does not wait.
    pub fn release(self) -> bool {
        let was_held = self.is_held();
        self.recipe.input(RecipeInput::Release);
        let progress = self.monitor.wait_for(|progress| progress.is_finished);
        was_held && progress.end == Some(End::Released)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.recipe.input(RecipeInput::Release);
    }
}

impl LockGuard {
    /// The fencing token: it grows from holder to holder.
    pub fn token(&self) -> Revision {
        self.fence.token
    }

    /// The key that exists as long as the lock is held.
    pub fn key(&self) -> &[u8] {
        &self.fence.key
    }

    /// The condition for a transaction that must not take effect once the lock is lost.
    pub fn condition(&self) -> Compare<'_> {
        self.fence.compare()
    }

    /// Releases the lock, and waits until the next client can get it. Returns whether it was held until now.
    pub fn release(self) -> bool {
        self.lease.release()
    }
}

impl Deref for LockGuard {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.lease
    }
}

impl Leadership {
    /// Replaces the value that others see. Returns the revision of the write. After an error other than
    /// [`StoreError::Lost`], this client still leads, with the value before.
    pub fn proclaim(&self, value: &[u8]) -> Result<Revision, StoreError> {
        let mut published = self.published.lock().unwrap_or_else(PoisonError::into_inner);
        if published.0 == value {
            return Ok(published.1);
        }
        let value = Bytes::copy_from_slice(value);
        self.monitor.lock().proclaimed = None;
        self.recipe.input(RecipeInput::Proclaim { value: value.clone() });
        let progress = self.monitor.wait_for(|progress| progress.proclaimed.is_some() || progress.end.is_some());
        let answer = progress.proclaimed.clone().ok_or(StoreError::Lost)?;
        let revision = answer.map_err(|why| StoreError::NotDone(WhyNotDone::Refused(why)))?;
        *published = (value, revision);
        Ok(revision)
    }

    /// Lets the next candidate lead. Returns whether this client was the leader until now.
    pub fn resign(self) -> bool {
        self.lock.release()
    }
}

impl Deref for Leadership {
    type Target = LockGuard;

    fn deref(&self) -> &LockGuard {
        &self.lock
    }
}

impl Iterator for Leaders {
    type Item = Result<Option<Leader>, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_ended {
            return None;
        }
        let mut progress = self.monitor.wait_for(|progress| progress.leader.is_some() || progress.end.is_some());
        if let Some(leader) = progress.leader.take() {
            return Some(Ok(leader));
        }
        self.has_ended = true;
        Some(Err(progress.why_not_obtained()))
    }
}

impl Drop for Leaders {
    fn drop(&mut self) {
        self.recipe.input(RecipeInput::Release);
    }
}

/// What a recipe has reported, for threads that wait for it.
#[derive(Debug, Default)]
struct Monitor {
    progress: Mutex<Progress>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Progress {
    /// Set while a claim is held.
    holding: Option<Holding>,
    is_in_doubt: bool,
    /// A claim has found others ahead of it.
    is_queued: bool,
    /// What a claim has last waited for, as a sentence.
    waits_for: String,
    /// The revision of the last published value, or the reason why it was refused.
    proclaimed: Option<Result<Revision, Refusal>>,
    /// The leader, if it was not taken yet.
    leader: Option<Option<Leader>>,
    end: Option<End>,
    /// Nothing is left of it.
    is_finished: bool,
}

impl Monitor {
    fn lock(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks until a recipe has made this progress.
    fn wait_for(&self, mut reached: impl FnMut(&Progress) -> bool) -> MutexGuard<'_, Progress> {
        let waited = self.changed.wait_while(self.lock(), |progress| !reached(progress) && !progress.is_finished);
        waited.unwrap_or_else(PoisonError::into_inner)
    }

    fn run<R: iosdb_store::recipes::Recipe + Send + 'static>(
        self: &Arc<Self>,
        client: &PipelinedClient,
        make: impl FnOnce(Time, u64) -> R,
    ) -> Result<RunningRecipe, StoreError> {
        let reporter = Reporter(self.clone());
        client.run_recipe(make, move |report| reporter.report(report)).map_err(StoreError::Ended)
    }
}

/// The side of a [`Monitor`] on the client's thread. It is dropped when the recipe has finished.
struct Reporter(Arc<Monitor>);

impl Reporter {
    fn report(&self, report: Report) {
        self.0.lock().report(report);
        self.0.changed.notify_all();
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.0.lock().is_finished = true;
        self.0.changed.notify_all();
    }
}

impl Progress {
    fn report(&mut self, report: Report) {
        match report {
            Report::Waiting { behind } => {
                (self.is_queued, self.waits_for) = (true, format!("\"{}\" is ahead", behind.escape_ascii()));
            }
            Report::Repeating { why } => self.waits_for = why,
            Report::Held(holding) => (self.holding, self.is_in_doubt) = (Some(holding), false),
            Report::InDoubt(holding) => (self.holding, self.is_in_doubt) = (Some(holding), true),
            Report::Proclaimed { revision } => self.proclaimed = Some(Ok(revision)),
            Report::NotProclaimed { why } => self.proclaimed = Some(Err(why)),
            Report::Leader(leader) => self.leader = Some(leader),
            Report::Ended(end) => (self.holding, self.end) = (None, Some(end)),
        }
    }

    fn state(&self, now: Time) -> Hold {
        match self.holding.as_ref().map(|holding| holding.until.since(now)) {
            None | Some(Span::ZERO) => Hold::Lost,
            Some(left) if self.is_in_doubt => Hold::InDoubt(left),
            Some(left) => Hold::Held(left),
        }
    }

    fn why_not_obtained(&self) -> StoreError {
        StoreError::NotObtained(match &self.end {
            Some(End::Failed(why)) => why.clone(),
            Some(End::GivenUp) if self.waits_for.is_empty() => "the cluster did not answer in time".to_owned(),
            Some(End::GivenUp) => format!("not in time: {}", self.waits_for),
            None if !self.is_finished => format!("not in time: {}", self.waits_for),
            _ => return StoreError::Ended(io::Error::new(io::ErrorKind::BrokenPipe, "the client has ended")),
        })
    }
}
