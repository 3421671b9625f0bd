//! Decides what a `Hello` means for its connection. An accepted connection becomes a link with its first `Hello`. If
//! the sender's id already has a link, the connection is held as a *newcomer*, and the node decides which one to keep.

use super::{Context, DialTarget, LinkEvent, LinkOutput, Links, SocketId, connection::State};
use crate::{
    ids::NodeId,
    interface::Input,
    message::{Hello, PeerMessage, lineage::Start},
};
use alloc::{
    boxed::Box,
    format,
    string::{String, ToString},
};

/// Maximum number of links to non-members. A limit is needed because every sender can claim to be a learner.
pub(super) const NON_MEMBERS_MAX: usize = 8;

impl Links {
    /// Handles a `Hello` on a link or on an accepted connection. An error is the reason to close the connection.
    pub(super) fn receive_hello(
        &mut self,
        cx: &mut Context<'_>,
        socket: SocketId,
        hello: Box<Hello>,
    ) -> Result<(), String> {
        let sender = hello.node;
        let is_first = self.connection(socket).hello.replace(hello.clone()).is_none();
        self.hints.is_sending_due |= is_first;
        if let State::Up { peer } = self.connection(socket).state {
            if sender != peer {
                return Err(format!("{sender} responds at the address of {peer}"));
            }
            self.deliver_hello(cx, hello);
            return Ok(());
        }
        if !self.has_capacity_for(sender) {
            return Err(format!("it claims to be {sender}, and {NON_MEMBERS_MAX} other learners are connected"));
        }
        if sender == self.own_id {
            return Err(format!("it claims to be {sender}, which is the id of this member"));
        }
        self.check_certificate(cx, socket, sender)?;
        match self.socket_of(sender) {
            None => {
                self.establish_link(cx, socket, sender);
                self.deliver_hello(cx, hello);
            }
            // If two members dial each other at the same time, each first takes its own connection as the link. If each
            // then switched to the other's connection, both would be closed. So the member with the higher id keeps its
            // own. The sender repeats its `Hello`, in case it is not the process at the other end of that link.
            Some(link) if sender < self.own_id && !self.has_hello(link) => {}
            Some(_) => cx.out.push(LinkOutput::Node(Input::Newcomer(hello))),
        }
        Ok(())
    }

    /// Performs the node's decision, unless the newcomer has disconnected or has become the link meanwhile.
    pub(super) fn respond_to_newcomer(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        start: Start,
        rejection: Option<Box<PeerMessage>>,
    ) {
        let Some(socket) = self.newcomer(peer, start) else { return };
        let connection = self.connection(socket);
        if let Some(rejection) = rejection {
            if let PeerMessage::Refused { reason, .. } = &*rejection {
                cx.report(LinkEvent::NewcomerRejected { peer, remote: connection.remote, reason: reason.to_string() });
            }
            cx.out.push(LinkOutput::Send { socket, message: *rejection });
        } else {
            let hello = connection.hello.clone().expect("a newcomer has sent a Hello");
            self.establish_link(cx, socket, peer);
            self.deliver_hello(cx, hello);
        }
    }

    /// The newest connection of a process that is being held. The process has given up any older one.
    fn newcomer(&self, peer: NodeId, start: Start) -> Option<SocketId> {
        let held = self.connections.iter().filter_map(|(socket, connection)| {
            let State::Unidentified { since } = connection.state else { return None };
            let hello = connection.hello.as_ref()?;
            (hello.node == peer && hello.start() == start).then_some((since, *socket))
        });
        held.max().map(|(_, socket)| socket)
    }

    fn deliver_hello(&mut self, cx: &mut Context<'_>, hello: Box<Hello>) {
        self.dialer.record_hello(hello.node);
        cx.out.push(LinkOutput::Node(Input::Peer { from: hello.node, message: PeerMessage::Hello(hello) }));
    }

    /// Whether a link to `peer` would stay within [`NON_MEMBERS_MAX`]. Every peer that this member dials counts as a
    /// member.
    fn has_capacity_for(&self, peer: NodeId) -> bool {
        let is_member = |peer: NodeId| !self.dialer.addresses(DialTarget::Member(peer)).is_empty();
        let other_non_members = self.links.keys().filter(|linked| **linked != peer && !is_member(**linked));
        is_member(peer) || other_non_members.count() < NON_MEMBERS_MAX
    }
}
