//! The first part of the liveness phase: clients are silent, and the stable members repair themselves. The *stable*
//! members are those whose faults end when the phase begins.
//!
//! New writes hide bugs. For example, the next write masks each of these bugs: a lost batch is never resent; a member
//! fetches entries only when it learns of a new batch; a session expires only under traffic. A real cluster may have no
//! traffic for hours, and may lose another member during that time. So nothing is written until
//! the oracle `liveness` finds no pending repair (`oracles/repairs.rs`).
//!
//! Then one stable member crashes. If the remaining stable members contain a phase 1 and a phase 2 quorum, the crashed
//! member never comes back; otherwise it restarts. All later client requests must succeed without that member, so the
//! repair must not leave the only copy of any data on that member.

use super::{World, client::SimClient, trace_event::TraceEvent};
use crate::{
    choice::Stream,
    oracles::{Kind, repairs::must_expire},
    outcome::Counter,
    scenario::Target,
};
use iosdb_core::{Nanos, NodeId};

impl World {
    /// Pauses all clients. Requests and responses that are in flight still arrive.
    pub(super) fn begin_silence(&mut self) {
        self.pause_all_clients();
        self.liveness.settles_at = Some(self.now() + self.scenario.cluster.options.election_timeout);
    }

    /// Whether the stable members have repaired themselves. Checked only once per heartbeat, because noticing the
    /// repair late does no harm.
    pub(super) fn poll_repair(&mut self) -> bool {
        let now = self.now();
        if self.liveness.settles_at.is_some_and(|settles_at| now < settles_at) {
            return false;
        }
        self.liveness.settles_at = Some(now + self.scenario.cluster.options.heartbeat);
        self.emit(Kind::RepairPolled { stable: self.budget.stable_members(), is_overdue: false });
        self.oracles.repairs.are_done()
    }

    /// Crashes one more stable member. If the leader is stable, the leader is picked with probability 1/2. In all other
    /// cases a random stable member is picked.
    pub(super) fn crash_once_more(&mut self) {
        let stable = self.budget.stable_members();
        let sample = |max: u64, rng_key| self.choose.between(0, max, Stream::LastCrash, &[rng_key]);
        let leader =
            self.resolve_target(Target::Leader, None).filter(|leader| stable.contains(*leader) && sample(1, 0) == 0);
        let random_member = stable
            .iter()
            .nth(sample(stable.len() as u64 - 1, 1) as usize)
            .expect("there is at least one stable member");
        let node = leader.unwrap_or(random_member);
        let is_power_loss = sample(1, 2) == 0 && self.clients_notice_power_loss();
        let restart_after = Some(Nanos(sample(self.scenario.cluster.options.election_timeout.0 * 2, 3)));
        // The member stays down only if every client knows another stable member. A client that knows none would have
        // nobody to ask for other addresses.
        let knows_another =
            |client: &SimClient| client.members.iter().any(|other| *other != node && stable.contains(*other));
        let stays_down = self.clients.iter().all(knows_another) && self.budget.remove_stable_member(node);
        self.liveness.calm.down_member = stays_down.then_some(node);
        self.crash_stable_member(node, is_power_loss, restart_after.filter(|_| !stays_down));
    }

    /// Whether clients notice a power loss well before the end of the phase. A power loss closes no connection, so
    /// clients notice it only when an attempt times out. The timeout of an attempt must therefore be short enough.
    pub(super) fn clients_notice_power_loss(&self) -> bool {
        must_expire(&self.scenario, self.scenario.cluster.client_retry)
    }

    pub(super) fn crash_stable_member(&mut self, node: NodeId, power: bool, restart_after: Option<Nanos>) {
        self.outcome.counters.count(Counter::CrashesAfterRepair);
        if self.is_traced() {
            self.trace(TraceEvent::Crashed { node, lost_power: power });
        }
        self.terminate_process(node, power, restart_after);
    }
}
