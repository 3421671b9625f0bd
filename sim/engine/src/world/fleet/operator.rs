//! The simulated operator of a fleet. After the plan, all links heal and all machines are switched on. The operator
//! then follows the recovery procedures below, knowing only what members report, and applies each at most once per
//! machine and cluster. In the end, the machine of each initial member must vote and serve a new write.
//!
//! | the reports show | the operator |
//! | --- | --- |
//! | a leader | keeps the cluster with the highest revision, and makes every machine join that is not a member |
//! | members whose log has forked from the leader's | stops them all, before they join again |
//! | a member that has yielded, because its cluster was abandoned earlier | makes that machine join again |
//! | a voter at another address than its cluster lists | updates the address |
//! | a machine that has joined, but whose former disk has the vote | replaces that disk |
//! | a member that is rejected as a copy, but not in quarantine | restarts it |
//! | a member that a reader still rejects as a copy after that | empties its directory |
//! | no leader, and the most recent member in a quarantine that can be lifted | lifts the quarantine |
//! | no leader, but data | takes over on the most recent member |
//! | no member that has ever served | bootstraps with a new token, unless a quorum only waits for emptied disks |

use super::{addresses_of, machine_at};
use crate::{
    oracle::Oracle,
    scenario::faults::{CommandLine, Mode},
    world::{Phase, World, trace_event::TraceEvent},
};
use iosdb_core::{
    ClusterId, Configuration, ConfiguredRole, ConnectionId, Edit, Membership, MembershipEntry, Nanos, NodeId, NodeSet,
    Reservation, Time, View,
    message::{Admin, LinkRejection, Quarantine, Report, ReportedRole},
};
use std::collections::{BTreeMap, BTreeSet};

/// The interval at which the operator reads the reports.
const POLL_INTERVAL: Nanos = Nanos::millis(500);
/// How long the operator waits for a leader. That is enough for a half-open connection to time out, and for an
/// election.
const LEADER_TIMEOUT: Nanos = Nanos::secs(9);
/// The token with which the operator bootstraps a new cluster. No generated scenario uses it.
const NEW_TOKEN: u8 = u8::MAX;

type Reports = BTreeMap<NodeId, Report>;

#[derive(Default)]
struct Operator {
    /// The cluster that the operator has decided to keep.
    chosen_cluster: Option<ClusterId>,
    /// The procedures that have been applied, each with its machine and cluster.
    applied_procedures: BTreeSet<(&'static str, NodeId, Option<ClusterId>)>,
}

impl World {
    /// Heals all faults and runs the operator. Reports a violation unless service is restored within `within`.
    pub(super) fn restore_service(&mut self, within: Nanos) {
        let began = self.now();
        let nodes = self.machine_ids().collect();
        self.outcome.checks.count(Oracle::Liveness);
        self.phase = Phase::Liveness(began + within);
        self.plan.clear();
        self.network.heal_permanently(nodes);
        self.trace(TraceEvent::Healed { nodes });
        for machine_id in nodes.iter() {
            _ = self.incarnation_of(machine_id) > 0 && self.start_process(machine_id);
        }
        let mut operator = Operator::default();
        let mut waits_since = began;
        self.run_fleet_for(Nanos::secs(3));
        for machine_id in nodes.iter() {
            if self.machine(machine_id).image.address != machine_id {
                self.trace_operator(format!(
                    "switches off {machine_id}, which announces the address of another machine"
                ));
                self.kill_process(machine_id, false, None);
            } else if self.is_test_copy(machine_id) {
                self.trace_operator(format!("removes the test copy on {machine_id}"));
                self.kill_process(machine_id, false, None);
                self.wipe_directory(machine_id);
            }
        }
        while self.outcome.violation.is_none() {
            let reports: Reports =
                nodes.iter().filter_map(|machine_id| Some((machine_id, self.node_at(machine_id)?.report()))).collect();
            let leaders = reports.iter().filter(|(_, report)| report.status.role == ReportedRole::Leader);
            let leader = leaders
                .max_by_key(|(_, report)| (report.status.cluster == operator.chosen_cluster, report.status.revision));
            if self.now() >= began + within {
                let states: Vec<_> = reports
                    .iter()
                    .map(|(machine_id, report)| format!("{machine_id} is {}", report.status.role.name()))
                    .collect();
                let text = format!("the operator knows no further recovery procedure: {}", states.join(", "));
                self.report_violation(Oracle::Liveness, text);
            } else if let Some((&machine_id, _)) = reports.iter().find(|(machine_id, report)| {
                is_superseded(report) && operator.applied_procedures.insert(("restart", **machine_id, None))
            }) {
                self.trace_operator(format!(
                    "restarts {machine_id}, because another member has seen a later start from the same data directory"
                ));
                self.kill_process(machine_id, false, Some(POLL_INTERVAL));
            } else if let Some((&machine_id, _)) = reports.iter().find(|(machine_id, report)| {
                is_old_copy_for_reader(report) && operator.applied_procedures.insert(("empty", **machine_id, None))
            }) {
                self.trace_operator(format!("empties {machine_id}, because a reader rejects it as an old copy"));
                self.kill_process(machine_id, false, None);
                self.wipe_directory(machine_id);
            } else if let Some((leader, report)) = leader {
                operator.chosen_cluster = report.status.cluster;
                waits_since = self.now();
                if self.bring_into_cluster(&mut operator, &reports, *leader, began) {
                    return;
                }
            } else if waits_since + LEADER_TIMEOUT <= self.now() {
                self.recover_cluster(&mut operator, &reports);
                waits_since = self.now();
            }
            self.run_fleet_for(POLL_INTERVAL);
        }
    }

    fn run_fleet_for(&mut self, time: Nanos) {
        let until = self.now() + time;
        while self.outcome.violation.is_none() && self.advance_fleet(until) {}
    }

    /// Traces an action of the operator.
    fn trace_operator(&mut self, text: String) {
        self.trace(TraceEvent::Remark(format!("+ The operator {text}.")));
    }

    /// Takes the next steps to bring all machines into the cluster of `leader`. Returns whether all of them vote, and
    /// have served a write that was made after `since`.
    fn bring_into_cluster(&mut self, operator: &mut Operator, reports: &Reports, leader: NodeId, since: Time) -> bool {
        let membership = self.node_at(leader).expect("it has reported").membership();
        for (machine_id, Report { status, .. }) in reports {
            let is_elsewhere = |disk: &MembershipEntry| {
                disk.nonce == self.directory_id_at(*machine_id) && member_id_at(&membership, *machine_id).is_none()
            };
            if membership.voters.get(&status.node).is_some_and(is_elsewhere) {
                let edit = Edit { moves: [(status.node, addresses_of(*machine_id))].into(), ..Edit::default() };
                self.edit_members(leader, &edit, &format!("move member {} to {machine_id}", status.node.0));
                return false;
            }
        }
        // Either end of a link may be the one that reports the fork.
        let is_forked = |report: &Report| {
            report.forks.contains(&membership.node) || reports[&leader].forks.contains(&report.status.node)
        };
        for (machine_id, report) in
            reports.iter().filter(|(_, report)| report.quarantine.is_none() && is_forked(report))
        {
            let task = if report.status.role == ReportedRole::Learner {
                "stop a forked learner"
            } else {
                "stop a forked voter"
            };
            if report.status.cluster == operator.chosen_cluster
                && operator.applied_procedures.insert((task, *machine_id, operator.chosen_cluster))
            {
                self.trace_operator(format!("stops {machine_id}, so that no new disk copies its side of the fork"));
                self.kill_process(*machine_id, false, None);
                operator.applied_procedures.remove(&("join", *machine_id, operator.chosen_cluster));
                return false;
            }
        }
        self.let_yielded_members_join_again(operator, reports);
        let voters = membership.voters.values().filter_map(|disk| machine_at(&disk.addresses));
        let mut is_done = true;
        for machine_id in voters.chain(self.scenario.cluster.initial_members()).collect::<NodeSet>().iter() {
            let fits = |report: &&Report| {
                report.status.cluster == operator.chosen_cluster
                    && report.quarantine.is_none()
                    && !report.forks.contains(&membership.node)
            };
            let voter =
                reports.get(&machine_id).filter(fits).and_then(|report| membership.voters.get(&report.status.node));
            let votes = voter.is_some_and(|disk| disk.nonce == self.directory_id_at(machine_id));
            is_done &= votes && self.driver(machine_id).observed.served_at > since;
            let is_rejected = reports
                .get(&machine_id)
                .is_some_and(|report| report.rejection.is_some_and(|(peer, _)| peer == membership.node));
            if votes && !is_rejected {
                continue;
            }
            // Exercise both ways to become a voter, depending on the seed: through a reservation, or as the replacement
            // of a lost disk.
            let replaces = member_id_at(&membership, machine_id).is_some() && self.scenario.seed.is_multiple_of(2);
            let is_reserved = membership
                .reservations
                .values()
                .any(|reservation| machine_at(&reservation.addresses) == Some(machine_id));
            let task = ("join", machine_id, operator.chosen_cluster);
            if operator.applied_procedures.contains(&task) {
                // The reservation may have promoted the machine's former disk just before it was wiped.
                if voter.is_some() && !votes && !replaces {
                    let edit = Edit { replace: NodeSet::only(reports[&machine_id].status.node), ..Edit::default() };
                    self.edit_members(leader, &edit, &format!("replace the disk of {machine_id}"));
                }
                // In the same case, a machine that has not joined yet cannot join at all, because its reservation is
                // used up. So the operator starts over, and removes that voter first.
                let has_voter = member_id_at(&membership, machine_id).is_some();
                if has_voter && !replaces && !reports.contains_key(&machine_id) {
                    operator.applied_procedures.remove(&task);
                }
                continue;
            } else if !replaces && !is_reserved {
                self.prepare_for_new_member(leader, machine_id, true);
                continue;
            }
            operator.applied_procedures.insert(task);
            self.trace_operator(format!("lets {machine_id} join the cluster of {leader}"));
            let quarantine = reports.get(&machine_id).and_then(|report| report.quarantine.as_ref());
            if replaces || !matches!(quarantine, Some(Quarantine::ClusterConflict(_))) {
                self.wipe_directory(machine_id);
            }
            let mode = if replaces { Mode::Auto } else { Mode::Existing };
            self.start_with_command(
                machine_id,
                CommandLine { members: NodeSet::only(leader), ..CommandLine::of(mode) },
            );
        }
        is_done
    }

    /// The operator may keep a cluster that the plan has abandoned. A machine that has joined it then rightly yields
    /// to a member of the original cluster that is still running, and has to join again.
    fn let_yielded_members_join_again(&self, operator: &mut Operator, reports: &Reports) {
        let cluster = operator.chosen_cluster;
        if !self.is_abandoned(cluster) {
            return;
        }
        for (&machine_id, report) in reports {
            let has_yielded =
                report.status.cluster == cluster && matches!(report.quarantine, Some(Quarantine::TakenOver(_)));
            if has_yielded && operator.applied_procedures.insert(("join again", machine_id, cluster)) {
                operator.applied_procedures.remove(&("join", machine_id, cluster));
            }
        }
    }

    pub(super) fn resolve_leader(&self) -> Option<NodeId> {
        let leaders = self.processes.iter().filter(|process| process.led_view.is_some());
        leaders.max_by_key(|process| process.node.as_ref().map(|node| node.status().revision)).map(|process| process.id)
    }

    /// Prepares for a new member on a machine: requests the removal of the voter at that address, or a reservation if
    /// there is no such voter. `promotes` is false for a member that should stay a learner. Returns whether a change
    /// was requested.
    pub(super) fn prepare_for_new_member(&mut self, leader: NodeId, machine_id: NodeId, promotes: bool) -> bool {
        let membership = self.node_at(leader).expect("a leader runs").membership();
        let is_free = |id: &NodeId| !membership.voters.contains_key(id) && !membership.reservations.contains_key(id);
        let free_id = (machine_id.0..).map(NodeId).find(is_free).expect("there are more ids than machines");
        let reservation = Reservation { addresses: addresses_of(machine_id), promotes, role: ConfiguredRole::Voter };
        let (edit, text) = match member_id_at(&membership, machine_id) {
            Some(id) => (Edit { remove: NodeSet::only(id), ..Edit::default() }, "remove the member"),
            None => (Edit { reserve: [(free_id, reservation)].into(), ..Edit::default() }, "expect a member"),
        };
        self.edit_members(leader, &edit, &format!("{text} at {machine_id}"))
    }

    fn edit_members(&mut self, leader: NodeId, edit: &Edit, text: &str) -> bool {
        let Some(Ok(Some(change))) = self.node_at(leader).map(|node| node.membership().edited(edit)) else {
            return false;
        };
        self.record_removals(leader, edit);
        self.trace_machine(leader, "members", || format!("is asked to {text}"));
        self.submit_fleet_request(
            leader,
            ConnectionId(0),
            Admin::ChangeMembers { change: Box::new(change), force: true },
        );
        true
    }

    pub(super) fn lift_quarantine(&mut self, machine_id: NodeId) -> bool {
        let Some(metadata) =
            self.directory(machine_id).metadata.as_mut().filter(|metadata| metadata.quarantine.is_some())
        else {
            return false;
        };
        let quarantine = metadata.quarantine.clone();
        metadata.resume();
        if let Some(Quarantine::TakenOver(other)) = quarantine {
            self.record_abandonment(machine_id, other.cluster);
        }
        self.trace_machine(machine_id, "resumes", || "is told to leave its quarantine".into());
        self.with_gate(machine_id, |gate, _| gate.metadata.resume());
        true
    }

    /// Tries to get a leader when there has been none for `LEADER_TIMEOUT`.
    fn recover_cluster(&mut self, operator: &mut Operator, reports: &Reports) {
        // A member that is started on a sealed disk tells the operator to repeat the takeover.
        if let Some(machine_id) = self.machine_ids().find(|machine_id| {
            self.machine(*machine_id).image.address == *machine_id
                && self.is_sealed(*machine_id)
                && operator.applied_procedures.insert(("repeat", *machine_id, None))
        }) {
            self.trace_operator(format!("repeats the takeover on {machine_id}"));
            return self.run_takeover_command(machine_id);
        }
        let served =
            reports.iter().filter(|(_, report)| report.status.view > View::ZERO && report.status.last_index.0 > 0);
        let Some((&freshest, report)) =
            served.max_by_key(|(_, report)| (report.status.revision, report.status.last_index))
        else {
            return self.bootstrap_again(operator, reports);
        };
        let cluster = report.status.cluster;
        let mut has_lifted = false;
        for (&machine_id, report) in reports {
            if report.status.cluster != cluster {
                self.trace_operator(format!("switches off {machine_id}, which is not in the cluster of {freshest}"));
                self.kill_process(machine_id, false, None);
            } else if report.quarantine.is_some() && operator.applied_procedures.insert(("resume", machine_id, cluster))
            {
                has_lifted |= self.lift_quarantine(machine_id);
            }
        }
        if !has_lifted && operator.applied_procedures.insert(("take over", freshest, cluster)) {
            self.trace_operator(format!(
                "finds no leader, and takes over on {freshest}, which has the most recent data"
            ));
            self.run_takeover_command(freshest);
        }
    }

    /// Wipes all initial members and bootstraps a new cluster, unless the current bootstrap can still succeed.
    fn bootstrap_again(&mut self, operator: &mut Operator, reports: &Reports) {
        let is_emptied = |id: &NodeId| {
            let is_rejected = |report: &Report| {
                report.quarantine.is_none() && matches!(report.rejection, Some((_, LinkRejection::Disk)))
            };
            reports.values().any(|report| report.status.node == *id && is_rejected(report))
        };
        let will_begin = reports.values().any(|report| {
            let Report { status, rejection, .. } = report;
            let configuration = report.spec.clone().and_then(|spec| Configuration::new(spec).ok());
            let reachable = status.reachable.iter().copied().collect();
            status.cluster.is_some()
                && rejection.is_none()
                && status.role == ReportedRole::Bootstrapping
                && configuration.is_some_and(|configuration| configuration.quorums().has_both_quorums(reachable))
                && status.members.iter().all(|id| status.reachable.contains(id) || is_emptied(id))
        });
        if will_begin || !operator.applied_procedures.insert(("begin again", NodeId(0), None)) {
            return;
        }
        self.trace_operator("finds no data, and creates a new cluster with another token".into());
        let members: NodeSet = self.scenario.cluster.initial_members().into_iter().collect();
        for machine_id in members.iter() {
            self.wipe_directory(machine_id);
            self.start_with_command(
                machine_id,
                CommandLine { members, token: Some(NEW_TOKEN), ..CommandLine::of(Mode::New) },
            );
        }
    }
}

/// Whether a peer rejects this member as an earlier start of its disk. A running member does not act on that if the
/// peer has restarted, because the peer may be a clone. So the operator has to restart the member.
fn is_superseded(report: &Report) -> bool {
    report.quarantine.is_none()
        && matches!(report.rejection, Some((_, LinkRejection::Incarnation | LinkRejection::OldCopy)))
}

/// Only a voter can make a member retire its disk, so a reader's rejection lasts until the operator acts.
fn is_old_copy_for_reader(report: &Report) -> bool {
    let is_reader = |peer| report.spec.as_ref().is_some_and(|spec| spec.role(peer) == ConfiguredRole::Reader);
    is_superseded(report) && report.rejection.is_some_and(|(peer, _)| is_reader(peer))
}

fn member_id_at(membership: &Membership, machine_id: NodeId) -> Option<NodeId> {
    membership.voters.iter().find(|(_, disk)| machine_at(&disk.addresses) == Some(machine_id)).map(|(id, _)| *id)
}
