//! Exchanges handshakes with other members before the node opens. No link is established.

use crate::{
    ServerConfig, ServerError,
    links::peers::{HandshakePolicy, Handshakes, Peers},
    server::{listen, new_poll, system_error},
    source::EventSource,
};
use iosdb_core::{Nanos, NodeId, Time, message::Handshake};
use iosdb_net::{BoundSocket, clock::Clock, names::is_loopback, tls::Certificates};
use mio::Poll;
use std::collections::BTreeMap;

/// How long to listen for other members. They dial once a second, but if this whole machine was down, their kernels
/// wait up to two seconds before they retry.
const LISTENING_TIME: Nanos = Nanos::millis(2500);
const LISTENING_TIME_ON_LOOPBACK: Nanos = Nanos::millis(1250);
/// Limits the wait for a peer whose name does not resolve.
const DIALING_TIME_MAX: Nanos = Nanos::secs(30);
const CALLERS_MAX: usize = 256;

pub(super) struct HandshakeSession {
    pub(super) peers: Peers,
    poll: Poll,
    pub(super) exchange: HandshakeLog,
}

pub(super) struct HandshakeLog {
    own: Option<Handshake>,
    /// The handshakes of other members, in the order of arrival.
    pub(super) received: Vec<Handshake>,
}

impl HandshakePolicy for HandshakeLog {
    fn greet(&self, _: NodeId) -> Option<Handshake> {
        self.own.clone()
    }

    fn respond(&self, _: &Handshake) -> Option<Handshake> {
        self.own.clone()
    }

    fn admits(&mut self, other: &Handshake, dialed: Option<&str>, certifies: &dyn Fn(&str) -> bool) -> bool {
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

/// The addresses at which peers can reach the member, if all of them are on loopback.
pub(super) fn local_addresses(config: &ServerConfig) -> Option<Vec<&str>> {
    let listening = config.listen_peers.iter().filter(|port| !port.is_unix).map(|port| &port.address);
    let addresses: Vec<&str> = listening.chain([config.peers.get(&config.node)?]).map(String::as_str).collect();
    addresses.iter().all(|address| is_loopback(address)).then_some(addresses)
}

impl HandshakeSession {
    /// Listens and dials. Returns when every running member has had time to connect, and each of `probes` has been
    /// dialed.
    pub(super) fn exchange_handshakes(
        config: &ServerConfig,
        sockets: Vec<BoundSocket>,
        own: Option<Handshake>,
        probes: BTreeMap<NodeId, String>,
    ) -> Result<Self, ServerError> {
        let certificates =
            config.peer_tls.clone().map(|tls| Certificates::watch(tls, None)).transpose().map_err(ServerError::Tls)?;
        let mut listener = listen(sockets, certificates.as_ref())?.expect("there is a port for peers");
        let (mut poll, waker) = new_poll()?;
        let start = Clock::default().now();
        listener
            .register(poll.registry(), EventSource::PeerListener.token())
            .map_err(system_error("poll a listening socket"))?;
        let own_id = own.as_ref().map_or(config.node, |own| own.node);
        let mut peers = Peers::new(own_id, &[].into(), &config.options, listener, &waker, &Default::default(), start);
        peers.handshakes.probes = probes;
        peers.set_members(start, &[].into(), [].into(), true);
        let is_local = own.is_none() && local_addresses(config).is_some();
        let end = start + if is_local { LISTENING_TIME_ON_LOOPBACK } else { LISTENING_TIME };
        let is_done = |Handshakes { probes, attempted_peers: tried, .. }: &Handshakes, now: Time| {
            now >= end && probes.keys().all(|peer| tried.contains(*peer)) || now >= start + DIALING_TIME_MAX
        };
        let mut exchange = HandshakeLog { own, received: Vec::new() };
        peers.exchange_handshakes_until(&mut poll, &mut exchange, is_done).map_err(system_error("listen for peers"))?;
        Ok(Self { peers, poll, exchange })
    }

    pub(super) fn into_handshakes(self) -> Vec<Handshake> {
        self.exchange.received
    }

    /// Keeps responding to handshakes while `work` runs.
    pub(super) fn respond_during<T: Send>(mut self, work: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let worker = scope.spawn(work);
            if let Err(error) =
                self.peers.exchange_handshakes_until(&mut self.poll, &mut self.exchange, |_, _| worker.is_finished())
            {
                tracing::warn!(%error, "cannot answer other members");
            }
            worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}
