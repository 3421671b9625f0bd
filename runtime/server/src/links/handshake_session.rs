//! Exchanges handshakes with other members before the node opens. No link is established.

use super::peers::Peers;
use crate::{
    budget::Budget,
    source::{EventSource, poll},
};
use iosdb_core::{
    Nanos, NodeId, Options, Time,
    lifecycle::Probe,
    links::{HandshakeLog, LinkInput, Topology},
    message::Handshake,
};
use iosdb_net::{Listener, ReadBuffer, clock::Clock};
use mio::{Events, Poll, Waker};
use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// How often the session checks whether it is done.
const POLL_INTERVAL: Nanos = Nanos::millis(20);

pub(crate) struct HandshakeSession {
    peers: Peers,
    poll: Poll,
    waker: Arc<Waker>,
    exchange: HandshakeLog,
}

impl HandshakeSession {
    /// Prepares to respond with `own` to the callers at `listener`.
    pub(crate) fn new(
        own_id: NodeId,
        options: &Options,
        mut listener: Listener,
        own: Option<Handshake>,
    ) -> io::Result<Self> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), EventSource::Waker.token())?);
        listener.register(poll.registry(), EventSource::PeerListener.token())?;
        let mut peers = Peers::new(own_id, &[].into(), &[], options, listener, &waker, &Default::default());
        isolate(&mut peers, Vec::new());
        Ok(Self { peers, poll, waker, exchange: HandshakeLog::new(own) })
    }

    /// The valid handshakes of other members, in the order of arrival.
    pub(crate) fn received(&self) -> &[Handshake] {
        self.exchange.received()
    }

    /// The latest failure of TLS on a dialed connection.
    pub(crate) fn tls_failure(&self) -> Option<&str> {
        self.peers.tls_failure()
    }

    /// Returns once every running member has had time to connect. `is_local` says that all are on this machine.
    pub(crate) fn wait_for_callers(&mut self, is_local: bool) -> io::Result<()> {
        let start = Clock::default().now();
        let is_done = |peers: &Peers, now: Time| peers.links().has_listened_enough(now.since(start), is_local);
        exchange_until(&mut self.peers, &mut self.poll, &mut self.exchange, is_done)
    }

    /// Dials `probes`, and sends `own` from now on. Returns when each has been dialed, and every running member has had
    /// time to connect. Earlier handshakes are dropped, because they may be outdated.
    pub(crate) fn query(&mut self, own: Handshake, probes: Vec<Probe>) -> io::Result<()> {
        self.exchange = HandshakeLog::new(Some(own));
        isolate(&mut self.peers, probes);
        self.wait_for_callers(false)
    }

    /// Keeps responding to handshakes while `work` runs. Fails if no thread can be started for `work`.
    pub(crate) fn respond_during<T: Send>(&mut self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        let Self { peers, poll, waker, exchange } = self;
        let is_finished = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let worker = std::thread::Builder::new().spawn_scoped(scope, || {
                let result = work();
                is_finished.store(true, Ordering::Release);
                // If this fails, the loop below ends a few milliseconds later.
                _ = waker.wake();
                result
            })?;
            // A worker that has panicked has not set the flag.
            let is_done = |_: &Peers, _| is_finished.load(Ordering::Acquire) || worker.is_finished();
            if let Err(error) = exchange_until(peers, poll, exchange, is_done) {
                tracing::warn!(%error, "cannot respond to other members");
            }
            Ok(worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }

    /// Ends the session, and returns its listener for the member's event loop.
    pub(crate) fn into_listener(self) -> io::Result<Listener> {
        let mut listener = self.peers.into_listener();
        listener.deregister(self.poll.registry())?;
        Ok(listener)
    }
}

fn isolate(peers: &mut Peers, probes: Vec<Probe>) {
    let topology = LinkInput::Topology(Box::new(Topology::without_node(probes)));
    peers.step(Clock::default().now(), topology, &mut VecDeque::new());
}

/// Exchanges handshakes until `is_done` returns true. Blocks.
fn exchange_until(
    peers: &mut Peers,
    poller: &mut Poll,
    log: &mut HandshakeLog,
    is_done: impl Fn(&Peers, Time) -> bool,
) -> io::Result<()> {
    let mut events = Events::with_capacity(64);
    let mut buffer = ReadBuffer::default();
    let mut clock = Clock::default();
    let mut budget = Budget::default();
    while !is_done(peers, clock.now()) {
        let wait = if peers.has_pending_work() { Nanos::ZERO } else { POLL_INTERVAL };
        poll(poller, &mut events, Some(wait.into()))?;
        for event in &events {
            match EventSource::from_token(event.token()) {
                EventSource::Peer(number) => peers.record_readiness(number, event),
                _ => peers.record_listener_readiness(),
            }
        }
        let now = clock.now();
        let unused = &mut VecDeque::new();
        budget.begin_iteration(now);
        peers.connect_and_receive(now, poller.registry(), &mut budget, &mut buffer, unused);
        peers.exchange_handshakes(now, log, unused);
        peers.flush(now, unused);
    }
    Ok(())
}
