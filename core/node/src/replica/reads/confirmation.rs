//! The rules by which a leader confirms a read index. Only this file can make a [`Confirmed`], and the leader answers
//! neither a client nor a follower without one.

use super::lease::LeaderLease;
use crate::{
    ids::{Index, NodeSet},
    interface::NodeEvent,
    options::Delegate,
    paxos::Leadership,
    replica::{leader::Leader, member::Member, step_context::StepContext},
};

/// A read index that misses no commit from before the read's arrival.
#[derive(Clone, Copy, Debug)]
pub(super) struct Confirmed(Index);

impl Confirmed {
    pub(super) fn index(self) -> Index {
        self.0
    }
}

/// A read index that a leader has noted after recovering. It still needs the proof that no later leader exists.
#[derive(Clone, Copy, Debug)]
pub(super) struct NotedIndex(Index);

impl NotedIndex {
    pub(super) fn get(self) -> Index {
        self.0
    }
}

/// The index that a read arriving now must see.
pub(super) fn record_read_index(member: &Member, leader: &Leadership<Leader>) -> NotedIndex {
    let index = match member.options.delegate {
        Delegate::None => member.commit_index(),
        Delegate::Rotate(_) | Delegate::Forwarder => leader.next_index().minus(1),
    };
    let covers_commits = leader.covers_commits(index, member.commit_index());
    assert!(covers_commits, "covers_recovered, next_not_counted, next_not_delegated: a read misses no commit");
    assert!(member.may_vote(), "epoch_not_over: a read is confirmed in its epoch");
    NotedIndex(index)
}

/// The `followers` have shown that they had promised no higher view at some time after the read's arrival.
pub(super) fn confirm_leader_read(member: &Member, index: NotedIndex, followers: NodeSet) -> Option<Confirmed> {
    is_quorum_with_leader(member, followers).then_some(Confirmed(index.get()))
}

/// Whether this leader and its `followers` contain a phase 2 quorum.
pub(super) fn is_quorum_with_leader(member: &Member, followers: NodeSet) -> bool {
    member.quorums().has_phase2_quorum(followers.with(member.id))
}

/// Confirms a read that arrives now, if the leader holds a [lease](super::lease).
pub(super) fn confirm_lease_read(
    context: &mut StepContext,
    member: &Member,
    leader: &Leadership<Leader>,
    held: &LeaderLease,
) -> Option<Confirmed> {
    let lease = member.paxos.configuration().lease()?;
    let expiry = held.since().filter(|_| member.paxos.has_recovered() && member.may_vote())? + lease.safe_duration();
    if context.now >= expiry {
        context.emit_event(NodeEvent::LeaseExpired { at: expiry });
        return None;
    }
    let index = record_read_index(member, leader).get();
    context.emit_event(NodeEvent::LeaseRead { index });
    Some(Confirmed(index))
}
