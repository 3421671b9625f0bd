//! Finds an endpoint that works, although most addresses may lead nowhere, as behind a forwarded port or a balancer.
//!
//! Any member serves any request, so the client never waits long for a particular one:
//! - If the current endpoint is slow to connect, a *race* begins: the client connects to the other endpoints too, and
//!   moves to the first that answers. The slow connection goes on, and takes over if it comes up before a request has
//!   succeeded. So a near member without a leader cannot keep the client from a distant member that has one.
//! - After a *referral*, the client connects to the leader while it keeps using its member. It moves once the leader
//!   has identified itself.
//!
//! A move loses no attempt, because the old connection stays open until its answers have arrived.

use super::{
    Client, ClientEvent, ClientOutput, EndpointId, StepContext,
    links::{LinkState, Wanted},
};
use crate::{ids::NodeId, time::Time};

/// A handshake may include TLS and the check of a password, so it gets this many times `race_after`.
const HANDSHAKE_FACTOR: u64 = 5;

/// The wait for the connection to the current endpoint.
#[derive(Clone, Copy, Debug)]
pub(super) struct Race {
    endpoint: EndpointId,
    since: Time,
    /// How often the other endpoints were tried. The wait doubles each time.
    rounds: u32,
}

impl Client {
    pub(super) fn connect(&mut self, context: &mut StepContext, endpoint: EndpointId) {
        self.links.set_state(endpoint, LinkState::Connecting { until: context.now + self.links.timeout(endpoint) });
        context.out.push(ClientOutput::Connect { endpoint });
    }

    pub(super) fn race_deadline(&self) -> Option<Time> {
        let Race { endpoint, since, rounds } = self.race?;
        let is_connected = matches!(self.links.state(endpoint), LinkState::Handshaking { .. });
        let factor = if is_connected { HANDSHAKE_FACTOR } else { 1 };
        Some(since + self.options.race_after.times(factor << rounds.min(32)))
    }

    #[inline]
    pub(super) fn update_race(&mut self, context: &mut StepContext) {
        let endpoint = self.links.current();
        if !self.links.state(endpoint).is_pending() {
            return self.race = None;
        }
        let new = Race { endpoint, since: context.now, rounds: 0 };
        let race = *self.race.insert(self.race.filter(|race| race.endpoint == endpoint).unwrap_or(new));
        if self.race_deadline().is_some_and(|at| context.now < at) {
            return;
        }
        if let Some(other) = self.links.find_alive(|other| !self.links.state(other).is_pending()) {
            return self.move_to(context, other, false);
        }
        self.race = Some(Race { rounds: race.rounds + 1, ..new });
        for other in self.links.unconnected() {
            self.connect(context, other);
        }
    }

    pub(super) fn handle_referral(&mut self, context: &mut StepContext, source: EndpointId, leader: NodeId) {
        if source != self.links.current() {
            return;
        }
        for endpoint in self.links.candidates_for(leader) {
            match self.links.state(endpoint) {
                LinkState::Up { .. } => return self.move_to(context, endpoint, true),
                LinkState::Down => self.connect(context, endpoint),
                LinkState::Connecting { .. } | LinkState::Handshaking { .. } => {}
            }
            self.links.want(endpoint, Wanted::IfItIs(leader));
        }
    }

    /// Moves to an endpoint at which `node` has just identified itself, if that is better than the current one.
    pub(super) fn consider_endpoint(&mut self, context: &mut StepContext, endpoint: EndpointId, node: NodeId) {
        let wanted = self.links.take_wanted(endpoint);
        let is_leader = wanted == Some(Wanted::IfItIs(node));
        let is_better = is_leader || wanted == Some(Wanted::UntilSuccess) || self.links.current_connection().is_none();
        if is_better && endpoint != self.links.current() {
            self.move_to(context, endpoint, is_leader);
        }
    }

    fn move_to(&mut self, context: &mut StepContext, to: EndpointId, redirected: bool) {
        self.race = None;
        self.links.overtake(to);
        context.emit_event(ClientEvent::Moved { to, redirected });
    }
}
