//! Checks when a member may become a candidate, and when a candidate may become the leader.

use super::{EpochRange, Process, PropertyViolation};
use crate::oracle::Oracle::{Epoch, Leadership};
use iosdb_core::{Index, NodeEvent, NodeId, NodeSet, Output, StepDown, Time, View, message::PeerMessage};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct CandidateChecks {
    /// The latest pre-vote, unless the member has promised a view since.
    pre_vote: Option<PreVote>,
    /// The time of the latest step in which the member may campaign without a pre-vote: the leader of the promised view
    /// has transferred leadership to it, or the member is the leader and moves to a higher view.
    pre_vote_exempt_at: Option<Time>,
    /// The view that a confirmed copy is about to promise. It is the member's own, but nobody campaigns for it.
    promise_of_copy: Option<View>,
    /// For each peer: the index below which the parts of its promise for the current view have arrived without a gap.
    promise_received_below: BTreeMap<NodeId, Index>,
    /// The peers whose whole promise has arrived.
    complete_promises: NodeSet,
}

#[derive(Debug)]
struct PreVote {
    view: View,
    replied: NodeSet,
    /// The members that have replied that they have no live leader either.
    missing_leader: NodeSet,
}

impl CandidateChecks {
    pub(super) fn on_message(&mut self, process: &Process, from: NodeId, message: &PeerMessage) {
        match *message {
            PeerMessage::PreVoteReply { view, missing_leader, .. } => {
                if let Some(pre_vote) = self.pre_vote.as_mut().filter(|pre_vote| pre_vote.view == view) {
                    pre_vote.replied.insert(from);
                    if missing_leader {
                        pre_vote.missing_leader.insert(from);
                    }
                }
            }
            PeerMessage::Transfer { view } if view == process.promised => self.pre_vote_exempt_at = Some(process.now),
            PeerMessage::Promise(ref promise) if promise.view == process.promised => {
                let covered = self.promise_received_below.entry(from).or_default();
                if promise.from <= process.commit_index.next().max(*covered) {
                    *covered = promise.to.max(*covered);
                    if promise.to >= promise.end {
                        self.complete_promises.insert(from);
                    }
                }
            }
            _ => {}
        }
    }

    #[inline]
    pub(super) fn on_output(
        &mut self,
        process: &Process,
        output: &Output,
        epoch: &EpochRange,
    ) -> Result<(), PropertyViolation> {
        let Output::Event(node_event) = output else { return Ok(()) };
        let Process { node, now, promised, commit_index, .. } = *process;
        match *node_event {
            NodeEvent::PreVoteStarted { view } => {
                let only_self = NodeSet::only(node);
                self.pre_vote = Some(PreVote { view, replied: only_self, missing_leader: only_self });
            }
            NodeEvent::SteppedDown { reason: StepDown::Renewed, .. } => self.pre_vote_exempt_at = Some(now),
            NodeEvent::CopyConfirmed { view, .. } => self.promise_of_copy = Some(view),
            NodeEvent::Promised { view } => {
                let Self { pre_vote, pre_vote_exempt_at: exempt_at, promise_of_copy, .. } = std::mem::take(self);
                let is_candidacy =
                    view.node == node && view != View::first_of(view.epoch()) && promise_of_copy != Some(view);
                let has_won = pre_vote.is_some_and(|PreVote { replied, missing_leader, .. }| {
                    epoch.quorums.is_phase1_quorum(missing_leader) && epoch.quorums.is_phase2_quorum(replied)
                });
                process.require(!is_candidacy || has_won || exempt_at == Some(now), Leadership, || {
                    format!("campaigns for {view} without a won pre-vote, or a handover of {promised}")
                })?;
            }
            NodeEvent::Candidate { view } => process.require(commit_index.next() >= epoch.first, Epoch, || {
                format!("campaigns for {view} with commit index {commit_index}; its epoch begins at {}", epoch.first)
            })?,
            NodeEvent::Leading { view, .. } => {
                let complete = self.complete_promises.with(node);
                process.require(view == promised && epoch.quorums.is_phase1_quorum(complete), Leadership, || {
                    format!("leads {view}, but has whole promises of {promised} only from {complete}")
                })?;
            }
            _ => {}
        }
        Ok(())
    }
}
