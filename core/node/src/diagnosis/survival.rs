//! Determines which failures a running cluster survives now. [`Layout`] has the rules.

use super::{
    Observations, Problem, Step,
    conditions::{BEHIND, REPAIRING},
    consensus::state_age,
};
use crate::{
    configuration::layout::{Delays, Layout, Progress},
    ids::{NodeId, NodeSet},
    message::{Report, ReportedRole, Storage},
    time::Nanos,
};
use alloc::{
    borrow::ToOwned,
    collections::BTreeMap,
    format,
    string::{String, ToString},
    vec,
    vec::Vec,
};

/// The name of the problem, of its alert, and of its section in the runbook.
pub const NO_FAILURE_SURVIVED: &str = "no-failure-survived";

/// The layout of a cluster, together with the observed state of its members.
pub struct ClusterSurvival {
    pub layout: Layout,
    pub leader: Option<NodeId>,
    /// The members that count as lost, each with the reason.
    pub down: BTreeMap<NodeId, &'static str>,
    /// The sync and round-trip times of the members that are not down.
    pub delays: Delays,
    /// The members whose state is older than the leader's, each with the age of that state.
    pub lags: BTreeMap<NodeId, Nanos>,
    pub heartbeat: Nanos,
    pub election_timeout: Nanos,
}

impl ClusterSurvival {
    /// Takes the layout from the leader, or else from the member with the newest view. `None` if there is no such
    /// report, or it has no layout.
    pub fn of(observations: &Observations<'_>) -> Option<Self> {
        let reports = || observations.reports();
        let leader_report = observations.leader();
        let source = leader_report
            .or_else(|| reports().max_by_key(|report| (report.quarantine.is_none(), report.status.view)))?;
        let heartbeat = source.heartbeat;
        let election_timeout = source.election_timeout;
        let layout = source.layout()?;
        let leader = leader_report.map(|report| report.status.node);
        let mut down = BTreeMap::new();
        let mut delays = Delays::default();
        let mut lags = BTreeMap::new();
        for id in layout.members().iter() {
            let report =
                reports().find(|report| (report.status.cluster, report.status.node) == (source.status.cluster, id));
            match usable_report(report, leader_report) {
                Ok(Report { status, host, .. }) => {
                    delays.syncs.insert(id, host.sync_median);
                    delays.round_trips.extend(host.round_trips.iter().map(|(peer, time)| ((id, *peer), *time)));
                    lags.extend(state_age(status, &source.status).map(|age| (id, age)));
                }
                Err(reason) => _ = down.insert(id, reason),
            }
        }
        Some(Self { layout, leader, down, delays, lags, heartbeat, election_timeout })
    }

    pub fn lost(&self) -> NodeSet {
        self.down.keys().copied().collect()
    }

    /// Whether the cluster has a leader, and the members that are not down are enough to commit writes.
    pub fn commits(&self) -> bool {
        let working = self.layout.members().difference(self.lost());
        self.leader.is_some() && self.layout.configuration.quorums().has_phase2_quorum(working)
    }

    /// Whether the cluster commits writes although members are down, and would not survive another failure.
    pub(super) fn is_at_its_limit(&self) -> bool {
        self.commits() && !self.down.is_empty() && self.layout.survival(self.lost()).tolerated_failures() == 0
    }

    /// The warning for a layout that survives no failure even if all its members work. A single-member cluster gets
    /// none, because nobody expects it to survive one.
    pub(super) fn problem(&self) -> Option<Problem> {
        let survival = self.layout.survival(NodeSet::EMPTY);
        let spec = self.layout.configuration.spec();
        (survival.tolerated_failures() == 0 && spec.members.len() > 1).then(|| {
            let description =
                format!("it survives no failure: the loss of {} would stop it", survival.smallest_outage_set);
            let step = Step::AddVoters { voters: spec.voters(), quorum: spec.quorum.to_string() };
            Problem { is_current: false, ..Problem::new(NO_FAILURE_SURVIVED, None, (description, step.into())) }
        })
    }

    /// Remarks on fault tolerance that are not listed as problems, because they follow from other problems or may be
    /// intended.
    pub fn notes(&self) -> Vec<String> {
        let lost = self.lost();
        let survival = self.layout.survival(self.lost());
        match (self.layout.impact_of_losing(lost).progress, self.leader) {
            (Progress::Continues, _) => {}
            (Progress::UntilElection, Some(leader)) => {
                return vec![format!("the cluster cannot elect another leader, so do not restart {leader}")];
            }
            _ => return Vec::new(),
        }
        let is_used_up =
            survival.tolerated_failures() == 0 && self.layout.survival(NodeSet::EMPTY).tolerated_failures() > 0;
        let zones = survival.zones_where(|fate| !fate.stays_available());
        let notes = [
            is_used_up.then(|| "the cluster survives no further failure".to_owned()),
            (!zones.is_empty()).then(|| format!("the loss of {} would stop the cluster", zones.join(" or "))),
        ];
        notes.into_iter().flatten().collect()
    }
}

/// The report of a member that the cluster can count on, or else the reason why it cannot.
fn usable_report<'a>(report: Option<&'a Report>, leader: Option<&Report>) -> Result<&'a Report, &'static str> {
    let report = report.ok_or("it does not respond")?;
    let faults = [
        (matches!(report.status.role, ReportedRole::Learner | ReportedRole::Quarantined), "it has no vote"),
        (report.host.storage != Storage::Writable, "its disk does not work"),
        (REPAIRING.describe(report).is_some(), "its disk has lost records"),
        (BEHIND.describe(report).is_some(), "it is behind"),
        (
            leader.is_some_and(|leader| leader.lagging.contains(&report.status.node)),
            "it does not keep up with the leader",
        ),
    ];
    faults.into_iter().find(|(holds, _)| *holds).map_or(Ok(report), |(_, reason)| Err(reason))
}
