//! Phase 2: storing a batch at a phase 2 quorum (`Accept`, `Accepted`).
//!
//! [`Replication`] owns the proposals in flight, and decides who gets each one and when it is retransmitted. The
//! handlers call [`crate::paxos`] to propose, to accept, to count and to commit. A batch is retransmitted to members
//! that have not responded. A repeated `Accept` is acknowledged again but not stored again.
//!
//! A late proposal may be lost or only slow, and copies of slow ones would congest the link. So each retransmission
//! covers only a few proposals, and the others wait until those are chosen. If the log then stops exactly at the first
//! proposal that was left out, the rest are lost too, and the next retransmission covers twice as many. So a whole
//! window that a broken link has lost is resent in a few round trips.
//!
//! # Large batches
//! A [large](crate::batch::LARGE_PAYLOAD_BYTES) batch is retransmitted by its digest (`AcceptDigest`), and a new leader
//! proposes a recovered large batch by its digest too. A member that holds a batch with that digest at that index
//! accepts it, exactly as if the batch itself had been sent: the digest identifies the batch everywhere in this
//! protocol. Any other member responds with `Missing`, and gets the batch. `AcceptDigest` is queued behind earlier
//! copies of the batch, so the batch is sent again only if it was lost.
//!
//! # Slow followers
//! The leader skips a follower that is behind the quorum and has a full [`SendWindow`]. Such a follower gets only one
//! retransmission per heartbeat interval, and the follower's response opens the send window again. So the leader's
//! queue for this follower stays short, and the follower can vote soon if its vote is needed. The follower fetches the
//! batches that were chosen without it.
//!
//! The *coordinator* of an index is the member that runs phase 2 for it: the leader or a delegate. This file covers the
//! case in which the leader is the coordinator. [`delegation`] covers delegates, and how the leader picks one.

mod accepting;
mod commit;
pub(super) mod delegation;
mod lateness;
mod proposals;

use super::{
    Replica,
    election::failures::is_acknowledged_by_quorum,
    flow::request_queue::RequestQueue,
    leader::Leader,
    member::Member,
    peers::{avoidance::AvoidedPeers, thresholds::SKIP_FOLLOWER_BASE_DELAYS},
    step_context::StepContext,
};
use crate::{
    audit::AuditResult,
    batch::Batch,
    flow_control::send_window::{Path, SendWindow},
    ids::{Digest, Index, NodeId, NodeSet, View},
    interface::{Ignored, StepDown},
    limits::Limit,
    message::{PeerMessage, Quarantine},
    options::Options,
    paxos::{Diverged, Leadership, Proposal, RecoveredBatch, Tally, Vote},
    time::{Nanos, Time},
};
use alloc::{collections::BTreeMap, vec::Vec};
use delegation::Delegation;
use lateness::{BatchLatency, Patience};
use proposals::{Accept, InFlightProposal, Proposals};

/// Maximum number of recovered batches in flight while the leader does not yet know that a phase 2 quorum follows it.
const UNFOLLOWED_BATCHES_MAX: u64 = 16;

/// Phase 2 as this member runs it in the promised view, as the leader or as a delegate.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replication {
    proposals: Proposals,
    inflights: BTreeMap<NodeId, Inflights>,
    /// The batches chosen in this loop iteration that no proposal has announced. Empty without `explicit_commit`.
    unannounced_chosen: Vec<(Index, Digest)>,
    /// When this leader last sent an `Accept` or a `Chosen` to all other members.
    pub(super) broadcast_at: Option<Time>,
    /// How many proposals were meant for a delegate. This count selects the next delegate in rotation.
    delegation_count: u64,
    /// The proposals that this member runs for the leader, at most `WINDOW_MAX`.
    delegations: BTreeMap<Index, Delegation>,
    latency: BatchLatency,
    /// The peers that were late as a delegate, or as one of the first acceptors.
    pub(super) late_peers: AvoidedPeers,
    /// When a proposal that went only to a delegate or to one quorum is late.
    overdue_at: Option<Time>,
    /// The first late proposal that the last retransmission left out, and how many proposals that retransmission
    /// covered.
    next_to_retransmit: Option<(Index, usize)>,
}

/// The batches in flight to one follower.
#[derive(Clone, Debug)]
struct Inflights {
    /// The follower's send window, in which each batch is identified by its log index.
    send_window: SendWindow,
    /// When the leader last sent a retransmission to this follower while skipping it.
    retransmitted_at: Time,
}

impl Replication {
    pub(super) fn end_view(&mut self) {
        *self = Self { overdue_at: self.overdue_at, ..Self::default() };
    }

    pub(super) fn proposals(&self) -> &Proposals {
        &self.proposals
    }

    pub(super) fn deadline(&self) -> Time {
        self.overdue_at.unwrap_or(Time::NEVER)
    }

    pub(super) fn audit(&self) -> AuditResult {
        self.inflights.values().try_for_each(|inflights| inflights.send_window.audit())
    }

    /// Records that `peer` has responded to the proposal at `index`, so no earlier batch is still in flight to `peer`.
    #[inline]
    fn acknowledge(&mut self, now: Time, peer: NodeId, index: Index) {
        if let Some(inflights) = self.inflights.get_mut(&peer) {
            inflights.send_window.acknowledge(now, index.0, now);
        }
    }

    pub(super) fn wants_to_announce_chosen(&self) -> bool {
        !self.unannounced_chosen.is_empty()
    }

    /// Returns two subsets of `acceptors`. Members of the first have capacity for the batch in their send window, and
    /// the batch now counts as in flight to them. Members of the second would be skipped, but are due for their one
    /// retransmission per heartbeat interval.
    #[inline]
    fn reserve_inflight(
        &mut self,
        member: &Member,
        requests: &RequestQueue,
        now: Time,
        acceptors: NodeSet,
        index: Index,
        batch: &Batch,
    ) -> (NodeSet, NodeSet) {
        let Options { heartbeat, election_timeout: timeout, link_bytes, .. } = member.options;
        let lag_min = requests.backlog.send_window().base().times(SKIP_FOLLOWER_BASE_DELAYS);
        let commit_index = member.commit_index();
        let mut with_batch = NodeSet::EMPTY;
        let mut with_digest = NodeSet::EMPTY;
        for peer in acceptors.iter() {
            let Inflights { send_window, retransmitted_at: retransmitted } =
                self.inflights.entry(peer).or_insert_with(|| Inflights {
                    send_window: SendWindow::new(Path::Commit, Nanos(timeout.0 / 2), timeout, link_bytes as u64 / 2),
                    retransmitted_at: Time::ZERO,
                });
            let is_full = send_window.in_flight() >= send_window.capacity();
            let is_skipped = is_full
                && send_window.oldest_flight_age(now) >= lag_min
                && send_window.oldest_flight().is_some_and(|oldest| oldest <= commit_index.0);
            // A follower that waits for a snapshot cannot execute batches yet, so skip large batches, to keep the
            // follower's link free for the snapshot.
            let lacks_state =
                batch.is_large() && member.peers.follower(peer).is_some_and(|follower| follower.state.needs_snapshot);
            if !is_skipped && !lacks_state {
                send_window.send(now, index.0, batch.bytes().len() as u64);
                with_batch.insert(peer);
            } else if now.since(*retransmitted) >= heartbeat {
                *retransmitted = now;
                with_digest.insert(peer);
            }
        }
        (with_batch, with_digest)
    }

    /// Selects the oldest late proposals, as many as one retransmission may cover.
    fn select_late_proposals(&mut self, context: &mut StepContext, member: &Member) -> Vec<Proposal> {
        let now = context.now;
        let patience = Patience::new(member, self.latency);
        let late = self.proposals.unchosen().filter(|flight| flight.late_at(member.id, &patience) <= now);
        let mut late = late.map(|flight| flight.tally.proposal());
        let count_max = match self.next_to_retransmit.zip(self.proposals.unchosen().next().map(InFlightProposal::index))
        {
            Some(((left_out, count), first)) if first < left_out => {
                return late.take_while(|proposal| proposal.index < left_out).take(count).collect();
            }
            Some(((left_out, count), first)) if first == left_out => 2 * count,
            _ => member.options.limits.resend_proposals,
        };
        let selected: Vec<Proposal> = late.by_ref().take(count_max).collect();
        context.report_if_at_limit(Limit::ResendProposals, selected.len() == count_max);
        self.next_to_retransmit = late.next().map(|proposal| (proposal.index, count_max));
        selected
    }

    /// Handles the response of a member that lacks the batch of a proposal.
    pub(super) fn missing_received(
        &mut self,
        context: &mut StepContext,
        member: &Member,
        from: NodeId,
        view: View,
        index: Index,
        attempt: u32,
    ) {
        let (flight, commit_index) = if member.leads_view(view) {
            self.acknowledge(context.now, from, index);
            let needs_vote =
                |flight: &&mut InFlightProposal| !flight.tally.is_chosen() && !flight.tally.accepted().contains(from);
            (self.proposals.get_mut(index).filter(needs_vote), member.paxos.advertised_commit_index())
        } else if let Some(delegation) = self.delegations.get_mut(&index).filter(|_| view == member.promised()) {
            (Some(&mut delegation.flight), delegation.commit_index)
        } else {
            return context.ignore(Ignored::NotProposed);
        };
        if let Some(flight) = flight
            && let Some(batch) = member.log().find(index, flight.tally.proposal().digest).cloned()
            && flight.grant_batch_copy(from, attempt)
        {
            return context
                .send_to(from, PeerMessage::Accept { view, index, batch, commit_index, coordinator: member.id });
        }
        context.ignore(Ignored::Duplicate);
    }

    /// Tells the other members which batches were chosen in this loop iteration. A chosen batch stays chosen in every
    /// later view, so the message is safe however late or often it arrives. If it is lost, the next heartbeat carries
    /// the commit index.
    pub(super) fn announce_chosen(&mut self, context: &mut StepContext, member: &Member) {
        let others = member.other_members().union(member.links.learner_ids());
        for (index, digest) in self.unannounced_chosen.drain(..) {
            context.send_with(others, || PeerMessage::Chosen { view: member.promised(), index, digest });
        }
        self.broadcast_at = Some(context.now);
    }
}

impl Replica {
    /// Replicates a batch that this leader has just proposed: stores it here, and sends it to the acceptors or to a
    /// delegate. `origin` is the follower that forwarded the batch's commands. `recovered` says whether the batch
    /// belongs to the recovered range.
    pub(super) fn replicate(
        &mut self,
        context: &mut StepContext,
        tally: Tally,
        batch: Batch,
        origin: Option<NodeId>,
        recovered: bool,
    ) {
        let Self { member, replication, requests, .. } = self;
        let me = member.id;
        let now = context.now;
        let commit_index = member.paxos.advertised_commit_index();
        let coordinator = if recovered { me } else { replication.next_coordinator(member, requests, now, origin) };
        let Proposal { view, index, .. } = tally.proposal();
        let mut targets = None;
        if coordinator == me {
            // Always include the origin. If it had to fetch the batch, it might get a snapshot instead, and then could
            // not reply to its client.
            let origin = member.other_members().intersection(origin.into_iter().collect());
            targets = replication
                .initial_acceptors(member, requests, now, NodeSet::only(me))
                .map(|initial| initial.union(origin));
            let acceptors = targets.unwrap_or(member.other_members());
            let (with_batch, with_digest) = match recovered {
                true if batch.is_large() => (NodeSet::EMPTY, acceptors),
                true => (acceptors, NodeSet::EMPTY),
                false => replication.reserve_inflight(member, requests, now, acceptors, index, &batch),
            };
            let accept = || Accept { view, index, batch: batch.clone(), commit_index, coordinator };
            context.send_with(with_batch, || accept().message());
            context.send_with(with_digest, || accept().retransmission(0));
            if with_batch == member.other_members() {
                replication.broadcast_at = Some(now);
            }
            if targets.is_none() {
                replication.unannounced_chosen.retain(|(chosen, _)| *chosen > commit_index);
            }
        } else {
            member.paxos.delegate();
            context.send_to(coordinator, PeerMessage::Delegate { view, index, batch: batch.clone(), commit_index });
        }
        let flight = InFlightProposal::new(tally, now, coordinator, targets);
        if flight.has_unsent_acceptors(me) {
            replication.arm_overdue_timer(member, &flight);
        }
        replication.proposals.push(flight);
        self.store_proposal(context, view, index, batch, coordinator);
    }

    pub(super) fn accepted_received(&mut self, context: &mut StepContext, vote: Vote) {
        let proposal = vote.proposal();
        if !self.member.leads_view(proposal.view) {
            return self.count_delegated_vote(context, vote);
        }
        self.replication.acknowledge(context.now, vote.voter(), proposal.index);
        let Some(flight) = self.replication.proposals.get_mut(proposal.index) else {
            return context.ignore(Ignored::NotProposed);
        };
        let Some(chosen) = self.member.paxos.count(context, &mut flight.tally, vote) else { return };
        if self.member.options.selects_members_by_latency() {
            flight.record_latency(context.now, &mut self.replication.latency, &self.member);
        }
        let was_retransmitted = !flight.is_first_attempt();
        if self.member.options.explicit_commit {
            self.replication.unannounced_chosen.push((proposal.index, proposal.digest));
        }
        self.commit_chosen(context, chosen);
        if was_retransmitted && self.member.paxos.is_leader() && !self.member.paxos.has_recovered() {
            self.retransmit_next_recovered(context);
        }
    }

    /// Called when a retransmission has succeeded during recovery. Retransmits the next late proposal in its place.
    ///
    /// The cluster serves nobody until a new leader has recovered, which may take a whole window of proposals. The
    /// retry timer sends a few of them at a time, and goes on only when all of those are chosen. So on a link that
    /// loses a few percent of its messages, the timer alone would need many seconds. Like TCP, this rule sends one
    /// message for each that has arrived, so it does not lengthen the queue of a slow link. It applies at most once to
    /// each proposal. It is safe, because a retransmission is only a duplicate of the original `Accept`.
    fn retransmit_next_recovered(&mut self, context: &mut StepContext) {
        let Replication { proposals, latency, late_peers, .. } = &mut self.replication;
        let member = &self.member;
        let patience = Patience::new(member, *latency);
        let is_next = |flight: &&InFlightProposal| {
            flight.is_first_attempt()
                && flight.coordinator == member.id
                && flight.late_at(member.id, &patience) <= context.now
        };
        let next_index = proposals.unchosen().find(is_next).map(InFlightProposal::index);
        if let Some(flight) = next_index.and_then(|index| proposals.get_mut(index)) {
            flight.retransmit(context, member, latency, late_peers, member.paxos.advertised_commit_index());
        }
    }

    /// Retransmits late proposals. A delegated proposal goes to another delegate; a proposal that the leader runs
    /// itself goes to every member that has not responded.
    fn retry_proposals(&mut self, context: &mut StepContext) {
        for Proposal { view, index, .. } in self.replication.select_late_proposals(context, &self.member) {
            let batch = self.member.log().accepted_batch(index).clone();
            let commit_index = self.member.paxos.advertised_commit_index();
            let reassigned = self.replication.reassign(context, &self.member, index, &batch);
            if let Some(delegate) = reassigned.filter(|next| *next != self.member.id) {
                context.send_to(delegate, PeerMessage::Delegate { view, index, batch: batch.clone(), commit_index });
            } else {
                let Replication { proposals, latency, late_peers, .. } = &mut self.replication;
                let flight = proposals.get_mut(index).expect("a late batch is in flight");
                flight.retransmit(context, &self.member, latency, late_peers, commit_index);
            }
            if let Some(coordinator) = reassigned {
                // From now on the leader's own acceptance is counted by the new coordinator.
                self.store_proposal(context, view, index, batch, coordinator);
            }
        }
    }

    /// Proposes more of the recovered range, within the window of W indexes. So a leader that proposes index j knows
    /// every batch up to j - W (H9).
    pub(super) fn propose_recovered_range(&mut self, context: &mut StepContext) {
        while let Some(leader) = self.member.paxos.leader()
            && let Some(RecoveredBatch { batch, is_chosen }) = leader.next_recovered_batch().cloned()
            && !awaits_followers(&self.member, leader, context.now)
            && let Some(slot) = self.member.paxos.next_slot()
        {
            if !is_chosen {
                let tally = slot.propose(context, batch.digest());
                self.replicate(context, tally, batch, None, true);
                continue;
            }
            // Followers that lack the batch fetch it once the commit index has passed its index.
            match self.member.paxos.commit_recovered(context) {
                Ok(Some(tally)) => {
                    self.replication.proposals.push(InFlightProposal::new(tally, context.now, self.member.id, None))
                }
                Ok(None) => return,
                Err(Diverged) => {
                    self.become_follower(context, StepDown::Overtaken);
                    return self.retire(Quarantine::Forked);
                }
            }
        }
    }
}

/// Whether the leader must delay the rest of the recovered range, because [`UNFOLLOWED_BATCHES_MAX`] batches are in
/// flight and no phase 2 quorum is known to follow it.
///
/// If the phase 1 quorum that elected a leader contains no phase 2 quorum, the leader may step down before the
/// promises of a phase 2 quorum are durable. Without this limit, the promise to the next leader would then queue
/// behind this leader's proposals on every disk. That could repeat forever (livelock).
fn awaits_followers(member: &Member, leader: &Leadership<Leader>, now: Time) -> bool {
    leader.next_index() > member.commit_index().plus(UNFOLLOWED_BATCHES_MAX)
        && !leader.was_elected_by_phase2_quorum
        && !is_acknowledged_by_quorum(member, now)
}
