//! The messages of phase 1 (`Prepare`, `Promise`), and the reaction to a peer's higher promise (`Reject`). The rules
//! are in [`crate::paxos`], and [`crate::replica::catch_up`] fetches what a candidate lacks.
//!
//! If a leader learns of a higher promise while a phase 2 quorum still follows it, it moves to a view above that
//! promise, at most once per election timeout. So a stale `Prepare` never deposes a leader, and a replica that is stuck
//! on a high promise can rejoin (H16). If a member also rejects the new view, the leader stops counting that member as
//! a follower. So if two leaders keep deposing each other, one of them soon lacks its quorum and steps down.

use super::{
    Election,
    failures::{is_acknowledged_by_quorum, is_disk_stalled},
    timer::ElectionEvent,
};
use crate::{
    ids::{Index, NodeId, NodeSet, View},
    interface::{Ignored, NodeEvent, StepDown},
    limits::{Limit, Limits},
    message::PeerMessage,
    paxos::{Campaign, ElectionOutcome, Paxos, PromiseChunk},
    quorum::QuorumSystem,
    replica::{
        Replica,
        leader::Leader,
        member::{Candidate, Member, ReplicaRoles, Role},
        step_context::{Effect, StepContext},
    },
};
use alloc::{boxed::Box, vec::Vec};

impl Election {
    /// Called when this node's candidacy, if it has one, times out or is preempted. `role` is the role that the node is
    /// leaving.
    pub(crate) fn count_failed_candidacy(&mut self, context: &mut StepContext, member: &Member, role: &Role) {
        // A candidacy that fails early is no sign of slow links or disks, and the jitter of the timer resolves it.
        if matches!(role, Role::Candidate(candidate) if context.now.since(candidate.since) >= member.vote_timeout()) {
            self.observe(context, ElectionEvent::CandidacyTooSlow);
        }
    }
}

impl Replica {
    // ---- The candidate.

    /// Promises `view`, which this node owns, and requests promises from the peers once its own promise is durable.
    pub(crate) fn campaign(&mut self, context: &mut StepContext, view: View) {
        assert!(
            context.now >= self.reads.promise_blocked_until(&self.member, self.member.id),
            "keeps_grant: no candidacy begins while another leader may hold a lease"
        );
        let campaign = self.member.paxos.campaign(context, view, Candidate { view, since: context.now });
        self.view_changed(context);
        self.election.observe(context, ElectionEvent::CandidacyAdvanced);
        self.withheld_effects.push(context.journal, campaign.map(Effect::Candidacy));
    }

    /// Sends `Prepare`, now that the candidate's own promise is durable.
    pub(crate) fn on_candidacy_durable(&mut self, context: &mut StepContext, campaign: Campaign) {
        let Some(from) = self.member.paxos.prepare(context, campaign) else { return };
        self.election.observe(context, ElectionEvent::OwnPromiseSynced);
        context.send(self.member.other_members(), prepare(&self.member.paxos, from));
        self.try_become_leader(context);
    }

    /// Retransmits `Prepare` to the peers whose reply is not complete.
    pub(crate) fn retry_prepare(&mut self, context: &mut StepContext) {
        for peer in self.member.other_members().iter() {
            if let Some(from) = self.member.paxos.first_unreported_index(peer) {
                context.send_to(peer, prepare(&self.member.paxos, from));
            }
        }
        self.catch_up.retry_omitted_batches(context, &self.member);
    }

    pub(crate) fn promise_received(&mut self, context: &mut StepContext, chunk: PromiseChunk) {
        let from = chunk.sender();
        let promise = chunk.promise();
        let storable_until = self.member.log().last().plus(self.member.options.limits.log_gap_entries as u64);
        let view = promise.view;
        if !self.member.paxos.is_collecting_promises(view) {
            return context.ignore(Ignored::Unsolicited);
        }
        if context.report_if_at_limit(Limit::LogGapEntries, promise.end > storable_until) {
            // This node is too far behind to lead. If it stayed a candidate, each repeated `Prepare` would keep the
            // others from campaigning.
            if promise.commit_index > self.member.commit_index() {
                self.member.paxos.record_chosen(promise.commit_index);
                self.become_follower(context, StepDown::Overtaken);
                self.catch_up.fetch_if_missing(context, &self.member, from);
            }
            return context.ignore(Ignored::OutOfRange);
        }
        if let Err(reason) = self.member.paxos.collect(chunk) {
            return context.ignore(reason);
        }
        let Some(next) = self.member.paxos.first_unreported_index(from) else { return self.try_become_leader(context) };
        context.send_to(from, prepare(&self.member.paxos, next));
        // A long promise may take more round trips than fit into an election timeout. Send an empty request as a
        // keep-alive to the members whose promises are complete, so that they do not start an election.
        let finished =
            self.member.other_members().iter().filter(|peer| self.member.paxos.first_unreported_index(*peer).is_none());
        context.send_with(finished.collect(), || PeerMessage::BatchesAsk { view, wanted: Vec::new() });
        self.election.observe(context, ElectionEvent::CandidacyAdvanced);
    }

    /// Becomes the leader if the replies so far decide every index. Otherwise fetches whatever the decision needs.
    pub(crate) fn try_become_leader(&mut self, context: &mut StepContext) {
        let view = self.member.promised();
        let now = context.now;
        let new_leader =
            |quorums: &QuorumSystem, voters: NodeSet| Leader::new(view, quorums.has_phase2_quorum(voters), now);
        match self.member.paxos.lead(context, self.catch_up.fetched_batches(), new_leader) {
            ElectionOutcome::Wait => {}
            ElectionOutcome::Install(node) => self.catch_up.fetch_if_missing(context, &self.member, node),
            ElectionOutcome::Fetch(wanted) => self.catch_up.fetch_omitted_batches(context, &self.member, wanted),
            ElectionOutcome::Elected => {
                self.member.followed_leader = Some(self.member.id);
                self.member.peers.forget_followers();
                self.catch_up.candidacy_ended();
                self.end_election(context);
                self.peer_evidence.reset_comparisons();
                self.propose_recovered_range(context);
                self.on_heartbeat_timer(context);
            }
        }
    }

    // ---- The acceptor.

    pub(crate) fn prepare_received(&mut self, context: &mut StepContext, from: NodeId, view: View, first: Index) {
        if view.node != from {
            return context.ignore(Ignored::Impostor);
        }
        if first == Index::ZERO {
            return context.ignore(Ignored::OutOfRange);
        }
        if view < self.member.promised() {
            return context.send_to(from, PeerMessage::Reject { view, promised: self.member.promised() });
        }
        if !self.confirmation.may_vote_for(&self.member, from) {
            return context.ignore(Ignored::Incomplete);
        }
        if view > self.member.promised() && context.now < self.reads.promise_blocked_until(&self.member, from) {
            return context.ignore(Ignored::Leased);
        }
        if let Some(leader) = self.member.paxos.leader()
            && view > self.member.promised()
            && self.election.has_follower_quorum(&self.member, leader, context.now)
        {
            // The sender's pre-vote is outdated: it ran long ago, or before the members had heard from this leader. If
            // this leader promised, it would depose itself although it is healthy.
            return self.on_higher_promise(context, view);
        }
        self.adopt_view(context, view, None);
        if self.withheld_effects.is_full(context, &self.member) {
            return context.ignore(Ignored::NotRunning);
        }
        let Limits { promise_entries, promise_bytes, .. } = self.member.options.limits;
        let mut bytes = 0;
        let (promise, has_more) = self.member.paxos.report(view, first, promise_entries, |batch| {
            let omits = batch.is_large() || bytes >= promise_bytes;
            bytes += if omits { 0 } else { batch.bytes().len() };
            omits
        });
        context.report_if_at_limit(Limit::PromiseBytes, bytes >= promise_bytes);
        if context.report_if_at_limit(Limit::PromiseEntries, has_more) {
            // The candidate is alive and will request the next chunk, so do not start an election in the meantime.
            self.election.observe(context, ElectionEvent::CandidacyAdvanced);
        }
        let send = |promise| Effect::Send { to: from, message: Box::new(PeerMessage::Promise(Box::new(promise))) };
        self.withheld_effects.push(context.journal, promise.map(send));
    }

    // ---- A higher promise.

    pub(crate) fn reject_received(&mut self, context: &mut StepContext, from: NodeId, view: View, promised: View) {
        self.election.observe_view(promised);
        if view != self.member.promised() || promised <= view {
            return context.ignore(Ignored::OldView);
        }
        match self.member.paxos.role() {
            Role::Leader(_) => {
                self.on_higher_promise(context, promised);
                if let Some(leader) = self.member.paxos.leader_mut() {
                    // The leader has not moved to a higher view, so stop counting the sender as a follower.
                    leader.acks.remove(&from);
                    self.member.peers.forget_follower(from);
                }
            }
            Role::Candidate(_) => {
                self.election.count_failed_candidacy(context, &self.member, self.member.paxos.role());
                self.become_follower(context, StepDown::HigherPromise);
                // The holder of the higher promise may be about to lead.
                self.election.observe(context, ElectionEvent::CandidacyAdvanced);
            }
            Role::Follower | Role::PreCandidate(_) => context.ignore(Ignored::Unsolicited),
        }
    }

    /// A leader that learns of a higher promise moves to a view above it, by a full phase 1, at most once per election
    /// timeout. It does so only if a phase 2 quorum has recently acknowledged its heartbeats. A leader that was elected
    /// by delayed promises may already have lost its followers, and then must not move. Without this condition, two
    /// leaders could depose each other forever.
    pub(crate) fn on_higher_promise(&mut self, context: &mut StepContext, promised: View) {
        self.election.observe_view(promised);
        let Some(leader) = self.member.paxos.leader() else { return };
        let renewed_recently =
            self.election.renewed_at.is_some_and(|renewed_at| context.now.since(renewed_at) < self.member.timeout());
        // With a stalled disk the leader cannot make a new view durable. If it tried, it would only stop leading.
        if renewed_recently
            || !is_acknowledged_by_quorum(&self.member, context.now)
            || is_disk_stalled(context, &self.member, &self.catch_up)
            || !self.member.may_vote()
        {
            return context.ignore(Ignored::Duplicate);
        }
        self.election.renewed_at = Some(context.now);
        context.emit_event(NodeEvent::SteppedDown { view: leader.view, reason: StepDown::Renewed });
        self.election.abort_requested_transfer(context);
        let view = self.election.next_view(&self.member);
        // Requests that are already proposed keep their indexes and their clients, because the new view proposes them
        // again.
        self.campaign(context, view);
    }
}

fn prepare(paxos: &Paxos<ReplicaRoles>, from: Index) -> PeerMessage {
    PeerMessage::Prepare { view: paxos.promised(), from, prefix: paxos.log().prefix() }
}
