//! The first part of the liveness phase: clients are silent, and the stable members repair themselves. The *stable*
//! members are those whose faults end when the phase begins.
//!
//! New writes hide bugs. For example, the next write masks each of these bugs: a lost batch is never resent; a member
//! fetches entries only when it learns of a new batch; a session expires only under traffic. A real cluster may have no
//! traffic for hours, and may lose another member during that time. So nothing is written until
//! - a leader has been elected and may propose batches,
//! - all stable members have the same commit index and have executed everything up to it,
//! - all stable members have entered the last epoch, except for removed members, which have stopped,
//! - every new disk that replaces a stable member automatically has got the vote,
//! - no stable member has an incomplete log or an unreadable record, and
//! - every session and lease has expired, unless its time to live is too long for the phase (see `EXPIRY_FACTOR`).
//!
//! Then one stable member crashes. If the remaining stable members contain a phase 1 and a phase 2 quorum, the crashed
//! member never comes back; otherwise it restarts. All later client requests must succeed without that member, so the
//! repair must not leave the only copy of any data on that member.

use super::{World, claims::LEASE_MAX, client::SimClient, trace_event::TraceEvent};
use crate::{
    choice::Stream,
    outcome::Counter,
    scenario::{Liveness, Target},
};
use iosdb_core::{
    Index, NodeId, Span,
    message::{Role, Status},
    service::Service,
};

/// Sessions and leases are required to expire only if the phase lasts at least this many times their time to live.
const EXPIRY_FACTOR: u64 = 4;

impl World {
    /// Pauses all clients. Requests and answers that are in flight still arrive.
    pub(super) fn begin_silence(&mut self) {
        for client in &mut self.clients {
            client.paused = true;
        }
        self.settles_at = Some(self.now() + self.scenario.cluster.options.election_timeout);
    }

    /// Whether the stable members have repaired themselves. Checked only once per heartbeat, because noticing the
    /// repair late does no harm.
    pub(super) fn is_repaired(&mut self) -> bool {
        let now = self.now();
        if self.settles_at.is_some_and(|settles_at| now < settles_at) {
            return false;
        }
        self.settles_at = Some(now + self.scenario.cluster.options.heartbeat);
        self.pending_repair().is_none()
    }

    /// Describes a repair that the stable members have not finished, if any.
    pub(super) fn pending_repair(&self) -> Option<String> {
        let leads = |status: &Status| status.role == Role::Leader;
        if !self.processes.iter().filter_map(|process| process.node.as_ref()).any(|node| leads(&node.status())) {
            return Some("no member leads".to_string());
        }
        let stable = self.budget.stable_members();
        let is_leader_stable = !self.leader_may_be_cut_off();
        let last_epoch = self.last_epoch();
        let longest_lease = LEASE_MAX.max(self.scenario.workload.lease);
        let mut first_commit_index: Option<Index> = None;
        for id in stable.iter() {
            let Some(node) = &self.processes[usize::from(id.0)].node else { return Some(format!("{id} is down")) };
            let Status { commit_index, applied, sessions, unknown, log_incomplete, .. } = node.status();
            let reference_index = *first_commit_index.get_or_insert(commit_index);
            // A member that is cut off from the leader need not repair its log: a repair may need new entries, and a
            // leader proposes them only for a reachable voter.
            let is_cut = |from, to| self.network.is_blocked(from, to) || self.network.is_clogged(from, to);
            let leader = self.resolve(Target::Leader, None);
            let is_cut_off = leader.is_some_and(|leader| is_cut(leader.0, id.0) || is_cut(id.0, leader.0));
            // Do not wait for login tokens to expire, which takes minutes.
            let has_only_tokens = self.scenario.workload.users && node.service().usage().leases == 0;
            let has_leases = node.service().next_expiry().is_some() && !has_only_tokens;
            let awaits_vote = self.processes[usize::from(id.0)].new_disk.is_some();
            let why = if !is_cut_off && log_incomplete && node.votes() {
                "has an incomplete log".to_string()
            } else if !is_cut_off && unknown > 0 {
                format!("has {unknown} unreadable records")
            } else if applied < commit_index {
                format!("has executed up to {applied} of {commit_index}")
            } else if is_leader_stable && node.epoch() != last_epoch {
                format!("is in epoch {} of {last_epoch}", node.epoch())
            } else if is_leader_stable && self.ghost.as_ref().is_some_and(|ghost| ghost.is_removed(id)) {
                "was removed, and still runs".to_string()
            } else if is_leader_stable && awaits_vote && node.configuration().members().contains(&id) {
                "has not got the vote of its old disk".to_string()
            } else if is_leader_stable && commit_index != reference_index {
                format!("has commit index {commit_index}, but another member has {reference_index}")
            } else if is_leader_stable && sessions > 0 && self.must_expire(node.configuration().session_ttl()) {
                format!("still has {sessions} sessions")
            } else if is_leader_stable && has_leases && self.must_expire(longest_lease) {
                "still has leases".to_string()
            } else {
                continue;
            };
            return Some(format!("{id} {why}"));
        }
        None
    }

    /// Whether a session or lease with this time to live must have expired by the end of the phase.
    fn must_expire(&self, ttl: Span) -> bool {
        let Liveness::Core { within, .. } = self.scenario.liveness else { return false };
        ttl.times(EXPIRY_FACTOR) <= within
    }

    /// Crashes one more stable member. If the leader is stable, the leader is picked with probability 1/2. In all other
    /// cases a random stable member is picked.
    pub(super) fn crash_once_more(&mut self) {
        let stable = self.budget.stable_members();
        let draw = |max: u64, rng_key| self.choose.between(0, max, Stream::LastCrash, &[rng_key]);
        let leader = self.resolve(Target::Leader, None).filter(|leader| stable.contains(*leader) && draw(1, 0) == 0);
        let random_member =
            stable.iter().nth(draw(stable.len() as u64 - 1, 1) as usize).expect("there is at least one stable member");
        let node = leader.unwrap_or(random_member);
        let is_power_loss = draw(1, 2) == 0 && self.clients_notice_power_loss();
        let restart_after = Some(Span(draw(self.scenario.cluster.options.election_timeout.0 * 2, 3)));
        // The member stays down only if every client knows another stable member. A client that knows none would have
        // nobody to ask for other addresses.
        let knows_another =
            |client: &SimClient| client.members.iter().any(|other| *other != node && stable.contains(*other));
        let stays_down = self.clients.iter().all(knows_another) && self.budget.remove_stable_member(node);
        self.calm.down_member = stays_down.then_some(node);
        self.crash_stable_member(node, is_power_loss, restart_after.filter(|_| !stays_down));
    }

    /// Whether clients notice a power loss well before the end of the phase. A power loss closes no connection, so
    /// clients notice it only when an attempt times out. The timeout of an attempt must therefore be short enough.
    pub(super) fn clients_notice_power_loss(&self) -> bool {
        self.must_expire(self.scenario.cluster.client_retry)
    }

    pub(super) fn crash_stable_member(&mut self, node: NodeId, power: bool, restart_after: Option<Span>) {
        self.outcome.counters.count(Counter::CrashesAfterRepair);
        if self.listener.is_some() {
            self.trace(TraceEvent::Crashed { node, lost_power: power });
        }
        self.stop(node, power, restart_after);
    }
}
