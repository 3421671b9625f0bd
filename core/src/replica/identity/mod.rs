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
    ids::{Index, NodeId},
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
    /// The same for peers that are not admitted, with the index at which the logs differ.
    unverified_forks: BTreeMap<NodeId, Index>,
}

impl Witness {
    pub(super) fn new(recovered: RecoveredVotes) -> Self {
        let (forks, unverified_forks, checkpoints) = Default::default();
        Self { copies: Copies::new(recovered), checkpoints, forks, unverified_forks }
    }

    pub(super) fn fork_with(&self, peer: NodeId) -> Option<Prefix> {
        self.forks.get(&peer).copied()
    }

    pub(super) fn note_own_acceptance(&mut self, index: Index) {
        self.copies.accepted = self.copies.accepted.max(index);
    }
}
