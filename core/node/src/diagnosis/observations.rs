//! What an observer has learned about the members, and what follows from that for the cluster as a whole.

use super::{BlindSpot, LastResort, conditions::unreachable_peers};
use crate::{
    configuration::{Configuration, role::ConfiguredRole},
    ids::{ClusterId, NodeId, NodeSet, View},
    message::{LinkRejection, Quarantine, Report, ReportedRole, StartupOptions, Status},
    time::Nanos,
};
use alloc::{string::String, vec::Vec};

/// The result of polling all members from one place.
#[derive(Clone, Debug, Default)]
pub struct Observations<'a> {
    pub members: Vec<Observation<'a>>,
    /// The member that has polled the others, or `None` if a client has.
    pub observer: Option<NodeId>,
    /// The configuration in the observer's own file. It is used only if no member responds.
    pub configured: Option<Configuration>,
}

/// A member, or an address at which one is expected.
#[derive(Clone, Debug)]
pub struct Observation<'a> {
    /// The member's client address.
    pub endpoint: &'a str,
    /// The member's id. If it did not respond, this is the id that other members associate with its address.
    pub node: Option<NodeId>,
    pub response: Result<&'a Report, Silence>,
    /// How the member was started, if that is known.
    pub startup_options: Option<&'a StartupOptions>,
    /// Duration of the request.
    pub latency: Nanos,
    /// How far the member's clock is ahead of the observer's. The measurement is off by at most half of `latency`.
    pub clock_offset_ns: i64,
}

/// What is known about a member that has sent no report.
#[derive(Clone, Debug)]
pub struct Silence {
    pub cause: SilenceCause,
    /// The error of the request, for use in a sentence.
    pub error: String,
    /// `None` unless the observer can read the member's data directory.
    pub directory: Option<DirectoryState>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SilenceCause {
    /// The member rejects the observer, because of TLS or permissions.
    AccessDenied,
    /// The endpoint responds, but is not a client port.
    WrongPort,
    /// The member runs with an empty data directory, and waits for a cluster to join.
    WaitsWithoutData,
    /// The member is still reading its data directory.
    Starting,
    /// A process has accepted the connection, but has not responded as a member.
    Unresponsive,
    /// The address is on the observer's own machine, and nothing listens there.
    Stopped,
    /// No connection to the member's machine could be made. Even a refusal does not show that the member is stopped,
    /// because firewalls refuse connections too.
    Unreachable,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DirectoryState {
    Present,
    /// The directory is missing or empty.
    Blank,
    /// A recovery has begun with the directory, so its member can never start again.
    Sealed,
}

impl<'a> Observation<'a> {
    pub fn report(&self) -> Option<&'a Report> {
        self.response.as_ref().ok().copied()
    }

    pub(super) fn quarantine(&self) -> Option<&'a Quarantine> {
        self.report()?.quarantine.as_ref()
    }

    pub(super) fn cause(&self) -> Option<SilenceCause> {
        self.response.as_ref().err().map(|silence| silence.cause)
    }

    pub(super) fn directory(&self) -> Option<DirectoryState> {
        self.response.as_ref().err()?.directory
    }

    /// Whether the member's data directory is known to be empty or missing.
    pub(super) fn lacks_data(&self) -> bool {
        self.cause() == Some(SilenceCause::WaitsWithoutData) || self.directory() == Some(DirectoryState::Blank)
    }

    /// Whether the member may be taking part in its cluster, although it has sent no report.
    pub(super) fn may_be_serving(&self) -> bool {
        use SilenceCause::{AccessDenied, Unreachable, Unresponsive, WrongPort};
        matches!(self.cause(), Some(AccessDenied | WrongPort | Unresponsive | Unreachable)) && !self.lacks_data()
    }
}

/// Whether the member has a vote, and may use it.
pub(super) fn takes_part(status: &Status) -> bool {
    !matches!(status.role, ReportedRole::Learner | ReportedRole::Quarantined)
}

/// Whether a disk was rolled back to before the end of the bootstrap. It needs every first member to finish that, so
/// one rejection keeps it from voting. If that comes from a reader, the member does not go into quarantine.
pub(super) fn is_stuck_in_bootstrap(report: &Report) -> bool {
    report.status.role == ReportedRole::Bootstrapping
        && matches!(report.rejection, Some((_, LinkRejection::OldCopy | LinkRejection::Incarnation)))
}

/// The leader of `cluster`. If several members claim to lead, the one with the highest view.
pub fn leader_of<'a>(reports: impl Iterator<Item = &'a Report>, cluster: ClusterId) -> Option<&'a Report> {
    let leaders = reports.filter(|report| report.status.role == ReportedRole::Leader);
    leaders.filter(|report| report.status.cluster == Some(cluster)).max_by_key(|report| report.status.view)
}

/// The leader of the cluster to which most members belong.
pub fn leader<'a>(reports: impl Iterator<Item = &'a Report> + Clone) -> Option<&'a Report> {
    leader_of(reports.clone(), main_cluster(reports)?)
}

/// The report that knows the configuration of the main cluster best: that of its leader, or else the most recent one.
pub fn newest_report<'a>(reports: impl Iterator<Item = &'a Report> + Clone) -> Option<&'a Report> {
    // If no member is active in any cluster, retired directories may still hold the data of one.
    let is_retired = |report: &&Report| matches!(report.quarantine, Some(Quarantine::OldCopy | Quarantine::Forked));
    let retired_cluster = || newest_in(reports.clone().filter(is_retired))?.status.cluster;
    let cluster = main_cluster(reports.clone()).or_else(retired_cluster);
    newest_in(reports.filter(|report| cluster.is_none() || report.status.cluster == cluster))
}

fn newest_in<'a>(reports: impl Iterator<Item = &'a Report>) -> Option<&'a Report> {
    reports.max_by_key(|Report { status, .. }| {
        (status.view.epoch(), status.role == ReportedRole::Leader, takes_part(status), status.commit_index)
    })
}

/// The cluster with the most members. A member that has yielded to a takeover counts for the cluster that has replaced
/// its own, and other members in quarantine do not count. If that cluster has a leader, it wins whatever its size. In a
/// tie, a cluster with a leader wins. Among clusters without one, the highest revision wins, because a successor's
/// revisions are above those of the cluster that it has replaced. Otherwise the one that appears first wins.
///
/// A replaced cluster that has neither a leader nor a quorum always loses, because its successor would refuse a
/// takeover by one of its members.
fn main_cluster<'a>(reports: impl Iterator<Item = &'a Report> + Clone) -> Option<ClusterId> {
    let active = reports.clone().filter(|report| report.status.role != ReportedRole::Quarantined);
    let counts_for = |report: &Report| match &report.quarantine {
        None => report.status.cluster,
        Some(Quarantine::TakenOver(other)) => other.cluster,
        Some(_) => None,
    };
    let rank = |cluster: &ClusterId| {
        let members = reports.clone().filter(|report| counts_for(report) == Some(*cluster));
        let has_leader = leader_of(active.clone(), *cluster).is_some();
        let has_taken_over = members.clone().any(|report| report.quarantine.is_some());
        let revision = members.clone().map(|report| report.status.revision).max().filter(|_| !has_leader);
        let is_replaced = active.clone().any(|report| report.ancestors.contains(cluster));
        let own = active.clone().filter(|report| report.status.cluster == Some(*cluster));
        let may_serve = own.clone().any(|report| report.status.leader.is_some()) || has_quorum(own);
        (may_serve || !is_replaced, has_leader && has_taken_over, members.count(), has_leader, revision)
    };
    let clusters: Vec<ClusterId> = active.clone().filter_map(|report| report.status.cluster).collect();
    clusters.into_iter().rev().max_by_key(rank)
}

/// Whether the members that have sent `reports`, which are all from one cluster, can elect a leader.
fn has_quorum<'a>(reports: impl Iterator<Item = &'a Report> + Clone) -> bool {
    let voters = reports.clone().filter(|report| takes_part(&report.status) && report.forks.is_empty());
    let voters = voters.map(|report| report.status.node).collect();
    let spec = newest_in(reports).and_then(|report| report.spec.clone());
    spec.and_then(|spec| Configuration::new(spec).ok()).is_some_and(|known| known.quorums().has_both_quorums(voters))
}

/// The most common of `values`. In a tie, the first one wins.
pub(super) fn most_common<T: PartialEq + Copy>(values: impl Iterator<Item = T>) -> Option<T> {
    let values: Vec<T> = values.collect();
    values.iter().copied().rev().max_by_key(|value| values.iter().filter(|other| *other == value).count())
}

impl<'a> Observations<'a> {
    pub(super) fn reports(&self) -> impl Iterator<Item = &'a Report> + Clone {
        self.members.iter().filter_map(Observation::report)
    }

    pub(super) fn statuses(&self) -> impl Iterator<Item = &'a Status> + Clone {
        self.reports().map(|report| &report.status)
    }

    pub(super) fn reports_in(&self, cluster: Option<ClusterId>) -> impl Iterator<Item = &'a Report> + Clone {
        self.reports().filter(move |report| report.status.cluster == cluster)
    }

    pub(super) fn leader(&self) -> Option<&'a Report> {
        leader(self.reports())
    }

    pub(super) fn newest_report(&self) -> Option<&'a Report> {
        newest_report(self.reports())
    }

    pub(super) fn newest_report_in(&self, cluster: Option<ClusterId>) -> Option<&'a Report> {
        newest_in(self.reports_in(cluster))
    }

    /// The cluster that the diagnosis is about. Members of other clusters are reported as misplaced.
    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.newest_report()?.status.cluster
    }

    /// The leader with which some member of `cluster` is in contact. That leader itself need not have responded.
    pub(super) fn leader_id_in(&self, cluster: Option<ClusterId>) -> Option<NodeId> {
        let statuses = self.reports_in(cluster).map(|report| &report.status);
        let in_contact = statuses.filter(|status| status.leader.is_some_and(|id| status.reachable.contains(&id)));
        in_contact.max_by_key(|status| status.view)?.leader
    }

    pub(super) fn has_leader_in(&self, cluster: Option<ClusterId>) -> bool {
        self.leader_id_in(cluster).is_some()
    }

    /// Whether the members of `cluster` that respond can elect a leader, as they do shortly after a restart.
    pub(super) fn has_quorum_in(&self, cluster: Option<ClusterId>) -> bool {
        has_quorum(self.reports_in(cluster))
    }

    /// Whether some member is in contact with a leader. If so, a quorum is running, because a leader without a quorum
    /// steps down.
    pub fn has_leader(&self) -> bool {
        self.has_leader_in(self.cluster())
    }

    /// The part of the cluster that could not be examined, if there is one.
    pub fn blind_spot(&self) -> Option<BlindSpot> {
        self.blind_spot_in(self.cluster())
    }

    pub(super) fn blind_spot_in(&self, cluster: Option<ClusterId>) -> Option<BlindSpot> {
        let configured = self.configured.as_ref().filter(|_| self.reports().next().is_none());
        let listed: NodeSet = match self.newest_report_in(cluster) {
            Some(report) => report.status.members.iter().copied().collect(),
            None => configured.map_or(NodeSet::EMPTY, |configuration| configuration.quorums().members()),
        };
        let is_unseen = |id: &NodeId| self.member_of(cluster, *id).is_none_or(Observation::may_be_serving);
        let unseen: NodeSet = listed.iter().filter(is_unseen).collect();
        if !unseen.is_empty() {
            return Some(BlindSpot::Members(unseen));
        }
        // A new disk knows only the first configuration until it has copied the log, and a member in quarantine learns
        // of no change.
        let is_list_current = configured.is_some() || self.reports_in(cluster).any(|report| takes_part(&report.status));
        // The original of a copied directory may be running at an address that no report has.
        let has_copy = self.reports_in(cluster).any(|report| report.quarantine == Some(Quarantine::OldCopy))
            || self.reports().any(is_stuck_in_bootstrap);
        (!is_list_current || has_copy).then_some(BlindSpot::UnknownMembers)
    }

    /// What was found in the place of member `id` of `cluster`. It may be a member of another cluster, with another id.
    pub(super) fn member_of(&self, cluster: Option<ClusterId>, id: NodeId) -> Option<&Observation<'a>> {
        let address = self.newest_report_in(cluster).and_then(|report| report.client_addresses.get(&id));
        let with_id = || self.members.iter().filter(move |member| member.node == Some(id));
        let itself = with_id().find(|member| member.report().is_some_and(|report| report.status.cluster == cluster));
        let at_address =
            || self.members.iter().find(|member| address.is_some_and(|address| address == member.endpoint));
        // Ids repeat between clusters, so a member of another cluster is recognized by its id only if it expects the
        // same peers, and no address is known.
        let is_alike = |report: &Report| {
            let listed = self.newest_report_in(cluster).map(|newest| &newest.host.peer_addresses);
            address.is_none() && listed.is_some_and(|listed| listed.get(&id) == report.host.peer_addresses.get(&id))
        };
        itself.or_else(at_address).or_else(|| with_id().find(|member| member.report().is_none_or(is_alike)))
    }

    /// Whether a takeover has replaced the examined cluster, and no member of its successor was found.
    pub(super) fn is_taken_over(&self) -> bool {
        let active_cluster = main_cluster(self.reports());
        let has_yielded = |member: &Observation<'_>| match member.quarantine() {
            Some(Quarantine::TakenOver(other)) => other.cluster != active_cluster,
            _ => false,
        };
        !self.has_leader() && self.members.iter().any(has_yielded)
    }

    /// Whether at least one member responds, and all that respond are still waiting for the first start of the others.
    pub(super) fn is_new_cluster(&self) -> bool {
        self.statuses().next().is_some()
            && self.statuses().all(|status| status.cluster.is_none() && status.role != ReportedRole::Quarantined)
    }

    /// Whether the members have agreed on a cluster id, but no member that responds has completed the bootstrap. Only
    /// the original data directories can complete it, because the cluster id is derived from their ids.
    pub(super) fn is_bootstrap_incomplete(&self) -> bool {
        let mut statuses = self.reports_in(self.cluster()).map(|report| &report.status);
        statuses.any(|status| status.role == ReportedRole::Bootstrapping && status.cluster.is_some())
            && !self.has_held_election()
    }

    /// Whether a member of the examined cluster has seen an election, which only follows a complete bootstrap.
    pub(super) fn has_held_election(&self) -> bool {
        self.reports_in(self.cluster()).any(|report| report.status.view > View::ZERO)
    }

    /// Whether a quorum has agreed on a bootstrap, and waits only for members that have come back with an empty
    /// directory. Such a cluster begins by itself.
    pub(super) fn will_complete_bootstrap(&self) -> bool {
        let is_emptied = |id: &NodeId| {
            let mut reports = self.reports().filter(|report| report.status.node == *id && report.quarantine.is_none());
            reports.any(|report| matches!(report.rejection, Some((_, LinkRejection::Disk))))
        };
        self.reports().any(|Report { status, rejection, spec, .. }| {
            let reachable = status.reachable.iter().copied().collect();
            status.role == ReportedRole::Bootstrapping
                && status.cluster.is_some()
                && rejection.is_none()
                && status.members.iter().all(|id| status.reachable.contains(id) || is_emptied(id))
                && spec
                    .clone()
                    .and_then(|spec| Configuration::new(spec).ok())
                    .is_some_and(|configuration| configuration.quorums().has_both_quorums(reachable))
        })
    }

    pub(super) fn is_reader(&self, node: NodeId) -> bool {
        let placement = self.newest_report().and_then(|report| report.placement(node));
        placement.is_some_and(|placement| placement.role == ConfiguredRole::Reader)
    }

    /// Whether `member` is configured with etcd's flags. If it is not known how the member was started, the other
    /// members decide.
    pub(super) fn uses_etcd_flags(&self, member: &Observation<'_>) -> bool {
        let has_flags = |member: &Observation<'_>| {
            member.startup_options.map(|options| options.config == StartupOptions::ETCD_FLAGS)
        };
        has_flags(member).unwrap_or_else(|| self.members.iter().any(|other| has_flags(other) == Some(true)))
    }

    /// Whether `report` is from a member that will never belong to the examined cluster with its present directory. A
    /// member without a cluster may still learn of the bootstrap, unless the cluster has begun without it.
    pub(super) fn is_outside_cluster(&self, report: &Report) -> bool {
        let cluster = self.cluster();
        if report.status.cluster.is_some() || cluster.is_none() {
            return report.status.cluster != cluster;
        }
        let is_turned_away = report.rejection.is_some() || !report.foreign_members.is_empty();
        // With another list of members, the same id stands for another address.
        let id = report.status.node;
        let is_linked = self.reports_in(cluster).any(|peer| {
            peer.status.node != id
                && peer.status.reachable.contains(&id)
                && peer.host.peer_addresses.get(&id) == report.host.peer_addresses.get(&id)
        });
        let is_restored = report.may_shorten_members;
        is_turned_away || is_restored && self.has_held_election() && !is_linked
    }

    /// The procedure for a member whose data is lost. That is `rejoin`, unless the bootstrap is incomplete, so that
    /// there is no cluster to join.
    pub(super) fn replacement(&self, rejoin: LastResort) -> LastResort {
        if self.is_bootstrap_incomplete() { LastResort::RebuildUnfinishedCluster } else { rejoin }
    }
}

/// A member that has responded, and that is being examined.
pub(super) struct Subject<'a> {
    pub observations: &'a Observations<'a>,
    pub position: usize,
    pub member: &'a Observation<'a>,
    pub report: &'a Report,
    pub status: &'a Status,
}

impl<'a> Subject<'a> {
    /// The reports of the other members of this member's cluster, unless they are in quarantine.
    pub(super) fn other_reports(&self) -> impl Iterator<Item = &'a Report> {
        let others = self.observations.members.iter().enumerate().filter(|(position, _)| *position != self.position);
        let reports = others.filter_map(|(_, other)| other.report());
        reports.filter(|other| other.quarantine.is_none() && other.status.cluster == self.status.cluster)
    }

    /// The report of the leader of this member's cluster.
    pub(super) fn leader(&self) -> Option<&'a Report> {
        leader_of(self.observations.reports(), self.status.cluster?)
    }

    /// The report that knows the configuration of this member's cluster best. The member's own may be outdated.
    pub(super) fn newest_report(&self) -> &'a Report {
        self.observations.newest_report_in(self.status.cluster).unwrap_or(self.report)
    }

    /// The current members to which this member has no connection.
    pub(super) fn missing_peers(&self) -> Vec<NodeId> {
        let mut missing = unreachable_peers(self.status);
        missing.retain(|node| self.newest_report().status.members.contains(node));
        missing
    }
}
