//! Address hints: members tell each other the IP addresses at which their peers accept connections. This helps when a
//! member restarts with a new address, as in Kubernetes, because DNS caches may return the old address for many
//! seconds.
//!
//! A hint replaces one DNS lookup. The port stays the same, and the certificate and the `Hello` are checked as always.
//! So a wrong hint does no more harm than a stale DNS record. Hints come only from links that are up, are used once,
//! and are repeated every second. Only the member with the higher id uses them, so that two members do not dial each
//! other at the same time.

use super::{Attempt, Context, DialTarget, LinkOutput, Links, SocketId, connection::Connection};
use crate::{
    ids::NodeId,
    message::{ClusterQueryMessage, PeerAddress},
    time::Time,
};
use alloc::{collections::BTreeMap, vec::Vec};
use core::{
    mem,
    net::{IpAddr, SocketAddr},
};

/// Maximum number of concurrent connection attempts to one peer. A hint is tried without waiting for an attempt at the
/// old address, which may hang.
const ATTEMPTS_MAX: usize = 2;

pub(super) struct AddressHints {
    /// The IP address of this member's listener.
    own: Option<IpAddr>,
    pub(super) is_sending_due: bool,
    received: BTreeMap<NodeId, IpAddr>,
}

impl AddressHints {
    pub(super) fn new(own: Option<IpAddr>) -> Self {
        Self { own, is_sending_due: false, received: BTreeMap::new() }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        (self.is_sending_due || !self.received.is_empty()).then_some(Time::ZERO)
    }
}

/// The first of `addresses` whose host is a DNS name, and its port.
fn first_name(addresses: &[PeerAddress]) -> Option<(&PeerAddress, u16)> {
    let named = addresses.iter().find(|peer| peer.address.parse::<SocketAddr>().is_err())?;
    Some((named, named.address.rsplit_once(':')?.1.parse().ok()?))
}

impl Links {
    pub(super) fn receive_hints(&mut self, socket: SocketId, from: NodeId, hints: &[(NodeId, IpAddr)]) {
        let remote = self.connection(socket).remote.ip().to_canonical();
        for &(peer, ip) in hints {
            let is_usable = !ip.is_unspecified() && (remote.is_loopback() || !ip.is_loopback());
            if peer == from {
                let previous = self.connection(socket).listens_on.replace(if is_usable { ip } else { remote });
                self.hints.is_sending_due |= previous.is_none();
            } else if is_usable && peer < self.own_id && !self.links.contains_key(&peer) {
                self.hints.received.insert(peer, ip);
            }
        }
    }

    /// Tries the hints that have arrived, and sends this member's own if they are due.
    pub(super) fn exchange_hints(&mut self, cx: &mut Context<'_>) {
        for (peer, ip) in mem::take(&mut self.hints.received) {
            let target = DialTarget::Member(peer);
            let Some((name, port)) = first_name(self.dialer.addresses(target)) else { continue };
            let remote = SocketAddr::new(ip, port);
            let attempts = self.connections.values().filter_map(Connection::attempt);
            let attempts: Vec<&Attempt> = attempts.filter(|attempt| attempt.target == target).collect();
            if attempts.len() < ATTEMPTS_MAX && attempts.iter().all(|attempt| attempt.remote != remote) {
                cx.out.push(LinkOutput::Dial(Attempt { target, peer: name.clone(), remote }));
            }
        }
        if mem::take(&mut self.hints.is_sending_due)
            && self.dialer.targets().any(|(_, addresses)| first_name(addresses).is_some())
        {
            self.send_hints(cx);
        }
    }

    fn send_hints(&self, cx: &mut Context<'_>) {
        let others = self.links.iter().filter_map(|(peer, socket)| Some((*peer, self.connections[socket].listens_on?)));
        let hints: Vec<_> = others.chain(self.hints.own.map(|ip| (self.own_id, ip))).collect();
        for socket in self.links.values().filter(|socket| self.has_hello(**socket)) {
            cx.send_query(*socket, ClusterQueryMessage::Hints(hints.clone()));
        }
    }
}
