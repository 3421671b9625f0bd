//! A condition variable for async code: the background thread updates a value, and futures wait for it.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker},
};

/// The waiting side of the shared value. Any number of futures can wait at a time.
#[derive(Debug)]
pub struct Monitor<T>(Arc<Mutex<State<T>>>);

/// The updating side of the shared value. Dropping it wakes all waiters for good, so no future hangs after the
/// background thread has exited.
#[derive(Debug)]
pub struct Publisher<T>(Monitor<T>);

#[derive(Debug)]
struct State<T> {
    value: T,
    is_closed: bool,
    wakers: BTreeMap<WaiterId, Waker>,
    last_waiter: WaiterId,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct WaiterId(u64);

/// The waiter id reserved for streams, which wait through [`Monitor::poll`].
const STREAM_WAITER: WaiterId = WaiterId(0);

/// Creates the two sides of a shared value.
pub fn monitor<T>(value: T) -> (Publisher<T>, Monitor<T>) {
    let state =
        Arc::new(Mutex::new(State { value, is_closed: false, wakers: BTreeMap::new(), last_waiter: STREAM_WAITER }));
    (Publisher(Monitor(state.clone())), Monitor(state))
}

impl<T> Monitor<T> {
    /// Calls `read` with the current value, under the lock.
    pub fn read<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        read(&self.lock().value)
    }

    /// Waits until `check` returns a result. Returns `None` if the publisher is dropped first.
    pub async fn wait<R>(&self, mut check: impl FnMut(&mut T) -> Option<R>) -> Option<R> {
        let waiter = {
            let mut state = self.lock();
            state.last_waiter.0 += 1;
            Waiter { monitor: self, id: state.last_waiter }
        };
        poll_fn(|context| self.poll_as(waiter.id, context, &mut check)).await
    }

    /// Waits until the publisher is dropped.
    pub async fn closed(&self) {
        self.wait(|_| None::<()>).await;
    }

    /// Like [`Monitor::wait`], for a stream that owns the monitor.
    pub fn poll<R>(&mut self, context: &Context<'_>, check: impl FnOnce(&mut T) -> Option<R>) -> Poll<Option<R>> {
        self.poll_as(STREAM_WAITER, context, check)
    }

    fn poll_as<R>(
        &self,
        waiter: WaiterId,
        context: &Context<'_>,
        check: impl FnOnce(&mut T) -> Option<R>,
    ) -> Poll<Option<R>> {
        let mut state = self.lock();
        let result = check(&mut state.value);
        if result.is_some() || state.is_closed {
            return Poll::Ready(result);
        }
        state.wakers.insert(waiter, context.waker().clone());
        Poll::Pending
    }

    /// Locks the state. Poisoning is ignored, because this function also runs in `Drop`, where it must not panic.
    /// Ignoring it is safe, because no update panics halfway.
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A guard that removes a future's waker when the future is dropped. Otherwise `select!` in a loop would accumulate
/// wakers.
struct Waiter<'a, T> {
    monitor: &'a Monitor<T>,
    id: WaiterId,
}

impl<T> Drop for Waiter<'_, T> {
    fn drop(&mut self) {
        let _waker = self.monitor.lock().wakers.remove(&self.id);
    }
}

impl<T> Publisher<T> {
    /// Changes the value and wakes all waiters.
    pub fn update(&self, update: impl FnOnce(&mut T)) {
        self.notify(|state| update(&mut state.value));
    }

    fn notify(&self, update: impl FnOnce(&mut State<T>)) {
        let mut state = self.0.lock();
        update(&mut state);
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.into_values().for_each(Waker::wake);
    }
}

impl<T> Drop for Publisher<T> {
    fn drop(&mut self) {
        self.notify(|state| state.is_closed = true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;

    #[test]
    fn dropped_futures_leave_no_wakers() {
        let (_publisher, monitor) = monitor(());
        for _ in 0..100 {
            let mut future = pin!(monitor.closed());
            assert!(future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            assert_eq!(monitor.lock().wakers.len(), 1);
        }
        assert!(monitor.lock().wakers.is_empty());
    }
}
