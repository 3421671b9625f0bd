//! Automatic replacement, as with `replace = "auto"`: an empty disk joins, polls the other members with the real
//! [`Silence`], and asks for the vote itself. If its machine heals, it must get the vote without any operator.

use super::{Fault, Occurrence};
use crate::{
    coverage::sometimes,
    scenario::{Target, faults::AutoReplace},
    world::{
        Phase, World,
        client::SimClient,
        process::Process,
        scheduled::{IncarnationNumber, Scheduled},
        trace_event::FaultText,
    },
};
use iosdb_core::{
    Edit, NodeId, NodeSet, Span,
    message::{Role, Status},
    silence::{Observation, Silence},
};

const POLLS_PER_TIMEOUT: u64 = 4;

/// A disk that waits for its vote.
#[derive(Debug)]
pub struct NewDisk {
    replace_after: Span,
    /// What this incarnation has observed.
    silence: (IncarnationNumber, Silence),
    has_asked: bool,
}

impl Fault for AutoReplace {
    fn begin(&self, world: &mut World, occurrence: Occurrence) -> bool {
        let node = occurrence.node();
        if !world.may_lose_disk(node) || !world.join(node) {
            return false;
        }
        let new_disk = NewDisk { replace_after: self.after, silence: Default::default(), has_asked: false };
        if world.processes[usize::from(node.0)].new_disk.replace(new_disk).is_none() {
            world.poll_for_new_disk(node);
        }
        true
    }
}

impl World {
    /// Whether a member may lose its disk for good. If `word` is a role, the scenario could not leave the member out of
    /// the stable ones, so that happens now.
    pub(super) fn give_up_disk(&mut self, word: Target, id: NodeId) -> bool {
        let is_bootstrapped = self.is_bootstrapped();
        self.budget.may_wipe(id, is_bootstrapped)
            || word != Target::Node(id) && is_bootstrapped && self.budget.give_up(id)
    }

    /// Applies rule 4 of the fault budget.
    fn may_lose_disk(&mut self, id: NodeId) -> bool {
        let others = self.budget.stable_members().without(id);
        let knows_another = |client: &SimClient| client.members.iter().any(|member| others.contains(*member));
        let is_bootstrapped = self.is_bootstrapped_at(others);
        self.budget.may_wipe(id, is_bootstrapped)
            || is_bootstrapped && self.clients.iter().all(knows_another) && self.budget.suspend(id)
    }

    pub(in crate::world) fn poll_for_new_disk(&mut self, id: NodeId) {
        let may_ask = self.phase == Phase::Safety || matches!(self.phase, Phase::Silence(_)) && self.is_healed(id);
        let process = &mut self.processes[usize::from(id.0)];
        let votes = process.node.as_ref().is_some_and(|node| node.votes());
        if let Some(NewDisk { has_asked, .. }) = process.new_disk.take_if(|_| votes || !may_ask) {
            return sometimes!(self.outcome, ReplacedAutomatically, votes && has_asked);
        }
        self.schedule_after(Some(Span(self.timeouts(1).0 / POLLS_PER_TIMEOUT)), Scheduled::NewDiskPoll { node: id });
        let (now, Some(observation)) = (self.now(), self.observe_old_disk(id)) else { return };
        let roster = self.roster_of(Target::Leader).filter(|roster| self.can_poll(id, roster.node));
        let Process { new_disk, incarnation, .. } = &mut self.processes[usize::from(id.0)];
        let NewDisk { replace_after, silence, has_asked } = new_disk.as_mut().expect("only a new disk polls");
        if silence.0 != *incarnation {
            *silence = (*incarnation, Silence::default());
        }
        if let (Ok(()), Some(roster)) = (silence.1.check(observation, now, *replace_after), roster) {
            *has_asked = true;
            self.describe(id, || FaultText {
                label: "asks for the vote",
                trace: "asks for the vote of its old disk".into(),
                story: format!("{id} asks for the vote, because its old disk has been silent long enough."),
            });
            self.request_edit(&roster, &Edit { replace: NodeSet::only(id), ..Edit::default() }, false);
        }
    }

    fn can_poll(&self, from: NodeId, to: NodeId) -> bool {
        [(from, to), (to, from)]
            .iter()
            .all(|(one, other)| !self.processes[usize::from(one.0)].paused && !self.network.is_blocked(one.0, other.0))
    }

    /// `None` unless the new disk runs as a learner, under the id of a member.
    fn observe_old_disk(&self, id: NodeId) -> Option<Observation> {
        let process = &self.processes[usize::from(id.0)];
        let node = process.node.as_ref().filter(|_| !process.paused)?;
        let own = Some(node.status()).filter(|own| own.role == Role::Learner && own.members.contains(&id))?;
        let polled = self.processes.iter().filter(|other| self.can_poll(id, other.id));
        let statuses: Vec<Status> = polled.filter_map(|other| Some(other.node.as_ref()?.status())).collect();
        Some(Observation::of(&own, statuses.iter(), node.configuration().quorums()))
    }
}
