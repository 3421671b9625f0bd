//! Whether a member is able to lead, and whether it would first need a long time to catch up.

use super::failures::is_disk_stalled;
use crate::{
    ids::{Index, NodeId},
    limits::Limits,
    replica::{catch_up::CatchUp, leader::Leader, member::Member, step_context::StepContext},
};

/// Whether this member can lead. A candidate needs a working disk to make its view durable, and the state to execute
/// batches. A reader never leads.
pub(super) fn can_lead(context: &StepContext, member: &Member, catch_up: &CatchUp) -> bool {
    !is_disk_stalled(context, member, catch_up)
        && member.paxos.may_campaign()
        && member.may_vote()
        && member.voters().contains(member.id)
}

/// Whether a peer with this commit index is far behind this member: to catch up, it needs a snapshot, or more entries
/// than one `Promise` message carries.
pub(super) fn is_far_ahead_of(member: &Member, commit_index: Index) -> bool {
    let Limits { promise_entries, promise_bytes, .. } = member.options.limits;
    let own_commit_index = member.commit_index();
    let bytes = |index| Some(member.log().committed(Index(index).next())?.bytes().len());
    commit_index < own_commit_index.minus(promise_entries as u64).max(member.log().base())
        || (commit_index.0..own_commit_index.0)
            .map(bytes)
            .sum::<Option<usize>>()
            .is_none_or(|bytes| bytes > promise_bytes)
}

/// Whether `node` is so far behind that, if it took over, the cluster would have no leader for a long time while it
/// catches up.
pub(crate) fn is_far_behind(member: &Member, leader: &Leader, node: NodeId) -> bool {
    let index = leader.acks.get(&node).filter(|ack| !ack.lacks_state).map(|ack| ack.reported_commit_index);
    index.is_some_and(|index| leader.oldest_commit_index_sample() > Some(index) && is_far_ahead_of(member, index))
}
