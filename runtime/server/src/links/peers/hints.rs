//! Address hints: members tell each other the IP addresses at which their peers accept connections. This helps when a
//! member restarts with a new address, as in Kubernetes, because DNS caches may return the old address for many
//! seconds.
//!
//! A hint replaces one DNS lookup. The port stays the same, and the certificate and the `Hello` are checked as always.
//! So a wrong hint does no more harm than a stale DNS record. Hints come only from links that are up, are used once,
//! and are repeated every second. Only the member with the higher id uses them, so that two members do not dial each
//! other at the same time.

use super::{LinkState, Peers};
use iosdb_core::{NodeId, Time, lifecycle::DialTarget, message::ClusterQueryMessage};
use iosdb_net::{enqueue_once, names::Address};
use mio::Registry;
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

/// Maximum number of concurrent connection attempts to one peer. A hint is tried without waiting for an attempt at the
/// old address, which may hang.
const ATTEMPTS_MAX: usize = 2;

#[derive(Default)]
pub(super) struct AddressHints {
    pub(super) is_sending_due: bool,
    received: BTreeMap<NodeId, IpAddr>,
}

impl Peers {
    pub(super) fn receive_hints(&mut self, number: u64, from: NodeId, hints: &[(NodeId, IpAddr)]) {
        let socket = self.sockets.get_mut(number).expect("the socket was just read");
        let remote = socket.remote.ip().to_canonical();
        for &(peer, ip) in hints {
            let is_usable = !ip.is_unspecified() && (remote.is_loopback() || !ip.is_loopback());
            if peer == from {
                self.hints.is_sending_due |= socket.listens_on.replace(if is_usable { ip } else { remote }).is_none();
            } else if is_usable && peer < self.own_id && !self.links.contains_key(&peer) {
                self.hints.received.insert(peer, ip);
            }
        }
    }

    /// Tries the hints that have arrived, and sends this member's own if they are due.
    pub(super) fn exchange_hints(&mut self, now: Time, registry: &Registry) {
        while let Some((peer, ip)) = self.hints.received.pop_first() {
            let target = DialTarget::Member(peer);
            let Some((name, port)) = self.name_of(target) else { continue };
            let name = name.to_owned();
            let address = SocketAddr::new(ip, port);
            let attempts = self.sockets.iter_mut().filter_map(|(_, socket)| {
                matches!(socket.state, LinkState::Dialing { target: to, .. } if to == target).then_some(socket.remote)
            });
            let attempts: Vec<SocketAddr> = attempts.collect();
            if attempts.len() < ATTEMPTS_MAX && !attempts.contains(&address) {
                self.connect_to(now, target, &name, address, registry);
            }
        }
        if std::mem::take(&mut self.hints.is_sending_due)
            && self.dials.keys().any(|target| self.name_of(*target).is_some())
        {
            self.send_hints();
        }
    }

    /// The `host:port` of a peer and its port, if the host is a DNS name.
    fn name_of(&self, target: DialTarget) -> Option<(&str, u16)> {
        let Address::Named(name) = &self.dials.get(&target)?.addresses[0] else { return None };
        Some((name, name.rsplit_once(':')?.1.parse().ok()?))
    }

    fn send_hints(&mut self) {
        let own = self.listener.address().map(|address| (self.own_id, address.ip()));
        let others =
            self.links.iter().filter_map(|(peer, number)| Some((*peer, self.sockets.get(*number)?.listens_on?)));
        let hints: Vec<_> = others.chain(own).collect();
        for number in self.links.values() {
            if let Some(socket) = self.sockets.get_mut(*number).filter(|socket| socket.hello.is_some()) {
                socket.stream.push_cluster_query(ClusterQueryMessage::Hints(hints.clone()));
                enqueue_once(&mut self.unsent, &mut socket.has_unsent, *number);
            }
        }
    }
}
