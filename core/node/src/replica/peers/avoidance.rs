//! Leaves peers out of a choice for a while, because they were slow.

use crate::{ids::NodeId, time::Time};
use alloc::collections::BTreeMap;

/// The peers that are avoided for one purpose. Each purpose has its own, because a peer with a slow disk may still be
/// the best source of batches.
#[derive(Clone, Debug, Default)]
pub(crate) struct AvoidedPeers {
    until: BTreeMap<NodeId, Time>,
}

impl AvoidedPeers {
    pub(crate) fn avoid(&mut self, peer: NodeId, until: Time) {
        self.until.insert(peer, until);
    }

    pub(crate) fn contains(&self, peer: NodeId, now: Time) -> bool {
        self.until.get(&peer).is_some_and(|until| now < *until)
    }

    pub(crate) fn clear(&mut self) {
        self.until.clear();
    }
}
