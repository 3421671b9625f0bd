//! The rules by which a leader confirms a read index. Only this file can create a [`ConfirmedIndex`], and without one
//! the leader serves no read to a client and sends no read index to a follower.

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
pub(super) struct ConfirmedIndex(Index);

impl ConfirmedIndex {
    pub(super) fn index(self) -> Index {
        self.0
    }
}

/// A read index that a leader has recorded after recovering. It still needs the proof that no later leader exists.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordedIndex(Index);

impl RecordedIndex {
    pub(super) fn get(self) -> Index {
        self.0
    }
}

/// The index that a read arriving now must see.
pub(super) fn record_read_index(member: &Member, leader: &Leadership<Leader>) -> RecordedIndex {
    let index = match member.options.delegate {
        Delegate::None => member.commit_index(),
        Delegate::Rotate(_) | Delegate::Forwarder => leader.next_index().minus(1),
    };
    let covers_commits = leader.covers_all_commits(index, member.commit_index());
    assert!(covers_commits, "covers_recovered, next_not_counted, next_not_delegated: a read misses no commit");
    assert!(member.may_vote(), "epoch_not_over: a read is confirmed in its epoch");
    RecordedIndex(index)
}

/// Confirms `index` if the leader and its `followers` contain a phase 2 quorum. Each of the followers has shown that,
/// at some time after the read's arrival, it had promised no higher view.
pub(super) fn confirm_leader_read(member: &Member, index: RecordedIndex, followers: NodeSet) -> Option<ConfirmedIndex> {
    is_quorum_with_leader(member, followers).then_some(ConfirmedIndex(index.get()))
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
    held_lease: &LeaderLease,
) -> Option<ConfirmedIndex> {
    let lease = member.paxos.configuration().lease()?;
    let expiry =
        held_lease.since().filter(|_| member.paxos.has_recovered() && member.may_vote())? + lease.safe_duration();
    if context.now >= expiry {
        context.emit_event(NodeEvent::LeaseExpired { at: expiry });
        return None;
    }
    let index = record_read_index(member, leader).get();
    context.emit_event(NodeEvent::LeaseRead { index });
    Some(ConfirmedIndex(index))
}
