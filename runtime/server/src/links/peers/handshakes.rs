//! The exchange of [`Handshake`] messages that begins a connection. A [`HandshakePolicy`] makes the decisions, and this
//! file does the I/O.

use super::{DialStage, HELLO_TIMEOUT, LinkState, Peers};
use crate::source::{EventSource, poll};
use iosdb_core::{
    Input, Nanos, NodeId, NodeSet, Time,
    message::{ClusterQueryMessage, Handshake},
};
use iosdb_net::{ReadBuffer, clock::Clock, enqueue_once, names::host_of};
use mio::{Events, Poll};
use std::{
    collections::{BTreeMap, VecDeque},
    io,
};

/// The methods of [`Gate`](iosdb_core::lifecycle::Gate), which a member also needs before its node is open.
pub(crate) trait HandshakePolicy {
    fn greet(&self, peer: NodeId) -> Option<Handshake>;
    fn respond(&self, caller: &Handshake) -> Option<Handshake>;
    fn admits(&mut self, other: &Handshake, dialed: Option<&str>, certifies: &dyn Fn(&str) -> bool) -> bool;
}

#[derive(Default)]
pub(crate) struct Handshakes {
    /// Further addresses to dial, only to exchange handshakes. A change takes effect with [`Peers::set_members`].
    pub(crate) probes: BTreeMap<NodeId, String>,
    /// Whether this member only responds to handshakes, and establishes no links. A change takes effect with
    /// [`Peers::set_members`].
    pub(crate) is_isolated: bool,
    /// The peers for which a connection attempt has finished.
    pub(crate) attempted_peers: NodeSet,
    /// The latest failure of TLS on a dialed connection.
    pub(crate) tls_failure: Option<String>,
    /// Dialed connections that are ready for the first message.
    unsent: Vec<(u64, NodeId)>,
    pub(super) received: Vec<(u64, Box<Handshake>)>,
}

impl Peers {
    /// If a dialed connection has completed its TLS handshake, or needs none, schedules sending this member's
    /// [`Handshake`].
    pub(super) fn finish_tls_handshake(&mut self, now: Time, number: u64) {
        if let Some(socket) = self.sockets.get_mut(number)
            && let LinkState::Dialing { peer, stage: DialStage::Handshaking, .. } = socket.state
            && !socket.stream.pipe.is_handshaking()
        {
            socket.state =
                LinkState::Dialing { peer, deadline: now + HELLO_TIMEOUT, stage: DialStage::ExchangingHandshakes };
            self.handshakes.unsent.push((number, peer));
        }
    }

    /// Sends the pending handshakes and handles the received ones. Call this after each [`Peers::connect_and_receive`].
    /// Returns whether a handshake has arrived.
    pub(crate) fn exchange_handshake(
        &mut self,
        now: Time,
        greeter: &mut dyn HandshakePolicy,
        inputs: &mut VecDeque<Input>,
    ) -> bool {
        while let Some((number, peer)) = self.handshakes.unsent.pop() {
            self.send_handshake(number, greeter.greet(peer));
        }
        let has_received = !self.handshakes.received.is_empty();
        while let Some((number, other)) = self.handshakes.received.pop() {
            let Some(socket) = self.sockets.get_mut(number) else { continue };
            let tls = socket.stream.pipe.tls().filter(|tls| tls.is_authenticated());
            let certifies = |address: &str| tls.as_ref().is_none_or(|tls| tls.is_valid_for(host_of(address)));
            let is_admitted = greeter.admits(&other, socket.dialed.as_deref(), &certifies);
            socket.is_admitted = Some(is_admitted);
            // The accepting side always responds. If the connection is not admitted, the dialer closes it after it has
            // read the response.
            let LinkState::Dialing { peer, .. } = socket.state else {
                match greeter.respond(&other) {
                    // Close the connection so that the peer dials again soon, because its cluster may be bootstrapped
                    // while this member is still listening.
                    None => self.close(now, number, "this member does not answer yet", inputs),
                    response => self.send_handshake(number, response),
                }
                continue;
            };
            let wants_link =
                !self.links.contains_key(&peer) && self.dials.get(&peer).is_some_and(|dial| now >= dial.links_from);
            let result = match (is_admitted, wants_link) {
                (false, _) => Err("it belongs to another cluster, or is in quarantine".to_owned()),
                _ if other.node != peer => Err(format!("{} answers at the address of {peer}", other.node)),
                (true, true) => self.check_certificate(now, number, peer),
                (true, false) => {
                    self.sockets.remove(number);
                    if !self.links.contains_key(&peer) {
                        self.schedule_redial(now, peer);
                    }
                    continue;
                }
            };
            match result {
                Ok(()) => {
                    self.link_up(now, number, peer, inputs);
                    self.reachability.record_failure(now, peer, "the member answers, but has sent no Hello");
                }
                Err(reason) => self.close(now, number, &reason, inputs),
            }
        }
        has_received
    }

    fn send_handshake(&mut self, number: u64, own: Option<Handshake>) {
        if let (Some(socket), Some(own)) = (self.sockets.get_mut(number), own) {
            socket.stream.push_cluster_query(ClusterQueryMessage::Handshake(Box::new(own)));
            enqueue_once(&mut self.unsent, &mut socket.has_unsent, number);
        }
    }

    pub(crate) fn close_links(
        &mut self,
        now: Time,
        should_close: impl Fn(NodeId) -> bool,
        inputs: &mut VecDeque<Input>,
    ) {
        for (_, number) in self.links.clone().into_iter().filter(|(peer, _)| should_close(*peer)) {
            self.close(now, number, "this member has closed the link", inputs);
        }
    }

    /// Exchanges handshakes without a node, until `is_done` returns true. Blocks.
    pub(crate) fn exchange_handshakes_until<G: HandshakePolicy>(
        &mut self,
        poller: &mut Poll,
        greeter: &mut G,
        is_done: impl Fn(&Handshakes, Time) -> bool,
    ) -> io::Result<()> {
        let mut events = Events::with_capacity(64);
        let mut buffer = ReadBuffer::default();
        let mut clock = Clock::default();
        while !is_done(&self.handshakes, clock.now()) {
            let wait = if self.has_pending_work() { Nanos::ZERO } else { Nanos::millis(20) };
            poll(poller, &mut events, Some(wait.into()))?;
            for event in &events {
                match EventSource::from_token(event.token()) {
                    EventSource::Peer(number) => self.record_readiness(number, event),
                    _ => self.record_listener_readiness(),
                }
            }
            let now = clock.now();
            let unused = &mut VecDeque::new();
            self.connect_and_receive(now, poller.registry(), &mut buffer, unused);
            self.exchange_handshake(now, greeter, unused);
            self.flush(now, unused);
        }
        Ok(())
    }
}
