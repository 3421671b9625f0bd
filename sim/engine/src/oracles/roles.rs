//! The oracle `roles` checks that members respect their configured roles:
//! - A reader starts no election.
//! - A leader transfers leadership on its own initiative (a *handover*) only to a member with a better role. If it
//!   becomes leader again although its successor had the best role, then that successor has failed, and the leader must
//!   wait before the next handover to it.
//! - Once every such wait is over, a leader does not keep leading while a healthy member with a better role is ready.
//!
//! Waits are measured on the leader's own clock.

use super::{Event, Kind, Verdict};
use crate::{coverage::sometimes, oracle::Oracle, scenario::Scenario, system_under_test::AnyService};
use iosdb_core::{
    ConfiguredRole, Epoch, Index, Nanos, Node, NodeEvent, NodeId, NodeSet, Time,
    message::{self, ClientResponse},
};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct Roles {
    /// Empty in a scenario without roles.
    members: Vec<Member>,
    /// How often each member has led, or was the target of a handover. The wait before a handover to that member has
    /// doubled at most one time fewer than this.
    leadership_counts: BTreeMap<(Epoch, NodeId), u32>,
    /// The leader's commit index at the previous sample.
    commit_index: Index,
}

/// What the current process of a member has done. Times are on the member's own clock.
#[derive(Clone, Debug, Default)]
struct Member {
    now: Time,
    /// When the member last became the leader, or began a handover.
    last_role_change_at: Time,
    handovers: BTreeMap<(Epoch, NodeId), Time>,
    /// Since when the member has led although it should hand over.
    overdue_since: Option<Time>,
}

impl Roles {
    pub fn new(scenario: &Scenario) -> Self {
        let configurations = scenario.configurations().expect("the scenario has been checked");
        let has_roles = !scenario.cluster.roles.is_empty()
            || configurations.iter().any(|configuration| !configuration.spec().roles.is_empty());
        let members = vec![Member::default(); if has_roles { scenario.cluster.nodes.into() } else { 0 }];
        Self { members, ..Self::default() }
    }

    #[inline(always)]
    pub fn observe(&mut self, event: &Event<'_>) -> Verdict {
        match event.kind {
            _ if self.members.is_empty() => {}
            Kind::MemberStarting(id) => self.members[usize::from(id.0)] = Member::default(),
            Kind::StepBegins { id, local_time, .. } => self.members[usize::from(id.0)].now = local_time,
            Kind::NodeEvent { id, node_event } => {
                return event.cluster.node(id).map_or(Ok(()), |node| self.on_node_event(event, node, node_event));
            }
            Kind::Replied { id, response: ClientResponse::Written { .. }, .. } => {
                let is_reader =
                    event.cluster.node(id).is_some_and(|node| node.configuration().role(id) == ConfiguredRole::Reader);
                sometimes!(event.tally(), ReaderRespondsToWrite, is_reader);
            }
            Kind::Sample { .. } => return self.check_leader(event),
            _ => {}
        }
        Ok(())
    }

    fn on_node_event(&mut self, event: &Event<'_>, node: &Node<AnyService>, node_event: &NodeEvent) -> Verdict {
        let id = node.id();
        let epoch = node.epoch();
        let configuration = node.configuration();
        let member = &mut self.members[usize::from(id.0)];
        let role = configuration.role(id);
        let problem = match *node_event {
            NodeEvent::PreVoteStarted { view } if view.epoch() == epoch && role == ConfiguredRole::Reader => {
                format!("{id} is a reader, but starts an election")
            }
            NodeEvent::Leading { .. } => {
                *self.leadership_counts.entry((epoch, id)).or_default() += 1;
                member.last_role_change_at = member.now;
                member.overdue_since = None;
                return Ok(());
            }
            NodeEvent::HandingOver { to } => {
                event.count_check(Oracle::Roles);
                let leadership_count = self.leadership_counts.entry((epoch, to)).or_default();
                sometimes!(event.tally(), HandoverAfterWait, *leadership_count > 0);
                sometimes!(event.tally(), ReaderHandsOver, role == ConfiguredRole::Reader);
                *leadership_count += 1;
                member.last_role_change_at = member.now;
                member.overdue_since = None;
                let elapsed =
                    member.handovers.insert((epoch, to), member.now).map(|previous| member.now.since(previous));
                let is_best =
                    configuration.members().iter().all(|other| configuration.role(*other) >= configuration.role(to));
                match elapsed.filter(|elapsed| is_best && *elapsed < initial_handover_wait(event)) {
                    _ if configuration.role(to) >= role => format!("{id} hands over to {to}, whose role is no better"),
                    Some(elapsed) => format!("{id} hands over to {to} again after only {elapsed}"),
                    None => return Ok(()),
                }
            }
            _ => return Ok(()),
        };
        event.violation(Oracle::Roles, problem)
    }

    fn check_leader(&mut self, event: &Event<'_>) -> Verdict {
        let leader = event.leader().and_then(|id| event.cluster.node(id));
        let better = leader.and_then(|leader| self.preferred_successor(event, leader));
        for (id, member) in (0..).map(NodeId).zip(&mut self.members) {
            let Some(better) = better.filter(|_| leader.is_some_and(|node| node.id() == id)) else {
                member.overdue_since = None;
                continue;
            };
            // The bound is the election bound without half of its election attempts. It still includes the duration of
            // a lease, for which a restarted member must wait.
            let availability = event.availability();
            let bound = Nanos(availability.election_bound(event.scenario).0 - availability.step().times(4).0);
            if member.now.since(*member.overdue_since.get_or_insert(member.now)) > bound {
                let text = format!("{id} still leads, although {better} has a better role and was ready for {bound}");
                return event.violation(Oracle::Roles, text);
            }
        }
        Ok(())
    }

    /// A member to which `leader` should hand over now.
    fn preferred_successor(&mut self, event: &Event<'_>, leader: &Node<AnyService>) -> Option<NodeId> {
        let status = leader.status();
        let configuration = leader.configuration();
        let availability = event.availability();
        let earlier_commit_index = std::mem::replace(&mut self.commit_index, status.commit_index);
        let healthy = availability.healthy_set(event.now - availability.step());
        let is_ready = |id: &NodeId| {
            event.cluster.node(*id).is_some_and(|node| {
                let member_status = node.status();
                (member_status.view, member_status.leader) == (status.view, Some(status.node))
                    && member_status.commit_index >= earlier_commit_index
                    && healthy.without(*id).iter().all(|peer| node.is_linked(peer))
            })
        };
        let ready: NodeSet = healthy.iter().filter(is_ready).collect();
        let is_calm = ready.contains(status.node) && configuration.quorums().has_both_quorums(ready);
        if !is_calm || status.role != message::ReportedRole::Leader {
            return None;
        }
        event.count_check(Oracle::Roles);
        let Member { now, last_role_change_at: acted_at, .. } = self.members[usize::from(status.node.0)];
        let has_waited = |id: NodeId| {
            let doublings =
                self.leadership_counts.get(&(leader.epoch(), id)).map_or(0, |leadership_count| leadership_count - 1);
            now.since(acted_at) >= initial_handover_wait(event).times(1 << doublings.min(16))
        };
        ready.iter().find(|id| configuration.role(*id) < configuration.role(status.node) && has_waited(*id))
    }
}

/// The wait before the first repetition of a handover. It doubles with each further one.
fn initial_handover_wait(event: &Event<'_>) -> Nanos {
    event.scenario.cluster.options.durations.handover_wait
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracles::fixture::{Fixture, violated_oracle_of};
    use iosdb_core::View;

    #[test]
    fn elections_of_readers_and_early_or_needless_handovers_are_violations() {
        let fixture = Fixture::new("cluster members=4 roles=n0:preferred,n3:reader");
        let mut roles = Roles::new(&fixture.scenario);
        let mut is_allowed = |id: u8, seconds, node_event: NodeEvent| {
            roles.members[usize::from(id)].now = Time::ZERO + Nanos::secs(seconds);
            violated_oracle_of(
                roles.observe(&fixture.event(Kind::NodeEvent { id: NodeId(id), node_event: &node_event })),
            )
            .is_none()
        };
        assert_eq!([2, 3].map(|id| is_allowed(id, 0, NodeEvent::PreVoteStarted { view: View::ZERO })), [true, false]);
        assert_eq!(
            [0, 30, 59].map(|seconds| is_allowed(1, seconds, NodeEvent::HandingOver { to: NodeId(0) })),
            [true, true, false]
        );
        assert!(!is_allowed(1, 0, NodeEvent::HandingOver { to: NodeId(2) }));
    }
}
