//! Delegation: another replica runs phase 2 for the leader (`Delegate`). This module also chooses which peers are asked
//! first to accept a batch.
//!
//! The leader proposes one batch for each (view, index). Running phase 2 means sending the batch to the acceptors and
//! counting their answers. The leader does that itself, or leaves it to one of k delegates in rotation, or to the
//! follower that forwarded the requests. With a delegate, the batch leaves the leader only once, so the leader's
//! outgoing traffic does not grow with the cluster. The replica that runs phase 2 is the *coordinator*.
//!
//! # Why it is safe
//! A delegate decides nothing. It repeats the leader's proposal, including the leader's commit index, and counts
//! durable acceptances of that (view, index, digest) by distinct members. Whether a phase 2 quorum has accepted is a
//! fact about the acceptors, no matter which replica counts. So several delegates may run the same proposal, each may
//! crash at any point, and their state is volatile. Promising a higher view ends all delegated work of lower views.
//!
//! # Why it is live
//! The leader keeps a proposal in its window until the proposal is chosen. A delegate that takes too long is suspected
//! for a while, and the *same* proposal goes to the next delegate, and finally to the leader itself. So a failed
//! delegate only delays a proposal, and leaves no gap in the log.
//!
//! In thrifty mode only a quorum is asked first, namely the reachable members with the lowest latency
//! ([`super::latency`]). From the first retry on, every member is asked. A member that was left out learns from the
//! commit index that it lacks an entry, and fetches that entry.

use super::{
    latency::{PeerLatency, SUSPECTED},
    proposals::Flight,
};
use crate::{
    batch::Batch,
    configuration::WINDOW_MAX,
    ids::{Index, NodeId, NodeSet, View},
    interface::{Ignored, Learned, Note},
    message::PeerMessage,
    options::{Delegate, Participant},
    paxos::Proposal,
    quorum::MEMBERS_MAX,
    replica::{Replica, catch_up::ring_step, leader::Leader, member::Role, timers::Timer, turn::Turn},
    time::Time,
};
use alloc::collections::BTreeMap;

/// A member that has been silent for this many heartbeat intervals counts as unhealthy. The leader leaves unhealthy
/// members out when it chooses a delegate, or the acceptors to ask first.
const UNHEALTHY_HEARTBEATS: u64 = 4;

/// The content of a `Delegate` message.
pub(crate) struct Delegated {
    pub(crate) view: View,
    pub(crate) index: Index,
    pub(crate) batch: Batch,
    pub(crate) commit_index: Index,
}

/// Proposals that this replica runs as a delegate for the leader of the promised view. There are at most [`WINDOW_MAX`]
/// of them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Delegations {
    running: BTreeMap<Index, Delegation>,
    /// Latency of the peers. A delegate sends no heartbeats, so it knows only which peers were late.
    latency: PeerLatency,
}

#[derive(Clone, Debug)]
struct Delegation {
    flight: Flight,
    /// The leader's commit index when it sent the proposal.
    commit_index: Index,
}

impl Delegations {
    /// Drops everything, because the view has ended.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

impl Replica {
    // ---- The leader: the choice of a delegate.

    /// The replica that runs phase 2 for the next batch. `origin` is the follower that forwarded its commands.
    pub(crate) fn next_coordinator(&mut self, now: Time, origin: Option<NodeId>) -> NodeId {
        let next = match self.member.options.delegate {
            Delegate::None => None,
            _ if self.is_overloaded_by_forwards(now) => None,
            Delegate::Forwarder => origin.filter(|origin| self.delegates(now).any(|node| node == *origin)),
            // A delegate's copy of the batch could reach `origin` before the leader has told `origin` the batch's
            // index. So the leader does not delegate.
            Delegate::Rotate(_) if origin.is_some() => None,
            Delegate::Rotate(delegates_max) => {
                let leader = self.member.role.leader_mut();
                leader.delegation_count += 1;
                let rotation = leader.delegation_count;
                let delegates: NodeSet = self.delegates(now).take(usize::from(delegates_max)).collect();
                let position = rotation.checked_rem(delegates.len() as u64);
                position.and_then(|position| delegates.iter().nth(position as usize))
            }
        };
        next.unwrap_or(self.member.id)
    }

    /// If the late proposal at `index` is with a delegate, gives it to another one or to the leader, and returns whom.
    pub(crate) fn reassign(&mut self, turn: &mut Turn, index: Index, batch: &Batch) -> Option<NodeId> {
        let leader = self.member.role.leader_mut();
        let flight = leader.proposals.get_mut(index).filter(|flight| flight.coordinator != self.member.id)?;
        let (late, tried) = (flight.coordinator, flight.late_delegates.with(flight.coordinator));
        leader.latency.late_after(turn.now.since(flight.sent));
        leader.latency.suspect(late, turn.now, &self.member.options);
        (flight.late_delegates, flight.sent) = (tried, turn.now);
        // Another delegate would need another copy of a large batch, and the first delegate may only be slow.
        let next = if batch.is_large() { self.member.id } else { self.replacement_coordinator(turn.now, tried) };
        turn.note(Note::Reassigned { index, from: late, to: next });
        self.member.role.leader_mut().proposals.get_mut(index)?.coordinator = next;
        Some(next)
    }

    /// The replica that takes over a proposal. The delegates in `tried` have failed to finish it. The leader itself is
    /// the last resort.
    pub(crate) fn replacement_coordinator(&self, now: Time, tried: NodeSet) -> NodeId {
        let Delegate::Rotate(delegates_max) = self.member.options.delegate else { return self.member.id };
        let mut others = self.delegates(now).take(usize::from(delegates_max));
        others.find(|node| !tried.contains(*node)).unwrap_or(self.member.id)
    }

    /// Members that may run phase 2 for this leader, the fastest first. Suspected members are left out, and so is every
    /// member slower than the median: batches are executed in order, so a slow delegate delays all later batches.
    pub(crate) fn delegates(&self, now: Time) -> impl Iterator<Item = NodeId> {
        let unsuspected = self.peers_by_latency(now).filter(|(lag, _)| *lag < SUSPECTED);
        let middle = unsuspected.clone().count().saturating_sub(1) / 2;
        let median_lag = unsuspected.clone().nth(middle).map_or(0, |(lag, _)| lag);
        unsuspected.take_while(move |(lag, _)| *lag <= median_lag).map(|(_, node)| node)
    }

    /// Healthy members with their [lag](PeerLatency::lag), the fastest first. Ties are ordered by id, starting after
    /// this node's id, so that different nodes prefer different members.
    pub(crate) fn peers_by_latency(&self, now: Time) -> impl Iterator<Item = (u32, NodeId)> + Clone {
        let mut ranked = [(u32::MAX, u8::MAX, self.member.id); MEMBERS_MAX];
        let mut count = 0;
        for node in self.member.others().iter().filter(|node| self.is_healthy(now, *node)) {
            ranked[count] =
                (self.latency().lag(node, now, &self.member.options), ring_step(node, self.member.id), node);
            count += 1;
        }
        ranked[..count].sort_unstable();
        ranked.into_iter().take(count).map(|(lag, _, node)| (lag, node))
    }

    pub(crate) fn latency(&self) -> &PeerLatency {
        match &self.member.role {
            Role::Leader(leader) => &leader.latency,
            _ => &self.delegations.latency,
        }
    }

    /// Whether a member is likely to answer. A leader judges by the member's acknowledgements; a delegate judges only
    /// by whether it has a verified connection to the member.
    pub(crate) fn is_healthy(&self, now: Time, node: NodeId) -> bool {
        let is_responsive = match &self.member.role {
            Role::Leader(leader) => self.acked_recently(leader, now, node),
            _ => true,
        };
        is_responsive && self.member.links.verified().contains(node)
    }

    pub(crate) fn acked_recently(&self, leader: &Leader, now: Time, node: NodeId) -> bool {
        let timeout = self.member.options.heartbeat.times(UNHEALTHY_HEARTBEATS);
        let is_recent = |at: Time| now.since(at) < timeout;
        is_recent(leader.elected_at) || leader.acks.get(&node).is_some_and(|ack| is_recent(ack.heard_at))
    }

    // ---- Leader and delegate: late proposals.

    /// Schedules a check for the moment at which a proposal sent now becomes overdue.
    pub(crate) fn arm_overdue_timer(&mut self, now: Time) {
        let due = now + self.latency().retry_timeout(&self.member.options);
        self.timers[Timer::Overdue] = self.timers[Timer::Overdue].min(due);
    }

    /// Retransmits late proposals, and schedules the next check.
    pub(crate) fn retry_late(&mut self, turn: &mut Turn) {
        self.retry_proposals(turn);
        self.retry_delegations(turn);
        let proposed =
            if let Role::Leader(leader) = &self.member.role { Some(leader.proposals.unchosen()) } else { None };
        let flights =
            self.delegations.running.values().map(|running| &running.flight).chain(proposed.into_iter().flatten());
        let send_times = flights.filter(|flight| flight.can_widen(self.member.id)).map(|flight| flight.sent);
        // This timer covers only deadlines in the future. If a proposal's deadline has already passed, the regular
        // retry timer retransmits the proposal.
        let retry_timeout = self.latency().retry_timeout(&self.member.options);
        let due = send_times.map(|sent| sent + retry_timeout).filter(|due| *due > turn.now).min();
        self.timers[Timer::Overdue] = due.unwrap_or(Time::NEVER);
    }

    // ---- Leader and delegate: the peers to ask.

    /// The members to send an `Accept` to first; `None` means all. Members in `holders` already have the batch, and
    /// accept it without an `Accept`.
    #[inline]
    pub(crate) fn initial_acceptors(&self, now: Time, holders: NodeSet) -> Option<NodeSet> {
        // While the configuration changes, all members are asked, so that they enter the next epoch together.
        let is_thrifty = self.member.options.thrifty
            && self.member.paxos.epoch_boundary().is_none()
            && !self.is_overloaded_by_forwards(now);
        is_thrifty.then(|| self.sufficient_acceptors(now, holders))
    }

    /// Whether followers forward more than this leader can commit. Their acceptances then seem late, so most batches
    /// would be sent to the other members anyway.
    pub(crate) fn is_overloaded_by_forwards(&self, now: Time) -> bool {
        self.member.options.participant == Participant::Forward && self.requests.backlog.is_congested(now)
    }

    /// The fastest members that form a phase 2 quorum together with `holders`. If too few members are healthy, the
    /// result is all other members except `holders`.
    pub(crate) fn sufficient_acceptors(&self, now: Time, holders: NodeSet) -> NodeSet {
        let quorums = self.member.quorums();
        let mut quorum = holders;
        for (_, node) in self.peers_by_latency(now) {
            if quorums.has_phase2_quorum(quorum) {
                break;
            }
            quorum = quorum.with(node);
        }
        if !quorums.has_phase2_quorum(quorum) {
            return self.member.others().difference(holders);
        }
        // In a quorum system that depends on more than the number of members, the last member added may make an earlier
        // one superfluous.
        for node in quorum.difference(holders).iter() {
            if quorums.has_phase2_quorum(quorum.without(node)) {
                quorum = quorum.without(node);
            }
        }
        quorum.difference(holders)
    }

    // ---- The delegate.

    pub(crate) fn delegation_received(&mut self, turn: &mut Turn, from: NodeId, delegated: Delegated) {
        let Delegated { view, index, batch, commit_index } = delegated;
        if view.node != from {
            return turn.ignore(Ignored::Impostor);
        }
        if !self.admit_proposal(turn, from, view, index, commit_index) {
            return;
        }
        let (me, proposal, running) =
            (self.member.id, Proposal { view, index, digest: batch.digest() }, &self.delegations.running);
        if running.len() as u64 >= WINDOW_MAX && !running.contains_key(&index) {
            return turn.ignore(Ignored::OutOfRange);
        }
        // If the leader has sent this proposal before, some acceptances may have been counted already.
        let earlier =
            running.get(&index).map(|running| &running.flight.tally).filter(|tally| tally.proposal() == proposal);
        let tally = earlier.cloned().unwrap_or_else(|| self.member.paxos.delegate(proposal));
        let holders = tally.accepted().with(me).with(from);
        let targets = self.initial_acceptors(turn.now, holders);
        let flight = Flight::new(tally, turn.now, me, targets);
        self.delegations.running.insert(index, Delegation { flight, commit_index });
        if targets.is_some() {
            self.arm_overdue_timer(turn.now);
        }
        let acceptors = targets.unwrap_or(self.member.others().difference(holders));
        turn.send(acceptors, PeerMessage::Accept { view, index, batch: batch.clone(), commit_index, coordinator: me });
        self.store(turn, view, index, batch, me);
        self.learn_commit_index(turn, view, commit_index);
    }

    /// Counts an acceptance of a proposal that this replica runs as a delegate.
    pub(crate) fn delegated_accepted(&mut self, turn: &mut Turn, from: NodeId, proposal: Proposal) {
        let Proposal { view, index, digest } = proposal;
        if view != self.member.paxos.promised() {
            return turn.ignore(Ignored::OldView);
        }
        let flight = self.delegations.running.get_mut(&index).map(|running| &mut running.flight);
        let Some(flight) = flight.filter(|flight| flight.tally.proposal().digest == digest) else {
            return turn.ignore(Ignored::NotProposed);
        };
        if self.member.paxos.count(turn, &mut flight.tally, from, proposal).inspect_err(|why| turn.ignore(*why))
            != Ok(true)
        {
            return;
        }
        flight.measure(turn.now, &mut self.delegations.latency);
        self.delegations.running.remove(&index);
        let recipients =
            if self.member.options.explicit_commit { self.member.others() } else { NodeSet::only(view.node) };
        turn.send(recipients.without(self.member.id), PeerMessage::Chosen { view, index, digest });
        self.commit_chosen(turn, proposal, Learned::Counted);
    }

    /// Sends the batch to `from`, which has answered `Missing` to a proposal that this replica runs as a delegate.
    pub(crate) fn delegated_missing(&mut self, turn: &mut Turn, from: NodeId, view: View, index: Index, attempt: u32) {
        let running = self.delegations.running.get_mut(&index).filter(|_| view == self.member.paxos.promised());
        let Some(running) = running else { return turn.ignore(Ignored::NotProposed) };
        match self.member.log().find(index, running.flight.tally.proposal().digest) {
            Some(batch) if running.flight.grant_copy(from, attempt) => {
                let (batch, commit_index, coordinator) = (batch.clone(), running.commit_index, self.member.id);
                turn.send(NodeSet::only(from), PeerMessage::Accept { view, index, batch, commit_index, coordinator });
            }
            _ => turn.ignore(Ignored::Duplicate),
        }
    }

    /// Retransmits each late proposal to every member that has not accepted it.
    pub(crate) fn retry_delegations(&mut self, turn: &mut Turn) {
        // Drop finished proposals. The leader already knows every batch up to its own commit index. If a batch is
        // committed here, the leader can learn that without this delegate's help.
        let finished =
            self.member.paxos.commit_index_of(self.member.paxos.promised()).max(self.member.log().commit_index());
        self.delegations.running.retain(|index, running| {
            *index > finished && self.member.log().find(*index, running.flight.tally.proposal().digest).is_some()
        });
        let (now, retry_timeout) = (turn.now, self.delegations.latency.retry_timeout(&self.member.options));
        let late = self
            .delegations
            .running
            .values_mut()
            .filter(|running| running.flight.is_late(now, self.member.id, retry_timeout, &self.member.options));
        for Delegation { flight, commit_index } in late.take(self.member.options.limits.resend_proposals) {
            flight.retransmit(
                turn,
                &self.member.paxos,
                &self.member.options,
                &mut self.delegations.latency,
                *commit_index,
            );
        }
    }
}
