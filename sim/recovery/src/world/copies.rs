//! Copies of directories in the abstract log. The product's rule decides when a copy votes. A copy that votes has
//! caught up before the world has settled, and is then an original.

use super::World;
use crate::{
    ids::{MachineId, MachineSet},
    member::{CopyReplies, Marker},
    rules::Rules,
};
use iosdb_core::copies::CopyDecision;

impl World {
    /// `None` unless the member on `machine` is a voter whose directory is a copy.
    pub fn copy_replies(&self, machine: MachineId) -> Option<CopyReplies> {
        let own = self.directory(machine);
        if !own.is_copy() || !own.votes() {
            return None;
        }
        let is_other_voter = |peer| own.log.lists(self.directory(peer).disk) && self.directory(peer).disk != own.disk;
        let responding = self.machine(machine).links.filter(is_other_voter).with(machine);
        let copies = responding.filter(|member| self.directory(member).is_copy());
        let is_ahead = |peer| copies.iter().all(|copy| self.ghost.has_writes_beyond(peer, copy));
        let nodes = |machines: MachineSet| machines.iter().map(|member| self.directory(member).node).collect();
        let ahead = responding.difference(copies).filter(is_ahead);
        Some(CopyReplies { responding: nodes(responding), copies: nodes(copies), ahead: nodes(ahead) })
    }

    /// The copies in `group` that take this decision by themselves.
    fn copies_that(&self, rules: &Rules, group: MachineSet, decision: CopyDecision) -> MachineSet {
        group.filter(|machine| {
            let replies = self.copy_replies(machine);
            replies.is_some_and(|replies| rules.decide_copy(self.directory(machine), replies) == decision)
        })
    }

    /// The copies in `group` that do not vote. If one copy resumes, the others follow it.
    pub(super) fn waiting_copies(&self, rules: &Rules, group: MachineSet) -> MachineSet {
        match self.has_resuming_copy(rules, group) {
            true => MachineSet::EMPTY,
            false => self.copies_that(rules, group, CopyDecision::Wait),
        }
    }

    pub(super) fn has_resuming_copy(&self, rules: &Rules, group: MachineSet) -> bool {
        !self.copies_that(rules, group, CopyDecision::Resume).is_empty()
    }

    /// Makes the voting copies in `group`, which has a leader, the originals of their disks.
    pub(super) fn resolve_copies(&mut self, group: MachineSet) {
        for machine in group.filter(|machine| self.directory(machine).votes()).iter() {
            self.data_mut(machine).directory.marker = Marker::Original;
        }
    }
}
