//! Decides when to dial whom, and at which address.
//!
//! Of two members, the one with the higher id is responsible for their link, and dials again soon after a failure. The
//! other member dials only once a second. That helps if the first one has an outdated address for it, or does not know
//! it yet.
//!
//! A member may have several addresses, and a name may resolve to several more. A *round* tries all of them in turn,
//! and the backoff applies only between rounds. So an address that rejects connections hardly delays the others.

use super::LinkOutput;
use crate::{
    ids::{NodeId, NodeSet},
    lifecycle::Probe,
    message::PeerAddress,
    time::{Nanos, Time},
};
use alloc::{
    collections::{BTreeMap, VecDeque},
    string::String,
    vec,
    vec::Vec,
};
use core::{mem, net::SocketAddr};

/// The pause between two attempts of a round. It is also the first pause between two rounds for a member with a lower
/// id, and then doubles up to [`DIAL_INTERVAL`].
const BACKOFF_MIN: Nanos = Nanos::millis(20);
/// The longest pause between two rounds for a member.
const DIAL_INTERVAL: Nanos = Nanos::secs(1);
/// The pause between two probes of an address at which a process is unlikely to run.
const SLOW_PROBE_INTERVAL: Nanos = Nanos::secs(10);

/// What a connection is dialed for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DialTarget {
    Member(NodeId),
    /// The [`Probe`] with this number. Numbers are not reused.
    Probe(u64),
    /// A process that the [search for a successor](super::SearchRequest) probes. Numbers are not reused.
    Search(u64),
}

impl DialTarget {
    pub fn member(self) -> Option<NodeId> {
        match self {
            Self::Member(peer) => Some(peer),
            Self::Probe(_) | Self::Search(_) => None,
        }
    }

    /// The output that begins an attempt at `peer`.
    pub(super) fn dial_or_resolve(self, peer: PeerAddress) -> LinkOutput {
        match peer.address.parse() {
            Ok(remote) => LinkOutput::Dial(Attempt { target: self, peer, remote }),
            Err(_) => LinkOutput::Resolve { target: self, name: peer.address },
        }
    }
}

/// One attempt to connect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Attempt {
    pub target: DialTarget,
    /// The address as it is configured. TLS needs its host and its scheme.
    pub peer: PeerAddress,
    /// Where to connect.
    pub remote: SocketAddr,
}

/// The schedule of connection attempts.
pub(super) struct Dialer {
    own_id: NodeId,
    dials: BTreeMap<DialTarget, Dial>,
    probes: BTreeMap<u64, Probe>,
    next_probe_number: u64,
}

struct Dial {
    /// Never empty.
    addresses: Vec<PeerAddress>,
    round: Round,
    /// The time of the next attempt. `None` while there is a link, or an attempt is in progress.
    next_at: Option<Time>,
    /// The pause after the next round.
    backoff: Nanos,
    /// The backoff grows up to this value.
    backoff_max: Nanos,
    /// Until this time, a dialed connection only exchanges handshakes and does not become a link.
    links_from: Time,
    has_finished_round: bool,
}

#[derive(Default)]
struct Round {
    /// The position in [`Dial::addresses`] at which the round begins.
    first: usize,
    /// How many addresses it has begun to try.
    tried: usize,
    /// The remaining attempts for the name that was resolved last.
    untried: VecDeque<Attempt>,
    /// Why the attempts so far have failed.
    failures: Vec<String>,
}

impl Dial {
    /// Even the member with the lower id dials at once, so that it learns of a takeover before the first election.
    fn new(addresses: Vec<PeerAddress>, backoff: Nanos, backoff_max: Nanos, links_from: Time) -> Self {
        Self {
            addresses,
            round: Round::default(),
            next_at: Some(Time::ZERO),
            backoff,
            backoff_max,
            links_from,
            has_finished_round: false,
        }
    }

    fn is_round_complete(&self) -> bool {
        self.round.untried.is_empty() && self.round.tried == self.addresses.len()
    }

    /// The position of the address that follows the one that was tried last.
    fn next_position(&self) -> usize {
        (self.round.first + self.round.tried) % self.addresses.len()
    }

    fn begin_round(&mut self) {
        self.round = Round { first: self.next_position(), ..Round::default() };
    }

    fn begin_attempt(&mut self, target: DialTarget) -> LinkOutput {
        self.next_at = None;
        if self.is_round_complete() {
            self.begin_round();
        }
        if let Some(attempt) = self.round.untried.pop_front() {
            return LinkOutput::Dial(attempt);
        }
        let peer = self.addresses[self.next_position()].clone();
        self.round.tried += 1;
        target.dial_or_resolve(peer)
    }

    /// Returns the pause before the next round, and lengthens the one after it.
    fn take_backoff(&mut self) -> Nanos {
        let doubled = self.backoff.times(2).min(self.backoff_max);
        mem::replace(&mut self.backoff, doubled)
    }

    /// Keeps an earlier attempt that is already planned, because [hints](super::hints) cause extra attempts.
    fn schedule(&mut self, at: Time) {
        self.next_at = Some(self.next_at.map_or(at, |planned| planned.min(at)));
    }
}

impl Dialer {
    pub(super) fn new(own_id: NodeId) -> Self {
        Self { own_id, dials: BTreeMap::new(), probes: BTreeMap::new(), next_probe_number: 0 }
    }

    /// Sets whom to dial. Targets that were set before keep their schedule. `linked` are the peers that have a link.
    pub(super) fn set_targets(
        &mut self,
        now: Time,
        members: BTreeMap<NodeId, Vec<PeerAddress>>,
        probes: &[Probe],
        linked: NodeSet,
    ) {
        let mut old_dials = mem::take(&mut self.dials);
        for (peer, addresses) in members.into_iter().filter(|(_, addresses)| !addresses.is_empty()) {
            let target = DialTarget::Member(peer);
            let backoff = self.first_backoff(peer);
            let links_from = if peer < self.own_id { Time::ZERO } else { now + DIAL_INTERVAL };
            let mut dial = match old_dials.remove(&target) {
                // The cluster has changed, so earlier failures no longer count.
                Some(old) if old.addresses == addresses => Dial { backoff, ..old },
                Some(old) => Dial { addresses, round: Round::default(), backoff, ..old },
                None => Dial::new(addresses, backoff, DIAL_INTERVAL, links_from),
            };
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
            let interval = if probe.is_frequent { DIAL_INTERVAL } else { SLOW_PROBE_INTERVAL };
            let new_dial = || Dial::new(vec![probe.peer.clone()], interval, interval, Time::NEVER);
            self.dials.insert(target, old_dials.remove(&target).unwrap_or_else(new_dial));
        }
    }

    fn first_backoff(&self, peer: NodeId) -> Nanos {
        if peer < self.own_id { BACKOFF_MIN } else { DIAL_INTERVAL }
    }

    pub(super) fn targets(&self) -> impl Iterator<Item = (DialTarget, &[PeerAddress])> {
        self.dials.iter().map(|(target, dial)| (*target, dial.addresses.as_slice()))
    }

    /// Empty if `target` is not dialed.
    pub(super) fn addresses(&self, target: DialTarget) -> &[PeerAddress] {
        self.dials.get(&target).map_or(&[], |dial| &dial.addresses)
    }

    /// When to call [`Dialer::dial_due`].
    pub(super) fn deadline(&self) -> Option<Time> {
        self.dials.values().filter_map(|dial| dial.next_at).min()
    }

    /// Begins the attempts that are due. A target is not dialed again until its attempt or its link has ended.
    pub(super) fn dial_due(&mut self, now: Time, out: &mut Vec<LinkOutput>) {
        for (target, dial) in &mut self.dials {
            if dial.next_at.is_some_and(|next_at| next_at <= now) {
                out.push(dial.begin_attempt(*target));
            }
        }
    }

    /// Returns the attempt for the first address of a name, and keeps the other addresses for this round.
    pub(super) fn begin_with_resolved(
        &mut self,
        target: DialTarget,
        name: &str,
        resolved: &[SocketAddr],
    ) -> Result<Attempt, String> {
        const OUTDATED: &str = "the member's address has changed meanwhile";
        let dial = self.dials.get_mut(&target).ok_or(OUTDATED)?;
        let peer = dial.addresses.iter().find(|peer| peer.address == name).ok_or(OUTDATED)?;
        dial.round.untried =
            resolved.iter().map(|remote| Attempt { target, peer: peer.clone(), remote: *remote }).collect();
        Ok(dial.round.untried.pop_front().ok_or("the name has no address")?)
    }

    /// Whether a connection that was dialed to `peer`, which has no link, becomes the link.
    pub(super) fn wants_link(&self, now: Time, peer: NodeId) -> bool {
        self.dials.get(&DialTarget::Member(peer)).is_some_and(|dial| now >= dial.links_from)
    }

    /// Records that an attempt has not produced a link. The pause before the next attempt begins at `pause_from`.
    pub(super) fn end_attempt(&mut self, now: Time, target: DialTarget, pause_from: Time) {
        let Some(dial) = self.dials.get_mut(&target) else { return };
        let pause = if dial.is_round_complete() { dial.take_backoff() } else { BACKOFF_MIN };
        dial.has_finished_round |= dial.is_round_complete();
        dial.schedule(now.max(pause_from + pause));
    }

    /// Records why an attempt has failed, and returns the reasons for all failures of this round. The last reason
    /// alone could hide the one that an operator needs.
    pub(super) fn add_failure(&mut self, target: DialTarget, reason: String) -> String {
        let Some(dial) = self.dials.get_mut(&target) else { return reason };
        dial.round.failures.push(reason);
        dial.round.failures.join("; ")
    }

    /// Records that `peer` has a link, whichever end has dialed it.
    pub(super) fn record_link(&mut self, peer: NodeId) {
        if let Some(dial) = self.dials.get_mut(&DialTarget::Member(peer)) {
            dial.next_at = None;
            // If the link is lost, its address is the least likely one to work, so the next round tries it last.
            dial.begin_round();
        }
    }

    /// Records that a `Hello` has arrived on the link to `peer`, which shows that the link works.
    pub(super) fn record_hello(&mut self, peer: NodeId) {
        let backoff = self.first_backoff(peer);
        if let Some(dial) = self.dials.get_mut(&DialTarget::Member(peer)) {
            dial.backoff = backoff;
        }
    }

    pub(super) fn record_lost_link(&mut self, now: Time, peer: NodeId) {
        if let Some(dial) = self.dials.get_mut(&DialTarget::Member(peer)) {
            let pause = dial.take_backoff();
            dial.schedule(now + pause);
        }
    }

    /// Whether each address of each target has been dialed at least once, to the end of the attempt.
    pub(super) fn has_tried_all(&self) -> bool {
        self.dials.values().all(|dial| dial.has_finished_round)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOWER: DialTarget = DialTarget::Member(NodeId(0));
    const HIGHER: DialTarget = DialTarget::Member(NodeId(2));
    const START: Time = Time(5_000_000_000);

    fn address(text: &str) -> PeerAddress {
        PeerAddress { address: text.into(), is_https: None }
    }

    /// The dialer of member 1. Members 0 and 2 both have `addresses`.
    fn dialer_with(addresses: &[&str], probes: &[Probe]) -> Dialer {
        let mut dialer = Dialer::new(NodeId(1));
        let members = [0, 2].map(|id| (NodeId(id), addresses.iter().copied().map(address).collect()));
        dialer.set_targets(START, members.into(), probes, NodeSet::EMPTY);
        dialer
    }

    fn due_targets(dialer: &mut Dialer, now: Time) -> Vec<DialTarget> {
        let mut out = Vec::new();
        dialer.dial_due(now, &mut out);
        let target = |output| match output {
            LinkOutput::Dial(Attempt { target, .. }) | LinkOutput::Resolve { target, .. } => target,
            other => panic!("{other:?}"),
        };
        out.into_iter().map(target).collect()
    }

    /// Lets `count` attempts at `target` fail, and returns the pause after each of them in milliseconds.
    fn pauses_after_failures(dialer: &mut Dialer, target: DialTarget, count: usize) -> Vec<u64> {
        let mut now = START;
        let mut pauses = Vec::new();
        for _ in 0..count {
            assert!(due_targets(dialer, now).contains(&target));
            dialer.end_attempt(now, target, now);
            let next_at = dialer.deadline().unwrap();
            pauses.push(next_at.since(now).0 / 1_000_000);
            now = next_at;
        }
        pauses
    }

    #[test]
    fn the_member_with_the_higher_id_retries_sooner() {
        let pauses = |target, count| pauses_after_failures(&mut dialer_with(&["a:1"], &[]), target, count);
        assert_eq!(pauses(LOWER, 8), [20, 40, 80, 160, 320, 640, 1000, 1000]);
        assert_eq!(pauses(HIGHER, 2), [1000, 1000]);
    }

    #[test]
    fn the_backoff_applies_only_between_rounds() {
        let mut dialer = dialer_with(&["a:1", "b:1", "c:1"], &[]);
        assert_eq!(pauses_after_failures(&mut dialer, HIGHER, 6), [20, 20, 1000, 20, 20, 1000]);
    }

    #[test]
    fn the_member_with_the_lower_id_only_exchanges_handshakes_during_its_first_second() {
        let mut dialer = dialer_with(&["a:1"], &[]);
        assert_eq!(due_targets(&mut dialer, START), [LOWER, HIGHER]);
        assert!(dialer.wants_link(START, NodeId(0)));
        assert!(!dialer.wants_link(START, NodeId(2)));
        assert!(dialer.wants_link(START + DIAL_INTERVAL, NodeId(2)));
    }

    #[test]
    fn a_probe_keeps_its_schedule_when_other_targets_change() {
        let probes = [Probe::occasional(address("old:1"))];
        let mut dialer = dialer_with(&["a:1"], &probes);
        let probe = DialTarget::Probe(0);
        assert_eq!(pauses_after_failures(&mut dialer, probe, 1), [10_000]);
        dialer.set_targets(START, BTreeMap::new(), &probes, NodeSet::EMPTY);
        assert_eq!(dialer.deadline(), Some(START + SLOW_PROBE_INTERVAL));
        dialer.set_targets(START, BTreeMap::new(), &[], NodeSet::EMPTY);
        assert_eq!(dialer.addresses(probe), []);
        assert_eq!(dialer.deadline(), None);
    }
}
