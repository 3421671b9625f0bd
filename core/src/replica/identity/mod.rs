//! Which disk is at the other end of a link, and whether its votes, its log and its state can be trusted.
//!
//! Paxos assumes that a member is one disk that forgets nothing unnoticed. [`links`] admits only such peers, and
//! [`Witness`] keeps the evidence against the others. The handlers may refuse a peer, put this member's own log in
//! doubt, or stop the member.

pub(super) mod copies;
mod divergence;
mod forks;
pub(super) mod links;

use crate::{
    ids::{Index, NodeId, NodeSet},
    message::{Prefix, lineage::RecoveredVotes},
};
use alloc::collections::BTreeMap;
use copies::Copies;
use divergence::Checkpoints;

#[derive(Clone, Debug)]
pub(crate) struct Witness {
    copies: Copies,
    checkpoints: Checkpoints,
    /// The links to peers with another log, each with a prefix of this log that the peer contradicts.
    forks: BTreeMap<NodeId, Prefix>,
    /// The same for peers that are not admitted.
    unverified_forks: NodeSet,
    /// Both kinds, until the peer is admitted again. Operators need them after the link has gone.
    pub(crate) known_forks: NodeSet,
}

impl Witness {
    pub(super) fn new(recovered: RecoveredVotes) -> Self {
        let (forks, unverified_forks, known_forks, checkpoints) = Default::default();
        Self { copies: Copies::new(recovered), checkpoints, forks, unverified_forks, known_forks }
    }

    pub(super) fn has_fork_with(&self, peer: NodeId) -> bool {
        self.forks.contains_key(&peer)
    }

    pub(super) fn note_own_acceptance(&mut self, index: Index) {
        self.copies.accepted = self.copies.accepted.max(index);
    }
}
