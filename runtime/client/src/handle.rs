//! A thread-safe client: a driver on a thread of its own.

use super::{
    Driver, DriverOptions, WatchEvent,
    recipes::{Recipes, Tell},
};
use bytes::Bytes;
use iosdb_core::{
    client::{Ask, OperationId, Outcome, WatchId, WhyNotDone},
    ids::Revision,
    time::{Span, Time},
};
use iosdb_net::{clock::Clock, random};
use iosdb_store::recipes::{Recipe, RecipeInput, Report};
use mio::Waker;
use std::{
    collections::BTreeMap,
    fmt, io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, Sender, channel, sync_channel},
    },
    thread::JoinHandle,
};

/// Maximum number of operations submitted and not yet taken by the thread. More are refused at once.
const QUEUE_MAX: usize = 65_536;
/// How long a dropped client may take to end its sessions. Without that, the cluster keeps them until they expire.
const CLOSE_WITHIN: Span = Span::millis(200);

/// The callback for an outcome. An error means that the client's loop has failed and the outcome is unknown.
type Callback = Box<dyn FnOnce(io::Result<Outcome>) + Send>;

/// A client of one cluster that any number of threads can use by reference. Dropping it ends its sessions.
pub struct PipelinedClient {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

/// The queue between the callers and the client's thread.
struct Shared {
    queue: Mutex<Queue>,
    waker: Arc<Waker>,
    seems_replaced: AtomicBool,
}

#[derive(Default)]
struct Queue {
    submissions: Vec<Submission>,
    watch_requests: Vec<WatchRequest>,
    /// Number of watches begun.
    watches: u64,
    recipe_requests: Vec<RecipeRequest>,
    /// Number of recipes begun.
    recipes: u64,
    /// When set, accept no more operations and end by this time.
    closing: Option<Time>,
    /// The client's thread has ended.
    ended: bool,
}

struct Submission {
    ask: Ask,
    payload: Bytes,
    deadline: Time,
    then: Callback,
}

/// A request about a watch, with the number of that watch.
enum WatchRequest {
    Begin { number: u64, payload: Bytes, from: Revision, events: Sender<WatchEvent> },
    Consumed { number: u64, bytes: usize },
    End { number: u64 },
}

/// A request about a recipe, with its number.
enum RecipeRequest {
    Begin { number: u64, recipe: Box<dyn Recipe + Send>, tell: Tell },
    Input { number: u64, input: RecipeInput },
}

/// A recipe that runs on the client's thread. It goes on when this is dropped.
pub struct RunningRecipe {
    shared: Arc<Shared>,
    number: u64,
}

impl RunningRecipe {
    /// Has no effect once the recipe has finished.
    pub fn input(&self, input: RecipeInput) {
        self.shared.ask(|queue| queue.recipe_requests.push(RecipeRequest::Input { number: self.number, input }));
    }
}

impl fmt::Debug for RunningRecipe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunningRecipe").field("number", &self.number).finish_non_exhaustive()
    }
}

/// A watch whose reports can be waited for. Dropping it ends the watch.
pub struct PendingWatch {
    shared: Arc<Shared>,
    number: u64,
    events: Receiver<WatchEvent>,
}

impl PendingWatch {
    /// Blocks until the next report. Returns an error if the client has ended.
    pub fn wait(&mut self) -> io::Result<WatchEvent> {
        let watched = self.events.recv().map_err(|_| client_ended())?;
        if let WatchEvent::Events { payload, .. } = &watched {
            let (number, bytes) = (self.number, payload.len());
            self.shared.ask(|queue| queue.watch_requests.push(WatchRequest::Consumed { number, bytes }));
        }
        Ok(watched)
    }
}

impl Drop for PendingWatch {
    fn drop(&mut self) {
        self.shared.ask(|queue| queue.watch_requests.push(WatchRequest::End { number: self.number }));
    }
}

impl fmt::Debug for PendingWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingWatch").field("number", &self.number).finish_non_exhaustive()
    }
}

/// An operation whose outcome can be waited for.
#[derive(Debug)]
pub struct Pending {
    outcome: Receiver<io::Result<Outcome>>,
}

impl Pending {
    /// Blocks until the outcome is known, at the latest until the operation's deadline.
    pub fn wait(self) -> io::Result<Outcome> {
        self.outcome.recv().unwrap_or_else(|_| Err(client_ended()))
    }
}

impl fmt::Debug for PipelinedClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PipelinedClient").finish_non_exhaustive()
    }
}

impl PipelinedClient {
    /// Starts the client's thread. For the arguments, see [`Driver::new`].
    pub fn start(addresses: &[String], options: DriverOptions) -> io::Result<Self> {
        let driver = Driver::new(addresses, options)?;
        let shared = Arc::new(Shared { waker: driver.waker(), queue: Mutex::default(), seems_replaced: false.into() });
        let served = shared.clone();
        let thread = std::thread::Builder::new().name("client".to_owned()).spawn(move || serve(driver, &served))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Submits an operation that ends within `timeout`. Never blocks.
    pub fn submit(&self, ask: impl Into<Ask>, payload: Bytes, timeout: Span) -> Pending {
        let (deliver, outcome) = sync_channel(1);
        // The receiver may have been dropped, if the caller ignores the outcome.
        self.submit_then(ask, payload, timeout, move |outcome| drop(deliver.send(outcome)));
        Pending { outcome }
    }

    /// Submits an operation that ends within `timeout`, and calls `then` with its outcome. `then` runs on the client's
    /// thread, so it must be quick, and a panic in it ends the client. If the queue is full or the client has ended,
    /// `then` is called at once on this thread.
    pub fn submit_then(
        &self,
        ask: impl Into<Ask>,
        payload: Bytes,
        timeout: Span,
        then: impl FnOnce(io::Result<Outcome>) + Send + 'static,
    ) {
        let deadline = Clock::default().now() + timeout;
        let submission = Submission { ask: ask.into(), payload, deadline, then: Box::new(then) };
        let mut queue = self.shared.queue();
        if queue.ended {
            drop(queue);
            return (submission.then)(Err(client_ended()));
        }
        if queue.submissions.len() >= QUEUE_MAX {
            drop(queue);
            let why = WhyNotDone::QueueFull { limit: QUEUE_MAX };
            return (submission.then)(Ok(Outcome::NotDone { why }));
        }
        queue.submissions.push(submission);
        // With earlier submissions in the queue, the thread is already woken.
        let wakes = queue.submissions.len() == 1;
        drop(queue);
        if wakes {
            self.shared.wake();
        }
    }

    /// Submits an operation and waits for its outcome, for at most `timeout`.
    pub fn call(&self, ask: impl Into<Ask>, payload: Bytes, timeout: Span) -> io::Result<Outcome> {
        self.submit(ask, payload, timeout).wait()
    }

    /// Watches keys, starting at the revision `from`. Reports wait in memory until the caller takes them, within
    /// [`iosdb_core::client::ClientOptions::watch_credit`].
    pub fn watch(&self, payload: Bytes, from: Revision) -> PendingWatch {
        let (sender, events) = channel();
        let mut number = 0;
        self.shared.ask(|queue| {
            queue.watches += 1;
            number = queue.watches;
            queue.watch_requests.push(WatchRequest::Begin { number, payload, from, events: sender });
        });
        PendingWatch { shared: self.shared.clone(), number, events }
    }

    /// Runs a recipe, such as a lock, until it has finished. `make` gets the current time and a random seed. `tell`
    /// gets the reports on the client's thread, so it must be quick. The last one is [`Report::Ended`]; the recipe may
    /// still remove what it has left behind, and `tell` is dropped after that.
    pub fn run_recipe<R: Recipe + Send + 'static>(
        &self,
        make: impl FnOnce(Time, u64) -> R,
        tell: impl FnMut(Report) + Send + 'static,
    ) -> io::Result<RunningRecipe> {
        let recipe = Box::new(make(Clock::default().now(), random()? as u64));
        let (mut number, tell) = (0, Box::new(tell));
        let is_open = self.shared.ask(|queue| {
            queue.recipes += 1;
            number = queue.recipes;
            queue.recipe_requests.push(RecipeRequest::Begin { number, recipe, tell });
        });
        if is_open { Ok(RunningRecipe { shared: self.shared.clone(), number }) } else { Err(client_ended()) }
    }

    /// Whether another cluster seems to have replaced that of this client: see [`Driver::seems_replaced`].
    pub fn seems_replaced(&self) -> bool {
        self.shared.seems_replaced.load(Ordering::Relaxed)
    }

    /// Finishes all operations, releases what recipes hold, ends the sessions and closes the connections, within
    /// `timeout`.
    pub fn close(mut self, timeout: Span) {
        self.end_within(timeout);
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the client's thread has panicked");
        }
    }

    fn end_within(&self, timeout: Span) {
        let deadline = Clock::default().now() + timeout;
        self.shared.queue().closing.get_or_insert(deadline);
        self.shared.wake();
    }
}

impl Drop for PipelinedClient {
    fn drop(&mut self) {
        self.end_within(CLOSE_WITHIN);
    }
}

impl Shared {
    /// Ignores poisoning: only a failed allocation can panic while the lock is held.
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a request for the client's thread. Once that has ended, `push` is dropped, and with it the sender of
    /// reports. Returns whether it was called.
    fn ask(&self, push: impl FnOnce(&mut Queue)) -> bool {
        let mut queue = self.queue();
        if queue.ended {
            return false;
        }
        push(&mut queue);
        drop(queue);
        self.wake();
        true
    }

    fn wake(&self) {
        if let Err(error) = self.waker.wake() {
            tracing::error!(%error, "cannot wake the client's loop; it will continue at its next iteration");
        }
    }
}

/// Marks the client as ended when dropped, even by a panic of its thread. So no caller waits for ever.
struct EndGuard<'d>(&'d Shared);

impl Drop for EndGuard<'_> {
    fn drop(&mut self) {
        let mut queue = self.0.queue();
        queue.ended = true;
        // This drops the senders, so waiting callers get an error.
        queue.submissions.clear();
        queue.watch_requests.clear();
        queue.recipe_requests.clear();
    }
}

/// The watches of a client's thread.
#[derive(Default)]
struct Watches {
    by_number: BTreeMap<u64, WatchId>,
    events: BTreeMap<WatchId, Sender<WatchEvent>>,
}

impl Watches {
    fn handle(&mut self, driver: &mut Driver, request: WatchRequest) {
        match request {
            WatchRequest::Begin { number, payload, from, events } => {
                let watch = driver.watch(payload, from);
                self.by_number.insert(number, watch);
                self.events.insert(watch, events);
            }
            WatchRequest::Consumed { number, bytes } => {
                if let Some(watch) = self.by_number.get(&number) {
                    driver.consumed(*watch, bytes);
                }
            }
            WatchRequest::End { number } => {
                if let Some(watch) = self.by_number.remove(&number) {
                    self.events.remove(&watch);
                    driver.unwatch(watch);
                }
            }
        }
    }

    fn deliver(&self, driver: &mut Driver, recipes: &mut Recipes) {
        let arrived: Vec<WatchEvent> = driver.watch_events().collect();
        for watched in arrived {
            let (WatchEvent::Events { watch, .. } | WatchEvent::Ended { watch, .. }) = &watched;
            match self.events.get(watch) {
                // The receiver is dropped just before the request that ends the watch.
                Some(events) => drop(events.send(watched)),
                None => recipes.watched(driver, watched),
            }
        }
    }
}

/// The main function of the client's thread.
fn serve(mut driver: Driver, shared: &Shared) {
    let _end_guard = EndGuard(shared);
    let (mut waiting, mut watches, mut recipes) = (BTreeMap::new(), Watches::default(), Recipes::default());
    let end = loop {
        let closing = take_requests(&mut driver, shared, &mut waiting, &mut watches, &mut recipes);
        if closing.is_some() {
            recipes.release_all();
        }
        recipes.advance(&mut driver);
        let now = driver.now();
        let close_by = closing.filter(|deadline| recipes.are_finished() || *deadline <= now);
        let turned = match close_by {
            Some(deadline) => driver.close(deadline),
            None => driver.turn([closing, recipes.deadline()].into_iter().flatten().min()),
        };
        shared.seems_replaced.store(driver.seems_replaced(), Ordering::Relaxed);
        for completion in driver.completions() {
            match waiting.remove(&completion.operation) {
                Some(then) => then(Ok(completion.outcome)),
                None => recipes.completed(completion.operation, completion.outcome),
            }
        }
        watches.deliver(&mut driver, &mut recipes);
        if close_by.is_some() || turned.is_err() {
            break turned;
        }
    };
    let why = || end.as_ref().err().map_or_else(client_ended, |error| io::Error::new(error.kind(), error.to_string()));
    recipes.abandon(&why().to_string());
    let left = std::mem::take(&mut shared.queue().submissions).into_iter().map(|submission| submission.then);
    for then in waiting.into_values().chain(left) {
        then(Err(why()));
    }
}

/// Takes what callers have queued since the last call. Returns the deadline by which the client must close, if it must.
fn take_requests(
    driver: &mut Driver,
    shared: &Shared,
    waiting: &mut BTreeMap<OperationId, Callback>,
    watches: &mut Watches,
    recipes: &mut Recipes,
) -> Option<Time> {
    let mut queue = shared.queue();
    let (submissions, watch_requests) =
        (std::mem::take(&mut queue.submissions), std::mem::take(&mut queue.watch_requests));
    let (recipe_requests, closing) = (std::mem::take(&mut queue.recipe_requests), queue.closing);
    drop(queue);
    watch_requests.into_iter().for_each(|request| watches.handle(driver, request));
    for request in recipe_requests {
        match request {
            RecipeRequest::Begin { number, recipe, tell } => recipes.begin(number, recipe, tell),
            RecipeRequest::Input { number, input } => recipes.input(number, input),
        }
    }
    for Submission { ask, payload, deadline, then } in submissions {
        waiting.insert(driver.submit(ask, payload, deadline), then);
    }
    closing
}

fn client_ended() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the client has ended")
}
