//! The background thread behind a client's handle, and the queue through which callers reach that thread.
//!
//! The thread owns the [`Driver`], and with it the session and every request that was sent. A future only waits for a
//! result. So dropping a future cannot disturb the session's sequence numbers, and leases are refreshed no matter how
//! busy the callers are.

mod tasks;
mod thread;

pub use tasks::Tasks;

use crate::{
    Tls,
    driver::{Driver, WatchEvent},
    error::CallError,
    member_error::MemberErrors,
    monitor::{Monitor, Publisher, monitor},
};
use bytes::Bytes;
use iosdb_core::{
    Nanos, Revision, Time,
    client::{ClientOptions, ExecutionMode, Outcome},
};
use iosdb_net::clock::Clock;
use mio::Waker;
use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

/// How long the thread may take to release the client's locks and end its session after the [`Worker`] is dropped.
const DROP_TIMEOUT: Nanos = Nanos::secs(5);

/// The callers' handle to the background thread. Dropping the handle closes the client in the background.
pub struct Worker<T: Tasks = ()> {
    shared: Arc<Shared<T>>,
    /// This monitor closes when the thread exits.
    thread: Monitor<()>,
    next_id: AtomicU64,
}

/// Identifies a call, a watch, or one of the [`Tasks`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TaskId(u64);

struct Shared<T: Tasks> {
    queue: Mutex<Queue<T>>,
    waker: Arc<Waker>,
    seems_replaced: AtomicBool,
}

#[derive(Default)]
struct Queue<T: Tasks> {
    /// Calls that wait for capacity in the driver: lease refreshes first, then the others by deadline. A dropped future
    /// removes its call, so the queue holds at most one call for each live future.
    calls: BTreeMap<(Time, TaskId), Call>,
    /// The thread takes all pending commands in each iteration.
    commands: Vec<Command<T>>,
    /// The deadline for closing. Once it is set, no new work is accepted, and the thread exits by this time.
    close_deadline: Option<Time>,
    /// The thread was woken and has not looked at the queue yet.
    is_notified: bool,
    /// The thread's event loop has exited.
    has_stopped: bool,
    /// The failed connections at the time when a call last failed.
    connection_errors: MemberErrors,
}

type CallResult = Result<Outcome, CallError>;

struct Call {
    execution_mode: ExecutionMode,
    payload: Bytes,
    deadline: Time,
    result: Publisher<Option<CallResult>>,
}

enum Command<T: Tasks> {
    Watch { id: TaskId, payload: Bytes, from: Revision, events: Publisher<VecDeque<WatchEvent>> },
    ReturnCredit { id: TaskId, bytes: usize },
    Unwatch { id: TaskId },
    Task { id: TaskId, command: T::Command },
}

impl<T: Tasks> Worker<T> {
    /// Starts the background thread, with a driver for the members at `addresses`.
    pub fn start(addresses: &[String], client: ClientOptions, tls: Option<Tls>) -> Result<Self, CallError> {
        // Calls get a quarter of the driver's capacity. The rest is reserved for locks and leases.
        let calls_max = client.operations_max.div_ceil(4);
        let driver =
            Driver::new(addresses, client.into()).map_err(CallError::Io)?.with_tls(tls).with_urgent(T::is_urgent);
        let shared = Arc::new(Shared { waker: driver.waker(), queue: Mutex::default(), seems_replaced: false.into() });
        let (running, thread) = monitor(());
        let event_loop = thread::EventLoop::new(driver, shared.clone(), calls_max);
        let run = move || {
            event_loop.run();
            drop(running);
        };
        std::thread::Builder::new().name("iosdb-client".to_owned()).spawn(run).map_err(CallError::Io)?;
        Ok(Self { shared, thread, next_id: 0.into() })
    }

    /// Executes a request within `timeout`. It is queued at once, even before the future is polled.
    pub fn call(
        &self,
        execution_mode: ExecutionMode,
        payload: Bytes,
        timeout: Nanos,
    ) -> impl Future<Output = CallResult> {
        let deadline = Clock::default().now() + timeout;
        // The refresh of a lease must not wait behind other calls.
        let key = (if T::is_urgent(&payload) { Time::ZERO } else { deadline }, self.next_id());
        let (result, monitor) = monitor(None);
        let call = Call { execution_mode, payload, deadline, result };
        let queued = self
            .start_task(|queue| drop(queue.calls.insert(key, call)))
            .map(|()| QueuedCall { shared: &self.shared, key });
        async move {
            let _queued = queued?;
            monitor.wait(Option::take).await.unwrap_or(Err(CallError::Stopped))
        }
    }

    /// Starts a watch. The watch pauses after [`ClientOptions::watch_credit`] bytes of events, until
    /// [`Worker::return_credit`] is called.
    pub fn watch(&self, payload: Bytes, from: Revision) -> Result<(TaskId, Monitor<VecDeque<WatchEvent>>), CallError> {
        let id = self.next_id();
        let (events, monitor) = monitor(VecDeque::new());
        self.start_task(|queue| queue.commands.push(Command::Watch { id, payload, from, events }))?;
        Ok((id, monitor))
    }

    /// Reports that the reader of a watch has consumed `bytes` of events, so that the cluster may send more.
    pub fn return_credit(&self, id: TaskId, bytes: usize) {
        self.send(Command::ReturnCredit { id, bytes });
    }

    /// Cancels a watch.
    pub fn unwatch(&self, id: TaskId) {
        self.send(Command::Unwatch { id });
    }

    /// Starts a task, with a command for [`Tasks::execute`].
    pub fn start_with(&self, command: T::Command) -> Result<TaskId, CallError> {
        let id = self.next_id();
        self.start_task(|queue| queue.commands.push(Command::Task { id, command }))?;
        Ok(id)
    }

    /// Passes a further command to a task. Has no effect once the thread has exited.
    pub fn command(&self, id: TaskId, command: T::Command) {
        self.send(Command::Task { id, command });
    }

    /// Whether the cluster seems to have been replaced: [`Driver::seems_replaced`], as of the thread's last iteration.
    pub fn seems_replaced(&self) -> bool {
        self.shared.seems_replaced.load(Ordering::Relaxed)
    }

    /// The connections that had failed when a call last failed.
    pub fn connection_errors(&self) -> MemberErrors {
        self.shared.queue().connection_errors.clone()
    }

    /// Finishes all calls, releases what the tasks hold, and ends the session. Takes at most `timeout`.
    pub async fn close(&self, timeout: Nanos) {
        self.start_closing(timeout);
        self.thread.closed().await;
    }

    fn start_closing(&self, timeout: Nanos) {
        let deadline = Clock::default().now() + timeout;
        let mut queue = self.shared.queue();
        queue.close_deadline.get_or_insert(deadline);
        self.notify(queue);
    }

    fn next_id(&self) -> TaskId {
        TaskId(self.next_id.fetch_add(1, Ordering::Relaxed))
    }

    fn start_task(&self, push: impl FnOnce(&mut Queue<T>)) -> Result<(), CallError> {
        let mut queue = self.shared.queue();
        if queue.close_deadline.is_some() || queue.has_stopped {
            return Err(CallError::CLOSED);
        }
        push(&mut queue);
        self.notify(queue);
        Ok(())
    }

    fn send(&self, command: Command<T>) {
        let mut queue = self.shared.queue();
        if !queue.has_stopped {
            queue.commands.push(command);
            self.notify(queue);
        }
    }

    fn notify(&self, mut queue: MutexGuard<'_, Queue<T>>) {
        let was_notified = std::mem::replace(&mut queue.is_notified, true);
        drop(queue);
        if !was_notified && let Err(error) = self.shared.waker.wake() {
            self.shared.queue().is_notified = false;
            tracing::error!(%error, "cannot wake the client's thread; it continues at its next event");
        }
    }
}

impl<T: Tasks> Drop for Worker<T> {
    fn drop(&mut self) {
        self.start_closing(DROP_TIMEOUT);
    }
}

impl<T: Tasks> fmt::Debug for Worker<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").finish_non_exhaustive()
    }
}

impl<T: Tasks> Shared<T> {
    /// Locks the queue. Poisoning is ignored, because only a failed allocation can panic while the lock is held.
    fn queue(&self) -> MutexGuard<'_, Queue<T>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Withdraws the call of a dropped future, unless the thread has already taken the call from the queue.
struct QueuedCall<'a, T: Tasks> {
    shared: &'a Shared<T>,
    key: (Time, TaskId),
}

impl<T: Tasks> Drop for QueuedCall<'_, T> {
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

    /// Returns a worker whose driver has no capacity for another call, and the listener of a member that never
    /// responds.
    fn full_worker() -> (Worker, TcpListener) {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let options = ClientOptions { operations_max: 4, ..ClientOptions::default() };
        let worker = <Worker>::start(&[silent.local_addr().unwrap().to_string()], options, None).unwrap();
        // The first call stays in the driver after its future is dropped.
        let mut first = Box::pin(write(&worker, Nanos::secs(600)));
        poll_once(first.as_mut());
        while !worker.shared.queue().calls.is_empty() {
            std::thread::yield_now();
        }
        drop(first);
        (worker, silent)
    }

    fn write(worker: &Worker, timeout: Nanos) -> impl Future<Output = CallResult> {
        worker.call(ExecutionMode::Write, Bytes::from_static(b"w"), timeout)
    }

    fn poll_once(future: Pin<&mut impl Future>) {
        assert!(future.poll(&mut Context::from_waker(std::task::Waker::noop())).is_pending());
    }

    #[test]
    fn dropped_futures_leave_the_queue() {
        let (worker, _silent) = full_worker();
        let mut waiting: Vec<_> = (0..1000).map(|_| Box::pin(write(&worker, Nanos::secs(600)))).collect();
        waiting.iter_mut().for_each(|future| poll_once(future.as_mut()));
        assert_eq!(worker.shared.queue().calls.len(), 1000);
        drop(waiting);
        assert!(worker.shared.queue().calls.is_empty());
    }

    #[test]
    fn queued_call_times_out_as_not_done() {
        let (worker, _silent) = full_worker();
        let result = block_on(write(&worker, Nanos::millis(20)));
        assert!(matches!(result, Ok(Outcome::NotDone { reason: WhyNotDone::Deadline { .. } })), "{result:?}");
    }

    #[test]
    fn closing_fails_queued_calls_and_rejects_new_ones() {
        let (worker, _silent) = full_worker();
        let mut queued = pin!(write(&worker, Nanos::secs(600)));
        poll_once(queued.as_mut());
        block_on(worker.close(Nanos::millis(20)));
        for result in [block_on(queued), block_on(write(&worker, Nanos::secs(600)))] {
            assert!(matches!(result, Err(CallError::NotDone(WhyNotDone::Closed))), "{result:?}");
        }
    }
}
