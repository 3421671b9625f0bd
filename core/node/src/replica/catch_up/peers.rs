//! The peers from which a member may fetch batches or a snapshot, and the order in which it tries them.

use crate::{
    ids::{NodeId, NodeSet},
    replica::member::Member,
};

/// The peers from which this member may fetch committed entries or a snapshot.
pub(super) fn fetch_sources(member: &Member) -> NodeSet {
    // If this replica is behind, all voters that it knows may have been replaced. It then mistakes the current voters
    // for learners, so it must try learners too.
    let may_be_behind = !member.votes() || member.epochs.latest_view.epoch() > member.paxos.epoch();
    let voters = member.links.verified();
    if may_be_behind || voters.is_empty() {
        return member.links.peers_with_valid_hello();
    }
    let needed = if member.paxos.has_lost_state() {
        member.paxos.lowest_replacing_index()
    } else {
        member.commit_index().next()
    };
    let has_needed = |id: &NodeId| member.peers.commit_index(*id) >= needed;
    voters.union(member.links.learner_ids().iter().filter(has_needed).collect())
}

/// The next member of `peers` after `last`, wrapping around at the end.
pub(super) fn next_peer_after(peers: NodeSet, last: Option<NodeId>) -> Option<NodeId> {
    peers.iter().find(|node| last.is_none_or(|last| *node > last)).or_else(|| peers.iter().next())
}

/// The number of steps from `node` forward to `me` in the ring of ids.
pub(crate) fn ring_distance(me: NodeId, node: NodeId) -> u8 {
    (me.0 + NodeId::LIMIT - node.0) % NodeId::LIMIT
}

/// The position of `node` in this member's traversal of the ring. A voter tries readers last, because they may be far
/// away or slow.
pub(super) fn ring_rank(member: &Member, node: NodeId) -> u8 {
    let is_last = member.quorums().readers().contains(node) && member.voters().contains(member.id);
    ring_distance(member.id, node) + if is_last { NodeId::LIMIT } else { 0 }
}
