//! How long a leader waits before it hands over leadership to a member whose configured role has a higher priority.
//!
//! Without the wait, a preferred member that crashes repeatedly, or whose disk stalls, would cause two leader changes
//! each time. So after a member has lost the leadership, or has failed to take it over, the next handover to it is
//! delayed. Each further failure doubles the wait. Every member keeps this record, because any member may lead next.
//! The record is kept only in memory, and is reset in each epoch.

use crate::{
    configuration::role::ConfiguredRole,
    ids::NodeId,
    time::{Nanos, Time},
};
use alloc::collections::BTreeMap;

/// How often the wait doubles. A first wait of 30 s grows to 16 minutes.
const DOUBLINGS_MAX: u32 = 5;
/// A member's failures are forgotten after this multiple of the first wait (one hour, if that wait is 30 s).
const FAILURE_MEMORY_WAITS: u64 = 120;

#[derive(Clone, Debug)]
pub(crate) struct HandoverBackoff {
    first_wait: Nanos,
    /// The member that last led, or was last asked to lead, with its role.
    last_leader: Option<(NodeId, ConfiguredRole)>,
    /// For each member: the time of its latest failure, and how often the wait has doubled.
    failures: BTreeMap<NodeId, (Time, u32)>,
    /// No handover begins before this time.
    paused_until: Time,
}

impl HandoverBackoff {
    pub(crate) fn new(first_wait: Nanos) -> Self {
        Self { first_wait, last_leader: None, failures: BTreeMap::new(), paused_until: Time::ZERO }
    }

    /// Records that `leader` leads, or has been asked to. That counts as a failure of the previous leader, unless the
    /// new leader's role has a higher priority.
    pub(super) fn observe_leader(&mut self, now: Time, leader: NodeId, role: ConfiguredRole) {
        let previous = self.last_leader.replace((leader, role));
        if let Some((previous, _)) = previous.filter(|(id, previous_role)| *id != leader && *previous_role <= role) {
            let recent = self.failures.get(&previous);
            let recent =
                recent.filter(|(failed_at, _)| now.since(*failed_at) < self.first_wait.times(FAILURE_MEMORY_WAITS));
            let doublings = recent.map_or(0, |(_, doublings)| DOUBLINGS_MAX.min(doublings + 1));
            self.failures.insert(previous, (now, doublings));
        }
    }

    /// Delays the handovers to all members, so that an operator's choice of a leader stays in force for a while.
    pub(super) fn pause(&mut self, now: Time) {
        self.paused_until = now + self.first_wait;
    }

    /// Whether a handover to the member `to` may begin now.
    pub(super) fn allows_handover_to(&self, now: Time, to: NodeId) -> bool {
        let is_over =
            |(failed_at, doublings): &(Time, u32)| now.since(*failed_at) >= self.first_wait.times(1 << doublings);
        now >= self.paused_until && self.failures.get(&to).is_none_or(is_over)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFERRED: NodeId = NodeId(0);
    const VOTER: NodeId = NodeId(1);

    fn at(seconds: u64) -> Time {
        Time::ZERO + Nanos::secs(seconds)
    }

    /// The preferred member leads at this second, and loses the leadership at once. Returns its wait in seconds.
    fn lead_and_fail(backoff: &mut HandoverBackoff, second: u64) -> u64 {
        backoff.observe_leader(at(second), PREFERRED, ConfiguredRole::Preferred);
        backoff.observe_leader(at(second), VOTER, ConfiguredRole::Voter);
        (0..).find(|wait| backoff.allows_handover_to(at(second + wait), PREFERRED)).unwrap()
    }

    #[test]
    fn repeats_double_the_wait_until_a_quiet_hour() {
        let backoff = &mut HandoverBackoff::new(Nanos::secs(30));
        let waits = [0, 1000, 2000, 3000, 4000, 5000, 8599, 12_199].map(|second| lead_and_fail(backoff, second));
        assert_eq!(waits, [30, 60, 120, 240, 480, 960, 960, 30]);
    }

    #[test]
    fn staying_leader_or_handing_over_to_a_better_role_is_no_failure() {
        let mut backoff = HandoverBackoff::new(Nanos::secs(30));
        for (leader, role) in
            [(VOTER, ConfiguredRole::Voter), (VOTER, ConfiguredRole::Voter), (PREFERRED, ConfiguredRole::Preferred)]
        {
            backoff.observe_leader(at(0), leader, role);
        }
        assert!(backoff.allows_handover_to(at(0), VOTER) && backoff.allows_handover_to(at(0), PREFERRED));
        backoff.observe_leader(at(0), NodeId(2), ConfiguredRole::Preferred);
        assert!(!backoff.allows_handover_to(at(0), PREFERRED));
    }

    #[test]
    fn a_pause_holds_back_every_handover() {
        let mut backoff = HandoverBackoff::new(Nanos::secs(30));
        backoff.pause(at(5));
        assert_eq!([34, 35].map(|second| backoff.allows_handover_to(at(second), PREFERRED)), [false, true]);
    }
}
