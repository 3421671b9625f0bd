//! Exchanges handshakes with other members before the node opens. No link is established.

use super::peers::{HandshakePolicy, Peers};
use crate::source::EventSource;
use iosdb_core::{
    Nanos, NodeId, Options, Time,
    lifecycle::{Contact, DialTarget, Probe},
    message::Handshake,
};
use iosdb_net::{Listener, clock::Clock};
use mio::{Poll, Waker};
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// How long to listen for other members. They dial once a second, but if this whole machine was down, their kernels
/// wait up to two seconds before they retry.
const LISTENING_TIME: Nanos = Nanos::millis(2500);
const LISTENING_TIME_ON_LOOPBACK: Nanos = Nanos::millis(1250);
/// Limits the wait for a peer whose name does not resolve.
const DIALING_TIME_MAX: Nanos = Nanos::secs(30);
const CALLERS_MAX: usize = 256;

pub(crate) struct HandshakeSession {
    peers: Peers,
    poll: Poll,
    waker: Arc<Waker>,
    exchange: HandshakeLog,
}

struct HandshakeLog {
    /// `None` if this member has nothing to say about itself, because its identity cannot be read.
    own: Option<Handshake>,
    /// The handshakes of other members, in the order of arrival.
    received: Vec<Handshake>,
}

impl HandshakePolicy for HandshakeLog {
    fn greet(&self, _: DialTarget, _: &str) -> Option<Handshake> {
        self.own.clone().map(Handshake::into_greeting)
    }

    fn respond(&self, _: &Handshake) -> Option<Handshake> {
        self.own.clone()
    }

    fn receive(&mut self, Contact { other, dialed, certifies }: Contact<'_>) -> bool {
        let has_capacity = dialed.is_some() || self.received.len() < CALLERS_MAX;
        if has_capacity
            && other.is_valid()
            && (dialed.is_some() || certifies(other.address()))
            && !self.received.contains(other)
        {
            self.received.push(other.clone());
        }
        false
    }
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
        let now = Clock::default().now();
        let mut peers = Peers::new(own_id, &[].into(), options, listener, &waker, &Default::default(), now);
        peers.handshakes.is_isolated = true;
        Ok(Self { peers, poll, waker, exchange: HandshakeLog { own, received: Vec::new() } })
    }

    /// The valid handshakes of other members, in the order of arrival.
    pub(crate) fn received(&self) -> &[Handshake] {
        &self.exchange.received
    }

    /// The latest failure of TLS on a dialed connection.
    pub(crate) fn tls_failure(&self) -> Option<&str> {
        self.peers.handshakes.tls_failure.as_deref()
    }

    /// Returns once every running member has had time to connect. `is_local` says that all are on this machine.
    pub(crate) fn wait_for_callers(&mut self, is_local: bool) -> io::Result<()> {
        self.exchange_for(if is_local { LISTENING_TIME_ON_LOOPBACK } else { LISTENING_TIME })
    }

    /// Dials `probes`, and sends `own` from now on. Returns when each has been dialed, and every running member has had
    /// time to connect. Earlier handshakes are dropped, because they may be outdated.
    pub(crate) fn query(&mut self, own: Handshake, probes: Vec<Probe>) -> io::Result<()> {
        self.exchange = HandshakeLog { own: Some(own), received: Vec::new() };
        self.peers.handshakes.probes = probes;
        self.peers.set_members(Clock::default().now(), &[].into(), [].into(), true);
        self.exchange_for(LISTENING_TIME)
    }

    fn exchange_for(&mut self, time: Nanos) -> io::Result<()> {
        let start = Clock::default().now();
        let is_done =
            |peers: &Peers, now: Time| now >= start + time && peers.has_tried_all() || now >= start + DIALING_TIME_MAX;
        self.peers.exchange_handshakes_until(&mut self.poll, &mut self.exchange, is_done)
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
            if let Err(error) = peers.exchange_handshakes_until(poll, exchange, is_done) {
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
