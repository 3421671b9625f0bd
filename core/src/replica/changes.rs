//! An operator's request to change the configuration, and the precautions of the leader that gets it.
//!
//! A leader refuses a change after which the cluster might stand still. Safety does not depend on that: a change that
//! is committed anyway takes effect by the rules of [`super::epochs`], or has none.

use super::{Replica, Role, leader::Leader, transfer::respond, turn::Turn};
use crate::{
    batch::Batch,
    configuration::{Change, Configuration},
    ids::{ConnectionId, DiskNonce, Index, NodeId, NodeSet, View},
    message::Refusal,
    time::Time,
};
use alloc::{
    format,
    string::{String, ToString},
};

impl Replica {
    /// An operator asks for a change. If it is accepted, the leader proposes it next. Whether it takes effect shows in
    /// the configuration. With `force`, the new quorums may depend on a new disk.
    pub fn change_asked(&mut self, turn: &mut Turn, who: (ConnectionId, u64), change: &Change, force: bool) {
        let result = self.take_change(turn.now, change, force);
        respond(turn, who, result);
    }

    fn take_change(&mut self, now: Time, change: &Change, force: bool) -> Result<(), Refusal> {
        let Role::Leader(leader) = &self.role else { return Err(self.not_leader()) };
        let stretch = self.log.history().ahead(self.log.commit_index());
        if change.epoch == self.epoch() && stretch.is_result_of(change) {
            // A repeated request.
            return Ok(());
        }
        let checked = self.check_change(leader, change).and_then(|changed| {
            self.check_programs(&changed, change.level)?;
            self.check_voters(now, leader, &changed, &change.disks, force)
        });
        checked.map_err(Refusal::NoChange)?;
        self.role.leader_mut().change = Some(Batch::change(change));
        Ok(())
    }

    /// The next configuration, if the change is valid and the only one.
    fn check_change(&self, leader: &Leader, change: &Change) -> Result<Configuration, String> {
        let in_flight = (self.log.commit_index().next().0..=leader.window.last().0).map(Index);
        let is_changing = || in_flight.clone().any(|index| self.log.held(index).is_change());
        if !leader.opened || leader.successor.is_some() {
            return Err("the leader is changing".to_string());
        }
        if leader.change.is_some() || self.boundary().is_some() || is_changing() {
            return Err("another change is under way".to_string());
        }
        if change.epoch != self.epoch().next() {
            return Err(format!("epoch {} is in force, so {} cannot be the next one", self.epoch(), change.epoch));
        }
        if change.epoch > View::EPOCH_MAX {
            return Err(format!("it can change at most {} times", View::EPOCH_MAX));
        }
        let changed = self.configuration.changed_by(change).map_err(|error| error.to_string())?;
        if changed.lease() != self.configuration.lease() {
            self.options.check_for(&changed).map_err(|error| format!("{}: {error}", self.me))?;
        }
        Ok(changed)
    }

    /// Checks that the members can read an entry of this level. One that is gone and is being removed need not.
    fn check_programs(&self, changed: &Configuration, level: u32) -> Result<(), String> {
        if level > self.options.level {
            return Err(format!("{} must not use level {level}: see `level` in its configuration", self.me));
        }
        let concerned = changed.quorums().members().union(self.links.verified());
        match concerned.iter().find(|id| self.links.is_older_than(*id, level)) {
            Some(old) => Err(format!("the program of {old} is too old for this change; upgrade it first")),
            None => Ok(()),
        }
    }

    /// Checks that the new voters can elect this leader again and commit, even if one new disk fails.
    fn check_voters(
        &self,
        now: Time,
        leader: &Leader,
        changed: &Configuration,
        disks: &[DiskNonce],
        force: bool,
    ) -> Result<(), String> {
        let members = changed.quorums().members();
        if !members.contains(self.me) {
            return Err(format!("{} leads, so it must hand over first: ios transfer", self.me));
        }
        let mut new = NodeSet::EMPTY;
        for (id, disk) in members.iter().zip(disks).filter(|(id, disk)| self.links.voter(*id) != Some(**disk)) {
            self.check_new_disk(now, leader, id, *disk)?;
            new.insert(id);
        }
        let answers = |id: &NodeId| *id == self.me || new.contains(*id) || self.is_healthy(now, *id);
        let answer: NodeSet = members.iter().filter(answers).collect();
        let quorums = changed.quorums();
        let suffice = |nodes| quorums.has_phase1_quorum(nodes) && quorums.has_phase2_quorum(nodes);
        if !suffice(answer) {
            return Err(format!("only {answer} answer, and the new quorums would need more members"));
        }
        match new.iter().find(|id| !force && !suffice(answer.without(*id))) {
            Some(id) => Err(format!(
                "only {answer} answer, so the cluster would stop if the new disk of {id} failed; --force accepts that"
            )),
            None => Ok(()),
        }
    }

    /// Checks that a new disk is connected and up to date, and that the disk which it replaces is silent.
    fn check_new_disk(&self, now: Time, leader: &Leader, id: NodeId, disk: DiskNonce) -> Result<(), String> {
        if self.links.learners().all(|learner| learner != (id, disk)) {
            return Err(format!("disk {disk} is not connected as {id}"));
        }
        if !self.is_up_to_date(now, leader, id) {
            return Err(format!("disk {disk} is not up to date yet"));
        }
        match self.links.voter(id).filter(|_| id == self.me || self.is_heard(leader, now, id)) {
            Some(before) => Err(format!("{id} answers, with disk {before}; stop that process first")),
            None => Ok(()),
        }
    }

    /// Whether a learner waits for a vote, and has everything that was committed one or two election timeouts ago.
    fn is_up_to_date(&self, now: Time, leader: &Leader, id: NodeId) -> bool {
        let lately = now - self.options.election_timeout;
        self.links.standing(id).is_some_and(|(standing, at)| {
            let is_close = leader.has_samples() && !leader.committed_before(standing.commit_index.next());
            let has_all = standing.commit_index >= self.log.commit_index();
            standing.wants_vote && standing.epoch == self.epoch() && at >= lately && (is_close || has_all)
        })
    }
}
