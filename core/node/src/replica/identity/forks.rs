//! Detects forks, in which two members have committed different batches at one index. A fork requires a disk that has
//! lost data unnoticed, such as an old copy that met no peer with [evidence against it](super::copies). Each side may
//! then hold the only copy of acknowledged writes.
//!
//! `Hello`, `Prepare`, `Fetch`, and both directions of every exchange that confirms a read carry the sender's
//! [`Prefix`]. A receiver that is not behind compares it with its own log before it acts. If they differ, the receiver
//! processes nothing more from that link, and repeatedly sends `Forked`, so that the peer does the same. So no read is
//! confirmed across a fork, and neither side overwrites its own writes with fetched entries or a snapshot.
//!
//! A prefix that ends in the compacted part of the receiver's log cannot be compared, and its sender is offered a
//! snapshot. So the sender compares its log with the snapshot's [outline](crate::outline) before it installs the
//! snapshot. If that is impossible too, it installs the snapshot, but first has the driver set its files aside. Only
//! committed entries can be compared: an entry that a member has merely accepted may be replaced without any fork.
//!
//! Copies that resume fork the log on purpose, and a voter that has missed that may be far ahead of them. It would win
//! the next election before anybody fetched a snapshot. So in a cluster that has confirmed a copy, a member responds to
//! the `Hello` of a peer that is ahead with its outline. That message precedes all its votes on the link.
//!
//! A member goes into quarantine if the only leader that it hears from is a voter on the other side. A side that has a
//! leader continues. The quarantined member retires its data directory, because after a restart the other side may have
//! compacted the evidence. A learner or a reader with a different log only loses its link.
//!
//! The old copy may be the leader of the other side. A member with evidence against it rejects its `Hello`, but still
//! checks its `Forked` message. A rejected peer may be a stray clone, so it stops a member only if an admitted voter is
//! on the other side too, and the remaining voters cannot elect a leader.
//!
//! A committed prefix never changes. So without a fork no comparison fails, however late a message is.

use super::{PeerEvidence, confirmation::ROUND_GAP};
use crate::{
    history::ConfigurationHistory,
    ids::{DataDirectoryId, NodeId, NodeSet},
    interface::{Ignored, NodeEvent},
    journal::SnapshotMeta,
    message::{PeerMessage, Prefix, Quarantine},
    outline::{LogComparison, Outline},
    quorum::QuorumSystem,
    replica::{Replica, step_context::StepContext},
};
use alloc::boxed::Box;

impl PeerEvidence {
    pub(crate) fn report_forks(&self, context: &mut StepContext) {
        for (peer, prefix) in &self.forks {
            context.emit_event(NodeEvent::StateDiffers { from: *peer, index: prefix.index });
            context.send_to(*peer, PeerMessage::Forked(*prefix));
        }
    }
}

impl Replica {
    /// Compares the prefix of `peer` with this member's log, and returns whether they contradict each other. If so, the
    /// link is not used until it reconnects. `disk` is the data directory in the peer's accepted `Hello`.
    #[inline]
    pub(crate) fn detect_fork(
        &mut self,
        context: &mut StepContext,
        peer: NodeId,
        disk: Option<DataDirectoryId>,
        Prefix { index, hash }: Prefix,
    ) -> bool {
        let Some(hash) = self.member.log().hash_at(index).filter(|own_hash| *own_hash != hash) else { return false };
        self.record_fork(context, peer, disk, Prefix { index, hash });
        true
    }

    /// Compares this member's log with a snapshot that it has received completely, and whose log has this `history`.
    /// After a fork, the link to the sender is not used until it reconnects.
    pub(crate) fn compare_with_snapshot(
        &mut self,
        context: &mut StepContext,
        meta: &SnapshotMeta,
        history: &ConfigurationHistory,
    ) -> LogComparison {
        let log = self.member.log();
        let (comparison, index) = match log.hash_at(meta.index) {
            Some(hash) if hash == meta.log_hash => (LogComparison::Consistent, meta.index),
            Some(_) => (LogComparison::Forked, meta.index),
            None => (log.history().outline.compare(&history.outline), log.commit_index()),
        };
        if comparison == LogComparison::Forked
            && let Some(hash) = log.hash_at(index)
            && let Some(sender) = self.catch_up.snapshot_sender()
        {
            self.record_fork(context, sender, self.member.links.linked_disk(sender), Prefix { index, hash });
        }
        comparison
    }

    /// Called for an accepted `Hello` with this `prefix`.
    pub(super) fn offer_outline(&mut self, context: &mut StepContext, peer: NodeId, prefix: Prefix) {
        let has_confirmed_copy =
            self.member.promised().round_in_epoch() >= ROUND_GAP || self.is_confirmed_copy(context);
        if has_confirmed_copy && prefix.index > self.member.commit_index() {
            context.send_to(peer, PeerMessage::Outline(Box::new(self.member.log().history().outline.clone())));
        }
    }

    pub(crate) fn outline_received(&mut self, context: &mut StepContext, from: NodeId, outline: &Outline) {
        let log = self.member.log();
        if log.history().outline.compare(outline) == LogComparison::Forked {
            self.record_fork(context, from, self.member.links.linked_disk(from), log.prefix());
        }
    }

    /// Records that the log of `peer` contradicts `own_prefix`.
    #[cold]
    fn record_fork(
        &mut self,
        context: &mut StepContext,
        peer: NodeId,
        disk: Option<DataDirectoryId>,
        own_prefix: Prefix,
    ) {
        self.peer_evidence.forks.insert(peer, own_prefix);
        // The log of a learner says nothing about a member that has the same id.
        if let Some(disk) = disk
            && self.member.links.voting_disk(peer) == Some(disk)
        {
            self.peer_evidence.known_forks.insert(peer);
            if self.member.is_disk_of_voter(peer, disk) {
                self.peer_evidence.forked_voters.insert(peer);
            }
        }
        self.member.links.mark_unverified(peer);
        self.peer_evidence.report_forks(context);
    }

    /// Drops a message from a peer on the other side of a fork. A heartbeat may send this member into quarantine.
    #[cold]
    pub(crate) fn receive_across_fork(&mut self, context: &mut StepContext, from: NodeId, message: &PeerMessage) {
        self.yield_to_cluster_of_original(from, message);
        if let PeerMessage::Heartbeat { view, .. } = message {
            let has_no_other_leader =
                self.member.followed_leader == Some(from) || self.election.is_leader_missing(&self.member, context.now);
            let is_led_by_other_side = self.peer_evidence.forked_voters.contains(from)
                && *view >= self.member.promised()
                && has_no_other_leader;
            if is_led_by_other_side || self.is_outvoted(context) {
                self.retire(Quarantine::Forked);
            }
        }
        context.ignore(Ignored::Unverified);
    }

    /// Inspects a message on a link that is not admitted, to find out whether the other side of a fork has a leader.
    #[cold]
    pub(crate) fn observe_unverified(&mut self, context: &StepContext, from: NodeId, message: &PeerMessage) {
        self.yield_to_cluster_of_original(from, message);
        match message {
            PeerMessage::Forked(Prefix { index, hash })
                if self.peer_evidence.rejected_copies.contains(from)
                    && self.member.log().hash_at(*index).is_some_and(|own_hash| own_hash != *hash) =>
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

    /// Whether this member has no leader, and too many voters are on the other side of a fork to elect one.
    fn is_outvoted(&self, context: &StepContext) -> bool {
        self.election.is_leader_missing(&self.member, context.now)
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
