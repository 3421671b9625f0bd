//! A part of the oracle `liveness`: the *stable* members, whose faults have ended, must repair themselves while clients
//! are idle. They are done when
//! - a leader has been elected and may propose batches,
//! - all stable members have the same commit index and have executed everything up to it,
//! - all stable members have entered the last epoch, except for removed members, which have exited,
//! - every new data directory that automatically replaces that of a stable member has become a voter,
//! - no stable member has an incomplete log or an unreadable record, and
//! - every session and lease has expired, unless its time to live is too long for the phase (see `EXPIRY_FACTOR`).

use super::{Event, Kind};
use crate::{
    oracle::{Oracle, Violation},
    scenario::{Liveness, Scenario},
};
use iosdb_core::{
    Index, Nanos, NodeSet,
    message::{ReportedRole, Status},
    service::{Costs, Timed},
};

/// The longest TTL of the lease of a generated lock request.
pub const LEASE_TTL_MAX: Nanos = Nanos::millis(1500);

/// Sessions and leases are required to expire only if the phase lasts at least this many times their time to live.
const EXPIRY_FACTOR: u64 = 4;

#[derive(Default)]
pub struct Repairs {
    are_done: bool,
}

impl Repairs {
    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Result<(), Violation> {
        let Kind::RepairPolled { stable, is_overdue } = event.kind else { return Ok(()) };
        let pending = pending_repair(event, stable);
        self.are_done = pending.is_none();
        if !is_overdue {
            return Ok(());
        }
        let reason = pending.unwrap_or_else(|| "the time limit was too short".to_string());
        event.violation(Oracle::Liveness, format!("the stable members did not repair themselves in time: {reason}"))
    }

    /// The result of the latest poll.
    pub fn are_done(&self) -> bool {
        self.are_done
    }
}

/// Describes a repair that the stable members have not finished, if any.
fn pending_repair(event: &Event<'_>, stable: NodeSet) -> Option<String> {
    let leads = |status: &Status| status.role == ReportedRole::Leader;
    if !event.members().filter_map(|member| member.node).any(|node| leads(&node.status())) {
        return Some("no member leads".to_string());
    }
    let leader = event.leader();
    let is_leader_stable = leader.is_none_or(|leader| stable.contains(leader));
    let last_epoch = event.ghost.last_epoch();
    let longest_lease = event
        .scenario
        .planned_locks()
        .map(|(_, ttl)| ttl)
        .chain(event.scenario.commands().flat_map(|command| command.granted_ttls()))
        .fold(LEASE_TTL_MAX.max(event.scenario.workload.lease), Nanos::max);
    let mut first_commit_index: Option<Index> = None;
    for id in stable.iter() {
        let Some(node) = event.cluster.node(id) else { return Some(format!("{id} is down")) };
        let Status { commit_index, applied, sessions, unreadable_entries: unknown, log_incomplete, .. } = node.status();
        let reference_index = *first_commit_index.get_or_insert(commit_index);
        // A member that is cut off from the leader need not repair its log: a repair may need new entries, and a
        // leader proposes them only for a reachable voter.
        let is_cut_off = leader.is_some_and(|leader| event.cluster.is_cut(leader.0, id.0));
        // Do not wait for login tokens to expire, which takes minutes.
        let has_only_tokens = event.scenario.workload.users && node.service().usage().leases == 0;
        // A service other than the store may always have a deadline, so only the store's leases count. The oracle
        // `wakeup` checks that deadlines are met.
        let has_leases = node.service().store().and_then(Timed::next_expiry).is_some() && !has_only_tokens;
        let awaits_vote = event.member(id).awaits_vote;
        let problem = if !is_cut_off && log_incomplete && node.votes() {
            "has an incomplete log".to_string()
        } else if !is_cut_off && unknown > 0 {
            format!("has {unknown} unreadable records")
        } else if applied < commit_index {
            format!("has executed up to {applied} of {commit_index}")
        } else if is_leader_stable && node.epoch() != last_epoch {
            format!("is in epoch {} of {last_epoch}", node.epoch())
        } else if is_leader_stable && event.ghost.is_removed(id) {
            "was removed, and still runs".to_string()
        } else if is_leader_stable && awaits_vote && node.configuration().members().contains(&id) {
            "has not got the vote of its old disk".to_string()
        } else if is_leader_stable && commit_index != reference_index {
            format!("has commit index {commit_index}, but another member has {reference_index}")
        } else if is_leader_stable && sessions > 0 && must_expire(event.scenario, node.configuration().session_ttl()) {
            format!("still has {sessions} sessions")
        } else if is_leader_stable && has_leases && must_expire(event.scenario, longest_lease) {
            "still has leases".to_string()
        } else {
            continue;
        };
        return Some(format!("{id} {problem}"));
    }
    None
}

/// Whether a session or lease with this time to live must have expired by the end of the phase.
pub fn must_expire(scenario: &Scenario, ttl: Nanos) -> bool {
    let Liveness::StableMembers { within, .. } = scenario.liveness else { return false };
    ttl.times(EXPIRY_FACTOR) <= within
}
