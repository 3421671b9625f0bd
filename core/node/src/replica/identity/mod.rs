//! Determines which data directory is at the other end of a link, and whether its votes, its log and its state can be
//! trusted. In these modules, a member's data directory is also called its *disk*.
//!
//! Paxos assumes that each member is one data directory that never loses data unnoticed. [`links`] admits only such
//! peers, and [`PeerEvidence`] keeps the evidence against the others. The handlers may reject a peer, put this member's
//! own log in doubt, or stop the member.
//!
//! # Only a voter may stop a member
//! A message may make its receiver retire its disk or exit only if it comes from an *accepted voter*: a member that
//! counts in the quorums of the receiver's epoch, and whose `Hello` the receiver has accepted on this link. Anyone else
//! may be a stray process, and one message of such a process must not cost the cluster its votes. That includes a
//! learner, a reader, a removed member, and a peer that only claims the id of a voter. There is one exception: a
//! recognized copy [yields to a later leader](copies#confirmed-copies), because its own list of voters may be old.
//!
//! Call such a message a *verdict*. Ignoring the verdict of any other peer is safe, because it has the same effect as
//! the loss of that message. Agreement never depends on a verdict arriving: a member that has evidence against a
//! process rejects that process itself, and counts none of its votes, whether or not the process believes it. Retiring
//! only ensures that the disk also stays out after a restart. A voter sends its `Hello` before each verdict, and
//! repeats both while the rejected process keeps sending its own `Hello`. So a verdict that was lost, or has overtaken
//! the `Hello`, takes effect later. A verdict names the disk and the incarnation that it is meant for, so a late one
//! cannot affect a restarted process.

pub(super) mod confirmation;
pub(super) mod copies;
mod divergence;
mod forks;
pub(super) mod links;
#[cfg(test)]
mod tests;

use super::member::Member;
use crate::{
    ids::{DataDirectoryId, NodeId, NodeSet},
    message::{Prefix, lineage::RecoveredVotes},
};
use alloc::collections::BTreeMap;
use copies::CopyDetector;
use divergence::{Checkpoints, Digests};

/// The evidence that this member keeps to detect copied data directories, forked logs and diverged states.
#[derive(Clone, Debug)]
pub(crate) struct PeerEvidence {
    copy_detector: CopyDetector,
    checkpoints: Checkpoints,
    digests: Digests,
    /// The peers whose log differs from this member's, each with a prefix of this member's log that the peer
    /// contradicts.
    forks: BTreeMap<NodeId, Prefix>,
    /// The peers in `forks` that were accepted voters when the fork was found.
    forked_voters: NodeSet,
    /// The links on which the disk of a member was rejected as an old copy.
    rejected_copies: NodeSet,
    /// The peers in `rejected_copies` that have shown a different log.
    unverified_forks: NodeSet,
    /// For a recognized copy: the peers that are not its voters, and have seen its original later.
    peers_of_original: NodeSet,
    /// The members with a fork of either kind, until they are admitted again. This set outlives the link, because
    /// operators need to see it.
    pub(crate) known_forks: NodeSet,
}

impl Member {
    /// Whether `disk` counts in the quorums of this epoch, as member `id`. The disk of a reader does not.
    fn is_disk_of_voter(&self, id: NodeId, disk: DataDirectoryId) -> bool {
        self.links.voting_disk(id) == Some(disk) && self.voters().contains(id)
    }

    /// Whether the peer on the link counts in the quorums of this epoch, and its `Hello` was accepted.
    #[inline]
    pub(super) fn is_accepted_voter(&self, peer: NodeId) -> bool {
        self.links.is_verified(peer) && self.voters().contains(peer)
    }
}

impl PeerEvidence {
    pub(super) fn new(recovered: RecoveredVotes) -> Self {
        Self {
            copy_detector: CopyDetector::new(recovered),
            checkpoints: Checkpoints::default(),
            digests: Digests::default(),
            forks: BTreeMap::new(),
            forked_voters: NodeSet::EMPTY,
            rejected_copies: NodeSet::EMPTY,
            unverified_forks: NodeSet::EMPTY,
            peers_of_original: NodeSet::EMPTY,
            known_forks: NodeSet::EMPTY,
        }
    }

    pub(super) fn has_fork_with(&self, peer: NodeId) -> bool {
        self.forks.contains_key(&peer)
    }
}
