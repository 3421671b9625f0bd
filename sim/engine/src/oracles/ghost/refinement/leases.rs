//! Maps leader leases to actions of the model.
//!
//! No event shows that a member's grant of a lease expires. So the mapping lets it expire as late as possible: when the
//! member makes a promise that the grant forbids. If the leader relies on the grant after that, its read breaks a
//! guard.

use super::{Action, CheckResult, RefinementMapping, view_value};
use iosdb_core::{Index, NodeId, NodeSet, View};
use iosdb_proof::eval::Value;

impl RefinementMapping {
    pub(super) fn grant(&mut self, node: NodeId, view: View) -> CheckResult {
        let arguments = [self.member(node).id, view_value(view)];
        if self.model.cluster.has_leases(view.epoch()) { self.model.step(Action::Grant, &arguments) } else { Ok(()) }
    }

    /// Performs an action by which `m` promises a view. If a lease that `m` has granted forbids the action, lets that
    /// grant expire first.
    pub(super) fn step_after_grant(&mut self, m: Value, action: Action, arguments: &[Value]) -> CheckResult {
        if self.model.try_step(action, arguments) {
            return Ok(());
        }
        if let Some(v) = self.model.highest("bound", &[m]) {
            self.model.step(Action::ExpireAtLeader, &[v, m])?;
            self.model.step(Action::ExpireAtMember, &[m, v])?;
        }
        self.model.step(action, arguments)
    }

    pub(super) fn release(&mut self, view: View, to: NodeSet) -> CheckResult {
        let v = view_value(view);
        self.model.step(Action::Resign, &[v])?;
        let mut receivers = to.iter().filter_map(|node| self.members.get(&node));
        receivers.try_for_each(|member| self.model.step(Action::Release, &[member.id, v]))
    }

    pub(super) fn on_lease_read(&mut self, node: NodeId, index: Index) -> CheckResult {
        let r = self.note_read_index(node, index)?;
        let view = self.member(node).promised;
        self.model.step(Action::ConfirmLeaseRead, &[r, view_value(view)])
    }
}
