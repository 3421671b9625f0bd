//! Phase 2: storing a batch at a phase 2 quorum (`Accept`, `Accepted`).
//!
//! A replica accepts a batch only if the batch's view is not below the replica's promise. Promise and entry are durable
//! before `Accepted` is sent. Each member's acceptance counts once for one (view, index, digest): an acceptance of
//! another view, index or batch is a vote for something else. The batch is retransmitted to members that have not
//! answered. A repeated `Accept` is answered again but not stored again. The leader sends before its own disk has
//! synced. The leader's own acceptance, like every other, counts only once it is durable. Sending early is safe: if the
//! leader crashes before the sync, nobody proposes in its view again.
//!
//! # Large batches
//! A [large](crate::batch::LARGE_PAYLOAD_BYTES) batch is retransmitted by its digest (`AcceptDigest`), and a new leader
//! proposes a recovered large batch by its digest too. A member that holds a batch with that digest at that index
//! accepts it, exactly as if the batch itself had been sent: the digest identifies the batch everywhere in this
//! protocol. Any other member answers `Missing`, and gets the batch. `AcceptDigest` is queued behind earlier copies of
//! the batch, so the batch is sent again only if it was lost.
//!
//! # Slow followers
//! The leader skips a follower that is behind the quorum and has a full [send
//! window](crate::flow_control::send_window). Such a follower gets only one retransmission per heartbeat interval, and
//! the follower's answer opens the send window again. So the leader's queue for this follower stays short, and the
//! follower can vote soon if its vote is needed. The follower fetches the batches that were chosen without it.
//!
//! The *coordinator* of an index is the member that runs phase 2 for it: the leader or a delegate. This file covers the
//! case in which the leader is the coordinator. [`delegation`] covers delegates, and how the leader picks one.

mod commit;
pub(crate) mod delegation;
pub(crate) mod latency;
pub(crate) mod proposals;

use super::{
    Replica,
    catch_up::{compaction::is_gap_too_large, snapshot::offer_snapshot},
    leader::Leader,
    member::{Member, Role},
    turn::{Effect, Turn},
};
use crate::{
    batch::Batch,
    flow_control::send_window::{Path, SendWindow},
    ids::{Index, NodeId, NodeSet, View},
    interface::{Fault, Ignored, Learned},
    limits::Limit,
    message::{AcceptDigest, PeerMessage},
    options::Options,
    paxos::{AfterSync, Diverged, Proposal},
    time::{Span, Time},
};
use alloc::{boxed::Box, vec::Vec};
use proposals::Flight;

/// The batches in flight to one follower.
#[derive(Clone, Debug)]
pub(crate) struct Inflights {
    /// The follower's send window, in which each batch is identified by its log index.
    pub(crate) send_window: SendWindow,
    /// When the leader last sent a retransmission to this follower while skipping it.
    retransmitted: Time,
}

/// The content of an `Accept` message.
pub(crate) struct Accept {
    pub(crate) view: View,
    pub(crate) index: Index,
    pub(crate) batch: Batch,
    pub(crate) commit_index: Index,
    pub(crate) coordinator: NodeId,
}

impl Accept {
    fn message(self) -> PeerMessage {
        let Accept { view, index, batch, commit_index, coordinator } = self;
        PeerMessage::Accept { view, index, batch, commit_index, coordinator }
    }

    /// The message to retransmit to receivers that may already have the batch. `attempt` is how often the proposal
    /// has been retransmitted; 0 if this message takes the place of the first `Accept`.
    pub(crate) fn retransmission(self, attempt: u32) -> PeerMessage {
        if !self.batch.is_large() {
            return self.message();
        }
        let Accept { view, index, batch, commit_index, .. } = self;
        PeerMessage::AcceptDigest(Box::new(AcceptDigest { view, index, digest: batch.digest(), commit_index, attempt }))
    }
}

impl Replica {
    // ---- The leader.

    /// Proposes `batch` at the next index: stores it here, and sends it to the acceptors or to a delegate. `origin` is
    /// the follower that forwarded the batch's commands.
    pub(crate) fn propose(&mut self, turn: &mut Turn, batch: Batch, origin: Option<NodeId>) {
        let recovered = self.member.paxos.next_recovered().is_some();
        let commit_index = self.member.paxos.advertised_commit_index();
        let coordinator = if recovered { self.member.id } else { self.next_coordinator(turn.now, origin) };
        let is_coordinator = coordinator == self.member.id;
        let targets =
            if is_coordinator { self.initial_acceptors(turn.now, NodeSet::only(self.member.id)) } else { None };
        // If the origin had to fetch the batch, it might get a snapshot instead, and could not answer its client.
        let targets =
            targets.map(|targets| targets.union(self.member.others().intersection(origin.into_iter().collect())));
        let tally = self.member.paxos.propose(turn, batch.digest());
        let Proposal { view, index, .. } = tally.proposal();
        self.member.role.leader_mut().proposals.push(Flight::new(tally, turn.now, coordinator, targets));
        if is_coordinator {
            let acceptors = targets.unwrap_or(self.member.others());
            let (with_batch, with_digest) = match recovered {
                true if batch.is_large() => (NodeSet::EMPTY, acceptors),
                true => (acceptors, NodeSet::EMPTY),
                false => self.reserve_inflight(turn.now, acceptors, index, &batch),
            };
            let accept = || Accept { view, index, batch: batch.clone(), commit_index, coordinator };
            turn.send_with(with_batch, || accept().message());
            turn.send_with(with_digest, || accept().retransmission(0));
            if targets.is_none() {
                self.member.role.leader_mut().unannounced.retain(|(chosen, _)| *chosen > commit_index);
            }
        } else {
            turn.send(
                NodeSet::only(coordinator),
                PeerMessage::Delegate { view, index, batch: batch.clone(), commit_index },
            );
        }
        if targets.is_some() || !is_coordinator {
            self.arm_overdue_timer(turn.now);
        }
        self.store(turn, view, index, batch, coordinator);
    }

    /// Returns two subsets of `acceptors`. Members of the first have room for the batch in their send window, and the
    /// batch now counts as in flight to them. Members of the second would be skipped, but are due for their one
    /// retransmission per heartbeat interval.
    #[inline]
    pub(crate) fn reserve_inflight(
        &mut self,
        now: Time,
        acceptors: NodeSet,
        index: Index,
        batch: &Batch,
    ) -> (NodeSet, NodeSet) {
        let Options { heartbeat, election_timeout: timeout, link_bytes, .. } = self.member.options;
        // A follower that has merely missed the sync which the quorum caught is not behind.
        let lag_min = self.requests.backlog.send_window().base().times(3);
        let (commit_index, Leader { inflights, acks, .. }) =
            (self.member.log().commit_index(), self.member.role.leader_mut());
        let (mut with_batch, mut with_digest) = (NodeSet::EMPTY, NodeSet::EMPTY);
        for peer in acceptors.iter() {
            let Inflights { send_window, retransmitted } = inflights.entry(peer).or_insert_with(|| Inflights {
                send_window: SendWindow::new(Path::Commit, Span(timeout.0 / 2), timeout, link_bytes as u64 / 2),
                retransmitted: Time::ZERO,
            });
            let is_full = send_window.in_flight() >= send_window.capacity();
            let is_behind = is_full
                && send_window.oldest_age(now) >= lag_min
                && send_window.oldest().is_some_and(|oldest| oldest <= commit_index.0);
            // A follower that waits for a snapshot cannot execute batches yet, so skip large batches, to keep the
            // follower's link free for the snapshot.
            let lacks_state = batch.is_large() && acks.get(&peer).is_some_and(|ack| ack.lacks_state);
            if !is_behind && !lacks_state {
                send_window.send(now, index.0, batch.bytes().len() as u64);
                with_batch.insert(peer);
            } else if now.since(*retransmitted) >= heartbeat {
                *retransmitted = now;
                with_digest.insert(peer);
            }
        }
        (with_batch, with_digest)
    }

    /// Handles the answer of a member that lacks the batch of a proposal.
    pub(crate) fn missing_received(&mut self, turn: &mut Turn, from: NodeId, view: View, index: Index, attempt: u32) {
        let commit_index = self.member.paxos.advertised_commit_index();
        let leader = match &mut self.member.role {
            Role::Leader(leader) if leader.view == view => leader,
            _ => return self.delegated_missing(turn, from, view, index, attempt),
        };
        leader.acknowledge(turn.now, from, index);
        let needs_vote = |flight: &&mut Flight| !flight.tally.is_chosen() && !flight.tally.accepted().contains(from);
        if !leader.proposals.get_mut(index).filter(needs_vote).is_some_and(|flight| flight.grant_copy(from, attempt)) {
            return turn.ignore(Ignored::Duplicate);
        }
        let accept = Accept {
            view,
            index,
            batch: self.member.log().accepted_batch(index).clone(),
            commit_index,
            coordinator: self.member.id,
        };
        turn.send(NodeSet::only(from), accept.message());
    }

    pub(crate) fn accepted_received(&mut self, turn: &mut Turn, from: NodeId, proposal: Proposal) {
        let leader = match &mut self.member.role {
            Role::Leader(leader) if leader.view == proposal.view => leader,
            _ => return self.delegated_accepted(turn, from, proposal),
        };
        leader.acknowledge(turn.now, from, proposal.index);
        let Some(flight) = leader.proposals.get_mut(proposal.index) else { return turn.ignore(Ignored::NotProposed) };
        if self.member.paxos.count(turn, &mut flight.tally, from, proposal).inspect_err(|why| turn.ignore(*why))
            != Ok(true)
        {
            return;
        }
        if self.member.options.selects_members_by_latency() {
            flight.measure(turn.now, &mut leader.latency);
        }
        if self.member.options.explicit_commit {
            leader.unannounced.push((proposal.index, proposal.digest));
        }
        self.commit_chosen(turn, proposal, Learned::Counted);
    }

    pub(crate) fn wants_to_announce(&self) -> bool {
        matches!(&self.member.role, Role::Leader(leader) if !leader.unannounced.is_empty())
    }

    /// Tells the others what was chosen in this turn. A chosen batch stays chosen in every later view, so the
    /// message is safe however late or often it arrives. If it is lost, the next heartbeat has the commit index.
    pub(crate) fn announce_chosen(&mut self, turn: &mut Turn) {
        let others = self.member.others().union(self.member.links.learner_ids());
        let Leader { view, unannounced, .. } = self.member.role.leader_mut();
        for (index, digest) in unannounced.drain(..) {
            turn.send_with(others, || PeerMessage::Chosen { view: *view, index, digest });
        }
    }

    /// Retransmits late proposals. A delegated proposal goes to another delegate; a proposal that the leader runs
    /// itself goes to every member that has not answered.
    pub(crate) fn retry_proposals(&mut self, turn: &mut Turn) {
        let Role::Leader(leader) = &self.member.role else { return };
        let (retry_timeout, count_max) =
            (leader.latency.retry_timeout(&self.member.options), self.member.options.limits.resend_proposals);
        let late = leader
            .proposals
            .unchosen()
            .filter(|flight| flight.is_late(turn.now, self.member.id, retry_timeout, &self.member.options));
        let late: Vec<Proposal> = late.map(|flight| flight.tally.proposal()).take(count_max).collect();
        turn.at_limit(Limit::ResendProposals, late.len() == count_max);
        for Proposal { view, index, .. } in late {
            let (batch, commit_index) =
                (self.member.log().accepted_batch(index).clone(), self.member.paxos.advertised_commit_index());
            let reassigned = self.reassign(turn, index, &batch);
            if let Some(delegate) = reassigned.filter(|next| *next != self.member.id) {
                turn.send(
                    NodeSet::only(delegate),
                    PeerMessage::Delegate { view, index, batch: batch.clone(), commit_index },
                );
            } else {
                let leader = self.member.role.leader_mut();
                let flight = leader.proposals.get_mut(index).expect("a late batch is in flight");
                flight.retransmit(turn, &self.member.paxos, &self.member.options, &mut leader.latency, commit_index);
            }
            if let Some(coordinator) = reassigned {
                // From now on the leader's own acceptance is counted by the new coordinator.
                self.store(turn, view, index, batch, coordinator);
            }
        }
    }

    // ---- The acceptor.

    pub(crate) fn accept_received(&mut self, turn: &mut Turn, from: NodeId, accept: Accept) {
        let Accept { view, index, batch, commit_index, coordinator } = accept;
        if coordinator != from {
            return turn.ignore(Ignored::Impostor);
        }
        if self.admit_proposal(turn, from, view, index, commit_index) {
            self.detect_unheard_acceptance(turn, from, view, index);
            self.store(turn, view, index, batch, coordinator);
            self.learn_commit_index(turn, view, commit_index);
        }
    }

    pub(crate) fn accept_digest_received(&mut self, turn: &mut Turn, from: NodeId, accept: AcceptDigest) {
        let AcceptDigest { view, index, digest, commit_index, attempt } = accept;
        if !self.admit_proposal(turn, from, view, index, commit_index) {
            return;
        }
        self.detect_unheard_acceptance(turn, from, view, index);
        match self.member.log().find(index, digest) {
            Some(batch) => self.store(turn, view, index, batch.clone(), from),
            None => {
                // The answer is queued behind the earlier acceptances, which wait for the disk. So the answer also
                // tells the sender how far this node's disk has progressed.
                let message = Box::new(PeerMessage::Missing { view, index, attempt });
                self.withheld.push(turn.journal, AfterSync::new(Effect::Send { to: from, message }));
            }
        }
        self.learn_commit_index(turn, view, commit_index);
    }

    /// Whether a proposal of `view`, sent by `from`, may be accepted now.
    #[inline]
    pub(crate) fn admit_proposal(
        &mut self,
        turn: &mut Turn,
        from: NodeId,
        view: View,
        index: Index,
        commit_index: Index,
    ) -> bool {
        let is_within_gap = self.member.log().is_within_gap(index, self.catch_up.gap_max(&self.member));
        let is_in_range = is_within_gap
            && index > self.member.log().base()
            && !self.catch_up.is_too_far_behind(turn, &self.member, index);
        if self.member.paxos.check_view(view).is_err()
            || !is_in_range
            || self.is_disk_behind(turn, view, index, commit_index)
        {
            self.decline_proposal(turn, from, view, index, commit_index);
            return false;
        }
        self.observe_view(turn, from, view);
        self.start_stall_timer(turn.now, view, index);
        true
    }

    /// Whether the disk is so far behind that the proposal at `index` may not be accepted.
    ///
    /// A backlog of unwritten bytes is a reason to drop the proposal only if the cluster has moved on without this
    /// node's votes. If the cluster has not moved on, the leader may be waiting for this vote. The leader would repeat
    /// a dropped proposal only after a timeout, and the disk would be idle meanwhile. The backlog stays bounded,
    /// because one leader has at most a window of uncommitted proposals.
    #[inline]
    pub(crate) fn is_disk_behind(&self, turn: &mut Turn, view: View, index: Index, commit_index: Index) -> bool {
        let is_left_behind = || {
            let committed = commit_index
                .max(self.member.log().commit_index())
                .max(index.minus(self.member.paxos.configuration().window()));
            self.withheld.holds_outdated_acceptance(view, committed)
        };
        self.is_withheld_queue_full(turn) || is_backlogged(turn, &self.member) && is_left_behind()
    }

    #[inline]
    pub(crate) fn is_withheld_queue_full(&self, turn: &mut Turn) -> bool {
        turn.at_limit(Limit::WithheldEffects, self.withheld.len() >= self.member.options.limits.withheld_effects)
    }

    /// Answers a proposal that is not admitted, and learns from it whatever is safe to learn.
    #[cold]
    pub(crate) fn decline_proposal(
        &mut self,
        turn: &mut Turn,
        from: NodeId,
        view: View,
        index: Index,
        commit_index: Index,
    ) {
        if view < self.member.paxos.promised() {
            let promised = self.member.paxos.promised();
            return turn.send(NodeSet::only(from), PeerMessage::Reject { view, promised });
        }
        if let Err(why) = self.member.paxos.check_view(view) {
            return turn.ignore(why);
        }
        let gap = self.catch_up.gap_max(&self.member);
        let is_too_far_behind =
            index > self.member.log().base() && self.catch_up.is_too_far_behind(turn, &self.member, index);
        if turn.at_limit(Limit::LogGapEntries, !self.member.log().is_within_gap(index, gap)) || is_too_far_behind {
            self.observe_view(turn, from, view);
            self.learn_commit_index(turn, view, commit_index);
            // A new leader advertises no commit index, and may need this vote to commit its recovered range. No window
            // is wider than `gap`, so every index up to `index - gap` is chosen.
            let window = if is_too_far_behind { self.member.paxos.configuration().window() } else { gap as u64 };
            self.member.paxos.note_chosen(index.minus(window));
            let needed = if is_gap_too_large(&self.member, index) { index.minus(1) } else { Index::ZERO };
            self.catch_up.fetch_up_to(turn, &self.member, view.node, needed.max(self.member.paxos.highest_chosen()));
            return turn.ignore(Ignored::OutOfRange);
        }
        if index <= self.member.log().base() {
            // The index is already committed. This replica may be the only one from which the leader can still learn
            // that, so offer the leader a snapshot.
            self.observe_view(turn, from, view);
            offer_snapshot(turn, &self.member, view.node);
            return turn.ignore(Ignored::Duplicate);
        }
        turn.ignore(Ignored::NotRunning);
    }

    /// Joins `view`, which is not below the promise. Only messages from the leader itself show that the leader is
    /// alive; messages from its delegates do not.
    pub(crate) fn observe_view(&mut self, turn: &mut Turn, from: NodeId, view: View) {
        if from == view.node && !self.ignores_leader(view, turn.now) || view > self.member.paxos.promised() {
            self.adopt_view(turn, view, Some(view.node));
        }
    }

    /// Accepts a batch in memory and journals it. The acceptance is reported once it is durable.
    pub(crate) fn store(&mut self, turn: &mut Turn, view: View, index: Index, batch: Batch, coordinator: NodeId) {
        let acceptance = match self.member.paxos.accept(turn, view, index, batch) {
            Ok(acceptance) => acceptance,
            // A node's own proposal must not contradict its own log.
            Err(Diverged(index)) if coordinator == self.member.id && view.node == self.member.id => {
                return self.stop_with_fault(Fault::Divergence { index });
            }
            // A peer's proposal may contradict the log: the peer's view is outdated, and this replica has already
            // fetched the batch that a later view has committed. That is no divergence, because a proposal is not a
            // commit. The same holds if this replica is the peer's delegate.
            Err(_) => return turn.ignore(Ignored::OldView),
        };
        // Even a repeated proposal may bring back a spilled batch.
        self.commit_if_covered(turn, index);
        self.retire_proposals(turn.now);
        self.member.paxos.finish_repair(turn);
        self.withheld.push(turn.journal, acceptance.map(|proposal| Effect::Accepted { proposal, coordinator }));
    }
}

/// Whether too many bytes are waiting for the disk.
#[inline]
pub(crate) fn is_backlogged(turn: &mut Turn, member: &Member) -> bool {
    turn.at_limit(Limit::DiskBacklogBytes, turn.journal.backlog() > member.options.limits.disk_backlog_bytes)
}
