//! Decides when to dial whom, and which connection becomes the link if two members dial each other at the same time.
//!
//! Two members share one connection, their *link*. The member with the higher id is responsible for it, and dials again
//! soon after a failure. The other member dials only once a second. That helps if the first one has an outdated address
//! for it, or does not know it yet.
//!
//! A *probe* is a connection that only exchanges handshakes. The [`Gate`](super::Gate) chooses the addresses to probe.
//!
//! The protocol tolerates the loss of any connection, so these rules affect only how soon members meet.

use crate::{
    ids::{NodeId, NodeSet},
    interface::Input,
    message::{Hello, PeerAddress},
    time::{Nanos, Time},
};
use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};

/// The first pause between two attempts to dial a member with a lower id. It doubles up to [`DIAL_INTERVAL`].
const BACKOFF_MIN: Nanos = Nanos::millis(20);
/// The longest pause between two attempts to dial a member.
const DIAL_INTERVAL: Nanos = Nanos::secs(1);
/// The pause between two probes of an address at which a process is unlikely to run.
const SLOW_PROBE_INTERVAL: Nanos = Nanos::secs(10);

/// What a connection is dialed for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DialTarget {
    Member(NodeId),
    /// The probe with this number: see [`Dialer::probe`]. Numbers are not reused.
    Probe(u64),
}

impl DialTarget {
    pub fn member(self) -> Option<NodeId> {
        match self {
            Self::Member(peer) => Some(peer),
            Self::Probe(_) => None,
        }
    }
}

/// An address with which handshakes are exchanged regularly.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Probe {
    pub peer: PeerAddress,
    interval: Nanos,
}

impl Probe {
    /// Probes the address as often as an absent member is dialed.
    pub fn frequent(peer: PeerAddress) -> Self {
        Self { peer, interval: DIAL_INTERVAL }
    }

    /// For an address that may be unused for ever.
    pub fn occasional(peer: PeerAddress) -> Self {
        Self { peer, interval: SLOW_PROBE_INTERVAL }
    }
}

/// The schedule of connection attempts. The driver performs them, and reports how each one ends.
#[derive(Clone, Debug)]
pub struct Dialer {
    own_id: NodeId,
    dials: BTreeMap<DialTarget, Dial>,
    probes: BTreeMap<u64, Probe>,
    next_probe_number: u64,
}

#[derive(Clone, Debug)]
struct Dial {
    /// The time of the next attempt. `None` while there is a link, or an attempt is in progress.
    next_at: Option<Time>,
    /// The pause after the next failure.
    backoff: Nanos,
    /// The backoff grows up to this value.
    backoff_max: Nanos,
    /// Until this time, a dialed connection only exchanges handshakes and does not become a link.
    links_from: Time,
    has_finished_attempt: bool,
}

impl Dial {
    /// Even the member with the lower id dials at once, so that it learns of a takeover before the first election.
    fn new(backoff: Nanos, backoff_max: Nanos, links_from: Time) -> Self {
        Self { next_at: Some(Time::ZERO), backoff, backoff_max, links_from, has_finished_attempt: false }
    }

    /// Keeps an earlier attempt that is already planned, because a driver may make extra attempts of its own.
    fn schedule(&mut self, at: Time) {
        self.next_at = Some(self.next_at.map_or(at, |planned| planned.min(at)));
        self.has_finished_attempt = true;
    }
}

impl Dialer {
    pub fn new(own_id: NodeId) -> Self {
        Self { own_id, dials: BTreeMap::new(), probes: BTreeMap::new(), next_probe_number: 0 }
    }

    /// Sets whom to dial. Targets that were set before keep their schedule. `linked` are the peers that have a link.
    pub fn set_targets(&mut self, now: Time, members: NodeSet, probes: &[Probe], linked: NodeSet) {
        let mut old_dials = core::mem::take(&mut self.dials);
        for peer in members.without(self.own_id).iter() {
            let target = DialTarget::Member(peer);
            let backoff = self.first_backoff(peer);
            let links_from = if peer < self.own_id { Time::ZERO } else { now + DIAL_INTERVAL };
            let mut dial = old_dials.remove(&target).unwrap_or(Dial::new(backoff, DIAL_INTERVAL, links_from));
            // The member's address may have changed, so earlier failures no longer count.
            dial.backoff = backoff;
            if linked.contains(peer) {
                dial.next_at = None;
            }
            self.dials.insert(target, dial);
        }
        self.probes.retain(|_, probe| probes.contains(probe));
        for probe in probes {
            if !self.probes.values().any(|known| known == probe) {
                self.probes.insert(self.next_probe_number, probe.clone());
                self.next_probe_number += 1;
            }
        }
        for (number, probe) in &self.probes {
            let target = DialTarget::Probe(*number);
            let dial = old_dials.remove(&target).unwrap_or(Dial::new(probe.interval, probe.interval, Time::NEVER));
            self.dials.insert(target, dial);
        }
    }

    fn first_backoff(&self, peer: NodeId) -> Nanos {
        if peer < self.own_id { BACKOFF_MIN } else { DIAL_INTERVAL }
    }

    pub fn targets(&self) -> impl Iterator<Item = DialTarget> {
        self.dials.keys().copied()
    }

    /// The address of a probe. `None` for a member, and for a probe that is no longer wanted.
    pub fn probe(&self, target: DialTarget) -> Option<&PeerAddress> {
        let DialTarget::Probe(number) = target else { return None };
        self.probes.get(&number).map(|probe| &probe.peer)
    }

    /// When to call [`Dialer::take_due`].
    pub fn deadline(&self) -> Option<Time> {
        self.dials.values().filter_map(|dial| dial.next_at).min()
    }

    /// The targets to dial now. A target is not returned again until its attempt or its link has ended.
    pub fn take_due(&mut self, now: Time) -> Vec<DialTarget> {
        let mut due = Vec::new();
        for (target, dial) in &mut self.dials {
            if dial.next_at.is_some_and(|next_at| next_at <= now) {
                dial.next_at = None;
                due.push(*target);
            }
        }
        due
    }

    /// Whether a connection that was dialed to `peer`, which has no link, becomes the link.
    pub fn wants_link(&self, now: Time, peer: NodeId) -> bool {
        self.dials.get(&DialTarget::Member(peer)).is_some_and(|dial| now >= dial.links_from)
    }

    /// Records that an attempt has not produced a link, or that a link was lost.
    pub fn record_disconnection(&mut self, now: Time, target: DialTarget) {
        if let Some(dial) = self.dials.get_mut(&target) {
            dial.schedule(now + dial.backoff);
            dial.backoff = dial.backoff.times(2).min(dial.backoff_max);
        }
    }

    /// Records that an attempt which began at `began_at` has timed out. The wait counts as part of the backoff.
    pub fn record_timeout(&mut self, began_at: Time, target: DialTarget) {
        if let Some(dial) = self.dials.get_mut(&target) {
            dial.schedule(began_at + dial.backoff);
        }
    }

    /// Records that `peer` has a link, whichever end has dialed it.
    pub fn record_link(&mut self, peer: NodeId) {
        if let Some(dial) = self.dials.get_mut(&DialTarget::Member(peer)) {
            dial.next_at = None;
        }
    }

    /// Records that a message has arrived on the link to `peer`, which shows that the link works.
    #[inline]
    pub fn record_message(&mut self, peer: NodeId) {
        let backoff = self.first_backoff(peer);
        if let Some(dial) = self.dials.get_mut(&DialTarget::Member(peer)) {
            dial.backoff = backoff;
        }
    }

    /// Whether each target has been dialed at least once, to the end of the attempt.
    pub fn has_tried_all(&self) -> bool {
        self.dials.values().all(|dial| dial.has_finished_attempt)
    }
}

/// The link that a member already has when a peer with the same id sends `Hello` on another connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExistingLink {
    /// This member has dialed the link, and no `Hello` has arrived on it yet.
    Unconfirmed,
    Confirmed,
}

/// What to do with a `Hello` on an accepted connection that is not a link.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Route {
    /// The connection becomes the link, and the node gets the `Hello` from there.
    Link,
    /// The driver holds the connection, and the node gets this input. Only the node may replace a link.
    Hold(Input),
    /// The driver holds the connection, and drops the `Hello`.
    Ignore,
}

impl Route {
    /// If two members dial each other at the same time, each first takes its own connection as the link. If each then
    /// switched to the other's connection, both connections would be closed. So the member with the higher id keeps
    /// its own. The sender repeats an ignored `Hello`, in case it is not the process at the other end of that link.
    pub fn of(own_id: NodeId, hello: &Hello, link: Option<ExistingLink>) -> Self {
        match link {
            None => Self::Link,
            Some(ExistingLink::Unconfirmed) if hello.node < own_id => Self::Ignore,
            Some(_) => Self::Hold(Input::Newcomer(Box::new(hello.clone()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOWER: DialTarget = DialTarget::Member(NodeId(0));
    const HIGHER: DialTarget = DialTarget::Member(NodeId(2));
    const START: Time = Time(5_000_000_000);

    fn dialer_with(probes: &[Probe]) -> Dialer {
        let mut dialer = Dialer::new(NodeId(1));
        dialer.set_targets(START, (0..3).map(NodeId).collect(), probes, NodeSet::EMPTY);
        dialer
    }

    /// Lets `count` attempts at `target` fail, and returns the pause after each of them in milliseconds.
    fn pauses_after_failures(dialer: &mut Dialer, target: DialTarget, count: usize) -> Vec<u64> {
        let mut now = START;
        let mut pauses = Vec::new();
        for _ in 0..count {
            assert!(dialer.take_due(now).contains(&target));
            dialer.record_disconnection(now, target);
            let next_at = dialer.deadline().unwrap();
            pauses.push(next_at.since(now).0 / 1_000_000);
            now = next_at;
        }
        pauses
    }

    #[test]
    fn the_member_with_the_higher_id_retries_sooner() {
        assert_eq!(pauses_after_failures(&mut dialer_with(&[]), LOWER, 8), [20, 40, 80, 160, 320, 640, 1000, 1000]);
        assert_eq!(pauses_after_failures(&mut dialer_with(&[]), HIGHER, 2), [1000, 1000]);
    }

    #[test]
    fn the_member_with_the_lower_id_only_exchanges_handshakes_during_its_first_second() {
        let mut dialer = dialer_with(&[]);
        assert_eq!(dialer.take_due(START), [LOWER, HIGHER]);
        assert!(dialer.wants_link(START, NodeId(0)));
        assert!(!dialer.wants_link(START, NodeId(2)));
        assert!(dialer.wants_link(START + DIAL_INTERVAL, NodeId(2)));
    }

    #[test]
    fn a_probe_keeps_its_schedule_when_other_targets_change() {
        let probes = [Probe::occasional(PeerAddress { address: "old:1".into(), is_https: None })];
        let mut dialer = dialer_with(&probes);
        let probe = DialTarget::Probe(0);
        assert_eq!(pauses_after_failures(&mut dialer, probe, 1), [10_000]);
        dialer.set_targets(START, NodeSet::EMPTY, &probes, NodeSet::EMPTY);
        assert_eq!(dialer.deadline(), Some(START + SLOW_PROBE_INTERVAL));
        dialer.set_targets(START, NodeSet::EMPTY, &[], NodeSet::EMPTY);
        assert_eq!(dialer.probe(probe), None);
        assert_eq!(dialer.deadline(), None);
    }
}
