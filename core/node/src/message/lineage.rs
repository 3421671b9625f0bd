//! The evidence that tells a restart of a disk from a copy of it. `replica/identity/copies.rs` has the protocol.

use crate::{
    ids::{DataDirectoryId, Incarnation, Index, NodeId, View},
    quorum::MEMBERS_MAX,
};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// How many of its starts a disk remembers.
pub(crate) const STARTS_MAX: usize = 64;

/// One start of a process on a disk. Two copies of the disk count the same incarnations, but draw different tokens.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Start {
    pub incarnation: Incarnation,
    pub token: u32,
}

/// The latest start of a disk that a peer has met, and lower bounds of the votes that were durable on it by then.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Sighting {
    pub node: NodeId,
    pub disk: DataDirectoryId,
    pub start: Start,
    pub promised: View,
    pub accepted: Index,
}

/// What a disk knows of its own starts, and of those of its peers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Lineage {
    /// The tokens of the latest starts, newest first.
    pub tokens: Vec<u32>,
    /// At most one for each member id.
    pub sightings: Vec<Sighting>,
}

/// The votes that a process found on its disk when it started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RecoveredVotes {
    pub promised: View,
    /// The last index that the log holds, or reports as possibly lost.
    pub last: Index,
}

/// How a process contradicts a sighting of its disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Conflict {
    /// The disk has started again since. This process is an old copy, or an original that a clone has overtaken.
    Superseded,
    /// The process lacks the start or the votes that were seen.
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
        self.sightings.iter().find(|seen| (seen.node, seen.disk) == (node, disk))
    }

    /// Merges `new` into the sighting of its disk. Returns whether that has changed. If the list is full, a disk for
    /// which `votes` is false makes room.
    pub(crate) fn record_sighting(&mut self, mut new: Sighting, votes: impl Fn(&Sighting) -> bool) -> bool {
        let Some(old) = self.sightings.iter_mut().find(|seen| seen.node == new.node) else {
            if self.sightings.len() >= MEMBERS_MAX {
                self.sightings.retain(votes);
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

    /// Judges the process with this lineage. A start that is too old for the list proves nothing.
    pub(crate) fn conflict(
        &self,
        incarnation: Incarnation,
        votes: RecoveredVotes,
        seen: &Sighting,
    ) -> Option<Conflict> {
        let Some(age) = incarnation.0.checked_sub(seen.start.incarnation.0) else { return Some(Conflict::Superseded) };
        let token = usize::try_from(age).ok().and_then(|age| self.tokens.get(age));
        let lacks_start = token.is_some_and(|token| *token != seen.start.token);
        let lacks_votes = votes.promised < seen.promised || votes.last < seen.accepted;
        (lacks_start || age > 0 && lacks_votes).then_some(Conflict::OldCopy)
    }
}

impl RecoveredVotes {
    /// Those of a new disk.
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
            let seen = Sighting { node, disk: DataDirectoryId(1), start, promised, accepted };
            let votes = RecoveredVotes { promised: View { round: 5, node }, last: Index(last) };
            assert_eq!(lineage.conflict(Incarnation(100), votes, &seen), expected, "{seen:?}");
        }
    }
}
