//! What a member says in its handshakes, and what it does with those of others.

use super::{DialTarget, Links};
use crate::{
    configuration::membership::Membership,
    lifecycle::{Contact, Gate, NodeState},
    message::Handshake,
    time::{Nanos, unix_time::UnixTime},
};
use alloc::vec::Vec;

/// How long to listen for other members. They dial once a second, but if this whole machine was down, their kernels
/// wait up to two seconds before they retry.
pub const LISTENING_TIME: Nanos = Nanos::millis(2500);
const LISTENING_TIME_ON_LOOPBACK: Nanos = Nanos::millis(1250);
/// Limits the wait for a peer whose name does not resolve.
const DIALING_TIME_MAX: Nanos = Nanos::secs(30);
const CALLERS_MAX: usize = 256;

pub trait HandshakePolicy {
    /// The first message on a connection that was dialed to `address`.
    fn greet(&self, target: DialTarget, address: &str) -> Option<Handshake>;

    fn respond(&self, caller: &Handshake) -> Option<Handshake>;

    /// The handshake to send on a dialed connection before it becomes a link, if one is needed.
    fn follow_up(&self, _response: &Handshake) -> Option<Handshake> {
        None
    }

    /// Acts on a handshake, and returns whether its connection may become a link.
    fn receive(&mut self, contact: Contact<'_>) -> bool;

    /// The response to a new member that requests the membership.
    fn membership(&self) -> Option<Membership> {
        None
    }
}

/// The policy of a member whose node is open.
pub struct GatePolicy<'a, N> {
    pub gate: &'a mut Gate,
    pub node: &'a N,
    pub now: UnixTime,
}

impl<N: NodeState> HandshakePolicy for GatePolicy<'_, N> {
    fn greet(&self, target: DialTarget, address: &str) -> Option<Handshake> {
        Some(match target {
            DialTarget::Member(peer) => self.gate.greet_member(self.node, peer),
            DialTarget::Probe(_) | DialTarget::Search(_) => self.gate.greet_address(self.node, address),
        })
    }

    fn respond(&self, caller: &Handshake) -> Option<Handshake> {
        Some(self.gate.respond(self.node, caller))
    }

    fn follow_up(&self, response: &Handshake) -> Option<Handshake> {
        self.gate.follow_up(self.node, response)
    }

    fn receive(&mut self, contact: Contact<'_>) -> bool {
        let verdict = self.gate.decide(self.node, self.now, contact);
        self.gate.apply(self.node, self.now, contact, &verdict);
        verdict.may_link
    }

    fn membership(&self) -> Option<Membership> {
        Some(self.node.membership())
    }
}

/// The policy of a member whose node is not open. It records the handshakes of others, and permits no link.
#[derive(Default)]
pub struct HandshakeLog {
    /// `None` if this member has nothing to say about itself, because it has no identity that can be read.
    own: Option<Handshake>,
    received: Vec<Handshake>,
}

impl HandshakeLog {
    pub fn new(own: Option<Handshake>) -> Self {
        Self { own, received: Vec::new() }
    }

    /// The valid handshakes of other members, in the order of arrival.
    pub fn received(&self) -> &[Handshake] {
        &self.received
    }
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

impl Links {
    /// Whether a member that has `waited` for this long may act on its [`HandshakeLog`]: each address has been dialed,
    /// and every running member has had time to connect. `is_local` says that all members are on this machine.
    pub fn has_listened_enough(&self, waited: Nanos, is_local: bool) -> bool {
        let listening_time = if is_local { LISTENING_TIME_ON_LOOPBACK } else { LISTENING_TIME };
        waited >= listening_time && self.dialer.has_tried_all() || waited >= DIALING_TIME_MAX
    }
}
