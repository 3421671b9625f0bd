//! Meets other members before the node opens. No link comes up.

use crate::{
    ServerConfig, ServerError,
    links::peers::{Greeter, Handshakes, Peers},
    server::{listen, new_poll, system_error},
    source::Source,
};
use iosdb_core::{Nanos, NodeId, Time, message::Handshake};
use iosdb_net::{BoundSocket, clock::Clock, names::is_loopback, tls::Certificates};
use mio::Poll;
use std::collections::BTreeMap;

/// Members dial once a second. If the whole machine was down, their kernels pause for up to two seconds.
const LISTENING_TIME: Nanos = Nanos::millis(2500);
const LISTENING_TIME_ON_LOOPBACK: Nanos = Nanos::millis(1250);
/// Ends the wait for a name that does not resolve.
const DIALING_TIME_MAX: Nanos = Nanos::secs(30);
const CALLERS_MAX: usize = 256;

pub(super) struct Callers {
    pub(super) peers: Peers,
    poll: Poll,
    pub(super) exchange: Exchange,
}

pub(super) struct Exchange {
    own: Option<Handshake>,
    /// In the order of arrival.
    pub(super) heard: Vec<Handshake>,
}

impl Greeter for Exchange {
    fn greet(&self, _: NodeId) -> Option<Handshake> {
        self.own.clone()
    }

    fn respond(&self, _: &Handshake) -> Option<Handshake> {
        self.own.clone()
    }

    fn admits(&mut self, other: &Handshake, dialed: Option<&str>, certifies: &dyn Fn(&str) -> bool) -> bool {
        let has_capacity = dialed.is_some() || self.heard.len() < CALLERS_MAX;
        if has_capacity
            && other.is_valid()
            && (dialed.is_some() || certifies(other.address()))
            && !self.heard.contains(other)
        {
            self.heard.push(other.clone());
        }
        false
    }
}

/// The addresses at which peers can reach the member, if all of them are on loopback.
pub(super) fn local_addresses(config: &ServerConfig) -> Option<Vec<&str>> {
    let listening = config.listen_peers.iter().filter(|port| !port.is_unix).map(|port| &port.address);
    let all: Vec<&str> = listening.chain([config.peers.get(&config.node)?]).map(String::as_str).collect();
    all.iter().all(|address| is_loopback(address)).then_some(all)
}

impl Callers {
    /// Returns when every running member has had the time to call, and each of `probes` has been dialed.
    pub(super) fn meet(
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
            .register(poll.registry(), Source::PeerListener.token())
            .map_err(system_error("poll a listening socket"))?;
        let me = own.as_ref().map_or(config.node, |own| own.node);
        let mut peers = Peers::new(me, &[].into(), &config.options, listener, &waker, &Default::default(), start);
        peers.handshakes.probes = probes;
        peers.set_members(start, &[].into(), [].into(), true);
        let is_local = own.is_none() && local_addresses(config).is_some();
        let end = start + if is_local { LISTENING_TIME_ON_LOOPBACK } else { LISTENING_TIME };
        let is_done = |Handshakes { probes, tried, .. }: &Handshakes, now: Time| {
            now >= end && probes.keys().all(|peer| tried.contains(*peer)) || now >= start + DIALING_TIME_MAX
        };
        let mut exchange = Exchange { own, heard: Vec::new() };
        peers.exchange_handshakes_until(&mut poll, &mut exchange, is_done).map_err(system_error("listen for peers"))?;
        Ok(Self { peers, poll, exchange })
    }

    pub(super) fn into_heard(self) -> Vec<Handshake> {
        self.exchange.heard
    }

    /// Goes on answering while `work` runs.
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
