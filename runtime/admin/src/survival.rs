//! Determines which failures a running cluster survives now, and whether a configuration change would reduce that.
//! [`Layout`] has the rules.

use crate::{
    diagnosis::Diagnostic,
    members::{PolledMember, leader, member_names},
};
use iosdb_core::{
    Change, Configuration, Delays, Layout, Membership, Nanos, NodeId, NodeSet, Progress,
    message::{Report, ReportedRole, Storage},
};
use iosdb_server::conditions::{BEHIND, REPAIRING};
use std::collections::BTreeMap;

/// The name of the diagnostic, of its alert, and of its section in the runbook.
pub const NO_FAILURE_SURVIVED: &str = "no-failure-survived";

/// A member that the leader has not heard from for this long counts as down.
const SILENCE_MAX: Nanos = Nanos::secs(2);

/// The layout of a cluster, together with the observed state of its members.
pub struct ClusterSurvival {
    pub layout: Layout,
    pub leader: Option<NodeId>,
    /// The members that count as lost, each with the reason.
    pub down: BTreeMap<NodeId, &'static str>,
    /// The sync and round-trip times of the members that are not down.
    pub delays: Delays,
    /// The members that are more than a window behind the leader, each with the age of its state.
    pub lags: BTreeMap<NodeId, Nanos>,
    pub heartbeat: Nanos,
    pub election_timeout: Nanos,
}

impl ClusterSurvival {
    /// Takes the layout from the leader, or else from the member with the newest view. `None` if there is no such
    /// report, or it has no layout.
    pub fn of(members: &[PolledMember]) -> Option<Self> {
        let reports = || members.iter().filter_map(|member| member.response.as_ref().ok());
        let leader_report = leader(members).and_then(|leader| leader.response.as_ref().ok());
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
                    if status.applied.plus(layout.configuration.window()) < source.status.applied {
                        lags.insert(id, source.status.log_time.since(status.log_time));
                    }
                }
                Err(reason) => _ = down.insert(id, reason),
            }
        }
        Some(Self { layout, leader, down, delays, lags, heartbeat, election_timeout })
    }

    pub fn lost(&self) -> NodeSet {
        self.down.keys().copied().collect()
    }

    /// The diagnostic for a layout that survives no failure even if all its members work. A single-member cluster gets
    /// none, because nobody expects it to survive one.
    pub fn diagnostic(&self) -> Option<Diagnostic> {
        let survival = self.layout.survival(NodeSet::EMPTY);
        let spec = self.layout.configuration.spec();
        (survival.tolerated_failures() == 0 && spec.members.len() > 1).then(|| {
            let description =
                format!("it survives no failure: the loss of {} would stop it", survival.smallest_outage_set);
            let next_step = format!(
                "its voters are {}, with the quorum system {}. To tolerate one failure, use three voters with \
                 majority quorums",
                member_names(spec.voters()),
                spec.quorum
            );
            Diagnostic::new(NO_FAILURE_SURVIVED, None, description, next_step.into()).into_warning()
        })
    }

    /// Remarks on fault tolerance that are not diagnostics, because they follow from other diagnostics or may be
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

/// Describes how `change` would reduce the cluster's fault tolerance. `None` if it would not.
pub fn fault_tolerance_loss(membership: &Membership, change: &Change) -> Option<String> {
    // Both layouts use the new zone labels, because relabeling does not move a machine. A change may list no addresses,
    // so the current ones serve as defaults.
    let current_addresses = membership.voters.iter().map(|(id, entry)| (id, &entry.addresses));
    let addresses = current_addresses.chain(change.draft.members.iter().zip(&change.addresses));
    let zones: BTreeMap<_, _> = addresses.map(|(id, addresses)| (*id, addresses.zone.clone())).collect();
    let [before, after] = [&membership.in_force.draft, &change.draft]
        .map(|spec| Some(Layout::new(Configuration::new(spec.clone()).ok()?, zones.clone())));
    let before = before?;
    let after = after?;
    let is_down = |id: &NodeId| {
        *id != membership.node && membership.voters[id].silent.is_none_or(|silence| silence > SILENCE_MAX)
    };
    let down: NodeSet = membership.voters.keys().copied().filter(is_down).collect();
    let [failures_before, failures_after] = [&before, &after].map(|layout| layout.survival(down).tolerated_failures());
    let describe_while_down =
        || format!("the cluster would survive fewer failures while {} does not respond", member_names(down));
    after.describe_regression_from(&before).or_else(|| (failures_after < failures_before).then(describe_while_down))
}

/// Rejects a change that would reduce the cluster's fault tolerance, unless `force` is set.
pub fn check_survival(membership: &Membership, change: &Change, force: bool) -> Result<(), String> {
    fault_tolerance_loss(membership, change)
        .filter(|_| !force)
        .map_or(Ok(()), |reason| Err(format!("{reason}; pass --force to continue anyway")))
}
