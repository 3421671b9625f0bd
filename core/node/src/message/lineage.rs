//! The evidence that distinguishes a restarted data directory from a copy of it. `replica/identity/copies.rs` has the
//! protocol.

use crate::{
    copies::DirectoryState,
    ids::{DataDirectoryId, Incarnation, Index, NodeId, View},
    quorum::MEMBERS_MAX,
};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// How many of its starts a data directory remembers.
pub(crate) const STARTS_MAX: usize = 64;

/// One start of a process on a data directory. Two copies of the directory count the same incarnations, but generate
/// different random tokens.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Start {
    pub incarnation: Incarnation,
    pub token: u32,
}

/// What a peer remembers about a data directory: the latest start that the peer has seen, and lower bounds of the votes
/// that were durable in the directory by then.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Sighting {
    pub node: NodeId,
    pub disk: DataDirectoryId,
    pub start: Start,
    pub promised: View,
    pub accepted: Index,
}

/// What a data directory records about its own starts, and about those of its peers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Lineage {
    /// The tokens of the latest starts, newest first.
    pub tokens: Vec<u32>,
    /// What this member has seen of its peers. There is at most one sighting for each member id. A directory has a
    /// sighting of itself if it was a recognized copy, with the promise that it made when it was confirmed.
    pub sightings: Vec<Sighting>,
}

/// The votes that a process found in its data directory when it started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RecoveredVotes {
    pub promised: View,
    /// The last index that the log holds, or reports as possibly lost.
    pub last: Index,
}

/// What a member tells a peer that runs on a copy of its data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CopyReply {
    /// From the query.
    pub asker: Start,
    /// The data directory and the start of the sender.
    pub disk: DataDirectoryId,
    pub start: Start,
    pub promised: View,
    pub state: DirectoryState,
}

/// How a process contradicts a peer's sighting of its data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Conflict {
    /// The data directory has been started again since this process started. So this process runs on an old copy, or on
    /// an original that a clone has overtaken.
    Superseded,
    /// The process lacks the start or the votes that the peer has seen.
    OldCopy,
}

impl Lineage {
    pub(crate) fn record_start(&mut self, token: u32) {
        self.tokens.insert(0, token);
        self.tokens.truncate(STARTS_MAX);
    }

    pub(crate) fn start(&self, incarnation: Incarnation) -> Start {
        Start { incarnation, token: self.tokens.first().copied().unwrap_or_default() }
    }

    pub(crate) fn sighting(&self, node: NodeId, disk: DataDirectoryId) -> Option<&Sighting> {
        self.sightings.iter().find(|sighting| (sighting.node, sighting.disk) == (node, disk))
    }

    /// Merges `new` into the stored sighting of its member, and returns whether the stored sighting has changed. If the
    /// list is full, the sightings for which `is_voter` is false are dropped first.
    pub(crate) fn record_sighting(&mut self, mut new: Sighting, is_voter: impl Fn(&Sighting) -> bool) -> bool {
        let Some(old) = self.sightings.iter_mut().find(|sighting| sighting.node == new.node) else {
            if self.sightings.len() >= MEMBERS_MAX {
                self.sightings.retain(is_voter);
            }
            self.sightings.push(new);
            return true;
        };
        if old.disk == new.disk {
            new.promised = new.promised.max(old.promised);
            new.accepted = new.accepted.max(old.accepted);
        }
        core::mem::replace(old, new) != new
    }

    pub(crate) fn forget_sighting(&mut self, node: NodeId) {
        self.sightings.retain(|sighting| sighting.node != node);
    }

    /// Whether a peer's `sighting` of this directory precedes its confirmation as a copy.
    pub(crate) fn has_replaced(&self, sighting: &Sighting) -> bool {
        self.sighting(sighting.node, sighting.disk).is_some_and(|confirmed| sighting.promised < confirmed.promised)
    }

    /// Checks whether the process with this lineage, `incarnation` and `votes` contradicts a peer's `sighting`. The
    /// token of a start that is too old for `tokens` cannot be compared, so it proves nothing.
    pub(crate) fn conflict(
        &self,
        incarnation: Incarnation,
        votes: RecoveredVotes,
        sighting: &Sighting,
    ) -> Option<Conflict> {
        if self.has_replaced(sighting) {
            return None;
        }
        let Some(age) = incarnation.0.checked_sub(sighting.start.incarnation.0) else {
            return Some(Conflict::Superseded);
        };
        let token = usize::try_from(age).ok().and_then(|age| self.tokens.get(age));
        let lacks_start = token.is_some_and(|token| *token != sighting.start.token);
        let lacks_votes = votes.promised < sighting.promised || votes.last < sighting.accepted;
        (lacks_start || age > 0 && lacks_votes).then_some(Conflict::OldCopy)
    }
}

impl RecoveredVotes {
    /// The votes of a new data directory.
    pub const NONE: Self = Self { promised: View::ZERO, last: Index::ZERO };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_start_or_vote_proves_an_old_copy() {
        let mut lineage = Lineage::default();
        (1..=100).for_each(|token| lineage.record_start(token));
        let node = NodeId(1);
        let old_copy = Some(Conflict::OldCopy);
        for (incarnation, token, round, accepted, last, expected) in [
            (100, 100, 9, 9, 5, None),
            (99, 99, 5, 5, 5, None),
            (101, 101, 0, 0, 5, Some(Conflict::Superseded)),
            (100, 0, 0, 0, 5, old_copy),
            (37, 0, 0, 0, 5, old_copy),
            (36, 0, 0, 0, 5, None),
            (36, 0, 0, 6, 5, old_copy),
            (99, 99, 5, 6, u64::MAX, None),
            (99, 99, 6, 0, u64::MAX, old_copy),
        ] {
            let start = Start { incarnation: Incarnation(incarnation), token };
            let promised = View { round, node };
            let accepted = Index(accepted);
            let sighting = Sighting { node, disk: DataDirectoryId(1), start, promised, accepted };
            let votes = RecoveredVotes { promised: View { round: 5, node }, last: Index(last) };
            assert_eq!(lineage.conflict(Incarnation(100), votes, &sighting), expected, "{sighting:?}");
        }
    }
}
