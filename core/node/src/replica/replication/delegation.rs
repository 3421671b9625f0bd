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
//! The leader keeps a proposal in its window until the proposal is chosen. A delegate that takes too long is suspected
//! for a while, and the *same* proposal goes to the next delegate, and finally to the leader itself. So a failed
//! delegate only delays a proposal, and leaves no gap in the log.
//!
//! In thrifty mode a proposal first goes to only one quorum, namely the reachable members with the lowest latency
//! ([`super::latency`]). From the first retry on, it goes to every member. A member that was left out learns from the
//! commit index that it lacks an entry, and fetches that entry.

use super::{Replication, latency::SUSPECTED, proposals::InFlightProposal};
use crate::{
    batch::Batch,
    configuration::WINDOW_MAX,
    ids::{Index, NodeId, NodeSet},
    interface::{Ignored, NodeEvent},
    message::PeerMessage,
    options::{Delegate, Participant},
    paxos::{DelegatedProposal, LeaderCommit, Proposal, Vote},
    quorum::MEMBERS_MAX,
    replica::{
        Replica,
        catch_up::peers::ring_distance,
        flow::request_queue::RequestQueue,
        leader::Leader,
        member::{Member, Role},
        step_context::StepContext,
    },
    time::Time,
};

/// A member that has been silent for this many heartbeat intervals counts as unhealthy. The leader leaves unhealthy
/// members out when it chooses a delegate, or the first acceptors of a proposal.
const UNHEALTHY_HEARTBEATS: u64 = 4;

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
        self.latency.record_batch_latency(flight.sent, context.now, &member.options);
        self.latency.suspect(late_delegate, context.now, &member.options);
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

    /// Members that may run phase 2 for this leader, the fastest first. Suspected members are left out, and so is every
    /// member slower than the median: batches are executed in order, so a slow delegate delays all later batches.
    fn eligible_delegates(&self, member: &Member, now: Time) -> impl Iterator<Item = NodeId> {
        let unsuspected = self.peers_by_latency(member, now).filter(|(lag, _)| *lag < SUSPECTED);
        let middle = unsuspected.clone().count().saturating_sub(1) / 2;
        let median_lag = unsuspected.clone().nth(middle).map_or(0, |(lag, _)| lag);
        unsuspected.take_while(move |(lag, _)| *lag <= median_lag).map(|(_, node)| node)
    }

    /// Healthy voters with their [lag](super::PeerLatency::slowness), the fastest first. Ties are ordered by id,
    /// starting after this node's id, so that different nodes prefer different members.
    pub(crate) fn peers_by_latency(&self, member: &Member, now: Time) -> impl Iterator<Item = (u32, NodeId)> + Clone {
        let mut ranked = [(u32::MAX, u8::MAX, member.id); MEMBERS_MAX];
        let mut count = 0;
        for node in member.voters().without(member.id).iter().filter(|node| is_healthy(member, now, *node)) {
            ranked[count] = (self.latency.slowness(node, now, &member.options), ring_distance(node, member.id), node);
            count += 1;
        }
        ranked[..count].sort_unstable();
        ranked.into_iter().take(count).map(|(lag, _, node)| (lag, node))
    }

    /// Schedules a check for the time at which a proposal sent now becomes overdue.
    pub(super) fn arm_overdue_timer(&mut self, member: &Member, now: Time) {
        let due = now + self.latency.retry_timeout(&member.options);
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
        for (_, node) in self.peers_by_latency(member, now) {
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
        let retry_timeout = self.latency.retry_timeout(&member.options);
        let late =
            self.delegations.values_mut().filter(|delegation| delegation.flight.is_late(member, now, retry_timeout));
        for Delegation { flight, commit_index } in late.take(member.options.limits.resend_proposals) {
            flight.retransmit(context, member, &mut self.latency, *commit_index);
        }
    }
}

impl Replica {
    /// Retransmits late proposals, and schedules the next check.
    pub(crate) fn retransmit_late_proposals(&mut self, context: &mut StepContext) {
        self.retry_proposals(context);
        self.replication.retry_delegations(context, &self.member);
        let Replication { delegations, proposals, .. } = &self.replication;
        let flights = delegations.values().map(|delegation| &delegation.flight).chain(proposals.unchosen());
        let send_times = flights.filter(|flight| flight.has_unsent_acceptors(self.member.id)).map(|flight| flight.sent);
        // This timer covers only deadlines in the future. If a proposal's deadline has already passed, the regular
        // retry timer retransmits the proposal.
        let retry_timeout = self.replication.latency.retry_timeout(&self.member.options);
        self.replication.overdue_at =
            send_times.map(|sent_at| sent_at + retry_timeout).filter(|due| *due > context.now).min();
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
        self.replication.delegations.insert(index, Delegation { flight, commit_index });
        if targets.is_some() {
            self.replication.arm_overdue_timer(&self.member, context.now);
        }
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
        flight.record_latency(context.now, &mut self.replication.latency, &self.member.options);
        self.replication.delegations.remove(&index);
        let recipients =
            if self.member.options.explicit_commit { self.member.other_members() } else { NodeSet::only(view.node) };
        context.send(recipients.without(self.member.id), PeerMessage::Chosen { view, index, digest });
        self.commit_chosen(context, chosen);
    }
}

/// Whether a member is likely to respond. A leader uses the member's acknowledgements to decide that. A delegate only
/// checks whether it has a verified connection to the member.
pub(crate) fn is_healthy(member: &Member, now: Time, node: NodeId) -> bool {
    let is_responsive = match member.paxos.role() {
        Role::Leader(leader) => acked_recently(member, leader, now, node),
        _ => true,
    };
    is_responsive && member.links.verified().contains(node)
}

pub(crate) fn acked_recently(member: &Member, leader: &Leader, now: Time, node: NodeId) -> bool {
    let timeout = member.options.heartbeat.times(UNHEALTHY_HEARTBEATS);
    let is_recent = |time: Time| now.since(time) < timeout;
    is_recent(leader.elected_at) || leader.acks.get(&node).is_some_and(|ack| is_recent(ack.last_contact_at))
}

/// Whether followers forward more than this leader can commit. Their acceptances then seem late, so most batches
/// would be sent to the other members anyway.
fn is_overloaded_by_forwards(member: &Member, requests: &RequestQueue, now: Time) -> bool {
    member.options.participant == Participant::Forward && requests.backlog.is_congested(now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::tests::cluster;

    #[test]
    fn a_member_is_unhealthy_after_a_few_silent_heartbeats() {
        cluster().take(0).with_test_context(|replica, _| {
            let member = &replica.member;
            let leader = replica.member.paxos.leader().unwrap();
            let end = leader.acks[&NodeId(1)].last_contact_at + member.options.heartbeat.times(UNHEALTHY_HEARTBEATS);
            assert_eq!([Time(end.0 - 1), end].map(|now| acked_recently(member, leader, now, NodeId(1))), [true, false]);
        });
    }
}
