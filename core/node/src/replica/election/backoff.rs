//! How long a leader waits before it hands over to a member with a better role.
//!
//! A preferred member that crashes again and again, or whose disk stalls, would otherwise cost two changes of the
//! leader each time. So after a member has lost office, or has failed to take it, the handover to it waits. Each repeat
//! doubles the wait. Every member keeps this record, because any may lead next. It is volatile, and ends with the
//! epoch.

use crate::{
    configuration::role::ConfiguredRole,
    ids::NodeId,
    time::{Nanos, Time},
};
use alloc::collections::BTreeMap;

/// A first wait of 30 s grows to 16 minutes.
const DOUBLINGS_MAX: u32 = 5;
/// After this many first waits without a failure (an hour), a member starts afresh.
const QUIET_WAITS: u64 = 120;

#[derive(Clone, Debug)]
pub(crate) struct HandoverBackoff {
    first_wait: Nanos,
    /// The member that last led, or was last asked to lead, with its role.
    in_office: Option<(NodeId, ConfiguredRole)>,
    /// For each member: its latest failure, and how often the wait has doubled.
    failures: BTreeMap<NodeId, (Time, u32)>,
    /// Until then, no handover begins.
    paused_until: Time,
}

impl HandoverBackoff {
    pub(crate) fn new(first_wait: Nanos) -> Self {
        Self { first_wait, in_office: None, failures: BTreeMap::new(), paused_until: Time::ZERO }
    }

    /// Records that `leader` leads, or is asked to. Its predecessor has failed, unless it gave way to a better role.
    pub(super) fn observe_leader(&mut self, now: Time, leader: NodeId, role: ConfiguredRole) {
        let previous = self.in_office.replace((leader, role));
        if let Some((previous, _)) = previous.filter(|(id, previous_role)| *id != leader && *previous_role <= role) {
            let recent = self.failures.get(&previous);
            let recent = recent.filter(|(at, _)| now.since(*at) < self.first_wait.times(QUIET_WAITS));
            let doublings = recent.map_or(0, |(_, doublings)| DOUBLINGS_MAX.min(doublings + 1));
            self.failures.insert(previous, (now, doublings));
        }
    }

    /// Holds back the handovers to all members, so that an operator's choice of a leader stays in force for a while.
    pub(super) fn pause(&mut self, now: Time) {
        self.paused_until = now + self.first_wait;
    }

    pub(super) fn allows(&self, now: Time, to: NodeId) -> bool {
        let is_over = |(at, doublings): &(Time, u32)| now.since(*at) >= self.first_wait.times(1 << doublings);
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

    /// The preferred member leads at this second, and loses office at once. Returns the seconds of its wait.
    fn fail(backoff: &mut HandoverBackoff, second: u64) -> u64 {
        backoff.observe_leader(at(second), PREFERRED, ConfiguredRole::Preferred);
        backoff.observe_leader(at(second), VOTER, ConfiguredRole::Voter);
        (0..).find(|wait| backoff.allows(at(second + wait), PREFERRED)).unwrap()
    }

    #[test]
    fn repeats_double_the_wait_until_a_quiet_hour() {
        let backoff = &mut HandoverBackoff::new(Nanos::secs(30));
        let waits = [0, 1000, 2000, 3000, 4000, 5000, 8599, 12_199].map(|second| fail(backoff, second));
        assert_eq!(waits, [30, 60, 120, 240, 480, 960, 960, 30]);
    }

    #[test]
    fn staying_in_office_or_giving_way_to_a_better_role_is_no_failure() {
        let mut backoff = HandoverBackoff::new(Nanos::secs(30));
        for (leader, role) in
            [(VOTER, ConfiguredRole::Voter), (VOTER, ConfiguredRole::Voter), (PREFERRED, ConfiguredRole::Preferred)]
        {
            backoff.observe_leader(at(0), leader, role);
        }
        assert!(backoff.allows(at(0), VOTER) && backoff.allows(at(0), PREFERRED));
        backoff.observe_leader(at(0), NodeId(2), ConfiguredRole::Preferred);
        assert!(!backoff.allows(at(0), PREFERRED));
    }

    #[test]
    fn a_pause_holds_back_every_handover() {
        let mut backoff = HandoverBackoff::new(Nanos::secs(30));
        backoff.pause(at(5));
        assert_eq!([34, 35].map(|second| backoff.allows(at(second), PREFERRED)), [false, true]);
    }
}
