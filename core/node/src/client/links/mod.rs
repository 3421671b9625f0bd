//! The client's connections: which endpoints are up, which member responds at each, and how long it may take.

mod ranking;

use super::{EndpointId, operations::Tag};
use crate::{
    ids::NodeId,
    quorum::MEMBERS_MAX,
    time::{Nanos, Time},
};
use alloc::{collections::BTreeMap, string::String, vec::Vec};

/// The limit for a timeout that grows because attempts time out, as a multiple of `try_timeout`.
const TIMEOUT_FACTOR_MAX: u64 = 8;

/// Maximum number of learned endpoints, which is the maximum size of a cluster.
const LEARNED_ENDPOINTS_MAX: usize = MEMBERS_MAX;

/// All endpoints, and the one that attempts go to. [`ranking`] chooses it.
///
/// The *given* endpoints come from the user. The client adds *learned* endpoints from the member addresses that nodes
/// report. Those addresses may be wrong, or reachable only by other members, so they never replace the given ones:
/// - there is at most one learned endpoint for each member, and [`LEARNED_ENDPOINTS_MAX`] in all; a new report
///   replaces the member's address;
/// - a redirect does not lead to an endpoint whose last connection attempt failed; it still gets its turn;
/// - a learned endpoint gets no turn while a reachable given endpoint is known to lead to the same member;
/// - a member that is missing from the latest report has probably been removed. Once a connection attempt to
///   that member has failed, its endpoint rarely gets a turn, and a new member may reuse the endpoint's entry.
#[derive(Clone, Debug)]
pub(super) struct Links {
    /// The given endpoints, then the learned ones.
    links: Vec<Link>,
    given_count: usize,
    /// The endpoint that attempts go to.
    current: EndpointId,
    /// When the current endpoint was chosen or began to connect, whichever was later.
    waiting_since: Time,
    /// The endpoint that has served the latest request, unless it has failed since.
    serving: Option<EndpointId>,
    /// The member that the latest redirect or referral has named.
    leader: Option<NodeId>,
    /// Number of redirects in a row.
    redirects: u32,
    /// The highest [`Link::turn`] of an endpoint that has not been sent further back.
    last_turn: u64,
    /// Number of connections that broke or could not be made since a node last responded.
    connection_failures: u32,
    /// No connection is made before this time.
    connect_at: Time,
    /// The initial and minimum timeout of an attempt.
    try_timeout: Nanos,
}

/// One endpoint: its connection, and what the client knows about the member behind it.
#[derive(Clone, Debug)]
struct Link {
    state: LinkState,
    address: String,
    /// For a learned endpoint, the member that was reported to have this address.
    learned_node: Option<NodeId>,
    /// Whether the member in `learned_node` is missing from the latest report.
    is_unlisted: bool,
    /// The member that responds at this address, as reported by itself or by others. It is kept after a disconnect: the
    /// member at an address seldom changes, and a wrong guess costs only one redirect.
    node: Option<NodeId>,
    /// The member that has this address according to the latest report. A different member may have responded there.
    reported_node: Option<NodeId>,
    /// Whether the open connection should be replaced, because a new connection to this address might lead to a better
    /// member.
    needs_reconnect: bool,
    /// Whether the address may belong to a load balancer, because the connected member does not report it as its own
    /// address, or reports it for another member too.
    is_indirect: bool,
    /// When the connected member first failed a request after it last served a command.
    failing_since: Option<Time>,
    /// The endpoint's place in the line of those with equal merit. The lowest comes first.
    turn: u64,
    /// Whether the reported leader is worth trying here. A failure ends that.
    is_suggested: bool,
    /// Whether the latest connection has taken long to come up.
    is_slow: bool,
    /// Whether the last connection could not be made, or did not lead to a member of the client's cluster.
    is_unreachable: bool,
    /// When the members' addresses were requested; `None` if no such request is pending.
    members_requested_at: Option<Time>,
    /// When the client sent the first request that followed the endpoint's last response. This time is kept after the
    /// operation completes. Otherwise, operations with deadlines below `timeout` would never reveal a dead endpoint.
    awaiting_response_since: Option<Time>,
    /// How long an attempt, or connecting, may take at this endpoint. A distant node might need longer than
    /// `try_timeout`. If the timeout were fixed, the client would always disconnect before that node's response
    /// arrives.
    timeout: Nanos,
    /// When `timeout` was last increased because an attempt timed out.
    timed_out_at: Time,
}

/// The state of a connection: Down -> Connecting -> Handshaking -> Up. Each state can go back to Down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LinkState {
    Down,
    Connecting {
        until: Time,
    },
    /// Connected. The client has requested the member's id and cluster, and sends no other request before the member
    /// has responded.
    Handshaking {
        connection: Tag,
    },
    /// Connected to a member of the client's cluster.
    Up {
        connection: Tag,
    },
}

impl LinkState {
    /// Whether the connection is being set up.
    pub fn is_pending(self) -> bool {
        matches!(self, LinkState::Connecting { .. } | LinkState::Handshaking { .. })
    }

    pub fn is_up(self) -> bool {
        matches!(self, LinkState::Up { .. })
    }
}

/// The result of learning a member's address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LearnResult {
    /// The endpoint is new, or has a new address.
    New(EndpointId),
    /// An endpoint with that address exists.
    Known,
    /// The address was ignored, because there are already [`LEARNED_ENDPOINTS_MAX`] learned endpoints.
    TooMany,
}

impl Link {
    fn new(address: String, learned_node: Option<NodeId>, timeout: Nanos, turn: u64) -> Self {
        let state = LinkState::Down;
        let node = learned_node;
        Self {
            state,
            address,
            learned_node,
            is_unlisted: false,
            node,
            reported_node: learned_node,
            needs_reconnect: false,
            is_indirect: false,
            failing_since: None,
            turn,
            is_suggested: false,
            is_slow: false,
            is_unreachable: false,
            members_requested_at: None,
            awaiting_response_since: None,
            timeout,
            timed_out_at: Time::ZERO,
        }
    }

    /// When the connection counts as dead, unless a response arrives.
    fn response_deadline(&self) -> Option<Time> {
        let requested_at = self
            .awaiting_response_since
            .filter(|_| matches!(self.state, LinkState::Handshaking { .. } | LinkState::Up { .. }));
        requested_at.map(|requested_at| requested_at + self.timeout)
    }
}

impl Links {
    pub fn new(addresses: Vec<String>, current: EndpointId, try_timeout: Nanos, now: Time) -> Self {
        let given_count = addresses.len();
        let link = |(position, address)| {
            let turn = 1 + (position + given_count - current.0) % given_count;
            Link::new(address, None, try_timeout, turn as u64)
        };
        Self {
            given_count,
            links: addresses.into_iter().enumerate().map(link).collect(),
            current,
            waiting_since: now,
            serving: None,
            leader: None,
            redirects: 0,
            last_turn: given_count as u64,
            connection_failures: 0,
            connect_at: now,
            try_timeout,
        }
    }

    pub fn current(&self) -> EndpointId {
        self.current
    }

    pub fn state(&self, endpoint: EndpointId) -> LinkState {
        self.links[endpoint.0].state
    }

    pub fn set_state(&mut self, endpoint: EndpointId, state: LinkState) {
        let link = &mut self.links[endpoint.0];
        link.state = state;
        link.is_slow = false;
        link.failing_since = None;
    }

    fn endpoints(&self) -> impl Iterator<Item = EndpointId> + use<> {
        (0..self.links.len()).map(EndpointId)
    }

    pub fn begin_connecting(&mut self, endpoint: EndpointId, now: Time) {
        self.set_state(endpoint, LinkState::Connecting { until: now + self.timeout(endpoint) });
        self.waiting_since = now;
    }

    /// Since when the client has waited for the current endpoint to connect, unless that is known to be slow.
    pub fn waiting_since(&self) -> Option<Time> {
        let link = &self.links[self.current.0];
        (link.state.is_pending() && !link.is_slow).then_some(self.waiting_since)
    }

    /// Detects whether the endpoint may be a load balancer, by comparing the address at which `node` has responded with
    /// the addresses that `node` reports. A learner may report only the addresses of the voters, and then nothing shows
    /// that the endpoint's address is its own.
    pub fn detect_indirection(&mut self, endpoint: EndpointId, node: NodeId, members: &BTreeMap<NodeId, String>) {
        let link = &mut self.links[endpoint.0];
        let omits_itself = !members.is_empty() && !members.contains_key(&node);
        link.is_indirect =
            omits_itself || members.iter().any(|(id, address)| (*id == node) != (*address == link.address));
    }

    /// Records that the member has served a command. A successful read does not count, because a member that is cut off
    /// from the cluster still serves stale reads.
    pub fn clear_failures(&mut self, endpoint: EndpointId) {
        self.links[endpoint.0].failing_since = None;
    }

    /// The current connection, if it is up.
    pub fn current_connection(&self) -> Option<Tag> {
        match self.state(self.current) {
            LinkState::Up { connection } => Some(connection),
            LinkState::Down | LinkState::Connecting { .. } | LinkState::Handshaking { .. } => None,
        }
    }

    /// Whether to connect to the current endpoint now.
    pub fn may_connect(&self, now: Time) -> bool {
        self.state(self.current) == LinkState::Down && now >= self.connect_at
    }

    /// The next time at which to connect, to abandon a connection attempt, or to close a silent connection.
    pub fn deadline(&self, needs_connection: bool) -> Option<Time> {
        let connect_at = (needs_connection && self.state(self.current) == LinkState::Down).then_some(self.connect_at);
        let deadline = |link: &Link| match link.state {
            LinkState::Connecting { until } => Some(until),
            _ => link.response_deadline(),
        };
        Time::earlier(connect_at, self.links.iter().filter_map(deadline).min())
    }

    /// Finds a connection attempt that takes too long.
    pub fn find_overdue_connect(&self, now: Time) -> Option<EndpointId> {
        let is_overdue = |link: &Link| matches!(link.state, LinkState::Connecting { until } if now >= until);
        self.links.iter().position(is_overdue).map(EndpointId)
    }

    /// Finds a connection that has waited for a response for longer than its timeout.
    pub fn find_silent_connection(&self, now: Time) -> Option<EndpointId> {
        self.links
            .iter()
            .position(|link| link.response_deadline().is_some_and(|deadline| deadline <= now))
            .map(EndpointId)
    }

    /// Finds a connection that should be replaced by a new one, and clears the endpoint's `needs_reconnect` flag.
    pub fn take_reconnect_candidate(&mut self) -> Option<EndpointId> {
        let needs_reconnect =
            |link: &mut Link| core::mem::take(&mut link.needs_reconnect) && link.state != LinkState::Down;
        self.links.iter_mut().position(needs_reconnect).map(EndpointId)
    }

    /// Records that a request was sent.
    pub fn record_request(&mut self, endpoint: EndpointId, now: Time) {
        self.links[endpoint.0].awaiting_response_since.get_or_insert(now);
    }

    /// Records that a member of the client's cluster has responded: the endpoint is alive.
    pub fn record_response(&mut self, endpoint: EndpointId, now: Time) {
        self.links[endpoint.0].awaiting_response_since = None;
        self.connection_failures = 0;
        self.connect_at = now;
    }

    /// Records a new connection, on which the member is asked for its id, its cluster and the members' addresses.
    pub fn begin_handshake(&mut self, endpoint: EndpointId, connection: Tag, now: Time) {
        let link = &mut self.links[endpoint.0];
        link.state = LinkState::Handshaking { connection };
        link.awaiting_response_since = Some(now);
        link.members_requested_at = Some(now);
    }

    /// Records that the connection leads to this member of the client's cluster, so that requests may be sent.
    pub fn confirm_handshake(&mut self, endpoint: EndpointId, connection: Tag, node: NodeId) {
        let link = &mut self.links[endpoint.0];
        link.state = LinkState::Up { connection };
        link.node = Some(node);
        link.is_unreachable = false;
    }

    /// Records that a connection broke, could not be made, or did not lead to a member of the client's cluster.
    pub fn record_disconnect(&mut self, endpoint: EndpointId) {
        let link = &mut self.links[endpoint.0];
        link.is_unreachable = !matches!(link.state, LinkState::Up { .. });
        link.state = LinkState::Down;
    }

    pub fn address(&self, endpoint: EndpointId) -> &str {
        &self.links[endpoint.0].address
    }

    /// Returns whether a request for the members' addresses is pending at `endpoint`, and clears it.
    pub fn take_members_request(&mut self, endpoint: EndpointId) -> bool {
        self.links[endpoint.0].members_requested_at.take().is_some()
    }

    /// Decides whether to request the members' addresses from `endpoint` again. If so, records the request and returns
    /// the connection to use. A request is due when `endpoint` reports a leader whose address is unknown: that leader
    /// may be a new member, or an earlier response may have been lost. While an earlier request is pending, the next
    /// one is due only after a timeout. If `endpoint` reports no leader, the client only repeats a request that has
    /// timed out.
    pub fn begin_members_request(&mut self, endpoint: EndpointId, leader: Option<NodeId>, now: Time) -> Option<Tag> {
        let has_endpoint = |leader| self.links.iter().any(|link| link.node == Some(leader));
        if leader.is_some_and(has_endpoint) {
            return None;
        }
        let link = &mut self.links[endpoint.0];
        let LinkState::Up { connection } = link.state else { return None };
        let is_due = match link.members_requested_at {
            Some(requested_at) => now.since(requested_at) >= link.timeout,
            None => leader.is_some(),
        };
        if is_due {
            link.members_requested_at = Some(now);
        }
        is_due.then_some(connection)
    }

    /// Marks each learned endpoint as listed or unlisted. `is_listed` says whether a member is in the latest report.
    pub fn record_listed_members(&mut self, is_listed: impl Fn(NodeId) -> bool) {
        for link in &mut self.links {
            link.is_unlisted = link.learned_node.is_some_and(|node| !is_listed(node));
        }
    }

    /// Records a report that `node` has `address`. If some member has already identified itself at that address, that
    /// identification takes precedence over the report.
    pub fn learn_address(&mut self, node: NodeId, address: &str) -> LearnResult {
        if let Some(link) = self.links.iter_mut().find(|link| link.address == address) {
            link.node.get_or_insert(node);
            link.reported_node = Some(node);
            if core::mem::take(&mut link.is_unlisted) {
                // A new member has the address of a removed one.
                link.learned_node = Some(node);
                link.node = Some(node);
            }
            return LearnResult::Known;
        }
        self.last_turn += 1;
        let link = Link::new(address.into(), Some(node), self.try_timeout, self.last_turn);
        let is_full = self.links.len() - self.given_count >= LEARNED_ENDPOINTS_MAX;
        let reusable_position =
            || self.links.iter().position(|link| is_full && link.is_unlisted && link.state == LinkState::Down);
        if let Some(position) =
            self.links.iter().position(|link| link.learned_node == Some(node)).or_else(reusable_position)
        {
            let old_link = &mut self.links[position];
            // An existing connection is kept until it breaks.
            *old_link = Link {
                state: old_link.state,
                awaiting_response_since: old_link.awaiting_response_since,
                members_requested_at: old_link.members_requested_at,
                ..link
            };
            return LearnResult::New(EndpointId(position));
        }
        if is_full {
            return LearnResult::TooMany;
        }
        self.links.push(link);
        LearnResult::New(EndpointId(self.links.len() - 1))
    }

    /// Counts a failed connection, and returns the number of failures since a node last responded.
    pub fn count_connection_failure(&mut self) -> u32 {
        self.connection_failures = self.connection_failures.saturating_add(1);
        self.connection_failures
    }

    pub fn connect_not_before(&mut self, time: Time) {
        self.connect_at = time;
    }

    pub fn timeout(&self, endpoint: EndpointId) -> Nanos {
        self.links[endpoint.0].timeout
    }

    /// Doubles the endpoint's timeout, up to the maximum, because no response came in time.
    pub fn grow_timeout(&mut self, endpoint: EndpointId) {
        let timeout_max = self.try_timeout.times(TIMEOUT_FACTOR_MAX);
        let timeout = &mut self.links[endpoint.0].timeout;
        *timeout = timeout.times(2).min(timeout_max);
    }

    /// Records that an attempt sent at `sent_at` has timed out. Several concurrent attempts that time out double the
    /// timeout only once, because all of them were sent with the old timeout.
    pub fn record_timeout(&mut self, endpoint: EndpointId, sent_at: Time, now: Time) {
        if sent_at >= self.links[endpoint.0].timed_out_at {
            self.links[endpoint.0].timed_out_at = now;
            self.grow_timeout(endpoint);
        }
    }

    /// Records a success. The `latency` of the response adjusts the endpoint's timeout: the timeout is halved, but
    /// stays at least twice the latency, and at least `try_timeout`. A latency above the maximum counts as the maximum,
    /// because the client needs one timeout to notice a power loss.
    pub fn record_success(&mut self, endpoint: EndpointId, latency: Option<Nanos>) {
        self.record_service(endpoint);
        let timeout_max = self.try_timeout.times(TIMEOUT_FACTOR_MAX);
        let timeout = &mut self.links[endpoint.0].timeout;
        if let Some(latency) = latency {
            *timeout = Nanos(timeout.0 / 2).max(latency.min(timeout_max).times(2)).max(self.try_timeout);
        }
    }

    /// Resets the timeouts that have grown during an outage, once `endpoint` serves writes: no disconnected endpoint
    /// keeps a longer timeout than `endpoint`. Otherwise a member that is still dead would delay the next failover.
    pub fn limit_timeouts_to(&mut self, endpoint: EndpointId) {
        let timeout = self.timeout(endpoint);
        for link in self.links.iter_mut().filter(|link| link.state == LinkState::Down) {
            link.timeout = link.timeout.min(timeout);
        }
    }

    /// The first endpoint that satisfies `matches`, and whose connection is in any state but `Down`.
    pub fn find_active_endpoint(&self, matches: impl Fn(EndpointId) -> bool) -> Option<EndpointId> {
        let mut links = self.links.iter().enumerate();
        let found = links.find(|(position, link)| link.state != LinkState::Down && matches(EndpointId(*position)));
        found.map(|(position, _)| EndpointId(position))
    }
}
