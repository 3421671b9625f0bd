//! The ranking of endpoints, which alone decides where a client's requests go.
//!
//! Redirects, referrals, failures and slow connections only update facts about endpoints. [`Links::choose`] then picks
//! the best endpoint. Until that one is connected, it picks the best connected one that has not failed.
//!
//! Endpoints of equal [`Merit`] take turns: a failure sends an endpoint to the back of the line. After
//! [`REDIRECTS_MAX`] redirects in a row, the next one is ignored. So every endpoint gets its turn, and the client
//! eventually finds the leader, even if members report a wrong one.

use super::{EndpointId, Link, LinkState, Links};
use crate::{ids::NodeId, time::Time};
use alloc::vec::Vec;

/// Maximum number of redirects followed in a row without success.
const REDIRECTS_MAX: u32 = 2;
/// If a member seems to have been removed, its endpoint gets only one turn in about this many.
const UNLISTED_TURNS: u64 = 4;

/// From best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Merit {
    /// It leads to the member that is reported to be the leader.
    Leader,
    /// It might lead to that member.
    PossibleLeader,
    /// It has served a request, and has not failed since.
    Serving,
    /// It is untried, or has failed at some time.
    Ordinary,
    /// It is taking long to connect.
    Slow,
    /// It is learned, and a given endpoint leads to the same member.
    Duplicate,
}

impl Link {
    /// Whether `leader` might respond here. If the connection is not up, the address may have a new owner by now.
    fn may_lead_to(&self, leader: NodeId) -> bool {
        match self.state {
            LinkState::Up { .. } => self.node == Some(leader),
            _ => self.node.is_none_or(|node| node == leader) || self.reported_node == Some(leader),
        }
    }
}

impl Links {
    // ---- The ranking.

    fn merit(&self, endpoint: EndpointId) -> Merit {
        let link = &self.links[endpoint.0];
        let is_duplicate = || {
            let mut given_links = self.links[..self.given_count].iter();
            endpoint.0 >= self.given_count
                && link.node == link.reported_node
                && given_links.any(|given| given.node == link.node && !given.is_unreachable)
        };
        match self.suggested_leader(endpoint) {
            _ if link.is_slow && link.state.is_pending() => Merit::Slow,
            Some(leader) if link.node == Some(leader) => Merit::Leader,
            Some(_) => Merit::PossibleLeader,
            None if self.serving == Some(endpoint) => Merit::Serving,
            None if is_duplicate() => Merit::Duplicate,
            None => Merit::Ordinary,
        }
    }

    /// The reported leader, if it is worth trying at this endpoint.
    fn suggested_leader(&self, endpoint: EndpointId) -> Option<NodeId> {
        let link = &self.links[endpoint.0];
        self.leader.filter(|leader| link.is_suggested && link.may_lead_to(*leader))
    }

    fn best(&self, is_eligible: impl Fn(&Link) -> bool) -> Option<EndpointId> {
        let rank = |endpoint: &EndpointId| {
            let merit = self.merit(*endpoint);
            // Of several endpoints of the leader, one that the user has given is the most likely to work.
            let is_learned_leader = merit == Merit::Leader && endpoint.0 >= self.given_count;
            (merit, self.serving != Some(*endpoint), is_learned_leader, self.links[endpoint.0].turn)
        };
        self.endpoints().filter(|endpoint| is_eligible(&self.links[endpoint.0])).min_by_key(rank)
    }

    /// Makes the best endpoint for requests the current one. Returns whether the current endpoint has changed.
    pub fn choose(&mut self, now: Time) -> bool {
        let best = self.best(|_| true).expect("a client has an endpoint");
        let chosen = match self.state(best) {
            LinkState::Up { .. } => best,
            _ => self.best(|link| link.state.is_up() && link.failing_since.is_none()).unwrap_or(best),
        };
        if chosen == self.current {
            return false;
        }
        self.current = chosen;
        self.waiting_since = now;
        true
    }

    /// Whether the client is at its current endpoint because of a report about the leader.
    pub fn follows_leader(&self) -> bool {
        self.suggested_leader(self.current).is_some()
    }

    /// The unconnected endpoints that rank above the current one, or all useful ones if that is not connected either.
    pub fn worth_connecting(&self) -> Vec<EndpointId> {
        let limit = if self.current_connection().is_some() { Merit::Serving } else { Merit::Duplicate };
        let unconnected = self.endpoints().filter(|endpoint| self.state(*endpoint) == LinkState::Down);
        unconnected.filter(|endpoint| self.merit(*endpoint) < limit).collect()
    }

    /// Whether the connection is being set up, and may become the current one. A slow one may until some endpoint
    /// serves, so that a nearby member without a leader cannot keep the client from a distant member that has one.
    pub fn may_become_current(&self, endpoint: EndpointId) -> bool {
        let link = &self.links[endpoint.0];
        link.state.is_pending()
            && (self.current_connection().is_none()
                || self.suggested_leader(endpoint).is_some()
                || link.is_slow && self.serving.is_none())
    }

    // ---- The facts.

    /// Records that the current endpoint is taking long to connect.
    pub fn record_slow_connection(&mut self) {
        self.links[self.current.0].is_slow = true;
    }

    /// Records that a member has named the leader, while it keeps serving the client.
    pub fn record_referral(&mut self, leader: NodeId) {
        self.leader = Some(leader);
        let current = self.current;
        for (position, link) in self.links.iter_mut().enumerate() {
            link.is_suggested = position != current.0;
        }
    }

    /// Records that the current endpoint has failed a request, or has lost its connection. `leader` is the member to
    /// which it has redirected the client.
    pub fn record_failure(&mut self, leader: Option<NodeId>, now: Time) {
        let failed = self.current;
        let link = &mut self.links[failed.0];
        let failing_for = now.since(*link.failing_since.get_or_insert(now));
        // Behind a load balancer, only a new connection can lead to another member.
        link.needs_reconnect |= link.is_indirect && failing_for >= self.try_timeout;
        self.leader = leader.filter(|_| self.redirects < REDIRECTS_MAX);
        if let Some(leader) = leader {
            self.record_redirect(leader);
        }
        self.end_turn(failed);
        let is_redirected = self.endpoints().any(|endpoint| self.suggested_leader(endpoint).is_some());
        self.redirects = if is_redirected { self.redirects + 1 } else { 0 };
    }

    fn record_redirect(&mut self, leader: NodeId) {
        let has_endpoint = self.links.iter().any(|link| link.node == Some(leader));
        for link in &mut self.links {
            // A member that names an unreachable leader may not have noticed its failure yet.
            link.is_suggested = !link.is_unreachable;
            link.is_unlisted &= link.node != Some(leader);
            // Another member has responded at the leader's reported address, but the leader might have it by now.
            link.needs_reconnect |= !has_endpoint && link.reported_node == Some(leader) && link.state.is_up();
        }
    }

    /// Sends an endpoint that has failed to the back of the line.
    pub fn end_turn(&mut self, endpoint: EndpointId) {
        self.last_turn += 1;
        let lap = self.links.len() as u64;
        let link = &mut self.links[endpoint.0];
        let is_gone = link.is_unlisted && link.is_unreachable;
        link.turn = self.last_turn + if is_gone { UNLISTED_TURNS * lap } else { 0 };
        link.is_suggested = false;
        self.serving.take_if(|serving| *serving == endpoint);
    }

    /// Records that the endpoint has served a request. A late response from an endpoint that the client has left does
    /// not bring it back.
    #[inline]
    pub(super) fn record_service(&mut self, endpoint: EndpointId) {
        self.redirects = 0;
        if endpoint == self.current {
            self.serving = Some(endpoint);
        }
    }

    /// Puts the endpoint with this address first in line.
    pub fn prefer(&mut self, address: &str) {
        for link in self.links.iter_mut().filter(|link| link.address == address) {
            link.turn = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::LearnResult, *};
    use crate::{client::operations::Tag, time::Nanos};
    use alloc::format;

    fn links(given_count: usize) -> Links {
        let addresses = (0..given_count).map(|position| format!("a{position}")).collect();
        Links::new(addresses, EndpointId(0), Nanos::secs(1), Time::ZERO)
    }

    /// Records that `node` has responded at a given endpoint, on a connection that is closed again.
    fn identify(links: &mut Links, position: usize, node: u8) {
        links.confirm_handshake(EndpointId(position), Tag(1), NodeId(node));
        links.record_disconnect(EndpointId(position));
    }

    /// The current endpoint fails, and may redirect. Returns the next one.
    fn fail(links: &mut Links, leader: Option<u8>) -> usize {
        links.record_failure(leader.map(NodeId), Time::ZERO);
        links.choose(Time::ZERO);
        links.current().0
    }

    fn visits(links: &mut Links, failures: usize) -> Vec<usize> {
        (0..failures).map(|_| fail(links, None)).collect()
    }

    #[test]
    fn learned_endpoints_take_turns_unless_a_given_one_belongs_to_the_same_member() {
        let mut links = links(2);
        identify(&mut links, 1, 1);
        for node in 0..3 {
            links.learn_address(NodeId(node), &format!("b{node}"));
        }
        // The learned endpoints 2, 3 and 4 belong to n0, n1 and n2, and n1 also responds at the given endpoint 1.
        assert_eq!(visits(&mut links, 6), [1, 2, 4, 0, 1, 2]);
        links.set_state(EndpointId(1), LinkState::Connecting { until: Time::ZERO });
        links.record_disconnect(EndpointId(1));
        assert_eq!(visits(&mut links, 5), [3, 4, 0, 1, 2]);
    }

    #[test]
    fn learned_endpoints_are_limited_in_number_and_follow_their_members() {
        let mut links = links(1);
        identify(&mut links, 0, 0);
        for node in 0..60 {
            let learned = links.learn_address(NodeId(node), &format!("b{node}"));
            let expected =
                if node < 16 { LearnResult::New(EndpointId(1 + usize::from(node))) } else { LearnResult::TooMany };
            assert_eq!(learned, expected);
        }
        assert_eq!(links.learn_address(NodeId(7), "c7"), LearnResult::New(EndpointId(8)), "n7 has moved");
        assert_eq!(links.learn_address(NodeId(7), "c7"), LearnResult::Known);
        assert_eq!(fail(&mut links, Some(7)), 8);
    }

    #[test]
    fn the_endpoint_of_a_removed_member_is_seldom_visited_and_can_be_replaced() {
        let mut links = links(1);
        (0..16).for_each(|node| _ = links.learn_address(NodeId(node), &format!("b{node}")));
        links.record_listed_members(|node| node != NodeId(1));
        assert_eq!(visits(&mut links, 2), [1, 2], "an unlisted member is visited until connecting fails");
        links.record_disconnect(EndpointId(2));
        assert_eq!(visits(&mut links, 8 * 17).iter().filter(|position| **position == 2).count(), 1);
        assert_eq!(links.learn_address(NodeId(20), "b20"), LearnResult::New(EndpointId(2)));
        assert_eq!(links.learn_address(NodeId(21), "b21"), LearnResult::TooMany);
    }

    #[test]
    fn a_loop_of_redirects_does_not_starve_other_endpoints() {
        let mut links = links(4);
        (0..4).for_each(|position| identify(&mut links, position, position as u8));
        // n0 redirects to n1, and every other member to n0.
        let mut follow_redirect = || {
            let leader = u8::from(links.current() == EndpointId(0));
            fail(&mut links, Some(leader))
        };
        assert_eq!([(); 6].map(|()| follow_redirect()), [1, 0, 2, 0, 1, 3]);
    }

    /// While n2 was not a member, n0 responded at n2's address. Then n2 joins again, and becomes the leader.
    #[test]
    fn a_redirect_tries_the_leaders_reported_address_although_another_member_has_responded_there() {
        let reported = EndpointId(2);
        let mut links = links(3);
        identify(&mut links, 1, 1);
        links.confirm_handshake(reported, Tag(1), NodeId(0));
        links.learn_address(NodeId(2), "a2");
        let mut connected = links.clone();
        fail(&mut connected, Some(2));
        assert_eq!(connected.take_reconnect_candidate(), Some(reported), "only a new connection can lead to n2");
        links.record_disconnect(reported);
        assert_eq!((fail(&mut links, Some(2)), links.take_reconnect_candidate()), (reported.0, None));
    }
}
