//! Serves clients while a member starts. Reading the member's state may take seconds, and resolving the member's host
//! name may take minutes. During that time, health checks must see that the process is alive but not ready. All other
//! requests are rejected.

use crate::{budget::Budget, clients::Clients, gateway::Scope};
use iosdb_net::{
    Listener,
    clock::{Clock, until},
};
use mio::{Events, Poll, Waker};
use std::{
    collections::VecDeque,
    io,
    sync::mpsc::{Receiver, Sender, channel},
    thread,
};

/// While one thread starts the member, a temporary event loop serves clients. The starting thread uses this handle to
/// add listeners to that loop. Dropping the handle stops the loop, even after a panic.
pub(crate) struct StartupServer<'w> {
    /// Sending `None` stops the temporary event loop.
    listeners: Sender<Option<(Listener, Scope)>>,
    waker: &'w Waker,
}

impl StartupServer<'_> {
    /// Serves the connections of `listener` from now on.
    pub(crate) fn serve(&self, listener: Listener, scope: Scope) {
        self.send(Some((listener, scope)));
    }

    fn send(&self, message: Option<(Listener, Scope)>) {
        // The receiver is gone only after an error, which `serve_clients_during` returns.
        let _ = self.listeners.send(message);
        if let Err(error) = self.waker.wake() {
            tracing::error!(%error, "the thread that serves clients cannot be woken");
        }
    }
}

impl Drop for StartupServer<'_> {
    fn drop(&mut self) {
        self.send(None);
    }
}

/// Runs `work` on a separate thread, and serves `clients` meanwhile. The listeners and connections stay registered
/// with `poll`, so that the member's main event loop can take them over.
pub(crate) fn serve_clients_during<T: Send>(
    clients: &mut Clients,
    poll: &mut Poll,
    waker: &Waker,
    work: impl FnOnce(&StartupServer<'_>) -> T + Send,
) -> io::Result<T> {
    let (listeners, new_listeners) = channel();
    thread::scope(|scope| {
        let work = move || work(&StartupServer { listeners, waker });
        let thread = thread::Builder::new().name("opening".to_owned()).spawn_scoped(scope, work)?;
        let served = serve(clients, poll, &new_listeners);
        let result = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        served.map(|()| result)
    })
}

/// The temporary event loop. It runs until `new_listeners` delivers `None`.
fn serve(
    clients: &mut Clients,
    poll: &mut Poll,
    new_listeners: &Receiver<Option<(Listener, Scope)>>,
) -> io::Result<()> {
    let mut clock = Clock::default();
    let mut budget = Budget::default();
    let mut events = Events::with_capacity(64);
    // This queue stays empty, because no request is admitted.
    let mut inputs = VecDeque::new();
    loop {
        for message in new_listeners.try_iter() {
            let Some((listener, scope)) = message else { return Ok(()) };
            clients.listen(listener, scope, poll.registry())?;
        }
        let now = clock.now();
        budget.begin_iteration(now);
        clients.receive(now, poll.registry(), &mut budget, &mut inputs);
        clients.serve_without_node(now);
        clients.flush(now, &mut inputs);
        clients.poll(poll, &mut events, clients.deadline().map(|deadline| until(clock.now(), deadline)))?;
    }
}
