//! The remedies for a member that has no leader, no vote or no current state. The same condition can mean that the
//! cluster is down, or only that this member is left out, so each remedy first looks at the other members.

use super::{
    Diagnosis, LastResort, Observation, Observations, Remedy, Step, addresses,
    conditions::{BEHIND, LEARNER, describe_learner, names, unreachable_peers},
    observations::{Subject, takes_part},
    quarantine,
};
use crate::{
    ids::View,
    message::{Quarantine, Report, ReportedRole, Status, Storage},
    replica::peers::thresholds::POLL_SKEW,
    time::Nanos,
};
use alloc::{format, string::String};

pub(super) fn data_directory_gone(subject: &Subject<'_>) -> Remedy {
    // A leader without a quorum steps down. So if its own disk works, a quorum still stores its writes.
    match subject.leader().is_some_and(|leader| leader.host.storage == Storage::Writable) {
        true => Step::Remount.or_else(LastResort::StopAndRejoin),
        false => Step::RemountOrRescue.into(),
    }
}

pub(super) fn bootstrapping(subject: &Subject<'_>) -> Remedy {
    let observations = subject.observations;
    if let Some(leader) = observations.leader_id_in(subject.status.cluster) {
        return Step::ReachLeader { leader }.into();
    }
    let has_conflict =
        observations.members.iter().any(|member| matches!(member.quarantine(), Some(Quarantine::ClusterConflict(_))));
    let step = match peer_in_other_cluster(subject) {
        _ if has_conflict => Step::ResolveQuarantinesFirst,
        Some(other) => Step::CompareInitialMembers { other },
        None => Step::CompleteBootstrap,
    };
    let mut remedy = Remedy::from(step);
    if observations.is_bootstrap_incomplete() {
        remedy = remedy.or_else(LastResort::RebuildUnfinishedCluster);
    }
    if is_bootstrap_disputed(observations) {
        remedy = remedy.or_else(LastResort::StartOver);
    }
    remedy
}

/// The position of a member that has the address of one of the subject's peers, and whose cluster has served without
/// the subject.
fn peer_in_other_cluster(subject: &Subject<'_>) -> Option<usize> {
    let expected = &subject.report.host.peer_addresses;
    let own_address = expected.get(&subject.status.node)?;
    subject.observations.members.iter().position(|member| {
        member.report().is_some_and(|Report { status, host, .. }| {
            let address = host.peer_addresses.get(&status.node);
            status.view > View::ZERO
                && status.cluster != subject.status.cluster
                && address.is_some_and(|address| expected.values().any(|peer| peer == address))
                && host.peer_addresses.values().all(|peer| peer != own_address)
        })
    })
}

/// Whether no member has ever served, and some of them reject each other as members of another cluster, or wait for
/// different peers.
pub(super) fn is_bootstrap_disputed(observations: &Observations<'_>) -> bool {
    let is_disputed = |report: &Report| {
        report.rejection.is_some()
            || !report.foreign_members.is_empty()
            || report.quarantine == Some(Quarantine::OldCopy)
            || observations.statuses().any(|other| other.members != report.status.members)
    };
    observations.statuses().all(|status| status.view == View::ZERO) && observations.reports().any(is_disputed)
}

pub(super) fn learner(subject: &Subject<'_>) -> Option<Diagnosis> {
    let Subject { observations, report, status, .. } = subject;
    let own_description = LEARNER.describe(report)?;
    // Only a leader can make the member a voter. A learner hears of the leader only once it has copied the log up to
    // the current configuration, so its own report does not show whether there is one.
    let Some(leader) = observations.leader_id_in(status.cluster) else {
        return Some((own_description, no_leader(subject)));
    };
    let newest = subject.newest_report();
    let is_member = newest.status.members.contains(&status.node);
    let description = String::from(describe_learner(is_member));
    let has_link = status.reachable.iter().any(|peer| *peer != status.node) || status.applied.0 > 0 && is_member;
    if status.leader.is_none() && !has_link && report.snapshot_received.limit == 0 {
        // With TLS, a cluster rejects connections from a host that it does not expect.
        let step = if is_member { Step::ReachLeader { leader } } else { Step::Reserve { leader } };
        return Some((description, step.into()));
    }
    if let Some(progress) = describe_copy(report, newest) {
        return Some((
            format!("{description}. It is copying the data, and {progress}"),
            Step::WaitForCopy { leader }.into(),
        ));
    }
    if is_member {
        return Some((description, Step::WaitForVote.or_else(LastResort::ReplaceVoter)));
    }
    let voter_count = newest.status.members.iter().filter(|id| !observations.is_reader(**id)).count();
    Some((description, Step::AddMember { needs_force: voter_count == 1 }.into()))
}

/// How far a learner has copied the data that the member with the `newest` report has. `None` once it is done.
fn describe_copy(learner: &Report, newest: &Report) -> Option<String> {
    let snapshot = learner.snapshot_received;
    if snapshot.limit > 0 {
        let percent = u128::from(snapshot.used) * 100 / u128::from(snapshot.limit);
        return Some(format!("has received {percent}% of a snapshot of {} MiB", snapshot.limit.div_ceil(1 << 20)));
    }
    let lag = newest.status.commit_index.0.saturating_sub(learner.status.applied.0);
    let is_copying = learner.status.leader.is_none()
        || learner.lag.is_none()
        || lag > 0 && (BEHIND.describe(learner).is_some() || state_age(&learner.status, &newest.status).is_some());
    is_copying.then(|| format!("is {lag} entries behind"))
}

pub(super) fn no_leader(subject: &Subject<'_>) -> Remedy {
    let observations = subject.observations;
    if let Some(leader) = observations.leader_id_in(subject.status.cluster) {
        return Step::ReachLeader { leader }.into();
    }
    // A hung member keeps its connections open, so members that do not respond are checked for separately.
    if observations.members.iter().any(|member| member.response.is_err()) {
        return Remedy { blind_spot: observations.blind_spot_in(subject.status.cluster), ..Step::StartQuorum.into() };
    }
    let reports = || subject.other_reports().chain([subject.report]);
    // Voters report no link to a member that runs with a new disk, although it is neither stopped nor partitioned.
    let has_new_disk =
        |node| reports().any(|report| report.status.node == node && report.status.role == ReportedRole::Learner);
    let members = &subject.newest_report().status.members;
    let mut missing_links = reports().flat_map(|report| unreachable_peers(&report.status));
    if missing_links.any(|node| members.contains(&node) && !has_new_disk(node)) {
        Step::CheckLinks.into()
    } else if reports().any(|report| report.host.storage != Storage::Writable) {
        Step::FixDisksFirst.into()
    } else if subject.report.lag.is_none() && members.len() == 1 {
        Step::StopAndKeepData.or_else(LastResort::Rebuild)
    } else if subject.report.lag.is_none() || subject.status.log_incomplete || members.iter().copied().any(has_new_disk)
    {
        Step::KeepDataAndWait.or_else(LastResort::Rebuild)
    } else {
        Step::WaitForElection.into()
    }
}

pub(super) fn repairing(subject: &Subject<'_>) -> Remedy {
    if subject.status.leader.is_none() { no_leader(subject) } else { Step::WaitForRepair.into() }
}

/// Detects a member that has not learned of the new leader yet: the deposed leader, or one of its followers.
pub(super) fn stale_view(subject: &Subject<'_>) -> Option<Diagnosis> {
    let leader = &subject.leader()?.status;
    if subject.status.view >= leader.view || subject.status.leader == Some(leader.node) {
        return None;
    }
    let description = format!(
        "it has missed an election: it is in view {}, while {} leads view {}",
        subject.status.view, leader.node, leader.view
    );
    Some((description, Step::ReachLeader { leader: leader.node }.into()))
}

/// How much older the state of a member is than the `newest` one, if that is more than the skew of their polls.
pub(super) fn state_age(member: &Status, newest: &Status) -> Option<Nanos> {
    Some(newest.log_time.since(member.log_time)).filter(|age| *age > POLL_SKEW)
}

pub(super) fn partitioned(subject: &Subject<'_>) -> Option<Diagnosis> {
    // Some peers are reported with a problem of their own instead: those that do not respond, cannot write, have no
    // vote, or belong to another cluster.
    let has_own_problem = |other: &Observation<'_>| {
        other.report().is_none_or(|report| {
            report.status.cluster != subject.status.cluster
                || report.host.storage != Storage::Writable
                || !takes_part(&report.status)
        })
    };
    let mut missing = subject.missing_peers();
    missing.retain(|node| !subject.observations.member_of(subject.status.cluster, *node).is_some_and(has_own_problem));
    missing.retain(|node| !addresses::explains_missing_link(subject, *node));
    if let Some((peer, reason)) = subject.report.rejection.filter(|(peer, _)| missing.contains(peer)) {
        return Some((format!("{peer} rejects its connections: {reason}"), quarantine::link_rejected(subject)));
    }
    (!missing.is_empty()).then(|| (format!("it has no connection to {}", names(&missing)), Step::CheckLinks.into()))
}
