//! The simulated network: decides whether, when and how often a message arrives.
//!
//! The network does not store messages; it only returns the times at which a message is to be delivered. Every random
//! decision is derived from the message's link, kind, view and index, and from the number of equal messages before it.
//! So removing one message does not affect the others. Messages on one link arrive in the order sent, as on a stream,
//! except those that are randomly delayed out of order or duplicated. A message arrives even if its sender has died
//! since, and it reaches whichever incarnation of the receiver is running. Only a `Hello` is dropped when its
//! connection closes.
//!
//! A client's connection is a stream, which neither duplicates nor reorders. On a connection, a late message delays
//! everything behind it, and a lost message stays lost.
//!
//! A *block* is a fault that stops the traffic on a set of links: a partition, an isolation, a cut or a clog. Blocks
//! may overlap and recur, and each ends independently of the others. A *clog* delays the messages that are sent on its
//! links; every other block loses them. A message on a clogged link waits at the receiving end: the code that takes the
//! message off the event queue checks [`Network::is_clogged`]. The message counts as in flight while it waits.

use crate::{
    choice::{Chooser, Stream},
    outcome::{Counter, Counters},
    scenario::{
        Delivery, Endpoint, Links, MessageKind, Order, Override, QUEUE_MAX, RankedBy, Scenario, event::MessageFields,
        order::RANKS,
    },
};
use iosdb_core::{Index, Nanos, NodeId, NodeSet, Time, View};

/// The size of the hash table that counts repetitions of equal messages. A collision is harmless: it only correlates
/// two random decisions.
const ATTEMPT_COUNTERS: usize = 1 << 12;

/// The fields of a message from which random decisions are derived. They are also matched against the scenario's
/// *overrides*, which prescribe that certain messages are dropped, delayed or duplicated.
#[derive(Clone, Copy, Debug)]
pub struct MessageKey {
    /// The message's kind, view and index.
    pub fields: MessageFields,
    /// Distinguishes messages whose other fields are equal, for example by a heartbeat's round or a request's number.
    pub number: u64,
}

/// The times at which a message arrives: it may arrive never, once or several times.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Arrivals {
    times: [Option<Time>; 3],
    /// Set if the frame arrives corrupted. The value holds random bits that select the corruption.
    pub corruption: Option<u64>,
    /// Whether the message was dropped because its link was full.
    pub is_link_full: bool,
}

impl Arrivals {
    /// The result for a message that overflows its link's queue.
    pub const FULL: Self = Self { times: [None; 3], corruption: None, is_link_full: true };

    /// The arrival times, in no particular order.
    pub fn iter(self) -> impl Iterator<Item = Time> {
        self.times.into_iter().flatten()
    }
}

/// Identifies a block by the plan line that began it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BlockId(pub usize);

#[derive(Debug)]
struct Block {
    id: BlockId,
    /// Whether the block delays messages instead of losing them.
    is_clog: bool,
    /// False between two occurrences of a recurring block.
    is_active: bool,
    /// The positions of its links in `Network::links`.
    links: Vec<u16>,
}

#[derive(Clone, Copy, Default, Debug)]
struct Link {
    /// The time of the latest in-order arrival.
    last_arrival_at: Time,
    in_flight: u16,
    /// The number of active blocks that lose this link's messages.
    lossy_blocks: u16,
    /// The number of active blocks that delay this link's messages.
    clogs: u16,
    /// Additional delay because the endpoints are in different zones. It is not a fault, so healing does not remove it.
    zone_delay: Nanos,
    /// Additional delay because other links have priority.
    priority_delay: Nanos,
    /// Whether the link works without faults for the rest of the run. See [`Network::heal_permanently`].
    is_healed: bool,
}

/// A message override, with a count of the messages that it has matched.
#[derive(Debug)]
struct OverrideRule {
    /// The override's position in the scenario.
    position: usize,
    from: Option<u8>,
    to: Option<u8>,
    kind: Option<MessageKind>,
    view: Option<View>,
    index: Option<Index>,
    nth: Option<u32>,
    effect: Delivery,
    match_count: u32,
}

/// All links of a cluster. Endpoints are numbered: first members, then clients.
#[derive(Debug)]
pub struct Network {
    choose: Chooser,
    nodes: u8,
    endpoint_count: u8,
    member_settings: Links,
    client_settings: Links,
    links: Vec<Link>,
    /// For each member, the additional delay of every message that the member sends or receives.
    slowdowns: Vec<Nanos>,
    order: Order,
    /// How many times priorities have been assigned.
    priority_assignments: u64,
    blocks: Vec<Block>,
    rules: Vec<OverrideRule>,
    /// How many equal messages have been sent, by the hash of the message.
    attempts: Vec<u16>,
}

impl Default for Network {
    fn default() -> Self {
        Self {
            choose: Chooser::new(0),
            nodes: 0,
            endpoint_count: 0,
            member_settings: Links::default(),
            client_settings: Links::default(),
            links: Vec::new(),
            slowdowns: Vec::new(),
            order: Order::Independent,
            priority_assignments: 0,
            blocks: Vec::new(),
            rules: Vec::new(),
            attempts: vec![0; ATTEMPT_COUNTERS],
        }
    }
}

impl Network {
    /// Resets the network for the next run and keeps its allocations.
    pub fn reset(&mut self, scenario: &Scenario) {
        self.choose = Chooser::new(scenario.seed);
        self.nodes = scenario.cluster.nodes;
        self.endpoint_count = scenario.cluster.nodes + scenario.cluster.clients;
        self.member_settings = scenario.network.clone();
        self.client_settings = scenario.client_network.clone();
        self.links.clear();
        self.links.resize(usize::from(self.endpoint_count) * usize::from(self.endpoint_count), Link::default());
        let endpoints = || scenario.sites.zones.values().flatten().copied();
        for (from, to) in endpoints().flat_map(|from| endpoints().map(move |to| (from, to))) {
            let position = self.link_position(self.endpoint_number(from), self.endpoint_number(to));
            self.links[position].zone_delay = scenario.sites.distance(from, to);
        }
        self.slowdowns.clear();
        self.slowdowns.resize(usize::from(self.nodes), Nanos::ZERO);
        self.order = scenario.order;
        self.priority_assignments = 0;
        self.assign_priorities();
        self.blocks.clear();
        self.attempts.fill(0);
        self.rules.clear();
        for (position, directive) in scenario.overrides.iter().enumerate() {
            if let Override::Message { from, to, kind, view, index, nth, effect } = directive {
                self.rules.push(OverrideRule {
                    position,
                    from: from.map(|endpoint| self.endpoint_number(endpoint)),
                    to: to.map(|endpoint| self.endpoint_number(endpoint)),
                    kind: *kind,
                    view: *view,
                    index: index.map(Index),
                    nth: *nth,
                    effect: *effect,
                    match_count: 0,
                });
            }
        }
    }

    /// The number by which the network knows an endpoint.
    pub fn endpoint_number(&self, endpoint: Endpoint) -> u8 {
        match endpoint {
            Endpoint::Node(node) => node.0,
            Endpoint::Client(client) => self.nodes + client,
        }
    }

    /// Decides whether and when one message arrives. `used` has one flag for each override of the scenario. If an
    /// override applies to this message, its flag is set.
    pub fn send(
        &mut self,
        now: Time,
        (from, to): (u8, u8),
        key: MessageKey,
        counters: &mut Counters,
        used: &mut [bool],
    ) -> Arrivals {
        let position = self.link_position(from, to);
        let effect = self.override_effect(from, to, key.fields, used);
        let link = self.links[position];
        if link.lossy_blocks > 0 && !link.is_healed {
            counters.count(Counter::MessagesCutOff);
            return Arrivals::default();
        }
        if u32::from(link.in_flight) >= self.link_settings(from, to).queue {
            counters.count(Counter::MessagesOverflowed);
            return Arrivals::FULL;
        }
        let decision_key = self.decision_key(position, key);
        let arrivals = self.arrivals(now, (from, to), decision_key, effect, counters);
        self.links[position].in_flight += arrivals.iter().count() as u16;
        arrivals
    }

    /// Records that a message is no longer in flight.
    pub fn record_arrival(&mut self, from: u8, to: u8) {
        let position = self.link_position(from, to);
        self.links[position].in_flight -= 1;
    }

    /// Counts a message as in flight again. The message had arrived at a paused receiver, and is now back in the event
    /// queue.
    pub fn record_requeued(&mut self, from: u8, to: u8) {
        let position = self.link_position(from, to);
        self.links[position].in_flight += 1;
    }

    /// The delay of a link notification (a reset, a new connection) between two endpoints. Notifications are neither
    /// lost nor ordered. `rng_key` selects the random delay.
    pub fn notification_delay(&self, from: u8, to: u8, rng_key: u64) -> Nanos {
        let settings = self.link_settings(from, to);
        self.choose.duration(settings.delay, Stream::Delay, &[u64::from(from), u64::from(to), u64::MAX, rng_key])
            + self.links[self.link_position(from, to)].zone_delay
    }

    /// Whether messages from `from` to `to` are currently lost.
    pub fn is_blocked(&self, from: u8, to: u8) -> bool {
        let link = &self.links[self.link_position(from, to)];
        link.lossy_blocks > 0 && !link.is_healed
    }

    /// Whether messages from `from` to `to` currently have to wait.
    pub fn is_clogged(&self, from: u8, to: u8) -> bool {
        let link = &self.links[self.link_position(from, to)];
        link.clogs > 0 && !link.is_healed
    }

    /// Assigns new priorities to the links between members, if the scenario uses priorities.
    pub fn assign_priorities(&mut self) {
        self.priority_assignments += 1;
        for from in 0..self.nodes {
            for to in 0..self.nodes {
                let position = self.link_position(from, to);
                self.links[position].priority_delay = match self.order {
                    Order::Independent => Nanos::ZERO,
                    Order::SlowLink { from: sender, to: receiver, delay } if (sender.0, receiver.0) == (from, to) => {
                        delay
                    }
                    Order::SlowLink { .. } => Nanos::ZERO,
                    Order::Priorities { ranked_by, step } => {
                        let receiver_key = if ranked_by == RankedBy::Links { u64::from(to) + 1 } else { 0 };
                        let rng_key = [u64::from(from), receiver_key, self.priority_assignments];
                        step.times(self.choose.between(0, RANKS - 1, Stream::Priority, &rng_key))
                    }
                };
            }
        }
    }

    /// The links that currently have an additional delay, with that delay.
    pub fn priority_delays(&self) -> impl Iterator<Item = ((u8, u8), Nanos)> {
        let delayed_links = self.links.iter().enumerate().filter(|(_, link)| link.priority_delay > Nanos::ZERO);
        delayed_links.map(|(position, link)| (self.link_at(position as u16), link.priority_delay))
    }

    /// Begins to block links, given as pairs of sender and receiver. If `is_clog` is true, the block delays messages
    /// instead of losing them.
    pub fn block(&mut self, id: BlockId, links: &[(u8, u8)], is_clog: bool) {
        let links = links.iter().map(|(from, to)| self.link_position(*from, *to) as u16).collect();
        self.blocks.push(Block { id, is_clog, is_active: false, links });
        self.set_block_active(id, true);
    }

    /// Activates or deactivates a recurring block. Returns false if the block has ended.
    pub fn set_block_active(&mut self, id: BlockId, is_active: bool) -> bool {
        let Some(block) = self.blocks.iter_mut().find(|block| block.id == id) else { return false };
        if block.is_active != is_active {
            block.is_active = is_active;
            for link in &block.links {
                let link = &mut self.links[usize::from(*link)];
                let count = if block.is_clog { &mut link.clogs } else { &mut link.lossy_blocks };
                *count = if is_active { *count + 1 } else { *count - 1 };
            }
        }
        true
    }

    /// Whether any clog has begun and not ended. A recurring clog counts between its occurrences too.
    pub fn has_clogged_link(&self) -> bool {
        self.blocks.iter().any(|block| block.is_clog)
    }

    /// Whether a block delays messages instead of losing them.
    pub fn is_clog(&self, id: BlockId) -> bool {
        self.blocks.iter().any(|block| block.id == id && block.is_clog)
    }

    /// The links of a block, as pairs of sender and receiver.
    pub fn links_of_block(&self, id: BlockId) -> impl Iterator<Item = (u8, u8)> {
        let links = self.blocks.iter().filter(move |block| block.id == id).flat_map(|block| &block.links);
        links.map(|link| self.link_at(*link))
    }

    /// The sender and the receiver of the link at this position in `links`.
    fn link_at(&self, position: u16) -> (u8, u8) {
        ((position / u16::from(self.endpoint_count)) as u8, (position % u16::from(self.endpoint_count)) as u8)
    }

    /// Ends one block, if it has not ended yet.
    pub fn unblock(&mut self, id: BlockId) {
        self.set_block_active(id, false);
        self.blocks.retain(|block| block.id != id);
    }

    pub fn has_blocks(&self) -> bool {
        !self.blocks.is_empty()
    }

    /// Ends all blocks.
    pub fn heal(&mut self) {
        self.blocks.clear();
        self.links.iter_mut().for_each(|link| {
            link.lossy_blocks = 0;
            link.clogs = 0;
        });
    }

    /// Delays every message from and to a node by this much.
    pub fn slow_down(&mut self, node: NodeId, delay: Nanos) {
        self.slowdowns[usize::from(node.0)] = delay;
    }

    /// Permanently heals the links among `nodes` and the links of all clients.
    ///
    /// Also removes the overrides and queue limits of all links, even of those that are not healed. Such a link may
    /// keep losing messages, but it must not always lose the same kinds of message. For example, if heartbeats kept a
    /// short queue full, the leader would keep leading while all its other messages were lost. No protocol can make
    /// progress under such conditions.
    pub fn heal_permanently(&mut self, nodes: NodeSet) {
        for from in 0..self.endpoint_count {
            for to in 0..self.endpoint_count {
                let is_client_link = from >= self.nodes || to >= self.nodes;
                let position = self.link_position(from, to);
                self.links[position].is_healed =
                    is_client_link || nodes.contains(NodeId(from)) && nodes.contains(NodeId(to));
            }
        }
        for node in nodes.iter() {
            self.slowdowns[usize::from(node.0)] = Nanos::ZERO;
        }
        self.rules.clear();
        self.member_settings.queue = QUEUE_MAX;
        self.client_settings.queue = QUEUE_MAX;
    }

    fn link_position(&self, from: u8, to: u8) -> usize {
        usize::from(from) * usize::from(self.endpoint_count) + usize::from(to)
    }

    fn link_settings(&self, from: u8, to: u8) -> &Links {
        if from < self.nodes && to < self.nodes { &self.member_settings } else { &self.client_settings }
    }

    /// The effect of the first override that matches the message, if any.
    fn override_effect(&mut self, from: u8, to: u8, fields: MessageFields, used: &mut [bool]) -> Option<Delivery> {
        let mut effect = None;
        for rule in &mut self.rules {
            let matches = rule.from.is_none_or(|endpoint| endpoint == from)
                && rule.to.is_none_or(|endpoint| endpoint == to)
                && rule.kind.is_none_or(|kind| kind == fields.kind)
                && (rule.view.is_none() || rule.view == fields.view)
                && (rule.index.is_none() || rule.index == fields.index);
            if matches {
                rule.match_count += 1;
                if effect.is_none() && rule.nth.is_none_or(|nth| nth == rule.match_count) {
                    used[rule.position] = true;
                    effect = Some(rule.effect);
                }
            }
        }
        effect
    }

    /// A hash of everything that a random decision about this message depends on.
    fn decision_key(&mut self, link: usize, key: MessageKey) -> u64 {
        let view = key.fields.view.map_or(0, |view| view.round << 8 | u64::from(view.node.0));
        let index = key.fields.index.map_or(0, |index| index.0);
        let hash = self.choose.u64(Stream::EventOrder, &[link as u64, key.fields.kind as u64, view, index, key.number]);
        let attempt = &mut self.attempts[hash as usize % ATTEMPT_COUNTERS];
        *attempt = attempt.wrapping_add(1);
        hash.wrapping_add(u64::from(*attempt))
    }

    fn arrivals(
        &mut self,
        now: Time,
        (from, to): (u8, u8),
        key: u64,
        effect: Option<Delivery>,
        counters: &mut Counters,
    ) -> Arrivals {
        let position = self.link_position(from, to);
        let choose = self.choose;
        let link = self.links[position];
        let slowdown = if link.is_healed { Nanos::ZERO } else { self.slowdown_of(from) + self.slowdown_of(to) };
        let slowdown = slowdown + link.zone_delay;
        let settings = self.link_settings(from, to).clone();
        let is_healed = link.is_healed;
        let chance = |ppm: u32, stream| !is_healed && choose.chance(ppm, stream, &[key]);
        let mut arrivals = Arrivals::default();
        let is_lost = effect == Some(Delivery::Drop) || effect.is_none() && chance(settings.drop, Stream::Drop);
        if is_lost {
            counters.count(Counter::MessagesDropped);
            return arrivals;
        }
        let priority_delay = if is_healed { Nanos::ZERO } else { link.priority_delay };
        counters.add(Counter::MessagesDeprioritized, u64::from(priority_delay > Nanos::ZERO));
        let delay = choose.duration(settings.delay, Stream::Delay, &[key]) + slowdown + priority_delay;
        let is_stream = from >= self.nodes || to >= self.nodes;
        let mut in_order = true;
        let mut first_arrival_at = match effect {
            Some(Delivery::Delay(fixed_delay)) => {
                in_order = false;
                now + fixed_delay
            }
            _ if chance(settings.reorder, Stream::Reorder) => {
                in_order = false;
                counters.count(Counter::MessagesReordered);
                let reorder_delay = choose.between(1, settings.delay.1.times(10).0.max(1), Stream::Reorder, &[key, 1]);
                now + delay + Nanos(reorder_delay)
            }
            _ => now + delay,
        };
        let late_delay = chance(settings.late, Stream::LateDuplicate)
            .then(|| choose.duration(settings.late_by, Stream::LateDuplicate, &[key, 1]));
        if late_delay.is_some() {
            counters.count(Counter::MessagesLate);
        }
        arrivals.corruption =
            chance(settings.corruption, Stream::Corruption).then(|| choose.u64(Stream::Corruption, &[key, 1]));
        if is_stream {
            first_arrival_at = link.last_arrival_at.max(first_arrival_at + late_delay.unwrap_or(Nanos::ZERO));
            arrivals.times[0] = Some(first_arrival_at);
            self.links[position].last_arrival_at = first_arrival_at;
            return arrivals;
        }
        if in_order {
            first_arrival_at = link.last_arrival_at.max(first_arrival_at);
            self.links[position].last_arrival_at = first_arrival_at;
        }
        arrivals.times[0] = Some(first_arrival_at);
        if arrivals.corruption.is_some() {
            return arrivals;
        }
        if let Some(Delivery::Duplicate(after)) = effect {
            counters.count(Counter::MessagesDuplicated);
            arrivals.times[1] = Some(now + after);
        } else if chance(settings.duplicate, Stream::Duplicate) {
            counters.count(Counter::MessagesDuplicated);
            arrivals.times[1] = Some(now + choose.duration(settings.delay, Stream::Duplicate, &[key, 1]) + slowdown);
        }
        // Between members, a late message is an additional copy. The original still arrives on time.
        arrivals.times[2] = late_delay.map(|late_delay| now + late_delay);
        arrivals
    }

    pub fn slowdown_of(&self, endpoint: u8) -> Nanos {
        self.slowdowns.get(usize::from(endpoint)).copied().unwrap_or(Nanos::ZERO)
    }
}

#[cfg(test)]
mod tests;
