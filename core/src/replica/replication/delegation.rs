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
    Accept, is_late,
    latency::{PeerLatency, SUSPECTED},
    proposals::{ResentCopies, Window},
};
use crate::{
    batch::Batch,
    configuration::WINDOW_MAX,
    ids::{Digest, Index, NodeId, NodeSet, View},
    interface::{Ignored, Learned, Note},
    message::PeerMessage,
    options::{Delegate, Participant},
    quorum::MEMBERS_MAX,
    replica::{Replica, Role, catch_up::ring_step, leader::Leader, retry_interval, timers::Timer, turn::Turn},
    time::Time,
};
use alloc::collections::BTreeMap;

/// A member that has been silent for this many heartbeat intervals counts as unhealthy. The leader leaves unhealthy
/// members out when it chooses a delegate, or the acceptors to ask first.
const UNHEALTHY_HEARTBEATS: u64 = 4;

/// The content of a `Delegate` message.
pub(crate) struct Proposal {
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
    digest: Digest,
    /// The leader's commit index when it sent the proposal.
    commit_index: Index,
    /// Members whose acceptance is durable.
    accepted: NodeSet,
    /// The members asked first; `None` if all were asked.
    targets: Option<NodeSet>,
    /// When the proposal was last sent.
    sent: Time,
    /// Number of retransmissions so far.
    resent: u32,
    copies: ResentCopies,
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
        let next = match self.options.delegate {
            Delegate::None => None,
            _ if self.is_overloaded_by_forwards(now) => None,
            Delegate::Forwarder => origin.filter(|origin| self.delegates(now).any(|node| node == *origin)),
            // A delegate's copy of the batch could reach `origin` before the leader has told `origin` the batch's
            // index. So the leader does not delegate.
            Delegate::Rotate(_) if origin.is_some() => None,
            Delegate::Rotate(delegates_max) => {
                let leader = self.role.leader_mut();
                leader.delegation_count += 1;
                let rotation = leader.delegation_count;
                let delegates: NodeSet = self.delegates(now).take(usize::from(delegates_max)).collect();
                let position = rotation.checked_rem(delegates.len() as u64);
                position.and_then(|position| delegates.iter().nth(position as usize))
            }
        };
        next.unwrap_or(self.me)
    }

    /// The replica that takes over a proposal. The delegates in `tried` have failed to finish it. The leader itself is
    /// the last resort.
    pub(crate) fn replacement_coordinator(&self, now: Time, tried: NodeSet) -> NodeId {
        let Delegate::Rotate(delegates_max) = self.options.delegate else { return self.me };
        let mut others = self.delegates(now).take(usize::from(delegates_max));
        others.find(|node| !tried.contains(*node)).unwrap_or(self.me)
    }

    /// Members that may run phase 2 for this leader, the fastest first. Suspected members are left out, and so is every
    /// member slower than the median: batches are executed in order, so a slow delegate delays all later batches.
    fn delegates(&self, now: Time) -> impl Iterator<Item = NodeId> {
        let unsuspected = self.peers_by_latency(now).filter(|(lag, _)| *lag < SUSPECTED);
        let middle = unsuspected.clone().count().saturating_sub(1) / 2;
        let median_lag = unsuspected.clone().nth(middle).map_or(0, |(lag, _)| lag);
        unsuspected.take_while(move |(lag, _)| *lag <= median_lag).map(|(_, node)| node)
    }

    /// Healthy members with their [lag](PeerLatency::lag), the fastest first. Ties are ordered by id, starting after
    /// this node's id, so that different nodes prefer different members.
    pub(crate) fn peers_by_latency(&self, now: Time) -> impl Iterator<Item = (u32, NodeId)> + Clone {
        let mut ranked = [(u32::MAX, u8::MAX, self.me); MEMBERS_MAX];
        let mut count = 0;
        for node in self.others().iter().filter(|node| self.is_healthy(now, *node)) {
            ranked[count] = (self.latency().lag(node, now, &self.options), ring_step(node, self.me), node);
            count += 1;
        }
        ranked[..count].sort_unstable();
        ranked.into_iter().take(count).map(|(lag, _, node)| (lag, node))
    }

    fn latency(&self) -> &PeerLatency {
        match &self.role {
            Role::Leader(leader) => &leader.latency,
            _ => &self.delegations.latency,
        }
    }

    /// Whether a member is likely to answer. A leader judges by the member's acknowledgements; a delegate judges only
    /// by whether it has a verified connection to the member.
    pub(crate) fn is_healthy(&self, now: Time, node: NodeId) -> bool {
        let is_responsive = match &self.role {
            Role::Leader(leader) => self.acked_recently(leader, now, node),
            _ => true,
        };
        is_responsive && self.links.verified().contains(node)
    }

    pub(crate) fn acked_recently(&self, leader: &Leader, now: Time, node: NodeId) -> bool {
        let timeout = self.options.heartbeat.times(UNHEALTHY_HEARTBEATS);
        let is_recent = |at: Time| now.since(at) < timeout;
        is_recent(leader.elected_at) || leader.acks.get(&node).is_some_and(|ack| is_recent(ack.heard_at))
    }

    // ---- Leader and delegate: late proposals.

    /// Schedules a check for the moment at which a proposal sent now becomes overdue.
    pub(crate) fn arm_overdue_timer(&mut self, now: Time) {
        let due = now + self.latency().retry_timeout(&self.options);
        self.timers[Timer::Overdue] = self.timers[Timer::Overdue].min(due);
    }

    /// Retransmits late proposals, and schedules the next check.
    pub(crate) fn retry_late(&mut self, turn: &mut Turn) {
        self.retry_proposals(turn);
        self.retry_delegations(turn);
        let me = self.me;
        let delegations = self.delegations.running.values();
        let delegations = delegations.filter(|delegation| delegation.resent == 0 && delegation.targets.is_some());
        let delegation_send_times = delegations.map(|delegation| delegation.sent);
        let proposed = match &self.role {
            Role::Leader(leader) => Some(&leader.window),
            _ => None,
        };
        let proposed = proposed.into_iter().flat_map(Window::unchosen).map(|(_, slot)| slot);
        let proposed = proposed.filter(|slot| slot.resent == 0 && (slot.targets.is_some() || slot.coordinator != me));
        let send_times = delegation_send_times.chain(proposed.map(|slot| slot.sent));
        // This timer covers only deadlines in the future. If a proposal's deadline has already passed, the regular
        // retry timer retransmits the proposal.
        let retry_timeout = self.latency().retry_timeout(&self.options);
        let due = send_times.map(|sent| sent + retry_timeout).filter(|due| *due > turn.now).min();
        self.timers[Timer::Overdue] = due.unwrap_or(Time::NEVER);
    }

    // ---- Leader and delegate: the peers to ask.

    /// The members to send an `Accept` to first; `None` means all. Members in `holders` already have the batch, and
    /// accept it without an `Accept`.
    #[inline]
    pub(crate) fn initial_acceptors(&self, now: Time, holders: NodeSet) -> Option<NodeSet> {
        // While the configuration changes, all members are asked, so that they enter the next epoch together.
        let is_thrifty =
            self.options.thrifty && self.epoch_boundary().is_none() && !self.is_overloaded_by_forwards(now);
        is_thrifty.then(|| self.sufficient_acceptors(now, holders))
    }

    /// Whether followers forward more than this leader can commit. Their acceptances then seem late, so most batches
    /// would be sent to the other members anyway.
    fn is_overloaded_by_forwards(&self, now: Time) -> bool {
        self.options.participant == Participant::Forward && self.requests.backlog.is_congested(now)
    }

    /// The fastest members that form a phase 2 quorum together with `holders`. If too few members are healthy, the
    /// result is all other members except `holders`.
    fn sufficient_acceptors(&self, now: Time, holders: NodeSet) -> NodeSet {
        let quorums = self.configuration.quorums();
        let mut quorum = holders;
        for (_, node) in self.peers_by_latency(now) {
            if quorums.has_phase2_quorum(quorum) {
                break;
            }
            quorum = quorum.with(node);
        }
        if !quorums.has_phase2_quorum(quorum) {
            return self.others().difference(holders);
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

    pub(crate) fn delegation_received(&mut self, turn: &mut Turn, from: NodeId, proposal: Proposal) {
        let Proposal { view, index, batch, commit_index } = proposal;
        if view.node != from {
            return turn.ignore(Ignored::Impostor);
        }
        if !self.admit_proposal(turn, from, view, index, commit_index) {
            return;
        }
        let (me, digest, running) = (self.me, batch.digest(), &self.delegations.running);
        if running.len() as u64 >= WINDOW_MAX && !running.contains_key(&index) {
            return turn.ignore(Ignored::OutOfRange);
        }
        // If the leader has sent this proposal before, some acceptances may have been counted already.
        let earlier_run = running.get(&index).filter(|earlier_run| earlier_run.digest == digest);
        let accepted = earlier_run.map_or(NodeSet::EMPTY, |earlier_run| earlier_run.accepted);
        let holders = accepted.with(me).with(from);
        let targets = self.initial_acceptors(turn.now, holders);
        let running = &mut self.delegations.running;
        let (sent, copies) = (turn.now, ResentCopies::default());
        running.insert(index, Delegation { digest, commit_index, accepted, targets, sent, resent: 0, copies });
        if targets.is_some() {
            self.arm_overdue_timer(turn.now);
        }
        let acceptors = targets.unwrap_or(self.others().difference(holders));
        turn.send(acceptors, PeerMessage::Accept { view, index, batch: batch.clone(), commit_index, coordinator: me });
        self.store(turn, view, index, batch, me);
        self.learn_commit_index(turn, view, commit_index);
    }

    /// Counts an acceptance of a proposal that this replica runs as a delegate for the leader of `view`.
    pub(crate) fn delegated_accepted(
        &mut self,
        turn: &mut Turn,
        from: NodeId,
        view: View,
        index: Index,
        digest: Digest,
    ) {
        if view != self.promised {
            return turn.ignore(Ignored::OldView);
        }
        let running = self.delegations.running.get_mut(&index).filter(|running| running.digest == digest);
        let Some(running) = running else { return turn.ignore(Ignored::NotProposed) };
        if !running.accepted.insert(from) {
            return turn.ignore(Ignored::Duplicate);
        }
        if !self.configuration.quorums().has_phase2_quorum(running.accepted) {
            return;
        }
        if running.resent == 0 {
            let took = turn.now.since(running.sent);
            self.delegations.latency.chosen_within(took);
        }
        self.delegations.running.remove(&index);
        turn.note(Note::Chosen { view, index, digest });
        let recipients = if self.options.explicit_commit { self.others() } else { NodeSet::only(view.node) };
        turn.send(recipients.without(self.me), PeerMessage::Chosen { view, index, digest });
        let entry = self.log.at(index);
        let is_chosen = |(accepted_in, batch): &(View, Batch)| *accepted_in == view && batch.digest() == digest;
        if entry.accepted.as_ref().is_some_and(is_chosen) && entry.unknown.is_none() {
            self.commit(turn, index, Learned::Counted);
        }
    }

    /// Sends the batch to `from`, which has answered `Missing` to a proposal that this replica runs as a delegate.
    pub(crate) fn delegated_missing(&mut self, turn: &mut Turn, from: NodeId, view: View, index: Index, attempt: u32) {
        let running = self.delegations.running.get_mut(&index).filter(|_| view == self.promised);
        let Some(running) = running else { return turn.ignore(Ignored::NotProposed) };
        match self.log.find(index, running.digest) {
            Some(batch) if running.copies.grant(from, attempt, running.resent) => {
                let (batch, commit_index, coordinator) = (batch.clone(), running.commit_index, self.me);
                turn.send(NodeSet::only(from), PeerMessage::Accept { view, index, batch, commit_index, coordinator });
            }
            _ => turn.ignore(Ignored::Duplicate),
        }
    }

    /// Retransmits each late proposal to every member that has not accepted it.
    pub(crate) fn retry_delegations(&mut self, turn: &mut Turn) {
        let (view, me, others) = (self.promised, self.me, self.others());
        let known_commit_index = self.commits.commit_index_of(view).max(self.log.commit_index());
        let Self { delegations: Delegations { running, latency }, log, options, .. } = self;
        // Drop finished proposals. The leader already knows every batch up to its own commit index. If a batch is
        // committed here, the leader can learn that without this delegate's help.
        running.retain(|index, running| {
            let acceptance = log.at(*index).accepted.as_ref();
            *index > known_commit_index && acceptance.is_some_and(|(_, batch)| batch.digest() == running.digest)
        });
        let (retry_timeout, interval) = (latency.retry_timeout(options), retry_interval(options));
        let (now, running) = (turn.now, running.iter_mut());
        let late = running.filter(|(_, running)| {
            let retry_timeout = if running.targets.is_some() { retry_timeout } else { interval };
            is_late(now, running.sent, running.resent, retry_timeout, options)
        });
        for (&index, running) in late.take(options.limits.resend_proposals) {
            if let Some(targets) = running.targets.filter(|_| running.resent == 0) {
                turn.note(Note::Widened { index });
                latency.late_after(now.since(running.sent));
                for late_member in targets.difference(running.accepted).iter() {
                    latency.suspect(late_member, now, options);
                }
            }
            (running.sent, running.resent) = (turn.now, running.resent + 1);
            turn.note(Note::Retransmitted { index });
            let (batch, commit_index) = (log.accepted_batch(index).clone(), running.commit_index);
            let accept = Accept { view, index, batch, commit_index, coordinator: me };
            turn.send(others.difference(running.accepted), accept.retransmission(running.resent));
        }
    }
}
