//! Handles the messages that announce chosen batches (`Chosen`, and the commit index in the leader's messages).
//! [`crate::paxos`] decides which batches that commits, and the missing ones are [fetched](crate::replica::catch_up).

use crate::{
    ids::{Index, NodeId},
    interface::Ignored,
    paxos::{Chosen, LeaderCommit, Proposal},
    replica::{Replica, step_context::StepContext},
    time::Time,
};

impl Replica {
    pub(crate) fn chosen_received(&mut self, context: &mut StepContext, from: NodeId, chosen: Chosen) {
        let Proposal { view, index, .. } = chosen.proposal();
        if index == Index::ZERO {
            return context.ignore(Ignored::OutOfRange);
        }
        match self.member.paxos.check_view(view) {
            Ok(()) => self.observe_view(context, from, view),
            // A chosen batch stays chosen in every later view.
            Err(Ignored::OldView) => {}
            Err(reason) => return context.ignore(reason),
        }
        if let Some(flight) = self.replication.proposals.get_mut(index)
            && flight.tally.close(chosen)
        {
            flight.record_latency(context.now, &mut self.replication.latency, &self.member);
        }
        if self.member.log().at(index).committed || index <= self.member.log().base() {
            return context.ignore(Ignored::Duplicate);
        }
        self.member.paxos.record_chosen(index);
        if self.member.paxos.holds_proposal(chosen.proposal()) {
            self.commit_chosen(context, chosen);
        } else {
            self.catch_up.fetch_if_missing(context, &self.member, from);
        }
    }

    pub(super) fn commit_chosen(&mut self, context: &mut StepContext, chosen: Chosen) {
        if !self.catch_up.defers_commit(&self.member, chosen.proposal().index) {
            self.member.paxos.commit_chosen(context, chosen);
        }
        self.after_commit(context);
    }

    /// Learns from the commit index in a message of a leader or a delegate.
    pub(crate) fn learn_commit_index(&mut self, context: &mut StepContext, commit: LeaderCommit) {
        let Some(covered) = self.member.paxos.record_advertised_commit(commit) else { return };
        covered.for_each(|index| self.commit_if_covered(context, Index(index)));
        self.after_commit(context);
        self.catch_up.fetch_if_missing(context, &self.member, commit.view().node);
    }

    /// Commits the batch at `index`, if a commit index that has arrived covers it.
    #[inline]
    pub(crate) fn commit_if_covered(&mut self, context: &mut StepContext, index: Index) {
        if !self.catch_up.defers_commit(&self.member, index) {
            self.member.paxos.commit_by_index(context, index);
        }
    }

    /// Does the work that was waiting for the commit index to advance.
    pub(crate) fn after_commit(&mut self, context: &mut StepContext) {
        self.remove_committed_proposals(context.now);
        self.propose_recovered_range(context);
        self.member.paxos.finish_repair(context);
    }

    /// Forgets the proposals up to the commit index. At a leader, their commit also advances the log clock.
    #[inline]
    pub(super) fn remove_committed_proposals(&mut self, now: Time) {
        if let Some(proposed_at) = self.replication.proposals.remove_committed(self.member.commit_index())
            && let Some(leader) = self.member.paxos.leader_mut()
        {
            leader.clock.record_commit(now, proposed_at);
        }
    }
}
