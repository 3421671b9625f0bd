//! The news that batches are chosen (`Chosen`, and the commit index in the leader's messages). [`crate::paxos`] decides
//! what that commits, and the rest is [fetched](crate::replica::catch_up).

use crate::{
    ids::{Index, NodeId, View},
    interface::{Ignored, Learned},
    paxos::Proposal,
    replica::{Replica, turn::Turn},
    time::Time,
};

impl Replica {
    pub(crate) fn chosen_received(&mut self, turn: &mut Turn, from: NodeId, chosen: Proposal) {
        let Proposal { view, index, .. } = chosen;
        if index == Index::ZERO {
            return turn.ignore(Ignored::OutOfRange);
        }
        match self.member.paxos.check_view(view) {
            Ok(()) => self.observe_view(turn, from, view),
            // A chosen batch stays chosen in every later view.
            Err(Ignored::OldView) => {}
            Err(why) => return turn.ignore(why),
        }
        if let Some(flight) = self.replication.proposals.get_mut(index)
            && flight.tally.close(chosen)
        {
            flight.measure(turn.now, &mut self.replication.latency, &self.member.options);
        }
        if self.member.log().at(index).committed || index <= self.member.log().base() {
            return turn.ignore(Ignored::Duplicate);
        }
        self.member.paxos.record_chosen(index);
        if self.member.paxos.holds(chosen) {
            self.commit_chosen(turn, chosen, Learned::Chosen);
        } else {
            self.catch_up.fetch_if_missing(turn, &self.member, from);
        }
    }

    pub(super) fn commit_chosen(&mut self, turn: &mut Turn, chosen: Proposal, how: Learned) {
        if !self.catch_up.defers_commit(&self.member, chosen.index) {
            self.member.paxos.commit_chosen(turn, chosen, how);
        }
        self.after_commit(turn);
    }

    /// Learns from the commit index in a message of `view`.
    pub(crate) fn learn_commit_index(&mut self, turn: &mut Turn, view: View, commit_index: Index) {
        let Some(covered) = self.member.paxos.record_advertised(view, commit_index) else { return };
        covered.for_each(|index| self.commit_if_covered(turn, Index(index)));
        self.after_commit(turn);
        self.catch_up.fetch_if_missing(turn, &self.member, view.node);
    }

    /// Commits the batch at `index`, if a commit index that has arrived covers it.
    #[inline]
    pub(crate) fn commit_if_covered(&mut self, turn: &mut Turn, index: Index) {
        if !self.catch_up.defers_commit(&self.member, index) {
            self.member.paxos.commit_by_index(turn, index);
        }
    }

    /// Does the work that was waiting for the commit index to advance.
    pub(crate) fn after_commit(&mut self, turn: &mut Turn) {
        self.retire_proposals(turn.now);
        self.propose_recovered_range(turn);
        self.member.paxos.finish_repair(turn);
    }

    #[inline]
    pub(super) fn retire_proposals(&mut self, now: Time) {
        if let Some(proposed_at) = self.replication.proposals.retire(self.member.commit_index()) {
            self.member.role.leader_mut().clock.committed(now, proposed_at);
        }
    }
}
