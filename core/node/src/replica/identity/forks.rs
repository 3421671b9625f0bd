//! Forks: two members have committed different batches at one index. That takes a disk that forgets unnoticed, such as
//! an old copy that met no [witness](super::copies). Each side may then hold the only copy of acknowledged writes.
//!
//! `Hello`, `Prepare`, `Fetch`, and both directions of every exchange that confirms a read carry the sender's
//! [`Prefix`]. The end that is not behind compares it with its own log before it acts. If they differ, it processes
//! nothing more from that link, and repeats `Forked`, so that the other end does the same. So no read is confirmed
//! across a fork, and neither side fetches entries or a snapshot over its own writes. A prefix that ends in the
//! compacted part of the log cannot be compared.
//!
//! A member goes into quarantine if the only leader that it hears is a voter on the other side. A side with a leader
//! goes on. The member retires its disk, because after a restart the other side may have compacted the evidence. A
//! learner or a reader with another log only loses its link.
//!
//! The old copy may lead the other side. A witness refuses its `Hello`, but checks its `Forked`. A refused peer may be
//! a stray clone, so it stops a member only if an admitted voter is on the other side too, and the remaining voters
//! cannot elect a leader.
//!
//! A committed prefix never changes. So without a fork no comparison fails, however late a message is.

use super::PeerEvidence;
use crate::{
    ids::{DataDirectoryId, NodeId, NodeSet},
    interface::{Ignored, NodeEvent},
    message::{PeerMessage, Prefix, Quarantine},
    quorum::QuorumSystem,
    replica::{Replica, step_context::StepContext},
};

impl PeerEvidence {
    pub(crate) fn report_forks(&self, context: &mut StepContext) {
        for (peer, prefix) in &self.forks {
            context.emit_event(NodeEvent::StateDiffers { from: *peer, index: prefix.index });
            context.send_to(*peer, PeerMessage::Forked(*prefix));
        }
    }
}

impl Replica {
    /// Whether the log of `peer` contradicts this one. If so, the link is given up until it reconnects. `disk`
    /// is the one in the peer's accepted `Hello`.
    #[inline]
    pub(crate) fn detect_fork(
        &mut self,
        context: &mut StepContext,
        peer: NodeId,
        disk: Option<DataDirectoryId>,
        Prefix { index, hash }: Prefix,
    ) -> bool {
        let Some(hash) = self.member.log().hash_at(index).filter(|own| *own != hash) else { return false };
        self.peer_evidence.forks.insert(peer, Prefix { index, hash });
        // The log of a learner says nothing about a member that has the same id.
        if let Some(disk) = disk
            && self.member.links.voter(peer) == Some(disk)
        {
            self.peer_evidence.known_forks.insert(peer);
            if self.member.is_disk_of_voter(peer, disk) {
                self.peer_evidence.forked_voters.insert(peer);
            }
        }
        self.member.links.unverify(peer);
        self.peer_evidence.report_forks(context);
        true
    }

    #[cold]
    pub(crate) fn receive_across_fork(&mut self, context: &mut StepContext, from: NodeId, message: &PeerMessage) {
        if let PeerMessage::Heartbeat { view, .. } = message {
            let has_no_other_leader =
                self.member.followed_leader == Some(from) || self.election.misses_leader(&self.member, context.now);
            let is_led_by_other_side = self.peer_evidence.forked_voters.contains(from)
                && *view >= self.member.promised()
                && has_no_other_leader;
            if is_led_by_other_side || self.is_outvoted(context) {
                self.retire(Quarantine::Forked);
            }
        }
        context.ignore(Ignored::Unverified);
    }

    /// Looks for the leader of a fork's other side on a link that is not admitted.
    #[cold]
    pub(crate) fn observe_unverified(&mut self, context: &StepContext, from: NodeId, message: &PeerMessage) {
        match message {
            PeerMessage::Forked(Prefix { index, hash })
                if self.peer_evidence.rejected_copies.contains(from)
                    && self.member.log().hash_at(*index).is_some_and(|own| own != *hash) =>
            {
                self.peer_evidence.unverified_forks.insert(from);
                self.peer_evidence.known_forks.insert(from);
            }
            PeerMessage::Heartbeat { .. }
                if self.peer_evidence.unverified_forks.contains(from) && self.is_outvoted(context) =>
            {
                self.retire(Quarantine::Forked)
            }
            _ => {}
        }
    }

    fn is_outvoted(&self, context: &StepContext) -> bool {
        self.election.misses_leader(&self.member, context.now)
            && prevents_election(
                self.member.quorums(),
                self.peer_evidence.forked_voters,
                self.peer_evidence.unverified_forks,
            )
    }
}

/// Whether these peers across a fork prove that this side cannot elect a leader.
fn prevents_election(quorums: &QuorumSystem, admitted: NodeSet, unverified: NodeSet) -> bool {
    let voters = quorums.voters();
    !voters.intersection(admitted).is_empty()
        && !quorums.has_phase1_quorum(voters.difference(admitted.union(unverified)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quorum::QuorumSpec;

    #[test]
    fn neither_stray_clones_nor_a_minority_outvote_a_member() {
        let set = |ids: &[u8]| ids.iter().copied().map(NodeId).collect::<NodeSet>();
        let quorums = QuorumSystem::new(&QuorumSpec::Majority, set(&[0, 1, 2, 3, 4])).unwrap();
        let prevents = |admitted, unverified| prevents_election(&quorums, set(admitted), set(unverified));
        assert!(prevents(&[1, 2], &[3]));
        assert!(!prevents(&[], &[1, 2, 3, 4]) && !prevents(&[1], &[2]));
        assert!(!prevents(&[5], &[1, 2, 3]), "a learner proves nothing");
    }
}
