//! After the plan, all links heal and all machines are switched on. An operator then follows the ways back, knowing
//! only what members report. Each way is taken once. In the end, each first machine must vote and serve a new write.
//!
//! | the reports show | the operator |
//! | --- | --- |
//! | a leader | keeps the cluster with the highest revision, and lets all machines join that are not fit for it |
//! | members across a fork from the leader | stops them all, before they join anew |
//! | a voter at another address than its cluster lists | moves it |
//! | a machine that has joined, but whose former disk has the vote | replaces that disk |
//! | a member that is refused as a copy, but not in quarantine | restarts it |
//! | no leader, and the freshest member in a quarantine that can be lifted | lifts it |
//! | no leader, but data | takes over on the freshest member |
//! | no member that has ever served | begins again with another token, unless a quorum only waits for emptied disks |

use super::{addresses_of, machine_at};
use crate::{
    oracle::Oracle,
    scenario::faults::{CommandLine, Mode},
    world::{Phase, World, trace_event::TraceEvent},
};
use iosdb_core::{
    ClusterId, ConnectionId, Edit, Membership, MembershipEntry, Nanos, NodeId, NodeSet, Reservation, Time, View,
    message::{Admin, LinkRejection, Quarantine, Report, ReportedRole},
};
use std::collections::{BTreeMap, BTreeSet};

const ROUND: Nanos = Nanos::millis(500);
/// How long the operator waits for a leader. That suffices for a half-open connection to end, and for an election.
const PATIENCE: Nanos = Nanos::secs(9);
/// No seed uses this token.
const NEW_TOKEN: u8 = u8::MAX;

type Reports = BTreeMap<NodeId, Report>;

#[derive(Default)]
struct Operator {
    kept: Option<ClusterId>,
    /// What has been done, on which machine, and for which cluster.
    done: BTreeSet<(&'static str, NodeId, Option<ClusterId>)>,
}

impl World {
    pub(super) fn restore_service(&mut self, within: Nanos) {
        let began = self.now();
        let nodes = self.machine_names().collect();
        self.outcome.checks.count(Oracle::Liveness);
        self.phase = Phase::Liveness(began + within);
        self.plan.clear();
        self.network.heal_permanently(nodes);
        self.trace(TraceEvent::Healed { nodes });
        for at in nodes.iter() {
            _ = self.incarnation_of(at) > 0 && self.launch(at);
        }
        let mut operator = Operator::default();
        let mut waits_since = began;
        self.run_fleet_for(Nanos::secs(3));
        for at in nodes.iter() {
            if self.machine(at).image.address != at {
                self.advise(format!("switches off {at}, which announces the address of another machine"));
                self.kill(at, false, None);
            }
        }
        while self.outcome.violation.is_none() {
            let reports: Reports = nodes.iter().filter_map(|at| Some((at, self.node_at(at)?.report()))).collect();
            let leaders = reports.iter().filter(|(_, it)| it.status.role == ReportedRole::Leader);
            let leader = leaders.max_by_key(|(_, it)| (it.status.cluster == operator.kept, it.status.revision));
            if self.now() >= began + within {
                let states: Vec<_> =
                    reports.iter().map(|(at, it)| format!("{at} is {}", it.status.role.name())).collect();
                let text = format!("the operator knows no further recovery procedure: {}", states.join(", "));
                self.report_violation(Oracle::Liveness, text);
            } else if let Some((&at, _)) =
                reports.iter().find(|(at, it)| is_superseded(it) && operator.done.insert(("restart", **at, None)))
            {
                self.advise(format!("restarts {at}, because a member has met a later start of its disk"));
                self.kill(at, false, Some(ROUND));
            } else if let Some((leader, report)) = leader {
                operator.kept = report.status.cluster;
                waits_since = self.now();
                if self.gather(&mut operator, &reports, *leader, began) {
                    return;
                }
            } else if waits_since + PATIENCE <= self.now() {
                self.recover_cluster(&mut operator, &reports);
                waits_since = self.now();
            }
            self.run_fleet_for(ROUND);
        }
    }

    fn run_fleet_for(&mut self, time: Nanos) {
        let until = self.now() + time;
        while self.outcome.violation.is_none() && self.advance_fleet(until) {}
    }

    fn advise(&mut self, text: String) {
        self.trace(TraceEvent::Remark(format!("+ The operator {text}.")));
    }

    /// Brings machines into the cluster of `leader`. Returns whether all have served a write from after `since`.
    fn gather(&mut self, operator: &mut Operator, reports: &Reports, leader: NodeId, since: Time) -> bool {
        let membership = self.node_at(leader).expect("it has reported").membership();
        for (at, Report { status, .. }) in reports {
            let is_elsewhere =
                |disk: &MembershipEntry| disk.nonce == self.disk_at(*at) && id_at(&membership, *at).is_none();
            if membership.voters.get(&status.node).is_some_and(is_elsewhere) {
                let edit = Edit { moves: [(status.node, addresses_of(*at))].into(), ..Edit::default() };
                self.edit_members(leader, &edit, &format!("move member {} to {at}", status.node.0));
                return false;
            }
        }
        // Either end of a link may be the one that reports the fork.
        let is_forked =
            |it: &Report| it.forks.contains(&membership.node) || reports[&leader].forks.contains(&it.status.node);
        for (at, report) in reports.iter().filter(|(_, it)| it.quarantine.is_none() && is_forked(it)) {
            let task = if report.status.role == ReportedRole::Learner {
                "stop a forked learner"
            } else {
                "stop a forked voter"
            };
            if report.status.cluster == operator.kept && operator.done.insert((task, *at, operator.kept)) {
                self.advise(format!("stops {at}, so that no new disk copies its side of the fork"));
                self.kill(*at, false, None);
                operator.done.remove(&("join", *at, operator.kept));
                return false;
            }
        }
        let voters = membership.voters.values().filter_map(|disk| machine_at(&disk.addresses));
        let mut is_done = true;
        for at in voters.chain(self.scenario.cluster.initial_members()).collect::<NodeSet>().iter() {
            let fits = |it: &&Report| {
                it.status.cluster == operator.kept && it.quarantine.is_none() && !it.forks.contains(&membership.node)
            };
            let listed = reports.get(&at).filter(fits).and_then(|it| membership.voters.get(&it.status.node));
            let votes = listed.is_some_and(|disk| disk.nonce == self.disk_at(at));
            is_done &= votes && self.driver(at).observed.served_at > since;
            let is_rejected =
                reports.get(&at).is_some_and(|it| it.rejection.is_some_and(|(by, _)| by == membership.node));
            if votes && !is_rejected {
                continue;
            }
            // Both ways to a vote are in use: by a reservation, and in place of a lost disk.
            let replaces = id_at(&membership, at).is_some() && self.scenario.seed.is_multiple_of(2);
            let is_reserved = membership.reservations.values().any(|it| machine_at(&it.addresses) == Some(at));
            let task = ("join", at, operator.kept);
            if operator.done.contains(&task) {
                // The reservation may have promoted the machine's former disk just before it was wiped.
                if listed.is_some() && !votes && !replaces {
                    let edit = Edit { replace: NodeSet::only(reports[&at].status.node), ..Edit::default() };
                    self.edit_members(leader, &edit, &format!("replace the disk of {at}"));
                }
                continue;
            } else if !replaces && !is_reserved {
                self.free_capacity(leader, at);
                continue;
            }
            operator.done.insert(task);
            self.advise(format!("lets {at} join the cluster of {leader}"));
            let quarantine = reports.get(&at).and_then(|it| it.quarantine.as_ref());
            if replaces || !matches!(quarantine, Some(Quarantine::ClusterConflict(_))) {
                self.wipe_directory(at);
            }
            let mode = if replaces { Mode::Auto } else { Mode::Existing };
            self.start_with(at, CommandLine { members: NodeSet::only(leader), ..CommandLine::of(mode) });
        }
        is_done
    }

    pub(super) fn resolve_leader(&self) -> Option<NodeId> {
        let leaders = self.processes.iter().filter(|it| it.leading.is_some());
        leaders.max_by_key(|it| it.node.as_ref().map(|node| node.status().revision)).map(|it| it.id)
    }

    /// Asks for the removal of the voter at an address, or else for a reservation. Returns whether that is a change.
    pub(super) fn free_capacity(&mut self, leader: NodeId, at: NodeId) -> bool {
        let membership = self.node_at(leader).expect("a leader runs").membership();
        let is_free = |id: &NodeId| !membership.voters.contains_key(id) && !membership.reservations.contains_key(id);
        let free = (at.0..).map(NodeId).find(is_free).expect("there are more ids than machines");
        let reservation =
            Reservation { addresses: addresses_of(at), promotes: true, role: iosdb_core::ConfiguredRole::Voter };
        let (edit, text) = match id_at(&membership, at) {
            Some(id) => (Edit { remove: NodeSet::only(id), ..Edit::default() }, "remove the member"),
            None => (Edit { reserve: [(free, reservation)].into(), ..Edit::default() }, "expect a member"),
        };
        self.edit_members(leader, &edit, &format!("{text} at {at}"))
    }

    fn edit_members(&mut self, leader: NodeId, edit: &Edit, text: &str) -> bool {
        let Some(Ok(Some(change))) = self.node_at(leader).map(|node| node.membership().edited(edit)) else {
            return false;
        };
        self.tell(leader, "members", || format!("is asked to {text}"));
        self.request(leader, ConnectionId(0), Admin::ChangeMembers { change: Box::new(change), force: true });
        true
    }

    pub(super) fn lift_quarantine(&mut self, at: NodeId) -> bool {
        let Some(stored) = self.directory(at).metadata.as_mut().filter(|it| it.quarantine.is_some()) else {
            return false;
        };
        stored.resume();
        self.tell(at, "resumes", || "is told to leave its quarantine".into());
        self.with_gate(at, |gate, _| gate.metadata.resume());
        true
    }

    fn recover_cluster(&mut self, operator: &mut Operator, reports: &Reports) {
        // The start of a sealed disk prints this advice.
        if let Some(at) = self.machine_names().find(|at| {
            self.machine(*at).image.address == *at && self.is_sealed(*at) && operator.done.insert(("repeat", *at, None))
        }) {
            self.advise(format!("repeats the takeover on {at}"));
            return self.command_takeover(at);
        }
        let served = reports.iter().filter(|(_, it)| it.status.view > View::ZERO && it.status.last.0 > 0);
        let Some((&freshest, report)) = served.max_by_key(|(_, it)| (it.status.revision, it.status.last)) else {
            return self.begin_again(operator, reports);
        };
        let cluster = report.status.cluster;
        let mut has_lifted = false;
        for (&at, report) in reports {
            if report.status.cluster != cluster {
                self.advise(format!("switches off {at}, which is not in the cluster of {freshest}"));
                self.kill(at, false, None);
            } else if report.quarantine.is_some() && operator.done.insert(("resume", at, cluster)) {
                has_lifted |= self.lift_quarantine(at);
            }
        }
        if !has_lifted && operator.done.insert(("take over", freshest, cluster)) {
            self.advise(format!("finds no leader, and takes over on {freshest}, which is the freshest"));
            self.command_takeover(freshest);
        }
    }

    fn begin_again(&mut self, operator: &mut Operator, reports: &Reports) {
        let is_emptied = |id: &NodeId| {
            let is_rejected =
                |it: &Report| it.quarantine.is_none() && matches!(it.rejection, Some((_, LinkRejection::Disk)));
            reports.values().any(|it| it.status.node == *id && is_rejected(it))
        };
        let will_begin = reports.values().any(|Report { status, rejection, .. }| {
            status.cluster.is_some()
                && rejection.is_none()
                && status.role == ReportedRole::Bootstrapping
                && status.reachable.len() * 2 > status.members.len()
                && status.members.iter().all(|id| status.reachable.contains(id) || is_emptied(id))
        });
        if will_begin || !operator.done.insert(("begin again", NodeId(0), None)) {
            return;
        }
        self.advise("finds no data, and begins again with another token".into());
        let members: NodeSet = self.scenario.cluster.initial_members().into_iter().collect();
        for at in members.iter() {
            self.wipe_directory(at);
            self.start_with(at, CommandLine { members, token: Some(NEW_TOKEN), ..CommandLine::of(Mode::New) });
        }
    }
}

/// A running member does not believe a peer that has restarted, because that may be a clone.
fn is_superseded(report: &Report) -> bool {
    report.quarantine.is_none()
        && matches!(report.rejection, Some((_, LinkRejection::Incarnation | LinkRejection::OldCopy)))
}

fn id_at(membership: &Membership, at: NodeId) -> Option<NodeId> {
    membership.voters.iter().find(|(_, disk)| machine_at(&disk.addresses) == Some(at)).map(|(id, _)| *id)
}
