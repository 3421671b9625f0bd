//! What a running cluster survives now, and whether a change makes that less. [`Layout`] has the rules.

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

/// The name of the finding, of its alert, and of its section in the runbook.
pub const NO_FAILURE_SURVIVED: &str = "no-failure-survived";

/// A member that the leader has not heard for this long counts as down.
const SILENCE_MAX: Nanos = Nanos::secs(2);

/// A layout, with what is known of its members.
pub struct Situation {
    pub layout: Layout,
    pub leader: Option<NodeId>,
    /// The members that count as lost, each with the reason.
    pub down: BTreeMap<NodeId, &'static str>,
    /// Those of the other members.
    pub delays: Delays,
    /// The members that are more than a window behind the leader, each with the age of its state.
    pub lags: BTreeMap<NodeId, Nanos>,
    pub heartbeat: Nanos,
    pub election_timeout: Nanos,
}

impl Situation {
    /// Takes the layout from the leader, or else from the member with the newest view. `None` if no member tells.
    pub fn of(members: &[PolledMember]) -> Option<Self> {
        let reports = || members.iter().filter_map(|member| member.response.as_ref().ok());
        let leading = leader(members).and_then(|leader| leader.response.as_ref().ok());
        let source = leading.or_else(|| reports().max_by_key(|it| (it.quarantine.is_none(), it.status.view)))?;
        let heartbeat = source.heartbeat;
        let election_timeout = source.election_timeout;
        let layout = source.layout()?;
        let leader = leading.map(|report| report.status.node);
        let mut down = BTreeMap::new();
        let mut delays = Delays::default();
        let mut lags = BTreeMap::new();
        for id in layout.members().iter() {
            let report = reports().find(|it| (it.status.cluster, it.status.node) == (source.status.cluster, id));
            match working(report, leading) {
                Ok(Report { status, host, .. }) => {
                    delays.syncs.insert(id, host.sync_median);
                    delays.round_trips.extend(host.round_trips.iter().map(|(peer, time)| ((id, *peer), *time)));
                    if status.applied.plus(layout.configuration.window()) < source.status.applied {
                        lags.insert(id, source.status.log_time.since(status.log_time));
                    }
                }
                Err(why) => _ = down.insert(id, why),
            }
        }
        Some(Self { layout, leader, down, delays, lags, heartbeat, election_timeout })
    }

    pub fn lost(&self) -> NodeSet {
        self.down.keys().copied().collect()
    }

    /// The finding about a layout that survives no failure even if all its members work. Of one member, nobody expects
    /// that.
    pub fn diagnostic(&self) -> Option<Diagnostic> {
        let survival = self.layout.survival(NodeSet::EMPTY);
        let draft = self.layout.configuration.spec();
        (survival.failures() == 0 && draft.members.len() > 1).then(|| {
            let description = format!("it survives no failure: the loss of {} would stop it", survival.stopping);
            let next_step = format!(
                "its voters are {}, with the quorum system {}; a majority of three survives one failure",
                member_names(draft.voters()),
                draft.quorum
            );
            Diagnostic::new(NO_FAILURE_SURVIVED, None, description, next_step.into()).into_warning()
        })
    }

    /// What is good to know, but no problem of its own: it follows from other findings, or may be intended.
    pub fn notes(&self) -> Vec<String> {
        let lost = self.lost();
        let survival = self.layout.survival(self.lost());
        match (self.layout.fate(lost).progress, self.leader) {
            (Progress::GoesOn, _) => {}
            (Progress::UntilElection, Some(leader)) => {
                return vec![format!("the cluster cannot elect another leader, so do not restart {leader}")];
            }
            _ => return Vec::new(),
        }
        let is_used_up = survival.failures() == 0 && self.layout.survival(NodeSet::EMPTY).failures() > 0;
        let zones = survival.zones_where(|fate| !fate.goes_on());
        let notes = [
            is_used_up.then(|| "the cluster survives no further failure".to_owned()),
            (!zones.is_empty()).then(|| format!("the loss of {} would stop the cluster", zones.join(" or "))),
        ];
        notes.into_iter().flatten().collect()
    }
}

/// The report of a member that the cluster can count on, or else the reason why it cannot.
fn working<'a>(report: Option<&'a Report>, leader: Option<&Report>) -> Result<&'a Report, &'static str> {
    let report = report.ok_or("it does not answer")?;
    let faults = [
        (matches!(report.status.role, ReportedRole::Learner | ReportedRole::Quarantined), "it has no vote"),
        (report.host.storage != Storage::Writable, "its disk does not work"),
        (REPAIRING.describe(report).is_some(), "its disk has lost records"),
        (BEHIND.describe(report).is_some(), "it is behind"),
        (leader.is_some_and(|it| it.lagging.contains(&report.status.node)), "it does not keep up with the leader"),
    ];
    faults.into_iter().find(|(holds, _)| *holds).map_or(Ok(report), |(_, why)| Err(why))
}

/// Says in what the cluster would survive less after `change`.
pub fn shortfall(membership: &Membership, change: &Change) -> Option<String> {
    // Both layouts get the new labels, since a label moves no machine. A change may list no addresses.
    let old = membership.voters.iter().map(|(id, disk)| (id, &disk.addresses));
    let addresses = old.chain(change.draft.members.iter().zip(&change.addresses));
    let zones: BTreeMap<_, _> = addresses.map(|(id, addresses)| (*id, addresses.zone.clone())).collect();
    let [before, after] = [&membership.in_force.draft, &change.draft]
        .map(|draft| Some(Layout::new(Configuration::new(draft.clone()).ok()?, zones.clone())));
    let before = before?;
    let after = after?;
    let is_down =
        |id: &NodeId| *id != membership.node && membership.voters[id].silent.is_none_or(|it| it > SILENCE_MAX);
    let down: NodeSet = membership.voters.keys().copied().filter(is_down).collect();
    let [old, new] = [&before, &after].map(|layout| layout.survival(down).failures());
    let now = || format!("the cluster would survive fewer failures while {} does not answer", member_names(down));
    after.falls_short_of(&before).or_else(|| (new < old).then(now))
}

/// Refuses a change after which the cluster would survive less, unless it is forced.
pub fn check_survival(membership: &Membership, change: &Change, force: bool) -> Result<(), String> {
    shortfall(membership, change).filter(|_| !force).map_or(Ok(()), |why| Err(format!("{why}; --force accepts that")))
}
