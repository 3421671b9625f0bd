//! Delegation: another replica runs phase 2 for the leader (`Delegate`). This module also chooses which peers get a
//! batch first.
//!
//! The leader proposes one batch for each (view, index). Running phase 2 means sending the batch to the acceptors and
//! counting their votes. The leader does that itself, or leaves it to one of k delegates in rotation, or to the
//! follower that forwarded the requests. With a delegate, the leader sends the batch only once, so the leader's
//! outgoing traffic does not grow with the cluster. The replica that runs phase 2 is the *coordinator*.
//! [`Paxos::delegate`](crate::paxos::Paxos::delegate) explains why that is safe.
//!
//! # Why it is live
//! The leader keeps a proposal in its window until the proposal is chosen. A delegate that takes too long is avoided
//! for a while, and the *same* proposal goes to the next delegate, and finally to the leader itself. So a failed
//! delegate only delays a proposal, and leaves no gap in the log.
//!
//! In thrifty mode a proposal first goes to only one quorum, namely the reachable members with the lowest latency
//! ([`Member::ranked_voters`]). From the first retry on, it goes to every member. A member that was left out learns
//! from the commit index that it lacks an entry, and fetches that entry.

use super::{
    Replication,
    lateness::Patience,
    proposals::{InFlightProposal, avoid_late_peer},
};
use crate::{
    batch::Batch,
    configuration::WINDOW_MAX,
    ids::{Index, NodeId, NodeSet},
    interface::{Ignored, NodeEvent},
    message::PeerMessage,
    options::{Delegate, Participant},
    paxos::{DelegatedProposal, LeaderCommit, Proposal, Vote},
    replica::{
        Replica, flow::request_queue::RequestQueue, member::Member, peers::policy::AVOIDED, step_context::StepContext,
    },
    time::Time,
};

/// A proposal for which this member runs phase 2 as the leader's delegate.
#[derive(Clone, Debug)]
pub(super) struct Delegation {
    pub(super) flight: InFlightProposal,
    /// The leader's commit index when it sent the proposal.
    pub(super) commit_index: Index,
}

impl Replication {
    /// The replica that runs phase 2 for the next batch. `origin` is the follower that forwarded its commands.
    pub(super) fn next_coordinator(
        &mut self,
        member: &Member,
        requests: &RequestQueue,
        now: Time,
        origin: Option<NodeId>,
    ) -> NodeId {
        let next = match member.options.delegate {
            Delegate::None => None,
            _ if is_overloaded_by_forwards(member, requests, now) => None,
            Delegate::Forwarder => {
                origin.filter(|origin| self.eligible_delegates(member, now).any(|node| node == *origin))
            }
            // A delegate's copy of the batch could reach `origin` before the leader has told `origin` the batch's
            // index. So the leader does not delegate.
            Delegate::Rotate(_) if origin.is_some() => None,
            Delegate::Rotate(delegates_max) => {
                self.delegation_count += 1;
                let rotation = self.delegation_count;
                let delegates: NodeSet =
                    self.eligible_delegates(member, now).take(usize::from(delegates_max)).collect();
                let position = rotation.checked_rem(delegates.len() as u64);
                position.and_then(|position| delegates.iter().nth(position as usize))
            }
        };
        next.unwrap_or(member.id)
    }

    /// If the late proposal at `index` is with a delegate, gives it to another delegate or to the leader. Returns the
    /// new coordinator.
    pub(super) fn reassign(
        &mut self,
        context: &mut StepContext,
        member: &Member,
        index: Index,
        batch: &Batch,
    ) -> Option<NodeId> {
        let flight = self.proposals.get_mut(index).filter(|flight| flight.coordinator != member.id)?;
        let late_delegate = flight.coordinator;
        let tried = flight.late_delegates.with(flight.coordinator);
        self.latency.record(member, flight.sent, context.now);
        avoid_late_peer(&mut self.late_peers, member, late_delegate, context.now);
        flight.late_delegates = tried;
        flight.sent = context.now;
        // Another delegate would need another copy of a large batch, and the first delegate may only be slow.
        let next = if batch.is_large() { member.id } else { self.replacement_coordinator(member, context.now, tried) };
        context.emit_event(NodeEvent::Reassigned { index, from: late_delegate, to: next });
        self.proposals.get_mut(index)?.coordinator = next;
        Some(next)
    }

    /// The replica that takes over a proposal. The delegates in `tried` have failed to finish it. The leader itself is
    /// the last resort.
    fn replacement_coordinator(&self, member: &Member, now: Time, tried: NodeSet) -> NodeId {
        let Delegate::Rotate(delegates_max) = member.options.delegate else { return member.id };
        let mut others = self.eligible_delegates(member, now).take(usize::from(delegates_max));
        others.find(|node| !tried.contains(*node)).unwrap_or(member.id)
    }

    /// Members that may run phase 2 for this leader, the fastest first. Avoided members are left out, and so is every
    /// member slower than the median: batches are executed in order, so a slow delegate delays all later batches.
    fn eligible_delegates(&self, member: &Member, now: Time) -> impl Iterator<Item = NodeId> {
        let candidates = member.ranked_voters(&self.late_peers, now).filter(|(slowness, _)| *slowness < AVOIDED);
        let middle = candidates.clone().count().saturating_sub(1) / 2;
        let median = candidates.clone().nth(middle).map_or(0, |(slowness, _)| slowness);
        candidates.take_while(move |(slowness, _)| *slowness <= median).map(|(_, node)| node)
    }

    /// Schedules a check for the time at which a new proposal becomes late.
    pub(super) fn arm_overdue_timer(&mut self, member: &Member, flight: &InFlightProposal) {
        let due = flight.late_at(member.id, &Patience::new(member, self.latency));
        self.overdue_at = Time::earlier(self.overdue_at, Some(due));
    }

    /// The members to send an `Accept` to first; `None` means all. Members in `holders` already have the batch, and
    /// accept it without an `Accept`.
    #[inline]
    pub(super) fn initial_acceptors(
        &self,
        member: &Member,
        requests: &RequestQueue,
        now: Time,
        holders: NodeSet,
    ) -> Option<NodeSet> {
        // While the configuration changes, all members get each proposal, so that they enter the next epoch together.
        let is_thrifty = member.options.thrifty
            && member.paxos.epoch_boundary().is_none()
            && !is_overloaded_by_forwards(member, requests, now);
        is_thrifty.then(|| self.sufficient_acceptors(member, now, holders))
    }

    /// The fastest members that form a phase 2 quorum together with `holders`. If too few members are healthy, the
    /// result is all other members except `holders`.
    fn sufficient_acceptors(&self, member: &Member, now: Time, holders: NodeSet) -> NodeSet {
        let quorums = member.quorums();
        let mut quorum = holders;
        for (_, node) in member.ranked_voters(&self.late_peers, now) {
            if quorums.has_phase2_quorum(quorum) {
                break;
            }
            quorum = quorum.with(node);
        }
        if !quorums.has_phase2_quorum(quorum) {
            return member.other_members().difference(holders);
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

    /// Retransmits each late proposal to every member that has not accepted it.
    fn retry_delegations(&mut self, context: &mut StepContext, member: &Member) {
        // Drop finished proposals. The leader already knows every batch up to its own commit index. If a batch is
        // committed here, the leader can learn that without this delegate's help.
        let finished = member.paxos.commit_index_of(member.promised()).max(member.commit_index());
        self.delegations.retain(|index, delegation| {
            *index > finished && member.log().find(*index, delegation.flight.tally.proposal().digest).is_some()
        });
        let now = context.now;
        let patience = Patience::new(member, self.latency);
        let late =
            self.delegations.values_mut().filter(|delegation| delegation.flight.late_at(member.id, &patience) <= now);
        for Delegation { flight, commit_index } in late.take(member.options.limits.resend_proposals) {
            flight.retransmit(context, member, &mut self.latency, &mut self.late_peers, *commit_index);
        }
    }
}

impl Replica {
    /// Retransmits late proposals, and schedules the next check.
    pub(crate) fn retransmit_late_proposals(&mut self, context: &mut StepContext) {
        if self.replication.proposals.unchosen().next().is_none() && self.replication.delegations.is_empty() {
            self.replication.overdue_at = None;
            self.replication.next_to_retransmit = None;
            return;
        }
        self.retry_proposals(context);
        self.replication.retry_delegations(context, &self.member);
        let Replication { delegations, proposals, .. } = &self.replication;
        let flights = delegations.values().map(|delegation| &delegation.flight).chain(proposals.unchosen());
        let patience = Patience::new(&self.member, self.replication.latency);
        let me = self.member.id;
        let deadlines =
            flights.filter(|flight| flight.has_unsent_acceptors(me)).map(|flight| flight.late_at(me, &patience));
        // This timer covers only deadlines in the future. If a proposal's deadline has already passed, the regular
        // retry timer retransmits the proposal.
        self.replication.overdue_at = deadlines.filter(|due| *due > context.now).min();
    }

    pub(crate) fn delegation_received(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        commit: LeaderCommit,
        delegated: DelegatedProposal,
        batch: Batch,
    ) {
        let proposal = delegated.proposal();
        let Proposal { view, index, .. } = proposal;
        let commit_index = commit.commit_index();
        if view.node != from {
            return context.ignore(Ignored::Impostor);
        }
        if !self.admit_proposal(context, from, commit, index) {
            return;
        }
        let me = self.member.id;
        let delegations = &self.replication.delegations;
        if delegations.len() as u64 >= WINDOW_MAX && !delegations.contains_key(&index) {
            return context.ignore(Ignored::OutOfRange);
        }
        // If the leader has sent this proposal before, some acceptances may have been counted already.
        let earlier = delegations
            .get(&index)
            .map(|delegation| &delegation.flight.tally)
            .filter(|tally| tally.proposal() == proposal);
        let tally = earlier.cloned().unwrap_or_else(|| self.member.paxos.count_as_delegate(delegated));
        let holders = tally.accepted().with(me).with(from);
        let targets = self.replication.initial_acceptors(&self.member, &self.requests, context.now, holders);
        let flight = InFlightProposal::new(tally, context.now, me, targets);
        if targets.is_some() {
            self.replication.arm_overdue_timer(&self.member, &flight);
        }
        self.replication.delegations.insert(index, Delegation { flight, commit_index });
        let acceptors = targets.unwrap_or(self.member.other_members().difference(holders));
        context
            .send(acceptors, PeerMessage::Accept { view, index, batch: batch.clone(), commit_index, coordinator: me });
        self.store_proposal(context, view, index, batch, me);
        self.learn_commit_index(context, commit);
    }

    /// Counts an acceptance of a proposal that this replica runs as a delegate.
    pub(super) fn count_delegated_vote(&mut self, context: &mut StepContext, vote: Vote) {
        let Proposal { view, index, digest } = vote.proposal();
        if view != self.member.promised() {
            return context.ignore(Ignored::OldView);
        }
        let flight = self.replication.delegations.get_mut(&index).map(|delegation| &mut delegation.flight);
        let Some(flight) = flight.filter(|flight| flight.tally.proposal().digest == digest) else {
            return context.ignore(Ignored::NotProposed);
        };
        let Some(chosen) = self.member.paxos.count(context, &mut flight.tally, vote) else { return };
        flight.record_latency(context.now, &mut self.replication.latency, &self.member);
        self.replication.delegations.remove(&index);
        let recipients =
            if self.member.options.explicit_commit { self.member.other_members() } else { NodeSet::only(view.node) };
        context.send(recipients.without(self.member.id), PeerMessage::Chosen { view, index, digest });
        self.commit_chosen(context, chosen);
    }
}

/// Whether followers forward more than this leader can commit. Their acceptances then seem late, so most batches
/// would be sent to the other members anyway.
fn is_overloaded_by_forwards(member: &Member, requests: &RequestQueue, now: Time) -> bool {
    member.options.participant == Participant::Forward && requests.backlog.is_congested(now)
}
