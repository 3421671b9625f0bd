//! The acceptor's side of phase 2: whether a member has capacity for a proposal, and what it does with one that it
//! cannot accept.

use crate::{
    batch::Batch,
    ids::{Digest, Index, NodeId, View},
    interface::Ignored,
    limits::Limit,
    message::{PeerMessage, Quarantine},
    paxos::{AfterSync, Diverged, LeaderCommit},
    replica::{
        Replica,
        catch_up::{compaction::is_gap_too_large, snapshot::offer_snapshot},
        member::Member,
        step_context::{Effect, StepContext, WithheldEffects, is_backlogged},
    },
};
use alloc::boxed::Box;

impl Replica {
    pub(crate) fn accept_received(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        commit: LeaderCommit,
        index: Index,
        batch: Batch,
        coordinator: NodeId,
    ) {
        let view = commit.view();
        if coordinator != from {
            return context.ignore(Ignored::Impostor);
        }
        if self.admit_proposal(context, from, commit, index) {
            self.election.detect_lost_acceptance(context, &self.member, &self.withheld_effects, from, view, index);
            self.store_proposal(context, view, index, batch, coordinator);
            self.learn_commit_index(context, commit);
        }
    }

    pub(crate) fn accept_digest_received(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        commit: LeaderCommit,
        index: Index,
        digest: Digest,
        attempt: u32,
    ) {
        let view = commit.view();
        if !self.admit_proposal(context, from, commit, index) {
            return;
        }
        self.election.detect_lost_acceptance(context, &self.member, &self.withheld_effects, from, view, index);
        match self.member.log().find(index, digest) {
            Some(batch) => self.store_proposal(context, view, index, batch.clone(), from),
            None => {
                // The response is queued behind the earlier acceptances, which wait for the disk. So it also tells the
                // sender how far this node's disk has progressed.
                let message = Box::new(PeerMessage::Missing { view, index, attempt });
                self.withheld_effects.push(context.journal, AfterSync::new(Effect::Send { to: from, message }));
            }
        }
        self.learn_commit_index(context, commit);
    }

    /// Admits or declines a proposal that `from` has sent in the view of `commit`. Returns true if it may be accepted
    /// now, in which case this member has joined that view.
    #[inline]
    pub(super) fn admit_proposal(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        commit: LeaderCommit,
        index: Index,
    ) -> bool {
        let view = commit.view();
        let is_within_gap = self.member.log().is_within_gap(index, self.catch_up.log_gap_max(&self.member));
        let is_in_range = is_within_gap
            && index > self.member.log().base()
            && !self.catch_up.is_too_far_behind(context, &self.member, index);
        if self.member.paxos.check_view(view).is_err()
            || !is_in_range
            || is_disk_behind(context, &self.member, &self.withheld_effects, view, index, commit.commit_index())
        {
            self.decline_proposal(context, from, commit, index);
            return false;
        }
        self.observe_view(context, from, view);
        self.election.start_stall_timer(&self.member, context.now, view, index);
        true
    }

    /// Handles a proposal that is not admitted, and learns from it whatever is safe to learn.
    #[cold]
    fn decline_proposal(&mut self, context: &mut StepContext, from: NodeId, commit: LeaderCommit, index: Index) {
        let view = commit.view();
        if view < self.member.promised() {
            return context.send_to(from, PeerMessage::Reject { view, promised: self.member.promised() });
        }
        if let Err(reason) = self.member.paxos.check_view(view) {
            return context.ignore(reason);
        }
        let gap = self.catch_up.log_gap_max(&self.member);
        let is_too_far_behind =
            index > self.member.log().base() && self.catch_up.is_too_far_behind(context, &self.member, index);
        if context.report_if_at_limit(Limit::LogGapEntries, !self.member.log().is_within_gap(index, gap))
            || is_too_far_behind
        {
            self.observe_view(context, from, view);
            self.learn_commit_index(context, commit);
            // A new leader advertises no commit index, and may need this vote to commit its recovered range. No window
            // is wider than `gap`, so every index up to `index - gap` is chosen.
            let window = if is_too_far_behind { self.member.paxos.configuration().window() } else { gap as u64 };
            self.member.paxos.record_chosen(index.minus(window));
            let needed = if is_gap_too_large(&self.member, index) { index.minus(1) } else { Index::ZERO };
            self.catch_up.fetch_up_to(context, &self.member, view.node, needed.max(self.member.paxos.highest_chosen()));
            return context.ignore(Ignored::OutOfRange);
        }
        if index <= self.member.log().base() {
            // The index is already committed. This replica may be the only one from which the leader can still learn
            // that, so offer the leader a snapshot.
            self.observe_view(context, from, view);
            offer_snapshot(context, &self.member, view.node);
            return context.ignore(Ignored::Duplicate);
        }
        context.ignore(Ignored::NotRunning);
    }

    /// Joins `view`, which is not below the promise. Only messages from the leader itself show that the leader is
    /// alive; messages from its delegates do not.
    pub(super) fn observe_view(&mut self, context: &mut StepContext, from: NodeId, view: View) {
        if from == view.node && !self.election.ignores_leader(&self.member, view, context.now)
            || view > self.member.promised()
        {
            self.adopt_view(context, view, Some(view.node));
        }
    }

    /// Accepts a batch in memory and journals it. The acceptance is reported once it is durable.
    pub(super) fn store_proposal(
        &mut self,
        context: &mut StepContext,
        view: View,
        index: Index,
        batch: Batch,
        coordinator: NodeId,
    ) {
        let acceptance = match self.member.paxos.accept(context, view, index, batch) {
            Ok(acceptance) => acceptance,
            // A node's own proposal must not contradict its own log.
            Err(Diverged) if coordinator == self.member.id && view.node == self.member.id => {
                return self.retire(Quarantine::Forked);
            }
            // A peer's proposal may contradict the log: the peer's view is outdated, and this replica has already
            // fetched the batch that a later view has committed. That is no divergence, because a proposal is not a
            // commit. The same holds if this replica is the peer's delegate.
            Err(Diverged) => {
                self.election.record_conflict(view);
                return context.ignore(Ignored::OldView);
            }
        };
        // Try to commit even if the proposal is a repeat, because it may have put a spilled batch back into memory.
        self.commit_if_covered(context, index);
        self.remove_committed_proposals(context.now);
        self.member.paxos.finish_repair(context);
        self.withheld_effects
            .push(context.journal, acceptance.map(|acceptance| Effect::Accepted { acceptance, coordinator }));
    }
}

/// Whether the disk is so far behind that the proposal at `index` may not be accepted.
///
/// A backlog of unwritten bytes is a reason to drop the proposal only if the cluster has moved on without this
/// node's votes. If the cluster has not moved on, the leader may be waiting for this vote. The leader would repeat
/// a dropped proposal only after a timeout, and the disk would be idle meanwhile. The backlog stays bounded,
/// because one leader has at most a window of uncommitted proposals.
#[inline]
fn is_disk_behind(
    context: &mut StepContext,
    member: &Member,
    withheld: &WithheldEffects,
    view: View,
    index: Index,
    commit_index: Index,
) -> bool {
    let is_left_behind = || {
        let committed = commit_index.max(member.commit_index()).max(index.minus(member.paxos.configuration().window()));
        withheld.holds_outdated_acceptance(view, committed)
    };
    withheld.is_full(context, member) || is_backlogged(context, member) && is_left_behind()
}
