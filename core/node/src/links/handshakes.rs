//! The exchange of [`Handshake`] messages that begins a connection.
//!
//! 1. The dialer sends a greeting.
//! 2. The other end responds, even if it does not admit the dialer, so that both learn whom they have met.
//! 3. The dialer closes the connection, or makes it the link. In the second case it may send a follow-up, and then its
//!    node sends `Hello`.
//!
//! A new member that knows only peer addresses sends a request for the membership instead of a greeting.

use super::{
    Context, DialTarget, HandshakePolicy, LinkOutput, Links, SocketId, Tls,
    connection::{Connection, State},
};
use crate::{
    configuration::{address::host_of, membership::Membership},
    lifecycle::Contact,
    message::{ClusterQueryMessage, Handshake},
    time::Time,
};
use alloc::{borrow::ToOwned, boxed::Box, collections::BTreeSet, format, string::String, vec::Vec};
use core::mem;

/// The work that waits for a [`HandshakePolicy`].
#[derive(Default)]
pub(super) struct PendingHandshakes {
    /// Dialed connections that are ready for the first message.
    greetings: Vec<SocketId>,
    received: Vec<ReceivedHandshake>,
    membership_requests: BTreeSet<SocketId>,
}

struct ReceivedHandshake {
    socket: SocketId,
    handshake: Handshake,
    /// Whether it is the second handshake of a caller that is admitted. That gets no response.
    is_follow_up: bool,
}

impl PendingHandshakes {
    pub(super) fn add_greeting(&mut self, socket: SocketId) {
        self.greetings.push(socket);
    }

    pub(super) fn add_membership_request(&mut self, socket: SocketId) {
        self.membership_requests.insert(socket);
    }

    /// Fails if the other end may not send another handshake.
    pub(super) fn add_handshake(
        &mut self,
        socket: SocketId,
        connection: &mut Connection,
        handshake: Handshake,
    ) -> Result<(), String> {
        let is_accepted = matches!(connection.state, State::Unidentified { .. });
        let is_follow_up = match connection.is_admitted {
            None => false,
            Some(true) if is_accepted && !connection.has_follow_up => true,
            Some(_) => return Err("it repeats its handshake".to_owned()),
        };
        connection.is_admitted.get_or_insert(false);
        connection.has_follow_up = is_follow_up;
        self.received.push(ReceivedHandshake { socket, handshake, is_follow_up });
        Ok(())
    }
}

impl Links {
    /// Whether [`Links::exchange_handshakes`] has work to do.
    #[inline]
    pub fn has_pending_handshakes(&self) -> bool {
        let PendingHandshakes { greetings, received, membership_requests } = &self.pending;
        !(greetings.is_empty() && received.is_empty() && membership_requests.is_empty())
    }

    /// Sends the handshakes that are due, and acts on those that have arrived. This may change a gate's metadata. The
    /// node must learn of that change before it gets the inputs of earlier steps, which may include the caller's vote.
    pub fn exchange_handshakes(
        &mut self,
        now: Time,
        policy: &mut dyn HandshakePolicy,
        tls: &mut dyn Tls,
        out: &mut Vec<LinkOutput>,
    ) {
        let cx = &mut Context { now, tls, out };
        let PendingHandshakes { greetings, received, membership_requests } = mem::take(&mut self.pending);
        for socket in greetings {
            if let Some(attempt) = self.connections.get(&socket).and_then(Connection::attempt)
                && let Some(greeting) = policy.greet(attempt.target, &attempt.peer.address)
            {
                cx.send_query(socket, greeting.into_message());
            }
        }
        for handshake in received {
            self.receive_handshake(cx, policy, handshake);
        }
        if !membership_requests.is_empty()
            && let Some(membership) = policy.membership()
        {
            for socket in membership_requests {
                self.send_membership(cx, socket, &membership);
            }
        }
    }

    fn receive_handshake(
        &mut self,
        cx: &mut Context<'_>,
        policy: &mut dyn HandshakePolicy,
        ReceivedHandshake { socket, handshake: other, is_follow_up }: ReceivedHandshake,
    ) {
        let Some(connection) = self.connections.get_mut(&socket) else { return };
        let may_link = {
            let hosts = cx.tls.certified_hosts(socket);
            let certifies = |address: &str| hosts.as_ref().is_none_or(|is_valid_for| is_valid_for(host_of(address)));
            let dialed = connection.attempt().map(|attempt| attempt.peer.address.as_str());
            policy.receive(Contact { other: &other, dialed, certifies: &certifies })
        };
        if is_follow_up {
            return;
        }
        connection.is_admitted = Some(may_link);
        if let Some(target) = connection.attempt().map(|attempt| attempt.target) {
            if let Err(reason) = self.finish_dialing(cx, policy, socket, target, &other) {
                self.close(cx, socket, &reason);
            }
            return;
        }
        match policy.respond(&other) {
            Some(response) => cx.send_query(socket, response.into_message()),
            // Close the connection, so that the peer dials again soon.
            None => self.close(cx, socket, "this member does not respond yet"),
        }
    }

    /// Decides whether a dialed connection becomes a link, once the `response` has arrived. An error is the reason to
    /// close the connection.
    fn finish_dialing(
        &mut self,
        cx: &mut Context<'_>,
        policy: &dyn HandshakePolicy,
        socket: SocketId,
        target: DialTarget,
        response: &Handshake,
    ) -> Result<(), String> {
        if let DialTarget::Search(number) = target {
            self.search.record_response(cx.now, number, response);
        }
        let DialTarget::Member(peer) = target else { return Err("the probe is done".to_owned()) };
        if response.is_starting() {
            return Err("the member is still starting".to_owned());
        }
        if self.connection(socket).is_admitted != Some(true) {
            return Err("it belongs to another cluster, or is in quarantine".to_owned());
        }
        if response.node != peer {
            return Err(format!("{} responds at the address of {peer}", response.node));
        }
        self.check_attempt_is_needed(socket)?;
        if !self.dialer.wants_link(cx.now, peer) {
            // The peer is expected to dial, so this is not a failure.
            self.remove(cx, socket);
            self.dialer.end_attempt(cx.now, target, cx.now);
            return Ok(());
        }
        self.check_certificate(cx, socket, peer)?;
        if let Some(follow_up) = policy.follow_up(response) {
            cx.send_query(socket, follow_up.into_message());
        }
        self.establish_link(cx, socket, peer);
        Ok(())
    }

    /// Responds to a request for the membership, and closes the connection unless it is a link. One write is enough,
    /// because a membership fits into the buffer of a new socket.
    fn send_membership(&mut self, cx: &mut Context<'_>, socket: SocketId, membership: &Membership) {
        let response = |is_known: bool| ClusterQueryMessage::Membership(is_known.then(|| Box::new(membership.clone())));
        match self.connections.get(&socket).map(|connection| &connection.state) {
            Some(State::Up { .. }) => cx.send_query(socket, response(true)),
            Some(State::Unidentified { .. }) => {
                let is_known =
                    cx.tls.certified_hosts(socket).is_none_or(|is_valid_for| self.admission.knows_host(is_valid_for));
                cx.send_query(socket, response(is_known));
                cx.out.push(LinkOutput::Flush { socket });
                self.remove(cx, socket);
            }
            Some(State::Dialing { .. }) | None => {}
        }
    }
}
