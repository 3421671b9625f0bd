//! What the ghost knows to be durable on the disk of one member.

use super::{Ghost, messages::VIEW_MAX};
use iosdb_core::{Index, NodeId, View, journal::Fact};

/// The synced contents of a disk, which no crash may lose.
#[derive(Clone, Debug)]
pub struct DurableLog {
    pub promised: View,
    /// A snapshot or a commit record covers everything up to this index.
    pub commit_index: Index,
    /// The newest record of each later index, in the order of the indexes.
    pub tail: Vec<Fact>,
}

impl Ghost {
    /// `None` until the disk records that it belongs to a running cluster.
    pub fn durable_log(&self, node: NodeId) -> Option<DurableLog> {
        let member = &self.members[usize::from(node.0)];
        if !member.is_bootstrapped {
            return None;
        }
        let commit_index = member.snapshot.max(member.recorded_commit_index);
        let mut tail = Vec::new();
        for index in (commit_index.next().0..=self.log.last().0).map(Index) {
            if let Some(digest) = member.committed(index) {
                tail.push(Fact::Committed { index, digest });
            } else if let Some((view, digest)) = self.log.highest_acceptance(node, index, VIEW_MAX) {
                tail.push(Fact::Accepted { view, index, digest });
            }
        }
        Some(DurableLog { promised: member.promised, commit_index, tail })
    }
}
