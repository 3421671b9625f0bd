//! The background thread behind a client's `Store` handle, and the queue through which callers reach that thread.
//!
//! The thread owns the [`Driver`], and with it the session and every request that was sent. A future only waits for a
//! result. So dropping a future cannot disturb the session's sequence numbers, and leases are refreshed no matter how
//! busy the callers are.

mod recipes;
mod thread;

use crate::{
    Tls,
    driver::{Driver, WatchEvent},
    error::StoreError,
    member_error::MemberErrors,
    monitor::{Monitor, Publisher, monitor},
};
use bytes::Bytes;
use iosdb_core::{
    Revision, Span, Time,
    client::{ClientOptions, ExecutionMode, Outcome},
};
use iosdb_net::{clock::Clock, random};
use iosdb_store::{
    is_refresh,
    recipes::{Recipe, RecipeInput, Report},
};
use mio::Waker;
use recipes::OnReport;
use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

/// How long the thread may take to release the client's locks and end its session after the [`Worker`] is dropped.
const DROP_TIMEOUT: Span = Span::secs(5);

/// The callers' handle to the background thread. Dropping the handle closes the client in the background.
pub struct Worker {
    shared: Arc<Shared>,
    /// This monitor closes when the thread ends.
    thread: Monitor<()>,
    next_id: AtomicU64,
}

/// Identifies a call, a watch or a recipe. A recipe is a state machine that runs in the client, such as a lock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TaskId(u64);

struct Shared {
    queue: Mutex<Queue>,
    waker: Arc<Waker>,
    seems_replaced: AtomicBool,
}

#[derive(Default)]
struct Queue {
    /// Calls that wait for room in the driver: lease refreshes first, then the others by deadline. A dropped future
    /// removes its call, so the queue holds at most one call for each live future.
    calls: BTreeMap<(Time, TaskId), Call>,
    /// The thread takes all pending commands in each iteration.
    commands: Vec<Command>,
    /// The deadline for closing. Once it is set, no new work is accepted, and the thread ends by this time.
    close_deadline: Option<Time>,
    /// The thread was woken and has not looked at the queue yet.
    is_notified: bool,
    /// The thread's event loop has ended.
    has_stopped: bool,
    /// The failed connections at the time when a call last failed.
    connection_errors: MemberErrors,
}

type CallResult = Result<Outcome, StoreError>;

struct Call {
    execution_mode: ExecutionMode,
    payload: Bytes,
    deadline: Time,
    result: Publisher<Option<CallResult>>,
}

enum Command {
    Watch { id: TaskId, payload: Bytes, from: Revision, events: Publisher<VecDeque<WatchEvent>> },
    ReturnCredit { id: TaskId, bytes: usize },
    Unwatch { id: TaskId },
    StartRecipe { id: TaskId, recipe: Box<dyn Recipe + Send>, on_report: OnReport },
    RecipeInput { id: TaskId, input: RecipeInput },
}

impl Worker {
    pub fn start(addresses: &[String], client: ClientOptions, tls: Option<Tls>) -> Result<Self, StoreError> {
        // Calls get a quarter of the driver's capacity. The rest is reserved for locks and leases.
        let calls_max = client.operations_max.div_ceil(4);
        let driver = Driver::new(addresses, client.into()).map_err(StoreError::Io)?.with_tls(tls);
        let shared = Arc::new(Shared { waker: driver.waker(), queue: Mutex::default(), seems_replaced: false.into() });
        let (running, thread) = monitor(());
        let event_loop = thread::EventLoop::new(driver, shared.clone(), calls_max);
        let run = move || {
            event_loop.run();
            drop(running);
        };
        std::thread::Builder::new().name("iosdb-client".to_owned()).spawn(run).map_err(StoreError::Io)?;
        Ok(Self { shared, thread, next_id: 0.into() })
    }

    /// Executes a request within `timeout`. It is queued at once, even before the future is polled.
    pub fn call(
        &self,
        execution_mode: ExecutionMode,
        payload: Bytes,
        timeout: Span,
    ) -> impl Future<Output = CallResult> {
        let deadline = Clock::default().now() + timeout;
        // The refresh of a lease must not wait behind other calls.
        let key = (if is_refresh(&payload) { Time::ZERO } else { deadline }, self.next_id());
        let (result, monitor) = monitor(None);
        let call = Call { execution_mode, payload, deadline, result };
        let queued = self
            .start_task(|queue| drop(queue.calls.insert(key, call)))
            .map(|()| QueuedCall { shared: &self.shared, key });
        async move {
            let _queued = queued?;
            monitor.wait(Option::take).await.unwrap_or(Err(StoreError::Stopped))
        }
    }

    /// Starts a watch. The watch pauses after [`ClientOptions::watch_credit`] bytes of events, until
    /// [`Worker::return_credit`] is called.
    pub fn watch(&self, payload: Bytes, from: Revision) -> Result<(TaskId, Monitor<VecDeque<WatchEvent>>), StoreError> {
        let (id, (events, monitor)) = (self.next_id(), monitor(VecDeque::new()));
        self.start_task(|queue| queue.commands.push(Command::Watch { id, payload, from, events }))?;
        Ok((id, monitor))
    }

    pub fn return_credit(&self, id: TaskId, bytes: usize) {
        self.send(Command::ReturnCredit { id, bytes });
    }

    pub fn unwatch(&self, id: TaskId) {
        self.send(Command::Unwatch { id });
    }

    /// Runs a recipe. `make` builds it from a random seed. `on_report` is dropped when the recipe has finished.
    pub fn run_recipe<R: Recipe + Send + 'static>(
        &self,
        make: impl FnOnce(u64) -> R,
        on_report: impl FnMut(Report) + Send + 'static,
    ) -> Result<TaskId, StoreError> {
        let recipe = Box::new(make(random().map_err(StoreError::Io)? as u64));
        let (id, on_report) = (self.next_id(), Box::new(on_report));
        self.start_task(|queue| queue.commands.push(Command::StartRecipe { id, recipe, on_report }))?;
        Ok(id)
    }

    /// Passes an input to a recipe. Has no effect once the recipe has finished.
    pub fn recipe_input(&self, id: TaskId, input: RecipeInput) {
        self.send(Command::RecipeInput { id, input });
    }

    /// Whether the cluster seems to have been replaced: [`Driver::seems_replaced`], as of the thread's last iteration.
    pub fn seems_replaced(&self) -> bool {
        self.shared.seems_replaced.load(Ordering::Relaxed)
    }

    pub fn connection_errors(&self) -> MemberErrors {
        self.shared.queue().connection_errors.clone()
    }

    /// Finishes all calls, releases the recipes' locks and leases, and ends the session. Takes at most `timeout`.
    pub async fn close(&self, timeout: Span) {
        self.start_closing(timeout);
        self.thread.closed().await;
    }

    fn start_closing(&self, timeout: Span) {
        let deadline = Clock::default().now() + timeout;
        let mut queue = self.shared.queue();
        queue.close_deadline.get_or_insert(deadline);
        self.notify(queue);
    }

    fn next_id(&self) -> TaskId {
        TaskId(self.next_id.fetch_add(1, Ordering::Relaxed))
    }

    fn start_task(&self, push: impl FnOnce(&mut Queue)) -> Result<(), StoreError> {
        let mut queue = self.shared.queue();
        if queue.close_deadline.is_some() || queue.has_stopped {
            return Err(StoreError::CLOSED);
        }
        push(&mut queue);
        self.notify(queue);
        Ok(())
    }

    fn send(&self, command: Command) {
        let mut queue = self.shared.queue();
        if !queue.has_stopped {
            queue.commands.push(command);
            self.notify(queue);
        }
    }

    fn notify(&self, mut queue: MutexGuard<'_, Queue>) {
        let was_notified = std::mem::replace(&mut queue.is_notified, true);
        drop(queue);
        if !was_notified && let Err(error) = self.shared.waker.wake() {
            self.shared.queue().is_notified = false;
            tracing::error!(%error, "cannot wake the client's thread; it continues at its next event");
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.start_closing(DROP_TIMEOUT);
    }
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").finish_non_exhaustive()
    }
}

impl Shared {
    /// Locks the queue. Poisoning is ignored, because only a failed allocation can panic while the lock is held.
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Withdraws the call of a dropped future, unless the thread has already taken the call from the queue.
struct QueuedCall<'a> {
    shared: &'a Shared,
    key: (Time, TaskId),
}

impl Drop for QueuedCall<'_> {
    fn drop(&mut self) {
        let _call = self.shared.queue().calls.remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blocking::block_on;
    use iosdb_core::client::WhyNotDone;
    use std::{
        net::TcpListener,
        pin::{Pin, pin},
        task::Context,
    };

    /// Returns a worker whose driver has no room for another call, and the listener of a member that never answers.
    fn full_worker() -> (Worker, TcpListener) {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let options = ClientOptions { operations_max: 4, ..ClientOptions::default() };
        let worker = Worker::start(&[silent.local_addr().unwrap().to_string()], options, None).unwrap();
        // The first call stays in the driver after its future is dropped.
        let mut first = Box::pin(write(&worker, Span::secs(600)));
        poll_once(first.as_mut());
        while !worker.shared.queue().calls.is_empty() {
            std::thread::yield_now();
        }
        drop(first);
        (worker, silent)
    }

    fn write(worker: &Worker, timeout: Span) -> impl Future<Output = CallResult> {
        worker.call(ExecutionMode::Write, Bytes::from_static(b"w"), timeout)
    }

    fn poll_once(future: Pin<&mut impl Future>) {
        assert!(future.poll(&mut Context::from_waker(std::task::Waker::noop())).is_pending());
    }

    #[test]
    fn dropped_futures_leave_the_queue() {
        let (worker, _silent) = full_worker();
        let mut waiting: Vec<_> = (0..1000).map(|_| Box::pin(write(&worker, Span::secs(600)))).collect();
        waiting.iter_mut().for_each(|future| poll_once(future.as_mut()));
        assert_eq!(worker.shared.queue().calls.len(), 1000);
        drop(waiting);
        assert!(worker.shared.queue().calls.is_empty());
    }

    #[test]
    fn queued_call_times_out_as_not_done() {
        let (worker, _silent) = full_worker();
        let result = block_on(write(&worker, Span::millis(20)));
        assert!(matches!(result, Ok(Outcome::NotDone { why: WhyNotDone::Deadline { .. } })), "{result:?}");
    }

    #[test]
    fn closing_ends_queued_calls_and_refuses_new_ones() {
        let (worker, _silent) = full_worker();
        let mut queued = pin!(write(&worker, Span::secs(600)));
        poll_once(queued.as_mut());
        block_on(worker.close(Span::millis(20)));
        for result in [block_on(queued), block_on(write(&worker, Span::secs(600)))] {
            assert!(matches!(result, Err(StoreError::NotDone(WhyNotDone::Closed))), "{result:?}");
        }
    }
}
