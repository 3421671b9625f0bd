//! Connects to the endpoints that [rank](super::links) best, and moves between them.
//!
//! Any member serves any request, so the client never waits long for a particular one. That matters if most addresses
//! are unreachable, as they are for a client behind a forwarded port or a load balancer. It connects to more than its
//! current endpoint in two cases: if that endpoint is slow to connect, and after a *referral*, in which a follower
//! names the leader to a client whose requests it forwards.
//!
//! A move loses no attempt, because the old connection stays open until its responses have arrived.

use super::{Client, ClientEvent, ClientOutput, EndpointId, StepContext, links::LinkState};
use crate::{ids::NodeId, time::Time};

/// A handshake may include TLS and the check of a password, so it gets this many times `race_after`.
const HANDSHAKE_FACTOR: u64 = 5;

impl Client {
    pub(super) fn connect(&mut self, context: &mut StepContext, endpoint: EndpointId) {
        self.links.begin_connecting(endpoint, context.now);
        context.out.push(ClientOutput::Connect { endpoint });
    }

    /// Moves to the best endpoint. Called whenever a fact has changed that could make another one the best.
    pub(super) fn choose_endpoint(&mut self, context: &mut StepContext) {
        if self.links.choose(context.now) {
            context
                .emit_event(ClientEvent::Moved { to: self.links.current(), redirected: self.links.follows_leader() });
        }
    }

    fn connect_to_better_endpoints(&mut self, context: &mut StepContext) {
        for endpoint in self.links.worth_connecting() {
            self.connect(context, endpoint);
        }
        self.choose_endpoint(context);
    }

    /// When the connection to the current endpoint counts as slow.
    #[inline]
    pub(super) fn slow_connection_deadline(&self) -> Option<Time> {
        let since = self.links.waiting_since()?;
        let is_connected = matches!(self.links.state(self.links.current()), LinkState::Handshaking { .. });
        Some(since + self.options.race_after.times(if is_connected { HANDSHAKE_FACTOR } else { 1 }))
    }

    #[inline]
    pub(super) fn notice_slow_connection(&mut self, context: &mut StepContext) {
        if self.slow_connection_deadline().is_some_and(|deadline| context.now >= deadline) {
            self.links.record_slow_connection();
            self.connect_to_better_endpoints(context);
        }
    }

    pub(super) fn handle_referral(&mut self, context: &mut StepContext, source: EndpointId, leader: NodeId) {
        if source == self.links.current() {
            self.links.record_referral(leader);
            self.connect_to_better_endpoints(context);
        }
    }
}
