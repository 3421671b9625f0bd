//! Detects the coverage points listed in [`crate::coverage`], and records that the run has reached them.

use super::{World, driver::FIRST_SEGMENT_OP, process::Process};
use crate::{
    coverage::{CoveragePoint, sometimes},
    oracles::availability::has_lost_state,
};
use iosdb_core::{
    Batch, DiskAction, FileId, Index, Lease, NodeEvent, NodeId, NodeSet, View,
    journal::Fact,
    message::{ClientResponse, PeerMessage, Rejection, ReportedRole, Status},
};

impl World {
    /// Records the coverage points that a node's event reveals. Called before the ghost and the world record the event.
    pub(super) fn cover_node_event(&mut self, id: NodeId, node_event: &NodeEvent) {
        match node_event {
            NodeEvent::Leading { recovered, .. } => self.cover_new_leader(id, *recovered),
            NodeEvent::Proposed { index, recovered: false, .. } => {
                let is_window_full = index.0 - self.applied(id).0.min(index.0) >= self.scenario.cluster.window;
                sometimes!(self.outcome, WindowFull, is_window_full);
            }
            NodeEvent::Proposed { digest, recovered: true, .. } => {
                sometimes!(self.outcome, HoleFilled, *digest == Batch::noop().digest());
            }
            NodeEvent::Repaired { .. } => {
                sometimes!(self.outcome, LeaderRepaired, self.processes[usize::from(id.0)].led_view.is_some());
            }
            NodeEvent::Opened { unknown, loss, .. } => {
                sometimes!(self.outcome, CorruptAndIncompleteLog, *unknown > 0 && *loss)
            }
            NodeEvent::LastRoundDamaged(round) => sometimes!(self.outcome, RecordRestored, round.restored > 0),
            NodeEvent::SteppedDown { reason, .. } => self.outcome.coverage.record_variant(reason),
            NodeEvent::Committed { index, learned: cause, .. } => {
                self.outcome.coverage.record_variant(cause);
                // If everything before this index is executed but the index itself is not, the node has deferred
                // executing it.
                sometimes!(self.outcome, ExecutionDeferred, self.applied(id).next() == *index);
            }
            NodeEvent::Ignored(reason) => self.outcome.coverage.record_variant(reason),
            NodeEvent::LimitReached(limit) => self.on_limit_reached(*limit),
            NodeEvent::Entered { .. } => {
                let node = self.processes[usize::from(id.0)].node.as_ref();
                let votes = node.is_some_and(|node| node.status().role != ReportedRole::Learner);
                sometimes!(self.outcome, NewDiskVotes, votes && self.has_joined(id));
                let initial = self.scenario.cluster.initial_members();
                sometimes!(
                    self.outcome,
                    MembersChanged,
                    node.is_some_and(|node| node.configuration().members() != initial)
                );
                let mut statuses = self.processes.iter().filter_map(|process| Some(process.node.as_ref()?.status()));
                let is_repairing =
                    |status: Status| status.log_incomplete || status.unreadable_entries > 0 || has_lost_state(&status);
                sometimes!(self.outcome, ChangeDuringRepair, statuses.any(is_repairing));
            }
            _ => {}
        }
    }

    /// Called when a member becomes the leader.
    fn cover_new_leader(&mut self, id: NodeId, last_recovered: Index) {
        let is_rival = |other: &Process| other.id != id && other.serves_clients() && other.led_view.is_some();
        sometimes!(self.outcome, TwoLeaders, self.processes.iter().any(is_rival));
        let applied = self.applied(id);
        sometimes!(self.outcome, LeaderBehind, applied < self.ghost().chosen_prefix());
        sometimes!(self.outcome, LongRecovery, last_recovered > applied.next());
        if let Some(Lease { duration, .. }) = self.scenario.cluster.lease {
            let now = self.now();
            let is_unreachable_old_leader = |old: &Process| {
                let handed_over_recently = old.handed_over_at.is_some_and(|at| now < at + duration);
                handed_over_recently && old.id != id && (old.paused || self.network.is_blocked(id.0, old.id.0))
            };
            sometimes!(
                self.outcome,
                TransferFromUnreachableLeader,
                self.processes.iter().any(is_unreachable_old_leader)
            );
        }
    }

    /// Called when a member receives an `Accept` or `Accepted`.
    pub(super) fn cover_late_message(&mut self, id: NodeId, view: View, index: Index) {
        if self.is_in_scenario_cluster(id) && view < self.ghost().promised(id) {
            sometimes!(self.outcome, LateAfterThreeViews, self.ghost().is_late_after_three_views(view, index));
        }
    }

    /// Called just before a member is asked to hand over its leadership.
    pub(super) fn cover_transfer_command(&mut self, id: NodeId, to: Option<NodeId>) {
        let Process { led_view: Some(_), node: Some(node), .. } = &self.processes[usize::from(id.0)] else { return };
        let status = node.status();
        let can_accept = |other: &&Process| {
            let is_connected = !self.network.is_blocked(id.0, other.id.0) && !self.network.is_blocked(other.id.0, id.0);
            other.is_running() && !other.paused && !other.impairment.is_disk_blocked && (is_connected || other.id == id)
        };
        let acceptors: NodeSet = self.processes.iter().filter(can_accept).map(|process| process.id).collect();
        let configuration = node.configuration();
        let is_stuck = status.last_index > status.commit_index && !configuration.quorums().has_phase2_quorum(acceptors);
        sometimes!(self.outcome, TransferWithoutQuorum, is_stuck);
        let epoch = node.epoch();
        let successor = to.and_then(|to| self.processes[usize::from(to.0)].node.as_ref());
        sometimes!(self.outcome, TransferToStateless, successor.is_some_and(|node| has_lost_state(&node.status())));
        sometimes!(self.outcome, TransferDuringChange, self.ghost().last_epoch() > epoch);
    }

    /// Called when a leader asks its successor to take over.
    pub(super) fn cover_transfer(&mut self, id: NodeId, to: NodeSet) {
        self.processes[usize::from(id.0)].handed_over_at = Some(self.now());
        for successor in to.iter() {
            let Some(node) = &self.processes[usize::from(successor.0)].node else { continue };
            sometimes!(self.outcome, TransferToIncomplete, node.status().log_incomplete);
        }
    }

    pub fn applied(&self, id: NodeId) -> Index {
        self.processes[usize::from(id.0)].node.as_ref().map_or(Index::ZERO, |node| node.applied())
    }

    /// Called just before a process dies.
    pub(super) fn cover_death(&mut self, id: NodeId) {
        if !self.processes[usize::from(id.0)].serves_clients() {
            return;
        }
        let is_leader_behind =
            self.processes[usize::from(id.0)].led_view.is_some() && self.applied(id) < self.ghost().chosen_prefix();
        sometimes!(self.outcome, LeaderDiesBeforeExecuting, is_leader_behind);
        for (op, action) in self.processes[usize::from(id.0)].disk.in_flight() {
            let point = match (action, action.file()) {
                (DiskAction::Create { .. }, FileId::Segment(_)) if op == FIRST_SEGMENT_OP => {
                    CoveragePoint::DiesDuringStartup
                }
                (DiskAction::Create { .. }, FileId::Segment(_)) => CoveragePoint::DiesInSegmentCreation,
                (DiskAction::Reuse { .. }, _) => CoveragePoint::DiesInSegmentReuse,
                (DiskAction::Create { .. } | DiskAction::Write { .. }, FileId::Snapshot(_)) => {
                    CoveragePoint::DiesInSnapshot
                }
                (DiskAction::Write { .. }, FileId::Segment(_)) => CoveragePoint::DiesInGroupCommit,
                (DiskAction::Write { .. }, FileId::Identity) => CoveragePoint::DiesInIdentityWrite,
                (DiskAction::Remove { .. }, _) => CoveragePoint::DiesInSegmentRemoval,
                _ => continue,
            };
            self.outcome.coverage.insert(point);
        }
        let others_run = self.processes.iter().any(|process| process.id != id && process.is_running());
        sometimes!(self.outcome, AllMembersDown, !others_run && self.processes.len() > 1);
    }

    /// Called just before a paused node resumes.
    pub(super) fn cover_resume(&mut self, id: NodeId) {
        let view = self.processes[usize::from(id.0)].led_view;
        let leads_higher_view = |other: &Process| other.is_running() && other.led_view > view;
        sometimes!(self.outcome, DeposedLeaderResumes, view.is_some() && self.processes.iter().any(leads_higher_view));
    }

    /// Records the coverage point for a leader whose faults may continue. Called just before the liveness phase, which
    /// ends the faults of only some members: the *stable members*.
    pub(super) fn cover_healing(&mut self) {
        let stable = self.budget.stable_members();
        let is_unstable_leader =
            |process: &Process| process.is_running() && process.led_view.is_some() && !stable.contains(process.id);
        sometimes!(self.outcome, LeaderNotStableMember, self.processes.iter().any(is_unstable_leader));
    }

    /// Called just before a fact in a member's journal, such as an acceptance, becomes durable.
    pub(super) fn cover_durable(&mut self, id: NodeId, fact: &Fact) {
        if let Fact::Accepted { view, index, digest } = *fact
            && self.is_in_scenario_cluster(id)
            && !self.outcome.coverage.contains(CoveragePoint::Overwritten)
        {
            sometimes!(self.outcome, Overwritten, self.ghost().has_accepted_other_batch(id, view, index, digest));
        }
    }

    /// Called when a member sends a message to another member.
    pub(super) fn cover_message(&mut self, message: &PeerMessage) {
        let coverage = &mut self.outcome.coverage;
        coverage.record_variant(message);
        match message {
            PeerMessage::Refused { reason, .. } => coverage.record_variant(reason),
            PeerMessage::Forwarded { outcome, .. } => coverage.record_variant(outcome),
            _ => {}
        }
    }

    /// Called when a node responds to a client.
    pub(super) fn cover_response(&mut self, response: &ClientResponse) {
        self.outcome.coverage.record_variant(response);
        if let ClientResponse::Rejected { rejection, .. } = response {
            self.outcome.coverage.record_variant(rejection);
            sometimes!(self.outcome, RejectedWithoutLeader, matches!(rejection, Rejection::NotLeader { leader: None }));
        }
    }
}
