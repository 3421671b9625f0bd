//! Divergence detection: the leader compares the replicas' state hashes at common checkpoints.
//!
//! Replicas that executed the same batches have the same state, unless memory was corrupted, a service is not
//! deterministic, or Ios has a bug. Nothing else in the protocol would notice: reads would be served from a wrong
//! state, and snapshots would spread it. So each replica records the hash of its state after every index, and sends the
//! newest of these *checkpoints* with its heartbeat acknowledgements. The leader compares the reported hash with its
//! own hash at that index. So a difference shows within a few heartbeats, however quiet the cluster is.
//!
//! Two different hashes do not show which replica is wrong. So a majority of the members decides, regardless of the
//! quorum system. Readers are compared too, but do not count:
//! - If a majority has the leader's hash, the leader sends `Diverged` to the follower that differs. That follower
//!   confirms the difference against its own checkpoint, and stops. A member counts toward this majority only if it
//!   agreed with the leader at the disputed index or a later one, because a member that agreed only earlier may have
//!   been corrupted since.
//! - If so many followers differ that the remaining members are no majority, the leader stops itself. With two members
//!   every difference stops the leader, because nothing shows which member should continue.
//!
//! The comparison has no other effect, and each heartbeat triggers a new report. So late, lost and repeated reports do
//! no harm.

use super::PeerEvidence;
use crate::{
    ids::{Index, NodeId},
    interface::{Fault, Ignored, NodeEvent},
    message::PeerMessage,
    replica::{Replica, step_context::StepContext},
};
use alloc::collections::{BTreeMap, VecDeque};

/// Maximum number of checkpoints kept. If the leader does not have the checkpoint that a follower reports, the follower
/// is not compared until it reports a checkpoint that the leader has.
const CHECKPOINTS_MAX: usize = 8192;

/// This replica's checkpoints and, if it leads, the results of comparing them with those of the followers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Checkpoints {
    /// The state hashes after consecutive indexes, up to `last`.
    own: VecDeque<u64>,
    last: Index,
    comparisons: BTreeMap<NodeId, Comparison>,
}

#[derive(Clone, Copy, Debug)]
enum Comparison {
    Agrees(Index),
    /// The disputed index, with the leader's hash. The index stays the same until the dispute is decided. Otherwise a
    /// follower that is always a little ahead of the others would never be contradicted by them.
    Differs(Index, u64),
}

impl Checkpoints {
    fn at(&self, index: Index) -> Option<u64> {
        let age = self.last.0.checked_sub(index.0)?;
        self.own.iter().nth_back(age.try_into().ok()?).copied()
    }
}

impl PeerEvidence {
    /// Records the hash of the state after `index`, when that batch has been executed or a snapshot has been installed.
    #[inline]
    pub fn record_state_hash(&mut self, index: Index, state_hash: u64) {
        let Checkpoints { own, last, .. } = &mut self.checkpoints;
        if index != last.next() {
            own.clear();
        } else if own.len() == CHECKPOINTS_MAX {
            own.pop_front();
        }
        own.push_back(state_hash);
        *last = index;
    }

    /// The newest checkpoint, for the acknowledgement of a heartbeat.
    pub(crate) fn checkpoint(&self) -> Option<(Index, u64)> {
        let Checkpoints { own, last, .. } = &self.checkpoints;
        own.back().filter(|_| *last > Index::ZERO).map(|state_hash| (*last, *state_hash))
    }

    /// Drops the results of the state hash comparisons that this node made as leader of an earlier view.
    pub(crate) fn reset_comparisons(&mut self) {
        self.checkpoints.comparisons.clear();
    }
}

impl Replica {
    /// Compares a follower's checkpoint with this leader's.
    pub(crate) fn compare_state_hash(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        checkpoint: Option<(Index, u64)>,
    ) {
        let Some((index, follower_hash)) = checkpoint else { return };
        let Some(state_hash) = self.peer_evidence.checkpoints.at(index) else { return };
        let compared = &mut self.peer_evidence.checkpoints.comparisons;
        if follower_hash == state_hash {
            compared.insert(from, Comparison::Agrees(index));
            return;
        }
        context.emit_event(NodeEvent::StateDiffers { from, index });
        let newest = Comparison::Differs(index, state_hash);
        let (index, state_hash) = match compared.get(&from) {
            Some(&Comparison::Differs(disputed, state_hash)) => (disputed, state_hash),
            _ => (index, state_hash),
        };
        compared.insert(from, Comparison::Differs(index, state_hash));
        let voters = self.member.voters();
        let majority = voters.len() / 2 + 1;
        let of_voters = || compared.iter().filter(|(id, _)| voters.contains(**id)).map(|(_, comparison)| comparison);
        let differing_count = of_voters().filter(|comparison| matches!(comparison, Comparison::Differs(..))).count();
        let agreeing_count = usize::from(voters.contains(self.member.id))
            + of_voters()
                .filter(|comparison| matches!(comparison, Comparison::Agrees(agreed_index) if *agreed_index >= index))
                .count();
        if voters.len() - differing_count < majority {
            self.stop_with_fault(Fault::State { index });
        } else if agreeing_count >= majority {
            // The follower may no longer have the disputed checkpoint, so the next report uses the newest one.
            compared.insert(from, newest);
            context.send_to(from, PeerMessage::Diverged { index, state_hash });
        }
    }

    /// Handles the leader's report that this replica's state after `index` differs from that of the leader and a
    /// majority.
    pub(crate) fn divergence_reported(
        &mut self,
        context: &mut StepContext,
        from: NodeId,
        index: Index,
        state_hash: u64,
    ) {
        if self.member.followed_leader != Some(from) || self.member.paxos.is_leader() {
            return context.ignore(Ignored::OldView);
        }
        // A reader leads only until it has handed over. The next leader repeats the comparison.
        if !self.member.is_accepted_voter(from) {
            return context.ignore(Ignored::Unverified);
        }
        match self.peer_evidence.checkpoints.at(index) {
            Some(own_hash) if own_hash != state_hash => self.stop_with_fault(Fault::State { index }),
            _ => context.ignore(Ignored::Unsolicited),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::lineage::RecoveredVotes;

    #[test]
    fn only_the_newest_checkpoints_are_kept() {
        let mut peer_evidence = PeerEvidence::new(RecoveredVotes::NONE);
        let last = CHECKPOINTS_MAX as u64 + 1;
        let hashes = |peer_evidence: &PeerEvidence| {
            [1, 2, last, last + 1].map(|index| peer_evidence.checkpoints.at(Index(index)))
        };
        (0..=last).for_each(|index| peer_evidence.record_state_hash(Index(index), index));
        assert_eq!(hashes(&peer_evidence), [None, Some(2), Some(last), None]);
        // A snapshot skips indexes.
        peer_evidence.record_state_hash(Index(last + 2), 7);
        assert_eq!((hashes(&peer_evidence), peer_evidence.checkpoint()), ([None; 4], Some((Index(last + 2), 7))));
    }
}
