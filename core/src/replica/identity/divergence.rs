//! Divergence detection: the leader compares the replicas' state hashes at common checkpoints.
//!
//! Replicas that executed the same batches have the same state, unless memory was damaged, a service is not
//! deterministic, or Ios has a bug. Nothing else in the protocol would notice: reads would be answered from a wrong
//! state, and snapshots would spread it. So each replica records the hash of its state at every [`CHECKPOINT_EVERY`]th
//! index, and sends the newest of these *checkpoints* with its heartbeat acknowledgements. The leader compares the
//! reported hash with its own hash at that index.
//!
//! Two different hashes do not show which replica is wrong. So a majority of the members decides, regardless of the
//! quorum system. Readers are compared too, but do not count:
//! - If a majority has the leader's hash, the leader sends `Diverged` to the follower that differs. That follower
//!   confirms the difference against its own checkpoint, and stops. A member counts toward this majority only if it
//!   agreed with the leader at the disputed index or a later one: a member that agreed only earlier may have been
//!   damaged since.
//! - If so many followers differ that the remaining members are no majority, the leader stops itself. With two members
//!   every difference stops the leader, because nothing shows which member should continue.
//!
//! The comparison has no other effect, and each heartbeat triggers a new report. So late, lost and repeated reports do
//! no harm.

use super::Witness;
use crate::{
    ids::{Index, NodeId},
    interface::{Fault, Ignored, Note},
    message::PeerMessage,
    replica::{Replica, turn::Turn},
};
use alloc::collections::{BTreeMap, VecDeque};

/// The state hash is recorded at every index that is a multiple of this.
pub const CHECKPOINT_EVERY: u64 = 64;
/// Maximum number of checkpoints kept. If the leader does not have the checkpoint that a follower reports, the follower
/// is not compared until it reports a checkpoint that the leader has.
const CHECKPOINTS_MAX: usize = 128;

/// This replica's checkpoints and, if it leads, the results of comparing them with those of the followers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Checkpoints {
    /// The latest checkpoints of this replica, in ascending order. Each is an index and the state hash after that
    /// index.
    own: VecDeque<(Index, u64)>,
    /// At a leader: the index at which each follower was last compared, and whether it agreed.
    compared: BTreeMap<NodeId, (Index, bool)>,
}

impl Checkpoints {
    fn at(&self, index: Index) -> Option<u64> {
        let position = self.own.binary_search_by_key(&index, |(at, _)| *at).ok()?;
        Some(self.own[position].1)
    }
}

impl Witness {
    /// Records the hash of the state after `index`.
    pub fn record_state_hash(&mut self, index: Index, state_hash: u64) {
        if index.0.is_multiple_of(CHECKPOINT_EVERY) {
            if self.checkpoints.own.len() == CHECKPOINTS_MAX {
                self.checkpoints.own.pop_front();
            }
            self.checkpoints.own.push_back((index, state_hash));
        }
    }

    /// Drops all checkpoints, because a snapshot has replaced the state.
    pub(crate) fn clear_checkpoints(&mut self) {
        self.checkpoints.own.clear();
    }

    /// The newest checkpoint, for the acknowledgement of a heartbeat.
    pub(crate) fn checkpoint(&self) -> Option<(Index, u64)> {
        self.checkpoints.own.back().copied()
    }

    /// Drops the results of the state hash comparisons that this node made as leader of an earlier view.
    pub(crate) fn reset_comparisons(&mut self) {
        self.checkpoints.compared.clear();
    }
}

impl Replica {
    /// Compares a follower's checkpoint with this leader's.
    pub(crate) fn compare_state(&mut self, turn: &mut Turn, from: NodeId, checkpoint: Option<(Index, u64)>) {
        let Some((index, follower_hash)) = checkpoint else { return };
        let Some(state_hash) = self.witness.checkpoints.at(index) else { return };
        let (voters, member_count) = (self.member.voters(), self.member.voters().len());
        let majority = member_count / 2 + 1;
        self.witness.checkpoints.compared.insert(from, (index, follower_hash == state_hash));
        if follower_hash == state_hash {
            return;
        }
        turn.note(Note::StateDiffers { from, index });
        let compared =
            self.witness.checkpoints.compared.iter().filter(|(id, _)| voters.contains(**id)).map(|(_, it)| it);
        let differing_count = compared.clone().filter(|(_, agrees)| !agrees).count();
        let agreeing_count = usize::from(voters.contains(self.member.id))
            + compared.filter(|(at, agrees)| *agrees && *at >= index).count();
        if member_count - differing_count < majority {
            self.stop_with_fault(Fault::State { index });
        } else if agreeing_count >= majority {
            turn.send_to(from, PeerMessage::Diverged { index, state_hash });
        }
    }

    /// Handles the leader's report that this replica's state after `index` differs from that of the leader and a
    /// majority.
    pub(crate) fn divergence_reported(&mut self, turn: &mut Turn, from: NodeId, index: Index, state_hash: u64) {
        if self.member.followed_leader != Some(from) || self.member.paxos.is_leader() {
            return turn.ignore(Ignored::OldView);
        }
        match self.witness.checkpoints.at(index) {
            Some(own) if own != state_hash => self.stop_with_fault(Fault::State { index }),
            _ => turn.ignore(Ignored::Unasked),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::lineage::RecoveredVotes;

    #[test]
    fn only_the_newest_checkpoints_are_kept() {
        let (mut witness, last) = (Witness::new(RecoveredVotes::NONE), CHECKPOINT_EVERY * CHECKPOINTS_MAX as u64);
        let oldest = |witness: &Witness| [1, 2].map(|nth| witness.checkpoints.at(Index(nth * CHECKPOINT_EVERY)));
        (1..last + CHECKPOINT_EVERY).for_each(|index| witness.record_state_hash(Index(index), index));
        assert_eq!((oldest(&witness), witness.checkpoint()), ([Some(64), Some(128)], Some((Index(last), last))));
        witness.record_state_hash(Index(last + CHECKPOINT_EVERY), 0);
        assert_eq!(oldest(&witness), [None, Some(128)]);
    }
}
