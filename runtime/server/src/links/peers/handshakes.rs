//! The exchange of [`Handshake`] messages that begins a connection. A [`HandshakePolicy`] makes the decisions, and this
//! file does the I/O.

use super::{DialStage, HELLO_TIMEOUT, LinkState, Peers};
use crate::source::{EventSource, poll};
use iosdb_core::{
    Input, Nanos, NodeId, Time,
    lifecycle::{Contact, DialTarget, Probe},
    message::Handshake,
};
use iosdb_net::{ReadBuffer, clock::Clock, enqueue_once, names::host_of};
use mio::{Events, Poll};
use std::{collections::VecDeque, io};

/// The methods of [`Gate`](iosdb_core::lifecycle::Gate), which a member also needs before its node is open.
pub(crate) trait HandshakePolicy {
    /// The first message on a connection that was dialed to `address`.
    fn greet(&self, target: DialTarget, address: &str) -> Option<Handshake>;

    fn respond(&self, caller: &Handshake) -> Option<Handshake>;

    /// The handshake to send on a dialed connection before it becomes a link, if one is needed.
    fn follow_up(&self, _response: &Handshake) -> Option<Handshake> {
        None
    }

    /// Acts on a handshake, and returns whether its connection may become a link.
    fn receive(&mut self, contact: Contact<'_>) -> bool;
}

#[derive(Default)]
pub(crate) struct Handshakes {
    /// Further addresses to dial, only to exchange handshakes. A change takes effect with [`Peers::set_members`].
    pub(crate) probes: Vec<Probe>,
    /// Whether this member only exchanges handshakes, and establishes no links. A change takes effect with
    /// [`Peers::set_members`].
    pub(crate) is_isolated: bool,
    /// The latest failure of TLS on a dialed connection.
    pub(crate) tls_failure: Option<String>,
    /// Dialed connections that are ready for the first message.
    unsent: Vec<(u64, DialTarget)>,
    pub(super) received: Vec<(u64, HandshakeKind, Handshake)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HandshakeKind {
    /// A greeting, or the response to one.
    First,
    /// The second handshake of a caller that is admitted. It gets no response.
    FollowUp,
}

impl Peers {
    /// If a dialed connection has completed its TLS handshake, or needs none, schedules sending this member's
    /// [`Handshake`].
    pub(super) fn finish_tls_handshake(&mut self, now: Time, number: u64) {
        if let Some(socket) = self.sockets.get_mut(number)
            && let LinkState::Dialing { target, stage: DialStage::Handshaking, .. } = socket.state
            && !socket.stream.pipe.is_handshaking()
        {
            socket.state =
                LinkState::Dialing { target, deadline: now + HELLO_TIMEOUT, stage: DialStage::ExchangingHandshakes };
            self.handshakes.unsent.push((number, target));
        }
    }

    /// Sends the pending handshakes and handles the received ones. Call this after each [`Peers::connect_and_receive`].
    /// Returns whether a handshake has arrived.
    pub(crate) fn exchange_handshake(
        &mut self,
        now: Time,
        policy: &mut dyn HandshakePolicy,
        inputs: &mut VecDeque<Input>,
    ) -> bool {
        while let Some((number, target)) = self.handshakes.unsent.pop() {
            let address = self.sockets.get(number).and_then(|socket| socket.dialed.as_deref());
            let greeting = address.and_then(|address| policy.greet(target, address));
            self.send_handshake(number, greeting);
        }
        let has_received = !self.handshakes.received.is_empty();
        while let Some((number, kind, other)) = self.handshakes.received.pop() {
            let Some(socket) = self.sockets.get_mut(number) else { continue };
            let tls = socket.stream.pipe.tls().filter(|tls| tls.is_authenticated());
            let certifies = |address: &str| tls.as_ref().is_none_or(|tls| tls.is_valid_for(host_of(address)));
            let may_link =
                policy.receive(Contact { other: &other, dialed: socket.dialed.as_deref(), certifies: &certifies });
            if kind == HandshakeKind::FollowUp {
                continue;
            }
            socket.is_admitted = Some(may_link);
            if let LinkState::Dialing { target, .. } = socket.state {
                let follow_up = policy.follow_up(&other);
                self.finish_dialing(now, number, target, (&other, may_link), follow_up, inputs);
                continue;
            }
            // The accepting side responds even if the connection is not admitted. The dialer then closes it.
            match policy.respond(&other) {
                // Close the connection, so that the peer dials again soon.
                None => self.close(now, number, "this member does not respond yet", inputs),
                response => self.send_handshake(number, response),
            }
        }
        has_received
    }

    /// Turns a dialed connection into a link or closes it, once the `response` has arrived.
    fn finish_dialing(
        &mut self,
        now: Time,
        number: u64,
        target: DialTarget,
        (response, may_link): (&Handshake, bool),
        follow_up: Option<Handshake>,
        inputs: &mut VecDeque<Input>,
    ) {
        let DialTarget::Member(peer) = target else { return self.close(now, number, "the probe is done", inputs) };
        let result = if response.is_starting() {
            Err("the member is still starting".to_owned())
        } else if !may_link {
            Err("it belongs to another cluster, or is in quarantine".to_owned())
        } else if response.node != peer {
            Err(format!("{} responds at the address of {peer}", response.node))
        } else if self.links.contains_key(&peer) || !self.dialer.wants_link(now, peer) {
            self.sockets.remove(number);
            if !self.links.contains_key(&peer) {
                self.schedule_redial(now, target);
            }
            return;
        } else {
            self.check_certificate(now, number, peer)
        };
        match result {
            Ok(()) => {
                self.send_handshake(number, follow_up);
                self.link_up(now, number, peer, inputs);
                self.reachability.record_failure(now, peer, "the member responds, but has not completed the handshake");
            }
            Err(reason) => self.close(now, number, &reason, inputs),
        }
    }

    fn send_handshake(&mut self, number: u64, own: Option<Handshake>) {
        if let (Some(socket), Some(own)) = (self.sockets.get_mut(number), own) {
            socket.stream.push_cluster_query(own.into_message());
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

    /// Whether each member and each probe has been dialed at least once, to the end of the attempt.
    pub(crate) fn has_tried_all(&self) -> bool {
        self.dialer.has_tried_all()
    }

    /// Exchanges handshakes without a node, until `is_done` returns true. Blocks.
    pub(crate) fn exchange_handshakes_until<G: HandshakePolicy>(
        &mut self,
        poller: &mut Poll,
        policy: &mut G,
        is_done: impl Fn(&Self, Time) -> bool,
    ) -> io::Result<()> {
        let mut events = Events::with_capacity(64);
        let mut buffer = ReadBuffer::default();
        let mut clock = Clock::default();
        while !is_done(self, clock.now()) {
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
            self.exchange_handshake(now, policy, unused);
            self.flush(now, unused);
        }
        Ok(())
    }
}
