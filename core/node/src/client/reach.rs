//! Finds an endpoint that works, even if most addresses are unreachable, as they are for a client behind a forwarded
//! port or a load balancer.
//!
//! Any member serves any request, so the client never waits long for a particular one:
//! - If the current endpoint is slow to connect, a *race* begins: the client connects to the other endpoints too, and
//!   moves to the first that responds. The slow connection attempt continues, and takes over if it comes up before a
//!   request has succeeded. So a nearby member without a leader cannot keep the client from a distant member that has
//!   one.
//! - After a *referral* (a follower names the leader to a client whose requests it forwards), the client connects to
//!   the leader while it keeps using the follower. It moves once the leader has identified itself.
//!
//! A move loses no attempt, because the old connection stays open until its responses have arrived.

use super::{
    Client, ClientEvent, ClientOutput, EndpointId, StepContext,
    links::{LinkState, SwitchCondition},
};
use crate::{ids::NodeId, time::Time};

/// A handshake may include TLS and the check of a password, so it gets this many times `race_after`.
const HANDSHAKE_FACTOR: u64 = 5;

/// The wait for the connection to the current endpoint.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConnectRace {
    endpoint: EndpointId,
    since: Time,
    /// How often the other endpoints were tried. The wait doubles each time.
    other_endpoint_rounds: u32,
}

impl Client {
    pub(super) fn connect(&mut self, context: &mut StepContext, endpoint: EndpointId) {
        self.links.set_state(endpoint, LinkState::Connecting { until: context.now + self.links.timeout(endpoint) });
        context.out.push(ClientOutput::Connect { endpoint });
    }

    /// When the client stops waiting for the current endpoint alone, and tries the others.
    pub(super) fn race_deadline(&self) -> Option<Time> {
        let ConnectRace { endpoint, since, other_endpoint_rounds: rounds } = self.race?;
        let is_connected = matches!(self.links.state(endpoint), LinkState::Handshaking { .. });
        let factor = if is_connected { HANDSHAKE_FACTOR } else { 1 };
        Some(since + self.options.race_after.times(factor << rounds.min(32)))
    }

    /// If the current endpoint has been connecting for too long, moves to another endpoint that is up, or else connects
    /// to all other endpoints.
    #[inline]
    pub(super) fn update_race(&mut self, context: &mut StepContext) {
        let endpoint = self.links.current();
        if !self.links.state(endpoint).is_pending() {
            self.race = None;
            return;
        }
        let new_race = ConnectRace { endpoint, since: context.now, other_endpoint_rounds: 0 };
        let race = *self.race.insert(self.race.filter(|race| race.endpoint == endpoint).unwrap_or(new_race));
        if self.race_deadline().is_some_and(|deadline| context.now < deadline) {
            return;
        }
        if let Some(other) = self.links.find_active_endpoint(|other| !self.links.state(other).is_pending()) {
            return self.move_to(context, other, false);
        }
        self.race =
            Some(ConnectRace { other_endpoint_rounds: race.other_endpoint_rounds.saturating_add(1), ..new_race });
        for other in self.links.unconnected_endpoints() {
            self.connect(context, other);
        }
    }

    /// Handles a referral from `source`: moves to `leader` if a connection to it is up, or else connects to each
    /// endpoint at which it might respond.
    pub(super) fn handle_referral(&mut self, context: &mut StepContext, source: EndpointId, leader: NodeId) {
        if source != self.links.current() {
            return;
        }
        for endpoint in self.links.endpoints_for_member(leader) {
            match self.links.state(endpoint) {
                LinkState::Up { .. } => return self.move_to(context, endpoint, true),
                LinkState::Down => self.connect(context, endpoint),
                LinkState::Connecting { .. } | LinkState::Handshaking { .. } => {}
            }
            self.links.set_switch_condition(endpoint, SwitchCondition::IfMemberIs(leader));
        }
    }

    /// Moves to an endpoint at which `node` has just identified itself, if that is better than the current one.
    pub(super) fn consider_endpoint(&mut self, context: &mut StepContext, endpoint: EndpointId, node: NodeId) {
        let switch_condition = self.links.take_switch_condition(endpoint);
        let is_leader = switch_condition == Some(SwitchCondition::IfMemberIs(node));
        let is_better = is_leader
            || switch_condition == Some(SwitchCondition::UnlessCurrentSucceeds)
            || self.links.current_connection().is_none();
        if is_better && endpoint != self.links.current() {
            self.move_to(context, endpoint, is_leader);
        }
    }

    fn move_to(&mut self, context: &mut StepContext, to: EndpointId, redirected: bool) {
        self.race = None;
        self.links.make_current(to);
        context.emit_event(ClientEvent::Moved { to, redirected });
    }
}
