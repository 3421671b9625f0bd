//! Automatic replacement, as with `replace = "auto"`: a member joins with an empty disk, and itself requests the vote
//! of its lost disk. It must not request the vote too early, and must not vote without having requested it. If its
//! machine is healed, it must get the vote without any operator.

use super::{Fault, Occurrence};
use crate::{
    coverage::sometimes,
    oracle::Oracle,
    scenario::{Action, Target, faults::AutoReplace},
    world::{World, client::SimClient, trace_event::FaultText},
};
use iosdb_core::{Edit, Nanos, NodeId, NodeSet, Time, message::VoteRequest};

/// The state of a member with a new disk that waits for its vote.
#[derive(Debug)]
pub struct NewDisk {
    replace_after: Nanos,
    /// When the member's process started, on the clock of its machine.
    started_at: Time,
    has_requested: bool,
}

impl NewDisk {
    /// Restarts the wait, because each new process has to wait for the whole of `replace_after`. Returns that duration.
    pub fn begin_wait(&mut self, local_time: Time) -> Nanos {
        self.started_at = local_time;
        self.replace_after
    }
}

impl Fault for AutoReplace {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let node = occurrence.node();
        if !world.try_allow_automatic_replacement(node) || !world.join_with_empty_disk(node) {
            return false;
        }
        let new_disk = NewDisk { replace_after: self.after, started_at: Time::ZERO, has_requested: false };
        world.processes[usize::from(node.0)].new_disk = Some(new_disk);
        true
    }
}

impl World {
    /// Returns whether member `id` may lose its disk permanently. If `target` is a role such as `leader`, the scenario
    /// could not exclude the member from the stable members in advance, so this function tries to exclude it now.
    pub(super) fn try_allow_disk_loss(&mut self, target: Target, id: NodeId) -> bool {
        let is_bootstrapped = self.is_bootstrapped();
        self.budget.may_wipe(id, is_bootstrapped)
            || target != Target::Node(id) && is_bootstrapped && self.budget.try_make_unstable(id)
    }

    /// Returns whether rule 4 of the fault budget lets member `id` lose its disk, and suspends the member if that is
    /// necessary.
    fn try_allow_automatic_replacement(&mut self, id: NodeId) -> bool {
        let others = self.budget.stable_members().without(id);
        let knows_another = |client: &SimClient| client.members.iter().any(|member| others.contains(*member));
        let is_bootstrapped = self.is_bootstrapped_at(others);
        self.budget.may_wipe(id, is_bootstrapped)
            || is_bootstrapped && self.clients.iter().all(knows_another) && self.budget.try_suspend(id)
    }

    pub(in crate::world) fn check_vote_request(&mut self, id: NodeId, request: VoteRequest) {
        let now = self.now();
        let process = &mut self.processes[usize::from(id.0)];
        let local_time = process.clock.local_time_at(now);
        match process.new_disk.as_mut().filter(|new_disk| local_time >= new_disk.started_at + new_disk.replace_after) {
            _ if request != VoteRequest::Replace => {}
            None => self.report_violation(Oracle::Change, format!("{id} asks too early for the vote of its old disk")),
            Some(NewDisk { has_requested: true, .. }) => {}
            Some(NewDisk { has_requested, .. }) => {
                *has_requested = true;
                process.has_requested_vote = true;
                self.trace_member_fault(id, || FaultText {
                    label: "asks for the vote",
                    trace: "asks for the vote of its old disk".into(),
                    explanation: format!(
                        "{id} asks to vote in place of its lost disk, because that disk has been \
                                        silent for long enough."
                    ),
                });
            }
        }
    }

    /// Tells the oracles which changes a leader may make by itself when it wakes.
    pub(in crate::world) fn allow_automatic_replacements(&mut self, leader: NodeId) {
        let requesters = self.processes.iter().filter(|process| process.has_requested_vote);
        let requesters: NodeSet = requesters.map(|process| process.id).collect();
        if requesters.is_empty() {
            return;
        }
        let process = &self.processes[usize::from(leader.0)];
        let Some(membership) = process.led_view.and(process.node.as_ref()).map(|node| node.membership()) else {
            return;
        };
        for id in requesters.iter().filter(|id| membership.learners.contains_key(id)) {
            if let Ok(Some(change)) = membership.edited(&Edit { replace: NodeSet::only(id), ..Edit::default() }) {
                self.allow_change(leader, &change);
            }
        }
    }

    pub(in crate::world) fn check_new_vote(&mut self, id: NodeId) {
        let process = &mut self.processes[usize::from(id.0)];
        let votes = process.node.as_ref().is_some_and(|node| node.votes());
        let Some(NewDisk { has_requested, .. }) = process.new_disk.take_if(|_| votes) else { return };
        sometimes!(self.outcome, ReplacedAutomatically, has_requested);
        let mut actions = self.scenario.plan.iter().map(|line| &line.action);
        if !has_requested && !actions.any(|action| matches!(action, Action::Replace(_) | Action::Members(_))) {
            self.report_violation(Oracle::Change, format!("{id} gets the vote of its old disk, but nobody has asked"));
        }
    }
}
